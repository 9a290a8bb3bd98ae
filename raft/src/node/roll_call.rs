//! [`StandingConnections`]: lets the amnesia guard find out whether the process that it has sighted still
//! responds.
//!
//! The hello of a new incarnation waits for that result, which must not delay a member that has restarted. A
//! process that has ended has closed its connection, so nothing is sent. A machine that has rebooted resets
//! the connection at the first request. If the old machine has vanished, the wait ends before its connections
//! count as silent, and only then would this member dial the new address.

use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::future::BoxFuture;
use kelson_proto::peer;

use super::gossip::request_reports;
use crate::amnesia::RollCall;
use crate::health::EXCHANGE_EVERY;
use crate::network::connection::PeerContext;

/// The connections that carry this member's reports. The reference is weak, because the context owns the
/// guard.
pub(super) struct StandingConnections(pub(super) Weak<PeerContext>);

impl RollCall for StandingConnections {
    fn call(
        &self,
        peer: u64,
        awaits_first_dial: bool,
    ) -> BoxFuture<'static, Option<peer::IncarnationReport>> {
        let context = self.0.upgrade();
        Box::pin(async move {
            let context = context?;
            let calling = call(&context, peer, awaits_first_dial);
            tokio::time::timeout(timeout(&context, peer), calling).await.ok()?
        })
    }
}

async fn call(
    context: &Arc<PeerContext>,
    peer: u64,
    awaits_first_dial: bool,
) -> Option<peer::IncarnationReport> {
    let link = context.links.to(peer).reports.clone();
    // A dial is only ever made to a member.
    if awaits_first_dial && context.directory.members().get_node(&peer).is_some() {
        let mut contacts = context.amnesia.contacts();
        tokio::select! {
            biased;
            _ = link.wait() => {}
            _ = contacts.wait_for(|tried| tried.get(&peer) == Some(&false)) => {}
        }
    }
    let session = link.session()?;
    request_reports(context, peer, &session).await.ok()
}

/// Returns the time that `peer` gets to respond: an election timeout of at least 1 s, less the time by which
/// its periodic response is overdue. A tenth always remains, because the exchanges also pause while another
/// connection is down.
fn timeout(context: &PeerContext, peer: u64) -> Duration {
    let longest = context.health.election_timeout.max(EXCHANGE_EVERY);
    let last = context.directory.statuses.get(peer);
    let overdue = last.map_or(Duration::ZERO, |last| last.at.elapsed().saturating_sub(EXCHANGE_EVERY));
    longest.saturating_sub(overdue).max(longest / 10)
}
