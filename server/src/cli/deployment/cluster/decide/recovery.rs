//! Decides the first half of `restore` and `recover`, which stops the old cluster and replaces its data.
//!
//! * `restore` stops every member, and restores the snapshot on each voter.
//! * `recover` stops every member, reads the end of each log, and starts the member with the newest log once
//!   with `--force-new-cluster`. That member is the *survivor*, and this start *forces* it. When the survivor
//!   is healthy, the data of all other members is moved aside.
//!
//! Both end with [`Step::Switch`], which records that no machine has the old cluster's data in place. From
//! there, the ordinary rules start the members that have data, and add the others. Before the switch, no
//! member except the forced survivor runs or starts at boot, so an interruption never leaves two clusters.

use std::collections::BTreeSet;

use super::outcome;
use super::quorum::{majority, possibly_serving, voter_count, votes};
use super::situation::{Reachable, Situation};
use crate::cli::deployment::cluster::world::{
    Condition, Data, Entry, HostState, Intent, Machine, Next, Recovery, Role, Step, Suffrage, View,
};

/// Refuses a recovery while members that it cannot stop serve as a quorum. They would continue acknowledging
/// writes beside the recovered cluster, whatever `--without` says.
pub(super) fn quorum_out_of_reach(situation: &Situation<'_>) -> Option<String> {
    situation.pending_recovery()?;
    situation.world.serving_views().find_map(|view| {
        let voters = view
            .members
            .iter()
            .filter(|entry| entry.suffrage == Suffrage::Voter);
        let keeps_running = |entry: &&Entry| {
            let is_up = entry.is_connected || entry.id == view.identity.member_id;
            is_up
                && !situation
                    .reachable()
                    .any(|reachable| runs(reachable, view, entry))
        };
        let names: Vec<_> = voters.clone().filter(keeps_running).map(Entry::label).collect();
        (names.len() >= majority(voters.count())).then(|| {
            format!(
                "the cluster has a quorum of healthy members that this command cannot stop ({}), so a \
                 recovery would result in two clusters. Restore SSH access to their hosts, and do not name \
                 them in --without. If they are missing from the cluster directory, first run {}",
                names.join(", "),
                situation.command("pull", "")
            )
        })
    })
}

/// Whether stopping this machine would stop the member `entry` of `view`. A machine with a copy of that
/// member's disk at another address does not count, unless the member is healthy there.
fn runs(reachable: Reachable<'_>, view: &View, entry: &Entry) -> bool {
    (!reachable.machine.has_moved || reachable.host.is_serving())
        && Situation::entry_in(view, reachable.machine) == Some(entry)
}

/// Whether a machine's member cannot take part in the old cluster, because the others do not know its
/// address.
fn has_moved(situation: &Situation<'_>, machine: &Machine) -> bool {
    machine.has_moved || situation.is_listed_elsewhere(machine)
}

/// Returns the step that stops the next member to which the command line gives a new address. The chosen
/// survivor is exempt.
pub(super) fn halt_of_moved(situation: &Situation<'_>) -> Option<Step> {
    situation.pending_recovery()?;
    let is_next = |reachable: &Reachable<'_>| {
        reachable.machine.has_moved
            && !situation.run_state.halted.contains(&reachable.index)
            && situation.run_state.survivor != Some(reachable.index)
    };
    situation
        .reachable()
        .find(is_next)
        .map(|reachable| Step::Halt(reachable.index))
}

