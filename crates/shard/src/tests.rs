//! Compares a shard with a model: both get the same seeded commands, through restarts, checkpoints and index work.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::atomic::Ordering;

use quiver_core::index::{Column, IndexParams, QuantizationParams, SparseCounts, Stop, VectorStorage};
use quiver_model::field_index::{FieldIndexKind, IntegerParams, KeywordParams};
use quiver_model::ids::ShardId;
use quiver_model::vector::normalize_rows;
use quiver_model::write::{PointVectors, UpsertMode};
use quiver_model::{
    Condition, Filter, Metric, MultiVector, NamedVectors, Payload, PayloadSelector, Point, PointId, PointOp,
    PointSelector, SparseVector, Vector, VectorSelector,
};
use quiver_storage::{DbSettings, PointDb, PointHead};
use serde_json::json;

use super::*;
use crate::PART_POINTS_MAX;
use crate::command::PART_BYTES_MAX;

pub(crate) const DB: DbSettings = DbSettings { block_cache_bytes: 1 << 20, memtable_bytes: 1 << 20, reserve_bytes: 0 };
const DIM: usize = 4;
const IDS: u64 = 60;

/// A small deterministic generator (xorshift64*), so that a seed is a test case.
pub(crate) struct Rng(pub(crate) u64);

impl Rng {
    pub(crate) fn next(&mut self) -> u64 {
        self.0 ^= self.0 >> 12;
        self.0 ^= self.0 << 25;
        self.0 ^= self.0 >> 27;
        self.0.wrapping_mul(0x2545_F491_4F6C_DD1D)
    }
    pub(crate) fn below(&mut self, n: u64) -> u64 {
        self.next() % n
    }
    fn id(&mut self) -> PointId {
        let n = self.below(IDS);
        match n % 3 {
            0 => PointId::Uuid(uuid::Uuid::from_u128(u128::from(n) << 64)),
            1 => PointId::Num(n),
            _ => PointId::from_text(&format!("{n:b}")).unwrap(),
        }
    }
    fn numbers(&mut self) -> Vec<f32> {
        (0..DIM).map(|_| self.below(2_000) as f32 / 1_000.0 - 1.0).collect()
    }
    fn vector(&mut self) -> Vector {
        Vector::Dense(self.numbers())
    }
    fn sparse(&mut self) -> Vector {
        let entries: BTreeMap<u32, f32> =
            (0..self.below(4)).map(|_| (self.below(12) as u32, self.below(9) as f32 / 4.0 - 1.0)).collect();
        Vector::Sparse(SparseVector::new(entries.into_iter().collect()).unwrap())
    }
    pub(crate) fn vectors(&mut self) -> NamedVectors {
        let mut vectors = NamedVectors::new();
        if self.below(8) != 0 {
            vectors.insert(String::new(), self.vector());
        }
        if self.below(2) == 0 {
            vectors.insert("other".to_owned(), self.vector());
        }
        if self.below(2) == 0 {
            vectors.insert("sparse".to_owned(), self.sparse());
        }
        if self.below(3) == 0 {
            let rows = (0..=self.below(3)).flat_map(|_| self.numbers()).collect();
            vectors.insert("multi".to_owned(), Vector::Multi(MultiVector::new(DIM, rows).unwrap()));
        }
        vectors
    }
    pub(crate) fn payload(&mut self) -> Payload {
        let color = ["red", "green", "blue"][self.below(3) as usize];
        payload(json!({"color": color, "n": self.below(10)}))
    }
    fn select(&mut self) -> PointSelector {
        if self.below(3) == 0 {
            PointSelector::Filter(color_is(["red", "green", "blue"][self.below(3) as usize]))
        } else {
            PointSelector::Ids((0..=self.below(3)).map(|_| self.id()).collect())
        }
    }
    pub(crate) fn op(&mut self) -> PointOp {
        match self.below(10) {
            0..=3 => {
                let mut points: BTreeMap<PointId, Point> = BTreeMap::new();
                for _ in 0..=self.below(6) {
                    let id = self.id();
                    points.insert(id.clone(), Point { id, vectors: self.vectors(), payload: self.payload() });
                }
                let mode = [UpsertMode::Upsert, UpsertMode::Upsert, UpsertMode::InsertOnly, UpsertMode::UpdateOnly]
                    [self.below(4) as usize];
                let update_filter = (self.below(4) == 0).then(|| color_is("red"));
                PointOp::Upsert { points: points.into_values().collect(), mode, update_filter }
            }
            4 => PointOp::Delete { select: self.select() },
            5 => PointOp::UpdateVectors {
                points: vec![PointVectors { id: self.id(), vectors: self.vectors() }],
                update_filter: None,
            },
            6 => PointOp::DeleteVectors { select: self.select(), names: vec!["other".to_owned()] },
            7 => {
                PointOp::SetPayload { select: self.select(), payload: payload(json!({"n": self.below(10)})), key: None }
            }
            8 => PointOp::OverwritePayload { select: self.select(), payload: self.payload(), key: None },
            _ => PointOp::ClearPayload { select: self.select() },
        }
    }
}

pub(crate) fn payload(value: serde_json::Value) -> Payload {
    match value {
        serde_json::Value::Object(map) => Payload(map),
        other => panic!("not an object: {other}"),
    }
}

pub(crate) fn color_is(color: &str) -> Filter {
    use quiver_model::filter::{FieldCondition, Match, Predicate};
    let predicates = vec![Predicate::Match(Match::Keyword(color.to_owned()))];
    let condition = FieldCondition { key: "color".parse().unwrap(), predicates };
    Filter { must: vec![Condition::Field(condition)], ..Filter::default() }
}

