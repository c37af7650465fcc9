//! The queries, their true neighbors, and recall.

use std::path::Path;

use crate::Failure;
use crate::files::{self, Matrix};
use crate::flags::SearchFlags;
use crate::wire::Neighbor;

/// The queries, and the true neighbors of each if a file has them.
pub(crate) struct QuerySet {
    pub(crate) queries: Matrix<f32>,
    pub(crate) truth: Option<Vec<Vec<Neighbor>>>,
}

impl QuerySet {
    pub(crate) fn read(flags: &SearchFlags) -> Result<QuerySet, Failure> {
        // Clap requires one of the two.
        let queries = flags.query.as_deref().or(flags.data.as_deref()).unwrap_or(Path::new(""));
        let queries = files::vectors(queries, "test")?;
        let Some(path) = flags.truth.as_deref().or(flags.data.as_deref()) else {
            return Ok(QuerySet { queries, truth: None });
        };
        let neighbors = files::neighbors(path, "neighbors")?;
        let limit = flags.limit.get();
        if neighbors.row_count() < queries.row_count() {
            let (got, want) = (neighbors.row_count(), queries.row_count());
            return Err(Failure::TooFewRows { what: "--truth", got, want });
        }
        if neighbors.width() < limit {
            return Err(Failure::LimitAboveTruth { limit, width: neighbors.width() });
        }
        let truth = neighbors.rows().take(queries.row_count()).map(|row| known(&row[..limit])).collect();
        Ok(QuerySet { queries, truth: Some(truth) })
    }
}

/// Drops negative ids, which stand for missing neighbors, for example if a filter leaves fewer than requested.
fn known(ids: &[i64]) -> Vec<Neighbor> {
    let ids = ids.iter().filter_map(|&id| u64::try_from(id).ok());
    ids.map(|id| Neighbor { id, score: f32::NAN }).collect()
}

/// The share of true neighbors that were found, over all queries; `None` if there are none. Of the points that are as near
/// as the last true one, any will do, as far as scores are known.
pub(crate) fn recall(found: &[Vec<Neighbor>], truth: &[Vec<Neighbor>]) -> Option<f64> {
    let wanted: usize = truth.iter().map(Vec::len).sum();
    let hits = |(found, truth): (&Vec<Neighbor>, &Vec<Neighbor>)| {
        let last = truth.last().map(|last| last.score);
        let is_true = |hit: &&Neighbor| Some(hit.score) == last || truth.iter().any(|of| of.id == hit.id);
        found.iter().filter(is_true).count()
    };
    let hits: usize = found.iter().zip(truth).map(hits).sum();
    (wanted > 0).then(|| hits as f64 / wanted as f64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recall_is_the_share_of_true_neighbors_that_were_found() {
        let check = |found: &[&[u64]], truth: &[&[u64]], want: Option<f64>| {
            let list = |ids: &&[u64]| ids.iter().map(|&id| Neighbor { id, score: f32::NAN }).collect();
            let lists = |lists: &[&[u64]]| lists.iter().map(list).collect::<Vec<Vec<Neighbor>>>();
            assert_eq!(recall(&lists(found), &lists(truth)), want);
        };
        check(&[&[1, 2], &[3, 4]], &[&[2, 1], &[4, 3]], Some(1.0));
        check(&[&[1, 9], &[]], &[&[1, 2], &[3, 4]], Some(0.25));
        // The second query has only one neighbor.
        check(&[&[1, 2], &[3, 7]], &[&[1, 8], &[3]], Some(2.0 / 3.0));
        check(&[&[1]], &[&[]], None);
    }

    #[test]
    fn any_of_the_points_that_are_as_near_as_the_last_true_one_will_do() {
        let list = |hits: [(u64, f32); 3]| vec![hits.map(|(id, score)| Neighbor { id, score }).to_vec()];
        let truth = list([(1, 0.9), (2, 0.5), (3, 0.5)]);
        assert_eq!(recall(&list([(1, 0.9), (7, 0.5), (8, 0.5)]), &truth), Some(1.0));
        assert_eq!(recall(&list([(3, 0.5), (7, 0.5), (8, 0.4)]), &truth), Some(2.0 / 3.0));
    }

    #[test]
    fn negative_ids_are_ignored() {
        let ids: Vec<u64> = known(&[3, -1, 0, -1]).iter().map(|neighbor| neighbor.id).collect();
        assert_eq!(ids, [3, 0]);
    }
}
