//! Scenarios of the Auth service. Each leaves auth disabled, and no users or roles.

use std::time::Duration;

use anyhow::ensure;
use kelson_proto::authpb::permission::Type;
use kelson_proto::authpb::{Permission, UserAddOptions};
use kelson_proto::etcdserverpb::auth_client::AuthClient;
use kelson_proto::etcdserverpb::{
    AuthDisableRequest, AuthEnableRequest, AuthRoleAddRequest, AuthRoleDeleteRequest, AuthRoleGetRequest,
    AuthRoleGrantPermissionRequest, AuthRoleListRequest, AuthRoleRevokePermissionRequest, AuthStatusRequest,
    AuthUserAddRequest, AuthUserChangePasswordRequest, AuthUserDeleteRequest, AuthUserGetRequest,
    AuthUserGrantRoleRequest, AuthUserListRequest, AuthUserRevokeRoleRequest, AuthenticateRequest,
};
use tokio::task::JoinSet;

use crate::client::connection::Channel;
use crate::suite::waits::data::CONFIG;
use crate::suite::waits::scenario::{DIRECT, IDLE, Scenario};
use crate::suite::waits::target::Target;
use crate::workload::calls::{get_request, kv, prefix_end, timed, timed_rpc};

/// The name of the user and of the role that auth requires.
const ROOT: &str = "root";
/// The name of an ordinary user and of its role.
const READER: &str = "reader";
const PASSWORD: &str = "benchmark";

#[rustfmt::skip] // One line for each scenario.
pub(super) fn scenarios() -> Vec<Scenario> {
    vec![
        Scenario::steps(["RoleAdd", "RoleGrantPermission", "RoleGet", "RoleList", "RoleRevokePermission", "RoleDelete"], DIRECT, roles),
        Scenario::steps(["UserAdd without a password", "UserGrantRole", "UserGet", "UserList", "UserRevokeRole", "UserDelete"], DIRECT, users),
        Scenario::steps(["UserAdd", "UserChangePassword", "AuthEnable", "Authenticate", "8 concurrent Authenticates", "AuthStatus", "200 gets with a token", "AuthDisable"], IDLE, enabled),
    ]
}

async fn roles(target: &mut Target) -> anyhow::Result<[Duration; 6]> {
    let mut client = AuthClient::new(target.channel.clone());
    let permission = Permission {
        perm_type: Type::Read.into(),
        key: CONFIG.prefix.into(),
        range_end: prefix_end(CONFIG.prefix),
    };
    let (add, _) = timed_rpc(client.role_add(AuthRoleAddRequest { name: READER.into() })).await?;
    let request = AuthRoleGrantPermissionRequest { name: READER.into(), perm: Some(permission.clone()) };
    let (grant, _) = timed_rpc(client.role_grant_permission(request)).await?;
    let (get, role) = timed_rpc(client.role_get(AuthRoleGetRequest { role: READER.into() })).await?;
    ensure!(role.perm == std::slice::from_ref(&permission), "the role has {:?}", role.perm);
    let (list, all) = timed_rpc(client.role_list(AuthRoleListRequest {})).await?;
    ensure!(all.roles == [READER], "the roles are {:?}", all.roles);
    let request = AuthRoleRevokePermissionRequest {
        role: READER.into(),
        key: permission.key,
        range_end: permission.range_end,
    };
    let (revoke, _) = timed_rpc(client.role_revoke_permission(request)).await?;
    let (delete, _) = timed_rpc(client.role_delete(AuthRoleDeleteRequest { role: READER.into() })).await?;
    Ok([add, grant, get, list, revoke, delete])
}

