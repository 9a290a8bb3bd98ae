//! The leader's heartbeat timer, which stops while the leader has no quorum.
//!
//! openraft uses its heartbeat interval as the timeout for a heartbeat's response too. If that were
//! `--heartbeat-interval`, members with a longer round trip could confirm no read by heartbeats, whereas etcd
//! only gets slower. So openraft's own heartbeats are off, and this task sends them at the configured interval.
//!
//! A leader without a quorum must not keep the followers that it still reaches from voting (Raft thesis 6.2). It
//! falls silent until the health reports show a quorum again. openraft's `quorum_loss_probe_interval` would silence it
//! after one late acknowledgement, also when all disks are so slow that no election could succeed.

use std::sync::Arc;
use std::time::Duration;

use kelson_storage::mutant;
use openraft::ServerState;
use openraft::async_runtime::WatchReceiver;
use tokio::time::MissedTickBehavior;

use super::leadership::QuorumSupport;
use crate::health::Health;
use crate::state_machine::Raft;

/// Sends heartbeats while this member leads and reaches a quorum, until the node stops.
pub(crate) async fn send_heartbeats(raft: Raft, health: Arc<Health>, interval: Duration) {
    let mut metrics = raft.server_metrics();
    let mut due = tokio::time::interval(interval.max(Duration::from_millis(1)));
    due.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut support = QuorumSupport::new(raft.clone(), health.election_timeout);
    let mut was_silent = false;
    loop {
        let (leads, term) = {
            let server = metrics.borrow_and_update();
            (server.state == ServerState::Leader, server.vote.leader_id.term)
        };
        was_silent &= leads;
        tokio::select! {
            biased;
            changed = metrics.changed() => if changed.is_err() { return } else { continue },
            _ = due.tick(), if leads => {}
        }
        // M56: a leader without a quorum keeps sending heartbeats.
        let is_silent = !support.holds(term) && !health.reaches_quorum() && !mutant!("M56");
        if !std::mem::replace(&mut was_silent, is_silent) && is_silent {
            tracing::warn!(term, "stepped down since quorum is not active");
        }
        // An error is the core's end, which others report.
        if !is_silent && raft.trigger().heartbeat().await.is_err() {
            return;
        }
    }
}