/// The model: points in a map.
#[derive(Default)]
pub(crate) struct Reference(pub(crate) BTreeMap<PointId, Point>);

impl Reference {
    fn has_color(point: &Point, color: &str) -> bool {
        point.payload.0.get("color") == Some(&json!(color))
    }
    fn filter_color(filter: &Filter) -> String {
        use quiver_model::filter::{FieldCondition, Match, Predicate};
        match filter.must.as_slice() {
            [Condition::Field(FieldCondition { predicates, .. })] => match predicates.as_slice() {
                [Predicate::Match(Match::Keyword(color))] => color.clone(),
                other => panic!("{other:?}"),
            },
            other => panic!("{other:?}"),
        }
    }
    fn selected(&self, select: &PointSelector) -> (Vec<PointId>, Vec<PointId>) {
        match select {
            PointSelector::Ids(ids) => {
                let mut unique = ids.clone();
                let mut seen = std::collections::HashSet::new();
                unique.retain(|id| seen.insert(id.clone()));
                unique.into_iter().partition(|id| self.0.contains_key(id))
            }
            PointSelector::Filter(filter) => {
                let color = Self::filter_color(filter);
                let present = self.0.values().filter(|p| Self::has_color(p, &color)).map(|p| p.id.clone()).collect();
                (present, Vec::new())
            }
        }
    }
    pub(crate) fn apply(&mut self, op: &PointOp) -> Vec<PointId> {
        match op {
            PointOp::Upsert { points, mode, update_filter } => {
                for point in points {
                    let write = match (self.0.get(&point.id), mode) {
                        (Some(_), UpsertMode::InsertOnly) | (None, UpsertMode::UpdateOnly) => false,
                        (Some(old), _) => update_filter.as_ref().is_none_or(|_| Self::has_color(old, "red")),
                        (None, _) => true,
                    };
                    if write {
                        self.0.insert(point.id.clone(), point.clone());
                    }
                }
                Vec::new()
            }
            PointOp::Delete { select } => {
                for id in self.selected(select).0 {
                    self.0.remove(&id);
                }
                Vec::new()
            }
            PointOp::UpdateVectors { points, .. } => {
                let mut missing = Vec::new();
                for change in points {
                    match self.0.get_mut(&change.id) {
                        Some(point) => point.vectors.extend(change.vectors.clone()),
                        None => missing.push(change.id.clone()),
                    }
                }
                missing
            }
            PointOp::DeleteVectors { select, names } => {
                self.edit(select, |point| names.iter().for_each(|name| drop(point.vectors.remove(name))))
            }
            PointOp::SetPayload { select, payload, .. } => self.edit(select, |point| {
                point.payload.0.extend(payload.0.clone());
            }),
            PointOp::OverwritePayload { select, payload, .. } => {
                self.edit(select, |point| point.payload = payload.clone())
            }
            PointOp::DeletePayload { .. } => unreachable!("not generated"),
            PointOp::ClearPayload { select } => self.edit(select, |point| point.payload = Payload::default()),
        }
    }
    fn edit(&mut self, select: &PointSelector, edit: impl Fn(&mut Point)) -> Vec<PointId> {
        let (present, missing) = self.selected(select);
        for id in present {
            edit(self.0.get_mut(&id).unwrap());
        }
        missing
    }
}

/// With or without indexes of the filtered fields, which must not change any result.
pub(crate) fn settings(dir: &std::path::Path, is_indexed: bool) -> ShardSettings {
    let graph = |metric| IndexParams { dim: DIM, metric, m: 4, ef_construction: 16, storage: VectorStorage::default() };
    ShardSettings {
        vectors: [
            (String::new(), VectorSettings::Dense(graph(Metric::Euclid))),
            ("other".to_owned(), VectorSettings::Dense(graph(Metric::Dot))),
            ("multi".to_owned(), VectorSettings::Multi(graph(Metric::Dot))),
            ("sparse".to_owned(), VectorSettings::Sparse),
        ]
        .into(),
        tuning: BTreeMap::new(),
        fields: if is_indexed {
            let keyword = FieldIndexKind::Keyword(KeywordParams::default());
            let integer = FieldIndexKind::Integer(IntegerParams::default());
            [("color".parse().unwrap(), keyword.into()), ("n".parse().unwrap(), integer.into())].into()
        } else {
            BTreeMap::new()
        },
        index_dir: dir.join("index"),
        spill: None,
    }
}

