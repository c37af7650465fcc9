//! The server process: health checks, graceful shutdown, restart, and start-up errors.

use std::io::{BufRead, BufReader, ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Output, Stdio};
use std::sync::mpsc;
use std::time::{Duration, Instant};

use reqwest::Method;
use reqwest::blocking::{Client, Response};
use serde_json::{Value, json};

/// The timeout of every wait in these tests, long enough for slow machines.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);

/// A running server. Its log is in JSON.
pub(crate) struct Server {
    process: Child,
    pub(crate) rest: SocketAddr,
    pub(crate) grpc: SocketAddr,
    log: mpsc::Receiver<Value>,
    /// The log lines received so far.
    seen: Vec<Value>,
}

/// `quiver serve` on free ports. `settings` are environment variables without their prefix, and those of OpenTelemetry.
/// `$QUIVER_BINARY` may name another build, as in the other suites.
pub(crate) fn command(folder: &Path, settings: &[(&str, &str)]) -> Command {
    let other = std::env::var_os("QUIVER_BINARY").filter(|path| !path.is_empty());
    let mut command = Command::new(other.unwrap_or(env!("CARGO_BIN_EXE_quiver").into()));
    for (name, _) in std::env::vars_os() {
        if ["QUIVER__", "OTEL_"].iter().any(|prefix| name.to_string_lossy().starts_with(prefix)) {
            command.env_remove(name);
        }
    }
    let variable = |key: &str| if key.starts_with("OTEL_") { key.to_owned() } else { format!("QUIVER__{key}") };
    command
        .args(["serve", "--log-format", "json", "--storage-path"])
        .arg(folder)
        .envs([("QUIVER__SERVICE__HTTP_PORT", "0"), ("QUIVER__SERVICE__GRPC_PORT", "0")])
        .envs(settings.iter().map(|(key, value)| (variable(key), value)))
        .stdin(Stdio::null());
    command
}

/// Starts a server after the shell has set `limits`, and waits until it is ready.
pub(crate) fn start_limited(folder: &Path, settings: &[(&str, &str)], limits: &str) -> Server {
    let server = command(folder, settings);
    let mut shell = Command::new("sh");
    shell.args(["-c", &format!("{limits} && exec \"$0\" \"$@\"")]).arg(server.get_program());
    shell.args(server.get_args()).envs(server.get_envs().filter_map(|(name, value)| Some((name, value?))));
    Server::spawn(shell)
}

impl Server {
    /// Starts a server and waits until it is ready.
    pub(crate) fn start(folder: &Path, settings: &[(&str, &str)]) -> Server {
        Server::spawn(command(folder, settings))
    }

    fn spawn(command: Command) -> Server {
        let mut server = Server::launch(command);
        let ready = server.wait_for_event("ready");
        server.rest = ready["rest"].as_str().unwrap().parse().unwrap();
        server.grpc = ready["grpc"].as_str().unwrap().parse().unwrap();
        server
    }

    /// Starts a server that need not become ready, and so has no addresses.
    pub(crate) fn launch(mut command: Command) -> Server {
        let mut process = command.stdout(Stdio::piped()).spawn().unwrap();
        let lines = BufReader::new(process.stdout.take().unwrap()).lines();
        let (sender, log) = mpsc::channel();
        std::thread::spawn(move || {
            for line in lines.map_while(Result::ok) {
                let event = serde_json::from_str(&line).unwrap_or_else(|error| panic!("{error} in log line {line}"));
                if sender.send(event).is_err() {
                    return;
                }
            }
        });
        let nowhere = ([127, 0, 0, 1], 0).into();
        Server { process, rest: nowhere, grpc: nowhere, log, seen: Vec::new() }
    }

    /// Waits for the next log line with this message.
    pub(crate) fn wait_for_event(&mut self, message: &str) -> Value {
        loop {
            let event =
                self.log.recv_timeout(TIMEOUT).unwrap_or_else(|_| panic!("no event {message} in {:?}", self.seen));
            self.seen.push(event.clone());
            if event["message"] == message {
                return event;
            }
        }
    }

