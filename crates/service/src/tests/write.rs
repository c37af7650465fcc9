//! Tests of writes to several shard keys, and of batches.

use std::sync::Arc;
use std::time::{Duration, Instant};

use quiver_engine::checks::WritePlan;
use quiver_engine::write::plan_write;
use quiver_model::collection::{ShardKey, ShardKeySelector, ShardingMethod};
use quiver_model::{CollectionConfig, Metric, PointOp};

use super::{Fixture, READ, WAIT, by_ids, config, point, upsert};
use crate::testing::stall_shard;
use crate::{EngineError, NewShardKey, Scope, WriteOptions, WriteStatus};

#[tokio::test(flavor = "multi_thread")]
async fn a_change_that_may_still_reach_one_shard_key_is_not_called_failed() {
    let (fixture, plain) = (Fixture::new().await, config(1, &[("", 1, Metric::Dot)]));
    fixture.create("c", CollectionConfig { sharding_method: Some(ShardingMethod::Custom), ..plain }).await;
    let keys = [ShardKey::Number(0), ShardKey::Number(1)];
    for key in keys.clone() {
        let new = NewShardKey { key, shard_count: None, replication_factor: None, placement: Vec::new() };
        fixture.service.create_shard_key("c", new, false, None).await.unwrap();
    }
    let below = |keys: &[ShardKey]| Scope::keyed("c", Some(ShardKeySelector::Keys(keys.to_vec())));
    fixture.service.write(below(&keys[1..]), upsert(vec![point(1, &[1.0])]), WAIT).await.unwrap();
    let clear = || PointOp::ClearPayload { select: by_ids(&[1]) };
    let missing = fixture.service.write(below(&keys), clear(), WAIT).await;
    assert!(matches!(missing, Err(EngineError::PointNotFound { .. })), "the first key lacks it: {missing:?}");
    let route = fixture.service.engine.route("c").await.unwrap();
    let _stalled = stall_shard(route.local().nth(1).unwrap());
    let soon = WriteOptions { wait: true, deadline: Some(Instant::now() + Duration::from_millis(500)) };
    let ack = fixture.service.write(below(&keys), clear(), soon).await.unwrap();
    assert_eq!(ack.status, WriteStatus::WaitTimeout);
}

#[tokio::test(flavor = "multi_thread")]
async fn shard_keys_with_as_many_shards_share_the_commands_of_a_write() {
    let (fixture, plain) = (Fixture::new().await, config(1, &[("", 1, Metric::Dot)]));
    fixture.create("c", CollectionConfig { sharding_method: Some(ShardingMethod::Custom), ..plain }).await;
    let keys: Vec<ShardKey> = (0..3).map(ShardKey::Number).collect();
    for (key, shard_count) in keys.iter().cloned().zip([2, 1, 2]) {
        let shard_count = Some(shard_count);
        let new = NewShardKey { key, shard_count, replication_factor: None, placement: Vec::new() };
        fixture.service.create_shard_key("c", new, false, None).await.unwrap();
    }
    let (selector, points) = (ShardKeySelector::Keys(keys), || upsert(vec![point(1, &[1.0]), point(2, &[1.0])]));
    let targets = fixture.service.engine.route("c").await.unwrap().written_by(Some(&selector)).unwrap();
    let plans: Vec<Arc<WritePlan>> =
        plan_write(targets, points(), None).unwrap().into_iter().map(|(_, plan)| plan).collect();
    assert_eq!(plans.len(), 3);
    assert!(Arc::ptr_eq(&plans[0], &plans[2]) && !Arc::ptr_eq(&plans[0], &plans[1]));
    fixture.service.write(Scope::keyed("c", Some(selector)), points(), WAIT).await.unwrap();
    assert_eq!(fixture.service.count("c", None, READ).await.unwrap(), 6);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_operations_of_a_batch_are_logged_without_waiting_for_each_other() {
    let fixture = Fixture::with(1, 1, Metric::Dot).await;
    fixture.upsert(vec![point(1, &[1.0])]).await;
    let route = fixture.service.engine.route("c").await.unwrap();
    let shard = route.only_local().unwrap();
    let (applied, stalled) = (shard.group.applied_index(), stall_shard(shard));
    let soon = WriteOptions { wait: true, deadline: Some(Instant::now() + Duration::from_millis(500)) };
    let clears = vec![PointOp::ClearPayload { select: by_ids(&[1]) }; 100];
    let acks = fixture.service.write_batch("c", clears, soon).await.unwrap();
    assert!(acks.len() == 100 && acks.iter().all(|ack| ack.status == WriteStatus::WaitTimeout));
    drop(stalled);
    let next = fixture.service.write("c", upsert(vec![point(2, &[1.0])]), WAIT).await.unwrap();
    assert_eq!(next.operation_id, applied + 101);
}
