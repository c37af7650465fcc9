//! Applies the commands that change payloads. It works on their texts, so it needs a few times the size of one payload in memory.

use std::borrow::Cow;

use quiver_core::memory::ApplyTurn;
use quiver_model::collection::note_written_at;
use quiver_model::payload::{EditError, TextEdit};
use quiver_model::{Payload, PointId, PointSelector, PointVersion};
use quiver_storage::StorageError;

use super::{Edit, Pending, PendingPoint};
use crate::Outcome;
use crate::lazy_payload::LazyPayload;

impl<'a> Edit<'a> {
    /// Returns the payload of an existing point after the commands so far.
    pub(super) fn payload(&self, id: &PointId) -> Result<LazyPayload<'a>, StorageError> {
        if let Some(Pending::Live(PendingPoint { payload: Some(payload), .. })) = self.pending.get(id) {
            return Ok(payload.clone());
        }
        Ok(LazyPayload(self.state.store.payload_text(id)?.map_or(Cow::Borrowed(b"{}"), Cow::Owned)))
    }

    /// Adds the time of the current command to a payload, if writes are timed.
    pub(super) fn timed(
        &self,
        payload: LazyPayload<'a>,
        version: PointVersion,
    ) -> Result<LazyPayload<'a>, StorageError> {
        let Some(at) = self.guard.written_at() else { return Ok(payload) };
        let mut time = Payload::default();
        note_written_at(&mut time, at);
        let timed = TextEdit::merge(None, &time.to_json()).and_then(|edit| edit.apply_unlimited(&payload.0));
        Ok(LazyPayload(timed.map_err(|error| self.applier.damaged_entry(version, &error.to_string()))?.into()))
    }

    pub(super) fn edit_payloads(
        &mut self,
        select: &PointSelector,
        version: PointVersion,
        edit: &TextEdit<'_>,
    ) -> Result<Outcome, StorageError> {
        self.put_payloads(select, version, |this, id| match edit.apply(&this.payload(id)?.0) {
            Ok(json) => Ok(Some(LazyPayload(json.into()))),
            Err(EditError::TooLarge) => Ok(None),
            Err(EditError::Invalid(error)) => Err(this.applier.damaged_entry(version, &error.to_string())),
        })
    }

    /// It does not read the old payloads, so it also replaces corrupted ones.
    pub(super) fn replace_payloads(
        &mut self,
        select: &PointSelector,
        version: PointVersion,
        payload: &LazyPayload<'a>,
    ) -> Result<Outcome, StorageError> {
        self.put_payloads(select, version, |_, _| Ok(Some(payload.clone())))
    }

    /// Gives each selected point the payload that `new` returns. That is `None` if it would be too large, and the point then stays as it is.
    fn put_payloads(
        &mut self,
        select: &PointSelector,
        version: PointVersion,
        new: impl Fn(&Self, &PointId) -> Result<Option<LazyPayload<'a>>, StorageError>,
    ) -> Result<Outcome, StorageError> {
        let selected = self.select(select)?;
        let (mut changed, mut too_large) = (0, None);
        for id in selected.present {
            if !self.make_room()? {
                break;
            }
            self.take_turn();
            let Some(payload) = new(self, &id)? else {
                if too_large.is_none() {
                    // Nobody waits for the outcome of an entry that is replayed or restored.
                    let shard = self.state.store.shard();
                    tracing::warn!(%shard, entry = version, %id, "a point was not changed, because its payload would become too large");
                    too_large = Some(id);
                }
                self.end_turn_if_small();
                continue;
            };
            let payload = self.timed(payload, version)?;
            self.changed_bytes += payload.0.len();
            self.change(id, version).payload = Some(payload);
            changed += 1;
        }
        self.end_turn_if_small();
        Ok(match too_large {
            Some(id) => Outcome::too_large(id, changed),
            None => Outcome { missing: selected.missing, changed, refused: None },
        })
    }

    /// To be called before a stored point is read in order to change it.
    pub(super) fn take_turn(&mut self) {
        self.turn = self.turn.take().or_else(|| self.applier.turn_for_payloads());
    }

    /// Returns a turn for testing a stored payload, unless it has one already.
    pub(super) fn brief_turn(&self) -> Option<ApplyTurn> {
        self.turn.is_none().then(|| self.applier.turn_for_payloads()).flatten()
    }

    /// Lets other shards change payloads, unless the pending changes take much memory.
    pub(super) fn end_turn_if_small(&mut self) {
        const SMALL_BYTES_MAX: usize = 1 << 20;
        self.turn.take_if(|_| self.changed_bytes <= SMALL_BYTES_MAX);
    }
}
