//! The simulated network: messages are delayed, reordered, lost or refused, but never duplicated ([`Transport`]).

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use openraft::raft::{VoteRequest, VoteResponse};
use quiver_model::ShardId;

use super::executor::{ENVIRONMENT, current};
use super::world::{NodeId, World};
use crate::encoding::Types;
use crate::{
    AnswerError, Message, MessageKind, Peer, PendingAnswer, SnapshotFiles, Transport, TransportError, runtime, wire,
};

/// The transport of one node.
pub(super) struct SimulatedTransport {
    pub(super) world: Arc<World>,
    pub(super) own: NodeId,
}

fn unreachable(node: NodeId) -> TransportError {
    TransportError::Unreachable { node, why: "connection refused".to_owned() }
}

fn no_answer(node: NodeId, why: impl ToString) -> TransportError {
    TransportError::NoAnswer { node, why: why.to_string() }
}

impl Transport for SimulatedTransport {
    fn ask(&self, to: &Peer, message: Message, within: Duration) -> PendingAnswer {
        let (world, from, to) = (Arc::clone(&self.world), self.own, to.id);
        Box::pin(async move {
            check_request(&world, from, &message);
            // Delivered even if the sender crashes.
            let (_, answer) = current().spawn_on(ENVIRONMENT, deliver(world, from, to, message));
            match runtime::timeout(within, answer).await {
                Ok(Ok(answer)) => answer,
                Ok(Err(_)) | Err(_) => Err(no_answer(to, "timeout")),
            }
        })
    }

    fn send_snapshot(&self, to: &Peer, shard: ShardId, head: Vec<u8>, sent: SnapshotFiles) -> PendingAnswer {
        let (world, from, to) = (Arc::clone(&self.world), self.own, to.id);
        Box::pin(async move {
            // In several chunks: the sender notices a lost one, and stops.
            for _ in 0..4 {
                transmit(&world, from, to).await.map_err(|_| unreachable(to))?;
            }
            let Some((process, node)) = world.running(to) else { return Err(unreachable(to)) };
            let files = node.receiving_folder(shard, 0).map_err(|error| no_answer(to, error))?;
            for file in std::fs::read_dir(sent.path()).unwrap() {
                let file = file.unwrap();
                std::fs::copy(file.path(), files.path().join(file.file_name())).unwrap();
            }
            let install = async move { node.install_snapshot(shard, &head, files).await };
            let (_, installed) = current().spawn_on(process, install);
            let installed = installed.await.map_err(|_| no_answer(to, "it crashed"))?;
            transmit(&world, to, from).await.map_err(|_| no_answer(to, "the answer was lost"))?;
            installed.map_err(|error| no_answer(to, error))
        })
    }
}

/// The message was lost.
pub(super) struct Lost;

/// Waits for as long as a message takes from one node to another.
pub(super) async fn transmit(world: &World, from: NodeId, to: NodeId) -> Result<(), Lost> {
    let is_lost = || !world.passes(from, to);
    if is_lost() {
        return Err(Lost);
    }
    runtime::sleep(world.delay(from, to)).await;
    // A partition may have begun meanwhile.
    if is_lost() { Err(Lost) } else { Ok(()) }
}

async fn deliver(world: Arc<World>, from: NodeId, to: NodeId, message: Message) -> Result<Vec<u8>, TransportError> {
    if transmit(&world, from, to).await.is_err() {
        // Either the connection is refused, or the message disappears without an error.
        if world.refuses(from, to) || current().happens(50) {
            return Err(unreachable(to));
        }
        return pending().await;
    }
    let Some((process, node)) = world.running(to) else { return Err(unreachable(to)) };
    let request = message.clone();
    let (_, answer) = current().spawn_on(process, async move { node.answer(message).await });
    let Ok(answer) = answer.await else { return Err(no_answer(to, "it crashed")) };
    if let Ok(answer) = &answer {
        check_answer(&world, to, &request, answer);
    }
    if transmit(&world, to, from).await.is_err() {
        if world.refuses(to, from) {
            return Err(no_answer(to, "the connection was closed"));
        }
        return pending().await;
    }
    answer.map_err(|error| match error {
        AnswerError::NoGroup { .. } => unreachable(to),
        other => no_answer(to, other),
    })
}

fn check_request(world: &World, from: NodeId, message: &Message) {
    if matches!(message.kind, MessageKind::Append | MessageKind::Heartbeat) {
        let append = wire::decode_append(message.body.clone()).unwrap();
        world.checks.lock().leads(message.shard, from, append.vote.leader_id.term);
    }
}

fn check_answer(world: &World, voter: NodeId, asked: &Message, answer: &[u8]) {
    if asked.kind == MessageKind::Sleep {
        let agrees: wire::Answer<bool> = wire::decode(answer).unwrap();
        world.checks.lock().counts.sleeps += u64::from(matches!(agrees, Ok(true)));
    }
    if asked.kind == MessageKind::Vote {
        let request: VoteRequest<Types> = wire::decode(&asked.body).unwrap();
        let response: VoteResponse<Types> = wire::decode(answer).unwrap();
        if response.vote_granted {
            let candidate = request.vote.leader_id;
            world.checks.lock().voted(asked.shard, voter, candidate.term, candidate.voted_for);
        }
    }
}
