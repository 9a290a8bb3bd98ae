//! Runs `adopt` and `leave` on a model of machines, with a fault at every step.
//!
//! The model asserts what must never happen. These tests assert that the cluster serves in the end.

mod model;

use self::model::Model;
use super::{Memory, Next, Step, decide};
use crate::host_migration::protocol::Server;

/// The numbers of voters and of learners.
const SHAPES: [(usize, usize); 4] = [(1, 0), (3, 0), (3, 1), (5, 0)];
const SEEDS: u64 = if cfg!(feature = "slow-tests") { 6 } else { 1 };
/// The waits after which nothing counts as progress.
const PATIENCE: usize = 20;

/// What happens during one step of a run.
#[derive(Clone, Copy, Debug)]
enum Fault {
    /// The workstation dies.
    Interruption,
    /// The workstation dies, and all machines boot.
    PowerCut,
    /// This machine loses its power.
    Loss(usize),
    /// ssh to this machine fails, and the machine runs on.
    Disconnection(usize),
}

/// How a run has ended.
#[derive(Debug, PartialEq, Eq)]
enum End {
    Interrupted,
    /// This server serves, and this many members do not.
    Done(Server, usize),
    Refused,
}

/// Runs a command towards `goal`. `fault` happens in the decision of its number. Returns the end, and the
/// number of decisions apart from repeated waits.
fn run(model: &mut Model, goal: Server, fault: Option<(usize, Fault)>) -> (End, usize) {
    let mut lost = Vec::new();
    let mut memory = Memory::new(goal, &model.observe(&lost, false), model.record);
    let (mut decisions, mut waits) = (0, 0);
    model.is_checked = false;
    if goal == Server::Etcd {
        model.record = Some(goal);
    }
    loop {
        let next = decide(&model.observe(&lost, waits > PATIENCE), &memory);
        waits = if matches!(next, Next::Wait(_)) { waits + 1 } else { 0 };
        let is_new = waits < 4;
        let fault = fault.filter(|(number, _)| is_new && *number == decisions).map(|(_, fault)| fault);
        decisions += usize::from(is_new);
        assert!(decisions < 100 && waits < 2 * PATIENCE, "the run does not end");
        match next {
            Next::Do(step, machines) => {
                if step == Step::Backup {
                    model.record = Some(goal);
                }
                for machine in machines {
                    let is_cut_short = match fault {
                        Some(Fault::Loss(victim) | Fault::Disconnection(victim)) => victim == machine,
                        other => other.is_some(),
                    };
                    memory.record(step, machine, model.act(step, machine, is_cut_short));
                }
            }
            Next::Wait(_) => model.pass_time(),
            Next::Turn(_) => {
                memory.turn();
                model.record = Some(memory.goal);
            }
            Next::Stay(cause) => memory.staying = Some(cause),
            Next::Done(others) => {
                model.record = None;
                assert_eq!(model.server(), Some(memory.goal));
                return (End::Done(memory.goal, others.len()), decisions);
            }
            Next::Refuse(cause) => {
                assert!(!cause.is_empty());
                return (End::Refused, decisions);
            }
        }
        match fault {
            Some(Fault::Interruption) => return (End::Interrupted, decisions),
            Some(Fault::PowerCut) => {
                model.hosts.iter_mut().for_each(model::Host::boot);
                return (End::Interrupted, decisions);
            }
            Some(Fault::Loss(victim)) => {
                model.hosts[victim].is_on = false;
                lost.push(victim);
            }
            Some(Fault::Disconnection(victim)) => lost.push(victim),
            None => {}
        }
    }
}

/// Runs the command towards `goal` as an operator does, and lets time pass. `adopt` begins again if it has
/// first returned to etcd.
fn complete(model: &mut Model, goal: Server) -> End {
    let is_resumed = !model.observe(&[], false).is_ready_to_migrate(model.record.is_some());
    let end = match run(model, goal, None).0 {
        End::Done(Server::Etcd, 0) if goal == Server::Kelson && is_resumed => run(model, goal, None).0,
        end => end,
    };
    settle(model);
    end
}

fn settle(model: &mut Model) {
    (0..PATIENCE).for_each(|_| model.pass_time());
    model.write();
}

/// Returns a cluster that the other server than `goal` serves.
fn cluster_before(goal: Server, (voters, learners): (usize, usize), seed: u64) -> Model {
    let mut model = Model::new(voters, learners, seed);
    settle(&mut model);
    if goal == Server::Etcd {
        assert_eq!(complete(&mut model, Server::Kelson), End::Done(Server::Kelson, 0));
    }
    model
}

