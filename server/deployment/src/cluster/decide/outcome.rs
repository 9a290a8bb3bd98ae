//! Decides how a run ends once no step is left, and writes the advice for the operator.
//!
//! A run succeeds only if every machine matches the cluster directory and its member is healthy. Each
//! remaining difference is a *leftover*: one message with the finding and the command that repairs it. The
//! advice must be safe to follow, so a remedy that loses nothing, such as a restart, comes before `replace`
//! or `recover`.

use super::situation::{Reachable, Situation, Standing, names};
use super::{membership, quorum};
use crate::cluster::world::{
    ApiServer, Backups, Condition, Data, Difference, Entry, HostState, Intent, Machine, Next, Reach, Restarts,
};

/// What to do about a member that is running, but that the workstation cannot query.
const REJECTION_REMEDY: &str =
    "Check the member's server certificate, the files and the user that cluster.env names, and the clocks";

/// Waits for what may still change by itself, and then lists what differs from the cluster directory.
pub(super) fn of(situation: &Situation<'_>) -> Next {
    // Wait for a member that is starting. Otherwise the run would advise replacing it.
    if let Some(reachable) = situation.reachable().find(|reachable| reachable.host.is_in_transition()) {
        return wait_for(reachable);
    }
    if let Some(cause) = membership::unmet(situation) {
        return Next::Refuse(cause);
    }
    // `rotate-key` waits until all data is re-encrypted. A user who saw it succeed earlier could discard the
    // old key while data still needs that key.
    let is_converting = |reachable: &Reachable<'_>| {
        reachable.host.is_serving() && reachable.host.view.as_ref().is_some_and(|view| view.is_converting)
    };
    if situation.goal.awaits_conversion
        && let Some(reachable) = situation.managed().find(is_converting)
    {
        return Next::Wait(format!("{} to re-encrypt its data", reachable.machine.name));
    }
    let mut leftovers = unreachable(situation);
    leftovers.extend(situation.managed().filter_map(|reachable| leftover(situation, reachable)));
    leftovers.extend(situation.managed().filter_map(|reachable| match &reachable.host.backups {
        Backups::Broken(cause) => Some(format!(
            "{} serves, but {cause}. Correct the cause, and run the command again",
            reachable.machine.name
        )),
        Backups::Unquestioned | Backups::Unproven => None,
    }));
    leftovers.extend(situation.managed().filter_map(|reachable| lost_api_server(situation, reachable)));
    if situation.serving_view.is_none() {
        leftovers.push(no_quorum(situation));
    }
    Next::Done(leftovers)
}

/// Returns the finding that the kube-apiserver beside a member which the run has started does not work.
pub(super) fn lost_api_server(situation: &Situation<'_>, reachable: Reachable<'_>) -> Option<String> {
    let is_lost = reachable.host.api_server == ApiServer::Down && reachable.host.is_serving();
    (is_lost && situation.run_state.started.contains(&reachable.index)).then(|| {
        format!(
            "{} is healthy, but the kube-apiserver on its node has not become ready. Find the cause in \
             /var/log/pods there, correct it, and run the command again",
            reachable.machine.name
        )
    })
}

/// Returns a line for each machine that the run was to change, and could not reach.
pub(super) fn unreachable(situation: &Situation<'_>) -> Vec<String> {
    let line = |machine: &Machine| {
        let (Reach::Unreachable(cause), true) = (&machine.reach, machine.intent.is_managed()) else {
            return None;
        };
        let (name, retry) = (&machine.name, situation.retry(machine));
        Some(if situation.reachable().next().is_none() {
            // The cause is probably on the workstation. Advice to replace a member would not help either,
            // because that needs a quorum.
            format!("{name} is unreachable over SSH: {cause}")
        } else if machine.direct_report.is_some() {
            format!(
                "{name} is healthy, but its host is unreachable over SSH: {cause}. Restore SSH access to the \
                 host, and run {retry}"
            )
        } else {
            format!(
                "{name} is unreachable over SSH: {cause}. Run {retry} when its host is back online. If the \
                 host is permanently lost, run {}",
                situation.command("replace", &format!("{name}=ADDRESS"))
            )
        })
    };
    situation.world.machines.iter().filter_map(line).collect()
}

