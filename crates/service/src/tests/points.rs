//! Tests of writing points.

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn a_waited_upsert_is_found_at_once_by_every_read() {
    for shard_number in [1, 3] {
        let fixture = Fixture::with(shard_number, 2, Metric::Dot).await;
        let points: Vec<Point> = (0..20).map(|id| point(id, &[id as f32, 1.0])).collect();
        let ack = fixture.service.write("c", upsert(points.clone()), WAIT).await.unwrap();
        assert_eq!(ack.status, WriteStatus::Completed);
        assert!(ack.operation_id > 0);
        assert_eq!(fixture.ids().await, (0..20).collect::<Vec<_>>());
        assert_eq!(fixture.service.count("c", None, READ).await.unwrap(), 20);
        let record = fixture.records(&[7]).await.remove(0);
        assert_eq!(
            (record.payload.unwrap().into_parsed(), record.vectors.unwrap()),
            (payload(json!({"n": 7})), points[7].vectors.clone())
        );
        let hits = fixture.query(first(3, near(&[1.0, 0.5]))).await;
        assert_eq!(shown(&hits), [(19, 19.5), (18, 18.5), (17, 17.5)]);
        assert!(hits.iter().all(|hit| hit.version > 0 && hit.payload.is_none() && hit.vectors.is_none()));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn one_invalid_point_or_operation_refuses_the_whole_request() {
    let fixture = Fixture::with(2, 2, Metric::Dot).await;
    for wait in [WAIT, NO_WAIT] {
        let write = async |points| match fixture.service.write("c", upsert(points), wait).await {
            Err(EngineError::InPoint { id: PointId::Num(2), source }) => *source,
            other => panic!("{other:?}"),
        };
        let bad = write(vec![point(1, &[1.0, 2.0]), point(2, &[1.0])]).await;
        assert!(matches!(bad, EngineError::WrongDim { want: 2, got: 1 }), "{bad:?}");
        let bad = write(vec![point(1, &[1.0, 2.0]), point(2, &[1.0, f32::NAN])]).await;
        assert!(matches!(bad, EngineError::NotFinite { .. }), "{bad:?}");
        let strange = Point { vectors: vectors(&[("x", &[1.0])]), ..point(2, &[]) };
        let bad = write(vec![point(1, &[1.0, 2.0]), strange]).await;
        assert!(matches!(bad, EngineError::VectorNameUnknown { ref name } if name == "x"), "{bad:?}");
        let ops =
            vec![upsert(vec![point(1, &[1.0, 2.0])]), upsert(vec![point(2, &[])]), upsert(vec![point(3, &[0.0])])];
        let bad = fixture.service.write_batch("c", ops, wait).await;
        assert!(matches!(bad, Err(EngineError::WrongDim { .. })), "{bad:?}");
    }
    assert!(fixture.ids().await.is_empty());
    let missing = fixture.service.write("nope", upsert(vec![]), WAIT).await;
    assert!(matches!(missing, Err(EngineError::CollectionNotFound { ref name }) if name == "nope"), "{missing:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn cosine_vectors_are_returned_normalised_and_queries_are_normalised() {
    let fixture = Fixture::with(1, 2, Metric::Cosine).await;
    fixture.upsert(vec![point(1, &[3.0, 4.0]), point(2, &[0.0, 0.0])]).await;
    let stored: Vec<NamedVectors> =
        fixture.records(&[1, 2]).await.into_iter().map(|record| record.vectors.unwrap()).collect();
    assert_eq!(stored, [vectors(&[("", &[0.6, 0.8])]), vectors(&[("", &[0.0, 0.0])])]);
    let hits = fixture.query(near(&[30.0, 40.0])).await;
    assert_eq!(num(hits[0].id.clone()), 1);
    assert!((hits[0].score - 1.0).abs() < 1e-6, "{}", hits[0].score);
}

#[tokio::test(flavor = "multi_thread")]
async fn equal_ids_and_the_modes_of_an_upsert() {
    let fixture = Fixture::with(2, 1, Metric::Dot).await;
    fixture.upsert(vec![point(1, &[1.0]), point(1, &[2.0])]).await;
    let value = async |id| {
        fixture.records(&[id]).await.first().map(|record| record.vectors.clone().unwrap()[""].as_dense().unwrap()[0])
    };
    assert_eq!(value(1).await, Some(2.0));
    let with_mode = |mode, points| PointOp::Upsert { points, mode, update_filter: None };
    let both = || vec![point(1, &[3.0]), point(2, &[3.0])];
    fixture.service.write("c", with_mode(UpsertMode::InsertOnly, both()), WAIT).await.unwrap();
    assert_eq!((value(1).await, value(2).await), (Some(2.0), Some(3.0)));
    let both = vec![point(2, &[4.0]), point(3, &[4.0])];
    fixture.service.write("c", with_mode(UpsertMode::UpdateOnly, both), WAIT).await.unwrap();
    assert_eq!((value(2).await, value(3).await), (Some(4.0), None));
}

#[tokio::test(flavor = "multi_thread")]
async fn unknown_ids_are_reported_after_the_rest_was_applied() {
    let fixture = Fixture::with(3, 1, Metric::Dot).await;
    fixture.upsert((0..10).map(|id| point(id, &[id as f32])).collect()).await;
    let set =
        |ids: &[u64], n: u64| PointOp::SetPayload { select: by_ids(ids), payload: payload(json!({"s": n})), key: None };
    let result = fixture.service.write("c", set(&[3, 77, 4, 66], 1), WAIT).await;
    assert!(matches!(result, Err(EngineError::PointNotFound { id: PointId::Num(77) })), "{result:?}");
    for record in fixture.records(&[3, 4]).await {
        assert_eq!(record.payload.unwrap().into_parsed().0["s"], json!(1));
    }
    let ack = fixture.service.write("c", set(&[3, 77], 2), NO_WAIT).await.unwrap();
    assert_eq!(ack.status, WriteStatus::Acknowledged);
    assert_eq!(fixture.records(&[3]).await[0].payload.as_ref().unwrap().parsed().0["s"], json!(2));

    let select = || by_ids(&[5, 99]);
    let moved = PointVectors { id: PointId::Num(5), vectors: vectors(&[("", &[50.0])]) };
    let absent = PointVectors { id: PointId::Num(99), ..moved.clone() };
    let ops = [
        PointOp::OverwritePayload { select: select(), payload: payload(json!({"o": 1})), key: None },
        PointOp::UpdateVectors { points: vec![absent, moved], update_filter: None },
        PointOp::DeletePayload { select: select(), keys: vec!["o".parse::<PayloadPath>().unwrap()] },
        PointOp::ClearPayload { select: select() },
        PointOp::DeleteVectors { select: select(), names: vec![String::new()] },
    ];
    for op in ops {
        let result = fixture.service.write("c", op.clone(), WAIT).await;
        assert!(matches!(result, Err(EngineError::PointNotFound { id: PointId::Num(99) })), "{op:?}: {result:?}");
    }
    let record = fixture.records(&[5]).await.remove(0);
    assert_eq!((record.payload, record.vectors), (Some(Payload::default().into()), Some(NamedVectors::new())));
    // Deleting missing points is no error, nor is a filter that matches nothing.
    fixture.service.write("c", PointOp::Delete { select: by_ids(&[5, 99]) }, WAIT).await.unwrap();
    let nothing = PointSelector::Filter(has_id(&[1_000]));
    fixture.service.write("c", PointOp::ClearPayload { select: nothing }, WAIT).await.unwrap();
    assert_eq!(fixture.ids().await, [0, 1, 2, 3, 4, 6, 7, 8, 9]);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_operation_by_filter_reaches_every_shard() {
    let fixture = Fixture::with(4, 1, Metric::Dot).await;
    fixture.upsert((0..40).map(|id| point(id, &[1.0])).collect()).await;
    let gone: Vec<u64> = (0..40).step_by(2).collect();
    fixture.service.write("c", PointOp::Delete { select: PointSelector::Filter(has_id(&gone)) }, WAIT).await.unwrap();
    assert_eq!(fixture.ids().await, (0..40).skip(1).step_by(2).collect::<Vec<_>>());
    fixture
        .service
        .write("c", PointOp::Delete { select: PointSelector::Filter(Filter::default()) }, WAIT)
        .await
        .unwrap();
    assert!(fixture.ids().await.is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_batch_is_applied_in_order_up_to_the_first_failure() {
    let fixture = Fixture::with(2, 1, Metric::Dot).await;
    let ops = vec![
        upsert(vec![point(1, &[1.0]), point(2, &[2.0])]),
        PointOp::Delete { select: by_ids(&[1]) },
        PointOp::ClearPayload { select: by_ids(&[1]) },
        upsert(vec![point(3, &[3.0])]),
    ];
    let result = fixture.service.write_batch("c", ops.clone(), WAIT).await;
    assert!(matches!(result, Err(EngineError::PointNotFound { id: PointId::Num(1) })), "{result:?}");
    assert_eq!(fixture.ids().await, [2]);
    let acks = fixture.service.write_batch("c", ops, NO_WAIT).await.unwrap();
    assert_eq!(acks.len(), 4);
    assert_eq!(fixture.ids().await, [2, 3]);
    assert!(fixture.service.write_batch("c", vec![], WAIT).await.unwrap().is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_large_upsert_is_applied_whole() {
    let fixture = Fixture::with(2, 512, Metric::Dot).await;
    // About 6 MB: several entries per shard.
    let values = vec![0.25; 512];
    fixture.upsert((0..3_000).map(|id| point(id, &values)).collect()).await;
    assert_eq!(fixture.ids().await, (0..3_000).collect::<Vec<_>>());
}

#[tokio::test(flavor = "multi_thread")]
async fn past_the_deadline_a_write_is_a_wait_timeout_and_a_read_a_timeout() {
    let fixture = Fixture::with(1, 1, Metric::Dot).await;
    let past = Some(Instant::now());
    for wait in [true, false] {
        let ops = vec![upsert(vec![point(1, &[1.0])]), upsert(vec![point(2, &[1.0])])];
        let acks = fixture.service.write_batch("c", ops, WriteOptions { wait, deadline: past }).await.unwrap();
        assert_eq!(acks.iter().map(|ack| ack.status).collect::<Vec<_>>(), [WriteStatus::WaitTimeout; 2]);
    }
    assert!(fixture.ids().await.is_empty(), "proposed after the deadline");
    let result = fixture.service.scroll("c", scroll_all(), ReadOptions { deadline: past, ..READ }).await;
    assert!(matches!(result, Err(EngineError::Timeout { .. })), "{result:?}");
}
