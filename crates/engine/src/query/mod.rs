//! Queries (docs/protocol.md, "Queries" and the following sections). A batch goes this way:
//!
//! 1. `texts`: models compute the vectors of texts. `lookups`: the vectors of the points that are searched by are read.
//! 2. `resolve`: with them, each request becomes a tree of levels, every level with all filters that apply to it. `corpus` gets what
//!    IDF weights and text queries need to know of the whole collection.
//! 3. `run`: the tree is answered from its leaves up. A level without prefetches is one read of all shards (`reads`). Others work on
//!    what their prefetches have found: `reads` ranks it again, `rescoring` by a formula (`formula`), `rerank` by a model, `fusion` and
//!    `mmr` without the shards. `prefetch_scores` tells for each hit what the prefetches made of it.
//! 4. `result_fields`: payload and vectors of the hits are fetched.
//!
//! `groups` and `matrix` take the same steps for their own requests. How a shard finds points is not known here.

mod corpus;
mod formula;
mod fusion;
pub mod groups;
mod lookups;
mod matrix;
mod mmr;
mod prefetch_scores;
pub mod reads;
mod rerank;
pub mod rescoring;
mod resolve;
pub mod result_fields;
mod run;
mod texts;

pub use corpus::{CorpusCounts, TextCounts};
pub use formula::FormulaError;
pub use formula::{Candidate, CompiledFormula, PrefetchScores, needs_payload};
pub use reads::{LevelRead, in_order};
pub use rescoring::FormulaRead;

use quiver_core::model::ScoredPoint;
use quiver_core::model::collection::ShardKeySelector;
use quiver_core::model::query::QueryRequest;

use crate::merge::Page;
use crate::route::CollectionRoute;
use crate::{Engine, Error, ReadOptions, Scope};
use resolve::Level;
use result_fields::ResultFields;
use run::{PARTS_AT_ONCE_MAX, run_parts};
use texts::pending_vectors;

/// The hits of one query of a batch, or the error that it has caused.
type Outcome = Result<Vec<ScoredPoint>, Error>;

/// A resolved request.
struct QueryPlan {
    root: Level,
    page: Page,
    fields: ResultFields,
}

impl Engine {
    /// The best points of one query.
    pub async fn query(
        &self,
        scope: impl Into<Scope>,
        request: QueryRequest,
        options: ReadOptions,
    ) -> Result<Vec<ScoredPoint>, Error> {
        let answers = self.query_batch(scope, vec![request], options).await?;
        Ok(answers.into_iter().flatten().collect())
    }

    /// Results in the order of `requests`; one invalid request fails the call.
    pub async fn query_batch(
        &self,
        scope: impl Into<Scope>,
        requests: Vec<QueryRequest>,
        options: ReadOptions,
    ) -> Result<Vec<Vec<ScoredPoint>>, Error> {
        let scope = &scope.into();
        // Boxed, as every caller has this large future inside its own.
        let answer = |route| Box::pin(self.query_once(route, scope, requests.clone(), options));
        self.read_points(&scope.collection, options, answer).await
    }

    /// As [`Engine::query_batch`], but an error that a query has caused is the result of that query, and the others are answered.
    pub(crate) async fn query_each(
        &self,
        scope: &Scope,
        requests: Vec<QueryRequest>,
        options: ReadOptions,
    ) -> Result<Vec<Outcome>, Error> {
        let answer = |route| Box::pin(self.query_each_once(route, scope, requests.clone(), options));
        self.read_points(&scope.collection, options, answer).await
    }

    /// Strict mode checks the batch as a whole. After that the queries share no step, because one of them could fail it.
    async fn query_each_once(
        &self,
        route: CollectionRoute,
        scope: &Scope,
        mut requests: Vec<QueryRequest>,
        options: ReadOptions,
    ) -> Result<Vec<Outcome>, Error> {
        let config = &route.collection.config;
        let interpret = |request: &mut QueryRequest| self.interpret_texts(config, &mut request.root, request.offset);
        let interpreted: Vec<Result<(), Error>> = requests.iter_mut().map(interpret).collect();
        self.admit_queries(&route, &requests, options)?;
        let (route, mut running) = (&route, Vec::with_capacity(requests.len()));
        for (place, (mut request, interpreted)) in requests.into_iter().zip(interpreted).enumerate() {
            running.push(async move {
                let answer = async {
                    interpreted?;
                    self.infer_targets(route, pending_vectors([&mut request.root]), options).await?;
                    self.query_shards(route, scope.selector(place), vec![request], (scope.has_ids_once, 1), options)
                        .await
                };
                match Box::pin(answer).await {
                    Err(error) if !error.is_of_one_query() => Err(error),
                    answer => Ok(answer.map(|mut hits| hits.pop().unwrap_or_default())),
                }
            });
        }
        run_parts(running, PARTS_AT_ONCE_MAX).await
    }

    pub async fn query_once(
        &self,
        route: CollectionRoute,
        scope: &Scope,
        mut requests: Vec<QueryRequest>,
        options: ReadOptions,
    ) -> Result<Vec<Vec<ScoredPoint>>, Error> {
        for request in &mut requests {
            self.interpret_texts(&route.collection.config, &mut request.root, request.offset)?;
        }
        self.admit_queries(&route, &requests, options)?;
        let pending = pending_vectors(requests.iter_mut().map(|request| &mut request.root));
        self.infer_targets(&route, pending, options).await?;
        let mut requests: Vec<Option<QueryRequest>> = requests.into_iter().map(Some).collect();
        let mut answers: Vec<Vec<ScoredPoint>> = vec![Vec::new(); requests.len()];
        // Requests are grouped by their shard keys, as these decide which shards are read. Usually there is one group.
        for groups in scope.by_selector(requests.len()).chunks(PARTS_AT_ONCE_MAX) {
            let at_once = PARTS_AT_ONCE_MAX / groups.len();
            let mut running = Vec::with_capacity(groups.len());
            for (selector, places) in groups {
                let group = places.iter().filter_map(|place| requests.get_mut(*place)?.take()).collect();
                running.push(self.query_shards(&route, *selector, group, (scope.has_ids_once, at_once), options));
            }
            let found = run_parts(running, PARTS_AT_ONCE_MAX).await?;
            let places = groups.iter().flat_map(|(_, places)| places);
            for (place, found) in places.zip(found.into_iter().flatten()) {
                if let Some(answer) = answers.get_mut(*place) {
                    *answer = found;
                }
            }
        }
        Ok(answers)
    }

    /// Answers requests for the shards of the same keys. Those with prefetches run `at_once` at a time.
    async fn query_shards(
        &self,
        route: &CollectionRoute,
        selector: Option<&ShardKeySelector>,
        requests: Vec<QueryRequest>,
        (has_ids_once, at_once): (bool, usize),
        options: ReadOptions,
    ) -> Result<Vec<Vec<ScoredPoint>>, Error> {
        let route = self.barrier(route.read_by(selector)?, options).await?;
        let plans = self.plans(&route, requests, options).await?;
        self.run_plans(&route, plans, (has_ids_once, at_once), options).await
    }
}
