//! The `meta` group's state machine: [`MetaState`] on disk and in memory.
//!
//! Commands and the stored state begin with the number of their format. They are written in format 1 as long as that has all
//! their settings, and in format 2 from then on. So nodes of the first version can be beside newer ones, and an operator can
//! go back to it, until a setting is used that it lacks.
//!
//! Formats 3 to 6 mark the [data formats](MetaState::data_format) 2 to 5. Earlier versions refuse them as too new, and so open
//! none of the data.
//!
//! The state is stored as a whole, which takes longer the more collections there are. So it is not stored with each change, but
//! with each flush: until then the log has the changes, and a restart applies them again.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use quiver_storage::{Committed, DAMAGED_POINTS_ADVICE, Position, ShardStore, StateMachine, StorageError};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::watch;

use crate::cold::ColdCommand;
use crate::command::{MetaCommand, MetaOutcome};
use crate::state::{COLD_DATA_FORMAT, MetaState};

/// `postcard`, with settings as the first version has them ([`crate::format1`]).
const FORMAT_1: u8 = 1;
/// JSON, to which later versions can add settings.
const FORMAT_2: u8 = 2;
/// The same JSON.
const FORMAT_3: u8 = 3;
/// The same JSON, in which strict mode may have `require_tenant_filter`.
const FORMAT_4: u8 = 4;
/// The same JSON, of a state that has a [`COLD_ENTRY`]. A command in this format is a [`ColdCommand`].
const FORMAT_5: u8 = 5;
/// The same as format 5, but the state also has a [`DIRECTORIES_ENTRY`], and there are more kinds of commands.
const FORMAT_6: u8 = 6;
/// Shard-level entry that holds the collections and aliases.
const STATE_ENTRY: &[u8] = b"meta_state";
/// Shard-level entry that holds the nodes and the placement of replicas.
const LAYOUT_ENTRY: &[u8] = b"meta_layout";
/// The shard-level entry with the records of cold shards. It is `postcard`, because there may be very many.
const COLD_ENTRY: &[u8] = b"meta_cold";
/// The shard-level entry with the cluster's directories in the archive, as JSON.
const DIRECTORIES_ENTRY: &[u8] = b"meta_directories";

/// This node's copy of the cluster's metadata.
pub struct Meta {
    store: ShardStore,
    /// As of the last applied command.
    state: ArcSwap<MetaState>,
    /// The position of `state`, if that is newer than the one in `store`. Locked while either changes.
    unstored: Mutex<Option<Position>>,
    /// Incremented with every change of `state`.
    changes: watch::Sender<u64>,
}

impl Meta {
    /// Reads the stored state. `store` is that of [`crate::META_GROUP`].
    pub fn open(store: ShardStore) -> Result<Meta, StorageError> {
        let state = ArcSwap::from_pointee(stored_state(&store)?);
        Ok(Meta { store, state, unstored: Mutex::default(), changes: watch::Sender::new(0) })
    }

    /// Notified after every change of the state.
    pub fn changes(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }

    fn set_state(&self, state: MetaState) {
        self.state.store(Arc::new(state));
        self.changes.send_modify(|count| *count += 1);
    }

    /// The state as of the last applied command. Never waits.
    pub fn state(&self) -> Arc<MetaState> {
        self.state.load_full()
    }

    /// Returns the state together with the index of the last log entry that it includes.
    pub fn state_with_index(&self) -> Result<(Arc<MetaState>, u64), StorageError> {
        let unstored = self.unstored.lock();
        let position = match &*unstored {
            Some(position) => Some(position.clone()),
            None => self.store.position()?.map(Position),
        };
        Ok((self.state(), position.and_then(|position| position.index()).unwrap_or(0)))
    }

    fn save(&self) -> Result<(), StorageError> {
        let mut unstored = self.unstored.lock();
        let Some(position) = &*unstored else { return Ok(()) };
        let (state, mut batch) = (self.state(), self.store.batch());
        let encoded = match state.data_format() {
            1 => encode(&*state),
            2 => as_json(FORMAT_3, &*state),
            3 => as_json(FORMAT_4, &*state),
            4 => {
                batch.put_entry(COLD_ENTRY, &encode(&state.cold)?);
                as_json(FORMAT_5, &*state)
            }
            _ => {
                batch.put_entry(COLD_ENTRY, &encode(&state.cold)?);
                batch.put_entry(DIRECTORIES_ENTRY, &as_json(FORMAT_6, &state.directories)?);
                as_json(FORMAT_6, &*state)
            }
        };
        batch.put_entry(STATE_ENTRY, &encoded?);
        batch.put_entry(LAYOUT_ENTRY, &encode(&**state.layout())?);
        batch.set_position(&position.0);
        self.store.commit(batch)?;
        *unstored = None;
        Ok(())
    }
}

fn stored_state(store: &ShardStore) -> Result<MetaState, StorageError> {
    let mut state = MetaState::default();
    if let Some(bytes) = store.entry(STATE_ENTRY)? {
        state = decode(&bytes, "the list of collections")?;
        match bytes.first() {
            Some(&FORMAT_3) => state.raise_data_format(2),
            Some(&FORMAT_4) => state.raise_data_format(3),
            Some(&FORMAT_5) => state.raise_data_format(4),
            Some(&FORMAT_6) => {
                state.raise_data_format(5);
                let directories = store.entry(DIRECTORIES_ENTRY)?.unwrap_or_default();
                state.directories = decode(&directories, "the list of archive directories")?;
            }
            _ => {}
        }
        if state.data_format() >= COLD_DATA_FORMAT {
            state.cold = decode(&store.entry(COLD_ENTRY)?.unwrap_or_default(), "the list of cold shards")?;
        }
    }
    if let Some(bytes) = store.entry(LAYOUT_ENTRY)? {
        state.set_layout(decode(&bytes, "the list of nodes")?);
    }
    Ok(state)
}

