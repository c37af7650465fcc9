//! Quantized dense vectors (codes): walks through the graph compare them instead of the vectors. They take at most a
//! quarter of the bytes.
//!
//! A vector `x` is coded as `x' = R (x - c)`, with each coordinate rounded to an integer multiple of a step of the
//! vector's own. The rotation `R` makes all coordinates about equally large ([`super::rotation`]); subtracting the
//! center `c`, the mean of a sample, removes what all vectors have in common. Rotation keeps dot products, so distances
//! follow from one sum of products and one more number per vector:
//!
//! - Euclid: `|x - y|^2 = |x'|^2 + |y'|^2 - 2 x'.y'`.
//! - Dot: `x.y = b(x) + b(y) + x'.y'`, where `b(x) = R c . x' + |c|^2 / 2`.
//!
//! With 8 bits the largest coordinate is 127 steps (scalar quantization per vector as in LVQ, Aguerrebere and others
//! 2023), and the standard deviation of a product is about `0.01 |x'| |y'| / sqrt(dim)`. With 4 bits and 1 the step is
//! chosen for coordinates that are normally distributed, and products are multiplied by `|x'|^2 / x'.z` instead, which
//! makes their estimates unbiased (RaBitQ, Gao and Long 2024); the standard deviation is about 0.1 and 0.75. Queries
//! always have 8 bits. Candidates are rescored by the exact vectors.
//!
//! Exact scans use lower bounds instead of estimates. They leave room for what codes lose ([`CodeDistances::slack`]) and for what
//! f32 loses, here and in the exact distance, which is a share ([`rounding`]) of
//!
//! - Euclid: `|x'|^2` and the distance itself, since `|y'|` is at most `|x'|` and the root of the distance together;
//! - Dot: `(|c| + |x'|) (|c| + |y'|)`.
//!
//! Of codes of 8 bits that take several cache lines, walks read only the upper halves, which are codes of 4 bits.
//!
//! Vectors of uint8 are their own codes: 8 bits per number, not rotated, with the center 128 and the step 1. All sums
//! are integers, and distances are exact.

use std::cell::RefCell;
use std::ops::Deref;
use std::sync::OnceLock;

use quiver_model::{Metric, Slot};
use quiver_paging::pager::{Arena, IndexFiles, Part, SCORED_AT_ONCE, Segments};
use quiver_paging::slots::{LiveBits, Pin};
use quiver_simd::{Loop, widest};

use super::center::Mean;
use super::rotation::Rotation;
use crate::distance::{Code, CodeBits, CodeDistances, CodeTerms};

/// Index threads write codes at the same time.
const LOCK_COUNT: usize = 16;

/// The codes of one index's vectors, by slot.
///
/// A row is written once per generation of its slot, before a link names the slot.
#[derive(Debug)]
pub(in crate::index) struct Codes {
    dim: usize,
    is_euclid: bool,
    kernel: CodeDistances,
    transform: Option<Transform>,
    rows: Arena<u8>,
    /// The second parts of split codes. Next to the first parts, they would be fetched into the CPU's caches during every walk.
    second_parts: Option<Box<Arena<u8>>>,
    /// Slots whose links are chosen by vectors, since codes do not tell their neighbors apart.
    too_coarse: LiveBits,
}

/// What is applied to vectors before they are rounded. Vectors of uint8 have none.
#[derive(Debug)]
struct Transform {
    rotation: Rotation,
    /// Set before the first row is written.
    center: OnceLock<Vec<f32>>,
}

/// A query that is compared with codes.
#[derive(Clone, Copy, Debug)]
pub enum CodeQuery<'a> {
    /// The code of a query vector; compared with the first part of split codes, as walks do.
    Coarse(&'a [u8]),
    /// The same, compared with whole codes.
    Fine(&'a [u8]),
    /// The code of a stored vector, of 8 or 4 bits.
    Row(Code<'a>),
}

/// Reusable memory for encoding.
#[derive(Debug, Default)]
pub struct CodeBuffer {
    centered: Vec<f32>,
    rotated: Vec<f32>,
    z: Vec<i8>,
    row: Vec<u8>,
}

thread_local! {
    /// Holds a row of 4 bits in the form of a query, while it is compared with others.
    static ROW_QUERY: RefCell<CodeBuffer> = RefCell::default();
}

/// One row to be turned into a query.
struct Expanding<'a> {
    codes: &'a Codes,
    /// The kernel that knows the layout of the row.
    source: &'a CodeDistances,
    row: Code<'a>,
    buffer: &'a mut CodeBuffer,
}

/// One vector to be encoded.
struct Encoding<'a> {
    codes: &'a Codes,
    vector: &'a [f32],
    purpose: Purpose,
    buffer: &'a mut CodeBuffer,
}

