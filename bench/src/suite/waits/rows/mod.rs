//! The table of `waits`: one module for each group of scenarios.

mod auth;
mod catch_up;
mod cluster;
mod compaction;
mod concurrency;
mod http;
mod lease;
mod maintenance;
mod process;
mod read;
mod shapes;
mod watch;
mod write;

use super::data::{LONG, SHORT};
use super::scenario::Group;
use super::target::Fixture::{History, Large, Only, Replicated, Small};
use super::verdict::FACTOR_MAX;

/// Returns all groups in the order of the run.
///
/// Consecutive groups with one fixture share its clusters. So `compaction` follows every group that reads the
/// loaded history, and `write`, which adds hundreds of megabytes, follows every group whose times depend on
/// the size.
pub(super) fn groups() -> Vec<Group> {
    let groups = [
        ("read", Large, read::scenarios()),
        ("watch", Large, watch::scenarios()),
        ("http", Large, http::scenarios()),
        ("maintenance", Large, maintenance::scenarios()),
        ("process", Large, process::on_large_member()),
        ("lease", Large, lease::scenarios()),
        ("concurrency", Large, concurrency::scenarios()),
        ("compaction", Large, compaction::scenarios()),
        ("write", Large, write::scenarios()),
        ("small-member", Small, maintenance::whole_database()),
        ("small-member", Small, process::on_small_member()),
        ("auth", Small, auth::scenarios()),
        ("small-member", Small, compaction::on_small_member()),
        ("short-compressible-values", Only(&SHORT[0]), shapes::scenarios(FACTOR_MAX)),
        ("short-random-values", Only(&SHORT[1]), shapes::scenarios(FACTOR_MAX)),
        (
            "long-compressible-values",
            Only(&LONG[0]),
            shapes::scenarios(shapes::DECOMPRESSING_HASH_FACTOR_MAX),
        ),
        ("long-random-values", Only(&LONG[1]), shapes::scenarios(FACTOR_MAX)),
        ("catch-up", History, catch_up::scenarios()),
        ("catch-up-delay", History, catch_up::delays()),
        ("cluster", Replicated, cluster::scenarios()),
    ];
    let group = |(name, fixture, scenarios)| Group { name, fixture, scenarios };
    groups.into_iter().map(group).collect()
}
