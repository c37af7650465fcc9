//! Linking slots into the graph (algorithm 1 of arXiv 1603.09320), by any number of threads at once.
//!
//! The neighbors of all levels are chosen first, then the rows are written from level 0 upwards. So a search that
//! reaches the slot on some level finds complete rows below.

use quiver_model::Slot;
use quiver_paging::slots::{Pin, slots_of_word};

use super::second_walk::FirstWalk;
use super::select::NEAREST_LINKS;
use super::walk::{Measure, Walk};
use crate::index::dense::vector_index::VectorIndex;
use crate::index::dense::work::let_others_act;
use crate::index::graph::Graph;
use crate::index::quantization::{CodesMislead, Errors};
use crate::index::search::{Candidate, Cost, Ring, Scratch, Stop};
use crate::index::vectors::{Rows, Spread};

/// Candidates that are compared exactly to check the estimated distances of all.
const CHECKED: usize = 8;

impl<R: Rows> VectorIndex<R> {
    /// Encodes and links `slot`, which was never linked in this generation.
    pub(in crate::index::dense) fn link_first(&self, graph: &Graph, pin: &Pin<'_>, scratch: &mut Scratch, slot: Slot) {
        match self.encode(pin, slot, &mut scratch.code) {
            Ok(()) => self.link_among(graph, pin, scratch, slot, None),
            Err(_) => self.abandon_link(slot),
        }
    }

    /// Up to 1,024 live slots, evenly spread.
    pub(in crate::index::dense) fn sample(&self) -> Vec<Slot> {
        const SAMPLE_MAX: usize = 1_024;
        let live = self.live.words(self.slots.bound()).flat_map(|(i, word)| slots_of_word(i, word));
        live.step_by(self.live.count().div_ceil(SAMPLE_MAX).max(1)).collect()
    }

    /// Whether a slot that was not found through a link may become a neighbor.
    pub(in crate::index::dense) fn has_links(&self, graph: &Graph, slot: Slot) -> bool {
        self.live.contains(slot)
            && self.encoded.contains(slot)
            && (!self.tail.contains(slot) || graph.neighbors(slot, 0).next().is_some())
    }

    /// Links `slot`, which is encoded. If there are `candidates`, neighbors on level 0 are chosen among them, without a walk.
    /// They are encoded, and linked or being linked.
    pub(in crate::index::dense) fn link_among(
        &self,
        graph: &Graph,
        pin: &Pin<'_>,
        scratch: &mut Scratch,
        slot: Slot,
        candidates: Option<&[Slot]>,
    ) {
        self.write_links(graph, pin, scratch, (slot, 0), candidates);
        let may_be_hub = self.may_be_hub(graph, pin, scratch, slot);
        self.suspect_hidden(graph, pin, scratch, slot, may_be_hub);
        let places = self.places_in_cycle(graph, pin, scratch, slot);
        if may_be_hub {
            self.link_to_hub(graph, pin, scratch, slot);
        }
        let_others_act();
        self.finish_link_after(slot, &places);
        // Its neighbors were removed meanwhile, or the first slots of a graph were linked at the same time.
        if places.is_empty() && graph.next(slot) != slot {
            self.work.lock().to_relink.push_back(slot);
        }
    }

    /// Chooses and writes the rows of a slot that has none, from the level `lowest` upwards, and the links back to it.
    pub(super) fn write_links(
        &self,
        graph: &Graph,
        pin: &Pin<'_>,
        scratch: &mut Scratch,
        (slot, lowest): (Slot, usize),
        candidates: Option<&[Slot]>,
    ) {
        let level_count = self.choose_neighbors(graph, pin, scratch, slot, candidates);
        if Stop::of_thread().is_raised() {
            return;
        }
        let_others_act();
        let chosen = std::mem::take(&mut scratch.chosen);
        for (level, neighbors) in chosen.iter().enumerate().take(level_count).skip(lowest) {
            neighbors.iter().for_each(|neighbor| graph.prefetch(*neighbor));
            graph.edit(slot, level, &self.live).replace(neighbors);
            for neighbor in neighbors {
                self.link_back(graph, pin, scratch, (*neighbor, level), slot);
            }
        }
        scratch.chosen = chosen;
    }

