//! What openraft uses of the crate `base2histogram`, without its memory.
//!
//! openraft keeps histograms in every Raft group, also without its feature `runtime-stats`, which is the only way to read them, and which
//! Quiver does not turn on. The first histogram makes the crate compute 22 MiB of tables. These types record nothing.

use std::fmt;
use std::marker::PhantomData;

/// Stays empty.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Histogram<T = ()>(PhantomData<T>);

impl<T> Histogram<T> {
    pub fn new() -> Histogram<T> {
        Histogram(PhantomData)
    }

    pub fn record(&mut self, _value: u64) {}

    pub fn record_n(&mut self, _value: u64, _count: u64) {}

    pub fn percentile_stats(&self) -> PercentileStats {
        PercentileStats::default()
    }
}

/// Of no samples.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PercentileStats {
    pub samples: u64,
    pub p0_1: u64,
    pub p1: u64,
    pub p5: u64,
    pub p10: u64,
    pub p50: u64,
    pub p90: u64,
    pub p99: u64,
    pub p99_9: u64,
}

impl fmt::Display for PercentileStats {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("not recorded")
    }
}

/// Shows nothing.
#[derive(Clone, Copy, Debug, Default)]
pub struct AsciiChart;

impl AsciiChart {
    pub fn new() -> AsciiChart {
        AsciiChart
    }

    pub fn add(self, _name: &str, _histogram: Histogram) -> AsciiChart {
        self
    }

    pub fn detailed(&self) -> &'static str {
        ""
    }
}
