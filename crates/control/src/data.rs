//! Opens a node's databases, and replaces them when they are damaged.
//!
//! A damaged node may have lost a vote or an acknowledged entry, so it must not rejoin its groups under its old number. In a
//! cluster it is treated like a node that lost its disk: it sets its data aside and joins as a new, empty node. It does so once
//! another node confirms that all groups of the damaged one have a leader and a majority without it (`replacement`): then other
//! nodes have all acknowledged writes. Until then nothing is touched. Damage on several nodes at once, or on the only replica of a
//! shard, is left to the operator.
//!
//! Damage is recorded in a marker file, as the next start might not notice it, and others go on without this node's vote by then.
//! What is found at the start is handled at once. What is found later ends the process, once the other nodes can do without it. So
//! does a log that cannot be synced, at once and without a marker: what it has stored is intact.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use quiver_cluster::{LayoutCommand, META_GROUP, MetaCommand, NodeId, NodeState};
use quiver_model::ShardId;
use quiver_peer as peer;
use quiver_raft::StartError;
use quiver_runtime::task;
use quiver_storage::{DbSettings, Faults, LogDb, PointDb, StorageError, count_damage, free_bytes};

use crate::health::has_quorum;
use crate::lock::FolderLock;
use crate::topology::INDEX_FOLDER;
use crate::{ClusterSettings, ControlPlane, NodeSettings, OpenError, divergence, known_nodes, relocation};

const LOGS_FOLDER: &str = "raftdb";
const POINTS_FOLDER: &str = "kvdb";
/// A file that marks the data beside it as damaged, and describes the damage. An operator may write it, too.
const MARKER: &str = "damaged";
/// Prefix of folders with damaged data; the node's number and the Unix time in seconds follow.
const SET_ASIDE_PREFIX: &str = "damaged-";
/// How often other nodes are asked, damage is checked for, and data that were set aside are checked for removal.
const ASK_INTERVAL: Duration = Duration::from_millis(500);
const DAMAGE_CHECK_INTERVAL: Duration = Duration::from_secs(1);
const CLEANUP_INTERVAL: Duration = Duration::from_secs(2);
/// Nodes that find damage at the same time must not all end. So each waits for up to this long before it asks the others.
const TURN_MAX: Duration = Duration::from_secs(5);
/// How long a replica that is one of two has to move to a third node, which may have no room, before the other one is relied on.
const PAIR_MOVE_MAX: Duration = Duration::from_secs(3_600);
/// How long a start waits until an earlier node in this process has closed the same databases.
const CLOSE_WAIT_MAX: Duration = Duration::from_secs(5);

const ADVICE: &str = "The node rejoins as a new one once the other nodes have all of its data; to open the damaged \
                      data anyway, start it with `cluster.replace_damaged` set to false";

/// A node's databases, and the lock of their folder.
pub(crate) type Databases = (FolderLock, Arc<LogDb>, PointDb);

/// Opens the databases. If they are damaged and `cluster` allows it, waits until the other nodes can replace them, sets them
/// aside and opens empty ones.
pub async fn open(settings: &NodeSettings, cluster: Option<&ClusterSettings>) -> Result<Databases, OpenError> {
    let folder = &settings.storage_path;
    let db_settings = DbSettings {
        block_cache_bytes: settings.block_cache_bytes,
        memtable_bytes: settings.memtable_bytes,
        reserve_bytes: settings.disk_reserve_bytes,
    };
    let lock = FolderLock::take(folder)?;
    // Others get their points from other nodes.
    let is_alone = cluster.is_none_or(|cluster| cluster.others().next().is_none()) && !known_nodes::are_there(folder);
    let cluster = cluster.filter(|cluster| cluster.may_replace());
    let opened = match cluster.and_then(|_| read_marker(folder)) {
        Some(damage) => Err(OpenError::Storage(damage)),
        None => open_databases(folder.clone(), db_settings, is_alone).await,
    };
    let (logs, points) = match (opened, cluster) {
        (Err(OpenError::Storage(damage)), Some(cluster)) if damage.is_damage() => {
            let damage = read_marker(folder).unwrap_or_else(|| write_marker(folder, &damage));
            let number = wait_until_replaceable(folder, cluster, &damage).await;
            cluster.waits_for.send_replace("joining the cluster as a new node".to_owned());
            set_aside(folder, number).map_err(|source| OpenError::Folder { path: folder.clone(), source })?;
            count_damage(1);
            open_databases(folder.clone(), db_settings, false).await?
        }
        (opened, _) => opened?,
    };
    Ok((lock, logs, points))
}

