//! [`Transfer`]: leadership transfer (Raft thesis 3.10), on request, before a graceful shutdown, and before
//! the leader is removed.

use std::sync::Arc;
use std::time::Duration;

use kelson_storage::revision::LogPosition;
use openraft::Instant as _;
use openraft::async_runtime::WatchReceiver;
use openraft::raft::VoteRequest;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::election::leadership::Leadership;
use crate::error::TransferError;
use crate::health::ElectionReason;
use crate::network::connection::PeerContext;
use crate::state_machine::Raft;
use crate::type_config::{Vote, log_id};

/// Time for which a handover waits for the leadership transfer. Source: etcd bounds its attempt by its
/// request timeout.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(5);

/// Time after which a transfer has failed, in election timeouts. [`Transfer::to`] asks again before then.
const FAILED_AFTER_TIMEOUTS: f32 = 2.25;

/// The newest attempt at a transfer.
#[derive(Clone, Copy)]
pub(crate) struct Attempt {
    term: u64,
    target: u64,
    began: Instant,
}

/// Transfers this member's leadership.
#[derive(Clone)]
pub(crate) struct Transfer {
    pub(crate) id: u64,
    pub(crate) context: Arc<PeerContext>,
    pub(crate) raft: Raft,
    pub(crate) leadership: watch::Receiver<Leadership>,
    pub(crate) election_timeout: Duration,
    pub(crate) request_timeout: Duration,
    pub(crate) attempt: Arc<Mutex<Option<Attempt>>>,
}

impl Transfer {
    /// Transfers leadership to `target` and waits until this member sees it as the leader.
    pub(crate) async fn to(&self, target: u64, reason: ElectionReason) -> Result<(), TransferError> {
        if !self.leads() {
            return Err(TransferError::NotLeader);
        }
        if !self.voters().contains(&target) {
            return Err(TransferError::BadTransferee);
        }
        if target == self.id {
            return Ok(());
        }
        let mut leadership = self.leadership.clone();
        let deadline = Instant::now() + self.request_timeout;
        loop {
            if !self.begin(target, reason).await {
                return Err(TransferError::Timeout);
            }
            // A target that was behind refuses; it is asked again once it has had the time to catch up.
            let attempt = (Instant::now() + 2 * self.election_timeout).min(deadline);
            let moved = leadership.wait_for(|now| now.leader == target);
            match tokio::time::timeout_at(attempt, moved).await {
                Ok(Ok(_)) => return Ok(()),
                Ok(Err(_)) => return Err(TransferError::Timeout),
                Err(_) if Instant::now() >= deadline || !self.leads() => return Err(TransferError::Timeout),
                Err(_) => {}
            }
        }
    }

    /// Stops proposing and asks `target` to campaign. Returns `false` if the node has stopped.
    pub(super) async fn begin(&self, target: u64, reason: ElectionReason) -> bool {
        self.context.health.elections.set_cause(reason);
        *self.attempt.lock() = Some(Attempt {
            term: self.leadership.borrow().term,
            target,
            began: Instant::now(),
        });
        self.raft.trigger().transfer_leader(target).await.is_ok()
    }

    /// Steps down if a transfer has failed and no election has followed.
    ///
    /// openraft never resumes after a transfer has begun, and never lets a leader campaign. If only this member can win,
    /// for example because the target's disk hangs, nobody would lead. A vote for the target in the next term makes it a
    /// follower. That vote elects nobody by itself: the target's own request still has its log checked.
    pub(super) async fn step_down_if_failed(&self) {
        let limit = self.election_timeout.mul_f32(FAILED_AFTER_TIMEOUTS);
        let failed = self
            .attempt
            .lock()
            .take_if(|attempt| attempt.began.elapsed() >= limit);
        let Some(Attempt { term, target, .. }) = failed else {
            return;
        };
        if self.raft.server_metrics().borrow_watched().vote != Vote::new_committed(term, self.id) {
            return;
        }
        kelson_storage::cover!("transfer_failed");
        tracing::warn!(
            transferee_member_id = format!("{target:x}"),
            term,
            "leadership transfer failed; stepping down"
        );
        let term = term + 1;
        let request = VoteRequest {
            vote: Vote::new(term, target),
            last_log_id: Some(log_id(LogPosition { term, index: 0 })),
            leadership_transfer: true,
        };
        // The response waits for an fsync, and this member's disk may hang.
        drop(tokio::time::timeout(self.election_timeout, self.raft.vote(request)).await);
    }

    /// Transfers leadership to the best other voter, if this member leads and there is one. It gives up after
    /// [`HANDOVER_TIMEOUT`], and only logs a failure.
    pub(crate) async fn hand_over(&self, reason: ElectionReason) {
        if !self.leads() {
            tracing::info!("skipped leadership transfer; local server is not leader");
            return;
        }
        let Some(target) = self.transferee() else {
            tracing::info!("skipped leadership transfer for single voting member cluster");
            return;
        };
        let (to, transferee) = (format!("{target:x}"), self.context.directory.label(target));
        tracing::info!(
            transferee_member_id = to,
            transferee,
            "leadership transfer starting"
        );
        match tokio::time::timeout(HANDOVER_TIMEOUT, self.to(target, reason)).await {
            Ok(Ok(())) => tracing::info!(
                transferee_member_id = to,
                transferee,
                "leadership transfer finished"
            ),
            Ok(Err(error)) => {
                tracing::warn!(transferee_member_id = to, transferee, %error, "leadership transfer failed")
            }
            Err(_) => tracing::warn!(
                transferee_member_id = to,
                transferee,
                "leadership transfer failed: timed out"
            ),
        }
    }

    /// Whether this member is the leader and has a quorum.
    pub(super) fn leads(&self) -> bool {
        self.leadership.borrow().leader == self.id
    }

    fn voters(&self) -> Vec<u64> {
        let server = self.raft.server_metrics();
        server.borrow_watched().membership_config.voter_ids().collect()
    }

    /// Returns the voter with the longest log among those that respond. The log alone does not tell: in an idle
    /// cluster a dead member has all of it.
    fn transferee(&self) -> Option<u64> {
        let voters = self.voters();
        let data = self.raft.data_metrics();
        let data = data.borrow_watched();
        let responds = |id: &u64| {
            let acked = data.heartbeat.as_ref().and_then(|acks| acks.get(id)?.as_ref());
            acked.is_some_and(|at| at.elapsed() < self.election_timeout)
        };
        let replication = data.replication.as_ref()?.iter();
        replication
            .filter(|(id, _)| **id != self.id && voters.contains(id))
            .max_by_key(|(id, matched)| (responds(id), **matched))
            .map(|(id, _)| *id)
    }
}
