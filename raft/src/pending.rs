//! [`PendingProposals`]: the commands of this member's clients that have no outcome yet. No I/O.
//!
//! The queue tracks which caller waits for each sequence number, which commands must be sent or resent, and
//! which have timed out. All commands have the same timeout, so they expire in the order in which they were
//! proposed. [`crate::forward`] follows a command through a leader change, with an example.
//!
//! A command whose caller has given up is *abandoned*. It is sent only if that happens at once, as for a
//! client that writes and disconnects. Later it could undo what its client has done since: an abandoned
//! Unlock would release that client's next lock.

use std::collections::VecDeque;
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use kelson_storage::command::CommandId;
use kelson_storage::command::codec::plain_bytes;
use kelson_storage::store::ResponseReads;
use kelson_storage::store::outcome::Outcome;
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::error::ProposeError;
use crate::stopwatch::Stopwatch;

/// Maximum number of pending commands per member. Beyond it, clients get "too many requests".
pub(crate) const OUTSTANDING_COMMANDS_MAX: usize = 64 * 1024;

/// Maximum total size of a member's pending commands, in bytes before compression.
pub(crate) const OUTSTANDING_BYTES_MAX: usize = 256 * 1024 * 1024;

type Answer = oneshot::Sender<Result<Outcome, ProposeError>>;

/// One command between its proposal and its outcome.
struct Slot {
    /// The channel to the caller. It is `None` once the caller has an outcome or an error; the slot then
    /// stays until all older slots are answered too.
    answer: Option<Answer>,
    reads: ResponseReads,
    bytes: Bytes,
    since: Instant,
    /// Guards that are dropped with this slot. See [`PendingProposals::hold`].
    held: Vec<Box<dyn Send>>,
    stopwatch: Option<Stopwatch>,
}

/// The pending commands of this process, in the order of their sequence numbers.
pub(crate) struct PendingProposals {
    origin: u64,
    session: u64,
    /// Sequence number of the first slot: the lowest one without an outcome.
    low: u64,
    slots: VecDeque<Slot>,
    bytes: usize,
    /// Sequence number of the next command to send; everything below has been sent to the present leader.
    unsent: u64,
    /// The commands below this sequence number have been sent before, or have had to wait for the leader.
    late_below: u64,
    /// Whether a command has completed, or is known to have reached the leader, since the last call of
    /// [`PendingProposals::is_stuck`].
    progressed: bool,
    last_progress: Option<Instant>,
}

impl PendingProposals {
    /// Creates an empty queue for member `origin`. `session` keeps command ids unique across restarts.
    pub(crate) fn new(origin: u64, session: u64) -> Self {
        Self {
            origin,
            session,
            low: 1,
            slots: VecDeque::new(),
            bytes: 0,
            unsent: 1,
            late_below: 1,
            progressed: false,
            last_progress: None,
        }
    }

    /// Sets the session of all commands. None may have been pushed yet.
    pub(crate) fn begin_session(&mut self, session: u64) {
        assert_eq!(self.next_id().0.seq, 1, "a command precedes its session");
        self.session = session;
    }

    /// Returns the id of the next command, and the low mark to send with it: the lowest sequence number
    /// without an outcome.
    pub(crate) fn next_id(&self) -> (CommandId, u64) {
        let seq = self.low + self.slots.len() as u64;
        (CommandId { origin: self.origin, session: self.session, seq }, self.low)
    }

    /// Whether one more command of `bytes` bytes is within the limits.
    pub(crate) fn has_capacity(&self, bytes: usize) -> bool {
        self.slots.len() < OUTSTANDING_COMMANDS_MAX && self.bytes + bytes <= OUTSTANDING_BYTES_MAX
    }

    /// Adds the command with the id from [`PendingProposals::next_id`], and returns the receiver of its
    /// outcome.
    pub(crate) fn push(
        &mut self,
        bytes: Bytes,
        reads: ResponseReads,
        now: Instant,
        stopwatch: Option<Stopwatch>,
    ) -> oneshot::Receiver<Result<Outcome, ProposeError>> {
        let (answer, wait) = oneshot::channel();
        self.bytes += plain_bytes(&bytes);
        self.slots.push_back(Slot {
            answer: Some(answer),
            reads,
            bytes,
            since: now,
            held: Vec::new(),
            stopwatch,
        });
        wait
    }