    /// The last log line so far with this message.
    pub(crate) fn event(&self, message: &str) -> Option<&Value> {
        self.seen.iter().rfind(|event| event["message"] == message)
    }

    pub(crate) fn url(&self, path: &str) -> String {
        format!("http://{}{path}", self.rest)
    }

    pub(crate) fn get(&self, path: &str) -> Response {
        client().get(self.url(path)).send().unwrap()
    }

    pub(crate) fn put(&self, path: &str, body: &Value) -> Value {
        self.send(Method::PUT, path, body)
    }

    pub(crate) fn post(&self, path: &str, body: &Value) -> Value {
        self.send(Method::POST, path, body)
    }

    fn send(&self, method: Method, path: &str, body: &Value) -> Value {
        let response = client().request(method.clone(), self.url(path)).json(body).send().unwrap();
        assert_eq!(response.status(), 200, "{method} {path}");
        response.json().unwrap()
    }

    pub(crate) fn id(&self) -> u32 {
        self.process.id()
    }

    pub(crate) fn signal(&self, name: &str) {
        let status = Command::new("kill").args([&format!("-{name}"), &self.process.id().to_string()]).status().unwrap();
        assert!(status.success());
    }

    /// Waits for the exit code; `None` if a signal ended the process.
    pub(crate) fn wait(&mut self) -> Option<i32> {
        self.process.wait().unwrap().code()
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// A new client: idle connections of a shared pool would delay a graceful shutdown.
pub(crate) fn client() -> Client {
    quiver_tls::install_provider();
    Client::builder().timeout(TIMEOUT).build().unwrap()
}

/// Exit code and stderr of a server that must fail to start.
fn refused(command: &mut Command) -> (Option<i32>, String) {
    let mut process = command.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
    let deadline = Instant::now() + TIMEOUT;
    while process.try_wait().unwrap().is_none() {
        if Instant::now() > deadline {
            let _ = process.kill();
        }
        std::thread::yield_now();
    }
    let Output { status, stderr, .. } = process.wait_with_output().unwrap();
    (status.code(), String::from_utf8(stderr).unwrap())
}

pub(crate) fn check_refused(command: &mut Command, want_code: i32, want: &[&str]) {
    let (code, stderr) = refused(command);
    assert_eq!(code, Some(want_code), "{stderr}");
    assert_eq!(stderr.lines().count(), 1, "one line: {stderr}");
    for part in want {
        assert!(stderr.contains(part), "{part:?} is not in {stderr}");
    }
}

fn three_points() -> Value {
    json!({"points": [
        {"id": 1, "vector": [1.0, 0.0], "payload": {"word": "one"}},
        {"id": 2, "vector": [0.0, 1.0]},
        {"id": 3, "vector": [0.5, 0.5]},
    ]})
}

/// Sends the first half of an upsert on its own connection. Returns the second half.
fn half_a_request(server: &Server) -> (TcpStream, String) {
    let body = three_points().to_string();
    let head = format!(
        "PUT /collections/c/points?wait=true HTTP/1.1\r\nHost: x\r\nContent-Type: application/json\r\n\
         Content-Length: {}\r\nConnection: close\r\n\r\n",
        body.len()
    );
    let (first, second) = body.split_at(body.len() / 2);
    let mut stream = TcpStream::connect(server.rest).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    // With `Expect`, the server's answer shows that it has read the head.
    let head = head.replace("Connection: close", "Connection: close\r\nExpect: 100-continue");
    stream.write_all(head.as_bytes()).unwrap();
    let mut interim = [0; 25];
    stream.read_exact(&mut interim).unwrap();
    assert_eq!(&interim, b"HTTP/1.1 100 Continue\r\n\r\n");
    stream.write_all(first.as_bytes()).unwrap();
    (stream, second.to_string())
}

#[test]
fn health_checks_version_and_metrics_are_served() {
    let folder = tempfile::tempdir().unwrap();
    let server = Server::start(folder.path(), &[]);
    for path in ["/healthz", "/livez", "/readyz"] {
        assert_eq!(server.get(path).status(), 200, "{path}");
    }
    assert_eq!(server.get("/").json::<Value>().unwrap()["title"], "qdrant - vector search engine");
    let metrics = server.get("/metrics").text().unwrap();
    for name in [
        "process_resident_memory_bytes",
        "process_cpu_seconds_total",
        "process_open_fds",
        "process_open_mmaps",
        "process_minor_page_faults_total",
        "system_max_mmaps",
        "memory_allocated_bytes",
        "memory_resident_bytes",
        "open_connections",
    ] {
        let value =
            metrics.lines().find_map(|line| line.strip_prefix(name)).unwrap_or_else(|| panic!("{name}: {metrics}"));
        assert!(value.rsplit(' ').next().unwrap().parse::<f64>().unwrap() > 0.0, "{name}{value}");
    }
}

#[test]
fn all_data_survive_a_restart() {
    let folder = tempfile::tempdir().unwrap();
    let mut server = Server::start(folder.path(), &[]);
    server.put("/collections/c", &json!({"vectors": {"size": 2, "distance": "Dot"}}));
    server.put("/collections/c/points?wait=true", &three_points());
    let before = server.get("/collections/c/points/1").json::<Value>().unwrap()["result"].clone();
    assert_eq!(before["payload"], json!({"word": "one"}));
    let node = server.get("/telemetry").json::<Value>().unwrap()["result"]["id"].clone();
    server.signal("TERM");
    assert_eq!(server.wait(), Some(0));
    assert_eq!(server.wait_for_event("stopped")["level"], "INFO");

    let mut server = Server::start(folder.path(), &[]);
    assert_eq!(server.get("/collections/c/points/1").json::<Value>().unwrap()["result"], before);
    let info = server.get("/collections/c").json::<Value>().unwrap();
    assert_eq!(info["result"]["points_count"], 3);
    assert_eq!(server.get("/telemetry").json::<Value>().unwrap()["result"]["id"], node);
    server.signal("INT");
    assert_eq!(server.wait(), Some(0));
}

#[test]
fn a_graceful_shutdown_finishes_the_requests_in_flight() {
    let folder = tempfile::tempdir().unwrap();
    let mut server = Server::start(folder.path(), &[]);
    server.put("/collections/c", &json!({"vectors": {"size": 2, "distance": "Dot"}}));
    let (mut stream, rest_of_body) = half_a_request(&server);
    server.signal("TERM");
    server.wait_for_event("shutting down: waiting for requests in flight");
    while TcpStream::connect(server.rest).is_ok() {
        std::thread::yield_now();
    }
    stream.write_all(rest_of_body.as_bytes()).unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    assert!(answer.starts_with("HTTP/1.1 200 OK"), "{answer}");
    assert!(answer.contains("\"completed\""), "{answer}");
    assert_eq!(server.wait(), Some(0));

    let server = Server::start(folder.path(), &[]);
    assert_eq!(server.get("/collections/c").json::<Value>().unwrap()["result"]["points_count"], 3);
}

#[test]
fn a_graceful_shutdown_ends_after_the_drain_timeout() {
    let folder = tempfile::tempdir().unwrap();
    let mut server = Server::start(folder.path(), &[("SERVICE__DRAIN_TIMEOUT_S", "0")]);
    server.put("/collections/c", &json!({"vectors": {"size": 2, "distance": "Dot"}}));
    let _never_ends = half_a_request(&server);
    server.signal("TERM");
    assert_eq!(server.wait(), Some(0));
    server.wait_for_event("requests in flight exceeded service.drain_timeout_s and are aborted");
}

#[test]
fn slow_requests_are_logged_with_their_plan() {
    let folder = tempfile::tempdir().unwrap();
    let mut server = Server::start(folder.path(), &[("SERVICE__SLOW_QUERY_SECS", "0")]);
    server.put("/collections/c", &json!({"vectors": {"size": 2, "distance": "Dot"}}));
    server.put("/collections/c/points?wait=true", &three_points());
    let logged = server.wait_for_event("slow request");
    assert_eq!(
        (&logged["level"], &logged["status"], &logged["collection"]),
        (&json!("WARN"), &json!(200), &json!("c"))
    );
    assert_eq!(logged["request"], "PUT /collections/{name}/points");
    assert!(logged["duration_s"].as_f64() > Some(0.0), "{logged}");
    let plan: Value = serde_json::from_str(logged["plan"].as_str().unwrap()).unwrap();
    assert_eq!(plan["stages"][0]["request"], json!({"what": "changing points", "limit": 3}));
}

#[test]
fn a_second_signal_ends_the_process_at_once() {
    let folder = tempfile::tempdir().unwrap();
    let mut server = Server::start(folder.path(), &[("SERVICE__DRAIN_TIMEOUT_S", "3600")]);
    server.put("/collections/c", &json!({"vectors": {"size": 2, "distance": "Dot"}}));
    let _never_ends = half_a_request(&server);
    server.signal("TERM");
    server.wait_for_event("shutting down: waiting for requests in flight");
    server.signal("TERM");
    assert_eq!(server.wait(), Some(130));
    Server::start(folder.path(), &[]);
}

#[test]
fn calls_on_connections_beyond_the_limit_wait() {
    let folder = tempfile::tempdir().unwrap();
    let server = Server::start(folder.path(), &[("SERVICE__MAX_CONNECTIONS", "1")]);
    let ask = |stream: &mut TcpStream| stream.write_all(b"GET /collections HTTP/1.1\r\nHost: x\r\n\r\n").unwrap();
    let mut first = TcpStream::connect(server.rest).unwrap();
    ask(&mut first);
    let mut byte = [0];
    first.read_exact(&mut byte).unwrap();
    let mut second = TcpStream::connect(server.rest).unwrap();
    ask(&mut second);
    second.set_read_timeout(Some(Duration::from_millis(200))).unwrap();
    let early = second.read(&mut byte).unwrap_err().kind();
    assert!(matches!(early, ErrorKind::WouldBlock | ErrorKind::TimedOut), "{early}");
    drop(first);
    second.set_read_timeout(Some(TIMEOUT)).unwrap();
    assert_eq!(second.read(&mut byte).unwrap(), 1);
}

#[test]
fn the_limit_of_open_files_is_raised_or_a_warning_is_logged() {
    let folder = tempfile::tempdir().unwrap();
    let limited = |limits: &str| start_limited(folder.path(), &[("SERVICE__MAX_CONNECTIONS", "1000")], limits);
    let warning = |server: &Server| server.seen.iter().find(|event| event["level"] == "WARN").cloned();
    let mut server = limited("ulimit -Sn 256 && ulimit -Hn 5000");
    assert!(server.get("/metrics").text().unwrap().contains("\nprocess_max_fds 5000\n"));
    assert_eq!(warning(&server), None);
    server.signal("TERM");
    assert_eq!(server.wait(), Some(0));
    let logged = warning(&limited("ulimit -n 3048")).unwrap();
    assert_eq!((&logged["limit"], &logged["connections"]), (&json!(3048), &json!(500)), "{logged}");
}

#[test]
fn a_public_server_without_api_keys_or_encryption_logs_a_warning() {
    let folder = tempfile::tempdir().unwrap();
    let warns_of = |server: &Server, risk: &str| {
        let warning = server.seen.iter().find(|event| event["level"] == "WARN" && event["host"] == "0.0.0.0");
        warning.unwrap().to_string().contains(risk)
    };
    let open = [("SERVICE__HOST", "0.0.0.0")];
    // As Qdrant has them.
    for name in ["collections", "raft_state.json"] {
        std::fs::create_dir(folder.path().join(name)).unwrap();
    }
    let mut server = Server::start(folder.path(), &open);
    assert!(warns_of(&server, "no key is set") && warns_of(&server, "not encrypted"));
    let warns = |server: &Server, what: &str| server.seen.iter().any(|event| event.to_string().contains(what));
    assert!(warns(&server, "docs/migrate.md") && !warns(&server, "read_only_api_key"), "{:?}", server.seen);
    server.signal("TERM");
    assert_eq!(server.wait(), Some(0));

    let [alternative, read_only] =
        ["SERVICE__ALT_API_KEY", "SERVICE__READ_ONLY_API_KEY"].map(|key| (key, "from a file\n"));
    let server = Server::start(folder.path(), &[("SERVICE__API_KEY", "0123"), alternative, read_only, open[0]]);
    assert!(!warns_of(&server, "key") && warns_of(&server, "not encrypted"));
    assert!(warns(&server, "service.read_only_api_key grants full access"), "{:?}", server.seen);
    let is_unusable = |key: &str| server.seen.iter().any(|event| event["level"] == "WARN" && event["setting"] == key);
    assert!(is_unusable("service.read_only_api_key") && !is_unusable("service.api_key"), "{:?}", server.seen);
    assert_eq!(server.get("/readyz").status(), 200);
    assert_eq!(server.get("/collections").status(), 401);
    let with_key = client().get(server.url("/collections")).header("api-key", "0123").send().unwrap();
    assert_eq!(with_key.status(), 200);
}

#[test]
fn settings_without_an_effect_are_logged() {
    let folder = tempfile::tempdir().unwrap();
    let settings = [
        ("GPU__GROUPS_COUNT", "1"),
        ("GPU__DEVICE_FILTER", "nvidia"),
        ("BACKUPS__S3_CONFIG__REGION", "eu-central-1"),
        ("LOG_LEVEL", "verbose"),
        ("TLS__CERT", "a"),
        ("BACKUPS__KEEP", "9"),
    ];
    let mut command = command(folder.path(), &settings);
    command.env("QUIVER_SERVICE_API_KEY", "hush");
    let server = Server::spawn(command);
    let warnings = || server.seen.iter().filter(|event| event["level"] == "WARN");
    let named: Vec<&str> = warnings().filter_map(|event| event["setting"].as_str()).collect();
    assert_eq!(named, ["gpu.groups_count", "backups", "backups.s3_config", "tls.cert", "gpu"]);
    let misnamed = warnings().find(|event| event["variable"] == "QUIVER_SERVICE_API_KEY").unwrap();
    assert!(misnamed["message"].as_str().unwrap().contains("QUIVER__SERVICE__API_KEY"), "{misnamed}");
    assert!(warnings().any(|event| event["log_level"] == "verbose"), "{:?}", server.seen);
    assert!(!format!("{:?}", server.seen).contains("hush"));
}

#[test]
fn completions_that_nobody_reads_are_an_error_and_no_panic() {
    let (reader, writer) = std::io::pipe().unwrap();
    drop(reader);
    let mut command = Command::new(env!("CARGO_BIN_EXE_quiver"));
    let Output { status, stderr, .. } = command.args(["completions", "bash"]).stdout(writer).output().unwrap();
    let stderr = String::from_utf8(stderr).unwrap();
    assert!(status.code() == Some(1) && stderr.starts_with("error: "), "{stderr}");
}

#[test]
fn a_start_with_an_unknown_setting_fails_and_names_it() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("settings.yaml");
    std::fs::write(&file, "service:\n  http_prot: 1\n").unwrap();
    check_refused(
        command(folder.path(), &[]).arg("--config").arg(&file),
        2,
        &["error: unknown setting `service.http_prot` in ", "settings.yaml", "is `service.http_port` meant?"],
    );
    check_refused(
        &mut command(folder.path(), &[("STORAGE__PATH", "x")]),
        2,
        &["error: unknown setting `storage.path` in the environment", "is QUIVER__STORAGE__STORAGE_PATH meant?"],
    );
}

#[test]
fn manual_pages_and_completions_are_written_or_the_reason_is_named() {
    let folder = tempfile::tempdir().unwrap();
    let quiver = || Command::new(env!("CARGO_BIN_EXE_quiver"));
    let pages = folder.path().join("new/pages");
    assert!(quiver().arg("man").arg(&pages).status().unwrap().success());
    let page = pages.join("quiver-serve.1");
    assert!(page.exists());
    check_refused(
        quiver().arg("man").arg(&page),
        1,
        &["error: cannot write the manual pages into ", "quiver-serve.1: "],
    );
    let full = std::fs::File::options().write(true).open("/dev/full").unwrap();
    let ended = quiver().args(["completions", "bash"]).stdout(full).output().unwrap();
    let stderr = String::from_utf8(ended.stderr).unwrap();
    assert_eq!((ended.status.code(), stderr.lines().count()), (Some(1), 1), "{stderr}");
}

#[test]
fn a_start_on_a_used_port_fails_and_names_it() {
    let folder = tempfile::tempdir().unwrap();
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = taken.local_addr().unwrap();
    for (flag, transport, setting) in [
        ("--http-port", "REST", "`service.http_port`"),
        ("--grpc-port", "gRPC", "`service.grpc_port`"),
        ("--peer-port", "other nodes", "`cluster.p2p.port`"),
    ] {
        check_refused(
            command(folder.path(), &[("CLUSTER__ENABLED", "true")]).args([flag, &address.port().to_string()]),
            3,
            &[&format!("error: cannot listen on {address} for {transport}: "), setting],
        );
    }
}

#[test]
fn a_start_in_a_folder_in_use_fails_and_names_it() {
    let folder = tempfile::tempdir().unwrap();
    let server = Server::start(folder.path(), &[]);
    let name = folder.path().display().to_string();
    check_refused(&mut command(folder.path(), &[]), 4, &[&name, "in use by another process"]);
    assert_eq!(server.get("/readyz").status(), 200);
}

#[test]
fn a_start_in_an_unusable_folder_fails_and_names_it() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("file");
    std::fs::write(&file, "").unwrap();
    check_refused(&mut command(&file, &[]), 6, &[&file.display().to_string()]);
}

