//! Applies changes: consecutive commands are written as one storage batch, then the memory is updated (`update`).
//!
//! An [`Edit`] holds the changes of these commands on top of the stored points, so that later commands see those of
//! earlier ones. Readers see nothing before the batch is written.
//!
//! An upsert passes [`Applier::apply`], [`Edit::apply_command`], [`Edit::upsert`], [`Edit::write`] and [`Edit::put_point`].
//!
//! What a command changes of stored points is written in parts if they are many or large, so that it takes no more memory than one
//! of them. The position comes with the last part: after a crash before that, the command is applied again, which completes it. A
//! point that was changed stays as it is then, since each is selected and changed by itself, and no change adds up. Earlier
//! commands could not be repeated after this one, so only the first of a batch is written in parts. How large the stored points are is
//! known only when they are read, so a batch of several commands [may be declined](IfLarge::Decline) instead.

mod guarded;
mod payloads;
mod resharded;

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use parking_lot::MutexGuard;
use quiver_core::index::Column;
use quiver_core::memory::{ApplyTurn, MemoryUse};
use quiver_model::ids::SlotRange;
use quiver_model::payload::TextEdit;
use quiver_model::point::vectors_bytes;
use quiver_model::write::{PointVectors, UpsertMode};
use quiver_model::{Filter, NamedVectors, PointId, PointOp, PointSelector, PointVersion, Slot, Vector, VectorName};
use quiver_paging::slots::{Pin, PointLocation};
use quiver_payload::filter::{CompiledFilter, TextFields, for_log, has_text_conditions, needs_vectors};
use quiver_payload::index::{FieldSpec, Signature};
use quiver_storage::{PointHead, ShardBatch, StorageError};

use super::turns::Needs;
use super::update::{MemoryUpdate, NewPayload};
use super::{Applier, BEFORE_PARTS, Entry};
use crate::change::{Change, LazyPoint, Upsert};
use crate::command::{Command, PART_BYTES_MAX, decode, split_guard};
use crate::lazy_payload::LazyPayload;
use crate::resharding::{ReshardingState, refused};
use crate::state::State;
use crate::state::dropped::Dropped;
use crate::state_entry::StateEntry;
use crate::{Guard, Outcome, PART_POINTS_MAX, ReadError, Refused, TextIndexes};

/// A point after the commands so far.
enum Pending<'a> {
    Deleted,
    Live(PendingPoint<'a>),
}

/// Fields that are `None` have not changed.
struct PendingPoint<'a> {
    version: PointVersion,
    vectors: Option<NamedVectors>,
    payload: Option<LazyPayload<'a>>,
}

/// What happens when the changes of a batch take too much memory.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum IfLarge {
    /// Its first command is written in parts.
    WriteParts,
    /// Nothing is written, and the caller applies each entry by itself.
    Decline,
}

