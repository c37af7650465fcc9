//! The table of all operations of the API.

use axum::extract::DefaultBodyLimit;
use axum::http::Method;
use quiver_service::Need::{
    self, AnyRight, Manage, Nothing, ReadCollection, ReadPoints, ReadServer, ReadSnapshots, WriteCollection,
    WritePoints,
};
use quiver_service::ShardManifest;
use schemars::SchemaGenerator;

use super::operation::{Answers, Operation, Plain};
use super::{
    access, audit, backups, cluster, cold, collections, counts, fields, groups, mcp, memory, metrics, models, openapi,
    partial_snapshots, points, process, reads, recall, reports, snapshots, telemetry,
};

const GET: Method = Method::GET;
const PUT: Method = Method::PUT;
const POST: Method = Method::POST;
const PATCH: Method = Method::PATCH;
const DELETE: Method = Method::DELETE;

/// Query parameters of writes, of reads, and of other operations with a timeout.
const WRITE: &[&str] = &["wait", "ordering", "timeout"];
const READ: &[&str] = &["consistency", "timeout", "explain"];
const TIMED: &[&str] = &["timeout"];

/// `true` in the envelope.
const DONE: Answers = Answers::Enveloped(SchemaGenerator::subschema_for::<bool>);

/// All operations. The router, the OpenAPI document, and what callers need over REST and gRPC are taken from here.
pub(super) fn operations() -> Vec<Operation> {
    let sections = [
        ("Service", service_operations()),
        ("Collections", collection_operations()),
        ("Aliases", alias_operations()),
        ("Indexes", index_operations()),
        ("Points", point_operations()),
        ("Search", search_operations()),
        ("Snapshots", snapshot_operations()),
        ("Backups", backup_operations()),
        ("Cluster", cluster_operations()),
    ];
    sections.into_iter().flat_map(|(tag, operations)| operations.into_iter().map(|one| one.tag(tag))).collect()
}

fn service_operations() -> Vec<Operation> {
    let text = Answers::Text("text/plain; charset=utf-8");
    let exposition = Answers::Text(metrics::CONTENT_TYPE);
    let version = Answers::Bare(SchemaGenerator::subschema_for::<process::VersionInfo>);
    let document = Answers::Text("application/json");
    vec![
        Operation::new(Nothing, GET, "/", "root", "Name and version", Plain(version, process::version))
            .grpc("/qdrant.Qdrant/HealthCheck"),
        Operation::new(
            Nothing,
            GET,
            "/healthz",
            "healthz",
            "Whether the process is running",
            Plain(text, process::healthz),
        )
        .grpc("/grpc.health.v1.Health/Check"),
        Operation::new(
            Nothing,
            GET,
            "/livez",
            "livez",
            "Whether the process is running",
            Plain(text, process::healthz),
        )
        .grpc("/grpc.health.v1.Health/Watch"),
        Operation::new(
            Nothing,
            GET,
            "/readyz",
            "readyz",
            "Whether the node is ready to serve requests",
            Plain(text, process::readyz),
        )
        .statuses(&[503]),
        Operation::new(AnyRight, GET, "/openapi.json", "openapi", "This document", Plain(document, openapi::serve))
            .grpc("/grpc.reflection.v1.ServerReflection/ServerReflectionInfo")
            .grpc("/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo"),
        Operation::new(
            ReadServer,
            GET,
            "/metrics",
            "metrics",
            "Metrics for Prometheus",
            Plain(exposition, metrics::serve),
        )
        .query(&["anonymize", "per_collection", "timeout"])
        .statuses(&[400]),
        Operation::new(ReadServer, GET, "/telemetry", "telemetry", "Telemetry of this node", process::telemetry)
            .query(&["anonymize", "details_level", "per_collection", "timeout"]),
        Operation::new(ReadServer, GET, "/issues", "get_issues", "Detected configuration issues", reports::issues),
        Operation::new(Manage, DELETE, "/issues", "clear_issues", "Clear the detected issues", reports::clear_issues),
        Operation::new(
            ReadServer,
            GET,
            "/profiler/slow_requests",
            "get_slow_requests",
            "The slowest requests of this node",
            reports::slow_requests,
        )
        .query(&["limit", "request"]),
        Operation::new(
            ReadServer,
            POST,
            "/audit/logs",
            "get_audit_logs",
            "Entries of this node's audit log",
            audit::entries,
        )
        .query(TIMED),
        Operation::new(AnyRight, GET, "/access", "get_access", "Permissions of the client", access::show),
        Operation::new(AnyRight, GET, "/models", "get_models", "The configured models", models::list),
        Operation::new(AnyRight, POST, "/models/tokens", "count_tokens", "Count the tokens of texts", models::tokens)
            .query(TIMED),
        Operation::new(
            AnyRight,
            POST,
            "/mcp",
            "mcp",
            "A message of the Model Context Protocol",
            Plain(document, mcp::serve),
        )
        .json(SchemaGenerator::subschema_for::<serde_json::Value>)
        .statuses(&[202, 400, 403, 408]),
    ]
}

