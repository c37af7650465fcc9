//! Compares the memory that is reserved for a filter with the peak of what its evaluation allocates.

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
                found.extend(over.first().map(|what| format!("{tokenizer:?}, text {nth}, operand {number}: {what}")));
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

/// This is about indexes, but a test binary can have only one allocator.
#[test]
fn an_index_takes_little_memory_for_the_repeated_prefixes_of_a_text() {
    let params = TextParams { tokenizer: Some(TokenizerKind::Prefix), ..TextParams::default() };
    let spec = Arc::new(FieldSpec::new("text".parse().unwrap(), FieldIndexKind::Text(params)));
    // The first text has more distinct tokens than a selection remembers, and only then begins to repeat one.
    let distinct: String = (0..140_000).map(|number| format!("{number} ")).collect();
    let repeated = "abcdefghijklmnopqrstuvwxyz ".repeat(100_000);
    let peak_of = |text: String| {
        let payload = Payload([("text".to_owned(), text.into())].into_iter().collect());
        let mut index = FieldIndex::new(Arc::clone(&spec), Placement::default());
        let values = spec.select(&payload);
        let entry_count = values.entry_count();
        HELD.set((0, 0));
        index.put(Slot(0), values);
        let peak = HELD.get().1;
        assert!(index.holds(Slot(0), Some(&payload)));
        (entry_count, peak)
    };
    assert_eq!(peak_of(repeated.clone()).0, 26);
    let growth = peak_of(distinct.clone() + &repeated).1 - peak_of(distinct).1;
    assert!(growth < repeated.len() as isize, "{growth}");
}
