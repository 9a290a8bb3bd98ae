//! Metrics of the listeners' connection pools.

use kelson_shared::base::descriptors::{Budget, Pool};
use kelson_shared::base::metrics_text::Text;

/// Writes the metrics of all pools.
pub(crate) fn write(text: &mut Text, budget: &Budget) {
    let mut family = |name, kind, help, value: fn(&Pool) -> u64| {
        text.family(name, kind, help);
        for pool in [&budget.client, &budget.metrics, budget.peer.pool()] {
            text.sample(name, &[("listener", pool.name())], value(pool));
        }
    };
    family("kelson_listener_connections", "gauge", "Accepted connections that are open.", |pool| {
        pool.in_use() as u64
    });
    family(
        "kelson_listener_connections_limit",
        "gauge",
        "Connections that the file descriptor limit allows.",
        |pool| pool.capacity() as u64,
    );
    family(
        "kelson_listener_shed_connections_total",
        "counter",
        "Connections closed because the connection limit was reached.",
        Pool::shed_total,
    );
    family(
        "kelson_listener_accept_errors_total",
        "counter",
        "Failed calls of accept.",
        Pool::accept_errors_total,
    );
}
