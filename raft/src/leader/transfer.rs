//! [`Transfer`]: leadership transfer (Raft thesis 3.10), on request, to a preferred voter, before a graceful
//! shutdown, and before the leader is removed.
//!
//! The leader stops accepting proposals, and asks the target to start an election at once. openraft cannot
//! cancel a transfer, and writes stall until an election ends it. So a transfer that is not urgent first
//! waits until the target has the whole log.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures::future::select_all;
use openraft::async_runtime::WatchReceiver;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;

use super::batcher::{Batcher, Pause};
use super::decision::priority_if_fit;
use crate::config::LeaderPriority;
use crate::election::leadership::Leadership;
use crate::election::tenure::Tenure;
use crate::error::TransferError;
use crate::health::{ElectionReason, reported_stall};
use crate::network::connection::PeerContext;
use crate::state_machine::Raft;

/// Time for which [`Transfer::hand_over`] waits for a new leader. Source: etcd bounds its attempt by its
/// request timeout.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(5);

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
    pub(crate) batcher: Arc<Batcher>,
    pub(crate) tenure: Arc<Tenure>,
    pub(crate) leadership: watch::Receiver<Leadership>,
    pub(crate) election_timeout: Duration,
    pub(crate) request_timeout: Duration,
    pub(crate) attempt: Arc<Mutex<Option<Attempt>>>,
    /// The commit index of about an election timeout ago. A voter that has this entry has nearly the whole
    /// log.
    pub(crate) recent_commit: Arc<AtomicU64>,
}

impl Transfer {
    /// Transfers leadership to `target` on request, and waits until this member sees it as the leader.
    ///
    /// A transfer cannot be canceled, so it begins only once the target has the whole log. A target that is
    /// down, or far slower than this member, therefore costs only a short pause of the writes.
    pub(crate) async fn to(&self, target: u64) -> Result<(), TransferError> {
        if !self.leads() {
            return Err(TransferError::NotLeader);
        }
        if !self.voters().contains(&target) {
            return Err(TransferError::BadTransferee);
        }
        if target == self.id {
            // The operator wants the leadership here, so a voter with a higher priority must not take it for
            // a while.
            self.context.health.elections.confirm_leader();
            return Ok(());
        }
        let transferring = async {
            // The target first catches up while writes continue, so that the pause only has to cover the last
            // entries.
            while self.leads() {
                self.catch_up(target).await;
                if let Some(_pause) = self.pause_for(target).await {
                    self.begin(target, ElectionReason::Requested).await;
                    break;
                }
            }
            self.successor().await
        };
        match tokio::time::timeout(self.request_timeout, transferring).await {
            Ok(Some(leader)) if leader == target => Ok(()),
            _ => Err(TransferError::Timeout),
        }
    }

    /// Makes one attempt to transfer leadership to `target`, a voter with a higher priority, and returns
    /// whether it became the leader. This transfer is optional, so it pauses the writes at most once.
    pub(super) async fn to_preferred(&self, target: u64) -> bool {
        let transferring = async {
            self.catch_up(target).await;
            let pause = self.pause_for(target).await?;
            // A shutdown or an operator may have begun another transfer meanwhile.
            if self.begun_in(self.leadership.borrow().term).is_some() {
                return None;
            }
            self.begin(target, ElectionReason::Priority).await;
            drop(pause);
            self.successor().await
        };
        tokio::time::timeout(self.request_timeout, transferring).await == Ok(Some(target))
    }

