//! Decides the first half of `restore` and `recover`, which stops the old cluster and replaces its data.
//!
//! * `restore` stops every member, and restores the snapshot on each voter.
//! * `recover` starts the member with the newest log once with `--force-new-cluster`. This start *forces* the
//!   member. [`Phase`] has the course.
//!
//! The *survivors* are the members that still have their data, and that `recover` could therefore force. *The
//! survivor*, in the singular, is the one that it has chosen. To *halt* a member is to stop its service and
//! to disable it, so that it does not start at boot.
//!
//! Both commands end their first half with [`Step::Switch`], which records that no machine has the old
//! cluster's data in place. From there, the ordinary rules start the members that have data, and add the
//! others. From the first change of data until the switch, every reachable member except the survivor stays
//! halted, so an interruption never leaves two clusters.

use std::collections::BTreeSet;

use super::outcome;
use super::quorum::{majority, possibly_serving, voter_count, votes};
use super::situation::{Reachable, Situation, names};
use crate::cluster::world::{
    Condition, Data, Entry, HostState, Intent, Machine, Next, Recovery, Role, Step, View,
};

/// Refuses a recovery while members that it cannot stop serve as a quorum. They would continue acknowledging
/// writes beside the recovered cluster, whatever `--without` says.
pub(super) fn quorum_out_of_reach(situation: &Situation<'_>) -> Option<String> {
    situation.pending_recovery()?;
    situation.world.serving_views().find_map(|view| {
        let keeps_running = |entry: &&Entry| {
            let is_up = entry.is_connected || entry.id == view.identity.member_id;
            is_up && !situation.reachable().any(|reachable| runs(reachable, view, entry))
        };
        let names: Vec<_> = view.voters().filter(keeps_running).map(Entry::label).collect();
        (names.len() >= majority(view.voters().count())).then(|| {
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

/// Whether stopping this machine would stop the member `entry` of `view`. If the command line says that the
/// member has moved to this machine, the machine may have only a copy of its disk, while the original still
/// runs at the old address. Such a machine counts only if the member is healthy on it.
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
    situation.reachable().find(is_next).map(|reachable| Step::Halt(reachable.index))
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
    let quorum = old_quorum(situation);
    let surviving_voters: Vec<_> = survivors(situation)
        .filter(|reachable| votes(situation, reachable.index) && can_rejoin(situation, *reachable))
        .collect();
    if situation.world.serving_views().next().is_some() {
        // A forced start would stop a working cluster, which can replace its lost members without loss.
        Some(format!(
            "the cluster has a quorum, so there is nothing to force. {} shows what its members need. If it serves \
             from copies of earlier disks, stop all members, and run this command with --from-copies",
            situation.command("apply", "--dry-run")
        ))
    } else if let Some(reachable) = situation.reachable().find(|reachable| reachable.host.has_missing_files())
    {
        // The recovery would stop that process, and the kernel would then free the deleted files.
        Some(format!(
            "the files of {} were deleted, and its process may hold the last copy of the data; see docs/recovery/member-down.md#files-were-deleted",
            reachable.machine.name
        ))
    } else if surviving_voters.len() >= quorum {
        // A quorum elects a leader with every acknowledged write, which a forced start cannot guarantee.
        Some(format!(
            "{} have their data and are a quorum, so the cluster can resume without data loss. {}. If the \
             data of a member is corrupt, add --without NAME. If the disks are copies from an earlier time, add \
             --from-copies{cleanup_advice}",
            names(surviving_voters, ", "),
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
        let caution = match situation.reachable().any(|reachable| reachable.host.data == Data::Incomplete) {
            true => {
                " that can be forced. If a host has etcd's files, first see docs/migration-by-hand.md#a-host-is-lost"
            }
            false => {
                ". If a member's address has changed, first see \
                 docs/recovery/lost-directory.md"
            }
        };
        Some(format!("no host has a member's data{caution}. Run {}", situation.command("restore", "FILE")))
    } else {
        None
    }
}

/// Returns the number of members that `--without` names but the cluster directory does not list. Returns 0 if
/// any member reports the member list, because that list already includes them.
///
/// Once the run has stopped all members, the number of voters comes from the cluster directory. Without these
/// additional members that number would be too low, the survivors could look like a quorum, and [`refusal`]
/// would end the recovery halfway.
fn uncounted_members(situation: &Situation<'_>) -> usize {
    let is_unknown = |name: &&String| !situation.world.machines.iter().any(|machine| machine.name == **name);
    match situation.world.newest_view() {
        Some(_) => 0,
        None => situation.goal.excluded_members.iter().filter(is_unknown).collect::<BTreeSet<_>>().len(),
    }
}

/// Whether the run has read the logs of a majority of the voters. The log of a removed member does not count,
/// because the cluster has continued without that member. If one log is an old copy, the others may be too.
pub(super) fn has_read_majority(situation: &Situation<'_>) -> bool {
    let counts = |reachable: &Reachable<'_>| {
        situation.run_state.log_ends.contains_key(&reachable.index)
            && votes(situation, reachable.index)
            && !reachable.host.was_removed
    };
    // A survivor that an interrupted run has forced may have acknowledged writes on its own.
    let run_state = situation.run_state;
    let has_unread_survivor =
        (run_state.survivor).is_some_and(|index| !run_state.log_ends.contains_key(&index));
    !has_unread_survivor
        && run_state.copies.is_empty()
        && survivors(situation).filter(counts).count() >= old_quorum(situation)
}

/// Returns the size of a quorum of the old cluster.
fn old_quorum(situation: &Situation<'_>) -> usize {
    majority(voter_count(situation) + uncounted_members(situation))
}

/// Whether a survivor could be part of a quorum of the old cluster, if it were started.
fn can_rejoin(situation: &Situation<'_>, reachable: Reachable<'_>) -> bool {
    !has_moved(situation, reachable.machine) && !reachable.host.is_retired() && !is_copy(situation, reachable)
}

/// Whether a machine's data is a copy from an earlier time.
fn is_copy(situation: &Situation<'_>, reachable: Reachable<'_>) -> bool {
    reachable.host.is_old_copy || situation.run_state.copies.contains(&reachable.index)
}

/// Returns the reason to refuse `recover` if the old cluster has regained a quorum since the survivor was
/// chosen. That quorum may have acknowledged writes that the survivor does not have.
fn returned_quorum(situation: &Situation<'_>) -> Option<String> {
    let index = situation.run_state.survivor?;
    let survivor = &situation.world.machines[index];
    // A healthy survivor that lists other members was never forced, and is still part of the old cluster.
    // `refusal` reports that case as a cluster that has a quorum.
    if survivor.host().is_some_and(|host| host.is_serving() && !is_alone(host)) {
        return None;
    }
    let is_back = |reachable: &Reachable<'_>| {
        let has_data = reachable.machine.intent.is_managed()
            && matches!(reachable.host.data, Data::Of(_))
            && !is_copy(situation, *reachable);
        let could_vote = reachable.machine.role != Role::Replica && !has_moved(situation, reachable.machine);
        reachable.index != index && could_vote && (has_data || reachable.host.may_be_serving())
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
             docs/by-hand.md#abandon-a-recovery, and then run {}. To discard those writes and continue from \
             the data of {name}, stop the members of the old cluster, and add --without {others}",
            situation.command("replace", &survivor.name),
            name = survivor.name,
            others = names(returned_voters, ",")
        )
    })
}

/// Whether a member reports that it is the only member of its cluster.
fn is_alone(host: &HostState) -> bool {
    host.view.as_ref().is_some_and(|view| view.members.len() == 1)
}

/// Returns what a recovery does next, until it has switched.
pub(super) fn next(situation: &Situation<'_>) -> Option<Next> {
    Some(match situation.pending_recovery()? {
        Recovery::Restore { cluster_id } => Next::Do(restore(situation, cluster_id)),
        Recovery::Force => match Phase::of(situation) {
            Phase::CheckingQuorum(next) => next,
            Phase::Halting(halt) => Next::Do(halt),
            Phase::ReadingLogs(unread) => Next::Do(Step::ReadLog(unread.index)),
            Phase::Forcing(survivor) => force(situation, survivor),
            Phase::ClearingOthers(survivor) => Next::Do(clear_others(situation, survivor)),
        },
    })
}

/// How far `recover` has come. A run passes through the phases in this order.
enum Phase<'a> {
    /// The members that could rejoin the old cluster are started, to check that it really has no quorum.
    CheckingQuorum(Next),
    /// Every member is halted, because the log of a running one could grow after it was read.
    Halting(Step),
    /// The end of each survivor's log is read.
    ReadingLogs(Reachable<'a>),
    /// The survivor is forced. The others keep their data, so that one of them can be forced if it fails.
    Forcing(Reachable<'a>),
    /// The survivor serves, and the data of all other members is moved aside.
    ClearingOthers(Reachable<'a>),
}

impl<'a> Phase<'a> {
    fn of(situation: &Situation<'a>) -> Self {
        let is_unread =
            |reachable: &Reachable<'_>| !situation.run_state.log_ends.contains_key(&reachable.index);
        match forced_survivor(situation) {
            Some(survivor) if survivor.host.is_serving() => Self::ClearingOthers(survivor),
            Some(survivor) => Self::Forcing(survivor),
            None => check_quorum(situation)
                .map(Self::CheckingQuorum)
                .or_else(|| halt_all_but(situation, None).map(Self::Halting))
                .or_else(|| survivors(situation).find(is_unread).map(Self::ReadingLogs))
                .unwrap_or_else(|| Self::Forcing(newest_survivor(situation))),
        }
    }
}

/// Returns the next step of a restore whose data gets `cluster_id`. All members stop first. Otherwise the old
/// cluster would continue acknowledging writes that the restore discards.
fn restore(situation: &Situation<'_>, cluster_id: &str) -> Step {
    let data_step = |reachable: Reachable<'_>| match &reachable.host.data {
        // This machine already has the restored data. Without this case, the run would restore it again in
        // every round, and never end.
        Data::Of(identity) if identity.cluster_id == cluster_id => None,
        // The cluster directory gives this member a different data or WAL directory. Only the machine's
        // current settings say where the old data is, so that data is moved aside first. The machine gets the
        // new settings afterwards.
        Data::Of(_) | Data::Incomplete if reachable.host.changes_data_directory => {
            Some(Step::SetAside(reachable.index))
        }
        _ if reachable.machine.intent.is_managed() && reachable.machine.role != Role::Replica => {
            Some(Step::Restore(reachable.index))
        }
        Data::None => None,
        // A replica, or a member that is excluded from the restore, does not get the snapshot. Its old data
        // is moved aside, because the member could otherwise be started on that data after the switch.
        Data::Of(_) | Data::Incomplete => Some(Step::SetAside(reachable.index)),
    };
    // Machines with data are restored first. Such a machine rejects the restore if the restored cluster would
    // start at a revision that is too low compared with the machine's old data. If the first machine rejects
    // it, no data has changed yet, and the old cluster can be started again.
    let (with_data, empty): (Vec<_>, Vec<_>) =
        situation.reachable().partition(|reachable| reachable.host.data != Data::None);
    halt_all_but(situation, None)
        .or_else(|| with_data.into_iter().chain(empty).find_map(data_step))
        .unwrap_or(Step::Switch)
}

/// Returns the machines from which a cluster can be forced.
fn survivors<'a>(situation: &Situation<'a>) -> impl Iterator<Item = Reachable<'a>> + Clone + use<'a> {
    situation.managed().filter(|reachable| matches!(reachable.host.data, Data::Of(_)))
}

/// Returns the survivor, if it is known to have been started with `--force-new-cluster`: either this run has
/// forced it, or it reports that it is the only member. Its name in `unfinished.json` is no proof, because
/// that file is written before the start.
fn forced_survivor<'a>(situation: &Situation<'a>) -> Option<Reachable<'a>> {
    let run_state = situation.run_state;
    survivors(situation).find(|reachable| {
        run_state.survivor == Some(reachable.index)
            && (run_state.forced == Some(reachable.index) || is_alone(reachable.host))
    })
}

