//! Builds payload indexes in the background.
//!
//! An index is registered under the writer's lock and receives every change from then on. The points stored before are
//! added in steps, in id order, each from a new view of the store. A step skips points whose version has changed since
//! they were read, as the index already has their newer payload.

use std::sync::atomic::Ordering;

use quiver_core::index::Stop;
use quiver_core::memory::Memory;
use quiver_model::PointId;
use quiver_model::payload::ResultPayload;
use quiver_payload::index::FieldValues;
use quiver_storage::StorageError;

use super::Maintenance;
use crate::read::stored_payload_bytes;
use crate::state::field_set::{BuildStep, Lack, make_room_for_entries};

/// The most points that one step adds to an index, under the write lock.
const BUILD_POINTS_MAX: usize = 128;

/// The cost of a unit of index work, which is the time to link one vector. Costs are rough nanoseconds. A byte costs one to read, and
/// another one if it is parsed.
const UNIT_COST: usize = 100_000;

/// A step ends with the point that brings its cost to this.
const STEP_COST_MAX: usize = 10 * UNIT_COST;

/// The cost of a point apart from its payload.
const POINT_COST: usize = 500;

/// The cost of adding one value or token to an index.
const ENTRY_COST: usize = 300;

impl Maintenance {
    pub(super) fn start_automatic_index(&self) {
        // If a write holds the lock, it wakes the index threads again when it ends.
        if self.state.is_automatic_index_due()
            && let Some(_writer) = self.applier.try_hold_changes()
        {
            self.state.register_automatic_index();
        }
    }

    /// Returns whether an index that was abandoned for lack of memory should be built again now.
    pub(super) fn is_retry_due(&self) -> bool {
        self.state.fields.try_read().is_some_and(|fields| fields.is_retry_due()) && self.has_memory_for_retry()
    }

    pub(super) fn retry_abandoned_index(&self) {
        if self.is_retry_due()
            && let Some(_writer) = self.applier.try_hold_changes()
        {
            self.state.fields.write().retry(&self.state.files);
        }
    }

    /// The index may never fit, so an attempt ends before the node would refuse writes because of it. Requests do not count,
    /// because they return their memory.
    fn has_memory_for_retry(&self) -> bool {
        let has_room = |memory: &Memory| {
            memory.used_bytes().saturating_sub(memory.budget().measured_bytes()) < memory.short_bytes() / 100 * 99
        };
        self.state.settings.load().memory.as_deref().is_none_or(has_room)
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

    /// Adds points to indexes that are being built, for about `budget` units of work. Returns how many units were done; 0 means that
    /// there is nothing to do, or that another thread does it.
    pub(super) fn build_fields(&self, budget: usize) -> usize {
        let Some(_builder) = self.field_builder.try_lock() else { return 0 };
        let (mut done, stop) = (0, Stop::of_thread());
        while done < budget && stop.poll().is_ok() {
            let Some(step) = self.state.fields.read().builds().next() else { break };
            if step.is_retry && !self.has_memory_for_retry() {
                self.state.fields.write().abandon(&step.spec, Lack::Memory);
                continue;
            }
            match self.build_step(&step, &stop) {
                Ok(cost) => done += cost.div_ceil(UNIT_COST).max(1),
                Err(_) if self.state.fields.write().drop_automatic(&step.spec) => {}
                // The next step tries again; reads and writes report errors of the store.
                Err(_) => break,
            }
        }
        done
    }

    /// Adds at least one point, or completes the index. Returns the cost.
    fn build_step(&self, step: &BuildStep, stop: &Stop) -> Result<usize, StorageError> {
        let keys = step.spec.payload_keys();
        let view = self.state.store.view();
        let is_new = |id: &PointId| Some(id) > step.last.as_ref();
        let heads = view.iter_heads(step.last.clone()).filter(|head| !matches!(head, Ok((id, _)) if !is_new(id)));
        let mut heads = heads.take(BUILD_POINTS_MAX).peekable();
        // The scan does not report the size of the keys that it skips, so the first payload stands for all of this step.
        let (first, stored_bytes) = match heads.peek() {
            Some(Ok((id, _))) => (Some(id.clone()), stored_payload_bytes(&self.state.store, id)?),
            _ => (step.last.clone(), 0),
        };
        let mut payloads = view.iter_partial_payloads(first, &keys).peekable();
        let (mut selected, mut cost) = (Vec::<(PointId, u64, FieldValues)>::new(), 0);
        for head in heads {
            let (id, head) = head?;
            let mut payload = ResultPayload::default();
            // Both iterators are in id order, and stay in step also where damage has left one without the other.
            while let Some(next) = payloads.next_if(|next| !matches!(next, Ok((of, _)) if *of > id)) {
                let (of, stored) = next?;
                if of == id {
                    payload = stored;
                    break;
                }
            }
            let values = step.spec.select_stored(&payload);
            cost += POINT_COST + stored_bytes + payload.memory_bytes() + ENTRY_COST * values.entry_count();
            selected.push((id, head.version, values));
            if cost >= STEP_COST_MAX || stop.poll().is_err() {
                break;
            }
        }
        if !step.is_automatic {
            // A restart would repeat this work, so it counts toward the next checkpoint.
            self.state.field_changes.fetch_add(selected.len() as u64, Ordering::AcqRel);
        }
        make_room_for_entries(&self.state.files, selected.iter().map(|(_, _, values)| values.entry_count()).sum());
        let last = selected.last().map(|(id, _, _)| id.clone());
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
        fields.build(&step.spec, stored, Some(last), &self.state.files);
        Ok(cost)
    }

    #[cfg(any(test, feature = "testing"))]
    pub(crate) fn hold_field_building(&self) -> parking_lot::MutexGuard<'_, ()> {
        self.field_builder.lock()
    }
}
