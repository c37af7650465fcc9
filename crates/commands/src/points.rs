//! Reads and writes the points of a collection in bulk. A call that may succeed later is repeated.

use std::fmt;
use std::time::Duration;

use reqwest::Method;
use reqwest::header::CONTENT_TYPE;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::Failure;
use crate::client::Client;

/// The bytes at which a batch is full: far below the 32 MiB that servers take by default.
const BATCH_BYTES: usize = 4 << 20;
/// The ids of one deletion; each may have 1 KiB.
const IDS_PER_CALL: usize = 1000;
/// The pauses before the repetitions of a call: long enough for an election or a restart.
const PAUSES_MS: [u64; 6] = [250, 500, 1000, 2000, 4000, 8000];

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

/// Repeats a call while the server is unreachable or unavailable, for some 16 seconds. The call has to be idempotent.
/// A command makes its first call without this, so that a wrong address is reported at once.
pub(crate) fn retrying<T>(mut call: impl FnMut() -> Result<T, Failure>) -> Result<T, Failure> {
    for pause in PAUSES_MS {
        match call() {
            #[expect(clippy::disallowed_methods, reason = "the command has nothing else to do")]
            Err(Failure::Unavailable(_) | Failure::Unreachable { .. }) => {
                std::thread::sleep(Duration::from_millis(pause))
            }
            outcome => return outcome,
        }
    }
    call()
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
    /// Their exact number.
    pub(crate) fn count(self) -> Result<u64, Failure> {
        #[derive(Deserialize)]
        struct Counted {
            count: u64,
        }
        self.post("points/count", &json!({ "exact": true })).map(|counted: Counted| counted.count)
    }

    /// The pages of a scroll. `request` is the body of the first call, with its `limit`; an error is the last item.
    pub(crate) fn pages<T: DeserializeOwned>(self, request: Value) -> impl Iterator<Item = Result<Page<T>, Failure>> {
        let mut next = Some(request);
        std::iter::from_fn(move || {
            let mut request = next.take()?;
            Some(self.post("points/scroll", &request).inspect(|page: &Page<T>| {
                next = page.next_page_offset.as_ref().map(|offset| {
                    request["offset"] = json!(offset);
                    request
                });
            }))
        })
    }

    /// Writes points, in as many calls as their size needs, and waits until they are applied.
    pub(crate) fn upsert(self, points: impl IntoIterator<Item = impl Serialize>) -> Result<(), Failure> {
        self.upsert_under(None, points)
    }

    /// As [`Points::upsert`], for a collection that may have shard keys.
    pub(crate) fn upsert_under(
        self,
        shard_key: Option<&Value>,
        points: impl IntoIterator<Item = impl Serialize>,
    ) -> Result<(), Failure> {
        let mut points = points.into_iter().peekable();
        while points.peek().is_some() {
            let mut body = format!(r#"{{"shard_key":{},"points":["#, json!(shard_key)).into_bytes();
            while body.len() < BATCH_BYTES
                && let Some(point) = points.next()
            {
                serde_json::to_writer(&mut body, &point).map_err(std::io::Error::from)?;
                body.push(b',');
            }
            body.pop();
            body.extend(b"]}");
            self.write(Method::PUT, "points", &body)?;
        }
        Ok(())
    }

    /// Deletes points, and waits until they are gone.
    pub(crate) fn delete(self, ids: &[PointId]) -> Result<(), Failure> {
        self.delete_under(None, ids)
    }

    /// As [`Points::delete`], for a collection that may have shard keys.
    pub(crate) fn delete_under(self, shard_key: Option<&Value>, ids: &[PointId]) -> Result<(), Failure> {
        ids.chunks(IDS_PER_CALL).try_for_each(|ids| {
            let body = json!({ "points": ids, "shard_key": shard_key });
            self.write(Method::POST, "points/delete", body.to_string().as_bytes())
        })
    }

    /// The result of a call that changes nothing, such as `points/query`.
    pub(crate) fn post<T: DeserializeOwned>(self, part: &str, body: &Value) -> Result<T, Failure> {
        let url = self.client.at_collection(self.collection, part);
        retrying(|| self.client.answer(self.client.http.post(&url).json(body)))
    }

    fn write(self, method: Method, part: &str, body: &[u8]) -> Result<(), Failure> {
        let url = format!("{}?wait=true", self.client.at_collection(self.collection, part));
        retrying(|| {
            let request = self.client.http.request(method.clone(), &url).header(CONTENT_TYPE, "application/json");
            self.client.response(request.body(body.to_vec())).map(drop)
        })
    }
}
