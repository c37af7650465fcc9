//! Finds the words that differ from a query's word by typos (docs/text.md, "Typos").
//!
//! An edit inserts, deletes or replaces a letter, or swaps two adjacent ones. The automaton is nondeterministic, with one bit per
//! state (Wu and Manber, 1992), so there is nothing to compile for each word.

use unicode_normalization::char::is_combining_mark;

use super::{composed, is_unspaced, runs};

/// The letters from which on a word may have one edit, and two.
const LETTERS_MIN: [usize; 2] = [5, 9];
/// The states of a longer word would not fit into 64 bits.
const CHARS_MAX: usize = 62;
/// Further words of a query are not corrected, because each costs a search of the dictionary.
const WORDS_MAX: usize = 32;

/// The distinct words of a query that may have typos.
pub fn words_to_correct(text: &str) -> Vec<&str> {
    let mut words = Vec::new();
    for word in runs(text).filter(|word| allowed_edits(word) > 0) {
        if words.len() < WORDS_MAX && !words.contains(&word) {
            words.push(word);
        }
    }
    words
}

/// Numbers, codes and scripts without spaces must match exactly.
fn is_spelled(word: &str) -> bool {
    word.chars().all(|letter| letter.is_alphabetic() || is_combining_mark(letter)) && !is_unspaced(word)
}

fn allowed_edits(word: &str) -> usize {
    if word.chars().nth(CHARS_MAX).is_some() || !is_spelled(word) {
        return 0;
    }
    let letters = composed(word).chars().count();
    LETTERS_MIN.iter().filter(|min| letters >= **min).count()
}

/// A word, with the number of edits that its length allows.
#[derive(Clone, Debug)]
pub struct FuzzyWord {
    word: String,
    edits_max: usize,
    /// Its distinct letters in ascending order. Bit `i` is set if the `i`-th letter of the word, counted from 1, is this one.
    letters: Vec<(char, u64)>,
    /// The bit of the last letter.
    end: u64,
}

/// The states by their number of edits. Bit `i` says that the input so far matches the first `i` letters of the word.
#[derive(Clone, Copy)]
struct States {
    matched: [u64; 3],
    /// These match if the next letter completes a swap.
    swapping: [u64; 3],
}

const START: States = States { matched: [0b1, 0b11, 0b111], swapping: [0; 3] };

impl FuzzyWord {
    pub fn new(word: String) -> FuzzyWord {
        let (mut letters, mut end) = (Vec::<(char, u64)>::new(), 1);
        for letter in word.chars().take(CHARS_MAX) {
            end <<= 1;
            match letters.binary_search_by_key(&letter, |(known, _)| *known) {
                Ok(at) => letters[at].1 |= end,
                Err(at) => letters.insert(at, (letter, end)),
            }
        }
        FuzzyWord { edits_max: allowed_edits(&word), word, letters, end }
    }

    /// The same word with no more than this many edits.
    pub fn limited(self, edits: usize) -> FuzzyWord {
        FuzzyWord { edits_max: self.edits_max.min(edits), ..self }
    }

    pub fn as_str(&self) -> &str {
        &self.word
    }

    pub fn edits_max(&self) -> usize {
        self.edits_max
    }

    /// Whether `other` is this word, or differs from it by the allowed edits.
    pub fn matches(&self, other: &str) -> bool {
        if self.edits_max == 0 {
            return self.word == other;
        }
        let last = other.chars().try_fold(START, |states, letter| self.step(states, letter));
        last.is_some_and(|states| states.matched[self.edits_max] & self.end != 0) && is_spelled(other)
    }

    /// Returns the values of the matching words in a sorted dictionary. `seek` returns the first entry that is not below some bytes.
    /// After each entry, the automaton names the next prefix that can match, so nearly all entries are skipped.
    pub fn search<'a, T>(&self, seek: impl Fn(&[u8]) -> Option<(&'a str, T)>) -> Vec<T> {
        if self.edits_max == 0 {
            return Vec::from_iter(
                seek(self.word.as_bytes()).filter(|(key, _)| *key == self.word).map(|entry| entry.1),
            );
        }
        let (mut found, mut from) = (Vec::new(), Vec::new());
        while let Some((key, value)) = seek(&from) {
            let read = |states, (at, letter)| self.step(states, letter).ok_or((states, at, letter));
            from.clear();
            if let Err((states, at, wrong)) = key.char_indices().try_fold(START, read) {
                from.extend(&key.as_bytes()[..at]);
                // All edits are used up, so only a letter of the word can follow.
                match self.letters.iter().find(|(letter, _)| *letter > wrong && self.step(states, *letter).is_some()) {
                    Some((letter, _)) => from.extend(letter.encode_utf8(&mut [0; 4]).bytes()),
                    None => from.push(u8::MAX),
                }
            } else {
                found.extend(self.matches(key).then_some(value));
                from.extend(key.bytes().chain([0]));
            }
        }
        found
    }

    /// Returns `None` if no input that begins like this can match.
    fn step(&self, States { matched, swapping }: States, letter: char) -> Option<States> {
        let places = self.letters.iter().find(|(known, _)| *known == letter).map_or(0, |(_, places)| *places);
        let mut next = States { matched: matched.map(|states| (states << 1) & places), swapping: [0; 3] };
        for edits in 1..=self.edits_max {
            let (inserted, replaced, deleted) =
                (matched[edits - 1], matched[edits - 1] << 1, next.matched[edits - 1] << 1);
            next.matched[edits] |=
                (inserted | replaced | deleted | (swapping[edits] & (places << 1))) & (2 * self.end - 1);
            next.swapping[edits] = (matched[edits - 1] << 2) & places;
        }
        (next.matched[self.edits_max] != 0).then_some(next)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_search_finds_exactly_the_words_within_the_edit_distance(
            word in "[abя]{3,10}",
            dictionary in prop::collection::btree_set("[abя]{0,11}|[a-dя]{4,6}", 0..300),
        ) {
            let dictionary = Vec::from_iter(dictionary.iter().map(String::as_str));
            let edits = match word.chars().count() { ..5 => 0, 5..9 => 1, _ => 2 };
            let want = Vec::from_iter(dictionary.iter().copied().filter(|other| strsim::osa_distance(&word, other) <= edits));
            let seek = |from: &[u8]| dictionary.iter().find(|key| key.as_bytes() >= from).map(|key| (*key, *key));
            prop_assert_eq!(FuzzyWord::new(word.clone()).search(seek), want);
        }
    }

    #[test]
    fn numbers_codes_and_very_long_words_match_only_themselves() {
        let long = ["a".repeat(63), "a".repeat(62)];
        for (word, other) in [
            ("e1042", "e1043"),
            ("123456", "123465"),
            ("model", "model3"),
            ("インストール", "インストーラ"),
            (&long[0], &long[1]),
        ] {
            let fuzzy = FuzzyWord::new(word.to_owned());
            assert!(fuzzy.matches(word) && !fuzzy.matches(other), "{word}");
        }
        assert!(FuzzyWord::new(long[1].clone()).matches(&long[0]));
    }
}
