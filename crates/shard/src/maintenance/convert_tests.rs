//! How indexes are replaced, and what a start reads of inverted files.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use quiver_core::distance::CodeBits;
use quiver_core::index::{IndexParams, Tuning, VECTORS_SUFFIX, VectorStorage};
use quiver_core::memory::Memory;
use quiver_model::write::PointVectors;
use quiver_model::{PointId, PointOp, PointSelector, ShardId, Slot, SparseVector, Vector};
use quiver_paging::pager::Spill;

use super::compact_tests::{Fixture, nearest, wide};
use crate::*;

fn inverted() -> VectorSettings {
    wide(VectorStorage { vectors_on_disk: true, links_on_disk: true, is_inverted: true, ..VectorStorage::default() })
}

/// With these vectors only.
fn with_inverted(names: &[&str]) -> Fixture {
    let mut fixture = Fixture::new(None);
    fixture.settings.vectors = names.iter().map(|name| ((*name).to_owned(), inverted())).collect();
    fixture.shard = Arc::new(open(&fixture));
    fixture
}

fn open(fixture: &Fixture) -> Shard {
    Shard::open(fixture.db.shard(ShardId(1)), fixture.settings.clone()).unwrap()
}

fn is_inverted(shard: &Shard) -> bool {
    shard.state.column("wide").unwrap().dense().unwrap().is_inverted()
}

fn select(ids: impl Iterator<Item = u64>) -> PointSelector {
    PointSelector::Ids(ids.map(PointId::Num).collect())
}

fn check(fixture: &mut Fixture) {
    fixture.shard.validate().unwrap();
    let recall = fixture.recall();
    assert!(recall >= 0.98, "{recall}");
}

#[test]
fn the_settings_replace_a_graph_while_points_change_and_are_found() {
    let mut fixture = Fixture::new(None);
    fixture.add(0..12_000, |_| {});
    let graph = fixture.settings.vectors.insert("wide".to_owned(), inverted()).unwrap();
    fixture.shard.reconfigure(&fixture.settings.vectors).unwrap();
    fixture.shard.index_work(64);
    fixture.reopen();
    let mut step = 0;
    while !is_inverted(&fixture.shard) {
        assert!(fixture.shard.status().tail_vector_count < 100, "the graph goes on");
        // Before and after what was copied.
        fixture.apply(&PointOp::Delete { select: select([step, 11_999 - step].into_iter()) });
        fixture
            .apply(&PointOp::DeleteVectors { select: select(100 + step..101 + step), names: vec!["wide".to_owned()] });
        fixture.upsert(200 + step..201 + step, |_| {});
        let changed = &fixture.reference.0[&PointId::Num(200 + step)];
        assert_eq!(nearest(&fixture.shard, &changed.vectors["wide"], false)[0], changed.id);
        fixture.shard.index_work(64);
        step += 1;
    }
    assert!(step > 10 && fixture.shard.take_converted() == ["wide"], "{step}");
    fixture.settle();
    check(&mut fixture);
    let memory = fixture.shard.vector_memory()["wide"];
    assert!(memory.links.memory_bytes + memory.links.file_bytes == 0 && memory.lists.memory_bytes > 0, "{memory:?}");

    fixture.shard.checkpoint().unwrap();
    fixture.settings.vectors.insert("wide".to_owned(), graph);
    fixture.shard.reconfigure(&fixture.settings.vectors).unwrap();
    for shard in [&*fixture.shard, &open(&fixture)] {
        assert!(is_inverted(shard) && shard.status().tail_vector_count == 0, "the lists go on");
        while shard.index_work(1_000) > 0 {}
        assert!(!is_inverted(shard));
    }
}

