//! Tests of shards whose vectors enter and leave the memory, and whose codes follow their vectors.

use std::fs;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};

use quiver_core::distance::CodeBits;
use quiver_core::index::{
    DenseIndex, IndexParams, QuantizationParams, SearchParams, Stop, Tuning, VectorStorage, Wanted,
};
use quiver_model::collection::Datatype;
use quiver_model::query::SearchOptions;
use quiver_model::{Metric, PayloadSelector, PointId, PointOp, PointSelector, ShardId, Slot, Vector, VectorSelector};
use quiver_paging::checkpoint::Join;
use quiver_paging::pager::Spill;

use super::compact_tests::Fixture;
use super::{checkpoint, open_lazily};
use crate::state::with_scratch;
use crate::*;

/// Such vectors count toward the budget, are stored in blob files, and have codes in two parts.
const DIM: usize = 272;
const POINTS: u64 = 2_000;
const AMPLE: i64 = 1 << 40;

/// Returns a vector near a space of 12 dimensions. Each model has its own mean.
fn embedding(seed: u64, model: u64) -> Vec<f32> {
    let (mut own, mut of_model) = (fastrand::Rng::with_seed(seed), fastrand::Rng::with_seed(model));
    let weights: Vec<f32> = (0..12).map(|_| own.f32() - 0.5).collect();
    let mut component =
        || 4.0 * of_model.f32() + weights.iter().map(|weight| weight * (of_model.f32() - 0.5)).sum::<f32>();
    (0..DIM).map(|_| component() + 0.01 * own.f32()).collect()
}

struct Node {
    fixture: Fixture,
    room: Arc<AtomicI64>,
    is_half: bool,
}

impl Node {
    fn new(storage: VectorStorage, budget_bytes: u64) -> Node {
        let room = Arc::new(AtomicI64::new(AMPLE));
        let measured = Arc::clone(&room);
        let spill = Spill::new(Box::new(move || measured.load(Ordering::Relaxed)), 0).with_cache_budget(budget_bytes);
        let mut fixture = Fixture::new(Some(spill));
        let params = IndexParams { dim: DIM, metric: Metric::Euclid, m: 8, ef_construction: 32, storage };
        fixture.settings.vectors = [("wide".to_owned(), VectorSettings::Dense(params))].into();
        fixture.reopen_without_checkpoint();
        let node = Node { fixture, room, is_half: storage.datatype == Datatype::Float16 };
        node.set_room(AMPLE);
        node
    }

    fn filled(storage: VectorStorage, budget_bytes: u64) -> Node {
        let mut node = Node::new(storage, budget_bytes);
        node.put(0..POINTS, 0, 1);
        node.fixture.settle();
        node
    }

    fn put(&mut self, ids: Range<u64>, version: u64, model: u64) {
        let round = |x: f32| if self.is_half { (x * 128.0).round() / 128.0 } else { x };
        let mut vectors = ids.clone().map(|id| embedding(id + (version << 32), model).into_iter().map(round).collect());
        self.fixture
            .upsert(ids, |point| _ = point.vectors.insert("wide".to_owned(), Vector::Dense(vectors.next().unwrap())));
    }

    fn set_room(&self, bytes: i64) {
        self.room.store(bytes, Ordering::Relaxed);
        self.fixture.settings.spill.as_ref().unwrap().make_room();
    }

    fn index(&self) -> Arc<DenseIndex> {
        Arc::clone(self.fixture.shard.state.column("wide").unwrap().dense().unwrap())
    }

    fn locate(&self) {
        self.fixture.db.flush().unwrap();
        self.fixture.db.locate_vectors(u64::MAX, &|| false).unwrap();
    }

    /// Returns the share of the true nearest points that searches find, and checks that their distances are exact.
    fn recall(&self, model: u64, exact: bool, codes: QuantizationParams) -> f64 {
        let mut found = 0;
        for seed in 0..30 {
            let query = Vector::Dense(embedding(u64::MAX - seed, model));
            let distance =
                |id| -similarity(Metric::Euclid, &query, &self.fixture.reference.0[id].vectors["wide"]).unwrap();
            let mut all: Vec<f32> = self.fixture.reference.0.keys().map(distance).collect();
            all.sort_unstable_by(f32::total_cmp);
            let hits = search(&self.fixture.shard, &query, exact, codes).unwrap();
            assert!(!codes.rescores || hits.iter().all(|hit| (hit.distance / distance(&hit.id) - 1.0).abs() < 1e-5));
            found += hits.iter().filter(|hit| distance(&hit.id) <= all[9]).count();
        }
        found as f64 / 300.0
    }

