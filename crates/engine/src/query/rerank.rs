//! Ranks what prefetches have found by a cross-encoder (docs/inference.md, "Reranking").

use std::sync::Arc;
use std::time::{Duration, Instant};

use quiver_core::index::Stop;
use quiver_inference::{self as models, Scores};
use quiver_model::inference::Rerank;
use quiver_model::{Filter, Path, PayloadSelector, VectorSelector};
use quiver_shard::ReadError;

use super::resolve::Level;
use super::result_fields::ResultFields;
use super::{fusion, texts};
use crate::explain::{Outline, Stage};
use crate::fan_out::{Fetch, FetchRead, FetchedPoints};
use crate::inference::wrong_input;
use crate::merge::ScoredHit;
use crate::route::CollectionRoute;
use crate::seen::TraceRecorder;
use crate::{Engine, Error, ReadOptions};

/// A small model takes about ten seconds of a core for so many passages.
const CANDIDATES_MAX: usize = 500;
/// A reranking leaves so much of the request's time for fetching the hits.
const RESERVE: Duration = Duration::from_millis(250);

impl Engine {
    /// The hits of all `lists` by the model's scores; or in their order before, if these do not come in time.
    pub(super) async fn run_rerank(
        &self,
        route: &CollectionRoute,
        (level, rerank): (&Level, &Rerank),
        lists: &[Vec<ScoredHit>],
        options: ReadOptions,
    ) -> Result<Vec<ScoredHit>, Error> {
        let hits = if let [only] = lists { only.clone() } else { fusion::fuse(&texts::FUSION, lists) };
        let count = hits.len();
        if count > CANDIDATES_MAX {
            let why = format!("at most {CANDIDATES_MAX} points are reranked, and the prefetches found {count}");
            return Err(wrong_input(why));
        }
        let read = PassagesRead { hits: hits.clone(), filter: level.passed()?, fields: rerank.fields.clone() };
        let (mut scored, passages): (Vec<ScoredHit>, Vec<String>) =
            self.gather_one(route, read, options).await?.into_iter().unzip();
        let trace = &route.context.trace;
        if scored.is_empty() && count > 0 {
            trace.note_warning(format!("no point that was to be reranked has a text in `{}`", listed(&rerank.fields)));
        }
        let Some(scores) = self.scores_in_time(trace, rerank, &passages, options).await? else {
            metrics::counter!("quiver_rerank_timeouts_total").increment(1);
            trace.note_warning(
                "the reranker did not respond in time: the original order and scores are returned".to_owned(),
            );
            return Ok(hits);
        };
        // A logit is a logarithm of odds, so this treats the earlier rank as a prior that falls by a power law.
        for (rank, (hit, logit)) in (1_u16..).zip(scored.iter_mut().zip(scores)) {
            (hit.score, hit.order_value) = (logit - rerank.rank_weight * f32::from(rank).ln(), None);
        }
        scored.retain(|hit| level.core.score_threshold.is_none_or(|least| hit.score >= least));
        scored.sort_by(|a, b| b.score.total_cmp(&a.score));
        Ok(scored)
    }

    async fn scores_in_time(
        &self,
        trace: &TraceRecorder,
        Rerank { query, model, fields, timeout, .. }: &Rerank,
        passages: &[String],
        options: ReadOptions,
    ) -> Result<Option<Vec<f32>>, Error> {
        let _stage = trace.begin_stage(|| {
            let outline = Outline { using: listed(fields), limit: Some(passages.len()), ..Outline::default() };
            Stage { what: "reranking", outline, ..Stage::default() }
        });
        let left = options.deadline.map(|end| end.saturating_duration_since(Instant::now()).saturating_sub(RESERVE));
        let passages: Vec<&str> = passages.iter().map(String::as_str).collect();
        let scoring = self.shared.models.rerank(model, query, &passages);
        match tokio::time::timeout(left.map_or(*timeout, |left| left.min(*timeout)), scoring).await {
            Ok(Ok(Scores { scores, tokens })) => {
                trace.note_tokens(model, tokens);
                Ok(Some(scores))
            }
            Ok(Err(models::Error::Overloaded)) | Err(_) => Ok(None),
            Ok(Err(error)) => Err(Error::Model(error)),
        }
    }
}

fn listed(fields: &[Path]) -> String {
    Vec::from_iter(fields.iter().map(Path::to_string)).join(", ")
}

/// Fetches the texts in some fields of hits. Those without any are left out.
struct PassagesRead {
    hits: Vec<ScoredHit>,
    /// What the hits have passed.
    filter: Option<Arc<Filter>>,
    fields: Vec<Path>,
}

impl FetchRead for PassagesRead {
    const WHAT: &'static str = "fetching passages";
    type Output = Vec<(ScoredHit, String)>;

    fn fetch(&self) -> Option<Fetch> {
        let with_payload = PayloadSelector::Include(self.fields.clone());
        ResultFields { with_payload, with_vectors: VectorSelector::None }.fetch(&self.hits, self.filter.as_ref())
    }

    fn finish(&self, found: FetchedPoints, stop: &Stop) -> Result<Self::Output, ReadError> {
        let with_passage = |hit: &ScoredHit| {
            let payload = found.at(hit.place, &hit.id)?.payload.as_ref()?.parsed();
            let mut parts = Vec::from_iter(self.fields.iter().flat_map(|field| field.strings(&payload.0)));
            // A title is often the heading, too.
            parts.dedup_by(|part, before| self.fields.len() > 1 && part == before);
            (!parts.is_empty()).then(|| (hit.clone(), parts.join("\n")))
        };
        let mut passages = Vec::new();
        for hit in &self.hits {
            stop.poll()?;
            passages.extend(with_passage(hit));
        }
        Ok(passages)
    }
}
