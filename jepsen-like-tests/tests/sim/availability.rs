//! One lasting fault at a time: a connected quorum must keep serving during it.
//!
//! `KELSON_SIM_LASTING_SEEDS` sets the number of seeds of each test, and `KELSON_SIM_TRACE` names one whose
//! events are printed.

use std::collections::BTreeSet;
use std::time::Duration;

use kelson_jepsen::sim;
use kelson_jepsen::sim::plan::{FaultKind, Plan};

use super::{Count, play, setting};

const SEEDS: Count = Count { quick: 2, thorough: 8 };
const FIRST_SEED: u64 = 400_000;

/// Returns a plan with `fault` alone and little load besides the probes.
fn plan(seed: u64, fault: FaultKind) -> Plan {
    Plan {
        faults: BTreeSet::from([fault]),
        clients: 3,
        client_pause: Duration::from_millis(200),
        watchers: 0,
        ..Plan::lasting(seed, Duration::from_secs(40))
    }
}

/// Requires that every checker passes, and that service was required during the fault.
fn run(fault: FaultKind, adjust: fn(Plan) -> Plan) {
    let count = setting("KELSON_SIM_LASTING_SEEDS", SEEDS.get());
    let reports = play(FIRST_SEED..FIRST_SEED + count, |seed| {
        sim::run(&adjust(plan(seed, fault)), setting("KELSON_SIM_TRACE", 0) == seed)
    });
    let failed = reports.iter().filter_map(|(seed, report)| {
        let violation = report.violation.as_ref()?;
        Some(format!("seed {seed}: {violation}"))
    });
    let failed: Vec<String> = failed.collect();
    assert!(failed.is_empty(), "{}", failed.join("\n"));
    let checked: u64 = reports.iter().map(|(_, report)| report.checked_periods).sum();
    assert!(checked > 5 * count, "only {checked} periods were checked");
}

#[test]
fn a_hung_disk_leaves_the_quorum_serving() {
    run(FaultKind::HungDisk, |plan| plan);
}

#[test]
fn slow_fsyncs_leave_the_quorum_serving() {
    run(FaultKind::SlowFsync, |plan| plan);
}

/// Only among five can a leader reach a follower and still lack a quorum.
#[test]
fn a_partial_partition_leaves_the_quorum_serving() {
    run(FaultKind::PartialPartition, |plan| Plan { members: 5, clock_rates: vec![100; 5], ..plan });
}

#[test]
fn blocked_dialing_leaves_the_quorum_serving() {
    run(FaultKind::BlockedDialing, |plan| plan);
}

#[test]
fn slow_applies_let_no_renewed_lease_expire() {
    run(FaultKind::SlowBlocking, |plan| plan);
}

/// In these seeds, only the leader applies slowly.
#[test]
fn a_slow_apply_on_the_leader_stops_no_write_through_a_follower() {
    let run = |seed| sim::run(&Plan::of(seed, Duration::from_secs(60)), false);
    for (seed, report) in play(15..16, run).into_iter().chain(play(131..132, run)) {
        assert_eq!(report.violation, None, "seed {seed}");
    }
}

/// The log is short, so a snapshot replaces the entry.
#[test]
fn a_lost_member_change_blocks_no_read() {
    run(FaultKind::LostMemberChange, |plan| Plan { snapshot_count: 10, catchup_entries: 1, ..plan });
}

/// A step that waits for its disk runs on another thread, and a streamed response on the blocking pool.
#[test]
fn stalled_disks_and_streamed_responses_are_the_same_run_twice() {
    let reports = play(FIRST_SEED..FIRST_SEED + 2, |seed| {
        let plan = Plan {
            duration: Duration::from_secs(20),
            response_memory_bytes: 16 * 1024,
            read_delay: Duration::from_millis(200),
            value_bytes: 20_000,
            keys: 20,
            client_pause: Duration::from_millis(20),
            ..plan(seed, [FaultKind::SlowFsync, FaultKind::HungDisk][seed as usize % 2])
        };
        let (first, second) = (sim::run(&plan, false), sim::run(&plan, false));
        assert_eq!(first.trace, second.trace, "seed {seed} is not the same run twice");
        first
    });
    for (seed, report) in reports {
        assert_eq!(report.violation, None, "seed {seed}");
    }
}

#[test]
fn replicas_serve_within_the_same_bound_as_voters() {
    run(FaultKind::PartialPartition, |plan| Plan { replicas: 2, ..plan });
}
