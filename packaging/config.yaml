# Quiver's configuration file. Every setting is shown with its default, except that commented-out settings show an
# example value. Your own file needs to contain only the settings that you change.
# Every setting can also be set by an environment variable. For example, service.http_port is
# QUIVER__SERVICE__HTTP_PORT. Environment variables override this file, and command-line flags override both.
# The server does not start if a setting is unknown.

# Log level: error, warn, info, debug or trace, or filter directives such as info,quiver::raft=debug.
log_level: info

logger:
  # Log format: text (human-readable) or json (one object per line, for log collectors).
  format: text

# The audit log records who sent which request, in JSON Lines files. See docs/access.md.
audit:
  # Enable the audit log.
  enabled: false
  # Directory for the audit log files. The default is the subdirectory audit of storage.storage_path.
  #dir: ./storage/audit
  # How often to start a new file: daily or hourly (UTC).
  rotation: daily
  # Number of files to keep. Beyond this number, the oldest file is deleted.
  max_log_files: 7
  # Maximum total size of the files in MiB. Beyond this size, the oldest file is deleted. 0 means unlimited, in which
  # case a busy day can fill the disk.
  max_size_mb: 0
  # Take the client address from the x-forwarded-for header. Enable this only behind a proxy that sets the header,
  # because otherwise a client can forge it.
  trust_forwarded_headers: false

service:
  # IP address that the REST and gRPC listeners bind to. Set an API key before you bind to anything but loopback.
  host: 127.0.0.1
  # REST port. 0 picks a free port, which the server logs.
  http_port: 6333
  # gRPC port. 0 picks a free port.
  grpc_port: 6334
  # Maximum size of a REST request body in MiB, from 1 to 4096. The gRPC limit is 512 MiB or this value, whichever is
  # larger.
  max_request_size_mb: 32
  # Maximum number of connections that each listener serves concurrently. Requests on additional connections wait until
  # another connection closes or has been idle for 30 seconds. Health checks do not wait.
  max_connections: 4096
  # Number of threads that serve requests. 0 means one per core.
  max_workers: 0
  # Time limit in seconds for receiving a request. It is also the time limit for processing a request that does not
  # specify its own timeout.
  request_timeout_s: 60
  # How long a graceful shutdown waits for requests in progress, in seconds.
  drain_timeout_s: 30
  # Slow query threshold in seconds. A request on points that takes at least this long is logged and listed by GET
  # /profiler/slow_requests. 0 records every request. See docs/explain.md.
  slow_query_secs: 1.2
  # Enable CORS, which allows web pages from any origin to use the REST API.
  enable_cors: false
  # Public host names of this server, such as db.example.com or *.example.com. If there are any, a server without keys
  # refuses all other public names, which prevents DNS rebinding. Pages on these hosts may use MCP. See docs/secure.md.
  allowed_hosts: []
  # Serve the web console at /dashboard.
  enable_static_content: true
  # Reject requests that contain unknown fields or parameters. If false, the response contains a warning instead.
  refuse_unknown_fields: false
  # Enable TLS for REST and gRPC, using the certificate in the tls section. See docs/secure.md.
  enable_tls: false
  # Require clients to present a certificate signed by a CA in tls.ca_cert (mutual TLS).
  verify_https_client_certificate: false
  # Setting any API key enables authentication. Clients send the key in the api-key header or as a bearer token.
  # api_key grants full access, alt_api_key is a second full-access key for key rotation, and read_only_api_key grants
  # read-only access.
  #api_key: change-me
  #alt_api_key: change-me-too
  #read_only_api_key: look-only
  # Also accept JSON Web Tokens (JWT), signed either with api_key or alt_api_key (HS256) or by an external issuer
  # (RS256, ES256). See docs/access.md.
  jwt_rbac: false
  # External token issuer. The iss claim of its tokens must match this value. The server finds the issuer's public keys
  # through OpenID Connect discovery.
  #jwt_issuer: https://login.example.com
  # Value that the aud claim of the issuer's tokens must contain. If unset, any audience is accepted.
  #jwt_audience: quiver
  # Rules that grant permissions to the issuer's tokens when a token does not specify its own permissions, for example
  # [{claim: sub, value: ann, access: r}]. See docs/access.md.
  jwt_access: []
  # Instead of using discovery, read the issuer's public keys (JWKS) from this URL or this file.
  #jwt_jwks_url: https://login.example.com/jwks.json
  #jwt_jwks_file: /etc/quiver/jwks.json
  # Allow clients to restore snapshots from URLs. Only the hosts listed in storage.snapshots_config.url_recovery are
  # allowed.
  enable_snapshot_url_recovery: false