    fn check(&self, recall_min: f64) {
        let recall = [true, false].map(|exact| self.recall(1, exact, QuantizationParams::default()));
        assert!(recall[0] == 1.0 && recall[1] >= recall_min, "{recall:?}");
        self.fixture.shard.validate().unwrap();
    }
}

fn search(shard: &Shard, vector: &Vector, exact: bool, codes: QuantizationParams) -> Result<Vec<Hit>, ReadError> {
    let query = Nearest { using: "wide", vector, filter: None, k: 10, ef: Some(64), exact, indexed_only: false, codes };
    shard.search(&query, &Stop::new()).map(|found| found.hits)
}

/// Asks for more hits than the first search for an example finds.
fn recommend(shard: &Shard, example: &Vector, exact: bool) -> Result<Found, ReadError> {
    let scoring = &Scoring::BestScore { positive: vec![example.clone()], negative: Vec::new() };
    let rank = Rank { using: "wide", scoring, among: Among::Filter(None), k: 50, order: Metric::Dot };
    shard.rank_with(&rank, &SearchOptions { exact, ..SearchOptions::default() }, &Stop::new())
}

/// Returns the ten best of all points, which are given by their IDs, as after a prefetch or a search across shards.
fn rerank(shard: &Shard, scoring: &Scoring) -> Result<Vec<Hit>, ReadError> {
    let ids: Vec<PointId> = (0..POINTS).map(PointId::Num).collect();
    let rank = Rank { using: "wide", scoring, among: Among::Ids(&ids), k: 10, order: Metric::Dot };
    shard.rank_with(&rank, &SearchOptions::default(), &Stop::new()).map(|found| found.hits)
}

fn delete(ids: impl Iterator<Item = u64>) -> PointOp {
    PointOp::Delete { select: PointSelector::Ids(ids.map(PointId::Num).collect()) }
}

#[test]
fn every_kind_of_index_works_without_copies_of_its_vectors_also_after_a_start() {
    let plain = VectorStorage::default();
    for storage in [
        plain,
        VectorStorage { datatype: Datatype::Float16, codes: CodeBits::Four, ..plain },
        VectorStorage { codes: CodeBits::One, ..plain },
        VectorStorage { is_inverted: true, ..plain },
    ] {
        let mut node = Node::filled(storage, 0);
        node.check(0.95);
        node.locate();
        node.put(0..300, 1, 1);
        node.fixture.apply(&delete(500..800));
        node.check(0.95);
        node.fixture.shard.checkpoint().unwrap();
        node.fixture.apply(&delete(800..810));
        node.fixture.reopen_without_checkpoint();
        node.fixture.settle();
        node.check(0.95);
        assert!(node.index().is_evicted() && node.index().memory().vectors.memory_bytes == 0, "{storage:?}");
        // The upper halves of 8-bit codes would have a lower recall.
        let unscored = node.recall(1, false, QuantizationParams { rescores: false, ..QuantizationParams::default() });
        assert!(storage != plain || unscored >= 0.98, "{unscored}");
    }
}

/// The vectors are removed from the store behind the shard's back, so that every read fails and is counted.
#[test]
fn a_start_linking_repairs_overwrites_and_deletions_read_no_vector() {
    let mut node = Node::filled(VectorStorage::default(), 0);
    node.fixture.shard.checkpoint().unwrap();
    node.fixture.reopen_without_checkpoint();
    // This checks the center, from a sample of the vectors.
    node.fixture.settle();
    node.put(POINTS - 100..POINTS + 40, 1, 1);
    node.fixture.db.shard(ShardId(1)).remove_vectors(None, usize::MAX, &|_| true).unwrap();
    node.put(0..5, 1, 1);
    node.fixture.db.shard(ShardId(1)).remove_vectors(None, usize::MAX, &|_| true).unwrap();
    node.fixture.apply(&delete(5..10));
    node.fixture.settle();
    assert_eq!((node.index().tail_len(), node.index().repair_len()), (0, 0));
    let shard = open_lazily(node.fixture.db.shard(ShardId(1)), node.fixture.settings.clone(), Join::IN_TURN).unwrap();
    assert!(shard.unloaded_vector_count() == 0 && shard.status().indexed_vector_count > POINTS - 200);
    assert_eq!(search(&shard, &Vector::Dense(embedding(7, 1)), false, QuantizationParams::default()).unwrap(), []);
}

