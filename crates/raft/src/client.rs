//! Requests to a group's leader: where they go, when they are sent again, and until when.
//!
//! - [`propose`] sends commands. Their ids keep them from taking effect twice ([`crate::operations`]), so they are sent until
//!   their outcome is known.
//! - [`read_index`] and [`change`] share a loop that sends nothing again once it may have had an effect.
//!
//! Both loops serve a group with a replica on this node ([`Group`]) and one that runs on other nodes only
//! ([`crate::RemoteGroup`]).

use std::future::Future;
use std::time::Duration;

use futures::future::join_all;
use quiver_model::ShardId;
use quiver_runtime::timing::{
    LEADER_CHECK_TIMEOUT, LEADER_SILENCE_MAX, LEADER_TIMEOUT, OUTCOME_TIMEOUT, PROPOSE_TIMEOUT, READ_INDEX_TIMEOUT,
    REPLACED_LEADER_GRACE, transfer_time,
};
use serde::de::DeserializeOwned;

use crate::encoding::NodeId;
use crate::group::Group;
use crate::operations::{CommandRequest, CommandResponse};
use crate::runtime::{self, Instant};
use crate::transport::{Message, MessageKind, Peer, Transport, TransportError};
use crate::wire::{self, Answer, Change};
use crate::{ProposeError, Proposed};

/// A handle on a group, which knows how to find the leader.
pub(crate) trait GroupHandle {
    /// The group's shard.
    fn shard(&self) -> ShardId;

    /// The connections to the other members.
    fn transport(&self) -> &dyn Transport;

    /// The leader, if it can be found now. Fails if there will be none: the group has stopped here, or was removed.
    async fn leader(&self) -> Result<Option<Peer>, ProposeError>;

    /// The members that vote, as far as they are known here.
    fn voters(&self) -> Vec<Peer>;

    /// The replica on this node, if it is `leader`.
    fn own_replica(&self, leader: &Peer) -> Option<&Group>;

    /// Waits until it is time to look for the leader again. `asked` may not lead any more.
    async fn wait_for_leader(&self, asked: Option<NodeId>);

    /// Waits until another node than `leader` is known to lead, which may never happen.
    async fn wait_for_successor(&self, leader: NodeId);
}

/// Waits for the leader's response, or returns `None` if it has been replaced. A frozen process keeps its connections open, so the
/// request itself would fail only seconds later.
async fn unless_replaced<T>(group: &impl GroupHandle, leader: &Peer, response: impl Future<Output = T>) -> Option<T> {
    // Most responses come before the watch begins, and so do not pay for it.
    let replaced = async {
        runtime::sleep(LEADER_SILENCE_MAX).await;
        Box::pin(group.wait_for_successor(leader.id)).await;
        runtime::sleep(REPLACED_LEADER_GRACE).await;
    };
    tokio::select! {
        biased;
        response = response => Some(response),
        () = replaced => None,
    }
}

