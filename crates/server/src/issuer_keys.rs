//! Follows the public keys of an issuer of tokens: in a file, or over HTTP.
//!
//! If they cannot be read, those from before stay. Nothing but the start waits for an issuer, and that only for [`ANSWER_MAX`].

use std::fmt::{self, Display};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use quiver_api::key_set::{CurrentKeys, KeySet, KeySetError, discovery_url, key_set_url};
use quiver_runtime::task;
use quiver_tls::{Followed, LOOK_INTERVAL, http_client, root_cause, scheme_of};
use reqwest::redirect::Policy;
use reqwest::{Client, StatusCode};

/// Timeout of reading the keys, with the discovery document before them.
const ANSWER_MAX: Duration = Duration::from_secs(10);
/// Size of an answer of the issuer. Usual ones have some kilobytes.
const ANSWER_BYTES_MAX: usize = 1 << 20;
/// Time between two requests if the first failed, or tokens name unknown keys: anyone can make such tokens.
const ASKED_AGAIN_AFTER: Duration = Duration::from_secs(10);
/// Longest time between two requests.
const ASKED_EVERY: Duration = Duration::from_secs(300);

/// Where the keys of an issuer are.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum KeySource {
    /// In this file.
    File(PathBuf),
    /// At this URL.
    Url(String),
    /// Where the discovery document of this issuer says.
    Discovery(String),
}

/// The text of a key set, or why it cannot be read.
type Text = Result<String, String>;

/// The keys in the file, or why there are none.
pub(super) fn read_file(path: &Path) -> Result<KeySet, String> {
    let text = std::fs::read_to_string(path).map_err(|error| error.to_string());
    parsed(&text).map_err(|why| format!("{}: {why}", path.display()))
}

/// The issuer's keys, which change when the issuer's do. `ca_cert`: a PEM file of authorities that are trusted beside the
/// system's.
pub(super) async fn follow(source: KeySource, ca_cert: Option<PathBuf>) -> Arc<CurrentKeys> {
    let mut follower = Follower::new(source, ca_cert);
    let keys = Arc::clone(&follower.keys);
    let mut is_read = follower.look().await;
    task::spawn(async move {
        loop {
            follower.pause(is_read).await;
            is_read = follower.look().await;
        }
    });
    keys
}

fn parsed(text: &Text) -> Result<KeySet, String> {
    KeySet::parse(text.as_ref()?).map_err(|error| error.to_string())
}

impl Display for KeySource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            KeySource::File(path) => path.display().fmt(f),
            KeySource::Url(url) | KeySource::Discovery(url) => f.write_str(url),
        }
    }
}

impl KeySource {
    /// Whether whoever is between this server and the issuer could replace the keys.
    pub(super) fn is_plain(&self) -> bool {
        matches!(self, KeySource::Url(url) | KeySource::Discovery(url) if scheme_of(url).as_deref() == Some("http"))
    }

    async fn read(&self, ca_cert: Option<&Path>, within: Duration) -> Text {
        let read = async {
            match self {
                KeySource::File(path) => tokio::fs::read_to_string(path).await.map_err(|error| error.to_string()),
                KeySource::Url(url) => get(&client(url, ca_cert).await?, url).await,
                KeySource::Discovery(issuer) => {
                    let (client, url) = (client(issuer, ca_cert).await?, discovery_url(issuer));
                    let document = get(&client, &url).await?;
                    let keys = key_set_url(issuer, &document).map_err(|error| format!("{url}: {error}"))?;
                    get(&client, &keys).await
                }
            }
        };
        tokio::time::timeout(within, read).await.unwrap_or_else(|_| Err("the request timed out".to_owned()))
    }
}

/// A client for the issuer at this URL. If that is encrypted, so is all that the issuer refers to.
async fn client(url: &str, ca_cert: Option<&Path>) -> Result<Client, String> {
    let is_encrypted = scheme_of(url).as_deref() == Some("https");
    let builder = http_client(ca_cert).await?.redirect(Policy::none()).https_only(is_encrypted);
    builder.build().map_err(|error| root_cause(&error))
}

async fn get(client: &Client, url: &str) -> Text {
    let failed = |why: &dyn Display| format!("{url}: {why}");
    let mut answer = client.get(url).send().await.map_err(|error| failed(&root_cause(&error)))?;
    if answer.status() != StatusCode::OK {
        return Err(failed(&format_args!("the response was {}", answer.status())));
    }
    let mut body = Vec::new();
    while let Some(chunk) = answer.chunk().await.map_err(|error| failed(&root_cause(&error)))? {
        body.extend_from_slice(&chunk);
        if body.len() > ANSWER_BYTES_MAX {
            return Err(failed(&format_args!("the response has more than {ANSWER_BYTES_MAX} bytes")));
        }
    }
    String::from_utf8(body).map_err(|error| failed(&error))
}

struct Follower {
    source: KeySource,
    ca_cert: Option<PathBuf>,
    text: Followed<Text>,
    keys: Arc<CurrentKeys>,
}

impl Follower {
    fn new(source: KeySource, ca_cert: Option<PathBuf>) -> Follower {
        // No source has this, so that an empty one is reported, too.
        let text = Followed::new(Err(String::new()));
        Follower { source, ca_cert, text, keys: Arc::default() }
    }