pub(crate) fn check_equal(shard: &Shard, reference: &Reference, rng: &mut Rng) {
    let stop = Stop::new();
    let ids: Vec<PointId> = reference.0.keys().cloned().collect();
    assert_eq!(shard.count(None, &stop).unwrap(), ids.len() as u64);
    assert_eq!(shard.scroll(None, usize::MAX, None, &stop).unwrap(), ids);
    let records = shard.get(&ids, &PayloadSelector::All, &VectorSelector::All).unwrap();
    for (record, point) in records.iter().zip(reference.0.values()) {
        assert_eq!(record.id, point.id);
        assert_eq!(record.payload.as_ref(), Some(&point.payload), "{}", point.id);
        assert_eq!(record.vectors.as_ref(), Some(&point.vectors), "{}", point.id);
    }
    let red = color_is("red");
    let red_ids: Vec<PointId> =
        reference.0.values().filter(|p| Reference::has_color(p, "red")).map(|p| p.id.clone()).collect();
    assert_eq!(shard.scroll(None, usize::MAX, Some(&red), &stop).unwrap(), red_ids);
    assert_eq!(shard.count(Some(&red), &stop).unwrap(), red_ids.len() as u64);
    let multi = Vector::Multi(MultiVector::new(DIM, [rng.numbers(), rng.numbers()].concat()).unwrap());
    let queries = [("", rng.vector()), ("sparse", rng.sparse()), ("multi", multi)];
    for filter in [None, Some(&red)] {
        for (using, query) in &queries {
            let of_filter = reference.0.values().filter(|p| filter.is_none() || Reference::has_color(p, "red"));
            let mut want: Vec<f32> = of_filter.filter_map(|p| distance(query, p.vectors.get(*using)?)).collect();
            want.sort_by(f32::total_cmp);
            want.truncate(5);
            for exact in [true, false] {
                let nearest = Nearest {
                    using,
                    vector: query,
                    filter,
                    k: 5,
                    ef: Some(200),
                    exact,
                    indexed_only: false,
                    codes: QuantizationParams::default(),
                };
                let found = shard.search(&nearest, &stop).unwrap();
                assert_eq!(found.hits.len(), want.len(), "{using}");
                for (hit, distance) in found.hits.iter().zip(&want) {
                    assert!((hit.distance - distance).abs() < 1e-5, "{using}: {:?} != {want:?}", found.hits);
                }
            }
        }
    }
    for corpus in [None, Some(&red)] {
        let of_corpus = reference.0.values().filter(|p| corpus.is_none() || Reference::has_color(p, "red"));
        let vectors: Vec<&SparseVector> = of_corpus
            .filter_map(|p| match p.vectors.get("sparse") {
                Some(Vector::Sparse(vector)) => Some(vector),
                _ => None,
            })
            .collect();
        let having = |index: u32| vectors.iter().filter(|vector| vector.indices().contains(&index)).count() as u64;
        let want = SparseCounts { vectors: vectors.len() as u64, having: vec![having(3), having(99), having(3)] };
        assert_eq!(shard.sparse_counts("sparse", &[3, 99, 3], corpus, &stop).unwrap(), want);
    }
}

/// The distance by its definition; `None` for sparse vectors without a common index.
fn distance(query: &Vector, stored: &Vector) -> Option<f32> {
    let dot = |a: &[f32], b: &[f32]| a.iter().zip(b).map(|(a, b)| a * b).sum::<f32>();
    match (query, stored) {
        (Vector::Dense(query), Vector::Dense(stored)) => {
            Some(query.iter().zip(stored).map(|(a, b)| (a - b) * (a - b)).sum())
        }
        (Vector::Sparse(query), Vector::Sparse(stored)) => {
            let of = |index| stored.iter().find(|(of, _)| *of == index).map(|(_, value)| value);
            let products: Vec<f32> = query.iter().filter_map(|(index, weight)| Some(weight * of(index)?)).collect();
            (!products.is_empty()).then(|| -products.iter().sum::<f32>())
        }
        (Vector::Multi(query), Vector::Multi(stored)) => {
            let best = |row| stored.rows().map(|of| dot(row, of)).fold(f32::NEG_INFINITY, f32::max);
            Some(-query.rows().map(best).sum::<f32>())
        }
        _ => panic!("{query:?} and {stored:?}"),
    }
}

/// Runs `steps` random commands; every log entry since the last flush is replayed after a restart.
fn check_against_reference(seed: u64, steps: u64) {
    let dir = tempfile::tempdir().unwrap();
    let mut rng = Rng(seed | 1);
    let is_indexed = rng.below(2) == 0;
    let mut reference = Reference::default();
    let mut log: Vec<Vec<u8>> = Vec::new();
    let mut db = PointDb::open(&dir.path().join("kvdb"), &DB).unwrap();
    let mut shard = Shard::open(db.shard(ShardId(3)), settings(dir.path(), is_indexed)).unwrap();
    for step in 0..steps {
        let first = log.len() as u64 + 1;
        let ops: Vec<PointOp> = (0..=rng.below(3)).map(|_| rng.op()).collect();
        let missing: Vec<Vec<PointId>> = ops.iter().map(|op| reference.apply(op)).collect();
        log.extend(ops.iter().map(encode_command));
        let entries: Vec<Entry<'_>> = (first..)
            .zip(&log[first as usize - 1..])
            .map(|(index, command)| Entry { index, command: Some(command) })
            .collect();
        let outcomes = shard.apply(&entries, &(log.len() as u64).to_be_bytes()).unwrap();
        assert_eq!(outcomes.into_iter().map(|o| o.missing).collect::<Vec<_>>(), missing, "seed {seed} step {step}");
        match rng.below(12) {
            0 => drop(shard.index_work(64)),
            1 => shard.flush().unwrap(),
            2 => shard.checkpoint().unwrap(),
            3 => {
                // A crash loses what was not flushed, but not the log.
                drop(shard);
                damage_checkpoint(dir.path(), &mut rng);
                db = reopen(db, dir.path());
                shard = Shard::open(db.shard(ShardId(3)), settings(dir.path(), is_indexed)).unwrap();
                let position = shard.position().unwrap();
                let applied = position.map_or(0, |p| u64::from_be_bytes(p.try_into().unwrap()));
                let entries: Vec<Entry<'_>> = (applied + 1..)
                    .zip(&log[applied as usize..])
                    .map(|(index, command)| Entry { index, command: Some(command) })
                    .collect();
                shard.apply(&entries, &(log.len() as u64).to_be_bytes()).unwrap();
            }
            _ => {}
        }
        if step % 7 == 0 {
            check_equal(&shard, &reference, &mut rng);
            shard.validate().unwrap();
        }
    }
    while shard.index_work(1_000) > 0 {}
    check_equal(&shard, &reference, &mut rng);
    shard.validate().unwrap();
}

