//! Writes lease checkpoints: the remaining TTL of each lease that is not being renewed. A new leader
//! continues from it. `expiry.rs` decides when a lease is due for one.
//!
//! Three rules keep a checkpoint from ending a lease early:
//!
//! * A renewal is acknowledged only once an entry that clears the checkpoint is committed.
//! * One task appends all these entries, each at most once, so a checkpoint cannot overtake its clearing.
//! * A checkpoint takes two entries. The first marks the lease, and apply ignores the second for an unmarked
//!   one. A lease that is granted under the same id after the leader has read the deadline is therefore not
//!   affected.
//!
//! A change of the leader still extends a lease that the leader had not renewed, such as that of a Kubernetes
//! Event: by the time since its checkpoint, about 2 s, and the time without a leader. A leader that lasts for
//! less than the time between two checkpoints writes none. A leader writes at most 2,000 checkpoints a
//! second, so that time grows above 10,000 idle leases. A holder that renews steadily causes no write.
//!
//! Unlike in etcd, checkpoints are on by default, and always persisted. A leader with
//! `--feature-gates=LeaseCheckpoint=false` writes no new ones, but still honors and clears those that exist.

use std::time::Duration;

use kelson_storage::command::LeaseCheckpoint;
use kelson_storage::feature_level::FeatureLevel;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::confirm;
use super::host::Host;
use super::keeper::Shared;

/// Most leases in one entry. Source: etcd `maxLeaseCheckpointBatchSize`.
pub(crate) const BATCH_LEASES_MAX: usize = 1000;

/// Time between two batches of checkpoints. Their entries bypass the limit on unapplied ones, so their rate
/// needs a limit of its own. That also limits the clearings, which need a checkpoint and are not delayed.
/// Source: the period of etcd's lessor.
const CHECK_EVERY: Duration = Duration::from_millis(500);

/// Pause after a clearing has failed.
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// A renewal that waits until the checkpoint of its lease is cleared.
pub(crate) struct Clearing {
    pub(crate) id: i64,
    /// The term in which the renewal was confirmed.
    pub(crate) term: u64,
    /// Dropped when the attempt has ended, successfully or not.
    pub(crate) ended: oneshot::Sender<()>,
}

/// Writes and clears checkpoints until the keeper is gone. `clearings` is bounded by the renewals in flight.
pub(crate) async fn run<H: Host>(shared: &Shared<H>, mut clearings: mpsc::UnboundedReceiver<Clearing>) {
    let mut next_check = Instant::now() + CHECK_EVERY;
    loop {
        let mut waiting = Vec::new();
        match timeout_at(next_check, clearings.recv_many(&mut waiting, BATCH_LEASES_MAX)).await {
            Ok(0) => return,
            Ok(_) => {
                if clear(shared, waiting).await.is_none() {
                    sleep(RETRY_DELAY).await;
                }
            }
            Err(_elapsed) => {}
        }
        // Holders wait for the clearings, and nobody waits for a checkpoint. On a slow disk, each batch would
        // also give the holders that are still to come a checkpoint to clear.
        if Instant::now() >= next_check && clearings.is_empty() {
            write(shared).await;
            next_check = Instant::now() + CHECK_EVERY;
        }
    }
}

async fn clear<H: Host>(shared: &Shared<H>, mut waiting: Vec<Clearing>) -> Option<()> {
    let term = waiting.iter().map(|clearing| clearing.term).max()?;
    waiting.retain(|clearing| clearing.term == term && !clearing.ended.is_closed());
    let mut ids: Vec<i64> = waiting.iter().map(|clearing| clearing.id).collect();
    ids.sort_unstable();
    ids.dedup();
    let (_, committed) = confirm::leadership(&shared.host).await.filter(|(led, _)| *led == term)?;
    shared.host.refresh(term).await?;
    // A renewal waits for any clearing that is not committed. So with a needless one, two renewals of a lease
    // would keep each other waiting.
    let has_checkpoint = |id: &&i64| {
        let is_written = shared.state.lock().expiry.has_checkpoint(**id);
        is_written || shared.host.checkpoint_after_log(**id, committed).is_some()
    };
    let needed = ids.iter().filter(has_checkpoint);
    let cleared: Vec<_> = needed.map(|id| (*id, LeaseCheckpoint::Clear)).collect();
    // Leaving level 3 has cleared them all.
    if !cleared.is_empty() && shared.host.level_after_log()? >= FeatureLevel::Three {
        commit(&shared.host, term, cleared).await?;
    }
    shared.state.lock().expiry.cleared(term, &ids, Instant::now());
    Some(())
}

/// Writes one batch of due checkpoints. Returns `None` if it has given up, and a later batch then makes up
/// for it.
async fn write<H: Host>(shared: &Shared<H>) -> Option<()> {
    let host = &shared.host;
    let (term, ids) = {
        let expiry = &shared.state.lock().expiry;
        (expiry.term()?, expiry.idle(Instant::now(), BATCH_LEASES_MAX))
    };
    if ids.is_empty() {
        return Some(());
    }
    may_write(host, term).await?;
    let marks = ids.iter().map(|id| (*id, LeaseCheckpoint::Mark));
    commit(host, term, marks.collect()).await?;
    // A revocation before the marks is now in the view of the log, among the changes, or known to the
    // deadlines.
    may_write(host, term).await?;
    if !shared.changes.lock().is_empty() {
        return None;
    }
    let remaining = {
        let expiry = &mut shared.state.lock().expiry;
        expiry.checkpoint(term, &ids, Instant::now(), |id| host.has_revocation(id))
    };
    let checkpoints = remaining.into_iter();
    let checkpoints = checkpoints.map(|(id, seconds)| (id, LeaseCheckpoint::Remaining(seconds)));
    let checkpoints: Vec<_> = checkpoints.collect();
    if !checkpoints.is_empty() {
        commit(host, term, checkpoints).await?;
    }
    Some(())
}

/// Reads the log, and returns `None` unless the level after it has checkpoints.
async fn may_write<H: Host>(host: &H, term: u64) -> Option<()> {
    host.refresh(term).await?;
    (host.level_after_log()? >= FeatureLevel::Three).then_some(())
}

/// Returns `None` if the entry is not known to be committed.
async fn commit<H: Host>(host: &H, term: u64, leases: Vec<(i64, LeaseCheckpoint)>) -> Option<()> {
    let committing = timeout(host.request_timeout(), host.commit_lease_checkpoints(term, leases));
    committing.await.ok()?.then_some(())
}
