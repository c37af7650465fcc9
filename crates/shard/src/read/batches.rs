//! Exact searches that are under way at the same time, for a GPU that answers them together.
//!
//! The first one asks the device as soon as nobody else does. Until then others join it. So a batch is as large as the
//! device is slow, and nobody waits for a batch to fill.
//!
//! Invariants:
//! - Nobody waits for long for the device or another search, or after its [`Stop`] was raised. Whatever is not answered
//!   then is left to the processor.
//! - A search that is alone stays on the processor.

use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use quiver_core::index::{Column, SearchParams, SlotHits, Stop, Stopped};
use quiver_model::Vector;
use quiver_paging::slots::{Bitmap, Pin};

use super::Reader;
use crate::state::with_scratch;

/// The time between two looks at the stop flag.
const ROUND: Duration = Duration::from_millis(5);

/// The answers to several queries; none for those that are left to the processor.
type Answers = Result<Vec<Option<SlotHits>>, Stopped>;

/// The batches of a shard.
pub(super) struct Batches {
    /// Has a clone for each search that the device could answer.
    under_way: Arc<()>,
    /// Those that can be joined: at most one for each kind of search. Locked briefly, never while a device is waited for.
    open: Mutex<Vec<Batch>>,
    /// Locked by who asks the device.
    device: Mutex<()>,
    /// The longest wait.
    rounds_max: usize,
}

impl Default for Batches {
    fn default() -> Batches {
        // A quarter of the shortest timeout of a request: the rest is for the processor.
        let rounds_max = 50;
        Batches { under_way: Arc::default(), open: Mutex::default(), device: Mutex::default(), rounds_max }
    }
}

/// Searches of one index that differ in their queries only. Their number is limited by that of search threads.
struct Batch {
    /// The address of the index.
    index: usize,
    /// Without the filter.
    params: SearchParams<'static>,
    filter: Option<Bitmap>,
    /// The queries that joined.
    joined: Vec<(Vec<f32>, Sender<SlotHits>)>,
}

impl Batch {
    fn new(index: usize, params: &SearchParams<'_>) -> Batch {
        let SearchParams { k, ef, exact, indexed_only, filter, codes } = *params;
        let params = SearchParams { k, ef, exact, indexed_only, filter: None, codes };
        Batch { index, params, filter: filter.cloned(), joined: Vec::new() }
    }

    fn takes(&self, index: usize, params: &SearchParams<'_>) -> bool {
        self.index == index && SearchParams { filter: self.filter.as_ref(), ..self.params } == *params
    }
}

impl Batches {
    /// The answer of the device to a query, and to those that join it; none if it is left to the processor. `ask` asks the
    /// device.
    fn search(
        &self,
        (index, params): (usize, &SearchParams<'_>),
        query: &[f32],
        stop: &Stop,
        ask: impl FnOnce(&[&[f32]]) -> Answers,
    ) -> Result<Option<SlotHits>, Stopped> {
        let mut open = self.open.lock();
        if let Some(batch) = open.iter_mut().find(|batch| batch.takes(index, params)) {
            let (sender, answer) = channel();
            batch.joined.push((query.to_vec(), sender));
            drop(open);
            return self.receive(&answer, stop);
        }
        open.push(Batch::new(index, params));
        drop(open);
        let turn = self.wait_for_turn(stop);
        let mut open = self.open.lock();
        let own = open.iter().position(|batch| batch.takes(index, params)).map(|at| open.swap_remove(at));
        drop(open);
        // Those who joined see from the end of their channels that nobody answers.
        let (Some(_turn), Some(Batch { joined, .. })) = (turn?, own) else { return Ok(None) };
        let queries: Vec<&[f32]> =
            std::iter::once(query).chain(joined.iter().map(|(query, _)| query.as_slice())).collect();
        let mut answers = ask(&queries)?.into_iter();
        let answer = answers.next().flatten();
        for ((_, sender), answer) in joined.iter().zip(answers) {
            if let Some(answer) = answer {
                // Fails if that search has left.
                let _ = sender.send(answer);
            }
        }
        Ok(answer)
    }

    fn wait_for_turn(&self, stop: &Stop) -> Result<Option<MutexGuard<'_, ()>>, Stopped> {
        for _ in 0..self.rounds_max {
            if let Some(turn) = self.device.try_lock_for(ROUND) {
                return Ok(Some(turn));
            }
            stop.poll()?;
        }
        Ok(None)
    }

    fn receive(&self, answer: &Receiver<SlotHits>, stop: &Stop) -> Result<Option<SlotHits>, Stopped> {
        for _ in 0..self.rounds_max {
            match answer.recv_timeout(ROUND) {
                Ok(answer) => return Ok(Some(answer)),
                Err(RecvTimeoutError::Disconnected) => break,
                Err(RecvTimeoutError::Timeout) => stop.poll()?,
            }
        }
        Ok(None)
    }
}

