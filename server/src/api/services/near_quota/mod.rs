//! `--compact-near-quota`: the leader discards the oldest history before it fills the database.
//!
//! kube-apiserver writes a key before each of its compactions. The NOSPACE alarm refuses that write, so without this task a database
//! that is full of history would stay read-only until an operator compacts it. `schedule.rs` decides, and this file acts.

mod schedule;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use kelson_storage::command::{AlarmKind, Command};
use kelson_storage::error::Rejected;
use kelson_storage::store::StoreReader;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout};

use self::schedule::{Database, Schedule};
use super::ServiceContext;

/// How often a member compares its database with the quota.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// Time for which a long read may hold up a compaction while the alarm refuses all writes. With the time that the alarm then takes to
/// clear, writes resume within a minute.
const READ_GRACE: Duration = Duration::from_secs(15);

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

/// Keeps the database below `quota_bytes` as far as discarding history can, for as long as it is run.
pub(crate) async fn run(context: Arc<ServiceContext>, quota_bytes: u64) {
    let mut schedule = Schedule::default();
    // Since when an alarm has refused writes while this member lacks room.
    let mut refusing_since = None;
    loop {
        let (database, now) = (measure(context.reader(), quota_bytes), Instant::now());
        schedule.sample(database.revision, now);
        let is_refusing = database.has_quota_alarm && database.lacks_room();
        refusing_since = is_refusing.then(|| refusing_since.unwrap_or(now));
        if database.is_deleting && database.lacks_room() {
            if refusing_since.is_some_and(|since| now - since >= READ_GRACE) {
                context.reader().stop_waiting_for_reads();
            }
            // Writes are refused, or soon will be, so the deletion must not pause. A long read can hold it up for minutes, and
            // the time limit keeps the samples going meanwhile.
            if timeout(LOOK_EVERY, context.node.finish_compaction()).await == Ok(false) {
                return;
            }
            continue;
        }
        let has_compacted = match schedule.due(&database, now) {
            Some(revision) if may_compact(&context) => compact(&context, &database, revision).await,
            _ => false,
        };
        if !has_compacted {
            sleep(LOOK_EVERY).await;
        }
    }
}

fn measure(reader: &StoreReader, quota_bytes: u64) -> Database {
    let compacted = reader.compacted();
    Database {
        quota_bytes,
        // Before the size, so that a deletion which ends between the two reads cannot look as if it had freed nothing.
        is_deleting: compacted.is_some_and(|revision| !reader.compaction_finished(revision)),
        // In this order, a put between the two reads counts as live, and not as history.
        in_use_bytes: reader.projected_in_use(),
        live_bytes: reader.live_in_use(),
        has_quota_alarm: !reader.quota_alarms().is_empty(),
        revision: reader.revision(),
        compacted: compacted.unwrap_or(0),
    }
}

/// Whether this member leads, and no CORRUPT alarm would refuse a compaction.
fn may_compact(context: &ServiceContext) -> bool {
    let is_corrupt = context
        .reader()
        .alarms()
        .iter()
        .any(|(_, kind)| *kind == AlarmKind::Corrupt);
    context.node.status().is_leader() && !is_corrupt
}

/// Proposes a compaction to `revision`, and returns whether it was applied.
async fn compact(context: &ServiceContext, database: &Database, revision: u64) -> bool {
    let command = Command::Compact {
        revision: revision.cast_signed(),
    };
    let error = match context.node.propose(command).await.map(|outcome| outcome.result) {
        Ok(Ok(_)) => {
            tracing::warn!(
                revision,
                current_revision = database.revision,
                in_use_bytes = database.in_use_bytes,
                live_bytes = database.live_bytes.start(),
                quota_bytes = database.quota_bytes,
                "compacted history because the database is near its quota"
            );
            let compactions = &context.shared.near_quota;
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
