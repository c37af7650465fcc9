//! `bench search`: measures recall once per `ef`, then throughput and latencies for each number of concurrent requests.

use std::io::Write;
use std::num::NonZeroUsize;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use futures::stream::{self, StreamExt};
use tokio::task::JoinSet;

use crate::failure::CallError;
use crate::files::Matrix;
use crate::flags::SearchFlags;
use crate::progress::{bar, spinner};
use crate::record::{Cell, Pace, SearchRecord, Setting, Truth};
use crate::truth::{QuerySet, recall};
use crate::usage::{Usage, UsageSource};
use crate::wire::{Connection, Neighbor, SearchParams};
use crate::{Failure, call, print, table, with_connections, write_json, write_plot};

pub(crate) async fn run(flags: &SearchFlags, out: &mut dyn Write) -> Result<(), Failure> {
    let query_set = QuerySet::read(flags)?;
    let usage = UsageSource::server(&flags.target)?;
    let record = with_connections!(&flags.target, connections => measure(connections, flags, query_set, &usage).await?);
    print(out, &table::of_search(&record))?;
    write_json(flags.json.as_deref(), &record)?;
    flags.plot.as_deref().map_or(Ok(()), |path| write_plot(path, std::slice::from_ref(&record), None))
}

async fn measure<C: Connection>(
    connections: Vec<C>,
    flags: &SearchFlags,
    query_set: QuerySet,
    usage: &UsageSource,
) -> Result<SearchRecord, Failure> {
    let setting = Setting::new(flags);
    // `--connections` is at least 1.
    let server = connections[0].server_version().await.map_err(call("asking for the server's name"))?;
    let recall_against = if query_set.truth.is_some() { Truth::File } else { Truth::ExactSearch };
    let queries = query_set.queries.row_count();
    let cells = cells(connections, flags, query_set, usage).await?;
    let label = flags.label.clone().unwrap_or_else(|| flags.target.collection.clone());
    let (limit, batch) = (flags.limit.get(), flags.batch.get());
    Ok(SearchRecord { label, setting, server, queries, limit, batch, recall_against, cells })
}

async fn cells<C: Connection>(
    connections: Vec<C>,
    flags: &SearchFlags,
    QuerySet { queries, truth }: QuerySet,
    usage: &UsageSource,
) -> Result<Vec<Cell>, Failure> {
    let in_flight_max = flags.in_flight.iter().max().map_or(1, |in_flight| in_flight.get());
    let prepare = |params: &SearchParams| Searches::prepare(&connections, params, &queries, flags.batch);
    let truth = match truth {
        Some(truth) => truth,
        None => {
            let exact = SearchParams { is_exact: true, ..params(flags, None) };
            prepare(&exact)?.answers("exact search", in_flight_max).await?
        }
    };
    let mut cells = Vec::new();
    for ef in ef_values(flags) {
        let searches = prepare(&params(flags, ef))?;
        let name = name(ef, flags.exact);
        let recall = recall(&searches.answers(&format!("recall, {name}"), in_flight_max).await?, &truth);
        for load in loads(flags) {
            let spinner = spinner(format!("{name}, {load}"));
            let (pace, before, after) = measure_calls(&searches, load, flags, usage).await?;
            spinner.finish_and_clear();
            let server_cpu_s = after.cpu_s_since(before);
            let server_cpu_us_per_query = server_cpu_s.map(|cpu_s| cpu_s * 1e6 / pace.queries as f64);
            let server_resident_bytes = after.resident_bytes;
            let exact = flags.exact;
            cells.push(Cell { ef, exact, recall, pace, server_cpu_s, server_cpu_us_per_query, server_resident_bytes });
        }
    }
    Ok(cells)
}

/// How requests are sent.
#[derive(Clone, Copy)]
enum Load {
    /// By so many callers.
    InFlight(usize),
    /// So many per second.
    Rate(u32),
}

impl std::fmt::Display for Load {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Load::InFlight(count) => write!(f, "{count} in flight"),
            Load::Rate(rate) => write!(f, "{rate} per second"),
        }
    }
}

fn loads(flags: &SearchFlags) -> Vec<Load> {
    match flags.rate.is_empty() {
        true => flags.in_flight.iter().map(|count| Load::InFlight(count.get())).collect(),
        false => flags.rate.iter().map(|rate| Load::Rate(rate.get())).collect(),
    }
}

