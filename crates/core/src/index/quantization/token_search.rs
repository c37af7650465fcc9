//! Compares the rows of a query with [quantized tokens](super::tokens), as a matrix product of 8-bit and 4-bit integers.
//!
//! The *gain* of a pair of rows is their dot product. For Euclidean distances, half the squared length of the stored row is subtracted.
//! Either way, the nearest stored row has the highest gain. Gains leave out the mean of the stored rows, which is the same for all.

use quiver_model::stop::{Stop, Stopped};
use quiver_paging::pager::prefetch;
use quiver_simd::{Loop, widest};

use super::codes::{dot, length, rounding};
use super::tokens::{MIDDLE, TokenCoder, TokenCodes, is_ordinary, round_to_bytes};
use crate::distance::{Line, PANEL, TILE};

/// With so few dimensions, errors are far from normally distributed, and bounds allow for the worst case.
const WORST_CASE_DIM_MAX: usize = 32;
/// The rows of a longer query are not compared with each other. They are assumed to be all alike, which is the worst case.
const CORRELATED_ROWS_MAX: usize = 64;

/// A multivector in the form in which it is compared with codes.
pub(in crate::index) struct TokenQuery<'a> {
    coder: &'a TokenCoder,
    row_count: usize,
    /// The rows as 8-bit integers, padded to whole tiles.
    z: Vec<i8>,
    /// The step of each row, and its product with codes that stand for zero.
    terms: Vec<[f32; 2]>,
    /// The sum of the rows.
    sum: Vec<f32>,
    /// The sums of the lengths of the rows, of their squares, and of the lengths of their rounding errors.
    lengths: f32,
    squares: f32,
    errors: f32,
    /// The largest squared length of a row.
    square_max: f32,
    /// Errors of the same stored row add up for all query rows that match it. Their sum grows at most like a single one times this.
    spread: f32,
}

/// Reusable memory for comparisons.
#[derive(Debug, Default)]
pub(in crate::index) struct TokenBuffer {
    lines: Vec<Line>,
    best: Vec<[f32; PANEL]>,
    mean: Vec<f32>,
}