/// Changes the checkpoint in `dir` as a crash or a bad disk may: damages, truncates, removes or swaps a file, or adds
/// an incomplete checkpoint. Often changes nothing.
pub(crate) fn damage_checkpoint(dir: &std::path::Path, rng: &mut Rng) {
    let entries = |dir: &std::path::Path| {
        // The first checkpoint creates the folder.
        let files = std::fs::read_dir(dir).into_iter().flatten();
        let mut paths: Vec<PathBuf> = files.map(|entry| entry.unwrap().path()).collect();
        paths.sort();
        paths
    };
    let Some(newest) = entries(&dir.join("index")).pop() else { return };
    let files = entries(&newest);
    let victim = &files[rng.below(files.len() as u64) as usize];
    let mut bytes = std::fs::read(victim).unwrap();
    let at = rng.below(bytes.len() as u64) as usize;
    match rng.below(8) {
        0 => bytes[at] ^= 1 << rng.below(8),
        1 => bytes.truncate(at),
        2 => return std::fs::remove_file(victim).unwrap(),
        // A crash while the next checkpoint was written.
        3 => {
            let next = newest.with_file_name("checkpoint-999999");
            std::fs::create_dir(&next).unwrap();
            std::fs::copy(victim, next.join("graph--00000000")).unwrap();
            return;
        }
        4 => bytes = std::fs::read(&files[rng.below(files.len() as u64) as usize]).unwrap(),
        _ => return,
    }
    std::fs::write(victim, bytes).unwrap();
}

pub(crate) fn reopen(db: PointDb, dir: &std::path::Path) -> PointDb {
    drop(db);
    PointDb::open(&dir.join("kvdb"), &DB).unwrap()
}

/// After a restart, vectors are only linked, and payloads only read, for points that have changed.
#[test]
fn a_checkpoint_is_used_for_all_unchanged_points() {
    let dir = tempfile::tempdir().unwrap();
    let mut rng = Rng(77);
    let upsert = |ids: std::ops::Range<u64>, rng: &mut Rng| {
        let vectors = |rng: &mut Rng| {
            let multi = Vector::Multi(MultiVector::new(DIM, rng.numbers()).unwrap());
            let of = [(String::new(), rng.vector()), ("sparse".to_owned(), rng.sparse()), ("multi".to_owned(), multi)];
            NamedVectors::from(of)
        };
        let point = |n| Point { id: PointId::Num(n), vectors: vectors(rng), payload: rng.payload() };
        PointOp::Upsert { points: ids.map(point).collect(), mode: UpsertMode::Upsert, update_filter: None }
    };
    let apply = |shard: &Shard, index: u64, op: &PointOp| {
        shard.apply(&[Entry { index, command: Some(&encode_command(op)) }], &index.to_be_bytes()).unwrap();
    };
    let open = |db: &PointDb| {
        let shard = Shard::open(db.shard(ShardId(3)), settings(dir.path(), true)).unwrap();
        assert_eq!(shard.rebuild_reasons().iter().map(ToString::to_string).collect::<Vec<_>>(), [] as [String; 0]);
        shard
    };
    let mut db = PointDb::open(&dir.path().join("kvdb"), &DB).unwrap();
    let shard = Shard::open(db.shard(ShardId(3)), settings(dir.path(), true)).unwrap();
    apply(&shard, 1, &upsert(0..500, &mut rng));
    while shard.index_work(1_000) > 0 {}
    assert_eq!(shard.unsaved_field_work(), (500 / 16, 500 / 16));
    shard.checkpoint().unwrap();
    assert_eq!(shard.unsaved_field_work().0, 0);
    shard.flush().unwrap();
    drop(shard);
    db = reopen(db, dir.path());
    let shard = open(&db);
    shard.validate().unwrap();
    assert_eq!((shard.status().tail_vector_count, shard.state.field_changes.load(Ordering::Acquire)), (0, 0));
    assert_eq!(shard.index_work(1_000), 0, "there is no index work");
    // Ten payloads, twenty points with their vectors, thirty deleted.
    let ids = |ids: std::ops::Range<u64>| PointSelector::Ids(ids.map(PointId::Num).collect());
    apply(&shard, 2, &PointOp::SetPayload { select: ids(0..10), payload: payload(json!({"n": 99})), key: None });
    apply(&shard, 3, &upsert(10..30, &mut rng));
    apply(&shard, 4, &PointOp::Delete { select: ids(30..60) });
    shard.flush().unwrap();
    drop(shard);
    db = reopen(db, dir.path());
    let shard = open(&db);
    shard.validate().unwrap();
    assert_eq!(shard.state.field_changes.load(Ordering::Acquire), 30, "payloads read");
    let tails: Vec<usize> = shard.state.all_columns().iter().map(Column::tail_len).collect();
    assert!(tails.iter().all(|tail| *tail <= 20), "{tails:?} vectors wait");
    let count = shard.count(Some(&color_is("red")), &Stop::new()).unwrap();
    while shard.index_work(1_000) > 0 {}
    shard.validate().unwrap();
    assert_eq!(shard.count(Some(&color_is("red")), &Stop::new()).unwrap(), count);
}

