//! Counts steps of work, so that the test of cost (`server/member/tests/cost/`) can bound a request's work
//! without a clock.
//!
//! A step is an operation of about constant cost that a request can repeat: a descent of the index, a visit
//! of an entry, a comparison with a span, a search of a role, or a visit of a watched range. Steps are
//! counted in these primitives and not in their callers, so a new loop over any of them is counted too.
//! Builds without debug assertions count nothing.

use std::cell::Cell;

thread_local! {
    static STEPS: Cell<u64> = const { Cell::new(0) };
}

/// Counts one step.
#[inline]
pub fn step() {
    if cfg!(debug_assertions) {
        STEPS.set(STEPS.get() + 1);
    }
}

/// Returns the number of steps that this thread has taken.
pub fn steps() -> u64 {
    STEPS.get()
}
