//! The plan that grows a cluster from one member to five and shrinks it again, with a fault in each step.

use super::fault::{Change, Fault, Target, Upset};
use super::plan::{Plan, Step, Track};

/// The plan's name for `cargo xtask cluster --plan`.
pub const NAME: &str = "membership";

/// Returns a plan for the sizes 1, 2, 3, 4, 5, 4, 3, 2, 1 and 2. The last member joins so that the checkers
/// have two to compare.
///
/// The leader changes in each step that has several voters; the removal of a leader is such a change too. The
/// seed decides whether joiners catch up from the log or from a snapshot.
#[must_use]
pub fn plan(seed: u64) -> Plan {
    let transfer = Fault::Transfer(Target::Follower);
    let faults = [
        Fault::Change(Change::Join(1, Upset::KillJoiner)),
        transfer,
        Fault::Change(Change::Join(2, Upset::Transfer)),
        Fault::Change(Change::LoseEntry),
        Fault::Change(Change::Join(3, Upset::KillLeader)),
        Fault::Change(Change::Join(4, Upset::KillJoiner)),
        transfer,
        Fault::Change(Change::RemoveFollower(Upset::KillLeader)),
        Fault::Change(Change::RemoveLeader),
        Fault::Change(Change::RemoveFollower(Upset::Transfer)),
        Fault::Change(Change::RemoveLeader),
        Fault::Change(Change::Join(5, Upset::None)),
    ];
    let steps = faults.map(|fault| Step { rest_ms: 500, fault, lasts_ms: 0 });
    Plan {
        name: NAME.to_owned(),
        seed,
        members: 1,
        calm_ms: 2_000,
        faults_ms: steps.iter().map(|step| step.rest_ms).sum(),
        healed_ms: 2_000,
        snapshot_count: if seed.is_multiple_of(2) { 100 } else { 100_000 },
        clients: 8,
        short: false,
        tracks: vec![Track { family: NAME, steps: steps.into() }],
    }
}
