//! One named sparse vector of one shard: its vectors and posting lists. They are searched in `sparse::search`.
//!
//! Slots are divided into windows. The posting lists of a window ([`Postings`]) are immutable: `work` rebuilds them
//! from the window's vectors and replaces the old ones. Vectors that are in no list yet are in the tail, which every
//! search compares one by one.
//!
//! Invariants:
//! - A live slot is in the tail or in its window's posting lists. It enters the tail before it is live, and leaves it
//!   after the lists that have it are in place. A search first reads which slots are live, then the tail, then the
//!   lists, and ignores slots of the tail in lists. So lists may have dead slots, and earlier generations of slots in
//!   the tail.
//! - `put` and `remove` are called by one thread (the one that applies the log); everything else by any.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use parking_lot::{Mutex, RwLock};
use quiver_model::{Slot, SparseVector};

use super::postings::Postings;
use crate::index::pager::Usage;
use crate::index::search::{Stop, Stopped, WINDOW_SLOTS};
use crate::index::slots::{Bitmap, LiveBits, Pin, SlotValues, Slots, Unused, slots_of_word};
use crate::index::vectors::IndexMemory;

pub(super) const WINDOW_WORDS: usize = WINDOW_SLOTS / 64;
/// A window is rebuilt when one in this many of its vectors is in the tail or dead: a compromise between the cost of
/// the tail for searches and of rebuilds for writes.
const STALE_SHARE: usize = 16;
/// When no window is stale, each vector that is put pays for this many to be put into lists. So when writes pause, the
/// tail has at most a window's slots divided by this number, and the cost per write is bounded.
const CREDIT_PER_PUT: usize = 8;
/// This many vectors that are put into posting lists count as one unit of work, which is the time to link one vector
/// into a graph.
const VECTORS_PER_UNIT: usize = 16;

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
    pub(super) vectors: SlotValues<SparseVector>,
    /// Live slots that are in no posting list yet. Some may be dead for a moment.
    pub(super) tail: LiveBits,
    /// The posting lists of each window. Locked briefly to read or replace one.
    pub(super) windows: RwLock<Vec<Arc<Postings>>>,
    /// Document frequencies: how many live vectors have each index. Locked briefly.
    pub(super) frequencies: RwLock<HashMap<u32, u32>>,
    /// Locked briefly, never by a search.
    pub(super) work: Mutex<WorkQueue>,
}

