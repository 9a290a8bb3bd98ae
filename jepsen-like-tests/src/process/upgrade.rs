//! The plan of a rolling upgrade and its rollback.

use super::fault::{Fault, Target};
use super::plan::{Plan, Step, Track};

const MEMBERS: usize = 3;

/// Returns a plan that replaces the binary of each of three members in turn, and then puts the first binary back.
///
/// After each replacement, leadership is transferred and the leader is killed, so that every mix of releases holds
/// elections. A member stays down long enough for the log to be purged past it, so that snapshots cross releases too.
/// The seed decides the order of the members and which of them are stopped gracefully.
#[must_use]
pub fn plan(seed: u64) -> Plan {
    let step = |fault, lasts_ms| Step {
        rest_ms: 1_500,
        fault,
        lasts_ms,
    };
    let first = (seed % 6) as usize;
    let steps = (first..first + 2 * MEMBERS).flat_map(|turn| {
        let target = Target::One(turn % MEMBERS);
        let graceful = turn % 2 == 0;
        [
            step(Fault::Swap { target, graceful }, 2_000),
            step(Fault::Transfer(target), 0),
            step(Fault::Kill(Target::Leader), 2_000),
        ]
    });
    let steps: Vec<Step> = steps.collect();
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
        tracks: vec![Track {
            family: "upgrade",
            steps,
        }],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_member_is_upgraded_before_any_is_rolled_back_and_is_stopped_both_ways() {
        for seed in 0..12 {
            let plan = plan(seed);
            let swaps = plan.tracks[0].steps.iter().filter_map(|step| match step.fault {
                Fault::Swap {
                    target: Target::One(member),
                    graceful,
                } => Some((member, graceful)),
                _ => None,
            });
            let mut swaps: Vec<(usize, bool)> = swaps.collect();
            let (forward, back) = swaps.split_at_mut(MEMBERS);
            forward.sort_unstable();
            back.sort_unstable();
            for member in 0..MEMBERS {
                assert_eq!((forward[member].0, back[member].0), (member, member));
                assert_ne!(forward[member].1, back[member].1);
            }
        }
    }
}
