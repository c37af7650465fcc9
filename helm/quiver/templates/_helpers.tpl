{{/* What is fixed: the schema leaves no value for it, and the tests compare it with the Dockerfile. */}}
{{- define "quiver.httpPort" -}}6333{{- end -}}
{{- define "quiver.grpcPort" -}}6334{{- end -}}
{{- define "quiver.peerPort" -}}6335{{- end -}}
{{/* Seconds for handing over leadership before a stop. */}}
{{- define "quiver.handoverTimeout" -}}30{{- end -}}
{{/* Seconds for the Services to leave the pod out. */}}
{{- define "quiver.lingerTime" -}}5{{- end -}}
{{- define "quiver.binary" -}}/usr/local/bin/quiver{{- end -}}
{{- define "quiver.dataFolder" -}}/var/lib/quiver{{- end -}}
{{- define "quiver.snapshotFolder" -}}/var/lib/quiver-snapshots{{- end -}}
{{- define "quiver.certificateFolder" -}}/etc/quiver-tls{{- end -}}

{{/* Whether clients have to encrypt; empty if not. */}}
{{- define "quiver.hasHttps" -}}{{- if and (.Values.tls).secretName (.Values.tls).clients -}}true{{- end -}}{{- end -}}

{{- define "quiver.name" -}}
{{- .Values.nameOverride | default .Chart.Name -}}
{{- end -}}

{{/*
52 characters: the StatefulSet's name, a dash and a hash of ten are the label controller-revision-hash, of at most 63.
Pods' and Services' names are parts of host names: no dots, which a release's name may have, and a letter first.
*/}}
{{- define "quiver.fullname" -}}
{{- $name := include "quiver.name" . -}}
{{- if .Values.fullnameOverride -}}
{{- $name = .Values.fullnameOverride -}}
{{- else if contains $name .Release.Name -}}
{{- $name = .Release.Name -}}
{{- else -}}
{{- $name = printf "%s-%s" .Release.Name $name -}}
{{- end -}}
{{- $name = $name | replace "." "-" | trunc 52 | trimSuffix "-" -}}
{{- if not (regexMatch "^[a-z]" $name) -}}
{{- fail (printf "%s cannot be a Service's name, which begins with a letter; set fullnameOverride" $name) -}}
{{- end -}}
{{- $name -}}
{{- end -}}

{{- define "quiver.headless" -}}{{ include "quiver.fullname" . }}-headless{{- end -}}
{{/* Tells it from the other Service. */}}
{{- define "quiver.headlessLabel" -}}app.kubernetes.io/component: nodes{{- end -}}

{{/* Never changed by an upgrade: selectors and volume claims cannot be. */}}
{{- define "quiver.selectorLabels" -}}
app.kubernetes.io/name: {{ include "quiver.name" . }}
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end -}}

{{/* The labels of the pods that Helm runs as hooks. With those of a node, clients would be sent to them. */}}
{{- define "quiver.testLabels" -}}
app.kubernetes.io/name: {{ include "quiver.name" . }}-test
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end -}}

{{- define "quiver.labels" -}}
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_" | trunc 63 | trimSuffix "-" }}
{{ include "quiver.selectorLabels" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- end -}}

{{- define "quiver.image" -}}
{{- printf "%s:%s" .Values.image.repository (.Values.image.tag | default .Chart.AppVersion) | quote -}}
{{- end -}}

{{- define "quiver.serviceAccount" -}}
{{- if .Values.serviceAccount.create -}}
{{- .Values.serviceAccount.name | default (include "quiver.fullname" .) -}}
{{- else -}}
{{- .Values.serviceAccount.name | default "default" -}}
{{- end -}}
{{- end -}}

{{/* The Secret with the keys; empty without any. */}}
{{- define "quiver.secret" -}}
{{- $auth := .Values.auth -}}
{{- if not $auth.enabled -}}
{{- if or $auth.existingSecret $auth.apiKey $auth.altApiKey $auth.readOnlyApiKey $auth.jwks -}}
{{- fail "auth has keys, but auth.enabled is false: nobody would be asked for them" -}}
{{- end -}}
{{- else if $auth.existingSecret -}}
{{- if or $auth.apiKey $auth.altApiKey $auth.readOnlyApiKey -}}
{{- fail "auth.existingSecret holds all keys: none can be given beside it" -}}
{{- end -}}
{{- $auth.existingSecret -}}
{{- else if $auth.apiKey -}}
{{- include "quiver.fullname" . -}}
{{- else -}}
{{- fail "set auth.apiKey or auth.existingSecret; or auth.enabled=false, and whoever reaches the ports can do everything" -}}
{{- end -}}
{{- end -}}

{{/*
The host name of a pod. The cluster's domain is left to the pod's search list. Kubernetes fills in the namespace, because the output of
`helm template` may be applied to another one.
*/}}
{{- define "quiver.peerHost" -}}
{{- printf "%s.%s.%s.svc" .pod (include "quiver.headless" .root) (.namespace | default "$(QUIVER_POD_NAMESPACE)") -}}
{{- end -}}
{{- define "quiver.peerUri" -}}
{{- printf "http://%s:%s" (include "quiver.peerHost" .) (include "quiver.peerPort" .root) -}}
{{- end -}}
{{- define "quiver.namespaceVariable" -}}
- name: QUIVER_POD_NAMESPACE
  valueFrom:
    fieldRef:
      fieldPath: metadata.namespace
{{- end -}}