#[test]
fn copies_leave_when_memory_or_the_budget_runs_out_and_return_with_the_memory() {
    let mut node = Node::filled(VectorStorage::default(), 5 << 20);
    let copied_bytes = |node: &Node| node.index().memory().vectors.mapped_bytes;
    let slots = Arc::clone(&node.fixture.shard.state.slots);
    let (full, pin) = (copied_bytes(&node), slots.pin());
    assert!(full > 1 << 20);
    node.set_room(-1);
    node.fixture.shard.follow_memory();
    assert!(node.index().is_evicted() && copied_bytes(&node) == full, "a search may still read them");
    drop(pin);
    node.fixture.shard.follow_memory();
    assert_eq!(copied_bytes(&node), 0);
    node.put(0..200, 1, 1);
    node.fixture.settle();
    node.check(0.97);

    node.set_room(AMPLE);
    assert!(!node.index().is_evicted() && node.fixture.shard.follow_memory());
    node.put(100..300, 2, 1);
    node.fixture.shard.maintenance.load_all_vectors().unwrap();
    node.fixture.settle();
    assert!(copied_bytes(&node) >= full);
    node.check(0.97);
    let unscored = node.recall(1, false, QuantizationParams { rescores: false, ..QuantizationParams::default() });
    assert!(unscored >= 0.97, "the lower halves of the codes are back too: {unscored}");

    node.put(POINTS..3 * POINTS, 0, 1);
    (0..2).for_each(|_| node.set_room(AMPLE));
    assert!(node.index().is_evicted() && copied_bytes(&node) == 0);
}

#[test]
fn unindexed_vectors_without_copies_are_scanned_by_their_codes() {
    let mut node = Node::new(VectorStorage::default(), u64::MAX);
    node.fixture.shard.tune(&[("wide".to_owned(), Tuning { is_linking: false, scan_bytes: 0 })].into());
    node.put(0..POINTS, 0, 1);
    node.set_room(-1);
    node.check(1.0);
    assert!(node.fixture.shard.follow_memory());
    node.fixture.settle();
    node.put(POINTS..POINTS + 500, 0, 1);
    node.check(1.0);
    let (vector, codes) = (Vector::Dense(embedding(u64::MAX, 1)), QuantizationParams::default());
    let query = Nearest {
        using: "wide",
        vector: &vector,
        filter: None,
        k: 10,
        ef: None,
        exact: false,
        indexed_only: false,
        codes,
    };
    let cost = node.fixture.shard.search(&query, &Stop::new()).unwrap().cost;
    assert!((10..100).contains(&cost.rescored) && cost.distances < POINTS + 600, "{cost:?}");
}

#[test]
fn a_checkpoint_of_an_earlier_release_gets_its_checksums_once() {
    let mut node = Node::filled(VectorStorage::default(), 0);
    node.fixture.shard.checkpoint().unwrap();
    let saved = checkpoint::folder(&node.fixture.settings.index_dir, 1);
    fs::remove_file(saved.join(checkpoint::file("graph", "wide") + "-rows-checksums")).unwrap();
    let open =
        |node: &Node| open_lazily(node.fixture.db.shard(ShardId(1)), node.fixture.settings.clone(), Join::IN_TURN);
    node.fixture.shard = Arc::new(open(&node).unwrap());
    assert_eq!((node.fixture.shard.unloaded_vector_count() as u64, node.index().tail_len()), (POINTS, 0));
    assert!(node.recall(1, false, QuantizationParams::default()) >= 0.97);
    node.fixture.shard.maintenance.load_all_vectors().unwrap();
    assert!(node.fixture.shard.unsaved_field_work().0 > 0 && node.fixture.shard.rebuild_reasons().is_empty());
    node.fixture.shard.checkpoint().unwrap();
    assert_eq!(open(&node).unwrap().unloaded_vector_count(), 0);
}

