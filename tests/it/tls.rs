//! Encryption of what clients send, and of what nodes send each other (docs/secure.md).

use std::fs;
use std::io::Read;
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::process::{Command, Output};
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use quiver_proto::qdrant as pb;
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, date_time_ymd};
use reqwest::Method;
use reqwest::blocking::{Client, ClientBuilder};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConnection, RootCertStore};
use serde_json::{Value, json};
use tonic::transport::{ClientTlsConfig, Endpoint};

use crate::cluster::{Nodes, WRITE, points, wait_until};
use crate::connections::{TWO_SERVED, check_grpc, check_rest};
use crate::process::{Server, TIMEOUT, check_refused, command};

/// 2100, in seconds since 1970.
const FAR_AWAY: u64 = 4_102_444_800;

/// Signs certificates.
pub(crate) struct Authority {
    pem: String,
    issuer: Issuer<'static, KeyPair>,
}

impl Authority {
    pub(crate) fn new(name: &str) -> Authority {
        let mut params = CertificateParams::new(Vec::<String>::new()).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.distinguished_name.push(DnType::CommonName, name);
        let key = KeyPair::generate().unwrap();
        Authority { pem: params.self_signed(&key).unwrap().pem(), issuer: Issuer::new(params, key) }
    }

    /// Writes a certificate for this machine (`cert.pem`), its key (`key.pem`), both together (`both.pem`), and the
    /// authority's certificate (`ca.pem`).
    pub(crate) fn sign(&self, folder: &Path) {
        self.sign_until(FAR_AWAY, folder);
    }

    /// As `sign`. The certificate expires at this time, in seconds since 1970.
    fn sign_until(&self, expires: u64, folder: &Path) {
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::new(["localhost", "127.0.0.1"].map(str::to_owned)).unwrap();
        params.not_after = date_time_ymd(1970, 1, 1) + Duration::from_secs(expires);
        let cert = params.signed_by(&key, &self.issuer).unwrap().pem();
        let key = key.serialize_pem();
        fs::write(folder.join("both.pem"), format!("{cert}{key}")).unwrap();
        fs::write(folder.join("key.pem"), key).unwrap();
        fs::write(folder.join("cert.pem"), cert).unwrap();
        fs::write(folder.join("ca.pem"), &self.pem).unwrap();
    }

    /// A client that trusts this authority only.
    fn client(&self) -> ClientBuilder {
        quiver_tls::install_provider();
        let authority = reqwest::Certificate::from_pem(self.pem.as_bytes()).unwrap();
        Client::builder().timeout(TIMEOUT).tls_certs_only([authority])
    }

    /// The same over gRPC.
    fn grpc_client(&self) -> ClientTlsConfig {
        ClientTlsConfig::new().ca_certificate(tonic::transport::Certificate::from_pem(&self.pem))
    }
}

/// The settings `tls` with the files of a folder, and further settings.
fn with_files<'a>(folder: &'a Path, more: &[(&'a str, &'a str)]) -> Vec<(&'a str, String)> {
    let files = [("TLS__CERT", "cert.pem"), ("TLS__KEY", "key.pem"), ("TLS__CA_CERT", "ca.pem")];
    let files = files.into_iter().map(|(setting, name)| (setting, folder.join(name).to_str().unwrap().to_owned()));
    files.chain(more.iter().map(|(setting, value)| (*setting, (*value).to_owned()))).collect()
}

