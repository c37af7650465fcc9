//! Running optimizations, configuration issues, and slow requests.
//!
//! Qdrant reports these by segment, Quiver by shard. A shard has one HNSW graph per vector, and a tail of vectors that
//! are not indexed yet. Indexing the tail is the only optimization. It starts at once, so none is ever queued, and no
//! history is kept.

use quiver_model::datetime::Timestamp;
use quiver_service::{ShardReport, UnindexedField, Warning};
use schemars::JsonSchema;
use serde::Serialize;
use uuid::Uuid;

use super::call::Call;
use super::envelope::{Envelope, answer};
use crate::checks;
use crate::slow_requests::SlowRequest;

/// The name of the only optimization.
const LINKING: &str = "linking";

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "OptimizationsResponse")]
pub(super) struct Optimizations {
    summary: Summary,
    running: Vec<Optimization>,
    /// With `with=queued`: always empty.
    #[serde(skip_serializing_if = "Option::is_none")]
    queued: Option<Vec<Segment>>,
    /// With `with=completed`: always empty.
    #[serde(skip_serializing_if = "Option::is_none")]
    completed: Option<Vec<Optimization>>,
    /// With `with=idle_segments`: the shards without unindexed vectors.
    #[serde(skip_serializing_if = "Option::is_none")]
    idle_segments: Option<Vec<Segment>>,
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "OptimizationsSummary")]
struct Summary {
    queued_optimizations: usize,
    queued_segments: usize,
    queued_points: u64,
    idle_segments: usize,
}

#[derive(Serialize, JsonSchema)]
struct Optimization {
    uuid: Uuid16,
    optimizer: &'static str,
    status: &'static str,
    segments: Vec<Segment>,
    progress: Progress,
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "OptimizationSegmentInfo")]
struct Segment {
    uuid: Uuid16,
    points_count: u64,
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "ProgressTree")]
struct Progress {
    name: &'static str,
    /// Indexed vectors.
    done: u64,
    /// All vectors.
    total: u64,
}

/// A UUID as text.
#[derive(Clone, Serialize, JsonSchema)]
#[serde(transparent)]
struct Uuid16(#[schemars(extend("format" = "uuid"))] String);

/// A stable UUID of a shard, made of the collection's creation time and the shard's number.
fn uuid(created_at: Timestamp, shard: &ShardReport) -> Uuid16 {
    Uuid16(Uuid::from_u64_pair(created_at.0.cast_unsigned(), shard.id).to_string())
}

pub(super) async fn optimizations(call: Call<String>) -> Envelope<Optimizations> {
    let report = call.service.collection_report(&call.path).await?;
    let asked: Vec<&str> = call.params.with.as_deref().unwrap_or("").split(',').map(str::trim).collect();
    let segment =
        |shard: &ShardReport| Segment { uuid: uuid(report.created_at, shard), points_count: shard.point_count };
    let (running, idle): (Vec<&ShardReport>, Vec<&ShardReport>) =
        report.shards.iter().partition(|shard| shard.tail_vector_count > 0);
    let optimization = |shard: &&ShardReport| Optimization {
        uuid: uuid(report.created_at, shard),
        optimizer: LINKING,
        status: "optimizing",
        segments: vec![segment(shard)],
        progress: Progress {
            name: LINKING,
            done: shard.indexed_vector_count,
            total: shard.indexed_vector_count + shard.tail_vector_count,
        },
    };
    let response = Optimizations {
        summary: Summary { queued_optimizations: 0, queued_segments: 0, queued_points: 0, idle_segments: idle.len() },
        running: running.iter().map(optimization).collect(),
        queued: asked.contains(&"queued").then(Vec::new),
        completed: asked.contains(&"completed").then(Vec::new),
        idle_segments: asked.contains(&"idle_segments").then(|| idle.into_iter().map(segment).collect()),
    };
    answer(call.started, response)
}

/// Detected configuration issues.
#[derive(Serialize, JsonSchema)]
pub(super) struct Issues {
    issues: Vec<Issue>,
}

#[derive(Serialize, JsonSchema)]
struct Issue {
    id: String,
    description: String,
    solution: Solution,
    /// When it was first noticed.
    timestamp: String,
    related_collection: String,
    /// The number of affected requests or points, if they are counted.
    #[serde(skip_serializing_if = "Option::is_none")]
    count: Option<u64>,
}

/// The solution of an issue.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "IssueSolution")]
#[serde(rename_all = "snake_case")]
enum Solution {
    /// Alternative requests, any one of which solves the issue.
    Immediate(Vec<Action>),
}

/// A request that solves an issue.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "IssueAction")]
struct Action {
    message: String,
    method: &'static str,
    uri: String,
    body: IndexBody,
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "IssueActionBody")]
struct IndexBody {
    field_name: String,
    field_schema: &'static str,
}

impl From<UnindexedField> for Issue {
    fn from(field: UnindexedField) -> Issue {
        let UnindexedField { collection, key, kinds, noted_at } = field;
        let action = |kind: &'static str| Action {
            message: format!("Index the field by type {kind}"),
            method: "PUT",
            uri: format!("/collections/{collection}/index"),
            body: IndexBody { field_name: key.to_string(), field_schema: kind },
        };
        Issue {
            id: format!("UNINDEXED_FIELD/{collection}/{key}"),
            description: format!(
                "Requests filter collection `{collection}` by `{key}`, which has no suitable index, so the payloads \
                 of its points are read"
            ),
            solution: Solution::Immediate(kinds.into_iter().map(action).collect()),
            timestamp: shown(noted_at),
            related_collection: collection,
            count: None,
        }
    }
}

impl From<Warning> for Issue {
    fn from(Warning { text, collection, count, noted_at }: Warning) -> Issue {
        Issue {
            id: format!("WARNING/{text}"),
            description: text,
            // The text says what to do.
            solution: Solution::Immediate(Vec::new()),
            timestamp: shown(noted_at),
            related_collection: collection,
            count: Some(count),
        }
    }
}

fn shown(time: Timestamp) -> String {
    jiff::Timestamp::from_microsecond(time.0).unwrap_or(jiff::Timestamp::UNIX_EPOCH).to_string()
}

pub(super) async fn issues(call: Call<()>) -> Envelope<Issues> {
    let (fields, warnings) = (call.service.unindexed_fields()?, call.service.warnings()?);
    let issues = fields.into_iter().map(Issue::from).chain(warnings.into_iter().map(Issue::from));
    answer(call.started, Issues { issues: issues.collect() })
}

pub(super) async fn clear_issues(call: Call<()>) -> Envelope<bool> {
    call.service.forget_unindexed_fields()?;
    call.service.forget_warnings()?;
    answer(call.started, true)
}

/// How many slow requests are shown unless the caller says so.
const SLOW_REQUESTS_DEFAULT: u64 = 10;

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "SlowRequestsResponse")]
pub(super) struct SlowRequestsOut {
    /// Slowest first.
    requests: Vec<SlowRequest>,
}

pub(super) async fn slow_requests(call: Call<()>) -> Envelope<SlowRequestsOut> {
    let most = checks::count_from_u64(call.params.limit.unwrap_or(SLOW_REQUESTS_DEFAULT));
    let operation = call.params.request.as_deref().unwrap_or("");
    let requests = call.rest.settings.responses.slow.slowest(most, operation);
    answer(call.started, SlowRequestsOut { requests })
}
