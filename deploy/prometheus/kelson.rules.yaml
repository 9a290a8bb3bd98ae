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
