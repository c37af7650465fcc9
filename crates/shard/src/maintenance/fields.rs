//! Builds payload indexes in the background.
//!
//! An index is registered under the writer's lock and receives every change from then on. The points stored before are
//! added in steps, in id order, each from a new view of the store. A step skips points whose version has changed since
//! they were read, as the index already has their newer payload.

use std::collections::BTreeSet;

use quiver_model::field_index::FieldIndexKind;
use quiver_model::{Payload, PointId};
use quiver_payload::index::FieldValues;
use quiver_storage::StorageError;

use super::Maintenance;
use crate::state::field_set::BuildStep;

/// Points added to an index per step, under the write lock.
const BUILD_POINTS_MAX: usize = 128;

/// Adding this many points to an automatic index takes about as long as linking one vector, which is the unit of index work. If each
/// point counted as a unit, a backlog in the graph would delay the index by seconds, while requests keep scanning.
const AUTOMATIC_POINTS_PER_UNIT: usize = 64;

impl Maintenance {
    pub(super) fn start_automatic_index(&self) {
        // If a write holds the lock, it wakes the index threads again when it ends.
        if self.state.is_automatic_index_due()
            && let Some(_writer) = self.applier.try_hold_changes()
        {
            self.state.register_automatic_index();
        }
    }

    /// Builds an index that is due, if the log is being replayed. The writes by filter in it may have had such an index when they
    /// were first applied, and each would now scan the shard.
    pub(crate) fn build_automatic_index_for_replay(&self) {
        if self
            .state
            .settings
            .load()
            .automation
            .as_ref()
            .is_some_and(|automation| automation.wake_index_threads.is_none())
        {
            self.start_automatic_index();
            if self.state.fields.read().builds().any(|step| step.is_automatic) {
                self.build_fields(usize::MAX);
            }
        }
    }

    /// Adds about `budget` points to indexes that are being built. Returns how many were added; 0 means that there is
    /// nothing to do, or that another thread does it.
    pub(super) fn build_fields(&self, budget: usize) -> usize {
        let Some(_builder) = self.field_builder.try_lock() else { return 0 };
        let mut done = 0;
        while done < budget {
            let Some(step) = self.state.fields.read().builds().next() else { break };
            match self.build_step(&step) {
                Ok(points) if step.is_automatic => done += (points / AUTOMATIC_POINTS_PER_UNIT).max(1),
                Ok(points) => done += points.max(1),
                Err(_) if self.state.fields.write().drop_automatic(&step.spec) => {}
                // The next step tries again; reads and writes report errors of the store.
                Err(_) => break,
            }
        }
        done
    }

    /// The number of added points.
    fn build_step(&self, step: &BuildStep) -> Result<usize, StorageError> {
        let is_expiry = matches!(step.spec.kind, FieldIndexKind::Expiry(_));
        let keys = (!is_expiry).then(|| BTreeSet::from([step.spec.path.first.as_str()]));
        let view = self.state.store.view();
        let is_new = |id: &PointId| Some(id) > step.last.as_ref();
        let mut selected: Vec<(PointId, u64, FieldValues)> = Vec::new();
        let mut payloads = view.iter_partial_payloads(step.last.clone(), keys.as_ref()).peekable();
        // One more, as the first may be the last of the previous step.
        for head in view.iter_heads(step.last.clone()).take(BUILD_POINTS_MAX + 1) {
            let (id, head) = head?;
            let mut payload = Payload::default();
            // Both iterators are in id order, and stay in step also where damage has left one without the other.
            while let Some(next) = payloads.next_if(|next| !matches!(next, Ok((of, _)) if *of > id)) {
                let (of, stored) = next?;
                if of == id {
                    payload = stored;
                }
            }
            if is_new(&id) {
                selected.push((id, head.version, step.spec.select(&payload)));
            }
        }
        let last = selected.last().map(|(id, _, _)| id.clone());
        let count = selected.len();
        let mut fields = self.state.fields.write();
        let Some(last) = last else {
            let replaced = fields.finish_build(&step.spec);
            drop(fields);
            drop(replaced);
            return Ok(0);
        };
        let ids = self.state.ids.read();
        let current = selected.into_iter().filter_map(|(id, version, values)| {
            let location = ids.get(&id).filter(|location| location.version == version)?;
            Some((location.slot, values))
        });
        let stored = current.collect();
        drop(ids);
        fields.build(&step.spec, stored, Some(last));
        Ok(count)
    }

    #[cfg(any(test, feature = "testing"))]
    pub(crate) fn hold_field_building(&self) -> parking_lot::MutexGuard<'_, ()> {
        self.field_builder.lock()
    }
}
