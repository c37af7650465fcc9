//! One named vector of one shard: its vectors, their graph or inverted file, and the pending work on it.
//!
//! The stages of a slot: absent; in the tail (put, and scanned by searches); being linked; linked (found through the
//! graph); absent again after removal, once the repair has removed all links to it. Whether the slot may be found is a
//! separate bit, which `put` sets and `remove` clears immediately. In an inverted file, a slot's entries in lists are its links.
//!
//! [`super::invariants`] states why searches find every live slot. These rules let threads share the index:
//! - A slot leaves the tail after it was linked. A search reads the tail before it walks the graph, so it does not miss a slot that is
//!   linked meanwhile.
//! - A vector is written once per generation of its slot, before the slot's live bit is set; a slot begins a new
//!   generation only after all pins that can know the old one were dropped. So vectors are read without locks.
//! - `put` and `remove` are called by one thread at a time, the writer of the slots; everything else by any.

use std::borrow::Cow;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};

use parking_lot::{Mutex, MutexGuard};
use quiver_paging::pager::{IndexFiles, Segments, Usage};
use quiver_paging::slots::{Bitmap, LiveBits, Pin, Slots, Unused, slots_of_word};

use super::hnsw::{Audit, Batch, Progress};
use super::ivf::{Indexed, InvertedFile};
use super::recall::Recall;
use super::repair::Sweep;
use super::stages::{SlotState, Stage};
use super::tokens::{ROWS_PER_UNIT, TokenIndex};
use super::work::{Repairs, WorkQueue, let_others_act};
use crate::distance::Distances;
#[cfg(feature = "gpu")]
use crate::index::gpu::Attachment;
use crate::index::graph::Graph;
use crate::index::quantization::CodeBuffer;
use crate::index::search::{Scratch, Stop};
use crate::index::vectors::{
    DenseRows, IndexMemory, IndexParams, MultiRows, Norms, NotIntact, Rows, UNREADABLE, VectorSource, VectorStorage,
};
use quiver_model::Slot;

/// Settings of an index that may change while it is used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Tuning {
    /// Searches scan, and find the true nearest, if the eligible vectors take fewer bytes than this, as f32.
    pub scan_bytes: u64,
    /// Whether new vectors are linked into the graph. If not, they stay in the tail.
    pub is_linking: bool,
}

impl Default for Tuning {
    fn default() -> Tuning {
        Tuning { scan_bytes: 0, is_linking: true }
    }
}

/// The index of one dense vector of one shard.
pub type DenseIndex = VectorIndex<DenseRows>;

/// The index of one multivector of one shard.
pub type MultiIndex = VectorIndex<MultiRows>;

/// The index of one named vector of one shard.
#[derive(Debug)]
pub struct VectorIndex<R> {
    pub(super) slots: Arc<Slots>,
    pub(super) params: IndexParams,
    /// As the settings say by now, which may be more on disk than in `params`, and a graph where that has an inverted file or the
    /// other way round. Locked briefly.
    pub(super) storage: Mutex<VectorStorage>,
    pub(super) rows: R,
    pub(super) structure: Structure,
    /// Slots that may be found.
    pub(super) live: LiveBits,
    /// Slots that were encoded in this generation; unused if there are no codes. Cleared before the slot is live again.
    pub(super) encoded: LiveBits,
    /// Slots that searches scan, since they are not linked yet, or unreachable. Some may be dead for a moment.
    pub(super) tail: LiveBits,
    /// Number of dead slots that are linked or being linked, so that walks may still pass through them.
    dead_len: AtomicUsize,
    /// The number of slots at [`Stage::Unreadable`]. It changes under the lock of the work queue.
    pub(super) unreadable_len: AtomicUsize,
    /// About how many removed slots searches have visited since the last sweep began.
    pub(super) dead_visits: AtomicUsize,
    /// Locked briefly once per put, remove and unit of work, never by a search; by a put also while it makes room in
    /// memory. It also guards all changes of a graph's cycle and entry point. Lock order: this one, then the slot table's, or
    /// those of rows.
    pub(super) work: Mutex<WorkQueue>,
    /// As in [`Tuning`].
    scan_bytes: AtomicU64,
    /// As in [`Tuning`]. Changed while `work` is locked, as slots are only queued if it is set.
    is_linking: AtomicBool,
    pub(super) audit: Audit,
    pub(super) recall: Recall,
    #[cfg(feature = "gpu")]
    pub(in crate::index) gpu: Attachment,
}

