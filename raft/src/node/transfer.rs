//! Leadership transfer (Raft thesis 3.10), on request and before a graceful shutdown.

use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use tokio::time::Instant;

use super::Node;
use crate::error::TransferError;

/// Time for which a shutdown waits for the leadership transfer. Source: etcd bounds its attempt by its
/// request timeout.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(5);

impl Node {
    /// Transfers leadership to `target` and waits until this member sees it as the leader.
    ///
    /// # Errors
    /// This node is not the leader, `target` is not a voter, or the transfer did not complete in time.
    pub async fn transfer_leader(&self, target: u64) -> Result<(), TransferError> {
        if self.status().leader != self.id() {
            return Err(TransferError::NotLeader);
        }
        let is_voter = {
            let server = self.inner.raft.server_metrics();
            let server = server.borrow_watched();
            server.membership_config.voter_ids().any(|voter| voter == target)
        };
        if !is_voter {
            return Err(TransferError::BadTransferee);
        }
        if target == self.id() {
            return Ok(());
        }
        let mut leadership = self.inner.leadership.clone();
        let deadline = Instant::now() + self.request_timeout();
        loop {
            if self.inner.raft.trigger().transfer_leader(target).await.is_err() {
                return Err(TransferError::Timeout);
            }
            // A target that was behind refuses; it is asked again once it has had the time to catch up.
            let attempt = (Instant::now() + 2 * self.inner.config.election_timeout).min(deadline);
            let moved = leadership.wait_for(|now| now.leader == target);
            match tokio::time::timeout_at(attempt, moved).await {
                Ok(Ok(_)) => return Ok(()),
                Ok(Err(_)) => return Err(TransferError::Timeout),
                Err(_) if Instant::now() >= deadline => return Err(TransferError::Timeout),
                Err(_) if self.inner.leadership.borrow().leader != self.id() => {
                    return Err(TransferError::Timeout);
                }
                Err(_) => {}
            }
        }
    }

    /// Transfers leadership to the voter with the longest replicated log, if this node leads a cluster of
    /// several voters. It gives up after 5 s, and only logs a failure.
    pub async fn hand_over(&self) {
        if !self.status().is_leader() {
            tracing::info!("skipped leadership transfer; local server is not leader");
            return;
        }
        let Some(target) = self.transferee() else {
            tracing::info!("skipped leadership transfer for single voting member cluster");
            return;
        };
        let to = format!("{target:x}");
        tracing::info!(transferee_member_id = to, "leadership transfer starting");
        match tokio::time::timeout(HANDOVER_TIMEOUT, self.transfer_leader(target)).await {
            Ok(Ok(())) => tracing::info!(transferee_member_id = to, "leadership transfer finished"),
            Ok(Err(error)) => tracing::warn!(transferee_member_id = to, %error, "leadership transfer failed"),
            Err(_) => tracing::warn!(transferee_member_id = to, "leadership transfer failed: timed out"),
        }
    }

    fn transferee(&self) -> Option<u64> {
        let data = self.inner.raft.data_metrics();
        let replication = data.borrow_watched().replication.clone()?;
        let server = self.inner.raft.server_metrics();
        let voters: Vec<u64> = server.borrow_watched().membership_config.voter_ids().collect();
        replication
            .into_iter()
            .filter(|(id, _)| *id != self.id() && voters.contains(id))
            .max_by_key(|(_, matched)| *matched)
            .map(|(id, _)| id)
    }
}