/// Proposes a command on the leader, and again until its outcome is known.
pub(crate) async fn propose(group: &impl GroupHandle, mut request: CommandRequest) -> Result<Proposed, ProposeError> {
    // Until when a leader is looked for, or the outcome once it is unknown.
    let mut until = Instant::now() + LEADER_TIMEOUT;
    // The error of the first attempt that may have been appended to a log.
    let mut unknown: Option<ProposeError> = None;
    loop {
        let leader = match group.leader().await {
            Ok(leader) => leader,
            Err(ended) => return Err(unknown.unwrap_or(ended)),
        };
        let outcome = match &leader {
            None => Err(ProposeError::NoLeader { shard: group.shard() }),
            Some(leader) => match group.own_replica(leader) {
                Some(replica) => replica.propose_once(request.clone(), || false).await,
                None => {
                    let body = wire::encode_command_request(&request);
                    let within = PROPOSE_TIMEOUT + transfer_time(body.len());
                    let response = ask(group, leader, MessageKind::Propose, body, within);
                    unless_replaced(group, leader, response).await.unwrap_or_else(|| {
                        let why = format!("node {} was replaced as the leader before it responded", leader.id);
                        Err(ProposeError::Unknown { shard: group.shard(), why })
                    })
                }
            },
        };
        match outcome {
            Ok(CommandResponse::Applied(proposed)) => return Ok(proposed),
            Ok(CommandResponse::Forgotten { from }) => match unknown {
                // Later leaders remember no more.
                Some(unknown) => return Err(unknown),
                None => {
                    request.min_index = from;
                    continue;
                }
            },
            // Refusals say nothing about that attempt.
            _ if unknown.is_some() => {}
            Err(error @ ProposeError::Unknown { .. }) => {
                unknown = Some(error);
                until = Instant::now() + OUTCOME_TIMEOUT;
            }
            Err(ProposeError::NoLeader { .. } | ProposeError::Unavailable { .. }) if Instant::now() < until => {}
            Err(ProposeError::NoLeader { .. }) => return Err(no_leader(group).await),
            Err(error) => return Err(error),
        }
        group.wait_for_leader(leader.map(|leader| leader.id)).await;
        if let Some(error) = unknown.take_if(|_| Instant::now() >= until) {
            return Err(error);
        }
    }
}

/// The log index that a read on any member must have applied to see every write acknowledged before the call.
pub(crate) async fn read_index(group: &impl GroupHandle) -> Result<u64, ProposeError> {
    at_leader(group, |leader| async move {
        match group.own_replica(&leader) {
            Some(replica) => replica.read_index().await,
            None => {
                let index = unless_replaced(group, &leader, ask_read_index(group, &leader)).await;
                index.unwrap_or(Err(ProposeError::NoLeader { shard: group.shard() }))
            }
        }
    })
    .await
}

/// Changes the members.
pub(crate) async fn change(group: &impl GroupHandle, change: Change) -> Result<(), ProposeError> {
    at_leader(group, |leader| {
        let change = change.clone();
        async move {
            if let Some(replica) = group.own_replica(&leader) {
                return replica.change_if_leader(change).await;
            }
            let unavailable = |why: String| ProposeError::Unavailable { shard: group.shard(), why: why.into() };
            let body = wire::encode(&change).map_err(|error| unavailable(error.to_string()))?;
            ask(group, &leader, MessageKind::Change, body, PROPOSE_TIMEOUT).await
        }
    })
    .await
}

/// Calls `attempt` with the leader, and again after [`ProposeError::NoLeader`], which says that nothing was done.
async fn at_leader<T, F>(group: &impl GroupHandle, attempt: impl Fn(Peer) -> F) -> Result<T, ProposeError>
where
    F: Future<Output = Result<T, ProposeError>>,
{
    let until = Instant::now() + LEADER_TIMEOUT;
    loop {
        let leader = group.leader().await?;
        let asked = leader.as_ref().map(|leader| leader.id);
        let outcome = match leader {
            Some(leader) => attempt(leader).await,
            None => Err(ProposeError::NoLeader { shard: group.shard() }),
        };
        if !matches!(outcome, Err(ProposeError::NoLeader { .. })) {
            return outcome;
        }
        group.wait_for_leader(asked).await;
        if Instant::now() >= until {
            return Err(no_leader(group).await);
        }
    }
}

/// The error if no leader was found in time. If the group cannot have one, it names the nodes that are missing.
async fn no_leader(group: &impl GroupHandle) -> ProposeError {
    let (shard, voters) = (group.shard(), group.voters());
    let voter_count = voters.len();
    let others = voters.into_iter().filter(|voter| group.own_replica(voter).is_none());
    let asked = others.map(|voter| async move {
        // Any answer will do.
        let question = Message { shard, kind: MessageKind::ReadIndex, body: Vec::new() };
        let answer = group.transport().ask(&voter, question, READ_INDEX_TIMEOUT).await;
        answer.is_err().then(|| voter.id.to_string())
    });
    let silent: Vec<String> = join_all(asked).await.into_iter().flatten().collect();
    if silent.is_empty() || 2 * silent.len() < voter_count {
        return ProposeError::NoLeader { shard };
    }
    let why =
        format!("it has no leader, as too few of its nodes respond; start those that do not: {}", silent.join(", "));
    ProposeError::Unavailable { shard, why: why.into() }
}

