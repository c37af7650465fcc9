//! Shards whose points move: to lower slots after deletions, and to files when memory runs out.

use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use quiver_core::index::{IndexParams, QuantizationParams, Stop, Tuning, VectorStorage};
use quiver_model::write::UpsertMode;
use quiver_model::{
    Metric, Payload, PayloadSelector, Point, PointId, PointOp, PointSelector, ShardId, Slot, Vector, VectorSelector,
};
use quiver_paging::pager::{Part, Spill};
use quiver_storage::PointDb;

use crate::tests::{DB, Reference, Rng, change_mapped_where, check_equal, settings};
use crate::*;

const DIM: usize = 96;

pub(crate) struct Fixture {
    pub(crate) shard: Arc<Shard>,
    pub(crate) reference: Reference,
    pub(crate) settings: ShardSettings,
    applied: u64,
    random: fastrand::Rng,
    pub(crate) db: PointDb,
    pub(crate) folder: tempfile::TempDir,
}

impl Fixture {
    /// With the vectors of other tests, and one of [`DIM`] numbers named `wide`.
    pub(crate) fn new(spill: Option<Spill>) -> Fixture {
        let folder = tempfile::tempdir().unwrap();
        let db = PointDb::open(&folder.path().join("kvdb"), &DB).unwrap();
        let mut settings = ShardSettings { spill: spill.map(Arc::new), ..settings(folder.path(), true) };
        settings.vectors.insert("wide".to_owned(), wide(VectorStorage::default()));
        let shard = Arc::new(Shard::open(db.shard(ShardId(1)), settings.clone()).unwrap());
        let (reference, random) = (Reference::default(), fastrand::Rng::with_seed(1));
        Fixture { shard, reference, settings, applied: 0, random, db, folder }
    }

    pub(crate) fn apply(&mut self, op: &PointOp) {
        self.reference.apply(op);
        self.applied += 1;
        let entry = Entry { index: self.applied, command: Some(&encode_command(op)) };
        self.shard.apply(&[entry], &self.applied.to_be_bytes()).unwrap();
    }

    /// In a space of eight dimensions, as embeddings nearly are.
    fn vector(&mut self) -> Vector {
        let numbers: Vec<f32> = (0..8).map(|_| self.random.f32()).collect();
        Vector::Dense(numbers.into_iter().cycle().take(DIM).collect())
    }

    /// Points with the vector `wide`, and whatever `more` adds.
    pub(crate) fn upsert(&mut self, ids: std::ops::Range<u64>, mut more: impl FnMut(&mut Point)) {
        let point = |id| {
            let vectors = [("wide".to_owned(), self.vector())].into();
            let mut point = Point { id: PointId::Num(id), vectors, payload: Payload::default() };
            more(&mut point);
            point
        };
        let points = ids.map(point).collect();
        self.apply(&PointOp::Upsert { points, mode: UpsertMode::Upsert, update_filter: None });
    }

    /// The same, and indexes them.
    pub(crate) fn add(&mut self, ids: std::ops::Range<u64>, mut more: impl FnMut(&mut Point)) {
        for first in ids.clone().step_by(1_000) {
            self.upsert(first..ids.end.min(first + 1_000), &mut more);
            self.settle();
        }
    }

    pub(crate) fn delete_every_other(&mut self) {
        let ids = self.reference.0.keys().step_by(2).cloned().collect();
        self.apply(&PointOp::Delete { select: PointSelector::Ids(ids) });
        self.settle();
        assert!(self.shard.has_many_free_slots());
    }

    pub(crate) fn settle(&self) {
        while self.shard.index_work(64) > 0 {}
    }

    fn compact(&self) {
        while self.shard.has_many_free_slots() {
            self.shard.compact();
            self.settle();
        }
    }

    pub(crate) fn reopen(&mut self) {
        self.shard.checkpoint().unwrap();
        self.reopen_without_checkpoint();
    }

    pub(crate) fn reopen_without_checkpoint(&mut self) {
        self.shard = Arc::new(Shard::open(self.db.shard(ShardId(1)), self.settings.clone()).unwrap());
        assert!(self.shard.rebuild_reasons().is_empty());
    }

    pub(crate) fn recall(&mut self) -> f64 {
        let mut found = 0;
        for _ in 0..50 {
            let query = self.vector();
            let truth = nearest(&self.shard, &query, true);
            found += nearest(&self.shard, &query, false).iter().filter(|id| truth.contains(id)).count();
        }
        found as f64 / 500.0
    }
}

