//! A client for the cluster operations of the REST API.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::path::Path;
use std::time::Duration;

use reqwest::blocking;
use reqwest::header::{HeaderMap, HeaderValue};
use reqwest::{Certificate, Identity, StatusCode, Url};
use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::{Value, json};

use super::{Connection, Failure};
use crate::tls::{scheme_of, with_causes};

/// The environment variable with the API key, so that it need not be on the command line.
const KEY_VARIABLE: &str = "QUIVER__SERVICE__API_KEY";

/// A client of one node.
pub(super) struct Client {
    http: blocking::Client,
    url: String,
}

#[derive(Deserialize)]
struct Answer<T> {
    result: T,
}

/// The answer to a call whose work goes on.
#[derive(Deserialize)]
struct Accepted {
    task: Option<String>,
}

#[derive(Deserialize)]
struct ErrorBody {
    status: ErrorStatus,
}

#[derive(Deserialize)]
struct ErrorStatus {
    error: String,
}

/// `GET /cluster`.
#[derive(Debug, Deserialize)]
#[serde(tag = "status", rename_all = "snake_case")]
pub(super) enum ClusterStatus {
    Disabled,
    Enabled(Enabled),
}

#[derive(Debug, Deserialize)]
pub(super) struct Enabled {
    pub(super) peer_id: u64,
    pub(super) peers: BTreeMap<String, Peer>,
    pub(super) raft_info: RaftInfo,
}

impl Enabled {
    /// What the nodes have to say, one line each.
    pub(super) fn comments(&self) -> impl Iterator<Item = String> {
        self.peers.iter().filter_map(|(id, peer)| Some(format!("node {id}: {}", peer.comment.as_ref()?)))
    }
}

#[derive(Debug, Deserialize)]
pub(super) struct Peer {
    pub(super) uri: String,
    pub(super) zone: Option<String>,
    pub(super) state: String,
    pub(super) replicas: u64,
    pub(super) leads: u64,
    /// What is wrong with it, and what helps.
    pub(super) comment: Option<String>,
}

#[derive(Debug, Deserialize)]
pub(super) struct RaftInfo {
    pub(super) leader: Option<u64>,
}

/// `GET /cluster/telemetry`.
#[derive(Deserialize)]
struct Telemetry {
    cluster: AskedNodes,
}

#[derive(Deserialize)]
struct AskedNodes {
    peers: BTreeMap<String, AskedNode>,
}

#[derive(Deserialize)]
struct AskedNode {
    responsive: bool,
}

#[derive(Deserialize)]
struct Collections {
    collections: Vec<Named>,
}

#[derive(Deserialize)]
struct Named {
    name: String,
}

#[derive(Deserialize)]
struct Aliases {
    aliases: Vec<Alias>,
}

#[derive(Deserialize)]
struct Alias {
    alias_name: String,
}

#[derive(Deserialize)]
struct CollectionCluster {
    local_shards: Vec<Shard>,
    remote_shards: Vec<Shard>,
    shard_transfers: Vec<Transfer>,
    #[serde(default)]
    resharding_operations: Vec<Resharding>,
}

#[derive(Deserialize)]
struct Shard {
    shard_id: u64,
}

/// The progress of a resharding.
#[derive(Clone, Debug, Deserialize)]
pub(super) struct Resharding {
    /// The first of the new shards.
    shard_id: u64,
    shard_key: Option<Value>,
    pub(super) from_shards: u64,
    pub(super) to_shards: u64,
    pub(super) copied_shards: u64,
    pub(super) closed_shards: u64,
}

#[derive(Deserialize)]
struct Transfer {
    shard_id: u64,
    from: u64,
    to: u64,
    /// What it waits for.
    comment: Option<String>,
}

/// A shard transfer or a resharding in progress, in one line.
pub(super) struct Work {
    pub(super) line: String,
    pub(super) is_waiting: bool,
}

#[derive(Deserialize)]
struct HandedOver {
    still_led: u64,
}

/// The archive of a cluster.
#[derive(Debug, Deserialize)]
pub(super) struct Archive {
    pub(super) cluster: String,
    pub(super) backups: Vec<Backup>,
    /// `None`: it is that of another cluster, as is the next one.
    pub(super) schedule: Option<Schedule>,
    pub(super) collections: Option<Vec<Reach>>,
}

#[derive(Debug, Deserialize)]
pub(super) struct Schedule {
    pub(super) every_hours: u64,
    pub(super) keep: u64,
    pub(super) history_days: u64,
}

#[derive(Debug, Deserialize)]
pub(super) struct Backup {
    pub(super) time: String,
    pub(super) collections: BTreeMap<String, u64>,
    /// What it lacks, and why.
    pub(super) missing: BTreeMap<String, String>,
}