/// Asks `peer` for the read index, which only the leader has. Reading has no side effects, so every failure is a
/// [`ProposeError::NoLeader`].
pub(crate) async fn ask_read_index(group: &impl GroupHandle, peer: &Peer) -> Result<u64, ProposeError> {
    let index = ask(group, peer, MessageKind::ReadIndex, Vec::new(), READ_INDEX_TIMEOUT).await;
    index.map_err(|_| ProposeError::NoLeader { shard: group.shard() })
}

/// Whether `leader` leads no more: it says so, or its process has ended. Silence proves nothing, as it may be busy.
pub(crate) async fn has_stopped_leading(group: &impl GroupHandle, leader: &Peer) -> bool {
    let index: Result<u64, ProposeError> =
        ask(group, leader, MessageKind::ReadIndex, wire::LEADER_CHECK.to_vec(), LEADER_CHECK_TIMEOUT).await;
    matches!(index, Err(ProposeError::NoLeader { .. } | ProposeError::Unavailable { .. }))
}

/// Sends a request to another node, once.
pub(crate) async fn ask<T: DeserializeOwned>(
    group: &impl GroupHandle,
    to: &Peer,
    kind: MessageKind,
    body: Vec<u8>,
    within: Duration,
) -> Result<T, ProposeError> {
    let shard = group.shard();
    let unknown = |why: String| ProposeError::Unknown { shard, why };
    let answer = group.transport().ask(to, Message { shard, kind, body }, within).await;
    let answer = answer.map_err(|error| match error {
        TransportError::Unreachable { .. } => ProposeError::NoLeader { shard },
        TransportError::NoAnswer { .. } => unknown(error.to_string()),
    })?;
    let answer: Answer<T> = wire::decode(&answer).map_err(|error| unknown(error.to_string()))?;
    answer.map_err(|error| error.into_error(shard))
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet, VecDeque};
    use std::sync::Arc;

    use openraft::impls::BasicNode;
    use openraft::{EntryPayload, Membership};
    use parking_lot::Mutex;

    use super::*;
    use crate::encoding::{Entry, Vote, log_id};
    use crate::term::Term;
    use crate::testing::{MessagesOnly, SHARD, TestMachine, open_logs, settings};
    use crate::{LeaderHint, Node, PendingAnswer, RemoteGroup, simulation};

    const LEADER: NodeId = 9;

    /// Connects a node to a leader with prepared answers, of which the last is repeated.
    struct Script {
        answers: Mutex<VecDeque<&'static str>>,
        /// All requests but for the read index.
        sent: Mutex<Vec<Message>>,
    }

    impl MessagesOnly for Script {
        fn ask(&self, _: &Peer, message: Message, _: Duration) -> PendingAnswer {
            if message.kind == MessageKind::ReadIndex && *self.answers.lock() != ["gone"] {
                let index: Answer<u64> = Ok(0);
                return Box::pin(std::future::ready(Ok(wire::encode(&index).unwrap())));
            }
            self.sent.lock().push(message);
            let mut answers = self.answers.lock();
            let next = if answers.len() > 1 { answers.pop_front() } else { answers.front().copied() };
            Box::pin(std::future::ready(answer(next.unwrap())))
        }
    }

    fn answer(name: &str) -> Result<Vec<u8>, TransportError> {
        let shard = SHARD;
        let outcome = match name {
            "applied" => Ok(CommandResponse::Applied(Proposed { index: 9, reply: Vec::new() })),
            "forgotten" => Ok(CommandResponse::Forgotten { from: 8 }),
            "leaderless" => Err(ProposeError::NoLeader { shard }),
            "unavailable" => Err(ProposeError::Unavailable { shard, why: "a test".into() }),
            "full" => Err(ProposeError::QueueFull { shard }),
            "behind" => Err(ProposeError::Behind { shard }),
            "memory" => Err(ProposeError::OutOfMemory { shard }),
            "oversized" => Err(ProposeError::Full { shard, why: name.to_owned() }),
            "unreachable" | "gone" => return Err(TransportError::Unreachable { node: LEADER, why: name.to_owned() }),
            _ => return Err(TransportError::NoAnswer { node: LEADER, why: name.to_owned() }),
        };
        Ok(wire::encode_command_response(outcome).unwrap())
    }

    /// The name of the answer that explains an outcome.
    fn name<T>(outcome: Result<T, ProposeError>) -> String {
        match outcome {
            Ok(_) => "applied".to_owned(),
            Err(ProposeError::NoLeader { .. }) => "leaderless".to_owned(),
            Err(ProposeError::Unavailable { .. }) => "unavailable".to_owned(),
            Err(ProposeError::QueueFull { .. }) => "full".to_owned(),
            Err(ProposeError::Behind { .. }) => "behind".to_owned(),
            Err(ProposeError::OutOfMemory { .. }) => "memory".to_owned(),
            Err(ProposeError::Full { why, .. }) => why,
            Err(ProposeError::Unknown { why, .. }) => why.trim_start_matches("node 9 did not respond: ").to_owned(),
            Err(other) => panic!("{other}"),
        }
    }

    /// A replica on `node` that follows [`LEADER`].
    async fn follower(node: &Node) -> Group {
        let group = node.join_group(SHARD, Arc::new(TestMachine::default())).await.unwrap();
        let nodes = BTreeMap::from([(LEADER, BasicNode::default())]);
        let members = Membership::new(vec![BTreeSet::from([LEADER])], nodes).unwrap();
        let entries = vec![Entry { log_id: log_id(Term(1), 0), payload: EntryPayload::Membership(members) }];
        let vote = Vote::new_committed(Term(1), LEADER);
        let append = wire::Append { vote, prev_log_id: None, entries, leader_commit: None };
        let body = wire::encode_append(&append).unwrap();
        node.answer(Message { shard: SHARD, kind: MessageKind::Append, body }).await.unwrap();
        group
    }

    fn remote(node: &Node, members: Vec<NodeId>) -> RemoteGroup {
        let peer = |id: &NodeId| Peer { id: *id, address: String::new() };
        let members = move || members.iter().map(peer).collect();
        node.remote_group(SHARD, Arc::new(members), LeaderHint::default())
    }

    /// Runs `call` in simulated time on a node whose leader gives these answers. Returns the name of the outcome, after how
    /// many seconds it was known, and what was sent.
    fn run<F: Future<Output = String> + 'static>(
        answers: &'static str,
        call: impl FnOnce(Arc<Node>) -> F + 'static,
    ) -> (String, u64, Vec<Message>) {
        simulation::in_simulated_time(async move {
            let folder = tempfile::tempdir().unwrap();
            let script = Script { answers: Mutex::new(answers.split(' ').collect()), sent: Mutex::default() };
            let script = Arc::new(script);
            let node = Arc::new(Node::connected(open_logs(folder.path()), settings(), script.clone()));
            let begin = Instant::now();
            let outcome = call(Arc::clone(&node)).await;
            let seconds = (Instant::now() - begin).as_secs();
            node.shutdown().await.unwrap();
            assert_eq!(script.answers.lock().len(), 1, "it was not asked often enough");
            let sent = std::mem::take(&mut *script.sent.lock());
            (outcome, seconds, sent)
        })
    }

    /// Checks the outcome of a command whose attempts get these answers, the seconds until then, and the different
    /// `min_index` of its attempts, for both kinds of handles.
    fn check(answers: &'static str, outcome: &str, seconds: u64, min_indexes: &[u64]) {
        let from_replica = run(answers, |node| async move { name(follower(&node).await.propose(vec![1]).await) });
        let from_elsewhere =
            run(answers, |node| async move { name(remote(&node, vec![LEADER]).propose(vec![1]).await) });
        for (found, took, sent) in [from_replica, from_elsewhere] {
            let sent = sent.into_iter().map(|message| wire::decode_command_request(message.body).unwrap());
            let (ids, mut sent): (BTreeSet<_>, Vec<_>) =
                sent.map(|request| (request.id.number, request.min_index)).unzip();
            sent.dedup();
            assert_eq!((found.as_str(), took, sent.as_slice()), (outcome, seconds, min_indexes), "{answers}");
            assert_eq!(ids.len(), 1, "{answers}: it had several ids");
        }
    }

    #[test]
    fn a_command_is_sent_until_its_outcome_is_known() {
        check("applied", "applied", 0, &[0]);
        // It was certainly not appended, so it starts over with a later index.
        check("forgotten applied", "applied", 0, &[0, 8]);
        // Once it may have been, nothing else counts.
        check("lost full again unavailable behind applied", "applied", 0, &[0]);
        check("lost forgotten", "lost", 0, &[0]);
        check("lost again full", "lost", 10, &[0]);
        check("lost leaderless", "lost", 10, &[0]);
    }

    #[test]
    fn a_command_that_was_not_appended_waits_for_a_leader_and_its_index_only() {
        check("full", "full", 0, &[0]);
        check("leaderless unreachable unavailable applied", "applied", 0, &[0]);
        check("leaderless", "leaderless", 10, &[0]);
        check("unavailable", "unavailable", 10, &[0]);
        check("behind", "behind", 0, &[0]);
        check("memory", "memory", 0, &[0]);
        check("oversized", "oversized", 0, &[0]);
    }

    #[test]
    fn a_group_without_a_majority_names_the_nodes_that_do_not_answer() {
        let from_replica =
            |node: Arc<Node>| async move { follower(&node).await.propose(vec![1]).await.unwrap_err().to_string() };
        let from_elsewhere =
            |node: Arc<Node>| async move { remote(&node, vec![LEADER, 5]).read_index().await.unwrap_err().to_string() };
        for ((why, ..), missing) in [(run("gone", from_replica), ": 9"), (run("gone", from_elsewhere), ": 9, 5")] {
            assert!(why.contains("it has no leader") && why.ends_with(missing), "{why}");
        }
    }

    #[test]
    fn a_change_of_members_is_not_sent_again_once_it_may_have_had_an_effect() {
        let remove =
            |node: Arc<Node>| async move { name(follower(&node).await.change(Change::RemoveLearner(3)).await) };
        let (outcome, seconds, sent) = run("leaderless unreachable lost", remove);
        assert_eq!((outcome.as_str(), seconds, sent.len()), ("lost", 0, 3));
        let (outcome, seconds, sent) = run("unavailable", remove);
        assert_eq!((outcome.as_str(), seconds, sent.len()), ("unavailable", 0, 1));
    }

    #[test]
    fn a_group_that_has_ended_is_not_waited_for() {
        let stopped = |node: Arc<Node>| async move {
            let group = follower(&node).await;
            node.stop_group(SHARD).await;
            name(group.propose(vec![1]).await)
        };
        let removed = |node: Arc<Node>| async move { name(remote(&node, Vec::new()).propose(vec![1]).await) };
        let (outcome, seconds, sent) = run("applied", stopped);
        assert_eq!((outcome.as_str(), seconds, sent.len()), ("unavailable", 0, 0));
        let (outcome, seconds, sent) = run("applied", removed);
        assert_eq!((outcome.as_str(), seconds, sent.len()), ("leaderless", 0, 0));
    }
}
