//! Writes (docs/protocol.md, "Writes"). The body of each change is converted to one operation, alone or in a batch.

use quiver_model::write::{self, Precondition, UpsertMode};
use quiver_model::{NamedVectors, Path, Payload, Point, PointOp, PointSelector};
use quiver_service::Scope;
use schemars::JsonSchema;
use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::{Map, Value};

use super::call::BodyCall;
use super::envelope::{Envelope, answer};
use super::filter::{self, FilterBody};
use super::records::UpdateOut;
use super::selectors::paths;
use super::shapes::{Id, Keys, ids, shard_keys};
use super::vectors::{OneVector, PointVectors, VectorLists};
use crate::checks::{self, At, Checked, ValidationErrors};
use crate::inference::Purpose;
use crate::preconditions;
use crate::status::ApiError;

/// A body that asks for one change of points.
pub(super) trait Change: DeserializeOwned + Send + 'static {
    /// Converts the body at the path `at`.
    fn convert(self, errors: &mut ValidationErrors, at: At<'_>) -> Checked<PointOp>;

    /// Takes the shard keys out of the body.
    fn take_keys(&mut self) -> Option<Keys>;

    /// Takes the precondition out of the body.
    fn take_only_if(&mut self) -> Option<OnlyIf>;
}

/// The handler of a single change.
pub(super) async fn write<C: Change>(BodyCall { call, mut body }: BodyCall<String, C>) -> Envelope<UpdateOut> {
    let options = call.write_options()?;
    let scope = Scope::keyed(&call.path, shard_keys(body.take_keys()));
    let in_headers = preconditions::in_headers(&call.headers)?;
    let convert = move |errors: &mut ValidationErrors| {
        let in_body = OnlyIf::convert(body.take_only_if(), errors, At::Root);
        Ok((body.convert(errors, At::Root)?, in_body?))
    };
    let (op, in_body) = call.converted(convert).await?;
    let scope = scope.only_if(vec![preconditions::of_write(in_body, in_headers)?]);
    let ack = call.with_timeout(call.service.write(scope, op, options)).await??;
    answer(call.started, UpdateOut::from(ack))
}

/// The handler of a batch of changes.
pub(super) async fn write_batch(BodyCall { call, mut body }: BodyCall<String, Batch>) -> Envelope<Vec<UpdateOut>> {
    let options = call.write_options()?;
    let keys = body.operations.iter_mut().map(|operation| shard_keys(operation.take_keys())).collect();
    let scope = Scope::each(&call.path, keys);
    preconditions::none_for_batch(preconditions::in_headers(&call.headers)?.as_ref())?;
    let convert = move |errors: &mut ValidationErrors| {
        let only_if = body.take_preconditions(errors);
        Ok((body.convert(errors)?, only_if?))
    };
    let (ops, only_if) = call.converted(convert).await?;
    let acks = call.with_timeout(call.service.write_batch(scope.only_if(only_if), ops, options)).await??;
    answer(call.started, acks.into_iter().map(UpdateOut::from).collect())
}

/// A precondition on the single point that the write addresses. If it does not hold, nothing is changed and the status
/// is 409. Also taken from the headers `quiver-if-version` and `quiver-if-exists`.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct OnlyIf {
    /// The version that the point must have: from a hit, from a retrieval with `with_version`, or the `operation_id` of
    /// a write to this point alone.
    #[schemars(range(min = 1))]
    version: Option<u64>,
    /// Whether the point must exist.
    exists: Option<bool>,
    /// A filter that the point must match.
    filter: Option<FilterBody>,
}

impl OnlyIf {
    /// That of the body at the path `at`.
    fn convert(given: Option<OnlyIf>, errors: &mut ValidationErrors, at: At<'_>) -> Checked<Option<Precondition>> {
        let Some(OnlyIf { version, exists, filter }) = given else { return Ok(None) };
        let at = at.field("only_if");
        let filter = filter::filter(errors, at.field("filter"), filter)?;
        preconditions::only_if(errors, at, (version, exists), filter).map(Some)
    }
}

