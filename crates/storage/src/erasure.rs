//! Notes of shards that were removed from a database, and whose bytes may still be in its files.
//!
//! A note is a node-level entry. It is written in the batch that deletes the shard's keys, so no crash or restart separates the two, and
//! is removed once the files have been compacted. Earlier versions ignore it.

use quiver_model::ShardId;

use crate::rocks::Rocks;

/// What the names of the notes begin with.
pub(crate) const PREFIX: &str = "erase ";

/// The name of a new note. It differs from that of an earlier removal of this shard, which may be being erased just now.
pub(crate) fn new_note(rocks: &Rocks, shard: ShardId) -> String {
    format!("{PREFIX}{} {}", shard.0, rocks.db.latest_sequence_number())
}

/// The shard that a note is about.
pub(crate) fn shard_of(note: &str) -> Option<ShardId> {
    note.strip_prefix(PREFIX)?.split(' ').next()?.parse().ok().map(ShardId)
}
