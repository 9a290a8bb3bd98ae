//! [`Condition`]: the faults of a cluster at one moment, and the members that must serve clients despite
//! those faults.

use std::collections::{BTreeMap, BTreeSet};

/// A set of members, by their index in the history.
pub type Members = BTreeSet<u32>;

/// The faults in effect. The default has none.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Condition {
    /// Members that do not run.
    pub down: Members,
    /// Members whose disk hangs, or cannot keep up with their load.
    pub bad_disks: Members,
    /// Members whose disk is slow, with the duration of each fsync in nanoseconds.
    pub slow_disks: BTreeMap<u32, u64>,
    /// Members whose apply is slow. They count as healthy, but their own clients' writes and reads wait for
    /// it.
    pub busy: Members,
    /// Links (from, to) that carry no packet.
    pub cut: BTreeSet<(u32, u32)>,
    /// Pairs (from, to) where `from` cannot dial `to`, and cannot have kept an earlier connection either.
    pub undialable: BTreeSet<(u32, u32)>,
}

impl Condition {
    /// Adds the faults of `other`.
    pub(super) fn add(&mut self, other: &Self) {
        self.down.extend(&other.down);
        self.bad_disks.extend(&other.bad_disks);
        self.slow_disks.extend(&other.slow_disks);
        self.busy.extend(&other.busy);
        self.cut.extend(&other.cut);
        self.undialable.extend(&other.undialable);
    }

    /// Returns this condition with the disks whose fsyncs take more than `fsync` nanoseconds counted as bad.
    pub(super) fn tolerating(&self, fsync: u64) -> Self {
        let mut condition = self.clone();
        for (member, _) in self.slow_disks.iter().filter(|(_, own)| **own > fsync) {
            condition.slow_disks.remove(member);
            condition.bad_disks.insert(*member);
        }
        condition
    }

    /// Whether `member` runs on a disk that is not bad.
    pub(super) fn is_healthy(&self, member: u32) -> bool {
        !self.down.contains(&member) && !self.bad_disks.contains(&member)
    }

    /// Whether both members run and can dial and reach each other.
    fn are_linked(&self, one: u32, other: u32) -> bool {
        [(one, other), (other, one)].iter().all(|link| {
            !self.down.contains(&link.0) && !self.cut.contains(link) && !self.undialable.contains(link)
        })
    }

    /// Whether a quorum of `voters` has healthy disks and links to each other.
    pub(super) fn has_connected_quorum(&self, voters: &Members) -> bool {
        let healthy: Vec<u32> = voters.iter().copied().filter(|member| self.is_healthy(*member)).collect();
        self.has_clique(&healthy, voters.len() / 2 + 1)
    }

    /// Whether no member can exchange packets with a quorum of `voters`, so that no one can be served.
    pub(super) fn has_lost_quorum(&self, voters: &Members) -> bool {
        let running = || voters.difference(&self.down).copied();
        let is_cut = |one, other| self.cut.contains(&(one, other)) || self.cut.contains(&(other, one));
        running().all(|one| running().filter(|other| !is_cut(one, *other)).count() <= voters.len() / 2)
    }

    /// Whether `size` of `members` are all linked to each other.
    fn has_clique(&self, members: &[u32], size: usize) -> bool {
        size == 0
            || members.iter().enumerate().any(|(place, first)| {
                let later = members[place + 1..].iter().copied();
                let linked: Vec<u32> = later.filter(|other| self.are_linked(*first, *other)).collect();
                self.has_clique(&linked, size - 1)
            })
    }

    /// Returns, for each healthy voter that is linked to a quorum and so can lead, the members that it would
    /// serve: itself, and the voters and replicas linked to it.
    pub(super) fn served_by_each_leader(&self, voters: &Members, replicas: &Members) -> Vec<Members> {
        let leaders = voters.iter().filter(|leader| self.is_healthy(**leader));
        let linked = |leader: &u32| -> Members {
            voters.union(replicas).copied().filter(|other| self.are_linked(*leader, *other)).collect()
        };
        leaders.map(linked).filter(|linked| linked.intersection(voters).count() > voters.len() / 2).collect()
    }
}
