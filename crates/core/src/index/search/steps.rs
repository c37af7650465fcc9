//! What a search did, step by step, and why.

use serde::{Deserialize, Serialize};

/// How the nearest vectors are looked for. Nodes send each other the position in this list, so its order must not
/// change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Strategy {
    /// Compares all vectors in question.
    Scan,
    /// Walks through all slots, or probes the lists of an inverted file, and keeps members of the filter, if there is one.
    Plain,
    /// Walks among members of the filter.
    Members,
    /// Reads posting lists.
    Postings,
    /// Compares no vectors: a field index has the answer.
    Field,
}

/// Why a strategy was taken. The order must not change, as that of [`Strategy`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reason {
    /// It costs least.
    Cheapest,
    /// Few vectors are in question.
    Few,
    /// The caller wants exact results.
    Exact,
    /// The vector has no graph.
    NoGraph,
    /// No vector has been linked yet.
    Unlinked,
    /// Near the query, members of the filter are rarer than on the whole.
    RareMembers,
    /// The walk before it found too little, or had scored more than a scan does.
    ShortWalk,
    /// The codes do not tell which vectors are nearest, so the vectors themselves are compared.
    CodesMislead,
    /// Only what prefetches found is ranked.
    Prefetched,
    /// A GPU answered it.
    Gpu,
    /// There is no other way.
    Only,
}

/// A walk through all slots, one among members and a scan; or two walks, and then all three by the vectors.
const STEPS_MAX: usize = 5;

/// The steps of a search, in order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Steps {
    taken: [Option<(Strategy, Reason)>; STEPS_MAX],
    /// Nodes send this apart, as earlier versions read the steps without it.
    #[serde(skip)]
    pub expected: ExpectedDistances,
}

/// For each step, how many distances it was expected to compute; `None` where nothing was estimated.
pub type ExpectedDistances = [Option<u32>; STEPS_MAX];

impl Steps {
    /// Adds a step.
    pub fn add(&mut self, strategy: Strategy, reason: Reason) {
        if let Some(free) = self.taken.iter_mut().find(|step| step.is_none()) {
            *free = Some((strategy, reason));
        }
    }

    /// Notes how many distances the last step is expected to compute.
    pub(in crate::index) fn estimate(&mut self, distances: Option<u32>) {
        if let Some(last) = self.taken.iter().rposition(Option::is_some) {
            self.expected[last] = distances;
        }
    }

    /// The steps, in order.
    pub fn iter(&self) -> impl Iterator<Item = (Strategy, Reason)> + '_ {
        self.taken.iter().flatten().copied()
    }

    /// Adds the steps of the same search by the vectors themselves.
    pub(in crate::index) fn repeat(&mut self, by_vectors: &Steps) {
        for (nth, (strategy, reason)) in by_vectors.iter().enumerate() {
            self.add(strategy, if nth == 0 { Reason::CodesMislead } else { reason });
            self.estimate(by_vectors.expected[nth]);
        }
    }
}

#[cfg(test)]
mod tests {
    use quiver_model::Metric;

    use super::*;
    use crate::index::dense::Tuning;
    use crate::index::dense::tests::{Fixture, approximate};
    use crate::index::search::hits::Cost;
    use crate::index::search::params::SearchParams;

    /// The steps of a search for a random vector, and its cost.
    fn search(fixture: &mut Fixture, params: &SearchParams<'_>) -> (Vec<(Strategy, Reason)>, Cost) {
        let query = fixture.data.vector();
        let cost = fixture.search(&query, params).cost;
        (cost.steps.iter().collect(), cost)
    }

