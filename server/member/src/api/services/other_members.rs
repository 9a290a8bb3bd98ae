//! Decides whether another member can serve the clients of one that is unable to.
//!
//! A connection or a stream stays wherever it lands. So one that leaves for a frozen member is worse off than
//! one that waits here. The evidence is each peer's newest report.

use std::time::Duration;

use kelson_raft::health::EXCHANGE_EVERY;
use kelson_raft::node::{Inability, InabilityCause, Node};
use tokio::time::Instant;

/// Time after which an ordinary election has ended, in election timeouts since this member became unable to
/// serve.
pub(crate) const ELECTION_TIMEOUTS: u32 = 2;

/// Time by which a peer's silence must precede this member's own fault to count as an earlier fault, in
/// election timeouts. A leader takes two of them to notice that it is cut off.
const SILENCE_ELECTION_TIMEOUTS: u32 = 3;

/// Time for which the last reports count as evidence that the others lack a quorum. A member that is cut off
/// would not learn that a silent voter has returned. A client with the keepalives of `docs/applications.md`
/// has dropped a frozen member by then.
const EVIDENCE_AGE_MAX: Duration = Duration::from_secs(10);

/// Whether connections and watches may gain from leaving `node`, which is in `state`. The clients of a
/// replica have chosen it for its place, and expect to sit out a partition there.
pub(crate) fn may_serve_instead(node: &Node, state: Inability) -> bool {
    !node.is_replica() && !others_lack_quorum(node, state)
}

/// Whether this member was needed for the quorum when it lost its leader, because other voters had already
/// fallen silent. The rest of the cluster then probably has no quorum either.
pub(crate) fn others_lack_quorum(node: &Node, state: Inability) -> bool {
    // The reports of a peer that this very fault has silenced can end this long before the member notices it.
    let margin = EXCHANGE_EVERY + SILENCE_ELECTION_TIMEOUTS * node.election_timeout();
    let view = node.peer_view();
    let peers = view.voters().filter(|voter| !voter.is_self);
    // Right after a start, a peer may not have reported yet.
    let (heard, silent): (Vec<_>, Vec<_>) =
        peers.partition(|peer| (peer.status.as_ref()).is_none_or(|status| status.at + margin > state.since));
    let statuses = || heard.iter().filter_map(|peer| peer.status.as_ref());
    // A silent voter that another one still reached had only lost its link to this member.
    let is_silent_for_all =
        !statuses().any(|status| silent.iter().any(|peer| status.links.contains(&peer.record.id)));
    // A refused dial shows that this member is not cut off. A peer that has restarted needs an election yet.
    let is_current = state.since.elapsed() < EVIDENCE_AGE_MAX
        || statuses().any(|status| status.is_stopped)
        || reaches_quorum_until(node).is_some_and(|until| until > Instant::now());
    // With fewer peers this member had no quorum before, so it knows nothing about the others.
    let was_needed = heard.len() + 1 == view.reach().quorum();
    state.cause == InabilityCause::NoLeader && was_needed && is_silent_for_all && is_current
}

/// Returns when the newest reports of a quorum become overdue; `None` if no quorum has reported.
///
/// It is also `None` while this member's disk is stalled, because the member cannot save the term of a new
/// leader then.
pub(crate) fn reaches_quorum_until(node: &Node) -> Option<Instant> {
    if node.health(node.id())?.stall.is_some() {
        return None;
    }
    let by_quorum = node.peer_view().quorum_reported_at(Instant::now())?;
    Some(by_quorum + EXCHANGE_EVERY + node.election_timeout() / 2)
}
