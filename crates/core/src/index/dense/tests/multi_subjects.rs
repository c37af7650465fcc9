//! Searches of multivectors that the centroids serve badly: new subjects, rows of unequal lengths, and queries whose own subject is
//! excluded or gone. All random choices have a fixed seed.

use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use quiver_model::vector::normalize;
use quiver_model::{Metric, MultiVector, PointId, Slot};
use quiver_paging::checkpoint::{FileTag, Header, Input, Output};
use quiver_paging::testing::Numbers;

use crate::index::dense::checkpoint::encode_params;
use crate::index::*;

const DIM: usize = 48;
const DOCUMENT_ROWS: usize = 36;
const QUERY_ROWS: usize = 24;
const WORDS_PER_SUBJECT: u64 = 150;
/// The subjects of the first documents.
const FIRST: Range<u64> = 0..4;
/// The rows of these subjects have less in common, so some of them are near those of other subjects.
const BROAD: [u64; 2] = [0, 5];
const RECALL_MIN: f64 = 0.97;

/// Turns a row of length 1 into the row that is stored or searched for.
type Shape = fn(&mut [f32], &mut Numbers);

fn unit(_: &mut [f32], _: &mut Numbers) {}

fn bytes(row: &mut [f32], _: &mut Numbers) {
    row.iter_mut().for_each(|x| *x = (*x * 127.0 + 128.0).round());
}

/// Most rows are short, and a few are many times as long.
fn unequal(row: &mut [f32], numbers: &mut Numbers) {
    let factor = (0.5 * (numbers.unit() + numbers.unit() + numbers.unit())).exp();
    row.iter_mut().for_each(|x| *x *= factor);
}

fn shortened(row: &mut [f32], numbers: &mut Numbers) {
    let factor = 0.6 + 0.4 * numbers.unit();
    row.iter_mut().for_each(|x| *x *= factor);
}

fn direction(numbers: &mut Numbers) -> Vec<f32> {
    let mut row: Vec<f32> = (0..DIM).map(|_| numbers.unit()).collect();
    normalize(&mut row);
    row
}

struct Library {
    slots: Arc<Slots>,
    index: MultiIndex,
    scratch: Scratch,
    numbers: Numbers,
    shape: Shape,
    /// The live slots, with their subjects.
    documents: Vec<(Slot, u64)>,
}

impl Library {
    /// Returns an index with 400 documents for each of the [`FIRST`] subjects.
    fn new(metric: Metric, shape: Shape) -> Library {
        let slots = Arc::new(Slots::new());
        let params = IndexParams { dim: DIM, metric, m: 16, ef_construction: 100, storage: VectorStorage::default() };
        let (index, scratch) = (MultiIndex::new(slots.clone(), params, None), Scratch::new());
        let mut library = Library { slots, index, scratch, numbers: Numbers(1), shape, documents: Vec::new() };
        library.add(FIRST, 400);
        library.settle();
        library
    }

    /// Returns rows for a few words of a subject. Each is the sum of a direction of the subject, one of the word, and noise.
    fn text(&mut self, subject: u64, row_count: usize) -> MultiVector {
        let words = [(); 8].map(|()| self.numbers.next() % WORDS_PER_SUBJECT);
        let (of_subject, mut values) = (direction(&mut Numbers(subject << 32)), Vec::new());
        let weight = if BROAD.contains(&subject) { 0.3 } else { 1.0 };
        for _ in 0..row_count {
            let of_word = direction(&mut Numbers((subject << 32) + 1 + words[self.numbers.below(words.len())]));
            let noise = direction(&mut self.numbers);
            let mut row: Vec<f32> =
                (0..DIM).map(|at| weight * of_subject[at] + of_word[at] + 0.7 * noise[at]).collect();
            normalize(&mut row);
            (self.shape)(&mut row, &mut self.numbers);
            values.append(&mut row);
        }
        MultiVector::new(DIM, values).unwrap()
    }

