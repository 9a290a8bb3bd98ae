//! The election timer: computes when this member campaigns. It performs no I/O and reads no clock.
//!
//! openraft's timer reacts only to silence. This one also uses evidence: when the leader's process dies, its
//! connections are reset immediately, so followers need not wait for a timeout that exists for silent
//! failures. On silence alone a member waits at least one election timeout, as in etcd.
//!
//! Evidence can be wrong, because a live leader may drop one connection. So, unless pre-vote is disabled,
//! every campaign begins with a pre-vote round: members within the leader's lease refuse it, and no term
//! changes. A refused campaign is retried for as long as the evidence stands.
//!
//! An election in progress is given a whole election timeout, as in etcd, and time spent in this member's own
//! fsync does not count. Only a refusal shortens that wait. A missing response does not, because the voter
//! may be in its fsync.

use std::ops::Range;
use std::time::Duration;

use rand::Rng;
use tokio::time::Instant;

use super::evidence::{Seen, lease};
use crate::type_config::Vote;

/// Silence after which a member campaigns, in percent of the election timeout. It is randomized so that two
/// members rarely campaign simultaneously.
const SILENCE_PERCENT: Range<u32> = 100..125;

/// Delay after the lease of a leader whose connection broke, in percent of the election timeout.
const EVIDENCE_PERCENT: Range<u32> = 0..8;

/// Delay before a campaign on evidence is retried, in percent of the election timeout.
const RETRY_PERCENT: Range<u32> = 3..8;

/// Delay after a campaign that was refused only because its term was taken, in percent of the election
/// timeout. An election timeout is at least ten round trips, so if the other candidate won, its first message
/// has arrived by then.
const TAKEN_TERM_PERCENT: Range<u32> = 8..15;

/// Pause after a refused vote or a failed pre-vote, in percent of the election timeout.
const UNDECIDED_PERCENT: Range<u32> = 25..60;

/// Wait for the result of an election, in percent of the election timeout. Source: etcd's randomized election
/// timeout.
const UNDECIDED_SLOW_PERCENT: Range<u32> = 100..200;

/// Number of consecutive undecided elections that a refusal may cut short. The limit keeps a fast member that
/// refuses from interrupting every election that a slow voter would have decided.
const UNDECIDED_QUICK_ROUNDS: u32 = 2;

/// Random delay that is added to each wait of an undecided election, in multiples of this member's last vote
/// fsync. A candidate's request leaves only after that fsync, so campaigns that start closer together split the vote.
const FSYNC_SPREAD: Range<f64> = 1.0..5.0;

/// Number of consecutive unsuccessful campaigns that are retried after the short [`UNDECIDED_PERCENT`]. It
/// exceeds [`UNDECIDED_QUICK_ROUNDS`] because a pre-vote costs no fsync, and a cluster must recover quickly
/// when a partition heals.
const FRUITLESS_QUICK_ROUNDS: u32 = 5;

/// The inputs from which the timer computes the next campaign.
#[derive(Clone, Copy)]
pub(super) struct Situation {
    /// Whether this member may campaign: it is a voter, is not the leader, and is not saving a vote.
    pub(super) may_stand: bool,
    /// Whether this member is the only voter.
    pub(super) alone: bool,
    pub(super) leader: Option<u64>,
    pub(super) seen: Seen,
}

/// The state of the election timer. It is deterministic, given its RNG.
pub(super) struct Timer<R> {
    election_timeout: Duration,
    rng: R,
    /// Latest sign that somebody leads or stands.
    sign: Instant,
    vote: Option<Vote>,
    /// Votes seen since there was a leader.
    undecided: u32,
    /// Campaigns of this member since there was a leader.
    fruitless: u32,
    /// Silence borne from `sign` on.
    timeout: Duration,
    /// Pause after the lease when the connection broke.
    jitter: Duration,
    /// The pause after the last campaign ends here.
    not_before: Instant,
    /// The last campaign came in a term that was taken: when to try the next one.
    again: Option<Instant>,
    /// The delay drawn from [`FSYNC_SPREAD`] for the present vote. It is negligible on a fast disk.
    fsync_delay: Duration,
}

