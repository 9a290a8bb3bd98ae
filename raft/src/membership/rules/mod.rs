//! [`Roster`]: the rules that decide whether a membership change is valid and safe. No I/O.
//!
//! The checks and their order are etcd's (`mayAddMember`, `mayRemoveMember` and
//! `ValidateConfigurationChange`).
//!
//! With `--strict-reconfig-check`, a change is refused in these cases:
//!
//! * It adds, promotes or removes a voter, and fewer than a quorum of the resulting voters have ever started.
//!   One member may always grow to two.
//! * It adds a member, and fewer voters than the enlarged cluster's quorum are connected, unless the cluster
//!   has only one voter.
//! * It removes a running voter, and fewer than a quorum of the remaining voters are connected.
//!
//! No setting allows the removal of the last voter.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use kelson_storage::mutant;
use kelson_storage::store::StoreReader;

use super::{MemberChange, Request};
use crate::config::MEMBERS_MAX;
use crate::error::ChangeError;
use crate::type_config::{Membership, PeerNode, StoredMembership};

/// What a member is to Raft and to clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    Voter,
    /// A learner to Raft, and a voter to clients.
    JoiningVoter,
    Learner,
}

impl Role {
    /// Returns the role of `id`, or `None` if it is not a member.
    pub(crate) fn of(membership: &Membership, id: u64) -> Option<Self> {
        let node = membership.get_node(&id)?;
        Some(if membership.get_joint_config().iter().any(|voters| voters.contains(&id)) {
            Self::Voter
        } else if node.wants_vote {
            Self::JoiningVoter
        } else {
            Self::Learner
        })
    }

    /// Returns the ids of the members in this role.
    pub(crate) fn members(self, membership: &Membership) -> BTreeSet<u64> {
        let ids = membership.nodes().map(|(id, _)| *id);
        ids.filter(|id| Self::of(membership, *id) == Some(self)).collect()
    }
}

/// A membership, and what one member knows about its members.
pub(crate) struct Roster {
    pub(crate) membership: Arc<StoredMembership>,
    /// The members that have published a name.
    pub(crate) started: BTreeSet<u64>,
    pub(crate) removed: BTreeSet<u64>,
    /// The members that are connected, including the one that checks.
    pub(crate) connected: BTreeSet<u64>,
}

pub(crate) fn quorum(voters: usize) -> usize {
    voters / 2 + 1
}

impl Roster {
    /// Combines `membership` with the names and removed ids in `store`.
    pub(crate) fn new(
        membership: Arc<StoredMembership>,
        store: &StoreReader,
        connected: BTreeSet<u64>,
    ) -> Self {
        let published = store.members().into_iter().filter(|member| !member.name.is_empty());
        Self {
            membership,
            started: published.map(|member| member.id).collect(),
            removed: store.removed_members().into_iter().collect(),
            connected,
        }
    }

    fn role(&self, id: u64) -> Option<Role> {
        Role::of(self.membership.membership(), id)
    }

    fn in_role(&self, role: Role) -> BTreeSet<u64> {
        role.members(self.membership.membership())
    }

    /// Whether `change` removes a connected voter. Removing any other member cannot cost the quorum.
    pub(super) fn removes_running_voter(&self, change: &MemberChange) -> bool {
        matches!(change, MemberChange::Remove { id } if self.role(*id) == Some(Role::Voter) && self.connected.contains(id))
    }

    /// Makes the checks of `--strict-reconfig-check`: enough of the resulting voters must have started, and
    /// must be among `healthy`.
    pub(crate) fn check_strictly(
        &self,
        change: &MemberChange,
        healthy: &BTreeSet<u64>,
    ) -> Result<(), ChangeError> {
        let mut voters = self.in_role(Role::Voter);
        let require = |among: &BTreeSet<u64>, voters: &BTreeSet<u64>, needed, error| {
            (voters.intersection(among).count() >= needed).then_some(()).ok_or(error)
        };
        match *change {
            // A repeat must reach the leader, and not fail on account of the member that it has added.
            MemberChange::AddVoter { id, .. } | MemberChange::AddLearner { id, .. }
                if self.role(id).is_none() =>
            {
                voters.extend(self.in_role(Role::JoiningVoter));
                // One member may always grow to two.
                let needed = if voters.len() == 1 { 1 } else { quorum(voters.len() + 1) };
                if matches!(change, MemberChange::AddVoter { .. }) {
                    require(&self.started, &voters, needed, ChangeError::NotEnoughStarted)?;
                }
                require(healthy, &voters, needed, ChangeError::Unhealthy)
            }
            MemberChange::Promote { id } if self.role(id) == Some(Role::Learner) => {
                require(&self.started, &voters, quorum(voters.len() + 1) - 1, ChangeError::NotEnoughStarted)
            }
            MemberChange::Remove { id } | MemberChange::Replace { old: id, .. } if voters.remove(&id) => {
                let needed = quorum(voters.len());
                require(&self.started, &voters, needed, ChangeError::NotEnoughStarted)?;
                if self.removes_running_voter(change) {
                    require(healthy, &voters, needed, ChangeError::Unhealthy)?;
                }
                Ok(())
            }
            _ => Ok(()),
        }
    }