/// What leads a search to the nearest vectors.
#[derive(Debug)]
pub(super) enum Structure {
    /// Nothing, as `m` is 0.
    Flat,
    Graph(Box<Graph>),
    Inverted(Box<InvertedFile>),
    Tokens(Box<TokenIndex>),
}

/// One unit of work.
enum Task {
    Link(Slot),
    Relink(Slot),
    Batch(Arc<Batch>),
    Sweep(Arc<Sweep>),
}

impl<R: Rows> VectorIndex<R> {
    /// An empty index for the slots of its shard. Without `files`, or if their device is full, all of it is in memory.
    pub fn new(slots: Arc<Slots>, params: IndexParams, files: Option<&IndexFiles>) -> VectorIndex<R> {
        VectorIndex::with_kernel(slots, params, Distances::new(params.metric), files)
    }

    /// # Panics
    /// If the kernel is not one of the parameters' metric.
    pub(super) fn with_kernel(
        slots: Arc<Slots>,
        params: IndexParams,
        kernel: Distances,
        files: Option<&IndexFiles>,
    ) -> VectorIndex<R> {
        assert_eq!(kernel.metric(), params.metric);
        VectorIndex::with_rows(R::new(&slots, &params, kernel, files), slots, params, files)
    }

    fn with_rows(rows: R, slots: Arc<Slots>, params: IndexParams, files: Option<&IndexFiles>) -> VectorIndex<R> {
        let structure = match params.m {
            0 => Structure::Flat,
            _ if rows.multi().is_some() => Structure::Tokens(Box::default()),
            _ if params.storage.is_inverted && rows.dense().is_some() => {
                Structure::Inverted(Box::new(InvertedFile::new(&params)))
            }
            m => Structure::Graph(Box::new(Graph::new(m, files))),
        };
        let index = VectorIndex {
            storage: Mutex::new(params.storage),
            rows,
            slots,
            params,
            structure,
            live: LiveBits::new(),
            encoded: LiveBits::new(),
            tail: LiveBits::new(),
            dead_len: AtomicUsize::new(0),
            unreadable_len: AtomicUsize::new(0),
            dead_visits: AtomicUsize::new(0),
            work: Mutex::new(WorkQueue::default()),
            scan_bytes: AtomicU64::new(Tuning::default().scan_bytes),
            is_linking: AtomicBool::new(Tuning::default().is_linking),
            audit: Audit::default(),
            recall: Recall::new(params.ef_construction),
            #[cfg(feature = "gpu")]
            gpu: Attachment::new(),
        };
        index.keep_links_on_disk(params.storage);
        index
    }

    fn keep_links_on_disk(&self, storage: VectorStorage) {
        if let Some(graph) = self.graph().filter(|_| storage.links_on_disk) {
            graph.segments().keep_on_disk();
        }
    }

    #[inline]
    pub(super) fn graph(&self) -> Option<&Graph> {
        if let Structure::Graph(graph) = &self.structure { Some(graph) } else { None }
    }

    #[inline]
    pub(super) fn inverted(&self) -> Option<&InvertedFile> {
        if let Structure::Inverted(inverted) = &self.structure { Some(inverted) } else { None }
    }

    #[inline]
    pub(super) fn tokens(&self) -> Option<&TokenIndex> {
        if let Structure::Tokens(tokens) = &self.structure { Some(tokens) } else { None }
    }

    /// The lengths of dense vectors under Dot.
    pub(super) fn norms(&self) -> Option<&Norms> {
        self.rows.dense()?.norms.as_ref()
    }

    /// Whether searches walk through a graph, as opposed to scanning or probing lists.
    pub fn has_graph(&self) -> bool {
        self.graph().is_some()
    }

    /// Whether every search scans.
    pub(in crate::index) fn is_flat(&self) -> bool {
        matches!(self.structure, Structure::Flat)
    }

