//! Budgets for the reads that run on a thread which other requests share.
//!
//! The cost of a read is not known in advance. It depends on the page cache, on deleted keys and on the
//! history of each key. So a caller first tries the read within a budget, and repeats it on another thread if
//! the budget runs out. The budget belongs to the calling thread, which saves passing it through every layer
//! between a range and a block.
//!
//! A read whose budget has run out ends early, with an error or a partial result. This module discards both.
//!
//! The test for a cached page is Linux's `RWF_NOWAIT`. On a file system without it, a read within a budget
//! does wait for the device.

use std::cell::Cell;
use std::io;
use std::path::Path;

use crate::error::Fault;

/// Number of index entries and history links that a read may visit, which takes less than a millisecond.
const STEPS_MAX: u32 = 16 * 1024;

/// Why a read has to be repeated on another thread.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exceeded {
    /// It may have to wait for the disk.
    Disk,
    /// It visits many keys or revisions.
    Steps,
}

#[derive(Clone, Copy)]
struct Budget {
    steps_left: u32,
    may_wait: bool,
    exceeded: Option<Exceeded>,
}

thread_local! {
    static BUDGET: Cell<Option<Budget>> = const { Cell::new(None) };
}

/// Runs `read` if it takes few steps and finds all of its data in memory. `read` must be safe to repeat.
///
/// On a file system that cannot tell whether a page is cached, `read` does wait for the disk.
pub fn without_waiting<T>(read: impl FnOnce() -> T) -> Result<T, Exceeded> {
    within(false, read)
}

/// Runs `read` if it takes few steps. It may wait for the disk, and must be safe to repeat.
pub fn in_few_steps<T>(read: impl FnOnce() -> T) -> Result<T, Exceeded> {
    within(true, read)
}

fn within<T>(may_wait: bool, read: impl FnOnce() -> T) -> Result<T, Exceeded> {
    /// Ends the budget even after a panic, because it would cut short the thread's later reads.
    struct Restore(Option<Budget>);
    impl Drop for Restore {
        fn drop(&mut self) {
            BUDGET.set(self.0);
        }
    }
    let budget = Budget { steps_left: STEPS_MAX, may_wait, exceeded: None };
    let _restore = Restore(BUDGET.replace(Some(budget)));
    let result = read();
    BUDGET.get().and_then(|budget| budget.exceeded).map_or(Ok(result), Err)
}

/// Counts one step, and returns whether the read may take it.
#[inline]
pub(crate) fn step() -> bool {
    let Some(mut budget) = BUDGET.get() else {
        return true;
    };
    match budget.steps_left.checked_sub(1) {
        Some(left) => budget.steps_left = left,
        None => budget.exceeded = Some(Exceeded::Steps),
    }
    BUDGET.set(Some(budget));
    budget.exceeded.is_none()
}

/// Whether the current read may wait for the disk.
pub(crate) fn may_wait() -> bool {
    BUDGET.get().is_none_or(|budget| budget.may_wait)
}

/// Gives up a read that may not wait for the file at `path`. Returns the error that ends the read.
pub(crate) fn give_up(path: &Path) -> Fault {
    if let Some(mut budget) = BUDGET.get() {
        budget.exceeded.get_or_insert(Exceeded::Disk);
        BUDGET.set(Some(budget));
    }
    Fault::io("read", path, io::ErrorKind::WouldBlock.into())
}