#[derive(Deserialize, JsonSchema)]
#[schemars(rename = "PointOperations")]
pub(super) struct Batch {
    operations: Vec<Operation>,
}

impl Batch {
    fn take_preconditions(&mut self, errors: &mut ValidationErrors) -> Checked<Vec<Option<Precondition>>> {
        let root = At::Root;
        let at = root.field("operations");
        checks::each(&mut self.operations, |i, operation| OnlyIf::convert(operation.take_only_if(), errors, at.item(i)))
    }

    pub(super) fn convert(self, errors: &mut ValidationErrors) -> Checked<Vec<PointOp>> {
        let root = At::Root;
        let at = root.field("operations");
        checks::each(self.operations, |i, operation| operation.convert(errors, at.item(i)))
    }
}

#[derive(Deserialize, JsonSchema)]
#[schemars(rename = "PointOperation")]
#[serde(rename_all = "snake_case")]
enum Operation {
    Upsert(Upsert),
    Delete(Delete),
    UpdateVectors(UpdateVectors),
    DeleteVectors(DeleteVectors),
    SetPayload(SetPayload),
    OverwritePayload(OverwritePayload),
    DeletePayload(DeletePayload),
    ClearPayload(ClearPayload),
}

impl Operation {
    fn convert(self, errors: &mut ValidationErrors, at: At<'_>) -> Checked<PointOp> {
        match self {
            Operation::Upsert(body) => body.convert(errors, at.field("upsert")),
            Operation::Delete(body) => body.convert(errors, at.field("delete")),
            Operation::UpdateVectors(body) => body.convert(errors, at.field("update_vectors")),
            Operation::DeleteVectors(body) => body.convert(errors, at.field("delete_vectors")),
            Operation::SetPayload(body) => body.convert(errors, at.field("set_payload")),
            Operation::OverwritePayload(body) => body.convert(errors, at.field("overwrite_payload")),
            Operation::DeletePayload(body) => body.convert(errors, at.field("delete_payload")),
            Operation::ClearPayload(body) => body.convert(errors, at.field("clear_payload")),
        }
    }

    fn take_keys(&mut self) -> Option<Keys> {
        match self {
            Operation::Upsert(body) => body.take_keys(),
            Operation::Delete(body) => body.take_keys(),
            Operation::UpdateVectors(body) => body.take_keys(),
            Operation::DeleteVectors(body) => body.take_keys(),
            Operation::SetPayload(body) => body.take_keys(),
            Operation::OverwritePayload(body) => body.take_keys(),
            Operation::DeletePayload(body) => body.take_keys(),
            Operation::ClearPayload(body) => body.take_keys(),
        }
    }

    fn take_only_if(&mut self) -> Option<OnlyIf> {
        match self {
            Operation::Upsert(body) => body.take_only_if(),
            Operation::Delete(body) => body.take_only_if(),
            Operation::UpdateVectors(body) => body.take_only_if(),
            Operation::DeleteVectors(body) => body.take_only_if(),
            Operation::SetPayload(body) => body.take_only_if(),
            Operation::OverwritePayload(body) => body.take_only_if(),
            Operation::DeletePayload(body) => body.take_only_if(),
            Operation::ClearPayload(body) => body.take_only_if(),
        }
    }
}

/// Points to upsert, as a list of points or as parallel lists.
#[derive(Deserialize, JsonSchema)]
#[schemars(rename = "UpsertPoints")]
pub(super) struct Upsert {
    points: Option<Vec<PointBody>>,
    batch: Option<PointLists>,
    update_filter: Option<FilterBody>,
    update_mode: Option<Mode>,
    shard_key: Option<Keys>,
    only_if: Option<OnlyIf>,
}

#[derive(Clone, Copy, Deserialize, JsonSchema)]
#[schemars(rename = "UpdateMode")]
#[serde(rename_all = "snake_case")]
enum Mode {
    Upsert,
    InsertOnly,
    UpdateOnly,
}

