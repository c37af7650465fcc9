//! The points that pass a filter, in the order of their ids.
//!
//! The store has the IDs in order, so a short scan fills a page if matches are evenly spread. If the scan meets too many points that do
//! not match or were deleted, the smallest IDs are selected from the matches in memory instead.

use std::ops::{Bound, RangeBounds};

use quiver_core::index::Stop;
use quiver_model::query::Direction;
use quiver_model::{Filter, PointId, Slot};
use quiver_payload::filter::CompiledFilter;
use quiver_payload::index::Zone;

use super::Reader;
use super::bounds::Bounds;
use super::plan::{PAYLOADS_AT_ONCE, SCANNED_PER_LOOKUP};
use super::required_values::RequiredValues;
use crate::ReadError;
use crate::state::id_ranges::sort_key;

/// Scanning a point in id order costs as much as selecting among this many candidates.
const SELECTED_PER_SCANNED: u64 = 16;

/// Scanning one payload costs as much as testing this many signatures.
const SIGNATURES_PER_SCANNED: u64 = 128;

struct Visit<'a> {
    reader: &'a Reader,
    condition: CompiledFilter<'a>,
    stop: &'a Stop,
    show: &'a mut dyn FnMut(PointId) -> bool,
    /// The IDs before this bound have been visited.
    next: Bound<PointId>,
    /// The cost of reading payloads so far, in scanned payloads.
    scanned: u64,
}

impl Reader {
    /// Calls `show` for every matching id, ascending from `from` on, until it returns false.
    fn visit(
        &self,
        from: Option<PointId>,
        filter: Option<&Filter>,
        stop: &Stop,
        show: &mut dyn FnMut(PointId) -> bool,
    ) -> Result<(), ReadError> {
        let (everything, texts, pin) = (Filter::default(), self.state.text_fields(), self.state.slots.pin());
        let filter = filter.unwrap_or(&everything);
        let condition = CompiledFilter::with_texts(filter, &texts).until(stop);
        let next = from.clone().map_or(Bound::Unbounded, Bound::Included);
        let mut visit = Visit { reader: self, condition, stop, show, next, scanned: 0 };
        if filter.is_empty() {
            if !visit.scan_ids(from, None)? {
                let present = self.state.fields.read().present().clone();
                visit.select(&Bounds { lower: present.clone(), upper: present.clone(), present })?;
            }
            return Ok(());
        }
        let bounds = self.bounds(&pin, filter, stop)?;
        if needs_scan(&bounds) {
            visit.by_payloads(bounds, RequiredValues::of(filter))?;
        } else if !visit.scan_ids(from, Some(&bounds))? {
            visit.select(&bounds)?;
        }
        self.state.note_scanned(filter, visit.scanned);
        Ok(())
    }

    pub(crate) fn scroll(
        &self,
        from: Option<PointId>,
        limit: usize,
        filter: Option<&Filter>,
        stop: &Stop,
    ) -> Result<Vec<PointId>, ReadError> {
        let mut page = Vec::new();
        self.visit(from, filter, stop, &mut |id| {
            page.push(id);
            page.len() < limit
        })?;
        Ok(page)
    }

    pub(crate) fn ids_from(&self, from: Option<PointId>, count: usize) -> Vec<PointId> {
        self.scroll(from.clone(), count, None, &Stop::new()).unwrap_or_else(|_| {
            let mut ids = self.all_ids();
            ids.retain(|id| Some(id) >= from.as_ref());
            ids.truncate(count);
            ids
        })
    }

    pub(crate) fn all_ids(&self) -> Vec<PointId> {
        let mut ids = self.state.ids.read().ids();
        ids.sort_unstable();
        ids
    }
}

/// Whether the indexes leave so many points undecided that scanning payloads is faster than looking them up.
fn needs_scan(bounds: &Bounds) -> bool {
    (bounds.upper.len() - bounds.lower.len()) * SCANNED_PER_LOOKUP > bounds.present.len()
}

