//! The HTTP client of buckets, with timeouts and retries that suit a service which sometimes hangs or fails for minutes.
//!
//! `object_store` retries requests, but it has one timeout for all of them. Here the timeout follows the size of a request, so that a
//! small one is retried within seconds while a large one may crawl.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService, ReqwestConnector,
};
use object_store::{BackoffConfig, ClientOptions, RetryConfig};
use reqwest::{Method, StatusCode};

/// How long connecting may take, and how long the service may be silent after it has a request.
const SILENCE_MAX: Duration = Duration::from_secs(10);
/// An upload is given up if it is slower than this.
const UPLOAD_BYTES_PER_S_MIN: u64 = 48 << 10;
/// Joining the parts of a large upload can take minutes.
const COMPLETION_MAX: Duration = Duration::from_secs(600);
/// How long a request is retried. It is not signed again, so this must be well below the 15 minutes for which a signature is valid.
const RETRIED_FOR: Duration = Duration::from_secs(300);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(5);

pub(super) fn options() -> ClientOptions {
    ClientOptions::new().with_connect_timeout(SILENCE_MAX).with_timeout_disabled()
}

pub(super) fn retries() -> RetryConfig {
    let backoff = BackoffConfig { max_backoff: RETRY_PAUSE_MAX, ..BackoffConfig::default() };
    // The time runs out before the number of retries does.
    RetryConfig { backoff, max_retries: 10_000, retry_timeout: RETRIED_FOR }
}

#[derive(Debug)]
pub(super) struct Connector;

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(Client {
            downloads: ReqwestConnector::default().connect(&options.clone().with_read_timeout(SILENCE_MAX))?,
            uploads: ReqwestConnector::default().connect(&options.clone().with_read_timeout(2 * COMPLETION_MAX))?,
            has_responded: AtomicBool::new(false),
            is_failing: AtomicBool::new(false),
        }))
    }
}

#[derive(Debug)]
struct Client {
    /// This client also notices silence in the middle of a response.
    downloads: HttpClient,
    /// A read timeout includes the time for sending, so requests with a body need a client with a long one.
    uploads: HttpClient,
    has_responded: AtomicBool,
    /// Only the first of a series of failures is logged.
    is_failing: AtomicBool,
}

impl Client {
    async fn send(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        // In object_store 0.14, `is_empty` returns the opposite for the body of an upload.
        let bytes = request.body().content_length() as u64;
        if bytes == 0 {
            return self.downloads.execute(request).await;
        }
        let upload_time = Duration::from_secs(bytes / UPLOAD_BYTES_PER_S_MIN);
        let timeout = if is_completion(&request) { COMPLETION_MAX } else { SILENCE_MAX + upload_time };
        let response = async { with_timeout_status(self.uploads.execute(request).await?).await };
        let response = tokio::time::timeout(timeout, response).await;
        response.map_err(|elapsed| HttpError::new(HttpErrorKind::Timeout, elapsed))?
    }
}

/// Returns whether the request joins the parts of an upload.
fn is_completion(request: &HttpRequest) -> bool {
    let query = request.uri().query().unwrap_or_default();
    (request.method() == Method::POST && query.contains("uploadId")) || query.contains("comp=blocklist")
}

/// S3 ends an upload that has stalled with the status 400, which is not retried. This gives that response the status 408, which is.
async fn with_timeout_status(response: HttpResponse) -> Result<HttpResponse, HttpError> {
    if response.status() != StatusCode::BAD_REQUEST {
        return Ok(response);
    }
    let (mut head, body) = response.into_parts();
    let body = body.bytes().await?;
    if String::from_utf8_lossy(&body).contains("<Code>RequestTimeout</Code>") {
        head.status = StatusCode::REQUEST_TIMEOUT;
    }
    Ok(HttpResponse::from_parts(head, body.into()))
}

#[async_trait]
impl HttpService for Client {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let outcome = self.send(request).await;
        let has_responded = self.has_responded.fetch_or(outcome.is_ok(), Ordering::Relaxed);
        let is_retried = |status: &StatusCode| {
            status.is_server_error() || matches!(*status, StatusCode::TOO_MANY_REQUESTS | StatusCode::REQUEST_TIMEOUT)
        };
        let failure = match &outcome {
            Err(error) => Some(error.to_string()),
            Ok(response) => Some(response.status()).filter(is_retried).map(|status| status.to_string()),
        };
        let was_failing = self.is_failing.swap(failure.is_some(), Ordering::Relaxed);
        if let Some(error) = failure.filter(|_| !was_failing) {
            tracing::warn!(error, "a request to the bucket has failed or timed out");
        }
        // The kind of an error decides whether it is retried, and all our requests can be repeated. But an address that has never
        // responded is probably wrong, and its user should not wait minutes to learn that.
        let kind = if has_responded { HttpErrorKind::Request } else { HttpErrorKind::Unknown };
        outcome.map_err(|error| HttpError::new(kind, error))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::AtomicUsize;

    use axum::Router;
    use axum::body::Body;
    use axum::response::{IntoResponse, Response};
    use futures::StreamExt;
    use object_store::path::Path;
    use object_store::{ObjectStore, ObjectStoreExt};

