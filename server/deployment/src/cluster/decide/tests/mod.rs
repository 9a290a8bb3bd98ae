//! Runs `decide` against a model of machines. `operator.rs` checks every step; the tests here check how the
//! runs end.

mod advice;
mod arbitrary;
mod colleagues;
mod example;
mod model;
mod operator;
mod static_pods;

use std::ops::Range;

use kelson_shared::base::version::{KELSON_VERSION, PREVIOUS_RELEASE};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use self::model::{BAD_VERSION, Fault, Model};
use self::operator::{Command, Ending, Operator};
use super::situation::Situation;
use super::{decide, preconditions};
use crate::cluster::forecast::Forecast;
use crate::cluster::plan;
use crate::cluster::world::Role::{Replica, Voter, Witness};
use crate::cluster::world::{
    Condition, Difference, Goal, Intent, Next, Reach, Restarts, Role, RunState, Step, World,
};
use crate::setup::trust_log::Change;

const APPLY: Command = Command::Apply(Restarts::StoppedOrChanged);
const RECOVER: Command = Command::Recover(Vec::new());
const RESTORE: Command = Command::Restore(Vec::new());
const FINISHED: Ending = Ending::Done(Vec::new());
const SEEDS: u64 = 400;

const SHAPES: [&[Role]; 6] = [
    &[Voter],
    &[Voter, Voter],
    &[Voter, Voter, Voter],
    &[Voter, Voter, Witness],
    &[Voter, Voter, Voter, Replica],
    &[Voter, Voter, Voter, Voter, Voter],
];

/// Returns the operator of a cluster of `roles` in which all members serve.
fn running(roles: &[Role]) -> Operator {
    let mut operator = Operator::new(roles);
    let replica = roles.iter().position(|role| *role == Replica);
    assert_eq!(operator.run(&replica.map_or(APPLY, Command::Add)), FINISHED);
    operator
}

/// Returns the operator of a cluster of so many `voters`, of which the `victims` have just got `fault`.
fn struck(voters: usize, victims: Range<usize>, fault: Fault) -> Operator {
    let mut operator = running(&vec![Voter; voters]);
    victims.for_each(|machine| strike(&mut operator.model, machine, fault));
    operator
}

fn strike(model: &mut Model, machine: usize, fault: Fault) {
    let computer = &mut model.computers[machine];
    computer.fault = fault;
    computer.running.take_if(|_| matches!(fault, Fault::Off | Fault::Foreign));
}

fn lose_disk(model: &mut Model, machine: usize) {
    let computer = &mut model.computers[machine];
    (computer.disk, computer.running) = (None, None);
}

/// Ends all faults. A machine that was off boots, and starts its service if that is enabled.
fn heal(model: &mut Model) {
    for computer in &mut model.computers {
        if computer.fault == Fault::Off && computer.is_enabled {
            computer.running = computer.installed;
        }
        computer.fault = Fault::None;
    }
    model.tick();
}

/// Checks that exactly the directory's members serve with its settings, and that `apply` has nothing to do.
fn assert_converged(operator: &mut Operator) {
    assert_eq!((operator.run(&APPLY), &operator.steps[..]), (FINISHED, &[][..]));
    let model = &operator.model;
    let members: Vec<_> =
        (0..model.computers.len()).filter(|index| model.computers[*index].is_in_directory).collect();
    assert_eq!(model.histories[model.live()[0]].members.len(), members.len());
    for machine in members {
        let computer = &model.computers[machine];
        assert!(model.serves(machine) && computer.is_enabled && computer.former.is_none(), "m{machine}");
        assert!(
            computer.installed == Some(model.wanted)
                && computer.running.unwrap().version == model.wanted.version
        );
    }
}

/// Returns each command that applies to a cluster of `roles`, with an operator for whom it has work.
fn tasks(roles: &[Role]) -> Vec<(Operator, Command)> {
    let after = |change: &dyn Fn(&mut Model)| {
        let mut operator = running(roles);
        change(&mut operator.model);
        operator
    };
    let voters = roles.iter().filter(|role| **role != Replica).count();
    let mut tasks: Vec<_> =
        (voters == roles.len()).then(|| (Operator::new(roles), APPLY)).into_iter().collect();
    tasks.push((after(&|model| model.wanted.version += 1), APPLY));
    tasks.push((running(roles), Command::Reboot));
    tasks.push((running(roles), Command::Add(roles.len())));
    tasks.extend((voters > 1).then(|| (running(roles), Command::Remove(0))));
    tasks.extend((voters > 2).then(|| (after(&|model| lose_disk(model, 1)), Command::Replace(1))));
    tasks.push((running(roles), RESTORE));
    let lose_quorum = |model: &mut Model| (0..voters.div_ceil(2)).for_each(|index| lose_disk(model, index));
    tasks.extend((voters > 1).then(|| (after(&lose_quorum), RECOVER)));
    tasks
}

