//! Plays random histories on small indexes, on one thread, and checks the invariants after every step.
//!
//! A step may be interrupted in its middle by the next ones, which is how threads would interleave. The world stands in for a shard: it
//! stores the vectors, and commits a write before the index learns of it. A failing history is shrunk. `PROPTEST_RNG_SEED` selects other
//! histories, and `PROPTEST_CASES` multiplies their number by a 256th of its value.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::sync::Arc;

use parking_lot::Mutex;
use proptest::prelude::{Just, ProptestConfig, Strategy, prop, prop_oneof};
use proptest::test_runner::{RngSeed, TestRunner};
use quiver_model::vector::normalize;
use quiver_model::{Metric, MultiVector, PointId, Slot, Vector};
use quiver_paging::testing::Numbers;

use super::dense::tests::interruptions::interrupting;
use super::dense::tests::{METRICS, approximate, unreached};
use super::*;
use crate::distance::CodeBits;

const TOPICS: u64 = 4;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Kind {
    /// Its vectors are too short to be quantized.
    Graph,
    QuantizedGraph,
    GraphOnDisk,
    Inverted,
    Multi,
}

/// Points are chosen by a range of IDs. Those with similar IDs have the same topic, until they are overwritten.
#[derive(Clone, Copy, Debug)]
enum Action {
    Upsert {
        first: u64,
        count: u64,
        topic: u64,
    },
    Delete {
        first: u64,
        count: u64,
    },
    /// Another vector of the points changes.
    Move {
        first: u64,
        count: u64,
    },
    Compact,
    Work {
        units: usize,
    },
    StartSweep,
    /// The bits choose what changes: `m`, the quantization, or the kind of index. Without any, only the codes are renewed.
    StartRebuild {
        changes: u8,
    },
    HurryRebuild,
    Rebuild {
        steps: usize,
    },
    Save,
    /// The last checkpoint is loaded, however old it is.
    Restart,
    /// The points get other slots and the same links, as from a snapshot.
    Fork,
    Search {
        id: u64,
    },
    Heal,
}

#[derive(Clone, Copy, Debug)]
struct Step {
    action: Action,
    /// So many of the next steps run in the middle of this one, after it has passed `place` places where they could.
    nested: usize,
    place: usize,
}

/// The version and the vector of each point.
type Store = Arc<Mutex<BTreeMap<u64, (u64, Vector)>>>;

struct Source(Store, Arc<Slots>);

impl VectorSource for Source {
    fn read(&self, wanted: &[(Slot, u32)], _: &dyn Fn(usize) -> usize, take: &mut dyn FnMut(usize, &[f32], u32)) {
        for (nth, (slot, _)) in wanted.iter().enumerate() {
            let Some((PointId::Num(id), _)) = self.1.get(*slot) else { continue };
            let Some((_, vector)) = self.0.lock().get(&id).cloned() else { continue };
            let values = if let Vector::Multi(rows) = &vector { rows.values() } else { vector.as_dense().unwrap() };
            take(nth, values, crc32fast::hash(bytemuck::cast_slice(values)));
        }
    }

    fn is_cached(&self) -> bool {
        true
    }

    fn expect_reads(&self) {}
}

thread_local! {
    static SCRATCHES: RefCell<Vec<Scratch>> = const { RefCell::new(Vec::new()) };
}

struct World {
    files: IndexFiles,
    store: Store,
    slots: RefCell<Arc<Slots>>,
    locations: RefCell<BTreeMap<u64, Slot>>,
    column: RefCell<Column>,
    rebuild: RefCell<Option<Rc<Rebuild>>>,
    /// The settings of the last checkpoint.
    saved: Cell<Option<VectorSettings>>,
    version: Cell<u64>,
    is_writing: Cell<bool>,
    is_saving: Cell<bool>,
    steps: RefCell<VecDeque<Step>>,
}

