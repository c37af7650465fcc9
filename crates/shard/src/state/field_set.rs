//! The field indexes of a shard, which are changed and read together.
//!
//! Invariants:
//! - Under the set's lock, every point has exactly one slot in `present` and in each ready index, with the values of
//!   one version of its payload. Ids and slots of points change only under the write lock, so readers of the set see
//!   ids, slots and all indexes in a consistent state: a filter over several indexes never mixes two versions of a
//!   point.
//! - An index that is being built receives every change since it was registered; the builder adds the points stored
//!   before. It is not used before it is complete.
//! - An index that grows too large for its shard or for the memory is abandoned (see `capacity`): it is freed, and only its settings stay.
//!   If it is built again, it counts as abandoned until it is complete.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use arc_swap::ArcSwapOption;
use quiver_model::collection::Expiry;
use quiver_model::field_index::{FieldIndexKind, expiry_path};
use quiver_model::{Condition, Path, PointId, Slot};
use quiver_paging::pager::{IndexFiles, Placement};
use quiver_payload::filter::TextFields;
use quiver_payload::index::{FieldIndex, FieldSpec, FieldValues, Signatures};
use quiver_storage::StorageError;
use roaring::RoaringBitmap;

use super::automatic::AutomaticIndexes;
use super::capacity::{Capacity, Full};
use super::changed_slots::ChangedSlots;
use super::id_ranges::IdRanges;
use crate::ReadError;

/// A value or token takes about this much memory in an index, with the garbage that it leaves.
pub(crate) const BYTES_PER_ENTRY: usize = 128;

/// The settings of a field index.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FieldSettings {
    pub kind: FieldIndexKind,
    pub is_on_disk: bool,
}

impl FieldSettings {
    fn new_index(&self, path: &Path, files: &IndexFiles) -> FieldIndex {
        let spec = Arc::new(FieldSpec::new(path.clone(), self.kind.clone()));
        FieldIndex::new(spec, Placement::of_field(files, self.is_on_disk))
    }

    fn are_of(&self, index: &FieldIndex) -> bool {
        index.spec().kind == self.kind && index.is_on_disk() == self.is_on_disk
    }
}

/// In memory.
impl From<FieldIndexKind> for FieldSettings {
    fn from(kind: FieldIndexKind) -> FieldSettings {
        FieldSettings { kind, is_on_disk: false }
    }
}

/// See the module's documentation.
pub(crate) struct FieldSet {
    /// Slots that have a point.
    present: RoaringBitmap,
    pub(crate) id_ranges: IdRanges,
    pub(crate) signatures: Signatures,
    changed: ChangedSlots,
    ready: BTreeMap<Path, FieldIndex>,
    building: BTreeMap<Path, Building>,
    abandoned: BTreeMap<Path, Abandoned>,
    pub(crate) automatic: AutomaticIndexes,
    /// The ready and the abandoned text indexes; replaced when they change.
    texts: Arc<TextFields>,
    generation: u64,
    capacity: Capacity,
    /// A field whose index is full or abandoned, as of the last change.
    full: Arc<ArcSwapOption<Path>>,
}

/// What an index has run out of.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Lack {
    Rows,
    /// Another index may have caused this, and it may end.
    Memory,
}

/// What is left of an index that has grown too large.
pub(crate) struct Abandoned {
    spec: Arc<FieldSpec>,
    settings: FieldSettings,
    lack: Lack,
    /// It is not built again for this many seconds. The pause doubles with each attempt, because the index may never fit.
    pause_s: u32,
    waited_s: AtomicU32,
}

impl Abandoned {
    const PAUSE_MAX_S: u32 = 600;

    pub(crate) fn of(index: &FieldIndex, lack: Lack) -> Abandoned {
        if lack == Lack::Memory {
            tracing::error!(field = %index.spec().path, "abandoning a payload index, because there is no memory for it");
        }
        let settings = FieldSettings { kind: index.spec().kind.clone(), is_on_disk: index.is_on_disk() };
        Abandoned { spec: Arc::clone(index.spec()), settings, lack, pause_s: 1, waited_s: AtomicU32::new(0) }
    }
}

