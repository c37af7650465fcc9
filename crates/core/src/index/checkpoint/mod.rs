//! Defines what the checkpoints of all indexes have in common.
//!
//! `file` is the container format, `parts` writes a structure into it as it is in memory, and `slot_table` stores the slots to which
//! the other files refer. Each index defines the contents of its own file in its own folder.

mod file;
mod join;
mod parts;
mod slot_table;

pub use file::{CheckpointError, FileKind};
pub use join::Join;

pub(super) use file::{CRC_BYTES, HEADER_BYTES, Header, Input, Output, array, beside, fingerprint};
pub(super) use parts::{PartReader, PartWriter, Stored, stored_fields};
