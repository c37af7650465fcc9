//! The index of multivectors. Their rows are clustered, and each centroid has a list of the documents with a row near it.
//!
//! - `lists` holds one set of centroids with their lists, and `training` computes new centroids.
//! - This module keeps the lists up to date, and replaces them when the data has outgrown them.
//! - `search` finds and ranks documents, and `checkpoint` saves the lists and the codes.
//!
//! A small index has no lists, and its searches scan the codes. New lists are filled beside the current ones, which serve until then. Each
//! step of the work takes a bounded time, and reads only codes.
//!
//! # Invariants
//!
//! 1. If there are current lists, every live slot outside the tail is in them, with its present generation. [`VectorIndex::validate`] checks
//!    this. The lists may also have dead slots, which searches skip.
//! 2. A document is in the list of the nearest centroid of each of its rows, by Euclidean distance. Centroids never move or get added, so this
//!    stays true until the lists are replaced as a whole.
//! 3. A search probes the lists by the same distance, so a row leads to its own list, however badly the centroids fit it. The exception is Dot
//!    with rows of unequal lengths, under which a row need not be its own best match.
//! 4. No search relies on the centroids fitting the data. The lists only order the candidates, and a search goes on, up to a scan, until its
//!    hits are early in that order. New centroids make searches faster again.

mod checkpoint;
mod lists;
mod search;
mod training;

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::Mutex;
use quiver_model::Slot;
use quiver_paging::pager::Usage;
use quiver_paging::slots::{Bitmap, Pin};

use self::lists::Lists;
use self::training::Training;
use super::vector_index::{MultiIndex, VectorIndex};
use crate::index::search::{Scratch, Stop, Stopped};
use crate::index::vectors::{MultiRows, Rows};

/// Fewer documents are scanned, because a search would compare about as many candidates anyway.
const DOCUMENTS_MIN: usize = 400;
/// Assigning this many rows to centroids counts as one unit of work.
pub(super) const ROWS_PER_UNIT: usize = 16;

/// The lists of one index.
#[derive(Debug, Default)]
pub(super) struct TokenIndex {
    /// It is locked briefly, and no other lock is taken under it.
    sets: Mutex<Sets>,
    /// The thread that computes centroids holds this lock for one step.
    training: Mutex<Option<Training>>,
}

#[derive(Clone, Debug, Default)]
struct Sets {
    current: Option<Arc<Lists>>,
    next: Option<Arc<Filling>>,
}

/// New lists that get the documents in the order of their slots. Documents that are indexed meanwhile are added at once.
#[derive(Debug)]
struct Filling {
    lists: Arc<Lists>,
    /// The slots from here on were allocated later.
    end: usize,
    next_slot: AtomicUsize,
    finished_count: AtomicUsize,
}

impl TokenIndex {
    fn current(&self) -> Option<Arc<Lists>> {
        self.sets.lock().current.clone()
    }

    /// Returns the lists that a change has to reach.
    fn all(&self) -> impl Iterator<Item = Arc<Lists>> {
        let Sets { current, next } = self.sets.lock().clone();
        current.into_iter().chain(next.map(|next| Arc::clone(&next.lists)))
    }

    pub(super) fn usage(&self) -> Usage {
        Usage::in_heap(self.all().map(|lists| lists.heap_bytes()).sum())
    }

    pub(super) fn sweep(&self, swept: &Bitmap) {
        self.all().for_each(|lists| lists.remove(swept));
    }

    /// Returns whether the current lists, if there are any, have this generation of a slot.
    pub(super) fn covers(&self, slot: Slot, generation: u32) -> bool {
        self.current().is_none_or(|lists| lists.centroids_of(slot, generation).is_some())
    }
}

impl<R: Rows> VectorIndex<R> {
    fn multi_rows(&self) -> &MultiRows {
        self.rows.multi().expect("only multivectors have centroid lists")
    }

    /// Adds a slot to the lists, and returns the units of work.
    pub(super) fn add_tokens(&self, tokens: &TokenIndex, pin: &Pin<'_>, scratch: &mut Scratch, slot: Slot) -> usize {
        let row_count: Result<usize, Stopped> = tokens.all().map(|lists| self.assign(&lists, pin, scratch, slot)).sum();
        self.finish_link(slot);
        row_count.unwrap_or(0) / ROWS_PER_UNIT
    }

