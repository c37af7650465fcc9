//! Tests that requests cost what they return, counted in tested payloads and computed distances, and that their results are right.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::sync::Arc;

use quiver_core::index::{IndexParams, QuantizationParams, Stop, Tuning, VectorSettings, VectorStorage};
use quiver_model::field_index::{FieldIndexKind, TextParams};
use quiver_model::filter::{FieldCondition, Match, Predicate, Range};
use quiver_model::payload::{PayloadForm, ResultPayload};
use quiver_model::query::{Direction, SearchOptions};
use quiver_model::write::{PointVectors, UpsertMode};
use quiver_model::{
    Condition, Filter, Metric, NamedVectors, Payload, PayloadSelector, Point, PointId, PointOp, PointSelector, ShardId,
    Vector, VectorSelector,
};
use quiver_storage::PointDb;
use serde_json::json;
use tempfile::TempDir;

use crate::tests::{DB, Rng, color_is, settings};
use crate::{
    Among, AutomaticIndexLimits, Entry, Found, FoundBy, Nearest, Rank, ReadError, Replica, Scoring, Shard,
    ShardSettings, encode_command, explained,
};

const POINTS: u64 = 10_000;
const DIMENSIONS: usize = 8;

thread_local! {
    static TESTED_PAYLOADS: Cell<u64> = const { Cell::new(0) };
    static VISITED_SLOTS: Cell<u64> = const { Cell::new(0) };
}

pub(super) fn count_visited_slot() {
    VISITED_SLOTS.set(VISITED_SLOTS.get() + 1);
}

pub(super) fn count_tested_payload() {
    TESTED_PAYLOADS.set(TESTED_PAYLOADS.get() + 1);
}

fn counting_payloads<T>(request: impl FnOnce() -> T) -> (T, u64) {
    TESTED_PAYLOADS.set(0);
    (request(), TESTED_PAYLOADS.get())
}

fn vector(seed: u64) -> Vector {
    let mut rng = fastrand::Rng::with_seed(seed);
    Vector::Dense((0..DIMENSIONS).map(|_| rng.f32() - 0.5).collect())
}

fn field(key: &str, predicate: Predicate) -> Filter {
    let condition = FieldCondition { key: key.parse().unwrap(), predicates: vec![predicate] };
    Filter { must: vec![Condition::Field(condition)], ..Filter::default() }
}

fn at_least(key: &str, least: f64) -> Filter {
    field(key, Predicate::Range(Range { gte: Some(least.into()), gt: None, lt: None, lte: None }))
}

fn in_document(number: i64) -> Filter {
    field("metadata.document", Predicate::Match(Match::Integer(number)))
}

/// Selects the same points as [`in_document`], but signatures do not help with a range.
fn in_range_of(document: i64) -> Filter {
    let bound = Some((document as f64).into());
    field("metadata.document", Predicate::Range(Range { gte: bound, gt: None, lt: None, lte: bound }))
}

fn from_source(name: &str) -> Filter {
    field("source", Predicate::Match(Match::Keyword(name.to_owned())))
}

fn ids(found: &Found) -> Vec<PointId> {
    found.hits.iter().map(|hit| hit.id.clone()).collect()
}

struct Fixture {
    replica: Replica,
    settings: ShardSettings,
    limits: Arc<AutomaticIndexLimits>,
    _directory: TempDir,
}

impl Fixture {
    /// With a metric, the shard has `POINTS` points and an index on `n`. Without one, it is empty and has no payload index.
    fn new(metric: Option<Metric>) -> Fixture {
        let directory = tempfile::tempdir().unwrap();
        let db = PointDb::open(&directory.path().join("kvdb"), &DB).unwrap();
        let mut settings = settings(directory.path(), metric.is_some());
        if let Some(metric) = metric {
            let params =
                IndexParams { dim: DIMENSIONS, metric, m: 8, ef_construction: 40, storage: VectorStorage::default() };
            settings.vectors = [(String::new(), VectorSettings::Dense(params))].into();
            settings.tuning = [(String::new(), Tuning { scan_bytes: 0, is_linking: true })].into();
        }
        let replica = Replica::open(db.shard(ShardId(1)), settings.clone(), Box::new(|| {})).unwrap();
        let fixture = Fixture { replica, settings, limits: Arc::default(), _directory: directory };
        fixture.replica.use_automatic_indexes(&fixture.limits);
        let point = |n: u64| {
            let metadata = json!({"document": n / 20, "digit": n % 10, "x": vector(n).as_dense().unwrap()[0]});
            let payload = Payload(
                json!({"n": n, "metadata": metadata, "source": format!("file {}", n / 20)})
                    .as_object()
                    .unwrap()
                    .clone(),
            );
            Point { id: PointId::Num(n), vectors: [(String::new(), vector(n))].into(), payload }
        };
        if metric.is_some() {
            // Two batches put the slots in another order than the IDs.
            for first in [1, 0] {
                let points = (first..POINTS).step_by(2).map(point).collect();
                fixture.apply(&PointOp::Upsert { points, mode: UpsertMode::Upsert, update_filter: None });
            }
            fixture.work();
        }
        fixture
    }

