//! Tests of partial snapshots: copies with random differences, what moves, and what is refused.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use axum::body::Body;
use axum::extract::Path;
use axum::http::{HeaderMap, StatusCode};
use axum::response::IntoResponse;
use axum::routing::post;
use axum::{Json, Router};
use fastrand::Rng;
use futures::{FutureExt, StreamExt};
use quiver_backup::snapshots::format::{Contents, Reader, Upserts, Writer};
use quiver_backup::snapshots::ranges::{Ranges, parse_start};
use quiver_backup::snapshots::{CollectionHeader, ShardManifest, SnapshotError, UrlRules};
use quiver_cluster::shard_of as place_of;
use quiver_model::collection::{NewVector, SparseVectorParams, VectorParams};
use quiver_model::query::ScrollRequest;
use quiver_model::{
    Metric, MultiVector, PayloadSelector, Point, PointId, PointOp, PointSelector, Record, SparseVector, Vector,
    VectorSelector,
};
use serde_json::json;
use uuid::Uuid;

use super::snapshots::{of, shard_of, shards_in};
use super::{Fixture, READ, WAIT, by_ids, config, first, near, payload, point, scroll_all};
use crate::{BackupError, EngineError, Service, ServiceSettings};

const SHARDS: u64 = 2;

/// All points of `c`.
async fn contents(fixture: &Fixture) -> BTreeMap<PointId, Record> {
    let (with_payload, with_vectors) = (PayloadSelector::All, VectorSelector::All);
    let request = ScrollRequest { with_payload, with_vectors, ..scroll_all() };
    let page = fixture.service.scroll("c", request, READ).await.unwrap();
    page.points.into_iter().map(|record| (record.id.clone(), record)).collect()
}

async fn manifest(fixture: &Fixture, shard: u64) -> ShardManifest {
    fixture.service.shard_manifest("c", shard).await.unwrap()
}

/// What `source` has and a copy with this manifest lacks; `None`: nothing.
async fn made(source: &Fixture, shard: u64, manifest: ShardManifest) -> Option<Vec<u8>> {
    let made = source.service.stream_partial_snapshot("c", shard, manifest).await.unwrap()?;
    Some(made.chunks.map(Result::unwrap).concat().await)
}

async fn recover(copy: &Fixture, shard: u64, file: &[u8]) -> Result<(), BackupError> {
    let source = copy.send(file).await;
    copy.service.recover_partial_snapshot("c", shard, source, None).await
}

/// Ids of both kinds.
fn random_id(rng: &mut Rng) -> PointId {
    let number = rng.u64(0..2_000);
    match rng.u8(..3) {
        0 => PointId::Num(number),
        1 => PointId::Uuid(Uuid::from_u128(u128::from(number) << 100)),
        _ => PointId::from_text(&number.to_string()).unwrap(),
    }
}

fn random_point(rng: &mut Rng) -> Point {
    let of = point(0, &[rng.f32(), rng.f32() - 0.5, 1.0]);
    Point { id: random_id(rng), payload: payload(json!({"n": rng.u8(..), "m": rng.f64()})), ..of }
}

/// Writes and deletes up to `count_max` random points.
async fn change(fixture: &Fixture, rng: &mut Rng, count_max: usize) {
    let points = (0..rng.usize(..=count_max)).map(|_| random_point(rng)).collect();
    fixture.upsert(points).await;
    let ids = (0..rng.usize(..=count_max)).map(|_| random_id(rng)).collect();
    fixture.service.write("c", PointOp::Delete { select: PointSelector::Ids(ids) }, WAIT).await.unwrap();
}

fn is_in(id: PointId, shard: u64) -> bool {
    place_of(&id, SHARDS as usize) as u64 == shard
}

