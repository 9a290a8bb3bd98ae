//! Metrics of the listeners' connection pools.

use kelson_shared::base::descriptors::{Budget, Pool};
use kelson_shared::base::metrics_text::{Family, Text};

/// Writes the metrics of all pools.
pub(crate) fn write(text: &mut Text, budget: &Budget) {
    let per_pool = |mut family: Family<'_>, value: fn(&Pool) -> u64| {
        for pool in [&budget.client, &budget.metrics, budget.peer.pool()] {
            family.sample(&[("listener", pool.name())], value(pool));
        }
    };
    per_pool(text.gauges("kelson_listener_connections", "Accepted connections that are open."), |pool| {
        pool.in_use() as u64
    });
    per_pool(
        text.gauges(
            "kelson_listener_connections_limit",
            "Connections that the file descriptor limit allows.",
        ),
        |pool| pool.capacity() as u64,
    );
    per_pool(
        text.counters(
            "kelson_listener_shed_connections_total",
            "Connections closed because the connection limit was reached.",
        ),
        Pool::shed_total,
    );
    per_pool(
        text.counters("kelson_listener_accept_errors_total", "Failed calls of accept."),
        Pool::accept_errors_total,
    );
}