impl World {
    fn new(folder: &std::path::Path, kind: Kind, metric: Metric) -> World {
        let (vectors_on_disk, is_inverted) = (kind == Kind::GraphOnDisk, kind == Kind::Inverted);
        let storage = VectorStorage { vectors_on_disk, is_inverted, ..VectorStorage::default() };
        let dim = if matches!(kind, Kind::Graph | Kind::Multi) { 4 } else { 20 };
        let params = IndexParams { dim, metric, m: 2, ef_construction: 6, storage };
        let settings = if kind == Kind::Multi { VectorSettings::Multi(params) } else { VectorSettings::Dense(params) };
        let (files, store, slots) =
            (IndexFiles { folder: folder.to_owned(), spill: None }, Store::default(), Arc::new(Slots::new()));
        let column = Column::with_source(&slots, &settings, &files, |_| Box::new(Source(store.clone(), slots.clone())));
        let (locations, rebuild, saved, version, is_writing, is_saving, steps) = Default::default();
        World {
            files,
            store,
            slots: slots.into(),
            locations,
            column: column.into(),
            rebuild,
            saved,
            version,
            is_writing,
            is_saving,
            steps,
        }
    }

    fn slots(&self) -> Arc<Slots> {
        self.slots.borrow().clone()
    }

    fn column(&self) -> Column {
        self.column.borrow().clone()
    }

    fn source(&self) -> Box<dyn VectorSource> {
        Box::new(Source(self.store.clone(), self.slots()))
    }

    fn empty_column(&self, settings: &VectorSettings) -> Column {
        Column::with_source(&self.slots(), settings, &self.files, |_| self.source())
    }

    /// One vector in eight is the center of its topic, so there are copies too.
    fn new_vector(&self, topic: u64) -> Vector {
        let (settings, mut noise) = (self.column().settings(), Numbers(self.version.get()));
        let (params, spread) = (settings.params().unwrap(), if noise.below(8) == 0 { 0.0 } else { 0.3 });
        let mut center = Numbers(1_000 + topic);
        let mut values: Vec<f32> = (0..params.dim).map(|_| center.unit() + spread * noise.unit()).collect();
        if params.metric == Metric::Cosine {
            normalize(&mut values);
        }
        match settings {
            VectorSettings::Multi(_) => Vector::Multi(MultiVector::new(params.dim, values).unwrap()),
            _ => Vector::Dense(values),
        }
    }

    fn next_version(&self) -> u64 {
        self.version.update(|version| version + 1);
        self.version.get()
    }

    /// Gives a point the slot of its stored version, or none.
    fn update(&self, id: u64, moves: bool, scratch: &mut Scratch) {
        let (column, slots, stored) = (self.column(), self.slots(), self.store.lock().get(&id).cloned());
        let old = self.locations.borrow().get(&id).copied();
        if let Some((version, vector)) = stored {
            let slot = slots.allocate(PointId::Num(id), version).unwrap();
            match old.filter(|_| moves) {
                Some(old) => {
                    let was_indexed = is_indexed(&column, old);
                    column.put_moved(scratch, (old, slot), &vector);
                    assert!(!was_indexed || is_indexed(&column, slot), "a vector that moves stays indexed");
                }
                None => column.put(slot, &vector),
            }
            self.locations.borrow_mut().insert(id, slot);
        } else {
            self.locations.borrow_mut().remove(&id);
        }
        assert!(old.is_none_or(|old| column.remove(old) && slots.retire(old)));
    }

    fn write(&self, action: Action, scratch: &mut Scratch) {
        match action {
            Action::Upsert { first, count, .. } | Action::Delete { first, count } => {
                for id in first..first + count {
                    let version = self.next_version();
                    match action {
                        Action::Upsert { topic, .. } => self.store.lock().insert(id, (version, self.new_vector(topic))),
                        _ => self.store.lock().remove(&id),
                    };
                }
                dense::tests::interruptions::interrupt();
                (first..first + count).for_each(|id| self.update(id, false, scratch));
            }
            Action::Move { first, count } => {
                for id in first..first + count {
                    self.store.lock().entry(id).and_modify(|(version, _)| *version = self.next_version());
                    self.update(id, true, scratch);
                }
            }
            Action::Compact => {
                for slot in self.slots().above_free(8) {
                    let Some((PointId::Num(id), _)) = self.slots().get(slot) else { unreachable!() };
                    self.update(id, true, scratch);
                }
                self.slots().release_unused().iter().for_each(|unused| self.column().release(unused));
            }
            _ => {
                let Some(rebuild) = self.rebuild.borrow().clone().filter(|rebuild| rebuild.wants_vectors()) else {
                    return;
                };
                let slots = self.slots();
                let pin = slots.pin();
                let read = |slot| rebuild.old().intact_vector(&pin, slot);
                if rebuild.copy_some((&pin, scratch), Tuning::default(), read).unwrap() == Copied::All {
                    assert!(!rebuild.waits() || rebuild.column().indexed_len() + 24 >= rebuild.old().indexed_len());
                    (*self.column.borrow_mut(), *self.rebuild.borrow_mut()) = (rebuild.column().clone(), None);
                }
            }
        }
    }