storage:
  # Data directory. The server locks it while running.
  storage_path: ./storage
  # Snapshot directory.
  snapshots_path: ./snapshots
  snapshots_config:
    # Where to store completed snapshots: local (in snapshots_path) or s3 (in a bucket of any cloud).
    snapshots_storage: local
    # The bucket is the name of an S3 bucket, az://CONTAINER@ACCOUNT on Azure, or gs://BUCKET on Google Cloud. Omitted
    # values are taken from the cloud's environment variables, or the identity of the pod or machine. See docs/snapshots.md.
    #s3_config:
      #bucket: my-snapshots
      #region: eu-central-1
      #access_key: change-me
      #secret_key: change-me
      #endpoint_url: https://minio.example.com:9000
    url_recovery:
      # Hosts that snapshots may be downloaded from: host names, *.domain patterns, IP addresses, or networks such as
      # 10.1.0.0/16. A host name must resolve to a public address, unless its address or network is also listed.
      allowed_hosts: []
      # Maximum size of a downloaded snapshot in MiB.
      max_size_mb: 102400
      # Download timeout in seconds.
      timeout_s: 3600
  # Minimum free disk space in MiB. Below it, the server rejects writes. Reads continue, and deletions are accepted
  # until half of this reserve is used.
  disk_reserve_mb: 512
  quotas:
    # While memory usage exceeds this percentage of the memory limit, the server rejects writes that add or change
    # points. Deletions and reads continue. The limit is the container's (memory.max or memory.high of the process's
    # cgroup) or else the machine's memory, and is read again every second. With 100, running out of memory causes an
    # OOM kill instead.
    max_resident_memory_percent: 90
    # Move parts of the largest indexes to disk before that threshold is reached. See docs/vectors.md.
    spill_to_disk: true
  # Size in MiB of the cache for blocks read from disk. Each of the two RocksDB databases has one. The default is 128 or
  # 1/16 of the memory, whichever is smaller. A cache of half this size holds the payloads and filter results of searches.
  #block_cache_mb: 128
  # Size in MiB of the copies of full vectors that the node keeps in its own memory. Indexes that do not fit read their
  # vectors from the database, through the page cache. 0 lets all of them do that. See docs/vectors.md.
  vector_cache_mb: 512
  # Size in MiB of all payload indexes that this node builds by itself for fields that filters keep scanning. 0 turns
  # them off. The default is block_cache_mb.
  #auto_index_mb: 128
  # A shard with fewer points builds no such index.
  auto_index_min_points: 2000
  # Idle time in seconds after which a shard moves to the archive of `backups`, until a request needs it. 0 means never.
  # A collection's own offload_after_s overrides this. Use the same value on all nodes. See docs/cold.md.
  offload_after_s: 0
  # A new name makes restored or copied data continue as a separate cluster, which cannot affect the original. A name that
  # the data has had before does nothing. See docs/volumes.md.
  #timeline: staging-1
  # Defaults for collections that are created through this node. A request overrides them, and existing collections and
  # copies are not affected. Use the same values on all nodes. The settings mean what they do in a request.
  collection:
    #shard_number: 1
    #replication_factor: 1
    #write_consistency_factor: 1
    vectors:
      #on_disk: false
    # As `quantization_config` and `strict_mode_config` of a request.
    #quantization: null
    #strict_mode: null
  # Defaults for `hnsw_config`.
  hnsw_index:
    #m: 16
    #ef_construct: 100
    #full_scan_threshold_kb: 10000
    #on_disk: false
    #payload_m: null
    # This has no effect.
    #max_indexing_threads: 0
  # Defaults for `optimizers_config`.
  optimizers:
    #indexing_threshold_kb: 10000
    # These have no effect.
    #deleted_threshold: 0.2
    #vacuum_min_vector_number: 1000
    #default_segment_number: 0
    #max_segment_size_kb: null
    #memmap_threshold_kb: null
    #flush_interval_sec: 5
    #max_optimization_threads: null
  # Size in MiB of one memtable, which buffers recent writes. A few memtables exist at a time. The default is 64 or 1/32
  # of the memory, whichever is smaller.
  #memtable_mb: 64
  # Minimum interval between checkpoints of a shard's indexes, in seconds. A checkpoint that frees disk space after
  # deletions may run sooner.
  checkpoint_interval_s: 60
  # Scrubbing periodically reads all stored data to detect corruption. This is the interval between the end of one pass
  # and the start of the next, in seconds. 0 disables scrubbing. See docs/operate.md.
  scrub_interval_s: 604800
  # Maximum read rate of scrubbing, in MiB per second.
  scrub_mb_per_s: 16
  performance:
    # Number of search threads. 0 means one per core.
    max_search_threads: 0
    # Maximum number of requests that can wait for a search thread. Additional requests are rejected with status 429.
    max_search_queue: 8192
    # A request is also rejected if it is expected to wait longer than this many seconds for a search thread. The
    # estimate is based on how long searches currently take.
    max_search_wait_s: 3
    # Number of threads that build indexes. 0 means one per core.
    max_indexing_threads: 0
    # Maximum number of vectors per shard that can wait to be added to the HNSW graphs. Above this number, writes wait
    # for the indexing threads (backpressure).
    max_unindexed_vectors: 100000
    # Maximum fraction of searches that are repeated as exact searches to measure recall. The measurement uses at most
    # 2% of one core. 0 disables it. See docs/observe.md.
    recall_sample: 0.1
    # Minimum recall to aim for in searches that do not set hnsw_ef, up to 0.999. To reach it, a search keeps up to ten
    # times as many candidates. 0 means no target. See docs/vectors.md.
    recall_target: 0
    # SIMD instruction set for distance computations: avx512_vnni, avx512, avx_vnni, avx2, neon or scalar. By default,
    # the server uses the first one in this list that the CPU supports, and logs its choice. Set this for benchmarks or
    # to rule out a fault. On a CPU with AVX-512 but without VNNI, avx2 may be faster for small collections.
    #simd: avx2

