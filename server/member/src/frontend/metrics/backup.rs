//! Metrics of scheduled backups.

use std::sync::atomic::Ordering;

use kelson_shared::base::metrics_text::Text;

use crate::backup::schedule::BackupMetrics;

/// Writes the metrics. They exist without a schedule too, with the value 0.
pub(super) fn write(text: &mut Text, metrics: &BackupMetrics) {
    text.gauge(
        "kelson_backup_interval_seconds",
        "Time between two scheduled backups; 0 if they are off.",
        metrics.interval_seconds.load(Ordering::Relaxed),
    );
    text.gauge(
        "kelson_backup_last_success_timestamp_seconds",
        "Unix time at which the newest scheduled backup of this data was taken, unless it is stale; 0 if there is none.",
        metrics.last_success.load(Ordering::Relaxed),
    );
    text.counter(
        "kelson_backup_failures_total",
        "Scheduled backups that failed or were stale.",
        metrics.failures.load(Ordering::Relaxed),
    );
    text.gauge(
        "kelson_backup_other_history_files",
        "Backups with this member's id that were not taken from its data directory, and are never deleted.",
        metrics.other_history_files.load(Ordering::Relaxed),
    );
}
