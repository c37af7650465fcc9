//! Tests of collections, their aliases and their reports.

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn collections_and_aliases() {
    let fixture = Fixture::new().await;
    let service = &fixture.service;
    fixture.create("b", config(1, &[("", 1, Metric::Dot)])).await;
    fixture.create("a", config(2, &[])).await;
    assert_eq!(service.collections(), ["a", "b"]);
    let again = service.create_collection(name_of("a"), config(1, &[]), None).await;
    assert!(
        matches!(again, Err(AdminError::Engine(EngineError::Refused(ChangeError::CollectionExists { ref name }))) if name == "a"),
        "{again:?}"
    );
    let create =
        |alias: &str, collection: &str| AliasAction::Create { alias: alias.into(), collection: collection.into() };
    service.update_aliases(vec![create("x", "a"), create("y", "b")], None).await.unwrap();
    let exists = async |name: &str| service.collection_exists(name).await.unwrap();
    assert!(exists("x").await && exists("a").await && !exists("z").await);
    let alias = |alias: &str, collection: &str| Alias { alias: alias.into(), collection: collection.into() };
    assert_eq!(service.aliases(), [alias("x", "a"), alias("y", "b")]);
    assert_eq!(service.collection_aliases("y").await.unwrap(), [alias("y", "b")]);
    assert!(matches!(
        service.collection_aliases("z").await,
        Err(AdminError::Engine(EngineError::CollectionNotFound { .. }))
    ));
    let taken = service.create_collection(name_of("x"), config(1, &[]), None).await;
    assert!(
        matches!(taken, Err(AdminError::Engine(EngineError::Refused(ChangeError::NameTaken { ref name }))) if name == "x"),
        "{taken:?}"
    );
    let failed = service.update_aliases(vec![create("z", "a"), create("w", "nope")], None).await;
    assert!(
        matches!(failed, Err(AdminError::Engine(EngineError::CollectionNotFound { ref name })) if name == "nope"),
        "{failed:?}"
    );
    assert!(!exists("z").await);

    service.write("y", upsert(vec![point(1, &[1.0])]), WAIT).await.unwrap();
    assert_eq!(service.count("b", None, READ).await.unwrap(), 1);
    assert!(service.delete_collection("b", None).await.unwrap());
    assert!(!service.delete_collection("b", None).await.unwrap());
    assert_eq!(service.aliases(), [alias("x", "a")]);
    assert!(matches!(service.count("y", None, READ).await, Err(EngineError::CollectionNotFound { .. })));
    assert!(matches!(
        service.collection_report("b").await,
        Err(AdminError::Engine(EngineError::CollectionNotFound { .. }))
    ));
    // The same name again is a new, empty collection.
    fixture.create("b", config(1, &[("", 1, Metric::Dot)])).await;
    assert_eq!(service.count("b", None, READ).await.unwrap(), 0);
    let many = service.create_collection(name_of("many"), config(1_000_000, &[]), None).await;
    assert!(matches!(many, Err(AdminError::Engine(EngineError::Unimplemented { .. }))), "{many:?}");
}

/// Makes the alias `x` lead to this collection.
async fn lead_to(service: &Service, collection: &str) {
    let lead = AliasAction::Create { alias: "x".to_owned(), collection: collection.to_owned() };
    service.update_aliases(vec![lead], None).await.unwrap();
}

