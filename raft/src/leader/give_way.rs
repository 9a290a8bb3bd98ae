//! [`GiveWay`]: the task that transfers the leadership when another voter would serve the cluster better.
//!
//! Raft replaces only a leader that falls silent. One whose disk hangs, or that some members cannot reach, keeps
//! sending heartbeats, and so has to go by itself.

use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use tokio::time::{Instant, MissedTickBehavior};

use super::successor::{Candidate, Choice, choose};
use super::transfer::Transfer;
use crate::health::{EXCHANGE_EVERY, ElectionReason};

/// Publishes this member's health and, while it leads, compares it with its peers'. Also ends a failed transfer.
pub(crate) struct GiveWay {
    pub(crate) transfer: Transfer,
}

impl GiveWay {
    /// Runs until the node stops.
    pub(crate) async fn run(self) {
        let health = &self.transfer.context.health;
        let mut ticks = tokio::time::interval(self.transfer.election_timeout / 4);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut wanted: Option<(ElectionReason, Instant)> = None;
        // The commit index of about an election timeout ago, and a newer one. A successor must have the older.
        let (mut required, mut next) = (0, (0, Instant::now()));
        let mut awaited = None;
        loop {
            let now = ticks.tick().await.max(Instant::now());
            self.transfer.step_down_if_failed();
            let own = health.publish();
            awaited = self.log_stalled_quorum(awaited);
            if now - next.1 >= self.transfer.election_timeout {
                (required, next) = (next.0, (self.committed(), now));
            }
            let is_active = self.transfer.leads() && self.transfer.attempt.lock().is_none();
            let mut choice = None;
            if is_active {
                let voters = self.transfer.voters().len();
                choice = choose(&own, &self.candidates(required), voters);
            }
            health.set_giving_way(choice.is_some_and(|choice| choice.reason != ElectionReason::DiskSlow));
            let Some(choice @ Choice { reason, .. }) = choice else {
                wanted = None;
                continue;
            };
            let since = wanted
                .filter(|(same, _)| *same == reason)
                .map_or(now, |(_, since)| since);
            wanted = Some((reason, since));
            if now - since >= self.patience(reason) {
                wanted = None;
                self.give_way(choice).await;
            }
        }
    }

    /// Returns the stalled peer that this leader's commits wait for, and logs it unless that is `logged`.
    fn log_stalled_quorum(&self, logged: Option<u64>) -> Option<u64> {
        let context = &self.transfer.context;
        let peer = self
            .transfer
            .leads()
            .then(|| context.health.stalled_quorum_member())??;
        if logged != Some(peer) {
            tracing::warn!(
                remote_peer_id = format!("{peer:x}"),
                remote_peer = context.directory.label(peer),
                "writes are waiting: the quorum needs a member whose WAL makes no progress"
            );
        }
        Some(peer)
    }

    /// Returns for how long `reason` must hold. A stall has lasted already, and needs only a fresh report from the
    /// successor. Links come and go one at a time, up to an exchange apart, when a member starts or stops.
    fn patience(&self, reason: ElectionReason) -> Duration {
        match reason {
            ElectionReason::DiskStalled => self.transfer.election_timeout / 2,
            _ => EXCHANGE_EVERY + self.transfer.election_timeout.max(EXCHANGE_EVERY),
        }
    }

    fn committed(&self) -> u64 {
        let data = self.transfer.raft.data_metrics();
        data.borrow_watched().local_committed.map_or(0, |id| id.index())
    }

    /// Returns the responsive voters. They have caught up if they have the log up to `required`.
    fn candidates(&self, required: u64) -> Vec<Candidate> {
        let responsive = self.transfer.context.health.responsive_voters();
        let data = self.transfer.raft.data_metrics();
        let data = data.borrow_watched();
        let matched = |id: &u64| Some(data.replication.as_ref()?.get(id)?.as_ref()?.index());
        let candidates = responsive.into_iter().map(|(id, report)| Candidate {
            id,
            report,
            has_caught_up: matched(&id) >= Some(required),
        });
        candidates.collect()
    }

    async fn give_way(&self, choice: Choice) {
        let Choice {
            reason, successor, ..
        } = choice;
        tracing::warn!(
            transferee_member_id = format!("{successor:x}"),
            transferee = self.transfer.context.directory.label(successor),
            %reason,
            "giving up the leadership"
        );
        if choice.has_caught_up {
            self.transfer.begin(successor, reason).await;
        } else {
            let term = self.transfer.leadership.borrow().term;
            self.transfer.tenure.step_down(term, successor);
        }
    }
}
