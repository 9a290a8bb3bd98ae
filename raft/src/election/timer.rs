//! The election timer: computes when this member campaigns. It performs no I/O and reads no clock.
//!
//! A member campaigns one election timeout after the last sign that another member leads or campaigns. When
//! the leader's process dies, its connections are reset immediately, and the wait is shorter. A reset
//! connection does not prove that the leader is dead, so every campaign begins with a pre-vote, which changes
//! no term and cancels no election in progress.
//!
//! Members campaign in the order of their priorities and then of their ids, one *step* (a little more than a
//! round trip) apart. Raft's usual random delays would have to span several round trips to avoid a split vote
//! as reliably.

use std::time::Duration;

use rand::RngExt;
use tokio::time::Instant;

use super::evidence::Heard;
use crate::type_config::Vote;

/// The wait after the leader's last message if its heartbeat connection has closed, in percent of the
/// election timeout. It exceeds the time for which the followers refuse to vote in that case, so that the
/// campaign can succeed.
const EVIDENCE_PERCENT: u32 = 30;

/// Time between the turns of two members on a link without delay, in percent of the election timeout.
const STEP_PERCENT: u32 = 4;

/// The additional wait of a member that has just failed as the leader, in election timeouts. It gives the
/// others time for two attempts.
const DEFERRAL_TIMEOUTS: u32 = 3;

/// Largest random delay, as a share of a step. It separates two members that disagree about their ranks.
const JITTER_MAX: f64 = 0.25;

/// The inputs from which the timer computes the next campaign.
#[derive(Clone, Copy)]
pub(super) struct Situation {
    /// Whether this member may campaign: it is a voter, is not the leader, and is not saving a vote.
    pub(super) may_campaign: bool,
    /// Whether this member is the only voter.
    pub(super) alone: bool,
    /// Whether this member has just failed as the leader, and should let the others go first. It may have the
    /// longest log, and would then win and fail again.
    pub(super) defers: bool,
    /// Whether this member has just converted etcd's data directory, and has had no Kelson leader yet.
    pub(super) is_just_adopted: bool,
    pub(super) leader: Option<u64>,
    pub(super) heard: Option<Heard>,
    /// Number of connected voters whose turn comes earlier, other than the leader.
    pub(super) rank: u32,
    /// The longest round trip to a voter.
    pub(super) round_trip: Duration,
}

impl Situation {
    /// Whether the heartbeat connection of the current leader has ended.
    pub(super) fn has_evidence(&self) -> bool {
        self.heard.is_some_and(|heard| heard.is_lost && Some(heard.leader) == self.leader)
    }
}

/// The state of the election timer. It is deterministic, given its RNG.
pub(super) struct Timer<R> {
    election_timeout: Duration,
    rng: R,
    /// The time from which the wait counts: when this member last campaigned, changed its vote or finished
    /// saving a vote.
    wait_began: Instant,
    vote: Option<Vote>,
    /// Whether this member has campaigned since it last knew a leader.
    has_campaigned: bool,
    /// Whether this member holds the first election of a new cluster.
    is_first: bool,
    /// Until this time, a member that has just converted etcd's data campaigns without first waiting for an
    /// election timeout. There is no leader to wait for, and its peers finish their conversions at about the
    /// same time. It is `None` once an election has begun.
    skips_timeout_until: Option<Instant>,
    /// The random delay of the next campaign, in steps.
    jitter: f64,
}

impl<R: RngExt> Timer<R> {
    /// Creates a timer whose first wait begins at `now`. With `is_first`, there is no such wait.
    pub(super) fn new(election_timeout: Duration, mut rng: R, is_first: bool, now: Instant) -> Self {
        Self {
            election_timeout,
            jitter: rng.random_range(0.0..JITTER_MAX),
            rng,
            wait_began: now,
            vote: None,
            has_campaigned: false,
            is_first,
            skips_timeout_until: Some(now + election_timeout),
        }
    }

    /// Restarts the wait if the vote has changed, which shows that a member leads or campaigns.
    pub(super) fn observe_vote(&mut self, vote: &Vote, now: Instant) {
        let former = self.vote.replace(*vote);
        if former != Some(*vote) {
            // The first vote is the one recovered from the log. It shows an election only if it has a leader.
            if former.is_some() || vote.is_committed() {
                self.skips_timeout_until = None;
            }
            self.has_campaigned &= !vote.is_committed();
            self.is_first = false;
            self.wait_began = now;
        }
    }

    /// Restarts the wait when this member's vote is durable, because an election makes no progress before
    /// then.
    pub(super) fn vote_saved(&mut self, now: Instant) {
        self.wait_began = now;
    }

    /// Restarts the wait, with a new random delay.
    pub(super) fn campaign_started(&mut self, now: Instant) {
        self.has_campaigned = true;
        self.wait_began = now;
        self.jitter = self.rng.random_range(0.0..JITTER_MAX);
    }

