//! `--compact-near-quota`: the leader discards the oldest history before it fills the quota, or the disks of
//! a quorum.
//!
//! kube-apiserver writes a key before each of its compactions. The NOSPACE alarm refuses that write, so
//! without this task a database that is full of history would stay read-only until an operator compacts it.
//! [`kelson_raft::space`] decides whether to compact, `schedule.rs` decides how far, and this file acts.
//!
//! If the flag is not given, it is on once kube-apiserver has compacted the store, because that history would
//! be gone within minutes anyway. Before that, or if kube-apiserver's compaction is off, its history is
//! discarded only in the [`reserve`] above the quota, where etcd would refuse all puts. A restored copy that
//! is only read keeps its history, which may be the reason for the restore.

mod schedule;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use kelson_raft::space::ClusterDecision;
use kelson_storage::command::{AlarmKind, Command};
use kelson_storage::error::Rejected;
use kelson_storage::store::StoreReader;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use self::schedule::{Database, Schedule};
use super::{Member, reserve};

/// How often a member checks whether history must go.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// The same while the database's history fills the reserve, where writes can be waiting.
const LOOK_URGENTLY_EVERY: Duration = Duration::from_millis(100);

/// Time after a deletion in which the voters free its pages and report that. Until then their disks look as
/// full as before.
const REPORT_DELAY: Duration = Duration::from_secs(2);

/// The compactions that this member has proposed near the quota, for the metrics and the status page.
#[derive(Debug, Default)]
pub(crate) struct NearQuotaCompactions {
    count: AtomicU64,
    newest: Mutex<Option<Instant>>,
}

impl NearQuotaCompactions {
    /// Returns their number since the process started.
    pub(crate) fn count(&self) -> u64 {
        self.count.load(Ordering::Relaxed)
    }

    /// Returns the time since the newest one.
    pub(crate) fn age(&self) -> Option<Duration> {
        self.newest.lock().map(|at| at.elapsed())
    }
}

/// Whether `--compact-near-quota` is given, or on by default.
pub(crate) fn is_on(member: &Member) -> bool {
    member.limits.compacts_near_quota.unwrap_or_else(|| reserve::has_kubernetes_data(member.reader()))
}

/// Keeps the database within its quota and its disks as far as discarding history can, for as long as it is
/// run.
pub(crate) async fn run(member: Arc<Member>) {
    if member.limits.compacts_near_quota == Some(false) {
        return;
    }
    let mut schedule = Schedule::default();
    let mut last_deletion = Instant::now();
    loop {
        // Before the decision, so that a deletion which ends between the two cannot look as if it had freed
        // nothing.
        let mut database = measure(member.reader());
        let now = Instant::now();
        let decision = member.node.space_decision();
        database.delays_writes = decision.history_delays_writes;
        schedule.sample(database.revision, now);
        let is_near = decision.history_fills_quota
            || (decision.history_fills_disks && now - last_deletion >= REPORT_DELAY);
        let is_needed = match member.limits.compacts_near_quota {
            Some(_) => is_near || decision.history_fills_reserve,
            None => {
                let is_wanted = is_near && reserve::is_compacted_by_kubernetes(member.reader());
                (is_wanted || decision.history_fills_reserve) && is_in_use(&member, decision)
            }
        };
        if is_needed
            && let Some(revision) = schedule.due(&database, now)
            && may_compact(&member)
            && compact(&member, decision, revision).await
        {
            while !member.reader().compaction_finished(revision) {
                member.node.next_space_decision().await;
                schedule.sample(member.reader().revision(), Instant::now());
            }
            last_deletion = Instant::now();
        } else {
            sleep(if decision.history_fills_reserve { LOOK_URGENTLY_EVERY } else { LOOK_EVERY }).await;
        }
    }
}

/// Whether a client has put a key, or may be waiting for a compaction to make room for one.
fn is_in_use(member: &Member, decision: ClusterDecision) -> bool {
    let has_alarm = || member.reader().alarms().iter().any(|(_, kind)| *kind == AlarmKind::NoSpace);
    let refuses_puts = || decision.disks_are_full || (has_alarm() && !member.reserve.is_half_free());
    // The leader does not learn of the writes that its peers refuse.
    let may_be_asked =
        || member.is_asked_for_space.load(Ordering::Relaxed) || member.node.members().len() > 1;
    member.reserve.is_written() || (refuses_puts() && may_be_asked())
}

fn measure(reader: &StoreReader) -> Database {
    let compacted = reader.compacted();
    Database {
        is_deleting: compacted.is_some_and(|revision| !reader.compaction_finished(revision)),
        revision: reader.revision(),
        compacted: compacted.unwrap_or(0),
        delays_writes: false,
    }
}

/// Whether this member leads, and no CORRUPT alarm would refuse a compaction.
fn may_compact(member: &Member) -> bool {
    let is_corrupt = member.reader().alarms().iter().any(|(_, kind)| *kind == AlarmKind::Corrupt);
    member.node.status().is_leader() && !is_corrupt
}

/// Proposes a compaction to `revision`, and returns whether it was applied.
async fn compact(member: &Member, decision: ClusterDecision, revision: u64) -> bool {
    let reader = member.reader();
    let in_use_bytes = reader.projected_in_use();
    let command = Command::Compact { revision: revision.cast_signed() };
    let error = match member.node.propose(command).await.map(|outcome| outcome.result) {
        Ok(Ok(_)) => {
            let cause = if decision.history_fills_quota || decision.history_fills_reserve {
                "the database is near its quota"
            } else {
                "a quorum is short of disk space"
            };
            tracing::warn!(
                revision,
                current_revision = reader.revision(),
                in_use_bytes,
                live_bytes = reader.live_in_use().start(),
                quota_bytes = member.limits.quota_bytes(),
                "compacted history because {cause}"
            );
            let compactions = &member.near_quota;
            compactions.count.fetch_add(1, Ordering::Relaxed);
            *compactions.newest.lock() = Some(Instant::now());
            return true;
        }
        // A client has just compacted further.
        Ok(Err(Rejected::Compacted)) => return false,
        Ok(Err(rejected)) => rejected.to_string(),
        Err(error) => error.to_string(),
    };
    tracing::warn!(revision, error, "failed to compact near the quota");
    false
}
