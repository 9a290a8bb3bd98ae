# Unit tests for `promtool test rules`. Each alert must fire for the instance "bad", and not for "good".
rule_files: [kelson.rules.yaml]
tests:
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
      - { series: 'kelson_cluster_feature_level{instance="bad"}', values: '1x90' }
      - { series: 'kelson_cluster_feature_level{instance="good"}', values: '1x10 2x80' }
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
