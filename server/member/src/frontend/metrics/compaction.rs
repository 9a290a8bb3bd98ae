//! Metrics of physical compaction.
//!
//! A compaction is paced and blocks no request. So its total duration is longer than in etcd, and a "pause"
//! is one background transaction.

use kelson_raft::metrics::CompactionMetrics;
use kelson_shared::base::clock::wall_time;
use kelson_shared::base::metrics_text::Text;

pub(super) fn write(text: &mut Text, metrics: &CompactionMetrics) {
    text.counter(
        "etcd_debugging_mvcc_db_compaction_keys_total",
        "Rows that compactions have deleted.",
        metrics.rows.get(),
    );
    let finished = metrics.last_finished().map(|at| wall_time().saturating_sub(at.elapsed()));
    text.gauge(
        "etcd_debugging_mvcc_db_compaction_last",
        "Unix time at which the last compaction finished; 0 if none has since the process started.",
        finished.unwrap_or_default().as_secs(),
    );
    text.histogram_in_milliseconds(
        "etcd_debugging_mvcc_db_compaction_pause_duration_milliseconds",
        "Database transactions that delete compacted rows. They block no request.",
        &metrics.batches,
    );
    text.histogram_in_milliseconds(
        "etcd_debugging_mvcc_db_compaction_total_duration_milliseconds",
        "Compactions, from their first step to their last.",
        &metrics.totals,
    );
}
