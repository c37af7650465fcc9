//! Recall on data that is hard for an index. Every data set is crossed with every metric and every kind of index, and each cell of that
//! table has a floor. All random choices have a fixed seed. `--nocapture` prints the measured table.

use std::borrow::BorrowMut;
use std::sync::Arc;

use quiver_model::Metric::{self, Cosine, Dot, Euclid, Manhattan};
use quiver_model::Slot;
use quiver_model::vector::normalize;
use quiver_paging::testing::Numbers;

use super::{Fixture, approximate};
use crate::distance::CodeBits;
use crate::index::*;

type Vectors = Vec<Vec<f32>>;

/// Whether the index is an inverted file, and its codes. These are the columns of the table.
type Kind = (bool, CodeBits);

const GRAPH: Kind = (false, CodeBits::Eight);
const INVERTED: Kind = (true, CodeBits::Four);
const KINDS: [Kind; 5] = [GRAPH, (false, CodeBits::Four), (false, CodeBits::One), INVERTED, (true, CodeBits::One)];
/// The default of the server.
const EF: usize = 100;
const DIM: usize = 32;
const QUERY_COUNT: usize = 60;
/// The floor of a cell that is left out: Manhattan has no codes, and Cosine ignores lengths.
const NONE: f64 = 0.0;

impl RandomVectors for Numbers {}

trait RandomVectors: BorrowMut<Numbers> {
    fn normal(&mut self) -> f32 {
        let radius = (-2.0 * (0.5 - Numbers::unit(self.borrow_mut()) / 2.0).ln()).sqrt();
        radius * (std::f32::consts::PI * Numbers::unit(self.borrow_mut())).cos()
    }

    /// A random vector of length 1.
    fn direction(&mut self, dim: usize) -> Vec<f32> {
        let mut vector: Vec<f32> = (0..dim).map(|_| self.normal()).collect();
        normalize(&mut vector);
        vector
    }

    fn directions(&mut self, count: usize) -> Vectors {
        (0..count).map(|_| self.direction(DIM)).collect()
    }

    /// A vector at `distance` from `center`.
    fn near(&mut self, center: &[f32], distance: f32) -> Vec<f32> {
        center.iter().zip(self.direction(center.len())).map(|(x, noise)| x + distance * noise).collect()
    }

    /// The chunks of a new document.
    fn document(&mut self, dim: usize, chunk_count: usize, noise: f32) -> Vectors {
        let center = self.direction(dim);
        (0..chunk_count).map(|_| self.near(&center, noise)).collect()
    }

    fn shuffle<T>(&mut self, items: &mut [T]) {
        (1..items.len()).for_each(|at| items.swap(at, Numbers::below(self.borrow_mut(), at + 1)));
    }
}

fn scaled(vector: &[f32], factor: f32) -> Vec<f32> {
    vector.iter().map(|x| x * factor).collect()
}

/// A data set makes so many vectors, in the order of their insertion, and queries for them.
type DataSet = fn(&mut Numbers, usize) -> (Vectors, Vectors);

/// The best results under Dot are among the long tenth.
fn every_tenth_is_long(numbers: &mut Numbers, count: usize) -> (Vectors, Vectors) {
    let length = |nth: usize| if nth.is_multiple_of(10) { 100.0 } else { 1.0 };
    ((0..count).map(|nth| scaled(&numbers.direction(DIM), length(nth))).collect(), numbers.directions(QUERY_COUNT))
}

fn log_normal_lengths(numbers: &mut Numbers, count: usize) -> (Vectors, Vectors) {
    (
        (0..count).map(|_| scaled(&numbers.direction(DIM), numbers.normal().exp())).collect(),
        numbers.directions(QUERY_COUNT),
    )
}

/// The queries point in all directions.
fn positive_components(numbers: &mut Numbers, count: usize) -> (Vectors, Vectors) {
    let (mut vectors, queries) = log_normal_lengths(numbers, count);
    vectors.iter_mut().flatten().for_each(|x| *x = x.abs());
    (vectors, queries)
}

/// One document has half of all chunks, and comes last. The others have from 1 to 256. Each query is about one of these.
fn documents_of_all_sizes(numbers: &mut Numbers, count: usize) -> (Vectors, Vectors) {
    let (mut vectors, mut queries) = (Vectors::new(), Vectors::new());
    while vectors.len() < count / 2 {
        let chunk_count = 1 << numbers.below(9);
        let chunks = numbers.document(DIM, chunk_count, 0.2);
        queries.push(numbers.near(&chunks[0], 0.3));
        vectors.extend(chunks);
    }
    vectors.extend(numbers.document(DIM, count / 2, 0.2));
    queries.truncate(QUERY_COUNT);
    (vectors, queries)
}

