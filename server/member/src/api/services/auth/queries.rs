//! The RPCs that read users and roles. Each is linearizable, and checks its caller against the state that it
//! reads.

use std::sync::Arc;

use kelson_proto::{authpb, etcdserverpb as pb};
use kelson_shared::rpc::errors::ClientError;
use kelson_storage::auth::{Access, Auth, Permission, ROOT};

use crate::api::services::Call;

async fn newest(call: &Call) -> Result<Arc<Auth>, ClientError> {
    call.read_barrier().await?;
    Ok(call.reader().auth())
}

/// Requires the root role, unless the request `is_own`: about the caller, whose name is passed, or one of its
/// roles.
fn check_root_unless(call: &Call, auth: &Auth, is_own: impl Fn(&str) -> bool) -> Result<(), ClientError> {
    match call.actor() {
        Some(actor) if is_own(&actor.name) && auth.rights(Some(actor)).is_ok() => Ok(()),
        actor => Ok(auth.check_root(actor)?),
    }
}

/// Reports whether auth is enabled, and the auth revision.
pub(crate) async fn status(
    call: &Call,
    _: pb::AuthStatusRequest,
) -> Result<pb::AuthStatusResponse, ClientError> {
    let auth = newest(call).await?;
    Ok(pb::AuthStatusResponse {
        header: Some(call.header_now()),
        enabled: auth.is_enabled(),
        auth_revision: auth.revision(),
    })
}

/// Lists a user's roles.
pub(crate) async fn user_get(
    call: &Call,
    request: pb::AuthUserGetRequest,
) -> Result<pb::AuthUserGetResponse, ClientError> {
    let auth = newest(call).await?;
    check_root_unless(call, &auth, |caller| caller == request.name)?;
    Ok(pb::AuthUserGetResponse {
        header: Some(call.header_now()),
        roles: auth.user(&request.name).ok_or(ClientError::UserNotFound)?.roles.clone(),
    })
}

/// Lists the users.
pub(crate) async fn user_list(
    call: &Call,
    _: pb::AuthUserListRequest,
) -> Result<pb::AuthUserListResponse, ClientError> {
    let auth = newest(call).await?;
    auth.check_root(call.actor())?;
    Ok(pb::AuthUserListResponse {
        header: Some(call.header_now()),
        users: auth.user_names().map(str::to_owned).collect(),
    })
}

/// Lists a role's permissions. As in etcd, the root role shows one on all keys, whatever it was granted.
pub(crate) async fn role_get(
    call: &Call,
    request: pb::AuthRoleGetRequest,
) -> Result<pb::AuthRoleGetResponse, ClientError> {
    let auth = newest(call).await?;
    let holds_it = |caller: &str| auth.user(caller).is_some_and(|user| user.has_role(&request.role));
    check_root_unless(call, &auth, holds_it)?;
    let role = auth.role(&request.role).ok_or(ClientError::RoleNotFound)?;
    let everything = [Permission { access: Access::ReadWrite, key: Vec::new(), range_end: vec![0] }];
    let permissions = if request.role == ROOT { &everything } else { role.permissions() };
    let message = |permission: &Permission| authpb::Permission {
        perm_type: permission.access as i32,
        key: permission.key.clone().into(),
        range_end: permission.range_end.clone().into(),
    };
    Ok(pb::AuthRoleGetResponse {
        header: Some(call.header_now()),
        perm: permissions.iter().map(message).collect(),
    })
}

/// Lists the roles.
pub(crate) async fn role_list(
    call: &Call,
    _: pb::AuthRoleListRequest,
) -> Result<pb::AuthRoleListResponse, ClientError> {
    let auth = newest(call).await?;
    auth.check_root(call.actor())?;
    Ok(pb::AuthRoleListResponse {
        header: Some(call.header_now()),
        roles: auth.role_names().map(str::to_owned).collect(),
    })
}