# The archive stores backups and a copy of every write, so that a collection can be restored to any point in time
# (point-in-time recovery). Backups are disabled unless path or s3_config is set. All nodes must use the same archive.
# See docs/backups.md.
backups:
  # Directory shared by all nodes. Create it yourself inside the mounted file system; the server does not create it.
  #path: /mnt/backups/quiver
  # Bucket to use instead of a directory. The settings are the same as for snapshots.
  #s3_config:
    #bucket: my-backups
    #region: eu-central-1
    #access_key: change-me
    #secret_key: change-me
    #endpoint_url: https://minio.example.com:9000
  # Key prefix in the bucket, or an existing subdirectory of path.
  prefix: ""
  # The place from which the archive is moved, with the same three settings. See docs/backups.md.
  previous:
    #path: /mnt/old-backups/quiver
    #s3_config:
      #bucket: my-old-backups
      #region: eu-central-1
      #access_key: change-me
      #secret_key: change-me
      #endpoint_url: https://minio.example.com:9000
    prefix: ""
  # Maximum delay before a write is copied to the archive, in seconds.
  archive_interval_s: 60
  # Hours between scheduled backups. With 0, backups are created only on request. This setting, keep and history_days
  # have no effect once `quiver backup schedule` has changed them.
  every_hours: 24
  # Number of backups to keep. Beyond this number, the oldest backup is deleted.
  keep: 14
  # Number of days of history to keep for point-in-time recovery, in addition to the backups.
  history_days: 7

