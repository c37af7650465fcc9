//! Turns the scores of relevance feedback into weights of its examples (docs/protocol.md, "Relevance feedback").

use quiver_core::index::{Stop, Stopped};
use quiver_shard::Scoring;

use super::resolve::{Core, Resolved};
use crate::error_conversions::from_read;
use crate::{Engine, Error, ReadOptions};

const WHAT: &str = "search";

/// The scores of the examples, and the parameters of the formula.
#[derive(Clone)]
pub(super) struct FeedbackScores {
    pub(super) scores: Vec<f32>,
    pub(super) b: f32,
    pub(super) c: f32,
}

impl FeedbackScores {
    /// Returns pairs of examples by their positions, each with the weight of the difference between their similarities. The formula has a term
    /// for every two examples. Their sum is the same if each example is paired only with the first one, and gets the weights of all its own pairs.
    fn pairs(&self, stop: &Stop) -> Result<Vec<(usize, usize, f32)>, Stopped> {
        let mut weights = vec![0.0; self.scores.len()];
        for (i, score) in self.scores.iter().enumerate() {
            stop.poll()?;
            let differences = self.scores[..i].iter().map(|other| score - other);
            for (j, difference) in differences.enumerate().filter(|(_, difference)| *difference != 0.0) {
                let weight = f64::from(difference.abs().powf(self.b) * self.c * difference.signum());
                weights[i] += weight;
                weights[j] -= weight;
            }
        }
        let pairs = weights.into_iter().enumerate().skip(1).filter(|(_, weight)| *weight != 0.0);
        Ok(pairs.map(|(i, weight)| (i, 0, weight as f32)).collect())
    }
}

impl Engine {
    /// Gives the levels with feedback their pairs. That takes quadratic time, so it runs in the search pool, where a timeout can stop it.
    pub(super) async fn weigh_feedback(&self, cores: &mut [&mut Core], options: ReadOptions) -> Result<(), Error> {
        let all: Vec<Option<FeedbackScores>> = cores.iter_mut().map(|core| core.feedback.take()).collect();
        let weigh = move |stop: &Stop| {
            let pairs = all.iter().map(|feedback| feedback.as_ref().map_or(Ok(Vec::new()), |one| one.pairs(stop)));
            pairs.collect::<Result<Vec<_>, _>>().map_err(|stopped| from_read(stopped.into(), WHAT))
        };
        for (core, weighed) in cores.iter_mut().zip(self.shared.pool.run(WHAT, options.deadline, weigh).await?) {
            if let Resolved::Custom(Scoring::Feedback { pairs, .. }) = &mut core.ranking {
                *pairs = weighed;
            }
        }
        Ok(())
    }
}
