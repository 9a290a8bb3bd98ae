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
      - alert: KelsonArchiveTooOld
        # One member that reaches the archive is enough. Members without --archive-url report 0.
        expr: min by (job) (kelson_archive_age_seconds > 0) > 300
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: The newest changes cannot be restored from the archive.
          description: 'The archive of {{ $labels.job }} is {{ $value | humanizeDuration }} old. Search the logs for "cannot use the archive".'
      - alert: KelsonArchiveGap
        expr: increase(kelson_archive_gaps_total[1h]) > 0
        labels:
          severity: warning
        annotations:
          summary: Some recent times cannot be restored from the archive.
          description: '{{ $labels.instance }} has ended a gap with a new base. `kelson archive list` shows it.'
      - alert: KelsonArchiveUpkeepFailing
        expr: max by (job, task) (kelson_archive_upkeep_failing) > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: The archive grows without bound, or gets no new base.
          description: 'The task {{ $labels.task }} keeps failing in the archive of {{ $labels.job }}. `kelson doctor` shows the error.'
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
      - alert: KelsonPrefixQuotaNearlyUsed
        expr: kelson_prefix_quota_used_ratio >= 0.8
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: A prefix takes 80% of its quota.
          description: '{{ $labels.instance }} will refuse new keys below a prefix of rule {{ $labels.rule }} of --quota-prefix-bytes. Its status page names the prefix.'
      - alert: KelsonPrefixQuotaExceeded
        expr: rate(kelson_prefix_quota_refusals_total[5m]) > 0
        labels:
          severity: critical
        annotations:
          summary: A full prefix refuses new keys.
          description: '{{ $labels.instance }} refuses writes by rule {{ $labels.rule }} of --quota-prefix-bytes. Its status page names the prefix.'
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
      - alert: KelsonReplicaBehind
        # The second condition is for a cluster with few writes: the replica lacks an entry that is two minutes old.
        expr: |
          max by (job, member_id) (
            kelson_replica_lag_entries >= 1000
            or kelson_replica_lag_entries > ignoring (member_id) group_left delta(etcd_server_proposals_applied_total[2m])
          )
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: A replica serves old data, and a failover to it would lose writes.
          description: 'Learner {{ $labels.member_id }} of {{ $labels.job }} is {{ $value }} entries behind. Run `kelson doctor`, and check its link to the leader.'
      - alert: KelsonMemberNotCaughtUp
        expr: kelson_cluster_joining_voters > 0
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: A new member has not caught up.
          description: '{{ $labels.instance }} knows a member that was added and does not vote yet. Start it, or remove it.'
      - alert: KelsonFeatureLevelHeldBack
        expr: kelson_cluster_feature_level < 4
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: An upgrade is unfinished.
          description: '{{ $labels.instance }} is at feature level {{ $value }}. Start enough members for a quorum, and upgrade every member.'
      - alert: KelsonCheckpointsSlow
        expr: histogram_quantile(0.99, rate(kelson_disk_checkpoint_duration_seconds_bucket[5m])) > 4
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: Checkpoints take more than 4 s.
          description: '{{ $labels.instance }} has a disk that is too slow for its writes.'
      - alert: KelsonDiskSlow
        # etcd's rules watch the 99th percentile, from 0.5 s. The median reveals a disk that delays every write.
        expr: |
          histogram_quantile(0.5, rate(etcd_disk_wal_fsync_duration_seconds_bucket[5m])) >= 0.1
          and on (instance) kelson_cluster_feature_level
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: The median fsync takes 100 ms or more.
          description: '{{ $labels.instance }} has a slow disk. Stop other I/O on it, or move the member to a faster disk.'
      - alert: KelsonDiskStalled
        # The status page reports a stall sooner. One that ends within 10 s needs no operator.
        expr: kelson_disk_stall_seconds > 10
        labels:
          severity: critical
        annotations:
          summary: The WAL or the database has made no progress for 10 s.
          description: '{{ $labels.instance }} cannot write its {{ $labels.part }}. Check the device and the kernel log, and replace the member if the disk does not recover.'
      - alert: KelsonDiskNearlyFull
        # Less than 10% of the disk is free, but the threshold is at least 256 MiB and at most 10 GiB.
        expr: kelson_disk_free_bytes < clamp(kelson_disk_size_bytes / 10, 256 * 2^20, 10 * 2^30)
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: The disk is nearly full.
          description: '{{ $labels.instance }} has {{ $value | humanize1024 }}B free. Delete other files, compact, or enlarge the disk.'
      - alert: KelsonDiskFull
        expr: kelson_disk_free_bytes < 64 * 2^20
        labels:
          severity: critical
        annotations:
          summary: The disk has no space for another WAL segment.
          description: '{{ $labels.instance }} stops when a write fails. Delete other files, compact, or enlarge the disk.'
      - alert: KelsonOneWayLink
        # Both ends may report a link.
        expr: max without (instance, pod) (kelson_network_one_way_link) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: Two members can connect in only one direction.
          description: 'Member {{ $labels.To }} cannot dial member {{ $labels.From }}. Check the peer URL and the certificate of the latter, and the firewall and DNS between them.'
      - alert: KelsonCertificateExpiresSoon
        expr: kelson_tls_certificate_expiry_timestamp_seconds - time() < 28 * 86400
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: A certificate or CA expires within 28 days.
          description: '{{ $labels.instance }} needs a renewed certificate for --{{ $labels.flag }}.'
      - alert: KelsonClientCertificateExpiresSoon
        expr: kelson_tls_client_certificate_expiry_timestamp_seconds - time() < 28 * 86400
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: The certificate of a client expires within 28 days, or has expired.
          description: 'After the expiry, that client cannot connect to {{ $labels.instance }} again. Run kelson doctor, which names it.'
      - alert: KelsonCertificateExpired
        expr: kelson_tls_certificate_expiry_timestamp_seconds < time()
        labels:
          severity: critical
        annotations:
          summary: A certificate or CA has expired.
          description: '{{ $labels.instance }} fails new TLS handshakes until the certificate for --{{ $labels.flag }} is renewed.'
