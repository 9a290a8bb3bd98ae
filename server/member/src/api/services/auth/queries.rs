//! The RPCs that read users and roles. Each is linearizable, and checks its caller against the state that it
//! reads.

use std::sync::Arc;

use kelson_proto::{authpb, etcdserverpb as pb};
use kelson_shared::rpc::errors::ClientError;
use kelson_storage::auth::{Access, Auth, Permission, ROOT};

use crate::api::services::ServiceContext;

async fn newest(context: &ServiceContext) -> Result<Arc<Auth>, ClientError> {
    context.read_barrier().await?;
    Ok(context.reader().auth())
}

/// Requires the root role, unless the request `is_own`: about the caller, whose name is passed, or one of its
/// roles.
fn check_root_unless(
    context: &ServiceContext,
    auth: &Auth,
    is_own: impl Fn(&str) -> bool,
) -> Result<(), ClientError> {
    match context.actor() {
        Some(actor) if is_own(&actor.name) && auth.rights(Some(actor)).is_ok() => Ok(()),
        actor => Ok(auth.check_root(actor)?),
    }
}

/// Reports whether auth is enabled, and the auth revision.
pub(crate) async fn status(
    context: &ServiceContext,
    _: pb::AuthStatusRequest,
) -> Result<pb::AuthStatusResponse, ClientError> {
    let auth = newest(context).await?;
    Ok(pb::AuthStatusResponse {
        header: Some(context.header_now()),
        enabled: auth.is_enabled(),
        auth_revision: auth.revision(),
    })
}

/// Lists a user's roles.
pub(crate) async fn user_get(
    context: &ServiceContext,
    request: pb::AuthUserGetRequest,
) -> Result<pb::AuthUserGetResponse, ClientError> {
    let auth = newest(context).await?;
    check_root_unless(context, &auth, |caller| caller == request.name)?;
    Ok(pb::AuthUserGetResponse {
        header: Some(context.header_now()),
        roles: auth.user(&request.name).ok_or(ClientError::UserNotFound)?.roles.clone(),
    })
}

/// Lists the users.
pub(crate) async fn user_list(
    context: &ServiceContext,
    _: pb::AuthUserListRequest,
) -> Result<pb::AuthUserListResponse, ClientError> {
    let auth = newest(context).await?;
    auth.check_root(context.actor())?;
    Ok(pb::AuthUserListResponse {
        header: Some(context.header_now()),
        users: auth.user_names().map(str::to_owned).collect(),
    })
}

/// Lists a role's permissions. As in etcd, the root role shows one on all keys, whatever it was granted.
pub(crate) async fn role_get(
    context: &ServiceContext,
    request: pb::AuthRoleGetRequest,
) -> Result<pb::AuthRoleGetResponse, ClientError> {
    let auth = newest(context).await?;
    let holds_it = |caller: &str| auth.user(caller).is_some_and(|user| user.has_role(&request.role));
    check_root_unless(context, &auth, holds_it)?;
    let role = auth.role(&request.role).ok_or(ClientError::RoleNotFound)?;
    let everything = [Permission { access: Access::ReadWrite, key: Vec::new(), range_end: vec![0] }];
    let permissions = if request.role == ROOT { &everything } else { role.permissions() };
    let message = |permission: &Permission| authpb::Permission {
        perm_type: permission.access as i32,
        key: permission.key.clone().into(),
        range_end: permission.range_end.clone().into(),
    };
    Ok(pb::AuthRoleGetResponse {
        header: Some(context.header_now()),
        perm: permissions.iter().map(message).collect(),
    })
}

/// Lists the roles.
pub(crate) async fn role_list(
    context: &ServiceContext,
    _: pb::AuthRoleListRequest,
) -> Result<pb::AuthRoleListResponse, ClientError> {
    let auth = newest(context).await?;
    auth.check_root(context.actor())?;
    Ok(pb::AuthRoleListResponse {
        header: Some(context.header_now()),
        roles: auth.role_names().map(str::to_owned).collect(),
    })
}
