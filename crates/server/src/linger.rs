//! Lets a client finish sending a request that has already been refused.
//!
//! Many clients read the response only after they have sent the whole body. If the socket were closed before that, they would see a broken
//! pipe instead of the status.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, ReadBuf};
use tokio::time::{Sleep, sleep};

const LINGER_MAX: Duration = Duration::from_secs(10);

/// The time between the last response of a connection and the closing of its socket.
pub(super) struct Linger(Pin<Box<Sleep>>);

impl Linger {
    pub(super) fn begin() -> Linger {
        Linger(Box::pin(sleep(LINGER_MAX)))
    }

    /// Discards what arrives, until the client closes the connection or the time is up.
    pub(super) fn poll(
        &mut self,
        stream: &mut (impl AsyncRead + Unpin),
        context: &mut Context<'_>,
    ) -> Poll<io::Result<()>> {
        let mut discarded = [0; 16 << 10];
        while self.0.as_mut().poll(context).is_pending() {
            let mut buffer = ReadBuf::new(&mut discarded);
            ready!(Pin::new(&mut *stream).poll_read(context, &mut buffer))?;
            if buffer.filled().is_empty() {
                break;
            }
        }
        Poll::Ready(Ok(()))
    }
}
