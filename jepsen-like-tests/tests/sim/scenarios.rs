//! Plans that concentrate on one kind of fault, so that a few seeds are enough to expose it.

use std::collections::BTreeSet;
use std::time::Duration;

use kelson_jepsen::history::Request;
use kelson_jepsen::sim::plan::{FaultKind, Plan};
use kelson_jepsen::sim::{self, Report};

use super::regressions::{calm, delayed};
use super::{Count, play};

const SEEDS: Count = Count { quick: 2, thorough: 6 };

/// Runs three and five members under `fault` alone, and requires that every checker passes.
fn run(fault: FaultKind, every: Duration, adjust: fn(Plan) -> Plan) -> Vec<Report> {
    let reports = play(300_000..300_000 + SEEDS.get(), |seed| {
        let members = if seed % 3 == 0 { 5 } else { 3 };
        let plan = Plan {
            seed,
            members,
            clock_rates: vec![100; members as usize],
            duration: Duration::from_secs(40),
            faults: BTreeSet::from([fault]),
            fault_every: every,
            client_pause: Duration::from_millis(200),
            watchers: 0,
            ..calm(delayed(1, 2))
        };
        sim::run(&adjust(plan), false)
    });
    for (seed, report) in &reports {
        assert_eq!(report.violation, None, "seed {seed}");
    }
    reports.into_iter().map(|(_, report)| report).collect()
}

fn elections(reports: &[Report]) -> u64 {
    reports.iter().map(|report| report.elections).sum()
}

/// Returns the longest time from the start to the end of the faults in which no put succeeded.
fn longest_write_gap(report: &Report) -> Duration {
    let operations = report.history.operations();
    let puts = operations.iter().filter(|operation| matches!(operation.request, Request::Put(_)));
    let mut times: Vec<u64> = puts.filter(|put| put.response().is_some()).map(|put| put.ret).collect();
    times.extend([0, 40_000_000_000]);
    times.sort_unstable();
    Duration::from_nanos(times.windows(2).map(|pair| pair[1] - pair[0]).max().unwrap_or_default())
}

#[test]
fn lost_disks_lose_no_write_when_wiped() {
    let reports = run(FaultKind::WipeDisk, Duration::from_secs(8), |plan| plan);
    assert!(elections(&reports) > 2 * SEEDS.get(), "the fault hardly took effect");
}

#[test]
fn lost_disks_lose_no_write_when_reverted() {
    let reports = run(FaultKind::RevertDisk, Duration::from_secs(8), |plan| plan);
    assert!(elections(&reports) > 2 * SEEDS.get(), "the fault hardly took effect");
}

#[test]
fn held_responses_confirm_no_read_on_a_deposed_leader() {
    let reports = run(FaultKind::HeldResponses, Duration::from_secs(4), |plan| plan);
    assert!(elections(&reports) > 4 * SEEDS.get(), "the fault hardly took effect");
}

#[test]
fn slow_disks_elect_a_leader_after_each_crash() {
    let reports = run(FaultKind::Kill, Duration::from_secs(8), Plan::with_slow_disks);
    assert!(elections(&reports) > SEEDS.get(), "no leader was killed");
    for report in &reports {
        let gap = longest_write_gap(report);
        assert!(gap < Duration::from_secs(15), "no write for {gap:?}");
    }
}

/// The campaigns of five members start within one fsync of each other.
#[test]
fn slow_disks_break_split_votes_among_five() {
    let reports = run(FaultKind::PowerCutAll, Duration::from_secs(15), |plan| Plan {
        members: 5,
        clock_rates: vec![100; 5],
        ..plan.with_slow_disks()
    });
    assert!(elections(&reports) > SEEDS.get(), "no power cut took effect");
}

