//! [`ChangeOrigin`]: the side of a membership change on the member that a client asked.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use kelson_storage::member::MemberRecord;
use tokio::sync::watch;

use super::leader::MemberChanges;
use super::rules::{Role, Roster};
use super::wire::{request_message, response_of};
use super::{MemberChange, Request, Response};
use crate::config::NodeConfig;
use crate::election::leadership::Leadership;
use crate::error::ChangeError;
use crate::network::connection::Connection;
use crate::network::frame::{Kind, Purpose};
use crate::type_config::StoredMembership;

/// Time for which a peer must have been connected to count as healthy. Source: etcd's `HealthInterval`.
const HEALTHY_AFTER: Duration = Duration::from_secs(5);

/// Pause before a change is sent again to the same leader.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// Takes the membership changes of this member's clients to the leader.
pub(crate) struct ChangeOrigin {
    /// This member's side as the leader, whose view of the node this shares.
    pub(crate) local: Arc<MemberChanges>,
    pub(crate) config: NodeConfig,
    pub(crate) leadership: watch::Receiver<Leadership>,
    /// The applied membership.
    pub(crate) membership: watch::Receiver<Arc<StoredMembership>>,
    /// Held while a change is with the leader, so that this member opens one connection at most.
    pub(crate) one_at_a_time: tokio::sync::Mutex<()>,
}

impl ChangeOrigin {
    /// Returns the applied members as clients see them, with a joining voter as a voter.
    pub(crate) fn members(&self) -> Vec<MemberRecord> {
        let joining = Role::JoiningVoter.members(self.membership.borrow().membership());
        let mut members = self.local.store.members();
        for member in &mut members {
            member.is_learner &= !joining.contains(&member.id);
        }
        members
    }

    /// Makes `change` within [`MemberChanges::time_limit`], and returns the members after it.
    pub(crate) async fn change(&self, change: MemberChange) -> Result<Vec<MemberRecord>, ChangeError> {
        let context = &self.local.context;
        self.check(&change)?;
        let removes_self = change == MemberChange::Remove { id: context.id };
        let changing = async {
            // Boxed, because the type of this future would exceed the default recursion limit in callers'
            // crates.
            let sending: BoxFuture<'_, _> = Box::pin(self.send_until_answered(change));
            let index = sending.await?;
            // The leader does not replicate a member's removal to that member.
            if removes_self {
                context.directory.declare_removed();
                return Ok(());
            }
            let mut applied = self.local.applied.clone();
            let seen = applied.wait_for(|(at, _)| at.is_some_and(|at| at.index >= index));
            seen.await.map(drop).map_err(|_| ChangeError::Stopped)
        };
        tokio::select! {
            biased;
            changed = changing => changed?,
            () = context.directory.removed() => removes_self.then_some(()).ok_or(ChangeError::Stopped)?,
            () = self.local.out_of_time() => return Err(ChangeError::Timeout),
        }
        let mut members = self.members();
        members.retain(|member| !removes_self || member.id != context.id);
        Ok(members)
    }

    /// Makes the checks that etcd makes on the member that is asked. They need no quorum.
    fn check(&self, change: &MemberChange) -> Result<(), ChangeError> {
        let (context, store) = (&self.local.context, &self.local.store);
        if matches!(change, MemberChange::Remove { id } if store.is_removed(*id)) {
            return Err(ChangeError::NotFound);
        }
        if !self.config.strict_reconfig_check {
            return Ok(());
        }
        let contacts = context.directory.contacts().borrow().clone();
        let connected_for = |time: Duration| -> BTreeSet<u64> {
            let peers = contacts.iter().filter(|(_, contact)| contact.since.elapsed() >= time);
            peers.map(|(id, _)| *id).chain([context.id]).collect()
        };
        let roster = Roster::new(self.membership.borrow().clone(), store, connected_for(Duration::ZERO));
        let checked = roster.check_strictly(change, &connected_for(HEALTHY_AFTER));
        if let Err(error) = &checked {
            let message = match (change, error) {
                (MemberChange::Promote { .. }, _) => {
                    "rejecting member promote request; not enough healthy members"
                }
                (MemberChange::AddVoter { .. } | MemberChange::AddLearner { .. }, ChangeError::Unhealthy) => {
                    "rejecting member add request; local member has not been connected to majority peers, \
                     reconfigure breaks active quorum"
                }
                (MemberChange::AddVoter { .. }, _) => {
                    "rejecting member add request; not enough healthy members"
                }
                (_, ChangeError::Unhealthy) => {
                    "rejecting member remove request; local member has not been connected to all peers, \
                     reconfigure breaks active quorum"
                }
                _ => "rejecting member remove request; not enough healthy members",
            };
            tracing::warn!("local-member-id" = format!("{:x}", context.id), %error, "{message}");
        }
        checked
    }

    /// Sends the change to each leader in turn until one makes or refuses it. Returns its log index.
    async fn send_until_answered(&self, change: MemberChange) -> Result<u64, ChangeError> {
        let _turn = self.one_at_a_time.lock().await;
        let mut request = Request {
            change,
            strict: self.config.strict_reconfig_check,
            max_learners: self.config.max_learners,
            is_repeat: false,
        };
        let mut leadership = self.leadership.clone();
        loop {
            let known = leadership.wait_for(|now| now.leader != 0).await.map(|now| now.leader);
            let leader = known.map_err(|_| ChangeError::Stopped)?;
            let attempt = async {
                let response = self.send(leader, &request).await.unwrap_or_else(|error| {
                    tracing::debug!(%error, "cannot send a membership change to the leader");
                    Ok(None)
                });
                if response == Ok(None) {
                    tokio::time::sleep(RETRY_PAUSE).await;
                }
                response
            };
            tokio::select! {
                biased;
                response = attempt => if let Some(index) = response? { return Ok(index) },
                changed = leadership.changed() => changed.map_err(|_| ChangeError::Stopped)?,
            }
            request.is_repeat = true;
        }
    }

    async fn send(&self, leader: u64, request: &Request) -> io::Result<Response> {
        let context = &self.local.context;
        if leader == context.id {
            return Ok(self.local.execute(request).await);
        }
        let mut connection = Connection::connect(context, leader, Purpose::Members).await?;
        connection.stop_counting();
        let (message, timeout) = (request_message(request), self.local.time_limit());
        let reply = connection.call(Kind::Change, &message, Kind::ChangeReply, timeout).await?;
        Ok(response_of(reply))
    }
}
