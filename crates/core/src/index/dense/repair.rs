//! Repair after removals: a sweep over all rows that removes the links to removed slots.
//!
//! A removed slot stays in the graph, where walks pass through it but never return it, until there are enough removed
//! ones for a sweep. The sweep replaces links to removed slots by links to the live slots behind them (through any
//! number of removed ones), as far as the heuristic chooses them (consolidation as in FreshDiskANN, arXiv 2105.09613,
//! with HNSW's selection). Afterwards live slots that cannot be reached from the entry point go back to the tail, where
//! every search finds them, and are linked again.
//!
//! Why no link is left: the slots of a sweep were dead before it began, links are only written to slots that were seen
//! live under the row's lock, and the sweep takes the lock of every row that may have such a link. Rows created later
//! never have one.
//!
//! Any number of threads take part; the one that finishes the last piece ends the sweep.

use std::sync::atomic::{AtomicUsize, Ordering};

use quiver_model::Slot;
use quiver_paging::slots::{Bitmap, Pin};

use super::vector_index::VectorIndex;
use super::work::WorkQueue;
use crate::index::graph::{Entry, Graph};
use crate::index::search::{Candidate, Scratch, Stop};
use crate::index::vectors::Rows;

/// Rows of one piece of a sweep.
const PIECE: usize = 128;
/// Removed slots that are searched for replacements of the links of one row.
const DEAD_STEPS_MAX: usize = 256;
/// Replacements that are considered for one row.
const REPLACEMENTS_MAX: usize = 128;

/// One pass over the rows.
#[derive(Debug)]
pub(super) struct Sweep {
    /// The removed slots that this sweep frees.
    slots: Vec<Slot>,
    is_swept: Bitmap,
    /// Slots from here on were put later and have no links to those of the sweep.
    bound: usize,
    next: AtomicUsize,
    /// Rows that are not finished yet.
    unfinished: AtomicUsize,
}

impl Sweep {
    /// Whether there are pieces that no thread has taken.
    pub(super) fn has_more(&self) -> bool {
        self.next.load(Ordering::Relaxed) < self.bound
    }
}

impl<R: Rows> VectorIndex<R> {
    /// Begins a sweep for the slots that wait for repair.
    pub(super) fn start_sweep(&self, work: &mut WorkQueue) -> Sweep {
        let slots = work.take_repairs();
        let bound = work.bound();
        let mut is_swept = Bitmap::new(bound);
        for slot in &slots {
            is_swept.set(*slot);
        }
        if let Some(graph) = self.graph() {
            graph.move_entry(|entry| match entry {
                Some(entry) if is_swept.contains(entry.slot) => {
                    let live = work.linked().filter(|slot| self.live.contains(*slot));
                    live.map(|slot| Entry { slot, level: graph.level(slot) }).max_by_key(|entry| entry.level)
                }
                kept => kept,
            });
        }
        Sweep { slots, is_swept, bound, next: AtomicUsize::new(0), unfinished: AtomicUsize::new(bound) }
    }

    /// Does one piece of a sweep, and ends the sweep with its last.
    pub(super) fn sweep_some(&self, graph: &Graph, pin: &Pin<'_>, scratch: &mut Scratch, sweep: &Sweep) {
        let begin = sweep.next.fetch_add(PIECE, Ordering::Relaxed);
        let end = sweep.bound.min(begin + PIECE);
        if begin >= end {
            return;
        }
        let stop = Stop::of_thread();
        for slot in (begin..end).map(|slot| Slot(slot as u32)) {
            if stop.poll().is_err() {
                return;
            }
            if sweep.is_swept.contains(slot) {
                continue;
            }
            for level in 0..=graph.level(slot) {
                self.repair_row(graph, pin, scratch, (slot, level), &sweep.is_swept);
            }
        }
        if !stop.is_raised() && sweep.unfinished.fetch_sub(end - begin, Ordering::AcqRel) == end - begin {
            self.end_sweep(graph, sweep);
        }
    }

    /// Does a whole sweep of lists by calling `remove`, unless another thread does. Returns the number of its slots.
    pub(super) fn sweep_lists(&self, sweep: &Sweep, remove: impl FnOnce(&Bitmap)) -> usize {
        if sweep.next.swap(sweep.bound, Ordering::Relaxed) > 0 {
            return 0;
        }
        remove(&sweep.is_swept);
        self.finish_repair(&sweep.slots, std::iter::empty());
        sweep.slots.len()
    }

