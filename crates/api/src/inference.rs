//! Objects that stand for vectors. The options of BM25 are validated here, and the service computes the vectors.
//!
//! Whether the result fits the vector it is for is checked by the service.

use std::collections::BTreeMap;

use quiver_model::Vector;
use quiver_model::inference::is_bm25;
use quiver_model::point::value_bytes;
use serde_json::{Map, Value};

use crate::checks::{Checked, ValidationErrors};
use crate::status::ApiError;
pub use quiver_model::inference::{Inference, Input};
use quiver_text::{Bm25, WordSearch};

/// What the computed vector is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// To store with a point: tokens are weighted by their frequency in the text.
    Store,
    /// To search by: every token has the weight 1.
    Search,
}

/// The number of tokens in a request's texts, by the model's name as the request spells it.
pub type Tokens = BTreeMap<String, u64>;

/// The models used by a request. The last one is kept: texts of one request mostly have the same options.
#[derive(Debug, Default)]
pub struct Models {
    bm25: Option<(Map<String, Value>, Bm25)>,
    tokens: Tokens,
}

impl Models {
    /// The tokens counted so far.
    pub fn take_tokens(&mut self) -> Tokens {
        std::mem::take(&mut self.tokens)
    }

    fn bm25(&mut self, options: Map<String, Value>) -> Result<&Bm25, String> {
        let known = self.bm25.take().filter(|(of, _)| *of == options);
        let (_, model) = self.bm25.insert(match known {
            Some(known) => known,
            None => {
                let model = WordSearch::new(&options)?.bm25;
                (options, model)
            }
        });
        Ok(model)
    }
}

/// Validates an object, and leaves its vector to the service, which knows the options of the collection.
pub(crate) fn pending(errors: &mut ValidationErrors, inference: Inference) -> Checked<Vector> {
    let Inference { input, model, options } = &inference;
    if is_bm25(model) {
        text_of(errors, input, model)?;
        if let Err(refusal) = check_room_for_options(options) {
            return errors.add(refusal.into());
        }
        if !options.is_empty()
            && let Err(error) = errors.models().bm25(options.clone())
        {
            return errors.add(ApiError::wrong_input(error));
        }
    }
    Ok(Vector::Pending(Box::new(inference)))
}

/// The options are copied and parsed several times, and their stopwords become a set.
fn check_room_for_options(options: &Map<String, Value>) -> Result<(), quiver_meter::Refusal> {
    const COPIES: u64 = 14;
    match options.values().map(value_bytes).sum::<usize>() as u64 * COPIES {
        0 => Ok(()),
        bytes => quiver_meter::expect(bytes, bytes),
    }
}

fn text_of<'a>(errors: &mut ValidationErrors, input: &'a Input, model: &str) -> Checked<&'a str> {
    match input {
        Input::Text(text) => Ok(text),
        _ => errors.add(ApiError::wrong_input(format_args!("Only text input is supported for {model}."))),
    }
}

/// Computes a BM25 vector without a collection, for programs that use this library. Other models are left to the service.
pub fn vector(errors: &mut ValidationErrors, inference: Inference, purpose: Purpose) -> Checked<Vector> {
    if !is_bm25(&inference.model) {
        return Ok(Vector::Pending(Box::new(inference)));
    }
    let Inference { input, model, options } = inference;
    let text = text_of(errors, &input, &model)?;
    let computed = errors.models().bm25(options).map(|bm25| match purpose {
        Purpose::Store => bm25.weigh_document(text),
        Purpose::Search => bm25.weigh_query(text),
    });
    match computed {
        Ok((weights, tokens)) => {
            *errors.models().tokens.entry(model).or_default() += tokens as u64;
            Ok(Vector::Sparse(weights))
        }
        Err(error) => errors.add(ApiError::wrong_input(error)),
    }
}

#[cfg(test)]
mod tests {
    use quiver_model::SparseVector;
    use quiver_text::Bm25Options;
    use serde_json::json;

    use super::*;
    use crate::checks::checked;

    fn infer(input: Input, model: &str, options: Value, purpose: Purpose) -> Result<SparseVector, (u16, String)> {
        let Value::Object(options) = options else { panic!("options are an object") };
        let inference = Inference { input, model: model.to_owned(), options };
        match checked("JSON body", |errors| vector(errors, inference, purpose)) {
            Ok(Vector::Sparse(vector)) => Ok(vector),
            Ok(other) => panic!("{other:?}"),
            Err(error) => Err((error.http_status(), error.text)),
        }
    }

    fn text(text: &str) -> Input {
        Input::Text(text.to_owned())
    }