/// The moments that a collection can be restored to.
#[derive(Debug, Deserialize)]
pub(super) struct Reach {
    pub(super) name: String,
    pub(super) since: String,
    pub(super) gaps: Vec<Gap>,
}

#[derive(Debug, Deserialize)]
pub(super) struct Gap {
    pub(super) from: String,
    pub(super) to: String,
}

/// What a node does with backups, or did last.
#[derive(Debug, Deserialize)]
pub(super) struct BackupTask {
    /// `None`: the node is of an earlier version.
    pub(super) id: Option<String>,
    pub(super) done: u64,
    pub(super) total: u64,
    pub(super) is_over: bool,
    /// `None`: it puts no points back.
    pub(super) put_back: Option<u64>,
    pub(super) error: Option<String>,
}

impl Client {
    pub(super) fn new(flags: &Connection) -> Result<Client, Failure> {
        // Fails if a provider is installed already, which is fine.
        let _ = rustls::crypto::ring::default_provider().install_default();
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
        let mut http = blocking::Client::builder().default_headers(headers).timeout(timeout).no_proxy();
        if let Some(path) = &flags.ca_cert {
            http = http.tls_certs_only(from_file(path, Certificate::from_pem_bundle)?);
        } else if scheme_of(&url).as_deref() != Some("https") {
            // Otherwise reqwest would load the system's certificates, and fail if there are none.
            http = http.tls_certs_only([]);
        }
        if let Some(path) = &flags.cert {
            http = http.identity(from_file(path, Identity::from_pem)?);
        }
        Ok(Client { http: http.build().map_err(|error| unusable(with_causes(&error)))?, url })
    }

    pub(super) fn status(&self) -> Result<ClusterStatus, Failure> {
        self.answer(self.http.get(self.at("cluster")))
    }

    /// The nodes that do not answer the asked one now.
    pub(super) fn silent_nodes(&self) -> Result<BTreeSet<String>, Failure> {
        let Telemetry { cluster } = self.answer(self.http.get(self.at("cluster/telemetry")))?;
        Ok(cluster.peers.into_iter().filter(|(_, peer)| !peer.responsive).map(|(id, _)| id).collect())
    }

    /// All shard transfers and reshardings in progress.
    pub(super) fn transfers(&self) -> Result<Vec<Work>, Failure> {
        let Collections { collections } = self.answer(self.http.get(self.at("collections")))?;
        let mut work = Vec::new();
        for Named { name } in collections {
            let at = self.at_collection(&name, "cluster");
            let CollectionCluster { shard_transfers, resharding_operations, .. } = match self.answer(self.http.get(at))
            {
                // The collection was deleted meanwhile.
                Err(Failure::Refused(_)) => continue,
                // What it does is not known, so nobody may take it for done.
                Err(Failure::Unavailable(why)) => {
                    work.push(Work { line: format!("{name}: {why}"), is_waiting: true });
                    continue;
                }
                answer => answer?,
            };
            let transfer = |Transfer { shard_id, from, to, comment }: Transfer| {
                let line = format!("shard {shard_id} of {name}: from {from} to {to}");
                match comment {
                    Some(comment) => Work { line: format!("{line}: {comment}"), is_waiting: true },
                    None => Work { line, is_waiting: false },
                }
            };
            work.extend(shard_transfers.into_iter().map(transfer));
            let resharding = |one: Resharding| Work {
                line: format!("{name}: from {} to {} shards", one.from_shards, one.to_shards),
                is_waiting: false,
            };
            work.extend(resharding_operations.into_iter().map(resharding));
        }
        Ok(work)
    }

    /// Starts to change a collection's number of shards, unless that was begun before.
    pub(super) fn split(&self, collection: &str, shards: u32, key: Option<&str>) -> Result<(), Failure> {
        let key = key.map(|key| key.parse::<u64>().map_or_else(|_| Value::from(key), Value::from));
        let mut start = json!({ "shard_number": shards });
        if let Some(key) = &key {
            start["shard_key"] = key.clone();
        }
        let at = self.at_collection(collection, "cluster");
        let started = self.answer::<IgnoredAny>(self.http.post(at).json(&json!({ "start_resharding": start })));
        if matches!(started, Err(Failure::Refused(_) | Failure::Unavailable(_)))
            && let Some(now) = self.resharding(collection)?
            && (now.to_shards, &now.shard_key) == (shards.into(), &key)
        {
            return Ok(());
        }
        started.map(|_| ())
    }

    /// The collection's resharding in progress.
    pub(super) fn resharding(&self, collection: &str) -> Result<Option<Resharding>, Failure> {
        let at = self.at_collection(collection, "cluster");
        let info: CollectionCluster = self.answer(self.http.get(at))?;
        Ok(info.resharding_operations.into_iter().next())
    }