/// Sets the data of the removed node `number` aside, and opens empty databases.
pub(crate) async fn start_over(
    (lock, logs, points): Databases,
    number: NodeId,
    (settings, cluster): (&NodeSettings, &ClusterSettings),
) -> Result<Databases, OpenError> {
    drop((logs, points));
    let folder = &settings.storage_path;
    tracing::info!(node = number, "the storage path has the data of a node that was drained and removed");
    set_aside(folder, number).map_err(|source| OpenError::Folder { path: folder.clone(), source })?;
    drop(lock);
    open(settings, Some(cluster)).await
}

/// `renews`: frees the points of tables that are damaged.
async fn open_databases(
    folder: PathBuf,
    settings: DbSettings,
    renews: bool,
) -> Result<(Arc<LogDb>, PointDb), OpenError> {
    let open = move || {
        let (logs, points) = (LogDb::open(&folder.join(LOGS_FOLDER), &settings)?, folder.join(POINTS_FOLDER));
        if renews && let Err(error) = PointDb::renew(&points, &settings) {
            tracing::warn!(%error, "cannot copy all points, as some tables are damaged; the next start tries again");
        }
        Ok((Arc::new(logs), PointDb::open(&points, &settings)?))
    };
    let began = Instant::now();
    loop {
        match task::spawn_blocking(open.clone()).await.map_err(|panic| OpenError::Thread(io::Error::other(panic)))? {
            // The connections of a node that was just shut down in this process keep its databases open until they have closed.
            Err(OpenError::Storage(error)) if error.is_open_in_this_process() && began.elapsed() < CLOSE_WAIT_MAX => {
                tokio::time::sleep(CLOSE_WAIT_MAX / 100).await;
            }
            opened => return opened,
        }
    }
}

/// Waits until the other nodes can replace this one; returns its number in the cluster.
async fn wait_until_replaceable(folder: &Path, cluster: &ClusterSettings, damage: &StorageError) -> NodeId {
    // Without a durable marker, a later start could take part under the same number.
    let gives_up = sync_marker(folder).is_ok();
    let mut reported = String::new();
    loop {
        let mut reasons = Vec::new();
        for address in cluster.others() {
            let credentials = cluster.credentials(String::new());
            match peer::check_replaceable(address, credentials, &cluster.address, gives_up).await {
                Ok(number) => return number,
                Err(error) => reasons.push(error.to_string()),
            }
        }
        let reasons = reasons.join("; ");
        if reasons != reported {
            tracing::warn!(%damage, %reasons, "data are damaged, and other nodes cannot replace them yet; waiting");
            let _ = cluster
                .waits_for
                .send_replace(format!("its data are damaged, and other nodes cannot replace them: {reasons}"));
            reported = reasons;
        }
        tokio::time::sleep(ASK_INTERVAL).await;
    }
}

/// The damage that the marker in `folder` describes, if there is one.
fn read_marker(folder: &Path) -> Option<StorageError> {
    let text = match fs::read(folder.join(MARKER)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return None,
        text => text.unwrap_or_default(),
    };
    let what = String::from_utf8_lossy(&text).into_owned();
    Some(StorageError::Damaged { path: folder.to_owned(), what, advice: ADVICE })
}