/// Refuses `recover` while forcing a new cluster is impossible, or would lose writes that a safer remedy
/// keeps.
pub(super) fn refusal(situation: &Situation<'_>) -> Option<String> {
    if situation.pending_recovery() != Some(&Recovery::Force) {
        return None;
    }
    if let Some(cause) = returned_quorum(situation) {
        return Some(cause);
    }
    // A forced survivor is a quorum by itself, so the checks below would refuse to finish the recovery.
    if forced_survivor(situation).is_some() {
        return None;
    }
    let cleanup_advice = match situation.run_state.survivor {
        Some(_) => ". Before any other command, delete unfinished.json in the cluster directory",
        None => "",
    };
    let quorum = majority(voter_count(situation) + uncounted_members(situation));
    let surviving_voters: Vec<_> = survivors(situation)
        .filter(|reachable| votes(situation, reachable.index) && can_rejoin(situation, *reachable))
        .collect();
    if situation.world.serving_views().next().is_some() {
        // A forced start would stop a working cluster, which can replace its lost members without loss.
        Some(format!(
            "the cluster has a quorum, so there is nothing to force. {} shows what its members need",
            situation.command("apply", "--dry-run")
        ))
    } else if let Some(reachable) = situation
        .reachable()
        .find(|reachable| reachable.host.has_missing_files())
    {
        // The recovery would stop that process, and the kernel would then free the deleted files.
        Some(format!(
            "the files of {} were deleted, and its process may hold the last copy of the data; see docs/recovery.md#files-were-deleted",
            reachable.machine.name
        ))
    } else if surviving_voters.len() >= quorum {
        // A quorum elects a leader with every acknowledged write, which a forced start cannot guarantee.
        Some(format!(
            "{} have their data and are a quorum, so the cluster can resume without data loss. {}. If the \
             data of a member is corrupt, add --without NAME{cleanup_advice}",
            names(&surviving_voters).join(", "),
            outcome::advice_to_restart_hung(situation).unwrap_or_else(|| format!(
                "Start them with {}, and repair the network between them",
                situation.command("apply", "")
            ))
        ))
    } else if possibly_serving(situation) >= quorum {
        // The members may refuse only the workstation, for example because its certificate has expired.
        Some(format!(
            "a quorum of members is running, and may be serving clients: {}",
            outcome::describe_non_serving(situation)
        ))
    } else if survivors(situation).next().is_none() {
        let caution = match situation
            .reachable()
            .any(|reachable| reachable.host.data == Data::Incomplete)
        {
            true => {
                " that can be forced. If a host has etcd's files, first see docs/migration.md#a-machine-is-lost"
            }
            false => {
                ". If a member's address has changed, first see \
                 docs/recovery.md#the-directory-is-lost-or-outdated"
            }
        };
        Some(format!(
            "no host has a member's data{caution}. Run {}",
            situation.command("restore", "FILE")
        ))
    } else {
        None
    }
}

/// Returns the number of members that `--without` names but the cluster directory does not list, while no
/// member reports the member list. They count towards the size of the old cluster. Otherwise the survivors
/// would look like a quorum as soon as the run has stopped them.
fn uncounted_members(situation: &Situation<'_>) -> usize {
    let is_unknown = |name: &&String| {
        !situation
            .world
            .machines
            .iter()
            .any(|machine| machine.name == **name)
    };
    match situation.newest_view() {
        Some(_) => 0,
        None => situation
            .goal
            .excluded_members
            .iter()
            .filter(is_unknown)
            .collect::<BTreeSet<_>>()
            .len(),
    }
}

/// Whether a survivor could be part of a quorum of the old cluster, if it were started.
fn can_rejoin(situation: &Situation<'_>, reachable: Reachable<'_>) -> bool {
    !has_moved(situation, reachable.machine) && !reachable.host.is_retired()
}

/// Finds a quorum of the old cluster that has come back since a survivor was chosen, and may have
/// acknowledged writes since.
fn returned_quorum(situation: &Situation<'_>) -> Option<String> {
    let index = situation.run_state.survivor?;
    let survivor = &situation.world.machines[index];
    // If the survivor serves together with others, it was never forced, and the ordinary refusal applies.
    if survivor
        .host()
        .is_some_and(|host| host.is_serving() && !is_alone(host))
    {
        return None;
    }
    let is_back = |reachable: &Reachable<'_>| {
        let has_data = reachable.machine.intent.is_managed() && matches!(reachable.host.data, Data::Of(_));
        let may_serve = matches!(
            reachable.host.condition,
            Condition::Serving | Condition::Unknown(_)
        );
        let could_vote = reachable.machine.role != Role::Replica && !has_moved(situation, reachable.machine);
        reachable.index != index && could_vote && (has_data || may_serve)
    };
    let returned_voters: Vec<_> = situation.reachable().filter(is_back).collect();
    // A forced survivor reports only itself, so the cluster directory gives the size of the old cluster.
    let voters = situation
        .world
        .machines
        .iter()
        .filter(|machine| machine.role != Role::Replica && machine.intent != Intent::Leave);
    let is_quorum = situation.run_state.forced.is_none() && returned_voters.len() >= majority(voters.count());
    let mut machines = situation.world.machines.iter().enumerate();
    let another_member_serves =
        machines.any(|(other, machine)| other != index && machine.serving_view().is_some());
    (is_quorum || another_member_serves).then(|| {
        format!(
            "the old cluster has a quorum again ({others}), and may have acknowledged writes that {name} \
             does not have. To keep the old cluster, run only its members, as described in \
             docs/recovery.md#give-up-a-recovery, and then run {}. To discard those writes and continue from \
             the data of {name}, stop the members of the old cluster, and add --without {others}",
            situation.command("replace", &survivor.name),
            name = survivor.name,
            others = names(&returned_voters).join(",")
        )
    })
}