/// Measures requests after a warm-up. Also returns the server's usage before and after.
async fn measure_calls<C: Connection>(
    searches: &Searches<C>,
    load: Load,
    flags: &SearchFlags,
    usage: &UsageSource,
) -> Result<(Pace, Usage, Usage), Failure> {
    let run = async |seconds: f64| match load {
        Load::InFlight(count) => searches.run(count, Duration::from_secs_f64(seconds)).await,
        Load::Rate(rate) => searches.run_at(rate, Duration::from_secs_f64(seconds)).await,
    };
    run(flags.warm_up).await?;
    let before = usage.read().await;
    let pace = run(flags.seconds).await?;
    Ok((pace, before, usage.read().await))
}

/// The sizes of the candidate list to measure; `None` is the server's default.
fn ef_values(flags: &SearchFlags) -> Vec<Option<u64>> {
    if flags.ef.is_empty() { vec![None] } else { flags.ef.iter().copied().map(Some).collect() }
}

fn params(flags: &SearchFlags, ef: Option<u64>) -> SearchParams {
    SearchParams {
        limit: flags.limit.get(),
        ef,
        is_exact: flags.exact,
        filter: flags.filter.clone(),
        with_payload: flags.with_payload,
    }
}

fn name(ef: Option<u64>, is_exact: bool) -> String {
    match ef {
        _ if is_exact => "exact".to_owned(),
        Some(ef) => format!("ef {ef}"),
        None => "the server's ef".to_owned(),
    }
}

/// Encoded requests, and the connections to send them over.
pub(crate) struct Searches<C: Connection> {
    connections: Vec<C>,
    requests: Arc<[C::Search]>,
    query_count: usize,
}

impl<C: Connection> Searches<C> {
    /// Encodes one request per `batch` queries; the last may have fewer.
    pub(crate) fn prepare(
        connections: &[C],
        params: &SearchParams,
        queries: &Matrix<f32>,
        batch: NonZeroUsize,
    ) -> Result<Searches<C>, Failure> {
        let rows: Vec<&[f32]> = queries.rows().collect();
        let requests = rows.chunks(batch.get()).map(|vectors| connections[0].prepare(params, vectors));
        let requests = requests.collect::<Result<_, _>>()?;
        Ok(Searches { connections: connections.to_vec(), requests, query_count: rows.len() })
    }

    /// The results of every query, in order.
    pub(crate) async fn answers(&self, what: &str, in_flight: usize) -> Result<Vec<Vec<Neighbor>>, Failure> {
        let bar = bar(what.to_owned(), self.query_count as u64);
        let mut answers = stream::iter((0..self.requests.len()).zip(self.connections.iter().cycle().cloned()))
            .map(|(request, connection)| {
                let requests = Arc::clone(&self.requests);
                tokio::spawn(async move { connection.search(&requests[request]).await })
            })
            .buffered(in_flight);
        let mut found = Vec::new();
        while let Some(answer) = answers.next().await {
            found.extend(answer?.map_err(call("a search"))?);
            bar.set_position(found.len() as u64);
        }
        bar.finish_and_clear();
        if found.len() == self.query_count {
            Ok(found)
        } else {
            Err(call("a search")(CallError::Incomplete("one result per query")))
        }
    }

    /// Runs `in_flight` callers for `duration`. Each sends its next request when it has the previous answer.
    pub(crate) async fn run(&self, in_flight: usize, duration: Duration) -> Result<Pace, Failure> {
        let own = UsageSource::own();
        let before = own.read().await;
        let next = Arc::new(AtomicUsize::new(0));
        let started = Instant::now();
        let callers: Vec<_> = self
            .connections
            .iter()
            .cycle()
            .take(in_flight)
            .map(|connection| {
                tokio::spawn(ask(connection.clone(), Arc::clone(&self.requests), Arc::clone(&next), started + duration))
            })
            .collect();
        let mut stats = CallerStats::default();
        for caller in callers {
            stats.add(caller.await?.map_err(call("a search"))?);
        }
        let elapsed_s = started.elapsed().as_secs_f64();
        let cpu_s = own.read().await.cpu_s_since(before);
        Ok(stats.pace(in_flight, elapsed_s, cpu_s))
    }

    /// Sends `rate` requests per second for `duration`, however many are in flight. At least one.
    async fn run_at(&self, rate: u32, duration: Duration) -> Result<Pace, Failure> {
        let own = UsageSource::own();
        let before = own.read().await;
        let (mut stats, mut calls, started) = (CallerStats::default(), JoinSet::new(), Instant::now());
        let count = (duration.as_secs_f64() * f64::from(rate)).ceil().max(1.0) as usize;
        for (number, connection) in (0..count).zip(self.connections.iter().cycle().cloned()) {
            let due = started + Duration::from_secs_f64(number as f64 / f64::from(rate));
            tokio::time::sleep_until(due.into()).await;
            let requests = Arc::clone(&self.requests);
            calls.spawn(async move {
                let found = connection.search(&requests[number % requests.len()]).await;
                (found, due.elapsed())
            });
            while let Some(ended) = calls.try_join_next() {
                stats.add_one(ended?)?;
            }
        }
        while let Some(ended) = calls.join_next().await {
            stats.add_one(ended?)?;
        }
        let elapsed_s = started.elapsed().as_secs_f64();
        let cpu_s = own.read().await.cpu_s_since(before);
        Ok(Pace { sent_per_s: Some(rate), ..stats.pace(0, elapsed_s, cpu_s) })
    }
}