    /// Links a slot that has too few good links once more: adds those that are chosen now, in both directions. After that was done with
    /// all slots, the graph is about as good as a new one. Meanwhile it can be searched as before.
    pub(in crate::index::dense) fn relink(&self, graph: &Graph, pin: &Pin<'_>, scratch: &mut Scratch, slot: Slot) {
        if !self.encoded.contains(slot) {
            return;
        }
        let level_count = self.choose_neighbors(graph, pin, scratch, slot, None);
        let_others_act();
        let chosen = std::mem::take(&mut scratch.chosen);
        for (level, neighbors) in chosen.iter().enumerate().take(level_count) {
            for (rank, neighbor) in neighbors.iter().enumerate() {
                self.link_back(graph, pin, scratch, (slot, level), *neighbor);
                if rank < NEAREST_LINKS {
                    graph.edit(slot, level, &self.live).move_to(*neighbor, rank);
                }
                self.link_back(graph, pin, scratch, (*neighbor, level), slot);
            }
        }
        scratch.chosen = chosen;
        if !Stop::of_thread().is_raised() {
            self.tail.clear(slot);
        }
    }

    /// Chooses the neighbors of `slot` on its levels, into `scratch.chosen`, and returns the number of levels. Candidates
    /// for level 0 may have been `found` already.
    fn choose_neighbors(
        &self,
        graph: &Graph,
        pin: &Pin<'_>,
        scratch: &mut Scratch,
        slot: Slot,
        mut found: Option<&[Slot]>,
    ) -> usize {
        // The second attempt compares exact vectors, so it fails only if an eviction has removed the mark meanwhile.
        loop {
            match self.choose_by_codes(graph, pin, scratch, slot, found.take()) {
                Ok(level_count) => return level_count,
                Err(CodesMislead) => self.rows.mark_too_coarse(slot),
            }
        }
    }

    /// As [`VectorIndex::choose_neighbors`], unless estimated distances are mostly error.
    fn choose_by_codes(
        &self,
        graph: &Graph,
        pin: &Pin<'_>,
        scratch: &mut Scratch,
        slot: Slot,
        found: Option<&[Slot]>,
    ) -> Result<usize, CodesMislead> {
        let stop = Stop::of_thread();
        let mut buffer = std::mem::take(&mut scratch.code);
        let fine = self.rows.slot_query(pin, slot);
        let needs_walk = found.is_none() || graph.level(slot) > 0;
        let coarse = if needs_walk { self.rows.coarse_slot_query(pin, slot, &mut buffer) } else { None };
        let walk =
            Walk { index: self, graph, pin, query: coarse.unwrap_or(fine), measure: Measure::Links(slot), stop: &stop };
        let mut chosen = self.walk_to_neighbors(&walk, scratch, slot, (coarse.map(|_| fine), found));
        // Where single bits mislead, link codes are usually precise enough.
        if chosen.is_err() && self.has_link_code(slot) {
            chosen = self.walk_to_neighbors(&Walk { query: fine, ..walk }, scratch, slot, (None, None));
        }
        scratch.code = buffer;
        chosen
    }

