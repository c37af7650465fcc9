//! The query engine: it reads and writes the points of collections, whichever nodes hold their shards.
//!
//! Invariants:
//! - Validation that needs the collection (vector names, dimensions, finiteness) happens here, before anything is
//!   proposed: an acknowledged write cannot fail later.
//! - Reads that cost CPU run on the search pool, index work on index threads, never on the async workers.
//! - No lock is held across an await.
//! - What most reads skip is awaited in a box: a future has the size of its largest branch, and is copied for each call.
//! - What a caller may do is checked where collections are looked up, and where reads and writes go to the shards, not
//!   by the single operations (`access`, `tenant`).
//!
//! Reading order:
//!
//! - who may do what: `access`, `tenant`, `strict`;
//! - where a call goes: `scope`, `lookup`, `dry_run`, `route`, `several`, `throttle`;
//! - texts in the place of vectors: `vector_models`, `inference`;
//! - changes of points: `write` (the whole path), `checks`, `guards`;
//! - a search: `query` (start here), `context`, `retry`, `barrier`, `fan_out` (one read of all shards), `pool`, `remote`, `merge`;
//! - other reads: `read`, `versions`, `facet`, `counts`, `passive_count`;
//! - what is recorded about a request: `seen`, `explain`, `warnings`, `unindexed`.
//!
//! The protocols of clients are in `quiver-api`, and `quiver-control` decides where shards run.

pub mod access;
mod barrier;
pub mod checks;
mod cohorts;
mod context;
pub mod counts;
mod dry_run;
mod engine;
mod error;
pub mod error_conversions;
pub mod explain;
pub mod facet;
pub mod fan_out;
mod filter_memory;
mod guards;
mod inference;
mod lookup;
pub mod merge;
mod options;
pub mod passive_count;
mod polled;
pub mod pool;
pub mod query;
mod reach;
pub mod read;
pub mod remote;
mod retry;
pub mod route;
mod scope;
pub mod seen;
pub mod several;
pub mod strict;
pub mod tenant;
mod throttle;
mod token_counts;
pub mod unindexed;
mod vector_models;
pub mod versions;
mod warnings;
pub mod write;

pub use access::{Caller, CollectionMode, CollectionRights, Forbidden, Need, RequiredPoint, Rights};
pub use checks::SHARDS_PER_COLLECTION_MAX;
pub use context::RequestContext;
pub use counts::{Bucket, CountRequest, Counted, FieldStats, StatsRequest};
pub use engine::Engine;
pub use error::Error;
pub use explain::{CallPlan, Outline, PartPlan, ShardAnswer, Stage};
pub use options::{Consistency, ReadOptions, ScrollPage, WriteAck, WriteOptions, WriteStatus, with_deadline};
pub use query::{Candidate, CompiledFormula, FormulaError, HitsAndTotal, PrefetchScores, payload_keys};
pub use reach::{Reach, WOKEN_SHARDS};
pub use scope::Scope;
pub use seen::{
    CallTrace, Identity, note_caller, note_invalid, note_name, note_tokens, plan_so_far, response_bytes_so_far,
    tokens_so_far, with_trace, with_trace_or,
};
pub use strict::{RateExceeded, RetryLater, Violation};
pub use tenant::Tenant;
pub use unindexed::UnindexedField;
pub use warnings::{Warning, forwarding_warnings};
