//! Word boundaries.
//!
//! Some scripts have no spaces between words, and only a dictionary could find the boundaries. Their texts are indexed
//! by single letters and by pairs of neighbouring letters, and queries look for pairs. So a text is found by any of its
//! words.

use std::ops::Range;

use unicode_normalization::char::is_combining_mark;
use unicode_script::{Script, ScriptExtension, UnicodeScript};

/// Scripts without spaces between words.
const UNSPACED: [Script; 7] =
    [Script::Han, Script::Hiragana, Script::Katakana, Script::Thai, Script::Lao, Script::Khmer, Script::Myanmar];

/// Runs of letters and digits, as they stand in `text`.
pub(super) fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split(|letter: char| !letter.is_alphanumeric()).filter(|word| !word.is_empty())
}

/// Runs of letters, digits and their marks, as they stand in `text`. Each is [unspaced](is_unspaced) as a whole, or not
/// at all.
pub fn runs(text: &str) -> impl Iterator<Item = &str> + Clone {
    let runs = text.split(|letter: char| !letter.is_alphanumeric() && !is_combining_mark(letter));
    // A mark without a letter, as in emoji, is no word.
    runs.flat_map(|run| parts(run.trim_start_matches(is_combining_mark), first_run_length))
}

/// Returns the bytes of `text` that `part` occupies, which must be a slice of it.
pub(super) fn range_in(text: &str, part: &str) -> Range<usize> {
    let start = part.as_ptr().addr() - text.as_ptr().addr();
    start..start + part.len()
}

/// Whether `run` is of a script without spaces between words.
pub fn is_unspaced(run: &str) -> bool {
    run.starts_with(is_unspaced_letter)
}

fn is_unspaced_letter(letter: char) -> bool {
    /// The first letter of any of these scripts.
    const FIRST: char = '\u{e00}';
    let scripts = letter.script_extension();
    // Characters common to all scripts, such as digits, contain each of them.
    letter >= FIRST && !scripts.is_common() && UNSPACED.iter().any(|script| scripts.contains_script(*script))
}

fn first_run_length(word: &str) -> usize {
    if word.is_ascii() {
        return word.len();
    }
    let is_first_unspaced = is_unspaced(word);
    let mut letters = word.char_indices().filter(|(_, letter)| !is_combining_mark(*letter));
    letters.find(|(_, letter)| is_unspaced_letter(*letter) != is_first_unspaced).map_or(word.len(), |(at, _)| at)
}

/// The parts of `run` between which the script changes: `GPT4를` is `GPT4`, `를`.
pub(super) fn script_parts(run: &str) -> impl Iterator<Item = &str> {
    parts(run, |rest| {
        if rest.is_ascii() || is_unspaced(rest) {
            return rest.len();
        }
        let mut scripts = ScriptExtension::default();
        let mut letters = rest.char_indices();
        let other = letters.find(|(at, letter)| {
            scripts.intersect_with(letter.script_extension());
            scripts.is_empty() && *at > 0
        });
        other.map_or(rest.len(), |(at, _)| at)
    })
}

/// The tokens of an unspaced run in a text: each letter, and after it the pair that it begins.
pub(super) fn letters_and_pairs(run: &str) -> impl Iterator<Item = &str> {
    tails(run).flat_map(|tail| [1, 2].into_iter().filter_map(move |count| first_letters(tail, count)))
}

/// The tokens of an unspaced run in a query: its pairs, or its only letter.
pub(super) fn pairs(run: &str) -> impl Iterator<Item = &str> {
    tails(run).filter_map(move |tail| first_letters(tail, 2).or((tail.len() == run.len()).then_some(run)))
}

/// `run` from each of its letters on.
fn tails(run: &str) -> impl Iterator<Item = &str> {
    run.char_indices().filter(|(_, letter)| !is_combining_mark(*letter)).filter_map(|(at, _)| run.get(at..))
}

/// The first `count` letters with their marks, if there are so many.
fn first_letters(run: &str, count: usize) -> Option<&str> {
    let starts = run.char_indices().filter(|(_, letter)| !is_combining_mark(*letter)).map(|(at, _)| at);
    starts.chain([run.len()]).nth(count).and_then(|end| run.get(..end))
}

/// The parts of an identifier that is one word: `parseHTTPHeader2` is `parse`, `HTTP`, `Header`, `2`.
pub(super) fn identifier_parts(word: &str) -> impl Iterator<Item = &str> {
    parts(word, first_part_length)
}

/// `word` in parts; `first_length` says how many bytes the first part of what is left has.
fn parts(word: &str, first_length: fn(&str) -> usize) -> impl Iterator<Item = &str> + Clone {
    let mut rest = word;
    std::iter::from_fn(move || {
        let (part, after) = rest.split_at(first_length(rest));
        rest = after;
        (!part.is_empty()).then_some(part)
    })
}

/// Bytes of the first part of an identifier; 0 of an empty one.
fn first_part_length(word: &str) -> usize {
    let mut letters = word.char_indices().peekable();
    let Some((_, mut before)) = letters.next() else { return 0 };
    while let Some((at, letter)) = letters.next() {
        let begins_word = letter.is_uppercase() && !before.is_uppercase();
        // The last capital of a run begins the next word: HTTPHeader.
        let ends_acronym = letter.is_uppercase() && letters.peek().is_some_and(|(_, after)| after.is_lowercase());
        if begins_word || ends_acronym || letter.is_numeric() != before.is_numeric() {
            return at;
        }
        before = letter;
    }
    word.len()
}
