//! Violations of strict mode (docs/protocol.md, "Strict mode"). `crates/api/src/strict.rs` has their texts for clients.

use quiver_model::{Path, VectorName};

/// A violated limit of a collection's strict mode.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
#[error("strict mode: {self:?}")]
#[allow(missing_docs, reason = "the fields name themselves")]
pub enum Violation {
    /// A number is above its limit; `name` is the protocol's name for it.
    Above {
        name: &'static str,
        value: u64,
        limit: u64,
    },
    Oversampling {
        value: f64,
        limit: f64,
    },
    Exact,
    /// A read is not restricted to values of one of these fields, whose indexes have `is_tenant`.
    TenantFilter {
        keys: Vec<Path>,
    },
    /// The vector has no graph; with a filter by tenant, it has no graphs per tenant either.
    NoGraph {
        using: VectorName,
        has_tenant_filter: bool,
    },
    /// A field of a filter lacks an index of one of these kinds, which are sorted.
    FilterUnindexed {
        key: Path,
        kinds: Vec<&'static str>,
    },
    /// As [`Violation::FilterUnindexed`], for a field of a formula.
    FormulaUnindexed {
        key: Path,
        kinds: Vec<&'static str>,
    },
    GroupUnindexed {
        key: Path,
    },
    /// The index of the `group_by` field cannot match values; `kind` is capitalised.
    GroupIndexKind {
        key: Path,
        kind: &'static str,
    },
    Conditions {
        count: u64,
        limit: u64,
    },
    ConditionSize {
        size: u64,
        limit: u64,
    },
    /// `match.substring` scans all values of a field, with any index.
    Substring {
        key: Path,
    },
    FieldIndexes {
        limit: u64,
    },
    Points {
        limit: u64,
    },
    VectorBytes {
        limit: u64,
    },
    PayloadBytes {
        limit: u64,
    },
    MultiVectorRows {
        name: VectorName,
        limit: u64,
        got: u64,
    },
    SparseVectorLength {
        name: VectorName,
        limit: u64,
        got: u64,
    },
}

/// A call beyond a collection's rate limit.
#[derive(Clone, Copy, Debug, PartialEq, thiserror::Error)]
#[error("rate limit: {self:?}")]
pub struct RateExceeded {
    /// Whether the limit is the one for writes, else for reads.
    pub is_write: bool,
    /// Tokens that the call needs.
    pub cost: u64,
    /// `None`: it needs more than a full bucket.
    pub retry: Option<RetryLater>,
}

/// When a call beyond the rate limit may be retried.
#[derive(Clone, Copy, Debug, PartialEq)]
#[allow(missing_docs, reason = "the fields name themselves")]
pub struct RetryLater {
    pub available_tokens: f64,
    /// Whole seconds until there are enough, rounded up.
    pub after_s: u32,
}