    /// As [`VectorIndex::choose_by_codes`]. If the walk's query is too coarse to choose by, candidates are rescored with
    /// a `fine` one.
    fn walk_to_neighbors<'a>(
        &self,
        walk: &Walk<'a, R>,
        scratch: &mut Scratch,
        slot: Slot,
        (fine, found): (Option<R::Query<'a>>, Option<&[Slot]>),
    ) -> Result<usize, CodesMislead> {
        let mut cost = Cost::default();
        let Some(entry) = walk.graph.entry() else { return Ok(0) };
        let (top, mut nearest_above) = (entry.level.min(walk.graph.level(slot)), None);
        scratch.chosen.resize_with(scratch.chosen.len().max(top + 1), Vec::new);
        for level in (0..=top).rev() {
            scratch.visited.clear();
            scratch.visited.insert(slot);
            if let Some(found) = found.filter(|_| level == 0) {
                self.gather(walk, scratch, found);
            } else {
                let Some(start) = nearest_above.or_else(|| walk.descend(scratch, top, &mut cost)) else { return Ok(0) };
                // Upper levels only lead searches to the right region. In bulk linking, full walks on them would take a tenth of the time.
                let ef = self.params.ef_construction;
                scratch.pool.start(if found.is_some() { (ef / 3).max(2 * self.params.m).min(ef) } else { ef });
                // A slot that is linked again may be the start itself: it is expanded, but is no neighbor of itself.
                scratch.visited.insert(start.slot());
                let is_candidate = |other: Slot| other != slot && self.live.contains(other);
                scratch.pool.offer(Candidate::new(start.distance(), start.slot(), is_candidate(start.slot())));
                if walk.walk_level(scratch, level, is_candidate, &mut cost).is_err() {
                    return Ok(0);
                }
                nearest_above = Some(scratch.pool.sorted().first().copied().unwrap_or(start));
            }
            if level == 0 {
                self.look_further(walk, scratch, slot);
            }
            let mut chosen = std::mem::take(&mut scratch.chosen[level]);
            chosen.clear();
            self.check_and_refine(walk, scratch, slot, fine)?;
            let candidates: Vec<Candidate> =
                scratch.pool.sorted().iter().filter(|candidate| candidate.is_eligible()).copied().collect();
            // On level 0 the paper takes m of the 2 m a row holds. Taking all that are diverse costs a sixth more
            // distances per search and halves what is missed (GloVe 50: recall 0.980 to 0.988 at the same ef).
            self.select(walk.pin, slot, &candidates, walk.graph.chosen_max(level), &mut chosen);
            self.add_copies(walk, scratch, (slot, level), &candidates, &mut chosen);
            scratch.chosen[level] = chosen;
        }
        Ok(top + 1)
    }