/// Records the damage for the next start. Returns it with advice for the operator.
fn write_marker(folder: &Path, damage: &StorageError) -> StorageError {
    let StorageError::Damaged { path, what, .. } = damage else { return damage.clone() };
    let written = fs::write(folder.join(MARKER), format!("{}: {what}", path.display()));
    if let Err(error) = written.and_then(|()| sync_marker(folder)) {
        tracing::error!(%error, "cannot write the marker of damaged data: the next start may open them");
    }
    StorageError::Damaged { path: path.clone(), what: what.clone(), advice: ADVICE }
}

/// Makes the marker durable. Fails if there is none.
fn sync_marker(folder: &Path) -> io::Result<()> {
    File::open(folder.join(MARKER))?.sync_all()?;
    File::open(folder)?.sync_all()
}

/// Sets the data of node `number` aside, or removes them if the disk has no room for new ones beside them. The marker is moved
/// last: a start that finds it resumes an interrupted move.
fn set_aside(folder: &Path, number: NodeId) -> io::Result<()> {
    let seconds = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs());
    let aside = folder.join(format!("{SET_ASIDE_PREFIX}{number}-{seconds}"));
    fs::create_dir_all(&aside)?;
    for name in [POINTS_FOLDER, INDEX_FOLDER, LOGS_FOLDER, divergence::MARKER, MARKER] {
        File::open(folder)?.sync_all()?;
        match fs::rename(folder.join(name), aside.join(name)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
    }
    File::open(folder)?.sync_all()?;
    tracing::warn!(folder = %aside.display(), "moved the old data aside; this node joins the cluster as a new node");
    if free_bytes(folder)? < bytes_in(&aside)? {
        tracing::warn!(
            "not enough disk space to keep the damaged data next to the new data; deleting the damaged data"
        );
        remove(&aside);
    }
    Ok(())
}

fn bytes_in(folder: &Path) -> io::Result<u64> {
    let mut bytes = 0;
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        let about = entry.metadata()?;
        bytes += if about.is_dir() { bytes_in(&entry.path())? } else { about.len() };
    }
    Ok(bytes)
}

/// Folders with data that were set aside, each with the number of the node they belonged to.
fn set_aside_folders(folder: &Path) -> Vec<(NodeId, PathBuf)> {
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    let found = entries.filter_map(|entry| {
        let name = entry.file_name();
        let (number, _) = name.to_str()?.strip_prefix(SET_ASIDE_PREFIX)?.split_once('-')?;
        Some((number.parse().ok()?, entry.path()))
    });
    found.collect()
}

fn remove(aside: &Path) {
    match fs::remove_dir_all(aside) {
        Ok(()) => tracing::info!(folder = %aside.display(), "deleted the old data that was set aside"),
        Err(error) => {
            tracing::warn!(%error, folder = %aside.display(), "cannot delete damaged data; delete the directory manually");
        }
    }
}

/// Watches for damage while the databases are open.
pub(crate) struct Damage {
    /// The node's storage folder.
    pub(crate) folder: PathBuf,
    faults: [Faults; 2],
    replaces_damaged: bool,
    /// `cluster.bootstrap` names others.
    names_others: bool,
    /// The data were marked as damaged, and are used all the same.
    is_marked: bool,
}

impl Damage {
    pub(crate) fn watch(
        folder: &Path,
        (logs, points): (&LogDb, &PointDb),
        cluster: Option<&ClusterSettings>,
    ) -> Damage {
        let replaces_damaged = cluster.is_some_and(|cluster| cluster.replace_damaged);
        let names_others = cluster.is_some_and(|cluster| cluster.others().next().is_some());
        let (faults, is_marked) = ([logs.faults(), points.faults()], read_marker(folder).is_some());
        Damage { folder: folder.to_owned(), faults, replaces_damaged, names_others, is_marked }
    }

    /// Whether the next start may replace the data, and there are nodes to replace them from.
    fn may_replace(&self) -> bool {
        self.replaces_damaged && (self.names_others || known_nodes::are_there(&self.folder))
    }

