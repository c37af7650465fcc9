//! Tests of small collections that are closed while nobody uses them.

use std::time::{Duration, Instant};

use quiver_model::{Metric, PointOp};

use super::threshold::indexing_threshold;
use super::{Fixture, READ, WAIT, by_ids, config, near, point, shown};
use crate::{ReplicaState, ShardLayout};

impl Fixture {
    fn open_count(&self) -> usize {
        self.service.fields().shards.table().running.len()
    }

    /// Closes all shards, once the index threads have finished with them.
    async fn close(&self) {
        let until = Instant::now() + Duration::from_secs(30);
        while self.open_count() > 0 {
            assert!(Instant::now() < until, "{} shards are still open", self.open_count());
            self.service.parts.control.close_all().await;
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    async fn point_count(&self, name: &str) -> u64 {
        self.service.collection_report(name).await.unwrap().point_count
    }
}

async fn filled() -> Fixture {
    let fixture = Fixture::with(2, 2, Metric::Dot).await;
    fixture.upsert((0..10).map(|id| point(id, &[id as f32, 1.0])).collect()).await;
    fixture
}

#[tokio::test(flavor = "multi_thread")]
async fn a_closed_collection_is_described_without_opening_it_and_answers_every_call() {
    let fixture = filled().await;
    let open = fixture.service.collection_report("c").await.unwrap();
    fixture.close().await;
    let closed = fixture.service.collection_report("c").await.unwrap();
    assert_eq!((closed.point_count, closed.status, closed.shards.len()), (10, open.status, 2));
    let held = fixture.service.collection_stats().remove(0).held.unwrap();
    assert_eq!((held.point_count, held.vectors[""].all), (10, 10));
    let layouts = fixture.service.shard_layouts("c").await.unwrap();
    let is_active = |layout: &ShardLayout| layout.replicas[0].state == ReplicaState::Active && layout.leader.is_some();
    assert!(layouts.iter().all(is_active), "{layouts:?}");
    assert_eq!(fixture.open_count(), 0, "nobody has asked for points");

    assert_eq!(shown(&fixture.query(near(&[1.0, 0.0])).await)[..2], [(9, 9.0), (8, 8.0)]);
    assert_eq!(fixture.open_count(), 2);
    fixture.close().await;
    fixture.upsert(vec![point(10, &[10.0, 1.0])]).await;
    fixture.close().await;
    fixture.service.write("c", PointOp::Delete { select: by_ids(&[0]) }, WAIT).await.unwrap();
    fixture.close().await;
    assert_eq!(fixture.ids().await, (1..=10).collect::<Vec<_>>());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_collection_that_was_closed_is_not_opened_by_the_next_start() {
    let fixture = filled().await;
    // Whether it was closed before, or is small enough.
    for closes in [false, true] {
        if closes {
            fixture.close().await;
        }
        fixture.service.fields().points.flush().unwrap();
        let crashed = fixture.crashed().await;
        assert_eq!(crashed.open_count(), if closes { 0 } else { 2 });
        assert_eq!(crashed.point_count("c").await, 10);
        assert_eq!(crashed.ids().await.len(), 10);
    }
    assert_eq!(fixture.ids().await.len(), 10);
    // That has opened the shards. A shutdown notes only those in which the index threads have found no work.
    while fixture.service.fields().shards.table().running.values().any(|shard| shard.may_have_index_work()) {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    let fixture = fixture.reopen().await;
    assert_eq!((fixture.open_count(), fixture.point_count("c").await), (0, 10));
    fixture.upsert(vec![point(10, &[1.0, 1.0])]).await;
    // Its log has more by now than what was noted.
    let crashed = fixture.crashed().await;
    assert_eq!((crashed.open_count() > 0, crashed.point_count("c").await), (true, 11));
    assert_eq!(crashed.ids().await.len(), 11);
}

/// Clients wait for the count of indexed vectors, and ask for nothing else meanwhile.
#[tokio::test(flavor = "multi_thread")]
async fn new_settings_of_a_closed_collection_are_followed_also_after_a_crash() {
    let fixture = Fixture::with(2, 2, Metric::Dot).await;
    fixture.service.update_collection("c", indexing_threshold(0), None, None).await.unwrap();
    fixture.upsert((0..10).map(|id| point(id, &[id as f32, 1.0])).collect()).await;
    fixture.close().await;
    fixture.service.fields().points.flush().unwrap();
    fixture.service.update_collection("c", indexing_threshold(1_000), None, None).await.unwrap();
    for fixture in [&fixture.crashed().await, &fixture] {
        let until = Instant::now() + Duration::from_secs(30);
        while fixture.service.collection_report("c").await.unwrap().indexed_vector_count < 10 {
            assert!(Instant::now() < until, "the vectors are not indexed");
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn what_is_used_or_large_stays_open() {
    let fixture = Fixture::with(1, 1, Metric::Dot).await;
    fixture.create("large", config(1, &[("", 1, Metric::Dot)])).await;
    let points = (0..1_001).map(|id| point(id, &[1.0])).collect();
    fixture.service.write("large", super::upsert(points), WAIT).await.unwrap();
    let route = fixture.service.engine.route("c").await.unwrap();
    for _ in 0..200 {
        assert_eq!(fixture.service.parts.control.close_all().await, 0);
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    drop(route);
    while fixture.open_count() > 1 {
        fixture.service.parts.control.close_all().await;
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    assert_eq!(fixture.service.count("large", None, READ).await.unwrap(), 1_001);
    assert_eq!(fixture.open_count(), 1, "the other one is closed");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_closed_collection_is_deleted_with_its_data() {
    let fixture = filled().await;
    fixture.close().await;
    assert!(fixture.service.delete_collection("c", None).await.unwrap());
    let control = fixture.service.fields();
    assert!(control.shards.closed.all().is_empty());
    assert_eq!(control.logs.shards().len(), 1, "the log of the collections is left");
    fixture.create("c", config(1, &[("", 2, Metric::Dot)])).await;
    assert_eq!(fixture.point_count("c").await, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn calls_that_come_while_a_collection_is_closed_are_answered() {
    let fixture = filled().await;
    let until = Instant::now() + Duration::from_secs(2);
    let closed = &std::cell::Cell::new(0);
    let goes_on = move || Instant::now() < until || (closed.get() == 0 && until.elapsed() < Duration::from_secs(60));
    let closing = async {
        while goes_on() {
            let count = fixture.service.parts.control.close_all().await;
            closed.set(closed.get() + count);
        }
        closed.get()
    };
    let asking = |start: u64| {
        let service = fixture.service.clone();
        async move {
            let mut id = start;
            while goes_on() {
                // On a busy machine, the shard may be idle only if the callers pause.
                if Instant::now() > until {
                    tokio::time::sleep(until.elapsed() / 4).await;
                }
                id += 3;
                service.write("c", super::upsert(vec![point(id, &[1.0, 1.0])]), WAIT).await.unwrap();
                assert_eq!(service.query("c", near(&[1.0, 1.0]), READ).await.unwrap().len(), 10);
            }
            (id - start) / 3
        }
    };
    let (closed, one, two, three) = tokio::join!(closing, asking(100), asking(101), asking(102));
    assert!(closed > 0);
    assert_eq!(fixture.service.count("c", None, READ).await.unwrap(), 10 + one + two + three);
}
