//! [`Stopwatch`]: when one proposal passed each stage on the member that made it, for a distributed trace.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::time::Instant;

/// The stages that a proposal has reached.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stages {
    /// When it was last handed to a leader.
    pub sent: Option<Instant>,
    /// How often it was handed to a leader. It is sent again after a leader change or a broken connection.
    pub sends: u32,
    /// When this member began to apply its entry, and when the proposal had its outcome.
    pub applied: Option<(Instant, Instant)>,
}

/// Records the [`Stages`] of one proposal. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct Stopwatch(Arc<Mutex<Stages>>);

impl Stopwatch {
    /// Returns the stages so far.
    pub fn stages(&self) -> Stages {
        *self.0.lock()
    }

    pub(crate) fn sent(&self) {
        let mut stages = self.0.lock();
        stages.sent = Some(Instant::now());
        stages.sends = stages.sends.saturating_add(1);
    }

    pub(crate) fn applied(&self, since: Instant) {
        self.0.lock().applied = Some((since, Instant::now()));
    }
}
