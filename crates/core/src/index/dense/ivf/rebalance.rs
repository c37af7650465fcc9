//! Keeps the lists about equally long: a long one is split by 2-means, a short one is merged into its neighbors.
//!
//! Vectors are decoded from their codes for this, so nothing is read from the disk.

use quiver_model::vector::normalize;
use quiver_model::{Metric, Slot};
use quiver_paging::slots::Pin;

use super::{EF, Entry, Indexed, InvertedFile};
use crate::index::search::Scratch;
use crate::index::vectors::{DenseRows, Rows};

/// A list with more entries is split.
pub(super) const LEN_MAX: usize = 256;
/// A list with fewer entries is merged.
const LEN_MIN: usize = 32;
/// Lists to which the entries of one that is split may move.
const NEIGHBORS: usize = 16;
/// Of 2-means.
const ROUNDS: usize = 4;
/// An entry is an outlier if its squared distance from its centroid is more than this many times the median.
const OUTLIER_FACTOR: f32 = 2.0;

pub(super) fn is_short(len: usize) -> bool {
    len < LEN_MIN
}

/// Entries with their vectors.
type Decoded = Vec<(Entry, Vec<f32>)>;

/// A list that is about to be added.
struct Half {
    centroid: Vec<f32>,
    entries: Vec<Entry>,
}

