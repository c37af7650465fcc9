//! The plan of a call as callers, the log and traces show it (docs/explain.md).

use std::fmt::Write as _;

use axum::http::HeaderMap;
use opentelemetry::KeyValue;
use quiver_core::index::{Reason, Strategy};
use quiver_model::ConditionShape;
use quiver_service::{CallPlan, PartPlan, ShardAnswer, Stage};
use quiver_shard::{ConditionPlan, DecidedBy, FilterPlan};
use schemars::JsonSchema;
use serde::Serialize;

/// The header or metadata by which callers ask for the plan: `true`.
const EXPLAIN_HEADER: &str = "quiver-explain";
/// The metadata of the response that has the plan.
pub(crate) const PLAN_HEADER: &str = "quiver-plan";

/// Most clients take 8 KiB of metadata.
const HEADER_BYTES_MAX: usize = 4 << 10;

/// Whether a call asks for its plan by a header or metadata.
pub(crate) fn is_wanted(headers: &HeaderMap) -> bool {
    headers.get(EXPLAIN_HEADER).is_some_and(|value| value.as_bytes().eq_ignore_ascii_case(b"true"))
}

/// How a request was executed.
#[derive(Clone, Debug, Serialize, JsonSchema)]
#[schemars(rename = "Plan")]
pub(crate) struct PlanOut {
    /// In the order in which they ended.
    stages: Vec<StageOut>,
    /// Number of stages that are not shown.
    #[serde(skip_serializing_if = "Option::is_none")]
    more_stages: Option<usize>,
}

/// A read of the collection's shards, or a change of its points.
#[derive(Clone, Debug, Serialize, JsonSchema)]
#[schemars(rename = "PlanStage")]
struct StageOut {
    request: RequestOut,
    /// Seconds from the start of the request to the start of the stage. Stages may overlap.
    began_after: f64,
    /// The duration of the stage, in seconds.
    time: f64,
    /// The seconds of the stage spent merging the shards' results and reading the payloads and vectors of the hits.
    finish_time: f64,
    shards: Vec<ShardOut>,
    /// Number of shards that are not shown.
    #[serde(skip_serializing_if = "Option::is_none")]
    more_shards: Option<usize>,
}

/// A summary of the request, without vectors, ids and payload values.
#[derive(Clone, Debug, PartialEq, Serialize, JsonSchema)]
#[schemars(rename = "PlanRequest")]
pub(crate) struct RequestOut {
    what: &'static str,
    /// The kind of the query.
    #[serde(skip_serializing_if = "Option::is_none")]
    rank_by: Option<&'static str>,
    /// The name of the vector, or the field.
    #[serde(skip_serializing_if = "Option::is_none")]
    using: Option<String>,
    /// The number of points requested or changed.
    #[serde(skip_serializing_if = "Option::is_none")]
    limit: Option<usize>,
    #[serde(skip_serializing_if = "Option::is_none")]
    hnsw_ef: Option<usize>,
    #[serde(skip_serializing_if = "Option::is_none")]
    exact: Option<bool>,
    /// The first conditions of the filter.
    #[serde(skip_serializing_if = "Option::is_none")]
    filter: Option<Vec<ConditionOut>>,
}

/// A condition without its values.
#[derive(Clone, Debug, PartialEq, Serialize, JsonSchema)]
#[schemars(rename = "PlanCondition")]
struct ConditionOut {
    /// Absent if the condition applies to the point itself.
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<String>,
    kind: String,
    /// `index`, `automatic_index`, `payload` or `point`.
    #[serde(skip_serializing_if = "Option::is_none")]
    decided_by: Option<&'static str>,
}

/// One shard's part of a stage.
#[derive(Clone, Debug, Serialize, JsonSchema)]
#[schemars(rename = "PlanShard")]
struct ShardOut {
    shard_id: u64,
    /// The node that responded.
    peer_id: u64,
    /// Absent if the node runs the first version.
    #[serde(flatten)]
    how: Option<HowOut>,
}

#[derive(Clone, Debug, Serialize, JsonSchema)]
pub(crate) struct HowOut {
    /// Seconds on a search thread.
    time: f64,
    steps: Vec<StepOut>,
    /// The number of vectors whose neighbors were visited.
    visited: u64,
    /// The number of distance computations.
    distances: u64,
    /// The distance computations that rescored candidates found with quantized vectors.
    rescored: u64,
    /// The distance computations for vectors that were scanned because they are not in the graph yet.
    unlinked: u64,
    /// The number of candidates that the graph search was set to keep. Absent if there was no graph search.
    #[serde(skip_serializing_if = "Option::is_none")]
    hnsw_ef: Option<usize>,
    /// Absent without a filter.
    #[serde(skip_serializing_if = "Option::is_none")]
    filter: Option<FilterOut>,
}