/// Like embeddings: 64 clusters that overlap.
fn clusters(numbers: &mut Numbers, count: usize) -> Vectors {
    let centers = numbers.directions(64);
    (0..count).map(|nth| numbers.near(&centers[nth % centers.len()], 0.6)).collect()
}

/// They come in the order of their first component, which varies most. So the early ones say nothing of the later ones.
fn sorted_insertion(numbers: &mut Numbers, count: usize) -> (Vectors, Vectors) {
    let mut vectors = clusters(numbers, QUERY_COUNT + count);
    vectors.iter_mut().for_each(|vector| vector[0] += 3.0 * numbers.unit());
    let queries = vectors.split_off(count);
    vectors.sort_by(|a, b| a[0].total_cmp(&b[0]));
    (vectors, queries)
}

/// As texts that search for pictures: the queries lie in a region of their own.
fn queries_from_another_distribution(numbers: &mut Numbers, count: usize) -> (Vectors, Vectors) {
    (clusters(numbers, count), numbers.document(DIM, QUERY_COUNT, 1.0))
}

fn as_stored(metric: Metric, vector: &[f32]) -> Vec<f32> {
    let mut vector = vector.to_vec();
    if metric == Cosine {
        normalize(&mut vector);
    }
    vector
}

/// The vectors come in batches, as they do from a client, and each batch is linked before the next one.
fn indexed(metric: Metric, (is_inverted, codes): Kind, ef: usize, vectors: &[Vec<f32>]) -> Fixture {
    let (slots, storage) = (Arc::new(Slots::new()), VectorStorage { is_inverted, codes, ..VectorStorage::default() });
    let params = IndexParams { dim: vectors[0].len(), metric, m: 16, ef_construction: ef, storage };
    let mut fixture = Fixture::over(Arc::clone(&slots), DenseIndex::new(slots, params, None));
    for batch in vectors.chunks(500) {
        batch.iter().for_each(|vector| _ = fixture.put_vector(&as_stored(metric, vector)));
        while fixture.index.work(&mut fixture.scratch, 100) > 0 {}
    }
    fixture
}

/// The share of the true ten nearest that is found. No search may begin with a scan, which would say nothing of the index.
fn recall(fixture: &mut Fixture, queries: &[Vec<f32>], params: &SearchParams<'_>) -> f64 {
    let mut found_count = 0;
    for query in queries {
        let query = as_stored(fixture.index.params().metric, query);
        let nearest = fixture.search(&query, &SearchParams { exact: true, ..*params }).hits;
        let found = fixture.search(&query, params);
        assert_ne!(found.cost.steps.iter().next().unwrap().0, Strategy::Scan);
        found_count += found.hits.iter().filter(|hit| nearest.iter().any(|near| near.0 == hit.0)).count();
    }
    found_count as f64 / (params.k * queries.len()) as f64
}

/// To keep the table quick the indexes are small, and so is `ef`: with the default one, searches would scan them.
fn check_floors(data_set: DataSet, floors: [(Metric, [f64; KINDS.len()]); 4]) {
    let mut below = Vec::new();
    for (metric, floors) in floors {
        for (kind, floor) in KINDS.into_iter().zip(floors).filter(|(_, floor)| *floor > NONE) {
            let (count, ef) = if kind.0 { (20_000, EF / 3) } else { (3_000, EF / 2) };
            let (vectors, queries) = data_set(&mut Numbers(1), count);
            let recall = recall(&mut indexed(metric, kind, ef, &vectors), &queries, &approximate(10, ef));
            print!("{recall:.3}  ");
            below.extend((recall < floor).then_some((metric, kind, recall)));
        }
        println!("{metric:?}");
    }
    assert_eq!(below, []);
}

/// A test for each data set.
macro_rules! floors {
    ($($data_set:ident { $($metric:ident: $floors:expr,)* })*) => {
        mod floors {
            use super::{Cosine, Dot, Euclid, Manhattan, NONE};
            $(#[test]
            fn $data_set() {
                super::check_floors(super::$data_set, [$(($metric, $floors)),*]);
            })*
        }
    };
}

