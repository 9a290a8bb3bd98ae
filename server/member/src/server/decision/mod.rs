//! [`decide`]: what a member does at startup, given its data directory, its flags and its peers. No I/O.
//!
//! The dangerous mistake at startup is to take an empty or outdated directory at face value. An empty member
//! could bootstrap a second cluster, or vote under an id whose earlier votes and entries it has forgotten.
//!
//! `prepare.rs` runs a loop: it gathers the [`Facts`], calls [`decide`], and carries out the [`Outcome`].
//! Many outcomes are only a step, such as asking the peers, after which the loop decides again.
//!
//! # Example: a member with `--self-heal` has lost its disk
//!
//! | facts | outcome |
//! |---|---|
//! | The directory is empty, and the peers have not been asked. | `Ask` |
//! | A peer with a quorum knows this member from an earlier run. | `RecordCluster`: note in the directory that the cluster exists. |
//! | The same, and the directory has that note. | `Replace`: the peer replaces the old member by a new one, and this process joins as that. |
//!
//! The note matters if the peers then stop responding. With it, the member waits. Without it, an empty
//! directory and silent peers look like the first start of a new cluster, and the outcome is `Bootstrap`.
//!
//! Without `--self-heal`, the last outcome is `Exit`, with instructions for the operator. A member with
//! intact data gets `Run` at once, without asking any peer.
//!
//! The test `a_member_has_lost_its_disk` in `tests.rs` runs this example.
//!
//! # Other rules
//!
//! `facts.rs` has the inputs, this file the rules for a directory with data, and `without_data.rs` those for
//! an empty one.
//!
//! With `--self-heal`, a member on an old copy of its directory is replaced once a quorum runs. It exits
//! instead if it has a separate `--wal-dir`, if the copy is corrupt, or if the copy may hold writes that the
//! cluster lacks.
//!
//! Three checks need the member's log, so they run after this decision: `--force-new-cluster` is checked
//! against the peers' log positions, an adoption of etcd's data against the other voters' logs, and each peer
//! connection against the records of earlier runs. If the last check stops the member, it leaves a [`Mark`],
//! which the next decision sees.
//!
//! # Invariants
//!
//! Tests enumerate the inputs of this decision, and of the verdict on a peer connection, against these:
//!
//! 1. A member without data never forces other members out. It never bootstraps a cluster once a file, a peer
//!    or a backup has shown that its cluster exists.
//! 2. A member remembers that its cluster exists, also when no peer responds, and when it is started with
//!    `--force-new-cluster`.
//! 3. A member renames data, and never deletes it. The only exception is an earlier `member.removed`.
//! 4. If a peer's records show that a member has lost data, and that member has no quorum, it never votes.
//!    Only a restore from copies or a forced start ends that.
//! 5. A member that has a quorum stops only if it meets another quorum, or if it is removed. The exception is
//!    a cluster that was bootstrapped empty, which may have replaced an older cluster by accident.
//! 6. Members of different histories never compare their log positions.
//! 7. Whenever a member waits or exits, it names a remedy, and following the remedies leads to a start.

mod facts;
#[cfg(test)]
mod tests;
mod without_data;

use kelson_shared::data::data_dir::Identity;
use kelson_shared::status::wait::Reason;

pub(crate) use self::facts::{
    Data, Disk, Evidence, Facts, Flags, Listing, Mark, Peer, PeerState, Peers, Token, View,
};
pub(super) use self::without_data::RESOLVE_TIMEOUT;