/// A writer changes the store before the index. Here it never gets to the index.
#[test]
fn a_search_between_the_two_steps_of_a_write_returns_only_exact_distances() {
    for is_located in [false, true] {
        let node = Node::filled(VectorStorage::default(), 0);
        if is_located {
            node.locate();
        }
        let (query, codes, shard) =
            (Vector::Dense(embedding(u64::MAX, 1)), QuantizationParams::default(), &node.fixture.shard);
        let before = search(shard, &query, false, codes).unwrap();
        let mut batch = shard.state.store.batch();
        batch.delete_point(&before[0].id).unwrap();
        batch.put_vector(&before[1].id, "wide", &Vector::Dense(embedding(1, 2)));
        batch.put_vector(&before[5].id, "wide", &query);
        shard.state.store.commit(batch).unwrap();
        let after = search(shard, &query, false, codes).unwrap();
        if is_located {
            assert_eq!(after, before);
        } else {
            assert_eq!((after.len(), &after[0].id, after[0].distance), (10, &before[5].id, 0.0));
            assert_eq!(after[1..8], [&before[2..5], &before[6..]].concat());
        }
    }
}

#[test]
fn a_point_that_is_being_deleted_takes_no_place_in_a_ranking() {
    let node = Node::filled(VectorStorage::default(), 0);
    let (query, shard) = (Vector::Dense(embedding(u64::MAX, 1)), &node.fixture.shard);
    let rankings =
        || [recommend(shard, &query, true).unwrap().hits, rerank(shard, &Scoring::Nearest(query.clone())).unwrap()];
    let before = rankings();
    let far = (0..POINTS).map(PointId::Num).find(|id| before[0].iter().all(|hit| hit.id != *id)).unwrap();
    let mut batch = shard.state.store.batch();
    batch.delete_point(&far).unwrap();
    shard.state.store.commit(batch).unwrap();
    // Another thread has none of the vectors that this one has read.
    assert_eq!(std::thread::scope(|scope| scope.spawn(rankings).join().unwrap()), before);
}

#[test]
fn a_long_recommendation_reads_its_candidates_once() {
    let mut node = Node::filled(VectorStorage::default(), 0);
    node.put(POINTS..POINTS + 100, 0, 1);
    node.fixture.settle();
    let mut found_count = 0;
    for seed in 0..20 {
        let example = Vector::Dense(embedding(u64::MAX - seed, 1));
        let [found, all] = [false, true].map(|exact| recommend(&node.fixture.shard, &example, exact).unwrap());
        assert!(found.hits.len() == 50 && found.cost.rescored < 50, "{:?}", found.cost);
        found_count += found.hits.iter().filter(|hit| all.hits.contains(hit)).count();
    }
    assert!(found_count >= 980, "{found_count} of 1,000");
}

#[test]
fn a_discovery_does_not_read_the_candidates_that_violate_a_pair() {
    let mut node = Node::filled(VectorStorage::default(), 0);
    node.put(POINTS..POINTS + 100, 0, 1);
    node.fixture.settle();
    let (shard, mut found_count) = (&node.fixture.shard, 0);
    let discover = |target: &Vector, pair, exact| {
        let scoring = &Scoring::Discover { target: target.clone(), pairs: vec![pair] };
        let rank = Rank { using: "wide", scoring, among: Among::Filter(None), k: 15, order: Metric::Dot };
        shard.rank_with(&rank, &SearchOptions { exact, ..SearchOptions::default() }, &Stop::new()).unwrap().hits
    };
    for seed in 0..40 {
        let [target, a, b] = [0, 1, 2].map(|nth| Vector::Dense(embedding(u64::MAX - 3 * seed - nth, 1)));
        let [found, all] = [false, true].map(|exact| discover(&target, (a.clone(), b.clone()), exact));
        found_count += found.iter().filter(|hit| all.contains(hit)).count();
    }
    assert!(found_count >= 594, "{found_count} of 600");

    // The negative example is a candidate, and any read of it fails.
    let target = Vector::Dense(embedding(u64::MAX, 1));
    let near = recommend(shard, &target, true).unwrap().hits[40].id.clone();
    let pair = (target.clone(), node.fixture.reference.0[&near].vectors["wide"].clone());
    let (expected, mut batch) = (discover(&target, pair.clone(), true), shard.state.store.batch());
    batch.delete_point(&near).unwrap();
    shard.state.store.commit(batch).unwrap();
    assert_eq!(discover(&target, pair, false), expected);
}

