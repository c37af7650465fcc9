//! Models of texts: a tokenizer, an encoder, and what makes one result of its states.

use std::path::Path;

use serde_json::{Value, json};
use tokenizers::{EncodeOptions, Encoding, Inputs, Tokenizer, TruncationParams};

use super::bert::Bert;
use super::config::{Config, unreadable};
use super::onnx::Onnx;
use super::pipeline::Pipeline;
use super::pooling::Pooling;
use super::weights::with_weights;
use crate::Error;
use crate::files;

pub(super) struct TextModel {
    tokenizer: Tokenizer,
    encoder: Encoder,
    /// `None`: it is a cross-encoder, whose result is a score.
    pooling: Option<Pooling>,
    pub(super) tokens_max: usize,
    /// What its files say is put before texts, by [`crate::Purpose`].
    pub(super) prompts: [Option<String>; 2],
}

enum Encoder {
    Bert(Box<Bert>),
    Onnx(Onnx),
}

impl TextModel {
    pub(super) fn load(
        folder: &Path,
        weights: &Path,
        config: &Config,
        pipeline: Pipeline,
        is_quantized: bool,
    ) -> Result<TextModel, String> {
        let encoder = match weights.ends_with(files::SAFETENSORS) {
            true => {
                Encoder::Bert(Box::new(with_weights(weights, is_quantized, |weights| Bert::load(weights, config))?))
            }
            false => Encoder::Onnx(Onnx::load(weights, config)?),
        };
        let path = folder.join(files::TOKENIZER);
        let tokenizer = tokenizer(&path, &pipeline).map_err(|error| unreadable(&path, error))?;
        let Pipeline { tokens_max, prompts, pooling, dimensions, .. } = pipeline;
        let pooling = pooling.map(|pooling| Pooling::load(folder, pooling, dimensions)).transpose()?;
        Ok(TextModel { tokenizer, encoder, pooling, tokens_max, prompts })
    }

    pub(super) fn is_reranker(&self) -> bool {
        self.pooling.is_none()
    }

    /// The tokens of a text, or of a pair of them.
    pub(super) fn tokens(&self, input: impl Into<Inputs>) -> Result<Encoding, Error> {
        let tokens = self.encode(input, &self.truncating())?;
        if tokens.is_empty() { Err(Error::Input("a text has no tokens".to_owned())) } else { Ok(tokens) }
    }

    /// The number of tokens in a text before truncation, including special tokens.
    pub(super) fn count_tokens(&self, text: &str) -> Result<usize, Error> {
        Ok(self.encode(text, &self.truncating().without_truncation())?.len())
    }

    fn truncating(&self) -> EncodeOptions {
        EncodeOptions::default().without_padding().with_truncation(TruncationParams::new(self.tokens_max))
    }

    fn encode(&self, input: impl Into<Inputs>, options: &EncodeOptions) -> Result<Encoding, Error> {
        let mut encoded = self.tokenizer.encode(input, options).wait().map_err(Error::failed)?;
        encoded.pop().ok_or_else(|| Error::failed("its tokenizer has returned nothing"))
    }

    /// How many tokens at the beginning of a sequence belong to its prefix and are left out of the pooling.
    pub(super) fn skipped_tokens(&self, prefix: &str, sequence: &Encoding) -> Result<usize, Error> {
        if prefix.is_empty() || self.pooling.as_ref().is_none_or(|pooling| pooling.includes_prompt) {
            return Ok(0);
        }
        let alone = self.encode(prefix, &self.truncating())?;
        let has_end_token = !self.tokenizer.get_post_processor().single().suffix.is_empty();
        Ok((alone.len() - usize::from(has_end_token)).min(sequence.len() - 1))
    }

    /// For each sequence its vector, or its score. `skipped` has the [`TextModel::skipped_tokens`] of each.
    pub(super) fn run(&self, sequences: &[Encoding], skipped: &[usize]) -> Result<Vec<Vec<f32>>, Error> {
        if sequences.is_empty() {
            return Ok(Vec::new());
        }
        let outputs = match &self.encoder {
            Encoder::Bert(bert) => bert.run(sequences)?,
            Encoder::Onnx(onnx) => onnx.run(sequences)?,
        };
        let Some(pooling) = &self.pooling else { return Ok(outputs) };
        let all = outputs.iter().zip(sequences).zip(skipped);
        all.map(|((states, sequence), skipped)| pooling.apply(states, sequence.len(), *skipped)).collect()
    }
}

/// Returns for each token the sequence of a pair to which it belongs.
pub(super) fn token_types(sequence: &Encoding) -> impl Iterator<Item = u8> {
    sequence.type_ids().unwrap_or_default().iter().copied().chain(std::iter::repeat(0)).take(sequence.len())
}

fn tokenizer(path: &Path, pipeline: &Pipeline) -> tokenizers::Result<Tokenizer> {
    let mut text = std::fs::read_to_string(path)?;
    if pipeline.lowercases {
        // A tokenizer cannot be changed once it is loaded.
        let mut config: serde_json::Map<String, Value> = serde_json::from_str(&text)?;
        let own = config.remove("normalizer").filter(|own| !own.is_null());
        let steps: Vec<Value> = [json!({"type": "Lowercase"})].into_iter().chain(own).collect();
        config.insert("normalizer".to_owned(), json!({"type": "Sequence", "normalizers": steps}));
        text = serde_json::to_string(&config)?;
    }
    let (tokenizer, tokens_max) = (tokenizers::from_str(&text)?, pipeline.tokens_max);
    let processor = tokenizer.get_post_processor();
    let template = if pipeline.pooling.is_none() { processor.pair() } else { processor.single() };
    if tokens_max <= template.n_special() {
        return Err(format!("the model's limit of {tokens_max} tokens leaves no room for a text").into());
    }
    Ok(tokenizer)
}
