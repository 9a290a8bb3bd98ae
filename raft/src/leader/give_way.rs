//! [`GiveWay`]: the task that transfers the leadership when another voter would serve the cluster better.
//!
//! Raft replaces only a leader that falls silent. One whose disk hangs, or that some members cannot reach, keeps
//! sending heartbeats, and so has to go by itself.

use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use tokio::time::{Instant, MissedTickBehavior};

use super::successor::{Candidate, choose};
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
        loop {
            let now = ticks.tick().await.max(Instant::now());
            self.transfer.step_down_if_failed().await;
            let own = health.publish();
            if now - next.1 >= self.transfer.election_timeout {
                (required, next) = (next.0, (self.committed(), now));
            }
            let is_active = self.transfer.leads() && self.transfer.attempt.lock().is_none();
            let choice = is_active.then(|| self.candidates(required));
            let choice = choice.and_then(|peers| choose(&own, &peers, self.transfer.election_timeout));
            health.set_giving_way(choice.is_some_and(|(reason, _)| reason != ElectionReason::DiskSlow));
            let Some((reason, successor)) = choice else {
                wanted = None;
                continue;
            };
            let since = wanted
                .filter(|(same, _)| *same == reason)
                .map_or(now, |(_, since)| since);
            wanted = Some((reason, since));
            if now - since >= self.patience(reason) {
                wanted = None;
                self.give_way(successor, reason).await;
            }
        }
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

    /// Returns the responsive voters that have the log up to `required`. A transfer to any other would only stop writes.
    fn candidates(&self, required: u64) -> Vec<Candidate> {
        let responsive = self.transfer.context.health.responsive_voters();
        let data = self.transfer.raft.data_metrics();
        let data = data.borrow_watched();
        let matched = |id: &u64| Some(data.replication.as_ref()?.get(id)?.as_ref()?.index());
        let current = responsive
            .into_iter()
            .filter(|(id, _)| matched(id) >= Some(required));
        current.map(|(id, report)| Candidate { id, report }).collect()
    }

    async fn give_way(&self, successor: u64, reason: ElectionReason) {
        tracing::warn!(
            transferee_member_id = format!("{successor:x}"),
            transferee = self.transfer.context.directory.label(successor),
            %reason,
            "giving up the leadership"
        );
        self.transfer.begin(successor, reason).await;
    }
}
