//! Queries (docs/protocol.md, "Queries" and the following sections).
//!
//! A plain search runs through the three functions of this file from top to bottom. It continues in `Engine::gather`, and reaches
//! the shard through [`LevelRead`]. On the way, `resolve` validates it and `result_fields` attaches payloads and vectors to its hits.
//!
//! The other modules are branches for the queries that need them:
//!
//! - `texts` has models compute the vectors of texts, and `lookups` reads the vectors of points that a query names by ID.
//! - `words` computes the vectors of BM25 texts, `typos` corrects their spelling, and `highlights` finds their words in the hits.
//! - `corpus` collects the statistics for IDF weights and text queries.
//! - `estimates` chooses which vectors the shards of a search read from their disks.
//! - `batch` splits a batch whose queries cannot run together.
//! - `run` evaluates a tree of prefetches from its leaves up. A level ranks the results of its prefetches by a vector (`reads`), a
//!   formula (`rescoring`, `formula`) or a model (`rerank`), or combines them (`fusion`, `mmr`). `prefetch_scores` reports how each
//!   prefetch ranked a hit.
//!
//! `groups` and `matrix` take the same steps for their own requests. How a shard finds points is not known here.

mod batch;
mod corpus;
mod estimates;
mod feedback;
mod formula;
mod fusion;
pub mod groups;
mod highlights;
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
mod typos;
mod words;

pub use corpus::{CorpusCounts, TextCounts};
pub use formula::FormulaError;
pub use formula::{Candidate, CompiledFormula, PrefetchScores, payload_keys};
pub use reads::{LevelRead, in_order};
pub use rescoring::FormulaRead;
pub use resolve::Level;
pub use typos::SpellingsRead;

use std::sync::Arc;

use futures::future::BoxFuture;
use quiver_control::ShardRoute;
use quiver_model::ScoredPoint;
use quiver_model::collection::ShardKeySelector;
use quiver_model::query::QueryRequest;

use crate::cohorts::yield_to_others;
use crate::merge::Page;
use crate::retry::Accepts;
use crate::route::CollectionRoute;
use crate::{Engine, Error, ReadOptions, Scope};
use batch::PARTS_AT_ONCE_MAX;
use reads::PlainRead;
use result_fields::ResultFields;
use texts::pending_vectors;

/// The hits of a query, and the number of points that pass its filter if that was asked for.
pub type HitsAndTotal = (Vec<ScoredPoint>, Option<u64>);

/// A resolved request.
struct QueryPlan {
    root: Level,
    page: Page,
    fields: ResultFields,
}

