//! The points that pass a filter, in the order of their ids.

use quiver_core::filter::CompiledFilter;
use quiver_core::index::Stop;
use quiver_model::{Filter, PointId, Slot};

use crate::bounds::Bounds;
use crate::plan::{PAYLOADS_AT_ONCE, SCANNED_PER_LOOKUP, check};
use crate::{ReadError, Shard};

/// Scanning a point in id order costs as much as sorting this many candidates.
const SORTED_PER_SCANNED: u64 = 16;

/// How far a scan in id order came.
enum Scanned {
    /// To the end, or until the caller had enough.
    Finished,
    /// The points from this one on are left.
    UpTo(Option<PointId>),
}

impl Shard {
    /// Calls `show` for every matching id, ascending from `from` on, until it returns false.
    pub(crate) fn visit(
        &self,
        from: Option<PointId>,
        filter: Option<&Filter>,
        stop: &Stop,
        show: &mut dyn FnMut(PointId) -> bool,
    ) -> Result<(), ReadError> {
        let Some(filter) = filter.filter(|filter| !filter.is_empty()) else {
            for (seen, head) in self.store.view().iter_heads(from).enumerate() {
                check(stop, seen)?;
                if !show(head?.0) {
                    break;
                }
            }
            return Ok(());
        };
        let pin = self.slots.pin();
        let bounds = self.bounds(&pin, filter, stop)?;
        let texts = self.text_fields();
        let condition = CompiledFilter::with_texts(filter, &texts);
        if bounds.upper.len() > bounds.present.len() / SCANNED_PER_LOOKUP {
            return self.visit_many(&bounds, &condition, from, stop, show);
        }
        // If the matching points are spread evenly, a short scan fills a page. If not, it has cost little compared to
        // sorting all candidates.
        match self.visit_first(&bounds, &condition, from, stop, show)? {
            Scanned::Finished => Ok(()),
            Scanned::UpTo(last) => self.visit_few(&bounds, &condition, last, stop, show),
        }
    }

    /// Scans the first points in order, for a small part of the cost of sorting all candidates.
    fn visit_first(
        &self,
        bounds: &Bounds,
        condition: &CompiledFilter<'_>,
        from: Option<PointId>,
        stop: &Stop,
        show: &mut dyn FnMut(PointId) -> bool,
    ) -> Result<Scanned, ReadError> {
        let scan_max = bounds.upper.len() / SORTED_PER_SCANNED;
        if scan_max == 0 {
            return Ok(Scanned::UpTo(from));
        }
        let view = self.store.view();
        for (seen, head) in (0..).zip(view.iter_heads(from)) {
            check(stop, seen)?;
            let (id, _) = head?;
            if seen as u64 == scan_max {
                return Ok(Scanned::UpTo(Some(id)));
            }
            let Some(location) = self.location_of(&id) else { continue };
            let slot = location.slot.0;
            // Points that were added or moved since the bounds were computed are checked again.
            let is_open = bounds.upper.contains(slot) || !bounds.present.contains(slot);
            let passes = bounds.lower.contains(slot) || is_open && self.passes(condition, &id)?;
            if passes && !show(id) {
                return Ok(Scanned::Finished);
            }
        }
        Ok(Scanned::Finished)
    }

    /// Sorts the few candidates and checks them in order.
    fn visit_few(
        &self,
        bounds: &Bounds,
        condition: &CompiledFilter<'_>,
        from: Option<PointId>,
        stop: &Stop,
        show: &mut dyn FnMut(PointId) -> bool,
    ) -> Result<(), ReadError> {
        let point = |slot: u32| Some((self.slots.get(Slot(slot))?.0, Slot(slot)));
        let mut points: Vec<(PointId, Slot)> = bounds.upper.iter().filter_map(point).collect();
        points.retain(|(id, _)| Some(id) >= from.as_ref());
        points.sort_unstable();
        let mut left = points.as_slice();
        // Pages are often short, so the first reads are small.
        let mut at_once = 16;
        while !left.is_empty() {
            stop.poll()?;
            let (chunk, rest) = left.split_at(at_once.min(left.len()));
            left = rest;
            at_once = (at_once * 2).min(PAYLOADS_AT_ONCE);
            let is_open = |(_, slot): &&(PointId, Slot)| !bounds.lower.contains(slot.0);
            let open: Vec<(PointId, Slot)> = chunk.iter().filter(is_open).cloned().collect();
            let mut passing = Vec::new();
            self.each_passing(condition, &open, &mut |id, _| {
                passing.push(id);
                true
            })?;
            let sure = chunk.iter().filter(|(_, slot)| bounds.lower.contains(slot.0)).map(|(id, _)| id.clone());
            passing.extend(sure);
            passing.sort_unstable();
            for id in passing {
                if !show(id) {
                    return Ok(());
                }
            }
        }
        Ok(())
    }

    /// Scans all points in order.
    fn visit_many(
        &self,
        bounds: &Bounds,
        condition: &CompiledFilter<'_>,
        from: Option<PointId>,
        stop: &Stop,
        show: &mut dyn FnMut(PointId) -> bool,
    ) -> Result<(), ReadError> {
        let view = self.store.view();
        // Points that were added or moved since the bounds were computed are checked again.
        let is_sure = |slot: Slot| bounds.lower.contains(slot.0);
        let is_open = |slot: Slot| bounds.upper.contains(slot.0) || !bounds.present.contains(slot.0);
        let open_share = (bounds.upper.len() - bounds.lower.len()) * SCANNED_PER_LOOKUP;
        if condition.needs_payload() && open_share > bounds.upper.len() {
            for (seen, stored) in view.iter_payloads(from).enumerate() {
                check(stop, seen)?;
                let (id, payload) = stored?;
                let Some(location) = self.location_of(&id) else { continue };
                let passes =
                    is_sure(location.slot) || is_open(location.slot) && self.holds_for(condition, &id, &payload);
                if passes && !show(id) {
                    break;
                }
            }
            return Ok(());
        }
        for (seen, head) in view.iter_heads(from).enumerate() {
            check(stop, seen)?;
            let (id, _) = head?;
            let Some(location) = self.location_of(&id) else { continue };
            let passes = is_sure(location.slot) || is_open(location.slot) && self.passes(condition, &id)?;
            if passes && !show(id) {
                break;
            }
        }
        Ok(())
    }
}
