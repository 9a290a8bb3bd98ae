//! Decides when a machine gets the binary and its files (a *delivery*), and when that is rolled back.
//!
//! Before a delivery that could break a member, the machine keeps a copy of its previous settings and binary,
//! the [`Fallback`]. If the member becomes healthy with the new files, the copy is deleted. If the member
//! fails, the copy is restored, and the run ends before the change reaches the next member.

use super::situation::{Reachable, Situation, Standing, names};
use super::{outcome, quorum, restarts};
use crate::cluster::world::{Condition, Fallback, Intent, Next, Restarts, Step};

/// Rolls back and ends the run once a change has made a member fail, because the next member would fail too.
///
/// Members that were down get a change at the same time, so all of them that fail are rolled back before the
/// run ends. A member that also fails with its previous files was already broken. The change is then not to
/// blame, and the run continues without that member.
pub(super) fn after_failure(situation: &Situation<'_>) -> Option<Next> {
    next_rollback(situation)
        .map(Next::Do)
        .or_else(|| end_after_rollback(situation))
        .or_else(|| wait_after_rollback(situation))
        .or_else(|| end_without_rollback(situation))
}

/// Whether a member that the run started has failed for a reason other than a missing quorum. No member can
/// be healthy without a quorum, and a rollback for that reason could revert the change that repairs the
/// cluster.
pub(super) fn has_failed(situation: &Situation<'_>, reachable: Reachable<'_>) -> bool {
    let lacks_quorum =
        situation.serving_view.is_none() && matches!(reachable.host.condition, Condition::NotServing(_));
    reachable.host.failure.is_some() && !lacks_quorum
}

/// Whether a machine still keeps the files from before a change.
fn can_roll_back(situation: &Situation<'_>, reachable: Reachable<'_>) -> bool {
    reachable.host.fallback != Fallback::None && !situation.run_state.rolled_back.contains(&reachable.index)
}

/// Returns a member that failed with the change but works without it, and the description of that failure.
fn member_broken_by_change<'a>(situation: &Situation<'a>) -> Option<(Reachable<'a>, &'a String)> {
    let works_without = |reachable: &Reachable<'_>| {
        let host = reachable.host;
        let lacks_only_quorum = situation.serving_view.is_none()
            && matches!(host.condition, Condition::NotServing(_))
            && host.is_settled;
        situation.run_state.was_serving.contains(&reachable.index) || host.is_serving() || lacks_only_quorum
    };
    let mut working_machines = situation.managed().filter(works_without);
    working_machines.find_map(|reachable| Some((reachable, reachable.host.failure_with_change.as_ref()?)))
}

fn next_rollback(situation: &Situation<'_>) -> Option<Step> {
    let run_state = situation.run_state;
    // Once one member has failed, a stopped member with the same change would fail at its next start.
    let would_fail = |reachable: &Reachable<'_>| {
        member_broken_by_change(situation).is_some()
            && run_state.changed.contains(&reachable.index)
            && !run_state.started.contains(&reachable.index)
            && !reachable.host.is_running()
            && situation.pending_recovery().is_none()
            && situation.standing(*reachable) == Standing::Member
    };
    let needs_rollback = |reachable: &Reachable<'_>| {
        can_roll_back(situation, *reachable) && (has_failed(situation, *reachable) || would_fail(reachable))
    };
    // A rollback restarts the member, so it could take the quorum away like any other restart.
    let reachable = situation
        .managed()
        .filter(needs_rollback)
        .find(|reachable| quorum::may_stop(situation, *reachable))?;
    Some(Step::RollBack(reachable.index))
}

/// Ends a run whose change has made a member fail, with that member's failure.
fn end_after_rollback(situation: &Situation<'_>) -> Option<Next> {
    let run_state = situation.run_state;
    let (broken, failure) = member_broken_by_change(situation)?;
    let may_fail = |reachable: &Reachable<'_>| {
        run_state.started.contains(&reachable.index)
            && can_roll_back(situation, *reachable)
            && reachable.host.failure.is_none()
            && (reachable.host.is_in_transition() || !reachable.host.is_running())
    };
    // If the run ended now, a member that fails a moment later would keep the change.
    if let Some(reachable) = situation.managed().find(may_fail) {
        return Some(outcome::wait_for(reachable));
    }
    let rolled_back =
        situation.managed().filter(|reachable| run_state.rolled_back.contains(&reachable.index));
    Some(Next::Refuse(format!(
        "{} {failure}. The settings{} were rolled back on {}. Correct the change, and run the \
         command again",
        broken.machine.name,
        if situation.world.has_static_pods { "" } else { " and the binary" },
        names(rolled_back, ", ")
    )))
}

