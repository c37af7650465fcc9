//! Parsing of queries and prefetches (docs/protocol.md, "Queries").

use std::fmt;

use quiver_model::PayloadSelector;
use quiver_model::query::{
    ContextPair, Fusion, LookupFrom, QueryLevel, QueryRequest, Ranking, RecommendStrategy, RelevanceFeedback,
    StartFrom, Target,
};
use schemars::{JsonSchema, json_schema};
use serde::Deserialize;
use serde::de::{DeserializeOwned, Deserializer, Error, MapAccess, SeqAccess, Visitor};
use serde_json::{Map, Value};

use super::filter::{self, FilterBody};
use super::formula;
use super::schemas::{any_of, list, map, nullable, object, object_with, schema};
use super::selectors::{self, SearchParams, WithPayload, WithVector};
use super::shapes::{Id, Keys, OneOrMany, shard_keys};
use super::vectors::{OneVector, VectorOrId};
use crate::checks::{self, At, Checked, ValidationErrors};
use crate::levels::{self, LIMIT_DEFAULT, LevelParts};
use crate::words::{HighlightParams, fuzzy_ranking};

/// How much of an unknown kind of query an error quotes.
const KIND_CHARS_MAX: usize = 64;

/// The `query` of a level.
#[derive(Debug)]
pub(super) enum Query {
    Nearest(VectorOrId),
    Mmr { nearest: VectorOrId, mmr: MmrBody },
    Recommend(RecommendBody),
    Discover(DiscoverBody),
    Context(OneOrMany<PairBody>),
    Feedback(Box<FeedbackBody>),
    OrderBy(OrderByBody),
    Fusion(FusionName),
    Rrf(RrfBody),
    Dbsf(DbsfBody),
    Sample(SampleName),
    Formula { formula: Value, defaults: Option<Map<String, Value>> },
    Text(TextBody),
}

#[derive(Debug, Default, Deserialize, JsonSchema)]
#[schemars(rename = "Mmr")]
pub(super) struct MmrBody {
    diversity: Option<f32>,
    candidates_limit: Option<u64>,
}

#[derive(Debug, Default, Deserialize, JsonSchema)]
#[schemars(rename = "RecommendInput")]
pub(super) struct RecommendBody {
    pub(super) positive: Option<Examples>,
    pub(super) negative: Option<Examples>,
    pub(super) strategy: Option<StrategyName>,
    /// Whether it was sent to the old endpoint.
    #[serde(skip)]
    pub(super) is_old: bool,
}

#[derive(Clone, Copy, Debug, Deserialize, JsonSchema)]
#[schemars(rename = "RecommendStrategy")]
#[serde(rename_all = "snake_case")]
pub(super) enum StrategyName {
    AverageVector,
    BestScore,
    SumScores,
}

/// A list of examples, or one.
#[derive(Debug)]
pub(super) struct Examples(pub(super) Vec<VectorOrId>);

impl<'de> Deserialize<'de> for Examples {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        // A list of integers is a list of ids, a list with fractions is a vector.
        let given = Value::deserialize(deserializer)?;
        if given.is_array()
            && let Ok(list) = Vec::<VectorOrId>::deserialize(&given)
        {
            return Ok(Examples(list));
        }
        VectorOrId::deserialize(given).map(|one| Examples(vec![one])).map_err(D::Error::custom)
    }
}

#[derive(Debug, Deserialize, JsonSchema)]
#[schemars(rename = "DiscoverInput")]
pub(super) struct DiscoverBody {
    pub(super) target: Option<VectorOrId>,
    pub(super) context: Option<OneOrMany<PairBody>>,
}

#[derive(Debug, Deserialize, JsonSchema)]
#[schemars(rename = "ContextPair")]
pub(super) struct PairBody {
    positive: VectorOrId,
    negative: VectorOrId,
}

