//! Text processing: from texts to tokens, and from tokens to sparse vectors.
//!
//! Invariants:
//! - The same text and parameters give the same tokens, on every machine: indexes and replicas depend on it.
//! - A document and a query go through the same pipeline, except for prefixes and scripts without spaces
//!   (docs/text.md).
//!
//! What it deliberately does not do: keep an index, or know payloads.

mod bm25;
mod fold;
mod highlight;
mod language;
mod matching;
mod options;
mod positions;
mod stopwords;
mod tokenizer;
mod typos;
mod words;

pub use bm25::{Bm25, Bm25Error, Bm25Options};
pub use fold::composed;
pub use highlight::Highlighter;
pub use matching::{Pattern, Words, lowercase_words};
pub use options::WordSearch;
pub use tokenizer::{QueryWord, Tokenizer};
pub use typos::{FuzzyWord, words_to_correct};
pub use words::{is_unspaced, runs};

/// To be raised when the tokens of some text change. Stored tokens of another version are rebuilt.
pub const TOKENS_VERSION: u32 = 3;

/// The protocol's name of a language that is given by its name or its code, as `en`.
pub fn language_name(language: &str) -> Option<&'static str> {
    language::name(language)
}

/// Whether words of this language, as the protocol names it, can be stemmed.
pub fn has_stemmer(language: &str) -> bool {
    language::stemmer(language).is_some()
}

/// Whether there are stopwords of this language, as the protocol names it.
pub fn has_stopwords(language: &str) -> bool {
    language::stopwords(language).is_some()
}

#[cfg(test)]
mod tests;