#[derive(Debug, Default)]
pub(super) struct WorkQueue {
    pub(super) window_states: Vec<WindowState>,
    due: VecDeque<usize>,
    /// Number of vectors that may be put into lists of windows that are not stale.
    credit: usize,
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
            vectors: SlotValues::new(slots),
            tail: LiveBits::new(),
            windows: RwLock::default(),
            frequencies: RwLock::default(),
            work: Mutex::default(),
        }
    }

    /// Bytes allocated. Reads the length of every vector.
    pub fn memory(&self) -> IndexMemory {
        let of_vector = |vector: &SparseVector| size_of_val(vector.indices()) + size_of_val(vector.values());
        let vectors = self.vectors.usage(of_vector);
        let lists: usize = self.windows.read().iter().map(|window| window.memory_bytes()).sum();
        let counts = self.frequencies.read().capacity() * size_of::<(u32, u32)>();
        IndexMemory { vectors, links: Usage::in_heap(lists + counts), ..IndexMemory::default() }
    }

    /// Gives back the memory of these slots.
    pub fn release(&self, unused: &Unused) {
        self.vectors.release(unused);
    }

    /// Stores the vector of a slot that was just allocated. Searches that begin after the return find it.
    ///
    /// # Panics
    /// If the slot already had a vector in its generation.
    pub fn put(&self, slot: Slot, vector: SparseVector) {
        let mut frequencies = self.frequencies.write();
        vector.indices().iter().for_each(|index| *frequencies.entry(*index).or_default() += 1);
        drop(frequencies);
        self.tail.grow_to(slot);
        self.tail.set(slot);
        self.vectors.put(slot, vector);
        let mut work = self.work.lock();
        work.state(slot).tail += 1;
        work.credit = work.credit.saturating_add(CREDIT_PER_PUT);
        work.queue_if_stale(window_of(slot));
    }

    /// Removes `slot`: searches that begin after the return do not find it. Returns whether it was live.
    pub fn remove(&self, slot: Slot) -> bool {
        let pin = self.vectors.slots().pin();
        let Some(vector) = self.vectors.get(&pin, slot) else { return false };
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
        self.vectors.remove(slot);
        let mut work = self.work.lock();
        match self.tail.clear(slot) {
            true => work.state(slot).tail = work.state(slot).tail.saturating_sub(1),
            false => work.state(slot).dead += 1,
        }
        work.queue_if_stale(window_of(slot));
        true
    }

    /// The vector of a slot; none if the slot is dead or has no vector here.
    #[inline]
    pub fn vector<'a>(&'a self, pin: &'a Pin<'_>, slot: Slot) -> Option<&'a SparseVector> {
        self.vectors.get(pin, slot)
    }

    /// Whether the slot has a vector here and is live.
    #[inline]
    pub fn has(&self, slot: Slot) -> bool {
        self.vectors.live().contains(slot)
    }

    /// Number of live vectors.
    pub fn live_len(&self) -> usize {
        self.vectors.live().count()
    }

    /// Number of vectors that do not wait.
    pub fn indexed_len(&self) -> usize {
        self.live_len().saturating_sub(self.waiting_len())
    }

    /// Number of vectors that `work` has yet to put into posting lists. Those that stay in the tail until more are put do not
    /// wait.
    pub fn waiting_len(&self) -> usize {
        let work = self.work.lock();
        if work.credit >= WINDOW_SLOTS {
            return self.tail_len();
        }
        work.window_states.iter().filter(|state| state.is_due).map(|state| state.tail).sum()
    }

    /// Number of vectors that are in no posting list yet, so that searches compare them one by one. A few may stay so.
    pub fn tail_len(&self) -> usize {
        self.tail.count()
    }

    /// Rebuilds posting lists, about `budget` units of work, and returns how many were done; 0 means that there is
    /// nothing to do. Any number of threads may call it at once.
    pub fn work(&self, budget: usize) -> usize {
        let mut done = 0;
        while done < budget {
            let Some(window) = self.work.lock().next() else { break };
            done += 1 + self.build(window) / VECTORS_PER_UNIT;
        }
        done
    }

    /// Rebuilds the posting lists of a window. Returns the number of vectors in them.
    fn build(&self, window: usize) -> usize {
        // No slot begins a new generation before the pin is dropped, so exactly the vectors that are read here are
        // removed from the tail.
        let pin = self.vectors.slots().pin();
        let members: Vec<(Slot, &SparseVector)> = self
            .live_words(window)
            .flat_map(|(i, word)| slots_of_word(i, word))
            .filter_map(|slot| Some((slot, self.vectors.get(&pin, slot)?)))
            .collect();
        let postings = Arc::new(Postings::new(members.iter().copied()));
        let mut windows = self.windows.write();
        if windows.len() <= window {
            windows.resize_with(window + 1, Arc::default);
        }
        windows[window] = postings;
        drop(windows);
        let mut work = self.work.lock();
        members.iter().for_each(|(slot, _)| _ = self.tail.clear(*slot));
        let tail = (0..WINDOW_WORDS).map(|i| self.tail.word(window * WINDOW_WORDS + i).count_ones() as usize).sum();
        let dead = members.iter().filter(|(slot, _)| !self.has(*slot)).count();
        if let Some(state) = work.window_states.get_mut(window) {
            *state = WindowState { listed: members.len(), dead, tail, is_due: false };
        }
        work.queue_if_stale(window);
        members.len()
    }

    /// The words of the live bits of a window that are not zero, with their index.
    pub(super) fn live_words(&self, window: usize) -> impl Iterator<Item = (usize, u64)> + '_ {
        let words = window * WINDOW_WORDS..(window + 1) * WINDOW_WORDS;
        words.map(|i| (i, self.vectors.live().word(i))).filter(|(_, word)| *word != 0)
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
        for window in 0..self.vectors.slots().bound().div_ceil(WINDOW_SLOTS) {
            stop.poll()?;
            let mut listed = [0; WINDOW_WORDS];
            for (i, word) in self.live_words(window) {
                let tail = self.tail.word(i);
                let word = word & corpus.word(i);
                listed[i % WINDOW_WORDS] = word & !tail;
                counts.vectors += u64::from(word.count_ones());
                for vector in slots_of_word(i, word & tail).filter_map(|slot| self.vectors.get(pin, slot)) {
                    for (having, index) in counts.having.iter_mut().zip(indices) {
                        *having += u64::from(vector.indices().binary_search(index).is_ok());
                    }
                }
            }
            let Some(postings) = self.postings(window).filter(|_| listed.iter().any(|word| *word != 0)) else {
                continue;
            };
            for (having, index) in counts.having.iter_mut().zip(indices) {
                let Some(list) = postings.list(*index) else { continue };
                let members = list.offsets.iter().filter(|offset| is_in(&listed, **offset));
                *having += members.count() as u64;
            }
        }
        Ok(counts)
    }

    pub(super) fn postings(&self, window: usize) -> Option<Arc<Postings>> {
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
        if self.credit < WINDOW_SLOTS {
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
        if !state.is_due && stale > 0 && stale * STALE_SHARE >= state.listed {
            state.is_due = true;
            self.due.push_back(window);
        }
    }
}

fn window_of(slot: Slot) -> usize {
    slot.index() / WINDOW_SLOTS
}

fn is_in(words: &[u64], offset: u16) -> bool {
    words[usize::from(offset) / 64] >> (offset % 64) & 1 == 1
}

#[cfg(test)]
#[path = "tests.rs"]
pub(super) mod tests;
