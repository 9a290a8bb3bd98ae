//! Tests of the expiry state machine alone, and of the keeper and the task in a fake cluster on a paused
//! clock.

mod cluster;
mod deadlines;
mod guarantee;
mod keeping;

use std::time::Duration;

use kelson_shared::config::limits::minimum_ttl;

#[test]
fn minimum_ttl_is_one_and_a_half_election_timeouts_rounded_up() {
    for (election_ms, seconds) in [(1000, 2), (100, 1), (1334, 3), (2000, 3), (5000, 8)] {
        assert_eq!(minimum_ttl(Duration::from_millis(election_ms)), seconds);
    }
}
