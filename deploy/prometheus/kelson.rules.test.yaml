# Unit tests for `promtool test rules`. Each alert must fire for the instance "bad", and not for "good".
# .ci/check-monitoring runs them twice: as they are, and with the Prometheus operator's labels on each line that does
# not name a `cluster`. In the second run, only an alert that has kept `cluster` and `namespace` counts.
rule_files: [kelson.rules.yaml]
tests:
  # `e2e/monitoring/test_alerts.py` tests the first group against real incidents. These are the cases that it leaves out.
  - interval: 1m
    input_series:
      # Never scraped, so only the job's name tells that it is Kelson's.
      - { series: 'up{job="etcd-kelson", instance="bad"}', values: '0x90' }
      - { series: 'up{job="node", instance="good"}', values: '0x90' }
      # The members were rolled back to etcd.
      - { series: 'kelson_cluster_voter_reachable{job="left", instance="good", member_id="a"}', values: '1x3 stale' }
      - { series: 'etcd_server_has_leader{job="left", instance="good"}', values: '1x90' }
      - { series: 'etcd_server_has_leader{job="etcd", instance="good"}', values: '0x90' }
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: [{ labels: '{alertname="KelsonMemberDown", instance="bad"}', value: 1 }]
  # Member c is cut off, but can be scraped.
  - interval: 1m
    input_series:
      - { series: 'kelson_build_info{job="j", instance="a"}', values: '1x90' }
      - { series: 'kelson_build_info{job="j", instance="c"}', values: '1x90' }
      - { series: 'etcd_network_active_peers{job="j", instance="a", Remote="b"}', values: '1x90' }
      - { series: 'etcd_network_active_peers{job="j", instance="a", Remote="c"}', values: '0x90' }
      - { series: 'etcd_network_active_peers{job="j", instance="c", Remote="b"}', values: '0x90' }
      - { series: 'kelson_cluster_voter_reachable{job="j", instance="a", member_id="a"}', values: '1x90' }
      - { series: 'kelson_cluster_voter_reachable{job="j", instance="a", member_id="b"}', values: '1x90' }
      - { series: 'kelson_cluster_voter_reachable{job="j", instance="a", member_id="c"}', values: '0x90' }
      - { series: 'kelson_cluster_voter_reachable{job="j", instance="c", member_id="a"}', values: '0x90' }
      - { series: 'kelson_cluster_voter_reachable{job="j", instance="c", member_id="b"}', values: '0x90' }
      - { series: 'kelson_cluster_voter_reachable{job="j", instance="c", member_id="c"}', values: '1x90' }
    promql_expr_test:
      - expr: count by (alertname, server_id, member_id) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - { labels: '{alertname="KelsonMemberDown", server_id="c"}', value: 1 }
          - { labels: '{alertname="KelsonQuorumAtRisk", member_id="c"}', value: 1 }
  - interval: 1m
    input_series:
      - { series: 'kelson_server_unable_to_serve{instance="bad"}', values: '1x90' }
      - { series: 'kelson_server_unable_to_serve{instance="good"}', values: '0x19 1' }
      - { series: 'etcd_server_has_leader{instance="bad"}', values: '1x90' }
      - { series: 'etcd_server_has_leader{instance="good"}', values: '1x90' }
      - { series: 'kelson_build_info{job="bad", instance="a"}', values: '1x90' }
      - { series: 'etcd_debugging_server_alarms{job="bad", instance="a", alarm_type="CORRUPT"}', values: '1x90' }
      - { series: 'etcd_debugging_server_alarms{job="good", instance="a", alarm_type="CORRUPT"}', values: '1x90' }
    promql_expr_test:
      - expr: count by (alertname, job, instance) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - { labels: '{alertname="KelsonMemberUnableToServe", instance="bad"}', value: 1 }
          - { labels: '{alertname="KelsonCorruptAlarm", job="bad"}', value: 1 }
  # The rest of the first group, to see that those alerts keep their labels.
  - interval: 1m
    input_series:
      - { series: 'kelson_build_info{job="j", instance="a"}', values: '1x90' }
      - { series: 'kelson_cluster_voter_reachable{job="j", instance="a", member_id="a"}', values: '1x90' }
      - { series: 'kelson_cluster_voter_reachable{job="j", instance="a", member_id="b"}', values: '0x90' }
      - { series: 'etcd_server_has_leader{job="j", instance="a"}', values: '0x90' }
      - { series: 'kelson_server_recent_unplanned_elections{job="j", instance="a"}', values: '4x90' }
      - { series: 'process_start_time_seconds{job="j", instance="a"}', values: '0+60x90' }
      - { series: 'etcd_debugging_server_alarms{job="j", instance="a", alarm_type="NOSPACE"}', values: '1x90' }
      - { series: 'grpc_server_handled_total{job="j", instance="a", grpc_type="unary", grpc_service="etcdserverpb.KV", grpc_code="Unavailable"}', values: '0+9x90' }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - { labels: '{alertname="KelsonQuorumLost"}', value: 1 }
          - { labels: '{alertname="KelsonNoLeader"}', value: 1 }
          - { labels: '{alertname="KelsonFrequentElections"}', value: 1 }
          - { labels: '{alertname="KelsonMemberRestarting"}', value: 1 }
          - { labels: '{alertname="KelsonNoSpaceAlarm"}', value: 1 }
          - { labels: '{alertname="KelsonRequestsFailing"}', value: 1 }
  # A healthy cluster does not hide the outage of another one with the same job name.
  - interval: 1m
    input_series:
      - { series: 'kelson_cluster_voter_reachable{cluster="bad", job="j", instance="a", member_id="a"}', values: '1x3 stale' }
      - { series: 'kelson_cluster_voter_reachable{cluster="good", job="j", instance="a", member_id="a"}', values: '1x90' }
    alert_rule_test:
      - alertname: KelsonQuorumLost
        eval_time: 20m
        exp_alerts:
          - exp_labels: { cluster: bad, job: j, severity: critical }
            exp_annotations:
              summary: No scraped member has a leader or reaches a quorum, or all targets are down or gone.
              description: j serves no writes, unless only the scrapes fail. Run `kelson doctor`, and try to start the members that are down before any recovery.
              runbook_url: docs/recovery/lost-quorum.md
  # A description has the name of a member or a prefix. Without a name, it has the id.
  - interval: 1m
    input_series:
      - { series: 'kelson_cluster_member_info{cluster="c", job="j", instance="a", member_id="a1", member_name="m1"}', values: '1x90' }
      - { series: 'kelson_network_one_way_link{cluster="c", job="j", instance="a", From="a1", To="b2"}', values: '1x90' }
      - { series: 'kelson_prefix_quota_info{cluster="c", job="j", instance="a", rule="1", prefix="/tenants/*/"}', values: '1x90' }
      - { series: 'kelson_prefix_quota_info{cluster="c", job="j", instance="a", rule="2", prefix="/other/"}', values: '1x90' }
      - { series: 'kelson_prefix_quota_used_ratio{cluster="c", job="j", instance="a", rule="1"}', values: '1x90' }
    alert_rule_test:
      - alertname: KelsonOneWayLink
        eval_time: 20m
        exp_alerts:
          - exp_labels: { cluster: c, job: j, From: a1, To: b2, severity: warning }
            exp_annotations:
              summary: Two members can connect in only one direction.
              description: Member b2 cannot dial member m1 (a1). Check the peer URL and the certificate of the latter, and the firewall and DNS between them.
              runbook_url: docs/recovery.md#members-cannot-open-new-connections
      - alertname: KelsonPrefixQuotaNearlyUsed
        eval_time: 20m
        exp_alerts:
          - exp_labels: { cluster: c, job: j, instance: a, rule: "1", severity: warning }
            exp_annotations:
              summary: A prefix takes 80% of its quota.
              description: a will refuse new keys below /tenants/*/ (rule 1 of --quota-prefix-bytes). `kelson doctor` names the prefix that is nearly full.
              runbook_url: docs/recovery/quota.md#a-prefix-is-full
  - interval: 1m
    input_series:
      - { series: 'kelson_archive_age_seconds{job="bad", instance="a"}', values: '5+60x90' }
      - { series: 'kelson_archive_age_seconds{job="bad", instance="b"}', values: '0x90' }
      - { series: 'kelson_archive_age_seconds{job="good", instance="a"}', values: '5+60x90' }
      - { series: 'kelson_archive_age_seconds{job="good", instance="b"}', values: '60x90' }
      - { series: 'kelson_archive_gaps_total{instance="bad"}', values: '0x9 1x80' }
      - { series: 'kelson_archive_gaps_total{instance="good"}', values: '1x90' }
      - { series: 'kelson_archive_upkeep_failing{job="bad", task="prune"}', values: '1x90' }
      - { series: 'kelson_archive_upkeep_failing{job="good", task="base"}', values: '1x5 0x84' }
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="KelsonArchiveUpkeepFailing", alertstate="firing"})
        eval_time: 20m
        exp_samples: [{ labels: '{job="bad"}', value: 1 }]
      - expr: count by (job) (ALERTS{alertname="KelsonArchiveTooOld", alertstate="firing"})
        eval_time: 15m
        exp_samples: [{ labels: '{job="bad"}', value: 1 }]
      - expr: count by (instance) (ALERTS{alertname="KelsonArchiveGap", alertstate="firing"})
        eval_time: 15m
        exp_samples: [{ labels: '{instance="bad"}', value: 1 }]
  # The members return after a crash, one of them at its old address. Both end a gap before their first scrape.
  - interval: 1m
    input_series:
      - { series: 'kelson_archive_gaps_total{instance="moved"}', values: '_x100 1x90' }
      - { series: 'kelson_log_dropped_lines_total{instance="moved"}', values: '_x100 7x90' }
      - { series: 'process_start_time_seconds{instance="moved"}', values: '_x100 6000x90' }
      - { series: 'kelson_archive_gaps_total{instance="again"}', values: '1x190' }
      - { series: 'process_start_time_seconds{instance="again"}', values: '0x99 6000x90' }
      - { series: 'kelson_archive_gaps_total{instance="good"}', values: '_x100 0x90' }
      - { series: 'process_start_time_seconds{instance="good"}', values: '_x100 6000x90' }
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertstate="firing"})
        eval_time: 105m
        exp_samples: [{ labels: '{instance="moved"}', value: 2 }, { labels: '{instance="again"}', value: 1 }]
      - expr: ALERTS{alertstate="firing"}
        eval_time: 170m
  - interval: 1m
    input_series:
      - { series: 'kelson_archive_age_seconds{job="j", instance="good"}', values: '30x90' }
      - { series: 'kelson_archive_age_seconds{job="j", instance="bad"}', values: '0x90' }
      - { series: 'etcd_server_is_learner{job="j", instance="bad"}', values: '0x90' }
      - { series: 'kelson_server_leader_priority{job="j", instance="bad"}', values: '0x90' }
      - { series: 'kelson_archive_age_seconds{job="j", instance="replica"}', values: '0x90' }
      - { series: 'etcd_server_is_learner{job="j", instance="replica"}', values: '1x90' }
      - { series: 'kelson_server_leader_priority{job="j", instance="replica"}', values: '0x90' }
      - { series: 'kelson_archive_age_seconds{job="j", instance="witness"}', values: '0x90' }
      - { series: 'etcd_server_is_learner{job="j", instance="witness"}', values: '0x90' }
      - { series: 'kelson_server_leader_priority{job="j", instance="witness"}', values: '-1x90' }
      - { series: 'kelson_archive_age_seconds{job="no-archive", instance="good"}', values: '0x90' }
      - { series: 'etcd_server_is_learner{job="no-archive", instance="good"}', values: '0x90' }
      - { series: 'kelson_server_leader_priority{job="no-archive", instance="good"}', values: '0x90' }
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: [{ labels: '{alertname="KelsonMemberWithoutArchive", instance="bad"}', value: 1 }]
  - interval: 1m
    input_series:
      - { series: 'kelson_backup_last_success_timestamp_seconds{instance="bad"}', values: '0x90' }
      - { series: 'kelson_backup_last_success_timestamp_seconds{instance="good"}', values: '0x90' }
      - { series: 'kelson_backup_interval_seconds{instance="bad"}', values: '600x90' }
      - { series: 'kelson_backup_interval_seconds{instance="good"}', values: '0x90' }
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="KelsonBackupTooOld", alertstate="firing"})
        eval_time: 40m
        exp_samples: [{ labels: '{instance="bad"}', value: 1 }]
  - interval: 1m
    input_series:
      - { series: 'kelson_backup_other_history_files{instance="bad"}', values: '3x90' }
      - { series: 'kelson_backup_other_history_files{instance="good"}', values: '0x90' }
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="KelsonBackupsOfAnotherHistory", alertstate="firing"})
        eval_time: 20m
        exp_samples: [{ labels: '{instance="bad"}', value: 1 }]
  - interval: 1m
    input_series:
      - { series: 'etcd_mvcc_db_total_size_in_use_in_bytes{instance="bad"}', values: '90x90' }
      - { series: 'etcd_mvcc_db_total_size_in_use_in_bytes{instance="good"}', values: '90x90' }
      - { series: 'etcd_server_quota_backend_bytes{instance="bad"}', values: '100x90' }
      - { series: 'etcd_server_quota_backend_bytes{instance="good"}', values: '0x90' }
      - { series: 'kelson_cluster_feature_level{instance="bad"}', values: '2x90' }
      - { series: 'kelson_cluster_feature_level{instance="good"}', values: '2x90' }
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="KelsonQuotaNearlyUsed", alertstate="firing"})
        eval_time: 20m
        exp_samples: [{ labels: '{instance="bad"}', value: 1 }]
  - interval: 1m
    input_series:
      - { series: 'kelson_runaway_resource{instance="a", resource="/registry/pods/", writes="refused"}', values: '1x90' }
      - { series: 'kelson_runaway_resource{instance="b", resource="/registry/pods/", writes="refused"}', values: '1x90' }
    promql_expr_test:
      - expr: count by (resource) (ALERTS{alertname="KelsonRunawayResource", alertstate="firing"})
        eval_time: 20m
        exp_samples: [{ labels: '{resource="/registry/pods/"}', value: 1 }]
  - interval: 1m
    input_series:
      - { series: 'kelson_prefix_quota_used_ratio{instance="bad", rule="1"}', values: '0.8x90' }
      - { series: 'kelson_prefix_quota_used_ratio{instance="good", rule="1"}', values: '0.79x90' }
      - { series: 'kelson_prefix_quota_refusals_total{instance="bad", rule="1"}', values: '0+1x90' }
      - { series: 'kelson_prefix_quota_refusals_total{instance="good", rule="1"}', values: '5x90' }
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname=~"KelsonPrefixQuota.*", alertstate="firing"})
        eval_time: 20m
        exp_samples: [{ labels: '{instance="bad"}', value: 2 }]
  - interval: 1m
    input_series:
      - { series: 'kelson_response_memory_refused_total{instance="bad"}', values: '0+1x90' }
      - { series: 'kelson_response_memory_refused_total{instance="good"}', values: '5x90' }
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="KelsonResponseMemoryExhausted", alertstate="firing"})
        eval_time: 20m
        exp_samples: [{ labels: '{instance="bad"}', value: 1 }]
  - interval: 1m
    input_series:
      - { series: 'kelson_listener_connections{instance="bad"}', values: '95x90' }
      - { series: 'kelson_listener_connections{instance="good"}', values: '50x90' }
      - { series: 'kelson_listener_connections_limit{instance="bad"}', values: '100x90' }
      - { series: 'kelson_listener_connections_limit{instance="good"}', values: '100x90' }
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="KelsonConnectionsNearLimit", alertstate="firing"})
        eval_time: 20m
        exp_samples: [{ labels: '{instance="bad"}', value: 1 }]
  - interval: 1m
    input_series:
      - { series: 'kelson_tls_rejected_connections_total{instance="bad",endpoint="peer"}', values: '0+1x90' }
      - { series: 'kelson_tls_rejected_connections_total{instance="good",endpoint="peer"}', values: '5x90' }
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="KelsonTLSHandshakesFailing", alertstate="firing"})
        eval_time: 20m
        exp_samples: [{ labels: '{instance="bad"}', value: 1 }]
  - interval: 1m
    input_series:
      - { series: 'kelson_log_dropped_lines_total{instance="bad"}', values: '0+1x90' }
      - { series: 'kelson_log_dropped_lines_total{instance="good"}', values: '5x90' }
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="KelsonLogLinesDropped", alertstate="firing"})
        eval_time: 20m
        exp_samples: [{ labels: '{instance="bad"}', value: 1 }]
  - interval: 1m
    input_series:
      - { series: 'kelson_cluster_joining_voters{instance="bad"}', values: '1x90' }
      - { series: 'kelson_cluster_joining_voters{instance="good"}', values: '1x10 0x80' }
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="KelsonMemberNotCaughtUp", alertstate="firing"})
        eval_time: 40m
        exp_samples: [{ labels: '{instance="bad"}', value: 1 }]
  - interval: 1m
    input_series:
      - { series: 'kelson_cluster_feature_level{instance="bad"}', values: '3x90' }
      - { series: 'kelson_cluster_feature_level{instance="good"}', values: '3x10 4x80' }
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="KelsonFeatureLevelHeldBack", alertstate="firing"})
        eval_time: 70m
        exp_samples: [{ labels: '{instance="bad"}', value: 1 }]
  - interval: 1m
    input_series:
      - { series: 'kelson_disk_checkpoint_duration_seconds_bucket{instance="bad",le="4.096"}', values: '0x90' }
      - { series: 'kelson_disk_checkpoint_duration_seconds_bucket{instance="good",le="4.096"}', values: '0+9x90' }
      - { series: 'kelson_disk_checkpoint_duration_seconds_bucket{instance="bad",le="8.192"}', values: '0+9x90' }
      - { series: 'kelson_disk_checkpoint_duration_seconds_bucket{instance="good",le="8.192"}', values: '0+9x90' }
      - { series: 'kelson_disk_checkpoint_duration_seconds_bucket{instance="bad",le="+Inf"}', values: '0+9x90' }
      - { series: 'kelson_disk_checkpoint_duration_seconds_bucket{instance="good",le="+Inf"}', values: '0+9x90' }
      - { series: 'kelson_disk_checkpoint_duration_seconds_bucket{instance="bad",le="1.024"}', values: '0x90' }
      - { series: 'kelson_disk_checkpoint_duration_seconds_bucket{instance="good",le="1.024"}', values: '0+9x90' }
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="KelsonCheckpointsSlow", alertstate="firing"})
        eval_time: 20m
        exp_samples: [{ labels: '{instance="bad"}', value: 1 }]
  - interval: 1m
    input_series:
      - { series: 'etcd_disk_wal_fsync_duration_seconds_bucket{instance="bad",le="0.064"}', values: '0+1x90' }
      - { series: 'etcd_disk_wal_fsync_duration_seconds_bucket{instance="bad",le="0.512"}', values: '0+1x90' }
      - { series: 'etcd_disk_wal_fsync_duration_seconds_bucket{instance="bad",le="1.024"}', values: '0+9x90' }
      - { series: 'etcd_disk_wal_fsync_duration_seconds_bucket{instance="bad",le="+Inf"}', values: '0+9x90' }
      - { series: 'etcd_disk_wal_fsync_duration_seconds_bucket{instance="good",le="0.064"}', values: '0+8x90' }
      - { series: 'etcd_disk_wal_fsync_duration_seconds_bucket{instance="good",le="0.512"}', values: '0+8x90' }
      - { series: 'etcd_disk_wal_fsync_duration_seconds_bucket{instance="good",le="1.024"}', values: '0+9x90' }
      - { series: 'etcd_disk_wal_fsync_duration_seconds_bucket{instance="good",le="+Inf"}', values: '0+9x90' }
      - { series: 'kelson_cluster_feature_level{instance="bad"}', values: '2x90' }
      - { series: 'kelson_cluster_feature_level{instance="good"}', values: '2x90' }
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="KelsonDiskSlow", alertstate="firing"})
        eval_time: 20m
        exp_samples: [{ labels: '{instance="bad"}', value: 1 }]
  - interval: 1m
    input_series:
      - { series: 'kelson_disk_stall_seconds{instance="bad",part="wal"}', values: '0x19 30' }
      - { series: 'kelson_disk_stall_seconds{instance="good",part="wal"}', values: '0x19 3' }
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="KelsonDiskStalled", alertstate="firing"})
        eval_time: 20m
        exp_samples: [{ labels: '{instance="bad"}', value: 1 }]
  - interval: 1m
    input_series:
      - { series: 'kelson_disk_free_bytes{instance="bad",disk="small"}', values: '267386880x90' }
      - { series: 'kelson_disk_size_bytes{instance="bad",disk="small"}', values: '1048576000x90' }
      - { series: 'kelson_disk_free_bytes{instance="good",disk="small"}', values: '268435456x90' }
      - { series: 'kelson_disk_size_bytes{instance="good",disk="small"}', values: '1048576000x90' }
      - { series: 'kelson_disk_free_bytes{instance="bad",disk="medium"}', values: '5241831424x90' }
      - { series: 'kelson_disk_size_bytes{instance="bad",disk="medium"}', values: '52428800000x90' }
      - { series: 'kelson_disk_free_bytes{instance="good",disk="medium"}', values: '5242880000x90' }
      - { series: 'kelson_disk_size_bytes{instance="good",disk="medium"}', values: '52428800000x90' }
      - { series: 'kelson_disk_free_bytes{instance="bad",disk="large"}', values: '10736369664x90' }
      - { series: 'kelson_disk_size_bytes{instance="bad",disk="large"}', values: '1048576000000x90' }
      - { series: 'kelson_disk_free_bytes{instance="good",disk="large"}', values: '10737418240x90' }
      - { series: 'kelson_disk_size_bytes{instance="good",disk="large"}', values: '1048576000000x90' }
    promql_expr_test:
      - expr: count by (instance, disk) (ALERTS{alertname="KelsonDiskNearlyFull", alertstate="firing"})
        eval_time: 20m
        exp_samples: [{ labels: '{instance="bad",disk="small"}', value: 1 }, { labels: '{instance="bad",disk="medium"}', value: 1 }, { labels: '{instance="bad",disk="large"}', value: 1 }]
  - interval: 1m
    input_series:
      - { series: 'kelson_disk_free_bytes{instance="bad"}', values: '66060288x90' }
      - { series: 'kelson_disk_free_bytes{instance="good"}', values: '67108864x90' }
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="KelsonDiskFull", alertstate="firing"})
        eval_time: 20m
        exp_samples: [{ labels: '{instance="bad"}', value: 1 }]
  - interval: 1m
    input_series:
      - { series: 'kelson_network_one_way_link{instance="bad",From="bad",To="good"}', values: '1x90' }
      - { series: 'kelson_network_one_way_link{instance="good",From="bad",To="good"}', values: '1x90' }
      - { series: 'kelson_network_one_way_link{instance="good",From="good",To="bad"}', values: '0x18 1x2' }
    promql_expr_test:
      - expr: count by (From) (ALERTS{alertname="KelsonOneWayLink", alertstate="firing"})
        eval_time: 20m
        exp_samples: [{ labels: '{From="bad"}', value: 1 }]
  - interval: 1m
    input_series:
      - { series: 'kelson_tls_certificate_expiry_timestamp_seconds{instance="bad"}', values: '2332800x90' }
      - { series: 'kelson_tls_certificate_expiry_timestamp_seconds{instance="good"}', values: '2332800x10 2505600x80' }
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="KelsonCertificateExpiresSoon", alertstate="firing"})
        eval_time: 20m
        exp_samples: [{ labels: '{instance="bad"}', value: 1 }]
  - interval: 1m
    input_series:
      - { series: 'kelson_tls_client_certificate_expiry_timestamp_seconds{instance="bad"}', values: '2332800x90' }
      - { series: 'kelson_tls_client_certificate_expiry_timestamp_seconds{instance="good"}', values: '2332800x10 2505600x80' }
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="KelsonClientCertificateExpiresSoon", alertstate="firing"})
        eval_time: 20m
        exp_samples: [{ labels: '{instance="bad"}', value: 1 }]
  - interval: 1m
    input_series:
      - { series: 'kelson_tls_certificate_expiry_timestamp_seconds{instance="bad"}', values: '1100x90' }
      - { series: 'kelson_tls_certificate_expiry_timestamp_seconds{instance="good"}', values: '1300x90' }
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="KelsonCertificateExpired", alertstate="firing"})
        eval_time: 20m
        exp_samples: [{ labels: '{instance="bad"}', value: 1 }]
  - interval: 1m
    input_series:
      - { series: 'etcd_server_proposals_applied_total{instance="busy"}', values: '0+60000x90' }
      - { series: 'kelson_replica_lag_entries{instance="busy",member_id="slow"}', values: '1000x90' }
      - { series: 'kelson_replica_lag_entries{instance="busy",member_id="distant"}', values: '80x90' }
      - { series: 'kelson_replica_lag_entries{instance="busy",member_id="restarted"}', values: '0x17 9000x3' }
      - { series: 'etcd_server_proposals_applied_total{instance="idle"}', values: '50x90' }
      - { series: 'kelson_replica_lag_entries{instance="idle",member_id="cut-off"}', values: '1x90' }
      - { series: 'kelson_replica_lag_entries{instance="idle",member_id="current"}', values: '0x90' }
    promql_expr_test:
      - expr: count by (member_id) (ALERTS{alertname="KelsonReplicaBehind", alertstate="firing"})
        eval_time: 20m
        exp_samples: [{ labels: '{member_id="slow"}', value: 1 }, { labels: '{member_id="cut-off"}', value: 1 }]