/// The points of `source` in the ranges of a shard that do not have the same points in `copy`.
fn differing(
    (source, copy): (&BTreeMap<PointId, Record>, &BTreeMap<PointId, Record>),
    shard: u64,
    manifest: &ShardManifest,
) -> BTreeSet<PointId> {
    let mut starts: Vec<PointId> = manifest.keys().map(|start| parse_start(start).unwrap()).collect();
    starts.sort();
    let range = |id: PointId| starts.partition_point(|start| *start <= id);
    let by_range = |points: &BTreeMap<PointId, Record>| {
        let mut ranges: BTreeMap<usize, Vec<Record>> = BTreeMap::new();
        for (id, record) in points.iter().filter(|(id, _)| is_in((*id).clone(), shard)) {
            ranges.entry(range(id.clone())).or_default().push(record.clone());
        }
        ranges
    };
    let (source, copy) = (by_range(source), by_range(copy));
    let differ = source.into_iter().filter(|(range, records)| copy.get(range) != Some(records));
    differ.flat_map(|(_, records)| records).map(|record| record.id).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn copies_become_equal_and_only_ranges_that_differ_move() {
    let source = Fixture::with(SHARDS as u32, 3, Metric::Cosine).await;
    let copy = Fixture::with(SHARDS as u32, 3, Metric::Cosine).await;
    let mut rng = Rng::with_seed(7);
    source.upsert((0..1_500).map(|_| random_point(&mut rng)).collect()).await;
    let mut partial_count = 0;
    for round in 0..12 {
        // At first the copy has nothing. Later it may have changes of its own.
        let count_max = [0, 2, 2, 5, 300][rng.usize(..5)];
        change(&source, &mut rng, count_max).await;
        if round > 0 && rng.bool() {
            change(&copy, &mut rng, 5).await;
        }
        for shard in 0..SHARDS {
            let of_copy = manifest(&copy, shard).await;
            let (theirs, ours) = (contents(&source).await, contents(&copy).await);
            let expected = differing((&theirs, &ours), shard, &of_copy);
            let Some(file) = made(&source, shard, of_copy).await else {
                assert!(expected.is_empty(), "round {round}: {expected:?} did not move");
                continue;
            };
            let path = copy.folder.path().join("partial");
            std::fs::write(&path, &file).unwrap();
            let found: BTreeSet<PointId> = shards_in(&path)[0].1.iter().map(|point| point.id.clone()).collect();
            assert_eq!(found, expected, "round {round}");
            let all = theirs.keys().filter(|id| is_in((*id).clone(), shard)).count();
            partial_count += usize::from(!found.is_empty() && found.len() < all);
            recover(&copy, shard, &file).await.unwrap();
            assert_eq!(manifest(&copy, shard).await, manifest(&source, shard).await, "round {round}");
            assert_eq!(made(&source, shard, manifest(&copy, shard).await).await, None);
        }
        assert_eq!(contents(&copy).await, contents(&source).await, "round {round}");
    }
    assert!(partial_count > 2, "all points or none moved, but for {partial_count} times");
}

#[tokio::test(flavor = "multi_thread")]
async fn only_points_that_differ_are_written() {
    let source = Fixture::with(1, 2, Metric::Dot).await;
    let copy = Fixture::with(1, 2, Metric::Dot).await;
    for fixture in [&source, &copy] {
        fixture.upsert((0..10).map(|id| point(id, &[id as f32, 1.0])).collect()).await;
    }
    let versions = async || {
        let hits = copy.query(first(100, near(&[1.0, 0.0]))).await;
        hits.into_iter().map(|hit| (hit.id, hit.version)).collect::<BTreeMap<_, _>>()
    };
    let before = versions().await;
    source.upsert(vec![point(3, &[0.5, 1.0]), point(11, &[2.0, 2.0])]).await;
    source.service.write("c", PointOp::Delete { select: by_ids(&[5]) }, WAIT).await.unwrap();
    let file = made(&source, 0, manifest(&copy, 0).await).await.unwrap();
    recover(&copy, 0, &file).await.unwrap();
    let after = versions().await;
    let ids = (0..12).map(PointId::Num);
    let changed: Vec<PointId> = ids.filter(|id| before.get(id) != after.get(id)).collect();
    assert_eq!(changed, [3, 5, 11].map(PointId::Num));
    assert_eq!(contents(&copy).await, contents(&source).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn signs_of_zeros_do_not_keep_copies_apart() {
    let (source, copy) = (Fixture::new().await, Fixture::new().await);
    let mut several = config(1, &[("dense", 2, Metric::Dot), ("multi", 2, Metric::Dot)]);
    several.vectors.by_name.get_mut("multi").unwrap().is_multi = true;
    several.sparse_vectors = Some([("sparse".to_owned(), SparseVectorParams { modifier: None, index: None })].into());
    let of = |zero: f32| {
        let vectors = [
            ("dense", Vector::Dense(vec![1.0, zero])),
            ("multi", Vector::Multi(MultiVector::new(2, vec![1.0, zero]).unwrap())),
            ("sparse", Vector::Sparse(SparseVector::new(vec![(1, 1.0), (2, zero)]).unwrap())),
        ];
        let vectors = vectors.map(|(name, vector)| (name.to_owned(), vector)).into();
        Point { id: PointId::Num(1), vectors, payload: payload(json!({"n": f64::from(zero)})) }
    };
    for (fixture, zero) in [(&source, -0.0), (&copy, 0.0)] {
        fixture.create("c", several.clone()).await;
        fixture.upsert(vec![of(zero)]).await;
    }
    let file = made(&source, 0, manifest(&copy, 0).await).await.unwrap();
    recover(&copy, 0, &file).await.unwrap();
    assert_eq!(made(&source, 0, manifest(&copy, 0).await).await, None);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_vector_that_was_dropped_before_makes_no_difference() {
    let (source, copy) = (Fixture::new().await, Fixture::new().await);
    for fixture in [&source, &copy] {
        fixture.create("c", config(1, &[("a", 1, Metric::Dot), ("b", 1, Metric::Dot)])).await;
    }
    let name = || "b".to_owned();
    let again = NewVector::Dense(VectorParams::new(1, Metric::Dot));
    source.service.delete_vector("c", name(), WAIT).await.unwrap();
    source.service.create_vector("c", name(), again, WAIT).await.unwrap();
    let both = |id: u64| {
        let vectors = ["a", "b"].map(|name| (name.to_owned(), Vector::Dense(vec![id as f32])));
        Point { vectors: vectors.into(), ..point(id, &[]) }
    };
    for fixture in [&source, &copy] {
        fixture.upsert((0..50).map(both).collect()).await;
    }
    assert_eq!(manifest(&source, 0).await, manifest(&copy, 0).await);
    // Both ways, as the stored names of the vectors differ.
    for (from, to, id) in [(&source, &copy, 7), (&copy, &source, 8)] {
        from.upsert(vec![Point { id: PointId::Num(id), ..both(100) }]).await;
        let file = made(from, 0, manifest(to, 0).await).await.unwrap();
        recover(to, 0, &file).await.unwrap();
        assert_eq!(contents(to).await, contents(from).await);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_that_has_changed_elsewhere_is_left_as_it_is() {
    let source = Fixture::with(1, 1, Metric::Dot).await;
    let copy = Fixture::with(1, 1, Metric::Dot).await;
    for fixture in [&source, &copy] {
        fixture.upsert((0..100).map(|id| point(id, &[1.0])).collect()).await;
    }
    source.upsert(vec![point(99, &[2.0])]).await;
    let file = made(&source, 0, manifest(&copy, 0).await).await.unwrap();
    // In the range that the file has, changes are replaced.
    copy.upsert(vec![point(98, &[3.0])]).await;
    recover(&copy, 0, &file).await.unwrap();
    assert_eq!(contents(&copy).await, contents(&source).await);
    // In another one, they would be mixed with it.
    copy.upsert(vec![point(0, &[3.0]), point(99, &[3.0])]).await;
    let before = contents(&copy).await;
    match recover(&copy, 0, &file).await {
        Err(BackupError::SnapshotMismatch { why }) => assert!(why.ends_with("get a new manifest"), "{why}"),
        other => panic!("{other:?}"),
    }
    assert_eq!(contents(&copy).await, before);
    let file = made(&source, 0, manifest(&copy, 0).await).await.unwrap();
    recover(&copy, 0, &file).await.unwrap();
    assert_eq!(contents(&copy).await, contents(&source).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn other_files_and_manifests_are_refused() {
    let fixture = Fixture::with(2, 1, Metric::Dot).await;
    fixture.create("wide", config(2, &[("", 2, Metric::Dot)])).await;
    fixture.upsert((0..100).map(|id| point(id, &[1.0])).collect()).await;
    let before = contents(&fixture).await;
    let partial = made(&fixture, 0, ShardManifest::new()).await.unwrap();
    let path = fixture.snapshot(&shard_of("c", 0)).await;
    let refused = |what: &str, outcome: Result<(), BackupError>| match outcome {
        Err(BackupError::SnapshotMismatch { .. }) => {}
        other => panic!("{what}: {other:?}"),
    };
    refused("a whole shard", recover(&fixture, 0, &std::fs::read(&path).unwrap()).await);
    let whole = fixture.snapshot(&of("c")).await;
    refused("a collection", recover(&fixture, 0, &std::fs::read(whole).unwrap()).await);
    refused("another shard", recover(&fixture, 1, &partial).await);
    let source = fixture.send(&partial).await;
    refused("other vectors", fixture.service.recover_partial_snapshot("wide", 0, source, None).await);
    std::fs::write(&path, &partial).unwrap();
    refused("as a whole shard", fixture.recover_shard("c", 0, &path).await);
    refused("as a collection", fixture.recover("c", &path).await);

    for cut in [0, 20, partial.len() / 2, partial.len() - 1] {
        let outcome = recover(&fixture, 0, &partial[..cut]).await;
        assert!(matches!(outcome, Err(BackupError::SnapshotDamaged { .. })), "cut at {cut}: {outcome:?}");
    }
    let (source, wrong) = (fixture.send(&partial).await, Some("00".repeat(32)));
    let outcome = fixture.service.recover_partial_snapshot("c", 0, source, wrong).await;
    assert!(matches!(outcome, Err(BackupError::ChecksumMismatch { .. })), "{outcome:?}");
    let outcome = recover(&fixture, 2, &partial).await;
    assert!(matches!(outcome, Err(BackupError::Engine(EngineError::ShardNotFound { number: 2 }))), "{outcome:?}");

    let foreign = ShardManifest::from([("a segment".to_owned(), "7".to_owned())]);
    let large = (0..10_000).map(|start| (start.to_string(), String::new())).collect();
    for manifest in [foreign, large] {
        let outcome = fixture.service.stream_partial_snapshot("c", 0, manifest).await.map(|_| ());
        assert!(matches!(outcome, Err(BackupError::SnapshotDamaged { .. })), "{outcome:?}");
    }
    let outcome = fixture.service.stream_partial_snapshot("c", 2, ShardManifest::new()).await.map(|_| ());
    assert!(matches!(outcome, Err(BackupError::Engine(EngineError::ShardNotFound { number: 2 }))), "{outcome:?}");
    assert_eq!(contents(&fixture).await, before);
    recover(&fixture, 0, &partial).await.unwrap();
    assert_eq!(contents(&fixture).await, before);
}

/// A forged file must not reach points in ranges that are not its own, nor confuse the comparison.
#[tokio::test(flavor = "multi_thread")]
async fn points_out_of_place_are_damage() {
    let fixture = Fixture::with(1, 1, Metric::Dot).await;
    let header = CollectionHeader::new(&fixture.service.engine.collection("c").unwrap());
    let read = |ids: &[u64]| {
        // The file has the ids below 10 and from 20 on.
        let digest = |of: &str| Some(of.to_owned());
        let ranges = [("0".to_owned(), None), ("10".to_owned(), digest("x")), ("20".to_owned(), None)];
        let ranges = Ranges::try_from(BTreeMap::from(ranges)).unwrap();
        let contents = Contents::PartialShard { number: 0, ranges };
        let mut writer = Writer::new(Vec::new(), &contents, std::slice::from_ref(&header), false).unwrap();
        writer.collection(&header).unwrap();
        writer.shard(0).unwrap();
        let mut upserts = Upserts::new(|command: Vec<u8>, count| writer.points(&command, count));
        ids.iter().for_each(|id| upserts.push(point(*id, &[1.0]).into()).unwrap());
        upserts.finish().unwrap();
        let written = writer.finish().unwrap().out;
        let mut reader = Reader::new(written.as_slice()).unwrap();
        while reader.next_item()?.is_some() {}
        Ok::<_, SnapshotError>(())
    };
    read(&[]).unwrap();
    read(&[0, 9, 20, 3_000]).unwrap();
    for ids in [&[10][..], &[0, 19, 20], &[3, 2], &[4, 4], &[20, 0]] {
        let outcome = read(ids);
        assert!(matches!(outcome, Err(SnapshotError::Damaged("a point is out of place"))), "{ids:?}: {outcome:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn manifests_wait_for_their_turn_as_snapshots_do() {
    let fixture = Fixture::with(1, 1, Metric::Dot).await;
    let mut permits = Vec::new();
    while let Some(permit) = fixture.service.parts.snapshots.store.permit().now_or_never() {
        permits.push(permit.unwrap());
    }
    let mut reading = std::pin::pin!(fixture.service.shard_manifest("c", 0));
    let early = tokio::time::timeout(Duration::from_millis(300), reading.as_mut()).await;
    assert!(early.is_err(), "{early:?}");
    drop(permits);
    assert_eq!(reading.await.unwrap().len(), 1);
}

/// The REST API of `service`, as far as other servers use it for partial snapshots.
async fn served(service: Service) -> String {
    let create = move |path: Path<(String, u64)>, headers: HeaderMap, manifest: Json<ShardManifest>| async move {
        if headers.get("api-key").is_none_or(|key| key != "sesame") {
            return StatusCode::UNAUTHORIZED.into_response();
        }
        match service.stream_partial_snapshot(&path.0.0, path.0.1, manifest.0).await.unwrap() {
            Some(made) => Body::from_stream(made.chunks).into_response(),
            None => StatusCode::NOT_MODIFIED.into_response(),
        }
    };
    let routes = Router::new().route("/a/collections/{name}/shards/{shard}/snapshot/partial/create", post(create));
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move { axum::serve(listener, routes).await });
    format!("http://{address}/a/")
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_is_brought_up_to_date_from_an_allowed_server() {
    let source = Fixture::with(2, 1, Metric::Dot).await;
    source.upsert((0..100).map(|id| point(id, &[1.0])).collect()).await;
    let url = served(source.service.clone()).await;

    let folder = tempfile::tempdir().unwrap();
    let rules = UrlRules {
        allowed_hosts: vec!["127.0.0.1".parse().unwrap()],
        size_bytes_max: 1 << 20,
        time_max: Duration::from_secs(60),
        ca_cert: None,
    };
    let settings = ServiceSettings { url_recovery: Some(rules), ..ServiceSettings::small(folder.path()) };
    let copy = Fixture { service: Service::open(settings).await.unwrap(), folder };
    copy.create("c", config(2, &[("", 1, Metric::Dot)])).await;
    copy.upsert(vec![point(200, &[1.0]), point(201, &[1.0])]).await;
    let from = async |key: &str, shard: u64| {
        let other = copy.service.locate_copy(&url, Some(key), "c", shard)?;
        copy.service.recover_from_copy("c", shard, other).await
    };
    let outcome = from("wrong", 0).await;
    assert!(
        matches!(outcome, Err(BackupError::SnapshotDownload { ref why, .. }) if why.contains("401")),
        "{outcome:?}"
    );
    for differs in [true, false] {
        for shard in 0..2 {
            assert_eq!(from("sesame", shard).await.unwrap(), differs);
        }
        assert_eq!(contents(&copy).await, contents(&source).await);
    }
    for (service, url) in [(&copy.service, "http://127.0.0.2:1"), (&source.service, url.as_str())] {
        let refused = service.locate_copy(url, None, "c", 0);
        assert!(matches!(refused, Err(BackupError::UrlRefused { .. })), "{refused:?}");
    }
}
