//! Replaces the index of a column by another one of the same vectors. This is the only way in which an index is rebuilt.
//!
//! The new column is filled beside the old one, which takes all writes and answers all searches until then. Writers know nothing of it:
//! each pass over the slots looks for those that only one of the two has.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicUsize, Ordering};

use quiver_model::{Slot, Vector};
use quiver_paging::slots::{Pin, slots_of_word};

use crate::index::column::Column;
use crate::index::dense::Tuning;
use crate::index::search::Scratch;

/// One step of copying ends after this many bytes of vectors, because writes wait for it.
const STEP_BYTES_MAX: usize = 8 << 20;
/// So many vectors are added to lists per unit of work, which is about as long as linking one into a graph on disk takes.
const LISTED_PER_UNIT: usize = 16;

/// An old column, and the new one that will take its place.
#[derive(Debug)]
pub struct Rebuild {
    old: Column,
    new: Column,
    /// Whether the new index takes over as soon as it has all vectors.
    is_hurried: AtomicBool,
    /// Whether the links of the old index suit the new one.
    has_graph: bool,
    /// The most vectors that one step copies. No more are copied while so many wait to be indexed, so an inverted file finds them in the
    /// page cache. The last eighth of that number is indexed while writes wait.
    step_len: usize,
    /// The slot from which on both are compared next.
    next: AtomicU32,
    /// The number of vectors at the beginning, and of all that have been copied since.
    first_len: usize,
    copied_count: AtomicUsize,
    /// The round of the new graph's audit in which it has first had nearly all vectors.
    audit_round: OnceLock<u64>,
}

/// The result of one step of copying.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Copied {
    /// The step has done this many units of work.
    Some(usize),
    /// The new column is complete, and must take the place of the old one before the next write.
    All,
}

impl Rebuild {
    /// `new` must be empty. Its codes are relative to `center`, or else to the center of the old ones.
    pub fn new(old: Column, new: Column, center: Option<Vec<f32>>, step_len: usize) -> Rebuild {
        let both = old.dense().zip(new.dense());
        let has_graph = both.is_some_and(|(old, new)| old.has_graph_for(new.params()));
        if let Some((center, (_, new))) = center.or_else(|| both?.0.center()).zip(both) {
            new.set_center(center);
        }
        let (is_hurried, next, copied_count, audit_round) = Default::default();
        let rebuild = Rebuild {
            first_len: old.live_len(),
            old,
            new,
            is_hurried,
            has_graph,
            step_len,
            next,
            copied_count,
            audit_round,
        };
        // Graphs and centroids are best computed when all vectors are there.
        rebuild.new.tune(Tuning { is_linking: rebuild.is_inverted(), ..Tuning::default() });
        rebuild
    }

    /// Gives up the old index as soon as the new one has all vectors, so that its memory is free for indexing them.
    pub fn hurry(&self) {
        self.is_hurried.store(true, Ordering::Relaxed);
    }

    /// Returns the memory that the last step takes at once.
    pub fn last_step_bytes(&self) -> u64 {
        let graph = self.old.dense().filter(|_| self.keeps_graph());
        graph.map_or(0, |index| index.memory().links.memory_bytes)
    }

    /// Returns whether the new index gets the links of the old one, instead of choosing its own.
    pub fn keeps_graph(&self) -> bool {
        self.has_graph && !self.is_hurried.load(Ordering::Relaxed)
    }

    pub fn old(&self) -> &Column {
        &self.old
    }

    pub fn column(&self) -> &Column {
        &self.new
    }

    /// Returns whether the old index serves until the new one is complete. Otherwise it does only until the new column has all vectors.
    pub(super) fn waits(&self) -> bool {
        /// Writes that only move vectors cost the old index no work, so nothing slows them down to the pace of the new one.
        const COPIES_PER_VECTOR_MAX: usize = 4;
        let is_outrun = !self.has_graph
            && self.copied_count.load(Ordering::Relaxed)
                > COPIES_PER_VECTOR_MAX * self.old.live_len().max(self.first_len).max(self.step_len);
        // An old column without an index has nothing to offer, and would not slow down the writes either.
        !self.is_hurried.load(Ordering::Relaxed) && !is_outrun && self.old.indexed_len() > 0
    }

    fn is_inverted(&self) -> bool {
        self.new.dense().is_some_and(|index| index.is_inverted())
    }