    /// The vectors as an inverted file takes them.
    pub(super) fn indexed<'a>(&'a self, pin: &'a Pin<'a>) -> Indexed<'a> {
        Indexed { rows: self.rows.dense().expect("only dense vectors have inverted files"), live: &self.live, pin }
    }

    /// Changes the settings.
    pub fn tune(&self, tuning: Tuning) {
        self.scan_bytes.store(tuning.scan_bytes, Ordering::Relaxed);
        let mut work = self.work.lock();
        if self.is_linking.swap(tuning.is_linking, Ordering::Relaxed) != tuning.is_linking {
            work.to_link.clear();
            if tuning.is_linking {
                work.to_link.extend(self.tail.snapshot(self.slots.bound()).iter());
            }
        }
    }

    /// Whether a search among this many vectors scans them.
    pub(super) fn is_scanned(&self, vector_count: usize) -> bool {
        (vector_count as u64).saturating_mul(self.rows.vector_bytes()) < self.scan_bytes.load(Ordering::Relaxed)
    }

    /// Returns the smallest number of vectors that a search does not have to scan.
    pub(in crate::index) fn full_scan_limit(&self) -> u64 {
        self.scan_bytes.load(Ordering::Relaxed).div_ceil(self.rows.vector_bytes().max(1))
    }

    /// The parameters of the index.
    pub fn params(&self) -> &IndexParams {
        &self.params
    }

    /// What its parts take.
    pub fn memory(&self) -> IndexMemory {
        /// Live, encoded, in the tail.
        const BITS_PER_SLOT: usize = 3;
        let work = self.work.lock();
        let queued = work.to_link.capacity() + work.to_relink.capacity() + work.to_repair.len();
        let bytes = work.stages.memory_bytes() + work.bound() * BITS_PER_SLOT / 8 + queued * size_of::<Slot>();
        drop(work);
        let links = self.graph().map(Graph::usage).unwrap_or_default();
        let lists =
            self.inverted().map(InvertedFile::usage).or(self.tokens().map(TokenIndex::usage)).unwrap_or_default();
        self.rows.memory() + IndexMemory { links, lists, slots: Usage::in_heap(bytes), ..IndexMemory::default() }
    }

    /// Gives back the memory of these slots.
    pub fn release(&self, unused: &Unused) {
        let mut work = self.work.lock();
        work.stages.truncate(unused.first());
        work.to_link.shrink_to_fit();
        drop(work);
        self.rows.release(unused);
        self.graph().iter().for_each(|graph| graph.release(unused));
    }

    /// Sets when removed slots are freed.
    pub fn set_repairs(&self, repairs: Repairs) {
        self.work.lock().repairs = repairs;
    }

    /// Stores the vector of a slot that was just allocated. Searches that begin after the return find it.
    ///
    /// # Panics
    /// If the vector, or a row of it, has another length than `dim`, or the slot has a vector already.
    pub fn put(&self, slot: Slot, vector: &R::Vector) {
        assert!(self.rows.fits(vector));
        self.put_unless_stored(slot, Some(vector));
    }

    /// As [`VectorIndex::put`]; without a vector for a slot whose row was loaded.
    pub(super) fn put_unless_stored(&self, slot: Slot, vector: Option<&R::Vector>) {
        self.put_locked(&mut self.work.lock(), slot, vector);
    }

    /// Like [`VectorIndex::put_unless_stored`], for a vector that is also in the slot `from`. Returns whether that is indexed. The caller
    /// must then link `to` in its place.
    pub(super) fn begin_move(&self, (from, to): (Slot, Slot), vector: Option<&R::Vector>) -> bool {
        let mut work = self.work.lock();
        self.put_locked(&mut work, to, vector);
        let is_indexed = self.live.contains(from) && !self.tail.contains(from) && work.stage(to) == Stage::Tail;
        if is_indexed {
            work.state(to).stage = Stage::Linking;
            work.to_link.pop_back_if(|queued| *queued == to);
        }
        is_indexed
    }

    fn put_locked(&self, work: &mut WorkQueue, slot: Slot, vector: Option<&R::Vector>) {
        let generation = self.slots.generation(slot);
        let state = work.state(slot);
        assert_ne!(
            { state.generation },
            generation,
            "slot {} already has a vector in its generation {generation}",
            slot.0
        );
        // A slot whose links were loaded from a checkpoint is linked and held before it has its vector.
        let is_linked = state.stage == Stage::Linked;
        if !is_linked {
            self.slots.hold(slot);
        }
        self.encoded.grow_to(slot);
        self.live.grow_to(slot);
        self.tail.grow_to(slot);
        if let Some(vector) = vector {
            if !is_linked {
                self.encoded.clear(slot);
            }
            self.rows.write(slot, vector);
            if let Some(rows) = self.rows.dense().filter(|_| !self.encoded.contains(slot))
                && rows.encode_if_evicted(slot, R::numbers(vector), &mut work.buffer)
            {
                self.encoded.set(slot);
            }
        }
        #[cfg(feature = "gpu")]
        self.gpu.note_put(slot);
        let stage = if is_linked || self.is_flat() { Stage::Linked } else { Stage::Tail };
        if stage == Stage::Tail {
            if let Some(graph) = self.graph() {
                graph.grow_to(slot);
                graph.clear(slot);
            }
            self.tail.set(slot);
            self.plan_link(work, slot);
        }
        // A live slot that is not in the tail counts as linked, so this comes last.
        self.live.set(slot);
        *work.state(slot) = SlotState { stage, generation };
        work.changes += 1;
    }

    /// Makes those of `slots` live whose rows and links were loaded, and returns the others.
    pub(super) fn revive_linked(&self, slots: impl Iterator<Item = Slot>) -> Vec<Slot> {
        let mut work = self.work.lock();
        let (mut revived, mut others) = (Bitmap::new(work.bound()), Vec::new());
        for slot in slots {
            match work.stage(slot) {
                Stage::Linked => (work.state(slot).generation, _) = (self.slots.generation(slot), revived.set(slot)),
                _ => others.push(slot),
            }
        }
        self.tail.grow_to(Slot(revived.end() as u32));
        #[cfg(feature = "gpu")]
        self.gpu.note_loaded(&revived);
        self.live.add_all(&revived);
        work.changes += revived.count();
        others
    }

    pub(super) fn plan_link(&self, work: &mut WorkQueue, slot: Slot) {
        if self.is_linking.load(Ordering::Relaxed) {
            work.to_link.push_back(slot);
        }
    }

    /// Removes `slot`: searches that begin after the return do not find it. Queues the repair of its links. Returns
    /// whether it was live.
    pub fn remove(&self, slot: Slot) -> bool {
        let mut work = self.work.lock();
        if let Some((graph, to)) = self.graph().zip(work.moves.remove(&slot)) {
            MutexGuard::unlocked(&mut work, || self.redirect_links(graph, (slot, to)));
        }
        if !self.live.clear(slot) {
            return false;
        }
        self.rows.multi().iter().for_each(|rows| rows.remove(slot));
        work.changes += 1;
        if self.is_flat() {
            work.state(slot).stage = Stage::Absent;
            self.slots.release(slot);
            return true;
        }
        self.tail.clear(slot);
        match work.state(slot).stage {
            Stage::Absent => {}
            stage @ (Stage::Tail | Stage::Unreadable) => {
                self.unreadable_len.fetch_sub(usize::from(stage == Stage::Unreadable), Ordering::Relaxed);
                work.state(slot).stage = Stage::Absent;
                self.slots.release(slot);
            }
            Stage::Linked => {
                self.dead_len.fetch_add(1, Ordering::SeqCst);
                work.to_repair.push(slot);
            }
            // The thread that links it will find it dead and queue it.
            Stage::Linking => {
                self.dead_len.fetch_add(1, Ordering::SeqCst);
            }
        }
        true
    }

    /// Does up to `budget` units of work (a unit links one slot, or repairs some rows) and returns how many were done;
    /// 0 means that there is nothing to do. Any number of threads may call it at once.
    pub fn work(&self, scratch: &mut Scratch, budget: usize) -> usize {
        let mut done = if budget > 0 { self.encode_tail() } else { 0 };
        let stop = Stop::of_thread();
        while done < budget && !self.is_flat() && stop.poll().is_ok() {
            // New lists alternate with the other work too.
            let tokens = self.tokens().filter(|_| self.is_linking.load(Ordering::Relaxed));
            let renewed = tokens.map_or(0, |tokens| self.renew_lists(tokens, scratch));
            done += renewed;
            // Linking and repairing alternate, so that neither waits for the other.
            let pin = self.slots.pin();
            // Nothing scans the points that an audit has yet to repair, so it also runs during a load and while linking is off.
            if let Some(graph) = self.graph().filter(|_| done % 2 == 1 && self.is_auditing()) {
                self.audit_next(graph, &pin, scratch);
            }
            let task = self.next_task(done % 2 == 0);
            if let Some(rows) = self.rows.dense().filter(|_| task.is_some()) {
                rows.prepare_link_codes();
            }
            let_others_act();
            match (task, &self.structure) {
                (Some(Task::Link(slot)), Structure::Graph(graph)) => self.link_first(graph, &pin, scratch, slot),
                (Some(Task::Relink(slot)), Structure::Graph(graph)) => self.relink(graph, &pin, scratch, slot),
                (Some(Task::Batch(batch)), Structure::Graph(graph)) => {
                    if self.work_on_batch(graph, &pin, scratch, &batch) == Progress::Prepared {
                        return done + 1;
                    }
                }
                (None, Structure::Graph(graph)) if self.is_auditing() && self.audit_next(graph, &pin, scratch) => {}
                (Some(Task::Link(slot)), Structure::Inverted(inverted)) => match self.rows.read(&pin, slot) {
                    Ok(vector) => self.add_to_lists(inverted, &pin, scratch, (slot, R::numbers(&vector))),
                    Err(NotIntact) => self.abandon_link(slot),
                },
                (Some(Task::Sweep(sweep)), Structure::Graph(graph)) => self.sweep_some(graph, &pin, scratch, &sweep),
                // Each slot counts, so that the checkpoint that frees them is due.
                (Some(Task::Sweep(sweep)), Structure::Inverted(inverted)) => {
                    done += self.sweep_lists(&sweep, |swept| inverted.sweep(self.indexed(&pin).rows, swept))
                }
                (None, Structure::Inverted(inverted)) if inverted.merge_one(self.indexed(&pin), scratch) => {}
                (Some(Task::Link(slot)), Structure::Tokens(tokens)) => {
                    done += self.add_tokens(tokens, &pin, scratch, slot)
                }
                (Some(Task::Sweep(sweep)), Structure::Tokens(tokens)) => {
                    done += self.sweep_lists(&sweep, |swept| tokens.sweep(swept))
                }
                (None, _) if renewed > 0 => continue,
                _ => break,
            }
            done += 1;
        }
        // The writer has encoded these rows. They count, so that a checkpoint becomes due that spares a start this work.
        done + self.rows.multi().map_or(0, |rows| rows.take_encoded_rows() / (16 * ROWS_PER_UNIT))
    }

    /// Links a slot in an inverted file.
    pub(super) fn add_to_lists(
        &self,
        inverted: &InvertedFile,
        pin: &Pin<'_>,
        scratch: &mut Scratch,
        (slot, vector): (Slot, &[f32]),
    ) {
        if self.encode(pin, slot, &mut scratch.code).is_err() {
            return self.abandon_link(slot);
        }
        inverted.insert(self.indexed(pin), scratch, (slot, vector));
        let_others_act();
        self.finish_link(slot);
    }

    /// Returns the slots of the tail that searches can only compare by reading their vectors from the storage.
    pub(super) fn unencoded_tail(&self) -> impl Iterator<Item = Slot> {
        let bound = if self.rows.dense().is_some_and(DenseRows::is_evicted) { self.slots.bound() } else { 0 };
        self.tail.words(bound).flat_map(|(i, word)| slots_of_word(i, word & !self.encoded.word(i)))
    }

    /// Encodes some of these, even while linking is off. Returns the units of work.
    fn encode_tail(&self) -> usize {
        const SLOTS_MAX: usize = 64;
        const SLOTS_PER_UNIT: usize = 16;
        if self.unencoded_tail().next().is_none() {
            return 0;
        }
        let pin = self.slots.pin();
        // A slot that is being linked is encoded by that thread.
        let is_free = |work: &mut WorkQueue, slot| work.state(slot).stage == Stage::Tail;
        let mut work = self.work.lock();
        let slots: Vec<Slot> = self.unencoded_tail().filter(|slot| is_free(&mut work, *slot)).take(SLOTS_MAX).collect();
        MutexGuard::unlocked(&mut work, || self.rows.read_ahead(&slots));
        for slot in &slots {
            if is_free(&mut work, *slot) && self.write_code(&pin, *slot, &mut work.buffer).is_err() {
                self.set_unreadable(&mut work, *slot);
            }
        }
        slots.len().div_ceil(SLOTS_PER_UNIT)
    }

    fn next_task(&self, prefers_link: bool) -> Option<Task> {
        let mut work = self.work.lock();
        if work.sweep.is_none() && self.is_repair_due(&work) {
            work.repairs = Repairs::WhenMany;
            work.sweep = Some(Arc::new(self.start_sweep(&mut work)));
        }
        let sweep = work.sweep.as_ref().filter(|sweep| sweep.has_more()).cloned();
        if let Some(sweep) = sweep.filter(|_| !prefers_link) {
            return Some(Task::Sweep(sweep));
        }
        self.update_batch(&mut work);
        if let Some(batch) = &work.batch {
            return Some(Task::Batch(Arc::clone(batch)));
        }
        if let Some(slot) = (!self.awaits_lists()).then(|| work.next_link()).flatten() {
            return Some(Task::Link(slot));
        }
        match work.sweep.as_ref().filter(|sweep| sweep.has_more()).cloned() {
            Some(sweep) => Some(Task::Sweep(sweep)),
            None if self.is_linking.load(Ordering::Relaxed) => work.next_relink(&self.live).map(Task::Relink),
            None => None,
        }
    }

    /// Takes up to `count` slots that are to be linked. Each has to be linked or abandoned.
    #[cfg(feature = "gpu")]
    pub(super) fn take_links(&self, count: usize) -> Vec<Slot> {
        let mut work = self.work.lock();
        std::iter::from_fn(|| work.next_link()).take(count).collect()
    }

    /// Marks a slot as linked, once it is in its lists.
    pub(super) fn finish_link(&self, slot: Slot) {
        self.finish_link_after(slot, &[]);
    }

    /// Marks a slot as linked. In a graph, it joins the cycle after the first of `places` that is still there. If the thread has been
    /// stopped, its links may be incomplete, so it stays unindexed until the next start.
    pub(super) fn finish_link_after(&self, slot: Slot, places: &[Slot]) {
        if Stop::of_thread().is_raised() {
            return;
        }
        let mut work = self.work.lock();
        if !self.live.contains(slot) {
            work.to_repair.push(slot);
        } else if let Some(graph) = self.graph() {
            self.join_cycle(graph, &work, slot, places);
        }
        work.state(slot).stage = Stage::Linked;
        self.tail.clear(slot);
    }

    /// Gives up linking a slot whose vector cannot be read. Usually its point is being replaced. Otherwise it stays in the tail, where
    /// searches report the error.
    pub(super) fn abandon_link(&self, slot: Slot) {
        let mut work = self.work.lock();
        if self.live.contains(slot) {
            self.set_unreadable(&mut work, slot);
        } else {
            work.state(slot).stage = Stage::Absent;
            self.dead_len.fetch_sub(1, Ordering::SeqCst);
            self.slots.release(slot);
        }
    }

    fn set_unreadable(&self, work: &mut WorkQueue, slot: Slot) {
        work.state(slot).stage = Stage::Unreadable;
        self.unreadable_len.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns the number of unindexed vectors that index work cannot add, because they could not be read.
    pub(in crate::index) fn unreadable_len(&self) -> usize {
        self.unreadable_len.load(Ordering::Relaxed)
    }

    fn is_repair_due(&self, work: &WorkQueue) -> bool {
        !work.to_repair.is_empty()
            && match work.repairs {
                Repairs::WhenMany => work.to_repair.len() * 64 >= self.live.count() || self.do_searches_need_sweep(),
                Repairs::Deferred => false,
                Repairs::Now => true,
            }
    }

    /// Releases repaired slots, to which no link leads any more.
    pub(super) fn finish_repair(&self, repaired: &[Slot]) {
        let mut work = self.work.lock();
        for slot in repaired {
            work.state(*slot).stage = Stage::Absent;
            self.slots.release(*slot);
        }
        self.dead_len.fetch_sub(repaired.len(), Ordering::SeqCst);
        work.sweep = None;
    }

    /// Marks the slots of a loaded or copied structure as linked. They need not have their vectors yet.
    pub(super) fn claim_linked(&self, linked: &Bitmap) {
        self.rows.dense().iter().for_each(|rows| rows.promise(linked));
        let mut work = self.work.lock();
        for slot in linked.iter() {
            if std::mem::replace(&mut work.state(slot).stage, Stage::Linked) == Stage::Absent {
                self.slots.hold(slot);
            } else {
                self.tail.clear(slot);
            }
        }
    }

    /// Encodes a slot that no link names in this generation yet, unless it has its code.
    pub(super) fn encode(&self, pin: &Pin<'_>, slot: Slot, buffer: &mut CodeBuffer) -> Result<(), NotIntact> {
        self.write_code(pin, slot, buffer)?;
        self.graph().iter().for_each(|graph| graph.outposts.offer(self, pin, slot));
        Ok(())
    }

    /// Like [`VectorIndex::encode`], but does not offer the slot as an outpost.
    pub(super) fn write_code(&self, pin: &Pin<'_>, slot: Slot, buffer: &mut CodeBuffer) -> Result<(), NotIntact> {
        if !self.encoded.contains(slot) {
            self.rows.dense().map_or(Ok(()), |rows| rows.write_code(pin, slot, || self.sample(), buffer))?;
            self.encoded.grow_to(slot);
            self.encoded.set(slot);
        }
        Ok(())
    }

    /// Encodes the slots of a loaded graph, once their vectors were put back. Searches scan those that cannot be read.
    pub(super) fn encode_linked(&self) {
        /// Vectors that are read from files at once.
        const READ_AHEAD: usize = 512;
        let mut buffer = CodeBuffer::default();
        let pin = self.slots.pin();
        let work = self.work.lock();
        let (mut linked, mut batch) =
            (work.linked().filter(|slot| !self.encoded.contains(*slot)).peekable(), Vec::new());
        while linked.peek().is_some() {
            batch.clear();
            batch.extend(linked.by_ref().take(READ_AHEAD));
            self.rows.read_ahead(&batch);
            for slot in &batch {
                if self.encode(&pin, *slot, &mut buffer).is_err() && self.live.contains(*slot) {
                    self.tail.set(*slot);
                }
            }
        }
    }

    /// Ends a load or a copy: linked slots without a vector are dead, and queued for repair like removed ones. Until then walks pass
    /// through them, so each gets the vector or the code of a live slot nearby. That only roughly guides a walk, so the repair is due at once.
    pub(super) fn mark_lost_dead(&self) {
        let mut work = self.work.lock();
        let lost: Vec<Slot> = work.linked().filter(|slot| !self.live.contains(*slot)).collect();
        let pin = self.slots.pin();
        for slot in &lost {
            if let Some(graph) = self.graph() {
                let near =
                    graph.neighbors(*slot, 0).chain(graph.neighbors(*slot, 0).flat_map(|of| graph.neighbors(of, 0)));
                let neighbor = { near }.find(|neighbor| self.live.contains(*neighbor));
                let encoded = self.rows.dense().zip(neighbor.filter(|neighbor| self.encoded.contains(*neighbor)));
                if encoded.is_some_and(|(rows, neighbor)| rows.copy_code_if_evicted(&pin, neighbor, *slot)) {
                    self.encoded.grow_to(*slot);
                    self.encoded.set(*slot);
                } else {
                    self.rows.write_placeholder(&pin, *slot, neighbor);
                    self.encoded.clear(*slot);
                }
                self.rows.dense().iter().for_each(|rows| rows.set_checksum(*slot, 0));
                work.repairs = Repairs::Now;
            }
            work.state(*slot).generation = self.slots.generation(*slot);
        }
        self.dead_len.fetch_add(lost.len(), Ordering::SeqCst);
        work.to_repair.extend(lost);
    }

    /// Returns which of the 64 slots from `64 * i` on are live.
    pub(in crate::index) fn live_word(&self, i: usize) -> u64 {
        self.live.word(i)
    }

    /// Number of live vectors.
    pub fn live_len(&self) -> usize {
        self.live.count()
    }

    /// Number of vectors that searches scan because they are not linked yet.
    pub fn tail_len(&self) -> usize {
        self.tail.count()
    }

    /// Returns the number of vectors that are to be linked: those of the tail, or none while linking is off. During an audit it is at least
    /// one, so that whoever waits for the index also waits for that.
    pub fn waiting_len(&self) -> usize {
        if self.is_linking.load(Ordering::Relaxed) { self.unindexed_len() } else { usize::from(self.is_auditing()) }
    }

    /// Number of vectors that are found through the graph, or of all if there is no graph.
    pub fn indexed_len(&self) -> usize {
        self.live.count().saturating_sub(self.unindexed_len())
    }

    fn unindexed_len(&self) -> usize {
        // An audit is planned before the slot that causes it leaves the tail.
        self.tail.count().max(usize::from(self.is_auditing() && self.live.count() > 0))
    }

    fn is_auditing(&self) -> bool {
        self.audit.is_due()
    }

    /// Returns the number of the audit's current round, if there is an audit.
    pub(in crate::index) fn audit_round(&self) -> Option<u64> {
        self.is_auditing().then(|| self.audit.ended_rounds())
    }

    /// Number of removed vectors that walks may still pass through.
    pub fn repair_len(&self) -> usize {
        self.dead_len.load(Ordering::SeqCst)
    }

    /// The vector of a slot; none if the slot is dead, has no vector here, or that cannot be [read](VectorIndex::read).
    ///
    /// # Panics
    /// If the pin is not one of this shard's slots.
    pub fn vector<'a>(&'a self, pin: &'a Pin<'_>, slot: Slot) -> Option<Cow<'a, R::Vector>> {
        self.read(pin, slot)?.ok()
    }

    /// Like [`VectorIndex::vector`], but returns an error if the storage does not return the vector.
    pub fn read<'a>(&'a self, pin: &'a Pin<'_>, slot: Slot) -> Option<Result<Cow<'a, R::Vector>, NotIntact>> {
        assert!(pin.is_of(&self.slots));
        self.live.contains(slot).then(|| self.rows.read(pin, slot))
    }

    /// Whether the slot's vector, if it has one here, is undamaged: the device may have changed what is in a file.
    pub fn is_intact(&self, pin: &Pin<'_>, slot: Slot) -> bool {
        !self.live.contains(slot) || self.rows.is_intact(pin, slot)
    }

    /// The distance from `query` to the vector of a slot; none if the slot is dead or has no vector here. It may be [`UNREADABLE`].
    ///
    /// # Panics
    /// If the query, or a row of it, has another length than `dim`, or the pin is not one of this shard's slots.
    pub fn distance(&self, pin: &Pin<'_>, query: &R::Vector, slot: Slot) -> Option<f32> {
        self.read(pin, slot).map(|vector| vector.map_or(UNREADABLE, |vector| self.rows.distance(query, &vector)))
    }

    /// Whether the slot has a vector here and is live.
    pub fn has(&self, slot: Slot) -> bool {
        self.live.contains(slot)
    }

    /// Distances from `query` to `slots`, into `out`.
    #[inline]
    pub(super) fn score(&self, pin: &Pin<'_>, query: R::Query<'_>, slots: &[Slot], out: &mut Vec<f32>) {
        out.resize(slots.len(), 0.0);
        self.rows.score(pin, query, slots, out);
    }
}

