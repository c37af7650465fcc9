//! The vector index without a server: time to build, recall compared with exact search, queries per second of one
//! thread.
//!
//! `cargo bench -p quiver-core --bench index -- BASE.npy QUERY.npy METRIC [THREADS] [FLAGS]`, where the files are two-dimensional
//! little-endian f32 arrays and METRIC is cosine (unit vectors), dot, euclid or manhattan. Does nothing without
//! arguments, so that it can be built and run with all other benchmarks.
//!
//! `--datatype=float16|uint8`, `--bits=4|1`, `--vectors=FOLDER` and `--codes=FOLDER` determine how vectors are stored
//! (in files there), `--oversampling=2.5` and `--estimates` how their codes are used. `--simd=avx2` pins the
//! instructions, as `storage.performance.simd` does. `--inverted` builds an inverted file instead of a graph. `--ef-construct=100`
//! is in the place of 200.
//!
//! With `--filters` it searches with filters of several selectivities instead. With `--lines` it is controlled by
//! `benches/harness/indexes.py`: it prints a line of JSON once the index is built, and for every line `EF` on stdin
//! one with the processor time of all queries in seconds and the rows they found.

use std::error::Error;
use std::io::{BufRead, Write};
use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

use quiver_core::distance::{CodeBits, Simd};
use quiver_core::index::{
    Bitmap, DenseIndex, IndexFiles, IndexParams, QuantizationParams, Scratch, SearchParams, SlotHits, Slots, Stop,
    VectorStorage,
};
use quiver_model::collection::Datatype;
use quiver_model::{Metric, PointId, Slot};
use serde_json::json;

const K: usize = 10;
const ROUNDS: usize = 3;
const FILTER_ROUNDS: usize = 5;

type Outcome<T> = Result<T, Box<dyn Error>>;

/// A complete index, and the queries for it.
struct Built {
    slots: Arc<Slots>,
    index: DenseIndex,
    dim: usize,
    query: Vec<f32>,
    scratch: Scratch,
    build_s: f64,
    codes: QuantizationParams,
}

fn main() -> Outcome<()> {
    // cargo adds `--bench`.
    let (flags, args): (Vec<String>, Vec<String>) = std::env::args().skip(1).partition(|arg| arg.starts_with("--"));
    let [base, query, metric, threads @ ..] = args.as_slice() else { return Ok(()) };
    let threads: usize = threads.first().map_or(Ok(2), |threads| threads.parse())?;
    let has = |flag: &str| flags.iter().any(|of| of == flag);
    let value = |flag: &str| flags.iter().find_map(|of| of.strip_prefix(flag)?.strip_prefix('='));
    if let Some(simd) = value("--simd") {
        serde_json::from_value::<Simd>(json!(simd))?.pin()?;
    }
    let storage = VectorStorage {
        datatype: match value("--datatype") {
            None | Some("float32") => Datatype::Float32,
            Some("float16") => Datatype::Float16,
            Some("uint8") => Datatype::Uint8,
            Some(other) => return Err(format!("no datatype `{other}`").into()),
        },
        codes: match value("--bits") {
            None | Some("8") => CodeBits::Eight,
            Some("4") => CodeBits::Four,
            Some("1") => CodeBits::One,
            Some(other) => return Err(format!("no codes of {other} bits").into()),
        },
        vectors_on_disk: value("--vectors").is_some(),
        codes_on_disk: value("--codes").is_some(),
        links_on_disk: false,
        is_inverted: has("--inverted"),
    };
    let codes = QuantizationParams {
        is_ignored: has("--vectors-only"),
        rescores: !has("--estimates"),
        oversampling: value("--oversampling").map_or(Ok(1.0), str::parse)?,
    };
    let folder = value("--vectors").or(value("--codes")).map(Path::new);
    let ef_construction = value("--ef-construct").map_or(Ok(200), str::parse)?;
    let mut built = Built::new((base, query, metric), threads, (ef_construction, storage), folder)?;
    built.codes = codes;
    if has("--lines") {
        return built.serve_lines();
    }
    println!(
        "{} vectors of {}: linked by {threads} threads after {:.1} s",
        built.slots.live_count(),
        built.dim,
        built.build_s
    );
    let memory = built.index.memory();
    println!(
        "{} bytes of vectors, {} of codes, {} of links or lists, {} of files",
        memory.vectors.memory_bytes,
        memory.codes.memory_bytes,
        (memory.links + memory.lists).memory_bytes,
        (memory.vectors + memory.codes).file_bytes
    );
    if has("--filters") { built.show_filters() } else { built.show_recall() }
}