{{/* A name that the certificate has for certain, as no pod starts without its own. Clients may know the release by any. */}}
{{- define "quiver.certifiedHost" -}}
{{- include "quiver.peerHost" (dict "pod" (printf "%s-0" (include "quiver.fullname" .)) "root" . "namespace" .Release.Namespace) -}}
{{- end -}}

{{/*
The Service through which pods find each other while DNS caches do not have their names yet. It is empty for a single pod, and with
TLS, because certificates do not have its name.
*/}}
{{- define "quiver.peersService" -}}
{{- if and (gt (int .Values.replicaCount) 1) (not (.Values.tls).secretName) -}}{{ include "quiver.fullname" . }}-peers{{- end -}}
{{- end -}}

{{/* The name of the timeline, from the chart's value or from Quiver's setting; empty without one. */}}
{{- define "quiver.timeline" -}}
{{- .Values.timeline | default (dig "storage" "timeline" "" .Values.config) -}}
{{- end -}}

{{/*
The first three pods found the cluster, whatever its size: from three pods on, scaling leaves the pod template as it is,
and no pod restarts. A new timeline consists of exactly the listed nodes, so its list has every pod and no Service.
*/}}
{{- define "quiver.bootstrap" -}}
{{- $uris := list -}}
{{- $hasTimeline := ne (include "quiver.timeline" .) "" -}}
{{- range until (int (ternary .Values.replicaCount (min 3 .Values.replicaCount) $hasTimeline)) -}}
{{- $pod := printf "%s-%d" (include "quiver.fullname" $) . -}}
{{- $uris = append $uris (include "quiver.peerUri" (dict "pod" $pod "root" $)) -}}
{{- end -}}
{{- with and (not $hasTimeline) (include "quiver.peersService" .) -}}
{{- $uris = append $uris (printf "http://%s:%s" . (include "quiver.peerPort" $)) -}}
{{- end -}}
{{- join "," $uris -}}
{{- end -}}

{{/*
Whether collections are replicated by default; empty if not. A release that was installed without that keeps its behavior, so the
ConfigMap records the choice.
*/}}
{{- define "quiver.replicatesByDefault" -}}
{{- $installed := lookup "v1" "ConfigMap" .Release.Namespace (include "quiver.fullname" .) -}}
{{- if or .Release.IsInstall (dig "metadata" "annotations" "quiver/replicates-by-default" "" $installed) -}}true{{- end -}}
{{- end -}}

{{/* The part of a pod's spec that the hooks share. They run wherever the nodes may run. */}}
{{- define "quiver.hookSpec" -}}
restartPolicy: Never
automountServiceAccountToken: false
enableServiceLinks: false
{{- range $field, $value := dict "imagePullSecrets" .Values.imagePullSecrets "securityContext" .Values.podSecurityContext "nodeSelector" .Values.nodeSelector "tolerations" .Values.tolerations }}
{{- with $value }}
{{ $field }}:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}
{{- if include "quiver.hasHttps" . }}
volumes:
  - name: authority
    secret:
      secretName: {{ .Values.tls.secretName }}
      # Without the key.
      items:
        - key: ca.crt
          path: ca.crt
{{- end }}
{{- end -}}

{{/* The part of a container that the hooks share. */}}
{{- define "quiver.hookContainer" -}}
image: {{ include "quiver.image" . }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
resources:
  requests:
    cpu: 10m
    memory: 16Mi
  limits:
    memory: 256Mi
{{- with .Values.securityContext }}
securityContext:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- if include "quiver.hasHttps" . }}
volumeMounts:
  - name: authority
    mountPath: {{ include "quiver.certificateFolder" . }}
    readOnly: true
{{- end }}
{{- end -}}

