//! `bench load`: creates a collection and its field indexes, uploads points, and waits until they are indexed.

use std::io::Write;
use std::num::NonZeroU32;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::stream::{self, StreamExt};
use serde_json::Map;

use crate::files::{self, Matrix};
use crate::flags::{LoadFlags, Metric, OnExisting, Target};
use crate::progress::bar;
use crate::record::{LoadRecord, Setting, UpdatesRecord};
use crate::usage::{Usage, UsageSource};
use crate::wire::{CollectionParams, Connection, Health, Point};
use crate::{Failure, call, print, table, with_connections, write_json};

/// Interval of checks of the indexing progress.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// A green collection whose index has not grown for this long counts as complete, even if some vectors are not indexed:
/// servers search small parts exactly.
const SETTLED_AFTER: Duration = Duration::from_secs(3);

/// The points to upload. Their ids are the row numbers plus `first_id`.
struct Upload {
    first_id: u64,
    vectors: Matrix<f32>,
    /// A JSON object per row, or empty.
    payloads: Vec<String>,
    payload_path: PathBuf,
    batch: usize,
    wait: bool,
}

pub(crate) async fn run(flags: &LoadFlags, out: &mut dyn Write) -> Result<(), Failure> {
    // Clap requires one of the two.
    let base = flags.base.as_deref().or(flags.data.as_deref()).unwrap_or(Path::new(""));
    let metric = metric(flags)?;
    let upload = Arc::new(Upload::read(flags, base)?);
    let usage = UsageSource::server(&flags.target)?;
    let record =
        with_connections!(&flags.target, connections => load(&connections, flags, metric, &upload, &usage).await?);
    print(out, &table::of_load(&record))?;
    write_json(flags.json.as_deref(), &record)
}

fn metric(flags: &LoadFlags) -> Result<Metric, Failure> {
    let told = match &flags.data {
        Some(path) if flags.metric.is_none() => files::metric(path)?,
        _ => flags.metric,
    };
    told.ok_or(Failure::MetricMissing)
}

impl Upload {
    fn read(flags: &LoadFlags, base: &Path) -> Result<Upload, Failure> {
        let vectors = files::vectors(base, "train")?;
        let payloads = flags.payload.as_deref().map(files::lines).transpose()?;
        if let Some(got) = payloads.as_ref().map(Vec::len).filter(|&got| got < vectors.row_count()) {
            return Err(Failure::TooFewRows { what: "--payload", got, want: vectors.row_count() });
        }
        Ok(Upload {
            first_id: flags.first_id.map_or(0, u64::from),
            vectors,
            payloads: payloads.unwrap_or_default(),
            payload_path: flags.payload.clone().unwrap_or_default(),
            batch: flags.batch.get(),
            wait: flags.wait,
        })
    }

    fn len(&self) -> usize {
        self.vectors.row_count()
    }

    /// Bytes written between `before` and `after` per byte of the vectors of `points` points.
    fn written(&self, points: usize, before: Usage, after: Usage) -> Option<f64> {
        let vectors = (points * self.vectors.width() * size_of::<f32>()) as f64;
        after.written_bytes_since(before).map(|written| written as f64 / vectors)
    }

    /// The number of batches for `points` points.
    fn batches(&self, points: usize) -> usize {
        points.div_ceil(self.batch)
    }

    /// The first batches contain every row once. All later ones replace random points by other rows.
    fn batch(&self, number: usize) -> Result<Vec<Point<'_>>, Failure> {
        let first = number * self.batch;
        if first < self.len() {
            return (first..self.len().min(first + self.batch)).map(|row| self.point(row, row)).collect();
        }
        let mut random = fastrand::Rng::with_seed(number as u64);
        (0..self.batch).map(|_| self.point(random.usize(..self.len()), random.usize(..self.len()))).collect()
    }

    fn point(&self, id: usize, row: usize) -> Result<Point<'_>, Failure> {
        let payload = self.payloads.get(row).map_or_else(|| Ok(Map::new()), |line| serde_json::from_str(line));
        let payload = payload.map_err(|source| {
            let path = self.payload_path.clone();
            Failure::Payload { path, line: row + 1, source }
        })?;
        Ok(Point { id: self.first_id + id as u64, vector: self.vectors.row(row), payload })
    }
}

