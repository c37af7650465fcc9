//! The tokens of texts: the slots that have each token, and the tokens of each slot.
//!
//! A slot's tokens are stored as numbers, one element of its array of texts after another. The list serves phrases,
//! frequencies and removals. If neither phrases nor scores are needed, each element's tokens are stored sorted and
//! without repetitions.

use std::collections::{BTreeMap, HashMap};

use quiver_paging::pager::{Fill, Placement, Ragged, Usage};
use quiver_paging::stored_fields;
use roaring::RoaringBitmap;
use serde::{Deserialize, Serialize};

use super::dictionary::{Dictionary, Posting, union};
use super::meter::{Meter, POLL_COST};
use super::tokens::Texts;
use quiver_text::FuzzyWord;

/// Separates the elements of an array of texts.
pub(super) const ELEMENT_END: u32 = u32::MAX;

#[derive(Debug)]
pub(super) struct TokenIndex {
    pub(super) dictionary: Dictionary,
    /// By slot.
    texts: Ragged<u32>,
    /// Slots with one text, which has no tokens.
    blank: RoaringBitmap,
    /// Whether tokens keep their order and repetitions.
    keeps_order: bool,
    /// Slots with texts of several elements.
    several: RoaringBitmap,
    /// Slots with at least one token.
    document_count: u64,
    /// The lengths of all texts, summed.
    token_count: u64,
}

/// The statistics that BM25 needs: the number of points, and how many of them have each token.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TextStats {
    /// Points with at least one token.
    pub document_count: u64,
    /// The total number of their tokens; of each length only the leading bits count.
    pub token_count: u64,
    /// For each distinct token of the query the number of points that have it.
    pub frequencies: BTreeMap<String, u64>,
}

impl TextStats {
    /// Adds the statistics of another index for the same query.
    pub fn add(&mut self, other: TextStats) {
        self.document_count += other.document_count;
        self.token_count += other.token_count;
        for (token, frequency) in other.frequencies {
            *self.frequencies.entry(token).or_default() += frequency;
        }
    }
}

/// The parameters of BM25 (docs/protocol.md, "Text queries").
#[derive(Clone, Copy, Debug)]
pub struct Bm25Scoring<'a> {
    pub stats: &'a TextStats,
    /// Saturation of a token's frequency.
    pub k: f32,
    /// Weight of a text's length, 0 to 1.
    pub b: f32,
}

stored_fields!(TokenIndex: dictionary, texts, blank, several, document_count, token_count);

/// Sorts the tokens of each element, and keeps one of each.
fn drop_repetitions(numbers: &mut Vec<u32>) {
    numbers.split_mut(|number| *number == ELEMENT_END).for_each(<[u32]>::sort_unstable);
    numbers.dedup_by(|number, last| number == last && *number != ELEMENT_END);
}

impl TokenIndex {
    pub(super) fn new(keeps_order: bool, placement: &Placement) -> TokenIndex {
        TokenIndex {
            dictionary: Dictionary::new(placement),
            texts: Ragged::new(8, placement),
            blank: RoaringBitmap::new(),
            keeps_order,
            several: RoaringBitmap::new(),
            document_count: 0,
            token_count: 0,
        }
    }

    /// The numbers of the tokens of `slot`, its elements separated by [`ELEMENT_END`]; none if it has no text.
    pub(super) fn text(&self, slot: u32) -> Option<&[u32]> {
        Some(self.texts.get(slot)).filter(|text| !text.is_empty() || self.blank.contains(slot))
    }

    pub(super) fn keeps_order(&self) -> bool {
        self.keeps_order
    }

    /// Sets the tokens of the texts of `slot`, which has none yet.
    pub(super) fn put(&mut self, slot: u32, elements: &Texts) {
        if elements.text_count() == 0 {
            return;
        }
        // A text may repeat a few tokens millions of times.
        const CLEANED_MIN: usize = 1 << 16;
        let cleaned_min = if self.keeps_order { usize::MAX } else { CLEANED_MIN };
        let mut numbers: Vec<u32> = Vec::with_capacity(cleaned_min.min(elements.entry_count() + elements.text_count()));
        let mut next_cleanup = cleaned_min;
        elements.for_each(|tokens| {
            for token in tokens {
                let number = self.dictionary.intern(token.as_bytes());
                self.dictionary.add_slot(number, slot);
                numbers.push(number);
                if numbers.len() >= next_cleanup {
                    drop_repetitions(&mut numbers);
                    next_cleanup = 2 * numbers.len() + CLEANED_MIN;
                }
            }
            numbers.push(ELEMENT_END);
        });
        numbers.pop();
        self.put_numbers(slot, numbers);
    }

