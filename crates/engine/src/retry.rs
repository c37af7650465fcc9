//! Starts a read, and retries it if its shards have moved or a payload index is not ready yet.
//!
//! All timeouts are defined in [`quiver_runtime::timing`].

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::FutureExt;
use quiver_cluster::MetaState;
use quiver_runtime::timing::{
    FIELD_INDEX_RETRY_MAX, FIELD_INDEX_RETRY_MIN, FIELD_INDEX_WAIT_MAX, META_BARRIER_MAX, MOVED_RETRY_MAX,
};

use crate::dry_run::has_passed;
use crate::pool::Admission;
use crate::route::CollectionRoute;
use crate::{Engine, Error, Reach, ReadOptions, RequestContext, with_deadline};

/// How many collections a read may be of.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Accepts {
    One,
    /// The name may also be a list of collections, or an alias for several.
    Several,
}

impl Engine {
    /// Runs a read of a collection, with the route to all its shards. Runs it again if it failed and its shards may have moved or
    /// been replaced, and while a field index that it needs is being built: each replica builds its own.
    pub async fn read<T, F>(
        &self,
        collection: &str,
        options: ReadOptions,
        attempt: impl Fn(CollectionRoute) -> F,
    ) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        self.read_part(collection, Reach::All, options, attempt).await
    }

    /// Like [`Engine::read`], but the route leads only to some shards.
    pub async fn read_part<T, F>(
        &self,
        collection: &str,
        reach: Reach<'_>,
        options: ReadOptions,
        attempt: impl Fn(CollectionRoute) -> F,
    ) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        let context = RequestContext::new(Admission::once());
        self.run_read(context, (collection, Accepts::One), reach, options, attempt).await
    }

    /// Like [`Engine::read_part`], for a client's read of points, which wakes shards only after a dry run. `accepts` decides whether
    /// `name` may stand for several collections.
    pub(crate) fn read_from<T, F>(
        &self,
        name: &str,
        accepts: Accepts,
        reach: Reach<'_>,
        options: ReadOptions,
        attempt: impl Fn(CollectionRoute) -> F,
    ) -> impl Future<Output = Result<T, Error>>
    where
        F: Future<Output = Result<T, Error>>,
    {
        let context = RequestContext::new(Admission::once()).without_waking();
        self.control.note_read(context.began);
        self.run_read(context, (name, accepts), reach, options, attempt)
    }

    async fn run_read<T, F>(
        &self,
        mut context: RequestContext,
        (name, accepts): (&str, Accepts),
        reach: Reach<'_>,
        options: ReadOptions,
        attempt: impl Fn(CollectionRoute) -> F,
    ) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        let mut retry = RetryState::new(self);
        let result: Result<T, Error> = async {
            let _call = self.control.begin_request()?;
            // Each attempt works on a copy of the request, and its steps copy filters and selectors again.
            quiver_meter::keep_room_for_copies()?;
            loop {
                let route = match self.route_for_read(&context, name, reach, options).await {
                    Err(Error::SeveralCollections { .. }) if accepts == Accepts::Several => {
                        Box::pin(self.route_to_several(&context, name, reach, options)).await
                    }
                    route => route,
                };
                let error = match route {
                    Ok(route) => match attempt(route).await {
                        result if context.is_dry_run() && has_passed(&result) => None,
                        Ok(output) => return Ok(output),
                        Err(error) => Some(error),
                    },
                    Err(error) => Some(error),
                };
                match error {
                    Some(error) => Box::pin(retry.wait_or_fail(self, name, error, options.deadline)).await?,
                    None => context.dry_run = None,
                }
                context.trace.forget_stages();
                context.is_retry = true;
            }
        }
        .await;
        match &result {
            Err(Error::Timeout { what }) => context.trace.note_wait(what, retry.began),
            Err(Error::Unavailable { .. }) => context.trace.note_wait("waiting for the shards", retry.began),
            _ => {}
        }
        result
    }
}

/// What a read remembers between its attempts.
struct RetryState {
    /// When the first attempt began.
    began: Instant,
    /// When the latest attempt began.
    attempt_began: Instant,
    /// The `meta` state at the beginning of the latest attempt.
    meta: Arc<MetaState>,
    /// How long the next wait for a payload index lasts.
    backoff: Duration,
    /// Whether the read has already been retried without a change of the `meta` state.
    is_reconciled: bool,
    /// When a shard was first found unavailable. That attempt may have waited long for a group that was being removed.
    failed_at: Option<Instant>,
}

impl RetryState {
    fn new(engine: &Engine) -> RetryState {
        let (began, meta) = (Instant::now(), engine.control.state());
        RetryState {
            began,
            attempt_began: began,
            meta,
            backoff: FIELD_INDEX_RETRY_MIN,
            is_reconciled: false,
            failed_at: None,
        }
    }

    /// Waits until the read of `name` that failed with `error` can be retried. Fails if another attempt would not help.
    async fn wait_or_fail(
        &mut self,
        engine: &Engine,
        name: &str,
        error: Error,
        deadline: Option<Instant>,
    ) -> Result<(), Error> {
        match error {
            Error::FieldBuilding { .. } if self.began.elapsed() < FIELD_INDEX_WAIT_MAX => {
                let pause = tokio::time::sleep(self.backoff).map(Ok::<(), Error>);
                with_deadline(deadline, "building a field index", pause).await?;
                self.backoff = (2 * self.backoff).min(FIELD_INDEX_RETRY_MAX);
            }
            Error::Unavailable { .. } => {
                let was_quick = self.attempt_began.elapsed() < META_BARRIER_MAX;
                if !self.meta.names_several(name) {
                    if self.meta.collection(name).is_none() {
                        return Err(error);
                    }
                    // The collection may have been deleted. If the name leads to another one by now, that one is read.
                    engine.collection(name)?;
                }
                if self.failed_at.get_or_insert_with(Instant::now).elapsed() >= MOVED_RETRY_MAX {
                    return Err(error);
                }
                let latest = Box::pin(async { engine.control.latest_state().await.map_err(Error::from) });
                let latest = with_deadline(deadline, "looking for the shards", latest).await?;
                let Some(latest) = latest else { return Err(error) };
                // The route may have been older than the state: the group of a shard that has left this node fails at
                // once. By now the shards are reconciled, so one more attempt at the same state finds it elsewhere.
                let is_same = Arc::ptr_eq(&self.meta, &latest);
                if is_same && (self.is_reconciled || !was_quick) {
                    return Err(error);
                }
                self.is_reconciled = is_same;
            }
            _ => return Err(error),
        }
        (self.meta, self.attempt_began) = (engine.control.state(), Instant::now());
        Ok(())
    }
}
