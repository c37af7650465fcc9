//! Full disks: writes fail with `OutOfDisk`, reads continue, and writes succeed again without a restart once there is
//! space. Needs root to mount a small tmpfs; otherwise the tests are skipped.

use std::ffi::CString;
use std::ops::Range;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use quiver_model::collection::{CollectionName, VectorParams, VectorsConfig};
use quiver_model::write::UpsertMode;
use quiver_model::{
    CollectionConfig, Metric, NamedVectors, Payload, Point, PointId, PointOp, PointSelector, ShardId, Vector,
};
use quiver_raft::{Committed, Node, Position, ProposeError, Settings, StateMachine};
use quiver_service::{BackupError, EngineError, Service, ServiceSettings, SnapshotsOf, WriteOptions};
use quiver_storage::{DbSettings, LogDb, PointDb, PointHead, ShardStore, StorageError};

use crate::process::{self, Server};
use crate::tidy::all_files;

const DEVICE_BYTES: u64 = 160 << 20;
const RESERVE_BYTES: u64 = 64 << 20;
/// The dimension of vectors, which makes 64 KiB each.
const DIM: usize = 16 << 10;

const WAIT: WriteOptions = WriteOptions { wait: true, deadline: None };

/// A tmpfs on a temporary folder, unmounted when dropped.
struct Device {
    folder: tempfile::TempDir,
}

impl Device {
    fn mount() -> Option<Device> {
        let folder = tempfile::tempdir().unwrap();
        let target = CString::new(folder.path().as_os_str().as_bytes()).unwrap();
        let size = CString::new(format!("size={DEVICE_BYTES}")).unwrap();
        // SAFETY: all four strings are NUL-terminated and live for the length of the call; `data` is the text that
        // tmpfs expects.
        let outcome =
            unsafe { libc::mount(c"tmpfs".as_ptr(), target.as_ptr(), c"tmpfs".as_ptr(), 0, size.as_ptr().cast()) };
        if outcome != 0 {
            eprintln!("SKIPPED: mounting a tmpfs is not allowed here: {}", std::io::Error::last_os_error());
            return None;
        }
        Some(Device { folder })
    }

    fn path(&self) -> &Path {
        self.folder.path()
    }

    /// Writes a file that leaves about `left` bytes free. Returns its path.
    fn fill_up(&self, left: u64) -> PathBuf {
        use std::io::Write;
        let path = self.path().join("ballast");
        let mut ballast = std::fs::File::create(&path).unwrap();
        let block = [0u8; 64 << 10];
        while self.free_bytes() > left {
            if ballast.write_all(&block).is_err() {
                break;
            }
        }
        path
    }

    fn free_bytes(&self) -> u64 {
        let path = CString::new(self.path().as_os_str().as_bytes()).unwrap();
        // SAFETY: an all-zero statvfs is a valid value of a struct of integers.
        let mut stat: libc::statvfs = unsafe { std::mem::zeroed() };
        // SAFETY: `path` is NUL-terminated and `stat` is valid for writes.
        assert_eq!(unsafe { libc::statvfs(path.as_ptr(), &mut stat) }, 0);
        stat.f_bavail * stat.f_frsize
    }
}

impl Drop for Device {
    fn drop(&mut self) {
        let target = CString::new(self.path().as_os_str().as_bytes()).unwrap();
        // SAFETY: `target` is NUL-terminated.
        unsafe { libc::umount2(target.as_ptr(), libc::MNT_DETACH) };
    }
}

fn db_settings(reserve_bytes: u64) -> DbSettings {
    DbSettings { block_cache_bytes: 1 << 20, memtable_bytes: 4 << 20, reserve_bytes }
}

fn settings() -> Settings {
    Settings {
        queue_entries_max: 100,
        queue_bytes_max: 8 << 20,
        snapshot_entries: 100,
        snapshot_bytes: 8 << 20,
        log_kept_bytes: 0,
        archive_log_bytes: 0,
        start_timeout: Duration::from_secs(20),
        lingers_for: Duration::from_secs(5),
        lingering_max: 32,
        turns_max: 32,
    }
}

/// A state machine that stores one point per command. The command has the point's id.
struct Points {
    store: ShardStore,
}

fn vector(number: u64) -> Vector {
    Vector::Dense((0..DIM).map(|i| (number * 31 + i as u64) as f32).collect())
}