// The columns are graphs with codes of 8, 4 and 1 bits, then inverted files with codes of 4 and 1 bits. Each floor is a little below the
// measured recall, because the kernels of other CPUs round differently.
floors! {
    every_tenth_is_long {
        Cosine: [0.96, 0.95, 0.95, 0.96, 0.94],
        Dot: [0.97, 0.97, 0.95, 0.97, 0.95],
        Euclid: [0.95, 0.96, 0.96, 0.96, 0.93],
        Manhattan: [0.94, NONE, NONE, 0.96, NONE],
    }
    log_normal_lengths {
        Cosine: [NONE, NONE, NONE, NONE, NONE],
        Dot: [0.97, 0.97, 0.96, 0.97, 0.96],
        Euclid: [0.95, 0.93, 0.95, 0.96, 0.93],
        Manhattan: [0.92, NONE, NONE, 0.96, NONE],
    }
    positive_components {
        Cosine: [0.89, 0.90, 0.90, 0.97, 0.89],
        Dot: [0.91, 0.91, 0.89, 0.96, 0.88],
        Euclid: [0.90, 0.90, 0.87, 0.97, 0.93],
        Manhattan: [0.90, NONE, NONE, 0.96, NONE],
    }
    documents_of_all_sizes {
        Cosine: [0.97, 0.94, 0.93, 0.93, 0.92],
        Dot: [0.97, 0.95, 0.92, 0.97, 0.96],
        Euclid: [0.93, 0.93, 0.93, 0.97, 0.92],
        Manhattan: [0.97, NONE, NONE, 0.95, NONE],
    }
    sorted_insertion {
        Cosine: [0.97, 0.97, 0.97, 0.97, 0.93],
        Dot: [0.96, 0.96, 0.96, 0.97, 0.95],
        Euclid: [0.97, 0.97, 0.97, 0.97, 0.93],
        Manhattan: [0.97, NONE, NONE, 0.97, NONE],
    }
    queries_from_another_distribution {
        Cosine: [0.92, 0.92, 0.92, 0.97, 0.90],
        Dot: [0.94, 0.93, 0.94, 0.97, 0.87],
        Euclid: [0.94, 0.93, 0.94, 0.97, 0.90],
        Manhattan: [0.93, NONE, NONE, 0.97, NONE],
    }
}

/// Under Cosine the vectors have no structure at all, so that more lists than `ef` have to be probed.
#[test]
fn a_large_inverted_file_finds_the_best_results_with_the_default_ef() {
    for (metric, data_set) in [(Dot, positive_components as DataSet), (Cosine, log_normal_lengths)] {
        let (vectors, queries) = data_set(&mut Numbers(2), 100_000);
        let recall = recall(&mut indexed(metric, INVERTED, EF, &vectors), &queries, &approximate(10, EF));
        assert!(recall >= 0.95, "{metric:?}: {recall}");
    }
}

#[test]
fn the_shortest_vectors_are_found_where_all_products_are_negative() {
    let (vectors, queries) = positive_components(&mut Numbers(7), 20_000);
    let queries: Vectors = queries.iter().map(|query| query.iter().map(|x| -x.abs()).collect()).collect();
    for (kind, count) in [(GRAPH, 3_000), (INVERTED, 20_000)] {
        let recall = recall(&mut indexed(Dot, kind, EF / 3, &vectors[..count]), &queries, &approximate(10, EF / 3));
        assert!(recall >= 0.99, "{kind:?}: {recall}");
    }
}

#[test]
fn a_search_that_may_end_in_a_scan_is_not_quick() {
    let (vectors, _) = log_normal_lengths(&mut Numbers(8), 10_000);
    let is_quick = |metric| indexed(metric, GRAPH, 16, &vectors).index.is_quick(&approximate(10, 16));
    assert_eq!([Cosine, Euclid, Dot].map(is_quick), [true, true, false]);
}

/// Every other vector links to a placeholder, so the rows of the placeholders are always full.
#[test]
fn all_copies_of_a_placeholder_are_found() {
    for count in [7, 12, 14] {
        let mut numbers = Numbers(count as u64);
        let mut vectors: Vectors = (0..6_000).map(|_| numbers.direction(128)).collect();
        vectors[..count].fill(vec![0.0; 128]);
        numbers.shuffle(&mut vectors);
        let mut fixture = indexed(Euclid, KINDS[0], EF / 2, &vectors);
        let found = fixture.search(&[0.0; 128], &approximate(count, EF / 4));
        assert_ne!(found.cost.steps.iter().next().unwrap().0, Strategy::Scan);
        assert_eq!(found.hits.iter().filter(|hit| hit.1 == 0.0).count(), count);
    }
}

