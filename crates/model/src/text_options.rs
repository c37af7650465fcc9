//! The `options` of a text, as a request or the metadata of a collection has them (docs/protocol.md, "BM25 documents").

use schemars::JsonSchema;
use serde::Deserialize;
use serde::de::IgnoredAny;

/// Options for BM25 or a reranker. BM25 ignores unknown fields.
#[derive(Debug, Deserialize, JsonSchema)]
#[schemars(rename = "Bm25Options")]
pub struct TextOptions {
    pub k: Option<f64>,
    pub b: Option<f64>,
    pub avg_len: Option<f64>,
    pub tokenizer: Option<TokenizerName>,
    /// With a list, each word is stemmed in all of these languages.
    pub language: Option<Names>,
    pub lowercase: Option<bool>,
    pub ascii_folding: Option<bool>,
    pub stopwords: Option<StopwordsOption>,
    pub stemmer: Option<StemmerOption>,
    pub min_token_len: Option<usize>,
    pub max_token_len: Option<usize>,
    /// Whether the `multilingual` tokenizer keeps words that consist of digits.
    pub keep_numbers: Option<bool>,
    /// Whether queries tolerate typos.
    pub fuzzy: Option<Fuzzy>,
    /// For a reranker: the field or the fields with the text of a point.
    #[serde(rename = "field")]
    #[schemars(with = "Option<Names>")]
    _field: Option<IgnoredAny>,
    /// For a reranker: the weight of the original order. 0 ignores that order.
    #[serde(rename = "rank_weight")]
    #[schemars(with = "Option<f32>")]
    _rank_weight: Option<IgnoredAny>,
    /// For a reranker: the timeout in milliseconds, after which the original order is used. The default is 2,000.
    #[serde(rename = "timeout_ms")]
    #[schemars(with = "Option<u32>")]
    _timeout_ms: Option<IgnoredAny>,
}

#[derive(Debug, Deserialize, JsonSchema)]
#[schemars(rename = "Bm25Tokenizer")]
#[serde(rename_all = "snake_case")]
pub enum TokenizerName {
    Word,
    Whitespace,
    Prefix,
    Multilingual,
    Code,
}

/// A language, or lists of languages and words.
#[derive(Debug, Deserialize, JsonSchema)]
#[schemars(rename = "Bm25Stopwords")]
#[serde(untagged)]
pub enum StopwordsOption {
    Language(String),
    Set { languages: Option<Vec<String>>, custom: Option<Vec<String>> },
}

#[derive(Debug, Deserialize, JsonSchema)]
#[schemars(rename = "Bm25Stemmer")]
#[serde(tag = "type", rename_all = "snake_case")]
pub enum StemmerOption {
    None,
    Snowball { language: String },
}

/// A name, or a list of names.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(untagged, expecting = "expected a string or a list of strings")]
pub enum Names {
    One(String),
    Many(Vec<String>),
}

impl Names {
    pub fn into_vec(self) -> Vec<String> {
        match self {
            Names::One(name) => vec![name],
            Names::Many(names) => names,
        }
    }
}

/// The payload fields whose text indexes provide the correct spellings. `true` means the field `text`.
#[derive(Debug, Deserialize, JsonSchema)]
#[schemars(rename = "Bm25Fuzzy")]
#[serde(untagged, expecting = "`fuzzy` must be true, false or an object such as {\"fields\": [\"text\"]}")]
pub enum Fuzzy {
    Switch(bool),
    Fields { fields: Vec<String> },
}
