//! Seeds and scenarios of the simulation of small disks (`kelson_jepsen::sim::space`).

use std::time::Duration;

use kelson_jepsen::sim::space::{self, AMPLE_MIB, Report, SUPPORTED_MIB, Setup};

use super::{Count, play, setting};

const SEEDS: Count = Count { quick: 2, thorough: 4 };

fn run(disk_mib: [u64; 3], adjust: impl FnOnce(&mut Setup)) -> Report {
    let mut setup = Setup {
        seed: 1,
        disk_mib,
        quota_bytes: 0,
        compacts_near_quota: true,
        client_compacts: false,
        write_pause: Duration::from_millis(100),
        lists_freeze_for: None,
        has_slow_follower: false,
        has_replica: false,
        has_page_cache: false,
    };
    adjust(&mut setup);
    let report = space::run(&setup);
    println!("{report:?}");
    assert_eq!(report.violation, None);
    report
}

fn slow_readers(setup: &mut Setup) {
    (setup.client_compacts, setup.has_slow_follower) = (true, true);
    setup.lists_freeze_for = Some(Duration::from_secs(55));
}

#[test]
fn no_member_stops_on_a_supported_disk_and_none_loses_a_write() {
    let first = setting("KELSON_SIM_FIRST", 0);
    let seeds = first..first + setting("KELSON_SIM_SPACE_SEEDS", SEEDS.get());
    let reports = play(seeds, |seed| space::run(&Setup::draw(seed)));
    for (seed, report) in &reports {
        println!("{:?}: {report:?}", Setup::draw(*seed));
    }
    assert!(reports.iter().all(|(_, report)| report.violation.is_none()));
}

#[test]
fn with_enough_space_slow_lists_and_snapshots_finish() {
    let report = run([AMPLE_MIB; 3], slow_readers);
    assert_eq!((report.failed_lists, report.failed_snapshots, report.refused_writes), (0, 0, 0));
}

#[test]
fn on_small_disks_slow_readers_go_before_a_write_is_refused() {
    let report = run([14; 3], slow_readers);
    assert_eq!((report.failed_lists, report.refused_writes), (2, 0));
    assert!(report.failed_snapshots > 0);
}

#[test]
fn a_frozen_list_goes_before_the_quota_refuses_a_write() {
    let report = run([AMPLE_MIB; 3], |setup| {
        (setup.quota_bytes, setup.lists_freeze_for) = (12 << 20, Some(Duration::from_secs(55)));
    });
    assert_eq!((report.failed_lists, report.refused_writes), (3, 0));
}

#[test]
fn one_small_disk_costs_the_others_neither_history_nor_writes() {
    let report = run([16, AMPLE_MIB, AMPLE_MIB], |_| ());
    assert!(report.deaths > 0 && !report.has_compacted && report.refused_writes == 0);
}

#[test]
fn history_goes_for_one_small_disk_while_another_voter_needs_a_snapshot() {
    let report = run([24, 24, 16], |setup| (setup.seed, setup.has_slow_follower) = (3, true));
    assert_eq!(report.deaths, 1, "only the slow follower was restarted");
}

/// Runs the conditions of `seed`, which has a slow follower, on these disks, and requires that no member
/// stops.
fn assert_all_keep_running(seed: u64, disk_mib: [u64; 3]) {
    let report = run(disk_mib, |setup| {
        *setup = Setup::draw(seed);
        (setup.disk_mib, setup.has_page_cache) = (disk_mib, false);
    });
    assert_eq!(report.deaths, 1, "only the slow follower was restarted");
}

#[test]
fn history_goes_for_one_small_disk_while_another_voter_is_far_behind() {
    assert_all_keep_running(14_297_295, [AMPLE_MIB, 24, 13]);
}

#[test]
fn a_follower_catches_up_from_more_log_than_its_disk_holds() {
    assert_all_keep_running(14_476_332, [AMPLE_MIB, SUPPORTED_MIB, AMPLE_MIB]);
}

#[test]
fn one_snapshot_is_enough_on_a_link_that_just_keeps_up_with_the_writes() {
    let report = run([AMPLE_MIB; 3], |setup| {
        (setup.client_compacts, setup.has_slow_follower) = (true, true);
        setup.write_pause = Duration::from_millis(560);
    });
    assert_eq!(report.installed_snapshots, 1);
}

#[test]
fn history_goes_for_the_disks_of_a_quorum() {
    let report = run([16, 16, AMPLE_MIB], |_| ());
    assert!(report.has_compacted && report.refused_writes == 0);
}

#[test]
fn without_the_flag_a_burst_raises_the_alarm_and_a_compaction_clears_it() {
    let report =
        run([16; 3], |setup| (setup.compacts_near_quota, setup.write_pause) = (false, Duration::ZERO));
    assert!(!report.has_compacted && report.refused_writes > 0);
}

#[test]
fn the_snapshot_of_a_slow_replica_is_given_up_before_it_fills_the_disk_of_a_voter() {
    let report = run([14; 3], |setup| {
        (setup.has_replica, setup.has_slow_follower, setup.client_compacts) = (true, true, true);
    });
    // The one death is the kill after which the replica needs a snapshot.
    assert_eq!((report.refused_writes, report.deaths), (0, 1));
    assert!(report.failed_snapshots > 0);
}
