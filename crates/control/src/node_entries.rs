//! Small values that a node keeps in `raftdb`. Earlier versions ignore them.

use parking_lot::Mutex;
use quiver_storage::{LogDb, StorageError};
use serde::Serialize;
use serde::de::DeserializeOwned;
use uuid::Uuid;

use crate::{ControlPlane, decode, encode};

const SECRET_KEY: &str = "secret";

pub(crate) fn read_entry<T: DeserializeOwned>(logs: &LogDb, key: &str) -> Result<Option<T>, StorageError> {
    let value = logs.node_entry(key)?.map(|bytes| decode(&bytes)).transpose();
    value.map_err(|why| logs.damaged(format!("the entry `{key}` cannot be decoded: {why}")))
}

/// The value is durable after the next sync.
pub(crate) fn write_entry(logs: &LogDb, key: &str, value: &impl Serialize) -> Result<(), StorageError> {
    logs.put_node_entry(key, &encode(value))
}

impl ControlPlane {
    /// Returns random bytes that never leave this node. The first call creates them, and blocks until they are durable.
    pub fn node_secret(&self) -> Result<Vec<u8>, StorageError> {
        static CREATING: Mutex<()> = Mutex::new(());
        let _creating = CREATING.lock();
        if let Some(secret) = read_entry(&self.logs, SECRET_KEY)? {
            return Ok(secret);
        }
        let secret = [Uuid::new_v4(), Uuid::new_v4()].map(Uuid::into_bytes).concat();
        // A failed sync would stop the node.
        self.logs.check_free_space_for(|| true)?;
        write_entry(&self.logs, SECRET_KEY, &secret)?;
        self.logs.sync().map(|()| secret)
    }
}