fn abandoned_error(path: &Path) -> ReadError {
    StorageError::Failed { path: "index".into(), what: Full::Field(path.clone()).to_string() }.into()
}

/// An index that does not have all points yet.
struct Building {
    index: FieldIndex,
    /// The builder has added the points up to this one.
    last: Option<PointId>,
}

/// The effect of a changed point on the indexes.
pub(crate) enum FieldChange {
    None,
    Remove(Slot),
    /// Only the slot has changed.
    Move {
        from: Slot,
        to: Slot,
    },
    /// Values for each spec of the change, at `slot`; `old` was the point's slot before.
    Put {
        slot: Slot,
        old: Option<Slot>,
        values: Vec<Option<FieldValues>>,
    },
}

impl FieldChange {
    /// Returns the number of values and tokens that it brings.
    pub(crate) fn entry_count(&self) -> usize {
        let FieldChange::Put { values, .. } = self else { return 0 };
        values.iter().flatten().map(FieldValues::entry_count).sum()
    }
}

/// Spills indexes to disk if the memory has no room for so many more values or tokens. Payload indexes cannot do that themselves,
/// because they are changed under a lock that searches need. The caller does not hold that lock.
pub(crate) fn make_room_for_entries(files: &IndexFiles, entry_count: usize) {
    /// Smaller changes are left to the periodic measurement.
    const ENTRIES_MIN: usize = 256;
    if let Some(spill) = files.spill.as_ref().filter(|_| entry_count >= ENTRIES_MIN) {
        spill.take(entry_count * BYTES_PER_ENTRY);
    }
}

/// Returns whether an index has to be abandoned instead of getting these values. Its bitmaps and its small arrays cannot be spilled, so one
/// log entry could otherwise get the process killed at every start. Points could not expire without their index, which therefore stays.
pub(crate) fn lacks_memory_for(files: &IndexFiles, spec: &FieldSpec, values: &FieldValues) -> bool {
    let bytes = values.entry_count() * BYTES_PER_ENTRY + values.text_bytes();
    let may_be_abandoned = bytes > 0 && !matches!(spec.kind, FieldIndexKind::Expiry(_));
    may_be_abandoned && files.spill.as_ref().is_some_and(|spill| spill.forbids_growth(bytes))
}

/// A step of building an index.
pub(crate) struct BuildStep {
    pub(crate) spec: Arc<FieldSpec>,
    /// The points after this one are next.
    pub(crate) last: Option<PointId>,
    pub(crate) is_automatic: bool,
    /// Whether the index was abandoned before.
    pub(crate) is_retry: bool,
}

impl FieldSet {
    /// A set in which no index is being built.
    pub(crate) fn new(
        present: RoaringBitmap,
        signatures: Signatures,
        mut ready: Vec<FieldIndex>,
        mut abandoned: Vec<Abandoned>,
        capacity: Capacity,
    ) -> FieldSet {
        let incomplete = ready.extract_if(.., |index| index.is_incomplete());
        abandoned.extend(incomplete.map(|index| Abandoned::of(&index, Lack::Memory)));
        let ready = ready.into_iter().map(|index| (index.spec().path.clone(), index)).collect();
        let abandoned = abandoned.into_iter().map(|one| (one.spec.path.clone(), one)).collect();
        let (id_ranges, changed, building, automatic, texts, full) = Default::default();
        let mut set = FieldSet {
            present,
            id_ranges,
            signatures,
            changed,
            ready,
            building,
            abandoned,
            automatic,
            texts,
            generation: 0,
            capacity,
            full,
        };
        set.update_texts();
        set.update_full();
        set
    }

