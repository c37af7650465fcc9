//! Resharding: changing the number of shards of a collection, or of one of its shard keys.
//!
//! The new shards, the children, exist beside the old ones, the parents, until they have all data. There are two
//! phases. First, every parent is copied to the children while writes continue, followed by its latest changes. Once
//! all parents are *ready*, each is fenced by an entry in its own log, and the remaining changes are copied: it is
//! *passed on*. The log entry that reports the last parent also replaces the parents by the children.
//!
//! The node that copies a parent claims it first. If that node fails, its list of pending changes is lost. The next
//! node to claim the parent copies it again, and everything from earlier claims is ignored. If parents may have been
//! fenced by then, the next *round* begins: parents fenced for an earlier round are unfenced, and fenced again later.
//! The same happens if fencing takes too long because another parent cannot keep up.
//!
//! A *copy* of a collection is made in the same way. Its children have other settings, and may become another collection beside the
//! parents.

use std::collections::{BTreeMap, BTreeSet};

use quiver_model::ShardId;
use quiver_model::collection::ShardKey;
use serde::{Deserialize, Serialize};

use crate::collection::Collection;
use crate::command::ChangeError;

/// A resharding in progress.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Resharding {
    /// Log index of its start, which is unique.
    pub id: u64,
    /// The shard key that is resharded; `None`: all shards of a collection without keys.
    pub key: Option<ShardKey>,
    /// In the order of their ranges of hash slots.
    pub parents: Vec<ShardId>,
    /// In the order of their ranges of hash slots.
    pub children: Vec<ShardId>,
    /// Starts at 0.
    pub round: u32,
    /// The number of claims so far.
    pub claim_count: u64,
    /// The latest claim of each parent, numbered from 1. Earlier ones are void.
    pub claims: BTreeMap<ShardId, u64>,
    /// Parents that have been copied, except for their latest changes.
    pub ready: BTreeSet<ShardId>,
    /// Parents that are fenced and completely copied, in this round.
    pub handed_off: BTreeSet<ShardId>,
    /// Of a copy: what the children are going to be. Since data format 2.
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "crate::format1::none_in_postcard")]
    pub copy: Option<CopyTarget>,
}

/// What a copy makes.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct CopyTarget {
    /// Its shards are the children. Unless it is made in place, its name is reserved.
    pub collection: Box<Collection>,
    /// Whether the source gets its settings and shards, instead of staying beside it.
    pub is_in_place: bool,
}

/// A change of a resharding.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs, reason = "the fields name themselves")]
pub enum ReshardingCommand {
    /// `collection` may be an alias. `shard_count` is at least 1.
    Start { collection: String, key: Option<ShardKey>, shard_count: u32 },
    /// Claims `parent`, to copy it from the start. Earlier claims become void.
    Claim { id: u64, parent: ShardId },
    /// `parent` has been copied under this claim, except for its latest changes.
    Ready { id: u64, round: u32, parent: ShardId, claim: u64 },
    /// `parent` is fenced, and the children have all its data.
    HandedOff { id: u64, round: u32, parent: ShardId, claim: u64 },
    /// Fencing takes too long: unfences all parents, and fences them again once all are ready.
    Postpone { id: u64, round: u32 },
    /// Keeps the parents and removes the children.
    Abort { id: u64 },
}

impl Resharding {
    /// One that has just begun.
    pub(crate) fn new(id: u64, key: Option<ShardKey>, parents: Vec<ShardId>, children: Vec<ShardId>) -> Resharding {
        let (claims, ready, handed_off) = Default::default();
        Resharding { id, key, parents, children, round: 0, claim_count: 0, claims, ready, handed_off, copy: None }
    }

    /// Whether all parents are ready, and so are being fenced.
    pub fn is_fencing(&self) -> bool {
        self.ready.len() == self.parents.len()
    }

    /// Whether the children have all data.
    pub(crate) fn is_over(&self) -> bool {
        self.handed_off.len() == self.parents.len()
    }

    /// Applies every command but `Start` and `Abort`. Returns the number of a new claim.
    pub(crate) fn change(&mut self, command: &ReshardingCommand) -> Result<Option<u64>, ChangeError> {
        use ReshardingCommand as Command;
        let changed = Err(ChangeError::ReshardingChanged { id: self.id });
        let is_claimed = |parent: &ShardId, claim: u64| self.claims.get(parent) == Some(&claim);
        match command {
            Command::Claim { parent, .. } if self.parents.contains(parent) => {
                self.claim_count += 1;
                self.claims.insert(*parent, self.claim_count);
                if self.ready.remove(parent) {
                    self.begin_round();
                }
                return Ok(Some(self.claim_count));
            }
            Command::Ready { round, parent, claim, .. } if *round == self.round && is_claimed(parent, *claim) => {
                self.ready.insert(*parent);
            }
            Command::HandedOff { round, parent, claim, .. }
                if *round == self.round && is_claimed(parent, *claim) && self.is_fencing() =>
            {
                self.handed_off.insert(*parent);
            }
            Command::Postpone { round, .. } if *round == self.round => {
                self.ready.clear();
                self.begin_round();
            }
            _ => return changed,
        }
        Ok(None)
    }

    fn begin_round(&mut self) {
        self.round += 1;
        self.handed_off.clear();
    }
}