/// Returns how a machine still differs from the cluster directory, and the remedy.
fn leftover(situation: &Situation<'_>, reachable: Reachable<'_>) -> Option<String> {
    let name = &reachable.machine.name;
    let (host, log) = (reachable.host, situation.world.log_command());
    let replace_command = match situation.serving_view {
        Some(_) => situation.command("replace", name),
        None => format!("{} once the others have a quorum", situation.command("replace", name)),
    };
    Some(match situation.standing(reachable) {
        Standing::NotListed if situation.serving_view.is_none() => {
            format!("{name} was removed from the cluster, so it is not started. Run {replace_command}")
        }
        Standing::NotListed => format!(
            "{name} is in the cluster directory, but is not a member of the cluster. Run {} or {}",
            situation.command("add", name),
            situation.command("remove", name)
        ),
        Standing::DataLost if host.data == Data::None && host.failure.is_none() => {
            format!(
                "{name} has no data. If its volume is not mounted, mount it and run {}. Otherwise run {replace_command}",
                situation.retry(reachable.machine)
            )
        }
        Standing::DataLost if host.failure.is_none() => {
            format!("{name} has data that is incomplete or outdated. Run {replace_command}")
        }
        _ if hangs(situation, reachable) && quorum::may_stop(situation, reachable) => format!(
            "{name} {}. {log} on its host may show the cause. If the member hangs, restart \
             it with {}",
            state(host),
            situation.command("restart", name)
        ),
        // The members reject the workstation's certificate, which `no_quorum` reports. This member may be
        // healthy.
        _ if situation.world.lockout.is_some() && matches!(host.condition, Condition::Unknown(_)) => {
            return None;
        }
        _ if rejects_workstation(situation, reachable.machine) => {
            format!("{name} {}. It may be healthy. {REJECTION_REMEDY}", state(host))
        }
        // `no_quorum` names all such members at once.
        _ if situation.serving_view.is_none() && host.is_old_copy => return None,
        // The member may lack only a quorum. Advice to replace it could cost the last good copy of the data.
        _ if situation.serving_view.is_none() && matches!(host.condition, Condition::NotServing(_)) => {
            format!("{name} {}. {log} on its host has details", state(host))
        }
        _ if !host.is_serving() => format!(
            "{name} {}. {log} on its host has details. If the member cannot be repaired, \
             run {replace_command}",
            state(host)
        ),
        _ if host.accepted_revoked_client.is_some() => format!(
            "{name} still accepts the revoked client {}. Run {}",
            host.accepted_revoked_client.as_deref().unwrap_or_default(),
            situation.command("apply", "")
        ),
        _ if host.restart_reasons.is_empty() || situation.goal.restarts == Restarts::Stopped => return None,
        _ if situation.run_state.started.contains(&reachable.index) => format!(
            "{name} differs from the cluster directory after its restart ({}). {} on its host shows what \
             overrides the settings",
            Difference::list(&host.restart_reasons),
            if situation.world.has_static_pods { log } else { "'systemctl cat kelson'" }
        ),
        _ => format!(
            "{name} still needs a restart. Run {} when the other members are healthy",
            situation.command("apply", "")
        ),
    })
}

