//! Tests that bulk writes wait for the index only while their shard is searched.

use std::time::{Duration, Instant};

use quiver_model::{Metric, Point};

use super::{Fixture, config, near, point};
use crate::{Service, ServiceSettings};

const DIM: usize = 256;

fn points(count: u64) -> Vec<Point> {
    (0..count).map(|id| point(id, &[id as f32; DIM])).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_bulk_write_is_delayed_for_a_limited_time_if_searches_scan_many_vectors() {
    let folder = tempfile::tempdir().unwrap();
    let mut settings = ServiceSettings::small(folder.path());
    // The test does the indexing.
    settings.node.index_threads = 0;
    let fixture = Fixture { service: Service::open(settings).await.unwrap(), folder };
    fixture.create("c", config(1, &[("", DIM as u64, Metric::Euclid)])).await;
    fixture.upsert(points(1_000)).await;
    let route = fixture.service.engine.route("c").await.unwrap();
    let shard = route.only_local().unwrap();
    // A start in the future keeps the delay from ending by itself.
    let later = Instant::now() + Duration::from_secs(600);
    let pace = |bytes| Box::pin(fixture.service.engine.control.pace_write(shard, bytes, later, None));
    assert!(futures::poll!(pace(64 << 10)).is_ready(), "nobody has searched");

    fixture.query(near(&[1.0; DIM])).await;
    assert!(futures::poll!(pace(1 << 10)).is_ready(), "it is small");
    let mut delayed = pace(64 << 10);
    assert!(futures::poll!(&mut delayed).is_pending());
    while shard.shard().unindexed_bytes() > 800 << 10 {
        shard.index_work(16);
    }
    assert!(futures::poll!(delayed).is_ready(), "more than twice its size was indexed");

    fixture.query(near(&[1.0; DIM])).await;
    let began = Instant::now();
    fixture.upsert(points(64)).await;
    assert!(began.elapsed() >= Duration::from_secs(1));
}