    /// Whether this node's data are known to be damaged.
    pub(crate) fn is_known(&self) -> bool {
        self.is_marked || self.detected().is_some()
    }

    fn detected(&self) -> Option<&StorageError> {
        self.faults.iter().find_map(Faults::damage)
    }

    /// The reason for a failed start: damage, if there is any, which is then recorded; otherwise `error`.
    pub(crate) fn cause_of(&self, error: OpenError, points: &PointDb) -> OpenError {
        let Some(damage) = self.detected().or(error.damage()).cloned() else { return error };
        spare_damaged(points);
        OpenError::Storage(if self.may_replace() { write_marker(&self.folder, &damage) } else { damage })
    }
}

/// Keeps damage of some points from ending all writes, and from failing the next start, too.
fn spare_damaged(points: &PointDb) {
    if points.faults().damage().is_some()
        && let Err(error) = points.stop_compactions()
    {
        tracing::warn!(%error, "cannot stop the compactions of damaged points");
    }
}

impl ControlPlane {
    /// Resolves when the process should end, to be started again:
    /// - The logs could not be synced, or a database takes no writes any more. This node cannot acknowledge writes and must not
    ///   stay a leader. If damage is the reason, it ends at once only if the others cannot replace it.
    /// - Damage was found, and the next start can replace the data from other nodes. Otherwise the node keeps running, leads
    ///   nothing that others can lead, and calls that read damaged data fail.
    /// - The `meta` group has stopped, and not because of damage. Groups of shards are restarted without that.
    /// - This pod has the volume of a removed node (`removal`).
    /// - The nodes of `cluster.bootstrap` have begun a timeline without this one (`relocation`).
    pub async fn wait_for_failure(&self) -> OpenError {
        let damage = &self.damage;
        let mut reported_at: Option<Instant> = None;
        loop {
            tokio::time::sleep(DAMAGE_CHECK_INTERVAL).await;
            if self.has_diverged() {
                continue;
            }
            if let Some(successor) = self.membership.successor.get().filter(|_| !has_quorum(&self.meta_group)) {
                let why = "the other nodes have moved or were restored; start this node again to join them".to_owned();
                return relocation::follow(&self.logs, successor)
                    .map_or_else(OpenError::Storage, |()| OpenError::NotAdmitted { why });
            }
            if self.should_restart_as_new_node() {
                let why = "it was drained and removed, and joins as a new node at its next start".to_owned();
                return OpenError::NotAdmitted { why };
            }
            if let Some(failure) = self.node.sync_failure() {
                return OpenError::Storage(failure);
            }
            if let Some(halt) = damage.faults.iter().find_map(Faults::halt)
                && !(halt.is_damage() && damage.may_replace())
            {
                spare_damaged(&self.points);
                return OpenError::Storage(halt.clone());
            }
            let Some(found) = damage.detected() else {
                if self.meta_group.is_stopped() {
                    let what = "it has stopped; the log says why".to_owned();
                    return OpenError::Group(StartError::Failed { shard: META_GROUP, what });
                }
                continue;
            };
            if reported_at.is_none() {
                spare_damaged(&self.points);
            }
            if damage.may_replace() {
                if reported_at.is_none() {
                    // New replicas get their state from leaders.
                    self.transfer_leadership().await;
                }
                // Each time: a node that is back may make others dispensable, too.
                tokio::time::sleep(TURN_MAX.mul_f64(fastrand::f64())).await;
                if self.is_dispensable(reported_at.map_or(Duration::ZERO, |at| at.elapsed())).await {
                    return OpenError::Storage(write_marker(&damage.folder, found));
                }
                self.leave_pairs().await;
            }
            if reported_at.is_none() {
                tracing::error!(%found, "data are damaged, and the other nodes cannot replace them now");
                reported_at = Some(Instant::now());
            }
        }
    }

