//! [`ExpiryTask`]: passes applied lease changes and leader changes to the expiry state machine, and proposes
//! the revocation of expired leases.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use kelson_raft::error::ProposeError;
use kelson_raft::node::LeaseChange;
use kelson_storage::command::Command;
use kelson_storage::error::Rejected;
use kelson_storage::limits::BATCH_COMMANDS_MAX;
use kelson_storage::store::outcome::Outcome;
use tokio::sync::watch;
use tokio::time::Instant;
use tracing::{debug, info, warn};

use super::confirm::leadership;
use super::host::Host;
use super::keeper::Shared;

/// Maximum number of expiries in flight, which is as many as fit in one Raft entry. There is no rate limit,
/// so a million leases that end together take a thousand entries.
const PROPOSALS_MAX: usize = BATCH_COMMANDS_MAX;

/// Leases that end within this time of each other are expired together.
const EXPIRY_PERIOD: Duration = Duration::from_millis(100);

/// Longest time by which an expiry is put off while clients may be cut off from this leader, in election
/// timeouts of at least 1 s. It covers detecting a broken link and giving way.
const PAUSE_TIMEOUTS_MAX: u32 = 6;

/// Time for which this task must not have run before that counts as an outage, in election timeouts. A leader
/// that loses its quorum for this long ends its term.
const OUTAGE_TIMEOUTS: u32 = 2;

/// Interval at which a new leader checks whether it has applied an entry of its own term.
const OWN_TERM_POLL: Duration = Duration::from_millis(20);

/// Number of lease changes that are handled in one batch.
const SLICE_CHANGES: usize = 1024;

/// One proposed expiry: the lease, the leader's term, and the outcome.
type Proposed = (i64, u64, Result<Outcome, ProposeError>);

/// A term, and a time at which a quorum still followed this member in it. Only leases that had ended by then
/// expire. An expiry that entered the log without a quorum would commit later, although no client could have
/// renewed the lease. Source: etcd's `ensureLeadership`.
type Confirmed = (u64, Instant);

/// The task that expires leases. It runs on every member, but has deadlines to track only on the leader.
pub(crate) struct ExpiryTask<H> {
    shared: Arc<Shared<H>>,
    leader: watch::Receiver<(u64, u64)>,
    proposals: FuturesUnordered<BoxFuture<'static, Proposed>>,
    /// When leases were expired last.
    expired_at: Instant,
    /// The quorum round in flight, if there is one.
    confirming: FuturesUnordered<BoxFuture<'static, Option<Confirmed>>>,
    /// The newest round that has succeeded.
    confirmed: Option<Confirmed>,
    /// When the newest turn of the task began.
    ran_at: Instant,
    /// Whether that turn ended with leases to track. The next one is then due within half an election
    /// timeout.
    is_ticking: bool,
}

impl<H: Host> ExpiryTask<H> {
    /// Creates a task that receives every later change.
    pub(crate) fn new(shared: Arc<Shared<H>>) -> Self {
        Self {
            leader: shared.host.leader_changes(),
            shared,
            proposals: FuturesUnordered::new(),
            expired_at: Instant::now(),
            confirming: FuturesUnordered::new(),
            confirmed: None,
            ran_at: Instant::now(),
            is_ticking: false,
        }
    }

    /// Runs until the node stops.
    pub(crate) async fn run(mut self) {
        loop {
            self.make_up_for_pause();
            self.take_changes();
            let in_doubt = self.follow_elections();
            self.propose_due().await;
            self.is_ticking = self.shared.state.lock().expiry.has_leases();
            let tick = (self.is_ticking).then(|| Instant::now() + self.shared.host.election_timeout() / 2);
            let wake = self.next_wake(in_doubt).into_iter().chain(tick).min();
            tokio::select! {
                biased;
                change = poll_fn(|context| self.shared.changes.lock().poll_recv(context)) => match change {
                    Some(change) => self.on_change(change),
                    None => return,
                },
                changed = self.leader.changed() => if changed.is_err() {
                    return;
                },
                Some(proposed) = self.proposals.next() => self.on_proposed(proposed),
                Some(confirmed) = self.confirming.next() => {
                    self.confirmed = confirmed;
                    self.expired_at = Instant::now();
                }
                () = sleep_until(wake) => {}
            }
        }
    }