fn names<'a>(machines: &[Reachable<'a>]) -> Vec<&'a str> {
    machines
        .iter()
        .map(|reachable| reachable.machine.name.as_str())
        .collect()
}

/// Whether a member reports that it is the only member of its cluster.
fn is_alone(host: &HostState) -> bool {
    host.view.as_ref().is_some_and(|view| view.members.len() == 1)
}

/// Returns what a recovery does next, until it has switched.
pub(super) fn next(situation: &Situation<'_>) -> Option<Next> {
    Some(match situation.pending_recovery()? {
        Recovery::Restore { cluster_id } => Next::Do(restore(situation, cluster_id)),
        Recovery::Force => match forced_survivor(situation) {
            Some(survivor) => force(situation, survivor),
            None => choose_survivor(situation),
        },
    })
}

/// Returns the next step of a restore whose data gets `cluster_id`. All members stop first. Otherwise the old
/// cluster would continue acknowledging writes that the restore discards.
fn restore(situation: &Situation<'_>, cluster_id: &str) -> Step {
    let data_step = |reachable: Reachable<'_>| match &reachable.host.data {
        // This machine is done. Another restore on it would never let the run end.
        Data::Of(identity) if identity.cluster_id == cluster_id => None,
        // The cluster directory names another data directory. The machine gets that setting only once the old
        // data directory is empty, because only its current settings say where the old data is.
        Data::Of(_) | Data::Incomplete if reachable.host.changes_data_directory => {
            Some(Step::SetAside(reachable.index))
        }
        _ if reachable.machine.intent.is_managed() && reachable.machine.role != Role::Replica => {
            Some(Step::Restore(reachable.index))
        }
        Data::None => None,
        // After the switch, a replica or a member that is left out could be started on its old data.
        Data::Of(_) | Data::Incomplete => Some(Step::SetAside(reachable.index)),
    };
    // Machines with data are restored first, because such a machine can reject the new revision as too low.
    // If the first machine does, no data has changed yet.
    let (with_data, empty): (Vec<_>, Vec<_>) = situation
        .reachable()
        .partition(|reachable| reachable.host.data != Data::None);
    halt_all_but(situation, None)
        .or_else(|| with_data.into_iter().chain(empty).find_map(data_step))
        .unwrap_or(Step::Switch)
}

/// Returns the machines from which a cluster can be forced.
fn survivors<'a>(situation: &Situation<'a>) -> impl Iterator<Item = Reachable<'a>> + Clone + use<'a> {
    situation
        .managed()
        .filter(|reachable| matches!(reachable.host.data, Data::Of(_)))
}

/// Returns the survivor, if it is known to have been started with `--force-new-cluster`. The recovery's
/// record alone does not prove that, because the record is written before the start.
fn forced_survivor<'a>(situation: &Situation<'a>) -> Option<Reachable<'a>> {
    let run_state = situation.run_state;
    survivors(situation).find(|reachable| {
        run_state.survivor == Some(reachable.index)
            && (run_state.forced == Some(reachable.index) || is_alone(reachable.host))
    })
}