{{/* The pods' affinity. By default, they prefer different machines. */}}
{{- define "quiver.affinity" -}}
{{- $apart := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" (dict "matchLabels" (include "quiver.selectorLabels" . | fromYaml)) -}}
{{- $preferred := list (dict "weight" 100 "podAffinityTerm" $apart) -}}
{{- $affinity := dict "podAntiAffinity" (dict "preferredDuringSchedulingIgnoredDuringExecution" $preferred) -}}
{{- if not (kindIs "invalid" .Values.affinity) -}}
{{- $affinity = deepCopy .Values.affinity -}}
{{- end -}}
{{- if .Values.requireSeparateMachines -}}
{{- $required := append (dig "podAntiAffinity" "requiredDuringSchedulingIgnoredDuringExecution" list $affinity) $apart -}}
{{- $affinity = mergeOverwrite $affinity (dict "podAntiAffinity" (dict "requiredDuringSchedulingIgnoredDuringExecution" $required)) -}}
{{- end -}}
{{- toYaml $affinity -}}
{{- end -}}

{{/* Whether the values name a location for backups, in `config` or in `extraEnv`; empty if not. */}}
{{- define "quiver.hasArchive" -}}
{{- if or (dig "backups" "path" "" .Values.config) (dig "backups" "s3_config" "bucket" "" .Values.config) -}}true{{- end -}}
{{- range .Values.extraEnv -}}
{{- if has .name (list "QUIVER__BACKUPS__PATH" "QUIVER__BACKUPS__S3_CONFIG__BUCKET") -}}true{{- end -}}
{{- end -}}
{{- end -}}

{{/* The settings file. Folders below the volume's root: a new ext4 has lost+found there. */}}
{{- define "quiver.config" -}}
{{- if and (dig "storage" "offload_after_s" 0 .Values.config) (not (include "quiver.hasArchive" .)) -}}
{{- fail "config.storage.offload_after_s needs an archive: set config.backups.path or config.backups.s3_config.bucket" -}}
{{- end -}}
{{- $service := dict
    "host" .Values.listenAddress
    "http_port" (include "quiver.httpPort" . | int)
    "grpc_port" (include "quiver.grpcPort" . | int) -}}
{{- if .Values.auth.jwks -}}
{{- $_ := set $service "jwt_rbac" true -}}
{{- $_ := set $service "jwt_jwks_file" "/etc/quiver/jwks.json" -}}
{{- end -}}
{{- $snapshots := .Values.snapshotPersistence.enabled | ternary "quiver.snapshotFolder" "quiver.dataFolder" -}}
{{- $storage := dict
    "storage_path" (printf "%s/storage" (include "quiver.dataFolder" .))
    "snapshots_path" (printf "%s/snapshots" (include $snapshots .)) -}}
{{- $config := mergeOverwrite (deepCopy .Values.config) (dict "service" $service "storage" $storage) -}}
{{- if and (include "quiver.replicatesByDefault" .) (not (dig "storage" "collection" "replication_factor" nil $config)) -}}
{{- $config = mergeOverwrite $config (dict "storage" (dict "collection" (dict "replication_factor" (min 3 .Values.replicaCount)))) -}}
{{- end -}}
{{- if (.Values.tls).secretName -}}
{{- $folder := include "quiver.certificateFolder" . -}}
{{- $files := dict
    "cert" (printf "%s/tls.crt" $folder)
    "key" (printf "%s/tls.key" $folder)
    "ca_cert" (printf "%s/ca.crt" $folder) -}}
{{- $nodes := dict "p2p" (dict "enable_tls" true "allow_plain" .Values.tls.allowPlainNodes) -}}
{{- $clients := dict "enable_tls" .Values.tls.clients -}}
{{- $config = mergeOverwrite $config (dict "service" $clients "cluster" $nodes "tls" $files) -}}
{{- end -}}
{{- if (.Values.gpu).enabled -}}
{{- /* Merging would take a `false` for a value that is missing. */ -}}
{{- $gpu := dict "indexing" true "search" true -}}
{{- range $setting, $value := .Values.config.gpu -}}
{{- $_ := set $gpu $setting $value -}}
{{- end -}}
{{- $_ := set $config "gpu" $gpu -}}
{{- end -}}
{{- toYaml $config -}}
{{- end -}}

{{/* The container's resources, with its GPU. */}}
{{- define "quiver.resources" -}}
{{- $resources := deepCopy (.Values.resources | default dict) -}}
{{- if (.Values.gpu).enabled -}}
{{- $limits := get $resources "limits" | default dict -}}
{{- $_ := set $limits .Values.gpu.resource 1 -}}
{{- $_ := set $resources "limits" $limits -}}
{{- end -}}
{{- toYaml $resources -}}
{{- end -}}

{{/* The hand-over, the time after it, the drain, and 30 seconds for writing out. */}}
{{- define "quiver.gracePeriod" -}}
{{- $drain := dig "service" "drain_timeout_s" 30 .Values.config | int -}}
{{- $needed := add (include "quiver.handoverTimeout" . | int) (include "quiver.lingerTime" . | int) $drain 30 -}}
{{- $given := .Values.terminationGracePeriodSeconds -}}
{{- if kindIs "invalid" $given -}}
{{- $needed -}}
{{- else if lt (int $given) (int $needed) -}}
{{- fail (printf "terminationGracePeriodSeconds must be %d or more with a drain of %d seconds" $needed $drain) -}}
{{- else -}}
{{- int $given -}}
{{- end -}}
{{- end -}}

{{- define "quiver.claim" -}}
- apiVersion: v1
  kind: PersistentVolumeClaim
  metadata:
    name: {{ .name }}
    labels:
      {{- include "quiver.selectorLabels" .root | nindent 6 }}
    {{- with .volume.annotations }}
    annotations:
      {{- toYaml . | nindent 6 }}
    {{- end }}
  spec:
    accessModes:
      - {{ .volume.accessMode }}
    {{- if not (kindIs "invalid" .volume.storageClass) }}
    storageClassName: {{ .volume.storageClass | quote }}
    {{- end }}
    resources:
      requests:
        storage: {{ .volume.size }}
{{- end -}}
