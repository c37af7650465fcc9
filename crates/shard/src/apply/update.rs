//! Updates the memory of a shard after a batch of changes was written: slots, vectors, ids and field indexes.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use quiver_model::payload::ResultPayload;
use quiver_model::point::vectors_bytes;
use quiver_model::{NamedVectors, PointId, PointVersion, Slot, VectorName};
use quiver_paging::slots::{PointLocation, SLOT_COUNT_MAX};
use quiver_payload::index::{FieldSpec, FieldValues, Signature};
use quiver_storage::StorageError;

use super::Applier;
use crate::lazy_payload::LazyPayload;
use crate::state::dropped::Dropped;
use crate::state::field_set::{FieldChange, make_room_for_entries};
use crate::state::with_scratch;

/// The most points whose IDs and field values are changed under one lock. They are fewer if their new values reach the number of bytes.
const UPDATE_POINTS_MAX: usize = 1_024;
const UPDATE_BYTES_MAX: usize = 1 << 20;
/// The vectors of points that move to other slots are read until they have this size.
const MOVED_BYTES_MAX: usize = 8 << 20;

/// What the memory needs of a payload that has changed.
pub(super) struct NewPayload {
    pub(super) signature: Signature,
    /// It has the keys that the field indexes read, and is `None` if the shard has no such index.
    pub(super) parsed: Option<ResultPayload>,
}

/// A changed point, after its new vectors, if any, were stored in a slot.
struct SlotChange {
    id: PointId,
    /// The previous slot; that of `new` if the vectors have not changed.
    old: Option<Slot>,
    /// The current location, unless the point was deleted.
    new: Option<PointLocation>,
    payload: Option<NewPayload>,
}

/// An update of the memory after a batch is written. Payloads are `None` if they have not changed.
pub(super) enum MemoryUpdate {
    Remove {
        id: PointId,
        slot: Slot,
    },
    KeepVectors {
        id: PointId,
        location: PointLocation,
        /// Stored names of vectors that the point no longer has.
        removed: Vec<VectorName>,
        payload: Option<NewPayload>,
    },
    Put {
        id: PointId,
        version: PointVersion,
        vectors_version: PointVersion,
        vectors: NamedVectors,
        /// The stored names of those vectors that the old slot has too, bit for bit.
        unchanged: Vec<VectorName>,
        payload: Option<NewPayload>,
        old: Option<Slot>,
    },
}

impl MemoryUpdate {
    /// Adds the values of these indexed keys from the text of the new payload.
    pub(super) fn with_values(mut self, text: Option<LazyPayload<'_>>, keys: &BTreeSet<&str>) -> MemoryUpdate {
        if let MemoryUpdate::KeepVectors { payload: Some(new), .. } | MemoryUpdate::Put { payload: Some(new), .. } =
            &mut self
        {
            new.parsed = text.filter(|_| !keys.is_empty()).map(|text| text.for_keys(keys));
        }
        self
    }

    /// Returns the size of the new values that field indexes may read.
    fn indexed_bytes(&self) -> usize {
        let (MemoryUpdate::KeepVectors { payload, .. } | MemoryUpdate::Put { payload, .. }) = self else { return 0 };
        payload.as_ref().and_then(|payload| payload.parsed.as_ref()).map_or(0, ResultPayload::memory_bytes)
    }
}

impl Applier {
    /// Stores the vectors of these points anew, as they are in the store: in other slots, as searches may read the old ones.
    pub(crate) fn restore_vectors(&self, ids: &[PointId]) -> Result<(), StorageError> {
        let _writer = self.writer.lock();
        self.check_slots(ids.len())?;
        let dropped = self.state.metadata.load().dropped.clone();
        let mut updates = Vec::with_capacity(ids.len());
        for id in ids {
            let Some(PointLocation { slot, version }) = self.state.location_of(id) else { continue };
            let mut vectors = self.state.store.vectors(id)?;
            vectors.retain(|stored, _| dropped.is_live(stored));
            let (vectors_version, old) = (self.state.vectors_version(slot), Some(slot));
            let (id, unchanged) = (id.clone(), Vec::new());
            updates.push(MemoryUpdate::Put { id, version, vectors_version, vectors, unchanged, payload: None, old });
        }
        let _changing = self.state.change_clock.begin();
        self.update_memory(updates)
    }

    /// Updates the memory after a batch, some points at a time: searches wait for these only.
    pub(super) fn update_memory(&self, updates: impl IntoIterator<Item = MemoryUpdate>) -> Result<(), StorageError> {
        let (mut some, mut bytes) = (Vec::new(), 0);
        // Each index gets a selection of each point, even if that is empty.
        let point_bytes = self.state.fields.read().index_count() * size_of::<FieldValues>();
        for update in updates {
            bytes += point_bytes + update.indexed_bytes();
            some.push(update);
            if some.len() >= UPDATE_POINTS_MAX || bytes >= UPDATE_BYTES_MAX {
                self.update_some(some.drain(..))?;
                bytes = 0;
            }
        }
        if some.is_empty() { Ok(()) } else { self.update_some(some.into_iter()) }
    }

