//! Tests of query plans.

use std::time::{Duration, Instant};

use quiver_core::index::{Reason, Strategy};
use quiver_engine::explain::PartPlan;
use quiver_model::Metric;

use super::{Fixture, READ, WAIT, near, point, upsert};
use crate::{CallTrace, EngineError, ReadOptions, with_trace};

#[tokio::test(flavor = "multi_thread")]
async fn a_call_is_told_in_stages_and_shards() {
    for shard_count in [1, 3] {
        let fixture = Fixture::with(shard_count, 2, Metric::Dot).await;
        let points = (1..=9).map(|id| point(id, &[1.0, id as f32])).collect();
        let (_, written) = with_trace(fixture.upsert(points)).await;
        let [write] = written.plan.stages.as_slice() else { panic!("{written:?}") };
        assert_eq!((write.what, write.outline.limit), ("changing points", Some(9)));

        let began = Instant::now();
        let (found, read) = with_trace(fixture.query(near(&[1.0, 1.0]))).await;
        assert_eq!((found.len(), read.collection_name()), (9, Some("c")));
        let [search] = read.plan.stages.as_slice() else { panic!("{read:?}") };
        assert_eq!((search.outline.rank_by, search.outline.limit), (Some("nearest"), Some(10)));
        let shards: Vec<u64> = search.shards.iter().map(|answer| answer.shard).collect();
        assert_eq!(shards, (0..u64::from(shard_count)).collect::<Vec<_>>());
        let mut compared = 0;
        for answer in &search.shards {
            let PartPlan { took, plan } = answer.how.as_deref().unwrap();
            assert_eq!(answer.node, fixture.service.node_id());
            assert_eq!(plan.cost.steps.iter().collect::<Vec<_>>(), [(Strategy::Scan, Reason::Few)]);
            assert!(*took <= search.took, "{search:?}");
            assert!(began + search.began_after + *took <= answer.answered, "{search:?}");
            compared += plan.cost.distances;
        }
        assert_eq!(compared, 9);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn what_times_out_or_is_given_up_is_told_too() {
    const SOON: Duration = Duration::from_secs(1);
    let fixture = Fixture::with(1, 2, Metric::Dot).await;
    let count = async || {
        let options = ReadOptions { deadline: Some(Instant::now() + SOON), ..READ };
        with_trace(fixture.service.count("c", None, options)).await
    };
    let check = |trace: CallTrace, what: &str| {
        let [stage] = trace.plan.stages.as_slice() else { panic!("{trace:?}") };
        assert!(stage.what == what && stage.took >= SOON / 2 && stage.shards.is_empty(), "{stage:?}");
    };
    let stalled = fixture.service.stall_searches(2);
    let (counted, trace) = count().await;
    assert!(matches!(counted, Err(EngineError::Timeout { .. })), "{counted:?}");
    check(trace, "count");
    drop(stalled);

    let _stalled = fixture.service.stall_changes("c");
    let write = fixture.service.write("c", upsert(vec![point(1, &[1.0, 1.0])]), WAIT);
    let (written, trace) = with_trace(tokio::time::timeout(SOON, write)).await;
    assert!(written.is_err(), "{written:?}");
    check(trace, "changing points");
}