fn collection_operations() -> Vec<Operation> {
    const ONE: &str = "/collections/{name}";
    const VECTOR: &str = "/collections/{name}/vectors/{vector}";
    vec![
        Operation::new(AnyRight, GET, "/collections", "get_collections", "All collections", collections::list)
            .grpc("/qdrant.Collections/List"),
        Operation::new(
            ReadCollection,
            GET,
            ONE,
            "get_collection",
            "Settings and state of a collection",
            collections::info,
        )
        .grpc("/qdrant.Collections/Get"),
        Operation::new(Manage, PUT, ONE, "create_collection", "Create a collection", collections::create)
            .grpc("/qdrant.Collections/Create")
            .query(TIMED)
            .statuses(&[409, 501]),
        Operation::new(Manage, PATCH, ONE, "update_collection", "Change settings of a collection", collections::update)
            .grpc("/qdrant.Collections/Update")
            .query(TIMED)
            .statuses(&[501]),
        Operation::new(Manage, DELETE, ONE, "delete_collection", "Delete a collection", collections::delete)
            .grpc("/qdrant.Collections/Delete")
            .query(TIMED),
        Operation::new(
            ReadPoints,
            GET,
            "/collections/{name}/exists",
            "collection_exists",
            "Whether a collection exists",
            collections::exists,
        )
        .grpc("/qdrant.Collections/CollectionExists"),
        Operation::new(
            ReadCollection,
            GET,
            "/collections/{name}/optimizations",
            "get_optimizations",
            "Running index optimizations",
            reports::optimizations,
        )
        .query(&["with", "completed_limit"]),
        Operation::new(
            ReadCollection,
            GET,
            "/collections/{name}/memory",
            "get_memory",
            "Memory usage of a collection",
            memory::of_collection,
        )
        .query(TIMED),
        Operation::new(
            ReadCollection,
            GET,
            "/collections/{name}/recall",
            "get_recall",
            "Measured recall of searches on this node",
            recall::show,
        ),
        Operation::new(
            WriteCollection,
            PUT,
            VECTOR,
            "create_vector_name",
            "Add a vector to a collection",
            collections::create_vector,
        )
        .grpc("/qdrant.Points/CreateVectorName")
        .query(WRITE),
        Operation::new(
            WriteCollection,
            DELETE,
            VECTOR,
            "delete_vector_name",
            "Drop a vector",
            collections::delete_vector,
        )
        .grpc("/qdrant.Points/DeleteVectorName")
        .query(WRITE),
        Operation::new(
            WriteCollection,
            DELETE,
            "/collections/{name}/unnamed-vector",
            "delete_unnamed_vector",
            "Drop the vector that has no name",
            collections::delete_unnamed_vector,
        )
        .query(WRITE),
    ]
}

fn alias_operations() -> Vec<Operation> {
    vec![
        Operation::new(
            Manage,
            POST,
            "/collections/aliases",
            "update_aliases",
            "Create, delete and rename aliases, all or nothing",
            collections::update_aliases,
        )
        .grpc("/qdrant.Collections/UpdateAliases")
        .query(TIMED)
        .statuses(&[404]),
        Operation::new(AnyRight, GET, "/aliases", "get_aliases", "All aliases", collections::aliases)
            .grpc("/qdrant.Collections/ListAliases"),
        Operation::new(
            ReadPoints,
            GET,
            "/collections/{name}/aliases",
            "get_collection_aliases",
            "Aliases of a collection",
            collections::collection_aliases,
        )
        .grpc("/qdrant.Collections/ListCollectionAliases"),
    ]
}