impl Applier {
    /// Returns `None` if it has declined the batch.
    pub(crate) fn apply(
        &self,
        entries: &[Entry<'_>],
        (position, if_large): (&[u8], IfLarge),
        before_filter: &dyn Fn(),
    ) -> Result<Option<Vec<Outcome>>, StorageError> {
        let needs = Needs::of(entries);
        self.in_turn((MemoryUse::Commands, needs.command_bytes), || {
            // These may be held for long, and upserts of other shards should not wait for that.
            let (_applying, writer) = (self.applying.lock(), self.writer.lock());
            let apply = || self.apply_now(entries, (position, if_large), before_filter, writer);
            self.in_turn((MemoryUse::Points, needs.point_bytes), apply)
        })
    }

    fn apply_now<'a>(
        &'a self,
        entries: &[Entry<'a>],
        (position, if_large): (&[u8], IfLarge),
        before_filter: &'a dyn Fn(),
        writer: MutexGuard<'a, ()>,
    ) -> Result<Option<Vec<Outcome>>, StorageError> {
        let mut edit = Edit {
            applier: self,
            state: &self.state,
            before_filter,
            writer: Some(writer),
            texts: TextFields::default(),
            pending: BTreeMap::new(),
            changed_bytes: 0,
            turn: None,
            dropped: self.state.metadata.load().dropped.clone(),
            has_drops: false,
            resharding: self.state.metadata.load().resharding.clone(),
            within: Vec::new(),
            columns_match_store: self.state.columns_match_store(),
            if_large,
            is_first: true,
            guard: Guard::default(),
            expired: BTreeSet::new(),
        };
        let mut outcomes = Vec::with_capacity(entries.len());
        for entry in entries {
            if let Some(command) = entry.command {
                edit.is_first = outcomes.is_empty();
                outcomes.push(edit.apply_command(command, entry.index)?);
            }
            if edit.is_declined() {
                return Ok(None);
            }
        }
        edit.write(Some(position))?;
        if let Some(last) = entries.last() {
            self.state.applied_index.store(last.index, Ordering::Release);
        }
        Ok(Some(outcomes))
    }

    fn damaged_entry(&self, index: u64, what: &str) -> StorageError {
        StorageError::Damaged {
            path: PathBuf::from("raftdb"),
            what: format!("entry {index} of the log of shard {} cannot be decoded: {what}", self.state.store.shard()),
            advice: "Start a version that is at least as new as the one that wrote it",
        }
    }
}

/// The text indexes of an entry, for filters.
fn text_fields_of(texts: TextIndexes) -> TextFields {
    let spec = |(path, params)| Arc::new(FieldSpec::of_log(path, params));
    TextFields::new(texts.into_iter().map(spec))
}

struct Edit<'a> {
    applier: &'a Applier,
    state: &'a State,
    /// It is called without `writer`, before a filter on payloads selects points.
    before_filter: &'a dyn Fn(),
    /// `None` only while points are chosen.
    writer: Option<MutexGuard<'a, ()>>,
    /// The text indexes of the current entry, which its full-text conditions use. Those of the shard do not depend on
    /// its log: they may differ between replicas, or when the entry is applied again.
    texts: TextFields,
    /// Ordered, so that equal logs write equal batches.
    pending: BTreeMap<PointId, Pending<'a>>,
    /// About how much memory the payloads and vectors of changed points take there. Those that an upsert brings are not counted.
    changed_bytes: usize,
    /// It is held while stored points are changed, and until they are written if they are large.
    turn: Option<ApplyTurn>,
    /// As of the entries applied so far.
    dropped: Dropped,
    /// Whether these entries have changed `dropped`.
    has_drops: bool,
    /// As of the entries applied so far.
    resharding: ReshardingState,
    /// The filter of the current command selects only points that are in all these ranges.
    within: Vec<SlotRange>,
    /// As [`State::columns_match_store`]. Otherwise vectors are read from the store, so that the result depends only on
    /// the log.
    columns_match_store: bool,
    if_large: IfLarge,
    /// Whether the current command is the first one.
    is_first: bool,
    /// That of the current command.
    guard: Guard,
    /// Points that the current command names and that have expired. They count as absent.
    expired: BTreeSet<PointId>,
}

impl<'a> Edit<'a> {
    /// Decodes the command of the entry at `index` and adds its changes to the pending ones.
    fn apply_command(&mut self, command: &'a [u8], index: u64) -> Result<Outcome, StorageError> {
        let applier = self.applier;
        let damaged = |what: String| applier.damaged_entry(index, &what);
        let (guard, command) = split_guard(command).map_err(damaged)?;
        self.guard = guard.unwrap_or_default();
        match decode(command).map_err(damaged)? {
            Command::Points(change, within, texts) => {
                (self.within, self.texts) = (within, text_fields_of(texts));
                self.unless_refused(|edit| match change {
                    Change::Upsert(upsert) => edit.upsert(upsert, index),
                    Change::Other(op, payload) => edit.apply(op, &payload, index),
                })
            }
            Command::Resharding(command) => Ok(self.apply_resharding(command)),
            Command::CopyBatch(source, token, copy_batch) => self.copy_batch(source, token, copy_batch, index),
            Command::Dropped(counts) => {
                for (name, count) in counts {
                    let is_new = self.dropped.raise(&name, count);
                    self.record_drops(is_new);
                }
                Ok(Outcome::default())
            }
        }
    }

    /// To be called after every entry that may have changed `dropped`.
    fn record_drops(&mut self, is_new: bool) {
        self.has_drops |= is_new;
        self.columns_match_store &= !is_new;
    }

    /// Removes vectors that were dropped before this entry.
    fn remove_dropped(&mut self, vectors: &mut NamedVectors) {
        for stored in vectors.keys() {
            let is_new = self.dropped.observe(stored);
            self.record_drops(is_new);
        }
        self.keep_live(vectors);
    }

