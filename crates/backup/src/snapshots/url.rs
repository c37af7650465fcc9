//! Downloads snapshots from URLs, with protection against server-side request forgery.
//!
//! - Downloads are off by default, and allowed only from the hosts of a list.
//! - A host name is resolved once, and the connection goes to the addresses that were checked.
//! - Addresses that are not public (loopback, private networks, metadata services, and addresses that embed them) are refused
//!   unless the list has them as an address or a network. A listed name is not enough: whoever controls its DNS could point it
//!   to them.
//! - Redirects are not followed, proxies not used; size and time are limited.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use futures::StreamExt;
use quiver_tls::{http_client, root_cause};
use reqwest::header::{CONTENT_TYPE, HeaderMap, HeaderValue};
use reqwest::{Response, StatusCode, Url};
use serde::Serialize;

use super::store::{Part, SnapshotStore};
use crate::{EngineError, Error};

/// Timeout of the connection.
const CONNECT_MAX: Duration = Duration::from_secs(10);
/// Timeout between two chunks of the answer.
const READ_MAX: Duration = Duration::from_secs(60);

/// Limits of downloads.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UrlRules {
    /// Hosts that snapshots may be downloaded from.
    pub allowed_hosts: Vec<AllowedHost>,
    /// Size of a snapshot.
    pub size_bytes_max: u64,
    /// Duration of a download.
    pub time_max: Duration,
    /// PEM file of authorities that are trusted beside the system's: other nodes may have a certificate of theirs.
    pub ca_cert: Option<PathBuf>,
}

/// An allowed host or network.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AllowedHost {
    /// This name, lowercase.
    Name(String),
    /// Every name below this one: `*.example.com`.
    Below(String),
    /// Addresses that begin with these bits.
    Network(IpAddr, u8),
}

/// The text is not an allowed host or network.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("`{0}` is neither a host name, nor *.domain, nor an IP address, nor a network such as 10.1.0.0/16")]
pub struct AllowedHostError(String);

impl FromStr for AllowedHost {
    type Err = AllowedHostError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let wrong = || AllowedHostError(text.to_owned());
        if let Ok(address) = text.parse::<IpAddr>() {
            return Ok(AllowedHost::Network(address, bits(address)));
        }
        if let Some((address, length)) = text.split_once('/') {
            let address: IpAddr = address.parse().map_err(|_| wrong())?;
            let length: u8 = length.parse().map_err(|_| wrong())?;
            return if length <= bits(address) { Ok(AllowedHost::Network(address, length)) } else { Err(wrong()) };
        }
        let (is_below, name) = match text.strip_prefix("*.") {
            Some(name) => (true, name),
            None => (false, text),
        };
        let is_label = |label: &str| {
            let is_plain = label.chars().all(|c| c.is_ascii_alphanumeric() || c == '-' || c == '_');
            is_plain && !label.is_empty() && label.len() <= 63
        };
        if name.len() > 253 || !name.split('.').all(is_label) {
            return Err(wrong());
        }
        let name = name.to_ascii_lowercase();
        Ok(if is_below { AllowedHost::Below(name) } else { AllowedHost::Name(name) })
    }
}

impl fmt::Display for AllowedHost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            AllowedHost::Name(name) => f.write_str(name),
            AllowedHost::Below(name) => write!(f, "*.{name}"),
            AllowedHost::Network(address, length) => write!(f, "{address}/{length}"),
        }
    }
}

fn bits(address: IpAddr) -> u8 {
    if address.is_ipv4() { 32 } else { 128 }
}

/// The address as a number whose first bit is the highest.
fn number(address: IpAddr) -> u128 {
    match address {
        IpAddr::V4(address) => u128::from(u32::from(address)) << 96,
        IpAddr::V6(address) => u128::from(address),
    }
}

fn is_in(address: IpAddr, network: IpAddr, length: u8) -> bool {
    let differs = number(address) ^ number(network);
    address.is_ipv4() == network.is_ipv4() && (length == 0 || differs >> (128 - u32::from(length)) == 0)
}

