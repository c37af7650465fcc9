//! Reads vectors and neighbors from `.npy`, `.fvecs`, `.bvecs` and `.ivecs` files, and from HDF5 files of ann-benchmarks.
//!
//! Files are not trusted: the lengths in a header are checked against the file's size before anything is allocated.

mod blocks;
mod hdf5;
mod matrix;
mod npy;
mod vecs;

pub(crate) use blocks::{Blocks, npy_blocks, vecs_blocks};
pub use hdf5::distance;
pub(crate) use hdf5::{datasets, hdf5_blocks};
pub use matrix::Matrix;

use std::path::Path;
use std::{fs, io};

use self::matrix::{Element, Raw};

/// An unreadable or invalid file.
#[derive(Debug, thiserror::Error)]
pub enum FileError {
    /// It cannot be read.
    #[error("cannot be read: {0}")]
    Io(#[from] io::Error),
    /// Its extension is unknown.
    #[error("its name does not end in .npy, .fvecs, .bvecs, .ivecs, .hdf5 or .h5")]
    Format,
    /// It ends within its header.
    #[error("it ends within its header")]
    Truncated,
    /// It is not a `.npy` file of a supported version.
    #[error("not a .npy file of version 1, 2 or 3")]
    NotNpy,
    /// A header that lacks a value.
    #[error("its header does not specify its {0}")]
    Header(&'static str),
    /// An unsupported type of numbers.
    #[error("numbers of type {0} cannot be read")]
    ElementType(String),
    /// Column-major order is not supported.
    #[error("the array is in Fortran order; save it in C order")]
    FortranOrder,
    /// It has neither one nor two dimensions.
    #[error("it has {0} dimensions; expected 1 or 2")]
    Rank(usize),
    /// It has no rows, or rows without numbers.
    #[error("the array is empty")]
    Empty,
    /// The header does not match the file's size.
    #[error("its {rows} rows of {width} numbers do not match its data size of {got} bytes")]
    Length {
        /// According to the header.
        rows: usize,
        /// According to the header.
        width: usize,
        /// The file's size without the header.
        got: usize,
    },
    /// A row with a different length.
    #[error("row {row} has {got} dimensions, but row 0 has {want}")]
    Row {
        /// Counted from 0.
        row: usize,
        /// Its length.
        got: i32,
        /// The length of row 0.
        want: i32,
    },
    /// Neighbors must be integers.
    #[error("neighbors must be integers, but these have the type {0}")]
    NotIntegers(&'static str),
    /// An id above the maximum of a signed integer.
    #[error("the id {0} is too large")]
    IdTooLarge(u64),
    /// An error of the HDF5 reader.
    #[error("{0}")]
    Hdf5(#[from] hdf5_reader::error::Error),
}

/// Reads vectors; `dataset` is their name in an HDF5 file.
pub fn vectors(path: &Path, dataset: &str) -> Result<Matrix<f32>, FileError> {
    read(path, dataset).map(|raw| raw.floats())
}

/// Reads neighbors, nearest first; negative ids stand for missing neighbors.
pub fn neighbors(path: &Path, dataset: &str) -> Result<Matrix<i64>, FileError> {
    read(path, dataset)?.integers()
}

fn read(path: &Path, dataset: &str) -> Result<Raw, FileError> {
    match path.extension().and_then(|extension| extension.to_str()) {
        Some("npy") => npy::parse(fs::read(path)?),
        Some("fvecs") => vecs::parse(&fs::read(path)?, Element::F32),
        Some("bvecs") => vecs::parse(&fs::read(path)?, Element::U8),
        Some("ivecs") => vecs::parse(&fs::read(path)?, Element::I32),
        Some("hdf5" | "h5") => hdf5::read(path, dataset),
        _ => Err(FileError::Format),
    }
}
