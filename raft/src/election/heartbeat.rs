//! The leader's heartbeat timer.
//!
//! openraft uses its heartbeat interval as the timeout for a heartbeat's response too. If that were
//! `--heartbeat-interval`, members with a longer round trip could confirm no read by heartbeats, whereas etcd
//! only gets slower. So openraft gets the longest interval that it accepts, and this task sends heartbeats at
//! the configured one.

use std::time::Duration;

use openraft::ServerState;
use openraft::async_runtime::WatchReceiver;
use tokio::time::MissedTickBehavior;

use crate::state_machine::Raft;

/// Sends heartbeats while this member leads, until the node stops.
pub(crate) async fn send_heartbeats(raft: Raft, interval: Duration) {
    let mut metrics = raft.server_metrics();
    let mut due = tokio::time::interval(interval.max(Duration::from_millis(1)));
    due.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        let leads = metrics.borrow_and_update().state == ServerState::Leader;
        tokio::select! {
            biased;
            changed = metrics.changed() => if changed.is_err() { return },
            // An error is the core's end, which others report.
            _ = due.tick(), if leads => if raft.trigger().heartbeat().await.is_err() { return },
        }
    }
}