/// Networks that are not public, or may lead to others (IANA's registries of special purpose addresses).
const SPECIAL_V4: &[(Ipv4Addr, u8)] = &[
    (Ipv4Addr::new(0, 0, 0, 0), 8),
    (Ipv4Addr::new(10, 0, 0, 0), 8),
    (Ipv4Addr::new(100, 64, 0, 0), 10),
    (Ipv4Addr::new(127, 0, 0, 0), 8),
    // Azure's metadata and DNS.
    (Ipv4Addr::new(168, 63, 129, 16), 32),
    (Ipv4Addr::new(169, 254, 0, 0), 16),
    (Ipv4Addr::new(172, 16, 0, 0), 12),
    (Ipv4Addr::new(192, 0, 0, 0), 24),
    (Ipv4Addr::new(192, 0, 2, 0), 24),
    (Ipv4Addr::new(192, 88, 99, 0), 24),
    (Ipv4Addr::new(192, 168, 0, 0), 16),
    (Ipv4Addr::new(198, 18, 0, 0), 15),
    (Ipv4Addr::new(198, 51, 100, 0), 24),
    (Ipv4Addr::new(203, 0, 113, 0), 24),
    // Multicast, reserved, broadcast.
    (Ipv4Addr::new(224, 0, 0, 0), 3),
];

/// Special networks within `2000::/3`. All other addresses are special, too: mapped and translated IPv4, loopback, unique
/// local, link local, multicast.
const SPECIAL_V6: &[(Ipv6Addr, u8)] = &[
    // IETF protocol assignments, such as Teredo and ORCHID.
    (Ipv6Addr::new(0x2001, 0, 0, 0, 0, 0, 0, 0), 23),
    (Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 0), 32),
    // 6to4 embeds an IPv4 address.
    (Ipv6Addr::new(0x2002, 0, 0, 0, 0, 0, 0, 0), 16),
    (Ipv6Addr::new(0x3fff, 0, 0, 0, 0, 0, 0, 0), 20),
];

fn is_public(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(_) => !SPECIAL_V4.iter().any(|(network, length)| is_in(address, (*network).into(), *length)),
        IpAddr::V6(of) => {
            let is_global = of.segments()[0] & 0xe000 == 0x2000;
            is_global && !SPECIAL_V6.iter().any(|(network, length)| is_in(address, (*network).into(), *length))
        }
    }
}

impl UrlRules {
    fn names(&self, host: &str) -> bool {
        let host = host.trim_end_matches('.').to_ascii_lowercase();
        self.allowed_hosts.iter().any(|allowed| match allowed {
            AllowedHost::Name(name) => host == *name,
            AllowedHost::Below(domain) => host.strip_suffix(domain).is_some_and(|rest| rest.ends_with('.')),
            AllowedHost::Network(..) => false,
        })
    }

    fn has(&self, address: IpAddr) -> bool {
        self.allowed_hosts.iter().any(|allowed| match allowed {
            AllowedHost::Network(network, length) => is_in(address, *network, *length),
            _ => false,
        })
    }

    /// Whether the server may connect to an address that a listed name resolves to.
    fn may_connect(&self, address: IpAddr) -> bool {
        is_public(address) || self.has(address)
    }
}

/// A URL with an allowed host. Its addresses are checked when the name is resolved.
pub(super) struct CheckedUrl {
    url: Url,
    api_key: Option<HeaderValue>,
}

impl fmt::Debug for CheckedUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CheckedUrl").field("url", &shown(&self.url)).finish_non_exhaustive()
    }
}

/// The URL without its query, which may have a secret signature.
fn shown(url: &Url) -> String {
    format!("{}://{}{}", url.scheme(), url.host_str().unwrap_or(""), url.path())
}

fn refused(why: impl fmt::Display) -> Error {
    Error::UrlRefused { why: why.to_string() }
}

impl CheckedUrl {
    pub(super) fn new(rules: Option<&UrlRules>, text: &str, api_key: Option<&str>) -> Result<CheckedUrl, Error> {
        let rules = rules.ok_or_else(|| refused("recovery from URLs is disabled"))?;
        let malformed = |why: &str| Error::SnapshotUrl { why: why.to_owned() };
        let url = Url::parse(text).map_err(|error| malformed(&error.to_string()))?;
        if !matches!(url.scheme(), "http" | "https") {
            return Err(malformed("its scheme is neither http nor https"));
        }
        if !url.username().is_empty() || url.password().is_some() {
            return Err(malformed("it has a user name or a password"));
        }
        let host = url.host_str().ok_or_else(|| malformed("it has no host"))?;
        let is_allowed = match address_of(host) {
            Some(address) => rules.has(address),
            None => rules.names(host),
        };
        if !is_allowed {
            return Err(refused(format_args!("host {host} is not an allowed host for snapshot recovery")));
        }
        let api_key = api_key.map(HeaderValue::from_str).transpose();
        let mut api_key = api_key.map_err(|_| malformed("its api_key is not a valid header value"))?;
        api_key.iter_mut().for_each(|key| key.set_sensitive(true));
        Ok(CheckedUrl { url, api_key })
    }

    /// The URL with these parts added to its path.
    pub(super) fn below(mut self, parts: &[&str]) -> CheckedUrl {
        // Every URL of http and https has a path.
        if let Ok(mut path) = self.url.path_segments_mut() {
            path.pop_if_empty().extend(parts);
        }
        self
    }

