//! Replaces the state of a replica by that of another one.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use quiver_core::index::Stop;
use quiver_model::ids::ShardId;
use quiver_model::write::UpsertMode;
use quiver_model::{NamedVectors, Payload, Point, PointId, PointOp, PointSelector};
use quiver_storage::{PointDb, StorageError};

use super::*;
use crate::PART_POINTS_MAX;
use crate::tests::{DB, Reference, Rng, check_equal, reopen, settings};

const SHARD: ShardId = ShardId(3);

/// A replica, the points it should have, and the last index of its log.
struct TestReplica {
    dir: tempfile::TempDir,
    db: PointDb,
    replica: Replica,
    reference: Reference,
    index: u64,
    calls: Arc<AtomicUsize>,
}

fn open(db: &PointDb, dir: &Path, calls: &Arc<AtomicUsize>) -> Replica {
    let calls = Arc::clone(calls);
    let on_change = Box::new(move || _ = calls.fetch_add(1, Ordering::SeqCst));
    Replica::open(db.shard(SHARD), settings(&dir.join("index"), true), on_change).unwrap()
}

impl TestReplica {
    fn new() -> TestReplica {
        let dir = tempfile::tempdir().unwrap();
        let db = PointDb::open(&dir.path().join("kvdb"), &DB).unwrap();
        let calls = Arc::default();
        let replica = open(&db, dir.path(), &calls);
        TestReplica { dir, db, replica, reference: Reference::default(), index: 0, calls }
    }

    fn change(&mut self, rng: &mut Rng, steps: usize) {
        for _ in 0..steps {
            let op = rng.op();
            self.reference.apply(&op);
            self.index += 1;
            let command = encode_command(&op);
            let entry = Entry { index: self.index, command: Some(&command) };
            self.replica.apply(&[entry], &self.index.to_be_bytes()).unwrap();
        }
    }

    fn check(&self, reference: &Reference, rng: &mut Rng) {
        let shard = self.replica.shard();
        shard.validate().unwrap();
        check_equal(&shard, reference, rng);
    }

    /// Restarts as after a crash, which loses what was not flushed.
    fn crash(self) -> TestReplica {
        let TestReplica { dir, db, replica, reference, index, calls } = self;
        drop(replica);
        let db = reopen(db, dir.path());
        let replica = open(&db, dir.path(), &calls);
        TestReplica { dir, db, replica, reference, index, calls }
    }
}

#[test]
fn an_imported_state_replaces_the_previous_one() {
    let mut rng = Rng(11);
    let (mut leader, mut behind) = (TestReplica::new(), TestReplica::new());
    behind.change(&mut rng, 80);
    behind.replica.shard().checkpoint().unwrap();
    // Each import switches to the other copy.
    for round in 0..3 {
        leader.change(&mut rng, 120);
        let files = tempfile::tempdir().unwrap();
        let position = leader.replica.export(files.path()).unwrap().unwrap();
        assert_eq!(position, leader.index.to_be_bytes());
        let before = behind.replica.shard();
        let (points, calls) = (before.point_count(), behind.calls.load(Ordering::SeqCst));
        behind.replica.import(files.path(), &position).unwrap();
        behind.check(&leader.reference, &mut rng);
        assert_eq!(behind.replica.shard().position().unwrap(), Some(position.clone()));
        assert!(behind.calls.load(Ordering::SeqCst) > calls, "index work is not announced");
        // The old shard can still be read.
        assert_eq!(before.point_count(), points);
        before.validate().unwrap();
        let (reader, read) = (std::thread::spawn(move || before.point_count()), points);
        assert_eq!(reader.join().unwrap(), read);
        while behind.replica.shard().index_work(64) > 0 {}
        behind.replica.shard().checkpoint().unwrap();
        // The import is durable without a flush.
        behind = behind.crash();
        behind.check(&leader.reference, &mut rng);
        assert_eq!(behind.db.shards().unwrap(), [SHARD]);
        assert_eq!(behind.db.shard(SHARD).is_second_copy(), round % 2 == 0);
        behind.index = leader.index;
    }
}

#[test]
fn an_exported_state_includes_the_indexes() {
    let mut rng = Rng(13);
    let (mut leader, behind) = (TestReplica::new(), TestReplica::new());
    leader.change(&mut rng, 300);
    while leader.replica.shard().index_work(64) > 0 {}
    leader.replica.shard().checkpoint().unwrap();
    let linked = leader.replica.shard().status().indexed_vector_count;
    assert!(linked > 50, "{linked}");
    // Newer than the checkpoint.
    leader.change(&mut rng, 20);
    let files = tempfile::tempdir().unwrap();
    let position = leader.replica.export(files.path()).unwrap().unwrap();
    behind.replica.import(files.path(), &position).unwrap();
    let shard = behind.replica.shard();
    assert!(shard.rebuild_reasons().is_empty(), "{:?}", shard.rebuild_reasons());
    let (there, tail) = (shard.status().indexed_vector_count, shard.status().tail_vector_count);
    assert!(there > linked / 2 && tail > 0, "{there} of {linked} are linked, {tail} are not");
    behind.check(&leader.reference, &mut rng);
    // If it is damaged, the indexes are rebuilt.
    let slots = std::fs::read_dir(files.path()).unwrap().map(|entry| entry.unwrap().path());
    let slots = slots.into_iter().find(|path| path.to_str().unwrap().ends_with(".slots")).unwrap();
    let mut bytes = std::fs::read(&slots).unwrap();
    bytes[20] ^= 1;
    std::fs::remove_file(&slots).unwrap();
    std::fs::write(&slots, bytes).unwrap();
    behind.replica.import(files.path(), &position).unwrap();
    let shard = behind.replica.shard();
    assert_eq!((shard.rebuild_reasons().len(), shard.status().indexed_vector_count), (1, 0));
    behind.check(&leader.reference, &mut rng);
}

