//! [`ReadQueue`]: linearizable reads by ReadIndex (Raft thesis 6.4), on the member that received them. No
//! I/O.
//!
//! A linearizable read must see every write that was acknowledged before the read arrived. This member may be
//! behind, so it asks the leader for its commit index, the *read index*, and waits until it has applied that
//! far. But the leader may have been replaced without knowing it. So the leader first confirms that a quorum
//! still holds its vote. Safety depends on no clock.
//!
//! Reads are batched into *rounds*, with one request to the leader per round. A read joins only a round that
//! starts after the read arrived, because an earlier round's read index could miss a write that was
//! acknowledged in between.
//!
//! # Example: a read on a follower
//!
//! Member 1 leads three members in term 7, and has committed entry 40. Member 2 has applied entry 38.
//!
//! 1. A read arrives at member 2, which starts a round. Its request carries its vote: term 7, for member 1.
//! 2. Member 1 holds the same vote. Two of three members were thus still in term 7 after the read arrived, so
//!    no later leader can have committed anything before then. Member 1 responds with the read index 40.
//! 3. The read waits until member 2 has applied entry 40, and is then served from member 2's store.
//!
//! Now suppose that members 2 and 3 have elected member 3 in term 8, and member 1 has not noticed. No other
//! member holds member 1's vote any more, so member 1 cannot confirm a round, and never hands out its stale
//! commit index. The reads of an unconfirmed round join the next round, which goes to the new leader.
//!
//! The test `a_read_on_a_follower` in `forward/example_tests.rs` runs this example.
//!
//! Step 2 needs no additional message only if the follower and the leader form a quorum
//! ([`crate::vote_state`]). In a larger cluster, and for its own reads, the leader asks the followers for
//! their votes ([`crate::leader::read_index`]).

use std::collections::BTreeMap;
use std::time::Duration;

use kelson_storage::cover;
use kelson_storage::mutant;
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::error::ReadIndexError;
use crate::type_config::LogId;

/// Maximum number of this member's rounds in flight. Rounds overlap, so a read rarely has to wait for the
/// previous round before its own can start.
///
/// During saturating puts, overlapping rounds lower the p99 of gets by 26%. That figure includes the gain
/// from counting a follower's request as its confirmation.
const ROUNDS_MAX: usize = 4;

/// Age at which a round counts as slow in the metrics. Source: etcd's `readIndexRetryTime`. A slow round is
/// not retried: a connection does not lose messages, and on a high-latency link the retry would be just as
/// slow.
const ROUND_SLOW: Duration = Duration::from_millis(500);

/// A client's read that is waiting for permission to proceed.
pub(crate) struct Waiter {
    since: Instant,
    done: oneshot::Sender<Result<(), ReadIndexError>>,
}

/// This member's linearizable reads. Each waits for the next round, for its round's response, or for apply.
/// The forwarder drives the queue.
#[derive(Default)]
pub(crate) struct ReadQueue {
    /// The reads that wait for the next round to start.
    next: Vec<Waiter>,
    /// The rounds that wait for the leader's response, by token.
    rounds: BTreeMap<u64, Round>,
    /// The token of the newest round. Tokens are never reused, so a late response cannot confirm a later
    /// round.
    token: u64,
    /// The confirmed reads that wait for apply, by read index.
    applying: BTreeMap<u64, Vec<Waiter>>,
}

struct Round {
    since: Instant,
    /// Whether [`ReadQueue::count_slow_rounds`] has counted it.
    counted: bool,
    reads: Vec<Waiter>,
}

impl ReadQueue {
    /// Adds a read to the next round and returns the receiver of its result.
    pub(crate) fn push(&mut self, now: Instant) -> oneshot::Receiver<Result<(), ReadIndexError>> {
        let (done, wait) = oneshot::channel();
        let waiter = Waiter { since: now, done };
        match self.rounds.last_entry() {
            // Mutant: a read joins the round in flight, which the leader may have answered before the read
            // arrived.
            Some(mut round) if mutant!("read-joins-round") => round.get_mut().reads.push(waiter),
            _ => self.next.push(waiter),
        }
        wait
    }