impl DenseIndex {
    /// Returns an empty index whose vectors are stored in `source`, so that memory only caches them.
    pub fn with_source(
        slots: Arc<Slots>,
        params: IndexParams,
        files: &IndexFiles,
        source: Box<dyn VectorSource>,
    ) -> DenseIndex {
        let rows = DenseRows::new(&slots, &params, Distances::new(params.metric), Some(files));
        DenseIndex::with_rows(rows.with_source(source, (&slots, files), params.storage), slots, params, Some(files))
    }

    /// Like [`VectorIndex::put`], for a vector that is also in the slot `from`, which the writer removes next. If that is indexed, the
    /// new slot is too.
    pub(in crate::index) fn put_moved(&self, scratch: &mut Scratch, (from, to): (Slot, Slot), vector: &[f32]) {
        let pin = self.slots.pin();
        match &self.structure {
            Structure::Graph(graph) if self.can_take_over_links(graph, to) => {
                if self.begin_move((from, to), Some(vector)) {
                    self.take_over_links(graph, &pin, scratch, (from, to));
                }
            }
            Structure::Inverted(inverted) => {
                if self.begin_move((from, to), Some(vector)) {
                    self.add_to_lists(inverted, &pin, scratch, (to, vector));
                }
            }
            _ => self.put(to, vector),
        }
    }

