//! Seeds of the archive's simulation (`kelson_jepsen::sim::archive`).
//!
//! `KELSON_SIM_FIRST` and `KELSON_SIM_ARCHIVE_SEEDS` select them. With a count of 1 that replays a failure.

use kelson_jepsen::sim::archive::{self, Scenario, Second};

use super::{Count, play, setting};

/// Eight seeds have each kind of scenario.
const SEEDS: Count = Count { quick: 2, thorough: 8 };

#[test]
fn every_time_that_the_archive_offers_exports_the_models_state() {
    let (first, count) = (setting("KELSON_SIM_FIRST", 1), setting("KELSON_SIM_ARCHIVE_SEEDS", SEEDS.get()));
    let reports = play(first..first + count, |seed| archive::run(Scenario::of(seed)));
    let failed = reports.iter().filter_map(|(seed, report)| {
        Some(format!("{:?}: {}\n", Scenario::of(*seed), report.violation.as_ref()?))
    });
    let failed: String = failed.collect();
    let sum = |of: fn(&archive::Report) -> u64| reports.iter().map(|(_, report)| of(report)).sum::<u64>();
    let (exports, pruned) = (sum(|report| report.exports), sum(|report| report.pruned));
    let (timelines, ranges) = (sum(|report| report.timelines as u64), sum(|report| report.ranges as u64));
    eprintln!(
        "{count} seeds: {exports} exports compared, {timelines} timelines, {ranges} ranges, {pruned} files pruned"
    );
    assert!(failed.is_empty(), "{failed}");
    assert!(exports > 10 * count);
    // A single seed, as in a replay, need not reach pruning.
    assert!(count < SEEDS.quick || pruned > 0, "nothing was pruned");
    assert!(count < SEEDS.thorough || timelines > count);
}

#[test]
fn followers_keep_the_archive_fresh_while_the_leader_cannot_reach_it() {
    let report = archive::run(Scenario::of(0));
    assert_eq!((report.violation, report.ranges), (None, 1));
}

#[test]
fn a_clone_gets_a_timeline_of_its_own_and_a_seed_is_the_same_run_twice() {
    let scenario = Scenario { second: Second::Clone, steps_clocks: false, ..Scenario::of(1) };
    let [report, again] = [scenario; 2].map(archive::run);
    assert_eq!(report.violation, None);
    assert!(report.timelines >= 2, "{report:?}");
    assert_eq!((report.trace, report.exports), (again.trace, again.exports));
}
