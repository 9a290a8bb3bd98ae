//! Metrics of the continuous archive.

use std::sync::atomic::Ordering;

use kelson_archive::member::{ArchiveMetrics, Task};
use kelson_shared::base::clock::wall_time;
use kelson_shared::base::metrics_text::Text;

/// Writes the metrics. They exist without an archive too, with the value 0.
pub(super) fn write(text: &mut Text, metrics: &ArchiveMetrics) {
    text.gauge(
        "kelson_archive_age_seconds",
        "Age of the newest restorable time, or without one the time since startup; 0 if this member does not archive.",
        metrics.age(wall_time()).unwrap_or_default().as_secs_f64(),
    );
    text.gauge(
        "kelson_archive_newest_restorable_timestamp_seconds",
        "Newest Unix time that can be restored from the archive; 0 if this member knows none.",
        metrics.newest_ms().unwrap_or(0) as f64 / 1000.0,
    );
    text.gauge(
        "kelson_archive_queue_bytes",
        "Size of the segments that are not known to be in the archive.",
        metrics.queue_bytes.load(Ordering::Relaxed),
    );
    text.counter(
        "kelson_archive_failures_total",
        "Uploads, listings and deletions in the archive that failed.",
        metrics.failures.load(Ordering::Relaxed),
    );
    let mut failing = text.gauges(
        "kelson_archive_upkeep_failing",
        "Whether this member's listings, bases or deletions in the archive keep failing.",
    );
    for (task, label) in Task::UPKEEP {
        failing.sample(&[("task", label)], u8::from(metrics.lasting_error(task).is_some()));
    }
    text.counter(
        "kelson_archive_gaps_total",
        "Gaps in the archive that this member has ended with a new base.",
        metrics.gaps.load(Ordering::Relaxed),
    );
}
