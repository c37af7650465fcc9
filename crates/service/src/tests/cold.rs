//! Tests of cold shards and forks, with a directory as the archive.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use quiver_backup::backups::{BackupScheduleDiff, Existing, Restore};
use quiver_cluster::ColdCommand;
use quiver_control::own_time;
use quiver_model::collection::{
    CollectionConfigDiff, NewVector, ShardKey, ShardKeySelector, ShardingMethod, StrictModeConfig, VectorParams,
};
use quiver_model::datetime::Timestamp;
use quiver_model::field_index::{FieldIndexKind, FieldIndexSchema, IntegerParams, PlacementParams};
use quiver_model::write::Precondition;
use quiver_model::{CollectionConfig, Metric, Path, PayloadSelector, PointId, PointOp, Record, Vector, VectorSelector};
use tempfile::TempDir;

use super::backups::{archived_in, contents, done, files, filled, moment, points, three_members, to};
use super::cluster::shut_down;
use super::{READ, WAIT, by_ids, config, name_of, near, point, upsert};
use crate::{
    AdminError, BackupError, ChangeError, CollectionStatus, EngineError, NewShardKey, Scope, Service, ServiceSettings,
    ShardCount, SnapshotsOf, Violation,
};

const DAY_MICROS: i64 = 24 * 3_600 * 1_000_000;

/// A node with an archive.
struct Node {
    service: Service,
    folder: TempDir,
    archive: TempDir,
}

impl Node {
    /// The collection `c` has two shards and five points.
    async fn filled() -> Node {
        let (folder, archive) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        Node { service: filled(archived_in(folder.path(), archive.path())).await, folder, archive }
    }

    /// The collection `c` has the shard keys from 0 to `count`, and the first three of them have five points each.
    async fn with_keys(count: u64) -> Node {
        let node = Node::filled().await;
        node.service.delete_collection("c", None).await.unwrap();
        let keyed =
            CollectionConfig { sharding_method: Some(ShardingMethod::Custom), ..config(1, &[("", 2, Metric::Dot)]) };
        node.service.create_collection(name_of("c"), keyed, None).await.unwrap();
        for number in 0..count {
            let new = NewShardKey {
                key: ShardKey::Number(number),
                shard_count: None,
                replication_factor: None,
                placement: Vec::new(),
            };
            node.service.create_shard_key("c", new, false, None).await.unwrap();
        }
        for number in 0..3 {
            node.service.write(of_key("c", number), upsert(points(0..5, number as f32)), WAIT).await.unwrap();
        }
        node
    }

    async fn reopen(self) -> Node {
        let Node { service, folder, archive } = self;
        service.shutdown().await.unwrap();
        drop(service);
        Node { service: Service::open(archived_in(folder.path(), archive.path())).await.unwrap(), folder, archive }
    }

    fn images(&self) -> BTreeSet<PathBuf> {
        files(self.archive.path()).into_iter().filter(|file| file.parent().unwrap().ends_with("images")).collect()
    }

    /// Cleans the archive as if so many days had passed, with a history of one day.
    async fn clean_after(&self, days: i64) {
        let backups = &self.service.parts.backups;
        for _ in 0..2 {
            backups.archive_due_logs(true).await;
            backups.delete_unneeded(Timestamp(own_time().0 + days * DAY_MICROS)).await.unwrap();
        }
    }
}

fn of_key(collection: &str, number: u64) -> Scope {
    Scope::keyed(collection, Some(ShardKeySelector::Keys(vec![ShardKey::Number(number)])))
}

fn keys(numbers: &[u64]) -> Option<Vec<ShardKey>> {
    Some(numbers.iter().copied().map(ShardKey::Number).collect())
}

fn cold_shards(service: &Service, name: &str) -> u64 {
    service.cold_totals(name).map_or(0, |totals| totals.shards)
}

async fn fork(service: &Service, from: &str, name: &str) -> Result<(), BackupError> {
    service.fork_collection(from, name_of(name), service.collection_config(from).await.unwrap(), None).await
}

async fn versioned(service: &Service, id: u64) -> Record {
    let scope = Scope::from("c").with_versions(true);
    let read = service.retrieve(scope, vec![PointId::Num(id)], PayloadSelector::All, VectorSelector::None, READ);
    read.await.unwrap().remove(0)
}

