//! What queries have to know of a whole collection: IDF weights of sparse vectors, and the statistics of texts for BM25
//! (docs/protocol.md, "IDF" and "Text queries").

use std::borrow::Cow;
use std::collections::HashMap;
use std::sync::Arc;

use futures::future::try_join;
use quiver_control::ReadKind;
use quiver_core::index::Stop;
use quiver_model::collection::Modifier;
use quiver_model::query::IdfCorpus;
use quiver_model::{CollectionConfig, Filter, Path, SparseVector, Vector, VectorName};
use quiver_shard::{ReadError, Scoring, Shard, TextStats};
use serde::{Deserialize, Serialize};

use super::resolve::{Core, Resolved};
use crate::fan_out::{FanOutRead, FetchedPoints, MergeContext, Merged, ShardRead, Step};
use crate::filter_memory::like_text_query;
use crate::route::CollectionRoute;
use crate::{Engine, Error, Forbidden, ReadOptions, Tenant};

/// Counting this many indices is quicker than a change of threads.
const QUICK_INDICES_MAX: usize = 256;

/// How many points have a sparse vector, and how many of them have each of some indices.
pub struct Frequencies {
    point_count: u64,
    by_index: HashMap<u32, u64>,
}

impl Frequencies {
    pub(super) fn of(&self, index: u32) -> u64 {
        self.by_index.get(&index).copied().unwrap_or(0)
    }
}

impl Engine {
    /// Weights the sparse vectors of levels by IDF, and gives their text queries the statistics of the field. The shards count for
    /// all levels at once.
    pub(super) async fn count_corpora(
        &self,
        route: &CollectionRoute,
        levels: &mut [&mut Core],
        options: ReadOptions,
    ) -> Result<(), Error> {
        let (mut sparse, mut sparse_reads) = (Vec::new(), Vec::new());
        let (mut texts, mut text_reads) = (Vec::new(), Vec::new());
        for level in levels {
            if let Resolved::Text { key, query, .. } = &level.ranking {
                text_reads.push(TextCounts { key: key.clone(), query: query.clone() });
                texts.push(level);
            } else if has_idf(&route.collection.config, &level.using) {
                let mut indices: Vec<u32> = Vec::new();
                for_each_sparse(&mut level.ranking, &mut |vector| indices.extend(vector.indices()));
                if !indices.is_empty() {
                    sparse_reads.push(CorpusCounts::new(&level.using, indices, level.options.idf.as_ref()));
                    sparse.push(level);
                }
            }
        }
        if sparse.is_empty() && texts.is_empty() {
            return Ok(());
        }
        let counts = try_join(self.gather(route, sparse_reads, options), self.gather(route, text_reads, options));
        let (weights, stats) = Box::pin(counts).await?;
        for (level, weights) in sparse.into_iter().zip(weights) {
            for_each_sparse(&mut level.ranking, &mut |vector| *vector = weighted(vector, &weights));
        }
        for (level, of_field) in texts.into_iter().zip(stats) {
            let filter = level.filter.clone();
            if let Resolved::Text { key, stats, is_fuzzy, corrections, .. } = &mut level.ranking {
                *stats = of_field;
                if *is_fuzzy {
                    *corrections = self.correct_stats(route, (key, filter.as_deref()), stats, options).await?;
                }
            }
        }
        Ok(())
    }
}

/// Whether searches by this vector are weighted by IDF.
pub(super) fn has_idf(config: &CollectionConfig, using: &str) -> bool {
    config.sparse_vector(using).is_some_and(|params| params.modifier == Some(Modifier::Idf))
}

/// The IDF weight of Robertson and Spärck Jones, made non-negative (docs/protocol.md, "IDF").
fn idf(point_count: u64, frequency: u64) -> f32 {
    let (n, df) = (point_count as f32, frequency as f32);
    ((n - df + 0.5) / (df + 0.5) + 1.0).ln()
}

/// `vector` with each value multiplied by its index's weight.
pub(super) fn weighted(vector: &SparseVector, frequencies: &Frequencies) -> SparseVector {
    let weight = |index| frequencies.by_index.get(&index).map_or(1.0, |count| idf(frequencies.point_count, *count));
    let entries = vector.iter().map(|(index, value)| (index, value * weight(index)));
    SparseVector::new(entries.collect()).unwrap_or_default()
}

/// Calls `change` with every sparse vector of a ranking.
pub(super) fn for_each_sparse(ranking: &mut Resolved, change: &mut dyn FnMut(&mut SparseVector)) {
    let mut each = |vector: &mut Vector| {
        if let Vector::Sparse(vector) = vector {
            change(vector);
        }
    };
    match ranking {
        Resolved::Nearest(query) | Resolved::Mmr { query, .. } => each(query),
        Resolved::Custom(scoring) => match scoring {
            Scoring::Nearest(query) => each(query),
            Scoring::BestScore { positive, negative } | Scoring::SumScores { positive, negative } => {
                positive.iter_mut().chain(negative).for_each(each);
            }
            Scoring::Discover { target, pairs } => {
                each(target);
                pairs.iter_mut().flat_map(|(positive, negative)| [positive, negative]).for_each(each);
            }
            Scoring::Context { pairs } => {
                pairs.iter_mut().flat_map(|(positive, negative)| [positive, negative]).for_each(each);
            }
            Scoring::Feedback { target, examples, .. } => {
                each(target);
                examples.iter_mut().for_each(each);
            }
        },
        _ => {}
    }
}

