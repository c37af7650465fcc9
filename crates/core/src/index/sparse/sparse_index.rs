//! One named sparse vector of one shard: its vectors and posting lists. They are searched in `sparse::search`.
//!
//! Slots are divided into windows. A [`Window`] is immutable: `work` builds a new one from the live rows and replaces the
//! old one. Vectors that are in no window yet are in the tail, which every search compares one by one.
//!
//! Invariants:
//! - A live slot is in the tail or in its window. It enters the tail before it is live, and leaves it after the window that
//!   has it is in place, or after it has died. A window may have dead slots, and earlier generations of slots in the tail.
//! - A reader therefore reads which slots are live, then the tail, then the live slots again, and then the window. The window
//!   has the current vector of each slot that was live both times and not in the tail, unless the slot has died since.
//! - `put` and `remove` are called by one thread (the one that applies the log); everything else by any.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::{Mutex, RwLock};
use quiver_model::{Slot, SparseVector};
use quiver_paging::pager::Usage;
use quiver_paging::slots::{BLOCK_WORDS, Bitmap, LiveBits, Pin, SlotValues, Slots, Unused, push_slots, slots_of_word};

use super::IndexMap;
use super::list::{Offsets, WINDOW_BLOCKS, WINDOW_WORDS, len_of};
use super::row::Row;
use super::tail::Tail;
use super::window::{Rows, Window};
use crate::index::search::{Stop, Stopped, WINDOW_SLOTS};
use crate::index::vectors::IndexMemory;

/// A window is rebuilt when one in this many of its vectors is in the tail or dead: a compromise between the cost of
/// the tail for searches and of rebuilds for writes.
const STALE_SHARE: usize = 16;
/// When no window is stale, each vector that is put pays for this many to be put into lists. So when writes pause, the
/// tail has at most a window's slots divided by this number, and the cost per write is bounded.
const CREDIT_PER_PUT: usize = 8;
/// This many vectors that are put into posting lists count as one unit of work, which is the time to link one vector
/// into a graph.
const VECTORS_PER_UNIT: usize = 16;
/// Long vectors count by their entries instead, of which this many are one unit.
const ENTRIES_PER_UNIT: usize = 2_048;

/// Document frequencies: a number of vectors, and how many of them have each index.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SparseCounts {
    /// Number of vectors.
    pub vectors: u64,
    /// In the order of the indices asked for.
    pub having: Vec<u64>,
}

/// The index of one sparse vector of one shard.
#[derive(Debug)]
pub struct SparseIndex {
    pub(super) slots: Arc<Slots>,
    /// The slots that have a vector.
    pub(super) live: LiveBits,
    /// Live slots that are in no window yet. Some may be dead for a moment.
    tail: Tail,
    /// Locked briefly to get or replace one window.
    pub(super) windows: RwLock<Vec<Arc<Window>>>,
    /// The uncompressed copies that [`SparseIndex::vector`] has lent out.
    copies: SlotValues<SparseVector>,
    /// Held to change `copies`.
    copying: Mutex<()>,
    /// Document frequencies: how many live vectors have each index. Locked briefly.
    pub(super) frequencies: RwLock<IndexMap<u32>>,
    /// Locked briefly, never by a search.
    pub(super) work: Mutex<WorkQueue>,
}

#[derive(Debug, Default)]
pub(super) struct WorkQueue {
    pub(super) window_states: Vec<WindowState>,
    due: VecDeque<usize>,
    /// Number of vectors that may be put into lists of windows that are not stale.
    credit: usize,
    /// While this is set, only full windows are built.
    is_filling: bool,
}

/// How far the posting lists of a window are up to date.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct WindowState {
    pub(super) listed: usize,
    /// Listed and dead.
    pub(super) dead: usize,
    pub(super) tail: usize,
    /// In the queue, or being rebuilt.
    pub(super) is_due: bool,
}

impl SparseIndex {
    /// An empty index for the slots of its shard.
    pub fn new(slots: Arc<Slots>) -> SparseIndex {
        SparseIndex {
            copies: SlotValues::new(Arc::clone(&slots)),
            copying: Mutex::default(),
            slots,
            live: LiveBits::new(),
            tail: Tail::new(),
            windows: RwLock::default(),
            frequencies: RwLock::default(),
            work: Mutex::default(),
        }
    }

