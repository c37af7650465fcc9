//! What all async crates share: the functions that spawn tasks, and the timeouts of requests between nodes.

pub mod task;
pub mod timing;
