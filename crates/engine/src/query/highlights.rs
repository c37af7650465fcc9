//! Adds highlights to the hits of queries (docs/text.md, "Highlights").
//!
//! Such a query fetches whole payloads, so that a highlight is of the same version as its hit. They are reduced afterwards.

use quiver_core::filter::ValueTest;
use quiver_core::index::Stop;
use quiver_core::index::payload::FieldSpec;
use quiver_core::text::{Highlighter, Tokenizer};
use quiver_model::field_index::FieldIndexKind;
use quiver_model::filter::{Match, Predicate};
use quiver_model::highlight::HighlightRequest;
use quiver_model::inference::{Inference, Input, is_bm25};
use quiver_model::query::{QueryLevel, Ranking, Target};
use quiver_model::{Condition, Filter, Path, PayloadSelector, QueryRequest, ScoredPoint, Vector};
use quiver_shard::ReadError;

use super::typos::text_index;
use super::words::word_searches;
use crate::inference::{vector_models, wrong_input};
use crate::route::CollectionRoute;
use crate::{Engine, Error, ReadOptions};

/// What is done with the hits of one query.
pub(super) struct Highlighting {
    request: HighlightRequest,
    with_payload: PayloadSelector,
    tokenizers: Vec<Tokenizer>,
    is_fuzzy: bool,
    /// The text conditions on the field, which are evaluated with its index.
    conditions: Vec<Predicate>,
    index: Option<FieldSpec>,
}

/// Gives a highlight without a text the words of its query. This comes before models replace texts by vectors.
pub(super) fn choose_text(QueryRequest { root, highlight, .. }: &mut QueryRequest) -> Result<(), Error> {
    let Some(highlight) = highlight.as_mut().filter(|highlight| highlight.text.is_none()) else { return Ok(()) };
    let mut texts = Vec::from_iter(levels(root).into_iter().filter_map(ranking_text));
    texts.dedup();
    texts.extend(conditions_on(root, &highlight.field).into_iter().map(|(text, _)| text));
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
) -> Result<Vec<(usize, Highlighting)>, Error> {
    let mut all = Vec::new();
    for (place, QueryRequest { root, highlight, with_payload, .. }) in requests.iter_mut().enumerate() {
        let Some(mut request) = highlight.take().map(|request| *request) else { continue };
        let (tokenizers, is_fuzzy) = tokenizers(route, root, &request.field)?;
        let conditions = take_conditions(root, &mut request);
        let spec = |params| FieldSpec::new(request.field.clone(), FieldIndexKind::Text(params));
        let index = text_index(route, &request.field).cloned().map(spec);
        let with_payload = std::mem::replace(with_payload, PayloadSelector::All);
        all.push((place, Highlighting { request, with_payload, tokenizers, is_fuzzy, conditions, index }));
    }
    Ok(all)
}

/// Returns the text conditions of a query if the highlight's text ends with theirs, as after [`choose_text`], and removes that end.
fn take_conditions(root: &QueryLevel, request: &mut HighlightRequest) -> Vec<Predicate> {
    let (texts, conditions): (Vec<&str>, Vec<&Predicate>) = conditions_on(root, &request.field).into_iter().unzip();
    let rest = request.text.as_deref().and_then(|text| text.strip_suffix(&texts.join("\n")));
    let Some(rest) = rest.filter(|rest| rest.is_empty() || rest.ends_with('\n')) else { return Vec::new() };
    request.text = Some(rest.to_owned());
    conditions.into_iter().cloned().collect()
}

impl Engine {
    pub(super) async fn highlight(
        &self,
        route: &CollectionRoute,
        all: Vec<(usize, Highlighting)>,
        mut results: Vec<Vec<ScoredPoint>>,
        options: ReadOptions,
    ) -> Result<Vec<Vec<ScoredPoint>>, Error> {
        const WHAT: &str = "highlighting";
        let job = move |stop: &Stop| {
            let done = all.into_iter().try_for_each(|(place, one)| one.apply(&mut results[place], stop));
            done.map(|()| results).map_err(|_| Error::Timeout { what: WHAT })
        };
        self.shared.pool.run_one(&route.context.admission, WHAT, options.deadline, job).await
    }
}

