//! Repair after removals: a sweep over all rows that removes the links to removed slots.
//!
//! A removed slot stays in the graph, where walks pass through it but never return it, until there are enough removed
//! ones for a sweep. The sweep replaces links to removed slots by links to the live slots behind them (through any
//! number of removed ones), as far as the heuristic chooses them (consolidation as in FreshDiskANN, arXiv 2105.09613,
//! with HNSW's selection). A slot is also linked once more if it has lost many of its links, or one of its nearest neighbors while
//! those that take that place do not link to it.
//!
//! Why no link is left: the slots of a sweep were dead before it began, links are only written to slots that were seen
//! live under the row's lock, and the sweep takes the lock of every row that may have such a link. Slots that are linked
//! later never have one. The [cycle](super::hnsw) gets no link to a slot of the sweep either.
//!
//! Any number of threads take part; the one that finishes the last piece ends the sweep.

use std::sync::atomic::{AtomicUsize, Ordering};

use quiver_model::Slot;
use quiver_paging::slots::{Bitmap, Pin};

use super::hnsw::nearest_links;
use super::stages::Stage;
use super::vector_index::VectorIndex;
use super::work::{WorkQueue, let_others_act};
use crate::index::graph::Graph;
use crate::index::search::{Scratch, Stop};
use crate::index::vectors::Rows;

/// Rows of one piece of a sweep.
const PIECE: usize = 128;
/// Removed slots that are searched for replacements of the links of one row.
const DEAD_STEPS_MAX: usize = 256;
/// Replacements that are considered for one row.
const REPLACEMENTS_MAX: usize = 128;
/// A slot is linked once more if a sweep takes more than one in this many of its links. When whole topics leave, the links that are lost
/// are often the only ones that led to a small group of points.
const RELINK_ONE_IN: usize = 8;

/// One pass over the rows.
#[derive(Debug)]
pub(super) struct Sweep {
    /// The removed slots that this sweep frees.
    slots: Vec<Slot>,
    is_swept: Bitmap,
    /// The slots that may have links to them.
    owners: Bitmap,
    bound: usize,
    next: AtomicUsize,
    /// Rows that are not finished yet.
    unfinished: AtomicUsize,
}

/// The slots that take the places of removed neighbors in a row.
pub(super) struct Substitutes {
    /// These have the same vectors as removed neighbors.
    heirs: Vec<Slot>,
    /// The heuristic has chosen these for the other `lost_count` neighbors.
    chosen: Vec<Slot>,
    lost_count: usize,
}

impl Substitutes {
    pub(super) fn all(&self) -> impl Iterator<Item = Slot> {
        self.heirs.iter().chain(&self.chosen).copied()
    }
}

impl Sweep {
    pub(super) fn has(&self, slot: Slot) -> bool {
        self.is_swept.contains(slot)
    }

    /// Whether there are pieces that no thread has taken.
    pub(super) fn has_more(&self) -> bool {
        self.next.load(Ordering::Relaxed) < self.bound
    }
}

impl<R: Rows> VectorIndex<R> {
    /// Notes a search that should have visited about `expected` slots. A few removed slots can be costly if they lie together, as the
    /// earlier versions of a point do that is changed again and again.
    pub(super) fn note_visits(&self, visited: usize, expected: usize) {
        let excess = visited.saturating_sub(expected.saturating_mul(2)).min(self.repair_len());
        if excess > 0 && self.graph().is_some() {
            self.dead_visits.fetch_add(excess, Ordering::Relaxed);
        }
    }

    /// Returns whether searches have lost as much time to removed slots as a sweep takes. That can happen without any write.
    pub fn do_searches_need_sweep(&self) -> bool {
        self.repair_len() > 0 && self.dead_visits.load(Ordering::Relaxed) > self.live.count()
    }

    /// Begins a sweep for the slots that wait for repair.
    pub(super) fn start_sweep(&self, work: &mut WorkQueue) -> Sweep {
        self.dead_visits.store(0, Ordering::Relaxed);
        let slots = work.take_repairs();
        let bound = work.bound();
        let mut is_swept = Bitmap::new(bound);
        for slot in &slots {
            is_swept.set(*slot);
        }
        let mut owners = Bitmap::new(bound);
        if let Some(graph) = self.graph() {
            let has_rows =
                |slot: &Slot| matches!(work.stage(*slot), Stage::Linking | Stage::Linked) && !is_swept.contains(*slot);
            (0..bound as u32).map(Slot).filter(has_rows).for_each(|slot| _ = owners.set(slot));
            if graph.entry().is_some_and(|entry| is_swept.contains(entry.slot)) {
                graph.set_entry(graph.highest(work.linked().filter(|slot| self.live.contains(*slot))));
            }
        }
        Sweep { slots, is_swept, owners, bound, next: AtomicUsize::new(0), unfinished: AtomicUsize::new(bound) }
    }

