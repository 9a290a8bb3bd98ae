//! The plan of a rolling upgrade and its rollback.

use super::fault::{Change, Fault, Shape, Target, Upset};
use super::plan::{Plan, Step, Track};

const MEMBERS: usize = 3;

/// Returns a plan that upgrades three members and takes them back in both supported ways.
///
/// 1. Two members are upgraded, and both are rolled back.
/// 2. All three are upgraded. A fourth member is added, and removed again.
/// 3. A downgrade is enabled, and all three are rolled back.
///
/// After each replacement, leadership is transferred, and the leader is partitioned from its peers and later
/// killed, so that every mix of releases holds elections. A member stays down long enough for the log to be
/// purged past it, so that snapshots cross releases too. The seed decides the order of the members and which
/// of them are stopped gracefully.
#[must_use]
pub fn plan(seed: u64) -> Plan {
    let step = |fault, lasts_ms| Step { rest_ms: 1_500, fault, lasts_ms };
    let first = (seed % 6) as usize;
    let swaps = |turns: std::ops::Range<usize>| {
        turns.flat_map(move |turn| {
            let target = Target::One((first + turn) % MEMBERS);
            let graceful = (first + turn).is_multiple_of(2);
            [
                step(Fault::Swap { target, graceful }, 2_000),
                step(Fault::Transfer(target), 0),
                // Longer than three election timeouts, after which a silent connection is closed.
                step(Fault::Cut(Shape::PeersOnly(Target::Leader)), 4_000),
                step(Fault::Kill(Target::Leader), 2_000),
            ]
        })
    };
    let change = |change| [step(Fault::Change(change), 0)];
    let steps: Vec<Step> = swaps(0..2)
        .chain(swaps(3..5))
        .chain(swaps(6..9))
        .chain(change(Change::Join(MEMBERS, Upset::None)))
        .chain(change(Change::Remove(MEMBERS)))
        .chain(change(Change::Downgrade))
        .chain(swaps(9..12))
        .collect();
    Plan {
        name: "upgrade".to_owned(),
        seed,
        members: MEMBERS,
        calm_ms: 3_000,
        faults_ms: steps.iter().map(|step| step.rest_ms + step.lasts_ms).sum(),
        healed_ms: 5_000,
        snapshot_count: 100,
        clients: 8,
        short: false,
        tracks: vec![Track { family: "upgrade", steps }],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_membership_changes_and_the_downgrade_happen_while_all_are_upgraded() {
        for seed in 0..12 {
            let mut is_upgraded = [false; MEMBERS];
            let mut counts = Vec::new();
            for step in &plan(seed).tracks[0].steps {
                match step.fault {
                    Fault::Swap { target: Target::One(member), .. } => {
                        is_upgraded[member] ^= true;
                        counts.push(is_upgraded.iter().filter(|is| **is).count());
                    }
                    Fault::Change(_) => assert_eq!(is_upgraded, [true; MEMBERS]),
                    _ => {}
                }
            }
            assert_eq!(counts, [1, 2, 1, 0, 1, 2, 3, 2, 1, 0]);
        }
    }
}
