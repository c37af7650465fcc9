//! Reads all points once, and embeds those whose vector is missing or was computed from another text.

use std::collections::BTreeMap;
use std::thread;

use reqwest::Method;
use serde_json::{Value, json};

use super::texts::Texts;
use super::vectors::{Change, TIMEOUT};
use crate::models::{count_tokens, is_bm25};
use crate::points::{PointId, Points, Record, in_chunks};
use crate::progress::Progress;
use crate::transfer::cold::Offloader;
use crate::transfer::schema::Schema;
use crate::{Failure, import};

const BATCH_EMBEDDED: usize = 32;
const BATCH_WORDS: usize = 128;
/// A page has this many batches for each thread, which wait for each other at its end.
const BATCHES_PER_PAGE: usize = 4;
/// A request has each text twice, and servers take 32 MiB by default.
const BATCH_BYTES: usize = 2 << 20;

/// What the passes so far have done. Points that got no vector are counted by the last pass only.
#[derive(Default)]
pub(super) struct Outcome {
    pub(super) embedded: u64,
    /// The number of texts that the last pass has embedded.
    pub(super) latest: u64,
    pub(super) too_long: u64,
    pub(super) without_text: u64,
    /// The points without a text that have the vector which is replaced.
    pub(super) only_old: u64,
    pub(super) refused: BTreeMap<PointId, String>,
    pub(super) note: Option<String>,
}

pub(super) struct Pass<'a> {
    pub(super) points: Points<'a>,
    pub(super) change: &'a Change,
    pub(super) texts: &'a Texts,
    /// The vector with the hashes of the embedded texts. Without it, only missing vectors are computed.
    pub(super) source: Option<String>,
    pub(super) tokens_max: Option<usize>,
    pub(super) parallel: usize,
}

/// A point, and the text that is embedded for it.
type Job = (Record, String);