#[test]
fn the_old_index_serves_until_one_with_the_new_settings_is_complete() {
    let mut fixture = Fixture::new(None);
    fixture.add(0..3_000, |_| {});
    let changes: [fn(&mut IndexParams); 5] = [
        |params| params.ef_construction += 8,
        |params| params.m += 2,
        |params| params.storage.codes = CodeBits::Four,
        |params| (params.m, params.storage.vectors_on_disk) = (params.m - 2, true),
        |params| params.storage = VectorStorage::default(),
    ];
    for (round, change) in (0..).zip(changes) {
        let Some(VectorSettings::Dense(params)) = fixture.settings.vectors.get_mut("wide") else { unreachable!() };
        change(params);
        fixture.shard.reconfigure(&fixture.settings.vectors).unwrap();
        fixture.reopen();
        let column = |fixture: &Fixture| fixture.shard.state.column("wide").unwrap();
        assert_eq!(fixture.shard.summary().vectors["wide"].waiting, 3_000, "the progress is that of the new index");
        for step in 0.. {
            if column(&fixture).settings() == fixture.settings.vectors["wide"] {
                break;
            }
            assert!(column(&fixture).indexed_len() >= 2_999 && step < 1_000, "{round} {step}");
            fixture.upsert(step..step + 1, |_| {});
            fixture.shard.index_work(64);
        }
        assert!(column(&fixture).indexed_len() >= 2_999);
        fixture.settle();
        assert_eq!(fixture.shard.take_conversions(), [("wide".to_owned(), ConversionGoal::NewSettings)]);
        assert_eq!((fixture.shard.summary().vectors["wide"].waiting, fixture.shard.heal()), (0, Healed::default()));
        check(&mut fixture);
    }
}

/// Writes are paced by the unindexed vectors of the index that serves.
#[test]
fn an_index_takes_over_from_none_before_it_is_complete() {
    let mut fixture = Fixture::new(None);
    let (graph, mut vectors) = (fixture.settings.vectors.clone(), fixture.settings.vectors.clone());
    let Some(VectorSettings::Dense(params)) = vectors.get_mut("wide") else { unreachable!() };
    params.m = 0;
    fixture.shard.reconfigure(&vectors).unwrap();
    fixture.add(0..3_000, |_| {});
    fixture.shard.reconfigure(&graph).unwrap();
    (0..4).for_each(|_| _ = fixture.shard.index_work(1));
    assert!(fixture.shard.status().tail_vector_count > 2_900);
    fixture.settle();
    check(&mut fixture);
}

#[test]
fn an_index_is_given_up_before_its_rebuild_if_there_is_no_memory_for_two() {
    let mut fixture = Fixture::new(Some(Spill::new(Box::new(|| 100 << 10), 0)));
    fixture.add(0..3_000, |_| {});
    let Some(VectorSettings::Dense(params)) = fixture.settings.vectors.get_mut("wide") else { unreachable!() };
    params.ef_construction += 1;
    fixture.shard.reconfigure(&fixture.settings.vectors).unwrap();
    (0..4).for_each(|_| _ = fixture.shard.index_work(1));
    assert!(fixture.shard.status().tail_vector_count > 2_900);
    fixture.settle();
    check(&mut fixture);
}

/// Returns shards whose graphs are large for their node, and whose `ef_construct` has just been changed.
fn with_new_settings<const N: usize>(memory: &Arc<Memory>) -> [Fixture; N] {
    [(); N].map(|()| {
        let mut fixture = Fixture::new(None);
        fixture.add(0..3_000, |_| {});
        fixture.shard.state.settings.update(|settings| settings.memory = Some(Arc::clone(memory)));
        let Some(VectorSettings::Dense(params)) = fixture.settings.vectors.get_mut("wide") else { unreachable!() };
        params.ef_construction += 1;
        fixture.shard.reconfigure(&fixture.settings.vectors).unwrap();
        fixture
    })
}

/// The last vectors of a new index may leave an audit, which counts as one.
fn is_indexed(fixture: &Fixture) -> bool {
    fixture.shard.status().tail_vector_count <= 1
}

fn progress(fixture: &Fixture) -> u64 {
    fixture.shard.summary().vectors["wide"].indexed
}