impl<'a> TokenQuery<'a> {
    /// The rows must be [rotated](TokenCoder::rotate).
    pub(in crate::index) fn new(coder: &'a TokenCoder, rotated: &[f32]) -> TokenQuery<'a> {
        widest(Prepare(coder, rotated))
    }

    pub(in crate::index) fn row_count(&self) -> usize {
        self.row_count
    }

    pub(in crate::index) fn square_max(&self) -> f32 {
        self.square_max
    }

    /// Returns the squared length of a typical row. Rows of zeros, which some models pad with, do not count.
    pub(in crate::index) fn typical_square(&self) -> f32 {
        (self.squares / self.lengths).powi(2)
    }

    /// Returns a lower bound of the MaxSim distance. It allows for so many standard deviations of the quantization error, and for all
    /// rounding errors. Manhattan distances have none.
    pub(in crate::index) fn lower_bound(
        &self,
        codes: &TokenCodes,
        deviations: f32,
        buffer: &mut TokenBuffer,
        stop: &Stop,
    ) -> Result<f32, Stopped> {
        let gain = widest(MaxSim { query: self, codes, buffer, stop })?;
        let (coder, of, count) = (self.coder, codes.summary(), self.row_count as f32);
        let (share, spread) = match coder.dim {
            ..=WORST_CASE_DIM_MAX => (1.0, self.lengths),
            dim => (deviations / (dim as f32).sqrt(), self.spread),
        };
        let (of_query, longest) = (share * self.errors * (of.radius + of.error), of.mean_length + of.radius + of.error);
        let rounding = 4.0 * (rounding(coder.dim) + count * f32::EPSILON);
        let bound = if coder.is_product {
            -gain - share * spread * of.error - of_query - rounding * self.lengths * longest
        } else {
            let upper = self.squares - 2.0 * gain;
            let slack = 2.0 * of_query + rounding * (self.squares + count * longest * longest);
            upper
                - slack
                - count * of.error * of.error
                - 2.0 * share * of.error * (count * (upper.max(0.0) + slack)).sqrt()
        };
        Ok(if bound.is_finite() { bound } else { f32::NEG_INFINITY })
    }

    /// Returns the `count` best stored rows for each row of the query, with their gains, best first. With `by_distance`, these are the
    /// nearest ones by Euclidean distance under any metric, which needs the codes of centroids.
    pub(in crate::index) fn best_rows(
        &self,
        codes: &TokenCodes,
        (count, by_distance): (usize, bool),
        buffer: &mut TokenBuffer,
        stop: &Stop,
    ) -> Result<Vec<(f32, u32)>, Stopped> {
        stop.poll_before(self.terms.len() * count * size_of::<(f32, u32)>())?;
        let mut best = vec![(f32::NEG_INFINITY, 0); self.terms.len() * count];
        let has_lengths = by_distance || !self.coder.is_product;
        widest(BestRows { query: self, codes, has_lengths, count, best: &mut best, lines: &mut buffer.lines, stop })?;
        best.truncate(self.row_count * count);
        Ok(best)
    }

    /// Returns the sum of the squared distances to the stored rows whose gains by distance have this sum.
    pub(in crate::index) fn squared_distances(&self, codes: &TokenCodes, gain: f32) -> f32 {
        self.squares - 2.0 * (gain + self.coder.mean(codes).zip(&self.sum).map(|(mean, x)| mean * x).sum::<f32>())
    }

    /// Passes the gains of each row of the query, including its padding, with each panel to `take`, after the numbers of that panel and
    /// row. It polls `stop` for each panel.
    #[inline(always)]
    fn each_gain(
        &self,
        (codes, has_lengths): (&TokenCodes, bool),
        lines: &mut Vec<Line>,
        stop: &Stop,
        mut take: impl FnMut(usize, usize, [f32; PANEL]),
    ) -> Result<(), Stopped> {
        let (width, (all_steps, all_lengths)) = (self.coder.width, codes.row_terms());
        lines.resize(width / 4, Line::default());
        for (number, (panel, of_rows)) in self.coder.panels(codes).zip(all_steps.chunks(PANEL)).enumerate() {
            stop.poll()?;
            prefetch(panel.as_ptr_range().end, panel.len() / size_of::<Line>());
            unpack(panel, of_rows.len(), lines);
            let steps = padded(of_rows, 0.0);
            let lengths = if has_lengths { &all_lengths[number * PANEL..] } else { &[0.0; PANEL][..] };
            let lengths = padded(&lengths[..of_rows.len()], f32::INFINITY);
            for (tile, (z, terms)) in
                self.z.chunks_exact(TILE * width).zip(self.terms.as_chunks::<TILE>().0).enumerate()
            {
                let z = &std::array::from_fn(|at| &z[at * width..][..width]);
                // SAFETY: each row has four bytes per line, the width is that of a panel, and the kernel was chosen for this CPU.
                let sums = unsafe { (self.coder.kernel)(z, lines) };
                for (at, (sums, [step, zero])) in sums.iter().zip(terms).enumerate() {
                    let mut gains = [0.0; PANEL];
                    for lane in 0..PANEL {
                        gains[lane] = (sums[lane] as f32 - zero) * (step * steps[lane]) - lengths[lane];
                    }
                    take(number, tile * TILE + at, gains);
                }
            }
        }
        Ok(())
    }
}

/// Expands a panel of `lanes` rows to a byte per dimension. The other lanes keep what they had.
#[inline(always)]
fn unpack(panel: &[u8], lanes: usize, lines: &mut [Line]) {
    let (low, high) = lines.split_at_mut(lines.len() / 2);
    for (at, (low, high)) in low.iter_mut().zip(high).enumerate() {
        let (rest, mut bytes) = (&panel[at * 4 * lanes..], [0; size_of::<Line>()]);
        match rest.first_chunk() {
            Some(whole) => bytes = *whole,
            None => bytes[..rest.len()].copy_from_slice(rest),
        }
        for (lane, word) in bytes.as_chunks::<4>().0.iter().map(|word| u32::from_le_bytes(*word)).enumerate() {
            low.0[lane] = (word & 0x0F0F_0F0F).to_le_bytes();
            high.0[lane] = (word >> 4 & 0x0F0F_0F0F).to_le_bytes();
        }
    }
}

#[inline(always)]
fn padded(values: &[f32], padding: f32) -> [f32; PANEL] {
    values.try_into().unwrap_or_else(|_| std::array::from_fn(|lane| values.get(lane).copied().unwrap_or(padding)))
}

/// Unlike [`f32::max`], this is a single instruction.
#[inline(always)]
fn larger(a: f32, b: f32) -> f32 {
    if b > a { b } else { a }
}

struct Prepare<'a, 'b>(&'a TokenCoder, &'b [f32]);

impl<'a> Loop for Prepare<'a, '_> {
    type Output = TokenQuery<'a>;

