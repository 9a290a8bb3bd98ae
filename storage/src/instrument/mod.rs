//! Test instrumentation for all of Kelson's crates. None of it does anything in a release build.
//!
//! * [`failpoint`] crashes or delays a member at a named place.
//! * [`coverage`] counts how often rare paths are taken.
//! * [`mod@mutant`] switches on one deliberate bug, for mutation testing.
//! * [`work`] counts the steps that a request takes.

pub mod coverage;
pub mod failpoint;
pub mod mutant;
pub mod work;
