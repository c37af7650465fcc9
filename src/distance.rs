//! The released API of the distance functions.

pub use quiver_core::distance::{
    Code, CodeBits, CodeDistances, CodeTerms, Distances, I32_SUM_DIM_MAX, distance, max_sim_distance,
    score_from_distance, sparse_dot,
};
pub use quiver_simd::{Loop, PinError, Simd, widest};
