//! Reads a stream of vectors in blocks of rows, so that a file need not fit into memory.

use std::io::{Cursor, Read};

use super::matrix::{Element, Matrix, Raw, rows_and_width};
use super::{FileError, npy, vecs};

/// The size of a block, unless one row is larger. The header of a `.npy` file is far smaller.
const BLOCK_BYTES: usize = 8 << 20;

/// Consecutive rows of a file. What follows an error means nothing.
pub(crate) type Blocks = Box<dyn Iterator<Item = Result<Matrix<f32>, FileError>>>;

pub(super) fn rows_per_block(row_bytes: usize) -> usize {
    (BLOCK_BYTES / row_bytes).max(1)
}

/// The rows of a `.npy` file, and their number. An array of one dimension is one row.
pub(crate) fn npy_blocks(mut stream: impl Read + 'static) -> Result<(usize, Blocks), FileError> {
    let mut head = at_most(&mut stream, BLOCK_BYTES)?;
    let (element, mut shape, start) = npy::layout(&head)?;
    if shape.len() == 1 {
        shape.insert(0, 1);
    }
    let (rows, width) = rows_and_width(&shape)?;
    let row_bytes = width.saturating_mul(element.size_bytes());
    let mut stream = Cursor::new(head.split_off(start)).chain(stream);
    let step = rows_per_block(row_bytes);
    let blocks = (0..rows).step_by(step).map(move |first| {
        let count = step.min(rows - first);
        // One byte more after the last row shows whether the file ends there.
        let bytes = at_most(&mut stream, (count * row_bytes).saturating_add(usize::from(first + count == rows)))?;
        let wrong_length = FileError::Length { rows, width, got: first * row_bytes + bytes.len() };
        Raw::new(&[count, width], element, bytes, 0).map(|raw| raw.floats()).map_err(|_| wrong_length)
    });
    Ok((rows, Box::new(blocks)))
}

/// The rows of a `.fvecs` file, or of a `.bvecs` file if it is `of_bytes`.
pub(crate) fn vecs_blocks(mut stream: impl Read + 'static, of_bytes: bool) -> Result<Blocks, FileError> {
    let element = if of_bytes { Element::U8 } else { Element::F32 };
    let head = at_most(&mut stream, size_of::<i32>())?;
    let width = u32::from_le_bytes(*head.first_chunk().ok_or(FileError::Truncated)?);
    let row_bytes = head.len() + width as usize * element.size_bytes();
    let mut stream = Cursor::new(head).chain(stream);
    Ok(Box::new(std::iter::from_fn(move || match at_most(&mut stream, rows_per_block(row_bytes) * row_bytes) {
        Ok(bytes) if bytes.is_empty() => None,
        bytes => Some(bytes.and_then(|bytes| vecs::parse(&bytes, element)).map(|raw| raw.floats())),
    })))
}

/// Allocates only as much as there is.
fn at_most(stream: &mut impl Read, count: usize) -> Result<Vec<u8>, FileError> {
    let mut bytes = Vec::new();
    stream.take(count as u64).read_to_end(&mut bytes)?;
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_continue_from_block_to_block() {
        let width = BLOCK_BYTES / 2;
        let dict = format!("{{'descr': '|u1', 'fortran_order': False, 'shape': (3, {width}), }}");
        let head = [b"\x93NUMPY\x01\x00".as_slice(), &[dict.len() as u8, 0], dict.as_bytes()].concat();
        let file = [head, vec![1; width], vec![2; width], vec![3; width]].concat();
        let ends = |file: &[u8]| -> Result<Vec<Vec<_>>, FileError> {
            let blocks = npy_blocks(Cursor::new(file.to_vec()))?.1;
            blocks.map(|block| Ok(block?.rows().map(|row| (row[0], row[width - 1])).collect())).collect()
        };
        assert_eq!(ends(&file).unwrap(), [vec![(1.0, 1.0), (2.0, 2.0)], vec![(3.0, 3.0)]]);
        assert!(matches!(ends(&file[..file.len() - 1]), Err(FileError::Length { rows: 3, .. })));
    }
}