#[derive(Clone, Debug, Serialize, JsonSchema)]
#[schemars(rename = "PlanStep")]
struct StepOut {
    /// `scan`, `plain_walk`, `members_walk`, `posting_lists` or `field_index`.
    strategy: &'static str,
    /// Why this strategy was chosen.
    reason: &'static str,
    /// The estimated number of distance computations, excluding rescoring. Absent if there was no estimate.
    #[serde(skip_serializing_if = "Option::is_none")]
    expected_distances: Option<u32>,
}

#[derive(Clone, Debug, Serialize, JsonSchema)]
#[schemars(rename = "PlanFilter")]
struct FilterOut {
    /// The number of matching points. Absent if enough were found before all points were checked.
    #[serde(skip_serializing_if = "Option::is_none")]
    points: Option<u64>,
    /// The number of points whose payloads had to be checked.
    payloads: u64,
    /// The first conditions, in the order in which they were evaluated.
    conditions: Vec<ConditionOut>,
}

impl PlanOut {
    pub(crate) fn new(plan: &CallPlan) -> PlanOut {
        PlanOut { stages: plan.stages.iter().map(StageOut::new).collect(), more_stages: some(plan.left_out) }
    }

    /// As JSON.
    pub(crate) fn text(&self) -> String {
        serde_json::to_string(self).unwrap_or_default()
    }
}

impl StageOut {
    fn new(stage: &Stage) -> StageOut {
        StageOut {
            request: RequestOut::new(stage),
            began_after: stage.began_after.as_secs_f64(),
            time: stage.took.as_secs_f64(),
            finish_time: stage.finished_in.as_secs_f64(),
            shards: stage.shards.iter().map(ShardOut::new).collect(),
            more_shards: some(stage.left_out),
        }
    }
}

impl RequestOut {
    pub(crate) fn new(stage: &Stage) -> RequestOut {
        let outline = &stage.outline;
        let filter: Vec<ConditionOut> = outline.filter.iter().map(ConditionOut::new).collect();
        RequestOut {
            what: stage.what,
            rank_by: outline.rank_by,
            using: Some(outline.using.clone()).filter(|using| !using.is_empty()),
            limit: outline.limit,
            hnsw_ef: outline.ef,
            exact: outline.is_exact.then_some(true),
            filter: Some(filter).filter(|filter| !filter.is_empty()),
        }
    }

    /// What a call asked for: its first `most` different requests.
    pub(crate) fn all(plan: &CallPlan, most: usize) -> Vec<RequestOut> {
        let mut all: Vec<RequestOut> = Vec::new();
        for request in plan.stages.iter().map(RequestOut::new) {
            if all.len() < most && !all.contains(&request) {
                all.push(request);
            }
        }
        all
    }

    /// The attributes of the stage's span, which are named as here.
    pub(crate) fn attributes(self) -> Vec<KeyValue> {
        let RequestOut { what, rank_by, using, limit, hnsw_ef, exact, filter } = self;
        let others = [
            rank_by.map(|kind| KeyValue::new("quiver.rank_by", kind)),
            using.map(|name| KeyValue::new("quiver.using", name)),
            limit.map(|limit| number("quiver.limit", limit)),
            hnsw_ef.map(|ef| number("quiver.hnsw_ef", ef)),
            exact.map(|exact| KeyValue::new("quiver.exact", exact)),
            filter.map(|conditions| list("quiver.filter", &conditions)),
        ];
        std::iter::once(KeyValue::new("quiver.what", what)).chain(others.into_iter().flatten()).collect()
    }
}

impl ConditionOut {
    fn new(shape: &ConditionShape) -> ConditionOut {
        ConditionOut { key: shape.key.clone(), kind: shape.kind.to_string(), decided_by: None }
    }

    fn decided(plan: &ConditionPlan) -> ConditionOut {
        let (kind, decided_by) = match (plan.kind_if_automatic(), plan.decided_by) {
            (Some(kind), _) => (kind, "automatic_index"),
            (None, DecidedBy::Index) => (&*plan.shape.kind, "index"),
            (None, DecidedBy::Payload) => (&*plan.shape.kind, "payload"),
            (None, DecidedBy::Point) => (&*plan.shape.kind, "point"),
        };
        ConditionOut { key: plan.shape.key.clone(), kind: kind.to_owned(), decided_by: Some(decided_by) }
    }
}

