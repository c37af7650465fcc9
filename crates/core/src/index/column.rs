//! The vectors of one name in a shard, of any kind.
//!
//! What a shard calls. None of it is generic, so the indexes of dense vectors and multivectors are compiled in this
//! package, with its optimisation, and not in those that use it.
//!
//! A column ignores vectors of another kind or size. The service ensures that there are none: they have another stored
//! name.

use std::borrow::Cow;
use std::io;
use std::path::Path;
use std::sync::Arc;

use quiver_model::vector::normalize_rows;
use quiver_model::{Metric, Slot, Vector};
use quiver_paging::checkpoint::{CheckpointError, Join, beside};
use quiver_paging::pager::IndexFiles;
use quiver_paging::slots::{Bitmap, Pin, Slots, Unused};

use crate::index::dense::{
    BrokenIndex, DenseIndex, MultiIndex, RecallStats, Repairs, Restoring, Tuning, Wanted, is_inverted_file,
    saved_params,
};
use crate::index::search::{Scratch, SearchParams, SlotHits, Stop, Stopped};
use crate::index::sparse::{RestoringSparse, SparseIndex, SparseParams};
use crate::index::vectors::{DenseRows, IndexMemory, IndexParams, MultiRows, NotIntact, Originals, Rows, VectorSource};

const ROWS_SUFFIX: &str = "-rows";

/// The settings of a named vector.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VectorSettings {
    Dense(IndexParams),
    Multi(IndexParams),
    Sparse,
    /// Normalised for comparison, but stored unchanged.
    UnscaledDense(IndexParams),
    /// As [`VectorSettings::UnscaledDense`], row by row.
    UnscaledMulti(IndexParams),
}

impl VectorSettings {
    /// Returns the parameters of the index, unless the vectors are sparse.
    pub fn params(&self) -> Option<&IndexParams> {
        use VectorSettings::{Dense, Multi, Sparse, UnscaledDense, UnscaledMulti};
        match self {
            Dense(params) | Multi(params) | UnscaledDense(params) | UnscaledMulti(params) => Some(params),
            Sparse => None,
        }
    }

    /// The kind of file that a checkpoint has of such a column. Normalised dense vectors have none: they are rebuilt
    /// from the store.
    pub fn checkpoint_kind(&self) -> Option<&'static str> {
        match self {
            VectorSettings::Dense(_) | VectorSettings::Multi(_) | VectorSettings::UnscaledMulti(_) => Some("graph"),
            VectorSettings::Sparse => Some("sparse"),
            VectorSettings::UnscaledDense(_) => None,
        }
    }
}

/// The vectors of one name, and their index.
#[derive(Clone, Debug)]
pub enum Column {
    Dense(Arc<DenseIndex>),
    Sparse(Arc<SparseIndex>),
    Multi(Arc<MultiIndex>),
    /// Normalised vectors, which are searched, and the original ones.
    Unscaled(Box<Column>, Arc<Originals>),
}

impl Column {
    /// An empty column for the shard's slots.
    pub fn new(slots: &Arc<Slots>, settings: &VectorSettings, files: &IndexFiles) -> Column {
        let unscaled = |scaled: VectorSettings| {
            Column::Unscaled(Box::new(Column::new(slots, &scaled, files)), Arc::new(Originals::new(Arc::clone(slots))))
        };
        let slots = Arc::clone(slots);
        match settings {
            VectorSettings::UnscaledDense(params) => unscaled(VectorSettings::Dense(*params)),
            VectorSettings::UnscaledMulti(params) => unscaled(VectorSettings::Multi(*params)),
            VectorSettings::Dense(params) => Column::Dense(Arc::new(DenseIndex::new(slots, *params, Some(files)))),
            VectorSettings::Multi(params) => Column::Multi(Arc::new(MultiIndex::new(slots, *params, None))),
            VectorSettings::Sparse => Column::Sparse(Arc::new(SparseIndex::new(slots))),
        }
    }

