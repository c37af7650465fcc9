//! Opens a shard from its store and its newest [checkpoint](super::checkpoint).
//!
//! If the checkpoint has [exactly the stored points](super::coverage), no point is read. Otherwise it may be older or newer than the
//! store, and the head of each point is compared with it. A slot is kept, with its links and postings, if the version of its vectors
//! equals the stored one. All other points get new slots, whose vectors are unindexed. A change of a payload does not change the slot, so
//! field indexes also compare the point's own version. A stale, corrupted or missing checkpoint therefore only costs time.
//!
//! Multivectors and dense vectors that the checkpoint covers are not read. Dense ones that fit into memory are [loaded later](super::loading).

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::iter::Peekable;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize};

use parking_lot::{Mutex, RwLock};
use quiver_core::index::{Column, RestoringColumn, Stop, VectorSettings};
use quiver_model::payload::ResultPayload;
use quiver_model::{Path, PointId, PointVersion, Slot, Vector, VectorName};
use quiver_paging::checkpoint::{CheckpointError, Join};
use quiver_paging::pager::{IndexFiles, Placement};
use quiver_paging::slots::{Bitmap, Ids, PointLocation, SLOT_COUNT_MAX, Slots};
use quiver_payload::index::{FieldSpec, RestoringField, RestoringSignatures};
use quiver_storage::{PointHead, ShardStore, StorageError};

use super::Maintenance;
use super::checkpoint::{Checkpoints, Newest, SIGNATURES_FILE, SLOTS_FILE, file, newest, stamps, storage_error};
use super::coverage::{self, Exact};
use super::loading::Loading;
use crate::apply::Applier;
use crate::read::Reader;
use crate::resharding::ReshardingState;
use crate::state::capacity::Capacity;
use crate::state::change_clock::ChangeClock;
use crate::state::dropped::{Dropped, Sweep};
use crate::state::field_set::{Abandoned, FieldSet, Lack, expiry_in, lacks_memory_for, make_room_for_entries};
use crate::state::id_ranges::IdRanges;
use crate::state::lost::LostPoints;
use crate::state::replaced::Replaced;
use crate::state::vector_source::VectorSources;
use crate::state::{Metadata, Rcu, Settings, State};
use crate::state_entry::StateEntry;
use crate::{FieldSettings, Moment, Shard, ShardSettings};

/// To seek a point's vectors takes about as long as to pass those of so many points.
const PASSED_PER_SEEK: usize = 64;

/// If the vectors of more than one point in this many are needed, a scan of the store is faster than looking them up.
pub(super) const LOOKED_UP_ONE_IN: usize = 16;

/// The files of a smaller shard are read by one thread.
const JOINED_SLOTS_MIN: usize = 10_000;

/// A payload index takes up to about this many times the size of its file.
const MEMORY_PER_FILE_BYTE: usize = 4;

type Stored = Result<(PointId, VectorName, Vector), StorageError>;

