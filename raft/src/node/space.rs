//! [`SpaceKeeper`]: gathers the facts about this member's space, and carries out what [`decide`] makes of
//! them.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use kelson_storage::disk::DiskSpace;
use kelson_storage::store::{StoreReader, WaitingCompaction};
use kelson_storage::tables::FileUsage;
use openraft::async_runtime::WatchReceiver;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, timeout};

use super::Node;
use super::missing_files::FileCheck;
use super::purge::matched_indexes;
use crate::environment::Environment;
use crate::health::Health;
use crate::log::LogStorage;
use crate::space::decision::{Data, Decision, Facts, LongReads, Pressure, decide};
use crate::space::holds::Holds;
use crate::space::intake::Intake;
use crate::space::lag::{LagTracker, LogState};
use crate::space::{ClusterDecision, Hold};
use crate::state_machine::Raft;
use crate::state_machine::storage_thread::StorageThread;

/// Interval between two decisions while space is plentiful.
const DECIDE_EVERY: Duration = Duration::from_secs(1);

/// Interval between two decisions while a few seconds of writes could use up the space.
const DECIDE_URGENTLY_EVERY: Duration = Duration::from_millis(100);

/// Time after which a hurried compaction returns to its usual pace, unless space is still short. An append
/// also waits for space at most this long, so that stalled housekeeping does not stop replication.
const HURRY_MAX: Duration = Duration::from_secs(5);

/// The newest decision, for the node's other tasks and for the server.
#[derive(Default)]
pub(crate) struct SpaceState {
    /// What the decision was made from.
    facts: Mutex<Facts>,
    quota_bytes: Mutex<Option<u64>>,
    quota_reserve_bytes: AtomicU64,
    pub(super) decision: watch::Sender<Decision>,
    /// [`ClusterDecision::write_bytes_per_second`], or 0. Every write reads it.
    write_rate: AtomicU64,
    /// Wakes the purge of a log that exceeds its limit.
    pub(super) log_is_too_large: Notify,
    pub(super) intake: Arc<Intake>,
    /// Ends the pause between two decisions.
    decide_now: Notify,
}

impl SpaceState {
    /// Measures the database as the quota counts it.
    fn data(&self, store: &StoreReader) -> Data {
        let is_deleting = store.compacted().is_some_and(|revision| !store.compaction_finished(revision));
        // In this order, a put between the two reads counts as live, and not as history.
        let (in_use_bytes, live_bytes) = (store.projected_in_use(), store.live_in_use().into_inner());
        let has_alarm = !store.quota_alarms().is_empty();
        Data {
            quota_bytes: *self.quota_bytes.lock(),
            quota_reserve_bytes: self.quota_reserve_bytes.load(Ordering::Relaxed),
            in_use_bytes,
            live_bytes,
            has_alarm,
            is_deleting,
        }
    }
}

impl Node {
    /// Sets the quota that this member's decisions about space assume, in bytes. There is none by default.
    pub fn set_quota(&self, bytes: Option<u64>) {
        *self.inner.space.quota_bytes.lock() = bytes;
    }

    /// Sets the bytes above the quota that the server lets writes use. There are none by default.
    pub fn set_quota_reserve(&self, bytes: u64) {
        self.inner.space.quota_reserve_bytes.store(bytes, Ordering::Relaxed);
    }

    /// Returns what the cluster must do about space, given the database's present size and the newest
    /// measurements of the disks.
    pub fn space_decision(&self) -> ClusterDecision {
        let mut facts = self.inner.space.facts.lock().clone();
        facts.data = self.inner.space.data(self.reader());
        decide(&facts).cluster
    }

    /// Waits for this member's next measurement of the space, and returns what the cluster must do about it.
    pub async fn next_space_decision(&self) -> ClusterDecision {
        let mut decisions = self.inner.space.decision.subscribe();
        decisions.changed().await.expect("the node owns the sender");
        decisions.borrow().cluster
    }

    /// Returns the newest [`ClusterDecision::write_bytes_per_second`]. It takes no lock.
    pub fn write_bytes_per_second(&self) -> Option<u64> {
        Some(self.inner.space.write_rate.load(Ordering::Relaxed)).filter(|rate| *rate > 0)
    }

    /// Returns the newest [`ClusterDecision::disks_are_full`].
    pub fn disks_are_full(&self) -> bool {
        self.inner.space.decision.borrow().cluster.disks_are_full
    }

    /// Returns how close this member's database is to filling its volume: 0 if there is enough space, 1 if it
    /// is short, 2 if less than twice the reserve is left, and 3 if puts no longer fit.
    pub fn space_pressure(&self) -> u8 {
        match self.inner.space.decision.borrow().room.pressure {
            Pressure::None => 0,
            Pressure::Short => 1,
            Pressure::Critical => 2,
            Pressure::Full => 3,
        }
    }

