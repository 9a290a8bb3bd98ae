//! The startup decision for a member whose data directory is empty.
//!
//! An empty directory can mean that the cluster is new, that the member is new, or that the member has lost
//! its data. Only the peers and the member's backups can tell which. Depending on those and on its flags,
//! the member does one of these things:
//!
//! * It bootstraps a new cluster, if nothing shows that the cluster exists.
//! * It joins under the id that `member add` created for it (`--initial-cluster-state=existing`).
//! * It has the cluster replace its former id by a new one (`--self-heal`).
//! * It adds itself (`--self-add`).
//! * It waits or exits, with advice for the operator.
//!
//! With `--self-heal`, the peers recognize the member by its peer URLs, or else by its name. The member waits
//! if they have no quorum or still run etcd, if its predecessor is still connected, or if the cluster does
//! not list it. If no peer has ever responded, it starts as an initial member, but takes no part in Raft
//! until a quorum has admitted it. A member that `--initial-cluster` does not list only asks those peers, and
//! never bootstraps.
//!
//! With `--self-add`, the member is recognized by its exact peer URLs or its name, and not by address. Its
//! `--self-add-instance` is recorded once it has reached a quorum. If it is removed before that, it cannot
//! tell whether the removal was meant for it or for the previous instance, and so it joins once more.
//!
//! Two kinds of backup show that the cluster exists: a timeline of the archive with the cluster's id file and
//! a revision above 1, and a scheduled backup of one of its initial members. A timeline without an id file
//! proves nothing, because no token could otherwise start a new cluster at that URL.

use std::time::Duration;

use kelson_raft::error::{lost_state, replacement_steps};
use kelson_shared::base::escape::shell_word;
use kelson_shared::data::data_dir::Identity;
use kelson_shared::status::wait::Reason;
use kelson_storage::feature_level::FeatureLevel;

use super::{
    CANNOT_FORCE, Evidence, Facts, Listing, Outcome, PeerState, Peers, Problem, Remedy, Token, View, problem,
};

/// Time for which a joining member without `--self-heal` keeps asking its peers. Source: etcd's timeout for
/// one peer.
const JOIN_TIMEOUT: Duration = Duration::from_secs(10);

/// Time for which a member without data waits for its own peer URLs to resolve. Source: etcd's
/// `advertiseMatchesCluster`.
pub(in crate::server) const RESOLVE_TIMEOUT: Duration = Duration::from_secs(30);

const NEVER_BOOTSTRAPS: &str = "this member's cluster is known to exist (see `member/known` in the data directory), so it does not bootstrap an empty one. Start it on \
    the data directory that it last ran on, or add it to the running cluster. If a new, empty cluster is wanted, delete the \
    data directories of all members";

const ONLY_ETCDS_COPY: &str = "the data directory has `member.etcd`, and no `member` directory with data. Run `kelson leave \
    --undo` to use etcd's old data, or move `member.etcd` away to start empty";

/// Decides for an empty directory. Evidence that the cluster exists is recorded before it is acted on, so
/// that it survives if the peers stop responding.
pub(super) fn decide(facts: &Facts) -> Outcome {
    let Facts { disk, flags, .. } = facts;
    match &facts.peers {
        _ if disk.cluster == Evidence::Adopted && !flags.joins() => {
            Outcome::Exit(problem(Remedy::Repair, ONLY_ETCDS_COPY))
        }
        _ if disk.token == Token::New => Outcome::RecordToken,
        None => Outcome::Ask,
        Some(peers) if disk.cluster == Evidence::None && shows_cluster(facts, peers) => {
            Outcome::RecordCluster
        }
        Some(peers) if flags.joins() => exit_after_timeout(facts, peers, as_joiner(facts, peers)),
        Some(peers) => as_initial_member(facts, peers),
    }
}

