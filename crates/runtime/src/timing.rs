//! How long calls between nodes wait, and how often they are tried again. These times depend on each other, so they are in
//! one table, and what must hold between them is checked at compile time.
//!
//! Not here: waits that concern one node only.

use std::time::Duration;

// Leadership

/// A leader sends heartbeats this often. Entries for a node that was unreachable are retried as often: it may be back, and its
/// reads wait for them.
pub const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(150);

/// A follower assumes that the leader is gone after the maximum, then waits for a random time between these two before it
/// stands for election, as does a candidate that was not elected.
pub const ELECTION_TIMEOUT_MIN: Duration = Duration::from_millis(750);
pub const ELECTION_TIMEOUT_MAX: Duration = Duration::from_millis(1_250);

/// A follower that has heard nothing from its leader for this long asks it whether it still leads: two heartbeats are missing.
pub const LEADER_SILENCE_MAX: Duration = HEARTBEAT_INTERVAL.saturating_mul(2);

/// How long the leader may take to answer that. Later answers, and none, change nothing.
pub const LEADER_CHECK_TIMEOUT: Duration = Duration::from_millis(500);

/// Followers of a leader that has ended stand for election one after the other, this long apart: longer than an election takes,
/// with its two syncs.
pub const CANDIDACY_INTERVAL: Duration = Duration::from_millis(150);

/// The longest time from a leader's last heartbeat to the third election, if two fail.
const TWO_FAILED_ELECTIONS: Duration = ELECTION_TIMEOUT_MAX.saturating_mul(4);

/// A leader without a majority stops sending heartbeats for this long: nodes that still receive them vote for nobody else. Long
/// enough for the end of its lease and an election, and no longer, as a returning majority may have to wait for it.
pub const QUORUM_LOSS_PROBE_INTERVAL: Duration = ELECTION_TIMEOUT_MAX.saturating_mul(2);

/// How long a candidate waits before it retries a vote request that could not be delivered.
pub const VOTE_RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// How long a call waits for a leader that takes it: longer than two failed elections, after the old leader's silence.
pub const LEADER_TIMEOUT: Duration = Duration::from_secs(10);

/// How often a waiting call looks for the leader again, at least.
pub const LEADER_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// After another node has become the leader, a request waits this much longer for the previous one. That one usually still responds
/// if it has handed over its leadership.
pub const REPLACED_LEADER_GRACE: Duration = Duration::from_millis(100);

const _: () = assert!(is_longer(ELECTION_TIMEOUT_MIN, HEARTBEAT_INTERVAL.saturating_mul(3)), "heartbeats may get lost");
const _: () = assert!(is_longer(ELECTION_TIMEOUT_MIN, VOTE_RETRY_INTERVAL), "a vote request ends with its election");
const _: () =
    assert!(is_longer(ELECTION_TIMEOUT_MAX, LEADER_CHECK_TIMEOUT), "a leader without a majority looks silent");
const _: () = assert!(is_longer(LEADER_TIMEOUT, TWO_FAILED_ELECTIONS.saturating_add(READ_INDEX_TIMEOUT)));

// Writes

/// How long the leader may take for a command or a change of members. Callers with a shorter deadline drop the future.
pub const PROPOSE_TIMEOUT: Duration = Duration::from_secs(60);

/// How long a command is sent again while its outcome is unknown: longer than two failed elections.
pub const OUTCOME_TIMEOUT: Duration = Duration::from_secs(10);

/// How long after a command was applied its sender may still ask for the outcome.
pub const OUTCOME_ASKED_MAX: Duration = Duration::from_secs(300);

/// How long a write waits for the index to catch up before it is refused. Callers with a shorter deadline drop the future.
pub const INDEX_WAIT_MAX: Duration = Duration::from_secs(60);

/// Pause before a command that the leader refused because of its index or its memory is sent again: longer than that for a
/// leader, since the whole command is sent.
const BACK_PRESSURE_INTERVAL: Duration = Duration::from_millis(100);

/// The same for a command with so many bytes. A large one is sent less often, or those that wait would fill the network.
pub const fn back_pressure_pause(command_bytes: usize) -> Duration {
    BACK_PRESSURE_INTERVAL.saturating_mul(1 + (command_bytes >> 20) as u32)
}

