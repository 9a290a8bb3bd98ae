//! Decides which member starts or restarts next.
//!
//! Members that are down or unhealthy go first and all at once, because they may need each other for a
//! quorum. Healthy members follow in a rolling restart: one at a time, the leader last, and each only after
//! the previous one is healthy again.
//!
//! With kubeadm, no member restarts while another node's kube-apiserver may still become ready, which is for
//! 150 s after that node's member has started. A rollout ends if a kube-apiserver does not come back, unless
//! it was down before.

use super::situation::{Reachable, Situation, Standing};
use super::{membership, outcome, quorum};
use crate::cluster::world::{ApiServer, Backups, Condition, Intent, Machine, Next, Restarts, Step};

/// Whether a running member is still to be restarted in this run.
pub(super) fn is_due(situation: &Situation<'_>, reachable: Reachable<'_>) -> bool {
    let is_wanted = match situation.goal.restarts {
        Restarts::CopyOnly | Restarts::Stopped => false,
        Restarts::StoppedOrChanged => !reachable.host.restart_reasons.is_empty(),
        Restarts::All => true,
    };
    let run_state = situation.run_state;
    // A member starts once in a run. Otherwise a difference that no restart removes would restart it forever.
    // A forced survivor starts once more, to drop `ETCD_FORCE_NEW_CLUSTER`.
    let may_start_in_this_run =
        !run_state.started.contains(&reachable.index) || run_state.forced == Some(reachable.index);
    is_wanted && may_start_in_this_run && may_run(situation, reachable)
}

/// Whether a machine has a member that the cluster expects, and that the run is not about to replace. A
/// member that has lost its data must not start, because it no longer knows its vote and its log.
fn may_run(situation: &Situation<'_>, reachable: Reachable<'_>) -> bool {
    // The initial members of a new cluster run before they have data.
    let is_bootstrapping = situation.world.lacks_bootstrap_record && reachable.host.is_running();
    (is_bootstrapping || matches!(situation.standing(reachable), Standing::Member | Standing::Unstarted))
        && !membership::awaits_replacement(situation, reachable)
}

/// Starts a member that does not serve. No wait follows, because each of them may need the others for a
/// quorum.
pub(super) fn next_not_serving(situation: &Situation<'_>) -> Option<Step> {
    let is_next = |reachable: &Reachable<'_>| match reachable.host.condition {
        Condition::Serving => false,
        Condition::Stopped => {
            !situation.run_state.started.contains(&reachable.index) && may_run(situation, *reachable)
        }
        Condition::NotServing(_) | Condition::Unknown(_) => {
            // A process whose files were deleted may hold the last copy of the data.
            is_due(situation, *reachable)
                && quorum::may_stop(situation, *reachable)
                && !reachable.host.has_missing_files()
        }
    };
    situation.managed().find(is_next).map(|reachable| restart(situation, reachable))
}

/// Waits until each member that the run has started serves or has failed.
pub(super) fn wait_for_started(situation: &Situation<'_>) -> Option<Next> {
    let running_voters = situation
        .reachable()
        .filter(|reachable| reachable.host.is_running() && quorum::votes(situation, reachable.index));
    // With too few voters running, no member can become healthy, and the wait would only time out.
    let lacks_running_quorum = situation.serving_view.is_none()
        && running_voters.count() < quorum::majority(quorum::voter_count(situation));
    let is_awaited = |reachable: &Reachable<'_>| {
        let is_proven =
            reachable.host.backups != Backups::Unproven && reachable.host.api_server != ApiServer::Starting;
        let has_ended = (reachable.host.is_serving() && is_proven)
            || reachable.host.failure.is_some()
            || (lacks_running_quorum && reachable.host.is_settled);
        situation.run_state.started.contains(&reachable.index) && !has_ended
    };
    let reachable = situation.managed().find(is_awaited)?;
    Some(outcome::wait_for(reachable))
}

/// Restarts a member that serves, if the cluster can spare it. The leader is last, so that the leadership
/// moves only once.
pub(super) fn next_serving(situation: &Situation<'_>) -> Option<Next> {
    let mut machines_to_restart: Vec<_> = situation
        .managed()
        .filter(|reachable| reachable.host.is_running() && is_due(situation, *reachable))
        .collect();
    machines_to_restart.sort_by_key(|reachable| {
        (
            reachable.host.is_serving(),
            reachable.host.api_server == ApiServer::Unquestioned,
            reachable.host.view.as_ref().is_some_and(|view| view.is_leader),
        )
    });
    let first = *machines_to_restart.first()?;
    // A member that is starting may be about to complete the quorum. A refusal now would be premature.
    if let Some(unsettled_machine) = situation.reachable().find(|reachable| reachable.host.is_in_transition())
    {
        return Some(outcome::wait_for(unsettled_machine));
    }
    // The Kubernetes API would be down if the next member took its kube-apiserver along too. An interrupted
    // run may have restarted the former one. The next member's own restart may be what its API server needs.
    let mut serving_machines = situation.reachable().filter(|reachable| reachable.host.is_serving());
    if let Some(reachable) = serving_machines
        .clone()
        .find(|reachable| reachable.host.api_server == ApiServer::Starting)
        .filter(|_| first.host.api_server == ApiServer::Unquestioned)
    {
        return Some(outcome::wait_for(reachable));
    }
    if let Some(cause) = serving_machines.find_map(|reachable| outcome::lost_api_server(situation, reachable))
    {
        return Some(Next::Refuse(cause));
    }
    // A member failed during this run. A cluster of five voters could tolerate another restart, but whatever
    // broke the first member would probably break the second too.
    if let Some(machine) = lost_during_run(situation) {
        return (!situation.changes_members())
            .then(|| Next::Refuse(outcome::halted_rollout(situation, machine, &machines_to_restart)));
    }
    if let Some(reachable) =
        machines_to_restart.iter().find(|reachable| quorum::may_stop(situation, **reachable))
    {
        return Some(Next::Do(restart(situation, *reachable)));
    }
    // A refusal would also cancel an `add`, `remove` or `replace`, which may be the repair that the restart
    // needs. Such a command only reports the restarts that it has left out.
    (!situation.changes_members()).then(|| {
        let without_restart = match situation.goal.restarts {
            Restarts::StoppedOrChanged => {
                ". Meanwhile, ./push deploys certificates and revocations without a restart"
            }
            _ => "",
        };
        Next::Refuse(format!(
            "{} needs a restart, but the cluster could lose its quorum: {}. {}{without_restart}",
            first.machine.name,
            outcome::describe_non_serving(situation),
            outcome::remedy(situation)
        ))
    })
}

/// Returns a machine whose member was healthy when the run began, and is not healthy now. A member that the
/// command stops on purpose does not count.
fn lost_during_run<'a>(situation: &Situation<'a>) -> Option<&'a Machine> {
    let indexes = situation.run_state.was_serving.iter();
    let mut machines = indexes.map(|index| &situation.world.machines[*index]);
    machines.find(|machine| {
        situation.goal.recovery.is_none()
            && machine.intent != Intent::Leave
            && machine.serving_view().is_none()
    })
}

/// Returns the next step of a restart. The files arrive first. Otherwise the member would start with the old
/// ones.
fn restart(situation: &Situation<'_>, reachable: Reachable<'_>) -> Step {
    match reachable.host.outdated.is_empty() {
        true if situation.goal.reboots => Step::Reboot(reachable.index),
        true => Step::Start(reachable.index),
        false => Step::Deliver(reachable.index),
    }
}
