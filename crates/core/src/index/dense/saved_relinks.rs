//! Saves which slots of a graph are waiting to be linked once more or to be audited, because their rows do not show it.
//!
//! Each of the two files has the tag [`FileTag::RELINKS`], and one section with a bit for each slot. It is written only if some slots are waiting. Releases up
//! to 0.3.0 neither write nor read it.

use std::io;
use std::path::Path;

use quiver_paging::checkpoint::{CheckpointError, FileTag, Header, Input, Output, beside};
use quiver_paging::slots::Bitmap;

/// The suffixes of the two files.
pub(super) const RELINKS: &str = "-relinks";
pub(super) const SUSPECTS: &str = "-suspects";

/// Writes a file beside the graph at `path`.
pub(super) fn write(path: &Path, suffix: &str, slots: &Bitmap, stamp: u64) -> io::Result<()> {
    if slots.count() == 0 {
        return Ok(());
    }
    let header = Header { tag: FileTag::RELINKS, identity: [0; 3], bound: slots.bound(), stamp, more: 0 };
    let mut out = Output::create(&beside(path, suffix), &header)?;
    out.bitmap(slots)?;
    out.finish()
}

/// Returns no slots if the file is missing or corrupted.
pub(super) fn read(path: &Path, suffix: &str, stamp: u64) -> Bitmap {
    let path = beside(path, suffix);
    let read = || -> Result<Bitmap, CheckpointError> {
        let mut input = Input::open(&path)?;
        let bound = input.header(FileTag::RELINKS, [0; 3], stamp)?.bound;
        input.bitmap(bound, "slots")
    };
    read().unwrap_or_default()
}