pub(crate) fn wide(storage: VectorStorage) -> VectorSettings {
    VectorSettings::Dense(IndexParams { dim: DIM, metric: Metric::Euclid, m: 16, ef_construction: 40, storage })
}

pub(crate) fn nearest(shard: &Shard, vector: &Vector, exact: bool) -> Vec<PointId> {
    let codes = QuantizationParams::default();
    let query = Nearest { using: "wide", vector, filter: None, k: 10, ef: Some(40), exact, indexed_only: false, codes };
    shard.search(&query, &Stop::new()).unwrap().hits.into_iter().map(|hit| hit.id).collect()
}

fn bytes(shard: &Shard) -> u64 {
    let memory = shard.memory();
    let of = memory.of_indexes();
    (of.vectors + of.codes + of.links + of.slots + memory.ids).memory_bytes
}

#[test]
fn the_memory_of_deleted_points_is_given_back_and_the_others_are_found_as_before() {
    let mut fixture = Fixture::new(None);
    fixture.add(0..16_000, |_| {});
    assert!(!fixture.shard.has_many_free_slots() && !fixture.shard.compact());
    let full = bytes(&fixture.shard);
    fixture.delete_every_other();
    assert!(bytes(&fixture.shard) > full * 9 / 10);
    fixture.compact();
    let half = bytes(&fixture.shard);
    assert!(half < full * 6 / 10, "{half} of {full}");
    for _ in 0..2 {
        fixture.shard.validate().unwrap();
        assert_eq!(fixture.shard.status().tail_vector_count, 0);
        let recall = fixture.recall();
        assert!(recall >= 0.98, "{recall}");
        fixture.reopen();
    }
    assert_eq!(fixture.shard.state.slots.bound(), 8_000, "the checkpoint has no released slots");
    fixture.add(16_000..24_000, |_| {});
    fixture.shard.validate().unwrap();
    assert_eq!(fixture.shard.state.slots.bound(), 16_000);
}

#[test]
fn points_of_every_kind_are_whole_and_found_while_they_move() {
    let (mut fixture, mut rng) = (Fixture::new(None), Rng(5));
    fixture.add(0..2_400, |point| {
        let PointId::Num(number) = point.id else { unreachable!() };
        point.vectors.extend(rng.vectors());
        point.payload = rng.payload();
        if number % 3 == 0 {
            point.id = PointId::from_text(&format!("point {number}")).unwrap();
        }
    });
    fixture.delete_every_other();
    let points: Vec<Point> = fixture.reference.0.values().cloned().collect();
    let ids: Vec<PointId> = points.iter().map(|point| point.id.clone()).collect();
    let versions = fixture.shard.versions_of(&ids);
    let (shard, is_done) = (Arc::clone(&fixture.shard), AtomicBool::new(false));
    std::thread::scope(|scope| {
        scope.spawn(|| {
            for point in points.iter().cycle().take_while(|_| !is_done.load(Ordering::Relaxed)) {
                let id = std::slice::from_ref(&point.id);
                let records = shard.get(id, &PayloadSelector::None, &VectorSelector::All).unwrap();
                assert_eq!(records[0].vectors.as_ref(), Some(&point.vectors));
                assert_eq!(nearest(&shard, &point.vectors["wide"], true)[0], point.id);
            }
        });
        let compacted = scope.spawn(|| fixture.compact()).join();
        is_done.store(true, Ordering::Relaxed);
        compacted.unwrap();
    });
    assert_eq!(shard.state.slots.live().iter().last(), Some(Slot(1_199)));
    assert_eq!(shard.versions_of(&ids), versions);
    shard.validate().unwrap();
    check_equal(&shard, &fixture.reference, &mut rng);
}

