//! Checkpoints of the graph, so that a restart does not link everything again.
//!
//! A file ([`quiver_paging::checkpoint::file`]) has the point at each slot, which slots were linked, the links, and the entry point.
//! Vectors are not in it: the shard puts them back from its storage, or [defers](super::saved_rows) them. All files of one checkpoint are
//! written under one [`Pin`], so that no slot changes its identity between the first file and the last. Insertions and
//! removals continue meanwhile; the load drops links to slots that were not linked yet.
//!
//! The load: [`Slots::load`]; then for each vector name [`DenseIndex::load`], [`Restoring::put`] for every point that
//! is still the one in the table, and [`Restoring::finish`]; then [`Slots::finish_loading`]. Linked slots whose vectors
//! were put back are linked again; the others are dead and repaired like any removed slot.
//!
//! Format 1. Graph: its header has dim, metric, m, and the entry point with [`IS_SOUND`]; section of a bit per slot, linked or not;
//! section of the level 0 rows of all slots; section of the upper rows of linked slots in their order. A row is `u32`
//! cells: slot + 1, or 0. The first cell on level 0 is the link of the [cycle](super::hnsw). Releases up to 0.3.0 have an ordinary link there,
//! so their graphs get a cycle when they are loaded.

use std::io;
use std::path::Path;
use std::sync::Arc;

use quiver_model::{Metric, Slot};
use quiver_paging::checkpoint::{CRC_BYTES, CheckpointError, FileTag, HEADER_BYTES, Header, Input, Output};
use quiver_paging::pager::IndexFiles;
use quiver_paging::slots::{Bitmap, Pin, Slots};

use super::hnsw::Trace;
use super::ivf::is_inverted_file;
use super::saved_relinks::{self, RELINKS, SUSPECTS};
use super::vector_index::{DenseIndex, VectorIndex};
use super::work::let_others_act;
use crate::index::graph::{Entry, Graph};
use crate::index::quantization::CodeBuffer;
use crate::index::vectors::{DenseRows, IndexParams, Rows};

/// Set beside a graph's entry point if its links need no check. The first version, which never sets it, takes that for a
/// wrong entry point, and uses another slot of the highest level.
pub(super) const IS_SOUND: u64 = 1 << 63;
/// The number of rows of level 0 that are read together.
const ROWS_AT_ONCE: usize = 512;

impl<R: Rows> VectorIndex<R> {
    /// Without a graph only a header is written.
    fn write_graph(&self, pin: &Pin<'_>, path: &Path, stamp: u64) -> io::Result<()> {
        assert!(pin.is_of(&self.slots));
        let tag = FileTag(R::FILE as u8);
        let header = Header { tag, identity: encode_params(&self.params), bound: 0, stamp, more: 0 };
        let Some(graph) = self.graph() else { return Output::create(path, &header)?.finish() };
        // Before the rows are read: slots that are linked now have complete rows then.
        let trace = self.trace_cycle(graph, pin);
        let Trace { entry, linked, .. } = &trace;
        let mut waiting = Bitmap::new(linked.bound());
        self.note_relinks(linked, &mut waiting);
        let mut suspects = Bitmap::new(linked.bound());
        self.audit.pending().into_iter().filter(|slot| linked.contains(*slot)).for_each(|slot| _ = suspects.set(slot));
        let more = encode_entry(*entry) | if waiting.count() == 0 { IS_SOUND } else { 0 };
        let mut out = Output::create(path, &Header { bound: linked.bound(), more, ..header })?;
        out.bitmap(linked)?;
        let mut cells = Vec::new();
        let mut write_row = |out: &mut Output, slot, level| {
            cells.clear();
            if linked.contains(slot) {
                self.traced_row(graph, &trace, (slot, level), &mut cells);
            }
            cells.resize(graph.degree_max(level), 0);
            cells.iter_mut().for_each(|cell| *cell = cell.to_le());
            let_others_act();
            out.write(bytemuck::cast_slice(&cells))
        };
        (0..linked.bound() as u32).try_for_each(|slot| write_row(&mut out, Slot(slot), 0))?;
        out.end_section()?;
        for slot in linked.iter() {
            (1..=graph.level(slot)).try_for_each(|level| write_row(&mut out, slot, level))?;
        }
        out.end_section()?;
        out.finish()?;
        // A sweep may have repaired more rows before they were written.
        self.note_relinks(linked, &mut waiting);
        saved_relinks::write(path, RELINKS, &waiting, stamp)?;
        saved_relinks::write(path, SUSPECTS, &suspects, stamp)
    }

