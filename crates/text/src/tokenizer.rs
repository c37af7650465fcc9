//! Tokenizers (docs/text.md): split, fold, lowercase, drop stopwords, stem, check lengths.

use std::borrow::Cow;
use std::collections::HashSet;
use std::fmt;
use std::ops::Range;

use quiver_model::field_index::{Stemmer, TextParams, TokenizerKind};
use unicode_normalization::UnicodeNormalization;

use super::fold;
use super::language::{self, WordStemmer};
use super::stopwords::StopwordSet;
use super::words::{self, identifier_parts, range_in};

/// Characters of the longest indexed prefix: all prefixes of a word take memory by the square of their number.
const PREFIX_LENGTH_MAX: usize = 128;

/// A longer text is normalized in parts of about this size, because its compatibility form can be eleven times as long.
const PART_BYTES: usize = 64 << 10;

const ARABIC_ARTICLE: &str = "ال";

/// What the tokens are for.
#[derive(Clone, Copy, PartialEq)]
enum Purpose {
    /// `multilingual` tokens are decomposed, as in the BM25 weights that are stored already.
    Weights,
    /// Tokens are composed, so that a typo in a letter with a mark, or in a Korean syllable, is one edit.
    Index,
    /// As for an index, but a query is one word that keeps its Arabic articles.
    Log,
}

/// A word of a query.
#[derive(Debug)]
pub struct QueryWord {
    /// A text that has the same tokens. It lacks the Arabic article if possible.
    pub text: String,
    /// There is at least one. Only scripts without spaces have several.
    pub tokens: Vec<String>,
}

/// A word of a text, before it becomes tokens.
struct Word<'a> {
    /// Where it is in the normalized text. An Arabic article and its noun have the same source.
    source: &'a str,
    text: Cow<'a, str>,
    is_article: bool,
}