#[test]
fn a_context_query_and_an_exact_recommendation_score_each_point_once() {
    let mut node = Node::filled(VectorStorage::default(), 0);
    node.put(POINTS..POINTS + 100, 0, 1);
    let (shard, example) = (&node.fixture.shard, Vector::Dense(embedding(u64::MAX, 1)));
    // Every point satisfies this pair.
    let scoring = &Scoring::Context { pairs: vec![(example.clone(), Vector::Dense(vec![-100.0; DIM]))] };
    let rank = Rank { using: "wide", scoring, among: Among::Filter(None), k: 10, order: Metric::Dot };
    let Found { hits, cost } = shard.rank(&rank, &Stop::new()).unwrap();
    assert!(hits.into_iter().map(|hit| hit.id).eq((POINTS + 90..POINTS + 100).rev().map(PointId::Num)));
    assert_eq!((cost.distances, recommend(shard, &example, true).unwrap().cost.distances), (10, POINTS + 100));
}

#[test]
fn a_search_for_some_points_ends_when_it_has_enough_of_them() {
    let node = Node::filled(VectorStorage::default(), 0);
    let (index, pin, codes) = (node.index(), node.fixture.shard.state.slots.pin(), QuantizationParams::default());
    let params = SearchParams { k: 200, ef: 64, exact: false, indexed_only: false, filter: None, codes };
    let is_wanted = |slot: &Slot| slot.0.is_multiple_of(4);
    let keep = &|slots: Vec<Slot>| slots.into_iter().filter(is_wanted).collect();
    for seed in 0..10 {
        let query = embedding(u64::MAX - seed, 1);
        let [mut first, mut all] = [10, usize::MAX].map(|count| {
            let wanted = Wanted { keep, count };
            with_scratch(|scratch| index.search_for_some((&pin, scratch), &query, &params, wanted, &Stop::new()))
                .unwrap()
        });
        assert!(first.cost.rescored < all.cost.rescored, "{:?} against {:?}", first.cost, all.cost);
        first.hits.retain(|(slot, _)| is_wanted(slot));
        all.hits.retain(|(slot, _)| is_wanted(slot));
        assert_eq!(first.hits[..10], all.hits[..10]);
    }
}

#[test]
fn a_vector_that_was_unreadable_while_it_was_indexed_is_found_after_a_restart() {
    let plain = VectorStorage::default();
    for storage in [plain, VectorStorage { is_inverted: true, ..plain }] {
        let mut node = Node::new(storage, 0);
        node.put(0..300, 0, 1);
        node.locate();
        crate::state::lost::tests::damage(node.fixture.folder.path(), "blob");
        // Another thread has none of the vectors that this one has read.
        let shard = &node.fixture.shard;
        std::thread::scope(|scope| _ = scope.spawn(|| while shard.index_work(64) > 0 {}));
        assert!(shard.loading_failure().is_some());
        shard.checkpoint().unwrap();
        // This flips the same bits back.
        crate::state::lost::tests::damage(node.fixture.folder.path(), "blob");
        node.fixture.reopen_without_checkpoint();
        node.fixture.settle();
        for (id, point) in &node.fixture.reference.0 {
            let hits = search(&node.fixture.shard, &point.vectors["wide"], false, QuantizationParams::default());
            assert_eq!(hits.unwrap()[0].id, *id, "{storage:?}");
        }
    }
}

