//! Groups of several nodes in one process: membership changes, lost leaders, partitions, snapshots, crashes.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use futures::future::join_all;
use openraft::raft::VoteRequest;
use openraft::vote::RaftTerm;
use parking_lot::Mutex;
use quiver_runtime::timing::ELECTION_TIMEOUT_MAX;
use quiver_storage::LogDb;
use tempfile::TempDir;

use super::*;
use crate::encoding::{Types, Vote, log_id};
use crate::testing::{SHARD, TestMachine, crash_image, db_settings, settings};

/// Delivers messages between the nodes of one test, with partitions.
#[derive(Default)]
struct TestNetwork {
    nodes: Mutex<BTreeMap<u64, Weak<Node>>>,
    /// Pairs of sender and receiver.
    cut: Mutex<BTreeSet<(u64, u64)>>,
}

impl TestNetwork {
    fn is_cut(&self, from: u64, to: u64) -> bool {
        self.cut.lock().contains(&(from, to))
    }

    /// Partitions a node from all others, in both directions.
    fn isolate(&self, node: u64) {
        let others: Vec<u64> = self.nodes.lock().keys().copied().filter(|other| *other != node).collect();
        self.cut.lock().extend(others.iter().flat_map(|other| [(node, *other), (*other, node)]));
    }

    fn heal(&self) {
        self.cut.lock().clear();
    }

    fn node(&self, from: u64, to: u64) -> Result<Arc<Node>, TransportError> {
        let node = self.nodes.lock().get(&to).and_then(Weak::upgrade);
        node.filter(|_| !self.is_cut(from, to)).ok_or_else(|| unreachable(to))
    }
}

fn unreachable(node: u64) -> TransportError {
    TransportError::Unreachable { node, why: "partitioned".to_owned() }
}

/// The transport of one node.
struct TestTransport {
    network: Arc<TestNetwork>,
    node: OnceLock<u64>,
}

impl TestTransport {
    fn own(&self) -> u64 {
        self.node.get().copied().unwrap_or_default()
    }
}

impl Transport for TestTransport {
    fn ask(&self, to: &Peer, message: Message, within: Duration) -> PendingAnswer {
        let (network, from, to) = (Arc::clone(&self.network), self.own(), to.id);
        Box::pin(async move {
            let node = network.node(from, to)?;
            let lost = |why: &str| TransportError::NoAnswer { node: to, why: why.to_owned() };
            // In its own task: it continues when the caller goes away.
            let answering = tokio::spawn(async move { node.answer(message).await });
            let answer = match tokio::time::timeout(within, answering).await {
                Ok(answer) => answer.map_err(|_| lost("panicked"))?,
                Err(_) => return Err(lost("too late")),
            };
            if network.is_cut(to, from) {
                return Err(lost("partitioned"));
            }
            answer.map_err(|error| match error {
                AnswerError::NoGroup { .. } => unreachable(to),
                other => lost(&other.to_string()),
            })
        })
    }

    fn send_snapshot(&self, to: &Peer, shard: ShardId, head: Vec<u8>, sent: SnapshotFiles) -> PendingAnswer {
        let (network, from, to) = (Arc::clone(&self.network), self.own(), to.id);
        Box::pin(async move {
            let node = network.node(from, to)?;
            let files = node.receiving_folder(shard, 0).unwrap();
            for file in std::fs::read_dir(sent.path()).unwrap() {
                let file = file.unwrap();
                std::fs::copy(file.path(), files.path().join(file.file_name())).unwrap();
            }
            let installed = node.install_snapshot(shard, &head, files).await;
            installed.map_err(|error| TransportError::NoAnswer { node: to, why: error.to_string() })
        })
    }
}

/// One node with one group.
struct Member {
    id: u64,
    folder: TempDir,
    node: Arc<Node>,
    machine: Arc<TestMachine>,
    group: Group,
}

impl Member {
    async fn start(network: &Arc<TestNetwork>, settings: Settings, founds: bool) -> Member {
        Member::open(network, settings, founds, tempfile::tempdir().unwrap(), Arc::default()).await
    }

