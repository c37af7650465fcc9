//! Offloads cold shards again after their use, so that a command keeps only a few of them awake at a time.

use std::thread;
use std::time::Duration;

use serde_json::{Value, json};

use super::parts::Part;
use super::schema::{self, Schema};
use crate::Failure;
use crate::client::Client;
use crate::points::retrying;

/// Parts are offloaded together, which is faster, until they have this many shards or points.
const GROUP_SHARDS: u64 = 32;
const GROUP_POINTS: u64 = 100_000;
/// The server offloads this many keys of a request at once, and mostly waits for the archive, so requests run in parallel.
const KEYS_PER_REQUEST: usize = 8;
/// A collection may have 4,096 active shards. Those beyond this number are left to its other clients.
const ACTIVE_SHARDS_MAX: u64 = 3_840;
/// An offload waits for the indexes and for the upload.
const OFFLOAD_TIMEOUT: Duration = Duration::from_secs(600);
/// A write cancels an offload, so it is attempted again. After this many failures in a row, the cause is taken to be lasting.
const ATTEMPTS: u32 = 2;
const FAILURES_MAX: u32 = 4;

/// Dropping it offloads the remaining parts, so a command that fails leaves them cold too.
pub(crate) struct Offloader {
    client: Client,
    name: String,
    awake: Vec<Part>,
    /// The number of points that were read from those parts or written to them.
    pub(crate) points: u64,
    /// An estimate of the collection's other active shards.
    active_shards: u64,
    failures: u32,
    last_failure: String,
    left_active: usize,
}

impl Offloader {
    pub(crate) fn new(client: &Client, name: &str, schema: &Schema) -> Offloader {
        Offloader {
            client: client.clone(),
            name: name.to_owned(),
            awake: Vec::new(),
            points: 0,
            active_shards: schema.active_shards(),
            failures: 0,
            last_failure: String::new(),
            left_active: 0,
        }
    }

    /// Call this before using a part that should be cold afterwards. It may offload the earlier parts.
    pub(crate) fn add(&mut self, part: &Part) {
        if self.awake.iter().any(|known| known.key == part.key) {
            return;
        }
        let shards = self.awake_shards() + part.shards();
        if shards > GROUP_SHARDS || self.points >= GROUP_POINTS || self.active_shards + shards > ACTIVE_SHARDS_MAX {
            self.offload();
        }
        self.awake.push(part.clone());
    }

    /// If the client cannot offload, this waits for the server to do so before the collection runs out of active shards.
    pub(crate) fn wait_for_room(&mut self) -> Result<(), Failure> {
        let room = ACTIVE_SHARDS_MAX.saturating_sub(self.awake_shards());
        if self.left_active > 0 && self.active_shards > room {
            self.active_shards = retrying(|| {
                match schema::info(&self.client, &self.name)?["segments_count"].as_u64() {
                    Some(active) if active > room => Err(Failure::Unavailable(format!(
                        "{} has {active} active shards, and they cannot be offloaded: {}; use a key with full access, or set `offload_after_s`",
                        self.name, self.last_failure
                    ))),
                    active => Ok(active.unwrap_or(0)),
                }
            })?;
        }
        Ok(())
    }

    /// Offloads the remaining parts, and returns a note if some stay active.
    pub(crate) fn finish(&mut self) -> Option<String> {
        self.offload();
        (self.left_active > 0).then(|| format!("shards that were cold stay active: {}", self.last_failure))
    }

    fn awake_shards(&self) -> u64 {
        self.awake.iter().map(Part::shards).sum()
    }

    fn offload(&mut self) {
        if !self.awake.is_empty() && !(0..ATTEMPTS).any(|_| self.attempt()) {
            self.left_active += self.awake.len();
            self.active_shards += self.awake_shards();
        }
        self.awake.clear();
        self.points = 0;
    }

    fn attempt(&mut self) -> bool {
        if self.failures >= FAILURES_MAX {
            return false;
        }
        let url = format!("{}?timeout={}", self.client.at_collection(&self.name, "offload"), OFFLOAD_TIMEOUT.as_secs());
        let send = &|parts: &[Part]| {
            let keys: Option<Vec<Value>> = parts.iter().map(|part| part.key.clone()).collect();
            let request = self.client.http.post(&url).timeout(OFFLOAD_TIMEOUT).json(&json!({ "shard_keys": keys }));
            self.client.response(request).map(drop)
        };
        let outcome: Result<(), Failure> = thread::scope(|scope| {
            let requests: Vec<_> =
                self.awake.chunks(KEYS_PER_REQUEST).map(|parts| scope.spawn(move || send(parts))).collect();
            requests
                .into_iter()
                .try_for_each(|request| request.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
        });
        match outcome {
            Ok(()) => self.failures = 0,
            Err(failure) => (self.failures, self.last_failure) = (self.failures + 1, failure.to_string()),
        }
        self.failures == 0
    }
}

impl Drop for Offloader {
    fn drop(&mut self) {
        self.offload();
    }
}