    /// Returns the time of the next campaign unless `situation` changes first, or `None` if this member may
    /// not campaign.
    pub(super) fn due(&self, situation: &Situation) -> Option<Instant> {
        if !situation.may_campaign {
            return None;
        }
        if (situation.alone || self.is_first) && !self.has_campaigned {
            return Some(self.wait_began);
        }
        let wait_began = situation.heard.map_or(self.wait_began, |heard| heard.at.max(self.wait_began));
        let percent = if situation.has_evidence() { EVIDENCE_PERCENT } else { 100 };
        // A round trip that was measured across a pause or a partition can be arbitrarily long, so it is
        // capped.
        let round_trip = situation.round_trip.min(self.election_timeout);
        let step = self.election_timeout * STEP_PERCENT / 100 + round_trip;
        let turn = step.mul_f64(f64::from(situation.rank) + self.jitter);
        if situation.is_just_adopted && self.skips_timeout_until.is_some_and(|end| wait_began < end) {
            return Some(wait_began + step + turn);
        }
        let deferral = self.election_timeout * DEFERRAL_TIMEOUTS * u32::from(situation.defers);
        Some(wait_began + self.election_timeout * percent / 100 + turn + deferral)
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;
    use rand::rngs::StdRng;

    use super::*;

    const ELECTION: Duration = Duration::from_secs(1);

    fn timer(seed: u64, now: Instant) -> Timer<StdRng> {
        Timer::new(ELECTION, StdRng::seed_from_u64(seed), false, now)
    }

    fn following(at: Instant, is_lost: bool) -> Situation {
        Situation {
            may_campaign: true,
            alone: false,
            defers: false,
            is_just_adopted: false,
            leader: Some(1),
            heard: Some(Heard { leader: 1, at, is_lost }),
            rank: 0,
            round_trip: Duration::ZERO,
        }
    }

    /// Returns the time from `since` to the next campaign, in whole tenths of an election timeout.
    fn tenths(timer: &Timer<StdRng>, situation: &Situation, since: Instant) -> u128 {
        (timer.due(situation).unwrap() - since).as_millis() / 100
    }

    #[tokio::test(start_paused = true)]
    async fn only_the_end_of_the_leaders_connection_shortens_the_wait() {
        let start = Instant::now();
        let (mut timer, heard) = (timer(7, start), start + ELECTION / 2);
        assert_eq!(tenths(&timer, &following(heard, false), heard), 10);
        assert_eq!(tenths(&timer, &following(heard, true), heard), 3);
        let another_leads = Situation { leader: Some(2), ..following(heard, true) };
        assert_eq!(tenths(&timer, &another_leads, heard), 10);
        timer.campaign_started(heard + ELECTION);
        assert_eq!(tenths(&timer, &following(heard, true), heard + ELECTION), 3);
    }

    #[tokio::test(start_paused = true)]
    async fn only_the_first_election_after_an_adoption_skips_the_timeout() {
        let start = Instant::now();
        let adopted =
            Situation { is_just_adopted: true, leader: None, heard: None, ..following(start, false) };
        let started = || {
            let mut timer = timer(7, start);
            timer.observe_vote(&Vote::new(5, 2), start);
            timer
        };
        assert_eq!(tenths(&started(), &adopted, start), 0);
        let restarted = Situation { is_just_adopted: false, ..adopted };
        assert_eq!(tenths(&started(), &restarted, start), 10);

        let mut unanswered = started();
        unanswered.campaign_started(start + ELECTION / 2);
        assert_eq!(tenths(&unanswered, &adopted, start + ELECTION / 2), 0);
        unanswered.campaign_started(start + ELECTION);
        assert_eq!(tenths(&unanswered, &adopted, start + ELECTION), 10);

        let mut voter = started();
        voter.observe_vote(&Vote::new(6, 3), start);
        assert_eq!(tenths(&voter, &adopted, start), 10);
    }

    #[tokio::test(start_paused = true)]
    async fn an_election_gets_a_whole_timeout_after_the_own_fsync() {
        let start = Instant::now();
        let mut timer = timer(7, start);
        let undecided = Situation { leader: None, ..following(start, true) };
        timer.observe_vote(&Vote::new(5, 2), start + ELECTION);
        timer.observe_vote(&Vote::new(5, 2), start + 2 * ELECTION);
        assert_eq!(tenths(&timer, &undecided, start + ELECTION), 10);
        timer.vote_saved(start + 5 * ELECTION);
        assert_eq!(tenths(&timer, &undecided, start + 5 * ELECTION), 10);
    }

    /// A candidate must have its pre-votes before the next member's request reaches it, half a round trip
    /// after it left.
    #[tokio::test(start_paused = true)]
    async fn turns_are_more_than_half_a_round_trip_apart() {
        let start = Instant::now();
        for (seed, millis) in (0..200).zip([0, 1, 30, 300, 900].into_iter().cycle()) {
            let round_trip = Duration::from_millis(millis);
            let [first, second] = [0, 1].map(|rank| {
                let situation = Situation { rank, round_trip, ..following(start, true) };
                timer(2 * seed + u64::from(rank), start).due(&situation).unwrap()
            });
            assert!(second > first + round_trip / 2 + ELECTION / 50, "seed {seed}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_single_voter_and_the_first_of_a_new_cluster_wait_only_to_retry() {
        let start = Instant::now();
        let mut situation = following(start, false);
        let first = Timer::new(ELECTION, StdRng::seed_from_u64(7), true, start);
        assert_eq!(first.due(&situation), Some(start));
        situation.alone = true;
        let mut alone = timer(7, start);
        assert_eq!(alone.due(&situation), Some(start));
        alone.campaign_started(start);
        assert_eq!(tenths(&alone, &situation, start), 10);
        situation.may_campaign = false;
        assert_eq!(alone.due(&situation), None);
    }
}
