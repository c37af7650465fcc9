//! Resolves a request's tree of levels: points are replaced by their vectors, examples by their average, and filters are merged
//! into the levels below.

use std::cell::Cell;
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use quiver_model::formula::Formula;
use quiver_model::inference::Rerank;
use quiver_model::query::{
    ContextPair, Fusion, Mmr, OrderBy, QueryLevel, QueryRequest, Ranking, RecommendStrategy, SearchOptions, Target,
};
use quiver_model::{Filter, Metric, MultiVector, Path, SparseVector, Vector, VectorName};
use quiver_shard::{Scoring, TextStats};
use serde::{Deserialize, Serialize};

use super::QueryPlan;
use super::corpus::{for_each_sparse, has_idf};
use super::feedback::FeedbackScores;
use super::lookups::{Examples, Lookups, needs_lookup};
use super::result_fields::ResultFields;
use super::typos::Correction;
use crate::checks::{check_room_for_selector, check_shape, check_vector};
use crate::merge::Page;
use crate::route::CollectionRoute;
use crate::strict::condition_count;
use crate::{Engine, Error, ReadOptions};

/// So many indices of a sparse vector cost as much as a dense one.
const INDICES_PER_TOKEN: usize = 64;

/// A resolved level.
#[derive(Clone)]
pub struct Level {
    pub(super) prefetches: Vec<Level>,
    pub core: Arc<Core>,
    /// Whether its hits tell what its prefetches made of them.
    pub(super) with_prefetch_scores: bool,
}

impl Level {
    /// The cores of this level and of all under it.
    pub(super) fn cores(&mut self) -> Vec<&mut Core> {
        let below = self.prefetches.iter_mut().flat_map(Level::cores);
        std::iter::once(Arc::make_mut(&mut self.core)).chain(below).collect()
    }

    /// What it takes from a rate limit for reads (docs/protocol.md, "Rate limits").
    fn cost(&self) -> u64 {
        match self.prefetches.as_slice() {
            [] => self.core.ranking.cost() + condition_count(self.core.filter.as_deref()),
            below => below.iter().map(Level::cost).sum(),
        }
    }
}

/// A level without its prefetches.
#[derive(Clone, Serialize, Deserialize)]
pub struct Core {
    pub ranking: Resolved,
    /// The vector that is compared.
    pub(super) using: VectorName,
    /// The vector's metric; a score threshold is applied in its direction.
    pub(super) metric: Metric,
    /// Merged with those of the levels above.
    pub(super) filter: Option<Arc<Filter>>,
    pub(super) options: SearchOptions,
    pub(super) score_threshold: Option<f32>,
    pub(super) limit: usize,
    /// It is present until it has become the pairs of the ranking.
    #[serde(skip)]
    pub(super) feedback: Option<FeedbackScores>,
}

/// What a level ranks by, with vectors in the place of point ids.
#[derive(Clone, Serialize, Deserialize)]
pub enum Resolved {
    ById,
    Nearest(Vector),
    Mmr {
        query: Vector,
        mmr: Mmr,
    },
    Custom(Scoring),
    OrderBy(OrderBy),
    Fusion(Fusion),
    Sample,
    Formula(Arc<Formula>),
    Text {
        key: Path,
        /// What the statistics are for. The shards need these only.
        #[serde(skip)]
        query: String,
        #[serde(skip)]
        is_fuzzy: bool,
        #[serde(skip)]
        corrections: Vec<Correction>,
        stats: TextStats,
        k: f32,
        b: f32,
    },
    /// No shard gets it.
    #[serde(skip)]
    Rerank(Rerank),
}

impl Resolved {
    /// What the protocol calls it.
    pub fn name(&self) -> &'static str {
        match self {
            Resolved::ById => "id",
            Resolved::Nearest(_) => "nearest",
            Resolved::Mmr { .. } => "mmr",
            Resolved::Custom(scoring) => match scoring {
                Scoring::Nearest(_) => "nearest",
                Scoring::BestScore { .. } | Scoring::SumScores { .. } => "recommend",
                Scoring::Discover { .. } => "discover",
                Scoring::Context { .. } => "context",
                Scoring::Feedback { .. } => "relevance_feedback",
            },
            Resolved::OrderBy(_) => "order_by",
            Resolved::Fusion(_) => "fusion",
            Resolved::Sample => "sample",
            Resolved::Formula(_) => "formula",
            Resolved::Text { .. } => "text",
            Resolved::Rerank(_) => "rerank",
        }
    }

    /// How many vectors a point is compared with; 1 if there are none.
    fn cost(&self) -> u64 {
        let count = |vector: &Vector| match vector {
            Vector::Dense(_) | Vector::Pending(_) => 1,
            Vector::Sparse(vector) => vector.len().div_ceil(INDICES_PER_TOKEN) as u64,
            Vector::Multi(vector) => vector.rows().len() as u64,
        };
        match self {
            Resolved::Nearest(query) | Resolved::Mmr { query, .. } => count(query),
            Resolved::Custom(scoring) => {
                let sum = Cell::new(0);
                // It compares a point with each vector once.
                scoring.score(|vector| {
                    sum.set(sum.get() + count(vector));
                    Some(0.0)
                });
                sum.get()
            }
            _ => 1,
        }
    }
}

