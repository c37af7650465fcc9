# Alerts for Prometheus: docs/observe.md. `prometheusRule.enabled` installs them with the chart; elsewhere name this file in
# `rule_files`, and call the job that scrapes the nodes `quiver`.
groups:
  - name: quiver
    rules:
      - alert: QuiverDown
        expr: |-
          absent(quiver_ready{job="quiver"})
          or max by (namespace, job) (quiver_ready{job="quiver"}) == 0
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: No node is serving requests
          runbook_url: docs/troubleshoot.md#a-node-is-not-ready
      - alert: QuiverNodeNotReady
        # A node that is recovering its data returns 503 to Prometheus.
        expr: |-
          up{job="quiver"} == 0
          or quiver_ready{job="quiver"} == 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has not been ready for ten minutes"
          runbook_url: docs/troubleshoot.md#a-node-is-not-ready
      - alert: QuiverRestarts
        expr: changes(process_start_time_seconds{job="quiver"}[1h]) > 2
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} was started {{ $value }} times within an hour"
          runbook_url: docs/troubleshoot.md#a-node-keeps-restarting-crash-loop-oom-killed
      - alert: QuiverShardWithoutMajority
        expr: quiver_replicas_without_majority{job="quiver"} > 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "{{ $value }} shards on {{ $labels.instance }} have no quorum, and reject reads and writes"
          runbook_url: docs/troubleshoot.md#a-shard-has-no-quorum
      - alert: QuiverShardUnreachable
        # Nodes report on their own replicas. Where the only one moves, its old node finds none: hence the highest number. A node
        # that is cut off does not know that the others have lost it.
        expr: |-
          max by (namespace, job) (collection_active_replicas_min{job="quiver"} and quiver_ready{job="quiver"} == 1) == 0
          and max by (namespace, job) (collection_dead_replicas{job="quiver"}) > 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: All replicas of a shard are unreachable
          runbook_url: docs/troubleshoot.md#a-shard-has-no-quorum
      - alert: QuiverReplicasMissing
        # Every node knows of all shards.
        expr: max by (namespace, job) (quiver_shards_short_of_replicas{job="quiver"}) > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value }} shards have fewer replicas than configured"
          runbook_url: docs/troubleshoot.md#replicas-are-missing
      - alert: QuiverNodesShareMachine
        expr: max by (namespace, job) (quiver_nodes_on_machine{job="quiver"}) > 1
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value }} nodes run on the same machine, and would fail together"
          runbook_url: docs/troubleshoot.md#several-nodes-run-on-one-machine
      - alert: QuiverReplicaFailed
        expr: quiver_replicas_failed{job="quiver"} > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value }} replicas on {{ $labels.instance }} cannot be opened"
          runbook_url: docs/troubleshoot.md#a-replica-cannot-be-opened
      - alert: QuiverWritesRefused
        # Failed proposals do not count: while an index lags, the same write is proposed again and again until it is taken.
        expr: |-
          sum by (namespace, job) (
            rate(quiver_refused_total{job="quiver",reason=~"disk|index|memory|request_bytes|writes"}[5m])
          )
          / sum by (namespace, job) (
            rate(quiver_refused_total{job="quiver",reason=~"disk|index|memory|request_bytes|writes"}[5m])
            or rate(quiver_proposals_total{job="quiver",outcome="applied"}[5m])
          ) > 0.05
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "{{ $value | humanizePercentage }} of writes are rejected"
          runbook_url: docs/troubleshoot.md#writes-are-rejected
      - alert: QuiverDiskNearlyFull
        # Writes are refused below the reserve.
        expr: quiver_disk_free_bytes{job="quiver"} < 1.5 * 1024 ^ 3 + quiver_disk_reserve_bytes{job="quiver"}
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The disk of {{ $labels.instance }} has {{ $value | humanize1024 }}B left"
          runbook_url: docs/troubleshoot.md#the-disk-is-nearly-full
      - alert: QuiverDiskFills
        expr: |-
          predict_linear(quiver_disk_free_bytes{job="quiver"}[1h], 24 * 3600) < quiver_disk_reserve_bytes{job="quiver"}
        # This exceeds the range of the query, so that one large upload does not count as a trend.
        for: 70m
        labels:
          severity: warning
        annotations:
          summary: "The disk of {{ $labels.instance }} will be full within a day"
          runbook_url: docs/troubleshoot.md#the-disk-is-nearly-full
      - alert: QuiverMemoryNearlyFull
        # Writes that add or change points are refused at the limit.
        expr: memory_active_bytes{job="quiver"} > 0.9 * quiver_memory_limit_bytes{job="quiver"}
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanize1024 }}B of memory, and will soon reject writes"
          runbook_url: docs/troubleshoot.md#memory-is-nearly-full
      - alert: QuiverIndexBehind
        # The backlog is large, and has shrunk by less than a tenth in half an hour.
        expr: |-
          min_over_time(quiver_tail_vectors{job="quiver"}[30m]) > 10000
          and quiver_tail_vectors{job="quiver"} > 0.9 * quiver_tail_vectors{job="quiver"} offset 30m
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value }} vectors of {{ $labels.collection }} are waiting to be indexed on {{ $labels.instance }}"
          runbook_url: docs/troubleshoot.md#indexing-falls-behind
      - alert: QuiverCallsFail
        # Only server errors count. 429 and 507 have their own alerts.
        expr: |-
          sum by (namespace, job) (
            rate(rest_responses_total{job="quiver",endpoint=~"/collections.*",status=~"408|500|503"}[5m])
            or rate(grpc_responses_total{job="quiver",status=~"4|13|14"}[5m])
          )
          / sum by (namespace, job) (
            rate(rest_responses_total{job="quiver",endpoint=~"/collections.*"}[5m])
            or rate(grpc_responses_total{job="quiver"}[5m])
          ) > 0.05
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value | humanizePercentage }} of requests fail"
          runbook_url: docs/troubleshoot.md#requests-fail
      - alert: QuiverSearchesSlow
        expr: |-
          histogram_quantile(0.99, sum by (namespace, job, le) (
            rate(rest_responses_duration_seconds_bucket{job="quiver",endpoint=~".*/points/(query|search)"}[5m])
            or rate(grpc_responses_duration_seconds_bucket{job="quiver",endpoint=~".*/(Query|Search)"}[5m])
          )) > 1
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "The p99 search latency is {{ $value | humanizeDuration }}"
          runbook_url: docs/troubleshoot.md#searches-are-slow
      - alert: QuiverSearchesRefused
        expr: rate(quiver_search_refused_total{job="quiver"}[5m]) > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} is overloaded and rejects searches"
          runbook_url: docs/troubleshoot.md#searches-are-rejected
      - alert: QuiverRecallLow
        # The target is 0 if there is none.
        expr: |-
          quiver_recall{job="quiver"}
          < on (namespace, job, instance) group_left () (quiver_recall_target{job="quiver"} - 0.01)
          and quiver_measured_recall_count{job="quiver"} > 100
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: "Recall in {{ $labels.collection }} on {{ $labels.instance }} is only {{ $value | humanizePercentage }}"
          runbook_url: docs/troubleshoot.md#recall-is-low-searches-miss-points
      - alert: QuiverPointsWereUnreachable
        # This fires for an hour after each event, also if that came before the first scrape of a process.
        expr: |-
          quiver_index_healed_points_total{job="quiver"} > 0
          unless (
            quiver_index_healed_points_total{job="quiver"} == quiver_index_healed_points_total{job="quiver"} offset 1h
            and time() - process_start_time_seconds{job="quiver"} > 3600
          )
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has repaired an index in which searches could not reach some points"
          runbook_url: docs/troubleshoot.md#points-were-unreachable
      - alert: QuiverGpuNotReady
        expr: quiver_gpu_ready{job="quiver"} == 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} is not using its configured GPU"
          runbook_url: docs/troubleshoot.md#the-gpu-is-not-used
      - alert: QuiverDamageFound
        # This fires for a day after each event. A process's first event creates the series, possibly with its value from before the restart.
        expr: |-
          quiver_damage_found_total{job="quiver"}
          unless (
            quiver_damage_found_total{job="quiver"} == quiver_damage_found_total{job="quiver"} offset 1d
            and time() - process_start_time_seconds{job="quiver"} > 24 * 3600
          )
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has found corrupted data: its disk may be failing"
          runbook_url: docs/troubleshoot.md#data-is-corrupted
      - alert: QuiverArchiveNotReady
        expr: quiver_archive_ready{job="quiver"} == 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} cannot write to the archive: new writes are not backed up"
          runbook_url: docs/troubleshoot.md#archiving-fails
      - alert: QuiverArchiveLags
        expr: quiver_archive_lag_seconds{job="quiver"} - quiver_archive_interval_seconds{job="quiver"} > 300
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has writes that should be in the archive by now"
          runbook_url: docs/troubleshoot.md#the-archive-lags
      - alert: QuiverBackupOverdue
        # The interval is 0 if scheduled backups are off. Every node knows of all backups.
        expr: |-
          time() - max by (namespace, job) (quiver_last_backup_timestamp_seconds{job="quiver"})
          > max by (namespace, job) (quiver_backup_interval_seconds{job="quiver"} > 0)
        for: 2h
        labels:
          severity: warning
        annotations:
          summary: A backup of all collections is overdue
          runbook_url: docs/troubleshoot.md#a-backup-is-overdue
      - alert: QuiverArchiveCleaningBlocked
        # Only the leader of the cluster's metadata cleans the archive.
        expr: max by (namespace, job) (quiver_archive_cleaning_blocked{job="quiver"}) == 1
        for: 90m
        labels:
          severity: warning
        annotations:
          summary: Old backups are not deleted, because the cluster cannot prove that this is safe
          runbook_url: docs/troubleshoot.md#old-backups-are-not-deleted
      - alert: QuiverNodeDiverged
        # After a restart, a diverged node has no metrics, and only QuiverNodeNotReady fires.
        expr: quiver_diverged{job="quiver"} == 1
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} has stopped serving, because it has writes that the cluster does not have"
          runbook_url: docs/troubleshoot.md#a-node-has-diverged
      - alert: QuiverImagesMissing
        # The leader of the cluster's metadata checks the archive, and the other nodes report 0.
        expr: max by (namespace, job) (quiver_images_missing{job="quiver"}) > 0
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "{{ $value }} images of cold shards are missing from the archive"
          runbook_url: docs/troubleshoot.md#images-of-cold-shards-are-missing
      - alert: QuiverWakeUpsFail
        # A node keeps retrying. The duration exceeds the range of the query, so that a short outage does not count.
        expr: rate(quiver_image_loads_total{job="quiver",outcome="failed"}[5m]) > 0
        for: 10m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} cannot load cold shards from the archive"
          runbook_url: docs/troubleshoot.md#cold-shards-do-not-wake
      - alert: QuiverOffloadsFail
        # An offload that a write has interrupted is not a failure.
        expr: rate(quiver_offloads_total{job="quiver",outcome="failed"}[5m]) > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} cannot move idle shards to the archive"
          runbook_url: docs/troubleshoot.md#offloading-fails
      - alert: QuiverCertificateExpires
        expr: quiver_certificate_expiry_timestamp_seconds{job="quiver"} - time() < 14 * 24 * 3600
        labels:
          severity: warning
        annotations:
          summary: "The certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"
          runbook_url: docs/troubleshoot.md#a-certificate-expires
      - alert: QuiverPanicked
        # This fires for an hour after each panic, and detects new series in the same way as QuiverDamageFound.
        expr: |-
          panics_total{job="quiver"}
          unless (
            panics_total{job="quiver"} == panics_total{job="quiver"} offset 1h
            and time() - process_start_time_seconds{job="quiver"} > 3600
          )
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} had a panic, which is a bug"
          runbook_url: docs/troubleshoot.md#the-log-shows-a-panic