fn borrowed<'a>(settings: &'a [(&'a str, String)]) -> Vec<(&'a str, &'a str)> {
    settings.iter().map(|(setting, value)| (*setting, value.as_str())).collect()
}

/// A server whose clients have to encrypt.
fn start(folder: &Path, more: &[(&str, &str)]) -> Server {
    let more = [&[("SERVICE__ENABLE_TLS", "true")][..], more].concat();
    Server::start(&folder.join("data"), &borrowed(&with_files(folder, &more)))
}

fn is_served(server: &Server, client: ClientBuilder) -> bool {
    let answer = client.build().unwrap().get(format!("https://{}/readyz", server.rest)).send();
    answer.is_ok_and(|answer| answer.status() == 200)
}

fn is_served_over_grpc(server: &Server, tls: ClientTlsConfig) -> bool {
    let endpoint = Endpoint::from_shared(format!("https://{}", server.grpc)).unwrap().tls_config(tls).unwrap();
    let health = async {
        let channel = endpoint.timeout(TIMEOUT).connect().await.ok()?;
        let mut client = pb::qdrant_client::QdrantClient::new(channel);
        client.health_check(pb::HealthCheckRequest {}).await.ok()
    };
    tokio::runtime::Runtime::new().unwrap().block_on(health).is_some()
}

/// The protocol that the server chooses from these; `None` if it ends the handshake.
fn negotiated(address: SocketAddr, authority: &Authority, protocols: &[&str]) -> Option<String> {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(authority.pem.as_bytes()).unwrap()).unwrap();
    let mut config = quiver_tls::client_builder().with_root_certificates(roots).with_no_client_auth();
    config.alpn_protocols = protocols.iter().map(|protocol| protocol.as_bytes().to_vec()).collect();
    let mut connection = ClientConnection::new(Arc::new(config), ServerName::from(address.ip())).unwrap();
    connection.complete_io(&mut TcpStream::connect(address).unwrap()).ok()?;
    connection.alpn_protocol().map(|protocol| String::from_utf8(protocol.to_vec()).unwrap())
}

fn quiver(folder: &Path, words: &str) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_quiver"));
    command.current_dir(folder).args(words.split_whitespace()).output().unwrap()
}

#[test]
fn clients_have_to_encrypt_and_trust_the_authority() {
    let folder = tempfile::tempdir().unwrap();
    let (authority, other) = (Authority::new("ours"), Authority::new("another"));
    authority.sign(folder.path());
    let server = start(folder.path(), &[]);
    assert!(is_served(&server, authority.client()) && is_served_over_grpc(&server, authority.grpc_client()));
    assert!(!is_served(&server, other.client()) && !is_served_over_grpc(&server, other.grpc_client()));
    assert!(crate::process::client().get(server.url("/readyz")).send().is_err(), "not without encryption");

    let chosen = |address, protocols: &[&str]| negotiated(address, &authority, protocols);
    assert_eq!(chosen(server.rest, &["http/1.1", "h2"]).as_deref(), Some("h2"));
    assert_eq!(chosen(server.rest, &["http/1.1"]).as_deref(), Some("http/1.1"));
    assert_eq!(chosen(server.grpc, &["http/1.1", "h2"]).as_deref(), Some("h2"));
    assert_eq!(chosen(server.grpc, &["http/1.1"]), None);

    // The program's own clients.
    let vectors: Vec<Vec<f32>> = (0..10).map(|at| vec![at as f32, 1.0]).collect();
    crate::bench::write_vectors(&folder.path().join("base.npy"), &vectors);
    for (transport, address) in [("grpc", server.grpc), ("rest", server.rest)] {
        let load = format!(
            "bench load --base base.npy --metric dot --on-existing replace --transport {transport} --url https://{address}"
        );
        let loaded = quiver(folder.path(), &format!("{load} --ca-cert ca.pem"));
        assert!(loaded.status.success(), "{}", String::from_utf8_lossy(&loaded.stderr));
        assert_eq!(quiver(folder.path(), &load).status.code(), Some(1), "the system does not know the authority");
    }
    let status = format!("cluster status --url https://{}", server.rest);
    let alone = quiver(folder.path(), &format!("{status} --ca-cert ca.pem"));
    assert!(String::from_utf8_lossy(&alone.stderr).contains("belongs to no cluster"), "{alone:?}");
    assert_eq!(quiver(folder.path(), &status).status.code(), Some(1));
    let missing = quiver(folder.path(), &format!("{status} --ca-cert missing.pem"));
    assert!(missing.status.code() == Some(2) && String::from_utf8_lossy(&missing.stderr).contains("missing.pem"));
}

