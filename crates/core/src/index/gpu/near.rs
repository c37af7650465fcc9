//! The vectors near to others, for scores that only the caller can compute: the device rules out most, and says how far
//! away these are at least.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use quiver_model::Metric;

use super::bounds::{BOUND_MIN, Encoder, EncoderBuffer};
use super::device::filled_buffer;
use super::resident::{Part, Resident};
use super::scan::{LENGTH_MAX, NONE};
use super::{Gpu, GpuError, Near};
use crate::index::search::{Candidate, Stop, Stopped};

impl Resident {
    /// Up to `length` members near to each query.
    pub(in crate::index) fn near(
        &self,
        query_codes: &[u32],
        members: &[u64],
        length: usize,
        stop: &Stop,
    ) -> Result<Vec<Near>, GpuError> {
        /// Queries at a time. Fewer than a search has, since a matrix needs memory for its codes, too.
        const QUERIES_MAX: usize = 256;
        let mut near = Vec::new();
        for query_codes in query_codes.chunks(QUERIES_MAX * self.encoder.code_len()) {
            let lists = self.scan(query_codes, members, length, stop)?;
            near.extend(lists.chunks(length).map(from_list));
        }
        Ok(near)
    }
}

/// From candidates that are sorted by their bounds, with [`NONE`] behind them.
fn from_list(list: &[u64]) -> Near {
    let candidate = |bits: &u64| (*bits != NONE).then(|| Candidate::from_bits(*bits));
    let bound = |last: Candidate| if last.distance() > BOUND_MIN { last.distance() } else { f32::NEG_INFINITY };
    let slots = list.iter().filter_map(candidate).map(Candidate::slot).collect();
    Near { slots, beyond: list.last().and_then(candidate).map(bound) }
}

impl Gpu {
    /// Of these vectors, which are in no index, those near to each, itself among them: some times `k`. Slots are their
    /// positions. None if the device does not answer, or there are too few or too many.
    ///
    /// # Panics
    /// If they differ in length.
    pub fn near_each_other(
        &self,
        metric: Metric,
        vectors: &[&[f32]],
        k: usize,
        stop: &Stop,
    ) -> Result<Option<Vec<Near>>, Stopped> {
        self.done(self.compare_all(metric, vectors, k, stop))
    }

    fn compare_all(&self, metric: Metric, vectors: &[&[f32]], k: usize, stop: &Stop) -> Result<Vec<Near>, GpuError> {
        /// Bytes of all codes.
        const BYTES_MAX: usize = 24 << 20;
        /// Vectors that codes are centered on.
        const SAMPLE_MAX: usize = 1_024;
        let (count, dim) = (vectors.len(), vectors.first().map_or(0, |vector| vector.len()));
        let multiplied = (count as u64).saturating_mul(count as u64).saturating_mul(dim as u64);
        let length = k.saturating_add(1).saturating_mul(4).max(64);
        if multiplied < self.settings.scan_min.max(1) || length > LENGTH_MAX || metric == Metric::Manhattan {
            return Err(GpuError::Unsuited("the search is too small, its limit too large, or its metric unsupported"));
        }
        let sample: Vec<Vec<f32>> =
            vectors.iter().step_by(count.div_ceil(SAMPLE_MAX)).map(|vector| vector.to_vec()).collect();
        let encoder = Encoder::new(dim, metric, &sample);
        if count.saturating_mul(4 * encoder.code_len()) > BYTES_MAX {
            return Err(GpuError::Unsuited("too many vectors"));
        }
        let (mut buffer, mut rows, mut queries) = (EncoderBuffer::default(), Vec::new(), Vec::new());
        for vector in vectors {
            stop.poll()?;
            encoder.encode_row(vector, &mut buffer, &mut rows);
            if !encoder.encode_query(vector, &mut buffer, &mut queries) {
                return Err(GpuError::Unsuited("a vector's norm is too large for the GPU"));
            }
        }
        let device = self.device()?;
        let codes = device.call(|device, queue| filled_buffer(device, queue, &rows))?;
        let parts = vec![Part { codes, slots: 0..count as u32 }];
        let resident = Resident { device, encoder: Arc::new(encoder), parts, links: None };
        let near = resident.near(&queries, &vec![u64::MAX; count.div_ceil(64)], length, stop)?;
        self.counts.scanned.fetch_add(1, Ordering::Relaxed);
        Ok(near)
    }
}
