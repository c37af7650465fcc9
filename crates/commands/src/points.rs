//! Reads and writes the points of a collection in bulk. A call that may succeed later is repeated.

use std::fmt;
use std::time::Duration;

use reqwest::Method;
use reqwest::header::CONTENT_TYPE;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use crate::Failure;
use crate::client::{ABOVE_RATE, Client};

/// The bytes at which a batch is full: far below the 32 MiB that servers take by default.
const BATCH_BYTES: usize = 4 << 20;
/// The ids of one deletion; each may have 1 KiB.
const IDS_PER_CALL: usize = 1000;
/// The pauses before the repetitions of a call: long enough for an election or a restart.
const PAUSES_MS: [u64; 6] = [250, 500, 1000, 2000, 4000, 8000];
/// A rate limit refills within a minute, so no server needs a longer pause.
const RATE_PAUSE_MAX_S: u64 = 60;

/// The id of a point. A UUID is a text.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(untagged)]
pub(crate) enum PointId {
    Number(u64),
    Text(String),
}

impl fmt::Display for PointId {
    fn fmt(&self, out: &mut fmt::Formatter) -> fmt::Result {
        match self {
            PointId::Number(number) => number.fmt(out),
            PointId::Text(text) => text.fmt(out),
        }
    }
}

/// Repeats a call while the server is unreachable or unavailable, for some 16 seconds or as its rate limit asks.
/// The call has to be idempotent.
/// A command makes its first call without this, so that a wrong address is reported at once.
pub(crate) fn retrying<T>(mut call: impl FnMut() -> Result<T, Failure>) -> Result<T, Failure> {
    for pause in PAUSES_MS {
        match call() {
            #[expect(clippy::disallowed_methods, reason = "the command has nothing else to do")]
            Err(Failure::Unavailable(why) | Failure::Unreachable { why, .. }) => {
                let asked_s = number_after(&why, "Retry after ").unwrap_or(0).min(RATE_PAUSE_MAX_S);
                std::thread::sleep(Duration::from_millis(pause.max(asked_s * 1000)))
            }
            outcome => return outcome,
        }
    }
    call()
}

fn number_after(message: &str, words: &str) -> Option<u64> {
    message.split_once(words)?.1.split(|c: char| !c.is_ascii_digit()).next()?.parse().ok()
}

/// If strict mode has refused a request for `size` points as too large, returns the size to try next.
fn smaller_size<T>(outcome: &Result<T, Failure>, size: usize) -> Option<usize> {
    let smaller = match outcome {
        Err(Failure::Refused(why)) if why.contains(ABOVE_RATE) => size / 2,
        Err(Failure::Refused(why)) if why.contains("Limit exceeded") => number_after(why, " > ")? as usize,
        _ => return None,
    };
    (1..size).contains(&smaller).then_some(smaller)
}

/// Calls `send` with chunks of at most `size` items, or with smaller ones if strict mode requires that.
pub(crate) fn in_chunks<T>(
    mut items: &[T],
    mut size: usize,
    mut send: impl FnMut(&[T]) -> Result<(), Failure>,
) -> Result<(), Failure> {
    while !items.is_empty() {
        let (chunk, rest) = items.split_at(size.min(items.len()));
        let outcome = send(chunk);
        match smaller_size(&outcome, chunk.len()) {
            Some(smaller) => size = smaller,
            None => items = outcome.map(|()| rest)?,
        }
    }
    Ok(())
}

/// A point of which only the ID is read.
#[derive(Deserialize)]
pub(crate) struct Identified {
    pub(crate) id: PointId,
}

/// A point of which the payload is read, and perhaps some vectors.
#[derive(Deserialize)]
pub(crate) struct Record {
    pub(crate) id: PointId,
    #[serde(default, deserialize_with = "quiver_json::object")]
    pub(crate) payload: Map<String, Value>,
    #[serde(default)]
    pub(crate) vector: Value,
}

/// One answer of a scroll.
#[derive(Deserialize)]
pub(crate) struct Page<T> {
    pub(crate) points: Vec<T>,
    /// Where the next page begins; none after the last.
    pub(crate) next_page_offset: Option<PointId>,
}

/// The points of one collection.
#[derive(Clone, Copy)]
pub(crate) struct Points<'a> {
    pub(crate) client: &'a Client,
    pub(crate) collection: &'a str,
}

