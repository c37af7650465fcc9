//! Checks that the store is readable and that the indexes agree with it.

use std::collections::BTreeMap;

use quiver_model::{NamedVectors, PointId, Slot, VectorName};
use quiver_payload::index::Signature;
use quiver_storage::StorageError;

use super::Maintenance;
use crate::state::with_scratch;

/// The result of [`Shard::heal`](crate::Shard::heal).
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Healed {
    /// The names of the vectors whose indexes had unreachable points, and the numbers of these.
    pub counts: Vec<(VectorName, usize)>,
    /// Whether there is work for [`Shard::index_work`](crate::Shard::index_work) now.
    pub has_work: bool,
}

impl Maintenance {
    pub(crate) fn check_unread(&self) -> Result<(), StorageError> {
        let view = self.state.store.view().uncached();
        view.iter_payloads_as_json(None).try_for_each(|payload| payload.map(drop))?;
        view.iter_vectors(None).try_for_each(|vector| vector.map(drop))
    }

    pub(crate) fn validate(&self) -> Result<(), String> {
        let _writer = self.applier.hold_changes();
        let ids = self.state.ids.read();
        if ids.len() != self.state.slots.live_count() {
            return Err(format!("{} ids have {} live slots", ids.len(), self.state.slots.live_count()));
        }
        for (id, location) in ids.iter() {
            let of = self.state.slots.get(location.slot).map(|(id, _)| id);
            if !self.state.slots.is_live(location.slot) || of.as_ref() != Some(&id) {
                return Err(format!("slot {} of point {id} is {of:?}'s", location.slot.0));
            }
            let head = self.state.store.head(&id).map_err(|error| error.to_string())?;
            let want = (location.version, self.state.vectors_version(location.slot));
            if head.map(|head| (head.version, head.vectors_version)) != Some(want) {
                return Err(format!("the head of point {id} is {head:?}, in memory it is {want:?}"));
            }
        }
        let points: Vec<(PointId, Slot)> = ids.iter().map(|(id, location)| (id, location.slot)).collect();
        drop(ids);
        self.validate_columns(&points)?;
        for (stored, column) in self.state.columns.read().iter() {
            column.validate().map_err(|error| format!("the index of {stored:?} is broken: {error}"))?;
        }
        self.validate_fields()
    }

    pub(crate) fn heal(&self) -> Healed {
        let mut healed = Healed::default();
        for (name, (has_work, count)) in self.state.by_name(|column| with_scratch(|scratch| column.heal(scratch))) {
            healed.has_work |= has_work;
            healed.counts.extend((count > 0).then_some((name, count)));
        }
        healed
    }

    /// Checks that the columns hold what the store does.
    fn validate_columns(&self, points: &[(PointId, Slot)]) -> Result<(), String> {
        let pin = self.state.slots.pin();
        let (columns, metadata) = (self.state.columns.read(), self.state.metadata.load());
        let is_visible =
            |stored: &VectorName| metadata.dropped.is_current(stored) && !metadata.without_column.contains(stored);
        for (id, slot) in points {
            let mut stored = self.state.store.vectors(id).map_err(|error| error.to_string())?;
            stored.retain(|name, _| is_visible(name));
            let current = columns.iter().filter(|(name, _)| is_visible(name));
            let held: NamedVectors =
                current.filter_map(|(name, column)| Some((name.clone(), column.vector(&pin, *slot)?))).collect();
            if held != stored {
                return Err(format!("point {id} has {stored:?} stored and {held:?} in memory"));
            }
        }
        Ok(())
    }

    /// Checks that every known signature and every complete field index agrees with the stored payloads.
    fn validate_fields(&self) -> Result<(), String> {
        let fields = self.state.fields.read();
        let ids = self.state.ids.read();
        let slots: BTreeMap<Slot, PointId> = ids.iter().map(|(id, location)| (location.slot, id)).collect();
        if !fields.present().iter().eq(slots.keys().map(|slot| slot.0)) {
            return Err(format!("the field indexes know {:?} instead of {slots:?}", fields.present()));
        }
        for (slot, id) in slots.iter().filter(|(slot, _)| fields.signatures.get(**slot).is_known()) {
            let payload = self.state.store.payload(id).map_err(|error| error.to_string())?.unwrap_or_default();
            if fields.signatures.get(*slot) != Signature::of(&payload.to_json()) {
                return Err(format!("the signature of slot {} is not that of {payload:?}", slot.0));
            }
        }
        for index in fields.ready().chain(fields.automatic.complete()) {
            let path = &index.spec().path;
            for slot in (0..self.state.slots.bound() as u32).map(Slot) {
                let payload = match slots.get(&slot) {
                    Some(id) => self.state.store.payload(id).map_err(|error| error.to_string())?,
                    None => None,
                };
                if !index.holds(slot, payload.as_ref()) {
                    return Err(format!("the index of {path} is wrong about slot {} with {payload:?}", slot.0));
                }
            }
        }
        Ok(())
    }
}
