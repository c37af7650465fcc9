//! The simulated scenarios: clients write and read while faults come and go; afterwards the group must recover.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use parking_lot::Mutex;

use super::checks::Counts;
use super::executor::{ENVIRONMENT, current};
use super::machine::NUMBER_BYTES;
use super::world::{ALIVE_WITHIN, Crash, NodeId, World};
use super::{Mutant, cold, temp_folder};
use crate::testing::settings;
use crate::{Change, Group, ProposeError, Settings, runtime};

/// The number of nodes at the start.
const HOST_COUNT: u64 = 5;
const CLIENTS: u64 = 4;
/// How long faults are injected.
const FAULTS_LAST: Duration = Duration::from_secs(25);
/// When the clients rest meanwhile, so that the group sleeps while faults go on.
const RESTS: [std::ops::Range<Duration>; 2] =
    [Duration::from_secs(7)..Duration::from_secs(12), Duration::from_secs(18)..Duration::from_secs(21)];
/// The time limit for the recovery after the last fault.
const RECOVERY_MAX: Duration = Duration::from_secs(60);
/// The timeout of a client's call.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(15);
/// Attempts of a client that retries with new ids.
const ATTEMPTS_MAX: u32 = 3;

/// What a run of random faults begins with, and which faults happen.
pub(super) struct Plan {
    /// How many nodes found the group: one of these numbers.
    founder_counts: &'static [usize],
    faults: &'static [&'static str],
    /// Whether each node has another client, which reads often enough to keep a lease.
    has_readers: bool,
    /// Whether the group is founded from an image.
    has_origin: bool,
    /// Whether the group is the `meta` group of [`cold`], which has its own clients.
    has_cold_shards: bool,
}

/// Groups of all sizes, which move from node to node.
pub(super) const ANY_GROUP: Plan = Plan {
    founder_counts: &[1, 3, 3, 5],
    faults: &FAULTS,
    has_readers: false,
    has_origin: false,
    has_cold_shards: false,
};

/// The same faults in a group whose founders begin with an image.
pub(super) const FROM_IMAGE: Plan = Plan { has_origin: true, ..ANY_GROUP };

/// A `meta` group on all nodes, with all faults but the last two, which change its members.
pub(super) const COLD_SHARDS: Plan =
    Plan { founder_counts: &[5], faults: FAULTS.split_at(FAULTS.len() - 2).0, has_cold_shards: true, ..ANY_GROUP };

/// The same faults under a read-heavy load.
pub(super) const MANY_READS: Plan = Plan { founder_counts: &[2, 3, 3, 5], has_readers: true, ..ANY_GROUP };

/// Groups of two and three voters, which lose one disk after the other.
pub(super) const LOST_DISKS: Plan = Plan {
    founder_counts: &[2, 2, 3],
    faults: &[
        LOST_DISK,
        LOST_DISK,
        LOST_DISK,
        "killed",
        "power cut",
        "restarted",
        "paused",
        "isolated",
        "cut one way",
        "refused",
        "lossy",
        "slow link",
        "slow disk",
        "handed over",
    ],
    ..ANY_GROUP
};

/// A single voter that loses power again and again, while it may be writing.
pub(super) const POWER_CUTS: Plan = Plan { founder_counts: &[1], faults: &["power cut"], ..ANY_GROUP };

pub(super) const LOST_DISK: &str = "disk lost";

/// The faults of [`ANY_GROUP`].
pub(super) const FAULTS: [&str; 15] = [
    "killed",
    "power cut",
    "all down",
    "restarted",
    "paused",
    "isolated",
    "cut one way",
    "split",
    "refused",
    "lossy",
    "slow link",
    "slow disk",
    "handed over",
    "moved",
    "replaced",
];

pub(super) fn up_to(max_ms: u64) -> Duration {
    current().up_to(Duration::from_millis(max_ms))
}

pub(super) fn choose<T: Copy>(of: &[T]) -> Option<T> {
    (!of.is_empty()).then(|| of[current().draw(|random| random.usize(..of.len()))])
}

/// `count` random elements, in random order.
pub(super) fn choose_several(of: &[NodeId], count: usize) -> Vec<NodeId> {
    current().draw(|random| random.choose_multiple(of.iter().copied(), count))
}

/// Ends the world at the end of a scenario, also after a failure.
pub(super) struct WorldGuard(pub(super) Arc<World>);

