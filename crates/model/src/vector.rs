//! Vectors and how they are compared.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::inference::Inference;

/// A vector's name inside a collection; `""` is the unnamed one.
pub type VectorName = String;

/// The vectors a point has, by name. Names that are absent are vectors the point lacks.
pub type NamedVectors = BTreeMap<VectorName, Vector>;

/// Distinguishes vectors that had the same name one after another: how many of them were dropped before this one.
pub type Incarnation = u64;

/// Between name and incarnation. Forbidden in names.
const INCARNATION_MARK: char = '\0';

/// The name of a vector in a shard's log and in `kvdb`. A vector that is added after another one of its name was
/// dropped has another stored name, so their log entries and stored bytes cannot be confused.
pub fn stored_name(name: &str, incarnation: Incarnation) -> VectorName {
    match incarnation {
        0 => name.to_owned(),
        _ => format!("{name}{INCARNATION_MARK}{incarnation}"),
    }
}

/// The name and the incarnation in a [`stored_name`].
pub fn split_stored_name(stored: &str) -> (&str, Incarnation) {
    let split = stored.split_once(INCARNATION_MARK).and_then(|(name, text)| Some((name, text.parse().ok()?)));
    split.unwrap_or((stored, 0))
}

/// How two dense vectors are compared: by the cosine of their angle, their dot product, the Euclidean distance, or the sum
/// of absolute differences.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Distance")]
pub enum Metric {
    // Vectors are scaled to length 1 once, before the write is proposed.
    Cosine,
    Dot,
    Euclid,
    Manhattan,
}

impl Metric {
    /// Whether the score that clients are shown is larger for closer vectors.
    #[inline]
    pub fn is_larger_better(self) -> bool {
        matches!(self, Metric::Cosine | Metric::Dot)
    }
}

/// One vector's value.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Vector {
    /// `dim` finite numbers.
    Dense(Vec<f32>),
    /// Weights at some of 2^32 indices.
    Sparse(SparseVector),
    /// Rows of `dim` finite numbers, compared by max_sim.
    Multi(MultiVector),
    /// Only in a request, until the service has computed it. It passes no check, and cannot be encoded for a log.
    #[serde(skip)]
    Pending(Box<Inference>),
}

impl Vector {
    /// Whether it is still to be computed.
    pub fn is_pending(&self) -> bool {
        matches!(self, Vector::Pending(_))
    }

    /// The numbers of a dense vector.
    #[inline]
    pub fn as_dense(&self) -> Option<&[f32]> {
        match self {
            Vector::Dense(values) => Some(values),
            Vector::Sparse(_) | Vector::Multi(_) | Vector::Pending(_) => None,
        }
    }

    /// Whether both are the same bit for bit: 0 and -0 are equal, but not the same.
    pub fn is_same(&self, other: &Vector) -> bool {
        match (self, other) {
            (Vector::Dense(one), Vector::Dense(other)) => are_same(one, other),
            (Vector::Sparse(one), Vector::Sparse(other)) => one.is_same(other),
            (Vector::Multi(one), Vector::Multi(other)) => one.dim == other.dim && are_same(&one.values, &other.values),
            _ => false,
        }
    }
}

/// As [`Vector::is_same`], for the numbers of dense vectors.
pub fn are_same(one: &[f32], other: &[f32]) -> bool {
    bytemuck::cast_slice::<f32, u32>(one) == bytemuck::cast_slice::<f32, u32>(other)
}

/// A sparse vector: indices strictly ascending, one value each. May be empty.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(try_from = "(Vec<u32>, Vec<f32>)")]
pub struct SparseVector {
    indices: Vec<u32>,
    values: Vec<f32>,
}

/// Decoded bytes are not a valid vector: they may come from an untrusted file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum VectorError {
    #[error("a sparse vector's indices must be strictly ascending, with one value each")]
    Sparse,
    #[error("a multivector needs whole rows of at least one number")]
    Multi,
}

impl TryFrom<(Vec<u32>, Vec<f32>)> for SparseVector {
    type Error = VectorError;

    fn try_from((indices, values): (Vec<u32>, Vec<f32>)) -> Result<SparseVector, VectorError> {
        let is_sound = indices.len() == values.len() && indices.is_sorted_by(|a, b| a < b);
        if is_sound { Ok(SparseVector { indices, values }) } else { Err(VectorError::Sparse) }
    }
}

impl SparseVector {
    /// Sorts by index. `None`: an index occurs twice.
    pub fn new(mut entries: Vec<(u32, f32)>) -> Option<SparseVector> {
        entries.sort_unstable_by_key(|(index, _)| *index);
        let is_unique = entries.iter().zip(entries.iter().skip(1)).all(|(a, b)| a.0 < b.0);
        let (indices, values) = entries.into_iter().unzip();
        is_unique.then_some(SparseVector { indices, values })
    }