    /// Bytes allocated.
    pub fn memory(&self) -> IndexMemory {
        let copies = self.copies.usage(|vector| size_of_val(vector.indices()) + size_of_val(vector.values()));
        let rows: usize = self.windows.read().iter().map(|window| window.rows.memory_bytes()).sum();
        let vectors = copies + Usage::in_heap(rows + self.tail.memory_bytes());
        let lists: usize = self.windows.read().iter().map(|window| window.postings.memory_bytes()).sum();
        let counts = self.frequencies.read().capacity() * size_of::<(u32, u32)>();
        IndexMemory { vectors, links: Usage::in_heap(lists + counts), ..IndexMemory::default() }
    }

    /// Gives back the memory of these slots.
    pub fn release(&self, unused: &Unused) {
        let _copying = self.copying.lock();
        self.copies.release(unused);
    }

    /// Stores the vector of a slot that was just allocated. Searches that begin after the return find it.
    ///
    /// # Panics
    /// If the slot already has a vector.
    pub fn put(&self, slot: Slot, vector: SparseVector) {
        assert!(!self.has(slot), "slot {} already has a vector", slot.0);
        let mut frequencies = self.frequencies.write();
        vector.indices().iter().for_each(|index| *frequencies.entry(*index).or_default() += 1);
        drop(frequencies);
        self.tail.insert(slot, Row::pack(&vector));
        self.live.grow_to(slot);
        self.live.set(slot);
        let mut work = self.work.lock();
        work.state(slot).tail += 1;
        work.credit = work.credit.saturating_add(CREDIT_PER_PUT);
        work.queue_if_stale(window_of(slot));
    }

    /// Removes `slot`: searches that begin after the return do not find it. Returns whether it was live.
    pub fn remove(&self, slot: Slot) -> bool {
        let Some(vector) = self.to_vector(&self.slots.pin(), slot) else { return false };
        let mut frequencies = self.frequencies.write();
        for index in vector.indices() {
            if let Some(count) = frequencies.get_mut(index) {
                *count -= 1;
                if *count == 0 {
                    frequencies.remove(index);
                }
            }
        }
        drop(frequencies);
        let copying = self.copying.lock();
        self.live.clear(slot);
        self.copies.remove(slot);
        drop(copying);
        let mut work = self.work.lock();
        match self.tail.remove(slot) {
            true => work.state(slot).tail = work.state(slot).tail.saturating_sub(1),
            false => work.state(slot).dead += 1,
        }
        work.queue_if_stale(window_of(slot));
        true
    }