/// Returns what the check for a quorum does next, until the run halts the first member that has not moved.
///
/// Only a running member reports how many voters the cluster has. If the run relied on the count in the
/// cluster directory, it could force a new cluster although the remaining members are a quorum.
fn check_quorum(situation: &Situation<'_>) -> Option<Next> {
    let run_state = situation.run_state;
    if run_state.halted.iter().any(|index| !situation.world.machines[*index].has_moved) {
        return None;
    }
    let is_untried = |reachable: &Reachable<'_>| {
        let Reachable { index, host, .. } = *reachable;
        let is_survivor = run_state.survivor == Some(index);
        // Only the survivor's status report shows whether an interrupted run has already forced it. So a
        // survivor that hangs without reporting is restarted.
        let may_be_forced_unseen = is_survivor && host.is_hung() && host.view.is_none();
        (!host.is_running() || may_be_forced_unseen)
            && (can_rejoin(situation, *reachable) || is_survivor)
            && !run_state.started.contains(&index)
    };
    if let Some(reachable) = survivors(situation).find(is_untried) {
        return Some(Next::Do(Step::Start(reachable.index)));
    }
    let is_undecided = |Reachable { index, host, .. }: &Reachable<'_>| {
        let is_starting =
            run_state.started.contains(index) && !matches!(host.condition, Condition::NotServing(_));
        host.failure.is_none() && (is_starting || host.is_in_transition())
    };
    let name = &survivors(situation).find(is_undecided)?.machine.name;
    Some(Next::Wait(format!("{name} to find out whether it has a quorum")))
}

