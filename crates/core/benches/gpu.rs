//! A GPU beside the processor, over generated vectors: exact batches, linking, and batches of walks.
//!
//! `make gpu-bench ARGS="1000000 128"`, or `cargo bench -p quiver-core --features gpu --bench gpu -- 1000000 128`: the
//! number of vectors, and of numbers in each. Does nothing without arguments, so that it can be built and run with all
//! other benchmarks.
//!
//! docs/gpu.md has what a card should reach.
//!
//! `--threads=16` (default: all cores), `--device=NAME` as the setting, `--software` for a machine without a card,
//! `--exact` to leave out the graph, `--data=FOLDER` to write vectors, queries and their true nearest, for other libraries
//! (`benches/gpu.py`).

use std::error::Error;
use std::fs::File;
use std::io::{BufWriter, Write};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use quiver_core::index::gpu::{Gpu, GpuCounts, GpuSettings};
use quiver_core::index::{
    DenseIndex, IndexParams, QuantizationParams, Scratch, SearchParams, SlotHits, Slots, Stop, VectorStorage,
};
use quiver_model::{Metric, PointId};

const K: usize = 10;
const QUERIES: u64 = 1_024;
/// Queries that are asked together: of a device, and of the processor, for which it makes no difference.
const BATCH: usize = 1_024;
const SMALL_BATCH: usize = 4;
/// Candidates that a search of the graph keeps, until the last of the recalls is reached.
const WIDTHS: [usize; 6] = [16, 32, 64, 128, 256, 512];
const RECALLS: [f64; 2] = [0.95, 0.99];

type Outcome<T> = Result<T, Box<dyn Error>>;

/// Vectors near a random subspace, as embeddings are: their graph is as hard to search as if they had 20 numbers.
struct Data {
    axes: Vec<Vec<f32>>,
    dim: usize,
}

impl Data {
    fn new(dim: usize) -> Data {
        let mut random = fastrand::Rng::with_seed(1);
        Data { axes: (0..20).map(|_| (0..dim).map(|_| random.f32() - 0.5).collect()).collect(), dim }
    }

    fn vector(&self, seed: u64) -> Vec<f32> {
        let mut random = fastrand::Rng::with_seed(seed);
        let mut vector: Vec<f32> = (0..self.dim).map(|_| 0.1 * (random.f32() - 0.5)).collect();
        for axis in &self.axes {
            let along = random.f32() + random.f32() - 1.0;
            vector.iter_mut().zip(axis).for_each(|(x, axis)| *x += along * axis);
        }
        vector
    }
}

struct Bench {
    slots: Arc<Slots>,
    index: DenseIndex,
    threads: usize,
}

fn main() -> Outcome<()> {
    // cargo adds `--bench`.
    let (flags, args): (Vec<String>, Vec<String>) = std::env::args().skip(1).partition(|arg| arg.starts_with("--"));
    let [count, dim] = args.as_slice() else { return Ok(()) };
    let (count, dim): (u64, usize) = (count.parse()?, dim.parse()?);
    let has = |flag: &str| flags.iter().any(|of| of == flag);
    let value = |flag: &str| flags.iter().find_map(|of| of.strip_prefix(flag)?.strip_prefix('='));
    let threads: usize = match value("--threads") {
        Some(threads) => threads.parse()?,
        None => std::thread::available_parallelism()?.get(),
    };
    let gpu = Arc::new(Gpu::open(GpuSettings {
        device_filter: value("--device").unwrap_or_default().to_owned(),
        allows_integrated: true,
        allows_software: has("--software"),
        memory_max: u64::MAX,
        wait_max: Duration::from_secs(600),
        scan_min: 0,
        walk_min: 1,
        build_min: 1,
        ..GpuSettings::default()
    })?);
    // A card takes a moment to reach its speed. A software driver would take minutes for more than one round.
    let least = if has("--software") { Duration::ZERO } else { Duration::from_secs(2) };
    println!("{count} vectors of {dim} numbers, {}, {threads} threads", gpu.name());

    let data = Data::new(dim);
    let queries: Vec<Vec<f32>> = (0..QUERIES).map(|seed| data.vector(u64::MAX - seed)).collect();
    let codes = QuantizationParams::default();
    let exact = SearchParams { k: K, ef: K, exact: true, indexed_only: false, filter: None, codes };
    let bench = Bench::new(&data, count, threads)?;
    bench.index.attach(Some(gpu.clone()));
    let start = Instant::now();
    bench.search(&queries[..1], &exact, (BATCH, Duration::ZERO))?;
    while bench.index.work_on_gpu(&mut Scratch::new(), &Stop::new()) > 0 {}
    println!("copied to the device in {:.1} s, {} MB", start.elapsed().as_secs_f64(), gpu.counts().bytes / 1_000_000);
    let before = gpu.counts();
    let (truth, by_device) = bench.search(&queries, &exact, (BATCH, least))?;
    let share = share(&gpu, before);
    bench.index.attach(None);
    let few = &queries[..queries.len().min(4 * threads)];
    let (singles, by_processor) = bench.search(few, &exact, (SMALL_BATCH, least))?;
    assert!(singles.iter().zip(&truth).all(|(single, of_batch)| single.hits == of_batch.hits), "they have to be equal");
    println!("exact: {by_device:.0} queries per second, {share}; {by_processor:.0} by the processor alone");
    if let Some(folder) = value("--data") {
        write(&Path::new(folder).join("base"), (0..count).map(|id| data.vector(id)))?;
        write(&Path::new(folder).join("queries"), queries.iter().cloned())?;
        // Slots were given out in the order of ids.
        let nearest = truth.iter().map(|found| found.hits.iter().map(|hit| hit.0.0).collect());
        write::<u32>(&Path::new(folder).join("nearest"), nearest)?;
    }
    if has("--exact") {
        return Ok(());
    }

    bench.index.attach(Some(gpu.clone()));
    bench.show_graph(Some(&gpu), (&queries, &truth), (BATCH, least))?;
    drop(bench);
    Bench::new(&data, count, threads)?.show_graph(None, (&queries, &truth), (SMALL_BATCH, least))
}

