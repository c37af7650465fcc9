//! This node as a member of a cluster: how it registers its address, and hands over its leaderships when it stops.
//!
//! The `meta` group's state says where replicas should be. Every node follows it: it opens the shards it should hold and
//! removes the others (`topology`), and the leaders change the members of their groups (`leader_tasks`).

use std::collections::BTreeMap;
use std::future::Future;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use futures::future::{BoxFuture, join_all};
use parking_lot::Mutex;
use quiver_cluster::{DATA_FORMAT, LayoutCommand, Meta, MetaCommand, NodeId};
use quiver_peer::{
    self as peer, AddressBook, Credentials, JoinHandler, JoinRequest, JoinResponse, PeerClients, RequestHandler,
};
use quiver_raft::{Change, Group, Node};
use quiver_runtime::task;
use quiver_storage::StorageError;
use tokio::task::JoinHandle;

use crate::address::{check_free, check_new, copied};
use crate::identity::ClusterIdentity;
use crate::leader_tasks::{LeaderTasks, group_view};
use crate::meta::{answers, propose_meta};
use crate::moved_nodes::MovedNodes;
use crate::removal::is_removed;
use crate::shards::Shards;
use crate::topology::TopologyHandle;
use crate::{ClusterSettings, ControlPlane, Error, OpenError};

/// How long a new node waits until the `meta` group has admitted it.
const ADMISSION_MAX: Duration = Duration::from_secs(120);
/// How long a shutdown waits for leaderships to be handed over.
const HAND_OVER_MAX: Duration = Duration::from_secs(3);
/// Pause before failed work is retried.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// This node's membership in its cluster. Its tasks end when it is dropped.
pub(crate) struct Membership {
    id: NodeId,
    address: String,
    zone: Option<String>,
    replace_after: Duration,
    meta: Arc<Meta>,
    meta_group: Group,
    identity: Option<ClusterIdentity>,
    /// Set once the node runs.
    control: Arc<OnceLock<Weak<ControlPlane>>>,
    /// See [`MovedNodes::successor`].
    pub(crate) successor: Arc<OnceLock<String>>,
    /// The first one serves the other nodes, if there is a cluster.
    tasks: Mutex<Vec<JoinHandle<()>>>,
}

impl Drop for Membership {
    fn drop(&mut self) {
        self.tasks.lock().drain(..).for_each(|task| task.abort());
    }
}

