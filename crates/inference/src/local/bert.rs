//! BERT, RoBERTa, XLM-RoBERTa and MPNet, from their weights.

use tokenizers::Encoding;

use super::config::Config;
use super::layers::{Attention, DistanceBias, FeedForward, LayerNorm, Scratch, add};
use super::linear::Linear;
use super::text::token_types;
use super::weights::Weights;
use crate::Error;

const BERT_ATTENTION: [&str; 4] =
    ["attention.self.query", "attention.self.key", "attention.self.value", "attention.output.dense"];
const MPNET_ATTENTION: [&str; 4] = ["attention.attn.q", "attention.attn.k", "attention.attn.v", "attention.attn.o"];

pub(super) struct Bert {
    size: usize,
    words: Vec<f32>,
    positions: Vec<f32>,
    /// See [`Config::first_position`].
    first_position: usize,
    token_types: Vec<f32>,
    bias: Option<DistanceBias>,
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
    pub(super) fn load(weights: &Weights, config: &Config) -> Result<Bert, String> {
        let is_mpnet = config.model_type == "mpnet";
        let (attention, attention_norm) = match is_mpnet {
            true => (MPNET_ATTENTION, "attention.LayerNorm"),
            false => (BERT_ATTENTION, "attention.output.LayerNorm"),
        };
        let [pooler, classifier] = match config.model_type.as_str() {
            "bert" => ["pooler.dense", "classifier"],
            _ => ["classifier.dense", "classifier.out_proj"],
        };
        let size = config.hidden_size;
        let table = |name: &str| weights.rows(&format!("embeddings.{name}_embeddings.weight"), size);
        let layer = |number: usize| -> Result<Layer, String> {
            let at = |name: &str| format!("encoder.layer.{number}.{name}");
            Ok(Layer {
                attention: Attention::load(weights, attention.map(at), config)?,
                attention_norm: LayerNorm::load(weights, &at(attention_norm), config)?,
                feed_forward: FeedForward::load(weights, at("intermediate.dense"), at("output.dense"), config)?,
                norm: LayerNorm::load(weights, &at("output.LayerNorm"), config)?,
            })
        };
        let head = || -> Result<[Linear; 2], String> {
            let pooler = Linear::load(weights, &[pooler.to_owned()], size)?;
            let classifier = Linear::load(weights, &[classifier.to_owned()], pooler.outputs())?;
            Ok([pooler, classifier])
        };
        let (words, positions) = (table("word")?, table("position")?);
        let bias = is_mpnet.then(|| DistanceBias::load(weights, config.num_attention_heads, positions.len() / size));
        Ok(Bert {
            size,
            words,
            positions,
            first_position: config.first_position(),
            token_types: if is_mpnet { vec![0.0; size] } else { table("token_type")? },
            bias: bias.transpose()?,
            norm: LayerNorm::load(weights, "embeddings.LayerNorm", config)?,
            layers: (0..config.num_hidden_layers).map(layer).collect::<Result<_, _>>()?,
            head: config.is_reranker().then(head).transpose()?,
        })
    }

    /// For each sequence the last states of its tokens, or what the head makes of the first one.
    pub(super) fn run(&self, sequences: &[Encoding]) -> Result<Vec<Vec<f32>>, Error> {
        let lengths: Vec<usize> = sequences.iter().map(Encoding::len).collect();
        let (mut states, mut scratch) = (self.embedded(sequences)?, Scratch::default());
        self.norm.apply(&mut states);
        for layer in &self.layers {
            let attended = layer.attention.apply(&states, &lengths, self.bias.as_ref(), &mut scratch)?;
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
            let mut next_position = self.first_position;
            for (word, kind) in sequence.ids().iter().zip(token_types(sequence)) {
                let word = *word as usize;
                // Where positions count on from the padding token, that token keeps its own ID as its position.
                let is_padding = word + 1 == self.first_position;
                let position = if is_padding { word } else { next_position };
                next_position += usize::from(!is_padding);
                let kind = if self.token_types.len() == self.size { 0 } else { usize::from(kind) };
                let start = states.len();
                states.resize(start + self.size, 0.0);
                for (table, row) in [(&self.words, word), (&self.token_types, kind), (&self.positions, position)] {
                    let row = table.chunks_exact(self.size).nth(row);
                    add(
                        &mut states[start..],
                        row.ok_or_else(|| Error::failed("its tokenizer belongs to another model"))?,
                    );
                }
            }
        }
        Ok(states)
    }
}
