//! Finds the slots of a window whose upper bounds reach the score that a result needs.
//!
//! These are the inner loops of a search. They are inlined into their caller, which is compiled for each SIMD instruction set.

use quiver_model::Slot;
use quiver_paging::slots::{push_slots, slots_of_word};

use super::list::{Offsets, WINDOW_WORDS, contains, len_of, word_of};
use super::terms::{FEW_ELIGIBLE, FEW_POSTINGS, Plan, Term};
use crate::index::search::{Candidate, Nearest, SparseScratch, Stop, Stopped, Sums};

/// Polls once for every few lists. A list has at most one entry for each slot of the window, so it takes only microseconds.
#[inline(always)]
fn poll_at(term: usize, stop: &Stop) -> Result<(), Stopped> {
    const TERMS_PER_POLL: usize = 32;
    if (term + 1).is_multiple_of(TERMS_PER_POLL) { stop.poll() } else { Ok(()) }
}

/// Adds the bounds of the lists to the sums. Returns the number of entries read.
#[inline(always)]
pub(super) fn add(terms: &[Term<'_>], sums: &mut Sums, stop: &Stop) -> Result<usize, Stopped> {
    const LINES_AHEAD: usize = 8;
    let mut read = 0;
    for (at, term) in terms.iter().enumerate() {
        poll_at(at, stop)?;
        if let Some(next) = terms.get(at + 1) {
            next.list.prefetch(LINES_AHEAD);
        }
        term.list.add_bounds(term.weight, &mut sums.0);
        read += term.list.len();
    }
    Ok(read)
}

/// Removes the slots from `eligible` that are in none of the lists.
#[inline(always)]
pub(super) fn keep_listed(terms: &[Term<'_>], eligible: &mut Offsets, stop: &Stop) -> Result<(), Stopped> {
    let mut listed = [0; WINDOW_WORDS];
    for (at, term) in terms.iter().enumerate() {
        poll_at(at, stop)?;
        term.list.mark(&mut listed);
    }
    eligible.iter_mut().zip(listed).for_each(|(word, listed)| *word &= listed);
    Ok(())
}

/// Offers the offsets of the eligible slots to `best`, which keeps those with the largest sums.
#[inline(always)]
pub(super) fn offer_largest(sums: &Sums, eligible: &Offsets, best: &mut Nearest) {
    for (i, (word, sums)) in eligible.iter().zip(sums.0.as_chunks().0).enumerate().filter(|(_, (word, _))| **word != 0)
    {
        let floor = best.worst_seen().map_or(f32::NEG_INFINITY, |distance| 0.0 - distance);
        for offset in slots_of_word(i, word & reaching(sums, floor.next_up())) {
            best.offer(Candidate::new(0.0 - sums[offset.index() % 64], offset, true));
        }
    }
}

/// Puts the offsets of the eligible slots whose bounds reach `needed` into `scratch.found`, with these bounds. The sums must
/// hold the lists that the plan adds, and are zero afterwards. Returns the number of probes.
///
/// Unless `needed` is positive, every eligible slot must be in one of the lists.
#[inline(always)]
pub(super) fn collect(
    plan: &Plan<'_>,
    needed: f32,
    eligible: &Offsets,
    scratch: &mut SparseScratch,
    stop: &Stop,
) -> Result<usize, Stopped> {
    let SparseScratch { sums, slots, found, .. } = scratch;
    let sums = sums.get_or_insert_default();
    let needed_before = |probed: &[Term<'_>]| needed - probed.iter().fold(0.0, |sum, term| sum + term.gain);
    let floor = needed_before(&plan.probed);
    found.clear();
    if floor > 0.0 && plan.added.iter().map(|term| term.list.len()).sum::<usize>() <= FEW_POSTINGS {
        for term in &plan.added {
            for offset in term.list.short_offsets() {
                // A slot that is in several lists is found only once, because its sum is zero the next time.
                let sum = std::mem::take(&mut sums.0[offset]);
                if (sum >= floor) & contains(eligible, offset) {
                    found.push((offset as u32, sum));
                }
            }
        }
    } else if len_of(eligible) <= FEW_ELIGIBLE {
        slots.clear();
        eligible.as_chunks().0.iter().enumerate().for_each(|(block, words)| push_slots(block, words, slots));
        found.extend(slots.iter().map(|offset| (offset.0, sums.0[offset.index()])));
        keep_reaching(floor, found);
        sums.0.fill(0.0);
    } else {
        for (i, (word, sums)) in eligible.iter().zip(sums.0.as_chunks_mut().0).enumerate() {
            for Slot(offset) in slots_of_word(i, word & reaching(sums, floor)) {
                found.push((offset, sums[offset as usize % 64]));
            }
            *sums = [0.0; 64];
        }
    }
    let mut probes = 0;
    for (at, term) in plan.probed.iter().enumerate().rev() {
        poll_at(at, stop)?;
        probes += found.len();
        term.list.add_bounds_at(term.weight, found);
        keep_reaching(needed_before(&plan.probed[..at]), found);
    }
    Ok(probes)
}

/// Keeps the candidates whose sums are at least `floor`.
#[inline(always)]
fn keep_reaching(floor: f32, found: &mut Vec<(u32, f32)>) {
    let mut kept = 0;
    for at in 0..found.len() {
        let (offset, sum) = found[at];
        // A branch on the sum would often be mispredicted.
        found[kept] = (offset, sum);
        kept += usize::from(sum >= floor);
    }
    found.truncate(kept);
}

/// Returns a bit for each sum that is at least `floor`.
#[inline(always)]
fn reaching(sums: &[f32; 64], floor: f32) -> u64 {
    let mut is_any = false;
    for sum in sums {
        is_any |= *sum >= floor;
    }
    if is_any { word_of(sums, |sum| sum >= floor) } else { 0 }
}