/// One code to be decoded.
struct Decoding<'a> {
    codes: &'a Codes,
    row: &'a [u8],
}

/// What a code is used for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Purpose {
    /// It is stored.
    Row,
    /// It is a query.
    Query,
    /// It is a query that gives lower bounds of distances instead of estimates.
    LowerBounds,
}

impl Codes {
    /// No codes yet, for vectors of `dim` numbers and a metric that rotations preserve.
    pub(in crate::index) fn new(dim: usize, metric: Metric, bits: CodeBits, files: Option<&IndexFiles>) -> Codes {
        assert_ne!(metric, Metric::Manhattan);
        let kernel = CodeDistances::new(bits, dim, factor(metric));
        let transform = Transform { rotation: Rotation::new(dim), center: OnceLock::new() };
        Codes::with_kernel(dim, metric, kernel, Some(transform), files)
    }

    /// No codes yet, for vectors of `dim` uint8.
    pub(in crate::index) fn of_bytes(dim: usize, metric: Metric, files: Option<&IndexFiles>) -> Codes {
        assert!(matches!(metric, Metric::Euclid | Metric::Dot));
        Codes::with_kernel(dim, metric, CodeDistances::of_bytes(dim, factor(metric)), None, files)
    }

    fn with_kernel(
        dim: usize,
        metric: Metric,
        kernel: CodeDistances,
        transform: Option<Transform>,
        files: Option<&IndexFiles>,
    ) -> Codes {
        let arena = |bytes| Arena::packed(bytes).with(Segments::shared(LOCK_COUNT, files, Part::Codes));
        let rows = arena(kernel.walk_bytes());
        let second_parts = kernel.is_split().then(|| Box::new(arena(kernel.row_bytes() - kernel.walk_bytes())));
        Codes {
            dim,
            is_euclid: metric == Metric::Euclid,
            kernel,
            transform,
            rows,
            second_parts,
            too_coarse: LiveBits::new(),
        }
    }

    /// Keeps the second parts out of files, because they are [evicted](crate::index::vectors) with the vectors instead.
    pub(in crate::index) fn with_cached_second_parts(self) -> Codes {
        let in_memory = |parts: Box<Arena<u8>>| Box::new(parts.with(Segments::shared(LOCK_COUNT, None, Part::Codes)));
        Codes { second_parts: self.second_parts.map(in_memory), ..self }
    }

    pub(in crate::index) fn second_parts(&self) -> Option<&Arena<u8>> {
        self.second_parts.as_deref()
    }

    /// Whether the codes are the vectors themselves, so that estimates are exact.
    pub(in crate::index) fn is_exact(&self) -> bool {
        self.kernel.is_exact()
    }

    /// Whether vectors can be encoded: the center is known from the first linked slot on. Vectors of uint8 have none.
    pub(in crate::index) fn has_center(&self) -> bool {
        self.transform.as_ref().is_some_and(|transform| transform.center.get().is_some())
    }

    pub(in crate::index) fn center(&self) -> Option<&[f32]> {
        self.transform.as_ref()?.center.get().map(Vec::as_slice)
    }

    /// Sets the center, unless there is one.
    pub(in crate::index) fn set_center(&self, center: Vec<f32>) {
        if let Some(transform) = &self.transform {
            transform.center.get_or_init(|| center);
        }
    }

    /// Sets the center to the mean of `sample`, unless there is one.
    pub(in crate::index) fn center_on<V: Deref<Target = [f32]>, S: Iterator<Item = V>>(
        &self,
        sample: impl FnOnce() -> S,
    ) {
        if let Some(transform) = &self.transform {
            transform.center.get_or_init(|| Mean::of(&sample().collect::<Vec<V>>(), self.dim).vector);
        }
    }

    /// Writes the code of a slot's vector. Called by one thread, once per generation of the slot, before a link names
    /// it, or before its live bit is set if the codes are the vectors.
    pub(in crate::index) fn write(&self, slot: Slot, vector: &[f32], buffer: &mut CodeBuffer) {
        widest(Encoding { codes: self, vector, purpose: Purpose::Row, buffer });
        self.store(slot, &buffer.row);
    }

