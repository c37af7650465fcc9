//! Random samples of the points that match a filter.

use std::collections::BTreeSet;

use quiver_core::index::Stop;
use quiver_model::{Filter, PointId, Slot};

use super::Reader;
use crate::ReadError;

/// Distinct points, each of which had the same chance to be drawn.
pub struct RandomSample {
    /// Their order is not random.
    pub ids: Vec<PointId>,
    /// The number of points that they were drawn from.
    pub population: u64,
}

impl Reader {
    pub(crate) fn random_sample(
        &self,
        filter: Option<&Filter>,
        count: usize,
        below: &mut dyn FnMut(u64) -> u64,
        stop: &Stop,
    ) -> Result<RandomSample, ReadError> {
        let pin = self.state.slots.pin();
        let matching = match filter.filter(|filter| !filter.is_empty()) {
            Some(filter) => self.evaluate_filter(&pin, filter, stop)?,
            None => self.state.fields.read().present().clone(),
        };
        let (population, mut drawn, mut ids) = (matching.len(), BTreeSet::new(), Vec::new());
        // This is Floyd's algorithm, which needs one random number per point.
        for last in population.saturating_sub(count as u64)..population {
            stop.poll()?;
            let rank = Some(below(last + 1)).filter(|rank| !drawn.contains(rank)).unwrap_or(last);
            drawn.insert(rank);
            ids.extend(
                matching.select(rank as u32).and_then(|slot| self.state.slots.get(Slot(slot))).map(|(id, _)| id),
            );
        }
        Ok(RandomSample { ids, population })
    }
}
