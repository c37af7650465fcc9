//! One cycle of links on level 0 leads through all linked live slots, so a walk can reach each of them from every other one.
//!
//! Each slot reserves one link for the cycle, which the heuristic never prunes. The cycle changes in only two ways, both under the lock of
//! the work queue: a slot is inserted after another one when it is linked, and a sweep bypasses the slots that it removes. Neither can
//! break it. A graph that comes from elsewhere may have no cycle, and gets one from [`VectorIndex::close_cycle`].

use quiver_model::Slot;
use quiver_paging::slots::{Bitmap, Pin};

use crate::index::dense::stages::Stage;
use crate::index::dense::vector_index::VectorIndex;
use crate::index::dense::work::{WorkQueue, let_others_act};
use crate::index::graph::{Entry, Graph};
use crate::index::search::{Candidate, Scratch};
use crate::index::vectors::Rows;

/// A new slot joins the cycle after one of its first so many neighbors.
const PLACES_MAX: usize = 4;
/// A slot of a foreign graph is linked once more if at most this many links lead to it.
const FEW_LINKS: u8 = 2;
/// All slots are linked once more if one in this many was unreachable, because the other links of such a graph are poor too.
const UNREACHABLE_ONE_IN: usize = 20;

/// The cycle among the slots that were linked at one moment.
pub(in crate::index::dense) struct Trace {
    pub(in crate::index::dense) entry: Option<Entry>,
    pub(in crate::index::dense) linked: Bitmap,
    /// The next one of these slots, by slot.
    pub(in crate::index::dense) next: Vec<Slot>,
    /// The live ones among them through which the cycle does not lead. If it does not return to the entry point, that is one of them.
    pub(in crate::index::dense) missing: Vec<Slot>,
}

impl<R: Rows> VectorIndex<R> {
    /// Returns the neighbors of a new slot after which it could join the cycle, best first. Both of its links in the cycle should be
    /// short, because searches then visit their targets anyway.
    pub(super) fn places_in_cycle(&self, graph: &Graph, pin: &Pin<'_>, scratch: &mut Scratch, slot: Slot) -> Vec<Slot> {
        let Scratch { fresh, distances, .. } = scratch;
        fresh.clear();
        fresh.extend(graph.neighbors(slot, 0).take(PLACES_MAX).flat_map(|neighbor| [neighbor, graph.next(neighbor)]));
        self.link_distances(pin, slot, fresh, distances);
        let pairs = fresh.chunks(2).zip(distances.chunks(2));
        let mut places: Vec<Candidate> = pairs.map(|(pair, to)| Candidate::new(to[0] + to[1], pair[0], true)).collect();
        places.sort_unstable();
        places.into_iter().map(Candidate::slot).collect()
    }

    /// Inserts a slot after the first of `places` that is linked and live, or else after the entry point.
    pub(in crate::index::dense) fn join_cycle(&self, graph: &Graph, work: &WorkQueue, slot: Slot, places: &[Slot]) {
        let (entry, level) = (graph.entry(), graph.level(slot));
        let is_member = |place: &Slot| work.stage(*place) == Stage::Linked && self.live.contains(*place);
        if let Some(before) = places.iter().copied().find(is_member).or(entry.map(|entry| entry.slot)) {
            let after = self.unswept_successor(graph, work, before);
            graph.edit(slot, 0, &self.live).set_next(after);
            // The old link stays as an ordinary one if the heuristic has chosen it too, which the link back shows.
            let is_chosen = after != before && graph.links_to(after, before);
            let row = graph.edit(before, 0, &self.live);
            row.set_next(slot);
            if is_chosen {
                row.push(after);
            }
        }
        // A slot without neighbors would hide the upper levels.
        if entry.is_none_or(|entry| level > entry.level && !places.is_empty()) {
            graph.set_entry(Some(Entry { slot, level }));
        }
    }

    /// Lets the cycle bypass the slots after `slot` that the running sweep removes.
    pub(in crate::index::dense) fn bypass_swept(&self, graph: &Graph, slot: Slot) {
        let work = self.work.lock();
        graph.edit(slot, 0, &self.live).set_next(self.unswept_successor(graph, &work, slot));
    }

    fn unswept_successor(&self, graph: &Graph, work: &WorkQueue, slot: Slot) -> Slot {
        let step = |slot: &Slot| Some(graph.next(*slot)).filter(|next| next != slot);
        // The limit and the stage matter only if a faulty device has changed a link.
        let successors = std::iter::successors(step(&slot), step).take(work.bound());
        { successors }
            .find(|next| !work.is_swept(*next))
            .filter(|next| work.stage(*next) == Stage::Linked)
            .unwrap_or(slot)
    }

