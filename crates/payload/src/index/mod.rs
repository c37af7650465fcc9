//! Field indexes: per shard and indexed path, from conditions to slots.
//!
//! Invariants:
//! - Derived state: an index has what [`FieldSpec::select`] finds in each point's payload, and nothing else.
//! - An index never changes which points satisfy a condition, except for words of texts (docs/protocol.md, "Full-text match").
//!   Slots that it cannot decide are reported as unsure, and their payloads decide.
//! - All that grows with the points is in arrays, which may be in files ([`quiver_paging::pager::Placement`]), but for compressed sets of slots.
//! - Conditions apply to single elements: two elements never satisfy one together.
//!
//! What it deliberately does not do: read payloads from storage, lock, combine conditions, or know ids (`shard` does).

mod checkpoint;
mod column;
mod dictionary;
mod field;
mod geo_index;
mod image;
mod lookup;
mod meter;
mod ordered;
mod pairs;
mod selection;
mod signatures;
mod stored_keys;
mod token_index;
mod tokens;
mod zones;

pub use checkpoint::{FieldWriter, PIECE_SLOTS, RestoringField};
pub(crate) use field::LONG_TEXT_BYTES;
pub use field::{Answer, FieldIndex, Order};
pub use image::ImageWriter;
pub use meter::Meter;
pub use selection::{FieldSpec, FieldValues};
pub use signatures::{RestoringSignatures, Signature, SignatureWriter, Signatures, ValueBits};
pub use token_index::{Bm25Scoring, TextStats};
pub use zones::{Zone, Zones};

#[cfg(test)]
mod tests;