    /// The vector of a slot; none if the slot is dead or has no vector here.
    ///
    /// Vectors are stored compressed. To return a reference, this keeps an uncompressed copy until the slot is reused.
    /// [`Column::vector`](crate::index::Column::vector) keeps none.
    pub fn vector<'a>(&'a self, pin: &'a Pin<'_>, slot: Slot) -> Option<&'a SparseVector> {
        let _copying = self.copying.lock();
        if !self.copies.live().contains(slot) {
            self.copies.put(slot, self.to_vector(pin, slot)?);
        }
        self.copies.get(pin, slot)
    }

    /// Returns a copy of the vector of a live slot.
    pub(in crate::index) fn to_vector(&self, pin: &Pin<'_>, slot: Slot) -> Option<SparseVector> {
        self.with_row(pin, slot, |row| row.to_vector())
    }

    /// Returns the dot product with the vector of a live slot. The inner value is `None` if they share no index.
    pub(in crate::index) fn dot(&self, pin: &Pin<'_>, query: &SparseVector, slot: Slot) -> Option<Option<f32>> {
        self.with_row(pin, slot, |row| row.dot(query))
    }

    /// Calls `read` once with the row of a slot, unless the slot is dead.
    pub(super) fn with_row<T>(&self, pin: &Pin<'_>, slot: Slot, mut read: impl FnMut(Row<'_>) -> T) -> Option<T> {
        debug_assert!(pin.is_of(&self.slots));
        if !self.has(slot) {
            return None;
        }
        self.tail.with_row(slot, &mut read).or_else(|| {
            let window = self.has(slot).then(|| self.window(window_of(slot)))??;
            window.rows.get(offset_of(slot)).map(read)
        })
    }

    /// Whether the slot has a vector here and is live.
    #[inline]
    pub fn has(&self, slot: Slot) -> bool {
        self.live.contains(slot)
    }

    /// Number of live vectors.
    pub fn live_len(&self) -> usize {
        self.live.count()
    }

    /// Number of vectors that do not wait.
    pub fn indexed_len(&self) -> usize {
        self.live_len().saturating_sub(self.waiting_len())
    }

    /// Number of vectors that `work` has yet to put into posting lists. Those that stay in the tail until more are put do not
    /// wait.
    pub fn waiting_len(&self) -> usize {
        let work = self.work.lock();
        if work.credit >= WINDOW_SLOTS && !work.is_filling {
            return self.tail_len();
        }
        work.window_states.iter().filter(|state| state.is_due).map(|state| state.tail).sum()
    }

    /// Number of vectors that are in no posting list yet, so that searches compare them one by one. A few may stay so.
    pub fn tail_len(&self) -> usize {
        self.tail.slots().count()
    }

    /// Tells whether the index is being filled and not searched. Each window is then built once, instead of again and again as it grows.
    pub fn set_filling(&self, is_filling: bool) {
        let mut work = self.work.lock();
        work.is_filling = is_filling;
        (0..work.window_states.len()).for_each(|window| work.queue_if_stale(window));
    }

    /// Rebuilds posting lists, about `budget` units of work, and returns how many were done; 0 means that there is
    /// nothing to do. Any number of threads may call it at once.
    pub fn work(&self, budget: usize) -> usize {
        let (mut done, stop) = (0, Stop::of_thread());
        while done < budget {
            let Some(window) = self.work.lock().next() else { break };
            let Ok(units) = self.build(window, &stop) else {
                self.work.lock().due.push_front(window);
                break;
            };
            done += units;
        }
        done
    }

    /// Rebuilds a window, and returns the units of work. If it is stopped, it changes nothing.
    fn build(&self, window: usize, stop: &Stop) -> Result<usize, Stopped> {
        // No slot begins a new generation before the pin is dropped, so exactly the vectors that are read here are
        // removed from the tail.
        let pin = self.slots.pin();
        let live = offsets_in(&self.live, window);
        let (mut rows, mut members, mut entries) = (Rows::default(), Vec::<Slot>::new(), 0);
        for slot in slots_of(window, &live) {
            stop.poll()?;
            self.with_row(&pin, slot, |row| {
                rows.push(offset_of(slot), row);
                members.push(slot);
                entries += row.len();
            });
        }
        let postings = rows.postings(stop)?;
        let built = Arc::new(Window::new(rows, Some(postings)));
        let mut windows = self.windows.write();
        if windows.len() <= window {
            windows.resize_with(window + 1, Arc::default);
        }
        let replaced = std::mem::replace(&mut windows[window], built);
        drop(windows);
        drop(replaced);
        let mut work = self.work.lock();
        members.iter().for_each(|slot| _ = self.tail.remove(*slot));
        let tail = len_of(&offsets_in(self.tail.slots(), window));
        let dead = members.iter().filter(|slot| !self.has(**slot)).count();
        if let Some(state) = work.window_states.get_mut(window) {
            *state = WindowState { listed: members.len(), dead, tail, is_due: false };
        }
        work.queue_if_stale(window);
        Ok(1 + (members.len() / VECTORS_PER_UNIT).max(entries / ENTRIES_PER_UNIT))
    }

    /// Returns the live slots of a window that pass the filter and are not in the tail. Those that are in the tail are put
    /// into `unlisted`. The window must be read afterwards.
    #[inline(always)]
    pub(super) fn members(&self, window: usize, filter: Option<&Bitmap>, unlisted: &mut Vec<Slot>) -> Offsets {
        let mut listed = [0; WINDOW_WORDS];
        unlisted.clear();
        for (block, words) in (window * WINDOW_BLOCKS..).zip(listed.as_chunks_mut::<BLOCK_WORDS>().0) {
            match filter.map(|filter| filter.block(block)) {
                Some(passing) if passing.iter().all(|word| *word == 0) => continue,
                Some(passing) => words[..passing.len()].copy_from_slice(passing),
                None => words.fill(u64::MAX),
            }
            self.live.intersect(block, words);
            if let Some(mut tail) = self.tail.slots().block(block) {
                for (listed, tail) in words.iter_mut().zip(&mut tail) {
                    (*listed, *tail) = (*listed & !*tail, *listed & *tail);
                }
                push_slots(block, &tail, unlisted);
            }
            self.live.intersect(block, words);
        }
        listed
    }

    pub(super) fn window_count(&self) -> usize {
        self.slots.bound().div_ceil(WINDOW_SLOTS)
    }

    /// Document frequencies of `indices` among all vectors, or those in `corpus`: the `N` and `df` of docs/protocol.md,
    /// "IDF".
    pub fn counts(
        &self,
        pin: &Pin<'_>,
        indices: &[u32],
        corpus: Option<&Bitmap>,
        stop: &Stop,
    ) -> Result<SparseCounts, Stopped> {
        let Some(corpus) = corpus else {
            let frequencies = self.frequencies.read();
            let having = indices.iter().map(|index| frequencies.get(index).map_or(0, |count| u64::from(*count)));
            return Ok(SparseCounts { vectors: self.live_len() as u64, having: having.collect() });
        };
        let mut counts = SparseCounts { vectors: 0, having: vec![0; indices.len()] };
        let mut unlisted = Vec::new();
        for window in 0..self.window_count() {
            stop.poll()?;
            let listed = self.members(window, Some(corpus), &mut unlisted);
            for vector in unlisted.iter().filter_map(|slot| self.to_vector(pin, *slot)) {
                stop.poll()?;
                counts.vectors += 1;
                for (having, index) in counts.having.iter_mut().zip(indices) {
                    *having += u64::from(vector.indices().binary_search(index).is_ok());
                }
            }
            let Some(window) = self.window(window).filter(|_| len_of(&listed) > 0) else { continue };
            counts.vectors += len_of(&listed) as u64;
            for (having, index) in counts.having.iter_mut().zip(indices) {
                stop.poll()?;
                *having += window.postings.list(*index).map_or(0, |list| list.count_in(&listed)) as u64;
            }
        }
        Ok(counts)
    }

    pub(super) fn window(&self, window: usize) -> Option<Arc<Window>> {
        self.windows.read().get(window).cloned()
    }
}