#[test]
fn the_shards_of_a_node_take_turns() {
    let mut fixtures = with_new_settings::<2>(&Arc::new(Memory::new(20 << 20, 100)));
    for step in 0.. {
        fixtures.iter().for_each(|fixture| _ = fixture.shard.index_work(64));
        assert!(fixtures.iter().all(is_indexed));
        match fixtures.each_ref().map(progress) {
            [3_000, 3_000] => break,
            [first, second] => assert!((first >= 2_999 || second == 0) && step < 1_000, "{first} {second}"),
        }
    }
    fixtures.iter_mut().for_each(check);
}

#[test]
fn the_old_index_is_given_up_when_memory_runs_out_during_a_rebuild() {
    let memory = Arc::new(Memory::new(20 << 20, 100));
    let [mut fixture, waiting] = with_new_settings(&memory);
    while progress(&fixture) < 1_000 {
        fixture.shard.index_work(64);
    }
    assert_eq!(fixture.shard.status().tail_vector_count, 0);
    memory.record(memory.index_bytes_max() - 1_000);
    fixture.shard.index_work(1);
    assert!((1_500..2_000).contains(&fixture.shard.status().tail_vector_count), "it keeps what it has indexed");
    let takes_over = || {
        memory.record(memory.used_bytes());
        (0..8).for_each(|_| _ = waiting.shard.index_work(1));
        waiting.shard.status().tail_vector_count > 0
    };
    fixture.shard.index_work(1);
    assert!(!takes_over(), "only one shard is scanned at a time");
    fixture.settle();
    assert!(takes_over());
    check(&mut fixture);
}

#[test]
fn a_first_index_does_not_wait_for_the_rebuild_of_another_shard() {
    let [rebuilt, first] = with_new_settings(&Arc::new(Memory::new(20 << 20, 100)));
    let mut flat = first.settings.vectors.clone();
    let Some(VectorSettings::Dense(params)) = flat.get_mut("wide") else { unreachable!() };
    params.m = 0;
    first.shard.reconfigure(&flat).unwrap();
    first.settle();
    rebuilt.shard.index_work(64);
    first.shard.reconfigure(&first.settings.vectors).unwrap();
    first.settle();
    assert_eq!(progress(&first), 3_000);
}

#[test]
fn a_large_deletion_shortens_a_rebuild_and_leaves_the_old_index_serving() {
    let [mut fixture] = with_new_settings(&Arc::new(Memory::unlimited()));
    fixture.add(3_000..9_000, |_| {});
    let Some(VectorSettings::Dense(params)) = fixture.settings.vectors.get_mut("wide") else { unreachable!() };
    params.ef_construction += 1;
    fixture.shard.reconfigure(&fixture.settings.vectors).unwrap();
    fixture.shard.take_conversions();
    (0..12).for_each(|_| _ = fixture.shard.index_work(1));
    fixture.apply(&PointOp::Delete { select: select(0..7_500) });
    for step in 0.. {
        fixture.shard.index_work(64);
        assert!(is_indexed(&fixture) && step < 50, "{step}");
        if !fixture.shard.take_conversions().is_empty() {
            break;
        }
    }
    fixture.settle();
    check(&mut fixture);
}

#[test]
fn copies_of_vectors_give_way_before_the_old_index_does() {
    let room = Arc::new(AtomicI64::new(i64::MAX));
    let measured = Arc::clone(&room);
    let mut fixture = Fixture::new(Some(Spill::new(Box::new(move || measured.load(Ordering::Relaxed)), 0)));
    fixture.add(0..3_000, |_| {});
    let memory = Memory::limited_by(fixture.settings.spill.clone());
    memory.set_limit(16 << 20);
    room.store(0, Ordering::Relaxed);
    memory.spill().unwrap().make_room();
    assert!(!memory.has_room_for(1) && !memory.is_nearly_full(0) && memory.is_nearly_full(1 << 20));
}

