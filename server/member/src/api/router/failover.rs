//! Client failover: decides how each call of etcd's Go client is treated while this member is unable to
//! serve, for example because it has no leader. [`crate::api::services::failover`] carries that out.
//!
//! To *turn a call away* is to fail it with an error after which the Go client retries on its next endpoint.
//! That is safe only if the call has had no effect. A call is turned away only if the Go client would retry
//! it, and only if it needs the leader. So serializable reads, Status, snapshots and RangeStream are not
//! affected.

use std::time::Duration;

use futures::FutureExt;
use futures::stream::BoxStream;
use http::HeaderMap;
use kelson_raft::health::EXCHANGE_EVERY;
use kelson_raft::node::{Inability, InabilityCause, Node};
use kelson_shared::rpc::errors::ClientError;
use tokio::time::Instant;

use crate::api::services::ServiceContext;
use crate::api::services::failover::{brief_wait, leaderless_limit, read_wait, unable_until};
use crate::api::services::other_members::{others_lack_quorum, reaches_quorum_until};
use crate::rpc::grpc::{end_with, timeout};
use crate::security::auth::Peer;
use crate::watch::Library;

/// How a call is treated while this member is unable to serve.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Treatment {
    /// The call is served or times out, as on a healthy member.
    #[default]
    Unchanged,
    /// The call can be turned away only before its handler runs. After that it may have been proposed, and a
    /// retry could apply it twice.
    Write,
    /// The call has no effect before its read barrier, so it is turned away while it waits there.
    Read,
    /// Like [`Self::Read`], unless the client keeps returning to this member. The login is then checked
    /// against this member's own users, so that an operator can still read the data of a cluster without a
    /// quorum, and take a snapshot.
    Login,
    /// The call's stream is ended while no leader can be reached.
    KeepAlive,
}

impl Treatment {
    /// Returns the treatment of a call to `rpc` with `headers`. The watch service has a rule of its own.
    pub(super) fn of(context: &ServiceContext, rpc: &str, headers: &HeaderMap) -> Self {
        if applies_to(context, Library::of(headers)) { Self::of_rpc(rpc) } else { Self::Unchanged }
    }

    fn of_rpc(rpc: &str) -> Self {
        match rpc.rsplit('/').next().unwrap_or_default() {
            // A transaction that turns out to write is also treated as a write, once the router has decoded
            // it.
            "Range" | "Txn" => Self::Read,
            "Put" | "DeleteRange" | "Compact" | "LeaseGrant" | "LeaseRevoke" => Self::Write,
            "LeaseKeepAlive" => Self::KeepAlive,
            "Authenticate" => Self::Login,
            "LeaseTimeToLive" | "MemberList" | "Leader" => Self::Read,
            "AuthStatus" | "UserGet" | "UserList" | "RoleGet" | "RoleList" => Self::Read,
            "Lock" | "Unlock" | "Campaign" | "Proclaim" | "Resign" => Self::Write,
            "MemberAdd" | "MemberRemove" | "MemberUpdate" | "MemberPromote" | "Alarm" | "Downgrade" => {
                Self::Write
            }
            _ if rpc.starts_with("/etcdserverpb.Auth/") => Self::Write,
            _ => Self::Unchanged,
        }
    }

    /// Returns for how long the call waits at its read barrier while this member is unable to serve; `None`
    /// if it is not turned away there.
    pub(super) fn barrier_wait(
        self,
        context: &ServiceContext,
        headers: &HeaderMap,
        peer: Option<&Peer>,
    ) -> Option<Duration> {
        let node = &context.node;
        match self {
            Self::Read => Some(read_wait(node, timeout::of(headers).ok().flatten())),
            Self::Login => {
                let lacks_leader =
                    node.inability().is_some_and(|state| state.cause == InabilityCause::NoLeader);
                let keeps_coming_back = |peer: &Peer| peer.returns().logs_in(Instant::now());
                let is_served_locally = lacks_leader && peer.is_none_or(keeps_coming_back);
                (!is_served_locally).then(|| brief_wait(node))
            }
            Self::Unchanged | Self::Write | Self::KeepAlive => None,
        }
    }

    /// Whether the call may begin although it requires a leader and there is none.
    ///
    /// The Go client requires a leader on every keepalive stream, and `no leader` makes it give up some
    /// leases. If this member ended the client's stream early, the new stream must not get that error any
    /// sooner than the old one would have.
    pub(super) fn excuses_missing_leader(self, context: &ServiceContext) -> bool {
        let node = &context.node;
        self == Self::KeepAlive
            && (node.inability()).is_some_and(|state| state.since.elapsed() < leaderless_limit(node))
    }
}

/// Whether this member sends a client that uses `library` elsewhere.
pub(super) fn applies_to(context: &ServiceContext, library: Library) -> bool {
    library == Library::EtcdClient && context.shared.failover.is_enabled()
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
    context: &ServiceContext,
    responses: BoxStream<'static, Result<M, ClientError>>,
) -> BoxStream<'static, Result<M, ClientError>> {
    let (node, failover, opened) = (context.node.clone(), context.shared.failover.clone(), Instant::now());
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

#[cfg(test)]
mod tests {
    use super::*;

    /// A read is turned away while its handler runs, so a call with an effect must never be taken for one.
    #[test]
    fn calls_with_an_effect_are_turned_away_only_before_their_handler() {
        for (rpc, expected) in [
            ("/etcdserverpb.KV/Put", Treatment::Write),
            ("/etcdserverpb.Auth/UserAdd", Treatment::Write),
            ("/etcdserverpb.Auth/AuthEnable", Treatment::Write),
            ("/v3lockpb.Lock/Lock", Treatment::Write),
            ("/v3electionpb.Election/Campaign", Treatment::Write),
            ("/v3electionpb.Election/Leader", Treatment::Read),
            ("/etcdserverpb.Maintenance/MoveLeader", Treatment::Unchanged),
            ("/etcdserverpb.Maintenance/Snapshot", Treatment::Unchanged),
            ("/etcdserverpb.Maintenance/Status", Treatment::Unchanged),
            ("/etcdserverpb.KV/RangeStream", Treatment::Unchanged),
        ] {
            assert_eq!(Treatment::of_rpc(rpc), expected, "{rpc}");
        }
    }
}