#[test]
fn a_vector_of_zeros_is_found_among_vectors_of_all_lengths() {
    let (mut vectors, _) = log_normal_lengths(&mut Numbers(9), 8_000);
    vectors[100].fill(0.0);
    for metric in [Euclid, Manhattan] {
        assert_eq!(lost_count(&mut indexed(metric, GRAPH, EF / 2, &vectors), &vectors[100..101], None), 0);
    }
}

/// How many of the chunks are not the best result of a search by their own vector.
fn lost_count(fixture: &mut Fixture, chunks: &[Vec<f32>], filter: Option<&Bitmap>) -> usize {
    let metric = fixture.index.params().metric;
    let is_lost = |chunk: &&Vec<f32>| {
        let (query, params) = (as_stored(metric, chunk), SearchParams { filter, ..approximate(1, EF) });
        let found = fixture.search(&query, &params);
        assert!(found.cost.visited > 0);
        found.hits != fixture.search(&query, &SearchParams { exact: true, ..params }).hits
    };
    chunks.iter().filter(is_lost).count()
}

/// Writes a checkpoint and loads it. Each of the `vectors` is in the slot of its position.
fn restarted(fixture: &Fixture, vectors: &[Vec<f32>]) -> Fixture {
    let folder = tempfile::tempdir().unwrap();
    let (of_graph, of_slots, pin) = (folder.path().join("graph"), folder.path().join("slots"), fixture.slots.pin());
    fixture.index.write_checkpoint(&pin, &of_graph, 1).unwrap();
    fixture.slots.write_checkpoint(&pin, &of_slots, 1).unwrap();
    let slots = Arc::new(Slots::load(None, &of_slots, 1).unwrap());
    let restoring = DenseIndex::load(Arc::clone(&slots), *fixture.index.params(), None, &of_graph, 1).unwrap();
    slots
        .live()
        .iter()
        .for_each(|slot| restoring.put(slot, &as_stored(fixture.index.params().metric, &vectors[slot.index()])));
    let loaded = Fixture::over(Arc::clone(&slots), restoring.finish());
    slots.finish_loading();
    loaded
}

/// Copies the links of level 0 to a new index, as a snapshot does. Each of the `vectors` is in the slot of its position.
fn adopted(fixture: &Fixture, vectors: &[Vec<f32>]) -> Fixture {
    let slots = Arc::new(Slots::new());
    let mut copy = Fixture::over(Arc::clone(&slots), DenseIndex::new(slots, *fixture.index.params(), None));
    let slots: Vec<Slot> = vectors.iter().map(|vector| copy.put_vector(vector)).collect();
    let row =
        |slot: &Slot| fixture.index.neighbors(*slot).map(|other| other.0 + 1).chain(std::iter::repeat(0)).take(32);
    copy.index.adopt_links(&mut copy.scratch, &slots, &Vec::from_iter(slots.iter().flat_map(row)));
    copy
}

/// The hubs are in one of three clusters, and most of them have only other hubs as candidates.
#[test]
fn hubs_that_come_later_hide_no_older_points_once_nothing_waits() {
    let mut numbers = Numbers(11);
    let centers: Vectors = (0..3).map(|_| scaled(&numbers.direction(64), 0.7)).collect();
    let mut vectors: Vectors = (0..9_000).map(|nth| numbers.near(&centers[nth / 3_000], 1.0)).collect();
    let mut fixture = indexed(Euclid, GRAPH, EF, &vectors);
    let sample: Vectors = vectors[..3_000].iter().step_by(6).cloned().collect();
    for _ in 0..800 {
        vectors.push(numbers.near(&centers[0], 0.6));
        fixture.put_vector(&vectors[vectors.len() - 1]);
    }
    while fixture.index.tail_len() > 0 {
        fixture.index.work(&mut fixture.scratch, 1);
    }
    let hidden = lost_count(&mut fixture, &sample, None);
    assert!(hidden > 20, "the hubs hide only {hidden} points before the audit");

    // An audit gets its turns while many other vectors wait.
    let mut loading = restarted(&fixture, &vectors);
    (0..9_000).for_each(|_| _ = loading.put_vector(&numbers.near(&[9.0; 64], 1.0)));
    while loading.index.tail_len() > 500 {
        loading.index.work(&mut loading.scratch, 64);
    }
    assert!(lost_count(&mut loading, &sample, None) <= hidden / 2);

    fixture.index.tune(Tuning { is_linking: false, ..Tuning::default() });
    for mut fixture in [restarted(&fixture, &vectors), adopted(&fixture, &vectors), fixture] {
        assert_eq!((fixture.index.waiting_len(), fixture.index.indexed_len()), (1, vectors.len() - 1));
        while fixture.index.waiting_len() > 0 {
            fixture.index.work(&mut fixture.scratch, 1);
        }
        assert_eq!(fixture.index.work(&mut fixture.scratch, 1), 0);
        let lost = lost_count(&mut fixture, &sample, None);
        assert!(lost <= 2, "{lost} of {hidden} points are still hidden");
        assert_eq!(restarted(&fixture, &vectors).index.waiting_len(), 0);

        fixture.index.tune(Tuning::default());
        // The repairs must not depend on single hubs.
        (9_000..9_800).step_by(2).for_each(|slot| fixture.remove(Slot(slot)));
        fixture.settle();
        let lost = lost_count(&mut fixture, &sample, None);
        assert!(lost <= 2, "{lost} points are hidden after half of the hubs have left");
    }
}

