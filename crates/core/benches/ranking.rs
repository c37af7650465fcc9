//! Long answers of the vector index: recall and time by number of results, and pages against one answer that has them all.
//!
//! `cargo bench -p quiver-core --bench ranking -- BASE.npy QUERY.npy METRIC [COUNT]`, where the files are two-dimensional
//! little-endian f32 arrays, METRIC is cosine (unit vectors) or euclid, and COUNT is how many vectors are used. The settings are
//! those of a new collection. Does nothing without arguments.

use std::collections::HashSet;
use std::error::Error;
use std::fs;
use std::sync::Arc;
use std::time::Instant;

use quiver_core::index::{
    DenseIndex, IndexParams, QuantizationParams, Scratch, SearchParams, Slots, Stop, VectorStorage,
};
use quiver_model::{Metric, PointId, Slot};

const EF: usize = 100;
const QUERY_COUNT: usize = 500;
const ROUNDS: usize = 3;
const PAGE: usize = 10;
const PAGE_COUNT: usize = 40;

struct Built {
    slots: Arc<Slots>,
    index: DenseIndex,
    queries: Vec<Vec<f32>>,
    scratch: Scratch,
}

fn main() -> Result<(), Box<dyn Error>> {
    // cargo adds `--bench`.
    let args: Vec<String> = std::env::args().skip(1).filter(|arg| !arg.starts_with("--")).collect();
    let [base, query, metric, count @ ..] = args.as_slice() else { return Ok(()) };
    let metric = if metric == "cosine" { Metric::Cosine } else { Metric::Euclid };
    let count = count.first().map_or(Ok(usize::MAX), |count| count.parse())?;
    let mut built = Built::new(&rows(base, count)?, rows(query, QUERY_COUNT)?, metric)?;
    println!("limit  recall  us per query  distances");
    for limit in [10, 20, 50, 100, 200, 500, 1_000] {
        let (truth, ..) = built.search(limit, true)?;
        let (mut found, mut best_us, distances) = built.search(limit, false)?;
        for _ in 1..ROUNDS {
            let (again, us, _) = built.search(limit, false)?;
            (found, best_us) = (again, best_us.min(us));
        }
        let of_query = |(truth, found): (&Vec<Slot>, &Vec<Slot>)| {
            let truth: HashSet<&Slot> = truth.iter().collect();
            found.iter().filter(|slot| truth.contains(slot)).count()
        };
        let right: usize = truth.iter().zip(&found).map(of_query).sum();
        let recall = right as f64 / (limit * truth.len()) as f64;
        println!("{limit:>5}  {recall:>6.4}  {best_us:>12.0}  {distances:>9}");
    }
    let (long, ..) = built.search(PAGE * PAGE_COUNT, false)?;
    let mut pages: Vec<Vec<Slot>> = vec![Vec::new(); long.len()];
    for end in (1..=PAGE_COUNT).map(|page| page * PAGE) {
        let (found, ..) = built.search(end, false)?;
        pages.iter_mut().zip(found).for_each(|(pages, found)| pages.extend(&found[end - PAGE..]));
    }
    let (mut repeated, mut missed) = (0, 0);
    for (long, pages) in long.iter().zip(&pages) {
        let seen: HashSet<&Slot> = pages.iter().collect();
        repeated += pages.len() - seen.len();
        missed += long.iter().filter(|slot| !seen.contains(slot)).count();
    }
    let per_query = |count: usize| count as f64 / long.len() as f64;
    println!("{PAGE_COUNT} pages of {PAGE}: {} repeated per query, {} missed", per_query(repeated), per_query(missed));
    Ok(())
}

/// The results of each query; microseconds and distances per query.
type Found = (Vec<Vec<Slot>>, f64, u64);

impl Built {
    fn new(base: &[Vec<f32>], queries: Vec<Vec<f32>>, metric: Metric) -> Result<Built, Box<dyn Error>> {
        let (dim, slots) = (queries.first().map_or(0, Vec::len), Arc::new(Slots::new()));
        let params = IndexParams { dim, metric, m: 16, ef_construction: EF, storage: VectorStorage::default() };
        let index = DenseIndex::new(slots.clone(), params, None);
        for (id, vector) in (0..).zip(base) {
            index.put(slots.allocate(PointId::Num(id), 1)?, vector);
        }
        let mut scratch = Scratch::new();
        while index.work(&mut scratch, 64) > 0 {}
        Ok(Built { slots, index, queries, scratch })
    }

    fn search(&mut self, limit: usize, exact: bool) -> Result<Found, Box<dyn Error>> {
        // A shard asks for one more.
        let codes = QuantizationParams::default();
        let params = SearchParams { k: limit + 1, ef: EF, exact, indexed_only: false, filter: None, codes };
        let (start, mut distances, mut all) = (Instant::now(), 0, Vec::new());
        for query in &self.queries {
            let found = self.index.search(&self.slots.pin(), &mut self.scratch, query, &params, &Stop::new())?;
            distances += found.cost.distances;
            all.push(found.hits.iter().take(limit).map(|hit| hit.0).collect());
        }
        let count = self.queries.len();
        Ok((all, start.elapsed().as_secs_f64() * 1e6 / count as f64, distances / count as u64))
    }
}

/// The first rows of a two-dimensional array.
fn rows(path: &str, count: usize) -> Result<Vec<Vec<f32>>, Box<dyn Error>> {
    let bytes = fs::read(path)?;
    let [0x93, b'N', b'U', b'M', b'P', b'Y', 1, _, low, high, rest @ ..] = bytes.as_slice() else {
        return Err(format!("{path} is no array").into());
    };
    let (header, values) = rest.split_at(u16::from_le_bytes([*low, *high]).into());
    let header = String::from_utf8_lossy(header);
    let dim = header.split("'shape': (").nth(1).and_then(|shape| shape.split([',', ')']).nth(1));
    let dim: usize = dim.ok_or("its shape is missing")?.trim().parse()?;
    let row = |row: &[u8]| row.as_chunks().0.iter().map(|number| f32::from_le_bytes(*number)).collect();
    Ok(values.chunks_exact(4 * dim).take(count).map(row).collect())
}
