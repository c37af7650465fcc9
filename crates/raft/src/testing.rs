//! A state machine, a transport and settings for the tests of this crate and of the crates that use it.

#![allow(clippy::unwrap_used)]

use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::{Condvar, Mutex};
use quiver_model::ShardId;
use quiver_storage::{DbSettings, LogDb, StorageError};
use tempfile::TempDir;

use crate::{
    APPLY_BYTES_MAX, Committed, Message, Peer, PendingAnswer, Position, Settings, SnapshotFiles, StateMachine,
    Transport,
};

pub const SHARD: ShardId = ShardId(7);

pub fn db_settings() -> DbSettings {
    DbSettings { block_cache_bytes: 1 << 20, memtable_bytes: 1 << 20, reserve_bytes: 0 }
}

pub fn settings() -> Settings {
    Settings {
        queue_entries_max: 1_000,
        queue_bytes_max: 1 << 20,
        snapshot_entries: 1_000_000,
        snapshot_bytes: 1 << 30,
        log_kept_bytes: 0,
        archive_log_bytes: 0,
        start_timeout: Duration::from_secs(20),
        lingers_for: Duration::from_secs(5),
        lingering_max: 32,
        turns_max: 32,
    }
}

pub fn open_logs(folder: &Path) -> Arc<LogDb> {
    Arc::new(LogDb::open(folder, &db_settings()).unwrap())
}

/// A [`Transport`] that never finishes sending a snapshot.
pub trait MessagesOnly: Send + Sync + 'static {
    /// [`Transport::ask`].
    fn ask(&self, to: &Peer, message: Message, within: Duration) -> PendingAnswer;
}

impl<T: MessagesOnly> Transport for T {
    fn ask(&self, to: &Peer, message: Message, within: Duration) -> PendingAnswer {
        MessagesOnly::ask(self, to, message, within)
    }

    fn send_snapshot(&self, _: &Peer, _: ShardId, _: Vec<u8>, _: SnapshotFiles) -> PendingAnswer {
        Box::pin(std::future::pending())
    }
}

/// A command that [`TestMachine`] must get without others before it.
pub(crate) const BEGINS_BATCH: u32 = u32::MAX;
/// A command of which [`TestMachine`] must not get more than two together.
pub(crate) const HALF_A_BATCH: u32 = u32::MAX - 1;

/// A state machine that records the applied commands, and which of them survive a crash.
#[derive(Default)]
pub struct TestMachine {
    pub(crate) live: Mutex<MachineState>,
    pub(crate) durable: Mutex<MachineState>,
    /// Number of entries in each call of `apply`.
    pub(crate) batches: Mutex<Vec<usize>>,
    /// How many calls of `apply` have begun.
    pub(crate) apply_count: AtomicUsize,
    pub(crate) flush_count: AtomicUsize,
    pub(crate) is_full: AtomicBool,
    pub(crate) is_broken: AtomicBool,
    pub(crate) is_held: Mutex<bool>,
    released: Condvar,
    /// How often a snapshot was installed.
    pub import_count: AtomicUsize,
    /// How often a snapshot was exported for another node.
    pub export_count: AtomicUsize,
    /// The disk has room for a part of a snapshot only.
    pub cannot_export: AtomicBool,
    /// Used at every flush to check that no entry was purged before it was durable.
    pub(crate) logs: Mutex<Weak<LogDb>>,
}

#[derive(Clone, Default)]
pub(crate) struct MachineState {
    pub(crate) position: Option<Position>,
    pub(crate) commands: Vec<(u64, Vec<u8>)>,
}

impl TestMachine {
    /// The state machine after a crash.
    pub fn after_crash(&self) -> Arc<TestMachine> {
        let durable = self.durable.lock().clone();
        Arc::new(TestMachine {
            live: Mutex::new(durable.clone()),
            durable: Mutex::new(durable),
            ..TestMachine::default()
        })
    }

    pub fn commands(&self) -> Vec<Vec<u8>> {
        self.live.lock().commands.iter().map(|(_, command)| command.clone()).collect()
    }

    /// Nothing is applied or imported until [`TestMachine::release`].
    pub fn hold(&self) {
        *self.is_held.lock() = true;
    }

    pub fn release(&self) {
        *self.is_held.lock() = false;
        self.released.notify_all();
    }

