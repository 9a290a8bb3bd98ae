//! The rules of the rollback to etcd, which also undo a failed migration.
//!
//! etcd starts only on a majority of stopped voters whose data has one cluster id. Such a majority has every
//! acknowledged write: one of its members has logged the write, and none converts data that is older than its
//! own log.
//!
//! A healthy etcd is not yet a success, because its settings may have changed since the migration. Each
//! member must serve the converted data, and accept a write. If one does not, Kelson adopts the data again.
//! That keeps the writes which the other members have accepted meanwhile.
//!
//! Kelson also starts again if the conversion fails on a majority of the hosts. Once etcd has started, Kelson
//! can take over only if every member was converted, because an adoption needs all voters. So if one member
//! hangs or is unreachable, or if Kelson was not healthy on every host before, a quorum stays on etcd, and
//! any etcd with other data is stopped. What an empty etcd has accepted from clients meanwhile is not part of
//! the cluster's data.
//!
//! A later run may find an etcd that has keys of its own, next to converted data that was never used. It
//! names both directories, and leaves the choice to the operator.

use super::{Memory, Next, Step, World};
use crate::host_migration::protocol::{Log, Server, State};

pub(super) fn next(world: &World, memory: &Memory) -> Next {
    if let Some(cause) = &memory.staying {
        return stay(world, memory, cause);
    }
    let cluster = cluster_of_majority(world);
    let on_kelson = world.matching(|state| !is_free_of_kelson(state));
    if cluster.is_none() && !memory.has_tried(Step::Halt) {
        let responding = world.matching(|_| true);
        let missing = world.voters_among(world.other_than(&responding));
        let should_stay = !world.serving(Server::Kelson).is_empty() || !world.is_majority(&responding);
        if !missing.is_empty() && should_stay {
            return Next::Stay(memory.describe(world, &missing));
        }
    }
    let halted = world.matching(is_halted);
    let has_other_data =
        |state: &State| is_halted(state) && (cluster.is_none() || state.cluster_of(Server::Etcd) != cluster);
    if let Some(step) = memory.step_once(Step::Halt, on_kelson) {
        return step;
    }
    if !world.matching(has_other_data).is_empty() {
        if let Some(step) = memory.step_once(Step::Examine, halted) {
            return step;
        }
        if let Some(step) = conversion(world, memory, cluster) {
            return step;
        }
    }
    match cluster {
        Some(cluster) => start(world, memory, cluster),
        None => {
            let mut unfit = world.other_than(&convertible(world, memory));
            unfit.extend(
                memory.failures.keys().filter(|machine| !unfit.contains(machine)).collect::<Vec<_>>(),
            );
            Next::Stay(memory.describe(world, &unfit))
        }
    }
}

fn is_free_of_kelson(state: &State) -> bool {
    state.in_charge != Some(Server::Kelson) && !state.runs(Server::Kelson)
}

fn is_halted(state: &State) -> bool {
    state.in_charge.is_none() && state.running.is_none()
}

/// Returns the machines that are free of Kelson, and have etcd's data with the id `cluster`.
fn holders(world: &World, cluster: Option<u64>) -> Vec<usize> {
    world.matching(|state| {
        is_free_of_kelson(state) && cluster.is_some() && state.cluster_of(Server::Etcd) == cluster
    })
}

/// Returns the id of the etcd cluster whose data a majority has.
fn cluster_of_majority(world: &World) -> Option<u64> {
    let states = world.machines.iter().filter_map(|machine| machine.state.as_ref().ok());
    let mut clusters = states.filter_map(|state| state.cluster_of(Server::Etcd));
    clusters.find(|cluster| world.is_majority(&holders(world, Some(*cluster))))
}

/// Returns the halted machines that have a log of Kelson which `kelson leave` accepts.
fn convertible(world: &World, memory: &Memory) -> Vec<usize> {
    // Data with the adopted id is what Kelson has started from. Any log beside it is that of an earlier
    // migration.
    let with_original_data = holders(world, world.adopted_cluster());
    let mut machines = world.matching(is_halted);
    machines.retain(|machine| {
        matches!(memory.logs.get(machine), Some(Log::Unused | Log::EndsAt(..)))
            && !with_original_data.contains(machine)
    });
    machines
}

/// Returns the next step that gives members the data of `cluster`, or that makes a majority with equal data.
fn conversion(world: &World, memory: &Memory, cluster: Option<u64>) -> Option<Next> {
    let convertible = convertible(world, memory);
    let (unused, used): (Vec<_>, Vec<_>) =
        convertible.iter().partition(|machine| memory.logs[machine] == Log::Unused);
    let puts_back = match cluster {
        Some(_) => cluster == world.adopted_cluster(),
        None => {
            let without_kelson_writes = [unused.clone(), holders(world, world.adopted_cluster())].concat();
            // An export leaves a missing voter behind, so it needs all voters unless a conversion has begun.
            // Until then, Kelson can start again and keep that voter.
            let is_complete =
                world.voters_among(world.other_than(&world.matching(is_free_of_kelson))).is_empty();
            let has_begun = world
                .matching(|state| state.cluster_of(Server::Etcd).is_some())
                .iter()
                .any(|machine| used.contains(machine));
            let can_export =
                !used.is_empty() && world.is_majority(&convertible) && (is_complete || has_begun);
            match (world.is_majority(&without_kelson_writes), can_export) {
                (false, false) => return None,
                // The way that leaves fewer members out is better.
                (true, true) => without_kelson_writes.len() > convertible.len(),
                (can_put_back, _) => can_put_back,
            }
        }
    };
    if puts_back {
        return memory.step_once(Step::Convert, unused);
    }

    let done = holders(world, cluster);
    let targets: Vec<_> = convertible.iter().copied().filter(|machine| !done.contains(machine)).collect();
    let position = |machine: &usize| match memory.logs[machine] {
        Log::EndsAt(term, index) => Some((term, index)),
        Log::Unused | Log::Etcds => None,
    };
    let sources = used.iter().copied().filter(|machine| cluster.is_none() || done.contains(machine));
    let newest = sources.clone().filter_map(|machine| position(&machine)).max();
    // Equal logs give equal ids, so they need no export.
    if newest.is_none() || targets.iter().all(|machine| position(machine) == newest) {
        let mut with_kelson_data = world.matching(|state| state.cluster_of(Server::Kelson).is_some());
        with_kelson_data.retain(|machine| used.contains(machine));
        if let Some(step) = memory.step_once(Step::Convert, with_kelson_data) {
            return Some(step);
        }
    }
    if memory.has_export || targets.is_empty() {
        return memory.step_once(Step::ConvertFromExport, targets);
    }
    let mut newest_sources = sources.filter(|machine| position(machine) == newest);
    newest_sources.find_map(|machine| memory.step_once(Step::Export, vec![machine]))
}

