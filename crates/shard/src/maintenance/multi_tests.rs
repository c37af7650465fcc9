//! Tests of multivectors, whose values only the store has, and of points that change one of several vectors.

use std::ops::Range;

use quiver_core::index::{IndexParams, QuantizationParams, Stop, VectorStorage};
use quiver_model::query::SearchOptions;
use quiver_model::vector::normalize_rows;
use quiver_model::write::PointVectors;
use quiver_model::{
    Metric, MultiVector, PayloadSelector, PointId, PointOp, ShardId, SparseVector, Vector, VectorSelector,
};

use super::compact_tests::Fixture;
use crate::*;

const DIM: usize = 128;
const POINTS: u64 = 600;
const ROWS: usize = 24;

/// Returns whole numbers, which are valid for every datatype. Documents with the same remainder share most of their rows.
fn tokens(id: u64) -> Vector {
    let (mut topic, mut own) = (fastrand::Rng::with_seed(id % 40), fastrand::Rng::with_seed(id + 1_000));
    let values = (0..ROWS * DIM).map(|_| f32::from(topic.u8(..200) + own.u8(..50)));
    Vector::Multi(MultiVector::new(DIM, values.collect()).unwrap())
}

fn filled(settings: fn(IndexParams) -> VectorSettings, metric: Metric) -> Fixture {
    let mut fixture = Fixture::new(None);
    let params = IndexParams { dim: DIM, metric, m: 8, ef_construction: 32, storage: VectorStorage::default() };
    fixture.settings.vectors.insert("tokens".to_owned(), settings(params));
    fixture.reopen_without_checkpoint();
    let mut ids = 0..POINTS;
    fixture.add(0..POINTS, |point| _ = point.vectors.insert("tokens".to_owned(), tokens(ids.next().unwrap())));
    fixture
}

fn search(shard: &Shard, vector: &Vector) -> Result<Vec<Hit>, ReadError> {
    let codes = QuantizationParams::default();
    let query =
        Nearest { using: "tokens", vector, filter: None, k: 5, ef: None, exact: false, indexed_only: true, codes };
    shard.search(&query, &Stop::new()).map(|found| found.hits)
}

fn rerank(shard: &Shard, vector: &Vector) -> Result<Vec<Hit>, ReadError> {
    let (scoring, ids) = (&Scoring::Nearest(vector.clone()), Vec::from_iter((0..3_000).map(PointId::Num)));
    let rank = Rank { using: "tokens", scoring, among: Among::Ids(&ids), k: 5, order: Metric::Euclid };
    shard.rank_with(&rank, &SearchOptions::default(), &Stop::new()).map(|found| found.hits)
}

/// Checks the hits and their distances against the reference, bit for bit.
fn check(fixture: &Fixture, metric: Metric) {
    let scaled = |mut vector: Vector| {
        if metric == Metric::Cosine {
            normalize_rows(&mut vector);
        }
        vector
    };
    let query = scaled(tokens(7));
    let distance = |stored: &Vector| 0.0 - similarity(metric, &query, &scaled(stored.clone())).unwrap();
    let mut truth = Vec::from_iter(
        fixture.reference.0.values().map(|point| (distance(&point.vectors["tokens"]), point.id.clone())),
    );
    truth.sort_by(|a, b| a.0.total_cmp(&b.0));
    for hits in [search(&fixture.shard, &query), rerank(&fixture.shard, &query)] {
        assert_eq!(Vec::from_iter(hits.unwrap().into_iter().map(|hit| (hit.distance, hit.id))), truth[..5]);
    }
}

fn update(fixture: &mut Fixture, ids: Range<u64>, name: &str, vector: impl Fn(u64) -> Vector) {
    let points = ids.map(|id| PointVectors { id: PointId::Num(id), vectors: [(name.to_owned(), vector(id))].into() });
    fixture.apply(&PointOp::UpdateVectors { points: points.collect(), update_filter: None });
}

fn sparse(id: u64) -> Vector {
    Vector::Sparse(SparseVector::new(vec![(id as u32 % 50, 1.0)]).unwrap())
}

#[test]
fn memory_holds_only_codes_and_scores_stay_exact_also_after_a_start() {
    for (settings, metric) in
        [(VectorSettings::Multi as fn(_) -> _, Metric::Euclid), (VectorSettings::UnscaledMulti, Metric::Cosine)]
    {
        let mut fixture = filled(settings, metric);
        check(&fixture, metric);
        fixture.db.flush().unwrap();
        fixture.db.locate_vectors(u64::MAX, &|| false).unwrap();
        fixture.shard.checkpoint().unwrap();
        update(&mut fixture, 0..20, "tokens", |id| tokens(id + 5_007));
        fixture.reopen_without_checkpoint();
        assert_eq!(fixture.shard.vector_counts()["tokens"].waiting, 20);
        fixture.settle();
        check(&fixture, metric);
        fixture.shard.validate().unwrap();
        let memory = fixture.shard.vector_memory()["tokens"];
        assert!(
            memory.vectors.memory_bytes == 0 && memory.codes.memory_bytes < POINTS * ROWS as u64 * 90,
            "{memory:?}"
        );
    }
}

