//! Connections between nodes. With encryption both sides show a certificate, and each verifies the other's.
//!
//! A running cluster changes to encryption node by node, in two rounds. After the first one, nodes accept both kinds of
//! connections and try an encrypted one first; after the second they insist on it.

use std::time::Duration;

use futures::future::select_ok;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioIo;
use quiver_tls::{
    Accepted, Acceptor, Certificates, Connector, TcpOrTls, TlsError, is_not_encrypted, is_wrong_certificate,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tonic::transport::Uri;
use tower::{BoxError, ServiceExt};

use crate::locations;

/// Timeout for establishing a TCP connection.
const CONNECT_MAX: Duration = Duration::from_secs(1);
/// Timeout of the handshake after it, which the other process has to answer: about as long as for a ping.
const HANDSHAKE_MAX: Duration = Duration::from_secs(3);

/// What a connection without encryption begins with, and the first byte of what TLS answers to that.
const HTTP2_PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const ALERT_RECORD: u8 = 0x15;

/// Why nodes do not reach each other if only one of them encrypts.
const NOT_ENCRYPTED: &str = "that node does not use TLS: `cluster.p2p.enable_tls` has to be the same on all nodes";
pub(crate) const ENCRYPTED: &str = "that node uses TLS: `cluster.p2p.enable_tls` has to be the same on all nodes";

/// Encryption between nodes.
#[derive(Clone)]
pub struct PeerTls {
    acceptor: Acceptor,
    connector: Connector,
    /// For the first round.
    allows_plain: bool,
}

impl PeerTls {
    /// `allows_plain`: connections may also be without encryption, both from and to this node.
    pub fn new(certificates: &mut Certificates, allows_plain: bool) -> Result<PeerTls, TlsError> {
        let acceptor = certificates.acceptor(&["h2"], true)?;
        Ok(PeerTls { acceptor, connector: certificates.connector(), allows_plain })
    }
}

impl std::fmt::Debug for PeerTls {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("PeerTls").field("allows_plain", &self.allows_plain).finish_non_exhaustive()
    }
}

/// A connection that another node has opened.
pub fn accept(stream: TcpStream, tls: Option<&PeerTls>) -> Accepted {
    match tls {
        None => Accepted::plain(stream),
        Some(tls) if tls.allows_plain => tls.acceptor.accept_either(stream),
        Some(tls) => tls.acceptor.accept(stream),
    }
}

/// Opens a connection to another node.
pub(crate) async fn connect(uri: Uri, tls: Option<PeerTls>) -> Result<TokioIo<TcpOrTls>, BoxError> {
    let stream = connect_tcp(&uri).await?;
    let Some(tls) = tls else { return Ok(TokioIo::new(TcpOrTls::Left(stream))) };
    let encrypting = tls.connector.connect(uri.host().unwrap_or_default(), stream);
    match timeout(HANDSHAKE_MAX, encrypting).await? {
        Ok(stream) => Ok(TokioIo::new(stream)),
        // A wrong certificate is to be found now, not in the second round.
        Err(error) if tls.allows_plain && !is_wrong_certificate(&error) => {
            tracing::info!(%uri, %error, "connecting to another node without encryption");
            Ok(TokioIo::new(TcpOrTls::Left(connect_tcp(&uri).await?)))
        }
        Err(error) if is_not_encrypted(&error) => Err(NOT_ENCRYPTED.into()),
        Err(error) => Err(error.into()),
    }
}

/// Connects to the host name, or to the IP address that the node has announced, whichever accepts first.
async fn connect_tcp(uri: &Uri) -> Result<TcpStream, BoxError> {
    let mut tcp = HttpConnector::new();
    tcp.set_nodelay(true);
    tcp.set_connect_timeout(Some(CONNECT_MAX));
    let announced = uri.authority().and_then(|address| locations::announced(address.as_str()));
    let announced = announced.and_then(|socket| format!("http://{socket}").parse().ok());
    let attempts = announced.into_iter().chain([uri.clone()]).map(|uri| Box::pin(tcp.clone().oneshot(uri)));
    Ok(select_ok(attempts).await?.0.into_inner())
}

/// Whether the node at `address` insists on encryption. The failure of a call does not tell reliably: the connection may be reset
/// before the node's alert is read.
pub(crate) async fn insists_on_encryption(address: &str) -> bool {
    let first_byte = async {
        let mut stream = TcpStream::connect(address).await?;
        stream.write_all(HTTP2_PREFACE).await?;
        stream.read_u8().await
    };
    matches!(timeout(HANDSHAKE_MAX, first_byte).await, Ok(Ok(ALERT_RECORD)))
}
