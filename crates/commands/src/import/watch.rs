//! `--watch`: imports files again when they change.
//!
//! It polls, because file system events do not arrive from network drives and many container mounts.

use std::collections::HashMap;
use std::io::Write;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use super::Flags;
use super::files::Listing;
use crate::Failure;

const PAUSE_MIN: Duration = Duration::from_millis(500);
const PAUSE_AFTER_FAILURE: Duration = Duration::from_secs(5);
/// In a large tree, the pause is this many times as long as listing it.
const PAUSE_PER_LISTING: u32 = 20;

/// The version of each file, by its key.
type Versions = HashMap<PathBuf, (u64, i64, i64)>;
type Import<'a> = &'a mut dyn FnMut(&Listing, &mut dyn Write) -> Result<u64, Failure>;

/// Returns only if the first import fails. Later failures are reported, and the import is repeated.
pub(super) fn run(flags: &Flags, first: Listing, out: &mut dyn Write, import: Import) -> Result<(), Failure> {
    import(&first, out)?;
    writeln!(out, "watching for changes; press Ctrl+C to stop")?;
    let (mut watch, mut pause) = (Watch { imported: versions(&first), seen: versions(&first) }, PAUSE_MIN);
    loop {
        #[expect(clippy::disallowed_methods, reason = "the command has nothing else to do")]
        std::thread::sleep(pause);
        let began = Instant::now();
        let listing = Listing::new(flags);
        pause = PAUSE_MIN.max(began.elapsed() * PAUSE_PER_LISTING);
        if let Err(failure) = listing.and_then(|listing| watch.update(listing, out, import)) {
            writeln!(out, "{failure}; trying again")?;
            pause = PAUSE_AFTER_FAILURE;
        }
    }
}

struct Watch {
    imported: Versions,
    /// The files in the previous listing.
    seen: Versions,
}

impl Watch {
    /// Imports the changes that two listings in a row agree on. Other files may still be written, or replaced by an editor.
    fn update(&mut self, mut listing: Listing, out: &mut dyn Write, import: Import) -> Result<(), Failure> {
        let before = std::mem::replace(&mut self.seen, versions(&listing));
        let is_due =
            |key: &PathBuf| self.seen.get(key) == before.get(key) && self.seen.get(key) != self.imported.get(key);
        let due;
        (due, listing.unchanged) = self.seen.keys().chain(self.imported.keys()).cloned().partition(is_due);
        if due.is_empty() {
            return Ok(());
        }
        listing.files.retain(|file| due.contains(&file.source.key));
        // The first import has reported these.
        (listing.skipped, listing.ignored, listing.databases) = Default::default();
        import(&listing, out)?;
        self.imported.retain(|key, _| !due.contains(key));
        self.imported.extend(versions(&listing));
        Ok(())
    }
}

fn versions(listing: &Listing) -> Versions {
    listing.files.iter().map(|file| (file.source.key.clone(), file.version)).collect()
}
