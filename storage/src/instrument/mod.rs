//! Test instrumentation.

pub mod coverage;
pub mod failpoint;
pub mod mutant;