    /// What is told must agree with what was counted.
    #[test]
    fn the_steps_taken_are_told() {
        const COUNT: u64 = 8_000;
        let mut fixture = Fixture::new(Metric::Euclid, 48, 8);
        fixture.put_many(COUNT as usize);
        let (steps, cost) = search(&mut fixture, &approximate(10, 16));
        assert_eq!(steps, [(Strategy::Plain, Reason::Cheapest), (Strategy::Scan, Reason::Unlinked)]);
        assert_eq!((cost.visited, cost.distances, cost.unlinked), (0, COUNT, COUNT));

        fixture.settle();
        let (steps, cost) = search(&mut fixture, &approximate(10, 16));
        assert_eq!(steps, [(Strategy::Plain, Reason::Cheapest)]);
        assert!(cost.visited > 0 && cost.distances < COUNT / 4 && cost.unlinked == 0, "{cost:?}");
        assert!((10..=16).contains(&cost.rescored), "{cost:?}");

        let (steps, cost) = search(&mut fixture, &SearchParams { exact: true, ..approximate(10, 16) });
        assert_eq!(steps, [(Strategy::Scan, Reason::Exact)]);
        assert_eq!((cost.visited, cost.distances, cost.rescored), (0, COUNT, 0));

        let few = fixture.some_slots(400.0);
        let (steps, cost) = search(&mut fixture, &SearchParams { filter: Some(&few), ..approximate(10, 16) });
        assert_eq!(steps, [(Strategy::Scan, Reason::Cheapest)]);
        assert_eq!((cost.visited, cost.distances), (0, few.count() as u64));

        fixture.index.tune(Tuning { scan_bytes: u64::MAX, ..Tuning::default() });
        let (steps, cost) = search(&mut fixture, &approximate(10, 16));
        assert_eq!((steps, cost.visited), (vec![(Strategy::Scan, Reason::Few)], 0));

        let mut flat = Fixture::new(Metric::Euclid, 48, 0);
        flat.put_many(100);
        assert_eq!(search(&mut flat, &approximate(10, 16)).0, [(Strategy::Scan, Reason::NoGraph)]);
    }

    #[test]
    fn steps_have_the_distances_that_they_were_chosen_by() {
        let mut fixture = Fixture::new(Metric::Euclid, 48, 8);
        fixture.put_many(8_000);
        fixture.settle();
        let (half, few) = (fixture.some_slots(2.0), fixture.some_slots(400.0));
        let mut expected = |params: SearchParams<'_>| {
            let (steps, cost) = search(&mut fixture, &params);
            let (expected, computed) = (u64::from(cost.steps.expected[0].unwrap()), cost.distances - cost.rescored);
            assert!(steps.len() == 1 && expected < 4 * computed && computed < 4 * expected, "{cost:?}");
            assert_eq!(cost.steps.expected[1..], [None; STEPS_MAX - 1]);
            expected
        };
        assert_eq!(expected(SearchParams { exact: true, ..approximate(10, 32) }), 8_000);
        assert_eq!(expected(SearchParams { filter: Some(&few), ..approximate(10, 32) }), few.count() as u64);
        let plain = expected(approximate(10, 32));
        assert_eq!(plain, 32 * 8 * 3 / 4);
        assert!(expected(SearchParams { filter: Some(&half), ..approximate(10, 32) }) > plain);
        assert!(expected(approximate(100, 32)) > 2 * plain, "that of the last ring");
    }

    /// As in `vectors_far_from_all_that_were_linked_before_are_found`.
    #[test]
    fn a_search_that_is_repeated_by_the_vectors_says_so() {
        let mut fixture = Fixture::new(Metric::Euclid, 24, 8);
        fixture.put_many(3_000);
        fixture.settle();
        let near = search(&mut fixture, &approximate(10, 100)).0;
        assert_eq!(near, [(Strategy::Plain, Reason::Cheapest)]);
        fixture.data.shift = 50.0;
        fixture.put_many(2_000);
        fixture.settle();
        let (far, cost) = search(&mut fixture, &approximate(10, 100));
        assert_eq!(cost.steps.expected, [Some(600), Some(600), None, None, None]);
        assert_eq!(far, [(Strategy::Plain, Reason::Cheapest), (Strategy::Plain, Reason::CodesMislead)]);
    }
}
