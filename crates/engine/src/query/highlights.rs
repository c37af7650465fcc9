//! Adds highlights to the hits of queries (docs/text.md, "Highlights").
//!
//! Such a query fetches whole payloads, so that a highlight is of the same version as its hit. They are reduced afterwards.

use std::collections::BTreeMap;

use quiver_core::index::Stop;
use quiver_model::field_index::FieldIndexKind;
use quiver_model::filter::{Match, Predicate};
use quiver_model::highlight::HighlightRequest;
use quiver_model::inference::{Inference, Input, is_bm25};
use quiver_model::payload::{ResultPayload, Segment};
use quiver_model::query::{QueryLevel, Ranking, Target};
use quiver_model::{Condition, Filter, Path, PayloadSelector, QueryRequest, ScoredPoint, Vector};
use quiver_payload::filter::{RelativePath, ValueTest, without_last_each};
use quiver_payload::index::FieldSpec;
use quiver_shard::ReadError;
use quiver_text::{Highlighter, Tokenizer};

use super::resolve::{Level, Resolved};
use super::typos::{Correction, text_index};
use super::words::word_searches;
use crate::fan_out::with_keys;
use crate::inference::wrong_input;
use crate::route::CollectionRoute;
use crate::vector_models::vector_models;
use crate::{Engine, Error, ReadOptions};

/// Each way to tokenize reads all texts once more, so only this many different BM25 searches of a query count.
const BM25_SEARCHES_MAX: usize = 8;

/// What is done with the hits of one query.
pub(super) struct Highlighting {
    request: HighlightRequest,
    with_payload: PayloadSelector,
    tokenizers: Vec<Tokenizer>,
    is_fuzzy: bool,
    /// What the search has made of misspelled words.
    pub(super) corrections: Vec<Correction>,
    /// The text conditions on the field, each with whether its key ends in `[]`.
    conditions: Vec<(bool, Predicate)>,
    /// The text indexes of the field, by that spelling.
    indexes: BTreeMap<bool, Option<FieldSpec>>,
}

/// A text condition of a filter.
struct TextCondition<'a> {
    ends_in_each: bool,
    text: &'a str,
    predicate: &'a Predicate,
}

/// Gives a highlight without a text the words of its query. This comes before models replace texts by vectors.
pub(super) fn choose_text(QueryRequest { root, highlight, .. }: &mut QueryRequest) -> Result<(), Error> {
    let Some(highlight) = highlight.as_mut().filter(|highlight| highlight.text.is_none()) else { return Ok(()) };
    let mut texts = Vec::from_iter(levels(root).into_iter().flat_map(ranking_texts));
    texts.dedup();
    texts.extend(conditions_on(root, &highlight.field).into_iter().map(|condition| condition.text));
    if texts.is_empty() {
        return Err(wrong_input("the query has no words to highlight; set `highlight.text`".to_owned()));
    }
    highlight.text = Some(texts.join("\n"));
    Ok(())
}

/// Takes the highlights out of the requests that have any, and returns them with the positions of these.
pub(super) fn take(
    route: &CollectionRoute,
    requests: &mut [QueryRequest],
) -> Result<BTreeMap<usize, Highlighting>, Error> {
    let mut all = BTreeMap::new();
    for (place, QueryRequest { root, highlight, with_payload, .. }) in requests.iter_mut().enumerate() {
        let Some(mut request) = highlight.take().map(|request| *request) else { continue };
        quiver_meter::poll()?;
        let (tokenizers, is_fuzzy) = tokenizers(route, root, &request.field)?;
        let conditions = take_conditions(root, &mut request);
        let mut indexes = BTreeMap::new();
        for &(ends_in_each, _) in &conditions {
            indexes.entry(ends_in_each).or_insert_with(|| {
                let mut path = without_last_each(&request.field);
                path.rest.extend(ends_in_each.then_some(Segment::Each));
                let params = text_index(route, &path)?.clone();
                Some(FieldSpec::new(path, FieldIndexKind::Text(params)))
            });
        }
        let needed = with_keys(with_payload, std::iter::once(&request.field));
        let with_payload = std::mem::replace(with_payload, needed);
        let corrections = Vec::new();
        all.insert(
            place,
            Highlighting { request, with_payload, tokenizers, is_fuzzy, corrections, conditions, indexes },
        );
    }
    Ok(all)
}