    /// Adds those of `linked` to `waiting` that are to be linked once more.
    fn note_relinks(&self, linked: &Bitmap, waiting: &mut Bitmap) {
        self.work
            .lock()
            .to_relink
            .iter()
            .filter(|slot| linked.contains(**slot))
            .for_each(|slot| _ = waiting.set(*slot));
    }

    /// Reads a graph into an empty index for the slots of the same checkpoint.
    fn read_graph(self, path: &Path, stamp: u64) -> Result<Restoring<R>, CheckpointError> {
        self.read_links(path, stamp)?;
        Ok(Restoring { index: self, stored: Bitmap::default() })
    }

    pub(super) fn read_links(&self, path: &Path, stamp: u64) -> Result<(), CheckpointError> {
        let mut input = Input::open(path)?;
        let header = input.header(FileTag(R::FILE as u8), encode_params(&self.params), stamp)?;
        let Some(graph) = self.graph() else { return input.check_len(HEADER_BYTES + CRC_BYTES) };
        read_levels(&mut input, graph, &header, self)?;
        self.audit.suspect(&Vec::from_iter(saved_relinks::read(path, SUSPECTS, stamp).iter()));
        let waiting = saved_relinks::read(path, RELINKS, stamp);
        self.work.lock().to_relink.extend(waiting.iter());
        Ok(())
    }
}

impl DenseIndex {
    /// Writes the graph or the inverted file while the index is in use. `pin` is shared by all files of the checkpoint, `stamp` is its
    /// number.
    ///
    /// # Panics
    /// If the pin is not one of this shard's slots.
    pub fn write_checkpoint(&self, pin: &Pin<'_>, path: &Path, stamp: u64) -> io::Result<()> {
        match self.inverted() {
            Some(inverted) => self.write_inverted(inverted, pin, path, stamp),
            None => self.write_graph(pin, path, stamp),
        }
    }

    /// Returns 0, because no checkpoint keeps removed slots from being used again. It is part of the released API.
    pub fn kept_len(&self) -> usize {
        0
    }

    /// Reads what that has written, for the slots of the same checkpoint. A graph stays one, also if `params` ask for an inverted file.
    /// `files` is as in [`VectorIndex::new`].
    pub fn load(
        slots: Arc<Slots>,
        params: IndexParams,
        files: Option<&IndexFiles>,
        path: &Path,
        stamp: u64,
    ) -> Result<Restoring<DenseRows>, CheckpointError> {
        let is_inverted = is_inverted_file(path);
        let index = DenseIndex::with_structure(params, is_inverted, |params| DenseIndex::new(slots, params, files));
        if is_inverted { index.read_inverted(path, stamp, false) } else { index.read_graph(path, stamp) }
    }
}

/// An index whose graph was loaded and whose vectors are being put back. It cannot be searched before
/// [`Restoring::finish`].
#[derive(Debug)]
pub struct Restoring<R> {
    pub(super) index: VectorIndex<R>,
    /// The slots whose vectors were loaded too, or deferred.
    pub(super) stored: Bitmap,
}

impl<R: Rows> Restoring<R> {
    /// What the index was made for.
    pub fn params(&self) -> &IndexParams {
        self.index.params()
    }

    /// Puts back the vector of a slot. If the slot was linked, it is linked again; otherwise it goes to the tail.
    ///
    /// # Panics
    /// As [`VectorIndex::put`].
    pub fn put(&self, slot: Slot, vector: &R::Vector) {
        if !self.has(slot) {
            return self.index.put(slot, vector);
        }
        assert!(self.index.rows.fits(vector));
        self.keep(slot);
        if let Some(rows) = self.index.rows.dense() {
            rows.supply(slot, R::numbers(vector), &mut CodeBuffer::default());
        }
    }

