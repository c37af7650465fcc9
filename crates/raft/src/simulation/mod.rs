//! Deterministic simulation of a whole group in one thread and in simulated time. The nodes, logs, messages and
//! openraft are real; a seed decides how the network, disks and processes fail.
//!
//! The same seed gives the same history, step by step. Every seed runs nodes, clients and faults for a while
//! ([`scenarios`]), with all invariants checked at each step ([`checks`]). Then the faults end, and the group must
//! recover and all replicas converge within a time limit.
//!
//! Simulated are: tasks and time ([`executor`]), the network ([`network`]), the state machine ([`machine`]), the
//! duration of syncs, and what a crash leaves of a log ([`world`]). Everything else is production code; [`runtime`]
//! replaces the random numbers, timers and tasks of openraft.

mod checks;
mod cold;
mod executor;
mod lease_tests;
mod machine;
mod network;
pub(crate) mod runtime;
mod scenarios;
mod sleep_tests;
mod world;

use std::cell::Cell;
use std::future::Future;
use std::num::NonZero;
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::available_parallelism;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use self::checks::Counts;
use self::scenarios::{ANY_GROUP, COLD_SHARDS, FROM_IMAGE, LOST_DISK, LOST_DISKS, MANY_READS, POWER_CUTS, Plan};
use crate::flusher::FlushWorker;

/// A deliberate defect that the checks must detect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mutant {
    /// Entries and votes are acknowledged before they are synced.
    AcknowledgesEarly,
    /// A node loses its last vote when it restarts.
    ForgetsVotes,
    /// A read uses its replica without asking the leader for the read index.
    ReadsWithoutBarrier,
    /// A read asks for the read index, but does not wait until its replica has applied it.
    ReadsWithoutWaiting,
    /// A command with an unknown outcome is retried with a new id.
    RetriesWithNewId,
    /// A replica does not remember which commands it applied.
    ForgetsCommands,
    /// A new leader accepts commands before it has applied an entry of its own term.
    ProposesEarly,
    /// A voter goes on alone after the loss of another one, also if there are more.
    GoesOnAlone,
    /// A replica uses its read lease after that has ended.
    IgnoresEndOfLease,
    /// The leader commits entries without telling the holders of read leases.
    SendsNoNotices,
    /// A founder begins at the position of an image without having its data.
    FoundsWithoutImage,
    /// A shard accepts writes while it is being offloaded.
    SkipsFence,
    /// A read of a fenced shard does not confirm that the shard is still active.
    TrustsFencedShard,
    /// A fork uses the image from which its source woke, although the source may have changed since.
    ForksFromOrigin,
    /// Cleaning deletes old images that the `meta` state refers to.
    CleansUsedImages,
    /// Cleaning deletes images that the `meta` state may still accept.
    CleansNewImages,
}

thread_local! {
    static MUTANT: Cell<Option<Mutant>> = const { Cell::new(None) };
}

/// Whether this thread runs a simulation.
pub(crate) fn is_running() -> bool {
    executor::try_current().is_some()
}

/// Whether this thread simulates nodes with this defect.
pub(crate) fn has(mutant: Mutant) -> bool {
    MUTANT.get() == Some(mutant)
}

/// The flusher of a simulated node.
pub(crate) struct SimulatedFlusher(Arc<Mutex<FlushWorker>>);

impl SimulatedFlusher {
    pub(crate) fn new(worker: FlushWorker) -> SimulatedFlusher {
        SimulatedFlusher(Arc::new(Mutex::new(worker)))
    }

    /// Schedules a sync for all waiting callbacks.
    pub(crate) fn schedule(&self) {
        if has(Mutant::AcknowledgesEarly) {
            self.0.lock().acknowledge_without_sync();
        }
        let worker = Arc::clone(&self.0);
        drop(runtime::spawn_blocking(move || worker.lock().flush()));
    }
}

/// The result of one seed.
struct Run {
    /// The violated check, if any.
    failure: Option<String>,
    digest: u64,
    simulated_time: Duration,
    counts: Counts,
}