    /// As [`Codes::write`], but leaves out the second part.
    pub(in crate::index) fn write_first_part(&self, slot: Slot, vector: &[f32], buffer: &mut CodeBuffer) {
        widest(Encoding { codes: self, vector, purpose: Purpose::Row, buffer });
        self.store(slot, &buffer.row[..self.walk_bytes()]);
    }

    /// As [`Codes::write`], for a code of one part whose arena has room for it. Nobody may read that code yet.
    pub(in crate::index) fn write_expected(&self, slot: Slot, vector: &[f32], buffer: &mut CodeBuffer) {
        widest(Encoding { codes: self, vector, purpose: Purpose::Row, buffer });
        // SAFETY: readers of an earlier generation of the slot have dropped their pins, and those of this one wait for the code.
        unsafe { self.rows.write_expected(slot.0, &buffer.row) };
    }

    /// As [`Codes::write`], of a code that is known, or of its first part.
    pub(in crate::index) fn store(&self, slot: Slot, code: &[u8]) {
        let (first, second) = code.split_at(self.walk_bytes());
        for (arena, part) in self.arenas().zip([first, second]).filter(|(_, part)| !part.is_empty()) {
            // SAFETY: readers know a slot's code through a link while they hold a pin, all links were removed before the slot's last
            // generation ended, and `Slots` began this one after the pins of that time were dropped.
            unsafe { arena.write(slot.0, part) };
        }
        self.too_coarse.clear(slot);
    }

