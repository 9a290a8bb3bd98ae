//! Ends streams that can make no progress on this member, so that their clients open them on another.

use futures::FutureExt;
use futures::stream::BoxStream;
use http::HeaderMap;
use kelson_raft::health::EXCHANGE_EVERY;
use kelson_raft::node::{Inability, InabilityCause, Node};
use kelson_shared::rpc::errors::ClientError;
use tokio::time::Instant;

use crate::api::services::Member;
use crate::api::services::failover::{brief_wait, leaderless_limit, unable_until};
use crate::api::services::other_members::{others_lack_quorum, reaches_quorum_until};
use crate::rpc::grpc::{end_with, needs_leader};

/// What a stream that requires a leader needs of this member, in order to make progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Needs {
    /// The member must apply the leader's log, so a stalled disk stops the stream too.
    Log,
    /// The member must only reach the leader, as for lease renewals.
    LeaderOnly,
    /// The member must only know a leader. The stream's service deals with a member that is unable to serve.
    KnownLeader,
}

/// If the caller requires a leader, ends `messages` once this member has had no leader for too long, or has
/// been unable to serve for as long. The client would otherwise wait on a stream that makes no progress.
pub(super) fn guard_stream<M: Send + 'static>(
    member: &Member,
    headers: &HeaderMap,
    needs: Needs,
    messages: BoxStream<'static, Result<M, ClientError>>,
) -> BoxStream<'static, Result<M, ClientError>> {
    if !needs_leader(headers) {
        return messages;
    }
    let (node, failover) = (member.node.clone(), member.failover.clone());
    let end = async move {
        let unable_for_long = unable_until(&node, |state| {
            let stops_stream = match state.cause {
                InabilityCause::NoLeader => needs != Needs::KnownLeader,
                InabilityCause::StalledDisk => needs == Needs::Log,
                // The member may only be catching up over a slow link, and `no leader` makes kube-apiserver
                // list everything again.
                _ => false,
            };
            stops_stream.then(|| state.since + leaderless_limit(&node))
        });
        tokio::select! {
            biased;
            _ = unable_for_long, if failover.is_enabled() => failover.turn_away(ClientError::NoLeader),
            () = leaderless_for_long(&node) => ClientError::NoLeader,
        }
    };
    end_with(messages, end.boxed())
}

/// Resolves once this node has known no leader for three consecutive election timeouts.
async fn leaderless_for_long(node: &Node) {
    let timeout = leaderless_limit(node);
    let mut leaders = node.leader_changes();
    loop {
        if leaders.wait_for(|&(leader, _)| leader == 0).await.is_err() {
            // The node has stopped, and its streams end for that reason.
            return std::future::pending().await;
        }
        let back = leaders.wait_for(|&(leader, _)| leader != 0);
        if tokio::time::timeout(timeout, back).await.is_err() {
            return;
        }
    }
}

/// Ends a keepalive stream of the Go client once this member has no contact with a leader, so that the client
/// renews its leases on another member. A stalled disk does not end the stream, because renewals need no
/// disk.
///
/// The stream stays open while the other members have no quorum, or while this member reaches a quorum, as
/// during an election. Moving would gain nothing, and the client's next endpoint could be a frozen member, on
/// which its leases would expire. A leader whose process has exited poses no such risk. The stream is then
/// ended, which also discards the renewals that the client has repeated meanwhile.
pub(super) fn guard_keep_alive<M: Send + 'static>(
    member: &Member,
    responses: BoxStream<'static, Result<M, ClientError>>,
) -> BoxStream<'static, Result<M, ClientError>> {
    let (node, failover, opened) = (member.node.clone(), member.failover.clone(), Instant::now());
    let end = async move {
        // If the stream is being kept open: the start of the inability for which that was decided, and the
        // time at which to decide again.
        let mut stay: Option<(Instant, Instant)> = None;
        loop {
            let stays_until =
                move |state: Inability| Some(stay.filter(|(since, _)| *since == state.since)?.1);
            let state = unable_until(&node, |state| {
                (state.cause == InabilityCause::NoLeader)
                    .then(|| stays_until(state).unwrap_or(state.since.max(opened) + brief_wait(&node)))
            })
            .await;
            if others_lack_quorum(&node, state) {
                stay = Some((state.since, Instant::now() + EXCHANGE_EVERY));
                continue;
            }
            // Check this only the first time. After some seconds the connection to a frozen peer is closed
            // too, and would look like that of an exited process.
            if stays_until(state).is_none() && has_voter_just_ended(&node, state) {
                break;
            }
            match reaches_quorum_until(&node) {
                Some(until) if until > Instant::now() => stay = Some((state.since, until)),
                _ => break,
            }
        }
        failover.turn_away_stream()
    };
    end_with(responses, end.boxed())
}

/// Whether a voter seems to have just exited: its connection is closed, and it was still sending reports when
/// the cause of `state` began.
fn has_voter_just_ended(node: &Node, state: Inability) -> bool {
    let is_recent = |at: Instant| at + EXCHANGE_EVERY + 2 * node.election_timeout() > state.since;
    let view = node.peer_view();
    let mut unreached = view.voters().filter(|voter| !voter.is_connected);
    unreached.any(|voter| voter.status.as_ref().is_some_and(|status| is_recent(status.at)))
}
