//! [`POLICY`]: what each RPC and HTTP route requires while auth is enabled.
//!
//! The router and the HTTP endpoints serve only what has a row, so a new handler is unreachable until it has
//! one. A route of the JSON gateway is decided by the row of its RPC.

use self::Requirement::{Anybody, EachMessage, Keys, Public, Recipe, Root, User};

/// What a caller needs in order to reach a handler.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Requirement {
    /// Nothing. Credentials are ignored.
    Public,
    /// Nothing, but a token must be valid.
    Anybody,
    /// Credentials. The handler or apply may require more: permissions on a lease's keys, the root role to
    /// change an alarm, and the root role to get another user or a role that the caller does not have.
    User,
    /// Credentials, and permissions on every key. Apply checks those of writes, and a read's view checks its
    /// own.
    Keys,
    /// As `Keys`, for a lock or an election, which runs KV, lease and watch requests as its caller.
    Recipe,
    /// Nothing to open the stream. Its credentials are verified again for each message, with the permissions
    /// on its keys.
    EachMessage,
    /// The root role.
    Root,
}

/// Every gRPC path and HTTP route, the most frequent first. `/livez` and `/readyz` stand for the paths below
/// them too.
pub(crate) const POLICY: &[(&str, Requirement)] = &[
    ("/etcdserverpb.KV/Put", Keys),
    ("/etcdserverpb.KV/Range", Keys),
    ("/etcdserverpb.KV/Txn", Keys),
    ("/etcdserverpb.KV/DeleteRange", Keys),
    ("/etcdserverpb.KV/RangeStream", Keys),
    ("/etcdserverpb.KV/Compact", Root),
    ("/etcdserverpb.Watch/Watch", EachMessage),
    ("/etcdserverpb.Lease/LeaseKeepAlive", EachMessage),
    ("/etcdserverpb.Lease/LeaseGrant", User),
    ("/etcdserverpb.Lease/LeaseRevoke", User),
    ("/etcdserverpb.Lease/LeaseTimeToLive", User),
    ("/etcdserverpb.Lease/LeaseLeases", User),
    ("/etcdserverpb.Cluster/MemberList", User),
    ("/etcdserverpb.Cluster/MemberAdd", Root),
    ("/etcdserverpb.Cluster/MemberRemove", Root),
    ("/etcdserverpb.Cluster/MemberUpdate", Root),
    ("/etcdserverpb.Cluster/MemberPromote", Root),
    ("/etcdserverpb.Maintenance/Status", User),
    ("/etcdserverpb.Maintenance/Alarm", User),
    ("/etcdserverpb.Maintenance/Defragment", Root),
    ("/etcdserverpb.Maintenance/Hash", Root),
    ("/etcdserverpb.Maintenance/HashKV", Root),
    ("/etcdserverpb.Maintenance/Snapshot", Root),
    ("/etcdserverpb.Maintenance/MoveLeader", Root),
    ("/etcdserverpb.Maintenance/Downgrade", Root),
    ("/etcdserverpb.Auth/Authenticate", Public),
    ("/etcdserverpb.Auth/AuthStatus", Anybody),
    ("/etcdserverpb.Auth/UserGet", User),
    ("/etcdserverpb.Auth/RoleGet", User),
    ("/etcdserverpb.Auth/AuthEnable", Root),
    ("/etcdserverpb.Auth/AuthDisable", Root),
    ("/etcdserverpb.Auth/UserAdd", Root),
    ("/etcdserverpb.Auth/UserList", Root),
    ("/etcdserverpb.Auth/UserDelete", Root),
    ("/etcdserverpb.Auth/UserChangePassword", Root),
    ("/etcdserverpb.Auth/UserGrantRole", Root),
    ("/etcdserverpb.Auth/UserRevokeRole", Root),
    ("/etcdserverpb.Auth/RoleAdd", Root),
    ("/etcdserverpb.Auth/RoleList", Root),
    ("/etcdserverpb.Auth/RoleDelete", Root),
    ("/etcdserverpb.Auth/RoleGrantPermission", Root),
    ("/etcdserverpb.Auth/RoleRevokePermission", Root),
    ("/v3lockpb.Lock/Lock", Recipe),
    ("/v3lockpb.Lock/Unlock", Recipe),
    ("/v3electionpb.Election/Campaign", Recipe),
    ("/v3electionpb.Election/Proclaim", Recipe),
    ("/v3electionpb.Election/Leader", Recipe),
    ("/v3electionpb.Election/Observe", Recipe),
    ("/v3electionpb.Election/Resign", Recipe),
    ("/grpc.health.v1.Health/Check", Public),
    ("/grpc.health.v1.Health/List", Public),
    ("/grpc.health.v1.Health/Watch", Public),
    ("/grpc.reflection.v1.ServerReflection/ServerReflectionInfo", Public),
    ("/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo", Public),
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
    use std::path::Path;

    use super::*;

    /// Returns the path of every RPC that the `.proto` files of the client API declare.
    fn declared_rpcs() -> BTreeSet<String> {
        let mut paths = BTreeSet::new();
        let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../proto/etcd");
        for file in std::fs::read_dir(directory).unwrap() {
            let text = std::fs::read_to_string(file.unwrap().path()).unwrap();
            let (mut package, mut service) = ("", "");
            for line in text.lines() {
                match line.trim().split([' ', '(', ';']).collect::<Vec<_>>()[..] {
                    ["package", name, ..] => package = name,
                    ["service", name, ..] => service = name,
                    ["rpc", name, ..] => drop(paths.insert(format!("/{package}.{service}/{name}"))),
                    _ => {}
                }
            }
        }
        paths
    }

    #[test]
    fn every_declared_rpc_has_exactly_one_row() {
        let declared = declared_rpcs();
        assert!(declared.len() > 50, "{declared:?}");
        for path in declared {
            let rows = POLICY.iter().filter(|(known, _)| *known == path);
            assert_eq!(rows.count(), 1, "{path}");
        }
    }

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