/// As when a new collection takes the place of an old one.
#[tokio::test(flavor = "multi_thread")]
async fn a_read_by_an_alias_finds_the_new_collection_when_the_old_one_is_deleted_under_way() {
    let fixture = Fixture::with(1, 1, Metric::Dot).await;
    fixture.create("d", config(1, &[("", 1, Metric::Dot)])).await;
    let service = &fixture.service;
    service.write("d", upsert(vec![point(1, &[1.0])]), WAIT).await.unwrap();
    lead_to(service, "c").await;
    let counted = service.engine.read("x", READ, |route| async move {
        if route.collection.name == "c" {
            lead_to(service, "d").await;
            service.delete_collection("c", None).await.unwrap();
        }
        let route = service.engine.barrier(route, READ).await?;
        service.engine.gather_one(&route, Count { filter: None }, READ).await
    });
    assert_eq!(counted.await.unwrap(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_write_by_an_alias_fails_by_that_name_when_its_collection_is_deleted_under_way() {
    let fixture = Fixture::with(1, 1, Metric::Dot).await;
    fixture.create("d", config(1, &[("", 1, Metric::Dot)])).await;
    let service = &fixture.service;
    lead_to(service, "c").await;
    let targets = service.engine.route("x").await.unwrap().written_by(None).unwrap();
    let (route, plan) = plan_write(targets, upsert(vec![point(1, &[1.0])]), None).unwrap().remove(0);
    lead_to(service, "d").await;
    service.delete_collection("c", None).await.unwrap();
    let moved = service.engine.apply("x", &route, &plan, WAIT).await;
    assert!(
        matches!(moved, Err(EngineError::Unavailable { ref why }) if why.starts_with("x now refers to")),
        "{moved:?}"
    );
    service.delete_collection("d", None).await.unwrap();
    let missing = service.engine.apply("x", &route, &plan, WAIT).await;
    assert!(matches!(missing, Err(EngineError::CollectionNotFound { ref name }) if name == "x"), "{missing:?}");
}

/// The header `quiver-applied-index` is about the shards that the answer comes from.
#[tokio::test(flavor = "multi_thread")]
async fn a_read_that_is_tried_again_tells_only_what_its_last_attempt_has_read() {
    let fixture = Fixture::with(2, 1, Metric::Dot).await;
    fixture.create("d", config(1, &[("", 1, Metric::Dot)])).await;
    let service = &fixture.service;
    service.write("d", upsert(vec![point(1, &[1.0])]), WAIT).await.unwrap();
    lead_to(service, "c").await;
    let counted = service.engine.read("x", READ, |route| async move {
        let route = service.engine.barrier(route, READ).await?;
        if route.collection.name == "c" {
            lead_to(service, "d").await;
            service.delete_collection("c", None).await.unwrap();
        }
        service.engine.gather_one(&route, Count { filter: None }, READ).await
    });
    let (counted, trace) = with_trace(counted).await;
    assert_eq!(counted.unwrap(), 1);
    let (_, again) = with_trace(service.count("d", None, READ)).await;
    assert!(again.applied_indexes.is_some());
    assert_eq!(trace.applied_indexes, again.applied_indexes);
}

/// The removal of a shard waits for the reads that it is answering.
#[tokio::test(flavor = "multi_thread")]
async fn a_read_with_an_old_route_is_tried_again_though_the_shard_leaves_slowly() {
    let fixture = Fixture::with(1, 1, Metric::Dot).await;
    fixture.create("d", config(1, &[("", 1, Metric::Dot)])).await;
    let service = &fixture.service;
    service.write("d", upsert(vec![point(1, &[1.0])]), WAIT).await.unwrap();
    let old = service.engine.route("c").await.unwrap();
    let deleting = {
        let service = service.clone();
        tokio::spawn(async move { service.delete_collection("c", None).await })
    };
    while !old.only_local().unwrap().group.is_stopped() {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    let first = Cell::new(Some(old.clone()));
    let counted = service.engine.read("d", READ, |route| {
        let route = first.take().unwrap_or(route);
        async move {
            let route = service.engine.barrier(route, READ).await?;
            service.engine.gather_one(&route, Count { filter: None }, READ).await
        }
    });
    assert_eq!(counted.await.unwrap(), 1);
    drop(old);
    assert!(deleting.await.unwrap().unwrap());
}

/// With codes of 1 bit and vectors on disk, searches follow their quantization parameters: also after a restart, and until
/// quantization is switched off.
#[tokio::test(flavor = "multi_thread")]
async fn quantized_hits_are_rescored_by_vectors_unless_switched_off() {
    const DIM: u64 = 40;
    let mut fixture = Fixture::new().await;
    let mut with_codes = config(1, &[("", DIM, Metric::Euclid)]);
    with_codes.vectors.by_name.get_mut("").unwrap().on_disk = Some(true);
    with_codes.quantization = Some(QuantizationConfig::Binary(Default::default()));
    fixture.create("c", with_codes).await;
    let mut random = fastrand::Rng::with_seed(8);
    let vectors: Vec<Vec<f32>> = (0..1_500).map(|_| (0..DIM).map(|_| random.f32()).collect()).collect();
    fixture.upsert((0u64..).zip(&vectors).map(|(id, vector)| point(id, vector)).collect()).await;
    let target = &vectors[7];
    let exact = |id: PointId| {
        let PointId::Num(id) = id else { panic!("{id:?}") };
        let square = |(a, b): (&f32, &f32)| (a - b) * (a - b);
        target.iter().zip(&vectors[id as usize]).map(square).sum::<f32>().sqrt()
    };
    let ask = |options: SearchOptions| {
        let mut request = nearest(Target::Vector(Vector::Dense(target.clone())));
        request.root.options = SearchOptions { ef: Some(32), indexed_only: true, ..options };
        request
    };
    let estimates = || SearchOptions { rescores: Some(false), ..SearchOptions::default() };
    let is_exact = |hits: &[ScoredPoint]| hits.iter().all(|hit| (hit.score - exact(hit.id.clone())).abs() < 1e-4);
    for is_restarted in [false, true] {
        if is_restarted {
            fixture = fixture.reopen().await;
        }
        while fixture.service.collection_report("c").await.unwrap().tail_vector_count > 0 {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        assert!(fixture.service.collection_report("c").await.unwrap().warnings.is_empty());
        let rescored = fixture.query(ask(SearchOptions::default())).await;
        assert_eq!((rescored.len(), rescored[0].id.clone()), (10, PointId::Num(7)));
        assert!(is_exact(&rescored));
        let by_codes = fixture.query(ask(estimates())).await;
        assert!(by_codes.len() == 10 && !is_exact(&by_codes), "{by_codes:?}");
        let by_vectors = fixture.query(ask(SearchOptions { ignores_quantization: true, ..estimates() })).await;
        assert!(by_vectors.len() == 10 && is_exact(&by_vectors), "{by_vectors:?}");
        let usage = fixture.service.memory_usage("c", None).await.unwrap();
        assert_eq!(usage.parts.of_indexes().vectors.memory_bytes, 0, "they are on disk");
    }
    let off = CollectionConfigDiff {
        quantization: Some(QuantizationChange::Disabled(Disabled::Disabled)),
        ..Default::default()
    };
    fixture.service.update_collection("c", off, None, None).await.unwrap();
    assert!(is_exact(&fixture.query(ask(estimates())).await));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_collection_report_is_exact_and_shows_updates() {
    let fixture = Fixture::with(3, 2, Metric::Dot).await;
    fixture.upsert((0..100).map(|id| point(id, &[1.0, id as f32])).collect()).await;
    fixture.service.write("c", PointOp::Delete { select: by_ids(&[5, 6]) }, WAIT).await.unwrap();
    let report = fixture.service.collection_report("c").await.unwrap();
    assert_eq!((report.name.as_str(), report.point_count, report.status), ("c", 98, CollectionStatus::Green));
    assert_eq!(report.shards.iter().map(|shard| shard.point_count).sum::<u64>(), 98);
    assert_eq!(report.shards.len(), 3);
    assert!(report.warnings.is_empty(), "{:?}", report.warnings);

    let on_disk = VectorParamsDiff {
        on_disk: Some(true),
        hnsw: HnswConfigDiff { m: Some(32), ..Default::default() },
        ..Default::default()
    };
    let diff = CollectionConfigDiff { vectors: [(String::new(), on_disk.clone())].into(), ..Default::default() };
    fixture.service.update_collection("c", diff, None, None).await.unwrap();
    let report = fixture.service.collection_report("c").await.unwrap();
    assert_eq!(report.config.vectors.by_name[""].hnsw.unwrap().m, Some(32));
    assert!(report.warnings.is_empty(), "{:?}", report.warnings);
    let unknown = CollectionConfigDiff { vectors: [("x".to_owned(), on_disk)].into(), ..Default::default() };
    let refused = fixture.service.update_collection("c", unknown, None, None).await;
    assert!(
        matches!(refused, Err(AdminError::Engine(EngineError::VectorNameUnknown { ref name })) if name == "x"),
        "{refused:?}"
    );
    assert_eq!(fixture.ids().await.len(), 98);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_collection_report_warns_of_an_index_on_disk_for_multivectors_only() {
    let fixture = Fixture::new().await;
    let mut on_disk = config(1, &[("one", 2, Metric::Cosine), ("rows", 2, Metric::Cosine)]);
    for (name, params) in &mut on_disk.vectors.by_name {
        (params.on_disk, params.datatype, params.is_multi) = (Some(true), Some(Datatype::Uint8), name == "rows");
    }
    on_disk.hnsw.on_disk = Some(true);
    fixture.create("c", on_disk).await;
    let warnings = fixture.service.collection_report("c").await.unwrap().warnings;
    assert_eq!(
        warnings,
        ["hnsw_config.on_disk of vector `rows` has no effect: the index of multivectors is kept in memory"]
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_collection_does_not_look_failed_while_its_node_is_overloaded() {
    let folder = tempfile::tempdir().unwrap();
    let mut tight = ServiceSettings::small(folder.path());
    (tight.search_threads, tight.search_queue_max) = (1, 1);
    let fixture = Fixture { service: Service::open(tight).await.unwrap(), folder };
    fixture.create("c", config(1, &[("", 1, Metric::Dot)])).await;
    let _stalled = fixture.service.stall_searches(1);
    let mut waiting = std::pin::pin!(fixture.service.engine.pool().run("waiting", None, |_| Ok(())));
    assert!(futures::poll!(&mut waiting).is_pending());
    let report = fixture.service.collection_report("c").await;
    assert!(matches!(report, Err(AdminError::Engine(EngineError::Overloaded(Overload::Searches)))), "{report:?}");
}

/// Nor while its shards move.
#[tokio::test(flavor = "multi_thread")]
async fn a_report_is_made_again_if_a_shard_has_left_under_way() {
    let folder = tempfile::tempdir().unwrap();
    let settings = ServiceSettings { search_threads: 1, ..ServiceSettings::small(folder.path()) };
    let fixture = Fixture { service: Service::open(settings).await.unwrap(), folder };
    let service = &fixture.service;
    for name in ["c", "d"] {
        fixture.create(name, config(1, &[("", 1, Metric::Dot)])).await;
    }
    service.write("d", upsert(vec![point(1, &[1.0])]), WAIT).await.unwrap();
    lead_to(service, "c").await;
    let stalled = service.stall_searches(1);
    let asked = {
        let service = service.clone();
        tokio::spawn(async move { service.collection_report("x").await })
    };
    while !service.engine.pool().is_busy() {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    lead_to(service, "d").await;
    assert!(service.delete_collection("c", None).await.unwrap());
    drop(stalled);
    let report = asked.await.unwrap().unwrap();
    assert_eq!((report.name.as_str(), report.point_count, report.status), ("d", 1, CollectionStatus::Green));
}