/// Waits until a member that was rolled back either becomes healthy or fails again. That shows whether the
/// change caused its failure.
fn wait_after_rollback(situation: &Situation<'_>) -> Option<Next> {
    let is_undecided = |reachable: &Reachable<'_>| {
        reachable.host.failure_with_change.is_some() && reachable.host.failure.is_none()
    };
    situation.managed().find(is_undecided).map(outcome::wait_for)
}

/// Ends a run in which a changed member has failed and cannot be rolled back. A member that was down already
/// does not count, unless it is new.
fn end_without_rollback(situation: &Situation<'_>) -> Option<Next> {
    let run_state = situation.run_state;
    let is_broken_by_change = |reachable: &Reachable<'_>| {
        let is_new = reachable.machine.intent != Intent::Keep || situation.world.lacks_bootstrap_record;
        // A failed member is not rolled back while the quorum may need it. It then still has the change,
        // which could break the other members too.
        let keeps_change = can_roll_back(situation, *reachable);
        run_state.changed.contains(&reachable.index)
            && situation.pending_recovery().is_none()
            && (run_state.was_serving.contains(&reachable.index) || is_new || keeps_change)
    };
    let reachable = situation
        .managed()
        .find(|reachable| has_failed(situation, *reachable) && is_broken_by_change(reachable))?;
    let remedy = match situation.world.lacks_bootstrap_record {
        true => String::new(),
        false => {
            format!(". If its data is lost, run {}", situation.command("replace", &reachable.machine.name))
        }
    };
    Some(Next::Refuse(format!(
        "{} {}. Correct the cause, and run the command again{remedy}",
        reachable.machine.name,
        reachable.host.failure.as_ref()?
    )))
}

/// Returns the next step that changes a machine's files without a restart.
///
/// Every upload comes before the first delivery, because an upload shows whether the binary runs on its
/// machine. Otherwise an upgrade could stop halfway, and leave two releases.
pub(super) fn next(situation: &Situation<'_>) -> Option<Step> {
    let mut recipients = situation.managed().filter(|reachable| is_recipient(situation, *reachable));
    let can_drop_fallback = |reachable: &Reachable<'_>| {
        reachable.host.is_serving() && reachable.host.fallback == Fallback::Superseded
    };
    // A change that needs a restart stays off a machine until that restart. Otherwise a crash would put the
    // change into effect.
    let is_due = |reachable: &Reachable<'_>| {
        let is_for_restart = reachable.host.is_running() && restarts::is_due(situation, *reachable);
        !reachable.host.outdated.is_empty() && (!is_for_restart || situation.pending_recovery().is_some())
    };
    // The previous files are deleted only now, because a rollback needs them until the member is healthy.
    if let Some(reachable) = situation.managed().find(can_drop_fallback) {
        return Some(Step::DropFallback(reachable.index));
    }
    if let Some(reachable) = recipients.clone().find(|reachable| reachable.host.needs_upload) {
        return Some(Step::Upload(reachable.index));
    }
    recipients.find(is_due).map(|reachable| Step::Deliver(reachable.index))
}

/// Whether a machine may get files. An outdated cluster directory may still list a removed member, whose
/// machine must not get the keys again. A machine that this run rolled back gets no files either, because its
/// member would fail again.
fn is_recipient(situation: &Situation<'_>, reachable: Reachable<'_>) -> bool {
    let is_expected = situation.standing(reachable) != Standing::NotListed
        || reachable.machine.intent != Intent::Keep
        || situation.goal.restarts == Restarts::CopyOnly;
    is_expected && !situation.run_state.rolled_back.contains(&reachable.index)
}
