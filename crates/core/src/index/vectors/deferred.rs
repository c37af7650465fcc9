//! Loads the vectors of an index after it was opened, so that a start does not wait for them.
//!
//! A checkpoint has the parts of the codes that graph searches read. The vector of a slot, and the rest of its code, are loaded by the
//! first thread that needs them, unless the owner of the index has supplied them by then.
//!
//! Invariants:
//! - Nobody reads the row of a waiting slot. A slot stops waiting once, after its row was written, and never waits again.
//! - The source has the vector of every waiting slot. The owner therefore loads a slot before it changes that vector in the source.

use std::fmt;

use half::f16;
use half::slice::HalfFloatSliceExt;
use parking_lot::Mutex;
use quiver_model::Slot;
use quiver_paging::slots::{Bitmap, LiveBits};

use super::dense_rows::{DenseRows, Vectors, checksum};
use crate::index::quantization::CodeBuffer;

/// Reads the vector of a slot from storage. It returns `None` if that fails.
pub type VectorSource = Box<dyn Fn(Slot) -> Option<Vec<f32>> + Send + Sync>;

pub(super) struct Deferred {
    waiting: LiveBits,
    /// The rows of these slots are zeros, because their vectors could not be read.
    unreadable: LiveBits,
    /// It is held while a slot stops waiting. Only the locks of rows are taken under it.
    writing: Mutex<()>,
    source: VectorSource,
}

impl fmt::Debug for Deferred {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Deferred").field("waiting", &self.waiting.count()).finish_non_exhaustive()
    }
}

impl DenseRows {
    /// Returns false if the vectors are their own codes, because a search would then have to load all that it visits.
    pub(in crate::index) fn can_defer(&self) -> bool {
        !matches!(self.vectors, Vectors::Codes)
    }

    /// Lets `slots`, which have no vectors yet, wait for those of `source`.
    pub(in crate::index) fn defer(&mut self, slots: &Bitmap, source: VectorSource) {
        let end @ 1.. = slots.end() else { return };
        // Vectors come last, because they are the first to be moved to files if the memory is short.
        self.codes().iter().flat_map(|codes| codes.arenas()).for_each(|arena| arena.expect(end));
        match &self.vectors {
            Vectors::Numbers(vectors) => vectors.expect(end),
            Vectors::Halves(vectors) => vectors.expect(end),
            Vectors::Codes => unreachable!("vectors that are codes are not deferred"),
        }
        let (waiting, unreadable) = (LiveBits::new(), LiveBits::new());
        waiting.add_all(slots);
        self.deferred = Some(Box::new(Deferred { waiting, unreadable, writing: Mutex::new(()), source }));
    }

    /// Returns the number of waiting slots.
    #[inline]
    pub(in crate::index) fn deferred_len(&self) -> usize {
        self.deferred.as_ref().map_or(0, |deferred| deferred.waiting.count())
    }

    /// Returns the waiting slots below `bound`.
    pub(in crate::index) fn deferred_slots(&self, bound: usize) -> Bitmap {
        self.deferred.as_ref().map(|deferred| deferred.waiting.snapshot(bound)).unwrap_or_default()
    }

    /// Loads those of `slots` that are waiting.
    #[inline]
    pub(in crate::index) fn load(&self, slots: &[Slot]) {
        if let Some(deferred) = self.deferred.as_deref().filter(|deferred| deferred.waiting.count() > 0) {
            self.load_from(deferred, slots);
        }
    }

    #[cold]
    fn load_from(&self, deferred: &Deferred, slots: &[Slot]) {
        let mut buffer = CodeBuffer::default();
        for slot in slots.iter().copied().filter(|slot| deferred.waiting.contains(*slot)) {
            match (deferred.source)(slot).filter(|vector| vector.len() == self.dim) {
                Some(vector) => self.supply(slot, &vector, &mut buffer),
                None => self.end_waiting(deferred, slot, || {
                    deferred.unreadable.grow_to(slot);
                    deferred.unreadable.set(slot);
                }),
            }
        }
    }

    /// Stores the vector of a slot, if that is waiting.
    pub(in crate::index) fn supply(&self, slot: Slot, vector: &[f32], buffer: &mut CodeBuffer) {
        let Some(deferred) = self.deferred.as_deref().filter(|deferred| deferred.waiting.contains(slot)) else {
            return;
        };
        let (second_part, sum) = (self.codes().and_then(|codes| codes.second_part(vector, buffer)), checksum(vector));
        // SAFETY: nobody reads these rows while the slot is waiting.
        self.end_waiting(deferred, slot, || unsafe {
            match &self.vectors {
                Vectors::Numbers(vectors) => vectors.write_expected(slot.0, vector),
                Vectors::Halves(vectors) => {
                    let mut halves = vec![f16::ZERO; self.dim];
                    halves.convert_from_f32_slice(vector);
                    vectors.write_expected(slot.0, &halves);
                }
                Vectors::Codes => unreachable!("vectors that are codes are not deferred"),
            }
            second_part.iter().for_each(|(arena, part)| arena.write_expected(slot.0, part));
            self.set_checksum(slot, sum);
        });
    }

    /// Forgets that a slot is waiting or unreadable, because it is dead or gets another vector.
    pub(in crate::index) fn cancel_loading(&self, slot: Slot) {
        if let Some(deferred) = &self.deferred {
            self.end_waiting(deferred, slot, || ());
            deferred.unreadable.clear(slot);
        }
    }

    /// Calls `write` and lets readers see its result, unless the slot has stopped waiting.
    fn end_waiting(&self, deferred: &Deferred, slot: Slot, write: impl FnOnce()) {
        let _writing = deferred.writing.lock();
        if deferred.waiting.contains(slot) {
            write();
            deferred.waiting.clear(slot);
            if deferred.waiting.count() == 0 {
                self.code_segments().chain([self.vector_segments()]).for_each(|segments| segments.expect(0));
            }
        }
    }

    /// Loads a slot, and returns whether it has its vector.
    pub(super) fn is_readable(&self, slot: Slot) -> bool {
        self.load(&[slot]);
        self.deferred.as_ref().is_none_or(|deferred| !deferred.unreadable.contains(slot))
    }

    /// Returns whether the vector of any slot could not be read.
    pub(in crate::index) fn has_unreadable(&self) -> bool {
        self.deferred.as_ref().is_some_and(|deferred| deferred.unreadable.count() > 0)
    }
}