impl Drop for WorldGuard {
    fn drop(&mut self) {
        self.0.end();
    }
}

/// Random faults while clients write and read. `Err`: how the group did not recover.
pub(super) async fn random_faults(
    plan: &'static Plan,
    mutant: Option<Mutant>,
    counts: Arc<Mutex<Counts>>,
) -> Result<(), String> {
    let folder = tempfile::tempdir_in(temp_folder()).unwrap();
    let ids: Vec<NodeId> = (1..=HOST_COUNT).collect();
    let founder_count = choose(plan.founder_counts).unwrap();
    let founders = choose_several(&ids, founder_count);
    // A small log, so that snapshots are needed.
    let settings = Settings {
        snapshot_entries: current().draw(|random| random.u64(20..80)),
        log_kept_bytes: current().draw(|random| random.u64(500..4_000)),
        // So small that a few concurrent commands fill the queue.
        queue_bytes_max: 300,
        lingers_for: Duration::from_millis(choose(&[300, 1_000]).unwrap()),
        // Or as one of thousands of groups.
        lingering_max: choose(&[0, 1]).unwrap(),
        ..settings()
    };
    let world = World::new(settings, mutant, founders);
    let _guard = WorldGuard(Arc::clone(&world));
    if plan.has_origin {
        world.found_from_image();
    }
    current().set_blocking_max(Duration::from_millis(choose(&[2, 2, 20, 100]).unwrap()));
    for id in &ids {
        world.add_host(*id, folder.path());
        world.boot(*id);
    }
    let faults_end = current().now() + FAULTS_LAST;
    let client = |client| current().spawn_on(ENVIRONMENT, work(Arc::clone(&world), client, mutant, faults_end)).1;
    let clients = match plan.has_cold_shards {
        true => vec![current().spawn_on(ENVIRONMENT, cold::work(Arc::clone(&world), faults_end)).1],
        false => (0..CLIENTS).map(client).collect(),
    };
    for id in ids.into_iter().filter(|_| plan.has_readers) {
        current().spawn_detached(ENVIRONMENT, keep_reading(Arc::clone(&world), id, faults_end));
    }
    let (kinds, next_id) = (plan.faults, HOST_COUNT + 1);
    let mut faults = Faults { world: Arc::clone(&world), folder: folder.path().to_owned(), kinds, next_id };
    faults.run_until(faults_end).await;
    let recovered = runtime::timeout(RECOVERY_MAX, async {
        join_all(clients).await;
        recover(&world).await;
    });
    let stuck = recovered.await.err().map(|_| format!("it did not recover: {}", describe(&world)));
    let result = stuck.map_or_else(|| differences(&world), Err);
    *counts.lock() = world.checks.lock().counts.clone();
    result
}

/// One client.
async fn work(world: Arc<World>, client: u64, mutant: Option<Mutant>, until: Duration) {
    let mut sent = 0;
    let begin = current().now();
    while current().now() < until {
        runtime::sleep(up_to(100)).await;
        let since = current().now() - begin;
        if RESTS.iter().any(|rest| rest.contains(&since)) {
            continue;
        }
        let Some(id) = choose(&world.hosts()) else { continue };
        // Through nodes with a replica, and through others.
        let is_remote = current().happens(25);
        if !is_remote && world.group(id).is_none() {
            continue;
        }
        if current().happens(50) {
            sent += 1;
            write(&world, id, is_remote, client << 32 | sent, mutant).await;
        } else {
            read(&world, id, is_remote, mutant).await;
        }
    }
}

/// A client that only reads, always from the same node.
async fn keep_reading(world: Arc<World>, id: NodeId, until: Duration) {
    while current().now() < until {
        runtime::sleep(up_to(30)).await;
        read(&world, id, false, None).await;
    }
}