    /// First new slots become live, then ids and field indexes change together, then old slots are retired. A search may find both
    /// slots of a point (it keeps one hit per id) but never neither.
    fn update_some(&self, updates: impl Iterator<Item = MemoryUpdate>) -> Result<(), StorageError> {
        let (ready, building) = self.state.fields.read().specs();
        let slot_changes: Vec<SlotChange> = updates.map(|update| self.store_vectors(update)).collect();
        let mut changes: Vec<FieldChange> =
            slot_changes.iter().map(|change| self.field_change(change, &ready, false)).collect::<Result<_, _>>()?;
        // An index that is being built may not have the point yet, so it needs the values even if only the slot
        // changes.
        let mut later_changes: Vec<FieldChange> =
            slot_changes.iter().map(|change| self.field_change(change, &building, true)).collect::<Result<_, _>>()?;
        {
            let entry_count = changes.iter().chain(&later_changes).map(FieldChange::entry_count).sum();
            let _turn = self.turn_for_entries(entry_count);
            make_room_for_entries(&self.state.files, entry_count);
            let mut fields = self.state.fields.write();
            let mut ids = self.state.ids.write();
            for SlotChange { id, old, new, payload } in &slot_changes {
                let old_slot = old.filter(|old| new.is_none_or(|new| new.slot != *old));
                fields.move_point(old_slot, new.map(|location| location.slot));
                match new {
                    Some(location) => {
                        ids.insert(*location);
                        fields.id_ranges.add(location.slot, id);
                        let kept = || old.map(|old| fields.signatures.get(old)).unwrap_or_default();
                        let signature = payload.as_ref().map_or_else(kept, |payload| payload.signature);
                        fields.signatures.set(location.slot, signature);
                    }
                    None => ids.remove(id),
                }
                if let (Some(old), Some(new)) = (old, new) {
                    self.state.replaced.push(id.clone(), new.slot != *old);
                }
            }
            fields.change(&ready, &mut changes, &self.state.files);
            self.state.field_changes.fetch_add(
                if fields.ready().next().is_none() { 0 } else { slot_changes.len() as u64 },
                Ordering::AcqRel,
            );
            fields.change(&building, &mut later_changes, &self.state.files);
        }
        for SlotChange { old, new, .. } in slot_changes {
            if let Some(old) = old
                && new.is_none_or(|new| new.slot != old)
            {
                self.retire(old);
            }
        }
        Ok(())
    }

    /// Stores the new vectors of an update, so that searches find them, and removes single ones.
    fn store_vectors(&self, update: MemoryUpdate) -> SlotChange {
        match update {
            MemoryUpdate::Remove { id, slot } => SlotChange { id, old: Some(slot), new: None, payload: None },
            MemoryUpdate::KeepVectors { id, location, removed, payload } => {
                let columns = self.state.columns.read();
                for column in removed.iter().filter_map(|stored| columns.get(stored)) {
                    column.remove(location.slot);
                }
                SlotChange { id, old: Some(location.slot), new: Some(location), payload }
            }
            MemoryUpdate::Put { id, version, vectors_version, vectors, unchanged, payload, old } => {
                let source = |stored: &VectorName| old.filter(|_| unchanged.contains(stored));
                let slot = self.put_vectors(id.clone(), vectors_version, &vectors, source);
                SlotChange { id, old, new: Some(PointLocation { slot, version }), payload }
            }
        }
    }

    /// The change for the indexes with these `specs`. `always_selects`: with values, even if the payload has not
    /// changed.
    fn field_change(
        &self,
        change: &SlotChange,
        specs: &[Arc<FieldSpec>],
        always_selects: bool,
    ) -> Result<FieldChange, StorageError> {
        let select = |payload: &ResultPayload, slot: Slot, old: Option<Slot>| FieldChange::Put {
            slot,
            old: old.filter(|old| *old != slot),
            values: specs.iter().map(|spec| Some(spec.select_stored(payload))).collect(),
        };
        Ok(match (change.old, change.new, change.payload.as_ref().and_then(|payload| payload.parsed.as_ref())) {
            _ if specs.is_empty() => FieldChange::None,
            (Some(old), None, _) => FieldChange::Remove(old),
            (None, None, _) => FieldChange::None,
            (old, Some(new), Some(payload)) => select(payload, new.slot, old),
            (old, Some(new), None) if always_selects || old.is_none() => {
                let keys = specs.iter().flat_map(|spec| spec.payload_keys()).collect();
                select(&self.state.store.partial_payload(&change.id, &keys)?, new.slot, old)
            }
            (Some(old), Some(new), None) if old != new.slot => FieldChange::Move { from: old, to: new.slot },
            _ => FieldChange::None,
        })
    }

