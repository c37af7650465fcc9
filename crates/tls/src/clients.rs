//! HTTP clients of this process, for servers that are no nodes of the cluster.

use std::error::Error;
use std::fmt::Display;
use std::path::Path;

use reqwest::{Certificate, Client, ClientBuilder};

/// Begins a client that trusts the system's authorities, and those in the PEM file `ca_cert`, which is read now.
pub async fn http_client(ca_cert: Option<&Path>) -> Result<ClientBuilder, String> {
    crate::install_provider();
    let Some(path) = ca_cert else { return Ok(Client::builder()) };
    let unusable = |why: &dyn Display| format!("cannot use {}: {why}", path.display());
    let pem = tokio::fs::read(path).await.map_err(|error| unusable(&error))?;
    let authorities = Certificate::from_pem_bundle(&pem).map_err(|error| unusable(&root_cause(&error)))?;
    Ok(Client::builder().tls_certs_merge(authorities))
}

/// The scheme of a URL, in lowercase: it may be written in any case.
pub fn scheme_of(url: &str) -> Option<String> {
    url.split_once("://").map(|(scheme, _)| scheme.to_ascii_lowercase())
}

/// Whether the text begins as a URL of HTTP does, encrypted or not.
pub fn is_http(url: &str) -> bool {
    matches!(scheme_of(url).as_deref(), Some("http" | "https"))
}

/// The innermost error: the outer ones repeat the whole URL.
pub fn root_cause(error: &reqwest::Error) -> String {
    let mut cause: &dyn Error = error;
    while let Some(inner) = cause.source() {
        cause = inner;
    }
    cause.to_string()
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_scheme_is_known_in_any_case() {
        for (url, scheme) in [("HTTPS://a", Some("https")), ("http://a/b://c", Some("http")), ("a:1", None)] {
            assert_eq!(scheme_of(url).as_deref(), scheme, "{url}");
            assert_eq!(is_http(url), scheme.is_some(), "{url}");
        }
        assert!(!is_http("S3://a"));
    }

    #[derive(Debug, thiserror::Error)]
    #[error("{words}")]
    struct Failed {
        words: &'static str,
        source: Option<Box<Failed>>,
    }

    #[test]
    fn causes_follow_an_error_once() {
        let [last, middle] = ["no route", "cannot connect"].map(|words| Failed { words, source: None });
        let middle = Failed { source: Some(Box::new(last)), ..middle };
        let first = Failed { words: "request failed: cannot connect", source: Some(Box::new(middle)) };
        assert_eq!(with_causes(&first), "request failed: cannot connect: no route");
    }
}