    /// Like [`Column::new`], but dense vectors and multivectors are stored in `source`, so that memory need not hold them.
    pub fn with_source(
        slots: &Arc<Slots>,
        settings: &VectorSettings,
        files: &IndexFiles,
        source: impl FnOnce(&IndexParams) -> Box<dyn VectorSource>,
    ) -> Column {
        match settings {
            VectorSettings::Dense(params) => {
                Column::Dense(Arc::new(DenseIndex::with_source(Arc::clone(slots), *params, files, source(params))))
            }
            VectorSettings::Multi(params) | VectorSettings::UnscaledMulti(params) => {
                let is_unscaled = matches!(settings, VectorSettings::UnscaledMulti(_));
                Column::Multi(Arc::new(MultiIndex::with_source(
                    Arc::clone(slots),
                    *params,
                    source(params),
                    is_unscaled,
                )))
            }
            VectorSettings::UnscaledDense(params) => {
                let (originals, normalized) = Originals::with_source(Arc::clone(slots), source(params), params.dim);
                let index = DenseIndex::with_source(Arc::clone(slots), *params, files, normalized);
                Column::Unscaled(Box::new(Column::Dense(Arc::new(index))), Arc::new(originals))
            }
            VectorSettings::Sparse => Column::new(slots, settings, files),
        }
    }

    /// The settings of the column.
    pub fn settings(&self) -> VectorSettings {
        match self {
            Column::Dense(index) => VectorSettings::Dense(index.current_params()),
            Column::Multi(index) if index.rows().is_unscaled() => VectorSettings::UnscaledMulti(*index.params()),
            Column::Multi(index) => VectorSettings::Multi(*index.params()),
            Column::Sparse(_) => VectorSettings::Sparse,
            Column::Unscaled(scaled, _) => match scaled.settings() {
                VectorSettings::Dense(params) => VectorSettings::UnscaledDense(params),
                VectorSettings::Multi(params) => VectorSettings::UnscaledMulti(params),
                other => other,
            },
        }
    }

    /// Takes these settings, if they differ from its own by no more than what else is on disk. Returns whether it has. For the
    /// writer only.
    pub fn adopt(&self, settings: &VectorSettings) -> bool {
        match (self.dense(), self.settings(), *settings) {
            (Some(index), VectorSettings::Dense(own), VectorSettings::Dense(new))
            | (Some(index), VectorSettings::UnscaledDense(own), VectorSettings::UnscaledDense(new))
                if IndexParams { storage: own.storage.also_on_disk(new.storage), ..own } == new =>
            {
                index.keep_on_disk(new.storage);
                true
            }
            (_, own, new) => own == new,
        }
    }

    /// Returns whether a [`Rebuild`](crate::index::Rebuild) can give it these settings, because they describe the same vectors.
    pub fn can_be_rebuilt_for(&self, settings: &VectorSettings) -> bool {
        let own = self.settings();
        let vectors =
            |of: &VectorSettings| of.params().map(|params| (params.dim, params.metric, params.storage.datatype));
        std::mem::discriminant(&own) == std::mem::discriminant(settings) && vectors(&own) == vectors(settings)
    }

    /// Returns whether both have the same index.
    pub fn is_same(&self, other: &Column) -> bool {
        match (self, other) {
            (Column::Dense(one), Column::Dense(other)) => Arc::ptr_eq(one, other),
            (Column::Multi(one), Column::Multi(other)) => Arc::ptr_eq(one, other),
            (Column::Sparse(one), Column::Sparse(other)) => Arc::ptr_eq(one, other),
            (Column::Unscaled(one, _), Column::Unscaled(other, _)) => one.is_same(other),
            _ => false,
        }
    }

    /// Returns which of the 64 slots from `64 * i` on have a vector, unless these are sparse.
    pub(super) fn live_word(&self, i: usize) -> u64 {
        match self {
            Column::Dense(index) => index.live_word(i),
            Column::Multi(index) => index.live_word(i),
            Column::Sparse(_) => 0,
            Column::Unscaled(scaled, _) => scaled.live_word(i),
        }
    }

    /// See [`DenseIndex::validate`].
    pub fn validate(&self) -> Result<(), BrokenIndex> {
        match self {
            Column::Dense(index) => index.validate(),
            Column::Multi(index) => index.validate(),
            Column::Sparse(_) => Ok(()),
            Column::Unscaled(scaled, _) => scaled.validate(),
        }
    }

    /// Runs [`DenseIndex::heal`], and returns its result and that of [`DenseIndex::take_healed`].
    pub fn heal(&self, scratch: &mut Scratch) -> (bool, usize) {
        match self {
            Column::Dense(index) => (index.heal(scratch), index.take_healed()),
            Column::Multi(index) => (index.heal(scratch), index.take_healed()),
            Column::Sparse(_) => (false, 0),
            Column::Unscaled(scaled, _) => scaled.heal(scratch),
        }
    }

