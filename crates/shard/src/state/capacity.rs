//! How much a shard can hold. Its slots, and the rows of its field indexes and text ids, are numbered with 32 bits.
//!
//! The leader refuses what adds to a shard that is *full*, which it is long before the numbers run out. That leaves room for the
//! commands in flight, and for replicas whose indexes have more garbage. Applying a command never depends on it.
//!
//! One command can still bring any number of values, if it sets a payload by a filter, and so can a new index over stored points. A field
//! index that is about to run out of rows or of memory is *abandoned*: its replica goes on without it, and evaluates filters on the payloads.
//! One that lacked memory is built again once there is room.

use quiver_model::Path;
use quiver_paging::pager::Fill;
use quiver_paging::slots::SLOT_COUNT_MAX;

/// The rows that an array of an index can have.
const ROWS_MAX: u64 = 1 << 32;

/// A shard with so many points is full. The other slots are for points that are replaced, and not repaired in the graphs yet.
const POINTS_MAX: usize = SLOT_COUNT_MAX as usize / 16 * 15;

/// Why a shard takes no more data.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Full {
    #[error(
        "the index of the field `{0}` has reached the size limit of a shard (16 GiB of distinct values), or does not fit \
         into memory. Delete this index, or use more shards or more memory"
    )]
    Field(Path),
    #[error("the text IDs have reached the size limit of a shard (16 GiB). Delete points, or use more shards")]
    TextIds,
    #[error("a shard has reached its limit of {POINTS_MAX} points. Delete points, or use more shards")]
    Points,
}

/// The limits of one shard.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Capacity {
    rows: u64,
    pub(crate) points: usize,
}

impl Capacity {
    /// Of the shard with this directory for its indexes. Only tests have other limits.
    pub(crate) fn of(_index_dir: &std::path::Path) -> Capacity {
        #[cfg(any(test, feature = "testing"))]
        if let Some((_, lowered)) = testing::LOWERED.lock().iter().find(|(root, _)| _index_dir.starts_with(root)) {
            return *lowered;
        }
        Capacity { rows: ROWS_MAX, points: POINTS_MAX }
    }

    /// Whether half of the rows are in use. Garbage takes up to half as many again.
    pub(crate) fn is_full(self, fill: Fill) -> bool {
        fill.used_rows >= self.rows / 2
    }

    /// Whether only a sixteenth of the rows is left, which is more than one point needs.
    pub(crate) fn is_exhausted(self, fill: Fill) -> bool {
        fill.all_rows >= self.rows / 16 * 15
    }
}

#[cfg(any(test, feature = "testing"))]
pub(crate) mod testing {
    use std::path::PathBuf;

    use parking_lot::Mutex;

    use super::*;

    pub(crate) static LOWERED: Mutex<Vec<(PathBuf, Capacity)>> = Mutex::new(Vec::new());

    /// Lowers the limits of the shards that are opened below this directory from now on.
    pub fn lower_capacity(root: &std::path::Path, rows: u64, points: usize) {
        LOWERED.lock().push((root.to_owned(), Capacity { rows, points }));
    }
}
