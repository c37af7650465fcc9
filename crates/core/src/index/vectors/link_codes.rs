//! Keeps 4-bit codes in files, by which a graph of 1-bit codes chooses its links while its vectors are evicted.
//!
//! Single bits lead an insertion to its candidates, but are too imprecise to choose among them. Without these codes, each insertion would read
//! the vectors of about 200 candidates from the storage. They are a cache: searches do not need them, and a checkpoint does not have them. A
//! slot gets its code when it is encoded, or else when it is first a candidate.

use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};

use parking_lot::Mutex;
use quiver_model::{Metric, Slot};
use quiver_paging::pager::{IndexFiles, Usage};
use quiver_paging::slots::{LiveBits, Pin, Unused};

use super::dense_rows::DenseRows;
use crate::distance::CodeBits;
use crate::index::quantization::{CodeBuffer, CodeQuery, Codes};

#[derive(Debug)]
pub(super) struct LinkCodes {
    codes: Codes,
    /// The slots that have a code in their current generation.
    written: LiveBits,
    /// Any thread may write a code while it holds this lock.
    buffer: Mutex<CodeBuffer>,
    /// One more than the last slot that has a vector.
    end: AtomicU32,
    /// The files have room for the slots below this one. A thread that chooses links cannot make more, because it holds the lock of a row.
    room: AtomicU32,
    /// Whether the vectors were evicted when links were last chosen.
    is_in_use: AtomicBool,
}

impl LinkCodes {
    pub(super) fn new(dim: usize, metric: Metric, files: &IndexFiles) -> LinkCodes {
        let codes = Codes::new(dim, metric, CodeBits::Four, Some(files));
        codes.arena().segments().keep_on_disk();
        let (buffer, end, room, is_in_use) = Default::default();
        LinkCodes { codes, written: LiveBits::new(), buffer, end, room, is_in_use }
    }

    /// Notes that a slot has a new vector.
    pub(super) fn forget(&self, slot: Slot) {
        self.written.clear(slot);
        self.end.fetch_max(slot.0 + 1, Ordering::Relaxed);
    }

    /// Makes room for all slots, and encodes one of them. The caller holds no lock of a row.
    pub(super) fn add(&self, slot: Slot, vector: &[f32], center: &[f32]) {
        self.end.fetch_max(slot.0 + 1, Ordering::Relaxed);
        self.make_room(center);
        self.write(slot, vector);
    }

    fn make_room(&self, center: &[f32]) {
        let last = Slot(self.end.load(Ordering::Relaxed).saturating_sub(1));
        if self.has_room_for(last) {
            return;
        }
        if !self.codes.has_center() {
            self.codes.set_center(center.to_vec());
        }
        self.codes.arena().grow_to(last.0);
        self.written.grow_to(last);
        self.room.fetch_max(last.0 + 1, Ordering::Release);
    }

    fn has_room_for(&self, slot: Slot) -> bool {
        slot.0 < self.room.load(Ordering::Acquire)
    }

    fn write(&self, slot: Slot, vector: &[f32]) {
        let mut buffer = self.buffer.lock();
        if !self.written.contains(slot) {
            self.codes.write_expected(slot, vector, &mut buffer);
            self.written.set(slot);
        }
    }

    pub(super) fn release(&self, unused: &Unused) {
        self.end.fetch_min(unused.first().0, Ordering::Relaxed);
        self.room.fetch_min(unused.first().0, Ordering::Release);
        self.codes.arena().release(unused);
    }

    pub(super) fn usage(&self) -> Usage {
        self.codes.arena().usage()
    }
}

impl DenseRows {
    /// Lets all slots get link codes, also those that were loaded or evicted. The caller holds no lock of a row.
    pub(in crate::index) fn prepare_link_codes(&self) {
        let Some((links, codes)) = self.link_codes.as_deref().zip(self.codes()) else { return };
        let center = codes.center().filter(|_| self.is_evicted());
        let was_in_use = links.is_in_use.swap(center.is_some(), Ordering::Relaxed);
        let Some(center) = center else { return };
        links.make_room(center);
        if !was_in_use {
            // These slots were marked because single bits had misled them. Four bits usually do not.
            (0..links.end.load(Ordering::Relaxed)).for_each(|slot| codes.unmark_too_coarse(Slot(slot)));
        }
    }

    /// Returns the link codes if they have, or can get, the code of this slot, and if its links are chosen by them.
    pub(in crate::index) fn link_codes_for(&self, slot: Slot) -> Option<&Codes> {
        let links = self.link_codes.as_deref().filter(|links| self.is_evicted() && links.has_room_for(slot))?;
        if self.codes()?.is_too_coarse(slot) {
            return None;
        }
        self.fill_link_codes(links, &[slot]);
        links.written.contains(slot).then_some(&links.codes)
    }

    /// Compares the link code of `slot` with those of `others`. It has been [returned](DenseRows::link_codes_for) for that slot.
    #[inline(never)]
    pub(super) fn score_link_codes(&self, pin: &Pin<'_>, slot: Slot, others: &[Slot], out: &mut [f32]) {
        let links = self.link_codes.as_deref().expect("the query comes from the link codes");
        self.fill_link_codes(links, others);
        let query = CodeQuery::Row(links.codes.stored(pin, slot));
        if others.iter().all(|other| links.written.contains(*other)) {
            links.codes.arena().read_ahead(others);
            return links.codes.estimate(pin, query, others, out);
        }
        for (other, out) in others.chunks(1).zip(out.chunks_mut(1)) {
            match links.written.contains(other[0]) {
                true => links.codes.estimate(pin, query, other, out),
                false if links.has_room_for(other[0]) => out[0] = f32::INFINITY,
                false => self.score_between_stored(slot, other, out),
            }
        }
    }

    /// Encodes those of `slots` that have no code yet, unless their vectors cannot be read.
    fn fill_link_codes(&self, links: &LinkCodes, slots: &[Slot]) {
        let is_missing = |slot: &Slot| !links.written.contains(*slot) && links.has_room_for(*slot);
        let missing: Vec<Slot> = slots.iter().copied().filter(is_missing).collect();
        self.read_each(&missing, &mut |nth, vector| links.write(missing[nth], vector));
    }
}