/// Like [`Shard::open`], but leaves vectors to [`Shard::load_vectors`] and to the requests that need them.
pub(crate) fn open_lazily(store: ShardStore, settings: ShardSettings, join: Join) -> Result<Shard, StorageError> {
    let files = IndexFiles { folder: settings.index_dir.clone(), spill: settings.spill.clone() };
    let stamps = stamps(&files.folder).map_err(|error| storage_error(&files.folder, &error))?;
    let newest = newest(&files.folder, &stamps);
    let (resharding, lost) = (ReshardingState::load(&store)?, LostPoints::load(&store)?);
    let mut opening = Opening::new(&store, &settings, &files, newest.as_ref(), join)?;
    let saved_slots = AtomicUsize::new(opening.slots.bound());
    // A corrupted checkpoint has no slots, and so covers nothing.
    let checkpoint = newest.filter(|_| opening.slots.bound() > 0 && opening.has_live_columns());
    let saved = checkpoint.as_ref().map_or(0, |(folder, _)| coverage::applied_index(folder, &opening.columns));
    let exact = match checkpoint.filter(|(_, stamp)| saved > 0 && stamps.last() == Some(stamp)) {
        Some((folder, _)) => coverage::exact_range(&folder, &store)?,
        None => None,
    };
    if saved > 0 && opening.dropped != Dropped::default() {
        // The points that are not read may have dropped vectors, if a crash has undone their removal.
        opening.sweep.restart();
    }
    match exact.is_some() && opening.has_nearly_all() {
        true => opening.trust_checkpoint()?,
        false => opening.compare_with_store(saved)?,
    }
    opening.read_payloads()?;

    let Opening { slots, ids, columns, fields, signatures, dropped, without_column, capacity, .. } = opening;
    let list_points = || {
        let (live, mut id_ranges) = (slots.live(), IdRanges::default());
        live.iter()
            .filter_map(|slot| Some((slot, slots.get(slot)?)))
            .for_each(|(slot, (id, _))| id_ranges.add(slot, &id));
        let present = roaring::RoaringBitmap::from_sorted_iter(live.iter().map(|slot| slot.0)).unwrap_or_default();
        (present, id_ranges, fields.into_iter().map(RestoringField::finish).collect())
    };
    let finish_columns = || columns.into_iter().map(|(name, column)| (name, column.finish())).collect();
    let (columns, (present, id_ranges, fields)) = opening.join.both(finish_columns, list_points);
    slots.finish_loading();
    let mut fields = FieldSet::new(present, signatures.finish(), fields, opening.abandoned, capacity);
    fields.id_ranges = id_ranges;
    let exact = exact.map(|indexes| Exact { moment: Moment::OPENED, indexes: Some(indexes) });
    let unsaved_points = if opening.is_outdated { ids.len() as u64 } else { opening.payloads_read };
    let state = Arc::new(State {
        store: store.clone(),
        sources: opening.sources,
        metadata: Rcu::new(Metadata { dropped, without_column, resharding, lost }),
        applied_index: AtomicU64::new(opening.applied_index),
        slots,
        ids: RwLock::new(ids),
        columns: RwLock::new(columns),
        fields: RwLock::new(fields),
        change_clock: ChangeClock::default(),
        replaced: Replaced::default(),
        demands: Mutex::default(),
        sweep: Mutex::new(opening.sweep),
        field_changes: AtomicU64::new(unsaved_points),
        settings: Rcu::new(Settings {
            vectors: settings.vectors.clone(),
            expiry: expiry_in(&settings.fields),
            ..Settings::default()
        }),
        files,
        removal: Stop::new(),
        displaced: Stop::new(),
        replaced_columns: AtomicU64::new(0),
    });
    let reader = Arc::new(Reader::new(&state));
    let applier = Arc::new(Applier::new(&state, &reader, capacity));
    let newest = Mutex::new(Newest { stamp: stamps.last().copied().unwrap_or_default(), exact, linked_at: None });
    let maintenance = Maintenance {
        state: Arc::clone(&state),
        applier: Arc::clone(&applier),
        checkpoints: Checkpoints { newest, saved_slots, rebuilt: opening.rebuilt },
        loading: Loading::default(),
        field_builder: Mutex::default(),
        received_rows: Mutex::default(),
        conversions: Mutex::default(),
        is_compacting: false.into(),
    };
    applier.tune(&settings.tuning);
    maintenance.checkpoints.newest.lock().linked_at = (saved > 0 && maintenance.is_nearly_linked()).then_some(saved);
    Ok(Shard { state, reader, applier, maintenance })
}

/// The indexes of a shard while they are brought in line with its store.
struct Opening<'a> {
    store: &'a ShardStore,
    sources: VectorSources,
    join: Join,
    dropped: Dropped,
    capacity: Capacity,
    files: IndexFiles,
    slots: Arc<Slots>,
    ids: Ids,
    columns: BTreeMap<VectorName, RestoringColumn>,
    /// The columns that may lack vectors of the points in the checkpoint.
    incomplete: BTreeSet<VectorName>,
    fields: Vec<RestoringField>,
    signatures: RestoringSignatures,
    /// Why parts of the checkpoint could not be used.
    rebuilt: Vec<CheckpointError>,
    /// Whether the checkpoint lacks files that would have shortened this start, as one of an earlier release does.
    is_outdated: bool,
    /// The points whose payloads the field indexes still need.
    wanted: Vec<(PointId, Slot)>,
    payloads_read: u64,
    /// The highest version of any point.
    applied_index: u64,
    /// The stored names of live vectors that have no column.
    without_column: BTreeSet<VectorName>,
    sweep: Sweep,
    /// The field indexes that have grown too large.
    abandoned: Vec<Abandoned>,
}