    /// Keeps `guard` until every command that is pending now has an outcome or has failed. Slots are removed
    /// in order, so it is enough to attach the guard to the newest one.
    pub(crate) fn hold(&mut self, guard: Box<dyn Send>) {
        if let Some(newest) = self.slots.back_mut() {
            newest.held.push(guard);
        }
    }

    /// Returns the number of commands from the oldest one without an outcome onward.
    pub(crate) fn len(&self) -> usize {
        self.slots.len()
    }

    /// Returns how apply reads the response to `id`: not at all, unless a caller on this member still waits
    /// for it.
    pub(crate) fn response_reads(&self, id: CommandId) -> ResponseReads {
        let is_ours = id.origin == self.origin && id.session == self.session;
        let index = if is_ours { id.seq.checked_sub(self.low) } else { None };
        index
            .and_then(|index| self.slots.get(usize::try_from(index).ok()?))
            .filter(|slot| slot.answer.as_ref().is_some_and(|answer| !answer.is_closed()))
            .map_or(ResponseReads::Skip, |slot| slot.reads)
    }

    /// Delivers the outcome that this member's apply computed for command `id`. `began` is when apply started
    /// on its entry. The outcome is ignored if the command came from another member or an earlier process, or
    /// has timed out.
    pub(crate) fn complete(&mut self, id: CommandId, outcome: Outcome, began: Instant) {
        if id.origin != self.origin || id.session != self.session || id.seq < self.low {
            return;
        }
        let Ok(index) = usize::try_from(id.seq - self.low) else {
            return;
        };
        if let Some(slot) = self.slots.get_mut(index)
            && let Some(answer) = slot.answer.take()
        {
            self.bytes -= plain_bytes(&slot.bytes);
            slot.bytes = Bytes::new();
            self.progressed = true;
            if let Some(stopwatch) = &slot.stopwatch {
                stopwatch.applied(began);
            }
            // The send fails if the client has disconnected. The command has taken effect regardless.
            let _ = answer.send(Ok(outcome));
        }
        self.drop_answered();
    }

    /// Returns up to `commands` commands, of about `bytes` bytes in total, that have not been sent to the
    /// current leader, and marks them as sent. It drops those that are late and abandoned.
    pub(crate) fn take_unsent(&mut self, commands: usize, bytes: usize) -> Vec<Bytes> {
        self.unsent = self.unsent.max(self.low);
        let mut taken = Vec::new();
        let mut total = 0;
        let skip = usize::try_from(self.unsent - self.low).unwrap_or(usize::MAX);
        for slot in self.slots.iter_mut().skip(skip) {
            if taken.len() >= commands || (total >= bytes && !taken.is_empty()) {
                break;
            }
            let is_late = self.unsent < self.late_below;
            self.unsent += 1;
            if slot.answer.take_if(|answer| is_late && answer.is_closed()).is_some() {
                self.bytes -= plain_bytes(&slot.bytes);
                slot.bytes = Bytes::new();
            }
            if slot.answer.is_some() {
                total += slot.bytes.len();
                taken.push(slot.bytes.clone());
                if let Some(stopwatch) = &slot.stopwatch {
                    stopwatch.sent();
                }
            }
        }
        debug_assert!(self.unsent <= self.next_id().0.seq, "a command that does not exist counts as sent");
        self.drop_answered();
        taken
    }

    /// Returns the sequence numbers from the oldest pending command up to the first one that has not been
    /// sent.
    pub(crate) fn sent(&self) -> Range<u64> {
        self.low..self.unsent
    }

    /// Returns the total size of the pending commands, in bytes before compression.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Restarts the timeout of [`PendingProposals::is_stuck`], because the leader has only just confirmed
    /// that the commands arrived.
    pub(crate) fn delivered(&mut self) {
        self.progressed = true;
    }

