//! Nodes that communicate over loopback: groups, large entries, interrupted snapshots, wrong credentials, encryption.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures::StreamExt;
use futures::future::BoxFuture;
use quiver_meter::Budget;
use quiver_model::ShardId;
use quiver_raft::testing::{SHARD, TestMachine, open_logs, settings};
use quiver_raft::{Change, Group, Message, Node, Peer, Settings, SnapshotFiles, Transport, TransportError};
use quiver_tls::testing::self_signed;
use quiver_tls::{Certificates, TlsSettings};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;

use super::*;
use crate::transfer::{Inbox, read_parts};

struct Member {
    id: u64,
    address: String,
    node: Arc<Node>,
    machine: Arc<TestMachine>,
    group: Group,
    serving: JoinHandle<()>,
    _folder: TempDir,
}

fn credentials() -> Credentials {
    Credentials { cluster: "tests".to_owned(), key: Some("secret".to_owned()), alt_key: None, tls: None }
}

fn peer_settings() -> PeerSettings {
    let snapshot_silence_max = Duration::from_secs(60);
    PeerSettings { credentials: credentials(), snapshot_bytes_per_s: 1 << 30, snapshot_silence_max }
}

/// Admits every node but 13.
struct TestJoinHandler;

impl JoinHandler for TestJoinHandler {
    fn admit(&self, request: JoinRequest) -> BoxFuture<'static, Result<JoinResponse, String>> {
        let response =
            || JoinResponse { cluster: "tests".to_owned(), nodes: [(request.id, request.address.clone())].into() };
        let answer = if request.id == 13 { Err("it was removed".to_owned()) } else { Ok(response()) };
        Box::pin(std::future::ready(answer))
    }

    /// The others can do without node 3, and without node 4 once that has given up its id.
    fn check_replaceable(&self, address: String, given_up: Option<u64>) -> BoxFuture<'_, Result<u64, String>> {
        let node = self.node_at(&address).filter(|node| *node == 3 || given_up == Some(*node));
        Box::pin(std::future::ready(node.ok_or_else(|| "it is needed".to_owned())))
    }

    fn node_at(&self, address: &str) -> Option<u64> {
        [("c:1", 3), ("d:1", 4)].into_iter().find(|(known, _)| *known == address).map(|(_, node)| node)
    }

    fn cluster(&self) -> Option<String> {
        Some("here".to_owned())
    }

    fn own(&self) -> Option<(u64, String)> {
        Some((3, "c:1".to_owned()))
    }
}

/// Answers with the request.
struct Echo;

impl RequestHandler for Echo {
    fn answer(&self, body: Vec<u8>, _within: Duration) -> BoxFuture<'_, Result<Vec<u8>, String>> {
        Box::pin(std::future::ready(Ok(body)))
    }

    /// One byte per chunk; a zero ends the stream with an error.
    fn fetch(&self, body: Vec<u8>, _within: Duration) -> BoxFuture<'_, Result<AnswerStream, String>> {
        let piece = |byte| if byte == 0 { Err("a zero".to_owned()) } else { Ok(vec![byte]) };
        Box::pin(std::future::ready(Ok(futures::stream::iter(body).map(piece).boxed())))
    }
}

fn connections(listener: TcpListener) -> impl futures::Stream<Item = std::io::Result<TcpStream>> {
    futures::stream::unfold(listener, |listener| async move {
        let accepted = listener.accept().await.map(|(stream, _)| stream);
        Some((accepted, listener))
    })
}

async fn start(state: &Arc<AddressBook>, settings: Settings, founds: bool) -> Member {
    start_with(peer_settings(), state, settings, founds).await
}

