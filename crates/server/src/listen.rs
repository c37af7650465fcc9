//! Listeners with a limited number of connections, and the REST server.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use arc_swap::ArcSwap;
use axum::Router;
use axum::body::Body;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use hyper_util::server::graceful::GracefulShutdown;
use quiver_api::connections::{ConnectionLimit, ConnectionState, STREAMS_MAX};
use quiver_meter::Budget;
use quiver_runtime::task;
use quiver_tls::{Accepted, Acceptor, Incoming};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tonic::transport::server::Connected;
use tower::ServiceExt;

use super::Failure;
use super::linger::Linger;
use super::rest_buffer::RestBuffer;

/// An HTTP/1 connection without a request is closed after this time. Load balancers reuse idle connections for up to 60
/// s (AWS, nginx) or 600 s (Google Cloud), and a request is lost if the server closes the connection at that moment.
const IDLE_MAX: Duration = Duration::from_secs(620);

/// Interval of keep-alive pings on idle HTTP/2 connections.
const HTTP2_PING_INTERVAL: Duration = Duration::from_secs(60);

/// Connections that the system keeps until they are accepted, if its own limit allows (net.core.somaxconn). The usual 128
/// are soon there when many clients connect at once, and the others try again after a second.
const BACKLOG: u32 = 4096;

/// The kernel accepts more data once less than this is unsent. With its default of megabytes, a slow reader would seem not to read for minutes.
#[cfg(target_os = "linux")]
const UNSENT_BYTES_MAX: u32 = 256 << 10;

/// A bound socket with a limited number of connections.
pub(super) struct Listener {
    transport: &'static str,
    incoming: Incoming,
    address: SocketAddr,
    limit: Arc<ConnectionLimit>,
    tls: Option<Acceptor>,
}

impl Listener {
    /// `tls`: connections are encrypted.
    pub(super) fn bind(
        transport: &'static str,
        address: SocketAddr,
        limit: Arc<ConnectionLimit>,
        tls: Option<Acceptor>,
    ) -> Result<Listener, Failure> {
        let failure = |source| Failure::Bind { transport, address, source };
        let socket = listen(address).map_err(failure)?;
        let address = socket.local_addr().map_err(failure)?;
        let incoming = Incoming::new(transport, Arc::new(socket));
        Ok(Listener { transport, incoming, address, limit, tls })
    }

    /// The bound address, with the actual port if port 0 was configured.
    pub(super) fn address(&self) -> SocketAddr {
        self.address
    }

    /// Accepts the next connection. Not cancel safe: it would be lost while an older one closes for it.
    pub(super) async fn accept(&mut self) -> Connection {
        let (stream, client) = self.incoming.accept().await;
        let state = self.limit.open(client.ip()).await;
        Connection::new(self.transport, stream, self.tls.as_ref(), state)
    }

    /// The connections as a stream, for tonic.
    pub(super) fn into_stream(self) -> impl futures::Stream<Item = io::Result<Connection>> {
        futures::stream::unfold(self, |mut listener| async move {
            let connection = listener.accept().await;
            Some((Ok(connection), listener))
        })
    }
}

/// Binds a socket and listens on it.
pub(super) fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    // A server that starts again need not wait for connections of the last one to time out.
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(BACKLOG)
}

/// An accepted connection. Its handshake may be still to come.
pub(super) struct Connection {
    stream: Accepted,
    open: metrics::Gauge,
    state: Arc<ConnectionState>,
    /// gRPC connections have none.
    rest_buffer: Option<RestBuffer>,
    linger: Option<Linger>,
}

impl Connection {
    fn new(
        transport: &'static str,
        stream: TcpStream,
        tls: Option<&Acceptor>,
        state: Arc<ConnectionState>,
    ) -> Connection {
        // Responses are small; without this each could wait for the ACK of the previous one.
        if let Err(error) = stream.set_nodelay(true) {
            tracing::debug!(%error, "cannot set TCP_NODELAY");
        }
        #[cfg(target_os = "linux")]
        if let Err(error) = socket2::SockRef::from(&stream).set_tcp_notsent_lowat(UNSENT_BYTES_MAX) {
            tracing::debug!(%error, "cannot set TCP_NOTSENT_LOWAT");
        }
        let stream = match tls {
            Some(tls) => tls.accept(stream),
            None => Accepted::plain(stream),
        };
        let open = metrics::gauge!("open_connections", "transport" => transport);
        open.increment(1);
        Connection { stream, open, state, rest_buffer: None, linger: None }
    }

