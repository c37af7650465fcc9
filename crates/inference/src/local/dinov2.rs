//! DINOv2, a vision transformer, from its weights. An image's vector is the last state of the class token.

use super::config::Config;
use super::layers::{Attention, FeedForward, LayerNorm, Scratch, add};
use super::linear::Linear;
use super::pixels::{Crop, Preprocessor, grid};
use super::weights::Weights;
use crate::Error;

pub(super) struct Dinov2 {
    preprocessor: Preprocessor,
    patch_side: u32,
    projection: Linear,
    /// What is added to the states: the class token with its position, and the positions of the patches.
    positions: Vec<f32>,
    layers: Vec<Layer>,
    norm: LayerNorm,
}

const ATTENTION: [&str; 4] =
    ["attention.attention.query", "attention.attention.key", "attention.attention.value", "attention.output.dense"];

struct Layer {
    attention_norm: LayerNorm,
    attention: Attention,
    attention_scale: Vec<f32>,
    norm: LayerNorm,
    feed_forward: FeedForward,
    scale: Vec<f32>,
}

impl Dinov2 {
    pub(super) fn load(weights: &Weights, config: &Config, preprocessor: Preprocessor) -> Result<Dinov2, String> {
        let (size, side) = (config.hidden_size, config.patch_size);
        let projection =
            Linear::load(weights, &["embeddings.patch_embeddings.projection".to_owned()], 3 * side * side)?;
        let layer = |number: usize| -> Result<Layer, String> {
            let at = |name: &str| format!("encoder.layer.{number}.{name}");
            Ok(Layer {
                attention_norm: LayerNorm::load(weights, &at("norm1"), config)?,
                attention: Attention::load(weights, ATTENTION.map(at), config)?,
                attention_scale: weights.row(&at("layer_scale1.lambda1"), size)?,
                norm: LayerNorm::load(weights, &at("norm2"), config)?,
                feed_forward: FeedForward::load(weights, at("mlp.fc1"), at("mlp.fc2"), config)?,
                scale: weights.row(&at("layer_scale2.lambda1"), size)?,
            })
        };
        let trained = weights.rows("embeddings.position_embeddings", size)?;
        let mut positions = weights.row("embeddings.cls_token", size)?;
        add(&mut positions, &trained);
        let (Crop { width, height }, patch_side) = (preprocessor.crop_size, side as u32);
        positions.extend(interpolated(&trained[size..], size, (height / patch_side, width / patch_side)));
        let layers = (0..config.num_hidden_layers).map(layer).collect::<Result<_, _>>()?;
        let norm = LayerNorm::load(weights, "layernorm", config)?;
        Ok(Dinov2 { preprocessor, patch_side, projection, positions, layers, norm })
    }

    pub(super) fn size(&self) -> usize {
        self.projection.outputs()
    }

    /// Of each image.
    pub(super) fn tokens(&self) -> usize {
        self.positions.len() / self.size()
    }

    pub(super) fn run(&self, image: &str) -> Result<Vec<f32>, Error> {
        let (mut states, mut input, mut scratch) = (self.positions.clone(), Vec::new(), Scratch::default());
        self.projection.apply(&self.preprocessor.patches(image, self.patch_side)?, &mut input)?;
        add(&mut states[self.size()..], &input);
        for layer in &self.layers {
            input.clone_from(&states);
            layer.attention_norm.apply(&mut input);
            let attended = layer.attention.apply(&input, &[self.tokens()], None, &mut scratch)?;
            add_scaled(&mut states, attended, &layer.attention_scale);
            input.clone_from(&states);
            layer.norm.apply(&mut input);
            add_scaled(&mut states, layer.feed_forward.apply(&input, &mut scratch)?, &layer.scale);
        }
        let mut vector = states[..self.size()].to_vec();
        self.norm.apply(&mut vector);
        Ok(vector)
    }
}

fn add_scaled(states: &mut [f32], values: &mut [f32], scale: &[f32]) {
    for row in values.chunks_exact_mut(scale.len()) {
        row.iter_mut().zip(scale).for_each(|(value, scale)| *value *= scale);
    }
    add(states, values);
}

/// A square grid of vectors of `size` numbers, resampled to other rows and columns by bicubic interpolation.
fn interpolated(square: &[f32], size: usize, (rows, columns): (u32, u32)) -> Vec<f32> {
    let side = (square.len() / size).isqrt();
    let mut resampled = Vec::new();
    for (row, column) in grid(rows, columns) {
        let mut sum = vec![0.0; size];
        for (y, vertical) in neighbors(row, rows, side) {
            for (x, horizontal) in neighbors(column, columns, side) {
                let cell = square.iter().skip((y * side + x) * size);
                sum.iter_mut().zip(cell).for_each(|(sum, value)| *sum += vertical * horizontal * value);
            }
        }
        resampled.extend(sum);
    }
    resampled
}

/// The four of `side` cells that are nearest to the cell `at` of `count`, with their weights by Keys' cubic convolution.
fn neighbors(at: u32, count: u32, side: usize) -> [(usize, f32); 4] {
    /// PyTorch's choice.
    const A: f32 = -0.75;
    let center = (at as f32 + 0.5) * side as f32 / count as f32 - 0.5;
    [-1.0, 0.0, 1.0, 2.0].map(|offset| {
        let cell = center.floor() + offset;
        let weight = match (cell - center).abs() {
            d if d <= 1.0 => ((A + 2.0) * d - (A + 3.0)) * d * d + 1.0,
            d => A * (((d - 5.0) * d + 8.0) * d - 4.0),
        };
        ((cell as usize).min(side.saturating_sub(1)), weight)
    })
}