/// Interrupts `command` after each number of decisions, and repeats it. `check` sees every state. Returns
/// the operator of the run that was not interrupted.
fn repeat_after_each_interruption(start: &Operator, command: &Command, check: impl Fn(&Model)) -> Operator {
    for decisions in 0.. {
        println!(
            "{command:?} on {} machines, interrupted after {decisions}",
            start.model.computers.len() - 1
        );
        let mut operator = start.clone();
        let mut run = |mut left: Range<usize>| {
            operator.run_with(command, |model| left.next().inspect(|_| check(model)).is_some())
        };
        let ending = run(0..decisions);
        if ending != Ending::Interrupted {
            assert_eq!(ending, FINISHED);
            return operator;
        }
        assert_eq!(run(0..usize::MAX), FINISHED);
        assert_converged(&mut operator);
    }
    unreachable!("every run ends")
}

/// Returns what a run sees that keeps the first `count` machines.
fn world_of(model: &Model, count: usize) -> World {
    model.observe(&Vec::from_iter((0..count).map(|index| (index, Intent::Keep))), &RunState::default())
}

fn plan_in(world: &World) -> String {
    plan::text(world, &Forecast::of(world, &Goal::default(), &RunState::default())).join("\n")
}

#[test]
fn a_command_that_is_interrupted_at_any_step_finishes_when_it_is_repeated() {
    for (start, command) in SHAPES.into_iter().flat_map(tasks) {
        assert_converged(&mut repeat_after_each_interruption(&start, &command, |_| {}));
    }
}

#[test]
fn only_the_logs_of_a_majority_of_the_voters_show_that_no_write_is_lost() {
    let mut operator = running(&[Voter, Voter, Voter, Replica]);
    operator.model.computers.iter_mut().for_each(|computer| computer.running = None);
    let has_read_majority = |model: &Model, read: &[usize], survivor| {
        let run_state = RunState {
            survivor,
            log_ends: read.iter().map(|machine| (*machine, Default::default())).collect(),
            ..RunState::default()
        };
        super::has_read_majority(&world_of(model, 4), &Goal::default(), &run_state)
    };
    assert!(has_read_majority(&operator.model, &[0, 1], None));
    assert!(!has_read_majority(&operator.model, &[0, 1], Some(2)));
    assert!(!has_read_majority(&operator.model, &[0, 3], None));
    operator.model.computers[1].disk.as_mut().unwrap().was_removed = true;
    assert!(!has_read_majority(&operator.model, &[0, 1], None));
}

#[test]
fn the_plan_has_the_steps_that_an_undisturbed_run_takes() {
    for (mut operator, command) in SHAPES.into_iter().flat_map(tasks) {
        assert_eq!(operator.run(&command), FINISHED);
        let shown = |steps: &[Step]| {
            let until_force = steps.iter().take_while(|step| !matches!(step, Step::Force(_)));
            let mut shown: Vec<_> = until_force
                .filter(|step| !matches!(step, Step::DropFallback(_)))
                .map(|step| format!("{step:?}"))
                .collect();
            shown.sort();
            shown
        };
        assert_eq!(shown(&operator.planned), shown(&operator.steps), "{command:?}");
    }
}

/// Machines vanish, freeze and lose their disks while commands run and are interrupted. Afterwards the
/// remedies lead to a whole cluster.
#[test]
fn no_fault_makes_a_run_break_a_rule() {
    for seed in 0..SEEDS {
        println!("seed {seed}");
        let mut random = StdRng::seed_from_u64(seed);
        let roles = SHAPES[random.random_range(0..SHAPES.len())];
        let mut tasks = tasks(roles);
        let (mut operator, command) = tasks.swap_remove(random.random_range(0..tasks.len()));
        operator.ends_before_force = seed % 2 == 0;
        let faults = [Fault::Off, Fault::NoLogin, Fault::Frozen, Fault::Mute];
        for _ in 0..3 {
            let ending = operator.run_with(&command, |model| {
                let machine = random.random_range(0..model.computers.len());
                match random.random_range(0..40) {
                    0 => lose_disk(model, machine),
                    1 => model.computers[machine].running = None,
                    2 => return false,
                    number @ 3..7 if model.computers[machine].fault == Fault::None => {
                        strike(model, machine, faults[number - 3]);
                    }
                    _ => {}
                }
                true
            });
            if matches!(ending, Ending::Done(_)) {
                break;
            }
        }
        heal(&mut operator.model);
        operator.ends_before_force = false;
        operator.run(&command);
        advice::follow(&mut operator, APPLY);
        assert_converged(&mut operator);
    }
}

/// `KELSON_UPDATE_DOCS=1` records a new wording.
#[test]
fn ordinary_runs_have_their_recorded_plans() {
    let mut runs = tasks(&[Voter; 3]);
    let mut outdated = running(&[Voter; 3]);
    outdated.model.computers.iter_mut().for_each(|computer| computer.has_binary = false);
    let mut degraded = struck(5, 2..3, Fault::Off);
    lose_disk(&mut degraded.model, 1);

    runs.extend([
        (outdated, APPLY),
        (running(&[Voter; 3]), Command::Revoke(1)),
        (degraded, Command::Replace(1)),
    ]);
    let mut text = String::new();
    for (mut operator, command) in runs {
        operator.run(&command);
        text += &format!("### {command:?}\n{}\n", operator.plan_text);
    }
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/src/cluster/decide/tests/plans.txt");
    if std::env::var_os("KELSON_UPDATE_DOCS").is_some() {
        std::fs::write(path, &text).unwrap();
    }
    assert_eq!(text, std::fs::read_to_string(path).unwrap());
}

