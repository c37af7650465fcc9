//! Highlights show where the words of a query are in the text of a hit (docs/text.md, "Highlights").

use schemars::JsonSchema;
use serde::Serialize;

use crate::Path;

/// Asks for a highlight of each hit.
#[derive(Clone, Debug, PartialEq)]
pub struct HighlightRequest {
    pub field: Path,
    /// The words to look for, if they are not those of the query.
    pub text: Option<String>,
    /// The greatest length of a fragment, at least 1.
    pub chars_max: usize,
}

/// The part of a text that matches a query best. All positions count Unicode code points.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub struct Highlight {
    /// An unchanged part of the text.
    pub fragment: String,
    /// Where the fragment begins in the text.
    pub offset: u32,
    /// The matching words, in ascending order and without overlaps.
    pub matches: Vec<HighlightMatch>,
}

/// A range of a fragment. It does not include `end`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub struct HighlightMatch {
    pub start: u32,
    pub end: u32,
}
