//! `--compact-near-quota`: the leader discards the oldest history before it fills the quota, or the disks of
//! a quorum.
//!
//! kube-apiserver writes a key before each of its compactions. The NOSPACE alarm refuses that write, so
//! without this task a database that is full of history would stay read-only until an operator compacts it.
//! [`kelson_raft::space`] decides whether to compact, `schedule.rs` decides how far, and this file acts.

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
use super::Member;

/// How often a member checks whether history must go.
const LOOK_EVERY: Duration = Duration::from_secs(1);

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

/// Keeps the database within its quota and its disks as far as discarding history can, for as long as it is
/// run.
pub(crate) async fn run(member: Arc<Member>) {
    let (mut schedule, mut last_deletion) = (Schedule::default(), Instant::now());
    loop {
        // Before the decision, so that a deletion which ends between the two cannot look as if it had freed
        // nothing.
        let (database, now) = (measure(member.reader()), Instant::now());
        let decision = member.node.space_decision();
        schedule.sample(database.revision, now);
        let is_needed = decision.history_fills_quota
            || (decision.history_fills_disks && now - last_deletion >= REPORT_DELAY);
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
            sleep(LOOK_EVERY).await;
        }
    }
}

fn measure(reader: &StoreReader) -> Database {
    let compacted = reader.compacted();
    Database {
        is_deleting: compacted.is_some_and(|revision| !reader.compaction_finished(revision)),
        revision: reader.revision(),
        compacted: compacted.unwrap_or(0),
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
            let cause = if decision.history_fills_quota {
                "the database is near its quota"
            } else {
                "a quorum is short of disk space"
            };
            tracing::warn!(
                revision,
                current_revision = reader.revision(),
                in_use_bytes,
                live_bytes = reader.live_in_use().start(),
                quota_bytes = member.quota_bytes(),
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
