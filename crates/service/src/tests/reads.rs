//! Tests of retrieving, scrolling, counting and searching.

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn retrieve_keeps_the_order_of_the_request_and_returns_each_point_once() {
    let fixture = Fixture::with(3, 1, Metric::Dot).await;
    fixture.upsert((0..10).map(|id| point(id, &[id as f32])).collect()).await;
    let ids: Vec<u64> = fixture.records(&[9, 100, 3, 9, 0]).await.iter().map(|record| num(record.id.clone())).collect();
    assert_eq!(ids, [9, 3, 0]);
    let ids = vec![PointId::Num(1)];
    let bare = fixture.service.retrieve("c", ids, PayloadSelector::None, VectorSelector::None, READ).await.unwrap();
    assert_eq!(
        bare,
        [Record {
            id: PointId::Num(1),
            payload: None,
            vectors: None,
            order_value: None,
            shard_key: None,
            collection: None,
            version: None
        }]
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn scroll_pages_have_no_gaps_and_no_overlaps() {
    for shard_number in [1, 3] {
        let fixture = Fixture::with(shard_number, 1, Metric::Dot).await;
        fixture.upsert((0..25).map(|id| point(id * 2, &[1.0])).collect()).await;
        let (mut seen, mut offset) = (Vec::new(), Some(PointId::Num(0)));
        while offset.is_some() {
            let (ids, next) = fixture.scroll(ScrollRequest { offset, limit: 10, ..scroll_all() }).await;
            assert!(ids.len() == 10 || next.is_none());
            seen.extend(ids);
            offset = next;
        }
        assert_eq!(seen, (0..25).map(|id| id * 2).collect::<Vec<_>>());
        let page =
            |offset, limit| fixture.scroll(ScrollRequest { offset: Some(PointId::Num(offset)), limit, ..scroll_all() });
        assert_eq!(page(45, 10).await, (vec![46, 48], None));
        assert_eq!(page(44, 2).await, (vec![44, 46], Some(PointId::Num(48))));
        assert_eq!(page(46, 2).await, (vec![46, 48], None));
        let filtered = ScrollRequest { filter: Some(has_id(&[2, 3, 4, 30])), limit: 2, ..scroll_all() };
        assert_eq!(fixture.scroll(filtered).await, (vec![2, 4], Some(PointId::Num(30))));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn count_is_exact_under_a_filter() {
    let fixture = Fixture::with(3, 1, Metric::Dot).await;
    fixture.upsert((0..30).map(|id| point(id, &[1.0])).collect()).await;
    let count = |filter| fixture.service.count("c", filter, READ);
    assert_eq!(count(None).await.unwrap(), 30);
    assert_eq!(count(Some(Filter::default())).await.unwrap(), 30);
    assert_eq!(count(Some(has_id(&[1, 2, 99]))).await.unwrap(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn scores_ties_pages_and_thresholds_for_every_metric_and_number_of_shards() {
    for shard_number in [1, 3] {
        // Scores against [1, 0]: two ties in the middle.
        let points =
            || vec![point(1, &[1.0, 0.0]), point(2, &[2.0, 0.0]), point(3, &[2.0, 0.0]), point(4, &[4.0, 0.0])];
        let expected = [
            (Metric::Dot, vec![(4, 4.0), (3, 2.0), (2, 2.0), (1, 1.0)], 2.0, 1),
            (Metric::Euclid, vec![(1, 0.0), (2, 1.0), (3, 1.0), (4, 3.0)], 3.0, 3),
            (Metric::Manhattan, vec![(1, 0.0), (2, 1.0), (3, 1.0), (4, 3.0)], 1.0, 1),
        ];
        for (metric, want, threshold, passing) in expected {
            let fixture = Fixture::with(shard_number, 2, metric).await;
            fixture.upsert(points()).await;
            assert_eq!(shown(&fixture.query(near(&[1.0, 0.0])).await), want, "{metric:?}");
            let page = QueryRequest { offset: 1, ..first(2, near(&[1.0, 0.0])) };
            assert_eq!(shown(&fixture.query(page).await), want[1..3], "{metric:?}");
            let huge = QueryRequest { offset: usize::MAX, ..first(usize::MAX, near(&[1.0, 0.0])) };
            assert!(fixture.query(huge).await.is_empty());
            let mut cut = first(usize::MAX, near(&[1.0, 0.0]));
            cut.root.score_threshold = Some(threshold);
            assert_eq!(shown(&fixture.query(cut).await), want[..passing], "{metric:?}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_query_without_a_ranking_returns_ids_in_order() {
    let fixture = Fixture::with(3, 1, Metric::Dot).await;
    fixture.upsert((0..10).map(|id| point(id, &[1.0])).collect()).await;
    let root = QueryLevel { filter: Some(has_id(&[1, 3, 5, 7, 9])), ..QueryLevel::new(Ranking::ById, 3) };
    let request = QueryRequest { root, offset: 2, with_payload: PayloadSelector::All, ..near(&[]) };
    let hits = fixture.query(request).await;
    assert_eq!(shown(&hits), [(5, 1.0), (7, 1.0), (9, 1.0)]);
    assert!(
        hits.iter()
            .all(|hit| hit.version == 0 && hit.payload == Some(payload(json!({"n": num(hit.id.clone())})).into()))
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_query_by_an_invalid_vector_is_refused() {
    let fixture = Fixture::with(2, 2, Metric::Cosine).await;
    let query = |request| fixture.service.query("c", request, READ);
    assert!(matches!(query(near(&[1.0])).await, Err(EngineError::WrongDim { want: 2, got: 1 })));
    assert!(matches!(query(near(&[1.0, f32::INFINITY])).await, Err(EngineError::NotFinite { .. })));
    let mut other = near(&[1.0, 2.0]);
    other.root.ranking = Ranking::Nearest(Target::Vector(Vector::Dense(vec![1.0])));
    other.root.using = "x".into();
    assert!(matches!(query(other).await, Err(EngineError::VectorNameUnknown { name }) if name == "x"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_point_searched_by_is_looked_up_and_excluded() {
    for shard_number in [1, 3] {
        let fixture = Fixture::new().await;
        let both = [("a", 1, Metric::Dot), ("b", 1, Metric::Dot)];
        fixture.create("c", config(shard_number, &both)).await;
        fixture.create("other", config(shard_number, &[("v", 1, Metric::Dot), ("wide", 2, Metric::Dot)])).await;
        let two = |id: u64, a: f32, b: f32| Point { vectors: vectors(&[("a", &[a]), ("b", &[b])]), ..point(id, &[]) };
        let lone = Point { vectors: vectors(&[("a", &[1.0])]), ..point(4, &[]) };
        fixture.upsert(vec![two(1, 1.0, -1.0), two(2, 2.0, 2.0), two(3, 3.0, 3.0), lone]).await;
        let elsewhere = Point { vectors: vectors(&[("v", &[-1.0]), ("wide", &[1.0, 1.0])]), ..point(2, &[]) };
        fixture.service.write("other", upsert(vec![elsewhere]), WAIT).await.unwrap();
        let alias = AliasAction::Create { alias: "same".into(), collection: "c".into() };
        fixture.service.update_aliases(vec![alias], None).await.unwrap();

        let request = |id: u64, using: &str, from: Option<(&str, Option<&str>)>| {
            let lookup_from = from.map(|(collection, vector)| LookupFrom {
                collection: collection.to_owned(),
                vector: vector.map(str::to_owned),
                shard_keys: None,
            });
            let ranking = Ranking::Nearest(Target::Point(PointId::Num(id)));
            let root = QueryLevel { using: using.to_owned(), lookup_from, ..QueryLevel::new(ranking, 10) };
            QueryRequest { root, ..near(&[]) }
        };
        let run = |request| fixture.service.query("c", request, READ);
        // In the searched collection: excluded.
        assert_eq!(shown(&run(request(2, "b", None)).await.unwrap()), [(3, 6.0), (1, -2.0)]);
        // Also with another vector of the same collection, and with the collection's alias.
        assert_eq!(
            shown(&run(request(1, "a", Some(("c", Some("b"))))).await.unwrap()),
            [(4, -1.0), (2, -2.0), (3, -3.0)]
        );
        assert_eq!(shown(&run(request(2, "b", Some(("same", None)))).await.unwrap()), [(3, 6.0), (1, -2.0)]);
        // In another collection: not excluded.
        assert_eq!(
            shown(&run(request(2, "b", Some(("other", Some("v"))))).await.unwrap()),
            [(1, 1.0), (2, -2.0), (3, -3.0)]
        );

        let failure = async |request| fixture.service.query("c", request, READ).await.unwrap_err();
        assert!(matches!(failure(request(9, "a", None)).await, EngineError::PointNotFound { id: PointId::Num(9) }));
        let lacks = failure(request(4, "b", None)).await;
        assert!(
            matches!(&lacks, EngineError::VectorNotFound { id: PointId::Num(4), name } if name == "b"),
            "{lacks:?}"
        );
        assert!(
            matches!(failure(request(2, "b", Some(("no", None)))).await, EngineError::LookupNotFound { name } if name == "no")
        );
        assert!(
            matches!(failure(request(2, "b", Some(("other", None)))).await, EngineError::VectorNameUnknown { name } if name == "b")
        );
        let wide = failure(request(2, "b", Some(("other", Some("wide"))))).await;
        assert!(matches!(wide, EngineError::WrongDim { want: 1, got: 2 }), "{wide:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_batch_of_queries_keeps_its_order_and_one_invalid_query_fails_it() {
    let fixture = Fixture::with(3, 1, Metric::Euclid).await;
    fixture.upsert((0..50).map(|id| point(id, &[id as f32])).collect()).await;
    // More queries than the queue's limit of requests: a batch is one request.
    let requests: Vec<QueryRequest> = (0..200).map(|at| first(1, near(&[(at % 50) as f32]))).collect();
    let answers = fixture.service.query_batch("c", requests.clone(), READ).await.unwrap();
    let best: Vec<u64> = answers.iter().map(|hits| num(hits[0].id.clone())).collect();
    assert_eq!(best, (0..200).map(|at| at % 50).collect::<Vec<_>>());
    let by_point = first(1, nearest(Target::Point(PointId::Num(7))));
    let mixed = vec![requests[3].clone(), by_point.clone(), requests[4].clone(), by_point];
    let answers = fixture.service.query_batch("c", mixed, READ).await.unwrap();
    assert_eq!(answers.iter().map(|hits| num(hits[0].id.clone())).collect::<Vec<_>>(), [3, 6, 4, 6]);
    let bad = vec![requests[0].clone(), near(&[1.0, 2.0])];
    assert!(matches!(fixture.service.query_batch("c", bad, READ).await, Err(EngineError::WrongDim { .. })));
    assert!(fixture.service.query_batch("c", vec![], READ).await.unwrap().is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_large_batch_with_prefetches_is_answered_and_leaves_room_for_other_calls() {
    let fixture = Fixture::with(1, 1, Metric::Dot).await;
    fixture.upsert((0..5).map(|id| point(id, &[id as f32])).collect()).await;
    let QueryRequest { root, .. } = near(&[1.0]);
    let prefetched = QueryLevel { prefetch: vec![root.clone()], ..root };
    // More queries than the queue's limit of requests.
    let requests = vec![QueryRequest { root: prefetched, ..near(&[1.0]) }; 200];
    let stalled = fixture.service.stall_searches(2);
    let service = fixture.service.clone();
    let mut batch = tokio::spawn(async move { service.query_batch("c", requests, READ).await });
    assert!(tokio::time::timeout(Duration::from_millis(200), &mut batch).await.is_err(), "it is refused");
    let mut another = std::pin::pin!(fixture.service.engine.pool().run("another call", None, |_| Ok(())));
    assert!(futures::poll!(&mut another).is_pending(), "it is refused");
    drop(stalled);
    another.await.unwrap();
    let answers = batch.await.unwrap().unwrap();
    assert_eq!(answers.iter().filter(|hits| num(hits[0].id.clone()) == 4).count(), 200);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_parts_of_a_read_wait_once_while_all_threads_are_busy() {
    let folder = tempfile::tempdir().unwrap();
    let settings = ServiceSettings { search_threads: 1, ..ServiceSettings::small(folder.path()) };
    let fixture = Fixture { service: Service::open(settings).await.unwrap(), folder };
    fixture.create("c", config(4, &[("", 1, Metric::Dot)])).await;
    let stalled = fixture.service.stall_searches(1);
    let pool = &fixture.service.engine.pool();
    let mut earlier = std::pin::pin!(pool.run("an earlier call", None, |_| Ok(())));
    assert!(futures::poll!(&mut earlier).is_pending());
    let service = fixture.service.clone();
    let mut count = tokio::spawn(async move { with_trace(service.count("c", None, READ)).await });
    assert!(tokio::time::timeout(Duration::from_secs(1), &mut count).await.is_err());
    let mut later = std::pin::pin!(pool.run("a later call", None, |_| Ok(Instant::now())));
    assert!(futures::poll!(&mut later).is_pending());
    drop(stalled);
    earlier.await.unwrap();
    let (counted, trace) = count.await.unwrap();
    assert_eq!(counted.unwrap(), 0);
    let (answers, later_began) = (&trace.plan.stages[0].shards, later.await.unwrap());
    assert_eq!(answers.len(), 4);
    assert!(answers.iter().all(|answer| answer.answered <= later_began), "{answers:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn hits_have_the_selected_payload_and_vectors() {
    let fixture = Fixture::with(2, 1, Metric::Dot).await;
    fixture.upsert(vec![point(1, &[1.0]), point(2, &[2.0])]).await;
    let request =
        QueryRequest { with_payload: PayloadSelector::All, with_vectors: VectorSelector::All, ..near(&[1.0]) };
    let hits = fixture.query(request).await;
    assert_eq!(shown(&hits), [(2, 2.0), (1, 1.0)]);
    assert_eq!(hits[0].payload, Some(payload(json!({"n": 2})).into()));
    assert_eq!(hits[1].vectors, Some(vectors(&[("", &[1.0])])));
}
