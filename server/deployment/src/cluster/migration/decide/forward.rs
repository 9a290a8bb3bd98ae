//! The rules of the migration to Kelson.

use super::{Memory, Next, Step, World};
use crate::host_migration::protocol::{Server, State};

/// The steps of a migration that begins while etcd is in charge everywhere. Only the last one stops etcd.
const BEGINNING: [Step; 5] = [Step::Backup, Step::Prepare, Step::Shadow, Step::Check, Step::Switch];

pub(super) fn next(world: &World, memory: &Memory) -> Next {
    // Until it starts Kelson somewhere, a run finds only what an earlier one has left.
    let is_before_first_switch = !memory.has_turned && !memory.has_tried(Step::Switch);
    if is_before_first_switch && memory.was_ready_at_start {
        return begin(world, memory);
    }
    let serving = world.serving(Server::Kelson);
    if serving.is_empty() {
        if is_before_first_switch && let Some(cause) = half_done(world, memory) {
            return memory.give_up(cause);
        }
        if let Some(cause) = lost_voter(world, memory) {
            return memory.give_up(cause);
        }
    }
    if let Some(step) = memory.step_once(Step::Switch, idle_machines(world, memory)) {
        return step;
    }
    let mut awaited = world.matching(|state| state.in_charge == Some(Server::Kelson));
    awaited.retain(|machine| !serving.contains(machine) && !memory.has_failed(world, *machine));
    if !awaited.is_empty() && !world.is_stalled {
        return Next::Wait(awaited);
    }
    if let Some(step) = memory.step_once(Step::Compare, serving.clone()) {
        return step;
    }
    let correct: Vec<_> =
        serving.iter().copied().filter(|machine| !memory.wrong_hashes.contains(machine)).collect();
    let others = world.other_than(&correct);
    // A member that serves has a quorum, also if the other machines are unreachable.
    let has_succeeded = !serving.is_empty() && (correct == serving || world.is_majority(&correct));
    if has_succeeded {
        return Next::Done(others);
    }
    memory.give_up(memory.describe(world, &others))
}

/// Returns the next step of [`BEGINNING`]. Any failure ends the run while etcd still serves.
fn begin(world: &World, memory: &Memory) -> Next {
    let has_failed =
        |index: &usize| world.machines[*index].state.is_err() || memory.failures.contains_key(index);
    let failed: Vec<_> = world.all().filter(has_failed).collect();
    if !world.is_etcd_in_charge() {
        return Next::Refuse("another run changed the hosts after the plan was made".to_owned());
    }
    if !failed.is_empty() {
        return Next::Refuse(format!("{}. etcd was not stopped", memory.describe(world, &failed)));
    }
    let step = BEGINNING.into_iter().find(|step| !memory.has_tried(*step));
    Next::Do(step.expect("the switch was not tried"), world.all().collect())
}

/// Finds a voter that an interrupted run has left between the two servers.
///
/// The run then returns to etcd first. The checks of that earlier run may be outdated, and a member that has
/// got etcd's files back has forgotten its vote.
fn half_done(world: &World, memory: &Memory) -> Option<String> {
    let is_adopted = world.is_adopted();
    let is_between = |state: &State| {
        let can_start_again = is_adopted && state.cluster_of(Server::Kelson).is_some();
        state.in_charge != Some(Server::Kelson) && !can_start_again
    };
    let machines = world.voters_among(world.matching(is_between));
    (!machines.is_empty() && memory.may_turn)
        .then(|| format!("an interrupted run did not migrate {}", world.names(&machines)))
}

/// Finds a voter that the others would wait for in vain, since an adoption needs all voters.
fn lost_voter(world: &World, memory: &Memory) -> Option<String> {
    // After a turn, an exit is etcd's until Kelson has been started.
    if world.is_adopted() || (memory.has_turned && !memory.has_tried(Step::Switch)) {
        return None;
    }
    let lost = world.voters_among(world.all().filter(|index| memory.has_failed(world, *index)).collect());
    (!lost.is_empty()).then(|| memory.describe(world, &lost))
}

/// Returns the machines on which Kelson should run, and does not.
fn idle_machines(world: &World, memory: &Memory) -> Vec<usize> {
    let is_idle = |index: &usize| {
        let machine = &world.machines[*index];
        let Ok(state) = &machine.state else {
            return false;
        };
        let etcd_cluster = state.cluster_of(Server::Etcd);
        // A learner has no vote to forget, so it can follow at any time.
        let is_late_learner =
            !machine.is_voter && etcd_cluster.is_some() && etcd_cluster == world.adopted_cluster();
        let belongs_to_kelson =
            state.in_charge == Some(Server::Kelson) || state.cluster_of(Server::Kelson).is_some();
        (belongs_to_kelson || is_late_learner || memory.has_turned) && !state.runs(Server::Kelson)
    };
    world.all().filter(is_idle).collect()
}
