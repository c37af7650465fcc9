//! Sets of slots: the plain [`Bitmap`], and [`LiveBits`], which threads may read and change at the same time.

use std::sync::atomic::{AtomicU64, Ordering};

use quiver_model::Slot;
use quiver_simd::{Loop, widest};
use roaring::RoaringBitmap;

use crate::pager::Arena;

const WORD_BITS: usize = 64;

/// A set of slots below a fixed bound; one bit each.
///
/// Slots at or beyond the bound are not in the set and cannot be put into it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Bitmap {
    words: Vec<u64>,
    bound: usize,
}

impl Bitmap {
    /// An empty set that can hold the slots below `bound`.
    pub fn new(bound: usize) -> Bitmap {
        Bitmap { words: vec![0; bound.div_ceil(WORD_BITS)], bound }
    }

    /// The slots of a compressed set that are below `bound`. Dense ranges are copied by words.
    pub fn from_roaring(slots: &RoaringBitmap, bound: usize) -> Bitmap {
        // The crate shows its containers only in the portable Roaring format. Without runs, that has a cookie, the number of
        // containers, their keys and sizes, their offsets, and their contents.
        const COOKIE_WITHOUT_RUNS: u32 = 12_346;
        const ARRAY_LEN_MAX: usize = 4_096;
        const CONTAINER_WORDS: usize = 1_024;
        let (mut bitmap, mut bytes) = (Bitmap::new(bound), Vec::with_capacity(slots.serialized_size()));
        if slots.serialize_into(&mut bytes).is_err() || !bytes.starts_with(&COOKIE_WITHOUT_RUNS.to_le_bytes()) {
            slots.iter().for_each(|slot| _ = bitmap.set(Slot(slot)));
            return bitmap;
        }
        let header = |at: usize| u32::from_le_bytes(bytes.as_chunks().0[at]) as usize;
        for at in 2..2 + header(1) {
            let (key, len, contents) = (header(at) & 0xFFFF, (header(at) >> 16) + 1, &bytes[header(at + header(1))..]);
            if len <= ARRAY_LEN_MAX {
                for low in &contents.as_chunks().0[..len] {
                    bitmap.set(Slot((key << 16) as u32 | u32::from(u16::from_le_bytes(*low))));
                }
            } else {
                let words = bitmap.words.iter_mut().skip(key * CONTAINER_WORDS).take(CONTAINER_WORDS);
                words.zip(contents.as_chunks().0).for_each(|(word, bytes)| *word = u64::from_le_bytes(*bytes));
            }
        }
        bitmap.trim();
        bitmap
    }

    /// One more than the largest slot the set can hold.
    #[inline]
    pub fn bound(&self) -> usize {
        self.bound
    }

    /// Returns one more than the largest slot in the set, or 0 if it is empty.
    pub fn end(&self) -> usize {
        let last = self.words.iter().rposition(|word| *word != 0);
        last.map_or(0, |i| (i + 1) * WORD_BITS - self.words[i].leading_zeros() as usize)
    }

    /// Adds `slot`, unless it is at or beyond the bound. Returns whether it was absent.
    #[inline]
    pub fn set(&mut self, slot: Slot) -> bool {
        if slot.index() >= self.bound {
            return false;
        }
        let (word, bit) = (&mut self.words[slot.index() / WORD_BITS], 1 << (slot.index() % WORD_BITS));
        let absent = *word & bit == 0;
        *word |= bit;
        absent
    }

    /// Removes `slot`.
    #[inline]
    pub fn clear(&mut self, slot: Slot) {
        if let Some(word) = self.words.get_mut(slot.index() / WORD_BITS) {
            *word &= !(1 << (slot.index() % WORD_BITS));
        }
    }

    /// Whether `slot` is in the set.
    #[inline]
    pub fn contains(&self, slot: Slot) -> bool {
        self.test()(slot)
    }

    /// [`Bitmap::contains`] for a loop: it keeps the address of the words in a register.
    #[inline]
    pub fn test(&self) -> impl Fn(Slot) -> bool + Copy {
        let words = self.words.as_slice();
        move |slot| words.get(slot.index() / WORD_BITS).is_some_and(|word| word >> (slot.index() % WORD_BITS) & 1 == 1)
    }

    /// How many slots are in the set; counts the bits.
    #[inline]
    pub fn count(&self) -> usize {
        widest(Count(&self.words))
    }

    /// Returns whether it has so many of the slots up to its last one that their rows use most pages of an arena.
    pub fn is_dense(&self) -> bool {
        self.count() * 16 >= self.end()
    }