    /// Sets when removed slots are freed. Posting lists hold none.
    pub fn set_repairs(&self, repairs: Repairs) {
        match self {
            Column::Dense(index) => index.set_repairs(repairs),
            Column::Multi(index) => index.set_repairs(repairs),
            Column::Sparse(_) => {}
            Column::Unscaled(scaled, _) => scaled.set_repairs(repairs),
        }
    }

    /// Gives back the memory of these slots.
    pub fn release(&self, unused: &Unused) {
        match self {
            Column::Dense(index) => index.release(unused),
            Column::Multi(index) => index.release(unused),
            Column::Sparse(index) => index.release(unused),
            Column::Unscaled(scaled, originals) => {
                scaled.release(unused);
                originals.release(unused);
            }
        }
    }

    /// Sets how its index is used. Has no effect on sparse vectors.
    pub fn tune(&self, tuning: Tuning) {
        match self {
            Column::Dense(index) => index.tune(tuning),
            Column::Multi(index) => index.tune(tuning),
            Column::Sparse(_) => {}
            Column::Unscaled(scaled, _) => scaled.tune(tuning),
        }
    }

    /// The index, if it is one of dense vectors: only those may use a GPU, or be in files.
    pub fn dense(&self) -> Option<&Arc<DenseIndex>> {
        match self {
            Column::Dense(index) => Some(index),
            Column::Multi(_) | Column::Sparse(_) => None,
            Column::Unscaled(scaled, _) => scaled.dense(),
        }
    }