/// Whether this is an exact search that a GPU could answer together with others.
pub(super) fn can_batch_on_gpu(column: &Column, query: &Vector, params: &SearchParams<'_>) -> bool {
    let Some(index) = column.dense() else { return false };
    (params.exact || index.params().m == 0) && column.fits(query) && index.is_for_gpu(params, 1)
}

impl Reader {
    /// As [`Column::search`], for a search that passes [`can_batch_on_gpu`]. The GPU answers it if others are under way.
    pub(super) fn search_batched(
        &self,
        column: &Column,
        pin: &Pin<'_>,
        query: &Vector,
        params: &SearchParams<'_>,
        stop: &Stop,
    ) -> Result<SlotHits, Stopped> {
        let by_processor = || with_scratch(|scratch| column.search(pin, scratch, query, params, stop));
        let (Some(index), Some(numbers)) = (column.dense(), query.as_dense()) else { return by_processor() };
        let under_way = Arc::clone(&self.batches.under_way);
        // One of them is the shard's own, and one is this search's.
        if Arc::strong_count(&under_way) <= 2 {
            return by_processor();
        }
        let ask = |queries: &[&[f32]]| with_scratch(|scratch| index.search_on_gpu(pin, scratch, queries, params, stop));
        match self.batches.search((Arc::as_ptr(index).addr(), params), numbers, stop, ask)? {
            Some(found) => Ok(found),
            None => by_processor(),
        }
    }
}

#[cfg(test)]
mod tests {
    use quiver_core::index::QuantizationParams;
    use quiver_model::Slot;

    use super::*;

    fn params(k: usize, filter: Option<&Bitmap>) -> SearchParams<'_> {
        SearchParams { k, ef: k, exact: true, indexed_only: false, filter, codes: QuantizationParams::default() }
    }

    /// Finds the slot of the query's number.
    fn answers(queries: &[&[f32]]) -> Answers {
        let hits = |query: &&[f32]| SlotHits { hits: vec![(Slot(query[0] as u32), 0.0)], ..SlotHits::default() };
        Ok(queries.iter().map(|query| Some(hits(query))).collect())
    }

    #[test]
    fn searches_of_one_kind_are_answered_together_once_the_device_is_free() {
        let (batches, stop) = (Batches { rounds_max: usize::MAX, ..Batches::default() }, Stop::new());
        let (mut one, mut other) = (Bitmap::new(100), Bitmap::new(100));
        one.set(Slot(1));
        other.set(Slot(2));
        let kinds = [(1, params(3, None)), (2, params(3, None)), (1, params(4, None))];
        let filtered = [(1, params(3, Some(&one))), (1, params(3, Some(&other)))];
        let (batches, stop, sizes) = (&batches, &stop, &Mutex::new(Vec::new()));
        std::thread::scope(|scope| {
            let busy = batches.device.lock();
            for (kind, (index, params)) in kinds.into_iter().chain(filtered).enumerate() {
                for number in 0..=kind {
                    scope.spawn(move || {
                        let ask = |queries: &[&[f32]]| {
                            sizes.lock().push(queries.len());
                            answers(queries)
                        };
                        let found = batches.search((index, &params), &[number as f32], stop, ask).unwrap().unwrap();
                        assert_eq!(found.hits, [(Slot(number as u32), 0.0)]);
                    });
                }
            }
            while batches.open.lock().iter().map(|batch| 1 + batch.joined.len()).sum::<usize>() < 15 {
                std::thread::yield_now();
            }
            drop(busy);
        });
        sizes.lock().sort_unstable();
        assert_eq!(*sizes.lock(), [1, 2, 3, 4, 5]);
        assert!(batches.open.lock().is_empty());
    }

    #[test]
    fn nobody_waits_for_a_device_that_is_busy_for_long_or_after_a_stop() {
        let (batches, stop) = (Batches { rounds_max: 2, ..Batches::default() }, Stop::new());
        let search = |stop: &Stop| batches.search((1, &params(3, None)), &[1.0], stop, answers);
        let busy = batches.device.lock();
        std::thread::scope(|scope| {
            // One of them waits for the device, the other for the first.
            let (one, other) = (scope.spawn(|| search(&stop)), scope.spawn(|| search(&stop)));
            assert_eq!((one.join().unwrap(), other.join().unwrap()), (Ok(None), Ok(None)));
        });
        stop.raise();
        assert_eq!(search(&stop), Err(Stopped));
        assert!(batches.open.lock().is_empty());
        drop(busy);
        assert!(search(&Stop::new()).unwrap().is_some());
    }

    #[test]
    fn what_the_device_does_not_answer_is_left_to_the_processor() {
        let batches = Batches::default();
        let search = |ask: fn(&[&[f32]]) -> Answers| batches.search((1, &params(3, None)), &[1.0], &Stop::new(), ask);
        assert_eq!(search(|queries| Ok(vec![None; queries.len()])), Ok(None));
        assert_eq!(search(|_| Err(Stopped)), Err(Stopped));
    }
}