    /// Returns the number of appends whose acknowledgement this member is holding back.
    pub fn paced_appends(&self) -> u64 {
        u64::try_from(self.inner.health.paced_appends.get()).unwrap_or(0)
    }

    /// Returns the newest measurements of the file systems of the database and of the log, in that order.
    pub fn volumes(&self) -> [Option<DiskSpace>; 2] {
        let facts = self.inner.space.facts.lock();
        [facts.data_volume, facts.log_volume]
    }

    /// Registers a reader that is about to pin the newest checkpoint. `name` describes it in the log.
    pub fn hold_checkpoint(&self, name: &'static str) -> Hold {
        self.inner.holds.register(name)
    }
}

/// The task that keeps a member within its space.
pub(super) struct SpaceKeeper {
    pub(super) environment: Environment,
    /// The directories of the database and of the log.
    pub(super) directories: [PathBuf; 2],
    pub(super) raft: Raft,
    pub(super) store: StoreReader,
    pub(super) storage: StorageThread,
    pub(super) log: LogStorage,
    pub(super) health: Arc<Health>,
    pub(super) holds: Arc<Holds>,
    pub(super) state: Arc<SpaceState>,
}

impl SpaceKeeper {
    /// Runs until the node stops.
    pub(super) async fn run(self) {
        let admitting = self.state.intake.serve(|| timeout(HURRY_MAX, self.release_space()));
        tokio::join!(biased; self.keep_deciding(), self.keep_hurrying(), admitting);
    }

    async fn keep_deciding(&self) {
        let (mut read_wait, mut lag) = (None, LagTracker::default());
        let mut files = FileCheck::new(self.log.clone(), self.store.clone(), self.storage.clone());
        loop {
            self.find_lagging_followers(&mut lag);
            let logged_bytes = self.state.intake.logged_bytes();
            let facts = self.gather(&mut read_wait, &mut files).await;
            let decision = decide(&facts);
            self.give_up(&facts, &decision, read_wait.as_ref());
            let is_urgent = facts.data.is_deleting
                || decision.cluster.history_fills_quota
                || decision.cluster.history_fills_reserve
                || decision.cluster.write_bytes_per_second.is_some()
                || decision.room.bytes.is_some_and(|bytes| bytes < DiskSpace::PACED_BELOW_BYTES);
            self.state.intake.renew(logged_bytes, decision.intake_bytes);
            self.publish(facts, decision);
            let pause = if is_urgent { DECIDE_URGENTLY_EVERY } else { DECIDE_EVERY };
            let _ = timeout(pause, self.state.decide_now.notified()).await;
        }
    }

    fn find_lagging_followers(&self, tracker: &mut LagTracker) {
        let matched = matched_indexes(&self.raft);
        let term = self.raft.server_metrics().borrow_watched().vote.leader_id.term;
        let purged = self.raft.data_metrics().borrow_watched().purged.map_or(0, |id| id.index());
        let committed = self.store.applied().map_or(0, |at| at.index);
        let log = LogState { term, committed, purged };
        *self.health.lagging_followers.lock() = tracker.lagging(log, matched, Instant::now());
    }

    /// Measures the space. The check of the `files` shares its job on the blocking pool.
    async fn gather(&self, read_wait: &mut Option<ReadWait>, files: &mut FileCheck) -> Facts {
        // What is released during the measurement must not seem to be neither free nor releasable.
        let (was_rewriting, log_bytes) = (self.storage.is_rewriting(), self.log.file_bytes());
        // What is written during the measurement must count as pending, because the free space may not
        // reflect it.
        let checkpoint = self.storage.durable().borrow().map_or(0, |at| at.index);
        let (disk, directories) = (self.environment.disk.clone(), self.directories.clone());
        // A network file system may take long to respond.
        let check_files = files.next();
        let measure =
            move || Ok((check_files(), directories.map(|directory| DiskSpace::of(&*disk, &directory))));
        let (finding, [data_volume, log_volume]) =
            self.environment.executor.blocking(measure).await.unwrap_or_default();
        files.record(finding);
        let (usage, data) = (self.store.tables().file_usage(), self.state.data(&self.store));
        let leader = self.raft.server_metrics().borrow_watched().current_leader;
        let (is_voter, other_voters) = self.health.rooms_of_voters(leader);
        Facts {
            data_volume,
            log_volume,
            log_bytes: log_bytes.max(self.log.file_bytes()),
            segment_bytes: self.environment.wal_segment_bytes,
            used_bytes: usage.used_bytes,
            reusable_bytes: usage.reusable_bytes,
            pending_bytes: self.log.bytes_after(checkpoint),
            is_rewriting: was_rewriting || self.storage.is_rewriting(),
            data,
            pinned: self.holds.pinned(usage),
            long_reads: ReadWait::follow(read_wait, self.store.waiting_compaction(), usage, data),
            is_voter,
            other_voters,
        }
    }

