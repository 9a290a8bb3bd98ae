//! Decides the membership changes of `add`, `remove` and `replace`, one change at a time.
//!
//! Replacing a member, for example, takes these steps: remove the old member from the cluster, move its data
//! aside, add a member with the same peer URL, and start it empty. The last step is left to `restarts.rs`.
//! Each change waits until the healthy voters are a quorum of the cluster that would result.

use super::quorum::{can_spare, connected_voters, majority, serving_without, voter_count};
use super::situation::{Reachable, Situation, Standing};
use super::{outcome, restarts};
use crate::cluster::world::{Condition, Entry, Intent, Role, Step, Suffrage};

/// Returns the next change of the membership that is safe now, or the step that clears a machine for it.
pub(super) fn next(situation: &Situation<'_>) -> Option<Step> {
    // Without a healthy member, every member list may be outdated, and data that looks unused may be the last
    // copy.
    situation.serving_view?;
    if let Some(reachable) = situation.managed().find(|reachable| is_stray(situation, *reachable)) {
        return Some(Step::SetAside(reachable.index));
    }
    // Removals come first. The cluster refuses a second member with the same peer URL, and a lost voter would
    // count towards the larger quorum.
    if let Some(entry) = next_to_remove(situation) {
        return removal(situation, entry);
    }
    // Only now is a leaving member's data set aside. Until its removal, the quorum may need it back.
    let has_left =
        |reachable: &Reachable<'_>| reachable.machine.intent == Intent::Leave && reachable.host.is_in_use();
    if let Some(reachable) = situation.reachable().find(has_left) {
        return Some(Step::SetAside(reachable.index));
    }
    let reachable = next_to_add(situation).filter(|reachable| can_add(situation, *reachable))?;
    Some(match reachable.host.is_in_use() {
        // On its old data, the member would start with its old id, which the cluster refuses.
        true => Step::SetAside(reachable.index),
        false => Step::AddMember(reachable.index),
    })
}

/// Returns the next step of the removal of `entry`, if one is safe now.
///
/// A member that is removed while it runs fails the requests that it has in flight. A member that is stopped
/// first finishes them, and sends its clients elsewhere. So a healthy member is stopped before its removal,
/// provided that the others are a quorum without it. If they are not, the removal waits for the members that
/// this run is starting, which may complete that quorum.
fn removal(situation: &Situation<'_>, entry: &Entry) -> Option<Step> {
    if !can_remove(situation, entry) {
        return None;
    }
    let serves_as_entry = |reachable: &Reachable<'_>| {
        reachable.machine.intent == Intent::Leave
            && situation.entry(reachable.machine) == Some(entry)
            && reachable.host.is_serving()
    };
    match situation.reachable().find(serves_as_entry) {
        Some(reachable) if can_spare(situation, reachable.index) => Some(Step::Halt(reachable.index)),
        Some(_) if has_pending_starts(situation) => None,
        _ => Some(Step::RemoveMember(entry.clone())),
    }
}

/// Whether the run has a member to start, or to wait for.
fn has_pending_starts(situation: &Situation<'_>) -> bool {
    restarts::next_not_serving(situation).is_some() || restarts::wait_for_started(situation).is_some()
}

/// Returns why a change that the command line asks for cannot be made.
pub(super) fn unmet(situation: &Situation<'_>) -> Option<String> {
    let change = match (next_to_remove(situation), next_to_add(situation)) {
        _ if situation.serving_view.is_none() && situation.changes_members() => {
            return Some(format!(
                "a membership change needs a quorum, but {}",
                outcome::no_quorum(situation)
            ));
        }
        (Some(entry), _) if entry.suffrage == Suffrage::Voter && voter_count(situation) == 1 => {
            return Some(format!("{} is the only voter. Add another voter first", entry.label()));
        }
        (Some(entry), _) => format!("without {}", entry.label()),
        (None, Some(reachable)) => format!("with {}", reachable.machine.name),
        (None, None) => return None,
    };
    Some(format!(
        "too few voters are healthy for a quorum of the cluster {change}: {}. {}",
        outcome::describe_non_serving(situation),
        outcome::remedy(situation)
    ))
}