    /// The same for tokens that the dictionary has, as [`TokenIndex::text`] returns them. The caller adds the slot to them there.
    pub(super) fn put_numbers(&mut self, slot: u32, mut numbers: Vec<u32>) {
        if !self.keeps_order {
            drop_repetitions(&mut numbers);
        }
        self.several.extend(numbers.contains(&ELEMENT_END).then_some(slot));
        let count = leading_bits(token_count(&numbers));
        self.document_count += u64::from(count > 0);
        self.token_count += count;
        self.blank.extend(numbers.is_empty().then_some(slot));
        self.texts.set(slot, &numbers);
    }

    pub(super) fn remove(&mut self, slot: u32) {
        let mut numbers = self.texts.get(slot).to_vec();
        let count = leading_bits(token_count(&numbers));
        self.document_count -= u64::from(count > 0);
        self.token_count -= count;
        self.texts.set(slot, &[]);
        self.several.remove(slot);
        self.blank.remove(slot);
        numbers.retain(|number| *number != ELEMENT_END);
        numbers.sort_unstable();
        numbers.dedup();
        for number in numbers {
            self.dictionary.drop(number, slot);
        }
    }

    /// The tokens of each text of `slot`, as they are stored.
    pub(super) fn texts_of(&self, slot: u32) -> Texts {
        let elements = self.text(slot).into_iter().flat_map(|text| text.split(|number| *number == ELEMENT_END));
        elements.map(|element| element.iter().map(|n| String::from_utf8_lossy(self.dictionary.key(*n)))).collect()
    }

    /// Slots among `within` with a text that has all of `tokens`; none if there are no tokens.
    pub(super) fn with_all(&self, tokens: &[String], within: &RoaringBitmap, meter: &Meter<'_>) -> RoaringBitmap {
        let Some((numbers, mut found)) = self.candidates(tokens, within) else { return RoaringBitmap::new() };
        if !found.is_disjoint(&self.several) {
            // The tokens may be in different elements.
            found.retain(|slot| {
                !self.several.contains(slot) || {
                    let text = self.texts.get(slot);
                    let has_all = |element: &[u32]| numbers.iter().all(|number| element.contains(number));
                    meter.spend(text.len()).is_ok() && text.split(|number| *number == ELEMENT_END).any(has_all)
                }
            });
        }
        found
    }

    /// Like [`TokenIndex::with_all`], but the tokens may be in different texts of a slot.
    pub(super) fn with_all_anywhere(&self, tokens: &[String], within: &RoaringBitmap) -> RoaringBitmap {
        self.candidates(tokens, within).map(|(_, found)| found).unwrap_or_default()
    }

    /// Slots among `within` with a text that has one of `tokens`.
    pub(super) fn with_any(&self, tokens: &[String], within: &RoaringBitmap) -> RoaringBitmap {
        union(tokens.iter().map(|token| self.dictionary.posting(token.as_bytes()))) & within
    }

    /// Like [`TokenIndex::with_all_anywhere`] or [`TokenIndex::with_any`], for tokens that may have typos.
    pub(super) fn with_similar(
        &self,
        tokens: Vec<String>,
        needs_all: bool,
        within: &RoaringBitmap,
        meter: &Meter<'_>,
    ) -> RoaringBitmap {
        // Each token takes a search of the dictionary.
        let tokens = tokens.into_iter().take_while(|_| meter.spend(POLL_COST).is_ok());
        let similar = tokens.map(|token| self.dictionary.similar(&FuzzyWord::new(token)));
        let slots = similar.map(|numbers| union(numbers.iter().map(|number| self.dictionary.posting_of(*number))));
        slots.reduce(|a, b| if needs_all { a & b } else { a | b }).unwrap_or_default() & within
    }

