//! Compatibility with earlier releases: their data and snapshots are read and give the same answers, and names in the
//! API, the settings, the flags and the metrics are not removed. The fixtures are in `tests/compat/`.

#[path = "../../src/cli.rs"]
mod cli;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Instant;

use clap::CommandFactory;
use quiver_server::config::Config;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::cluster::wait_until;
use crate::process::{Server, TIMEOUT, client};
use crate::tidy::{files, shipped_text};

/// A request with the response of the release.
#[derive(Serialize, Deserialize)]
struct Exchange {
    method: String,
    path: String,
    body: Value,
    status: u16,
    answer: Value,
}

fn fixture(name: &str) -> PathBuf {
    Path::new("tests/compat").join(name)
}

fn updates() -> bool {
    std::env::var_os("UPDATE_EXPECT").is_some()
}

/// Unpacks the archive: `storage/`, `snapshots/` and `answers.jsonl`.
fn unpacked(archive: &str) -> TempDir {
    let folder = tempfile::tempdir().unwrap();
    let mut tar = Command::new("tar");
    let mut tar = tar.args(["-x", "-C"]).arg(folder.path()).stdin(Stdio::piped()).spawn().unwrap();
    zstd::stream::copy_decode(File::open(fixture(&format!("{archive}.tar.zst"))).unwrap(), tar.stdin.take().unwrap())
        .unwrap();
    assert!(tar.wait().unwrap().success());
    folder
}

