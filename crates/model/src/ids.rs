//! Identifiers. `PointId` is what users write; `Slot` is a dense number inside one shard's index.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize};
use siphasher::sip::SipHasher24;
use std::hash::Hasher;
use uuid::Uuid;

/// A user's id of a point: an unsigned integer, a UUID or any other text.
///
/// The derived order is the protocol's total order: all numbers before all UUIDs, numbers by value, UUIDs by their
/// 16 bytes. Texts come last, ordered by their bytes.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum PointId {
    /// 0 to 2^64 - 1.
    Num(u64),
    /// Printed lowercase and hyphenated.
    Uuid(Uuid),
    /// Since data format 2.
    Text(TextId),
}

/// The longest text of an id.
pub const TEXT_ID_BYTES_MAX: usize = 1_024;

/// A text of 1 to [`TEXT_ID_BYTES_MAX`] bytes that is no UUID. Its clones share the bytes.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize)]
pub struct TextId(Arc<str>);

impl TextId {
    /// Restores an ID from the text of an earlier one, without checking it again.
    pub fn from_stored(text: Arc<str>) -> TextId {
        TextId(text)
    }

    #[inline]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl<'de> Deserialize<'de> for TextId {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<TextId, D::Error> {
        match PointId::from_text(&String::deserialize(deserializer)?).map_err(D::Error::custom)? {
            PointId::Text(text) => Ok(text),
            uuid => Err(D::Error::custom(format_args!("{uuid} is a UUID"))),
        }
    }
}

/// A text of this many bytes is no id.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a text point ID must have 1 to {TEXT_ID_BYTES_MAX} bytes, this one has {0}")]
pub struct PointIdError(pub usize);

/// Ids that a message names: those of a damaged block.
const NAMED_MAX: usize = 1_000;

/// The first ids, for messages.
pub fn named(ids: &[PointId]) -> String {
    let shown: Vec<String> = ids.iter().take(NAMED_MAX).map(PointId::to_string).collect();
    let more = if ids.len() > NAMED_MAX { ", ..." } else { "" };
    format!("{}{more}", shown.join(", "))
}

/// Number of hash slots that ids are distributed over; shards own ranges of them.
pub const HASH_SLOT_COUNT: u64 = 16_384;

impl PointId {
    /// A UUID in the forms that the protocol accepts (hyphenated, 32 hex digits, braced, `urn:uuid:`; any case), else a text.
    pub fn from_text(text: &str) -> Result<PointId, PointIdError> {
        match Uuid::try_parse(text) {
            Ok(uuid) => Ok(PointId::Uuid(uuid)),
            Err(_) if (1..=TEXT_ID_BYTES_MAX).contains(&text.len()) => Ok(PointId::Text(TextId(text.into()))),
            Err(_) => Err(PointIdError(text.len())),
        }
    }

    /// Its text, if it is neither a number nor a UUID.
    #[inline]
    pub fn as_text(&self) -> Option<&str> {
        match self {
            PointId::Text(text) => Some(text.as_str()),
            PointId::Num(_) | PointId::Uuid(_) => None,
        }
    }

    /// SipHash-2-4 with a key of zeros over the id's bytes: 8 little-endian bytes of a number, the 16 bytes of a UUID, the
    /// UTF-8 of a text.
    ///
    /// It must never change: routing and the `slice` condition depend on it.
    pub fn stable_hash(&self) -> u64 {
        let mut hasher = SipHasher24::new();
        match self {
            PointId::Num(num) => hasher.write(&num.to_le_bytes()),
            PointId::Uuid(uuid) => hasher.write(uuid.as_bytes()),
            PointId::Text(text) => hasher.write(text.0.as_bytes()),
        }
        hasher.finish()
    }

    /// The hash slot of this id, 0 to `HASH_SLOT_COUNT - 1`.
    pub fn hash_slot(&self) -> u64 {
        self.stable_hash() % HASH_SLOT_COUNT
    }
}

/// Which of `count` ranges of nearly equal length has this hash slot; 0 if there are no ranges.
///
/// The ranges are contiguous and their lengths differ by at most one, so splitting or merging neighbours moves no other
/// id.
pub fn range_of_slot(hash_slot: u64, count: usize) -> usize {
    // At most 16,383 times the count of shards, which is a u32: no overflow.
    (hash_slot * count as u64 / HASH_SLOT_COUNT) as usize
}

/// One of the ranges that the hash slots are cut into.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlotRange {
    /// From 0.
    pub number: u32,
    /// How many there are.
    pub count: u32,
}

impl SlotRange {
    /// Whether the range holds this id's hash slot.
    pub fn owns(&self, id: &PointId) -> bool {
        range_of_slot(id.hash_slot(), self.count as usize) == self.number as usize
    }

