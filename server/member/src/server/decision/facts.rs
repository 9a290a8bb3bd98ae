//! [`Facts`]: everything that the startup decision depends on.
//!
//! There are four sources: the data directory ([`Disk`]), the command line ([`Flags`]), the other members
//! ([`Peers`]), and the member's backups. `gather/` reads them into these plain values, so that
//! [`decide`](super::decide) needs no I/O and tests can enumerate its inputs.

use std::time::Duration;

use kelson_shared::data::data_dir::Identity;

/// The inputs of [`decide`](super::decide).
#[derive(Clone, Debug)]
pub(crate) struct Facts {
    pub disk: Disk,
    pub flags: Flags,
    /// What the other members responded. It is `None` until the decision asks for it, so that an ordinary
    /// restart needs no network.
    pub peers: Option<Peers>,
    /// A description of a backup of the cluster that this member would bootstrap, if it has found one. A
    /// member without data looks for one before it asks its peers.
    pub backup: Option<String>,
    /// The time since the peers were first asked, for the timeout of a join.
    pub waited: Duration,
}

/// What the member found in its data directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Disk {
    /// The kind of data in the directory.
    pub data: Data,
    /// The problem that an earlier run recorded about that data, if any.
    pub mark: Option<Mark>,
    /// Whether the directory shows that the member's cluster already exists.
    pub cluster: Evidence,
    /// Whether the directory last joined the cluster under the current value of `--self-add-instance`. If so,
    /// this instance has been a member before, and must not add itself again after an operator has removed
    /// it.
    pub has_own_instance: bool,
    /// Whether `--self-add-rejoin-delay` has passed, after which a removed member adds itself again.
    pub is_due_to_rejoin: bool,
    /// Whether the directory has seen the current `--restored` token.
    pub token: Token,
}

/// The state of the `--restored=TOKEN` flag.
///
/// With this flag an operator declares that all members were restored from copies of their data directories.
/// The directory remembers the token, so the flag acts only once and can stay in the configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Token {
    /// No `--restored` token was given, or this directory has already been resumed with it.
    UsedOrAbsent,
    /// The directory has stored the token without resuming, because it was empty or the cluster was running
    /// normally at that time.
    Recorded,
    /// A token was given that this directory has not stored.
    New,
}

/// What a data directory holds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Data {
    /// No Raft log. The directory may hold a member id and a cluster id from a start that did not complete.
    None,
    /// Kelson's log and database, from an earlier run or from a restored snapshot.
    Used,
    /// A database written by etcd or `etcdutl`, which must be converted (*adopted*) first.
    Etcd,
    /// An adoption was interrupted after its commit point. etcd's files are already renamed to `member.etcd`,
    /// and the converted data is not yet in place.
    HalfAdopted,
    /// Files that cannot be used, such as those of an interrupted restore. The text is the error message,
    /// with the remedy.
    Unusable(String),
}

/// A problem that an earlier run recorded in a directory with [`Data::Used`]. Each text is the message for
/// the operator, with the remedy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Mark {
    /// The member was removed from its cluster.
    Removed,
    /// The member's state differed from that of a quorum at the same log position.
    Diverged(String),
    /// The member started on an empty directory although a peer knew it from an earlier run. It was stopped
    /// before it voted or accepted an entry, so the directory holds nothing of value.
    RefusedEmpty(String),
    /// The directory is an old copy: a peer has seen this member in a later state.
    OldCopy(String),
    /// The directory belongs to another history than the cluster, as after a restore of the other members. It
    /// may hold writes that the cluster does not have.
    OtherHistory(String),
    /// The file `member/incarnations`, which records the runs of this member and its peers, is corrupt.
    Unreadable(String),
}

/// Evidence in the data directory that the member's cluster already exists. A member without data that has
/// such evidence never bootstraps, because that would create a second, empty cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Evidence {
    /// There is no evidence, so the cluster may be new.
    None,
    /// A peer once showed that the cluster exists, and the member recorded that in `member/known`.
    Reported,
    /// The directory has `member.etcd`, the original files that are kept when etcd's data is adopted.
    Adopted,
}

/// The flags that matter to the decision.
#[derive(Clone, Debug, Default)]
pub(crate) struct Flags {
    /// `--initial-cluster-state=existing`.
    pub joins_existing: bool,
    /// `--self-heal`: a member that has lost its data replaces itself by a new member.
    pub self_heal: bool,
    /// `--self-add`: a member that the cluster does not list adds itself.
    pub self_add: bool,
    /// `--strict-bootstrap` or `--self-add`: a new cluster needs a response from every initial member.
    pub strict_bootstrap: bool,
    /// Whether `--self-add-instance` is set.
    pub has_instance: bool,
    /// `--replica`, which implies `joins_existing`.
    pub replica: bool,
    /// `--force-new-cluster`.
    pub forces: bool,
    /// Whether `--wal-dir` is outside the directory `member`. The old data can then not be moved away by one
    /// atomic rename.
    pub has_separate_wal: bool,
    /// `--name`.
    pub name: String,
    /// `--initial-advertise-peer-urls`.
    pub peer_urls: String,
}