#[test]
fn members_that_do_not_serve_restart_first_and_the_leader_last() {
    let mut operator = running(&[Voter; 3]);
    operator.model.wanted.version += 1;
    strike(&mut operator.model, 2, Fault::Frozen);
    assert_eq!(operator.run(&APPLY), FINISHED);
    operator.steps.retain(|step| matches!(step, Step::Start(_)));
    assert_eq!(operator.steps, [2, 1, 0].map(Step::Start));
}

#[test]
fn a_stopped_member_starts_before_a_removal_that_needs_its_vote() {
    let mut operator = running(&[Voter; 4]);
    operator.model.computers[2].running = None;
    assert_eq!(operator.run(&Command::Remove(3)), FINISHED);
    operator.steps.retain(|step| matches!(step, Step::Start(_) | Step::Halt(_) | Step::RemoveMember(_)));
    assert!(
        matches!(operator.steps[..], [Step::Start(2), Step::Halt(3), Step::RemoveMember(_)]),
        "{:?}",
        operator.steps
    );
}

#[test]
fn a_stopped_voter_starts_before_a_replica_that_the_leader_would_refuse() {
    let mut operator = running(&[Voter; 3]);
    operator.model.computers[2].running = None;
    operator.model.computers[3].role = Replica;
    assert_eq!(operator.run(&Command::Add(3)), FINISHED);
    operator.steps.retain(|step| matches!(step, Step::Start(_) | Step::AddMember(_)));
    assert_eq!(operator.steps, [Step::Start(2), Step::AddMember(3), Step::Start(3)]);
}

#[test]
fn a_replica_is_refused_before_any_step_only_if_the_leader_would_refuse_it() {
    for (voters, fault, is_refused) in
        [(3, Fault::Off, true), (3, Fault::NoLogin, false), (4, Fault::Off, false)]
    {
        let mut operator = struck(voters, 2..3, fault);
        operator.model.computers[voters].role = Replica;
        let ending = operator.run(&Command::Add(voters));
        let context = format!("{voters} voters, {fault:?}: {ending:?} after {:?}", operator.steps);
        assert_eq!(operator.steps.is_empty(), is_refused, "{context}");
        assert!(!context.contains("has no data"), "{context}");
        assert_eq!(operator.steps.contains(&Step::AddMember(voters)), !is_refused, "{context}");
    }
}

#[test]
fn the_plan_warns_only_of_a_member_that_may_be_removed_while_it_serves() {
    for (voters, stopped, warns) in [(2, 0, true), (3, 0, false), (4, 1, true), (5, 1, false)] {
        let mut operator = running(&vec![Voter; voters]);
        (1..=stopped).for_each(|machine| operator.model.computers[machine].running = None);
        (0..4).for_each(|_| operator.model.tick());
        let mut world = world_of(&operator.model, voters);
        world.machines[0].intent = Intent::Leave;
        let text = plan_in(&world);
        assert_eq!(text.contains("requests in flight will fail"), warns, "{text}");
    }
}

#[test]
fn a_member_whose_removal_was_interrupted_can_be_taken_back_for_the_quorum() {
    let mut operator = running(&[Voter; 3]);
    let ending = operator.run_with(&Command::Remove(2), |model| model.computers[2].running.is_some());
    assert_eq!(ending, Ending::Interrupted);
    let advises_add = |ending: Ending| format!("{ending:?}").contains("'kelson cluster add DIR m2=ADDRESS'");
    assert!(advises_add(operator.run(&APPLY)));
    strike(&mut operator.model, 1, Fault::Off);
    (0..4).for_each(|_| operator.model.tick());
    assert!(advises_add(operator.run(&APPLY)));
    assert!(advises_add(operator.run(&Command::Remove(2))));
    operator.run(&Command::Add(2));
    assert!(operator.model.serves(0) && operator.model.serves(2));
}

#[test]
fn a_member_that_is_lost_during_its_removal_can_be_left_out_of_a_recovery() {
    let mut operator = running(&[Voter; 2]);
    operator.run_with(&Command::Remove(1), |model| model.computers[0].listed.len() == 2);
    lose_disk(&mut operator.model, 1);
    (0..4).for_each(|_| operator.tick());
    let refusal = format!("{:?}", operator.run(&RECOVER));
    assert!(refusal.contains("whose removal is unfinished") && refusal.contains("--without m1"), "{refusal}");
    assert_eq!(operator.run(&Command::Recover(vec![1])), FINISHED);
}

#[test]
fn a_workstation_that_reaches_no_machine_is_advised_no_recovery() {
    let mut operator = struck(3, 0..3, Fault::NoLogin);
    let advice = format!("{:?}", operator.run(&APPLY));
    assert!(advice.contains("SSH_USER") && !advice.contains("kelson cluster re"), "{advice}");
}