impl Built {
    fn new(
        (base, query, metric): (&str, &str, &str),
        threads: usize,
        (ef_construction, storage): (usize, VectorStorage),
        folder: Option<&Path>,
    ) -> Outcome<Built> {
        let (base, dim) = read_npy(base)?;
        let (query, query_dim) = read_npy(query)?;
        if dim != query_dim {
            return Err(format!("{dim} dimensions to search, {query_dim} searched for").into());
        }
        let metric = match metric {
            "cosine" => Metric::Cosine,
            "dot" => Metric::Dot,
            "euclid" => Metric::Euclid,
            "manhattan" => Metric::Manhattan,
            other => return Err(format!("no metric `{other}`").into()),
        };
        let slots = Arc::new(Slots::new());
        let params = IndexParams { dim, metric, m: 16, ef_construction, storage };
        let files = folder.map(|folder| IndexFiles { folder: folder.to_owned(), spill: None });
        let index = DenseIndex::new(slots.clone(), params, files.as_ref());
        let start = Instant::now();
        for (id, vector) in (0u64..).zip(base.chunks_exact(dim)) {
            index.put(slots.allocate(PointId::Num(id), 1)?, vector);
        }
        std::thread::scope(|scope| {
            for _ in 0..threads {
                scope.spawn(|| {
                    let mut scratch = Scratch::new();
                    while index.work(&mut scratch, 64) > 0 {}
                });
            }
        });
        let build_s = start.elapsed().as_secs_f64();
        Ok(Built { slots, index, dim, query, scratch: Scratch::new(), build_s, codes: QuantizationParams::default() })
    }

    /// Runs all queries once on one thread. Returns the processor time too, in seconds.
    fn search(&mut self, ef: usize, exact: bool, filter: Option<&Bitmap>) -> Outcome<(Vec<SlotHits>, f64)> {
        let params = SearchParams { k: K, ef, exact, indexed_only: false, filter, codes: self.codes };
        let start_s = thread_s();
        let found = self
            .query
            .chunks_exact(self.dim)
            .map(|query| self.index.search(&self.slots.pin(), &mut self.scratch, query, &params, &Stop::new()))
            .collect::<Result<Vec<_>, _>>()?;
        Ok((found, thread_s() - start_s))
    }

    /// As [`Built::search`], with the shortest time of several rounds.
    fn best(&mut self, ef: usize, exact: bool, filter: Option<&Bitmap>) -> Outcome<(Vec<SlotHits>, f64)> {
        let mut best = self.search(ef, exact, filter)?;
        for _ in 1..ROUNDS {
            let next = self.search(ef, exact, filter)?;
            best.1 = best.1.min(next.1);
        }
        Ok(best)
    }

    fn show_recall(&mut self) -> Outcome<()> {
        let (truth, _) = self.search(K, true, None)?;
        println!("  ef  recall@{K}      qps  distances  rescored");
        for ef in [10, 16, 24, 32, 48, 64, 96, 128, 192, 256, 384] {
            let (found, best_s) = self.best(ef, false, None)?;
            let count = found.len() as f64;
            let distances: u64 = found.iter().map(|found| found.cost.distances).sum();
            println!(
                "{ef:>4}  {:>9.4}  {:>7.0}  {:>9.0}  {:>8.1}",
                recall(&truth, &found),
                count / best_s,
                distances as f64 / count,
                found.iter().map(|found| found.cost.rescored).sum::<u64>() as f64 / count
            );
        }
        Ok(())
    }

    /// Filters that pass random vectors, and one that passes vectors on one side of the data, at an ef with a recall of
    /// 0.99 without a filter.
    fn show_filters(&mut self) -> Outcome<()> {
        let (truth, _) = self.search(K, true, None)?;
        let mut ef = 16;
        while recall(&truth, &self.search(ef, false, None)?.0) < 0.99 && ef < 1_024 {
            ef = ef * 5 / 4;
        }
        let (_, plain_s) = self.best(ef, false, None)?;
        println!("ef {ef}; unfiltered {:.0} us per query", plain_s * 1e6 / truth.len() as f64);
        println!("  kept  members  recall@{K}   walk us   scan us  to the cheaper of scan and unfiltered; distances");
        let bound = self.slots.bound();
        let by_distance = self.by_distance()?;
        for (name, kept) in [
            ("random", 0.001),
            ("random", 0.01),
            ("two of 20 %", 0.04),
            ("random", 0.06),
            ("random", 0.1),
            ("two of 20 and 50 %", 0.1),
            ("random", 0.15),
            ("random", 0.5),
            ("random", 0.99),
        ] {
            let mut filter = Bitmap::new(bound);
            if name == "random" {
                let is_kept = |slot: &usize| hash(*slot as u64) < kept;
                (0..bound).filter(is_kept).for_each(|slot| _ = filter.set(Slot(slot as u32)));
            } else {
                // As with two keywords that correlate with the vectors, one of them weakly.
                let side = by_distance.len() / 5;
                let is_kept = |slot: &&Slot| hash(u64::from(slot.0)) < kept * 5.0;
                by_distance[..side].iter().filter(is_kept).for_each(|slot| _ = filter.set(*slot));
            }
            let (truth, _) = self.search(ef, true, Some(&filter))?;
            let (found, _) = self.search(ef, false, Some(&filter))?;
            // In turns, since the speed of a shared machine changes within seconds.
            let mut rounds = Vec::new();
            for _ in 0..FILTER_ROUNDS {
                let scan_s = self.search(ef, true, Some(&filter))?.1;
                let walk_s = self.search(ef, false, Some(&filter))?.1;
                let plain_s = self.search(ef, false, None)?.1;
                rounds.push((walk_s / scan_s.min(plain_s), walk_s, scan_s));
            }
            rounds.sort_by(|a, b| a.0.total_cmp(&b.0));
            let (ratio, walk_s, scan_s) = rounds[FILTER_ROUNDS / 2];
            let per_query = 1e6 / found.len() as f64;
            let distances: u64 = found.iter().map(|found| found.cost.distances).sum();
            println!(
                "{:>5} %  {:>7}  {:>9.4}  {:>8.0}  {:>8.0}  {:>6.2}  {:>9.0}  {name}",
                kept * 100.0,
                filter.count(),
                recall(&truth, &found),
                walk_s * per_query,
                scan_s * per_query,
                ratio,
                distances as f64 / found.len() as f64
            );
        }
        Ok(())
    }