    fn keep_live(&self, vectors: &mut NamedVectors) {
        vectors.retain(|stored, _| self.dropped.is_live(stored));
    }

    /// Runs `change`, unless the shard is fenced or the precondition of the current command does not hold.
    fn unless_refused(
        &mut self,
        change: impl FnOnce(&mut Self) -> Result<Outcome, StorageError>,
    ) -> Result<Outcome, StorageError> {
        if self.resharding.fenced.is_some() {
            return Ok(refused(Refused::Fenced));
        }
        if let Some(only_if) = &self.guard.only_if
            && !self.holds(only_if)?
        {
            return Ok(refused(Refused::Precondition));
        }
        let outcome = change(self);
        self.expired.clear();
        outcome
    }

    /// Gives an existing point these vectors.
    fn put_vectors(&mut self, id: PointId, vectors: NamedVectors, version: PointVersion) -> Result<(), StorageError> {
        let payload = self.guard.written_at().map(|_| self.timed(self.payload(&id)?, version)).transpose()?;
        self.changed_bytes += vectors_bytes(&vectors) + payload.as_ref().map_or(0, |payload| payload.0.len());
        let point = self.change(id, version);
        point.vectors = Some(vectors);
        point.payload = payload.or(point.payload.take());
        Ok(())
    }

    /// The version after the commands so far.
    fn version(&self, id: &PointId) -> Option<PointVersion> {
        match self.pending.get(id) {
            Some(Pending::Live(point)) => Some(point.version),
            Some(Pending::Deleted) => None,
            None => self.state.location_of(id).map(|location| location.version),
        }
    }

    /// Applies a [`Change::Other`].
    fn apply(
        &mut self,
        mut op: PointOp,
        payload: &LazyPayload<'a>,
        version: PointVersion,
    ) -> Result<Outcome, StorageError> {
        // A delete also removes expired points.
        if !matches!(op, PointOp::Delete { .. }) {
            self.leave_out_expired(&mut op)?;
        }
        match op {
            PointOp::Upsert { .. } => unreachable!("it is decoded as `Change::Upsert`"),
            PointOp::Delete { select } => {
                let Selected { present, missing } = self.select(&select)?;
                let changed = present.len() as u64;
                for id in present.into_iter().chain(self.state.lost_among(&missing)) {
                    if !self.make_room()? {
                        break;
                    }
                    self.pending.insert(id, Pending::Deleted);
                }
                Ok(Outcome { changed, ..Outcome::default() })
            }
            PointOp::UpdateVectors { points, update_filter } => {
                self.update_vectors(points, update_filter.as_ref(), version)
            }
            PointOp::DeleteVectors { select, names } => self.delete_vectors(&select, &names, version),
            PointOp::SetPayload { select, key, .. } => {
                let edit = TextEdit::merge(key.as_ref(), &payload.0);
                let edit = edit.map_err(|error| self.applier.damaged_entry(version, &error.to_string()))?;
                self.edit_payloads(&select, version, &edit)
            }
            PointOp::OverwritePayload { select, key: None, .. } | PointOp::ClearPayload { select } => {
                self.replace_payloads(&select, version, payload)
            }
            PointOp::OverwritePayload { select, key: Some(path), .. } => {
                self.edit_payloads(&select, version, &TextEdit::replace(&path, &payload.0))
            }
            PointOp::DeletePayload { select, keys } => self.edit_payloads(&select, version, &TextEdit::remove(&keys)),
        }
    }

    fn upsert(&mut self, upsert: Upsert<'a>, version: PointVersion) -> Result<Outcome, StorageError> {
        let Upsert { points, mode, update_filter } = upsert;
        // An unconditional upsert has the same result whether or not the old point has expired.
        if mode != UpsertMode::Upsert || update_filter.is_some() {
            self.note_expired(points.iter().map(|point| &point.id))?;
        }
        let texts = self.texts.clone();
        let condition = update_filter.as_ref().map(|filter| CompiledFilter::with_texts(filter, &texts));
        let mut outcome = Outcome::default();
        for point in points {
            let may_write = match (self.exists(&point.id), mode) {
                (true, UpsertMode::InsertOnly) | (false, UpsertMode::UpdateOnly) => false,
                (true, _) => match &condition {
                    Some(condition) => self.matches(condition, &point.id)?,
                    None => true,
                },
                (false, _) => true,
            };
            if may_write {
                let LazyPoint { id, mut vectors, payload } = point;
                let payload = self.timed(payload, version)?;
                self.remove_dropped(&mut vectors);
                let pending = PendingPoint { version, vectors: Some(vectors), payload: Some(payload) };
                self.pending.insert(id, Pending::Live(pending));
                outcome.changed += 1;
            }
        }
        Ok(outcome)
    }

