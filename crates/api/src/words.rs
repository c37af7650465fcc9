//! Validates requests for highlights and for typo tolerance, for both transports.

use quiver_model::filter::Match;
use quiver_model::highlight::HighlightRequest;
use quiver_model::query::Ranking;
use schemars::JsonSchema;
use serde::Deserialize;

use crate::checks::{self, At, Checked, ValidationErrors};

/// Each word of a fuzzy condition costs a search of the dictionary, during which writes wait.
const FUZZY_BYTES_MAX: usize = 512;
const FRAGMENT_CHARS_DEFAULT: u32 = 300;
const FRAGMENT_CHARS_MAX: u32 = 10_000;

/// Asks for the fragment of each hit that matches the query best, and for the positions of the matching words.
#[derive(Debug, Deserialize, JsonSchema)]
pub(crate) struct HighlightParams {
    /// The payload field with the text, by default `text`.
    pub(crate) field: Option<String>,
    /// The words to look for, by default those of the query.
    pub(crate) text: Option<String>,
    /// The maximum length of a fragment in code points, by default 300.
    #[schemars(range(min = 1, max = FRAGMENT_CHARS_MAX))]
    pub(crate) max_chars: Option<u32>,
}

impl HighlightParams {
    /// `at` is the path of the query.
    pub(crate) fn convert(self, errors: &mut ValidationErrors, at: At<'_>) -> Checked<Box<HighlightRequest>> {
        let (at, chars) = (at.field("highlight"), self.max_chars.unwrap_or(FRAGMENT_CHARS_DEFAULT));
        let chars_max = checks::within(errors, at.field("max_chars"), chars, 1, FRAGMENT_CHARS_MAX)? as usize;
        let field = checks::path(errors, self.field.as_deref().unwrap_or("text"))?;
        Ok(Box::new(HighlightRequest { field, text: self.text, chars_max }))
    }
}

/// Applies the `fuzzy` member of a `match`.
pub(crate) fn fuzzy_match(
    errors: &mut ValidationErrors,
    at: At<'_>,
    exact: Match,
    fuzzy: Option<bool>,
) -> Checked<Match> {
    match exact {
        _ if fuzzy != Some(true) => Ok(exact),
        Match::Text(text) if text.len() <= FUZZY_BYTES_MAX => Ok(Match::FuzzyText(text)),
        Match::TextAny(text) if text.len() <= FUZZY_BYTES_MAX => Ok(Match::FuzzyTextAny(text)),
        _ => errors
            .invalid(at.field("fuzzy"), format!("needs a `text` or `text_any` of at most {FUZZY_BYTES_MAX} bytes")),
    }
}

/// Applies the `fuzzy` member of a text query.
pub(crate) fn fuzzy_ranking(mut ranking: Ranking, fuzzy: Option<bool>) -> Ranking {
    if let Ranking::Text { is_fuzzy, .. } = &mut ranking {
        *is_fuzzy = fuzzy == Some(true);
    }
    ranking
}
