//! Chooses how a new collection is searched by words.

use serde_json::{Map, Value, json};

use super::sample::Languages;
use crate::language::{self, ENGLISH};

/// The tokens of a usual passage, without stopwords. BM25's own 256 finds less: docs/eval.md, "Relevance of the default settings".
pub(super) const PASSAGE_TOKENS: usize = 100;
/// The limit on characters that gives such passages.
pub(super) const PASSAGE_CHARS: usize = 1000;
/// A script without spaces gives about this many times the tokens: one for each letter and each pair of letters.
const UNSPACED_FACTOR: usize = 5;
/// The dictionaries of these payload fields correct the typos of a query.
const FUZZY_FIELDS: [&str; 2] = ["text", "heading"];

/// The options of BM25 for passages of at most `chars_max` characters.
pub(super) fn options(languages: &[String], chars_max: usize) -> Value {
    let main = languages.first().map_or(ENGLISH, String::as_str);
    let factor = if language::is_unspaced(main) { UNSPACED_FACTOR } else { 1 };
    let mut options = json!({
        "tokenizer": "multilingual",
        "keep_numbers": true,
        "ascii_folding": true,
        "language": main,
        "avg_len": (factor * PASSAGE_TOKENS * chars_max.min(PASSAGE_CHARS)).div_ceil(PASSAGE_CHARS),
        "fuzzy": { "fields": FUZZY_FIELDS },
    });
    if languages.len() > 1 {
        options["language"] = json!(languages);
    }
    options
}

/// The payload indexes that the option `fuzzy` needs.
pub(super) fn indexes(Languages { frequent, rare }: &Languages) -> Map<String, Value> {
    // Filters follow these indexes too, and a `multilingual` one has no numbers, so it is used only where it is needed.
    let has_unspaced = frequent.iter().chain(rare).any(|name| language::is_unspaced(name));
    let tokenizer = if has_unspaced { "multilingual" } else { "word" };
    let schema = json!({ "type": "text", "tokenizer": tokenizer, "ascii_folding": true });
    FUZZY_FIELDS.into_iter().map(|field| (field.to_owned(), schema.clone())).collect()
}

/// Tells the user what was chosen.
pub(super) fn describe(Languages { frequent, rare }: &Languages, is_detected: bool) -> String {
    let stemmed = |languages: &[String]| {
        let names: Vec<_> = languages.iter().filter(|name| language::has_stemmer(name)).cloned().collect();
        (!names.is_empty()).then(|| names.join(", "))
    };
    let choice = match frequent.as_slice() {
        [] => format!("not detected; stemmer: {ENGLISH}"),
        all => format!("{}; stemmer: {}", all.join(", "), stemmed(all).as_deref().unwrap_or(language::NONE)),
    };
    let rare = stemmed(rare).map(|names| format!("; too rare for a stemmer: {names}")).unwrap_or_default();
    let advice = if is_detected { " (`--language` sets this for a new collection)" } else { "" };
    format!("language: {choice}{rare}{advice}")
}
