//! Orders very many hits with the same distance by ID, without fetching all of them.
//!
//! An index returns an arbitrary part of such a tie. The points that come first are found by going through the shard in about the
//! order of IDs, and comparing only the vectors of points that could precede those found so far. The longer the tie, the sooner
//! that ends. The result depends neither on the slots nor on the limit, so it is the same for all replicas and pages.

use quiver_core::index::{Column, Cost, QuantizationParams, SearchParams, SlotHits, Stop};
use quiver_model::{Filter, PointId, Slot, Vector};
use quiver_paging::slots::{Bitmap, Pin};
use quiver_payload::index::Zone;
use roaring::RoaringBitmap;

use super::Reader;
use crate::ReadError;
use crate::state::id_ranges::sort_key;
use crate::state::with_scratch;

/// A search fetches all hits of a shorter tie.
pub(super) const LONG_TIE_MIN: usize = 4_096;

/// Vectors are compared in batches that double from this size, up to one in `BATCHES_PER_SHARD` of the slots.
const BATCH_MIN: usize = 1_024;

const BATCHES_PER_SHARD: usize = 128;

/// A search whose hits may contain long ties.
pub(super) struct TieSearch<'a> {
    pub(super) reader: &'a Reader,
    pub(super) column: &'a Column,
    pub(super) pin: &'a Pin<'a>,
    pub(super) query: &'a Vector,
    pub(super) params: SearchParams<'a>,
    /// The filter, if `params` has only the slots that may pass it.
    pub(super) unevaluated: Option<&'a Filter>,
    pub(super) stop: &'a Stop,
}

impl TieSearch<'_> {
    /// Adds to each long tie the missing points that belong among the first `k` hits. Returns whether these end in such a tie.
    pub(super) fn complete(&self, found: &mut SlotHits, k: usize) -> Result<bool, ReadError> {
        let is_exact = self.params.exact || matches!(self.column, Column::Sparse(_));
        let (fetched, mut seen, mut ends_in_tie) = (std::mem::take(&mut found.hits), RoaringBitmap::new(), false);
        for tie in fetched.chunk_by(|a, b| a.1 == b.1) {
            let (distance, wanted) = (tie[0].1, k.saturating_sub(found.hits.len()));
            let is_whole = is_exact && (fetched.len() < self.params.k || tie.last() != fetched.last());
            let unseen = tie.iter().filter(|(slot, _)| !seen.contains(slot.0)).count();
            let mut first = Vec::new();
            // An approximate search may return a tie in parts, so even one that has ended is completed.
            if wanted > 0 && unseen >= LONG_TIE_MIN && !is_whole {
                first = self.first_by_id(distance, wanted, &seen, &mut found.cost)?;
                ends_in_tie = first.len() == wanted;
            }
            let slots = tie.iter().map(|(slot, _)| *slot).chain(first);
            found.hits.extend(slots.filter(|slot| seen.insert(slot.0)).map(|slot| (slot, distance)));
        }
        Ok(ends_in_tie)
    }

    /// Returns the `count` matching slots at this distance that come first in the order of ties, except those already `ranked`.
    fn first_by_id(
        &self,
        distance: f32,
        count: usize,
        ranked: &RoaringBitmap,
        cost: &mut Cost,
    ) -> Result<Vec<Slot>, ReadError> {
        let TieSearch { reader, column, pin, stop, .. } = *self;
        let evaluated = self.unevaluated.map(|filter| reader.cached_matching_slots(pin, filter, stop)).transpose()?;
        let (matching, slots) = (evaluated.as_deref().or(self.params.filter), &reader.state.slots);
        let is_eligible = |slot: &Slot| {
            matching.is_none_or(|matching| matching.contains(*slot)) && column.has(*slot) && !ranked.contains(slot.0)
        };
        let descends = column.metric().is_larger_better();
        let order = |a: &PointId, b: &PointId| if descends { b.cmp(a) } else { a.cmp(b) };
        let position = |key: u64| if descends { !key } else { key };
        let start = |block: &Zone| position(*block.keys.start()).min(position(*block.keys.end()));
        let mut blocks: Vec<Zone> = reader.state.fields.read().id_ranges.blocks().collect();
        blocks.sort_unstable_by_key(start);

        let (mut first, mut blocks, mut batch_len) = (Vec::<(PointId, Slot)>::new(), blocks.into_iter(), BATCH_MIN);
        loop {
            let last = first.get(count - 1).map(|(id, _)| id);
            let precedes =
                |slot: &Slot| last.is_none_or(|last| slots.get(*slot).is_some_and(|(id, _)| order(&id, last).is_lt()));
            let mut batch: Vec<Slot> = Vec::new();
            while batch.len() < batch_len
                && let Some(block) = blocks.next()
                && last.is_none_or(|last| start(&block) <= position(sort_key(last)))
            {
                stop.poll()?;
                batch.extend(block.slots.map(Slot).filter(is_eligible).filter(precedes));
            }
            if batch.is_empty() {
                return Ok(first.into_iter().map(|(_, slot)| slot).collect());
            }
            let compared = self.compare(&batch)?;
            cost.count(&compared.cost);
            let tied = compared.hits.into_iter().filter(|(_, other)| *other == distance);
            first.extend(tied.filter_map(|(slot, _)| Some((slots.get(slot)?.0, slot))));
            first.sort_by(|a, b| order(&a.0, &b.0));
            first.truncate(count);
            batch_len = (batch_len * 2).min(slots.bound() / BATCHES_PER_SHARD).max(BATCH_MIN);
        }
    }

    /// Returns the distances that the search gives these slots. Without rescoring, they come from the quantized vectors.
    fn compare(&self, slots: &[Slot]) -> Result<SlotHits, ReadError> {
        let TieSearch { reader, column, pin, query, params, stop, .. } = *self;
        let mut filter = Bitmap::new(reader.state.slots.bound());
        slots.iter().for_each(|slot| _ = filter.set(*slot));
        let exact = params.exact || params.codes.rescores || params.codes.is_ignored;
        let codes = QuantizationParams { is_ignored: exact, ..params.codes };
        let all = SearchParams { k: slots.len(), ef: slots.len(), exact, filter: Some(&filter), codes, ..params };
        Ok(with_scratch(|scratch| column.search(pin, scratch, query, &all, stop))?)
    }
}
