//! [`GiveWay`]: the task that transfers the leadership when another voter would serve the cluster better.
//!
//! Raft replaces only a leader that falls silent. One whose disk hangs, or that some members cannot reach, keeps
//! sending heartbeats, and so has to go by itself. A healthy leader also hands over to a voter with a higher priority.

use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, OptionFuture};
use kelson_storage::mutant;
use openraft::async_runtime::WatchReceiver;
use tokio::time::{Instant, MissedTickBehavior};

use super::priority::{Voters, Waiting};
use super::successor::{Candidate, Choice, choose};
use super::transfer::Transfer;
use crate::health::{EXCHANGE_EVERY, ElectionReason, Report};

/// The commit index of between one and two periods ago.
struct PastCommit {
    period: Duration,
    index: u64,
    /// The index that takes its place a period after this time.
    next: (u64, Instant),
}

impl PastCommit {
    fn new(period: Duration) -> Self {
        Self {
            period,
            index: 0,
            next: (0, Instant::now()),
        }
    }

    fn update(&mut self, committed: u64, now: Instant) {
        if now - self.next.1 >= self.period {
            (self.index, self.next) = (self.next.0, (committed, now));
        }
    }
}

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
        // The reason to give way that has held at every tick, and since when.
        let mut wanted: Option<(ElectionReason, Instant)> = None;
        // A successor must have logged the first. A preferred voter must also have applied the second, which is older because
        // the voter reports what it has applied only once in each exchange.
        let mut logged = PastCommit::new(self.transfer.election_timeout);
        let mut applied = PastCommit::new(self.transfer.election_timeout + EXCHANGE_EVERY);
        // The stalled peer that the last warning has named.
        let mut awaited = None;
        let mut waiting = Waiting::default();
        // A transfer to a preferred voter runs beside the ticks, because they publish the health and end a transfer that fails.
        let mut preferring: Option<BoxFuture<'_, (u64, bool)>> = None;
        loop {
            let now = tokio::select! {
                biased;
                Some((target, has_won)) = OptionFuture::from(preferring.as_mut()) => {
                    if !has_won {
                        waiting.transfer_failed(target, Instant::now());
                    }
                    preferring = None;
                    continue;
                }
                due = ticks.tick() => due.max(Instant::now()),
            };

            // Step 1, on every member: publish its health, and note the commit index.
            self.transfer.step_down_if_failed();
            let own = health.publish();
            awaited = self.log_stalled_quorum(awaited);
            let committed = self.committed();
            logged.update(committed, now);
            applied.update(committed, now);
            self.transfer.recent_commit.store(logged.index, Ordering::Relaxed);

            // Step 2, on a leader that has not begun a transfer: look for a healthier voter.
            let is_active = self.transfer.leads() && self.transfer.attempt.lock().is_none();
            let (mut candidates, mut choice) = (Vec::new(), None);
            if is_active {
                candidates = self.candidates(logged.index);
                choice = choose(&own, &candidates, self.transfer.voters().len());
            }
            health.set_giving_way(choice.is_some_and(|choice| choice.reason != ElectionReason::DiskSlow));

            // Step 3, if there is none: look for a voter with a higher priority.
            if !is_active || choice.is_some() || preferring.is_some() {
                waiting.restart();
            } else if let Some(target) = self.due_preferred(&mut waiting, &own, &candidates, applied.index) {
                preferring = Some(self.prefer(target).map(move |has_won| (target, has_won)).boxed());
            }

            // Step 4: give way to the healthier voter once the same reason has held for long enough.
            let Some(choice @ Choice { reason, .. }) = choice else {
                wanted = None;
                continue;
            };
            // Health outranks priority. This member is still active, so the transfer has not begun and can be abandoned.
            preferring = None;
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

    /// Returns the voter with a higher priority that should lead now. It must have applied the entry at `applied`.
    fn due_preferred(
        &self,
        waiting: &mut Waiting,
        own: &Report,
        candidates: &[Candidate],
        applied: u64,
    ) -> Option<u64> {
        let context = &self.transfer.context;
        let voters = Voters {
            leader: self.transfer.id,
            own,
            candidates,
            count: self.transfer.voters().len(),
            election_timeout: self.transfer.election_timeout,
        };
        // M72: a member with a backlog to apply is chosen.
        let has_applied = |id: u64| {
            context
                .directory
                .statuses
                .get(id)
                .is_some_and(|status| status.applied >= applied)
                || mutant!("M72")
        };
        let preferred = candidates
            .iter()
            .filter_map(|candidate| Some((candidate.id, voters.preferred(candidate)?)));
        let preferred: Vec<_> = preferred.filter(|(id, _)| has_applied(*id)).collect();
        if preferred.is_empty() {
            waiting.restart();
            return None;
        }
        let (term, confirmed) = (
            self.transfer.leadership.borrow().term,
            *self.transfer.confirmed.lock(),
        );
        waiting.confirmed_at = confirmed.and_then(|(confirmed_in, at)| (confirmed_in == term).then_some(at));
        waiting.due(&preferred, &context.health.elections.list(), Instant::now())
    }

    /// Transfers the leadership to the preferred voter `target`, and returns whether it has become the leader.
    async fn prefer(&self, target: u64) -> bool {
        let (transferee_member_id, transferee) = (
            format!("{target:x}"),
            self.transfer.context.directory.label(target),
        );
        tracing::info!(
            transferee_member_id,
            transferee,
            "transferring the leadership to a member with a higher priority"
        );
        let has_won = self.transfer.to_preferred(target).await;
        if !has_won {
            tracing::warn!(
                transferee_member_id,
                transferee,
                "the member with a higher priority has not become the leader"
            );
        }
        has_won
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
