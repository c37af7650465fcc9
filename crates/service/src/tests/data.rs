//! Tests of cluster nodes that have damaged data, or lost them, over loopback.

use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use quiver_model::{CollectionConfig, Metric, Point, PointId};
use quiver_storage::StorageError;
use serde_json::json;

use super::cluster::{Member, cluster_settings, open, shut_down, three, until_replicated};
use super::{Fixture, READ, WAIT, config, name_of, payload, point, upsert};
use crate::{EngineError, OpenError, ReplicaState, ScrubSettings, Service, ServiceSettings, ShardLayout};

/// Three nodes with a collection of `shard_count` shards, each with `factor` replicas, and thirty points.
async fn filled(shard_count: u32, factor: u32) -> Vec<Member> {
    let members = three().await;
    fill(&members, shard_count, factor).await;
    members
}

/// Two nodes with the same. The second one can be replaced.
async fn filled_pair(shard_count: u32, factor: u32) -> Vec<Member> {
    let first = Member::start(None).await;
    let second = Member::start(Some(&first.address)).await;
    let members = vec![first, second];
    fill(&members, shard_count, factor).await;
    members
}

async fn fill(members: &[Member], shard_count: u32, factor: u32) {
    let layout = CollectionConfig { replication_factor: factor, ..config(shard_count, &[("", 2, Metric::Dot)]) };
    members[0].service.create_collection(name_of("c"), layout, None).await.unwrap();
    for id in 0..30 {
        members[id as usize % members.len()].upsert(id).await;
    }
}

/// Stops a node. Returns its folder, its address and its number.
async fn stop(member: Member) -> (tempfile::TempDir, String, u64) {
    let Member { service, folder, address } = member;
    let number = service.node_id();
    service.shutdown().await.unwrap();
    (folder, address, number)
}

/// Changes a byte in the middle of a database's last file with this suffix.
fn flip(folder: &Path, database: &str, suffix: &str) {
    let found = std::fs::read_dir(folder.join(database).join("db")).unwrap().map(|entry| entry.unwrap().path());
    let path = found.filter(|path| path.to_str().unwrap().ends_with(suffix)).max().unwrap();
    let mut bytes = std::fs::read(&path).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 0x10;
    std::fs::write(path, bytes).unwrap();
}

/// Reads everything again and again, without a rest.
fn scrub(member: &Member) {
    member.service.start_scrubbing(ScrubSettings { interval: Duration::from_secs(1), bytes_per_s: 1 << 40 });
}

/// The damage for which a node ends.
async fn damage(member: &Member) -> String {
    let reason = tokio::time::timeout(Duration::from_secs(30), member.service.wait_for_failure()).await.unwrap();
    assert!(matches!(reason, OpenError::Storage(StorageError::Damaged { .. })), "{reason}");
    reason.to_string()
}

fn set_aside(folder: &Path) -> Vec<PathBuf> {
    let names = std::fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
    names.filter(|path| path.file_name().unwrap().to_str().unwrap().starts_with("damaged-")).collect()
}

/// The reason that a node gives for waiting, while it does not start.
async fn waits(folder: &tempfile::TempDir, address: &str, bootstrap: &str) -> String {
    let cluster = cluster_settings(Some(address), Some(bootstrap)).await;
    let mut waits_for = cluster.waits_for.subscribe();
    let opening = tokio::spawn(Service::open_in_cluster(ServiceSettings::small(folder.path()), cluster));
    let said = waits_for.wait_for(|text| text.contains("damaged")).await.unwrap().clone();
    tokio::time::sleep(Duration::from_secs(2)).await;
    assert!(!opening.is_finished());
    opening.abort();
    let _ = opening.await;
    assert!(set_aside(folder.path()).is_empty());
    assert!(folder.path().join("raftdb/db/CURRENT").exists());
    said
}

