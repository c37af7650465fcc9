//! Approximate search for many queries at once: each walks through the graph on the device, a workgroup per query, and
//! what it found is compared by the processor.
//!
//! A single query is answered sooner by the processor. A card is filled by some hundred.

use super::GpuError;
use super::device::{empty_buffer, filled_buffer};
use super::resident::Resident;
use super::scan::NONE;
use crate::index::search::Stop;

/// Limits of the kernel: candidates in a pool, links per row, and vec4 per code.
const POOL_MAX: usize = 512;
const DEGREE_MAX: u32 = 128;
const WIDTH_MAX: usize = 256;

impl Resident {
    /// The pool of each query's walk: up to `length` candidates in the form of [`Candidate`](crate::index::search::Candidate), sorted.
    pub(in crate::index) fn walk(
        &self,
        query_codes: &[u32],
        length: usize,
        stop: &Stop,
    ) -> Result<Vec<Vec<u64>>, GpuError> {
        let (Some(links), [part]) = (&self.links, self.parts.as_slice()) else {
            return Err(GpuError::Unsuited("a graph search needs the graph, and all quantized vectors in one buffer"));
        };
        if links.degree > DEGREE_MAX || self.encoder.width() > WIDTH_MAX || length > POOL_MAX {
            return Err(GpuError::Unsuited("`m`, `hnsw_ef` or the dimensions are too large for a GPU graph search"));
        }
        let query_count = query_codes.len() / self.encoder.code_len();
        let parameters = [self.encoder.width() as u32, links.degree, length as u32, links.seed_count];
        let bytes = query_count * length * size_of::<u64>();
        let pools = self.device.run(stop, bytes, |device, queue, commands| {
            let query_codes = filled_buffer(device, queue, query_codes);
            let nearest = empty_buffer(device, bytes as u64);
            let kernel = &self.device.walk;
            let buffers = kernel.bind(device, &[&part.codes, &links.rows, &links.seeds, &query_codes, &nearest]);
            let mut pass = commands.begin_compute_pass(&wgpu::ComputePassDescriptor::default());
            kernel.dispatch(&mut pass, &buffers, parameters, (query_count as u32, 1));
            drop(pass);
            nearest
        })?;
        let pools = pools.chunks(length).map(|pool| {
            let mut pool: Vec<u64> = pool.iter().copied().filter(|candidate| *candidate != NONE).collect();
            // A walk may meet a slot again after it forgot it.
            pool.dedup();
            pool
        });
        Ok(pools.collect())
    }
}
