//! Distances among a random sample of points (docs/protocol.md, "Distance matrix").

use std::sync::Arc;

use quiver_core::distance::{score_from_distance, sparse_dot};
use quiver_core::index::Stop;
use quiver_core::index::gpu::{Gpu, Near};
use quiver_model::query::{Matrix, MatrixRequest, SearchOptions};
use quiver_model::vector::normalize_rows;
use quiver_model::{Condition, Filter, Metric, PayloadSelector, PointId, Vector, VectorSelector};
use quiver_shard::{ReadError, similarity};

use super::corpus::{CorpusCounts, Frequencies, has_idf, weighted};
use super::reads::LevelRead;
use super::resolve::{Core, Resolved};
use super::result_fields::{ResultFields, ResultFieldsRead};
use super::run::is_unscaled;
use crate::error_conversions::from_read;
use crate::retry::Accepts;
use crate::route::CollectionRoute;
use crate::{Engine, Error, ReadOptions, Scope};

/// Names the computation of a matrix in errors.
const MATRIX: &str = "computing a distance matrix";

impl Engine {
    /// Distances among a random sample of the points that match and have the vector.
    pub async fn matrix(
        &self,
        scope: impl Into<Scope>,
        request: MatrixRequest,
        options: ReadOptions,
    ) -> Result<Matrix, Error> {
        let scope = &scope.into();
        self.read_from(&scope.collection, Accepts::One, scope.reach(1), options, |route| {
            self.matrix_once(route, scope, request.clone(), options)
        })
        .await
    }

    async fn matrix_once(
        &self,
        route: CollectionRoute,
        scope: &Scope,
        request: MatrixRequest,
        options: ReadOptions,
    ) -> Result<Matrix, Error> {
        let route = route.read_by(scope.selector(0))?;
        route.check_vector(&request.using)?;
        let MatrixRequest { sample, limit, filter, using } = request;
        // One search per sampled vector.
        self.admit_listing(&route, Some(limit.saturating_mul(sample)), filter.as_ref(), options, sample as u64)?;
        let route = self.barrier(route, options).await?;
        let has_vector = Filter { must: vec![Condition::HasVector(using.clone())], ..Filter::default() };
        let passed = filter.clone().map(Arc::new);
        let by_name = &route.collection.config.vectors.by_name;
        let metric = by_name.get(&using).map_or(Metric::Dot, |params| params.metric);
        let core = Core {
            ranking: Resolved::Sample,
            using: using.clone(),
            metric,
            filter: Some(Arc::new(filter.unwrap_or_default().merged(has_vector))),
            options: SearchOptions::default(),
            score_threshold: None,
            limit: sample,
            feedback: None,
        };
        let sampled = LevelRead::new(Arc::new(core), sample);
        let mut hits = self.gather_one(&route, sampled, options).await?;
        if hits.len() < 2 {
            return Ok(Matrix::default());
        }
        hits.sort_unstable_by_key(|hit| hit.id.clone());
        let is_unscaled = is_unscaled(&route, &using);
        let with_vectors = VectorSelector::Names(vec![using.clone()]);
        let fields = ResultFields { with_payload: PayloadSelector::None, with_vectors };
        let found = self.gather_one(&route, ResultFieldsRead { hits, filter: passed, fields }, options).await?;
        let mut points: Vec<(PointId, Vector)> =
            found.into_iter().filter_map(|point| Some((point.id, point.vectors?.remove(&using)?))).collect();
        if is_unscaled {
            points.iter_mut().for_each(|(_, vector)| normalize_rows(vector));
        }
        let weights = match has_idf(&route.collection.config, &using) {
            true => {
                let indices = |(_, vector): &(PointId, Vector)| match vector {
                    Vector::Sparse(sparse) => sparse.indices().to_vec(),
                    _ => Vec::new(),
                };
                let read = CorpusCounts::new(&using, points.iter().flat_map(indices).collect(), None);
                Some(self.gather_one(&route, read, options).await?)
            }
            false => None,
        };
        let gpu = self.control.gpu_device().cloned();
        let job = move |stop: &Stop| {
            let near = near_each_other(gpu.as_deref(), &points, metric, limit, stop);
            near.and_then(|near| compared(&points, metric, (weights.as_ref(), &near), limit, stop))
                .map_err(|error| from_read(error, MATRIX))
        };
        self.shared.pool.run_one(&route.admission(), MATRIX, options.deadline, job).await
    }
}