impl ShardOut {
    fn new(answer: &ShardAnswer) -> ShardOut {
        ShardOut { shard_id: answer.shard, peer_id: answer.node, how: answer.how.as_deref().map(HowOut::new) }
    }
}

impl HowOut {
    pub(crate) fn new(PartPlan { took, plan }: &PartPlan) -> HowOut {
        let (cost, filter) = (&plan.cost, plan.filter.as_ref());
        let step = |((strategy, reason), expected_distances)| StepOut {
            strategy: name(strategy),
            reason: why(reason),
            expected_distances,
        };
        HowOut {
            time: took.as_secs_f64(),
            steps: cost.steps.iter().zip(cost.steps.expected).map(step).collect(),
            visited: cost.visited,
            distances: cost.distances,
            rescored: cost.rescored,
            unlinked: cost.unlinked,
            hnsw_ef: plan.ef,
            filter: filter.map(FilterOut::new),
        }
    }

    /// The attributes of the shard's span, which are named as here.
    pub(crate) fn attributes(self) -> Vec<KeyValue> {
        let HowOut { time, steps, visited, distances, rescored, unlinked, hnsw_ef, filter } = self;
        let mut attributes = vec![
            KeyValue::new("quiver.time", time),
            list("quiver.steps", &steps),
            number("quiver.visited", visited),
            number("quiver.distances", distances),
            number("quiver.rescored", rescored),
            number("quiver.unlinked", unlinked),
        ];
        attributes.extend(hnsw_ef.map(|ef| number("quiver.hnsw_ef", ef)));
        if let Some(FilterOut { points, payloads, conditions }) = filter {
            attributes.extend(points.map(|points| number("quiver.filter.points", points)));
            attributes.push(number("quiver.filter.payloads", payloads));
            attributes.push(list("quiver.filter.conditions", &conditions));
        }
        attributes
    }
}

impl FilterOut {
    fn new(filter: &FilterPlan) -> FilterOut {
        let conditions = filter.conditions.iter().map(ConditionOut::decided);
        FilterOut { points: filter.point_count, payloads: filter.open_count, conditions: conditions.collect() }
    }
}

fn number(name: &'static str, value: impl TryInto<i64>) -> KeyValue {
    KeyValue::new(name, value.try_into().unwrap_or(i64::MAX))
}

/// As JSON: attributes have no lists of objects.
fn list(name: &'static str, values: &[impl Serialize]) -> KeyValue {
    KeyValue::new(name, serde_json::to_string(values).unwrap_or_default())
}

fn some(count: usize) -> Option<usize> {
    Some(count).filter(|count| *count > 0)
}

fn name(strategy: Strategy) -> &'static str {
    match strategy {
        Strategy::Scan => "scan",
        Strategy::Plain => "plain_walk",
        Strategy::Members => "members_walk",
        Strategy::Postings => "posting_lists",
        Strategy::Field => "field_index",
    }
}

fn why(reason: Reason) -> &'static str {
    match reason {
        Reason::Cheapest => "it has the lowest estimated cost",
        Reason::Few => "there are few candidate vectors",
        Reason::Exact => "exact results were requested",
        Reason::NoGraph => "the vector has no graph",
        Reason::Unlinked => "no vector is in the graph yet",
        Reason::RareMembers => "fewer points match the filter near the query than overall",
        Reason::ShortWalk => "the preceding graph search found too few results or took too long",
        Reason::CodesMislead => "the quantized vectors are too imprecise, so the original vectors are compared",
        Reason::Prefetched => "only the results of the prefetches are ranked",
        Reason::Gpu => "it ran on a GPU",
        Reason::Only => "it is the only available strategy",
    }
}

/// The plan for metadata: printable ASCII, with as many stages and shards as there is room for.
pub(crate) fn header(plan: &CallPlan) -> String {
    let text = |most| ascii(&PlanOut::new(&plan.condensed(most)).text());
    let mut texts = [usize::MAX, 16, 4, 1, 0].into_iter().map(text);
    texts.find(|text| text.len() <= HEADER_BYTES_MAX).unwrap_or_default()
}