async fn users(target: &mut Target) -> anyhow::Result<[Duration; 6]> {
    let mut client = AuthClient::new(target.channel.clone());
    client.role_add(AuthRoleAddRequest { name: READER.into() }).await?;
    let request = AuthUserAddRequest {
        name: READER.into(),
        options: Some(UserAddOptions { no_password: true }),
        ..AuthUserAddRequest::default()
    };
    let (add, _) = timed_rpc(client.user_add(request)).await?;
    let (grant, _) = timed_rpc(client.user_grant_role(own_role(READER))).await?;
    let (get, user) = timed_rpc(client.user_get(AuthUserGetRequest { name: READER.into() })).await?;
    ensure!(user.roles == [READER], "the user has {:?}", user.roles);
    let (list, all) = timed_rpc(client.user_list(AuthUserListRequest {})).await?;
    ensure!(all.users == [READER], "the users are {:?}", all.users);
    let request = AuthUserRevokeRoleRequest { name: READER.into(), role: READER.into() };
    let (revoke, _) = timed_rpc(client.user_revoke_role(request)).await?;
    let (delete, _) = timed_rpc(client.user_delete(AuthUserDeleteRequest { name: READER.into() })).await?;
    client.role_delete(AuthRoleDeleteRequest { role: READER.into() }).await?;
    Ok([add, grant, get, list, revoke, delete])
}

async fn enabled(target: &mut Target) -> anyhow::Result<[Duration; 8]> {
    let mut client = AuthClient::new(target.channel.clone());
    client.role_add(AuthRoleAddRequest { name: ROOT.into() }).await?;
    let request = AuthUserAddRequest {
        name: ROOT.into(),
        password: "replaced".into(),
        ..AuthUserAddRequest::default()
    };
    let (add, _) = timed_rpc(client.user_add(request)).await?;
    let request = AuthUserChangePasswordRequest {
        name: ROOT.into(),
        password: PASSWORD.into(),
        ..AuthUserChangePasswordRequest::default()
    };
    let (change, _) = timed_rpc(client.user_change_password(request)).await?;
    client.user_grant_role(own_role(ROOT)).await?;
    let (enable, _) = timed_rpc(client.auth_enable(AuthEnableRequest {})).await?;

    let (one_login, token) = timed(authenticate(target.channel.clone())).await?;
    let logins: JoinSet<_> = (0..8).map(|_| authenticate(target.channel.clone())).collect();
    let (many_logins, _): (_, Vec<_>) =
        timed(async { logins.join_all().await.into_iter().collect() }).await?;
    let (status, auth) = timed_rpc(client.auth_status(with_token(AuthStatusRequest {}, &token)?)).await?;
    ensure!(auth.enabled, "auth is disabled");
    let mut gets = Duration::ZERO;
    for index in 0..200 {
        let request = with_token(get_request(CONFIG.key(index % CONFIG.keys)), &token)?;
        let (time, response) = timed_rpc(kv(&target.channel).range(request)).await?;
        target.data.check(CONFIG, 1, &response.kvs, 1)?;
        gets += time;
    }

    let (disable, _) = timed_rpc(client.auth_disable(with_token(AuthDisableRequest {}, &token)?)).await?;
    client.user_delete(AuthUserDeleteRequest { name: ROOT.into() }).await?;
    client.role_delete(AuthRoleDeleteRequest { role: ROOT.into() }).await?;
    Ok([add, change, enable, one_login, many_logins, status, gets, disable])
}

/// Returns the request that grants the user `name` the role of the same name.
fn own_role(name: &str) -> AuthUserGrantRoleRequest {
    AuthUserGrantRoleRequest { user: name.into(), role: name.into() }
}

/// Returns a token of the root user.
async fn authenticate(channel: Channel) -> anyhow::Result<String> {
    let request = AuthenticateRequest { name: ROOT.into(), password: PASSWORD.into() };
    let token = AuthClient::new(channel).authenticate(request).await?.into_inner().token;
    ensure!(!token.is_empty(), "the token is empty");
    Ok(token)
}

fn with_token<T>(message: T, token: &str) -> anyhow::Result<tonic::Request<T>> {
    let mut request = tonic::Request::new(message);
    request.metadata_mut().insert("token", token.parse()?);
    Ok(request)
}