/// The vectors are removed from the store behind the shard's back, so that every read fails and is counted.
#[test]
fn a_start_and_new_lists_read_no_multivector() {
    let mut fixture = filled(VectorSettings::Multi, Metric::Euclid);
    // A start looks for the vectors that a point lacks.
    fixture.settings.vectors.retain(|name, _| ["wide", "tokens"].contains(&name.as_str()));
    fixture.reopen();
    fixture.shard.checkpoint().unwrap();
    fixture.db.shard(ShardId(1)).remove_vectors(None, usize::MAX, &|stored| stored == "tokens").unwrap();
    fixture.reopen_without_checkpoint();
    assert_eq!(fixture.shard.vector_counts()["tokens"].indexed, POINTS);
    let list_bytes = fixture.shard.vector_memory()["tokens"].lists.memory_bytes;
    let mut ids = POINTS..4 * POINTS;
    fixture.add(ids.clone(), |point| _ = point.vectors.insert("tokens".to_owned(), tokens(ids.next().unwrap())));
    assert!(fixture.shard.vector_memory()["tokens"].lists.memory_bytes > 2 * list_bytes);
}

#[test]
fn a_request_that_needs_a_corrupted_multivector_fails() {
    let fixture = filled(VectorSettings::Multi, Metric::Euclid);
    fixture.db.flush().unwrap();
    fixture.db.locate_vectors(u64::MAX, &|| false).unwrap();
    crate::state::lost::tests::damage(fixture.folder.path(), "blob");
    let select = VectorSelector::Names(vec!["tokens".to_owned()]);
    let is_lost = |id: &u64| fixture.shard.get(&[PointId::Num(*id)], &PayloadSelector::None, &select).is_err();
    let lost = tokens((0..POINTS).find(is_lost).unwrap());
    for found in [search(&fixture.shard, &lost), rerank(&fixture.shard, &lost)] {
        assert!(matches!(&found, Err(ReadError::Storage(error)) if error.is_damage()), "{found:?}");
    }
}

#[test]
fn changing_one_vector_leaves_the_others_indexed() {
    let mut fixture = filled(VectorSettings::Multi, Metric::Euclid);
    let mut ids = POINTS..3_000;
    fixture.add(ids.clone(), |point| _ = point.vectors.insert("tokens".to_owned(), tokens(ids.next().unwrap())));
    let (recall, link_count) = (dense_recall(&fixture), dense_link_count(&fixture));
    let check_recall = |fixture: &Fixture, loss_max: f64| {
        let now = dense_recall(fixture);
        assert!(now >= recall - loss_max, "{now} after {recall}");
    };
    // Each point moves twice before any link is repaired.
    for round in 0..2 {
        update(&mut fixture, 0..3_000, "sparse", |id| sparse(id + round));
        let counts = fixture.shard.vector_counts();
        assert_eq!([counts["wide"].indexed, counts["tokens"].indexed], [3_000, 3_000]);
        check_recall(&fixture, 0.005);
    }
    check(&fixture, Metric::Euclid);
    fixture.settle();
    check_recall(&fixture, 0.005);
    assert!(dense_link_count(&fixture) >= link_count * 95 / 100);

    // A checkpoint does not tell moved vectors from removed ones, so their links are chosen again.
    update(&mut fixture, 0..3_000, "sparse", sparse);
    fixture.reopen();
    fixture.settle();
    fixture.shard.state.column("wide").unwrap().dense().unwrap().validate().unwrap();
    check_recall(&fixture, 0.03);
    check(&fixture, Metric::Euclid);

    update(&mut fixture, 0..100, "tokens", |id| tokens(id + 5_000));
    let counts = fixture.shard.vector_counts();
    assert_eq!([counts["wide"].waiting, counts["tokens"].waiting], [0, 100]);
    fixture.shard.validate().unwrap();
}

/// Searches for the vectors of the first points, with a short list of candidates.
fn dense_recall(fixture: &Fixture) -> f64 {
    let found = fixture.reference.0.values().take(200).map(|point| {
        let (vector, codes) = (&point.vectors["wide"], QuantizationParams::default());
        let [truth, hits] = [true, false].map(|exact| {
            let query =
                Nearest { using: "wide", vector, filter: None, k: 10, ef: Some(16), exact, indexed_only: false, codes };
            fixture.shard.search(&query, &Stop::new()).unwrap().hits
        });
        hits.iter().filter(|hit| truth.contains(hit)).count()
    });
    found.sum::<usize>() as f64 / 2_000.0
}

fn dense_link_count(fixture: &Fixture) -> usize {
    let column = fixture.shard.state.column("wide").unwrap();
    let slots = fixture.shard.state.slots.live();
    slots.iter().map(|slot| column.dense().unwrap().neighbors(slot).count()).sum()
}