/// Writes a command. Returns whether it was acknowledged.
async fn write(world: &Arc<World>, id: NodeId, is_remote: bool, number: u64, mutant: Option<Mutant>) -> bool {
    let seen = world.checks.lock().begin();
    let mut command = number.to_be_bytes().to_vec();
    command.resize(NUMBER_BYTES + current().draw(|random| random.usize(..200)), 0);
    let attempts = if mutant == Some(Mutant::RetriesWithNewId) { ATTEMPTS_MAX } else { 1 };
    for _ in 0..attempts {
        let command = command.clone();
        let proposed = async {
            if !is_remote {
                return world.on(id, |group, _| async move { group.propose(command).await }).await;
            }
            let (process, group) = world.remote(id)?;
            let (_, proposed) = current().spawn_on(process, async move { group.propose(command).await });
            proposed.await.ok()
        };
        let outcome = runtime::timeout(CLIENT_TIMEOUT, proposed).await;
        let mut checks = world.checks.lock();
        current().record((number, format!("{outcome:?}")));
        current().log(|| format!("write {number:x} on {id}: {outcome:?}"));
        match outcome {
            Ok(Some(Ok(proposed))) => {
                checks.acknowledged(number, proposed.index, seen);
                return true;
            }
            Ok(Some(Err(ProposeError::Unknown { .. }))) => checks.counts.unknown += 1,
            Ok(None) | Err(_) => checks.counts.unanswered += 1,
            Ok(Some(Err(_))) => {
                checks.refused(number);
                return false;
            }
        }
    }
    false
}

/// Reads. Returns whether that was answered.
async fn read(world: &Arc<World>, id: NodeId, is_remote: bool, mutant: Option<Mutant>) -> bool {
    let seen = world.checks.lock().begin();
    let found = async {
        let upto = match world.remote(id).filter(|_| is_remote) {
            Some((process, group)) => {
                let (_, index) = current().spawn_on(process, async move { group.read_index().await });
                Some(index.await.ok()?.ok()?)
            }
            None => None,
        };
        // A read index is valid on every replica.
        let reader = if is_remote { choose(&world.hosts())? } else { id };
        let of_call = Arc::clone(world);
        let call = world.on(reader, |group, machine| async move {
            if !group.is_active_voter() {
                return None;
            }
            match upto {
                Some(_) if mutant == Some(Mutant::ReadsWithoutWaiting) => {}
                Some(upto) => group.wait_applied(upto).await.ok()?,
                None if mutant == Some(Mutant::ReadsWithoutBarrier) => {}
                None => match group.leased_barrier_index().await.ok()? {
                    Some(index) => group.wait_applied(index).await.ok()?,
                    None => of_call.checks.lock().counts.leased_reads += u64::from(!group.is_alone()),
                },
            }
            let applied = machine.live.lock().applied;
            Some((reader, applied?))
        });
        call.await?
    };
    let outcome = runtime::timeout(CLIENT_TIMEOUT, found).await;
    let mut checks = world.checks.lock();
    current().record((id, format!("{outcome:?}")));
    match outcome {
        Ok(Some((reader, applied))) => {
            checks.read(reader, applied, seen);
            true
        }
        _ => {
            checks.counts.reads_refused += 1;
            false
        }
    }
}

struct Faults {
    world: Arc<World>,
    folder: std::path::PathBuf,
    kinds: &'static [&'static str],
    next_id: NodeId,
}

impl Faults {
    async fn run_until(&mut self, end: Duration) {
        while current().now() < end {
            runtime::sleep(up_to(2_500)).await;
            let Some(fault) = choose(self.kinds) else { return };
            let happens = self.inject(fault).await;
            current().log(|| format!("fault: {fault} {happens}"));
            if happens {
                *self.world.checks.lock().counts.faults.entry(fault).or_default() += 1;
            }
        }
    }