fn index_operations() -> Vec<Operation> {
    vec![
        Operation::new(
            WriteCollection,
            PUT,
            "/collections/{name}/index",
            "create_field_index",
            "Index a field of the payload",
            fields::create,
        )
        .grpc("/qdrant.Points/CreateFieldIndex")
        .query(WRITE)
        .statuses(&[501]),
        Operation::new(
            WriteCollection,
            DELETE,
            "/collections/{name}/index/{field}",
            "delete_field_index",
            "Drop the index of a field",
            fields::delete,
        )
        .grpc("/qdrant.Points/DeleteFieldIndex")
        .query(WRITE),
    ]
}

fn point_operations() -> Vec<Operation> {
    use super::points::{
        ClearPayload, Delete, DeletePayload, DeleteVectors, OverwritePayload, SetPayload, UpdateVectors, Upsert, write,
    };
    const POINTS: &str = "/collections/{name}/points";
    const ONE: &str = "/collections/{name}/points/{id}";
    const DELETE_POINTS: &str = "/collections/{name}/points/delete";
    const VECTORS: &str = "/collections/{name}/points/vectors";
    const DELETE_VECTORS: &str = "/collections/{name}/points/vectors/delete";
    const PAYLOAD: &str = "/collections/{name}/points/payload";
    const DELETE_PAYLOAD: &str = "/collections/{name}/points/payload/delete";
    const CLEAR_PAYLOAD: &str = "/collections/{name}/points/payload/clear";
    const BATCH: &str = "/collections/{name}/points/batch";
    const SCROLL: &str = "/collections/{name}/points/scroll";
    const COUNT: &str = "/collections/{name}/points/count";
    let writes = [
        Operation::new(WritePoints, PUT, POINTS, "upsert_points", "Insert or replace points", write::<Upsert>)
            .grpc("/qdrant.Points/Upsert")
            .statuses(WITH_INFERENCE),
        Operation::new(WritePoints, POST, DELETE_POINTS, "delete_points", "Delete points", write::<Delete>)
            .grpc("/qdrant.Points/Delete"),
        Operation::new(
            WritePoints,
            PUT,
            VECTORS,
            "update_vectors",
            "Replace vectors of points",
            write::<UpdateVectors>,
        )
        .grpc("/qdrant.Points/UpdateVectors")
        .statuses(WITH_INFERENCE),
        Operation::new(
            WritePoints,
            POST,
            DELETE_VECTORS,
            "delete_vectors",
            "Delete vectors of points",
            write::<DeleteVectors>,
        )
        .grpc("/qdrant.Points/DeleteVectors"),
        Operation::new(WritePoints, POST, PAYLOAD, "set_payload", "Set payload fields", write::<SetPayload>)
            .grpc("/qdrant.Points/SetPayload"),
        Operation::new(WritePoints, PUT, PAYLOAD, "overwrite_payload", "Replace payloads", write::<OverwritePayload>)
            .grpc("/qdrant.Points/OverwritePayload"),
        Operation::new(
            WritePoints,
            POST,
            DELETE_PAYLOAD,
            "delete_payload",
            "Delete payload fields",
            write::<DeletePayload>,
        )
        .grpc("/qdrant.Points/DeletePayload"),
        Operation::new(WritePoints, POST, CLEAR_PAYLOAD, "clear_payload", "Delete payloads", write::<ClearPayload>)
            .grpc("/qdrant.Points/ClearPayload"),
        Operation::new(WritePoints, POST, BATCH, "batch_update", "Update points in a batch", points::write_batch)
            .grpc("/qdrant.Points/UpdateBatch")
            .statuses(WITH_INFERENCE),
    ];
    let reads = [
        Operation::new(ReadPoints, POST, POINTS, "get_points", "Points by their ids", reads::retrieve)
            .grpc("/qdrant.Points/Get")
            .query(READ),
        Operation::new(ReadPoints, GET, ONE, "get_point", "A point by its id", reads::retrieve_one).query(READ),
        Operation::new(ReadPoints, POST, SCROLL, "scroll_points", "A page of points", reads::scroll)
            .grpc("/qdrant.Points/Scroll")
            .query(READ),
        Operation::new(
            ReadPoints,
            POST,
            COUNT,
            "count_points",
            "Number of points or of values, and statistics",
            counts::count,
        )
        .grpc("/qdrant.Points/Count")
        .query(READ),
        Operation::new(
            ReadPoints,
            POST,
            "/collections/{name}/facet",
            "facet",
            "Number of points per value of a field",
            fields::facet,
        )
        .grpc("/qdrant.Points/Facet")
        .query(READ),
    ];
    writes.into_iter().map(|write| write.query(WRITE)).chain(reads).collect()
}