/// The shortest group turns on relative distances, by which the groups are hardly linked to each other. The best hits of most queries are in the
/// middle one.
#[test]
fn groups_of_three_lengths_do_not_hide_each_other() {
    let mut numbers = Numbers(13);
    let mut group = |count, length| Vec::from_iter((0..count).map(|_| scaled(&numbers.direction(56), length)));
    let (long, middle, short, queries) = (group(4_000, 1.0), group(1_500, 0.5), group(500, 0.1), group(100, 1.0));
    let mut vectors = [&long[..], &middle, &short].concat();
    numbers.shuffle(&mut vectors);
    let mut fixture = indexed(Euclid, GRAPH, EF, &vectors);
    let (lost, recall) =
        (lost_count(&mut fixture, &long[..1_000], None), recall(&mut fixture, &queries, &approximate(10, EF)));
    assert!(lost <= 2 && recall >= 0.93, "{lost} of 1,000 are lost, and the recall is {recall}");
}

/// The short ones are the candidates of all others, but are too few for relative distances, and not close enough to each other for a crowd.
#[test]
fn a_few_vectors_of_less_than_half_the_length_hide_no_others() {
    let mut numbers = Numbers(14);
    let length = |nth: usize| if nth.is_multiple_of(50) { 0.45 } else { 1.0 };
    let vectors = Vec::from_iter((0..8_000).map(|nth| scaled(&numbers.direction(96), length(nth))));
    let lost = lost_count(&mut indexed(Euclid, GRAPH, EF, &vectors), &vectors[7_000..], None);
    assert!(lost <= 10, "{lost} of 1,000");
}

/// The hubs are at the centers of two regions. They are not shorter than the other vectors, and not close enough to each other for a crowd.
#[test]
fn hubs_that_are_only_a_little_nearer_to_a_center_hide_no_others() {
    let mut numbers = Numbers(15);
    let centers = [scaled(&numbers.direction(256), 1.5), scaled(&numbers.direction(256), 1.5)];
    let radius = |nth: usize| if nth % 50 < 2 { 0.7 } else { 1.0 };
    let vectors = Vec::from_iter((0..12_000).map(|nth| numbers.near(&centers[nth % 2], radius(nth))));
    let lost = lost_count(&mut indexed(Cosine, GRAPH, EF, &vectors), &vectors[11_500..], None);
    assert!(lost <= 10, "{lost} of 500");
}

/// Searches miss points all over such a graph, whatever is repaired, and short vectors often have suspects. With the larger spread, links are
/// chosen by relative distances.
#[test]
fn misses_by_chance_do_not_make_single_insertions_costly() {
    for (spread, count) in [(0.3, 6_000), (0.7, 3_000)] {
        let (mut numbers, mut fixture) = (Numbers(12), Fixture::new(Euclid, 128, 8));
        let mut vector = || scaled(&numbers.direction(128), (spread * numbers.normal()).exp());
        (0..count).for_each(|_| _ = fixture.put_vector(&vector()));
        fixture.settle();
        let insert = |_| {
            fixture.put_vector(&vector());
            fixture.index.work(&mut fixture.scratch, usize::MAX)
        };
        let units: Vec<usize> = (0..600).map(insert).collect();
        // The first ones spend what the build has saved.
        let sum: usize = units[300..].iter().sum();
        assert!((350..2_400).contains(&sum), "{spread}: {sum}");
    }
}