#[test]
fn long_links_serve_reads_and_writes_under_one_leader() {
    for one_way in [175, 400] {
        for members in [3, 5] {
            let plan = Plan {
                members,
                clock_rates: vec![100; members as usize],
                duration: Duration::from_secs(40),
                ..calm(delayed(one_way, 5))
            };
            let report = sim::run(&plan, false);
            assert_eq!(report.violation, None, "{members} members, {one_way} ms");
            let gap = longest_write_gap(&report);
            assert!(gap < Duration::from_secs(15), "{members} members, {one_way} ms: no write for {gap:?}");
            assert_eq!(report.elections, 1, "{members} members, {one_way} ms");
        }
    }
}

/// A follower behind a dead replication or forwarding connection lets its clients' calls time out.
#[test]
fn silent_connections_are_replaced_before_a_call_times_out() {
    let reports = run(FaultKind::SilentConnections, Duration::from_secs(10), |plan| Plan { ..plan });
    for report in &reports {
        // The end of the load cancels one call of each of the three clients.
        assert!(report.operations.2 <= 3, "{} calls have no outcome", report.operations.2);
    }
    let operations = reports.iter().flat_map(|report| report.history.operations());
    let returned = operations.filter(|operation| !operation.is_unknown());
    let slowest = returned.map(|operation| Duration::from_nanos(operation.ret - operation.call)).max();
    assert!(slowest > Some(Duration::from_secs(2)), "the fault took no effect");
    assert!(slowest < Some(Duration::from_secs(7)), "a call took {slowest:?}");
}

/// The operator's own faults are the only ones: it deposes the leader during changes and kills joiners.
#[test]
fn member_changes_grow_one_member_to_five_and_back() {
    let reports = run(FaultKind::MemberChange, Duration::from_secs(1), |plan| Plan {
        members: 1,
        duration: Duration::from_secs(75),
        client_pause: Duration::from_millis(400),
        ..plan
    });
    let cycles =
        reports.iter().filter(|report| report.changes.sizes.starts_with(&[1, 2, 3, 4, 5, 4, 3, 2, 1]));
    assert!(cycles.count() as u64 > SEEDS.get() / 2, "the operator got little done");
    assert!(elections(&reports) > 4 * SEEDS.get(), "the leader hardly changed");
    // Only builds with debug assertions count these.
    if cfg!(debug_assertions) {
        let reached = kelson_storage::instrument::coverage::counts();
        let missed: Vec<_> = reached.filter(|(_, count)| *count == 0).map(|(mark, _)| mark).collect();
        for mark in ["joining_voter_promoted", "membership_truncated", "removed_leader_handed_over"] {
            assert!(!missed.contains(&mark), "{mark} was never reached");
        }
    }
}

#[test]
fn permission_changes_take_effect_everywhere_under_power_cuts_and_partitions() {
    let with_faults = |mut plan: Plan| {
        plan.faults.extend([FaultKind::PowerCut, FaultKind::Partition]);
        // Members that return get the users and roles from a snapshot.
        (plan.snapshot_count, plan.catchup_entries) = (10, 1);
        plan
    };
    let reports = run(FaultKind::PermissionChange, Duration::from_secs(4), with_faults);
    let changes = reports.iter().filter_map(|report| report.faults.get(&FaultKind::PermissionChange));
    assert!(changes.sum::<u64>() > 10 * SEEDS.get());
    assert!(reports.iter().any(|report| report.coverage.snapshot_installs > 0));
}

/// A restart empties the overlay, so the next reads need the database.
#[test]
fn reads_after_restarts_are_linearizable_with_a_page_cache() {
    let plan = Plan {
        faults: [FaultKind::Restart, FaultKind::Kill].into(),
        fault_every: Duration::from_secs(2),
        has_page_cache: true,
        keys: 30,
        value_bytes: 5000,
        ..super::regressions::calm(super::regressions::delayed(1, 1))
    };
    let report = sim::run(&plan, false);
    assert_eq!(report.violation, None);
    assert!(report.deaths > 2 && report.operations.0 > 100);
}
