//! Lets an import skip the unchanged files that another program has read, because that takes long.
//!
//! After all points of such a file are stored, their stamps get a mark with a digest of the input and with their number.

use std::collections::HashMap;
use std::fs;
use std::io::{self, BufRead};

use sha2::{Digest, Sha256};

use super::Flags;
use super::files::File;
use super::format::Format;
use super::stamps::{Earlier, fingerprint};
use crate::points::PointId;

/// Returns a digest of a file and of all that decides its points, if another program may have to read it.
pub(super) fn digest(file: &File, flags: &Flags, settings: impl serde::Serialize) -> Option<String> {
    if !matches!(file.format, Format::Converted | Format::Pdf) {
        return None;
    }
    let (mut hash, mut bytes) = (Sha256::new(), io::BufReader::new(fs::File::open(&file.source.path).ok()?));
    while let Some(chunk) = Some(bytes.fill_buf().ok()?).filter(|chunk| !chunk.is_empty()) {
        let length = chunk.len();
        hash.update(chunk);
        bytes.consume(length);
    }
    let readers = (flags.converter(&file.source.path), &flags.ocr, env!("CARGO_PKG_VERSION"));
    Some(fingerprint(&(hash.finalize().as_slice(), file.source.shown.to_string_lossy(), readers, settings)).0)
}

pub(super) fn mark(digest: &str, points: usize) -> String {
    format!("{digest} {points}")
}

/// Returns the marks of a file's stored points, each with the points that have it.
pub(super) fn marks<'a>(earlier: &'a Earlier, key: &str) -> HashMap<Option<&'a str>, Vec<PointId>> {
    let mut marks = HashMap::<_, Vec<PointId>>::new();
    for id in earlier.files.ids(key) {
        if let Some(stamp) = earlier.stamps.get(id) {
            marks.entry(stamp.read_from.as_deref()).or_default().push(id.clone());
        }
    }
    marks
}
