//! Tests searches that run while a change has reached the store, but not yet the memory.

use quiver_core::index::{QuantizationParams, Stop};
use quiver_model::write::UpsertMode;
use quiver_model::{Filter, Metric, Point, PointId, PointOp, ShardId, Vector};
use quiver_storage::{PointDb, PointHead};
use serde_json::json;

use crate::tests::{DB, color_is, payload, settings};
use crate::{Among, Entry, Hit, Nearest, Rank, Scoring, Shard, encode_command};

#[test]
fn the_filter_the_score_and_the_version_of_a_hit_belong_together() {
    check_search_during_change(true);
    check_search_during_change(false);
}

fn check_search_during_change(is_moved: bool) {
    let dir = tempfile::tempdir().unwrap();
    let db = PointDb::open(&dir.path().join("kvdb"), &DB).unwrap();
    let shard = Shard::open(db.shard(ShardId(1)), settings(dir.path(), false)).unwrap();
    let metric: Metric = shard.reader.state.column("").unwrap().metric();
    let dimensions = shard.reader.state.column("").unwrap().dense().unwrap().params().dim;
    let [query, old, new] =
        [1.0, 2.0, if is_moved { 5.0 } else { 2.0 }].map(|value| Vector::Dense(vec![value; dimensions]));
    let id = PointId::Num(1);
    let point =
        Point { id: id.clone(), vectors: [(String::new(), old)].into(), payload: payload(json!({"color": "red"})) };
    let command =
        encode_command(&PointOp::Upsert { points: vec![point], mode: UpsertMode::Upsert, update_filter: None });
    shard.apply(&[Entry { index: 1, command: Some(&command) }], &[1]).unwrap();

    let state = &shard.reader.state;
    let _changing = state.change_clock.begin();
    let mut batch = state.store.batch();
    batch.put_head(&id, &PointHead { version: 2, vectors_version: 1 + u64::from(is_moved) });
    batch.put_payload(&id, &payload(json!({"color": "blue"})));
    batch.put_vector(&id, "", &new);
    state.store.commit(batch).unwrap();

    // A required value would be looked up in the signatures, which are in memory.
    let is_not_red = Filter { must_not: color_is("red").must, ..Filter::default() };
    let (filter, stop, codes) = (Some(&is_not_red), Stop::new(), QuantizationParams::default());
    let nearest =
        Nearest { using: "", vector: &query, filter, k: 1, ef: None, exact: false, indexed_only: false, codes };
    let scoring = &Scoring::Nearest(query.clone());
    let rank = Rank { using: "", scoring, among: Among::Filter(filter), k: 1, order: metric };
    let expected = -crate::similarity(metric, &query, &new).unwrap();
    for found in [shard.search(&nearest, &stop), shard.rank(&rank, &stop)] {
        assert_eq!(found.unwrap().hits, [Hit { id: id.clone(), version: 2, distance: expected }]);
    }
}
