//! [`decide`]: chooses the next step of a run from the directory and from what was just observed. No I/O.
//!
//! `situation.rs` relates the machines to the member list, and `quorum.rs` finds the members that the cluster
//! can spare. `preconditions.rs` asserts that a chosen step is safe. Each other file has the rules of one
//! concern. `undo.rs` says what a run takes back when it ends, and `tests/` runs those rules against a
//! model of machines.

mod bootstrap;
mod delivery;
mod guards;
mod membership;
mod outcome;
mod preconditions;
mod quorum;
mod recovery;
mod restarts;
mod situation;
#[cfg(test)]
mod tests;
pub(super) mod undo;

use self::situation::Situation;
use super::world::{Goal, Next, Restarts, RunState, World};

/// Returns what the run does next. After a step or a wait, it is called again with a new observation.
pub(super) fn decide(world: &World, goal: &Goal, run_state: &RunState) -> Next {
    let situation = Situation::new(world, goal, run_state);
    let next = apply_rules(&situation);
    if let Next::Do(step) = &next {
        preconditions::assert_safe(&situation, step);
    }
    next
}

/// Returns the result of the first rule that applies. Each rule relies on those before it.
fn apply_rules(situation: &Situation<'_>) -> Next {
    let preparation = guards::refusal(situation).map(Next::Refuse)
        // A change that has broken one member must not reach the next one.
        .or_else(|| delivery::after_failure(situation))
        // With the settings for its new address, a member on the old data could join a part of the old
        // cluster.
        .or_else(|| recovery::halt_of_moved(situation).map(Next::Do))
        // Otherwise a delivery could give a machine settings that bootstrap a second cluster.
        .or_else(|| bootstrap::record(situation).map(Next::Do))
        .or_else(|| delivery::next(situation).map(Next::Do));
    if situation.goal.restarts == Restarts::CopyOnly {
        return preparation.unwrap_or_else(|| Next::Done(outcome::unreachable(situation)));
    }
    preparation
        // The rules below would start the old cluster again, which a recovery has just stopped.
        .or_else(|| recovery::next(situation))
        .or_else(|| bootstrap::next(situation))
        // A lost member counts towards the size of the quorum, and blocks restarts until it is removed.
        .or_else(|| membership::next(situation).map(Next::Do))
        // Each member that comes back lets the cluster spare another one.
        .or_else(|| restarts::next_not_serving(situation).map(Next::Do))
        // Without the wait, a bad change would stop a second member before the first one has failed.
        .or_else(|| restarts::wait_for_started(situation))
        .or_else(|| restarts::next_serving(situation))
        .unwrap_or_else(|| outcome::of(situation))
}

/// Whether clients must wait while the member of `machine` restarts.
pub(super) fn restart_pauses_cluster(world: &World, machine: usize) -> bool {
    let goal = Goal::default();
    let run_state = RunState::default();
    let situation = Situation::new(world, &goal, &run_state);
    world.machines[machine]
        .host()
        .is_some_and(|host| host.is_serving())
        && !quorum::can_spare(&situation, machine)
}
