//! Simulates tenants that are constantly offloaded, woken, forked and deleted, while nodes, the network and the bucket fail.
//!
//! The Raft groups, their founding and the `meta` state are production code. The crates that drive them need tokio, so [`requests`] and
//! [`replicas`] model their steps. The `cold` scenario in `tests/cluster` tests those crates themselves.

mod bucket;
mod cluster;
mod machine;
mod replicas;
mod requests;

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::join_all;
use parking_lot::Mutex;
use quiver_cluster::MetaCommand;
use quiver_model::CollectionName;

use self::cluster::{Cluster, Member, Tenant};
use super::executor::{ENVIRONMENT, current};
use super::scenarios::{choose, up_to};
use super::world::{NodeId, World};
use super::{LOST_ENTRY, Mutant, check_detected, check_seeds, scenarios};
use crate::runtime;

/// With this many collections, one is deleted instead of forked.
const COLLECTIONS_MAX: usize = 3;

#[derive(Clone, Copy, Debug)]
enum Action {
    Write,
    Read,
    Offload,
    ForkOrDelete,
    Clean,
    BucketOutage,
}

/// Each action begins again after at most this many milliseconds, even if the last one has not ended.
const ACTIONS: [(Action, u64); 6] = [
    (Action::Write, 300),
    (Action::Read, 150),
    (Action::Offload, 400),
    (Action::ForkOrDelete, 2_500),
    (Action::Clean, 2_000),
    (Action::BucketOutage, 20_000),
];

/// Uses the cluster until the faults end. It returns once every tenant has worked again and become cold, and no replica is left.
pub(super) async fn work(world: Arc<World>, until: Duration) {
    let cluster = Cluster::new(Arc::clone(&world));
    for id in world.hosts() {
        current().spawn_detached(ENVIRONMENT, follow_state_after_each_start(Rc::clone(&cluster), id));
    }
    join_all(ACTIONS.map(|(action, pause_ms)| repeat(&cluster, action, pause_ms, until))).await;
    // The last faults and requests end meanwhile.
    runtime::sleep(Duration::from_secs(10)).await;
    let recover = async |tenant: Tenant| {
        for action in [Action::Read, Action::Write] {
            while act(Rc::clone(&cluster), action, tenant.clone()).await.is_none() {
                runtime::sleep(up_to(300)).await;
            }
        }
    };
    join_all(Tenant::all(&cluster.latest()).into_iter().map(recover)).await;
    let has_replicas = |id| world.parts(id).is_none_or(|(_, logs, _)| logs.shards().len() > 1);
    while world.hosts().into_iter().any(has_replicas) {
        let tenants = Tenant::all(&cluster.latest()).into_iter();
        join_all(tenants.map(|tenant| act(Rc::clone(&cluster), Action::Offload, tenant))).await;
        runtime::sleep(up_to(300)).await;
    }
}

async fn follow_state_after_each_start(cluster: Rc<Cluster>, id: NodeId) {
    loop {
        cluster.run_on(id, Member::follow_state).await;
        runtime::sleep(up_to(100)).await;
    }
}

async fn repeat(cluster: &Rc<Cluster>, action: Action, pause_ms: u64, until: Duration) {
    loop {
        let pause = up_to(pause_ms);
        if current().now() + pause > until {
            return;
        }
        runtime::sleep(pause).await;
        if let Some(tenant) = current().draw(|random| random.choice(Tenant::all(&cluster.latest()))) {
            current().spawn_detached(ENVIRONMENT, act(Rc::clone(cluster), action, tenant).map(drop));
        }
    }
}

/// Sends a request to a random node, and checks its response.
async fn act(cluster: Rc<Cluster>, action: Action, tenant: Tenant) -> Option<()> {
    let (node, history, number) = (choose(&cluster.world.hosts())?, cluster.history(&tenant), current().number());
    let seen = history.lock().begin();
    current().log(|| format!("request {number} to node {node}: {action:?} {tenant:?}"));
    let event = match action {
        Action::Write => {
            let place = cluster.request(node, async move |member| member.write(&tenant, number).await).await?;
            history.lock().acknowledged(number, place, seen);
            "write"
        }
        Action::Read => {
            let length = cluster.request(node, async move |member| member.read(&tenant).await).await?;
            history.lock().read(node, length, seen);
            "read"
        }
        Action::Offload => {
            cluster.request(node, async move |member| member.offload(tenant).await).await?;
            "offload"
        }
        Action::ForkOrDelete if cluster.latest().collections().count() < COLLECTIONS_MAX => {
            let name = CollectionName::new(&format!("fork-{number}")).unwrap();
            for (source, fork) in Tenant::all_in(&tenant.collection).zip(Tenant::all_in(name.as_str())) {
                let inherited = cluster.history(&source).lock().fork();
                cluster.histories.lock().insert(fork, Arc::new(Mutex::new(inherited)));
            }
            cluster.request(node, async move |member| member.fork(tenant.collection, name).await).await?;
            "fork"
        }
        Action::ForkOrDelete => {
            let command = MetaCommand::DeleteCollection { name: tenant.collection, created_index: None };
            let delete = async move |member: Member| {
                member.change(Box::new(move |state, index| state.apply(index, command.clone()))).await
            };
            cluster.request(node, delete).await?;
            "deletion"
        }
        Action::Clean => {
            cluster.request(node, async move |member| member.clean().await).await?;
            "cleaning"
        }
        Action::BucketOutage => {
            *cluster.bucket.down_until.lock() = current().now() + up_to(4_000);
            "bucket outage"
        }
    };
    current().log(|| format!("request {number} has succeeded"));
    cluster.count(event);
    Some(())
}

#[test]
fn every_seed_ends_well_with_cold_shards() {
    let (count, sum) = check_seeds(&scenarios::COLD_SHARDS, 6);
    let frequent = ["write", "read", "offload", "image loaded"].map(|event| (event, 10 * count));
    let rare =
        ["fork", "deletion", "cleaning", "bucket outage", "image reused", "write met a fence", "read met a fence"];
    for (event, least) in frequent.into_iter().chain(rare.map(|event| (event, count))) {
        assert!(count < 6 || sum.events.get(event) >= Some(&least), "{event}: {:?}", sum.events);
    }
}

#[test]
fn an_offload_without_a_fence_is_detected() {
    check_detected(Mutant::SkipsFence, &LOST_ENTRY);
}

#[test]
fn a_read_of_a_shard_that_has_been_offloaded_is_detected() {
    check_detected(Mutant::TrustsFencedShard, &["had been seen before"]);
}

#[test]
fn a_fork_from_an_outdated_image_is_detected() {
    check_detected(Mutant::ForksFromOrigin, &LOST_ENTRY);
}

#[test]
fn the_deletion_of_a_needed_image_is_detected() {
    check_detected(Mutant::CleansUsedImages, &["is in use, but was deleted"]);
    check_detected(Mutant::CleansNewImages, &["is in use, but was deleted"]);
}
