//! Holds back the beginning of a large gRPC message until a part of it has arrived.
//!
//! tonic allocates the declared length of a message as soon as it sees it. If memory is scarce, such a block goes to a file, so five bytes
//! from a client could take hundreds of megabytes of the disk.

use hyper::body::Bytes;

use crate::early_body::allocatable_bytes;

/// A message begins with a flag and four bytes for its length.
const PREFIX_BYTES: usize = 5;

/// The data of one request that tonic has not seen yet.
pub(super) struct HeldBack {
    /// tonic rejects longer messages without allocating anything.
    message_bytes_max: usize,
    /// How much of the current message tonic has yet to get.
    left_bytes: usize,
    /// The beginning of the next message.
    held: Vec<u8>,
}

impl HeldBack {
    pub(super) fn new(message_bytes_max: usize) -> HeldBack {
        HeldBack { message_bytes_max, left_bytes: 0, held: Vec::new() }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.held.is_empty()
    }

    /// Takes data that has arrived, and returns what tonic may get now.
    pub(super) fn pass(&mut self, mut data: Bytes) -> Bytes {
        if !self.held.is_empty() {
            self.held.extend_from_slice(&data);
            if self.passable_length(&self.held).is_none() {
                return Bytes::new();
            }
            data = std::mem::take(&mut self.held).into();
        }
        let mut end = self.left_bytes;
        while let Some(length) = data.get(end..).and_then(|rest| self.passable_length(rest)) {
            end += length;
        }
        self.left_bytes = end.saturating_sub(data.len());
        self.held.extend_from_slice(data.get(end..).unwrap_or_default());
        data.truncate(end);
        data
    }

    /// Returns the length of the message that begins with `data`, unless too little of it has arrived.
    fn passable_length(&self, data: &[u8]) -> Option<usize> {
        let [_, length @ ..] = *data.first_chunk::<PREFIX_BYTES>()?;
        let declared = u32::from_be_bytes(length) as usize;
        (declared <= allocatable_bytes(data.len()) || declared > self.message_bytes_max)
            .then_some(PREFIX_BYTES + declared)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message(length: u32) -> Vec<u8> {
        [0].into_iter().chain(length.to_be_bytes()).chain((0..length).map(|at| at as u8)).collect()
    }

    #[test]
    fn messages_pass_unchanged_however_they_are_split() {
        let sent = [0, 3, 1_000_000, 0, 70_000, 300_000].map(message).concat();
        for piece_bytes in [1, 4, 7, 16_384, sent.len()] {
            let (mut held_back, mut passed) = (HeldBack::new(usize::MAX), Vec::new());
            sent.chunks(piece_bytes).for_each(|piece| passed.extend(held_back.pass(Bytes::copy_from_slice(piece))));
            assert!(passed == sent && held_back.is_empty(), "pieces of {piece_bytes} bytes");
        }
    }

    #[test]
    fn a_large_message_waits_for_a_quarter_of_its_bytes_unless_it_will_be_rejected() {
        let sent = Bytes::from([3, 1_000_000].map(message).concat());
        let mut held_back = HeldBack::new(1_000_000);
        assert_eq!(held_back.pass(sent.slice(..250_000)).len(), 8);
        assert_eq!(held_back.pass(sent.slice(250_000..260_000)).len(), 260_000 - 8);
        assert_eq!(HeldBack::new(999_999).pass(sent.slice(..13)).len(), 13);
    }
}