    /// Computes the second part of a vector's code, and returns it with its arena. Only split codes have one.
    pub(in crate::index) fn second_part<'a>(
        &'a self,
        vector: &[f32],
        buffer: &'a mut CodeBuffer,
    ) -> Option<(&'a Arena<u8>, &'a [u8])> {
        let arena = self.second_parts.as_deref().filter(|_| self.has_center())?;
        widest(Encoding { codes: self, vector, purpose: Purpose::Row, buffer });
        Some((arena, self.kernel.parts(&buffer.row).second))
    }

    /// Returns the part of an encoded slot's code that graph searches read.
    pub(in crate::index) fn first_part<'a>(&'a self, _pin: &'a Pin<'_>, slot: Slot) -> &'a [u8] {
        // SAFETY: as in `stored`.
        unsafe { std::slice::from_raw_parts(self.rows.grown_ptr(slot.0), self.rows.width()) }
    }

    /// The vector that a slot's code stands for, if that has 4 bits.
    pub(in crate::index) fn decode(&self, pin: &Pin<'_>, slot: Slot) -> Option<Vec<f32>> {
        widest(Decoding { codes: self, row: self.stored(pin, slot).first })
    }

    /// What stored codes depend on: the center, and the checksum of a test vector's code, which changes with the rotation and the layout.
    pub(in crate::index) fn definition(&self) -> Vec<u8> {
        let center = self.center().unwrap_or_default();
        let (vector, mut buffer) = ((0..self.dim).map(|i| (i % 7) as f32).collect::<Vec<f32>>(), CodeBuffer::default());
        widest(Encoding { codes: self, vector: &vector, purpose: Purpose::Row, buffer: &mut buffer });
        center.iter().flat_map(|x| x.to_le_bytes()).chain(crc32fast::hash(&buffer.row).to_le_bytes()).collect()
    }

    /// Takes the center of a [`Codes::definition`]. Returns whether the codes are then the same as those that it is of.
    pub(in crate::index) fn define(&self, definition: &[u8]) -> bool {
        let center = definition
            .as_chunks()
            .0
            .get(..self.dim)
            .map(|center| center.iter().copied().map(f32::from_le_bytes).collect());
        let is_set =
            self.transform.as_ref().zip(center).is_some_and(|(transform, center)| transform.center.set(center).is_ok());
        is_set && self.definition() == definition
    }

    /// Makes [`Codes::row`] return none for a slot until its next generation.
    pub(in crate::index) fn mark_too_coarse(&self, slot: Slot) {
        self.too_coarse.grow_to(slot);
        self.too_coarse.set(slot);
    }

    pub(in crate::index) fn unmark_too_coarse(&self, slot: Slot) {
        self.too_coarse.clear(slot);
    }

    /// Whether the slot was marked.
    #[inline]
    pub(in crate::index) fn is_too_coarse(&self, slot: Slot) -> bool {
        self.too_coarse.contains(slot)
    }

    /// Encodes a query vector into `buffer`.
    pub(in crate::index) fn code_query<'a>(&self, vector: &[f32], buffer: &'a mut CodeBuffer) -> CodeQuery<'a> {
        widest(Encoding { codes: self, vector, purpose: Purpose::Query, buffer });
        CodeQuery::Coarse(&buffer.row)
    }

    /// Returns what [`Codes::code_query`] would for the vector of a code, without reading and rotating that vector.
    pub(in crate::index) fn row_as_query<'a>(&self, row: Code<'_>, buffer: &'a mut CodeBuffer) -> CodeQuery<'a> {
        widest(Expanding { codes: self, source: &self.kernel, row, buffer });
        CodeQuery::Coarse(&buffer.row)
    }

    /// As [`Codes::row_as_query`], for the code that a slot has in `other`, which has the same center.
    pub(in crate::index) fn other_row_as_query<'a>(
        &self,
        other: &Codes,
        (pin, slot): (&Pin<'_>, Slot),
        buffer: &'a mut CodeBuffer,
    ) -> CodeQuery<'a> {
        widest(Expanding { codes: self, source: &other.kernel, row: other.stored(pin, slot), buffer });
        CodeQuery::Coarse(&buffer.row)
    }

    /// As [`Codes::code_query`], but [`Codes::estimate`] returns lower bounds of the distances for it.
    pub(in crate::index) fn lower_bound_query<'a>(&self, vector: &[f32], buffer: &'a mut CodeBuffer) -> CodeQuery<'a> {
        widest(Encoding { codes: self, vector, purpose: Purpose::LowerBounds, buffer });
        CodeQuery::Coarse(&buffer.row)
    }

    /// The code of a slot, which is linked or being linked, as a query. None if it is too coarse for that.
    #[inline]
    pub(in crate::index) fn row<'a>(&'a self, pin: &'a Pin<'_>, slot: Slot) -> Option<Code<'a>> {
        (self.kernel.takes_rows() && !self.is_too_coarse(slot)).then(|| self.stored(pin, slot))
    }

    /// As [`Codes::row`], but without the second part. Rows of 4 bits are good enough here, because the alternative is to read vectors.
    #[inline]
    pub(in crate::index) fn coarse_row<'a>(&'a self, pin: &'a Pin<'_>, slot: Slot) -> Option<Code<'a>> {
        (self.bits() != CodeBits::One && !self.is_too_coarse(slot)).then(|| Code::whole(self.first_part(pin, slot)))
    }

    /// The code of a slot that is encoded.
    #[inline]
    pub(in crate::index) fn stored<'a>(&'a self, _pin: &'a Pin<'_>, slot: Slot) -> Code<'a> {
        // SAFETY: the row is an allocated, initialised run of `width` bytes. It is written once per generation of its
        // slot, before a link (which is read in acquire order) names the slot, and the next generation does not begin
        // while the pin lives.
        let part = |arena: &Arena<u8>| unsafe { std::slice::from_raw_parts(arena.grown_ptr(slot.0), arena.width()) };
        Code { second: self.second_parts.as_deref().map_or(&[], part), ..Code::whole(part(&self.rows)) }
    }

    /// A slot's vector of uint8, if the codes are the vectors.
    #[inline]
    pub(in crate::index) fn bytes<'a>(&'a self, pin: &'a Pin<'_>, slot: Slot) -> &'a [u8] {
        debug_assert!(self.is_exact());
        &self.stored(pin, slot).first[..self.dim]
    }

    /// Asks the processor to fetch the first `bytes` of a slot's code.
    pub(in crate::index) fn prefetch(&self, slot: Slot, bytes: usize) {
        self.rows.prefetch(slot.0, bytes);
    }

    /// Estimated distances from a query to `slots`; `out` has the same length.
    #[inline]
    pub(in crate::index) fn estimate(&self, pin: &Pin<'_>, query: CodeQuery<'_>, slots: &[Slot], out: &mut [f32]) {
        let query = match (query, &self.second_parts) {
            (CodeQuery::Row(row), _) if self.kernel.has_four_bits(row) => {
                return self.estimate_from_four_bits(pin, row, slots, out);
            }
            (CodeQuery::Fine(query), Some(second)) => {
                return self.estimate_whole(second, Code::whole(query), slots, out);
            }
            (CodeQuery::Row(row), Some(second)) => return self.estimate_whole(second, row, slots, out),
            (CodeQuery::Coarse(query) | CodeQuery::Fine(query) | CodeQuery::Row(Code { first: query, .. }), _) => query,
        };
        let query = self.kernel.prepare(query);
        // SAFETY: the rows are as in `stored`.
        let score = |rows: &[*const u8], out: &mut [f32]| unsafe { self.kernel.prepared_distances(query, rows, out) };
        self.rows.score_rows(slots, self.rows.width(), out, score);
    }

    #[inline(never)]
    fn estimate_from_four_bits(&self, pin: &Pin<'_>, row: Code<'_>, slots: &[Slot], out: &mut [f32]) {
        ROW_QUERY.with_borrow_mut(|buffer| self.estimate(pin, self.row_as_query(row, buffer), slots, out));
    }

    /// Compares both parts of split codes. The caller holds a pin.
    fn estimate_whole(&self, second_parts: &Arena<u8>, query: Code<'_>, slots: &[Slot], out: &mut [f32]) {
        let mut parts = [[std::ptr::null(); SCORED_AT_ONCE]; 2];
        for (slots, out) in slots.chunks(SCORED_AT_ONCE).zip(out.chunks_mut(SCORED_AT_ONCE)) {
            for (arena, parts) in [&self.rows, second_parts].into_iter().zip(&mut parts) {
                arena.fetch_rows(slots, parts);
            }
            // SAFETY: the rows are as in `stored`.
            unsafe { self.kernel.whole_distances(query, parts.each_ref().map(|parts| &parts[..slots.len()]), out) };
        }
    }

    /// The same query for comparisons with whole codes, if walks compare only a part of them.
    pub(in crate::index) fn fine<'a>(&self, query: CodeQuery<'a>) -> Option<CodeQuery<'a>> {
        match query {
            CodeQuery::Coarse(query_code) if self.kernel.is_split() => Some(CodeQuery::Fine(query_code)),
            _ => None,
        }
    }

    /// Whether walks compare less than 8 bits per number.
    pub(in crate::index) fn is_coarse(&self) -> bool {
        self.kernel.is_split() || !self.kernel.takes_rows()
    }

    /// Bits per number.
    pub(in crate::index) fn bits(&self) -> CodeBits {
        self.kernel.bits()
    }

    /// Bytes of a row that a walk reads.
    pub(in crate::index) fn walk_bytes(&self) -> usize {
        self.kernel.walk_bytes()
    }

    pub(in crate::index) fn kernel(&self) -> &CodeDistances {
        &self.kernel
    }

    /// The arena that walks read.
    pub(in crate::index) fn arena(&self) -> &Arena<u8> {
        &self.rows
    }

    pub(in crate::index) fn arenas(&self) -> impl Iterator<Item = &Arena<u8>> {
        std::iter::once(&self.rows).chain(self.second_parts.as_deref())
    }
}

