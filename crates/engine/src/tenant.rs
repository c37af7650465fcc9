//! Tenants: callers that see and change only those points of a collection that have certain values in their payloads.
//!
//! - Reads are restricted where they are sent to the shards (`fan_out`), and so are the points fetched for them.
//! - Writes are restricted where they are split by shard (`write::plan_write`). The restriction is in the log entry, so
//!   it is decided on the points as they are when the entry is applied.
//! - A point that also has other values in those fields is shared with other tenants. Writes that could take it from them skip it in
//!   the same way, and `write::admit` refuses them.
//!
//! Other nodes get reads and writes that are restricted already, and need not know who the caller is.

use std::sync::Arc;

use quiver_model::collection::StrictModeConfig;
use quiver_model::filter::{FieldCondition, Match, Predicate, Range};
use quiver_model::payload::ResultPayload;
use quiver_model::write::UpsertMode;
use quiver_model::{Condition, Filter, Path, Payload, PayloadSelector, PointOp, Record};
use quiver_payload::filter::CompiledFilter;
use quiver_storage::{DAMAGED_POINTS_ADVICE, StorageError, count_damage};
use serde_json::{Map, Value};

use crate::fan_out::with_keys;
use crate::{Error, Forbidden};

/// What all points of a tenant have in their payloads.
#[derive(Clone, Debug, PartialEq)]
pub struct Tenant {
    /// At least one.
    fields: Arc<[(Path, Value)]>,
    /// Its clause is `must` alone: merged with any other filter, it still holds.
    filter: Filter,
    /// On sizes and rates, of its own points and calls.
    limits: StrictModeConfig,
}

/// Passes points that have all of these values; `None`: one is neither a string, a boolean nor a 64-bit integer.
pub(crate) fn having(fields: &[(Path, Value)]) -> Option<Filter> {
    let condition = |(key, value): &(Path, Value)| {
        let operand = match value {
            Value::String(text) => Match::Keyword(text.clone()),
            Value::Bool(value) => Match::Bool(*value),
            Value::Number(number) => Match::Integer(number.as_i64()?),
            _ => return None,
        };
        Some(Condition::Field(FieldCondition { key: key.clone(), predicates: vec![Predicate::Match(operand)] }))
    };
    Some(Filter { must: fields.iter().map(condition).collect::<Option<_>>()?, ..Filter::default() })
}

fn corrupted() -> StorageError {
    count_damage(1);
    let what = "a payload cannot be parsed".to_owned();
    StorageError::Damaged { path: "kvdb".into(), what, advice: DAMAGED_POINTS_ADVICE }
}

impl Tenant {
    /// Returns the payload values that identify the tenant.
    pub(crate) fn values(&self) -> impl Iterator<Item = &Value> {
        self.fields.iter().map(|(_, value)| value)
    }

    /// `None`: there are no fields, or a value is neither a string, a boolean nor a 64-bit integer.
    pub fn new(fields: Vec<(Path, Value)>) -> Option<Tenant> {
        let filter = having(&fields)?;
        (!fields.is_empty()).then(|| Tenant { fields: fields.into(), filter, limits: StrictModeConfig::default() })
    }

    /// With limits that hold beside those of the collection. Those on sizes and rates have an effect.
    pub fn with_limits(self, limits: StrictModeConfig) -> Tenant {
        Tenant { limits, ..self }
    }

    /// What all of its points have. Tells tenants apart.
    pub(crate) fn fields(&self) -> &Arc<[(Path, Value)]> {
        &self.fields
    }

    /// See [`Tenant::with_limits`].
    pub(crate) fn limits(&self) -> &StrictModeConfig {
        &self.limits
    }

    /// Passes the tenant's points.
    pub(crate) fn filter(&self) -> &Filter {
        &self.filter
    }

    /// `filter`, for the tenant's points only.
    pub(crate) fn within(&self, filter: Option<Filter>) -> Filter {
        filter.unwrap_or_default().merged(self.filter.clone())
    }

    /// Returns what must be read of a payload to tell whose it is, and to select what is `wanted`.
    pub(crate) fn widened(&self, wanted: &PayloadSelector) -> PayloadSelector {
        with_keys(wanted, self.fields.iter().map(|(path, _)| path))
    }

    /// Returns the wanted parts of those records that are the tenant's. They must have been read with a [wider](Tenant::widened) selector.
    pub(crate) fn shown(&self, records: Vec<Record>, wanted: &PayloadSelector) -> Result<Vec<Record>, Error> {
        let (filter, mut shown) = (CompiledFilter::new(&self.filter), Vec::with_capacity(records.len()));
        for mut record in records {
            let Some(whole) = record.payload.take() else { continue };
            let part;
            let payload = match &whole {
                ResultPayload::Parsed(_) => &whole,
                ResultPayload::Text(json) => {
                    part = ResultPayload::for_keys(json.as_bytes(), filter.payload_keys()).ok_or_else(corrupted)?;
                    &part
                }
            };
            if filter.matches_stored(&record.id, payload, &|_| false) {
                record.payload = match wanted {
                    PayloadSelector::All => Some(whole),
                    part => part.select(whole.into_parsed()).map(ResultPayload::Parsed),
                };
                shown.push(record);
            }
        }
        Ok(shown)
    }