/// Returns each shape of cluster before each command, with that command's goal and the name of the case.
fn clusters() -> impl Iterator<Item = (Model, Server, String)> {
    let seeded = SHAPES.into_iter().flat_map(|shape| (0..SEEDS).map(move |seed| (shape, seed)));
    seeded.flat_map(|(shape, seed)| {
        [Server::Kelson, Server::Etcd].map(|goal| {
            (cluster_before(goal, shape, seed), goal, format!("{shape:?}, seed {seed}, towards {goal:?}"))
        })
    })
}

/// Calls `check` with each cluster after each of `faults` in each step of each command. `spoil` changes the
/// cluster first.
fn after_each_fault(
    spoil: impl Fn(&mut Model),
    faults: impl Fn(usize) -> Vec<Fault>,
    check: impl Fn(Model, &str),
) {
    for (mut before, goal, case) in clusters() {
        spoil(&mut before);
        for number in 0..run(&mut before.clone(), goal, None).1 {
            for fault in faults(before.hosts.len()) {
                let mut model = before.clone();
                run(&mut model, goal, Some((number, fault)));
                if model.random_below(2) == 0 {
                    settle(&mut model);
                }
                check(model, &format!("{case}, {fault:?} in decision {number}"));
            }
        }
    }
}

fn interruptions(_machines: usize) -> Vec<Fault> {
    vec![Fault::Interruption, Fault::PowerCut]
}

fn losses(machines: usize) -> Vec<Fault> {
    (0..machines).flat_map(|victim| [Fault::Loss(victim), Fault::Disconnection(victim)]).collect()
}

/// Repairs all machines, and checks that either command leaves a cluster that serves with all writes.
fn either_command_ends_the_outage(model: &Model, case: &str) {
    for goal in [Server::Kelson, Server::Etcd] {
        let mut model = model.clone();
        for host in &mut model.hosts {
            let needs_start = host.broken.take().is_some() || !host.is_on;
            (host.starts_empty_etcd, host.exceeds_etcds_quota) = (false, false);
            (host.refuses_conversion, host.has_wrong_hash) = (false, false);
            if needs_start {
                host.boot();
            }
        }
        complete(&mut model, goal);
        assert!(model.server().is_some(), "{case}, then towards {goal:?}: {:#?}", model.hosts);
    }
}

#[test]
fn a_round_trip_migrates_every_member() {
    for (shape, seed) in SHAPES.into_iter().zip(0..) {
        let mut model = cluster_before(Server::Etcd, shape, seed);
        for goal in [Server::Etcd, Server::Kelson, Server::Etcd] {
            assert_eq!(complete(&mut model, goal), End::Done(goal, 0));
        }
    }
}

#[test]
fn after_an_interruption_the_way_back_takes_every_member() {
    after_each_fault(
        |_| {},
        interruptions,
        |mut model, case| {
            either_command_ends_the_outage(&model, case);
            let is_adopted_everywhere = model.observe(&[], false).machines.iter().all(|machine| {
                machine.state.as_ref().is_ok_and(|state| {
                    state.cluster_of(Server::Kelson).is_some() || state.in_charge != Some(Server::Kelson)
                })
            });
            let end = complete(&mut model, Server::Etcd);
            assert!(
                matches!(end, End::Done(Server::Etcd, others) if others == 0 || !is_adopted_everywhere),
                "{case}: {end:?}"
            );
        },
    );
}

#[test]
fn a_run_that_loses_a_minority_leaves_a_cluster_that_serves() {
    after_each_fault(
        |_| {},
        losses,
        |mut model, case| {
            either_command_ends_the_outage(&model, case);
            settle(&mut model);
            assert!(model.hosts.len() == 1 || model.server().is_some(), "{case}: {:#?}", model.hosts);
        },
    );
}

/// The faults that make a run turn or stay.
const SPOILERS: [fn(&mut Model); 5] = [
    |model| model.hosts[0].broken = (model.server() == Some(Server::Etcd)).then_some(Server::Kelson),
    |model| {
        let is_kelsons = model.server() == Some(Server::Kelson);
        model.hosts.iter_mut().for_each(|host| host.broken = is_kelsons.then_some(Server::Etcd));
    },
    |model| model.hosts[0].refuses_conversion = true,
    |model| model.hosts.iter_mut().for_each(|host| host.refuses_conversion = true),
    |model| model.hosts.iter_mut().for_each(|host| host.has_wrong_hash = true),
];

