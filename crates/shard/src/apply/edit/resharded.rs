//! Applies the commands by which points move between shards (`shard::resharding`).

use std::collections::BTreeSet;

use quiver_model::{PointId, PointVersion, ShardId};
use quiver_storage::StorageError;

use super::{Edit, Pending};
use crate::change::Upsert;
use crate::{CopyBatch, CopyCommand, Outcome};

impl Edit<'_> {
    pub(super) fn apply_resharding(&mut self, command: CopyCommand) -> Outcome {
        match command {
            CopyCommand::Fence(by) => self.resharding.fence(by),
            CopyCommand::Unfence(by) => self.resharding.unfence(by),
            CopyCommand::Attach { source, share, claim, round, token, after } => {
                let mut resharding = std::mem::take(&mut self.resharding);
                let outcome = resharding
                    .attach((source, share), claim, (round, token, after), || !self.has_any(|id| share.owns(id)));
                self.resharding = resharding;
                return outcome;
            }
            CopyCommand::Within(..) => unreachable!("it is decoded as a change of points"),
        }
        Outcome::default()
    }

    /// Stores points copied from another shard.
    pub(super) fn copy_batch(
        &mut self,
        source: ShardId,
        token: u64,
        copy_batch: CopyBatch,
        version: PointVersion,
    ) -> Result<Outcome, StorageError> {
        if copy_batch == CopyBatch::Seal {
            return Ok(self.resharding.seal(source, token));
        }
        let (share, was_empty) = match self.resharding.check_copier(source, token) {
            Ok(known) => known,
            Err(outcome) => return Ok(outcome),
        };
        let (points, gone) = match copy_batch {
            CopyBatch::Changes(points, gone) => (points, gone),
            CopyBatch::Span { after, upto, points } => {
                let brought: BTreeSet<PointId> = points.iter().map(|point| point.id.clone()).collect();
                let is_stale = |id: &PointId| {
                    after.as_ref().is_none_or(|after| id > after)
                        && upto.as_ref().is_none_or(|upto| id <= upto)
                        && share.owns(id)
                        && !brought.contains(id)
                };
                // Without an earlier copier there are none.
                let stale = if was_empty {
                    Vec::new()
                } else {
                    self.ids_of(after.as_ref(), upto.as_ref())?.into_iter().filter(is_stale).collect()
                };
                (points, stale)
            }
            CopyBatch::Seal => (Vec::new(), Vec::new()),
        };
        self.pending.extend(gone.into_iter().map(|id| (id, Pending::Deleted)));
        self.upsert(Upsert::from_stored(points), version)
    }

    /// The ids from `after` to `upto`, both included.
    fn ids_of(&self, after: Option<&PointId>, upto: Option<&PointId>) -> Result<BTreeSet<PointId>, StorageError> {
        let mut ids = BTreeSet::new();
        for head in self.state.store.view().iter_heads(after.cloned()) {
            let (id, _) = head?;
            if upto.is_some_and(|upto| id > *upto) {
                break;
            }
            ids.insert(id);
        }
        ids.extend(self.pending.keys().cloned());
        Ok(ids.into_iter().filter(|id| self.exists(id)).collect())
    }

    fn has_any(&self, is_meant: impl Fn(&PointId) -> bool) -> bool {
        let stored = self.state.ids.read().ids();
        stored.iter().any(|id| !self.pending.contains_key(id) && is_meant(id))
            || self.pending.iter().any(|(id, pending)| matches!(pending, Pending::Live(_)) && is_meant(id))
    }
}
