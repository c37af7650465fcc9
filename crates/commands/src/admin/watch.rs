//! Waits for background work of the cluster, and shows how far it is.

use std::collections::BTreeSet;
use std::io::Write;
use std::time::{Duration, Instant};

use indicatif::{ProgressBar, ProgressStyle};

use super::cluster_calls::{BackupTask, Enabled, Work};
use super::{enabled, enabled_now};
use crate::Failure;
use crate::client::Client;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How often it is said where there is no progress bar.
const SAY_INTERVAL: Duration = Duration::from_secs(5);
/// How many polls in a row must show no change: there can be a pause between two moves.
const STABLE_POLLS: u32 = 6;
/// After a poll that another node has answered, as behind a balancer.
const OTHER_NODE_INTERVAL: Duration = Duration::from_millis(50);
/// How many polls in a row only other nodes may answer: for 30 seconds.
const OTHER_NODE_POLLS_MAX: u32 = 600;
/// How long polls may fail in a row: a node is started again, or a balancer still asks one that is gone.
const FAILING_MAX: Duration = Duration::from_secs(120);
/// What shows the work of the cluster, and what a node does with backups.
pub(super) const STATUS: &str = "`quiver cluster status`";
const TASK: &str = "`GET /backups/task` of that node";

/// Asks how far begun work is, for a while also if that fails, since the work does not depend on it. `look`: what shows it later.
pub(super) fn poll<T>(look: &'static str, ask: impl Fn() -> Result<T, Failure>) -> Result<T, Failure> {
    poll_within(FAILING_MAX, look, ask)
}

fn poll_within<T>(
    failing_max: Duration,
    look: &'static str,
    ask: impl Fn() -> Result<T, Failure>,
) -> Result<T, Failure> {
    let begin = Instant::now();
    loop {
        match ask() {
            Err(cause @ (Failure::Unreachable { .. } | Failure::Unavailable(_))) => {
                if begin.elapsed() >= failing_max {
                    return Err(Failure::OutOfSight { cause: Box::new(cause), look });
                }
                pause(POLL_INTERVAL);
            }
            answer => return answer,
        }
    }
}

/// Shows how far work is: by a bar if stderr is a terminal, else by a line there, at once and every few seconds.
struct Progress {
    bar: ProgressBar,
    /// The reasons to wait that were given since the last line, and when that was.
    said: BTreeSet<String>,
    said_at: Option<Instant>,
}

impl Progress {
    fn new(what: &'static str, length: u64) -> Progress {
        let style = ProgressStyle::with_template("{msg} {wide_bar} {pos}/{len} {elapsed}");
        let style = style.unwrap_or_else(|_| ProgressStyle::default_bar());
        let bar = ProgressBar::new(length).with_style(style).with_message(what);
        Progress { bar, said: BTreeSet::new(), said_at: None }
    }

    fn show(&mut self, done: u64) -> Result<(), Failure> {
        self.bar.set_position(done);
        if self.bar.is_hidden() && self.said_at.is_none_or(|at| at.elapsed() >= SAY_INTERVAL) {
            (self.said, self.said_at) = (BTreeSet::new(), Some(Instant::now()));
            writeln!(std::io::stderr(), "{} {done}/{}", self.bar.message(), self.bar.length().unwrap_or(0))?;
        }
        Ok(())
    }

    /// Prints why the work has to wait, unless that was just said.
    fn explain(&mut self, reasons: impl Iterator<Item = String>, out: &mut dyn Write) -> Result<(), Failure> {
        for reason in reasons {
            if self.said.insert(reason.clone()) {
                self.bar.suspend(|| writeln!(out, "{reason}"))?;
            }
        }
        Ok(())
    }
}

/// Waits until a node holds no replicas. Says why if that cannot be.
pub(super) fn until_empty(client: &Client, node: u64, out: &mut dyn Write) -> Result<(), Failure> {
    let held = |cluster: &Enabled| cluster.peers.get(&node.to_string()).map_or(0, |peer| peer.replicas);
    let first = held(&poll(STATUS, || enabled(client))?);
    let mut progress = Progress::new("replicas moved", first);
    loop {
        let cluster = poll(STATUS, || enabled_now(client))?;
        let left = held(&cluster);
        if left == 0 {
            progress.bar.finish_and_clear();
            return Ok(());
        }
        progress.show(first.saturating_sub(left))?;
        progress.explain(cluster.comments(), out)?;
        progress.explain(reasons(&poll(STATUS, || client.transfers())?), out)?;
        pause(POLL_INTERVAL);
    }
}

