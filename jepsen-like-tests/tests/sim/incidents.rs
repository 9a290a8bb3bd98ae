//! One incident at a time: slow disks, a lost quorum, failing dials, long links and pauses under the default
//! settings.
//!
//! `KELSON_SIM_LASTING_SEEDS` sets the number of seeds of each test, and `KELSON_SIM_TRACE` names one whose
//! events are printed.

use std::time::Duration;

use kelson_jepsen::sim::plan::{FaultKind, Plan, REGION_LINK_DELAY};
use kelson_jepsen::sim::{self, Report};

use super::regressions::delayed;
use super::{Count, play, setting};

const SEEDS: Count = Count { quick: 2, thorough: 6 };
const FIRST_SEED: u64 = 500_000;

/// Runs `fault` alone for `seconds`, with little load besides the probes, and requires that every checker
/// passes.
fn run(fault: FaultKind, seconds: u64, adjust: fn(Plan) -> Plan) -> Vec<Report> {
    run_seeds(SEEDS, fault, seconds, adjust)
}

fn run_seeds(seeds: Count, fault: FaultKind, seconds: u64, adjust: fn(Plan) -> Plan) -> Vec<Report> {
    let count = setting("KELSON_SIM_LASTING_SEEDS", seeds.get());
    let reports = play(FIRST_SEED..FIRST_SEED + count, |seed| {
        let plan = Plan {
            clients: 2,
            client_pause: Duration::from_millis(200),
            watchers: 0,
            ..Plan::with_only(fault, seed, Duration::from_secs(seconds))
        };
        sim::run(&adjust(plan), setting("KELSON_SIM_TRACE", 0) == seed)
    });
    let failed = reports.iter().filter_map(|(seed, report)| {
        let violation = report.violation.as_ref()?;
        Some(format!("seed {seed}: {violation}"))
    });
    let failed: Vec<String> = failed.collect();
    assert!(failed.is_empty(), "{}", failed.join("\n"));
    reports.into_iter().map(|(_, report)| report).collect()
}

#[track_caller]
fn assert_service_was_required(reports: &[Report]) {
    let checked: u64 = reports.iter().map(|report| report.checked_periods).sum();
    assert!(checked > 5 * reports.len() as u64, "only {checked} periods were checked");
}

#[track_caller]
fn assert_leaders_changed(reports: &[Report]) {
    let changed = reports.iter().filter(|report| report.elections > 1).count();
    assert!(2 * changed > reports.len(), "the leader changed in only {changed} runs");
}

/// Gives the plan fast disks, so that round trips make up most of the bound on a failover.
fn with_fast_disks(plan: Plan) -> Plan {
    Plan { disk_latency: Duration::from_millis(1), blocking_latency: Duration::ZERO, ..plan }
}

#[test]
fn any_subset_of_slow_disks_keeps_serving() {
    assert_service_was_required(&run(FaultKind::SlowFsyncOnSome, 60, |plan| plan));
}

#[test]
fn a_quorum_that_needs_a_slow_disk_keeps_serving() {
    assert_service_was_required(&run(FaultKind::SlowFsyncOnQuorum, 55, |plan| plan));
}

#[test]
fn disks_that_are_all_slow_cause_no_election() {
    assert_service_was_required(&run(FaultKind::SlowFsyncOnAll, 45, |plan| plan));
}

#[test]
fn a_renewed_lease_survives_a_lost_quorum() {
    run(FaultKind::QuorumLoss, 50, |plan| plan);
}

#[test]
fn the_leader_changes_while_no_dial_works() {
    assert_leaders_changed(&run(FaultKind::DialsFail, 35, |plan| plan));
}

#[test]
fn the_leader_changes_while_a_member_accepts_no_connection() {
    assert_leaders_changed(&run(FaultKind::ListenerStuck, 35, |plan| plan));
}

#[test]
fn failover_with_a_long_log_takes_a_few_round_trips() {
    assert_leaders_changed(&run(FaultKind::LeaderKill, 30, |plan| Plan {
        links: delayed(REGION_LINK_DELAY.as_millis() as u64, 1),
        ..with_fast_disks(plan)
    }));
}

#[test]
fn each_kill_of_the_leader_takes_one_term() {
    assert_leaders_changed(&run(FaultKind::LeaderKill, 50, |plan| plan));
}

#[test]
fn a_member_that_is_paused_and_then_restarted_is_not_accused() {
    assert_leaders_changed(&run(FaultKind::PauseThenRestart, 30, |plan| plan));
}

#[test]
fn a_bare_quorum_elects_a_leader_after_faults_in_the_midst_of_an_election() {
    assert_service_was_required(&run(FaultKind::DuringElection, 40, |plan| plan));
}

/// The thorough form has one seed for each fault, and three mixtures.
#[test]
fn repeated_faults_leave_the_cluster_available_and_stable() {
    let seeds = Count { quick: 3, thorough: 14 };
    assert_leaders_changed(&run_seeds(seeds, FaultKind::Repeated, 60, Plan::with_drawn_priorities));
}