    /// The other tokens that match a word with typos, with their numbers of slots among `within`. A word without edits matches itself.
    pub(super) fn similar_tokens(&self, word: &FuzzyWord, within: Option<&RoaringBitmap>) -> Vec<(String, u64)> {
        let counted = self.dictionary.similar(word).into_iter().map(|number| {
            let posting = self.dictionary.posting_of(number);
            let count = within.map_or_else(|| posting.len(), |within| posting.len_within(within));
            (String::from_utf8_lossy(self.dictionary.key(number)).into_owned(), count)
        });
        counted.filter(|(token, count)| *count > 0 && (token != word.as_str() || word.edits_max() == 0)).collect()
    }

    /// Slots among `within` with a text that has `tokens` one after another. Needs `keeps_order`.
    pub(super) fn with_phrase(&self, tokens: &[String], within: &RoaringBitmap, meter: &Meter<'_>) -> RoaringBitmap {
        let Some((numbers, mut found)) = self.candidates(tokens, within) else { return RoaringBitmap::new() };
        if numbers.len() > 1 {
            found.retain(|slot| {
                let text = self.texts.get(slot);
                meter.spend(text.len()).is_ok() && text.windows(numbers.len()).any(|window| window == numbers)
            });
        }
        found
    }

    /// The numbers of `tokens`, and the slots among `within` that have all of them, perhaps in different elements.
    fn candidates(&self, tokens: &[String], within: &RoaringBitmap) -> Option<(Vec<u32>, RoaringBitmap)> {
        let numbers: Option<Vec<u32>> = tokens.iter().map(|token| self.dictionary.number(token.as_bytes())).collect();
        let numbers = numbers.filter(|numbers| !numbers.is_empty())?;
        let mut postings: Vec<Posting<'_>> = numbers.iter().map(|n| self.dictionary.posting_of(*n)).collect();
        postings.sort_by_key(|posting| posting.len());
        let found = postings.into_iter().fold(within.clone(), |found, posting| posting.within(&found));
        Some((numbers, found))
    }

    /// An upper bound of the number of slots that have all of `tokens`.
    pub(super) fn len_of_all(&self, tokens: &[String]) -> u64 {
        let len = |token: &String| self.dictionary.posting(token.as_bytes()).len();
        tokens.iter().map(len).min().unwrap_or(0)
    }

    /// The statistics for a query with these tokens.
    pub(super) fn stats(&self, tokens: &[String]) -> TextStats {
        let frequency = |token: &String| self.dictionary.posting(token.as_bytes()).len();
        TextStats {
            document_count: self.document_count,
            token_count: self.token_count,
            frequencies: tokens.iter().map(|token| (token.clone(), frequency(token))).collect(),
        }
    }

    /// Calls `found` with the score of every slot among `within` that has one of the tokens. Needs `keeps_order`.
    pub(super) fn scores(
        &self,
        bm25: &Bm25Scoring<'_>,
        within: &RoaringBitmap,
        meter: &Meter<'_>,
        mut found: impl FnMut(u32, f32),
    ) {
        /// Up to so many tokens of a query are counted one after the other: that is faster than looking up those of the text.
        const COUNTED_MAX: usize = 16;
        let stats = bm25.stats;
        let documents = stats.document_count as f64;
        let average = stats.token_count as f64 / documents.max(1.0);
        let (k, b) = (f64::from(bm25.k), f64::from(bm25.b));
        let known = stats.frequencies.iter().filter_map(|(token, frequency)| {
            let number = self.dictionary.number(token.as_bytes())?;
            let frequency = *frequency as f64;
            Some((number, ((documents - frequency + 0.5) / (frequency + 0.5) + 1.0).ln()))
        });
        let known: Vec<(u32, f64)> = known.collect();
        let by_number = || known.iter().map(|(number, _)| *number).zip(0..).collect();
        let places: Option<HashMap<u32, usize>> = (known.len() > COUNTED_MAX).then(by_number);
        // For each token of a text that the query has, too, its place in `known`.
        let mut shared: Vec<usize> = Vec::new();
        let slots = union(known.iter().map(|(number, _)| self.dictionary.posting_of(*number))) & within;
        for slot in &slots {
            let text = self.texts.get(slot);
            if meter.spend(text.len()).is_err() {
                return;
            }
            let len = leading_bits(token_count(text)) as f64;
            let norm = k * (1.0 - b + b * len / average);
            let of_token = |idf: f64, times: usize| {
                let times = times as f64;
                if times > 0.0 { idf * times * (k + 1.0) / (times + norm) } else { 0.0 }
            };
            let score: f64 = if let Some(places) = &places {
                shared.clear();
                shared.extend(text.iter().filter_map(|number| places.get(number)));
                shared.sort_unstable();
                let idf =
                    |same: &[usize]| same.first().and_then(|place| known.get(*place)).map_or(0.0, |(_, idf)| *idf);
                shared.chunk_by(|a, b| a == b).map(|same| of_token(idf(same), same.len())).sum()
            } else {
                let times = |number: &u32| text.iter().filter(|n| *n == number).count();
                known.iter().map(|(number, idf)| of_token(*idf, times(number))).sum()
            };
            found(slot, score as f32);
        }
    }