    fn apply(&self, op: &PointOp) -> u64 {
        let index = self.replica.shard().status().applied_index + 1;
        self.replica.apply(&[Entry { index, command: Some(&encode_command(op)) }], &index.to_be_bytes()).unwrap()[0]
            .changed
    }

    fn work(&self) {
        while self.replica.shard().index_work(1_000) > 0 {}
    }

    /// Returns the number of matches, and the number of payloads that were tested to count them.
    fn count(&self, filter: &Filter) -> (u64, u64) {
        counting_payloads(|| self.replica.shard().count(Some(filter), &Stop::new()).unwrap())
    }

    fn search(&self, vector: &Vector, filter: &Filter, k: usize) -> Vec<PointId> {
        let (filter, codes) = (Some(filter), QuantizationParams::default());
        let query = Nearest { using: "", vector, filter, k, ef: Some(100), exact: false, indexed_only: false, codes };
        ids(&self.replica.shard().search(&query, &Stop::new()).unwrap())
    }

    /// Scores each matching point by its ID, which takes no shortcut.
    fn true_best(&self, scoring: &Scoring, filter: Option<&Filter>) -> Vec<PointId> {
        let matching = self.replica.shard().matching_ids(filter, &Stop::new()).unwrap();
        let rank = Rank { using: "", scoring, among: Among::Ids(&matching), k: 10, order: Metric::Dot };
        ids(&self.replica.shard().rank(&rank, &Stop::new()).unwrap())
    }
}

#[test]
fn a_broad_unindexed_filter_is_tested_on_few_payloads() {
    let fixture = Fixture::new(Some(Metric::Euclid));
    let half = at_least("metadata.digit", 5.0);
    let excluded = Filter { must_not: half.must.clone(), ..Filter::default() };
    let either = Filter { should: [half.must.clone(), at_least("n", 8_000.0).must].concat(), ..Filter::default() };
    for (seed, filter) in (POINTS..).zip([excluded, either, half.clone().merged(at_least("n", 3_000.0)), half]) {
        let (hits, tested) = counting_payloads(|| fixture.search(&vector(seed), &filter, 10));
        assert_eq!(hits, fixture.true_best(&Scoring::Nearest(vector(seed)), Some(&filter)));
        assert!(tested < 80, "{tested} payloads for {filter:?}");
        assert_eq!(fixture.search(&vector(seed), &filter, 50)[..10], hits);
    }
}

#[test]
fn matches_are_found_if_they_are_rare_or_far_from_the_query() {
    let fixture = Fixture::new(Some(Metric::Euclid));
    let query = Vector::Dense((0..DIMENSIONS).map(|dimension| if dimension == 0 { -3.0 } else { 0.0 }).collect());
    for filter in [in_document(7), at_least("metadata.x", 0.3)] {
        assert_eq!(
            fixture.search(&query, &filter, 10),
            fixture.true_best(&Scoring::Nearest(query.clone()), Some(&filter))
        );
    }
}