    /// Whether the source could be read.
    async fn look(&mut self) -> bool {
        let text = self.source.read(self.ca_cert.as_deref(), ANSWER_MAX).await;
        let is_read = text.is_ok();
        self.update(text);
        is_read
    }

    /// Takes the keys of a changed text. If it is no key set, the old ones stay: a file may be half written.
    fn update(&mut self, text: Text) {
        let Follower { source, text: followed, keys, .. } = self;
        let take = |text: &Text| -> Result<(), String> {
            let found = match KeySet::parse(text.as_ref()?) {
                // The issuer has withdrawn the last one.
                Err(KeySetError::NoKey) => KeySet::default(),
                found => found.map_err(|error| error.to_string())?,
            };
            keys.set.store(Arc::new(found));
            Ok(())
        };
        match followed.look(text, take) {
            None => {}
            Some(Ok(())) if keys.set.load().is_empty() => {
                tracing::warn!(from = %source, "the issuer has no key for RS256 or ES256: its tokens are refused")
            }
            Some(Ok(())) => tracing::info!(from = %source, "loaded the token verification keys"),
            Some(Err(why)) => {
                tracing::warn!(from = %source, why, "cannot load the token verification keys; keeping the previous ones")
            }
        }
    }

    /// Ends when the source is to be read again.
    async fn pause(&self, is_read: bool) {
        if matches!(self.source, KeySource::File(_)) {
            return tokio::time::sleep(LOOK_INTERVAL).await;
        }
        tokio::time::sleep(ASKED_AGAIN_AFTER).await;
        if is_read {
            // Whichever comes first.
            let _ = tokio::time::timeout(ASKED_EVERY, self.keys.unknown_named.notified()).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use axum::Router;
    use axum::response::Redirect;
    use axum::routing::get;
    use tokio::net::TcpListener;

    use super::*;

    #[test]
    fn a_file_without_a_key_set_leaves_the_keys_from_before() {
        let mut follower = Follower::new(KeySource::File(PathBuf::new()), None);
        let set = |modulus: &str| Ok(format!(r#"{{"keys": [{{"kty": "RSA", "n": "{modulus}", "e": "AQAB"}}]}}"#));
        let mut changes = |text: Text| {
            let before = follower.keys.set.load_full();
            follower.update(text);
            !Arc::ptr_eq(&before, &follower.keys.set.load_full())
        };
        assert!(changes(set("AQAB")));
        assert!(!changes(set("AQAB")), "nothing new");
        assert!(!changes(Ok("{\"keys\": [{\"kty\"".to_owned())));
        assert!(!changes(Err("no such file".to_owned())));
        assert!(changes(set("AQAC")));
    }

    #[test]
    fn a_withdrawn_last_key_is_good_no_more() {
        let good = r#"{"keys": [{"kty": "RSA", "n": "AQAB", "e": "AQAB"}]}"#;
        for without in [
            r#"{"keys": []}"#,
            r#"{"keys": [{"kty": "RSA", "n": "AQAB", "e": "AQAB", "alg": "RS512"}]}"#,
            r#"{"keys": [{"kid": "a"}]}"#,
        ] {
            let mut follower = Follower::new(KeySource::File(PathBuf::new()), None);
            for (text, is_empty) in [(good, false), (without, true), (good, false)] {
                follower.update(Ok(text.to_owned()));
                assert_eq!(follower.keys.set.load().is_empty(), is_empty, "{text}");
            }
        }
    }

    /// A server on loopback with the issuers `/right` and `/wrong`.
    async fn issuers() -> String {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let root = format!("http://{}", listener.local_addr().unwrap());
        let document = format!(r#"{{"issuer": "{root}/right", "jwks_uri": "{root}/keys"}}"#);
        let router = Router::new()
            .route("/right/.well-known/openid-configuration", get(document.clone()))
            .route("/wrong/.well-known/openid-configuration", get(document))
            .route("/keys", get("the keys"))
            .route("/moved", get(Redirect::temporary("/keys")))
            .route("/huge", get("x".repeat(ANSWER_BYTES_MAX + 1)))
            .route("/silent", get(std::future::pending::<()>));
        tokio::spawn(async move { axum::serve(listener, router).await });
        root
    }

    #[tokio::test]
    async fn keys_are_read_from_a_url_or_where_the_issuer_says() {
        let root = issuers().await;
        let read = async |source: KeySource| source.read(None, ANSWER_MAX).await;
        assert_eq!(read(KeySource::Url(format!("{root}/keys"))).await, Ok("the keys".to_owned()));
        assert_eq!(read(KeySource::Discovery(format!("{root}/right"))).await, Ok("the keys".to_owned()));
        for (source, want) in [
            (KeySource::Discovery(format!("{root}/wrong")), "it is the discovery document of the issuer"),
            (KeySource::Discovery(format!("{root}/none")), "the response was 404"),
            (KeySource::Url(format!("{root}/moved")), "the response was 307"),
            (KeySource::Url(format!("{root}/huge")), "the response has more than 1048576 bytes"),
            (KeySource::Url("https:".to_owned()), "https:: "),
        ] {
            let why = read(source.clone()).await.unwrap_err();
            assert!(why.contains(want), "{source}: {why}");
        }
    }

    #[tokio::test]
    async fn a_silent_issuer_is_given_up() {
        let source = KeySource::Url(format!("{}/silent", issuers().await));
        let answer = source.read(None, Duration::from_millis(200)).await;
        assert_eq!(answer, Err("the request timed out".to_owned()));
    }
}
