//! Stores the outposts of a graph, which are additional entry points that lie far apart. `dense::hnsw::outposts` chooses them.

use std::sync::atomic::AtomicU32;

use parking_lot::Mutex;

pub(in crate::index) const COUNT: usize = 8;

#[derive(Debug, Default)]
pub(in crate::index) struct Outposts {
    /// Each is a slot plus one, or zero.
    pub(in crate::index) cells: [AtomicU32; COUNT],
    /// The bits of the smallest separation between two outposts. A slot that is farther from all of them replaces one of these two.
    pub(in crate::index) smallest: AtomicU32,
    /// Held while they are replaced. No other lock is taken under it.
    pub(in crate::index) replacing: Mutex<()>,
}