/// What a member does next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// Start normally on the existing data.
    Run,
    /// Start on the existing data as the only member of a new cluster (`--force-new-cluster`).
    Force,
    /// Start as one of the initial members of a new cluster. The member takes no part in Raft until a quorum
    /// confirms that it has not run before.
    Bootstrap,
    /// Start with an empty log and these ids, which the cluster has already added.
    Join(Identity),
    /// Ask the member at `url` to replace the member `old` by a new one, and join as the new member.
    Replace { url: String, old: Identity },
    /// Ask the member at `url` to add a voter, and join as that voter.
    Add { url: String, cluster_id: u64 },

    /// Ask the peers for their state, and decide again.
    Ask,
    /// Convert etcd's data directory.
    Adopt,
    /// Finish an adoption that was interrupted after its commit point.
    FinishAdoption,
    /// Declare the directory restored from a copy, and store the `--restored` token as used.
    Resume,
    /// Store the `--restored` token without declaring a restore.
    RecordToken,
    /// Record in the directory that the cluster exists, so that this member never bootstraps it again.
    RecordCluster,
    /// Record that the cluster exists, and delete the member's log, which holds no vote and no entry from a
    /// leader.
    Discard,
    /// Rename the data, so that the member can join as a new one. It is that of a removed member or, if
    /// `is_outdated`, an old copy.
    SetAside { is_outdated: bool },

    /// Report the problem, and ask the peers again after a pause.
    Wait(Reason, Problem),
    /// Exit with an error.
    Exit(Problem),
    /// Exit without an error, because the member was removed.
    Retire,
}

/// Why a member cannot start, and what the operator can do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Problem {
    /// The message for the operator: what was found, and then what to do.
    pub text: String,
    pub remedy: Remedy,
}

/// The operator's action that resolves a [`Problem`]. The tests apply it, to check that following the advice
/// leads to a start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Remedy {
    /// Start the other members, or force a survivor.
    StartPeers,
    /// Run `kelson member add`.
    AddMember,
    /// Start the member on the directory that it last ran on, or replace it.
    OwnDirectoryOrReplace,
    /// Put the missing files back, or repeat the command that has not finished.
    Repair,
    /// Restore a backup, or pass a new `--initial-cluster-token`.
    RestoreOrNewToken,
    /// Pass a new `--restored` token.
    Restored,
    /// Remove `--force-new-cluster`.
    RemoveForce,
    /// Run a newer release.
    Upgrade,
}

fn problem(remedy: Remedy, text: impl Into<String>) -> Problem {
    Problem { text: text.into(), remedy }
}

/// Returns what the member does next. After an outcome that changes the facts, it is called again.
pub(crate) fn decide(facts: &Facts) -> Outcome {
    match &facts.disk.data {
        Data::Unusable(text) => Outcome::Exit(problem(Remedy::Repair, text)),
        Data::HalfAdopted => Outcome::FinishAdoption,
        Data::Etcd => Outcome::Adopt,
        Data::None => without_data::decide(facts),
        Data::Used => with_data(facts),
    }
}

/// Decides for a directory that has Kelson's data. The order of the cases matters: a `--restored` token or
/// `--force-new-cluster` overrides only the marks that are matched after it.
fn with_data(Facts { disk, flags, peers, .. }: &Facts) -> Outcome {
    let refuse = |text: &str| Outcome::Exit(problem(Remedy::OwnDirectoryOrReplace, text));
    match &disk.mark {
        Some(Mark::Removed) if (flags.has_instance && !disk.has_own_instance) || disk.is_due_to_rejoin => {
            peers.as_ref().map_or(Outcome::Ask, rejoin)
        }
        Some(Mark::Removed) => Outcome::Retire,
        Some(Mark::Diverged(text)) => refuse(text),
        Some(Mark::RefusedEmpty(_)) if flags.joins() => Outcome::Discard,
        Some(Mark::RefusedEmpty(text)) if flags.forces => refuse(&format!("{CANNOT_FORCE}: {text}")),
        Some(Mark::RefusedEmpty(text)) => refuse(text),
        Some(Mark::Unreadable(_)) if disk.token == Token::New => Outcome::Resume,
        Some(Mark::Unreadable(text)) => Outcome::Exit(problem(Remedy::Restored, text)),
        _ if disk.token == Token::New => peers.as_ref().map_or(Outcome::Ask, with_new_token),
        _ if flags.forces => Outcome::Force,
        Some(Mark::OtherHistory(text)) => refuse(text),
        Some(Mark::OldCopy(text)) => {
            (peers.as_ref()).map_or(Outcome::Ask, |peers| as_old_copy(disk, flags, peers, text))
        }
        None => Outcome::Run,
    }
}