    /// As [`super::column::Column::compact`].
    pub(super) fn compact(&mut self, end: u32) -> bool {
        self.texts.truncate(end);
        self.texts.compact() || self.dictionary.compact()
    }

    pub(super) fn fill(&self) -> Fill {
        self.dictionary.fill().max(self.texts.fill())
    }

    pub(super) fn usage(&self) -> Usage {
        self.dictionary.usage() + self.texts.usage() + Usage::of_set(&self.several) + Usage::of_set(&self.blank)
    }
}

/// Number of a slot's tokens, with repetitions.
fn token_count(numbers: &[u32]) -> u64 {
    numbers.iter().filter(|number| **number != ELEMENT_END).count() as u64
}

/// The 13 leading bits of a text's length, which is exact below 8,192 tokens.
fn leading_bits(len: u64) -> u64 {
    let cut = (u64::BITS - len.leading_zeros()).saturating_sub(13);
    len >> cut << cut
}

#[cfg(test)]
mod tests {
    use quiver_model::stop::Stop;

    use super::*;

    fn tokens(text: &str) -> Vec<String> {
        text.split_whitespace().map(str::to_owned).collect()
    }

    fn words(keeps_order: bool, texts: &[&[&str]]) -> TokenIndex {
        let mut words = TokenIndex::new(keeps_order, &Placement::default());
        for (slot, elements) in (0..).zip(texts) {
            let elements: Texts = elements.iter().map(|text| text.split_whitespace()).collect();
            words.put(slot, &elements);
        }
        words
    }

    #[test]
    fn all_tokens_must_be_in_one_element() {
        for keeps_order in [false, true] {
            let words = words(keeps_order, &[&["a b c"], &["a x", "b c"], &["c b a a"], &[""], &[]]);
            let all: RoaringBitmap = (0..5).collect();
            let found = |bitmap: RoaringBitmap| bitmap.iter().collect::<Vec<_>>();
            assert_eq!(found(words.with_all(&tokens("a b"), &all, &Meter::new(&Stop::new()))), [0, 2]);
            assert_eq!(found(words.with_all(&tokens("b c"), &all, &Meter::new(&Stop::new()))), [0, 1, 2]);
            assert_eq!(found(words.with_all(&tokens("a nowhere"), &all, &Meter::new(&Stop::new()))), [] as [u32; 0]);
            assert_eq!(found(words.with_all(&[], &all, &Meter::new(&Stop::new()))), [] as [u32; 0]);
            assert_eq!(found(words.with_any(&tokens("x nowhere c"), &all)), [0, 1, 2]);
            assert_eq!(found(words.with_any(&tokens("c"), &[1, 4].into_iter().collect())), [1]);
        }
    }

    #[test]
    fn phrases_are_consecutive_and_within_one_element() {
        let words = words(true, &[&["a b a a b c"], &["a b", "c"], &["a b c"]]);
        let all: RoaringBitmap = (0..3).collect();
        let found = |phrase: &str| {
            words.with_phrase(&tokens(phrase), &all, &Meter::new(&Stop::new())).iter().collect::<Vec<_>>()
        };
        assert_eq!(found("a a b"), [0]);
        assert_eq!(found("a b c"), [0, 2]);
        assert_eq!(found("b"), [0, 1, 2]);
        assert_eq!(found(""), [] as [u32; 0]);
    }

