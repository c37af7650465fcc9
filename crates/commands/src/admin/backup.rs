//! `quiver backup`.

use std::io::Write;

use serde_json::{Value, json};

use super::cluster_calls::{Archive, Backup, Reach, Schedule};
use super::cold::parsed_keys;
use super::watch;
use crate::Failure;
use crate::client::{Client, Connection};

/// `quiver backup`.
#[derive(Debug, clap::Args)]
pub struct BackupFlags {
    #[command(flatten)]
    connection: Connection,
    #[command(subcommand)]
    command: BackupCommand,
}

#[derive(Debug, clap::Subcommand)]
enum BackupCommand {
    /// Back up all collections
    Create,
    /// List the backups and the points in time that collections can be restored to
    List,
    /// Show or change the backup schedule and retention
    Schedule {
        /// Hours between backups; 0 disables scheduled backups
        #[arg(long, value_name = "HOURS")]
        every: Option<u32>,
        /// Number of backups to keep
        #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(u32).range(1..))]
        keep: Option<u32>,
        /// Number of days of history to keep for point-in-time recovery
        #[arg(long, value_name = "DAYS", value_parser = clap::value_parser!(u32).range(1..))]
        history: Option<u32>,
    },
    /// Verify a backup: rebuild a temporary copy and compare it with the data at the time of the backup
    Verify {
        /// Time of the backup, as shown by `list` [default: the newest backup]
        time: Option<String>,
        /// Cluster that created the backup [default: this cluster]
        #[arg(long)]
        cluster: Option<String>,
    },
    /// Restore a collection to a point in time, even if it has been deleted
    Restore {
        /// Name that the collection had at that time
        collection: String,
        /// Point in time to restore to, such as 2026-01-31T12:00:00Z [default: now]
        #[arg(long, value_name = "TIME")]
        to: Option<String>,
        /// Restore the collection under this name
        #[arg(long = "as", value_name = "NAME")]
        name: Option<String>,
        /// Replace the existing collection of the same name once the restore is complete
        #[arg(long)]
        replace: bool,
        /// Restore only the points that are missing from the existing collection, and keep all later writes
        #[arg(long, conflicts_with = "replace")]
        missing: bool,
        /// Restore the collection as a cold one, without rebuilding its indexes
        #[arg(long, conflicts_with = "missing")]
        fork: bool,
        /// Restore only this shard key, and keep the other keys of an existing collection, also with --replace. Can be repeated.
        /// Write a string that consists of digits in double quotes, as '"42"'
        #[arg(long, value_name = "KEY")]
        shard_key: Vec<String>,
        /// Like --shard-key, but restore all keys except this one
        #[arg(long, value_name = "KEY", conflicts_with = "shard_key")]
        except_shard_key: Vec<String>,
        /// Cluster whose backups to restore from. If this cluster has lost shards, name it
        /// explicitly [default: this cluster]
        #[arg(long)]
        cluster: Option<String>,
    },
}