/// One caller. Sends at least one request.
async fn ask<C: Connection>(
    connection: C,
    requests: Arc<[C::Search]>,
    next: Arc<AtomicUsize>,
    until: Instant,
) -> Result<CallerStats, CallError> {
    let mut stats = CallerStats::default();
    loop {
        let request = &requests[next.fetch_add(1, Ordering::Relaxed) % requests.len()];
        let sent = Instant::now();
        stats.queries += connection.search(request).await?.len() as u64;
        stats.latencies_ms.push(sent.elapsed().as_secs_f64() * 1e3);
        if Instant::now() >= until {
            return Ok(stats);
        }
    }
}

/// The measurements of one or more callers.
#[derive(Default)]
struct CallerStats {
    queries: u64,
    /// One per request that was answered.
    latencies_ms: Vec<f64>,
    /// One per request that was refused.
    refused_ms: Vec<f64>,
}

impl CallerStats {
    fn add(&mut self, other: CallerStats) {
        self.queries += other.queries;
        self.latencies_ms.extend(other.latencies_ms);
    }

    /// Adds a request that may have been refused.
    fn add_one(&mut self, (found, took): (Result<Vec<Vec<Neighbor>>, CallError>, Duration)) -> Result<(), Failure> {
        let took_ms = took.as_secs_f64() * 1e3;
        match found {
            Ok(found) => {
                self.queries += found.len() as u64;
                self.latencies_ms.push(took_ms);
            }
            Err(error) if error.is_overload() => self.refused_ms.push(took_ms),
            Err(error) => return Err(call("a search")(error)),
        }
        Ok(())
    }

    fn pace(mut self, in_flight: usize, elapsed_s: f64, generator_cpu_s: Option<f64>) -> Pace {
        self.latencies_ms.sort_by(f64::total_cmp);
        self.refused_ms.sort_by(f64::total_cmp);
        let percentile = |share| percentile(&self.latencies_ms, share);
        Pace {
            in_flight,
            sent_per_s: None,
            refused: self.refused_ms.len() as u64,
            refused_p99_ms: self::percentile(&self.refused_ms, 0.99),
            requests: self.latencies_ms.len() as u64,
            queries: self.queries,
            elapsed_s,
            queries_per_s: self.queries as f64 / elapsed_s,
            p50_ms: percentile(0.50),
            p95_ms: percentile(0.95),
            p99_ms: percentile(0.99),
            max_ms: percentile(1.0),
            generator_cpu_us_per_query: generator_cpu_s.map(|cpu_s| cpu_s * 1e6 / self.queries as f64),
        }
    }
}

/// The percentile `share` of `sorted` by nearest rank; 0 if it is empty.
fn percentile(sorted: &[f64], share: f64) -> f64 {
    let rank = (sorted.len() as f64 * share).ceil() as usize;
    sorted.get(rank.saturating_sub(1)).copied().unwrap_or(0.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_use_the_nearest_rank() {
        let hundred: Vec<f64> = (1..=100).map(f64::from).collect();
        let check = |sorted: &[f64], share: f64, want: f64| assert_eq!(percentile(sorted, share), want, "{share}");
        check(&hundred, 0.50, 50.0);
        check(&hundred, 0.95, 95.0);
        check(&hundred, 0.99, 99.0);
        check(&hundred, 1.0, 100.0);
        check(&[7.0], 0.5, 7.0);
        check(&[1.0, 2.0, 3.0], 0.5, 2.0);
        check(&[], 0.5, 0.0);
    }

    #[test]
    fn measurements_of_several_callers_are_combined() {
        let mut stats = CallerStats { queries: 4, latencies_ms: vec![3.0, 1.0], ..CallerStats::default() };
        stats.add(CallerStats { queries: 6, latencies_ms: vec![2.0], ..CallerStats::default() });
        let pace = stats.pace(2, 5.0, Some(0.001));
        assert_eq!((pace.in_flight, pace.requests, pace.queries, pace.queries_per_s), (2, 3, 10, 2.0));
        assert_eq!((pace.p50_ms, pace.max_ms, pace.generator_cpu_us_per_query), (2.0, 3.0, Some(100.0)));
    }
}