    /// Has a field whose index is full or abandoned, from now on. It can be read without the lock of the set.
    pub(crate) fn full(&self) -> Arc<ArcSwapOption<Path>> {
        Arc::clone(&self.full)
    }

    /// Whether the collection has an index on this field, in any state.
    pub(crate) fn is_declared(&self, path: &Path) -> bool {
        self.ready.contains_key(path) || self.building.contains_key(path) || self.abandoned.contains_key(path)
    }

    pub(crate) fn is_abandoned(&self, path: &Path) -> bool {
        self.abandoned.contains_key(path)
    }

    /// Fails if the field has no complete index because that was abandoned.
    pub(crate) fn check_not_abandoned(&self, path: &Path) -> Result<(), ReadError> {
        if self.is_abandoned(path) && !self.ready.contains_key(path) {
            return Err(abandoned_error(path));
        }
        Ok(())
    }

    /// Returns an index that was abandoned for lack of memory, and whose pause is over. They are built one at a time.
    fn due_for_retry(&self) -> Option<&Abandoned> {
        let is_due = |one: &&Abandoned| one.lack == Lack::Memory && one.waited_s.load(Ordering::Relaxed) >= one.pause_s;
        self.abandoned.values().find(is_due).filter(|_| self.building.is_empty())
    }

    /// Tells the abandoned indexes that a second has passed.
    pub(crate) fn count_second(&self) {
        for one in self.abandoned.values() {
            one.waited_s.fetch_add(1, Ordering::Relaxed);
        }
    }

    pub(crate) fn is_retry_due(&self) -> bool {
        self.due_for_retry().is_some()
    }

    /// Registers an abandoned index again, if one is due. The caller holds `writer`.
    pub(crate) fn retry(&mut self, files: &IndexFiles) {
        let Some(Abandoned { spec, settings, .. }) = self.due_for_retry() else { return };
        let index = settings.new_index(&spec.path, files);
        self.building.insert(spec.path.clone(), Building { index, last: None });
    }

    /// Slots that have a point.
    pub(crate) fn present(&self) -> &RoaringBitmap {
        &self.present
    }

    pub(crate) fn changed(&self) -> &ChangedSlots {
        &self.changed
    }

    /// The index of this path, if it is complete.
    pub(crate) fn index(&self, path: &Path) -> Option<&FieldIndex> {
        self.ready.get(path)
    }

    /// Returns the complete index, declared or automatic, with which a filter evaluates this condition on the field `path`.
    pub(crate) fn index_for(&self, path: &Path, condition: &Condition) -> Option<&FieldIndex> {
        self.ready.get(path).or_else(|| self.automatic.deciding(condition))
    }

    /// Whether a filter evaluates this condition with an automatic index. A field that has one has no declared index.
    pub(crate) fn uses_automatic_index(&self, condition: &Condition) -> bool {
        self.automatic.deciding(condition).is_some()
    }

    /// Whether only payloads can decide this condition.
    pub(crate) fn lacks_index(&self, condition: &Condition) -> bool {
        match condition {
            Condition::Field(field) => self.index_for(&field.key, condition).is_none(),
            Condition::IsEmpty(path) | Condition::IsNull(path) => self.index_for(path, condition).is_none(),
            Condition::Nested { .. } => true,
            _ => false,
        }
    }

    /// The result of `read` for the index of this path. Without one: [`ReadError::FieldBuilding`] if an index that is
    /// being built will have it, else `missing`.
    pub(crate) fn answer<'a, T>(
        &'a self,
        path: &Path,
        missing: fn(Path) -> ReadError,
        read: impl Fn(&'a FieldIndex) -> Option<T>,
    ) -> Result<T, ReadError> {
        if let Some(answer) = self.ready.get(path).and_then(&read) {
            return Ok(answer);
        }
        if self.is_abandoned(path) {
            return Err(abandoned_error(path));
        }
        let will_answer = self.building.get(path).is_some_and(|building| read(&building.index).is_some());
        let key = path.clone();
        Err(if will_answer { ReadError::FieldBuilding { key } } else { missing(key) })
    }

