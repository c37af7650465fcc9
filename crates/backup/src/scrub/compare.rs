//! Compares the replicas of a shard, one range of ids after the other, by digests of their points.
//!
//! Replicas that have applied the same log have equal points. But they are not asked at the same time, and writes go on. So a
//! range that differs is asked for twice, and a point counts only if nothing can have changed it meanwhile.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::{join, join_all};
use quiver_cluster::NodeId;
use quiver_control::{PeerRequest, ask, encode};
use quiver_model::ids::named;
use quiver_model::{PointId, ShardId};
use quiver_raft::Peer;
use quiver_runtime::timing::REMOTE_READ_TIMEOUT;
use quiver_shard::PointDigest;
use quiver_storage::count_damage;

use super::Scrub;
use super::pace::time_for;
use crate::{Error, Scrubber};

/// Bytes of the points that each replica reads at once.
const RANGE_BYTES: u64 = 4 << 20;
/// Others may compute digests in another way.
const VERSION: &str = env!("CARGO_PKG_VERSION");

/// Digests of the points in a range.
type Digests = BTreeMap<PointId, PointDigest>;

/// Digests, and the first id after them.
type Range = (Digests, Option<PointId>);

/// What the replicas have in a range.
struct Answers {
    /// The log index that each of them had applied at least.
    at_least: u64,
    voter_count: usize,
    /// Of those that answered.
    digests: BTreeMap<NodeId, Digests>,
    /// The first id after the range.
    next: Option<PointId>,
}

impl Answers {
    fn are_complete(&self) -> bool {
        self.digests.len() >= self.voter_count
    }

    fn are_equal(&self) -> bool {
        let mut digests = self.digests.values();
        let first = digests.next();
        digests.all(|other| Some(other) == first)
    }
}

/// Points that are not the same in all replicas.
struct Difference {
    ids: Vec<PointId>,
    /// The nodes whose replicas contradict a majority. None: nobody can tell which ones are right.
    odd: BTreeSet<NodeId>,
}

/// Compares the answers to two requests from the same id on, the second of which was sent once the first was answered.
fn difference(before: &Answers, now: &Answers) -> Option<Difference> {
    let (mut differing, mut odd) = (Vec::new(), BTreeSet::new());
    let ids: BTreeSet<PointId> = now.digests.values().flat_map(BTreeMap::keys).cloned().collect();
    for id in ids {
        let mut holders: BTreeMap<Option<&PointDigest>, BTreeSet<NodeId>> = BTreeMap::new();
        let mut is_settled = true;
        for (node, digests) in &now.digests {
            let digest = digests.get(&id);
            // Not changed since, nor before by an entry that others may not have had.
            is_settled &= before.digests.get(node).is_some_and(|before| before.get(&id) == digest)
                && digest.is_none_or(|digest| digest.version <= before.at_least);
            holders.entry(digest).or_default().insert(*node);
        }
        if !is_settled || holders.len() < 2 {
            continue;
        }
        differing.push(id);
        if let Some(majority) = holders.values().find(|nodes| 2 * nodes.len() > now.voter_count) {
            odd.extend(now.digests.keys().filter(|node| !majority.contains(*node)));
        }
    }
    (!differing.is_empty()).then_some(Difference { ids: differing, odd })
}

impl Scrub {
    /// Compares the replicas of a shard, if this node is the one that does: the first in its placement.
    pub(super) async fn compare_replicas(&self, id: ShardId) -> Result<(), Error> {
        let control = &self.scrubber.control;
        let is_ours = || {
            let state = control.state();
            matches!(state.layout().replicas(id), [first, _, ..] if *first == control.node_id())
        };
        let (mut from, mut is_complete) = (None, true);
        while is_ours() {
            let answers = self.ask_replicas(id, from.clone()).await?;
            is_complete &= answers.are_complete();
            let mut next = answers.next.clone();
            if !answers.are_equal() {
                let again = self.ask_replicas(id, from).await?;
                is_complete &= again.are_complete();
                if let Some(difference) = difference(&answers, &again) {
                    self.report(id, difference).await;
                    return Ok(());
                }
                next = [next, again.next].into_iter().flatten().min();
            }
            let own = answers.digests.get(&control.node_id()).into_iter().flat_map(BTreeMap::values);
            let bytes = own.map(|digest| digest.bytes).sum();
            tokio::time::sleep(time_for(bytes, self.settings.bytes_per_s)).await;
            from = next;
            if from.is_none() {
                break;
            }
        }
        if !is_complete {
            let (collection, shard) = self.names_of(id);
            tracing::info!(collection, shard, "a replica of a shard sent no digests, and was not compared");
        }
        Ok(())
    }

    /// Asks all replicas for digests of the ids from `from` on. The range ends where the first of them has read enough.
    async fn ask_replicas(&self, id: ShardId, from: Option<PointId>) -> Result<Answers, Error> {
        let (scrubber, own) = (&self.scrubber, self.scrubber.control.node_id());
        let group = scrubber.engine.replica(id, 0).await?.group.clone();
        let at_least = group.barrier_index().await?.unwrap_or_default();
        let request = &PeerRequest::Digests { shard: id, at_least, from: from.clone(), version: VERSION.to_owned() };
        let (voters, clients) = (group.members().voters, scrubber.control.clients());
        let others: Vec<NodeId> = voters.keys().copied().filter(|node| *node != own).collect();
        let asked = others.into_iter().map(|node| async move {
            let range: Range = ask(clients?, node, request, REMOTE_READ_TIMEOUT).await.ok()?;
            Some((node, range))
        });
        let (here, there) = join(scrubber.read_digests(id, at_least, from), join_all(asked)).await;
        let ranges: Vec<(NodeId, Range)> = there.into_iter().flatten().chain([(own, here?)]).collect();
        let next = ranges.iter().filter_map(|(_, (_, next))| next.clone()).min();
        let in_range = |(node, (mut digests, _)): (NodeId, Range)| {
            digests.retain(|id, _| next.as_ref().is_none_or(|next| id < next));
            (node, digests)
        };
        let digests = ranges.into_iter().map(in_range).collect();
        Ok(Answers { at_least, voter_count: voters.len(), digests, next })
    }