    /// The slots of the set, ascending.
    #[inline]
    pub fn iter(&self) -> impl Iterator<Item = Slot> + '_ {
        self.words.iter().enumerate().flat_map(|(i, word)| slots_of_word(i, *word))
    }

    /// Every `step`-th slot of the set, ascending, into `out`.
    pub fn sample(&self, step: usize, out: &mut Vec<Slot>) {
        let (mut passed, mut next) = (0, 0);
        for (block, words) in self.words.chunks(BLOCK_WORDS).enumerate() {
            // Counting a block takes less time than looking at its words one by one.
            let end = passed + widest(Count(words));
            if next >= end {
                passed = end;
                continue;
            }
            for (i, word) in (block * BLOCK_WORDS..).zip(words) {
                let end = passed + word.count_ones() as usize;
                while next < end {
                    out.extend(slots_of_word(i, *word).nth(next - passed));
                    next += step;
                }
                passed = end;
            }
        }
    }

    /// Removes the slots at or beyond `bound`; the set's own bound stays.
    pub fn cut(&mut self, bound: usize) {
        for (i, word) in self.words.iter_mut().enumerate() {
            let kept = bound.saturating_sub(i * WORD_BITS);
            if kept < WORD_BITS {
                *word &= (1 << kept) - 1;
            }
        }
    }

    /// Adds the slots of `other`, and grows to its bound.
    pub fn add_all(&mut self, other: &Bitmap) {
        self.bound = self.bound.max(other.bound);
        self.words.resize(self.bound.div_ceil(WORD_BITS), 0);
        self.words.iter_mut().zip(&other.words).for_each(|(word, other)| *word |= other);
    }

    fn trim(&mut self) {
        if let Some(last) = self.words.last_mut().filter(|_| !self.bound.is_multiple_of(WORD_BITS)) {
            *last &= (1 << (self.bound % WORD_BITS)) - 1;
        }
    }

    /// The 64 slots from `64 * i`; zero beyond the bound.
    #[inline]
    pub fn word(&self, i: usize) -> u64 {
        self.words.get(i).copied().unwrap_or(0)
    }

    /// The words from `block * BLOCK_WORDS` on, as far as there are any.
    #[inline]
    pub fn block(&self, block: usize) -> &[u64] {
        let from = self.words.len().min(block * BLOCK_WORDS);
        &self.words[from..self.words.len().min(from + BLOCK_WORDS)]
    }

    pub fn from_words(words: Vec<u64>, bound: usize) -> Bitmap {
        let mut bitmap = Bitmap { words, bound };
        bitmap.words.resize(bound.div_ceil(WORD_BITS), 0);
        bitmap.trim();
        bitmap
    }

    #[inline]
    pub fn words(&self) -> &[u64] {
        &self.words
    }
}

/// The slots of word `i` whose bits are set, ascending.
#[inline]
pub fn slots_of_word(i: usize, mut word: u64) -> impl Iterator<Item = Slot> {
    std::iter::from_fn(move || {
        if word == 0 {
            return None;
        }
        let bit = word.trailing_zeros();
        word &= word - 1;
        Some(Slot((i * WORD_BITS) as u32 + bit))
    })
}

/// Appends the slots of a block's words to `out`, ascending.
#[inline]
pub fn push_slots(block: usize, words: &Block, out: &mut Vec<Slot>) {
    widest(PushSlots { block, words, out });
}

struct PushSlots<'a> {
    block: usize,
    words: &'a Block,
    out: &'a mut Vec<Slot>,
}

impl Loop for PushSlots<'_> {
    type Output = ();

    #[inline(always)]
    fn run(self) {
        /// Slots that are written whether a word has so many or not: a branch on their number would be mispredicted.
        const AT_ONCE: usize = 4;
        let PushSlots { block, words, out } = self;
        let mut end = out.len();
        out.resize(end + Count(words).run() + AT_ONCE, Slot(0));
        let mut used = words.iter().enumerate().fold(0, |used, (i, word)| used | u64::from(*word != 0) << i);
        let slots = out.as_mut_slice();
        while used != 0 {
            let i = used.trailing_zeros() as usize;
            used &= used - 1;
            let (first, mut word, mut at) = (((block * BLOCK_WORDS + i) * WORD_BITS) as u32, words[i], end);
            end += word.count_ones() as usize;
            while word != 0 {
                for slot in &mut slots[at..at + AT_ONCE] {
                    *slot = Slot(first + word.trailing_zeros());
                    word &= word.wrapping_sub(1);
                }
                at += AT_ONCE;
            }
        }
        out.truncate(end);
    }
}

/// A growing set of slots that many threads read and change at the same time.
///
/// A count per block of 4,096 slots is incremented before a bit is set and decremented after one is cleared. So a block
/// whose count is zero has no member, and reading a sparse set takes time by its size.
#[derive(Debug)]
pub struct LiveBits {
    /// A row per block.
    words: Arena<AtomicU64>,
    blocks: Arena<AtomicU64>,
    count: AtomicU64,
}