/// Returns the text conditions of a query if the highlight's text ends with theirs, as after [`choose_text`], and removes that end.
fn take_conditions(root: &QueryLevel, request: &mut HighlightRequest) -> Vec<(bool, Predicate)> {
    let conditions = conditions_on(root, &request.field);
    let texts = Vec::from_iter(conditions.iter().map(|condition| condition.text));
    let rest = request.text.as_deref().and_then(|text| text.strip_suffix(&texts.join("\n")));
    let Some(rest) = rest.filter(|rest| rest.is_empty() || rest.ends_with('\n')) else { return Vec::new() };
    request.text = Some(rest.to_owned());
    conditions.into_iter().map(|condition| (condition.ends_in_each, condition.predicate.clone())).collect()
}

impl Engine {
    pub(super) async fn highlight(
        &self,
        route: &CollectionRoute,
        all: BTreeMap<usize, Highlighting>,
        mut results: Vec<Vec<ScoredPoint>>,
        options: ReadOptions,
    ) -> Result<Vec<Vec<ScoredPoint>>, Error> {
        const WHAT: &str = "highlighting";
        let job = move |stop: &Stop| {
            let done = all.into_iter().try_for_each(|(place, one)| one.apply(&mut results[place], stop));
            done.map(|()| results).map_err(|_| Error::Timeout { what: WHAT })
        };
        self.shared.pool.run_one(&route.admission(), WHAT, options.deadline, job).await
    }
}

impl Highlighting {
    /// Adds the corrections of the text queries in a tree of levels.
    pub(super) fn add_corrections_of(&mut self, level: &Level) {
        if let Resolved::Text { corrections, .. } = &level.core.ranking {
            self.corrections.extend_from_slice(corrections);
        }
        level.prefetches.iter().for_each(|prefetch| self.add_corrections_of(prefetch));
    }

    fn apply(self, hits: &mut [ScoredPoint], stop: &Stop) -> Result<(), ReadError> {
        let HighlightRequest { field, text, chars_max } = self.request;
        let mut highlighter = Highlighter::new(self.tokenizers, &text.unwrap_or_default(), self.is_fuzzy);
        self.corrections.iter().for_each(|one| highlighter.add_correction(&one.word, &one.spelling));
        let tests =
            self.conditions.iter().filter_map(|(each, one)| ValueTest::new(one, self.indexes.get(each)?.as_ref()));
        let tests = Vec::from_iter(tests);
        let patterns = Vec::from_iter(tests.iter().filter_map(ValueTest::pattern));
        for payload in hits.iter().filter_map(|hit| hit.payload.as_ref()) {
            stop.poll()?;
            highlighter.learn_spellings(&field.strings(&payload.parsed().0).join("\n"));
        }
        for hit in hits {
            stop.poll()?;
            let payload = hit.payload.take().map(ResultPayload::into_parsed);
            let texts = payload.as_ref().map(|payload| field.strings(&payload.0));
            let texts = texts.filter(|texts| !matches!(texts.as_slice(), [] | [""]));
            let patterns = patterns.iter().take_while(|_| stop.poll().is_ok());
            hit.highlight = texts.map(|texts| Box::new(highlighter.highlight_with(&texts, patterns, chars_max)));
            hit.payload = payload.and_then(|payload| self.with_payload.select(payload)).map(ResultPayload::Parsed);
        }
        Ok(stop.poll()?)
    }
}

