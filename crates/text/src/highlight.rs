//! Finds the words of a query in texts, and the fragment of each text that has most of them.

use std::collections::{HashMap, HashSet};
use std::ops::{ControlFlow, Range};

use quiver_model::field_index::{TextParams, TokenizerKind};
use quiver_model::highlight::{Highlight, HighlightMatch};

use super::positions::Positions;
use super::{FuzzyWord, Pattern, Tokenizer, composed, fold, is_unspaced, runs, words_to_correct};

/// Only this much of a text or a query is read, which takes some tens of milliseconds.
const BYTES_MAX: usize = 256 << 10;

/// The words that one query ranks by.
#[derive(Debug)]
pub struct Highlighter {
    /// Each has the number of the query's word for each of its tokens.
    tokenizers: Vec<(Tokenizer, HashMap<String, usize>)>,
    word_count: usize,
    /// The words that also match with typos, with their numbers.
    fuzzy: Vec<(FuzzyWord, usize)>,
}

/// A word of the query in a text.
struct Found {
    chars: Range<usize>,
    word: usize,
}

impl Highlighter {
    pub fn new(mut tokenizers: Vec<Tokenizer>, query: &str, is_fuzzy: bool) -> Highlighter {
        let query = beginning(query);
        // A query that consists of stopwords means them.
        if tokenizers.iter().all(|tokenizer| tokenizer.query(query).is_empty()) {
            tokenizers = vec![Tokenizer::new(&TextParams::default())];
        }
        let has_pairs = tokenizers.iter().any(Tokenizer::is_multilingual);
        let mut queries: Vec<(Tokenizer, &str)> = tokenizers.into_iter().map(|tokenizer| (tokenizer, query)).collect();
        // Other tokenizers would find a word of a script without spaces only where it stands alone.
        let unspaced = Vec::from_iter(runs(query).filter(|run| !has_pairs && is_unspaced(run))).join(" ");
        let multilingual = TextParams { tokenizer: Some(TokenizerKind::Multilingual), ..TextParams::default() };
        queries.push((Tokenizer::new(&multilingual), &unspaced));

        let (mut numbers, mut tokenizers) = (HashMap::new(), Vec::new());
        for (tokenizer, query) in queries {
            let mut tokens = HashMap::new();
            for word in tokenizer.query_words(query) {
                for token in &word.tokens {
                    let (name, next) = (if word.tokens.len() == 1 { &word.text } else { token }, numbers.len());
                    tokens.insert(token.clone(), *numbers.entry(name.clone()).or_insert(next));
                }
            }
            tokenizers.extend((!tokens.is_empty()).then_some((tokenizer, tokens)));
        }
        let numbered = |word: &str| {
            let number =
                tokenizers.iter().find_map(|(tokenizer, tokens)| tokens.get(tokenizer.query(word).first()?))?;
            Some((FuzzyWord::new(spelling(word)), *number))
        };
        let fuzzy = words_to_correct(query).into_iter().filter(|_| is_fuzzy).filter_map(numbered).collect();
        Highlighter { tokenizers, word_count: numbers.len(), fuzzy }
    }

    /// Also marks `spelling` and its other forms, if the query has `word`. Each of them may be a word or a token.
    pub fn add_correction(&mut self, word: &str, spelling: &str) {
        for (tokenizer, tokens) in &mut self.tokenizers {
            let number = tokens.get(word).or_else(|| tokens.get(tokenizer.query(word).first()?));
            let Some(&number) = number else { continue };
            for token in tokenizer.query(spelling).into_iter().chain([spelling.to_owned()]) {
                tokens.entry(token).or_insert(number);
            }
        }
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
        self.highlight_with(&[text], [].iter(), chars_max)
    }

    /// Like [`Highlighter::highlight`], for texts that are joined by line breaks. It also marks what `conditions` find in each of them.
    pub fn highlight_with<'p>(
        &self,
        texts: &[&str],
        conditions: impl Iterator<Item = &'p Pattern<'p>> + Clone,
        chars_max: usize,
    ) -> Highlight {
        let (mut found, mut chars, mut terms, mut bytes_left) = (Vec::new(), Vec::new(), HashMap::new(), BYTES_MAX);
        for (nth, text) in texts.iter().enumerate() {
            chars.extend((nth > 0).then_some('\n'));
            let text = text.split_at(text.floor_char_boundary(bytes_left)).0;
            let mut here = self.find(text, &self.fuzzy);
            for pattern in conditions.clone() {
                let mut positions = None;
                let _ = pattern.find(&pattern.normalized(text), &mut |term, bytes| {
                    let positions =
                        positions.get_or_insert_with(|| Positions::new(text, |part| pattern.normalized(part)));
                    let next = self.word_count + terms.len();
                    here.push(Found { chars: positions.chars(bytes), word: *terms.entry(term).or_insert(next) });
                    ControlFlow::Continue(())
                });
                // Many conditions may all match at every position.
                if here.len() > 2 * text.len() {
                    drop_covered(&mut here);
                }
            }
            let offset = chars.len();
            found.extend(
                here.into_iter().map(|one| Found { chars: offset + one.chars.start..offset + one.chars.end, ..one }),
            );
            chars.extend(text.chars());
            let Some(left) = bytes_left.checked_sub(texts[nth].len() + 1) else { break };
            bytes_left = left;
        }
        drop_covered(&mut found);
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

    fn find(&self, text: &str, fuzzy: &[(FuzzyWord, usize)]) -> Vec<Found> {
        let mut found = Vec::new();
        for (tokenizer, tokens) in &self.tokenizers {
            let (normalized, mut positions) = (tokenizer.normalized(text), None);
            tokenizer.scan(&normalized, |token, bytes| {
                let with_typos = || {
                    let spelled = spelling(fuzzy.first().and(normalized.get(bytes.clone()))?);
                    fuzzy.iter().find(|(word, _)| word.matches(&spelled)).map(|(_, number)| *number)
                };
                if let Some(word) = tokens.get(&token).copied().or_else(with_typos) {
                    let positions =
                        positions.get_or_insert_with(|| Positions::new(text, |part| tokenizer.normalized(part)));
                    found.push(Found { chars: positions.chars(bytes), word });
                }
            });
        }
        found
    }
}

/// Sorts matches, and drops those that an earlier one covers. Afterwards, both the starts and the ends ascend.
fn drop_covered(found: &mut Vec<Found>) {
    found.sort_by_key(|found| (found.chars.start, found.chars.end));
    found.dedup_by(|next, last| next.chars.end <= last.chars.end);
}

/// Returns the form of a word in which typos are counted. It has no accents, because the index that corrects typos may lack them.
fn spelling(word: &str) -> String {
    fold::plain(&fold::ascii(&composed(word)))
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
