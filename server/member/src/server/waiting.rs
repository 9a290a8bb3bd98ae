//! The time between the start of a member's node and its publication: what it waits for, and whether that is
//! in vain.

use kelson_raft::network::transport::Transport;
use kelson_raft::node::Node;
use kelson_shared::config::Config;
use kelson_shared::data::marks::Marks;
use kelson_shared::status::wait::{PeerState, Reason, Wait};

use super::gather::peers::PeerProbe;
use super::plan;
use super::prepare::RETRY_PAUSE;

/// Returns a function that says why `node` does not serve clients yet.
pub(super) fn of_node(config: &Config, node: &Node) -> impl Fn() -> Wait + Send + Sync + use<> {
    let (node, enables_auth) = (node.clone(), config.root_password_file.is_some());
    move || {
        let (reason, finding) = match (node.status().leader, node.is_admitted(), node.is_empty()) {
            (0, false, true) => {
                (Reason::NoQuorum, "it has no data, and waits for a quorum to confirm that it is new")
            }
            (0, false, false) => (
                Reason::NoQuorum,
                "it was restored, and waits for a quorum that has no record of a later run",
            ),
            (0, true, _) => (Reason::NoQuorum, "it has no leader"),
            _ => (Reason::CatchingUp, Reason::CatchingUp.texts()[1]),
        };
        if enables_auth || node.reader().is_auth_enabled() {
            return Wait::named(reason);
        }
        let peers = node.reachability().into_iter().map(|(peer, failure)| PeerState {
            peer,
            state: failure.unwrap_or_else(|| "connected".to_owned()),
        });
        Wait::detailed(reason, Some(finding.to_owned()), peers.collect())
    }
}

/// Resolves if `node` has started as a founder with `--self-heal`, and its peers turn out to run a cluster
/// with other ids while it is still empty. They refuse its connections before any record of it is compared,
/// so nothing else would tell it.
pub(super) async fn superseded(config: &Config, node: &Node, transport: &dyn Transport) {
    if config.membership.self_heal
        && !config.cluster.joins_existing
        && node.is_empty()
        && let Ok(initial) = plan::initial_cluster(config).await
    {
        let probe = PeerProbe::without_data(config, &initial, &[]);
        // A record that is set already is from a start that crashed before it had discarded the directory.
        let mut is_superseded = Marks::of(config).is_cluster_known().unwrap_or(false);
        while !is_superseded && node.is_empty() {
            tokio::time::sleep(RETRY_PAUSE).await;
            is_superseded = probe.ask(transport).await.newest().is_some_and(|(_, view)| view.supersedes());
        }
        if node.is_empty() {
            return;
        }
    }
    std::future::pending().await
}