    /// Returns whether the fault was possible.
    async fn inject(&mut self, fault: &'static str) -> bool {
        let world = Arc::clone(&self.world);
        let up: Vec<NodeId> = world.hosts().into_iter().filter(|id| world.is_up(*id)).collect();
        // The leader is hit more often than others.
        let leader = world.leader().filter(|_| current().happens(40));
        let Some(id) = leader.or_else(|| choose(&up)) else { return false };
        let others: Vec<NodeId> = world.hosts().into_iter().filter(|other| *other != id).collect();
        let lasts = up_to(4_000);
        match fault {
            "killed" | "power cut" => {
                world.crash(id, if fault == "killed" { Crash::Kill } else { Crash::PowerCut });
                self.run_later(lasts, move |world| world.boot(id));
            }
            "all down" => {
                // Right after an acknowledgement, as that write must survive.
                let answered = || world.checks.lock().counts.acknowledged;
                let before = answered();
                let _ = runtime::timeout(Duration::from_secs(1), wait_until(|| answered() > before)).await;
                let crash = choose(&[Crash::Kill, Crash::PowerCut]).unwrap();
                for id in up {
                    world.crash(id, crash);
                    self.run_later(up_to(2_000), move |world| world.boot(id));
                }
            }
            "restarted" => {
                world.stop(id).await;
                self.run_later(up_to(500), move |world| world.boot(id));
            }
            "paused" => {
                let Some(process) = world.process(id) else { return false };
                current().pause(process);
                self.run_later(lasts, move |_| current().resume(process));
            }
            "isolated" => self.cut_for(lasts, others.iter().flat_map(|other| [(id, *other), (*other, id)]).collect()),
            "cut one way" => {
                let links = match current().happens(50) {
                    true => others.iter().map(|other| (id, *other)).collect(),
                    false => others.iter().map(|other| (*other, id)).collect(),
                };
                self.cut_for(lasts, links);
            }
            "split" => {
                let hosts = world.hosts();
                let some = choose_several(&hosts, hosts.len() / 2);
                let (left, right): (Vec<NodeId>, Vec<NodeId>) = hosts.iter().partition(|id| some.contains(id));
                let links = left.iter().flat_map(|a| right.iter().flat_map(|b| [(*a, *b), (*b, *a)]));
                self.cut_for(lasts, links.collect());
            }
            "refused" => {
                // The node itself is well, and may lead on.
                let refused = choose_several(&others, current().draw(|random| random.usize(1..=others.len())));
                let links: Vec<_> = refused.iter().flat_map(|other| [(id, *other), (*other, id)]).collect();
                world.refuse(&links);
                self.run_later(lasts, move |world| world.mend(links));
            }
            "lossy" => {
                world.lose(current().draw(|random| random.u32(5..40)));
                self.run_later(lasts, |world| world.lose(0));
            }
            "slow link" => {
                let Some(other) = choose(&others) else { return false };
                world.slow_down((id, other), up_to(2_000));
                self.run_later(lasts, move |world| world.slow_down((id, other), Duration::from_millis(5)));
            }
            "slow disk" => {
                let Some(process) = world.process(id) else { return false };
                current().slow_down(process, Some(up_to(1_500)));
                self.run_later(lasts, move |_| current().slow_down(process, None));
            }
            "handed over" => {
                let call = world.on(id, |group, _| async move { group.change(Change::TransferLeader(id)).await });
                let _ = runtime::timeout(lasts, call).await;
            }
            "moved" => {
                let count = choose(&[1, 2, 3, 3, 3, 4, 5]).unwrap();
                world.want(choose_several(&world.hosts(), count));
            }
            LOST_DISK => return self.lose_disk(id),
            _ => return self.replace(id),
        }
        true
    }

    /// Removes a node with its data, and adds a new one in its place. Only while the group is healthy: with a majority
    /// lost, data would be lost, too.
    fn replace(&mut self, id: NodeId) -> bool {
        let layout = self.world.layout();
        // Not on the leader alone: it may be the only one that knows the last change of members.
        let is_settled = layout.wanted.iter().all(|id| {
            self.world.group(*id).is_some_and(|(_, group, _)| {
                let members = group.members();
                let voters: Vec<NodeId> = members.voters.keys().copied().collect();
                let mut wanted = layout.wanted.clone();
                wanted.sort_unstable();
                voters == wanted && members.next_voters.is_none()
            })
        });
        if !is_settled || layout.wanted.len() < 3 || !layout.leaving.is_empty() || !layout.wanted.contains(&id) {
            return false;
        }
        self.world.remove_host(id);
        self.put_new_in_place_of(id);
        true
    }

    fn put_new_in_place_of(&mut self, id: NodeId) {
        self.world.add_replacement(id, self.next_id, &self.folder);
        self.next_id += 1;
    }

