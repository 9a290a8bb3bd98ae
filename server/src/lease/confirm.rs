//! Batched leadership confirmation: requests that arrive while a quorum round is in flight share the next
//! round. A round also reads the leader's log to its end. It never waits for apply.

use std::time::Duration;

use kelson_storage::mutant;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{sleep, timeout};

use super::LeaseError;
use super::host::Host;

/// How long the leader may take to apply what it has committed. Source: etcd `applyTimeout`.
const APPLY_WAIT_MAX: Duration = Duration::from_secs(1);

/// How often to look at the applied position when nobody reports that it has moved.
const APPLY_POLL: Duration = Duration::from_millis(10);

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

type Proof = Result<Confirmed, LeaseError>;

/// Who waits for a proof. Bounded by the questions under way.
pub(crate) type Asking = mpsc::UnboundedSender<oneshot::Sender<Proof>>;

/// Asks for a proof of a round that begins after this call.
pub(crate) async fn ask(asking: &Asking) -> Proof {
    let (answer, proof) = oneshot::channel();
    asking.send(answer).map_err(|_gone| LeaseError::Stopped)?;
    proof.await.map_err(|_gone| LeaseError::Stopped)?
}

/// Runs round after round for those who ask, until nobody can ask any more.
pub(crate) async fn run_rounds<H: Host>(
    host: &H,
    mut questions: mpsc::UnboundedReceiver<oneshot::Sender<Proof>>,
) {
    while let Some(first) = questions.recv().await {
        let mut sharing = vec![first];
        while let Ok(next) = questions.try_recv() {
            sharing.push(next);
        }
        let proof = round(host).await;
        for question in sharing {
            // Whoever does not wait any more needs no answer.
            let _ = question.send(proof);
        }
    }
}

async fn round<H: Host>(host: &H) -> Proof {
    let (term, committed) = leadership(host).await.ok_or(LeaseError::NotPrimary)?;
    let last = host.refresh(term).await.ok_or(LeaseError::NotPrimary)?;
    Ok(Confirmed {
        term,
        committed,
        last,
    })
}

/// Returns the term and the commit index if a quorum confirms that this member leads.
async fn leadership<H: Host>(host: &H) -> Option<(u64, u64)> {
    if mutant!("M39") {
        // Nobody is asked whether this member still leads.
        let status = host.status();
        return status.is_leader().then_some((status.term, status.committed));
    }
    // Without a quorum there is no answer at all.
    let confirming = timeout(host.election_timeout() * 2, host.confirm_commit());
    confirming.await.ok().flatten()
}

/// Waits up to [`APPLY_WAIT_MAX`] until the entries up to `committed` are applied.
pub(crate) async fn wait_for_apply<H: Host>(host: &H, committed: u64) -> Result<(), LeaseError> {
    let applying = timeout(APPLY_WAIT_MAX, until_applied(host, committed));
    applying.await.map_err(|_elapsed| LeaseError::ApplyTimeout)
}

async fn until_applied<H: Host>(host: &H, committed: u64) {
    let mut moves = host.applied_revisions();
    while host.applied().map_or(0, |at| at.index) < committed {
        tokio::select! {
            biased;
            _ = moves.changed() => {}
            () = sleep(APPLY_POLL) => {}
        }
    }
}
