//! Metrics of request durations and of the response budget.

use kelson_shared::base::metrics_text::{Family, Text};

use crate::api::services::metrics::{ByFate, RequestMeters};
use crate::rpc::response_budget::BudgetUsage;

/// Writes the request durations.
pub(super) fn write(text: &mut Text, meters: &RequestMeters) {
    let mut requests =
        text.histograms("etcd_server_request_duration_seconds", "How long requests took, by kind.");
    for (kind, fates) in meters.labelled() {
        by_fate(&mut requests, &[("type", kind)], fates);
    }
    let mut ranges = text.histograms("etcd_server_range_duration_seconds", "How long ranges took to read.");
    by_fate(&mut ranges, &[], &meters.ranges);
    text.histogram("etcd_mvcc_hash_duration_seconds", "Hashes of the live state.", &meters.hash);
    text.histogram("etcd_mvcc_hash_rev_duration_seconds", "Hashes of the history.", &meters.hash_kv);
}

/// Writes the usage of the response budget.
pub(super) fn response_budget(text: &mut Text, usage: BudgetUsage) {
    text.gauge("kelson_response_memory_limit_bytes", "The memory budget for responses.", usage.limit_bytes);
    text.gauge(
        "kelson_response_memory_bytes",
        "Memory reserved for responses that clients have not read yet.",
        usage.reserved_bytes,
    );
    text.gauge(
        "kelson_response_memory_waiting_requests",
        "Requests that wait for response memory.",
        usage.waiting,
    );
    text.counter(
        "kelson_response_memory_refused_total",
        "Requests refused for lack of response memory.",
        usage.refused,
    );
}

fn by_fate(family: &mut Family<'_>, labels: &[(&str, &str)], fates: &ByFate) {
    for (succeeded, histogram) in fates.labelled() {
        let labels: Vec<_> = labels.iter().copied().chain([("success", succeeded)]).collect();
        family.histogram(&labels, histogram);
    }
}