impl Visit<'_> {
    /// Returns whether the point matches, or `None` if its payload decides that.
    fn by_indexes(&self, id: &PointId, bounds: &Bounds) -> Option<bool> {
        let Some(Slot(slot)) = self.reader.state.location_of(id).map(|location| location.slot) else {
            return Some(false);
        };
        // The bounds say nothing about a point that was added or moved since they were computed.
        let is_undecided = bounds.upper.contains(slot) || !bounds.present.contains(slot);
        if bounds.lower.contains(slot) { Some(true) } else { (!is_undecided).then_some(false) }
    }

    /// Scans payloads. If that takes as long as testing all signatures would, it goes on with the points that those leave.
    fn by_payloads(&mut self, mut bounds: Bounds, required: Option<RequiredValues>) -> Result<(), ReadError> {
        if let Some(required) = required {
            let open = &bounds.upper - &bounds.lower;
            if self.scan_payloads(&bounds, open.len() / SIGNATURES_PER_SCANNED)? {
                return Ok(());
            }
            self.scanned += open.len();
            bounds.upper = self.reader.with_required_values(&required, &open, self.stop)? | &bounds.lower;
        }
        if needs_scan(&bounds) { self.scan_payloads(&bounds, u64::MAX).map(drop) } else { self.select(&bounds) }
    }

    /// Returns false if it has given up after `count_max` payloads.
    fn scan_payloads(&mut self, bounds: &Bounds, count_max: u64) -> Result<bool, ReadError> {
        let view = self.reader.state.store.view();
        let from = match &self.next {
            Bound::Included(id) => Some(id.clone()),
            Bound::Unbounded => None,
            Bound::Excluded(_) => {
                unreachable!("only the other ways of visiting leave such a bound, and no scan follows them")
            }
        };
        for (seen, stored) in view.iter_partial_payloads(from, self.condition.payload_keys()).enumerate() {
            self.stop.poll()?;
            let (id, payload) = stored?;
            if seen as u64 >= count_max {
                self.next = Bound::Included(id);
                return Ok(false);
            }
            self.scanned += 1;
            let by_payload = || self.reader.try_holds_for(&self.condition, &id, &payload);
            if self.by_indexes(&id, bounds).map_or_else(by_payload, Ok)? && !(self.show)(id) {
                break;
            }
        }
        Ok(true)
    }

    /// Scans the stored IDs. Returns false if it has given up, after wasting as much time as [`Visit::select`] takes.
    fn scan_ids(&mut self, from: Option<PointId>, bounds: Option<&Bounds>) -> Result<bool, ReadError> {
        let reader = self.reader;
        let candidates = bounds.map_or_else(|| reader.state.point_count(), |bounds| bounds.upper.len());
        let mut misses_left =
            candidates.min(reader.state.fields.read().id_ranges.slots_per_id()) / SELECTED_PER_SCANNED;
        let view = reader.state.store.view();
        for id in view.iter_ids(from, Direction::Asc, misses_left) {
            self.stop.poll()?;
            let Some(id) = id? else { return Ok(false) };
            let passes = match bounds.map_or(Some(true), |bounds| self.by_indexes(&id, bounds)) {
                Some(passes) => passes,
                None => {
                    self.scanned += SCANNED_PER_LOOKUP;
                    reader.passes(&self.condition, &id)?
                }
            };
            self.next = Bound::Excluded(id.clone());
            match passes {
                true if !(self.show)(id) => break,
                true => {}
                false if misses_left == 0 => return Ok(false),
                false => misses_left -= 1,
            }
        }
        Ok(true)
    }

    /// Visits the remaining candidates in order. Most pages are short, so it sorts and tests only a few of them at first.
    fn select(&mut self, bounds: &Bounds) -> Result<(), ReadError> {
        let (mut count, mut at_once) = (256, 16);
        loop {
            let points = self.smallest(bounds, count)?;
            let mut rest = points.as_slice();
            while let Some(chunk @ [.., (last, _)]) = rest.split_off(..at_once.min(rest.len())) {
                self.stop.poll()?;
                let (mut passing, open): (Vec<_>, Vec<_>) =
                    chunk.iter().cloned().partition(|(_, slot)| bounds.lower.contains(slot.0));
                self.scanned += open.len() as u64 * SCANNED_PER_LOOKUP;
                self.reader.each_passing(&self.condition, &open, &mut |id, slot| {
                    passing.push((id, slot));
                    true
                })?;
                passing.sort_unstable();
                if !passing.into_iter().all(|(id, _)| (self.show)(id)) {
                    return Ok(());
                }
                self.next = Bound::Excluded(last.clone());
                at_once = (at_once * 2).min(PAYLOADS_AT_ONCE);
            }
            if points.len() < count {
                return Ok(());
            }
            count *= 16;
        }
    }

    /// Returns the `count` remaining candidates with the smallest IDs, in order.
    fn smallest(&self, bounds: &Bounds, count: usize) -> Result<Vec<(PointId, Slot)>, ReadError> {
        let (mut points, mut wanted) = (Vec::new(), (self.next.clone(), Bound::Unbounded));
        let first_key = match &self.next {
            Bound::Included(id) | Bound::Excluded(id) => sort_key(id),
            Bound::Unbounded => 0,
        };
        let mut blocks: Vec<Zone> =
            self.reader.state.fields.read().id_ranges.blocks().filter(|block| *block.keys.end() >= first_key).collect();
        blocks.sort_unstable_by_key(|block| *block.keys.start());
        for Zone { slots, keys } in blocks {
            self.stop.poll()?;
            if matches!(&wanted.1, Bound::Excluded(end) if *keys.start() > sort_key(end)) {
                break;
            }
            for slot in bounds.upper.range(slots).map(Slot) {
                #[cfg(test)]
                super::cost_tests::count_visited_slot();
                let point = self.reader.state.slots.get(slot).map(|(id, _)| (id, slot));
                points.extend(point.filter(|(id, _)| wanted.contains(id)));
                if points.len() == 2 * count {
                    let (_, (first_dropped, _), _) = points.select_nth_unstable(count);
                    wanted.1 = Bound::Excluded(first_dropped.clone());
                    points.truncate(count);
                }
            }
        }
        points.sort_unstable();
        points.truncate(count);
        Ok(points)
    }
}
