//! Bounds the memory of the buffer into which hyper reads a REST connection.
//!
//! hyper doubles the buffer whenever a read fills it, and keeps it while the connection is idle. Its own setting for the size would also limit
//! the *head* of a request, which is the URL and the headers. So reads are kept short, and only a long head can make the buffer grow.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use quiver_meter::{Account, Budget};
use tokio::io::{AsyncRead, AsyncReadExt, ReadBuf};

/// Reads of this size never fill 32 KiB.
const READ_BYTES_MAX: u64 = (32 << 10) - 1;

/// An HTTP/2 connection begins with this line. It has only short frames, and limits the headers itself.
const HTTP2_PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n";

pub(super) struct RestBuffer {
    budget: Arc<Budget>,
    is_http2: bool,
    /// What has arrived without a call in flight since the last write.
    head_bytes: u64,
    /// The longest head so far, unless all of them have been short.
    account: Option<Account>,
}

impl RestBuffer {
    pub(super) fn new(budget: Arc<Budget>) -> RestBuffer {
        RestBuffer { budget, is_http2: false, head_bytes: 0, account: None }
    }

    /// Fails if there is no memory for a long head. No response is possible before a head is complete, so that closes the connection.
    pub(super) fn poll_read(
        &mut self,
        stream: &mut (impl AsyncRead + Unpin),
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
        has_calls: bool,
    ) -> Poll<io::Result<()>> {
        let filled = buffer.filled().len();
        ready!(Pin::new(&mut stream.take(READ_BYTES_MAX)).poll_read(context, buffer))?;
        if has_calls || self.is_http2 {
            return Poll::Ready(Ok(()));
        }
        let read = &buffer.filled()[filled..];
        self.is_http2 = self.head_bytes == 0 && read.starts_with(HTTP2_PREFACE);
        self.head_bytes += read.len() as u64;
        if self.head_bytes > READ_BYTES_MAX {
            let account = self.account.get_or_insert_with(|| self.budget.open());
            let capacity = 2 * self.head_bytes;
            if account.reserve(capacity.saturating_sub(account.bytes())).is_err() {
                return Poll::Ready(Err(io::Error::other("there is no memory for the headers of a request")));
            }
        }
        Poll::Ready(Ok(()))
    }

    pub(super) fn has_had_long_head(&self) -> bool {
        self.account.is_some()
    }

    pub(super) fn end_head(&mut self) {
        self.head_bytes = 0;
    }
}
