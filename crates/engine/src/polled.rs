//! Lets the decoding of a message from another node end as soon as its request holds too much memory.

use postcard::de_flavors::{Flavor, Slice};
use postcard::{Deserializer, DeserializerError, UnexpectedEnd};
use serde::Deserialize;

pub(crate) type DecodeError = DeserializerError<UnexpectedEnd, !>;

/// A message of up to this size is decoded without polls, which is faster.
const SHORT_BYTES: usize = 64 << 10;

/// Like [`postcard::take_from_bytes`]. If the request is refused, the reason is in its account.
pub(crate) fn take_polled<'de, T: Deserialize<'de>>(bytes: &'de [u8]) -> Result<(T, &'de [u8]), DecodeError> {
    if bytes.len() <= SHORT_BYTES {
        return postcard::take_from_bytes(bytes);
    }
    let mut deserializer = Deserializer::from_flavor(Polled(Slice::new(bytes)));
    Ok((T::deserialize(&mut deserializer)?, deserializer.finalize()?))
}

/// Polls at each single byte. Every length, variant and integer begins with one.
struct Polled<'de>(Slice<'de>);

impl<'de> Flavor<'de> for Polled<'de> {
    type Remainder = &'de [u8];
    type PopError = UnexpectedEnd;
    type FinalizeError = !;

    #[inline]
    fn pop(&mut self) -> Result<u8, UnexpectedEnd> {
        quiver_meter::poll().map_err(|_| UnexpectedEnd)?;
        self.0.pop()
    }

    #[inline]
    fn size_hint(&self) -> Option<usize> {
        self.0.size_hint()
    }

    #[inline]
    fn try_take_n(&mut self, count: usize) -> Result<&'de [u8], UnexpectedEnd> {
        self.0.try_take_n(count)
    }

    fn finalize(self) -> Result<&'de [u8], !> {
        self.0.finalize()
    }
}
