//! Saves the parameters with which an index was built. If the settings have changed since then, a start loads the index as it is, so that
//! it can serve until it has been [rebuilt](crate::index::Rebuild).
//!
//! The file has the tag [`FileTag::PARAMS`], and one section with `m`, `ef_construction` and the bits of the codes as `u64`. Releases up to
//! 0.3.0 neither write nor read it. An index without it is taken to have been built with the settings of the start that finds it.

use std::io;
use std::path::Path;

use quiver_paging::checkpoint::{CheckpointError, FileTag, Header, Input, Output, beside};

use crate::distance::CodeBits;
use crate::index::vectors::{IndexParams, VectorStorage};

const SUFFIX: &str = "-params";
const BITS: [(u64, CodeBits); 3] = [(8, CodeBits::Eight), (4, CodeBits::Four), (1, CodeBits::One)];
/// A file with a larger `m` is not believed.
const M_MAX: u64 = 1 << 16;

/// Writes the file beside the index at `path`.
pub(in crate::index) fn write(path: &Path, params: &IndexParams, stamp: u64) -> io::Result<()> {
    let header = Header { tag: FileTag::PARAMS, identity: [0; 3], bound: 0, stamp, more: 0 };
    let mut out = Output::create(&beside(path, SUFFIX), &header)?;
    let bits = BITS.iter().find(|(_, codes)| *codes == params.storage.codes).map_or(0, |(bits, _)| *bits);
    out.write([params.m as u64, params.ef_construction as u64, bits].map(u64::to_le_bytes).as_flattened())?;
    out.end_section()?;
    out.finish()
}

/// Writes the file if the index at `path` has none. A later change of the settings would otherwise be forgotten at the next start.
pub(in crate::index) fn write_if_missing(path: &Path, params: &IndexParams, stamp: u64) -> io::Result<()> {
    if numbers(path, stamp).is_ok() { Ok(()) } else { write(path, params, stamp) }
}

fn numbers(path: &Path, stamp: u64) -> Result<[u64; 3], CheckpointError> {
    let (path, mut bytes) = (beside(path, SUFFIX), [[0; 8]; 3]);
    let mut input = Input::open(&path)?;
    input.header(FileTag::PARAMS, [0; 3], stamp)?;
    input.read(bytes.as_flattened_mut(), "parameters")?;
    input.end_section("parameters")?;
    Ok(bytes.map(u64::from_le_bytes))
}

/// Returns the parameters of the index at `path`. They are the `wanted` ones if they are unknown, or if either has no index.
pub(in crate::index) fn read(path: &Path, wanted: IndexParams, stamp: u64) -> IndexParams {
    let (Ok([m @ 1..=M_MAX, ef_construction @ (1..), bits]), 1..) = (numbers(path, stamp), wanted.m) else {
        return wanted;
    };
    let codes = BITS.iter().find(|(known, _)| *known == bits).map_or(wanted.storage.codes, |(_, codes)| *codes);
    let storage = VectorStorage { codes, ..wanted.storage };
    IndexParams { m: m as usize, ef_construction: ef_construction as usize, storage, ..wanted }
}
