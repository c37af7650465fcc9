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
          summary: No node answers calls
          runbook_url: docs/troubleshoot.md#a-node-is-not-ready
      - alert: QuiverNodeNotReady
        # A node that is recovering its data answers Prometheus with 503.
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
          summary: "{{ $value }} shards on {{ $labels.instance }} take neither writes nor reads"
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
          summary: No node that has the data of some shard answers
          runbook_url: docs/troubleshoot.md#a-shard-has-no-quorum
      - alert: QuiverReplicasMissing
        # Every node knows of all shards.
        expr: max by (namespace, job) (quiver_shards_short_of_replicas{job="quiver"}) > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value }} shards have fewer replicas than asked for"
          runbook_url: docs/troubleshoot.md#replicas-are-missing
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
          summary: "{{ $value | humanizePercentage }} of the writes are refused"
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
        # Longer than the time that is looked at: one large upload is no trend.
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
          summary: "{{ $labels.instance }} uses {{ $value | humanize1024 }}B of memory, and will soon refuse writes"
          runbook_url: docs/troubleshoot.md#memory-is-nearly-full
      - alert: QuiverIndexBehind
        # Many vectors, and not a tenth fewer than half an hour ago.
        expr: |-
          min_over_time(quiver_tail_vectors{job="quiver"}[30m]) > 10000
          and quiver_tail_vectors{job="quiver"} > 0.9 * quiver_tail_vectors{job="quiver"} offset 30m
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value }} vectors of {{ $labels.collection }} wait for the index on {{ $labels.instance }}"
          runbook_url: docs/troubleshoot.md#indexing-falls-behind
      - alert: QuiverCallsFail
        # Failures of the server, not of callers. 429 and 507 have alerts of their own.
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
          summary: "{{ $value | humanizePercentage }} of the calls fail"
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
          summary: "One search in a hundred takes {{ $value | humanizeDuration }} or longer"
          runbook_url: docs/troubleshoot.md#searches-are-slow
      - alert: QuiverSearchesRefused
        expr: rate(quiver_search_refused_total{job="quiver"}[5m]) > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} refuses searches: they would wait for too long"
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
      - alert: QuiverGpuNotReady
        expr: quiver_gpu_ready{job="quiver"} == 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} does not use the GPU that its settings ask for"
          runbook_url: docs/troubleshoot.md#the-gpu-is-not-used
      - alert: QuiverDamageFound
        # For a day after each. The first one of a process makes the series, and may give it the value that it had before.
        expr: |-
          quiver_damage_found_total{job="quiver"}
          unless (
            quiver_damage_found_total{job="quiver"} == quiver_damage_found_total{job="quiver"} offset 1d
            and time() - process_start_time_seconds{job="quiver"} > 24 * 3600
          )
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has found damaged data: its disk may be failing"
          runbook_url: docs/troubleshoot.md#data-is-corrupted
      - alert: QuiverArchiveNotReady
        expr: quiver_archive_ready{job="quiver"} == 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} cannot write to the archive: new writes are in no backup"
          runbook_url: docs/troubleshoot.md#archiving-fails
      - alert: QuiverBackupOverdue
        # The interval is 0 if none are made by themselves. Every node knows of all backups.
        expr: |-
          time() - max by (namespace, job) (quiver_last_backup_timestamp_seconds{job="quiver"})
          > max by (namespace, job) (quiver_backup_interval_seconds{job="quiver"} > 0)
        for: 2h
        labels:
          severity: warning
        annotations:
          summary: No backup of all collections was made when one was due
          runbook_url: docs/troubleshoot.md#a-backup-is-overdue
      - alert: QuiverCertificateExpires
        expr: quiver_certificate_expiry_timestamp_seconds{job="quiver"} - time() < 14 * 24 * 3600
        labels:
          severity: warning
        annotations:
          summary: "The certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"
          runbook_url: docs/troubleshoot.md#a-certificate-expires
      - alert: QuiverPanicked
        # For an hour after each, as with damage.
        expr: |-
          panics_total{job="quiver"}
          unless (
            panics_total{job="quiver"} == panics_total{job="quiver"} offset 1h
            and time() - process_start_time_seconds{job="quiver"} > 3600
          )
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has met a bug"
          runbook_url: docs/troubleshoot.md#the-log-shows-a-panic