impl MetaCommand {
    /// The bytes to propose.
    pub fn encode(&self) -> Result<Vec<u8>, StorageError> {
        match self {
            MetaCommand::RaiseDataFormat => as_json(FORMAT_3, self),
            MetaCommand::RaiseDataFormatTo3 => as_json(FORMAT_4, self),
            _ => encode(self),
        }
    }

    /// Decodes a proposed command.
    pub fn decode(bytes: &[u8]) -> Result<MetaCommand, StorageError> {
        decode(bytes, "a change of the list of collections")
    }

    /// Whether the first version can read it.
    pub fn is_in_format_1(&self) -> bool {
        self.encode().is_ok_and(|bytes| bytes.first() == Some(&FORMAT_1))
    }
}

impl ColdCommand {
    /// Returns the bytes to propose.
    pub fn encode(&self) -> Result<Vec<u8>, StorageError> {
        as_json(if self.needed_data_format().0 == COLD_DATA_FORMAT { FORMAT_5 } else { FORMAT_6 }, self)
    }

    /// Returns whether a proposed command is one of these rather than a [`MetaCommand`].
    pub fn is_in(bytes: &[u8]) -> bool {
        matches!(bytes.first(), Some(&(FORMAT_5 | FORMAT_6)))
    }
}

impl MetaState {
    /// Applies a proposed command of either kind.
    pub fn apply_encoded(&mut self, index: u64, bytes: &[u8]) -> Result<MetaOutcome, StorageError> {
        Ok(match ColdCommand::is_in(bytes) {
            true => self.apply_cold(index, decode(bytes, "a change of cold shards")?),
            false => self.apply(index, MetaCommand::decode(bytes)?),
        })
    }
}

/// Decodes a reply of [`Meta`]; `None` if it is invalid.
pub fn outcome_from_reply(reply: &[u8]) -> Option<MetaOutcome> {
    postcard::from_bytes(reply).ok()
}

impl StateMachine for Meta {
    fn apply(&self, entries: &[Committed<'_>], position: &Position) -> Result<Vec<Vec<u8>>, StorageError> {
        let mut state = MetaState::clone(&self.state.load());
        let mut replies = Vec::with_capacity(entries.len());
        for entry in entries {
            if let Some(bytes) = entry.command {
                let outcome = state.apply_encoded(entry.index, bytes)?;
                // Cannot fail: a vector grows as needed, and every value of these types is serialisable.
                replies.push(postcard::to_vec(&outcome).unwrap_or_default());
            }
        }
        let mut unstored = self.unstored.lock();
        if !replies.is_empty() {
            self.set_state(state);
        }
        *unstored = Some(position.clone());
        Ok(replies)
    }

    fn position(&self) -> Result<Option<Position>, StorageError> {
        match &*self.unstored.lock() {
            Some(position) => Ok(Some(position.clone())),
            None => Ok(self.store.position()?.map(Position)),
        }
    }

    fn flush(&self) -> Result<(), StorageError> {
        self.save()?;
        self.store.flush()
    }

    /// Otherwise no collection could be deleted, and no replica moved away.
    fn makes_room(&self, _command: &[u8]) -> bool {
        true
    }

    fn export(&self, folder: &Path) -> Result<Position, StorageError> {
        self.save()?;
        let position = self.store.view().dump(folder)?;
        position.map(Position).ok_or_else(|| damaged("the list of collections", "it has no log position".to_owned()))
    }

    fn import(&self, folder: &Path, position: &Position) -> Result<(), StorageError> {
        self.store.replace(folder, &position.0)?;
        // Flushed now, as the group then drops the log before this position.
        self.store.flush()?;
        let mut unstored = self.unstored.lock();
        self.set_state(stored_state(&self.store)?);
        *unstored = None;
        Ok(())
    }
}

fn damaged(what: &'static str, found: String) -> StorageError {
    let what = format!("{what}: {found}");
    StorageError::Damaged { path: PathBuf::from("kvdb"), what, advice: DAMAGED_POINTS_ADVICE }
}

fn encode(value: &impl Serialize) -> Result<Vec<u8>, StorageError> {
    // Fails only if format 1 lacks a setting.
    postcard::serialize_with_flavor(value, vec![FORMAT_1]).or_else(|_| as_json(FORMAT_2, value))
}

fn as_json(format: u8, value: &impl Serialize) -> Result<Vec<u8>, StorageError> {
    let mut bytes = vec![format];
    let failed =
        |error: serde_json::Error| StorageError::Failed { path: PathBuf::from("kvdb"), what: error.to_string() };
    serde_json::to_writer(&mut bytes, value).map_err(failed)?;
    Ok(bytes)
}

fn decode<T: DeserializeOwned>(bytes: &[u8], what: &'static str) -> Result<T, StorageError> {
    let decoded = match bytes.split_first() {
        Some((&FORMAT_1, rest)) => postcard::from_bytes(rest).map_err(|error| format!("{error:?}")),
        Some((&(FORMAT_2..=FORMAT_6), rest)) => {
            let mut json = serde_json::Deserializer::from_slice(rest);
            // Metadata may nest as deeply as any JSON, and here it is nested itself.
            json.disable_recursion_limit();
            T::deserialize(&mut json).map_err(|error| error.to_string())
        }
        Some((&found, _)) if found > FORMAT_6 => {
            return Err(StorageError::FormatVersion { path: PathBuf::from("kvdb"), found, supported: FORMAT_6 });
        }
        _ => Err("it has no valid format version".to_owned()),
    };
    decoded.map_err(|found| damaged(what, found))
}

#[cfg(test)]
#[path = "meta_tests.rs"]
mod tests;
