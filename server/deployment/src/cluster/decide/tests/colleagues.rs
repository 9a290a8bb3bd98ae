//! Two operators, each with a copy of the directory, run any command on the same machines.

use std::mem::swap;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::advice;
use super::model::{Fault, url};
use super::operator::{Command, Ending, Operator};
use super::{APPLY, FINISHED, RECOVER, RESTORE, SHAPES, assert_converged, heal, lose_disk, running, strike};

use crate::cluster::world::Role::Voter;
use crate::setup::trust_log::{Change, Log};

const SEEDS: u64 = 300;
const COMMANDS_PER_SEED: usize = 8;

/// Makes `operator` use the copy of the directory that `other` has, and gives `other` its own.
fn swap_copies(operator: &mut Operator, other: &mut Operator) {
    swap(&mut operator.model.wanted, &mut other.model.wanted);
    swap(&mut operator.model.trust_log, &mut other.model.trust_log);
    swap(&mut operator.record, &mut other.record);
    for (own, other) in operator.model.computers.iter_mut().zip(&mut other.model.computers) {
        swap(&mut own.is_in_directory, &mut other.is_in_directory);
        swap(&mut own.is_known, &mut other.is_known);
    }
}

/// Does to the directory what `kelson cluster pull` does. `setup/pull/tests.rs` tests that command's own
/// merge.
pub(super) fn pull(operator: &mut Operator) {
    let model = &mut operator.model;
    let read_machines: Vec<_> = (0..model.computers.len())
        .filter(|index| model.responds(*index) && model.computers[*index].installed.is_some())
        .collect();
    let logs: Vec<_> = read_machines.iter().map(|index| model.computers[*index].trust_log.clone()).collect();
    let own_log = model.trust_log.clone();
    // The position in `logs` of the machine with the newest change. `None` if the directory is as new.
    let newest = |subject: Change<'_>| {
        let about = |log: &Log| log.only(|change| change.has_subject_of(subject));
        let undelivered = logs.iter().fold(about(&own_log), |lines, log| lines.without(log));
        let position = (0..logs.len()).max_by_key(|position| about(&logs[*position]).len())?;
        (undelivered.is_empty() && !about(&logs[position]).is_empty()).then_some(position)
    };
    if let Some(position) = newest(Change::Set { variable: "VERSION" }) {
        model.wanted.version = model.computers[read_machines[position]].installed.unwrap().version;
    }
    let serving_history = read_machines
        .iter()
        .find(|index| model.serves(**index))
        .map(|index| model.membership(*index).unwrap().0);
    for index in 0..model.computers.len() {
        let name = format!("m{index}");
        let logged_place = newest(Change::Member { name: &name, peer_url: None })
            .and_then(|position| logs[position].last_place_of(&name));
        let is_listed = |history: usize| {
            model.histories[history]
                .members
                .iter()
                .any(|entry| entry.peer_urls == [url(index)] && !entry.name.is_empty())
        };
        let is_listed = serving_history.is_some_and(is_listed);
        let computer = &mut model.computers[index];
        computer.is_in_directory =
            is_listed || logged_place.map_or(computer.is_in_directory, |place| place.is_some());
        computer.is_known |= computer.is_in_directory || logged_place.is_some();
    }
    logs.iter().for_each(|log| model.trust_log.merge(log));
}

fn any_command(random: &mut StdRng, operator: &Operator, next_version: u32) -> Option<Command> {
    let computers = &operator.model.computers;
    let machine = random.random_range(0..computers.len());
    let is_present = computers[machine].is_in_directory;
    let has_others =
        computers.iter().filter(|computer| computer.is_in_directory && computer.role == Voter).count() > 1;
    Some(match random.random_range(0..12) {
        0 | 1 => Command::Set(next_version),
        2 if is_present => Command::Replace(machine),
        3 if is_present && has_others => Command::Remove(machine),
        2..=4 => Command::Add(machine),
        5 => RESTORE,
        6 => RECOVER,
        7 => Command::Reboot,
        8 => APPLY,
        9 | 10 => Command::Revoke(next_version),
        _ => return None,
    })
}

