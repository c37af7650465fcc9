apiVersion: v2
name: quiver
description: "A vector database: durable, replicated through Raft, searched with HNSW, speaking the Qdrant protocol."
type: application
version: 0.4.0
appVersion: "0.4.0"
# 1.27 is the first with persistentVolumeClaimRetentionPolicy on.
kubeVersion: ">= 1.27.0-0"
keywords:
  - vector-database
  - search
  - raft