impl Pass<'_> {
    pub(super) fn run(&self, before: Outcome) -> Result<Outcome, Failure> {
        let Points { client, collection } = self.points;
        let schema = Schema::of(client, collection)?;
        let mut outcome = Outcome { embedded: before.embedded, too_long: before.too_long, ..Outcome::default() };
        let (mut offloader, has_vector) =
            (Offloader::new(client, collection, &schema), json!([{ "has_vector": self.change.vector }]));
        let (present, missing) = (json!({ "must": has_vector }), json!({ "must_not": has_vector }));
        // Points that need no work would make the estimate of the remaining time wrong.
        let total = if schema.has_cold_shards { schema.points } else { self.points.count(None, Some(&missing))? };
        let progress = Progress::new("texts embedded", total);
        for part in schema.parts().iter().filter(|part| !part.is_cold_and_empty()) {
            if part.is_cold {
                offloader.add(part);
                offloader.wait_for_room()?;
            }
            let (key, limit) = (part.key.as_ref(), self.batch_len() * BATCHES_PER_PAGE * self.parallel);
            let scans = self.source.iter().map(|source| (&present, json!([source]))).chain([(&missing, json!(false))]);
            for (filter, with_vector) in scans {
                let request = json!({ "limit": limit, "filter": filter, "shard_key": key, "with_payload": true, "with_vector": with_vector });
                for page in self.points.pages::<Record>(request) {
                    let page = page?.points;
                    offloader.points += page.len() as u64;
                    let jobs = self.jobs(key, page, filter == &present, &mut outcome)?;
                    self.embed_all(key, &jobs, &progress, &mut outcome)?;
                }
            }
        }
        Ok(Outcome { note: offloader.finish(), embedded: outcome.embedded + outcome.latest, ..outcome })
    }

    fn batch_len(&self) -> usize {
        if is_bm25(&self.change.model) { BATCH_WORDS } else { BATCH_EMBEDDED }
    }

    /// Returns the points of a page that have to be embedded, and deals with those that have no text.
    fn jobs(
        &self,
        key: Option<&Value>,
        page: Vec<Record>,
        have_vector: bool,
        outcome: &mut Outcome,
    ) -> Result<Vec<Job>, Failure> {
        let (mut jobs, mut without_text) = (Vec::new(), Vec::new());
        for point in page {
            let stored = self.source.as_ref().and_then(|source| point.vector.get(source));
            match self.texts.input(&point, is_bm25(&self.change.model)) {
                Some(text) if stored.is_some_and(|stored| is_same_hash(stored, &hash(&text))) => {}
                Some(text) => jobs.push((point, text)),
                // A write may bring a text for a vector without storing it.
                None if have_vector && stored.is_none() => {}
                None => without_text.push(point.id),
            }
        }
        if without_text.is_empty() {
            return Ok(jobs);
        }
        if have_vector {
            let vectors: Vec<_> = self.source.iter().chain([&self.change.vector]).collect();
            let filter = json!({ "must": [{ "has_id": without_text }] });
            let body = json!({ "filter": filter, "vector": vectors, "shard_key": key });
            return self
                .points
                .write(Method::POST, "points/vectors/delete", body.to_string().as_bytes())
                .map(|()| jobs);
        }
        outcome.without_text += without_text.len() as u64;
        if let Some(old) = &self.change.replaces {
            outcome.only_old += self
                .points
                .count(key, Some(&json!({ "must": [{ "has_id": without_text }, { "has_vector": old }] })))?;
        }
        Ok(jobs)
    }

    fn embed_all(
        &self,
        key: Option<&Value>,
        jobs: &[Job],
        progress: &Progress,
        outcome: &mut Outcome,
    ) -> Result<(), Failure> {
        let longest = jobs.iter().map(|(_, text)| text.len()).max().unwrap_or(1);
        let batches: Vec<&[Job]> = jobs.chunks(self.batch_len().min(BATCH_BYTES / longest).max(1)).collect();
        let (done, results) = std::sync::mpsc::channel();
        thread::scope(|scope| {
            for first in 0..self.parallel.min(batches.len()) {
                let (done, own) = (done.clone(), batches[first..].iter().step_by(self.parallel));
                // Sending fails once an error has ended the loop below.
                scope.spawn(move || {
                    own.map(|batch| (batch.len(), self.embed(key, batch))).try_for_each(|result| done.send(result).ok())
                });
            }
            drop(done);
            results.into_iter().try_for_each(|(count, result)| {
                let Outcome { too_long, refused, .. } = result?;
                if refused.len() == count && count == BATCH_EMBEDDED && outcome.embedded + outcome.latest == 0 {
                    let why = refused.into_values().next().unwrap_or_default();
                    return Err(Failure::Refused(format!("the server refuses one text after another: {why}")));
                }
                progress.advance(count as u64);
                outcome.latest += (count - refused.len()) as u64;
                outcome.too_long += too_long;
                outcome.refused.extend(refused);
                Ok(())
            })
        })
    }

    fn embed(&self, key: Option<&Value>, batch: &[Job]) -> Result<Outcome, Failure> {
        let mut outcome = Outcome::default();
        self.write_or_divide(key, batch, &mut outcome.refused)?;
        if let Some(tokens_max) = self.tokens_max {
            // A token has at least one byte, and hardly ever fewer than two on average.
            let long: Vec<String> =
                batch.iter().map(|(_, text)| text).filter(|text| text.len() > 2 * tokens_max).cloned().collect();
            let counts = count_tokens(self.points.client, &self.change.model, tokens_max, &long)?;
            outcome.too_long = counts.into_iter().filter(|count| *count > tokens_max).count() as u64;
        }
        Ok(outcome)
    }

    /// An endpoint refuses a batch for one text, so halves are tried until that text is alone. They also help a model that is too slow.
    fn write_or_divide(
        &self,
        key: Option<&Value>,
        batch: &[Job],
        refused: &mut BTreeMap<PointId, String>,
    ) -> Result<(), Failure> {
        match (in_chunks(batch, batch.len(), |some| self.write(key, some)), batch) {
            (Err(Failure::Refused(why)), _)
                if !(why.contains("the endpoint of model") || why.starts_with(TIMEOUT) && batch.len() > 1) =>
            {
                Err(Failure::Refused(why))
            }
            (Err(Failure::Refused(why)), [(point, _)]) => Ok(_ = refused.insert(point.id.clone(), why)),
            (Err(Failure::Refused(_)), _) => {
                batch.chunks(batch.len().div_ceil(2)).try_for_each(|half| self.write_or_divide(key, half, refused))
            }
            (written, _) => written,
        }
    }

    /// The filter is evaluated in the order of the shard's log, so it skips exactly the points whose texts have changed since they were read.
    fn write(&self, key: Option<&Value>, batch: &[Job]) -> Result<(), Failure> {
        let update = |(point, text): &Job| {
            let mut vectors = json!({ &self.change.vector: { "text": text, "model": self.change.model } });
            if let Some(source) = &self.source {
                vectors[source] = hash(text);
            }
            json!({ "id": point.id, "vector": vectors })
        };
        let unchanged: Vec<Value> = batch.iter().map(|(point, _)| self.texts.unchanged(point)).collect();
        let points: Vec<Value> = batch.iter().map(update).collect();
        let body = json!({ "points": points, "update_filter": { "should": unchanged }, "shard_key": key });
        match self.points.write(Method::PUT, "points/vectors", body.to_string().as_bytes()) {
            // The other points are written all the same.
            Err(Failure::Refused(why)) if why.contains("No point with id") => Ok(()),
            written => written,
        }
    }
}

/// Returns 48 bits of a hash as a sparse vector. Its values are integers that a float32 holds exactly.
fn hash(text: &str) -> Value {
    let digest = u128::from_be_bytes(import::digest(&[text]));
    json!({ "indices": [0, 1], "values": ([0, 24].map(|shift| 1 + ((digest >> shift) as u32 & 0xFF_FFFF))) })
}

fn is_same_hash(stored: &Value, hash: &Value) -> bool {
    (0..2).all(|at| stored["values"][at].as_f64() == hash["values"][at].as_f64())
}