    /// Returns the dense index and the values of a query, if that fits.
    pub fn dense_for<'a>(&'a self, query: &'a Vector) -> Option<(&'a DenseIndex, &'a [f32])> {
        self.dense().map(Arc::as_ref).zip(query.as_dense()).filter(|_| self.fits(query))
    }

    /// Whether `vector` is of the column's kind and size.
    pub fn fits(&self, vector: &Vector) -> bool {
        match (self, vector) {
            (Column::Dense(index), Vector::Dense(values)) => values.len() == index.params().dim,
            (Column::Multi(index), Vector::Multi(vector)) => vector.dim() == index.params().dim,
            (Column::Sparse(_), Vector::Sparse(_)) => true,
            (Column::Unscaled(scaled, _), vector) => scaled.fits(vector),
            _ => false,
        }
    }

    /// Stores the vector of a newly allocated slot, if it fits. Later searches find it.
    pub fn put(&self, slot: Slot, vector: &Vector) {
        if !self.fits(vector) {
            return;
        }
        match (self, vector) {
            (Column::Dense(index), Vector::Dense(values)) => index.put(slot, values),
            (Column::Multi(index), Vector::Multi(vector)) => index.put(slot, vector),
            (Column::Sparse(index), Vector::Sparse(vector)) => index.put(slot, vector.clone()),
            (Column::Unscaled(scaled, originals), vector) => {
                originals.put(slot, vector.clone());
                scaled.put(slot, &self.scaled(vector));
            }
            _ => {}
        }
    }

    /// Like [`Column::put`], for a vector that the column also has in the slot `from`, which is removed next. If that is indexed, the new slot is
    /// too, unless it is a sparse vector.
    pub fn put_moved(&self, scratch: &mut Scratch, (from, to): (Slot, Slot), vector: &Vector) {
        match (self, vector) {
            _ if !self.fits(vector) => {}
            (Column::Dense(index), Vector::Dense(values)) => index.put_moved(scratch, (from, to), values),
            (Column::Multi(index), _) if index.put_moved(scratch, (from, to)) => {}
            (Column::Unscaled(scaled, originals), vector) => {
                originals.put(to, vector.clone());
                scaled.put_moved(scratch, (from, to), &self.scaled(vector));
            }
            _ => self.put(to, vector),
        }
    }

    /// A stored vector as queries are compared with it.
    pub fn scaled<'a>(&self, stored: &'a Vector) -> Cow<'a, Vector> {
        let mut vector = Cow::Borrowed(stored);
        if matches!(self.settings(), VectorSettings::UnscaledDense(_) | VectorSettings::UnscaledMulti(_)) {
            normalize_rows(vector.to_mut());
        }
        vector
    }

    /// Removes the slot's vector: later searches do not find it. Returns whether there was one.
    pub fn remove(&self, slot: Slot) -> bool {
        match self {
            Column::Dense(index) => index.remove(slot),
            Column::Sparse(index) => index.remove(slot),
            Column::Multi(index) => index.remove(slot),
            Column::Unscaled(scaled, originals) => {
                let was_there = scaled.remove(slot);
                originals.remove(slot);
                was_there
            }
        }
    }

    /// Whether the slot has a vector here.
    pub fn has(&self, slot: Slot) -> bool {
        match self {
            Column::Dense(index) => index.has(slot),
            Column::Sparse(index) => index.has(slot),
            Column::Multi(index) => index.has(slot),
            Column::Unscaled(scaled, _) => scaled.has(slot),
        }
    }

    /// The vector of a slot.
    pub fn vector(&self, pin: &Pin<'_>, slot: Slot) -> Option<Vector> {
        match self {
            Column::Dense(index) => index.vector(pin, slot).map(|values| Vector::Dense(values.into_owned())),
            Column::Sparse(index) => index.to_vector(pin, slot).map(Vector::Sparse),
            Column::Multi(index) => index.vector(pin, slot).map(|vector| Vector::Multi(vector.into_owned())),
            Column::Unscaled(scaled, originals) => scaled.has(slot).then(|| originals.read(pin, slot))?,
        }
    }

    /// Like [`Column::vector`], but fails if the vector is not [intact](Column::is_intact).
    pub fn intact_vector(&self, pin: &Pin<'_>, slot: Slot) -> Result<Option<Vector>, NotIntact> {
        let vector = match self {
            Column::Dense(index) => {
                index.intact_vector(pin, slot).map(|values| Some(Vector::Dense(values?.into_owned())))
            }
            Column::Multi(index) => {
                index.has(slot).then(|| Some(Vector::Multi(index.rows().intact_vector(pin, slot)?.into_owned())))
            }
            Column::Unscaled(scaled, originals) => scaled.has(slot).then(|| originals.read(pin, slot)),
            Column::Sparse(_) => self.vector(pin, slot).map(Some),
        };
        vector.map(|vector| vector.ok_or(NotIntact)).transpose()
    }

    /// Like [`Column::intact_vector`] for several slots. Vectors that are not in memory are read in parallel.
    pub fn intact_vectors(&self, pin: &Pin<'_>, slots: &[Slot]) -> Result<Vec<Option<Vector>>, NotIntact> {
        if let Column::Dense(index) = self
            && index.is_evicted()
        {
            let checked = |vector: Option<Vec<f32>>| vector.map(Vector::Dense).ok_or(NotIntact);
            return index.read_intact(slots).into_iter().map(|vector| vector.map(checked).transpose()).collect();
        }
        self.read_ahead(slots.iter().copied());
        slots.iter().map(|slot| self.intact_vector(pin, *slot)).collect()
    }

    /// See [`DenseIndex::read_ahead`].
    pub fn read_ahead(&self, slots: impl Iterator<Item = Slot>) {
        if let Some(index) = self.dense() {
            index.read_ahead(slots);
        }
    }

    /// Whether its vectors are in mapped files, which a faulty device may change.
    pub fn is_on_disk(&self) -> bool {
        self.dense().is_some_and(|index| index.has_mapped_vectors())
    }

    /// Whether the slot's vector, if it has one, is unchanged.
    pub fn is_intact(&self, pin: &Pin<'_>, slot: Slot) -> bool {
        self.dense().is_none_or(|index| index.is_intact(pin, slot))
    }

    /// Whether the slot's vector is `vector`, bit for bit.
    pub fn holds(&self, pin: &Pin<'_>, slot: Slot, vector: &Vector) -> bool {
        match (self, vector) {
            (Column::Dense(index), Vector::Dense(values)) => index.holds(pin, slot, values),
            (Column::Multi(index), Vector::Multi(vector)) => {
                index.has(slot) && index.rows().fits(vector) && index.rows().holds(pin, slot, vector)
            }
            (Column::Unscaled(scaled, originals), vector) => scaled.has(slot) && originals.holds(pin, slot, vector),
            _ => self.vector(pin, slot).is_some_and(|held| held.is_same(vector)),
        }
    }

    /// The similarity between `query` and the vector of a slot as in docs/protocol.md, "Similarity": larger is closer
    /// for every metric; sparse vectors without a common index have 0. `None` if the slot has no vector here, or the
    /// query is of another kind or size.
    pub fn similarity(&self, pin: &Pin<'_>, query: &Vector, slot: Slot) -> Option<f32> {
        if !self.fits(query) {
            return None;
        }
        match (self, query) {
            (Column::Dense(index), Vector::Dense(query)) => index.distance(pin, query, slot).map(similarity),
            (Column::Sparse(index), Vector::Sparse(query)) => {
                index.dot(pin, query, slot).map(|product| product.unwrap_or(0.0))
            }
            (Column::Multi(index), Vector::Multi(query)) => index.distance(pin, query, slot).map(similarity),
            (Column::Unscaled(scaled, _), query) => scaled.similarity(pin, query, slot),
            _ => None,
        }
    }

    /// The nearest vectors to `query`, as distances (the similarity with its sign turned). A query of another kind or
    /// size finds nothing. Sparse vectors are only found if they share an index with the query, and `indexed_only` hides none
    /// of them: a few may never enter a posting list.
    pub fn search(
        &self,
        pin: &Pin<'_>,
        scratch: &mut Scratch,
        query: &Vector,
        params: &SearchParams<'_>,
        stop: &Stop,
    ) -> Result<SlotHits, Stopped> {
        if !self.fits(query) {
            return Ok(SlotHits::default());
        }
        match (self, query) {
            (Column::Dense(index), Vector::Dense(query)) => index.search(pin, scratch, query, params, stop),
            (Column::Multi(index), Vector::Multi(query)) => index.search(pin, scratch, query, params, stop),
            (Column::Sparse(index), Vector::Sparse(query)) => {
                index.search(pin, scratch, query, &SparseParams { k: params.k, filter: params.filter }, stop)
            }
            (Column::Unscaled(scaled, _), query) => scaled.search(pin, scratch, query, params, stop),
            _ => Ok(SlotHits::default()),
        }
    }

    /// Like [`Column::search`], but the hits whose distances fail `is_near` may be missing or have estimates, which saves reads. A distance
    /// that is smaller than one that passes must pass too. `wanted` is as in [`DenseIndex::search_for_some`].
    pub fn search_while(
        &self,
        (pin, scratch): (&Pin<'_>, &mut Scratch),
        query: &Vector,
        params: &SearchParams<'_>,
        (is_near, wanted): (&dyn Fn(f32) -> bool, Option<Wanted<'_>>),
        stop: &Stop,
    ) -> Result<SlotHits, Stopped> {
        match (self, query) {
            _ if !self.fits(query) => Ok(SlotHits::default()),
            (Column::Dense(index), Vector::Dense(query)) => {
                index.search_while((pin, scratch), query, params, (is_near, wanted), stop)
            }
            (Column::Multi(index), Vector::Multi(query)) => {
                index.search_while((pin, scratch, stop), query, params, is_near)
            }
            (Column::Unscaled(scaled, _), _) => {
                scaled.search_while((pin, scratch), query, params, (is_near, wanted), stop)
            }
            _ => self.search(pin, scratch, query, params, stop),
        }
    }

    /// Repeats a search to measure its recall, as the index does. Those of sparse vectors are exact.
    pub fn measure_recall(
        &self,
        pin: &Pin<'_>,
        scratch: &mut Scratch,
        query: &Vector,
        (params, target): (&SearchParams<'_>, Option<f64>),
        stop: &Stop,
    ) -> Result<Option<f64>, Stopped> {
        if !self.fits(query) {
            return Ok(None);
        }
        match (self, query) {
            (Column::Dense(index), Vector::Dense(query)) => {
                index.measure_recall(pin, scratch, query, (params, target), stop)
            }
            (Column::Multi(index), Vector::Multi(query)) => {
                index.measure_recall(pin, scratch, query, (params, target), stop)
            }
            (Column::Unscaled(scaled, _), query) => scaled.measure_recall(pin, scratch, query, (params, target), stop),
            _ => Ok(None),
        }
    }

    /// Begins with a beam width that was the default before a restart.
    pub fn restore_ef(&self, ef: usize) {
        match self {
            Column::Dense(index) => index.restore_ef(ef),
            Column::Multi(index) => index.restore_ef(ef),
            Column::Sparse(_) => {}
            Column::Unscaled(scaled, _) => scaled.restore_ef(ef),
        }
    }

    /// The recall of searches, as far as it was measured.
    pub fn recall_stats(&self) -> RecallStats {
        match self {
            Column::Dense(index) => index.recall_stats(),
            Column::Multi(index) => index.recall_stats(),
            Column::Sparse(_) => RecallStats::default(),
            Column::Unscaled(scaled, _) => scaled.recall_stats(),
        }
    }

    /// Whether such a search takes less time than starting it on another thread.
    pub fn is_quick(&self, params: &SearchParams<'_>) -> bool {
        match self {
            Column::Dense(index) => index.is_quick(params) && !index.is_paging(),
            Column::Multi(_) | Column::Sparse(_) => false,
            Column::Unscaled(scaled, _) => scaled.is_quick(params),
        }
    }

    /// The distance by which [`Column::search`] would find the slot; `None` if it would not.
    pub fn distance(&self, pin: &Pin<'_>, query: &Vector, slot: Slot) -> Option<f32> {
        match (self, query) {
            (Column::Sparse(index), Vector::Sparse(query)) => {
                index.dot(pin, query, slot).flatten().map(|product| 0.0 - product)
            }
            _ => self.similarity(pin, query, slot).map(|similarity| 0.0 - similarity),
        }
    }

    /// Memory of its vectors and its index.
    pub fn memory(&self) -> IndexMemory {
        match self {
            Column::Dense(index) => index.memory(),
            Column::Sparse(index) => index.memory(),
            Column::Multi(index) => index.memory(),
            Column::Unscaled(scaled, originals) => {
                scaled.memory() + IndexMemory { vectors: originals.usage(), ..IndexMemory::default() }
            }
        }
    }

    /// Works on the index for about `budget` units. Returns how many were done.
    pub fn work(&self, scratch: &mut Scratch, budget: usize) -> usize {
        match self {
            Column::Dense(index) => index.work_on_gpu(scratch, &Stop::of_thread()) + index.work(scratch, budget),
            Column::Sparse(index) => index.work(budget),
            Column::Multi(index) => index.work(scratch, budget),
            Column::Unscaled(scaled, _) => scaled.work(scratch, budget),
        }
    }

    /// A search among fewer vectors than this is exact.
    pub fn full_scan_limit(&self) -> u64 {
        match self {
            Column::Dense(index) => index.full_scan_limit(),
            Column::Multi(index) => index.full_scan_limit(),
            Column::Sparse(_) => u64::MAX,
            Column::Unscaled(scaled, _) => scaled.full_scan_limit(),
        }
    }

    /// Returns whether every search scans all vectors.
    pub fn is_flat(&self) -> bool {
        match self {
            Column::Dense(index) => index.is_flat(),
            Column::Multi(index) => index.is_flat(),
            Column::Sparse(_) => false,
            Column::Unscaled(scaled, _) => scaled.is_flat(),
        }
    }

    /// The default beam width of searches.
    pub fn default_ef(&self) -> usize {
        match self {
            Column::Dense(index) => index.default_ef(),
            Column::Multi(index) => index.default_ef(),
            Column::Sparse(_) => 0,
            Column::Unscaled(scaled, _) => scaled.default_ef(),
        }
    }

    /// Determines how distances are converted to scores and how ties are ordered. For sparse vectors, that is the dot
    /// product.
    pub fn metric(&self) -> Metric {
        match self {
            Column::Dense(index) => index.params().metric,
            Column::Multi(index) => index.params().metric,
            Column::Sparse(_) => Metric::Dot,
            Column::Unscaled(scaled, _) => scaled.metric(),
        }
    }

    /// All vectors.
    pub fn live_len(&self) -> usize {
        match self {
            Column::Dense(index) => index.live_len(),
            Column::Multi(index) => index.live_len(),
            Column::Sparse(index) => index.live_len(),
            Column::Unscaled(scaled, _) => scaled.live_len(),
        }
    }

    /// Vectors that are found without a scan. Without a graph, none is indexed and none is waiting.
    pub fn indexed_len(&self) -> usize {
        match self {
            Column::Dense(index) if index.params().m == 0 => 0,
            Column::Multi(index) if index.params().m == 0 => 0,
            Column::Dense(index) => index.indexed_len(),
            Column::Multi(index) => index.indexed_len(),
            Column::Sparse(index) => index.indexed_len(),
            Column::Unscaled(scaled, _) => scaled.indexed_len(),
        }
    }

    /// Vectors that are not indexed yet. Searches scan them.
    pub fn tail_len(&self) -> usize {
        match self {
            Column::Dense(index) => index.waiting_len(),
            Column::Multi(index) => index.waiting_len(),
            Column::Sparse(index) => index.waiting_len(),
            Column::Unscaled(scaled, _) => scaled.tail_len(),
        }
    }

    /// Returns how many of these cannot be indexed, because they could not be read.
    pub(super) fn unreadable_len(&self) -> usize {
        match self {
            Column::Dense(index) => index.unreadable_len(),
            Column::Multi(index) => index.unreadable_len(),
            Column::Sparse(_) => 0,
            Column::Unscaled(scaled, _) => scaled.unreadable_len(),
        }
    }

    /// Writes its file of a checkpoint, if it has one ([`VectorSettings::checkpoint_kind`]).
    pub fn write_checkpoint(&self, pin: &Pin<'_>, path: &Path, stamp: u64, name: &str) -> io::Result<()> {
        match self {
            Column::Dense(index) => index.write_checkpoint(pin, path, stamp),
            Column::Multi(index) => index.write_checkpoint(pin, path, stamp),
            Column::Sparse(index) => index.write_checkpoint(pin, path, stamp, name),
            Column::Unscaled(..) => Ok(()),
        }
    }

    /// Writes more files beside that one, with which a start need not read the vectors, and knows the parameters of the index.
    pub fn save_rows(&self, pin: &Pin<'_>, path: &Path, stamp: u64, name: &str) -> io::Result<()> {
        if let Some(params) = self.settings().params().filter(|params| params.m > 0) {
            saved_params::write(path, params, stamp)?;
        }
        match self {
            Column::Dense(index) => index.save_rows(pin, &beside(path, ROWS_SUFFIX), stamp),
            Column::Sparse(index) => index.save_rows(pin, &beside(path, ROWS_SUFFIX), stamp, name),
            Column::Multi(index) => index.save_rows(pin, &beside(path, ROWS_SUFFIX), stamp),
            Column::Unscaled(..) => Ok(()),
        }
    }
}

/// A column while its shard is being opened.
pub enum RestoringColumn {
    Dense(Box<Restoring<DenseRows>>),
    Multi(Box<Restoring<MultiRows>>),
    Sparse(Box<RestoringSparse>),
    /// Without a checkpoint.
    New(Column),
}

impl RestoringColumn {
    /// Reads the column's file of a checkpoint.
    pub fn load(
        slots: &Arc<Slots>,
        settings: &VectorSettings,
        files: &IndexFiles,
        path: &Path,
        (stamp, name): (u64, &str),
    ) -> Result<RestoringColumn, CheckpointError> {
        let slots_of = || Arc::clone(slots);
        Ok(match settings {
            VectorSettings::Dense(params) => {
                RestoringColumn::Dense(Box::new(DenseIndex::load(slots_of(), *params, Some(files), path, stamp)?))
            }
            VectorSettings::Multi(params) => {
                RestoringColumn::Multi(Box::new(MultiIndex::load(slots_of(), *params, path, stamp)?))
            }
            VectorSettings::Sparse => {
                RestoringColumn::Sparse(Box::new(SparseIndex::load(slots_of(), path, stamp, name)?))
            }
            VectorSettings::UnscaledDense(_) | VectorSettings::UnscaledMulti(_) => {
                RestoringColumn::New(Column::new(slots, settings, files))
            }
        })
    }

    /// Like [`RestoringColumn::load`], but also reads what [`Column::save_rows`] has written. Dense vectors and multivectors are read
    /// from `source` later. The index keeps the parameters with which it was built, so it may have to be rebuilt for `settings`.
    /// The inner result is true if the column [has](RestoringColumn::has) every slot that had a vector in the checkpoint. The column is
    /// usable even if that is an error.
    pub fn load_with_rows(
        (slots, settings, files): (&Arc<Slots>, &VectorSettings, &IndexFiles),
        (path, stamp, name): (&Path, u64, &str),
        source: impl FnOnce(&IndexParams) -> Box<dyn VectorSource>,
        join: Join,
    ) -> Result<(RestoringColumn, Result<bool, CheckpointError>), CheckpointError> {
        let rows_path = beside(path, ROWS_SUFFIX);
        if let Some(params) = settings.params().filter(|params| params.m > 0 && path.exists()) {
            // If this fails, the next checkpoint writes the file.
            let _ = saved_params::write_if_missing(path, params, stamp);
        }
        if let VectorSettings::Dense(params) = settings {
            let new = |params| DenseIndex::with_source(Arc::clone(slots), params, files, source(&params));
            let index =
                DenseIndex::with_structure(saved_params::read(path, *params, stamp), is_inverted_file(path), new);
            let (index, has_rows) = Restoring::read_with_rows(index, (path, &rows_path, stamp), join)?;
            return Ok((RestoringColumn::Dense(Box::new(index)), has_rows));
        }
        if let VectorSettings::Multi(params) | VectorSettings::UnscaledMulti(params) = settings {
            let is_unscaled = matches!(settings, VectorSettings::UnscaledMulti(_));
            let index = MultiIndex::with_source(
                Arc::clone(slots),
                saved_params::read(path, *params, stamp),
                source(params),
                is_unscaled,
            );
            // Earlier releases saved nothing of unscaled multivectors.
            if is_unscaled && !path.exists() {
                return Ok((RestoringColumn::New(Column::Multi(Arc::new(index))), Ok(false)));
            }
            let (index, has_rows) = index.load_with_rows((path, &rows_path, stamp))?;
            return Ok((RestoringColumn::Multi(Box::new(index)), has_rows));
        }
        let mut column = RestoringColumn::load(slots, settings, files, path, (stamp, name))?;
        let has_rows = match &mut column {
            RestoringColumn::Sparse(index) => index.load_rows(&rows_path, stamp, name).map(|()| true),
            _ => Ok(false),
        };
        Ok((column, has_rows))
    }

    /// Puts the vector of a slot back, or adds it.
    pub fn put(&mut self, slot: Slot, vector: Vector) {
        match (self, vector) {
            (RestoringColumn::Dense(index), Vector::Dense(values)) if values.len() == index.params().dim => {
                index.put(slot, &values);
            }
            (RestoringColumn::Multi(index), Vector::Multi(vector)) if vector.dim() == index.params().dim => {
                index.put(slot, &vector);
            }
            (RestoringColumn::Sparse(index), Vector::Sparse(vector)) => index.put(slot, vector),
            (RestoringColumn::New(column), vector) => column.put(slot, &vector),
            // From a dropped vector of the same name.
            _ => {}
        }
    }

    /// Whether the checkpoint has the vector of a slot, so that it need not be read.
    pub fn has(&self, slot: Slot) -> bool {
        match self {
            RestoringColumn::Dense(index) => index.has(slot),
            RestoringColumn::Sparse(index) => index.has(slot),
            RestoringColumn::Multi(index) => index.has(slot),
            RestoringColumn::New(_) => false,
        }
    }

    /// Puts back the vectors that it [has](RestoringColumn::has) of these slots.
    pub fn keep_all(&self, slots: &Bitmap) {
        match self {
            RestoringColumn::Dense(index) => index.keep_all(slots),
            _ => slots.iter().filter(|slot| self.has(*slot)).for_each(|slot| self.keep(slot)),
        }
    }

    /// Puts back a vector that it [has](RestoringColumn::has).
    pub fn keep(&self, slot: Slot) {
        match self {
            RestoringColumn::Dense(index) => index.keep(slot),
            RestoringColumn::Sparse(index) => index.keep(slot),
            RestoringColumn::Multi(index) => index.keep(slot),
            RestoringColumn::New(_) => {}
        }
    }

    /// To be called when every vector that still exists has been put back.
    pub fn finish(self) -> Column {
        match self {
            RestoringColumn::Dense(index) => Column::Dense(Arc::new(index.finish())),
            RestoringColumn::Multi(index) => Column::Multi(Arc::new(index.finish())),
            RestoringColumn::Sparse(index) => Column::Sparse(Arc::new(index.finish())),
            RestoringColumn::New(column) => column,
        }
    }
}

fn similarity(distance: f32) -> f32 {
    0.0 - distance
}
