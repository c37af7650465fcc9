//! Turns the states of a text's tokens into its vector.

use std::path::Path;

use rten_simd::SimdUnaryOp;
use rten_vecmath::Gelu;
use serde::Deserialize;

use super::linear::Linear;
use super::weights::{Weights, with_weights};
use crate::Error;

pub(super) struct PoolingConfig {
    /// Their results are concatenated.
    pub(super) modes: Vec<Mode>,
    pub(super) includes_prompt: bool,
    pub(super) steps: Vec<Step<DenseConfig>>,
}

#[derive(Clone, Copy, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Mode {
    Cls,
    Max,
    Mean,
    #[serde(rename = "mean_sqrt_len_tokens")]
    MeanSqrtLen,
    WeightedMean,
    LastToken,
}

/// A module that changes the pooled vector. `D` is a dense layer, or its description.
pub(super) enum Step<D> {
    Dense(D),
    Normalize,
}

pub(super) struct DenseConfig {
    /// The file, relative to the model's folder.
    pub(super) weights: String,
    pub(super) inputs: usize,
    pub(super) outputs: usize,
    pub(super) has_bias: bool,
    pub(super) activation: Activation,
}

#[derive(Clone, Copy, Deserialize)]
pub(super) enum Activation {
    #[serde(rename = "torch.nn.modules.linear.Identity")]
    Identity,
    #[serde(rename = "torch.nn.modules.activation.Tanh")]
    Tanh,
    #[serde(rename = "torch.nn.modules.activation.ReLU")]
    Relu,
    #[serde(rename = "torch.nn.modules.activation.GELU")]
    Gelu,
}

pub(super) struct Pooling {
    modes: Vec<Mode>,
    pub(super) includes_prompt: bool,
    steps: Vec<Step<Box<Dense>>>,
    dimensions: Option<usize>,
}

struct Dense {
    config: DenseConfig,
    linear: Linear,
}

impl Pooling {
    pub(super) fn load(folder: &Path, config: PoolingConfig, dimensions: Option<usize>) -> Result<Pooling, String> {
        let load = |step: Step<DenseConfig>| match step {
            Step::Dense(dense) => with_weights(&folder.join(&dense.weights), false, |weights| {
                Ok(Step::Dense(Box::new(Dense::load(weights, dense)?)))
            }),
            Step::Normalize => Ok(Step::Normalize),
        };
        let steps = config.steps.into_iter().map(load).collect::<Result<_, _>>()?;
        Ok(Pooling { modes: config.modes, includes_prompt: config.includes_prompt, steps, dimensions })
    }

    /// `states` has a row for each of the `tokens`. The first `skipped` rows, which must not be all, are left out.
    pub(super) fn apply(&self, states: &[f32], tokens: usize, skipped: usize) -> Result<Vec<f32>, Error> {
        let size = states.len() / tokens;
        let mut vector: Vec<f32> =
            self.modes.iter().flat_map(|mode| mode.apply(&states[skipped * size..], size, skipped)).collect();
        for step in &self.steps {
            match step {
                Step::Dense(dense) => vector = dense.apply(&vector)?,
                Step::Normalize => {
                    let length = vector.iter().map(|value| value * value).sum::<f32>().sqrt().max(f32::MIN_POSITIVE);
                    vector.iter_mut().for_each(|value| *value /= length);
                }
            }
        }
        // Sentence Transformers does not normalize again after this.
        vector.truncate(self.dimensions.unwrap_or(usize::MAX));
        Ok(vector)
    }
}

impl Mode {
    /// `states` has rows of `size` numbers, and begins with the token at the position `first`.
    fn apply(self, states: &[f32], size: usize, first: usize) -> Vec<f32> {
        let count = states.len() / size;
        let sum = |weight: fn(usize) -> f32, divisor: f32| {
            let mut sums = vec![0.0; size];
            for (row, weight) in states.chunks_exact(size).zip((first..).map(weight)) {
                sums.iter_mut().zip(row).for_each(|(sum, value)| *sum += weight * value);
            }
            sums.into_iter().map(|sum: f32| sum / divisor).collect()
        };
        let largest = |column: usize| states[column..].iter().step_by(size).copied().fold(f32::MIN, f32::max);
        match self {
            Mode::Cls => states[..size].to_vec(),
            Mode::LastToken => states[states.len() - size..].to_vec(),
            Mode::Max => (0..size).map(largest).collect(),
            Mode::Mean => sum(|_| 1.0, count as f32),
            Mode::MeanSqrtLen => sum(|_| 1.0, (count as f32).sqrt()),
            Mode::WeightedMean => {
                sum(|position| (position + 1) as f32, (first + 1..=first + count).sum::<usize>() as f32)
            }
        }
    }
}

impl Dense {
    fn load(weights: &Weights, config: DenseConfig) -> Result<Dense, String> {
        let matrix = weights.row("linear.weight", config.inputs.saturating_mul(config.outputs))?;
        let bias =
            if config.has_bias { weights.row("linear.bias", config.outputs)? } else { vec![0.0; config.outputs] };
        Ok(Dense { config, linear: Linear::new(&matrix, bias, false) })
    }

    fn apply(&self, input: &[f32]) -> Result<Vec<f32>, Error> {
        let DenseConfig { weights, inputs, activation, .. } = &self.config;
        if input.len() != *inputs {
            return Err(Error::Failed(format!("{weights} expects {inputs} dimensions, but gets {}", input.len())));
        }
        let mut output = Vec::new();
        self.linear.apply(input, &mut output)?;
        match activation {
            Activation::Identity => {}
            Activation::Tanh => output.iter_mut().for_each(|value| *value = value.tanh()),
            Activation::Relu => output.iter_mut().for_each(|value| *value = value.max(0.0)),
            Activation::Gelu => Gelu {}.map_mut(&mut output),
        }
        Ok(output)
    }
}
