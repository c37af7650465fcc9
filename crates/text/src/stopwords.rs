//! The stopwords of a tokenizer. Every shard and every BM25 query has a tokenizer, so all of them share the list of each language.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::sync::{Arc, Mutex, PoisonError};

use quiver_model::field_index::Stopwords;

use super::{fold, language};

type Words = Arc<HashSet<String>>;

/// The lists that have been used, by the protocol's name of their language and by whether they are in lower case.
static LISTS: Mutex<BTreeMap<(&str, bool), Words>> = Mutex::new(BTreeMap::new());

/// Stopwords in the form in which tokens are compared with them. It is cheap to clone.
#[derive(Clone, Default)]
pub(super) struct StopwordSet(Vec<Words>);

impl StopwordSet {
    pub(super) fn new(given: &Stopwords, is_lowercasing: bool) -> StopwordSet {
        // Stopwords are not folded: a word that only folding turns into one is kept, as the protocol requires.
        let prepared = |word: &str| {
            let word = fold::composed(word);
            if is_lowercasing { word.to_lowercase() } else { word.into_owned() }
        };
        let shared = |name| {
            let list = language::stopwords(name)?;
            let mut lists = LISTS.lock().unwrap_or_else(PoisonError::into_inner);
            let words = || Arc::new(list.iter().map(|word| prepared(word)).collect());
            Some(Arc::clone(lists.entry((name, is_lowercasing)).or_insert_with(words)))
        };
        let names = BTreeSet::from_iter(given.languages.iter().filter_map(|name| language::name(name)));
        let custom =
            (!given.custom.is_empty()).then(|| Arc::new(given.custom.iter().map(|word| prepared(word)).collect()));
        StopwordSet(names.into_iter().filter_map(shared).chain(custom).collect())
    }

    pub(super) fn contains(&self, word: &str) -> bool {
        self.0.iter().any(|words| words.contains(word))
    }
}