#[test]
fn a_request_that_needs_a_corrupted_vector_fails() {
    let node = Node::filled(VectorStorage::default(), 0);
    node.locate();
    crate::state::lost::tests::damage(node.fixture.folder.path(), "blob");
    // Another thread has none of the vectors that this one has read.
    let failed_requests = || {
        let failed = node.fixture.reference.0.values().filter(|point| {
            let found =
                node.fixture.shard.get(std::slice::from_ref(&point.id), &PayloadSelector::None, &VectorSelector::All);
            found.map(|found| assert_eq!(found[0].vectors.as_ref(), Some(&point.vectors))).is_err()
        });
        let shard = &node.fixture.shard;
        let requests = |vector: &Vector| {
            [
                search(shard, vector, false, QuantizationParams::default()),
                recommend(shard, vector, true).map(|found| found.hits),
                rerank(shard, &Scoring::Nearest(vector.clone())),
                rerank(shard, &Scoring::SumScores { positive: vec![vector.clone()], negative: Vec::new() }),
            ]
        };
        failed.flat_map(|point| requests(&point.vectors["wide"])).collect::<Vec<_>>()
    };
    let searches = std::thread::scope(|scope| scope.spawn(failed_requests).join().unwrap());
    assert!((4..=8).contains(&searches.len()));
    assert!(
        searches.iter().all(|found| matches!(found, Err(ReadError::Storage(error)) if error.is_damage())),
        "{searches:?}"
    );
    assert!(node.fixture.shard.loading_failure().is_some());
}

#[test]
fn searches_stay_exact_while_points_change_and_the_cache_comes_and_goes() {
    let mut node = Node::filled(VectorStorage::default(), u64::MAX);
    let (shard, is_done) = (Arc::clone(&node.fixture.shard), AtomicBool::new(false));
    std::thread::scope(|scope| {
        scope.spawn(|| {
            // These points do not change.
            for id in (1_000..POINTS).cycle().take_while(|_| !is_done.load(Ordering::Relaxed)) {
                let hits =
                    search(&shard, &Vector::Dense(embedding(id, 1)), true, QuantizationParams::default()).unwrap();
                assert_eq!((&hits[0].id, hits[0].distance, hits.len()), (&PointId::Num(id), 0.0, 10));
            }
        });
        scope.spawn(|| {
            while !is_done.load(Ordering::Relaxed) {
                shard.load_vectors();
                shard.index_work(8);
            }
        });
        let changes = scope.spawn(|| {
            let mut admissions = 0;
            for version in 1.. {
                let was_evicted = node.index().is_evicted();
                node.set_room(if was_evicted { AMPLE } else { -1 });
                admissions += usize::from(was_evicted && !node.index().is_evicted());
                node.put(version % 50 * 20..version % 50 * 20 + 20, version, 1);
                if admissions == 20 {
                    break;
                }
            }
        });
        let changed = changes.join();
        is_done.store(true, Ordering::Relaxed);
        changed.unwrap();
    });
    node.fixture.settle();
    node.check(0.95);
}

#[test]
fn codes_follow_a_change_of_the_model_and_the_graph_is_kept() {
    let one_bit = VectorStorage { codes: CodeBits::One, ..VectorStorage::default() };
    let unscored = QuantizationParams { rescores: false, ..QuantizationParams::default() };
    for (storage, budget_bytes) in
        [(one_bit, u64::MAX), (one_bit, 0), (VectorStorage { is_inverted: true, ..one_bit }, 0)]
    {
        let (mut fresh, mut node) = (Node::new(storage, budget_bytes), Node::new(storage, budget_bytes));
        fresh.put(0..1_000, 0, 2);
        fresh.fixture.settle();
        assert_eq!(fresh.fixture.shard.take_conversions(), []);
        node.put(0..1, 0, 1);
        node.fixture.settle();
        node.put(0..1_000, 0, 2);
        while node.index().tail_len() > 0 {
            crate::state::with_scratch(|scratch| node.index().work(scratch, 64));
        }
        let (old, before) = (node.index(), node.recall(2, false, unscored));
        while Arc::ptr_eq(&old, &node.index()) {
            assert!(node.fixture.shard.index_work(64) > 0);
        }
        assert!(storage.is_inverted || node.index().tail_len() == 0);
        node.fixture.settle();
        assert_eq!(node.fixture.shard.take_conversions(), [("wide".to_owned(), ConversionGoal::NewCenter)]);
        node.fixture.reopen();
        let (after, want) = (node.recall(2, false, unscored), fresh.recall(2, false, unscored));
        assert!(before < want - 0.2 && after > want - 0.07, "{before} and {after} for {want}");
        node.index().validate().unwrap();
        node.fixture.shard.validate().unwrap();
    }
}
