//! Resharding as a shard sees it: its points are copied to other shards, or those of others to it.
//!
//! While the points of a shard are copied, it tracks which of them change, so that they can be copied again. An entry
//! of its log *fences* it: later entries that would change points are refused, until another entry unfences it.
//!
//! A shard that receives points knows for each source which range of ids it provides, and the token of its current
//! copier. Entries with other tokens have no effect, however late they arrive: they are from copiers that were given up
//! or whose result was unknown. A source is *sealed* once it has been copied completely.

use std::collections::BTreeMap;

use crate::StoredPoint;
use quiver_model::ids::SlotRange;
use quiver_model::{PointId, PointOp, ShardId};
use serde::{Deserialize, Serialize};

use crate::state_entry::StateEntry;
use crate::{Outcome, TextIndexes};

/// Identifies a fence: by resharding, and by round within it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Fence {
    /// Later ones have higher numbers.
    pub resharding: u64,
    /// Later rounds have higher numbers.
    pub round: u32,
}

/// Why a command had no effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Refused {
    /// The shard is fenced.
    Fenced,
    /// The copier's token is not the current one, or the source is sealed.
    Superseded,
    /// The precondition does not hold.
    Precondition,
}

/// A log entry for resharding.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum CopyCommand {
    /// Refuses later changes of points.
    Fence(Fence),
    /// Removes the fence if it is of this resharding, and of this round or an earlier one.
    Unfence(Fence),
    /// Registers a copier for `source`. With `after`, only if that is the current token; points that were copied before
    /// stay. Without it, only for a later claim than all before; everything is copied again, and delayed entries of
    /// earlier claims have no effect.
    Attach {
        /// The shard whose points are copied.
        source: ShardId,
        /// The range of ids of the source.
        share: SlotRange,
        /// The claim of the copier. Later ones have higher numbers.
        claim: u64,
        /// The round of the resharding. A source that was sealed in an earlier one is no longer sealed.
        round: u32,
        /// Identifies the copier.
        token: u64,
        /// The token of the previous copier.
        after: Option<u64>,
    },
    /// A change of points that only applies to those in all these ranges.
    Within(Vec<SlotRange>, TextIndexes, PointOp),
}

/// Points copied from another shard.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum CopyBatch {
    /// All points of the source with ids above `after` and not above `upto`. Others in this span are deleted.
    Span {
        /// `None`: from the first.
        after: Option<PointId>,
        /// `None`: to the last.
        upto: Option<PointId>,
        /// In the order of their ids.
        points: Vec<StoredPoint>,
    },
    /// Points to store, and ids to delete.
    Changes(Vec<StoredPoint>, Vec<PointId>),
    /// The source has been copied completely.
    Seal,
}

/// A shard whose points are copied to this one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Source {
    share: SlotRange,
    claim: u64,
    round: u32,
    token: u64,
    /// Whether this shard had no point of the source when the current copier started.
    was_empty: bool,
    is_sealed: bool,
}

/// The state of resharding as of the last applied command.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ReshardingState {
    pub(crate) fenced: Option<Fence>,
    sources: BTreeMap<ShardId, Source>,
}

impl StateEntry for ReshardingState {
    const NAME: &'static [u8] = b"transit";
    const FORMAT: u8 = 1;
    const WHAT: &'static str = "resharding state";
}

impl ReshardingState {
    pub(crate) fn fence(&mut self, by: Fence) {
        self.fenced = self.fenced.max(Some(by));
    }

    pub(crate) fn unfence(&mut self, by: Fence) {
        self.fenced.take_if(|fenced| fenced.resharding == by.resharding && fenced.round <= by.round);
    }

    /// `is_empty`: whether this shard has no point of the source.
    pub(crate) fn attach(
        &mut self,
        (source, share): (ShardId, SlotRange),
        claim: u64,
        (round, token, after): (u32, u64, Option<u64>),
        is_empty: impl FnOnce() -> bool,
    ) -> Outcome {
        let known = self.sources.get_mut(&source);
        match (known, after) {
            (Some(known), _) if claim < known.claim || (claim == known.claim && round < known.round) => {
                return refused(Refused::Superseded);
            }
            // Repeated, or with a new token.
            (Some(known), _) if claim == known.claim && (known.token == token || after == Some(known.token)) => {
                known.is_sealed &= known.round == round;
                (known.round, known.token) = (round, token);
            }
            (Some(known), None) if claim == known.claim => return refused(Refused::Superseded),
            (_, Some(_)) => return refused(Refused::Superseded),
            (_, None) => {
                let was_empty = is_empty();
                self.sources.insert(source, Source { share, claim, round, token, was_empty, is_sealed: false });
            }
        }
        Outcome::default()
    }

    /// The source's range of ids, and whether this shard had none of them when the copier started. Fails if `token` is
    /// not the current one.
    pub(crate) fn check_copier(&self, source: ShardId, token: u64) -> Result<(SlotRange, bool), Outcome> {
        match self.sources.get(&source) {
            Some(known) if known.token == token && !known.is_sealed => Ok((known.share, known.was_empty)),
            _ => Err(refused(Refused::Superseded)),
        }
    }

    pub(crate) fn seal(&mut self, source: ShardId, token: u64) -> Outcome {
        match self.sources.get_mut(&source).filter(|known| known.token == token) {
            Some(known) => known.is_sealed = true,
            None => return refused(Refused::Superseded),
        }
        Outcome::default()
    }
}

pub(crate) fn refused(why: Refused) -> Outcome {
    Outcome { refused: Some(why), ..Outcome::default() }
}
