//! When a failed HTTP call is repeated.

use std::time::Duration;

use reqwest::Response;
use reqwest::header::RETRY_AFTER;

const FIRST_PAUSE: Duration = Duration::from_millis(250);
const PAUSE_MAX: Duration = Duration::from_secs(8);

/// Pauses that double in length.
#[derive(Default)]
pub(crate) struct Backoff {
    pauses: u32,
    waited: Duration,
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
}

/// The pause that a response asks for in seconds, or zero.
pub(crate) fn retry_after(response: &Response) -> Duration {
    let seconds = response.headers().get(RETRY_AFTER).and_then(|value| value.to_str().ok()?.parse().ok());
    seconds.and_then(|seconds| Duration::try_from_secs_f64(seconds).ok()).unwrap_or_default()
}
