# Quiver's settings, each at its default. A file needs only what differs.
# Every setting has an environment variable too: service.http_port is QUIVER__SERVICE__HTTP_PORT.
# The order is file, environment, command line; later wins. An unknown setting stops the start.

# What is logged: error, warn, info, debug, trace, or directives such as info,quiver::raft=debug.
log_level: info

logger:
  # text for people, json (one object per line) for collectors.
  format: text

# Who has called what, as lines of JSON in files: docs/access.md.
audit:
  # Whether there is such a log.
  enabled: false
  # The folder of its files. Without it, audit in storage.storage_path.
  #dir: ./storage/audit
  # When a new file begins: daily or hourly (UTC).
  rotation: daily
  # Files that are kept; then the oldest is deleted.
  max_log_files: 7
  # The size of all files together in MiB; then the oldest is deleted. 0: any size, so a busy day may fill the disk.
  max_size_mb: 0
  # Whether callers are known by the header x-forwarded-for. Only behind a proxy that sets it: others could write anything there.
  trust_forwarded_headers: false

service:
  # The address both listeners bind. Set a key before binding anything but loopback.
  host: 127.0.0.1
  # REST; 0 takes a free port, and the log says which.
  http_port: 6333
  # gRPC; 0 takes a free port.
  grpc_port: 6334
  # The largest REST body in MiB, 1 to 4096. gRPC takes 512 MiB, or this if it is more.
  max_request_size_mb: 32
  # Connections served at once on each listener. Calls on further ones wait until one ends or has been idle for 30 s; health
  # checks do not.
  max_connections: 4096
  # Threads that serve requests; 0 means one per core.
  max_workers: 0
  # How long a request may take to arrive, and to be answered when it names no timeout, in seconds.
  request_timeout_s: 60
  # How long a stopping server waits for the requests under way, in seconds.
  drain_timeout_s: 30
  # A request about points that takes this long or longer, in seconds, is logged, and is in GET /profiler/slow_requests:
  # docs/explain.md. 0 means every request.
  slow_query_secs: 1.2
  # Whether browsers of any origin may call REST.
  enable_cors: false
  # Whether the web console is served at /dashboard.
  enable_static_content: true
  # Whether requests with fields or parameters that are not known are refused. Otherwise the answer warns of them.
  refuse_unknown_fields: false
  # Whether REST and gRPC are encrypted, with the certificate of tls: docs/secure.md.
  enable_tls: false
  # Whether their clients have to show a certificate of an authority in tls.ca_cert.
  verify_https_client_certificate: false
  # Any key switches authentication on. Callers send it as the header api-key or as a bearer token.
  # The key that may do everything, a second such key for rotation, and the key that may only read.
  #api_key: change-me
  #alt_api_key: change-me-too
  #read_only_api_key: look-only
  # Whether JSON Web Tokens are accepted too (docs/access.md): those signed with api_key or alt_api_key (HS256), and
  # those of an issuer (RS256, ES256).
  jwt_rbac: false
  # The issuer, which its tokens must have as iss. Its public keys are found by OpenID Connect discovery.
  #jwt_issuer: https://login.example.com
  # What its tokens must have in aud; without it, anything.
  #jwt_audience: quiver
  # What those of its tokens may do that do not say it themselves, as [{claim: sub, value: ann, access: r}]: docs/access.md.
  jwt_access: []
  # Without discovery: the URL of the keys, or a file with them.
  #jwt_jwks_url: https://login.example.com/jwks.json
  #jwt_jwks_file: /etc/quiver/jwks.json
  # Whether callers may have snapshots recovered from URLs; only from storage.snapshots_config.url_recovery.
  enable_snapshot_url_recovery: false

storage:
  # The data folder; locked while the server runs.
  storage_path: ./storage
  # Where snapshots are kept.
  snapshots_path: ./snapshots
  snapshots_config:
    # Where finished snapshots are kept: local (in snapshots_path) or s3.
    snapshots_storage: local
    # A bucket of AWS, or of a service with the same protocol at endpoint_url.
    # What is left out is taken from AWS_... variables, a profile, or the role of the pod or machine: docs/snapshots.md.
    #s3_config:
      #bucket: my-snapshots
      #region: eu-central-1
      #access_key: change-me
      #secret_key: change-me
      #endpoint_url: https://minio.example.com:9000
    url_recovery:
      # Hosts that snapshots are recovered from: names, *.domain, addresses, networks such as 10.1.0.0/16.
      # A name must lead to a public address, unless its address or network is listed too.
      allowed_hosts: []
      # The largest snapshot in MiB.
      max_size_mb: 102400
      # How long one may take to arrive, in seconds.
      timeout_s: 3600
  # Writes are refused while the disk has less room than this, in MiB. Reads go on, and so do deletions until half of it is used.
  disk_reserve_mb: 512
  quotas:
    # Writes that add or change points are refused while more than so many percent of the memory are in use; deletions and reads go
    # on. The memory is that of the container (memory.max or memory.high of the process's cgroup), or of the machine, and is read
    # again every second. With 100 the kernel ends the process instead.
    max_resident_memory_percent: 90
    # Whether parts of the largest indexes are moved to disk before that: docs/vectors.md.
    spill_to_disk: true
  # Memory for blocks read from disk, of each of the two databases, in MiB. Without it 128, or a sixteenth of the memory if that
  # is less.
  #block_cache_mb: 128
  # Memory of one table of fresh writes, in MiB; a few exist at once. Without it 64, or a thirty-second of the memory if that is
  # less.
  #memtable_mb: 64
  # Shortest time between two checkpoints of a shard's indexes, in seconds. One that frees disk space after deletions may come sooner.
  checkpoint_interval_s: 60
  # Everything that is stored is read regularly, to find damage (scrubbing): docs/operate.md. How long after one pass the next
  # one begins, in seconds; 0 means never.
  scrub_interval_s: 604800
  # How fast it is read at most, in MiB per second.
  scrub_mb_per_s: 16
  performance:
    # Threads that search; 0 means one per core.
    max_search_threads: 0
    # Requests that may wait for a search thread; further ones are refused (429).
    max_search_queue: 8192
    # Requests that would have to wait for longer than this, in seconds, are refused, too. How long is foretold by how long
    # searches take now.
    max_search_wait_s: 3
    # Threads that build indexes; 0 means one per core.
    max_indexing_threads: 0
    # Vectors of one shard that may wait for its graphs; beyond that, writes wait for the indexing threads.
    max_unindexed_vectors: 100000
    # The largest share of searches that are answered again, exactly, to measure recall: docs/observe.md. It takes 2 % of one
    # core at most. 0 means none.
    recall_sample: 0.1
    # The recall that searches without hnsw_ef are to have at least, up to 0.999. They keep up to ten times as many candidates
    # for it: docs/vectors.md. 0 means as it comes.
    recall_target: 0
    # The instructions that distances are computed with: avx512_vnni, avx512, avx_vnni, avx2, neon or scalar. Without this, the
    # first of them that the processor has; the log names it. For measurements, and to rule out a fault. With AVX-512 and
    # without VNNI, avx2 may be faster for small collections: docs/measurements.md.
    #simd: avx2

