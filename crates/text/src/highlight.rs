//! Finds the words of a query in texts, and the fragment of each text that has most of them.

use std::collections::{HashMap, HashSet};
use std::ops::Range;

use quiver_model::highlight::{Highlight, HighlightMatch};

use super::{FuzzyWord, Tokenizer, composed, is_unspaced, runs, words, words_to_correct};

/// Only this much of a text or a query is read, which takes some tens of milliseconds.
const BYTES_MAX: usize = 256 << 10;

/// The words of one query.
#[derive(Debug)]
pub struct Highlighter {
    tokenizers: Vec<Tokenizer>,
    /// The number of the query's word for each of its tokens.
    tokens: HashMap<String, usize>,
    /// The words that also match with typos, with their numbers.
    fuzzy: Vec<(FuzzyWord, usize)>,
}

/// A word of the query in a text.
struct Found {
    chars: Range<usize>,
    word: usize,
}

impl Highlighter {
    pub fn new(tokenizers: Vec<Tokenizer>, query: &str, is_fuzzy: bool) -> Highlighter {
        let (query, mut tokens) = (beginning(query), HashMap::new());
        let of_word = |word: &str| Vec::from_iter(tokenizers.iter().flat_map(|tokenizer| tokenizer.query(word)));
        let parts = runs(query).flat_map(|run| if is_unspaced(run) { words::pairs(run).collect() } else { vec![run] });
        for (number, part) in parts.enumerate() {
            tokens.extend(of_word(part).into_iter().map(|token| (token, number)));
        }
        let numbered =
            |word| Some((FuzzyWord::new(composed(word).to_lowercase()), *tokens.get(of_word(word).first()?)?));
        let fuzzy = words_to_correct(query).into_iter().filter(|_| is_fuzzy).filter_map(numbered).collect();
        Highlighter { tokenizers, tokens, fuzzy }
    }

    /// Stops tolerating typos in the words that `text` has, because these are spelled correctly.
    pub fn learn_spellings(&mut self, text: &str) {
        if !self.fuzzy.is_empty() {
            let exact: HashSet<usize> = self.find(beginning(text), &[]).iter().map(|found| found.word).collect();
            self.fuzzy.retain(|(_, word)| !exact.contains(word));
        }
    }

    /// The best fragment of at most `chars_max` characters. Without a match, that is the beginning of the text.
    pub fn highlight(&self, text: &str, chars_max: usize) -> Highlight {
        let text = beginning(text);
        let (found, chars) = (self.find(text, &self.fuzzy), Vec::from_iter(text.chars()));
        let Range { start, end } = with_context(&chars, densest(&found, chars_max), chars_max);
        let mut matches: Vec<HighlightMatch> = Vec::new();
        for Found { chars, .. } in found.iter().filter(|found| found.chars.end > start && found.chars.start < end) {
            let [start, end] = [chars.start, chars.end].map(|at| (at.clamp(start, end) - start) as u32);
            match matches.last_mut() {
                Some(last) if start <= last.end => last.end = end,
                _ => matches.push(HighlightMatch { start, end }),
            }
        }
        Highlight { fragment: chars[start..end].iter().collect(), offset: start as u32, matches }
    }

    /// Both the starts and the ends of the results ascend.
    fn find(&self, text: &str, fuzzy: &[(FuzzyWord, usize)]) -> Vec<Found> {
        let (mut found, mut bytes, mut chars) = (Vec::new(), 0, 0);
        let mut visit = |part: &str| {
            let Some(word) = self.word_of(part, fuzzy) else { return };
            let start = part.as_ptr().addr() - text.as_ptr().addr();
            chars += text.get(std::mem::replace(&mut bytes, start)..start).map_or(0, |skipped| skipped.chars().count());
            found.push(Found { chars: chars..chars + part.chars().count(), word });
        };
        for run in runs(text) {
            if is_unspaced(run) { words::letters_and_pairs(run).for_each(&mut visit) } else { visit(run) }
        }
        found
    }

    fn word_of(&self, part: &str, fuzzy: &[(FuzzyWord, usize)]) -> Option<usize> {
        // As a document, a pair of unspaced letters would also match by each of its letters.
        let tokenize = if is_unspaced(part) { Tokenizer::query } else { Tokenizer::document };
        let mut tokens = self.tokenizers.iter().flat_map(|tokenizer| tokenize(tokenizer, part));
        tokens.find_map(|token| self.tokens.get(&token).copied()).or_else(|| {
            let part = fuzzy.first().map(|_| composed(part).to_lowercase())?;
            fuzzy.iter().find(|(word, _)| word.matches(&part)).map(|(_, number)| *number)
        })
    }
}

fn beginning(text: &str) -> &str {
    text.split_at(text.floor_char_boundary(BYTES_MAX)).0
}

/// The first range of at most `chars_max` characters that has the most distinct words, and among those the most matches.
fn densest(found: &[Found], chars_max: usize) -> Range<usize> {
    let (mut counts, mut first, mut best) = (HashMap::<usize, usize>::new(), 0, ((0, 0), 0..0));
    for (last, Found { chars, word }) in found.iter().enumerate() {
        *counts.entry(*word).or_default() += 1;
        while first < last && chars.end - found[first].chars.start > chars_max {
            if let Some(count @ 2..) = counts.remove(&found[first].word) {
                counts.insert(found[first].word, count - 1);
            }
            first += 1;
        }
        let (score, start) = ((counts.len(), last - first), found[first].chars.start);
        if score > best.0 {
            best = (score, start..chars.end.min(start + chars_max));
        }
    }
    best.1
}

/// Widens a range to `chars_max` characters, with a third of the added ones before it. It is cut at spaces if there are any nearby.
fn with_context(chars: &[char], inner: Range<usize>, chars_max: usize) -> Range<usize> {
    const NEARBY: usize = 24;
    let end = chars.len().min(inner.start.saturating_sub((chars_max - inner.len()) / 3) + chars_max);
    let start = end.saturating_sub(chars_max);
    let begins_word = |at: &usize| *at == 0 || chars[at - 1].is_whitespace();
    let ends_word = |at: &usize| chars.get(*at).is_none_or(|next| next.is_whitespace());
    let first = (start..=inner.start).take(NEARBY).find(begins_word);
    first.unwrap_or(start)..(inner.end..=end).rev().take(NEARBY).find(ends_word).unwrap_or(end)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use quiver_model::field_index::TextParams;

    use super::*;

    proptest! {
        #[test]
        fn a_fragment_is_a_part_of_its_text_and_contains_its_matches(
            text in "(ab|Ab|c| |,|🙂|東|京|e\u{301}){0,40}",
            chars_max in 1..30usize,
        ) {
            let highlighter = Highlighter::new(vec![Tokenizer::new(&TextParams::default())], "ab 東京", true);
            let Highlight { fragment, offset, matches } = highlighter.highlight(&text, chars_max);
            let chars = Vec::from_iter(fragment.chars());
            prop_assert!(chars.len() <= chars_max);
            prop_assert_eq!(String::from_iter(text.chars().skip(offset as usize).take(chars.len())), fragment);
            prop_assert!(matches.is_sorted_by(|a, b| a.end < b.start));
            prop_assert!(!text.contains("東京 ") || !matches.is_empty());
            for found in matches {
                prop_assert!(chars[found.start as usize..found.end as usize].iter().all(|letter| "aAb東京".contains(*letter)));
            }
        }
    }
}