    /// Downloads into an unfinished file.
    pub(super) async fn fetch(self, store: &SnapshotStore) -> Result<Part, Error> {
        let rules = rules_of(store)?;
        in_time(rules, async { self.receive(self.ask(rules, None).await?, rules, store).await }).await
    }

    /// Posts `body` as JSON, and downloads the answer into an unfinished file. `None`: the answer was 304, without content.
    pub(super) async fn post(self, body: &impl Serialize, store: &SnapshotStore) -> Result<Option<Part>, Error> {
        let rules = rules_of(store)?;
        let json = serde_json::to_vec(body).map_err(|error| Error::SnapshotFailed { why: error.to_string() })?;
        in_time(rules, async {
            let response = self.ask(rules, Some(json)).await?;
            match response.status() {
                StatusCode::NOT_MODIFIED => Ok(None),
                _ => self.receive(response, rules, store).await.map(Some),
            }
        })
        .await
    }

    async fn receive(&self, response: Response, rules: &UrlRules, store: &SnapshotStore) -> Result<Part, Error> {
        let shown = shown(&self.url);
        let failed = |why: String| Error::SnapshotDownload { url: shown.clone(), why };
        if response.status() != StatusCode::OK {
            let status = response.status();
            let redirects = if status.is_redirection() { "; redirects are not followed" } else { "" };
            return Err(failed(format!("the response was {status}{redirects}")));
        }
        let too_large = || failed(format!("it has more than {} bytes", rules.size_bytes_max));
        if response.content_length().is_some_and(|size| size > rules.size_bytes_max) {
            return Err(too_large());
        }
        let mut receiving = store.receive()?;
        let mut size = 0_u64;
        let mut chunks = response.bytes_stream();
        while let Some(chunk) = chunks.next().await {
            let chunk = chunk.map_err(|error| failed(root_cause(&error)))?;
            size += chunk.len() as u64;
            if size > rules.size_bytes_max {
                return Err(too_large());
            }
            receiving.write(chunk.into()).await?;
        }
        receiving.finish().await
    }

    /// Sends the request: a POST if there is JSON to send.
    async fn ask(&self, rules: &UrlRules, json: Option<Vec<u8>>) -> Result<Response, Error> {
        let shown = shown(&self.url);
        let failed = |why: String| Error::SnapshotDownload { url: shown.clone(), why };
        let host = self.url.host_str().unwrap_or_default();
        let port = self.url.port_or_known_default().unwrap_or_default();
        let addresses: Vec<SocketAddr> = match address_of(host) {
            Some(address) => vec![SocketAddr::new(address, port)],
            None => {
                let found = tokio::net::lookup_host((host, port)).await;
                found.map_err(|error| failed(format!("cannot resolve the host name: {error}")))?.collect()
            }
        };
        if let Some(bad) = addresses.iter().find(|address| !rules.may_connect(address.ip())) {
            let what = format_args!("host {host} resolves to {}, which is not public and not listed", bad.ip());
            return Err(refused(what));
        }
        let mut headers = HeaderMap::new();
        if let Some(key) = &self.api_key {
            headers.insert("api-key", key.clone());
        }
        // Who gets JSON reads a whole shard before it answers.
        let silence_max = if json.is_some() { rules.time_max } else { READ_MAX };
        let client = http_client(rules.ca_cert.as_deref())
            .await
            .map_err(failed)?
            .redirect(reqwest::redirect::Policy::none())
            .no_proxy()
            .resolve_to_addrs(host, &addresses)
            .connect_timeout(CONNECT_MAX)
            .read_timeout(silence_max)
            .default_headers(headers)
            .build()
            .map_err(|error| failed(root_cause(&error)))?;
        let request = match json {
            None => client.get(self.url.clone()),
            Some(json) => client.post(self.url.clone()).header(CONTENT_TYPE, "application/json").body(json),
        };
        request.send().await.map_err(|error| failed(root_cause(&error)))
    }
}

fn rules_of(store: &SnapshotStore) -> Result<&UrlRules, Error> {
    store.url_rules.as_ref().ok_or_else(|| refused("recovery from URLs is disabled"))
}

async fn in_time<T>(rules: &UrlRules, download: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
    let too_slow = EngineError::Timeout { what: "the snapshot did not arrive in time" }.into();
    tokio::time::timeout(rules.time_max, download).await.unwrap_or(Err(too_slow))
}

