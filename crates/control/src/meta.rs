//! Changes of the `meta` state, and waiting until nodes follow it.

use std::sync::Arc;

use quiver_cluster::{ColdCommand, Collection, MetaChange, MetaCommand, MetaState, NodeId, outcome_from_reply};
use quiver_raft::{Group, ProposeError};
use quiver_runtime::timing::{META_BARRIER_MAX, PLACEMENT_WAIT_MAX};
use quiver_storage::LogRecord;
use tokio::sync::watch;

use crate::leader_tasks::place_new_shards;
use crate::settings_memory::Admitted;
use crate::{ControlPlane, Error};

/// Proposes a change of the `meta` state, and waits until this node has applied it. Returns its log index and its result.
pub(crate) async fn propose_meta(group: &Group, command: &MetaCommand) -> Result<(u64, MetaChange), Error> {
    propose_encoded(group, command.encode()?).await
}

async fn propose_encoded(group: &Group, command: Vec<u8>) -> Result<(u64, MetaChange), Error> {
    let proposed = group.propose(command).await?;
    let unreadable = || Error::OutcomeUnknown { why: "the meta group's reply is not readable".to_owned() };
    let change = outcome_from_reply(&proposed.reply).ok_or_else(unreadable)??;
    // The change is committed, even if this node does not learn it in time.
    let unseen = |error: ProposeError| Error::OutcomeUnknown {
        why: format!("committed, but not applied on this node yet: {error}"),
    };
    group.wait_applied(proposed.index).await.map_err(unseen)?;
    Ok((proposed.index, change))
}

/// Whether the group answers in time. Then this node has applied all earlier changes.
pub(crate) async fn answers(meta_group: &Group) -> bool {
    matches!(tokio::time::timeout(META_BARRIER_MAX, meta_group.read_barrier()).await, Ok(Ok(())))
}

impl ControlPlane {
    /// Returns this node's copy of the `meta` state, which may lack the latest changes.
    #[inline]
    pub fn state(&self) -> Arc<MetaState> {
        self.meta.state()
    }

    /// Returns that copy together with the index of the last log entry that it includes.
    pub fn state_with_index(&self) -> Result<(Arc<MetaState>, u64), Error> {
        Ok(self.meta.state_with_index()?)
    }

    /// Reads committed entries of this node's `meta` log. It blocks. See [`Group::committed_entries`].
    pub fn meta_entries(&self, from: u64, bytes_max: u64) -> Result<Vec<LogRecord>, Error> {
        Ok(self.meta_group.committed_entries(from, bytes_max)?)
    }

    /// Returns a receiver that is notified whenever that copy changes.
    pub fn state_changes(&self) -> watch::Receiver<u64> {
        self.meta.changes()
    }

    /// Returns the index that another node must [catch up to](ControlPlane::catch_up_to) before it handles a request of this one.
    #[inline]
    pub fn meta_index(&self) -> u64 {
        self.meta_group.applied_index()
    }

    /// Proposes `command`; returns its log index and its result.
    pub async fn change_meta(&self, command: &MetaCommand) -> Result<(u64, MetaChange), Error> {
        let admitted = self.admit_change(command)?;
        if let Some((format, what)) = command.needed_data_format() {
            // There is no way back, which a command that is going to be refused must not cause.
            if self.meta.state().data_format() < format && (self.is_meta_current() || answers(&self.meta_group).await) {
                MetaState::clone(&self.meta.state()).apply(self.meta_group.applied_index() + 1, command.clone())?;
            }
            self.require_data_format(format, what).await?;
        } else if !command.is_in_format_1() {
            self.check_after_first_version("a collection has settings that its format version does not support")
                .await?;
        }
        self.propose_admitted(command.encode()?, admitted).await
    }

    async fn propose_admitted(&self, command: Vec<u8>, admitted: Option<Admitted>) -> Result<(u64, MetaChange), Error> {
        let applied = propose_encoded(&self.meta_group, command).await?;
        if admitted.as_ref().is_some_and(|admitted| admitted.is_large) {
            // The change has been made, and callers that need its shards report their failures.
            let _ = Box::pin(self.reconcile()).await;
        }
        Ok(applied)
    }