    /// The change, for the tenant's points only. Fails if they, or new ones, could then be another tenant's.
    pub(crate) fn restricted(&self, op: PointOp) -> Result<PointOp, Error> {
        if !self.keeps(&op) {
            return Err(Error::Forbidden(Forbidden::GivenAway));
        }
        let must_not = self.takes_points(&op).then(|| self.shared()).into_iter().collect();
        Ok(op.within(&Filter { must_not, ..self.filter.clone() }))
    }

    /// Returns a condition that holds for those of the tenant's points that also belong to another tenant.
    pub(crate) fn shared(&self) -> Condition {
        let has_other = |(key, value): &(Path, Value)| {
            let predicates = match value {
                Value::String(text) => vec![Predicate::Match(Match::ExceptKeyword(vec![text.clone()]))],
                // There is no `except` for booleans, so these match the other boolean, all strings and all numbers.
                Value::Bool(value) => vec![
                    Predicate::Match(Match::Bool(!value)),
                    Predicate::Match(Match::Prefix(String::new())),
                    Predicate::Range(Range { lt: None, lte: None, gt: None, gte: None }),
                ],
                number => vec![Predicate::Match(Match::ExceptInteger(number.as_i64().into_iter().collect()))],
            };
            Condition::Field(FieldCondition { key: key.clone(), predicates })
        };
        Condition::Filter(Box::new(Filter { should: self.fields.iter().map(has_other).collect(), ..Filter::default() }))
    }

    /// Returns whether a change could replace a tenant field. A deletion does not count, because each owner of a point may delete it.
    pub(crate) fn takes_points(&self, op: &PointOp) -> bool {
        let mut protected = self.fields.iter().map(|(path, _)| path);
        match op {
            PointOp::Delete { .. } | PointOp::UpdateVectors { .. } | PointOp::DeleteVectors { .. } => false,
            PointOp::Upsert { mode, .. } => *mode != UpsertMode::InsertOnly,
            PointOp::ClearPayload { .. } | PointOp::OverwritePayload { key: None, .. } => true,
            PointOp::SetPayload { payload, key: None, .. } => protected.any(|path| payload.0.contains_key(&path.first)),
            PointOp::SetPayload { key: Some(key), .. } | PointOp::OverwritePayload { key: Some(key), .. } => {
                protected.any(|path| path.first == key.first)
            }
            PointOp::DeletePayload { keys, .. } => protected.any(|path| keys.iter().any(|key| path.first == key.first)),
        }
    }

    /// Whether all points that the change leaves have the tenant's values.
    fn keeps(&self, op: &PointOp) -> bool {
        let is_apart = |path: &Path| self.fields.iter().all(|(field, _)| field.first != path.first);
        match op {
            PointOp::Delete { .. } | PointOp::UpdateVectors { .. } | PointOp::DeleteVectors { .. } => true,
            PointOp::Upsert { points, .. } => points.iter().all(|point| self.owns(&point.payload)),
            PointOp::OverwritePayload { payload, key: None, .. } => self.owns(payload),
            PointOp::SetPayload { payload, key: None, .. } => {
                // Members that are not given stay, the others are replaced.
                let given = |(path, _): &&(Path, Value)| payload.0.contains_key(&path.first);
                self.fields.iter().filter(given).all(|(path, value)| has_only(&payload.0, path, value))
            }
            PointOp::SetPayload { key: Some(key), .. } | PointOp::OverwritePayload { key: Some(key), .. } => {
                is_apart(key)
            }
            PointOp::DeletePayload { keys, .. } => keys.iter().all(is_apart),
            PointOp::ClearPayload { .. } => false,
        }
    }

    fn owns(&self, payload: &Payload) -> bool {
        self.fields.iter().all(|(path, value)| has_only(&payload.0, path, value))
    }
}

/// Whether the path leads to this value, and to no other: a point with two values is in reach of two tenants.
fn has_only(payload: &Map<String, Value>, path: &Path, value: &Value) -> bool {
    let mut is_there = false;
    let has_other = path.any(payload, &mut |found| match found {
        Value::Array(elements) => {
            is_there |= !elements.is_empty();
            elements.iter().any(|element| element != value)
        }
        found => {
            is_there = true;
            found != value
        }
    });
    is_there && !has_other
}

#[cfg(test)]
#[path = "tenant_tests.rs"]
mod tests;
