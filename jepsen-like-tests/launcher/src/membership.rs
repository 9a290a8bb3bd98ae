//! The RPCs that change the membership or the cluster version, and the flags of a member that joins.

use kelson_ports::free_ports;
use kelson_proto::etcdserverpb::{self as pb, downgrade_request::DowngradeAction};
use tonic::{Response, Status};

use crate::Client;

impl Client {
    /// Returns the id of the member that this client talks to.
    pub async fn member_id(&self) -> u64 {
        let status = self.status().await.expect("status succeeds");
        status.header.expect("header").member_id
    }

    /// Calls MemberAdd for a voter with these peer URLs.
    pub async fn add_voter(&self, urls: &[&str]) -> Result<pb::MemberAddResponse, Status> {
        self.add_member(urls, false).await
    }

    /// Calls MemberAdd for a learner with these peer URLs.
    pub async fn add_learner(&self, urls: &[&str]) -> Result<pb::MemberAddResponse, Status> {
        self.add_member(urls, true).await
    }

    async fn add_member(&self, urls: &[&str], is_learner: bool) -> Result<pb::MemberAddResponse, Status> {
        let request = pb::MemberAddRequest { peer_ur_ls: owned(urls), is_learner };
        self.cluster().member_add(request).await.map(Response::into_inner)
    }

    /// Calls MemberPromote.
    pub async fn promote_member(&self, id: u64) -> Result<pb::MemberPromoteResponse, Status> {
        let request = pb::MemberPromoteRequest { id };
        self.cluster().member_promote(request).await.map(Response::into_inner)
    }

    /// Calls MemberRemove.
    pub async fn remove_member(&self, id: u64) -> Result<pb::MemberRemoveResponse, Status> {
        let request = pb::MemberRemoveRequest { id };
        self.cluster().member_remove(request).await.map(Response::into_inner)
    }

    /// Calls MemberUpdate.
    pub async fn update_member(&self, id: u64, urls: &[&str]) -> Result<pb::MemberUpdateResponse, Status> {
        let request = pb::MemberUpdateRequest { id, peer_ur_ls: owned(urls) };
        self.cluster().member_update(request).await.map(Response::into_inner)
    }

    /// Calls Downgrade.
    pub async fn downgrade(
        &self,
        action: DowngradeAction,
        version: &str,
    ) -> Result<pb::DowngradeResponse, Status> {
        let request = pb::DowngradeRequest { action: action.into(), version: version.to_owned() };
        self.maintenance().downgrade(request).await.map(Response::into_inner)
    }
}

fn owned(urls: &[&str]) -> Vec<String> {
    urls.iter().map(|url| (*url).to_owned()).collect()
}

/// Returns a loopback URL on which no process listens.
pub fn unused_url() -> String {
    format!("http://127.0.0.1:{}", free_ports(1).expect("a machine has free ports")[0])
}

/// Returns the id that MemberAdd has assigned.
pub fn added_id(added: &pb::MemberAddResponse) -> u64 {
    added.member.as_ref().expect("the new member").id
}

/// Returns the ids of `members`, in the order of the list.
pub fn ids(members: &[pb::Member]) -> Vec<u64> {
    members.iter().map(|member| member.id).collect()
}

/// Returns the value of `--initial-cluster` for the added member, which is to be called `name`.
pub fn initial_cluster(added: &pb::MemberAddResponse, name: &str) -> String {
    let entry = |member: &pb::Member| {
        let name = if member.id == added_id(added) { name } else { &member.name };
        format!("{name}={}", member.peer_ur_ls[0])
    };
    added.members.iter().map(entry).collect::<Vec<_>>().join(",")
}
