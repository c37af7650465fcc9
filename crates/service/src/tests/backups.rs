//! Tests of backups in a folder.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use quiver_backup::backups::{
    Backup, BackupPlace, BackupSchedule, BackupScheduleDiff, BackupSettings, Existing, Restore,
};
use quiver_backup::snapshots::CollectionHeader;
use quiver_control::own_time;
use quiver_model::collection::{
    AliasAction, CollectionConfig, NewVector, ShardKey, ShardKeySelector, ShardingMethod, VectorParams,
};
use quiver_model::datetime::Timestamp;
use quiver_model::query::ScrollRequest;
use quiver_model::{
    Condition, Filter, Metric, PayloadSelector, Point, PointId, PointOp, PointSelector, Record, Vector, VectorSelector,
};
use serde_json::json;
use tokio::runtime::Handle;

use super::cluster::{Member, cluster_settings, shut_down, until_replicated};
use super::snapshots::local_graph;
use super::{READ, WAIT, by_ids, config, copy, name_of, payload, point, scroll_all, upsert};
use crate::{
    BackupError, BegunTask, ChangeError, EngineError, NewShardKey, Scope, Service, ServiceSettings, ShardCount,
};

/// Settings of a node in this folder, with an archive in another one.
pub(super) fn archived_in(folder: &Path, archive: &Path) -> ServiceSettings {
    let place = BackupPlace::Folder(archive.to_owned());
    let schedule = BackupSchedule { every_hours: 0, keep: 10, history_days: 1 };
    let backups = Some(BackupSettings {
        place,
        interval: Duration::from_secs(3_600),
        schedule,
        prefix: String::new(),
        previous: None,
    });
    ServiceSettings { backups, ..ServiceSettings::small(folder) }
}

pub(super) async fn done<T>(task: Result<BegunTask<T>, BackupError>) -> Result<T, BackupError> {
    task?.outcome.await.unwrap()
}

pub(super) fn to(at: Option<Timestamp>, name: &str) -> Restore {
    let name = Some(name_of(name));
    Restore { collection: "c".to_owned(), to: at, name, existing: Existing::Replaced, cluster: None }
}

pub(super) async fn contents(service: &Service, name: &str) -> Vec<Record> {
    let with_vectors = VectorSelector::All;
    let request = ScrollRequest { with_payload: PayloadSelector::All, with_vectors, ..scroll_all() };
    service.scroll(name, request, READ).await.unwrap().points
}

/// The present moment and what the collection has. The next write comes later.
pub(super) async fn moment(service: &Service) -> (Timestamp, Vec<Record>) {
    let at = own_time();
    tokio::time::sleep(Duration::from_millis(2)).await;
    (at, contents(service, "c").await)
}

pub(super) fn points(ids: std::ops::Range<u64>, x: f32) -> Vec<Point> {
    ids.map(|id| point(id, &[x, id as f32])).collect()
}

pub(super) async fn filled(settings: ServiceSettings) -> Service {
    let service = Service::open(settings).await.unwrap();
    service.create_collection(name_of("c"), config(2, &[("", 2, Metric::Dot)]), None).await.unwrap();
    service.write("c", upsert(points(0..5, 1.0)), WAIT).await.unwrap();
    service
}

/// A node of a cluster.
async fn member(archive: &Path, bootstrap: Option<&str>) -> Member {
    let (folder, cluster) = (tempfile::tempdir().unwrap(), cluster_settings(None, bootstrap).await);
    let address = cluster.address.clone();
    let service = Service::open_in_cluster(archived_in(folder.path(), archive), cluster).await.unwrap();
    Member { service, folder, address }
}

pub(super) async fn three_members(archive: &Path) -> Vec<Member> {
    let first = member(archive, None).await;
    let (second, third) = (member(archive, Some(&first.address)).await, member(archive, Some(&first.address)).await);
    vec![first, second, third]
}

pub(super) fn files(folder: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path());
    entries.flat_map(|path| if path.is_dir() { files(&path) } else { vec![path] }).collect()
}

