//! Tests that the cache is used, and that it never changes a result.

use std::path::Path;
use std::sync::Arc;

use quiver_core::index::Stop;
use quiver_model::write::UpsertMode;
use quiver_model::{Payload, PayloadSelector, Point, PointId, PointOp, ShardId, VectorSelector};
use quiver_storage::PointDb;

use crate::tests::{DB, Reference, Rng, color_is, settings};
use crate::{DecidedBy, Entry, ReadCache, Shard, encode_command, explained};

fn open(db: &PointDb, dir: &Path, id: u64, cache: &Arc<ReadCache>) -> Shard {
    let shard = Shard::open(db.shard(ShardId(id)), settings(&dir.join(id.to_string()), true)).unwrap();
    shard.use_cache(cache);
    shard
}

fn change(shard: &Shard, reference: &mut Reference, rng: &mut Rng, index: u64) {
    let op = rng.op();
    reference.apply(&op);
    shard.apply(&[Entry { index, command: Some(&encode_command(&op)) }], &index.to_be_bytes()).unwrap();
    while shard.index_work(100) > 0 {}
}

#[test]
fn shards_that_share_a_cache_return_their_own_latest_data() {
    let (dir, cache, mut rng) = (tempfile::tempdir().unwrap(), Arc::new(ReadCache::new(4 << 20)), Rng(5));
    let db = PointDb::open(&dir.path().join("kvdb"), &DB).unwrap();
    let mut shards = [1, 2].map(|id| (open(&db, dir.path(), id, &cache), Reference::default()));
    for index in 1..300 {
        for (shard, reference) in &mut shards {
            change(shard, reference, &mut rng, index);
            for (id, point) in &reference.0 {
                let read = shard.get(std::slice::from_ref(id), &PayloadSelector::All, &VectorSelector::None).unwrap();
                assert_eq!(read[0].payload.as_ref(), Some(&point.payload));
            }
            for filter in ["red", "green"].map(color_is) {
                let (pin, stop) = (shard.state.slots.pin(), Stop::new());
                let [first, second] =
                    [(); 2].map(|()| shard.reader.cached_matching_slots(&pin, &filter, &stop).unwrap());
                assert!(Arc::ptr_eq(&first, &second));
                assert!(first.iter().eq(shard.reader.matching_slots(&pin, &filter, &stop).unwrap().iter()));
            }
        }
    }
}

#[test]
fn a_filter_is_evaluated_again_when_an_index_is_removed_and_a_payload_is_read_once() {
    let (dir, cache, mut rng) = (tempfile::tempdir().unwrap(), Arc::new(ReadCache::new(4 << 20)), Rng(5));
    let db = PointDb::open(&dir.path().join("kvdb"), &DB).unwrap();
    let (shard, mut reference) = (open(&db, dir.path(), 1, &cache), Reference::default());
    (1..30).for_each(|index| change(&shard, &mut reference, &mut rng, index));
    let evaluate =
        || shard.reader.cached_matching_slots(&shard.state.slots.pin(), &color_is("red"), &Stop::new()).unwrap();
    let decided_by = || explained(evaluate).1.filter.unwrap().conditions[0].decided_by;
    evaluate();
    assert_eq!(decided_by(), DecidedBy::Index);
    assert!(shard.has_cached_filter(&color_is("red")));
    shard.reconfigure_fields(&Default::default());
    assert_eq!(decided_by(), DecidedBy::Payload);
    assert!(!shard.has_cached_filter(&color_is("red")));

    let id = reference.0.keys().next().unwrap();
    let read = || shard.get(std::slice::from_ref(id), &PayloadSelector::All, &VectorSelector::None).unwrap();
    let (before, mut batch) = (read(), shard.state.store.batch());
    batch.put_payload_json(id, br#"{"unnoticed":true}"#);
    shard.state.store.commit(batch).unwrap();
    assert_eq!(read(), before);
}

#[test]
fn after_a_write_only_the_changed_points_are_read_again() {
    let (dir, cache) = (tempfile::tempdir().unwrap(), Arc::new(ReadCache::new(4 << 20)));
    let db = PointDb::open(&dir.path().join("kvdb"), &DB).unwrap();
    let (shard, red) = (open(&db, dir.path(), 1, &cache), color_is("red"));
    shard.reconfigure_fields(&Default::default());
    let put = |index: u64, ids: std::ops::Range<u64>, json: &[u8]| {
        let payload = Payload::from_json(json).unwrap();
        let points =
            ids.map(|id| Point { id: PointId::Num(id), vectors: Default::default(), payload: payload.clone() });
        let op = PointOp::Upsert { points: points.collect(), mode: UpsertMode::Upsert, update_filter: None };
        shard.apply(&[Entry { index, command: Some(&encode_command(&op)) }], &index.to_be_bytes()).unwrap();
    };
    let count = || shard.reader.cached_matching_slots(&shard.state.slots.pin(), &red, &Stop::new()).unwrap().count();
    let is_cached = || shard.has_quick_payloads([PointId::Num(0)].iter());
    put(1, 0..100, br#"{"color":"red"}"#);
    shard.get(&[PointId::Num(0)], &PayloadSelector::All, &VectorSelector::None).unwrap();
    assert_eq!((count(), is_cached()), (100, true));

    let mut batch = shard.state.store.batch();
    batch.put_payload_json(&PointId::Num(50), br#"{"color":"unnoticed"}"#);
    shard.state.store.commit(batch).unwrap();
    put(2, 0..3, br#"{"color":"green"}"#);
    put(3, 100..110, br#"{"color":"red"}"#);
    assert_eq!((is_cached(), count()), (false, 107));
}
