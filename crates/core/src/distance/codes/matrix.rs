//! Distances between many codes and many others, as a matrix product.
//!
//! A [`CodeMatrix`] stores the upper four bits of its codes transposed, so that each lane of a SIMD register belongs to another code.
//! A register is loaded once for [`TILE`] queries, and no sums across lanes are needed.

use super::{Code, CodeDistances, CodeTerms, Layout, coarse_step};
use crate::distance::Simd;

/// The number of queries that are compared with a matrix at once.
pub(crate) const TILE: usize = 8;
/// The number of codes in a panel, which is the number of 32-bit lanes in the widest register.
pub(crate) const PANEL: usize = 16;
/// A kernel adds up this many words of four dimensions in 16 bits. Codes are padded to a multiple of it.
pub(super) const WORDS_AT_ONCE: usize = 8;

/// The same four dimensions of all codes of a panel.
#[derive(Clone, Copy, Debug, Default)]
#[repr(align(64))]
pub(crate) struct Line(pub(crate) [[u8; 4]; PANEL]);

/// Returns the dot products of each query with each code of a panel.
///
/// # Safety
/// Each query has four bytes per line, the number of lines is a multiple of [`WORDS_AT_ONCE`], and the CPU has the kernel's
/// instructions.
pub(crate) type PanelKernel = unsafe fn(queries: &[&[i8]; TILE], panel: &[Line]) -> [[i32; PANEL]; TILE];

pub(crate) fn panel_kernel(simd: Simd) -> PanelKernel {
    match simd {
        #[cfg(target_arch = "aarch64")]
        Simd::Neon => super::arm::neon::panel,
        #[cfg(target_arch = "x86_64")]
        Simd::Avx2 => super::x86::avx2::panel,
        #[cfg(target_arch = "x86_64")]
        Simd::AvxVnni => super::x86::avx_vnni::panel,
        #[cfg(target_arch = "x86_64")]
        Simd::Avx512 => super::x86::avx512::panel,
        #[cfg(target_arch = "x86_64")]
        Simd::Avx512Vnni => super::x86::avx512_vnni::panel,
        _ => scalar,
    }
}

fn scalar(queries: &[&[i8]; TILE], panel: &[Line]) -> [[i32; PANEL]; TILE] {
    queries.map(|query| {
        std::array::from_fn(|lane| {
            let code = panel.iter().flat_map(|line| line.0[lane]);
            code.zip(query).map(|(half, z)| i32::from(half) * i32::from(*z)).sum()
        })
    })
}

/// An 8-bit code in the form in which it is compared with a matrix.
pub(crate) struct MatrixQuery {
    z: Vec<i8>,
    step: f32,
    bias: f32,
    sum: i32,
}

impl MatrixQuery {
    pub(crate) fn new(codes: &CodeDistances, row: Code<'_>) -> MatrixQuery {
        let mut z = vec![0; 4 * words(codes.shape.dim)];
        let terms = codes.read_components(row, &mut z[..codes.shape.dim]);
        MatrixQuery { z, step: codes.factor * terms.step, bias: bias(codes, terms), sum: terms.sum }
    }

    pub(crate) fn components(&self) -> &[i8] {
        &self.z
    }
}

/// A copy of some 8-bit codes, reduced to 4 bits.
#[derive(Debug)]
pub(crate) struct CodeMatrix {
    codes: CodeDistances,
    kernel: PanelKernel,
    len: usize,
    lines: Vec<Line>,
    /// The steps and the biases of each panel. Unused lanes have an infinite bias.
    terms: Vec<[[f32; PANEL]; 2]>,
    /// The upper halves of the code that is being added.
    halves: Vec<u8>,
}

impl CodeMatrix {
    /// # Panics
    /// If the codes do not have 8 bits.
    pub(crate) fn new(codes: &CodeDistances) -> CodeMatrix {
        assert!(codes.takes_rows());
        let (kernel, halves) = (panel_kernel(Simd::in_use()), vec![0; 4 * words(codes.shape.dim)]);
        CodeMatrix { codes: *codes, kernel, len: 0, lines: Vec::new(), terms: Vec::new(), halves }
    }

