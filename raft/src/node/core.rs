//! The settings and the supervision of openraft's core.

use std::time::Duration;

use kelson_storage::error::Fault;
use openraft::async_runtime::WatchReceiver;
use openraft::{Config, SnapshotPolicy};

use super::recovery::unusable;
use crate::config::NodeConfig;
use crate::runtime::fault::FaultSignal;
use crate::server_watch::ServerRelay;
use crate::state_machine::Raft;

/// Time for which the target of a leadership transfer waits for the leader's log
/// (`ensure_log_flushed_for_transfer_leader` in openraft's `raft/api/protocol.rs`). It is an hour, so that a
/// slow disk does not end a transfer.
const TRANSFER_WAIT_MILLIS: u64 = 3600 * 1000;

/// openraft's leader lease. A leader refuses writes if no quorum has acknowledged an append for this long
/// (`ensure_writable_leader_handler`), so it is ten years.
const LEASE_MILLIS: u64 = 10 * 365 * 24 * 3600 * 1000;

/// Returns openraft's settings for a node with `config`.
pub(super) fn raft_config(config: &NodeConfig) -> Result<Config, Fault> {
    let millis = |duration: Duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
    let raft = Config {
        cluster_name: format!("{:x}", config.cluster_id),
        // `election` and `replication::heartbeat` decide when to campaign, to refuse a vote and to step down.
        enable_tick: false,
        enable_heartbeat: false,
        enable_elect: false,
        // Without heartbeats, this is only the time for which a removed leader waits for its successor.
        heartbeat_interval: millis(config.election_timeout).clamp(1, TRANSFER_WAIT_MILLIS - 1),
        election_timeout_min: TRANSFER_WAIT_MILLIS,
        election_timeout_max: LEASE_MILLIS,
        // The log may be purged only below a durable checkpoint, so `purge` triggers snapshots and purges.
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: u64::MAX,
        replication_lag_threshold: u64::MAX,
        enable_pre_vote: Some(true),
        enable_leader_restore: Some(false),
        allow_log_reversion: Some(false),
        // Each commit queues one small command, and the core stops acknowledging appends when the queue is
        // full. That must not happen during one long apply.
        state_machine_channel_size: Some(65_536),
        backoff: Some("50ms 100ms ..200ms".to_owned()),
        ..Config::default()
    };
    raft.validate().map_err(|error| unusable(&config.data_dir, format!("consensus settings: {error}")))
}

/// Runs `relay` until openraft's core stops, and then raises a fault. A member without the core must exit
/// rather than keep accepting requests that it cannot serve.
pub(super) async fn watch_core(
    raft: Raft,
    relay: ServerRelay,
    fault: FaultSignal,
    data_dir: std::path::PathBuf,
) {
    relay.run().await;
    let state = raft.metrics().borrow_watched().running_state.clone();
    let cause = state.err().map(|fatal| format!(": {fatal}")).unwrap_or_default();
    fault.raise(unusable(&data_dir, format!("consensus has stopped{cause}")));
}