/// Runs a test in simulated time, without faults.
pub(crate) fn in_simulated_time<T: 'static>(test: impl Future<Output = T> + 'static) -> T {
    executor::run(0, is_verbose(), test).result.unwrap()
}

/// The parent of the nodes' folders: in memory if possible.
pub(crate) fn temp_folder() -> std::path::PathBuf {
    let memory = std::path::Path::new("/dev/shm");
    if memory.is_dir() { memory.to_owned() } else { std::env::temp_dir() }
}

/// A single seed is logged event by event.
fn is_verbose() -> bool {
    variable("QUIVER_SIMULATION_SEED").is_some()
}

fn run(plan: &'static Plan, seed: u64, mutant: Option<Mutant>) -> Run {
    MUTANT.set(mutant);
    let counts = Arc::new(Mutex::new(Counts::default()));
    let outcome = catch_unwind(AssertUnwindSafe(|| {
        executor::run(seed, is_verbose(), scenarios::random_faults(plan, mutant, Arc::clone(&counts)))
    }));
    MUTANT.set(None);
    let counts = counts.lock().clone();
    match outcome {
        Ok(outcome) => {
            let failure = outcome.result.and_then(|result| result).err();
            Run { failure, digest: outcome.digest, simulated_time: outcome.simulated_time, counts }
        }
        Err(panic) => {
            let text = panic.downcast_ref::<String>().map(String::as_str);
            let text = text.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or("a panic");
            Run { failure: Some(format!("panic: {text}")), digest: 0, simulated_time: Duration::ZERO, counts }
        }
    }
}

/// An environment variable as a number.
fn variable(name: &str) -> Option<u64> {
    let value = std::env::var(name).ok()?;
    Some(value.parse().unwrap_or_else(|_| panic!("{name} is {value:?}, which is not a number")))
}

/// `QUIVER_SIMULATION_SEED=S` runs that seed alone, `QUIVER_SIMULATION_SEEDS=N` the first N instead of the first few.
fn seeds(default_count: u64) -> Range<u64> {
    match variable("QUIVER_SIMULATION_SEED") {
        Some(seed) => seed..seed + 1,
        None => 0..variable("QUIVER_SIMULATION_SEEDS").unwrap_or(default_count),
    }
}

/// Runs the plan with several seeds, on all cores. All must end well. Returns their number and what happened.
fn check_seeds(plan: &'static Plan, default_count: u64) -> (u64, Counts) {
    let seeds = seeds(default_count);
    let (begin, count) = (Instant::now(), seeds.end - seeds.start);
    let (next, runs) = (AtomicU64::new(seeds.start), Mutex::new(Vec::new()));
    let work = || {
        loop {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            if seed >= seeds.end {
                return;
            }
            let run = run(plan, seed, None);
            if let Some(failure) = &run.failure {
                println!("seed {seed}: {failure}");
                println!("  reproduce: QUIVER_SIMULATION_SEED={seed} scripts/unit raft -- simulation --nocapture");
            }
            runs.lock().push((seed, run));
        }
    };
    std::thread::scope(|scope| {
        for _ in 0..available_parallelism().map_or(1, NonZero::get) {
            scope.spawn(work);
        }
    });
    let (mut sum, mut simulated_time, mut failed) = (Counts::default(), Duration::ZERO, Vec::new());
    for (seed, run) in runs.into_inner() {
        sum.add(&run.counts);
        simulated_time += run.simulated_time;
        if run.failure.is_some() {
            failed.push(seed);
        }
    }
    println!("{count} seeds, {simulated_time:.1?} simulated in {:.1?}: {sum:?}", begin.elapsed());
    assert!(failed.is_empty(), "failed: seeds {failed:?}");
    (count, sum)
}

#[test]
fn every_seed_ends_well() {
    let (count, sum) = check_seeds(&ANY_GROUP, 20);
    // With enough seeds, every fault and outcome occurs.
    if count >= 20 {
        assert!(scenarios::FAULTS.iter().all(|fault| sum.faults.contains_key(fault)), "{:?}", sum.faults);
        assert!(sum.imports > 0 && sum.unanswered > 0 && sum.refused > 0, "{sum:?}");
        assert!(sum.acknowledged > 50 * count && sum.reads > 50 * count, "{sum:?}");
        assert!(sum.sleeps > count, "{sum:?}");
    }
}