    /// Works on the new index, and returns the units of work. It does more than the old one, which paces the writes, or else it could never
    /// catch up.
    pub fn work(&self, scratch: &mut Scratch, budget: usize) -> usize {
        if self.has_graph || self.is_hurried.load(Ordering::Relaxed) {
            return 0;
        }
        self.new.work(scratch, budget.saturating_mul(if self.is_inverted() { LISTED_PER_UNIT } else { 2 }))
    }

    /// Returns how many vectors the new index is still going to add by itself. It cannot read those of points that have been changed since
    /// they were copied, and only further copying removes them.
    fn backlog(&self) -> usize {
        // An audit also counts as a waiting vector.
        let tail_len = self.new.dense().map_or(usize::MAX, |index| index.tail_len());
        self.new.tail_len().min(tail_len).saturating_sub(self.new.unreadable_len())
    }

    /// Returns whether the new index is ready for [`Rebuild::copy_some`].
    pub fn wants_vectors(&self) -> bool {
        let has_deleted = self.new.live_len() > self.step_len + self.old.live_len();
        self.backlog() <= self.step_len + self.old.tail_len() || has_deleted || !self.waits()
    }

    /// Repeats some changes of the old column in the new one. Only the writer of the slots may call this. `tuning` is that of the old
    /// column, and `read` returns the vector of one of its slots.
    pub fn copy_some<E>(
        &self,
        (pin, scratch): (&Pin<'_>, &mut Scratch),
        tuning: Tuning,
        read: impl Fn(Slot) -> Result<Option<Vector>, E>,
    ) -> Result<Copied, E> {
        /// The number of vectors that are read from the disk in parallel.
        const READ_AHEAD: usize = 64;
        let Rebuild { old, new, step_len, next, .. } = self;
        let keeps_graph = self.keeps_graph();
        let first = next.load(Ordering::Relaxed);
        let words = first as usize / 64..pin.slot_bound().div_ceil(64);
        let differences = words.flat_map(|i| slots_of_word(i, old.live_word(i) ^ new.live_word(i)));
        let slots: Vec<Slot> = differences.filter(|slot| slot.0 >= first).take(step_len + 1).collect();
        let (mut count, mut bytes) = (0, 0);
        while let Some(&slot) = slots.get(count).filter(|_| count < *step_len && bytes < STEP_BYTES_MAX) {
            if count.is_multiple_of(READ_AHEAD) {
                old.read_ahead(slots[count..].iter().copied().take(READ_AHEAD));
            }
            if let Some(vector) = read(slot)? {
                bytes += size_of_val(if let Vector::Multi(rows) = &vector {
                    rows.values()
                } else {
                    vector.as_dense().unwrap_or_default()
                });
                new.put(slot, &vector);
                self.copied_count.fetch_add(1, Ordering::Relaxed);
            } else {
                new.remove(slot);
            }
            new.dense().filter(|_| keeps_graph).iter().for_each(|index| index.encode_now(slot, &mut scratch.code));
            count += 1;
        }
        let after = slots.get(count).map_or(0, |slot| slot.0);
        next.store(after, Ordering::Relaxed);
        if after == 0 && !self.has_graph {
            new.tune(tuning);
        }
        if (first, after) != (0, 0) {
            return Ok(Copied::Some(count + 1));
        }
        Ok(if self.finish(scratch, tuning) { Copied::All } else { Copied::Some(count) })
    }

    /// Returns whether the audit still has suspects that it had at the first call. Steady writes may bring later ones forever.
    fn waits_for_audit(&self) -> bool {
        let round = self.new.dense().and_then(|index| index.audit_round());
        round.is_some_and(|round| round < self.audit_round.get_or_init(|| round) + 2)
    }

    /// Completes the new column, which has all vectors, unless too many of them are still unindexed, or may be hidden.
    fn finish(&self, scratch: &mut Scratch, tuning: Tuning) -> bool {
        let Rebuild { old, new, .. } = self;
        if self.waits() {
            if self.backlog() > self.step_len / 8 + old.tail_len() || self.waits_for_audit() {
                return false;
            }
            while self.backlog() > old.tail_len() && new.work(scratch, 1) > 0 {}
        }
        if let Some((old, new)) = old.dense().zip(new.dense()) {
            if self.keeps_graph() {
                new.copy_graph(old);
            }
            if old.current_params() == new.current_params() {
                new.inherit_recall(old);
            }
        }
        new.tune(tuning);
        true
    }
}