    /// Moves to files what `storage` keeps on disk, while the index is in use. For the writer only.
    pub fn keep_on_disk(&self, storage: VectorStorage) {
        let mut stored = self.storage.lock();
        *stored = stored.also_on_disk(storage);
        drop(stored);
        self.rows.keep_on_disk(storage);
        self.keep_links_on_disk(storage);
    }

    /// Does nothing, because no checkpoint relies on the files of an index. It is part of the released API.
    pub fn note_checkpoint_complete(&self) {}

    /// Its parameters, with what [`DenseIndex::keep_on_disk`] has changed.
    pub fn current_params(&self) -> IndexParams {
        IndexParams { storage: *self.storage.lock(), ..self.params }
    }

    /// Whether reading a vector may need the disk.
    pub fn has_vectors_in_files(&self) -> bool {
        self.rows.has_files()
    }

    /// Whether searches have lately waited for the device.
    pub fn is_paging(&self) -> bool {
        self.segments().any(Segments::is_paging)
    }

    /// The memory that can be moved to files. Waits for no writer.
    pub fn mapped_bytes(&self) -> u64 {
        self.segments().map(|segments| segments.usage().mapped_bytes).sum()
    }

    fn segments(&self) -> impl Iterator<Item = &Segments> {
        let links = self.graph().map(Graph::segments);
        std::iter::once(self.rows.vector_segments()).chain(self.rows.code_segments()).chain(links)
    }
}

impl MultiIndex {
    /// Returns an empty index whose multivectors are stored in `source`. With `is_unscaled`, their rows are normalized for comparisons.
    pub(in crate::index) fn with_source(
        slots: Arc<Slots>,
        params: IndexParams,
        source: Box<dyn VectorSource>,
        is_unscaled: bool,
    ) -> MultiIndex {
        let rows = MultiRows::new(&slots, &params, Distances::new(params.metric), None);
        MultiIndex::with_rows(rows.with_source(source, is_unscaled), slots, params, None)
    }

    pub(in crate::index) fn rows(&self) -> &MultiRows {
        &self.rows
    }
}

impl<R> Drop for VectorIndex<R> {
    /// Releases the slots that the index still holds: its shard goes on without it, or with another one.
    fn drop(&mut self) {
        self.work.get_mut().stages.iter().for_each(|(slot, _)| self.slots.release(slot));
    }
}