impl Loop for Expanding<'_> {
    type Output = ();

    #[inline(always)]
    fn run(self) {
        let Expanding { codes, source, row, buffer } = self;
        buffer.z.resize(codes.dim, 0);
        let terms = source.read_components(row, &mut buffer.z);
        codes.kernel.write_query(&buffer.z, terms, &mut buffer.row);
    }
}

impl Loop for Decoding<'_> {
    type Output = Option<Vec<f32>>;

    #[inline(always)]
    fn run(self) -> Option<Vec<f32>> {
        let (transform, mut vector) = (self.codes.transform.as_ref()?, Vec::with_capacity(self.codes.dim));
        let step = self.codes.kernel.read_row(self.row, &mut vector)?;
        transform.rotation.rotate_back(&mut vector);
        vector.iter_mut().zip(transform.center.get()?).for_each(|(x, c)| *x = *x * step + c);
        Some(vector)
    }
}

impl Loop for Encoding<'_> {
    type Output = ();

    #[inline(always)]
    fn run(self) {
        let Encoding { codes, vector, purpose, buffer: CodeBuffer { centered, rotated, z, row } } = self;
        let is_query = purpose != Purpose::Row;
        let Some(transform) = &codes.transform else {
            z.clear();
            // The cast saturates.
            z.extend(vector.iter().map(|x| (*x as u8 ^ 128) as i8));
            let sum = z.iter().map(|z| i32::from(*z)).sum::<i32>();
            let square = z.iter().map(|z| i32::from(*z) * i32::from(*z)).sum();
            // x.y = x'.y' + 128 (sum(x') + sum(y')) + 128^2 dim
            let half_of_ends = 128 * 128 / 2 * z.len() as i32;
            let bias = if codes.is_euclid { square } else { -(128 * sum + half_of_ends) };
            codes.kernel.write_row(z, CodeTerms::of_bytes(bias, sum), row);
            return;
        };
        let Some(center) = transform.center.get() else { return };
        // Before the rotation, which would round numbers by the vector's distance from the origin.
        centered.clear();
        centered.extend(vector.iter().zip(center).map(|(x, c)| x - c));
        transform.rotation.rotate(centered, rotated);
        let square = dot(rotated, rotated);
        let bits = if is_query { CodeBits::Eight } else { codes.kernel.bits() };
        let rounded_to = match bits {
            CodeBits::Eight => {
                let largest = lanes(rotated, rotated, |most, x, _| f32::max(most, x.abs()));
                largest.into_iter().fold(0.0, f32::max) / f32::from(bits.z_max())
            }
            // The step with which multiples of up to 7 are nearest to normally distributed numbers (Max 1960).
            CodeBits::Four => 0.335 * (square / rotated.len() as f32).sqrt(),
            CodeBits::One => 1.0,
        };
        let per_step = if rounded_to.is_normal() { rounded_to.recip() } else { 0.0 };
        let z_max = f32::from(bits.z_max());
        z.clear();
        z.resize(rotated.len(), 0);
        if bits == CodeBits::One {
            z.iter_mut().zip(&*rotated).for_each(|(z, x)| *z = if *x > 0.0 { 1 } else { -1 });
        } else {
            z.iter_mut().zip(&*rotated).for_each(|(z, x)| *z = rounded(x * per_step, z_max) as i8);
        }
        let step = if bits == CodeBits::Eight {
            rounded_to
        } else {
            let along: f32 = rotated.iter().zip(&*z).map(|(x, z)| x * f32::from(*z)).sum();
            if along > 0.0 { square / along } else { 0.0 }
        };
        let mut bias = if codes.is_euclid { square } else { -(dot(centered, center) + dot(center, center) / 2.0) };
        let mut sum = z.iter().map(|z| i32::from(*z)).sum::<i32>();
        if purpose == Purpose::LowerBounds {
            let length = square.sqrt() + if codes.is_euclid { 0.0 } else { dot(center, center).sqrt() };
            let lost = rounding(codes.dim) * length;
            // The slack is worth more than the step times `|y'|`, so this share more of it makes up for `lost` times `|y'|`.
            let share = lost / step;
            sum -= (codes.kernel.slack(z) as f32 * (1.0 + share.min(1.0))).ceil() as i32;
            // With more than that, bounds would rule out little: then they rule out nothing.
            bias -= if lost <= step { lost * length } else { f32::INFINITY };
        }
        let mut terms = CodeTerms::new(step, bias, sum);
        if codes.kernel.is_split() && !is_query {
            let twice = |z: &i8| codes.kernel.twice_coarse_z(*z) as f32;
            let along = 0.5 * rotated.iter().zip(&*z).map(|(x, z)| x * twice(z)).sum::<f32>();
            terms = terms.with_coarse_step(if along > 0.0 { square / along } else { 0.0 });
        }
        if is_query { codes.kernel.write_query(z, terms, row) } else { codes.kernel.write_row(z, terms, row) }
    }
}

