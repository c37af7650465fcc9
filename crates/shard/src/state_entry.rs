//! What a shard knows beside its points as of the last applied entry of its log: each such state is a shard-level entry of
//! the store, and begins with the number of its format.

use std::path::PathBuf;

use quiver_storage::{DAMAGED_POINTS_ADVICE, ShardBatch, ShardStore, StorageError};
use serde::Serialize;
use serde::de::DeserializeOwned;

/// A state that is stored as one entry. Without the entry it is the default.
pub(crate) trait StateEntry: Default + Serialize + DeserializeOwned {
    /// The entry's name.
    const NAME: &'static [u8];
    /// The newest format.
    const FORMAT: u8;
    /// Names it in errors.
    const WHAT: &'static str;

    /// Loads it from `store`.
    fn load(store: &ShardStore) -> Result<Self, StorageError> {
        let Some(bytes) = store.entry(Self::NAME)? else { return Ok(Self::default()) };
        let damaged = |why: String| StorageError::Damaged {
            path: PathBuf::from("kvdb"),
            what: format!("the {} of shard {}: {why}", Self::WHAT, store.shard()),
            advice: DAMAGED_POINTS_ADVICE,
        };
        match bytes.split_first() {
            Some((format, rest)) if *format == Self::FORMAT => {
                postcard::from_bytes(rest).map_err(|error| damaged(format!("{error:?}")))
            }
            Some((format, _)) if *format > Self::FORMAT => Err(StorageError::FormatVersion {
                path: PathBuf::from("kvdb"),
                found: *format,
                supported: Self::FORMAT,
            }),
            Some(_) => Err(damaged("the format version is 0".to_owned())),
            None => Err(damaged("no format version".to_owned())),
        }
    }

    /// Adds it to `batch`.
    fn put(&self, batch: &mut ShardBatch) {
        // Writing to a growing vector cannot fail, and the types have no unserialisable state.
        batch.put_entry(Self::NAME, &postcard::serialize_with_flavor(self, vec![Self::FORMAT]).unwrap_or_default());
    }
}
