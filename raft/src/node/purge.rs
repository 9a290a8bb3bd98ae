//! Log purging (log compaction in the Raft paper): decides how many of the entries that a durable checkpoint
//! covers are discarded. It also evicts the entries that every follower has from the log's cache.
//!
//! A short log saves disk space, but a follower that needs a purged entry must be sent a whole snapshot. So
//! the log is purged by entry count and by size, more is kept while a follower needs it, and a shortage of
//! disk space overrides both. Nothing beyond the newest durable checkpoint is ever purged.
//!
//! The size is limited by `--max-wals` segments and by the size of the database, whichever is less.
//! `--max-wals=0` turns both limits off.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use kelson_storage::store::StoreReader;
use openraft::async_runtime::WatchReceiver;

use super::space::SpaceState;
use crate::log::LogStorage;
use crate::replication::Network;
use crate::replication::receivers::Replicated;
use crate::state_machine::Raft;
use crate::state_machine::storage_thread::StorageThread;

/// Factor by which `--max-wals` grows while a follower still needs the entries. Without it, under many large
/// writes a follower that has just installed a snapshot would immediately need the next.
const FILES_FOR_FOLLOWERS: u64 = 4;

/// Maximum size of the log that is kept for a follower, as a multiple of the database's size. Beyond it, a
/// snapshot is much cheaper to send.
const DATABASES_FOR_FOLLOWERS: u64 = 2;

/// From this database size on, the log is purged only by size. The entries that are kept by count cover only
/// a few seconds of a busy cluster, so each restart of a member would cost a snapshot of gigabytes.
const LARGE_DATABASE_BYTES: u64 = 512 * 1024 * 1024;

/// Time to wait for openraft to register a checkpoint as its snapshot. After that, the purge is left to the
/// next checkpoint.
const SNAPSHOT_WAIT_MAX: Duration = Duration::from_secs(10);

/// Time without a checkpoint after which a member is idle. It then purges without waiting for
/// `--snapshot-count`, and keeps no more log than its database file takes.
const IDLE_AFTER: Duration = Duration::from_secs(10);

/// The limits on how much of the log is kept.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Retention {
    /// Number of entries applied between two purges.
    pub(crate) snapshot_count: u64,
    /// Number of entries kept below the checkpoint, for slow followers.
    pub(crate) catchup_entries: u64,
    /// Size of the log, in units of `segment_bytes`, above which it is purged regardless of the entry counts;
    /// 0 means no limit. Counts alone do not bound the size, because an entry holds up to 1,024 commands, or
    /// one of several megabytes.
    pub(crate) files_max: u64,
    /// Maximum size of a WAL segment, in bytes.
    pub(crate) segment_bytes: u64,
    /// Number of segments beyond which the log is not kept even for a snapshot transfer.
    pub(crate) segments_max: u64,
}

impl Retention {
    /// Returns how many segments may stay open. Each takes two file descriptors, and together they get half
    /// of the share that the server reserves for files: an eighth of the limit, and at most 4,096.
    pub(crate) fn affordable_segments() -> u64 {
        let limit = rustix::process::getrlimit(rustix::process::Resource::Nofile).current;
        (limit.unwrap_or(u64::MAX) / 32).min(1024)
    }

    /// Returns the size above which the log is purged, and the size up to which it is kept for a follower
    /// that needs it. Both follow the size of the database, but are at least one segment.
    fn byte_limits(&self, database_bytes: u64) -> Option<(u64, u64)> {
        let most = Some(self.files_max.saturating_mul(self.segment_bytes)).filter(|bytes| *bytes > 0)?;
        let database = database_bytes.max(self.segment_bytes);
        let for_followers = database.saturating_mul(DATABASES_FOR_FOLLOWERS);
        Some((database.min(most), for_followers.min(most.saturating_mul(FILES_FOR_FOLLOWERS))))
    }

    /// Whether the log is larger than what is kept for a follower.
    fn exceeds_limit_for_followers(&self, log: &LogStorage, database_bytes: u64) -> bool {
        let limits = self.byte_limits(database_bytes);
        limits.is_some_and(|(_, for_followers)| log.newest_beyond_bytes(for_followers).is_some())
    }