    /// Whether any hash slot is in both.
    pub fn overlaps(&self, other: &SlotRange) -> bool {
        let (own, others) = (self.slots(), other.slots());
        own.start.max(others.start) < own.end.min(others.end)
    }

    fn slots(&self) -> std::ops::Range<u64> {
        let start = |number: u32| (u64::from(number) * HASH_SLOT_COUNT).div_ceil(u64::from(self.count.max(1)));
        start(self.number)..start(self.number.saturating_add(1)).min(HASH_SLOT_COUNT)
    }
}

impl FromStr for PointId {
    type Err = PointIdError;

    /// As in a request path: a number, else a UUID, else a text.
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text.parse::<u64>() {
            Ok(num) => Ok(PointId::Num(num)),
            Err(_) => PointId::from_text(text),
        }
    }
}

impl fmt::Display for PointId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            PointId::Num(num) => write!(f, "{num}"),
            PointId::Uuid(uuid) => write!(f, "{}", uuid.as_hyphenated()),
            PointId::Text(text) => f.write_str(text.as_str()),
        }
    }
}

/// A dense number inside one shard for one version of a point's vectors.
///
/// A change of a point's vectors allocates a new slot and retires the old one; a change of its payload keeps the slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, bytemuck::Pod, bytemuck::Zeroable)]
#[repr(transparent)]
pub struct Slot(pub u32);

impl Slot {
    /// The slot as an index into a table of slots.
    #[inline]
    pub fn index(self) -> usize {
        self.0 as usize
    }
}

/// A shard's number, never reused in a cluster; also the id of its Raft group. 0 is the `meta` group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ShardId(pub u64);

impl fmt::Display for ShardId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

/// The shard-local sequence number of the last change of a point: the Raft log index of that change.
pub type PointVersion = u64;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_overlap_where_a_slot_is_in_both() {
        for (count, other_count) in [(1, 2), (2, 4), (2, 3), (3, 5), (7, 7), (5, 3)] {
            for (number, other) in (0..count).flat_map(|one| (0..other_count).map(move |other| (one, other))) {
                let (one, other) = (SlotRange { number, count }, SlotRange { number: other, count: other_count });
                let is_in =
                    |range: &SlotRange, slot| range_of_slot(slot, range.count as usize) == range.number as usize;
                let is_in_both = (0..HASH_SLOT_COUNT).any(|slot| is_in(&one, slot) && is_in(&other, slot));
                assert_eq!(one.overlaps(&other), is_in_both, "{one:?} {other:?}");
                assert_eq!(one.slots(), {
                    let mut slots = (0..HASH_SLOT_COUNT).filter(|slot| is_in(&one, *slot));
                    let first = slots.next().unwrap();
                    first..slots.next_back().unwrap() + 1
                });
            }
        }
    }

    #[test]
    fn order_puts_numbers_before_uuids() {
        let a = PointId::Num(u64::MAX);
        let b = PointId::from_text("00000000000000000000000000000000").unwrap();
        let c = PointId::from_text("{00000000-0000-0000-0000-000000000001}").unwrap();
        assert!(PointId::Num(2) < PointId::Num(10));
        assert!(a < b && b < c);
    }

    #[test]
    fn uuid_forms_print_hyphenated_lowercase() {
        let want = "67e55044-10b1-426f-9247-bb680e5fe0c8";
        for text in [
            "67e55044-10b1-426f-9247-bb680e5fe0c8",
            "67E5504410B1426F9247BB680E5FE0C8",
            "{67e55044-10b1-426f-9247-bb680e5fe0c8}",
            "urn:uuid:67e55044-10b1-426f-9247-bb680e5fe0c8",
        ] {
            assert_eq!(text.parse::<PointId>().unwrap().to_string(), want);
        }
    }

    #[test]
    fn other_texts_are_ids_as_they_are_and_come_last() {
        let longest = "é".repeat(TEXT_ID_BYTES_MAX / 2);
        let texts = ["\0", " 42", "-1", "42", "67e55044", "A", "a", "a\0", "docs/intro.md#3", &longest];
        let ids = texts.map(|text| PointId::from_text(text).unwrap());
        assert_eq!(ids.each_ref().map(|id| id.as_text().unwrap()), texts);
        assert!(ids.is_sorted() && PointId::Uuid(Uuid::max()) < ids[0]);
        assert_eq!(PointId::from_text(""), Err(PointIdError(0)));
        assert_eq!(PointId::from_text(&(longest + "x")), Err(PointIdError(TEXT_ID_BYTES_MAX + 1)));
        assert_eq!(size_of::<PointId>(), 24, "as without texts");
    }

    #[test]
    fn stored_texts_are_checked_like_those_of_requests() {
        let read = |text: &str| serde_json::from_value::<PointId>(serde_json::json!({ "Text": text })).ok();
        assert_eq!(read("a"), PointId::from_text("a").ok());
        assert_eq!((read(""), read(&Uuid::max().to_string())), (None, None));
    }
}
