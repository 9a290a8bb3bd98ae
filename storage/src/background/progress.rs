//! [`Progress`]: what the callers of a physical compaction, a defragmentation or a rewrite wait for.

use std::time::{Duration, Instant};

use crate::store::{CheckpointStep, Checkpointer};

/// Time for which no long read must advance before rewrites stop waiting for a compaction, and copy the rows
/// that the reads need. It is longer than reads are spared during a NOSPACE alarm, and shorter than etcdctl's
/// timeout of 5 s. After that time, a rewrite copies those rows too, and they are deleted when the reads end.
const READ_WAIT_MAX: Duration = Duration::from_secs(3);

/// How far compaction and hole punching had come after the storage thread's last step.
#[derive(Clone, Copy, Debug, Default)]
pub struct Progress {
    /// Revision of the newest compaction whose rows are all deleted.
    pub finished: Option<u64>,
    /// Whether further durable checkpoints will free pages.
    pub needs_checkpoints: bool,
    /// Whether there are holes left to punch.
    pub has_holes_to_punch: bool,
    /// How often the long reads that the compaction waits for have advanced, and when that last changed.
    reads: Option<(u64, Instant)>,
}

impl Progress {
    /// Records that `checkpointer` has ended `step` at `now`.
    pub fn record(&mut self, step: &CheckpointStep, checkpointer: &Checkpointer, now: Instant) {
        *self = Self {
            finished: checkpointer.finished_compaction(),
            needs_checkpoints: step.space_pending,
            has_holes_to_punch: step.space_is_free,
            reads: checkpointer.waiting_compaction().map(|waiting| {
                self.reads
                    .filter(|(advances, _)| *advances == waiting.advances)
                    .unwrap_or((waiting.advances, now))
            }),
        };
    }

    /// Whether a rewrite that follows the compaction at revision `after` may start at `now`: that compaction
    /// has deleted its rows, or is held up by a long read.
    pub fn allows_rewrite(&self, after: Option<u64>, now: Instant) -> bool {
        self.finished >= after || self.reads.is_some_and(|(_, since)| now - since >= READ_WAIT_MAX)
    }
}
