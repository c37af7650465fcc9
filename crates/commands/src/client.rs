//! A client of one node's REST API.

use std::error::Error;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use reqwest::header::{HeaderMap, HeaderValue};
use reqwest::{Certificate, Identity, StatusCode, Url, blocking};
use serde::Deserialize;
use serde::de::DeserializeOwned;

use crate::Failure;

/// How a node is reached.
#[derive(Clone, Debug, clap::Args)]
#[command(next_help_heading = "Connection")]
pub(crate) struct Connection {
    /// REST URL of any node
    #[arg(long, global = true, default_value = "http://127.0.0.1:6333")]
    pub(crate) url: String,
    /// API key with full access [default: the environment variable QUIVER__SERVICE__API_KEY]
    #[arg(long, global = true)]
    pub(crate) api_key: Option<String>,
    /// PEM file with the CA certificates to trust for HTTPS, instead of the system's
    #[arg(long, global = true, value_name = "FILE")]
    pub(crate) ca_cert: Option<PathBuf>,
    /// PEM file with a client certificate and its private key, for mutual TLS
    #[arg(long, global = true, value_name = "FILE")]
    pub(crate) cert: Option<PathBuf>,
    /// Request timeout in seconds
    #[arg(long, global = true, default_value = "30", value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) timeout: u64,
}

/// The environment variable with the API key, so that it need not be on the command line.
const KEY_VARIABLE: &str = "QUIVER__SERVICE__API_KEY";

/// Part of the error for a request that costs more than a whole rate limit, so that waiting does not help.
pub(crate) const ABOVE_RATE: &str = "larger than rate limiter capacity";

/// A client of one node.
#[derive(Clone)]
pub(crate) struct Client {
    pub(crate) http: blocking::Client,
    url: String,
}

#[derive(Deserialize)]
struct Answer<T> {
    result: T,
}

#[derive(Deserialize)]
struct ErrorBody {
    status: ErrorStatus,
}

#[derive(Deserialize)]
struct ErrorStatus {
    error: String,
}

impl Client {
    /// A client that connects directly.
    pub(crate) fn new(flags: &Connection) -> Result<Client, Failure> {
        Client::build(flags, blocking::Client::builder().no_proxy())
    }

