//! Wakes cold shards for a request, and waits until their groups have been founded.

use std::time::{Duration, Instant};

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use quiver_cluster::{ColdCommand, Collection, MetaState, NodeId, PartKey};
use quiver_model::ShardId;
use serde::{Deserialize, Serialize};

use crate::peer_requests::MEMBERS_MAX;
use crate::{ControlPlane, Error, PeerRequest, ask};

/// The number of shards that a collection may have active. Each wake-up and each offload takes time in proportion to it.
pub const ACTIVE_SHARDS_MAX: usize = 4_096;

/// A founder that is still loading responds after this time, and is asked again.
const LOADING_WAIT_MAX: Duration = Duration::from_secs(5);
const ASK_AGAIN_AFTER: Duration = Duration::from_millis(20);
/// A restore waits at least this long for the founders that its majority does not need.
const SPARE_FOUNDER_WAIT_MIN: Duration = Duration::from_secs(10);

/// The number of founded shards that a node remembers. Forgetting one costs a request.
const FOUNDED_MAX: usize = 65_536;

/// How far a node has come with founding a group.
#[derive(Debug, Serialize, Deserialize)]
pub enum FoundingProgress {
    /// The node has a log of the group, or is not a founder any more.
    Done,
    /// The node has not taken part in the group yet.
    Loading,
    /// It has not either, and its last attempt failed for this reason.
    Failed(String),
}

impl ControlPlane {
    /// Gives cold parts of a collection new groups. It returns before their images are loaded.
    pub async fn wake(&self, state: &MetaState, collection: &Collection, keys: Vec<PartKey>) -> Result<(), Error> {
        let groups = |key: &PartKey| {
            let part = state.cold_part(collection, key)?;
            let factor = part.replication_factor.unwrap_or(collection.config.replication_factor);
            let sizes = part.shards.iter().map(|shard| shard.image.as_ref().map_or(0, |image| image.size));
            Some(sizes.map(|bytes| (factor as usize, bytes)).collect())
        };
        let groups: Vec<Vec<(usize, u64)>> = keys.iter().map(|key| groups(key).unwrap_or_default()).collect();
        if collection.shards.len() + groups.iter().flatten().count() > ACTIVE_SHARDS_MAX {
            let why = format!(
                "collection {} cannot have more than {ACTIVE_SHARDS_MAX} active shards; offload some of its shard keys",
                collection.name
            );
            return Err(Error::NoRoomToWake { why });
        }
        let mut places = self.plan_founders(state, &groups.concat()).await?.into_iter();
        let parts =
            keys.into_iter().zip(groups).map(|(key, shards)| (key, places.by_ref().take(shards.len()).collect()));
        self.change_cold(&ColdCommand::Wake { collection: collection.name.clone(), parts: parts.collect() }).await?;
        Ok(())
    }

    /// Returns whether a majority of a shard's founders may still be loading its image.
    pub(crate) fn may_be_unfounded(&self, state: &MetaState, id: ShardId) -> bool {
        state.origin(id).is_some() && !self.founded.lock().contains(&id)
    }

    /// Waits until a majority of a shard's founders have loaded its image. It fails with the reason if they cannot.
    pub async fn wait_until_founded(&self, id: ShardId) -> Result<(), Error> {
        let began = Instant::now();
        while !self.ask_founders(id, true).await? {
            self.gate.check()?;
            tokio::time::sleep(ASK_AGAIN_AFTER).await;
        }
        // A histogram would keep its samples until the next scrape, which may never come.
        metrics::counter!("quiver_wakeup_waits_total").increment(1);
        metrics::gauge!("quiver_wakeup_waited_seconds").increment(began.elapsed());
        Ok(())
    }

    /// Like [`ControlPlane::wait_until_founded`], but then gives the other founders as much time again. One that takes longer gets the
    /// shard from its leader later.
    pub async fn wait_for_all_founders(&self, id: ShardId) -> Result<(), Error> {
        let began = Instant::now();
        self.wait_until_founded(id).await?;
        let deadline = Instant::now() + began.elapsed().max(SPARE_FOUNDER_WAIT_MIN);
        for node in self.meta.state().layout().all_founders(id) {
            while Instant::now() < deadline
                && let Some(FoundingProgress::Loading) = self.progress_of(node, id, true).await
            {
                self.gate.check()?;
                tokio::time::sleep(ASK_AGAIN_AFTER).await;
            }
        }
        Ok(())
    }