/// As damage may leave it.
#[test]
fn a_vector_without_its_point_hides_no_others() {
    let folder = tempfile::tempdir().unwrap();
    let db = PointDb::open(&folder.path().join("kvdb"), &DB).unwrap();
    let store = db.shard(ShardId(3));
    let mut batch = store.batch();
    for id in (0..9).map(PointId::Num) {
        if id != PointId::Num(4) {
            batch.put_head(&id, &PointHead { version: 1, vectors_version: 1 });
            batch.put_payload(&id, &Payload::default());
        }
        batch.put_vector(&id, "", &Vector::Dense(vec![1.0; DIM]));
    }
    store.commit(batch).unwrap();
    let shard = Shard::open(store, settings(folder.path(), false)).unwrap();
    assert_eq!(shard.vector_counts()[""].all, 8);
    shard.validate().unwrap();
}

/// One vector among many is no reason to rebuild their posting lists.
#[test]
fn a_late_sparse_vector_is_as_good_as_indexed() {
    let folder = tempfile::tempdir().unwrap();
    let db = PointDb::open(folder.path(), &DB).unwrap();
    let shard = Shard::open(db.shard(ShardId(1)), settings(folder.path(), false)).unwrap();
    let sparse = || Vector::Sparse(SparseVector::new(vec![(7, 1.0)]).unwrap());
    let point = |id| Point {
        id: PointId::Num(id),
        vectors: [("sparse".to_owned(), sparse())].into(),
        payload: Payload::default(),
    };
    for (index, ids) in [(1_u64, 0..100), (2, 100..101)] {
        let op = PointOp::Upsert { points: ids.map(point).collect(), mode: UpsertMode::Upsert, update_filter: None };
        shard.apply(&[Entry { index, command: Some(&encode_command(&op)) }], &index.to_be_bytes()).unwrap();
        while shard.index_work(1_000) > 0 {}
    }
    let nearest = Nearest {
        using: "sparse",
        vector: &sparse(),
        filter: None,
        k: 200,
        ef: None,
        exact: false,
        indexed_only: true,
        codes: QuantizationParams::default(),
    };
    assert_eq!(shard.search(&nearest, &Stop::new()).unwrap().hits.len(), 101);
    let status = shard.status();
    assert_eq!((status.indexed_vector_count, status.tail_vector_count), (101, 0));
}

#[test]
fn random_commands_have_the_same_effect_as_on_a_model() {
    for seed in [1, 2, 3, 5, 8, 13, 21, 34] {
        check_against_reference(0x9E37_79B9_7F4A_7C15_u64.wrapping_mul(seed), 120);
    }
}

#[test]
fn many_stored_points_are_changed_in_parts() {
    const POINTS: u64 = 1_000;
    let dir = tempfile::tempdir().unwrap();
    let db = PointDb::open(&dir.path().join("kvdb"), &DB).unwrap();
    let shard = Shard::open(db.shard(ShardId(3)), settings(dir.path(), true)).unwrap();
    let mut last = 0_u64;
    // Applies them together. Returns how many batches were written, and how many points the last one has changed.
    let mut apply = |ops: &[PointOp]| {
        let commands: Vec<Vec<u8>> = ops.iter().map(encode_command).collect();
        let entries: Vec<Entry<'_>> =
            (last + 1..).zip(&commands).map(|(index, command)| Entry { index, command: Some(command) }).collect();
        last += ops.len() as u64;
        let before = shard.moment().unwrap().0;
        let outcomes = shard.apply(&entries, &last.to_be_bytes()).unwrap();
        ((shard.moment().unwrap().0 - before) / 2, outcomes.last().unwrap().changed)
    };
    let point = |n| {
        let vectors = [("other".to_owned(), Vector::Dense(vec![1.0; DIM]))].into();
        Point { id: PointId::Num(n), vectors, payload: payload(json!({"color": "red"})) }
    };
    let (points, mode) = ((0..POINTS).map(point).collect(), UpsertMode::Upsert);
    assert_eq!(apply(&[PointOp::Upsert { points, mode, update_filter: None }]), (1, POINTS));
    let red = || PointSelector::Filter(color_is("red"));
    let set = |select| PointOp::SetPayload { select, payload: payload(json!({"n": 1})), key: None };
    let parts = POINTS.div_ceil(PART_POINTS_MAX as u64);
    assert_eq!(apply(&[set(red())]), (parts, POINTS));
    assert_eq!(apply(&[set(PointSelector::Ids((0..POINTS).map(PointId::Num).collect()))]), (parts, POINTS));
    // The first command could not be repeated after a part of the second.
    assert_eq!(apply(&[set(PointSelector::Ids(vec![PointId::Num(1)])), set(red())]), (1, POINTS));
    let more = || NamedVectors::from([(String::new(), Vector::Dense(vec![2.0; DIM]))]);
    let points = (0..POINTS).map(|n| PointVectors { id: PointId::Num(n), vectors: more() }).collect();
    assert_eq!(apply(&[PointOp::UpdateVectors { points, update_filter: None }]), (parts, POINTS));
    let names = vec!["other".to_owned()];
    assert_eq!(apply(&[PointOp::DeleteVectors { select: red(), names }]), (parts, POINTS));
    shard.validate().unwrap();
    assert_eq!(apply(&[PointOp::Delete { select: red() }]), (parts, POINTS));
    assert_eq!(shard.point_count(), 0);
    // Large ones are fewer at a time.
    let text = "x".repeat(PART_BYTES_MAX / 2);
    let large = |n| Point { payload: payload(json!({"color": "red", "text": text})), ..point(n) };
    let points = (0..4).map(large).collect();
    assert_eq!(apply(&[PointOp::Upsert { points, mode, update_filter: None }]), (1, 4));
    assert_eq!(apply(&[set(red())]), (2, 4));
    assert_eq!(apply(&[set(PointSelector::Ids((0..4).map(PointId::Num).collect()))]), (2, 4));
    shard.validate().unwrap();
}

