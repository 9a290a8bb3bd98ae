//! The random values of a cluster, other than the keys of its certificates.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use kelson_shared::base::escape::hex;

use super::authority::random;

/// Returns a new key for encryption at rest, as a line of `data.keys` without its end.
pub(crate) fn new_data_key() -> anyhow::Result<String> {
    Ok(STANDARD.encode(random::<32>()?))
}

/// Returns an `--initial-cluster-token` that no other cluster has.
pub(crate) fn new_token() -> anyhow::Result<String> {
    Ok(hex(&random::<16>()?))
}

/// Whether `token` has the form of those from [`new_token`]. Any other may be shared by many clusters, as
/// kubespray's `k8s_etcd` is.
pub(crate) fn is_random_token(token: &str) -> bool {
    token.len() == 32 && token.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// The file in each member's directory with a random id, by which the machines of a cluster are recognized if
/// its token is not random. `pull` leaves it on the machines.
pub(crate) const CLUSTER_ID_FILE: &str = "cluster.id";