    #[test]
    fn removed_texts_leave_nothing() {
        let mut words = words(true, &[&["a b", "b"], &["b c c"], &["", ""]]);
        assert_eq!((words.document_count, words.token_count, words.several.len()), (2, 6, 2));
        assert_eq!(words.texts_of(0), Texts::from_iter([&["a", "b"][..], &["b"]]));
        assert_eq!((words.texts_of(2).text_count(), words.texts_of(9).text_count()), (2, 0));
        (0..3).for_each(|slot| words.remove(slot));
        assert_eq!((words.document_count, words.token_count, words.several.len()), (0, 0, 0));
        assert_eq!(words.dictionary.len(), 0);
    }

    #[test]
    fn scores_follow_the_bm25_formula() {
        let words = words(true, &[&["a b b"], &["b"], &["c c", "c a"], &[""]]);
        let stats = words.stats(&tokens("b a b"));
        assert_eq!((stats.document_count, stats.token_count), (3, 8));
        assert_eq!(stats.frequencies, [("a".to_owned(), 2), ("b".to_owned(), 2)].into());
        let mut scores = BTreeMap::new();
        let bm25 = Bm25Scoring { stats: &stats, k: 1.2, b: 0.75 };
        words.scores(&bm25, &(0..4).collect(), &Meter::new(&Stop::new()), |slot, score| _ = scores.insert(slot, score));
        let idf = (1.5_f64 / 2.5 + 1.0).ln();
        let of = |times: f64, len: f64| idf * times * 2.2 / (times + 1.2 * (0.25 + 0.75 * len / (8.0 / 3.0)));
        let want = [(0, of(1.0, 3.0) + of(2.0, 3.0)), (1, of(1.0, 1.0)), (2, of(1.0, 4.0))];
        assert_eq!(scores.len(), 3);
        for (slot, want) in want {
            assert!((f64::from(scores[&slot]) - want).abs() < 1e-6, "{slot}: {} is not {want}", scores[&slot]);
        }
    }

    #[test]
    fn each_token_of_a_long_query_adds_its_score() {
        let mut words = TokenIndex::new(true, &Placement::default());
        for slot in 0..50 {
            words.put(slot, &Texts::from_iter([(slot..60).map(|n| format!("t{}", n % 40))]));
        }
        let scores = |stats: &TextStats| {
            let mut scores = BTreeMap::new();
            let bm25 = Bm25Scoring { stats, k: 1.2, b: 0.75 };
            words.scores(&bm25, &(0..50).collect(), &Meter::new(&Stop::new()), |slot, score| {
                _ = scores.insert(slot, score)
            });
            scores
        };
        let query: Vec<String> = (0..40).map(|n| format!("t{n}")).collect();
        let stats = words.stats(&query);
        let mut sums: BTreeMap<u32, f32> = BTreeMap::new();
        for (token, frequency) in &stats.frequencies {
            let alone = TextStats { frequencies: [(token.clone(), *frequency)].into(), ..stats.clone() };
            scores(&alone).into_iter().for_each(|(slot, score)| *sums.entry(slot).or_default() += score);
        }
        let whole = scores(&stats);
        assert_eq!(whole.len(), 50);
        for (slot, score) in whole {
            assert!((score - sums[&slot]).abs() < 1e-4, "{slot}: {score} is not {}", sums[&slot]);
        }
    }

    /// It would take ten minutes to count one token of the query after the other.
    #[test]
    fn a_query_and_a_text_may_have_very_many_tokens() {
        let tokens: Vec<String> = (0..300_000).map(|n| format!("t{n}")).collect();
        let text = Texts::from_iter([&tokens]);
        let mut words = TokenIndex::new(true, &Placement::default());
        (0..5).for_each(|slot| words.put(slot, &text));
        let (stats, mut found) = (words.stats(&tokens), 0);
        let bm25 = Bm25Scoring { stats: &stats, k: 1.2, b: 0.75 };
        words.scores(&bm25, &(0..5).collect(), &Meter::new(&Stop::new()), |_, score| found += u32::from(score > 0.0));
        assert_eq!(found, 5);
    }

    #[test]
    fn lengths_keep_thirteen_bits() {
        for (len, kept) in [(0, 0), (8_191, 8_191), (8_192, 8_192), (8_193, 8_192), (16_387, 16_384), (16_391, 16_388)]
        {
            assert_eq!(leading_bits(len), kept, "{len}");
        }
    }
}
