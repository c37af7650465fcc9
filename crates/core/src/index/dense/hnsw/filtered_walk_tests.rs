//! Walks to the members of a filter: through all slots, and among members that lie in separate clusters, far from most queries.

use std::collections::HashSet;

use quiver_model::{Metric, Slot};
use quiver_paging::testing::Numbers;

use super::filtered_walk::Members;
use super::walk::{Measure, Walk};
use crate::index::dense::tests::{Fixture, approximate};
use crate::index::search::Candidate;
use crate::index::*;

const K: usize = 8;
const QUERY_COUNT: usize = 200;

/// Long, but with few directions, as embeddings are.
fn long_vector(numbers: &mut Numbers) -> Vec<f32> {
    (0..10).map(|_| numbers.unit()).collect::<Vec<f32>>().repeat(28)
}

#[test]
fn with_long_codes_a_filter_costs_few_distances_and_little_recall() {
    const EF: usize = 32;
    let (mut fixture, mut numbers) = (Fixture::new(Metric::Euclid, 280, 8), Numbers(3));
    (0..16_000).for_each(|_| _ = fixture.put_vector(&long_vector(&mut numbers)));
    while fixture.index.work(&mut fixture.scratch, 100) > 0 {}
    for (one_in, k) in [(2.0, 10), (8.0, 10), (5.0, 40)] {
        let filter = fixture.some_slots(one_in);
        let (mut found, mut filtered, mut unfiltered) = (0, 0, 0);
        for _ in 0..50 {
            let query = long_vector(&mut numbers);
            let params = SearchParams { filter: Some(&filter), ..approximate(k, EF) };
            let SlotHits { hits, cost, .. } = fixture.search(&query, &params);
            assert_eq!(cost.steps.iter().next(), Some((Strategy::Plain, Reason::Cheapest)), "one in {one_in}");
            assert_eq!(hits[..5], fixture.search(&query, &SearchParams { k: 5, ..params }).hits, "one ranking");
            let truth = fixture.flat(k, &query, |slot| filter.contains(slot));
            found += hits.iter().filter(|hit| truth.iter().any(|near| near.0 == hit.0)).count();
            filtered += cost.distances;
            unfiltered += fixture.search(&query, &approximate(k, EF)).cost.distances;
        }
        let (recall, ratio) = (found as f64 / (50 * k) as f64, filtered as f64 / unfiltered as f64);
        assert!(recall >= 0.98 && ratio <= 1.6, "one in {one_in}, k {k}: recall {recall}, {ratio} times the distances");
    }
}

/// 64 separate clusters, and a filter that keeps every fifth of them.
fn fixture() -> (Fixture, Bitmap) {
    let mut fixture = Fixture::new(Metric::Euclid, 16, 8);
    fixture.data.spread = 0.25;
    let slots = fixture.put_many(12_000);
    while fixture.index.work(&mut fixture.scratch, 100) > 0 {}
    let mut filter = Bitmap::new(fixture.slots.bound());
    let pin = fixture.slots.pin();
    for slot in slots {
        let distance = |center: &Vec<f32>| fixture.index.distance(&pin, center, slot).unwrap();
        let distances: Vec<f32> = fixture.data.centers.iter().map(distance).collect();
        let nearest = (0..distances.len()).min_by(|a, b| distances[*a].total_cmp(&distances[*b])).unwrap();
        if nearest % 5 == 0 {
            filter.set(slot);
        }
    }
    drop(pin);
    (fixture, filter)
}

/// The share of the true nearest members among the slots that were found.
fn recall(fixture: &Fixture, filter: &Bitmap, query: &[f32], found: &HashSet<Slot>) -> f64 {
    let truth = fixture.flat(K, query, |slot| filter.contains(slot));
    truth.iter().filter(|(slot, _)| found.contains(slot)).count() as f64 / K as f64
}

#[test]
fn members_in_separate_clusters_are_found_with_few_candidates() {
    let (mut fixture, filter) = fixture();
    let mut recalls = Vec::new();
    for _ in 0..QUERY_COUNT {
        let query = fixture.data.vector();
        let SlotHits { hits, cost, .. } =
            fixture.search(&query, &SearchParams { filter: Some(&filter), ..approximate(K, K) });
        // Near some queries there are enough members for a walk through all slots.
        if cost.steps.iter().any(|(_, reason)| reason == Reason::RareMembers) {
            let found: HashSet<Slot> = hits.iter().map(|hit| hit.0).collect();
            recalls.push(recall(&fixture, &filter, &query, &found));
        }
    }
    assert!(recalls.len() >= QUERY_COUNT / 4, "members were rare near {} of {QUERY_COUNT} queries", recalls.len());
    let mean = recalls.iter().sum::<f64>() / recalls.len() as f64;
    assert!(mean >= 0.97, "recall {mean:.3} in {} searches", recalls.len());
}

