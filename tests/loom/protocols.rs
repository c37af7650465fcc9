//! Runs the server's own source files in every interleaving, with all stale values that the memory model allows. ThreadSanitizer cannot
//! judge these protocols, because it ignores fences and sees only the order of one run.

mod atomic;
#[expect(dead_code, reason = "the shard uses more of it")]
#[path = "../../crates/shard/src/state/change_clock.rs"]
mod change_clock;
#[path = "../../crates/paging/src/slots/epochs.rs"]
mod epochs;

use std::sync::Arc;

use atomic::{AtomicU64, Ordering};
use change_clock::ChangeClock;
use epochs::Epochs;
use loom::cell::UnsafeCell;
use loom::thread;

/// Memory that readers use unless it has been withdrawn: the row of a slot that may be retired, or a cache that may be evicted.
#[derive(Default)]
struct Reclaimed {
    epochs: Epochs,
    is_withdrawn: AtomicU64,
    memory: UnsafeCell<u8>,
}

impl Reclaimed {
    fn read(&self) {
        let epoch = self.epochs.enter();
        if self.is_withdrawn.load(Ordering::SeqCst) == 0 {
            // Loom fails if this is not ordered before the reuse.
            self.memory.with(|_| ());
        }
        self.epochs.leave(epoch);
    }

    /// Returns whether the memory could be reused.
    fn reuse(&self, withdrawn_in: u64) -> bool {
        let is_free = withdrawn_in < self.epochs.advance();
        if is_free {
            self.memory.with_mut(|_| ());
        }
        is_free
    }
}

#[test]
fn memory_is_reused_only_after_its_readers_have_left() {
    let mut model = loom::model::Builder::new();
    model.preemption_bound = Some(3);
    model.check(|| {
        let shared = loom::sync::Arc::new(Reclaimed::default());
        let of_reader = shared.clone();
        let reader = thread::spawn(move || of_reader.read());
        // The reader may be overtaken between reading an epoch and being counted in it.
        shared.epochs.advance();
        shared.is_withdrawn.store(1, Ordering::SeqCst);
        let withdrawn_in = shared.epochs.current();
        shared.reuse(withdrawn_in);
        shared.reuse(withdrawn_in);
        reader.join().unwrap();
        assert!(shared.reuse(withdrawn_in));
    });
}

#[test]
fn reads_between_equal_moments_see_all_of_a_change_or_none_of_it() {
    loom::model(|| {
        let shared = Arc::new((ChangeClock::default(), [AtomicU64::default(), AtomicU64::default()]));
        let of_writer = Arc::clone(&shared);
        let writer = thread::spawn(move || {
            let (clock, values) = &*of_writer;
            let _changing = clock.begin();
            values.iter().for_each(|value| value.store(2, Ordering::Relaxed));
        });
        let (clock, values) = &*shared;
        let before = clock.moment();
        let seen = values.each_ref().map(|value| value.load(Ordering::Relaxed));
        if let Some(moment) = before.filter(|_| clock.moment() == before) {
            assert_eq!(seen, [moment.0; 2]);
        }
        writer.join().unwrap();
    });
}
