//! The format of RocksDB's write-ahead logs, as far as damage has to be found in one that is in use.
//!
//! A file consists of blocks, and these of records. A record begins with a header: masked CRC-32C of all that follows it
//! but the length (4 bytes), length of the content (2), type (1); all little-endian.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

use crc_fast::crc32_iscsi;

/// Logs consist of blocks of this size. A record lies within one block.
const BLOCK_BYTES: u64 = 32 << 10;
const HEADER_BYTES: usize = 7;
/// Where the type is in the header.
const TYPE_AT: usize = 6;

/// Whether there are zeros where a record should begin.
pub(crate) fn has_empty_records(log: &File) -> io::Result<bool> {
    let length = log.metadata()?.len();
    let mut at = 0;
    while at + HEADER_BYTES as u64 <= length {
        let left = BLOCK_BYTES - at % BLOCK_BYTES;
        if left < HEADER_BYTES as u64 {
            at += left;
            continue;
        }
        let mut header = [0; HEADER_BYTES];
        log.read_exact_at(&mut header, at)?;
        if header == [0; HEADER_BYTES] {
            return Ok(true);
        }
        at += HEADER_BYTES as u64 + u64::from(u16::from_le_bytes([header[4], header[5]]));
    }
    Ok(false)
}

/// Whether a record does not match its checksum. The last record may be incomplete: it may be being written.
pub(crate) fn is_damaged(log: &Path) -> io::Result<bool> {
    let file = File::open(log)?;
    let length = file.metadata()?.len();
    let mut block = vec![0; BLOCK_BYTES as usize];
    let mut at = 0;
    while at < length {
        block.truncate((length - at).min(BLOCK_BYTES) as usize);
        file.read_exact_at(&mut block, at)?;
        at += BLOCK_BYTES;
        let mut rest = block.as_slice();
        while let Some((header, content)) = rest.split_first_chunk::<HEADER_BYTES>() {
            if *header == [0; HEADER_BYTES] {
                // Nothing follows in this block.
                break;
            }
            let [crc @ .., low, high, _] = *header;
            let record = usize::from(u16::from_le_bytes([low, high]));
            let Some((_, next)) = content.split_at_checked(record) else {
                if at <= length {
                    return Ok(true);
                }
                break;
            };
            if masked(crc32_iscsi(&rest[TYPE_AT..HEADER_BYTES + record])) != u32::from_le_bytes(crc) {
                return Ok(true);
            }
            rest = next;
        }
    }
    Ok(false)
}

/// As RocksDB stores checksums.
fn masked(crc: u32) -> u32 {
    crc.rotate_right(15).wrapping_add(0xA282_EAD8)
}

#[cfg(test)]
mod tests {
    use quiver_model::ShardId;

    use super::*;
    use crate::{DbSettings, LogDb, LogRecord};

    #[test]
    fn flipped_bytes_are_found_and_an_incomplete_end_is_no_damage() {
        let folder = tempfile::tempdir().unwrap();
        let settings = DbSettings { block_cache_bytes: 1 << 20, memtable_bytes: 4 << 20, reserve_bytes: 0 };
        let db = LogDb::open(folder.path(), &settings).unwrap();
        for index in 0..60 {
            db.append(ShardId(1), &[LogRecord { index, bytes: vec![index as u8 + 1; 2_000] }]).unwrap();
        }
        db.sync().unwrap();
        let log = db.log_files().pop_last().unwrap().0;
        let whole = std::fs::read(&log).unwrap();
        assert!(whole.len() > 3 * BLOCK_BYTES as usize && !is_damaged(&log).unwrap());
        let copy = folder.path().join("copy");
        let is_damaged_as = |bytes: &[u8]| {
            std::fs::write(&copy, bytes).unwrap();
            is_damaged(&copy).unwrap()
        };
        // The end of a block may be unused, and the last record may seem incomplete.
        let is_used = |at: &usize| at % (BLOCK_BYTES as usize) < BLOCK_BYTES as usize - HEADER_BYTES;
        for at in (0..whole.len() - 3_000).step_by(211).filter(is_used) {
            let mut bytes = whole.clone();
            bytes[at] ^= 1;
            assert!(is_damaged_as(&bytes), "{at} of {}", whole.len());
        }
        assert!((1..100).all(|cut| !is_damaged_as(&whole[..whole.len() - cut])));
    }
}
