//! Tests of a node that reaches its limits, stops, crashes and starts again.

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn writes_wait_while_the_index_is_too_far_behind() {
    let folder = tempfile::tempdir().unwrap();
    let mut tight = ServiceSettings::small(folder.path());
    tight.node.tail_vectors_max = 50;
    let fixture = Fixture { service: Service::open(tight).await.unwrap(), folder };
    fixture.create("c", config(1, &[("", 4, Metric::Euclid)])).await;
    for batch in 0..20_u64 {
        fixture.upsert((batch * 50..batch * 50 + 50).map(|id| point(id, &[id as f32, 0.0, 1.0, 2.0])).collect()).await;
        let report = fixture.service.collection_report("c").await.unwrap();
        assert!(report.tail_vector_count <= 100, "{} vectors wait", report.tail_vector_count);
    }
    let deadline = Instant::now() + Duration::from_secs(120);
    loop {
        let report = fixture.service.collection_report("c").await.unwrap();
        if report.tail_vector_count == 0 {
            assert_eq!(report.indexed_vector_count, 1_000);
            break;
        }
        assert!(Instant::now() < deadline, "{} vectors still wait", report.tail_vector_count);
        tokio::task::yield_now().await;
    }
    let hits = fixture.query(first(3, near(&[500.0, 0.0, 1.0, 2.0]))).await;
    assert_eq!(shown(&hits), [(500, 0.0), (499, 1.0), (501, 1.0)]);
}

