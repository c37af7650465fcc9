# Where clients go: pods that are ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "quiver.fullname" . }}
  labels:
    {{- include "quiver.labels" . | nindent 4 }}
  {{- with .Values.service.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ .Values.service.type }}
  selector:
    {{- include "quiver.selectorLabels" . | nindent 4 }}
  ports:
    - name: http
      port: {{ .Values.service.httpPort }}
      targetPort: http
    - name: grpc
      port: {{ .Values.service.grpcPort }}
      targetPort: grpc
---
# The pods' own names. Nodes find each other before any of them is ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "quiver.headless" . }}
  labels:
    {{- include "quiver.labels" . | nindent 4 }}
    {{- include "quiver.headlessLabel" . | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    {{- include "quiver.selectorLabels" . | nindent 4 }}
  ports:
    - name: http
      port: {{ include "quiver.httpPort" . }}
      targetPort: http
    - name: grpc
      port: {{ include "quiver.grpcPort" . }}
      targetPort: grpc
    - name: peer
      port: {{ include "quiver.peerPort" . }}
      targetPort: peer
{{- with include "quiver.peersService" . }}
---
# A fixed IP address that leads to any pod, ready or not. Pods exchange their own IP addresses through it.
apiVersion: v1
kind: Service
metadata:
  name: {{ . }}
  labels:
    {{- include "quiver.labels" $ | nindent 4 }}
spec:
  publishNotReadyAddresses: true
  selector:
    {{- include "quiver.selectorLabels" $ | nindent 4 }}
  ports:
    - name: peer
      port: {{ include "quiver.peerPort" $ }}
      targetPort: peer
{{- end }}
