//! Exact search: the bounds of all codes for a batch of queries, of which each query keeps the lowest, and then the
//! exact distances of these vectors, computed by the processor.
//!
//! So distances and order are those of the index's own scans. What was not kept has a bound that is no lower than the
//! highest one that was. If that does not rule it out, more is kept, and after that the query is left to the processor.

use quiver_model::Slot;
use quiver_paging::slots::slots_of_word;

use super::GpuError;
use super::device::{empty_buffer, filled_buffer};
use super::resident::Resident;
use crate::index::search::Stop;

/// Most queries of a batch.
pub(in crate::index) const QUERIES_MAX: usize = 1_024;
/// Most candidates that a query keeps.
pub(in crate::index) const LENGTH_MAX: usize = 1_024;
/// What follows the candidates of a list that is not full.
pub(in crate::index) const NONE: u64 = u64::MAX;

/// Rows and queries of a workgroup of the kernel that computes bounds.
const SIDE: u32 = 128;
/// Bounds that are computed between two selections. Few enough for the caches of a large device.
const SCORES: u32 = 8 << 20;
/// Packed products of two vec4 of a code.
const PRODUCTS_PER_VEC4: u64 = 4;
/// Candidates of a query's list between two spans, of 8 bytes.
const ROOM: u64 = 2_048;

/// The flags of the kernel that selects candidates.
const FIRST: u32 = 1;
const LAST: u32 = 2;

impl Resident {
    /// The `length` members with the lowest bounds, for each query: candidates in the form of [`Candidate`](crate::index::search::Candidate), sorted,
    /// and [`NONE`] behind them. Members are bits by slot.
    pub(in crate::index) fn scan(
        &self,
        query_codes: &[u32],
        members: &[u64],
        length: usize,
        stop: &Stop,
    ) -> Result<Vec<u64>, GpuError> {
        let query_count = (query_codes.len() / self.encoder.code_len()) as u32;
        let spans = self.spans(members, SCORES / query_count.next_multiple_of(SIDE) / SIDE * SIDE);
        let Some(longest) = spans.iter().map(|(_, slots)| slots.len() as u64).max() else {
            return Ok(vec![NONE; query_count as usize * length]);
        };
        let (width, of_list) = (self.encoder.width() as u32, length * size_of::<u64>());
        self.device.run(stop, query_count as usize * of_list, |device, queue, commands| {
            let query_codes = filled_buffer(device, queue, query_codes);
            let members = filled_buffer(device, queue, members);
            let scores = empty_buffer(device, longest * u64::from(query_count) * 4);
            let lists = empty_buffer(device, ROOM * u64::from(query_count) * 8);
            let ends = empty_buffer(device, u64::from(query_count) * 16);
            let nearest = empty_buffer(device, u64::from(query_count) * of_list as u64);
            let Self { parts, device: kernels, .. } = self;
            let of_parts: Vec<wgpu::BindGroup> =
                parts.iter().map(|part| kernels.score.bind(device, &[&part.codes, &query_codes, &scores])).collect();
            let selection = kernels.select.bind(device, &[&scores, &members, &lists, &ends, &nearest]);
            let products = u64::from(SCORES) * u64::from(width) * PRODUCTS_PER_VEC4;
            let at_once = (kernels.products_max / products).max(1) as usize;
            for begin in (0..spans.len()).step_by(at_once) {
                if begin > 0 {
                    let next = device.create_command_encoder(&wgpu::CommandEncoderDescriptor::default());
                    queue.submit([std::mem::replace(commands, next).finish()]);
                }
                let mut pass = commands.begin_compute_pass(&wgpu::ComputePassDescriptor::default());
                for (i, (part, slots)) in spans.iter().enumerate().skip(begin).take(at_once) {
                    let (first, count) = (slots.start, slots.len() as u32);
                    let row = first - parts[*part].slots.start;
                    let tiles = (count.div_ceil(SIDE), query_count.div_ceil(SIDE));
                    kernels.score.dispatch(&mut pass, &of_parts[*part], [row, count, query_count, width], tiles);
                    let flags = u32::from(i == 0) * FIRST + u32::from(i + 1 == spans.len()) * LAST;
                    let parameters = [first, count, length as u32, flags];
                    kernels.select.dispatch(&mut pass, &selection, parameters, (query_count, 1));
                }
            }
            nearest
        })
    }

    /// Runs of up to `count_max` slots that have members, with the number of the part in which they are.
    fn spans(&self, members: &[u64], count_max: u32) -> Vec<(usize, std::ops::Range<u32>)> {
        let bound = members.len() as u32 * u64::BITS;
        let mut spans = Vec::new();
        for (i, part) in self.parts.iter().enumerate() {
            let end = part.slots.end.min(bound);
            for start in (part.slots.start..end).step_by(count_max as usize) {
                let slots = start..end.min(start + count_max);
                let words = (slots.start / u64::BITS) as usize..slots.end.div_ceil(u64::BITS) as usize;
                if members[words].iter().any(|word| *word != 0) {
                    spans.push((i, slots));
                }
            }
        }
        spans
    }
}

/// How many bits are set.
pub(in crate::index) fn count(members: &[u64]) -> usize {
    members.iter().map(|word| word.count_ones() as usize).sum()
}

/// The slots whose bits are set.
pub(in crate::index) fn slots(members: &[u64]) -> impl Iterator<Item = Slot> + '_ {
    members.iter().enumerate().flat_map(|(i, word)| slots_of_word(i, *word))
}