#[test]
fn a_broad_range_is_tested_on_the_nearest_points_unless_its_matches_are_far_away() {
    let fixture = Fixture::new(Some(Metric::Euclid));
    let search = |query: &Vector, filter: &Filter| {
        let (hits, plan) = explained(|| fixture.search(query, filter, 10));
        assert_eq!(hits, fixture.true_best(&Scoring::Nearest(query.clone()), Some(filter)));
        let plan = plan.filter.unwrap();
        assert_eq!(plan.open_count, 0);
        (hits, plan.point_count)
    };
    // At a share of one half, the plan pays from 505,000 points on. 64 ranges cost as much as one range over 640,000 points.
    let costly = |least: f64| Filter {
        must: (0..64).flat_map(|less| at_least("n", least - f64::from(less)).must).collect(),
        ..Filter::default()
    };
    let (query, half) = (vector(POINTS), costly(5_000.0));
    assert_eq!(search(&query, &at_least("n", 5_000.0)).1, Some(5_000));
    let (hits, listed_matches) = search(&query, &half);
    assert_eq!(listed_matches, None);
    assert_eq!(fixture.search(&query, &half, 50)[..10], hits);
    assert_eq!(search(&query, &costly(9_900.0)).1, Some(100));

    let is_left = |n: &u64| vector(*n).as_dense().unwrap()[0] < 0.0;
    let left: Vec<PointId> = (0..POINTS).filter(is_left).map(PointId::Num).collect();
    let right_count = POINTS - left.len() as u64;
    fixture.apply(&PointOp::ClearPayload { select: PointSelector::Ids(left) });
    let far_left = Vector::Dense((0..DIMENSIONS).map(|dimension| if dimension == 0 { -3.0 } else { 0.0 }).collect());
    assert_eq!(search(&far_left, &costly(0.0)).1, Some(right_count));
}

#[test]
fn an_unindexed_keyword_or_integer_is_tested_on_few_payloads() {
    let fixture = Fixture::new(Some(Metric::Euclid));
    let page =
        |filter: &Filter, limit| fixture.replica.shard().scroll(None, limit, Some(filter), &Stop::new()).unwrap();
    // The scan at the start of a page ends within the first of these documents.
    for (filter, first) in [(from_source("file 3"), 60), (in_document(300), 6_000)] {
        let (count, tested) = fixture.count(&filter);
        assert!(count == 20 && tested < POINTS / 100, "{count} matches in {tested} payloads");
        let (found, tested) = counting_payloads(|| page(&filter, 100));
        assert!(
            found.into_iter().eq((first..first + 20).map(PointId::Num)) && tested < POINTS / 50,
            "{tested} payloads"
        );
    }
    let broad = field("metadata.digit", Predicate::Match(Match::AnyInteger(vec![1, 2, 7, 8])));
    assert!(
        page(&broad, 500).into_iter().eq((0..1_250).filter(|n| [1, 2, 7, 8].contains(&(n % 10))).map(PointId::Num))
    );
}

#[test]
fn signatures_are_restored_for_unchanged_points_and_computed_once_for_the_others() {
    let fixture = Fixture::new(Some(Metric::Euclid));
    let (shard, filter) = (fixture.replica.shard(), from_source("file 7"));
    shard.checkpoint().unwrap();
    let payload = Payload(json!({"source": "file 7"}).as_object().unwrap().clone());
    let select = PointSelector::Ids((1_000..1_100).map(PointId::Num).collect());
    fixture.apply(&PointOp::SetPayload { select, payload, key: None });
    let reopened = Shard::open(shard.state.store.clone(), fixture.settings.clone()).unwrap();
    let count = || counting_payloads(|| reopened.count(Some(&filter), &Stop::new()).unwrap());
    let (unsaved, _) = reopened.unsaved_field_work();
    let [(first_count, first_cost), (count, cost)] = [count(), count()];
    assert!(reopened.unsaved_field_work().0 > unsaved);
    assert_eq!((first_count, count, first_cost - cost), (120, 120, 100));
    assert!(cost < 140, "{cost} payloads");
    reopened.validate().unwrap();
}

#[test]
fn has_vector_visits_no_slot_while_every_point_has_that_vector() {
    let fixture = Fixture::new(Some(Metric::Euclid));
    let filter = Filter { must: vec![Condition::HasVector(String::new())], ..Filter::default() };
    VISITED_SLOTS.set(0);
    assert_eq!((fixture.count(&filter).0, VISITED_SLOTS.get()), (POINTS, 0));
    let select = PointSelector::Ids(vec![PointId::Num(3)]);
    fixture.apply(&PointOp::DeleteVectors { select, names: vec![String::new()] });
    assert_eq!(fixture.count(&filter).0, POINTS - 1);
}

