//! Backups, and what is restored of them (docs/backups.md).

use std::collections::BTreeMap;

use quiver_service::{
    ArchivedCluster, ArchivedCollection, Backup, BackupSchedule, BackupScheduleDiff, BackupTask, BegunTask, Existing,
    Gap, Restore, RestoredKeys,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::call::{BodyCall, Call};
use super::envelope::{Answer, Envelope, accepted_as, answer, success};
use super::reads::from_body;
use super::shapes::{Key, KeyOut};
use super::unknown_fields::UnknownField;
use crate::checks::{self, At};
use crate::status::ApiError;
use crate::times::with_zone;

/// The archive of a cluster. Only the server's own archive has a schedule and the current collections.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "BackupArchive")]
pub(super) struct ArchiveOut {
    cluster: String,
    backups: Vec<BackupOut>,
    #[serde(skip_serializing_if = "Option::is_none")]
    schedule: Option<Schedule>,
    #[serde(skip_serializing_if = "Option::is_none")]
    collections: Option<Vec<ReachOut>>,
    /// Present if there may be more gaps, because the node has not finished checking the history of former shards.
    #[serde(skip_serializing_if = "Option::is_none")]
    gaps_incomplete: Option<bool>,
}

/// The hours between backups (0 disables them), the number of backups to keep, and the number of days covered by
/// point-in-time restore. Fields omitted from a request stay unchanged.
#[derive(Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "BackupSchedule")]
pub(super) struct Schedule {
    every_hours: Option<u32>,
    #[schemars(range(min = 1))]
    keep: Option<u32>,
    #[schemars(range(min = 1))]
    history_days: Option<u32>,
}

/// A backup, identified by its time, with the number of points in each collection. `missing` lists the collections that
/// could not be backed up, and why.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "BackupDescription")]
pub(super) struct BackupOut {
    time: String,
    collections: BTreeMap<String, u64>,
    missing: BTreeMap<String, String>,
}

/// The points in time that a collection can be restored to: any since this time, except in the gaps.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "BackupReach")]
struct ReachOut {
    name: String,
    since: String,
    gaps: Vec<GapOut>,
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "BackupGap")]
struct GapOut {
    from: String,
    to: String,
}

/// The current or most recent backup task of a node. `id` is the `task` in the response to the request that started it.
/// `total` is 0 until it is known. `put_back` is the number of points written by a restore with `missing`.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "BackupTask")]
pub(super) struct TaskOut {
    id: String,
    what: &'static str,
    done: u64,
    total: u64,
    is_over: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    put_back: Option<u64>,
    /// The shard keys that a restore with `missing` has skipped, because they have been deleted.
    #[serde(skip_serializing_if = "Option::is_none")]
    skipped_shard_keys: Option<Vec<KeyOut>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
}

impl From<ArchivedCluster> for ArchiveOut {
    fn from(archived: ArchivedCluster) -> ArchiveOut {
        let schedule = archived.own.as_ref().map(|own| Schedule::from(own.schedule));
        ArchiveOut {
            cluster: archived.name,
            backups: archived.backups.into_iter().map(BackupOut::from).collect(),
            schedule,
            gaps_incomplete: None,
            collections: archived.own.map(|own| own.collections.into_iter().map(ReachOut::from).collect()),
        }
    }
}

impl From<BackupSchedule> for Schedule {
    fn from(schedule: BackupSchedule) -> Schedule {
        let BackupSchedule { every_hours, keep, history_days } = schedule;
        Schedule { every_hours: Some(every_hours), keep: Some(keep), history_days: Some(history_days) }
    }
}

impl From<Backup> for BackupOut {
    fn from(backup: Backup) -> BackupOut {
        BackupOut { time: shown(backup.at), collections: backup.collections, missing: backup.missing }
    }
}

impl From<ArchivedCollection> for ReachOut {
    fn from(collection: ArchivedCollection) -> ReachOut {
        let gap = |gap: Gap| GapOut { from: shown(gap.from), to: shown(gap.to) };
        let gaps = collection.gaps.into_iter().map(gap).collect();
        ReachOut { name: collection.name, since: shown(collection.since), gaps }
    }
}

impl From<BackupTask> for TaskOut {
    fn from(task: BackupTask) -> TaskOut {
        let BackupTask { id, what, done, total, put_back, skipped_keys: skipped, outcome } = task;
        let is_over = outcome.is_some();
        let error = outcome.and_then(Result::err).map(|error| ApiError::from(error).text);
        let skipped_shard_keys = (!skipped.is_empty()).then(|| skipped.into_iter().map(KeyOut).collect());
        TaskOut { id: id.to_string(), what, done, total, is_over, put_back, skipped_shard_keys, error }
    }
}

fn shown(at: quiver_model::datetime::Timestamp) -> String {
    with_zone(at).unwrap_or_default()
}

pub(super) async fn list(call: Call<()>) -> Envelope<Vec<ArchiveOut>> {
    let clusters = call.service.archived_clusters().await?;
    let described = |cluster: ArchivedCluster| {
        let is_incomplete = cluster.own.is_some() && call.service.has_unchecked_history();
        ArchiveOut { gaps_incomplete: is_incomplete.then_some(true), ..cluster.into() }
    };
    answer(call.started, clusters.into_iter().map(described).collect())
}

pub(super) async fn task(call: Call<()>) -> Envelope<Option<TaskOut>> {
    answer(call.started, call.service.backup_task()?.map(TaskOut::from))
}