/// Returns the survivor to force.
///
/// The newest log wins, because an older log could be missing acknowledged writes. Among equal logs a voter
/// wins, because its role need not change. A removed member comes last, because its log may belong to a
/// cluster that an earlier recovery abandoned.
fn newest_survivor<'a>(situation: &Situation<'a>) -> Reachable<'a> {
    let newest = survivors(situation).max_by_key(|Reachable { index, machine, host }| {
        (!host.was_removed, situation.run_state.log_ends.get(index), machine.role)
    });
    newest.expect("`refusal` has found a survivor")
}

/// Returns what to do until `survivor` serves as a cluster of one.
fn force(situation: &Situation<'_>, survivor: Reachable<'_>) -> Next {
    let (name, index) = (&survivor.machine.name, survivor.index);
    match &survivor.host.failure {
        _ if forced_survivor(situation).is_none() => Next::Do(Step::Force(index)),
        Some(failure) => Next::Refuse(format!(
            "the survivor {name} {failure}. Correct the cause, and run the command again. To recover from \
             another member, add --without {name}"
        )),
        None if situation.run_state.forced.is_some() => outcome::wait_for(survivor),
        // An earlier, interrupted run forced the survivor, which is not healthy now. Force the same member
        // again, because choosing another would lose the writes that it has acknowledged since.
        None => Next::Do(halt_all_but(situation, Some(index)).unwrap_or(Step::Force(index))),
    }
}

/// Returns the next step once the forced `survivor` serves.
fn clear_others(situation: &Situation<'_>, survivor: Reachable<'_>) -> Step {
    // A forced member keeps its old peer URLs in the member list. If its address has changed, update them,
    // because the members that are added next could not reach it otherwise.
    if situation.is_listed_elsewhere(survivor.machine) {
        return Step::UpdateMember(survivor.index);
    }
    let mut others = situation.reachable().filter(|reachable| reachable.index != survivor.index);
    others
        .find(|other| other.host.data != Data::None)
        .map_or(Step::Switch, |other| Step::SetAside(other.index))
}

/// Returns the step that halts the next machine other than `exception`. A member that is already stopped is
/// halted too, which disables its service. Otherwise systemd or a reboot could start it on the old data.
fn halt_all_but(situation: &Situation<'_>, exception: Option<usize>) -> Option<Step> {
    let may_run = |reachable: &Reachable<'_>| {
        reachable.host.is_running() || !situation.run_state.halted.contains(&reachable.index)
    };
    let mut others = situation.reachable().filter(|reachable| Some(reachable.index) != exception);
    others.find(may_run).map(|reachable| Step::Halt(reachable.index))
}
