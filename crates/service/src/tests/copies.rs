//! Tests of how a call that waits for a copy reports its end.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use quiver_model::collection::{ShardKey, ShardKeySelector, ShardingMethod};
use quiver_model::{CollectionConfig, Metric};

use super::{Fixture, WAIT, config, name_of, point, upsert};
use crate::testing::stall_shard;
use crate::{AdminError, InitFrom, NewShardKey, Scope, Service, ShardCount};

fn key(name: &str) -> ShardKey {
    ShardKey::Keyword(name.to_owned())
}

async fn create_key(service: &Service, name: &str) {
    let new = NewShardKey { key: key(name), shard_count: None, replication_factor: None, placement: Vec::new() };
    service.create_shard_key("c", new, false, None).await.unwrap();
}

/// Aborts a copy of the collection `c`, and changes `c` before the waiting call can notice. Returns the result of that call.
async fn abort_copy_and_change(to: &str, change: impl AsyncFnOnce(&Service)) -> Result<(), AdminError> {
    let custom =
        CollectionConfig { sharding_method: Some(ShardingMethod::Custom), ..config(1, &[("", 2, Metric::Dot)]) };
    let fixture = Fixture::new().await;
    let service = &fixture.service;
    fixture.create("c", custom.clone()).await;
    create_key(service, "a").await;
    let scope = Scope::keyed("c", Some(ShardKeySelector::Keys(vec![key("a")])));
    service.write(scope, upsert(vec![point(1, &[1.0, 1.0])]), WAIT).await.unwrap();

    let source = Arc::clone(service.fields().shards.table().running.values().next().unwrap());
    let stalled = stall_shard(&source);
    let from = InitFrom { collection: "c".to_owned(), wait: true };
    let mut copying = pin!(service.copy_collection(None, from, name_of(to), custom, None));
    while service.engine.collection("c").unwrap().resharding.is_none() {
        assert!(tokio::time::timeout(Duration::from_millis(10), &mut copying).await.is_err());
    }
    // The call is not polled until the change is complete.
    service.abort_resharding("c", None).await.unwrap();
    drop(stalled);
    change(service).await;
    copying.await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_shard_key_does_not_hide_that_a_copy_was_aborted() {
    for to in ["c", "d"] {
        let result = abort_copy_and_change(to, async |service| create_key(service, "b").await).await;
        assert!(matches!(result, Err(AdminError::CopyAborted)), "the copy to {to} returned {result:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_resharding_of_the_source_does_not_hide_that_a_copy_was_aborted() {
    let reshard = async |service: &Service| {
        service.start_resharding("c", Some(key("a")), ShardCount::Up, None).await.unwrap();
        while service.engine.collection("c").unwrap().resharding.is_some() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    let result = abort_copy_and_change("d", reshard).await;
    assert!(matches!(result, Err(AdminError::CopyAborted)), "{result:?}");
}