/// The IP address, with or without brackets, if the host is one.
fn address_of(host: &str) -> Option<IpAddr> {
    host.trim_start_matches('[').trim_end_matches(']').parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rules(hosts: &[&str]) -> UrlRules {
        let allowed_hosts = hosts.iter().map(|host| host.parse().unwrap()).collect();
        UrlRules { allowed_hosts, size_bytes_max: 1 << 20, time_max: Duration::from_secs(5), ca_cert: None }
    }

    #[test]
    fn private_and_special_addresses_are_not_public() {
        for public in ["1.1.1.1", "8.8.8.8", "172.32.0.1", "100.128.0.1", "2606:4700::1111", "2a00:1450::1"] {
            assert!(is_public(public.parse().unwrap()), "{public}");
        }
        for special in [
            "0.0.0.0",
            "10.1.2.3",
            "100.64.0.1",
            "100.100.100.200",
            "127.0.0.1",
            "127.9.9.9",
            "168.63.129.16",
            "169.254.169.254",
            "172.16.0.1",
            "172.31.255.255",
            "192.0.0.192",
            "192.168.1.1",
            "198.19.0.1",
            "224.0.0.1",
            "240.0.0.1",
            "255.255.255.255",
            "::",
            "::1",
            "::ffff:8.8.8.8",
            "::ffff:127.0.0.1",
            "::127.0.0.1",
            "64:ff9b::7f00:1",
            "100::1",
            "2001::1",
            "2001:db8::1",
            "2002:7f00:1::",
            "fc00::1",
            "fd00:ec2::254",
            "fe80::1",
            "fec0::1",
            "ff02::1",
        ] {
            assert!(!is_public(special.parse().unwrap()), "{special}");
        }
    }

    #[test]
    fn only_listed_hosts_are_allowed() {
        let rules = rules(&["backups.example.com", "*.s3.example.net", "192.0.2.7", "10.1.0.0/16", "fd00::/8"]);
        let check = |url: &str| CheckedUrl::new(Some(&rules), url, None);
        for allowed in [
            "https://backups.example.com/a?b=c",
            "http://BACKUPS.example.com.:8080/a",
            "https://bucket.s3.example.net/",
            "http://192.0.2.7/",
            "http://3221225991/",
            "http://10.1.255.1:6333/",
            "http://[fd12::1]/",
        ] {
            assert!(check(allowed).is_ok(), "{allowed}");
        }
        for refused in [
            "https://example.com/",
            "https://evil-backups.example.com/",
            "https://backups.example.com.evil.org/",
            "https://s3.example.net/",
            "https://evils3.example.net/",
            "http://10.2.0.1/",
            "http://127.0.0.1/",
            "http://0x7f.1/",
            "http://2130706433/",
            "http://[::1]/",
            "http://[::ffff:10.1.0.1]/",
            "http://localhost/",
        ] {
            assert!(matches!(check(refused), Err(Error::UrlRefused { .. })), "{refused}");
        }
        for malformed in ["http://", "http://user@backups.example.com/", "http://:p@10.1.0.1/", "http://a b/"] {
            assert!(matches!(check(malformed), Err(Error::SnapshotUrl { .. })), "{malformed}");
        }
        let off = CheckedUrl::new(None, "https://backups.example.com/", None);
        assert!(matches!(off, Err(Error::UrlRefused { .. })));
        let key = CheckedUrl::new(Some(&rules), "http://10.1.0.1/", Some("a\nb"));
        assert!(matches!(key, Err(Error::SnapshotUrl { .. })));
    }

    #[test]
    fn a_listed_name_does_not_allow_private_addresses() {
        let named = rules(&["backups.example.com"]);
        assert!(named.may_connect("93.184.216.34".parse().unwrap()));
        assert!(!named.may_connect("10.1.0.1".parse().unwrap()));
        assert!(!named.may_connect("169.254.169.254".parse().unwrap()));
        let both = rules(&["backups.example.com", "10.1.0.0/16"]);
        assert!(both.may_connect("10.1.0.1".parse().unwrap()));
        assert!(!both.may_connect("::ffff:10.1.0.1".parse().unwrap()));
    }

    #[test]
    fn allowed_hosts_are_parsed() {
        for text in ["a", "a.b-c.example", "*.example.com", "10.0.0.0/8", "::1/128", "fe80::/10", "0.0.0.0/0"] {
            assert_eq!(text.parse::<AllowedHost>().unwrap().to_string(), text);
        }
        assert_eq!("127.0.0.1".parse::<AllowedHost>().unwrap().to_string(), "127.0.0.1/32");
        for text in ["", "*", "*.", "http://a", "a:80", "10.0.0.0/33", "::/129", "10.0.0/8", "a/b", "a..b", ".a", "a b"]
        {
            assert!(text.parse::<AllowedHost>().is_err(), "{text}");
        }
    }
}