    /// Extends the leases if this process has been frozen, as in a paused container or virtual machine. If
    /// all members were, the term goes on, so nothing else notices that outage.
    ///
    /// No expiry can slip in before this. A lease expires only if its deadline precedes a quorum round, and a
    /// later turn of the task acts on that round.
    fn make_up_for_pause(&mut self) {
        let (now, election_timeout) = (Instant::now(), self.shared.host.election_timeout());
        let paused = now - std::mem::replace(&mut self.ran_at, now);
        if self.is_ticking && paused > OUTAGE_TIMEOUTS * election_timeout {
            warn!(?paused, "this member did not run for a while; extending all leases by that time");
            let expiry = &mut self.shared.state.lock().expiry;
            expiry.resume_after_pause(now, paused, election_timeout);
            // With millions of leases, that work must not count as the next pause.
            self.ran_at = Instant::now();
        }
    }

    /// Starts or stops tracking deadlines after an election. Returns whether this member leads but has not
    /// applied an entry of its own term. Until then it renews leases and expires none, and every TTL starts
    /// afterwards.
    ///
    /// Tracking continues for the whole term, because resetting the deadlines could renew a lease whose
    /// expiry is in flight. A leader without a quorum ends its term, and the next leader extends every lease.
    fn follow_elections(&mut self) -> bool {
        self.leader.borrow_and_update();
        let status = self.shared.host.status();
        let mut state = self.shared.state.lock();
        if state.expiry.term().is_some_and(|term| term != status.term) {
            info!(term = status.term, "stopped tracking lease expiry");
            state.expiry.step_down();
            state.wake_all();
            // Should one of them still get into the log, its term makes apply reject it.
            self.proposals.clear();
            self.confirming.clear();
        }
        if !status.is_leader() || state.expiry.term().is_some() {
            return false;
        }
        // The changes are checked second: a grant that was reported late would undo the checkpoint of its
        // lease.
        let is_applied = self.shared.host.applied().map(|at| at.term) == Some(status.term);
        if !is_applied || !self.shared.changes.lock().is_empty() {
            return true;
        }
        let leases = self.shared.host.leases();
        info!(term = status.term, leases = leases.len(), "tracking lease expiry as the new leader");
        let checkpoints = self.shared.host.lease_checkpoints();
        let extension = self.shared.host.election_timeout();
        state.expiry.become_leader(status.term, Instant::now(), leases, checkpoints, extension);
        false
    }

    fn take_changes(&mut self) {
        for _ in 0..SLICE_CHANGES {
            let Ok(change) = self.shared.changes.lock().try_recv() else {
                return;
            };
            self.on_change(change);
        }
    }

    fn on_change(&mut self, change: LeaseChange) {
        let counters = &self.shared.counters;
        let mut state = self.shared.state.lock();
        match change {
            LeaseChange::Granted { id, ttl } => {
                counters.granted.fetch_add(1, Ordering::Relaxed);
                counters.ttls.0.observe(std::time::Duration::from_secs(ttl.unsigned_abs()));
                state.expiry.granted(id, ttl, Instant::now());
            }
            LeaseChange::Revoked { id } => {
                counters.revoked.fetch_add(1, Ordering::Relaxed);
                state.expiry.revoked(id);
                state.wake(id);
            }
            LeaseChange::Reset => {
                // Only a follower installs a snapshot. If a leader did, it would track the leases that are
                // new to it, and drop the others when their expiry finds them gone.
                for (id, ttl) in self.shared.host.leases() {
                    state.expiry.granted(id, ttl, Instant::now());
                }
                state.wake_all();
            }
        }
    }

