//! Numbers the points of a shard. All indexes refer to a point by this number, its slot.
//!
//! `table` allocates slots and decides by `epochs` when one may be reused. `slot_ids` maps slots to point IDs, and `ids` maps them back.
//! `bitmap` holds sets of slots, and `slot_values` holds a value of any size for each slot.

mod bitmap;
mod epochs;
mod ids;
mod slot_ids;
mod slot_values;
mod table;

use std::sync::atomic;

pub use bitmap::{BLOCK_WORDS, Bitmap, Block, LiveBits, push_slots, slots_of_word};
pub use ids::{Ids, PointLocation};
pub use slot_values::SlotValues;
pub use table::{Epoch, Pin, SLOT_COUNT_MAX, Slots, SlotsFull, Unused};