    /// Keeps the `count` entries with the largest absolute values. Of equal ones it keeps those with the lower indices.
    pub fn keep_largest(&mut self, count: usize) {
        if count < self.len() {
            let mut entries: Vec<(u32, f32)> = self.iter().collect();
            entries.select_nth_unstable_by(count, |a, b| b.1.abs().total_cmp(&a.1.abs()).then(a.0.cmp(&b.0)));
            entries.truncate(count);
            entries.sort_unstable_by_key(|(index, _)| *index);
            (self.indices, self.values) = entries.into_iter().unzip();
        }
    }

    /// As [`Vector::is_same`].
    pub fn is_same(&self, other: &SparseVector) -> bool {
        self.indices == other.indices && are_same(&self.values, &other.values)
    }

    /// Strictly ascending.
    #[inline]
    pub fn indices(&self) -> &[u32] {
        &self.indices
    }

    /// In the order of the indices.
    #[inline]
    pub fn values(&self) -> &[f32] {
        &self.values
    }

    /// Index and value, ascending.
    #[inline]
    pub fn iter(&self) -> impl Iterator<Item = (u32, f32)> + '_ {
        self.indices.iter().copied().zip(self.values.iter().copied())
    }

    /// Number of entries.
    #[inline]
    pub fn len(&self) -> usize {
        self.indices.len()
    }

    /// Whether there are no entries.
    pub fn is_empty(&self) -> bool {
        self.indices.is_empty()
    }
}

/// Rows of one length, row after row. At least one row.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(try_from = "(usize, Vec<f32>)")]
pub struct MultiVector {
    dim: usize,
    values: Vec<f32>,
}

impl TryFrom<(usize, Vec<f32>)> for MultiVector {
    type Error = VectorError;

    fn try_from((dim, values): (usize, Vec<f32>)) -> Result<MultiVector, VectorError> {
        MultiVector::new(dim, values).ok_or(VectorError::Multi)
    }
}

impl MultiVector {
    /// `None`: `values` is not one or more whole rows of `dim` (at least 1) numbers.
    pub fn new(dim: usize, values: Vec<f32>) -> Option<MultiVector> {
        let is_whole = dim > 0 && !values.is_empty() && values.len().is_multiple_of(dim);
        is_whole.then_some(MultiVector { dim, values })
    }

    /// Numbers per row.
    #[inline]
    pub fn dim(&self) -> usize {
        self.dim
    }

    /// The rows, in order.
    #[inline]
    pub fn rows(&self) -> impl ExactSizeIterator<Item = &[f32]> + '_ {
        self.values.chunks_exact(self.dim)
    }

    /// The rows, to be changed in place.
    pub fn rows_mut(&mut self) -> impl ExactSizeIterator<Item = &mut [f32]> + '_ {
        self.values.chunks_exact_mut(self.dim)
    }

    /// All numbers, row after row.
    #[inline]
    pub fn values(&self) -> &[f32] {
        &self.values
    }
}

/// Below this squared norm, or this close to 1, a vector is stored as it came (docs/protocol.md, "Stored vectors").
const NORM_SQUARED_MIN: f32 = 1.192_092_9e-7;
const NORM_SQUARED_UNIT_TOLERANCE: f32 = 1e-6;

/// Every row of a dense or multi vector [`normalize`]d.
pub fn normalize_rows(vector: &mut Vector) {
    match vector {
        Vector::Dense(row) => normalize(row),
        Vector::Multi(multi) => multi.rows_mut().for_each(normalize),
        Vector::Sparse(_) | Vector::Pending(_) => {}
    }
}

/// Scales to length 1; vectors of a length near 0 or 1 are left as they are.
pub fn normalize(values: &mut [f32]) {
    let norm_squared: f32 = values.iter().map(|x| x * x).sum();
    if norm_squared < NORM_SQUARED_MIN || (norm_squared - 1.0).abs() <= NORM_SQUARED_UNIT_TOLERANCE {
        return;
    }
    let norm = norm_squared.sqrt();
    if norm.is_finite() {
        values.iter_mut().for_each(|x| *x /= norm);
    } else {
        // Squares of huge numbers are infinite as f32: divided by that, all numbers would be 0.
        let norm = values.iter().map(|x| f64::from(*x).powi(2)).sum::<f64>().sqrt();
        values.iter_mut().for_each(|x| *x = (f64::from(*x) / norm) as f32);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stored_name_holds_the_name_and_the_incarnation() {
        for (name, incarnation, stored) in [
            ("v", 0, "v"),
            ("", 0, ""),
            ("v", 1, "v\u{0}1"),
            ("", 12, "\u{0}12"),
            ("ü 1", u64::MAX, "ü 1\u{0}18446744073709551615"),
        ] {
            assert_eq!(stored_name(name, incarnation), stored);
            assert_eq!(split_stored_name(stored), (name, incarnation));
        }
    }

    #[test]
    fn vectors_of_any_length_keep_their_direction() {
        for size in [1e-2_f32, 1.0, 1e15, 1e20, 6e37] {
            let mut vector = [3.0 * size, 0.0, -4.0 * size];
            normalize(&mut vector);
            assert!(
                vector.iter().zip([0.6_f32, 0.0, -0.8]).all(|(x, want)| (x - want).abs() < 1e-6),
                "{size}: {vector:?}"
            );
        }
    }
}
