//! Decides when a member that is unable to serve sends a graceful GOAWAY on an HTTP/2 connection.
//!
//! A client with one address for all members reaches another only through a new connection. The GOAWAY makes
//! it open one for its next calls. The calls and streams that it has begun go on as before.
//!
//! Only etcd's Go client gets one. Other libraries handle a GOAWAY badly: Node's `etcd3` can repeat a write,
//! grpclib ends its streams, and tonic fails its next call.
//!
//! If all of its peers fall silent at once, a member cannot tell whether it is cut off or the quorum is lost.
//! It sends GOAWAYs until about 6 s into the fault, so a load balancer must wait longer than that before it
//! drops a member.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use kelson_raft::node::{Inability, Node};
use tokio::sync::SetOnce;
use tokio::time::Instant;

use super::Router;
use crate::api::services::failover::{applies_to, brief_wait, unable_until};
use crate::api::services::other_members::{ELECTION_TIMEOUTS, may_serve_instead, reaches_quorum_until};
use crate::rpc::returns::Returns;
use crate::rpc::woken::when_woken;
use crate::security::auth::Peer;
use crate::watch::Library;

/// Least age of a connection that gets a GOAWAY, and the time between two checks of one that is kept. It
/// limits a client to one handshake a second, and leaves a short command its only connection.
const AGE_MIN: Duration = Duration::from_secs(1);

/// Time for which a fault causes GOAWAYs. If the quorum is lost, a load balancer with probes soon refuses new
/// connections, and a client that gave up its own would sit in reconnect backoff. With a shorter time, more
/// clients happen to reach this member on each of their attempts.
const WINDOW: Duration = Duration::from_secs(5);

impl Router {
    /// Resolves when a new HTTP/2 connection of `peer` is due for a GOAWAY. The connection's first request
    /// must set `library`.
    pub(crate) fn goaway_due(
        &self,
        peer: Arc<Peer>,
        library: Arc<SetOnce<Library>>,
    ) -> BoxFuture<'static, ()> {
        let (member, opened) = (self.member.clone(), Instant::now());
        // The Go client connects again without making a request. So a connection that follows a GOAWAY counts
        // as that client's, until a request shows otherwise.
        let follows_goaway = member.failover.expects_connection();
        let due = async move {
            if !follows_goaway {
                library.wait().await;
            }
            wait_until_due(&member.node, opened).await;
            if library.get().is_some_and(|library| !applies_to(&member, *library)) {
                return std::future::pending().await;
            }
            member.failover.note_goaway();
            // The client's next connection may reach another member, so its watches should try again.
            *peer.returns() = Returns::default();
        };
        when_woken(due.boxed())
    }
}

async fn wait_until_due(node: &Node, opened: Instant) {
    let mut earliest = opened + AGE_MIN;
    loop {
        let state = unable_until(node, |state| {
            let opens = window_opens(node, state);
            let due = earliest.max(opens).max(Instant::now());
            (due < opens + WINDOW).then_some(due)
        })
        .await;
        // Reports that have arrived during the wait can postpone the window.
        if window_opens(node, state) > Instant::now() {
            continue;
        }
        if may_serve_instead(node, state) {
            return;
        }
        earliest = Instant::now() + AGE_MIN;
    }
}

/// Returns the time of the first GOAWAY for `state`. It comes later while the state may be no more than an
/// election, because a new connection could then reach the frozen leader, and hang there.
fn window_opens(node: &Node, state: Inability) -> Instant {
    let election_ends = state.since + ELECTION_TIMEOUTS * node.election_timeout();
    let electing_until = reaches_quorum_until(node).map_or(state.since, |until| until.min(election_ends));
    electing_until.max(state.since + brief_wait(node))
}
