//! When a failed HTTP call is repeated.

use std::time::Duration;

use reqwest::header::HeaderMap;

const FIRST_PAUSE: Duration = Duration::from_millis(250);
const PAUSE_MAX: Duration = Duration::from_secs(8);
/// The limit of all pauses for [`Backoff::obey`].
const REQUESTED_MAX: Duration = Duration::from_secs(15 * 60);

/// Pauses that double in length.
#[derive(Default)]
pub(crate) struct Backoff {
    pauses: u32,
    waited: Duration,
    requested: Duration,
}

impl Backoff {
    /// Waits for at least `least`. Returns false at once if all pauses together would then exceed `patience`.
    pub(crate) async fn wait(&mut self, least: Duration, patience: Duration) -> bool {
        let pause = FIRST_PAUSE.saturating_mul(2_u32.saturating_pow(self.pauses)).min(PAUSE_MAX).max(least);
        if self.waited.saturating_add(pause) > patience {
            return false;
        }
        self.pauses += 1;
        self.waited += pause;
        tokio::time::sleep(pause).await;
        true
    }

    /// Waits for as long as a server has asked, which does not count for [`Backoff::wait`]. It returns false at once if that is too long.
    pub(crate) async fn obey(&mut self, pause: Duration) -> bool {
        let pause = pause.max(FIRST_PAUSE);
        self.requested = self.requested.saturating_add(pause);
        if self.requested <= REQUESTED_MAX {
            tokio::time::sleep(pause).await;
        }
        self.requested <= REQUESTED_MAX
    }
}

/// The pause that a response asks for in `Retry-After`, or for a used-up quota in `RateLimit`. It is zero if there is none.
pub(crate) fn retry_after(headers: &HeaderMap) -> Duration {
    let values = |name: &str| headers.get_all(name).into_iter().filter_map(|value| value.to_str().ok());
    let quotas = values("ratelimit").flat_map(|value| value.split(',')).filter_map(|quota| {
        let parameter = |name: &str| quota.split(';').find_map(|parameter| parameter.trim().strip_prefix(name));
        parameter("t=").filter(|_| parameter("r=").is_none_or(|remaining| remaining == "0"))
    });
    let pauses = values("retry-after").chain(quotas).filter_map(|seconds| seconds.parse().ok());
    pauses.filter_map(|seconds| Duration::try_from_secs_f64(seconds).ok()).max().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_longest_pause_of_a_used_up_quota_counts() {
        for (name, value, seconds) in [
            ("retry-after", "7", 7),
            ("retry-after", "-1", 0),
            ("ratelimit", r#""api";r=0;t=55"#, 55),
            ("ratelimit", r#""api";r=12;t=55"#, 0),
            ("ratelimit", r#""day";r=900;t=8000, "minute"; r=0; t=9"#, 9),
            ("ratelimit", "t=soon", 0),
        ] {
            let headers = HeaderMap::from_iter([(name.parse().unwrap(), value.parse().unwrap())]);
            assert_eq!(retry_after(&headers), Duration::from_secs(seconds), "{value}");
        }
    }

    #[tokio::test]
    async fn a_requested_pause_uses_up_no_patience_but_has_its_own_limit() {
        let mut backoff = Backoff::default();
        assert!(backoff.obey(2 * FIRST_PAUSE).await && backoff.wait(Duration::ZERO, FIRST_PAUSE).await);
        assert!(!backoff.obey(REQUESTED_MAX).await);
    }
}
