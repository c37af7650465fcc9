//! One pass: reads the whole source, compares each point with the target's, and writes only what differs.
//!
//! The protocol has no stream of changes, so passes are what follows writes to the source. They keep no state: the
//! same pass copies, goes on after an interruption, catches up and verifies.

use std::collections::{HashMap, HashSet};
use std::sync::mpsc;

use serde::Deserialize;
use serde_json::{Value, json};

use super::content::Comparison;
use super::source::{Point, Schema, Source};
use crate::Failure;
use crate::points::{PointId, Points};
use crate::progress::Progress;

/// What a pass has found.
#[derive(Default)]
pub(super) struct Tally {
    pub(super) read: u64,
    /// Points that the target lacked, had otherwise, and had alone.
    pub(super) missing: u64,
    pub(super) changed: u64,
    pub(super) surplus: u64,
    /// Points of the target at the end.
    pub(super) held: u64,
    /// Of the source and of the target. They are complete only if there is no difference.
    pub(super) digests: [u64; 2],
}

impl Tally {
    pub(super) fn differences(&self) -> u64 {
        self.missing + self.changed + self.surplus
    }

    pub(super) fn is_equal(&self) -> bool {
        self.differences() == 0 && self.read == self.held && self.digests[0] == self.digests[1]
    }
}

pub(super) struct Pass<'a> {
    pub(super) target: Points<'a>,
    /// Otherwise it only compares.
    pub(super) writes: bool,
    pub(super) batch: usize,
    pub(super) progress: Progress,
}

impl Pass<'_> {
    pub(super) fn run(&self, source: &mut dyn Source, schema: &Schema) -> Result<Tally, Failure> {
        let keys = schema.shard_keys.as_ref();
        let keys = keys.map_or(vec![None], |keys| keys.iter().map(|(key, _)| Some(key)).collect());
        let (comparison, mut tally) = (Comparison::new(schema), Tally::default());
        for key in keys {
            let mut seen = HashSet::new();
            std::thread::scope(|scope| {
                let (sender, batches) = mpsc::sync_channel(1);
                let (source, size) = (&mut *source, self.batch);
                // The source is read while the target is written.
                let reader = scope.spawn(move || read(source, key, size, &sender));
                for batch in batches {
                    if let Some(twice) = batch.iter().find(|point| !seen.insert(point.id.clone())) {
                        return Err(Failure::Refused(format!(
                            "the source has several points with the id {}",
                            twice.id
                        )));
                    }
                    self.compare(key, &batch, &comparison, &mut tally)?;
                }
                reader.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
            })?;
            tally.surplus += self.surplus(key, &seen)?;
        }
        tally.held = self.target.count()?;
        Ok(tally)
    }

    fn compare(
        &self,
        key: Option<&Value>,
        batch: &[Point],
        comparison: &Comparison,
        tally: &mut Tally,
    ) -> Result<(), Failure> {
        let ids: Vec<_> = batch.iter().map(|point| &point.id).collect();
        let request = json!({ "ids": ids, "with_payload": true, "with_vector": true, "shard_key": key });
        let held: Vec<Point> = self.target.post("points", &request)?;
        let held: HashMap<_, _> = held.iter().map(|point| (&point.id, point)).collect();
        let mut differing = Vec::new();
        for point in batch {
            match held.get(&point.id) {
                Some(copy) if comparison.same(point, copy)? => {
                    if tally.differences() == 0 {
                        for (digest, point) in tally.digests.iter_mut().zip([point, copy]) {
                            *digest = digest.wrapping_add(comparison.digest(point)?);
                        }
                    }
                    continue;
                }
                Some(_) => tally.changed += 1,
                None => tally.missing += 1,
            }
            differing.push(point);
        }
        if self.writes {
            self.target.upsert_under(key, differing)?;
        }
        tally.read += batch.len() as u64;
        self.progress.advance(batch.len() as u64);
        Ok(())
    }

    /// Counts the points that only the target has, and deletes them.
    fn surplus(&self, key: Option<&Value>, seen: &HashSet<PointId>) -> Result<u64, Failure> {
        #[derive(Deserialize)]
        struct Held {
            id: PointId,
        }
        let request = json!({ "limit": self.batch, "with_payload": false, "with_vector": false, "shard_key": key });
        let mut count = 0;
        for page in self.target.pages::<Held>(request) {
            let ids: Vec<_> = page?.points.into_iter().map(|held| held.id).filter(|id| !seen.contains(id)).collect();
            if self.writes {
                self.target.delete_under(key, &ids)?;
            }
            count += ids.len() as u64;
        }
        Ok(count)
    }
}

fn read(
    source: &mut dyn Source,
    key: Option<&Value>,
    size: usize,
    sender: &mpsc::SyncSender<Vec<Point>>,
) -> Result<(), Failure> {
    // Nobody sees this failure: the receiver has ended with one of its own.
    let send = |batch| sender.send(batch).map_err(|error| Failure::Refused(error.to_string()));
    let mut batch = Vec::new();
    source.read(key, size, &mut |point| {
        batch.push(point);
        if batch.len() < size { Ok(()) } else { send(std::mem::take(&mut batch)) }
    })?;
    if batch.is_empty() { Ok(()) } else { send(batch) }
}
