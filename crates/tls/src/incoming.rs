//! Accepts connections, and goes on when that fails.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::net::{TcpListener, TcpStream};

/// Wait after a failure: most likely the process is out of file descriptors, and retrying at once would spin.
const RETRY_AFTER: Duration = Duration::from_millis(100);

/// The same cause is logged this often.
const LOGGED_EVERY: Duration = Duration::from_secs(60);

/// The connections that come in through a socket.
#[derive(Debug)]
pub struct Incoming {
    transport: &'static str,
    socket: Arc<TcpListener>,
    /// By the number of the system's error; when it was last logged.
    logged: BTreeMap<Option<i32>, Instant>,
}

impl Incoming {
    /// `transport`: the socket's name in the log.
    pub fn new(transport: &'static str, socket: Arc<TcpListener>) -> Incoming {
        Incoming { transport, socket, logged: BTreeMap::new() }
    }

    /// The next connection, with the address of its client.
    pub async fn accept(&mut self) -> (TcpStream, SocketAddr) {
        loop {
            match self.socket.accept().await {
                Ok(accepted) => return accepted,
                Err(error) if is_of_one_connection(&error) => {}
                Err(error) => {
                    if self.may_log(&error, Instant::now()) {
                        tracing::warn!(transport = self.transport, %error, "cannot accept connections; retrying");
                    }
                    tokio::time::sleep(RETRY_AFTER).await;
                }
            }
        }
    }

    fn may_log(&mut self, error: &io::Error, now: Instant) -> bool {
        let is_recent = |at: &Instant| now.saturating_duration_since(*at) < LOGGED_EVERY;
        let may_log = !self.logged.get(&error.raw_os_error()).is_some_and(is_recent);
        if may_log {
            self.logged.insert(error.raw_os_error(), now);
        }
        may_log
    }
}

/// Whether the error concerns a single connection, which its client has closed already.
fn is_of_one_connection(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::ConnectionAborted | io::ErrorKind::ConnectionReset | io::ErrorKind::ConnectionRefused
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn each_cause_is_logged_once_and_again_after_a_while() {
        let socket = TcpListener::bind(("127.0.0.1", 0)).await.unwrap();
        let (mut incoming, begin) = (Incoming::new("test", Arc::new(socket)), Instant::now());
        // Too many open files in this process, and in the system.
        let [process, system] = [24, 23].map(io::Error::from_raw_os_error);
        let mut logged = |error: &io::Error, seconds: u64| {
            let attempts = (0..10).map(|attempt| begin + Duration::from_secs(seconds) + attempt * RETRY_AFTER);
            attempts.filter(|now| incoming.may_log(error, *now)).count()
        };
        assert_eq!((logged(&process, 0), logged(&system, 1), logged(&process, 2)), (1, 1, 0));
        assert_eq!((logged(&process, 60), logged(&process, 61)), (1, 0));
    }
}