fn put(store: &ShardStore, number: u64, index: u64, position: &[u8]) -> Result<(), StorageError> {
    let id = PointId::Num(number);
    let mut batch = store.batch();
    batch.put_head(&id, &PointHead { version: index, vectors_version: index });
    batch.put_payload(&id, &Payload::default());
    batch.put_vectors(&id, &NamedVectors::from([(String::new(), vector(number))]));
    batch.set_position(position);
    store.commit(batch)
}

impl StateMachine for Points {
    fn apply(&self, entries: &[Committed<'_>], position: &Position) -> Result<Vec<Vec<u8>>, StorageError> {
        let mut replies = Vec::new();
        for entry in entries {
            match entry.command {
                Some(command) => {
                    let number = u64::from_be_bytes(command[..8].try_into().unwrap());
                    put(&self.store, number, entry.index, &position.0)?;
                    replies.push(Vec::new());
                }
                None => {
                    let mut batch = self.store.batch();
                    batch.set_position(&position.0);
                    self.store.commit(batch)?;
                }
            }
        }
        Ok(replies)
    }

    fn position(&self) -> Result<Option<Position>, StorageError> {
        Ok(self.store.position()?.map(Position))
    }

    fn flush(&self) -> Result<(), StorageError> {
        self.store.flush()
    }

    fn export(&self, folder: &Path) -> Result<Position, StorageError> {
        Ok(Position(self.store.view().dump(folder)?.unwrap_or_default()))
    }

    fn import(&self, folder: &Path, position: &Position) -> Result<(), StorageError> {
        self.store.replace(folder, &position.0)
    }
}

fn check_points(store: &ShardStore, numbers: &[u64]) {
    for number in numbers {
        let vectors = store.vectors(&PointId::Num(*number)).unwrap();
        assert_eq!(vectors[""], vector(*number), "point {number}");
    }
}

/// A command as large as the point's vector.
fn command(number: u64) -> Vec<u8> {
    let mut command = number.to_be_bytes().to_vec();
    command.resize(DIM * 4, 0);
    command
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_refuses_writes_below_the_disk_reserve_and_recovers() {
    let Some(device) = Device::mount() else { return };
    let logs = Arc::new(LogDb::open(&device.path().join("raftdb"), &db_settings(RESERVE_BYTES)).unwrap());
    let points = PointDb::open(&device.path().join("kvdb"), &db_settings(RESERVE_BYTES)).unwrap();
    let node = Node::new(logs.clone(), settings());
    let store = points.shard(ShardId(1));
    let group = node.start_group(ShardId(1), Arc::new(Points { store: store.clone() })).await.unwrap();

    // 30 MiB are used by another file.
    let ballast = device.path().join("ballast");
    std::fs::write(&ballast, vec![0u8; 30 << 20]).unwrap();
    let mut acknowledged = Vec::new();
    let mut refusal = None;
    'fill: for round in 0..1_000u64 {
        let numbers: Vec<u64> = (round * 8..round * 8 + 8).collect();
        let proposals = numbers.iter().map(|number| group.propose(command(*number)));
        for (number, outcome) in numbers.iter().zip(futures::future::join_all(proposals).await) {
            match outcome {
                Ok(_) => acknowledged.push(*number),
                Err(error) => {
                    refusal = Some(error);
                    break 'fill;
                }
            }
        }
    }
    // Entries accepted before the refusal were still written, within the reserve.
    match refusal.expect("no write was refused") {
        ProposeError::Storage(error) => assert!(matches!(*error, StorageError::OutOfDisk { .. }), "{error}"),
        other => panic!("{other}"),
    }
    assert!(acknowledged.len() > 100, "{}", acknowledged.len());
    group.read_barrier().await.unwrap();
    check_points(&store, &acknowledged);
    assert!(group.status().is_leader);

    std::fs::remove_file(&ballast).unwrap();
    for number in 10_000..10_050 {
        group.propose(command(number)).await.unwrap();
        acknowledged.push(number);
    }
    check_points(&store, &acknowledged);
    node.shutdown().await.unwrap();
    drop((group, node, store, points, logs));

    // The last tasks of the group may hold the database for a little longer.
    let points = loop {
        match PointDb::open(&device.path().join("kvdb"), &db_settings(RESERVE_BYTES)) {
            Err(error) if error.is_open_in_this_process() => tokio::time::sleep(Duration::from_millis(10)).await,
            opened => break opened.unwrap(),
        }
    };
    check_points(&points.shard(ShardId(1)), &acknowledged);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_recovers_after_its_log_ran_out_of_space() {
    let Some(device) = Device::mount() else { return };
    // Without a reserve no write is refused early, so the log itself runs out of space.
    let logs = Arc::new(LogDb::open(&device.path().join("raftdb"), &db_settings(0)).unwrap());
    let points = PointDb::open(&device.path().join("kvdb"), &db_settings(0)).unwrap();
    let node = Node::new(logs, settings());
    let store = points.shard(ShardId(1));
    let group = node.start_group(ShardId(1), Arc::new(Points { store: store.clone() })).await.unwrap();
    let ballast = device.fill_up(0);
    let writer = tokio::spawn({
        let group = group.clone();
        async move {
            let mut acknowledged = Vec::new();
            // More than the space that the log has preallocated.
            for number in 0..200 {
                match group.propose(command(number)).await {
                    Ok(_) => acknowledged.push(number),
                    Err(ProposeError::Storage(error)) if matches!(*error, StorageError::OutOfDisk { .. }) => {}
                    Err(other) => panic!("{other}"),
                }
            }
            acknowledged
        }
    });
    // Waits for the first failure. Until then proposals are accepted, or wait in the queue, which may also get full.
    let timeout = Duration::from_millis(100);
    loop {
        match tokio::time::timeout(timeout, group.propose(command(1_000))).await {
            Ok(Err(ProposeError::Storage(_) | ProposeError::QueueFull { .. })) => break,
            Ok(Err(other)) => panic!("{other}"),
            Ok(Ok(_)) | Err(_) => {}
        }
    }
    group.read_barrier().await.unwrap();
    std::fs::remove_file(ballast).unwrap();
    let acknowledged = writer.await.unwrap();
    while let Err(ProposeError::Storage(_) | ProposeError::QueueFull { .. }) = group.propose(command(2_000)).await {
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    check_points(&store, &acknowledged);
    check_points(&store, &[2_000]);
    node.shutdown().await.unwrap();
}

#[test]
fn the_point_store_recovers_after_its_disk_was_full() {
    let Some(device) = Device::mount() else { return };
    let points = PointDb::open(&device.path().join("kvdb"), &db_settings(0)).unwrap();
    let store = points.shard(ShardId(1));
    for number in 0..40 {
        put(&store, number, number, b"").unwrap();
    }
    points.flush().unwrap();
    for number in 40..80 {
        put(&store, number, number, b"").unwrap();
    }
    let ballast = device.fill_up(0);
    let outcome = points.flush();
    assert!(matches!(outcome, Err(StorageError::OutOfDisk { .. })), "{outcome:?}");
    let outcome = put(&store, 80, 80, b"");
    assert!(matches!(outcome, Ok(()) | Err(StorageError::OutOfDisk { .. })), "{outcome:?}");
    check_points(&store, &(0..80).collect::<Vec<_>>());

    std::fs::remove_file(ballast).unwrap();
    // RocksDB checks for free space every few seconds. Calling it more often would delay its recovery.
    let mut outcome = points.flush();
    for _ in 0..45 {
        if outcome.is_ok() {
            break;
        }
        std::thread::sleep(Duration::from_secs(2));
        outcome = points.flush();
    }
    outcome.unwrap();
    put(&store, 81, 81, b"").unwrap();
    points.flush().unwrap();
    drop((store, points));
    let points = PointDb::open(&device.path().join("kvdb"), &db_settings(0)).unwrap();
    check_points(&points.shard(ShardId(1)), &(0..80).chain([81]).collect::<Vec<_>>());
}

#[test]
fn a_server_says_that_its_disk_is_full() {
    let Some(device) = Device::mount() else { return };
    let folder = device.path().join("storage");
    let settings = |reserve| [("STORAGE__DISK_RESERVE_MB", reserve), ("STORAGE__MEMTABLE_MB", "4")];
    // More than the disk has.
    let want = ["error: the device that holds ", " has no free space beyond storage.disk_reserve_mb"];
    process::check_refused(&mut process::command(&folder, &settings("1000")), 6, &want);

    let mut server = Server::start(&folder, &settings("64"));
    let ballast = device.fill_up(RESERVE_BYTES / 2);
    server.wait_for_event("the disk is nearly full: writes are refused, except for deletions");
    std::fs::remove_file(ballast).unwrap();
    server.wait_for_event("there is enough disk space for writes again");
}

fn upsert(numbers: Range<u64>) -> PointOp {
    let point = |number: u64| Point {
        id: PointId::Num(number),
        vectors: NamedVectors::from([(String::new(), vector(number))]),
        payload: Payload::default(),
    };
    PointOp::Upsert { points: numbers.map(point).collect(), mode: UpsertMode::Upsert, update_filter: None }
}

/// A service with the collection `c` of 100 points.
async fn open_service(storage_path: &Path, snapshots_path: &Path, disk_reserve_bytes: u64) -> Service {
    let mut settings =
        ServiceSettings { snapshots_path: snapshots_path.to_owned(), ..ServiceSettings::small(storage_path) };
    settings.node.disk_reserve_bytes = disk_reserve_bytes;
    let service = Service::open(settings).await.unwrap();
    if !service.collection_exists("c").await.unwrap() {
        let by_name = [(String::new(), VectorParams::new(DIM as u64, Metric::Dot))].into();
        let config = CollectionConfig::new(VectorsConfig { is_single: true, by_name });
        service.create_collection(CollectionName::new("c").unwrap(), config, None).await.unwrap();
    }
    service.write("c", upsert(0..100), WAIT).await.unwrap();
    service
}

#[tokio::test(flavor = "multi_thread")]
async fn points_and_collections_are_deleted_below_the_disk_reserve() {
    let Some(device) = Device::mount() else { return };
    let snapshots = tempfile::tempdir().unwrap();
    let service = open_service(&device.path().join("storage"), snapshots.path(), RESERVE_BYTES).await;
    let delete = |numbers: Range<u64>| {
        let select = PointSelector::Ids(numbers.map(PointId::Num).collect());
        service.write("c", PointOp::Delete { select }, WAIT)
    };
    // Not close to the limits: the databases may remove some files meanwhile.
    let margin = 24 << 20;
    let ballast = device.fill_up(RESERVE_BYTES - margin);
    let refused = service.write("c", upsert(100..101), WAIT).await;
    assert!(matches!(refused, Err(EngineError::OutOfDisk { .. })), "{refused:?}");
    delete(0..50).await.unwrap();
    assert_eq!(service.collection_report("c").await.unwrap().point_count, 50);
    std::fs::remove_file(ballast).unwrap();

    let ballast = device.fill_up(RESERVE_BYTES / 2 - margin);
    let refused = delete(50..60).await;
    assert!(matches!(refused, Err(EngineError::OutOfDisk { .. })), "{refused:?}");
    std::fs::remove_file(ballast).unwrap();

    device.fill_up(RESERVE_BYTES - margin);
    assert!(service.delete_collection("c", None).await.unwrap());
    service.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_that_does_not_fit_on_the_disk_leaves_no_files() {
    let Some(device) = Device::mount() else { return };
    let folder = tempfile::tempdir().unwrap();
    for reserve_bytes in [0, RESERVE_BYTES] {
        let service = open_service(folder.path(), device.path(), reserve_bytes).await;
        let of = SnapshotsOf::Collection("c".to_owned());
        // The vectors have 6.4 MB. With a reserve, the disk counts as full before it is.
        let ballast = device.fill_up(if reserve_bytes > 0 { reserve_bytes } else { 1 << 20 });
        let full = |outcome: Result<_, BackupError>| match outcome {
            Err(BackupError::Engine(EngineError::OutOfDisk { .. })) => {}
            Err(other) => panic!("{other}"),
            Ok(_) => panic!("it fits"),
        };
        if reserve_bytes > 0 {
            let taken = device.path().join("taken");
            std::fs::write(&taken, vec![1_u8; 2 << 20]).unwrap();
            full(service.create_snapshot(&of).await.map(|_| ()));
            full(service.receive_snapshot().map(|_| ()));
            std::fs::remove_file(taken).unwrap();
        } else {
            full(service.create_snapshot(&of).await.map(|_| ()));
            let mut receiving = service.receive_snapshot().unwrap();
            let mut outcome = Ok(());
            while outcome.is_ok() {
                outcome = receiving.write(vec![1; 1 << 20]).await;
            }
            full(outcome);
        }
        assert_eq!(all_files(device.path()), std::slice::from_ref(&ballast));
        assert!(service.snapshots(&of).await.unwrap().is_empty());
        std::fs::remove_file(ballast).unwrap();
        let made = service.create_snapshot(&of).await.unwrap();
        assert!(service.delete_snapshot(&of, &made.name).await.unwrap());
        service.shutdown().await.unwrap();
    }
}
