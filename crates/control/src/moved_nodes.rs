//! Finds nodes that have new addresses while the cluster has no leader to register them. If most nodes have moved at once, the
//! addresses in their stored `meta` states lead nowhere. So each asks the nodes of `cluster.bootstrap` who they are, and where.
//! What they say counts until the `meta` state says the same.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::future::join_all;
use quiver_cluster::NodeId;
use quiver_peer::{self as peer, AddressBook, Credentials};
use quiver_raft::Group;

use crate::health::has_quorum;
use crate::relocation::is_successor;

/// How long a node may take to say who it is.
const ANSWER_MAX: Duration = Duration::from_secs(2);
/// Pause before all nodes are asked again.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);

/// Looks for nodes that have moved.
pub(crate) struct MovedNodes {
    /// The other nodes of `cluster.bootstrap`.
    pub(crate) asked: Vec<String>,
    pub(crate) credentials: Credentials,
    pub(crate) address_book: Arc<AddressBook>,
    /// It is set if all nodes that respond have begun a timeline of this cluster.
    pub(crate) successor: Arc<OnceLock<String>>,
}

impl MovedNodes {
    /// Asks all nodes once, and has the address book say where they are. Returns that, too.
    pub(crate) async fn look(&self) -> BTreeMap<NodeId, String> {
        let asked =
            self.asked.iter().map(|address| peer::introduction(address, self.credentials.clone(), false, ANSWER_MAX));
        let members = join_all(asked).await.into_iter().flatten().filter_map(|other| other.cluster.zip(other.member));
        let (own, others): (Vec<_>, Vec<_>) = members.partition(|(cluster, _)| *cluster == self.credentials.cluster);
        if own.is_empty()
            && let Some((cluster, _)) =
                others.into_iter().find(|(cluster, _)| is_successor(cluster, &self.credentials.cluster))
        {
            self.successor.get_or_init(|| cluster);
        }
        let told: BTreeMap<NodeId, String> = own.into_iter().map(|(_, member)| member).collect();
        self.address_book.set_moved(told.clone());
        told
    }

    /// Looks again while there is no leader, or a node has not registered its new address yet.
    pub(crate) async fn keep_looking(self, meta_group: Group) {
        loop {
            tokio::time::sleep(LOOK_INTERVAL).await;
            if !has_quorum(&meta_group) || !self.address_book.moved().is_empty() {
                self.look().await;
            }
        }
    }
}