    /// Returns the number of rows that it has assigned to centroids.
    fn assign(&self, lists: &Lists, pin: &Pin<'_>, scratch: &mut Scratch, slot: Slot) -> Result<usize, Stopped> {
        // The generation is stable only once the slot has been seen live.
        let (rows, is_live, generation) = (self.multi_rows(), self.live.contains(slot), self.slots.generation(slot));
        if !is_live || lists.centroids_of(slot, generation).is_some() {
            return Ok(0);
        }
        let codes = &rows.document(pin, slot).codes;
        lists.insert(slot, generation, lists.assign(&rows.coder, codes, &mut scratch.tokens, &Stop::of_thread())?);
        Ok(codes.row_count())
    }

    /// Does a step towards new lists if these are due, and returns its units of work.
    pub(super) fn renew_lists(&self, tokens: &TokenIndex, scratch: &mut Scratch) -> usize {
        let (rows, pin) = (self.multi_rows(), self.slots.pin());
        let next = tokens.sets.lock().next.clone();
        if let Some(next) = next {
            return self.fill_some(tokens, &next, &pin, scratch).unwrap_or(0);
        }
        let Some(mut training) = tokens.training.try_lock().filter(|_| tokens.sets.lock().next.is_none()) else {
            return 0;
        };
        let row_count = self.live_len() * rows.mean_row_count();
        if training.is_none() && self.needs_lists() && tokens.current().is_none_or(|lists| lists.is_outdated(row_count))
        {
            *training = Some(Training::new(self.live.snapshot(self.slots.bound()).iter().collect(), row_count, rows));
        }
        let Some(trainer) = training.as_mut() else { return 0 };
        let codes_of = |slot| self.live.contains(slot).then(|| &rows.document(&pin, slot).codes);
        if let Ok(Some(centroids)) = trainer.step(&rows.coder, codes_of, &mut scratch.tokens) {
            let lists = Arc::new(Lists::new(centroids, trainer.row_count));
            let (next_slot, finished_count) = Default::default();
            // The bound is read under the lock, so a later slot finds these lists when it is indexed.
            let mut sets = tokens.sets.lock();
            sets.next = Some(Arc::new(Filling { lists, end: self.slots.bound(), next_slot, finished_count }));
            *training = None;
        }
        training::ROWS_PER_STEP / ROWS_PER_UNIT
    }

    fn needs_lists(&self) -> bool {
        self.live_len() >= DOCUMENTS_MIN
    }

    /// Returns whether new vectors stay in the tail until the first lists are complete, so that they count as unindexed until then.
    pub(super) fn awaits_lists(&self) -> bool {
        self.tokens().is_some_and(|tokens| self.needs_lists() && tokens.current().is_none())
    }

    fn fill_some(
        &self,
        tokens: &TokenIndex,
        next: &Filling,
        pin: &Pin<'_>,
        scratch: &mut Scratch,
    ) -> Result<usize, Stopped> {
        let slot = next.next_slot.fetch_add(1, Ordering::Relaxed);
        if slot >= next.end {
            return Ok(0);
        }
        let row_count = self.assign(&next.lists, pin, scratch, Slot(slot as u32))?;
        if next.finished_count.fetch_add(1, Ordering::AcqRel) + 1 == next.end {
            next.lists.note_filled();
            let current = Some(Arc::clone(&next.lists));
            // The old lists are freed without the lock.
            let _old = std::mem::replace(&mut *tokens.sets.lock(), Sets { current, next: None });
        }
        Ok(1 + row_count / ROWS_PER_UNIT)
    }
}

impl MultiIndex {
    /// Gives a new slot the multivector of `from`, with its place in the lists. Returns false if `from` has none.
    pub(in crate::index) fn put_moved(&self, scratch: &mut Scratch, (from, to): (Slot, Slot)) -> bool {
        let pin = self.slots.pin();
        if !self.live.contains(from) {
            return false;
        }
        self.rows.put(to, Arc::clone(self.rows.document(&pin, from)));
        if let (true, Some(tokens)) = (self.begin_move((from, to), None), self.tokens()) {
            for lists in tokens.all() {
                let centroids = lists.centroids_of(from, self.slots.generation(from));
                centroids.into_iter().for_each(|centroids| lists.insert(to, self.slots.generation(to), centroids));
            }
            self.add_tokens(tokens, &pin, scratch, to);
        }
        true
    }
}