#[derive(Deserialize, JsonSchema)]
#[schemars(rename = "Point")]
struct PointBody {
    id: Id,
    #[serde(alias = "vectors")]
    #[schemars(extend("x-aliases" = ["vectors"]))]
    vector: PointVectors,
    payload: Option<Map<String, Value>>,
}

#[derive(Deserialize, JsonSchema)]
struct PointLists {
    ids: Vec<Id>,
    vectors: VectorLists,
    payloads: Option<Vec<Option<Map<String, Value>>>>,
}

impl Change for Upsert {
    fn convert(self, errors: &mut ValidationErrors, at: At<'_>) -> Checked<PointOp> {
        let points = match (self.points, self.batch) {
            (Some(points), _) => {
                let at = at.field("points");
                checks::each(points, |i, point| point.convert(errors, at.item(i)))
            }
            (None, Some(lists)) => lists.convert(errors, at.field("batch")),
            (None, None) => errors.malformed("one of `points` and `batch` is needed"),
        };
        let update_filter = filter::filter(errors, at.field("update_filter"), self.update_filter);
        let points = points?;
        checks::not_empty(errors, &points)?;
        let mode = match self.update_mode {
            None | Some(Mode::Upsert) => UpsertMode::Upsert,
            Some(Mode::InsertOnly) => UpsertMode::InsertOnly,
            Some(Mode::UpdateOnly) => UpsertMode::UpdateOnly,
        };
        Ok(PointOp::Upsert { points, mode, update_filter: update_filter? })
    }

    fn take_keys(&mut self) -> Option<Keys> {
        self.shard_key.take()
    }

    fn take_only_if(&mut self) -> Option<OnlyIf> {
        self.only_if.take()
    }
}

impl PointBody {
    fn convert(self, errors: &mut ValidationErrors, at: At<'_>) -> Checked<Point> {
        let vectors = self.vector.convert(errors, at.field("vector"));
        let payload = checks::payload(errors, self.payload.unwrap_or_default(), None);
        Ok(Point { id: self.id.0, vectors: vectors?, payload: payload? })
    }
}

impl PointLists {
    fn convert(self, errors: &mut ValidationErrors, at: At<'_>) -> Checked<Vec<Point>> {
        let PointLists { ids, vectors, payloads } = self;
        let count = ids.len();
        let vectors = named_lists(vectors);
        let wrong_length = vectors.iter().map(|(_, list)| list.len()).find(|length| *length != count);
        if let Some(length) = wrong_length {
            return errors.invalid(at, format!("number of ids and vectors must be equal ({count} != {length})"));
        }
        if let Some(payloads) = payloads.as_ref().filter(|payloads| payloads.len() != count) {
            let length = payloads.len();
            return errors.invalid(at, format!("number of ids and payloads must be equal ({count} != {length})"));
        }
        let mut points: Vec<Point> = ids
            .into_iter()
            .map(|Id(id)| Point { id, vectors: NamedVectors::new(), payload: Payload::default() })
            .collect();
        for (point, payload) in points.iter_mut().zip(payloads.into_iter().flatten()) {
            point.payload = checks::payload(errors, payload.unwrap_or_default(), None)?;
        }
        let at = at.field("vectors");
        for (name, list) in vectors {
            let list = checks::each(list, |i, vector| vector.convert(errors, at.item(i), Purpose::Store))?;
            for (point, vector) in points.iter_mut().zip(list) {
                point.vectors.insert(name.clone(), vector);
            }
        }
        Ok(points)
    }
}

fn named_lists(lists: VectorLists) -> Vec<(String, Vec<OneVector>)> {
    match lists {
        VectorLists::Bare(list) => vec![(String::new(), list)],
        VectorLists::Named(lists) => lists,
    }
}

