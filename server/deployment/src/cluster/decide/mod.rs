//! [`decide`]: the "decide" part of the loop. It chooses the next step from the cluster directory and the
//! latest observation, and does no I/O.
//!
//! [`apply_rules`] tries the rules in a fixed order, and the first rule that applies wins:
//!
//! | file | decides |
//! |---|---|
//! | `guards.rs` | whether the run must refuse to continue |
//! | `releases.rs` | whether it must refuse because it would skip a release |
//! | `delivery.rs` | which machine gets new files, or is rolled back |
//! | `recovery.rs` | how `restore` and `recover` stop the old cluster and replace its data |
//! | `bootstrap.rs` | when empty members may form a new cluster |
//! | `membership.rs` | which member is added or removed |
//! | `restarts.rs` | which member starts or restarts |
//! | `outcome.rs` | what to wait for or to report once no step is left |
//!
//! The rules share `situation.rs`, which relates the machines to the member list, and `quorum.rs`, which says
//! whether the cluster can do without a member. `preconditions.rs` asserts that the chosen step is safe, and
//! `undo.rs` lists what a run reverts when it ends. `tests/` runs all of this against a model of machines.
//!
//! # Safety rules
//!
//! The files above explain the rules for stopping a member, for a bootstrap, for releases and for a recovery.
//! These hold too:
//!
//! * After a successful command, no member that it manages accepts a revoked client or host. So every scope
//!   includes a revocation list that only adds to the machine's. If the clients' list cannot be deployed, the
//!   command names the member and exits with 1.
//! * A machine's file of keys only gains keys, even in a rollback. A machine that cannot read its keys, its
//!   settings or its `trust.log` takes no part in the run.
//! * A member's own report overrides files and SSH. `--without` never leaves out a quorum that serves, and
//!   `unfinished.json` is ignored once a quorum serves without that recovery.
//! * A failed TLS handshake or a denied request says nothing about a member's health, so no message then
//!   suggests `recover`.
//! * No member is removed unless the command line names it, and `replace` spares a member that serves.
//! * A removed member stays stopped. A drop-in keeps systemd from starting it again, also at a boot and under
//!   the operator's own unit. A member with `--self-add-instance` may start, so that it can join again.
//! * A run after a recovery disables a member that does not serve and that the serving cluster does not list,
//!   and renames its data.
//! * A repeated `recover` never overrides a quorum. It trusts its recorded survivor only if that member
//!   reports that it is alone, and it refuses if a quorum of the old cluster has returned.
//!
//! The tests interrupt each command at every step, make machines vanish, freeze and lose their disks, and let
//! two operators with a copy each take turns. The command that the last message recommends must then lead to
//! a healthy cluster.

mod bootstrap;
mod delivery;
mod guards;
mod membership;
mod outcome;
mod preconditions;
mod quorum;
mod recovery;
mod releases;
mod restarts;
mod situation;
#[cfg(test)]
mod tests;
pub(super) mod undo;

use self::situation::Situation;
use super::world::{Goal, Next, Restarts, RunState, World};

/// Returns what the run does next. After a step or a wait, it is called again with a new observation.
pub(super) fn decide(world: &World, goal: &Goal, run_state: &RunState) -> Next {
    let situation = Situation::new(world, goal, run_state);
    let next = apply_rules(&situation);
    if let Next::Do(step) = &next {
        preconditions::assert_safe(&situation, step);
    }
    next
}

/// Whether `recover` has read the logs of a majority of the voters, so that the newest of them has every
/// acknowledged write.
pub(super) fn has_read_majority(world: &World, goal: &Goal, run_state: &RunState) -> bool {
    recovery::has_read_majority(&Situation::new(world, goal, run_state))
}

/// Returns the result of the first rule that applies. Each rule relies on those before it.
fn apply_rules(situation: &Situation<'_>) -> Next {
    let preparation = guards::refusal(situation).map(Next::Refuse)
        // A change that has broken one member must not reach the next one.
        .or_else(|| delivery::after_failure(situation))
        // If a recovery gives a member a new address, stop that member before it gets the settings for that
        // address. With those settings and its old data, it could join a part of the old cluster.
        .or_else(|| recovery::halt_of_moved(situation).map(Next::Do))
        // Once the cluster has run, set `ETCD_INITIAL_CLUSTER_STATE=existing` in the cluster directory before
        // deploying any files. A machine that got the value `new` could bootstrap a second cluster.
        .or_else(|| bootstrap::record(situation).map(Next::Do))
        .or_else(|| delivery::next(situation).map(Next::Do));
    if situation.goal.restarts == Restarts::CopyOnly {
        return preparation.unwrap_or_else(|| Next::Done(outcome::unreachable(situation)));
    }
    preparation
        // A recovery comes before the rules below, because they would restart the members of the old cluster
        // that it has just stopped.
        .or_else(|| recovery::next(situation))
        .or_else(|| bootstrap::next(situation))
        // A lost member counts towards the size of the quorum, and blocks restarts until it is removed.
        .or_else(|| membership::next(situation).map(Next::Do))
        // Members that are down start before any healthy member restarts, because each one that comes back
        // adds to the quorum.
        .or_else(|| restarts::next_not_serving(situation).map(Next::Do))
        // Without the wait, a bad change would stop a second member before the first one has failed.
        .or_else(|| restarts::wait_for_started(situation))
        .or_else(|| restarts::next_serving(situation))
        .unwrap_or_else(|| outcome::of(situation))
}

/// Whether clients must wait while the member of `machine` restarts.
pub(super) fn restart_pauses_cluster(world: &World, machine: usize) -> bool {
    let goal = Goal::default();
    let run_state = RunState::default();
    let situation = Situation::new(world, &goal, &run_state);
    world.machines[machine].is_serving() && !quorum::can_spare(&situation, machine)
}
