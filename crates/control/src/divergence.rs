//! Stops a node that has committed entries which its cluster does not have, because other volumes have gone back in time.
//!
//! The node may have the only copy of acknowledged writes, so it keeps its data until an operator decides. It stops as a whole, because the
//! same shard ID can mean different collections in two histories. A file records the finding for later starts.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use quiver_raft::Node;
use quiver_runtime::task;

use crate::{ClusterSettings, ControlPlane, OpenError};

pub(crate) const MARKER: &str = "diverged";
pub(crate) const REASON: &str = "this node has diverged from its cluster: it has writes that the other nodes lost when their volumes went \
    back in time. To read its data, start it without --cluster and with --timeline NAME. To discard its data and rejoin, create a file \
    named `damaged` in its storage path and restart it";
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Never returns on a node of a cluster that has diverged. An exit would only make its supervisor start it again.
pub(crate) async fn check_marker(folder: &Path, cluster: Option<&ClusterSettings>) -> Result<(), OpenError> {
    if !folder.join(MARKER).exists() {
        return Ok(());
    }
    let Some(cluster) = cluster else { return Err(OpenError::NotAdmitted { why: REASON.to_owned() }) };
    tracing::error!("{REASON}");
    cluster.waits_for.send_replace(REASON.to_owned());
    std::future::pending().await
}

/// Returns once a replica of this node has diverged.
pub(crate) async fn found_on(node: &Node) {
    while node.diverged_shard().is_none() {
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

pub(crate) fn remove_marker(folder: &Path) -> io::Result<()> {
    match fs::remove_file(folder.join(MARKER)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

impl ControlPlane {
    pub(crate) fn has_diverged(&self) -> bool {
        self.node.diverged_shard().is_some()
    }

    /// Starts the task that stops all groups once one of them has diverged.
    pub(crate) fn spawn_divergence_check(self: &Arc<ControlPlane>) {
        let weak = Arc::downgrade(self);
        task::spawn(async move {
            while let Some(control) = weak.upgrade().filter(|control| control.gate.is_open()) {
                if let Some(shard) = control.node.diverged_shard() {
                    control.gate.reject(REASON);
                    tracing::error!(%shard, "{REASON}");
                    // If the file is lost, the next start finds the divergence again.
                    let _ = fs::write(control.damage.folder.join(MARKER), format!("shard {shard}: {REASON}\n"));
                    control.membership.stop_taking_part();
                    if let Err(error) = control.topology.shutdown().await {
                        tracing::error!(%error, "cannot flush the data of this node");
                    }
                }
                drop(control);
                tokio::time::sleep(CHECK_INTERVAL).await;
            }
        });
    }
}
