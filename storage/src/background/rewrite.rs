//! [`RewriteDriver`]: runs the rewrites of the database between the storage thread's other steps, and frees
//! the files that they leave.
//!
//! ```text
//! Idle ──> Running ──> Ending ──> Closing ──> Idle
//!             ^                      │
//!             └──────────────────────┘
//! ```
//!
//! A state that has nothing to do is skipped.

use std::time::{Duration, Instant};

use crate::error::Fault;
use crate::store::{Checkpointer, RewriteStep};

/// Pause between two steps of a rewrite, each of which takes about as long. It leaves the disk and a core to
/// requests.
const STEP_PAUSE: Duration = Duration::from_millis(10);

/// Pause between two steps that shrink a replaced file, in which the device can discard the freed blocks.
/// Like [`STEP_PAUSE`], it applies only while no client waits.
const SHRINK_PAUSE: Duration = Duration::from_millis(50);

/// Interval between two attempts to close a replaced file that a reader still uses.
const CLOSE_EVERY: Duration = Duration::from_millis(200);

/// The thread that runs a [`RewriteDriver`]: its clock, and the monitor that detects a stalled disk.
pub trait Thread {
    /// Returns the present time.
    fn now(&self) -> Instant;
    /// Reports that a long step has completed a part of its work.
    fn advanced(&self);
    /// Runs `work`, which frees disk space. That can take seconds on a healthy disk.
    fn freeing(&self, work: impl FnOnce() -> bool) -> bool;
}

/// The result of [`RewriteDriver::step`].
#[derive(Debug)]
pub struct RewriteReport {
    /// The result of the rewrite, once it has ended. An error says why it was abandoned, which leaves the
    /// database as it was.
    pub result: Option<Result<(), Fault>>,
    /// Whether a copy, or a file that is being freed, takes disk space beside the database.
    pub takes_space: bool,
}

/// Starts rewrites, and paces their steps.
#[derive(Default)]
pub struct RewriteDriver {
    state: State,
    /// When the next step is due; `None` exactly in [`State::Idle`].
    due: Option<Instant>,
}

#[derive(Debug, Default)]
enum State {
    /// There is no rewrite and no replaced file.
    #[default]
    Idle,
    /// A rewrite measures or copies the rows. It pauses while an earlier file shrinks, because it might be
    /// abandoned without that space. Only in this state can the checkpointer have a rewrite.
    Running,
    /// The rewrite has this result, which is held back while the old file or the abandoned copy shrinks. The
    /// callers count on that space, and so does the next rewrite.
    Ending(Result<(), Fault>),
    /// Nobody waits, but a replaced file remains because a reader has kept it.
    Closing,
}

impl RewriteDriver {
    /// Whether a rewrite has been started, and its result has not been reported.
    pub fn is_running(&self) -> bool {
        matches!(self.state, State::Running | State::Ending(_))
    }

    /// Starts a rewrite, whose first step is due at `now`. None may be running.
    pub fn start(&mut self, now: Instant) {
        assert!(!self.is_running(), "a rewrite is running");
        (self.state, self.due) = (State::Running, Some(now));
    }

    /// Returns the time from `now` until the next step is due, or `None` if there is no work.
    pub fn pause(&self, now: Instant) -> Option<Duration> {
        self.due.map(|due| due.saturating_duration_since(now))
    }

    /// Runs one step. If the rewrite `is_awaited` by a client, no pause follows.
    ///
    /// # Errors
    /// The database is corrupt, or its replacement failed halfway. The member must stop.
    pub fn step(
        &mut self,
        checkpointer: &mut Checkpointer,
        is_awaited: bool,
        thread: &impl Thread,
    ) -> Result<RewriteReport, Fault> {
        let mut is_shrinking = thread.freeing(|| checkpointer.shrink_replaced_file());
        if matches!(self.state, State::Running) && !is_shrinking {
            self.state = copy(checkpointer, thread)?;
            is_shrinking = thread.freeing(|| checkpointer.shrink_replaced_file());
        }
        let has_replaced_files = is_shrinking || thread.freeing(|| checkpointer.close_replaced_files());
        let afterwards = if has_replaced_files { State::Closing } else { State::Idle };
        let result;
        (self.state, result) = match std::mem::take(&mut self.state) {
            State::Ending(result) if !is_shrinking => (afterwards, Some(result)),
            State::Idle | State::Closing => (afterwards, None),
            running => (running, None),
        };
        assert!(
            matches!(self.state, State::Running) || !checkpointer.has_rewrite(),
            "a rewrite has outlived its result"
        );
        let pause = match self.state {
            State::Idle => None,
            State::Running | State::Ending(_) if is_awaited => Some(Duration::ZERO),
            _ if is_shrinking => Some(SHRINK_PAUSE),
            State::Running | State::Ending(_) => Some(STEP_PAUSE),
            State::Closing => Some(CLOSE_EVERY),
        };
        self.due = pause.map(|pause| thread.now() + pause);
        Ok(RewriteReport { result, takes_space: checkpointer.has_rewrite_copy() || is_shrinking })
    }
}