    /// Whether the byte limits alone purge the log.
    fn ignores_count(&self, database_bytes: u64) -> bool {
        database_bytes >= LARGE_DATABASE_BYTES && self.files_max > 0
    }

    /// Returns the newest index that the size limits allow to be purged. `needed_after` is the last index
    /// that the slowest follower has, and `idle_bytes` is the lower size limit of an idle member.
    fn beyond_bytes(
        &self,
        log: &LogStorage,
        database_bytes: u64,
        idle_bytes: Option<u64>,
        needed_after: Option<u64>,
    ) -> Option<u64> {
        let (usual, for_followers) = self.byte_limits(database_bytes)?;
        let wanted = log.newest_beyond_bytes(usual.min(idle_bytes.unwrap_or(usual)))?;
        let harmless = match needed_after {
            None => Some(wanted),
            // A follower needs the whole log.
            Some(0) => None,
            Some(has) => Some(has.min(wanted)),
        };
        harmless.max(log.newest_beyond_bytes(for_followers))
    }
}

/// Returns the index up to which each member has the log, or 0 if that is unknown. The result is empty unless
/// this member leads.
pub(super) fn matched_indexes(raft: &Raft) -> BTreeMap<u64, u64> {
    let data = raft.data_metrics();
    let data = data.borrow_watched();
    let members = data.replication.iter().flatten();
    members.map(|(member, matched)| (*member, matched.as_ref().map_or(0, |id| id.index()))).collect()
}

/// Takes the next step towards a durable checkpoint at `index` and a log without the entries up to it.
/// Returns whether both are done, or `None` if the core has stopped.
pub(super) async fn purge_through(raft: &Raft, storage: &StorageThread, index: u64) -> Option<bool> {
    let (snapshot, purged) = {
        let data = raft.data_metrics();
        let data = data.borrow_watched();
        (data.snapshot.map(|id| id.index()), data.purged.map(|id| id.index()))
    };
    if snapshot < Some(index) {
        storage.checkpoint().await;
        raft.trigger().snapshot().await.ok()?;
    } else if purged < Some(index) {
        raft.trigger().purge_log(index).await.ok()?;
    }
    Some(purged >= Some(index))
}