pub(super) async fn schedule(BodyCall { call, body }: BodyCall<(), Schedule>) -> Envelope<Schedule> {
    let Schedule { every_hours, keep, history_days } = body;
    let diff = from_body(|errors| {
        let mut at_least_one = |name, number: Option<u32>| {
            number.map(|number| checks::at_least(errors, At::Root.field(name), number, 1)).transpose()
        };
        let (keep, history_days) = (at_least_one("keep", keep)?, at_least_one("history_days", history_days)?);
        Ok(BackupScheduleDiff { every_hours, keep, history_days })
    })?;
    answer(call.started, call.service.set_backup_schedule(diff).await?.into())
}

/// Answers with the result of `task`, as `shown`; with `wait=false` at once, with its id. It goes on when the client disconnects.
async fn finished<T, O: Serialize>(call: &Call<()>, task: BegunTask<T>, shown: fn(T) -> O) -> Answer {
    if !call.params.wait_for_snapshot() {
        return accepted_as(call.started, Some(task.id));
    }
    match task.outcome.await {
        Ok(outcome) => success(call.started, &shown(outcome?)),
        Err(error) => Err(ApiError::internal(error)),
    }
}

pub(super) async fn create(call: Call<()>) -> Answer {
    finished(&call, call.service.create_backup()?, BackupOut::from).await
}

/// The backup to verify: the one with the given time, or by default the newest.
#[derive(Deserialize, JsonSchema)]
#[schemars(rename = "BackupVerify")]
pub(super) struct Verify {
    time: Option<String>,
    cluster: Option<String>,
}

pub(super) async fn verify(BodyCall { call, body }: BodyCall<(), Verify>) -> Answer {
    let at = from_body(|errors| body.time.map(|time| checks::datetime(errors, &time)).transpose())?;
    finished(&call, call.service.verify_backup(body.cluster, at)?, BackupOut::from).await
}

/// Restores the collection as it was at `to` (by default, as it is now), under `name` or its own name. `replace`
/// replaces the collection that has this name. `missing` only adds the points that are missing from that collection.
#[derive(Deserialize, JsonSchema)]
#[schemars(rename = "BackupRestore")]
pub(super) struct RestoreBody {
    // The CLI uses the alias with shard keys. An earlier server then rejects the request, instead of restoring all keys.
    #[serde(alias = "shard_keys_of")]
    #[schemars(extend("x-aliases" = ["shard_keys_of"]))]
    collection: String,
    to: Option<String>,
    name: Option<String>,
    #[serde(default)]
    replace: bool,
    #[serde(default)]
    missing: bool,
    /// Whether the collection begins cold, with the archived indexes. A collection that had cold shards always does.
    #[serde(default)]
    fork: bool,
    /// Restores only these shard keys. An existing collection keeps its other keys, also with `replace`.
    // If the singular were ignored as unknown, all keys would be restored.
    #[serde(alias = "shard_key")]
    #[schemars(extend("x-aliases" = ["shard_key"]))]
    shard_keys: Option<Vec<Key>>,
    /// Like `shard_keys`, but selects all other keys that the collection had.
    #[serde(alias = "except_shard_key")]
    #[schemars(extend("x-aliases" = ["except_shard_key"]))]
    except_shard_keys: Option<Vec<Key>>,
    cluster: Option<String>,
}

/// Fails if an ignored field was evidently meant to choose what is restored, or where to.
fn check_not_mistaken(ignored: &[UnknownField]) -> Result<(), ApiError> {
    for field in ignored {
        // The command line has `--as`, and the other routes of backups have `time`.
        let meant = match field.path.as_str() {
            "as" => Some("name"),
            "time" => Some("to"),
            _ => field.meant.as_deref(),
        };
        if let Some(meant) = meant {
            let field = UnknownField { meant: Some(meant.to_owned()), ..field.clone() };
            return Err(ApiError::malformed(format_args!("Format error: {field}")));
        }
    }
    Ok(())
}

pub(super) async fn restore(BodyCall { call, body }: BodyCall<(), RestoreBody>) -> Answer {
    // A warning would come after the existing collection has been changed.
    if body.replace || body.missing {
        check_not_mistaken(&call.ignored)?;
    }
    let is_fork = body.fork;
    let set = |keys: Vec<Key>| keys.into_iter().map(|key| key.0).collect();
    let keys = from_body(|errors| match (body.shard_keys, body.except_shard_keys) {
        (Some(_), Some(_)) => errors.invalid(At::Root.field("except_shard_keys"), "must be omitted with `shard_keys`"),
        (Some(keys), None) if keys.is_empty() => errors.invalid(At::Root.field("shard_keys"), "must not be empty"),
        (Some(keys), None) => Ok(Some(RestoredKeys::Only(set(keys)))),
        (None, except) => Ok(except.map(set).map(RestoredKeys::Except)),
    })?;
    let restore = from_body(|errors| {
        if body.fork && body.missing {
            return errors.invalid(At::Root.field("missing"), "must be false with `fork`");
        }
        Ok(Restore {
            to: body.to.map(|time| checks::datetime(errors, &time)).transpose()?,
            name: body.name.map(|name| checks::name(errors, At::Root.field("name"), &name)).transpose()?,
            collection: body.collection,
            existing: match (body.replace, body.missing) {
                (false, false) => Existing::Kept,
                (true, false) => Existing::Replaced,
                (false, true) => Existing::Completed,
                (true, true) => errors.invalid(At::Root.field("missing"), "must be false with `replace`")?,
            },
            cluster: body.cluster,
        })
    })?;
    let task = match keys {
        Some(keys) => call.service.restore_keys(restore, keys, is_fork),
        None if is_fork => call.service.fork_backup(restore),
        None => call.service.restore(restore),
    };
    finished(&call, task?, |()| true).await
}