    /// Whether the vector of a slot need not be put back.
    pub fn has(&self, slot: Slot) -> bool {
        self.stored.contains(slot)
    }

    /// As [`Restoring::put`], for a slot that it [has](Restoring::has).
    pub fn keep(&self, slot: Slot) {
        assert!(self.has(slot));
        self.index.put_unless_stored(slot, None);
    }

    /// Does [`Restoring::keep`] for those of `slots` that it has, but faster.
    pub(in crate::index) fn keep_all(&self, slots: &Bitmap) {
        let unlinked = self.index.revive_linked(slots.iter().filter(|slot| self.has(*slot)));
        unlinked.into_iter().for_each(|slot| self.keep(slot));
    }

    /// To be called when every vector that still exists has been put back. The other slots of the graph are dead.
    pub fn finish(self) -> VectorIndex<R> {
        if let Some(rows) = self.index.rows.dense().filter(|rows| rows.can_defer()) {
            self.stored.iter().filter(|slot| !self.index.has(*slot)).for_each(|slot| rows.cancel_loading(slot));
        }
        self.index.mark_lost_dead();
        if let Some(rows) = self.index.rows.multi() {
            let all = (0..self.index.slots.bound() as u32).map(Slot);
            all.filter(|slot| !self.index.has(*slot)).for_each(|slot| rows.remove(slot));
        }
        self.index.encode_linked();
        if let (Some(inverted), Some(rows)) = (self.index.inverted(), self.index.rows.dense()) {
            inverted.finish_loading(rows);
        }
        if let Some(graph) = self.index.graph() {
            if self.index.work.lock().has_weak_links {
                self.index.strengthen(graph);
            }
            let unreachable_count = self.index.mend_cycle(graph).unwrap_or(0);
            self.index.work.lock().healed_count += unreachable_count;
        }
        self.index
    }
}

/// dim, metric, m. `ef_construction` may change between checkpoints.
pub(super) fn encode_params(params: &IndexParams) -> [u32; 3] {
    let metric = match params.metric {
        Metric::Cosine => 1,
        Metric::Dot => 2,
        Metric::Euclid => 3,
        Metric::Manhattan => 4,
    };
    [params.dim as u32, metric, params.m as u32]
}

fn encode_entry(entry: Option<Entry>) -> u64 {
    entry.map_or(0, |entry| (entry.level as u64 + 1) << 32 | u64::from(entry.slot.0))
}

fn decode_entry(bits: u64) -> Option<Entry> {
    let level = (bits >> 32).checked_sub(1)?;
    Some(Entry { slot: Slot(bits as u32), level: level as usize })
}

fn read_levels<R: Rows>(
    input: &mut Input<'_>,
    graph: &Graph,
    header: &Header,
    index: &VectorIndex<R>,
) -> Result<(), CheckpointError> {
    let mut linked = input.bitmap(header.bound, "linked")?;
    let levels = linked.iter().map(|slot| (slot, graph.level(slot)));
    let upper: Vec<(Slot, usize)> = levels.filter(|(_, level)| *level > 0).collect();
    let upper_rows: usize = upper.iter().map(|(_, level)| level).sum();
    let cells = header.bound * graph.degree_max(0) + upper_rows * graph.degree_max(1);
    let linked_bytes = header.bound.div_ceil(64) * 8;
    input.check_len(HEADER_BYTES + linked_bytes + cells * 4 + 4 * CRC_BYTES)?;
    // Slots beyond the table were allocated after it was written.
    linked.cut(index.slots.bound());
    graph.widen_for(linked.bound() as u32);
    let gapless = linked.words().iter().take_while(|word| **word == u64::MAX).count() as u32 * u64::BITS;
    let restore = |slot: Slot, level, cells: &mut [u32]| {
        if linked.contains(slot) {
            drop_invalid(cells, slot, &linked, gapless);
            graph.restore(slot, level, cells);
        }
    };
    let (degree, end) = (graph.degree_max(0), linked.end());
    let mut cells = vec![0; ROWS_AT_ONCE.min(header.bound).max(1) * degree];
    for first in (0..header.bound).step_by(ROWS_AT_ONCE) {
        let cells = &mut cells[..ROWS_AT_ONCE.min(header.bound - first) * degree];
        input.read(bytemuck::cast_slice_mut(cells), "level 0")?;
        if first < end {
            graph.grow_to(Slot(end.min(first + ROWS_AT_ONCE) as u32 - 1));
            (first as u32..).zip(cells.chunks_mut(degree)).for_each(|(slot, row)| restore(Slot(slot), 0, row));
        }
    }
    input.end_section("level 0")?;
    cells.truncate(graph.degree_max(1));
    for (slot, top) in upper {
        if linked.contains(slot) {
            graph.grow_to(slot);
        }
        for level in 1..=top {
            input.read(bytemuck::cast_slice_mut(&mut cells), "upper levels")?;
            restore(slot, level, &mut cells);
        }
    }
    input.end_section("upper levels")?;
    index.claim_linked(&linked);
    let is_valid = |entry: &Entry| linked.contains(entry.slot) && entry.level == graph.level(entry.slot);
    graph.set_entry(decode_entry(header.more & !IS_SOUND).filter(is_valid));
    index.work.lock().has_weak_links = header.more & IS_SOUND == 0;
    Ok(())
}