/// Follows the durable checkpoints until the node stops. When a purge is due, it registers a checkpoint with
/// openraft as its snapshot and purges the log below it.
pub(super) async fn purge_log(
    raft: Raft,
    log: LogStorage,
    store: StoreReader,
    storage: StorageThread,
    network: Network,
    space: Arc<SpaceState>,
    retention: Retention,
) {
    let mut durable = storage.durable();
    let mut last = durable.borrow_and_update().map_or(0, |at| at.index);
    let (mut purged, receivers) = (None, &network.snapshot_receivers);
    loop {
        let is_idle = tokio::select! {
            biased;
            changed = tokio::time::timeout(IDLE_AFTER, durable.changed()) => match changed {
                Ok(Ok(())) => false,
                Ok(Err(_)) => return,
                Err(_) => true,
            },
            () = space.log_is_too_large.notified() => {
                // Request a checkpoint, but do not wait for it. The checkpoint needs disk space itself, so
                // first purge what the previous one covers.
                if store.applied() > *durable.borrow() {
                    storage.request_checkpoint();
                }
                false
            }
            () = log.found_unreadable() => false,
        };
        // Without a durable checkpoint, the log is this member's only durable copy of its entries.
        let Some(at) = *durable.borrow_and_update() else {
            continue;
        };
        let matched = matched_indexes(&raft);
        let slowest = matched.values().copied().min();
        log.evict_up_to(slowest.unwrap_or(at.index).min(at.index));
        let is_due = at.index >= last.saturating_add(retention.snapshot_count);
        let database_bytes = store.size().in_use;
        let retained_bytes = space.decision.borrow().log.retained_bytes;
        let by_space = log.newest_beyond_bytes(retained_bytes);
        let is_oversized = by_space.is_some() || retention.exceeds_limit_for_followers(&log, database_bytes);
        // openraft postpones a purge for as long as an open replication stream needs its entries. If the log
        // is too large, tell those streams to end.
        if let Some(upto) = purged
            && is_oversized
        {
            network.overdue_purge.store(upto, Ordering::Relaxed);
        }
        let idle_bytes = is_idle.then(|| store.tables().encoding_state().disk_bytes);
        // A deleted file takes its space until it is purged, so it counts as beyond the limit.
        let beyond_bytes = |needed_after| {
            let by_limits = retention.beyond_bytes(&log, database_bytes, idle_bytes, needed_after);
            by_limits.max(log.deleted_until())
        };
        // Each bound below is the newest index to purge, and `None` purges nothing. `None` is less than any
        // index, so `min` purges what both bounds allow, and `max` what either demands.
        let by_count = if retention.ignores_count(database_bytes) {
            None
        } else {
            at.index.checked_sub(retention.catchup_entries)
        };
        let usual = by_count.max(beyond_bytes(None));
        let replicated = |peer| {
            let index = *matched.get(&peer)?;
            let lag_bytes = log.bytes_after(index);
            Some(Replicated { index, lag_bytes })
        };
        // The log is kept for a follower that has just received a snapshot. But if that follower falls
        // further behind by more than the size of a snapshot, sending another snapshot is cheaper.
        let setback_bytes_max = database_bytes.max(retention.segment_bytes);
        let spared = usual.max(by_space).map(|usual| receivers.limit(usual, setback_bytes_max, replicated));
        // The configured limits are exceeded for the sake of such a follower. The limits on file descriptors
        // and disk space are not.
        let most = retention.segments_max.saturating_mul(retention.segment_bytes);
        let by_bytes = beyond_bytes(slowest).min(spared.max(log.newest_beyond_bytes(most))).max(by_space);
        if by_space.is_some_and(|index| receivers.release_below(index.min(at.index))) {
            tracing::warn!("the disk has no room for the log that a follower needs after its snapshot");
        }
        let by_count = if is_due || is_idle { by_count.min(spared) } else { None };
        // No limit may purge beyond the checkpoint, even on a full disk. Recovery replays the entries after
        // it. `by_count` is derived from the checkpoint, so it needs no such bound.
        let upto = by_count.max(by_bytes.map(|index| index.min(at.index)));
        // Entries that cannot be read are of no use to any follower.
        let upto = upto.max(log.unreadable_until().map(|index| index.min(at.index)));
        let upto = upto.filter(|index| Some(*index) > purged);
        debug_assert!(upto <= Some(at.index), "purging {upto:?}, beyond the checkpoint at {at}");
        if let Some(upto) = upto {
            receivers.purging(upto);
        } else if !is_due {
            continue;
        }
        if raft.trigger().snapshot().await.is_err() {
            return;
        }
        if is_due {
            last = at.index;
        }
        let Some(upto) = upto else { continue };
        // openraft purges no further than its snapshot, which it builds in the background.
        let wait = raft.wait(Some(SNAPSHOT_WAIT_MAX));
        let covered = wait.metrics(|now| now.snapshot.is_some_and(|id| id.index() >= upto), "snapshot");
        if covered.await.is_err() {
            continue;
        }
        purged = Some(upto);
        kelson_storage::cover!("log_purged");
        tracing::info!(
            applied_index = at.index,
            purge_index = upto,
            "purging the log below a durable checkpoint"
        );
        if raft.trigger().purge_log(upto).await.is_err() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn retention(files_max: u64) -> Retention {
        Retention {
            snapshot_count: 10_000,
            catchup_entries: 5000,
            files_max,
            segment_bytes: 64,
            segments_max: 32,
        }
    }

    #[test]
    fn the_log_is_bounded_by_the_database_and_by_the_flag() {
        let limits = |files_max, database_mib| {
            let retention = retention(files_max);
            retention.byte_limits(database_mib)
        };
        assert_eq!(limits(5, 1), Some((64, 128)));
        assert_eq!(limits(5, 200), Some((200, 400)));
        assert_eq!(limits(5, 8000), Some((320, 1280)));
        assert_eq!(limits(u64::MAX, 8000), Some((8000, 16_000)));
        assert_eq!(limits(0, 1), None);
    }

    #[test]
    fn only_a_large_database_with_a_byte_limit_ignores_the_count() {
        assert!(retention(5).ignores_count(LARGE_DATABASE_BYTES));
        assert!(!retention(5).ignores_count(LARGE_DATABASE_BYTES - 1));
        assert!(!retention(0).ignores_count(LARGE_DATABASE_BYTES));
    }
}
