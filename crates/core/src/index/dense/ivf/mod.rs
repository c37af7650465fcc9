//! An inverted file (IVF) in the place of a graph, for more vectors than there is memory: each vector is in the lists of two
//! centroids, and a search scores the codes in the lists whose centroids are nearest to its query. That is several times as many codes
//! as a walk scores, but takes a seventh of the memory of links, and neither searches nor insertions read anything from the disk
//! to find their way.
//!
//! The centroids have a graph, as in SPANN (arXiv 2111.08566). Nothing is trained in advance: lists are split and merged as vectors come
//! and go, as in SPFresh (arXiv 2410.14452). A vector's second list is chosen as in SOAR (arXiv 2404.00774).
//!
//! These rules keep the [invariants](super::invariants) while lists change:
//! - A list is numbered by the slot of its centroid. One that is replaced is *closed*: it takes no more entries, and keeps those that it
//!   has for the searches that have chosen it.
//! - Entries move only under `changing`, and only if their slots were seen live under it. So a sweep, which holds that lock, leaves no
//!   entry of a slot that was dead before.
//! - Lock order: `changing`, then one list at a time.
//!
//! Reading order: this file (insertion), `probe` (search), `lengths` (search under Dot), `rebalance` (splits and merges), `checkpoint`.

mod checkpoint;
mod lengths;
mod probe;
mod rebalance;

use std::borrow::Cow;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use quiver_model::{Metric, PointId, Slot};
use quiver_paging::pager::Usage;
use quiver_paging::slots::{Bitmap, LiveBits, Pin, SlotValues, Slots};

use self::lengths::Lengths;
use super::vector_index::DenseIndex;
use crate::index::search::{QuantizationParams, Scratch, SearchParams, Stop};
use crate::index::vectors::{DenseRows, IndexMemory, IndexParams, Rows, VectorStorage};

pub use checkpoint::VECTORS_SUFFIX;
pub(in crate::index) use checkpoint::is_inverted_file;
pub(super) use probe::{Depth, LIST_COST, Probe, SCORED_PER_LIST};

/// Centroids among which a vector's lists are chosen.
const CANDIDATES: usize = 10;
/// Of searches among the centroids. With 16, queries on clustered data have to probe 40 % more lists for the same recall.
const EF: usize = 48;
/// SOAR's lambda.
const PARALLEL_WEIGHT: f32 = 1.5;
/// Entries by which a list grows: doubling would leave a third of the memory unused.
const GROWTH: usize = 16;

#[derive(Debug)]
pub(super) struct InvertedFile {
    metric: Metric,
    /// Always compared by Euclid, as means are.
    pub(super) centroids: DenseIndex,
    lists: SlotValues<Mutex<List>>,
    /// Only under Dot.
    lengths: Option<Lengths>,
    /// Lists that a sweep has left short. Locked while lists are replaced, swept or saved.
    changing: Mutex<Vec<Slot>>,
    /// Counts the lists that were replaced.
    replaced_count: AtomicU64,
}

#[derive(Debug, Default)]
struct List {
    entries: Vec<Entry>,
    is_closed: bool,
}

/// A slot, and whether this is its second list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Entry(u32);

/// The vectors that an inverted file is of.
#[derive(Clone, Copy)]
pub(super) struct Indexed<'a> {
    pub(super) rows: &'a DenseRows,
    pub(super) live: &'a LiveBits,
    pub(super) pin: &'a Pin<'a>,
}

impl Entry {
    const SECOND: u32 = 1 << 31;

    fn new(slot: Slot, is_first: bool) -> Entry {
        Entry(if is_first { slot.0 } else { slot.0 | Entry::SECOND })
    }

    #[inline]
    fn slot(self) -> Slot {
        Slot(self.0 & !Entry::SECOND)
    }

    fn is_first(self) -> bool {
        self.0 & Entry::SECOND == 0
    }
}

impl List {
    /// Returns whether the slot was absent. If not, the list is its first one if either entry says so.
    fn add(&mut self, entry: Entry) -> bool {
        if let Some(known) = self.entries.iter_mut().find(|known| known.slot() == entry.slot()) {
            known.0 &= entry.0;
            return false;
        }
        if self.entries.len() == self.entries.capacity() {
            self.entries.reserve_exact(GROWTH);
        }
        self.entries.push(entry);
        true
    }
}