/// Why work has to wait.
fn reasons(work: &[Work]) -> impl Iterator<Item = String> {
    work.iter().filter(|work| work.is_waiting).map(|work| work.line.clone())
}

/// Waits until a collection's resharding has ended. Fails unless it then has the wanted number of shards.
pub(super) fn until_split(client: &Client, collection: &str, shards: u32, key: Option<&str>) -> Result<(), Failure> {
    let mut shown: Option<Progress> = None;
    while let Some(now) = poll(STATUS, || client.resharding(collection))? {
        let progress = shown.get_or_insert_with(|| Progress::new("shards copied and fenced", 2 * now.from_shards));
        progress.show(now.copied_shards + now.closed_shards)?;
        pause(POLL_INTERVAL);
    }
    if let Some(progress) = shown {
        progress.bar.finish_and_clear();
    }
    match poll(STATUS, || client.shard_count(collection, key))? {
        Some(count) if count != u64::from(shards) => Err(Failure::Refused(format!(
            "the resharding of {collection} was aborted, or a later change has replaced its shards: \
             the number of shards is {count} instead of {shards}"
        ))),
        _ => Ok(()),
    }
}

/// Waits until a node has done what it does with backups. `id`: that of the task; `None`: whatever it is. Returns the task, which
/// may have failed.
pub(super) fn until_backup_task_is_over(client: &Client, id: Option<&str>) -> Result<BackupTask, Failure> {
    let (mut progress, mut other_node_polls) = (Progress::new("% done", 100), 0);
    loop {
        let task = poll(TASK, || client.backup_task())?;
        match task.filter(|task| id.is_none() || task.id.as_deref() == id) {
            Some(task) if task.is_over => {
                progress.bar.finish_and_clear();
                return Ok(task);
            }
            Some(task) => {
                progress.show(100 * task.done / task.total.max(1))?;
                other_node_polls = 0;
                pause(POLL_INTERVAL);
            }
            None if other_node_polls < OTHER_NODE_POLLS_MAX => {
                other_node_polls += 1;
                pause(OTHER_NODE_INTERVAL);
            }
            None => {
                let why = "the node that ran this task was restarted, so the task has ended, or the node is now running \
                     another one";
                return Err(Failure::Refused(why.to_owned()));
            }
        }
    }
}

/// Waits until no replicas are being moved. Says why if some have to wait.
pub(super) fn until_balanced(client: &Client, out: &mut dyn Write) -> Result<(), Failure> {
    let replica_counts = |cluster: &Enabled| -> Vec<(String, u64)> {
        cluster.peers.iter().map(|(id, peer)| (id.clone(), peer.replicas)).collect()
    };
    let first = poll(STATUS, || enabled(client))?;
    let total: u64 = replica_counts(&first).iter().map(|(_, replicas)| replicas).sum();
    let mut progress = Progress::new("replicas in place", total);
    let (mut last, mut stable_polls) = (Vec::new(), 0);
    while stable_polls < STABLE_POLLS {
        let cluster = poll(STATUS, || enabled_now(client))?;
        let (now, transfers) = (replica_counts(&cluster), poll(STATUS, || client.transfers())?);
        progress.show(total.saturating_sub(transfers.len() as u64))?;
        if !transfers.is_empty() {
            progress.explain(cluster.comments().chain(reasons(&transfers)), out)?;
        }
        stable_polls = if now == last && transfers.is_empty() { stable_polls + 1 } else { 0 };
        last = now;
        pause(POLL_INTERVAL);
    }
    progress.bar.finish_and_clear();
    Ok(())
}