#[test]
fn a_restart_that_would_cost_the_quorum_is_refused_before_any_change() {
    for faults in [[Fault::None, Fault::None, Fault::Off], [Fault::Mute; 3]] {
        let mut operator = running(&[Voter; 3]);
        operator.model.wanted.version += 1;
        (0..3).for_each(|machine| strike(&mut operator.model, machine, faults[machine]));
        (0..4).for_each(|_| operator.model.tick());
        operator.assert_refuses(&APPLY, "could lose its quorum");
        assert_eq!(operator.steps, []);
    }
    // Five voters can spare two.
    let mut operator = running(&[Voter; 5]);
    operator.model.wanted.version += 1;
    strike(&mut operator.model, 4, Fault::Off);
    assert!(matches!(operator.run(&APPLY), Ending::Done(leftovers) if leftovers.len() == 1));
    assert!(operator.model.computers[..4].iter().all(|computer| computer.running.unwrap().version == 2));
}

#[test]
fn a_change_that_makes_a_member_exit_is_taken_back_also_after_an_interruption() {
    for decisions in 0..6 {
        let (mut operator, mut left) = (running(&[Voter; 3]), 0..decisions);
        operator.model.wanted.version = BAD_VERSION;
        operator.run_with(&APPLY, |_| left.next().is_some());
        operator.assert_refuses(&APPLY, "were rolled back");
        operator.model.tick();
        assert!((0..3).all(|index| operator.model.serves(index)
            && operator.model.computers[index].installed.unwrap().version == 1));
    }
}

#[test]
fn a_member_that_was_broken_before_keeps_no_change_from_the_others() {
    let mut operator = struck(5, 4..5, Fault::Corrupt);
    operator.tick();
    assert!(
        matches!(operator.run(&Command::Set(2)), Ending::Done(leftovers) if leftovers[0].contains("replace DIR m4"))
    );
    assert!(operator.model.computers[..4].iter().all(|computer| computer.running.unwrap().version == 2));
    // A member that was only stopped shows a bad change, which then reaches no other.
    let mut operator = running(&[Voter; 5]);
    operator.model.computers[4].running = None;
    operator.assert_refuses(&Command::Set(BAD_VERSION), "were rolled back");
    assert!(!operator.steps.iter().any(|step| matches!(step, Step::Start(0..4) | Step::Deliver(0..4))));
}

#[test]
fn a_restore_leaves_out_no_quorum_that_serves() {
    for command in [Command::Restore, Command::Recover] {
        let mut operator = struck(3, 1..3, Fault::NoLogin);
        for stops_own in [false, true] {
            operator.model.computers[0].running.take_if(|_| stops_own);
            operator.assert_refuses(&command(vec![1, 2]), "cannot stop (m1, m2)");
        }
    }
    // The harmless case: the member that keeps running is no quorum.
    let mut operator = struck(3, 2..3, Fault::NoLogin);
    assert_eq!(operator.run(&Command::Restore(vec![2])), FINISHED);
}

#[test]
fn a_restore_that_stops_before_it_changes_data_starts_the_members_again() {
    let mut operator = running(&[Voter; 5]);
    let ending = operator.run_with(&RESTORE, |model| {
        if model.computers[2].running.is_none() {
            strike(model, 4, Fault::Off);
        }
        true
    });
    assert!(matches!(ending, Ending::Refused(cause) if cause.contains("m4 is unreachable over SSH")));
    operator.tick();
    assert!(
        (0..4).all(|machine| operator.model.serves(machine) && operator.model.computers[machine].is_enabled)
    );
}

#[test]
fn a_failed_first_start_leaves_no_service_enabled() {
    let mut operator = Operator::new(&[Voter; 3]);
    assert!(matches!(operator.run(&Command::Set(BAD_VERSION)), Ending::Refused(_)));
    assert!(operator.model.computers.iter().all(|computer| !computer.is_enabled));
}

#[test]
fn members_that_have_learned_of_their_removal_are_not_started() {
    let mut operator = struck(3, 1..3, Fault::Off);
    assert_eq!(operator.run(&Command::Recover(vec![1, 2])), FINISHED);
    strike(&mut operator.model, 0, Fault::Off);
    for computer in &mut operator.model.computers[1..3] {
        computer.fault = Fault::None;
        computer.disk.as_mut().unwrap().was_removed = true;
    }
    assert!(matches!(operator.run(&APPLY), Ending::Done(leftovers) if leftovers[1].contains("was removed")));
    assert_eq!(operator.steps, []);
}

#[test]
fn a_setting_that_was_edited_by_hand_reaches_only_the_members_that_are_recreated() {
    for (mut operator, command) in tasks(&[Voter; 3]) {
        let recreated: &[usize] = match command {
            Command::Apply(_) => continue,
            Command::Replace(_) => &[1],
            Command::Recover(_) => &[0, 1],
            Command::Restore(_) => &[0, 1, 2],
            _ => &[],
        };
        operator.model.wanted.version = 2;
        assert_eq!(operator.run(&command), FINISHED);
        let has_edit = |index: &usize| operator.model.computers[*index].installed.unwrap().version == 2;
        assert_eq!((0..3).filter(has_edit).collect::<Vec<_>>(), recreated, "{command:?}");
    }
}

