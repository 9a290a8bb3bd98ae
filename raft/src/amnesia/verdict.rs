//! [`verdict`]: what a member does after it has compared its records with a peer's. No I/O.
//!
//! Each end of a connection reaches its own verdict, from the two members' reports and a few local facts. A
//! member is *contradicted* if the other end, the *informant*, has a record that proves that the member lost
//! state. There are two rules:
//!
//! 1. A contradicted member stops, because it must not vote. The exception is a member that has a quorum or
//!    was just restored, and whose informant has no quorum. That informant is probably left over from before
//!    a restore.
//! 2. If two members have different histories, a member stops only if the other has a quorum and lists it as
//!    a member, or if its own cluster was bootstrapped empty by accident. Otherwise it only closes the
//!    connection.

use kelson_proto::peer::HistoryReport;

/// One end of a connection.
#[derive(Clone, Copy, Debug)]
pub(super) struct Side {
    pub(super) history: HistoryReport,
    /// Whether the other end has a record that proves that this end has lost state.
    pub(super) is_contradicted: bool,
    /// Whether the other end has any record of this end having run.
    pub(super) is_known: bool,
}

/// The facts on which a member bases its verdict, once it has a peer's reports.
#[derive(Clone, Copy, Debug)]
pub(super) struct Meeting {
    pub(super) own: Side,
    pub(super) peer: Side,
    /// Whether the two belong to different histories.
    pub(super) differs: bool,
    /// Whether this member has never voted nor accepted an entry.
    pub(super) is_empty: bool,
    /// Whether this member was restored or adopted, and its cluster has no history id yet.
    pub(super) is_restored: bool,
    /// Whether the peer's reports are a response to this member's request, and so are current. A request from
    /// the peer may have waited in the listen backlog for a long time.
    pub(super) is_response: bool,
}

/// What a member does with a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Accept,
    /// Close it, because the peer has another history.
    CloseForeign,
    /// Close it, because the peer has lost state.
    CloseOutdated,
    /// Close it and keep running, although the peer contradicts this member.
    IgnoreInformant,
    /// Stop this member.
    Stop(Cause),
}

/// Why a member stops.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Cause {
    /// Its directory is empty, or is an old copy.
    LostState,
    /// Its cluster was bootstrapped on empty directories, in place of an older cluster that still has a
    /// running member.
    Recreated,
    /// It belongs to another history than a quorum that lists it as a member.
    OtherHistory,
}

/// Returns what a member does after `meeting`.
pub(super) fn verdict(meeting: &Meeting) -> Verdict {
    let Meeting { own, peer, differs, .. } = *meeting;
    // Whether this member must yield if the two have different data. The peer must have a quorum and list
    // this member, and its cluster must not be an accidental empty one.
    let peer_prevails =
        peer.history.has_quorum && peer.history.lists_receiver && !is_recreated(peer, own, differs);

    // An empty member loses nothing by stopping, so a single intact informant is enough.
    if own.is_contradicted && !peer.is_contradicted && meeting.is_empty {
        return Verdict::Stop(Cause::LostState);
    }
    if is_recreated(own, peer, differs) {
        return Verdict::Stop(Cause::Recreated);
    }
    // Log positions of different histories cannot be compared, so neither member counts as outdated.
    if differs {
        return if peer_prevails { Verdict::Stop(Cause::OtherHistory) } else { Verdict::CloseForeign };
    }
    if peer.is_contradicted {
        // The peer runs on an old copy. If such copies have formed a quorum without this member, they are
        // serving clients and this member cannot. It then stops, although its data is newer.
        let is_left_out = peer_prevails && !own.history.has_quorum && meeting.is_response;
        return if is_left_out { Verdict::Stop(Cause::OtherHistory) } else { Verdict::CloseOutdated };
    }
    if !own.is_contradicted {
        return Verdict::Accept;
    }
    // The peer contradicts this member. But a peer without a quorum may be a leftover from before a restore,
    // and must not stop a cluster that serves or that an operator is restoring.
    let is_protected = own.history.has_quorum || meeting.is_restored;
    if is_protected && !peer.history.has_quorum {
        return Verdict::IgnoreInformant;
    }
    Verdict::Stop(Cause::LostState)
}

