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
    filter_bytes(filter, &Scope { texts, parent: None }, usage, stop)
}

fn filter_bytes(filter: &Filter, scope: &Scope<'_>, usage: FilterUse, stop: &Stop) -> Result<usize, Stopped> {
    let inside = |condition: &Condition| match condition {
        Condition::Field(field) => field_bytes(field, scope.text_index(&field.key), usage, stop),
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
mod tests {
    use std::alloc::{GlobalAlloc, Layout, System};
    use std::sync::Arc;

    use quiver_model::field_index::{FieldIndexKind, TextParams, TokenizerKind};
    use quiver_model::{Payload, PointId, Slot};
    use quiver_paging::pager::Placement;
    use roaring::RoaringBitmap;

    use super::*;
    use crate::filter::{CompiledFilter, PointView, ValueTest, rewrite_for_log};
    use crate::index::FieldIndex;

    thread_local! {
        /// What this thread holds, and the most that it has held.
        static HELD: Cell<(isize, isize)> = const { Cell::new((0, 0)) };
    }

    /// The first words of a long text may take this much.
    const FIXED_BYTES: usize = 2 << 20;

    struct PeakAllocator;

    #[global_allocator]
    static ALLOCATOR: PeakAllocator = PeakAllocator;

    fn note(bytes: isize) {
        let (held, peak) = HELD.get();
        HELD.set((held + bytes, peak.max(held + bytes)));
    }

    // SAFETY: Every call is passed on to the system's allocator unchanged.
    unsafe impl GlobalAlloc for PeakAllocator {
        unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
            note(layout.size() as isize + 16);
            // SAFETY: The caller meets the same conditions.
            unsafe { System.alloc(layout) }
        }

        unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
            note(-(layout.size() as isize + 16));
            // SAFETY: The caller meets the same conditions.
            unsafe { System.dealloc(block, layout) }
        }

        unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
            note(size as isize - layout.size() as isize);
            // SAFETY: The caller meets the same conditions.
            unsafe { System.realloc(block, layout, size) }
        }
    }

    fn field(key: &Path, operand: Match) -> Condition {
        Condition::Field(FieldCondition { key: key.clone(), predicates: vec![Predicate::Match(operand)] })
    }

    /// Evaluates the conditions on a payload, and by an index if there is one. Several are also tried as alternatives. It describes the
    /// evaluations that took too much.
    fn overruns(conditions: &[Condition], key: &Path, kind: Option<FieldIndexKind>, usage: FilterUse) -> Vec<String> {
        let payload = Payload([(key.first.clone(), "q a1 東京".into())].into_iter().collect());
        let spec = kind.map(|kind| Arc::new(FieldSpec::new(key.clone(), kind)));
        let mut index = spec.clone().map(|spec| FieldIndex::new(spec, Placement::default()));
        index.iter_mut().for_each(|index| index.put(Slot(0), index.spec().select(&payload)));
        let (texts, all) = (TextFields::new(spec), RoaringBitmap::from([0]));
        let filters = [
            Filter { must: conditions.to_vec(), ..Filter::default() },
            Filter { should: conditions.to_vec(), ..Filter::default() },
        ];
        let overrun = |mut filter: Filter| {
            let bound = working_bytes(&filter, &texts, usage, &Stop::new()).unwrap();
            HELD.set((0, 0));
            if usage == FilterUse::Write {
                rewrite_for_log(&mut filter, &texts);
            }
            let point = PointView { id: &PointId::Num(1), payload: &payload, has_vector: &|_| true };
            CompiledFilter::with_texts(&filter, &texts).matches(&point);
            let compiled_peak = HELD.replace((0, 0)).1;
            for (index, condition) in index.iter().zip(conditions) {
                let Condition::Field(FieldCondition { predicates, .. }) = condition else { continue };
                let test = ValueTest::new(&predicates[0], Some(index.spec())).unwrap();
                index.passing(&predicates[0], &all, &|text| test.passes_text(text));
            }
            let peak = compiled_peak.max(HELD.get().1) as usize;
            (peak > bound + FIXED_BYTES).then(|| format!("{peak} instead of {bound}"))
        };
        filters.into_iter().take(conditions.len()).filter_map(overrun).collect()
    }

    #[test]
    fn no_text_condition_takes_more_with_any_tokenizer() {
        use TokenizerKind::{Code, Multilingual, Prefix, Whitespace, Word};
        let letters = "abcdefghijklmnopqrstuvwxyzαβγδεζη";
        let each = |count: usize, word: &dyn Fn(usize) -> String| (0..count).map(word).collect::<String>();
        let texts = [
            each(33_000, &|_| "q ".to_owned()),
            each(33_000, &|n| format!("a{n} ")),
            each(520, &|n| format!("{n}{} ", "x".repeat(120))),
            each(4_200, &|_| format!("{letters} ")),
            each(17_000, &|n| format!("aB{}б", n % 10)),
            each(33_000, &|n| char::from_u32(0x4E00 + n as u32 % 20_000).unwrap().to_string()),
            each(8_300, &|_| "ﷺ".to_owned()),
            each(33_000, &|_| "! ".to_owned()),
        ];
        let operands: [fn(String) -> Match; 6] =
            [Match::Keyword, Match::Text, Match::TextAny, Match::Phrase, Match::FuzzyText, Match::FuzzyTextAny];
        let (key, mut found) = ("t".parse().unwrap(), Vec::new());
        for tokenizer in [None, Some(Word), Some(Whitespace), Some(Prefix), Some(Multilingual), Some(Code)] {
            let params = TextParams { tokenizer, phrase_matching: Some(true), ..TextParams::default() };
            for (nth, text) in texts.iter().enumerate() {
                for (number, operand) in operands.iter().enumerate() {
                    let kind = tokenizer.map(|_| FieldIndexKind::Text(params.clone()));
                    let over = overruns(&[field(&key, operand(text.clone()))], &key, kind, FilterUse::Read);
                    found.extend(
                        over.first().map(|what| format!("{tokenizer:?}, text {nth}, operand {number}: {what}")),
                    );
                }
            }
        }
        assert!(found.is_empty(), "{found:#?}");
    }

    /// Earlier releases have logged such filters without reserving their memory.
    #[test]
    fn repeated_words_and_a_phrase_that_no_text_can_contain_take_little() {
        let (key, text): (Path, _) = ("t".parse().unwrap(), "abc de ".repeat(100_000));
        let payload = Payload([("t".to_owned(), "abc de".into())].into_iter().collect());
        let point = PointView { id: &PointId::Num(1), payload: &payload, has_vector: &|_| true };
        let tokenizer = Some(TokenizerKind::Prefix);
        let params = TextParams { tokenizer, phrase_matching: Some(true), ..TextParams::default() };
        let spec = Arc::new(FieldSpec::of_log(key.clone(), params.clone()));
        let mut index =
            FieldIndex::new(Arc::new(FieldSpec::new(key.clone(), FieldIndexKind::Text(params))), Placement::default());
        index.put(Slot(0), index.spec().select(&payload));
        for (operand, is_match) in
            [(Match::Text(text.clone()), true), (Match::TextAny(text.clone()), true), (Match::Phrase(text), false)]
        {
            let filter = Filter { must: vec![field(&key, operand.clone())], ..Filter::default() };
            HELD.set((0, 0));
            for texts in [TextFields::default(), TextFields::new([Arc::clone(&spec)])] {
                assert_eq!(CompiledFilter::with_texts(&filter, &texts).matches(&point), is_match);
            }
            let answer = index.passing(&Predicate::Match(operand), &RoaringBitmap::from([0]), &|_| unreachable!());
            assert_eq!((answer.sure.contains(0), answer.unsure.contains(0)), (is_match, !is_match));
            assert!(HELD.get().1 < FIXED_BYTES as isize, "{:?}", HELD.get());
        }
    }

    #[test]
    fn the_words_of_a_write_take_no_more_with_a_long_key() {
        let text = (0..2_000).map(|n| format!("a{n} ")).collect::<String>();
        for key in ["k".repeat(10_000), format!("k{}", ".k".repeat(200))].map(|key| key.parse().unwrap()) {
            let (conditions, kind) =
                ([field(&key, Match::Text(text.clone()))], FieldIndexKind::Text(TextParams::default()));
            assert_eq!(overruns(&conditions, &key, Some(kind), FilterUse::Write), [""; 0]);
        }
    }

    #[test]
    fn long_lists_and_many_conditions_take_no_more() {
        let key: Path = "t".parse().unwrap();
        let (integers, keywords) = (Vec::from_iter(0..200_000), Vec::from_iter((0..100_000).map(|n| n.to_string())));
        let distinct = |n: i64| field(&format!("k{n}").parse().unwrap(), Match::Integer(n));
        let kinds = [
            FieldIndexKind::Keyword(Default::default()),
            FieldIndexKind::Integer(Default::default()),
            FieldIndexKind::Uuid,
        ];
        for conditions in [
            vec![field(&key, Match::AnyInteger(integers.clone())); 3],
            vec![field(&key, Match::ExceptInteger(integers))],
            vec![field(&key, Match::AnyKeyword(keywords.clone())); 3],
            vec![field(&key, Match::ExceptKeyword(keywords))],
            vec![field(&key, Match::Integer(1)); 33_000],
            vec![field(&key, Match::FuzzyText("q abcdefghijk".to_owned())); 9_000],
            vec![Condition::Filter(Box::default()); 33_000],
            (0..33_000).map(distinct).collect(),
        ] {
            assert!(!is_small(&Filter { must: conditions.clone(), ..Filter::default() }));
            for kind in &kinds {
                let over = overruns(&conditions, &key, Some(kind.clone()), FilterUse::Read);
                assert_eq!(over, [""; 0], "{} conditions, {kind:?}", conditions.len());
            }
        }
    }
}