/// [`Operator`] checks after each step that no acknowledged write is lost, that at most one cluster takes
/// writes, and that no logged change is undone. After each successful command, it checks that no member
/// accepts a revoked client.
#[test]
fn after_any_commands_from_two_copies_the_last_message_leads_to_a_healthy_cluster() {
    for seed in 0..SEEDS {
        println!("seed {seed}");
        let random = &mut StdRng::seed_from_u64(seed);
        let mut operator = running(SHAPES[random.random_range(0..SHAPES.len())]);
        let mut other_copy = operator.clone();
        for next_version in (2..).take(COMMANDS_PER_SEED) {
            if random.random() {
                println!("the other copy");
                swap_copies(&mut operator, &mut other_copy);
            }
            let machine = random.random_range(0..operator.model.computers.len());
            match random.random_range(0..12) {
                0 => lose_disk(&mut operator.model, machine),
                1 => operator.model.computers[machine].running = None,
                2 => strike(&mut operator.model, machine, Fault::Off),
                3 if operator.model.computers[machine].fault == Fault::None => {
                    strike(&mut operator.model, machine, Fault::NoLogin)
                }
                4..7 => heal(&mut operator.model),
                _ => {}
            }
            (0..4).for_each(|_| operator.tick());
            let mut decisions = 0..random.random_range(0..30);
            match any_command(random, &operator, next_version) {
                Some(command) => {
                    let ending = operator.run_with(&command, |_| decisions.next().is_some());
                    println!("{command:?}: {:?}, {ending:?}", operator.steps);
                }
                None => pull(&mut operator),
            }
        }
        heal(&mut operator.model);
        advice::follow(&mut operator, APPLY);
        assert_converged(&mut operator);
    }
}

#[test]
fn an_older_copy_undoes_no_setting_until_it_has_pulled_or_sets_that_itself() {
    let mut operator = running(&[Voter; 3]);
    let mut other_copy = operator.clone();
    assert_eq!(operator.run(&Command::Set(2)), FINISHED);
    swap_copies(&mut operator, &mut other_copy);
    operator.assert_refuses(&APPLY, "'kelson cluster pull DIR'");
    // A new member would get the old setting.
    let mut rescuer = operator.clone();
    assert!(matches!(rescuer.run(&Command::Add(3)), Ending::Refused(_)));
    pull(&mut rescuer);
    assert_eq!(rescuer.run(&Command::Add(3)), FINISHED);
    assert_eq!(rescuer.model.computers[3].running.unwrap().version, 2);
    // A restart deploys no setting, so it needs no pull.
    assert_eq!(operator.run(&Command::Reboot), FINISHED);
    assert_eq!(operator.run(&Command::Set(3)), FINISHED);
    swap_copies(&mut operator, &mut other_copy);
    pull(&mut operator);
    assert_converged(&mut operator);
    assert_eq!(operator.model.wanted.version, 3);
}

#[test]
fn a_copy_that_lacks_a_revocation_reports_the_member_that_has_missed_it() {
    let mut operator = running(&[Voter; 3]);
    let mut other_copy = operator.clone();
    strike(&mut operator.model, 2, Fault::Off);
    operator.run(&Command::Revoke(1));
    heal(&mut operator.model);
    swap_copies(&mut operator, &mut other_copy);
    let ending = format!("{:?}", operator.run(&Command::Reboot));
    assert!(ending.contains("m2 still accepts the revoked client app1"), "{ending}");
    advice::follow(&mut operator, APPLY);
    assert_converged(&mut operator);
}

#[test]
fn a_restore_that_a_colleague_has_finished_is_not_begun_again() {
    for is_down in [false, true] {
        let mut operator = running(&[Voter; 3]);
        let mut other_copy = operator.clone();

        operator.run_with(&RESTORE, |model| model.histories.len() == 1);
        swap_copies(&mut operator, &mut other_copy);
        assert_eq!(operator.run(&RESTORE), FINISHED);
        let colleagues_cluster = operator.model.live();
        swap_copies(&mut operator, &mut other_copy);
        if is_down {
            (0..3).for_each(|machine| operator.model.computers[machine].running = None);
        }
        operator.clone().assert_refuses(&RESTORE, "obsolete");
        assert_eq!(operator.run(&APPLY), FINISHED);
        assert_eq!(operator.model.live(), colleagues_cluster);
        assert!(operator.record.is_none());
    }
}