/// Whether a peer proves that this member's cluster exists, so that the member must never bootstrap it.
///
/// For a member without a flag to join, only a cluster with its own ids is such proof. As in etcd, a new
/// `--initial-cluster-token` changes the ids, and so gives a new cluster.
///
/// A member that may join is recognized by its URLs, whatever the ids. With `--self-heal` alone, a cluster
/// that runs without the member's ids is proof too. If any peer has a quorum, the peers without one are
/// ignored.
fn shows_cluster(Facts { flags, .. }: &Facts, peers: &Peers) -> bool {
    let has_quorum = peers.views().any(|(_, view)| view.has_quorum);
    peers.all.iter().any(|peer| match &peer.state {
        PeerState::Etcd { knows_member } => *knows_member,
        PeerState::Member(view) => {
            let has_run = view.knows_member();
            match flags.joins() {
                false => has_run && view.has_own_ids,
                true => {
                    (view.has_quorum || !has_quorum)
                        && (has_run || !flags.joins_existing && view.supersedes())
                }
            }
        }
        _ => false,
    })
}

/// Decides for a member that has no flag to join, and so can only bootstrap.
fn as_initial_member(facts: &Facts, peers: &Peers) -> Outcome {
    let Facts { disk, flags, .. } = facts;
    if disk.cluster == Evidence::None {
        return wait_for_etcd_peer(peers).unwrap_or_else(|| bootstrap(facts, peers));
    }
    let text = lost_state(peers.own.member_id, "a peer", "this data directory was empty");
    let text = if flags.forces { format!("{CANNOT_FORCE}: {text}") } else { text };
    Outcome::Exit(problem(Remedy::OwnDirectoryOrReplace, text))
}

/// Returns a wait if a peer has etcd's data. An empty Kelson member cannot join that peer's cluster, and must
/// not bootstrap a second cluster next to it.
fn wait_for_etcd_peer(peers: &Peers) -> Option<Outcome> {
    let peer = peers.all.iter().find(|peer| matches!(peer.state, PeerState::Etcd { .. }))?;
    let text = format!(
        "{} has etcd's data, and this data directory is empty. Start this member on etcd's data directory. If a new \
         cluster is wanted, stop that peer and empty its data directory",
        peer.url
    );
    Some(Outcome::Wait(Reason::PeerRunsEtcd, problem(Remedy::OwnDirectoryOrReplace, text)))
}

/// Turns a wait into an exit once etcd would have given up, or at once if there is no peer to ask. A member
/// with `--self-heal` waits indefinitely.
fn exit_after_timeout(Facts { flags, waited, .. }: &Facts, peers: &Peers, outcome: Outcome) -> Outcome {
    let is_resolving = matches!(peers.newest(), Some((_, View { listing: Listing::Unresolved(_), .. })));
    let timeout = if is_resolving { RESOLVE_TIMEOUT } else { JOIN_TIMEOUT };
    match outcome {
        Outcome::Wait(_, problem) if !flags.self_heal && (peers.all.is_empty() || *waited >= timeout) => {
            Outcome::Exit(problem)
        }
        outcome => outcome,
    }
}

/// Decides for a member that takes its ids from its peers: one with `--initial-cluster-state=existing` or
/// `--self-heal`.
fn as_joiner(facts: &Facts, peers: &Peers) -> Outcome {
    let has_quorum = peers.views().any(|(_, view)| view.has_quorum);
    let wait_for_etcd = if has_quorum { None } else { wait_for_etcd_peer(peers) };
    let outcome = match (wait_for_etcd, peers.newest()) {
        (Some(wait), _) => wait,
        (None, Some((url, view))) => in_cluster(facts, peers, url, view),
        (None, None) if facts.flags.joins_existing => wait_for_peers(
            peers,
            "cannot fetch cluster info from peer urls: could not retrieve cluster information from the given URLs",
            "",
        ),
        (None, None) if facts.disk.cluster != Evidence::None => {
            wait_for_peers(peers, "no peer responds", &format!(", but {NEVER_BOOTSTRAPS}"))
        }
        (None, None) => bootstrap(facts, peers),
    };
    match outcome {
        // With `--force-new-cluster`, the member would be added and then fail to start. The cluster would be
        // left with a member that never runs, which blocks the addition of the next one.
        Outcome::Join(_) | Outcome::Add { .. } | Outcome::Replace { .. } if facts.flags.forces => {
            let text = "this member has no data, and joins only without --force-new-cluster";
            Outcome::Wait(Reason::NothingToForce, problem(Remedy::RemoveForce, text))
        }
        outcome => outcome,
    }
}

