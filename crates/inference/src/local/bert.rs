//! BERT and RoBERTa, from their weights.

use tokenizers::Encoding;

use super::config::Config;
use super::layers::{Attention, FeedForward, LayerNorm, Scratch, add};
use super::linear::Linear;
use super::weights::Weights;
use crate::Error;

/// The values of `model_type` that are computed here.
const TYPES: [&str; 3] = ["bert", "roberta", "xlm-roberta"];

pub(super) struct Bert {
    size: usize,
    words: Vec<f32>,
    /// From that of a sequence's first token on.
    positions: Vec<f32>,
    token_types: Vec<f32>,
    norm: LayerNorm,
    layers: Vec<Layer>,
    /// Of a cross-encoder: the pooler and the classifier.
    head: Option<[Linear; 2]>,
}

struct Layer {
    attention: Attention,
    attention_norm: LayerNorm,
    feed_forward: FeedForward,
    norm: LayerNorm,
}

impl Bert {
    pub(super) fn load(weights: &Weights, config: &Config, has_head: bool) -> Result<Bert, String> {
        if !TYPES.contains(&config.model_type.as_str()) {
            let (kind, known) = (&config.model_type, TYPES.join(", "));
            return Err(format!("its type `{kind}` is none of {known}, dinov2; use a folder with its ONNX export"));
        }
        config.check_layers()?;
        let size = config.hidden_size;
        let table = |name: &str| weights.rows(&format!("embeddings.{name}_embeddings.weight"), size);
        let layer = |number: usize| -> Result<Layer, String> {
            let at = |name: &str| format!("encoder.layer.{number}.{name}");
            Ok(Layer {
                attention: Attention::load(weights, &at("attention.self"), at("attention.output.dense"), config)?,
                attention_norm: LayerNorm::load(weights, &at("attention.output.LayerNorm"), config)?,
                feed_forward: FeedForward::load(weights, at("intermediate.dense"), at("output.dense"), config)?,
                norm: LayerNorm::load(weights, &at("output.LayerNorm"), config)?,
            })
        };
        let head = || -> Result<[Linear; 2], String> {
            let pooler = Linear::load(weights, &["pooler.dense".to_owned()], size)?;
            let classifier = Linear::load(weights, &["classifier".to_owned()], pooler.outputs())?;
            Ok([pooler, classifier])
        };
        Ok(Bert {
            size,
            words: table("word")?,
            positions: table("position")?.into_iter().skip(config.first_position() * size).collect(),
            token_types: table("token_type")?,
            norm: LayerNorm::load(weights, "embeddings.LayerNorm", config)?,
            layers: (0..config.num_hidden_layers).map(layer).collect::<Result<_, _>>()?,
            head: has_head.then(head).transpose()?,
        })
    }

    /// For each sequence the last states of its tokens, or what the head makes of the first one.
    pub(super) fn run(&self, sequences: &[Encoding]) -> Result<Vec<Vec<f32>>, Error> {
        let lengths: Vec<usize> = sequences.iter().map(Encoding::len).collect();
        let (mut states, mut scratch) = (self.embedded(sequences)?, Scratch::default());
        self.norm.apply(&mut states);
        for layer in &self.layers {
            let attended = layer.attention.apply(&states, &lengths, &mut scratch)?;
            add(&mut states, attended);
            layer.attention_norm.apply(&mut states);
            let fed = layer.feed_forward.apply(&states, &mut scratch)?;
            add(&mut states, fed);
            layer.norm.apply(&mut states);
        }
        let mut rest = &states[..];
        let of_sequence = |len: usize| {
            let own;
            (own, rest) = rest.split_at(len * self.size);
            let Some([pooler, classifier]) = &self.head else { return Ok(own.to_vec()) };
            let (mut pooled, mut logits) = (Vec::new(), Vec::new());
            pooler.apply(&own[..self.size], &mut pooled)?;
            pooled.iter_mut().for_each(|value| *value = value.tanh());
            classifier.apply(&pooled, &mut logits).map(|()| logits)
        };
        lengths.into_iter().map(of_sequence).collect()
    }

    fn embedded(&self, sequences: &[Encoding]) -> Result<Vec<f32>, Error> {
        let mut states = Vec::with_capacity(sequences.iter().map(Encoding::len).sum::<usize>() * self.size);
        for sequence in sequences {
            for (position, (word, kind)) in sequence.get_ids().iter().zip(sequence.get_type_ids()).enumerate() {
                let start = states.len();
                states.resize(start + self.size, 0.0);
                for (table, row) in
                    [(&self.words, *word as usize), (&self.token_types, *kind as usize), (&self.positions, position)]
                {
                    let row = table.chunks_exact(self.size).nth(row);
                    add(&mut states[start..], row.ok_or_else(|| Error::failed("its tokenizer is of another model"))?);
                }
            }
        }
        Ok(states)
    }
}