#[test]
fn every_seed_ends_well_in_a_group_that_is_founded_from_an_image() {
    let (count, sum) = check_seeds(&FROM_IMAGE, 8);
    assert!(count < 8 || (sum.imports > 0 && sum.acknowledged > 20 * count), "{sum:?}");
}

#[test]
fn a_founder_without_the_image_is_detected() {
    check_detected(Mutant::FoundsWithoutImage, &["a wrong snapshot"]);
}

#[test]
fn every_seed_ends_well_although_disks_are_lost() {
    let (count, sum) = check_seeds(&LOST_DISKS, 20);
    if count >= 20 {
        assert!(sum.faults.get(LOST_DISK).is_some_and(|lost| *lost >= count / 2), "{:?}", sum.faults);
        assert!(sum.acknowledged > 10 * count, "{sum:?}");
    }
}

#[test]
fn every_seed_ends_well_with_many_reads_under_leases() {
    let (count, sum) = check_seeds(&MANY_READS, 6);
    assert!(count < 6 || sum.leased_reads > sum.reads / 4, "{sum:?}");
}

/// Runs a scenario with several seeds, and fails with the first error.
fn check_scenario<F: Future<Output = Result<(), String>> + 'static>(scenario: fn() -> F, default_count: u64) {
    for seed in seeds(default_count) {
        if let Err(failure) = executor::run(seed, is_verbose(), scenario()).result.flatten() {
            panic!("seed {seed}: {failure}");
        }
    }
}

#[test]
fn the_next_disk_may_be_lost_as_soon_as_a_replacement_reports_its_vote() {
    check_scenario(scenarios::successive_disk_losses, 10);
}

#[test]
fn entries_of_a_single_node_reach_followers_that_start_later() {
    check_scenario(scenarios::late_followers, 20);
}

#[test]
fn a_leader_without_a_majority_does_not_prevent_an_election() {
    check_scenario(scenarios::partly_isolated_leader, 3);
}

#[test]
fn the_outcome_of_a_command_is_known_after_all_replicas_were_stopped() {
    check_scenario(scenarios::stopped_after_a_lost_answer, 5);
}

/// After how long another replica leads, for some seeds, in groups that are awake and in such that sleep.
fn replaced_after(fault: &'static str, seed_count: u64) -> Vec<Option<Duration>> {
    let seeds = variable("QUIVER_SIMULATION_SEED").map_or(0..seed_count, |seed| seed..seed + 1);
    let runs = seeds.flat_map(|seed| [(seed, false), (seed, true)]);
    let run = |(seed, is_asleep)| {
        executor::run(seed, is_verbose(), scenarios::fault_of_leader(fault, is_asleep)).result.unwrap()
    };
    runs.map(run).collect()
}

#[test]
fn a_leader_whose_process_has_ended_is_replaced_within_a_second() {
    for fault in ["killed", "restarted"] {
        let after = replaced_after(fault, 20);
        let is_soon = |after: &Option<Duration>| after.is_some_and(|after| after < Duration::from_secs(1));
        assert!(after.iter().all(is_soon), "{fault}: {after:?}");
    }
}

#[test]
fn a_sleeping_group_answers_at_once() {
    let times = |is_asleep| -> Vec<u128> {
        let uses = (0..10)
            .flat_map(|seed| [1, 2, 3].map(|node| (seed, node)))
            .flat_map(|(seed, node)| [(seed, node, true), (seed, node, false)]);
        let run = |(seed, node, writes)| {
            executor::run(seed, is_verbose(), scenarios::use_of_group(is_asleep, node, writes))
                .result
                .unwrap()
                .as_millis()
        };
        uses.map(run).collect()
    };
    let (awake, asleep) = (times(false), times(true));
    let (longest, allowed) = (asleep.iter().max().unwrap(), 2 * awake.iter().max().unwrap());
    assert!(*longest <= allowed, "awake: {awake:?}, asleep: {asleep:?}");
}

