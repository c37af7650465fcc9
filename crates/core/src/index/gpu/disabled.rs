//! In the place of `gpu` in builds without that feature: there is no GPU, and the processor does everything.

mod types;

use quiver_model::Metric;

use crate::index::search::{Stop, Stopped};

pub use types::{Anchor, GpuCounts, GpuError, GpuSettings, GpuUnavailable, Near};

/// An open GPU. There is none.
#[derive(Debug)]
pub enum Gpu {}

/// As in `gpu`.
impl Gpu {
    pub fn open(_settings: GpuSettings) -> Result<Gpu, GpuUnavailable> {
        Err(GpuUnavailable::NotBuilt)
    }

    pub fn reopen(&self) -> Result<(), GpuUnavailable> {
        match *self {}
    }

    pub fn name(&self) -> String {
        match *self {}
    }

    pub fn failure(&self) -> Option<GpuError> {
        match *self {}
    }

    pub fn last_error(&self) -> Option<GpuError> {
        match *self {}
    }

    pub fn counts(&self) -> GpuCounts {
        match *self {}
    }

    pub fn near_each_other(
        &self,
        _metric: Metric,
        _vectors: &[&[f32]],
        _k: usize,
        _stop: &Stop,
    ) -> Result<Option<Vec<Near>>, Stopped> {
        match *self {}
    }
}
