# The chart's values, with their defaults. Unknown values are rejected (values.schema.json).

# Number of pods, each a node of the cluster. A single pod is also a cluster, and can be scaled up later.
# `helm upgrade` drains the surplus nodes if you lower this.
replicaCount: 3
scaleDown:
  # Whether replicaCount may be lowered below the replication factor of a collection.
  allowFewerReplicas: false

# Set a new name when you install on restored or copied volumes. They then form a separate cluster, which cannot change the
# original or its archive. Up to 40 letters, digits, - and _. See "Volume snapshots" in the chart's README.
timeline: ""

image:
  repository: quiver
  # Defaults to the chart's appVersion. Can include a digest: 0.2.0@sha256:...
  tag: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

# Override the chart name, or the full name of the created resources.
nameOverride: ""
fullnameOverride: ""

# API keys for clients. Nodes authenticate to each other with apiKey. Without a key, anyone who can reach the ports can
# read and change everything, so you must opt out explicitly with enabled: false.
auth:
  enabled: true
  # A Secret in the namespace with the entry api-key, and optionally alt-api-key and read-only-api-key.
  existingSecret: ""
  # Alternatively, set the keys here and the chart creates the Secret.
  apiKey: ""
  # A second full-access key, for key rotation.
  altApiKey: ""
  # A key with read-only access.
  readOnlyApiKey: ""
  # Public keys (JWKS) of an OIDC issuer that the pods cannot reach: --set-file auth.jwks=jwks.json. Changing them
  # restarts no pods. If the pods can reach the issuer, config.service.jwt_rbac and jwt_issuer are enough. Tokens signed
  # with apiKey need only jwt_rbac.
  jwks: ""

# TLS, with one certificate for all pods. The README lists the DNS names that it must contain.
tls:
  # A Secret in the namespace with tls.crt, tls.key and ca.crt, as cert-manager creates it. "" turns TLS off.
  secretName: ""
  # Whether clients must also use TLS. If false, only connections between nodes are encrypted.
  clients: true
  # Whether nodes also allow plaintext between each other. Set it in the first of the two upgrades that enable TLS between
  # the nodes of a running release.
  allowPlainNodes: false

# Quiver's settings, as in packaging/config.yaml. Secrets are not accepted here (put bucket keys in extraEnv). Neither are
# the settings that the chart manages: addresses, paths, and all of `cluster` except replace_after_s, replace_damaged and
# read_leases. In a new installation, storage.collection.replication_factor defaults to 3, or to replicaCount if that is lower.
config:
  logger:
    format: json
  # To move shards to the archive after an idle time in seconds (docs/cold.md), set this and a location in `backups`.
  # storage:
  #   offload_after_s: 3600

# The address that the pods listen on. Use "::" to include IPv6.
listenAddress: 0.0.0.0

# Availability zone. Replicas are spread over zones, because the nodes of one zone can fail together. Pods cannot see the
# labels of their machine, but Kubernetes 1.35 and later copy topology.kubernetes.io/zone to the pod: set fromPodLabel to
# that label. Otherwise, set one value for all pods of this release, and install one release per zone.
zone:
  value: ""
  fromPodLabel: ""

# One volume per pod, for data and (without snapshotPersistence) snapshots. See docs/sizing.md for sizing, and "Resize
# volumes" in the chart's README to change the size of an installed release.
persistence:
  size: 20Gi
  # null selects the default storage class. "" selects no class, for manually provisioned volumes.
  storageClass: null
  accessMode: ReadWriteOnce
  annotations: {}
  # Whether to Retain or Delete volumes when the release is deleted, and when replicaCount is lowered.
  whenDeleted: Retain
  whenScaled: Retain

# A second volume per pod, for snapshots. Kubernetes does not allow changing this after the first install.
snapshotPersistence:
  enabled: false
  size: 20Gi
  storageClass: null
  accessMode: ReadWriteOnce
  annotations: {}

# The Service that clients connect to.
service:
  type: ClusterIP
  httpPort: 6333
  grpcPort: 6334
  annotations: {}

