//! The released API of filter evaluation.

pub use quiver_payload::filter::{
    CompiledFilter, PointView, TextFields, ValueTest, has_fuzzy_conditions, has_text_conditions, has_wide_bounds,
    lists_text_ids, matches, needs_payload, needs_vectors, without_last_each,
};
