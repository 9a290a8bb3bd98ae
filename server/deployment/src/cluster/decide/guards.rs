//! The conditions under which a run refuses to take any further step.
//!
//! `decide` checks these before every step, and not only at the start, because a machine can fail or come
//! back during a run. Each function returns the message for the operator, with the cause and the remedy.

use std::collections::BTreeSet;

use super::situation::Situation;
use super::{bootstrap, recovery, releases};
use crate::cluster::world::{Entry, Intent, Reach, Recovery, Restarts, View};

/// Returns why the run must not continue, if there is a reason.
pub(super) fn refusal(situation: &Situation<'_>) -> Option<String> {
    // An outdated directory can cause each of the other findings, whose remedies would then be wrong.
    (situation.world.refusal_of_outdated_directory())
        .or_else(|| releases::refusal(situation))
        .or_else(|| recovery::quorum_out_of_reach(situation))
        .or_else(|| unusable_machine(situation))
        .or_else(|| lockout(situation))
        .or_else(|| two_clusters(situation))
        .or_else(|| unknown_member(situation))
        .or_else(|| recovery::refusal(situation))
        .or_else(|| bootstrap::refusal(situation))
}

/// Refuses a run that needs status reports if the members will reject the workstation's certificate. Such a
/// run would stop members, and could not tell whether they come back.
fn lockout(situation: &Situation<'_>) -> Option<String> {
    let needs_reports = situation.goal.recovery.is_some() || situation.changes_members();
    let cause = situation.world.lockout.as_ref()?;
    (needs_reports && situation.serving_view.is_none()).then(|| cause.clone())
}

/// Finds a machine that belongs to another cluster, that cannot take its settings, or that the command needs
/// and cannot reach.
fn unusable_machine(situation: &Situation<'_>) -> Option<String> {
    let mut managed_machines = situation.world.machines.iter().filter(|machine| machine.intent.is_managed());
    managed_machines.find_map(|machine| {
        let name = &machine.name;
        match &machine.reach {
            // A delivery would overwrite the other member's keys and settings.
            Reach::Foreign(cause) => Some(format!("{name}: {cause}")),
            Reach::Reachable(host) => host.obstacle.as_ref().map(|cause| format!("{name}: {cause}")),
            Reach::Unreachable(cause) if machine.direct_report.is_some() && machine.intent != Intent::Keep => Some(format!(
                "{name} is healthy, but its host is unreachable over SSH: {cause}. Restore SSH access to the \
                 host, and run the command again"
            )),
            // Members that nothing has stopped could keep serving the old data beside the new cluster.
            Reach::Unreachable(cause) if situation.goal.recovery.is_some() => {
                let may_move = situation.goal.recovery == Some(Recovery::Force) && !machine.has_moved;
                let advice = may_move.then(|| format!(" If its disk is now at another address, add {name}=ADDRESS."));
                Some(format!(
                    "{name} is unreachable over SSH, so its member may still be running: {cause}. Bring the host \
                     back online.{} If the host is permanently lost, make sure that it stays off, and add \
                     --without {name}",
                    advice.unwrap_or_default()
                ))
            }
            // The cluster would list a new member that the run cannot start, perhaps in place of a healthy
            // one.
            Reach::Unreachable(cause) if machine.intent != Intent::Keep => {
                let command = situation.command("replace", &format!("{name}=ADDRESS"));
                let advice = (machine.intent == Intent::Replace).then(|| format!(". To use another host, run {command}"));
                Some(format!(
                    "{name} is unreachable over SSH: {cause}. Restore SSH access to its host, and run the command again{}",
                    advice.unwrap_or_default()
                ))
            }
            // One lost machine must not block the repair of the others. `outcome` reports it at the end.
            Reach::Unreachable(_) => None,
        }
    })
}

