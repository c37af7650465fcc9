//! Creates and deletes field indexes.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::try_join_all;
use quiver_cluster::MetaCommand;
use quiver_control::{ReadKind, RunningShard};
use quiver_core::index::Stop;
use quiver_engine::fan_out::ShardRead;
use quiver_engine::read::ANY_REPLICA;
use quiver_engine::remote::EncodedReads;
use quiver_engine::route::CollectionRoute;
use quiver_engine::write::TIMED_OUT;
use quiver_engine::{ReadOptions, WriteAck, WriteOptions, WriteStatus};
use quiver_model::Path;
use quiver_model::field_index::{FieldIndexKind, FieldIndexSchema, TextParams};
use quiver_shard::{ReadError, Shard};
use serde::{Deserialize, Serialize};

use crate::index_work::acknowledge;
use crate::{Admin, EngineError, Error};

/// How often replicas on other nodes are asked, and how long one may take to answer.
const REMOTE_WAIT_STEP: Duration = Duration::from_millis(100);
const REMOTE_ANSWER_MAX: Duration = Duration::from_secs(2);

impl Admin {
    /// Creates an index of the field, or rebuilds it if its parameters changed. It is used once every shard has built it; with
    /// `wait` this returns then.
    ///
    /// Cancel safe: the index is built all the same.
    pub async fn create_field_index(
        &self,
        collection: &str,
        path: Path,
        schema: FieldIndexSchema,
        options: WriteOptions,
    ) -> Result<WriteAck, Error> {
        let _call = self.control.begin_request()?;
        let kind = schema.kind.clone();
        let (mut replaced, mut was_abandoned) = (None, false);
        let changed = self.change_schema(collection, options, |route, name| {
            self.engine.admit_field_index(route, &path)?;
            let known = route.collection.config.field_indexes.get(&path);
            replaced = known.map(|known| known.kind.name()).filter(|known| *known != schema.kind.name());
            was_abandoned = known == Some(&schema) && has_abandoned(route, &path);
            // Many callers make their indexes at each start, and one that is there needs nothing.
            if known.is_none_or(|known| known.kind != schema.kind) && self.engine.memory().is_short() {
                return Err(EngineError::OutOfMemory.into());
            }
            Ok(MetaCommand::CreateFieldIndex { name, path: path.clone(), schema })
        });
        let Some((route, operation_id)) = changed.await? else { return Ok(TIMED_OUT) };
        if let Some(replaced) = replaced {
            self.engine.warn(format!(
                "the {} index of `{path}` replaces one of type {replaced}: a field has one index",
                kind.name()
            ));
        }
        if let FieldIndexKind::Text(TextParams { min_token_len: Some(min), max_token_len: Some(max), .. }) = &kind
            && min > max
        {
            self.engine
                .warn(format!("the index of `{path}` matches no words: `min_token_len` is above `max_token_len`"));
        }
        let building = async {
            for shard in route.local() {
                self.wait_for_field(&route, shard, &path, &kind).await?;
            }
            if has_abandoned(&route, &path) {
                if !was_abandoned {
                    return Err(self.withdraw_field_index(&route, &path).await);
                }
                self.engine.warn(format!("the index of `{path}` exists, but a shard has abandoned it as too large"));
            }
            self.wait_for_remote_fields(&route, &path, &kind).await?;
            // The index is there, even if nothing can be said of it now.
            let _ = self.warn_of_empty_index(&route, &path, &kind).await;
            Ok(())
        };
        acknowledge(operation_id, "building a field index", building, options).await
    }

    /// Gives the field the index that it had in `before`, or none, as a new one is too large for a shard. Returns the error for the
    /// caller.
    async fn withdraw_field_index(&self, before: &CollectionRoute, path: &Path) -> Error {
        let (name, known) = (before.collection.name.clone(), before.collection.config.field_indexes.get(path));
        let command = match known.cloned() {
            Some(schema) => MetaCommand::CreateFieldIndex { name, path: path.clone(), schema },
            None => MetaCommand::DeleteFieldIndex { name, path: path.clone() },
        };
        let options = WriteOptions { wait: true, deadline: None };
        let withdrawn = self.change_schema(&before.collection.name, options, |_, _| Ok(command)).await;
        let why = format!(
            "no index of the field `{path}` was created: it would exceed the size limit of a shard, or the memory. Use more shards or more memory"
        );
        withdrawn.err().unwrap_or(EngineError::ShardFull { why }.into())
    }