    fn give_up(&self, facts: &Facts, decision: &Decision, read_wait: Option<&ReadWait>) {
        let free_bytes = decision.room.bytes;
        self.log.limit_files(decision.log.file_bytes);
        if self.log.newest_beyond_bytes(decision.log.retained_bytes).is_some() {
            self.state.log_is_too_large.notify_one();
        }
        if decision.gives_up_oldest_hold
            && let Some(reader) = self.holds.give_up_oldest()
        {
            let pinned_bytes = facts.pinned.bytes;
            tracing::warn!(
                reader,
                pinned_bytes,
                free_bytes,
                "giving up a snapshot, because the disk is short of space"
            );
        }
        if decision.gives_up_long_reads
            && let Some(wait) = read_wait
        {
            tracing::warn!(
                revision = wait.compaction.revision,
                idle = ?wait.advanced.elapsed(),
                in_use_bytes = facts.data.in_use_bytes,
                free_bytes,
                "giving up the long reads that hold up a compaction"
            );
            self.store.expire_reads_before(wait.compaction);
        }
    }

    fn publish(&self, facts: Facts, decision: Decision) {
        let volumes = facts.data_volume.into_iter().chain(facts.log_volume);
        let fuller = volumes.min_by_key(|space| space.free_permille());
        self.log.disk().set_space(fuller, decision.room);
        let rate = decision.cluster.write_bytes_per_second.unwrap_or(0);
        self.state.write_rate.store(rate, Ordering::Relaxed);
        *self.state.facts.lock() = facts;
        self.state.decision.send_replace(decision);
    }

    /// Releases the space that the committed entries hold: in the log, and in the rows that their compactions
    /// discard. Returns `None` if the node stops.
    async fn release_space(&self) -> Option<()> {
        // The core answers this after the appends that it has been given.
        let committed = self.raft.with_raft_state(|state| state.local_committed().map(|id| id.index()));
        let (committed, wait) = (committed.await.ok()?, self.raft.wait(None));
        wait.applied_index_at_least(committed, "release space").await.ok()?;
        self.storage.checkpoint().await;
        self.decide_again().await?;
        // Deleting rows can take seconds, and does not help if only the log lacks space.
        if self.state.decision.borrow().hurries {
            self.storage.reclaim(self.deletable_compaction()).await?;
        }
        self.decide_again().await
    }

    async fn decide_again(&self) -> Option<()> {
        let mut decisions = self.state.decision.subscribe();
        self.state.decide_now.notify_one();
        decisions.changed().await.ok()
    }

    /// Returns the revision of the newest compaction, unless long reads keep its rows from being deleted.
    fn deletable_compaction(&self) -> Option<u64> {
        let waits_for_reads = self.store.waiting_compaction().is_some();
        if waits_for_reads { None } else { self.store.compacted() }
    }

    /// Deletes compacted rows and frees their pages at full speed, whenever the decision asks for that and
    /// there may be some.
    async fn keep_hurrying(&self) {
        let (mut decisions, mut done) = (self.state.decision.subscribe(), None);
        while decisions.changed().await.is_ok() {
            if !decisions.borrow_and_update().hurries {
                done = None;
                continue;
            }
            let target = self.deletable_compaction();
            let work = Some((target, self.holds.count()));
            if work != done {
                self.storage.free_pages();
                if timeout(HURRY_MAX, self.storage.reclaim(target)).await.is_ok() {
                    done = work;
                }
            }
        }
    }
}

/// One compaction's wait for long reads.
struct ReadWait {
    compaction: WaitingCompaction,
    began: Instant,
    advanced: Instant,
    /// The bytes of the database's pages when the wait began.
    used_bytes: u64,
    /// The bytes that counted against the quota when the wait began.
    in_use_bytes: u64,
}

impl ReadWait {
    /// Updates `wait` with the `compaction` that is waiting now, and returns what that wait has cost so far.
    fn follow(
        wait: &mut Option<Self>,
        compaction: Option<WaitingCompaction>,
        usage: FileUsage,
        data: Data,
    ) -> Option<LongReads> {
        wait.take_if(|wait| compaction.is_none_or(|waiting| waiting.revision != wait.compaction.revision));
        let (compaction, now) = (compaction?, Instant::now());
        let wait = wait.get_or_insert(Self {
            compaction,
            began: now,
            advanced: now,
            used_bytes: usage.used_bytes,
            in_use_bytes: data.in_use_bytes,
        });
        if wait.compaction != compaction {
            (wait.compaction, wait.advanced) = (compaction, now);
        }
        Some(LongReads {
            waited: now - wait.began,
            idle: now - wait.advanced,
            disk_bytes: usage.used_bytes.saturating_sub(wait.used_bytes),
            quota_bytes: data.in_use_bytes.saturating_sub(wait.in_use_bytes),
        })
    }
}