    fn update_vectors(
        &mut self,
        points: Vec<PointVectors>,
        update_filter: Option<&Filter>,
        version: PointVersion,
    ) -> Result<Outcome, StorageError> {
        let texts = self.texts.clone();
        let condition = update_filter.map(|filter| CompiledFilter::with_texts(filter, &texts));
        let mut outcome = Outcome::default();
        for PointVectors { id, mut vectors } in points {
            if !self.make_room()? {
                break;
            }
            if !self.exists(&id) {
                outcome.missing.push(id);
                continue;
            }
            if let Some(condition) = &condition
                && !self.matches(condition, &id)?
            {
                continue;
            }
            self.remove_dropped(&mut vectors);
            self.take_turn();
            let mut merged = self.vectors(&id)?;
            merged.extend(vectors);
            self.put_vectors(id, merged, version)?;
            self.end_turn_if_small();
            outcome.changed += 1;
        }
        Ok(outcome)
    }

    fn delete_vectors(
        &mut self,
        select: &PointSelector,
        names: &[VectorName],
        version: PointVersion,
    ) -> Result<Outcome, StorageError> {
        let selected = self.select(select)?;
        let mut changed = 0;
        for id in selected.present {
            if !self.make_room()? {
                break;
            }
            self.take_turn();
            let mut vectors = self.vectors(&id)?;
            let before = vectors.len();
            vectors.retain(|name, _| !names.contains(name));
            if vectors.len() != before {
                self.put_vectors(id, vectors, version)?;
                changed += 1;
            }
            self.end_turn_if_small();
        }
        Ok(Outcome { missing: selected.missing, changed, refused: None })
    }