impl<R: Rng> Timer<R> {
    /// Creates a timer whose first wait begins at `now`.
    pub(super) fn new(election_timeout: Duration, rng: R, now: Instant) -> Self {
        let mut timer = Self {
            election_timeout,
            rng,
            sign: now,
            vote: None,
            undecided: 0,
            fruitless: 0,
            timeout: Duration::ZERO,
            jitter: Duration::ZERO,
            not_before: now,
            again: None,
            fsync_delay: Duration::ZERO,
        };
        timer.draw();
        timer
    }

    fn draw(&mut self) {
        self.timeout = self.share(match self.undecided {
            0 => SILENCE_PERCENT,
            _ => UNDECIDED_SLOW_PERCENT,
        });
        self.jitter = self.share(EVIDENCE_PERCENT);
    }

    fn share(&mut self, percent: Range<u32>) -> Duration {
        let micros = u64::try_from(self.election_timeout.as_micros()).unwrap_or(u64::MAX) / 100;
        let range =
            u64::from(percent.start).saturating_mul(micros)..u64::from(percent.end).saturating_mul(micros);
        if range.is_empty() {
            return Duration::ZERO;
        }
        Duration::from_micros(self.rng.random_range(range))
    }

    /// Restarts the wait if the vote has changed, which shows that a member leads or campaigns.
    pub(super) fn observe_vote(&mut self, vote: &Vote, now: Instant) {
        if self.vote.as_ref() != Some(vote) {
            if vote.is_committed() {
                (self.undecided, self.fruitless) = (0, 0);
            } else {
                self.undecided = self.undecided.saturating_add(1);
            }
            self.vote = Some(*vote);
            self.sign = now;
            self.again = None;
            self.fsync_delay = Duration::ZERO;
            self.draw();
        }
    }

    /// Starts the timer of a member that has never voted. The voter with the lowest id (`is_first`) campaigns
    /// immediately. The others wait an election timeout, because founding members start together and would
    /// compete with it.
    pub(super) fn bootstrap(&mut self, is_first: bool, now: Instant) {
        self.sign = now;
        self.again = is_first.then_some(now);
    }

    /// Schedules the next campaign after a refusal for which `Refusal::is_of_a_taken_term` holds.
    pub(super) fn asked_in_a_taken_term(&mut self, now: Instant) {
        let due = now + self.share(TAKEN_TERM_PERCENT) + self.fsync_delay;
        self.again = Some(self.again.map_or(due, |again| again.min(due)));
    }

    /// Schedules the next campaign after any other refusal.
    pub(super) fn refused(&mut self, now: Instant) {
        if self.again.is_none() && self.undecided <= UNDECIDED_QUICK_ROUNDS {
            self.again = Some(now + self.share(UNDECIDED_PERCENT) + self.fsync_delay);
        }
    }

    /// Restarts the wait when this member's vote is durable: no peer learns of the vote before then.
    pub(super) fn vote_saved(&mut self, now: Instant) {
        if self.undecided > 0 {
            let fsync = now.duration_since(self.sign).min(self.election_timeout);
            self.fsync_delay = fsync.mul_f64(self.rng.random_range(FSYNC_SPREAD));
        }
        self.sign = now;
    }

    /// Returns the time of the next campaign unless `situation` changes first, or `None` if this member may
    /// not campaign.
    pub(super) fn due(&mut self, situation: &Situation) -> Option<Instant> {
        if !situation.may_stand {
            return None;
        }
        if situation.alone && self.fruitless == 0 {
            return Some(self.not_before);
        }
        if let Some(heard) = situation.seen.heard {
            self.sign = self.sign.max(heard);
        }
        // The refusal may come after somebody has been elected: that is no reason to stand against a leader.
        if let Some(again) = self.again.filter(|_| situation.leader.is_none()) {
            return Some(again);
        }
        let due = if self.has_evidence(situation) {
            self.sign + lease(self.election_timeout) + self.jitter
        } else {
            self.sign + self.timeout + self.fsync_delay
        };
        Some(due.max(self.not_before))
    }

    /// Whether the current leader's connection broke after the last message from it.
    pub(super) fn has_evidence(&self, situation: &Situation) -> bool {
        situation
            .seen
            .lost
            .is_some_and(|lost| Some(lost.leader) == situation.leader && lost.at >= self.sign)
    }