    /// Warns if the collection has points, and none of them has a value for its new index.
    async fn warn_of_empty_index(
        &self,
        route: &CollectionRoute,
        path: &Path,
        kind: &FieldIndexKind,
    ) -> Result<(), Error> {
        let report = self.collection_report(&route.collection.name).await?;
        let is_empty = report.fields.get(path).is_some_and(|index| index.point_count == 0);
        // Cold shards build the index only when they wake.
        if report.point_count == 0 || !is_empty || route.cold.is_some() {
            return Ok(());
        }
        let some = route.local().next().map(|running| running.shard().field_names()).transpose()?.unwrap_or_default();
        let names: Vec<String> = some.into_iter().map(|name| format!("`{name}`")).collect();
        let known = if names.is_empty() { String::new() } else { format!("; they have {}", names.join(", ")) };
        self.engine
            .warn(format!("no point has a value at `{path}` that an index of type {} accepts{known}", kind.name()));
        Ok(())
    }

    /// Removes the field's index, if there is one.
    pub async fn delete_field_index(
        &self,
        collection: &str,
        path: Path,
        options: WriteOptions,
    ) -> Result<WriteAck, Error> {
        let _call = self.control.begin_request()?;
        let changed =
            self.change_schema(collection, options, |_, name| Ok(MetaCommand::DeleteFieldIndex { name, path }));
        let Some((_, operation_id)) = changed.await? else { return Ok(TIMED_OUT) };
        let status = if options.wait { WriteStatus::Completed } else { WriteStatus::Acknowledged };
        Ok(WriteAck { operation_id, status })
    }

    /// Waits until the shard has built the index, or the index is no longer configured.
    async fn wait_for_field(
        &self,
        route: &CollectionRoute,
        shard: &RunningShard,
        path: &Path,
        kind: &FieldIndexKind,
    ) -> Result<(), Error> {
        self.control
            .wait_for_index_work(shard, || {
                // A replaced shard: the new ones build the index, too.
                let is_built = is_settled(&shard.shard(), path, kind) || shard.check_not_removed().is_err();
                Ok(is_built || !self.is_field_wanted(route, path, kind)?)
            })
            .await
    }

    /// As `Admin::wait_for_field`, for all replicas on other nodes.
    pub async fn wait_for_remote_fields(
        &self,
        route: &CollectionRoute,
        path: &Path,
        kind: &FieldIndexKind,
    ) -> Result<(), Error> {
        let asked = &EncodedReads::new(&[Arc::new(FieldBuilt { path: path.clone(), kind: kind.clone() })]);
        let replicas = route
            .shards
            .iter()
            .flat_map(|shard_route| self.control.remote_replicas(&route.collection, shard_route.id()));
        let waits = replicas.map(|replica| async move {
            loop {
                let options = ReadOptions { deadline: Some(Instant::now() + REMOTE_ANSWER_MAX), ..ANY_REPLICA };
                let answer = self.engine.read_remote(&replica, asked, options).await;
                // A replica that does not answer builds the index once it is back.
                let is_building = answer.is_ok_and(|(_, built)| built.iter().any(|(is_built, _)| !is_built));
                if !is_building || !self.is_field_wanted(route, path, kind)? {
                    return Ok(());
                }
                tokio::time::sleep(REMOTE_WAIT_STEP).await;
            }
        });
        try_join_all(waits).await.map(|_| ())
    }

    /// Whether the index is still configured.
    fn is_field_wanted(&self, route: &CollectionRoute, path: &Path, kind: &FieldIndexKind) -> Result<bool, Error> {
        let deleted = || EngineError::CollectionNotFound { name: route.collection.name.clone() };
        let collection = self.control.collection_created_at(route.collection.created_index).ok_or_else(deleted)?;
        self.control.check_serving()?;
        Ok(collection.config.field_indexes.get(path).is_some_and(|schema| schema.kind == *kind))
    }
}

fn has_abandoned(route: &CollectionRoute, path: &Path) -> bool {
    route.local().any(|shard| shard.shard().has_abandoned(path))
}

/// Whether a shard has built an index, or has abandoned it as too large.
fn is_settled(shard: &Shard, path: &Path, kind: &FieldIndexKind) -> bool {
    shard.has_field_index(path, kind) || shard.has_abandoned(path)
}

/// Asks whether a shard has built an index.
#[derive(Serialize, Deserialize)]
pub struct FieldBuilt {
    path: Path,
    kind: FieldIndexKind,
}

impl ShardRead for FieldBuilt {
    const WHAT: &'static str = "building a field index";
    const KIND: ReadKind = ReadKind::FieldBuilt;
    type Part = bool;

    fn part(&self, shard: &Shard, _stop: &Stop) -> Result<bool, ReadError> {
        Ok(is_settled(shard, &self.path, &self.kind))
    }
}
