//! Properties that tie text conditions to their highlights and to their form in the Raft log.

use std::sync::Arc;

use proptest::prelude::*;
use quiver_model::field_index::{FieldIndexKind, Stopwords, TextParams, TokenizerKind};
use quiver_text::Highlighter;
use serde_json::json;

use super::*;

const TEXT: &str = "(red|Red|cotton|cotten|Cotton|the|C\\+\\+|parseHTTP|Müller|Mu\u{308}ller|ﬁne|東|京|都|ال|كتاب|بيت|чайник|чаник|데이터|5| | | |-){0,7}";

fn any_index() -> impl Strategy<Value = TextParams> {
    use TokenizerKind::{Code, Multilingual, Prefix, Whitespace, Word};
    let kinds = prop::sample::select(vec![Word, Whitespace, Prefix, Multilingual, Multilingual, Code]);
    (kinds, any::<[bool; 3]>()).prop_map(|(kind, [folds, has_phrases, has_stopwords])| {
        let custom = ["the", "東京", "بيت"].map(str::to_owned).into();
        TextParams {
            tokenizer: Some(kind),
            ascii_folding: Some(folds),
            phrase_matching: Some(has_phrases),
            stopwords: has_stopwords.then(|| Stopwords { custom, ..Stopwords::default() }),
            ..TextParams::default()
        }
    })
}

fn key() -> Path {
    "t".parse().unwrap()
}

fn of_request(params: &TextParams) -> Arc<FieldSpec> {
    Arc::new(FieldSpec::new(key(), FieldIndexKind::Text(params.clone())))
}

fn of_log(params: &TextParams) -> Arc<FieldSpec> {
    Arc::new(FieldSpec::of_log(key(), params.clone()))
}

fn requiring(operand: Match) -> Filter {
    let condition = FieldCondition { key: key(), predicates: vec![Predicate::Match(operand)] };
    Filter { must: vec![Condition::Field(condition)], ..Filter::default() }
}

fn selects(filter: &Filter, index: Option<Arc<FieldSpec>>, texts: &[impl AsRef<str>]) -> bool {
    let texts: Vec<&str> = texts.iter().map(AsRef::as_ref).collect();
    let payload = Payload(json!({ "t": texts }).as_object().unwrap().clone());
    let point = PointView { id: &PointId::Num(1), payload: &payload, has_vector: &|_| false };
    super::tests::matches_in_both_forms(&CompiledFilter::with_texts(filter, &TextFields::new(index)), &point)
}

/// The last elements are like the query, so that many cases are hits.
fn any_case() -> impl Strategy<Value = (String, Vec<String>)> {
    (TEXT, TEXT, TEXT, any::<bool>()).prop_map(|(first, second, other, is_split)| {
        let query = format!("{first} {second}");
        (query.clone(), if is_split { vec![other, first, second] } else { vec![format!("{other} {query}")] })
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2_000))]

    #[test]
    fn every_hit_has_a_highlight_and_every_highlight_matches(
        index in prop::option::of(any_index()),
        (query, mut texts) in any_case(),
        kind in 0..5usize,
        kept in 1..4usize,
    ) {
        texts.truncate(kept);
        let operand = [Match::Text, Match::TextAny, Match::Phrase, Match::FuzzyText, Match::FuzzyTextAny][kind](query);
        let (spec, predicate) = (index.as_ref().map(of_request), Predicate::Match(operand.clone()));
        let test = ValueTest::new(&predicate, spec.as_deref()).unwrap();
        let (pattern, elements) = (test.pattern().unwrap(), Vec::from_iter(texts.iter().map(String::as_str)));
        let highlight = Highlighter::new(Vec::new(), "", false).highlight_with(&elements, [pattern].iter(), 10_000);
        prop_assert!(!selects(&requiring(operand), spec.clone(), &texts) || !highlight.matches.is_empty());
        let chars = Vec::from_iter(highlight.fragment.chars());
        for found in highlight.matches {
            let marked = String::from_iter(&chars[found.start as usize..found.end as usize]);
            // Adjacent matches are merged, so the first one may be only a part of the range.
            let mut beginnings = (1..=marked.len()).filter_map(|end| marked.get(..end));
            // The stopword is a pair of letters inside a longer run.
            prop_assert!(beginnings.any(|part| pattern.is_some_in(part)) || marked == "東京", "{}", marked);
        }
    }

    #[test]
    fn a_write_selects_the_points_that_a_read_selects(
        index in any_index(),
        (query, mut texts) in any_case(),
        needs_all: bool,
        kept in 1..4usize,
    ) {
        texts.truncate(kept);
        let filter = requiring(if needs_all { Match::Text(query) } else { Match::TextAny(query) });
        let logged = for_log(&filter, &TextFields::new([of_request(&index)])).unwrap_or(filter.clone());
        let in_log = selects(&logged, Some(of_log(&index)), &texts);
        prop_assert_eq!(in_log, selects(&filter, Some(of_request(&index)), &texts));
    }
}

#[test]
fn a_condition_in_the_log_keeps_the_meaning_that_it_has_for_all_releases() {
    let index = TextParams { tokenizer: Some(TokenizerKind::Multilingual), ..TextParams::default() };
    for (operand, texts, in_request, in_log) in [
        (Match::Text("red cotton".to_owned()), ["red", "cotton"], true, false),
        (Match::TextAny("الكتاب".to_owned()), ["البيت", ""], false, true),
        (Match::Text("الكتاب".to_owned()), ["كتاب", ""], true, false),
    ] {
        let filter = requiring(operand);
        assert_eq!(selects(&filter, Some(of_request(&index)), &texts), in_request, "{filter:?}");
        assert_eq!(selects(&filter, Some(of_log(&index)), &texts), in_log, "{filter:?}");
    }
}

#[test]
fn a_long_phrase_is_found_in_a_text_that_has_no_other_words() {
    let phrase = Vec::from_iter((0..4_000).map(|n| format!("w{n}"))).join(" ");
    assert!(phrase.len() > crate::index::LONG_TEXT_BYTES);
    let params =
        TextParams { tokenizer: Some(TokenizerKind::Prefix), phrase_matching: Some(true), ..TextParams::default() };
    let (filter, longer, changed) =
        (requiring(Match::Phrase(phrase.clone())), format!("a {phrase} b"), phrase.replace("w77 ", "a b "));
    for index in [None, Some(of_request(&params)), Some(of_request(&TextParams::default()))] {
        let found = [&phrase, &longer, &changed].map(|text| selects(&filter, index.clone(), &["short", text]));
        assert_eq!(found, [true, true, false]);
    }
}

#[test]
fn the_words_of_a_logged_condition_are_tested_together() {
    let texts = TextFields::new([of_request(&TextParams::default())]);
    let logged = for_log(&requiring(Match::Text("a b c".to_owned())), &texts).unwrap();
    let [Condition::Filter(field)] = logged.must.as_slice() else { panic!() };
    let [Condition::Filter(words)] = field.should.as_slice() else { panic!() };
    assert_eq!((words.must.len(), CompiledFilter::with_texts(words, &texts).clauses.must.len()), (3, 1));
    let index = Some(of_log(&TextParams::default()));
    assert!(selects(&logged, index.clone(), &["c", "b a"]) && !selects(&logged, index, &["c", "a"]));
}