#[test]
fn vectors_on_disk_and_checkpoints_shrink_after_deletions_and_grow_again() {
    for is_inverted in [false, true] {
        let mut fixture = Fixture::new(None);
        let storage = VectorStorage { vectors_on_disk: true, is_inverted, ..VectorStorage::default() };
        fixture.settings.vectors.insert("wide".to_owned(), wide(storage));
        fixture.shard.reconfigure(&fixture.settings.vectors).unwrap();
        fixture.reopen();
        let vectors = |fixture: &Fixture| fixture.shard.vector_memory()["wide"].vectors;
        fixture.add(0..14_000, |_| {});
        fixture.shard.checkpoint().unwrap();
        let full = vectors(&fixture).file_bytes;
        let ids = (0..14_000).filter(|id| id % 50 != 0).map(PointId::Num).collect();
        fixture.apply(&PointOp::Delete { select: PointSelector::Ids(ids) });
        fixture.settle();
        for _ in 0..4 {
            if fixture.shard.has_oversized_checkpoint() {
                fixture.shard.checkpoint().unwrap();
            }
            fixture.shard.compact();
            fixture.settle();
        }
        assert!(!fixture.shard.has_oversized_checkpoint() && !fixture.shard.has_many_free_slots());
        assert!(vectors(&fixture).file_bytes < full / 20, "{:?} of {full}", vectors(&fixture));
        fixture.add(14_000..18_000, |_| {});
        assert!(vectors(&fixture).memory_bytes < 1 << 20, "new vectors have no copies");
        fixture.shard.validate().unwrap();
        fixture.reopen();
        fixture.shard.validate().unwrap();
    }
}

#[test]
fn a_checkpoint_with_the_file_of_a_removed_index_is_oversized() {
    let mut fixture = Fixture::new(None);
    fixture.add(0..10, |_| {});
    fixture.shard.checkpoint().unwrap();
    assert!(!fixture.shard.has_oversized_checkpoint());
    fixture.settings.vectors.remove("wide");
    fixture.shard.reconfigure(&fixture.settings.vectors).unwrap();
    assert!(fixture.shard.has_oversized_checkpoint());
    fixture.shard.checkpoint().unwrap();
    assert!(!fixture.shard.has_oversized_checkpoint());
}

#[test]
fn linked_points_stay_where_they_are_while_linking_is_off() {
    let mut fixture = Fixture::new(None);
    fixture.add(0..2_400, |_| {});
    fixture.delete_every_other();
    fixture.shard.tune(&[("wide".to_owned(), Tuning { is_linking: false, scan_bytes: 0 })].into());
    assert!(!fixture.shard.compact());
    fixture.settle();
    assert_eq!(fixture.shard.status().indexed_vector_count, 1_200);
}

#[test]
fn field_indexes_give_back_the_memory_of_deleted_points() {
    let mut fixture = Fixture::new(None);
    fixture.add(0..10_000, |point| {
        point.payload.0.insert("color".to_owned(), format!("{:>400}", point.id.to_string()).into());
    });
    let bytes = |shard: &Shard| shard.memory().fields.values().map(|usage| usage.memory_bytes).sum::<u64>();
    let full = bytes(&fixture.shard);
    // So few that the deletions themselves begin no compaction.
    fixture.apply(&PointOp::Delete { select: PointSelector::Ids((0..10_000).step_by(4).map(PointId::Num).collect()) });
    assert!(full > 4_000_000 && bytes(&fixture.shard) >= full, "{} of {full}", bytes(&fixture.shard));
    fixture.shard.compact_fields();
    assert!(bytes(&fixture.shard) < full * 9 / 10, "{} of {full}", bytes(&fixture.shard));
    fixture.shard.validate().unwrap();
}

/// As when it was written between the two steps of a move.
#[test]
fn a_point_with_two_slots_in_a_checkpoint_has_one_afterwards() {
    let mut fixture = Fixture::new(None);
    fixture.add(0..10, |_| {});
    for version in [0, 1, 2] {
        fixture.shard.state.slots.allocate(PointId::Num(version), version).unwrap();
    }
    fixture.reopen();
    fixture.shard.validate().unwrap();
}