    fn repair_row(
        &self,
        graph: &Graph,
        pin: &Pin<'_>,
        scratch: &mut Scratch,
        (owner, level): (Slot, usize),
        is_swept: &Bitmap,
    ) {
        let is_lost = |slot: Slot| is_swept.contains(slot);
        let mut successors: Vec<Slot> = graph.neighbors(owner, level).filter(|slot| is_lost(*slot)).collect();
        let mut lost_count = successors.len();
        if lost_count > 0 {
            let work = self.work.lock();
            successors.iter_mut().for_each(|slot| *slot = work.latest_slot(*slot));
            successors.retain(|slot| level == 0 && *slot != owner && self.has_links(graph, *slot));
            lost_count -= successors.len();
        }
        let added = if lost_count > 0 && self.live.contains(owner) {
            // The neighbor that is gone may have been an outpost.
            graph.outposts.offer(self, pin, owner);
            self.replacements(graph, pin, scratch, (owner, level), lost_count)
        } else {
            Vec::new()
        };
        if lost_count > 0 && Stop::of_thread().is_raised() {
            return;
        }
        // Locked even if no lost link was seen: a writer that saw its target live may be writing one now.
        let row = graph.edit(owner, level, &self.live);
        row.drop_where(is_lost);
        for slot in successors.iter().chain(&added) {
            row.push(*slot);
        }
        drop(row);
        for slot in added {
            self.link_back(graph, pin, scratch, (slot, level), owner);
        }
    }

    /// Live slots behind the dead neighbors of a row, chosen by the heuristic beside the neighbors that stay.
    fn replacements(
        &self,
        graph: &Graph,
        pin: &Pin<'_>,
        scratch: &mut Scratch,
        (owner, level): (Slot, usize),
        lost_count: usize,
    ) -> Vec<Slot> {
        scratch.visited.clear();
        scratch.visited.insert(owner);
        let mut kept = Vec::with_capacity(graph.degree_max(level));
        let mut dead = Vec::new();
        for slot in graph.neighbors(owner, level) {
            scratch.visited.insert(slot);
            if self.live.contains(slot) { kept.push(slot) } else { dead.push(slot) }
        }
        scratch.fresh.clear();
        let mut step = 0;
        while step < dead.len().min(DEAD_STEPS_MAX) && scratch.fresh.len() < REPLACEMENTS_MAX {
            for slot in graph.neighbors(dead[step], level) {
                if scratch.visited.insert(slot) {
                    if self.live.contains(slot) { scratch.fresh.push(slot) } else { dead.push(slot) }
                }
            }
            step += 1;
        }
        self.link_distances(pin, owner, &scratch.fresh, &mut scratch.distances);
        let scored = scratch.fresh.iter().zip(&scratch.distances);
        let mut candidates: Vec<Candidate> = scored.map(|(slot, d)| Candidate::new(*d, *slot, true)).collect();
        candidates.sort_unstable();
        let kept_count = kept.len();
        let count = graph.degree_max(level).min(kept_count + lost_count.max(self.params.m.saturating_sub(kept_count)));
        let mut chosen = kept.clone();
        self.select(pin, owner, &candidates, count, &mut chosen);
        chosen.retain(|slot| !kept.contains(slot));
        chosen
    }

    fn end_sweep(&self, graph: &Graph, sweep: &Sweep) {
        for slot in &sweep.slots {
            graph.clear(*slot);
        }
        let mut linked = Bitmap::new(sweep.bound);
        for slot in self.work.lock().linked() {
            linked.set(slot);
        }
        let reached = self.reached(graph);
        let unreachable = linked.iter().filter(|slot| self.live.contains(*slot) && !reached.contains(*slot));
        self.finish_repair(&sweep.slots, unreachable);
    }

    /// All slots that can be reached from the entry point on level 0.
    pub(super) fn reached(&self, graph: &Graph) -> Bitmap {
        let mut reached = Bitmap::new(self.slots.bound());
        let mut open: Vec<Slot> = graph.entry().map(|entry| entry.slot).into_iter().collect();
        for slot in &open {
            reached.set(*slot);
        }
        while let Some(slot) = open.pop() {
            open.extend(graph.neighbors(slot, 0).filter(|neighbor| reached.set(*neighbor)));
        }
        reached
    }
}
