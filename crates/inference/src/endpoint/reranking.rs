//! The formats of rerankers.

use futures::future::try_join_all;
use serde::Deserialize;
use serde_json::json;

use super::{Endpoint, TEXTS_PER_CALL_MAX, Usage};
use crate::{Error, Purpose, RerankApi, Scores};

/// Probabilities are kept this far from 0 and 1, where their logits would be infinite.
const PROBABILITY_MARGIN: f64 = 1e-9;

#[derive(Deserialize)]
struct Answer {
    #[serde(alias = "data")]
    results: Vec<Ranked>,
    usage: Option<Usage>,
}

#[derive(Deserialize)]
struct Ranked {
    index: usize,
    #[serde(alias = "relevance_score")]
    score: f64,
}

impl Endpoint {
    pub(crate) async fn rerank(&self, query: &str, passages: &[&str]) -> Result<Scores, Error> {
        if self.rerank_api == Some(RerankApi::Tei) {
            let call = |texts| async move {
                let body = json!({"query": query, "texts": texts, "raw_scores": true, "truncate": true});
                self.in_order(self.call_patiently(Purpose::Search, body, "scores").await?, texts)
            };
            let parts = try_join_all(passages.chunks(TEXTS_PER_CALL_MAX).map(call).collect::<Vec<_>>()).await?;
            return Ok(Scores { scores: parts.into_iter().flatten().map(|score| score as f32).collect(), tokens: 0 });
        }
        if passages.is_empty() {
            return Ok(Scores { scores: Vec::new(), tokens: 0 });
        }
        let body = json!({"model": self.names.1, "query": query, "documents": passages});
        let Answer { results, usage } = self.call_patiently(Purpose::Search, body, "scores").await?;
        let tokens = usage.and_then(|usage| usage.total_tokens).unwrap_or(0);
        Ok(Scores { scores: logits(&self.in_order(results, passages)?), tokens })
    }

    fn in_order(&self, mut results: Vec<Ranked>, passages: &[&str]) -> Result<Vec<f64>, Error> {
        results.sort_by_key(|result| result.index);
        if !results.iter().map(|result| result.index).eq(0..passages.len()) {
            return Err(self.error(format!("does not answer one score for each of {} passages", passages.len())));
        }
        Ok(results.into_iter().map(|result| result.score).collect())
    }
}

/// Providers return probabilities. llama.cpp returns logits in the same field, which shows when one is outside their range.
fn logits(scores: &[f64]) -> Vec<f32> {
    let are_probabilities = scores.iter().all(|score| (0.0..=1.0).contains(score));
    let logit = |score: &f64| {
        let probability = score.clamp(PROBABILITY_MARGIN, 1.0 - PROBABILITY_MARGIN);
        if are_probabilities { (probability / (1.0 - probability)).ln() } else { *score }
    };
    scores.iter().map(|score| logit(score) as f32).collect()
}