/// Further statuses of operations with vectors: an unknown model is answered with 500.
const WITH_INFERENCE: &[u16] = &[500, 501];

fn search_operations() -> Vec<Operation> {
    use super::groups::{Discover, QueryGroups, Recommend, RecommendGroups, SearchGroups, groups};
    use super::reads::{Search, old, old_batch};
    const QUERY: &str = "/collections/{name}/points/query";
    const QUERY_BATCH: &str = "/collections/{name}/points/query/batch";
    const QUERY_GROUPS: &str = "/collections/{name}/points/query/groups";
    const PAIRS: &str = "/collections/{name}/points/search/matrix/pairs";
    const OFFSETS: &str = "/collections/{name}/points/search/matrix/offsets";
    const SEARCH: &str = "/collections/{name}/points/search";
    const SEARCH_BATCH: &str = "/collections/{name}/points/search/batch";
    const SEARCH_GROUPS: &str = "/collections/{name}/points/search/groups";
    const RECOMMEND: &str = "/collections/{name}/points/recommend";
    const RECOMMEND_BATCH: &str = "/collections/{name}/points/recommend/batch";
    const RECOMMEND_GROUPS: &str = "/collections/{name}/points/recommend/groups";
    const DISCOVER: &str = "/collections/{name}/points/discover";
    const DISCOVER_BATCH: &str = "/collections/{name}/points/discover/batch";
    let current = [
        Operation::new(ReadPoints, POST, QUERY, "query_points", "Query points", reads::query)
            .grpc("/qdrant.Points/Query"),
        Operation::new(
            ReadPoints,
            POST,
            QUERY_BATCH,
            "query_batch_points",
            "Query points in a batch",
            reads::query_batch,
        )
        .grpc("/qdrant.Points/QueryBatch"),
        Operation::new(
            ReadPoints,
            POST,
            QUERY_GROUPS,
            "query_points_groups",
            "Query points in groups",
            groups::<QueryGroups>,
        )
        .grpc("/qdrant.Points/QueryGroups"),
        Operation::new(
            ReadPoints,
            POST,
            PAIRS,
            "search_matrix_pairs",
            "Distances in a sample, as pairs",
            groups::matrix_pairs,
        )
        .grpc("/qdrant.Points/SearchMatrixPairs"),
        Operation::new(
            ReadPoints,
            POST,
            OFFSETS,
            "search_matrix_offsets",
            "Distances in a sample, as offsets",
            groups::matrix_offsets,
        )
        .grpc("/qdrant.Points/SearchMatrixOffsets"),
    ];
    let old = [
        Operation::new(ReadPoints, POST, SEARCH, "search_points", "Search points", old::<Search>)
            .grpc("/qdrant.Points/Search"),
        Operation::new(
            ReadPoints,
            POST,
            SEARCH_BATCH,
            "search_batch_points",
            "Search points in a batch",
            old_batch::<Search>,
        )
        .grpc("/qdrant.Points/SearchBatch"),
        Operation::new(
            ReadPoints,
            POST,
            SEARCH_GROUPS,
            "search_point_groups",
            "Search points in groups",
            groups::<SearchGroups>,
        )
        .grpc("/qdrant.Points/SearchGroups"),
        Operation::new(ReadPoints, POST, RECOMMEND, "recommend_points", "Recommend points", old::<Recommend>)
            .grpc("/qdrant.Points/Recommend"),
        Operation::new(
            ReadPoints,
            POST,
            RECOMMEND_BATCH,
            "recommend_batch_points",
            "Recommend points in a batch",
            old_batch::<Recommend>,
        )
        .grpc("/qdrant.Points/RecommendBatch"),
        Operation::new(
            ReadPoints,
            POST,
            RECOMMEND_GROUPS,
            "recommend_point_groups",
            "Recommend points in groups",
            groups::<RecommendGroups>,
        )
        .grpc("/qdrant.Points/RecommendGroups"),
        Operation::new(ReadPoints, POST, DISCOVER, "discover_points", "Discover points", old::<Discover>)
            .grpc("/qdrant.Points/Discover"),
        Operation::new(
            ReadPoints,
            POST,
            DISCOVER_BATCH,
            "discover_batch_points",
            "Discover points in a batch",
            old_batch::<Discover>,
        )
        .grpc("/qdrant.Points/DiscoverBatch"),
    ];
    let all = current.into_iter().chain(old.into_iter().map(Operation::deprecated));
    all.map(|one| one.query(READ).statuses(WITH_INFERENCE)).collect()
}