    pub(crate) fn ready(&self) -> impl Iterator<Item = &FieldIndex> {
        self.ready.values()
    }

    /// Returns the number of indexes that a change of a point has to update, without the few automatic ones.
    pub(crate) fn index_count(&self) -> usize {
        self.ready.len() + self.building.len()
    }

    /// Returns the paths of the indexes that have no value yet.
    pub(crate) fn without_values(&self) -> impl Iterator<Item = &Path> {
        let all = self.ready().chain(self.building.values().map(|building| &building.index));
        all.filter(|index| index.point_count() == 0).map(|index| &index.spec().path)
    }

    /// The ready ones that the collection lists.
    pub(crate) fn of_collection(&self) -> impl Iterator<Item = &FieldIndex> {
        self.ready().filter(|index| !matches!(index.spec().kind, FieldIndexKind::Expiry(_)))
    }

    /// A number that grows whenever an index is completed, abandoned or removed.
    pub(crate) fn generation(&self) -> u64 {
        self.generation
    }

    /// The text indexes that full-text conditions use.
    pub(crate) fn texts(&self) -> Arc<TextFields> {
        Arc::clone(&self.texts)
    }

    /// The specs of the complete indexes, and of those that are being built.
    pub(crate) fn specs(&self) -> (Vec<Arc<FieldSpec>>, Vec<Arc<FieldSpec>>) {
        let spec = |index: &FieldIndex| Arc::clone(index.spec());
        let complete = self.ready.values().chain(self.automatic.complete());
        (complete.map(spec).collect(), self.builds().map(|step| step.spec).collect())
    }

    /// The indexes that are being built. The declared ones come first, because requests may be waiting for them.
    pub(crate) fn builds(&self) -> impl Iterator<Item = BuildStep> {
        let declared = self.building.values().map(|one| (&one.index, &one.last, false));
        let automatic =
            self.automatic.all.iter().filter(|one| !one.is_complete).map(|one| (&one.index, &one.last, true));
        declared.chain(automatic).map(|(index, last, is_automatic)| BuildStep {
            spec: Arc::clone(index.spec()),
            last: last.clone(),
            is_automatic,
            is_retry: self.is_abandoned(&index.spec().path),
        })
    }

    /// Applies `changes`, which have values for these `specs`. Other indexes are not changed.
    pub(crate) fn change(&mut self, specs: &[Arc<FieldSpec>], changes: &mut [FieldChange], files: &IndexFiles) {
        let capacity = self.capacity;
        for (nth, spec) in specs.iter().enumerate() {
            let Some(index) = self.index_of(spec) else { continue };
            for change in changes.iter_mut() {
                if capacity.is_exhausted(index.fill()) {
                    self.abandon(spec, Lack::Rows);
                    break;
                }
                match change {
                    FieldChange::None => {}
                    FieldChange::Remove(slot) => index.remove(*slot),
                    FieldChange::Move { from, to } => {
                        let values = index.values_of(*from);
                        index.remove(*from);
                        index.put(*to, values);
                    }
                    FieldChange::Put { slot, old, values } => {
                        if let Some(old) = old {
                            index.remove(*old);
                        }
                        let Some(values) = values.get_mut(nth).and_then(Option::take) else { continue };
                        if lacks_memory_for(files, spec, &values) {
                            self.abandon(spec, Lack::Memory);
                            break;
                        }
                        index.put(*slot, values);
                    }
                }
                if index.is_incomplete() {
                    self.abandon(spec, Lack::Memory);
                    break;
                }
            }
        }
        self.update_full();
        self.limit_automatic();
    }

    fn limit_automatic(&mut self) {
        self.generation += u64::from(self.automatic.enforce_limits());
    }

