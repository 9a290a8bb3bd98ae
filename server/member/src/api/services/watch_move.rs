//! Decides when a member that is unable to serve ends a watch stream of etcd's Go client, so that the client
//! resumes its watchers on another member, and which new streams may continue such a stream.
//!
//! An open stream loses nothing: its watchers get their events once the member has caught up. Resuming them
//! has risks, so a stream stays if its client has no other member, or if one of its watchers might not resume
//! exactly.
//!
//! In detail, a stream stays in these cases:
//!
//! * It requires no leader, and some voter has `--client-failover-all-watches=false`. By default such streams
//!   move, because the Go client's locks and elections wait on them.
//! * No other member can serve (`other_members.rs`), or the client keeps coming back to this one.
//! * A watcher is still reading history, or would resume at a revision that this member has compacted.
//! * It requires no leader, and another voter could not serve one of its watchers from the event ring. That
//!   is the case if the watcher asks for `prev_kv`, if it would resume before a voter's last start, or if it
//!   is more than half of the ring behind.
//! * A watcher has no start revision, and the revision at which it was created has a matching event, or is no
//!   longer in the ring. The Go client resumes at that revision, so it would get an event from before the
//!   watcher's creation.
//!
//! # Taking over a watcher
//!
//! A watcher that has moved may resume at a compacted revision, because the member that it left could not
//! know of the compactions during its fault. It also gets progress notifications if it starts at the next
//! revision, which does not exist yet.
//!
//! The protocol does not say whether a watch is new or resumed. A new stream of the Go client counts as
//! resumed if this member has recently ended one, or if a voter reports that it is unable to serve or has
//! sent no report for 2 s. In the second case the watcher must start at a revision that the voter has not
//! compacted. A wrong guess is harmless: the watcher gets correct events instead of `ErrCompacted`, as it
//! would on a lagging member.
//!
//! A watcher can still get `ErrCompacted` if the missed writes exceed the limit of the store's `SavedEvents`,
//! if it moves more than a minute after the fault began, if this member was restarted during the fault, or if
//! the other member recovers before the watcher has caught up.

use std::ops::RangeInclusive;
use std::time::Duration;

use kelson_raft::health::EXCHANGE_EVERY;
use kelson_raft::node::{Inability, InabilityCause, Node, PeerStatus};
use kelson_shared::rpc::errors::ClientError;
use tokio::time::Instant;

use super::Call;
use super::failover::{leaderless_limit, unable_until};
use super::other_members::{ELECTION_TIMEOUTS, may_serve_instead};
use crate::watch::WatchRequests;

/// Time within which the other members learn that a member is unable to serve, from its report or from the
/// lack of one.
const NOTICED_WITHIN: Duration = EXCHANGE_EVERY.saturating_mul(2);

/// Least age of a stream that is ended, and the time between two checks whether it can be. A client with
/// other members loses this much whenever its turn falls on this member again.
const CHECK_EVERY: Duration = Duration::from_millis(250);

/// When a stream is ended so that its client resumes its watchers on another member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Moves {
    /// The client would not resume them, or the stream requires no leader and `--client-failover-all-watches`
    /// is off.
    Never,
    /// Whenever this member is unable to serve.
    IfUnable,
    /// The stream requires a leader. It ends with `no leader` only if it cannot move, because that error
    /// makes kube-apiserver list everything again.
    IfLeaderIsKnown,
}

/// Resolves with the error that makes the client take the watchers of `stream` elsewhere. The stream must
/// have just been opened.
pub(super) async fn time_to_move(call: Call, moves: Moves, stream: WatchRequests) -> ClientError {
    let (node, opened) = (&call.node, Instant::now());
    let peer = call.caller.credentials.as_ref().and_then(|credentials| credentials.peer());
    if let Some(peer) = peer {
        peer.returns().stream_opened(opened);
    }
    let requires_leader = moves == Moves::IfLeaderIsKnown;
    // Resuming many watchers is work, which an ordinary election should not cause.
    let mut delay = ELECTION_TIMEOUTS * node.election_timeout();
    if !requires_leader {
        delay = delay.max(NOTICED_WITHIN);
    }
    loop {
        let earliest = Instant::now() + CHECK_EVERY;
        let state = unable_until(node, |state| {
            (requires_leader || !node.is_replica()).then(|| earliest.max(state.since + delay))
        })
        .await;
        let Some(watchers) = stream.resumption(recent_from(node)).await else {
            continue;
        };
        let is_compacted =
            watchers.oldest_revision.is_some_and(|oldest| Some(oldest) < node.reader().compacted());
        let would_be_refused_here = requires_leader && node.status().leader == 0;
        if !may_serve_instead(node, state) || would_be_refused_here || is_compacted || watchers.replays_event
        {
            if requires_leader && counts_as_leaderless(node, state) {
                return call.failover.turn_away(ClientError::NoLeader);
            }
            continue;
        }
        let comes_back =
            peer.is_some_and(|peer| peer.returns().streams_keep_coming_back(state.since, Instant::now()));
        let has_no_other_member = comes_back && !watchers.is_ahead;
        // A stream that requires a leader has asked for an error rather than silence.
        let could_meet_compaction = !requires_leader
            && (watchers.needs_database || voter_statuses(node).any(|status| !status.moves_watchers()));
        if watchers.awaits_history || could_meet_compaction || has_no_other_member {
            continue;
        }
        if let Some(peer) = peer {
            peer.returns().stream_ended(state.since, Instant::now());
        }
        call.failover.note_watch_ended();
        return call.failover.turn_away_stream();
    }
}

/// Returns the start revisions with which a watcher of a new stream may continue one that a member has sent
/// away; `None` if no member can have done so. Such a watcher gets what it would have got on its old stream:
/// progress notifications, and events behind a new compaction.
pub(super) fn moved_starts(call: &Call, moves: Moves) -> Option<RangeInclusive<u64>> {
    if moves == Moves::Never {
        return None;
    }
    let (node, next) = (&call.node, call.reader().revision() + 1);
    if call.failover.expects_watch() {
        return Some(1..=next);
    }
    let compacted = voter_statuses(node)
        .filter(|status| status.is_unable || status.at.elapsed() > NOTICED_WITHIN)
        .map(|status| status.compacted)
        .min()?;
    // Some other error would have ended a stream that requires a leader, so a compaction may do that too.
    let first = if moves == Moves::IfLeaderIsKnown { next } else { compacted.max(1) };
    Some(first..=next)
}

/// Returns the revision from which every voter can serve a moved watcher out of its event ring.  
fn recent_from(node: &Node) -> u64 {
    let lasting = node.reader().event_ring().oldest_lasting();
    voter_statuses(node)
        .map(|status| status.ring_began_at)
        .fold(lasting.unwrap_or_else(|| node.reader().revision() + 1), u64::max)
}

/// Returns the newest reports of the other voters.
fn voter_statuses(node: &Node) -> impl Iterator<Item = PeerStatus> {
    let voters = node.members().into_iter().filter(|member| !member.is_learner);
    voters.filter_map(|voter| node.peer_status(voter.id))
}

/// Whether `state` ends a stream that requires a leader and cannot move. With the other causes, the member
/// may only be catching up.
fn counts_as_leaderless(node: &Node, state: Inability) -> bool {
    matches!(state.cause, InabilityCause::NoLeader | InabilityCause::StalledDisk)
        && state.since.elapsed() >= leaderless_limit(node)
}