impl InvertedFile {
    /// Without lists, for vectors with these parameters.
    pub(super) fn new(params: &IndexParams) -> InvertedFile {
        let slots = Arc::new(Slots::new());
        let centroids = DenseIndex::new(Arc::clone(&slots), centroid_params(params), None);
        InvertedFile::with(params.metric, centroids, SlotValues::new(slots))
    }

    fn with(metric: Metric, centroids: DenseIndex, lists: SlotValues<Mutex<List>>) -> InvertedFile {
        let lengths = (metric == Metric::Dot).then(|| Lengths::new(centroids.params.dim));
        InvertedFile {
            metric,
            centroids,
            lists,
            lengths,
            changing: Mutex::default(),
            replaced_count: AtomicU64::new(0),
        }
    }

    /// Adds an encoded slot to its lists, and splits these if they have become too long.
    pub(super) fn insert(&self, indexed: Indexed<'_>, scratch: &mut Scratch, (slot, vector): (Slot, &[f32])) {
        let pin = self.centroids.slots.pin();
        let mut added: Vec<Slot> = Vec::with_capacity(2);
        loop {
            let chosen = self.choose_lists(&pin, scratch, vector);
            for list in chosen.iter().skip(added.len()) {
                let mut entries = self.list(&pin, *list).lock();
                if entries.is_closed {
                    break;
                }
                self.add_entry((indexed.rows, &pin), (*list, &mut entries), Entry::new(slot, added.is_empty()));
                added.push(*list);
            }
            if added.len() >= chosen.len().max(1) {
                break;
            }
            // Waits for the lists that replace the closed one.
            let _changing = self.changing.lock();
            if self.centroids.live_len() == 0 {
                self.add_list(indexed.rows, vector, Vec::new());
            }
        }
        added.into_iter().for_each(|list| self.split_if_long(indexed, (&pin, scratch), list));
    }

    /// As [`List::add`], for a list that the caller has locked.
    fn add_entry(&self, of: (&DenseRows, &Pin<'_>), (list, locked): (Slot, &mut List), entry: Entry) -> bool {
        let was_absent = locked.add(entry);
        self.note_entries(of, list, &locked.entries);
        was_absent
    }

    /// To be called under the lock of a list whose entries have changed.
    fn note_entries(&self, (rows, pin): (&DenseRows, &Pin<'_>), list: Slot, entries: &[Entry]) {
        if let Some(lengths) = &self.lengths {
            lengths.update(rows, (list, &self.centroid(pin, list)), entries);
        }
    }

    /// The nearest centroid, and one that is near, too, but in another direction: queries for which the first is far find the second.
    fn choose_lists(&self, pin: &Pin<'_>, scratch: &mut Scratch, vector: &[f32]) -> Vec<Slot> {
        let near = self.nearest(pin, scratch, vector, (CANDIDATES, EF));
        let Some((&(first, to_first), others)) = near.split_first() else { return Vec::new() };
        let of_first = self.centroid(pin, first);
        let loss = |&(other, to_other): &(Slot, f32)| {
            // The product of the vector's differences from both centroids, by the law of cosines.
            let product = (to_first + to_other - self.distance(&of_first, &self.centroid(pin, other))) / 2.0;
            (to_other + PARALLEL_WEIGHT * product * product / to_first.max(f32::MIN_POSITIVE), other)
        };
        let second = others.iter().map(loss).min_by(|a, b| a.0.total_cmp(&b.0));
        std::iter::once(first).chain(second.map(|(_, second)| second)).collect()
    }

    /// The `k` nearest centroids with their squared distances. Those for a larger `k` begin with the same.
    fn nearest(
        &self,
        pin: &Pin<'_>,
        scratch: &mut Scratch,
        vector: &[f32],
        (k, ef): (usize, usize),
    ) -> Vec<(Slot, f32)> {
        let codes = QuantizationParams::default();
        let params = SearchParams { k, ef, exact: false, indexed_only: false, filter: None, codes };
        self.settled(|| {
            self.centroids.search(pin, scratch.nested(), vector, &params, &Stop::new()).unwrap_or_default().hits
        })
    }

    /// Repeats a search for lists if one was replaced meanwhile, because the search may have missed both that list and its successors.
    fn settled<T>(&self, mut search: impl FnMut() -> Vec<T>) -> Vec<T> {
        const TRIES: usize = 3;
        let mut found = Vec::new();
        for _ in 0..TRIES {
            let before = self.replaced_count.load(Ordering::SeqCst);
            found = search();
            if self.replaced_count.load(Ordering::SeqCst) == before {
                break;
            }
        }
        found
    }

    /// Removes the entries of these dead slots.
    pub(super) fn sweep(&self, rows: &DenseRows, is_swept: &Bitmap) {
        let (mut short, pin) = (self.changing.lock(), self.centroids.slots.pin());
        short.clear();
        for list in self.all_lists() {
            let entries = &mut self.list(&pin, list).lock().entries;
            entries.retain(|entry| !is_swept.contains(entry.slot()));
            entries.shrink_to(entries.len() + GROWTH);
            self.note_entries((rows, &pin), list, entries);
            short.extend(rebalance::is_short(entries.len()).then_some(list));
        }
    }

    /// For the holder of `changing`.
    fn add_list(&self, rows: &DenseRows, centroid: &[f32], entries: Vec<Entry>) {
        let list = self.centroids.slots.allocate(PointId::Num(0), 0).expect("there are fewer lists than slots");
        if let Some(lengths) = &self.lengths {
            lengths.add_list(list, centroid);
            lengths.update(rows, (list, centroid), &entries);
        }
        self.lists.put(list, Mutex::new(List { entries, is_closed: false }));
        self.centroids.put(list, centroid);
    }

    /// For the holder of `changing`, once the entries are in other lists.
    fn remove_list(&self, list: Slot) {
        self.replaced_count.fetch_add(1, Ordering::SeqCst);
        self.centroids.remove(list);
        self.lists.remove(list);
        self.centroids.slots.retire(list);
    }

    fn all_lists(&self) -> Vec<Slot> {
        self.centroids.slots.live().iter().collect()
    }

    /// A list that was found under `pin`.
    #[inline]
    fn list<'a>(&'a self, pin: &'a Pin<'_>, list: Slot) -> &'a Mutex<List> {
        self.lists.get_seen(pin, list).expect("a centroid has a list")
    }

