//! Scans the original or the quantized vectors of all eligible slots, in the order of memory.

use quiver_model::Slot;
use quiver_paging::slots::{BLOCK_WORDS, Block, push_slots};

use super::{Outcome, Search};
use crate::index::quantization::{CodeBuffer, rounding};
use crate::index::search::{Candidate, Cost, Nearest, Scratch, Stopped};
use crate::index::vectors::{DenseRows, Rows};

/// Slots scored between two checks of the stop flag.
const SCAN_BATCH: usize = 1024;

/// Which slots a scan covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Range {
    All,
    Linked,
    Tail,
}

impl<R: Rows> Search<'_, R> {
    /// Ranks the true nearest vectors. Codes that cannot order a group of near-duplicates still rule out the other groups, which saves reads.
    pub(super) fn exact_scan(
        &self,
        scratch: &mut Scratch,
        buffer: &mut CodeBuffer,
        cost: &mut Cost,
    ) -> Result<Outcome, Stopped> {
        if self.have_codes_misled && self.reads_from_storage() {
            self.pruned_scan(scratch, buffer, cost)
        } else {
            self.full_scan(scratch, cost)
        }
    }

    /// Ranks the true nearest vectors by comparing all of them.
    pub(super) fn full_scan(&self, scratch: &mut Scratch, cost: &mut Cost) -> Result<Outcome, Stopped> {
        scratch.ranking.restart();
        scratch.nearest.start(self.params.k);
        let skips_unindexed = self.params.indexed_only && !self.index.is_flat();
        self.scan(scratch, if skips_unindexed { Range::Linked } else { Range::All }, cost)?;
        scratch.ranking.add_rest(scratch.nearest.finish());
        Ok(Outcome::Found)
    }

    /// Ranks the true nearest vectors. It compares only those that the lower bounds from their quantized vectors do not rule out.
    pub(super) fn pruned_scan(
        &self,
        scratch: &mut Scratch,
        buffer: &mut CodeBuffer,
        cost: &mut Cost,
    ) -> Result<Outcome, Stopped> {
        let bounds = self.index.rows.lower_bound_query(self.query, buffer);
        scratch.visited.clear();
        scratch.ranking.restart();
        scratch.nearest.start(self.params.k);
        self.scan_unindexed(scratch, cost)?;
        self.scan_bounds(bounds, self.searched_range(), scratch, cost)?;
        scratch.ranking.add_rest(scratch.nearest.finish());
        Ok(Outcome::Found)
    }

    pub(super) fn scan_unindexed(&self, scratch: &mut Scratch, cost: &mut Cost) -> Result<(), Stopped> {
        if self.params.indexed_only || self.index.tail.count() == 0 {
            return Ok(());
        }
        let before = cost.distances;
        if self.reads_from_storage() && !self.params.codes.is_ignored {
            let mut buffer = std::mem::take(&mut scratch.nested().code);
            let scanned = self.scan_bounds(
                self.index.rows.lower_bound_query(self.query, &mut buffer),
                Range::Tail,
                scratch,
                cost,
            );
            scratch.nested().code = buffer;
            scanned?;
        }
        self.scan(scratch, Range::Tail, cost)?;
        cost.unlinked += cost.distances - before;
        Ok(())
    }

    fn reads_from_storage(&self) -> bool {
        self.index.rows.dense().is_some_and(DenseRows::is_evicted)
    }

    fn searched_range(&self) -> Range {
        if self.params.indexed_only { Range::Linked } else { Range::All }
    }

    /// Fills the pool with the nearest of all eligible slots that were not visited, by their codes.
    pub(super) fn scan_quantized(
        &self,
        query: R::Query<'_>,
        scratch: &mut Scratch,
        kept: usize,
        cost: &mut Cost,
    ) -> Result<(), Stopped> {
        let mut best = std::mem::take(&mut scratch.estimated);
        best.start(kept);
        let scored = self.score_quantized(query, self.searched_range(), scratch, cost, |_, slots, distances| {
            for (slot, distance) in slots.iter().zip(distances) {
                best.offer(Candidate::new(*distance, *slot, true));
            }
        });
        scratch.pool.fill(best.finish());
        scratch.estimated = best;
        scored
    }

    /// Finds the nearest of the eligible, encoded slots in the range that were not visited: compares the vectors that may be among them by
    /// the lower bounds of `bounds`. It leaves out those that are certainly too far for the caller.
    fn scan_bounds(
        &self,
        bounds: R::Query<'_>,
        range: Range,
        scratch: &mut Scratch,
        cost: &mut Cost,
    ) -> Result<(), Stopped> {
        /// Vectors per comparison.
        const BATCH: usize = 32;
        /// Before vectors are read from the storage, this many bounds are collected, so that the most promising ones rule out the others.
        const SORTED_MAX: usize = 8_192;
        let (index, is_sorted, mut compared) = (self.index, self.reads_from_storage(), 0);
        // The highest bound that a vector as near as the worst may have.
        let rounding = rounding(index.params.dim);
        let bound_max = |nearest: &mut Nearest| match nearest.worst() {
            Some(worst) => f32::max(worst * (1.0 - rounding), worst * (1.0 + rounding)),
            None => f32::INFINITY,
        };
        let mut near = std::mem::take(&mut scratch.bounded);
        let by_bound = |a: &(f32, Slot), b: &(f32, Slot)| a.0.total_cmp(&b.0);
        let mut compare_all = |nearest: &mut Nearest, near: &mut [(f32, Slot)]| {
            if is_sorted {
                near.sort_unstable_by(by_bound);
            }
            for near in near.chunks(if is_sorted { BATCH / 2 } else { BATCH }) {
                let max = if is_sorted { bound_max(nearest) } else { f32::INFINITY };
                let (mut slots, mut distances) = ([Slot(0); BATCH], [0.0; BATCH]);
                let count = near
                    .iter()
                    .take_while(|(bound, _)| *bound <= max)
                    .zip(&mut slots)
                    .map(|(near, slot)| *slot = near.1)
                    .count();
                if count == 0 || self.stop.is_raised() {
                    break;
                }
                index.rows.score(self.pin, self.query, &slots[..count], &mut distances[..count]);
                let scored = slots[..count].iter().zip(distances);
                scored.for_each(|(slot, distance)| nearest.offer(Candidate::new(distance, *slot, true)));
                compared += count as u64;
            }
        };
        let first_count = BATCH.max(self.params.k);
        let mut compare = |nearest: &mut Nearest, near: &mut Vec<(f32, Slot)>| {
            if is_sorted && near.len() > first_count {
                // The most promising vectors rule out most others, which then need not be sorted.
                compare_all(nearest, near.select_nth_unstable_by(first_count, by_bound).0);
                near.drain(..first_count);
                let max = bound_max(nearest);
                near.retain(|(bound, _)| *bound <= max);
            }
            compare_all(nearest, near);
            near.clear();
            bound_max(nearest)
        };
        near.clear();
        // Finding the worst distance of many costs as much as comparing many.
        let near_max = if is_sorted { SORTED_MAX } else { BATCH }.max(self.params.k);
        let mut max = bound_max(&mut scratch.nearest);
        let is_too_far = |bound: f32| self.rescoring.is_too_far(bound - bound.abs() * rounding);
        self.score_quantized(bounds, range, scratch, cost, |nearest, slots, bounds| {
            for (slot, bound) in slots.iter().zip(bounds) {
                // Infinity means that there is no bound.
                if (*bound <= max || *bound == f32::INFINITY) && !is_too_far(*bound) {
                    near.push((if *bound == f32::INFINITY { f32::NEG_INFINITY } else { *bound }, *slot));
                    if near.len() >= near_max {
                        max = compare(nearest, &mut near);
                    }
                }
            }
        })?;
        compare(&mut scratch.nearest, &mut near);
        scratch.bounded = near;
        cost.distances += compared;
        cost.rescored += compared;
        self.stop.poll()
    }

    /// Scores the codes of the eligible slots in the range that were not visited, and passes them to `take` in batches.
    fn score_quantized(
        &self,
        query: R::Query<'_>,
        range: Range,
        scratch: &mut Scratch,
        cost: &mut Cost,
        mut take: impl FnMut(&mut Nearest, &[Slot], &[f32]),
    ) -> Result<(), Stopped> {
        let index = self.index;
        let mut score = |scratch: &mut Scratch| {
            let Scratch { fresh, distances, nearest, visited, .. } = scratch;
            index.score(self.pin, query, fresh, distances);
            cost.distances += fresh.len() as u64;
            take(nearest, fresh, distances);
            if range == Range::Tail {
                visited.insert_all(fresh);
            }
            fresh.clear();
            self.stop.poll()
        };
        scratch.fresh.clear();
        for block in self.blocks() {
            let Some(mut words) = self.eligible(range, block) else { continue };
            let Some(encoded) = index.encoded.block(block) else { continue };
            words.iter_mut().zip(encoded).for_each(|(word, encoded)| *word &= encoded);
            if scratch.visited.len() > 0 {
                remove_visited(scratch, block, &mut words);
            }
            push_slots(block, &words, &mut scratch.fresh);
            if scratch.fresh.len() >= SCAN_BATCH {
                score(scratch)?;
            }
        }
        score(scratch)
    }

    /// Compares every eligible slot of the range, except for those of the tail that their codes have covered.
    fn scan(&self, scratch: &mut Scratch, range: Range, cost: &mut Cost) -> Result<(), Stopped> {
        scratch.fresh.clear();
        let has_visited = range == Range::Tail && scratch.visited.len() > 0;
        for block in self.blocks() {
            let Some(mut words) = self.eligible(range, block) else { continue };
            if has_visited {
                remove_visited(scratch, block, &mut words);
            }
            push_slots(block, &words, &mut scratch.fresh);
            if scratch.fresh.len() >= SCAN_BATCH {
                self.compare(scratch, range, cost)?;
            }
        }
        self.compare(scratch, range, cost)
    }

    /// All blocks of slots.
    fn blocks(&self) -> std::ops::Range<usize> {
        0..self.index.slots.bound().div_ceil(BLOCK_WORDS * u64::BITS as usize)
    }

    /// The eligible slots of a block. None if there are none.
    #[inline]
    fn eligible(&self, range: Range, block: usize) -> Option<Block> {
        let index = self.index;
        let mut words = if range == Range::Tail { &index.tail } else { &index.live }.block(block)?;
        match range {
            Range::All => {}
            Range::Linked => {
                if let Some(tail) = index.tail.block(block) {
                    words.iter_mut().zip(tail).for_each(|(word, tail)| *word &= !tail);
                }
            }
            Range::Tail => words.iter_mut().zip(index.live.block(block)?).for_each(|(word, live)| *word &= live),
        }
        if let Some(filter) = self.params.filter {
            let kept = filter.block(block);
            words.iter_mut().zip(kept).for_each(|(word, kept)| *word &= kept);
            words[kept.len()..].fill(0);
        }
        Some(words)
    }

    fn compare(&self, scratch: &mut Scratch, range: Range, cost: &mut Cost) -> Result<(), Stopped> {
        for slots in scratch.fresh.chunks(SCAN_BATCH) {
            self.stop.poll()?;
            self.index.score(self.pin, self.query, slots, &mut scratch.distances);
            cost.distances += slots.len() as u64;
            for (slot, distance) in slots.iter().zip(&scratch.distances) {
                scratch.nearest.offer(Candidate::new(*distance, *slot, true));
            }
            if range == Range::Tail {
                scratch.visited.insert_all(slots);
            }
        }
        scratch.fresh.clear();
        Ok(())
    }
}

fn remove_visited(scratch: &Scratch, block: usize, words: &mut Block) {
    (block * BLOCK_WORDS..).zip(words).for_each(|(i, word)| *word &= !scratch.visited.word(i));
}