#[test]
fn a_machine_with_old_data_gets_the_settings_only_after_that_data_is_set_aside() {
    let mut operator = running(&[Voter; 3]);
    operator.model.computers[1].running = None;
    operator.model.wanted.version = 2;
    assert_eq!(operator.run(&Command::Replace(1)), FINISHED);
    assert_eq!(
        operator.steps[1..],
        [Step::SetAside(1), Step::Deliver(1), Step::AddMember(1), Step::Start(1)]
    );
    assert_eq!(operator.planned, operator.steps);
}

/// [`Operator`] checks the members after each successful command.
#[test]
fn every_command_locks_out_a_client_that_was_revoked_while_a_machine_was_off() {
    for (mut operator, command) in tasks(&[Voter; 3]) {
        let revocation = Change::Revoked { serial: "01", client: "app" };
        operator.model.trust_log.record(revocation).unwrap();
        operator.model.computers[0].trust_log = operator.model.trust_log.clone();
        assert_eq!(operator.run(&command), FINISHED, "{command:?}");
        assert_eq!(operator.model.computers[2].trust_log.revocations().len(), 1, "{command:?}");
    }
}

#[test]
fn a_rolling_restart_ends_at_the_first_member_that_does_not_come_back() {
    let with_replicas: &[Role] = &[Voter, Replica, Replica, Voter, Voter];
    for (roles, fault) in [&[Voter; 5], with_replicas]
        .into_iter()
        .flat_map(|roles| [Fault::Corrupt, Fault::Off, Fault::Frozen].map(|fault| (roles, fault)))
    {
        let mut operator = Operator::new(roles);
        operator.run(&APPLY);
        for machine in (0..roles.len()).filter(|index| roles[*index] == Replica) {
            operator.run(&Command::Add(machine));
        }
        // The fault strikes the first member as soon as it has been restarted.
        operator.model.computers[1].is_enabled = false;
        let ending = operator.run_with(&Command::Reboot, |model| {
            if model.computers[1].is_enabled {
                strike(model, 1, fault);
                model.computers[1].running.take_if(|_| fault == Fault::Corrupt);
            }
            true
        });
        assert!(
            matches!(&ending, Ending::Refused(cause) if cause.contains("m1 was healthy") && cause.contains("m2, m3, m4, m0")),
            "{fault:?}: {ending:?}"
        );
        assert_eq!(operator.steps, [Step::Reboot(1)], "{fault:?}");
    }
    // The harmless case: a member that was down before does not stop the others' restarts.
    let mut operator = struck(5, 4..5, Fault::Corrupt);
    operator.tick();
    assert!(matches!(operator.run(&Command::Reboot), Ending::Done(leftovers) if leftovers.len() == 1));
    assert_eq!(operator.steps.len(), 5);
}

#[test]
fn a_tls_error_is_never_a_reason_to_recover_or_to_replace() {
    let mut model = struck(3, 0..3, Fault::Mute).model;
    (0..4).for_each(|_| model.tick());
    let run_state = RunState::default();
    for intent in [Intent::Keep, Intent::Replace] {
        let mut world = model.observe(&[(0, Intent::Keep), (1, Intent::Keep), (2, intent)], &run_state);
        let advice = |world: &World| format!("{:?}", decide(world, &Goal::default(), &run_state));
        assert!(advice(&world).contains("kelson cluster recover"));
        world.rejecting_members = ["m0", "m1", "m2"].map(str::to_owned).into();
        let advice = advice(&world);
        assert!(advice.contains("server certificate") && !advice.contains("kelson cluster re"), "{advice}");
    }
}

#[test]
fn an_outdated_directory_founds_no_cluster_and_drops_no_member() {
    let mut operator = running(&[Voter; 3]);
    operator.model.wanted.bootstraps = true;
    (0..3).for_each(|machine| lose_disk(&mut operator.model, machine));
    assert!(matches!(operator.run(&APPLY), Ending::Done(leftovers) if leftovers[0].contains("has no data")));
    assert_eq!(operator.steps, [Step::RecordBootstrap]);

    let mut operator = running(&[Voter; 3]);
    operator.model.computers[2].is_in_directory = false;
    for command in [APPLY, Command::Add(3), RESTORE] {
        operator.assert_refuses(&command, "which is missing from the cluster directory");
    }
}

/// The copy of the directory has only one machine, whose member cannot tell of the others. Those go on
/// serving.
#[test]
fn an_outdated_directory_starts_no_cluster_beside_members_that_it_lacks() {
    for has_data in [false, true] {
        let mut operator = running(&[Voter; 3]);
        operator.model.computers[0].running = None;
        operator.model.computers[0].disk.take_if(|_| !has_data);
        operator.model.wanted.version += 1;
        for computer in &mut operator.model.computers[1..] {
            (computer.is_in_directory, computer.is_known) = (false, false);
        }
        for command in [&RESTORE, &RECOVER, &APPLY, &RESTORE] {
            operator.assert_refuses(command, "'kelson cluster pull DIR'");
        }
        (1..3).for_each(|index| strike(&mut operator.model, index, Fault::Off));
        assert_eq!(operator.run(&Command::Restore(vec![1, 2])), FINISHED);
    }
    // The harmless case: a machine was off during a removal.
    let mut operator = struck(5, 0..1, Fault::Off);
    operator.run(&Command::Remove(4));
    heal(&mut operator.model);
    (0..4).for_each(|index| lose_disk(&mut operator.model, index));
    assert_eq!(operator.run(&RESTORE), FINISHED);
}