#[test]
fn clients_have_to_show_a_certificate_if_it_is_verified() {
    let (folder, elsewhere) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (authority, other) = (Authority::new("ours"), Authority::new("another"));
    authority.sign(folder.path());
    other.sign(elsewhere.path());
    let server = start(folder.path(), &[("SERVICE__VERIFY_HTTPS_CLIENT_CERTIFICATE", "true")]);
    assert!(!is_served(&server, authority.client()) && !is_served_over_grpc(&server, authority.grpc_client()));
    for (from, is_known) in [(&folder, true), (&elsewhere, false)] {
        let both = fs::read(from.path().join("both.pem")).unwrap();
        let client = authority.client().identity(reqwest::Identity::from_pem(&both).unwrap());
        assert_eq!(is_served(&server, client), is_known);
        let client = authority.grpc_client().identity(tonic::transport::Identity::from_pem(&both, &both));
        assert_eq!(is_served_over_grpc(&server, client), is_known);
    }
    let status = format!("cluster status --url https://{} --ca-cert ca.pem", server.rest);
    assert_eq!(quiver(folder.path(), &status).status.code(), Some(1));
    let shown = quiver(folder.path(), &format!("{status} --cert both.pem"));
    assert!(String::from_utf8_lossy(&shown.stderr).contains("belongs to no cluster"), "{shown:?}");
}

#[test]
fn a_replaced_certificate_is_used_without_a_restart() {
    let folder = tempfile::tempdir().unwrap();
    let (old, new) = (Authority::new("old"), Authority::new("new"));
    old.sign(folder.path());
    let server = start(folder.path(), &[]);
    assert!(is_served(&server, old.client()) && !is_served(&server, new.client()));
    new.sign(folder.path());
    wait_until("the new certificate is used", || is_served(&server, new.client()));
    assert!(!is_served(&server, old.client()));
    assert!(is_served_over_grpc(&server, new.grpc_client()));
}

#[test]
fn a_certificate_that_expires_soon_is_reported() {
    const DAY_S: u64 = 24 * 60 * 60;
    let folder = tempfile::tempdir().unwrap();
    let authority = Authority::new("ours");
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs();
    let soon = now + 5 * DAY_S + DAY_S / 2;
    authority.sign_until(soon, folder.path());
    let mut server = start(folder.path(), &[("TLS__CERT_TTL", "1")]);
    let message = "the certificate in `tls.cert` expires soon: clients and other nodes will refuse it";
    let warning = server.event(message).unwrap();
    assert_eq!((&warning["level"], &warning["days_left"]), (&json!("WARN"), &json!(5)));
    let url = format!("https://{}/metrics", server.rest);
    let reported = || {
        let metrics = authority.client().build().unwrap().get(&url).send().ok()?.text().ok()?;
        let mut lines = metrics.lines();
        lines.find_map(|line| line.strip_prefix("quiver_certificate_expiry_timestamp_seconds ")?.parse::<u64>().ok())
    };
    assert_eq!(reported(), Some(soon));

    authority.sign_until(now - DAY_S, folder.path());
    server.wait_for_event("the certificate in `tls.cert` has expired: clients and other nodes refuse it");
    authority.sign(folder.path());
    wait_until("the new certificate is reported", || reported() == Some(FAR_AWAY));
}

#[test]
fn clients_that_never_finish_their_handshake_stop_nobody() {
    let folder = tempfile::tempdir().unwrap();
    let authority = Authority::new("ours");
    authority.sign(folder.path());
    let server = start(folder.path(), &[TWO_SERVED]);
    // If one handshake waited for another, this would take minutes.
    let silent: Vec<TcpStream> = [server.rest, server.grpc]
        .into_iter()
        .flat_map(|address| (0..50).map(move |_| TcpStream::connect(address).unwrap()))
        .collect();
    assert!(is_served(&server, authority.client()) && is_served_over_grpc(&server, authority.grpc_client()));
    for mut stream in silent {
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        assert_eq!(stream.read(&mut [0]).unwrap(), 0, "it is closed after a while");
    }
}

