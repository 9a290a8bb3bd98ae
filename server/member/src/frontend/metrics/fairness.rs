//! Metrics of overload: the totals, and those of the heaviest clients.

use kelson_shared::base::metrics_text::{Family, Text};

use crate::rpc::fairness::{ClientLoad, Usage};

/// Writes the metrics. A client is labelled with a number and its address, because `/metrics` needs no
/// credentials and must not reveal the names of users.
pub(super) fn write(text: &mut Text, usage: &Usage) {
    let total = usage.total;
    text.gauge(
        "kelson_fairness_write_window_bytes",
        "Cost of the writes that may be between proposal and apply.",
        usage.write_window_bytes,
    );
    text.gauge("kelson_fairness_waiting_writes", "Writes that wait to be proposed.", usage.waiting_writes);
    text.gauge(
        "kelson_fairness_backlog_bytes",
        "Memory of the requests that are incomplete or wait in a queue.",
        usage.backlog_bytes,
    );
    text.counter(
        "kelson_fairness_waits_total",
        "Times that a request has waited in a fair queue.",
        total.waits,
    );
    text.counter(
        "kelson_fairness_wait_seconds_total",
        "Time that requests have waited in fair queues.",
        total.waited.as_secs_f64(),
    );
    text.counter("kelson_fairness_refusals_total", "Requests refused because of overload.", total.refusals);
    text.counter(
        "kelson_fairness_closed_connections_total",
        "Connections closed because they read no responses while others waited for memory.",
        total.evictions,
    );
    let per_client = |mut family: Family<'_>, value: fn(&ClientLoad) -> f64| {
        for client in &usage.heaviest {
            let address = client.address.map(|address| address.to_string()).unwrap_or_default();
            let labels = [("client", &*client.number.to_string()), ("address", &*address)];
            family.sample(&labels, value(client));
        }
    };
    per_client(
        text.gauges(
            "kelson_client_load_bytes_per_second",
            "Load of one of the heaviest clients over the last 30 to 60 seconds.",
        ),
        |client| client.load_bytes_per_second as f64,
    );
    per_client(
        text.counters(
            "kelson_client_waits_total",
            "Times that a request of one of the heaviest clients has waited.",
        ),
        |client| client.counts.waits as f64,
    );
    per_client(
        text.counters(
            "kelson_client_wait_seconds_total",
            "Time that the requests of one of the heaviest clients have waited.",
        ),
        |client| client.counts.waited.as_secs_f64(),
    );
    per_client(
        text.counters(
            "kelson_client_refusals_total",
            "Requests of one of the heaviest clients that were refused because of overload.",
        ),
        |client| client.counts.refusals as f64,
    );
}