#[test]
fn a_scan_finds_a_point_that_gets_another_slot_meanwhile() {
    let fixture = Fixture::new(Some(Metric::Euclid));
    let (shard, filter, stop) = (fixture.replica.shard(), in_range_of(7), Stop::new());
    let pin = shard.state.slots.pin();
    let before =
        shard.reader.resolve(shard.reader.bounds(&pin, &filter, &stop).unwrap(), &pin, &filter, &stop).unwrap();
    let bounds = shard.reader.bounds(&pin, &filter, &stop).unwrap();
    assert_eq!((before.len(), bounds.upper.len()), (20, POINTS));
    let moved = PointVectors { id: PointId::Num(141), vectors: [(String::new(), vector(POINTS))].into() };
    fixture.apply(&PointOp::UpdateVectors { points: vec![moved], update_filter: None });
    assert_eq!(shard.reader.resolve(bounds, &pin, &filter, &stop).unwrap(), before);
}

#[test]
fn payloads_stay_text_when_their_filter_is_tested_again() {
    let fixture = Fixture::new(Some(Metric::Euclid));
    let (shard, filter, ids) = (fixture.replica.shard(), from_source("file 0"), [1, 2, POINTS].map(PointId::Num));
    let found = Some(FoundBy { filter: &filter, since: shard.moment() });
    let fetch = |found| {
        let (wanted, mut records) = ((&PayloadSelector::All, PayloadForm::Text, &VectorSelector::None), Vec::new());
        let mut show = |some| {
            records = some;
            true
        };
        shard.fetch(&ids, found, wanted, &Stop::new(), &mut show).unwrap();
        assert!(records.iter().all(|record| matches!(record.payload, Some(ResultPayload::Text(_)))));
        records
    };
    let before = fetch(found);
    assert_eq!(before.len(), 2);
    fixture.apply(&PointOp::ClearPayload { select: PointSelector::Ids(vec![PointId::Num(1)]) });
    assert_eq!(fetch(found), before[1..]);
    assert_eq!(fetch(None)[0].memory_bytes(), "{}".len());
}

#[test]
fn a_field_that_is_scanned_twice_gets_an_index_that_only_filters_see() {
    let fixture = Fixture::new(Some(Metric::Euclid));
    fixture.limits.set(u64::MAX, POINTS);
    let changes = fixture.replica.change_count();
    for document in 0..2 {
        assert_eq!(fixture.count(&in_range_of(document)), (20, POINTS));
        fixture.replica.shard().index_work(POINTS as usize / 20);
    }
    assert!(fixture.replica.change_count() > changes, "the index threads were not woken");
    let delete = PointOp::Delete { select: PointSelector::Filter(in_range_of(3)) };
    assert_eq!(counting_payloads(|| fixture.apply(&delete)), (20, 0));
    assert_eq!([2, 3].map(|document| fixture.count(&in_range_of(document))), [(20, 0), (0, 0)]);
    let (_, plan) = explained(|| fixture.count(&in_range_of(2).merged(at_least("n", 0.0))));
    let kinds: Vec<_> = plan.filter.as_ref().unwrap().conditions.iter().map(|one| one.kind_if_automatic()).collect();
    assert_eq!(kinds, [Some("range"), None]);

    let (shard, path) = (fixture.replica.shard(), "metadata.document".parse().unwrap());
    assert!(shard.memory().fields.contains_key(&path) && !shard.fields().contains_key(&path));
    assert!(matches!(shard.facet(&path, None, 1, &Stop::new()), Err(ReadError::NoFacetIndex { .. })));
}

#[test]
fn a_replay_of_many_deletions_by_an_unindexed_filter_scans_only_twice() {
    let (fixture, limits) = (Fixture::new(Some(Metric::Euclid)), Arc::<AutomaticIndexLimits>::default());
    limits.set(u64::MAX, 0);
    fixture.replica.prepare_replay(&limits);
    let delete = |document| fixture.apply(&PointOp::Delete { select: PointSelector::Filter(in_range_of(document)) });
    assert_eq!(counting_payloads(|| (0..50).map(delete).sum::<u64>()), (1_000, 2 * POINTS - 20));

    fixture.replica.use_automatic_indexes(&fixture.limits);
    assert_eq!(fixture.count(&in_range_of(50)), (20, POINTS - 1_000), "automatic indexes are off");
}

