//! Finds the RPC of a gateway path, by the routes in the table of [`Rpc`].

use super::json::schema::{Signature, schema};
use crate::rpc::Rpc;

/// What every path begins with. etcd 3.3 introduced the second one, and clients still default to it.
const PREFIXES: [&str; 2] = ["/v3/", "/v3beta/"];

/// Whether the gateway responds to `path`, if only with an error.
pub(crate) fn owns(path: &str) -> bool {
    without_prefix(path).is_some()
}

/// Returns the RPC that `path` calls.
pub(super) fn find(path: &str) -> Option<&'static Signature> {
    let path = without_prefix(path)?;
    schema().signature(*Rpc::ALL.iter().find(|rpc| rpc.gateway_routes().contains(&path))?)
}

fn without_prefix(path: &str) -> Option<&str> {
    PREFIXES.iter().find_map(|prefix| path.strip_prefix(prefix))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_route_has_an_rpc_and_every_rpc_of_etcd_a_route() {
        for &rpc in Rpc::ALL {
            for route in rpc.gateway_routes() {
                assert_eq!(find(&format!("/v3/{route}")).map(|signature| signature.rpc), Some(rpc));
            }
            let is_exempt = rpc.service().starts_with("grpc.") || rpc == Rpc::RangeStream;
            assert_eq!(rpc.gateway_routes().is_empty(), is_exempt, "{rpc:?}");
        }
    }
}