/// Returns the finding that no member serves, with its remedy.
pub(super) fn no_quorum(situation: &Situation<'_>) -> String {
    if situation.world.serving_views().next().is_some() {
        return "the cluster has a quorum, but the hosts of all healthy members are unreachable over SSH. \
             Check that you can log in to the addresses in cluster.env as the SSH_USER of that file"
            .to_owned();
    }
    // A recovery would stop a cluster that may be healthy, and could lose writes.
    if situation.world.lockout.is_none() && !situation.world.rejecting_members.is_empty() {
        return format!(
            "the state of the cluster is unknown, because this command cannot query all members that are running: {}. \
             {REJECTION_REMEDY}, and run the command again",
            describe_non_serving(situation)
        );
    }
    if situation.reachable().next().is_none() {
        return format!(
            "no host is reachable over SSH, so the state of the cluster is unknown. Check that you can log \
             in to the addresses in cluster.env as the SSH_USER of that file. If the members have changed, \
             run {}. If their disks have new addresses, see \
             docs/recovery/lost-quorum.md#the-hosts-have-new-addresses. If all hosts are lost, see \
             docs/recovery/restore.md#restore-on-new-hosts",
            situation.command("pull", "ADDRESS")
        );
    }
    if let Some(cause) = &situation.world.lockout {
        return cause.clone();
    }
    let world = situation.world;
    if situation.goal.recovery.is_none()
        && world.lacks_bootstrap_record
        && !world.hosts().any(|host| host.has_bootstrap_record)
    {
        return format!(
            "the new cluster has not formed: {}. Check that the firewalls let each host reach the peer URLs of the others, and run the \
             command again",
            describe_non_serving(situation)
        );
    }
    let remedy = match situation.goal.recovery {
        Some(_) => "delete unfinished.json in the cluster directory, and run the command again".to_owned(),
        None => format!("run {}", situation.command("recover", "")),
    };
    let copies = names(situation.reachable().filter(|reachable| reachable.host.is_old_copy), ", ");
    let condition = match copies.is_empty() {
        true => "If at least half of the voters are permanently lost".to_owned(),
        false => format!(
            "If you have the current disks of {copies}, start them on those. To continue from the copies"
        ),
    };
    let first_advice = advice_to_restart_hung(situation)
        .or_else(|| advice_to_readd_leaving_member(situation))
        .or_else(|| advice_to_readd_unlisted_voter(situation))
        .map(|advice| advice + ". ")
        .unwrap_or_default();
    format!("no member is healthy: {}. {first_advice}{condition}, {remedy}", describe_non_serving(situation))
}

/// Returns the advice to add back a member that an unfinished removal has stopped, if there is one. The
/// quorum may need its vote.
fn advice_to_readd_leaving_member(situation: &Situation<'_>) -> Option<String> {
    let is_leaver = |reachable: &Reachable<'_>| {
        reachable.machine.intent == Intent::Leave
            && !reachable.host.is_running()
            && reachable.host.identity().is_some()
    };
    let name = &situation.reachable().find(is_leaver)?.machine.name;
    Some(format!(
        "{name} still has its data, so first add it back with {}",
        situation.command("add", &format!("{name}=ADDRESS"))
    ))
}

/// Returns the advice to add back a voter that the cluster lists but the cluster directory does not, if there
/// is one. An interrupted `remove` leaves such a member stopped, with its data intact. No other command
/// connects to its machine, so the member list is the only evidence of it.
fn advice_to_readd_unlisted_voter(situation: &Situation<'_>) -> Option<String> {
    let view = situation.world.newest_view()?;
    let is_unlisted =
        |entry: &&Entry| !situation.is_in_directory(view, entry) && !situation.is_excluded(entry);
    let name = view.voters().find(is_unlisted)?.label();
    Some(format!(
        "The cluster also has the voter {name}, which is missing from the cluster directory. If its removal \
         was interrupted, first add it back with {}",
        situation.command("add", &format!("{name}=ADDRESS"))
    ))
}

/// Returns the advice to restart the members that hang, if there are any. It loses nothing, so it precedes
/// every other remedy.
pub(super) fn advice_to_restart_hung(situation: &Situation<'_>) -> Option<String> {
    let hung = situation.managed().filter(|reachable| hangs(situation, *reachable));
    let (spared, needed): (Vec<_>, Vec<_>) =
        hung.partition(|reachable| quorum::may_stop(situation, *reachable));
    if !spared.is_empty() {
        let command = situation.command("restart", &names(spared, " "));
        return Some(format!("First restart the unresponsive members with {command}"));
    }
    // These may be a quorum that only the workstation cannot query, so no command stops them.
    (!needed.is_empty() && situation.serving_view.is_none()).then(|| {
        format!("If clients get no response from {} either, restart each on its host", names(needed, ", "))
    })
}

/// Whether a member hangs, and a restart has not been tried in this run.
fn hangs(situation: &Situation<'_>, reachable: Reachable<'_>) -> bool {
    reachable.host.is_hung()
        && situation.world.lockout.is_none()
        && !rejects_workstation(situation, reachable.machine)
        && !situation.run_state.started.contains(&reachable.index)
        && situation.standing(reachable) == Standing::Member
}

