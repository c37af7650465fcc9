//! One set of centroids, and for each centroid the documents that have a row nearest to it.

use std::sync::Arc;

use parking_lot::{Mutex, RwLock};
use quiver_model::Slot;
use quiver_paging::slots::Bitmap;

use crate::index::quantization::{TokenBuffer, TokenCoder, TokenCodes, TokenQuery};
use crate::index::search::{Stop, Stopped};

/// New centroids are computed when the rows have grown or shrunk by this factor.
const GROWTH_MAX: usize = 4;
/// A document is a misfit if the squared distances of its rows from their centroids are this many times the usual ones.
const MISFIT_ERROR: f64 = 1.5;
/// New centroids are also computed when one row in this many is of a misfit, as after a new subject or a change of model.
const MISFIT_ONE_IN: usize = 8;
/// A gradual change shows in no distance, so new centroids are also computed when one row in this many has been replaced.
const REPLACED_ONE_IN: usize = 2;
/// Two squared lengths count as equal if they differ by at most this share of the squared radius of the centroids.
const SQUARE_TOLERANCE: f32 = 0.15;
/// The rows of a long document are assigned in parts that fit into the CPU's cache.
const ASSIGNED_AT_ONCE: usize = 128;

#[derive(Debug)]
pub(super) struct Lists {
    pub(super) centroids: TokenCodes,
    /// The mean squared length of the centroids.
    square: f32,
    /// The slots of each centroid, in no order. These locks may be taken under `members`.
    lists: Box<[RwLock<Vec<u32>>]>,
    /// By slot.
    members: Mutex<Vec<Option<Member>>>,
    pub(super) fit: Mutex<Fit>,
}

#[derive(Clone, Debug)]
struct Member {
    /// The generation of the slot when it was added.
    generation: u32,
    centroids: Arc<[u16]>,
}

/// How well the centroids fit the rows.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Fit {
    /// The number of rows for which they were computed, and the mean squared distance of those from their centroids.
    pub(super) row_count: usize,
    pub(super) error: f64,
    /// The number of rows that have been assigned since then, and the sum of their squared distances.
    pub(super) newer_count: usize,
    pub(super) newer_errors: f64,
    /// The number of those that are of misfits. Other rows take half their number off it, so that scattered outliers do not add up.
    pub(super) misfit_count: u32,
    /// The largest squared length of an assigned row. It is zero if unknown, as in a checkpoint of release 0.3.0.
    pub(super) square_max: f32,
}

impl Fit {
    /// Counts a document, with the sum of the squared distances of its rows from their centroids.
    fn add(&mut self, row_count: usize, errors: f32, square_max: f32) {
        if self.square_max > 0.0 {
            self.square_max = self.square_max.max(square_max);
        }
        if errors.is_finite() {
            self.newer_count += row_count;
            self.newer_errors += f64::from(errors.max(0.0));
            self.misfit_count = if f64::from(errors) > MISFIT_ERROR * self.error * row_count as f64 {
                self.misfit_count.saturating_add(row_count as u32)
            } else {
                self.misfit_count.saturating_sub(row_count.div_ceil(2) as u32)
            };
        }
    }
}

impl Lists {
    pub(super) fn new(centroids: TokenCodes, row_count: usize) -> Lists {
        let lists = (0..centroids.row_count()).map(|_| RwLock::default()).collect();
        let fit = Mutex::new(Fit { row_count, square_max: f32::MIN_POSITIVE, ..Fit::default() });
        Lists { square: centroids.mean_square(), centroids, lists, members: Mutex::default(), fit }
    }

    pub(super) fn len(&self) -> usize {
        self.lists.len()
    }

    /// Notes that all rows for which the centroids were computed have been assigned.
    pub(super) fn note_filled(&self) {
        let mut fit = self.fit.lock();
        let error = fit.newer_errors / fit.newer_count.max(1) as f64;
        *fit = Fit { error, newer_count: 0, newer_errors: 0.0, misfit_count: 0, ..*fit };
    }

    /// Returns whether an index with so many rows needs other centroids.
    pub(super) fn is_outdated(&self, row_count: usize) -> bool {
        let fit = *self.fit.lock();
        let is_unknown = fit.square_max == 0.0;
        let replaced_count = fit.newer_count.saturating_sub(row_count.saturating_sub(fit.row_count));
        let is_resized = row_count >= fit.row_count * GROWTH_MAX || row_count * GROWTH_MAX <= fit.row_count;
        self.has_drifted(row_count) || is_unknown || is_resized || replaced_count * REPLACED_ONE_IN > row_count
    }

    /// Returns whether the centroids fit many of so many rows badly.
    pub(super) fn has_drifted(&self, row_count: usize) -> bool {
        self.fit.lock().misfit_count as usize * MISFIT_ONE_IN > row_count
    }

    /// Returns whether the rows of a query and the typical stored rows are as long as the longest stored ones, as they are if all are
    /// normalized. The stored rows with the highest products are then the nearest ones.
    pub(super) fn has_length_of(&self, query: &TokenQuery<'_>) -> bool {
        let Fit { square_max, error, .. } = *self.fit.lock();
        let tolerance = SQUARE_TOLERANCE * self.centroids.radius().powi(2);
        // A row is its centroid plus a difference that is about orthogonal to that.
        let typical_square = self.square + error as f32;
        (square_max - query.typical_square()).abs() <= tolerance && square_max - typical_square <= 2.0 * tolerance
    }

