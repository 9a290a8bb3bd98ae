//! [`Tenure`]: which followers accept this leader's heartbeats, and whether it is stepping down.
//!
//! openraft's core waits for the disk and has no call to step down, so both are kept outside it. The
//! heartbeat task fills in the contacts. The leader's `give_way` task reads them and may decide to step down,
//! and the heartbeat task then carries that out by voting for another member in a later term.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use crate::type_config::Vote;

/// By peer: when its newest accepted heartbeat was sent, and when the response arrived.
pub(crate) type Accepted = BTreeMap<u64, (Instant, Instant)>;

/// Which of a leader's messages reach a follower, from the worst case to the best.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Contact {
    Silent,
    HeartbeatsOnly,
    #[default]
    Working,
}

/// The contact with each follower in one term.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Contacts {
    pub(crate) term: u64,
    pub(crate) followers: BTreeMap<u64, Contact>,
}

/// The state of this member's newest term as the leader.
#[derive(Default)]
pub(crate) struct Tenure {
    /// The contact with each follower; `None` while this member sends no heartbeats.
    pub(crate) contacts: watch::Sender<Option<Contacts>>,
    accepted: watch::Sender<Accepted>,
    heartbeat_wanted: Notify,
    stepped_down: watch::Sender<Option<StepDown>>,
}

/// The decision to end a term.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StepDown {
    /// The term that this member led.
    pub(crate) term: u64,
    /// The vote that turns this member into a follower. It is for another member, in a later term.
    pub(crate) next: Vote,
}

impl Tenure {
    /// Discards the heartbeats of an earlier term.
    pub(crate) fn begin(&self) {
        self.accepted.send_replace(Accepted::new());
    }

    /// Records that `peer` has accepted the heartbeat that was sent at `sent`.
    pub(crate) fn accepted(&self, peer: u64, sent: Instant) {
        self.accepted.send_modify(|accepted| {
            accepted.insert(peer, (sent, Instant::now()));
        });
    }

    /// Returns a receiver that wakes whenever a peer has accepted a heartbeat.
    pub(crate) fn watch_accepted(&self) -> watch::Receiver<Accepted> {
        self.accepted.subscribe()
    }

    /// Requests a heartbeat ahead of its interval, for a caller that waits for the responses.
    pub(crate) fn request_heartbeat(&self) {
        self.heartbeat_wanted.notify_one();
    }

    /// Waits for a call of [`Tenure::request_heartbeat`].
    pub(crate) async fn heartbeat_requested(&self) {
        self.heartbeat_wanted.notified().await;
    }

    /// Whether `peer` has accepted a heartbeat that was sent at or after `since`.
    pub(crate) fn has_accepted_since(&self, peer: u64, since: Instant) -> bool {
        self.accepted.borrow().get(&peer).is_some_and(|(sent, _)| *sent >= since)
    }

    /// Whether `peer` has accepted a heartbeat within the last `period`.
    pub(crate) fn responds(&self, peer: u64, period: Duration) -> bool {
        let accepted = self.accepted.borrow();
        accepted.get(&peer).is_some_and(|(_, arrived)| arrived.elapsed() < period)
    }

    /// Returns the latest time `t` such that a quorum of `voters` has responded to a heartbeat at or after
    /// `t`. The leader `own` counts as responding `now`. Returns `None` if no quorum has ever responded.
    pub(crate) fn last_quorum_response(
        &self,
        own: u64,
        voters: impl Iterator<Item = u64>,
        now: Instant,
    ) -> Option<Instant> {
        let accepted = self.accepted.borrow();
        let response_of = |voter| match voter == own {
            true => Some(now),
            false => accepted.get(&voter).map(|(_, arrived)| *arrived),
        };
        let mut responses: Vec<_> = voters.map(response_of).collect();
        responses.sort_unstable();
        // In ascending order, the responses from this position on form a majority.
        responses[responses.len().checked_sub(1)? / 2]
    }

    /// Ends this member's leadership in `term`, in favor of `successor`.
    pub(crate) fn step_down(&self, term: u64, successor: u64) {
        self.step_down_to(term, Vote::new(term.saturating_add(1), successor));
    }

    /// Ends this member's leadership in `term` by casting `next`, unless it has ended already.
    pub(crate) fn step_down_to(&self, term: u64, next: Vote) {
        if !self.has_ended(term) {
            self.stepped_down.send_replace(Some(StepDown { term, next }));
        }
    }

    /// Whether this member has stepped down from `term`.
    pub(crate) fn has_ended(&self, term: u64) -> bool {
        self.stepped_down.borrow().is_some_and(|ended| ended.term >= term)
    }

    /// Returns a receiver of the newest decision to step down.
    pub(crate) fn watch(&self) -> watch::Receiver<Option<StepDown>> {
        self.stepped_down.subscribe()
    }
}
