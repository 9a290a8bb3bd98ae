//! Asserts what must hold before each step that stops a member, changes the membership or moves data.
//!
//! The rules choose a step from the same observation that is checked here, and refuse or wait where no step
//! is safe. So no state of the machines fails an assertion, and only a bug in a rule does. The plan passes
//! through these checks too, so such a bug usually ends the command before its first change.

use super::situation::{Reachable, Situation, Standing};
use super::{membership, quorum};
use crate::cluster::world::{Data, Entry, Fallback, Intent, Recovery, Step};

/// Panics unless `step` is safe in `situation`.
pub(super) fn assert_safe(situation: &Situation<'_>, step: &Step) {
    // The run holds no lock on any other machine, and knows nothing of its state.
    let reachable = |index: usize| {
        situation
            .reachable()
            .find(|reachable| reachable.index == index)
            .expect("a step's machine has responded")
    };
    match *step {
        Step::Start(index) | Step::Reboot(index) => before_start(situation, reachable(index)),
        Step::Bootstrap(ref indexes) => {
            indexes.iter().for_each(|index| before_bootstrap(situation, reachable(*index)))
        }
        Step::DropFallback(index) => {
            assert!(reachable(index).host.is_serving(), "the former files may be needed")
        }
        Step::RollBack(index) => before_rollback(situation, reachable(index)),
        Step::AddMember(index) => before_addition(situation, reachable(index)),
        Step::RemoveMember(ref entry) => before_removal(situation, entry),
        Step::UpdateMember(index) => {
            assert_eq!(situation.run_state.survivor, Some(index), "only a forced survivor moves")
        }
        Step::Halt(index) => before_halt(situation, reachable(index)),
        Step::SetAside(index) => before_set_aside(situation, reachable(index)),
        Step::ReadLog(_) => assert_old_cluster_is_down(situation, None),
        Step::Force(index) => before_force(situation, reachable(index)),
        Step::Restore(index) => before_restore(situation, reachable(index)),
        Step::Switch => before_switch(situation),
        Step::Upload(_) | Step::Deliver(_) | Step::RecordBootstrap => {}
    }
}

fn before_start(situation: &Situation<'_>, reachable: Reachable<'_>) {
    assert!(reachable.machine.intent.is_managed(), "the command leaves this member alone");
    // `recover` has given up the quorum, and needs a report from the survivor that it had chosen.
    let is_hung_survivor = situation.pending_recovery() == Some(&Recovery::Force)
        && situation.run_state.survivor == Some(reachable.index)
        && reachable.host.is_hung();
    assert!(quorum::may_stop(situation, reachable) || is_hung_survivor, "the quorum needs this member");
}

fn before_bootstrap(situation: &Situation<'_>, reachable: Reachable<'_>) {
    let world = situation.world;
    assert!(
        world.lacks_bootstrap_record && situation.world.newest_view().is_none(),
        "the cluster has run before"
    );
    assert_eq!(world.hosts().count(), world.machines.len(), "a machine may hold a cluster's data");
    assert!(reachable.host.data == Data::None && !reachable.host.is_running(), "the machine is in use");
}

fn before_rollback(situation: &Situation<'_>, reachable: Reachable<'_>) {
    assert!(quorum::may_stop(situation, reachable), "the quorum needs this member");
    assert_ne!(reachable.host.fallback, Fallback::None, "the machine has no former files");
}

fn before_addition(situation: &Situation<'_>, reachable: Reachable<'_>) {
    assert_eq!(situation.standing(reachable), Standing::NotListed, "the cluster may list this member");
    assert!(!reachable.host.is_in_use(), "the machine is in use");
}

fn before_removal(situation: &Situation<'_>, entry: &Entry) {
    let is_replaced = situation.reachable().any(|reachable| {
        reachable.machine.intent == Intent::Replace
            && !reachable.host.is_serving()
            && situation.entry(reachable.machine) == Some(entry)
    });
    assert!(situation.is_excluded(entry) || is_replaced, "the command keeps this member");
    assert!(membership::can_remove(situation, entry), "the quorum needs this member");
}

fn before_halt(situation: &Situation<'_>, reachable: Reachable<'_>) {
    // A recovery stops all members.
    if situation.pending_recovery().is_none() {
        assert_eq!(reachable.machine.intent, Intent::Leave, "the command keeps this member");
        assert!(quorum::can_spare(situation, reachable.index), "the quorum needs this member");
    }
}

fn before_set_aside(situation: &Situation<'_>, reachable: Reachable<'_>) {
    if let Some(Recovery::Restore { .. }) = situation.pending_recovery() {
        return assert_old_cluster_is_down(situation, None);
    }
    assert!(situation.serving_view.is_some(), "this may be the last copy of the data");
    // A forced survivor is the only member, whatever the data of another machine says.
    let is_beside_survivor = situation.pending_recovery().is_some()
        && situation.run_state.survivor.is_some_and(|index| index != reachable.index);
    assert!(
        situation.standing(reachable) == Standing::NotListed
            || reachable.machine.intent == Intent::Leave
            || is_beside_survivor,
        "the command keeps this member"
    );
}

fn before_force(situation: &Situation<'_>, survivor: Reachable<'_>) {
    assert_old_cluster_is_down(situation, Some(survivor.index));
    assert_eq!(situation.pending_recovery(), Some(&Recovery::Force), "only `recover` forces a cluster");
    assert!(situation.serving_view.is_none(), "the cluster has a quorum");
    assert!(matches!(survivor.host.data, Data::Of(_)), "the survivor has no data");
}

fn before_restore(situation: &Situation<'_>, reachable: Reachable<'_>) {
    assert_old_cluster_is_down(situation, None);
    assert!(
        matches!(situation.pending_recovery(), Some(Recovery::Restore { .. })),
        "only `restore` replaces data"
    );
    assert!(reachable.machine.intent.is_managed(), "the command leaves this member alone");
}

/// After the switch, a run starts every machine that has data. Old data would then form a second cluster.
fn before_switch(situation: &Situation<'_>) {
    let recovery = situation.pending_recovery().expect("only a recovery switches");
    let has_old_data = |reachable: Reachable<'_>| match (&reachable.host.data, recovery) {
        (Data::None, _) => false,
        (Data::Incomplete, Recovery::Restore { .. }) => true,
        (Data::Of(identity), Recovery::Restore { cluster_id }) => identity.cluster_id != *cluster_id,
        (_, Recovery::Force) => situation.run_state.survivor != Some(reachable.index),
    };
    assert!(!situation.reachable().any(has_old_data), "a machine still has the old data");
}

/// Asserts that no member but `exception` runs or starts at boot. The user vouches for the machines that are
/// unreachable, by naming them in `--without`.
fn assert_old_cluster_is_down(situation: &Situation<'_>, exception: Option<usize>) {
    for (index, machine) in situation.world.machines.iter().enumerate() {
        let is_down = match machine.host() {
            Some(host) => !host.is_running() && situation.run_state.halted.contains(&index),
            None => !machine.intent.is_managed(),
        };
        assert!(is_down || exception == Some(index), "{} may still run", machine.name);
    }
}
