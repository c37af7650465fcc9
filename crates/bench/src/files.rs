//! Reads the files of a benchmark. A failure names the file.

use std::fs;
use std::path::Path;

use clap::ValueEnum;
use quiver_commands::matrices;
pub(crate) use quiver_commands::matrices::{FileError, Matrix};

use crate::Failure;
use crate::flags::Metric;

/// Reads vectors; `dataset` is their name in an HDF5 file.
pub(crate) fn vectors(path: &Path, dataset: &str) -> Result<Matrix<f32>, Failure> {
    at(path, matrices::vectors(path, dataset))
}

/// Reads neighbors, nearest first; negative ids stand for missing neighbors.
pub(crate) fn neighbors(path: &Path, dataset: &str) -> Result<Matrix<i64>, Failure> {
    at(path, matrices::neighbors(path, dataset))
}

/// The metric of an HDF5 file, if it has one.
pub(crate) fn metric(path: &Path) -> Result<Option<Metric>, Failure> {
    let distance = at(path, matrices::distance(path))?;
    Ok(distance.and_then(|name| Metric::from_str(name, true).ok()))
}

/// The lines of a text file.
pub(crate) fn lines(path: &Path) -> Result<Vec<String>, Failure> {
    let text = at(path, fs::read_to_string(path).map_err(FileError::Io))?;
    Ok(text.lines().map(str::to_owned).collect())
}

fn at<T>(path: &Path, outcome: Result<T, FileError>) -> Result<T, Failure> {
    outcome.map_err(|source| Failure::File { path: path.to_owned(), source })
}
