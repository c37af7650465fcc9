//! Points by id with their versions, for conditional writes. The versions are read first: so a version is never newer than the payload
//! and the vectors that come with it, and a write that rests on these fails if they were changed meanwhile.

use std::collections::HashMap;
use std::sync::Arc;

use quiver_control::ReadKind;
use quiver_core::index::Stop;
use quiver_model::{PointId, PointVersion, Record};
use quiver_shard::{ReadError, Shard};
use serde::{Deserialize, Serialize};

use crate::explain::Outline;
use crate::fan_out::{FanOutRead, Fetch, FetchOf, FetchedPoints, MergeContext, Merged, ShardRead};
use crate::read::RecordsRead;
use crate::{Error, Tenant};

/// The versions of those of these points that a shard has.
#[derive(Serialize, Deserialize)]
pub struct PointVersions(Vec<PointId>);

impl ShardRead for PointVersions {
    const WHAT: &'static str = "retrieving points";
    const KIND: ReadKind = ReadKind::PointVersions;
    type Part = Vec<(PointId, PointVersion)>;

    fn part(&self, shard: &Shard, _stop: &Stop) -> Result<Self::Part, ReadError> {
        // A point without a version is not fetched, so it would seem not to exist.
        shard.check_not_lost(&self.0)?;
        Ok(shard.versions_of(&self.0))
    }
}

/// Records with their versions.
pub(crate) struct WithVersions(pub(crate) RecordsRead);

impl FanOutRead for WithVersions {
    const WHAT: &'static str = "retrieving points";
    type PerShard = PointVersions;
    /// By the position of the shard and the id.
    type Merged = HashMap<(usize, PointId), PointVersion>;
    type Output = Vec<Record>;

    fn outline(&self) -> Outline {
        Outline::of_filter(None, Some(self.0.ids.len()))
    }

    /// Nothing is shown of points that are not fetched.
    fn of_tenant(self, _tenant: &Tenant) -> Result<Self, Error> {
        Ok(self)
    }

    fn per_shard(read: &Arc<Self>, count: usize) -> Vec<Arc<PointVersions>> {
        let asked = Arc::new(PointVersions(read.0.ids.clone()));
        vec![asked; count]
    }

    fn merge(
        &self,
        parts: Vec<Vec<(PointId, PointVersion)>>,
        _context: &MergeContext,
    ) -> Result<Merged<Self::Merged>, Error> {
        let parts = parts.into_iter().enumerate();
        let versions: Self::Merged =
            parts.flat_map(|(place, part)| part.into_iter().map(move |(id, version)| ((place, id), version))).collect();
        let (with_payload, with_vectors) = (self.0.with_payload.clone(), self.0.with_vectors.clone());
        let of = FetchOf::Hits(versions.keys().cloned().collect());
        Ok(Merged { fetch: Some(Fetch { of, filter: None, with_payload, with_vectors }), ..Merged::new(versions) })
    }

    fn finish(&self, versions: Self::Merged, mut found: FetchedPoints, _stop: &Stop) -> Result<Vec<Record>, ReadError> {
        let records = found.take_all(&self.0.ids).into_iter().map(|(place, record)| {
            let version = versions.get(&(place, record.id.clone())).map(|version| found.shown_version(place, *version));
            Record { version, ..record }
        });
        Ok(records.collect())
    }
}
