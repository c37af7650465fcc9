//! Files of vectors alone: `.npy`, `.fvecs`, `.bvecs` and HDF5.

use std::path::Path;

use serde_json::{Map, Value};

use crate::import::format::Format;
use crate::import::input::{Input, Item, Place, Sink, Stop};
use crate::matrices::{self, Blocks, FileError};

pub(super) fn read(input: &Input, sink: Sink) -> Result<(), Stop> {
    match input.format {
        Format::Npy => rows(input, matrices::npy_blocks(input.open()?).map_err(unreadable)?, sink),
        Format::Hdf5 => input.seekable(|path| {
            let dataset = dataset(path, input.flags.dataset.as_deref())?;
            rows(input, matrices::hdf5_blocks(path, &dataset).map_err(unreadable)?, sink)
        }),
        format => {
            let blocks = matrices::vecs_blocks(input.open()?, format == Format::Bvecs).map_err(unreadable)?;
            rows(input, (0, blocks), sink)
        }
    }
}

fn unreadable(error: FileError) -> Stop {
    match error {
        FileError::Hdf5(hdf5_reader::error::Error::UnsupportedFilter(filter)) => Stop::File(format!(
            "it is compressed with LZF or another plugin ({filter}); convert it with h5py: \
             `new.create_dataset(name, data=old[name], compression=\"gzip\")`"
        )),
        other => Stop::file(other),
    }
}

/// `total` is 0 if the file does not tell it.
fn rows(input: &Input, (total, blocks): (usize, Blocks), sink: Sink) -> Result<(), Stop> {
    let column = input.flags.vector.as_deref().unwrap_or("vector");
    let mut number = 0;
    for block in blocks {
        for row in block.map_err(unreadable)?.rows() {
            if total > 0 {
                input.reached(number, total);
            }
            let vector = row.iter().copied().map(shortest).collect();
            sink(Place::Row(number as u64), Item::Row(Map::from_iter([(column.to_owned(), vector)])))?;
            number += 1;
        }
    }
    Ok(())
}

fn dataset(path: &Path, named: Option<&str>) -> Result<String, Stop> {
    let found = matrices::datasets(path).map_err(|error| Stop::File(format!("it cannot be read as HDF5: {error}")))?;
    match (named, found.as_slice()) {
        (Some(name), _) => Ok(name.to_owned()),
        (None, [only]) => Ok(only.clone()),
        _ if found.iter().any(|name| name == "train") => Ok("train".to_owned()),
        _ => {
            Err(Stop::File(format!("its top-level matrices are [{}]; specify one with `--dataset`", found.join(", "))))
        }
    }
}

/// The number with the digits that it needs: 0.1, not 0.10000000149011612. Null unless it is finite.
pub(super) fn shortest(number: f32) -> Value {
    number.to_string().parse::<f64>().ok().into()
}
