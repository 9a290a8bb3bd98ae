# Alert rules for Kelson's own features. Load them in addition to etcd's rules.
groups:
  - name: kelson
    rules:
      - alert: KelsonBackupTooOld
        # Members without --auto-backup-dir report an interval of 0.
        expr: |
          time() - kelson_backup_last_success_timestamp_seconds > 2 * kelson_backup_interval_seconds
          and kelson_backup_interval_seconds > 0
        for: 15m
        labels:
          severity: critical
        annotations:
          summary: The member has missed two scheduled backups.
          description: '{{ $labels.instance }} has no recent backup. Search its log for "scheduled backup failed".'
      - alert: KelsonBackupsOfAnotherHistory
        expr: kelson_backup_other_history_files > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: The member's data is not that of its earlier backups.
          description: '{{ $labels.instance }} was restored, or runs on an empty or old data directory. Check its volume, and delete the earlier backups when you no longer need them.'
      - alert: KelsonQuotaNearlyUsed
        # The quota counts the bytes in use, and etcd's rules watch the file size.
        expr: |
          etcd_mvcc_db_total_size_in_use_in_bytes / (etcd_server_quota_backend_bytes > 0) > 0.8
          and on (instance) kelson_cluster_feature_level
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: The data takes more than 80% of the quota.
          description: '{{ $labels.instance }} will refuse writes at the quota. Compact, or find the largest prefixes on its status page.'
      - alert: KelsonResponseMemoryExhausted
        expr: rate(kelson_response_memory_refused_total[5m]) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: Requests are refused for lack of response memory.
          description: '{{ $labels.instance }} has clients that request large responses faster than they read them.'
      - alert: KelsonConnectionsNearLimit
        expr: kelson_listener_connections / kelson_listener_connections_limit > 0.9
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: A listener has used 90% of its connections.
          description: '{{ $labels.instance }} will close new connections on its {{ $labels.listener }} listener. Raise its file descriptor limit.'
      - alert: KelsonTLSHandshakesFailing
        expr: rate(kelson_tls_rejected_connections_total{endpoint="peer"}[5m]) > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: Peer TLS handshakes keep failing.
          description: '{{ $labels.instance }} rejects a peer. Its log names the cause, such as an expired certificate.'
      - alert: KelsonLogLinesDropped
        expr: increase(kelson_log_dropped_lines_total[10m]) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: Log or audit lines are lost.
          description: '{{ $labels.instance }} has a log output that is blocked or failing.'
      - alert: KelsonMemberNotCaughtUp
        expr: kelson_cluster_joining_voters > 0
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: A new member has not caught up.
          description: '{{ $labels.instance }} knows a member that was added and does not vote yet. Start it, or remove it.'
      - alert: KelsonFeatureLevelHeldBack
        expr: kelson_cluster_feature_level < 2
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: An upgrade or a downgrade is unfinished.
          description: '{{ $labels.instance }} cannot change members or users until every member is upgraded and running.'
      - alert: KelsonCheckpointsSlow
        expr: histogram_quantile(0.99, rate(kelson_disk_checkpoint_duration_seconds_bucket[5m])) > 4
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: Checkpoints take more than 4 s.
          description: '{{ $labels.instance }} has a disk that is too slow for its writes.'
