//! A data format begins with the first use of something that needs it, and only once every node has said that it reads it. So nodes
//! of earlier versions never get what they cannot decode or would not enforce, and until then an update can be taken back.

use futures::future::{join_all, try_join_all};
use quiver_cluster::{MetaChange, MetaCommand, NodeId, NodeState};

use crate::meta::propose_meta;
use crate::peer_requests::MEMBERS_MAX;
use crate::{ControlPlane, Error, PeerRequest, ask};

impl ControlPlane {
    /// Proposes a command that has settings of a collection. Tuning settings that a node of an earlier version would drop are left
    /// out with a warning, so that all nodes have the same state.
    pub async fn change_settings(
        &self,
        mut command: MetaCommand,
        warn: &(dyn Fn(String) + Sync),
    ) -> Result<(u64, MetaChange), Error> {
        quiver_meter::check_room_for_copy().map_err(Error::NoRequestMemory)?;
        let mut reduced = command.clone();
        let removed = reduced.remove_tuning_of_data_format_3();
        if !removed.is_empty()
            && let Some(node) = self.node_without_data_format(3).await
        {
            for name in removed {
                warn(format!("`{name}` was ignored, because node {node} has to be updated before it can be stored"));
            }
            command = reduced;
        } else {
            drop(reduced);
        }
        self.change_meta(&command).await
    }

    pub fn has_data_format_2(&self) -> bool {
        self.meta.state().data_format() >= 2
    }

    /// Changes over to data format 2, unless that has been done. `what` needs it.
    pub async fn require_data_format_2(&self, what: &str) -> Result<(), Error> {
        self.require_data_format(2, what).await
    }

    /// Changes over to the data format `needed`, which is 2 or 3, unless that has been done. `what` needs it.
    pub(crate) async fn require_data_format(&self, needed: u8, what: &str) -> Result<(), Error> {
        if self.meta.state().data_format() >= needed {
            return Ok(());
        }
        self.check_data_format(needed, what).await?;
        let raise = if needed == 2 { MetaCommand::RaiseDataFormat } else { MetaCommand::RaiseDataFormatTo3 };
        propose_meta(&self.meta_group, &raise).await?;
        tracing::info!(first_use_of = what, "switched to data format {needed}: earlier versions cannot open this data");
        Ok(())
    }

    /// Fails unless the cluster has this data format, or every node says that it reads it.
    pub async fn check_data_format(&self, needed: u8, what: &str) -> Result<(), Error> {
        let Some(clients) = self.clients().filter(|_| self.meta.state().data_format() < needed) else { return Ok(()) };
        let asked = self.other_nodes().into_iter().map(|id| async move {
            match ask::<u8>(clients, id, &PeerRequest::DataFormat, MEMBERS_MAX).await {
                Ok(format) if format >= needed => Ok(()),
                _ => Err(Error::Unavailable {
                    why: format!("node {id} has to be running and updated before the first use of {what}"),
                }),
            }
        });
        try_join_all(asked).await.map(drop)
    }

    /// A node that says that it does not read this data format, if there is one.
    pub async fn node_without_data_format(&self, format: u8) -> Option<NodeId> {
        let clients = self.clients().filter(|_| self.meta.state().data_format() < format)?;
        let asked = self.other_nodes().into_iter().map(|id| async move {
            let newest = ask::<u8>(clients, id, &PeerRequest::DataFormat, MEMBERS_MAX).await.ok()?;
            (newest < format).then_some(id)
        });
        join_all(asked).await.into_iter().flatten().next()
    }

    /// The other nodes of the cluster, also those that are away; not those that are lost.
    pub(crate) fn other_nodes(&self) -> Vec<NodeId> {
        let state = self.meta.state();
        let nodes = state.layout().nodes().iter();
        nodes
            .filter(|(id, node)| **id != self.node_id && node.site.state != NodeState::Lost)
            .map(|(id, _)| *id)
            .collect()
    }
}