cluster:
  # Enable cluster mode, in which this node can join other nodes and they can join it.
  enabled: false
  p2p:
    # Port for traffic between nodes. The listener binds to service.host.
    port: 6335
    # Enable mutual TLS between nodes. Each node presents the certificate in the tls section and verifies its peer's.
    enable_tls: false
    # Also allow unencrypted connections between nodes. Use this while you switch a running cluster to TLS.
    allow_plain: false
  # Address at which the other nodes reach this node. The default is the address that the node listens on.
  #uri: http://node-1.example.com:6335
  # To create a cluster, list all of its initial nodes, and use the same list on each of them. The first node in the
  # list bootstraps the cluster once the others respond. To join an existing cluster, list some of its nodes.
  # Keep this setting afterward. A node with corrupted data uses it to find the other nodes, and the nodes use it to
  # find each other when all of their addresses have changed.
  bootstrap: []
  # Availability zone of this node. Nodes in one zone can fail together, so replicas are spread across zones.
  #zone: eu-central-1a
  # How long a node can be unreachable before its replicas are replaced on other nodes, in seconds.
  replace_after_s: 300
  # If true, a node with corrupted data moves the data aside and rejoins the cluster as a new, empty node, which
  # receives replicas from the other nodes. It does so only when every shard that it holds has a quorum (majority) on
  # other nodes. The old data is deleted once all replicas have been restored.
  replace_damaged: true
  # If true, a replica that is being read holds a short lease, and serves consistent reads without asking other nodes.
  # This assumes that the clocks of all nodes run at the same rate, within 10%. See docs/cluster.md, "Read leases".
  read_leases: true

# TLS certificates, in PEM format. See docs/secure.md.
tls:
  # This node's certificate, followed by any intermediate certificates, and its private key.
  #cert: /etc/quiver/tls/cert.pem
  #key: /etc/quiver/tls/key.pem
  # Trusted certificate authorities (CAs). They are used to verify other nodes, client certificates, buckets,
  # snapshot URLs, jwt_issuer and the trace collector.
  #ca_cert: /etc/quiver/tls/ca.pem
  # The server checks these files for changes every 5 seconds, or every cert_ttl seconds if that is shorter. New
  # connections use the changed files. null disables reloading.
  cert_ttl: 3600

# GPU acceleration. The server logs which GPU it found, or why it found none. See docs/gpu.md.
gpu:
  # Use a GPU to help build HNSW graphs.
  indexing: false
  # Use a GPU for exact searches and for large batches of approximate searches.
  search: false
  # GPU memory for quantized vectors and graph edges, in MiB. When it is full, the least recently used data is evicted.
  memory_mb: 8192
  # Comma-separated substrings of the device name, matched case-insensitively. If empty, the best device is used.
  device_filter: ""
  # Zero-based positions in the list of devices that match device_filter. One of these devices is used.
  #devices: [0]
  # Number of graphs that can be built on the GPU concurrently.
  parallel_indexes: 1
  # Allow an integrated GPU, which shares its memory with the CPU.
  allow_integrated: false
  # Allow a software driver that runs on the CPU. This is slower than using no GPU and is meant for tests.
  allow_emulated: false
  # These two settings are accepted for compatibility with Qdrant and have no effect.
  force_half_precision: false
  groups_count: 512

# Embedding models for text and images, and reranker models. The server downloads or calls only the models listed here.
# See docs/inference.md.
inference:
  # Each entry is either a Hugging Face model name or a map of settings, for example:
  #   - sentence-transformers/all-MiniLM-L6-v2
  #   - {name: mine, path: /srv/models/mine, quantized: true}
  #   - {name: nomic-embed-text, url: "http://localhost:11434/v1"}
  #   - {name: rerank-v3.5, url: "https://api.cohere.com/v2/rerank", api_key_env: COHERE_API_KEY}
  models: []
  # Number of threads that embed the data being written. The same number of threads serves queries. 0 means one per
  # core. These threads have a lower priority than search threads.
  max_threads: 0
  # While this many texts and images are waiting for these threads, requests are rejected with status 429.
  max_queue: 4096
  # Number of recent query embeddings to cache for each model.
  cached_queries: 1024
