//! The read barrier of client requests. It costs nothing under a lease, and otherwise all waiting reads share one request.

use metrics::counter;
use quiver_runtime::timing::{LEASE_RETRY, SHARED_BARRIER_MAX};
use tokio::sync::{mpsc, oneshot};

use super::state::LocalRead;
use super::{Grant, Request};
use crate::client::{self, GroupHandle};
use crate::group::Group;
use crate::runtime::{self, lease_clock};
use crate::transport::MessageKind;
use crate::{ProposeError, wire};

/// How many reads can wait for a shared request. Further ones send their own.
pub(crate) const WAITING_READS_MAX: usize = 8_192;

/// A read that waits for its read index.
pub(crate) type WaitingRead = oneshot::Sender<u64>;

impl Group {
    /// Like [`Group::barrier_index`], but much cheaper for frequent reads. It may use a read lease, so a success does not show that a
    /// quorum is reachable at this moment.
    pub async fn leased_barrier_index(&self) -> Result<Option<u64>, ProposeError> {
        if self.is_alone() {
            return self.barrier_index().await;
        }
        let read = self.leases().check_read(self.applied_index());
        match read {
            LocalRead::Denied => counter!("quiver_lease_reads_total", "outcome" => "miss").increment(1),
            _ => counter!("quiver_lease_reads_total", "outcome" => "hit").increment(1),
        }
        match read {
            LocalRead::Allowed => Ok(None),
            LocalRead::AllowedAndRenew => {
                drop(self.enqueue_read());
                Ok(None)
            }
            LocalRead::Denied => match runtime::timeout(SHARED_BARRIER_MAX, self.enqueue_read()).await {
                Ok(Ok(index)) => Ok(Some(index)),
                // This waits for a leader, and explains why there is none.
                _ => self.barrier_index().await,
            },
        }
    }

    fn enqueue_read(&self) -> oneshot::Receiver<u64> {
        let (read, index) = oneshot::channel();
        // If the queue is full or the group has stopped, the receiver gets an error.
        let _ = self.waiting_reads.try_send(read);
        index
    }

    /// Makes one attempt to get the read index, and a lease with it.
    async fn request_read_index(&self) -> Option<u64> {
        let leader = self.leader().await.ok()??;
        if leader.id == self.node_id {
            return self.leased_read_index(self.leader_term().await.ok()?).await.ok();
        }
        if self.uses_leases() && self.progress.has_matched() && self.leases().may_request() {
            let body = wire::encode(&Request::Lease { holder: self.node_id, applied: self.applied_index() }).ok()?;
            let began = lease_clock();
            match client::ask::<(u64, Option<Grant>)>(self, &leader, MessageKind::Lease, body, SHARED_BARRIER_MAX).await
            {
                Ok((index, grant)) => {
                    if let Some(grant) = grant {
                        self.leases().hold(began, grant);
                    }
                    return Some(index);
                }
                // The leader may run an earlier version.
                Err(_) => self.leases().back_off(LEASE_RETRY),
            }
        }
        client::ask_read_index(self, &leader).await.ok()
    }
}

/// Sends one request at a time for all reads that were waiting when it began. Runs until it is aborted.
pub(crate) async fn serve_waiting_reads(group: &Group, mut queue: mpsc::Receiver<WaitingRead>) {
    loop {
        let mut reads = Vec::new();
        if queue.recv_many(&mut reads, WAITING_READS_MAX).await == 0 {
            return;
        }
        // The future is boxed, so that a group that nobody reads needs no memory for it.
        if let Ok(Some(index)) = runtime::timeout(SHARED_BARRIER_MAX, Box::pin(group.request_read_index())).await {
            // A read may have been cancelled.
            reads.into_iter().for_each(|read| _ = read.send(index));
        }
    }
}