impl<'a> Opening<'a> {
    /// Reads the files of the checkpoint, as far as they are intact.
    fn new(
        store: &'a ShardStore,
        settings: &ShardSettings,
        files: &IndexFiles,
        checkpoint: Option<&(PathBuf, u64)>,
        join: Join,
    ) -> Result<Opening<'a>, StorageError> {
        let mut rebuilt = Vec::new();
        let slots = checkpoint.and_then(|(folder, stamp)| {
            Slots::load(Some(files), &folder.join(SLOTS_FILE), *stamp).map_err(|error| rebuilt.push(error)).ok()
        });
        let checkpoint = checkpoint.filter(|_| slots.is_some());
        let slots = Arc::new(slots.unwrap_or_else(|| Slots::with_files(Some(files))));
        let join = if slots.bound() < JOINED_SLOTS_MIN { Join::IN_TURN } else { join };
        let (placement, sources) = (Placement::of_field(files, false), VectorSources::new(store, &slots));
        let new_field = |(path, FieldSettings { kind, is_on_disk })| {
            (Arc::new(FieldSpec::new(path, kind)), Placement::of_field(files, is_on_disk))
        };
        let (specs, vectors) =
            (Vec::from_iter(settings.fields.clone().into_iter().map(new_field)), Vec::from_iter(&settings.vectors));
        let load_field = |(spec, placement): &(Arc<FieldSpec>, Placement)| {
            let (folder, stamp) = checkpoint?;
            let path = folder.join(file("field", &spec.path.to_string()));
            // Earlier shards may have filled the memory. An index without its file is rebuilt, and abandoned if that is still so.
            let bytes = path.metadata().map_or(0, |file| file.len() as usize * MEMORY_PER_FILE_BYTE);
            let fits = files.spill.as_ref().is_none_or(|spill| !spill.forbids_growth(bytes));
            fits.then(|| RestoringField::load(Arc::clone(spec), placement.clone(), &path, *stamp))
        };
        let load_column = |&(name, settings): &(&VectorName, &VectorSettings)| {
            let (folder, stamp) = checkpoint?;
            let (path, source) =
                (folder.join(file(settings.checkpoint_kind()?, name)), |_: &_| sources.source(name, settings));
            Some(RestoringColumn::load_with_rows((&slots, settings, files), (&path, *stamp, name), source, join))
        };
        // No rebuild is reported without them, because filters compute them when they need them.
        let load_signatures = || {
            checkpoint.and_then(|(folder, stamp)| {
                RestoringSignatures::load(&placement, &folder.join(SIGNATURES_FILE), *stamp).ok()
            })
        };
        let ((columns, fields), (ids, signatures)) = join.both(
            || join.both(|| join.map(&vectors, &load_column), || join.map(&specs, &load_field)),
            || (Ids::new(Arc::clone(&slots)), load_signatures()),
        );
        let or_new = |((spec, placement), loaded): (_, Option<Result<RestoringField, CheckpointError>>)| {
            let restored = loaded.and_then(|loaded| loaded.map_err(|error| rebuilt.push(error)).ok());
            restored.unwrap_or_else(|| RestoringField::new(spec, placement))
        };
        let fields = specs.into_iter().zip(fields).map(or_new).collect();
        let mut opening = Opening {
            store,
            sources,
            join,
            dropped: Dropped::load(store)?,
            capacity: Capacity::of(&files.folder),
            files: files.clone(),
            ids,
            slots,
            columns: BTreeMap::new(),
            incomplete: settings.vectors.keys().cloned().collect(),
            fields,
            is_outdated: checkpoint.is_some() && signatures.is_none(),
            signatures: signatures.unwrap_or_else(|| RestoringSignatures::new(&placement)),
            rebuilt,
            wanted: Vec::new(),
            payloads_read: 0,
            applied_index: 0,
            without_column: BTreeSet::new(),
            sweep: Sweep::default(),
            abandoned: Vec::new(),
        };
        for ((name, settings), loaded) in vectors.into_iter().zip(columns) {
            let column = match loaded.and_then(|loaded| loaded.map_err(|error| opening.rebuilt.push(error)).ok()) {
                Some((column, has_rows)) => {
                    opening.note_rows(name, has_rows);
                    column
                }
                None => RestoringColumn::New(Column::with_source(&opening.slots, settings, files, |_| {
                    opening.sources.source(name, settings)
                })),
            };
            opening.columns.insert(name.clone(), column);
        }
        Ok(opening)
    }

    /// Notes whether the checkpoint had the vectors of a column.
    fn note_rows(&mut self, name: &str, has_rows: Result<bool, CheckpointError>) {
        match has_rows {
            Ok(true) => _ = self.incomplete.remove(name),
            Ok(false) => {}
            Err(error) => {
                let is_missing =
                    matches!(&error, CheckpointError::Io { source, .. } if source.kind() == ErrorKind::NotFound);
                self.rebuilt.extend((!is_missing).then_some(error));
                self.is_outdated = true;
            }
        }
    }

    fn has_live_columns(&self) -> bool {
        self.columns.keys().all(|stored| self.dropped.is_live(stored))
    }

    /// Returns whether the store may have a vector of a slot in the checkpoint that its column does not have.
    fn may_lack_vectors(&self, slot: Slot) -> bool {
        self.incomplete.iter().filter_map(|name| self.columns.get(name)).any(|column| !column.has(slot))
    }

    /// Returns whether the files that were read have the versions of all points, and the values and vectors of nearly all.
    fn has_nearly_all(&self) -> bool {
        let lacking = || self.slots.live().iter().filter(|slot| self.may_lack_vectors(*slot)).count();
        self.signatures.versions().len() == self.slots.bound()
            && self.fields.iter().all(RestoringField::is_restored)
            && (self.incomplete.is_empty() || lacking() * LOOKED_UP_ONE_IN <= self.ids.len())
    }

    /// Takes the points of the checkpoint for those of the store.
    fn trust_checkpoint(&mut self) -> Result<(), StorageError> {
        let mut kept = Bitmap::new(self.slots.bound());
        for slot in self.slots.live().iter() {
            let Some(((id, vectors_version), &version)) =
                self.slots.get(slot).zip(self.signatures.versions().get(slot.index()))
            else {
                continue;
            };
            if self.may_lack_vectors(slot) {
                self.store.vectors(&id)?.into_iter().for_each(|(stored, vector)| self.put_vector(slot, stored, vector));
            } else {
                kept.set(slot);
            }
            // Every index must be asked, because it removes the slots for which it is not.
            if self.fields.iter_mut().map(|index| index.keep(slot, version)).filter(|is_kept| !is_kept).count() > 0 {
                self.wanted.push((id, slot));
            }
            if version != vectors_version {
                self.ids.insert(PointLocation { slot, version });
            }
            self.applied_index = self.applied_index.max(version);
        }
        self.columns.values().for_each(|column| column.keep_all(&kept));
        Ok(())
    }

    /// Assigns every stored point its slot in the checkpoint, or a new one, and retires the slots that no point uses. The columns may
    /// have the vectors of the points that have not changed after the log index `saved`.
    fn compare_with_store(&mut self, saved: PointVersion) -> Result<(), StorageError> {
        let (mut unclaimed, mut kept) = (self.slots.live(), Bitmap::new(self.slots.bound()));
        // Points that were added in the order of their ids are in the next slot, which spares a cache miss in the table.
        let (has_one_slot_each, mut next_slot) = (self.ids.len() == self.slots.live_count(), Slot(0));
        let view = self.store.view().uncached();
        // Heads, vectors and payloads are all in id order, so one pass over each suffices. If every field index was loaded,
        // few payloads are needed, and those are looked up.
        let mut stored_vectors = StoredVectors::new(|from| view.iter_vectors(from));
        let reads_all = self.fields.iter().any(|index| !index.is_restored());
        let specs = self.specs();
        let keys = specs.iter().flat_map(|spec| spec.payload_keys()).collect();
        let mut stored_payloads = reads_all.then(|| view.iter_partial_payloads(None, &keys).peekable());
        let mut stale: Vec<bool> = Vec::new();
        for head in view.iter_heads(None) {
            let (id, PointHead { version, vectors_version }) = head?;
            let is_next = has_one_slot_each
                && unclaimed.contains(next_slot)
                && self.slots.get(next_slot).is_some_and(|(of, known)| of == id && known == vectors_version);
            let known = match is_next {
                true => Some(next_slot),
                false => self.ids.get(&id).filter(|known| known.version == vectors_version).map(|known| known.slot),
            };
            let slot = known.map_or_else(|| self.allocate(&id, vectors_version), Ok)?;
            unclaimed.clear(slot);
            next_slot = Slot(slot.0 + 1);
            if version <= saved && saved > 0 && known.is_some() && self.columns.values().all(|column| column.has(slot))
            {
                kept.set(slot);
                stored_vectors.skip();
            } else {
                while let Some((stored, vector)) = stored_vectors.next_of(&id)? {
                    self.put_vector(slot, stored, vector);
                }
            }
            self.signatures.keep_if_current(slot, known.map(|_| version));
            stale.clear();
            stale.extend(self.fields.iter_mut().map(|index| !index.keep(slot, version)));
            if let Some(stored) = &mut stored_payloads {
                self.payloads_read += 1;
                let mut too_large = Vec::new();
                while let Some(next) = stored.next_if(|next| !matches!(next, Ok((of, _)) if *of > id)) {
                    let (of, payload) = next?;
                    let of_point = self.fields.iter_mut().zip(&stale).filter(|(_, is_stale)| of == id && **is_stale);
                    too_large.extend(put_values(of_point.map(|(index, _)| index), slot, &payload, &self.files));
                }
                self.abandon_exhausted(&too_large);
            } else if stale.contains(&true) {
                self.wanted.push((id, slot));
            }
            if known.is_none() || version != vectors_version {
                self.ids.insert(PointLocation { slot, version });
            }
            self.applied_index = self.applied_index.max(version);
        }
        self.columns.values().for_each(|column| column.keep_all(&kept));
        for slot in unclaimed.iter() {
            let id = self.slots.get(slot).map(|(id, _)| id);
            if let Some(id) = id.filter(|id| self.ids.get(id).is_some_and(|location| location.slot == slot)) {
                self.ids.remove(&id);
            }
            self.slots.retire(slot);
        }
        Ok(())
    }

    fn allocate(&self, id: &PointId, vectors_version: PointVersion) -> Result<Slot, StorageError> {
        self.slots.allocate(id.clone(), vectors_version).map_err(|error| StorageError::Failed {
            path: PathBuf::from("kvdb"),
            what: format!("shard {} has too many points: {error} ({SLOT_COUNT_MAX})", self.store.shard()),
        })
    }

    fn put_vector(&mut self, slot: Slot, stored: VectorName, vector: Vector) {
        match self.columns.get_mut(&stored) {
            _ if !self.dropped.is_live(&stored) => self.sweep.restart(),
            Some(column) => column.put(slot, vector),
            None => _ = self.without_column.insert(stored),
        }
    }

    fn specs(&self) -> Vec<Arc<FieldSpec>> {
        self.fields.iter().map(|index| Arc::clone(index.spec())).collect()
    }

    /// Gives the field indexes the values of the wanted points.
    fn read_payloads(&mut self) -> Result<(), StorageError> {
        self.payloads_read += self.wanted.len() as u64;
        let specs = self.specs();
        let keys = specs.iter().flat_map(|spec| spec.payload_keys()).collect();
        for (id, slot) in std::mem::take(&mut self.wanted) {
            let payload = self.store.partial_payload(&id, &keys)?;
            let too_large = put_values(self.fields.iter_mut(), slot, &payload, &self.files);
            self.abandon_exhausted(&too_large);
        }
        Ok(())
    }

    /// Abandons the indexes that run out of rows, and those that are `too_large` for the memory.
    fn abandon_exhausted(&mut self, too_large: &[Path]) {
        let exhausted = self.fields.extract_if(.., |field| self.capacity.is_exhausted(field.index().fill()));
        self.abandoned.extend(exhausted.map(|field| Abandoned::of(field.index(), Lack::Rows)));
        let too_large =
            self.fields.extract_if(.., |field| field.index().is_incomplete() || too_large.contains(&field.spec().path));
        self.abandoned.extend(too_large.map(|field| Abandoned::of(field.index(), Lack::Memory)));
    }
}