#[test]
fn a_change_that_makes_members_exit_is_taken_back_on_all_that_were_down() {
    for roles in SHAPES {
        let mut operator = running(roles);
        operator.model.computers.iter_mut().for_each(|computer| computer.running = None);
        operator.model.wanted.version = BAD_VERSION;
        operator.assert_refuses(&APPLY, "were rolled back");
        operator.model.tick();
        assert!((0..roles.len()).all(|index| operator.model.serves(index)), "{roles:?}");
    }
}

#[test]
fn recover_takes_silent_members_without_data_for_a_quorum_only_if_they_have_lasted() {
    let mut model = running(&[Voter; 3]).model;
    (0..2).for_each(|machine| lose_disk(&mut model, machine));
    let recover = Goal { recovery: Some(crate::cluster::world::Recovery::Force), ..Goal::default() };
    for is_settled in [false, true] {
        let mut world = world_of(&model, 3);
        for machine in &mut world.machines[..2] {
            let Reach::Reachable(host) = &mut machine.reach else { unreachable!() };
            (host.condition, host.is_settled) = (Condition::Unknown("refused".to_owned()), is_settled);
        }
        match decide(&world, &recover, &RunState::default()) {
            Next::Refuse(cause) => assert!(is_settled && cause.contains("may be serving clients"), "{cause}"),
            next => assert!(!is_settled, "{next:?}"),
        }
    }
}

#[test]
fn the_plan_names_a_change_of_the_release() {
    let model = running(&[Voter; 3]).model;
    let text = |version: &str, recipients: usize| {
        let mut world = world_of(&model, 3);
        world.binary_version = Some(version.to_owned());
        for (index, machine) in world.machines.iter_mut().enumerate() {
            if let Reach::Reachable(host) = &mut machine.reach {
                host.needs_upload = index < recipients;
                host.outdated.extend(host.needs_upload.then_some(Difference::Binary));
            }
        }
        plan_in(&world)
    };
    assert!(text("7.8.0", 3).contains("Upload Kelson 7.8.0 to m0") && text("7.8.0", 3).contains("DOWNGRADE"));
    assert!(text("7.10.0", 3).contains("That is an upgrade") && text("7.10.0", 1).contains("both releases"));
    assert!(text("7.10.0", 3).contains("\"Upgrade steps\" in the changelog"));
    assert!(text("7.10.0", 3).contains("kelson.rules.yaml"));
    assert!(!text("7.9.0", 1).contains("members run") && !text("7.10.0", 0).contains("members run"));
}

#[test]
fn a_run_that_would_skip_a_release_is_refused_before_its_first_step() {
    let model = running(&[Voter; 3]).model;
    // A `!` marks a member that runs and does not serve, and an empty version one that is stopped.
    let refusal_of = |goal: &Goal, versions: [&str; 3], binary: &str| {
        let mut world = world_of(&model, 3);
        world.binary_version = Some(binary.to_owned());
        for (machine, marked) in world.machines.iter_mut().zip(versions) {
            let (Reach::Reachable(host), version) = (&mut machine.reach, marked.trim_end_matches('!')) else {
                unreachable!("all machines are reachable");
            };
            host.outdated.extend((version != binary).then_some(Difference::Binary));
            host.view.as_mut().unwrap().version = version.to_owned();
            if version.is_empty() {
                (host.condition, host.view) = (Condition::Stopped, None);
                continue;
            }
            if marked != version {
                host.condition = Condition::NotServing("it has no leader".to_owned());
            }
            world.running_versions.insert(machine.name.clone(), version.to_owned());
        }
        match decide(&world, goal, &RunState::default()) {
            Next::Refuse(text) => text,
            _ => String::new(),
        }
    };
    let refusal = |versions, binary| refusal_of(&Goal::default(), versions, binary);
    let (previous, this) = (PREVIOUS_RELEASE, KELSON_VERSION);
    let recover = Goal { recovery: Some(crate::cluster::world::Recovery::Force), ..Goal::default() };
    assert!(refusal_of(&recover, ["0.10.0"; 3], this).contains("with the binary of 0.10.0"));
    assert!(!refusal_of(&recover, [previous; 3], this).contains("runs Kelson"));
    for (versions, binary, expected) in [
        (["0.10.0"; 3], this, "m0 runs Kelson 0.10.0"),
        ([previous, previous, "0.10.0"], this, "m2 runs Kelson 0.10.0"),
        (["7.1.0"; 3], "7.3.0", "cannot share a cluster with 7.3.0"),
        (["7.3.0"; 3], "7.1.0", "cannot share a cluster with 7.1.0"),
        ([previous; 3], "0.10.0", "would install Kelson 0.10.0"),
    ] {
        let found = refusal(versions, binary);
        assert!(found.contains(expected), "{versions:?} {binary}: {found}");
    }
    for (versions, binary) in [
        ([previous; 3], this),
        ([this, previous, previous], this),
        ([this; 3], previous),
        ([this, this, "0.10.0!"], this),
        ([""; 3], this),
    ] {
        assert_eq!(refusal(versions, binary), "", "{versions:?} {binary}");
    }
}