    async fn open(
        network: &Arc<TestNetwork>,
        settings: Settings,
        founds: bool,
        folder: TempDir,
        machine: Arc<TestMachine>,
    ) -> Member {
        let transport = Arc::new(TestTransport { network: Arc::clone(network), node: OnceLock::new() });
        let node = Arc::new(Node::connected(reopen_logs(folder.path()).await, settings, Arc::clone(&transport) as _));
        let id = node.id().unwrap();
        transport.node.set(id).unwrap();
        network.nodes.lock().insert(id, Arc::downgrade(&node));
        let group = match founds {
            true => node.start_group(SHARD, Arc::clone(&machine) as _).await.unwrap(),
            false => node.join_group(SHARD, Arc::clone(&machine) as _).await.unwrap(),
        };
        Member { id, folder, node, machine, group }
    }

    /// Crashes the node and restarts it with what was on disk.
    async fn crash(self, network: &Arc<TestNetwork>, settings: Settings) -> Member {
        // From here on it cannot acknowledge anything.
        network.isolate(self.id);
        let (folder, machine) = (crash_image(self.folder.path()), self.machine.after_crash());
        network.nodes.lock().remove(&self.id);
        network.heal();
        self.node.shutdown().await.unwrap();
        Member::open(network, settings, false, folder, machine).await
    }

    fn peer(&self) -> Peer {
        Peer { id: self.id, address: String::new() }
    }

    fn leads(&self) -> bool {
        self.group.status().is_leader
    }
}

/// Starts a group of `count` voters.
async fn start_members(network: &Arc<TestNetwork>, settings: Settings, count: usize) -> Vec<Member> {
    let mut members = vec![Member::start(network, settings, true).await];
    for _ in 1..count {
        members.push(Member::start(network, settings, false).await);
        let added = members.last().unwrap().peer();
        members[0].group.change(Change::AddLearner(added)).await.unwrap();
    }
    let voters = members.iter().map(|member| member.id).collect();
    members[0].group.change(Change::SetVoters(voters)).await.unwrap();
    members
}

fn command(number: u32) -> Vec<u8> {
    number.to_be_bytes().to_vec()
}

