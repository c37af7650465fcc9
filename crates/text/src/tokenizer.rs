//! Tokenizers (docs/text.md): split, fold, lowercase, drop stopwords, stem, check lengths.

use std::borrow::Cow;
use std::collections::HashSet;
use std::fmt;

use quiver_model::field_index::{Stemmer, TextParams, TokenizerKind};
use unicode_normalization::UnicodeNormalization;

use super::fold;
use super::language::{self, WordStemmer};
use super::words::{self, identifier_parts};

/// Characters of the longest indexed prefix: all prefixes of a word take memory by the square of their number.
const PREFIX_LENGTH_MAX: usize = 128;

const ARABIC_ARTICLE: &str = "ال";

/// A tokenizer with its parameters, for many texts.
pub struct Tokenizer {
    kind: TokenizerKind,
    is_lowercasing: bool,
    is_folding: bool,
    keeps_numbers: bool,
    stopwords: HashSet<Cow<'static, str>>,
    stemmer: Option<WordStemmer>,
    /// Characters.
    length_min: usize,
    /// Characters.
    length_max: usize,
}

impl fmt::Debug for Tokenizer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Tokenizer").field("kind", &self.kind).finish_non_exhaustive()
    }
}

impl Tokenizer {
    /// Languages without stopwords or a stemmer are ignored.
    pub fn new(params: &TextParams) -> Tokenizer {
        let is_lowercasing = params.lowercase.unwrap_or(true);
        // Stopwords are not folded: a word that only folding turns into one is kept, as the protocol requires.
        let prepared = |word: &str| {
            let word = fold::composed(word);
            if is_lowercasing { word.to_lowercase() } else { word.into_owned() }
        };
        let given = params.stopwords.iter();
        let listed = given.clone().flat_map(|stopwords| &stopwords.languages);
        let listed = listed.filter_map(|name| language::stopwords(name)).flatten().copied();
        let custom = given.flat_map(|stopwords| &stopwords.custom).map(String::as_str);
        // Every BM25 query builds this set, so it is allocated once, and most words are not copied.
        let is_prepared = |word: &str| word.is_ascii() && !word.bytes().any(|byte| byte.is_ascii_uppercase());
        let listed = listed.map(|word| if is_prepared(word) { word.into() } else { prepared(word).into() });
        let words: Vec<Cow<'static, str>> = listed.chain(custom.map(|word| prepared(word).into())).collect();
        let stopwords = HashSet::from_iter(words);
        let stemmer = match &params.stemmer {
            Some(Stemmer::Snowball(name)) => language::stemmer(name),
            Some(Stemmer::None) | None => None,
        };
        let kind = params.tokenizer.unwrap_or_default();
        let length_max = params.max_token_len.unwrap_or(usize::MAX);
        Tokenizer {
            kind,
            is_lowercasing,
            is_folding: params.ascii_folding.unwrap_or(false),
            keeps_numbers: false,
            stopwords,
            stemmer,
            length_min: params.min_token_len.unwrap_or(0),
            length_max: if kind == TokenizerKind::Prefix { length_max.min(PREFIX_LENGTH_MAX) } else { length_max },
        }
    }

    /// Sets whether the `multilingual` tokenizer keeps words of digits, as all others do.
    pub(super) fn keeping_numbers(self, keeps_numbers: bool) -> Tokenizer {
        Tokenizer { keeps_numbers, ..self }
    }

    /// The tokens of a stored text, in order, repeated words repeated.
    pub fn document(&self, text: &str) -> Vec<String> {
        self.tokens(text, true, |stem, tokens| match self.kind {
            TokenizerKind::Prefix => tokens.extend(self.prefixes(&stem)),
            TokenizerKind::Multilingual if words::is_unspaced(&stem) => {
                tokens.extend(words::letters_and_pairs(&stem).map(str::to_owned));
            }
            _ => tokens.extend(self.measured(stem)),
        })
    }