    /// As [`Faults::replace`], also in a group of two voters: the others are told of the loss, again and again. Only while all
    /// members have durably agreed on who they are: otherwise the lost one may have been needed. Sometimes it is a mistake, and
    /// the node lives. It is never told of another loss then, as in `control`.
    fn lose_disk(&mut self, id: NodeId) -> bool {
        let layout = self.world.layout();
        let wanted: BTreeSet<NodeId> = layout.wanted.iter().copied().collect();
        let agrees = |node: &NodeId| {
            let group = self.world.group(*node);
            group.is_some_and(|(_, group, machine)| {
                group.is_active_voter() && machine.voters().as_ref() == Some(&wanted)
            })
        };
        if !wanted.iter().all(agrees) || !layout.leaving.is_empty() || !wanted.contains(&id) {
            return false;
        }
        if current().happens(75) {
            self.world.remove_host(id);
        }
        self.put_new_in_place_of(id);
        self.world.declare_lost(id);
        for node in self.world.hosts().into_iter().filter(|node| !self.world.layout().lost.contains(node)) {
            let world = Arc::clone(&self.world);
            // Some learn it late, when others have replaced the node.
            let pause_max = choose(&[500, 8_000]).unwrap();
            current().spawn_detached(ENVIRONMENT, async move {
                loop {
                    runtime::sleep(up_to(pause_max)).await;
                    let told = world.on(node, |group, _| async move { group.go_on_without(id).await.is_ok() });
                    let has_gone_on = told.await == Some(true);
                    current().log(|| format!("node {node} is told that {id} has lost its disk: {has_gone_on}"));
                }
            });
        }
        true
    }

    fn run_later(&self, after: Duration, what: impl FnOnce(&Arc<World>) + 'static) {
        let world = Arc::clone(&self.world);
        current().spawn_detached(ENVIRONMENT, async move {
            runtime::sleep(after).await;
            what(&world);
        });
    }

    fn cut_for(&self, lasts: Duration, links: Vec<(NodeId, NodeId)>) {
        self.world.cut(links.iter().copied());
        self.run_later(lasts, move |world| world.mend(links));
    }
}

/// Polls `holds` until it is true.
pub(super) async fn wait_until(holds: impl Fn() -> bool) {
    while !holds() {
        runtime::sleep(up_to(2)).await;
    }
}

/// Resolves once the group has recovered after the last fault.
async fn recover(world: &Arc<World>) {
    // Time for the pending ends of faults.
    runtime::sleep(Duration::from_secs(5)).await;
    world.heal();
    for id in world.hosts() {
        world.boot(id);
    }
    // The leader's whole log is replicated even without new entries.
    wait_until(|| is_replicated(world)).await;
    // Every replica accepts writes and reads.
    let mut number = u64::MAX / 2;
    for id in world.layout().wanted {
        loop {
            number += 1;
            if write(world, id, false, number, None).await && read(world, id, false, None).await {
                break;
            }
            runtime::sleep(up_to(200)).await;
        }
    }
    wait_until(|| has_wanted_members(world) && is_replicated(world) && differences(world).is_ok()).await;
}

/// A leader that is alone at first, and a single command: it must reach all replicas without any later entry.
pub(super) async fn late_followers() -> Result<(), String> {
    let folder = tempfile::tempdir_in(temp_folder()).unwrap();
    let everyone: Vec<NodeId> = vec![1, 2, 3];
    let founders = if current().happens(50) { everyone.clone() } else { vec![1] };
    let world = World::new(settings(), None, founders);
    let _guard = WorldGuard(Arc::clone(&world));
    current().set_blocking_max(Duration::from_millis(2));
    everyone.iter().for_each(|id| world.add_host(*id, folder.path()));
    world.boot(1);
    for id in [2, 3] {
        let world = Arc::clone(&world);
        current().spawn_detached(ENVIRONMENT, async move {
            runtime::sleep(up_to(8_000)).await;
            world.boot(id);
        });
    }
    let done = runtime::timeout(RECOVERY_MAX, async {
        wait_until(|| world.group(1).is_some()).await;
        world.want(everyone);
        runtime::sleep(up_to(2_000)).await;
        while !write(&world, 1, false, 1, None).await {
            runtime::sleep(up_to(200)).await;
        }
        wait_until(|| has_wanted_members(&world) && is_replicated(&world)).await;
    });
    let stuck = done.await.err().map(|_| format!("the command is not on all replicas: {}", describe(&world)));
    stuck.map_or_else(|| differences(&world), Err)
}