    fn check_disk(&self) -> Result<(), StorageError> {
        if self.is_broken.load(Ordering::SeqCst) {
            return Err(StorageError::Failed { path: "test".into(), what: "broken".to_owned() });
        }
        if self.is_full.load(Ordering::SeqCst) {
            return Err(StorageError::OutOfDisk { path: "test".into() });
        }
        Ok(())
    }
}

impl StateMachine for TestMachine {
    fn apply(&self, entries: &[Committed<'_>], position: &Position) -> Result<Vec<Vec<u8>>, StorageError> {
        self.apply_count.fetch_add(1, Ordering::SeqCst);
        let mut is_held = self.is_held.lock();
        self.released.wait_while(&mut is_held, |is_held| *is_held);
        self.check_disk()?;
        self.batches.lock().push(entries.len());
        let mut later = entries.iter().filter_map(|entry| entry.command).skip(1);
        assert!(!later.any(|command| command == BEGINS_BATCH.to_be_bytes()), "other commands come first");
        let mut live = self.live.lock();
        live.position = Some(position.clone());
        let mut replies = Vec::new();
        for entry in entries {
            if let Some(command) = entry.command {
                live.commands.push((entry.index, command.to_vec()));
                replies.push([b"did ", command].concat());
            }
        }
        Ok(replies)
    }

    fn apply_bytes(&self, command: &[u8]) -> usize {
        match command.try_into().map(u32::from_be_bytes) {
            Ok(BEGINS_BATCH) => usize::MAX,
            Ok(HALF_A_BATCH) => APPLY_BYTES_MAX / 2,
            _ => command.len(),
        }
    }

    fn position(&self) -> Result<Option<Position>, StorageError> {
        Ok(self.live.lock().position.clone())
    }

    fn flush(&self) -> Result<(), StorageError> {
        self.check_disk()?;
        let live = self.live.lock().clone();
        if let Some(logs) = self.logs.lock().upgrade() {
            let durable = self.durable.lock().commands.last().map_or(0, |(index, _)| *index);
            let first = logs.bounds(SHARD).indexes.start;
            assert!(first <= durable + 1, "purged to {first}, flushed to {durable}");
        }
        *self.durable.lock() = live;
        self.flush_count.fetch_add(1, Ordering::SeqCst);
        Ok(())
    }

    fn export(&self, folder: &Path) -> Result<Position, StorageError> {
        let MachineState { position, commands } = self.live.lock().clone();
        let position = position.unwrap();
        self.export_count.fetch_add(1, Ordering::SeqCst);
        std::fs::write(folder.join("state"), postcard::to_vec(&(&position.0, commands)).unwrap()).unwrap();
        match self.cannot_export.load(Ordering::SeqCst) {
            true => Err(StorageError::OutOfDisk { path: folder.to_owned() }),
            false => Ok(position),
        }
    }

    fn import(&self, folder: &Path, position: &Position) -> Result<(), StorageError> {
        let mut is_held = self.is_held.lock();
        self.released.wait_while(&mut is_held, |is_held| *is_held);
        self.check_disk()?;
        let bytes = std::fs::read(folder.join("state")).unwrap();
        let (exported_at, commands): (Vec<u8>, Vec<(u64, Vec<u8>)>) = postcard::from_bytes(&bytes).unwrap();
        assert_eq!(exported_at, position.0);
        let state = MachineState { position: Some(position.clone()), commands };
        *self.durable.lock() = state.clone();
        *self.live.lock() = state;
        self.import_count.fetch_add(1, Ordering::SeqCst);
        Ok(())
    }

    fn give_up(&self) {
        self.release();
    }
}

/// A copy of the files as they are now, which is about what a killed process leaves on disk.
pub fn crash_image(folder: &Path) -> TempDir {
    let copy = tempfile::tempdir().unwrap();
    std::fs::create_dir(copy.path().join("db")).unwrap();
    for part in ["", "db"] {
        for entry in std::fs::read_dir(folder.join(part)).unwrap() {
            let entry = entry.unwrap();
            if entry.file_type().unwrap().is_file() {
                std::fs::copy(entry.path(), copy.path().join(part).join(entry.file_name())).unwrap();
            }
        }
    }
    copy
}