/// Words of one block.
pub const BLOCK_WORDS: usize = 64;

/// The slots of one block.
pub type Block = [u64; BLOCK_WORDS];

impl Default for LiveBits {
    fn default() -> LiveBits {
        LiveBits::new()
    }
}

impl LiveBits {
    pub fn new() -> LiveBits {
        LiveBits { words: Arena::new(BLOCK_WORDS), blocks: Arena::new(1), count: AtomicU64::new(0) }
    }

    /// Makes room for `slot`. Needed before `set`.
    #[inline]
    pub fn grow_to(&self, slot: Slot) {
        let block = (slot.index() / WORD_BITS / BLOCK_WORDS) as u32;
        self.words.grow_to(block);
        self.blocks.grow_to(block);
    }

    /// Adds `slot`. Threads that see it in the set also see what was written before.
    ///
    /// # Panics
    /// If there is no room for `slot`.
    #[inline]
    pub fn set(&self, slot: Slot) {
        let word = slot.index() / WORD_BITS;
        let row = (word / BLOCK_WORDS) as u32;
        let block = &self.blocks.grown(row)[0];
        block.fetch_add(1, Ordering::SeqCst);
        let bit = 1 << (slot.index() % WORD_BITS);
        let before = self.words.grown(row)[word % BLOCK_WORDS].fetch_or(bit, Ordering::SeqCst);
        if before & bit != 0 {
            block.fetch_sub(1, Ordering::SeqCst);
        } else {
            self.count.fetch_add(1, Ordering::SeqCst);
        }
    }

    /// Adds `slots`, and makes room for them.
    pub fn add_all(&self, slots: &Bitmap) {
        for (i, word) in slots.words.iter().enumerate().filter(|(_, word)| **word != 0) {
            self.grow_to(Slot((i * WORD_BITS) as u32));
            let (row, count) = ((i / BLOCK_WORDS) as u32, u64::from(word.count_ones()));
            let block = &self.blocks.grown(row)[0];
            block.fetch_add(count, Ordering::SeqCst);
            let known = u64::from(
                (self.words.grown(row)[i % BLOCK_WORDS].fetch_or(*word, Ordering::SeqCst) & word).count_ones(),
            );
            block.fetch_sub(known, Ordering::SeqCst);
            self.count.fetch_add(count - known, Ordering::SeqCst);
        }
    }

    /// Removes `slot`. Returns whether it was in the set.
    #[inline]
    pub fn clear(&self, slot: Slot) -> bool {
        let word = slot.index() / WORD_BITS;
        let Some(cells) = self.words.row((word / BLOCK_WORDS) as u32) else { return false };
        let bit = 1 << (slot.index() % WORD_BITS);
        let was_in = cells[word % BLOCK_WORDS].fetch_and(!bit, Ordering::SeqCst) & bit != 0;
        if was_in {
            self.count.fetch_sub(1, Ordering::SeqCst);
            if let Some(block) = self.blocks.row((word / BLOCK_WORDS) as u32) {
                block[0].fetch_sub(1, Ordering::SeqCst);
            }
        }
        was_in
    }

    #[inline]
    pub fn contains(&self, slot: Slot) -> bool {
        self.word(slot.index() / WORD_BITS) >> (slot.index() % WORD_BITS) & 1 == 1
    }

    /// The 64 slots from `64 * i`.
    #[inline]
    pub fn word(&self, i: usize) -> u64 {
        let cells = self.words.row((i / BLOCK_WORDS) as u32);
        cells.map_or(0, |cells| cells[i % BLOCK_WORDS].load(Ordering::SeqCst))
    }

    #[inline]
    pub fn count(&self) -> usize {
        self.count.load(Ordering::SeqCst) as usize
    }

    /// The words from `block * BLOCK_WORDS` on. None if none of their slots is a member.
    #[inline]
    pub fn block(&self, block: usize) -> Option<Block> {
        let count = self.blocks.row(block as u32)?[0].load(Ordering::SeqCst);
        let cells = self.words.row(block as u32).filter(|_| count != 0)?;
        Some(std::array::from_fn(|i| cells[i].load(Ordering::SeqCst)))
    }

    /// Removes the slots that are not members from the words of a block.
    #[inline]
    pub fn intersect(&self, block: usize, words: &mut Block) {
        match self.words.row(block as u32) {
            Some(cells) => words.iter_mut().zip(cells).for_each(|(word, cell)| *word &= cell.load(Ordering::SeqCst)),
            None => words.fill(0),
        }
    }

