//! A model that this process computes, whatever it takes.

mod config;
mod weights;
mod linear;
mod layers;
mod bert;
mod onnx;
mod pooling;
mod pipeline;
mod plan;
mod text;
mod pixels;
mod dinov2;

use std::path::Path;

use crate::files;
use crate::item::{Item, Output};
use crate::{Error, Kind, Purpose};
use config::required;
use dinov2::Dinov2;
pub(crate) use pipeline::module_configs;
use plan::Plan;
pub(crate) use plan::weight_files;
use text::TextModel;
use weights::with_weights;

pub(crate) struct LocalModel(Network);

enum Network {
    Text(Box<TextModel>),
    Image(Box<Dinov2>),
}

impl LocalModel {
    /// `dimensions` takes the place of the model's own `truncate_dim`.
    pub(crate) fn load(folder: &Path, is_quantized: bool, dimensions: Option<usize>) -> Result<LocalModel, String> {
        if !files::ONNX.iter().chain([&files::CONFIG]).any(|file| folder.join(file).exists()) {
            return Err(format!("{} has none of {}, {}", folder.display(), files::CONFIG, files::ONNX.join(", ")));
        }
        let Plan { config, weights, pipeline } = Plan::read(folder, &|file| folder.join(file).exists(), is_quantized)?;
        if dimensions.is_some() && (config.takes_images() || config.is_reranker()) {
            return Err("`dimensions` applies only to models that embed texts".to_owned());
        }
        let weights = folder.join(weights);
        if let Some(mut pipeline) = pipeline {
            pipeline.dimensions = dimensions.or(pipeline.dimensions);
            let model = TextModel::load(folder, &weights, &config, pipeline, is_quantized)?;
            return Ok(LocalModel(Network::Text(Box::new(model))));
        }
        let preprocessor = required(folder, files::PREPROCESSOR)?;
        let model = with_weights(&weights, is_quantized, |weights| Dinov2::load(weights, &config, preprocessor));
        Ok(LocalModel(Network::Image(Box::new(model?))))
    }

    pub(crate) fn kind(&self) -> Kind {
        match &self.0 {
            Network::Text(model) if model.is_reranker() => Kind::Reranker,
            Network::Text(_) => Kind::Text,
            Network::Image(_) => Kind::Image,
        }
    }

    /// Of the vector of an image. That of a text is known once there is one.
    pub(crate) fn size(&self) -> Option<usize> {
        if let Network::Image(model) = &self.0 { Some(model.size()) } else { None }
    }

    /// Of a text.
    pub(crate) fn tokens_max(&self) -> Option<usize> {
        if let Network::Text(model) = &self.0 { Some(model.tokens_max) } else { None }
    }

    /// What its files say is put before texts of this use.
    pub(crate) fn prompt(&self, purpose: Purpose) -> Option<&str> {
        if let Network::Text(model) = &self.0 { model.prompts[purpose as usize].as_deref() } else { None }
    }

    /// A result for each item. They may be of different callers, so an invalid one fails alone.
    pub(crate) fn run(&self, items: &[&Item]) -> Vec<Result<Output, Error>> {
        let unfit = || Error::failed("it does not accept this kind of input");
        match &self.0 {
            Network::Image(model) => {
                let output = |item: &&Item| match item {
                    Item::Image(image) => Ok(Output { values: model.run(image)?, tokens: model.tokens() }),
                    Item::Text { .. } | Item::Pair(..) | Item::Count(_) => Err(unfit()),
                };
                items.iter().map(output).collect()
            }
            Network::Text(model) => {
                let (mut sequences, mut skipped) = (Vec::new(), Vec::new());
                let tokenize = |item: &&Item| {
                    let (sequence, prefix) = match item {
                        Item::Text { text, prefix_bytes } => (model.tokens(text.as_str())?, &text[..*prefix_bytes]),
                        Item::Pair(query, passage) => (model.tokens((&**query, passage.as_str()))?, ""),
                        Item::Count(text) => return model.count_tokens(text),
                        Item::Image(_) => return Err(unfit()),
                    };
                    let tokens = sequence.len();
                    skipped.push(model.skipped_tokens(prefix, &sequence)?);
                    sequences.push(sequence);
                    Ok(tokens)
                };
                let counts: Vec<Result<usize, Error>> = items.iter().map(tokenize).collect();
                let mut results = model.run(&sequences, &skipped).map(Vec::into_iter);
                let output = |(item, tokens): (&&Item, Result<usize, Error>)| {
                    if matches!(item, Item::Count(_)) {
                        return Ok(Output { values: Vec::new(), tokens: tokens? });
                    }
                    let (tokens, results) = (tokens?, results.as_mut().map_err(|error| error.clone())?);
                    Ok(Output { values: results.next().ok_or_else(unfit)?, tokens })
                };
                items.iter().zip(counts).map(output).collect()
            }
        }
    }
}