#[test]
fn a_machine_of_another_cluster_stops_every_command() {
    for (mut operator, command) in tasks(&[Voter; 3]) {
        strike(&mut operator.model, 2, Fault::Foreign);
        assert_eq!(operator.run(&command), Ending::Refused("m2: another cluster".to_owned()));
    }
}

#[test]
fn a_recovery_needs_each_machine_or_its_name() {
    for command in [Command::Restore, Command::Recover] {
        let mut operator = running(&[Voter; 3]);
        lose_disk(&mut operator.model, 0);
        strike(&mut operator.model, 1, Fault::Off);
        operator.assert_refuses(&command(Vec::new()), "--without m1");
        assert_eq!(operator.run(&command(vec![1])), FINISHED);
        heal(&mut operator.model);
        assert_eq!(operator.run(&Command::Replace(1)), FINISHED);
        assert_converged(&mut operator);
    }
}

#[test]
fn members_that_were_left_out_cannot_start_again_once_a_command_has_seen_them() {
    for (command, later) in [Command::Restore, Command::Recover]
        .into_iter()
        .flat_map(|command| [(command, APPLY), (command, Command::Replace(1))])
    {
        let mut operator = struck(3, 1..3, Fault::Off);
        assert_eq!(operator.run(&command(vec![1, 2])), FINISHED);
        // Their members exit, and systemd is about to start them again.
        (1..3).for_each(|index| operator.model.computers[index].fault = Fault::None);
        operator.run(&later);
        for computer in &mut operator.model.computers {
            computer.running = computer.installed.filter(|_| computer.is_enabled);
        }
        assert_eq!(operator.model.live(), [1]);
        // Nor does a run bring the old cluster back while the new one is down.
        strike(&mut operator.model, 0, Fault::Off);
        operator.run(&APPLY);
        assert!(operator.model.live().is_empty());
    }
}

#[test]
fn the_advice_for_a_move_names_the_form_with_an_address() {
    let (model, run_state) = (struck(3, 2..3, Fault::Off).model, RunState::default());
    for intents in [[(2, Intent::Replace)], [(3, Intent::Keep)]] {
        let mut world =
            model.observe(&[&[(0, Intent::Keep), (1, Intent::Keep)], &intents[..]].concat(), &run_state);
        world.machines[2].name = "m2".to_owned();
        let next = decide(&world, &Goal::default(), &run_state);
        assert!(matches!(&next, Next::Refuse(cause) if cause.contains("replace DIR m2=ADDRESS")), "{next:?}");
    }
}

#[test]
fn recover_refuses_while_a_quorum_serves_or_can_be_started() {
    let mut operator = running(&[Voter; 3]);
    lose_disk(&mut operator.model, 0);
    for words in ["has a quorum", "are a quorum"] {
        operator.assert_refuses(&RECOVER, words);
        operator.model.computers[1].running = None;
    }
}

/// The machines that `recover` has left out come back, after it was interrupted just before or at any time
/// after its forced start.
#[test]
fn a_repeated_recover_gives_up_no_quorum_that_has_returned() {
    for (count, decisions) in
        [3, 5].into_iter().flat_map(|count| (0..14).map(move |decisions| (count, decisions)))
    {
        for returned in 1..1_u32 << (count - 1) {
            for (is_cut, stops_them) in [(true, false), (true, true), (false, true)] {
                println!(
                    "{count} voters, {decisions} decisions, {returned:b} return, {is_cut}, {stops_them}"
                );
                let (mut operator, mut left) = (struck(count, 1..count, Fault::Off), 0..decisions);
                operator.ends_before_force = is_cut;
                let ending = operator
                    .run_with(&Command::Recover((1..count).collect::<Vec<_>>()), |_| left.next().is_some());
                if ending != Ending::Interrupted {
                    continue;
                }
                operator.ends_before_force = false;
                let (back, lost): (Vec<_>, Vec<_>) =
                    (1..count).partition(|index| (returned >> (index - 1)) & 1 == 1);
                for machine in &back {
                    let computer = &mut operator.model.computers[*machine];
                    (computer.fault, computer.running) =
                        (Fault::None, computer.installed.filter(|_| !stops_them));
                }
                (0..4).for_each(|_| operator.model.tick());
                let ending = operator.run(&Command::Recover(lost));
                match back.len() + 1 {
                    with_data if 2 * with_data <= count => assert_eq!(ending, FINISHED),
                    _ if operator.model.histories.len() == 1 => {
                        assert!(matches!(ending, Ending::Refused(cause) if cause.contains("quorum")));
                    }
                    _ => {}
                }
            }
        }
    }
}