#[test]
fn a_rebuild_ends_although_vectors_move_faster_than_it_links_them() {
    let [mut fixture] = with_new_settings(&Arc::new(Memory::unlimited()));
    fixture.settings.vectors.insert("small".to_owned(), VectorSettings::Sparse);
    fixture.shard.reconfigure(&fixture.settings.vectors).unwrap();
    for step in 0_u64.. {
        if !fixture.shard.take_conversions().is_empty() {
            break;
        }
        assert!(step < 300, "{}", progress(&fixture));
        let vector = Vector::Sparse(SparseVector::new(vec![(1, step as f32)]).unwrap());
        let point = |n| PointVectors {
            id: PointId::Num((step * 300 + n) % 3_000),
            vectors: [("small".to_owned(), vector.clone())].into(),
        };
        fixture.apply(&PointOp::UpdateVectors { points: (0..300).map(point).collect(), update_filter: None });
        (0..4).for_each(|_| _ = fixture.shard.index_work(16));
    }
    fixture.settle();
    check(&mut fixture);
}

#[test]
fn a_graph_is_kept_while_indexing_is_off_even_if_there_is_no_memory_to_copy_it() {
    let mut fixture = Fixture::new(Some(Spill::new(Box::new(|| 100 << 10), 0)));
    fixture.add(0..3_000, |_| {});
    fixture.shard.tune(&[("wide".to_owned(), Tuning { is_linking: false, ..Tuning::default() })].into());
    let storage = VectorStorage { codes: CodeBits::Four, ..VectorStorage::default() };
    fixture.settings.vectors.insert("wide".to_owned(), wide(storage));
    fixture.shard.reconfigure(&fixture.settings.vectors).unwrap();
    (0..100).for_each(|_| _ = fixture.shard.index_work(64));
    assert_eq!(fixture.shard.state.column("wide").unwrap().indexed_len(), 3_000);
}

#[test]
fn a_graph_that_does_not_fit_the_memory_is_replaced_until_it_does() {
    let room = Arc::new(AtomicI64::new(i64::MAX));
    let measured = Arc::clone(&room);
    let mut fixture = Fixture::new(Some(Spill::new(Box::new(move || measured.load(Ordering::Relaxed)), 0)));
    fixture.add(0..33_000, |_| {});
    assert!(!is_inverted(&fixture.shard));
    room.store(-1 << 30, Ordering::Relaxed);
    let spill = fixture.settings.spill.clone().unwrap();
    spill.make_room();
    room.store(4 << 20, Ordering::Relaxed);
    spill.make_room();
    fixture.settle();
    for _ in 0..2 {
        fixture.shard.reconfigure(&fixture.settings.vectors).unwrap();
        assert!(is_inverted(&fixture.shard) && fixture.shard.status().tail_vector_count == 0);
        check(&mut fixture);
        fixture.reopen();
    }
    fixture.settle();
    assert!(!fixture.shard.follow_memory());
    room.store(i64::MAX, Ordering::Relaxed);
    spill.make_room();
    assert!(fixture.shard.follow_memory());
    fixture.settle();
    assert_eq!(fixture.shard.take_conversions(), [("wide".to_owned(), ConversionGoal::Graph)]);
    check(&mut fixture);
}