#[test]
fn settings_can_change_between_the_parts_of_a_command() {
    const POINTS: u64 = 5_000;
    let dir = tempfile::tempdir().unwrap();
    let db = PointDb::open(&dir.path().join("kvdb"), &DB).unwrap();
    let shard = Shard::open(db.shard(ShardId(3)), settings(dir.path(), false)).unwrap();
    let apply = |index: u64, op: &PointOp| {
        shard.apply(&[Entry { index, command: Some(&encode_command(op)) }], &index.to_be_bytes()).unwrap();
    };
    let point = |n| Point { id: PointId::Num(n), vectors: NamedVectors::new(), payload: Payload::default() };
    let (points, mode) = ((0..POINTS).map(point).collect(), UpsertMode::Upsert);
    apply(1, &PointOp::Upsert { points, mode, update_filter: None });
    let select = PointSelector::Ids((0..POINTS).map(PointId::Num).collect());
    let (clear, was_between) = (PointOp::ClearPayload { select }, std::sync::atomic::AtomicBool::new(false));
    let is_open = || !was_between.load(Ordering::Acquire);
    std::thread::scope(|scope| {
        let changing = scope.spawn(|| (2..100).take_while(|_| is_open()).for_each(|index| apply(index, &clear)));
        while is_open() && !changing.is_finished() {
            // As a change of the settings takes it.
            let _writer = shard.applier.hold_changes();
            let [first, last] = [0, POINTS - 1].map(|n| shard.state.location_of(&PointId::Num(n)).unwrap().version);
            was_between.store(first > last, Ordering::Release);
        }
    });
    assert!(was_between.into_inner());
    shard.validate().unwrap();
}

#[test]
fn settings_can_change_while_the_points_of_a_command_are_chosen() {
    let dir = tempfile::tempdir().unwrap();
    let db = PointDb::open(&dir.path().join("kvdb"), &DB).unwrap();
    let shard = Shard::open(db.shard(ShardId(3)), settings(dir.path(), false)).unwrap();
    let apply = |index: u64, op: &PointOp| {
        shard.apply(&[Entry { index, command: Some(&encode_command(op)) }], &index.to_be_bytes()).unwrap();
    };
    let point = Point { id: PointId::Num(1), vectors: NamedVectors::new(), payload: Payload::default() };
    apply(1, &PointOp::Upsert { points: vec![point], mode: UpsertMode::Upsert, update_filter: None });
    let by_id = Filter { must: vec![Condition::HasId([PointId::Num(1)].into())], ..Filter::default() };
    let delete = PointOp::Delete { select: PointSelector::Filter(by_id) };
    std::thread::scope(|scope| {
        // The filter needs them, and holds the lock of the field indexes meanwhile.
        let ids = shard.state.ids.write();
        let changing = scope.spawn(|| apply(2, &delete));
        while !shard.state.fields.is_locked() {
            std::thread::yield_now();
        }
        // As a change of the settings takes it.
        let is_free = shard.applier.try_hold_changes().is_some();
        drop(ids);
        changing.join().unwrap();
        assert!(is_free);
    });
    assert_eq!(shard.point_count(), 0);
}

/// A crash between two parts leaves some points changed, at the position before the change.
#[test]
fn a_change_that_is_half_done_is_completed_by_applying_it_again() {
    let (dir, mut rng) = (tempfile::tempdir().unwrap(), Rng(17));
    let db = PointDb::open(&dir.path().join("kvdb"), &DB).unwrap();
    let open = |id: u64| {
        let folder = dir.path().join(id.to_string());
        Shard::open(db.shard(ShardId(id)), settings(&folder, true)).unwrap()
    };
    let (whole, mut halted) = (open(3), open(4));
    for index in 1..200_u64 {
        let apply = |shard: &Shard, op: &PointOp, position: u64| {
            let command = encode_command(op);
            shard.apply(&[Entry { index, command: Some(&command) }], &position.to_be_bytes()).unwrap();
        };
        let op = rng.op();
        apply(&whole, &op, index);
        if !matches!(op, PointOp::Upsert { .. }) {
            let half = Filter { must: vec![Condition::Slice { total: 2, index: 1 }], ..Filter::default() };
            apply(&halted, &op.clone().within(&half), index - 1);
            drop(halted);
            halted = open(4);
        }
        apply(&halted, &op, index);
        let [one, other] = [&whole, &halted].map(|shard| shard.digests(None, u64::MAX).unwrap().0);
        assert_eq!(one, other, "after entry {index}: {op:?}");
    }
    halted.validate().unwrap();
}

/// As the settings of a vector change, and after another one was removed.
#[test]
fn slots_are_used_again_after_their_indexes_are_gone() {
    let dir = tempfile::tempdir().unwrap();
    let db = PointDb::open(&dir.path().join("kvdb"), &DB).unwrap();
    let mut settings = settings(dir.path(), false);
    let shard = Shard::open(db.shard(ShardId(3)), settings.clone()).unwrap();
    let apply = |index: u64, op: &PointOp| {
        shard.apply(&[Entry { index, command: Some(&encode_command(op)) }], &index.to_be_bytes()).unwrap();
    };
    let mut rng = Rng(5);
    let point = |n| {
        let vectors = [(String::new(), rng.vector()), ("other".to_owned(), rng.vector())].into();
        Point { id: PointId::Num(n), vectors, payload: Payload::default() }
    };
    let points = (0..200).map(point).collect();
    apply(1, &PointOp::Upsert { points, mode: UpsertMode::Upsert, update_filter: None });
    while shard.index_work(1_000) > 0 {}
    let Some(VectorSettings::Dense(params)) = settings.vectors.get_mut("") else { panic!("no dense vector") };
    params.m = 8;
    settings.vectors.remove("other");
    shard.reconfigure(&settings.vectors).unwrap();
    apply(2, &PointOp::Delete { select: PointSelector::Ids((0..200).map(PointId::Num).collect()) });
    while shard.index_work(1_000) > 0 {}
    assert_eq!((shard.state.slots.free_count(), shard.state.slots.bound()), (200, 200));
}

