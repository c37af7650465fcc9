//! The parts of a transformer's encoder. States are rows of tokens, one sequence after the other.

use rten_gemm::{GemmExecutor, GemmInputA, GemmInputB, GemmOptions};
use rten_simd::{SimdOp, SimdUnaryOp};
use rten_tensor::{Matrix, MatrixLayout};
use rten_vecmath::{Gelu, Normalize, NormalizeOptions, Softmax, Sum, SumSquareSub};

use super::config::Config;
use super::linear::Linear;
use super::weights::Weights;
use crate::Error;

/// Memory for what is between two layers, which all layers of a batch use in turn.
#[derive(Default)]
pub(super) struct Scratch {
    wide: Vec<f32>,
    mixed: Vec<f32>,
    scores: Vec<f32>,
    head: Vec<f32>,
    output: Vec<f32>,
}

pub(super) struct LayerNorm {
    weight: Vec<f32>,
    bias: Vec<f32>,
    epsilon: f32,
}

impl LayerNorm {
    pub(super) fn load(weights: &Weights, name: &str, config: &Config) -> Result<LayerNorm, String> {
        let part = |part: &str| weights.row(&format!("{name}.{part}"), config.hidden_size);
        Ok(LayerNorm { weight: part("weight")?, bias: part("bias")?, epsilon: config.layer_norm_eps })
    }

    pub(super) fn apply(&self, states: &mut [f32]) {
        let size = self.weight.len();
        for row in states.chunks_exact_mut(size) {
            let mean = Sum::new(row).dispatch() / size as f32;
            let variance = SumSquareSub::new(row, mean).dispatch() / size as f32;
            let options = NormalizeOptions {
                pre_scale_bias: mean,
                scale: (variance + self.epsilon).sqrt().recip(),
                element_scale: Some(&self.weight),
                bias: 0.0,
                element_bias: Some(&self.bias),
            };
            Normalize::new_mut(row, options).dispatch();
        }
    }
}

/// What MPNet adds to an attention score, by the distance from the query's token to the key's.
pub(super) struct DistanceBias {
    /// For each head, the biases of the distances from `-reach` to `reach`.
    heads: Vec<Vec<f32>>,
    reach: usize,
}

impl DistanceBias {
    /// The number of learned biases for each head and direction.
    const BUCKETS: usize = 16;

    /// `reach` is the length of the longest sequence.
    pub(super) fn load(weights: &Weights, heads: usize, reach: usize) -> Result<DistanceBias, String> {
        let table = weights.row("encoder.relative_attention_bias.weight", 2 * Self::BUCKETS * heads)?;
        // Short distances have a bucket each. From 8 on, there are two buckets for each doubling.
        let bucket = |distance: usize| match distance {
            0..8 => distance,
            _ => (distance.saturating_pow(2).ilog2() as usize + 2).min(Self::BUCKETS - 1),
        };
        let buckets = (0..=reach).rev().map(bucket).chain((1..=reach).map(|distance| Self::BUCKETS + bucket(distance)));
        let of_head = |head| buckets.clone().map(|bucket| table[bucket * heads + head]).collect();
        Ok(DistanceBias { heads: (0..heads).map(of_head).collect(), reach })
    }

    /// The biases of all keys for the query at a position.
    fn row(&self, head: usize, query: usize) -> &[f32] {
        &self.heads[head][self.reach - query..]
    }
}

/// Self-attention with several heads.
pub(super) struct Attention {
    /// Makes queries, keys and values.
    input: Linear,
    output: Linear,
    heads: usize,
}

impl Attention {
    /// `names` are those of the layers for queries, keys, values and the output.
    pub(super) fn load(weights: &Weights, names: [String; 4], config: &Config) -> Result<Attention, String> {
        let (size, [inputs @ .., output]) = (config.hidden_size, names);
        let (input, output) = (Linear::load(weights, &inputs, size)?, Linear::load(weights, &[output], size)?);
        match (input.outputs(), output.outputs()) == (3 * size, size) {
            true => Ok(Attention { input, output, heads: config.num_attention_heads }),
            false => Err(format!("its attention layers do not have {size} dimensions")),
        }
    }

    /// Tokens attend to those of their own sequence; `lengths` has the number of each.
    pub(super) fn apply<'a>(
        &self,
        states: &[f32],
        lengths: &[usize],
        bias: Option<&DistanceBias>,
        scratch: &'a mut Scratch,
    ) -> Result<&'a mut [f32], Error> {
        let Scratch { wide, mixed, scores, head, output } = scratch;
        let (size, gemm) = (self.output.outputs(), GemmExecutor::<f32>::new());
        let (width, stride) = (size / self.heads, 3 * size);
        let multiply = |a: Matrix<f32>, b: Matrix<f32>, alpha: f32, product: &mut Vec<f32>| {
            product.resize(a.rows() * b.cols(), 0.0);
            let options = GemmOptions { alpha, ..GemmOptions::default() };
            gemm.gemm(product, GemmInputA::Unpacked(a), GemmInputB::Unpacked(b), options).map_err(Error::failed)
        };
        self.input.apply(states, wide)?;
        mixed.resize(states.len(), 0.0);
        let mut first = 0;
        for &len in lengths {
            let part = |column: usize, shape, strides| {
                Matrix::from_slice_with_strides(shape, &wide[first * stride + column..], strides).map_err(Error::failed)
            };
            for column in (0..size).step_by(width) {
                let queries = part(column, [len, width], [stride, 1])?;
                let keys = part(size + column, [width, len], [1, stride])?;
                multiply(queries, keys, (width as f32).sqrt().recip(), scores)?;
                for (query, row) in scores.chunks_exact_mut(len).enumerate() {
                    if let Some(bias) = bias {
                        add(row, bias.row(column / width, query));
                    }
                    Softmax::new_mut(row).dispatch();
                }
                let values = part(2 * size + column, [len, width], [stride, 1])?;
                multiply(Matrix::from_data([len, len], &scores[..]), values, 1.0, head)?;
                for (row, of_head) in mixed[first * size..].chunks_exact_mut(size).zip(head.chunks_exact(width)) {
                    row[column..column + width].copy_from_slice(of_head);
                }
            }
            first += len;
        }
        self.output.apply(mixed, output)?;
        Ok(output)
    }
}

/// Two linear layers with GELU between them.
pub(super) struct FeedForward {
    up: Linear,
    down: Linear,
}

impl FeedForward {
    pub(super) fn load(weights: &Weights, up: String, down: String, config: &Config) -> Result<FeedForward, String> {
        let up = Linear::load(weights, &[up], config.hidden_size)?;
        let down = Linear::load(weights, &[down], up.outputs())?;
        match down.outputs() == config.hidden_size {
            true => Ok(FeedForward { up, down }),
            false => Err(format!("its layers do not have {} dimensions", config.hidden_size)),
        }
    }

    pub(super) fn apply<'a>(&self, states: &[f32], scratch: &'a mut Scratch) -> Result<&'a mut [f32], Error> {
        self.up.apply(states, &mut scratch.wide)?;
        Gelu {}.map_mut(&mut scratch.wide);
        self.down.apply(&scratch.wide, &mut scratch.output)?;
        Ok(&mut scratch.output)
    }
}

pub(super) fn add(sums: &mut [f32], values: &[f32]) {
    sums.iter_mut().zip(values).for_each(|(sum, value)| *sum += value);
}
