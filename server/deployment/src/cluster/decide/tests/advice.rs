//! Following the advice of the messages ends in a serving cluster.

use super::colleagues::pull;
use super::model::Fault;
use super::operator::{Command, Ending, Operator};
use super::{APPLY, FINISHED, RECOVER, RESTORE, assert_converged, lose_disk, running, strike};
use crate::cluster::world::Role::Voter;

/// Most commands that an operator runs before the advice counts as a circle.
const COMMANDS_MAX: usize = 16;

/// Returns the command that `message` advises after `last`: the first whose condition holds. It takes the
/// steps itself that are no run: `pull`, and those that only a person can take.
fn next_command(message: &str, last: Command, operator: &mut Operator) -> Command {
    let all = 0..operator.model.computers.len();
    let having = |fault| -> Vec<_> {
        all.clone().filter(|index| operator.model.computers[*index].fault == fault).collect()
    };
    let [off, frozen, corrupt] = [Fault::Off, Fault::Frozen, Fault::Corrupt].map(having);
    if message.contains("delete unfinished.json") {
        operator.record = None;
    }
    let is_unreachable =
        message.contains("is unreachable over SSH") || message.contains("no host is reachable");
    if is_unreachable || message.contains("restart each on its host") {
        let repaired = if is_unreachable { off } else { frozen };
        repaired.into_iter().for_each(|machine| strike(&mut operator.model, machine, Fault::None));
        return last;
    }
    if message.contains("add --without") && !corrupt.is_empty() && last != Command::Recover(corrupt.clone()) {
        return Command::Recover(corrupt);
    }
    if message.contains("If a restore from another copy") || message.contains("restore' is unfinished") {
        return RESTORE;
    }
    let Some((_, rest)) = message.split_once("'kelson cluster ") else {
        assert!(message.contains("run the command again"), "no remedy: {message}");
        return last;
    };
    let words: Vec<_> = rest.split('\'').next().unwrap().split(' ').collect();
    let machine = || usize::from(words[2].as_bytes()[1] - b'0');
    match words[0] {
        "pull" => {
            pull(operator);
            last
        }
        "apply" => APPLY,
        "restart" => Command::Restart(machine()),
        "add"
            if message.contains("If the member still has its data")
                && operator.model.membership(machine()).is_none() =>
        {
            match message.contains("--without") {
                true if message.contains("restore") => Command::Restore(vec![machine()]),
                true => Command::Recover(vec![machine()]),
                false => Command::Remove(machine()),
            }
        }
        "add" => Command::Add(machine()),
        "remove" => Command::Remove(machine()),
        "replace" => Command::Replace(machine()),
        "recover" => RECOVER,
        "restore" => RESTORE,
        _ => panic!("no remedy: {message}"),
    }
}

/// Runs `command`, and then what the last message advises, until `apply` has nothing to say.
pub(super) fn follow(operator: &mut Operator, mut command: Command) {
    for _ in 0..COMMANDS_MAX {
        let message = match operator.run(&command) {
            Ending::Done(leftovers) if leftovers.is_empty() && command == APPLY => return,
            Ending::Done(mut leftovers) => {
                leftovers.pop().unwrap_or_else(|| "'kelson cluster apply'".to_owned())
            }
            Ending::Refused(cause) => cause,
            Ending::Interrupted => unreachable!("nothing interrupts it"),
        };
        println!("{command:?}: {message}");
        command = next_command(&message, command, operator);
        (0..4).for_each(|_| operator.tick());
    }
    panic!("the advice goes in a circle");
}

fn revert(operator: &mut Operator, machine: usize) {
    operator.model.computers[machine].disk.as_mut().unwrap().is_old_copy = true;
}

#[test]
fn from_every_state_of_three_members_the_advice_ends_in_a_serving_cluster() {
    let (healthy, faults) = (running(&[Voter; 3]), [Fault::Off, Fault::Frozen, Fault::Corrupt]);
    for (number, first) in (0..7_usize.pow(3)).flat_map(|number| [(number, APPLY), (number, RECOVER)]) {
        let states = [number % 7, number / 7 % 7, number / 49];
        println!("states {states:?}");
        let mut operator = healthy.clone();
        for (machine, state) in states.into_iter().enumerate() {
            match state {
                0 => {}
                1 => operator.model.computers[machine].running = None,
                2 => lose_disk(&mut operator.model, machine),
                3 => revert(&mut operator, machine),
                _ => strike(&mut operator.model, machine, faults[state - 4]),
            }
        }
        (0..4).for_each(|_| operator.tick());
        follow(&mut operator, first);
        assert_converged(&mut operator);
    }
}

#[test]
fn recover_continues_from_copies_that_the_members_report_or_the_flag_declares() {
    for (is_stopped, decisions) in
        [false, true].into_iter().flat_map(|is_stopped| (0..20).map(move |count| (is_stopped, count)))
    {
        let (mut operator, mut left) = (running(&[Voter; 3]), 0..decisions);
        (0..2).for_each(|machine| revert(&mut operator, machine));
        if is_stopped {
            operator.model.computers.iter_mut().for_each(|computer| computer.running = None);
            operator.assert_refuses(&RECOVER, "--from-copies");
        }
        operator.declares_copies = is_stopped;
        let ending = operator.run_with(&RECOVER, |_| left.next().is_some());
        assert!(ending == Ending::Interrupted || ending == FINISHED, "{ending:?}");
        follow(&mut operator, RECOVER);
        assert_eq!(operator.model.histories.len(), 2);
    }
    // The harmless case: the current disks are a quorum.
    let mut operator = running(&[Voter; 3]);
    revert(&mut operator, 0);
    operator.model.computers[1].running = None;
    operator.assert_refuses(&RECOVER, "m1, m2 have their data");
}
