//! [`Seals`]: when a member proposes the end of the open segment. A cluster without a quorum seals nothing,
//! so the archive never looks fresher than it is.

use tokio::time::Instant;

use super::{Open, Rules, View};

/// Seconds from a segment's first change to its seal. Each segment costs one write to the bucket, and a
/// lookup by each follower.
const SEAL_SECONDS: u32 = 5;

/// Seconds between two seals without a change. They advance the newest restorable time.
pub(super) const IDLE_SECONDS: u32 = 60;

/// The timers of the seals.
pub(super) struct Seals {
    /// The index at which the open segment begins, and since when it has changes.
    changed: Option<(u64, Instant)>,
    /// The index that the newest seal has reported, and since when none has reported more or been proposed
    /// here.
    reported: (u64, Instant),
    proposal: Proposal,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Proposal {
    NoneYet,
    InFlight,
    Ended(Instant),
}

impl Seals {
    pub(super) fn new(now: Instant) -> Self {
        Self { changed: None, reported: (0, now), proposal: Proposal::NoneYet }
    }

    /// Returns whether a seal is to be proposed. `is_wanted` asks for one also without a change.
    pub(super) fn is_due(&mut self, rules: &Rules, view: &View, open: Open, is_wanted: bool) -> bool {
        self.changed.take_if(|(start, _)| *start != open.start.index);
        if open.has_changes {
            self.changed.get_or_insert((open.start.index, view.now));
        }
        if self.reported.0 != open.archived {
            self.reported = (open.archived, view.now);
        }
        // A follower proposes only if the leader has not.
        let delay = u32::from(!view.is_leader);
        let has_passed = |since: Instant, seconds| view.now >= since + rules.seconds(seconds + delay);
        match self.proposal {
            Proposal::InFlight => false,
            // A proposal that fails at once is not repeated at once.
            Proposal::Ended(at) if view.now < at + rules.tick() => false,
            Proposal::NoneYet if is_wanted => true,
            Proposal::Ended(at) if is_wanted && has_passed(at, 1) => true,
            Proposal::NoneYet | Proposal::Ended(_) => {
                self.changed.is_some_and(|(_, since)| has_passed(since, SEAL_SECONDS))
                    || has_passed(self.reported.1, IDLE_SECONDS)
            }
        }
    }

    pub(super) fn is_in_flight(&self) -> bool {
        self.proposal == Proposal::InFlight
    }

    /// Whether the segment of the last seal has had time to reach the queue.
    pub(super) fn has_settled(&self, rules: &Rules, now: Instant) -> bool {
        matches!(self.proposal, Proposal::Ended(at) if now >= at + rules.tick())
    }

    pub(super) fn begin(&mut self) {
        assert!(!self.is_in_flight(), "one seal is proposed at a time");
        self.proposal = Proposal::InFlight;
    }

    pub(super) fn finish(&mut self, now: Instant) {
        assert!(self.is_in_flight(), "no seal was proposed");
        self.proposal = Proposal::Ended(now);
        self.reported.1 = now;
    }
}