/// Finds members of different clusters. The run would have to choose one cluster, and would set the other's
/// data aside with its acknowledged writes. A restore needs no choice, because it replaces all data.
fn two_clusters(situation: &Situation<'_>) -> Option<String> {
    let is_restoring = matches!(situation.pending_recovery(), Some(Recovery::Restore { .. }));
    if is_restoring || situation.goal.restarts == Restarts::CopyOnly {
        return None;
    }
    // While a cluster has a quorum, only healthy members can conflict with it. The data of any other member
    // is merely outdated.
    let rivals = situation.reachable().filter(|reachable| match situation.serving_view {
        Some(_) => reachable.host.is_serving(),
        None => reachable.machine.intent.is_managed(),
    });
    let rivals: Vec<_> =
        rivals.filter_map(|reachable| Some((reachable, reachable.host.identity()?))).collect();
    let cluster_ids: BTreeSet<_> = rivals.iter().map(|(_, identity)| &identity.cluster_id).collect();
    // A cluster that was started with `--force-new-cluster` keeps its id, but no longer lists the other
    // members. So also look for a leader that does not list another leader.
    let leaders: Vec<_> = rivals
        .iter()
        .filter_map(|(reachable, _)| reachable.host.view.as_ref())
        .filter(|view| view.is_leader)
        .collect();
    let lists_member = |view: &View, id: &str| view.members.iter().any(|entry| entry.id == id);
    let is_split = leaders
        .iter()
        .any(|leader| leaders.iter().any(|other| !lists_member(leader, &other.identity.member_id)));
    if cluster_ids.len() <= 1 && !is_split {
        return None;
    }
    let owners = rivals
        .iter()
        .map(|(reachable, identity)| format!("{} of {}", reachable.machine.name, identity.cluster_id));
    let owners = owners.collect::<Vec<_>>().join(", ");
    if situation.world.has_unfinished_restore && situation.serving_view.is_none() {
        return Some(format!(
            "a 'kelson cluster restore' is unfinished, so the hosts have data from two clusters ({owners}). Run \
             that command again. To roll back to the old data instead, see \
             docs/by-hand.md#abandon-a-recovery"
        ));
    }
    Some(format!(
        "the hosts have members of two clusters ({owners}). Decide which cluster to keep, and start its members and \
         stop all others by hand. Then run {} for each stopped member. If a restore from \
         another copy of the cluster directory was interrupted, run {} instead",
        situation.command("replace", "NAME"),
        situation.command("restore", "FILE")
    ))
}

/// Finds a member that the cluster directory does not have, which shows that the directory is outdated. A run
/// would deliver old settings, and a recovery would leave that member running with the old data.
fn unknown_member(situation: &Situation<'_>) -> Option<String> {
    let view = match situation.pending_recovery() {
        Some(_) => situation.world.newest_view(),
        None => situation.serving_view,
    };
    let reported_entries = view
        .into_iter()
        .flat_map(|view| view.members.iter().filter(move |entry| !situation.is_in_directory(view, entry)));
    let entry = reported_entries
        .chain(peers_in_machine_settings(situation))
        .find(|entry| !situation.is_excluded(entry))?;
    let machine_with_same_name = situation
        .world
        .machines
        .iter()
        .find(|machine| machine.name == entry.name && machine.intent != Intent::Leave);
    if situation.serving_view.is_some()
        && situation.pending_recovery().is_none()
        && let Some(machine) = machine_with_same_name
    {
        return Some(format!(
            "the cluster has the member {} at {}, but the cluster directory has it at {}. To finish changing \
             its address, run {} with the address from the directory. If you did not change its address, run \
             {}",
            entry.name,
            entry.peer_urls.join(","),
            machine.peer_urls.join(","),
            situation.command("replace", &format!("{}=ADDRESS", entry.name)),
            situation.command("pull", "")
        ));
    }
    let remedy = match situation.pending_recovery() {
        Some(_) => format!("make sure that it stays off, and add --without {}", entry.label()),
        None if view.is_none() => format!(
            "make sure that it stays off, and run {}",
            situation.command("restore", &format!("FILE --without {}", entry.label()))
        ),
        None => format!("run {}", situation.command("remove", entry.label())),
    };
    let (name, peer_urls) = (entry.label(), entry.peer_urls.join(","));
    // The cluster directory records the removal of this member, so advising `pull` would not help: without a
    // quorum, `pull` follows that record and changes nothing.
    if situation.world.removed_members.contains(name) {
        return Some(format!(
            "the cluster has the member {name} at {peer_urls}, whose removal is unfinished. If the member \
             still has its data, add it back with {}. To remove it permanently, {remedy}",
            situation.command("add", &format!("{name}=ADDRESS"))
        ));
    }
    Some(format!(
        "the cluster has the member {name} at {peer_urls}, which is missing from the cluster directory. Run \
         {}, and then run this command again. To remove that member instead, {remedy}",
        situation.command("pull", "")
    ))
}

/// Returns the members that the machines' settings list but the cluster directory does not, while no member
/// can report the current member list.
///
/// These members may be a healthy quorum that the run cannot see, and deploying the directory's settings
/// would erase the only evidence of them. If the run can start a member, this returns nothing, because that
/// member will report the real list.
fn peers_in_machine_settings<'a>(situation: &Situation<'a>) -> Vec<&'a Entry> {
    let can_start = situation.reachable().any(|reachable| reachable.host.identity().is_some());
    if situation.serving_view.is_some() || (can_start && situation.pending_recovery().is_none()) {
        return Vec::new();
    }
    let is_unknown = |entry: &&Entry| !situation.world.machines.iter().any(|machine| machine.is_at(entry));
    situation.managed().flat_map(|reachable| &reachable.host.unknown_peers).filter(is_unknown).collect()
}
