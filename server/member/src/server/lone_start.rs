//! Keeps the only member of an empty cluster from serving until its former peers have had time to object.
//!
//! The first member of a cluster that has grown lists only itself in `--initial-cluster`, as under kubeadm.
//! After the loss of its disk it has nobody to ask, and bootstraps. Its peers stop it when they next dial it.

use std::time::Duration;

use kelson_raft::node::Node;
use kelson_shared::config::Config;

/// A peer dials a lost member at least once a second. The rest is for the handshake.
const OBJECTION_TIME: Duration = Duration::from_millis(1500);

/// Resolves once the member may serve. A member that no other host can dial does not wait, so that a
/// throwaway cluster starts at once.
pub(super) async fn await_objections(node: &Node, config: &Config) {
    let mut addresses = config.listen.peer.iter().filter_map(|url| url.bind_address().ok());
    let is_reachable = addresses.any(|address| !address.ip().is_loopback());
    if is_reachable && node.members().len() == 1 && node.reader().revision() <= 1 {
        tokio::time::sleep(OBJECTION_TIME).await;
    }
}
