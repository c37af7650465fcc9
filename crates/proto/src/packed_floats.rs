//! prost, with a faster way to decode the components of vectors. The generated code uses this module in its place (`build.rs`).
//!
//! prost appends one number at a time, so it grows a list many times and may leave half of it unused.

pub(crate) use prost::*;

pub(crate) mod encoding {
    pub(crate) use prost::encoding::*;

    pub(crate) mod float {
        use prost::DecodeError;
        use prost::bytes::Buf;
        pub(crate) use prost::encoding::float::*;
        use prost::encoding::{DecodeContext, WireType, decode_varint};

        pub(crate) fn merge_repeated(
            wire_type: WireType,
            values: &mut Vec<f32>,
            buffer: &mut impl Buf,
            context: DecodeContext,
        ) -> Result<(), DecodeError> {
            let mut rest = buffer.chunk();
            if wire_type == WireType::LengthDelimited
                && let Ok(length) = decode_varint(&mut rest)
                && let Some((bytes, after)) =
                    usize::try_from(length).ok().and_then(|length| rest.split_at_checked(length))
                && let (numbers, []) = bytes.as_chunks()
            {
                values.extend(numbers.iter().map(|number| f32::from_le_bytes(*number)));
                buffer.advance(buffer.chunk().len() - after.len());
                return Ok(());
            }
            // prost handles the other encoding, and reports the errors.
            prost::encoding::float::merge_repeated(wire_type, values, buffer, context)
        }
    }
}