/// Gives indexes their values of a payload, and returns the paths of those for which there was no memory.
fn put_values<'a>(
    indexes: impl Iterator<Item = &'a mut RestoringField>,
    slot: Slot,
    payload: &ResultPayload,
    files: &IndexFiles,
) -> Vec<Path> {
    let mut too_large = Vec::new();
    for index in indexes {
        let values = index.spec().select_stored(payload);
        make_room_for_entries(files, values.entry_count());
        match lacks_memory_for(files, index.spec(), &values) {
            true => too_large.push(index.spec().path.clone()),
            false => index.put(slot, values),
        }
    }
    too_large
}

/// The stored vectors of points that are asked for in the order of their ids, and may be skipped.
struct StoredVectors<F, I: Iterator> {
    /// Returns all from a point on.
    seek: F,
    rest: Peekable<I>,
    /// Since the last point that was read.
    skipped_count: usize,
}

impl<F: Fn(Option<PointId>) -> I, I: Iterator<Item = Stored>> StoredVectors<F, I> {
    fn new(seek: F) -> StoredVectors<F, I> {
        StoredVectors { rest: seek(None).peekable(), seek, skipped_count: 0 }
    }

    /// Notes that the next point is not asked for.
    fn skip(&mut self) {
        self.skipped_count += 1;
    }

    /// The next vector of this point, with its stored name.
    fn next_of(&mut self, id: &PointId) -> Result<Option<(VectorName, Vector)>, StorageError> {
        if std::mem::take(&mut self.skipped_count) > PASSED_PER_SEEK {
            self.rest = (self.seek)(Some(id.clone())).peekable();
        }
        while let Some(next) = self.rest.next_if(|next| !matches!(next, Ok((of, _, _)) if of > id)) {
            let (of, stored, vector) = next?;
            // Others were skipped, or damage has left them without their points.
            if of == *id {
                return Ok(Some((stored, vector)));
            }
        }
        Ok(None)
    }
}