    fn centroid<'a>(&'a self, pin: &'a Pin<'_>, list: Slot) -> Cow<'a, [f32]> {
        self.centroids.rows.vector(pin, list)
    }

    /// Squared.
    fn distance(&self, vector: &[f32], other: &[f32]) -> f32 {
        self.centroids.rows.distance(vector, other)
    }

    /// What lists and centroids take.
    pub(super) fn usage(&self) -> Usage {
        let IndexMemory { vectors, codes, links, slots, lists: _ } = self.centroids.memory();
        let lists = self.lists.usage(|list| list.lock().entries.capacity() * size_of::<Entry>());
        let of_centroids =
            vectors + codes + links + slots + self.centroids.slots.usage() + self.centroids.slots.id_usage();
        of_centroids + lists + self.lengths.as_ref().map(Lengths::usage).unwrap_or_default()
    }

    /// Returns the slots that are in any list.
    pub(super) fn listed(&self, bound: usize) -> Bitmap {
        let (_changing, pin, mut listed) = (self.changing.lock(), self.centroids.slots.pin(), Bitmap::new(bound));
        for list in self.all_lists() {
            let list = self.list(&pin, list).lock();
            list.entries
                .iter()
                .filter(|entry| entry.slot().index() < bound)
                .for_each(|entry| _ = listed.set(entry.slot()));
        }
        listed
    }

    /// The slots in each list. For tests, while no other thread works on the index.
    pub(super) fn members(&self) -> Vec<Vec<Slot>> {
        let pin = self.centroids.slots.pin();
        let of = |list| self.list(&pin, list).lock().entries.iter().map(|entry| entry.slot()).collect();
        self.all_lists().into_iter().map(of).collect()
    }
}

fn centroid_params(params: &IndexParams) -> IndexParams {
    IndexParams {
        dim: params.dim,
        metric: Metric::Euclid,
        m: 16,
        ef_construction: 64,
        storage: VectorStorage::default(),
    }
}

#[cfg(test)]
mod tests;