# Where all writes are copied to, and backups are made, so that a collection can be restored as it was at any moment:
# docs/backups.md. Without a path or a bucket there are none. It must be the same one on all nodes.
backups:
  # A folder that all nodes share. Create it inside of the mounted file system: the server does not.
  #path: /mnt/backups/quiver
  # Or a bucket, as for snapshots.
  #s3_config:
    #bucket: my-backups
    #region: eu-central-1
    #access_key: change-me
    #secret_key: change-me
    #endpoint_url: https://minio.example.com:9000
  # Longest time until a write is copied there, in seconds.
  archive_interval_s: 60
  # Hours between two backups; 0 means that none are made unless somebody asks for one. This and the next two settings have no
  # effect once `quiver backup schedule` has changed them.
  every_hours: 24
  # Backups that are kept; then the oldest is deleted.
  keep: 14
  # Days for which any moment can be restored, beside the backups.
  history_days: 7

cluster:
  # Whether other nodes may join this one, and this one joins others.
  enabled: false
  p2p:
    # The listener for the other nodes, on the address of service.host.
    port: 6335
    # Whether connections between nodes are encrypted. Each node shows the certificate of tls, and verifies the other one.
    enable_tls: false
    # Whether they may be without encryption all the same, while a running cluster changes over to it.
    allow_plain: false
  # Where the others find this node. Without it, the address that is listened on.
  #uri: http://node-1.example.com:6335
  # The nodes that found the cluster together, the same list on all of them: the first founds it once the others answer.
  # Or some nodes of a cluster that this one joins. Keep it: a node whose data are damaged finds the others by it,
  # and so do nodes that all have new addresses.
  bootstrap: []
  # Nodes of one zone fail together: replicas are spread over zones.
  #zone: eu-central-1a
  # How long a node may be silent before its replicas are replaced on others, in seconds.
  replace_after_s: 300
  # Whether a node whose data are damaged sets them aside and comes back as a new, empty node, which the others fill: once
  # every shard it has a replica of has a majority elsewhere. What was set aside is removed when all replicas are there again.
  replace_damaged: true

# Certificates in PEM format, for what is encrypted: docs/secure.md.
tls:
  # This node's certificate, followed by those between it and its authority; and its key.
  #cert: /etc/quiver/tls/cert.pem
  #key: /etc/quiver/tls/key.pem
  # The authorities that are trusted: by nodes, for certificates of clients, for buckets, for snapshots from URLs, for jwt_issuer,
  # and for the collector of traces.
  #ca_cert: /etc/quiver/tls/ca.pem
  # The files are looked at every 5 seconds, or as often as this says if that is more often. New connections use what has
  # changed. null: never.
  cert_ttl: 3600

# What a GPU takes part in: docs/gpu.md. The log says which one was found, or why there is none.
gpu:
  # Whether graphs are built with the help of a GPU.
  indexing: false
  # Whether it answers exact searches, and large batches of others.
  search: false
  # GPU memory for codes and links, in MiB; what was not used for longest makes room.
  memory_mb: 8192
  # Parts of the device's name in any case, with commas between them. Empty: the best device.
  device_filter: ""
  # Numbers of devices, from 0 on, among those that the filter leaves. One of them is used.
  #devices: [0]
  # Graphs that are built with it at the same time.
  parallel_indexes: 1
  # Whether it may be one that shares its memory with the processor.
  allow_integrated: false
  # Whether it may be a driver that computes on the processor, which is slower than no GPU. For tests.
  allow_emulated: false
  # Settings of Qdrant that are accepted and have no effect.
  force_half_precision: false
  groups_count: 512

# Models that make vectors of texts and images, and that rerank: docs/inference.md. Nothing is fetched or called that is not named here.
inference:
  # Each is a name on Hugging Face, or settings:
  #   - sentence-transformers/all-MiniLM-L6-v2
  #   - {name: mine, path: /srv/models/mine, quantized: true}
  #   - {name: nomic-embed-text, url: "http://localhost:11434/v1"}
  models: []
  # Threads that compute what is stored, and as many for queries; 0: one per core. Their priority is below that of searches.
  max_threads: 0
  # Requests are refused (429) while so many texts and images wait for these threads.
  max_queue: 4096
  # Vectors of recent queries that are kept for each model.
  cached_queries: 1024