/// The similarity of two vectors; `None` if a search for one would not find the other: sparse vectors without a common index.
fn found_similarity(metric: Metric, a: &Vector, b: &Vector) -> Option<f32> {
    match (a, b) {
        (Vector::Sparse(a), Vector::Sparse(b)) => sparse_dot(a, b),
        _ => similarity(metric, a, b),
    }
}

/// For each point those that a GPU finds near; none if it does not answer, or there is none.
fn near_each_other(
    gpu: Option<&Gpu>,
    points: &[(PointId, Vector)],
    metric: Metric,
    limit: usize,
    stop: &Stop,
) -> Result<Vec<Near>, ReadError> {
    let vectors: Option<Vec<&[f32]>> = points.iter().map(|(_, vector)| vector.as_dense()).collect();
    match gpu.zip(vectors) {
        Some((gpu, vectors)) => Ok(gpu.near_each_other(metric, &vectors, limit, stop)?.unwrap_or_default()),
        None => Ok(Vec::new()),
    }
}

/// Finds the `limit` nearest others of each point, if possible among those that are known to be `near`. With `weights`, the
/// vector that is searched by is weighted by IDF, as in any search.
fn compared(
    points: &[(PointId, Vector)],
    metric: Metric,
    (weights, near): (Option<&Frequencies>, &[Near]),
    limit: usize,
    stop: &Stop,
) -> Result<Matrix, ReadError> {
    let (mut rows, mut cells) = (Vec::with_capacity(points.len()), Vec::new());
    for (row, (_, a)) in points.iter().enumerate() {
        stop.poll()?;
        let searched_by = match (a, weights) {
            (Vector::Sparse(sparse), Some(weights)) => &Vector::Sparse(weighted(sparse, weights)),
            _ => a,
        };
        let mut nearest = |columns: &mut dyn Iterator<Item = usize>| {
            let cell = |column: usize| Some((column, found_similarity(metric, searched_by, &points.get(column)?.1)?));
            cells.clear();
            cells.extend(columns.filter(|column| *column != row).filter_map(cell));
            // Ties as in a search: the larger id first where larger scores are better.
            let by_id = |a: usize, b: usize| if metric.is_larger_better() { b.cmp(&a) } else { a.cmp(&b) };
            let best_first = |a: &(usize, f32), b: &(usize, f32)| b.1.total_cmp(&a.1).then(by_id(a.0, b.0));
            if cells.len() > limit {
                cells.select_nth_unstable_by(limit, best_first);
                cells.truncate(limit);
            }
            cells.sort_unstable_by(best_first);
            cells.clone()
        };
        let among_near = near.get(row).and_then(|Near { slots, beyond }| {
            let cells = nearest(&mut slots.iter().map(|slot| slot.index()));
            let is_before = |beyond: f32| {
                cells.len() == limit && cells.last().is_some_and(|(_, similarity)| 0.0 - similarity < beyond)
            };
            beyond.is_none_or(is_before).then_some(cells)
        });
        let cells = among_near.unwrap_or_else(|| nearest(&mut (0..points.len())));
        let shown = cells.into_iter().map(|(column, sim)| (column, score_from_distance(metric, 0.0 - sim)));
        rows.push(shown.collect());
    }
    Ok(Matrix { ids: points.iter().map(|(id, _)| id.clone()).collect(), rows })
}

#[cfg(test)]
mod tests {
    use quiver_model::Slot;

    use super::*;

    #[test]
    fn a_matrix_is_made_of_near_points_if_these_are_the_nearest() {
        let points = [0.0, 1.0, 3.0, 7.0].map(|x| (PointId::Num(0), Vector::Dense(vec![x])));
        let near = |slots: &[u32], beyond| Near { slots: slots.iter().copied().map(Slot).collect(), beyond };
        let nearest = |near: &[Near]| -> Vec<usize> {
            let matrix = compared(&points, Metric::Euclid, (None, near), 1, &Stop::new()).unwrap();
            matrix.rows.iter().map(|cells| cells[0].0).collect()
        };
        assert_eq!(nearest(&[]), [1, 0, 1, 2]);
        // The second and the third may have a nearer one than those known.
        let known = [near(&[0, 2], None), near(&[1, 2], Some(4.0)), near(&[2], Some(9.0)), near(&[3, 0], Some(50.0))];
        assert_eq!(nearest(&known), [2, 0, 1, 0]);
    }
}