#[expect(clippy::disallowed_methods, reason = "this command only polls, and has nothing else to do")]
pub(super) fn pause(length: Duration) {
    std::thread::sleep(length);
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Mutex};

    use axum::http::StatusCode;
    use axum::routing::get;
    use axum::{Json, Router};
    use serde_json::{Value, json};

    use super::super::{Command, Connection, Flags, run};
    use super::*;

    /// `quiver cluster split` while the collection is being resharded to two shards. Afterwards it is cold, and has
    /// `shards_afterwards`. Returns what is printed, or the error.
    fn split_again(shards: u32, shards_afterwards: u64) -> Result<String, String> {
        let now = |reshardings: Value| {
            let cluster = json!({
                "local_shards": [],
                "remote_shards": [],
                "shard_transfers": [],
                "resharding_operations": reshardings,
            });
            json!({ "result": cluster })
        };
        let resharding =
            json!([{"shard_id": 7, "from_shards": 1, "to_shards": 2, "copied_shards": 1, "closed_shards": 0}]);
        let (during, afterwards) = (now(resharding), now(json!([])));
        // A balancer may answer something else now and then.
        let answers = [during.clone(), during, Value::Null, afterwards];
        let answers = Arc::new(Mutex::new(answers.into_iter()));
        let next = move || std::future::ready(Json(answers.lock().unwrap().next()));
        let refusal = json!({"status": {"error": "Collection c is being resharded already"}});
        let refuse = move || std::future::ready((StatusCode::BAD_REQUEST, Json(refusal.clone())));
        let info = json!({"result": {"config": {"params": {"shard_number": shards_afterwards}}}});
        let routes = Router::new()
            .route("/collections/c/cluster", get(next).post(refuse))
            .route("/collections/c", get(move || std::future::ready(Json(info.clone()))));
        let runtime = tokio::runtime::Runtime::new().unwrap();
        let listener = runtime.block_on(tokio::net::TcpListener::bind("127.0.0.1:0")).unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        runtime.spawn(async move { axum::serve(listener, routes).await });

        let connection = Connection { url, api_key: None, ca_cert: None, cert: None, timeout: 30 };
        let command = Command::Split { collection: "c".to_owned(), shards, shard_key: None, no_wait: false };
        let mut out = Vec::new();
        run(&Flags { connection, command }, &mut out).map_err(|error| error.to_string())?;
        Ok(String::from_utf8(out).unwrap())
    }

    #[test]
    fn a_split_that_was_begun_before_is_followed_to_its_end() {
        assert_eq!(split_again(2, 2), Ok("c has 2 shards\n".to_owned()));
        for count in [1, 3] {
            let reason = "the resharding of c was aborted, or a later change has replaced its shards";
            assert_eq!(split_again(2, count), Err(format!("{reason}: the number of shards is {count} instead of 2")));
        }
        assert_eq!(split_again(3, 2), Err("Collection c is being resharded already".to_owned()));
    }

    #[test]
    fn nodes_and_collections_that_do_not_answer_are_shown_and_hide_no_others() {
        let peer = json!({"uri": "here", "zone": null, "state": "up", "replicas": 2, "leads": 2, "comment": null});
        let peers = json!({"1": peer, "2": peer});
        let cluster = json!({"status": "enabled", "peer_id": 1, "peers": peers, "raft_info": {"leader": 1}});
        let asked = json!({"cluster": {"peers": {"1": {"responsive": true}, "2": {"responsive": false}}}});
        let collections = json!({"collections": [{"name": "a"}, {"name": "b"}]});
        let transfer = json!({"shard_id": 0, "from": 1, "to": 2});
        let moving = json!({"local_shards": [], "remote_shards": [], "shard_transfers": [transfer]});
        let busy = (StatusCode::SERVICE_UNAVAILABLE, Json(json!({"status": {"error": "it is busy"}})));
        let answer = |result: Value| get(move || std::future::ready(Json(json!({ "result": result.clone() }))));
        let routes = Router::new()
            .route("/cluster", answer(cluster))
            .route("/cluster/telemetry", answer(asked))
            .route("/collections", answer(collections))
            .route("/collections/a/cluster", get(move || std::future::ready(busy.clone())))
            .route("/collections/b/cluster", answer(moving));
        let runtime = tokio::runtime::Runtime::new().unwrap();
        let listener = runtime.block_on(tokio::net::TcpListener::bind("127.0.0.1:0")).unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        runtime.spawn(async move { axum::serve(listener, routes).await });
        let connection = Connection { url, api_key: None, ca_cert: None, cert: None, timeout: 30 };
        let mut out = Vec::new();
        run(&Flags { connection, command: Command::Status }, &mut out).unwrap();
        let out = String::from_utf8(out).unwrap();
        let lines: Vec<&str> = out.lines().collect();
        assert!(lines[1].contains(" up  ") && lines[2].contains(" no answer  "), "{out}");
        assert!(lines[3].starts_with("node 2: it does not respond: start it"), "{out}");
        assert_eq!(lines[4..], ["a: it is busy", "shard 0 of b: from 1 to 2"]);
    }

    #[test]
    fn who_gives_up_says_what_to_run_to_look_again() {
        let ask = || Err::<(), _>(Failure::Unavailable("502 Bad Gateway".to_owned()));
        let given_up = poll_within(Duration::ZERO, STATUS, ask).unwrap_err();
        let wanted = "502 Bad Gateway; the operation may still be running, check with `quiver cluster status`";
        assert_eq!((given_up.exit_code(), given_up.to_string().as_str()), (2, wanted));
    }
}
