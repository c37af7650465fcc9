//! Walks on level 0 that look for the members of a filter: through all slots, or among the members.

use quiver_model::Slot;
use quiver_paging::slots::{Bitmap, slots_of_word};

use super::walk::{ROWS_AHEAD, Walk};
use crate::index::dense::plan::ALWAYS_PLAIN_SHARE;
use crate::index::search::{Cost, Scratch, Stopped};
use crate::index::vectors::Rows;

/// Members are rare where there are fewer than this share of what the whole has.
pub(in crate::index::dense) const RARE: f64 = 0.25;

/// A filter, and what a walk may spend on it.
#[derive(Clone, Copy)]
pub(in crate::index::dense) struct Members<'a> {
    pub(in crate::index::dense) filter: &'a Bitmap,
    /// Of all slots.
    pub(in crate::index::dense) share: f64,
    /// About how high the cost's number of distances may become.
    pub(in crate::index::dense) distance_max: u64,
}

/// How a walk ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::index::dense) enum Ended {
    /// Nothing nearer can be reached.
    Nearest,
    /// More distances than allowed were computed.
    OverLimit,
    /// Members are much rarer near the query than on the whole.
    TooSparse,
}

impl<R: Rows> Walk<'_, R> {
    /// As [`Walk::walk_level`], keeping members. Only the `near` nearest candidates are needed to find the way. Of the others it
    /// is enough to score the neighbors that are members, unless these turn out to be rarer here than on the whole.
    pub(in crate::index::dense) fn walk_filtered(
        &self,
        scratch: &mut Scratch,
        Members { filter, share, distance_max }: Members<'_>,
        mut near: usize,
        cost: &mut Cost,
    ) -> Result<Ended, Stopped> {
        /// Slots that are expanded between two looks at the share of members, and before it is meaningful.
        const SETTLED: u64 = 32;
        let is_member = filter.test();
        // Long codes are not to be scored in vain: the first look comes once a dozen members should have been seen.
        let is_early = near < usize::MAX && share < ALWAYS_PLAIN_SHARE;
        let first = if is_early { (share.recip() as u64).clamp(8, SETTLED) } else { SETTLED };
        let (mut settled, mut is_beyond_near) = (cost.visited + first, false);
        scratch.pool.reopen_to(near);
        while let (rank, Some(slot)) = (scratch.pool.next_rank(), scratch.pool.expand()) {
            self.stop.poll()?;
            // From then on the pool gets members only, and tells nothing of their share.
            if !is_beyond_near && (cost.visited > settled || rank >= near) {
                let to_expected = scratch.pool.eligible_share() / share;
                if to_expected < RARE {
                    return Ok(Ended::TooSparse);
                }
                if to_expected < 2.0 * RARE && rank >= near {
                    near = usize::MAX;
                    scratch.pool.reopen_to(near);
                }
                (settled, is_beyond_near) = (cost.visited + SETTLED, rank >= near);
            }
            if rank < near {
                self.hop(scratch, (slot, 0), |slot| is_member(slot) && self.index.live.contains(slot), cost);
            } else {
                self.hop_to_members(scratch, slot, is_member, cost);
            }
            if cost.distances > distance_max {
                return Ok(Ended::OverLimit);
            }
        }
        Ok(Ended::Nearest)
    }

    /// Scores the members among the neighbors of `slot` and of the next candidates: each of them has few.
    fn hop_to_members(&self, scratch: &mut Scratch, slot: Slot, is_member: impl Fn(Slot) -> bool, cost: &mut Cost) {
        const AT_ONCE: usize = 16;
        let Scratch { visited, pool, members, bridges, .. } = &mut *scratch;
        bridges.clear();
        bridges.extend(std::iter::once(slot).chain(std::iter::from_fn(|| pool.expand())).take(AT_ONCE));
        bridges.iter().for_each(|bridge| self.graph.prefetch(*bridge));
        cost.visited += bridges.len() as u64;
        members.clear();
        bridges.iter().for_each(|bridge| self.push_neighbors(*bridge, &is_member, members));
        let before = visited.len();
        visited.insert_all(members);
        self.offer_visited(scratch, (before, AT_ONCE), |slot| self.index.live.contains(slot), cost);
    }

    /// Offers every `step`-th member of `filter`, as a walk seldom leads from one cluster of members to another.
    pub(in crate::index::dense) fn seed(&self, scratch: &mut Scratch, filter: &Bitmap, step: usize, cost: &mut Cost) {
        let (index, Scratch { visited, fresh, .. }) = (self.index, &mut *scratch);
        fresh.clear();
        filter.sample(step, fresh);
        fresh.retain(|slot| {
            let is_linked = index.live.contains(*slot) && index.encoded.contains(*slot) && !index.tail.contains(*slot);
            is_linked && visited.insert(*slot)
        });
        self.score(scratch, cost);
        scratch.pool.offer_all(&scratch.fresh, &scratch.distances, |_| true);
    }

    /// Whether members are rare within two links of the next candidate. A walk among members cannot tell: it keeps no others.
    pub(in crate::index::dense) fn are_members_rare(
        &self,
        scratch: &Scratch,
        Members { filter, share, .. }: Members<'_>,
    ) -> bool {
        let near = || scratch.pool.upcoming(1).flat_map(|slot| self.graph.neighbors(slot, 0));
        near().for_each(|slot| self.graph.prefetch(slot));
        let (is_member, mut count, mut members) = (filter.test(), 0_u32, 0_u32);
        for slot in near().flat_map(|slot| self.graph.neighbors(slot, 0)) {
            (count, members) = (count + 1, members + u32::from(is_member(slot)));
        }
        f64::from(members) < f64::from(count) * share * RARE
    }

    /// As [`Walk::walk_level`], but only members are scored. Neighbors that are not members are bridges: their own neighbors are
    /// visited, too, until there are enough members (the blind two-hop step of NaviX, arXiv 2506.23397, and ACORN-1, arXiv
    /// 2403.04871).
    ///
    /// Candidates beyond the `ef` nearest are expanded without bridges. Where members lie in clusters, their neighbors
    /// are members anyway; elsewhere this costs little.
    pub(in crate::index::dense) fn walk_members(
        &self,
        scratch: &mut Scratch,
        Members { filter, share, distance_max }: Members<'_>,
        ef: usize,
        cost: &mut Cost,
    ) -> Result<Ended, Stopped> {
        let is_member = filter.test();
        let enough = self.graph.degree_max(0);
        // Rows to prefetch: each has this share of members.
        let bridges_ahead = (1.0 / share.max(0.01)).ceil() as usize + 1;
        while let (rank, Some(slot)) = (scratch.pool.next_rank(), scratch.pool.expand()) {
            self.stop.poll()?;
            cost.visited += 1;
            let Scratch { visited, members, bridges, .. } = &mut *scratch;
            let before = visited.len();
            let mut visit_members_of = |slot| {
                members.clear();
                self.push_neighbors(slot, is_member, members);
                visited.insert_all(members);
                visited.len() - before
            };
            let mut taken = visit_members_of(slot);
            bridges.clear();
            // The start of the walk is one more.
            if rank <= ef {
                self.push_neighbors(slot, |neighbor| !is_member(neighbor), bridges);
            }
            bridges.iter().take(bridges_ahead).for_each(|bridge| self.graph.prefetch(*bridge));
            for (i, bridge) in bridges.iter().enumerate() {
                if taken >= enough {
                    break;
                }
                if let Some(ahead) = bridges.get(i + bridges_ahead) {
                    self.graph.prefetch(*ahead);
                }
                taken = visit_members_of(*bridge);
            }
            self.offer_visited(scratch, (before, ROWS_AHEAD), |slot| self.index.live.contains(slot), cost);
            if cost.distances > distance_max {
                return Ok(Ended::OverLimit);
            }
        }
        Ok(Ended::Nearest)
    }

    /// Appends some neighbors of a slot on level 0 to `out`. Which ones cannot be predicted, so a mask of them is made first: without
    /// a branch, and without a store whose address depends on the neighbors before.
    #[inline]
    fn push_neighbors(&self, slot: Slot, is_taken: impl Fn(Slot) -> bool, out: &mut Vec<Slot>) {
        for part in self.graph.row(slot, 0).parts() {
            let (mut neighbors, mut taken, mut at) = ([Slot(0); u64::BITS as usize], 0, 0);
            part.each(|cell| {
                let neighbor = Slot(cell.saturating_sub(1));
                neighbors[at % neighbors.len()] = neighbor;
                taken |= u64::from((cell != 0) & is_taken(neighbor)) << at;
                at += 1;
            });
            out.extend(slots_of_word(0, taken).map(|at| neighbors[at.index()]));
        }
    }
}