#[tokio::test(flavor = "multi_thread")]
async fn without_memory_new_points_need_the_places_of_deleted_ones() {
    let folder = tempfile::tempdir().unwrap();
    let mut small = ServiceSettings::small(folder.path());
    let memory = Arc::new(Memory::new(1_000 << 20, 90));
    small.node.memory = Arc::clone(&memory);
    let fixture = Fixture { service: Service::open(small).await.unwrap(), folder };
    fixture.create("c", config(1, &[("", 1, Metric::Dot)])).await;
    let points = |ids: std::ops::Range<u64>| upsert(ids.map(|id| point(id, &[id as f32])).collect());
    let write = |op| fixture.service.write("c", op, WAIT);
    write(points(0..10)).await.unwrap();
    let index = |field: &str| {
        let kind = FieldIndexKind::Float;
        let schema = FieldIndexSchema { kind, is_object: false, placement: PlacementParams::default() };
        fixture.service.create_field_index("c", field.parse().unwrap(), schema, WAIT)
    };
    index("n").await.unwrap();

    memory.record(1_000 << 20);
    let refused = index("m").await;
    assert!(matches!(refused, Err(AdminError::Engine(EngineError::OutOfMemory))), "{refused:?}");
    index("n").await.unwrap();
    let is_refused = |result: &Result<WriteAck, EngineError>| matches!(result, Err(EngineError::OutOfMemory));
    let cleared = PointOp::ClearPayload { select: PointSelector::Filter(Filter::default()) };
    for op in [points(10..12), points(3..4), cleared] {
        let result = write(op).await;
        assert!(is_refused(&result), "{result:?}");
    }
    write(PointOp::Delete { select: by_ids(&[0, 1, 2, 3, 4]) }).await.unwrap();
    assert_eq!(fixture.ids().await, [5, 6, 7, 8, 9]);
    // The index repairs its links first.
    let began = Instant::now();
    while is_refused(&write(points(10..15)).await) {
        assert!(began.elapsed() < Duration::from_secs(120));
    }
    assert_eq!(fixture.ids().await, (5..15).collect::<Vec<_>>());
    assert!(is_refused(&write(points(15..16)).await));

    memory.record(500 << 20);
    write(points(15..16)).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn all_data_survives_a_shutdown() {
    let mut fixture = Fixture::with(2, 2, Metric::Cosine).await;
    let alias = AliasAction::Create { alias: "x".into(), collection: "c".into() };
    fixture.service.update_aliases(vec![alias], None).await.unwrap();
    fixture.upsert((0..500).map(|id| point(id, &[id as f32, 1.0])).collect()).await;
    fixture.service.write("c", PointOp::Delete { select: by_ids(&[3]) }, WAIT).await.unwrap();
    let want: Vec<u64> = (0..500).filter(|id| *id != 3).collect();
    let before = shown(&fixture.query(near(&[0.3, 1.0])).await);
    for _ in 0..2 {
        fixture = fixture.reopen().await;
        assert_eq!(fixture.service.not_ready_reason(), None);
        assert_eq!(fixture.ids().await, want);
        assert_eq!(shown(&fixture.query(near(&[0.3, 1.0])).await), before);
        assert_eq!(fixture.service.count("x", None, READ).await.unwrap(), 499);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_acknowledged_write_survives_a_crash() {
    let fixture = Fixture::with(2, 1, Metric::Dot).await;
    fixture.create("gone", config(2, &[("", 1, Metric::Dot)])).await;
    for id in 0..30 {
        fixture.upsert(vec![point(id, &[id as f32])]).await;
        fixture.service.write("c", PointOp::ClearPayload { select: by_ids(&[id]) }, NO_WAIT).await.unwrap();
    }
    fixture.service.write("c", PointOp::Delete { select: by_ids(&[7]) }, WAIT).await.unwrap();
    fixture.service.delete_collection("gone", None).await.unwrap();
    let crashed = fixture.crashed().await;
    assert_eq!(crashed.service.collections(), ["c"]);
    assert_eq!(crashed.ids().await, (0..30).filter(|id| *id != 7).collect::<Vec<_>>());
    assert!(crashed.records(&[0, 29]).await.iter().all(|record| record.payload == Some(Payload::default().into())));
    // And it accepts writes.
    crashed.upsert(vec![point(7, &[70.0])]).await;
    assert_eq!(crashed.reopen().await.ids().await.len(), 30);
}

#[tokio::test(flavor = "multi_thread")]
async fn data_of_deleted_collections_is_removed_from_disk() {
    let fixture = Fixture::with(2, 1, Metric::Dot).await;
    fixture.upsert((0..100).map(|id| point(id, &[1.0])).collect()).await;
    fixture.service.delete_collection("c", None).await.unwrap();
    let Fixture { service, folder } = fixture;
    service.shutdown().await.unwrap();
    drop(service);
    let (_lock, logs, points) = open_databases(&ServiceSettings::small(folder.path()).node, None).await.unwrap();
    assert_eq!(logs.shards(), [META_GROUP]);
    assert_eq!(points.shards().unwrap(), [META_GROUP]);
    let left = std::fs::read_dir(folder.path().join("index")).map(|entries| entries.count()).unwrap_or(0);
    assert_eq!(left, 0, "folders of checkpoints are left");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_shard_that_cannot_be_opened_fails_its_collection_and_no_other() {
    let fixture = Fixture::with(1, 1, Metric::Dot).await;
    // A small shard would be closed until its first use.
    fixture.upsert((0..2_000).map(|id| point(id, &[1.0])).collect()).await;
    fixture.create("d", config(1, &[("", 1, Metric::Dot)])).await;
    // The folder of c's only shard cannot be read: there is a file in its place.
    let shard = fixture.service.engine.collection("c").unwrap().shards[0];
    let folder = fixture.folder.path().join("index").join(shard.0.to_string());
    fixture.service.shutdown().await.unwrap();
    _ = std::fs::remove_dir_all(&folder);
    std::fs::create_dir_all(folder.parent().unwrap()).unwrap();
    std::fs::write(&folder, b"in the way").unwrap();
    let broken = fixture.reopen().await;
    assert_eq!(broken.service.collection_report("c").await.unwrap().status, CollectionStatus::Red);
    assert!(matches!(broken.service.count("c", None, READ).await, Err(EngineError::Storage { .. })));
    assert!(matches!(broken.service.write("c", upsert(vec![]), WAIT).await, Err(EngineError::Storage { .. })));
    assert_eq!(broken.service.count("d", None, READ).await.unwrap(), 0);
    // Once the folder is restored, all data are back.
    broken.service.shutdown().await.unwrap();
    std::fs::remove_file(&folder).unwrap();
    assert_eq!(broken.reopen().await.service.count("c", None, READ).await.unwrap(), 2_000);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_collection_that_cannot_be_created_is_removed_again() {
    let fixture = Fixture::new().await;
    std::fs::write(fixture.folder.path().join("index"), b"in the way").unwrap();
    let result = fixture.service.create_collection(name_of("c"), config(2, &[]), None).await;
    assert!(matches!(result, Err(AdminError::Engine(EngineError::Storage { .. }))), "{result:?}");
    assert!(fixture.service.collections().is_empty());
    std::fs::remove_file(fixture.folder.path().join("index")).unwrap();
    fixture.create("c", config(2, &[("", 1, Metric::Dot)])).await;
    fixture.upsert(vec![point(1, &[1.0])]).await;
}

/// Otherwise one that is late could delete a later collection of the name.
#[tokio::test(flavor = "multi_thread")]
async fn a_deletion_is_of_the_collection_that_there_was() {
    let fixture = Fixture::with(1, 1, Metric::Dot).await;
    let created_index = fixture.service.engine.collection("c").unwrap().created_index;
    assert!(fixture.service.delete_collection("c", None).await.unwrap());
    let delete = MetaCommand::DeleteCollection { name: "c".to_owned(), created_index: Some(created_index) };
    let delete = Some(delete.encode().unwrap());
    let records = fixture.service.fields().meta_group.committed_entries(0, 1 << 20).unwrap();
    assert!(records.into_iter().any(|record| ArchivedEntry::decode(record).unwrap().command == delete));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_folder_is_used_by_one_process_at_a_time() {
    let fixture = Fixture::new().await;
    let second = Service::open(ServiceSettings::small(fixture.folder.path())).await.map(|_| ());
    assert!(matches!(second, Err(OpenError::InUse { .. })), "{second:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn after_a_shutdown_every_call_is_refused() {
    let fixture = Fixture::with(1, 1, Metric::Dot).await;
    fixture.service.shutdown().await.unwrap();
    assert!(fixture.service.not_ready_reason().is_some());
    let refused = [
        fixture.service.write("c", upsert(vec![point(1, &[1.0])]), WAIT).await.map(|_| ()),
        fixture.service.count("c", None, READ).await.map(|_| ()),
        fixture.service.query("c", near(&[1.0]), READ).await.map(|_| ()),
        fixture.service.create_collection(name_of("d"), config(1, &[]), None).await.map_err(of_engine),
        fixture.service.delete_collection("c", None).await.map(|_| ()).map_err(of_engine),
    ];
    assert!(refused.iter().all(|result| matches!(result, Err(EngineError::Unavailable { .. }))), "{refused:?}");
}

fn of_engine(error: AdminError) -> EngineError {
    let AdminError::Engine(error) = error else { panic!("{error:?}") };
    error
}

/// Errors that a call may get while its collection is created and deleted.
fn is_clear(error: &EngineError) -> bool {
    matches!(
        error,
        EngineError::CollectionNotFound { .. }
            | EngineError::Refused(ChangeError::CollectionExists { .. })
            | EngineError::Unavailable { .. }
            | EngineError::OutcomeUnknown { .. }
            | EngineError::PointNotFound { .. }
            | EngineError::Overloaded { .. }
    )
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn concurrent_creates_deletes_writes_and_searches_of_one_name_are_safe() {
    let fixture = Fixture::new().await;
    let is_over = Arc::new(AtomicBool::new(false));
    let mut calls = Vec::new();
    for worker in 0..4_u64 {
        let (service, is_over) = (fixture.service.clone(), Arc::clone(&is_over));
        calls.push(tokio::spawn(async move {
            let mut failures = Vec::new();
            while !is_over.load(Ordering::Relaxed) {
                let written =
                    service.write("c", upsert((0..20).map(|id| point(id + worker * 20, &[1.0])).collect()), WAIT).await;
                failures.extend(written.err());
                failures.extend(service.query("c", near(&[1.0]), READ).await.err());
                failures.extend(service.scroll("c", scroll_all(), READ).await.err());
                failures.extend(service.collection_report("c").await.err().map(of_engine));
                failures.retain(|error| !is_clear(error));
                // Refusals are immediate; the other tasks need time to run.
                tokio::task::yield_now().await;
            }
            failures
        }));
    }
    let mut changes = Vec::new();
    for _ in 0..2 {
        let service = fixture.service.clone();
        changes.push(tokio::spawn(async move {
            let mut failures = Vec::new();
            for _ in 0..8 {
                failures.extend(
                    service.create_collection(name_of("c"), config(2, &[("", 1, Metric::Dot)]), None).await.err(),
                );
                failures.extend(service.delete_collection("c", None).await.err());
            }
            failures
        }));
    }
    let mut failures = Vec::new();
    for change in changes {
        failures.extend(change.await.unwrap().into_iter().map(of_engine));
    }
    is_over.store(true, Ordering::Relaxed);
    for call in calls {
        failures.extend(call.await.unwrap());
    }
    let strange: Vec<&EngineError> = failures.iter().filter(|error| !is_clear(error)).collect();
    assert!(strange.is_empty(), "{strange:?}");
    // The name is usable afterwards.
    fixture.service.delete_collection("c", None).await.unwrap();
    fixture.create("c", config(2, &[("", 1, Metric::Dot)])).await;
    fixture.upsert(vec![point(1, &[1.0])]).await;
    assert_eq!(fixture.ids().await, [1]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_shutdown_under_writes_keeps_acknowledged_ones() {
    let fixture = Fixture::with(2, 1, Metric::Dot).await;
    let mut writers = Vec::new();
    for worker in 0..4_u64 {
        let service = fixture.service.clone();
        writers.push(tokio::spawn(async move {
            let mut acknowledged = Vec::new();
            for id in (worker * 10_000).. {
                match service.write("c", upsert(vec![point(id, &[1.0])]), WAIT).await {
                    Ok(_) => acknowledged.push(id),
                    Err(error) => {
                        assert!(is_clear(&error), "{error:?}");
                        return acknowledged;
                    }
                }
            }
            acknowledged
        }));
    }
    while fixture.service.count("c", None, READ).await.unwrap() < 50 {
        tokio::task::yield_now().await;
    }
    fixture.service.shutdown().await.unwrap();
    let mut acknowledged = Vec::new();
    for writer in writers {
        acknowledged.extend(writer.await.unwrap());
    }
    acknowledged.sort_unstable();
    let found = fixture.reopen().await.ids().await;
    assert_eq!(found, acknowledged);
}

#[tokio::test(flavor = "multi_thread")]
async fn vectors_of_all_kinds_are_stored_searched_and_survive_a_restart() {
    use quiver_model::collection::SparseVectorParams;
    use quiver_model::{MultiVector, SparseVector};
    let sparse = |entries: &[(u32, f32)]| Vector::Sparse(SparseVector::new(entries.to_vec()).unwrap());
    let multi = |values: &[f32]| Vector::Multi(MultiVector::new(2, values.to_vec()).unwrap());
    let mut fixture = Fixture::new().await;
    let mut config = config(2, &[("m", 2, Metric::Dot)]);
    config.vectors.by_name.get_mut("m").unwrap().is_multi = true;
    config.sparse_vectors = Some([("s".to_owned(), SparseVectorParams::default())].into());
    fixture.create("c", config).await;
    let vectors: Vec<NamedVectors> = (1..=20_u16)
        .map(|n| {
            let mut vectors =
                NamedVectors::from([("s".to_owned(), sparse(&[(u32::from(n % 3), 1.0), (9, f32::from(n))]))]);
            if n % 2 == 0 {
                vectors.insert("m".to_owned(), multi(&[f32::from(n), 0.0, 0.0, 1.0]));
            }
            vectors
        })
        .collect();
    let point = |(n, vectors): (u64, &NamedVectors)| Point {
        id: PointId::Num(n),
        vectors: vectors.clone(),
        payload: Payload::default(),
    };
    fixture.upsert((1..).zip(&vectors).map(point).collect()).await;
    let nearest = |using: &str, vector: Vector| QueryRequest {
        root: QueryLevel { using: using.to_owned(), ..QueryLevel::new(Ranking::Nearest(Target::Vector(vector)), 3) },
        offset: 0,
        with_payload: PayloadSelector::None,
        with_vectors: VectorSelector::None,
        with_prefetch_scores: false,
        highlight: None,
    };
    for _ in 0..2 {
        let found =
            |points: Vec<ScoredPoint>| points.iter().map(|hit| (num(hit.id.clone()), hit.score)).collect::<Vec<_>>();
        let hits = found(fixture.query(nearest("s", sparse(&[(9, 1.0), (77, 5.0)]))).await);
        assert_eq!(hits, [(20, 20.0), (19, 19.0), (18, 18.0)]);
        let hits = found(fixture.query(nearest("m", multi(&[1.0, 0.0, 0.0, 3.0]))).await);
        assert_eq!(hits, [(20, 23.0), (18, 21.0), (16, 19.0)]);
        let records = fixture.records(&[7, 8]).await;
        assert_eq!(records[0].vectors.as_ref(), Some(&vectors[6]));
        assert_eq!(records[1].vectors.as_ref(), Some(&vectors[7]));
        fixture = fixture.reopen().await;
    }
}