fn rejects_workstation(situation: &Situation<'_>, machine: &Machine) -> bool {
    situation.world.rejecting_members.contains(&machine.name)
}

/// Returns why a rolling restart stops. The member of `machine` was healthy when the run began, and is not
/// healthy now. `remaining` are the members that have not been restarted.
pub(super) fn halted_rollout(
    situation: &Situation<'_>,
    machine: &Machine,
    remaining: &[Reachable<'_>],
) -> String {
    let finding = match &machine.reach {
        Reach::Reachable(host) => state(host),
        Reach::Unreachable(cause) | Reach::Foreign(cause) => format!("is unreachable over SSH ({cause})"),
    };
    let advice = match rejects_workstation(situation, machine) {
        true => REJECTION_REMEDY.to_owned(),
        false => format!("Find the cause with {} on its host, correct it", situation.world.log_command()),
    };
    format!(
        "{} was healthy when this command began, but now {finding}. The other members could fail in the same \
         way, so these were not restarted: {}. {advice}, and run the command again",
        machine.name,
        names(remaining.iter().copied(), ", ")
    )
}

/// Describes the members that do not serve.
pub(super) fn describe_non_serving(situation: &Situation<'_>) -> String {
    // A machine that has yet to join, or that has left, needs no repair.
    let is_outside = |machine: &Machine| {
        matches!(machine.intent, Intent::Join | Intent::Replace | Intent::Leave)
            && situation.serving_view.is_some()
            && situation.entry(machine).is_none()
    };
    let describe = |machine: &Machine| match &machine.reach {
        Reach::Reachable(host) if host.is_serving() || is_outside(machine) => None,
        Reach::Reachable(host) => Some(format!("{} {}", machine.name, state(host))),
        Reach::Unreachable(cause) | Reach::Foreign(cause) => {
            Some(format!("{} is unreachable over SSH ({cause})", machine.name))
        }
    };
    let descriptions: Vec<_> = situation.world.machines.iter().filter_map(describe).collect();
    match descriptions.is_empty() {
        true => "some members are not connected to each other, as 'kelson doctor' shows".to_owned(),
        false => descriptions.join("; "),
    }
}

/// Returns what to do about the members that do not serve.
pub(super) fn remedy(situation: &Situation<'_>) -> String {
    if let (Some(cause), None) = (&situation.world.lockout, situation.serving_view) {
        return format!("The cause: {cause}");
    }
    let is_absent = |machine: &&Machine| {
        matches!(machine.intent, Intent::Keep | Intent::Skip) && machine.serving_view().is_none()
    };
    let repair =
        advice_to_restart_hung(situation).unwrap_or_else(|| "Repair the unhealthy members first".to_owned());
    match situation.world.machines.iter().find(is_absent) {
        Some(machine) if rejects_workstation(situation, machine) => REJECTION_REMEDY.to_owned(),
        Some(machine) => format!(
            "{repair}. For a member that is lost, run {}",
            situation.command("replace", &machine.name)
        ),
        None => repair,
    }
}

/// Returns the wait for a member to serve.
pub(super) fn wait_for(reachable: Reachable<'_>) -> Next {
    Next::Wait(match &reachable.host.condition {
        Condition::NotServing(cause) => format!("{} to become healthy ({cause})", reachable.machine.name),
        Condition::Serving if reachable.host.api_server == ApiServer::Starting => {
            format!("the kube-apiserver of {} to become ready", reachable.machine.name)
        }
        Condition::Serving => format!("{} to make a backup", reachable.machine.name),
        _ => format!("{} to become healthy", reachable.machine.name),
    })
}

/// Describes a member in words that follow its name, such as `is stopped`.
fn state(host: &HostState) -> String {
    match (&host.failure, &host.condition) {
        (Some(failure), _) => failure.clone(),
        (None, Condition::Stopped) if host.data == Data::None => "has no data".to_owned(),
        (None, Condition::Stopped) => "is stopped".to_owned(),
        (None, Condition::Serving) => "is healthy".to_owned(),
        (None, Condition::NotServing(cause)) => format!("is unhealthy ({cause})"),
        (None, Condition::Unknown(cause)) => format!("is running, but does not respond ({cause})"),
    }
}
