//! Keeps requests that will be refused from waking cold shards.
//!
//! The first attempt of a client's request wakes nothing. If it needs a cold shard, it gets a route without shards, and so becomes
//! a *dry run*: it passes the usual checks and pays its rate limits, but its result is discarded. Only the second attempt wakes the
//! shards. A request whose shards are all active runs once.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use quiver_cluster::{Collection, PartKey};
use quiver_model::{Path, SparseVector, Vector};

use crate::route::CollectionRoute;
use crate::{Error, RequestContext, Tenant};

impl RequestContext {
    /// Returns the context for an attempt that must not wake shards.
    pub(crate) fn without_waking(self) -> RequestContext {
        RequestContext { dry_run: Some(Arc::default()), ..self }
    }

    /// Returns whether this attempt has left out cold shards, in any collection.
    pub(crate) fn is_dry_run(&self) -> bool {
        self.dry_run.as_ref().is_some_and(|is_dry| is_dry.load(Ordering::Relaxed))
    }

    /// Turns this attempt into a dry run, and returns its route. It returns `None` if the attempt may wake the `cold` parts.
    pub(crate) fn begin_dry_run(
        &self,
        collection: &Collection,
        cold: &[PartKey],
        tenant: Option<Arc<Tenant>>,
    ) -> Option<CollectionRoute> {
        self.dry_run.as_ref()?.store(true, Ordering::Relaxed);
        // A collection lists only its active keys, and the cold ones must not be reported as missing.
        let mut collection = collection.clone();
        collection.shard_keys.extend(cold.iter().flatten().map(|key| (key.clone(), Vec::new())));
        Some(CollectionRoute {
            collection: Arc::new(collection),
            several: None,
            shards: Vec::new().into(),
            cold: None,
            tenant,
            has_data_format_2: true,
            context: self.clone(),
        })
    }
}

impl CollectionRoute {
    /// Returns what a dry run uses instead of a vector that would have to be read or computed.
    pub(crate) fn placeholder(&self, name: &str) -> Result<Vector, Error> {
        self.check_vector(name)?;
        Ok(match self.collections().iter().find_map(|one| one.config.vectors.by_name.get(name)) {
            Some(params) => Vector::Dense(vec![1.0; params.dim as usize]),
            None => Vector::Sparse(SparseVector::new(vec![(0, 1.0)]).unwrap_or_default()),
        })
    }

    /// Fails a dry run that needs a payload index on a field without one. In other attempts, the shards report this.
    pub(crate) fn check_indexed(&self, key: &Path, missing: fn(Path) -> Error) -> Result<(), Error> {
        let is_indexed = |one: &Arc<Collection>| one.config.field_indexes.contains_key(key);
        match self.context.is_dry_run() && !self.collections().iter().any(is_indexed) {
            true => Err(missing(key.clone())),
            false => Ok(()),
        }
    }
}

/// Returns whether a read should wake its shards after a dry run with this result. A placeholder finds arbitrary points in active
/// shards, so errors that those points cause do not count.
pub(crate) fn has_passed<T>(result: &Result<T, Error>) -> bool {
    matches!(result, Ok(_) | Err(Error::Formula(_) | Error::AnswerTooLarge { .. }))
}