    fn record_write(&mut self) {
        self.state.record_write();
        self.rest_buffer.iter_mut().for_each(RestBuffer::end_head);
    }

    fn record_sent(&self, written: Poll<io::Result<usize>>, cx: &Context<'_>) -> Poll<io::Result<usize>> {
        if let Poll::Ready(Ok(bytes)) = written {
            self.state.record_sent(bytes);
        }
        self.unless_closed(written, cx)
    }

    /// Fails a blocked write if the connection must close. While writes are blocked, hyper may not read, so no read would notice that.
    fn unless_closed<T>(&self, written: Poll<io::Result<T>>, cx: &Context<'_>) -> Poll<io::Result<T>> {
        match written {
            Poll::Pending if self.state.poll_must_close(cx) => {
                Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()))
            }
            written => written,
        }
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.open.decrement(1);
    }
}

impl Connected for Connection {
    type ConnectInfo = Arc<ConnectionState>;

    fn connect_info(&self) -> Arc<ConnectionState> {
        Arc::clone(&self.state)
    }
}

impl AsyncRead for Connection {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let Connection { stream, state, rest_buffer, .. } = &mut *self;
        let read = match rest_buffer {
            Some(rest_buffer) => rest_buffer.poll_read(stream, cx, buf, state.has_calls()),
            None => Pin::new(stream).poll_read(cx, buf),
        };
        match read {
            // Reported as closed by the client, which ends the connection.
            Poll::Pending if state.poll_must_close(cx) => Poll::Ready(Ok(())),
            read => read,
        }
    }
}

impl AsyncWrite for Connection {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.record_write();
        let written = Pin::new(&mut self.stream).poll_write(cx, bytes);
        self.record_sent(written, cx)
    }
    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let flushed = Pin::new(&mut self.stream).poll_flush(cx);
        self.unless_closed(flushed, cx)
    }
    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Connection { stream, state, rest_buffer, linger, .. } = &mut *self;
        if linger.is_none() {
            ready!(Pin::new(&mut *stream).poll_shutdown(cx))?;
        }
        // hyper rejects a head that is too long before any handler sees it.
        let may_be_sending = state.has_unread_body() || rest_buffer.as_ref().is_some_and(RestBuffer::has_had_long_head);
        if !may_be_sending || state.poll_must_close(cx) {
            return Poll::Ready(Ok(()));
        }
        linger.get_or_insert_with(Linger::begin).poll(stream, cx)
    }
    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.record_write();
        let written = Pin::new(&mut self.stream).poll_write_vectored(cx, slices);
        self.record_sent(written, cx)
    }
    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }
}

/// Serves HTTP/1 and HTTP/2 on `listener` until `stop`, then returns when all requests in flight have been answered. Each
/// request uses the router that is current when it arrives.
pub(super) async fn serve_rest(
    mut listener: Listener,
    router: Arc<ArcSwap<Router>>,
    budget: Arc<Budget>,
    stop: impl Future<Output = ()>,
) {
    let mut builder = auto::Builder::new(TokioExecutor::new());
    builder.http1().timer(TokioTimer::new()).header_read_timeout(IDLE_MAX);
    builder
        .http2()
        .timer(TokioTimer::new())
        .keep_alive_interval(HTTP2_PING_INTERVAL)
        .max_concurrent_streams(STREAMS_MAX)
        .max_pending_accept_reset_streams(STREAMS_MAX as usize);
    let graceful = GracefulShutdown::new();
    let mut stop = std::pin::pin!(stop);
    loop {
        let mut connection = tokio::select! {
            connection = listener.accept() => connection,
            () = &mut stop => break,
        };
        connection.rest_buffer = Some(RestBuffer::new(Arc::clone(&budget)));
        let (router, state) = (router.clone(), connection.connect_info());
        let service = service_fn(move |mut request: axum::http::Request<hyper::body::Incoming>| {
            let (router, call) = (Router::clone(&router.load()), state.begin_call());
            request.extensions_mut().insert(Arc::clone(&state));
            async move {
                let _call = call;
                router.oneshot(request.map(Body::new)).await
            }
        });
        let serving = builder.serve_connection(TokioIo::new(connection), service).into_owned();
        let serving = graceful.watch(serving);
        task::spawn(async move {
            if let Err(error) = serving.await {
                tracing::debug!(%error, "a REST connection ended with an error");
            }
        });
    }
    drop(listener);
    graceful.shutdown().await;
}

