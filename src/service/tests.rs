//! Tests of the conversions. `tests/it/released.rs` uses the released API as a program does.

use super::*;
use crate::api::status::ApiError;
use crate::cluster::{ChangeError, META_GROUP};
use crate::model::PointId;

#[test]
fn errors_of_the_parts_keep_their_released_variants_and_messages() {
    let holds = ChangeError::NodeHoldsShard { id: 2, shard: META_GROUP };
    let holds = Error::from(quiver_backup::Error::from(holds));
    assert!(matches!(holds, Error::NodeHoldsReplicas { id: 2 }), "{holds:?}");
    assert_eq!(holds.to_string(), "node 2 still holds replicas");
    assert!(matches!(ChangeError::NodeChanged { id: 2 }.into(), Error::Unavailable { .. }));
    assert!(matches!(quiver_control::Error::NoRoomToWake { why: String::new() }.into(), Error::ShardFull { .. }));

    let source = Box::new(quiver_engine::Error::WrongDim { want: 2, got: 3 });
    let in_point = Error::from(quiver_engine::Error::InPoint { id: PointId::Num(7), source });
    assert_eq!(in_point.to_string(), "point 7: expected dimension 2, got 3");
    assert!(std::error::Error::source(&in_point).is_some());
    assert_eq!(ApiError::from(in_point).text, "Wrong input: Vector dimension error: expected dim: 2, got 3 (point 7)");
}

#[tokio::test]
async fn a_task_stops_when_it_is_aborted_but_not_when_its_handle_is_dropped() {
    for aborts in [false, true] {
        let (done, has_ended) = tokio::sync::oneshot::channel();
        let outcome = quiver_runtime::task::spawn(async move {
            tokio::time::sleep(std::time::Duration::from_millis(200)).await;
            Ok(done.send(()))
        });
        let task = super::BegunTask::from(quiver_backup::BegunTask { id: Default::default(), outcome });
        if aborts {
            task.outcome.abort();
        }
        drop(task);
        assert_eq!(has_ended.await.is_err(), aborts);
    }
}
