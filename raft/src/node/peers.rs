//! [`PeerView`]: the members of the cluster and this member's contact with each, at one moment.
//!
//! The server takes every answer to "does this member reach a quorum" from it: for its status report, its
//! metrics, its snapshots and the failover of its clients. Elections and replication do not use it.

use kelson_storage::member::MemberRecord;
use tokio::time::Instant;

use super::{Node, PeerStatus};
use crate::membership::rules::quorum;

/// The members that this one has applied, including itself.
#[derive(Clone, Debug)]
pub struct PeerView {
    /// Ordered by id.
    pub members: Vec<MemberView>,
}

/// One member, as this one sees it.
#[derive(Clone, Debug)]
pub struct MemberView {
    /// Its entry in [`Node::members`].
    pub record: MemberRecord,
    /// Whether it is this member.
    pub is_self: bool,
    /// Whether it was added as a voter, and is still catching up without a vote.
    pub is_joining: bool,
    /// Whether it is this member, or this member has a connection to it.
    pub is_connected: bool,
    /// Its newest report. It is `None` for this member, and for a peer that has sent none.
    pub status: Option<PeerStatus>,
}

/// How many of the voters this member is connected to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reach {
    /// The number of voters.
    pub voters: usize,
    /// Those that this member is connected to, including itself if it votes.
    pub reached: usize,
}

impl Node {
    /// Returns this member's present view of its peers. It performs no I/O.
    pub fn peer_view(&self) -> PeerView {
        let joining = self.joining_voters();
        let view = |record: MemberRecord| MemberView {
            is_self: record.id == self.id(),
            is_joining: joining.contains(&record.id),
            is_connected: record.id == self.id() || self.is_connected_to(record.id),
            status: self.peer_status(record.id),
            record,
        };
        PeerView { members: self.members().into_iter().map(view).collect() }
    }
}

impl PeerView {
    /// Returns the members that count towards the quorum. Learners, replicas and joining members do not.
    pub fn voters(&self) -> impl Iterator<Item = &MemberView> {
        (self.members.iter()).filter(|member| !member.record.is_learner && !member.is_joining)
    }

    /// Counts the voters, and those that are connected.
    pub fn reach(&self) -> Reach {
        Reach {
            voters: self.voters().count(),
            reached: self.voters().filter(|voter| voter.is_connected).count(),
        }
    }

    /// Returns the latest time since which each voter of a quorum has reported; `None` if no quorum has. This
    /// member counts as having reported at `now`.
    pub fn quorum_reported_at(&self, now: Instant) -> Option<Instant> {
        let reported_at = |voter: &MemberView| match voter.is_self {
            true => Some(now),
            false => voter.status.as_ref().map(|status| status.at),
        };
        let mut times: Vec<_> = self.voters().map(reported_at).collect();
        times.sort_unstable();
        *times.iter().rev().nth(self.reach().quorum() - 1)?
    }
}

impl Reach {
    /// Returns the number of voters that a quorum needs.
    pub fn quorum(self) -> usize {
        quorum(self.voters)
    }

    /// Whether the connected voters are a quorum.
    pub fn has_quorum(self) -> bool {
        self.reached >= self.quorum()
    }

    /// Whether a failure has used up the spare voters. A healthy cluster of one or two voters never had any,
    /// which is its operator's choice and not an incident.
    pub fn is_quorum_at_risk(self) -> bool {
        self.reached == self.quorum() && self.reached < self.voters
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a view with a member for each letter: a voter, a learner or a joining voter. A capital one is
    /// connected, and the first is this member.
    fn view(letters: &str) -> PeerView {
        let member = |(place, letter): (usize, char)| MemberView {
            record: MemberRecord { is_learner: letter.eq_ignore_ascii_case(&'l'), ..MemberRecord::default() },
            is_self: place == 0,
            is_joining: letter.eq_ignore_ascii_case(&'j'),
            is_connected: letter.is_uppercase(),
            status: None,
        };
        PeerView { members: letters.chars().enumerate().map(member).collect() }
    }

    #[test]
    fn only_voters_count_towards_the_quorum() {
        for (letters, has_quorum) in [("VVv", true), ("VvvLLJ", false), ("VVvllj", true), ("LVv", false)] {
            assert_eq!(view(letters).reach().has_quorum(), has_quorum, "{letters}");
        }
        let now = Instant::now();
        assert_eq!(view("Vlj").quorum_reported_at(now), Some(now));
        assert_eq!(view("VV").quorum_reported_at(now), None);
        assert_eq!(view("").quorum_reported_at(now), None);
    }

    #[test]
    fn only_the_loss_of_the_last_spare_voter_is_a_risk() {
        let sizes = (1..=5).flat_map(|voters| (1..=voters).map(move |reached| (reached, voters)));
        let at_risk = sizes.filter(|&(reached, voters)| Reach { voters, reached }.is_quorum_at_risk());
        assert_eq!(at_risk.collect::<Vec<_>>(), [(2, 3), (3, 4), (3, 5)]);
    }
}