    /// Follows the cycle while the index is in use. A link of the cycle never skips a slot that stays in it, whenever that link is read,
    /// and the pin keeps the rows of swept slots. So concurrent changes cannot make a slot appear to be missing.
    pub(in crate::index::dense) fn trace_cycle(&self, graph: &Graph, _pin: &Pin<'_>) -> Trace {
        let work = self.work.lock();
        let (entry, linked) = (graph.entry(), work.linked_where(|slot| !self.tail.contains(slot)));
        drop(work);
        let_others_act();
        // Reading the rows in their order is many times faster than following the links, especially in a file.
        let mut next: Vec<Slot> = (0..linked.bound() as u32).map(|slot| graph.next(Slot(slot))).collect();
        let_others_act();
        let (mut seen, mut order) = (Bitmap::new(linked.bound()), Vec::with_capacity(linked.count()));
        let (mut at, mut skipped_count) = (entry.map(|entry| entry.slot), 0);
        while let Some(slot) = at.filter(|slot| !seen.contains(*slot) && skipped_count <= self.slots.bound()) {
            if linked.contains(slot) {
                seen.set(slot);
                order.push(slot);
                at = Some(next[slot.index()]);
            } else {
                (at, skipped_count) = (Some(graph.next(slot)), skipped_count + 1);
            }
        }
        let (mut missing, dead): (Vec<Slot>, Vec<Slot>) =
            linked.iter().filter(|slot| !seen.contains(*slot)).partition(|slot| self.live.contains(*slot));
        missing.extend(order.first().filter(|first| at != Some(**first) && self.live.contains(**first)));
        // A slot that a sweep has bypassed is live again after a crash, if its point is there and only this vector was deleted.
        order.extend(dead);
        order.iter().zip(order.iter().cycle().skip(1)).for_each(|(slot, following)| next[slot.index()] = *following);
        let entry = entry.filter(|entry| linked.contains(entry.slot)).or_else(|| graph.highest(linked.iter()));
        Trace { entry, linked, next, missing }
    }

    /// Fills `cells` with the row of a traced slot: its links to the other traced slots, beginning with that of the cycle.
    pub(in crate::index::dense) fn traced_row(
        &self,
        graph: &Graph,
        trace: &Trace,
        (slot, level): (Slot, usize),
        cells: &mut Vec<u32>,
    ) {
        let is_traced = |other: &Slot| *other != slot && trace.linked.contains(*other);
        let next = Some(trace.next[slot.index()]).filter(|next| level == 0 && is_traced(next));
        cells.clear();
        cells.extend((level == 0).then(|| next.map_or(0, |next| next.0 + 1)));
        // Under the lock of the row, no neighbor is seen twice.
        let row = graph.edit(slot, level, &self.live);
        cells.extend(row.neighbors().filter(|other| is_traced(other) && Some(*other) != next).map(|other| other.0 + 1));
        cells.resize(graph.degree_max(level), 0);
    }

    /// Closes the cycle if it is broken, and then returns the number of slots that were unreachable.
    pub(in crate::index::dense) fn mend_cycle(&self, graph: &Graph) -> Option<usize> {
        let is_broken = !self.trace_cycle(graph, &self.slots.pin()).missing.is_empty();
        is_broken.then(|| self.close_cycle(graph, &mut self.work.lock()))
    }

    /// Lays a new cycle through all linked slots, mostly along their links, and returns how many live slots these links did not lead to.
    /// Searches scan those until they have been linked once more.
    fn close_cycle(&self, graph: &Graph, work: &mut WorkQueue) -> usize {
        let linked = work.linked_where(|_| true);
        let is_live = |slot: &Slot| self.live.contains(*slot);
        let entry = graph.highest(linked.iter().filter(is_live));
        graph.set_entry(entry);
        let Some(first) = entry.map(|entry| entry.slot) else { return 0 };
        let append = |last: Slot, next: Slot| {
            let (old, row) = (graph.next(last), graph.edit(last, 0, &self.live));
            // Only a faulty device writes such links.
            row.drop_where(|neighbor| neighbor == last || matches!(work.stage(neighbor), Stage::Absent | Stage::Tail));
            row.set_next(next);
            if old != last && linked.contains(old) {
                row.push(old);
            }
        };
        // The slots are appended in the order of a depth-first search, which prefers the links of an earlier cycle.
        let (mut seen, mut last, mut unreachable) = (Bitmap::new(linked.bound()), first, Vec::new());
        for root in std::iter::once(first).chain(linked.iter()) {
            let (mut path, mut found) = (Vec::new(), seen.set(root).then_some(root));
            while found.is_some() || path.pop().is_some() {
                if let Some(slot) = found {
                    path.push(slot);
                    if slot != first && !work.is_swept(slot) {
                        append(std::mem::replace(&mut last, slot), slot);
                    }
                    unreachable.extend((root != first && is_live(&slot)).then_some(slot));
                }
                let mut neighbors = path.last().into_iter().flat_map(|slot| graph.neighbors(*slot, 0));
                found = neighbors.find(|neighbor| linked.contains(*neighbor) && seen.set(*neighbor));
            }
        }
        append(last, first);
        unreachable.iter().for_each(|slot| self.tail.set(*slot));
        work.to_relink.extend(&unreachable);
        let is_poor = unreachable.len() * UNREACHABLE_ONE_IN > self.live_len();
        self.plan_relinks(graph, work, if is_poor { u8::MAX } else { FEW_LINKS });
        unreachable.len()
    }

    /// Plans to link those slots once more to which few links lead, and to search for a sample of the others.
    pub(in crate::index::dense) fn strengthen(&self, graph: &Graph) {
        self.plan_relinks(graph, &mut self.work.lock(), FEW_LINKS);
    }

    fn plan_relinks(&self, graph: &Graph, work: &mut WorkQueue, links_max: u8) {
        self.audit_sample();
        let (live, mut counts) = (work.linked_where(|slot| self.live.contains(slot)), vec![0_u8; work.bound()]);
        for neighbor in live.iter().flat_map(|slot| graph.neighbors(slot, 0)) {
            counts.get_mut(neighbor.index()).into_iter().for_each(|count| *count = count.saturating_add(1));
        }
        work.to_relink
            .extend(live.iter().filter(|slot| counts[slot.index()] <= links_max && !self.tail.contains(*slot)));
    }
}
