# Values of the chart, each at its default. One that is not here is refused (values.schema.json).

# Pods, and so nodes of the cluster. One is a cluster, too, and can grow. Going down: see the chart's README.
replicaCount: 3

image:
  repository: quiver
  # Without it the chart's appVersion. A digest may follow: 0.2.0@sha256:...
  tag: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

# In the place of the chart's name, and of the whole name of what is created.
nameOverride: ""
fullnameOverride: ""

# The keys that callers show; the nodes show each other apiKey. Without a key whoever reaches the ports can read and
# change everything, so that must be said: enabled: false.
auth:
  enabled: true
  # A Secret of the namespace with api-key and, if there are such keys, alt-api-key and read-only-api-key.
  existingSecret: ""
  # Or the keys themselves, from which the chart makes a Secret.
  apiKey: ""
  # A second one that may do everything, while the first is replaced on one pod after the other.
  altApiKey: ""
  # One that may only read.
  readOnlyApiKey: ""
  # The public keys of an issuer whose tokens are accepted, too, if the pods do not reach it: --set-file auth.jwks=jwks.json.
  # No pod restarts when they change. Where they reach it, config.service.jwt_rbac and jwt_issuer are enough; for tokens signed
  # with apiKey, jwt_rbac alone.
  jwks: ""

# Encryption, with one certificate for all pods. The README has the names that must be in it.
tls:
  # A Secret of the namespace with tls.crt, tls.key and ca.crt, as cert-manager makes it. "": nothing is encrypted.
  secretName: ""
  # Whether clients have to encrypt, too. Without it only nodes do among each other.
  clients: true
  # Whether nodes may also talk without encryption. For the first of two upgrades that change a running release to it.
  allowPlainNodes: false

# Quiver's settings, as in config/config.yaml. Not here: whatever is secret (keys of a bucket: extraEnv), and what the chart sets:
# addresses, paths, and of `cluster` all but replace_after_s and replace_damaged.
config:
  logger:
    format: json

# The address that the pods listen on. "::" takes in IPv6.
listenAddress: 0.0.0.0

# Nodes of one zone fail together; replicas are spread over zones. Node labels do not reach a pod, except that
# Kubernetes 1.35 and later copy topology.kubernetes.io/zone to it: name that label then. Or give all pods of this
# release one zone, and each zone a release.
zone:
  value: ""
  fromPodLabel: ""

# A volume for each pod: data, and snapshots unless they have their own. docs/vectors.md says what data take, and the chart's README
# how to change the size of an installed release.
persistence:
  size: 20Gi
  # null is the cluster's default class, "" is none: volumes that were made by hand.
  storageClass: null
  accessMode: ReadWriteOnce
  annotations: {}
  # Whether volumes go (Delete) when the release does, and when replicaCount is lowered.
  whenDeleted: Retain
  whenScaled: Retain

# A second volume for each pod, for snapshots. Kubernetes does not let a release change its mind about that.
snapshotPersistence:
  enabled: false
  size: 20Gi
  storageClass: null
  accessMode: ReadWriteOnce
  annotations: {}

# Where clients go.
service:
  type: ClusterIP
  httpPort: 6333
  grpcPort: 6334
  annotations: {}

# One pod at a time may be drained.
podDisruptionBudget:
  enabled: true

networkPolicy:
  # Only the release's own pods reach the peers' port.
  enabled: false
  # Who reaches REST and gRPC, as the `from` of a NetworkPolicy; without any, everybody. Prometheus has to be among them.
  clients: []
  # Where pods connect to beside each other and DNS, as the `egress` of a NetworkPolicy: a bucket for snapshots, for example,
  # or the issuer of tokens.
  # null: anywhere.
  egress: null

# Metrics, alerts and a dashboard: docs/observe.md. The first two need the Prometheus Operator.
serviceMonitor:
  enabled: false
  # What Prometheus selects by, often `release: kube-prometheus-stack`.
  labels: {}
  # As `30s`. Empty: that of Prometheus.
  interval: ""
  # http or https. Empty: as clients have to.
  scheme: ""
  # As the `tlsConfig` of a ServiceMonitor's endpoint. Empty: with the authority in `tls.secretName`.
  tlsConfig: {}
  # The entry of the Secret that Prometheus shows. Empty: read-only-api-key if auth.readOnlyApiKey is set, else api-key.
  secretKey: ""
prometheusRule:
  enabled: false
  labels: {}
  # Names of alerts that you do not want, or have with other limits.
  omit: []
  # Where the pages of docs/ can be read: alerts link to them.
  docsUrl: docs/
grafanaDashboard:
  enabled: false
  # What Grafana's sidecar looks for.
  labels:
    grafana_dashboard: "1"
  annotations: {}

serviceAccount:
  create: true
  # Without it the release's name, or `default` if none is created.
  name: ""
  annotations: {}

# docs/vectors.md says what vectors take. Memory is kept for the pod: an index that is swapped against other pods is no index.
# Points can be deleted, but not added or changed, while 90 % of the limit are in use. No limit of processor time: it would stall
# searches though cores are idle.
resources:
  requests:
    cpu: "1"
    memory: 2Gi
  limits:
    memory: 2Gi

# A GPU for each pod, which takes part in building graphs and in searches. config.gpu has its settings.
gpu:
  enabled: false
  # What the device plugin calls it. Other cards than NVIDIA's need an image with Mesa's drivers: docs/gpu.md.
  resource: nvidia.com/gpu
  # For clusters where NVIDIA's runtime is not the default: nvidia.
  runtimeClassName: ""

podSecurityContext:
  runAsNonRoot: true
  # As in the Dockerfile.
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

# In seconds and tries. A pod lives while it listens, also while data are recovered; it is ready when they are, and the node
# has caught up.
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

# How long a pod may take to stop. null is 65 seconds (leadership goes to other nodes; all is written out) and
# config.service.drain_timeout_s; less than that is refused. Tens of millions of points may take longer to write out. A pod that is
# killed before loses nothing, but its next start takes longer.
terminationGracePeriodSeconds: null

# Further variables of the container, as in a pod; those that the chart sets are refused.
extraEnv: []
# Further volumes, as in a pod, each with the mountPath that it has in the container; readOnly and subPath may be beside it.
extraVolumes: []

podAnnotations: {}
podLabels: {}
priorityClassName: ""
nodeSelector: {}
tolerations: []
# null: pods of the release avoid each other's machines, and spread over zones, as far as possible.
affinity: null
topologySpreadConstraints: null