/// The nearest integer between `-max` and `max`, which is below 2^22.
#[inline(always)]
pub(in crate::index) fn rounded(x: f32, max: f32) -> i32 {
    /// A float so large that its last bits count integers.
    const WHOLE: f32 = (3 << 22) as f32;
    let x = if x > max { max } else { x };
    let x = if x < -max { -max } else { x };
    (x + WHOLE).to_bits() as i32 - WHOLE.to_bits() as i32
}

/// More than the share of a distance that f32 loses in the sums for it and for its lower bound, of vectors of `dim` numbers: no
/// kernel adds up fewer than eight sums at once, and a rotation takes up to eighty additions per number.
pub(in crate::index) fn rounding(dim: usize) -> f32 {
    (dim / 8 + 200) as f32 * f32::EPSILON
}

const LANES: usize = 16;

/// The factor of the dot product in the distance.
fn factor(metric: Metric) -> f32 {
    if metric == Metric::Euclid { -2.0 } else { -1.0 }
}

/// Folds two vectors in separate lanes, which the compiler turns into wide registers.
#[inline(always)]
pub(in crate::index) fn lanes(a: &[f32], b: &[f32], fold: impl Fn(f32, f32, f32) -> f32) -> [f32; LANES] {
    let mut lanes = [0.0; LANES];
    let ((a, a_rest), (b, b_rest)) = (a.as_chunks::<LANES>(), b.as_chunks::<LANES>());
    for (a, b) in a.iter().zip(b) {
        for i in 0..LANES {
            lanes[i] = fold(lanes[i], a[i], b[i]);
        }
    }
    for ((lane, a), b) in lanes.iter_mut().zip(a_rest).zip(b_rest) {
        *lane = fold(*lane, *a, *b);
    }
    lanes
}