impl Engine {
    /// Runs a batch of queries and returns their results in the same order. A single search is a batch of one.
    ///
    /// One invalid request fails the whole batch, unless [the scope says otherwise](Scope::with_errors_per_query). `with_totals` says
    /// for each request whether to count the points that pass its filter; missing entries mean no.
    ///
    /// The future is boxed so that it is compiled in this crate, and not again in every crate that calls it.
    pub fn query<'a>(
        &'a self,
        scope: &'a Scope,
        requests: &'a [QueryRequest],
        with_totals: &'a [bool],
        options: ReadOptions,
    ) -> BoxFuture<'a, Result<Vec<Result<HitsAndTotal, Error>>, Error>> {
        Box::pin(async move {
            // An attempt rewrites its copy of the requests for the collection that it finds, and moves the vectors and filters on to
            // the search threads. A retry may find another collection, so it needs the originals.
            let mut results: Vec<Result<HitsAndTotal, Error>> = if scope.has_errors_per_query {
                let attempt = |route| Box::pin(self.query_each_once(route, scope, requests.to_vec(), options));
                let found = self
                    .read_from(&scope.collection, Accepts::Several, scope.reach(requests.len()), options, attempt)
                    .await?;
                found.into_iter().map(|outcome| outcome.map(|hits| (hits, None))).collect()
            } else {
                let attempt = |route| Box::pin(self.query_once(route, scope, requests.to_vec(), options));
                let found = self
                    .read_from(&scope.collection, Accepts::Several, scope.reach(requests.len()), options, attempt)
                    .await?;
                found.into_iter().map(|hits| Ok((hits, None))).collect()
            };
            for (place, (request, with_total)) in requests.iter().zip(with_totals).enumerate() {
                if *with_total && let Some(Ok((_, total))) = results.get_mut(place) {
                    let filter = request.root.filter.clone();
                    *total = Some(Box::pin(self.count(scope.of_request(place), filter, options)).await?);
                }
            }
            Ok(results)
        })
    }

    /// Makes one attempt at a batch: checks it against strict mode, computes the vectors of its texts, and runs it.
    pub async fn query_once(
        &self,
        route: CollectionRoute,
        scope: &Scope,
        mut requests: Vec<QueryRequest>,
        options: ReadOptions,
    ) -> Result<Vec<Vec<ScoredPoint>>, Error> {
        for request in &mut requests {
            highlights::choose_text(request)?;
            self.interpret_texts(&route.collection.config, &mut request.root, request.offset)?;
        }
        self.admit_queries(&route, &requests, options)?;
        let pending = pending_vectors(requests.iter_mut().map(|request| &mut request.root));
        self.infer_targets(&route, pending, options).await?;
        if !scope.has_one_selector(requests.len()) {
            return Box::pin(self.query_by_shard_keys(&route, scope, requests, options)).await;
        }
        self.query_shards(route, scope.selector(0), requests, (scope, PARTS_AT_ONCE_MAX), options).await
    }

    /// Runs requests that have the same shard keys: waits for earlier writes, resolves the requests, and reads the shards.
    /// Requests with prefetches run `at_once` at a time.
    async fn query_shards(
        &self,
        route: CollectionRoute,
        selector: Option<&ShardKeySelector>,
        mut requests: Vec<QueryRequest>,
        (scope, at_once): (&Scope, usize),
        options: ReadOptions,
    ) -> Result<Vec<Vec<ScoredPoint>>, Error> {
        let mut route = self.lazy_barrier(route.read_by(selector)?, options).await?;
        let mut highlights = highlights::take(&route, &mut requests)?;
        for (place, request) in requests.iter_mut().enumerate() {
            let texts = words::filtered_texts(&mut request.root);
            if !texts.is_empty() {
                let corrections = Box::pin(self.weigh_words(&route, texts, options)).await?;
                highlights.entry(place).and_modify(|highlighting| highlighting.corrections = corrections);
            }
        }
        let plans = self.plans(&route, requests, options).await?;
        route.context.cost_class = plans.first().map_or(0, |plan| plan.root.cost_class());
        for (place, highlighting) in &mut highlights {
            highlighting.add_corrections_of(&plans[*place].root);
        }
        if highlights.is_empty() {
            route.context.payload_form = scope.payload_form;
        }
        let results = if plans.iter().all(|plan| plan.root.is_plain()) {
            let reads = plain_reads(&route, plans, scope.has_ids_once);
            let has_company =
                reads.len() == 1 && route.local().count() == route.shards.len() && self.shared.cohorts.join().await;
            let results = self.gather(&route, reads, options).await?;
            if has_company {
                yield_to_others().await;
            }
            results
        } else {
            Box::pin(self.run_trees(&route, plans, at_once, options)).await?
        };
        if highlights.is_empty() {
            Ok(results)
        } else {
            Box::pin(self.highlight(&route, highlights, results, options)).await
        }
    }
}

/// The reads of queries that have no prefetches.
fn plain_reads(route: &CollectionRoute, plans: Vec<QueryPlan>, has_ids_once: bool) -> Vec<PlainRead> {
    let has_ids_once = has_ids_once && route.collections().iter().any(|one| one.is_custom_sharded());
    // Several shards would send the payloads of many hits that the merge drops.
    let is_one_request = plans.len() == 1 && matches!(*route.shards, [ShardRoute::Remote(_)]);
    let reads = plans.into_iter().map(|QueryPlan { root, page, fields }| {
        let level = LevelRead::new(root.core, page.needed());
        let level = if is_one_request { level.fetching(&fields) } else { level };
        PlainRead { level: Arc::new(level), page, fields, has_ids_once }
    });
    reads.collect()
}