/// Until three nodes have a vote in the `meta` group, and `lost` has none.
async fn until_three_vote(member: &Member, lost: u64) {
    let until = Instant::now() + Duration::from_secs(30);
    loop {
        let voters = member.service.fields().meta_group.members().voters;
        if voters.len() == 3 && !voters.contains_key(&lost) {
            return;
        }
        assert!(Instant::now() < until, "{voters:?}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Until both nodes of a pair with two shards know that they have a vote in every group. A leader knows it of the other one first.
async fn until_each_can_go_on_alone(pair: &[Member]) {
    let until = Instant::now() + Duration::from_secs(30);
    for (one, other) in [(0, 1), (1, 0)] {
        let groups = || pair[one].service.parts.control.shards_without(pair[other].service.node_id());
        while groups().len() < 3 {
            assert!(Instant::now() < until, "only with {:?}", groups());
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }
}

/// Until each shard has two replicas that count, and no others.
async fn until_in_pairs(member: &Member) {
    member.service.parts.control.sync_meta().await.unwrap();
    let until = Instant::now() + Duration::from_secs(60);
    let is_pair = |shard: &ShardLayout| {
        shard.replicas.len() == 2 && shard.replicas.iter().all(|replica| replica.state == ReplicaState::Active)
    };
    loop {
        let shards = member.service.shard_layouts("c").await;
        if shards.as_ref().is_ok_and(|shards| shards.iter().all(is_pair)) {
            return;
        }
        assert!(Instant::now() < until, "{shards:?}");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// Starts a stopped node with damaged data. It joins `members` as a new one, and gets everything from them.
async fn rejoin(members: &mut Vec<Member>, (folder, address, number): (tempfile::TempDir, String, u64)) {
    // It remembers the others.
    let bootstrap = (!folder.path().join("nodes").exists()).then_some(members[0].address.as_str());
    let (service, address) = open(&folder, Some(&address), bootstrap).await;
    assert_ne!(service.node_id(), number);
    members.push(Member { service, folder, address });
    until_replicated(members).await;
    let back = &members[members.len() - 1];
    assert_eq!(back.count().await, 30);
    let until = Instant::now() + Duration::from_secs(30);
    while !set_aside(back.folder.path()).is_empty() {
        assert!(Instant::now() < until, "the data that were set aside are still there");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    assert!(!back.folder.path().join("damaged").exists());
    let state = members[0].service.parts.control.state();
    assert!(!state.layout().nodes().contains_key(&number), "the old node is removed");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_with_damaged_data_rejoins_as_a_new_one_and_recovers_everything() {
    let mut members = filled(2, 3).await;
    for turn in 0..3 {
        until_replicated(&members).await;
        let stopped = stop(members.remove(0)).await;
        let folder = stopped.0.path();
        match turn {
            0 => flip(folder, "raftdb", ".log"),
            1 => std::fs::remove_file(folder.join("kvdb/db/CURRENT")).unwrap(),
            // As a node that found damage while it ran.
            _ => std::fs::write(folder.join("damaged"), "a block does not match its checksum").unwrap(),
        }
        rejoin(&mut members, stopped).await;
    }
    shut_down(&members).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_node_of_two_is_replaced_by_the_other_one_alone() {
    let mut members = filled_pair(2, 2).await;
    until_each_can_go_on_alone(&members).await;
    // It is found while the node runs.
    let second = members.remove(1);
    second.service.parts.control.storage().report_corruption("a test".to_owned());
    assert!(damage(&second).await.contains("a test"));
    let stopped = stop(second).await;
    rejoin(&mut members, stopped).await;
    // And when the other one starts.
    until_each_can_go_on_alone(&members).await;
    let stopped = stop(members.remove(0)).await;
    flip(stopped.0.path(), "raftdb", ".log");
    rejoin(&mut members, stopped).await;
    // And when an operator says that everything is lost.
    until_each_can_go_on_alone(&members).await;
    let (_, address, number) = stop(members.remove(0)).await;
    let empty = tempfile::tempdir().unwrap();
    std::fs::write(empty.path().join("damaged"), "the disk was lost").unwrap();
    rejoin(&mut members, (empty, address, number)).await;
    members[0].upsert(30).await;
    assert!(members[1].has(30).await);
    shut_down(&members).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn pairs_of_replicas_go_on_without_a_lost_node() {
    let mut members = filled(3, 2).await;
    until_three_vote(&members[0], 0).await;
    until_in_pairs(&members[0]).await;
    // An empty node comes to its address.
    let (_, address, number) = stop(members.remove(0)).await;
    let folder = tempfile::tempdir().unwrap();
    let (service, address) = open(&folder, Some(&address), Some(&members[0].address)).await;
    assert_ne!(service.node_id(), number);
    members.push(Member { service, folder, address });
    until_three_vote(&members[0], number).await;
    until_in_pairs(&members[0]).await;
    assert_eq!(members[2].count().await, 30);
    // An operator gives it up.
    let (_, _, number) = stop(members.remove(0)).await;
    members[0].service.remove_node(number, true, None).await.unwrap();
    until_in_pairs(&members[0]).await;
    members[0].upsert(30).await;
    assert_eq!(members[1].count().await, 31);
    shut_down(&members).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_whose_disk_was_not_mounted_comes_back_with_its_data() {
    let mut members = filled(1, 1).await;
    until_three_vote(&members[0], 0).await;
    let runs_shard = |member: &Member| !member.service.fields().shards.table().running.is_empty();
    let (folder, address, number) = stop(members.remove(members.iter().position(runs_shard).unwrap())).await;
    let empty = tempfile::tempdir().unwrap();
    let (service, _) = open(&empty, Some(&address), Some(&members[0].address)).await;
    until_three_vote(&members[0], number).await;
    service.shutdown().await.unwrap();
    drop(service);
    let (service, address) = open(&folder, Some(&address), None).await;
    assert_eq!(service.node_id(), number);
    members.push(Member { service, folder, address });
    let until = Instant::now() + Duration::from_secs(60);
    while members[0].service.count("c", None, READ).await.ok() != Some(30) {
        assert!(Instant::now() < until, "its points are still missing");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    shut_down(&members).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn one_of_two_nodes_goes_on_alone_once_an_operator_gives_up_the_other_one() {
    let mut members = filled_pair(2, 2).await;
    until_replicated(&members).await;
    let (_, address, number) = stop(members.remove(1)).await;
    let folder = tempfile::tempdir().unwrap();
    let cluster = cluster_settings(Some(&address), Some(&members[0].address)).await;
    let mut waits_for = cluster.waits_for.subscribe();
    let opening = tokio::spawn(Service::open_in_cluster(ServiceSettings::small(folder.path()), cluster));
    let said = waits_for.wait_for(|text| text.contains("--force")).await.unwrap().clone();
    assert!(said.contains(&format!("quiver cluster remove {number} --force")), "{said}");
    assert!(!opening.is_finished());
    members[0].service.remove_node(number, true, None).await.unwrap();
    let service = opening.await.unwrap().unwrap();
    members.push(Member { service, folder, address });
    until_replicated(&members).await;
    members[0].upsert(30).await;
    assert_eq!(members[1].count().await, 31);
    shut_down(&members).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn two_damaged_nodes_of_two_keep_their_data() {
    let mut members = filled_pair(1, 2).await;
    until_replicated(&members).await;
    let (second, second_address, _) = stop(members.remove(1)).await;
    flip(second.path(), "raftdb", ".log");
    // One runs.
    members[0].service.parts.control.storage().report_corruption("a test".to_owned());
    let said = waits(&second, &second_address, &members[0].address).await;
    assert!(said.contains("no leader"), "{said}");
    let (first, first_address, _) = stop(members.remove(0)).await;
    flip(first.path(), "raftdb", ".log");
    // Both start.
    let (one, other) =
        (waits(&first, &first_address, &second_address), waits(&second, &second_address, &first_address));
    futures::future::join(one, other).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_whose_log_cannot_be_synced_reports_a_fatal_error() {
    let fixture = Fixture::with(2, 2, Metric::Dot).await;
    let broken = fixture.service.wait_for_failure();
    let mut broken = std::pin::pin!(broken);
    assert!(tokio::time::timeout(Duration::from_millis(1_500), &mut broken).await.is_err(), "all is well");
    fixture.service.fields().node.fail_next_sync();
    let written = fixture.service.write("c", upsert(vec![point(1, &[1.0, 1.0])]), WAIT).await;
    assert!(matches!(written, Err(EngineError::OutcomeUnknown { .. })), "{written:?}");
    let reason = tokio::time::timeout(Duration::from_secs(10), broken).await.unwrap();
    assert!(matches!(reason, OpenError::Storage(StorageError::Failed { .. })), "{reason}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_is_alone_mends_damaged_payloads_when_it_starts() {
    let fixture = Fixture::with(1, 2, Metric::Dot).await;
    let long = |id: u64| {
        let numbers: Vec<u64> = (0..2_000).map(|at| (id * 7_919 + at * 104_729) % 99_991).collect();
        Point { payload: payload(json!({ "numbers": numbers })), ..point(id, &[1.0, 1.0]) }
    };
    fixture.upsert((0..30).map(long).collect()).await;
    let Fixture { service, folder } = fixture;
    service.shutdown().await.unwrap();
    drop(service);
    // The table with the payloads.
    let tables = std::fs::read_dir(folder.path().join("kvdb/db")).unwrap().map(|entry| entry.unwrap().path());
    let tables = tables.filter(|path| path.extension().is_some_and(|extension| extension == "sst"));
    let longest = tables.max_by_key(|path| path.metadata().unwrap().len()).unwrap();
    let mut bytes = std::fs::read(&longest).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 0x10;
    std::fs::write(longest, bytes).unwrap();
    // As scrubbing leaves it.
    let marker = folder.path().join("kvdb/damaged");
    std::fs::write(&marker, "").unwrap();

    let service = Service::open(ServiceSettings::small(folder.path())).await.unwrap();
    let mut fixture = Fixture { service, folder };
    let ids: Vec<u64> = (0..30).collect();
    for is_marked in [true, false] {
        let records = fixture.records(&ids).await;
        assert!(records.iter().zip(&ids).all(|(record, id)| record.payload == Some(long(*id).payload.into())));
        assert_eq!((records.len(), marker.exists()), (30, is_marked));
        fixture = fixture.reopen().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_with_the_only_replica_of_a_shard_keeps_its_damaged_data() {
    let mut members = filled(3, 1).await;
    let (folder, address, _) = stop(members.remove(2)).await;
    flip(folder.path(), "raftdb", ".log");
    let said = waits(&folder, &address, &members[0].address).await;
    assert!(said.contains("only replica") && said.contains("\"c\""), "{said}");
    shut_down(&members).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_damaged_at_the_same_time_keep_their_data() {
    let mut members = filled(1, 3).await;
    until_replicated(&members).await;
    let left = members.remove(0);
    let mut damaged = Vec::new();
    for member in members {
        let (folder, address, _) = stop(member).await;
        flip(folder.path(), "raftdb", ".log");
        damaged.push((folder, address));
    }
    let starts = damaged.iter().map(|(folder, address)| waits(folder, address, &left.address));
    for said in futures::future::join_all(starts).await {
        assert!(said.contains("no leader"), "{said}");
    }
    left.service.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn scrubbing_finds_replicas_that_differ_and_damage_on_the_disk() {
    let members = filled(2, 3).await;
    until_replicated(&members).await;
    let [damaged, odd, _] = &members[..] else { panic!("there are three") };
    assert_eq!(odd.count().await, 30);
    let points = &odd.service.fields().points;
    let mut stores = points.shards().unwrap().into_iter().map(|shard| points.shard(shard));
    let store = stores.find(|store| store.head(&PointId::Num(7)).unwrap().is_some()).unwrap();
    let mut batch = store.batch();
    batch.put_payload(&PointId::Num(7), &payload(json!({ "is": "wrong" })));
    store.commit(batch).unwrap();
    members.iter().for_each(scrub);
    let found = damage(odd).await;
    assert!(found.contains("majority") && found.contains(": 7"), "{found}");

    let points = &damaged.service.fields().points;
    assert!(points.faults().damage().is_none());
    points.flush().unwrap();
    for file in std::fs::read_dir(damaged.folder.path().join("kvdb/db")).unwrap() {
        let path = file.unwrap().path();
        if path.extension().is_some_and(|extension| extension == "sst") {
            let byte = std::fs::read(&path).unwrap()[20] ^ 0x10;
            std::fs::File::options().write(true).open(path).unwrap().write_all_at(&[byte], 20).unwrap();
        }
    }
    let found = damage(damaged).await;
    assert!(found.contains(".sst"), "{found}");
    for member in &members {
        // Damaged nodes cannot write everything that they should.
        let _ = member.service.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_node_goes_on_while_the_others_need_it() {
    let mut members = filled(1, 3).await;
    until_replicated(&members).await;
    let (folder, address, _) = stop(members.remove(2)).await;
    members[0].service.parts.control.storage().report_corruption("a test".to_owned());
    let damaged = members[0].service.clone();
    let mut failure = std::pin::pin!(damaged.wait_for_failure());
    assert!(tokio::time::timeout(Duration::from_secs(9), &mut failure).await.is_err());
    assert_eq!(members[1].count().await, 30);
    let (service, address) = open(&folder, Some(&address), Some(&members[1].address)).await;
    members.push(Member { service, folder, address });
    let reason = tokio::time::timeout(Duration::from_secs(20), failure).await.unwrap();
    assert!(reason.to_string().contains("a test"), "{reason}");
    shut_down(&members).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn one_of_two_replicas_moves_before_its_damaged_node_ends() {
    let members = filled(1, 2).await;
    let runs_shard = |member: &&Member| !member.service.fields().shards.table().running.is_empty();
    let damaged = members.iter().find(runs_shard).unwrap();
    damaged.service.parts.control.storage().report_corruption("a test".to_owned());
    assert!(damage(damaged).await.contains("a test"));
    let id = damaged.service.node_id();
    for member in members.iter().filter(|member| member.service.node_id() != id) {
        member.service.parts.control.sync_meta().await.unwrap();
        assert!(member.service.parts.control.state().layout().placement().values().all(|nodes| !nodes.contains(&id)));
        assert_eq!(member.count().await, 30);
    }
    shut_down(&members).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_that_damage_has_stopped_does_not_keep_the_other_one_of_two_from_writing() {
    let mut members = filled(1, 2).await;
    let runs_shard = |member: &Member| !member.service.fields().shards.table().running.is_empty();
    let damaged = members.remove(members.iter().position(runs_shard).unwrap());
    let control = damaged.service.fields();
    let shard = *control.shards.table().running.keys().next().unwrap();
    // As if it had met the damage while it applied a write.
    control.storage().report_corruption("a test".to_owned());
    control.node.stop_group(shard).await;
    drop(control);
    // There is a third node, but the replica cannot move there.
    assert!(damage(&damaged).await.contains("a test"));
    let (folder, address, _) = stop(damaged).await;
    let (service, address) = open(&folder, Some(&address), Some(&members[0].address)).await;
    members.push(Member { service, folder, address });
    members[0].upsert(30).await;
    assert_eq!(members[1].count().await, 31);
    shut_down(&members).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restart_in_the_same_process_waits_until_the_databases_are_closed() {
    let folder = tempfile::tempdir().unwrap();
    let settings = ServiceSettings::small(folder.path());
    let (lock, logs, points) = quiver_control::open_databases(&settings.node, None).await.unwrap();
    drop(lock);
    let mut opening = std::pin::pin!(Service::open(settings));
    assert!(tokio::time::timeout(Duration::from_millis(300), &mut opening).await.is_err());
    drop((logs, points));
    opening.await.unwrap().shutdown().await.unwrap();
}