#[test]
fn a_leader_that_is_busy_or_that_refuses_one_follower_stays() {
    for fault in ["paused", "refused"] {
        let after = replaced_after(fault, 6);
        assert!(after.iter().all(Option::is_none), "{fault}: {after:?}");
    }
}

#[test]
fn the_same_seed_gives_the_same_history() {
    let [first, again] =
        [(); 2].map(|()| [0, 1].map(|seed| run(&ANY_GROUP, seed, None)).map(|run| (run.digest, run.simulated_time)));
    assert_eq!(first, again);
    assert_ne!(first[0], first[1]);
}

/// What the checks say when a committed entry is gone, or a group has split.
const LOST_ENTRY: [&str; 6] = [
    "another one",
    "was acknowledged at",
    "is in the log twice",
    "had been seen before",
    "a wrong snapshot",
    "both lead in term",
];

/// Checks that a defect is detected within 200 seeds, with an error that contains one of `texts`. Other errors do not count, as they
/// may have other causes.
fn check_detected(mutant: Mutant, texts: &[&str]) {
    let plan = match mutant {
        Mutant::AcknowledgesEarly => &POWER_CUTS,
        Mutant::GoesOnAlone => &LOST_DISKS,
        Mutant::FoundsWithoutImage => &FROM_IMAGE,
        Mutant::IgnoresEndOfLease | Mutant::SendsNoNotices => &MANY_READS,
        Mutant::SkipsFence | Mutant::TrustsFencedShard | Mutant::ForksFromOrigin => &COLD_SHARDS,
        Mutant::CleansUsedImages | Mutant::CleansNewImages => &COLD_SHARDS,
        _ => &ANY_GROUP,
    };
    let is_detected = |seed| {
        let Some(failure) = run(plan, seed, Some(mutant)).failure else { return false };
        println!("{mutant:?}: seed {seed}: {failure}");
        texts.iter().any(|text| failure.contains(text))
    };
    // These defects need a rare history. Beginning with a seed that had one saves time.
    let first = match mutant {
        Mutant::ForgetsCommands => 22,
        Mutant::ProposesEarly | Mutant::RetriesWithNewId => 16,
        Mutant::TrustsFencedShard => 15,
        Mutant::AcknowledgesEarly => 6,
        Mutant::GoesOnAlone => 4,
        Mutant::SendsNoNotices | Mutant::ForgetsVotes | Mutant::IgnoresEndOfLease => 2,
        _ => 0,
    };
    assert!((first..first + 200).any(is_detected), "{mutant:?} was not detected");
}

#[test]
fn an_acknowledgement_before_the_sync_is_detected() {
    check_detected(Mutant::AcknowledgesEarly, &LOST_ENTRY);
}

#[test]
fn a_lost_vote_is_detected() {
    check_detected(Mutant::ForgetsVotes, &["in term"]);
}

#[test]
fn a_read_without_a_barrier_is_detected() {
    check_detected(Mutant::ReadsWithoutBarrier, &["had been seen before"]);
}

#[test]
fn a_read_that_does_not_wait_for_its_index_is_detected() {
    check_detected(Mutant::ReadsWithoutWaiting, &["had been seen before"]);
}

#[test]
fn a_read_after_the_end_of_a_lease_is_detected() {
    check_detected(Mutant::IgnoresEndOfLease, &["had been seen before"]);
}

#[test]
fn a_commit_that_a_holder_of_a_lease_has_not_heard_of_is_detected() {
    check_detected(Mutant::SendsNoNotices, &["had been seen before"]);
}

#[test]
fn a_retry_with_a_new_id_is_detected() {
    check_detected(Mutant::RetriesWithNewId, &["is in the log twice"]);
}

#[test]
fn a_command_that_is_appended_twice_is_detected() {
    check_detected(Mutant::ForgetsCommands, &["is in the log twice"]);
    check_detected(Mutant::ProposesEarly, &["is in the log twice"]);
}

#[test]
fn a_voter_that_goes_on_alone_beside_others_is_detected() {
    check_detected(Mutant::GoesOnAlone, &LOST_ENTRY);
}