/// How long a write waits for memory before it is refused: requests in flight and index work take some for a while.
pub const MEMORY_WAIT_MAX: Duration = Duration::from_secs(1);

/// How long a command waits for room in the queue of its group. What is ahead of it, at most two full queues, takes less unless the
/// group is stuck.
pub const QUEUE_WAIT_MAX: Duration = Duration::from_secs(30);

/// How long a follower may take to make entries durable. openraft's own timeout is one heartbeat, which a single sync can
/// take on a busy disk.
pub const APPEND_TIMEOUT: Duration = Duration::from_secs(5);

/// Bytes per second that a network between nodes is assumed to carry at least.
const NETWORK_BYTES_PER_S: u64 = 1 << 20;

/// How much longer a message with so many bytes may take than a small one.
pub const fn transfer_time(bytes: usize) -> Duration {
    Duration::from_secs(bytes as u64 / NETWORK_BYTES_PER_S)
}

/// How long another node may take to say whether it has disk space for a snapshot.
pub const DISK_SPACE_TIMEOUT: Duration = Duration::from_secs(2);

/// A node may take nothing of a snapshot for this long, or its sender send nothing. Then the transfer has failed.
pub const SNAPSHOT_SILENCE_MAX: Duration = Duration::from_secs(60);

const _: () = assert!(
    is_longer(PROPOSE_TIMEOUT, QUEUE_WAIT_MAX.saturating_add(APPEND_TIMEOUT)),
    "a command survives a full queue and a slow sync"
);
const _: () = assert!(is_longer(OUTCOME_TIMEOUT, TWO_FAILED_ELECTIONS));
const _: () = assert!(
    is_longer(back_pressure_pause(16 << 20), Duration::from_secs(1)),
    "sixteen MiB that are sent again and again need 16 MiB per second at most"
);
const _: () = assert!(
    is_longer(
        OUTCOME_ASKED_MAX,
        PROPOSE_TIMEOUT.saturating_add(transfer_time(128 << 20)).saturating_add(OUTCOME_TIMEOUT)
    ),
    "the largest command may have been lost on its way back"
);

/// How long a call whose shards have moved is tried again: the moves of a cluster that is losing or gaining nodes come one by
/// one.
pub const MOVED_RETRY_MAX: Duration = Duration::from_secs(5);

/// How long a snapshot's points wait for a shard without a leader, and for its index. No client waits for them.
pub const RECOVERY_LEADER_TIMEOUT: Duration = Duration::from_secs(30);
pub const RECOVERY_INDEX_TIMEOUT: Duration = Duration::from_secs(3_600);

const _: () =
    assert!(is_longer(RECOVERY_LEADER_TIMEOUT, LEADER_TIMEOUT) && is_longer(RECOVERY_INDEX_TIMEOUT, INDEX_WAIT_MAX));

// Writes during a resharding

/// How long a write without a deadline waits for shards that are being replaced.
pub const FENCE_WAIT_MAX: Duration = Duration::from_secs(60);

/// How often a write to a fenced shard checks the fence, unless the `meta` state changes.
pub const FENCE_CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// Pause before a write is proposed again to a fenced shard on another node: each attempt costs an entry in its log.
pub const REMOTE_FENCE_RETRY: Duration = Duration::from_millis(500);

/// How long parents stay fenced while another parent or a child lags behind: in the first round, and at most. The time
/// doubles with each round.
pub const FENCED_FOR_FIRST: Duration = Duration::from_secs(10);
pub const FENCED_FOR_MAX: Duration = Duration::from_secs(40);

/// How long a child may take to apply an entry, at first and at most; doubled after each timeout. Its group may have moved
/// to other nodes, or be waiting for members.
pub const CHILD_TIMEOUT_MIN: Duration = Duration::from_secs(2);
pub const CHILD_TIMEOUT_MAX: Duration = Duration::from_secs(60);

const _: () = assert!(is_longer(FENCE_WAIT_MAX, FENCED_FOR_MAX), "a write survives a round");

// Reads

/// How long a leader may take to confirm that it leads, by a round of heartbeats and an entry of its own term.
pub const READ_INDEX_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a read waits for this replica to catch up with the leader.
pub const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(10);