#[inline(always)]
pub(in crate::index) fn dot(a: &[f32], b: &[f32]) -> f32 {
    lanes(a, b, |sum, a, b| sum + a * b).iter().sum()
}

/// The Euclidean norm.
#[inline]
pub(in crate::index) fn length(vector: &[f32]) -> f32 {
    dot(vector, vector).sqrt()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use quiver_model::PointId;
    use quiver_model::vector::normalize;
    use quiver_paging::slots::Slots;
    use quiver_paging::testing::Numbers;

    use super::*;
    use crate::distance::Distances;

    const METRICS: [Metric; 3] = [Metric::Cosine, Metric::Dot, Metric::Euclid];

    /// Codes of `vectors`, centered on all of them.
    fn coded(metric: Metric, bits: CodeBits, vectors: &[Vec<f32>]) -> (Arc<Slots>, Codes, Vec<Slot>) {
        let slots = Arc::new(Slots::new());
        let codes = Codes::new(vectors[0].len(), metric, bits, None);
        codes.center_on(|| vectors.iter().map(Vec::as_slice));
        let mut buffer = CodeBuffer::default();
        let all: Vec<Slot> = vectors.iter().map(|_| slots.allocate(PointId::Num(1), 1).unwrap()).collect();
        all.iter().zip(vectors).for_each(|(slot, vector)| codes.write(*slot, vector, &mut buffer));
        (slots, codes, all)
    }

    /// The estimated distances from the first of `vectors` to all: with its code as a query vector's, and with its
    /// stored code.
    fn estimates(metric: Metric, bits: CodeBits, vectors: &[Vec<f32>]) -> [Vec<f32>; 2] {
        let (slots, codes, all) = coded(metric, bits, vectors);
        let mut buffer = CodeBuffer::default();
        let pin = slots.pin();
        let mut out = [vec![0.0; all.len()], vec![0.0; all.len()]];
        let query_code = codes.code_query(&vectors[0], &mut buffer);
        codes.estimate(&pin, codes.fine(query_code).unwrap_or(query_code), &all, &mut out[0]);
        match codes.row(&pin, all[0]) {
            Some(row) => codes.estimate(&pin, CodeQuery::Row(row), &all, &mut out[1]),
            None => out[1] = out[0].clone(),
        }
        out
    }

    #[test]
    fn estimates_are_near_the_distances() {
        let mut numbers = Numbers(3);
        for dim in [17, 50, 63, 64, 116, 117, 128, 784] {
            for shift in [0.0, 100.0] {
                let vectors: Vec<Vec<f32>> =
                    (0..40).map(|_| (0..dim).map(|_| shift + numbers.unit()).collect()).collect();
                for metric in METRICS {
                    let exact = Distances::new(metric);
                    let [outside, stored] = estimates(metric, CodeBits::Eight, &vectors);
                    assert_eq!(outside, stored, "the same vector is the same code");
                    for (vector, estimate) in vectors.iter().zip(outside) {
                        let want = exact.distance(&vectors[0], vector);
                        // Differences from the center have about the length sqrt(dim / 3), however far it is; products
                        // of whole vectors are rounded as f32.
                        let allowed = 0.05 * (dim as f32).sqrt() + 1e-6 * shift * shift * dim as f32;
                        assert!((estimate - want).abs() <= allowed, "{metric:?} {dim} {shift}: {estimate} for {want}");
                    }
                }
            }
        }
    }

    /// The mean and the standard deviation of the errors of estimated products, compared with theory for vectors of
    /// uniformly random directions.
    #[test]
    fn errors_are_as_small_as_the_bits_allow_and_unbiased() {
        let mut numbers = Numbers(7);
        for dim in [64, 100, 768] {
            let vectors: Vec<Vec<f32>> = (0..400).map(|_| (0..dim).map(|_| numbers.unit()).collect()).collect();
            let length = (dim as f32 / 3.0).sqrt();
            for (bits, deviation) in [(CodeBits::Eight, 0.02), (CodeBits::Four, 0.15), (CodeBits::One, 0.9)] {
                let [estimates, _] = estimates(Metric::Dot, bits, &vectors);
                let exact = Distances::new(Metric::Dot);
                let errors: Vec<f32> = vectors[1..]
                    .iter()
                    .zip(&estimates[1..])
                    .map(|(vector, estimate)| (estimate - exact.distance(&vectors[0], vector)) / length / length)
                    .collect();
                let scaled = (dim as f32).sqrt() / errors.len() as f32;
                let mean = errors.iter().sum::<f32>() * scaled;
                let rms = (errors.iter().map(|error| error * error).sum::<f32>() / errors.len() as f32).sqrt();
                let rms = rms * (dim as f32).sqrt();
                assert!(rms < deviation, "{bits:?} {dim}: {rms}");
                assert!(mean.abs() < deviation / 5.0, "{bits:?} {dim}: {mean}");
            }
        }
    }

    /// For vectors of many shapes: similar numbers, few that are not 0, few that are large, all kinds of lengths, and some far
    /// from the origin.
    #[test]
    fn no_distance_is_below_its_bound() {
        let mut numbers = Numbers(5);
        let mut vector = |dim: usize, kind: usize| -> Vec<f32> {
            let length = 10.0f32.powf(numbers.unit());
            let number = |_| match kind {
                0 => numbers.unit(),
                1 => f32::from(numbers.below(dim) < 3),
                2 => numbers.unit().powi(9) * 100.0,
                3 => length * numbers.unit(),
                4 => 1e3 + numbers.unit(),
                5 => 1e5 + numbers.unit(),
                _ => 1e7 + numbers.unit(),
            };
            (0..dim).map(number).collect()
        };
        for (dim, kind) in [17, 50, 128, 300].into_iter().flat_map(|dim| (0..7).map(move |kind| (dim, kind))) {
            let mut vectors: Vec<Vec<f32>> = (0..200).map(|_| vector(dim, kind)).collect();
            for metric in [Metric::Dot, Metric::Euclid, Metric::Cosine] {
                if metric == Metric::Cosine {
                    vectors.iter_mut().for_each(|vector| normalize(vector));
                }
                for bits in [CodeBits::Eight, CodeBits::Four, CodeBits::One] {
                    let (slots, codes, all) = coded(metric, bits, &vectors);
                    let (pin, mut buffer, mut bounds) = (slots.pin(), CodeBuffer::default(), vec![0.0; all.len()]);
                    for query in vectors.iter().take(10) {
                        codes.estimate(&pin, codes.lower_bound_query(query, &mut buffer), &all, &mut bounds);
                        let exact = Distances::new(metric);
                        for (vector, bound) in vectors.iter().zip(&bounds) {
                            let distance = exact.distance(query, vector);
                            assert!(
                                *bound <= distance + rounding(dim) * distance.abs(),
                                "{metric:?} {bits:?} {dim} {kind}: {bound} {distance}"
                            );
                        }
                    }
                }
            }
        }
    }

    #[test]
    fn equal_zero_and_extreme_vectors_can_be_encoded() {
        for metric in METRICS {
            let same = vec![vec![0.25; 20]; 3];
            let [estimates_of_same, _] = estimates(metric, CodeBits::Eight, &same);
            let want = Distances::new(metric).distance(&same[0], &same[1]);
            assert!(estimates_of_same.iter().all(|estimate| (estimate - want).abs() < 1e-5), "{metric:?}");
            let strange: Vec<Vec<f32>> =
                [0.0, f32::MAX, f32::MIN, f32::MIN_POSITIVE / 2.0, 1e30].iter().map(|x| vec![*x; 20]).collect();
            for bits in [CodeBits::Eight, CodeBits::Four, CodeBits::One] {
                let estimates = estimates(metric, bits, &strange);
                assert!(estimates.iter().flatten().all(|estimate| !estimate.is_nan()), "{metric:?} {bits:?}");
            }
        }
    }
}
