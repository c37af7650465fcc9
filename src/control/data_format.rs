//! A data format begins with the first use of something that needs it, and only once every node has said that it reads it. So nodes
//! of earlier versions never get what they cannot decode or would not enforce, and until then an update can be taken back.

use futures::future::{join_all, try_join_all};

use super::meta::propose_meta;
use super::peer_requests::MEMBERS_MAX;
use super::{ControlPlane, Error, PeerRequest, ask};
use crate::cluster::{MetaCommand, NodeId, NodeState};

impl ControlPlane {
    pub(crate) fn has_data_format_2(&self) -> bool {
        self.meta.state().data_format() >= 2
    }

    /// Changes over to data format 2, unless that has been done. `what` needs it.
    pub(crate) async fn require_data_format_2(&self, what: &str) -> Result<(), Error> {
        self.require_data_format(2, what).await
    }

    /// Changes over to the data format `needed`, which is 2 or 3, unless that has been done. `what` needs it.
    pub(super) async fn require_data_format(&self, needed: u8, what: &str) -> Result<(), Error> {
        if self.meta.state().data_format() >= needed {
            return Ok(());
        }
        if let Some(clients) = self.clients() {
            let asked = self.other_nodes().into_iter().map(|id| async move {
                match ask::<u8>(clients, id, &PeerRequest::DataFormat, MEMBERS_MAX).await {
                    Ok(format) if format >= needed => Ok(()),
                    _ => Err(Error::Unavailable {
                        why: format!("node {id} has to be running and updated before the first use of {what}"),
                    }),
                }
            });
            try_join_all(asked).await?;
        }
        let raise = if needed == 2 { MetaCommand::RaiseDataFormat } else { MetaCommand::RaiseDataFormatTo3 };
        propose_meta(&self.meta_group, &raise).await?;
        tracing::info!(
            first_use_of = what,
            "changed over to data format {needed}: earlier versions do not open these data"
        );
        Ok(())
    }

    /// A node that says that it does not read this data format, if there is one.
    pub(crate) async fn node_without_data_format(&self, format: u8) -> Option<NodeId> {
        let clients = self.clients().filter(|_| self.meta.state().data_format() < format)?;
        let asked = self.other_nodes().into_iter().map(|id| async move {
            let newest = ask::<u8>(clients, id, &PeerRequest::DataFormat, MEMBERS_MAX).await.ok()?;
            (newest < format).then_some(id)
        });
        join_all(asked).await.into_iter().flatten().next()
    }

    /// The other nodes of the cluster, also those that are away; not those that are lost.
    pub(super) fn other_nodes(&self) -> Vec<NodeId> {
        let state = self.meta.state();
        let nodes = state.layout().nodes().iter();
        nodes
            .filter(|(id, node)| **id != self.node_id && node.site.state != NodeState::Lost)
            .map(|(id, _)| *id)
            .collect()
    }
}
