//! [`GiveWay`]: the task that gives up the leadership when this member should no longer lead.
//!
//! Raft replaces only a leader that goes silent. A leader whose disk hangs, or that some members cannot
//! reach, keeps sending heartbeats, so it has to give up the leadership by itself. Four times per election
//! timeout, and whenever the contact with a follower changes, this task gathers the [`Facts`], calls
//! [`decide`], and carries out the decision. [`super::decision`] has the rules and an example.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, OptionFuture};
use kelson_storage::cover;
use openraft::async_runtime::WatchReceiver;
use tokio::time::{Instant, MissedTickBehavior};

use super::decision::{Decision, Facts, Failure, Voter, decide};
use super::transfer::Transfer;
use crate::election::tenure::Contacts;
use crate::health::ElectionReason::{self, DiskStalled, PartialPartition, Priority};
use crate::health::{EXCHANGE_EVERY, Report};

/// A delayed copy of the commit index, between one and two periods old. Under load no follower ever has the
/// newest entry, so a follower counts as caught up if it has reached this index.
struct PastCommit {
    period: Duration,
    index: u64,
    /// The next value of `index`, and when it was sampled. It takes effect one period after that time.
    next: (u64, Instant),
}

impl PastCommit {
    fn new(period: Duration) -> Self {
        Self { period, index: 0, next: (0, Instant::now()) }
    }

    fn update(&mut self, committed: u64, now: Instant) {
        if now - self.next.1 >= self.period {
            (self.index, self.next) = (self.next.0, (committed, now));
        }
    }
}

/// Publishes this member's health and, while it leads, decides whether it should remain the leader.
pub(crate) struct GiveWay {
    pub(crate) transfer: Transfer,
}

impl GiveWay {
    /// Runs until the node stops.
    pub(crate) async fn run(self) {
        let health = &self.transfer.context.health;
        let mut contacts = self.transfer.tenure.contacts.subscribe();
        let mut ticks = tokio::time::interval(self.transfer.election_timeout / 4);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        // Any successor must have the log up to `logged`. A successor by priority must also have applied up
        // to `applied`. That index is older, because a voter reports its applied index only once per exchange
        // of reports.
        let mut logged = PastCommit::new(self.transfer.election_timeout);
        let mut applied = PastCommit::new(self.transfer.election_timeout + EXCHANGE_EVERY);
        // The time since which a voter has been a better leader than this member, keyed by term, voter and
        // reason. An advantage must last before it counts, so that a brief fluctuation does not move the
        // leadership.
        let mut advantages = BTreeMap::new();
        // The stalled peer that the last warning named, so that the warning is not repeated.
        let mut awaited = None;
        // A transfer runs concurrently with this loop. The loop must keep publishing the health, and must
        // step down if the transfer fails.
        let mut transferring: Option<BoxFuture<'_, ()>> = None;
        loop {
            tokio::select! {
                biased;
                Some(()) = OptionFuture::from(transferring.as_mut()) => transferring = None,
                _ = contacts.changed() => {}
                _ = ticks.tick() => {}
            }
            let (own, committed, now) = (health.publish(), self.committed(), Instant::now());
            awaited = self.log_stalled_quorum(awaited);
            logged.update(committed, now);
            applied.update(committed, now);
            self.transfer.recent_commit.store(logged.index, Ordering::Relaxed);
            let Some(led @ Contacts { term, .. }) = contacts.borrow_and_update().clone() else {
                health.set_giving_way(false);
                continue;
            };

            let mut facts = self.facts(own, &led, logged.index, applied.index);
            let earlier = std::mem::take(&mut advantages);
            for place in 0..facts.voters.len() {
                if let Some(reason) = facts.advantage_of(&facts.voters[place]) {
                    let key = (term, facts.voters[place].id, reason as u32);
                    let since = earlier.get(&key).copied().unwrap_or(now);
                    advantages.insert(key, since);
                    facts.voters[place].better_for = now - since;
                }
            }
            health
                .set_giving_way(matches!(facts.best_successor(), Some((_, DiskStalled | PartialPartition))));
            match decide(&facts) {
                Decision::Transfer(successor, reason) if self.transfer.leads() => {
                    advantages.clear();
                    transferring = Some(self.transfer_to(successor, reason).boxed());
                }
                Decision::StepDown(successor, failure) => self.step_down(term, successor, failure),
                Decision::Stay | Decision::Transfer(..) => {}
            }
        }
    }