impl Flags {
    /// Whether a member without data asks its peers for its member id and cluster id, instead of computing
    /// them from `--initial-cluster`.
    pub(crate) fn joins(&self) -> bool {
        self.joins_existing || self.self_heal
    }
}

/// The result of asking all peers once.
#[derive(Clone, Debug)]
pub(crate) struct Peers {
    /// This member's ids: those in its data directory or, if it has no data, those computed from
    /// `--initial-cluster`.
    pub own: Identity,
    /// The number of members in `--initial-cluster`.
    pub listed: usize,
    /// The peers that were asked. A regular peer is included even if it did not respond. An additional URL,
    /// such as a seed of `--self-add`, is included only if a cluster member responded there.
    pub all: Vec<Peer>,
}

/// One peer URL, and the result of asking it.
#[derive(Clone, Debug)]
pub(crate) struct Peer {
    pub url: String,
    pub state: PeerState,
}

/// What was found at a peer URL.
#[derive(Clone, Debug)]
pub(crate) enum PeerState {
    /// There was no usable response. The text says why.
    Silent(String),
    /// A member that has no data either, and is waiting to bootstrap the same cluster.
    Empty,
    /// A member that is joining a cluster, and has not received the member list yet.
    Joining,
    /// etcd, or a Kelson member that has not converted etcd's data yet. `knows_member` is whether that
    /// cluster knows this member's id from an earlier run.
    Etcd { knows_member: bool },
    /// A running Kelson member, with its description of its cluster. That may be another cluster than this
    /// member's.
    Member(View),
}

/// A cluster, as one of its members describes it.
#[derive(Clone, Debug)]
pub(crate) struct View {
    pub cluster_id: u64,
    /// Whether a quorum has confirmed the description. If not, it may be outdated.
    pub has_quorum: bool,
    /// The index of the newest entry that the peer has applied.
    pub applied: u64,
    /// The cluster's feature level. A release that does not support it cannot join.
    pub feature_level: u32,
    /// The number of members, including learners.
    pub members: usize,
    pub voters: usize,
    /// Whether the member that describes the cluster is a voter.
    pub is_by_voter: bool,
    /// Whether the cluster has the cluster id of [`Peers::own`], and a member with that member id.
    pub has_own_ids: bool,
    /// This member's entry in the cluster's member list.
    pub listing: Listing,
    /// The ids of the members that the leader will promote once they have caught up.
    pub joining_voters: Vec<u64>,
    /// Whether the peer has resumed from a restored directory with the same `--restored` token that this
    /// member was given.
    pub has_resumed: bool,
}

/// This member's entry in a cluster's member list. The entry is found by its peer URLs or, with
/// `--self-heal`, by its name.
#[derive(Clone, Debug)]
pub(crate) enum Listing {
    /// The cluster does not list this member.
    Absent,
    /// No entry matches, but a host name could not be resolved, so one of them may still be this member. The
    /// text is the lookup error.
    Unresolved(String),
    /// The cluster lists this member with the id `id`. `has_run` is whether a process has already taken part
    /// in the cluster under that id; if not, the member was only added or configured.
    As { id: u64, is_voter: bool, has_run: bool },
}

impl Peers {
    /// Returns the URL of each peer that described a cluster, with its description.
    pub(crate) fn views(&self) -> impl Iterator<Item = (&str, &View)> + Clone {
        self.all.iter().filter_map(|peer| match &peer.state {
            PeerState::Member(view) => Some((peer.url.as_str(), view)),
            _ => None,
        })
    }

    /// Returns the most reliable description: one that a quorum has confirmed if there is any, and otherwise
    /// the one with the highest applied index.
    pub(crate) fn newest(&self) -> Option<(&str, &View)> {
        self.views().max_by_key(|(_, view)| (view.has_quorum, view.applied))
    }
}

impl View {
    /// Whether the cluster knows this member from an earlier run, or no longer lists it. Only then is it safe
    /// to give up an old copy of the member's data. A cluster that lists the member as never having run was
    /// bootstrapped empty, so the old copy may hold data that this cluster does not have.
    pub(crate) fn knows_or_removed_member(&self) -> bool {
        self.knows_member() || matches!(self.listing, Listing::Absent)
    }

    /// Whether the cluster knows this member from an earlier run.
    pub(crate) fn knows_member(&self) -> bool {
        matches!(self.listing, Listing::As { has_run: true, .. })
    }

    /// Whether the cluster is running and does not have the ids that this member would bootstrap with. That
    /// is the case if the cluster was bootstrapped with a different member list, for example before it was
    /// scaled up.
    pub(crate) fn supersedes(&self) -> bool {
        self.applied > 0 && !self.has_own_ids
    }
}

impl std::fmt::Display for PeerState {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Silent(cause) => cause,
            Self::Empty => "it has no data either",
            Self::Joining => "it is joining too",
            Self::Etcd { .. } => "it has etcd's data",
            Self::Member(view) if view.has_quorum => "it has a quorum",
            Self::Member(_) => "it has no quorum",
        })
    }
}