/// Empties the cells of a row of the slot `own` that do not name another linked slot. All slots below `gapless` are linked.
fn drop_invalid(cells: &mut [u32], own: Slot, linked: &Bitmap, gapless: u32) {
    cells.iter_mut().for_each(|cell| *cell = u32::from_le(*cell));
    // This test has no lookups, so the compiler does it in wide registers.
    if cells.iter().fold(true, |is_valid, cell| is_valid & (*cell <= gapless) & (*cell != own.0 + 1)) {
        return;
    }
    let is_linked = linked.test();
    for cell in cells {
        let neighbor = Slot(cell.wrapping_sub(1));
        *cell = if is_linked(neighbor) & (neighbor != own) { *cell } else { 0 };
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::fs;
    use std::path::PathBuf;

    use quiver_model::PointId;
    use quiver_paging::testing::check_damage_is_found;
    use uuid::Uuid;

    use super::*;
    use crate::index::dense::SavedLinks;
    use crate::index::dense::tests::{Fixture, METRICS, approximate};
    use crate::index::search::SearchParams;

    /// Slot table and graph, written into a fresh folder.
    fn write(fixture: &Fixture, stamp: u64) -> (tempfile::TempDir, PathBuf, PathBuf) {
        let folder = tempfile::tempdir().unwrap();
        let (slots, graph) = (folder.path().join("slots"), folder.path().join("graph"));
        let pin = fixture.slots.pin();
        fixture.slots.write_checkpoint(&pin, &slots, stamp).unwrap();
        fixture.index.write_checkpoint(&pin, &graph, stamp).unwrap();
        let waits = [!fixture.index.work.lock().to_relink.is_empty(), fixture.index.audit.is_due()];
        let count = 2 + waits.map(usize::from).iter().sum::<usize>();
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), count, "nothing unfinished is left");
        (folder, slots, graph)
    }

    /// Loads as a shard does when it is opened; `keeps` says which points its storage still has.
    fn load(fixture: &Fixture, files: &(tempfile::TempDir, PathBuf, PathBuf), keeps: impl Fn(Slot) -> bool) -> Fixture {
        let slots = Arc::new(Slots::load(None, &files.1, 5).unwrap());
        let restoring = DenseIndex::load(slots.clone(), *fixture.index.params(), None, &files.2, 5).unwrap();
        for slot in slots.live().iter() {
            if !keeps(slot) {
                slots.retire(slot);
            }
        }
        let pin = fixture.slots.pin();
        for slot in slots.live().iter() {
            assert_eq!(slots.get(slot), fixture.slots.get(slot));
            restoring.put(slot, &fixture.index.vector(&pin, slot).unwrap());
        }
        let index = restoring.finish();
        slots.finish_loading();
        Fixture::over(slots, index)
    }

    #[test]
    fn a_loaded_index_answers_as_the_written_one() {
        for metric in METRICS {
            let scalar = Fixture::new(metric, 12, 8);
            let params = *scalar.index.params();
            let mut fixture = Fixture::over(scalar.slots.clone(), DenseIndex::new(scalar.slots, params, None));
            let slots = fixture.put_many(3_000);
            fixture.settle();
            for slot in &slots[..60] {
                fixture.remove(*slot);
            }
            let tail = fixture.put_many(10);
            let files = write(&fixture, 5);
            let mut loaded = load(&fixture, &files, |_| true);
            assert_eq!(loaded.slots.live(), fixture.slots.live());
            assert_eq!((loaded.index.indexed_len(), loaded.index.tail_len()), (2_940, tail.len()));
            for _ in 0..30 {
                let query = fixture.data.vector();
                for params in [approximate(10, 30), approximate(10, 200)] {
                    assert_eq!(loaded.search(&query, &params).hits, fixture.search(&query, &params).hits);
                }
            }
            loaded.settle();
            loaded.put_many(100);
            loaded.settle();
            assert!(loaded.slots.bound() <= 3_060, "slots that were dead are used again");
        }
    }

    #[test]
    fn slots_that_have_lost_many_links_are_linked_once_more_after_a_load() {
        let mut fixture = Fixture::new(Metric::Euclid, 12, 8);
        let slots = fixture.put_many(3_000);
        fixture.settle();
        slots.iter().filter(|slot| slot.0 % 4 > 0).for_each(|slot| fixture.remove(*slot));
        while fixture.index.repair_len() > 0 {
            fixture.index.work(&mut fixture.scratch, 1);
        }
        let waiting = |of: &Fixture| BTreeSet::from_iter(of.index.work.lock().to_relink.iter().copied());
        assert!(waiting(&fixture).len() > 500 && fixture.index.adoptable_degree().is_none());
        let files = write(&fixture, 5);
        assert!(waiting(&load(&fixture, &files, |_| true)).is_superset(&waiting(&fixture)));
        assert!(SavedLinks::read(&files.2, fixture.index.params(), 5).is_err());
    }

    /// A shard widens its rows of links at two million slots.
    #[test]
    fn wide_rows_hold_the_same_graph_as_narrow_ones() {
        let [narrow, wide] = [0, u32::MAX].map(|end| {
            let mut fixture = Fixture::new(Metric::Euclid, 12, 8);
            let early = fixture.put_many(1_000);
            fixture.settle();
            fixture.index.graph().unwrap().widen_for(end);
            fixture.put_many(5_000);
            early.iter().step_by(3).for_each(|slot| fixture.remove(*slot));
            fixture.settle();
            let (query, half) = (fixture.data.vector(), fixture.some_slots(2.0));
            let searches = [None, Some(&half)].map(|filter| {
                let found = fixture.search(&query, &SearchParams { filter, ..approximate(10, 10) });
                (found.hits, found.cost.distances)
            });

            let (_folder, slots, path) = write(&fixture, 5);
            let loaded =
                DenseIndex::new(Arc::new(Slots::load(None, &slots, 5).unwrap()), *fixture.index.params(), None);
            let graph = loaded.graph().unwrap();
            graph.widen_for(end);
            loaded.read_links(&path, 5).unwrap();
            let links: Vec<Slot> = fixture.slots.live().iter().flat_map(|slot| graph.neighbors(slot, 0)).collect();
            assert!(links.len() > fixture.slots.live_count());
            (searches, links)
        });
        assert!(narrow == wide);
    }

    /// Which codes are too coarse to choose links by is not stored.
    #[test]
    fn distant_regions_grow_on_after_a_load() {
        let mut fixture = Fixture::new(Metric::Euclid, 24, 8);
        fixture.put_many(2_000);
        fixture.settle();
        fixture.data.shift = 50.0;
        fixture.put_many(1_000);
        fixture.settle();
        let files = write(&fixture, 5);
        let mut loaded = load(&fixture, &files, |_| true);
        loaded.data.shift = 50.0;
        loaded.put_many(2_000);
        loaded.settle();
        let recall = loaded.recall(10, 100, None);
        assert!(recall >= 0.97, "{recall}");
    }

    #[test]
    fn points_that_are_gone_are_removed_from_the_graph() {
        let mut fixture = Fixture::new(Metric::Euclid, 12, 8);
        fixture.put_many(3_000);
        fixture.settle();
        let files = write(&fixture, 5);
        let mut loaded = load(&fixture, &files, |slot| slot.0 % 4 != 0);
        assert_eq!(
            (loaded.index.live_len(), loaded.index.indexed_len(), loaded.index.repair_len()),
            (2_250, 2_250, 750)
        );
        let recall = loaded.recall(10, 100, None);
        assert!(recall >= 0.97, "before repair: {recall}");
        loaded.settle();
        assert_eq!(loaded.index.repair_len(), 0);
        let recall = loaded.recall(10, 100, None);
        assert!(recall >= 0.97, "after repair: {recall}");
        loaded.put_many(750);
        assert_eq!(loaded.slots.bound(), 3_000);
    }

    #[test]
    fn checkpoints_may_be_written_while_the_index_changes() {
        let mut fixture = Fixture::new(Metric::Euclid, 8, 6);
        fixture.put_many(2_000);
        fixture.settle();
        let slots = fixture.put_many(2_000);
        let files = std::thread::scope(|scope| {
            let index = &fixture.index;
            let worker = scope.spawn(move || {
                let mut scratch = crate::index::Scratch::new();
                while index.work(&mut scratch, 8) > 0 {}
            });
            let files = write(&fixture, 5);
            for slot in &slots[..500] {
                fixture.remove(*slot);
            }
            worker.join().unwrap();
            files
        });
        let mut loaded = load(&fixture, &files, |slot| fixture.slots.is_live(slot));
        loaded.settle();
        let recall = loaded.recall(10, 100, None);
        assert!(recall >= 0.97, "{recall}");
        assert_eq!(loaded.index.live_len(), 3_500);
    }

    /// Their points stay, so after a crash the store may have these vectors again.
    #[test]
    fn vectors_that_were_being_swept_are_reachable_if_they_return() {
        let mut fixture = Fixture::new(Metric::Euclid, 16, 8);
        let all = fixture.put_many(1_000);
        fixture.settle();
        let vector_of = |slot: &Slot| fixture.index.vector(&fixture.slots.pin(), *slot).unwrap().to_vec();
        let vectors: Vec<Vec<f32>> = all.iter().map(vector_of).collect();
        all[..800].iter().for_each(|slot| assert!(fixture.index.remove(*slot)));
        fixture.index.work(&mut fixture.scratch, 7);
        let (_folder, table, graph) = write(&fixture, 5);
        let slots = Arc::new(Slots::load(None, &table, 5).unwrap());
        let restoring = DenseIndex::load(slots, *fixture.index.params(), None, &graph, 5).unwrap();
        all.iter().zip(&vectors).for_each(|(slot, vector)| restoring.put(*slot, vector));
        let index = restoring.finish();
        assert_eq!((fixture.index.repair_len(), index.take_healed(), index.validate()), (800, 0, Ok(())));
    }

    /// Releases up to 0.3.0 wrote such graphs.
    #[test]
    fn slots_that_a_loaded_graph_does_not_lead_to_are_found_and_linked_once_more() {
        let mut fixture = Fixture::new(Metric::Euclid, 16, 8);
        fixture.put_many(3_000);
        fixture.settle();
        let files = write(&fixture, 5);
        let mut sound = load(&fixture, &files, |_| true);
        assert_eq!((sound.index.take_healed(), sound.index.work(&mut sound.scratch, 1)), (0, 0));

        let slots = Arc::new(Slots::load(None, &files.1, 5).unwrap());
        let restoring = DenseIndex::load(slots.clone(), *fixture.index.params(), None, &files.2, 5).unwrap();
        let (graph, pin) = (restoring.index.graph().unwrap(), fixture.slots.pin());
        for slot in slots.live().iter() {
            let kept = graph.neighbors(slot, 0).filter(|neighbor| neighbor.0 % 3 > 0).map(|neighbor| neighbor.0 + 1);
            graph.restore(slot, 0, &Vec::from_iter(kept.chain([0; 16]).take(16)));
            restoring.put(slot, &fixture.index.vector(&pin, slot).unwrap());
        }
        let mut loaded = Fixture::over(slots.clone(), restoring.finish());
        slots.finish_loading();
        let healed = loaded.index.take_healed();
        assert!((999..1_050).contains(&healed) && loaded.index.tail_len() == healed, "{healed}");
        for _ in 0..2 {
            let recall = loaded.recall(10, 80, None);
            assert!(recall >= 0.95, "{recall}");
            loaded.settle();
        }
        let mut again = load(&loaded, &write(&loaded, 5), |_| true);
        assert_eq!((again.index.take_healed(), again.index.work(&mut again.scratch, 1)), (0, 0), "once is enough");
    }

    #[test]
    fn any_damage_is_found() {
        let mut fixture = Fixture::new(Metric::Euclid, 4, 4);
        fixture.put_many(60);
        fixture.settle();
        let (_folder, slots_path, graph_path) = write(&fixture, 5);
        check_damage_is_found(&slots_path, || Slots::load(None, &slots_path, 5).map(|_| ()));
        check_damage_is_found(&graph_path, || {
            DenseIndex::load(fixture.slots.clone(), *fixture.index.params(), None, &graph_path, 5).map(|_| ())
        });
    }

    #[test]
    fn files_of_another_index_or_checkpoint_are_refused() {
        let mut fixture = Fixture::new(Metric::Euclid, 4, 4);
        fixture.put_many(10);
        let (folder, slots_path, graph_path) = write(&fixture, 5);
        let load = |params: IndexParams, path: &Path, stamp| {
            DenseIndex::load(fixture.slots.clone(), params, None, path, stamp)
        };
        let params = *fixture.index.params();
        for other in [
            IndexParams { dim: 5, ..params },
            IndexParams { m: 5, ..params },
            IndexParams { m: 0, ..params },
            IndexParams { metric: Metric::Dot, ..params },
        ] {
            assert!(matches!(load(other, &graph_path, 5), Err(CheckpointError::Foreign { what: "index", .. })));
        }
        assert!(matches!(load(params, &graph_path, 6), Err(CheckpointError::Foreign { what: "checkpoint", .. })));
        assert!(matches!(load(params, &slots_path, 5), Err(CheckpointError::Foreign { what: "format", .. })));
        assert!(matches!(Slots::load(None, &slots_path, 4), Err(CheckpointError::Foreign { what: "checkpoint", .. })));
        assert!(matches!(Slots::load(None, &folder.path().join("none"), 5), Err(CheckpointError::Io { .. })));
    }

    #[test]
    fn indexes_without_a_graph_have_checkpoints_too() {
        let mut fixture = Fixture::new(Metric::Dot, 4, 0);
        fixture.put_many(10);
        let files = write(&fixture, 5);
        let mut loaded = load(&fixture, &files, |slot| slot.0 != 3);
        assert_eq!(loaded.search(&[1.0; 4], &approximate(20, 20)).hits.len(), 9);
    }

    /// The bytes of format 1. If the first version cannot read them any more, the format version must change, too.
    #[test]
    fn the_formats_bytes_are_golden() {
        let fixture = Fixture::new(Metric::Euclid, 1, 1);
        for id in [PointId::Num(258), PointId::Uuid(Uuid::from_u128(1 << 127))] {
            let slot = fixture.slots.allocate(id, 772).unwrap();
            fixture.index.put(slot, &[slot.0 as f32]);
        }
        while fixture.index.work(&mut crate::index::Scratch::new(), 1) > 0 {}
        let (_folder, slots_path, graph_path) = write(&fixture, 5);
        let hex = |path: &Path| fs::read(path).unwrap().iter().map(|byte| format!("{byte:02x}")).collect::<String>();
        let got = format!("slots {}\ngraph {}\n", hex(&slots_path), hex(&graph_path));
        quiver_paging::testing::check_golden("index/dense/golden_checkpoint.txt", &got);
    }
}