#[test]
fn a_start_with_a_damaged_log_database_fails() {
    let folder = tempfile::tempdir().unwrap();
    let mut server = Server::start(folder.path(), &[]);
    server.signal("TERM");
    assert_eq!(server.wait(), Some(0));
    let raftdb = folder.path().join("raftdb");
    std::fs::write(raftdb.join("db/CURRENT"), "MANIFEST-999999\n").unwrap();
    check_refused(&mut command(folder.path(), &[]), 5, &[&raftdb.display().to_string(), "is damaged: "]);
}

#[test]
fn a_server_exits_after_a_disk_error_and_keeps_all_acknowledged_writes() {
    let folder = tempfile::tempdir().unwrap();
    let mut command = command(folder.path(), &[]);
    command.stderr(Stdio::piped());
    // SAFETY: signal() may be called between fork and exec.
    unsafe {
        command.pre_exec(|| {
            libc::signal(libc::SIGXFSZ, libc::SIG_IGN);
            Ok(())
        });
    }
    let mut server = Server::spawn(command);
    server.put("/collections/c", &json!({"vectors": {"size": 2, "distance": "Dot"}}));
    // From here on writes beyond 2 MiB of a file fail.
    let limit = ["--fsize=2097152", "--pid", &server.process.id().to_string()];
    assert!(Command::new("prlimit").args(limit).status().unwrap().success());
    let deadline = Instant::now() + TIMEOUT;
    let mut acknowledged = Vec::new();
    for id in 1.. {
        if server.process.try_wait().unwrap().is_some() {
            break;
        }
        assert!(Instant::now() < deadline, "still running after {} points", acknowledged.len());
        let point = json!({"id": id, "vector": [1.0, 0.0], "payload": {"text": "x".repeat(100_000)}});
        let url = server.url("/collections/c/points?wait=true");
        let answer = client().put(url).json(&json!({"points": [point]})).send();
        if answer.is_ok_and(|answer| answer.status() == 200) {
            acknowledged.push(id);
        }
    }
    assert_eq!(server.wait(), Some(6));
    let mut stderr = String::new();
    server.process.stderr.take().unwrap().read_to_string(&mut stderr).unwrap();
    assert!(stderr.starts_with("error: ") && stderr.contains("File too large"), "{stderr}");
    assert!(!acknowledged.is_empty());

    let server = Server::start(folder.path(), &[]);
    for id in acknowledged {
        assert_eq!(server.get(&format!("/collections/c/points/{id}")).status(), 200, "point {id}");
    }
}

