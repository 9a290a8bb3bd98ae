//! Decides when the database's background work runs: commits, checkpoints, compaction, index files and
//! rewrites.
//!
//! The work itself is that of [`Checkpointer`](crate::store::Checkpointer). The caller owns the thread and
//! the clock, and passes the time in. Time decides only when work is done, and never what the store contains.
//!
//! | Module | Role |
//! |---|---|
//! | `schedule` | What the next step does, and the pause before it |
//! | `pacing` | The rules and constants of those pauses, which protect request latency |
//! | `progress` | How far a compaction has come, for those who wait for it |
//! | `rewrite` | Runs a rewrite of the database between the other steps |
//! | `backoff` | When a conversion that has failed is tried again |
//!
//! Writes wait while the storage thread is busy, so no step may take time in proportion to the size of the
//! database. The main thread follows the same rule. These costs still grow with the data:
//!
//! * Each checkpoint stores redb's allocator state, and hole punching reads it. Both handle a few bits for
//!   every page of the file.
//! * The changes of one revision are committed together, so a deletion of a million keys is a single
//!   transaction. The index file also copies the links of one revision at once.
//! * A new leader visits every lease on the main thread. A request for all leases, or for all keys of one
//!   lease, copies them while it holds the state lock.
//! * A member that installs a snapshot commits nothing until it has rebuilt its index.

mod backoff;
mod pacing;
mod progress;
mod rewrite;
mod schedule;

pub use backoff::Backoff;
pub use pacing::{BATCH_PAUSE, IndexFilePolicy, Pacer, STEP_PAUSE};
pub use progress::Progress;
pub use rewrite::{RewriteDriver, RewriteReport, Thread};
pub use schedule::{Demand, Plan, Schedule};

/// Returns a time from which a test counts.
#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "the tests use only differences from it")]
fn test_start() -> std::time::Instant {
    std::time::Instant::now()
}