impl Engine {
    /// Checks and resolves every request.
    pub(super) async fn plans(
        &self,
        route: &CollectionRoute,
        requests: Vec<QueryRequest>,
        options: ReadOptions,
    ) -> Result<Vec<QueryPlan>, Error> {
        let mut lookups = Lookups::default();
        if requests.iter().any(|request| needs_lookup(route, &request.root)) {
            let roots: Vec<&QueryLevel> = requests.iter().map(|request| &request.root).collect();
            lookups = Box::pin(self.look_up(route, &roots, options)).await?;
        }
        let plan = |QueryRequest { root, offset, with_payload, with_vectors, with_prefetch_scores, .. }| {
            route.check_shown(&with_vectors)?;
            check_room_for_selector(&with_payload)?;
            // Random points have no order in which others could be skipped.
            let offset = if matches!(root.ranking, Ranking::Sample) { 0 } else { offset };
            let page = Page { offset, limit: root.limit };
            let root = tree(route, root, lookups.of_next_request()?, with_prefetch_scores)?;
            Ok(QueryPlan { root, page, fields: ResultFields { with_payload, with_vectors } })
        };
        let plans: Result<Vec<QueryPlan>, Error> = requests.into_iter().map(plan).collect();
        self.admit_cost(route, &lookups, plans.iter().flatten().map(|plan| &plan.root))?;
        let mut plans = plans?;
        let cores = plans.iter_mut().flat_map(|plan| plan.root.cores()).collect();
        self.complete(route, cores, options).await?;
        Ok(plans)
    }

    /// The tree under `root`, of a request that is no part of a batch.
    pub async fn resolved(
        &self,
        route: &CollectionRoute,
        root: QueryLevel,
        options: ReadOptions,
    ) -> Result<Level, Error> {
        let mut lookups = self.look_up(route, &[&root], options).await?;
        let root = lookups.of_next_request().and_then(|examples| tree(route, root, examples, false));
        self.admit_cost(route, &lookups, root.iter())?;
        let mut root = root?;
        self.complete(route, root.cores(), options).await?;
        Ok(root)
    }

    /// Gives levels what they need to know of the whole collection, and then cuts their sparse vectors: IDF has a part in which
    /// dimensions are the largest.
    async fn complete(
        &self,
        route: &CollectionRoute,
        mut cores: Vec<&mut Core>,
        options: ReadOptions,
    ) -> Result<(), Error> {
        if cores.iter().any(|core| core.feedback.is_some()) {
            Box::pin(self.weigh_feedback(&mut cores, options)).await?;
        }
        self.count_corpora(route, &mut cores, options).await?;
        for core in cores {
            if let Some(count) = core.options.max_sparse_dims {
                for_each_sparse(&mut core.ranking, &mut |vector| vector.keep_largest(count));
            }
        }
        Ok(())
    }

    /// Takes what queries cost from the rate limits. `roots`: none if one of them could not be resolved. Then what was looked up
    /// counts all the same.
    fn admit_cost<'a>(
        &self,
        route: &CollectionRoute,
        lookups: &Lookups,
        roots: impl Iterator<Item = &'a Level>,
    ) -> Result<(), Error> {
        self.take_for_read(route, || lookups.own_count + roots.map(Level::cost).sum::<u64>())
    }
}

/// The tree under `root`, without what [`Engine::complete`] adds.
fn tree(
    route: &CollectionRoute,
    root: QueryLevel,
    Examples { vectors, excluded }: Examples,
    with_prefetch_scores: bool,
) -> Result<Level, Error> {
    // Points that are searched by are excluded at every level.
    let filter = (!excluded.is_empty()).then(|| Arc::new(Filter::default().excluding(excluded)));
    Resolving { route, found: vectors.into_iter(), feedback: None, with_prefetch_scores }.level(root, filter)
}

/// Whether the level compares vectors.
pub(super) fn is_of_vector(ranking: &Resolved) -> bool {
    matches!(ranking, Resolved::Nearest(_) | Resolved::Mmr { .. } | Resolved::Custom(_))
}

/// Resolves a tree of levels with the vectors that were looked up for it.
struct Resolving<'a, I> {
    route: &'a CollectionRoute,
    found: I,
    /// That of the ranking which was resolved last.
    feedback: Option<FeedbackScores>,
    with_prefetch_scores: bool,
}

