//! Calls in flight: their number is limited, each has a timeout, and the service as its caller may use it.

use std::future::Future;
use std::sync::Arc;
use std::time::{Duration, Instant};

use quiver_service::{EngineError, Overload, Service, WriteOptions};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tonic::{Extensions, Request, Status};

use super::status::{failed, grpc_status};
use crate::status::{ApiError, ServiceError};

/// The calls of all connections.
#[derive(Clone)]
pub(super) struct Calls {
    /// One permit per call in flight.
    permits: Arc<Semaphore>,
    timeout: Duration,
}

/// A call in flight, until dropped.
pub(super) struct Call {
    pub(super) times: Times,
    timeout: Duration,
    _permit: OwnedSemaphorePermit,
}

/// When a call began, and its deadline if the request has no `timeout`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Times {
    pub(super) started: Instant,
    /// `None`: too far ahead for the clock.
    pub(super) default_deadline: Option<Instant>,
}

impl Calls {
    /// At most `in_flight_max` concurrent calls. `timeout` is that of requests that have none.
    pub(super) fn new(in_flight_max: usize, timeout: Duration) -> Calls {
        Calls { permits: Arc::new(Semaphore::new(in_flight_max.min(Semaphore::MAX_PERMITS))), timeout }
    }

    /// Begins a call, with the service that the middleware put into its request's `extensions`: there is no other.
    pub(super) fn enter(&self, extensions: &Extensions) -> Result<(Call, Service), Status> {
        let unchecked = || grpc_status(ApiError::internal("the request has not been authenticated"));
        let service = extensions.get::<Service>().cloned().ok_or_else(unchecked)?;
        Ok((self.begin()?, service))
    }

    /// As [`Calls::enter`], for a call about a collection. Checks the right to it before the message is converted.
    pub(super) async fn enter_for<T>(
        &self,
        request: &Request<T>,
        name: impl FnOnce(&T) -> &str,
    ) -> Result<(Call, Service), Status> {
        let (call, service) = self.enter(request.extensions())?;
        service.check_access(name(request.get_ref())).await.map_err(failed)?;
        Ok((call, service))
    }

    /// Begins a call. Its message has arrived already, so that slow senders hold no permit.
    pub(super) fn begin(&self) -> Result<Call, Status> {
        match self.permits.clone().try_acquire_owned() {
            Ok(permit) => Ok(Call { times: Times::from_now(self.timeout), timeout: self.timeout, _permit: permit }),
            Err(_) => Err(failed(EngineError::Overloaded(Overload::Calls))),
        }
    }
}

impl Call {
    /// Seconds since the call began.
    pub(super) fn elapsed_s(&self) -> f64 {
        self.times.started.elapsed().as_secs_f64()
    }

    /// Awaits `write` for at most the server's timeout, which begins after the request's own. A write that timed out
    /// may still take effect.
    pub(super) async fn with_timeout<T>(
        &self,
        options: WriteOptions,
        write: impl Future<Output = Result<T, impl ServiceError>>,
    ) -> Result<T, Status> {
        let own = options.deadline.map_or(Duration::ZERO, |deadline| deadline.duration_since(self.times.started));
        let timeout = self.timeout.saturating_add(own);
        match tokio::time::timeout(timeout, write).await {
            Ok(outcome) => outcome.map_err(failed),
            Err(_) => {
                let text = format_args!("the write was not confirmed within {} s", timeout.as_secs());
                Err(grpc_status(ApiError::timeout(text)))
            }
        }
    }
}

impl Times {
    fn from_now(timeout: Duration) -> Times {
        let started = Instant::now();
        Times { started, default_deadline: started.checked_add(timeout) }
    }
}

/// Those of a call that begins now, for tests.
#[cfg(test)]
pub(super) fn times() -> Times {
    Times::from_now(Duration::from_secs(60))
}

#[cfg(test)]
mod tests {
    use tonic::Code;

    use super::*;

    #[test]
    fn calls_beyond_the_limit_are_refused_with_a_retry_delay() {
        let calls = Calls::new(2, Duration::from_secs(1));
        let first = calls.begin().unwrap();
        let second = calls.begin().unwrap();
        let refused = calls.begin().err().unwrap();
        assert_eq!(refused.code(), Code::ResourceExhausted);
        assert_eq!(refused.message(), "Rate limiting exceeded: too many concurrent requests. Retry after 1s");
        assert_eq!(refused.metadata().get("retry-after").unwrap(), "1");
        drop(first);
        assert!(calls.begin().is_ok());
        drop(second);
    }

    #[test]
    fn limits_may_be_as_large_as_their_types() {
        let calls = Calls::new(usize::MAX, Duration::MAX);
        assert_eq!(calls.begin().unwrap().times.default_deadline, None);
    }

    #[tokio::test]
    async fn a_write_times_out_after_the_servers_timeout() {
        let call = Calls::new(1, Duration::ZERO).begin().unwrap();
        let options = WriteOptions { wait: true, deadline: None };
        let never = std::future::pending::<Result<(), EngineError>>();
        let status = call.with_timeout(options, never).await.unwrap_err();
        assert_eq!(status.code(), Code::DeadlineExceeded);
        assert_eq!(status.message(), "Timeout: the write was not confirmed within 0 s");
        assert_eq!(call.with_timeout(options, std::future::ready(Ok::<_, EngineError>(3))).await.unwrap(), 3);
    }
}
