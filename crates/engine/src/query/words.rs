//! Turns the texts of BM25 queries into sparse vectors.

use std::collections::BTreeMap;
use std::sync::Arc;

use quiver_cluster::Collection;
use quiver_core::index::Stop;
use quiver_model::inference::Inference;
use quiver_model::query::{QueryLevel, Target};
use quiver_model::{Filter, SparseVector, Vector};
use quiver_text::{WordSearch, words_to_correct};

use super::typos::Correction;
use crate::inference::{Pending, bm25_text, within_budget, word_search};
use crate::route::CollectionRoute;
use crate::vector_models::options_for;
use crate::{Engine, Error, ReadOptions};

/// Longer texts are tokenized on the search pool.
const INLINE_BYTES_MAX: usize = 4 << 10;

/// A text as one set of options tokenizes it.
pub(super) struct WordQuery {
    pub(super) search: WordSearch,
    exact: SparseVector,
    token_count: usize,
    /// The words that may have typos, each with its own vector.
    pub(super) words: Vec<(String, SparseVector)>,
}

/// A text that is still to be weighed, with the filters of its level and the levels above it, the root's first.
pub(super) type FilteredText<'a> = (Pending<'a>, Vec<&'a Filter>);

/// Returns the texts that a query still has.
pub(super) fn filtered_texts(root: &mut QueryLevel) -> Vec<FilteredText<'_>> {
    fn collect<'a>(level: &'a mut QueryLevel, above: &[&'a Filter], texts: &mut Vec<FilteredText<'a>>) {
        let (using, own) = (level.using.as_str(), level.filter.as_ref());
        let filters = || Vec::from_iter(above.iter().copied().chain(own));
        level.ranking.visit_targets(|target| {
            if let Target::Vector(vector @ Vector::Pending(_)) = target {
                texts.push(((using, vector), filters()));
            }
        });
        level.prefetch.iter_mut().for_each(|prefetch| collect(prefetch, &filters(), texts));
    }
    let mut texts = Vec::new();
    collect(root, &[], &mut texts);
    texts
}

impl Engine {
    /// Replaces the texts that `infer_targets` has left, and returns the corrections of their typos. It reads the shards, so it comes
    /// after the read barrier.
    pub(super) async fn weigh_words(
        &self,
        route: &CollectionRoute,
        texts: Vec<FilteredText<'_>>,
        options: ReadOptions,
    ) -> Result<Vec<Correction>, Error> {
        let mut corrections = Vec::new();
        for ((using, vector), filters) in texts {
            let Vector::Pending(inference) = std::mem::replace(vector, Vector::Dense(Vec::new())) else { continue };
            let model = inference.model.clone();
            let queries = if bm25_text(&inference.input)?.len() <= INLINE_BYTES_MAX {
                word_queries(route.collections(), using, &inference)?
            } else {
                let (collections, using) = (route.collections().to_vec(), using.to_owned());
                let job = move |_: &Stop| word_queries(&collections, &using, &inference);
                self.shared.pool.run_one(&route.admission(), "tokenizing", options.deadline, job).await?
            };
            let may_correct = queries.iter().any(|query| !query.words.is_empty());
            let filter = filters.into_iter().rev().filter(|_| may_correct).cloned().reduce(Filter::merged);
            let mut weights: BTreeMap<u32, f32> = BTreeMap::new();
            for query in queries {
                route.context.trace.note_tokens(&model, query.token_count as u64);
                let mut entries = Vec::new();
                for (correction, weight) in self.corrections(route, (using, filter.as_ref()), &query, options).await? {
                    entries.extend(
                        query.search.bm25.query(&correction.spelling).indices().iter().map(|index| (*index, weight)),
                    );
                    corrections.push(correction);
                }
                for (index, weight) in entries.into_iter().chain(query.exact.iter()) {
                    let sum = weights.entry(index).or_default();
                    *sum = f32::min(*sum + weight, 1.0);
                }
            }
            *vector = Vector::Sparse(SparseVector::new(weights.into_iter().collect()).unwrap_or_default());
            // A large batch must not keep other requests from this thread.
            tokio::task::consume_budget().await;
        }
        Ok(corrections)
    }
}

/// One for each distinct set of options among the collections. A query of several collections has the tokens of all.
pub(super) fn word_searches(
    collections: &[Arc<Collection>],
    using: &str,
    text: &Inference,
) -> Result<Vec<WordSearch>, Error> {
    let mut distinct = Vec::new();
    for options in collections.iter().map(|one| options_for(&one.config, using, &text.options)) {
        if !distinct.contains(&options) {
            distinct.push(options);
        }
    }
    distinct.iter().map(word_search).collect()
}

fn word_queries(collections: &[Arc<Collection>], using: &str, inference: &Inference) -> Result<Vec<WordQuery>, Error> {
    let text = bm25_text(&inference.input)?;
    let query = |search: WordSearch| {
        let (exact, token_count) = within_budget(|stop| search.bm25.weigh_query_until(text, stop))?;
        let words = if search.fuzzy_fields.is_empty() { Vec::new() } else { words_to_correct(text) };
        let words = words.into_iter().map(|word| (word.to_owned(), search.bm25.query(word)));
        Ok(WordQuery { words: words.filter(|(_, vector)| !vector.is_empty()).collect(), search, exact, token_count })
    };
    word_searches(collections, using, inference)?.into_iter().map(query).collect()
}
