//! The released methods `Shard::get` and `Shard::get_found`, whose record type can hold only a parsed payload.

use std::sync::Arc;

use quiver_core::index::Stop;
use quiver_model::collection::ShardKey;
use quiver_model::payload::{PayloadForm, ResultPayload};
use quiver_model::point::{payload_bytes, vectors_bytes};
use quiver_model::query::OrderValue;
use quiver_model::{NamedVectors, Payload, PayloadSelector, PointId, PointVersion, VectorSelector};
use quiver_storage::StorageError;
use serde::{Deserialize, Serialize};

use super::{FoundBy, Reader};
use crate::ReadError;

/// A [`quiver_model::Record`] with a parsed payload.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Record {
    pub id: PointId,
    pub payload: Option<Payload>,
    pub vectors: Option<NamedVectors>,
    pub order_value: Option<OrderValue>,
    pub shard_key: Option<ShardKey>,
    #[serde(skip)]
    pub version: Option<PointVersion>,
    #[serde(skip)]
    pub collection: Option<Arc<str>>,
}

impl Record {
    /// Estimates the memory of its payload, its vectors and the text of its ID.
    pub fn memory_bytes(&self) -> usize {
        self.id.as_text().map_or(0, str::len)
            + self.payload.as_ref().map_or(0, payload_bytes)
            + self.vectors.as_ref().map_or(0, vectors_bytes)
    }
}

impl From<quiver_model::Record> for Record {
    fn from(record: quiver_model::Record) -> Record {
        let quiver_model::Record { id, payload, vectors, order_value, shard_key, version, collection, .. } = record;
        let payload = payload.map(ResultPayload::into_parsed);
        Record { id, payload, vectors, order_value, shard_key, version, collection }
    }
}

impl Reader {
    pub(crate) fn get(
        &self,
        ids: &[PointId],
        with_payload: &PayloadSelector,
        with_vectors: &VectorSelector,
    ) -> Result<Vec<Record>, StorageError> {
        let records = self.get_some(ids, None, || None, (with_payload, PayloadForm::Parsed, with_vectors));
        let records = records.map_err(|error| match error {
            ReadError::Storage(error) => error,
            other => StorageError::Failed { path: "kvdb".into(), what: other.to_string() },
        })?;
        Ok(records.into_iter().map(Record::from).collect())
    }

    pub(crate) fn get_found(
        &self,
        ids: &[PointId],
        found: Option<FoundBy<'_>>,
        (with_payload, with_vectors): (&PayloadSelector, &VectorSelector),
        stop: &Stop,
        show: &mut dyn FnMut(Vec<Record>) -> bool,
    ) -> Result<(), ReadError> {
        let wanted = (with_payload, PayloadForm::Parsed, with_vectors);
        self.fetch(ids, found, wanted, stop, &mut |some| show(some.into_iter().map(Record::from).collect()))
    }
}