/// Else its other vectors would have to be linked again.
#[test]
fn a_point_keeps_its_slot_when_some_of_its_vectors_are_removed() {
    let dir = tempfile::tempdir().unwrap();
    let db = PointDb::open(&dir.path().join("kvdb"), &DB).unwrap();
    let open = |db: &PointDb| Shard::open(db.shard(ShardId(3)), settings(dir.path(), false)).unwrap();
    let shard = open(&db);
    let apply = |index: u64, op: &PointOp| {
        shard.apply(&[Entry { index, command: Some(&encode_command(op)) }], &index.to_be_bytes()).unwrap();
    };
    let mut rng = Rng(5);
    let point = |n| {
        let removed = [("other".to_owned(), rng.vector()), ("sparse".to_owned(), rng.sparse())];
        let vectors = [(String::new(), rng.vector())].into_iter().chain(removed).collect();
        Point { id: PointId::Num(n), vectors, payload: Payload::default() }
    };
    let points = (0..200).map(point).collect();
    apply(1, &PointOp::Upsert { points, mode: UpsertMode::Upsert, update_filter: None });
    while shard.index_work(1_000) > 0 {}
    shard.checkpoint().unwrap();
    let select = PointSelector::Ids((0..200).map(PointId::Num).collect());
    apply(2, &PointOp::DeleteVectors { select, names: vec!["other".to_owned(), "sparse".to_owned()] });
    let check = |shard: &Shard| {
        let counts = shard.vector_counts();
        assert_eq!((counts[""].indexed, counts["other"].all, counts["sparse"].all), (200, 0, 0));
        assert_eq!(shard.state.slots.bound(), 200);
        shard.validate().unwrap();
    };
    check(&shard);
    // The checkpoint still has them.
    shard.flush().unwrap();
    drop(shard);
    let db = reopen(db, dir.path());
    let shard = open(&db);
    check(&shard);
    while shard.index_work(1_000) > 0 {}
    check(&shard);
}

/// Every read returns a point as of one command, during writes too.
#[test]
fn concurrent_reads_of_a_point_are_consistent() {
    const WRITES: u64 = 4_000;
    let folder = tempfile::tempdir().unwrap();
    let db = PointDb::open(folder.path(), &DB).unwrap();
    let shard = Shard::open(db.shard(ShardId(1)), settings(folder.path(), false)).unwrap();
    let id = PointId::Num(7);
    let is_done = std::sync::atomic::AtomicBool::new(false);
    let read = || {
        let mut seen = 0;
        let records = shard.get(std::slice::from_ref(&id), &PayloadSelector::All, &VectorSelector::All).unwrap();
        for record in records {
            let n = record.payload.as_ref().unwrap().0.get("n").map(|n| n.as_u64().unwrap());
            let vector = record.vectors.as_ref().unwrap().get("").and_then(Vector::as_dense).map(|values| values[0]);
            assert_eq!((n.map(|n| n as f32), n.is_some()), (vector, true), "{record:?}");
            seen = n.unwrap();
        }
        seen
    };
    std::thread::scope(|scope| {
        let readers: Vec<_> = (0..3)
            .map(|_| {
                scope.spawn(|| {
                    let mut last = 0;
                    while !is_done.load(Ordering::Acquire) {
                        last = last.max(read());
                    }
                    last
                })
            })
            .collect();
        for n in 1..=WRITES {
            let op = match n % 5 {
                0 => PointOp::Delete { select: PointSelector::Ids(vec![id.clone()]) },
                _ => {
                    let vectors = [(String::new(), Vector::Dense(vec![n as f32; DIM]))].into();
                    let points = vec![Point { id: id.clone(), vectors, payload: payload(json!({"n": n})) }];
                    PointOp::Upsert { points, mode: UpsertMode::Upsert, update_filter: None }
                }
            };
            let command = encode_command(&op);
            shard.apply(&[Entry { index: n, command: Some(&command) }], &n.to_le_bytes()).unwrap();
        }
        is_done.store(true, Ordering::Release);
        for reader in readers {
            assert!(reader.join().unwrap() > 0, "a reader saw nothing");
        }
    });
}

