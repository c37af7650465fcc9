//! What the texts of a query mean: vectors to be computed, a hybrid search, or a reranking (docs/inference.md).

use std::time::Duration;

use quiver_inference::{Kind, Purpose};
use quiver_model::inference::{Inference, Input, Rerank};
use quiver_model::query::{Fusion, QueryLevel, Ranking, Target};
use quiver_model::text_options::Names;
use quiver_model::{CollectionConfig, Vector};
use serde::Deserialize;

use crate::inference::{Pending, wrong_input};
use crate::route::CollectionRoute;
use crate::vector_models::{collection_options, model_of, successor};
use crate::{Engine, Error, ReadOptions};

/// What a hybrid search takes of each vector, unless more hits are wanted; and how it fuses them. docs/eval.md, "Relevance of the default settings",
/// has the choices.
const CANDIDATES_MIN: usize = 50;
pub(super) const FUSION: Fusion = Fusion::Rrf { k: 10, weights: None };
/// How much the order before a reranking counts by default. The same page has the measurements.
const RANK_WEIGHT: f32 = 3.0;
const RERANKED_FIELDS_MAX: usize = 16;

/// `options` of a text for a reranker.
#[derive(Deserialize)]
#[serde(deny_unknown_fields, default)]
struct RerankOptions {
    field: Option<Names>,
    rank_weight: Option<f32>,
    timeout_ms: u32,
}

impl Default for RerankOptions {
    fn default() -> RerankOptions {
        RerankOptions { field: None, rank_weight: None, timeout_ms: 2_000 }
    }
}

impl Engine {
    /// Rewrites the levels whose text stands for more than one vector. `offset`: hits that are skipped.
    pub(super) fn interpret_texts(
        &self,
        config: &CollectionConfig,
        level: &mut QueryLevel,
        offset: usize,
    ) -> Result<(), Error> {
        level.prefetch.iter_mut().try_for_each(|prefetch| self.interpret_texts(config, prefetch, 0))?;
        let is_plain_text = match &level.ranking {
            Ranking::Nearest(Target::Vector(Vector::Pending(inference))) => inference.is_bare(),
            other => matches!(other, Ranking::Text { .. }),
        };
        if is_plain_text
            && !level.using.is_empty()
            && let Some(successor) = successor(config, &level.using)
        {
            successor.clone_into(&mut level.using);
        }
        let has_model = |using: &str| match using {
            "" => !self.vectors_of_texts(config).is_empty(),
            name => model_of(config, name).is_some(),
        };
        if let Ranking::Text { query, is_fuzzy, .. } = &level.ranking
            && has_model(&level.using)
        {
            let mut text = Inference::bare(query.clone());
            text.options.extend(is_fuzzy.then(|| ("fuzzy".to_owned(), true.into())));
            level.ranking = Ranking::Nearest(Target::Vector(Vector::Pending(Box::new(text))));
        }
        let Ranking::Nearest(Target::Vector(Vector::Pending(inference))) = &level.ranking else { return Ok(()) };
        if self.shared.models.kind(&inference.model) == Ok(Kind::Reranker) {
            level.ranking = Ranking::Rerank(rerank(config, inference, &level.prefetch)?);
        } else if inference.is_bare() && level.using.is_empty() {
            search_all(level, self.vectors_of_texts(config), offset);
        }
        Ok(())
    }

    /// Computes the vectors to search by, except those of BM25.
    pub(super) async fn infer_targets(
        &self,
        route: &CollectionRoute,
        pending: Vec<Pending<'_>>,
        options: ReadOptions,
    ) -> Result<(), Error> {
        if pending.is_empty() {
            return Ok(());
        }
        if route.context.is_dry_run() {
            for (name, vector) in pending {
                self.check_model(&route.collection.config, name, vector)?;
                *vector = route.placeholder(name)?;
            }
            return Ok(());
        }
        // Boxed: most queries have no use for this large future.
        Box::pin(self.infer(&route.context.trace, route.collections(), pending, Purpose::Search, options.deadline))
            .await
            .map(drop)
    }
}

/// The vectors that the levels have texts or images for.
pub(super) fn pending_vectors<'a>(roots: impl IntoIterator<Item = &'a mut QueryLevel>) -> Vec<Pending<'a>> {
    let mut pending = Vec::new();
    roots.into_iter().for_each(|root| collect_pending(root, &mut pending));
    pending
}

fn collect_pending<'a>(level: &'a mut QueryLevel, pending: &mut Vec<Pending<'a>>) {
    let using = level.using.as_str();
    level.ranking.visit_targets(|target| {
        if let Target::Vector(vector @ Vector::Pending(_)) = target {
            pending.push((using, vector));
        }
    });
    level.prefetch.iter_mut().for_each(|prefetch| collect_pending(prefetch, pending));
}

/// Lets a level search these vectors, and fuse what they find.
fn search_all(level: &mut QueryLevel, mut vectors: Vec<String>, offset: usize) {
    if vectors.len() < 2 {
        level.using = vectors.pop().unwrap_or_default();
        return;
    }
    let limit = level.limit.saturating_add(offset).max(CANDIDATES_MIN);
    // The filter is merged into them later.
    let search = |using| QueryLevel { using, limit, filter: None, score_threshold: None, ..level.clone() };
    level.prefetch = vectors.into_iter().map(search).collect();
    level.ranking = Ranking::Fusion(FUSION);
}

fn rerank(config: &CollectionConfig, inference: &Inference, prefetches: &[QueryLevel]) -> Result<Rerank, Error> {
    let Inference { input, model, options } = inference;
    let (Input::Text(query), false) = (input, prefetches.is_empty()) else {
        return Err(wrong_input(format!("the model `{model}` needs a text, and a `prefetch` whose hits it reranks")));
    };
    let invalid = |why: &dyn std::fmt::Display| wrong_input(format!("the options of a reranker are invalid: {why}"));
    let RerankOptions { field, rank_weight, timeout_ms } =
        RerankOptions::deserialize(options).map_err(|error| invalid(&error))?;
    // `quiver import` sets options and embeds these fields. Programs may rely on the scores in collections without options.
    let (embedded, weight): (&[&str], f32) = match collection_options(config) {
        Some(_) => (&["title", "heading", "text"], RANK_WEIGHT),
        None => (&["text"], 0.0),
    };
    let names = field.map_or_else(|| embedded.iter().map(|name| (*name).to_owned()).collect(), Names::into_vec);
    if !(1..=RERANKED_FIELDS_MAX).contains(&names.len()) {
        return Err(invalid(&format_args!("`field` must have 1 to {RERANKED_FIELDS_MAX} names")));
    }
    let fields = names.iter().map(|name| name.parse().map_err(|error| invalid(&error))).collect::<Result<_, _>>()?;
    let rank_weight = rank_weight.unwrap_or(weight);
    if !(0.0..=100.0).contains(&rank_weight) {
        return Err(invalid(&"`rank_weight` must be from 0 to 100"));
    }
    Ok(Rerank {
        query: query.clone(),
        model: model.clone(),
        fields,
        rank_weight,
        timeout: Duration::from_millis(timeout_ms.into()),
    })
}