    use super::*;
    use crate::S3Settings;
    use crate::objects::tests::bucket_with;

    /// Returns a bucket that has responded once, and whose next requests get the response of `fault`, or none. It counts these requests.
    async fn faulty(count: usize, fault: fn() -> Option<Response>) -> (Arc<dyn ObjectStore>, Arc<AtomicUsize>) {
        let requests = Arc::new(AtomicUsize::new(0));
        let counter = Arc::clone(&requests);
        let respond = async move |method: Method| match (method != Method::HEAD
            && counter.fetch_add(1, Ordering::Relaxed) < count)
            .then(fault)
        {
            Some(Some(response)) => response,
            Some(None) => std::future::pending().await,
            None => ([("etag", "1")], "data").into_response(),
        };
        let bucket = bucket_with(Router::new().fallback(respond)).await.open().unwrap();
        bucket.head(&Path::from("object")).await.unwrap();
        (bucket, requests)
    }

    #[tokio::test]
    async fn small_requests_without_a_response_are_retried_and_a_stalled_download_ends() {
        let path = Path::from("object");
        let upload = async {
            let (bucket, requests) = faulty(1, || None).await;
            bucket.put(&path, "data".into()).await.unwrap();
            assert_eq!(requests.load(Ordering::Relaxed), 2);
        };
        let download = async {
            let (bucket, _) = faulty(1, || None).await;
            assert_eq!(bucket.get(&path).await.unwrap().bytes().await.unwrap(), "data");
        };
        let stalled = async {
            let half = || {
                let body = futures::stream::iter([Ok::<_, std::io::Error>("da")]).chain(futures::stream::pending());
                Some(([("content-length", "4")], Body::from_stream(body)).into_response())
            };
            // Without an ETag the download cannot be resumed.
            faulty(1, half).await.0.get(&path).await.unwrap().bytes().await.unwrap_err();
        };
        tokio::time::timeout(6 * SILENCE_MAX, futures::future::join3(upload, download, stalled)).await.unwrap();
    }

    #[tokio::test]
    async fn a_large_upload_may_take_longer_than_a_small_one() {
        let slow = async |_: bytes::Bytes| {
            tokio::time::sleep(SILENCE_MAX + Duration::from_secs(1)).await;
            [("etag", "1")]
        };
        let bucket = bucket_with(Router::new().fallback(slow)).await.open().unwrap();
        bucket.put(&Path::from("object"), vec![7; 2_000_000].into()).await.unwrap();
    }

    #[tokio::test]
    async fn a_request_outlasts_more_server_errors_than_the_ten_of_the_library() {
        let (bucket, requests) = faulty(11, || Some(StatusCode::SERVICE_UNAVAILABLE.into_response())).await;
        bucket.put(&Path::from("object"), "data".into()).await.unwrap();
        assert_eq!(requests.load(Ordering::Relaxed), 12);
    }

    #[tokio::test]
    async fn an_upload_that_s3_has_timed_out_is_retried_but_no_other_bad_request() {
        fn refusal(code: &str) -> Option<Response> {
            Some((StatusCode::BAD_REQUEST, format!("<Error><Code>{code}</Code></Error>")).into_response())
        }
        let (bucket, requests) = faulty(2, || refusal("RequestTimeout")).await;
        bucket.put(&Path::from("object"), "data".into()).await.unwrap();
        assert_eq!(requests.load(Ordering::Relaxed), 3);

        let (bucket, _) = faulty(1, || refusal("InvalidArgument")).await;
        let error = bucket.put(&Path::from("object"), "data".into()).await.unwrap_err();
        assert!(error.to_string().contains("InvalidArgument"), "{error}");
    }

    #[tokio::test]
    async fn joining_the_blocks_of_an_upload_to_azure_may_take_longer_than_a_small_request() {
        let respond = async |uri: axum::http::Uri| {
            if uri.query() == Some("comp=blocklist") {
                tokio::time::sleep(SILENCE_MAX + Duration::from_secs(1)).await;
            }
            [("etag", "1")]
        };
        let (bucket, secret_key) = ("az://c@a".to_owned(), Some("a2V5".to_owned()));
        let settings = S3Settings { bucket, secret_key, ..bucket_with(Router::new().fallback(respond)).await };
        let mut upload = settings.open().unwrap().put_multipart(&Path::from("object")).await.unwrap();
        upload.put_part("data".into()).await.unwrap();
        tokio::time::timeout(6 * SILENCE_MAX, upload.complete()).await.unwrap().unwrap();
    }

    #[tokio::test]
    async fn a_service_that_has_never_responded_is_not_waited_for() {
        // The port is ours, but it refuses connections.
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let endpoint_url = Some(format!("http://{}", socket.local_addr().unwrap()));
        let bucket = S3Settings { endpoint_url, ..bucket_with(Router::new()).await }.open().unwrap();
        let outcome = tokio::time::timeout(RETRIED_FOR / 5, bucket.head(&Path::from("object"))).await;
        assert!(matches!(outcome, Ok(Err(_))), "{outcome:?}");
    }
}
