//! Tests that bulk writes wait for the index only if their shard may serve searches.

use std::time::{Duration, Instant};

use quiver_model::{CollectionConfig, Metric, Point};

use super::cluster::{Member, cluster_settings, shut_down};
use super::{Fixture, READ, WAIT, config, name_of, near, point, upsert};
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
    let pace = |bytes| Box::pin(fixture.service.parts.control.pace_write(shard, bytes, later, None));
    assert!(futures::poll!(pace(64 << 10)).is_ready(), "nobody has searched");

    fixture.query(near(&[1.0; DIM])).await;
    assert!(futures::poll!(pace(1 << 10)).is_ready(), "it is small");
    let mut delayed = pace(64 << 10);
    assert!(futures::poll!(&mut delayed).is_pending());
    while shard.shard().unindexed_bytes() > 800 << 10 {
        shard.index_work(16);
    }
    assert!(futures::poll!(delayed).is_ready(), "more than twice its size was indexed");

    // The second write comes more than a second after the last search.
    for _ in 0..2 {
        let began = Instant::now();
        fixture.upsert(points(64)).await;
        assert!(began.elapsed() >= Duration::from_secs(1));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_second_load_is_paced_before_anybody_searches() {
    let folder = tempfile::tempdir().unwrap();
    let mut settings = ServiceSettings::small(folder.path());
    (settings.node.index_threads, settings.node.tail_vectors_max) = (0, u64::MAX);
    let fixture = Fixture { service: Service::open(settings).await.unwrap(), folder };
    fixture.create("c", config(1, &[("", 32, Metric::Euclid)])).await;
    let points = |ids: std::ops::Range<u64>| ids.map(|id| point(id, &[id as f32; 32])).collect();
    let route = fixture.service.engine.route("c").await.unwrap();
    let (shard, later) = (route.only_local().unwrap(), Instant::now() + Duration::from_secs(600));
    let pace = || Box::pin(fixture.service.parts.control.pace_write(shard, 64 << 10, later, None));
    fixture.upsert(points(0..10_000)).await;
    tokio::time::sleep(Duration::from_secs(2)).await;
    assert!(futures::poll!(pace()).is_ready(), "the first load is not indexed yet");

    while shard.shard().unindexed_bytes() > 0 {
        shard.index_work(1_000);
    }
    tokio::time::sleep(Duration::from_secs(2)).await;
    fixture.upsert(points(10_000..15_000)).await;
    assert!(futures::poll!(pace()).is_pending());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_bulk_write_also_waits_for_a_searched_replica_on_another_node() {
    let (writer, folder) = (Member::start(None).await, tempfile::tempdir().unwrap());
    let mut settings = ServiceSettings::small(folder.path());
    settings.node.index_threads = 0;
    let reader = Service::open_in_cluster(settings, cluster_settings(None, Some(&writer.address)).await).await.unwrap();
    let members = [writer, Member { service: reader, folder, address: String::new() }];
    let [writer, reader] = members.each_ref().map(|member| &member.service);
    let config = CollectionConfig { replication_factor: 2, ..config(1, &[("", DIM as u64, Metric::Euclid)]) };
    writer.create_collection(name_of("c"), config, None).await.unwrap();
    writer.write("c", upsert(points(1_000)), WAIT).await.unwrap();
    let shard = writer.engine.route("c").await.unwrap().shards[0].id();
    let delay = async || {
        let began = Instant::now();
        let mut paced = Box::pin(writer.parts.control.pace_remote_replicas(shard, 64 << 10, began, None));
        if futures::poll!(&mut paced).is_ready() {
            return Duration::ZERO;
        }
        paced.await;
        began.elapsed()
    };
    for _ in 0..5 {
        assert_eq!(delay().await, Duration::ZERO, "nobody has searched");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    let began = Instant::now();
    while delay().await < Duration::from_millis(200) {
        assert!(began.elapsed() < Duration::from_secs(30), "writes are not delayed");
        reader.query("c", near(&[1.0; DIM]), READ).await.unwrap();
    }
    shut_down(&members).await;
}