#[derive(Debug, Deserialize, JsonSchema)]
#[schemars(rename = "RelevanceFeedback")]
pub(super) struct FeedbackBody {
    target: VectorOrId,
    feedback: Vec<FeedbackItem>,
    strategy: FeedbackStrategy,
}

#[derive(Debug, Deserialize, JsonSchema)]
struct FeedbackItem {
    example: VectorOrId,
    score: f32,
}

#[derive(Debug, Deserialize, JsonSchema)]
struct FeedbackStrategy {
    naive: NaiveStrategy,
}

#[derive(Debug, Deserialize, JsonSchema)]
struct NaiveStrategy {
    a: f32,
    b: f32,
    c: f32,
}

/// A field's path, or an object that contains it.
#[derive(Debug, Deserialize, JsonSchema)]
#[schemars(rename = "OrderBy")]
#[serde(untagged, expecting = "a field, or an object such as {\"key\": \"price\", \"direction\": \"desc\"}")]
pub(super) enum OrderByBody {
    Key(String),
    Object { key: String, direction: Option<DirectionName>, start_from: Option<StartFromBody> },
}

#[derive(Clone, Copy, Debug, Deserialize, JsonSchema)]
#[schemars(rename = "Direction")]
#[serde(rename_all = "snake_case")]
pub(super) enum DirectionName {
    Asc,
    Desc,
}

#[derive(Debug, Deserialize, JsonSchema)]
#[schemars(rename = "StartFrom")]
#[serde(untagged, expecting = "a number or a datetime")]
pub(super) enum StartFromBody {
    Integer(i64),
    Float(f64),
    Datetime(String),
}

#[derive(Clone, Copy, Debug, Deserialize, JsonSchema)]
#[schemars(rename = "Fusion")]
#[serde(rename_all = "snake_case")]
pub(super) enum FusionName {
    Rrf,
    Dbsf,
}

#[derive(Debug, Default, Deserialize, JsonSchema)]
#[schemars(rename = "Rrf")]
pub(super) struct RrfBody {
    k: Option<u64>,
    weights: Option<Vec<f32>>,
}

#[derive(Debug, Deserialize, JsonSchema)]
#[schemars(rename = "Dbsf")]
pub(super) struct DbsfBody {
    /// One for each prefetch, at least 0. The normalised scores of a prefetch are multiplied by its weight.
    weights: Option<Vec<f32>>,
}

#[derive(Clone, Copy, Debug, Deserialize, JsonSchema)]
#[schemars(rename = "Sample")]
#[serde(rename_all = "snake_case")]
pub(super) enum SampleName {
    Random,
}

/// A text, or an object that contains it.
#[derive(Debug, Deserialize, JsonSchema)]
#[schemars(rename = "TextQuery")]
#[serde(untagged, expecting = "a text, or an object such as {\"query\": \"words\"}")]
pub(super) enum TextBody {
    Bare(String),
    Object { query: String, scoring: Option<TextScoring>, fuzzy: Option<bool> },
}

#[derive(Debug, Deserialize, JsonSchema)]
pub(super) struct TextScoring {
    bm25: Option<TextBm25>,
}

#[derive(Debug, Deserialize, JsonSchema)]
struct TextBm25 {
    k: Option<f32>,
    b: Option<f32>,
}