const _: () = assert!(is_longer(READ_INDEX_TIMEOUT, HEARTBEAT_INTERVAL));

/// How long a read waits for this node's replica before it goes to another one: far longer than the usual lag of a follower.
pub const LOCAL_WAIT_MAX: Duration = Duration::from_millis(50);

/// When a replica on another node has not answered after this time, the next one is asked, too (a hedged request).
pub const HEDGE_AFTER: Duration = Duration::from_millis(500);

/// How long other nodes may take for a read without a deadline.
pub const REMOTE_READ_TIMEOUT: Duration = Duration::from_secs(60);

/// How long a read without a deadline waits for a field index, and the pause between two attempts, at first and at most.
pub const FIELD_INDEX_WAIT_MAX: Duration = Duration::from_secs(60);
pub const FIELD_INDEX_RETRY_MIN: Duration = Duration::from_millis(50);
pub const FIELD_INDEX_RETRY_MAX: Duration = Duration::from_secs(1);

const _: () = assert!(is_longer(CATCH_UP_TIMEOUT, LOCAL_WAIT_MAX));

// Read leases

/// How long a voter refrains from voting in a later term after it has promised that to its leader. No read lease lasts longer.
pub const LEASE_PROMISE: Duration = Duration::from_millis(300);

/// How much slower the clock of one node may run than that of another. A holder shortens its lease by this share.
pub const LEASE_DRIFT_PERCENT: u32 = 10;

/// The leader renews its own lease before it grants a shorter one than this.
pub const LEASE_GRANT_MIN: Duration = Duration::from_millis(200);

/// A read renews a lease in the background if less than this is left of it.
pub const LEASE_RENEWAL: Duration = Duration::from_millis(70);

/// How long a replica that has failed to get a lease does without one.
pub const LEASE_RETRY: Duration = Duration::from_secs(1);

/// A follower is near if its promise arrives no later than this, plus a quarter of the time that a quorum took. Only a follower that
/// was near within the second time gets a lease, because every write waits for the holders.
pub const LEASE_LAG_MAX: Duration = Duration::from_millis(1);
pub const LEASE_NEAR_FOR: Duration = Duration::from_secs(2);

/// A holder that delays a write for longer than the first time gets no lease for the second.
pub const LEASE_NOTICE_MAX: Duration = Duration::from_millis(50);
pub const LEASE_PENALTY: Duration = Duration::from_secs(5);

/// How long a read waits for a barrier that another task or node obtains for it. After that, it asks the leader itself.
pub const SHARED_BARRIER_MAX: Duration = Duration::from_millis(400);

const _: () = assert!(!is_longer(LEASE_PROMISE, LEADER_SILENCE_MAX), "promises must not delay a failover");
const _: () = assert!(is_longer(LEASE_GRANT_MIN, LEASE_RENEWAL.saturating_mul(2)));

// The `meta` state

/// For how long after a read barrier a node looks up names in its own copy. A change is acknowledged once every node has it,
/// or after this time.
pub const META_LEASE: Duration = Duration::from_secs(1);

/// How often the lease is renewed.
pub const META_LEASE_RENEWAL: Duration = Duration::from_millis(300);

/// How long a failed call waits for the latest `meta` state, to see whether its shards have moved.
pub const META_BARRIER_MAX: Duration = Duration::from_secs(1);

/// How long to wait for the leader of the `meta` group to place new shards, before this node places them.
pub const PLACEMENT_WAIT_MAX: Duration = Duration::from_secs(1);

const _: () = assert!(is_longer(META_LEASE, META_LEASE_RENEWAL.saturating_mul(2)), "a renewal may get lost");

// Removed nodes

/// A removed node is not ready, but serves requests for this long, until load balancers have noticed that.
pub const REMOVED_NODE_SERVES_FOR: Duration = Duration::from_secs(12);

/// It needs the `meta` state for that, so it remains a learner of the group for this long.
pub const REMOVED_NODE_LEARNS_FOR: Duration = Duration::from_secs(15);

const _: () = assert!(is_longer(REMOVED_NODE_LEARNS_FOR, REMOVED_NODE_SERVES_FOR.saturating_add(META_LEASE)));

/// `>` for constants.
const fn is_longer(one: Duration, other: Duration) -> bool {
    one.as_nanos() > other.as_nanos()
}