    /// Marks every pending command as unsent, because the leader has changed or the connection to it broke.
    pub(crate) fn resend_all(&mut self) {
        if !self.slots.is_empty() {
            kelson_storage::cover!("commands_sent_again");
        }
        self.unsent = self.low;
        self.mark_late();
    }

    /// Records that every pending command has had to wait for the leader.
    pub(crate) fn mark_late(&mut self) {
        self.late_below = self.next_id().0.seq;
    }

    /// Whether a command has been pending for longer than `timeout` while none has completed. After returning
    /// `true`, it waits another `timeout` before it does so again.
    pub(crate) fn is_stuck(&mut self, now: Instant, timeout: Duration) -> bool {
        if std::mem::take(&mut self.progressed) {
            self.last_progress = Some(now);
        }
        let Some(oldest) = self.slots.front() else {
            return false;
        };
        let quiet = self.last_progress.is_none_or(|last| now.duration_since(last) > timeout);
        let stuck = quiet && now.duration_since(oldest.since) > timeout;
        if stuck {
            self.mark_late();
            self.last_progress = Some(now);
        }
        stuck
    }

    /// Fails the commands that are at least `timeout` old, and returns their number. `why` maps the time of a
    /// command's proposal to its error.
    pub(crate) fn expire(
        &mut self,
        now: Instant,
        timeout: Duration,
        why: impl Fn(Instant) -> ProposeError,
    ) -> usize {
        let mut expired = 0;
        for slot in &mut self.slots {
            if now.duration_since(slot.since) < timeout {
                break;
            }
            if let Some(answer) = slot.answer.take() {
                kelson_storage::cover!("outcome_unknown");
                self.bytes -= plain_bytes(&slot.bytes);
                slot.bytes = Bytes::new();
                let _ = answer.send(Err(why(slot.since)));
                expired += 1;
            }
        }
        self.drop_answered();
        expired
    }

    /// Fails every pending command with `error`.
    pub(crate) fn fail_all(&mut self, error: &ProposeError) {
        for slot in &mut self.slots {
            if let Some(answer) = slot.answer.take() {
                let _ = answer.send(Err(error.clone()));
            }
        }
        self.bytes = 0;
        self.low += self.slots.len() as u64;
        self.slots.clear();
    }

