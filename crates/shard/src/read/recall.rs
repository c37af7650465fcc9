//! Samples of the searches that callers make. They are repeated to measure their recall.

use std::collections::BTreeMap;
use std::fs;
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use quiver_core::index::{SearchParams, Stop, Stopped};
use quiver_model::datetime::Timestamp;
use quiver_model::vector::split_stored_name;
use quiver_model::{Vector, VectorName};
use quiver_paging::slots::Bitmap;

use super::Reader;
use super::recall_history::RecallHistory;
use crate::state::with_scratch;

/// The file beside the checkpoints that has the `ef` of each vector's searches. One that is missing or damaged is found again.
const EF_FILE: &str = "ef.json";

/// A search through a graph or an inverted file, to be repeated.
pub(super) struct Sample {
    pub(super) using: VectorName,
    pub(super) vector: Vector,
    /// Without the filter.
    pub(super) params: SearchParams<'static>,
    /// The slots that passed the filter. Some may have other points by now, which does not matter: all repetitions are
    /// among the same ones.
    pub(super) matching: Option<Arc<Bitmap>>,
    /// Whether the caller said how many candidates are kept.
    pub(super) names_ef: bool,
}

/// The latest sample, when the next one is due, and what earlier ones showed.
#[derive(Default)]
pub(super) struct Sampling {
    /// Searches until then. None is due if it is not positive.
    left: AtomicI64,
    /// Locked briefly.
    latest: Mutex<Option<Sample>>,
    /// Whether searches have the `ef` from before the start.
    is_restored: OnceLock<()>,
    /// By stored name, and not in the column, which new settings replace. Locked briefly, after `columns`.
    history: Mutex<BTreeMap<VectorName, RecallHistory>>,
}

impl Sampling {
    /// Counts a search. Returns whether it is to be the next sample.
    pub(super) fn is_due(&self) -> bool {
        self.left.load(Ordering::Relaxed) > 0 && self.left.fetch_sub(1, Ordering::Relaxed) == 1
    }

    /// Whether the default `ef` follows a recall target.
    pub(super) fn has_target(&self) -> bool {
        self.is_restored.get().is_some()
    }

    pub(super) fn put(&self, sample: Sample) {
        *self.latest.lock() = Some(sample);
    }

    /// The latest sample, if it was not taken yet. Makes another one due after `one_in` searches.
    fn take(&self, one_in: u32) -> Option<Sample> {
        if self.left.load(Ordering::Relaxed) <= 0 {
            self.left.store(i64::from(one_in), Ordering::Relaxed);
        }
        self.latest.lock().take()
    }
}

impl Reader {
    pub(crate) fn measure_recall(
        &self,
        one_in: u32,
        target: f64,
        now: Timestamp,
        stop: &Stop,
    ) -> Result<bool, Stopped> {
        if target > 0.0 {
            self.sampling.is_restored.get_or_init(|| self.restore_ef());
        }
        let Some(sample) = self.sampling.take(one_in) else { return Ok(false) };
        let Some(column) = self.state.column(&sample.using) else { return Ok(false) };
        let params = SearchParams { filter: sample.matching.as_deref(), ..sample.params };
        let target = (target > 0.0 && !sample.names_ef).then_some(target);
        let (pin, ef) = (self.state.slots.pin(), column.default_ef());
        let recall =
            with_scratch(|scratch| column.measure_recall(&pin, scratch, &sample.vector, (&params, target), stop))?;
        drop(pin);
        if let Some(recall) = recall {
            self.note_recall(&sample.using, now, recall);
        }
        if column.default_ef() != ef {
            self.save_ef();
        }
        Ok(true)
    }

    pub(crate) fn recall_history(&self) -> BTreeMap<VectorName, RecallHistory> {
        let (columns, history) = (self.state.columns.read(), self.sampling.history.lock());
        let current = history.iter().filter(|(stored, _)| columns.contains_key(*stored));
        current.map(|(stored, history)| (split_stored_name(stored).0.to_owned(), history.clone())).collect()
    }

    fn note_recall(&self, name: &str, now: Timestamp, recall: f64) {
        let (columns, mut history) = (self.state.columns.read(), self.sampling.history.lock());
        history.retain(|stored, _| columns.contains_key(stored));
        if let Some(stored) = columns.keys().find(|stored| split_stored_name(stored).0 == name) {
            history.entry(stored.clone()).or_default().add(now, recall);
        }
    }

    fn restore_ef(&self) {
        let text = fs::read(self.state.files.folder.join(EF_FILE)).unwrap_or_default();
        let saved: BTreeMap<VectorName, usize> = serde_json::from_slice(&text).unwrap_or_default();
        for (name, column) in self.state.columns.read().iter() {
            if let Some(ef) = saved.get(name) {
                column.restore_ef(*ef);
            }
        }
    }