    /// Pauses the writes until `target` has the whole log, and returns the pause. If that takes too long, or
    /// this member no longer leads, it ends the pause and returns `None`.
    async fn pause_for(&self, target: u64) -> Option<Pause<'_>> {
        let pause = self.batcher.pause();
        let limit = self.election_timeout + self.context.health.append_time();
        let has_caught_up = tokio::time::timeout(limit, self.catch_up(target)).await.is_ok();
        (has_caught_up && self.leads()).then_some(pause)
    }

    /// Waits until `target` responds and has all entries that are in the log now, or until this member no
    /// longer leads.
    async fn catch_up(&self, target: u64) {
        let data = self.raft.data_metrics();
        let wanted = data.borrow_watched().last_log;
        let matched = || *data.borrow_watched().replication.as_ref()?.get(&target)?;
        if !self.responds(target) {
            self.tenure.request_heartbeat();
        }
        let has_caught_up = || matched() >= wanted && self.responds(target);
        self.wait_for_followers(|| !self.leads() || has_caught_up()).await;
    }

    /// Waits until `condition` holds. It is checked again whenever the log, a follower's position or the
    /// leadership changes, and whenever a follower has accepted a heartbeat. If the node stops first, the
    /// future never resolves.
    pub(crate) async fn wait_for_followers(&self, mut condition: impl FnMut() -> bool) {
        let (mut data, mut leadership) = (self.raft.data_metrics(), self.leadership.clone());
        let mut accepted = self.tenure.watch_accepted();
        while !condition() {
            let is_running = tokio::select! {
                biased;
                changed = leadership.changed() => changed.is_ok(),
                changed = data.changed() => changed.is_ok(),
                changed = accepted.changed() => changed.is_ok(),
            };
            if !is_running {
                return std::future::pending().await;
            }
        }
    }

    /// Waits for the winner of the election that follows a transfer. Returns `None` if the node stops.
    async fn successor(&self) -> Option<u64> {
        let mut leadership = self.leadership.clone();
        let before = *leadership.borrow();
        let is_decided =
            |now: &Leadership| now.leader != 0 && (now.leader != self.id || now.term > before.term);
        Some(leadership.wait_for(is_decided).await.ok()?.leader)
    }

    /// Whether `peer` has recently accepted a heartbeat, and has the connections that a transfer needs.
    fn responds(&self, peer: u64) -> bool {
        self.tenure.responds(peer, self.election_timeout) && self.context.links.to(peer).can_lead()
    }

    /// Stops proposing and asks `target` to campaign.
    pub(super) async fn begin(&self, target: u64, reason: ElectionReason) {
        self.context.health.elections.set_cause(reason);
        *self.attempt.lock() =
            Some(Attempt { term: self.leadership.borrow().term, target, began: Instant::now() });
        // An error means that openraft's core has stopped, which another task reports.
        drop(self.raft.trigger().transfer_leader(target).await);
    }

    /// Returns the target and the age of the newest transfer, if it began in `term`.
    pub(super) fn begun_in(&self, term: u64) -> Option<(u64, Duration)> {
        let attempt = self.attempt.lock().filter(|attempt| attempt.term == term)?;
        Some((attempt.target, attempt.began.elapsed()))
    }

    /// Transfers leadership to the best other voter, if this member leads and there is one. It gives up after
    /// [`HANDOVER_TIMEOUT`], and only logs a failure.
    pub(crate) async fn hand_over(&self, reason: ElectionReason) {
        if !self.leads() {
            tracing::info!("skipped leadership transfer; local server is not leader");
            return;
        }
        let Some(mut target) = self.transferee() else {
            tracing::info!("skipped leadership transfer for single voting member cluster");
            return;
        };
        let label = |target: u64| (format!("{target:x}"), self.context.directory.label(target));
        let transferring = async {
            loop {
                let (transferee_member_id, transferee) = label(target);
                tracing::info!(transferee_member_id, transferee, "leadership transfer starting");
                self.begin(target, reason).await;
                target = tokio::select! {
                    biased;
                    leader = self.successor() => return leader,
                    other = self.replacement_of(target) => other?,
                };
            }
        };
        let leader = tokio::time::timeout(HANDOVER_TIMEOUT, transferring).await;
        let (transferee_member_id, transferee) = label(target);
        let cause = match leader {
            Ok(Some(leader)) if leader == target => {
                return tracing::info!(transferee_member_id, transferee, "leadership transfer finished");
            }
            Ok(Some(_)) => "another member was elected",
            Ok(None) => "too few members are running",
            Err(_) => "timed out",
        };
        tracing::warn!(transferee_member_id, transferee, "leadership transfer failed: {cause}");
    }

    /// Waits until `target` is no longer connected, and returns the voter to transfer to instead. Returns
    /// `None` as soon as too few voters are connected to elect anyone.
    ///
    /// This matters when a whole site or cluster is shut down: the leader may choose a successor just before
    /// that member stops too.
    async fn replacement_of(&self, target: u64) -> Option<u64> {
        let session_to = |id: u64| self.context.links.to(id).heartbeat.session();
        loop {
            let voters = self.voters();
            let others = voters.iter().filter(|id| **id != self.id);
            let sessions: Vec<_> = others.filter_map(|id| session_to(*id)).collect();
            if sessions.len() < (voters.len() / 2).max(1) {
                return None;
            }
            let replacement = || {
                let is_gone = self.leads() && !self.context.links.to(target).can_lead();
                self.transferee().filter(|other| is_gone && self.responds(*other))
            };
            tokio::select! {
                biased;
                () = self.wait_for_followers(|| replacement().is_some()) => return replacement(),
                _ = select_all(sessions.iter().map(|session| Box::pin(session.closed()))) => {}
            }
        }
    }

    /// Whether this member is the leader and is not stepping down.
    pub(super) fn leads(&self) -> bool {
        self.leadership.borrow().leader == self.id
    }

    /// Returns the voters of the effective membership.
    pub(super) fn voters(&self) -> Vec<u64> {
        let server = self.raft.server_metrics();
        server.borrow_watched().membership_config.voter_ids().collect()
    }

    /// Returns the best voter to transfer the leadership to. A voter that responds comes first, because in an
    /// idle cluster even a dead member has the whole log. Among those that have nearly the whole log, the
    /// highest priority wins, and then the longest log.
    fn transferee(&self) -> Option<u64> {
        let (voters, health) = (self.voters(), &self.context.health);
        let (own, reports) = (health.report(), health.responsive_voters());
        let priority = |id: u64| match reports.iter().find(|(peer, _)| *peer == id) {
            Some((_, report)) if reported_stall(report).is_some() => None,
            Some((_, report)) => Some(priority_if_fit(&own, report)),
            None => Some(LeaderPriority::default()),
        };
        let recent_commit = self.recent_commit.load(Ordering::Relaxed);
        let data = self.raft.data_metrics();
        let data = data.borrow_watched();
        let replication = data.replication.as_ref()?.iter();
        replication
            .filter(|(id, _)| **id != self.id && voters.contains(id))
            .max_by_key(|(id, matched)| {
                let has_caught_up = matched.is_some_and(|matched| matched.index() >= recent_commit);
                let priority = if has_caught_up { priority(**id) } else { None };
                (self.responds(**id), priority, **matched)
            })
            .map(|(id, _)| *id)
    }
}