    /// Advances the low mark to the oldest command that has neither an outcome nor an error.
    ///
    /// Apply drops every command below the mark. A command that the mark had passed too early could never
    /// take effect, however often it was resent.
    fn drop_answered(&mut self) {
        while self.slots.front().is_some_and(|slot| slot.answer.is_none()) {
            self.slots.pop_front();
            self.low += 1;
        }
        debug_assert!(
            self.bytes == 0 || !self.slots.is_empty(),
            "bytes are counted although no command is pending"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn outcome(revision: u64) -> Outcome {
        Outcome { revision, term: 1, result: Ok(kelson_storage::store::outcome::Applied::Done) }
    }

    fn propose(
        pending: &mut PendingProposals,
        now: Instant,
    ) -> (CommandId, oneshot::Receiver<Result<Outcome, ProposeError>>) {
        let (id, _) = pending.next_id();
        (id, pending.push(Bytes::from(id.seq.to_string()), ResponseReads::Inline, now, None))
    }

    #[tokio::test(start_paused = true)]
    async fn outcomes_reach_their_waiters_and_the_low_mark_follows_the_oldest_open_one() {
        let now = Instant::now();
        let mut pending = PendingProposals::new(7, 1);
        let (first, mut first_wait) = propose(&mut pending, now);
        let (second, mut second_wait) = propose(&mut pending, now);
        pending.complete(second, outcome(3), Instant::now());
        assert_eq!(second_wait.try_recv().unwrap(), Ok(outcome(3)));
        assert_eq!(pending.next_id().1, first.seq, "the first one is still open");
        pending.complete(first, outcome(2), Instant::now());
        assert_eq!(first_wait.try_recv().unwrap(), Ok(outcome(2)));
        assert_eq!(pending.next_id().1, 3);
        assert_eq!((pending.len(), pending.bytes), (0, 0));
    }

    #[tokio::test(start_paused = true)]
    async fn only_open_commands_are_sent_again() {
        let now = Instant::now();
        let mut pending = PendingProposals::new(7, 1);
        let waits: Vec<_> = (0..4).map(|_| propose(&mut pending, now)).collect();
        assert_eq!(pending.take_unsent(3, 1000), ["1", "2", "3"]);
        assert_eq!(pending.take_unsent(3, 1000), ["4"]);
        pending.complete(waits[1].0, outcome(2), Instant::now());
        pending.resend_all();
        assert_eq!(pending.take_unsent(9, 1000), ["1", "3", "4"]);
        assert!(pending.take_unsent(9, 1000).is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn an_abandoned_command_is_sent_at_once_or_never() {
        let now = Instant::now();
        let mut pending = PendingProposals::new(7, 1);
        drop(propose(&mut pending, now));
        let (awaited, _wait) = propose(&mut pending, now);
        assert_eq!(pending.take_unsent(9, 1000), ["1", "2"]);
        pending.resend_all();
        assert_eq!(pending.take_unsent(9, 1000), ["2"]);
        assert_eq!(pending.next_id().1, awaited.seq, "the low mark has passed the first");

        drop(propose(&mut pending, now));
        pending.mark_late();
        drop(propose(&mut pending, now));
        assert_eq!(pending.take_unsent(9, 1000), ["4"]);

        // The connection has had no capacity for this one.
        drop(propose(&mut pending, now));
        assert!(pending.is_stuck(now + Duration::from_secs(2), Duration::from_secs(1)));
        assert!(pending.take_unsent(9, 1000).is_empty());
        assert_eq!(pending.bytes(), 2);
    }

    #[tokio::test(start_paused = true)]
    async fn foreign_sessions_and_late_outcomes_are_ignored() {
        let now = Instant::now();
        let mut pending = PendingProposals::new(7, 2);
        let (id, mut wait) = propose(&mut pending, now);
        pending.complete(CommandId { session: 1, ..id }, outcome(2), Instant::now());
        pending.complete(CommandId { origin: 8, ..id }, outcome(2), Instant::now());
        assert!(wait.try_recv().is_err());
        pending.expire(now + Duration::from_secs(7), Duration::from_secs(7), |_| ProposeError::Timeout);
        assert_eq!(wait.try_recv().unwrap(), Err(ProposeError::Timeout));
        pending.complete(id, outcome(2), Instant::now());
        assert_eq!(pending.len(), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_stream_of_outcomes_is_not_taken_for_a_lost_one() {
        let timeout = Duration::from_secs(1);
        let start = Instant::now();
        let mut pending = PendingProposals::new(7, 1);
        let (_oldest, _wait) = propose(&mut pending, start);
        let (second, _wait) = propose(&mut pending, start);
        pending.complete(second, outcome(2), Instant::now());
        assert!(!pending.is_stuck(start + 3 * timeout, timeout), "apply has just brought one");
        assert!(pending.is_stuck(start + 5 * timeout, timeout));
        assert!(!pending.is_stuck(start + 5 * timeout, timeout), "said once");
    }

    #[tokio::test(start_paused = true)]
    async fn a_response_is_read_only_while_its_caller_waits() {
        let mut pending = PendingProposals::new(7, 2);
        let (id, wait) = propose(&mut pending, Instant::now());
        let (completed, _wait) = propose(&mut pending, Instant::now());
        pending.complete(completed, outcome(2), Instant::now());
        assert_eq!(pending.response_reads(id), ResponseReads::Inline);
        let (replayed, foreign) = (CommandId { session: 1, ..id }, CommandId { origin: 8, ..id });
        for other in [replayed, foreign, completed, CommandId { seq: 0, ..id }] {
            assert_eq!(pending.response_reads(other), ResponseReads::Skip, "{other:?}");
        }
        drop(wait);
        assert_eq!(pending.response_reads(id), ResponseReads::Skip);
    }

    #[tokio::test(start_paused = true)]
    async fn bounds_hold() {
        let mut pending = PendingProposals::new(7, 1);
        assert!(pending.has_capacity(OUTSTANDING_BYTES_MAX));
        let _wait = propose(&mut pending, Instant::now());
        assert!(!pending.has_capacity(OUTSTANDING_BYTES_MAX));
    }
}
