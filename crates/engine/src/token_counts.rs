//! Counts the tokens of texts, so that clients can size their passages for a model.

use quiver_model::inference::is_bm25;

use crate::{Engine, Error};

impl Engine {
    /// The number of tokens in each text as a stored passage, before truncation.
    pub async fn count_tokens(&self, model: String, texts: Vec<String>) -> Result<Vec<usize>, Error> {
        if is_bm25(&model) {
            return Err(Error::Model(quiver_inference::Error::no_tokenizer(&model)));
        }
        self.shared.models.count_tokens(&model, texts).await.map_err(Error::Model)
    }
}