async fn start_with(peers: PeerSettings, state: &Arc<AddressBook>, settings: Settings, founds: bool) -> Member {
    let folder = tempfile::tempdir().unwrap();
    let clients = PeerClients::new(peers, Arc::clone(state));
    let node = Arc::new(Node::connected(open_logs(folder.path()), settings, Arc::new(clients)));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let stop = std::future::pending();
    let parts = (Arc::clone(&node), Arc::new(Echo) as Arc<dyn RequestHandler>);
    let serving = serve(connections(listener), parts, Arc::new(TestJoinHandler), credentials(), stop);
    let serving = tokio::spawn(async move { serving.await.unwrap() });
    let machine = Arc::new(TestMachine::default());
    let group = match founds {
        true => node.start_group(SHARD, Arc::clone(&machine) as _).await.unwrap(),
        false => node.join_group(SHARD, Arc::clone(&machine) as _).await.unwrap(),
    };
    Member { id: node.id().unwrap(), address, node, machine, group, serving, _folder: folder }
}

/// Starts a group of `count` voters, which share an address book.
async fn start_members(settings: Settings, count: usize) -> (Arc<AddressBook>, Vec<Member>) {
    let state = Arc::new(AddressBook::default());
    let mut members = vec![start(&state, settings, true).await];
    for _ in 1..count {
        members.push(start(&state, settings, false).await);
    }
    state.set(members.iter().map(|member| (member.id, member.address.clone())).collect());
    for member in &members[1..] {
        let added = Peer { id: member.id, address: member.address.clone() };
        members[0].group.change(Change::AddLearner(added)).await.unwrap();
    }
    members[0].group.change(Change::SetVoters(members.iter().map(|member| member.id).collect())).await.unwrap();
    (state, members)
}