async fn until(what: &str, holds: impl Fn() -> bool) {
    for _ in 0..3_000 {
        if holds() {
            return;
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    panic!("it does not happen that {what}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cold_collection_leaves_the_node_and_wakes_with_its_points_graphs_and_versions() {
    let node = Node::filled().await;
    node.service.write("c", upsert(points(5..1_200, 2.0)), WAIT).await.unwrap();
    let (want, old) = (contents(&node.service, "c").await, versioned(&node.service, 3).await);
    node.service.offload("c", None, None).await.unwrap();
    let control = node.service.fields();
    until("the replicas are removed", || {
        control.logs.shards().len() == 1 && control.points.shards().unwrap().len() <= 1
    })
    .await;
    drop(control);

    let node = node.reopen().await;
    let report = node.service.collection_report("c").await.unwrap();
    assert_eq!((report.status, report.point_count, report.shard_count), (CollectionStatus::Green, 1_200, 2));
    assert_eq!((report.indexed_vector_count, cold_shards(&node.service, "c")), (1_200, 2));
    assert_eq!(node.service.query("c", near(&[0.0, 1.0]), READ).await.unwrap()[0].id, PointId::Num(1_199));
    for running in node.service.fields().shards.table().running.values() {
        assert!(running.shard().rebuild_reasons().is_empty() && running.shard().status().tail_vector_count == 0);
    }
    assert_eq!((contents(&node.service, "c").await, versioned(&node.service, 3).await), (want, old.clone()));

    // Its images are still current.
    let images = node.images();
    node.service.offload("c", None, None).await.unwrap();
    assert_eq!(node.images(), images);
    let unchanged =
        || Scope::from("c").only_if(vec![Some(Precondition::Present { version: old.version, filter: None })]);
    node.service.write(unchanged(), upsert(vec![point(3, &[9.0, 9.0])]), WAIT).await.unwrap();
    let node = node.reopen().await;
    node.service.offload("c", None, None).await.unwrap();
    assert_eq!(node.images().len(), 3);
    assert!(versioned(&node.service, 3).await.version > old.version);
    let stale = node.service.write(unchanged(), upsert(vec![point(3, &[0.0, 0.0])]), WAIT).await;
    assert!(matches!(stale, Err(EngineError::PreconditionFailed)), "{stale:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn reports_backups_and_changes_of_settings_wake_nothing() {
    let node = Node::with_keys(3).await;
    let service = &node.service;
    let (kind, placement) = (FieldIndexKind::Integer(IntegerParams::default()), PlacementParams::default());
    let path: Path = "n".parse().unwrap();
    service
        .create_field_index("c", path.clone(), FieldIndexSchema { kind, placement, is_object: true }, WAIT)
        .await
        .unwrap();
    service.offload("c", keys(&[0, 2]), None).await.unwrap();

    let report = service.collection_report("c").await.unwrap();
    assert_eq!((report.point_count, report.fields[&path].point_count, report.shard_count), (15, 15, 3));
    assert_eq!(Some(service.shard_keys("c").await.unwrap()), keys(&[0, 1, 2]));
    assert_eq!(done(service.create_backup()).await.unwrap().collections["c"], 15);
    service.memory_usage("c", None).await.unwrap();
    service.shard_layouts("c").await.unwrap();
    service
        .create_vector("c", "new".to_owned(), NewVector::Dense(VectorParams::new(3, Metric::Dot)), WAIT)
        .await
        .unwrap();
    service.delete_vector("c", String::new(), WAIT).await.unwrap();
    service.delete_field_index("c", path, WAIT).await.unwrap();
    let limit = StrictModeConfig { enabled: Some(true), max_points_count: Some(15), ..StrictModeConfig::default() };
    service
        .update_collection("c", CollectionConfigDiff { strict_mode: Some(limit), ..Default::default() }, None, None)
        .await
        .unwrap();
    let mut without_vector = point(9, &[]);
    without_vector.vectors.clear();
    let refused = service.write(of_key("c", 1), upsert(vec![without_vector]), WAIT).await;
    assert!(matches!(refused, Err(EngineError::Strict(Violation::Points { limit: 15 }))), "{refused:?}");
    assert!(matches!(
        service.write("c", PointOp::Delete { select: by_ids(&[1]) }, WAIT).await,
        Err(EngineError::ShardKeyNeeded)
    ));
    assert_eq!(cold_shards(service, "c"), 2);

    // The vector that was dropped meanwhile is gone.
    let records = contents(service, "c").await;
    assert!(!records.is_empty() && records.iter().all(|record| record.vectors.as_ref().unwrap().is_empty()));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_wakes_only_its_keys_and_not_too_many() {
    let node = Node::with_keys(3).await;
    let service = &node.service;
    service.offload("c", None, None).await.unwrap();
    let new = |number, count| NewShardKey {
        key: ShardKey::Number(number),
        shard_count: Some(count),
        replication_factor: None,
        placement: Vec::new(),
    };
    service.create_shard_key("c", new(3, 254), false, None).await.unwrap();
    service.create_shard_key("c", new(4, 1), false, None).await.unwrap();
    assert!(matches!(
        service.create_shard_key("c", new(4, 1), false, None).await,
        Err(AdminError::Engine(EngineError::Refused(ChangeError::ShardKeyExists { .. })))
    ));
    let all = service.count("c", None, READ).await;
    assert!(matches!(all, Err(EngineError::Strict(Violation::Above { value: 258, limit: 256, .. }))), "{all:?}");

    let or_first = |target| {
        Some(ShardKeySelector::WithFallback { target: ShardKey::Number(target), fallback: ShardKey::Number(0) })
    };
    assert_eq!(service.count(Scope::keyed("c", or_first(4)), None, READ).await.unwrap(), 0);
    assert_eq!(cold_shards(service, "c"), 257);
    assert_eq!(service.count(Scope::keyed("c", or_first(5)), None, READ).await.unwrap(), 5);
    assert!(matches!(service.count(of_key("c", 5), None, READ).await, Err(EngineError::ShardKeyNotFound { .. })));
    service.delete_shard_key("c", ShardKey::Number(3), None).await.unwrap();
    assert_eq!((cold_shards(service, "c"), service.count("c", None, READ).await.unwrap()), (2, 15));
}

#[tokio::test(flavor = "multi_thread")]
async fn snapshots_and_reshardings_wake_what_they_need() {
    let Node { service, folder: _folder, archive: _archive } = Node::filled().await;
    let want = contents(&service, "c").await;
    service.offload("c", None, None).await.unwrap();
    service.create_snapshot(&SnapshotsOf::Shard("c".to_owned(), 1)).await.unwrap();
    service.offload("c", None, None).await.unwrap();
    service.start_resharding("c", None, ShardCount::Up, None).await.unwrap();
    until("the resharding ends", || service.resharding("c").unwrap().is_none()).await;
    service.offload("c", None, None).await.unwrap();
    assert_eq!((cold_shards(&service, "c"), contents(&service, "c").await), (3, want));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_missing_or_corrupted_image_is_named_and_never_an_empty_shard() {
    let node = Node::with_keys(3).await;
    node.service.offload("c", keys(&[0]), None).await.unwrap();
    let image = node.images().pop_first().unwrap();
    let (name, intact) = (image.file_name().unwrap().to_str().unwrap(), std::fs::read(&image).unwrap());
    let flipped =
        |at: usize| intact.iter().enumerate().map(|(place, byte)| byte ^ u8::from(place == at)).collect::<Vec<u8>>();
    let variants = [
        None,
        Some(Vec::new()),
        Some(intact[..intact.len() / 2].to_vec()),
        Some(flipped(520)),
        Some(flipped(intact.len() - 1)),
    ];
    for (number, variant) in variants.into_iter().enumerate() {
        let copy = format!("fork{number}");
        fork(&node.service, "c", &copy).await.unwrap();
        match &variant {
            None => std::fs::remove_file(&image).unwrap(),
            Some(bytes) => std::fs::write(&image, bytes).unwrap(),
        }
        let error = node.service.count(of_key(&copy, 0), None, READ).await.unwrap_err().to_string();
        assert!(error.contains(name), "{error}");
        let missing = node.service.check_images().await.unwrap().missing;
        assert_eq!(
            missing.iter().any(|missing| missing.object.ends_with(name)),
            variant.is_none_or(|bytes| bytes.len() != intact.len())
        );
        // Other tenants and the node's readiness do not depend on it.
        assert_eq!(node.service.count(of_key(&copy, 1), None, READ).await.unwrap(), 5);
        assert_eq!(
            (node.service.collection_report(&copy).await.unwrap().point_count, node.service.not_ready_reason()),
            (15, None)
        );
    }
    std::fs::write(&image, &intact).unwrap();
    let node = node.reopen().await;
    assert_eq!(node.service.count(of_key("fork3", 0), None, READ).await.unwrap(), 5);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_write_aborts_an_offload_and_a_failed_upload_leaves_the_shards_active() {
    let Node { service, folder: _folder, archive } = Node::filled().await;
    let control = service.fields();
    let begin = ColdCommand::BeginOffload { collection: "c".to_owned(), key: None, node: control.node_id() };
    let id = control.change_cold(&begin).await.unwrap();
    for shard in service.engine.route("c").await.unwrap().shards.iter() {
        shard.fence(id).await.unwrap();
    }
    service.write("c", upsert(points(5..20, 1.0)), WAIT).await.unwrap();
    assert_eq!(control.state().offloads().count(), 0);

    let moved = archive.path().with_extension("moved");
    std::fs::rename(archive.path(), &moved).unwrap();
    let error = service.offload("c", None, None).await.unwrap_err().to_string();
    std::fs::rename(&moved, archive.path()).unwrap();
    assert!(error.contains("cannot write the image"), "{error}");
    assert!(control.shards.table().running.values().all(|running| running.shard().fenced().is_none()));
    assert_eq!((cold_shards(&service, "c"), service.count("c", None, READ).await.unwrap()), (0, 20));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_fork_shares_images_and_is_independent_even_after_cleaning() {
    let node = Node::filled().await;
    let service = &node.service;
    let want = contents(service, "c").await;
    fork(service, "c", "one").await.unwrap();
    let shared = node.images();
    fork(service, "c", "two").await.unwrap();
    assert_eq!((node.images(), shared.len()), (shared.clone(), 2));
    assert!(matches!(
        fork(service, "c", "two").await,
        Err(BackupError::Engine(EngineError::Refused(ChangeError::CollectionExists { .. })))
    ));
    let resharded = service.fork_collection("c", name_of("three"), config(3, &[("", 2, Metric::Dot)]), None).await;
    assert!(
        matches!(resharded, Err(BackupError::Engine(EngineError::Refused(ChangeError::CopyMisfit { .. })))),
        "{resharded:?}"
    );

    service.write("c", upsert(points(0..20, 5.0)), WAIT).await.unwrap();
    service.write("one", PointOp::Delete { select: by_ids(&[0, 1]) }, WAIT).await.unwrap();
    fork(service, "c", "later").await.unwrap();
    assert_eq!(contents(service, "later").await, contents(service, "c").await);
    for name in ["c", "later"] {
        service.delete_collection(name, None).await.unwrap();
    }
    node.clean_after(0).await;
    assert_eq!(node.images().len(), 4, "the history needs them");
    node.clean_after(3).await;
    assert_eq!(node.images(), shared);
    assert_eq!((contents(service, "one").await, contents(service, "two").await), (want[2..].to_vec(), want));
}

#[tokio::test(flavor = "multi_thread")]
async fn backups_and_points_in_time_are_restored_across_offloads_and_survive_cleaning() {
    let node = Node::with_keys(3).await;
    let service = &node.service;
    let mut moments = vec![moment(service).await];
    for round in 0..2 {
        service.offload("c", None, None).await.unwrap();
        let cold_at = own_time();
        moments.push((cold_at, contents(service, "c").await));
        service.write(of_key("c", 1), upsert(points(10 + round..20 + round, 7.0)), WAIT).await.unwrap();
        moments.push(moment(service).await);
    }
    for (at, want) in &moments {
        done(service.restore(to(Some(*at), "then"))).await.unwrap();
        assert_eq!(&contents(service, "then").await, want);
    }
    let want = contents(service, "c").await;
    service.offload("c", keys(&[0]), None).await.unwrap();
    let backup = done(service.create_backup()).await.unwrap();
    done(service.verify_backup(None, None)).await.unwrap();

    service.write(of_key("c", 0), PointOp::Delete { select: by_ids(&[2, 3]) }, WAIT).await.unwrap();
    done(service.restore(Restore { existing: Existing::Completed, ..to(Some(backup.at), "c") })).await.unwrap();
    assert_eq!(contents(service, "c").await, want);

    for name in ["c", "then"] {
        service.delete_collection(name, None).await.unwrap();
    }
    until("the logs are archived", || service.fields().shards.table().running.is_empty()).await;
    node.clean_after(3).await;
    // Another cluster has nothing but the archive.
    let folder = tempfile::tempdir().unwrap();
    let other = Service::open(archived_in(folder.path(), node.archive.path())).await.unwrap();
    let cluster = Some(service.parts.backups.archive_name());
    done(other.restore(Restore { cluster, ..to(Some(backup.at), "c") })).await.unwrap();
    service.set_backup_schedule(BackupScheduleDiff { keep: Some(1), ..Default::default() }).await.unwrap();
    done(service.create_backup()).await.unwrap();
    node.clean_after(3).await;
    assert_eq!((node.images().len(), contents(&other, "c").await), (3, want));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_fork_of_a_backup_rebuilds_no_graph() {
    let Node { service, folder: _folder, archive } = Node::filled().await;
    service.write("c", upsert(points(5..4_600, 2.0)), WAIT).await.unwrap();
    let (want, table) = (contents(&service, "c").await, service.fields().shards.table());
    until("the graphs are built", || table.running.values().all(|running| !running.may_have_index_work())).await;
    table.running.values().for_each(|running| running.checkpoint().unwrap());
    drop(table);
    let is_indexes = |file: &PathBuf| {
        file.file_name().unwrap().to_string_lossy().starts_with("indexes") && !file.to_string_lossy().contains('#')
    };
    until("the graphs are archived", || files(archive.path()).into_iter().filter(is_indexes).count() == 2).await;
    let backup = done(service.create_backup()).await.unwrap();

    done(service.fork_backup(to(Some(backup.at), "fork"))).await.unwrap();
    // Nothing can be linked from here on.
    let mut diff = CollectionConfigDiff::default();
    diff.optimizers.indexing_threshold = Some(0);
    service.update_collection("fork", diff, None, None).await.unwrap();
    assert_eq!((cold_shards(&service, "fork"), contents(&service, "fork").await), (2, want));
    // An audit may count as one unindexed vector in each shard.
    assert!(service.collection_report("fork").await.unwrap().indexed_vector_count >= 4_598);
}

/// The logs of a lost cluster end at different times.
#[tokio::test(flavor = "multi_thread")]
async fn a_forked_backup_whose_log_is_ahead_of_the_settings_gets_the_vectors_of_the_settings() {
    let (folder, archive) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let service = Service::open(archived_in(folder.path(), archive.path())).await.unwrap();
    let vectors = config(1, &[("", 2, Metric::Dot), ("dropped", 2, Metric::Dot)]);
    service.create_collection(name_of("c"), vectors, None).await.unwrap();
    let with = |id: u64, name: &str| {
        let mut point = point(id, &[1.0, 2.0]);
        point.vectors.insert(name.to_owned(), Vector::Dense(vec![3.0, 4.0]));
        upsert(vec![point])
    };
    let add = async |collection: &str| {
        let vector = NewVector::Dense(VectorParams::new(2, Metric::Dot));
        service.create_vector(collection, "added".to_owned(), vector, WAIT).await.unwrap();
    };
    service.write("c", with(1, "dropped"), WAIT).await.unwrap();
    service.backups().stop_backups().await;
    service.backups().archive_due_logs(true).await;
    let cluster = service.backups().archive_name();
    let meta_files = || BTreeSet::<PathBuf>::from_iter(files(&archive.path().join(&cluster).join("0")));
    let earlier = meta_files();
    service.delete_vector("c", "dropped".to_owned(), WAIT).await.unwrap();
    add("c").await;
    service.write("c", with(2, "added"), WAIT).await.unwrap();
    service.backups().archive_due_logs(true).await;
    meta_files().difference(&earlier).for_each(|path| std::fs::remove_file(path).unwrap());

    done(service.fork_backup(Restore { cluster: Some(cluster), ..to(None, "copy") })).await.unwrap();
    add("copy").await;
    service.write("copy", with(3, "dropped"), WAIT).await.unwrap();
    let names: Vec<Vec<String>> =
        contents(&service, "copy").await.into_iter().map(|one| one.vectors.unwrap().into_keys().collect()).collect();
    assert_eq!(names, [vec![""], vec![""], vec!["", "dropped"]]);
    service.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn idle_shards_become_cold_by_themselves_but_not_those_in_use_or_exempt() {
    let (folder, archive) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let settings =
        ServiceSettings { offload_after: Duration::from_secs(2), ..archived_in(folder.path(), archive.path()) };
    let service = Service::open(settings).await.unwrap();
    let mut exempt = config(1, &[("", 2, Metric::Dot)]);
    exempt.set_offload_after_s(Some(0));
    service.create_collection(name_of("exempt"), exempt, None).await.unwrap();
    for name in ["used", "idle"] {
        service.create_collection(name_of(name), config(1, &[("", 2, Metric::Dot)]), None).await.unwrap();
    }
    let first = service.engine.collection("used").unwrap().shards.clone();
    for _ in 0..3_000 {
        service.count("used", None, READ).await.unwrap();
        service.collection_report("idle").await.unwrap();
        if cold_shards(&service, "idle") == 1 {
            break;
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    assert_eq!((cold_shards(&service, "idle"), cold_shards(&service, "exempt")), (1, 0));
    assert_eq!(service.engine.collection("used").unwrap().shards, first);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_is_short_of_disk_space_does_not_wait_for_the_idle_time() {
    let (folder, archive) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let mut settings: ServiceSettings = archived_in(folder.path(), archive.path());
    settings.node.disk_reserve_bytes = quiver_storage::free_bytes(folder.path()).unwrap() / 3 * 2;
    settings.offload_after = Duration::from_secs(86_400);
    let service = Service::open(settings).await.unwrap();
    service.create_collection(name_of("c"), config(1, &[("", 2, Metric::Dot)]), None).await.unwrap();
    until("the collection is cold", || cold_shards(&service, "c") == 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn no_write_is_lost_and_no_read_is_stale_while_a_cluster_offloads_wakes_and_forks() {
    let archive = tempfile::tempdir().unwrap();
    let members = three_members(archive.path()).await;
    // One node has no replica of each shard.
    let replicated = CollectionConfig { replication_factor: 2, ..config(2, &[("", 2, Metric::Dot)]) };
    members[0].service.create_collection(name_of("c"), replicated, None).await.unwrap();
    let (written, is_done) = (AtomicU64::new(0), AtomicBool::new(false));
    let clients = async {
        while !is_done.load(Ordering::Acquire) {
            let id = written.load(Ordering::Acquire);
            members[id as usize % 3].upsert(id).await;
            written.store(id + 1, Ordering::Release);
            assert_eq!(members[(id as usize + 1) % 3].count().await, id + 1);
            // Some offloads get through, and others are interrupted at each of their steps.
            tokio::time::sleep(Duration::from_millis(fastrand::u64(..20).pow(2))).await;
        }
    };
    let operator = async {
        let (mut offloads, mut interruptions) = (0, 0);
        for round in 0..2_000 {
            let service = &members[round % 3].service;
            match service.offload("c", None, None).await {
                Ok(()) => offloads += 1,
                Err(BackupError::Engine(EngineError::Unavailable { .. })) => interruptions += 1,
                Err(error) => panic!("{error}"),
            }
            if round % 5 == 0 {
                let (name, before) = (format!("fork{round}"), written.load(Ordering::Acquire));
                fork(service, "c", &name).await.unwrap();
                assert!(service.count(&name, None, READ).await.unwrap() >= before);
                service.delete_collection(&name, None).await.unwrap();
            }
            if offloads >= 10 && interruptions >= 10 {
                break;
            }
            service.wake("c", None, None).await.unwrap();
        }
        is_done.store(true, Ordering::Release);
    };
    futures::join!(clients, operator);
    assert_eq!(members[2].count().await, written.load(Ordering::Acquire));
    shut_down(&members).await;
}