impl<'de> Deserialize<'de> for Query {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct QueryVisitor;
        impl<'de> Visitor<'de> for QueryVisitor {
            type Value = Query;
            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a vector, a point id or a query object")
            }
            fn visit_u64<E: Error>(self, num: u64) -> Result<Query, E> {
                Id::deserialize(serde::de::value::U64Deserializer::new(num))
                    .map(|id| Query::Nearest(VectorOrId::Id(id)))
            }
            fn visit_str<E: Error>(self, text: &str) -> Result<Query, E> {
                let id = Id::deserialize(serde::de::value::StrDeserializer::<E>::new(text));
                let id =
                    id.map_err(|error| E::custom(format_args!("{error}; to search for a text, send its vector")))?;
                Ok(Query::Nearest(VectorOrId::Id(id)))
            }
            fn visit_seq<A: SeqAccess<'de>>(self, seq: A) -> Result<Query, A::Error> {
                OneVector::from_seq(seq).map(|vector| Query::Nearest(VectorOrId::Vector(vector)))
            }
            fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Query, A::Error> {
                let (mut nearest, mut others) = (None, Map::new());
                while let Some(key) = map.next_key::<String>()? {
                    // Not through `Value`: a vector may be long.
                    if key == "nearest" {
                        nearest = map.next_value::<Option<VectorOrId>>()?;
                    } else {
                        let value: Value = map.next_value()?;
                        if !value.is_null() {
                            others.insert(key, value);
                        }
                    }
                }
                query_of(nearest, others).map_err(A::Error::custom)
            }
        }
        deserializer.deserialize_any(QueryVisitor)
    }
}

schema!(Query, "Query", schemas => any_of([
    schemas.subschema_for::<VectorOrId>(),
    object_with(
        [("nearest", schemas.subschema_for::<VectorOrId>())],
        [("mmr", nullable(schemas.subschema_for::<MmrBody>()))],
    ),
    object([("recommend", schemas.subschema_for::<RecommendBody>())]),
    object([("discover", schemas.subschema_for::<DiscoverBody>())]),
    object([("context", schemas.subschema_for::<OneOrMany<PairBody>>())]),
    object([("relevance_feedback", schemas.subschema_for::<FeedbackBody>())]),
    object([("order_by", schemas.subschema_for::<OrderByBody>())]),
    object([("fusion", schemas.subschema_for::<FusionName>())]),
    object([("rrf", schemas.subschema_for::<RrfBody>())]),
    object([("dbsf", schemas.subschema_for::<DbsfBody>())]),
    object([("sample", schemas.subschema_for::<SampleName>())]),
    object_with(
        [("formula", schemas.subschema_for::<formula::Shape>())],
        [("defaults", nullable(map(json_schema!(true))))],
    ),
    object([("text", schemas.subschema_for::<TextBody>())]),
]));

schema!(Examples, "Examples", schemas => {
    let one = schemas.subschema_for::<VectorOrId>();
    any_of([list(one.clone()), one])
});

/// `others` are the members beside `nearest`, without nulls.
fn query_of(nearest: Option<VectorOrId>, mut others: Map<String, Value>) -> Result<Query, serde_json::Error> {
    fn read<T: DeserializeOwned>(value: Value) -> Result<T, serde_json::Error> {
        T::deserialize(value)
    }
    if let Some(nearest) = nearest {
        return Ok(match others.remove("mmr") {
            Some(mmr) => Query::Mmr { nearest, mmr: read(mmr)? },
            None => Query::Nearest(nearest),
        });
    }
    // With a `model`, `text` is not a text query but the input to compute a vector from.
    let is_inference = others.contains_key("model");
    let kinds = [
        "recommend",
        "discover",
        "context",
        "relevance_feedback",
        "order_by",
        "fusion",
        "rrf",
        "dbsf",
        "sample",
        "formula",
        "text",
    ];
    let kind = kinds.into_iter().find(|kind| others.contains_key(*kind) && !is_inference);
    let Some((kind, value)) = kind.and_then(|kind| Some((kind, others.remove(kind)?))) else {
        let is_vector = ["indices", "values", "model", "image", "object"].iter().any(|key| others.contains_key(*key));
        if let Some(unknown) = others.keys().next().filter(|_| !is_vector) {
            let (unknown, kinds) = (unknown.chars().take(KIND_CHARS_MAX).collect::<String>(), kinds.join("`, `"));
            return Err(Error::custom(format_args!(
                "unknown kind of query `{unknown}`, expected one of `nearest`, `{kinds}`"
            )));
        }
        return read(Value::Object(others)).map(|vector| Query::Nearest(VectorOrId::Vector(vector)));
    };
    Ok(match kind {
        "recommend" => Query::Recommend(read(value)?),
        "discover" => Query::Discover(read(value)?),
        "context" => Query::Context(read(value)?),
        "relevance_feedback" => Query::Feedback(Box::new(read(value)?)),
        "order_by" => Query::OrderBy(read(value)?),
        "fusion" => Query::Fusion(read(value)?),
        "rrf" => Query::Rrf(read(value)?),
        "dbsf" => Query::Dbsf(read(value)?),
        "sample" => Query::Sample(read(value)?),
        "text" => Query::Text(read(value)?),
        _ => Query::Formula { formula: value, defaults: others.remove("defaults").map(read).transpose()? },
    })
}