/// Counts for IDF: the number of points with the vector, and for each index the number of those that have it.
#[derive(Serialize, Deserialize)]
pub struct CorpusCounts {
    using: VectorName,
    indices: Vec<u32>,
    /// Absent: all points.
    corpus: Option<Filter>,
}

impl CorpusCounts {
    pub(super) fn new(using: &str, mut indices: Vec<u32>, corpus: Option<&IdfCorpus>) -> CorpusCounts {
        indices.sort_unstable();
        indices.dedup();
        let corpus = match corpus {
            Some(IdfCorpus::Filter(filter)) => Some(filter.clone()),
            Some(IdfCorpus::Global) | None => None,
        };
        CorpusCounts { using: using.to_owned(), indices, corpus }
    }
}

impl ShardRead for CorpusCounts {
    const WHAT: &'static str = "counting a corpus";
    const KIND: ReadKind = ReadKind::Corpus;
    type Part = (u64, Vec<u64>);

    fn conditions(&self) -> Option<Cow<'_, Filter>> {
        self.corpus.as_ref().map(Cow::Borrowed)
    }

    fn part(&self, shard: &Shard, stop: &Stop) -> Result<Self::Part, ReadError> {
        let counts = shard.sparse_counts(&self.using, &self.indices, self.corpus.as_ref(), stop)?;
        Ok((counts.vectors, counts.having))
    }
}

impl FanOutRead for CorpusCounts {
    const WHAT: &'static str = "counting a corpus";
    type PerShard = CorpusCounts;
    type Merged = (u64, Vec<u64>);
    type Output = Frequencies;

    fn of_tenant(self, tenant: &Tenant) -> Result<Self, Error> {
        Ok(CorpusCounts { corpus: Some(tenant.within(self.corpus)), ..self })
    }

    fn per_shard(read: &Arc<Self>, count: usize) -> Vec<Arc<CorpusCounts>> {
        vec![Arc::clone(read); count]
    }

    fn is_quick_step(&self, step: Step<'_, (u64, Vec<u64>)>) -> bool {
        // Without a filter, a shard only looks up one number for each index.
        self.indices.len() <= QUICK_INDICES_MAX && (self.corpus.is_none() || matches!(step, Step::Finish { .. }))
    }

    fn merge(&self, parts: Vec<(u64, Vec<u64>)>, _context: &MergeContext) -> Result<Merged<Self::Merged>, Error> {
        let mut point_count = 0;
        let mut frequencies = vec![0; self.indices.len()];
        for (points, of_shard) in parts {
            point_count += points;
            frequencies.iter_mut().zip(of_shard).for_each(|(sum, frequency)| *sum += frequency);
        }
        Ok(Merged::new((point_count, frequencies)))
    }

    fn finish(
        &self,
        (point_count, frequencies): (u64, Vec<u64>),
        _found: FetchedPoints,
        _stop: &Stop,
    ) -> Result<Frequencies, ReadError> {
        Ok(Frequencies { point_count, by_index: self.indices.iter().copied().zip(frequencies).collect() })
    }
}

/// Statistics of a text index for BM25.
#[derive(Serialize, Deserialize)]
pub struct TextCounts {
    key: Path,
    query: String,
}

impl ShardRead for TextCounts {
    const WHAT: &'static str = "counting a corpus";
    const KIND: ReadKind = ReadKind::Texts;
    type Part = TextStats;

    fn conditions(&self) -> Option<Cow<'_, Filter>> {
        Some(Cow::Owned(like_text_query(self.key.clone(), &self.query)))
    }

    fn part(&self, shard: &Shard, _stop: &Stop) -> Result<TextStats, ReadError> {
        shard.text_stats(&self.key, &self.query)
    }
}

impl FanOutRead for TextCounts {
    const WHAT: &'static str = "counting a corpus";
    type PerShard = TextCounts;
    type Merged = TextStats;
    type Output = TextStats;

    /// An index counts the words of all its points together.
    fn of_tenant(self, _tenant: &Tenant) -> Result<Self, Error> {
        Err(Error::Forbidden(Forbidden::NotByTenant { what: "a text query" }))
    }

    fn per_shard(read: &Arc<Self>, count: usize) -> Vec<Arc<TextCounts>> {
        vec![Arc::clone(read); count]
    }

    fn merge(&self, parts: Vec<TextStats>, _context: &MergeContext) -> Result<Merged<TextStats>, Error> {
        let mut whole = TextStats::default();
        parts.into_iter().for_each(|part| whole.add(part));
        Ok(Merged::new(whole))
    }

    fn finish(&self, stats: TextStats, _found: FetchedPoints, _stop: &Stop) -> Result<TextStats, ReadError> {
        Ok(stats)
    }
}
