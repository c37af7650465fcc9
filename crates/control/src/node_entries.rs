//! Small values that a node keeps in `raftdb`. Earlier versions ignore them.

use quiver_storage::{LogDb, StorageError};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::{decode, encode};

pub(crate) fn read_entry<T: DeserializeOwned>(logs: &LogDb, key: &str) -> Result<Option<T>, StorageError> {
    let value = logs.node_entry(key)?.map(|bytes| decode(&bytes)).transpose();
    value.map_err(|why| logs.damaged(format!("the entry `{key}` cannot be decoded: {why}")))
}

/// The value is durable after the next sync.
pub(crate) fn write_entry(logs: &LogDb, key: &str, value: &impl Serialize) -> Result<(), StorageError> {
    logs.put_node_entry(key, &encode(value))
}