    /// Frees the index with this `spec` if it is an automatic one, and returns whether it was.
    pub(crate) fn drop_automatic(&mut self, spec: &Arc<FieldSpec>) -> bool {
        let count = self.automatic.all.extract_if(.., |one| Arc::ptr_eq(one.index.spec(), spec)).count();
        self.generation += count as u64;
        count > 0
    }

    pub(crate) fn drop_all_automatic(&mut self) {
        self.generation += self.automatic.all.drain(..).count() as u64;
    }

    /// Frees the index with this `spec`, ready or not.
    pub(crate) fn abandon(&mut self, spec: &Arc<FieldSpec>, lack: Lack) {
        if self.drop_automatic(spec) {
            return;
        }
        let (path, has_spec) = (&spec.path, |index: &FieldIndex| Arc::ptr_eq(index.spec(), spec));
        if let Some((_, index)) = self.ready.extract_if(path..=path, |_, index| has_spec(index)).next() {
            // One that is being built in its place may be smaller. If that was abandoned, its settings are the ones to keep.
            if !self.building.contains_key(path) {
                self.abandoned.entry(path.clone()).or_insert_with(|| Abandoned::of(&index, lack));
            }
        } else if let Some((_, built)) = self.building.extract_if(path..=path, |_, one| has_spec(&one.index)).next() {
            let mut abandoned = Abandoned::of(&built.index, lack);
            if let Some(earlier) = self.abandoned.get(path) {
                abandoned.pause_s = (2 * earlier.pause_s).min(Abandoned::PAUSE_MAX_S);
            }
            self.abandoned.insert(path.clone(), abandoned);
        }
        self.update_texts();
        self.update_full();
    }

    fn update_full(&self) {
        let full = self.ready.iter().filter(|(_, index)| self.capacity.is_full(index.fill())).map(|(path, _)| path);
        let path = self.abandoned.keys().chain(full).next();
        // This runs for every write, and a store costs much more than a load.
        if self.full.load().as_deref() != path {
            self.full.store(path.cloned().map(Arc::new));
        }
    }

    /// Records that a point has moved from slot `old`, unless it is new, to `new`, unless it was deleted.
    pub(crate) fn move_point(&mut self, old: Option<Slot>, new: Option<Slot>) {
        old.into_iter().chain(new).for_each(|slot| self.changed.push(slot));
        if let Some(Slot(slot)) = old {
            self.present.remove(slot);
        }
        if let Some(Slot(slot)) = new {
            self.present.insert(slot);
        }
    }

    /// The index with this `spec`, ready or not.
    fn index_of(&mut self, spec: &Arc<FieldSpec>) -> Option<&mut FieldIndex> {
        let building = self.building.get_mut(&spec.path).map(|building| &mut building.index);
        let candidates = self.ready.get_mut(&spec.path).into_iter().chain(building);
        candidates
            .chain(self.automatic.all.iter_mut().map(|one| &mut one.index))
            .find(|index| Arc::ptr_eq(index.spec(), spec))
    }

    /// Sets the wanted indexes. Missing ones, and those with other parameters, will be built. Returns the removed ones,
    /// to be dropped without the lock.
    pub(crate) fn configure(&mut self, wanted: &BTreeMap<Path, FieldSettings>, files: &IndexFiles) -> Vec<FieldIndex> {
        let mut removed = Vec::new();
        let unwanted = |path: &Path| !wanted.contains_key(path);
        removed.extend(self.ready.extract_if(.., |path, _| unwanted(path)).map(|(_, index)| index));
        let is_stale =
            |path: &Path, building: &Building| !wanted.get(path).is_some_and(|of| of.are_of(&building.index));
        let stale = self.building.extract_if(.., |path, building| is_stale(path, building));
        removed.extend(stale.map(|(_, building)| building.index));
        self.automatic.all.retain(|one| unwanted(&one.index.spec().path));
        self.abandoned.retain(|path, abandoned| wanted.get(path) == Some(&abandoned.settings));
        for (path, settings) in wanted {
            let is_ready = self.ready.get(path).is_some_and(|index| settings.are_of(index));
            if is_ready {
                // Changed back before the other one was complete.
                removed.extend(self.building.remove(path).map(|building| building.index));
            } else if !self.building.contains_key(path) && !self.abandoned.contains_key(path) {
                let index = settings.new_index(path, files);
                if self.present.is_empty() {
                    removed.extend(self.ready.insert(path.clone(), index));
                } else {
                    // An index with other parameters is used until this one is complete.
                    self.building.insert(path.clone(), Building { index, last: None });
                }
            }
        }
        self.update_texts();
        self.update_full();
        removed
    }

