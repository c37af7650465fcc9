//! Connections with or without encryption.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use arc_swap::ArcSwap;
use futures::future::BoxFuture;
use rustls::pki_types::{InvalidDnsNameError, ServerName};
use rustls::{ClientConfig, ServerConfig};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::{TlsAcceptor, TlsConnector, TlsStream};
use tokio_util::either::Either;
use tonic::transport::server::Connected;

/// How long a client may take for its handshake: less than it has to be idle to be closed for another one.
const HANDSHAKE_MAX: Duration = Duration::from_secs(10);

/// The first byte of an encrypted connection: that of a handshake record.
const HANDSHAKE_RECORD: u8 = 0x16;

/// An open connection.
pub type TcpOrTls = Either<TcpStream, Box<TlsStream<TcpStream>>>;

/// Encrypts connections to this node, with its current certificate.
#[derive(Clone)]
pub struct Acceptor {
    pub(crate) config: Arc<ArcSwap<ServerConfig>>,
    pub(crate) protocols: &'static [&'static str],
    pub(crate) verifies_clients: bool,
}

impl Acceptor {
    /// The client has to begin with a handshake.
    pub fn accept(&self, stream: TcpStream) -> Accepted {
        Accepted::after(encrypt(stream, self.config.load_full()))
    }

    /// The client may begin with a handshake, or go without encryption.
    pub fn accept_either(&self, stream: TcpStream) -> Accepted {
        let config = self.config.load_full();
        Accepted::after(async move {
            let mut first = [0];
            stream.peek(&mut first).await?;
            match first {
                [HANDSHAKE_RECORD] => encrypt(stream, config).await,
                _ => Ok(TcpOrTls::Left(stream)),
            }
        })
    }
}

async fn encrypt(stream: TcpStream, config: Arc<ServerConfig>) -> io::Result<TcpOrTls> {
    let stream = TlsAcceptor::from(config).accept(stream).await?;
    Ok(TcpOrTls::Right(Box::new(TlsStream::from(stream))))
}

/// Encrypts connections to other servers, with this node's current certificate.
#[derive(Clone)]
pub struct Connector {
    pub(crate) config: Arc<ArcSwap<ClientConfig>>,
}

impl Connector {
    /// The server has to show a certificate for `host`, a name or an IP address. Without a time limit.
    pub async fn connect(&self, host: &str, stream: TcpStream) -> io::Result<TcpOrTls> {
        let name = server_name(host).map_err(io::Error::other)?;
        let stream = TlsConnector::from(self.config.load_full()).connect(name, stream).await?;
        Ok(TcpOrTls::Right(Box::new(TlsStream::from(stream))))
    }
}

/// Whether [`Connector::connect`] has failed because the server encrypts, but shows a certificate that is not valid here.
pub fn is_wrong_certificate(error: &io::Error) -> bool {
    let cause = error.get_ref().and_then(|cause| cause.downcast_ref::<rustls::Error>());
    matches!(cause, Some(rustls::Error::InvalidCertificate(_)))
}

/// Whether [`Connector::connect`] has failed because the server does not encrypt: it has answered something else than a handshake.
pub fn is_not_encrypted(error: &io::Error) -> bool {
    let cause = error.get_ref().and_then(|cause| cause.downcast_ref::<rustls::Error>());
    matches!(cause, Some(rustls::Error::InvalidMessage(_)))
}

/// The name in a certificate for this host of a URL, where an IPv6 address has brackets.
pub(crate) fn server_name(host: &str) -> Result<ServerName<'static>, InvalidDnsNameError> {
    ServerName::try_from(host.trim_start_matches('[').trim_end_matches(']').to_owned())
}

/// A connection that was accepted. Its handshake, if there is one, runs when it is first read or written.
pub enum Accepted {
    /// The handshake is still to come, or under way.
    Handshake(BoxFuture<'static, io::Result<TcpOrTls>>),
    /// It is over, or there is none.
    Open(TcpOrTls),
    /// The handshake has failed, or was given up.
    Closed,
}

impl Accepted {
    /// A connection without encryption.
    pub fn plain(stream: TcpStream) -> Accepted {
        Accepted::Open(TcpOrTls::Left(stream))
    }

    fn after(handshake: impl Future<Output = io::Result<TcpOrTls>> + Send + 'static) -> Accepted {
        Accepted::Handshake(Box::pin(async move { tokio::time::timeout(HANDSHAKE_MAX, handshake).await? }))
    }

    /// Polls the connection once it is open.
    fn poll_open<T>(
        &mut self,
        cx: &mut Context<'_>,
        poll: impl FnOnce(Pin<&mut TcpOrTls>, &mut Context<'_>) -> Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        if let Accepted::Handshake(handshake) = self {
            match ready!(handshake.as_mut().poll(cx)) {
                Ok(stream) => *self = Accepted::Open(stream),
                Err(error) => {
                    *self = Accepted::Closed;
                    return Poll::Ready(Err(error));
                }
            }
        }
        match self {
            Accepted::Open(stream) => poll(Pin::new(stream), cx),
            _ => Poll::Ready(Err(io::ErrorKind::NotConnected.into())),
        }
    }
}

impl Connected for Accepted {
    type ConnectInfo = ();

    fn connect_info(&self) {}
}

impl AsyncRead for Accepted {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.poll_open(cx, |stream, cx| stream.poll_read(cx, buf))
    }
}

impl AsyncWrite for Accepted {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_open(cx, |stream, cx| stream.poll_write(cx, bytes))
    }
    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut *self {
            Accepted::Open(stream) => Pin::new(stream).poll_flush(cx),
            // Nothing was written yet.
            Accepted::Handshake(_) | Accepted::Closed => Poll::Ready(Ok(())),
        }
    }
    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if let Accepted::Open(stream) = this {
            return Pin::new(stream).poll_shutdown(cx);
        }
        // Nothing was sent that has to arrive, so a handshake under way is not waited for.
        *this = Accepted::Closed;
        Poll::Ready(Ok(()))
    }
    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.poll_open(cx, |stream, cx| stream.poll_write_vectored(cx, slices))
    }
    fn is_write_vectored(&self) -> bool {
        // Both kinds of connections are.
        true
    }
}