    /// Returns the membership after the change, or `None` if the change is already made.
    pub(crate) fn next(&self, request: &Request) -> Result<Option<Membership>, ChangeError> {
        let mut draft = Draft::of(self.membership.membership());
        let (id, is_repeat) = (request.change.id(), request.is_repeat);
        match &request.change {
            MemberChange::AddVoter { .. }
            | MemberChange::AddLearner { .. }
            | MemberChange::Replace { .. }
                if self.role(id).is_some() || self.removed.contains(&id) =>
            {
                return is_repeat.then_some(None).ok_or(ChangeError::IdExists);
            }
            MemberChange::AddVoter { peer_urls, .. } => draft.add(id, peer_urls, true)?,
            MemberChange::AddLearner { peer_urls, .. } => {
                draft.add(id, peer_urls, false)?;
                if self.in_role(Role::Learner).len() as u64 >= request.max_learners {
                    return Err(ChangeError::TooManyLearners);
                }
            }
            MemberChange::Replace { old, peer_urls, .. } => {
                let role = self.role(*old).ok_or(ChangeError::NotFound)?;
                if self.connected.contains(old) {
                    return Err(ChangeError::StillRunning);
                }
                draft.remove(*old);
                draft.add(id, peer_urls, role != Role::Learner)?;
            }
            MemberChange::Promote { .. } => match self.role(id).ok_or(ChangeError::NotFound)? {
                Role::Learner => _ = draft.voters.insert(id),
                Role::Voter if is_repeat => return Ok(None),
                Role::Voter | Role::JoiningVoter => return Err(ChangeError::NotLearner),
            },
            MemberChange::Remove { .. } => match self.role(id) {
                Some(_) => draft.remove(id),
                None if is_repeat && self.removed.contains(&id) => return Ok(None),
                None => return Err(ChangeError::NotFound),
            },
            MemberChange::Update { peer_urls, .. } => {
                let node = draft.nodes.remove(&id).ok_or(ChangeError::NotFound)?;
                if *node.urls == **peer_urls {
                    return Ok(None);
                }
                // Mutant: a learner whose URLs change is taken for a voter.
                draft.add(id, peer_urls, node.wants_vote || mutant!("update-promotes-learner"))?;
            }
        }
        draft.finish().map(Some)
    }

    /// Returns the membership in which the joining voter `id` votes, or `None` if there is no such member.
    pub(crate) fn with_vote_of(&self, id: u64) -> Option<Membership> {
        if self.role(id) != Some(Role::JoiningVoter) {
            return None;
        }
        let mut draft = Draft::of(self.membership.membership());
        draft.voters.insert(id);
        draft.finish().ok()
    }
}

/// A membership that is being changed. Kelson never writes a joint one.
struct Draft {
    voters: BTreeSet<u64>,
    nodes: BTreeMap<u64, PeerNode>,
}

impl Draft {
    fn of(membership: &Membership) -> Self {
        Self {
            voters: membership.voter_ids().collect(),
            nodes: membership.nodes().map(|(id, node)| (*id, node.clone())).collect(),
        }
    }

    fn add(&mut self, id: u64, urls: &[String], wants_vote: bool) -> Result<(), ChangeError> {
        let mut taken = self.nodes.values().flat_map(|node| node.urls.iter());
        if taken.any(|url| urls.contains(url)) {
            return Err(ChangeError::PeerUrlExists);
        }
        if self.nodes.len() >= MEMBERS_MAX {
            return Err(ChangeError::TooManyMembers);
        }
        let urls = urls.into();
        self.nodes.insert(id, PeerNode { urls, wants_vote });
        Ok(())
    }

    fn remove(&mut self, id: u64) {
        self.voters.remove(&id);
        self.nodes.remove(&id);
    }

    fn finish(self) -> Result<Membership, ChangeError> {
        if self.voters.is_empty() {
            return Err(ChangeError::NotEnoughStarted);
        }
        Membership::new(vec![self.voters], self.nodes).map_err(|_| ChangeError::NotFound)
    }
}

#[cfg(test)]
mod tests;