    /// As [`FieldIndex::compact`].
    pub(crate) fn compact(&mut self) -> bool {
        self.signatures.truncate(self.present.max().map_or(0, |last| last + 1));
        let automatic = self.automatic.all.iter_mut().filter(|one| one.is_complete).map(|one| &mut one.index);
        let has_more = self.ready.values_mut().chain(automatic).any(FieldIndex::compact);
        self.limit_automatic();
        self.update_full();
        has_more
    }

    /// Adds stored points up to `last`, each at its current slot. It does nothing if the index is no longer wanted.
    /// A new index is abandoned as soon as it is full, since the shard could take no more data with it.
    pub(crate) fn build(
        &mut self,
        spec: &Arc<FieldSpec>,
        stored: Vec<(Slot, FieldValues)>,
        last: Option<PointId>,
        files: &IndexFiles,
    ) {
        let (index, progress) = match (self.automatic.with_spec(spec), self.building.get_mut(&spec.path)) {
            (Some(one), _) => (&mut one.index, &mut one.last),
            (None, Some(one)) if Arc::ptr_eq(one.index.spec(), spec) => (&mut one.index, &mut one.last),
            _ => return,
        };
        for (slot, values) in stored {
            if lacks_memory_for(files, spec, &values) {
                return self.abandon(spec, Lack::Memory);
            }
            index.put(slot, values);
            if index.is_incomplete() {
                return self.abandon(spec, Lack::Memory);
            }
            let fill = index.fill();
            if self.capacity.is_full(fill) || self.capacity.is_exhausted(fill) {
                return self.abandon(spec, Lack::Rows);
            }
        }
        *progress = last;
        self.limit_automatic();
    }

    /// Makes the index with this `spec` ready: it has all points. Returns the one that it replaces.
    pub(crate) fn finish_build(&mut self, spec: &Arc<FieldSpec>) -> Option<FieldIndex> {
        if let Some(automatic) = self.automatic.with_spec(spec) {
            automatic.is_complete = true;
            self.generation += 1;
        }
        let is_current = self.building.get(&spec.path).is_some_and(|building| Arc::ptr_eq(building.index.spec(), spec));
        if !is_current {
            return None;
        }
        let built = self.building.remove(&spec.path)?;
        let replaced = self.ready.insert(spec.path.clone(), built.index);
        if self.abandoned.remove(&spec.path).is_some() {
            tracing::info!(field = %spec.path, "an abandoned payload index has been built again");
        }
        self.update_texts();
        self.update_full();
        replaced
    }

    fn update_texts(&mut self) {
        self.generation += 1;
        let abandoned =
            self.abandoned.values().map(|one| &one.spec).filter(|spec| !self.ready.contains_key(&spec.path));
        let specs = self.ready.values().map(FieldIndex::spec).chain(abandoned);
        self.texts = Arc::new(TextFields::new(specs.cloned()));
    }
}

/// The rules among the settings of a shard's field indexes.
pub(crate) fn expiry_in(fields: &BTreeMap<Path, FieldSettings>) -> Option<Expiry> {
    match fields.get(&expiry_path()).map(|settings| &settings.kind) {
        Some(FieldIndexKind::Expiry(expiry)) => Some(expiry.clone()),
        _ => None,
    }
}