impl Points<'_> {
    /// Counts exactly. Without a shard key, this wakes all shards.
    pub(crate) fn count(self, shard_key: Option<&Value>, filter: Option<&Value>) -> Result<u64, Failure> {
        #[derive(Deserialize)]
        struct Counted {
            count: u64,
        }
        self.post("points/count", &json!({ "exact": true, "shard_key": shard_key, "filter": filter }))
            .map(|counted: Counted| counted.count)
    }

    /// The pages of a scroll. `request` is the body of the first call, with its `limit`; an error is the last item.
    pub(crate) fn pages<T: DeserializeOwned>(self, request: Value) -> impl Iterator<Item = Result<Page<T>, Failure>> {
        let mut next = Some(request);
        std::iter::from_fn(move || {
            let mut request = next.take()?;
            let mut outcome: Result<Page<T>, Failure> = self.post("points/scroll", &request);
            while let Some(limit) = smaller_size(&outcome, request["limit"].as_u64().unwrap_or(0) as usize) {
                request["limit"] = json!(limit);
                outcome = self.post("points/scroll", &request);
            }
            Some(outcome.inspect(|page: &Page<T>| {
                next = page.next_page_offset.as_ref().map(|offset| {
                    request["offset"] = json!(offset);
                    request
                });
            }))
        })
    }

    /// Returns those of the points that exist, with their payloads and vectors if `with_content` is set.
    pub(crate) fn retrieve<T: DeserializeOwned>(
        self,
        shard_key: Option<&Value>,
        ids: &[&PointId],
        with_content: bool,
    ) -> Result<Vec<T>, Failure> {
        self.retrieve_parts(shard_key, ids, (with_content, with_content))
    }

    /// Returns those of the points that exist, without their vectors.
    pub(crate) fn payloads(self, shard_key: Option<&Value>, ids: &[&PointId]) -> Result<Vec<Record>, Failure> {
        self.retrieve_parts(shard_key, ids, (true, false))
    }

    fn retrieve_parts<T: DeserializeOwned>(
        self,
        shard_key: Option<&Value>,
        ids: &[&PointId],
        (with_payload, with_vector): (bool, bool),
    ) -> Result<Vec<T>, Failure> {
        let mut found = Vec::new();
        in_chunks(ids, ids.len(), |ids| {
            let request =
                json!({ "ids": ids, "with_payload": with_payload, "with_vector": with_vector, "shard_key": shard_key });
            self.post::<Vec<T>>("points", &request).map(|points| found.extend(points))
        })?;
        Ok(found)
    }

    /// Writes points, in as many calls as their size needs, and waits until they are applied.
    pub(crate) fn upsert(self, shard_key: Option<&Value>, points: &[impl Serialize]) -> Result<(), Failure> {
        let start = format!(r#"{{"shard_key":{},"points":["#, json!(shard_key));
        in_chunks(points, points.len(), |points| self.write_list(&Method::PUT, "points", &start, points))
    }

    /// Like [`Points::upsert`], for the operations of a batch.
    pub(crate) fn apply(self, operations: &[Value]) -> Result<(), Failure> {
        in_chunks(operations, operations.len(), |some| {
            self.write_list(&Method::POST, "points/batch", r#"{"operations":["#, some)
        })
    }

    /// Sends bodies that consist of `start` and a list of items.
    fn write_list(self, method: &Method, part: &str, start: &str, items: &[impl Serialize]) -> Result<(), Failure> {
        let mut items = items.iter().peekable();
        while items.peek().is_some() {
            let mut body = start.as_bytes().to_vec();
            while body.len() < BATCH_BYTES
                && let Some(item) = items.next()
            {
                serde_json::to_writer(&mut body, item).map_err(std::io::Error::from)?;
                body.push(b',');
            }
            body.pop();
            body.extend(b"]}");
            self.write(method.clone(), part, &body)?;
        }
        Ok(())
    }

    /// Deletes points, and waits until they are gone.
    pub(crate) fn delete_under(self, shard_key: Option<&Value>, ids: &[PointId]) -> Result<(), Failure> {
        in_chunks(ids, IDS_PER_CALL, |ids| {
            let body = json!({ "points": ids, "shard_key": shard_key });
            self.write(Method::POST, "points/delete", body.to_string().as_bytes())
        })
    }

    /// The result of a call that changes nothing, such as `points/query`. Scrolls and counts need no tenant filter.
    pub(crate) fn post<T: DeserializeOwned>(self, part: &str, body: &Value) -> Result<T, Failure> {
        let url = self.client.at_collection(self.collection, part);
        retrying(|| self.client.answer(self.client.http.post(&url).header("quiver-all-tenants", "true").json(body)))
    }

    /// Sends a change, and waits until it is applied.
    pub(crate) fn write(self, method: Method, part: &str, body: &[u8]) -> Result<(), Failure> {
        let url = format!("{}?wait=true", self.client.at_collection(self.collection, part));
        retrying(|| {
            let request = self.client.http.request(method.clone(), &url).header(CONTENT_TYPE, "application/json");
            self.client.response(request.body(body.to_vec())).map(drop)
        })
    }
}