    pub(crate) fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn clear(&mut self) {
        self.len = 0;
        self.terms.clear();
    }

    /// Appends a stored code.
    pub(crate) fn push(&mut self, row: Code<'_>) {
        let (dim, part) = (self.codes.shape.dim, row.first);
        let terms = CodeTerms::read(part);
        let step = if self.codes.is_split() {
            let (low, high) = self.halves[..dim].split_at_mut(dim.div_ceil(2));
            low.iter_mut().zip(part).for_each(|(half, byte)| *half = byte & 0x0F);
            high.iter_mut().zip(part).for_each(|(half, byte)| *half = byte >> 4);
            coarse_step(part)
        } else {
            self.halves[..dim].iter_mut().zip(part).for_each(|(half, byte)| *half = byte >> 4);
            terms.step * unbiasing_factor(&part[..dim])
        };
        self.push_halves(step, bias(&self.codes, terms));
    }

    /// Appends the mean of one or more queries. Under every metric, a query ranks such means by their Euclidean distances.
    pub(crate) fn push_mean(&mut self, queries: &[&MatrixQuery]) {
        /// The best step for 16 levels and normally distributed values, in standard deviations.
        const STEP: f32 = 0.335;
        let mut mean = vec![0.0; self.codes.shape.dim];
        for query in queries {
            let weight = query.step / self.codes.factor / queries.len() as f32;
            mean.iter_mut().zip(&query.z).for_each(|(sum, z)| *sum += weight * f32::from(*z));
        }
        let square: f32 = mean.iter().map(|x| x * x).sum();
        let (step, mut along) = (STEP * (square / mean.len() as f32).sqrt(), f32::MIN_POSITIVE);
        for (half, x) in self.halves.iter_mut().zip(mean) {
            *half = ((x / step + 8.0) as u8).min(15);
            along += x * 16.0 * (f32::from(*half) - 7.5);
        }
        self.push_halves(square / along, -self.codes.factor / 2.0 * square);
    }

    fn push_halves(&mut self, step: f32, bias: f32) {
        let (panel, lane, words) = (self.len / PANEL, self.len % PANEL, self.halves.as_chunks().0);
        if lane == 0 {
            self.lines.resize(self.lines.len().max((panel + 1) * words.len()), Line::default());
            self.terms.push([[0.0; PANEL], [f32::INFINITY; PANEL]]);
        }
        self.lines[panel * words.len()..].iter_mut().zip(words).for_each(|(line, word)| line.0[lane] = *word);
        let [steps, biases] = &mut self.terms[panel];
        (steps[lane], biases[lane]) = (step / 2.0, bias);
        self.len += 1;
    }

    /// Calls `take` with the positions of a query and a code, and their estimated distance, if that is below the query's bound.
    /// `take` returns the query's new bound. The caller should run this in a [`Loop`](crate::distance::Loop).
    ///
    /// # Panics
    /// If a query has other dimensions than the codes.
    #[inline(always)]
    pub(crate) fn scan(
        &self,
        queries: [&MatrixQuery; TILE],
        mut bounds: [f32; TILE],
        mut take: impl FnMut(usize, usize, f32) -> f32,
    ) {
        let (words, z) = (words(self.codes.shape.dim), queries.map(|query| query.z.as_slice()));
        assert!(z.iter().all(|z| z.len() == 4 * words));
        for (number, (panel, [steps, biases])) in self.lines.chunks_exact(words).zip(&self.terms).enumerate() {
            // SAFETY: the lengths are as asserted, and the kernel was chosen for this CPU.
            let sums = unsafe { (self.kernel)(&z, panel) };
            let (mut distances, mut masks) = ([[0.0; PANEL]; TILE], [0_u16; TILE]);
            for (at, query) in queries.iter().enumerate() {
                let (offset, mut mask) = (Layout::Split.sum_offset_per_z() * query.sum, 0_u32);
                for lane in 0..PANEL {
                    let product = ((sums[at][lane] << 5) - offset) as f32;
                    distances[at][lane] = (query.bias + biases[lane]) + product * (query.step * steps[lane]);
                    mask |= u32::from(distances[at][lane] < bounds[at]) << lane;
                }
                masks[at] = mask as u16;
            }
            // One loop for all queries has fewer branches to mispredict.
            let mut near = masks.iter().rev().fold(0_u128, |near, mask| near << PANEL | u128::from(*mask));
            while near != 0 {
                let (at, lane) = (near.trailing_zeros() as usize / PANEL, near.trailing_zeros() as usize % PANEL);
                near &= near - 1;
                bounds[at] = take(at, number * PANEL + lane, distances[at][lane]);
            }
        }
    }
}