    async fn report(&self, id: ShardId, Difference { ids, odd }: Difference) {
        let ((collection, shard), points) = (self.names_of(id), named(&ids));
        if odd.is_empty() {
            tracing::error!(collection, shard, points, "replicas differ, and no majority agrees: nothing is changed");
            count_damage(ids.len());
            return;
        }
        tracing::error!(collection, shard, points, nodes = ?odd, "replicas differ from a majority and are replaced");
        let what = format!("points of shard {shard} of {collection:?} differ from the majority of replicas: {points}");
        for node in odd {
            if node == self.scrubber.control.node_id() {
                self.scrubber.note_difference(what.clone());
            } else if let Some(clients) = self.scrubber.control.clients() {
                let request = encode(&PeerRequest::Differs { what: what.clone() });
                let told = clients.call(&Peer { id: node, address: String::new() }, request, REMOTE_READ_TIMEOUT).await;
                if let Err(error) = told {
                    tracing::warn!(%error, node, "cannot notify a node that its replica differs; the next pass retries");
                }
            }
        }
    }
}

impl Scrubber {
    /// The answer to [`PeerRequest::Digests`].
    pub async fn digests(
        &self,
        id: ShardId,
        at_least: u64,
        from: Option<PointId>,
        version: &str,
    ) -> Result<Range, String> {
        if version != VERSION {
            return Err(format!("this node has version {VERSION}"));
        }
        self.read_digests(id, at_least, from).await.map_err(|error| error.to_string())
    }

    /// Digests of this node's replica, once it has applied the log up to `at_least`.
    async fn read_digests(&self, id: ShardId, at_least: u64, from: Option<PointId>) -> Result<Range, Error> {
        let shard = self.engine.replica(id, at_least).await?.shard();
        self.run_blocking(move || shard.digests(from, RANGE_BYTES)).await
    }

    /// Called if a majority of replicas contradicts one of this node's, which counts as damage.
    pub fn note_difference(&self, what: String) {
        let damage = self.control.storage().report_corruption(what);
        tracing::error!(%damage, "a replica of this node differs from the others");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Answers of nodes 1, 2, ..., each of which has these versions and contents of the points 1, 2, ...
    fn answers(at_least: u64, nodes: &[&[(u64, u32)]]) -> Answers {
        let digest = |(version, crc): &(u64, u32)| PointDigest { version: *version, bytes: 8, crc: *crc };
        let ids = || (1..).map(PointId::Num);
        let of_node = |points: &&[(u64, u32)]| -> Digests { ids().zip(points.iter().map(digest)).collect() };
        let digests = (1..).zip(nodes.iter().map(of_node)).collect();
        Answers { at_least, voter_count: 3, digests, next: None }
    }

    fn odd(nodes: &[&[(u64, u32)]]) -> Option<Vec<NodeId>> {
        let answers = answers(10, nodes);
        assert_eq!(answers.are_equal(), nodes.iter().all(|node| *node == nodes[0]));
        difference(&answers, &answers).map(|found| found.odd.into_iter().collect())
    }

    #[test]
    fn a_majority_of_all_replicas_decides() {
        let (right, wrong, other) = (&[(3, 7), (4, 8)][..], &[(3, 7), (4, 9)][..], &[(3, 7), (4, 10)][..]);
        assert_eq!(odd(&[right, right, right]), None);
        assert_eq!(odd(&[right, wrong, right]), Some(vec![2]));
        assert_eq!(odd(&[&right[..1], right, right]), Some(vec![1]), "a point is missing");
        assert_eq!(odd(&[right, &right[..1], &right[..1]]), Some(vec![1]), "a point was deleted");
        assert_eq!(odd(&[&[(2, 7), (4, 8)], right, right]), Some(vec![1]), "a change is missing");
        assert_eq!(odd(&[right, wrong, other]), Some(vec![]));
        assert_eq!(odd(&[right, wrong]), Some(vec![]), "the third one does not answer");
        assert_eq!(odd(&[right, right]), None);
    }

    #[test]
    fn points_that_may_have_changed_meanwhile_do_not_count() {
        let (old, new) = (&[(3, 7)][..], &[(11, 8)][..]);
        let compare = |before: [&[(u64, u32)]; 3], now: [&[(u64, u32)]; 3]| {
            difference(&answers(10, &before), &answers(12, &now)).map(|found| found.ids)
        };
        assert_eq!(compare([old, new, new], [new; 3]), None);
        assert_eq!(compare([old, new, new], [old, new, new]), None, "entry 11 came after the first request");
        assert_eq!(compare([old, &[], &[]], [&[]; 3]), None, "deleted meanwhile");
        assert_eq!(compare([old, old, &[]], [old, old, &[]]), Some(vec![PointId::Num(1)]));
    }
}