    /// Whether a resharding that is over has changed the collection's shards: it may have been aborted.
    pub(super) fn has_shards_of(&self, collection: &str, resharding: &Resharding) -> Result<bool, Failure> {
        let at = self.at_collection(collection, "cluster");
        let CollectionCluster { local_shards, remote_shards, .. } = self.answer(self.http.get(at))?;
        Ok(local_shards.iter().chain(&remote_shards).any(|shard| shard.shard_id == resharding.shard_id))
    }

    pub(super) fn hand_over(&self) -> Result<u64, Failure> {
        let handed: HandedOver = self.answer(self.http.post(self.at("cluster/handover")))?;
        Ok(handed.still_led)
    }

    pub(super) fn aliases(&self, collection: &str) -> Result<Vec<String>, Failure> {
        let at = self.at_collection(collection, "aliases");
        let Aliases { aliases } = self.answer(self.http.get(at))?;
        Ok(aliases.into_iter().map(|alias| alias.alias_name).collect())
    }

    pub(super) fn archives(&self) -> Result<Vec<Archive>, Failure> {
        self.answer(self.http.get(self.at("backups")))
    }

    pub(super) fn backup_task(&self) -> Result<Option<BackupTask>, Failure> {
        self.answer(self.http.get(self.at("backups/task")))
    }

    pub(super) fn set_schedule(&self, changes: &Value) -> Result<Schedule, Failure> {
        self.answer(self.http.patch(self.at("backups/schedule")).json(changes))
    }

    /// Starts something that goes on after the response. Returns the id of its task, which earlier versions do not say.
    pub(super) fn begin(&self, path: &str, body: &Value) -> Result<Option<String>, Failure> {
        let request = self.http.post(self.at(&format!("{path}?wait=false"))).json(body);
        self.parsed(request).map(|accepted: Accepted| accepted.task)
    }

    pub(super) fn post(&self, path: &str) -> Result<(), Failure> {
        self.answer::<IgnoredAny>(self.http.post(self.at(path))).map(|_| ())
    }

    pub(super) fn delete(&self, path: &str) -> Result<(), Failure> {
        self.answer::<IgnoredAny>(self.http.delete(self.at(path))).map(|_| ())
    }

    fn at(&self, path: &str) -> String {
        format!("{}/{path}", self.url)
    }

    /// As [`Client::at`], for a part of a collection. Its name is one segment of the path, whatever is in it.
    fn at_collection(&self, name: &str, part: &str) -> String {
        let collections = self.at("collections");
        // An address that is no URL is refused when it is asked.
        let Ok(mut url) = Url::parse(&collections) else { return collections };
        if let Ok(mut segments) = url.path_segments_mut() {
            segments.extend([name, part]);
        }
        url.into()
    }

    fn answer<T: DeserializeOwned>(&self, request: blocking::RequestBuilder) -> Result<T, Failure> {
        self.parsed(request).map(|answer: Answer<T>| answer.result)
    }

    /// The body of a successful response, from JSON.
    fn parsed<T: DeserializeOwned>(&self, request: blocking::RequestBuilder) -> Result<T, Failure> {
        serde_json::from_slice(&self.response(request)?).map_err(|error| {
            let why = format!("unexpected response: {error}");
            Failure::Unreachable { url: self.url.clone(), why }
        })
    }

    /// The body of a successful response.
    fn response(&self, request: blocking::RequestBuilder) -> Result<Vec<u8>, Failure> {
        let unreachable = |error: reqwest::Error| {
            let why = with_causes(&error.without_url());
            Failure::Unreachable { url: self.url.clone(), why }
        };
        let response = request.send().map_err(unreachable)?;
        let status = response.status();
        let body = response.bytes().map_err(unreachable)?;
        if !status.is_success() {
            let message = serde_json::from_slice::<ErrorBody>(&body).map(|error| error.status.error);
            let raw = || format!("{status}: {}", String::from_utf8_lossy(&body));
            let message = message.unwrap_or_else(|_| raw());
            if status == StatusCode::UNAUTHORIZED {
                let advice = "give the server's key by `--api-key`, or in QUIVER__SERVICE__API_KEY";
                return Err(Failure::Refused(format!("{message}; {advice}")));
            }
            let may_pass = status.is_server_error() || status == StatusCode::TOO_MANY_REQUESTS;
            return Err(if may_pass { Failure::Unavailable(message) } else { Failure::Refused(message) });
        }
        Ok(body.into())
    }
}

fn from_file<T>(path: &Path, parse: fn(&[u8]) -> reqwest::Result<T>) -> Result<T, Failure> {
    let unusable = |error: &dyn Error| Failure::File { path: path.to_owned(), why: with_causes(error) };
    let pem = std::fs::read(path).map_err(|error| unusable(&error))?;
    parse(&pem).map_err(|error| unusable(&error))
}