/// Of five nodes, three reach each other, and the leader reaches only one of them: the three must elect a new leader.
pub(super) async fn partly_isolated_leader() -> Result<(), String> {
    let folder = tempfile::tempdir_in(temp_folder()).unwrap();
    let everyone: Vec<NodeId> = (1..=5).collect();
    let world = World::new(settings(), None, everyone.clone());
    let _guard = WorldGuard(Arc::clone(&world));
    current().set_blocking_max(Duration::from_millis(2));
    for id in &everyone {
        world.add_host(*id, folder.path());
        world.boot(*id);
    }
    let done = runtime::timeout(RECOVERY_MAX, async {
        wait_until(|| has_wanted_members(&world) && is_replicated(&world)).await;
        let leader = world.leader().unwrap();
        let others = choose_several(&everyone.iter().copied().filter(|id| *id != leader).collect::<Vec<_>>(), 3);
        let is_kept =
            |a: &NodeId, b: &NodeId| others.contains(a) && (others.contains(b) || (*a, *b) == (others[0], leader));
        let links = everyone.iter().flat_map(|a| everyone.iter().map(move |b| (*a, *b)));
        world.cut(links.filter(|(a, b)| !is_kept(a, b) && !is_kept(b, a)));
        let mut number = 1;
        while !write(&world, others[1], false, number, None).await {
            number += 1;
        }
    });
    done.await.map_err(|_| format!("no new leader: {}", describe(&world)))
}

/// The answer to a command is lost, and all replicas are stopped and started again while its sender asks for the outcome.
pub(super) async fn stopped_after_a_lost_answer() -> Result<(), String> {
    let folder = tempfile::tempdir_in(temp_folder()).unwrap();
    let (replicas, sender) = ([1, 2, 3], 4);
    let world = World::new(settings(), None, replicas.to_vec());
    let _guard = WorldGuard(Arc::clone(&world));
    current().set_blocking_max(Duration::from_millis(2));
    for id in replicas.into_iter().chain([sender]) {
        world.add_host(id, folder.path());
        world.boot(id);
    }
    wait_until(|| has_wanted_members(&world) && is_replicated(&world)).await;
    let (process, group) = world.remote(sender).unwrap();
    // From here on it knows the leader.
    let asking = group.clone();
    let (_, index) = current().spawn_on(process, async move { asking.read_index().await });
    index.await.unwrap().map_err(|error| error.to_string())?;
    let answers = replicas.map(|id| (id, sender));
    world.refuse(&answers);
    let command = 1_u64.to_be_bytes().to_vec();
    let (_, proposed) = current().spawn_on(process, async move { group.propose(command).await });
    let has_applied =
        |id: &NodeId| world.group(*id).is_some_and(|(_, _, machine)| !machine.live.lock().commands.is_empty());
    wait_until(|| replicas.iter().all(has_applied)).await;
    runtime::sleep(Duration::from_millis(100)).await;
    for id in replicas {
        world.stop(id).await;
    }
    replicas.into_iter().for_each(|id| world.boot(id));
    world.mend(answers);
    proposed.await.unwrap().map(drop).map_err(|error| error.to_string())
}

/// Three replicas, of which the first leads, maybe while the group sleeps.
pub(super) async fn three_replicas(is_asleep: bool) -> (tempfile::TempDir, WorldGuard) {
    three_replicas_with(settings(), is_asleep).await
}

pub(super) async fn three_replicas_with(settings: Settings, is_asleep: bool) -> (tempfile::TempDir, WorldGuard) {
    let folder = tempfile::tempdir_in(temp_folder()).unwrap();
    let everyone: Vec<NodeId> = vec![1, 2, 3];
    let world = World::new(settings, None, everyone.clone());
    let guard = WorldGuard(Arc::clone(&world));
    current().set_blocking_max(Duration::from_millis(20));
    for id in &everyone {
        world.add_host(*id, folder.path());
        world.boot(*id);
    }
    wait_until(|| has_wanted_members(&world) && is_replicated(&world) && world.leader() == Some(1)).await;
    if is_asleep {
        let sleeps = |id: &NodeId| world.group(*id).is_some_and(|(_, group, _)| group.is_resting());
        wait_until(|| everyone.iter().all(sleeps)).await;
    }
    runtime::sleep(up_to(8_000)).await;
    (folder, guard)
}