/// Decides for a member that may be starting a new cluster. With `--strict-bootstrap`, silent peers are not
/// enough evidence that the cluster is new, so every listed member must respond first. A quorum that expects
/// this member has bootstrapped the cluster already.
fn bootstrap(facts: &Facts, peers: &Peers) -> Outcome {
    let is_expected = peers.views().any(|(_, view)| view.has_quorum && view.has_own_ids);
    // An initial member that starts late finds the backups of the others, and must still join them.
    let is_late = is_expected || peers.views().any(|(_, view)| view.has_own_ids && view.applied > 0);
    if let Some(backup) = &facts.backup
        && !is_late
    {
        return Outcome::Wait(Reason::LostData, lost_data(backup));
    }
    if !facts.flags.strict_bootstrap || is_expected {
        return Outcome::Bootstrap;
    }
    if let Some((url, _)) = peers.views().find(|(_, view)| view.supersedes()) {
        let text = format!(
            "{url} belongs to a cluster that this member would not bootstrap with, and this data directory is empty. Start \
             this member on the data directory that it last ran on, or run `kelson member add` and start it with \
             --initial-cluster-state=existing. If a new cluster is wanted, stop that peer and empty its data directory"
        );
        return Outcome::Wait(Reason::NotAMember, problem(Remedy::OwnDirectoryOrReplace, text));
    }
    let is_missing = |state: &PeerState| matches!(state, PeerState::Silent(_) | PeerState::Joining);
    match peers.all.iter().any(|peer| is_missing(&peer.state)) {
        true => wait_for_peers(
            peers,
            "this data directory is empty, and a new cluster needs every member of --initial-cluster",
            ". Start them all, with the same --initial-cluster and --initial-cluster-token. If the cluster has run before, \
             check that the data directory is mounted",
        ),
        false => Outcome::Bootstrap,
    }
}

/// Returns the problem of an empty member that has found `backup`, a backup of its cluster.
fn lost_data(backup: &str) -> Problem {
    let text = format!(
        "this data directory is empty, but this cluster has run before: {backup}. If the data volume is not mounted, mount \
         it and restart this member. If other members still have the data, start them, and replace this one. If the data \
         is lost, stop all members and run `kelson snapshot restore --replace`; see docs/by-hand.md#restore-a-snapshot, or docs/helm.md for \
         the Helm chart. To start a new, empty cluster instead, restart all members with a new --initial-cluster-token, \
         which is the value clusterToken in the Helm chart"
    );
    problem(Remedy::RestoreOrNewToken, text)
}

/// Returns a wait whose text has the peers' states between `before` and `after`.
fn wait_for_peers(peers: &Peers, before: &str, after: &str) -> Outcome {
    let states: Vec<String> = peers.all.iter().map(|peer| format!("{}: {}", peer.url, peer.state)).collect();
    let states = if states.is_empty() {
        "--initial-cluster lists no other member".to_owned()
    } else {
        states.join("; ")
    };
    Outcome::Wait(Reason::NoPeer, problem(Remedy::StartPeers, format!("{before} ({states}){after}")))
}

