//! The format of OpenAI's `/embeddings`.

use futures::future::try_join_all;
use serde::Deserialize;
use serde_json::json;

use super::{Endpoint, TEXTS_PER_CALL_MAX, Usage};
use crate::conventions::is_voyage;
use crate::{Embeddings, Error, Purpose};

#[derive(Deserialize)]
struct Answer {
    data: Vec<Embedding>,
    usage: Option<Usage>,
}

#[derive(Deserialize)]
struct Embedding {
    #[serde(default)]
    index: usize,
    embedding: Vec<f32>,
}

/// The name and the value of a further field in a request.
type Parameter<'a> = Option<(&'a str, &'a str)>;

impl Endpoint {
    pub(crate) async fn embed(
        &self,
        purpose: Purpose,
        texts: &[String],
        parameter: Parameter<'_>,
    ) -> Result<Embeddings, Error> {
        let calls = texts.chunks(TEXTS_PER_CALL_MAX).map(|texts| self.embed_some(purpose, texts, parameter));
        let mut all = Embeddings::default();
        for Answer { mut data, usage } in try_join_all(calls.collect::<Vec<_>>()).await? {
            data.sort_by_key(|one| one.index);
            all.vectors.extend(data.into_iter().map(|one| one.embedding));
            all.tokens += usage.and_then(|usage| usage.total_tokens).unwrap_or(0);
        }
        Ok(all)
    }

    async fn embed_some(&self, purpose: Purpose, texts: &[String], parameter: Parameter<'_>) -> Result<Answer, Error> {
        let mut body = json!({"model": self.names.1, "input": texts});
        if let Some(dimensions) = self.dimensions {
            body[if is_voyage(&self.names.1) { "output_dimension" } else { "dimensions" }] = dimensions.into();
        }
        if let Some((name, value)) = parameter {
            body[name] = value.into();
        }
        let answer: Answer = self.call_patiently(purpose, body, "embeddings").await?;
        if answer.data.len() != texts.len() {
            return Err(self.error(format!("answers {} embeddings for {} texts", answer.data.len(), texts.len())));
        }
        if let Some(wanted) = self.dimensions
            && let Some(size) = answer.data.iter().map(|one| one.embedding.len()).find(|size| *size != wanted)
        {
            return Err(self.error(format!("answers vectors of size {size}, although `dimensions` is {wanted}")));
        }
        Ok(answer)
    }
}