/// The paths, needs, operation ids and summaries for the snapshots of a collection, a shard or the node.
struct SnapshotPaths {
    all: &'static str,
    one: &'static str,
    reads: Need,
    writes: Need,
    /// List, create, get, delete; none can be downloaded over gRPC.
    grpc: [Option<&'static str>; 4],
    ids: [&'static str; 4],
    summaries: [&'static str; 4],
}

fn snapshot_operations() -> Vec<Operation> {
    const RECOVER: &str = "/collections/{name}/snapshots/recover";
    const UPLOAD: &str = "/collections/{name}/snapshots/upload";
    const RECOVER_SHARD: &str = "/collections/{name}/shards/{shard}/snapshots/recover";
    const UPLOAD_SHARD: &str = "/collections/{name}/shards/{shard}/snapshots/upload";
    const STREAM: &str = "/collections/{name}/shards/{shard}/snapshot";
    let kept = [
        SnapshotPaths {
            all: "/collections/{name}/snapshots",
            one: "/collections/{name}/snapshots/{snapshot}",
            reads: ReadSnapshots,
            writes: WriteCollection,
            grpc: [
                Some("/qdrant.Snapshots/List"),
                Some("/qdrant.Snapshots/Create"),
                None,
                Some("/qdrant.Snapshots/Delete"),
            ],
            ids: ["list_snapshots", "create_snapshot", "get_snapshot", "delete_snapshot"],
            summaries: [
                "Snapshots of a collection",
                "Create a snapshot of a collection",
                "Download a snapshot of a collection",
                "Delete a snapshot of a collection",
            ],
        },
        SnapshotPaths {
            all: "/collections/{name}/shards/{shard}/snapshots",
            one: "/collections/{name}/shards/{shard}/snapshots/{snapshot}",
            reads: ReadSnapshots,
            writes: WriteCollection,
            grpc: [None; 4],
            ids: ["list_shard_snapshots", "create_shard_snapshot", "get_shard_snapshot", "delete_shard_snapshot"],
            summaries: [
                "Snapshots of a shard",
                "Create a snapshot of a shard",
                "Download a snapshot of a shard",
                "Delete a snapshot of a shard",
            ],
        },
        SnapshotPaths {
            all: "/snapshots",
            one: "/snapshots/{snapshot}",
            reads: ReadServer,
            writes: Manage,
            grpc: [
                Some("/qdrant.Snapshots/ListFull"),
                Some("/qdrant.Snapshots/CreateFull"),
                None,
                Some("/qdrant.Snapshots/DeleteFull"),
            ],
            ids: ["list_full_snapshots", "create_full_snapshot", "get_full_snapshot", "delete_full_snapshot"],
            summaries: [
                "Snapshots of the node",
                "Create a snapshot of the node",
                "Download a snapshot of the node",
                "Delete a snapshot of the node",
            ],
        },
    ];
    let recover = |path, id, summary| {
        Operation::new(Manage, PUT, path, id, summary, Plain(DONE, snapshots::recover))
            .json(SchemaGenerator::subschema_for::<snapshots::Recover>)
            .query(&["wait"])
            .statuses(&[202, 403])
    };
    let upload = |path, id, summary| {
        with_snapshot(Operation::new(Manage, POST, path, id, summary, Plain(DONE, snapshots::upload)))
    };
    let mut operations: Vec<Operation> = kept.into_iter().flat_map(kept_snapshots).collect();
    operations.extend([
        recover(RECOVER, "recover_from_snapshot", "Recover a collection from a snapshot"),
        upload(UPLOAD, "recover_from_uploaded_snapshot", "Recover a collection from an uploaded snapshot"),
        recover(RECOVER_SHARD, "recover_shard_from_snapshot", "Recover a shard from a snapshot"),
        upload(UPLOAD_SHARD, "recover_shard_from_uploaded_snapshot", "Recover a shard from an uploaded snapshot"),
        Operation::new(
            ReadSnapshots,
            GET,
            STREAM,
            "stream_shard_snapshot",
            "Stream a new snapshot of a shard",
            Plain(Answers::File, snapshots::stream),
        ),
    ]);
    operations.extend(partial_snapshot_operations());
    operations
}

fn partial_snapshot_operations() -> [Operation; 4] {
    const MANIFEST: &str = "/collections/{name}/shards/{shard}/snapshot/partial/manifest";
    const CREATE: &str = "/collections/{name}/shards/{shard}/snapshot/partial/create";
    const RECOVER: &str = "/collections/{name}/shards/{shard}/snapshot/partial/recover";
    const RECOVER_FROM: &str = "/collections/{name}/shards/{shard}/snapshot/partial/recover_from";
    [
        Operation::new(
            ReadSnapshots,
            GET,
            MANIFEST,
            "get_shard_manifest",
            "Manifest of a shard, for a partial snapshot",
            partial_snapshots::manifest,
        ),
        Operation::new(
            WriteCollection,
            POST,
            CREATE,
            "create_partial_snapshot",
            "Stream a partial snapshot of a shard",
            Plain(Answers::File, partial_snapshots::create),
        )
        .json(SchemaGenerator::subschema_for::<ShardManifest>)
        .statuses(&[304]),
        with_snapshot(Operation::new(
            Manage,
            POST,
            RECOVER,
            "recover_partial_snapshot",
            "Recover a shard from an uploaded partial snapshot",
            Plain(DONE, partial_snapshots::recover),
        )),
        Operation::new(
            Manage,
            POST,
            RECOVER_FROM,
            "recover_partial_snapshot_from",
            "Recover a shard from another server's partial snapshot",
            Plain(DONE, partial_snapshots::recover_from),
        )
        .json(SchemaGenerator::subschema_for::<partial_snapshots::RecoverFrom>)
        .query(&["wait"])
        .statuses(&[202]),
    ]
}

/// With an uploaded snapshot. It is streamed to disk, so its size is not limited.
fn with_snapshot(operation: Operation) -> Operation {
    operation
        .file("snapshot")
        .query(&["wait", "priority", "checksum"])
        .statuses(&[202])
        .map_route(|route| route.layer(DefaultBodyLimit::disable()))
}

fn kept_snapshots(SnapshotPaths { all, one, reads, writes, grpc, ids, summaries }: SnapshotPaths) -> [Operation; 4] {
    let snapshot = Answers::Enveloped(SchemaGenerator::subschema_for::<snapshots::SnapshotOut>);
    let listed = Answers::Enveloped(SchemaGenerator::subschema_for::<Vec<snapshots::SnapshotOut>>);
    let ([list, create, get, delete], [listing, creating, getting, deleting]) = (ids, summaries);
    let mut operations = [
        Operation::new(reads, GET, all, list, listing, Plain(listed, snapshots::list)),
        Operation::new(writes, POST, all, create, creating, Plain(snapshot, snapshots::create))
            .query(&["wait"])
            .statuses(&[202]),
        Operation::new(reads, GET, one, get, getting, Plain(Answers::File, snapshots::download)).statuses(&[404]),
        Operation::new(writes, DELETE, one, delete, deleting, Plain(DONE, snapshots::delete))
            .query(&["wait"])
            .statuses(&[202, 404]),
    ];
    operations.iter_mut().zip(grpc).for_each(|(operation, method)| operation.grpc.extend(method));
    operations
}

fn backup_operations() -> Vec<Operation> {
    let backup = Answers::Enveloped(SchemaGenerator::subschema_for::<backups::BackupOut>);
    vec![
        Operation::new(
            ReadServer,
            GET,
            "/backups",
            "list_backups",
            "Backups and restorable time ranges",
            backups::list,
        ),
        Operation::new(Manage, POST, "/backups", "create_backup", "Create a backup", Plain(backup, backups::create))
            .query(&["wait"])
            .statuses(&[202])
            .begins_task(),
        Operation::new(
            ReadServer,
            GET,
            "/backups/task",
            "get_backup_task",
            "Current or last backup task of this node",
            backups::task,
        ),
        Operation::new(
            Manage,
            PATCH,
            "/backups/schedule",
            "update_backup_schedule",
            "Change the backup schedule",
            backups::schedule,
        ),
        Operation::new(
            Manage,
            POST,
            "/backups/verify",
            "verify_backup",
            "Check a backup",
            Plain(backup, backups::verify),
        )
        .json(SchemaGenerator::subschema_for::<backups::Verify>)
        .query(&["wait"])
        .statuses(&[202, 404])
        .begins_task(),
        Operation::new(
            Manage,
            POST,
            "/backups/restore",
            "restore_backup",
            "Restore a collection to a point in time",
            Plain(DONE, backups::restore),
        )
        .json(SchemaGenerator::subschema_for::<backups::RestoreBody>)
        .query(&["wait"])
        .statuses(&[202, 404, 409])
        .begins_task(),
    ]
}

fn cluster_operations() -> Vec<Operation> {
    const CLUSTER: &str = "/collections/{name}/cluster";
    const PEER: &str = "/cluster/peer/{id}";
    const DRAIN: &str = "/cluster/peer/{id}/drain";
    const RESUME: &str = "/cluster/peer/{id}/resume";
    const SHARDS: &str = "/collections/{name}/shards";
    const DELETE_SHARDS: &str = "/collections/{name}/shards/delete";
    const OFFLOAD: &str = "/collections/{name}/offload";
    const WAKE: &str = "/collections/{name}/wake";
    vec![
        Operation::new(ReadServer, GET, "/cluster", "cluster_status", "The cluster's state", cluster::status),
        Operation::new(
            ReadServer,
            GET,
            "/cluster/telemetry",
            "cluster_telemetry",
            "Telemetry of all nodes",
            telemetry::cluster,
        )
        .query(&["details_level", "timeout"]),
        Operation::new(
            Manage,
            POST,
            "/cluster/recover",
            "recover_current_peer",
            "Catch up with the cluster",
            cluster::recover,
        )
        .query(TIMED)
        .statuses(&[405]),
        Operation::new(Manage, DELETE, PEER, "remove_peer", "Remove a node permanently", cluster::remove_peer)
            .query(&["force", "timeout"])
            .statuses(&[404, 405]),
        Operation::new(Manage, POST, DRAIN, "drain_peer", "Move a node's replicas elsewhere", cluster::drain_peer)
            .query(TIMED)
            .statuses(&[404]),
        Operation::new(Manage, POST, RESUME, "resume_peer", "Let a node hold replicas again", cluster::resume_peer)
            .query(TIMED)
            .statuses(&[404]),
        Operation::new(Manage, POST, "/cluster/rebalance", "rebalance", "Spread replicas evenly", cluster::rebalance)
            .query(TIMED),
        Operation::new(
            Manage,
            POST,
            "/cluster/handover",
            "hand_over",
            "Transfer leadership to other nodes",
            cluster::hand_over,
        ),
        Operation::new(
            ReadCollection,
            GET,
            CLUSTER,
            "collection_cluster_info",
            "Replicas of a collection's shards",
            cluster::collection_cluster,
        )
        .grpc("/qdrant.Collections/CollectionClusterInfo"),
        Operation::new(
            Manage,
            POST,
            CLUSTER,
            "update_collection_cluster",
            "Move, replicate or reshard shards",
            cluster::update_cluster,
        )
        .grpc("/qdrant.Collections/UpdateCollectionClusterSetup")
        .query(TIMED)
        .statuses(&[501]),
        Operation::new(
            ReadCollection,
            GET,
            SHARDS,
            "list_shard_keys",
            "Shard keys of a collection",
            cluster::shard_keys,
        )
        .grpc("/qdrant.Collections/ListShardKeys"),
        Operation::new(Manage, PUT, SHARDS, "create_shard_key", "Create a shard key", cluster::create_shard_key)
            .grpc("/qdrant.Collections/CreateShardKey")
            .query(TIMED)
            .statuses(&[501]),
        Operation::new(
            Manage,
            POST,
            DELETE_SHARDS,
            "delete_shard_key",
            "Delete a shard key",
            cluster::delete_shard_key,
        )
        .grpc("/qdrant.Collections/DeleteShardKey")
        .query(TIMED),
        Operation::new(Manage, POST, OFFLOAD, "offload_shards", "Move shards to the archive", cold::offload)
            .query(TIMED),
        Operation::new(Manage, POST, WAKE, "wake_shards", "Load cold shards from the archive", cold::wake).query(TIMED),
        Operation::new(
            ReadServer,
            GET,
            "/backups/images",
            "check_images",
            "Check the images of cold shards",
            cold::check,
        ),
    ]
}
