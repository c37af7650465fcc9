//! Files that are replaced while they are in use.

use std::time::Duration;

/// How often such files are read. They are small, and their times may not tell that they were replaced.
pub const LOOK_INTERVAL: Duration = Duration::from_secs(5);

/// What files have, as far as it was found, and whether it is in use.
pub struct Followed<T> {
    seen: T,
    is_used: bool,
}

impl<T: PartialEq> Followed<T> {
    /// `seen` is in use.
    pub fn new(seen: T) -> Followed<T> {
        Followed { seen, is_used: true }
    }

    /// Uses what was found now, unless it is in use. What was refused is tried again and again, as the reason may be another
    /// than the files: a clock that lags, for example. `None`: there is nothing new to report.
    pub fn look<E>(&mut self, found: T, take: impl FnOnce(&T) -> Result<(), E>) -> Option<Result<(), E>> {
        let has_changed = found != self.seen;
        if self.is_used && !has_changed {
            return None;
        }
        let taken = take(&found);
        (self.seen, self.is_used) = (found, taken.is_ok());
        (has_changed || self.is_used).then_some(taken)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_was_refused_is_tried_again_and_reported_once() {
        let mut followed = Followed::new("old");
        let (taken, refused) = (|_: &&str| Ok::<_, &str>(()), |_: &&str| Err("not valid yet"));
        assert_eq!(followed.look("old", refused), None, "it is in use");
        assert_eq!(followed.look("new", refused), Some(Err("not valid yet")));
        assert_eq!(followed.look("new", refused), None);
        assert_eq!(followed.look("new", taken), Some(Ok(())));
        assert_eq!(followed.look("new", refused), None, "it is in use");
    }
}
