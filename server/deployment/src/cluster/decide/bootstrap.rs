//! Decides when empty members may bootstrap a new cluster.
//!
//! `kelson init` writes `ETCD_INITIAL_CLUSTER_STATE=new` into each member's settings. With that value, empty
//! members form a new, empty cluster. That is right exactly once. If two of three members later lost their
//! disks and started with `new` again, they would elect a leader without the third member, and clients would
//! find all their keys gone.
//!
//! So the first `kelson cluster apply` on three empty machines takes these steps:
//!
//! 1. It installs the binary and the settings, which still say `new`.
//! 2. [`Step::Bootstrap`] starts the three members together.
//! 3. As soon as a member reports its status, [`Step::RecordBootstrap`] changes the value to `existing` in
//!    the cluster directory. This value is the *bootstrap record*.
//! 4. It deploys the changed settings to every machine. From then on, an empty member never bootstraps.
//!
//! The cluster directory alone cannot be trusted, because the operator may use a copy from before step 3. So
//! a bootstrap also requires that every machine is reachable, and that neither a machine's settings nor a
//! member's report shows an earlier start.

use super::situation::{Reachable, Situation};
use crate::cluster::world::{Condition, Data, Next, Reach, Restarts, Role, Step};

/// Returns the step that writes the bootstrap record, if the cluster directory has none although the cluster
/// has already run. This rule precedes every deployment of files, so that no machine gets settings with which
/// it could bootstrap a second cluster.
pub(super) fn record(situation: &Situation<'_>) -> Option<Step> {
    (situation.world.lacks_bootstrap_record && !awaits_bootstrap(situation)).then_some(Step::RecordBootstrap)
}

/// Whether the cluster has never run, as far as the cluster directory and the reachable machines show.
///
/// A status report proves an earlier start, because a member reports only after it has been part of a quorum.
/// `restore` and `recover` never bootstrap, because they continue from existing data.
fn awaits_bootstrap(situation: &Situation<'_>) -> bool {
    let shows_earlier_start =
        |reachable: Reachable<'_>| reachable.host.has_bootstrap_record || reachable.host.view.is_some();
    situation.world.lacks_bootstrap_record
        && situation.goal.recovery.is_none()
        && !situation.reachable().any(shows_earlier_start)
}

/// Refuses a bootstrap while a machine may have the data of an earlier one. The empty members would form a
/// quorum without that machine, and clients would find all their keys gone.
pub(super) fn refusal(situation: &Situation<'_>) -> Option<String> {
    // A run that only copies files starts no member, so it cannot bootstrap a cluster.
    if !awaits_bootstrap(situation) || situation.goal.restarts == Restarts::CopyOnly {
        return None;
    }
    situation.world.machines.iter().find_map(|machine| {
        let name = &machine.name;
        match &machine.reach {
            Reach::Unreachable(cause) | Reach::Foreign(cause) => Some(format!(
                "a new cluster is bootstrapped only after every host is verified to be empty, but {name} is \
                 unreachable over SSH: {cause}"
            )),
            Reach::Reachable(host) if host.data == Data::Incomplete && !host.is_running() => Some(format!(
                "a new cluster is bootstrapped only on empty hosts, but {name} has data. To move that data \
                 aside, see docs/by-hand.md#start-over"
            )),
            Reach::Reachable(_) => None,
        }
    })
}

/// Returns the next step of the bootstrap, or `None` if there is nothing left to start.
///
/// An interrupted run may have started some voters, which then have data. Those voters must run and respond
/// before the empty ones start. If they were part of a quorum after all, the empty members learn that from
/// them, and refuse to bootstrap.
pub(super) fn next(situation: &Situation<'_>) -> Option<Next> {
    if !awaits_bootstrap(situation) {
        return None;
    }
    let is_unstarted = |reachable: &Reachable<'_>| {
        !reachable.host.is_running() && !situation.run_state.started.contains(&reachable.index)
    };
    let mut machines_with_data = situation.reachable().filter(|reachable| reachable.host.data != Data::None);
    if let Some(reachable) = machines_with_data
        .clone()
        .find(|reachable| is_unstarted(reachable) && reachable.machine.intent.is_managed())
    {
        return Some(Next::Do(Step::Start(reachable.index)));
    }
    // A read replica is not in the initial member list, so it would exit. It is added once the cluster has a
    // quorum.
    let empty_voters =
        situation.managed().filter(is_unstarted).filter(|reachable| reachable.machine.role != Role::Replica);
    let empty_voters: Vec<_> = empty_voters.map(|reachable| reachable.index).collect();
    if empty_voters.is_empty() {
        return None;
    }
    let unresponsive_machine =
        machines_with_data.find(|reachable| !matches!(reachable.host.condition, Condition::NotServing(_)));
    Some(match unresponsive_machine {
        None => Next::Do(Step::Bootstrap(empty_voters)),
        Some(reachable) if reachable.host.failure.is_none() && !reachable.host.is_settled => {
            Next::Wait(format!("{} to respond", reachable.machine.name))
        }
        Some(reachable) => Next::Refuse(format!(
            "{} has data and does not respond, so the empty members are not started. 'journalctl -u kelson' \
             on its host shows the cause. To move the data aside, see docs/by-hand.md#start-over",
            reachable.machine.name
        )),
    })
}