    /// Changes are rare, and a checkpoint may not follow for long. So there is a file of its own.
    fn save_ef(&self) {
        let columns = self.state.columns.read().clone();
        let current: BTreeMap<&VectorName, usize> =
            columns.iter().map(|(name, column)| (name, column.default_ef())).collect();
        let (path, unfinished) =
            (self.state.files.folder.join(EF_FILE), self.state.files.folder.join(format!("{EF_FILE}.unfinished")));
        // If this fails, it is found again after a restart.
        let written = fs::create_dir_all(&self.state.files.folder)
            .and_then(|()| fs::write(&unfinished, serde_json::to_vec(&current).unwrap_or_default()));
        let _ = written.and_then(|()| fs::rename(unfinished, path));
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use quiver_core::index::QuantizationParams;
    use quiver_model::ids::ShardId;
    use quiver_model::write::UpsertMode;
    use quiver_model::{Condition, Filter, Payload, Point, PointId, PointOp};
    use quiver_storage::PointDb;

    use super::*;
    use crate::tests::{DB, Rng, settings};
    use crate::{Entry, Nearest, RecallMinute, Shard, encode_command, explained};

    const NOW: Timestamp = Timestamp(150_000_000);

    /// A shard of 2,000 linked points.
    fn filled(db: &PointDb, dir: &Path) -> Shard {
        let shard = Shard::open(db.shard(ShardId(3)), settings(dir, false)).unwrap();
        let mut rng = Rng(1);
        let point = |id| {
            let numbers = (0..4).map(|_| rng.below(1_000) as f32).collect();
            let vectors = [(String::new(), Vector::Dense(numbers))].into();
            Point { id: PointId::Num(id), vectors, payload: Payload::default() }
        };
        let points = (0..2_000).map(point).collect();
        let upsert = encode_command(&PointOp::Upsert { points, mode: UpsertMode::Upsert, update_filter: None });
        shard.apply(&[Entry { index: 1, command: Some(&upsert) }], &1_u64.to_be_bytes()).unwrap();
        while shard.index_work(1_000) > 0 {}
        shard
    }

    fn nearest<'a>(query: &'a Vector, ef: Option<usize>, exact: bool, filter: Option<&'a Filter>) -> Nearest<'a> {
        let codes = QuantizationParams::default();
        Nearest { using: "", vector: query, filter, k: 5, ef, exact, indexed_only: false, codes }
    }

    #[test]
    fn some_of_the_searches_through_a_graph_are_measured() {
        let dir = tempfile::tempdir().unwrap();
        let db = PointDb::open(&dir.path().join("kvdb"), &DB).unwrap();
        let shard = filled(&db, dir.path());
        let (stop, query) = (Stop::new(), Vector::Dense(vec![500.0; 4]));
        let half = Filter { must: vec![Condition::HasId((0..1_000).map(PointId::Num).collect())], ..Filter::default() };
        let search =
            |ef, exact, filter| explained(|| shard.search(&nearest(&query, ef, exact, filter), &stop).unwrap()).1.ef;
        let is_measured = || shard.measure_recall(2, 0.9, NOW, &stop).unwrap();
        assert_eq!(search(None, false, None), Some(16));
        assert!(!is_measured(), "nobody had asked for a sample");
        assert_eq!(search(None, true, None), None);
        search(None, false, None);
        assert!(!is_measured(), "an exact search, and the first of two others");
        assert_eq!(search(Some(12), false, Some(&half)), Some(12));
        assert!(shard.recall_history().is_empty());
        assert!(is_measured() && !is_measured());
        let recall = shard.vector_counts()[""].recall;
        assert_eq!((recall.count, recall.ef), (1, 16));
        assert!((0.0..=1.0).contains(&recall.latest()), "{recall:?}");
        let minutes: Vec<_> = shard.recall_history()[""].minutes().collect();
        assert_eq!(minutes, [RecallMinute { began_s: 120, search_count: 1, recall: recall.latest() }]);
    }

    #[test]
    fn one_of_several_shards_keeps_fewer_candidates_unless_there_is_a_filter_or_a_target() {
        let dir = tempfile::tempdir().unwrap();
        let db = PointDb::open(&dir.path().join("kvdb"), &DB).unwrap();
        let (shard, stop, query) = (filled(&db, dir.path()), Stop::new(), Vector::Dense(vec![500.0; 4]));
        let used = |ef, filter| explained(|| shard.search(&nearest(&query, ef, false, filter), &stop).unwrap()).1.ef;
        for (shard_count, ef, reduced) in [(1, 40, 40), (256, 90, 30), (4, 20, 16), (4, 12, 12), (4, 40, 26)] {
            shard.set_shard_count(shard_count);
            assert_eq!(used(Some(ef), None), Some(reduced));
        }
        let most = Filter { must: vec![Condition::HasId((0..1_900).map(PointId::Num).collect())], ..Filter::default() };
        assert_eq!(used(Some(40), Some(&most)), Some(40));
        shard.state.column("").unwrap().restore_ef(40);
        assert_eq!(used(None, None), Some(26));
        shard.measure_recall(1, 0.9, NOW, &stop).unwrap();
        assert_eq!(used(None, None), Some(40));
    }

    #[test]
    fn the_ef_that_a_target_needs_is_kept_over_restarts() {
        let dir = tempfile::tempdir().unwrap();
        let db = PointDb::open(&dir.path().join("kvdb"), &DB).unwrap();
        let (stop, query) = (Stop::new(), Vector::Dense(vec![500.0; 4]));
        let ef = |shard: &Shard| shard.vector_counts()[""].recall.ef;
        let shard = filled(&db, dir.path());
        for _ in 0..120 {
            // Out of reach.
            shard.measure_recall(1, 2.0, NOW, &stop).unwrap();
            shard.search(&nearest(&query, None, false, None), &stop).unwrap();
        }
        assert_eq!(ef(&shard), 160);
        drop(shard);

        let reopened = || Shard::open(db.shard(ShardId(3)), settings(dir.path(), false)).unwrap();
        let shard = reopened();
        for (target, want) in [(0.0, 16), (0.9, 160)] {
            shard.measure_recall(1, target, NOW, &stop).unwrap();
            assert_eq!(ef(&shard), want, "with a target of {target}");
        }
        drop(shard);
        for (text, want) in [(r#"{"": 17, "gone": 5}"#, 20), (r#"{"": 1000000}"#, 160), (r#"{"": 1"#, 16)] {
            fs::write(dir.path().join("index").join(EF_FILE), text).unwrap();
            let shard = reopened();
            shard.measure_recall(1, 0.9, NOW, &stop).unwrap();
            assert_eq!(ef(&shard), want, "{text}");
        }
    }
}
