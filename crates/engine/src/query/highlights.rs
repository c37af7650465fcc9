//! Adds highlights to the hits of queries (docs/text.md, "Highlights").
//!
//! Such a query fetches whole payloads, so that a highlight is of the same version as its hit. They are reduced afterwards.

use quiver_core::index::Stop;
use quiver_core::text::{Highlighter, Tokenizer};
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
}

/// Gives a highlight without a text the words of its query. This comes before models replace texts by vectors.
pub(super) fn choose_text(QueryRequest { root, highlight, .. }: &mut QueryRequest) -> Result<(), Error> {
    let Some(highlight) = highlight.as_mut().filter(|highlight| highlight.text.is_none()) else { return Ok(()) };
    let mut texts = Vec::from_iter(texts_of(root, &highlight.field).into_iter().map(|(text, _)| text));
    if texts.is_empty() {
        return Err(wrong_input("the query has no words to highlight; set `highlight.text`".to_owned()));
    }
    texts.dedup();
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
        let Some(request) = highlight.take() else { continue };
        let (tokenizers, is_fuzzy) = tokenizers(route, root, &request.field)?;
        let is_fuzzy = is_fuzzy || texts_of(root, &request.field).iter().any(|(_, is_fuzzy)| *is_fuzzy);
        let with_payload = std::mem::replace(with_payload, PayloadSelector::All);
        all.push((place, Highlighting { request: *request, with_payload, tokenizers, is_fuzzy }));
    }
    Ok(all)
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
        let text_of = |hit: &ScoredPoint| {
            Some(field.strings(&hit.payload.as_ref()?.0).join("\n")).filter(|text| !text.is_empty())
        };
        for text in hits.iter().filter_map(text_of) {
            stop.poll()?;
            highlighter.learn_spellings(&text);
        }
        for hit in hits {
            stop.poll()?;
            hit.highlight = text_of(hit).map(|text| Box::new(highlighter.highlight(&text, chars_max)));
            hit.payload = hit.payload.take().and_then(|payload| self.with_payload.select(payload));
        }
        Ok(())
    }
}

/// How words are compared, and whether with typos: as by the query's BM25 search, by the collection's BM25 vector, by the text index
/// of the field, or by the defaults of BM25, whichever exists first.
fn tokenizers(route: &CollectionRoute, root: &QueryLevel, field: &Path) -> Result<(Vec<Tokenizer>, bool), Error> {
    let bare = Inference::bare(String::new());
    let of_query = levels(root).into_iter().find_map(|level| Some((level.using.as_str(), inference_of(level)?)));
    let of_collection = vector_models(&route.collection.config).find(|(_, model)| is_bm25(model));
    let bm25 = of_query.or(of_collection.map(|(using, _)| (using, &bare)));
    if let (None, Some(params)) = (bm25, text_index(route, field)) {
        return Ok((vec![Tokenizer::new(params)], false));
    }
    let (using, text) = bm25.unwrap_or(("", &bare));
    let searches = word_searches(route.collections(), using, text)?;
    let is_fuzzy = searches.iter().any(|search| !search.fuzzy_fields.is_empty());
    Ok((searches.into_iter().flat_map(|search| search.bm25.into_tokenizers()).collect(), is_fuzzy))
}

fn levels(root: &QueryLevel) -> Vec<&QueryLevel> {
    std::iter::once(root).chain(root.prefetch.iter().flat_map(levels)).collect()
}

fn inference_of(level: &QueryLevel) -> Option<&Inference> {
    let (Ranking::Nearest(target) | Ranking::Mmr { target, .. }) = &level.ranking else { return None };
    if let Target::Vector(Vector::Pending(inference)) = target { Some(inference) } else { None }
}

/// The texts that a query ranks by or requires of `field`, and whether each asks for typos to be tolerated.
fn texts_of<'a>(root: &'a QueryLevel, field: &Path) -> Vec<(&'a str, bool)> {
    let mut texts = Vec::new();
    for level in levels(root) {
        match (&level.ranking, inference_of(level)) {
            (Ranking::Text { query, is_fuzzy, .. }, _) => texts.push((query.as_str(), *is_fuzzy)),
            (_, Some(Inference { input: Input::Text(text), .. })) => texts.push((text, false)),
            _ => {}
        }
        level.filter.iter().for_each(|filter| add_conditions(filter, field, &mut texts));
    }
    texts
}

fn add_conditions<'a>(filter: &'a Filter, field: &Path, texts: &mut Vec<(&'a str, bool)>) {
    let text = |predicate: &'a Predicate| match predicate {
        Predicate::Match(Match::Text(text) | Match::TextAny(text) | Match::Phrase(text)) => {
            Some((text.as_str(), false))
        }
        Predicate::Match(Match::FuzzyText(text) | Match::FuzzyTextAny(text)) => Some((text.as_str(), true)),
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
