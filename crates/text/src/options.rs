//! Validates the JSON options of BM25.

use quiver_model::Path;
use quiver_model::field_index::{Stemmer, Stopwords, TokenizerKind};
use quiver_model::text_options::{Fuzzy, Names, StemmerOption, StopwordsOption, TextOptions, TokenizerName};
use serde::Deserialize;
use serde_json::{Map, Value};

use super::bm25::{Bm25, Bm25Options, LANGUAGE_DEFAULT};

/// Each language tokenizes a text once more, and each field is one more dictionary to search.
const NAMES_MAX: usize = 8;

/// How the texts of a BM25 vector are weighted and searched.
#[derive(Debug)]
pub struct WordSearch {
    pub bm25: Bm25,
    /// The fields whose text indexes correct typos. Without any, typos are not corrected.
    pub fuzzy_fields: Vec<Path>,
}

impl WordSearch {
    /// The error is a message for the client.
    pub fn new(options: &Map<String, Value>) -> Result<WordSearch, String> {
        WordSearch::parse(options).map_err(|why| format!("Invalid BM25 config: {why}"))
    }

    fn parse(options: &Map<String, Value>) -> Result<WordSearch, String> {
        let body = TextOptions::deserialize(options).map_err(|error| error.to_string())?;
        let options = Bm25Options {
            k: body.k,
            b: body.b,
            avg_len: body.avg_len,
            tokenizer: body.tokenizer.map(|name| match name {
                TokenizerName::Word => TokenizerKind::Word,
                TokenizerName::Whitespace => TokenizerKind::Whitespace,
                TokenizerName::Prefix => TokenizerKind::Prefix,
                TokenizerName::Multilingual => TokenizerKind::Multilingual,
                TokenizerName::Code => TokenizerKind::Code,
            }),
            language: None,
            lowercase: body.lowercase,
            ascii_folding: body.ascii_folding,
            stopwords: body.stopwords.map(stopwords).transpose()?,
            stemmer: body.stemmer.map(stemmer).transpose()?,
            min_token_len: body.min_token_len,
            max_token_len: body.max_token_len,
        };
        let languages = body.language.map_or_else(|| vec![LANGUAGE_DEFAULT.to_owned()], Names::into_vec);
        let fields = match body.fuzzy {
            None | Some(Fuzzy::Switch(false)) => Vec::new(),
            Some(Fuzzy::Switch(true)) => vec!["text".to_owned()],
            Some(Fuzzy::Fields { fields }) => fields,
        };
        if languages.is_empty() || languages.len().max(fields.len()) > NAMES_MAX {
            return Err(format!("`language` must have 1 to {NAMES_MAX} names, and `fuzzy.fields` at most {NAMES_MAX}"));
        }
        let path =
            |field: &String| field.parse().map_err(|_| format!("`{field}` in `fuzzy.fields` is not a valid path"));
        let bm25 = Bm25::of_languages(&options, &languages, body.keep_numbers == Some(true));
        Ok(WordSearch {
            bm25: bm25.map_err(|error| error.to_string())?,
            fuzzy_fields: fields.iter().map(path).collect::<Result<_, _>>()?,
        })
    }
}

fn stopwords(body: StopwordsOption) -> Result<Stopwords, String> {
    let (is_bare, languages, custom) = match body {
        StopwordsOption::Language(language) => (true, vec![language], Vec::new()),
        StopwordsOption::Set { languages, custom } => {
            (false, languages.unwrap_or_default(), custom.unwrap_or_default())
        }
    };
    match languages.iter().find(|language| !super::has_stopwords(language)) {
        Some(language) => Err(format!("there are no stopwords for the language `{language}`")),
        None => Ok(Stopwords { is_bare, languages, custom: custom.into_iter().collect() }),
    }
}

fn stemmer(body: StemmerOption) -> Result<Stemmer, String> {
    match body {
        StemmerOption::None => Ok(Stemmer::None),
        StemmerOption::Snowball { language } if super::has_stemmer(&language) => Ok(Stemmer::Snowball(language)),
        StemmerOption::Snowball { language } => Err(format!("there is no stemmer for the language `{language}`")),
    }
}