/// Returns how the words that a query ranks by are compared, and whether with typos. That is as by its BM25 searches and its text
/// query on the field. Without these, it is as by another text query, by the collection's BM25 vector, by the text index of the field,
/// or by the defaults of BM25, whichever exists first.
fn tokenizers(route: &CollectionRoute, root: &QueryLevel, field: &Path) -> Result<(Vec<Tokenizer>, bool), Error> {
    let bare = Inference::bare(String::new());
    let (mut bm25, mut keys, mut is_fuzzy) = (Vec::<(&str, &Inference)>::new(), Vec::<Path>::new(), false);
    for level in levels(root) {
        for text in inferences_of(level) {
            let is_known = bm25.iter().any(|(using, known)| level.using == *using && text.options == known.options);
            if !is_known && bm25.len() < BM25_SEARCHES_MAX {
                bm25.push((level.using.as_str(), text));
            }
        }
        if let Ranking::Text { is_fuzzy: has_typos, .. } = level.ranking {
            keys.extend(level.using.parse::<Path>().ok());
            is_fuzzy |= has_typos;
        }
    }
    let key = keys.iter().find(|key| is_same_field(key, field.into())).or(keys.first().filter(|_| bm25.is_empty()));
    let mut index = key.and_then(|key| text_index(route, key));
    if index.is_none() && bm25.is_empty() {
        let of_collection = vector_models(&route.collection.config).find(|(_, model)| is_bm25(model));
        match (of_collection, text_index(route, field)) {
            (Some((using, _)), _) => bm25.push((using, &bare)),
            (None, Some(params)) => index = Some(params),
            (None, None) => bm25.push(("", &bare)),
        }
    }
    let mut tokenizers = Vec::from_iter(index.map(Tokenizer::of_index));
    for (using, text) in bm25 {
        for search in word_searches(route.collections(), using, text)? {
            is_fuzzy |= !search.fuzzy_fields.is_empty();
            tokenizers.extend(search.bm25.into_tokenizers());
        }
    }
    Ok((tokenizers, is_fuzzy))
}

fn levels(root: &QueryLevel) -> Vec<&QueryLevel> {
    std::iter::once(root).chain(root.prefetch.iter().flat_map(levels)).collect()
}

/// Returns the texts and images that the hits of a level should resemble.
fn inferences_of(level: &QueryLevel) -> impl Iterator<Item = &Inference> {
    let targets: Vec<&Target> = match &level.ranking {
        Ranking::Nearest(target) | Ranking::Mmr { target, .. } | Ranking::Discover { target, .. } => vec![target],
        Ranking::RelevanceFeedback(feedback) => vec![&feedback.target],
        Ranking::Recommend { positive, .. } => positive.iter().collect(),
        _ => Vec::new(),
    };
    targets.into_iter().filter_map(|target| match target {
        Target::Vector(Vector::Pending(inference)) => Some(&**inference),
        _ => None,
    })
}

fn ranking_texts(level: &QueryLevel) -> Vec<&str> {
    if let Ranking::Text { query, .. } = &level.ranking {
        return vec![query.as_str()];
    }
    let inputs = inferences_of(level).map(|inference| &inference.input);
    inputs.filter_map(|input| if let Input::Text(text) = input { Some(text.as_str()) } else { None }).collect()
}

fn is_same_field(key: &Path, field: RelativePath<'_>) -> bool {
    RelativePath::from(key).without_last_each() == field.without_last_each()
}

/// Returns the text conditions that a query has on `field`.
fn conditions_on<'a>(root: &'a QueryLevel, field: &Path) -> Vec<TextCondition<'a>> {
    let mut found = Vec::new();
    for filter in levels(root).into_iter().flat_map(|level| &level.filter) {
        add_conditions(filter, field.into(), &mut found);
    }
    found
}

fn add_conditions<'a>(filter: &'a Filter, field: RelativePath<'_>, found: &mut Vec<TextCondition<'a>>) {
    for condition in
        filter.must.iter().chain(&filter.should).chain(filter.min_should.iter().flat_map(|some| &some.conditions))
    {
        match condition {
            Condition::Field(condition) if is_same_field(&condition.key, field) => {
                let ends_in_each = condition.key.rest.last() == Some(&Segment::Each);
                for predicate in &condition.predicates {
                    found.extend(text_of(predicate).map(|text| TextCondition { ends_in_each, text, predicate }));
                }
            }
            Condition::Filter(inner) => add_conditions(inner, field, found),
            Condition::Nested { key, filter } if let Some(field) = field.inside(key) => {
                add_conditions(filter, field, found);
            }
            _ => {}
        }
    }
}

fn text_of(predicate: &Predicate) -> Option<&str> {
    match predicate {
        Predicate::Match(
            Match::Text(text)
            | Match::TextAny(text)
            | Match::Phrase(text)
            | Match::FuzzyText(text)
            | Match::FuzzyTextAny(text)
            | Match::Prefix(text)
            | Match::Substring(text),
        ) => Some(text),
        _ => None,
    }
}