/// Returns the number of lines in a panel.
pub(crate) fn words(dim: usize) -> usize {
    dim.div_ceil(4).next_multiple_of(WORDS_AT_ONCE)
}

fn bias(codes: &CodeDistances, terms: CodeTerms) -> f32 {
    if codes.is_exact() { terms.bias as i32 as f32 } else { f32::from_bits(terms.bias) }
}

/// The factor that makes the product of a code with its own upper halves exact. Split codes have it in their coarse step.
fn unbiasing_factor(code: &[u8]) -> f32 {
    let (mut square, mut along) = (0, 0);
    for byte in code {
        let (z, twice_coarse) = (i16::from(*byte) - 128, 2 * (i16::from(byte & 0xF0) - 128) + 15);
        square += i32::from(z * z);
        along += i32::from(z * twice_coarse);
    }
    2.0 * square as f32 / along.max(1) as f32
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::distance::CodeBits;

    #[test]
    fn all_kernels_agree_on_random_and_extreme_values() {
        let mut rng = fastrand::Rng::with_seed(1);
        let word = |rng: &mut fastrand::Rng, lane| [(); 4].map(|()| if lane == 0 { 15 } else { rng.u8(..16) });
        let panel: Vec<Line> = (0..24).map(|_| Line(std::array::from_fn(|lane| word(&mut rng, lane)))).collect();
        let mut queries = [(); TILE].map(|()| [(); 96].map(|()| rng.i8(..)));
        (queries[0], queries[1]) = ([i8::MIN; 96], [i8::MAX; 96]);
        let queries = queries.each_ref().map(|query| query.as_slice());
        for simd in Simd::supported() {
            // SAFETY: the lengths fit, and the CPU has these instructions.
            assert_eq!(unsafe { panel_kernel(simd)(&queries, &panel) }, scalar(&queries, &panel), "{simd:?}");
        }
    }

    #[test]
    fn a_scan_estimates_the_distance_of_every_pair() {
        let mut rng = fastrand::Rng::with_seed(2);
        let rotated = [50, 129, 384].map(|dim| CodeDistances::new(CodeBits::Eight, dim, -2.0));
        for codes in rotated.into_iter().chain([CodeDistances::of_bytes(70, -2.0)]) {
            let vectors = [(); 21].map(|()| (0..codes.shape.dim).map(|_| rng.i8(-127..)).collect::<Vec<i8>>());
            let (mut matrix, mut queries, mut row) = (CodeMatrix::new(&codes), Vec::new(), Vec::new());
            for z in &vectors {
                let [sum, square] = [1, 2].map(|power| z.iter().map(|z| i32::from(*z).pow(power)).sum());
                let terms = match codes.is_exact() {
                    true => CodeTerms::of_bytes(square, sum),
                    false => CodeTerms::new(1.0, square as f32, sum),
                };
                codes.write_row(z, terms, &mut row);
                matrix.push(codes.parts(&row));
                queries.push(MatrixQuery::new(&codes, codes.parts(&row)));
            }
            let mut count = 0;
            matrix.scan(std::array::from_fn(|at| &queries[at]), [f32::INFINITY; TILE], |query, code, estimate| {
                let pairs = vectors[query].iter().zip(&vectors[code]);
                let exact: f32 = pairs.map(|(a, b)| (f32::from(*a) - f32::from(*b)).powi(2)).sum();
                assert!((estimate - exact).abs() < 0.07 * queries[query].bias, "{estimate} for {exact}");
                count += 1;
                f32::INFINITY
            });
            assert_eq!(count, TILE * vectors.len());
        }
    }
}
