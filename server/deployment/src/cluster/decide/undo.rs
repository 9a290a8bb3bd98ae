//! Decides which of its starts and stops a run reverts when it ends.
//!
//! * [`restarts`] applies only to a run that failed. For example, a `restore` stops all members, and then the
//!   first machine rejects the snapshot. The old data is intact, so the run starts the members again instead
//!   of leaving the cluster down. Once any data has changed, no member is restarted, and the operator must
//!   repeat the command to finish it.
//! * [`halts`] applies to every run. It disables the services that the run enabled for members that do not
//!   work.

use super::delivery::has_failed;
use super::situation::{Reachable, Situation};
use crate::cluster::world::{Data, Goal, Intent, RunState, Step, World};

/// Returns the steps that start the members which a failed run has stopped, if it has changed no data.
/// `before` is the world in which the run has begun.
pub(crate) fn restarts(before: &World, now: &World, goal: &Goal, run_state: &RunState) -> Vec<Step> {
    let situation = Situation::new(now, goal, run_state);
    let former_host = |reachable: &Reachable<'_>| before.machines[reachable.index].host();
    let has_same_data = |reachable: Reachable<'_>| {
        former_host(&reachable).is_some_and(|former| former.data == reachable.host.data)
    };
    // Restart nothing if data has changed. `has_same_data` compares only the cluster id and the member id,
    // and `--force-new-cluster` changes neither. So the data also counts as changed as soon as `recover` has
    // chosen a survivor.
    if run_state.has_switched || run_state.survivor.is_some() || !situation.reachable().all(has_same_data) {
        return Vec::new();
    }
    // Do not restart a member that the command removes, if a healthy member confirms that it is no longer in
    // the member list.
    let is_still_listed = |reachable: &Reachable<'_>| {
        reachable.machine.intent != Intent::Leave
            || situation.serving_view.is_none()
            || situation.entry(reachable.machine).is_some()
    };
    let was_stopped = |reachable: &Reachable<'_>| {
        run_state.halted.contains(&reachable.index)
            && !reachable.host.is_running()
            && !reachable.machine.has_moved
            && former_host(reachable).is_some_and(|former| former.is_running())
    };
    let machines =
        situation.reachable().filter(|reachable| was_stopped(reachable) && is_still_listed(reachable));
    machines.map(|reachable| Step::Start(reachable.index)).collect()
}

/// Returns the steps that stop and disable each service that the run enabled, and whose member does not work.
/// systemd would otherwise keep starting the member, which could then occupy ports that another program
/// needs. For example, after a reboot it could bind etcd's ports before etcd does.
pub(crate) fn halts(before: &World, now: &World, goal: &Goal, run_state: &RunState) -> Vec<Step> {
    let situation = Situation::new(now, goal, run_state);
    let was_enabled_by_run = |reachable: &Reachable<'_>| {
        let former_host = before.machines[reachable.index].host();
        run_state.started.contains(&reachable.index)
            && former_host.is_some_and(|former| !former.is_enabled && !former.is_running())
    };
    let does_not_work = |reachable: &Reachable<'_>| {
        let has_exited = has_failed(&situation, *reachable) && !reachable.host.is_running();
        // A member of a serving cluster may only have crashed, and systemd should then start it again.
        let is_member = situation.entry(reachable.machine).is_some() && reachable.host.identity().is_some();
        !reachable.host.is_serving() && !is_member && (has_exited || reachable.host.data == Data::None)
    };
    let machines =
        situation.managed().filter(|reachable| was_enabled_by_run(reachable) && does_not_work(reachable));
    machines.map(|reachable| Step::Halt(reachable.index)).collect()
}
