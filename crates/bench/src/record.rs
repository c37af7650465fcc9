//! The results as they are written to JSON. Units are part of the names.

use std::fs;
use std::thread::available_parallelism;
use std::time::SystemTime;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::flags::Transport;
use crate::wire::ServerVersion;

/// The environment and parameters of a measurement.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Setting {
    /// The version of this program.
    pub(crate) version: String,
    pub(crate) started_unix_s: u64,
    /// The machine that runs the load generator.
    pub(crate) cpu_model: Option<String>,
    pub(crate) cores: usize,
    /// The flags, without API keys.
    pub(crate) parameters: Value,
}

impl Setting {
    /// Describes this machine, now.
    pub(crate) fn new(parameters: &impl Serialize) -> Setting {
        let cpu = fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
        let model = cpu.lines().find_map(|line| line.strip_prefix("model name")?.split_once(':'));
        Setting {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            started_unix_s: SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).map_or(0, |age| age.as_secs()),
            cpu_model: model.map(|(_, name)| name.trim().to_owned()),
            cores: available_parallelism().map_or(0, usize::from),
            // Only fails for paths that are not UTF-8.
            parameters: serde_json::to_value(parameters).unwrap_or_default(),
        }
    }
}

#[derive(Clone, Debug, Serialize)]
pub(crate) struct LoadRecord {
    pub(crate) setting: Setting,
    pub(crate) server: ServerVersion,
    pub(crate) points: u64,
    pub(crate) dim: usize,
    pub(crate) upload_s: f64,
    pub(crate) points_per_s: f64,
    /// From the first upsert until everything was indexed.
    pub(crate) indexed_s: f64,
    /// Fewer than `points` if the server searches some vectors exactly.
    pub(crate) indexed_vectors: u64,
    pub(crate) server_cpu_s: Option<f64>,
    /// Peak resident memory during the load, sampled.
    pub(crate) server_peak_bytes: Option<u64>,
    pub(crate) server_resident_bytes: Option<u64>,
    /// Bytes written to disk per byte of uploaded vectors.
    pub(crate) server_written: Option<f64>,
    pub(crate) updates: Option<UpdatesRecord>,
}

/// The results of replacing points.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct UpdatesRecord {
    pub(crate) points: usize,
    pub(crate) points_per_s: f64,
    pub(crate) server_written: Option<f64>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct SearchRecord {
    /// Name of the run in plots.
    pub(crate) label: String,
    pub(crate) setting: Setting,
    pub(crate) server: ServerVersion,
    pub(crate) queries: usize,
    /// Neighbors requested and compared.
    pub(crate) limit: usize,
    /// Queries per request.
    pub(crate) batch: usize,
    pub(crate) recall_against: Truth,
    pub(crate) cells: Vec<Cell>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Truth {
    /// The neighbors in a file.
    File,
    /// The results of the server's own exact search.
    ExactSearch,
}

/// The results of one combination of `ef` and concurrency.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Cell {
    /// `None`: the server's default, or exact search.
    pub(crate) ef: Option<u64>,
    pub(crate) exact: bool,
    /// `None` if no query has a true neighbor.
    pub(crate) recall: Option<f64>,
    pub(crate) pace: Pace,
    pub(crate) server_cpu_s: Option<f64>,
    pub(crate) server_cpu_us_per_query: Option<f64>,
    pub(crate) server_resident_bytes: Option<u64>,
}

/// Throughput and latencies, as measured by the callers.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Pace {
    /// 0: requests were sent at a rate.
    pub(crate) in_flight: usize,
    #[serde(default)]
    pub(crate) sent_per_s: Option<u32>,
    #[serde(default)]
    pub(crate) refused: u64,
    #[serde(default)]
    pub(crate) refused_p99_ms: f64,
    pub(crate) requests: u64,
    pub(crate) queries: u64,
    pub(crate) elapsed_s: f64,
    pub(crate) queries_per_s: f64,
    /// Latencies of requests that were answered.
    pub(crate) p50_ms: f64,
    pub(crate) p95_ms: f64,
    pub(crate) p99_ms: f64,
    pub(crate) max_ms: f64,
    pub(crate) generator_cpu_us_per_query: Option<f64>,
}

/// The results of `bench null`.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct NullRecord {
    pub(crate) setting: Setting,
    pub(crate) cells: Vec<NullCell>,
}

#[derive(Clone, Debug, Serialize)]
pub(crate) struct NullCell {
    pub(crate) transport: Transport,
    pub(crate) pace: Pace,
}