    /// The pending state of an existing point, for a change at `version`.
    fn change(&mut self, id: PointId, version: PointVersion) -> &mut PendingPoint<'a> {
        let fresh = || Pending::Live(PendingPoint { version, vectors: None, payload: None });
        let pending = self.pending.entry(id).or_insert_with(fresh);
        if matches!(pending, Pending::Deleted) {
            *pending = fresh();
        }
        match pending {
            Pending::Live(point) => {
                point.version = version;
                point
            }
            Pending::Deleted => unreachable!("replaced by a live one above"),
        }
    }

    fn exists(&self, id: &PointId) -> bool {
        !self.expired.contains(id) && self.version(id).is_some()
    }

    /// The vectors after the commands so far. The point exists.
    fn vectors(&self, id: &PointId) -> Result<NamedVectors, StorageError> {
        let mut vectors = match self.pending.get(id) {
            Some(Pending::Live(PendingPoint { vectors: Some(vectors), .. })) => vectors.clone(),
            _ => self.state.store.vectors(id)?,
        };
        self.keep_live(&mut vectors);
        Ok(vectors)
    }

    /// Whether the point, which exists, has a vector with this name, as clients know it.
    fn has_vector(&self, id: &PointId, name: &str) -> Result<bool, StorageError> {
        let stored = self.dropped.stored_name(name);
        Ok(match self.pending.get(id) {
            Some(Pending::Live(PendingPoint { vectors: Some(vectors), .. })) => vectors.contains_key(&stored),
            _ if self.columns_match_store => self.state.has_vector(id, name),
            _ => self.state.store.vector(id, &stored)?.is_some(),
        })
    }

    fn matches(&self, condition: &CompiledFilter<'_>, id: &PointId) -> Result<bool, StorageError> {
        let _turn = condition.needs_payload().then(|| self.brief_turn());
        let payload = if condition.needs_payload() {
            self.payload(id)?.for_keys(condition.payload_keys())
        } else {
            Default::default()
        };
        let failed = Cell::new(None);
        let has_vector = |name: &str| {
            self.has_vector(id, name).unwrap_or_else(|error| {
                failed.set(Some(error));
                false
            })
        };
        let matches = condition.matches_stored(id, &payload, &has_vector);
        match failed.into_inner() {
            Some(error) => Err(error),
            None => Ok(matches),
        }
    }

    fn select(&mut self, select: &PointSelector) -> Result<Selected, StorageError> {
        match select {
            PointSelector::Ids(ids) => {
                // Duplicate ids count once.
                let mut seen = BTreeSet::new();
                let (present, missing) =
                    ids.iter().filter(|id| seen.insert(*id)).cloned().partition(|id| self.exists(id));
                Ok(Selected { present, missing })
            }
            PointSelector::Filter(filter) => {
                let mut present = self.choose(filter)?;
                present.retain(|id| self.within.iter().all(|range| range.owns(id)));
                Ok(Selected { present, missing: Vec::new() })
            }
        }
    }

    /// As [`Edit::matching`]. Without an index this takes minutes in a large shard, so who changes the settings need not wait: only
    /// other entries change ids and payloads. But which vectors a point seems to have may depend on the settings.
    fn choose(&mut self, filter: &Filter) -> Result<Vec<PointId>, StorageError> {
        if needs_vectors(filter) {
            return self.matching(filter);
        }
        self.writer = None;
        (self.before_filter)();
        let matching = self.matching(filter);
        self.writer = Some(self.applier.hold_changes());
        self.columns_match_store &= self.state.columns_match_store();
        matching
    }

    /// Matching ids, in id order: the effects of the log must not depend on the order of a hash map.
    fn matching(&self, filter: &Filter) -> Result<Vec<PointId>, StorageError> {
        let condition = CompiledFilter::with_texts(filter, &self.texts);
        if !self.columns_match_store && needs_vectors(filter) {
            return self.matching_one_by_one(&condition);
        }
        if !has_text_conditions(filter) {
            return self.matching_by_indexes(filter, &condition);
        }
        // The shard's own text indexes can be used if they are equivalent to those of the entry, give the filter the meaning that
        // it has in the log, and are not replaced meanwhile.
        let (texts, keys) = (self.state.text_fields(), condition.payload_keys());
        if texts.below(keys).is_equivalent(&self.texts.below(keys)) && for_log(filter, &texts).is_none() {
            let matching = self.matching_by_indexes(filter, &condition)?;
            if Arc::ptr_eq(&texts, &self.state.text_fields()) {
                return Ok(matching);
            }
        }
        self.matching_one_by_one(&condition)
    }

    /// As [`Edit::matching`], with the help of the shard's field indexes.
    fn matching_by_indexes(
        &self,
        filter: &Filter,
        condition: &CompiledFilter<'_>,
    ) -> Result<Vec<PointId>, StorageError> {
        let pin = self.state.slots.pin();
        let (stop, slots) = (&self.state.removal, &self.state.slots);
        let failed = |error: ReadError| match error {
            ReadError::Storage(error) => error,
            ReadError::Stopped => self.state.removal_error(),
            other => unreachable!("a filter needs no field index, but failed: {other}"),
        };
        // Points that these commands have changed are checked separately, below.
        let stored = self
            .applier
            .reader
            .evaluate_filter_pausing(&pin, filter, stop, self.applier.scan_turns())
            .map_err(failed)?;
        let stored = stored.iter().filter_map(|slot| slots.get(Slot(slot))).map(|(id, _)| id);
        let mut matching: BTreeSet<PointId> = stored.filter(|id| !self.pending.contains_key(id)).collect();
        for id in self.pending.keys() {
            if self.exists(id) && self.matches(condition, id)? {
                matching.insert(id.clone());
            }
        }
        Ok(matching.into_iter().collect())
    }

    /// As [`Edit::matching`], without columns and indexes.
    fn matching_one_by_one(&self, condition: &CompiledFilter<'_>) -> Result<Vec<PointId>, StorageError> {
        let stored = self.state.ids.read().ids();
        let ids: BTreeSet<PointId> = stored.into_iter().chain(self.pending.keys().cloned()).collect();
        let mut matching = Vec::new();
        for id in ids {
            self.state.check_kept()?;
            if self.exists(&id) && self.matches(condition, &id)? {
                matching.push(id);
            }
        }
        Ok(matching)
    }

    /// Returns the stored names of those of `vectors` that the point at `location` has bit for bit, and of those that it has beside them,
    /// dropped ones included. Equal numbers do not suffice: what is stored would depend on which entries are applied together.
    fn compare(
        &self,
        pin: &Pin<'_>,
        id: &PointId,
        location: PointLocation,
        vectors: &NamedVectors,
    ) -> Result<(Vec<VectorName>, Vec<VectorName>), StorageError> {
        let names_where = |is_same: &dyn Fn(&str, &Vector) -> bool| {
            vectors
                .iter()
                .filter(|(stored, vector)| is_same(stored, vector))
                .map(|(stored, _)| stored.clone())
                .collect()
        };
        if self.columns_match_store {
            let (columns, slot) = (self.state.columns.read(), location.slot);
            let same = names_where(&|stored, vector| {
                columns.get(stored).is_some_and(|column| column.holds(pin, slot, vector))
            });
            let others = columns.iter().filter(|(stored, column)| column.has(slot) && !vectors.contains_key(*stored));
            return Ok((same, others.map(|(stored, _)| stored.clone()).collect()));
        }
        let stored = self.state.store.vectors(id)?;
        let same = names_where(&|name, vector| stored.get(name).is_some_and(|stored| stored.is_same(vector)));
        Ok((same, stored.into_keys().filter(|name| !vectors.contains_key(name)).collect()))
    }

    fn is_declined(&self) -> bool {
        self.if_large == IfLarge::Decline && self.changed_bytes >= PART_BYTES_MAX
    }

    /// To be called before each change of a stored point. Returns false if the batch is declined, so that the command need not go on.
    fn make_room(&mut self) -> Result<bool, StorageError> {
        let is_full = self.pending.len() >= PART_POINTS_MAX || self.changed_bytes >= PART_BYTES_MAX;
        if self.if_large == IfLarge::WriteParts && self.is_first && is_full {
            self.write(None)?;
            self.state.check_kept()?;
            // Who changes the settings need not wait for all parts.
            self.writer.iter_mut().for_each(MutexGuard::bump);
            self.columns_match_store = self.state.columns_match_store();
        }
        Ok(!self.is_declined())
    }

    /// Writes the changes so far in one batch, then updates the memory. `None`: the command is not complete.
    fn write(&mut self, position: Option<&[u8]>) -> Result<(), StorageError> {
        self.end_turn_if_small();
        let (applier, state, pending) = (self.applier, self.state, std::mem::take(&mut self.pending));
        let (changed_bytes, turn) = (std::mem::take(&mut self.changed_bytes), self.turn.take());
        applier.check_slots(pending.values().filter(|point| matches!(point, Pending::Live(_))).count())?;
        let pin = state.slots.pin();
        let changed =
            if applier.tracked.lock().changed.is_some() { pending.keys().cloned().collect() } else { Vec::new() };
        let lost = state.metadata.load().lost.without(pending.keys());
        // No index can be added before the memory is updated, because that needs `writer`.
        let (ready, building) = state.fields.read().specs();
        let keys: BTreeSet<&str> = ready.iter().chain(&building).flat_map(|spec| spec.payload_keys()).collect();
        applier.load_vectors_of(pending.keys().filter_map(|id| Some(state.location_of(id)?.slot)));
        let mut batch = state.store.batch();
        let mut updates = Vec::with_capacity(pending.len());
        for (id, pending) in pending {
            let location = state.location_of(&id);
            match pending {
                Pending::Live(mut point) => {
                    updates.push((self.put_point(&mut batch, &pin, (id, location), &mut point)?, point.payload))
                }
                Pending::Deleted => {
                    if let Some(location) = location {
                        match self.indexed_vectors(&pin, location.slot) {
                            Some(vectors) => batch.delete_known_point(&id, &vectors),
                            None => batch.delete_point(&id)?,
                        }
                        updates.push((MemoryUpdate::Remove { id, slot: location.slot }, None));
                    }
                }
            }
        }
        if self.has_drops {
            self.dropped.put(&mut batch);
        }
        let resharding_changed = state.metadata.load().resharding != self.resharding;
        if resharding_changed {
            self.resharding.put(&mut batch);
        }
        if let Some(lost) = &lost {
            lost.put(&mut batch);
        }
        match position {
            Some(position) => batch.set_position(position),
            None => batch.put_entry(BEFORE_PARTS, &state.store.position()?.unwrap_or_default()),
        }
        let changing = (!updates.is_empty()).then(|| state.change_clock.begin());
        state.store.commit(batch)?;
        // Payloads are parsed only when their turn comes, because they take far more memory than their texts.
        applier.update_memory(updates.into_iter().map(|(update, text)| update.with_values(text, &keys)))?;
        drop(changing);
        if self.has_drops {
            applier.update_dropped(&self.dropped);
        }
        if let Some(tracked) = &mut applier.tracked.lock().changed {
            tracked.extend(changed);
        }
        if resharding_changed {
            state.metadata.update(|metadata| metadata.resharding.clone_from(&self.resharding));
        }
        if let Some(lost) = lost {
            state.metadata.update(|metadata| metadata.lost.clone_from(&lost));
        }
        turn.map_or(Ok(()), |turn| applier.end_turn(turn, changed_bytes))
    }

    /// Returns the names and sizes of a slot's vectors, unless the store may have others for its point. It reads none from the disk.
    fn indexed_vectors(&self, pin: &Pin<'_>, slot: Slot) -> Option<Vec<(VectorName, usize)>> {
        // Dropped vectors have no column, but stay in the store until they are swept.
        if !self.columns_match_store || self.dropped != Dropped::default() || self.state.store.has_damage() {
            return None;
        }
        let columns = self.state.columns.read();
        let bytes = |column: &Column| match column.dense() {
            Some(index) => index.has(slot).then(|| index.params().dim * size_of::<f32>()),
            None if let Column::Multi(index) = column => index.vector_len(pin, slot).map(|len| len * size_of::<f32>()),
            None => column.vector(pin, slot).map(|vector| vectors_bytes(&[(String::new(), vector)].into())),
        };
        Some(columns.iter().filter_map(|(stored, column)| Some((stored.clone(), bytes(column)?))).collect())
    }

    /// Adds a changed point to `batch`. `location`: where it was before. Returns what changes in memory.
    fn put_point(
        &self,
        batch: &mut ShardBatch,
        pin: &Pin<'_>,
        (id, location): (PointId, Option<PointLocation>),
        point: &mut PendingPoint<'_>,
    ) -> Result<MemoryUpdate, StorageError> {
        let (version, mut vectors) = (point.version, point.vectors.take());
        let payload = point.payload.as_ref().map(|LazyPayload(json)| {
            batch.put_payload_json(&id, json);
            NewPayload { signature: Signature::of(json), parsed: None }
        });
        // A later entry may have dropped some of them.
        vectors.iter_mut().for_each(|vectors| self.keep_live(vectors));
        let (unchanged, removed) = match (location, &vectors) {
            (Some(location), Some(new)) => self.compare(pin, &id, location, new)?,
            _ => (Vec::new(), Vec::new()),
        };
        removed.iter().for_each(|stored| batch.delete_vector(&id, stored));
        Ok(match (vectors, location) {
            // They keep their slot and their links in the graph, also if others are removed.
            (vectors, Some(location)) if vectors.as_ref().is_none_or(|vectors| vectors.len() == unchanged.len()) => {
                if let Some(vectors) = vectors.filter(|_| self.state.store.has_damage()) {
                    // They are equal to those in memory. The disk may have damaged them.
                    batch.put_vectors(&id, &vectors);
                }
                let vectors_version = self.state.vectors_version(location.slot);
                batch.put_head(&id, &PointHead { version, vectors_version });
                MemoryUpdate::KeepVectors { id, location: PointLocation { version, ..location }, removed, payload }
            }
            (vectors, location) => {
                let (vectors, old) = (vectors.unwrap_or_default(), location.map(|at| at.slot));
                batch.put_head(&id, &PointHead { version, vectors_version: version });
                let is_stored = |stored: &VectorName| unchanged.contains(stored) && !self.state.store.has_damage();
                for (stored, vector) in vectors.iter().filter(|(stored, _)| !is_stored(stored)) {
                    batch.put_vector(&id, stored, vector);
                }
                MemoryUpdate::Put { id, version, vectors_version: version, vectors, unchanged, payload, old }
            }
        })
    }
}

/// The ids of an operation, by whether the shard has them.
struct Selected {
    present: Vec<PointId>,
    missing: Vec<PointId>,
}
