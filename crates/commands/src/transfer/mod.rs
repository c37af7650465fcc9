//! How `export`, `import` and `migrate` list, read and create a whole collection. Modules are in reading order.
//!
//! Invariants:
//! - Points are read one shard key at a time, because keys may share IDs and a request wakes only so many shards.
//! - What was read is checked against a total that does not come from the list of keys.
//! - Shards that were cold are offloaded again, and whatever is not carried is reported.
//! - Quiver's extensions are requested with headers, which Qdrant and earlier releases ignore.

pub(crate) mod aliases;
pub(crate) mod parts;
pub(crate) mod schema;
pub(crate) mod differences;
pub(crate) mod cold;
pub(crate) mod reader;
pub(crate) mod target;