/// Advances the rewrite until it has gained on the last commit, and returns the next state.
fn copy(checkpointer: &mut Checkpointer, thread: &impl Thread) -> Result<State, Fault> {
    let mut step = checkpointer.rewrite_step()?;
    // The number of these steps depends on the size of the last commit, which is bounded.
    while checkpointer.rewrite_lags() {
        thread.advanced();
        step = checkpointer.rewrite_step()?;
    }
    Ok(match step {
        RewriteStep::Continues => State::Running,
        RewriteStep::Done => State::Ending(Ok(())),
        RewriteStep::Abandoned(fault) => State::Ending(Err(fault)),
    })
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::sync::Arc;

    use super::*;
    use crate::background::test_start;
    use crate::command::codec::encode_batch;
    use crate::command::{Command, CommandId, Proposal, Put};
    use crate::disk::Disk;
    use crate::limits::CacheBudget;
    use crate::revision::LogPosition;
    use crate::store::{Store, StoreOptions};
    use crate::testing::FaultyDisk;

    /// A thread whose clock stands still.
    impl Thread for Instant {
        fn now(&self) -> Instant {
            *self
        }
        fn advanced(&self) {}
        fn freeing(&self, work: impl FnOnce() -> bool) -> bool {
            work()
        }
    }

    /// Returns a store whose rewrite takes several steps.
    fn filled() -> (Store, Checkpointer) {
        let disk = FaultyDisk::new();
        disk.create_directory(Path::new("/d")).unwrap();
        let options = StoreOptions { database: "/d/db".into(), cache: CacheBudget::default() };
        let mut store = Store::open(Arc::new(disk), options).unwrap();
        let put = |seq| Proposal {
            id: CommandId { origin: 1, session: 1, seq },
            low: seq,
            command: Command::Put(Put { key: "key".into(), value: vec![1; 1000].into(), ..Put::default() }),
        };
        let batch = encode_batch(&(1..=100).map(put).collect::<Vec<_>>());
        let at = LogPosition { term: 1, index: 0 };
        store.apply_batch(at, &batch, &mut ()).unwrap();
        let mut checkpointer = store.checkpointer();
        checkpointer.step(true).unwrap();
        (store, checkpointer)
    }

    #[test]
    fn a_rewrite_pauses_between_its_steps_unless_a_client_waits() {
        for (is_awaited, pause) in [(false, STEP_PAUSE), (true, Duration::ZERO)] {
            let (_store, mut checkpointer) = filled();
            let (mut driver, now) = (RewriteDriver::default(), test_start());
            assert_eq!(driver.pause(now), None);
            driver.start(now);
            assert_eq!(driver.pause(now), Some(Duration::ZERO));
            let mut report = driver.step(&mut checkpointer, is_awaited, &now).unwrap();
            assert_eq!(driver.pause(now), Some(pause));
            while report.result.is_none() {
                assert!(driver.is_running() && report.takes_space);
                report = driver.step(&mut checkpointer, is_awaited, &now).unwrap();
            }
            assert!(matches!(report.result, Some(Ok(()))) && !report.takes_space);
            assert_eq!((driver.is_running(), driver.pause(now)), (false, None));
        }
    }

    #[test]
    fn a_reader_of_the_old_file_delays_neither_the_result_nor_the_next_rewrite() {
        let (store, mut checkpointer) = filled();
        let (mut driver, now) = (RewriteDriver::default(), test_start());
        let reader = store.reader().tables().newest();
        for _ in 0..2 {
            driver.start(now);
            while driver.step(&mut checkpointer, true, &now).unwrap().result.is_none() {}
            assert_eq!(driver.pause(now), Some(CLOSE_EVERY));
        }
        drop(reader);
        assert!(driver.step(&mut checkpointer, false, &now).unwrap().result.is_none());
        assert_eq!(driver.pause(now), None);
    }
}
