//! Scores what prefetches have found by a formula (docs/protocol.md, "Formulas"), on the shards that hold the points.

use std::borrow::Cow;
use std::collections::HashMap;
use std::sync::Arc;

use quiver_control::ReadKind;
use quiver_core::index::Stop;
use quiver_model::formula::{Expression, Formula};
use quiver_model::{Condition, Filter, PointId, PointVersion};
use quiver_shard::{ReadError, Shard};
use serde::{Deserialize, Serialize};

use super::formula::{Candidate, CompiledFormula, FormulaError, PrefetchScores, payload_keys};
use crate::fan_out::{FanOutRead, FetchedPoints, MergeContext, Merged, PartOf, ShardRead};
use crate::filter_memory::like_conditions;
use crate::merge::ScoredHit;
use crate::{Error, Tenant};

type Candidates = HashMap<PointId, PrefetchScores>;

/// Scores the results of the prefetches in this shard by a formula.
#[derive(Serialize, Deserialize)]
pub struct FormulaRead {
    formula: Arc<Formula>,
    candidates: Arc<Candidates>,
}

/// A candidate with its new score.
#[derive(Serialize, Deserialize)]
pub struct Rescored {
    id: PointId,
    version: PointVersion,
    score: f32,
}

impl ShardRead for FormulaRead {
    const WHAT: &'static str = "rescoring by a formula";
    const KIND: ReadKind = ReadKind::Formula;
    type Part = Result<Vec<Rescored>, FormulaError>;

    fn conditions(&self) -> Option<Cow<'_, Filter>> {
        Some(Cow::Owned(like_conditions(self.formula.expression.conditions())))
    }

    fn part(&self, shard: &Shard, stop: &Stop) -> Result<Self::Part, ReadError> {
        if self.candidates.is_empty() {
            return Ok(Ok(Vec::new()));
        }
        let mut ids: Vec<PointId> = self.candidates.keys().cloned().collect();
        ids.sort_unstable();
        let mut hits = Vec::with_capacity(ids.len());
        let mut failure = None;
        let expression = &self.formula.expression;
        let needed = (&expression.conditions()[..], Some(payload_keys(expression)));
        let formula = CompiledFormula::new(&self.formula);
        shard.inspect_keys(&ids, needed, stop, &mut |point| {
            let Some(scores) = self.candidates.get(&point.id) else { return true };
            match formula.evaluate(&Candidate { scores, payload: point.payload, holds: point.holds }) {
                Ok(score) => hits.push(Rescored { id: point.id.clone(), version: point.version, score }),
                Err(error) => failure = Some(error),
            }
            failure.is_none()
        })?;
        Ok(failure.map_or(Ok(hits), Err))
    }
}

/// Scores the results of a level's prefetches by a formula, each in the shard that found it, as
/// [`AmongRead`](super::reads::AmongRead).
pub struct RescoringRead {
    formula: Arc<Formula>,
    /// In the order of the shards.
    candidates: Vec<Arc<Candidates>>,
}

impl RescoringRead {
    /// `lists`: the results of the prefetches.
    pub fn new(formula: &Arc<Formula>, lists: &[Vec<ScoredHit>], shard_count: usize) -> RescoringRead {
        let mut candidates = vec![Candidates::new(); shard_count];
        for (number, list) in lists.iter().enumerate() {
            for hit in list {
                if let Some(of_shard) = candidates.get_mut(hit.place) {
                    of_shard.entry(hit.id.clone()).or_default().add(number, hit.score);
                }
            }
        }
        let candidates = candidates.into_iter().map(Arc::new).collect();
        RescoringRead { formula: Arc::clone(formula), candidates }
    }
}

impl FanOutRead for RescoringRead {
    const WHAT: &'static str = "rescoring by a formula";
    type PerShard = FormulaRead;
    type Merged = Result<Vec<ScoredHit>, FormulaError>;
    type Output = Result<Vec<ScoredHit>, FormulaError>;

    /// Since the candidates were found, an id may have become another's. Such a point gets 0, whatever it has.
    fn of_tenant(self, tenant: &Tenant) -> Result<Self, Error> {
        let is_own = Expression::Condition(Box::new(Condition::Filter(Box::new(tenant.within(None)))));
        quiver_meter::check_room_for_copy()?;
        let Formula { expression, defaults } = Arc::unwrap_or_clone(self.formula);
        // A product stops at the first 0.
        let expression = Expression::Mult(vec![is_own, expression]);
        Ok(RescoringRead { formula: Arc::new(Formula { expression, defaults }), ..self })
    }

    fn per_shard(read: &Arc<Self>, _count: usize) -> Vec<Arc<FormulaRead>> {
        let of_shard = |candidates: &Arc<Candidates>| {
            Arc::new(FormulaRead { formula: Arc::clone(&read.formula), candidates: Arc::clone(candidates) })
        };
        read.candidates.iter().map(of_shard).collect()
    }

    fn merge(&self, parts: Vec<PartOf<Self>>, context: &MergeContext) -> Result<Merged<Self::Merged>, Error> {
        let parts: Vec<Vec<Rescored>> = match parts.into_iter().collect::<Result<_, FormulaError>>() {
            Ok(parts) => parts,
            Err(error) => return Ok(Merged::new(Err(error))),
        };
        let hit = |place: usize, Rescored { id, version, score }| ScoredHit {
            score,
            version,
            ..ScoredHit::at(place, id, context.origins)
        };
        let of_shard = |(place, hits): (usize, Vec<Rescored>)| hits.into_iter().map(move |one| hit(place, one));
        let mut hits: Vec<ScoredHit> = parts.into_iter().enumerate().flat_map(of_shard).collect();
        hits.sort_by(|a, b| b.score.total_cmp(&a.score).then(b.id.cmp(&a.id)));
        // As in `ranked`.
        hits.dedup_by(|a, b| (a.point(), a.score) == (b.point(), b.score));
        Ok(Merged::new(Ok(hits)))
    }

    fn finish(&self, hits: Self::Merged, _found: FetchedPoints, _stop: &Stop) -> Result<Self::Output, ReadError> {
        Ok(hits)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shards_have_the_formula_in_common_and_the_scores_of_their_own_points() {
        let hit = |id, place, score| ScoredHit { place, score, ..ScoredHit::by_id(PointId::Num(id)) };
        let lists = [vec![hit(1, 0, 2.0)], vec![hit(2, 1, 3.0), hit(1, 0, 4.0)]];
        let formula = Formula { expression: Expression::Constant(1.0), defaults: Vec::new() };
        let reads = RescoringRead::per_shard(&Arc::new(RescoringRead::new(&Arc::new(formula), &lists, 2)), 2);
        assert!(Arc::ptr_eq(&reads[0].formula, &reads[1].formula));
        let scores =
            |place: usize, id: u64| -> Vec<Option<f32>> { reads[place].candidates[&PointId::Num(id)].clone().into() };
        assert_eq!((scores(0, 1), scores(1, 2)), (vec![Some(2.0), Some(4.0)], vec![None, Some(3.0)]));
    }
}
