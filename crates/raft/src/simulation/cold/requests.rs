//! The steps of reads, writes, offloads, forks and cleaning, in the order in which `engine`, `control` and `backup` take them.
//!
//! Each function returns `None` if its request has failed or its outcome is unknown.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::join_all;
use quiver_cluster::{ColdCommand, Counts, Image, ImageName, MetaState};
use quiver_model::datetime::Timestamp;
use quiver_model::{CollectionName, ShardId};

use super::cluster::{Member, Tenant};
use super::machine::Command;
use crate::simulation::executor::current;
use crate::simulation::scenarios::{choose, choose_several, up_to};
use crate::simulation::{Mutant, has};
use crate::{Position, ProposeError, runtime};

/// The number of times that a read or a write looks for its shard.
const ATTEMPTS: usize = 5;
/// The server allows an upload a day. This limit is so short that some uploads exceed it.
const UPLOAD_MAX: Duration = Duration::from_secs(1);

fn ago(duration: Duration) -> Timestamp {
    Timestamp(current().now().saturating_sub(duration).as_micros() as i64)
}

impl Member {
    /// Returns the shard of a tenant, and wakes it if it is cold.
    async fn reach(&self, tenant: &Tenant) -> Option<ShardId> {
        if tenant.shard(&self.state()).is_none() {
            let founders = choose_several(&self.cluster.world.hosts(), choose(&[1, 2, 3, 3, 3])?);
            let parts = vec![(tenant.key.clone(), vec![founders])];
            self.change_cold(ColdCommand::Wake { collection: tenant.collection.clone(), parts }).await?;
        }
        tenant.shard(&self.state())
    }

    /// Returns the place of the write in the tenant's list.
    pub(super) async fn write(&self, tenant: &Tenant, number: u64) -> Option<u64> {
        for _ in 0..ATTEMPTS {
            let shard = self.reach(tenant).await?;
            match self.propose(shard, Command::Write(number)).await {
                Ok(Some(place)) => return Some(place),
                Ok(None) => {
                    self.cluster.count("write met a fence");
                    if let Some(attempt) = self.state().offload_of(shard) {
                        self.abort_offload(attempt, shard).await;
                    }
                }
                Err(ProposeError::NoLeader { .. } | ProposeError::Unavailable { .. }) => {}
                Err(_) => return None,
            }
            runtime::sleep(up_to(100)).await;
        }
        self.cluster.history(tenant).lock().refused(number);
        None
    }

    /// Returns the length of the tenant's list.
    pub(super) async fn read(&self, tenant: &Tenant) -> Option<u64> {
        for _ in 0..ATTEMPTS {
            let shard = self.reach(tenant).await?;
            let replica = choose(self.state().layout().replicas(shard))?;
            if let Some(length) = self.ask(replica, async move |member| member.read_replica(shard).await).await {
                return Some(length);
            }
            runtime::sleep(up_to(300)).await;
        }
        None
    }

    async fn read_replica(&self, shard: ShardId) -> Option<u64> {
        let (group, machine) = self.replica(shard)?;
        if let Some(index) = group.leased_barrier_index().await.ok()? {
            group.wait_applied(index).await.ok()?;
        }
        if machine.live.lock().fence.is_some() && !has(Mutant::TrustsFencedShard) {
            self.cluster.count("read met a fence");
            self.current_state().await?.collection_of(shard)?;
        }
        Some(machine.live.lock().writes.len() as u64)
    }

    pub(super) async fn offload(&self, tenant: Tenant) -> Option<()> {
        let shard = tenant.shard(&self.state())?;
        if let Some(id) = self.state().offload_of(shard) {
            // The attempt's node may have crashed. It must do no harm if this guess is wrong.
            runtime::sleep(up_to(1_000)).await;
            return self.change_cold(ColdCommand::AbortOffload { id }).await.and(None);
        }
        let Tenant { collection, key } = tenant;
        let id = self.change_cold(ColdCommand::BeginOffload { collection, key, node: self.id }).await?;
        let shard = self.state().offloads().find(|(other, _)| *other == id)?.1.shards[0];
        let finish = async {
            if !has(Mutant::SkipsFence) {
                self.propose(shard, Command::Fence(id)).await.ok()?;
            }
            let images = vec![self.image(shard).await?];
            self.change_cold(ColdCommand::FinishOffload { id, images }).await
        };
        match finish.await {
            Some(_) => Some(()),
            None => self.abort_offload(id, shard).await.and(None),
        }
    }

