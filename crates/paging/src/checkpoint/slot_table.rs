//! Writes and loads the slot table, to which all other files of a checkpoint refer.
//!
//! Format 1. Slot table: one section of 25 bytes per slot: 0 none, 1 number, 2 UUID; 16 bytes id (big-endian); version.
//! Data format 2 adds 3, a text: its length stands for the id, and its bytes follow the slot's. The header has the sum of these lengths.

use std::io;
use std::path::Path;

use quiver_model::ids::TEXT_ID_BYTES_MAX;
use quiver_model::{PointId, PointVersion, Slot};
use uuid::Uuid;

use super::file::{CRC_BYTES, CheckpointError, FileTag, HEADER_BYTES, Header, Input, Output, array};
use crate::pager::IndexFiles;
use crate::slots::{Pin, Slots};

const SLOT_BYTES: usize = 25;

impl Slots {
    /// Writes the slot table. `pin` is shared by all files of the checkpoint, `stamp` is its number.
    ///
    /// # Panics
    /// If the pin is not one of these slots.
    pub fn write_checkpoint(&self, pin: &Pin<'_>, path: &Path, stamp: u64) -> io::Result<()> {
        assert!(pin.is_of(self));
        let (live, bound) = (self.live(), self.used_bound());
        let entries = || (0..bound as u32).map(Slot).map(|slot| self.get(slot).filter(|_| live.contains(slot)));
        let more = entries().map(|entry| text_of(&entry).len() as u64).sum();
        let header = Header { tag: FileTag::SLOTS, identity: [0; 3], bound, stamp, more };
        let mut out = Output::create(path, &header)?;
        for entry in entries() {
            out.write(&encode_slot(entry.as_ref()))?;
            out.write(text_of(&entry))?;
        }
        out.end_section()?;
        out.finish()
    }

    /// Reads a slot table. Its points are live; free slots are not reused before [`Slots::finish_loading`].
    pub fn load(files: Option<&IndexFiles>, path: &Path, stamp: u64) -> Result<Slots, CheckpointError> {
        let mut input = Input::open(path)?;
        let header = input.header(FileTag::SLOTS, [0; 3], stamp)?;
        let fixed_bytes = HEADER_BYTES + CRC_BYTES + header.bound * SLOT_BYTES + CRC_BYTES;
        input.check_len(fixed_bytes.saturating_add(header.more as usize))?;
        let slots = Slots::from_entries((0..header.bound).map(|_| input.slot()), files)?;
        input.end_section("slots")?;
        Ok(slots)
    }
}

fn encode_slot(entry: Option<&(PointId, PointVersion)>) -> [u8; SLOT_BYTES] {
    let mut bytes = [0; SLOT_BYTES];
    if let Some((id, version)) = entry {
        let (kind, id) = match id {
            PointId::Num(num) => (1, u128::from(*num)),
            PointId::Uuid(uuid) => (2, uuid.as_u128()),
            PointId::Text(text) => (3, text.as_str().len() as u128),
        };
        bytes[0] = kind;
        bytes[1..17].copy_from_slice(&id.to_be_bytes());
        bytes[17..].copy_from_slice(&version.to_le_bytes());
    }
    bytes
}

/// Empty unless the slot has a text as its id.
fn text_of(entry: &Option<(PointId, PointVersion)>) -> &[u8] {
    entry.as_ref().and_then(|(id, _)| id.as_text()).unwrap_or_default().as_bytes()
}

impl Input<'_> {
    fn slot(&mut self) -> Result<Option<(PointId, PointVersion)>, CheckpointError> {
        let mut bytes = [0; SLOT_BYTES];
        self.read(&mut bytes, "slots")?;
        let number = u128::from_be_bytes(array(&bytes[1..17]));
        let id = match bytes[0] {
            0 => return Ok(None),
            1 => u64::try_from(number).ok().map(PointId::Num),
            2 => Some(PointId::Uuid(Uuid::from_u128(number))),
            3 if number <= TEXT_ID_BYTES_MAX as u128 => {
                let mut text = vec![0; number as usize];
                self.read(&mut text, "slots")?;
                str::from_utf8(&text).ok().and_then(|text| PointId::from_text(text).ok())
            }
            _ => None,
        };
        Ok(Some((id.ok_or_else(|| self.damaged("slots"))?, u64::from_le_bytes(array(&bytes[17..])))))
    }
}