#[test]
fn a_server_or_a_conversion_that_fails_leaves_a_cluster_that_serves() {
    for (spoiler, spoil) in SPOILERS.into_iter().enumerate() {
        for (mut model, goal, case) in clusters() {
            spoil(&mut model);
            complete(&mut model, goal);
            assert!(model.server().is_some(), "spoiler {spoiler}, {case}: {:#?}", model.hosts);
        }
    }
}

#[test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow: run cargo test-all")]
fn a_fault_during_the_undo_loses_nothing() {
    for spoil in SPOILERS {
        let faults = |machines| {
            [
                interruptions(machines),
                vec![Fault::Loss(0), Fault::Loss(machines - 1), Fault::Disconnection(machines / 2)],
            ]
            .concat()
        };
        after_each_fault(spoil, faults, |model, case| either_command_ends_the_outage(&model, case));
    }
}

/// The faults of an etcd that starts, and must not count as a success.
const UNFIT_ETCDS: [fn(&mut Model); 3] = [
    |model| model.hosts[0].starts_empty_etcd = true,
    |model| model.hosts.iter_mut().for_each(|host| host.starts_empty_etcd = true),
    |model| model.hosts[0].exceeds_etcds_quota = true,
];

#[test]
fn an_etcd_with_other_data_or_without_space_leads_back_to_kelson_even_after_an_interruption() {
    for (spoiler, spoil) in UNFIT_ETCDS.into_iter().enumerate() {
        for (shape, seed) in SHAPES.into_iter().zip(0..) {
            let mut before = cluster_before(Server::Etcd, shape, seed);
            spoil(&mut before);
            let mut model = before.clone();
            let (end, decisions) = run(&mut model, Server::Etcd, None);
            assert_eq!(end, End::Done(Server::Kelson, 0), "spoiler {spoiler}, {shape:?}");
            settle(&mut model);
            for number in 0..decisions {
                let case = format!("spoiler {spoiler}, {shape:?}, decision {number}");
                let mut model = before.clone();
                run(&mut model, Server::Etcd, Some((number, Fault::Interruption)));
                either_command_ends_the_outage(&model, &case);
                let end = complete(&mut model, Server::Etcd);
                assert_ne!(end, End::Done(Server::Etcd, 0), "{case}");
                assert!(!model.hosts.iter().any(model::Host::runs_empty_etcd), "{case}");
            }
        }
    }
}

#[test]
fn one_etcd_that_exits_leads_back_to_kelson_unless_kelson_was_unhealthy() {
    let mut model = cluster_before(Server::Etcd, (3, 0), 0);
    model.hosts[0].broken = Some(Server::Etcd);
    assert_eq!(complete(&mut model, Server::Etcd), End::Done(Server::Kelson, 0));
    model.hosts[1].broken = Some(Server::Kelson);
    model.hosts[1].boot();
    assert_eq!(complete(&mut model, Server::Etcd), End::Done(Server::Etcd, 1));
}

#[test]
fn an_empty_etcd_is_stopped_if_kelson_cannot_return() {
    let mut model = cluster_before(Server::Etcd, (3, 0), 0);
    assert_eq!(complete(&mut model, Server::Etcd), End::Done(Server::Etcd, 0));
    model.hosts[0].starts_empty_etcd = true;
    assert_eq!(complete(&mut model, Server::Etcd), End::Done(Server::Etcd, 1));
    assert!(!model.hosts[0].runs_empty_etcd());
}

#[test]
fn a_wrong_hash_of_a_minority_keeps_kelson() {
    let mut model = cluster_before(Server::Kelson, (3, 0), 0);
    model.hosts[0].has_wrong_hash = true;
    assert_eq!(complete(&mut model.clone(), Server::Kelson), End::Done(Server::Kelson, 1));
    model.hosts[1].has_wrong_hash = true;
    assert_eq!(complete(&mut model, Server::Kelson), End::Done(Server::Etcd, 0));
}

#[test]
fn an_outage_long_after_the_migration_makes_no_command_turn() {
    for goal in [Server::Kelson, Server::Etcd] {
        let mut model = cluster_before(Server::Etcd, (3, 0), 0);
        complete(&mut model, goal);
        for host in &mut model.hosts[..2] {
            host.broken = Some(goal);
            host.boot();
        }
        assert_eq!(complete(&mut model, goal), End::Refused);
        assert_eq!(model.observe(&[], false).matching(|state| state.in_charge == Some(goal)).len(), 3);
    }
}