    /// Gathers the facts for a decision in the term of `led`. `logged` and `applied` are the indexes that a
    /// successor must have logged and applied.
    fn facts(&self, own: Report, led: &Contacts, logged: u64, applied: u64) -> Facts {
        let context = &self.transfer.context;
        let mut reports = BTreeMap::from_iter(context.health.responsive_voters());
        let replication = self.transfer.raft.data_metrics().borrow_watched().replication.clone();
        let matched = |id: u64| Some(replication.as_ref()?.get(&id)?.as_ref()?.index());
        let others = self.transfer.voters().into_iter().filter(|id| *id != context.id);
        let voters = others.map(|id| {
            let report = reports.remove(&id);
            let status = context.directory.statuses.get(id);
            Voter {
                id,
                contact: led.followers.get(&id).copied().unwrap_or_default(),
                cannot_forward: report.as_ref().map(|report| report.cannot_forward_in) == Some(led.term),
                report,
                has_caught_up: matched(id) >= Some(logged),
                has_applied: status.is_some_and(|status| status.applied >= applied),
                better_for: Duration::ZERO,
            }
        });
        Facts {
            own,
            voters: voters.collect(),
            is_removed: !self.transfer.voters().contains(&context.id),
            election_timeout: self.transfer.election_timeout,
            transfer: self.transfer.begun_in(led.term),
            recent_changes: context.health.elections.recent_changes(),
            is_chosen: context.health.elections.is_chosen(),
        }
    }

    /// Transfers the leadership to `successor`. A transfer for priority is optional, so it first lets the
    /// successor catch up. Any other transfer begins at once, because some clients are served badly or not at
    /// all until it happens.
    async fn transfer_to(&self, successor: u64, reason: ElectionReason) {
        let context = &self.transfer.context;
        let (transferee_member_id, transferee) =
            (format!("{successor:x}"), context.directory.label(successor));
        if reason != Priority {
            tracing::warn!(transferee_member_id, transferee, %reason, "giving up the leadership");
            return self.transfer.begin(successor, reason).await;
        }
        let message = "transferring the leadership to a member with a higher priority";
        tracing::info!(transferee_member_id, transferee, "{message}");
        if !self.transfer.to_preferred(successor).await {
            let message = "the member with a higher priority has not become the leader";
            tracing::warn!(transferee_member_id, transferee, "{message}");
            context.health.elections.transfer_failed();
        }
    }

    /// Logs `failure`, and ends this member's leadership in `term` by voting for `successor` in the next
    /// term.
    fn step_down(&self, term: u64, successor: u64, failure: Failure) {
        let cause = match failure {
            Failure::NoQuorum => {
                cover!("leader_lost_quorum");
                "quorum is not active"
            }
            Failure::WritesLost => {
                let delivery = &self.transfer.context.health.delivery;
                delivery.failed_in.send_replace(Some(term));
                "heartbeats pass between it and a quorum, and writes do not; check the MTU of the network"
            }
            Failure::WalStalled => "the leader's disk stalled",
            Failure::TransferFailed => {
                cover!("transfer_failed");
                "the leadership transfer failed"
            }
        };
        tracing::warn!(term, "stepped down since {cause}");
        self.transfer.tenure.step_down(term, successor);
    }

    /// Returns the stalled peer that this leader's commits are waiting for, if there is one. It logs a
    /// warning, unless that peer is `logged`, the result of the previous call.
    fn log_stalled_quorum(&self, logged: Option<u64>) -> Option<u64> {
        let context = &self.transfer.context;
        let peer = self.transfer.leads().then(|| context.health.stalled_quorum_member())??;
        if logged != Some(peer) {
            tracing::warn!(
                remote_peer_id = format!("{peer:x}"),
                remote_peer = context.directory.label(peer),
                "writes are waiting: the quorum needs a member whose WAL makes no progress"
            );
        }
        Some(peer)
    }

    fn committed(&self) -> u64 {
        let data = self.transfer.raft.data_metrics();
        data.borrow_watched().local_committed.map_or(0, |id| id.index())
    }
}
