//! The socket for other nodes.

use std::io;
use std::sync::Arc;

use futures::Stream;
use quiver_peer::{self as peer, PeerTls};
use quiver_runtime::task;
use quiver_tls::{Accepted, Incoming};
use tokio::net::TcpListener;
use tokio::task::AbortHandle;

/// A socket on which other nodes are refused until they can be answered: so nobody waits for a leader that was started again and
/// cannot answer yet. Connections are accepted all the while, by which orchestrators see that the process lives.
#[derive(Debug)]
pub struct PeerListener {
    socket: Arc<TcpListener>,
    refusing: AbortHandle,
}

impl PeerListener {
    /// Begins to refuse. Must be called on a runtime. `tls`: as other nodes expect it.
    pub fn new(socket: TcpListener, tls: Option<PeerTls>) -> PeerListener {
        let socket = Arc::new(socket);
        let refusing = task::spawn(peer::refuse(accept(Arc::clone(&socket), tls))).abort_handle();
        PeerListener { socket, refusing }
    }

    /// The connections of other nodes, for whoever answers them from here on.
    pub(crate) fn connections(&self, tls: Option<PeerTls>) -> impl Stream<Item = io::Result<Accepted>> + use<> {
        self.refusing.abort();
        accept(Arc::clone(&self.socket), tls)
    }
}

impl Drop for PeerListener {
    fn drop(&mut self) {
        self.refusing.abort();
    }
}

fn accept(socket: Arc<TcpListener>, tls: Option<PeerTls>) -> impl Stream<Item = io::Result<Accepted>> {
    futures::stream::unfold((Incoming::new("other nodes", socket), tls), |(mut incoming, tls)| async move {
        let (stream, _) = incoming.accept().await;
        let _ = stream.set_nodelay(true);
        Some((Ok(peer::accept(stream, tls.as_ref())), (incoming, tls)))
    })
}