/// The points to change. With both ids and a filter, the filter is ignored. An unknown field is rejected, because it
/// could be a restriction.
#[derive(Default, Deserialize, JsonSchema)]
#[schemars(rename = "PointSelection")]
#[serde(deny_unknown_fields)]
struct Selection {
    points: Option<Vec<Id>>,
    filter: Option<FilterBody>,
    shard_key: Option<Keys>,
    only_if: Option<OnlyIf>,
    // Parameters of the URL restrict nothing. In the body they are ignored with a warning, as in other requests.
    #[serde(rename = "wait")]
    #[schemars(skip)]
    _wait: Option<IgnoredAny>,
    #[serde(rename = "ordering")]
    #[schemars(skip)]
    _ordering: Option<IgnoredAny>,
    #[serde(rename = "timeout")]
    #[schemars(skip)]
    _timeout: Option<IgnoredAny>,
}

impl Selection {
    fn convert(self, errors: &mut ValidationErrors, at: At<'_>) -> Checked<PointSelector> {
        match (self.points, self.filter) {
            (Some(points), _) => {
                checks::not_empty(errors, &points)?;
                Ok(PointSelector::Ids(ids(points)))
            }
            (None, Some(filter)) => filter.convert(errors, at.field("filter")).map(PointSelector::Filter),
            (None, None) => errors.add(ApiError::bad_request("No filter or points provided")),
        }
    }
}

#[derive(Deserialize, JsonSchema)]
#[schemars(rename = "DeletePoints")]
#[serde(transparent)]
pub(super) struct Delete(Selection);

impl Change for Delete {
    fn convert(self, errors: &mut ValidationErrors, at: At<'_>) -> Checked<PointOp> {
        self.0.convert(errors, at).map(|select| PointOp::Delete { select })
    }

    fn take_keys(&mut self) -> Option<Keys> {
        self.0.shard_key.take()
    }

    fn take_only_if(&mut self) -> Option<OnlyIf> {
        self.0.only_if.take()
    }
}

#[derive(Deserialize, JsonSchema)]
pub(super) struct UpdateVectors {
    points: Vec<PointVectorsBody>,
    update_filter: Option<FilterBody>,
    shard_key: Option<Keys>,
    only_if: Option<OnlyIf>,
}

#[derive(Deserialize, JsonSchema)]
#[schemars(rename = "PointVectors")]
struct PointVectorsBody {
    id: Id,
    #[serde(alias = "vectors")]
    #[schemars(extend("x-aliases" = ["vectors"]))]
    vector: PointVectors,
}

impl Change for UpdateVectors {
    fn convert(self, errors: &mut ValidationErrors, at: At<'_>) -> Checked<PointOp> {
        let points_at = at.field("points");
        if self.points.is_empty() {
            return errors.invalid(points_at, "must specify points to update");
        }
        let points = checks::each(self.points, |i, point| {
            let at = points_at.item(i);
            let at = at.field("vector");
            let vectors = point.vector.convert(errors, at)?;
            checks::vectors_to_update(errors, at, &vectors)?;
            Ok(write::PointVectors { id: point.id.0, vectors })
        });
        let update_filter = filter::filter(errors, at.field("update_filter"), self.update_filter);
        Ok(PointOp::UpdateVectors { points: points?, update_filter: update_filter? })
    }

    fn take_keys(&mut self) -> Option<Keys> {
        self.shard_key.take()
    }

    fn take_only_if(&mut self) -> Option<OnlyIf> {
        self.only_if.take()
    }
}

#[derive(Deserialize, JsonSchema)]
pub(super) struct DeleteVectors {
    #[serde(alias = "vectors")]
    #[schemars(extend("x-aliases" = ["vectors"]))]
    vector: Vec<String>,
    points: Option<Vec<Id>>,
    filter: Option<FilterBody>,
    shard_key: Option<Keys>,
    only_if: Option<OnlyIf>,
}

impl Change for DeleteVectors {
    fn convert(self, errors: &mut ValidationErrors, at: At<'_>) -> Checked<PointOp> {
        if self.vector.is_empty() {
            return errors.invalid(at.field("vector"), "must specify vector names to delete");
        }
        let selection = Selection { points: self.points, filter: self.filter, ..Selection::default() };
        let select = selection.convert(errors, at)?;
        Ok(PointOp::DeleteVectors { select, names: self.vector })
    }