    /// Slots by their distance from the first query, the farthest first.
    fn by_distance(&self) -> Outcome<Vec<Slot>> {
        let pin = self.slots.pin();
        let mut slots: Vec<(f32, Slot)> = (0..self.slots.bound() as u32)
            .filter_map(|slot| Some((self.index.distance(&pin, &self.query[..self.dim], Slot(slot))?, Slot(slot))))
            .collect();
        slots.sort_by(|a, b| b.0.total_cmp(&a.0));
        Ok(slots.into_iter().map(|(_, slot)| slot).collect())
    }

    fn serve_lines(&mut self) -> Outcome<()> {
        let memory = self.index.memory();
        let built = json!({
            "build_s": self.build_s,
            "vector_bytes": memory.vectors.memory_bytes,
            "code_bytes": memory.codes.memory_bytes,
            "link_bytes": memory.links.memory_bytes,
            "file_bytes": (memory.vectors + memory.codes).file_bytes,
        });
        println!("{built}");
        for line in std::io::stdin().lock().lines() {
            let (found, seconds) = self.search(line?.trim().parse()?, false, None)?;
            let distances: u64 = found.iter().map(|found| found.cost.distances).sum();
            let rows: Vec<Vec<u32>> =
                found.iter().map(|found| found.hits.iter().map(|hit| hit.0.0).collect()).collect();
            println!("{}", json!({ "seconds": seconds, "distances": distances, "rows": rows }));
            std::io::stdout().flush()?;
        }
        Ok(())
    }
}

/// Processor time of this thread in seconds, as the machine may be shared.
fn thread_s() -> f64 {
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: `time` is one timespec.
    unsafe { libc::clock_gettime(libc::CLOCK_THREAD_CPUTIME_ID, &mut time) };
    time.tv_sec as f64 + time.tv_nsec as f64 / 1e9
}

/// Hits count by distance, so that ties do not matter.
fn recall(truth: &[SlotHits], found: &[SlotHits]) -> f64 {
    let hits = truth.iter().zip(found).map(|(truth, found)| {
        let last = truth.hits.last().map_or(f32::INFINITY, |last| last.1);
        found.hits.iter().filter(|hit| hit.1 <= last).count()
    });
    let wanted: usize = truth.iter().map(|truth| truth.hits.len()).sum();
    hits.sum::<usize>() as f64 / wanted.max(1) as f64
}

/// A number in 0..1 derived from another one (splitmix64).
fn hash(of: u64) -> f64 {
    let mut z = of.wrapping_add(0x9E37_79B9_7F4A_7C15);
    z = (z ^ (z >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
    (z ^ (z >> 31)) as f64 / u64::MAX as f64
}

/// The numbers of a two-dimensional array, and the length of a row.
fn read_npy(path: &str) -> Outcome<(Vec<f32>, usize)> {
    let bytes = std::fs::read(path)?;
    let malformed = || format!("{path} is not a two-dimensional array of little-endian f32");
    let header_len = match bytes.get(..10) {
        Some([0x93, b'N', b'U', b'M', b'P', b'Y', 1, _, low, high]) => u16::from_le_bytes([*low, *high]) as usize,
        _ => return Err(malformed().into()),
    };
    let header = String::from_utf8_lossy(bytes.get(10..10 + header_len).ok_or_else(malformed)?).into_owned();
    let shape = header.split("'shape': (").nth(1).and_then(|rest| rest.split(')').next()).ok_or_else(malformed)?;
    let shape = shape.split(',').map(|part| part.trim().parse()).collect::<Result<Vec<usize>, _>>()?;
    let [rows, dim] = shape.as_slice() else { return Err(malformed().into()) };
    let cells = bytes[10 + header_len..].as_chunks().0.iter().copied().map(f32::from_le_bytes);
    let values: Vec<f32> = cells.collect();
    if !header.contains("'<f4'") || header.contains("'fortran_order': True") || *dim == 0 || values.len() != rows * dim
    {
        return Err(malformed().into());
    }
    Ok((values, *dim))
}