impl Membership {
    /// Starts to serve other nodes and registers this one; returns once the cluster knows it.
    pub(crate) async fn begin(
        node: &Arc<Node>,
        id: NodeId,
        (meta, meta_group): (&Arc<Meta>, &Group),
        cluster: Option<(ClusterSettings, ClusterIdentity)>,
        requests: Arc<dyn RequestHandler>,
    ) -> Result<Arc<Membership>, OpenError> {
        let (mut connections, mut address, mut zone, mut identity) = (None, String::new(), None, None);
        let (mut replace_after, mut others) = (Duration::MAX, Vec::new());
        if let Some((settings, own)) = cluster {
            replace_after = settings.replace_after;
            others = settings.others().cloned().collect();
            connections = Some(settings.listener.connections(settings.tls));
            (address, zone) = (settings.address, settings.zone);
            identity = Some(own);
        }
        let membership = Arc::new(Membership {
            id,
            address,
            zone,
            replace_after,
            meta: Arc::clone(meta),
            meta_group: meta_group.clone(),
            identity,
            control: Arc::default(),
            successor: Arc::default(),
            tasks: Mutex::default(),
        });
        if let (Some(connections), Some(identity)) = (connections, &membership.identity) {
            let (credentials, clients) = (identity.credentials.clone(), Arc::clone(&identity.clients));
            let (meta, meta_group) = (Arc::clone(meta), meta_group.clone());
            let (own, control) = ((id, membership.address.clone()), Arc::clone(&membership.control));
            let join_handler = Arc::new(MetaJoinHandler {
                own,
                credentials,
                volume: identity.volume.clone(),
                clients,
                meta,
                meta_group,
                control,
            });
            let stop = std::future::pending();
            let serving = peer::serve(
                connections,
                (Arc::clone(node), requests),
                join_handler,
                identity.credentials.clone(),
                stop,
            );
            membership.spawn(async move {
                if let Err(error) = serving.await {
                    tracing::error!(%error, "the listener for other nodes failed: restart this node");
                }
            });
            membership.spawn(update_address_book(Arc::clone(&membership.meta), Arc::clone(&identity.address_book)));
            let (credentials, address_book) = (identity.credentials.clone(), Arc::clone(&identity.address_book));
            let moved =
                MovedNodes { asked: others, credentials, address_book, successor: Arc::clone(&membership.successor) };
            // Of two copies that start at once, both answer by now, so at least one finds the other.
            if let Some(elsewhere) = moved.look().await.get(&id).filter(|there| **there != membership.address) {
                return Err(OpenError::NotAdmitted { why: copied(id, elsewhere) });
            }
            membership.spawn(moved.keep_looking(membership.meta_group.clone()));
        }
        let is_done = tokio::select! {
            registered = membership.ensure_registered() => registered?,
            // It can never apply its registration, and has to finish its start to report that.
            () = crate::divergence::found_on(node) => true,
        };
        if !is_done {
            let weak = Arc::downgrade(&membership);
            membership.spawn(async move {
                while let Some(membership) = weak.upgrade() {
                    let mut registered = membership.register().await;
                    if registered.is_err() {
                        registered = membership.register_through_others().await;
                    }
                    let Err(error) = registered else { return };
                    tracing::warn!(%error, "cannot register this node's address in the cluster; retrying");
                    drop(membership);
                    tokio::time::sleep(RETRY_INTERVAL).await;
                }
            });
        }
        Ok(membership)
    }

    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.tasks.lock().push(task::spawn(task));
    }

    /// Starts the tasks that keep this node's shards and the groups it leads in line with the `meta` state.
    pub(crate) fn follow(self: &Arc<Membership>, shards: &Arc<Shards>, topology: &TopologyHandle) {
        let (mut changes, topology, table) = (self.meta.changes(), topology.clone(), Arc::clone(shards));
        // For changes made while the node started.
        changes.mark_changed();
        self.spawn(async move {
            loop {
                match tokio::time::timeout(RETRY_INTERVAL, changes.changed()).await {
                    Ok(Err(_)) => return,
                    // Failed starts are retried, and replaced shards removed after a while.
                    Err(_) if !table.needs_reconcile() => {}
                    _ if topology.reconcile().await.is_err() => return,
                    _ => {}
                }
            }
        });
        let leading = Arc::new(LeaderTasks {
            id: self.id,
            meta: Arc::clone(&self.meta),
            meta_group: self.meta_group.clone(),
            shards: Arc::clone(shards),
            clients: self.identity.as_ref().map(|identity| Arc::clone(&identity.clients)),
            replace_after: self.replace_after,
            planner_state: Mutex::default(),
            led: Mutex::default(),
            checked: Mutex::default(),
            unsettled: Mutex::default(),
            room_to_lead: Mutex::default(),
            recent_nodes: Mutex::default(),
        });
        self.spawn(leading.run());
    }

    /// Ends all tasks but the listener for other nodes, by which orchestrators see that the process is alive.
    pub(crate) fn stop_taking_part(&self) {
        self.tasks.lock().iter().skip(1).for_each(JoinHandle::abort);
    }

    /// Ends the tasks, which hold handles of the databases.
    pub(crate) async fn stop(&self) {
        let tasks = std::mem::take(&mut *self.tasks.lock());
        tasks.iter().for_each(JoinHandle::abort);
        for task in tasks {
            // Returns that the task was cancelled.
            let _ = task.await;
        }
    }

    /// Whether the `meta` state has this node's address and zone, and lets it lead.
    fn is_registered(&self) -> bool {
        let state = self.meta.state();
        let own = state.layout().nodes().get(&self.id);
        if self.identity.is_none() {
            return own.is_some();
        }
        let is_right = own.is_some_and(|own| own.address == self.address && own.site.zone == self.zone);
        is_right && !state.layout().must_not_lead(self.id)
    }

    /// Registers this node, or waits until the cluster that it joins has admitted it. False: it has to be registered later.
    async fn ensure_registered(&self) -> Result<bool, OpenError> {
        if self.identity.as_ref().is_some_and(|identity| identity.is_joining) {
            let mut changes = self.meta.changes();
            let admitted = changes.wait_for(|_| self.is_registered());
            return match tokio::time::timeout(ADMISSION_MAX, admitted).await {
                Ok(Ok(_)) => Ok(true),
                _ => {
                    let why = format!(
                        "no response within {} s; a majority of its nodes must be running",
                        ADMISSION_MAX.as_secs()
                    );
                    Err(OpenError::NotAdmitted { why })
                }
            };
        }
        if self.is_registered() {
            // Its copy of the `meta` state may be old, and another node have taken its address.
            return Ok(self.identity.is_none());
        }
        match self.register().await {
            // Without a leader it is registered later; nodes that know its old entry still reach it.
            Err(error) if self.meta.state().layout().nodes().contains_key(&self.id) => {
                tracing::warn!(%error, "cannot register this node's address in the cluster; retrying in the background");
                Ok(false)
            }
            // A new node on a disk that has less room than its reserve.
            Err(Error::Storage(source)) if matches!(*source, StorageError::OutOfDisk { .. }) => {
                Err(OpenError::Storage(StorageError::clone(&source)))
            }
            told => told.map(|()| true).map_err(|error| OpenError::NotAdmitted { why: error.to_string() }),
        }
    }

    async fn register(&self) -> Result<(), Error> {
        if let Some(clients) = self.clients() {
            let free = check_free(&self.meta, clients, self.id, &self.address).await;
            free.map_err(|why| Error::Unavailable { why })?;
        }
        // A node that was removed could not apply it, and would not learn why it is refused.
        let unnamed = self.identity.as_ref().filter(|_| self.meta.state().layout().cluster().is_none());
        let found =
            unnamed.map(|identity| LayoutCommand::NameCluster { cluster: identity.credentials.cluster.clone() });
        let join = LayoutCommand::Join { id: self.id, address: self.address.clone(), zone: self.zone.clone() };
        for command in found.into_iter().chain([join]) {
            propose_meta(&self.meta_group, &MetaCommand::Layout(command)).await?;
        }
        Ok(())
    }

    /// As [`Membership::register`], for a node that finds no leader, as it has no vote any more: while it was away, a new node was
    /// at its address.
    async fn register_through_others(&self) -> Result<(), Error> {
        let mut outcome = Err(Error::Unavailable { why: "no other node of the cluster responds".to_owned() });
        let Some((others, credentials)) = self.others() else { return outcome };
        for other in others {
            match peer::cluster_of(&other, credentials.clone()).await {
                Ok(Some(cluster)) if cluster == credentials.cluster => {}
                // It belongs to another cluster by now.
                Ok(_) => continue,
                Err(error) => {
                    outcome = Err(Error::Unavailable { why: error.to_string() });
                    continue;
                }
            }
            let request = JoinRequest {
                id: self.id,
                address: self.address.clone(),
                zone: self.zone.clone(),
                data_format: DATA_FORMAT.into(),
            };
            match peer::join(&other, credentials.clone(), request).await {
                Ok(_) => return Ok(()),
                Err(error) => outcome = Err(Error::Unavailable { why: error.to_string() }),
            }
        }
        outcome
    }

    /// Returns the addresses of the other nodes, and the credentials for them.
    pub(crate) fn others(&self) -> Option<(Vec<String>, Credentials)> {
        let ClusterIdentity { credentials, address_book, .. } = self.identity.as_ref()?;
        let mut others = addresses(&self.meta);
        others.extend(address_book.moved());
        others.remove(&self.id);
        Some((others.into_values().collect(), credentials.clone()))
    }

    /// For calls to other nodes; `None` without a cluster.
    pub(crate) fn clients(&self) -> Option<&Arc<PeerClients>> {
        self.identity.as_ref().map(|identity| &identity.clients)
    }

    /// From here on this node can say whether the cluster can do without another one.
    pub(crate) fn set_control(&self, control: &Arc<ControlPlane>) {
        // Set once.
        let _ = self.control.set(Arc::downgrade(control));
    }

    /// Whether this node was started with [`ClusterSettings`].
    pub(crate) fn is_of_cluster(&self) -> bool {
        self.identity.is_some()
    }

    /// Transfers this node's leaderships, and takes none until it starts again. Returns how many groups it still leads.
    pub(crate) async fn transfer_leadership(&self, shards: &Shards) -> usize {
        let table = shards.table();
        let groups = || table.running.values().map(|shard| &shard.group).chain([&self.meta_group]);
        let led = || groups().filter(|group| group.status().is_leader && group.members().voters.len() > 1);
        if led().next().is_none() {
            return 0;
        }
        // Otherwise the new leaders would transfer them back at once.
        let rest = MetaCommand::Layout(LayoutCommand::StopLeading { id: self.id });
        match tokio::time::timeout(HAND_OVER_MAX, propose_meta(&self.meta_group, &rest)).await {
            Ok(Ok(_)) => {}
            Ok(Err(error)) => tracing::warn!(%error, "cannot announce that this node stops"),
            Err(_) => tracing::warn!("cannot announce that this node stops: the `meta` group did not respond in time"),
        }
        let hand_over = async |group: &Group| {
            let (seen, state) = (group_view(group, self.id), self.meta.state());
            let others = seen.voters.iter().filter(|id| **id != self.id);
            // Prefers nodes that are not stopping, too.
            let Some(next) = others.max_by_key(|id| (!state.layout().must_not_lead(**id), seen.matched.get(id))) else {
                return;
            };
            if group.change_if_leader(Change::TransferLeader(*next)).await.is_ok() {
                while group.status().is_leader {
                    tokio::time::sleep(Duration::from_millis(10)).await;
                }
            }
        };
        led().for_each(|group| group.pause_leases(HAND_OVER_MAX));
        let hand_overs = led().map(|group| group.in_turn(hand_over(group)));
        if tokio::time::timeout(HAND_OVER_MAX, join_all(hand_overs)).await.is_err() {
            tracing::warn!("not all leaderships were handed over in time: some shards wait for an election");
        }
        led().count()
    }
}