impl InvertedFile {
    pub(super) fn split_if_long(&self, indexed: Indexed<'_>, (pin, scratch): (&Pin<'_>, &mut Scratch), list: Slot) {
        let len = self.list(pin, list).lock().entries.len();
        // While another list is split, a later insertion can do it.
        let changing = match len / (LEN_MAX + 1) {
            0 => None,
            1 => self.changing.try_lock(),
            _ => Some(self.changing.lock()),
        };
        let Some(entries) = changing.as_ref().and_then(|_| self.close_if(indexed, pin, list, |len| len > LEN_MAX))
        else {
            return;
        };
        let centroid = self.centroid(pin, list);
        let decoded = self.decode(indexed, &entries, &centroid);
        let mut lists_near = |vector: &[f32]| -> Vec<Slot> {
            let near = self.nearest(pin, scratch, vector, (NEIGHBORS + 1, EF));
            near.into_iter().map(|(other, _)| other).filter(|other| *other != list).collect()
        };
        let near = lists_near(&centroid);
        let (centroids, is_second) = self.bisect(&decoded);
        let firsts = decoded.iter().zip(&is_second).filter(|((entry, _), _)| entry.is_first());
        let mut distances: Vec<f32> =
            firsts.map(|((_, vector), side)| self.distance(vector, &centroids[usize::from(*side)])).collect();
        distances.sort_by(f32::total_cmp);
        let far = distances.get(distances.len() / 2).map_or(0.0, |median| OUTLIER_FACTOR * median);
        let mut halves = centroids.map(|centroid| Half { centroid, entries: Vec::new() });
        for ((entry, vector), is_second) in decoded.iter().zip(is_second) {
            let half = &mut halves[usize::from(is_second)];
            // The best list for an outlier need not be a neighbor of this one.
            let is_outlier = entry.is_first() && self.distance(vector, &half.centroid) > far;
            let own_near = is_outlier.then(|| lists_near(vector));
            let near = own_near.as_ref().unwrap_or(&near);
            half.entries.extend(self.offer((indexed.rows, pin), near, (*entry, vector), &half.centroid));
        }
        for Half { centroid, mut entries } in halves {
            entries.shrink_to_fit();
            self.add_list(indexed.rows, &centroid, entries);
        }
        self.remove_list(list);
        drop(changing);
        self.link_centroids(scratch);
    }

    /// Merges one of the lists that a sweep has left short. Returns false if there are no more.
    pub(in crate::index::dense) fn merge_one(&self, indexed: Indexed<'_>, scratch: &mut Scratch) -> bool {
        let (mut short, pin) = (self.changing.lock(), self.centroids.slots.pin());
        let Some(list) = short.pop() else { return false };
        let is_due = |len| is_short(len) && self.centroids.live_len() > 1;
        let entries = self.centroids.has(list).then(|| self.close_if(indexed, &pin, list, is_due));
        let Some(entries) = entries.flatten() else { return true };
        for (entry, vector) in self.decode(indexed, &entries, &self.centroid(&pin, list)) {
            let near = self.nearest(&pin, scratch, &vector, (3, EF));
            // The nearest one may have the slot already.
            let mut others = near.into_iter().map(|(other, _)| other).filter(|other| *other != list);
            others
                .any(|other| self.add_entry((indexed.rows, &pin), (other, &mut self.list(&pin, other).lock()), entry));
        }
        self.remove_list(list);
        drop(short);
        self.link_centroids(scratch);
        true
    }

    pub(in crate::index::dense) fn link_centroids(&self, scratch: &mut Scratch) {
        self.centroids.work(scratch.nested(), usize::MAX);
    }

    /// Drops the dead entries of a list that is open. If `is_due` for the number of the others, closes it and returns them.
    fn close_if(
        &self,
        indexed: Indexed<'_>,
        pin: &Pin<'_>,
        list: Slot,
        is_due: impl Fn(usize) -> bool,
    ) -> Option<Vec<Entry>> {
        let mut list = Some(self.list(pin, list).lock()).filter(|list| !list.is_closed)?;
        list.entries.retain(|entry| indexed.live.contains(entry.slot()));
        list.is_closed = is_due(list.entries.len());
        list.is_closed.then(|| list.entries.clone())
    }

    /// The vectors of a list's entries: those that their codes stand for, unless these are too coarse to tell them apart.
    fn decode(&self, Indexed { rows, pin, .. }: Indexed<'_>, entries: &[Entry], centroid: &[f32]) -> Decoded {
        /// Of a vector's squared distance from the centroid.
        const ERROR_SHARE_MAX: f32 = 0.25;
        // The last one was written last, and is the likeliest to be cached.
        let by_codes = entries.last().is_some_and(|entry| {
            let Ok(vector) = rows.read(pin, entry.slot()) else { return false };
            let error = rows.decoded(pin, entry.slot()).map(|decoded| self.distance(&decoded, &vector));
            error.is_some_and(|error| error <= ERROR_SHARE_MAX * self.distance(&vector, centroid))
        });
        if !by_codes {
            rows.read_ahead(&entries.iter().map(|entry| entry.slot()).collect::<Vec<_>>());
        }
        let with_vector = |entry: &Entry| {
            let decoded = || rows.decoded(pin, entry.slot());
            let read = || Some(rows.read(pin, entry.slot()).ok()?.into_owned());
            let vector = if by_codes { decoded().or_else(read) } else { read().or_else(decoded) };
            // An entry about which nothing is known stays near the place where searches find it now.
            (*entry, vector.unwrap_or_else(|| centroid.to_vec()))
        };
        entries.iter().map(with_vector).collect()
    }

    /// Two centroids, and for each entry whether it belongs to the second.
    fn bisect(&self, decoded: &Decoded) -> ([Vec<f32>; 2], Vec<bool>) {
        let all: Vec<&[f32]> = decoded.iter().map(|(_, vector)| vector.as_slice()).collect();
        // The others lie around the list, and would draw the centroids away.
        let firsts: Vec<&[f32]> =
            decoded.iter().filter(|(entry, _)| entry.is_first()).map(|(_, vector)| vector.as_slice()).collect();
        let sample = if firsts.len() >= LEN_MIN { &firsts } else { &all };
        let mut centroids = [sample[0].to_vec(), sample[sample.len() - 1].to_vec()];
        for _ in 0..ROUNDS {
            let is_second = self.sides(sample, &centroids);
            let of_side = |side| sample.iter().zip(&is_second).filter(move |(_, is_second)| **is_second == side);
            centroids = [false, true].map(|side| self.mean(of_side(side).map(|(vector, _)| *vector)));
        }
        let is_second = self.sides(&all, &centroids);
        (centroids, is_second)
    }

    /// For each vector whether the second centroid is nearer; but each gets at least a quarter, also of copies of one vector.
    fn sides(&self, vectors: &[&[f32]], [first, second]: &[Vec<f32>; 2]) -> Vec<bool> {
        let lead = |vector: &&[f32]| self.distance(vector, first) - self.distance(vector, second);
        let mut leads: Vec<(f32, usize)> = vectors.iter().map(lead).zip(0..).collect();
        leads.sort_by(|a, b| a.0.total_cmp(&b.0));
        let quarter = vectors.len() / 4;
        let cut = leads.iter().filter(|(lead, _)| *lead <= 0.0).count().clamp(quarter, vectors.len() - quarter);
        let mut is_second = vec![false; vectors.len()];
        leads[cut..].iter().for_each(|(_, nth)| is_second[*nth] = true);
        is_second
    }

    fn mean<'a>(&self, vectors: impl Iterator<Item = &'a [f32]> + Clone) -> Vec<f32> {
        let (mut mean, share) = (vec![0.0; self.centroids.params.dim], (vectors.clone().count() as f32).recip());
        vectors.for_each(|vector| mean.iter_mut().zip(vector).for_each(|(sum, x)| *sum += x * share));
        mean.iter_mut().filter(|x| !x.is_finite()).for_each(|x| *x = 0.0);
        if self.metric == Metric::Cosine {
            normalize(&mut mean);
        }
        mean
    }

    /// Moves a first entry to one of the `near` lists if that is nearer than its `own` centroid. Returns what stays of it.
    fn offer(
        &self,
        (rows, pin): (&DenseRows, &Pin<'_>),
        near: &[Slot],
        (entry, vector): (Entry, &[f32]),
        own: &[f32],
    ) -> Option<Entry> {
        if !entry.is_first() {
            return Some(entry);
        }
        let to_own = self.distance(vector, own);
        let distances = near.iter().map(|other| (self.distance(vector, &self.centroid(pin, *other)), *other));
        let has_room = |other: Slot| self.list(pin, other).lock().entries.len() < LEN_MAX;
        let nearest = distances
            .filter(|(distance, other)| *distance < to_own && has_room(*other))
            .min_by(|a, b| a.0.total_cmp(&b.0));
        match nearest.map(|(_, other)| (other, self.list(pin, other).lock())) {
            Some((other, mut locked)) if locked.entries.len() < LEN_MAX => {
                (!self.add_entry((rows, pin), (other, &mut locked), entry)).then(|| Entry::new(entry.slot(), false))
            }
            _ => Some(entry),
        }
    }
}
