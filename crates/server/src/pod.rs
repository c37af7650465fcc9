//! What the Helm chart tells a server about its pod, and advice for its operator.

use std::time::Duration;

use quiver_service::Pod;
use tokio::sync::watch;

use super::config::Cluster;

/// A node that cannot join its cluster for this long logs the advice.
const ADVICE_AFTER: Duration = Duration::from_secs(20);

/// Returns the pod of this process, if the chart has started it.
pub(super) fn from_environment() -> Option<Pod> {
    let ip = std::env::var("QUIVER_POD_IP").ok()?.parse().ok()?;
    Some(Pod { ip, machine: std::env::var("QUIVER_POD_MACHINE").ok()? })
}

/// How to repair an installation whose pods never started. A StatefulSet replaces the last pod, and waits until that is ready before it
/// replaces the next one. The last pod waits for the others, however, to create the cluster.
#[derive(Clone)]
pub(super) struct JoinAdvice(String);

impl JoinAdvice {
    pub(super) fn new(cluster: &Cluster) -> Option<JoinAdvice> {
        let own = cluster.own_address();
        let others: Vec<String> =
            cluster.bootstrap_addresses().into_iter().filter(|one| Some(one) != own.as_ref()).collect();
        let pods = others.iter().filter_map(|address| match address.split('.').collect::<Vec<_>>()[..] {
            [pod, _service, namespace, rest] if rest.starts_with("svc:") => Some((pod, namespace)),
            _ => None,
        });
        let (pods, namespaces): (Vec<&str>, Vec<&str>) = pods.unzip();
        let command = format!("kubectl --namespace {} delete pod {}", namespaces.first()?, pods.join(" "));
        Some(JoinAdvice(format!(
            "if the other pods have never started and an upgrade has corrected the cause, replace them: {command}"
        )))
    }

    /// Returns the advice if it fits what the node waits for.
    pub(super) fn given(&self, waits_for: &str) -> Option<&str> {
        waits_for.starts_with("cannot join the cluster").then_some(&self.0)
    }

    /// Logs the advice if the node is still waiting after a while.
    pub(super) async fn log_later(self, waits_for: watch::Receiver<String>) {
        tokio::time::sleep(ADVICE_AFTER).await;
        if let Some(advice) = self.given(&waits_for.borrow()) {
            tracing::warn!("this node cannot join its cluster; {advice}");
        }
    }
}
