//! Decides when a member that is unable to serve ends a watch stream of etcd's Go client, so that the client resumes its watchers on
//! another member.
//!
//! An open stream loses nothing: its watchers get their events once the member has caught up. Resuming them has risks, so a stream stays
//! if its client has no other member, or if one of its watchers is known not to resume exactly.

use std::sync::Arc;
use std::time::Duration;

use kelson_raft::node::{Inability, InabilityCause, Node};
use tokio::time::Instant;

use super::ServiceContext;
use super::failover::{leaderless_limit, unable_until};
use crate::rpc::errors::ClientError;
use crate::watch::WatchRequests;

/// Time for which this member must have been unable to serve before it ends a stream, in election timeouts. Resuming many watchers is
/// work, which an ordinary election should not cause.
const MOVE_TIMEOUTS: u32 = 2;

/// Least age of a stream that is ended, and the time between two checks whether it can be. A client with other members loses this much
/// whenever its turn falls on this member again.
const CHECK_EVERY: Duration = Duration::from_millis(250);

/// When a stream is ended so that its client resumes its watchers on another member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Moves {
    /// The client would not resume them.
    Never,
    /// Whenever this member is unable to serve.
    IfUnable,
    /// The stream requires a leader. It ends with `no leader` only if it cannot move, because that error makes kube-apiserver list
    /// everything again.
    IfLeaderIsKnown,
}

/// Resolves with the error that makes the client take the watchers of `stream` elsewhere. The stream must have just been opened.
pub(super) async fn time_to_move(
    context: Arc<ServiceContext>,
    moves: Moves,
    stream: WatchRequests,
) -> ClientError {
    let (node, opened) = (&context.node, Instant::now());
    let peer = context
        .caller
        .credentials
        .as_ref()
        .and_then(|credentials| credentials.peer());
    if let Some(peer) = peer {
        peer.returns().stream_opened(opened);
    }
    let requires_leader = moves == Moves::IfLeaderIsKnown;
    loop {
        let earliest = Instant::now() + CHECK_EVERY;
        let state = unable_until(node, |state| {
            (requires_leader || !node.is_replica())
                .then(|| earliest.max(state.since + MOVE_TIMEOUTS * node.election_timeout()))
        })
        .await;
        let Some(watchers) = stream.resumption().await else {
            continue;
        };
        let is_compacted = watchers
            .oldest_revision
            .is_some_and(|oldest| Some(oldest) < context.reader().compacted());
        let would_be_refused_here = requires_leader && node.status().leader == 0;
        // The clients of a replica have chosen it for its place, and expect to sit out a partition there.
        if node.is_replica() || would_be_refused_here || is_compacted || watchers.replays_event {
            if requires_leader && counts_as_leaderless(node, state) {
                return context.shared.failover.turn_away(ClientError::NoLeader);
            }
            continue;
        }
        let comes_back = peer.is_some_and(|peer| {
            peer.returns()
                .streams_keep_coming_back(state.since, Instant::now())
        });
        let has_no_other_member = comes_back && !watchers.is_ahead;
        if watchers.awaits_history || has_no_other_member {
            continue;
        }
        if let Some(peer) = peer {
            peer.returns().stream_ended(state.since, Instant::now());
        }
        context.shared.held_history.expect_return();
        return context.shared.failover.turn_away_stream();
    }
}

/// Whether `state` ends a stream that requires a leader and cannot move. With the other causes, the member may only be catching up.
fn counts_as_leaderless(node: &Node, state: Inability) -> bool {
    matches!(
        state.cause,
        InabilityCause::NoLeader | InabilityCause::StalledDisk
    ) && state.since.elapsed() >= leaderless_limit(node)
}