fn targets(errors: &mut ValidationErrors, at: At<'_>, examples: Option<Examples>) -> Checked<Vec<Target>> {
    let Examples(examples) = examples.unwrap_or(Examples(Vec::new()));
    checks::each(examples, |i, example| example.convert(errors, at.item(i)))
}

fn pairs(
    errors: &mut ValidationErrors,
    at: At<'_>,
    OneOrMany(pairs): OneOrMany<PairBody>,
) -> Checked<Vec<ContextPair>> {
    checks::each(pairs, |i, pair| {
        let at = at.item(i);
        let positive = pair.positive.convert(errors, at.field("positive"));
        let negative = pair.negative.convert(errors, at.field("negative"));
        Ok(ContextPair { positive: positive?, negative: negative? })
    })
}

impl RecommendBody {
    /// Converts the query at the path `at`.
    pub(super) fn convert(self, errors: &mut ValidationErrors, at: At<'_>) -> Checked<Ranking> {
        let positive = targets(errors, at.field("positive"), self.positive);
        let negative = targets(errors, at.field("negative"), self.negative);
        let strategy = match self.strategy {
            None | Some(StrategyName::AverageVector) => RecommendStrategy::AverageVector,
            Some(StrategyName::BestScore) => RecommendStrategy::BestScore,
            Some(StrategyName::SumScores) => RecommendStrategy::SumScores,
        };
        match self.is_old {
            true => levels::old_recommend(errors, positive?, negative?, strategy),
            false => levels::recommend(errors, at, positive?, negative?, strategy),
        }
    }
}

impl DiscoverBody {
    /// Converts the query at the path `at`. Without a target it is a context query, as at the old endpoint.
    pub(super) fn convert(self, errors: &mut ValidationErrors, at: At<'_>) -> Checked<Ranking> {
        let target = self.target.map(|target| target.convert(errors, at.field("target"))).transpose();
        let context = pairs(errors, at.field("context"), self.context.unwrap_or(OneOrMany(Vec::new())));
        match (target?, context?) {
            (Some(target), context) => Ok(Ranking::Discover { target, context }),
            (None, context) if !context.is_empty() => Ok(Ranking::Context(context)),
            (None, _) => errors.invalid(at, "target or context must be specified"),
        }
    }
}

impl OrderByBody {
    /// Converts the order.
    pub(super) fn convert(self, errors: &mut ValidationErrors) -> Checked<quiver_model::query::OrderBy> {
        let (key, direction, start_from) = match self {
            OrderByBody::Key(key) => (key, None, None),
            OrderByBody::Object { key, direction, start_from } => (key, direction, start_from),
        };
        let start_from = match start_from {
            None => None,
            Some(StartFromBody::Integer(value)) => Some(StartFrom::Integer(value)),
            Some(StartFromBody::Float(value)) => Some(StartFrom::Float(value)),
            Some(StartFromBody::Datetime(text)) => Some(StartFrom::Datetime(checks::datetime(errors, &text)?)),
        };
        levels::order_by(errors, &key, matches!(direction, Some(DirectionName::Desc)), start_from)
    }
}

