//! Stores numbers of up to 32 bits one after the other, without aligning them to bytes. The lowest bit comes first.

use quiver_paging::checkpoint::array;

/// Returns the number of bits that the largest of the numbers needs.
pub(super) fn width_of(numbers: impl Iterator<Item = u32>) -> u32 {
    u32::BITS - numbers.fold(0, |all, number| all | number).leading_zeros()
}

/// Appends numbers to a string of bits.
pub(super) struct BitWriter {
    bytes: Vec<u8>,
    /// The lowest `pending_width` bits are not in `bytes` yet.
    pending: u64,
    pending_width: u32,
}

impl BitWriter {
    pub(super) fn with_capacity(bytes: usize) -> BitWriter {
        BitWriter { bytes: Vec::with_capacity(bytes), pending: 0, pending_width: 0 }
    }

    /// Appends a number that fits into `width` bits.
    pub(super) fn write(&mut self, number: u32, width: u32) {
        self.pending |= u64::from(number) << self.pending_width;
        self.pending_width += width;
        if self.pending_width >= u32::BITS {
            self.bytes.extend_from_slice(&(self.pending as u32).to_le_bytes());
            self.pending >>= u32::BITS;
            self.pending_width -= u32::BITS;
        }
    }

    pub(super) fn finish(self) -> Box<[u8]> {
        let last = &self.pending.to_le_bytes()[..self.pending_width.div_ceil(8) as usize];
        [&self.bytes, last].concat().into()
    }
}

/// A position in a string of bits. Bits beyond its end are zero.
#[derive(Clone, Copy)]
pub(super) struct BitReader<'a> {
    bytes: &'a [u8],
    position: usize,
}

impl<'a> BitReader<'a> {
    pub(super) fn new(bytes: &'a [u8]) -> BitReader<'a> {
        BitReader { bytes, position: 0 }
    }

    /// Reads the next number.
    #[inline(always)]
    pub(super) fn read(&mut self, width: u32) -> u32 {
        let first = self.position / 8;
        let word = match self.bytes.get(first..first + 8).and_then(|bytes| bytes.first_chunk()) {
            Some(word) => *word,
            None => last_word(self.bytes, first),
        };
        let bits = u64::from_le_bytes(word) >> (self.position % 8);
        self.position += width as usize;
        (bits & ((1 << width) - 1)) as u32
    }

    /// Returns the position after the next `count` numbers.
    #[inline(always)]
    pub(super) fn skip(self, count: usize, width: u32) -> BitReader<'a> {
        BitReader { position: self.position + count * width as usize, ..self }
    }
}

#[cold]
fn last_word(bytes: &[u8], first: usize) -> [u8; 8] {
    array(bytes.get(first..).unwrap_or_default())
}
