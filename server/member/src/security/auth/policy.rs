//! [`POLICY`]: what each plain HTTP route requires while auth is enabled. The RPCs, and with them the routes
//! of the JSON gateway, have their requirements in the table of [`Rpc`](crate::rpc::Rpc).
//!
//! The HTTP endpoints serve only what has a row, so a new handler is unreachable until it has one.

use crate::rpc::Requirement::{self, Public, Root};

/// Every HTTP route. `/livez` and `/readyz` stand for the paths below them too.
const POLICY: &[(&str, Requirement)] = &[
    ("/health", Public),
    ("/livez", Public),
    ("/readyz", Public),
    ("/version", Public),
    ("/metrics", Public),
    ("/debug/vars", Public),
    ("/status/json", Root),
    ("/status/login", Public),
    ("/status", Public),
    ("/status/", Public),
    ("/status/api.js", Public),
    ("/status/app.js", Public),
    ("/status/chart.js", Public),
    ("/status/dom.js", Public),
    ("/status/format.js", Public),
    ("/status/prefix.js", Public),
    ("/status/verdict.js", Public),
    ("/status/views.js", Public),
    ("/status/style.css", Public),
    ("/status/icon.svg", Public),
];

/// Returns the row of `path`; `None` if it must not be served.
pub(crate) fn row(path: &str) -> Option<(&'static str, Requirement)> {
    POLICY.iter().find(|(known, _)| *known == path).copied()
}

/// Whether the plain HTTP request for `path` may be served. These routes take no credentials.
pub(crate) fn is_public_route(path: &str) -> bool {
    let end = path.match_indices('/').nth(1).map_or(path.len(), |(at, _)| at);
    row(path).or_else(|| row(&path[..end])).is_some_and(|(_, requirement)| requirement == Public)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    /// Returns the string literals of a source file that look like paths.
    fn routes_in(source: &str) -> BTreeSet<&str> {
        let literals = source.split('"').skip(1).step_by(2);
        literals.filter(|text| text.len() > 1 && text.starts_with('/')).collect()
    }

    #[test]
    fn every_route_of_the_status_page_has_a_row_and_its_data_needs_root() {
        let routes = routes_in(include_str!("../../../../shared/src/status/page.rs"));
        let rows = POLICY.iter().filter(|(path, _)| path.starts_with("/status"));
        assert_eq!(routes, rows.map(|(path, _)| *path).collect());
        assert_eq!(row("/status/json"), Some(("/status/json", Root)));
        assert!(!is_public_route("/status/json"));
    }

    #[test]
    fn every_route_of_the_http_endpoints_has_a_row() {
        let routes = routes_in(include_str!("../../frontend/http/mod.rs"));
        assert!(routes.contains("/metrics"), "{routes:?}");
        for route in routes {
            assert!(is_public_route(route), "{route}");
        }
        assert!(is_public_route("/readyz/data_corruption"));
        assert!(!is_public_route("/debug/pprof") && !is_public_route("/etcdserverpb.KV/Range"));
    }
}
