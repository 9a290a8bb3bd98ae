//! [`Backlog`]: when a member delivers the segments that its earlier processes have kept on disk.
//!
//! That begins once a new segment is in the archive, which shows that the bucket works and that the timeline
//! is this history's. The new segments do not wait for the old ones. The upkeep does, because it would take
//! the missing ones for a gap.

use std::collections::BTreeSet;

use tokio::time::Instant;

use super::Rules;

/// Shortest and longest pause after a failure, in seconds. Each attempt lists the timelines.
const PAUSE_SECONDS: (u32, u32) = (2, 3600);

/// Failures after which the upkeep no longer waits, so that a gap which cannot be filled gets its base.
const AWAITED_FAILURES_MAX: u32 = 3;

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Stage {
    Due(Instant),
    Running,
    #[default]
    Done,
}

#[derive(Default)]
pub(super) struct Backlog {
    /// The timelines of the kept segments.
    timelines: BTreeSet<u64>,
    stage: Stage,
    failures: u32,
}

impl Backlog {
    pub(super) fn new(timelines: BTreeSet<u64>, now: Instant) -> Self {
        Self { timelines, stage: Stage::Due(now), failures: 0 }
    }

    /// Whether the upkeep of `timeline` is to wait.
    pub(super) fn is_awaited_by(&self, timeline: u64) -> bool {
        self.stage != Stage::Done
            && self.failures < AWAITED_FAILURES_MAX
            && self.timelines.contains(&timeline)
    }

    pub(super) fn is_running(&self) -> bool {
        self.stage == Stage::Running
    }

    /// Returns whether the delivery begins now.
    pub(super) fn begins(&mut self, now: Instant) -> bool {
        let is_due = matches!(self.stage, Stage::Due(at) if now >= at);
        if is_due {
            self.stage = Stage::Running;
        }
        is_due
    }

    pub(super) fn finish(&mut self, rules: &Rules, now: Instant, has_succeeded: bool) {
        assert!(self.is_running(), "nothing was being delivered");
        if has_succeeded {
            self.stage = Stage::Done;
            return;
        }
        let (least, most) = PAUSE_SECONDS;
        let pause = most.min(least.saturating_mul(2_u32.saturating_pow(self.failures)));
        (self.stage, self.failures) = (Stage::Due(now + rules.seconds(pause)), self.failures + 1);
    }
}
