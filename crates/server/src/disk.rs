//! Tells the log when the disk of the data has too little room for writes.

use std::path::PathBuf;
use std::time::Duration;

use quiver_storage::free_bytes;

const MEASURE_INTERVAL: Duration = Duration::from_secs(5);

/// Looks at the disk as long as the process runs.
pub(super) async fn watch(folder: PathBuf, reserve_mib: u64) {
    let mut was_full = false;
    loop {
        // After an error nothing new is known.
        if let Ok(free) = free_bytes(&folder) {
            let free_mib = free >> 20;
            let is_full = free < reserve_mib << 20;
            match (was_full, is_full) {
                (false, true) => {
                    tracing::warn!(
                        free_mib,
                        reserve_mib,
                        "the disk is nearly full: writes are refused, except for deletions"
                    )
                }
                (true, false) => tracing::info!(free_mib, reserve_mib, "there is enough disk space for writes again"),
                _ => {}
            }
            was_full = is_full;
        }
        tokio::time::sleep(MEASURE_INTERVAL).await;
    }
}