    async fn abort_offload(&self, id: u64, shard: ShardId) -> Option<()> {
        self.change_cold(ColdCommand::AbortOffload { id }).await;
        let state = self.state();
        state.collection_of(shard).filter(|_| state.offload_of(shard) != Some(id))?;
        self.propose(shard, Command::Unfence(id)).await.ok().map(drop)
    }

    /// Returns an image with all acknowledged writes of a shard.
    async fn image(&self, shard: ShardId) -> Option<Image> {
        let replica = choose(self.state().layout().replicas(shard))?;
        self.ask(replica, async move |member| member.image_of_replica(shard).await).await
    }

    async fn image_of_replica(&self, shard: ShardId) -> Option<Image> {
        let (group, machine) = self.replica(shard)?;
        group.read_barrier().await.ok()?;
        let state = self.state();
        state.collection_of(shard)?;
        let is_fence = |command: &[u8]| !matches!(postcard::from_bytes(command).unwrap(), Command::Write(_));
        if let Some(last) = state.images_of(shard).next().filter(|last| group.has_only(last.index + 1, is_fence)) {
            self.cluster.count("image reused");
            return Some(last.clone());
        }
        let name = ImageName { at: ago(Duration::ZERO), nonce: current().number() };
        let contents = machine.live.lock().clone();
        let index = Position(contents.position?).index()?;
        self.cluster.bucket.request(|objects| objects.insert(name, contents.writes)).await?;
        Some(Image { name, index, size: 0, checksum: 0, settings: 0, is_indexed: true, counts: Counts::default() })
    }

    pub(super) async fn fork(&self, from: String, to: CollectionName) -> Option<()> {
        let state = self.current_state().await?;
        let (source, mut images) = (state.collection(&from)?, BTreeMap::new());
        for &shard in &source.shards {
            let image = match state.origin(shard) {
                Some(origin) if has(Mutant::ForksFromOrigin) || self.is_unfounded(&state, shard).await => {
                    Some(origin.clone())
                }
                _ => self.image(shard).await,
            };
            images.extend(image.map(|image| (shard, image)));
        }
        let (config, first_new, created_at) = (source.config.clone(), state.next_shard(), Timestamp(0));
        self.change_cold(ColdCommand::Fork { from, to, config, created_at, first_new, images }).await.map(drop)
    }

    /// Returns whether a majority of the founders say that they have not taken part in the group.
    async fn is_unfounded(&self, state: &MetaState, shard: ShardId) -> bool {
        let founders = state.layout().all_founders(shard);
        let is_loading = async move |member: Member| {
            let is_founder = !member.state().layout().founders(shard, member.id).is_empty();
            (is_founder && !member.logs.contains(shard)).then_some(())
        };
        let responses = join_all(founders.iter().map(|founder| self.ask(*founder, is_loading))).await;
        responses.into_iter().flatten().count() > founders.len() / 2
    }

    /// Deletes unneeded images, as if no history and no backups were kept.
    pub(super) async fn clean(&self) -> Option<()> {
        let (state, bucket, mut released) = (self.state(), &self.cluster.bucket, Vec::new());
        for shard in state.collections().flat_map(|collection| collection.shards.clone()) {
            let archived =
                self.replica(shard).map(|(group, _)| group.applied_index()).filter(|_| current().happens(30));
            let outdated = state.images_of(shard).filter(|image| archived > Some(image.index));
            released.extend(outdated.map(|image| (shard, image.name)));
        }
        self.change_cold(ColdCommand::Retire { before: ago(UPLOAD_MAX), released }).await?;
        let state = self.state();
        let mut unneeded: BTreeSet<ImageName> = bucket.request(|objects| objects.keys().copied().collect()).await?;
        if !has(Mutant::CleansUsedImages) {
            unneeded = &unneeded - &state.image_names();
        }
        unneeded.retain(|name| name.at < state.retired_before() || has(Mutant::CleansNewImages));
        let deleted = bucket.request(|objects| objects.retain(|name, _| !unneeded.contains(name))).await;
        bucket.check(&self.cluster.latest());
        deleted.filter(|()| !unneeded.is_empty())
    }
}
