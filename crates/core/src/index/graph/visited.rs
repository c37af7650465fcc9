//! The slots that a walk has seen: one bit each, and a list of them, so that clearing takes time by their number.

use quiver_model::Slot;

use super::link_rows::{NARROW_BITS, Row};

/// Bits are numbered as the cells of a [graph](super::levels) are: the slot plus one. Bit 0, that of empty cells, is set.
#[derive(Debug)]
pub(in crate::index) struct Visited {
    words: Vec<u64>,
    /// The first `len` are the slots, in the order in which they came.
    log: Vec<Slot>,
    len: usize,
}

impl Default for Visited {
    fn default() -> Visited {
        Visited { words: vec![1], log: Vec::new(), len: 0 }
    }
}

impl Visited {
    /// Empties the set.
    pub(in crate::index) fn clear(&mut self) {
        /// So many words in a row are written as fast as one anywhere.
        const IN_A_ROW: usize = 4;
        // The bitmap is usually much larger than the graph: see `insert_row`.
        let cell_bound = self.log[..self.len].iter().fold(0, |bits, slot| bits | (slot.0 + 1));
        let used = self.words.len().min(cell_bound as usize / 64 + 1);
        let words = &mut self.words[..used];
        if words.len() <= IN_A_ROW * self.len {
            words.fill(0);
        } else {
            self.log[..self.len].iter().for_each(|slot| words[(slot.index() + 1) / 64] = 0);
        }
        words[0] = 1;
        self.len = 0;
    }

    /// The 64 slots from `64 * i`.
    #[inline]
    pub(in crate::index) fn word(&self, i: usize) -> u64 {
        let word = |i: usize| self.words.get(i).copied().unwrap_or(0);
        word(i) >> 1 | word(i + 1) << 63
    }

    /// Adds `slot`. Returns whether it was absent.
    #[inline]
    pub(in crate::index) fn insert(&mut self, slot: Slot) -> bool {
        let before = self.len;
        self.insert_all(&[slot]);
        self.len > before
    }

    /// Adds `slots`.
    #[inline]
    pub(in crate::index) fn insert_all(&mut self, slots: &[Slot]) {
        let mut len = self.make_room(slots.len());
        let (mut words, log) = (self.words.as_mut_slice(), self.log.as_mut_slice());
        for cell in slots.iter().map(|slot| slot.0 + 1) {
            if cell as usize / 64 >= words.len() {
                words = grown(&mut self.words, cell as usize / 64 + 1);
            }
            len = add(&mut words[cell as usize / 64], (log, len), cell);
        }
        self.len = len;
    }

    /// Adds the slots of a row of links.
    #[inline]
    pub(in crate::index) fn insert_row(&mut self, row: Row<'_>) {
        /// With a bit for every narrow cell, none needs a check.
        const NARROW_WORDS: usize = (1 << NARROW_BITS) / 64;
        let mut len = self.make_room(row.len());
        // In locals they stay in registers; fields would be read again after each atomic load.
        let log = self.log.as_mut_slice();
        if row.is_wide() {
            let mut words = self.words.as_mut_slice();
            for word in row.wide_cells() {
                let last = word[0].max(word[1]) as usize / 64;
                if last >= words.len() {
                    words = grown(&mut self.words, last + 1);
                }
                word.into_iter().for_each(|cell| len = add(&mut words[cell as usize / 64], (log, len), cell));
            }
        } else {
            let words = &mut grown(&mut self.words, NARROW_WORDS)[..NARROW_WORDS];
            // All empty cells update the same word of the bitmap, so each of them would have to wait for the one before.
            for word in row.narrow_cells().filter(|[a, b, c]| a | b | c != 0) {
                word.into_iter().for_each(|cell| len = add(&mut words[cell as usize / 64], (log, len), cell));
            }
        }
        self.len = len;
    }

    /// In the log, for so many cells. Returns its length.
    #[inline(always)]
    fn make_room(&mut self, count: usize) -> usize {
        if self.log.len() < self.len + count {
            self.log.resize(2 * self.len + count, Slot(0));
        }
        self.len
    }

    /// Number of slots.
    #[inline]
    pub(in crate::index) fn len(&self) -> usize {
        self.len
    }

    /// The slots that were added after the first `len`, in their order.
    #[inline]
    pub(in crate::index) fn since(&self, len: usize) -> &[Slot] {
        &self.log[len..self.len]
    }
}

/// Returns the new length of the log. Which cells are empty, and which slots absent, cannot be predicted, so there is no branch on either.
#[inline(always)]
fn add(word: &mut u64, (log, len): (&mut [Slot], usize), cell: u32) -> usize {
    let (before, bit) = (*word, 1 << (cell % 64));
    *word = before | bit;
    log[len] = Slot(cell.wrapping_sub(1));
    len + usize::from(before & bit == 0)
}

#[inline(always)]
fn grown(words: &mut Vec<u64>, len: usize) -> &mut [u64] {
    if words.len() < len {
        words.resize(len, 0);
    }
    words
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicU64;

    use super::*;

    #[test]
    fn it_is_a_set_that_keeps_the_order() {
        let (mut visited, mut random) = (Visited::default(), fastrand::Rng::with_seed(1));
        // Few of many slots and many of few, for both ways to clear.
        for (bound, cell_count) in [(70, 200), (100_000, 5), (64, 64), (1_000, 130), (200, 0)] {
            let mut want: Vec<Slot> = Vec::new();
            for _ in 0..3 {
                let cells: Vec<u32> = (0..cell_count).map(|_| random.u32(..=bound) * random.u32(..2)).collect();
                let words: Vec<AtomicU64> = (0..Row::wide_words(cells.len())).map(|_| AtomicU64::new(0)).collect();
                cells.iter().enumerate().for_each(|(at, cell)| Row::wide(&words).set(at, *cell));
                visited.insert_row(Row::wide(&words));
                for slot in cells.iter().filter_map(|cell| cell.checked_sub(1).map(Slot)) {
                    if !want.contains(&slot) {
                        want.push(slot);
                    }
                }
            }
            assert_eq!(visited.since(0), want);
            let is_set = |slot: &Slot| visited.word(slot.index() / 64) >> (slot.index() % 64) & 1 == 1;
            want.sort_unstable();
            assert_eq!((0..101_000).map(Slot).filter(is_set).collect::<Vec<_>>(), want);
            visited.clear();
        }
    }
}