    /// Index and bits of the words that have members below `bound`, ascending.
    #[inline]
    pub fn words(&self, bound: usize) -> impl Iterator<Item = (usize, u64)> + '_ {
        let words = bound.div_ceil(WORD_BITS);
        let blocks = (0..words.div_ceil(BLOCK_WORDS)).filter_map(|block| Some((block, self.block(block)?)));
        let all = blocks.flat_map(|(block, words)| (block * BLOCK_WORDS..).zip(words));
        all.filter(move |(i, word)| *i < words && *word != 0)
    }

    /// A copy of the set, for the slots below `bound`.
    pub fn snapshot(&self, bound: usize) -> Bitmap {
        Bitmap::from_words((0..bound.div_ceil(WORD_BITS)).map(|i| self.word(i)).collect(), bound)
    }
}

/// How many bits are set.
struct Count<'a>(&'a [u64]);

impl Loop for Count<'_> {
    type Output = usize;

    #[inline(always)]
    fn run(self) -> usize {
        self.0.iter().map(|word| u64::from(word.count_ones())).sum::<u64>() as usize
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_slots_of_a_block_are_appended_however_many_there_are() {
        let mut random = fastrand::Rng::with_seed(1);
        for one_in in [1, 2, 10, 30, 1_000, u32::MAX] {
            let word = |_| (0..64).fold(0, |word, bit| word | u64::from(random.u32(..one_in) == 0) << bit);
            let (words, mut got): (Block, _) = (std::array::from_fn(word), vec![Slot(7)]);
            push_slots(3, &words, &mut got);
            let want = (3 * BLOCK_WORDS..).zip(words).flat_map(|(i, word)| slots_of_word(i, word));
            assert_eq!(got, [Slot(7)].into_iter().chain(want).collect::<Vec<_>>());
        }
    }

    #[test]
    fn every_kind_of_roaring_container_is_converted() {
        let spaced = |key: u32, len: u32| (0..len).map(move |at| (key << 16) + 3 * at + 1);
        let mixed: RoaringBitmap = spaced(0, 4_096).chain(spaced(2, 4_097)).chain(spaced(3, 1)).collect();
        let mut with_runs = mixed.clone();
        with_runs.insert_range(70_000..90_000);
        with_runs.optimize();
        for slots in [RoaringBitmap::new(), mixed, with_runs] {
            for bound in [0, 131_100, 300_000] {
                assert!(Bitmap::from_roaring(&slots, bound as usize).iter().eq(slots.range(..bound).map(Slot)));
            }
        }
    }

    #[test]
    fn bitmap_is_a_set() {
        let mut bitmap = Bitmap::new(130);
        assert!(bitmap.set(Slot(0)) && bitmap.set(Slot(64)) && bitmap.set(Slot(129)));
        assert!(!bitmap.set(Slot(64)), "already there");
        assert!(!bitmap.set(Slot(130)), "beyond the bound");
        assert_eq!(bitmap.iter().map(|slot| slot.0).collect::<Vec<_>>(), [0, 64, 129]);
        assert_eq!(bitmap.count(), 3);
        bitmap.clear(Slot(64));
        assert!(!bitmap.contains(Slot(64)) && bitmap.contains(Slot(129)) && !bitmap.contains(Slot(5_000)));
        assert_eq!(Bitmap::from_words(vec![u64::MAX; 4], 130).count(), 130, "nothing beyond the bound");
    }

    #[test]
    fn samples_are_spread_evenly_among_the_members() {
        let mut bitmap = Bitmap::new(50_000);
        // Some words are full, most blocks empty.
        let members = (100..300).chain(20_000..20_010).chain([49_999]).map(Slot);
        members.for_each(|slot| _ = bitmap.set(slot));
        for step in [1, 3, 64, 100, 210, 1_000] {
            let mut sampled = Vec::new();
            bitmap.sample(step, &mut sampled);
            assert_eq!(sampled, bitmap.iter().step_by(step).collect::<Vec<_>>(), "{step}");
        }
    }

    #[test]
    fn live_bits_are_a_set() {
        let bits = LiveBits::new();
        assert!(!bits.contains(Slot(0)) && !bits.clear(Slot(77)));
        for slot in [3, 4_095, 4_096, 300_000] {
            bits.grow_to(Slot(slot));
            bits.set(Slot(slot));
            bits.set(Slot(slot));
        }
        assert_eq!(bits.count(), 4);
        assert!(bits.clear(Slot(4_096)) && !bits.clear(Slot(4_096)));
        let slots = |bound| bits.words(bound).flat_map(|(i, word)| slots_of_word(i, word)).collect::<Vec<_>>();
        assert_eq!(slots(300_001), [Slot(3), Slot(4_095), Slot(300_000)]);
        assert_eq!(bits.snapshot(4_096).iter().collect::<Vec<_>>(), [Slot(3), Slot(4_095)]);
    }
}