    /// Checks the estimated distances of the candidates against more precise ones. If the walk's query is too coarse to choose by, they
    /// are rescored with a `fine` one.
    fn check_and_refine<'a>(
        &self,
        walk: &Walk<'a, R>,
        scratch: &mut Scratch,
        slot: Slot,
        fine: Option<R::Query<'a>>,
    ) -> Result<(), CodesMislead> {
        let error = self.four_bit_error(walk.pin, slot);
        // If a walk has compared the four bits by which links are chosen, there is nothing finer.
        if let Some(fine) = fine.filter(|_| error.is_none() || self.has_link_code(slot)) {
            // Whether the walk found the region, then whether its nearest slots can be told apart.
            self.check_estimates(walk.pin, scratch, slot, scratch.pool.sorted().len() / CHECKED)?;
            self.refine(&Walk { query: fine, ..*walk }, scratch);
        }
        if let Some(error) = error {
            return self.check_separation(walk.pin, slot, scratch.pool.sorted(), error);
        }
        if self.are_clearly_apart(walk.pin, slot, scratch.pool.sorted()) {
            return Ok(());
        }
        self.check_estimates(walk.pin, scratch, slot, 1)
    }

    /// Returns the typical error of the slot's distances if its links are chosen by 4 bits, because nothing more precise is in memory.
    fn four_bit_error(&self, pin: &Pin<'_>, slot: Slot) -> Option<f32> {
        let rows = self.rows.dense().filter(|rows| rows.is_evicted())?;
        let codes = rows.link_codes_for(slot).or(rows.codes())?;
        let row = codes.coarse_row(pin, slot).filter(|row| codes.kernel().has_four_bits(*row))?;
        Some(codes.kernel().four_bit_error(row))
    }

    fn has_link_code(&self, slot: Slot) -> bool {
        self.rows.dense().is_some_and(|rows| rows.link_codes_for(slot).is_some())
    }

    /// Fails if even the farthest candidate is only a few errors away from the slot. This reads no vector. Errors that merely reorder
    /// candidates at similar distances do little harm to a graph.
    fn check_separation(
        &self,
        pin: &Pin<'_>,
        slot: Slot,
        candidates: &[Candidate],
        error: f32,
    ) -> Result<(), CodesMislead> {
        const ERRORS_MIN: f32 = 4.0;
        let Some(farthest) = candidates.last().filter(|_| candidates.len() >= CHECKED).map(|of| of.slot()) else {
            return Ok(());
        };
        let mut distance = [0.0];
        self.rows.score(pin, self.rows.slot_query(pin, slot), &[farthest], &mut distance);
        let scales = self.rows.scale(pin, slot) * self.rows.scale(pin, farthest);
        if self.separation(distance[0] - ERRORS_MIN * error, scales) > 0.0 { Ok(()) } else { Err(CodesMislead) }
    }

    /// Sorts `scratch.fresh` by their distances from `owner`, whose row is chosen again. Its codes may have become too coarse since it was
    /// linked, because near-duplicates have arrived or the vectors were evicted. A restart also forgets that they were.
    pub(in crate::index::dense) fn sorted_candidates(
        &self,
        pin: &Pin<'_>,
        scratch: &mut Scratch,
        owner: Slot,
    ) -> Vec<Candidate> {
        let mut sorted = || {
            self.link_distances(pin, owner, &scratch.fresh, &mut scratch.distances);
            let scored = scratch.fresh.iter().zip(&scratch.distances);
            let mut candidates: Vec<Candidate> = scored.map(|(slot, d)| Candidate::new(*d, *slot, true)).collect();
            candidates.sort_unstable();
            candidates
        };
        let candidates = sorted();
        let error = self.four_bit_error(pin, owner).or_else(|| self.eight_bit_error(pin, owner));
        let nearest = &candidates[..candidates.len().min(CHECKED)];
        if error.is_none_or(|error| self.check_separation(pin, owner, nearest, error).is_ok()) {
            return candidates;
        }
        self.rows.mark_too_coarse(owner);
        sorted()
    }

    /// Returns a bound for the typical error of the slot's distances if its links are chosen by 8 bits.
    fn eight_bit_error(&self, pin: &Pin<'_>, slot: Slot) -> Option<f32> {
        let codes = self.rows.dense().filter(|rows| rows.has_whole_codes())?.codes()?;
        Some(codes.kernel().row_error(codes.row(pin, slot)?))
    }

    /// Continues the walk on level 0 from what a [second walk](super::second_walk) finds, if it needs one. These slots become candidates too,
    /// however far they are, so that the groups are linked to each other.
    fn look_further(&self, walk: &Walk<'_, R>, scratch: &mut Scratch, slot: Slot) {
        let (ef, mut cost) = (self.params.ef_construction, Cost::default());
        let first = FirstWalk { hit_count: Ring::of(1).end(), ef, scale: self.rows.scale(walk.pin, slot) };
        let length = |spread: &Spread| spread.length(slot);
        let starts = walk.further_starts(scratch, first, (length, ef), &mut cost).unwrap_or_default();
        if starts.is_empty() {
            return;
        }
        let is_candidate = |other: Slot| other != slot && self.live.contains(other);
        scratch.offer_starts(&starts, is_candidate);
        if walk.walk_level(scratch, 0, is_candidate, &mut cost).is_err() {
            return;
        }
        let found: Vec<Slot> = scratch.pool.sorted().iter().chain(&starts).map(|of| of.slot()).collect();
        scratch.visited.clear();
        scratch.visited.insert(slot);
        self.gather(walk, scratch, &found);
    }

    /// If all candidates are copies of the slot's vector, chooses some more, a few random links away from them. Every walk
    /// keeps the same copies, those of the lowest slots, so otherwise no link would lead to most of the others.
    fn add_copies(
        &self,
        walk: &Walk<'_, R>,
        scratch: &mut Scratch,
        (slot, level): (Slot, usize),
        candidates: &[Candidate],
        chosen: &mut Vec<Slot>,
    ) {
        /// With half as many, one copy in twenty cannot be reached.
        const MORE: usize = 4;
        let count_max = walk.graph.chosen_max(level);
        let (Some(nearest), Some(farthest)) = (candidates.first(), candidates.last()) else { return };
        if candidates.len() <= count_max || nearest.distance() != farthest.distance() {
            return;
        }
        let Scratch { fresh, distances, .. } = scratch;
        self.link_distances(walk.pin, slot, &[slot], distances);
        if distances[0] != nearest.distance() {
            return;
        }
        let mut random = fastrand::Rng::with_seed(u64::from(slot.0));
        let mut at = candidates[random.usize(..candidates.len())].slot();
        for _ in 0..MORE {
            fresh.clear();
            fresh.extend(walk.graph.neighbors(at, level).filter(|other| *other != slot && self.live.contains(*other)));
            self.link_distances(walk.pin, slot, fresh, distances);
            let scored = fresh.iter().zip(&*distances);
            let copies: Vec<Slot> =
                scored.filter(|(_, distance)| **distance == nearest.distance()).map(|(copy, _)| *copy).collect();
            let Some(copy) = random.choice(copies) else { return };
            at = copy;
            if chosen.len() < count_max && !chosen.contains(&copy) {
                chosen.push(copy);
            }
        }
    }

    /// Whether the nearest candidates differ by far more than the errors of 8-bit codes. This is known without reading their vectors.
    fn are_clearly_apart(&self, pin: &Pin<'_>, slot: Slot, candidates: &[Candidate]) -> bool {
        let rows = self.rows.dense().filter(|rows| rows.has_whole_codes() && !self.has_relative_distances());
        let codes = rows.and_then(|rows| rows.byte_codes());
        let (Some(codes), Some(nearest)) = (codes, candidates.first_chunk::<CHECKED>()) else { return false };
        let range = nearest[CHECKED - 1].distance() - nearest[0].distance();
        let mut slots = nearest.iter().map(|candidate| candidate.slot()).chain([slot]);
        range.is_finite() && slots.all(|slot| 8.0 * codes.kernel().row_error(codes.stored(pin, slot)) < range)
    }

    /// Compares one in `every` candidates of the pool exactly, nearest first, if their distances from `slot` are
    /// estimates.
    fn check_estimates(
        &self,
        pin: &Pin<'_>,
        scratch: &mut Scratch,
        slot: Slot,
        every: usize,
    ) -> Result<(), CodesMislead> {
        /// With codes of 8 bits and 4 this share is at most 0.4 where codes serve well.
        const SHARE_MAX: f64 = 0.5;
        let Some(exact) = self.rows.exact_slot_query(pin, slot) else { return Ok(()) };
        let Scratch { pool, fresh, distances, .. } = scratch;
        let sample: Vec<Candidate> = pool.sorted().iter().step_by(every.max(1)).take(CHECKED).copied().collect();
        fresh.clear();
        fresh.extend(sample.iter().map(|candidate| candidate.slot()));
        // Whole codes are usually precise enough to judge their upper halves, as link codes are for single bits, and they are needed next anyway.
        let is_enough = self.has_link_code(slot) || self.are_clearly_apart(pin, slot, &sample);
        let reference = if is_enough { self.rows.slot_query(pin, slot) } else { exact };
        self.score(pin, reference, fresh, distances);
        self.make_relative(slot, fresh, distances);
        let mut errors = Errors::default();
        sample.iter().zip(&*distances).for_each(|(candidate, distance)| errors.add(candidate.distance(), *distance));
        errors.check(SHARE_MAX)
    }

    /// Fills the pool with the live slots among `found` that were not visited.
    fn gather(&self, walk: &Walk<'_, R>, scratch: &mut Scratch, found: &[Slot]) {
        let Scratch { visited, pool, distances, .. } = scratch;
        let before = visited.len();
        found.iter().filter(|other| self.live.contains(**other)).for_each(|other| _ = visited.insert(*other));
        let fresh = visited.since(before);
        walk.distances(fresh, distances);
        pool.replace(fresh, distances);
    }

    /// Sorts the eligible candidates of the pool by the distances of a finer query.
    fn refine(&self, fine: &Walk<'_, R>, scratch: &mut Scratch) {
        let Scratch { pool, fresh, distances, .. } = scratch;
        fresh.clear();
        fresh.extend(pool.sorted().iter().filter(|candidate| candidate.is_eligible()).map(|of| of.slot()));
        fine.distances(fresh, distances);
        pool.replace(fresh, distances);
    }
}