    /// Proposes a command about cold shards, and returns its log index. It switches to the data format that it needs.
    pub async fn change_cold(&self, command: &ColdCommand) -> Result<u64, Error> {
        let (admitted, (format, what)) = (self.admit_cold_change(command)?, command.needed_data_format());
        if self.meta.state().data_format() < format {
            // There is no way back, which a command that is going to be refused must not cause.
            self.sync_meta().await?;
            MetaState::clone(&self.meta.state()).apply_cold(self.meta_group.applied_index() + 1, command.clone())?;
            self.check_data_format(format, what).await?;
            tracing::info!("switching to data format {format}: earlier versions cannot open this data");
        }
        Ok(self.propose_admitted(command.encode()?, admitted).await?.0)
    }

    /// The collection that was created by this log entry, also if it was renamed.
    pub fn collection_created_at(&self, created_index: u64) -> Option<Arc<Collection>> {
        self.meta.state().collections().find(|one| one.created_index == created_index).cloned()
    }

    /// Whether this node's copy of the `meta` state misses no acknowledged change.
    pub fn is_meta_current(&self) -> bool {
        !self.is_of_cluster() || self.meta_lease.is_trusted(&self.meta.state(), self.node_id)
    }

    /// Returns once this node has applied all earlier changes of the `meta` state.
    pub async fn sync_meta(&self) -> Result<(), Error> {
        Ok(self.meta_group.read_barrier().await?)
    }

    /// The latest `meta` state, once this node's shards follow it. `None`: the `meta` group did not answer in time.
    pub async fn latest_state(&self) -> Result<Option<Arc<MetaState>>, Error> {
        if !answers(&self.meta_group).await {
            return Ok(None);
        }
        self.reconcile().await?;
        Ok(Some(self.meta.state()))
    }

    /// Reconciles this node's shards with the `meta` state, once new shards have been placed.
    pub async fn reconcile(&self) -> Result<(), Error> {
        if let Err(error) = self.wait_for_placement().await {
            // The leader of the `meta` group retries it.
            tracing::warn!(%error, "new shards are not placed on nodes yet; retrying");
        }
        self.topology.reconcile().await
    }

    /// Waits until the leader of the `meta` group, which knows best which nodes are alive, has placed all shards. After a
    /// while this node places them itself.
    async fn wait_for_placement(&self) -> Result<(), Error> {
        let is_placed = || {
            let state = self.meta.state();
            let layout = state.layout();
            state.collections().flat_map(|one| one.all_shards()).all(|shard| !layout.replicas(shard).is_empty())
        };
        if self.is_of_cluster() {
            let mut changes = self.meta.changes();
            let placed = changes.wait_for(|_| is_placed());
            if tokio::time::timeout(PLACEMENT_WAIT_MAX, placed).await.is_ok() {
                return Ok(());
            }
        }
        // The leader may be the node that has died.
        let answering = self.nodes_that_answer().await;
        let is_there = |id: NodeId| id == self.node_id || answering.contains(&id);
        place_new_shards(&self.meta.state(), &self.meta_group, &is_there).await.map(|_| ())
    }

    /// As [`ControlPlane::reconcile`], on every reachable node, so that a client sees the change on whichever node it asks next.
    /// Each node also [archives the shards that the change has removed](ControlPlane::wait_for_removed_logs).
    pub async fn reconcile_all_nodes(&self) -> Result<(), Error> {
        self.reconcile().await?;
        self.wait_for_other_nodes().await;
        self.wait_for_removed_logs().await;
        Ok(())
    }

    /// Returns once this node has applied the `meta` state of this index and reconciled its shards.
    pub async fn catch_up_to(&self, meta_index: u64) -> Result<(), Error> {
        if self.shards.reconciled_index() >= meta_index {
            return Ok(());
        }
        self.meta_group.wait_applied(meta_index).await?;
        self.topology.reconcile().await
    }
}
