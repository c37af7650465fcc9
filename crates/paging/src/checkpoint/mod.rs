//! Defines what the checkpoints of all indexes have in common.
//!
//! `file` is the container format, `parts` writes a structure into it as it is in memory, and `slot_table` stores the slots to which
//! the other files refer. Each index defines the contents of its own file in its own folder.

mod file;
mod join;
mod parts;
mod slot_table;

pub use file::{CRC_BYTES, CheckpointError, FileTag, HEADER_BYTES, Header, Input, Output, array, beside, fingerprint};
pub use join::Join;
pub use parts::{PartReader, PartWriter, Stored};
