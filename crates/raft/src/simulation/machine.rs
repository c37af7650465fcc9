//! The state machine of a simulated node. It stores the numbers of the commands, and loses unflushed ones in a crash.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;
use quiver_storage::StorageError;

use super::executor::current;
use super::world::{NodeId, World};
use crate::encoding::decode_position;
use crate::{Committed, Position, StateMachine};

/// A command begins with its number in so many bytes; the rest is padding.
pub(super) const NUMBER_BYTES: usize = 8;

/// The state that survives a crash.
pub(super) type Disk = Arc<Mutex<MachineState>>;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct MachineState {
    position: Option<Position>,
    /// Index of the last entry.
    pub(super) applied: Option<u64>,
    /// Index and number of each command, in order.
    pub(super) commands: Vec<(u64, u64)>,
}

/// The last log index of the image from which a group may be founded.
pub(super) const IMAGE_INDEX: u64 = 40;

impl MachineState {
    /// Returns the state that an earlier group has left. No client uses the numbers of its commands.
    pub(super) fn image(position: Option<Position>) -> MachineState {
        let commands = (0..=IMAGE_INDEX).map(|index| (index, u64::MAX - index)).collect();
        MachineState { position, applied: Some(IMAGE_INDEX), commands }
    }
}

pub(super) struct SimulatedMachine {
    pub(super) world: Arc<World>,
    pub(super) node: NodeId,
    pub(super) live: Mutex<MachineState>,
    pub(super) disk: Disk,
}

impl SimulatedMachine {
    /// Starts with the state on disk.
    pub(super) fn open(world: Arc<World>, node: NodeId, disk: Disk) -> SimulatedMachine {
        let live = Mutex::new(disk.lock().clone());
        SimulatedMachine { world, node, live, disk }
    }

    /// The voters as of the last applied entry. `None` while they change.
    pub(super) fn voters(&self) -> Option<BTreeSet<NodeId>> {
        let position = self.live.lock().position.clone()?;
        let (_, members) = decode_position(&position).unwrap();
        match members.membership().get_joint_config().as_slice() {
            [voters] => Some(voters.clone()),
            _ => None,
        }
    }
}

fn number(command: &[u8]) -> u64 {
    u64::from_be_bytes(command[..NUMBER_BYTES].try_into().unwrap())
}

impl StateMachine for SimulatedMachine {
    fn apply(&self, entries: &[Committed<'_>], position: &Position) -> Result<Vec<Vec<u8>>, StorageError> {
        let mut live = self.live.lock();
        let mut replies = Vec::new();
        for entry in entries {
            let next = live.applied.map_or(0, |applied| applied + 1);
            assert_eq!(entry.index, next, "node {} is given an entry out of order", self.node);
            let number = entry.command.map(number);
            self.world.checks.lock().applied(self.node, entry.index, number);
            live.applied = Some(entry.index);
            if let Some(number) = number {
                live.commands.push((entry.index, number));
                replies.push(number.to_be_bytes().to_vec());
            }
        }
        live.position = Some(position.clone());
        // The database may flush at any time.
        if current().happens(2) {
            *self.disk.lock() = live.clone();
        }
        Ok(replies)
    }

    fn position(&self) -> Result<Option<Position>, StorageError> {
        Ok(self.live.lock().position.clone())
    }

    fn flush(&self) -> Result<(), StorageError> {
        *self.disk.lock() = self.live.lock().clone();
        Ok(())
    }

    fn export(&self, folder: &Path) -> Result<Position, StorageError> {
        let MachineState { position, applied, commands } = self.live.lock().clone();
        let empty = || StorageError::Failed { path: folder.to_owned(), what: "the state is empty".to_owned() };
        let position = position.ok_or_else(empty)?;
        let bytes = postcard::to_vec(&(&position.0, applied, commands)).unwrap();
        std::fs::write(folder.join("state"), bytes).unwrap();
        Ok(position)
    }

    fn import(&self, folder: &Path, position: &Position) -> Result<(), StorageError> {
        let bytes = std::fs::read(folder.join("state")).unwrap();
        let (exported_at, applied, commands): (Vec<u8>, Option<u64>, Vec<(u64, u64)>) =
            postcard::from_bytes(&bytes).unwrap();
        assert_eq!(exported_at, position.0);
        self.world.checks.lock().imported(self.node, applied.unwrap(), &commands);
        let state = MachineState { position: Some(position.clone()), applied, commands };
        *self.disk.lock() = state.clone();
        *self.live.lock() = state;
        Ok(())
    }
}
