//! Tells how much memory a shard needs to evaluate a filter, because preparing one cannot be interrupted.
//!
//! Texts are split by the tokenizer that the shard is going to use. The tests compare the result with what is really allocated.

use std::cell::Cell;

use quiver_model::filter::{FieldCondition, Match, Predicate};
use quiver_model::payload::{Path, Segment};
use quiver_model::stop::{Stop, Stopped};
use quiver_model::{Condition, Filter};
use quiver_text::{Tokenizer, runs};

use super::{Scope, TextFields, clauses};
use crate::index::FieldSpec;

const CONDITION_BYTES: usize = size_of::<super::Check<'_>>();
const PREDICATE_BYTES: usize = 3 * CONDITION_BYTES;
/// A list is sorted in a copy, and the lists of alternatives are joined in another one.
const LIST_COPIES: usize = 2;
/// A token takes this much, and so many times its length.
const TOKEN_BYTES: usize = 320;
const TOKEN_COPIES: usize = 4;
/// A token that may have typos also has a table of its letters.
const FUZZY_TOKEN_COPIES: usize = 36;
/// A log entry has a condition for each word of an indexed text, which exists this many times while it is encoded, stored and applied.
const LOGGED_COPIES: usize = 6;

/// What a filter is evaluated for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FilterUse {
    Read,
    /// It is also [rewritten for the log](super::rewrite_for_log).
    Write,
}

/// Returns whether a filter is so small that its [`working_bytes`] are not worth computing.
pub fn is_small(filter: &Filter) -> bool {
    /// This counts conditions, the items of lists, and the bytes of texts and their keys.
    const SIZE_MAX: usize = 1_024;
    fn size(filter: &Filter) -> usize {
        let of_predicate = |key: &Path, predicate: &Predicate| match operand(predicate) {
            Operand::Text(text, _) => text.len() + path_bytes(key),
            Operand::List { len, .. } => len,
            Operand::Borrowed => 0,
        };
        let inside = |condition: &Condition| match condition {
            Condition::Field(field) => field.predicates.iter().map(|one| of_predicate(&field.key, one)).sum(),
            Condition::Nested { key, filter } => path_bytes(key) + size(filter),
            Condition::Filter(filter) => size(filter),
            _ => 0,
        };
        clauses(filter).map(|condition| 1 + inside(condition)).sum()
    }
    size(filter) <= SIZE_MAX
}

/// Returns an upper bound of the memory that one evaluation takes beside the filter itself, in a shard with these text indexes.
pub fn working_bytes(filter: &Filter, texts: &TextFields, usage: FilterUse, stop: &Stop) -> Result<usize, Stopped> {
    filter_bytes(filter, &texts.scope(), usage, stop)
}

fn filter_bytes(filter: &Filter, scope: &Scope<'_>, usage: FilterUse, stop: &Stop) -> Result<usize, Stopped> {
    let inside = |condition: &Condition| match condition {
        Condition::Field(field) => field_bytes(field, scope.get(&field.key).map(AsRef::as_ref), usage, stop),
        Condition::Nested { key, filter } => {
            Ok(2 * path_bytes(key) + filter_bytes(filter, &scope.inside(key), usage, stop)?)
        }
        Condition::Filter(filter) => filter_bytes(filter, scope, usage, stop),
        Condition::IsEmpty(_)
        | Condition::IsNull(_)
        | Condition::HasId(_)
        | Condition::HasVector(_)
        | Condition::Slice { .. }
        | Condition::Expired(..) => Ok(0),
    };
    clauses(filter).map(|condition| Ok(CONDITION_BYTES + inside(condition)?)).sum()
}

fn field_bytes(
    field: &FieldCondition,
    index: Option<&FieldSpec>,
    usage: FilterUse,
    stop: &Stop,
) -> Result<usize, Stopped> {
    let of_predicate = |predicate| match operand(predicate) {
        Operand::Borrowed => Ok(0),
        Operand::List { len, item_bytes } => Ok(LIST_COPIES * len * item_bytes),
        Operand::Text(text, kind) => {
            let scratch = Tokenizer::scratch_bytes(text);
            stop.poll_before(scratch)?;
            let (count, length) = tokens(text, kind, index);
            let copies = if kind == TextKind::Fuzzy { FUZZY_TOKEN_COPIES } else { TOKEN_COPIES };
            let bytes = count * TOKEN_BYTES + copies * length;
            let is_rewritten = usage == FilterUse::Write && kind == TextKind::Words && index.is_some();
            Ok(scratch + if is_rewritten { LOGGED_COPIES * (bytes + count * path_bytes(&field.key)) } else { bytes })
        }
    };
    field.predicates.iter().map(|predicate| Ok(PREDICATE_BYTES + of_predicate(predicate)?)).sum()
}

/// Returns the number of tokens in the text of a condition, and their total length.
fn tokens(text: &str, kind: TextKind, index: Option<&FieldSpec>) -> (usize, usize) {
    let (count, length) = (Cell::new(0), Cell::new(0));
    let add = |token: String| {
        count.update(|count| count + 1);
        length.update(|length| length + token.len());
    };
    match index.and_then(|spec| Some((spec.tokenizer()?, spec.has_phrases()))) {
        Some((tokenizer, true)) if kind == TextKind::Phrase => tokenizer.each_token(text, add),
        Some((tokenizer, _)) if kind != TextKind::Phrase => tokenizer.each_query_token(text, add),
        _ => {}
    }
    // A shard whose index is not complete yet splits the text in this way.
    (count.get().max(runs(text).count()), length.get().max(text.len()))
}

/// What preparing a predicate has to copy.
enum Operand<'a> {
    Borrowed,
    List { len: usize, item_bytes: usize },
    Text(&'a str, TextKind),
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum TextKind {
    Words,
    Phrase,
    Fuzzy,
}

fn operand(predicate: &Predicate) -> Operand<'_> {
    let Predicate::Match(operand) = predicate else { return Operand::Borrowed };
    match operand {
        Match::Bool(_) | Match::Integer(_) | Match::Keyword(_) | Match::Prefix(_) | Match::Substring(_) => {
            Operand::Borrowed
        }
        Match::AnyInteger(list) | Match::ExceptInteger(list) => {
            Operand::List { len: list.len(), item_bytes: size_of::<i64>() }
        }
        Match::AnyKeyword(list) | Match::ExceptKeyword(list) => {
            Operand::List { len: list.len(), item_bytes: size_of::<&str>() }
        }
        Match::Text(text) | Match::TextAny(text) => Operand::Text(text, TextKind::Words),
        Match::Phrase(text) => Operand::Text(text, TextKind::Phrase),
        Match::FuzzyText(text) | Match::FuzzyTextAny(text) => Operand::Text(text, TextKind::Fuzzy),
    }
}

fn path_bytes(path: &Path) -> usize {
    let of_step = |step: &Segment| size_of::<Segment>() + if let Segment::Key(key) = step { 32 + key.len() } else { 0 };
    path.first.len() + path.rest.iter().map(of_step).sum::<usize>()
}

#[cfg(test)]
#[path = "memory_tests.rs"]
mod tests;
