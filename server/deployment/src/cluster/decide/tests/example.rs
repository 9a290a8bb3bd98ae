//! Keeps the examples in the head comments of `cluster/mod.rs` and `decide/bootstrap.rs` true.

use super::model::BAD_VERSION;
use super::operator::{Command, Ending, Operator};
use super::{APPLY, FINISHED, running};
use crate::cluster::world::Role::Voter;
use crate::cluster::world::Step;

/// Returns the steps in the numbered rows of the table in `cluster/mod.rs`.
fn documented_steps() -> Vec<&'static str> {
    let step_in = |line: &'static str| {
        let (round, cells) = line.strip_prefix("//! | ")?.split_once(" | ")?;
        round.parse::<u32>().ok()?;
        cells.rsplit('`').nth(1)
    };
    include_str!("../../mod.rs").lines().filter_map(step_in).collect()
}

fn steps_taken(operator: &Operator) -> Vec<String> {
    operator.steps.iter().map(|step| format!("{step:?}")).collect()
}

#[test]
fn a_changed_setting_takes_the_documented_steps() {
    let mut operator = running(&[Voter; 3]);
    assert_eq!(operator.run(&Command::Set(2)), FINISHED);
    assert_eq!(steps_taken(&operator), documented_steps());
}

#[test]
fn a_run_that_is_interrupted_after_round_2_continues_with_round_3() {
    let mut operator = running(&[Voter; 3]);
    let mut rounds = 0..2;
    let ending = operator.run_with(&Command::Set(2), |_| rounds.next().is_some());
    assert_eq!(ending, Ending::Interrupted);
    assert_eq!(steps_taken(&operator), documented_steps()[..2]);
    assert_eq!(operator.run(&APPLY), FINISHED);
    assert_eq!(steps_taken(&operator), documented_steps()[2..]);
}

#[test]
fn a_bad_setting_is_rolled_back_before_it_reaches_a_second_member() {
    let mut operator = running(&[Voter; 3]);
    assert!(matches!(operator.run(&Command::Set(BAD_VERSION)), Ending::Refused(_)));
    assert_eq!(operator.steps, [Step::Deliver(1), Step::Start(1), Step::RollBack(1)]);
}

#[test]
fn the_first_apply_bootstraps_and_then_deploys_the_bootstrap_record() {
    let mut operator = Operator::new(&[Voter; 3]);
    assert_eq!(operator.run(&APPLY), FINISHED);
    let expected = [
        &[0, 1, 2].map(Step::Upload)[..],
        &[0, 1, 2].map(Step::Deliver),
        &[Step::Bootstrap(vec![0, 1, 2]), Step::RecordBootstrap],
        &[0, 1, 2].map(Step::Deliver),
    ];
    assert_eq!(operator.steps, expected.concat());
}