#[test]
fn health_checks_are_answered_when_all_places_are_taken() {
    let folder = tempfile::tempdir().unwrap();
    let authority = Authority::new("ours");
    authority.sign(folder.path());
    let server = start(folder.path(), &[TWO_SERVED]);
    check_rest(&format!("https://{}", server.rest), || authority.client().build().unwrap());
    let grpc = Endpoint::from_shared(format!("https://{}", server.grpc)).unwrap();
    check_grpc(&grpc.tls_config(authority.grpc_client()).unwrap());
}

#[test]
fn a_start_with_an_unusable_certificate_fails_and_names_it() {
    let folder = tempfile::tempdir().unwrap();
    Authority::new("ours").sign(folder.path());
    fs::write(folder.path().join("key.pem"), "no key").unwrap();
    let settings = with_files(folder.path(), &[("SERVICE__ENABLE_TLS", "true")]);
    let mut command = command(&folder.path().join("data"), &borrowed(&settings));
    check_refused(&mut command, 8, &["error: setting `tls.key` is invalid: ", "key.pem: "]);
}

/// Encryption between nodes, in the second round of the change to it.
const REQUIRED: &[(&str, &str)] = &[("CLUSTER__P2P__ENABLE_TLS", "true")];
/// In the first round.
const ALLOWED: &[(&str, &str)] = &[("CLUSTER__P2P__ENABLE_TLS", "true"), ("CLUSTER__P2P__ALLOW_PLAIN", "true")];

fn create_collection(nodes: &Nodes) {
    let config = json!({"vectors": {"size": 2, "distance": "Dot"}, "replication_factor": 3});
    nodes.result(0, Method::PUT, "/collections/c", &config);
}

#[test]
fn nodes_verify_each_others_certificates() {
    let (folder, elsewhere) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    Authority::new("ours").sign(folder.path());
    Authority::new("another").sign(elsewhere.path());
    let nodes = Nodes::start_with(3, &borrowed(&with_files(folder.path(), REQUIRED)));
    create_collection(&nodes);
    for node in 0..3 {
        nodes.result(node, Method::PUT, WRITE, &points(node as u64 * 10..node as u64 * 10 + 10));
        assert_eq!(nodes.count((node + 1) % 3), (node + 1) * 10);
    }
    let first = nodes.servers[0].event("listening for other nodes").unwrap()["address"].as_str().unwrap().to_owned();
    let bootstrap = format!("https://{first}");
    let joining =
        [("CLUSTER__ENABLED", "true"), ("CLUSTER__P2P__PORT", "0"), ("CLUSTER__BOOTSTRAP", bootstrap.as_str())];
    let with_other_certificate = with_files(elsewhere.path(), &[&joining[..], REQUIRED].concat());
    for (name, settings, why) in [
        ("plain", joining.to_vec(), "that node uses TLS"),
        ("other", borrowed(&with_other_certificate), "UnknownIssuer"),
    ] {
        let mut stranger = Server::launch(command(&elsewhere.path().join(name), &settings));
        let refused: Value = stranger.wait_for_event("cannot join a cluster yet; retrying");
        assert!(refused["error"].as_str().unwrap().contains(why), "{refused}");
    }
    assert_eq!(nodes.get(0, "/cluster")["peers"].as_object().unwrap().len(), 3);
}

#[test]
fn a_running_cluster_changes_to_encryption_node_by_node() {
    let folder = tempfile::tempdir().unwrap();
    Authority::new("ours").sign(folder.path());
    let mut nodes = Nodes::start_with(3, &[]);
    create_collection(&nodes);
    let mut written = 0;
    for round in [ALLOWED, REQUIRED] {
        for node in 0..3 {
            nodes.restart_with(node, &borrowed(&with_files(folder.path(), round)));
            for asked in 0..3 {
                nodes.result(asked, Method::PUT, WRITE, &points(written..written + 10));
                written += 10;
                assert_eq!(nodes.count((asked + 1) % 3), written);
            }
        }
    }
}