impl Query {
    /// Converts the query at the path `at`.
    fn convert(self, errors: &mut ValidationErrors, at: At<'_>) -> Checked<Ranking> {
        match self {
            Query::Nearest(target) => target.convert(errors, at).map(Ranking::Nearest),
            Query::Mmr { nearest, mmr } => {
                let target = nearest.convert(errors, at.field("nearest"));
                let mmr = levels::mmr(errors, at.field("mmr"), mmr.diversity, mmr.candidates_limit);
                Ok(Ranking::Mmr { target: target?, mmr: mmr? })
            }
            Query::Recommend(body) => body.convert(errors, at.field("recommend")),
            Query::Discover(body) => body.convert(errors, at.field("discover")),
            Query::Context(body) => match pairs(errors, at.field("context"), body)? {
                pairs if pairs.is_empty() => errors.invalid(at.field("context"), "context pairs must be non-empty"),
                pairs => Ok(Ranking::Context(pairs)),
            },
            Query::Feedback(body) => {
                let at = at.field("relevance_feedback");
                let FeedbackBody { target, feedback, strategy: FeedbackStrategy { naive: NaiveStrategy { a, b, c } } } =
                    *body;
                let target = target.convert(errors, at.field("target"));
                let list = at.field("feedback");
                let feedback = checks::each(feedback, |i, FeedbackItem { example, score }| {
                    Ok((example.convert(errors, list.item(i).field("example"))?, score))
                });
                let feedback = RelevanceFeedback { target: target?, feedback: feedback?, a, b, c };
                levels::relevance_feedback(errors, at, feedback)
            }
            Query::OrderBy(body) => body.convert(errors).map(Ranking::OrderBy),
            Query::Fusion(FusionName::Rrf) => levels::rrf(errors, at.field("rrf"), None, None).map(Ranking::Fusion),
            Query::Fusion(FusionName::Dbsf) => Ok(Ranking::Fusion(Fusion::Dbsf)),
            Query::Rrf(RrfBody { k, weights }) => levels::rrf(errors, at.field("rrf"), k, weights).map(Ranking::Fusion),
            Query::Dbsf(DbsfBody { weights }) => levels::dbsf(errors, at.field("dbsf"), weights).map(Ranking::Fusion),
            Query::Sample(SampleName::Random) => Ok(Ranking::Sample),
            Query::Formula { formula, defaults } => {
                formula::formula(errors, at.field("formula"), formula, defaults).map(Ranking::Formula)
            }
            Query::Text(TextBody::Bare(query)) => levels::text(errors, at.field("text"), query, None, None),
            Query::Text(TextBody::Object { query, scoring, fuzzy }) => {
                let (k, b) = scoring.and_then(|scoring| scoring.bm25).map_or((None, None), |bm25| (bm25.k, bm25.b));
                levels::text(errors, at.field("text").field("scoring").field("bm25"), query, k, b)
                    .map(|text| fuzzy_ranking(text, fuzzy))
            }
        }
    }
}

#[derive(Debug, Deserialize, JsonSchema)]
#[schemars(rename = "LookupLocation")]
pub(super) struct LookupBody {
    collection: String,
    vector: Option<String>,
    shard_key: Option<Keys>,
}

impl LookupBody {
    fn convert(self) -> LookupFrom {
        LookupFrom { collection: self.collection, vector: self.vector, shard_keys: shard_keys(self.shard_key) }
    }
}

/// A prefetch.
#[derive(Debug, Deserialize, JsonSchema)]
#[schemars(rename = "Prefetch")]
pub(super) struct LevelBody {
    pub(super) prefetch: Option<OneOrMany<LevelBody>>,
    pub(super) query: Option<Query>,
    pub(super) using: Option<String>,
    pub(super) filter: Option<FilterBody>,
    pub(super) params: Option<SearchParams>,
    pub(super) score_threshold: Option<f32>,
    pub(super) limit: Option<u64>,
    pub(super) lookup_from: Option<LookupBody>,
}