    /// Records the start of a campaign and draws the delay before the next.
    pub(super) fn stood(&mut self, situation: &Situation, now: Instant) {
        let pause = if self.has_evidence(situation) {
            RETRY_PERCENT
        } else if self.fruitless < FRUITLESS_QUICK_ROUNDS {
            UNDECIDED_PERCENT
        } else {
            UNDECIDED_SLOW_PERCENT
        };
        self.fruitless = self.fruitless.saturating_add(1);
        self.again = None;
        self.not_before = now + self.share(pause);
        self.draw();
    }
}

#[cfg(test)]
mod tests {
    use openraft::vote::{RaftLeaderId, RaftVote};
    use rand::SeedableRng;
    use rand::rngs::StdRng;

    use super::*;
    use crate::election::evidence::{Lost, Refusal};
    use crate::type_config::LogId;

    const ELECTION: Duration = Duration::from_secs(1);

    fn timer(now: Instant) -> Timer<StdRng> {
        Timer::new(ELECTION, StdRng::seed_from_u64(7), now)
    }

    fn following(leader: u64, heard: Instant) -> Situation {
        Situation {
            may_stand: true,
            alone: false,
            leader: Some(leader),
            seen: Seen {
                heard: Some(heard),
                lost: None,
            },
        }
    }

    fn log_id(term: u64, index: u64) -> LogId {
        LogId::new(
            openraft::impls::leader_id_std::LeaderId::new(term, 1).to_committed(),
            index,
        )
    }

    fn vote(term: u64, committed: bool) -> Vote {
        Vote::from_leader_id(openraft::impls::leader_id_std::LeaderId::new(term, 1), committed)
    }