    fn add(&mut self, subjects: Range<u64>, count_each: usize) {
        for subject in (0..count_each).flat_map(|_| subjects.clone()) {
            let slot = self.slots.allocate(PointId::Num(self.numbers.next()), 1).unwrap();
            let document = self.text(subject, DOCUMENT_ROWS);
            self.index.put(slot, &document);
            self.documents.push((slot, subject));
        }
    }

    fn remove(&mut self, subject: u64) {
        for (slot, _) in self.documents.extract_if(.., |document| document.1 == subject) {
            assert!(self.index.remove(slot) && self.slots.retire(slot));
        }
    }

    /// Returns the units of work that were done.
    fn settle(&mut self) -> usize {
        let done =
            std::iter::repeat_with(|| self.index.work(&mut self.scratch, 100)).take_while(|done| *done > 0).sum();
        self.index.validate().unwrap();
        done
    }

    /// Adds the tail to the current lists, and leaves new ones unfinished.
    fn index_tail(&mut self) {
        while self.index.tail_len() > 0 {
            self.index.work(&mut self.scratch, 1);
        }
    }

    /// Saves the index and loads it, after `edit` has been applied to the file of the lists.
    fn restart(&mut self, edit: fn(&Path, &IndexParams)) {
        let folder = tempfile::tempdir().unwrap();
        let (table, lists, params) = (folder.path().join("slots"), folder.path().join("lists"), *self.index.params());
        let pin = self.slots.pin();
        self.index.write_checkpoint(&pin, &lists, 1).unwrap();
        self.slots.write_checkpoint(&pin, &table, 1).unwrap();
        edit(&lists, &params);
        let slots = Arc::new(Slots::load(None, &table, 1).unwrap());
        let restoring = MultiIndex::load(slots.clone(), params, &lists, 1).unwrap();
        slots.live().iter().for_each(|slot| restoring.put(slot, &self.index.vector(&pin, slot).unwrap()));
        drop(pin);
        self.index = restoring.finish();
        slots.finish_loading();
        self.slots = slots;
        assert_eq!(self.index.tail_len(), 0);
    }

    fn search(&mut self, query: &MultiVector, exact: bool, filter: Option<&Bitmap>) -> SlotHits {
        let params =
            SearchParams { k: 10, ef: 100, exact, indexed_only: false, filter, codes: QuantizationParams::default() };
        self.index.search(&self.slots.pin(), &mut self.scratch, query, &params, &Stop::new()).unwrap()
    }

    /// Checks the recall of queries about these subjects, and returns the mean number of their candidates.
    #[track_caller]
    fn check_recall(&mut self, subjects: Range<u64>, filter: Option<&Bitmap>) -> u64 {
        const QUERY_COUNT: usize = 20;
        let (mut found, mut candidates) = (0, 0);
        for subject in subjects.cycle().take(QUERY_COUNT) {
            let query = self.text(subject, QUERY_ROWS);
            let (truth, SlotHits { hits, cost, .. }) =
                (self.search(&query, true, filter).hits, self.search(&query, false, filter));
            found += hits.iter().filter(|hit| hit.1 <= truth[9].1).count();
            candidates += cost.distances - cost.rescored;
        }
        let recall = found as f64 / (10 * QUERY_COUNT) as f64;
        assert!(recall >= RECALL_MIN, "{:?}: {recall}", self.index.params().metric);
        candidates / QUERY_COUNT as u64
    }

    #[track_caller]
    fn check_own_rows(&mut self, subjects: Range<u64>) {
        for (slot, _) in self.documents.clone().into_iter().filter(|document| subjects.contains(&document.1)) {
            let query = self.index.vector(&self.slots.pin(), slot).unwrap().into_owned();
            assert_eq!(self.search(&query, false, None).hits[0].0, slot);
        }
    }
}