    /// The tokens of a query, in order.
    pub fn query(&self, text: &str) -> Vec<String> {
        // A stopword may be a prefix of another word.
        let drops_stopwords = self.kind != TokenizerKind::Prefix;
        self.tokens(text, drops_stopwords, |stem, tokens| match self.kind {
            TokenizerKind::Prefix => tokens.extend(self.longest_prefix(&stem)),
            TokenizerKind::Multilingual if words::is_unspaced(&stem) => {
                tokens.extend(words::pairs(&stem).map(str::to_owned));
            }
            _ => tokens.extend(self.measured(stem)),
        })
    }

    /// What `add` makes of the stem of each word.
    fn tokens(&self, text: &str, drops_stopwords: bool, add: impl Fn(String, &mut Vec<String>)) -> Vec<String> {
        let mut tokens = Vec::new();
        split(self.kind, self.keeps_numbers, &fold::composed(text), |word| {
            if let Some(stem) = self.stem(word, drops_stopwords) {
                add(stem, &mut tokens);
            }
        });
        if self.kind == TokenizerKind::Multilingual {
            // As in BM25 weights that are stored already.
            let decomposed = |token: &mut String| *token = token.nfd().collect();
            tokens.iter_mut().filter(|token| !token.is_ascii()).for_each(decomposed);
        }
        tokens
    }

    /// `None`: too short or too long.
    fn measured(&self, token: String) -> Option<String> {
        let length = token.chars().count();
        (self.length_min..=self.length_max).contains(&length).then_some(token)
    }

    /// `None`: a stopword, or nothing is left.
    fn stem(&self, mut word: Cow<'_, str>, drops_stopwords: bool) -> Option<String> {
        if self.is_folding && !word.is_ascii() {
            word = Cow::Owned(fold::ascii(&word));
        }
        if self.is_lowercasing {
            word = Cow::Owned(word.to_lowercase());
        }
        if drops_stopwords && self.stopwords.contains(&*word) {
            return None;
        }
        let stem = match &self.stemmer {
            Some(stemmer) => stemmer.stem(&word).into_owned(),
            None => word.into_owned(),
        };
        (!stem.is_empty()).then_some(stem)
    }

    /// All prefixes of a word from the shortest to the longest wanted.
    fn prefixes(&self, word: &str) -> impl Iterator<Item = String> {
        let lengths = self.length_min.max(1)..=self.length_max;
        let ends = word.char_indices().map(|(start, letter)| start + letter.len_utf8()).zip(1..);
        let wanted = ends.filter(move |(_, length)| lengths.contains(length));
        wanted.filter_map(|(end, _)| word.get(..end).map(str::to_owned))
    }

    /// The prefix a query's word is looked up by.
    fn longest_prefix(&self, word: &str) -> Option<String> {
        if word.chars().count() < self.length_min {
            return None;
        }
        let prefix: String = word.chars().take(self.length_max).collect();
        (!prefix.is_empty()).then_some(prefix)
    }
}

/// Hands out the words of `text`, in order.
fn split(kind: TokenizerKind, keeps_numbers: bool, text: &str, mut word: impl FnMut(Cow<'_, str>)) {
    let words = words::words(text);
    match kind {
        TokenizerKind::Word | TokenizerKind::Prefix => words.for_each(|word_text| word(Cow::Borrowed(word_text))),
        TokenizerKind::Whitespace => text.split_whitespace().for_each(|word_text| word(Cow::Borrowed(word_text))),
        TokenizerKind::Multilingual => {
            let text: String = text.nfkc().collect();
            let parts = words::runs(&text).flat_map(words::script_parts);
            for part in parts.filter(|part| keeps_numbers || part.contains(char::is_alphabetic)) {
                let part = fold::plain(part);
                // The Arabic article is written together with its noun.
                let noun = part.strip_prefix(ARABIC_ARTICLE).filter(|noun| !noun.is_empty()).unwrap_or(&part);
                if noun.len() < part.len() {
                    word(Cow::Borrowed(ARABIC_ARTICLE));
                }
                word(Cow::Borrowed(noun));
            }
        }
        TokenizerKind::Code => words.flat_map(identifier_parts).for_each(|word_text| word(Cow::Borrowed(word_text))),
    }
}