impl Highlighting {
    fn apply(self, hits: &mut [ScoredPoint], stop: &Stop) -> Result<(), ReadError> {
        let HighlightRequest { field, text, chars_max } = self.request;
        let mut highlighter = Highlighter::new(self.tokenizers, &text.unwrap_or_default(), self.is_fuzzy);
        let tests = Vec::from_iter(self.conditions.iter().filter_map(|one| ValueTest::new(one, self.index.as_ref())));
        let patterns = Vec::from_iter(tests.iter().filter_map(ValueTest::pattern));
        for payload in hits.iter().filter_map(|hit| hit.payload.as_ref()) {
            stop.poll()?;
            highlighter.learn_spellings(&field.strings(&payload.0).join("\n"));
        }
        for hit in hits {
            stop.poll()?;
            let texts = hit.payload.as_ref().map(|payload| field.strings(&payload.0));
            let texts = texts.filter(|texts| !matches!(texts.as_slice(), [] | [""]));
            hit.highlight = texts.map(|texts| Box::new(highlighter.highlight_with(&texts, &patterns, chars_max)));
            hit.payload = hit.payload.take().and_then(|payload| self.with_payload.select(payload));
        }
        Ok(())
    }
}

/// Returns how the words that a query ranks by are compared, and whether with typos. That is as by its BM25 search, by the index of its text
/// query, by the collection's BM25 vector, by the text index of the field, or by the defaults of BM25, whichever exists first.
fn tokenizers(route: &CollectionRoute, root: &QueryLevel, field: &Path) -> Result<(Vec<Tokenizer>, bool), Error> {
    let bare = Inference::bare(String::new());
    let of_query = levels(root).into_iter().find_map(|level| Some((level.using.as_str(), inference_of(level)?)));
    let of_text_query = levels(root).into_iter().find_map(|level| match level.ranking {
        Ranking::Text { is_fuzzy, .. } => Some((text_index(route, &level.using.parse().ok()?)?, is_fuzzy)),
        _ => None,
    });
    let of_collection = vector_models(&route.collection.config).find(|(_, model)| is_bm25(model));
    let bm25 = of_query.or(of_collection.filter(|_| of_text_query.is_none()).map(|(using, _)| (using, &bare)));
    if let (None, Some((params, is_fuzzy))) = (bm25, of_text_query.or(text_index(route, field).zip(Some(false)))) {
        return Ok((vec![Tokenizer::new(params)], is_fuzzy));
    }
    let (using, text) = bm25.unwrap_or(("", &bare));
    let searches = word_searches(route.collections(), using, text)?;
    let is_fuzzy = searches.iter().any(|search| !search.fuzzy_fields.is_empty())
        || of_text_query.is_some_and(|(_, is_fuzzy)| is_fuzzy);
    Ok((searches.into_iter().flat_map(|search| search.bm25.into_tokenizers()).collect(), is_fuzzy))
}

fn levels(root: &QueryLevel) -> Vec<&QueryLevel> {
    std::iter::once(root).chain(root.prefetch.iter().flat_map(levels)).collect()
}

fn inference_of(level: &QueryLevel) -> Option<&Inference> {
    let (Ranking::Nearest(target) | Ranking::Mmr { target, .. }) = &level.ranking else { return None };
    if let Target::Vector(Vector::Pending(inference)) = target { Some(inference) } else { None }
}

fn ranking_text(level: &QueryLevel) -> Option<&str> {
    match (&level.ranking, inference_of(level)) {
        (Ranking::Text { query: text, .. }, _) | (_, Some(Inference { input: Input::Text(text), .. })) => Some(text),
        _ => None,
    }
}

/// Returns the text conditions that a query has on `field`, each with its text.
fn conditions_on<'a>(root: &'a QueryLevel, field: &Path) -> Vec<(&'a str, &'a Predicate)> {
    let mut texts = Vec::new();
    levels(root)
        .into_iter()
        .flat_map(|level| &level.filter)
        .for_each(|filter| add_conditions(filter, field, &mut texts));
    texts
}

fn add_conditions<'a>(filter: &'a Filter, field: &Path, texts: &mut Vec<(&'a str, &'a Predicate)>) {
    let text = |predicate: &'a Predicate| match predicate {
        Predicate::Match(
            Match::Text(text)
            | Match::TextAny(text)
            | Match::Phrase(text)
            | Match::FuzzyText(text)
            | Match::FuzzyTextAny(text),
        ) => Some((text.as_str(), predicate)),
        _ => None,
    };
    for condition in
        filter.must.iter().chain(&filter.should).chain(filter.min_should.iter().flat_map(|some| &some.conditions))
    {
        match condition {
            Condition::Field(condition) if condition.key == *field => {
                texts.extend(condition.predicates.iter().filter_map(text))
            }
            Condition::Filter(inner) => add_conditions(inner, field, texts),
            _ => {}
        }
    }
}