# Allows only one pod to be evicted at a time.
podDisruptionBudget:
  enabled: true

networkPolicy:
  # Restricts the peer port to the release's own pods.
  enabled: false
  # Who can reach REST and gRPC, as the `from` of a NetworkPolicy. Empty allows everyone. Remember to include Prometheus.
  clients: []
  # What pods can connect to besides each other and DNS, as the `egress` of a NetworkPolicy. Examples are a bucket for
  # snapshots and the token issuer. null allows everything.
  egress: null

# Metrics, alerts and a Grafana dashboard (docs/observe.md). serviceMonitor and prometheusRule need the Prometheus Operator.
serviceMonitor:
  enabled: false
  # Labels that your Prometheus selects by, often `release: kube-prometheus-stack`.
  labels: {}
  # Scrape interval, such as `30s`. Empty uses the Prometheus default.
  interval: ""
  # http or https. Empty uses the same scheme as clients.
  scheme: ""
  # The `tlsConfig` of the ServiceMonitor endpoint. Empty trusts the certificate authority in `tls.secretName`.
  tlsConfig: {}
  # The Secret entry that Prometheus authenticates with. Empty uses read-only-api-key if auth.readOnlyApiKey is set,
  # otherwise api-key.
  secretKey: ""
prometheusRule:
  enabled: false
  labels: {}
  # Names of alerts to leave out, for example because you define them with other thresholds.
  omit: []
  # Base URL of the pages in docs/, for the runbook links in alerts.
  docsUrl: docs/
grafanaDashboard:
  enabled: false
  # Labels that Grafana's sidecar looks for.
  labels:
    grafana_dashboard: "1"
  annotations: {}

serviceAccount:
  create: true
  # Defaults to the release's full name, or to `default` if create is false.
  name: ""
  # These give the pods a cloud identity for their bucket; see "Workload identity" in README.md.
  annotations: {}

# See docs/sizing.md for sizing. The memory request equals the limit, so that other pods cannot push the index out of
# memory. While 90 % of the limit is in use, points can be deleted but not added or changed. There is no CPU limit, because
# throttling would stall searches even when cores are idle.
resources:
  requests:
    cpu: "1"
    memory: 2Gi
  limits:
    memory: 2Gi

# One GPU per pod, to accelerate index builds and searches. Its settings go in config.gpu.
gpu:
  enabled: false
  # The device plugin's resource name. GPUs from vendors other than NVIDIA need an image with Mesa drivers (docs/gpu.md).
  resource: nvidia.com/gpu
  # Set this to nvidia if the NVIDIA runtime is not the cluster's default.
  runtimeClassName: ""

podSecurityContext:
  runAsNonRoot: true
  # Matches the user in the Dockerfile.
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    type: RuntimeDefault
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities:
    drop:
      - ALL

# Probe timings in seconds, and thresholds in attempts. A pod is live while it listens, even during data recovery. It is
# ready once recovery has finished and the node has caught up.
probes:
  startup:
    periodSeconds: 2
    timeoutSeconds: 2
    failureThreshold: 60
  liveness:
    periodSeconds: 10
    timeoutSeconds: 5
    failureThreshold: 6
  readiness:
    periodSeconds: 3
    timeoutSeconds: 3
    failureThreshold: 2

# How long a pod may take to stop. null means 65 seconds (to hand over leadership and flush data) plus
# config.service.drain_timeout_s. Lower values are rejected. Flushing tens of millions of points can take longer. A pod that
# is killed early loses no data, but its next start is slower.
terminationGracePeriodSeconds: null

# Extra environment variables, as in a pod spec. Variables that the chart sets are rejected.
extraEnv: []
# Extra volumes, as in a pod spec. Each also needs a mountPath, and can have readOnly and subPath.
extraVolumes: []

podAnnotations: {}
podLabels: {}
priorityClassName: ""
nodeSelector: {}
tolerations: []
# With null, pods prefer different machines and are spread over zones where possible.
affinity: null
topologySpreadConstraints: null
# Whether a pod stays Pending instead of sharing a machine with another pod of the release. This adds to `affinity`.
requireSeparateMachines: false