    /// Starts a round and returns its token, if reads are waiting and fewer than [`ROUNDS_MAX`] rounds are in
    /// flight.
    pub(crate) fn start_round(&mut self, now: Instant) -> Option<u64> {
        if self.next.is_empty() || self.rounds.len() >= ROUNDS_MAX {
            return None;
        }
        self.token += 1;
        let round = Round { since: now, counted: false, reads: std::mem::take(&mut self.next) };
        self.rounds.insert(self.token, round);
        Some(self.token)
    }

    /// Handles the response to round `token`. `index` is the read index, or `None` if the round was not
    /// confirmed, in which case its reads join the next round. `applied` is this member's applied index.
    pub(crate) fn finish_round(&mut self, token: u64, index: Option<Option<LogId>>, applied: Option<u64>) {
        let Some(Round { reads, .. }) = self.rounds.remove(&token) else {
            return;
        };
        match index {
            Some(index) => {
                let index = index.map(|id| id.index());
                // Mutant: the read does not wait for apply.
                if index <= applied || mutant!("read-before-apply") {
                    finish(reads, &Ok(()));
                } else if let Some(index) = index {
                    cover!("read_waited_for_apply");
                    self.applying.entry(index).or_default().extend(reads);
                }
            }
            None => {
                cover!("read_round_not_confirmed");
                self.requeue(reads);
            }
        }
    }

    /// Abandons the rounds in flight, because the leader changed or the connection to it broke. Their reads
    /// join the next round, under a new token.
    pub(crate) fn abandon_rounds(&mut self) {
        let rounds = std::mem::take(&mut self.rounds);
        self.requeue(rounds.into_values().flat_map(|round| round.reads).collect());
    }

    fn requeue(&mut self, mut reads: Vec<Waiter>) {
        reads.append(&mut self.next);
        self.next = reads;
    }

    /// Returns the number of rounds that have become slow since the last call.
    pub(crate) fn count_slow_rounds(&mut self, now: Instant) -> u64 {
        let mut count = 0;
        for round in self.rounds.values_mut() {
            if !round.counted && now.duration_since(round.since) >= ROUND_SLOW {
                round.counted = true;
                count += 1;
            }
        }
        count
    }

    /// Whether a confirmed read is waiting for apply.
    pub(crate) fn waits_for_apply(&self) -> bool {
        !self.applying.is_empty()
    }

    /// Completes the reads whose read index is at most `applied`.
    pub(crate) fn applied(&mut self, applied: Option<u64>) {
        while let Some(entry) = self.applying.first_entry() {
            if Some(*entry.key()) > applied {
                return;
            }
            finish(entry.remove(), &Ok(()));
        }
    }

    /// Fails the reads that are at least `timeout` old with `error`, and returns their number.
    pub(crate) fn expire(&mut self, now: Instant, timeout: Duration, error: &ReadIndexError) -> usize {
        let mut count = 0;
        let expired = |waiter: &mut Waiter| now.duration_since(waiter.since) >= timeout;
        let in_rounds = self.rounds.values_mut().map(|round| &mut round.reads);
        let lists = std::iter::once(&mut self.next).chain(in_rounds);
        for list in lists.chain(self.applying.values_mut()) {
            let late: Vec<Waiter> = list.extract_if(.., expired).collect();
            count += late.len();
            finish(late, &Err(error.clone()));
        }
        self.applying.retain(|_, list| !list.is_empty());
        count
    }

    /// Fails every read with `error`.
    pub(crate) fn fail_all(&mut self, error: &ReadIndexError) {
        self.abandon_rounds();
        let applying = std::mem::take(&mut self.applying);
        for list in std::iter::once(std::mem::take(&mut self.next)).chain(applying.into_values()) {
            finish(list, &Err(error.clone()));
        }
    }
}

