//! [`Progress`]: follows one member over the observations of a run, to tell a start or an election from a
//! fault. No I/O.
//!
//! Times are measured from the beginning of the run. Nothing here limits work that makes progress.

use std::mem::{Discriminant, discriminant};
use std::time::Duration;

use super::health::{Health, Work};
use crate::cluster::remote::facts::Facts;
use crate::cluster::world::Condition;

/// How long a member must be in one condition before the run relies on it. An election takes about 1 s by
/// default.
const SETTLE_TIME: Duration = Duration::from_secs(5);
/// How long after its start systemd may take to create the member's process. It repeats a failed start only
/// after 10 s.
const SPAWN_TIME: Duration = Duration::from_secs(5);
/// How long a member may go without serving and without progress.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(60);

/// Why a member that the run has started does not serve.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Failure {
    Exit,
    Stuck,
}

/// What earlier observations have shown of one member.
#[derive(Default)]
pub(super) struct Progress {
    now: Duration,
    /// When the run has started the member.
    started_at: Option<Duration>,
    /// The first process that was seen since then.
    process: Option<String>,
    has_exited: bool,
    condition: Option<Discriminant<Condition>>,
    condition_since: Duration,
    work: Work,
    /// The disk usage and the applied index, which change while the member catches up.
    position: (String, u64),
    /// When the member has last served or made progress.
    advanced_at: Duration,
}

impl Progress {
    /// Returns the progress of a member that the run has started at `now`.
    pub(super) fn after_start(now: Duration) -> Self {
        Self { started_at: Some(now), advanced_at: now, ..Self::default() }
    }

    pub(super) fn observe(&mut self, now: Duration, facts: &Facts, health: &Health) {
        if let Some(started_at) = self.started_at {
            // systemd restarts a member that exits, so a crash loop can look like a running member.
            let has_process_changed = self.process.is_some() && self.process != facts.process;
            self.has_exited |= has_process_changed || (!facts.is_running && now >= started_at + SPAWN_TIME);
            self.process = self.process.take().or(facts.process.clone());
        }
        let position = (facts.usage.clone(), health.view.as_ref().map_or(0, |view| view.applied_index));
        let has_advanced = match health.work {
            Work::Opening => true,
            Work::CatchingUp => position != self.position,
            Work::None => matches!(health.condition, Condition::Serving | Condition::Stopped),
        };
        if has_advanced || self.condition.is_none() {
            self.advanced_at = now;
        }
        let condition = Some(discriminant(&health.condition));
        if condition != self.condition {
            self.condition = condition;
            self.condition_since = now;
        }
        self.now = now;
        self.work = health.work;
        self.position = position;
    }

    /// Whether the run can rely on the member's condition: the condition has lasted for [`SETTLE_TIME`] and
    /// the member is neither opening its data nor catching up, or the member has stopped making progress.
    pub(super) fn is_settled(&self) -> bool {
        let has_lasted =
            self.work == Work::None && self.now >= self.condition_since.max(self.advanced_at) + SETTLE_TIME;
        has_lasted || self.has_stalled()
    }

    /// Returns how the member has failed, if the run has started it.
    pub(super) fn failure(&self) -> Option<Failure> {
        match self.started_at {
            Some(_) if self.has_exited => Some(Failure::Exit),
            Some(_) if self.has_stalled() => Some(Failure::Stuck),
            _ => None,
        }
    }

    fn has_stalled(&self) -> bool {
        self.now >= self.advanced_at + PROGRESS_TIMEOUT
    }
}
