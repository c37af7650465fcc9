apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "quiver.fullname" . }}
  labels:
    {{- include "quiver.labels" . | nindent 4 }}
  {{- if include "quiver.replicatesByDefault" . }}
  annotations:
    quiver/replicates-by-default: "true"
  {{- end }}
data:
  {{- with .Values.auth.jwks }}
  jwks.json: {{ . | toJson }}
  {{- end }}
  config.yaml: |
    {{- include "quiver.config" . | nindent 4 }}