/// Decides from `view`, the description of a running cluster that the peer at `url` has given.
///
/// Unlike etcd, it does not require `--initial-cluster` to list exactly the cluster's members: a joiner must
/// still be able to start if another member was added or removed meanwhile.
fn in_cluster(facts: &Facts, peers: &Peers, url: &str, view: &View) -> Outcome {
    let Facts { disk, flags, .. } = facts;
    if view.feature_level > FeatureLevel::MAX.number() {
        let text = format!(
            "incompatible with current running cluster: it is at feature level {}, and this release supports {}",
            view.feature_level,
            FeatureLevel::MAX
        );
        return Outcome::Exit(problem(Remedy::Upgrade, text));
    }
    // Exit over a problem only if it is certain. A description without a quorum may be outdated, and a member
    // with `--self-heal` always waits for the operator instead of exiting.
    let exit_or_wait = |reason, problem| match view.has_quorum && !flags.self_heal {
        true => Outcome::Exit(problem),
        false => Outcome::Wait(reason, problem),
    };
    let (url, cluster_id) = (url.to_owned(), view.cluster_id);
    // If this instance has been a member and is not listed now, an operator has removed it. It must not undo
    // that.
    let may_add = flags.self_add && !disk.has_own_instance;
    let (member_id, is_voter, has_run) = match &view.listing {
        Listing::As { id, is_voter, has_run } => (*id, *is_voter, *has_run),
        Listing::Absent if may_add && view.has_quorum => return Outcome::Add { url, cluster_id },
        Listing::Absent if may_add => {
            let text = "the cluster has no quorum, so this member cannot add itself yet";
            return Outcome::Wait(Reason::NoQuorum, problem(Remedy::StartPeers, text));
        }
        Listing::Absent => return exit_or_wait(Reason::NotAMember, not_a_member(facts, peers, view, "")),
        Listing::Unresolved(cause) => {
            return Outcome::Wait(
                Reason::NotAMember,
                not_a_member(facts, peers, view, &format!(" ({cause})")),
            );
        }
    };
    // A replica must not join as a voter. But if the voter has run before, it may be a replica that was
    // promoted on purpose.
    if flags.replica && !has_run && (is_voter || view.joining_voters.contains(&member_id)) {
        return exit_or_wait(Reason::NotAMember, listed_as_voter(facts, member_id));
    }
    let listed = Identity { member_id, cluster_id };
    // Once the cluster is known to exist, only a quorum can let this member in, because a single peer may
    // have lost its data too.
    let may_be_new = disk.cluster == Evidence::None;
    let is_initial_member = may_be_new && !flags.joins_existing && listed == peers.own;
    match (has_run, view.has_quorum) {
        (false, true) if is_initial_member => Outcome::Bootstrap,
        (false, false) if is_initial_member => bootstrap(facts, peers),
        (false, true) => Outcome::Join(listed),
        // A voter that has never run may be the very member that the cluster needs for its quorum, so it
        // cannot wait for one.
        (false, false) if is_voter && may_be_new => Outcome::Join(listed),
        (true, true) if flags.self_heal => Outcome::Replace { url, old: listed },
        (true, _) if !flags.self_heal => {
            let text = format!(
                "member {member_id:x} has already been bootstrapped, but this data directory is empty. Start it on the data \
                 directory that it last ran on. If that is lost, {}{}",
                replacement_steps(member_id),
                if flags.replica { ". Add a replica with --learner" } else { "" }
            );
            exit_or_wait(Reason::NoQuorum, problem(Remedy::OwnDirectoryOrReplace, text))
        }
        _ => {
            let text = format!(
                "the cluster knows this member as {member_id:x}, but has no quorum. Start the other members. If half or more \
                 have lost their data, start a survivor with --force-new-cluster and add the others to it"
            );
            Outcome::Wait(Reason::NoQuorum, problem(Remedy::StartPeers, text))
        }
    }
}

/// Returns the problem of a member with `--replica` that the cluster has added as a voter.
fn listed_as_voter(Facts { flags, .. }: &Facts, member_id: u64) -> Problem {
    let text = format!(
        "this member has --replica, but was added as a voter. Run `kelson member remove {member_id:x}` and then `kelson member \
         add {} --learner --peer-urls={}`. If it is meant to vote, remove --replica",
        shell_word(&flags.name),
        shell_word(&flags.peer_urls)
    );
    problem(Remedy::AddMember, text)
}

/// Returns the problem of a member that the cluster does not list. The text starts with etcd's wording for
/// that error.
fn not_a_member(Facts { flags, .. }: &Facts, peers: &Peers, view: &View, cause: &str) -> Problem {
    let finding = match view.members == peers.listed {
        true => "PeerURLs: no match found for existing member",
        false => "member count is unequal",
    };
    let text = format!(
        "error validating peerURLs of cluster {:x}: {finding}: no member has the peer URLs {}; run `kelson member add {}{} \
         --peer-urls={}` first{cause}",
        view.cluster_id,
        flags.peer_urls,
        shell_word(&flags.name),
        if flags.replica { " --learner" } else { "" },
        shell_word(&flags.peer_urls)
    );
    problem(Remedy::AddMember, text)
}