    #[test]
    fn the_models_name_is_case_insensitive_and_may_lack_its_prefix() {
        let bm25 = Bm25::new(&Bm25Options::default()).unwrap();
        for model in ["qdrant/bm25", "Qdrant/BM25", "bm25", "Bm25"] {
            let stored = infer(text("the foxes run"), model, json!({}), Purpose::Store).unwrap();
            assert_eq!(stored, bm25.document("the foxes run"));
            let searched = infer(text("the foxes run"), model, json!({}), Purpose::Search).unwrap();
            assert_eq!(searched, bm25.query("the foxes run"));
            assert_ne!(stored, searched);
        }
        assert!(infer(text("the"), "bm25", json!({}), Purpose::Store).unwrap().is_empty());
    }

    #[test]
    fn every_bm25_option_has_an_effect() {
        let weights = |options| infer(text("Les Cafés a cafés aaaa"), "bm25", options, Purpose::Store).unwrap();
        let plain = json!({"language": "none"});
        let count = |more: Value| {
            let mut options = plain.as_object().unwrap().clone();
            options.extend(more.as_object().unwrap().clone());
            weights(Value::Object(options))
        };
        let default = count(json!({}));
        assert_eq!(default.len(), 4);
        for (more, len) in [
            (json!({"lowercase": false}), 5),
            (json!({"stopwords": "french"}), 3),
            (json!({"stopwords": {"languages": ["french"], "custom": ["aaaa"]}}), 2),
            (json!({"stopwords": {}}), 4),
            (json!({"min_token_len": 2}), 3),
            (json!({"max_token_len": 3}), 2),
            (json!({"tokenizer": "prefix"}), 12),
            (json!({"tokenizer": "whitespace", "unknown": 1, "k": null}), 4),
        ] {
            assert_eq!(count(more.clone()).len(), len, "{more}");
        }
        for more in [
            json!({"k": 2}),
            json!({"b": 0.1}),
            json!({"avg_len": 3}),
            json!({"ascii_folding": true}),
            json!({"stemmer": {"type": "snowball", "language": "french"}}),
            json!({"language": "french"}),
        ] {
            assert_ne!(count(more.clone()), default, "{more}");
        }
        let stemmed = weights(json!({"language": "french", "stopwords": {}}));
        let with_stemmer = json!({"stopwords": {}, "stemmer": {"type": "snowball", "language": "french"}});
        assert_eq!(stemmed, weights(with_stemmer));
        let unstemmed = json!({"language": "french", "stopwords": {}, "stemmer": {"type": "none"}});
        assert_eq!(weights(unstemmed), default);
    }

    #[test]
    fn errors_name_the_invalid_bm25_option() {
        for (options, what) in [
            (json!({"k": -1}), "k is -1, must be finite and at least 0"),
            (json!({"b": 1.5}), "b is 1.5, must be from 0 to 1"),
            (json!({"avg_len": 0}), "avg_len is 0, must be finite and above 0"),
            (json!({"k": "high"}), "invalid type: string \"high\", expected f64"),
            (json!({"tokenizer": "letters"}), "unknown variant `letters`"),
            (json!({"min_token_len": -1}), "invalid value: integer `-1`"),
            (json!({"stopwords": "klingon"}), "there are no stopwords for the language `klingon`"),
            (json!({"stopwords": {"languages": ["none"]}}), "there are no stopwords for the language `none`"),
            (json!({"stemmer": {"type": "snowball", "language": "klingon"}}), "there is no stemmer for the language"),
            (json!({"stemmer": {"type": "porter"}}), "unknown variant `porter`"),
        ] {
            let (status, error) = infer(text("a"), "bm25", options.clone(), Purpose::Search).unwrap_err();
            assert_eq!(status, 400, "{options}");
            assert!(error.starts_with(&format!("Wrong input: Invalid BM25 config: {what}")), "{options}: {error}");
        }
    }

    #[test]
    fn other_inputs_are_refused_and_other_models_left_to_the_service() {
        let refused = infer(Input::Other, "Qdrant/bm25", json!({}), Purpose::Store).unwrap_err();
        assert_eq!(refused, (400, "Wrong input: Only text input is supported for Qdrant/bm25.".to_owned()));
        let other = Inference { input: text("a"), model: "openai/small".to_owned(), options: Map::new() };
        let left = checked("JSON body", |errors| vector(errors, other.clone(), Purpose::Store));
        assert_eq!(left.unwrap(), Vector::Pending(Box::new(other)));
    }

    #[test]
    fn texts_of_one_request_may_have_different_options() {
        let mut errors = ValidationErrors::new();
        let mut weights = |options: Value| {
            let Value::Object(options) = options else { panic!("options are an object") };
            let inference = Inference { input: text("the end"), model: "bm25".to_owned(), options };
            match vector(&mut errors, inference, Purpose::Store) {
                Ok(Vector::Sparse(vector)) => vector.len(),
                other => panic!("{other:?}"),
            }
        };
        let counts = [json!({}), json!({"language": "none"}), json!({}), json!({})].map(&mut weights);
        assert_eq!(counts, [1, 2, 1, 1]);
    }
}