#[test]
fn importing_a_damaged_state_changes_nothing() {
    let mut rng = Rng(12);
    let (mut leader, mut behind) = (TestReplica::new(), TestReplica::new());
    leader.change(&mut rng, 100);
    behind.change(&mut rng, 60);
    behind.replica.shard().flush().unwrap();
    let files = tempfile::tempdir().unwrap();
    let position = leader.replica.export(files.path()).unwrap().unwrap();
    let file = files.path().join("state");
    let sound = std::fs::read(&file).unwrap();
    let mut bad = sound.clone();
    let last = bad.len() - 20;
    bad[last] ^= 1;
    std::fs::write(&file, &bad).unwrap();
    assert!(matches!(behind.replica.import(files.path(), &position), Err(StorageError::Damaged { .. })));
    let reference = std::mem::take(&mut behind.reference);
    behind.check(&reference, &mut rng);
    // The next start or import removes what was loaded of it.
    behind = behind.crash();
    behind.check(&reference, &mut rng);
    std::fs::write(&file, &sound).unwrap();
    behind.replica.import(files.path(), &position).unwrap();
    behind.check(&leader.reference, &mut rng);
}

/// As a download by a slow client is.
#[test]
fn an_import_does_not_wait_for_a_long_read_of_a_replaced_state() {
    let (mut leader, behind) = (TestReplica::new(), TestReplica::new());
    leader.change(&mut Rng(15), 50);
    let files = tempfile::tempdir().unwrap();
    let position = leader.replica.export(files.path()).unwrap().unwrap();
    let import = || behind.replica.import(files.path(), &position).unwrap();
    import();
    let replaced = behind.replica.shard();
    assert!(replaced.point_count() > 0);
    import();
    let (stop, (done, is_done)) = (Stop::new(), std::sync::mpsc::channel());
    std::thread::scope(|scope| {
        let is_over = stop.clone();
        let read = move || replaced.dump::<ReadError>(&BTreeSet::new(), &is_over, &mut |_| Ok(())).is_ok();
        scope.spawn(move || while read() {});
        scope.spawn(|| {
            import();
            done.send(()).unwrap();
        });
        let imported = is_done.recv_timeout(std::time::Duration::from_secs(30));
        stop.raise();
        imported.unwrap();
    });
}

/// Its removal waits for them.
#[test]
fn a_replica_that_is_given_up_ends_long_commands_and_exports() {
    const POINTS: u64 = 600;
    let given_up = TestReplica::new();
    let apply = |index: u64, op: &PointOp| {
        let command = encode_command(op);
        given_up.replica.apply(&[Entry { index, command: Some(&command) }], &index.to_be_bytes())
    };
    let point = |n| Point { id: PointId::Num(n), vectors: NamedVectors::new(), payload: Payload::default() };
    let (points, mode) = ((0..POINTS).map(point).collect(), UpsertMode::Upsert);
    apply(1, &PointOp::Upsert { points, mode, update_filter: None }).unwrap();
    given_up.replica.give_up();
    let files = tempfile::tempdir().unwrap();
    assert!(given_up.replica.export(files.path()).is_err());
    let select = PointSelector::Ids((0..POINTS).map(PointId::Num).collect());
    assert!(apply(2, &PointOp::Delete { select }).is_err());
    assert_eq!(given_up.replica.shard().point_count(), POINTS - PART_POINTS_MAX as u64);
}

#[test]
fn delete_all_removes_both_copies_and_their_checkpoints() {
    let mut rng = Rng(13);
    let (mut leader, behind) = (TestReplica::new(), TestReplica::new());
    leader.change(&mut rng, 50);
    let files = tempfile::tempdir().unwrap();
    let position = leader.replica.export(files.path()).unwrap().unwrap();
    behind.replica.import(files.path(), &position).unwrap();
    let TestReplica { dir, db, replica, .. } = behind;
    drop(replica);
    Replica::delete_all(&db.shard(SHARD), &dir.path().join("index")).unwrap();
    assert!(db.shards().unwrap().is_empty());
    assert!(!db.shard(SHARD).is_second_copy());
    assert_eq!(db.shard(SHARD).view().iter_heads(None).count(), 0);
    assert!(!dir.path().join("index").exists() && !dir.path().join("index.second").exists());
}