    #[inline(always)]
    fn run(self) -> TokenQuery<'a> {
        let Prepare(coder, rotated) = self;
        let (rows, padded_count) =
            (rotated.chunks_exact(coder.dim), (rotated.len() / coder.dim).next_multiple_of(TILE));
        let (z, terms, sum) = (vec![0; padded_count * coder.width], vec![[0.0; 2]; padded_count], vec![0.0; coder.dim]);
        let mut query = TokenQuery {
            coder,
            row_count: rows.len(),
            z,
            terms,
            sum,
            lengths: 0.0,
            squares: 0.0,
            errors: 0.0,
            square_max: 0.0,
            spread: 0.0,
        };
        let mut error = vec![0.0; coder.dim];
        for ((row, z), terms) in rows.clone().zip(query.z.chunks_exact_mut(coder.width)).zip(&mut query.terms) {
            let (step, square) = (round_to_bytes(row, z), dot(row, row));
            *terms = [step, MIDDLE * z.iter().map(|z| i32::from(*z)).sum::<i32>() as f32];
            error.iter_mut().zip(row).zip(&*z).for_each(|((error, x), z)| *error = x - step * f32::from(*z));
            query.sum.iter_mut().zip(row).for_each(|(sum, x)| *sum += x);
            query.errors += if is_ordinary(row, square) { length(&error) } else { f32::INFINITY };
            query.lengths += square.sqrt();
            query.squares += square;
            query.square_max = larger(query.square_max, square);
        }
        query.spread = query.lengths;
        if rows.len() <= CORRELATED_ROWS_MAX {
            let mut square = query.squares;
            for (at, row) in rows.clone().enumerate() {
                for earlier in rows.clone().take(at) {
                    square += 2.0 * dot(row, earlier).max(0.0);
                }
            }
            query.spread = square.sqrt();
        }
        query
    }
}

/// Returns the sum of the best gain of each row, including the mean.
struct MaxSim<'a> {
    query: &'a TokenQuery<'a>,
    codes: &'a TokenCodes,
    buffer: &'a mut TokenBuffer,
    stop: &'a Stop,
}

impl Loop for MaxSim<'_> {
    type Output = Result<f32, Stopped>;

    #[inline(always)]
    fn run(self) -> Self::Output {
        let MaxSim { query, codes, buffer: TokenBuffer { lines, best, mean }, stop } = self;
        best.clear();
        best.resize(query.terms.len(), [f32::NEG_INFINITY; PANEL]);
        query.each_gain(
            (codes, !query.coder.is_product),
            lines,
            stop,
            #[inline(always)]
            |_, row, gains| best[row] = std::array::from_fn(|lane| larger(best[row][lane], gains[lane])),
        )?;
        mean.clear();
        mean.extend(query.coder.mean(codes));
        let mut sum = dot(mean, &query.sum);
        for lanes in &best[..query.row_count] {
            let eight: [f32; 8] = std::array::from_fn(|lane| larger(lanes[lane], lanes[lane + 8]));
            let four: [f32; 4] = std::array::from_fn(|lane| larger(eight[lane], eight[lane + 4]));
            sum += larger(larger(four[0], four[2]), larger(four[1], four[3]));
        }
        Ok(sum)
    }
}

struct BestRows<'a> {
    query: &'a TokenQuery<'a>,
    codes: &'a TokenCodes,
    has_lengths: bool,
    count: usize,
    best: &'a mut [(f32, u32)],
    lines: &'a mut Vec<Line>,
    stop: &'a Stop,
}

impl Loop for BestRows<'_> {
    type Output = Result<(), Stopped>;

    #[inline(always)]
    fn run(self) -> Self::Output {
        let BestRows { query, codes, has_lengths, count, best, lines, stop } = self;
        let mut bounds = vec![f32::NEG_INFINITY; query.terms.len()];
        query.each_gain(
            (codes, has_lengths),
            lines,
            stop,
            #[inline(always)]
            |panel, row, gains| {
                let bound = &mut bounds[row];
                if gains.iter().fold(false, |is_any, gain| is_any | (*gain > *bound)) {
                    let best = &mut best[row * count..][..count];
                    // With a copy, the gains are stored only in this rare case.
                    insert_better(best, panel, &{ gains });
                    *bound = best[count - 1].0;
                }
            },
        )
    }
}