/// The owner's token is left out, because it can be replaced at any time.
fn size(folder: &Path) -> u64 {
    files(folder)
        .iter()
        .filter(|path| !path.to_string_lossy().contains("/owner"))
        .map(|path| path.metadata().unwrap().len())
        .sum()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_collection_is_restored_as_it_was_at_any_moment() {
    let (folder, archive) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let service = Service::open(archived_in(folder.path(), archive.path())).await.unwrap();
    service.create_collection(name_of("c"), config(2, &[("", 2, Metric::Dot)]), None).await.unwrap();
    let odd =
        Filter { must: vec![Condition::HasId((1..40).step_by(2).map(PointId::Num).collect())], ..Filter::default() };
    let by_filter = || PointSelector::Filter(odd.clone());
    let changes = [
        upsert(points(0..40, 1.0)),
        PointOp::SetPayload { select: by_filter(), payload: payload(json!({"odd": true})), key: None },
        upsert(points(10..50, 2.0)),
        PointOp::DeleteVectors { select: by_ids(&[3, 4]), names: vec![String::new()] },
        PointOp::Delete { select: by_filter() },
    ];
    let mut moments = vec![moment(&service).await];
    for change in changes {
        service.write("c", change, WAIT).await.unwrap();
        moments.push(moment(&service).await);
    }
    service.start_resharding("c", None, ShardCount::To(3), None).await.unwrap();
    service.finish_resharding("c", None).await.unwrap();
    moments.push(moment(&service).await);
    service.write("c", upsert(points(90..99, 3.0)), WAIT).await.unwrap();
    moments.push(moment(&service).await);
    // The wrong one.
    assert!(service.delete_collection("c", None).await.unwrap());
    for (at, wanted) in moments.iter().rev() {
        done(service.restore(to(Some(*at), "copy"))).await.unwrap();
        assert_eq!(contents(&service, "copy").await, *wanted, "{at:?}");
    }
    let missing = done(service.restore(to(None, "copy"))).await;
    assert!(matches!(missing, Err(BackupError::NotThere { until: Some(_), .. })), "{missing:?}");
    let (last, wanted) = moments.last().unwrap();
    done(service.restore(to(Some(*last), "c"))).await.unwrap();
    assert_eq!(contents(&service, "c").await, *wanted);
    let taken = Restore { existing: Existing::Kept, ..to(Some(*last), "c") };
    assert!(matches!(done(service.restore(taken)).await, Err(BackupError::RestoredExists { .. })));
    service.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn points_that_are_missing_are_put_back_and_no_others_change() {
    let (folder, archive) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let service = Service::open(archived_in(folder.path(), archive.path())).await.unwrap();
    service.create_collection(name_of("c"), config(2, &[("", 2, Metric::Cosine)]), None).await.unwrap();
    service.write("c", upsert(points(0..400, 1.0)), WAIT).await.unwrap();
    let set = PointOp::SetPayload { select: by_ids(&[7]), payload: payload(json!({"a": 1})), key: None };
    service.write("c", set, WAIT).await.unwrap();
    let (at, before) = moment(&service).await;
    service.write("c", PointOp::Delete { select: by_ids(&(0..300).collect::<Vec<_>>()) }, WAIT).await.unwrap();
    service.write("c", upsert([points(5..6, 9.0), points(350..500, 9.0)].concat()), WAIT).await.unwrap();
    service.start_resharding("c", None, ShardCount::To(3), None).await.unwrap();
    service.finish_resharding("c", None).await.unwrap();
    let since = contents(&service, "c").await;
    let complete = || Restore { existing: Existing::Completed, ..to(Some(at), "c") };
    for count in [299, 0] {
        done(service.restore(complete())).await.unwrap();
        assert_eq!(service.backup_task().unwrap().unwrap().put_back, Some(count));
        let kept = |id: PointId| since.iter().find(|record| record.id == id);
        let wanted = before.iter().map(|record| kept(record.id.clone()).unwrap_or(record));
        let wanted: Vec<&Record> = wanted.chain(since.iter().filter(|record| record.id >= PointId::Num(400))).collect();
        assert!(contents(&service, "c").await.iter().eq(wanted), "after {count}");
    }
    service.delete_collection("c", None).await.unwrap();
    let refused = done(service.restore(complete())).await;
    assert!(
        matches!(&refused, Err(BackupError::BackupMissing { why }) if why.contains("without `missing`")),
        "{refused:?}"
    );
    service.create_collection(name_of("c"), config(1, &[("", 3, Metric::Dot)]), None).await.unwrap();
    let refused = done(service.restore(complete())).await;
    assert!(
        matches!(&refused, Err(BackupError::BackupMissing { why }) if why.contains("different vectors")),
        "{refused:?}"
    );
    service.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_vector_that_was_dropped_is_not_put_back() {
    let (folder, archive) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let service = Service::open(archived_in(folder.path(), archive.path())).await.unwrap();
    let vectors = config(1, &[("", 2, Metric::Dot), ("v", 2, Metric::Dot)]);
    service.create_collection(name_of("c"), vectors, None).await.unwrap();
    let mut both = point(1, &[1.0, 2.0]);
    both.vectors.insert("v".to_owned(), Vector::Dense(vec![3.0, 4.0]));
    service.write("c", upsert(vec![both]), WAIT).await.unwrap();
    let (at, _) = moment(&service).await;
    service.write("c", PointOp::Delete { select: by_ids(&[1]) }, WAIT).await.unwrap();
    service.delete_vector("c", "v".to_owned(), WAIT).await.unwrap();
    let again = NewVector::Dense(VectorParams::new(2, Metric::Dot));
    service.create_vector("c", "v".to_owned(), again, WAIT).await.unwrap();
    done(service.restore(Restore { existing: Existing::Completed, ..to(Some(at), "c") })).await.unwrap();
    assert_eq!(contents(&service, "c").await[0].vectors, Some(point(1, &[1.0, 2.0]).vectors));
    service.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn points_are_put_back_below_their_shard_keys() {
    let (folder, archive) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let service = Service::open(archived_in(folder.path(), archive.path())).await.unwrap();
    let custom = Some(ShardingMethod::Custom);
    let keyed = CollectionConfig { sharding_method: custom, ..config(2, &[("", 2, Metric::Dot)]) };
    service.create_collection(name_of("c"), keyed, None).await.unwrap();
    let below = |key: u64| Scope::keyed("c", Some(ShardKeySelector::Keys(vec![ShardKey::Number(key)])));
    for number in [1, 2] {
        let key = ShardKey::Number(number);
        let new = NewShardKey { key, shard_count: None, replication_factor: None, placement: Vec::new() };
        service.create_shard_key("c", new, false, None).await.unwrap();
        service.write(below(number), upsert(points(0..20, number as f32)), WAIT).await.unwrap();
    }
    let (at, before) = moment(&service).await;
    service.write(below(2), PointOp::Delete { select: by_ids(&[3, 4]) }, WAIT).await.unwrap();
    done(service.restore(Restore { existing: Existing::Completed, ..to(Some(at), "c") })).await.unwrap();
    assert_eq!(contents(&service, "c").await, before);
    assert_eq!(service.count(below(2), None, READ).await.unwrap(), 20);
    service.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_moment_is_restored_right_though_a_clock_was_behind_later() {
    let (folder, archive) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let service = filled(archived_in(folder.path(), archive.path())).await;
    let (at, wanted) = moment(&service).await;
    for x in [2.0, 3.0] {
        service.write("c", upsert(points(0..5, x)), WAIT).await.unwrap();
        done(service.create_backup()).await.unwrap();
    }
    let mut logs = files(archive.path());
    logs.retain(|path| path.file_name().unwrap().to_str().unwrap().starts_with("log-"));
    logs.sort();
    let last_of_each: BTreeMap<&Path, &PathBuf> = logs.iter().map(|path| (path.parent().unwrap(), path)).collect();
    for path in last_of_each.into_values() {
        let (rest, _) = path.to_str().unwrap().rsplit_once('-').unwrap();
        std::fs::rename(path, format!("{rest}-{:020}", 1)).unwrap();
    }
    done(service.restore(to(Some(at), "copy"))).await.unwrap();
    assert_eq!(contents(&service, "copy").await, wanted);
    service.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn aliases_come_back_unless_their_names_are_taken() {
    let (folder, archive) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let service = filled(archived_in(folder.path(), archive.path())).await;
    service.create_collection(name_of("d"), config(1, &[("", 2, Metric::Dot)]), None).await.unwrap();
    let create = |alias: &str, of: &str| AliasAction::Create { alias: alias.to_owned(), collection: of.to_owned() };
    let check = |wanted: &[(&str, &str)]| {
        let aliases = service.aliases();
        let found: Vec<(&str, &str)> =
            aliases.iter().map(|one| (one.alias.as_str(), one.collection.as_str())).collect();
        assert_eq!(found, wanted);
    };
    service.update_aliases(vec![create("x", "c"), create("y", "c"), create("z", "d")], None).await.unwrap();
    let (at, _) = moment(&service).await;
    service
        .update_aliases(vec![AliasAction::Delete { alias: "y".to_owned() }, create("new", "c")], None)
        .await
        .unwrap();
    done(service.restore(to(Some(at), "copy"))).await.unwrap();
    check(&[("new", "c"), ("x", "c"), ("z", "d")]);
    // In the place of the present collection.
    done(service.restore(to(Some(at), "c"))).await.unwrap();
    check(&[("new", "c"), ("x", "c"), ("y", "c"), ("z", "d")]);
    // Deleted with its aliases, of which one leads elsewhere by now.
    service.delete_collection("c", None).await.unwrap();
    service.update_aliases(vec![create("x", "d")], None).await.unwrap();
    check(&[("x", "d"), ("z", "d")]);
    done(service.restore(to(Some(at), "c"))).await.unwrap();
    check(&[("x", "d"), ("y", "c"), ("z", "d")]);
    service.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_collection_that_was_created_during_the_restore_is_not_replaced_unasked() {
    let (folder, archive) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let service = filled(archived_in(folder.path(), archive.path())).await;
    let header = CollectionHeader::new(&service.engine.collection("c").unwrap());
    for replaces in [false, true] {
        let (meanwhile, runtime) = (service.clone(), Handle::current());
        let create = move || {
            let config = config(1, &[("", 2, Metric::Dot)]);
            runtime.block_on(meanwhile.create_collection(name_of("d"), config, None))
        };
        let restored = service
            .snapshotter()
            .recover_items(
                &header,
                "d".to_owned(),
                replaces,
                None,
                Box::new(move |_| create().map_err(|error| panic!("{error}"))),
            )
            .await;
        assert!(
            matches!(restored, Err(BackupError::Engine(EngineError::Refused(ChangeError::CollectionExists { .. }))))
                != replaces,
            "{restored:?}"
        );
        assert_eq!(service.collections(), ["c", "d"]);
        assert_eq!(service.engine.collection("d").unwrap().shards.len(), if replaces { 2 } else { 1 });
        service.delete_collection("d", None).await.unwrap();
    }
    service.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_costs_what_was_written_since_the_last_one_and_damage_is_noticed() {
    let (folder, archive) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let service = Service::open(archived_in(folder.path(), archive.path())).await.unwrap();
    service.create_collection(name_of("c"), config(2, &[("", 2, Metric::Dot)]), None).await.unwrap();
    let nothing = done(service.verify_backup(None, None)).await;
    assert!(matches!(nothing, Err(BackupError::BackupMissing { .. })), "{nothing:?}");
    for start in (0..2_000).step_by(500) {
        service.write("c", upsert(points(start..start + 500, 1.0)), WAIT).await.unwrap();
    }
    let first = done(service.create_backup()).await.unwrap();
    assert_eq!(first.collections, [("c".to_owned(), 2_000)].into());
    let (wanted, whole) = (contents(&service, "c").await, size(archive.path()));
    let largest = files(archive.path()).into_iter().max_by_key(|path| path.metadata().unwrap().len()).unwrap();
    service.write("c", upsert(points(0..20, 2.0)), WAIT).await.unwrap();
    // A restart changes nothing.
    service.shutdown().await.unwrap();
    drop(service);
    let service = Service::open(archived_in(folder.path(), archive.path())).await.unwrap();
    let second = done(service.create_backup()).await.unwrap();
    let more = size(archive.path()) - whole;
    assert!(more < whole / 10, "{more} after {whole}");
    for (at, backup) in [(None, &second), (Some(first.at), &first), (Some(second.at), &second)] {
        assert_eq!(done(service.verify_backup(None, at)).await.unwrap(), *backup);
    }
    done(service.restore(to(Some(first.at), "copy"))).await.unwrap();
    assert_eq!(contents(&service, "copy").await, wanted);
    // Of somebody else, with a name that no object can have.
    let unreadable = archive.path().join("logs").join(OsStr::from_bytes(b"\xff"));
    std::fs::create_dir_all(unreadable).unwrap();
    let [cluster] = &service.archived_clusters().await.unwrap()[..] else { panic!("one cluster") };
    let own = cluster.own.as_ref().unwrap();
    let reach = own.collections.iter().find(|reach| reach.name == "c").unwrap();
    assert!(reach.since < second.at && reach.gaps.is_empty(), "{reach:?}");
    assert_eq!(cluster.backups, [first.clone(), second]);

    let mut bytes = std::fs::read(&largest).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    std::fs::write(&largest, bytes).unwrap();
    let damaged = done(service.verify_backup(None, Some(first.at))).await;
    assert!(matches!(damaged, Err(BackupError::BackupFailed { .. })), "{damaged:?}");
    done(service.restore(to(Some(first.at), "copy"))).await.unwrap_err();
    assert_eq!(contents(&service, "copy").await, wanted, "it is not replaced by a part");
    assert!(service.backup_task().unwrap().unwrap().outcome.unwrap().is_err());
    service.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_takes_the_archived_graph_unless_that_is_corrupted() {
    let (folder, archive) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let service = Service::open(archived_in(folder.path(), archive.path())).await.unwrap();
    service.create_collection(name_of("c"), config(1, &[("", 2, Metric::Euclid)]), None).await.unwrap();
    // A restore inserts the points in the order of their IDs, which would give another graph.
    let scattered = |ids: &mut dyn Iterator<Item = u64>| {
        upsert(ids.map(|id| point(id, &[(id * 7_919 % 1_009) as f32, (id * 104_729 % 997) as f32])).collect())
    };
    service.write("c", scattered(&mut (1_000..2_000)), WAIT).await.unwrap();
    service.write("c", scattered(&mut (0..1_000)), WAIT).await.unwrap();
    let graph = local_graph(&service, "c").await;
    let id = service.engine.collection_now("c").await.unwrap().shards[0];
    service.parts.control.opened(id).await.unwrap().shard().checkpoint().unwrap();
    let backup = done(service.create_backup()).await.unwrap();
    let is_complete =
        |path: &PathBuf| path.to_str().is_some_and(|path| path.contains("/indexes-") && !path.contains('#'));
    let indexes = loop {
        match files(archive.path()).into_iter().find(is_complete) {
            Some(path) => break path,
            None => tokio::time::sleep(Duration::from_millis(20)).await,
        }
    };
    let restored = async |at: Option<Timestamp>| {
        done(service.restore(to(at, "copy"))).await.unwrap();
        assert_eq!(contents(&service, "copy").await, contents(&service, "c").await);
        local_graph(&service, "copy").await.unwrap()
    };
    assert!(Some(restored(Some(backup.at)).await) == graph);

    let whole = std::fs::read(&indexes).unwrap();
    let mut corrupted = whole.clone();
    let name_at = whole.windows(7).position(|name| name == b".graph-").unwrap();
    let graphs = (name_at..whole.len()).filter(|at| whole[*at..].starts_with(b".graph-"));
    graphs.for_each(|at| corrupted[at + 1_500] ^= 1);
    std::fs::write(&indexes, corrupted).unwrap();
    assert!(Some(restored(Some(backup.at)).await) != graph);
    std::fs::write(&indexes, whole).unwrap();

    // Points that have changed since then are linked again.
    service.write("c", upsert(points(0..50, -5.0)), WAIT).await.unwrap();
    let (changed, graph) = (restored(None).await, graph.unwrap());
    let same = changed.iter().zip(&graph).filter(|(changed, before)| changed == before).count();
    assert!(changed[0] != graph[0] && same > 1_000, "{same}");
    service.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_has_one_archive_and_a_cluster_of_another_size_restores_it() {
    let (folder, archive) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let members = three_members(archive.path()).await;
    let nodes: Vec<&Service> = members.iter().map(|member| &member.service).collect();
    let config = CollectionConfig { replication_factor: 3, ..config(4, &[("", 2, Metric::Dot)]) };
    nodes[1].create_collection(name_of("c"), config, None).await.unwrap();
    nodes[2].write("c", upsert(points(0..100, 1.0)), WAIT).await.unwrap();
    let backup = done(nodes[1].create_backup()).await.unwrap();
    let before = moment(nodes[0]).await;
    nodes[0].write("c", upsert(points(50..150, 2.0)), WAIT).await.unwrap();
    let after = moment(nodes[0]).await;
    // Others go on with what this node led.
    nodes[0].shutdown().await.unwrap();
    nodes[1].write("c", PointOp::Delete { select: by_ids(&[7]) }, WAIT).await.unwrap();
    for (at, wanted) in [&before, &after] {
        done(nodes[2].restore(to(Some(*at), "copy"))).await.unwrap();
        assert_eq!(contents(nodes[1], "copy").await, *wanted);
    }
    assert_eq!(done(nodes[2].verify_backup(None, Some(backup.at))).await.unwrap(), backup);
    let lost = nodes[1].backups().archive_name();
    for node in &nodes[1..] {
        node.shutdown().await.unwrap();
    }
    let single = Service::open(archived_in(folder.path(), archive.path())).await.unwrap();
    let restore = Restore { cluster: Some(lost), ..to(Some(before.0), "c") };
    done(single.restore(restore)).await.unwrap();
    assert_eq!(contents(&single, "c").await, before.1);
    single.shutdown().await.unwrap();
}

/// Others could acknowledge more, which this leader does not know of.
#[tokio::test(flavor = "multi_thread")]
async fn a_leader_without_a_majority_does_not_archive_the_present() {
    let archive = tempfile::tempdir().unwrap();
    let mut members = three_members(archive.path()).await;
    let replicated = CollectionConfig { replication_factor: 3, ..config(1, &[("", 2, Metric::Dot)]) };
    members[0].service.create_collection(name_of("c"), replicated, None).await.unwrap();
    until_replicated(&members).await;
    let state = members[0].service.parts.control.state();
    let shard = state.collection("c").unwrap().shards[0];
    let first = state.layout().replicas(shard)[0];
    let at = members.iter().position(|member| member.service.node_id() == first).unwrap();
    let leader = members.swap_remove(at);
    let service = &leader.service;
    let group = service.fields().shards.table().running[&shard].group.clone();
    while group.last_sure_lead().is_none() {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    service.backups().archive_due_logs(true).await;
    service.write("c", upsert(points(0..5, 1.0)), WAIT).await.unwrap();
    for member in &members {
        member.service.shutdown().await.unwrap();
    }
    let alone_since = own_time();
    service.backups().archive_due_logs(true).await;
    let archive = &service.parts.backups.archiving().unwrap().archive;
    let last = archive.of_group(&service.backups().archive_name(), shard).await.unwrap().segments.pop().unwrap();
    assert_eq!(last.last + 1, group.committed_end(), "it archives what it has");
    assert!(last.at <= alone_since, "{last:?} after {alone_since:?}");
    service.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_collection_with_a_lost_shard_is_restored_and_stops_no_backup_of_others() {
    let archive = tempfile::tempdir().unwrap();
    let mut members = three_members(archive.path()).await;
    let replicated = CollectionConfig { replication_factor: 3, ..config(1, &[("", 2, Metric::Dot)]) };
    members[0].service.create_collection(name_of("d"), replicated, None).await.unwrap();
    until_replicated(&members).await;
    // A shard on each node.
    let spread = CollectionConfig { replication_factor: 1, ..config(3, &[("", 2, Metric::Dot)]) };
    members[0].service.create_collection(name_of("c"), spread, None).await.unwrap();
    members[0].service.write("c", upsert(points(0..100, 1.0)), WAIT).await.unwrap();
    let backup = done(members[0].service.create_backup()).await.unwrap();
    assert!(backup.is_complete() && backup.collections.len() == 2, "{backup:?}");
    members[0].service.write("c", upsert(points(50..150, 2.0)), WAIT).await.unwrap();
    let (at, wanted) = moment(&members[0].service).await;
    // Twice, so that the archive has something later of each shard, whatever it took in between.
    for _ in 0..2 {
        members[0].service.write("c", upsert(points(0..150, 3.0)), WAIT).await.unwrap();
        for member in &members {
            member.service.backups().archive_due_logs(true).await;
        }
    }
    let latest = contents(&members[0].service, "c").await;
    let Member { service: lost, folder: _folder, .. } = members.pop().unwrap();
    lost.shutdown().await.unwrap();
    drop(lost);
    // Until it gets no new shards any more.
    tokio::time::sleep(Duration::from_secs(3)).await;
    let service = &members[0].service;

    done(service.restore(to(Some(at), "copy"))).await.unwrap();
    assert_eq!(contents(service, "copy").await, wanted);
    let present = done(service.restore(to(None, "copy"))).await;
    let Err(BackupError::ArchiveBehind { until, .. }) = present else { panic!("{present:?}") };
    assert!(until > at);
    let in_archive = Restore { cluster: Some(service.backups().archive_name()), ..to(None, "copy") };
    for restore in [to(Some(until), "copy"), in_archive] {
        done(service.restore(restore)).await.unwrap();
        assert_eq!(contents(service, "copy").await, latest);
    }

    let refused = done(service.backups().begin_backup(true)).await;
    assert!(matches!(refused, Err(BackupError::BackupFailed { .. })), "{refused:?}");
    let incomplete = done(service.create_backup()).await.unwrap();
    assert!(incomplete.collections.keys().eq(["copy", "d"]) && incomplete.missing.keys().eq(["c"]), "{incomplete:?}");
    assert_eq!(done(service.verify_backup(None, None)).await.unwrap(), incomplete);
    // In the place of what is left.
    done(service.restore(to(Some(at), "c"))).await.unwrap();
    assert_eq!(contents(service, "c").await, wanted);
    assert!(done(service.backups().begin_backup(true)).await.unwrap().is_complete());
    shut_down(&members).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn incomplete_backups_do_not_replace_the_last_complete_one() {
    let (folder, archive) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let service = filled(archived_in(folder.path(), archive.path())).await;
    let complete = done(service.create_backup()).await.unwrap();
    let (archive, own) = (&service.parts.backups.archiving().unwrap().archive, service.backups().archive_name());
    let incomplete = |later: i64| Backup {
        at: Timestamp(complete.at.0 + later),
        missing: [("d".to_owned(), "its shard is lost".to_owned())].into(),
        ..complete.clone()
    };
    for later in [1, 2] {
        archive.put_backup(&own, &incomplete(later)).await.unwrap();
    }
    let diff = BackupScheduleDiff { keep: Some(1), ..Default::default() };
    service.set_backup_schedule(diff).await.unwrap();
    service.backups().clean_archive(own_time()).await.unwrap();
    assert_eq!(archive.backups(&own).await.unwrap(), [complete.clone(), incomplete(2)]);
    service.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_by_a_clock_that_was_ahead_hides_neither_writes_nor_other_backups() {
    let (folder, archive) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let service = filled(archived_in(folder.path(), archive.path())).await;
    let first = done(service.create_backup()).await.unwrap();
    let (archive, own) = (&service.parts.backups.archiving().unwrap().archive, service.backups().archive_name());
    let ahead = Backup { at: Timestamp(first.at.0 + 24 * 3_600_000_000), ..first.clone() };
    archive.put_backup(&own, &ahead).await.unwrap();
    let second = done(service.create_backup()).await.unwrap();
    assert_eq!(archive.backups(&own).await.unwrap(), [ahead, first, second.clone()]);
    service.set_backup_schedule(BackupScheduleDiff { keep: Some(1), ..Default::default() }).await.unwrap();
    service.backups().clean_archive(own_time()).await.unwrap();
    assert_eq!(archive.backups(&own).await.unwrap(), std::slice::from_ref(&second));

    archive.put_backup(&own, &Backup { at: Timestamp(second.at.0 + 24 * 3_600_000_000), ..second }).await.unwrap();
    // From here on the archive gets only what this test gives it.
    service.backups().stop_backups().await;
    service.write("c", upsert(points(0..9, 2.0)), WAIT).await.unwrap();
    let (at, wanted) = moment(&service).await;
    let mut restored = service.restore(to(Some(at), "copy")).unwrap().outcome;
    let early = tokio::time::timeout(Duration::from_secs(2), &mut restored).await;
    assert!(early.is_err(), "it does not wait for what the archive lacks: {early:?}");
    service.backups().archive_due_logs(true).await;
    restored.await.unwrap().unwrap();
    assert_eq!(contents(&service, "copy").await, wanted);
    service.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_backup_stops_no_restore_and_what_it_needs_is_kept() {
    let (folder, archive) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let service = filled(archived_in(folder.path(), archive.path())).await;
    let (at, wanted) = moment(&service).await;
    let [first, second] = [done(service.create_backup()).await.unwrap(), done(service.create_backup()).await.unwrap()];
    let name = format!("backups/{:020}", first.at.0);
    let damaged = files(archive.path()).into_iter().find(|path| path.ends_with(&name)).unwrap();
    std::fs::write(&damaged, "{").unwrap();
    done(service.restore(to(Some(at), "copy"))).await.unwrap();
    assert_eq!(contents(&service, "copy").await, wanted);
    assert_eq!(done(service.verify_backup(None, None)).await.unwrap(), second);
    let refused = service.backups().clean_archive(own_time()).await;
    assert!(matches!(&refused, Err(BackupError::BackupFailed { why }) if why.contains("damaged")), "{refused:?}");
    std::fs::remove_file(damaged).unwrap();
    service.backups().clean_archive(own_time()).await.unwrap();
    service.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn what_others_have_deleted_from_the_archive_is_archived_anew() {
    let (folder, archive) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let service = filled(archived_in(folder.path(), archive.path())).await;
    done(service.create_backup()).await.unwrap();
    files(archive.path()).into_iter().for_each(|path| std::fs::remove_file(path).unwrap());
    let lacking = done(service.create_backup()).await;
    assert!(matches!(lacking, Err(BackupError::BackupFailed { .. })), "{lacking:?}");
    service.backups().check_archived_groups().await.unwrap();
    let made = done(service.create_backup()).await.unwrap();
    assert!(made.is_complete(), "{made:?}");
    assert_eq!(done(service.verify_backup(None, None)).await.unwrap(), made);
    service.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_shard_of_which_a_lost_cluster_has_archived_nothing_is_not_taken_for_empty() {
    let (folder, archive) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let service = filled(archived_in(folder.path(), archive.path())).await;
    done(service.create_backup()).await.unwrap();
    let (cluster, shard) = (service.backups().archive_name(), service.engine.collection("c").unwrap().shards[1]);
    std::fs::remove_dir_all(archive.path().join(&cluster).join(shard.to_string())).unwrap();
    let refused = done(service.restore(Restore { cluster: Some(cluster), ..to(None, "copy") })).await;
    assert!(matches!(&refused, Err(BackupError::BackupMissing { why }) if why.contains("no data for")), "{refused:?}");
    service.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn no_backup_is_deleted_during_a_restore() {
    let (folder, archive) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let service = filled(archived_in(folder.path(), archive.path())).await;
    for _ in 0..2 {
        done(service.create_backup()).await.unwrap();
    }
    service.set_backup_schedule(BackupScheduleDiff { keep: Some(1), ..Default::default() }).await.unwrap();
    let (archive, own) = (&service.parts.backups.archiving().unwrap().archive, service.backups().archive_name());
    let header = CollectionHeader::new(&service.engine.collection("c").unwrap());
    let (meanwhile, runtime) = (service.clone(), Handle::current());
    let clean = move || runtime.block_on(meanwhile.backups().clean_archive(own_time()));
    service
        .snapshotter()
        .recover_items(&header, "copy".to_owned(), false, None, Box::new(move |_| Ok(clean()?)))
        .await
        .unwrap();
    assert_eq!(archive.backups(&own).await.unwrap().len(), 2);
    service.backups().clean_archive(own_time()).await.unwrap();
    assert_eq!(archive.backups(&own).await.unwrap().len(), 1);
    service.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_folder_that_is_not_mounted_is_not_created() {
    let (folder, place) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let archive = place.path().join("archive");
    let service = filled(archived_in(folder.path(), &archive)).await;
    let failed = done(service.create_backup()).await;
    assert!(
        matches!(&failed, Err(BackupError::BackupFailed { why }) if why.contains("does not exist: mount or create it")),
        "{failed:?}"
    );
    assert!(!archive.exists());
    std::fs::create_dir(&archive).unwrap();
    done(service.create_backup()).await.unwrap();
    service.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn old_backups_are_deleted_and_the_schedule_can_be_changed() {
    let (folder, archive) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let service = Service::open(archived_in(folder.path(), archive.path())).await.unwrap();
    for name in ["c", "d"] {
        service.create_collection(name_of(name), config(1, &[("", 2, Metric::Dot)]), None).await.unwrap();
        service.write(name, upsert(points(0..1_000, 1.0)), WAIT).await.unwrap();
    }
    done(service.create_backup()).await.unwrap();
    service.delete_collection("d", None).await.unwrap();
    let second = done(service.create_backup()).await.unwrap();
    let before = size(archive.path());
    service.backups().clean_archive(own_time()).await.unwrap();
    assert_eq!(size(archive.path()), before, "the history needs all of it");
    let configured = service.set_backup_schedule(BackupScheduleDiff::default()).await.unwrap();
    assert_eq!(configured, BackupSchedule { every_hours: 0, keep: 10, history_days: 1 });
    assert_eq!(size(archive.path()), before, "nothing was changed, so the settings still count");
    let endless = BackupScheduleDiff { every_hours: Some(u32::MAX), keep: None, history_days: Some(999_999_999) };
    service.set_backup_schedule(endless).await.unwrap();
    assert!(!service.backups().is_backup_due().await.unwrap());
    service.backups().clean_archive(own_time()).await.unwrap();
    assert!(size(archive.path()) > before, "with the schedule, nothing is deleted");
    let diff = BackupScheduleDiff { every_hours: Some(0), keep: Some(1), history_days: Some(0) };
    let schedule = service.set_backup_schedule(diff).await.unwrap();
    assert_eq!(schedule, BackupSchedule { every_hours: 0, keep: 1, history_days: 0 });
    let (later, kept) = (Timestamp(own_time().0 + 25 * 3_600_000_000), size(archive.path()));
    let refused = service.backups().clean_archive(later).await;
    assert!(matches!(&refused, Err(BackupError::BackupFailed { why }) if why.contains("clock")), "{refused:?}");
    assert_eq!(size(archive.path()), kept, "a clock that is ahead deletes nothing");
    service.backups().delete_unneeded(later).await.unwrap();
    assert!(size(archive.path()) < before * 3 / 4, "the log of `d` is gone");
    let mut folders = std::fs::read_dir(archive.path().join(service.backups().archive_name())).unwrap();
    let is_empty = |path: PathBuf| std::fs::read_dir(path).is_ok_and(|mut inside| inside.next().is_none());
    assert!(!folders.any(|entry| is_empty(entry.unwrap().path())), "and so is its folder");
    let [cluster] = &service.archived_clusters().await.unwrap()[..] else { panic!("one cluster") };
    assert_eq!(cluster.backups, [second]);
    assert_eq!(cluster.own.as_ref().unwrap().schedule, schedule);
    done(service.verify_backup(None, None)).await.unwrap();
    done(service.restore(to(None, "copy"))).await.unwrap();
    assert_eq!(contents(&service, "copy").await.len(), 1_000);
    service.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn of_two_changes_of_the_schedule_at_once_none_is_lost() {
    let (folder, archive) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let service = Service::open(archived_in(folder.path(), archive.path())).await.unwrap();
    for number in 1..5 {
        let every = BackupScheduleDiff { every_hours: Some(number), ..Default::default() };
        let keep = BackupScheduleDiff { keep: Some(number), ..Default::default() };
        let (one, other) = tokio::join!(service.set_backup_schedule(every), service.set_backup_schedule(keep));
        one.and(other).unwrap();
        let wanted = BackupSchedule { every_hours: number, keep: number, history_days: 1 };
        assert_eq!(service.backup_schedule().await.unwrap(), wanted);
    }
    service.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn moments_before_there_was_an_archive_are_refused() {
    let (folder, archive) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let service = filled(ServiceSettings::small(folder.path())).await;
    let (at, wanted) = moment(&service).await;
    service.shutdown().await.unwrap();
    drop(service);
    let service = Service::open(archived_in(folder.path(), archive.path())).await.unwrap();
    let refused = done(service.restore(to(Some(at), "copy"))).await;
    assert!(matches!(refused, Err(BackupError::NotArchived(_))), "{refused:?}");
    done(service.restore(to(None, "copy"))).await.unwrap();
    assert_eq!(contents(&service, "copy").await, wanted);
    let own = service.archived_clusters().await.unwrap().remove(0).own.unwrap();
    assert!(own.collections.iter().all(|reach| reach.since > at), "{own:?}");
    service.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn older_data_do_not_continue_an_archive() {
    let [folder, older, archive] = std::array::from_fn(|_| tempfile::tempdir().unwrap());
    let service = filled(archived_in(folder.path(), archive.path())).await;
    service.shutdown().await.unwrap();
    drop(service);
    copy(folder.path(), older.path());
    let service = Service::open(archived_in(folder.path(), archive.path())).await.unwrap();
    let original = archive.path().join(service.backups().archive_name());
    service.write("c", upsert(points(5..9, 1.0)), WAIT).await.unwrap();
    service.create_collection(name_of("d"), config(1, &[("", 2, Metric::Dot)]), None).await.unwrap();
    done(service.create_backup()).await.unwrap();
    service.shutdown().await.unwrap();
    drop(service);
    let before: BTreeSet<_> = files(&original).into_iter().collect();
    let service = Service::open(archived_in(older.path(), archive.path())).await.unwrap();
    // Until its log is longer than that in the archive.
    for id in 0..20 {
        service.write("c", upsert(points(id..id + 1, 2.0)), WAIT).await.unwrap();
    }
    done(service.create_backup()).await.unwrap();
    done(service.restore(to(None, "copy"))).await.unwrap();
    assert_eq!(contents(&service, "copy").await, contents(&service, "c").await);
    service.backups().clean_archive(own_time()).await.unwrap();
    assert_eq!(files(&original).into_iter().collect::<BTreeSet<_>>(), before, "`d` is not taken for deleted");
    service.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn without_an_archive_there_are_no_backups() {
    let folder = tempfile::tempdir().unwrap();
    let service = Service::open(ServiceSettings::small(folder.path())).await.unwrap();
    assert!(matches!(done(service.create_backup()).await, Err(BackupError::NoArchive)));
    assert!(matches!(service.archived_clusters().await, Err(BackupError::NoArchive)));
    service.shutdown().await.unwrap();
}
