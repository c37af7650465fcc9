{{- $secret := include "quiver.secret" . -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ include "quiver.fullname" . }}
  labels:
    {{- include "quiver.labels" . | nindent 4 }}
spec:
  replicas: {{ .Values.replicaCount }}
  serviceName: {{ include "quiver.headless" . }}
  # The founders wait for each other; so does a cluster that starts again as a whole, for a majority.
  podManagementPolicy: Parallel
  updateStrategy:
    type: RollingUpdate
    # Without this, Kubernetes recreates pods from the previous revision, and `kubectl rollout status` succeeds early after a rollback.
    rollingUpdate:
      partition: 0
  persistentVolumeClaimRetentionPolicy:
    whenDeleted: {{ .Values.persistence.whenDeleted }}
    whenScaled: {{ .Values.persistence.whenScaled }}
  selector:
    matchLabels:
      {{- include "quiver.selectorLabels" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- $labels := deepCopy (.Values.podLabels | default dict) }}
        {{- /* AKS gives a pod the identity of its service account only if the pod has this label. */}}
        {{- if hasKey (.Values.serviceAccount.annotations | default dict) "azure.workload.identity/client-id" }}
        {{- $labels = merge $labels (dict "azure.workload.identity/use" "true") }}
        {{- end }}
        {{- with $labels }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
        {{- include "quiver.selectorLabels" . | nindent 8 }}
      annotations:
        {{- with .Values.podAnnotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
        # Both are read at start only.
        checksum/config: {{ include "quiver.config" . | sha256sum }}
        {{- if and $secret (not .Values.auth.existingSecret) }}
        # A few digits show that a key has changed, and are too few to guess it by.
        checksum/keys: {{ pick .Values.auth "apiKey" "altApiKey" "readOnlyApiKey" | toJson | sha256sum | trunc 8 | quote }}
        {{- end }}
    spec:
      {{- with .Values.imagePullSecrets }}
      imagePullSecrets:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      serviceAccountName: {{ include "quiver.serviceAccount" . }}
      # The server does not talk to Kubernetes.
      automountServiceAccountToken: false
      # Variables of other Services could be taken for settings, and an unknown one stops the start.
      enableServiceLinks: false
      terminationGracePeriodSeconds: {{ include "quiver.gracePeriod" . }}
      {{- if and (.Values.gpu).enabled (.Values.gpu).runtimeClassName }}
      runtimeClassName: {{ .Values.gpu.runtimeClassName }}
      {{- end }}
      {{- with .Values.priorityClassName }}
      priorityClassName: {{ . }}
      {{- end }}
      {{- with .Values.podSecurityContext }}
      securityContext:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      containers:
        - name: quiver
          image: {{ include "quiver.image" . }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args:
            - serve
            - --config=/etc/quiver/config.yaml
            - --cluster
            - --peer-port={{ include "quiver.peerPort" . }}
            - --uri={{ include "quiver.peerUri" (dict "pod" "$(POD_NAME)" "root" .) }}
            - --bootstrap={{ include "quiver.bootstrap" . }}
            {{- with include "quiver.timeline" . }}
            - --timeline={{ . }}
            {{- end }}
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            {{- include "quiver.namespaceVariable" . | nindent 12 }}
            # These two tell the server that it is a pod of this chart.
            - name: QUIVER_POD_IP
              valueFrom:
                fieldRef:
                  fieldPath: status.podIP
            - name: QUIVER_POD_MACHINE
              valueFrom:
                fieldRef:
                  fieldPath: spec.nodeName
            {{- if and .Values.zone.value .Values.zone.fromPodLabel }}
            {{- fail "zone.value and zone.fromPodLabel: one of them" }}
            {{- end }}
            {{- with .Values.zone.value }}
            - name: QUIVER__CLUSTER__ZONE
              value: {{ . | quote }}
            {{- end }}
            {{- with .Values.zone.fromPodLabel }}
            - name: QUIVER__CLUSTER__ZONE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.labels['{{ . }}']
            {{- end }}
            {{- if $secret }}
            - name: QUIVER__SERVICE__API_KEY
              valueFrom:
                secretKeyRef:
                  name: {{ $secret }}
                  key: api-key
            - name: QUIVER__SERVICE__ALT_API_KEY
              valueFrom:
                secretKeyRef:
                  name: {{ $secret }}
                  key: alt-api-key
                  optional: true
            - name: QUIVER__SERVICE__READ_ONLY_API_KEY
              valueFrom:
                secretKeyRef:
                  name: {{ $secret }}
                  key: read-only-api-key
                  optional: true
            {{- end }}
            {{- if (.Values.gpu).enabled }}
            # NVIDIA's driver brings Vulkan only if it is asked for graphics.
            - name: NVIDIA_DRIVER_CAPABILITIES
              value: compute,utility,graphics
            {{- end }}
            {{- with .Values.extraEnv }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          ports:
            - name: http
              containerPort: {{ include "quiver.httpPort" . }}
            - name: grpc
              containerPort: {{ include "quiver.grpcPort" . }}
            - name: peer
              containerPort: {{ include "quiver.peerPort" . }}
          startupProbe:
            httpGet:
              path: /livez
              port: http
              {{- if include "quiver.hasHttps" . }}
              scheme: HTTPS
              {{- end }}
            {{- toYaml .Values.probes.startup | nindent 12 }}
          livenessProbe:
            # Not over HTTP: a pod that is slow to answer, because it has much to do, must not get killed.
            tcpSocket:
              port: peer
            {{- toYaml .Values.probes.liveness | nindent 12 }}
          readinessProbe:
            httpGet:
              path: /readyz
              port: http
              {{- if include "quiver.hasHttps" . }}
              scheme: HTTPS
              {{- end }}
            {{- toYaml .Values.probes.readiness | nindent 12 }}
          lifecycle:
            preStop:
              # Before SIGTERM: the groups this node leads go on elsewhere while it still answers.
              exec:
                command:
                  - {{ include "quiver.binary" . }}
                  - cluster
                  - handover
                  - --url
                  {{- if include "quiver.hasHttps" . }}
                  - https://localhost:{{ include "quiver.httpPort" . }}
                  - --ca-cert
                  - {{ include "quiver.certificateFolder" . }}/ca.crt
                  {{- else }}
                  - http://127.0.0.1:{{ include "quiver.httpPort" . }}
                  {{- end }}
                  - --timeout
                  - {{ include "quiver.handoverTimeout" . | quote }}
                  # Until every machine has learned that clients are not to be sent here, new ones are let in.
                  - --linger
                  - {{ include "quiver.lingerTime" . | quote }}
          {{- with include "quiver.resources" . | fromYaml }}
          resources:
            {{- toYaml . | nindent 12 }}
          {{- end }}
          {{- with .Values.securityContext }}
          securityContext:
            {{- toYaml . | nindent 12 }}
          {{- end }}
          volumeMounts:
            - name: config
              mountPath: /etc/quiver
              readOnly: true
            - name: storage
              mountPath: {{ include "quiver.dataFolder" . }}
            {{- if .Values.snapshotPersistence.enabled }}
            - name: snapshots
              mountPath: {{ include "quiver.snapshotFolder" . }}
            {{- end }}
            {{- if (.Values.tls).secretName }}
            - name: certificates
              mountPath: {{ include "quiver.certificateFolder" . }}
              readOnly: true
            {{- end }}
            - name: tmp
              mountPath: /tmp
            {{- range .Values.extraVolumes }}
            - {{- pick . "name" "mountPath" "readOnly" "subPath" | toYaml | nindent 14 }}
            {{- end }}
      volumes:
        - name: config
          configMap:
            name: {{ include "quiver.fullname" . }}
        {{- with (.Values.tls).secretName }}
        - name: certificates
          secret:
            secretName: {{ . }}
        {{- end }}
        # The root is read-only.
        - name: tmp
          emptyDir: {}
        {{- range .Values.extraVolumes }}
        - {{- omit . "mountPath" "readOnly" "subPath" | toYaml | nindent 10 }}
        {{- end }}
      {{- with .Values.nodeSelector }}
      nodeSelector:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.tolerations }}
      tolerations:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with include "quiver.affinity" . | fromYaml }}
      affinity:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- if kindIs "invalid" .Values.topologySpreadConstraints }}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              {{- include "quiver.selectorLabels" . | nindent 14 }}
      {{- else }}
      {{- with .Values.topologySpreadConstraints }}
      topologySpreadConstraints:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- end }}
  volumeClaimTemplates:
    {{- include "quiver.claim" (dict "name" "storage" "volume" .Values.persistence "root" .) | nindent 4 }}
    {{- if .Values.snapshotPersistence.enabled }}
    {{- include "quiver.claim" (dict "name" "snapshots" "volume" .Values.snapshotPersistence "root" .) | nindent 4 }}
    {{- end }}