/// Returns the next step towards forcing the member with the newest log.
///
/// Every member that has data is started first, because only a running member reports how many voters the
/// cluster has. If the run relied on the count in the cluster directory, it could force a new cluster
/// although the remaining members are a quorum.
fn choose_survivor(situation: &Situation<'_>) -> Next {
    let run_state = situation.run_state;
    let is_checking_for_quorum = run_state
        .halted
        .iter()
        .all(|index| situation.world.machines[*index].has_moved);
    if is_checking_for_quorum {
        let is_untried = |reachable: &Reachable<'_>| {
            // Only the survivor's report shows whether an interrupted run has forced it.
            let may_be_forced_unseen = run_state.survivor == Some(reachable.index)
                && reachable.host.is_hung()
                && reachable.host.view.is_none();
            let may_have_quorum =
                can_rejoin(situation, *reachable) || run_state.survivor == Some(reachable.index);
            (!reachable.host.is_running() || may_be_forced_unseen)
                && may_have_quorum
                && !run_state.started.contains(&reachable.index)
        };
        if let Some(reachable) = survivors(situation).find(is_untried) {
            return Next::Do(Step::Start(reachable.index));
        }
        let is_undecided = |reachable: &Reachable<'_>| {
            let is_starting = run_state.started.contains(&reachable.index)
                && !matches!(reachable.host.condition, Condition::NotServing(_));
            reachable.host.failure.is_none() && (is_starting || reachable.host.is_in_transition())
        };
        if let Some(reachable) = survivors(situation).find(is_undecided) {
            return Next::Wait(format!(
                "{} to find out whether it has a quorum",
                reachable.machine.name
            ));
        }
    }
    // The log of a running member could grow after it was read.
    if let Some(halt) = halt_all_but(situation, None) {
        return Next::Do(halt);
    }
    if let Some(unread_survivor) =
        survivors(situation).find(|reachable| !run_state.log_ends.contains_key(&reachable.index))
    {
        return Next::Do(Step::ReadLog(unread_survivor.index));
    }
    // The newest log wins, because an older log could be missing acknowledged writes. Among equal logs a
    // voter wins, because its role need not change. A removed member comes last, because its log may belong
    // to a cluster that an earlier recovery abandoned.
    let newest_survivor = survivors(situation).max_by_key(|reachable| {
        (
            !reachable.host.was_removed,
            run_state.log_ends.get(&reachable.index),
            reachable.machine.role,
        )
    });
    Next::Do(Step::Force(
        newest_survivor.expect("`refusal` has found a survivor").index,
    ))
}

/// Returns the next step after the forced start of `survivor`.
fn force(situation: &Situation<'_>, survivor: Reachable<'_>) -> Next {
    let name = &survivor.machine.name;
    // The others keep their data until the survivor serves. If it fails, one of them can still be forced.
    if survivor.host.is_serving() {
        // A forced member keeps the peer URLs that it had, at which no new member would find it.
        if situation.is_listed_elsewhere(survivor.machine) {
            return Next::Do(Step::UpdateMember(survivor.index));
        }
        let is_left_over = |reachable: &Reachable<'_>| {
            reachable.index != survivor.index && reachable.host.data != Data::None
        };
        return Next::Do(
            situation
                .reachable()
                .find(is_left_over)
                .map_or(Step::Switch, |reachable| Step::SetAside(reachable.index)),
        );
    }
    match (&survivor.host.failure, situation.run_state.forced) {
        (Some(failure), _) => Next::Refuse(format!(
            "the survivor {name} {failure}. Correct the cause, and run the command again. To recover from \
             another member, add --without {name}"
        )),
        (None, Some(_)) => outcome::wait_for(survivor),
        // An interrupted run has forced the survivor. Choosing another would lose the writes since then.
        (None, None) => {
            Next::Do(halt_all_but(situation, Some(survivor.index)).unwrap_or(Step::Force(survivor.index)))
        }
    }
}

/// Returns the step that halts the next machine other than `exception`. A stopped member is halted too,
/// because systemd or a reboot could start it on the old data.
fn halt_all_but(situation: &Situation<'_>, exception: Option<usize>) -> Option<Step> {
    let may_run = |reachable: &Reachable<'_>| {
        reachable.host.is_running() || !situation.run_state.halted.contains(&reachable.index)
    };
    let mut others = situation
        .reachable()
        .filter(|reachable| Some(reachable.index) != exception);
    others.find(may_run).map(|reachable| Step::Halt(reachable.index))
}
