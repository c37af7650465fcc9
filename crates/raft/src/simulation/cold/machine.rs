//! The state machine of a simulated shard. It keeps a list of writes, and refuses writes while it is fenced.

use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;
use quiver_storage::StorageError;
use serde::{Deserialize, Serialize};

use crate::simulation::checks::Checks;
use crate::simulation::executor::current;
use crate::simulation::world::NodeId;
use crate::{Committed, Position, StateMachine};

/// The checks of one tenant, across all groups that it ever has. Their index is the place of a write in the tenant's list, counted from 1.
pub(super) type History = Arc<Mutex<Checks>>;

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) enum Command {
    /// Appends a unique number.
    Write(u64),
    /// These two name an attempt to offload.
    Fence(u64),
    Unfence(u64),
}

/// The place of a write in the list. It is `None` if the shard was fenced, and for other commands.
pub(super) type Reply = Option<u64>;

#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Contents {
    pub(super) position: Option<Vec<u8>>,
    pub(super) writes: Vec<u64>,
    pub(super) fence: Option<u64>,
}

pub(super) struct ShardMachine {
    node: NodeId,
    history: History,
    pub(super) live: Mutex<Contents>,
    /// This is what a crash leaves.
    pub(super) disk: Mutex<Contents>,
}

impl ShardMachine {
    pub(super) fn open(node: NodeId, history: History, contents: Contents) -> Arc<ShardMachine> {
        let machine = ShardMachine { node, history, live: Mutex::default(), disk: Mutex::default() };
        machine.replace(contents);
        Arc::new(machine)
    }

    fn replace(&self, contents: Contents) {
        for (place, number) in (1..).zip(&contents.writes) {
            self.history.lock().applied(self.node, place, Some(*number));
        }
        *self.disk.lock() = contents.clone();
        *self.live.lock() = contents;
    }

    fn apply_command(&self, live: &mut Contents, command: Command) -> Reply {
        match command {
            Command::Write(number) if live.fence.is_none() => {
                live.writes.push(number);
                let place = live.writes.len() as u64;
                self.history.lock().applied(self.node, place, Some(number));
                return Some(place);
            }
            Command::Write(_) => {}
            Command::Fence(attempt) => live.fence = live.fence.max(Some(attempt)),
            Command::Unfence(attempt) => _ = live.fence.take_if(|fence| *fence == attempt),
        }
        None
    }
}

impl StateMachine for ShardMachine {
    fn apply(&self, entries: &[Committed<'_>], position: &Position) -> Result<Vec<Vec<u8>>, StorageError> {
        let mut live = self.live.lock();
        let commands = entries.iter().filter_map(|entry| Some(postcard::from_bytes(entry.command?).unwrap()));
        let replies = commands.map(|command| postcard::to_vec(&self.apply_command(&mut live, command)).unwrap());
        let replies = replies.collect();
        live.position = Some(position.0.clone());
        // The database may flush at any time.
        if current().happens(10) {
            *self.disk.lock() = live.clone();
        }
        Ok(replies)
    }

    fn position(&self) -> Result<Option<Position>, StorageError> {
        Ok(self.live.lock().position.clone().map(Position))
    }

    fn flush(&self) -> Result<(), StorageError> {
        *self.disk.lock() = self.live.lock().clone();
        Ok(())
    }

    fn export(&self, folder: &Path) -> Result<Position, StorageError> {
        std::fs::write(folder.join("state"), postcard::to_vec(&*self.live.lock()).unwrap()).unwrap();
        let empty = || StorageError::Failed { path: folder.to_owned(), what: "the state is empty".to_owned() };
        self.position()?.ok_or_else(empty)
    }

    fn import(&self, folder: &Path, _position: &Position) -> Result<(), StorageError> {
        self.replace(postcard::from_bytes(&std::fs::read(folder.join("state")).unwrap()).unwrap());
        Ok(())
    }
}