    /// Returns `None` if the node does not respond.
    async fn progress_of(&self, node: NodeId, shard: ShardId, waits: bool) -> Option<FoundingProgress> {
        let meta_index = self.meta_group.applied_index();
        let within = MEMBERS_MAX + if waits { LOADING_WAIT_MAX } else { Duration::ZERO };
        match self.clients().filter(|_| node != self.node_id) {
            Some(clients) => ask(clients, node, &PeerRequest::Founding { shard, meta_index, waits }, within).await.ok(),
            None => self.founding_progress(shard, meta_index, waits).await.ok(),
        }
    }

    /// Returns whether a shard's group may have acknowledged a write. Otherwise the shard has exactly the points of its image.
    pub async fn is_founded(&self, id: ShardId) -> bool {
        self.ask_founders(id, false).await.unwrap_or(false)
    }

    /// Returns whether a shard's group cannot have had a quorum yet, because too many of its founders have not loaded its image. A founder
    /// that does not respond may have loaded it.
    pub(crate) async fn is_waiting_for_image(&self, id: ShardId) -> bool {
        let state = self.meta.state();
        let founders = state.origin(id).map_or_else(Vec::new, |_| state.layout().all_founders(id));
        let mut responses: FuturesUnordered<_> =
            founders.iter().map(|node| self.progress_of(*node, id, false)).collect();
        let (majority, mut done, mut without_image) = (founders.len() / 2 + 1, 0, 0);
        while done < majority
            && let Some(response) = responses.next().await
        {
            match response {
                Some(FoundingProgress::Done) => done += 1,
                Some(FoundingProgress::Loading | FoundingProgress::Failed(_)) => without_image += 1,
                None => {}
            }
            if founders.len() - without_image < majority {
                return true;
            }
        }
        false
    }

    /// Returns false or an error only if a majority of the founders have not taken part in the group. If too few of them respond, the
    /// shard counts as founded, and its requests fail like those of any other shard without a majority.
    async fn ask_founders(&self, id: ShardId, waits: bool) -> Result<bool, Error> {
        let founders = self.meta.state().layout().all_founders(id);
        let progress_of = |node: NodeId| self.progress_of(node, id, waits);
        let mut responses: FuturesUnordered<_> = founders.iter().copied().map(progress_of).collect();
        let (majority, mut done, mut loading, mut failures) = (founders.len() / 2 + 1, 0, 0, Vec::new());
        while done < majority
            && loading + failures.len() < majority
            && let Some(response) = responses.next().await
        {
            match response {
                Some(FoundingProgress::Done) => done += 1,
                Some(FoundingProgress::Loading) => loading += 1,
                Some(FoundingProgress::Failed(why)) => failures.push(why),
                None => {}
            }
        }
        let is_unfounded = loading + failures.len() >= majority;
        if done < majority && (waits || is_unfounded) {
            if loading > 0 && done + loading + responses.len() >= majority {
                return Ok(false);
            }
            if let Some(why) = failures.pop() {
                return Err(Error::Unavailable { why });
            }
        }
        if !is_unfounded {
            let mut founded = self.founded.lock();
            if founded.len() >= FOUNDED_MAX {
                founded.clear();
            }
            founded.insert(id);
        }
        Ok(!is_unfounded)
    }

    /// Returns how far this node has come with a shard's group. With `waits`, it first waits a while for the image to be loaded.
    pub async fn founding_progress(
        &self,
        id: ShardId,
        meta_index: u64,
        waits: bool,
    ) -> Result<FoundingProgress, Error> {
        self.catch_up_to(meta_index).await?;
        // Once there is a log, the replica runs in a moment.
        if waits || self.logs.contains(id) {
            let _ =
                tokio::time::timeout(LOADING_WAIT_MAX, self.shards.wait_for(|table| !table.waking.contains(&id))).await;
        }
        let table = self.shards.table();
        if self.logs.contains(id) || self.meta.state().layout().founders(id, self.node_id).is_empty() {
            return Ok(FoundingProgress::Done);
        }
        Ok(match table.failed.get(&id).filter(|_| !table.waking.contains(&id)) {
            Some(Error::Unavailable { why }) => FoundingProgress::Failed(why.clone()),
            Some(error) => FoundingProgress::Failed(format!("a cold shard cannot wake: {error}")),
            None => FoundingProgress::Loading,
        })
    }
}
