//! Models of texts: a tokenizer, an encoder, and what makes one result of its states.

use std::path::Path;

use tokenizers::normalizers::{Lowercase, NormalizerWrapper, Sequence};
use tokenizers::{EncodeInput, Encoding, Model, OffsetType, PostProcessor, PreTokenizer, Tokenizer, TruncationParams};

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
    pub(super) fn tokens<'a>(&self, input: impl Into<EncodeInput<'a>>) -> Result<Encoding, Error> {
        let tokens = self.tokenizer.encode_fast(input, true).map_err(Error::failed)?;
        if tokens.is_empty() { Err(Error::Input("a text has no tokens".to_owned())) } else { Ok(tokens) }
    }

    /// The number of tokens in a text before truncation, including special tokens. This runs the tokenizer's steps one by one,
    /// because a second tokenizer without truncation would need another copy of the vocabulary.
    pub(super) fn count_tokens(&self, text: &str) -> Result<usize, Error> {
        let tokenizer = &self.tokenizer;
        let mut words = tokenizer.get_added_vocabulary().extract_and_normalize(tokenizer.get_normalizer(), text);
        if let Some(splitter) = tokenizer.get_pre_tokenizer() {
            splitter.pre_tokenize(&mut words).map_err(Error::failed)?;
        }
        words.tokenize(|word| tokenizer.get_model().tokenize(word.get())).map_err(Error::failed)?;
        let special = tokenizer.get_post_processor().map_or(0, |processor| processor.added_tokens(false));
        Ok(words.into_encoding(None, 0, OffsetType::None).map_err(Error::failed)?.len() + special)
    }

    /// How many tokens at the beginning of a sequence belong to its prefix and are left out of the pooling.
    pub(super) fn skipped_tokens(&self, prefix: &str, sequence: &Encoding) -> Result<usize, Error> {
        if prefix.is_empty() || self.pooling.as_ref().is_none_or(|pooling| pooling.includes_prompt) {
            return Ok(0);
        }
        let alone = self.tokenizer.encode_fast(prefix, true).map_err(Error::failed)?;
        let has_end_token = alone.get_special_tokens_mask().last() == Some(&1);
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

fn tokenizer(path: &Path, pipeline: &Pipeline) -> tokenizers::Result<Tokenizer> {
    let mut tokenizer = Tokenizer::from_file(path)?;
    let (max_length, takes_pairs) = (pipeline.tokens_max, pipeline.pooling.is_none());
    if max_length <= tokenizer.get_post_processor().map_or(0, |processor| processor.added_tokens(takes_pairs)) {
        return Err(format!("the model's limit of {max_length} tokens leaves no room for a text").into());
    }
    tokenizer
        .with_padding(None)
        .with_truncation(Some(TruncationParams { max_length, ..TruncationParams::default() }))?;
    if pipeline.lowercases {
        let steps = [NormalizerWrapper::from(Lowercase)].into_iter().chain(tokenizer.get_normalizer().cloned());
        tokenizer.with_normalizer(Some(Sequence::new(steps.collect())))?;
    }
    Ok(tokenizer)
}