/// Whether the command line has named a machine's member for replacement, and the run has not added its
/// successor yet.
///
/// A member that serves, or is on its way to, is spared. So a repeated command does not remove the
/// replacement.
pub(super) fn awaits_replacement(situation: &Situation<'_>, reachable: Reachable<'_>) -> bool {
    let run_state = situation.run_state;
    let is_spared = reachable.host.is_serving()
        || (reachable.host.is_in_transition() && reachable.host.identity().is_some());
    reachable.machine.intent == Intent::Replace
        && !is_spared
        && !run_state.added.contains(&reachable.index)
        && !run_state.started.contains(&reachable.index)
}

/// Whether a machine has the data of a member that the healthy cluster does not list, such as a member that a
/// recovery excluded. Several such members could form a second cluster, so their data is moved aside.
/// Disabling their services is not enough, because a run without a quorum starts every machine that has data.
fn is_stray(situation: &Situation<'_>, reachable: Reachable<'_>) -> bool {
    let is_out_of_service = match reachable.host.condition {
        Condition::Stopped => true,
        Condition::NotServing(_) => reachable.host.is_settled && !reachable.host.has_missing_files(),
        Condition::Serving | Condition::Unknown(_) => false,
    };
    reachable.machine.intent == Intent::Keep
        && situation.standing(reachable) == Standing::NotListed
        && reachable.host.identity().is_some()
        && is_out_of_service
}

/// Returns a listed member that is to be removed.
fn next_to_remove<'a>(situation: &Situation<'a>) -> Option<&'a Entry> {
    let view = situation.serving_view?;
    let is_excluded =
        |entry: &&Entry| situation.is_excluded(entry) && !situation.is_in_directory(view, entry);
    let mut machines_to_replace =
        situation.reachable().filter(|reachable| awaits_replacement(situation, *reachable));
    view.members
        .iter()
        .find(is_excluded)
        .or_else(|| machines_to_replace.find_map(|reachable| situation.entry(reachable.machine)))
}

/// Returns a machine whose member is to be added. Voters come first, because they make the cluster safer.
fn next_to_add<'a>(situation: &Situation<'a>) -> Option<Reachable<'a>> {
    let joining_machines = situation
        .reachable()
        .filter(|reachable| matches!(reachable.machine.intent, Intent::Join | Intent::Replace));
    joining_machines
        .filter(|reachable| situation.standing(*reachable) == Standing::NotListed)
        .min_by_key(|reachable| reachable.machine.role == Role::Replica)
}

/// Whether the voters that serve are a quorum of the cluster without `entry`. Otherwise that cluster could
/// commit nothing, not even a change that undoes the removal.
pub(super) fn can_remove(situation: &Situation<'_>, entry: &Entry) -> bool {
    let voters = voter_count(situation);
    let remaining_voters = if entry.suffrage == Suffrage::Voter { voters - 1 } else { voters };
    serving_without(situation, Some(entry)) >= majority(remaining_voters)
}

/// Whether a machine's member may be added now.
///
/// The serving voters must be a quorum of the larger cluster. Otherwise a failure of the new member would
/// stop all writes. A single voter is exempt, because it could never grow otherwise. An earlier addition
/// finishes first, because its member is not counted as a voter yet.
fn can_add(situation: &Situation<'_>, reachable: Reachable<'_>) -> bool {
    let is_joining = |other: Reachable<'_>| {
        // An interrupted run may have added a member without starting it.
        let was_never_started =
            other.machine.intent.is_managed() && situation.standing(other) == Standing::Unstarted;
        let is_starting = other.host.is_in_transition()
            || situation.run_state.added.contains(&other.index)
            || was_never_started;
        situation.entry(other.machine).is_some()
            && !other.host.is_serving()
            && other.host.failure.is_none()
            && is_starting
    };
    let voters = voter_count(situation);
    let serving = serving_without(situation, None);
    // The leader's reconfiguration check requires as many connected voters for a new read replica as for a
    // new voter. So a replica first waits for the voters that this run is starting. After that, connected
    // voters count even if their machines are unreachable over SSH.
    let takes_replica = reachable.machine.role == Role::Replica
        && !has_pending_starts(situation)
        && serving >= majority(voters)
        && (situation.world.skips_reconfig_check || connected_voters(situation) >= majority(voters + 1));
    !situation.reachable().any(is_joining)
        && (voters == 1 || serving >= majority(voters + 1) || takes_replica)
}