    async fn propose_due(&mut self) {
        let now = Instant::now();
        let room = PROPOSALS_MAX - self.proposals.len();
        let (term, due) = {
            let expiry = &self.shared.state.lock().expiry;
            let due = expiry.next_due().filter(|due| room > 0 && *due <= now);
            (expiry.term(), due)
        };
        let Some((term, due)) = term.zip(due) else { return };
        let host = &self.shared.host;
        let pause_max = host.election_timeout().max(Duration::from_secs(1)) * PAUSE_TIMEOUTS_MAX;
        if now - due < pause_max && host.may_miss_clients() {
            self.expired_at = now;
            return;
        }
        let confirmed = self.confirmed.filter(|(led, at)| *led == term && *at >= due);
        let Some((_, confirmed_at)) = confirmed else {
            // A round that is refused at once must not be repeated at once.
            let is_paused = self.confirmed.is_none() && now < self.expired_at + EXPIRY_PERIOD;
            if self.confirming.is_empty() && !is_paused {
                let host = host.clone();
                let confirming = async move { leadership(&host).await.map(|(term, _)| (term, now)) };
                self.confirming.push(confirming.boxed());
            }
            return;
        };
        // A lease may have been revoked and granted again; its old deadline must not end the new one. Such a
        // revocation is either in the refreshed view of the log or among the changes.
        if host.refresh(term).await.is_none() {
            self.expired_at = now;
            return;
        }
        if !self.shared.changes.lock().is_empty() {
            return;
        }
        let is_contested = |id| host.has_revocation(id);
        let ids = self.shared.state.lock().expiry.due(confirmed_at, room, is_contested);
        if ids.is_empty() {
            return;
        }
        self.expired_at = now;
        debug!(count = ids.len(), term, "expiring leases");
        for id in ids {
            let host = self.shared.host.clone();
            let command = Command::LeaseRevoke { id, expiry_term: Some(term) };
            let proposing = async move { (id, term, host.propose(command).await) };
            self.proposals.push(proposing.boxed());
        }
    }

    fn on_proposed(&mut self, proposed: Proposed) {
        self.take_outcome(proposed);
        while let Some(Some(proposed)) = self.proposals.next().now_or_never() {
            self.take_outcome(proposed);
        }
    }

    fn take_outcome(&mut self, (id, term, result): Proposed) {
        let mut state = self.shared.state.lock();
        match result.map(|outcome| outcome.result) {
            Ok(Ok(_)) => {
                self.shared.counters.expired.fetch_add(1, Ordering::Relaxed);
                state.expiry.decided(id, term);
                state.wake(id);
            }
            Ok(Err(Rejected::LeaseNotFound)) => {
                state.expiry.decided(id, term);
                state.wake(id);
            }
            Ok(Err(rejected)) => {
                debug!(id, term, %rejected, "lease expiry rejected");
                state.expiry.undecided(id, term, Instant::now());
            }
            Err(error) => {
                debug!(id, term, %error, "lease expiry has no outcome yet");
                state.expiry.undecided(id, term, Instant::now());
            }
        }
    }

    fn next_wake(&self, in_doubt: bool) -> Option<Instant> {
        if in_doubt {
            return Some(Instant::now() + OWN_TERM_POLL);
        }
        // The next outcome or the end of the round wakes the task.
        if self.proposals.len() >= PROPOSALS_MAX || !self.confirming.is_empty() {
            return None;
        }
        let due = self.shared.state.lock().expiry.next_due()?;
        Some(due.max(self.expired_at + EXPIRY_PERIOD))
    }
}

async fn sleep_until(wake: Option<Instant>) {
    match wake {
        Some(wake) => tokio::time::sleep_until(wake).await,
        None => std::future::pending().await,
    }
}