/// Levels of nested prefetches; 0 without any.
fn depth(prefetches: Option<&OneOrMany<LevelBody>>) -> usize {
    let prefetches = prefetches.map_or(&[][..], |OneOrMany(prefetches)| prefetches);
    prefetches.iter().map(|one| 1 + depth(one.prefetch.as_ref())).max().unwrap_or(0)
}

impl LevelBody {
    /// Converts the level at the path `at`, with all its prefetches.
    pub(super) fn convert(self, errors: &mut ValidationErrors, at: At<'_>) -> Checked<QueryLevel> {
        checks::prefetch_depth(errors, depth(self.prefetch.as_ref()))?;
        self.level(errors, at)
    }

    fn level(self, errors: &mut ValidationErrors, at: At<'_>) -> Checked<QueryLevel> {
        let OneOrMany(prefetch) = self.prefetch.unwrap_or(OneOrMany(Vec::new()));
        let at_prefetch = at.field("prefetch");
        let prefetch = checks::each(prefetch, |i, source| source.level(errors, at_prefetch.item(i)));
        let ranking = self.query.map(|query| query.convert(errors, at.field("query"))).transpose();
        let lookup_from = self.lookup_from.map(LookupBody::convert);
        let filter = filter::filter(errors, at.field("filter"), self.filter);
        let options = self.params.unwrap_or_default().convert(errors, at.field("params"));
        let limit = checks::limit(errors, at.field("limit"), self.limit.unwrap_or(LIMIT_DEFAULT));
        let parts = LevelParts {
            prefetch: prefetch?,
            ranking: ranking?,
            using: self.using,
            lookup_from,
            filter: filter?,
            options: options?,
            score_threshold: self.score_threshold,
            limit: limit?,
        };
        levels::level(errors, parts)
    }
}

/// A query.
// It repeats the fields of `LevelBody`: `flatten` would parse every vector twice.
#[derive(Debug, Deserialize, JsonSchema)]
#[schemars(rename = "QueryRequest")]
pub(super) struct QueryBody {
    pub(super) prefetch: Option<OneOrMany<LevelBody>>,
    pub(super) query: Option<Query>,
    pub(super) using: Option<String>,
    pub(super) filter: Option<FilterBody>,
    pub(super) params: Option<SearchParams>,
    pub(super) score_threshold: Option<f32>,
    pub(super) limit: Option<u64>,
    pub(super) lookup_from: Option<LookupBody>,
    pub(super) offset: Option<u64>,
    pub(super) with_payload: Option<WithPayload>,
    #[serde(alias = "with_vectors")]
    #[schemars(extend("x-aliases" = ["with_vectors"]))]
    pub(super) with_vector: Option<WithVector>,
    pub(super) shard_key: Option<Keys>,
    /// Whether the response also includes the number of points that match `filter`. Also taken from the header
    /// `quiver-with-total`.
    pub(super) with_total: Option<bool>,
    /// Whether each hit includes `prefetch`, its score in each prefetch.
    pub(super) with_prefetch_scores: Option<bool>,
    pub(super) highlight: Option<HighlightParams>,
}

impl QueryBody {
    /// Converts the body at the path `at`.
    pub(super) fn convert(self, errors: &mut ValidationErrors, at: At<'_>) -> Checked<QueryRequest> {
        let QueryBody { prefetch, query, using, filter, params, score_threshold, limit, lookup_from, .. } = self;
        let level = LevelBody { prefetch, query, using, filter, params, score_threshold, limit, lookup_from };
        let root = level.convert(errors, at);
        let with_payload = selectors::payload(errors, self.with_payload, PayloadSelector::None);
        Ok(QueryRequest {
            root: root?,
            offset: checks::count_from_u64(self.offset.unwrap_or(0)),
            with_payload: with_payload?,
            with_vectors: selectors::vectors(self.with_vector),
            with_prefetch_scores: self.with_prefetch_scores == Some(true),
            highlight: self.highlight.map(|params| params.convert(errors, at)).transpose()?,
        })
    }
}