#[test]
fn a_repeated_recover_keeps_the_writes_of_a_forced_survivor_that_has_stopped_or_hangs() {
    for hangs in [false, true] {
        let mut operator = running(&[Voter; 5]);
        (0..3).for_each(|index| lose_disk(&mut operator.model, index));
        operator.run_with(&RECOVER, |model| model.histories.len() == 1);
        match hangs {
            true => strike(&mut operator.model, 4, Fault::Frozen),
            false => operator.model.computers[4].running = None,
        }
        (0..4).for_each(|_| operator.model.tick());
        assert_eq!(operator.run(&RECOVER), FINISHED);
        assert_eq!(operator.model.live(), [1]);
    }
}

#[test]
fn the_advice_for_a_member_that_hangs_is_a_restart_and_keeps_the_cluster() {
    for loses_disk in [false, true] {
        let mut operator = struck(3, 1..2, Fault::Frozen);
        if loses_disk {
            lose_disk(&mut operator.model, 2);
        }
        (0..4).for_each(|_| operator.model.tick());
        let others = [RECOVER, Command::Replace(1)];
        for command in [APPLY].iter().chain(others.iter().filter(|_| loses_disk)) {
            let advice = format!("{:?}", operator.run(command));
            assert!(
                advice.contains("'kelson cluster restart DIR m1'") && !advice.contains("replace DIR m0"),
                "{advice}"
            );
        }
        advice::follow(&mut operator, APPLY);
        assert_converged(&mut operator);
        assert_eq!(operator.model.histories.len(), 1);
    }
}

#[test]
fn a_repeated_recover_starts_an_added_member_before_it_adds_the_next() {
    let mut operator = running(&[Voter; 3]);
    (1..3).for_each(|machine| lose_disk(&mut operator.model, machine));
    operator.run_with(&RECOVER, |model| model.histories.last().unwrap().members.len() != 2);
    assert_eq!(operator.steps.last(), Some(&Step::AddMember(1)));
    assert_eq!(operator.run(&RECOVER), FINISHED);
    assert_eq!(operator.steps, [Step::Start(1), Step::AddMember(2), Step::Start(2)]);
}

#[test]
fn a_repeated_replacement_spares_the_new_member() {
    let mut operator = running(&[Voter; 3]);
    assert_eq!((operator.run(&Command::Replace(1)), &operator.steps[..]), (FINISHED, &[][..]));
}

/// A run holds the lock of each machine that it can ask, so two runs at once see disjoint sets of machines.
#[test]
fn of_two_runs_at_once_at_most_one_stops_a_member() {
    for count in [2, 3, 4, 5] {
        let operator = running(&vec![Voter; count]);
        let stops_one = |locked: u32| {
            let mut model = operator.model.clone();
            (0..count)
                .filter(|index| (locked >> index) & 1 == 0)
                .for_each(|index| strike(&mut model, index, Fault::NoLogin));
            let goal = Goal { restarts: Restarts::All, ..Goal::default() };
            matches!(decide(&world_of(&model, count), &goal, &RunState::default()), Next::Do(Step::Start(_)))
        };
        assert!(stops_one(u32::MAX));
        assert!((0..1 << count).all(|locked| !(stops_one(locked) && stops_one(!locked))));
    }
}

/// The other tests show that no step of `decide` fails its precondition. This one passes steps that must.
#[test]
fn an_unsafe_step_fails_its_precondition() {
    let mut model = running(&[Voter; 3]).model;
    model.computers[2].running = None;
    let (goal, run_state) = (Goal::default(), RunState::default());
    let world = model.observe(&[(0, Intent::Keep), (1, Intent::Leave), (2, Intent::Keep)], &run_state);
    let situation = Situation::new(&world, &goal, &run_state);
    let removal = |machine: usize| Step::RemoveMember(model.histories[0].members[machine].clone());
    for (step, words) in [
        (Step::Start(0), "the quorum needs"),
        (Step::Start(1), "leaves this member alone"),
        (Step::RollBack(0), "the quorum needs"),
        (Step::RollBack(2), "no former files"),
        (Step::DropFallback(2), "may be needed"),
        (Step::Bootstrap(vec![2]), "has run before"),
        (Step::AddMember(2), "may list"),
        (removal(1), "the quorum needs"),
        (removal(2), "keeps this member"),
        (Step::Reboot(0), "the quorum needs"),
        (Step::UpdateMember(0), "only a forced survivor"),
        (Step::Halt(0), "keeps this member"),
        (Step::Halt(1), "the quorum needs"),
        (Step::SetAside(2), "keeps this member"),
        (Step::ReadLog(2), "m0 may still run"),
        (Step::Force(0), "m1 may still run"),
        (Step::Restore(2), "m0 may still run"),
        (Step::Switch, "only a recovery"),
    ] {
        let panic =
            std::panic::catch_unwind(|| preconditions::assert_safe(&situation, &step)).expect_err(words);
        let formatted = panic.downcast_ref::<String>().map(String::as_str);
        let message = formatted.or(panic.downcast_ref::<&str>().copied()).unwrap();
        assert!(message.contains(words), "{step:?}: {message}");
    }
}