impl WorkQueue {
    fn state(&mut self, slot: Slot) -> &mut WindowState {
        let window = window_of(slot);
        if window >= self.window_states.len() {
            self.window_states.resize(window + 1, WindowState::default());
        }
        &mut self.window_states[window]
    }

    /// The window to be rebuilt next: a stale one, else the one with the largest tail if there is enough credit.
    fn next(&mut self) -> Option<usize> {
        if let Some(window) = self.due.pop_front() {
            return Some(window);
        }
        if self.credit < WINDOW_SLOTS || self.is_filling {
            return None;
        }
        let idle = self.window_states.iter_mut().enumerate().filter(|(_, state)| state.tail > 0 && !state.is_due);
        let (window, state) = idle.max_by_key(|(_, state)| state.tail)?;
        state.is_due = true;
        self.credit -= WINDOW_SLOTS;
        Some(window)
    }

    /// Queues the window if its lists are stale.
    pub(super) fn queue_if_stale(&mut self, window: usize) {
        let Some(state) = self.window_states.get_mut(window) else { return };
        let stale = state.tail + state.dead;
        let is_waiting = self.is_filling && state.listed + state.tail < WINDOW_SLOTS;
        if !state.is_due && !is_waiting && stale > 0 && stale * STALE_SHARE >= state.listed {
            state.is_due = true;
            self.due.push_back(window);
        }
    }
}

pub(super) fn window_of(slot: Slot) -> usize {
    slot.index() / WINDOW_SLOTS
}

pub(super) fn offset_of(slot: Slot) -> usize {
    slot.index() % WINDOW_SLOTS
}

/// Returns the slots of a window that are in the set.
fn offsets_in(set: &LiveBits, window: usize) -> Offsets {
    std::array::from_fn(|i| set.word(window * WINDOW_WORDS + i))
}

/// Returns the slots at these offsets of a window, in ascending order.
pub(super) fn slots_of(window: usize, offsets: &Offsets) -> impl Iterator<Item = Slot> + '_ {
    (window * WINDOW_WORDS..).zip(offsets).flat_map(|(i, word)| slots_of_word(i, *word))
}

#[cfg(test)]
#[path = "tests.rs"]
pub(super) mod tests;