#[test]
fn a_rebuild_waits_for_the_audit_of_its_build_but_not_for_later_suspects() {
    let mut fixture = Fixture::new(Euclid, 16, 8);
    let suspects = fixture.put_many(500);
    fixture.settle();
    let Fixture { slots, index, mut scratch, .. } = fixture;
    let new = Arc::new(DenseIndex::new(slots.clone(), IndexParams { m: 12, ..*index.params() }, None));
    let rebuild = Rebuild::new(Column::Dense(Arc::new(index)), Column::Dense(new.clone()), None, 100);
    let (pin, mut audited_steps) = (slots.pin(), 0);
    let is_done = |_| {
        rebuild.work(&mut scratch, 5);
        new.audit.suspect(&suspects);
        audited_steps += usize::from(new.live_len() == 500 && new.tail_len() == 0);
        let read = |slot| rebuild.old().intact_vector(&pin, slot);
        rebuild.copy_some((&pin, &mut scratch), Tuning::default(), read).unwrap() == Copied::All
    };
    assert!((0..1_000).any(is_done));
    assert!(audited_steps >= 40, "{audited_steps}");
}

/// The 1,000 chunks of small documents, and the 5,000 of a large one.
fn small_and_large(numbers: &mut Numbers, chunk_count: usize, noise: f32) -> (Vectors, Vectors) {
    let small = (0..1_000 / chunk_count).flat_map(|_| numbers.document(128, chunk_count, noise)).collect();
    (small, numbers.document(128, 5_000, noise))
}

#[test]
fn small_documents_are_found_beside_a_large_one_in_any_order() {
    let mut numbers = Numbers(3);
    for (metric, chunk_count, noise) in [(Cosine, 20, 0.2), (Euclid, 1, 0.2), (Dot, 5, 0.7)] {
        let (small, large) = small_and_large(&mut numbers, chunk_count, noise);
        let (small_first, large_first) = ([&small[..], &large].concat(), [&large[..], &small].concat());
        let mut shuffled = small_first.clone();
        numbers.shuffle(&mut shuffled);
        for (order, vectors) in [("small first", small_first), ("large first", large_first), ("shuffled", shuffled)] {
            let lost = lost_count(&mut indexed(metric, GRAPH, EF, &vectors), &small, None);
            assert!(lost <= 5, "{metric:?}, {order}: {lost} of 1,000");
        }
    }
}

#[test]
fn small_documents_are_found_with_a_filter_after_removals_and_after_a_restart() {
    let (small, large) = small_and_large(&mut Numbers(4), 20, 0.2);
    let vectors = [&small[..], &large].concat();
    let mut fixture = indexed(Cosine, GRAPH, EF, &vectors);
    let mut filter = Bitmap::new(vectors.len());
    (0..6_000).filter(|slot| slot % 10 < 9).for_each(|slot| _ = filter.set(Slot(slot)));
    assert!(lost_count(&mut fixture, &small, Some(&filter)) <= 5);

    let mut loaded = restarted(&fixture, &vectors);
    assert!(lost_count(&mut loaded, &small, None) <= 5);

    // The outposts, and the first chunks of each document, which have most of the links to other documents.
    let outposts: Vec<Slot> = loaded.index.graph().unwrap().outposts.usable(&loaded.index).collect();
    let is_removed = |slot: &Slot| outposts.contains(slot) || (slot.0 < 1_000 && slot.0 % 20 < 5);
    (0..6_000).map(Slot).filter(is_removed).for_each(|slot| loaded.remove(slot));
    loaded.settle();
    assert!(lost_count(&mut loaded, &small, None) <= 5);
}

#[test]
fn longer_answers_begin_with_the_shorter_ones_among_crowds() {
    let (vectors, queries) = documents_of_all_sizes(&mut Numbers(5), 3_000);
    let mut fixture = indexed(Euclid, GRAPH, EF, &vectors);
    for query in queries.iter().chain(&Numbers(6).directions(20)) {
        let all = fixture.search(query, &approximate(150, 32)).hits;
        for k in [1, 10, 12, 40] {
            assert_eq!(fixture.search(query, &approximate(k, 32)).hits, all[..k], "{k}");
        }
    }
}