    #[tokio::test(start_paused = true)]
    async fn silence_is_borne_for_an_election_timeout() {
        let start = Instant::now();
        for seed in 0..100 {
            let mut timer = Timer::new(ELECTION, StdRng::seed_from_u64(seed), start);
            let heard = start + ELECTION / 2;
            let due = timer.due(&following(1, heard)).unwrap();
            assert!((heard + ELECTION..heard + ELECTION * 5 / 4).contains(&due));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_lost_connection_to_the_leader_cuts_the_wait_to_its_lease() {
        let start = Instant::now();
        let mut timer = timer(start);
        let mut situation = following(1, start);
        situation.seen.lost = Some(Lost {
            leader: 1,
            at: start + ELECTION / 20,
        });
        let due = timer.due(&situation).unwrap();
        assert!((start + lease(ELECTION)..start + lease(ELECTION) + ELECTION / 10).contains(&due));
        // Refused: tried again soon, as long as nothing is heard.
        timer.stood(&situation, due);
        let again = timer.due(&situation).unwrap();
        assert!(again > due && again < due + ELECTION / 10);
        situation.seen = Seen {
            heard: Some(again),
            lost: None,
        };
        assert!(timer.due(&situation).unwrap() >= again + ELECTION);
    }

    #[tokio::test(start_paused = true)]
    async fn a_connection_of_somebody_else_is_no_evidence() {
        let start = Instant::now();
        let mut timer = timer(start);
        let mut situation = following(1, start);
        situation.seen.lost = Some(Lost { leader: 2, at: start });
        assert!(timer.due(&situation).unwrap() >= start + ELECTION);
        // Nor is one that broke before the leader was last heard.
        situation.seen = Seen {
            heard: Some(start + ELECTION),
            lost: Some(Lost { leader: 1, at: start }),
        };
        assert!(timer.due(&situation).unwrap() >= start + 2 * ELECTION);
    }

    #[tokio::test(start_paused = true)]
    async fn a_vote_given_to_another_starts_the_wait_anew() {
        let start = Instant::now();
        let mut timer = timer(start);
        let situation = Situation {
            leader: None,
            ..following(1, start)
        };
        timer.observe_vote(&vote(5, true), start + ELECTION);
        assert!(timer.due(&situation).unwrap() >= start + 2 * ELECTION);
        timer.observe_vote(&vote(5, true), start + 2 * ELECTION);
        assert!(timer.due(&situation).unwrap() < start + 3 * ELECTION);
    }

    /// Two members stood at once and shared the votes: a leader kill once cost 1.6 s instead of 0.35 s, because both
    /// then waited as if a leader had been heard.
    #[tokio::test(start_paused = true)]
    async fn a_split_vote_is_tried_again_soon_and_then_more_slowly() {
        let start = Instant::now();
        let mut timer = timer(start);
        let situation = Situation {
            leader: None,
            ..following(1, start)
        };
        timer.observe_vote(&vote(5, true), start);
        let mut waited = Vec::new();
        for term in 6..10 {
            let now = start + ELECTION * term;
            timer.observe_vote(&vote(term.into(), false), now);
            timer.stood(&situation, now);
            timer.refused(now);
            waited.push(timer.due(&situation).unwrap() - now);
        }
        assert!(
            waited[..2].iter().all(|&waited| waited < ELECTION * 6 / 10),
            "{waited:?}"
        );
        assert!(waited[2..].iter().all(|&waited| waited >= ELECTION), "{waited:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn an_election_without_a_refusal_gets_a_whole_timeout_after_the_own_fsync() {
        let start = Instant::now();
        let situation = Situation {
            leader: None,
            ..following(1, start)
        };
        for seed in 0..100 {
            let mut timer = Timer::new(ELECTION, StdRng::seed_from_u64(seed), start);
            timer.stood(&situation, start);
            timer.observe_vote(&vote(6, false), start);
            let saved = start + ELECTION * 9 / 10;
            timer.vote_saved(saved);
            assert!(timer.due(&situation).unwrap() >= saved + ELECTION);
            // A refusal does not interrupt a voter whose disk is as slow.
            timer.asked_in_a_taken_term(saved);
            assert!(timer.due(&situation).unwrap() >= saved + (saved - start));
        }
    }

    /// Simulation seed 20322: over slow links a round took longer than the pause between two campaigns. All members stood
    /// again and again while the others did, and nobody was ever elected.
    #[tokio::test(start_paused = true)]
    async fn campaigns_that_come_to_nothing_get_out_of_each_others_way() {
        let start = Instant::now();
        let mut timer = timer(start);
        let situation = Situation {
            leader: None,
            ..following(1, start)
        };
        let mut waited = Vec::new();
        for round in 1..10 {
            let now = start + ELECTION * 10 * round;
            timer.stood(&situation, now);
            waited.push(timer.due(&situation).unwrap() - now);
        }
        let quick = FRUITLESS_QUICK_ROUNDS as usize;
        assert!(
            waited[..quick].iter().all(|&waited| waited < ELECTION * 6 / 10),
            "{waited:?}"
        );
        assert!(
            waited[quick..].iter().all(|&waited| waited >= ELECTION),
            "{waited:?}"
        );
        let leader = start + ELECTION * 100;
        timer.observe_vote(&vote(5, true), leader);
        timer.stood(&situation, leader);
        assert!(timer.due(&situation).unwrap() < leader + ELECTION * 5 / 4);
    }

    /// Simulation seed 53306, without pre-vote: openraft refuses a candidate whose log is shorter and keeps its own term. The
    /// member with the shortest log stood first, the one with the second longest next, the one with the longest last, all in
    /// one term, in which each had voted for itself by the time the one that could have won asked; and that in the same order
    /// again and again, for hundreds of election timeouts in the worst of these seeds.
    #[tokio::test(start_paused = true)]
    async fn members_with_unequal_logs_elect_one_without_pre_vote_too() {
        let start = Instant::now();
        let mut longest = Duration::ZERO;
        for seed in 0..2000 {
            longest = longest.max(elect_one_of_unequal(seed, start));
        }
        assert!(longest < ELECTION * 3, "{longest:?}");
    }

    /// How long three members take that have just stood in the worst order.
    fn elect_one_of_unequal(seed: u64, start: Instant) -> Duration {
        const LOGS: [u64; 3] = [54, 62, 63];
        let situation = Situation {
            leader: None,
            ..following(1, start)
        };
        let mut terms = [5; 3];
        let vote = |term, node: usize| {
            Vote::from_leader_id(
                openraft::impls::leader_id_std::LeaderId::new(term, node as u64),
                false,
            )
        };
        let mut timers = [0, 1, 2].map(|node: usize| {
            let mut timer = Timer::new(ELECTION, StdRng::seed_from_u64(seed * 3 + node as u64), start);
            let stood = start + ELECTION / 4 * node as u32;
            (timer.fruitless, timer.undecided) = (100, 100);
            timer.observe_vote(&vote(5, node), stood);
            timer.stood(&situation, stood);
            timer
        });
        loop {
            let due = [0, 1, 2].map(|node| timers[node].due(&situation).unwrap());
            let candidate = (0..3).min_by_key(|node| due[*node]).unwrap();
            let now = due[candidate];
            let term = terms[candidate] + 1;
            terms[candidate] = term;
            timers[candidate].stood(&situation, now);
            timers[candidate].observe_vote(&vote(term, candidate), now);
            let mut granted = 1;
            for other in (0..3).filter(|other| *other != candidate) {
                if terms[other] < term && LOGS[other] <= LOGS[candidate] {
                    terms[other] = term;
                    timers[other].observe_vote(&vote(term, candidate), now);
                    granted += 1;
                }
            }
            if granted >= 2 {
                return now - start;
            }
            let in_a_taken_term = |other: usize| terms[other] == term && LOGS[other] < LOGS[candidate];
            if (0..3).any(in_a_taken_term) {
                timers[candidate].asked_in_a_taken_term(now);
            }
        }
    }

    /// One silence in fourteen ended with both followers standing at once, and then neither did for a quarter of an election
    /// timeout or more: 1.7 s without writes instead of 1.1 s.
    #[tokio::test(start_paused = true)]
    async fn of_two_that_know_the_same_and_stood_at_once_one_goes_on_soon() {
        let start = Instant::now();
        let situation = Situation {
            leader: None,
            ..following(1, start)
        };
        for seed in 0..100 {
            let due = [(2, 3), (3, 2)].map(|(own, other)| {
                let mut timer = Timer::new(ELECTION, StdRng::seed_from_u64(seed * 3 + own), start);
                timer.stood(&situation, start);
                timer.observe_vote(&Vote::new(5, own), start);
                let refusal = Refusal {
                    candidate: (Some(log_id(4, 60)), own),
                    refuser: (Some(log_id(4, 60)), other),
                    term: 5,
                    given: Vote::new(5, other),
                };
                if refusal.is_of_a_taken_term() {
                    timer.asked_in_a_taken_term(start);
                }
                timer.due(&situation).unwrap()
            });
            assert!(due[1] < start + ELECTION * 15 / 100 && due[1] + ELECTION / 10 <= due[0]);
        }
    }

    #[test]
    fn a_vote_refused_for_other_reasons_is_not_asked_for_again_soon() {
        let refusal = |index, refuser, term, voted_for| {
            let refusal = Refusal {
                candidate: (Some(log_id(4, 60)), 3),
                refuser: (Some(log_id(4, index)), refuser),
                term: 5,
                given: Vote::new(term, voted_for),
            };
            refusal.is_of_a_taken_term()
        };
        assert!(refusal(59, 4, 5, 4) && refusal(59, 4, 5, 9), "it knows less");
        assert!(refusal(60, 2, 5, 2), "a tie");
        assert!(!refusal(61, 2, 5, 2), "it knows more");
        assert!(
            !refusal(60, 2, 5, 9),
            "another one has its vote, and may have been elected"
        );
        assert!(!refusal(59, 2, 6, 2) && !refusal(60, 2, 6, 2), "a later term");
    }

    #[tokio::test(start_paused = true)]
    async fn a_refusal_that_comes_late_is_no_reason_to_stand_against_a_leader() {
        let start = Instant::now();
        let mut timer = timer(start);
        timer.observe_vote(&vote(5, true), start);
        timer.asked_in_a_taken_term(start);
        assert!(timer.due(&following(1, start)).unwrap() >= start + ELECTION);
        let nobody = Situation {
            leader: None,
            ..following(1, start)
        };
        assert!(timer.due(&nobody).unwrap() < start + ELECTION * 15 / 100);
    }

    #[tokio::test(start_paused = true)]
    async fn a_member_alone_does_not_wait_and_a_leader_or_learner_never_stands() {
        let start = Instant::now();
        let mut timer = timer(start);
        let mut situation = following(1, start);
        situation.alone = true;
        assert_eq!(timer.due(&situation), Some(start));
        situation.may_stand = false;
        assert_eq!(timer.due(&situation), None);
    }
}
