# Kelson's alert rules. They need no others, and take one scrape job for one cluster. See docs/monitoring.md#alerts.
#
# To turn each runbook_url into a link, put the address of the manual before its path.
# The rules remember a cluster for a day, so silence KelsonQuorumLost for a job that you retire, rename or relabel.
# Shorten the 28 days of KelsonCertificateExpiresSoon if your certificates are issued for less than that.
# No rule watches etcd_debugging_mvcc_slow_watcher_total, which stays above 0 while watchers do not keep up.
#
# Every `by` and `on` lists `cluster` and `namespace`. Alertmanager routes by those labels, and they tell apart jobs of
# the same name. Descriptions look up the name of a member or a prefix, so that an alert also fires if that is unknown.
groups:
  - name: kelson-availability
    # A metric with one of etcd's names is joined with `kelson_build_info`, so that these rules ignore etcd's members.
    rules:
      - alert: KelsonMemberDown
        # A member is down if its scrape fails. A job is Kelson's by its name, or by its metrics of the last day.
        # It is also down if no peer is connected to it, as when its pod is gone and has no target, or it is cut off.
        # The last clause keeps a member from being reported for both.
        expr: |
          up == 0 and on (cluster, namespace, job) (up{job=~"etcd.*kelson.*"} or last_over_time(kelson_build_info[1d]))
          or (
            max by (cluster, namespace, job, server_id) (
              label_replace(etcd_network_active_peers and on (cluster, namespace, job, instance) kelson_build_info, "server_id", "$1", "Remote", "(.*)")
            ) == 0
            unless on (cluster, namespace, job, server_id) (last_over_time(etcd_server_id[1d]) and on (cluster, namespace, job, instance) up == 0)
          )
        for: 3m
        labels:
          severity: critical
        annotations:
          summary: A member cannot be scraped, or no peer is connected to it.
          description: >-
            {{ with $labels.instance }}{{ . }} cannot be scraped{{ else }}No peer reaches member
            {{ with printf "kelson_cluster_member_info{job=%q,member_id=%q}" $labels.job $labels.server_id | query }}{{ . | first | label "member_name" }} ({{ $labels.server_id }}){{ else }}{{ $labels.server_id }}{{ end }}{{ end }}
            in {{ $labels.job }}. Run `kelson doctor`, and start the member.
          runbook_url: docs/recovery/member-down.md
      - alert: KelsonQuorumAtRisk
        # Only voters report this metric, and only about voters. There is one alert for each missing voter, so that
        # the restarts of several members do not add up.
        expr: |
          max by (cluster, namespace, job, member_id) (
            kelson_cluster_voter_reachable == 0
            and on (cluster, namespace, job, instance)
              sum by (cluster, namespace, job, instance) (kelson_cluster_voter_reachable)
              == floor(count by (cluster, namespace, job, instance) (kelson_cluster_voter_reachable) / 2) + 1
          )
        for: 3m
        labels:
          severity: warning
        annotations:
          summary: A voter is unreachable, and one more failure would lose the quorum.
          description: >-
            Voter {{ with printf "kelson_cluster_member_info{job=%q,member_id=%q}" $labels.job $labels.member_id | query }}{{ . | first | label "member_name" }} ({{ $labels.member_id }}){{ else }}{{ $labels.member_id }}{{ end }}
            of {{ $labels.job }} is unreachable. Bring it back before you restart or upgrade any other voter.
          runbook_url: docs/recovery/member-down.md
      - alert: KelsonQuorumLost
        # The cluster is remembered for a day, so that this also fires when all of its targets are down or gone.
        expr: |
          group by (cluster, namespace, job) (last_over_time(kelson_cluster_voter_reachable[1d]))
          unless on (cluster, namespace, job) avg by (cluster, namespace, job, instance) (kelson_cluster_voter_reachable) > 0.5
          unless on (cluster, namespace, job) etcd_server_has_leader == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: No scraped member has a leader or reaches a quorum, or all targets are down or gone.
          description: '{{ $labels.job }} serves no writes, unless only the scrapes fail. Run `kelson doctor`, and try to start the members that are down before any recovery.'
          runbook_url: docs/recovery/lost-quorum.md
      - alert: KelsonNoLeader
        expr: etcd_server_has_leader == 0 and on (cluster, namespace, job, instance) kelson_build_info
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: The member knows no leader.
          description: '{{ $labels.instance }} serves no writes or linearizable reads. Start the members that are down, and check the peer ports between them.'
          runbook_url: docs/recovery.md#find-your-problem
      - alert: KelsonMemberUnableToServe
        expr: kelson_server_unable_to_serve == 1 and on (cluster, namespace, job, instance) etcd_server_has_leader == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: The member knows a leader, but serves no writes or linearizable reads.
          description: '{{ $labels.instance }} has a stalled disk, a missing file or a link that drops large packets. Run `kelson doctor`.'
          runbook_url: docs/applications.md#when-one-member-is-unhealthy
      - alert: KelsonFrequentElections
        # Restarts and `move-leader` are not counted. The reason of an election is known after a few seconds.
        expr: max by (cluster, namespace, job) (kelson_server_recent_unplanned_elections) >= 4
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: There were 4 elections in 15 minutes that no operator caused.
          description: '{{ $labels.job }} has had {{ $value }} unplanned elections in 15 minutes. Check the disks, CPU limits and links of the former leaders, which `kelson status` lists.'
          runbook_url: docs/recovery.md#slow-requests-and-frequent-elections
      - alert: KelsonMemberRestarting
        expr: |
          changes(process_start_time_seconds[30m]) >= 4
          and on (cluster, namespace, job, instance) last_over_time(kelson_build_info[30m])
        labels:
          severity: warning
        annotations:
          summary: The member has restarted 4 times in 30 minutes.
          description: '{{ $labels.instance }} has restarted {{ $value }} times in 30 minutes. The last line of each run in its log gives the reason, unless it was killed for lack of memory.'
          runbook_url: docs/recovery/member-down.md
      - alert: KelsonNoSpaceAlarm
        # An alarm that --compact-near-quota clears within a minute needs no operator.
        expr: max by (cluster, namespace, job) (etcd_debugging_server_alarms{alarm_type="NOSPACE"} and on (cluster, namespace, job, instance) kelson_build_info) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: The NOSPACE alarm is active, and puts are refused.
          description: '{{ $labels.job }} has filled its quota or its disks. `kelson doctor` says whether to compact, to delete keys or to free a disk.'
          runbook_url: docs/recovery/quota.md
      - alert: KelsonCorruptAlarm
        expr: max by (cluster, namespace, job) (etcd_debugging_server_alarms{alarm_type="CORRUPT"} and on (cluster, namespace, job, instance) kelson_build_info) > 0
        labels:
          severity: critical
        annotations:
          summary: The CORRUPT alarm is active, and requests are refused.
          description: '{{ $labels.job }} refuses requests until you run `kelson alarm disarm`. First replace any member whose data is corrupt.'
          runbook_url: docs/recovery/member-down.md#members-disagree
      - alert: KelsonRequestsFailing
        # A call whose client has timed out ends as Canceled. A client's own mistakes, such as NotFound, do not count,
        # and neither do streams and locks, which end that way by design.
        expr: |
          sum by (cluster, namespace, job, grpc_method) (
            rate(grpc_server_handled_total{grpc_type="unary", grpc_service=~"etcdserverpb.(KV|Lease|Auth)",
              grpc_code=~"Canceled|DataLoss|DeadlineExceeded|Internal|ResourceExhausted|Unavailable|Unknown"}[2m])
          )
          / sum by (cluster, namespace, job, grpc_method) (
            rate(grpc_server_handled_total{grpc_type="unary", grpc_service=~"etcdserverpb.(KV|Lease|Auth)"}[2m])
          ) > 0.05
          and on (cluster, namespace, job) kelson_build_info
        for: 3m
        labels:
          severity: critical
        annotations:
          summary: More than 5% of the calls of a KV, Lease or Auth method fail or time out, not counting a client's own mistakes.
          description: '{{ $value | humanizePercentage }} of the {{ $labels.grpc_method }} calls to {{ $labels.job }} fail or time out. Run `kelson doctor`, and look for a heavy client with `kelson status`.'
          runbook_url: docs/recovery.md#find-your-problem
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
          runbook_url: docs/backup.md#schedule-snapshots
      - alert: KelsonArchiveTooOld
        # One member that reaches the archive is enough. Members without --archive-url report 0.
        expr: min by (cluster, namespace, job) (kelson_archive_age_seconds > 0) > 300
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: The changes of the last 5 minutes cannot be restored from the archive.
          description: 'The archive of {{ $labels.job }} is {{ $value | humanizeDuration }} old. Search the logs for "cannot use the archive".'
          runbook_url: docs/reference/buckets.md#failures-and-gaps
      - alert: KelsonArchiveGap
        # A member ends the gap of a crash before its first scrape, and increase() ignores a counter's first value.
        expr: |
          increase(kelson_archive_gaps_total[1h]) > 0
          or kelson_archive_gaps_total > 0 and on (cluster, namespace, job, instance) time() - process_start_time_seconds < 3600
        labels:
          severity: warning
        annotations:
          summary: Some recent times cannot be restored from the archive.
          description: '{{ $labels.instance }} has ended a gap with a new base. `kelson archive list` shows it.'
          runbook_url: docs/reference/buckets.md#failures-and-gaps
      - alert: KelsonMemberWithoutArchive
        # Only a member that can lead needs the archive, which excludes learners, replicas and witnesses.
        expr: |
          kelson_archive_age_seconds == 0
          and on (cluster, namespace, job) kelson_archive_age_seconds > 0
          and on (cluster, namespace, job, instance) etcd_server_is_learner == 0
          and on (cluster, namespace, job, instance) kelson_server_leader_priority >= 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: A member that can lead has no archive, although its peers have one.
          description: '{{ $labels.instance }} cannot upload the changes when the others fail. Give it their --archive-url, as `kelson doctor` describes.'
          runbook_url: docs/backup.md#turn-on-the-archive
      - alert: KelsonArchiveUpkeepFailing
        expr: max by (cluster, namespace, job, task) (kelson_archive_upkeep_failing) > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: The archive grows without bound, or gets no new base.
          description: 'The task {{ $labels.task }} keeps failing in the archive of {{ $labels.job }}. `kelson doctor` shows the error.'
          runbook_url: docs/reference/buckets.md#failures-and-gaps
      - alert: KelsonBackupsOfAnotherHistory
        expr: kelson_backup_other_history_files > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: The member's data is not that of its earlier backups.
          description: '{{ $labels.instance }} was restored, or runs on an empty or old data directory. Check its volume, and delete the earlier backups when you no longer need them.'
          runbook_url: docs/backup.md#schedule-snapshots
      - alert: KelsonQuotaNearlyUsed
        # The quota counts the bytes in use, and not the size of the file.
        expr: |
          etcd_mvcc_db_total_size_in_use_in_bytes / (etcd_server_quota_backend_bytes > 0) > 0.8
          and on (cluster, namespace, job, instance) kelson_cluster_feature_level
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: The data takes more than 80% of the quota.
          description: '{{ $labels.instance }} will refuse writes at the quota. `kelson doctor` says whether compacting is enough.'
          runbook_url: docs/sizing.md#quota
      - alert: KelsonRunawayResource
        expr: max without (instance, pod) (kelson_runaway_resource) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: A Kubernetes resource fills the quota.
          description: 'Writes to {{ $labels.resource }} are {{ $labels.writes }}. Stop the controller that writes it, and delete the surplus objects. If you need them all, raise the quota.'
          runbook_url: docs/recovery/quota.md#a-kubernetes-resource-fills-the-quota
      - alert: KelsonPrefixQuotaNearlyUsed
        expr: kelson_prefix_quota_used_ratio >= 0.8
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: A prefix takes 80% of its quota.
          description: >-
            {{ $labels.instance }} will refuse new keys below
            {{ with printf "kelson_prefix_quota_info{cluster=%q,job=%q,instance=%q,rule=%q}" $labels.cluster $labels.job $labels.instance $labels.rule | query }}{{ . | first | label "prefix" }}{{ else }}a prefix{{ end }}
            (rule {{ $labels.rule }} of --quota-prefix-bytes). `kelson doctor` names the prefix that is nearly full.
          runbook_url: docs/recovery/quota.md#a-prefix-is-full
      - alert: KelsonPrefixQuotaExceeded
        expr: rate(kelson_prefix_quota_refusals_total[5m]) > 0
        labels:
          severity: critical
        annotations:
          summary: A full prefix refuses new keys.
          description: >-
            {{ $labels.instance }} refuses new keys below
            {{ with printf "kelson_prefix_quota_info{cluster=%q,job=%q,instance=%q,rule=%q}" $labels.cluster $labels.job $labels.instance $labels.rule | query }}{{ . | first | label "prefix" }}{{ else }}a prefix{{ end }}
            (rule {{ $labels.rule }} of --quota-prefix-bytes). `kelson doctor` names the prefix that is full.
          runbook_url: docs/recovery/quota.md#a-prefix-is-full
      - alert: KelsonResponseMemoryExhausted
        expr: rate(kelson_response_memory_refused_total[5m]) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: Requests are refused for lack of response memory.
          description: '{{ $labels.instance }} has clients that request large responses faster than they read them.'
          runbook_url: docs/reference/limits.md
      - alert: KelsonConnectionsNearLimit
        expr: kelson_listener_connections / kelson_listener_connections_limit > 0.9
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: A listener has used 90% of its connections.
          description: '{{ $labels.instance }} will close new connections on its {{ $labels.listener }} listener. Raise its file descriptor limit.'
          runbook_url: docs/reference/limits.md
      - alert: KelsonTLSHandshakesFailing
        # The Prometheus operator gives each target a label `endpoint`, so Prometheus renames the metric's own.
        expr: |
          rate(kelson_tls_rejected_connections_total{endpoint="peer"}[5m]) > 0
          or rate(kelson_tls_rejected_connections_total{exported_endpoint="peer"}[5m]) > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: Peer TLS handshakes keep failing.
          description: '{{ $labels.instance }} rejects a peer. Its log names the cause, such as an expired certificate.'
          runbook_url: docs/recovery.md#members-cannot-open-new-connections
      - alert: KelsonLogLinesDropped
        # The second condition is for lines that were dropped before the first scrape.
        expr: |
          increase(kelson_log_dropped_lines_total[10m]) > 0
          or kelson_log_dropped_lines_total > 0 and on (cluster, namespace, job, instance) time() - process_start_time_seconds < 600
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: Log or audit lines are lost.
          description: '{{ $labels.instance }} has a log output that is blocked or failing.'
          runbook_url: docs/monitoring.md#logs
      - alert: KelsonReplicaBehind
        # The second condition is for a cluster with few writes: the replica lacks an entry that is two minutes old.
        expr: |
          max by (cluster, namespace, job, member_id) (
            kelson_replica_lag_entries >= 1000
            or kelson_replica_lag_entries > ignoring (member_id) group_left delta(etcd_server_proposals_applied_total[2m])
          )
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: A replica serves old data, and a failover to it would lose writes.
          description: >-
            Learner {{ with printf "kelson_cluster_member_info{job=%q,member_id=%q}" $labels.job $labels.member_id | query }}{{ . | first | label "member_name" }} ({{ $labels.member_id }}){{ else }}{{ $labels.member_id }}{{ end }}
            of {{ $labels.job }} is {{ $value }} entries behind. Run `kelson doctor`, and check its link to the leader.
          runbook_url: docs/sites.md#operating-a-replica
      - alert: KelsonMemberNotCaughtUp
        expr: kelson_cluster_joining_voters > 0
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: A new member has not caught up.
          description: '{{ $labels.instance }} knows a member that was added and does not vote yet. Start it, or remove it.'
          runbook_url: docs/changes.md#add-a-member
      - alert: KelsonFeatureLevelHeldBack
        expr: kelson_cluster_feature_level < 4
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: An upgrade is unfinished.
          description: '{{ $labels.instance }} is at feature level {{ $value }}. Start enough members for a quorum, and upgrade every member.'
          runbook_url: docs/changes.md#upgrade
      - alert: KelsonCheckpointsSlow
        expr: histogram_quantile(0.99, rate(kelson_disk_checkpoint_duration_seconds_bucket[5m])) > 4
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: Checkpoints take more than 4 s.
          description: '{{ $labels.instance }} has a disk that is too slow for its writes.'
          runbook_url: docs/sizing.md#cpu-disk-and-network
      - alert: KelsonDiskSlow
        # The median reveals a disk that delays every write.
        expr: |
          histogram_quantile(0.5, rate(etcd_disk_wal_fsync_duration_seconds_bucket[5m])) >= 0.1
          and on (cluster, namespace, job, instance) kelson_cluster_feature_level
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: The median fsync takes 100 ms or more.
          description: '{{ $labels.instance }} has a slow disk. Stop other I/O on it, or move the member to a faster disk.'
          runbook_url: docs/sizing.md#cpu-disk-and-network
      - alert: KelsonDiskStalled
        # The status page reports a stall sooner. One that ends within 10 s needs no operator.
        expr: kelson_disk_stall_seconds > 10
        labels:
          severity: critical
        annotations:
          summary: The WAL or the database has made no progress for 10 s.
          description: '{{ $labels.instance }} cannot write its {{ $labels.part }}. Check the device and the kernel log, and replace the member if the disk does not recover.'
          runbook_url: docs/recovery/member-down.md#replace-the-member
      - alert: KelsonDiskNearlyFull
        expr: kelson_disk_free_bytes < clamp(kelson_disk_size_bytes / 10, 256 * 2^20, 10 * 2^30)
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: Less than 10% of the disk is free. The threshold is between 256 MiB and 10 GiB.
          description: '{{ $labels.instance }} has {{ $value | humanize1024 }}B free. Delete other files, compact, or enlarge the disk.'
          runbook_url: docs/recovery/quota.md#a-disk-is-full
      - alert: KelsonDiskFull
        expr: kelson_disk_free_bytes < 64 * 2^20
        labels:
          severity: critical
        annotations:
          summary: Less than 64 MiB is free, which is too little for another WAL segment.
          description: '{{ $labels.instance }} stops when a write fails. Delete other files, compact, or enlarge the disk.'
          runbook_url: docs/recovery/quota.md#a-disk-is-full
      - alert: KelsonOneWayLink
        # Both ends may report a link.
        expr: max by (cluster, namespace, job, From, To) (kelson_network_one_way_link) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: Two members can connect in only one direction.
          description: >-
            Member {{ with printf "kelson_cluster_member_info{job=%q,member_id=%q}" $labels.job $labels.To | query }}{{ . | first | label "member_name" }} ({{ $labels.To }}){{ else }}{{ $labels.To }}{{ end }}
            cannot dial member {{ with printf "kelson_cluster_member_info{job=%q,member_id=%q}" $labels.job $labels.From | query }}{{ . | first | label "member_name" }} ({{ $labels.From }}){{ else }}{{ $labels.From }}{{ end }}.
            Check the peer URL and the certificate of the latter, and the firewall and DNS between them.
          runbook_url: docs/recovery.md#members-cannot-open-new-connections
      - alert: KelsonCertificateExpiresSoon
        expr: kelson_tls_certificate_expiry_timestamp_seconds - time() < 28 * 86400
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: A certificate or CA expires within 28 days.
          description: '{{ $labels.instance }} needs a renewed certificate for --{{ $labels.flag }}.'
          runbook_url: docs/by-hand.md#rotate-certificates
      - alert: KelsonClientCertificateExpiresSoon
        expr: kelson_tls_client_certificate_expiry_timestamp_seconds - time() < 28 * 86400
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: The certificate of a client expires within 28 days, or has expired.
          description: 'After the expiry, that client cannot connect to {{ $labels.instance }} again. Run kelson doctor, which names it.'
          runbook_url: docs/changes.md#renew-the-certificates
      - alert: KelsonCertificateExpired
        expr: kelson_tls_certificate_expiry_timestamp_seconds < time()
        labels:
          severity: critical
        annotations:
          summary: A certificate or CA has expired.
          description: '{{ $labels.instance }} fails new TLS handshakes until the certificate for --{{ $labels.flag }} is renewed.'
          runbook_url: docs/by-hand.md#rotate-certificates