    /// Returns the nearest centroids of a document's rows, each once.
    pub(super) fn assign(
        &self,
        coder: &TokenCoder,
        codes: &TokenCodes,
        buffer: &mut TokenBuffer,
        stop: &Stop,
    ) -> Result<Arc<[u16]>, Stopped> {
        let (mut centroids, mut rows, mut errors) = (Vec::with_capacity(codes.row_count()), Vec::new(), 0.0);
        let mut square_max = 0.0;
        for first in (0..codes.row_count()).step_by(ASSIGNED_AT_ONCE) {
            rows.clear();
            (first..codes.row_count()).take(ASSIGNED_AT_ONCE).for_each(|row| coder.decode(codes, row, &mut rows));
            let query = TokenQuery::new(coder, &rows);
            let nearest = query.best_rows(&self.centroids, (1, true), buffer, stop)?;
            errors += query.squared_distances(&self.centroids, nearest.iter().map(|(gain, _)| gain).sum());
            square_max = query.square_max().max(square_max);
            centroids.extend(nearest.iter().map(|(_, centroid)| *centroid as u16));
        }
        self.fit.lock().add(codes.row_count(), errors, square_max);
        centroids.sort_unstable();
        centroids.dedup();
        Ok(centroids.into())
    }

    pub(super) fn centroids_of(&self, slot: Slot, generation: u32) -> Option<Arc<[u16]>> {
        let members = self.members.lock();
        let member = members.get(slot.index())?.as_ref().filter(|member| member.generation == generation)?;
        Some(Arc::clone(&member.centroids))
    }

    /// Adds a document, in the place of any earlier one in its slot.
    pub(super) fn insert(&self, slot: Slot, generation: u32, centroids: Arc<[u16]>) {
        let mut members = self.members.lock();
        if members.len() <= slot.index() {
            members.resize(slot.index() + 1, None);
        }
        let member = &mut members[slot.index()];
        if member.as_ref().is_some_and(|member| member.generation == generation) {
            return;
        }
        for centroid in member.iter().flat_map(|earlier| &*earlier.centroids) {
            self.lists[usize::from(*centroid)].write().retain(|other| *other != slot.0);
        }
        for centroid in &*centroids {
            let mut list = self.lists[usize::from(*centroid)].write();
            if list.len() == list.capacity() {
                // Doubling would waste two bytes per row.
                let more = list.len() / 4 + 4;
                list.reserve_exact(more);
            }
            list.push(slot.0);
        }
        *member = Some(Member { generation, centroids });
    }

    /// Removes documents whose slots cannot be reused before this returns.
    pub(super) fn remove(&self, slots: &Bitmap) {
        let (mut is_affected, stop) = (vec![false; self.len()], Stop::of_thread());
        for slot in slots.iter() {
            let member = self.members.lock().get_mut(slot.index()).and_then(Option::take);
            member
                .iter()
                .flat_map(|member| &*member.centroids)
                .for_each(|centroid| is_affected[usize::from(*centroid)] = true);
        }
        let affected = self.lists.iter().zip(is_affected).filter(|(_, is_affected)| *is_affected);
        for (list, _) in affected.take_while(|_| stop.poll().is_ok()) {
            let mut list = list.write();
            list.retain(|slot| !slots.contains(Slot(*slot)));
            let capacity = list.len() + list.len() / 2;
            list.shrink_to(capacity);
        }
    }

    /// Adds to the score of each slot how much better its best centroid is for each row of the query than all that were not probed.
    /// `best` has `count` centroids per row, best first, of which the last is not probed. A score comes with the last row that has added
    /// to it.
    pub(super) fn probe(
        &self,
        (best, count): (&[(f32, u32)], usize),
        scores: &mut [(f32, u32)],
        stop: &Stop,
    ) -> Result<(), Stopped> {
        for (row, best) in (1..).zip(best.chunks_exact(count)) {
            stop.poll()?;
            let Some(((unprobed, _), probed)) = best.split_last() else { continue };
            for (gain, centroid) in probed {
                let (list, gain) = (self.lists[*centroid as usize].read(), (gain - unprobed).clamp(0.0, f32::MAX));
                for slot in &*list {
                    if let Some((score, last_row)) = scores.get_mut(*slot as usize) {
                        // A mask avoids a branch that could not be predicted.
                        *score += f32::from_bits(gain.to_bits() & u32::from(*last_row != row).wrapping_neg());
                        *last_row = row;
                    }
                }
            }
        }
        Ok(())
    }

    pub(super) fn heap_bytes(&self) -> usize {
        let entries: usize = self.lists.iter().map(|list| list.read().capacity()).sum();
        let members = self.members.lock().capacity() * size_of::<Option<Member>>();
        self.centroids.heap_bytes()
            + size_of_val(&*self.lists)
            + entries * (size_of::<u32>() + size_of::<u16>())
            + members
    }
}