#[cfg(test)]
mod tests {
    use axum::extract::Request;
    use axum::middleware::{Next, from_fn};
    use axum::response::{IntoResponse, Response};
    use axum::routing::get;
    use quiver_api::connections::admit;
    use quiver_service::Need;
    use quiver_tls::Certificates;
    use quiver_tls::testing::self_signed;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::sync::Notify;

    use super::*;

    /// A listener that serves one connection, without a minimum idle time, and may have four more. `/slow` answers once
    /// it is notified, `/health` on every connection.
    async fn start(tls: Option<Acceptor>) -> (SocketAddr, Arc<Notify>) {
        let mut limit = ConnectionLimit::new(1, 4);
        limit.idle_min = Duration::ZERO;
        let listener = Listener::bind("REST", ([127, 0, 0, 1], 0).into(), Arc::new(limit), tls).unwrap();
        let (address, finish) = (listener.address(), Arc::new(Notify::new()));
        let finished = Arc::clone(&finish);
        let slow = async move || {
            finished.notified().await;
            "slow"
        };
        let served = Router::new().route("/", get("quick")).route("/slow", get(slow)).layer(from_fn(serve_admitted));
        let router = served.route("/health", get("healthy"));
        tokio::spawn(serve_rest(
            listener,
            Arc::new(ArcSwap::from_pointee(router)),
            Arc::default(),
            std::future::pending(),
        ));
        (address, finish)
    }

    async fn serve_admitted(request: Request, next: Next) -> Response {
        match admit(request.extensions(), Need::AnyRight).await {
            Ok(()) => next.run(request).await,
            Err(refused) => refused.into_response(),
        }
    }

    async fn ask(address: SocketAddr, path: &str) -> TcpStream {
        let mut stream = TcpStream::connect(address).await.unwrap();
        stream.write_all(request(path).as_bytes()).await.unwrap();
        stream
    }

    fn request(path: &str) -> String {
        format!("GET {path} HTTP/1.1\r\nHost: x\r\n\r\n")
    }

    /// Reads until the response ends with `end`.
    async fn answered(stream: &mut (impl AsyncRead + Unpin), end: &str) {
        let mut answer = Vec::new();
        while !answer.ends_with(end.as_bytes()) {
            assert_ne!(stream.read_buf(&mut answer).await.unwrap(), 0, "{}", String::from_utf8_lossy(&answer));
        }
    }

    #[tokio::test]
    async fn an_idle_connection_is_closed_when_a_call_waits() {
        let (address, _) = start(None).await;
        let mut first = ask(address, "/").await;
        answered(&mut first, "quick").await;
        let mut second = ask(address, "/").await;
        answered(&mut second, "quick").await;
        assert_eq!(first.read(&mut [0]).await.unwrap(), 0, "it was closed");
    }

    #[tokio::test]
    async fn connections_without_a_handshake_are_closed_for_new_ones() {
        let folder = tempfile::tempdir().unwrap();
        let mut certificates = Certificates::read(self_signed(folder.path(), "localhost")).await.unwrap();
        let (address, _) = start(Some(certificates.acceptor(&["h2", "http/1.1"], false).unwrap())).await;
        let began = tokio::time::Instant::now();
        let mut silent = Vec::new();
        for _ in 0..20 {
            silent.push(TcpStream::connect(address).await.unwrap());
        }
        let last = TcpStream::connect(address).await.unwrap();
        let mut last = certificates.connector().connect("localhost", last).await.unwrap();
        last.write_all(request("/").as_bytes()).await.unwrap();
        answered(&mut last, "quick").await;
        assert_eq!(silent[0].read(&mut [0]).await.unwrap(), 0, "it was closed");
        assert!(began.elapsed() < Duration::from_secs(9), "only when its time for the handshake was up");
    }

    #[tokio::test]
    async fn a_connection_with_a_request_in_flight_is_not_closed_for_another() {
        let (address, finish) = start(None).await;
        let mut first = ask(address, "/slow").await;
        // It begins before the other one asks.
        answered(&mut ask(address, "/health").await, "healthy").await;
        let mut second = ask(address, "/").await;
        // Long enough for several looks for an idle connection.
        let early = tokio::time::timeout(Duration::from_millis(1_500), answered(&mut second, "quick")).await;
        assert!(early.is_err());
        answered(&mut ask(address, "/health").await, "healthy").await;
        finish.notify_one();
        answered(&mut first, "slow").await;
        answered(&mut second, "quick").await;
    }
}
