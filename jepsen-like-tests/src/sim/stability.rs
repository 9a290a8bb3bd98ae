//! The stability checker: a fault that has ended causes no further election.
//!
//! Once all faults have ended and a leader is elected, the term must not rise. The one exception is a single
//! transfer to a member with a higher priority.

use std::time::Duration;

use kelson_raft::health::ElectionReason;
use tokio::time::sleep;

use super::cluster::Cluster;

/// Time after the last fault in which an election may still begin. Connections return and health reports
/// arrive in this time. Source: the bound on the first write after a fault, in
/// `docs/reference/guarantees.md`.
pub(super) const RECOVERY: Duration = Duration::from_secs(5);

/// Returns the highest term of a running member.
pub(super) fn term(cluster: &Cluster) -> u64 {
    let nodes = cluster.members().filter_map(|member| cluster.node(member));
    nodes.map(|node| node.status().term).max().unwrap_or(0)
}

/// Observes a cluster that has recovered from its faults for `duration`. The error describes the elections
/// that were not allowed.
pub(super) async fn check(cluster: &Cluster, duration: Duration) -> Result<(), String> {
    let before = term(cluster);
    sleep(duration).await;
    if term(cluster) == before {
        return Ok(());
    }
    // The reason of an election is known once the election has a winner.
    sleep(RECOVERY).await;
    let nodes = cluster.members().filter_map(|member| cluster.node(member));
    let won = nodes.flat_map(|node| {
        let elections = node.elections().into_iter();
        elections.filter(move |election| election.leader == node.id() && election.term > before)
    });
    let reasons: Vec<_> = won.map(|election| election.reason).collect();
    let after = term(cluster);
    if after == before + 1 && reasons == [ElectionReason::Priority] {
        return Ok(());
    }
    Err(format!(
        "stability: all faults had ended, but the term went from {before} to {after}, for the reasons {reasons:?}"
    ))
}
