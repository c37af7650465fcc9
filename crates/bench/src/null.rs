//! `bench null`: measures the load generator with a server that immediately returns empty results.
//!
//! The throughput is an upper limit for measurements of real servers, and the CPU time per query is the generator's own
//! overhead. The server runs in this process on a thread of its own; its CPU time is subtracted.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::mpsc;
use std::thread::{self, JoinHandle};
use std::time::Duration;
use std::{fs, io};

use axum::body::Bytes;
use axum::routing::post;
use axum::serve::ListenerExt;
use axum::{Json, Router};
use quiver_proto::qdrant as pb;
use quiver_proto::qdrant::points_server::{Points, PointsServer};
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio::sync::oneshot;
use tonic::transport::Server;
use tonic::transport::server::TcpIncoming;
use tonic::{Request, Response, Status};

use crate::files::Matrix;
use crate::flags::{NullFlags, Target, Transport};
use crate::progress::spinner;
use crate::record::{NullCell, NullRecord, Pace, Setting};
use crate::search::Searches;
use crate::usage::{Usage, UsageSource};
use crate::wire::SearchParams;
use crate::{Failure, with_connections};

/// Enough different queries that they do not fit into CPU caches.
const QUERY_COUNT: usize = 1_000;
/// Warm-up before each measurement.
const WARM_UP: Duration = Duration::from_millis(500);

pub(crate) async fn run(flags: &NullFlags) -> Result<NullRecord, Failure> {
    let setting = Setting::new(flags);
    let mut cells = Vec::new();
    for transport in flags.transport.map_or(vec![Transport::Grpc, Transport::Rest], |transport| vec![transport]) {
        let server = NullServer::start(transport).map_err(Failure::System)?;
        for pace in paces(flags, transport, &server).await? {
            cells.push(NullCell { transport, pace });
        }
        server.stop();
    }
    Ok(NullRecord { setting, cells })
}

async fn paces(flags: &NullFlags, transport: Transport, server: &NullServer) -> Result<Vec<Pace>, Failure> {
    let target = Target {
        url: Some(format!("http://{}", server.address)),
        transport,
        api_key: None,
        ca_cert: None,
        collection: "null".to_owned(),
        connections: std::num::NonZeroUsize::MIN,
        timeout: 60,
        threads: flags.threads,
        pid: None,
        http_url: None,
    };
    with_connections!(&target, connections => {
        let params = SearchParams { limit: 10, ef: None, is_exact: false, filter: None, with_payload: false };
        let searches = Searches::prepare(&connections, &params, &queries(flags.dim.get()), flags.batch)?;
        let mut paces = Vec::new();
        for in_flight in &flags.in_flight {
            let spinner = spinner(format!("{transport:?}, {in_flight} in flight"));
            searches.run(in_flight.get(), WARM_UP).await?;
            let before = server.usage.read().await;
            let mut pace = searches.run(in_flight.get(), Duration::from_secs_f64(flags.seconds)).await?;
            subtract(&mut pace, server.usage.read().await, before);
            paces.push(pace);
            spinner.finish_and_clear();
        }
        Ok(paces)
    })
}

/// Subtracts the CPU time of the server's thread from that of the process.
fn subtract(pace: &mut Pace, after: Usage, before: Usage) {
    let server_us = after.cpu_s_since(before).map(|cpu_s| cpu_s * 1e6 / pace.queries as f64);
    let own_us = pace.generator_cpu_us_per_query.zip(server_us).map(|(both, server)| (both - server).max(0.0));
    pace.generator_cpu_us_per_query = own_us;
}

/// Vectors whose numbers have many digits, like real ones.
fn queries(dim: usize) -> Matrix<f32> {
    Matrix::new(dim, (0..QUERY_COUNT * dim).map(|at| (at as f32).sin()).collect())
}

/// The server, which runs on a thread of its own.
struct NullServer {
    address: SocketAddr,
    /// The usage of its thread.
    usage: UsageSource,
    stop: oneshot::Sender<()>,
    thread: JoinHandle<()>,
}

impl NullServer {
    /// Returns once the server is listening.
    fn start(transport: Transport) -> io::Result<NullServer> {
        let (stop, stopped) = oneshot::channel();
        let (listening, started) = mpsc::channel();
        let thread = thread::Builder::new().name("null".to_owned()).spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            let outcome = runtime.and_then(|runtime| runtime.block_on(serve(transport, &listening, stopped)));
            // Errors after the start are ignored: there is no receiver any more.
            let _ = outcome.map_err(|error| listening.send(Err(error)));
        })?;
        let (address, folder) = started.recv().map_err(io::Error::other)??;
        Ok(NullServer { address, usage: UsageSource::Process(folder), stop, thread })
    }

    fn stop(self) {
        // The server may have ended already.
        let _ = self.stop.send(());
        let _ = self.thread.join();
    }
}

/// The server's address, and its thread's folder in `/proc`.
type Started = io::Result<(SocketAddr, PathBuf)>;

async fn serve(
    transport: Transport,
    listening: &mpsc::Sender<Started>,
    stopped: oneshot::Receiver<()>,
) -> io::Result<()> {
    let listener = TcpListener::bind(("127.0.0.1", 0)).await?;
    let folder = PathBuf::from("/proc").join(fs::read_link("/proc/thread-self")?);
    let started = Ok((listener.local_addr()?, folder));
    listening.send(started).map_err(io::Error::other)?;
    // Without a graceful shutdown, so that open connections do not delay it.
    tokio::select! {
        served = answer(transport, listener) => served,
        _ = stopped => Ok(()),
    }
}

async fn answer(transport: Transport, listener: TcpListener) -> io::Result<()> {
    match transport {
        Transport::Grpc => {
            let connections = TcpIncoming::from(listener).with_nodelay(Some(true));
            let server = Server::builder().add_service(PointsServer::new(NullPoints)).serve_with_incoming(connections);
            server.await.map_err(io::Error::other)
        }
        Transport::Rest => {
            let router = Router::new()
                .route("/collections/{collection}/points/query", post(empty_result))
                .route("/collections/{collection}/points/query/batch", post(empty_results));
            let listener = listener.tap_io(|stream| {
                // Nagle's algorithm could delay responses and distort the results.
                let _ = stream.set_nodelay(true);
            });
            axum::serve(listener, router).await
        }
    }
}

async fn empty_result(_body: Bytes) -> Json<Value> {
    Json(json!({"result": {"points": []}, "status": "ok", "time": 0.0}))
}

/// One empty result per query. Counting `"query":` is cheaper than parsing the request.
async fn empty_results(body: Bytes) -> Json<Value> {
    let queries = body.windows(8).filter(|window| window == b"\"query\":").count();
    Json(json!({"result": vec![json!({"points": []}); queries], "status": "ok", "time": 0.0}))
}

struct NullPoints;

#[tonic::async_trait]
impl Points for NullPoints {
    async fn query(&self, _request: Request<pb::QueryPoints>) -> Result<Response<pb::QueryResponse>, Status> {
        Ok(Response::new(pb::QueryResponse::default()))
    }

    async fn query_batch(
        &self,
        request: Request<pb::QueryBatchPoints>,
    ) -> Result<Response<pb::QueryBatchResponse>, Status> {
        let result = vec![pb::BatchResult::default(); request.into_inner().query_points.len()];
        Ok(Response::new(pb::QueryBatchResponse { result, ..Default::default() }))
    }
}