    /// Does one piece of a sweep, and ends the sweep with its last.
    pub(super) fn sweep_some(&self, graph: &Graph, pin: &Pin<'_>, scratch: &mut Scratch, sweep: &Sweep) {
        let begin = sweep.next.fetch_add(PIECE, Ordering::Relaxed);
        let end = sweep.bound.min(begin + PIECE);
        if begin >= end {
            return;
        }
        let stop = Stop::of_thread();
        for slot in (begin..end).map(|slot| Slot(slot as u32)).filter(|slot| sweep.owners.contains(*slot)) {
            if stop.poll().is_err() {
                return;
            }
            for level in 0..=graph.level(slot) {
                self.repair_row(graph, pin, scratch, (slot, level), sweep);
            }
        }
        if !stop.is_raised() && sweep.unfinished.fetch_sub(end - begin, Ordering::AcqRel) == end - begin {
            self.finish_repair(&sweep.slots);
        }
    }

    /// Does a whole sweep of lists by calling `remove`, unless another thread does. Returns the number of its slots.
    pub(super) fn sweep_lists(&self, sweep: &Sweep, remove: impl FnOnce(&Bitmap)) -> usize {
        if sweep.next.swap(sweep.bound, Ordering::Relaxed) > 0 {
            return 0;
        }
        remove(&sweep.is_swept);
        self.finish_repair(&sweep.slots);
        sweep.slots.len()
    }

    fn repair_row(
        &self,
        graph: &Graph,
        pin: &Pin<'_>,
        scratch: &mut Scratch,
        (owner, level): (Slot, usize),
        sweep: &Sweep,
    ) {
        let (mut lost, mut count) = (Vec::new(), 0);
        graph
            .neighbors(owner, level)
            .inspect(|_| count += 1)
            .filter(|slot| sweep.has(*slot))
            .for_each(|slot| lost.push(slot));
        let has_lost_nearest =
            level == 0 && nearest_links(graph, owner).any(|slot| sweep.has(slot) && self.heir(graph, slot).is_none());
        let substitutes = self.substitutes(graph, pin, scratch, (owner, level), &lost);
        if !lost.is_empty() {
            if Stop::of_thread().is_raised() {
                return;
            }
            let_others_act();
        }
        if level == 0 && sweep.has(graph.next(owner)) {
            self.bypass_swept(graph, owner);
        }
        // Locked even if no lost link was seen: a writer that saw its target live may be writing one now.
        let row = graph.edit(owner, level, &self.live);
        row.drop_where(|slot| sweep.has(slot));
        substitutes.all().for_each(|slot| _ = row.push(slot));
        drop(row);
        for slot in &substitutes.chosen {
            self.link_back(graph, pin, scratch, (*slot, level), owner);
        }
        if substitutes.lost_count > 0 && self.live.contains(owner) && self.encoded.contains(owner) {
            // The neighbor that is gone may have been an outpost.
            graph.outposts.offer(self, pin, owner);
            let is_forgotten =
                || has_lost_nearest && !nearest_links(graph, owner).all(|slot| graph.links_to(slot, owner));
            if level == 0 && (substitutes.lost_count * RELINK_ONE_IN > count || is_forgotten()) {
                self.work.lock().to_relink.push_back(owner);
            }
        }
    }

    /// Chooses substitutes for the `removed` neighbors of a row. Its owner may be removed too, because walks still pass through it.
    pub(super) fn substitutes(
        &self,
        graph: &Graph,
        pin: &Pin<'_>,
        scratch: &mut Scratch,
        (owner, level): (Slot, usize),
        removed: &[Slot],
    ) -> Substitutes {
        let heirs = removed.iter().filter(|_| level == 0).filter_map(|slot| self.heir(graph, *slot));
        let heirs: Vec<Slot> = heirs.filter(|heir| *heir != owner).collect();
        let lost_count = removed.len() - heirs.len();
        let chosen = if lost_count > 0 {
            self.replacements(graph, pin, scratch, (owner, level), lost_count)
        } else {
            Vec::new()
        };
        Substitutes { heirs, chosen, lost_count }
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
        let candidates = self.sorted_candidates(pin, scratch, owner);
        let kept_count = kept.len();
        let count = graph.degree_max(level).min(kept_count + lost_count.max(self.params.m.saturating_sub(kept_count)));
        let mut chosen = kept.clone();
        self.select(pin, owner, &candidates, count, &mut chosen);
        chosen.retain(|slot| !kept.contains(slot));
        chosen
    }
}