impl<I: Iterator<Item = Vector>> Resolving<'_, I> {
    /// `above`: the merged filters of the levels above.
    fn level(&mut self, level: QueryLevel, above: Option<Arc<Filter>>) -> Result<Level, Error> {
        quiver_meter::poll()?;
        // Checked here, as missing points are reported first.
        if let Some(clash) = level.clash() {
            return Err(Error::InvalidLevel { clash });
        }
        let QueryLevel { prefetch, ranking, using, filter, options, score_threshold, limit, .. } = level;
        let filter = match (above, filter) {
            (Some(above), Some(own)) => Some(Arc::new(own.merged(Arc::unwrap_or_clone(above)))),
            (above, own) => above.or(own.map(Arc::new)),
        };
        let (ranking, feedback) = (self.ranking(ranking, &using)?, self.feedback.take());
        if let Resolved::Fusion(fusion) = &ranking
            && let Some(weights) = fusion.weights()
            && weights.len() != prefetch.len()
        {
            let (got, expected) = (weights.len(), prefetch.len());
            return Err(match fusion {
                Fusion::Rrf { .. } => Error::WrongWeightCount { got, expected },
                _ => Error::WrongDbsfWeightCount { got, expected },
            });
        }
        if options.idf.is_some() && is_of_vector(&ranking) && !has_idf(&self.route.collection.config, &using) {
            return Err(Error::IdfNotPossible { name: using });
        }
        let by_name = &self.route.collection.config.vectors.by_name;
        let metric = by_name.get(&using).map_or(Metric::Dot, |params| params.metric);
        // Without a quantization setting the codes are internal, and hits are always rescored.
        let is_quantized =
            by_name.get(&using).is_some_and(|params| self.route.collection.config.quantization_of(params).is_some());
        let options = SearchOptions { rescores: options.rescores.filter(|_| is_quantized), ..options };
        let core = Core { feedback, ranking, using, metric, filter: filter.clone(), options, score_threshold, limit };
        let prefetches: Result<Vec<Level>, Error> =
            prefetch.into_iter().map(|level| self.level(level, filter.clone())).collect();
        Ok(Level { prefetches: prefetches?, core: Arc::new(core), with_prefetch_scores: self.with_prefetch_scores })
    }

    fn ranking(&mut self, ranking: Ranking, using: &str) -> Result<Resolved, Error> {
        Ok(match ranking {
            Ranking::ById => Resolved::ById,
            Ranking::OrderBy(order) => {
                self.route.check_indexed(&order.key, |key| Error::NoRangeIndex { key })?;
                Resolved::OrderBy(order)
            }
            Ranking::Fusion(fusion) => Resolved::Fusion(fusion),
            Ranking::Sample => Resolved::Sample,
            Ranking::Formula(formula) => Resolved::Formula(Arc::new(formula)),
            Ranking::Rerank(rerank) => Resolved::Rerank(rerank),
            Ranking::Nearest(target) => Resolved::Nearest(self.checked(target, using)?),
            Ranking::Mmr { target, mmr } => Resolved::Mmr { query: self.checked(target, using)?, mmr },
            Ranking::Recommend { positive, negative, strategy: RecommendStrategy::AverageVector } => {
                // Only the average is normalised.
                let positive = self.shaped_all(positive, using)?;
                let negative = self.shaped_all(negative, using)?;
                let mut average = average(&positive, &negative).ok_or(Error::SparseMismatch)?;
                check_vector(&self.route.collection.config, using, &mut average)?;
                Resolved::Nearest(average)
            }
            Ranking::Recommend { positive, negative, strategy } => {
                let positive = self.checked_all(positive, using)?;
                let negative = self.checked_all(negative, using)?;
                Resolved::Custom(match strategy {
                    RecommendStrategy::SumScores => Scoring::SumScores { positive, negative },
                    _ => Scoring::BestScore { positive, negative },
                })
            }
            Ranking::Discover { target, context } => {
                let target = self.checked(target, using)?;
                Resolved::Custom(Scoring::Discover { target, pairs: self.pairs(context, using)? })
            }
            Ranking::Context(context) => Resolved::Custom(Scoring::Context { pairs: self.pairs(context, using)? }),
            Ranking::RelevanceFeedback(feedback) => {
                let target = self.checked(feedback.target, using)?;
                let (mut examples, mut scores) = (Vec::new(), Vec::new());
                for (example, score) in feedback.feedback {
                    examples.push(self.checked(example, using)?);
                    scores.push(score);
                }
                self.feedback = Some(FeedbackScores { scores, b: feedback.b, c: feedback.c });
                Resolved::Custom(Scoring::Feedback { target, examples, a: feedback.a, pairs: Vec::new() })
            }
            Ranking::Text { query, k, b, is_fuzzy } => {
                let key = using.parse().map_err(|_| Error::TextFieldNeeded)?;
                self.route.check_indexed(&key, |key| Error::NoScoringIndex { key })?;
                Resolved::Text { key, query, is_fuzzy, corrections: Vec::new(), stats: TextStats::default(), k, b }
            }
        })
    }

    /// The vector of `target` as given or stored.
    fn raw(&mut self, target: Target) -> Result<Vector, Error> {
        match target {
            Target::Vector(vector) => Ok(vector),
            Target::Point(id) => self.found.next().ok_or(Error::PointNotFound { id }),
        }
    }

    /// The vectors of `targets`, checked and not normalised.
    fn shaped_all(&mut self, targets: Vec<Target>, using: &str) -> Result<Vec<Vector>, Error> {
        let config = &self.route.collection.config;
        let shaped = |target| {
            let mut vector = self.raw(target)?;
            check_shape(config, using, &mut vector)?;
            Ok(vector)
        };
        targets.into_iter().map(shaped).collect()
    }

    /// The vector of `target`, checked against the collection and normalised for cosine.
    fn checked(&mut self, target: Target, using: &str) -> Result<Vector, Error> {
        let mut vector = self.raw(target)?;
        check_vector(&self.route.collection.config, using, &mut vector)?;
        Ok(vector)
    }

    fn checked_all(&mut self, targets: Vec<Target>, using: &str) -> Result<Vec<Vector>, Error> {
        targets.into_iter().map(|target| self.checked(target, using)).collect()
    }

    fn pairs(&mut self, context: Vec<ContextPair>, using: &str) -> Result<Vec<(Vector, Vector)>, Error> {
        let pair =
            |ContextPair { positive, negative }| Ok((self.checked(positive, using)?, self.checked(negative, using)?));
        context.into_iter().map(pair).collect()
    }
}

