//! Linking many vectors: the device finds the candidates for their neighbors, by scanning, and the processor chooses
//! among them and writes the rows, as it does when it links a single one.
//!
//! The graph is the index's own at all times. So searches go on, any number of threads may take part, and what changes
//! meanwhile is treated as always. The candidates of a piece are found together: the nearest that are linked, and the
//! nearest that are being linked. Of the latter those count that have neighbors by then. So the graph is as if one vector
//! was linked after the other; otherwise the first ones of a new region would not connect it to the rest.
//!
//! The time grows with the square of the number of vectors: beyond some millions a walk costs less than a scan.

use std::sync::atomic::Ordering;

use quiver_model::Slot;
use quiver_paging::slots::{Pin, slots_of_word};

use crate::index::dense::stages::Stage;
use crate::index::dense::vector_index::DenseIndex;
use crate::index::gpu::{Attached, EncoderBuffer, GpuError, LENGTH_MAX, NONE, QUERIES_MAX, Resident};
use crate::index::search::{Candidate, Scratch, Stop};
use crate::index::vectors::{NotIntact, Rows};

/// Vectors of the largest index that is built by scans.
const BUILD_MAX: usize = 4 << 20;
/// Vectors that the processor links first.
const LINKED_MIN: usize = 256;

impl DenseIndex {
    /// Whether enough vectors wait to be linked, and neither too few nor too many are linked.
    pub(super) fn is_build_due(&self, build_min: usize) -> bool {
        self.waiting_len() >= build_min && (LINKED_MIN..BUILD_MAX).contains(&self.indexed_len())
    }

    /// Links a piece of the vectors that wait for it, and returns how many. After an error the processor does it alone.
    pub(super) fn link_many(
        &self,
        attached: &Attached,
        resident: &Resident,
        pin: &Pin<'_>,
        scratch: &mut Scratch,
        stop: &Stop,
    ) -> usize {
        let Some(graph) = self.graph() else { return 0 };
        // Most neighbors of a piece have to be linked before.
        let mut taken = self.take_links(QUERIES_MAX.min(self.indexed_len() / 4));
        taken.retain(|slot| {
            self.encode(pin, *slot, &mut scratch.code).inspect_err(|_| self.abandon_link(*slot)).is_ok()
        });
        if taken.is_empty() {
            return 0;
        }
        let found = self.candidates(resident, pin, &taken, stop);
        if found.is_ok() {
            attached.gpu.counts.linked.fetch_add(taken.len() as u64, Ordering::Relaxed);
        }
        let mut found = found.unwrap_or_default().into_iter();
        for slot in &taken {
            let mut candidates = found.next().unwrap_or_default();
            candidates.retain(|other| self.has_links(graph, *other));
            let candidates = Some(candidates.as_slice()).filter(|candidates| !candidates.is_empty());
            self.link_among(graph, pin, scratch, *slot, candidates);
        }
        taken.len()
    }

    /// The nearest encoded slots to each of `taken`; none where there are no bounds.
    fn candidates(
        &self,
        resident: &Resident,
        pin: &Pin<'_>,
        taken: &[Slot],
        stop: &Stop,
    ) -> Result<Vec<Vec<Slot>>, GpuError> {
        let length = self.params.ef_construction.clamp(32, LENGTH_MAX);
        let (mut buffer, mut codes, mut found) = (EncoderBuffer::default(), Vec::new(), vec![Vec::new(); taken.len()]);
        let vectors = taken.iter().map(|slot| self.rows.read(pin, *slot));
        let is_bounded: Vec<bool> = vectors
            .map(|vector| Ok(resident.encoder.encode_query(&vector?, &mut buffer, &mut codes)))
            .collect::<Result<_, NotIntact>>()?;
        // Read once, so that no slot is missing in both sets.
        let words = 0..self.slots.bound().div_ceil(64);
        let tail: Vec<u64> = words.clone().map(|i| self.tail.word(i)).collect();
        let encoded: Vec<u64> = words.map(|i| self.encoded.word(i) & self.live.word(i)).collect();
        let linked: Vec<u64> = encoded.iter().zip(&tail).map(|(encoded, tail)| encoded & !tail).collect();
        // Vectors without a copy in memory are encoded long before they are linked.
        let mut work = self.work.lock();
        let mut being_linked = |i, word| {
            let slots = slots_of_word(i, word).filter(|slot| work.state(*slot).stage != Stage::Tail);
            slots.fold(0, |word, slot| word | 1 << (slot.0 % u64::BITS))
        };
        let linking: Vec<u64> = (0..tail.len()).map(|i| being_linked(i, encoded[i] & tail[i])).collect();
        drop(work);
        for members in [linked, linking] {
            let lists = resident.scan(&codes, &members, length, stop)?;
            for (found, list) in found.iter_mut().zip(lists.chunks(length)) {
                let candidates = list.iter().filter(|candidate| **candidate != NONE);
                found.extend(candidates.map(|candidate| Candidate::from_bits(*candidate).slot()));
            }
        }
        found.iter_mut().zip(is_bounded).filter(|(_, is_bounded)| !is_bounded).for_each(|(found, _)| found.clear());
        Ok(found)
    }
}