async fn wait_until_equal(members: &[Member]) -> Vec<Vec<u8>> {
    for _ in 0..3_000 {
        let applied: Vec<_> = members.iter().map(|member| member.group.status().applied).collect();
        if applied[0].is_some() && applied.iter().all(|one| *one == applied[0]) {
            let commands = members[0].machine.commands();
            assert!(members.iter().all(|member| member.machine.commands() == commands));
            return commands;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    panic!("the replicas do not converge");
}

async fn stop(members: Vec<Member>) {
    for member in members {
        member.node.shutdown().await.unwrap();
        member.serving.abort();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_streamed_answer_is_complete_or_ends_with_an_error() {
    let (state, members) = start_members(settings(), 1).await;
    let clients = PeerClients::new(peer_settings(), Arc::clone(&state));
    let to = |id| Peer { id, address: members[0].address.clone() };
    let fetched = async |body: &[u8]| {
        let pieces = clients.fetch(&to(members[0].id), body.to_vec(), Duration::from_secs(10)).await.unwrap();
        pieces.collect::<Vec<_>>().await
    };
    let whole: Vec<u8> = fetched(&[1, 2, 3]).await.into_iter().flat_map(Result::unwrap).collect();
    assert_eq!(whole, [1, 2, 3]);
    let cut = fetched(&[1, 0, 3]).await;
    assert_eq!((cut.len(), cut[0].as_deref().unwrap()), (2, [1].as_slice()));
    assert!(matches!(&cut[1], Err(TransportError::NoAnswer { why, .. }) if why.contains("a zero")), "{cut:?}");
    let wrong_node = clients.fetch(&to(members[0].id + 1), vec![1], Duration::from_secs(10)).await;
    assert!(matches!(wrong_node.err(), Some(TransportError::Unreachable { .. })));
    stop(members).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_may_be_larger_than_any_write() {
    let (state, members) = start_members(settings(), 1).await;
    let clients = PeerClients::new(peer_settings(), state);
    let to = Peer { id: members[0].id, address: members[0].address.clone() };
    // The answer ends at the second byte.
    let mut large = vec![0; 161 << 20];
    large[0] = 1;
    let mut pieces = clients.fetch(&to, large, Duration::from_secs(60)).await.unwrap();
    assert_eq!(pieces.next().await.unwrap().unwrap(), [1]);
    stop(members).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_replicates_over_the_network() {
    let settings = Settings { queue_bytes_max: 128 << 20, ..settings() };
    let (_, members) = start_members(settings, 3).await;
    for number in 0..90u32 {
        members[number as usize % 3].group.propose(number.to_be_bytes().to_vec()).await.unwrap();
    }
    // Larger than gRPC's default message limit, and than one read of the log.
    let large = vec![7; 20 << 20];
    members[1].group.propose(large.clone()).await.unwrap();
    for member in &members {
        member.group.read_barrier().await.unwrap();
        assert_eq!(member.machine.commands().len(), 91);
    }
    assert!(wait_until_equal(&members).await.contains(&large));
    stop(members).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_survives_the_loss_of_its_leader() {
    let (_, mut members) = start_members(settings(), 3).await;
    let leader = members.remove(members.iter().position(|member| member.group.status().is_leader).unwrap());
    leader.group.propose(vec![1]).await.unwrap();
    stop(vec![leader]).await;
    members[0].group.propose(vec![2]).await.unwrap();
    members[1].group.read_barrier().await.unwrap();
    assert_eq!(members[1].machine.commands(), [vec![1], vec![2]]);
    stop(members).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_is_starting_refuses_everything_at_once() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let refusing = tokio::spawn(refuse(connections(listener)));
    let clients = PeerClients::new(peer_settings(), Arc::default());
    let to = Peer { id: 1, address: address.clone() };
    for kind in [MessageKind::Heartbeat, MessageKind::ReadIndex] {
        let message = Message { shard: SHARD, kind, body: Vec::new() };
        let answer = clients.ask(&to, message, Duration::from_secs(60)).await;
        assert!(matches!(answer, Err(TransportError::Unreachable { .. })), "{answer:?}");
    }
    // It may have data, so it must not be taken for a node without a cluster.
    assert!(cluster_of(&address, credentials()).await.is_err());
    refusing.abort();
}

/// Forwards connections to `to`, and closes the first one after `cut_after` bytes.
async fn cutting_proxy(to: String, cut_after: u64, carried: Arc<AtomicU64>) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        let mut cut_after = Some(cut_after);
        while let Ok((mut from, _)) = listener.accept().await {
            let (to, limit, carried) = (to.clone(), cut_after.take(), Arc::clone(&carried));
            tokio::spawn(async move {
                let mut to = TcpStream::connect(to).await.unwrap();
                let (mut from_read, mut from_write) = from.split();
                let (mut to_read, mut to_write) = to.split();
                let there = async {
                    let mut bytes = vec![0; 16 << 10];
                    let mut sum = 0;
                    while let Ok(read @ 1..) = from_read.read(&mut bytes).await {
                        sum += read as u64;
                        carried.fetch_add(read as u64, Ordering::SeqCst);
                        if limit.is_some_and(|limit| sum > limit) || to_write.write_all(&bytes[..read]).await.is_err() {
                            return;
                        }
                    }
                };
                let back = tokio::io::copy(&mut to_read, &mut from_write);
                tokio::select! { () = there => {}, _ = back => {} }
            });
        }
    });
    address
}

#[tokio::test(flavor = "multi_thread")]
async fn an_interrupted_snapshot_resumes_where_it_stopped() {
    let (state, members) = start_members(settings(), 1).await;
    let (source, noise) = (&members[0], (0..12 << 20).map(|i: u32| (i.wrapping_mul(2_654_435_761) >> 24) as u8));
    let noise: Vec<u8> = noise.collect();
    for part in noise.chunks(900 << 10) {
        source.group.propose(part.to_vec()).await.unwrap();
    }
    let target = start(&state, settings(), false).await;
    let carried = Arc::new(AtomicU64::new(0));
    let proxy = cutting_proxy(target.address.clone(), 7 << 20, Arc::clone(&carried)).await;
    let files = tempfile::tempdir().unwrap();
    std::fs::write(files.path().join("a"), &noise).unwrap();
    std::fs::write(files.path().join("b"), b"").unwrap();
    std::fs::write(files.path().join("c"), &noise[..100]).unwrap();
    let client = PeerClients::new(peer_settings(), Arc::new(AddressBook::default()));
    let to = Peer { id: target.id, address: proxy.to_string() };
    // The header is invalid, so the refusal shows that the whole snapshot has arrived.
    let answer = client.send_snapshot(&to, SHARD, vec![1, 2, 3], SnapshotFiles::of(files)).await;
    assert!(
        matches!(&answer, Err(TransportError::NoAnswer { why, .. }) if why.contains("a peer's message")),
        "{answer:?}"
    );
    let carried = carried.load(Ordering::SeqCst);
    assert!((12 << 20..17 << 20).contains(&carried), "{carried} bytes for 12 MiB, interrupted after 7 MiB");
    stop(vec![target]).await;
    stop(members).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_whose_sender_has_given_up_is_removed() {
    let (scratch, inbox) = (tempfile::tempdir().unwrap(), Arc::new(Inbox::new(Duration::from_millis(500))));
    let offer = pb::SnapshotOffer { transfer: "1".to_owned(), ..Default::default() };
    inbox.offer(offer, || tempfile::tempdir_in(scratch.path())).await.unwrap();
    let folder_count = || std::fs::read_dir(scratch.path()).unwrap().count();
    assert_eq!(folder_count(), 1);
    for _ in 0..2_000 {
        if folder_count() == 0 {
            return;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    panic!("its files are still there");
}

#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_that_has_filled_the_disk_is_removed() {
    use tonic::Code;
    use tonic::transport::Endpoint;

    let target = start(&Arc::default(), settings(), true).await;
    let scratch = target.node.receiving_folder(SHARD, 0).unwrap().path().parent().unwrap().to_owned();
    let folders = || std::fs::read_dir(&scratch).unwrap().map(|folder| folder.unwrap().path()).collect::<Vec<_>>();
    let endpoint = Endpoint::from_shared(format!("http://{}", target.address)).unwrap();
    let channel = endpoint.connect().await.unwrap();
    let mut client = pb::peer_client::PeerClient::with_interceptor(channel, CredentialsInterceptor(credentials()));
    let files = vec![pb::SnapshotFile { name: "a".to_owned(), size: 9, crc32: 0 }];
    let offer = pb::SnapshotOffer { transfer: "1".to_owned(), shard: SHARD.0, head: Vec::new(), files, to: target.id };
    client.offer_snapshot(offer).await.unwrap();
    // Whatever is written there finds no space.
    std::os::unix::fs::symlink("/dev/full", folders()[0].join("a")).unwrap();
    let part = pb::SnapshotPart { transfer: "1".to_owned(), file: 0, offset: 0, bytes: vec![7; 9] };
    let refused = client.send_snapshot(Request::new(futures::stream::iter([part]))).await.unwrap_err();
    assert_eq!(refused.code(), Code::ResourceExhausted, "{refused}");
    assert!(folders().is_empty(), "its files are still there");
    stop(vec![target]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_replica_gets_a_snapshot_over_the_network() {
    let settings = Settings { snapshot_entries: 20, ..settings() };
    let (state, mut members) = start_members(settings, 1).await;
    for number in 0..200u32 {
        members[0].group.propose([&number.to_be_bytes()[..], &[5; 10_000]].concat()).await.unwrap();
    }
    while members[0].group.status().purged < Some(100) {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    members.push(start(&state, settings, false).await);
    state.set(members.iter().map(|member| (member.id, member.address.clone())).collect());
    let added = Peer { id: members[1].id, address: String::new() };
    members[0].group.change(Change::AddLearner(added)).await.unwrap();
    members[0].group.propose(vec![1]).await.unwrap();
    assert_eq!(wait_until_equal(&members).await.len(), 201);
    assert!(members[1].machine.import_count.load(Ordering::SeqCst) > 0);
    stop(members).await;
}

#[tokio::test]
async fn a_snapshot_that_nobody_takes_is_not_sent_for_ever() {
    let file = tempfile::NamedTempFile::new().unwrap();
    file.as_file().set_len(3 << 20).unwrap();
    let (parts, mut taken) = tokio::sync::mpsc::channel(1);
    let limits = (u64::MAX, Duration::from_millis(100));
    let sent = read_parts("1", &[file.path().to_owned()], &[0], limits, parts).await;
    assert_eq!(sent.unwrap_err().kind(), std::io::ErrorKind::TimedOut);
    assert!(taken.recv().await.is_some() && taken.recv().await.is_none());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_installs_a_snapshot_for_long_holds_up_no_others() {
    let settings = Settings { snapshot_entries: 20, ..settings() };
    let (state, patience) = (Arc::new(AddressBook::default()), Duration::from_secs(1));
    let hurried = PeerSettings { snapshot_silence_max: patience, ..peer_settings() };
    let mut members = vec![start_with(hurried, &state, settings, true).await];
    for number in 0..200u32 {
        members[0].group.propose(number.to_be_bytes().to_vec()).await.unwrap();
    }
    while members[0].group.status().purged < Some(100) {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    members.push(start(&state, settings, false).await);
    state.set(members.iter().map(|member| (member.id, member.address.clone())).collect());
    members[1].machine.hold();
    let scratch = members[0].node.receiving_folder(SHARD, 0).unwrap().path().parent().unwrap().to_owned();
    members[0].group.change(Change::AddLearner(Peer { id: members[1].id, address: String::new() })).await.unwrap();
    let is_exported = || members[0].machine.export_count.load(Ordering::SeqCst) > 0;
    let has_files = || std::fs::read_dir(&scratch).unwrap().next().is_some();
    let until = tokio::time::Instant::now() + Duration::from_secs(60);
    while !is_exported() || has_files() {
        assert!(tokio::time::Instant::now() < until, "its files still take room");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    members[1].machine.release();
    assert_eq!(wait_until_equal(&members).await.len(), 200);
    stop(members).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn undelivered_requests_are_distinguished_from_lost_answers() {
    let (_, members) = start_members(settings(), 1).await;
    let id = members[0].id;
    let ask = |credentials: Credentials, address: String, kind: MessageKind, body: Vec<u8>| async move {
        let settings = PeerSettings { credentials, ..peer_settings() };
        let clients = PeerClients::new(settings, Arc::new(AddressBook::default()));
        let message = Message { shard: SHARD, kind, body };
        clients.ask(&Peer { id, address }, message, Duration::from_secs(2)).await
    };
    let address = || members[0].address.clone();
    let is_unreachable = |outcome: Result<Vec<u8>, TransportError>| match outcome {
        Err(TransportError::Unreachable { why, .. }) => why,
        other => panic!("{other:?}"),
    };
    let wrong_key = Credentials { key: Some("other".to_owned()), ..credentials() };
    let no_key = Credentials { key: None, ..credentials() };
    let wrong_cluster = Credentials { cluster: "another".to_owned(), ..credentials() };
    for (wrong, says) in [(wrong_key, "key"), (no_key, "key"), (wrong_cluster, "another cluster")] {
        for what in [MessageKind::Propose, MessageKind::Heartbeat] {
            let why = is_unreachable(ask(wrong.clone(), address(), what, vec![1]).await);
            assert!(why.contains(says), "{why}");
        }
    }
    is_unreachable(ask(credentials(), String::new(), MessageKind::Propose, vec![1]).await);
    let nobody = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let closed = nobody.local_addr().unwrap().to_string();
    drop(nobody);
    is_unreachable(ask(credentials(), closed.clone(), MessageKind::Propose, vec![1]).await);
    is_unreachable(ask(credentials(), closed, MessageKind::Heartbeat, vec![1]).await);
    // Another node than the addressed one uses the address now.
    let clients = PeerClients::new(peer_settings(), Arc::new(AddressBook::default()));
    let message = Message { shard: SHARD, kind: MessageKind::Propose, body: vec![1] };
    let gone = Peer { id: id ^ 1, address: address() };
    let why = is_unreachable(clients.ask(&gone, message, Duration::from_secs(2)).await);
    assert!(why.contains("is now used by node"), "{why}");
    let empty = || SnapshotFiles::of(tempfile::tempdir().unwrap());
    let elsewhere = clients.send_snapshot(&gone, SHARD, Vec::new(), empty()).await;
    assert!(is_unreachable(elsewhere).contains("is now used by node"));
    // The shard has no group there: nothing is sent.
    let there = Peer { id, address: address() };
    let unknown = clients.send_snapshot(&there, ShardId(99), Vec::new(), empty()).await;
    let is_refused = |error: &TransportError| error.to_string().contains("does not run here");
    assert!(unknown.as_ref().is_err_and(is_refused), "{unknown:?}");
    assert!(members[0].machine.commands().is_empty());
    // An invalid message does not stop the server.
    let nonsense = ask(credentials(), address(), MessageKind::Append, vec![9; 40]).await;
    assert!(matches!(nonsense, Err(TransportError::NoAnswer { .. })), "{nonsense:?}");
    // A server that accepts the connection and never answers may have executed the request.
    let mute = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mute_address = mute.local_addr().unwrap().to_string();
    let kept = tokio::spawn(async move {
        let mut kept = BTreeMap::new();
        while let Ok((stream, from)) = mute.accept().await {
            kept.insert(from, stream);
        }
    });
    let lost = ask(credentials(), mute_address, MessageKind::Propose, vec![1]).await;
    assert!(matches!(lost, Err(TransportError::NoAnswer { .. })), "{lost:?}");
    kept.abort();
    members[0].group.propose(vec![1]).await.unwrap();
    stop(members).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn joining_needs_the_key_but_not_the_clusters_name() {
    let (_, members) = start_members(settings(), 1).await;
    let request = |id| JoinRequest { id, address: "here:1".to_owned(), zone: Some("z".to_owned()), data_format: 2 };
    let shown =
        |key: Option<&str>| Credentials { cluster: String::new(), key: key.map(str::to_owned), ..credentials() };
    let valid = || shown(Some("secret"));
    let address = &members[0].address;
    let response = join(address, valid(), request(7)).await.unwrap();
    assert_eq!(response, JoinResponse { cluster: "tests".to_owned(), nodes: [(7, "here:1".to_owned())].into() });
    assert!(join(address, valid(), request(13)).await.unwrap_err().to_string().contains("it was removed"));
    let replaced = |own, gives_up| check_replaceable(address, valid(), own, gives_up);
    assert_eq!(replaced("c:1", false).await.unwrap(), 3);
    assert_eq!(replaced("d:1", true).await.unwrap(), 4);
    for (own, gives_up) in [("d:1", false), ("e:1", true)] {
        assert!(replaced(own, gives_up).await.unwrap_err().to_string().contains("it is needed"));
    }
    for wrong in [None, Some("other")] {
        assert!(join(address, shown(wrong), request(7)).await.unwrap_err().to_string().contains("key"));
    }
    let nobody = join("127.0.0.1:1", valid(), request(7)).await.unwrap_err().to_string();
    assert!(nobody.contains("onnection refused"), "{nobody}");
    stop(members).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_is_known_at_another_address_by_its_own_cluster_only() {
    let (_, members) = start_members(settings(), 1).await;
    let found = async |cluster: &str, key: &str| {
        let shown = Credentials { cluster: cluster.to_owned(), key: Some(key.to_owned()), ..credentials() };
        member_at(&members[0].address, shown).await
    };
    assert_eq!(found("here", "secret").await, Some((3, "c:1".to_owned())));
    assert_eq!(found("another", "secret").await, None);
    assert_eq!(found("here", "other").await, None);
    stop(members).await;
}

/// Whether a node with the encryption `from` reaches one with `to`.
async fn reaches(from: &Option<PeerTls>, to: &Option<PeerTls>) -> Result<(), String> {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (address, tls) = (listener.local_addr().unwrap().to_string(), to.clone());
    let accepted = connections(listener).map(move |stream| stream.map(|stream| accept(stream, tls.as_ref())));
    let serving = tokio::spawn(serve_waiting(accepted, credentials(), |_| false, std::future::pending()));
    let answer = cluster_of(&address, Credentials { tls: from.clone(), ..credentials() }).await;
    serving.abort();
    answer.map(|cluster| assert_eq!(cluster, None)).map_err(|error| error.to_string())
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_reach_each_other_while_their_cluster_changes_to_encryption() {
    let folder = tempfile::tempdir().unwrap();
    let mut certificates = Certificates::read(self_signed(folder.path(), "127.0.0.1")).await.unwrap();
    let mut tls = |allows_plain| Some(PeerTls::new(&mut certificates, allows_plain).unwrap());
    let (old, changing, new) = (None, tls(true), tls(false));
    for (from, to) in
        [(&old, &changing), (&changing, &old), (&changing, &changing), (&changing, &new), (&new, &changing)]
    {
        assert_eq!(reaches(from, to).await, Ok(()), "{from:?} {to:?}");
    }
    assert_eq!(reaches(&new, &new).await, Ok(()));
    for (from, to, says) in [(&old, &new, "that node uses TLS"), (&new, &old, "that node does not use TLS")] {
        // How the connection breaks differs from time to time.
        for _ in 0..20 {
            let why = reaches(from, to).await.unwrap_err();
            assert!(why.contains(says) && why.contains("cluster.p2p.enable_tls"), "{why}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_refuse_certificates_of_other_authorities() {
    let (here, elsewhere) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (known, other) = (self_signed(here.path(), "127.0.0.1"), self_signed(elsewhere.path(), "127.0.0.1"));
    // Trusts the known node, which does not trust it.
    let trusting = TlsSettings { ca_cert: known.ca_cert.clone(), node_host: None, ..other.clone() };
    for allows_plain in [false, true] {
        let tls = async |settings: &TlsSettings| {
            let mut certificates = Certificates::read(settings.clone()).await.unwrap();
            Some(PeerTls::new(&mut certificates, allows_plain).unwrap())
        };
        let (known, other, trusting) = (tls(&known).await, tls(&other).await, tls(&trusting).await);
        assert_eq!(reaches(&known, &known).await, Ok(()));
        let refused = reaches(&other, &known).await.unwrap_err();
        assert!(refused.contains("invalid peer certificate"), "{refused}");
        assert!(reaches(&trusting, &known).await.is_err(), "the accepting node verifies, too");
    }
}

/// Answers with the request, but never to an empty one. It holds a clone of its `Arc` while it works on that.
struct EchoOrHang(Arc<()>);

impl RequestHandler for EchoOrHang {
    fn answer(&self, body: Vec<u8>, _within: Duration) -> BoxFuture<'_, Result<Vec<u8>, String>> {
        Box::pin(async move {
            let _working = Arc::clone(&self.0);
            if body.is_empty() { std::future::pending().await } else { Ok(body) }
        })
    }

    fn fetch(&self, body: Vec<u8>, within: Duration) -> BoxFuture<'_, Result<AnswerStream, String>> {
        Echo.fetch(body, within)
    }
}

#[tokio::test]
async fn reads_share_a_stream_that_passes_on_cancellations_and_ends_with_the_server() {
    let (folder, working, within) = (tempfile::tempdir().unwrap(), Arc::new(()), Duration::from_secs(60));
    let node = Arc::new(Node::new(open_logs(folder.path()), settings()));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let peer = Peer { id: node.id().unwrap(), address: listener.local_addr().unwrap().to_string() };
    let (parts, stop) = ((node, Arc::new(EchoOrHang(Arc::clone(&working))) as _), std::future::pending());
    let serving = tokio::spawn(serve(connections(listener), parts, Arc::new(TestJoinHandler), credentials(), stop));
    let clients = PeerClients::new(peer_settings(), Arc::default());
    let until_references = async |count| {
        let began = std::time::Instant::now();
        while Arc::strong_count(&working) != count {
            assert!(began.elapsed() < Duration::from_secs(20), "there are not {count} references");
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };

    let mut hanging = Box::pin(clients.read(&peer, Vec::new(), within));
    assert!(futures::poll!(&mut hanging).is_pending());
    // These are more than a stream takes, and one of them is too large for it.
    let bodies: Vec<Vec<u8>> = (0..1_100_u32).map(|n| n.to_le_bytes().to_vec()).chain([vec![7; 100_000]]).collect();
    let reads = bodies.iter().map(|body| clients.read(&peer, body.clone(), within));
    assert_eq!(futures::future::try_join_all(reads).await.unwrap(), bodies);
    assert_eq!((clients.load(&peer), Arc::strong_count(&working)), (1, 3));
    drop(hanging);
    until_references(2).await;

    let other = Peer { id: peer.id + 1, ..peer.clone() };
    assert!(matches!(clients.read(&other, vec![1], within).await, Err(TransportError::Unreachable { .. })));
    serving.abort();
    until_references(1).await;
    assert!(clients.read(&peer, vec![1], within).await.is_err());
}

/// Answers with the request, or with 5 MiB if that is empty.
struct EchoWithin(Arc<Budget>);

impl RequestHandler for EchoWithin {
    fn answer(&self, body: Vec<u8>, within: Duration) -> BoxFuture<'_, Result<Vec<u8>, String>> {
        Echo.answer(if body.is_empty() { vec![0; 5 << 20] } else { body }, within)
    }

    fn fetch(&self, body: Vec<u8>, within: Duration) -> BoxFuture<'_, Result<AnswerStream, String>> {
        Echo.fetch(body, within)
    }

    fn budget(&self) -> Option<Arc<Budget>> {
        Some(Arc::clone(&self.0))
    }
}

#[tokio::test]
async fn large_proposals_and_responses_count_in_the_budget() {
    const BYTES: usize = 40 << 20;
    let (folder, budget, within) =
        (tempfile::tempdir().unwrap(), Arc::new(Budget::new(100 << 20)), Duration::from_secs(60));
    let node = Arc::new(Node::new(open_logs(folder.path()), settings()));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let peer = Peer { id: node.id().unwrap(), address: listener.local_addr().unwrap().to_string() };
    let (parts, stop) = ((node, Arc::new(EchoWithin(Arc::clone(&budget))) as _), std::future::pending());
    let serving = tokio::spawn(serve(connections(listener), parts, Arc::new(TestJoinHandler), credentials(), stop));
    let clients = PeerClients::new(peer_settings(), Arc::default());
    let is_refused = async |kind| {
        let answer = clients.ask(&peer, Message { shard: SHARD, kind, body: vec![0; BYTES] }, within).await;
        // The node has no group, which it tells those that it has received.
        assert!(matches!(answer, Ok(_) | Err(TransportError::Unreachable { .. })), "{answer:?}");
        answer.is_ok_and(|body| body == quiver_raft::overload_response(SHARD))
    };
    assert!(!is_refused(MessageKind::Propose).await);
    let other = budget.open();
    other.reserve(10 << 20).unwrap();
    assert!(is_refused(MessageKind::Propose).await && !is_refused(MessageKind::Append).await);
    drop(other);

    // A large response is not sent on the stream, where its receiver could not refuse it.
    assert_eq!(clients.read_on_stream(&peer, &[1], within).await.unwrap(), Some(vec![1]));
    assert_eq!(clients.read_on_stream(&peer, &[], within).await.unwrap(), None);
    assert_eq!(clients.read(&peer, Vec::new(), within).await.unwrap().len(), 5 << 20);

    let watched = Arc::clone(&budget);
    let is_charged = move |_| watched.held_bytes() >= BYTES as u64;
    assert_eq!(clients.call_admitting(&peer, vec![7; BYTES], within, is_charged).await.unwrap().len(), BYTES);
    serving.abort();
}