    fn start_rebuild(&self, changes: u8) {
        let mut settings = self.column().settings();
        let (VectorSettings::Dense(params) | VectorSettings::Multi(params)) = &mut settings else { unreachable!() };
        params.m ^= usize::from(changes & 1);
        params.storage.codes = [params.storage.codes, CodeBits::Four, CodeBits::One][usize::from(changes >> 1) % 3];
        params.storage.is_inverted ^= changes == 7;
        let center = self.column().dense().and_then(|index| index.better_center());
        *self.rebuild.borrow_mut() =
            Some(Rc::new(Rebuild::new(self.column(), self.empty_column(&settings), center, 24)));
    }

    fn save(&self) {
        let (slots, column, path) = (self.slots(), self.column(), self.files.folder.join("graph"));
        let pin = slots.pin();
        column.write_checkpoint(&pin, &path, 1, "").unwrap();
        column.save_rows(&pin, &path, 1, "").unwrap();
        slots.write_checkpoint(&pin, &self.files.folder.join("slots"), 1).unwrap();
        self.saved.set(Some(column.settings()));
    }

    fn restart(&self) {
        let Some(settings) = self.saved.get() else { return };
        let slots = Arc::new(Slots::load(None, &self.files.folder.join("slots"), 1).unwrap());
        (*self.slots.borrow_mut(), *self.rebuild.borrow_mut()) = (slots.clone(), None);
        let file = (&*self.files.folder.join("graph"), 1, "");
        let loaded =
            RestoringColumn::load_with_rows((&slots, &settings, &self.files), file, |_| self.source(), Join::IN_TURN);
        let (mut restoring, store, mut locations) = (loaded.unwrap().0, self.store.lock().clone(), BTreeMap::new());
        for slot in slots.live().iter() {
            let Some((PointId::Num(id), version)) = slots.get(slot) else { unreachable!() };
            if store.get(&id).is_some_and(|(stored, _)| *stored == version) && !locations.contains_key(&id) {
                locations.insert(id, slot);
            } else {
                slots.retire(slot);
            }
        }
        for (id, (version, vector)) in store {
            let slot = *locations.entry(id).or_insert_with(|| slots.allocate(PointId::Num(id), version).unwrap());
            restoring.put(slot, vector);
        }
        (*self.column.borrow_mut(), *self.locations.borrow_mut()) = (restoring.finish(), locations);
        slots.finish_loading();
    }

    fn fork(&self, scratch: &mut Scratch) {
        let (source, old_slots) = (self.column(), Vec::from_iter(self.locations.take().into_values()));
        (*self.slots.borrow_mut(), *self.rebuild.borrow_mut()) = (Arc::default(), None);
        *self.column.borrow_mut() = self.empty_column(&source.settings());
        let ids: Vec<u64> = self.store.lock().keys().copied().collect();
        ids.into_iter().for_each(|id| self.update(id, false, scratch));
        let (Some(source), Some(target)) = (source.dense(), self.column().dense().cloned()) else { return };
        let mut cells = Vec::new();
        for slot in &old_slots {
            let cell = |neighbor| old_slots.iter().position(|slot| *slot == neighbor).map_or(0, |at| at as u32 + 1);
            cells.extend(source.neighbors(*slot).map(cell).chain(std::iter::repeat(0)).take(2 * source.params().m));
        }
        target.adopt_links(scratch, &Vec::from_iter(self.locations.borrow().values().copied()), &cells);
    }