    fn take_keys(&mut self) -> Option<Keys> {
        self.shard_key.take()
    }

    fn take_only_if(&mut self) -> Option<OnlyIf> {
        self.only_if.take()
    }
}

/// A payload to set or to overwrite.
#[derive(Deserialize, JsonSchema)]
struct PayloadChange {
    payload: Map<String, Value>,
    key: Option<String>,
    points: Option<Vec<Id>>,
    filter: Option<FilterBody>,
    shard_key: Option<Keys>,
    only_if: Option<OnlyIf>,
}

impl PayloadChange {
    fn convert(self, errors: &mut ValidationErrors, at: At<'_>) -> Checked<(PointSelector, Payload, Option<Path>)> {
        let key = self.key.map(|key| checks::path(errors, &key)).transpose();
        let selection = Selection { points: self.points, filter: self.filter, ..Selection::default() };
        let select = selection.convert(errors, at);
        let key = key?;
        let payload = checks::payload(errors, self.payload, key.as_ref())?;
        Ok((select?, payload, key))
    }
}

#[derive(Deserialize, JsonSchema)]
#[serde(transparent)]
pub(super) struct SetPayload(PayloadChange);

impl Change for SetPayload {
    fn convert(self, errors: &mut ValidationErrors, at: At<'_>) -> Checked<PointOp> {
        let (select, payload, key) = self.0.convert(errors, at)?;
        Ok(PointOp::SetPayload { select, payload, key })
    }

    fn take_keys(&mut self) -> Option<Keys> {
        self.0.shard_key.take()
    }

    fn take_only_if(&mut self) -> Option<OnlyIf> {
        self.0.only_if.take()
    }
}

#[derive(Deserialize, JsonSchema)]
#[serde(transparent)]
pub(super) struct OverwritePayload(PayloadChange);

impl Change for OverwritePayload {
    fn convert(self, errors: &mut ValidationErrors, at: At<'_>) -> Checked<PointOp> {
        let (select, payload, key) = self.0.convert(errors, at)?;
        Ok(PointOp::OverwritePayload { select, payload, key })
    }

    fn take_keys(&mut self) -> Option<Keys> {
        self.0.shard_key.take()
    }

    fn take_only_if(&mut self) -> Option<OnlyIf> {
        self.0.only_if.take()
    }
}

#[derive(Deserialize, JsonSchema)]
pub(super) struct DeletePayload {
    keys: Vec<String>,
    points: Option<Vec<Id>>,
    filter: Option<FilterBody>,
    shard_key: Option<Keys>,
    only_if: Option<OnlyIf>,
}

impl Change for DeletePayload {
    fn convert(self, errors: &mut ValidationErrors, at: At<'_>) -> Checked<PointOp> {
        let keys = paths(errors, self.keys);
        let selection = Selection { points: self.points, filter: self.filter, ..Selection::default() };
        let select = selection.convert(errors, at);
        Ok(PointOp::DeletePayload { select: select?, keys: keys? })
    }

    fn take_keys(&mut self) -> Option<Keys> {
        self.shard_key.take()
    }

    fn take_only_if(&mut self) -> Option<OnlyIf> {
        self.only_if.take()
    }
}

#[derive(Deserialize, JsonSchema)]
#[serde(transparent)]
pub(super) struct ClearPayload(Selection);

impl Change for ClearPayload {
    fn convert(self, errors: &mut ValidationErrors, at: At<'_>) -> Checked<PointOp> {
        self.0.convert(errors, at).map(|select| PointOp::ClearPayload { select })
    }

    fn take_keys(&mut self) -> Option<Keys> {
        self.0.shard_key.take()
    }

    fn take_only_if(&mut self) -> Option<OnlyIf> {
        self.0.only_if.take()
    }
}

#[cfg(test)]
#[path = "points_tests.rs"]
mod tests;
