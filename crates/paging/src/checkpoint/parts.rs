//! Stores a structure in the form in which it is used, as a sequence of small parts.
//!
//! The structure is locked only while a few parts are copied. Each such step visits it from the start, and skips the parts that are
//! written already. The caller must therefore give up if the structure changes between two steps. Each part is a sized section.

use std::io;

use bytemuck::Pod;
use roaring::RoaringBitmap;

use super::file::{CheckpointError, Input, Output};
use crate::pager::{Cell, Ragged};

/// A step ends when it has copied this many bytes. This limits how long writers wait.
const STEP_BYTES: usize = 1 << 20;
const LISTS_PER_PART: u32 = 256;

/// A structure that can be written as parts.
pub trait Stored {
    fn save(&self, out: &mut PartWriter);

    /// Fills an empty structure with what [`Stored::save`] has written.
    fn load(&mut self, input: &mut PartReader<'_>) -> Result<(), CheckpointError>;
}

/// Implements [`Stored`] for a struct by saving these fields in this order.
#[macro_export]
macro_rules! stored_fields {
    ($type:ty $(where $parameter:ident)?: $($field:ident),+) => {
        impl$(<$parameter>)? $crate::checkpoint::Stored for $type {
            fn save(&self, out: &mut $crate::checkpoint::PartWriter) {
                $($crate::checkpoint::Stored::save(&self.$field, out);)+
            }

            fn load(
                &mut self,
                input: &mut $crate::checkpoint::PartReader<'_>,
            ) -> Result<(), $crate::checkpoint::CheckpointError> {
                $($crate::checkpoint::Stored::load(&mut self.$field, input)?;)+
                Ok(())
            }
        }
    };
}

/// Collects the parts of one step after another.
#[derive(Default)]
pub struct PartWriter {
    /// The number of parts that earlier steps have written, and the number that this step has visited.
    written: usize,
    visited: usize,
    copied: Vec<Vec<u8>>,
    copied_bytes: usize,
}

impl PartWriter {
    /// Adds a part. `fill` is called only in the step that copies it.
    pub fn part(&mut self, fill: impl FnOnce(&mut Vec<u8>)) {
        self.visited += 1;
        if self.visited > self.written && self.copied_bytes < STEP_BYTES {
            let mut bytes = Vec::new();
            fill(&mut bytes);
            self.copied_bytes += bytes.len() + size_of::<Vec<u8>>();
            self.copied.push(bytes);
        }
    }

    /// Ends a step by writing its parts, and returns whether these were the last ones.
    pub fn write_to(&mut self, out: &mut Output) -> io::Result<bool> {
        let PartWriter { written, visited, copied, .. } = std::mem::take(self);
        copied.iter().try_for_each(|part| out.sized_section(part))?;
        self.written = written + copied.len();
        Ok(self.written == visited)
    }
}

/// Reads parts, each of which is verified before it is returned.
pub struct PartReader<'a> {
    pub input: Input<'a>,
    bytes: Vec<u8>,
}

impl<'a> PartReader<'a> {
    pub fn new(input: Input<'a>) -> PartReader<'a> {
        PartReader { input, bytes: Vec::new() }
    }

    /// Passes the next part to `decode`, which returns `None` if the part is invalid.
    pub fn part<T>(&mut self, decode: impl FnOnce(&[u8]) -> Option<T>) -> Result<T, CheckpointError> {
        self.input.sized_section(&mut self.bytes, "part")?;
        decode(&self.bytes).ok_or_else(|| self.input.damaged("part"))
    }

    pub fn read<T: Stored + Default>(&mut self) -> Result<T, CheckpointError> {
        let mut value = T::default();
        value.load(self).map(|()| value)
    }
}

/// Copies items out of bytes that need not be aligned.
fn items_of<T: Pod>(bytes: &[u8]) -> Option<Vec<T>> {
    let mut items = vec![T::zeroed(); bytes.len() / size_of::<T>()];
    let target: &mut [u8] = bytemuck::cast_slice_mut(&mut items);
    (target.len() == bytes.len()).then(|| target.copy_from_slice(bytes))?;
    Some(items)
}

impl Stored for u64 {
    fn save(&self, out: &mut PartWriter) {
        out.part(|bytes| bytes.extend(self.to_le_bytes()));
    }

    fn load(&mut self, input: &mut PartReader<'_>) -> Result<(), CheckpointError> {
        input.part(|bytes| bytes.try_into().ok().map(|bytes| *self = u64::from_le_bytes(bytes)))
    }
}

impl<T: Cell + Pod> Stored for Vec<T> {
    fn save(&self, out: &mut PartWriter) {
        out.part(|bytes| bytes.extend_from_slice(bytemuck::cast_slice(self)));
    }

    fn load(&mut self, input: &mut PartReader<'_>) -> Result<(), CheckpointError> {
        input.part(items_of).map(|items| *self = items)
    }
}

impl Stored for RoaringBitmap {
    fn save(&self, out: &mut PartWriter) {
        // Writing to a vector cannot fail.
        out.part(|bytes| _ = self.serialize_into(bytes));
    }

    fn load(&mut self, input: &mut PartReader<'_>) -> Result<(), CheckpointError> {
        input.part(|bytes| RoaringBitmap::deserialize_from(bytes).ok()).map(|set| *self = set)
    }
}

impl Stored for Vec<RoaringBitmap> {
    fn save(&self, out: &mut PartWriter) {
        (self.len() as u64).save(out);
        self.iter().for_each(|set| set.save(out));
    }

    fn load(&mut self, input: &mut PartReader<'_>) -> Result<(), CheckpointError> {
        (0..input.read::<u64>()?).try_for_each(|_| input.read().map(|set| self.push(set)))
    }
}

/// Only the lists are stored, so a file has nothing of what was removed.
impl<T: Cell + Pod> Stored for Ragged<T> {
    fn save(&self, out: &mut PartWriter) {
        u64::from(self.bound()).save(out);
        self.free.save(out);
        for first in (0..self.bound()).step_by(LISTS_PER_PART as usize) {
            out.part(|bytes| {
                let numbers = first..self.bound().min(first.saturating_add(LISTS_PER_PART));
                let lists: Vec<&[T]> = numbers.map(|number| self.get(number)).collect();
                lists.iter().for_each(|list| bytes.extend((list.len() as u32).to_le_bytes()));
                lists.iter().for_each(|list| bytes.extend_from_slice(bytemuck::cast_slice(list)));
            });
        }
    }

    fn load(&mut self, input: &mut PartReader<'_>) -> Result<(), CheckpointError> {
        let bound: u64 = input.read()?;
        self.free.load(input)?;
        (0..bound).step_by(LISTS_PER_PART as usize).try_for_each(|first| {
            let lens_bytes = (bound - first).min(LISTS_PER_PART.into()) as usize * size_of::<u32>();
            input.part(|bytes| {
                let (lens, items) = bytes.split_at_checked(lens_bytes)?;
                self.extend(&items_of(lens)?, &items_of(items)?)
            })
        })
    }
}

/// Whether there is a value is not stored, because the definition of the structure determines that.
impl<T: Stored> Stored for Option<T> {
    fn save(&self, out: &mut PartWriter) {
        self.iter().for_each(|value| value.save(out));
    }

    fn load(&mut self, input: &mut PartReader<'_>) -> Result<(), CheckpointError> {
        self.iter_mut().try_for_each(|value| value.load(input))
    }
}
