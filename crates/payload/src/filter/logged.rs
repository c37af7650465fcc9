//! Translates the text conditions of a write for the Raft log.
//!
//! Replicas of all versions must apply an entry to the same points, so the meaning of a condition in the log is fixed. On a field with a text
//! index, it differs from that in a request in two ways: all words of `text` must be in one element of an array, and an Arabic article is a word
//! of the query. A condition for each word, without its article, means the same in both.

use std::collections::BTreeSet;

use quiver_model::filter::{EffectivePredicates, FieldCondition, Match, Predicate};
use quiver_model::{Condition, Filter};
use quiver_text::Tokenizer;

use super::{Scope, TextFields};

/// Returns a filter that selects in the log what `filter` selects in a request, or `None` if `filter` means the same in both.
pub fn for_log(filter: &Filter, texts: &TextFields) -> Option<Filter> {
    let mut logged = filter.clone();
    rewrite_for_log(&mut logged, texts).then_some(logged)
}

/// Like [`for_log`], without a copy. It returns whether the filter has changed.
pub fn rewrite_for_log(filter: &mut Filter, texts: &TextFields) -> bool {
    translate(filter, &texts.scope())
}

/// Returns whether some condition had a different meaning in the log.
fn translate(filter: &mut Filter, scope: &Scope<'_>) -> bool {
    let Filter { must, should, must_not, min_should } = filter;
    let min_should = min_should.iter_mut().flat_map(|clause| &mut clause.conditions);
    let mut differs = false;
    for condition in must.iter_mut().chain(should).chain(must_not).chain(min_should) {
        differs |= match condition {
            Condition::Filter(inner) => translate(inner, scope),
            Condition::Nested { key, filter } => translate(filter, &scope.inside(key)),
            Condition::Field(field) => {
                let tokenizer = scope.get(&field.key).and_then(|spec| spec.tokenizer());
                let logged = tokenizer.and_then(|tokenizer| by_words(field, tokenizer));
                logged.map(|logged| *condition = Condition::Filter(Box::new(logged))).is_some()
            }
            _ => false,
        };
    }
    differs
}

fn by_words(field: &FieldCondition, tokenizer: &Tokenizer) -> Option<Filter> {
    let EffectivePredicates::Any(predicates) = field.effective_predicates() else { return None };
    let alone = |predicate| Condition::Field(FieldCondition { key: field.key.clone(), predicates: vec![predicate] });
    let words = |query| BTreeSet::from_iter(tokenizer.query_words(query).into_iter().map(|word| word.text));
    let (mut should, mut differs) = (Vec::new(), false);
    for predicate in predicates {
        match predicate {
            Predicate::Match(Match::Text(query)) if tokenizer.has_article(query) || words(query).len() > 1 => {
                let must: Vec<_> =
                    words(query).into_iter().map(|word| alone(Predicate::Match(Match::Text(word)))).collect();
                should.extend(
                    (!must.is_empty()).then(|| Condition::Filter(Box::new(Filter { must, ..Filter::default() }))),
                );
            }
            Predicate::Match(Match::TextAny(query)) if tokenizer.has_article(query) => {
                // A noun that begins like the article keeps it, and must not be found by that alone.
                let operand =
                    |word: String| if tokenizer.has_article(&word) { Match::Text(word) } else { Match::TextAny(word) };
                should.extend(words(query).into_iter().map(|word| alone(Predicate::Match(operand(word)))));
            }
            other => {
                should.push(alone(other.clone()));
                continue;
            }
        }
        differs = true;
    }
    if should.is_empty() {
        // A query without tokens matches nothing, but an empty clause would match everything.
        should.push(alone(Predicate::Match(Match::Text(String::new()))));
    }
    differs.then(|| Filter { should, ..Filter::default() })
}
