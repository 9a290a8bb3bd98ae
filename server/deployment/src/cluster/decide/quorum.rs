//! Answers whether the cluster keeps its quorum without a member, according to the members' own reports.
//!
//! A member counts as healthy here only if its machine is reachable over SSH, because the run holds a lock on
//! each such machine. Two concurrent runs therefore never both count a quorum, and never each stop a member.

use super::situation::{Reachable, Situation};
use crate::cluster::world::{Condition, Entry, Intent, Role, Suffrage, View};

/// Returns the size of a quorum among `voters`.
pub(super) fn majority(voters: usize) -> usize {
    voters / 2 + 1
}

/// Returns the number of voters: from a member's report, or else from the cluster directory.
pub(super) fn voter_count(situation: &Situation<'_>) -> usize {
    match situation.world.newest_view() {
        Some(view) => view.voters().count(),
        None => (0..situation.world.machines.len()).filter(|index| votes(situation, *index)).count(),
    }
}

/// Whether the member of `machine` is a voter: by a member's report, or else by the cluster directory.
pub(super) fn votes(situation: &Situation<'_>, machine: usize) -> bool {
    let machine = &situation.world.machines[machine];
    match situation.world.newest_view() {
        Some(view) => {
            Situation::entry_in(view, machine).is_some_and(|entry| entry.suffrage == Suffrage::Voter)
        }
        None => machine.role != Role::Replica && machine.intent != Intent::Leave,
    }
}

/// Returns how many healthy voters would be left to elect a leader without `absent_member`: the most that any
/// one of them is connected to, including itself. A plain count would include voters that reach each other
/// only through `absent_member`.
pub(super) fn serving_without(situation: &Situation<'_>, absent_member: Option<&Entry>) -> usize {
    let views: Vec<_> = serving(situation)
        .filter(|(index, view)| {
            votes(situation, *index)
                && absent_member.is_none_or(|absent| absent.id != view.identity.member_id)
        })
        .map(|(_, view)| view)
        .collect();
    let group_size =
        |hub: &&View| views.iter().filter(|other| is_connected(hub, &other.identity.member_id)).count();
    views.iter().map(group_size).max().unwrap_or(0)
}

/// Returns the most voters that a serving member is connected to, whether or not their machines are
/// reachable.
pub(super) fn connected_voters(situation: &Situation<'_>) -> usize {
    let counts = serving(situation).map(|(_, view)| view.voters().filter(|entry| entry.is_connected).count());
    counts.max().unwrap_or(0)
}

/// Returns the index and the report of each reachable machine whose member serves.
fn serving<'a>(situation: &Situation<'a>) -> impl Iterator<Item = (usize, &'a View)> + use<'a> {
    let machines = situation.reachable().filter(|reachable| reachable.host.is_serving());
    machines.filter_map(|reachable| Some((reachable.index, reachable.host.view.as_ref()?)))
}

/// Whether the cluster keeps a serving quorum without the member of `machine`.
pub(super) fn can_spare(situation: &Situation<'_>, machine: usize) -> bool {
    let entry = situation.entry(&situation.world.machines[machine]);
    !votes(situation, machine) || serving_without(situation, entry) >= majority(voter_count(situation))
}

/// Whether the member of a machine may be stopped for a restart.
pub(super) fn may_stop(situation: &Situation<'_>, Reachable { index, machine, host }: Reachable<'_>) -> bool {
    if !host.is_running() || can_spare(situation, index) {
        return true;
    }
    let voters = voter_count(situation);
    match host.condition {
        // The process may hold the last copy of the data, which its exit would destroy.
        _ if host.has_missing_files() => false,
        // A cluster of one or two voters loses its quorum during any restart, so a refusal would forbid every
        // change. Such a cluster pauses instead.
        Condition::Serving => voters <= 2 && serving_without(situation, None) == voters,
        // During an election, a member that the quorum needs looks like one that does not serve.
        _ if !host.is_settled => false,
        // The member itself reports that it does not serve, and the restart may be its repair.
        Condition::Stopped | Condition::NotServing(_) => true,
        // A member that does not respond to the workstation may still vote. It is stopped only if no healthy
        // member is connected to it, or if too few voters run for any quorum.
        Condition::Unknown(_) => match situation.entry(machine) {
            Some(entry) => !serving(situation).any(|(_, view)| is_connected(view, &entry.id)),
            None => {
                voters == 1 || possibly_serving(situation) + unobserved_voters(situation) < majority(voters)
            }
        },
    }
}

/// Returns the number of voters on reachable machines that may be serving.
pub(super) fn possibly_serving(situation: &Situation<'_>) -> usize {
    situation
        .reachable()
        .filter(|reachable| votes(situation, reachable.index))
        .filter(|reachable| reachable.host.may_be_serving())
        .count()
}

/// Returns the number of voters whose machines are unreachable. Each of them may be serving.
fn unobserved_voters(situation: &Situation<'_>) -> usize {
    let machines = situation.world.machines.iter().enumerate();
    machines.filter(|(index, machine)| votes(situation, *index) && machine.host().is_none()).count()
}

fn is_connected(view: &View, id: &str) -> bool {
    view.members.iter().any(|entry| entry.id == id && entry.is_connected)
}