/// Decides for a removed member that is allowed to add itself again. Its data may be the last copy, and once
/// that is renamed, empty members could bootstrap a new cluster. So the data stays in place until there is a
/// cluster with a quorum to join. That need not be the cluster that removed the member.
fn rejoin(peers: &Peers) -> Outcome {
    if peers.views().any(|(_, view)| view.has_quorum) {
        return Outcome::SetAside { is_outdated: false };
    }
    let text = "this member was removed, and adds itself again once its cluster has a quorum";
    Outcome::Wait(Reason::Removed, problem(Remedy::StartPeers, text))
}

/// Decides for a directory that an earlier run found to be an old copy. `text` is the message of that run.
fn as_old_copy(disk: &Disk, flags: &Flags, peers: &Peers, text: &str) -> Outcome {
    if quorum(peers).next().is_none() {
        // Only the operator can declare a restore. Two members that were started on the wrong volumes, next
        // to a lagging third one, would look exactly like a restored cluster.
        Outcome::Wait(Reason::OldCopy, problem(Remedy::Restored, format!("{LOOKS_RESTORED} {text}")))
    } else if disk.token == Token::Recorded && quorum(peers).any(|view| view.has_resumed) {
        // This member got the token while the others were still running, so it only recorded it. They have
        // been restored with the same token since, so it resumes too.
        Outcome::Resume
    } else if flags.self_heal && !flags.has_separate_wal && quorum(peers).any(View::knows_or_removed_member) {
        Outcome::SetAside { is_outdated: true }
    } else {
        Outcome::Exit(problem(Remedy::OwnDirectoryOrReplace, text))
    }
}

/// Decides for a directory with data that has not seen the given `--restored` token.
///
/// If a quorum is running and has not resumed with the token, the cluster was not restored: the flag is only
/// being rolled out to the members one by one. Declaring a restore would then discard the records that detect
/// a lost disk. If a majority runs without a quorum, it is probably electing a leader, so the decision waits
/// for the result.
fn with_new_token(peers: &Peers) -> Outcome {
    let views = peers.views().map(|(_, view)| view);
    let mut unrestored = views.filter(|view| view.has_own_ids && view.is_by_voter && !view.has_resumed);
    let running = unrestored.clone().count();
    match quorum(peers).map(|view| view.has_resumed).max() {
        Some(false) => Outcome::RecordToken,
        None if unrestored.any(|view| 2 * running > view.voters) => {
            let text = "a majority runs without this --restored token, and is electing a leader. If all members were \
                        restored, restart the others with the token too";
            Outcome::Wait(Reason::NoQuorum, problem(Remedy::StartPeers, text))
        }
        Some(true) | None => Outcome::Resume,
    }
}

/// Whether a member that resumes with [`Outcome::Resume`] raises its revision.
///
/// If the restored cluster has a quorum already, the member catches up with that. A token that only replaces
/// unreadable records comes with current data, unless it comes with a revision (`has_new_revision`).
pub(crate) fn raises_revision(disk: &Disk, peers: Option<&Peers>, has_new_revision: bool) -> bool {
    match disk.mark {
        Some(Mark::Unreadable(_)) => has_new_revision,
        _ => peers.is_none_or(|peers| quorum(peers).next().is_none()),
    }
}

/// Returns the descriptions from those peers that belong to this member's cluster and have a quorum.
fn quorum(peers: &Peers) -> impl Iterator<Item = &View> {
    let views = peers.views().map(|(_, view)| view);
    views.filter(|view| view.has_quorum && view.cluster_id == peers.own.cluster_id)
}

const CANNOT_FORCE: &str =
    "cannot force a new cluster from an empty data directory; force a member that has data";

const LOOKS_RESTORED: &str = "This data directory looks restored from a copy, and no quorum runs. If all members were \
                              restored, restart them with --restored=TOKEN, with any new text as the token. Otherwise:";
