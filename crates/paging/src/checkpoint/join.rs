//! Lets the files of a checkpoint be read at the same time, on threads that the caller provides.

type Job<'a> = &'a mut (dyn FnMut() + Send);

/// A function that calls two jobs once each, and returns when both have ended.
#[derive(Clone, Copy, Debug)]
pub struct Join(pub fn(Job<'_>, Job<'_>));

impl Join {
    /// Runs all jobs on the calling thread.
    pub const IN_TURN: Join = Join(|first, second| {
        first();
        second();
    });

    /// Returns the results of two jobs.
    pub fn both<A: Send, B: Send>(self, first: impl FnOnce() -> A + Send, second: impl FnOnce() -> B + Send) -> (A, B) {
        let (mut first, mut second, mut a, mut b) = (Some(first), Some(second), None, None);
        (self.0)(&mut || a = first.take().map(|job| job()), &mut || b = second.take().map(|job| job()));
        a.zip(b).expect("a join calls each job once")
    }

    /// Returns the result of a job for each item, in their order.
    pub fn map<T: Sync, U: Send>(self, items: &[T], job: &(impl Fn(&T) -> U + Sync)) -> Vec<U> {
        if items.len() < 2 {
            return items.iter().map(job).collect();
        }
        let (left, right) = items.split_at(items.len() / 2);
        let (left, right) = self.both(|| self.map(left, job), || self.map(right, job));
        left.into_iter().chain(right).collect()
    }
}