/// Whether the cluster of `member` was bootstrapped empty in place of an older cluster, to which `informant`
/// belongs. `differs` is whether the two have different histories.
fn is_recreated(member: Side, informant: Side, differs: bool) -> bool {
    // The informant's cluster is the older one if it knows the member from an earlier run, and the member has
    // never seen the informant. If the member has seen it, the informant may be the one that was restored or
    // recreated.
    let informant_is_older = member.is_contradicted && !informant.is_known;
    // A cluster that is too young to have a history id counts as another history too.
    informant_is_older && member.history.began_empty && (differs || member.history.id == 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sides() -> impl Iterator<Item = Side> + Clone {
        (0..96_u64).map(|bits| Side {
            history: HistoryReport {
                id: bits >> 5,
                began_empty: bits & 1 != 0,
                has_quorum: bits & 2 != 0,
                lists_receiver: bits & 4 != 0,
            },
            is_contradicted: bits & 8 != 0,
            is_known: bits & 24 != 0,
        })
    }

    /// Returns every meeting of two members that have data.
    fn meetings() -> Vec<Meeting> {
        let pairs = sides().flat_map(|own| sides().map(move |peer| (own, peer)));
        let meetings = pairs.flat_map(|(own, peer)| {
            (0..4).map(move |bits| Meeting {
                own,
                peer,
                differs: own.history.id + peer.history.id == 3,
                is_empty: false,
                is_restored: bits & 1 != 0 && own.history.id == 0 && !own.history.began_empty,
                is_response: bits & 2 != 0,
            })
        });
        meetings.collect()
    }

    fn stops(meeting: &Meeting) -> bool {
        matches!(verdict(meeting), Verdict::Stop(_))
    }

    #[test]
    fn only_members_of_one_history_that_have_lost_nothing_exchange_messages() {
        for meeting in meetings() {
            let is_clean = !(meeting.differs || meeting.own.is_contradicted || meeting.peer.is_contradicted);
            assert_eq!(verdict(&meeting) == Verdict::Accept, is_clean, "{meeting:?}");
        }
    }

    #[test]
    fn only_a_quorum_stops_a_member_that_has_one_or_was_restored_unless_its_cluster_began_empty() {
        for meeting in meetings().into_iter().filter(stops) {
            let Meeting { own, peer, .. } = meeting;
            let is_protected = own.history.has_quorum || meeting.is_restored || !own.is_contradicted;
            let is_recreated =
                own.history.began_empty && verdict(&meeting) == Verdict::Stop(Cause::Recreated);
            assert!(!is_protected || peer.history.has_quorum || is_recreated, "{meeting:?}");
        }
    }

    #[test]
    fn an_old_copy_without_a_quorum_stops() {
        for meeting in meetings() {
            let Meeting { own, peer, .. } = meeting;
            let is_old_copy = own.is_contradicted && !peer.is_contradicted && !meeting.differs;
            if is_old_copy && !own.history.has_quorum && !meeting.is_restored {
                assert!(stops(&meeting), "{meeting:?}");
            }
        }
    }

    #[test]
    fn both_ends_stop_only_if_each_has_a_quorum() {
        for meeting in meetings() {
            let Meeting { own, peer, .. } = meeting;
            let mirrored = Meeting { own: peer, peer: own, is_restored: false, ..meeting };
            let are_quorums = own.history.has_quorum && peer.history.has_quorum;
            assert!(!(stops(&meeting) && stops(&mirrored)) || are_quorums, "{meeting:?}");
        }
    }

    #[test]
    fn a_cluster_that_has_met_its_informant_is_not_taken_for_recreated() {
        for meeting in meetings().into_iter().filter(|meeting| meeting.peer.is_known) {
            assert_ne!(verdict(&meeting), Verdict::Stop(Cause::Recreated), "{meeting:?}");
        }
    }

    #[test]
    fn one_informant_stops_an_empty_member() {
        for meeting in meetings() {
            let empty = Meeting { is_empty: true, ..meeting };
            if meeting.own.is_contradicted && !meeting.peer.is_contradicted {
                assert_eq!(verdict(&empty), Verdict::Stop(Cause::LostState));
            }
        }
    }
}
