//! Corrects the typos of BM25 queries (docs/text.md, "Typos").
//!
//! A sparse vector has only the hashes of its words, so the spellings come from the dictionary of a text index. Words that the
//! collection has often are not looked up, which keeps the scores and the cost of well-spelled queries. Only the points that pass the filter of
//! the query count, because a spelling that only others have would find nothing.

use std::borrow::Cow;
use std::sync::Arc;

use quiver_control::ReadKind;
use quiver_core::index::Stop;
use quiver_model::field_index::{FieldIndexKind, TextParams};
use quiver_model::query::IdfCorpus;
use quiver_model::{Filter, Path};
use quiver_shard::{ReadError, Shard, Spellings, TextStats};
use quiver_text::words_to_correct;
use serde::{Deserialize, Serialize};

use super::corpus::CorpusCounts;
use super::words::WordQuery;
use crate::fan_out::{FanOutRead, FetchedPoints, MergeContext, Merged, ShardRead};
use crate::route::CollectionRoute;
use crate::{Engine, Error, ReadOptions, Tenant};

/// A word that no more points have may be a typo in those points, too.
const RARE_MAX: u64 = 1;
/// The weight of the corrections of such a word. It is so low that they rank after the exact matches.
const RARE_WEIGHT: f32 = 0.02;
/// Only the most frequent spellings of a word are searched for.
const SPELLINGS_MAX: usize = 4;

/// A spelling that a query searches for in addition to one of its words.
#[derive(Clone)]
pub struct Correction {
    pub(super) word: String,
    pub(super) spelling: String,
}

impl Engine {
    /// Returns the corrections of a query with their weights. The spellings of a word share its weight by their frequencies.
    pub(super) async fn corrections(
        &self,
        route: &CollectionRoute,
        (using, filter): (&str, Option<&Filter>),
        WordQuery { search, words, .. }: &WordQuery,
        options: ReadOptions,
    ) -> Result<Vec<(Correction, f32)>, Error> {
        if words.is_empty() {
            return Ok(Vec::new());
        }
        for field in search.fuzzy_fields.iter().filter(|field| text_index(route, field).is_none()) {
            route
                .context
                .trace
                .note_warning(format!("`fuzzy` ignores the field `{field}`, because it has no text index"));
        }
        let indices = words.iter().flat_map(|(_, vector)| vector.indices()).copied().collect();
        let corpus = filter.cloned().map(IdfCorpus::Filter);
        let frequencies = self.gather_one(route, CorpusCounts::new(using, indices, corpus.as_ref()), options).await?;
        let doubtful = words.iter().filter_map(|(word, vector)| {
            match vector.indices().iter().map(|index| frequencies.of(*index)).max()? {
                0 => Some(((word.clone(), 2), 1.0)),
                count => (count <= RARE_MAX).then(|| ((word.clone(), 1), RARE_WEIGHT)),
            }
        });
        let (words, weights): (Vec<_>, Vec<f32>) = doubtful.unzip();
        let found = self.spellings(route, &search.fuzzy_fields, filter, &words, options).await?;
        let mut corrections = Vec::new();
        for (((word, _), spellings), weight) in words.into_iter().zip(found).zip(weights) {
            let total: u64 = spellings.iter().map(|(_, count)| count).sum();
            for (spelling, count) in spellings {
                corrections.push((Correction { word: word.clone(), spelling }, weight * count as f32 / total as f32));
            }
        }
        Ok(corrections)
    }