    /// Every hit is live and has its true distance, unless the store no longer has its vector.
    fn search(&self, id: u64, scratch: &mut Scratch) {
        let (column, slots, store) = (self.column(), self.slots(), self.store.lock().clone());
        let query = store.get(&id).map_or_else(|| self.new_vector(id % TOPICS), |(_, vector)| vector.clone());
        let pin = slots.pin();
        let hits = column.search(&pin, scratch, &query, &approximate(3, 3), &Stop::new()).unwrap().hits;
        assert_eq!(hits.len(), column.live_len().min(3));
        for (slot, distance) in hits {
            let Some((PointId::Num(id), _)) = slots.get(slot) else { unreachable!() };
            let is_stored = store.get(&id).is_some_and(|(_, vector)| column.holds(&pin, slot, vector));
            let is_right = |exact: f32| (exact - distance).abs() < 1e-3;
            assert!(column.has(slot) && (!is_stored || column.distance(&pin, &query, slot).is_some_and(is_right)));
        }
    }

    fn act(&self, action: Action, scratch: &mut Scratch, is_nested: bool) {
        let as_writer = |scratch: &mut Scratch| {
            if !self.is_writing.replace(true) {
                self.write(action, scratch);
                self.is_writing.set(false);
            }
        };
        match action {
            Action::Upsert { .. } | Action::Delete { .. } | Action::Move { .. } | Action::Compact => as_writer(scratch),
            Action::Work { units } => _ = self.column().work(scratch, units),
            Action::StartSweep => {
                self.column().set_repairs(Repairs::Now);
                self.column().work(scratch, 2);
            }
            Action::StartRebuild { changes } if self.rebuild.borrow().is_none() => self.start_rebuild(changes),
            Action::HurryRebuild => self.rebuild.borrow().iter().for_each(|rebuild| rebuild.hurry()),
            Action::Rebuild { steps } => {
                for _ in 0..steps {
                    let rebuild = self.rebuild.borrow().clone();
                    rebuild.iter().for_each(|rebuild| _ = rebuild.work(scratch, 8));
                    as_writer(scratch);
                }
            }
            Action::Save if !self.is_saving.replace(true) => {
                self.save();
                self.is_saving.set(false);
            }
            Action::Restart if !is_nested => self.restart(),
            Action::Fork if !is_nested => self.fork(scratch),
            Action::Search { id } => self.search(id, scratch),
            Action::Heal => assert_eq!(self.column().heal(scratch).1, 0, "the safety net has caught something"),
            Action::StartRebuild { .. } | Action::Save | Action::Restart | Action::Fork => {}
        }
    }

    /// Plays the next steps.
    fn play(self: &Rc<Self>, count: usize, is_nested: bool) {
        let mut scratch = SCRATCHES.with_borrow_mut(Vec::pop).unwrap_or_default();
        for _ in 0..count {
            let Some(Step { action, nested, place }) = self.steps.borrow_mut().pop_front() else { break };
            // An inverted file is saved under a lock, and a start has no other threads.
            let is_inverted = self.column().dense().is_some_and(|index| index.is_inverted());
            let is_atomic =
                matches!(action, Action::Restart | Action::Fork) || (is_inverted && matches!(action, Action::Save));
            let world = Rc::clone(self);
            let others = move || world.play(if is_atomic { 0 } else { nested }, true);
            interrupting(place, others, || self.act(action, &mut scratch, is_nested));
            self.check();
        }
        SCRATCHES.with_borrow_mut(|scratches| scratches.push(scratch));
    }

    fn check(&self) {
        let rebuild = self.rebuild.borrow().clone();
        for column in rebuild.iter().map(|rebuild| rebuild.column()).chain([&self.column()]) {
            column.validate().unwrap();
            assert_eq!(column.dense().map(|index| unreached(index)).unwrap_or_default(), []);
        }
        assert!(self.locations.borrow().values().all(|slot| self.column().has(*slot)));
    }

