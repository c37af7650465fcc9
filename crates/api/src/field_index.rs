//! Validation of field indexes (docs/protocol.md, "Payload indexes") that REST and gRPC share.

use quiver_model::field_index::IntegerParams;

use crate::checks::{At, Checked, ValidationErrors};
use crate::status::ApiError;

/// Languages of stopwords, by the protocol's names.
pub(crate) const STOPWORD_LANGUAGES: [&str; 30] = [
    "arabic",
    "azerbaijani",
    "basque",
    "bengali",
    "catalan",
    "chinese",
    "danish",
    "dutch",
    "english",
    "finnish",
    "french",
    "german",
    "greek",
    "hebrew",
    "hinglish",
    "hungarian",
    "indonesian",
    "italian",
    "japanese",
    "kazakh",
    "nepali",
    "norwegian",
    "portuguese",
    "romanian",
    "russian",
    "slovene",
    "spanish",
    "swedish",
    "tajik",
    "turkish",
];

/// Languages of stemmers, by the protocol's names.
pub(crate) const STEMMER_LANGUAGES: [&str; 19] = [
    "arabic",
    "armenian",
    "danish",
    "dutch",
    "english",
    "finnish",
    "french",
    "german",
    "greek",
    "hungarian",
    "italian",
    "norwegian",
    "portuguese",
    "romanian",
    "russian",
    "spanish",
    "swedish",
    "tamil",
    "turkish",
];

/// The protocol's name of a language of stopwords, which may be given by its code.
pub(crate) fn stopword_language(errors: &mut ValidationErrors, given: &str) -> Checked<String> {
    match quiver_text::language_name(&given.to_lowercase()).filter(|name| STOPWORD_LANGUAGES.contains(name)) {
        None => errors.malformed(unknown_language("stopwords", given, &STOPWORD_LANGUAGES)),
        Some(name) if quiver_text::has_stopwords(name) => Ok(name.to_owned()),
        Some(name) => errors.add(ApiError::unimplemented(format_args!("{name} stopwords"))),
    }
}

/// The protocol's name of a language of a Snowball stemmer, which may be given by its code.
pub(crate) fn stemmer_language(errors: &mut ValidationErrors, given: &str) -> Checked<String> {
    match quiver_text::language_name(&given.to_lowercase()).filter(|name| STEMMER_LANGUAGES.contains(name)) {
        None => errors.malformed(unknown_language("a stemmer", given, &STEMMER_LANGUAGES)),
        Some(name) if quiver_text::has_stemmer(name) => Ok(name.to_owned()),
        Some(name) => errors.add(ApiError::unimplemented(format_args!("the {name} stemmer"))),
    }
}

fn unknown_language(of: &str, given: &str, known: &[&str]) -> String {
    format!("unknown language of {of}: `{given}`, expected one of {}", known.join(", "))
}

/// An integer index has `lookup` or `range`. `at` is the schema's path.
pub(crate) fn integer(errors: &mut ValidationErrors, at: At<'_>, params: IntegerParams) -> Checked<IntegerParams> {
    if params.lookup == Some(false) && params.range == Some(false) {
        return errors.invalid(at, "Validation error: the 'lookup' and 'range' capabilities can't be both disabled");
    }
    Ok(params)
}

/// `nested` is not implemented: with it, `is_empty` would look at each element of an array.
pub(crate) fn no_nested(errors: &mut ValidationErrors, nested: &Option<String>) -> Checked<()> {
    errors.unsupported(nested, "field indexes with `nested`")
}

/// With `order_by`, a page begins at `start_from`, not at an `offset`.
pub(crate) fn no_offset_with_order(errors: &mut ValidationErrors, has_offset: bool, has_order: bool) -> Checked<()> {
    if has_offset && has_order {
        return errors.add(ApiError::wrong_input(
            "Cannot use an `offset` when using `order_by`. The alternative for paging is to use `order_by.start_from` \
             and a filter to exclude the IDs that you've already seen for the `order_by.start_from` value",
        ));
    }
    Ok(())
}
