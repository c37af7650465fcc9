//! Keeps a replica whose disk has gone back in time from helping to elect a leader that lacks committed entries.
//!
//! A replica that starts cannot know whether it has lost entries that it once acknowledged. Until it has caught up with a leader, it therefore
//! asks the voters where their logs end, and supports no candidate with an older log. That includes itself. The question is a pre-vote for
//! term 0, which every version answers. Voters that do not respond are not waited for.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use futures::future::join_all;
use openraft::async_runtime::WatchReceiver;
use openraft::metrics::RaftMetrics;
use openraft::raft::{VoteRequest, VoteResponse};
use openraft::type_config::alias::WatchReceiverOf;
use quiver_model::ShardId;
use quiver_runtime::timing::{LEADER_SILENCE_MAX, LEADER_TIMEOUT};
use quiver_storage::LogDb;
use serde::{Deserialize, Serialize};
use tokio::sync::Mutex;

use crate::applier::Progress;
use crate::encoding::{LogId, NodeId, Types, Vote};
use crate::history::History;
use crate::runtime::Instant;
use crate::term::Term;
use crate::transport::{Message, MessageKind, Peer, Transport};
use crate::wire;

/// How long the responses of the voters are used. A silent voter delays at most one election in this time.
const RESPONSES_TTL: Duration = Duration::from_secs(3);
/// How long a replica waits for the voter with the newest log, which may be unable to win an election.
const WAIT_MAX: Duration = LEADER_TIMEOUT;

/// What a candidate appends to its request for a vote. Earlier versions neither send nor read it.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Candidacy {
    /// The candidate's log, including the entries that are not committed.
    pub(crate) log: History,
    /// A replica that has lost its whole log does not know them.
    pub(crate) voters: Vec<Peer>,
}

/// The part that one replica plays in elections.
pub(crate) struct Ballots {
    shard: ShardId,
    own: NodeId,
    transport: Arc<dyn Transport>,
    logs: Weak<LogDb>,
    progress: Arc<Progress>,
    /// It is set once the group runs.
    pub(crate) metrics: OnceLock<WatchReceiverOf<Types, RaftMetrics<Types>>>,
    has_caught_up: AtomicBool,
    /// It is held while the voters are asked.
    survey: Mutex<Survey>,
}

#[derive(Default)]
struct Survey {
    asked_at: Option<Instant>,
    newest: Option<LogId>,
    waiting_since: Option<Instant>,
}

impl Ballots {
    pub(crate) fn new(
        (shard, own): (ShardId, NodeId),
        transport: Arc<dyn Transport>,
        logs: Weak<LogDb>,
        progress: Arc<Progress>,
    ) -> Ballots {
        let (metrics, has_caught_up, survey) = Default::default();
        Ballots { shard, own, transport, logs, progress, metrics, has_caught_up, survey }
    }

    /// Notes that the replica has had all committed entries since it started.
    pub(crate) fn note_caught_up(&self) {
        self.has_caught_up.store(true, Ordering::Relaxed);
    }

    /// Describes this replica as a candidate whose log ends at `last`.
    pub(crate) fn candidacy(&self, last: Option<LogId>) -> io::Result<Candidacy> {
        let (mut log, mut voters) = (self.progress.history.lock().clone(), Vec::new());
        if let Some((logs, last)) = self.logs.upgrade().zip(last) {
            log.add_log(&logs, self.shard, last)?;
        }
        if let Some(metrics) = self.metrics.get() {
            let members = Arc::clone(&metrics.borrow_watched().membership_config);
            let peer = |id| Some(Peer { id, address: members.membership().get_node(&id)?.addr.clone() });
            voters.extend(members.voter_ids().filter_map(peer));
        }
        Ok(Candidacy { log, voters })
    }

    /// Returns the end of a newer log than the candidate's, if this replica must wait for the voter that has it.
    pub(crate) async fn newer_log(&self, candidate: Option<LogId>, voters: &[Peer]) -> Option<LogId> {
        let is_new_group = candidate.is_none_or(|last| last.leader_id.term == Term::ZERO);
        if is_new_group || voters.is_empty() || self.has_caught_up.load(Ordering::Relaxed) {
            return None;
        }
        let mut survey = self.survey.lock().await;
        if survey.asked_at.is_none_or(|at| Instant::now() - at >= RESPONSES_TTL) {
            let others = voters.iter().filter(|voter| voter.id != self.own);
            survey.newest =
                join_all(others.map(|voter| self.log_end_of(voter, candidate))).await.into_iter().flatten().max();
            survey.asked_at = Some(Instant::now());
        }
        let newer = survey.newest.filter(|newest| Some(*newest) > candidate)?;
        (*survey.waiting_since.get_or_insert_with(Instant::now) + WAIT_MAX > Instant::now()).then_some(newer)
    }

    /// Returns `None` if the voter does not respond, or has another history.
    async fn log_end_of(&self, voter: &Peer, candidate: Option<LogId>) -> Option<LogId> {
        let request = VoteRequest::<Types>::new(Vote::new(Term::ZERO, self.own), candidate);
        let committed = Candidacy { log: self.progress.history.lock().clone(), voters: Vec::new() };
        let message =
            Message { shard: self.shard, kind: MessageKind::PreVote, body: wire::encode(&(request, committed)).ok()? };
        let response = self.transport.ask(voter, message, LEADER_SILENCE_MAX).await.ok()?;
        wire::decode::<VoteResponse<Types>>(&response).ok()?.last_log_id
    }
}