/// Runs `quiver backup`.
pub fn run_backup(flags: &BackupFlags, out: &mut dyn Write) -> Result<(), Failure> {
    let client = Client::new(&flags.connection)?;
    let mut run = |path: &str, body: &Value| {
        let task = client.begin(path, body)?;
        let task = watch::until_backup_task_is_over(&client, task.as_deref())?;
        for key in &task.skipped_shard_keys {
            writeln!(
                out,
                "skipped the shard key {key}, which has been deleted; --shard-key without --missing restores it"
            )?;
        }
        task.error.map_or(Ok(task.put_back), |error| Err(Failure::Refused(error)))
    };
    match &flags.command {
        BackupCommand::Create => {
            run("backups", &json!({}))?;
            let archives = watch::poll("`quiver backup list`", || client.archives())?;
            let own = archives.iter().find(|archive| archive.collections.is_some());
            let made = own.and_then(|own| own.backups.last());
            writeln!(out, "{}", made.map_or_else(String::new, line))?;
            if made.is_some_and(|made| !made.missing.is_empty()) {
                return Err(Failure::Refused("the backup does not have all collections".to_owned()));
            }
        }
        BackupCommand::List => {
            client.archives()?.iter().try_for_each(|archive| out.write_all(shown(archive).as_bytes()))?
        }
        BackupCommand::Schedule { every, keep, history } => {
            let changes = json!({ "every_hours": every, "keep": keep, "history_days": history });
            writeln!(out, "{}", planned(&client.set_schedule(&changes)?))?;
        }
        BackupCommand::Verify { time, cluster } => {
            run("backups/verify", &json!({ "time": time, "cluster": cluster }))?;
            writeln!(out, "the backup is intact")?;
        }
        BackupCommand::Restore {
            collection,
            to,
            name,
            replace,
            missing,
            fork,
            shard_key,
            except_shard_key,
            cluster,
        } => {
            let selection = [("shard_keys", shard_key), ("except_shard_keys", except_shard_key)];
            let selection = selection.into_iter().find(|(_, keys)| !keys.is_empty());
            // An earlier server would ignore the keys and restore all of them. It rejects a request without `collection`.
            let source = if selection.is_some() { "shard_keys_of" } else { "collection" };
            let mut body = json!({
                source: collection,
                "to": to,
                "name": name,
                "replace": replace,
                "missing": missing,
                "cluster": cluster,
            });
            // Earlier servers warn about a field that they do not know.
            if *fork {
                body["fork"] = true.into();
            }
            if let Some((field, keys)) = selection {
                body[field] = parsed_keys(keys);
            }
            let put_back = run("backups/restore", &body).map_err(|failure| {
                match failure.to_string().contains("missing field `collection`") {
                    true => Failure::Refused(
                        "the server must be updated before it can restore single shard keys".to_owned(),
                    ),
                    false => failure,
                }
            })?;
            let restored = name.as_ref().unwrap_or(collection);
            if let Some(count) = put_back {
                let advice =
                    if count == 0 { ": no point from that time is missing; choose an earlier time (--to)" } else { "" };
                writeln!(out, "{count} missing points were restored to {restored}{advice}")?;
                return Ok(());
            }
            if selection.is_some() {
                return Ok(writeln!(out, "the selected shard keys of {collection} are restored in {restored}")?);
            }
            // Without them it is restored all the same.
            let aliases = client.aliases(restored).unwrap_or_default();
            let known_as =
                if aliases.is_empty() { String::new() } else { format!("; aliases: {}", aliases.join(", ")) };
            writeln!(out, "{collection} is restored as {restored}{known_as}")?;
        }
    }
    Ok(())
}

fn planned(Schedule { every_hours, keep, history_days }: &Schedule) -> String {
    let every = match every_hours {
        0 => "no automatic backups".to_owned(),
        hours => format!("a backup every {hours} hours"),
    };
    format!("{every}, {keep} are kept; point-in-time restore for the last {history_days} days")
}

fn line(backup: &Backup) -> String {
    let collections = backup.collections.iter().map(|(name, points)| format!("{name} ({points} points)"));
    let missing = backup.missing.iter().map(|(name, why)| format!("without {name}: {why}"));
    let has = collections.chain(missing).collect::<Vec<_>>().join(", ");
    format!("{}  {}", backup.time, if has.is_empty() { "no collections" } else { has.as_str() })
}