#[test]
fn automatic_indexes_stay_within_their_limits() {
    let fixture = Fixture::new(Some(Metric::Euclid));
    let is_indexed_after = |scans: usize, filter: &Filter| {
        (0..scans).for_each(|_| _ = fixture.count(filter));
        fixture.work();
        fixture.count(filter).1 == 0
    };
    let (first, second) = (at_least("metadata.x", 0.0), at_least("metadata.digit", 5.0));
    for (bytes_max, points_min) in [(0, 0), (u64::MAX, POINTS + 1), (1_000, 0)] {
        fixture.limits.set(bytes_max, points_min);
        assert!(!is_indexed_after(2, &first), "{bytes_max} bytes, {points_min} points");
    }
    fixture.limits.set(u64::MAX, 0);
    assert!(!is_indexed_after(1, &first), "an index that did not fit must wait longer");
    assert!(is_indexed_after(1, &first));
    let bytes = fixture.replica.shard().memory().fields[&"metadata.x".parse().unwrap()].memory_bytes;
    fixture.limits.set(bytes * 7 / 4, 0);
    assert!(is_indexed_after(2, &second) && !is_indexed_after(0, &first), "the older index must make room");
}

#[test]
fn automatic_indexes_follow_random_changes_also_while_they_are_built() {
    let is_empty = Filter { must: vec![Condition::IsEmpty("color".parse().unwrap())], ..Filter::default() };
    let filters = [color_is("red"), at_least("n", 4.0), field("n", Predicate::Match(Match::Integer(3))), is_empty];
    for seed in 1..6 {
        let (with, without) = (Fixture::new(None), Fixture::new(None));
        let mut rng = Rng(seed);
        with.limits.set(u64::MAX, 8);
        for _ in 0..100 {
            let op = rng.op();
            assert_eq!(with.apply(&op), without.apply(&op));
            for filter in &filters {
                let matching =
                    |fixture: &Fixture| fixture.replica.shard().matching_ids(Some(filter), &Stop::new()).unwrap();
                assert_eq!(matching(&with), matching(&without));
            }
            with.replica.shard().index_work(1);
            with.replica.shard().validate().unwrap();
        }
        assert_eq!(with.replica.shard().state.fields.read().automatic.complete().count(), filters.len());
    }
}

#[test]
fn queries_by_examples_score_few_points_and_find_the_best() {
    for metric in [Metric::Dot, Metric::Euclid] {
        let fixture = Fixture::new(Some(metric));
        let (shard, filter, stop) = (fixture.replica.shard(), at_least("n", 1_000.0), Stop::new());
        let (mut found_counts, mut distances) = ([0; 5], [0; 5]);
        for seed in 1..=10 {
            let [a, b, c] = [0, 1, 2].map(|nth| vector(seed * POINTS + nth));
            let (positive, negative, pairs) =
                (vec![a.clone(), b.clone()], vec![c.clone()], vec![(b.clone(), c.clone())]);
            let scorings = [
                Scoring::BestScore { positive: positive.clone(), negative: negative.clone() },
                Scoring::Context { pairs: pairs.clone() },
                Scoring::Discover { target: a.clone(), pairs },
                Scoring::SumScores { positive, negative },
                Scoring::Feedback { target: a, examples: vec![b, c], a: 1.0, pairs: vec![(0, 1, 0.5)] },
            ];
            for (kind, scoring) in scorings.iter().enumerate() {
                let rank = Rank { using: "", scoring, among: Among::Filter(Some(&filter)), k: 10, order: Metric::Dot };
                let best = fixture.true_best(scoring, Some(&filter));
                assert_eq!(ids(&shard.rank(&rank, &stop).unwrap()), best, "{scoring:?}");
                let found = shard.rank_with(&rank, &SearchOptions::default(), &stop).unwrap();
                found_counts[kind] += ids(&found).iter().filter(|id| best.contains(id)).count();
                distances[kind] += found.cost.distances / 10;
                let careless = SearchOptions { ef: Some(1), ..SearchOptions::default() };
                let [short, long] =
                    [10, 60].map(|k| ids(&shard.rank_with(&Rank { k, ..rank }, &careless, &stop).unwrap()));
                assert_eq!(long[..10], short, "{scoring:?}");
            }
        }
        assert!(found_counts.iter().all(|count| *count >= 97), "{metric:?}: {found_counts:?}");
        // With Euclid, only the first two kinds have a tight bound.
        let bounded = if metric == Metric::Dot { &distances[..] } else { &distances[..2] };
        assert!(bounded.iter().all(|count| *count < POINTS / 2), "{metric:?}: {distances:?}");
    }
}

