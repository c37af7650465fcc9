# `helm test` runs it.
apiVersion: v1
kind: Pod
metadata:
  name: {{ include "quiver.fullname" . }}-test
  labels:
    {{- include "quiver.testLabels" . | nindent 4 }}
  annotations:
    helm.sh/hook: test
    {{- /* Before Helm 4.1, `helm test --logs` fails if the pod is deleted. There it stays until the next run. */}}
    {{- $deletes := semverCompare ">= 4.1.0-0" .Capabilities.HelmVersion.Version }}
    helm.sh/hook-delete-policy: before-hook-creation{{ $deletes | ternary ",hook-succeeded,hook-failed" "" }}
spec:
  {{- include "quiver.hookSpec" . | nindent 2 }}
  activeDeadlineSeconds: 120
  containers:
    - name: test
      {{- include "quiver.hookContainer" . | nindent 6 }}
      command:
        - bash
        - -c
        - |
          {{- .Files.Get "files/test.sh" | trim | nindent 10 }}
      env:
        - name: HOST
          value: {{ include "quiver.fullname" . }}
        - name: PORT
          value: {{ .Values.service.httpPort | quote }}
        - name: REPLICAS
          value: {{ min 3 .Values.replicaCount | quote }}
        {{- with include "quiver.secret" . }}
        - name: KEY
          valueFrom:
            secretKeyRef:
              name: {{ . }}
              key: api-key
        {{- end }}
        {{- if include "quiver.hasHttps" . }}
        - name: CA_CERT
          value: {{ include "quiver.certificateFolder" . }}/ca.crt
        - name: CERTIFIED_HOST
          value: {{ include "quiver.certifiedHost" . }}
        {{- end }}
