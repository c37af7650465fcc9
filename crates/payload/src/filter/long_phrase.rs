//! Prepares a very long phrase only when a text is long enough to contain it.
//!
//! Its tokens can take hundreds of times its size. Earlier releases have logged writes with such phrases without checking for that memory.

use std::sync::OnceLock;

use quiver_model::filter::{Match, Predicate};
use quiver_text::{composed, runs};

use super::ValueTest;
use crate::index::{FieldSpec, LONG_TEXT_BYTES};

pub(super) struct LongPhrase<'a> {
    predicate: &'a Predicate,
    text_index: Option<&'a FieldSpec>,
    token_count: usize,
    test: OnceLock<Option<ValueTest<'a>>>,
}

impl<'a> LongPhrase<'a> {
    /// Returns `None` for any other predicate.
    pub(super) fn of(predicate: &'a Predicate, text_index: Option<&'a FieldSpec>) -> Option<Box<LongPhrase<'a>>> {
        let Predicate::Match(Match::Phrase(phrase)) = predicate else { return None };
        let token_count = (phrase.len() > LONG_TEXT_BYTES).then(|| token_count(phrase, text_index))?;
        Some(Box::new(LongPhrase { predicate, text_index, token_count, test: OnceLock::new() }))
    }

    pub(super) fn is_in(&self, text: &str) -> bool {
        let test = || self.test.get_or_init(|| ValueTest::new(self.predicate, self.text_index));
        token_count(text, self.text_index) >= self.token_count
            && test().as_ref().is_some_and(|test| test.passes_text(text))
    }
}

/// Counts the tokens of a text as a phrase condition splits it.
fn token_count(text: &str, text_index: Option<&FieldSpec>) -> usize {
    let Some(tokenizer) = text_index.filter(|spec| spec.has_phrases()).and_then(FieldSpec::tokenizer) else {
        return runs(&composed(text)).count();
    };
    let mut count = 0;
    tokenizer.each_token(text, |_| count += 1);
    count
}