fn finish(waiters: Vec<Waiter>, result: &Result<(), ReadIndexError>) {
    for waiter in waiters {
        // The send fails if the client has canceled the read.
        let _ = waiter.done.send(result.clone());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(index: u64) -> Option<Option<LogId>> {
        Some(Some(LogId::new_term_index(1, index)))
    }

    #[tokio::test(start_paused = true)]
    async fn a_read_that_arrives_during_a_round_is_not_served_by_it() {
        let now = Instant::now();
        let mut queue = ReadQueue::default();
        let mut early = queue.push(now);
        let token = queue.start_round(now).unwrap();
        let mut late = queue.push(now);
        queue.finish_round(token, at(5), Some(5));
        assert_eq!(early.try_recv().unwrap(), Ok(()));
        assert!(late.try_recv().is_err());
        let token = queue.start_round(now).unwrap();
        queue.finish_round(token, at(7), Some(5));
        assert!(late.try_recv().is_err(), "apply has not reached 7");
        queue.applied(Some(6));
        assert!(late.try_recv().is_err());
        queue.applied(Some(7));
        assert_eq!(late.try_recv().unwrap(), Ok(()));
    }

    #[tokio::test(start_paused = true)]
    async fn an_answer_to_an_abandoned_round_is_ignored() {
        let now = Instant::now();
        let mut queue = ReadQueue::default();
        let mut read = queue.push(now);
        let old = queue.start_round(now).unwrap();
        queue.abandon_rounds();
        let new = queue.start_round(now).unwrap();
        queue.finish_round(old, at(1), Some(9));
        assert!(read.try_recv().is_err(), "the old token confirms nothing");
        queue.finish_round(new, at(1), Some(9));
        assert_eq!(read.try_recv().unwrap(), Ok(()));
    }

    #[tokio::test(start_paused = true)]
    async fn rounds_overlap_up_to_a_bound_and_end_in_any_order() {
        let now = Instant::now();
        let mut queue = ReadQueue::default();
        let mut reads = Vec::new();
        let mut tokens = Vec::new();
        for _ in 0..ROUNDS_MAX {
            reads.push(queue.push(now));
            tokens.push(queue.start_round(now).unwrap());
        }
        let mut late = queue.push(now);
        assert_eq!(queue.start_round(now), None, "enough are under way");
        queue.finish_round(tokens[1], at(5), Some(5));
        assert_eq!(reads[1].try_recv().unwrap(), Ok(()));
        assert!(reads[0].try_recv().is_err(), "its own round is not answered");
        assert_eq!(queue.count_slow_rounds(now + ROUND_SLOW / 2), 0);
        let later = now + ROUND_SLOW;
        assert_eq!(queue.count_slow_rounds(later), ROUNDS_MAX as u64 - 1);
        assert_eq!(queue.count_slow_rounds(later), 0, "each is counted once");
        queue.abandon_rounds();
        let token = queue.start_round(later).unwrap();
        assert_eq!(queue.count_slow_rounds(later), 0);
        queue.finish_round(tokens[0], at(5), Some(5));
        assert!(reads[0].try_recv().is_err(), "it is of another round now");
        queue.finish_round(token, at(6), Some(6));
        for place in [0, 2, 3] {
            assert_eq!(reads[place].try_recv().unwrap(), Ok(()));
        }
        assert_eq!(late.try_recv().unwrap(), Ok(()));
    }

    #[tokio::test(start_paused = true)]
    async fn reads_end_at_their_deadline_wherever_they_wait() {
        let now = Instant::now();
        let mut queue = ReadQueue::default();
        let mut reads = vec![queue.push(now)];
        let token = queue.start_round(now).unwrap();
        queue.finish_round(token, at(9), None);
        reads.push(queue.push(now));
        queue.start_round(now);
        reads.push(queue.push(now));
        queue.expire(now + Duration::from_secs(7), Duration::from_secs(7), &ReadIndexError::Timeout);
        for read in &mut reads {
            assert_eq!(read.try_recv().unwrap(), Err(ReadIndexError::Timeout));
        }
        assert!(!queue.waits_for_apply());
    }
}
