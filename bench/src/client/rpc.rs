//! Single RPCs that several workloads need: reading the current revision, compaction, a backup and enabling
//! auth.

use anyhow::Context;
use kelson_proto::authpb::UserAddOptions;
use kelson_proto::etcdserverpb::auth_client::AuthClient;
use kelson_proto::etcdserverpb::kv_client::KvClient;
use kelson_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use kelson_proto::etcdserverpb::{
    AuthEnableRequest, AuthRoleAddRequest, AuthUserAddRequest, AuthUserGrantRoleRequest, CompactionRequest,
    RangeRequest, SnapshotRequest,
};

use super::connection::Channel;

/// The present revision.
pub async fn revision(channel: &Channel) -> anyhow::Result<i64> {
    let probe = RangeRequest { key: "bench".into(), ..RangeRequest::default() };
    let reply = KvClient::new(channel.clone()).range(probe).await?.into_inner();
    Ok(reply.header.context("a reply without a header")?.revision)
}

/// Compacts at the present revision and returns when the server has answered.
pub async fn compact_everything(channel: &Channel) -> anyhow::Result<()> {
    compact(channel, revision(channel).await?).await
}

/// Compacts at `revision` and returns when the server has answered.
pub async fn compact(channel: &Channel, revision: i64) -> anyhow::Result<()> {
    let request = CompactionRequest { revision, physical: false };
    KvClient::new(channel.clone()).compact(request).await?;
    Ok(())
}

/// Receives a snapshot as `etcdctl snapshot save` does, and discards it. Returns its size in bytes.
pub async fn backup(channel: &Channel) -> anyhow::Result<u64> {
    let mut client = MaintenanceClient::new(channel.clone());
    let mut blobs = client.snapshot(SnapshotRequest {}).await?.into_inner();
    let mut bytes = 0;
    while let Some(response) = blobs.message().await? {
        bytes += response.blob.len() as u64;
    }
    Ok(bytes)
}

/// Enables auth. `user` gets the root role, as kube-apiserver's user must in order to compact.
pub async fn enable_auth(channel: &Channel, user: &str) -> anyhow::Result<()> {
    let mut client = AuthClient::new(channel.clone());
    client.role_add(AuthRoleAddRequest { name: "root".into() }).await?;
    for name in ["root", user] {
        let add = AuthUserAddRequest {
            name: name.into(),
            options: Some(UserAddOptions { no_password: true }),
            ..AuthUserAddRequest::default()
        };
        client.user_add(add).await?;
        let grant = AuthUserGrantRoleRequest { user: name.into(), role: "root".into() };
        client.user_grant_role(grant).await?;
    }
    client.auth_enable(AuthEnableRequest {}).await?;
    Ok(())
}
