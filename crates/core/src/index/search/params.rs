//! The parameters of a search among dense vectors or multivectors.

use quiver_paging::slots::Bitmap;

use super::ranking::Ring;

/// The parameters of a search.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct SearchParams<'a> {
    /// Number of results. May be huge, so nothing is allocated by it.
    pub k: usize,
    /// Candidates that a walk keeps for a few results, the paper's ef. It keeps more for many ([`SearchParams::candidates`]).
    pub ef: usize,
    /// Scan, and find the true nearest.
    pub exact: bool,
    /// Ignore the tail.
    pub indexed_only: bool,
    /// Only these slots.
    pub filter: Option<&'a Bitmap>,
    /// How codes are used.
    pub codes: QuantizationParams,
}

impl SearchParams<'_> {
    /// Candidates that a walk keeps for `k` results without a filter.
    pub fn candidates(&self) -> usize {
        Ring::of(self.k).candidates(self.ef)
    }
}

/// How a search uses codes, if there are any.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct QuantizationParams {
    /// Not at all: only vectors are compared.
    pub is_ignored: bool,
    /// Candidates are rescored by their vectors. If not, results have the order and distances of their codes.
    pub rescores: bool,
    /// At least this many times `k` candidates are rescored; 1 or more.
    pub oversampling: f64,
}

impl Default for QuantizationParams {
    fn default() -> QuantizationParams {
        QuantizationParams { is_ignored: false, rescores: true, oversampling: 1.0 }
    }
}