    /// Updates the memory after a batch that has changed the dropped vectors.
    pub(super) fn update_dropped(&self, dropped: &Dropped) {
        // The removal is restarted first, so that it never appears to be complete for the new list.
        let mut sweep = self.state.sweep.lock();
        sweep.restart();
        self.state.metadata.update(|metadata| {
            metadata.without_column.retain(|stored| dropped.is_live(stored));
            metadata.dropped.clone_from(dropped);
        });
    }

    /// Fails if a batch could need more slots than there are, or more room for the texts of ids. To be called before it is written.
    /// Leaders refuse new points long before (see `capacity`).
    pub(super) fn check_slots(&self, point_count: usize) -> Result<(), StorageError> {
        let missing = (self.state.slots.bound() + point_count).saturating_sub(SLOT_COUNT_MAX as usize);
        let lacks_texts = point_count > 0 && self.capacity.is_exhausted(self.state.slots.text_fill());
        if (missing > 0 && missing > self.state.slots.free_count()) || lacks_texts {
            return Err(StorageError::Failed {
                path: self.state.files.folder.clone(),
                what: format!("shard {} has no slots left for {point_count} more points", self.state.store.shard()),
            });
        }
        Ok(())
    }

    /// Stores a point's vectors in a new slot. There is a free one (see [`Applier::check_slots`]). `source` returns the slot that
    /// already has a vector, whose place in the index the new slot then takes.
    fn put_vectors(
        &self,
        id: PointId,
        vectors_version: PointVersion,
        vectors: &NamedVectors,
        source: impl Fn(&VectorName) -> Option<Slot>,
    ) -> Slot {
        let Ok(slot) = self.state.slots.allocate(id, vectors_version) else {
            unreachable!("the batch was refused if there were not enough slots")
        };
        let columns = self.state.columns.read();
        for (stored, vector) in vectors {
            match columns.get(stored) {
                Some(column) if let Some(old) = source(stored) => {
                    with_scratch(|scratch| column.put_moved(scratch, (old, slot), vector));
                }
                Some(column) => column.put(slot, vector),
                // The settings do not have it yet or no longer.
                None if self.state.metadata.load().without_column.contains(stored) => {}
                None => self.state.metadata.update(|metadata| _ = metadata.without_column.insert(stored.clone())),
            }
        }
        slot
    }

    fn retire(&self, slot: Slot) {
        for column in self.state.columns.read().values() {
            column.remove(slot);
        }
        self.state.slots.retire(slot);
    }

    /// Gives other slots to the points of these, or of the first ones if their vectors are large. The caller holds `writer`.
    pub(crate) fn move_points(&self, slots: &[Slot]) -> Result<(), StorageError> {
        self.state.columns.read().values().for_each(|column| column.read_ahead(slots.iter().copied()));
        let (mut updates, mut bytes) = (Vec::new(), 0);
        for slot in slots {
            updates.extend(self.update_that_moves(*slot)?);
            if let Some(MemoryUpdate::Put { vectors, .. }) = updates.last() {
                bytes += vectors_bytes(vectors);
            }
            if bytes >= MOVED_BYTES_MAX {
                break;
            }
        }
        let _changing = self.state.change_clock.begin();
        self.update_memory(updates)
    }

    /// `None`: the slot has no point.
    fn update_that_moves(&self, slot: Slot) -> Result<Option<MemoryUpdate>, StorageError> {
        let Some((id, vectors_version)) = self.state.slots.get(slot) else { return Ok(None) };
        let Some(PointLocation { version, .. }) = self.state.location_of(&id).filter(|at| at.slot == slot) else {
            return Ok(None);
        };
        let (pin, mut vectors) = (self.state.slots.pin(), NamedVectors::new());
        for (stored, column) in self.state.columns.read().iter() {
            let vector = self.state.vector_at((stored, column), &pin, slot)?;
            vectors.extend(vector.map(|vector| (stored.clone(), vector)));
        }
        let unchanged = vectors.keys().cloned().collect();
        Ok(Some(MemoryUpdate::Put { id, version, vectors_version, vectors, unchanged, payload: None, old: Some(slot) }))
    }

    /// Loads the waiting vectors of these slots, which are about to change in the store.
    pub(super) fn load_vectors_of(&self, slots: impl Iterator<Item = Slot>) {
        let indexes = self.state.loading_indexes();
        if !indexes.is_empty() {
            let slots: Vec<Slot> = slots.collect();
            indexes.iter().for_each(|(_, index)| index.load_vectors(&slots));
        }
    }
}