/// Clears the word of the header that release 0.3.0 does not write.
fn as_released(path: &Path, params: &IndexParams) {
    let (mut input, mut bytes, copy) = (Input::open(path).unwrap(), Vec::new(), path.with_extension("copy"));
    let header = input.header(FileTag::TOKEN_LISTS, encode_params(params), 1).unwrap();
    let linked = input.bitmap(header.bound, "linked").unwrap();
    let mut out = Output::create(&copy, &Header { more: 0, ..header }).unwrap();
    out.bitmap(&linked).unwrap();
    for _ in 0..=linked.count() {
        input.sized_section(&mut bytes, "lists").unwrap();
        out.sized_section(&bytes).unwrap();
    }
    out.finish().unwrap();
    std::fs::rename(copy, path).unwrap();
}

#[test]
fn a_new_subject_is_found_at_once_and_gets_centroids_even_with_a_restart_halfway() {
    let mut library = Library::new(Metric::Cosine, unit);
    library.add(4..5, 190);
    library.settle();
    library.restart(|_, _| {});
    library.add(4..5, 190);
    library.index_tail();
    library.check_recall(4..5, None);
    library.settle();
    let candidates = library.check_recall(4..5, None);
    assert!(candidates <= 200, "{candidates}");
    library.check_own_rows(4..5);
}

#[test]
fn small_new_subjects_are_found_without_new_centroids() {
    for metric in [Metric::Cosine, Metric::Dot] {
        let mut library = Library::new(metric, unit);
        library.add(4..9, 30);
        let done = library.settle();
        assert!(done < 1_000, "{done}");
        library.check_recall(4..9, None);
        library.check_own_rows(4..9);
    }
}

#[test]
fn lists_of_release_0_3_0_serve_a_new_subject_at_once_and_are_replaced_only_once() {
    let mut library = Library::new(Metric::Dot, unit);
    library.add(4..5, 380);
    library.index_tail();
    library.restart(as_released);
    library.check_recall(4..5, None);
    library.settle();
    library.restart(|_, _| {});
    assert!(library.settle() < 1_000);
    let candidates = library.check_recall(4..5, None);
    assert!(candidates <= 200, "{candidates}");
}

#[test]
fn bytes_are_found_under_dot() {
    Library::new(Metric::Dot, bytes).check_recall(FIRST, None);
}

#[test]
fn rows_of_unequal_lengths_are_found_under_dot() {
    Library::new(Metric::Dot, unequal).check_recall(FIRST, None);
}

#[test]
fn the_length_of_a_query_does_not_matter_under_dot() {
    let mut library = Library::new(Metric::Dot, shortened);
    library.add(4..5, 150);
    library.settle();
    for shape in [unit, unequal, shortened] {
        library.shape = shape;
        library.check_recall(FIRST, None);
        library.check_recall(4..5, None);
    }
}

#[test]
fn a_few_documents_with_rows_as_long_as_the_query_hide_no_others_under_dot() {
    let mut library = Library::new(Metric::Dot, |row, _| row.iter_mut().for_each(|x| *x *= 0.3));
    library.shape = unit;
    library.add(FIRST, 1);
    library.settle();
    library.check_recall(FIRST, None);
}

#[test]
fn rows_of_unequal_lengths_are_found_by_distance() {
    for metric in [Metric::Euclid, Metric::Manhattan] {
        let mut library = Library::new(metric, unequal);
        library.add(4..5, 100);
        library.settle();
        library.check_recall(0..5, None);
        library.check_own_rows(4..5);
    }
}

#[test]
fn a_query_is_answered_if_its_subject_is_excluded_or_gone() {
    let mut library = Library::new(Metric::Cosine, unit);
    let mut others = Bitmap::new(library.slots.bound());
    library.documents.iter().filter(|document| document.1 != 0).for_each(|document| _ = others.set(document.0));
    library.check_recall(0..1, Some(&others));
    let candidates = library.check_recall(1..4, Some(&others));
    assert!(candidates <= 200, "{candidates}");
    library.remove(0);
    library.check_recall(0..1, None);
    library.settle();
    library.check_recall(0..1, None);
}