/// Starts etcd on the machines that have the data of `cluster`, and on no other.
fn start(world: &World, memory: &Memory, cluster: u64) -> Next {
    let members = holders(world, Some(cluster));
    let is_complete = world.other_than(&members).is_empty();
    let mismatched = world.matching(|state| state.mismatch.is_some());
    let mut unfit = mismatched.clone();
    unfit.extend(memory.write_refusals.keys());
    if !unfit.is_empty() && is_complete && memory.may_reject_etcd {
        return Next::Turn(memory.describe(world, &unfit));
    }
    let strangers = world.matching(|state| {
        !is_halted(state) && state.cluster_of(Server::Etcd).is_some_and(|own| own != cluster)
    });
    let mut idle = world.matching(|state| state.in_charge != Some(Server::Etcd) || !state.runs(Server::Etcd));
    idle.retain(|machine| {
        members.contains(machine) && !memory.attempts.contains(&(Step::StopMismatched, *machine))
    });
    if let Some(step) = memory
        .step_once(Step::Halt, strangers)
        .or_else(|| memory.step_once(Step::StopMismatched, mismatched))
        .or_else(|| memory.step_once(Step::StartEtcd, idle))
    {
        return step;
    }
    let serving = world.serving(Server::Etcd);
    let mut awaited = members.clone();
    awaited.retain(|machine| !serving.contains(machine) && !memory.has_failed(world, *machine));
    let can_serve = !serving.is_empty() || world.is_majority(&awaited);
    if !awaited.is_empty() && can_serve && !world.is_stalled {
        return Next::Wait(awaited);
    }
    let unhealthy = world.other_than(&serving);
    let has_only_exits =
        !unhealthy.is_empty() && unhealthy.iter().all(|machine| world.machines[*machine].has_exited);
    if has_only_exits && is_complete && memory.may_reject_etcd && memory.was_kelson_healthy {
        return Next::Turn(format!("etcd is unhealthy: {}", memory.describe(world, &unhealthy)));
    }
    // The rollback of a failed migration only restores the etcd from before, with any alarm that it had.
    if !memory.has_turned
        && let Some(step) = memory.step_once(Step::TryWrite, world.voters_among(serving.clone()))
    {
        return step;
    }
    let is_verified = |machine: &usize| {
        let has_no_result =
            memory.attempts.contains(&(Step::TryWrite, *machine)) && memory.failures.contains_key(machine);
        !has_no_result && !memory.write_refusals.contains_key(machine)
    };
    let verified: Vec<_> = serving.iter().copied().filter(is_verified).collect();
    let others = world.other_than(&verified);
    let cause = || format!("etcd is unhealthy: {}", memory.describe(world, &others));
    match (verified.is_empty(), serving.is_empty() && is_complete) {
        (false, _) => Next::Done(others),
        // Kelson can adopt the data again, but only together with all members.
        (true, true) => memory.give_up(cause()),
        (true, false) => Next::Refuse(cause()),
    }
}

/// Starts Kelson again wherever it was halted and its data is unchanged.
fn stay(world: &World, memory: &Memory, cause: &str) -> Next {
    let was_tried = |step, machine: usize| memory.attempts.contains(&(step, machine));
    let is_unchanged = |machine: &usize| {
        let is_converted =
            [Step::Convert, Step::ConvertFromExport].into_iter().any(|step| was_tried(step, *machine));
        let is_waiting = was_tried(Step::Halt, *machine)
            && !is_converted
            && memory.logs.get(machine).is_none_or(|log| *log == Log::Etcds);
        let state = world.machines[*machine].state.as_ref();
        is_waiting || state.is_ok_and(|state| state.cluster_of(Server::Kelson).is_some())
    };
    let halted = world.matching(is_halted).into_iter().filter(is_unchanged).collect();
    if let Some(step) = memory.step_once(Step::Switch, halted) {
        return step;
    }
    let serving = world.serving(Server::Kelson);
    let is_awaited = |machine: &usize| {
        was_tried(Step::Switch, *machine) && !serving.contains(machine) && !memory.has_failed(world, *machine)
    };
    let awaited: Vec<_> = world.all().filter(is_awaited).collect();
    match awaited.is_empty() || world.is_stalled {
        true => Next::Refuse(cause.to_owned()),
        false => Next::Wait(awaited),
    }
}