pub(crate) async fn wait_until(what: &str, mut holds: impl FnMut() -> bool) {
    let begin = tokio::time::Instant::now();
    while !holds() {
        assert!(begin.elapsed() < Duration::from_secs(30), "timeout while waiting until {what}");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

/// Opens the logs of a node that was shut down. Its last tasks, or requests of other nodes, may hold them for a little longer.
pub(crate) async fn reopen_logs(folder: &Path) -> Arc<LogDb> {
    let mut logs = None;
    wait_until("the logs are released", || {
        logs = LogDb::open(folder, &db_settings()).ok();
        logs.is_some()
    })
    .await;
    Arc::new(logs.unwrap())
}

async fn wait_until_equal(members: &[Member]) -> Vec<Vec<u8>> {
    // Timed-out writes may still be applied between the checks of two replicas.
    wait_until("all replicas are equal", || {
        let first = members[0].group.status().applied;
        let commands = members[0].machine.commands();
        first.is_some()
            && members.iter().all(|member| member.group.status().applied == first)
            && members.iter().all(|member| member.machine.commands() == commands)
    })
    .await;
    members[0].machine.commands()
}

async fn shut_down(members: Vec<Member>) {
    for member in members {
        member.node.shutdown().await.unwrap();
    }
}

fn assert_each_once(commands: Vec<Vec<u8>>, wanted: impl IntoIterator<Item = u32>) {
    let mut sorted = commands;
    sorted.sort_unstable();
    assert_eq!(sorted, wanted.into_iter().map(command).collect::<Vec<_>>());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_that_lost_acknowledged_entries_is_refilled() {
    let network = Arc::new(TestNetwork::default());
    let mut members = start_members(&network, settings(), 3).await;
    for number in 0..10 {
        members[0].group.propose(command(number)).await.unwrap();
    }
    wait_until_equal(&members).await;
    let faulty = members.remove(members.iter().position(|member| !member.leads()).unwrap());
    let (folder, machine) = (crash_image(faulty.folder.path()), faulty.machine.after_crash());
    for number in 10..20 {
        members[0].group.propose(command(number)).await.unwrap();
    }
    wait_until("it has acknowledged them", || faulty.group.status().applied == members[0].group.status().applied).await;
    // As if its disk had reported a sync that did not happen.
    network.nodes.lock().remove(&faulty.id);
    faulty.node.shutdown().await.unwrap();
    let faulty = Member::open(&network, settings(), false, folder, machine).await;
    for number in 20..30 {
        members[0].group.propose(command(number)).await.unwrap();
    }
    members.push(faulty);
    assert_each_once(wait_until_equal(&members).await, 0..30);
    shut_down(members).await;
}

/// Commits 0 on all of three members, and 1 on the first and the last. It returns them with the last one's disk from in between, and
/// leaves the second one isolated.
async fn with_an_old_disk(
    network: &Arc<TestNetwork>,
    settings: Settings,
) -> ([Member; 3], (TempDir, Arc<TestMachine>)) {
    let members = start_members(network, settings, 3).await;
    members[0].group.propose(command(0)).await.unwrap();
    wait_until_equal(&members).await;
    let disk = (crash_image(members[2].folder.path()), members[2].machine.after_crash());
    network.isolate(members[1].id);
    members[0].group.propose(command(1)).await.unwrap();
    (members.try_into().ok().unwrap(), disk)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_that_went_back_elects_nobody_who_lacks_what_a_reachable_voter_has() {
    let network = Arc::new(TestNetwork::default());
    let ([whole, behind, restored], (folder, machine)) = with_an_old_disk(&network, settings()).await;
    restored.node.shutdown().await.unwrap();
    whole.node.stop_group(SHARD).await;
    let whole = whole.crash(&network, settings()).await;
    whole.group.raft.runtime_config().elect(false);
    let members = [whole, behind, Member::open(&network, settings(), false, folder, machine).await];
    tokio::time::sleep(4 * ELECTION_TIMEOUT_MAX).await;
    members[0].group.raft.runtime_config().elect(true);
    members[1].group.propose(command(2)).await.unwrap();
    assert_each_once(wait_until_equal(&members).await, 0..3);
    shut_down(members.into()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_of_another_history_is_overwritten_neither_by_the_log_nor_by_a_snapshot() {
    for settings in [settings(), Settings { snapshot_entries: 20, ..settings() }] {
        let network = Arc::new(TestNetwork::default());
        let ([whole, behind, restored], (folder, machine)) = with_an_old_disk(&network, settings).await;
        restored.node.shutdown().await.unwrap();
        whole.node.shutdown().await.unwrap();
        network.heal();
        let majority = [behind, Member::open(&network, settings, false, folder, machine).await];
        for number in 2..100 {
            majority[0].group.propose(command(number)).await.unwrap();
        }
        let whole = whole.crash(&network, settings).await;
        wait_until("it has diverged", || whole.node.diverged_shard() == Some(SHARD)).await;
        assert_each_once(whole.machine.commands(), 0..2);
        assert!(!whole.group.has_applied(0));
        assert_each_once(wait_until_equal(&majority).await, (0..100).filter(|number| *number != 1));
        assert!(majority.iter().all(|member| member.node.diverged_shard().is_none()));
        shut_down(majority.into_iter().chain([whole]).collect()).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_log_with_outdated_entries_at_its_end_opens_after_a_power_failure() {
    let network = Arc::new(TestNetwork::default());
    let mut members = start_members(&network, settings(), 3).await;
    let mut old = 0;
    for number in 0..10 {
        old = members[0].group.propose(command(number)).await.unwrap().index;
    }
    let next = members.iter().find(|member| !member.leads()).unwrap().id;
    members[0].group.change(Change::TransferLeader(next)).await.unwrap();
    wait_until("another one leads", || members.iter().any(|member| member.id == next && member.leads())).await;
    for number in 10..20 {
        members[0].group.propose(command(number)).await.unwrap();
    }
    wait_until_equal(&members).await;
    let Member { id, folder, node, machine, group } =
        members.remove(members.iter().position(|member| !member.leads()).unwrap());
    let applied = group.status().applied.unwrap();
    network.nodes.lock().remove(&id);
    // Its state is durable, and its log ends as it did before the new leader's entries came.
    node.shutdown().await.unwrap();
    drop((group, node));
    let logs = reopen_logs(folder.path()).await;
    let replaced = logs.read(SHARD, old..old + 1, u64::MAX).unwrap().remove(0);
    logs.truncate_from(SHARD, applied - 3).unwrap();
    let record = |index| quiver_storage::LogRecord { index, bytes: replaced.bytes.clone() };
    logs.append(SHARD, &(applied - 3..applied + 4).map(record).collect::<Vec<_>>()).unwrap();
    logs.sync().unwrap();
    drop(logs);
    members.push(Member::open(&network, settings(), false, folder, machine.after_crash()).await);
    for number in 20..30 {
        members[0].group.propose(command(number)).await.unwrap();
    }
    assert_each_once(wait_until_equal(&members).await, 0..30);
    shut_down(members).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lone_voter_becomes_a_group_during_writes_and_every_replica_accepts_writes_and_reads() {
    let network = Arc::new(TestNetwork::default());
    let first = Member::start(&network, settings(), true).await;
    let writer = tokio::spawn({
        let group = first.group.clone();
        async move {
            for number in 0..400 {
                group.propose(command(number)).await.unwrap();
            }
        }
    });
    let mut members = vec![first];
    for _ in 0..2 {
        members.push(Member::start(&network, settings(), false).await);
        members[0].group.change(Change::AddLearner(members.last().unwrap().peer())).await.unwrap();
        let voters = members.iter().map(|member| member.id).collect();
        members[0].group.change(Change::SetVoters(voters)).await.unwrap();
    }
    writer.await.unwrap();
    let known = members[2].group.members();
    assert_eq!(known.voters.keys().copied().collect::<BTreeSet<_>>(), members.iter().map(|one| one.id).collect());
    assert_eq!((known.learners.len(), known.next_voters), (0, None));
    // Writes through any node are visible to later reads on any other.
    for number in 400..460 {
        let proposed = members[number as usize % 3].group.propose(command(number)).await.unwrap();
        assert_eq!(proposed.reply, [&b"did "[..], &command(number)].concat());
        let reader = &members[(number as usize + 1) % 3];
        reader.group.read_barrier().await.unwrap();
        assert!(reader.machine.commands().contains(&command(number)), "node {} does not see {number}", reader.id);
    }
    assert_each_once(wait_until_equal(&members).await, 0..460);
    shut_down(members).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_that_several_nodes_initialize_together_has_one_log() {
    let network = Arc::new(TestNetwork::default());
    let mut waiting = Vec::new();
    for _ in 0..3 {
        let folder = tempfile::tempdir().unwrap();
        let transport = Arc::new(TestTransport { network: Arc::clone(&network), node: OnceLock::new() });
        let node = Arc::new(Node::connected(reopen_logs(folder.path()).await, settings(), Arc::clone(&transport) as _));
        let id = node.id().unwrap();
        transport.node.set(id).unwrap();
        network.nodes.lock().insert(id, Arc::downgrade(&node));
        waiting.push((id, folder, node));
    }
    let founders: Vec<Peer> = waiting.iter().map(|(id, ..)| Peer { id: *id, address: String::new() }).collect();
    let mut members: Vec<Member> = Vec::new();
    for (id, folder, node) in waiting {
        let machine = Arc::new(TestMachine::default());
        let group = node.bootstrap_group(SHARD, Arc::clone(&machine) as _, founders.clone()).await.unwrap();
        members.push(Member { id, folder, node, machine, group });
        // Two of three are enough to start; the third comes later.
        if members.len() == 2 {
            members[0].group.propose(command(0)).await.unwrap();
        }
    }
    members[2].group.propose(command(1)).await.unwrap();
    assert_eq!(wait_until_equal(&members).await, [command(0), command(1)]);
    let first = members.remove(0);
    let first = first.crash(&network, settings()).await;
    members.push(first);
    members[2].group.propose(command(2)).await.unwrap();
    assert_eq!(wait_until_equal(&members).await, [command(0), command(1), command(2)]);
    shut_down(members).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_isolated_leader_acknowledges_nothing_while_the_majority_continues() {
    let network = Arc::new(TestNetwork::default());
    let members = start_members(&network, settings(), 3).await;
    for number in 0..10 {
        members[0].group.propose(command(number)).await.unwrap();
    }
    let old = members.iter().find(|member| member.leads()).unwrap();
    network.isolate(old.id);
    let others: Vec<&Member> = members.iter().filter(|member| member.id != old.id).collect();
    let lost = tokio::spawn({
        let group = old.group.clone();
        async move { tokio::time::timeout(Duration::from_secs(4), group.propose(command(999))).await }
    });
    let stale = tokio::spawn({
        let group = old.group.clone();
        async move { group.read_barrier().await }
    });
    for number in 10..20 {
        others[number as usize % 2].group.propose(command(number)).await.unwrap();
    }
    assert!(!matches!(lost.await.unwrap(), Ok(Ok(_))), "a minority acknowledged a write");
    assert!(stale.await.unwrap().is_err(), "a minority answered a read");
    network.heal();
    members[0].group.propose(command(20)).await.unwrap();
    let commands = wait_until_equal(&members).await;
    // The unacknowledged write may have been applied once, or not at all.
    assert_each_once(commands.into_iter().filter(|one| *one != command(999)).collect(), 0..21);
    shut_down(members).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_that_needs_purged_entries_gets_a_snapshot() {
    let network = Arc::new(TestNetwork::default());
    let settings = Settings { snapshot_entries: 20, log_kept_bytes: 500, ..settings() };
    let members = start_members(&network, settings, 3).await;
    let (away, here): (Vec<&Member>, Vec<&Member>) = members.iter().partition(|member| member.id == members[2].id);
    members[0].group.propose(command(0)).await.unwrap();
    network.isolate(away[0].id);
    for number in 1..300 {
        here[0].group.propose(command(number)).await.unwrap();
    }
    let leader = here.iter().find(|member| member.leads()).unwrap();
    wait_until("the log is purged", || leader.group.status().purged > Some(100)).await;
    assert!(leader.group.logs.bounds(SHARD).bytes < 5_000, "{:?}", leader.group.logs.bounds(SHARD));
    // The leader keeps retrying meanwhile.
    tokio::time::sleep(Duration::from_millis(500)).await;
    assert_eq!(leader.machine.export_count.load(Ordering::SeqCst), 0, "exported a snapshot for an unreachable node");
    network.heal();
    assert_each_once(wait_until_equal(&members).await, 0..300);
    assert!(away[0].machine.import_count.load(Ordering::SeqCst) > 0);
    // Then it is a normal voter again.
    network.isolate(leader.id);
    let other = here.iter().find(|member| member.id != leader.id).unwrap();
    other.group.propose(command(300)).await.unwrap();
    away[0].group.read_barrier().await.unwrap();
    assert!(away[0].machine.commands().contains(&command(300)));
    network.heal();
    wait_until_equal(&members).await;
    shut_down(members).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_that_crash_one_after_the_other_lose_nothing() {
    let network = Arc::new(TestNetwork::default());
    let settings = Settings { snapshot_entries: 30, log_kept_bytes: 2_000, ..settings() };
    let mut members = start_members(&network, settings, 3).await;
    let mut number = 0;
    for round in 0..6 {
        let alive = members[(round + 1) % 3].group.clone();
        let writes: Vec<u32> = (number..number + 40).collect();
        number += 40;
        // Writes that were in flight on the crashed node are retried on the new leader.
        let writer = tokio::spawn(async move {
            for write in writes {
                alive.propose(command(write)).await.unwrap();
            }
        });
        tokio::time::sleep(Duration::from_millis(30)).await;
        let down = members.remove(round % 3);
        members.insert(round % 3, down.crash(&network, settings).await);
        writer.await.unwrap();
        assert_each_once(wait_until_equal(&members).await, 0..number);
    }
    shut_down(members).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn leadership_is_transferred_and_members_are_removed() {
    let network = Arc::new(TestNetwork::default());
    let mut members = start_members(&network, settings(), 3).await;
    members[0].group.propose(command(0)).await.unwrap();
    let next = members.iter().find(|member| !member.leads()).unwrap();
    members[0].group.change(Change::TransferLeader(next.id)).await.unwrap();
    wait_until("the other leads", || next.leads()).await;
    next.group.propose(command(1)).await.unwrap();
    // The last member leads alone; after a restart its reads need no heartbeats.
    let leader = members.remove(members.iter().position(Member::leads).unwrap());
    leader.group.change(Change::SetVoters([leader.id].into())).await.unwrap();
    shut_down(members).await;
    leader.group.propose(command(2)).await.unwrap();
    leader.group.read_barrier().await.unwrap();
    assert_eq!(leader.machine.commands(), [command(0), command(1), command(2)]);
    assert!(!leader.group.is_alone());
    let leader = leader.crash(&network, settings()).await;
    assert!(leader.group.is_alone());
    leader.group.read_barrier().await.unwrap();
    assert_eq!(leader.machine.commands(), [command(0), command(1), command(2)]);
    shut_down(vec![leader]).await;
}

/// Without heartbeats the leader would not find out that the learner is there, and never give it a vote.
#[tokio::test(flavor = "multi_thread")]
async fn a_lone_voter_sends_heartbeats_to_its_learner_after_a_restart() {
    let network = Arc::new(TestNetwork::default());
    let (voter, learner) =
        (Member::start(&network, settings(), true).await, Member::start(&network, settings(), false).await);
    voter.group.change(Change::AddLearner(learner.peer())).await.unwrap();
    let voter = voter.crash(&network, settings()).await;
    // By then a leader without a majority pauses its heartbeats.
    tokio::time::sleep(2 * ELECTION_TIMEOUT_MAX).await;
    assert!(voter.group.heartbeats.are_allowed());
    let is_heard = || voter.group.members().heard.get(&learner.id).is_some_and(|ago| *ago < ELECTION_TIMEOUT_MAX);
    wait_until("the learner is heard", is_heard).await;
    shut_down(vec![voter, learner]).await;
}

/// Two voters that both know it, with commands 0 to 9. The first one leads.
async fn two_voters(network: &Arc<TestNetwork>) -> [Member; 2] {
    let mut members = start_members(network, settings(), 2).await;
    for number in 0..10 {
        members[0].group.propose(command(number)).await.unwrap();
    }
    wait_until_equal(&members).await;
    wait_until("both have a vote", || members.iter().all(|member| member.group.is_active_voter())).await;
    let leader = members.remove(members.iter().position(Member::leads).unwrap());
    [leader, members.remove(0)]
}

/// Makes the nodes the voters, of which the first leads.
async fn set_voters(members: &[&Member]) {
    for added in &members[1..] {
        members[0].group.change(Change::AddLearner(added.peer())).await.unwrap();
    }
    members[0].group.change(Change::SetVoters(members.iter().map(|member| member.id).collect())).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_voter_that_is_busy_with_a_long_command_still_confirms_others() {
    const COUNT: u32 = 1_200;
    let network = Arc::new(TestNetwork::default());
    let members = two_voters(&network).await;
    let [leader, follower] = &members;
    follower.machine.hold();
    // One after the other, so that each is committed by itself.
    let mut number = 10;
    let propose = |number| tokio::time::timeout(Duration::from_secs(30), leader.group.propose(command(number)));
    while number < COUNT && matches!(propose(number).await, Ok(Ok(_))) {
        number += 1;
    }
    follower.machine.release();
    assert_eq!(number, COUNT, "a command was not confirmed");
    assert_each_once(wait_until_equal(&members).await, 0..COUNT);
    shut_down(members.into()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn either_of_two_voters_goes_on_after_the_other_has_lost_its_data() {
    for leader_is_lost in [true, false] {
        let network = Arc::new(TestNetwork::default());
        let [leader, follower] = two_voters(&network).await;
        let (lost, left) = if leader_is_lost { (leader, follower) } else { (follower, leader) };
        network.nodes.lock().remove(&lost.id);
        lost.node.shutdown().await.unwrap();
        let alone = tokio::time::timeout(Duration::from_secs(2), left.group.propose(command(999))).await;
        assert!(!matches!(alone, Ok(Ok(_))), "one of two voters acknowledged a write");
        assert!(left.group.go_on_without(left.id).await.is_err());
        left.group.go_on_without(lost.id).await.unwrap();
        left.group.propose(command(10)).await.unwrap();
        assert!(left.group.go_on_without(lost.id).await.is_err(), "it has already");
        let new = Member::start(&network, settings(), false).await;
        set_voters(&[&left, &new]).await;
        let members = vec![left, new];
        members[1].group.propose(command(11)).await.unwrap();
        let mut commands = wait_until_equal(&members).await;
        // What was not acknowledged may be there, or not.
        commands.retain(|one| *one != command(999));
        assert_each_once(commands, 0..12);
        shut_down(members).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_sleeping_leader_goes_on_after_the_other_voter_has_lost_its_data() {
    let network = Arc::new(TestNetwork::default());
    let [one, other] = two_voters(&network).await;
    wait_until("the group sleeps", || one.group.sleep.is_asleep() && other.group.sleep.is_asleep()).await;
    let (left, lost) = if one.leads() { (one, other) } else { (other, one) };
    network.isolate(lost.id);
    let term = left.group.status().term;
    left.group.go_on_without(lost.id).await.unwrap();
    // No call is made before the election, because a call could wake the group.
    wait_until("it has elected itself", || left.group.status().term > term && left.leads()).await;
    left.group.propose(command(10)).await.unwrap();
    assert_each_once(left.machine.commands(), 0..11);
    shut_down(vec![left, lost]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_voter_that_the_other_one_goes_on_without_by_mistake_follows_it() {
    let network = Arc::new(TestNetwork::default());
    let [deposed, left] = two_voters(&network).await;
    network.isolate(deposed.id);
    let lost = tokio::time::timeout(Duration::from_secs(1), deposed.group.propose(command(999))).await;
    assert!(!matches!(lost, Ok(Ok(_))));
    left.group.go_on_without(deposed.id).await.unwrap();
    for number in 10..20 {
        left.group.propose(command(number)).await.unwrap();
    }
    network.heal();
    set_voters(&[&left, &deposed]).await;
    let members = vec![left, deposed];
    members[1].group.propose(command(20)).await.unwrap();
    assert_each_once(wait_until_equal(&members).await, 0..21);
    shut_down(members).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_voter_does_not_go_on_alone_in_a_term_that_another_one_may_lead() {
    let network = Arc::new(TestNetwork::default());
    let [lost, left] = two_voters(&network).await;
    network.isolate(lost.id);
    let term = left.group.term().next();
    let (vote, last_log_id) = (Vote::new(term, lost.id), Some(log_id(term, 0)));
    let request = VoteRequest::<Types> { vote, last_log_id, leadership_transfer: true };
    assert!(left.group.raft.vote(request).await.unwrap().vote_granted);
    assert!(left.group.vote_for_nobody(term).await.is_err());
    wait_until("the term is shown", || left.group.term() >= term).await;
    left.group.go_on_without(lost.id).await.unwrap();
    left.group.propose(command(10)).await.unwrap();
    shut_down(vec![lost, left]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_voter_that_is_still_joining_leads_if_only_its_log_is_whole() {
    let network = Arc::new(TestNetwork::default());
    let [leader, follower] = two_voters(&network).await;
    let (folder, machine) = (crash_image(leader.folder.path()), leader.machine.after_crash());
    for number in 10..20 {
        leader.group.propose(command(number)).await.unwrap();
    }
    network.nodes.lock().remove(&leader.id);
    leader.node.shutdown().await.unwrap();
    // As if it had ended before it could store that it has joined.
    follower.node.logs.put_node_entry(&joining::mark(SHARD), &[]).unwrap();
    let follower = follower.crash(&network, settings()).await;
    // As if its disk had lost the last entries.
    let members = [Member::open(&network, settings(), false, folder, machine).await, follower];
    wait_until("one of them leads", || members.iter().any(Member::leads)).await;
    members[0].group.propose(command(20)).await.unwrap();
    assert_each_once(wait_until_equal(&members).await, 0..21);
    shut_down(members.into()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn none_of_three_voters_goes_on_alone() {
    let network = Arc::new(TestNetwork::default());
    let members = start_members(&network, settings(), 3).await;
    wait_until("all have a vote", || members.iter().all(|member| member.group.is_active_voter())).await;
    for one in &members {
        for other in &members {
            assert!(!one.group.can_go_on_without(other.id));
            assert!(one.group.go_on_without(other.id).await.is_err());
        }
    }
    members[0].group.propose(command(0)).await.unwrap();
    assert_each_once(wait_until_equal(&members).await, 0..1);
    shut_down(members).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn no_write_is_applied_twice_despite_one_way_partitions_and_leader_changes() {
    let network = Arc::new(TestNetwork::default());
    let members = start_members(&network, settings(), 5).await;
    let ids: Vec<u64> = members.iter().map(|member| member.id).collect();
    let stop = Arc::new(std::sync::atomic::AtomicBool::new(false));
    let faults = tokio::spawn({
        let (network, stop, ids) = (Arc::clone(&network), Arc::clone(&stop), ids.clone());
        async move {
            let mut turn = 0;
            while !stop.load(Ordering::SeqCst) {
                let (from, to) = (ids[turn % 5], ids[(turn * 3 + 1) % 5]);
                match turn % 3 {
                    0 => _ = network.cut.lock().insert((from, to)),
                    1 => network.isolate(from),
                    _ => network.heal(),
                }
                turn += 1;
                tokio::time::sleep(Duration::from_millis(700)).await;
            }
            network.heal();
        }
    });
    let writers = members.iter().enumerate().map(|(place, member)| {
        let group = member.group.clone();
        async move {
            let mut outcomes = Vec::new();
            for number in (place as u32 * 1_000..).take(60) {
                outcomes.push((number, group.propose(command(number)).await));
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
            outcomes
        }
    });
    let outcomes: Vec<(u32, Result<Proposed, ProposeError>)> = join_all(writers).await.into_iter().flatten().collect();
    stop.store(true, Ordering::SeqCst);
    faults.await.unwrap();
    members[0].group.propose(command(9_999)).await.unwrap();
    let commands = wait_until_equal(&members).await;
    let mut refused = 0;
    for (number, outcome) in &outcomes {
        let times = commands.iter().filter(|one| **one == command(*number)).count();
        let is_right = match outcome {
            Ok(_) => times == 1,
            Err(ProposeError::Unknown { .. }) => times <= 1,
            Err(_) => times == 0,
        };
        refused += usize::from(outcome.is_err());
        assert!(is_right, "{number} was applied {times} times after {outcome:?}");
    }
    assert!(refused < outcomes.len() / 2, "{refused} of {} writes failed", outcomes.len());
    shut_down(members).await;
}