/// So many points that walks are chosen, with filters that keep one side of a cube.
#[test]
fn members_that_lie_far_from_the_query_are_found() {
    const COUNT: usize = 60_000;
    let (mut fixture, mut numbers) = (Fixture::new(Metric::Euclid, 12, 6), Numbers(5));
    let mut vector = || (0..12).map(|_| numbers.unit()).collect::<Vec<f32>>();
    let vectors: Vec<Vec<f32>> = (0..COUNT).map(|_| vector()).collect();
    let slots: Vec<Slot> = vectors.iter().map(|vector| fixture.put_vector(vector)).collect();
    while fixture.index.work(&mut fixture.scratch, 100) > 0 {}
    for (share, first, then) in [(0.3, Strategy::Plain, Strategy::Members), (0.075, Strategy::Members, Strategy::Scan)]
    {
        let mut side = Bitmap::new(COUNT);
        let is_kept = |slot: &&Slot| vectors[slot.index()][0] > 1.0 - 2.0 * share;
        slots.iter().filter(is_kept).for_each(|slot| _ = side.set(*slot));
        let anywhere = fixture.some_slots(f64::from(share).recip());
        let [far, near] = [&side, &anywhere].map(|filter| {
            let (mut found, mut rare) = (0.0, 0);
            for _ in 0..QUERY_COUNT {
                let query = [&[-1.0], &vector()[1..]].concat();
                let params = SearchParams { filter: Some(filter), ..approximate(30, 12) };
                let SlotHits { hits, cost, .. } = fixture.search(&query, &SearchParams { k: K, ..params });
                assert_eq!(hits, fixture.search(&query, &params).hits[..K], "one ranking");
                let steps: Vec<_> = cost.steps.iter().collect();
                assert_eq!(steps[0], (first, Reason::Cheapest));
                rare += usize::from(steps[1..] == [(then, Reason::RareMembers)]);
                found += recall(&fixture, filter, &query, &hits.iter().map(|hit| hit.0).collect());
            }
            (found / QUERY_COUNT as f64, rare)
        });
        assert!(far.0 >= 0.95 && far.1 >= QUERY_COUNT * 9 / 10, "{share} on the other side: recall, and rare {far:?}");
        assert!(near.1 <= QUERY_COUNT / 10, "{share} anywhere: taken for rare {} times", near.1);
    }
}

/// The slots that a walk among members finds, and the distances it computes.
fn walk(
    fixture: &mut Fixture,
    filter: &Bitmap,
    query: &[f32],
    (ef, kept, seed_count): (usize, usize, usize),
) -> (HashSet<Slot>, u64) {
    let (index, scratch, pin, stop) = (&fixture.index, &mut fixture.scratch, fixture.slots.pin(), Stop::new());
    let (mut buffer, mut cost) = (QueryBuffer::default(), Cost::default());
    let query = index.rows.query(query, &mut buffer);
    let walk = Walk { index, graph: index.graph().unwrap(), pin: &pin, query, measure: Measure::Plain, stop: &stop };
    scratch.visited.clear();
    let start = walk.descend(scratch, 0, &mut cost).unwrap();
    scratch.visited.insert(start.slot());
    scratch.pool.start(kept);
    scratch.pool.offer(Candidate::new(start.distance(), start.slot(), filter.contains(start.slot())));
    let member_count = filter.count();
    let share = member_count as f64 / index.live_len() as f64;
    walk.seed(scratch, filter, member_count.div_ceil(seed_count), &mut cost);
    walk.walk_members(scratch, Members { filter, share, distance_max: u64::MAX }, ef, &mut cost).unwrap();
    let members = scratch.pool.sorted().iter().filter(|candidate| candidate.is_eligible());
    (members.take(K).map(|candidate| candidate.slot()).collect(), cost.distances)
}

/// Prints recall and distances: `cargo test -p quiver-core --release seeds_and_spare -- --ignored --nocapture`.
#[test]
#[ignore = "prints figures"]
fn what_seeds_and_spare_candidates_bring() {
    let (mut fixture, filter) = fixture();
    let queries: Vec<Vec<f32>> = (0..QUERY_COUNT).map(|_| fixture.data.vector()).collect();
    println!("  ef  seeds  spare  recall@{K}  distances");
    for ef in [8, 16, 64, 128] {
        for (seed_count, spare) in [(8, 0), (32, 0), (8, 16), (32, 16), (64, 16), (64, 32)] {
            let (mut found, mut distances) = (0.0, 0);
            for query in &queries {
                let (slots, cost) = walk(&mut fixture, &filter, query, (ef, ef.max(K + spare), seed_count));
                found += recall(&fixture, &filter, query, &slots);
                distances += cost;
            }
            let count = queries.len();
            println!(
                "{ef:>4}  {seed_count:>5}  {spare:>5}  {:>8.3}  {:>9}",
                found / count as f64,
                distances / count as u64
            );
        }
    }
}
