//! Protects a server without keys from DNS rebinding (docs/secure.md, "Browsers and DNS rebinding").
//!
//! The owner of a web page can point its host name at this server. The browser then lets the page call the server as its own origin,
//! and only the `Host` header shows the foreign name.

use std::net::{IpAddr, SocketAddr};

use axum::extract::Request;
use axum::http::uri::Authority;
use axum::http::{HeaderMap, header};

/// Nobody can register a name under these in the public DNS.
const PRIVATE_DOMAINS: [&str; 6] = ["localhost", "local", "internal", "home.arpa", "lan", "svc"];

/// The host names under which the server may be used.
#[derive(Default)]
pub struct Hosts {
    /// The entries of `service.allowed_hosts`.
    pub allowed: Vec<String>,
    /// The address of the REST listener, if there is one.
    pub listener: Option<SocketAddr>,
}

impl Hosts {
    /// Checks the form of an entry of `allowed`.
    pub fn check_entry(entry: &str) -> Result<(), String> {
        let is_label =
            |label: &str| !label.is_empty() && label.chars().all(|c| c.is_ascii_alphanumeric() || "-_".contains(c));
        let is_name = entry.strip_prefix("*.").unwrap_or(entry).split('.').all(is_label);
        match is_name || entry == "*" || entry.parse::<IpAddr>().is_ok() {
            true => Ok(()),
            false => Err(format!(
                "`{entry}` is not a host; write `db.example.com` or `*.example.com`, without a scheme or port"
            )),
        }
    }

    pub(super) fn lists(&self, host: &Host) -> bool {
        self.allowed.iter().any(|entry| match entry.strip_prefix("*.") {
            Some(domain) => host.is_under(domain),
            None => entry == "*" || host.is(entry),
        })
    }

    /// Whether a request for `host` must be refused. Without a list, programs and proxies may use any name.
    pub(super) fn refuses(&self, host: &Host, headers: &HeaderMap) -> bool {
        // A page can forge `X-Forwarded-For`, but not the port. Another port than ours therefore shows a proxy.
        let is_direct_page = |own: SocketAddr| host.port == Some(own.port()) && is_of_http_page(headers, own.ip());
        !host.is_private()
            && !self.lists(host)
            && (!self.allowed.is_empty() || self.listener.is_some_and(is_direct_page))
    }
}

/// Whether a browser has sent these headers without TLS. With TLS, the certificate would not fit a foreign name.
fn is_of_http_page(headers: &HeaderMap, listener: IpAddr) -> bool {
    let begins = |name, start: &[u8]| headers.get(name).is_some_and(|value| value.as_bytes().starts_with(start));
    if begins(header::ORIGIN, b"http://") {
        return true;
    }
    // Node.js sends this header. Browsers send it to a public name only with TLS, and no page can add it.
    if headers.contains_key("sec-fetch-mode") {
        return false;
    }
    // A GET has no `Origin`. A page cannot remove `Accept-Language`, but a few HTTP libraries send it too. `User-Agent` tells these
    // apart, unless the page changes it. So it is ignored on loopback, where programs have little use for a public name.
    let may_be_browser = listener.is_loopback() || begins(header::USER_AGENT, b"Mozilla/");
    begins(header::ORIGIN, b"null") || may_be_browser && headers.contains_key(header::ACCEPT_LANGUAGE)
}

/// The host of a request or of an origin.
pub(super) struct Host<'a> {
    pub(super) name: &'a str,
    port: Option<u16>,
}

impl<'a> Host<'a> {
    /// This cannot fail, because browsers accept names that [`Authority`] does not.
    pub(super) fn parse(authority: &'a str) -> Host<'a> {
        let (name, port) =
            authority.rsplit_once(':').filter(|_| !authority.ends_with(']')).unwrap_or((authority, "80"));
        Host { name: name.trim_start_matches('[').trim_end_matches([']', '.']), port: port.parse().ok() }
    }

    pub(super) fn is(&self, name: &str) -> bool {
        self.name.eq_ignore_ascii_case(name)
    }

    fn is_under(&self, domain: &str) -> bool {
        self.name.match_indices('.').any(|(dot, _)| self.name[dot + 1..].eq_ignore_ascii_case(domain))
    }

    pub(super) fn is_loopback(&self) -> bool {
        self.is("localhost") || self.name.parse::<IpAddr>().is_ok_and(|address| address.is_loopback())
    }

    /// Whether the public DNS has no say in where it leads.
    pub(super) fn is_private(&self) -> bool {
        !self.name.contains('.')
            || self.name.parse::<IpAddr>().is_ok()
            || PRIVATE_DOMAINS.iter().any(|domain| self.is_under(domain))
    }
}

/// The host and port that a request is addressed to. HTTP/2 has them in the URI.
pub(super) fn authority(request: &Request) -> Option<&str> {
    let host = request.headers().get(header::HOST).and_then(|host| host.to_str().ok());
    host.or_else(|| request.uri().authority().map(Authority::as_str))
}