/// One of three replicas loses its disk. As soon as its replacement reports that it is a voter, the next disk is lost.
pub(super) async fn successive_disk_losses() -> Result<(), String> {
    let (folder, guard) = three_replicas(current().happens(50)).await;
    let world = &guard.0;
    let done = runtime::timeout(RECOVERY_MAX, async {
        assert!(write(world, 1, false, 1, None).await);
        for new in 4..8 {
            let old = choose(&world.hosts()).unwrap();
            world.remove_host(old);
            // The leader either is told of the loss, or notices the silence.
            if current().happens(50) {
                world.declare_lost(old);
            } else {
                runtime::sleep(2 * ALIVE_WITHIN).await;
            }
            world.add_replacement(old, new, folder.path());
            let is_voter = |group: Group| group.reported_members().voters.contains_key(&new);
            wait_until(|| world.group(new).is_some_and(|(_, group, _)| is_voter(group))).await;
        }
        recover(world).await;
    });
    done.await.map_err(|_| format!("the group did not recover: {}", describe(world)))
}

/// How long a group takes for a write, or a read, that one of its nodes is asked for.
pub(super) async fn use_of_group(is_asleep: bool, node: NodeId, writes: bool) -> Duration {
    let (_folder, guard) = three_replicas(is_asleep).await;
    let began = current().now();
    let used = guard.0.on(node, |group, _| async move {
        match writes {
            true => group.propose(1_u64.to_le_bytes().to_vec()).await.map(drop),
            false => group.read_barrier().await,
        }
    });
    used.await.unwrap().unwrap();
    current().now() - began
}

/// Three replicas, of which the first leads until `fault` happens to it, maybe while the group sleeps. Returns after how long another
/// one leads. `None`: the first leads on.
pub(super) async fn fault_of_leader(fault: &'static str, is_asleep: bool) -> Option<Duration> {
    let (_folder, guard) = three_replicas(is_asleep).await;
    let world = &guard.0;
    let began = current().now();
    match fault {
        "killed" => world.crash(1, Crash::Kill),
        "restarted" => {
            world.crash(1, Crash::Kill);
            runtime::sleep(up_to(200)).await;
            world.boot(1);
        }
        "paused" => {
            let process = world.process(1).unwrap();
            current().pause(process);
            runtime::sleep(Duration::from_millis(500)).await;
            current().resume(process);
        }
        _ => world.refuse(&[(1, 2), (2, 1)]),
    }
    let leads = |id| world.group(id).is_some_and(|(_, group, _)| group.status().is_leader);
    let replaced = runtime::timeout(Duration::from_secs(10), wait_until(|| leads(2) || leads(3))).await;
    replaced.ok().map(|()| current().now() - began)
}

/// Whether every replica has applied the leader's whole log.
fn is_replicated(world: &World) -> bool {
    let Some((_, group, _)) = world.leader().and_then(|leader| world.group(leader)) else { return false };
    let last = group.status().last_log_index;
    let has_all = |id: &NodeId| world.group(*id).is_some_and(|(_, _, machine)| machine.live.lock().applied == last);
    world.layout().wanted.iter().all(has_all)
}

/// Whether the group has exactly the members that it should have.
fn has_wanted_members(world: &World) -> bool {
    let Some((_, group, _)) = world.leader().and_then(|leader| world.group(leader)) else { return false };
    let (members, layout) = (group.members(), world.layout());
    let mut wanted = layout.wanted.clone();
    wanted.sort_unstable();
    members.voters.keys().copied().eq(wanted)
        && members.learners.is_empty()
        && members.next_voters.is_none()
        && layout.leaving.is_empty()
        && layout.wanted.iter().all(|id| world.group(*id).is_some_and(|(_, group, _)| group.is_active_voter()))
}

/// Checks that all replicas are equal.
fn differences(world: &World) -> Result<(), String> {
    let mut first = None;
    for id in world.layout().wanted {
        let Some((_, _, machine)) = world.group(id) else { return Err(format!("node {id} has no group")) };
        let state = machine.live.lock().clone();
        let (applied, commands) = (state.applied, state.commands);
        if *first.get_or_insert_with(|| (applied, commands.clone())) != (applied, commands) {
            return Err(format!("node {id} has another state, at {applied:?}"));
        }
    }
    Ok(())
}

/// The group's state as each node sees it.
fn describe(world: &World) -> String {
    let of = |group: &Group| format!("{:?} {:?}", group.status(), group.members());
    let nodes = world.hosts().into_iter().map(|id| match world.group(id) {
        Some((_, group, _)) => format!("\n  node {id}: active voter {} {}", group.is_active_voter(), of(&group)),
        None => format!("\n  node {id}: no group"),
    });
    format!("wanted {:?}, leaving {:?}{}", world.layout().wanted, world.layout().leaving, nodes.collect::<String>())
}
