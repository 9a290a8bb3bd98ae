//! The commands on kubeadm's nodes, where each member has a kube-apiserver that uses only that member.

use super::model::{ControlPlane, Model};
use super::operator::{Command, Operator};
use super::{APPLY, SHAPES, repeat_after_each_interruption, running, tasks};
use crate::cluster::world::Role::{self, Voter};
use crate::cluster::world::Step;

/// Makes the members of `operator` static pods, and lets their kube-apiservers start.
fn with_control_planes(mut operator: Operator) -> Operator {
    for computer in &mut operator.model.computers {
        computer.control_plane = Some(ControlPlane::default());
    }
    (0..10).for_each(|_| operator.tick());
    operator
}

fn ready_api_servers(model: &Model) -> usize {
    (0..model.computers.len()).filter(|machine| model.has_api(*machine)).count()
}

/// The model asserts at each tick that no control plane keeps a cache of replaced data.
#[test]
fn an_interrupted_command_finishes_and_a_rollout_costs_one_api_server_at_a_time() {
    let shapes = SHAPES.into_iter().filter(|roles| roles.iter().all(|role| *role == Voter));
    for (roles, (start, command)) in
        shapes.flat_map(|roles: &[Role]| tasks(roles).into_iter().map(move |task| (roles, task)))
    {
        let is_kubeadms = matches!(command, Command::Add(_) | Command::Remove(_) | Command::Reboot);
        if is_kubeadms || start.model.wanted.bootstraps {
            continue;
        }
        let operator = repeat_after_each_interruption(&with_control_planes(start), &command, |model| {
            let is_rollout = command == APPLY && roles.len() > 2;
            assert!(!is_rollout || ready_api_servers(model) + 1 >= roles.len(), "two API servers are down");
        });
        assert_eq!(ready_api_servers(&operator.model), roles.len());
    }
}

#[test]
fn a_rollout_ends_at_the_first_api_server_that_does_not_come_back() {
    let mut operator = with_control_planes(running(&[Voter; 3]));
    for computer in &mut operator.model.computers {
        computer.control_plane.as_mut().unwrap().is_fragile = true;
    }
    operator.assert_refuses(&Command::Set(2), "kube-apiserver on its node has not become ready");
    assert_eq!(operator.steps.iter().filter(|step| matches!(step, Step::Start(_))).count(), 1);
    assert_eq!(ready_api_servers(&operator.model), 2);
}
