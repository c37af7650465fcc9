{{- /* An upgrade that lowers replicaCount drains the surplus nodes before their pods are deleted, and removes them afterwards. */ -}}
{{- $name := include "quiver.fullname" . -}}
{{- $installed := lookup "apps/v1" "StatefulSet" .Release.Namespace $name -}}
{{- $surplus := untilStep (int .Values.replicaCount) (int (dig "spec" "replicas" 0 $installed)) 1 -}}
{{- if $surplus }}
{{- range $step, $hook := dict "drain" "pre-upgrade" "remove" "post-upgrade" }}
---
apiVersion: v1
kind: Pod
metadata:
  name: {{ $name }}-{{ $step }}
  labels:
    {{- include "quiver.testLabels" $ | nindent 4 }}
  annotations:
    helm.sh/hook: {{ $hook }}
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  {{- include "quiver.hookSpec" $ | nindent 2 }}
  containers:
    - name: {{ $step }}
      {{- include "quiver.hookContainer" $ | nindent 6 }}
      args:
        - cluster
        - scale-down
        {{- range $surplus }}
        - {{ $name }}-{{ . }}
        {{- end }}
        {{- if eq $step "remove" }}
        - --finish
        {{- else if ($.Values.scaleDown).allowFewerReplicas }}
        - --allow-fewer-replicas
        {{- end }}
        - --url={{ include "quiver.hasHttps" $ | eq "true" | ternary "https" "http" }}://{{ include "quiver.certifiedHost" $ }}:{{ include "quiver.httpPort" $ }}
        {{- if include "quiver.hasHttps" $ }}
        - --ca-cert={{ include "quiver.certificateFolder" $ }}/ca.crt
        {{- end }}
      {{- with include "quiver.secret" $ }}
      env:
        - name: QUIVER__SERVICE__API_KEY
          valueFrom:
            secretKeyRef:
              name: {{ . }}
              key: api-key
      {{- end }}
{{- end }}
{{- end }}
