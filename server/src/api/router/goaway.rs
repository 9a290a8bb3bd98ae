//! Decides when a member that is unable to serve sends a graceful GOAWAY on an HTTP/2 connection.
//!
//! A client with one address for all members reaches another only through a new connection. The GOAWAY makes it open one for its next
//! calls. The calls and streams that it has begun go on as before. `docs/internals/failover.md` gives the reasons for each wait.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use http::{HeaderMap, header};
use kelson_raft::node::{Inability, InabilityCause, Node};
use tokio::time::Instant;

use super::Router;
use super::failover::reaches_quorum_until;
use crate::api::services::ServiceContext;
use crate::api::services::failover::{REPORT_INTERVAL, brief_wait, unable_until};
use crate::base::woken::when_woken;
use crate::rpc::reconnects::{LeftOpen, Lineage, Origin};
use crate::security::auth::Peer;

/// Least age of a connection that gets a GOAWAY, and the time between two checks of one that is kept. It limits a client to one
/// handshake a second, and leaves a short command its only connection.
const AGE_MIN: Duration = Duration::from_secs(1);

/// Time for which a member that reaches a quorum must have been unable to serve, in election timeouts. An ordinary election has ended
/// by then.
const ELECTION_TIMEOUTS: u32 = 2;

/// Time by which a peer's silence must precede this member's own fault to count as an earlier fault, in election timeouts. A leader
/// takes two of them to notice that it is cut off.
const SILENCE_ELECTION_TIMEOUTS: u32 = 3;

/// What the first request of a connection shows about the library that its client uses.
#[derive(Default)]
pub(crate) struct ClientLibrary {
    is_tonic: OnceLock<bool>,
}

impl ClientLibrary {
    /// Reads the user agent from `headers`, unless an earlier request has been noted.
    pub(crate) fn note_request(&self, headers: &HeaderMap) {
        self.is_tonic.get_or_init(|| {
            let agent = headers
                .get(header::USER_AGENT)
                .and_then(|agent| agent.to_str().ok());
            agent.is_some_and(|agent| agent.split(' ').any(|product| product.starts_with("tonic/")))
        });
    }

    /// Whether a GOAWAY would cost the client a call. Rust's tonic notices one only when it sends its next call, and cancels that call,
    /// even if the member has long recovered.
    fn loses_call_after_goaway(&self) -> bool {
        self.is_tonic.get() == Some(&true)
    }
}

impl Router {
    /// Takes note of a new HTTP/2 connection of `peer`, before its first request. The result resolves when it is due for a GOAWAY.
    pub(crate) fn goaway_due(
        &self,
        peer: &mut Peer,
        library: Arc<ClientLibrary>,
    ) -> BoxFuture<'static, LeftOpen> {
        let (context, opened) = (self.context.clone(), Instant::now());
        if !context.shared.failover.is_enabled() {
            return std::future::pending().boxed();
        }
        let origin = (
            peer.address().map(|address| address.ip()),
            peer.common_name().cloned(),
        );
        let lineage = context.shared.failover.reconnects().connected(&origin, opened);
        peer.continue_returns(lineage.returns());
        when_woken(wait_until_due(context, library, origin, lineage, opened).boxed())
    }
}

async fn wait_until_due(
    context: Arc<ServiceContext>,
    library: Arc<ClientLibrary>,
    origin: Origin,
    lineage: Lineage,
    opened: Instant,
) -> LeftOpen {
    let (node, failover) = (&context.node, &context.shared.failover);
    let mut earliest = opened + AGE_MIN;
    loop {
        // The clients of a replica have chosen it for its place, and expect to sit out a partition there.
        let state = unable_until(node, |state| {
            (!node.is_replica()).then(|| earliest.max(state.since + brief_wait(node)))
        })
        .await;
        if library.loses_call_after_goaway() {
            return std::future::pending().await;
        }
        let now = Instant::now();
        if let Some(until) = may_be_electing_until(node, state).filter(|until| *until > now) {
            earliest = until;
            continue;
        }
        let is_too_soon = (lineage.retry_age(state.since)).is_some_and(|age| now - opened < age);
        if is_too_soon || others_lack_quorum(node, state) || may_be_last_connection(&context, state, opened) {
            earliest = now + AGE_MIN;
            continue;
        }
        return failover.reconnects().sent_away(origin, lineage, state.since, now);
    }
}

/// Returns until when `state` may be no more than an election. A new connection could then reach the frozen leader, and hang there.
fn may_be_electing_until(node: &Node, state: Inability) -> Option<Instant> {
    Some(reaches_quorum_until(node)?.min(state.since + ELECTION_TIMEOUTS * node.election_timeout()))
}

/// Whether this member was needed for the quorum when it lost its leader, because other voters had already fallen silent.
///
/// The rest of the cluster then probably has no quorum either. A client could only move to one of the silent members, and would stay there
/// after this one has recovered.
fn others_lack_quorum(node: &Node, state: Inability) -> bool {
    // The reports of a peer that this very fault has silenced can end this long before the member notices the fault.
    let margin = REPORT_INTERVAL + SILENCE_ELECTION_TIMEOUTS * node.election_timeout();
    // Right after a start, a peer may not have reported yet.
    let was_heard = |peer| {
        node.peer_status(peer)
            .is_none_or(|status| status.at + margin > state.since)
    };
    let mut voters = node.members();
    voters.retain(|member| !member.is_learner);
    let heard = voters
        .iter()
        .filter(|voter| voter.id != node.id() && was_heard(voter.id));
    // With fewer peers it had no quorum before, so it knows nothing about the others.
    state.cause == InabilityCause::NoLeader && heard.count() == voters.len() / 2
}

/// Whether the client of a connection that was `opened` at that time may get no other. Without a quorum, a load balancer with probes drops
/// every member, and then refuses new connections. A connection from before the fault never counts, because its GOAWAY comes early.
fn may_be_last_connection(context: &ServiceContext, state: Inability, opened: Instant) -> bool {
    // A member takes about an election timeout to notice that it has no leader.
    let fault_began = state.since.checked_sub(context.node.election_timeout());
    let fault_began = fault_began.unwrap_or(state.since);
    state.cause == InabilityCause::NoLeader
        && opened > fault_began
        && context.shared.failover.was_probed_twice_after(fault_began)
}