async fn load<C: Connection>(
    connections: &[C],
    flags: &LoadFlags,
    metric: Metric,
    upload: &Arc<Upload>,
    usage: &UsageSource,
) -> Result<LoadRecord, Failure> {
    // `--connections` is at least 1.
    let first = &connections[0];
    let server = first.server_version().await.map_err(call("asking for the server's name"))?;
    if flags.first_id.is_none() {
        prepare(first, flags, metric, upload.vectors.width()).await?;
    }

    let before = usage.read().await;
    let started = Instant::now();
    let work = async {
        send(connections, flags.in_flight.get(), upload, 0..upload.batches(upload.len())).await?;
        let uploaded = Instant::now();
        let (indexed, indexed_vectors) = until_indexed(first, upload.len() as u64).await?;
        Ok::<_, Failure>((uploaded, indexed, indexed_vectors))
    };
    let (outcome, server_peak_bytes) = usage.peak_during(work).await;
    let (uploaded, indexed, indexed_vectors) = outcome?;
    let after = usage.read().await;
    let updates = match flags.updates {
        0 => None,
        points => Some(update(connections, flags.in_flight.get(), upload, points, usage).await?),
    };
    let upload_s = (uploaded - started).as_secs_f64();
    Ok(LoadRecord {
        setting: Setting::new(flags),
        server,
        points: upload.len() as u64,
        dim: upload.vectors.width(),
        upload_s,
        points_per_s: upload.len() as f64 / upload_s,
        indexed_s: (indexed - started).as_secs_f64(),
        indexed_vectors,
        server_cpu_s: after.cpu_s_since(before),
        server_peak_bytes,
        server_resident_bytes: after.resident_bytes,
        server_written: upload.written(upload.len(), before, after),
        updates,
    })
}

/// Replaces `points` points, rounded up to whole batches.
async fn update<C: Connection>(
    connections: &[C],
    in_flight: usize,
    upload: &Arc<Upload>,
    points: usize,
    usage: &UsageSource,
) -> Result<UpdatesRecord, Failure> {
    let (first, count) = (upload.batches(upload.len()), upload.batches(points));
    let (points, before, started) = (count * upload.batch, usage.read().await, Instant::now());
    send(connections, in_flight, upload, first..first + count).await?;
    let elapsed = started.elapsed();
    until_indexed(&connections[0], upload.len() as u64).await?;
    let server_written = upload.written(points, before, usage.read().await);
    Ok(UpdatesRecord { points, points_per_s: points as f64 / elapsed.as_secs_f64(), server_written })
}

/// Creates the collection and its field indexes.
async fn prepare<C: Connection>(connection: &C, flags: &LoadFlags, metric: Metric, dim: usize) -> Result<(), Failure> {
    make_room(connection, &flags.target, flags.on_existing).await?;
    let collection_params = CollectionParams {
        dim,
        metric,
        m: flags.m,
        ef_construct: flags.ef_construct,
        shards: flags.shards.map(NonZeroU32::get),
        quantization: flags.quantization,
        datatype: flags.datatype,
        on_disk: flags.on_disk.then_some(true),
    };
    connection.create(&collection_params).await.map_err(call("creating the collection"))?;
    for index in &flags.index {
        connection.create_index(index).await.map_err(call("creating a payload index"))?;
    }
    Ok(())
}

async fn send<C: Connection>(
    connections: &[C],
    in_flight: usize,
    upload: &Arc<Upload>,
    batches: Range<usize>,
) -> Result<(), Failure> {
    let bar = bar("uploading", (batches.len() * upload.batch) as u64);
    let mut upserts = stream::iter(batches.zip(connections.iter().cycle().cloned()))
        .map(|(number, connection)| {
            let upload = Arc::clone(upload);
            tokio::spawn(async move {
                let points = upload.batch(number)?;
                connection.upsert(&points, upload.wait).await.map_err(call("an upsert"))?;
                Ok::<_, Failure>(points.len() as u64)
            })
        })
        .buffer_unordered(in_flight);
    while let Some(upserted) = upserts.next().await {
        bar.inc(upserted??);
    }
    bar.finish();
    Ok(())
}

/// Makes sure that the target's collection does not exist.
pub(crate) async fn make_room<C: Connection>(
    connection: &C,
    target: &Target,
    on_existing: OnExisting,
) -> Result<(), Failure> {
    match (connection.exists().await.map_err(call("asking for the collection"))?, on_existing) {
        (false, _) => Ok(()),
        (true, OnExisting::Fail) => Err(Failure::CollectionExists(target.collection.clone())),
        (true, OnExisting::Replace) => connection.delete().await.map_err(call("deleting the collection")),
    }
}

/// Waits until the collection is indexed, without a timeout. Returns when that was, and the number of indexed vectors.
pub(crate) async fn until_indexed<C: Connection>(connection: &C, points: u64) -> Result<(Instant, u64), Failure> {
    let bar = bar("indexing", points);
    let mut seen = None;
    let mut since = Instant::now();
    loop {
        let state = connection.state().await.map_err(call("asking for the collection"))?;
        bar.set_position(state.indexed_vector_count);
        if state.health == Health::Red {
            return Err(Failure::CollectionRed);
        }
        if seen.as_ref() != Some(&state) {
            since = Instant::now();
        }
        let is_complete = state.point_count >= points && state.indexed_vector_count >= points;
        if state.health == Health::Green && (is_complete || since.elapsed() >= SETTLED_AFTER) {
            bar.finish();
            if state.point_count < points {
                return Err(Failure::PointsLost { uploaded: points, stored: state.point_count });
            }
            return Ok((since, state.indexed_vector_count));
        }
        seen = Some(state);
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