/// JSON with escapes in the place of other characters than ASCII.
fn ascii(json: &str) -> String {
    let mut ascii = String::with_capacity(json.len());
    for c in json.chars() {
        if c.is_ascii() {
            ascii.push(c);
            continue;
        }
        for unit in c.encode_utf16(&mut [0; 2]) {
            // Writing to a string cannot fail.
            let _ = write!(ascii, "\\u{unit:04x}");
        }
    }
    ascii
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::{Duration, Instant};

    use quiver_core::index::Cost;
    use quiver_service::Outline;
    use quiver_shard::ReadPlan;
    use serde_json::{Value, json};

    use super::*;

    fn plan(key: &str, stage_count: usize) -> CallPlan {
        let shape = ConditionShape { key: Some(key.to_owned()), kind: "match.value".into() };
        let conditions = vec![ConditionPlan { shape: shape.clone(), decided_by: DecidedBy::Payload }];
        let filter = FilterPlan { point_count: Some(3), open_count: 5, conditions };
        let mut cost = Cost { visited: 1, distances: 20, rescored: 4, ..Cost::default() };
        cost.steps.add(Strategy::Scan, Reason::Few);
        let plan = ReadPlan { cost, filter: Some(filter), ef: Some(64) };
        let how = PartPlan { took: Duration::from_millis(250), plan };
        let stage = Stage {
            what: "search",
            outline: Outline { rank_by: Some("nearest"), limit: Some(3), filter: vec![shape], ..Outline::default() },
            began_after: Duration::from_millis(125),
            took: Duration::from_millis(500),
            shards: vec![
                ShardAnswer { shard: 0, node: 7, answered: Instant::now(), how: Some(Arc::new(how)) },
                ShardAnswer { shard: 1, node: 8, answered: Instant::now(), how: None },
            ],
            ..Stage::default()
        };
        CallPlan { stages: vec![stage; stage_count], left_out: 0 }
    }

    #[test]
    fn a_plan_is_shown_in_the_words_of_the_protocol() {
        let shown = serde_json::to_value(PlanOut::new(&plan("city", 1))).unwrap();
        let step = json!({"strategy": "scan", "reason": "there are few candidate vectors"});
        let condition = json!({"key": "city", "kind": "match.value"});
        let decided = json!({"key": "city", "kind": "match.value", "decided_by": "payload"});
        let want = json!({"stages": [{
            "request": {"what": "search", "rank_by": "nearest", "limit": 3, "filter": [condition]},
            "began_after": 0.125, "time": 0.5, "finish_time": 0.0,
            "shards": [
                {
                    "shard_id": 0, "peer_id": 7, "time": 0.25, "steps": [step],
                    "visited": 1, "distances": 20, "rescored": 4, "unlinked": 0, "hnsw_ef": 64,
                    "filter": {"points": 3, "payloads": 5, "conditions": [decided]},
                },
                {"shard_id": 1, "peer_id": 8},
            ],
        }]});
        assert_eq!(shown, want);
    }

    /// The members of `value` and of the objects in it, as text.
    fn members(name: &str, value: &Value) -> Vec<(String, String)> {
        match value {
            Value::Object(inner) => {
                inner.iter().flat_map(|(key, value)| members(&format!("{name}.{key}"), value)).collect()
            }
            Value::String(text) => vec![(name.to_owned(), text.clone())],
            other => vec![(name.to_owned(), other.to_string())],
        }
    }

    #[test]
    fn spans_have_all_that_a_plan_has_by_the_same_names() {
        let mut stage = plan("city", 1).stages.remove(0);
        (stage.outline.using, stage.outline.ef, stage.outline.is_exact) = ("text".to_owned(), Some(128), true);
        let (request, how) = (RequestOut::new(&stage), HowOut::new(stage.shards[0].how.as_deref().unwrap()));
        for (shown, attributes, count) in [
            (serde_json::to_value(&request).unwrap(), request.attributes(), 7),
            (serde_json::to_value(&how).unwrap(), how.attributes(), 10),
        ] {
            // The order of the keys in lists does not matter.
            let plain = |text: String| serde_json::from_str(&text).map_or(text, |value: Value| value.to_string());
            let mut attributes: Vec<(String, String)> =
                attributes.into_iter().map(|one| (one.key.to_string(), plain(one.value.to_string()))).collect();
            let mut shown = members("quiver", &shown);
            attributes.sort();
            shown.sort();
            assert_eq!((&attributes, attributes.len()), (&shown, count));
        }
    }

    #[test]
    fn metadata_are_short_and_ascii() {
        let whole: Value = serde_json::from_str(&header(&plan("größe 🦊", 1))).unwrap();
        assert_eq!(whole["stages"][0]["request"]["filter"][0]["key"], "größe 🦊");
        let text = header(&plan("größe", 100));
        assert!(text.is_ascii() && text.len() <= HEADER_BYTES_MAX, "{text}");
        let short: Value = serde_json::from_str(&text).unwrap();
        let shown = short["stages"].as_array().unwrap().len();
        assert!(shown > 0 && short["more_stages"] == 100 - shown, "{short}");
    }
}