    /// A client that follows `HTTP_PROXY`, `HTTPS_PROXY`, `ALL_PROXY` and `NO_PROXY`, unless the server is on this machine.
    pub(crate) fn with_proxy(flags: &Connection) -> Result<Client, Failure> {
        let url = Url::parse(&flags.url).ok();
        let host = url.as_ref().and_then(Url::host_str).unwrap_or_default().trim_matches(['[', ']']);
        let is_local =
            host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback() || ip.is_unspecified());
        if is_local { Client::new(flags) } else { Client::build(flags, blocking::Client::builder()) }
    }

    fn build(flags: &Connection, http: blocking::ClientBuilder) -> Result<Client, Failure> {
        install_tls_provider();
        let scheme = if flags.url.contains("://") { "" } else { "http://" };
        let url = format!("{scheme}{}", flags.url.trim_end_matches('/'));
        let unusable = |why: String| Failure::Unreachable { url: url.clone(), why };
        let mut headers = HeaderMap::new();
        if let Some(key) = flags.api_key.clone().or_else(|| std::env::var(KEY_VARIABLE).ok()) {
            let mut key = HeaderValue::from_str(&key)
                .map_err(|_| unusable("the API key is not a valid header value".to_owned()))?;
            key.set_sensitive(true);
            headers.insert("api-key", key);
        }
        let timeout = Duration::from_secs(flags.timeout);
        let mut http = http.default_headers(headers).timeout(timeout);
        if let Some(path) = &flags.ca_cert {
            http = http.tls_certs_only(from_file(path, Certificate::from_pem_bundle)?);
        } else if !url.to_ascii_lowercase().starts_with("https://") {
            // Otherwise reqwest would load the system's certificates, and fail if there are none.
            http = http.tls_certs_only([]);
        }
        if let Some(path) = &flags.cert {
            http = http.identity(from_file(path, Identity::from_pem)?);
        }
        Ok(Client { http: http.build().map_err(|error| unusable(with_causes(&error)))?, url })
    }

    pub(crate) fn at(&self, path: &str) -> String {
        format!("{}/{path}", self.url)
    }

    /// As [`Client::at`], for a part of a collection. Its name is one segment of the path, whatever is in it.
    pub(crate) fn at_collection(&self, name: &str, part: &str) -> String {
        let collections = self.at("collections");
        // An address that is no URL is refused when it is asked.
        let Ok(mut url) = Url::parse(&collections) else { return collections };
        if let Ok(mut segments) = url.path_segments_mut() {
            segments.push(name).extend(part.split_terminator('/'));
        }
        url.into()
    }

    pub(crate) fn answer<T: DeserializeOwned>(&self, request: blocking::RequestBuilder) -> Result<T, Failure> {
        self.parsed(request).map(|answer: Answer<T>| answer.result)
    }

    /// As [`Client::answer`], with the server's warnings about the request.
    pub(crate) fn answer_with_warnings<T: DeserializeOwned>(
        &self,
        request: blocking::RequestBuilder,
    ) -> Result<(T, Vec<String>), Failure> {
        let (body, warnings) = self.send(request)?;
        self.decode(&body).map(|answer: Answer<T>| (answer.result, warnings))
    }

    /// The body of a successful response, from JSON.
    pub(crate) fn parsed<T: DeserializeOwned>(&self, request: blocking::RequestBuilder) -> Result<T, Failure> {
        self.decode(&self.response(request)?)
    }

    fn decode<T: DeserializeOwned>(&self, body: &[u8]) -> Result<T, Failure> {
        serde_json::from_slice(body).map_err(|error| {
            let why = format!("unexpected response: {error}");
            Failure::Unreachable { url: self.url.clone(), why }
        })
    }

    /// The body of a successful response.
    pub(crate) fn response(&self, request: blocking::RequestBuilder) -> Result<Vec<u8>, Failure> {
        self.send(request).map(|(body, _)| body)
    }

    fn send(&self, request: blocking::RequestBuilder) -> Result<(Vec<u8>, Vec<String>), Failure> {
        let unreachable = |error: reqwest::Error| {
            let why = with_causes(&error.without_url());
            Failure::Unreachable { url: self.url.clone(), why }
        };
        let response = request.send().map_err(unreachable)?;
        let status = response.status();
        let warnings = response.headers().get_all("quiver-warning").iter();
        let warnings = warnings.map(|warning| String::from_utf8_lossy(warning.as_bytes()).into_owned()).collect();
        let body = response.bytes().map_err(unreachable)?;
        if !status.is_success() {
            let message = serde_json::from_slice::<ErrorBody>(&body).map(|error| error.status.error);
            let raw = || format!("{status}: {}", String::from_utf8_lossy(&body));
            let message = message.unwrap_or_else(|_| raw());
            if status == StatusCode::UNAUTHORIZED {
                let advice = "pass the server's key with `--api-key`, or in QUIVER__SERVICE__API_KEY";
                return Err(Failure::Refused(format!("{message}; {advice}")));
            }
            let may_pass =
                status.is_server_error() || (status == StatusCode::TOO_MANY_REQUESTS && !message.contains(ABOVE_RATE));
            return Err(if may_pass { Failure::Unavailable(message) } else { Failure::Refused(message) });
        }
        Ok((body.into(), warnings))
    }
}

fn from_file<T>(path: &Path, parse: fn(&[u8]) -> reqwest::Result<T>) -> Result<T, Failure> {
    let unusable = |error: &dyn Error| Failure::File { path: path.to_owned(), why: with_causes(error) };
    let pem = std::fs::read(path).map_err(|error| unusable(&error))?;
    parse(&pem).map_err(|error| unusable(&error))
}

/// An HTTP client cannot be built without a provider. This does nothing if the process has one already.
pub fn install_tls_provider() {
    let _ = tls_provider().install_default();
}

#[expect(
    deprecated,
    reason = "it lacks post-quantum key exchange, but the alternative adds a large C library to every build"
)]
pub(crate) fn tls_provider() -> rustls::crypto::CryptoProvider {
    rustls::crypto::ring::default_provider()
}

/// The error and its causes in one line. A cause whose words stand there already is left out.
pub fn with_causes(error: &dyn Error) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(error) = cause {
        let words = error.to_string();
        if !text.ends_with(&words) {
            text = format!("{text}: {words}");
        }
        cause = error.source();
    }
    text
}