#[test]
fn vectors_then_links_then_codes_leave_the_memory_as_it_runs_out() {
    let (shard, limit) = (Arc::new(OnceLock::<Weak<Shard>>::new()), Arc::new(AtomicI64::new(i64::MAX)));
    let room = {
        let (shard, limit) = (Arc::clone(&shard), Arc::clone(&limit));
        let used = move || {
            let shard = shard.get()?.upgrade()?;
            // Not `Shard::memory`: a writer that makes room holds what that needs.
            let index = Arc::clone(shard.state.columns.read()["wide"].dense()?);
            Some(index.mapped_bytes() as i64)
        };
        move || limit.load(Ordering::Relaxed) - used().unwrap_or(0)
    };
    let mut fixture = Fixture::new(Some(Spill::new(Box::new(room), 0)));
    shard.set(Arc::downgrade(&fixture.shard)).unwrap();
    let spill = fixture.settings.spill.clone().unwrap();
    let are_moved = || [Part::Vectors, Part::Links, Part::Codes].map(|part| spill.moved_bytes(part) > 0);
    limit.store(10 << 20, Ordering::Relaxed);
    fixture.add(0..10_000, |_| {});
    assert_eq!(are_moved(), [false; 3]);
    fixture.add(10_000..30_000, |_| {});
    assert_eq!(are_moved(), [true, false, false], "by the writer alone");
    fixture.shard.follow_memory();
    let used = fixture.shard.state.column("wide").unwrap().dense().unwrap().mapped_bytes() as i64;
    for (limit_bytes, moved) in [(used - 1, [true, true, false]), (0, [true; 3])] {
        limit.store(limit_bytes, Ordering::Relaxed);
        spill.make_room();
        assert_eq!(are_moved(), moved);
    }
    fixture.add(30_000..32_000, |_| {});
    fixture.shard.validate().unwrap();
    let recall = fixture.recall();
    assert!(recall >= 0.98, "{recall}");
}

#[test]
fn a_change_to_on_disk_and_one_back_keep_the_graph() {
    let mut fixture = Fixture::new(None);
    fixture.add(0..6_000, |_| {});
    let query = fixture.vector();
    let (before, in_memory) = (nearest(&fixture.shard, &query, false), bytes(&fixture.shard));
    let mut vectors = fixture.settings.vectors.clone();
    let storage = VectorStorage { vectors_on_disk: true, links_on_disk: true, ..VectorStorage::default() };
    vectors.insert("wide".to_owned(), wide(storage));
    fixture.shard.reconfigure(&vectors).unwrap();
    assert_eq!((fixture.shard.status().tail_vector_count, nearest(&fixture.shard, &query, false)), (0, before.clone()));
    fixture.shard.follow_memory();
    let on_disk = fixture.shard.vector_memory()["wide"];
    assert!(on_disk.vectors.mapped_bytes + on_disk.links.mapped_bytes + on_disk.codes.file_bytes == 0, "{on_disk:?}");
    assert!(bytes(&fixture.shard) < in_memory * 6 / 10);
    fixture.shard.reconfigure(&fixture.settings.vectors).unwrap();
    assert_eq!(fixture.shard.status().tail_vector_count, 0);
    fixture.settle();
    let back = fixture.shard.vector_memory()["wide"];
    assert_eq!((nearest(&fixture.shard, &query, false), (back.vectors + back.links).file_bytes), (before, 0));
    fixture.shard.validate().unwrap();
}

#[test]
fn damaged_links_in_files_lead_to_no_point_that_is_not_there() {
    let mut fixture = Fixture::new(None);
    let storage = VectorStorage { links_on_disk: true, ..VectorStorage::default() };
    fixture.settings.vectors.insert("wide".to_owned(), wide(storage));
    fixture.reopen();
    fixture.add(0..1_000, |_| {});
    let deleted = fixture.reference.0[&PointId::Num(700)].vectors["wide"].clone();
    let ids = (700..800).map(PointId::Num).collect();
    fixture.apply(&PointOp::Delete { select: PointSelector::Ids(ids) });
    fixture.settle();
    // A cell is the slot plus one. A word has three of 21 bits.
    const CELL_MAX: u32 = (1 << 21) - 1;
    let change = |from: u32, to: u32| {
        let changed = |(nth, word): (usize, &[u8; 8])| {
            let word = u64::from_le_bytes(*word);
            let shift = [0, 21, 42].into_iter().find(|shift| (word >> shift) as u32 & CELL_MAX == from)?;
            Some((nth * 8, (word ^ (u64::from(from ^ to) << shift)).to_le_bytes().to_vec()))
        };
        let changes = |bytes: &[u8]| bytes.as_chunks::<8>().0.iter().enumerate().filter_map(changed).collect();
        change_mapped_where(fixture.folder.path(), changes);
    };
    for id in nearest(&fixture.shard, &deleted, true).into_iter().take(3) {
        change(fixture.shard.state.location_of(&id).unwrap().slot.0 + 1, 701);
    }
    change(334, CELL_MAX - 7);
    let found = nearest(&fixture.shard, &deleted, false);
    assert!(found.len() == 10 && !found.contains(&PointId::Num(700)), "{found:?}");
    fixture.add(1_000..2_000, |_| {});
    let recall = fixture.recall();
    assert!(recall >= 0.95, "{recall}");
}