fn exchanges(path: &Path) -> Vec<Exchange> {
    let text = fs::read_to_string(path).unwrap();
    text.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

/// The file with the right responses to requests that the release answered wrongly. It exists only if there are any.
fn corrections(archive: &str) -> PathBuf {
    fixture(&format!("{archive}-corrected.jsonl"))
}

/// The recorded exchanges. Responses of the release that were wrong are replaced by the corrected ones, unless these
/// are about to be rewritten.
fn recorded(archive: &str, folder: &TempDir) -> Vec<Exchange> {
    let mut recorded = exchanges(&folder.path().join("answers.jsonl"));
    let file = corrections(archive);
    let corrected = if updates() || !file.exists() { Vec::new() } else { exchanges(&file) };
    for corrected in corrected {
        let is_same = |one: &&mut Exchange| (&one.path, &one.body) == (&corrected.path, &corrected.body);
        let wrong = recorded.iter_mut().find(is_same).expect("a request of the archive");
        *wrong = corrected;
    }
    recorded
}

/// Sends a request. Returns the status and the response without `time` and `usage`.
fn ask(server: &Server, method: &str, path: &str, body: &Value) -> (u16, Value) {
    let mut request = client().request(method.parse().unwrap(), server.url(path));
    if !body.is_null() {
        request = request.json(body);
    }
    let response = request.send().unwrap();
    let status = response.status().as_u16();
    let mut answer: Value = response.json().unwrap();
    let members = answer.as_object_mut().unwrap();
    members.remove("time");
    members.remove("usage");
    (status, answer)
}

/// Waits until the collections are indexed, because their info has the number of indexed points per field.
fn wait_until_green(server: &Server) {
    let (began, (_, all)) = (Instant::now(), ask(server, "GET", "/collections", &Value::Null));
    for name in all["result"]["collections"].as_array().unwrap().iter().map(|one| one["name"].as_str().unwrap()) {
        while ask(server, "GET", &format!("/collections/{name}"), &Value::Null).1["result"]["status"] != "green" {
            assert!(began.elapsed() < TIMEOUT, "{name} is not indexed");
        }
    }
}

/// The first difference of `now` from `was`. New members and rounding errors are ignored.
fn difference(was: &Value, now: &Value, at: &str) -> Option<String> {
    match (was, now) {
        (Value::Object(was), Value::Object(now)) => was.iter().find_map(|(key, was)| {
            let at = format!("{at}.{key}");
            difference(was, now.get(key).unwrap_or(&Value::Null), &at)
        }),
        (Value::Array(was), Value::Array(now)) if was.len() == now.len() => was
            .iter()
            .zip(now)
            .enumerate()
            .find_map(|(index, (was, now))| difference(was, now, &format!("{at}[{index}]"))),
        (Value::Number(was), Value::Number(now)) if was.is_f64() || now.is_f64() => {
            let (was, now) = (was.as_f64().unwrap(), now.as_f64().unwrap());
            ((was - now).abs() > 1e-3 * was.abs().max(1.0)).then(|| format!("{at}: {was}, now {now}"))
        }
        _ => (was != now).then(|| format!("{at}: {}, now {}", short(was), short(now))),
    }
}

fn short(value: &Value) -> String {
    value.to_string().chars().take(200).collect()
}

/// Sends all recorded requests again. Returns the exchanges with a different response, and the first difference of
/// each.
fn differing(server: &Server, recorded: Vec<Exchange>) -> (Vec<Exchange>, Vec<String>) {
    wait_until_green(server);
    let ask_again = |was: Exchange| {
        let (status, answer) = ask(server, &was.method, &was.path, &was.body);
        let found = difference(&json!([was.status, was.answer]), &json!([status, answer]), "")?;
        let found = format!("{} {} {}: {found}", was.method, was.path, short(&was.body));
        Some((Exchange { status, answer, ..was }, found))
    };
    recorded.into_iter().filter_map(ask_again).unzip()
}

/// Starts a server on the data directory of a release, and repeats the `count` requests that were recorded. Returns the
/// server and its directory.
fn check_data(archive: &str, count: usize) -> (Server, TempDir) {
    let folder = unpacked(archive);
    let images = folder.path().join("archive");
    let settings = images.exists().then(|| ("BACKUPS__PATH", images.to_str().unwrap()));
    let server = Server::start(&folder.path().join("storage"), settings.as_slice());
    let recorded = recorded(archive, &folder);
    assert_eq!(recorded.len(), count);
    let (answers, differences) = differing(&server, recorded);
    if updates() && !answers.is_empty() {
        let lines = answers.iter().map(|one| serde_json::to_string(one).unwrap() + "\n");
        fs::write(corrections(archive), lines.collect::<String>()).unwrap();
    } else {
        assert!(differences.is_empty(), "{differences:#?}");
    }
    (server, folder)
}

/// Recovers all snapshots of a release on an empty server, and repeats the recorded requests. Snapshots of collections
/// contain no aliases, so these are given, each with its target.
fn check_snapshots(archive: &str, aliases: &[(&str, &str)]) {
    let folder = unpacked(archive);
    let snapshots = folder.path().join("snapshots");
    let settings = [("STORAGE__SNAPSHOTS_PATH", snapshots.to_str().unwrap())];
    let server = Server::start(&folder.path().join("empty"), &settings);
    for file in files(&snapshots, "snapshot") {
        let name = file.parent().and_then(Path::file_name).unwrap().to_str().unwrap();
        let path = format!("/collections/{name}/snapshots/recover");
        assert_eq!(ask(&server, "PUT", &path, &json!({"location": file})).1["result"], true, "{name}");
    }
    for (alias, target) in aliases {
        let action = json!({"create_alias": {"collection_name": target, "alias_name": alias}});
        assert_eq!(ask(&server, "POST", "/collections/aliases", &json!({"actions": [action]})).0, 200);
    }
    let mut recorded = recorded(archive, &folder);
    recorded.iter_mut().for_each(|one| remove_versions(&mut one.answer));
    let (_, differences) = differing(&server, recorded);
    assert!(differences.is_empty(), "{differences:#?}");
}

#[test]
fn data_of_format_1_give_the_same_answers() {
    check_data("format-1", 50);
}

#[test]
fn snapshots_of_format_1_are_recovered() {
    check_snapshots("format-1", &[("current", "plain")]);
}

#[test]
fn data_of_release_2_give_the_same_answers() {
    check_data("release-2", 50);
}

#[test]
fn snapshots_of_release_2_are_recovered() {
    check_snapshots("release-2", &[("current", "plain")]);
}

#[test]
fn data_of_release_3_give_the_same_answers_and_keep_their_kind_of_index() {
    let (server, _folder) = check_data("release-3", 66);
    for (name, is_inverted) in [("graph", false), ("lists", true)] {
        let (_, report) = ask(&server, "GET", &format!("/collections/{name}/memory"), &Value::Null);
        let components = report["result"]["components"].as_array().unwrap();
        assert_eq!(components.iter().any(|one| one["lists"].is_object()), is_inverted, "{report}");
    }
}

#[test]
fn snapshots_of_release_3_are_recovered() {
    check_snapshots("release-3", &[("current", "plain"), ("both", "graph|lists")]);
}

#[test]
fn data_of_release_4_give_the_same_answers() {
    check_data("release-4", 68);
}

#[test]
fn snapshots_of_release_4_are_recovered() {
    check_snapshots("release-4", &[("current", "plain"), ("both", "graph|lists")]);
}

#[test]
fn data_of_release_5_give_the_same_answers_and_its_backup_is_intact() {
    let (server, _folder) = check_data("release-5", 80);
    assert_eq!(ask(&server, "POST", "/backups/verify", &json!({})).0, 200);
}

#[test]
fn snapshots_of_release_5_are_recovered() {
    check_snapshots("release-5", &[("current", "plain"), ("both", "graph|lists")]);
}

#[test]
fn data_of_release_6_give_the_same_answers_and_its_backup_is_intact() {
    let (server, _folder) = check_data("release-6", 84);
    let first_timeline = json!({"cluster": "95d2fdde-f025-44c6-938e-e25e5fb47b11"});
    assert_eq!(ask(&server, "POST", "/backups/verify", &first_timeline).0, 200);
}

#[test]
fn snapshots_of_release_6_are_recovered() {
    check_snapshots("release-6", &[("current", "plain"), ("both", "graph|lists")]);
}

/// Scrubbing compares digests between nodes of the same version, and operators tell releases apart by it.
#[test]
fn the_version_is_not_that_of_a_recorded_release() {
    let releases = fs::read_to_string(fixture("releases.txt")).unwrap();
    let same = releases.lines().find(|line| line.split(' ').next() == Some(env!("CARGO_PKG_VERSION")));
    assert_eq!(same, None, "raise the version, as CONTRIBUTING.md describes");
    // The first release has `format-1.tar.zst`.
    let archives = files(&fixture(""), "zst").into_iter().filter(|path| path.to_string_lossy().contains("/release-"));
    assert_eq!(
        archives.count() + 1,
        releases.lines().count(),
        "each release has an archive and a line in releases.txt"
    );
}

#[test]
fn data_and_snapshots_of_format_2_give_the_same_answers() {
    let folder = unpacked("format-2");
    let snapshots = folder.path().join("snapshots");
    let settings = [("STORAGE__SNAPSHOTS_PATH", snapshots.to_str().unwrap())];
    let recorded = || exchanges(&folder.path().join("answers.jsonl"));
    let (_, differences) = differing(&Server::start(&folder.path().join("storage"), &settings), recorded());
    assert!(recorded().len() == 9 && differences.is_empty(), "{differences:#?}");

    let server = Server::start(&folder.path().join("empty"), &settings);
    let recover = json!({"location": files(&snapshots, "snapshot")[0]});
    assert_eq!(ask(&server, "PUT", "/collections/texts/snapshots/recover", &recover).1["result"], true);
    let mut of_texts: Vec<Exchange> = recorded().into_iter().filter(|one| one.path.contains("texts")).collect();
    of_texts.iter_mut().for_each(|one| remove_versions(&mut one.answer));
    assert_eq!(differing(&server, of_texts).1, Vec::<String>::new());
}

/// Two of its requests are refused, because they name no tenant.
#[test]
fn data_and_snapshots_of_format_3_give_the_same_answers() {
    check_data("format-3", 5);
    check_snapshots("format-3", &[]);
}

/// Its requests wake shards from the images in its archive.
#[test]
fn cold_shards_and_forks_of_format_4_give_the_same_answers() {
    check_data("format-4", 7);
}

/// It is a copy of a server that has begun a timeline, so it begins yet another directory in the archive.
#[test]
fn data_of_format_5_give_the_same_answers() {
    check_data("format-5", 7);
}

/// A point's version is a log index, which differs after a recovery.
fn remove_versions(answer: &mut Value) {
    match answer {
        Value::Object(members) => {
            members.remove("version");
            members.values_mut().for_each(remove_versions);
        }
        Value::Array(items) => items.iter_mut().for_each(remove_versions),
        _ => {}
    }
}

/// Names by their owner: an operation or a schema of the REST API, a subcommand, the settings, the metrics.
type Names = BTreeMap<String, BTreeSet<String>>;

/// Collects the fields of `schema`, the schemas it refers to, and its enumeration values.
fn schema_names(schema: &Value, at: &str, names: &mut BTreeSet<String>) {
    match schema {
        Value::Object(members) => {
            for (key, value) in members {
                match (key.as_str(), value) {
                    ("properties", Value::Object(fields)) => {
                        for (field, schema) in fields {
                            names.insert(format!("{at}{field}"));
                            schema_names(schema, &format!("{at}{field}."), names);
                        }
                    }
                    ("$ref", Value::String(path)) => {
                        names.insert(format!("{at}{}", path.rsplit('/').next().unwrap()));
                    }
                    ("enum", Value::Array(words)) => {
                        names.extend(words.iter().filter_map(Value::as_str).map(|word| format!("{at}={word}")));
                    }
                    ("const", Value::String(word)) => {
                        names.insert(format!("{at}={word}"));
                    }
                    _ => schema_names(value, at, names),
                }
            }
        }
        Value::Array(items) => items.iter().for_each(|item| schema_names(item, at, names)),
        _ => {}
    }
}

fn api_names(document: &Value, names: &mut Names) {
    for (path, operations) in document["paths"].as_object().unwrap() {
        for (method, operation) in operations.as_object().unwrap() {
            let of = names.entry(format!("{} {path}", method.to_uppercase())).or_default();
            for parameter in operation["parameters"].as_array().into_iter().flatten() {
                of.insert(format!("?{}", parameter["name"].as_str().unwrap()));
            }
            schema_names(&operation["requestBody"], "body.", of);
            schema_names(&operation["responses"]["200"], "answer.", of);
        }
    }
    for (name, schema) in document["components"]["schemas"].as_object().unwrap() {
        schema_names(schema, "", names.entry(name.clone()).or_default());
    }
}

fn flag_names(command: &clap::Command, at: &str, names: &mut Names) {
    let of = names.entry(at.to_owned()).or_default();
    for argument in command.get_arguments() {
        let long = argument.get_long().into_iter().chain(argument.get_all_aliases().into_iter().flatten());
        of.extend(long.map(|name| format!("--{name}")));
        of.extend(argument.get_short().map(|name| format!("-{name}")));
        let flag = argument.get_long().unwrap_or(argument.get_id().as_str());
        of.extend(argument.get_possible_values().iter().map(|value| format!("--{flag}={}", value.get_name())));
    }
    of.extend((1..=command.get_positionals().count()).map(|position| format!("<{position}>")));
    // A call that worked must not come to need another argument.
    let required = command.get_arguments().filter(|argument| argument.is_required_set());
    let required: Vec<&str> = required.map(|argument| argument.get_long().unwrap_or("<>")).collect();
    of.insert(format!("requires({})", required.join(",")));
    for subcommand in command.get_subcommands() {
        for name in subcommand.get_all_aliases().chain([subcommand.get_name()]) {
            flag_names(subcommand, &format!("{at} {name}"), names);
        }
    }
}

fn setting_names(settings: &Value, at: &str, names: &mut BTreeSet<String>) {
    match settings {
        Value::Object(members) => {
            members.iter().for_each(|(key, value)| setting_names(value, &format!("{at}.{key}"), names));
        }
        _ => {
            names.insert(at.trim_start_matches('.').to_owned());
        }
    }
}

fn current_names() -> Names {
    let mut names = Names::new();
    let document = fs::read_to_string(fixture("../../docs/openapi.json")).unwrap();
    api_names(&serde_json::from_str(&document).unwrap(), &mut names);
    flag_names(&cli::Cli::command(), "quiver", &mut names);
    setting_names(&json!(Config::default()), "", names.entry("settings".to_owned()).or_default());
    metric_names(&mut names);
    names
}

/// Returns the response to `/metrics` of a server with backups, after some requests.
fn exported_metrics() -> String {
    let folder = tempfile::tempdir().unwrap();
    let backups = tempfile::tempdir().unwrap();
    let settings = [("BACKUPS__PATH", backups.path().to_str().unwrap()), ("BACKUPS__ARCHIVE_INTERVAL_S", "1")];
    let server = Server::start(folder.path(), &settings);
    let point = json!({"points": [{"id": 1, "vector": [1]}]});
    for (method, path, body) in [
        ("PUT", "/collections/c", json!({"vectors": {"size": 1, "distance": "Dot"}})),
        ("PUT", "/collections/c/points?wait=true", point),
        ("POST", "/collections/c/points/query", json!({"query": [1]})),
    ] {
        assert_eq!(ask(&server, method, path, &body).0, 200);
    }
    let grpc = reqwest::blocking::Client::builder().http2_prior_knowledge().build().unwrap();
    let check = grpc.post(format!("http://{}/qdrant.Qdrant/HealthCheck", server.grpc));
    check.header("content-type", "application/grpc").body(vec![0; 5]).send().unwrap();
    let scrape = || server.get("/metrics").text().unwrap();
    // Background tasks set these.
    for name in [
        "quiver_archived_bytes_total",
        "quiver_archive_ready",
        "quiver_backup_interval_seconds",
        "quiver_scrubbed_timestamp_seconds",
    ] {
        wait_until(name, || scrape().contains(name));
    }
    scrape()
}

/// Collects the metrics that a running server exports, with their types and labels.
fn metric_names(names: &mut Names) {
    let mut exported = BTreeSet::new();
    for line in exported_metrics().lines().filter(|line| !line.starts_with("# HELP")) {
        if let Some((name, kind)) = line.strip_prefix("# TYPE ").and_then(|rest| rest.split_once(' ')) {
            exported.extend([name.to_owned(), format!("{name}={kind}")]);
        } else if let Some((name, labels)) = line.split_once('{') {
            let labels = labels.split("\",").filter_map(|label| label.split_once('='));
            exported.extend(labels.map(|(label, _)| format!("{name}{{{label}}}")));
        }
    }
    names.insert("metrics".to_owned(), exported);
    // Some metrics appear only with a GPU, a model or a rare event. Their names are taken from the code.
    let code = shipped_text();
    let is_name = |text: &str| !text.contains([' ', ':', '{']) && !text.ends_with('_');
    let is_metric = |text: &&str| *text == "panics_total" || text.starts_with("quiver_") && is_name(text);
    names.insert("metrics in the code".to_owned(), code.split('"').filter(is_metric).map(str::to_owned).collect());
}

/// Each release adds its new names with `UPDATE_EXPECT=1`.
#[test]
fn no_released_name_was_removed() {
    let text = fs::read_to_string(fixture("names.txt")).unwrap_or_default();
    let mut released = Names::new();
    for line in text.lines() {
        let (of, names) = line.split_once(':').unwrap();
        released.insert(of.to_owned(), names.split_whitespace().map(str::to_owned).collect());
    }
    let mut current = current_names();
    if updates() {
        for (of, names) in released {
            current.entry(of).or_default().extend(names);
        }
        let line = |(of, names): (String, BTreeSet<String>)| {
            let names = names.iter().map(|name| format!(" {name}"));
            format!("{of}:{}\n", names.collect::<String>())
        };
        fs::write(fixture("names.txt"), current.into_iter().map(line).collect::<String>()).unwrap();
        return;
    }
    let mut removed = Vec::new();
    for (of, names) in &released {
        match current.get(of) {
            None => removed.push(of.clone()),
            Some(current) => removed.extend(names.difference(current).map(|name| format!("{of}: {name}"))),
        }
    }
    assert!(removed.is_empty(), "{removed:#?}");
}
