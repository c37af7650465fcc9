//! Tests searches at a node that has no replica of the shard.

use std::sync::Arc;
use std::time::Duration;

use quiver_model::query::QueryRequest;
use quiver_model::{CollectionConfig, Metric, PayloadSelector, Point, PointId};
use serde_json::json;

use super::cluster::{Member, shut_down, three};
use super::{READ, WAIT, config, name_of, near, payload, point, upsert};
use crate::{Caller, CollectionMode, CollectionRights, Need, Rights, Tenant, with_trace};

/// Three nodes with one shard. The first node has no replica, and the last one has one.
async fn cluster(replication_factor: u32) -> Vec<Member> {
    let mut members = three().await;
    let config = CollectionConfig { replication_factor, ..config(1, &[("", 2, Metric::Dot)]) };
    members[0].service.create_collection(name_of("c"), config, None).await.unwrap();
    let points =
        (0..100).map(|id| Point { payload: payload(json!({"n": id, "t": id % 2})), ..point(id, &[id as f32, 0.0]) });
    members[0].service.write("c", upsert(points.collect()), WAIT).await.unwrap();
    let shard = members[0].service.engine.route("c").await.unwrap().shards[0].id();
    let state = members[0].service.parts.control.state();
    members.sort_by_key(|member| state.layout().keeps(shard, member.service.node_id()));
    members
}

#[tokio::test(flavor = "multi_thread")]
async fn a_page_of_payloads_comes_with_the_hits() {
    let members = cluster(1).await;
    let with_payload = PayloadSelector::Include(vec!["n".parse().unwrap()]);
    let request = QueryRequest { with_payload, ..near(&[1.0, 0.0]) };
    for (offset, round_trips) in [(0, 1), (5, 1), (80, 2)] {
        let request = QueryRequest { offset, ..request.clone() };
        let (found, trace) = with_trace(members[0].service.query("c", request.clone(), READ)).await;
        assert_eq!(found.unwrap(), members[2].service.query("c", request, READ).await.unwrap());
        assert_eq!(trace.plan.stages.iter().filter(|stage| !stage.shards.is_empty()).count(), round_trips);
    }
    let tenant = Some(Arc::new(Tenant::new(vec![("t".parse().unwrap(), json!(0))]).unwrap()));
    let rights = CollectionRights { collection: "c".to_owned(), mode: CollectionMode::ReadWrite, tenant };
    let caller = Caller::new(Rights::Collections([rights].into()), Need::ReadPoints, None).unwrap();
    let found = members[0].service.for_caller(caller).await.unwrap().query("c", request, READ).await.unwrap();
    assert_eq!(
        (found.len(), &found[0].id, &found[0].payload),
        (10, &PointId::Num(98), &Some(payload(json!({"n": 98})).into()))
    );
    shut_down(&members).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_replica_with_fewer_reads_in_flight_is_asked_first() {
    let members = cluster(2).await;
    let (engine, control) = (&members[0].service.engine, &members[0].service.parts.control);
    let route = engine.route("c").await.unwrap();
    let (shard, busy) = (route.shards[0].id(), members[2].service.node_id());
    let first_choices = || [(); 50].map(|()| control.remote(&route.collection, shard).unwrap().replicas[0].id);
    assert!(first_choices().contains(&busy));

    // The node cannot answer before it has reached this state.
    let request = quiver_control::encode(&quiver_control::PeerRequest::CatchUp { meta_index: u64::MAX });
    let peer = quiver_raft::Peer { id: busy, address: String::new() };
    let mut read = Box::pin(control.clients().unwrap().read(&peer, request, Duration::from_secs(60)));
    assert!(futures::poll!(&mut read).is_pending());
    assert!(!first_choices().contains(&busy));
    drop(read);
    shut_down(&members).await;
}
