//! Reads a collection part by part, and checks the number of points against the server's own count.

use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::cold::Offloader;
use super::parts::Part;
use super::schema::{self, Schema};
use crate::Failure;
use crate::client::Client;
use crate::points::{Points, retrying};

/// How the number of points that were read compares with the server's counts before and afterwards.
#[derive(Default)]
pub(crate) enum Total {
    #[default]
    Equal,
    /// Concurrent writes explain the difference.
    Changed(String),
    Short(String),
}

pub(crate) struct Reader {
    client: Client,
    name: String,
    filter: Option<Value>,
    expires: bool,
    offloader: Offloader,
    /// The total of a collection can neither filter cold points nor leave out the expired ones. In those cases each part is
    /// counted while it is awake, and the list of parts is checked only by its number of shards.
    counts_parts: bool,
    before: u64,
    read: u64,
    after: u64,
}

impl Reader {
    pub(crate) fn new(client: &Client, name: &str, schema: &Schema, filter: Option<Value>) -> Result<Reader, Failure> {
        let counts_parts = schema.has_cold_shards && (filter.is_some() || schema.expires());
        let before = match &filter {
            _ if counts_parts => 0,
            Some(filter) => Points { client, collection: name }.count(None, Some(filter))?,
            None => schema.points,
        };
        let (offloader, expires) = (Offloader::new(client, name, schema), schema.expires());
        let (client, name) = (client.clone(), name.to_owned());
        Ok(Reader { client, name, filter, expires, offloader, counts_parts, before, read: 0, after: 0 })
    }

    /// Returns the number of points to expect, if it is known in advance.
    pub(crate) fn expected(&self) -> Option<u64> {
        (!self.counts_parts).then_some(self.before)
    }

    /// Passes each point of a part to `take`, in the order of their IDs.
    pub(crate) fn read<T: DeserializeOwned>(
        &mut self,
        part: &Part,
        page_size: usize,
        with_vector: bool,
        take: &mut dyn FnMut(T) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        if part.is_cold_and_empty() {
            return Ok(());
        }
        if part.is_cold {
            self.offloader.add(part);
            self.offloader.wait_for_room()?;
        }
        let points = Points { client: &self.client, collection: &self.name };
        let (key, filter, counts_parts) = (part.key.as_ref(), self.filter.as_ref(), self.counts_parts);
        let count = || if counts_parts { points.count(key, filter) } else { Ok(0) };
        let (before, mut read) = (count()?, 0);
        let request = json!({ "limit": page_size, "filter": filter, "shard_key": key, "with_payload": true, "with_vector": with_vector });
        for page in points.pages::<T>(request) {
            let page = page?;
            read += page.points.len() as u64;
            page.points.into_iter().try_for_each(&mut *take)?;
        }
        self.after += if read == before { before } else { count()? };
        self.before += before;
        self.read += read;
        self.offloader.points += read;
        Ok(())
    }

    /// Call this after the last part. It also returns a note if shards that were cold stay active.
    pub(crate) fn finish(mut self) -> Result<(Total, Option<String>), Failure> {
        let note = self.offloader.finish();
        let (before, read, points) = (self.before, self.read, Points { client: &self.client, collection: &self.name });
        let after = match &self.filter {
            _ if read == before => read,
            _ if self.counts_parts => self.after,
            Some(filter) => points.count(None, Some(filter))?,
            None => total(points)?,
        };
        let figures = format!("{read} points were read, but the server counted {before} before and {after} afterwards");
        // A scroll may see fewer points than either count, if some are deleted ahead of it while others are added behind it.
        let tolerance = if before == after { 0 } else { after / 100 };
        let verdict = if read == after || (self.expires && (after..=before).contains(&read)) {
            Total::Equal
        } else if read + tolerance >= before.min(after) {
            Total::Changed(figures)
        } else {
            Total::Short(figures)
        };
        Ok((verdict, note))
    }
}

/// Counts all points without waking any. Only Quiver has cold shards, and only its `points_count` is exact.
pub(crate) fn total(points: Points) -> Result<u64, Failure> {
    let now = Schema::from_info(&retrying(|| schema::info(points.client, points.collection))?)?;
    if now.has_cold_shards { Ok(now.points) } else { points.count(None, None) }
}