#[test]
fn a_start_reads_only_the_vectors_of_points_that_have_changed_since_the_checkpoint() {
    let mut fixture = with_inverted(&["wide", "second"]);
    fixture.add(0..5_000, |point| _ = point.vectors.insert("second".to_owned(), point.vectors["wide"].clone()));
    fixture.apply(&PointOp::ClearPayload { select: select(0..5_000) });
    fixture.shard.checkpoint().unwrap();
    let remove = |ids| PointOp::DeleteVectors { select: select(ids), names: vec!["second".to_owned()] };
    fixture.apply(&remove(3_000..3_002));
    fixture.apply(&remove(3_010..3_011));
    fixture.upsert(4_000..4_010, |point| _ = point.vectors.insert("unknown".to_owned(), Vector::Dense(vec![1.0])));
    let shard = open(&fixture);
    shard.validate().unwrap();
    assert!(!shard.state.columns_match_store() && shard.vector_counts()["second"].all == 4_987);

    // Behind the shard's back: what is not read makes no difference.
    let (id, store) = (PointId::Num(2_000), fixture.db.shard(ShardId(1)));
    let mut batch = store.batch();
    batch.delete_vector(&id, "wide");
    store.commit(batch).unwrap();
    assert_eq!(open(&fixture).vector_counts()["wide"].all, 5_000);
    let checkpoint = std::fs::read_dir(&fixture.settings.index_dir).unwrap().next().unwrap().unwrap().path();
    std::fs::write(checkpoint.join("applied"), [0xFF; 12]).unwrap();
    assert_eq!(open(&fixture).vector_counts()["wide"].all, 4_999);
}

/// Points that move keep their versions, so the checkpoint has them in their old slots, and new points must not take these.
#[test]
fn points_that_have_moved_since_the_checkpoint_have_their_vectors_after_a_crash() {
    let mut fixture = with_inverted(&["wide"]);
    fixture.add(0..6_000, |_| {});
    fixture.delete_every_other();
    fixture.shard.checkpoint().unwrap();
    assert!(fixture.shard.compact());
    fixture.settle();
    assert_eq!(fixture.shard.state.slots.live().iter().last(), Some(Slot(2_999)));
    fixture.add(6_000..12_000, |_| {});
    let shard = open(&fixture);
    assert!(shard.rebuild_reasons().is_empty());
    shard.validate().unwrap();
}

#[test]
fn another_replica_gets_the_lists_and_codes_but_not_the_file_of_vectors_of_an_earlier_release() {
    let mut fixture = with_inverted(&["wide"]);
    fixture.add(0..3_000, |_| {});
    fixture.shard.checkpoint().unwrap();
    let saved = super::checkpoint::folder(&fixture.settings.index_dir, 1);
    assert!(!fixture.shard.has_oversized_checkpoint());
    std::fs::write(saved.join(super::checkpoint::file("graph", "wide") + VECTORS_SUFFIX), [0; 100]).unwrap();
    assert!(fixture.shard.has_oversized_checkpoint());
    let (sent, index_dir) = (tempfile::tempdir().unwrap(), fixture.folder.path().join("other"));
    fixture.shard.export_checkpoint(sent.path()).unwrap();
    let names = std::fs::read_dir(sent.path()).unwrap().map(|entry| entry.unwrap().file_name());
    assert!(names.map(|name| name.into_string().unwrap()).all(|name| !name.ends_with(VECTORS_SUFFIX)));
    super::import_checkpoint(sent.path(), &index_dir).unwrap();
    let settings = ShardSettings { index_dir, ..fixture.settings.clone() };
    fixture.shard = Arc::new(Shard::open(fixture.db.shard(ShardId(1)), settings).unwrap());
    assert_eq!(fixture.shard.status().indexed_vector_count, 3_000);
    check(&mut fixture);
}

#[test]
fn a_rebuild_does_not_wait_for_vectors_that_were_deleted_after_it_copied_them() {
    let mut fixture = with_inverted(&["wide"]);
    fixture.add(0..12_000, |_| {});
    let Some(VectorSettings::Dense(params)) = fixture.settings.vectors.get_mut("wide") else { panic!() };
    params.ef_construction += 1;
    fixture.shard.reconfigure(&fixture.settings.vectors).unwrap();
    // The new index then has two steps of vectors, and has added few of them to its lists.
    (0..2).for_each(|_| _ = fixture.shard.index_work(1));
    fixture.apply(&PointOp::Delete { select: select(0..6_000) });
    while fixture.shard.index_work(64) > 0 {}
    assert_eq!(fixture.shard.take_conversions(), [("wide".to_owned(), ConversionGoal::NewSettings)]);
    check(&mut fixture);
}