#[test]
fn pages_are_right_behind_many_points_that_do_not_match_or_were_deleted() {
    let fixture = Fixture::new(Some(Metric::Euclid));
    let shard = fixture.replica.shard();
    let page = |from: u64, limit: usize, filter: Option<&Filter>| {
        shard.scroll(Some(PointId::Num(from)), limit, filter, &Stop::new()).unwrap()
    };
    let late = at_least("n", 8_000.0);
    assert!(page(0, 1_500, Some(&late)).into_iter().eq((8_000..9_500).map(PointId::Num)));
    VISITED_SLOTS.set(0);
    assert_eq!(page(0, 2, Some(&at_least("n", 2_000.0))), [2_000, 2_001].map(PointId::Num));
    assert!((1..4_000).contains(&VISITED_SLOTS.get()), "{} of 8000 matches", VISITED_SLOTS.get());
    let nines = late.merged(at_least("metadata.digit", 9.0));
    let (found, tested) = counting_payloads(|| page(0, 3, Some(&nines)));
    assert!(found == [8_009, 8_019, 8_029].map(PointId::Num) && tested < 60, "{found:?} {tested}");

    // These are too few for RocksDB to compact them.
    fixture.apply(&PointOp::Delete { select: PointSelector::Ids((2..1_000).map(PointId::Num).collect()) });
    let stored: Vec<_> = shard.state.store.view().iter_ids(None, Direction::Asc, 100).map(Result::unwrap).collect();
    assert_eq!(stored, [Some(PointId::Num(0)), Some(PointId::Num(1)), None]);
    assert_eq!(page(1, 3, None), [1, 1_000, 1_001].map(PointId::Num));
    assert!(page(2, usize::MAX, None).into_iter().eq((1_000..POINTS).map(PointId::Num)));
}

#[test]
fn a_sample_has_distinct_matching_points_that_are_equally_likely() {
    let fixture = Fixture::new(Some(Metric::Euclid));
    let (filter, mut rng, mut counts) = (at_least("n", 9_990.0), fastrand::Rng::with_seed(1), [0; 10]);
    let mut draw = |count| {
        fixture.replica.shard().random_sample(Some(&filter), count, &mut |end| rng.u64(..end), &Stop::new()).unwrap()
    };
    for _ in 0..1_000 {
        let sample = draw(5);
        assert_eq!((sample.population, BTreeSet::from_iter(&sample.ids).len()), (10, 5));
        (9_990..).zip(&mut counts).for_each(|(n, count)| *count += u32::from(sample.ids.contains(&PointId::Num(n))));
    }
    assert!(counts.iter().all(|count| (440..560).contains(count)), "{counts:?}");
    assert_eq!(draw(usize::MAX).ids.len(), 10);
}

