//! Starts the background tasks that look after stored data.

use super::Base;
use super::consensus::ConsensusLayer;
use super::storage::{LogLayer, StateLayer};
use crate::node::consistency::ConsistencyCheck;
use crate::node::purge::{Retention, purge_log};
use crate::node::recovery::parent;
use crate::node::space::SpaceKeeper;

/// Starts log purging, the consistency check, the watch on the free space, and the verification of the log.
pub(super) fn start_maintenance(base: &Base, log: &LogLayer, state: &StateLayer, consensus: &ConsensusLayer) {
    let Base { config, tasks, fault, .. } = base;
    let raft = &consensus.raft;
    let retention = Retention {
        snapshot_count: config.snapshot_count,
        catchup_entries: config.snapshot_catchup_entries,
        files_max: config.max_wals,
        segment_bytes: base.environment.wal_segment_bytes,
        segments_max: Retention::affordable_segments(),
    };
    let check = ConsistencyCheck {
        context: consensus.context.clone(),
        hashes: state.hashes.clone(),
        fault: fault.clone(),
        data_dir: config.data_dir.clone(),
    };
    let space = SpaceKeeper {
        raft: raft.clone(),
        environment: base.environment.clone(),
        directories: [parent(&config.database()).to_owned(), config.log_directory()],
        store: state.reader.clone(),
        storage: state.storage.clone(),
        log: log.log.clone(),
        health: consensus.context.health.clone(),
        holds: state.holds.clone(),
        state: state.space.clone(),
    };
    tasks.spawn(space.run());
    tasks.spawn(purge_log(
        raft.clone(),
        log.log.clone(),
        state.reader.clone(),
        state.storage.clone(),
        consensus.network.clone(),
        state.space.clone(),
        retention,
    ));
    tasks.spawn(check.run());
    tasks.spawn(log.log.clone().verify_unread(fault.clone()));
}
