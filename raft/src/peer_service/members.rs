//! The receiving end of membership changes, and of the requests of a member that has no ids yet.

use std::io;

use kelson_proto::peer;
use kelson_storage::member::MemberRecord;

use super::PeerService;
use crate::codec::{invalid, log_id_message};
use crate::config::RecoveryRevision;
use crate::error::ChangeError;
use crate::membership::MemberChange;
use crate::membership::rules::Role;
use crate::membership::wire::{request_of, response_message};
use crate::network::frame::{FrameReader, FrameWriter, Kind};
use crate::type_config::log_id;

impl PeerService {
    /// Serves the one membership change that a member sends on a connection to its leader.
    pub(super) async fn serve_change(
        &self,
        mut reader: FrameReader,
        mut writer: FrameWriter,
    ) -> io::Result<()> {
        let frame = reader.require_within(self.context.reply_timeout).await?;
        let response = self.changes.local.execute(&request_of(frame.expect(Kind::Change)?)?).await;
        writer.put(Kind::ChangeReply, &response_message(&response));
        writer.flush_within(self.context.reply_timeout).await
    }

    /// Serves the one request that a member without ids sends on a connection. `is_verified` is whether that
    /// member has a certificate from the peer CA.
    pub(super) async fn serve_join(
        &self,
        mut reader: FrameReader,
        mut writer: FrameWriter,
        is_verified: bool,
    ) -> io::Result<()> {
        let frame = reader.require_within(self.context.reply_timeout).await?;
        if frame.kind == Kind::Cluster {
            writer.put(Kind::ClusterReply, &self.describe().await);
        } else if frame.kind == Kind::Adoption {
            let log_ends = self.changes.config.adopted_log_ends.iter();
            let reply = peer::AdoptionReply {
                cluster_id: self.context.cluster_id,
                member_id: self.context.id,
                log_end: self.changes.config.adopted.map(|end| log_id_message(&log_id(end))),
                log_ends: log_ends.map(|(id, end)| (*id, log_id_message(&log_id(*end)))).collect(),
                state: self.changes.config.adopted_state,
                ..peer::AdoptionReply::default()
            };
            writer.put(Kind::AdoptionReply, &reply);
        } else {
            let message: peer::ChangeRequest = frame.expect(Kind::Change)?;
            let is_ours = message.cluster_id == self.context.cluster_id;
            let change = request_of(message)?.change;
            let changed = match change {
                MemberChange::Replace { .. } if is_ours => {
                    self.replace_by_applicant(change, is_verified).await
                }
                MemberChange::AddVoter { .. } if is_ours => self.add_applicant(change).await,
                _ => {
                    return Err(invalid(
                        "a member without ids can only add itself to this cluster, or replace a member"
                            .to_owned(),
                    ));
                }
            };
            writer.put(Kind::ChangeReply, &response_message(&changed.map(|_| Some(0))));
        }
        writer.flush_within(self.context.reply_timeout).await
    }

    /// Replaces a member by the dialer, which then receives all data without the credentials of any user.
    async fn replace_by_applicant(
        &self,
        change: MemberChange,
        is_verified: bool,
    ) -> Result<Vec<MemberRecord>, ChangeError> {
        if !is_verified && !self.changes.config.allows_self_heal {
            let why = format!(
                "member {:x} runs without --self-heal, and has verified no peer certificate; give all members that flag, or \
                 see docs/recovery/member-down.md#replace-the-member",
                self.context.id
            );
            tracing::warn!(why, "refused to replace a member");
            return Err(ChangeError::FeatureLevel(why));
        }
        self.changes.change(change).await
    }

    async fn add_applicant(&self, change: MemberChange) -> Result<Vec<MemberRecord>, ChangeError> {
        if !self.changes.config.allows_self_add {
            // The one error that travels with its text.
            let why = format!("member {:x} runs without --self-add", self.context.id);
            return Err(ChangeError::FeatureLevel(why));
        }
        self.changes.change(change).await
    }

    /// Describes the cluster, after a read barrier if a quorum responds. A founding member needs a response
    /// without one too, since the quorum may be waiting for it.
    async fn describe(&self) -> peer::ClusterReply {
        let local = &self.changes.local;
        let has_leader = self.changes.leadership.borrow().leader != 0;
        let barrier = tokio::time::timeout(2 * local.election_timeout, self.forwarder.read_index());
        let is_current = has_leader && matches!(barrier.await, Ok(Ok(())));
        let mut membership = self.changes.membership.borrow().clone();
        if membership.log_id().is_none() {
            membership = self.context.directory.members();
        }
        let records = local.store.members();
        let members = membership.nodes().map(|(&id, node)| {
            let record = records.iter().find(|record| record.id == id);
            peer::ClusterMember {
                id,
                name: record.map(|record| record.name.clone()).unwrap_or_default(),
                urls: node.urls.to_vec(),
                is_voter: Role::of(membership.membership(), id) == Some(Role::Voter),
                has_run: self.context.amnesia.has_run(id),
            }
        });
        let applied = local.store.applied();
        let joining = Role::JoiningVoter.members(self.changes.membership.borrow().membership());
        peer::ClusterReply {
            cluster_id: self.context.cluster_id,
            is_current,
            applied: applied.map_or(0, |at| at.index),
            feature_level: local.store.feature_level().number(),
            members: members.collect(),
            applied_term: applied.map(|at| at.term),
            resumed_with: self.changes.config.resumed_with.clone(),
            joining_voters: joining.into_iter().collect(),
            new_revision: match self.changes.config.recovery_revision {
                RecoveryRevision::Given(revision) if revision <= local.store.revision() => revision,
                _ => 0,
            },
            lacks_room: false,
        }
    }
}