/// How many of the queries since then the device answered, and its last error.
fn share(gpu: &Gpu, before: GpuCounts) -> String {
    let GpuCounts { scanned, walked, left, .. } = gpu.counts();
    let by_device = scanned + walked - before.scanned - before.walked;
    let all = by_device + left - before.left;
    let error = gpu.last_error().map(|error| format!(" ({error})")).unwrap_or_default();
    format!("{:.1} % by the device{error}", 100.0 * by_device as f64 / all as f64)
}

/// Writes rows of numbers, one after the other.
fn write<T: bytemuck::NoUninit>(path: &Path, rows: impl Iterator<Item = Vec<T>>) -> Outcome<()> {
    let mut file = BufWriter::new(File::create(path)?);
    for row in rows {
        file.write_all(bytemuck::cast_slice(&row))?;
    }
    file.flush()?;
    Ok(())
}

impl Bench {
    fn new(data: &Data, count: u64, threads: usize) -> Outcome<Bench> {
        let slots = Arc::new(Slots::new());
        let storage = VectorStorage::default();
        let params = IndexParams { dim: data.dim, metric: Metric::Euclid, m: 16, ef_construction: 100, storage };
        let index = DenseIndex::new(slots.clone(), params, None);
        for id in 0..count {
            index.put(slots.allocate(PointId::Num(id), 1)?, &data.vector(id));
        }
        Ok(Bench { slots, index, threads })
    }

    /// Does all pending work.
    fn work(&self) {
        std::thread::scope(|scope| {
            for _ in 0..self.threads {
                scope.spawn(|| {
                    let mut scratch = Scratch::new();
                    while self.index.work_on_gpu(&mut scratch, &Stop::new()) + self.index.work(&mut scratch, 64) > 0 {}
                });
            }
        });
    }

    /// Links all vectors, and searches the graph with several `ef`.
    fn show_graph(
        &self,
        gpu: Option<&Gpu>,
        (queries, truth): (&[Vec<f32>], &[SlotHits]),
        (batch, least): (usize, Duration),
    ) -> Outcome<()> {
        let start = Instant::now();
        self.work();
        let how = match gpu {
            Some(gpu) => format!("with the device, which found neighbors for {}", gpu.counts().linked),
            None => "by the processor".to_owned(),
        };
        println!("linked in {:.1} s {how}", start.elapsed().as_secs_f64());
        let codes = QuantizationParams::default();
        let params = |ef| SearchParams { k: K, ef, exact: false, indexed_only: false, filter: None, codes };
        // The first batches find no vectors on the device, and then no links.
        for _ in 0..3 {
            self.search(queries, &params(K), (batch, Duration::ZERO))?;
            self.work();
        }
        let mut wanted = RECALLS.into_iter().peekable();
        for ef in WIDTHS {
            let before = gpu.map(Gpu::counts);
            let (found, per_second) = self.search(queries, &params(ef), (batch, least))?;
            let recall = recall(&found, truth);
            let share = gpu.zip(before).map(|(gpu, before)| format!(", {}", share(gpu, before))).unwrap_or_default();
            println!("  ef {ef}: recall {recall:.4}, {per_second:.0} queries per second{share}");
            while let Some(reached) = wanted.next_if(|wanted| recall >= *wanted) {
                println!("  recall {reached}: {per_second:.0} queries per second");
            }
            if wanted.peek().is_none() {
                break;
            }
        }
        Ok(())
    }

    /// The answers to the queries, and how many per second all threads answered. Each is asked once, and then again until
    /// `least` has passed.
    fn search(
        &self,
        queries: &[Vec<f32>],
        params: &SearchParams<'_>,
        (batch, least): (usize, Duration),
    ) -> Outcome<(Vec<SlotHits>, f64)> {
        let queries: Vec<&[f32]> = queries.iter().map(Vec::as_slice).collect();
        let batches: Vec<&[&[f32]]> = queries.chunks(batch).collect();
        let (next, answered) = (AtomicUsize::new(0), AtomicUsize::new(0));
        let answers = Mutex::new(vec![Vec::new(); batches.len()]);
        let start = Instant::now();
        std::thread::scope(|scope| {
            for _ in 0..self.threads {
                scope.spawn(|| {
                    let mut scratch = Scratch::new();
                    loop {
                        let at = next.fetch_add(1, Ordering::Relaxed);
                        if at >= batches.len() && start.elapsed() >= least {
                            break;
                        }
                        let at = at % batches.len();
                        let pin = self.slots.pin();
                        let found = self.index.search_many(&pin, &mut scratch, batches[at], params, &Stop::new());
                        // Nothing stops it.
                        answers.lock()[at] = found.unwrap_or_default();
                        answered.fetch_add(batches[at].len(), Ordering::Relaxed);
                    }
                });
            }
        });
        let per_second = answered.into_inner() as f64 / start.elapsed().as_secs_f64();
        Ok((answers.into_inner().concat(), per_second))
    }
}

/// The share of the true nearest that was found.
fn recall(found: &[SlotHits], truth: &[SlotHits]) -> f64 {
    let shared =
        |(found, truth): (&SlotHits, &SlotHits)| found.hits.iter().filter(|hit| truth.hits.contains(hit)).count();
    found.iter().zip(truth).map(shared).sum::<usize>() as f64 / (truth.len() * K) as f64
}
