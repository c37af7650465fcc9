//! The released API of text processing.

pub use quiver_text::{
    Bm25, Bm25Error, Bm25Options, FuzzyWord, Highlighter, TOKENS_VERSION, Tokenizer, WordSearch, composed, has_stemmer,
    has_stopwords, is_unspaced, language_name, runs, words_to_correct,
};
