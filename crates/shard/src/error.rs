//! The errors of reads.

use quiver_core::index::Stopped;
use quiver_model::Path;
use quiver_storage::StorageError;

/// Why a read failed.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// Its [`Stop`](quiver_core::index::Stop) was raised: the deadline passed or the caller left.
    #[error("the read was stopped")]
    Stopped,
    #[error("the field {key} has no index with ranges")]
    NoRangeIndex { key: Path },
    #[error("the field {key} has no index by value")]
    NoFacetIndex { key: Path },
    #[error("the field {key} has no text index with scoring")]
    NoScoringIndex { key: Path },
    /// The replica received the states of two others since the read began. Another read will succeed.
    #[error("the shard was replaced by the state of another replica while it was read")]
    Replaced,
    /// The read will succeed once the index is complete.
    #[error("the index of the field {key} is being built")]
    FieldBuilding { key: Path },
    #[error(transparent)]
    Storage(#[from] StorageError),
}

impl From<Stopped> for ReadError {
    fn from(_: Stopped) -> ReadError {
        ReadError::Stopped
    }
}
