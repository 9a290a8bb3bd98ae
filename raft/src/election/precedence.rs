//! [`Precedence`]: breaks the tie between members that send each other pre-vote requests at the same time.
//!
//! Members campaign one after another, but a stall of their processes can make several of them due at the
//! same moment. They would grant each other's pre-votes and then split the vote, which costs another election
//! timeout.
//!
//! So a member yields to a rival with a longer log, or with an equal log and an earlier turn. It waits
//! briefly, and then repeats its own pre-vote, which the rival refuses if it has become a candidate. Yielding
//! never makes a member refuse a request, and each pre-vote is repeated only once. A rival that cannot win
//! therefore only delays the election.

use std::cmp::Reverse;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::config::LeaderPriority;
use crate::health::Health;
use crate::type_config::LogId;

/// Time that a rival gets to become a candidate, in addition to a round trip, in percent of the election
/// timeout. It allows for a busy machine. A higher value delays the elections in which the rival reaches no
/// quorum.
const YIELD_PERCENT: u32 = 20;

/// A member's place in the order of campaigns. The lowest turn comes first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Turn(Reverse<LeaderPriority>, u64);

impl Turn {
    /// Returns the turn of `member`, which follows from its priority and then from its id.
    pub(super) fn of(member: u64, health: &Health) -> Self {
        Self(Reverse(health.priority_of(member)), member)
    }
}

/// The time until which this member yields to a rival.
#[derive(Default)]
pub(crate) struct Precedence {
    yields_until: Mutex<Option<Instant>>,
}

impl Precedence {
    /// Records the pre-vote request of a rival. `rival` and `own` are the id and the newest log entry of each
    /// member.
    pub(super) fn pre_vote_received(
        &self,
        rival: (u64, Option<LogId>),
        own: (u64, Option<LogId>),
        health: &Health,
    ) {
        let claim = |(member, last_log)| (last_log, Reverse(Turn::of(member, health)));
        if claim(rival) > claim(own) {
            let timeout = health.election_timeout;
            // A round trip that was measured across a pause or a partition can be arbitrarily long, so it is
            // capped.
            let round_trip = health.longest_round_trip().min(timeout);
            *self.yields_until.lock() = Some(Instant::now() + timeout * YIELD_PERCENT / 100 + round_trip);
        }
    }

    /// Returns when to repeat a pre-vote request that was sent at `sent_at`, or `None` if this member has not
    /// been yielding since then.
    pub(crate) fn repeat_at(&self, sent_at: Instant) -> Option<Instant> {
        self.yields_until.lock().filter(|until| *until > sent_at)
    }
}