/// Inserts the rows of a panel that are better than the last of `best`. If this were inlined, the compiler would not keep all gains of a
/// panel in one register.
#[inline(never)]
fn insert_better(best: &mut [(f32, u32)], panel: usize, gains: &[f32; PANEL]) {
    for (number, gain) in ((panel * PANEL) as u32..).zip(gains) {
        if best.last().is_some_and(|(last, _)| gain > last) {
            let at = best.partition_point(|(other, _)| other >= gain);
            best.copy_within(at..best.len() - 1, at + 1);
            best[at] = (*gain, number);
        }
    }
}

#[cfg(test)]
mod tests {
    use quiver_model::Metric;
    use quiver_paging::testing::Numbers;

    use super::*;
    use crate::distance::{Distances, max_sim_until};

    fn rows(numbers: &mut Numbers, count: usize, dim: usize, (scale, shift): (f32, f32)) -> Vec<f32> {
        (0..count * dim).map(|_| shift + scale * numbers.unit()).collect()
    }

    /// Returns the lower bound and the exact distance.
    fn compare(metric: Metric, dim: usize, query: &[f32], stored: &[f32]) -> (f32, f32) {
        let (coder, stop) = (TokenCoder::new(dim, metric), Stop::new());
        let prepared = TokenQuery::new(&coder, &coder.rotate(query));
        let bound = prepared.lower_bound(&coder.encode(stored), 6.0, &mut TokenBuffer::default(), &stop).unwrap();
        (bound, max_sim_until(&Distances::new(metric), dim, (query, stored), &stop).unwrap())
    }

    #[test]
    fn bounds_hold_for_every_shape_and_magnitude() {
        let mut numbers = Numbers(1);
        for metric in [Metric::Dot, Metric::Euclid] {
            for dim in [1, 2, 7, 32, 33, 100, 128] {
                for (query_count, count) in [(1, 1), (1, 17), (9, 2), (32, 48), (70, 21)] {
                    for range in
                        [(1.0, 0.0), (1.0, 300.0), (0.0, 2.0), (0.0, 0.0), (1e-25, 0.0), (1e17, 0.0), (3e38, 0.0)]
                    {
                        let stored = rows(&mut numbers, count, dim, range);
                        for query in
                            [rows(&mut numbers, query_count, dim, range), rows(&mut numbers, 3, dim, (1.0, 0.0))]
                        {
                            let (bound, exact) = compare(metric, dim, &query, &stored);
                            assert!(
                                bound <= exact,
                                "{metric:?} {dim} {query_count} {count} {range:?}: {bound} > {exact}"
                            );
                        }
                    }
                }
            }
        }
    }

    #[test]
    fn bounds_are_tight_enough_to_tell_a_match_from_another_document() {
        let mut numbers = Numbers(2);
        for (metric, shift) in [(Metric::Dot, 0.0), (Metric::Euclid, 0.0), (Metric::Euclid, 5.0)] {
            let [matching, other] = [(); 2].map(|()| rows(&mut numbers, 37, 128, (1.0, shift)));
            let query = &matching[20 * 128..];
            let ((_, near), (bound, far)) =
                (compare(metric, 128, query, &matching), compare(metric, 128, query, &other));
            assert!(far - bound < (far - near) / 4.0, "{metric:?}: {near} {bound} {far}");
        }
    }

    #[test]
    fn each_decoded_row_is_nearest_to_its_own_code() {
        let (coder, stop) = (TokenCoder::new(40, Metric::Dot), Stop::counting());
        let codes = coder.encode_centroids(&rows(&mut Numbers(3), 35, 40, (1.0, 4.0)));
        let mut decoded = Vec::new();
        (0..35).for_each(|row| coder.decode(&codes, row, &mut decoded));
        let best = TokenQuery::new(&coder, &decoded).best_rows(&codes, (3, true), &mut TokenBuffer::default(), &stop);
        for (row, best) in (0..).zip(best.unwrap().chunks(3)) {
            assert!(best[0].1 == row && best[0].0 > best[1].0 && best[1].0 > best[2].0, "{row}: {best:?}");
        }
        assert_eq!(stop.poll_count(), 1 + 3, "it polls before it allocates, and for each panel");
    }

    #[test]
    fn written_codes_are_read_only_if_they_are_whole() {
        let coder = TokenCoder::new(24, Metric::Euclid);
        let (mut bytes, mut again) = (Vec::new(), Vec::new());
        coder.encode(&rows(&mut Numbers(4), 19, 24, (1.0, 0.0))).write(&mut bytes);
        coder.read(&bytes, false).unwrap().write(&mut again);
        assert_eq!(bytes, again);
        assert!((0..bytes.len()).all(|len| coder.read(&bytes[..len], false).is_none()));
    }
}
