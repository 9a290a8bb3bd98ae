//! Seeds of the simulation of an overload (`kelson_jepsen::sim::flood`).

use kelson_jepsen::sim::flood;

use super::{play, setting};

#[test]
fn a_light_client_is_not_starved_by_a_flood() {
    let first = setting("KELSON_SIM_FIRST", 0);
    let reports = play(first..first + 4, flood::run);
    println!("{reports:?}");
    for (seed, report) in &reports {
        assert_eq!(report.violation, None, "seed {seed}");
        assert!(report.overtaking > 0, "seed {seed}: the flood was starved");
    }
    assert!(reports.iter().any(|(_, report)| report.flooded > 100));
}
