//! A program that was written for 0.2.0 (`b785035`). It uses only the library `quiver`, and must keep passing without any edit.
//!
//! `scripts/compat` checks the signatures of that library. This checks the behavior of the types that it converts for the server.

#![allow(deprecated)]

use std::cell::Cell;
use std::path::Path;
use std::time::Duration;

use quiver::api::auth::Keys;
use quiver::api::grpc::{self, GrpcSettings, pb};
use quiver::api::responses::Responses;
use quiver::api::status::ApiError;
use quiver::model::query::{QueryLevel, Ranking, ScrollRequest, Target};
use quiver::model::write::UpsertMode;
use quiver::model::*;
use quiver::server::config::{self, Flags};
use quiver::server::{self, Build, Failure};
use quiver::service::*;

const READ: ReadOptions = ReadOptions { consistency: Consistency::Linearizable, deadline: None, timeout_s: None };
const WAIT: WriteOptions = WriteOptions { wait: true, deadline: None };

fn payload(id: u64) -> Payload {
    Payload::from_json(format!(r#"{{"n": {id}}}"#).as_bytes()).unwrap()
}

fn upsert(vectors: &[&[f32]]) -> PointOp {
    let point = |(id, vector): (u64, &&[f32])| Point {
        id: PointId::Num(id),
        vectors: NamedVectors::from([(String::new(), Vector::Dense(vector.to_vec()))]),
        payload: payload(id),
    };
    PointOp::Upsert { points: (1..).zip(vectors).map(point).collect(), mode: UpsertMode::Upsert, update_filter: None }
}

async fn create(service: &Service) -> Result<(), Error> {
    let by_name = [(String::new(), VectorParams::new(2, Metric::Dot))].into();
    let config = CollectionConfig::new(VectorsConfig { is_single: true, by_name });
    service.create_collection(CollectionName::new("c").unwrap(), config, None).await
}

async fn open(folder: &Path, backups: Option<BackupSettings>) -> Service {
    let service =
        Service::open(ServiceSettings { backups, search_threads: 3, ..ServiceSettings::small(folder) }).await.unwrap();
    assert_eq!(service.search_thread_count(), 3);
    create(&service).await.unwrap();
    service.write("c", upsert(&[&[1.0, 0.0], &[0.0, 2.0]]), WAIT).await.unwrap();
    service
}

#[tokio::test(flavor = "multi_thread")]
async fn reads_return_parsed_payloads_and_errors_are_flat() {
    let folder = tempfile::tempdir().unwrap();
    let service = open(folder.path(), None).await;
    let request = QueryRequest {
        root: QueryLevel::new(Ranking::Nearest(Target::Vector(Vector::Dense(vec![0.0, 1.0]))), 1),
        offset: 0,
        with_payload: PayloadSelector::All,
        with_vectors: VectorSelector::None,
        with_prefetch_scores: false,
        highlight: None,
    };
    let (hits, total) =
        service.query_with_totals("c".into(), vec![request.clone()], &[true], READ).await.unwrap().remove(0);
    assert_eq!(
        (&hits[0].id, hits[0].score, &hits[0].payload, total),
        (&PointId::Num(2), 2.0, &Some(payload(2)), Some(2))
    );
    assert_eq!(service.query("c", request, READ).await.unwrap(), hits);

    let (with_payload, with_vectors) = (PayloadSelector::All, VectorSelector::None);
    let request = ScrollRequest { offset: None, limit: 1, filter: None, order_by: None, with_payload, with_vectors };
    let (vectors, order_value, shard_key, version, collection) = Default::default();
    let first =
        Record { id: PointId::Num(1), payload: Some(payload(1)), vectors, order_value, shard_key, version, collection };
    let page = ScrollPage { points: vec![first], next_offset: Some(PointId::Num(2)) };
    assert_eq!(service.scroll("c", request, READ).await.unwrap(), page);

    let exists = create(&service).await.unwrap_err();
    assert!(matches!(exists, Error::CollectionExists { .. }));
    assert_eq!(exists.to_string(), "collection c already exists");
    assert_eq!(ApiError::from(exists).http_status(), 409);
    let too_short = service.write("c", upsert(&[&[1.0, 0.0], &[1.0]]), WAIT).await.unwrap_err();
    assert_eq!(too_short.to_string(), "point 2: expected dimension 2, got 1");
    assert!(matches!(service.create_backup(), Err(Error::NoArchive)));
    service.shutdown().await.unwrap();
    assert!(matches!(service.count("c", None, READ).await, Err(Error::Unavailable { .. })));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_is_made_and_the_grpc_client_reaches_the_service() {
    let (folder, archive) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let backups = BackupSettings {
        place: BackupPlace::Folder(archive.path().to_owned()),
        interval: Duration::from_secs(3_600),
        schedule: BackupSchedule { every_hours: 0, keep: 2, history_days: 1 },
    };
    let service = open(folder.path(), Some(backups)).await;
    let BegunTask { id, outcome } = service.create_backup().unwrap();
    outcome.await.unwrap().unwrap();
    assert!(
        matches!(service.backup_task(), Ok(Some(BackupTask { id: last, outcome: Some(Ok(())), .. })) if last == id)
    );

    let connections = tonic::transport::server::TcpIncoming::bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let url = format!("http://{}", connections.local_addr().unwrap());
    let settings = GrpcSettings {
        keys: Keys::new(None, None, None),
        refuses_unknown_fields: true,
        message_bytes_max: grpc::MESSAGE_BYTES_MAX,
        in_flight_max: 8,
        request_timeout: Duration::from_secs(60),
        commit: None,
        responses: Responses::new(Duration::from_secs(60)),
    };
    let server = tokio::spawn(grpc::serve(connections, service.clone(), settings, std::future::pending()));
    let mut client = pb::collections_client::CollectionsClient::connect(url).await.unwrap();
    let response = client.get(pb::GetCollectionInfoRequest { collection_name: "c".to_owned() }).await.unwrap();
    assert_eq!(response.into_inner().result.unwrap().points_count, Some(2));
    server.abort();
    service.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_engine_retries_reads_and_returns_flat_errors() {
    let folder = tempfile::tempdir().unwrap();
    let service = open(folder.path(), None).await;
    let engine = service.engine();
    assert_eq!(engine.control.node_id, engine.node_id());
    assert!(matches!(engine.collection("none"), Err(Error::CollectionNotFound { .. })));
    let first = Cell::new(Some(Error::FieldBuilding { key: "n".parse().unwrap() }));
    let attempt = |_| std::future::ready(Err::<(), _>(first.take().unwrap_or(Error::NoArchive)));
    assert!(matches!(engine.read("c", READ, attempt).await, Err(Error::NoArchive)));
    let route = engine.read("c", READ, |route| async move { route.read_by(None) }).await.unwrap();
    assert!(route.only_local().is_some());
    let job = engine.pool().run("a job", None, |_| Err::<(), _>(Error::NoArchive));
    assert!(matches!(job.await, Err(Error::NoArchive)));
    service.shutdown().await.unwrap();
}

#[test]
fn the_server_runs_with_settings_that_were_loaded_and_then_edited() {
    let folder = tempfile::tempdir().unwrap();
    let snapshot = vec![(folder.path().join("missing.snapshot"), CollectionName::new("c").unwrap())];
    let flags = Flags { snapshot, http_port: Some(0), grpc_port: Some(0), ..Flags::default() };
    let variables = [("QUIVER__STORAGE__AUTO_INDEX_MB".to_owned(), "7".to_owned())];
    let (mut config, extensions) = config::load_extended(&flags, variables).unwrap();
    assert_eq!(extensions.storage.auto_index_mb, Some(7));
    config.service.host = [127, 0, 0, 1].into();
    config.storage.storage_path = folder.path().join("edited");
    config.storage.snapshots_path = folder.path().join("snapshots");
    // The missing snapshot ends the server after it has opened its data.
    let failure =
        server::run_extended(config, &extensions, flags.recovery(), Build { commit: None, console: &[] }).unwrap_err();
    assert!(matches!(failure, Failure::Recover { .. }), "{failure}");
    assert_eq!(failure.exit_code(), 7);
    assert!(folder.path().join("edited/kvdb").is_dir());
}
