//! Lets a test act in the middle of a step of an index, as another thread could.

use std::cell::RefCell;

type Interruption = (usize, Box<dyn FnOnce()>);

thread_local! {
    static PLANNED: RefCell<Option<Interruption>> = const { RefCell::new(None) };
}

/// Runs `step`, and within it `other` after so many places at which other threads may act, if it passes that many.
pub(in crate::index) fn interrupting<T>(skipped: usize, other: impl FnOnce() + 'static, step: impl FnOnce() -> T) -> T {
    PLANNED.set(Some((skipped, Box::new(other))));
    let result = step();
    PLANNED.set(None);
    result
}

pub(in crate::index) fn interrupt() {
    match PLANNED.take() {
        Some((0, other)) => other(),
        Some((skipped, other)) => PLANNED.set(Some((skipped - 1, other))),
        None => {}
    }
}
