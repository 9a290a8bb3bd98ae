//! Raises the revision of a cluster's only voter whose data directory is an old copy.
//!
//! Among several voters, the peers detect an old copy and have its lost writes. The only voter would serve,
//! and would use the revisions of the lost writes again. Its archive is the one witness of those writes.
//!
//! The member asks the archive before it serves clients. If the archive is down then, the archiver finds the
//! proof later. A raise is no log entry, and can happen only before consensus starts. So in both cases the
//! member stops its node, declares its directory restored as `--restored` does, and starts again within the
//! same process.
//!
//! The proof is a higher revision in the member's own timeline, or a segment with changes that ends at a
//! boundary which the member has not passed. Before the member serves, a higher revision in a later timeline
//! of the same cluster id counts too.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use kelson_archive::client::User;
use kelson_archive::loss;
use kelson_archive::member::is_sole_voter;
use kelson_archive::object_bucket::ObjectBucket;
use kelson_migration::adoption::etcd_paths;
use kelson_raft::config::RecoveryRevision;
use kelson_raft::node::Node;
use kelson_raft::offline::{declare_restored, has_records, request_raise};
use kelson_shared::base::clock::wall_time;
use kelson_shared::config::Config;
use kelson_storage::disk::Disk;
use kelson_storage::error::Fault;
use kelson_storage::revision::recovery_revision;
use tokio::time::{Instant, sleep, timeout};

/// The time for which a start waits for the archive. It adds to the outage of each restart while the bucket
/// hangs.
const PATIENCE: Duration = Duration::from_secs(3);

/// The time that the remaining work of a stopped member gets to close the database.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(60);

/// Pause between two checks of the database's lock. Whichever task ends last closes the file, so there is no
/// event to wait for.
const CLOSE_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Whether a node has run on the data directory since it was created or restored. Call it before the node
/// starts.
pub(super) fn has_run(config: &Config) -> bool {
    has_records(&(Arc::new(config.disk()) as _), &config.data_dir).unwrap_or(true)
}

/// Whether the member raises its revision if it turns out to be an old copy.
pub(super) fn may_raise(config: &Config) -> bool {
    config.recovery_revision != RecoveryRevision::Kept
}

/// Returns a revision in the archive that `node` has lost, if it must raise its revision for that. The node
/// must have applied its whole log. `has_run` is the result of [`has_run`]: a restore has chosen its revision
/// on purpose, even if that is a lower one. So has a start that was just raised to its `--new-revision`.
pub(super) async fn lost_revision(config: &Config, node: &Node, has_run: bool) -> Option<u64> {
    let location = config.archive.location.as_ref().filter(|_| may_raise(config) && is_sole_voter(node))?;
    let (revision, timeline) = (node.reader().revision(), node.reader().timeline());
    let is_chosen = !has_run || config.recovery_revision == RecoveryRevision::Given(revision);
    if timeline.is_none() && is_chosen {
        return None;
    }
    // The archiver reports the failures of the archive.
    let bucket = ObjectBucket::open(location, User::Member, Vec::new()).ok()?;
    timeout(PATIENCE, loss::later_revision(&bucket, node.cluster_id(), revision, timeline))
        .await
        .ok()?
        .ok()?
}

/// Makes the next start raise the revision of the stopped `node` above `lost`, and returns the setting for
/// that start. The data directory must be locked.
pub(super) fn request(config: &Config, node: &Node, lost: u64) -> Result<RecoveryRevision, Fault> {
    // A joining voter may have been promoted while the node was stopping.
    if !is_sole_voter(node) {
        return Ok(config.recovery_revision);
    }
    // In this order, so that no crash leaves a restored directory without the request.
    request_raise(Arc::new(config.disk()), &config.data_dir)?;
    declare_restored(Arc::new(config.disk()), &config.data_dir)?;
    let now = u64::try_from(wall_time().as_micros()).unwrap_or(0);
    Ok(choose(config.recovery_revision, now, node.reader().revision(), lost))
}

/// Returns a setting that raises the revision `own` above `lost` at the Unix time `now`, in microseconds.
/// `flag` may be left over from an earlier recovery, and a reverted machine's clock may be behind.
fn choose(flag: RecoveryRevision, now: u64, own: u64, lost: u64) -> RecoveryRevision {
    let highest = own.max(lost);
    match flag {
        RecoveryRevision::Given(revision) if revision > recovery_revision(now, highest) => flag,
        _ if recovery_revision(now, own) == recovery_revision(now, highest) => RecoveryRevision::ByClock,
        _ => RecoveryRevision::Given(recovery_revision(now, highest)),
    }
}

/// Waits until this process has closed the database of its stopped node. After a timeout, the next start
/// reports that the database is in use.
pub(super) async fn await_closed_database(config: &Config) {
    let ((database, _), deadline) = (etcd_paths(config), Instant::now() + CLOSE_TIMEOUT);
    let try_lock = || config.disk().open(&database, false)?.try_lock();
    while try_lock().is_err_and(|error: io::Error| error.kind() == io::ErrorKind::WouldBlock)
        && Instant::now() < deadline
    {
        sleep(CLOSE_POLL_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use RecoveryRevision::{ByClock, Given};

    use super::*;

    #[test]
    fn the_new_revision_is_above_the_lost_one_whatever_the_clock_and_the_flag_say() {
        let now = 1_800_000_000_000_000;
        let by_clock = recovery_revision(now, 1);
        assert_eq!(choose(ByClock, now, 5, 9), ByClock);
        assert_eq!(choose(Given(7), now, 5, 9), ByClock);
        assert_eq!(choose(Given(2 * by_clock), now, 5, 9), Given(2 * by_clock));
        assert!(matches!(choose(ByClock, now, 5, by_clock), Given(revision) if revision > by_clock));
    }
}
