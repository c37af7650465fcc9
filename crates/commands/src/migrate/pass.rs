//! One pass: reads the whole source, compares each point with the target's, and writes only what differs.
//!
//! The protocol has no stream of changes, so passes are what follows writes to the source. They keep no state: the
//! same pass copies, goes on after an interruption, catches up and verifies.

use std::collections::{HashMap, HashSet};
use std::sync::mpsc;

use serde_json::{Value, json};

use super::content::Comparison;
use super::source::{Point, Schema, Source};
use crate::Failure;
use crate::points::{Identified, PointId, Points};
use crate::progress::Progress;
use crate::transfer::cold::Offloader;
use crate::transfer::parts::Part;
use crate::transfer::reader::{self, Total};
use crate::transfer::target::Target;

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
    /// How `read` compares with the source's own count.
    pub(super) total: Total,
    /// A part that has points and is active on both sides, so that searching it wakes nothing.
    pub(super) active: Option<Part>,
    pub(super) notes: Vec<String>,
}

impl Tally {
    fn differences(&self) -> u64 {
        self.missing + self.changed
    }

    /// Whether the target is equal to the source now, and the pass has at most deleted points.
    pub(super) fn is_equal(&self) -> bool {
        matches!(self.total, Total::Equal)
            && self.differences() == 0
            && self.read == self.held
            && self.digests[0] == self.digests[1]
    }
}

pub(super) struct Pass<'a> {
    pub(super) target: Target<'a>,
    /// Otherwise it only compares.
    pub(super) writes: bool,
    pub(super) batch: usize,
    pub(super) progress: Progress,
}

impl Pass<'_> {
    /// `schema` describes the source, and `present` the target, which has all shard keys of the source.
    pub(super) fn run(&self, source: &mut dyn Source, schema: &Schema, present: &Schema) -> Result<Tally, Failure> {
        let (mut comparison, mut tally) = (Comparison::new(schema), Tally::default());
        comparison.ignores_ages = present.has_ttl() && (self.writes || !schema.has_ttl());
        let mut offloader = Offloader::new(self.target.client, self.target.name, present);
        let (mut copies, mut surplus) = (present.parts_by_key(), Vec::new());
        for part in schema.parts() {
            let mut copy = copies.remove(&part.key).unwrap_or_else(|| part.clone());
            if part.is_cold_and_empty() && copy.is_cold_and_empty() {
                continue;
            }
            // A new key of a large collection begins cold, which is no reason to offload it.
            if self.writes && (part.is_cold || copy.is_cold_and_empty()) {
                copy.is_cold = part.is_cold;
            }
            if copy.is_cold {
                offloader.add(&copy);
            }
            let seen = self.copy_part(source, &part, &comparison, &mut tally)?;
            offloader.points += seen.len() as u64;
            let ids = self.surplus(part.key.as_ref(), &seen, &mut tally)?;
            if !(part.is_cold || copy.is_cold || seen.is_empty()) {
                tally.active = Some(part);
            }
            if !ids.is_empty() {
                surplus.push((copy, ids));
            }
        }
        let (total, note) = source.finish()?;
        // Nothing is deleted unless the source's own count confirms that it was read completely.
        if self.writes && !matches!(total, Total::Short(_)) {
            for (copy, ids) in surplus {
                if copy.is_cold {
                    offloader.add(&copy);
                }
                self.points().delete_under(copy.key.as_ref(), &ids)?;
                tally.surplus += ids.len() as u64;
            }
            copies.values().try_for_each(|copy| self.target.delete_key(copy))?;
        }
        tally.notes.extend(note.map(|note| format!("in the source, {note}")));
        tally.notes.extend(offloader.finish().map(|note| format!("in the copy, {note}")));
        // The total would include the expired points of cold shards.
        let is_listed = present.expires() && (self.writes || copies.is_empty());
        let held = if is_listed { tally.held - tally.surplus } else { reader::total(self.points())? };
        Ok(Tally { total, held, ..tally })
    }

    fn points(&self) -> Points<'_> {
        Points { client: self.target.client, collection: self.target.name }
    }

    /// Returns the IDs that the part has in the source.
    fn copy_part(
        &self,
        source: &mut dyn Source,
        part: &Part,
        comparison: &Comparison,
        tally: &mut Tally,
    ) -> Result<HashSet<PointId>, Failure> {
        let (mut seen, size) = (HashSet::new(), self.batch);
        std::thread::scope(|scope| {
            let (sender, batches) = mpsc::sync_channel(1);
            // The source is read while the target is written.
            let reader = scope.spawn(move || read(source, part, size, &sender));
            for batch in batches {
                if let Some(twice) = batch.iter().find(|point| !seen.insert(point.id.clone())) {
                    return Err(Failure::Refused(format!("the source has several points with the id {}", twice.id)));
                }
                self.compare(part.key.as_ref(), &batch, comparison, tally)?;
            }
            reader.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        })?;
        Ok(seen)
    }

    fn compare(
        &self,
        key: Option<&Value>,
        batch: &[Point],
        comparison: &Comparison,
        tally: &mut Tally,
    ) -> Result<(), Failure> {
        let ids: Vec<_> = batch.iter().map(|point| &point.id).collect();
        let held: Vec<Point> = self.points().retrieve(key, &ids, true)?;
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
            self.points().upsert(key, &differing)?;
        }
        tally.read += batch.len() as u64;
        self.progress.advance(batch.len() as u64);
        Ok(())
    }

    /// Counts the target's points of a shard key, and returns those that the source lacks.
    fn surplus(
        &self,
        key: Option<&Value>,
        seen: &HashSet<PointId>,
        tally: &mut Tally,
    ) -> Result<Vec<PointId>, Failure> {
        let request = json!({ "limit": self.batch, "with_payload": false, "with_vector": false, "shard_key": key });
        let mut ids = Vec::new();
        for page in self.points().pages::<Identified>(request) {
            let held = page?.points;
            tally.held += held.len() as u64;
            ids.extend(held.into_iter().map(|point| point.id).filter(|id| !seen.contains(id)));
        }
        Ok(ids)
    }
}

fn read(
    source: &mut dyn Source,
    part: &Part,
    size: usize,
    sender: &mpsc::SyncSender<Vec<Point>>,
) -> Result<(), Failure> {
    // Nobody sees this failure: the receiver has ended with one of its own.
    let send = |batch| sender.send(batch).map_err(|error| Failure::Refused(error.to_string()));
    let mut batch = Vec::new();
    source.read(part, size, &mut |point| {
        batch.push(point);
        if batch.len() < size { Ok(()) } else { send(std::mem::take(&mut batch)) }
    })?;
    if batch.is_empty() { Ok(()) } else { send(batch) }
}
