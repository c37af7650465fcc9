//! The fences of an attempt to make shards cold, and how long shards have been idle. The `backup` crate carries out the attempts.
//!
//! An attempt uses the fence of reshardings, with its own ID. A write that meets the fence aborts the attempt, so it never waits for the archive.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use quiver_cluster::ColdCommand;
use quiver_model::ShardId;
use quiver_shard::{CopyCommand, Fence, encode_copy_command};

use crate::peer_requests::{MEMBERS_MAX, that_answer};
use crate::{ControlPlane, Error, PeerRequest, RunningShard, ShardRoute, ask};

/// Tracks when a replica was last used. Reports and backups do not count.
pub(crate) struct Usage {
    is_requested: AtomicBool,
    /// When a use was last noticed, and the end of the log at that time. The log shows the writes that other nodes have sent.
    noticed: Mutex<(Instant, u64)>,
}

impl Usage {
    pub(crate) fn new() -> Usage {
        Usage { is_requested: AtomicBool::new(false), noticed: Mutex::new((Instant::now(), 0)) }
    }
}

impl RunningShard {
    /// Notes that a client reads or writes its points.
    pub fn note_request(&self) {
        // The flag is read first, because all threads read it and few have to write it.
        if !self.usage.is_requested.load(Ordering::Relaxed) {
            self.usage.is_requested.store(true, Ordering::Relaxed);
        }
    }

    /// Returns how long this replica has been idle. A use counts from the first call of this method after it.
    pub fn idle_time(&self) -> Duration {
        let (mut noticed, end) = (self.usage.noticed.lock(), self.group.committed_end());
        if self.usage.is_requested.swap(false, Ordering::Relaxed) || noticed.1 != end {
            *noticed = (Instant::now(), end);
        }
        noticed.0.elapsed()
    }
}

impl ShardRoute {
    /// Makes the shard refuse writes for as long as this attempt exists.
    pub async fn fence(&self, attempt: u64) -> Result<(), Error> {
        self.propose_fence(CopyCommand::Fence(Fence { resharding: attempt, round: 0 })).await
    }

    async fn propose_fence(&self, command: CopyCommand) -> Result<(), Error> {
        Ok(self.propose(encode_copy_command(&command).into()).await.map(drop)?)
    }
}

impl ControlPlane {
    /// Aborts an attempt unless it is over, and removes its fences from these shards unless they have become cold. It returns whether they
    /// are still active. If this fails, their leaders remove the fences later.
    pub async fn abort_offload(&self, attempt: u64, shards: &[ShardRoute]) -> Result<bool, Error> {
        match self.change_cold(&ColdCommand::AbortOffload { id: attempt }).await {
            Ok(_) => {}
            // This node may not have applied the end of the attempt yet.
            Err(Error::Refused(_)) => self.sync_meta().await?,
            Err(error) => return Err(error),
        }
        let state = self.meta.state();
        if shards.iter().any(|shard| state.collection_of(shard.id()).is_none()) {
            return Ok(false);
        }
        for shard in shards {
            shard.propose_fence(CopyCommand::Unfence(Fence { resharding: attempt, round: 0 })).await?;
        }
        Ok(true)
    }

    /// Aborts the attempt that concerns a shard if its node does not respond. It takes minutes until such a node counts as away.
    pub async fn abort_unattended_offload(&self, shard: ShardId) -> Result<(), Error> {
        let state = self.meta.state();
        let attempt = state
            .offloads()
            .find(|(_, offload)| offload.shards.contains(&shard))
            .map(|(id, offload)| (id, offload.node));
        if let (Some((id, node)), Some(clients)) = (attempt, self.clients())
            && node != self.node_id
            && that_answer(clients, vec![node]).await.is_empty()
        {
            self.abort_offload(id, &[]).await?;
        }
        Ok(())
    }

    /// Returns the shortest idle time of this node's replicas of these shards.
    pub fn local_idle_time(&self, shards: &[ShardId]) -> Duration {
        let table = self.shards.table();
        let running = shards.iter().filter_map(|id| table.running.get(id));
        running.map(|running| running.idle_time()).min().unwrap_or(Duration::MAX)
    }

    /// Returns the shortest idle time of all replicas of these shards. A node that does not respond serves no requests either.
    pub async fn idle_time(&self, shards: &[ShardId]) -> Duration {
        let Some(clients) = self.clients() else { return self.local_idle_time(shards) };
        let (state, request) = (self.meta.state(), &PeerRequest::IdleTime { shards: shards.to_vec() });
        let mut nodes: Vec<u64> = shards.iter().flat_map(|id| state.layout().replicas(*id)).copied().collect();
        nodes.sort_unstable();
        nodes.dedup();
        nodes.retain(|node| *node != self.node_id);
        let asked = nodes.into_iter().map(|node| ask::<Duration>(clients, node, request, MEMBERS_MAX));
        let others = futures::future::join_all(asked).await;
        others.into_iter().flatten().fold(self.local_idle_time(shards), Duration::min)
    }
}