    /// Adds to a text query the most frequent spelling of each token that none of the points that pass `filter` has.
    pub(super) async fn correct_stats(
        &self,
        route: &CollectionRoute,
        (key, filter): (&Path, Option<&Filter>),
        stats: &mut TextStats,
        options: ReadOptions,
    ) -> Result<Vec<Correction>, Error> {
        // The statistics are those of all points, so with a filter any token may be unknown.
        let unknown = stats.frequencies.iter().filter(|(_, count)| **count == 0 || filter.is_some());
        let unknown = unknown.map(|(token, _)| token.as_str());
        let words: Vec<(String, usize)> =
            words_to_correct(&Vec::from_iter(unknown).join(" ")).into_iter().map(|word| (word.to_owned(), 2)).collect();
        let found = self.spellings(route, std::slice::from_ref(key), filter, &words, options).await?;
        let mut corrections = Vec::new();
        for ((word, _), spellings) in words.into_iter().zip(found) {
            let Some((spelling, count)) = spellings.into_iter().next() else { continue };
            stats.frequencies.entry(spelling.clone()).or_insert(count);
            corrections.push(Correction { word, spelling });
        }
        Ok(corrections)
    }

    async fn spellings(
        &self,
        route: &CollectionRoute,
        keys: &[Path],
        filter: Option<&Filter>,
        words: &[(String, usize)],
        options: ReadOptions,
    ) -> Result<Vec<Vec<(String, u64)>>, Error> {
        if words.is_empty() {
            return Ok(Vec::new());
        }
        let read = SpellingsRead { keys: keys.to_vec(), words: words.to_vec(), corpus: filter.cloned() };
        Box::pin(self.gather_one(route, read, options)).await
    }
}

/// The parameters of the text index of a field, if it has one.
pub(super) fn text_index<'a>(route: &'a CollectionRoute, field: &Path) -> Option<&'a TextParams> {
    route.collections().iter().find_map(|one| match &one.config.field_indexes.get(field)?.kind {
        FieldIndexKind::Text(params) => Some(params),
        _ => None,
    })
}

/// Runs [`Shard::spellings`] on all shards.
#[derive(Serialize, Deserialize)]
pub struct SpellingsRead {
    keys: Vec<Path>,
    words: Vec<(String, usize)>,
    corpus: Option<Filter>,
}

impl ShardRead for SpellingsRead {
    const WHAT: &'static str = "correcting typos";
    const KIND: ReadKind = ReadKind::Spellings;
    type Part = Vec<Spellings>;

    fn conditions(&self) -> Option<Cow<'_, Filter>> {
        self.corpus.as_ref().map(Cow::Borrowed)
    }

    fn part(&self, shard: &Shard, stop: &Stop) -> Result<Vec<Spellings>, ReadError> {
        shard.spellings(&self.keys, &self.words, self.corpus.as_ref(), stop)
    }
}

impl FanOutRead for SpellingsRead {
    const WHAT: &'static str = "correcting typos";
    type PerShard = SpellingsRead;
    type Merged = Vec<Spellings>;
    /// For each word, its most frequent spellings in descending order, with their numbers of points.
    type Output = Vec<Vec<(String, u64)>>;

    fn of_tenant(self, tenant: &Tenant) -> Result<Self, Error> {
        Ok(SpellingsRead { corpus: Some(tenant.within(self.corpus)), ..self })
    }

    fn per_shard(read: &Arc<Self>, count: usize) -> Vec<Arc<SpellingsRead>> {
        vec![Arc::clone(read); count]
    }

    fn merge(&self, parts: Vec<Vec<Spellings>>, _context: &MergeContext) -> Result<Merged<Self::Merged>, Error> {
        let mut merged = vec![Spellings::default(); self.words.len()];
        for part in parts {
            merged.iter_mut().zip(part).for_each(|(all, of_shard)| all.add(of_shard));
        }
        Ok(Merged::new(merged))
    }

    fn finish(&self, merged: Vec<Spellings>, _found: FetchedPoints, _stop: &Stop) -> Result<Self::Output, ReadError> {
        let most_frequent = |spellings: Spellings| {
            let mut counts = Vec::from_iter(spellings.counts);
            counts.sort_by_key(|(_, count)| std::cmp::Reverse(*count));
            counts.truncate(SPELLINGS_MAX);
            counts
        };
        Ok(merged.into_iter().map(most_frequent).collect())
    }
}