/// The mean of the positive examples, or twice that minus the mean of the negative ones if there are any. `None`: the vectors
/// are not of one kind and dimension, or there is no positive one.
fn average(positive: &[Vector], negative: &[Vector]) -> Option<Vector> {
    match positive.first()? {
        Vector::Pending(_) => None,
        Vector::Dense(_) => {
            let positive = dense_mean(positive)?;
            if negative.is_empty() {
                return Some(Vector::Dense(positive));
            }
            let negative = dense_mean(negative)?;
            let is_same = positive.len() == negative.len();
            is_same.then(|| Vector::Dense(positive.iter().zip(&negative).map(|(p, n)| p + p - n).collect()))
        }
        Vector::Sparse(_) => {
            let positive = sparse_mean(positive)?;
            if negative.is_empty() {
                return SparseVector::new(positive.into_iter().collect()).map(Vector::Sparse);
            }
            let negative = sparse_mean(negative)?;
            let indices: BTreeSet<u32> = positive.keys().chain(negative.keys()).copied().collect();
            let of = |mean: &HashMap<u32, f32>, index: u32| mean.get(&index).copied().unwrap_or(0.0);
            let mirrored = indices.into_iter().map(|index| {
                let positive = of(&positive, index);
                (index, positive + positive - of(&negative, index))
            });
            SparseVector::new(mirrored.collect()).map(Vector::Sparse)
        }
        Vector::Multi(first) => {
            let mut rows = Vec::new();
            for (vectors, sign) in [(positive, 1.0), (negative, -1.0)] {
                for vector in vectors {
                    let Vector::Multi(vector) = vector else { return None };
                    if vector.dim() != first.dim() {
                        return None;
                    }
                    rows.extend(vector.values().iter().map(|value| sign * value));
                }
            }
            MultiVector::new(first.dim(), rows).map(Vector::Multi)
        }
    }
}

fn dense_mean(vectors: &[Vector]) -> Option<Vec<f32>> {
    let mut sum: Vec<f32> = vec![0.0; vectors.first()?.as_dense()?.len()];
    for vector in vectors {
        let values = vector.as_dense()?;
        if values.len() != sum.len() {
            return None;
        }
        for (total, value) in sum.iter_mut().zip(values) {
            *total += value;
        }
    }
    let count = vectors.len() as f32;
    sum.iter_mut().for_each(|total| *total /= count);
    Some(sum)
}

fn sparse_mean(vectors: &[Vector]) -> Option<HashMap<u32, f32>> {
    let mut sum: HashMap<u32, f32> = HashMap::new();
    for vector in vectors {
        let Vector::Sparse(vector) = vector else { return None };
        for (index, value) in vector.iter() {
            *sum.entry(index).or_default() += value;
        }
    }
    let count = vectors.len() as f32;
    sum.values_mut().for_each(|total| *total /= count);
    Some(sum)
}
