//! Ranges of a shard's ids, by whose digests two copies of the shard find out where they differ.
//!
//! A range begins with an id, and ends where the next one begins. Its digest covers what clients see of the points: ids,
//! payloads, and vectors under their own names. So it is the same wherever the points are, whatever the shards' logs were.

use std::collections::BTreeMap;

use quiver_model::{PointId, SparseVector, Vector};
use quiver_shard::StoredPoint;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::format::hex;
use crate::Error;

/// The first of all ids.
pub(super) const FIRST_ID: PointId = PointId::Num(0);

/// The most ranges of a manifest, which then has 400 KB of JSON, beside the texts of ids. A shard that grows while it is read
/// may have some more.
pub(super) const RANGES_MAX: u64 = 4_096;

/// What a shard has: the SHA-256 of each of its ranges, by the first id there. Servers pass it on as it is.
pub type ShardManifest = BTreeMap<String, String>;

/// Before a text id in a manifest, where `"42"` would else be the number.
const TEXT_PREFIX: &str = "text:";

/// The first id of a range, as a manifest has it.
pub(super) fn start_text(start: &PointId) -> String {
    match start {
        PointId::Text(_) => format!("{TEXT_PREFIX}{start}"),
        PointId::Num(_) | PointId::Uuid(_) => start.to_string(),
    }
}

/// The reverse of `start_text`.
pub fn parse_start(text: &str) -> Result<PointId, String> {
    let start = match text.strip_prefix(TEXT_PREFIX) {
        Some(text) => PointId::from_text(text).ok(),
        None => text.parse().ok().filter(|start| !matches!(start, PointId::Text(_))),
    };
    start.ok_or_else(|| format!("`{text:.64}` is neither a number, a UUID nor a text id after `{TEXT_PREFIX}`"))
}

/// Ranges, as their texts in JSON.
type ByText = BTreeMap<String, Option<String>>;

/// Ranges of two copies of a shard, each by its first id. In those with a digest, both had this one; the others differed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "ByText", into = "ByText")]
pub struct Ranges(BTreeMap<PointId, Option<String>>);

impl TryFrom<ByText> for Ranges {
    type Error = String;

    fn try_from(by_text: ByText) -> Result<Ranges, String> {
        // Each takes memory while a shard is compared.
        if by_text.len() as u64 > 2 * RANGES_MAX {
            return Err(format!("it has {} ranges", by_text.len()));
        }
        let parsed = |(start, digest): (String, _)| parse_start(&start).map(|start| (start, digest));
        by_text.into_iter().map(parsed).collect::<Result<_, _>>().map(Ranges)
    }
}

impl From<Ranges> for ByText {
    fn from(Ranges(ranges): Ranges) -> ByText {
        ranges.into_iter().map(|(start, digest)| (start_text(&start), digest)).collect()
    }
}

impl Ranges {
    /// One range of all ids, which differs.
    pub(super) fn all() -> Ranges {
        Ranges(BTreeMap::from([(FIRST_ID, None)]))
    }

    /// Those of a copy with this manifest, which has nothing before the first of them.
    pub(super) fn of(manifest: ShardManifest) -> Result<Ranges, Error> {
        let by_text: ByText = manifest.into_iter().map(|(start, digest)| (start, Some(digest))).collect();
        let foreign =
            |why: String| Error::SnapshotDamaged { why: format!("the manifest is not a Quiver manifest: {why}") };
        let mut ranges = Ranges::try_from(by_text).map_err(foreign)?;
        ranges.0.entry(FIRST_ID).or_default();
        Ok(ranges)
    }

    /// The first id of each.
    pub(super) fn starts(&self) -> impl Iterator<Item = PointId> {
        self.0.keys().cloned()
    }

    /// The same ranges, compared with a further copy: they differ, too, where that has another digest.
    pub(super) fn compared(mut self, with: &BTreeMap<PointId, String>) -> Ranges {
        for (start, digest) in &mut self.0 {
            digest.take_if(|digest| with.get(start) != Some(&*digest));
        }
        self
    }

    /// Whether the copies differed in the range of this id.
    pub(super) fn has(&self, id: &PointId) -> bool {
        self.0.range(..=id).next_back().is_some_and(|(_, digest)| digest.is_none())
    }

    /// The ranges that differed: the first id of each, and that of the next range, if there is one.
    pub(super) fn spans(&self) -> impl Iterator<Item = (Option<PointId>, Option<PointId>)> {
        let next = self.starts().skip(1).map(Some).chain([None]);
        self.0
            .iter()
            .zip(next)
            .filter(|((_, digest), _)| digest.is_none())
            .map(|((start, _), next)| (Some(start.clone()), next))
    }
}

/// Digests of ranges, made of points in the order of their ids.
pub(super) struct Digests(BTreeMap<PointId, Sha256>);

impl Digests {
    /// Of the ranges that begin with these ids.
    pub(super) fn new(starts: impl IntoIterator<Item = PointId>) -> Digests {
        Digests(starts.into_iter().map(|start| (start, Sha256::new())).collect())
    }

    /// Begins a further range with the next point.
    pub(super) fn begin(&mut self, start: PointId) {
        self.0.insert(start, Sha256::new());
    }

    /// `point`: with the vectors' own names.
    pub(super) fn add(&mut self, mut point: StoredPoint) {
        if let Some((_, digest)) = self.0.range_mut(..=&point.id).next_back() {
            point.vectors.values_mut().for_each(make_zeros_positive);
            // Writing to a growing vector cannot fail, and the types have no unserialisable state.
            digest.update(postcard::to_vec(&point).unwrap_or_default());
        }
    }

    /// The digests, by the first ids of the ranges.
    pub(super) fn finish(self) -> BTreeMap<PointId, String> {
        self.0.into_iter().map(|(start, digest)| (start, hex(&digest.finalize()))).collect()
    }
}

/// A vector that differs from the stored one in the signs of zeros only is not written (`Shard::apply`), so copies of a shard may
/// keep that difference.
fn make_zeros_positive(vector: &mut Vector) {
    match vector {
        Vector::Dense(values) => values.iter_mut().for_each(|value| *value += 0.0),
        Vector::Multi(multi) => multi.rows_mut().flatten().for_each(|value| *value += 0.0),
        Vector::Pending(_) => {}
        Vector::Sparse(sparse) => {
            let entries = sparse.iter().map(|(index, value)| (index, value + 0.0)).collect();
            if let Some(positive) = SparseVector::new(entries) {
                *sparse = positive;
            }
        }
    }
}
