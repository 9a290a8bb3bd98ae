//! Batched leadership confirmation: requests that arrive while a quorum round is in flight share the next
//! round. A round also reads the leader's log to its end. It never waits for apply.

use std::time::Duration;

use kelson_storage::mutant;
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

use super::LeaseError;
use super::host::Host;

/// How long the leader may take to apply what it has committed. Source: etcd `applyTimeout`.
const APPLY_WAIT_MAX: Duration = Duration::from_secs(1);

/// The leader's log at a time after a request arrived.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Confirmed {
    /// The term that this member led.
    pub(crate) term: u64,
    /// An index that covers everything that was committed before the request.
    pub(crate) committed: u64,
    /// Index of the last entry. [`Host::forecast`] knows the lease commands up to it.
    pub(crate) last: u64,
}

type Confirmation = Result<Confirmed, LeaseError>;

/// The queue of requests that wait for a round. The requests in flight bound it.
pub(crate) type RoundQueue = mpsc::UnboundedSender<oneshot::Sender<Confirmation>>;

/// Returns the result of a round that begins after this call.
pub(crate) async fn confirm(rounds: &RoundQueue) -> Confirmation {
    let (answer, confirmation) = oneshot::channel();
    rounds.send(answer).map_err(|_gone| LeaseError::Stopped)?;
    confirmation.await.map_err(|_gone| LeaseError::Stopped)?
}

/// Runs rounds for the queued requests, until the queue is closed.
pub(crate) async fn run_rounds<H: Host>(
    host: &H,
    mut requests: mpsc::UnboundedReceiver<oneshot::Sender<Confirmation>>,
) {
    while let Some(first) = requests.recv().await {
        let mut sharing = vec![first];
        while let Ok(next) = requests.try_recv() {
            sharing.push(next);
        }
        let confirmation = round(host).await;
        for request in sharing {
            // The request may have been cancelled.
            let _ = request.send(confirmation);
        }
    }
}

async fn round<H: Host>(host: &H) -> Confirmation {
    let (term, committed) = leadership(host).await.ok_or(LeaseError::NotPrimary)?;
    let last = host.refresh(term).await.ok_or(LeaseError::NotPrimary)?;
    Ok(Confirmed { term, committed, last })
}

/// Returns the term and the commit index if a quorum confirms that this member leads.
pub(super) async fn leadership<H: Host>(host: &H) -> Option<(u64, u64)> {
    // Mutant: a deposed leader serves keepalives without a quorum's confirmation.
    if mutant!("stale-leader-renews") {
        let status = host.status();
        return status.is_leader().then_some((status.term, status.committed));
    }
    // Without a quorum the confirmation never completes.
    let confirming = timeout(host.election_timeout() * 2, host.confirm_commit());
    confirming.await.ok().flatten()
}

/// Waits up to [`APPLY_WAIT_MAX`] until the entries up to `committed` are applied.
pub(crate) async fn wait_for_apply<H: Host>(host: &H, committed: u64) -> Result<(), LeaseError> {
    match timeout(APPLY_WAIT_MAX, host.wait_for_applied(committed)).await {
        Ok(true) => Ok(()),
        Ok(false) => Err(LeaseError::NotPrimary),
        Err(_elapsed) => Err(LeaseError::ApplyTimeout),
    }
}