    /// Does all pending work, after which everything is indexed and no slot is lost.
    fn finish(self: &Rc<Self>) {
        let mut scratch = SCRATCHES.with_borrow_mut(Vec::pop).unwrap_or_default();
        for _ in 0..1_000 {
            if self.rebuild.borrow().is_some() {
                self.act(Action::Rebuild { steps: 1 }, &mut scratch, false);
            }
        }
        assert!(self.rebuild.borrow().is_none(), "a rebuild ends");
        for _ in 0..2 {
            self.column().set_repairs(Repairs::Now);
            while self.column().work(&mut scratch, 100) > 0 {}
        }
        self.check();
        assert_eq!(self.column().heal(&mut scratch), (false, 0));
        let (slots, count) = (self.slots(), self.store.lock().len());
        assert_eq!(
            (self.column().indexed_len(), slots.live_count(), slots.bound() - slots.free_count()),
            (count, count, count)
        );
        SCRATCHES.with_borrow_mut(|scratches| scratches.push(scratch));
    }
}

fn is_indexed(column: &Column, slot: Slot) -> bool {
    match column {
        Column::Multi(index) => dense::tests::is_indexed(index, slot),
        _ => dense::tests::is_indexed(column.dense().unwrap(), slot),
    }
}

fn steps(size: u64) -> impl Strategy<Value = Vec<Step>> {
    let range = move || (0..size, prop_oneof![1..4_u64, 1..size / 2]);
    let action = prop_oneof![
        4 => (range(), 0..TOPICS).prop_map(|((first, count), topic)| Action::Upsert { first, count, topic }),
        4 => range().prop_map(|(first, count)| Action::Delete { first, count }),
        3 => range().prop_map(|(first, count)| Action::Move { first, count }),
        1 => Just(Action::Compact),
        8 => (1..size as usize).prop_map(|units| Action::Work { units }),
        3 => Just(Action::StartSweep),
        1 => (0..8_u8).prop_map(|changes| Action::StartRebuild { changes }),
        1 => Just(Action::HurryRebuild),
        3 => (1..6_usize).prop_map(|steps| Action::Rebuild { steps }),
        1 => Just(Action::Save),
        1 => Just(Action::Restart),
        1 => Just(Action::Fork),
        2 => (0..size).prop_map(|id| Action::Search { id }),
        1 => Just(Action::Heal),
    ];
    let step = (action, 0..4_usize, prop_oneof![0..4_usize, 0..40_usize]);
    prop::collection::vec(step.prop_map(|(action, nested, place)| Step { action, nested, place }), 1..32)
}

/// Plays so many histories, each of which begins with `size` indexed points.
fn simulate(kind: Kind, size: u64, histories: u32) {
    let mut config = ProptestConfig { failure_persistence: None, max_shrink_iters: 4_000, ..ProptestConfig::default() };
    config.cases = histories * config.cases / 256;
    if config.rng_seed == RngSeed::Random {
        config.rng_seed = RngSeed::Fixed(1);
    }
    // A checkpoint syncs its files, which takes no time in memory.
    let folder = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap();
    let outcome = TestRunner::new(config).run(&(prop::sample::select(&METRICS[..]), steps(size)), |(metric, steps)| {
        let world = Rc::new(World::new(folder.path(), kind, metric));
        let topics =
            (0..TOPICS).map(|topic| Action::Upsert { first: topic * size / TOPICS, count: size / TOPICS, topic });
        let start =
            topics.chain([Action::Work { units: usize::MAX }]).map(|action| Step { action, nested: 0, place: 0 });
        world.steps.borrow_mut().extend(start.chain(steps));
        world.play(usize::MAX, false);
        world.finish();
        Ok(())
    });
    outcome.unwrap_or_else(|failure| panic!("{failure}"));
}

#[test]
fn graphs_keep_their_invariants() {
    simulate(Kind::Graph, 40, 2_000);
}

#[test]
fn graphs_of_quantized_vectors_keep_their_invariants() {
    simulate(Kind::QuantizedGraph, 160, 300);
}

#[test]
fn graphs_that_read_vectors_from_the_store_keep_their_invariants() {
    simulate(Kind::GraphOnDisk, 40, 500);
}

#[test]
fn inverted_files_keep_their_invariants() {
    simulate(Kind::Inverted, 400, 100);
}

#[test]
fn lists_of_multivectors_keep_their_invariants() {
    simulate(Kind::Multi, 600, 100);
}
