//! Matrices of numbers, in memory and as stored in files.

use half::f16;

use super::FileError;

/// A matrix with at least one row and one column.
#[derive(Clone, Debug, PartialEq)]
pub struct Matrix<T> {
    width: usize,
    values: Vec<T>,
}

impl<T> Matrix<T> {
    /// Numbers per row.
    pub fn width(&self) -> usize {
        self.width
    }

    /// The number of rows.
    pub fn row_count(&self) -> usize {
        self.values.len() / self.width
    }

    /// The rows, in order.
    pub fn rows(&self) -> impl ExactSizeIterator<Item = &[T]> {
        self.values.chunks_exact(self.width)
    }

    /// One row, counted from 0.
    pub fn row(&self, row: usize) -> &[T] {
        &self.values[row * self.width..(row + 1) * self.width]
    }

    /// Panics unless `values` are one or more complete rows: for generated data only.
    pub fn new(width: usize, values: Vec<T>) -> Matrix<T> {
        assert!(width > 0 && !values.is_empty() && values.len().is_multiple_of(width), "{} of {width}", values.len());
        Matrix { width, values }
    }
}

/// A type of little-endian numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Element {
    U8,
    I8,
    I16,
    U16,
    I32,
    U32,
    I64,
    U64,
    F16,
    F32,
    F64,
}

impl Element {
    pub(super) fn size_bytes(self) -> usize {
        match self {
            Element::U8 | Element::I8 => 1,
            Element::F16 | Element::I16 | Element::U16 => 2,
            Element::I32 | Element::U32 | Element::F32 => 4,
            Element::I64 | Element::U64 | Element::F64 => 8,
        }
    }

    fn name(self) -> &'static str {
        match self {
            Element::U8 => "uint8",
            Element::I8 => "int8",
            Element::I16 => "int16",
            Element::U16 => "uint16",
            Element::I32 => "int32",
            Element::U32 => "uint32",
            Element::I64 => "int64",
            Element::U64 => "uint64",
            Element::F16 => "float16",
            Element::F32 => "float32",
            Element::F64 => "float64",
        }
    }
}

/// The unconverted numbers of a file. The bytes from `start` on are exactly `rows * width` elements.
pub(super) struct Raw {
    width: usize,
    element: Element,
    bytes: Vec<u8>,
    start: usize,
}

impl Raw {
    /// The numbers are in `bytes` from `start` on, which must not exceed its length.
    pub(super) fn new(shape: &[usize], element: Element, bytes: Vec<u8>, start: usize) -> Result<Raw, FileError> {
        let (rows, width) = rows_and_width(shape)?;
        let got = bytes.len() - start;
        let want = rows.checked_mul(width).and_then(|count| count.checked_mul(element.size_bytes()));
        if want != Some(got) {
            return Err(FileError::Length { rows, width, got });
        }
        Ok(Raw { width, element, bytes, start })
    }

    pub(super) fn floats(&self) -> Matrix<f32> {
        let bytes = &self.bytes[self.start..];
        let values = match self.element {
            Element::U8 => bytes.iter().map(|byte| f32::from(*byte)).collect(),
            Element::I8 => each(bytes, |one| f32::from(i8::from_le_bytes(one))),
            Element::I16 => each(bytes, |two| f32::from(i16::from_le_bytes(two))),
            Element::U16 => each(bytes, |two| f32::from(u16::from_le_bytes(two))),
            Element::I32 => each(bytes, |four| i32::from_le_bytes(four) as f32),
            Element::U32 => each(bytes, |four| u32::from_le_bytes(four) as f32),
            Element::I64 => each(bytes, |eight| i64::from_le_bytes(eight) as f32),
            Element::U64 => each(bytes, |eight| u64::from_le_bytes(eight) as f32),
            Element::F16 => each(bytes, |two| f16::from_le_bytes(two).to_f32()),
            Element::F32 => each(bytes, f32::from_le_bytes),
            Element::F64 => each(bytes, |eight| f64::from_le_bytes(eight) as f32),
        };
        Matrix { width: self.width, values }
    }

    pub(super) fn integers(&self) -> Result<Matrix<i64>, FileError> {
        let bytes = &self.bytes[self.start..];
        let values = match self.element {
            Element::U8 => bytes.iter().map(|byte| i64::from(*byte)).collect(),
            Element::I8 => each(bytes, |one| i64::from(i8::from_le_bytes(one))),
            Element::I16 => each(bytes, |two| i64::from(i16::from_le_bytes(two))),
            Element::U16 => each(bytes, |two| i64::from(u16::from_le_bytes(two))),
            Element::I32 => each(bytes, |four| i64::from(i32::from_le_bytes(four))),
            Element::U32 => each(bytes, |four| i64::from(u32::from_le_bytes(four))),
            Element::I64 => each(bytes, i64::from_le_bytes),
            Element::U64 => each(bytes, u64::from_le_bytes)
                .into_iter()
                .map(|id| i64::try_from(id).map_err(|_| FileError::IdTooLarge(id)))
                .collect::<Result<_, _>>()?,
            Element::F16 | Element::F32 | Element::F64 => return Err(FileError::NotIntegers(self.element.name())),
        };
        Ok(Matrix { width: self.width, values })
    }
}

/// Both are above 0.
pub(super) fn rows_and_width(shape: &[usize]) -> Result<(usize, usize), FileError> {
    match *shape {
        [0] | [0, _] | [_, 0] => Err(FileError::Empty),
        [rows] => Ok((rows, 1)),
        [rows, width] => Ok((rows, width)),
        _ => Err(FileError::Rank(shape.len())),
    }
}

fn each<const N: usize, T>(bytes: &[u8], number: impl Fn([u8; N]) -> T) -> Vec<T> {
    bytes.as_chunks::<N>().0.iter().map(|chunk| number(*chunk)).collect()
}