#[test]
fn snapshots_given_as_flags_are_recovered_at_start() {
    let (folder, snapshots) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let settings = [("STORAGE__SNAPSHOTS_PATH", snapshots.path().to_str().unwrap())];
    let mut server = Server::start(folder.path(), &settings);
    server.put("/collections/c", &json!({"vectors": {"size": 2, "distance": "Dot"}}));
    server.put("/collections/c/points?wait=true", &json!({"points": [{"id": 1, "vector": [1, 2]}]}));
    let alias = json!({"actions": [{"create_alias": {"collection_name": "c", "alias_name": "x"}}]});
    let answer = client().post(server.url("/collections/aliases")).json(&alias).send().unwrap();
    assert_eq!(answer.status(), 200);
    let make = |path: &str| {
        let made: Value = client().post(server.url(path)).send().unwrap().json().unwrap();
        made["result"]["name"].as_str().unwrap().to_owned()
    };
    let full = snapshots.path().join(make("/snapshots"));
    let single = snapshots.path().join("c").join(make("/collections/c/snapshots"));
    server.signal("TERM");
    assert_eq!(server.wait(), Some(0));

    let count = |server: &Server, name: &str| {
        let answer = client().post(server.url(&format!("/collections/{name}/points/count"))).json(&json!({})).send();
        answer.unwrap().json::<Value>().unwrap()["result"]["count"].as_u64()
    };
    let fresh = tempfile::tempdir().unwrap();
    let with = |arguments: &[&str]| {
        let mut command = command(fresh.path(), &settings);
        command.args(arguments);
        command
    };
    let full = full.to_str().unwrap();
    let mut server = Server::spawn(with(&["--storage-snapshot", full]));
    assert_eq!((count(&server, "c"), count(&server, "x")), (Some(1), Some(1)));
    server.signal("TERM");
    assert_eq!(server.wait(), Some(0));
    // An existing collection is not overwritten: a second start with the same flags fails.
    check_refused(&mut with(&["--storage-snapshot", full]), 7, &["collection c already exists", "--force-snapshot"]);
    check_refused(&mut with(&["--snapshot", "/no/such.snapshot:d"]), 7, &["cannot recover from the snapshot"]);
    let named = format!("{}:d", single.display());
    let mut server = Server::spawn(with(&["--snapshot", &named]));
    assert_eq!((count(&server, "c"), count(&server, "d")), (Some(1), Some(1)));
    server.signal("TERM");
    assert_eq!(server.wait(), Some(0));
    let server = Server::spawn(with(&["--storage-snapshot", full, "--force-snapshot"]));
    assert_eq!((count(&server, "c"), count(&server, "d")), (Some(1), Some(1)));
}
