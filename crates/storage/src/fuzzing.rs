//! Stored values, for `quiver::fuzzing`.

#![allow(clippy::unwrap_used, clippy::expect_used)]

use crate::{keys, values};

/// Decodes bytes as every kind of value and key. What decodes must encode to the same bytes.
pub fn values(bytes: &[u8]) {
    if let Ok(head) = values::decode_head(bytes) {
        assert_eq!(values::encode_head(&head), bytes);
    }
    if let Ok(inner) = values::decode_bytes(bytes) {
        assert_eq!(values::encode_bytes(inner), bytes);
    }
    if let Ok(vector) = values::decode_vector(bytes) {
        // The input may have longer number types than necessary.
        let encoded = values::encode_vector(&vector);
        assert!(encoded.len() <= bytes.len(), "the smallest number type is the shortest encoding");
        assert_eq!(values::encode_vector(&values::decode_vector(&encoded).unwrap()), encoded);
    }
    if let Ok(inner) = values::decode_checksummed(7, bytes) {
        assert_eq!(values::encode_checksummed(7, inner), bytes);
    }
    let _ = (keys::point_from_key(bytes), keys::vector_from_key(bytes), keys::log_entry_from_key(bytes));
    let _ = (keys::log_record_from_key(bytes), keys::name_from_shard_entry_key(bytes));
    let _ = keys::shard_from_position_key(bytes);
}
