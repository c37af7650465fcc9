//! Decides what the guard of a command asks for (`shard::guard`): its precondition, and which points had expired.

use quiver_model::write::Precondition;
use quiver_model::{Filter, PointId, PointOp, PointSelector};
use quiver_payload::filter::CompiledFilter;
use quiver_storage::StorageError;

use super::{Edit, text_fields_of};
use crate::OnlyIf;

impl Edit<'_> {
    pub(super) fn holds(&self, OnlyIf { id, precondition, within, texts }: &OnlyIf) -> Result<bool, StorageError> {
        let texts = text_fields_of(texts.clone());
        let passes = |filter: &Option<Filter>| {
            filter.as_ref().map_or(Ok(true), |filter| self.matches(&CompiledFilter::with_texts(filter, &texts), id))
        };
        let is_present = self.exists(id) && !self.is_expired(id)? && passes(within)?;
        Ok(match precondition {
            Precondition::Absent => !is_present,
            Precondition::Present { version, filter } => {
                is_present && version.is_none_or(|wanted| self.version(id) == Some(wanted)) && passes(filter)?
            }
        })
    }

    /// Keeps `op` from bringing expired points back. They are not deleted: a command may be applied twice, and may have made them expire.
    pub(super) fn leave_out_expired(&mut self, op: &mut PointOp) -> Result<(), StorageError> {
        let Some(time) = &self.guard.time else { return Ok(()) };
        if let Some(PointSelector::Filter(filter)) = op.selector_mut() {
            filter.must_not.push(time.expired());
        }
        self.note_expired(op.named_ids())
    }

    /// Makes those of `ids` that have expired count as absent for the current command.
    pub(super) fn note_expired<'i>(&mut self, ids: impl Iterator<Item = &'i PointId>) -> Result<(), StorageError> {
        if self.guard.time.is_none() {
            return Ok(());
        }
        for id in ids {
            if self.exists(id) && self.is_expired(id)? {
                self.expired.insert(id.clone());
            }
        }
        Ok(())
    }

    /// Whether the point, which exists, had expired when the current command was sent.
    fn is_expired(&self, id: &PointId) -> Result<bool, StorageError> {
        let Some(time) = &self.guard.time else { return Ok(false) };
        let _turn = self.brief_turn();
        let payload = self.payload(id)?.for_keys(&time.expiry.payload_keys());
        Ok(time.expiry.is_stored_expired(&payload, time.earliest))
    }
}
