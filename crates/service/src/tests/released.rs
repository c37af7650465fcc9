//! Tests of the released error and of the deprecated `Service::engine`.

use quiver_cluster::ChangeError;

use super::*;

#[test]
fn errors_of_the_parts_keep_their_released_variants_and_messages() {
    let holds = ChangeError::NodeHoldsShard { id: 2, shard: META_GROUP };
    let holds = Error::from(quiver_backup::Error::from(holds));
    assert!(matches!(holds, Error::NodeHoldsReplicas { id: 2 }), "{holds:?}");
    assert_eq!(holds.to_string(), "node 2 still holds replicas");
    assert!(matches!(ChangeError::NodeChanged { id: 2 }.into(), Error::Unavailable { .. }));

    let source = Box::new(quiver_engine::Error::WrongDim { want: 2, got: 3 });
    let in_point = Error::from(quiver_engine::Error::InPoint { id: PointId::Num(7), source });
    assert_eq!(in_point.to_string(), "point 7: expected dimension 2, got 3");
    assert!(std::error::Error::source(&in_point).is_some());
}

#[tokio::test(flavor = "multi_thread")]
#[allow(deprecated)]
async fn the_deprecated_engine_retries_reads_and_returns_released_errors() {
    let fixture = Fixture::with(1, 1, Metric::Dot).await;
    let engine = fixture.service.engine();
    assert_eq!(engine.control.node_id, engine.node_id());
    assert!(matches!(engine.collection("none"), Err(Error::CollectionNotFound { .. })));
    let first = Cell::new(Some(Error::FieldBuilding { key: "n".parse().unwrap() }));
    let attempt = |_| std::future::ready(Err::<(), _>(first.take().unwrap_or(Error::NoArchive)));
    assert!(matches!(engine.read("c", READ, attempt).await, Err(Error::NoArchive)));
    let route = engine.read("c", READ, |route| async move { route.read_by(None) }).await.unwrap();
    assert!(route.only_local().is_some());
    assert!(matches!(
        engine.pool().run("a job", None, |_| Err::<(), _>(Error::NoArchive)).await,
        Err(Error::NoArchive)
    ));
}

#[tokio::test]
async fn a_task_stops_when_it_is_aborted_but_not_when_its_handle_is_dropped() {
    for aborts in [false, true] {
        let (done, has_ended) = tokio::sync::oneshot::channel();
        let outcome = quiver_runtime::task::spawn(async move {
            tokio::time::sleep(std::time::Duration::from_millis(200)).await;
            Ok(done.send(()))
        });
        let task = crate::BegunTask::from(quiver_backup::BegunTask { id: Default::default(), outcome });
        if aborts {
            task.outcome.abort();
        }
        drop(task);
        assert_eq!(has_ended.await.is_err(), aborts);
    }
}