/// It would take ten minutes to prepare the list again for each point.
#[test]
fn a_long_list_is_prepared_once_for_many_points() {
    const POINTS: u64 = 10_000;
    let dir = tempfile::tempdir().unwrap();
    let db = PointDb::open(&dir.path().join("kvdb"), &DB).unwrap();
    let shard = Shard::open(db.shard(ShardId(3)), settings(dir.path(), false)).unwrap();
    let point = |n: u64| Point {
        id: PointId::Num(n),
        vectors: NamedVectors::new(),
        payload: crate::tests::payload(json!({"color": n.to_string()})),
    };
    let (points, mode) = ((0..POINTS).map(point).collect(), UpsertMode::Upsert);
    let command = encode_command(&PointOp::Upsert { points, mode, update_filter: None });
    shard.apply(&[Entry { index: 1, command: Some(&command) }], &[1]).unwrap();

    let even = (0..300_000).map(|n| (2 * n).to_string()).collect();
    let predicates = vec![Predicate::Match(Match::AnyKeyword(even))];
    let is_even = Condition::Field(FieldCondition { key: "color".parse().unwrap(), predicates });
    let ids: Vec<PointId> = (0..POINTS).map(PointId::Num).collect();
    let filter = Filter { must: vec![is_even.clone()], ..Filter::default() };
    let mut passing = 0;
    shard.reader.score_changed((ids.clone(), Some(&filter)), |_| Some(0.0), |_, _, _| passing += 1).unwrap();
    assert_eq!(passing, POINTS / 2);
    let (is_late, mut late) = (Condition::HasId([PointId::Num(7), PointId::Num(8)].into()), Vec::new());
    let inspected = shard.inspect(&ids, (&[&is_even, &is_late], true), &Stop::new(), &mut |point| {
        if (point.holds)(&is_even) && (point.holds)(&is_late) {
            late.push(point.id.clone());
        }
        true
    });
    inspected.unwrap();
    assert_eq!(late, [PointId::Num(8)]);
}

/// Returns a shard without indexes, whose points have a number `n` and this `text`.
fn with_texts(count: u64, text: &str) -> Fixture {
    let fixture = Fixture::new(None);
    let point = |n: u64| Point {
        id: PointId::Num(n),
        vectors: NamedVectors::new(),
        payload: crate::tests::payload(json!({"n": n, "text": text})),
    };
    let points = (0..count).map(point).collect();
    fixture.apply(&PointOp::Upsert { points, mode: UpsertMode::Upsert, update_filter: None });
    fixture
}

#[test]
fn a_filter_polls_for_each_payload_and_each_condition() {
    let fixture = with_texts(40, &"red fox ".repeat(1_000));
    let has = |n: usize| field("text", Predicate::Match(Match::Substring(format!("dog {n}")))).must;
    for condition_count in [1, 50] {
        let filter = Filter { should: (0..condition_count).flat_map(has).collect(), ..Filter::default() };
        let (shard, stop) = (fixture.replica.shard(), Stop::counting());
        assert_eq!(shard.count(Some(&filter), &stop).unwrap(), 0);
        let count_polls = stop.poll_count();
        assert!(shard.matching_ids(Some(&filter), &stop).unwrap().is_empty());
        let scroll_polls = stop.poll_count() - count_polls;
        assert!(count_polls.min(scroll_polls) >= 40 * condition_count, "{count_polls} and {scroll_polls} polls");
    }
}

#[test]
fn huge_payloads_are_fetched_a_few_at_a_time() {
    for (text_bytes, expected) in [(100, vec![12]), (300_000, vec![3; 4])] {
        let fixture = with_texts(12, &"a".repeat(text_bytes));
        let ids: Vec<PointId> = (0..12).map(PointId::Num).collect();
        let batch_lens = |ids: &[PointId]| {
            let (wanted, mut lens) = ((&PayloadSelector::All, PayloadForm::Text, &VectorSelector::None), Vec::new());
            let fetched = fixture.replica.shard().fetch(ids, None, wanted, &Stop::new(), &mut |records| {
                lens.push(records.len());
                true
            });
            fetched.map(|()| lens).unwrap()
        };
        assert_eq!(batch_lens(&ids[..1]), [1]);
        assert_eq!(batch_lens(&ids), expected);
    }
}

#[test]
fn a_step_of_building_a_payload_index_ends_sooner_if_the_payloads_are_large() {
    let step_count = |text: &str, key: &str, kind: FieldIndexKind| {
        let fixture = with_texts(12, text);
        let shard = fixture.replica.shard();
        shard.reconfigure_fields(&[(key.parse().unwrap(), kind.into())].into());
        let steps = (0..100).take_while(|_| shard.index_work(1) > 0).count();
        assert_eq!(shard.fields().values().map(|status| status.point_count).collect::<Vec<_>>(), [12]);
        steps
    };
    // One more step finds that no points are left.
    let text = || FieldIndexKind::Text(TextParams::default());
    assert_eq!(step_count("red fox", "text", text()), 1 + 1);
    assert_eq!(step_count(&"red fox ".repeat(2_000), "text", text()), 12 + 1);
    assert_eq!(step_count(&"a".repeat(600_000), "n", FieldIndexKind::Float), 6 + 1);
}
