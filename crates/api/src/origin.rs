//! Where a request comes from: what its headers and its connection tell, for the audit log and for traces.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use axum::http::{HeaderMap, HeaderName, Request};
use opentelemetry::Context;
use opentelemetry::propagation::{Extractor, TextMapPropagator};
use opentelemetry::trace::{TraceContextExt, TraceId};
use opentelemetry_sdk::propagation::TraceContextPropagator;

use crate::connections::ConnectionState;

/// The headers by which callers number their requests.
const REQUEST_IDS: [&str; 2] = ["x-request-id", "x-tracing-id"];
/// Characters that are kept of such a number.
const REQUEST_ID_CHARS_MAX: usize = 256;

/// Where a request comes from.
#[derive(Default)]
pub(crate) struct Origin {
    /// The other side of the connection.
    pub(crate) address: Option<IpAddr>,
    /// Whom the proxy before this server has seen, if there is one. Without one, callers can write anything there.
    pub(crate) forwarded_for: Option<IpAddr>,
    /// The caller's own number for the request.
    pub(crate) request_id: Option<String>,
    /// With the caller's span, if it has sent one (W3C Trace Context).
    pub(crate) context: Context,
}

impl Origin {
    pub(crate) fn of<B>(request: &Request<B>) -> Origin {
        let headers = request.headers();
        let text = |name| headers.get(name)?.to_str().ok();
        // Each proxy adds an address at the end.
        let forwarded = headers.get_all("x-forwarded-for").iter().next_back().and_then(|value| value.to_str().ok());
        Origin {
            address: request.extensions().get::<Arc<ConnectionState>>().map(|connection| connection.client),
            forwarded_for: forwarded.and_then(|list| address(list.rsplit(',').next()?.trim())),
            request_id: REQUEST_IDS
                .into_iter()
                .find_map(text)
                .map(|id| id.chars().take(REQUEST_ID_CHARS_MAX).collect()),
            context: TraceContextPropagator::new().extract_with_context(&Context::new(), &Headers(headers)),
        }
    }

    /// The id of the trace to which the caller's span belongs.
    pub(crate) fn trace_id(&self) -> Option<TraceId> {
        let span = self.context.span();
        span.span_context().is_valid().then(|| span.span_context().trace_id())
    }
}

/// Some proxies add the port.
fn address(text: &str) -> Option<IpAddr> {
    text.parse().ok().or_else(|| Some(text.parse::<SocketAddr>().ok()?.ip()))
}

struct Headers<'a>(&'a HeaderMap);

impl Extractor for Headers<'_> {
    fn get(&self, key: &str) -> Option<&str> {
        self.0.get(key)?.to_str().ok()
    }
    fn keys(&self) -> Vec<&str> {
        self.0.keys().map(HeaderName::as_str).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(headers: &[(&str, &str)]) -> Origin {
        let request = headers.iter().fold(Request::builder(), |request, (name, value)| request.header(*name, *value));
        Origin::of(&request.body(()).unwrap())
    }

    #[test]
    fn the_last_proxy_says_whom_it_has_seen() {
        let seen = |lists: &[&str]| {
            let headers: Vec<(&str, &str)> = lists.iter().map(|list| ("x-forwarded-for", *list)).collect();
            of(&headers).forwarded_for.map(|address| address.to_string())
        };
        assert_eq!(seen(&[]), None);
        assert_eq!(seen(&["198.51.100.7"]).as_deref(), Some("198.51.100.7"));
        assert_eq!(seen(&["1.1.1.1, 2001:db8::1"]).as_deref(), Some("2001:db8::1"));
        assert_eq!(seen(&["1.1.1.1", "198.51.100.7"]).as_deref(), Some("198.51.100.7"));
        assert_eq!(seen(&["1.1.1.1, 198.51.100.7:5000"]).as_deref(), Some("198.51.100.7"));
        assert_eq!(seen(&["1.1.1.1, somebody"]), None);
    }

    #[test]
    fn a_request_has_the_number_and_the_trace_that_its_caller_gave_it() {
        let trace = "0af7651916cd43dd8448eb211c80319c";
        let parent = format!("00-{trace}-b7ad6b7169203331-01");
        let origin = of(&[("traceparent", &parent), ("x-tracing-id", "b"), ("x-request-id", "a")]);
        assert_eq!(origin.request_id.as_deref(), Some("a"));
        assert_eq!(origin.trace_id().unwrap().to_string(), trace);
        let wrong = of(&[("traceparent", "00-zz-b7ad6b7169203331-01")]);
        assert_eq!((wrong.request_id.as_deref(), wrong.trace_id()), (None, None));
        let long = "x".repeat(10_000);
        assert_eq!(of(&[("x-request-id", &long)]).request_id.unwrap().len(), REQUEST_ID_CHARS_MAX);
    }
}