    /// Drains this node if it has one of only two replicas of a shard, so that a third node gets it before this one ends.
    async fn leave_pairs(&self) {
        let (state, own) = (self.meta.state(), self.node_id);
        let layout = state.layout();
        let is_up = layout.nodes().get(&own).is_some_and(|node| node.site.state == NodeState::Up);
        let is_in_pair = |nodes: &Vec<NodeId>| nodes.len() == 2 && nodes.contains(&own);
        if is_up && !layout.is_indispensable(own) && layout.placement().values().any(is_in_pair) {
            let drain = LayoutCommand::SetState { id: own, from: NodeState::Up, state: NodeState::Draining };
            // Tried again until the state has changed.
            let _ = tokio::time::timeout(DAMAGE_CHECK_INTERVAL, self.change_meta(&MetaCommand::Layout(drain))).await;
        }
    }

    /// Whether the others have all data of this node, and can go on without it in each of its groups: a majority answers, or the
    /// other one of two voters. `waited`: how long it has tried to move its replicas.
    async fn is_dispensable(&self, waited: Duration) -> bool {
        let state = self.meta.state();
        let layout = state.layout();
        if layout.is_indispensable(self.node_id) || !self.shards.table().opening.is_empty() {
            return false;
        }
        let there = self.nodes_that_answer().await;
        let pairs = self.shards_without_this_node(&there).await;
        let table = self.shards.table();
        let is_up = |id: &&NodeId| layout.nodes().get(*id).is_some_and(|node| node.site.state == NodeState::Up);
        let runs = |shard: &ShardId| match *shard == META_GROUP {
            true => !self.meta_group.is_stopped(),
            false => table.running.get(shard).is_some_and(|running| !running.group.is_stopped()),
        };
        // One of two replicas moves to a third node first, if there is one: so there are never fewer. But one that the damage has
        // stopped cannot move, and the other one takes no writes until it goes on alone.
        let can_move = there.iter().filter(is_up).count() > 1 && waited < PAIR_MOVE_MAX && pairs.iter().all(runs);
        let mut groups = table.running.values().map(|shard| &shard.group).chain([&self.meta_group]);
        groups.all(|group| {
            let voters = group.members().voters;
            let has_majority = 2 * voters.keys().filter(|id| there.contains(*id)).count() > voters.len();
            has_majority || !can_move && pairs.contains(&group.shard())
        })
    }

    /// Starts the task that deletes data which were set aside, once their old node is a member of no group, no shard has lost all of its
    /// replicas, and all replicas of this node run and have caught up.
    pub(crate) fn spawn_set_aside_cleanup(self: &Arc<ControlPlane>) {
        let weak = Arc::downgrade(self);
        task::spawn(async move {
            while let Some(control) = weak.upgrade() {
                let mut left = set_aside_folders(&control.damage.folder);
                if left.is_empty() || !control.gate.is_open() {
                    return;
                }
                // A stale state may not even know the old node yet.
                let is_current = crate::meta::answers(&control.meta_group).await;
                let state = control.meta.state();
                left.retain(|(number, _)| !state.layout().may_hold_replicas(*number));
                let has_lost_shard = (state.collections().flat_map(|one| one.all_shards()))
                    .any(|shard| state.layout().replicas(shard).is_empty());
                // Failed and waking replicas do not count as lagging.
                let all_run = || {
                    let table = control.shards.table();
                    table.failed.is_empty() && table.waking.is_empty()
                };
                let may_delete = is_current && !left.is_empty() && !has_lost_shard && all_run();
                if may_delete && control.lagging_replicas(&mut BTreeSet::new()).await.is_empty() && all_run() {
                    let remove_all = move || left.iter().for_each(|(_, aside)| remove(aside));
                    let _ = task::spawn_blocking(remove_all).await;
                }
                drop(control);
                tokio::time::sleep(CLEANUP_INTERVAL).await;
            }
        });
    }
}
