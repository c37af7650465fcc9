//! Checks of the stored Raft records' decoders, for `quiver::fuzzing`.

#![allow(clippy::unwrap_used, clippy::expect_used)]

use quiver_storage::LogRecord;

use crate::Position;
use crate::encoding::{
    decode_entry, decode_log_id, decode_position, decode_vote, encode_entry, encode_log_id, encode_position,
    encode_vote,
};

/// Decodes bytes as every kind of record, and checks that what decodes round-trips.
pub fn records(bytes: &[u8]) {
    if let Ok(vote) = decode_vote(bytes) {
        assert_eq!(encode_vote(&vote), bytes);
    }
    if let Ok(log_id) = decode_log_id(bytes) {
        assert_eq!(encode_log_id(&log_id), bytes);
    }
    // Postcard also accepts varints that are longer than necessary: compare after one more round trip.
    if let Ok(entry) = decode_entry(LogRecord { index: 3, bytes: bytes.to_vec() }) {
        let record = encode_entry(&entry).unwrap();
        assert_eq!(decode_entry(LogRecord { index: 3, bytes: record.bytes }).unwrap(), entry);
    }
    if let Ok((applied, members)) = decode_position(&Position(bytes.to_vec())) {
        assert_eq!(Position(bytes.to_vec()).index(), applied.as_ref().map(|applied| applied.index));
        let written = encode_position(applied.as_ref(), &members).unwrap();
        assert_eq!(decode_position(&written).unwrap(), (applied, members));
    }
}