fn shown(archive: &Archive) -> String {
    let reach = |Reach { name, since, gaps }: &Reach| {
        let gaps = gaps.iter().map(|gap| format!(", but not from {} to {}", gap.from, gap.to)).collect::<String>();
        format!("{name}: restorable to any time since {since}{gaps}")
    };
    let heading = match &archive.schedule {
        Some(schedule) => format!("this cluster, {}: {}", archive.cluster, planned(schedule)),
        None => format!("--cluster {}", archive.cluster),
    };
    let reaches = archive.collections.iter().flatten().map(reach);
    let unchecked = "there may be more gaps, because the history has not been checked completely; list again later";
    let reaches = reaches.chain(archive.gaps_incomplete.then(|| unchecked.to_owned()));
    let lines: Vec<String> =
        archive.backups.iter().map(line).chain(reaches).map(|line| format!("  {line}\n")).collect();
    format!("{heading}\n{}", lines.concat())
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Mutex};

    use axum::http::StatusCode;
    use axum::routing::{get, post};
    use axum::{Json, Router};

    use super::*;

    #[test]
    fn a_task_is_followed_though_other_nodes_answer_too_and_some_not_at_all() {
        let ours = |is_over: bool| json!({"id": "ours", "done": 0, "total": 0, "is_over": is_over, "put_back": 3});
        let theirs = json!({"id": "theirs", "done": 1, "total": 1, "is_over": true, "error": "it failed"});
        let answered = [Value::Null, theirs.clone(), ours(false), theirs, ours(true)];
        // A balancer answers for a node that is gone, and so does a node that is about to stop.
        let failures = [StatusCode::BAD_GATEWAY, StatusCode::SERVICE_UNAVAILABLE].map(|status| (status, Value::Null));
        let answers = failures.into_iter().chain(answered.map(|task| (StatusCode::OK, task)));
        let answers = Arc::new(Mutex::new(answers.collect::<Vec<_>>().into_iter()));
        let next = move || {
            let (status, task) = answers.lock().unwrap().next().unwrap();
            std::future::ready((status, Json(json!({ "result": task }))))
        };
        let accepted = || std::future::ready(Json(json!({"status": "accepted", "time": 0, "task": "ours"})));
        let routes = Router::new().route("/backups/restore", post(accepted)).route("/backups/task", get(next));
        let runtime = tokio::runtime::Runtime::new().unwrap();
        let listener = runtime.block_on(tokio::net::TcpListener::bind("127.0.0.1:0")).unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        runtime.spawn(async move { axum::serve(listener, routes).await });

        let connection = Connection { url, api_key: None, ca_cert: None, cert: None, timeout: 30 };
        let (collection, to, name, cluster) = ("books".to_owned(), None, None, None);
        let command = BackupCommand::Restore {
            collection,
            to,
            name,
            replace: false,
            missing: true,
            fork: false,
            shard_key: Vec::new(),
            except_shard_key: Vec::new(),
            cluster,
        };
        let flags = BackupFlags { connection, command };
        let mut out = Vec::new();
        run_backup(&flags, &mut out).unwrap();
        assert_eq!(out, b"3 missing points were restored to books\n");
    }

    #[test]
    fn a_list_has_backups_moments_and_gaps() {
        let archives: Vec<Archive> = serde_json::from_value(json!([
            {
                "cluster": "a",
                "backups": [
                    {"time": "2026-01-31T12:00:00Z", "collections": {"b": 2, "c": 3}, "missing": {}},
                    {"time": "2026-02-01T12:00:00Z", "collections": {"b": 2}, "missing": {"c": "shard 7 has no leader"}},
                ],
                "schedule": {"every_hours": 24, "keep": 14, "history_days": 7},
                "collections": [{
                    "name": "c",
                    "since": "2026-01-30T12:00:00Z",
                    "gaps": [{"from": "2026-01-30T13:00:00Z", "to": "2026-01-30T14:00:00Z"}],
                }],
            },
            {"cluster": "d", "backups": [{"time": "2026-01-31T12:00:00Z", "collections": {}, "missing": {}}]},
        ]))
        .unwrap();
        let want = "\
this cluster, a: a backup every 24 hours, 14 are kept; point-in-time restore for the last 7 days
  2026-01-31T12:00:00Z  b (2 points), c (3 points)
  2026-02-01T12:00:00Z  b (2 points), without c: shard 7 has no leader
  c: restorable to any time since 2026-01-30T12:00:00Z, but not from 2026-01-30T13:00:00Z to 2026-01-30T14:00:00Z
--cluster d
  2026-01-31T12:00:00Z  no collections
";
        assert_eq!(archives.iter().map(shown).collect::<String>(), want);
    }
}