/// A tokenizer with its parameters, for many texts.
pub struct Tokenizer {
    kind: TokenizerKind,
    is_lowercasing: bool,
    is_folding: bool,
    keeps_numbers: bool,
    purpose: Purpose,
    stopwords: StopwordSet,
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
        let stopwords =
            params.stopwords.as_ref().map(|given| StopwordSet::new(given, is_lowercasing)).unwrap_or_default();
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
            purpose: Purpose::Weights,
            stopwords,
            stemmer,
            length_min: params.min_token_len.unwrap_or(0),
            length_max: if kind == TokenizerKind::Prefix { length_max.min(PREFIX_LENGTH_MAX) } else { length_max },
        }
    }

    /// Returns the tokenizer of a text index.
    pub fn of_index(params: &TextParams) -> Tokenizer {
        Tokenizer { purpose: Purpose::Index, ..Tokenizer::new(params) }
    }

    /// Returns the tokenizer for the filters in a Raft log. Its results must never change, because replicas of all versions apply them.
    pub fn of_log(params: &TextParams) -> Tokenizer {
        Tokenizer { purpose: Purpose::Log, ..Tokenizer::new(params) }
    }

    /// Sets whether the `multilingual` tokenizer keeps words of digits, as all others do.
    pub(super) fn keeping_numbers(self, keeps_numbers: bool) -> Tokenizer {
        Tokenizer { keeps_numbers, ..self }
    }

    pub(super) fn with_stopwords(self, stopwords: StopwordSet) -> Tokenizer {
        Tokenizer { stopwords, ..self }
    }

    pub(super) fn is_multilingual(&self) -> bool {
        self.kind == TokenizerKind::Multilingual
    }

    /// Returns how much memory any tokenizer may need for a text, beside its tokens. A single word is copied several times, and can grow.
    pub fn scratch_bytes(text: &str) -> usize {
        let longest =
            if text.len() <= 1_024 { Some(text.len()) } else { text.split_ascii_whitespace().map(str::len).max() };
        let longest = longest.unwrap_or(0);
        if text.is_ascii() { 4 * longest } else { 3 * text.len() + 45 * longest }
    }

    /// Returns a text in the Unicode form that is split into words.
    pub(super) fn normalized<'a>(&self, text: &'a str) -> Cow<'a, str> {
        if self.is_multilingual() && !text.is_ascii() {
            Cow::Owned(text.nfkc().collect())
        } else {
            fold::composed(text)
        }
    }

    /// Passes the normalized text to `visit`, in parts that end between words.
    fn each_part(&self, text: &str, mut visit: impl FnMut(&str)) {
        if text.len() <= PART_BYTES || !self.is_multilingual() || text.is_ascii() {
            return visit(&self.normalized(text));
        }
        let mut part = String::new();
        for letter in text.nfkc() {
            if letter.is_ascii_whitespace() && part.len() >= PART_BYTES {
                visit(&part);
                part.clear();
            }
            part.push(letter);
        }
        visit(&part);
    }

    /// Passes the words of a text to `visit`, in order.
    fn each_word(&self, text: &str, mut visit: impl FnMut(Word<'_>)) {
        self.each_part(text, |part| self.split(part, &mut visit));
    }

    /// The tokens of a stored text, in order, repeated words repeated.
    pub fn document(&self, text: &str) -> Vec<String> {
        let mut tokens = Vec::new();
        self.each_token(text, |token| tokens.push(token));
        tokens
    }

    /// Passes the tokens of [`Tokenizer::document`] to `visit`. Together they may take a hundred times the memory of the text.
    pub fn each_token(&self, text: &str, mut visit: impl FnMut(String)) {
        self.each_part(text, |part| self.scan(part, |token, _| visit(token)));
    }

    /// Passes the tokens of a normalized text to `visit`, each with the range of the bytes that it comes from.
    pub(super) fn scan(&self, text: &str, mut visit: impl FnMut(String, Range<usize>)) {
        self.split(text, |word| {
            let Some(stem) = self.stem(word.text, true) else { return };
            let whole = range_in(text, word.source);
            let mut add = |token, range| visit(self.finished(token), range);
            match self.kind {
                TokenizerKind::Prefix => self.prefixes(&stem).for_each(|prefix| add(prefix, whole.clone())),
                TokenizerKind::Multilingual if words::is_unspaced(&stem) => {
                    for part in words::letters_and_pairs(&stem) {
                        let Range { start, end } = range_in(&stem, part);
                        let is_aligned = stem == word.source;
                        add(
                            part.to_owned(),
                            if is_aligned { whole.start + start..whole.start + end } else { whole.clone() },
                        );
                    }
                }
                _ => self.measured(stem).into_iter().for_each(|token| add(token, whole.clone())),
            }
        });
    }

    /// The tokens of a query, in order.
    pub fn query(&self, text: &str) -> Vec<String> {
        let mut tokens = Vec::new();
        self.each_query_token(text, |token| tokens.push(token));
        tokens
    }

    /// Passes the tokens of [`Tokenizer::query`] to `visit`.
    pub fn each_query_token(&self, text: &str, mut visit: impl FnMut(String)) {
        self.each_word(text, |word| {
            // Nearly every Arabic text has the article.
            if !word.is_article || self.purpose == Purpose::Log {
                self.query_tokens_of(word.text, &mut visit);
            }
        });
    }

    /// Returns each token of a query once.
    pub fn distinct_query_tokens(&self, text: &str) -> HashSet<String> {
        let mut tokens = HashSet::new();
        self.each_query_token(text, |token| _ = tokens.insert(token));
        tokens
    }

    /// Returns the words of a query that have tokens. Of a very long query, repeated words are dropped, and the order is lost.
    pub fn query_words(&self, text: &str) -> Vec<QueryWord> {
        let (mut found, mut count_max) = (Vec::<QueryWord>::new(), 4_096);
        if self.purpose == Purpose::Log {
            found.push(QueryWord { text: text.to_owned(), tokens: Vec::from_iter(self.distinct_query_tokens(text)) });
        } else {
            self.each_word(text, |Word { source, text, is_article }| {
                if found.len() >= count_max {
                    found.sort_unstable_by(|a, b| a.text.cmp(&b.text));
                    found.dedup_by(|a, b| (&a.text, &a.tokens) == (&b.text, &b.tokens));
                    count_max = count_max.max(2 * found.len());
                }
                let tokens = if is_article { Vec::new() } else { self.query(source) };
                let is_bare = self.has_article(source) && !self.has_article(&text) && self.query(&text) == tokens;
                found.push(QueryWord { text: if is_bare { text.into_owned() } else { source.to_owned() }, tokens });
            });
        }
        found.retain(|word| !word.tokens.is_empty());
        found
    }

    /// Returns whether an Arabic article is split from a noun of this text.
    pub fn has_article(&self, text: &str) -> bool {
        let mut has_article = false;
        if self.is_multilingual() && !text.is_ascii() {
            self.each_word(text, |word| has_article |= word.is_article);
        }
        has_article
    }

    fn query_tokens_of(&self, word: Cow<'_, str>, visit: impl FnMut(String)) {
        // A stopword may be a prefix of another word.
        let Some(stem) = self.stem(word, self.kind != TokenizerKind::Prefix) else { return };
        match self.kind {
            TokenizerKind::Prefix => self.longest_prefix(&stem).into_iter().for_each(visit),
            TokenizerKind::Multilingual if words::is_unspaced(&stem) => {
                words::pairs(&stem).map(|pair| self.finished(pair.to_owned())).for_each(visit);
            }
            _ => self.measured(stem).into_iter().map(|token| self.finished(token)).for_each(visit),
        }
    }

    fn finished(&self, token: String) -> String {
        match self.purpose {
            _ if !self.is_multilingual() || token.is_ascii() => token,
            Purpose::Weights => token.nfd().collect(),
            Purpose::Index | Purpose::Log => fold::composed(&token).into_owned(),
        }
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
        if drops_stopwords && self.stopwords.contains(&word) {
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

    /// Passes the words of a normalized text to `visit`, in order.
    fn split<'a>(&self, text: &'a str, mut visit: impl FnMut(Word<'a>)) {
        let as_it_is = |source| Word { source, text: Cow::Borrowed(source), is_article: false };
        match self.kind {
            TokenizerKind::Word | TokenizerKind::Prefix => words::words(text).map(as_it_is).for_each(visit),
            TokenizerKind::Whitespace => text.split_whitespace().map(as_it_is).for_each(visit),
            TokenizerKind::Code => words::words(text).flat_map(identifier_parts).map(as_it_is).for_each(visit),
            TokenizerKind::Multilingual => {
                let parts = words::runs(text).flat_map(words::script_parts);
                for source in parts.filter(|part| self.keeps_numbers || part.contains(char::is_alphabetic)) {
                    let mut noun = fold::plain(source);
                    // The Arabic article is written together with its noun.
                    if noun.starts_with(ARABIC_ARTICLE) && noun != ARABIC_ARTICLE {
                        noun.drain(..ARABIC_ARTICLE.len());
                        visit(Word { source, text: Cow::Borrowed(ARABIC_ARTICLE), is_article: true });
                    }
                    visit(Word { source, text: Cow::Owned(noun), is_article: false });
                }
            }
        }
    }
}