#[test]
fn points_that_do_not_pass_are_left_out_also_while_others_change() {
    let folder = tempfile::tempdir().unwrap();
    let db = PointDb::open(folder.path(), &DB).unwrap();
    let shard = Shard::open(db.shard(ShardId(1)), settings(folder.path(), false)).unwrap();
    let ids = [PointId::Num(1), PointId::Num(2)];
    let point = |(id, color): (PointId, &str)| {
        let payload = payload(json!({"color": color}));
        Point { id, vectors: NamedVectors::new(), payload }
    };
    let put = |index: u64, colors: [&str; 2]| {
        let points = ids.clone().into_iter().zip(colors).map(point).collect();
        let command = encode_command(&PointOp::Upsert { points, mode: UpsertMode::Upsert, update_filter: None });
        shard.apply(&[Entry { index, command: Some(&command) }], &index.to_le_bytes()).unwrap();
    };
    put(1, ["red", "blue"]);

    let (blue, nothing) = (color_is("blue"), PayloadSelector::Include(Vec::new()));
    let found = |by: Option<FoundBy<'_>>, with_payload: &PayloadSelector| {
        let mut shown = Vec::new();
        let mut show = |records: Vec<crate::Record>| {
            shown.extend(records.into_iter().map(|record| record.id));
            true
        };
        shard.get_found(&ids, by, (with_payload, &VectorSelector::All), &Stop::new(), &mut show).unwrap();
        shown
    };
    let by = |since| Some(FoundBy { filter: &blue, since });
    for is_changing in [false, true] {
        // While a batch is being written, the store alone is read.
        let _changing = is_changing.then(|| shard.state.change_clock.begin());
        // Vectors tell of a point, too.
        for with_payload in [&nothing, &PayloadSelector::None] {
            assert_eq!(found(by(None), with_payload), ids[1..]);
            assert_eq!(found(None, with_payload), ids);
        }
    }

    let before = shard.moment();
    assert!(before.is_some());
    assert_eq!(found(by(before), &nothing), ids, "the filter is not asked if nothing has changed");
    put(2, ["red", "red"]);
    assert_eq!(found(by(before), &nothing), []);
    assert_eq!(found(by(before), &PayloadSelector::None), []);
}

/// Overwrites `what` in the mapped files of `folder`, as a faulty device may.
pub(crate) fn change_mapped(folder: &std::path::Path, what: &[u8], by: &[u8]) {
    change_mapped_where(folder, |bytes| {
        let found = bytes.windows(what.len()).enumerate().filter(|(_, window)| *window == what);
        found.map(|(at, _)| (at, by.to_vec())).collect()
    });
}

/// The same with the offsets and bytes that `changes` returns for each mapping.
pub(crate) fn change_mapped_where(folder: &std::path::Path, changes: impl Fn(&[u8]) -> Vec<(usize, Vec<u8>)>) {
    use std::os::unix::fs::FileExt;
    let memory = std::fs::File::options().read(true).write(true).open("/proc/self/mem").unwrap();
    let maps = std::fs::read_to_string("/proc/self/maps").unwrap();
    let mut changed = 0;
    for mapped in maps.lines().filter(|line| line.contains(folder.to_str().unwrap()) && line.contains(" rw")) {
        let (start, end) = mapped.split_once(' ').unwrap().0.split_once('-').unwrap();
        let [start, end] = [start, end].map(|address| u64::from_str_radix(address, 16).unwrap());
        let mut bytes = vec![0; (end - start) as usize];
        memory.read_exact_at(&mut bytes, start).unwrap();
        for (at, by) in changes(&bytes) {
            memory.write_all_at(&by, start + at as u64).unwrap();
            changed += 1;
        }
    }
    assert!(changed > 0, "not mapped");
}

#[test]
fn vectors_damaged_in_mapped_files_are_read_from_the_store() {
    let storage = VectorStorage { vectors_on_disk: true, ..VectorStorage::default() };
    let graph = |metric| IndexParams { dim: DIM, metric, m: 4, ef_construction: 16, storage };
    let of_bytes = VectorSettings::UnscaledDense(graph(Metric::Cosine));
    for (kind, metric, distance) in
        [(VectorSettings::Dense(graph(Metric::Euclid)), Metric::Euclid, 0.0), (of_bytes, Metric::Cosine, -1.0)]
    {
        let folder = tempfile::tempdir().unwrap();
        let db = PointDb::open(folder.path(), &DB).unwrap();
        let mut settings = settings(folder.path(), false);
        settings.vectors.insert(String::new(), kind);
        let shard = Shard::open(db.shard(ShardId(1)), settings).unwrap();
        let of = |n: u64| Vector::Dense(vec![n as f32, 1.0, 1.0, 1.0]);
        let point =
            |n| Point { id: PointId::Num(n), vectors: [(String::new(), of(n))].into(), payload: Payload::default() };
        let op = PointOp::Upsert { points: (0..9).map(point).collect(), mode: UpsertMode::Upsert, update_filter: None };
        shard.apply(&[Entry { index: 1, command: Some(&encode_command(&op)) }], b"1").unwrap();

        let id = PointId::Num(3);
        // As it is in the file.
        let mut query = of(3);
        if metric == Metric::Cosine {
            normalize_rows(&mut query);
        }
        let mapped: Vec<u8> = query.as_dense().unwrap().iter().flat_map(|number| number.to_le_bytes()).collect();
        change_mapped(folder.path(), &mapped, &3.5_f32.to_le_bytes());
        let records = shard.get(std::slice::from_ref(&id), &PayloadSelector::None, &VectorSelector::All).unwrap();
        assert_eq!(records[0].vectors.as_ref().unwrap()[""], of(3));
        let nearest = Nearest {
            using: "",
            vector: &query,
            filter: None,
            k: 2,
            ef: None,
            exact: true,
            indexed_only: false,
            codes: QuantizationParams::default(),
        };
        let rank = Rank {
            using: "",
            scoring: &Scoring::Nearest(query.clone()),
            among: Among::Filter(None),
            k: 2,
            order: metric,
        };
        for found in [shard.search(&nearest, &Stop::new()), shard.rank(&rank, &Stop::new())] {
            let hits = found.unwrap().hits;
            assert_eq!((hits[0].id.clone(), hits.len()), (id.clone(), 2));
            assert!((hits[0].distance - distance).abs() < 1e-6, "{metric:?}: {}", hits[0].distance);
        }
        for damaged in [1, 0] {
            assert_eq!(shard.mend_mapped_vectors(0).unwrap().0, damaged, "{metric:?}");
            shard.validate().unwrap();
        }
    }
}