/// Admits nodes to the cluster.
struct MetaJoinHandler {
    /// This node, and its address.
    own: (NodeId, String),
    credentials: Credentials,
    volume: Vec<u8>,
    clients: Arc<PeerClients>,
    meta: Arc<Meta>,
    meta_group: Group,
    control: Arc<OnceLock<Weak<ControlPlane>>>,
}

impl JoinHandler for MetaJoinHandler {
    fn admit(&self, request: JoinRequest) -> BoxFuture<'static, Result<JoinResponse, String>> {
        let (meta, group) = (Arc::clone(&self.meta), self.meta_group.clone());
        let (credentials, clients) = (self.credentials.clone(), Arc::clone(&self.clients));
        let before = self.node_at(&request.address).filter(|before| *before != request.id);
        Box::pin(async move {
            let JoinRequest { id, address, zone, data_format } = request;
            let needed = meta.state().data_format();
            if data_format < needed.into() {
                return Err(format!("it has data format {needed}, which this version does not read; update this node"));
            }
            if let Some(lost) = before.filter(|before| group.can_go_on_without(*before))
                && !answers(&group).await
            {
                return Err(format!(
                    "it has no majority without node {lost}, which was at {address}. If the disk of node {lost} is \
                     lost, run this on the node that reports this error: quiver cluster remove {lost} --force"
                ));
            }
            let is_known = meta.state().layout().nodes().contains_key(&id);
            match is_known {
                true => check_free(&meta, &clients, id, &address).await?,
                false => check_new(&address, credentials.clone()).await?,
            }
            let join = MetaCommand::Layout(LayoutCommand::Join { id, address, zone });
            propose_meta(&group, &join).await.map_err(|error| error.to_string())?;
            meta.state().layout().cluster().ok_or("this node belongs to no cluster")?;
            Ok(JoinResponse { cluster: credentials.cluster, nodes: addresses(&meta) })
        })
    }

    fn check_replaceable(&self, address: String, given_up: Option<NodeId>) -> BoxFuture<'_, Result<NodeId, String>> {
        Box::pin(async move {
            let control = self.control.get().and_then(Weak::upgrade).ok_or("this node is starting or stopping")?;
            control.check_replaceable(&address, given_up).await
        })
    }

    fn node_at(&self, address: &str) -> Option<NodeId> {
        let state = self.meta.state();
        state.layout().nodes().iter().find(|(_, node)| node.address == address).map(|(id, _)| *id)
    }

    fn cluster(&self) -> Option<String> {
        Some(self.credentials.cluster.clone())
    }

    fn own(&self) -> Option<(u64, String)> {
        Some(self.own.clone())
    }

    fn volume(&self) -> Vec<u8> {
        self.volume.clone()
    }

    fn has_removed(&self, node: NodeId) -> bool {
        is_removed(self.meta.state().layout(), node)
    }
}

fn addresses(meta: &Meta) -> BTreeMap<u64, String> {
    let state = meta.state();
    let nodes = state.layout().nodes().iter().filter(|(_, node)| !node.address.is_empty());
    nodes.map(|(id, node)| (*id, node.address.clone())).collect()
}

/// Keeps the address book in line with the `meta` state.
async fn update_address_book(meta: Arc<Meta>, address_book: Arc<AddressBook>) {
    let (mut changes, mut known) = (meta.changes(), BTreeMap::new());
    loop {
        // A removed node is sent the log for a while longer, and its group may not have its address.
        known.retain(|id, _| is_removed(meta.state().layout(), *id));
        known.extend(addresses(&meta));
        // A node that has just joined keeps the addresses it was given until it has the state.
        if !known.is_empty() {
            address_book.set(known.clone());
        }
        if changes.changed().await.is_err() {
            return;
        }
    }
}
