//! What a member says about itself and its cluster, and the page that shows it.

pub mod dial_cause;
pub mod elections;
pub mod page;
pub mod problem;
pub mod problem_kind;
pub mod report;
pub mod units;
pub mod wait;
