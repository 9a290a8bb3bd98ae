//! Which elections show that a cluster is unstable. The status report and the metric behind the alert
//! `KelsonFrequentElections` count the same ones.

use std::time::Duration;

use super::problem_kind::ELECTION_WINDOW_MINUTES;

/// The reasons of the elections that an operator has caused.
const PLANNED: [&str; 5] = ["startup", "requested", "shutdown", "removal", "priority"];

/// Whether an election of `age`, whose reason has the label `reason`, was a recent and unplanned change of
/// the leader.
pub fn is_recent_failover(reason: &str, has_former_leader: bool, age: Duration) -> bool {
    has_former_leader && !PLANNED.contains(&reason) && age <= Duration::from_mins(ELECTION_WINDOW_MINUTES)
}
