//! The RPCs that change users, roles and the switch. Passwords are hashed here, so only hashes enter the log.
//! Apply validates each change and checks its caller.

use kelson_proto::etcdserverpb::{self as pb, ResponseHeader};
use kelson_shared::base::key_text::{ascii, bounded};
use kelson_shared::rpc::convert::auth::{IntoChange, has_password, hashed_password};
use kelson_shared::rpc::errors::{ClientError, Code};
use kelson_storage::auth::AuthChange;
use kelson_storage::command::Command;
use prost::Message;
use tracing::info;

use crate::api::services::Call;
use crate::security::auth::new_token_key;

/// Characters of a change that the log shows.
const DESCRIPTION_CHARS_MAX: usize = 512;

/// Defines the handlers whose request converts to a change by itself.
macro_rules! handlers {
    ($($(#[$doc:meta])* $name:ident($request:ident) -> $response:ident;)*) => {$(
        $(#[$doc])*
        pub(crate) async fn $name(call: &Call, request: pb::$request) -> Result<pb::$response, ClientError> {
            call.check_request_size(request.encoded_len())?;
            let header = propose(call, request.into_change()?).await?;
            Ok(pb::$response { header })
        }
    )*};
}

handlers! {
    /// Disables auth, which voids all tokens.
    disable(AuthDisableRequest) -> AuthDisableResponse;
    /// Deletes a user.
    user_delete(AuthUserDeleteRequest) -> AuthUserDeleteResponse;
    /// Grants a role to a user.
    user_grant_role(AuthUserGrantRoleRequest) -> AuthUserGrantRoleResponse;
    /// Revokes a role from a user.
    user_revoke_role(AuthUserRevokeRoleRequest) -> AuthUserRevokeRoleResponse;
    /// Adds a role without permissions.
    role_add(AuthRoleAddRequest) -> AuthRoleAddResponse;
    /// Deletes a role and revokes it from all users.
    role_delete(AuthRoleDeleteRequest) -> AuthRoleDeleteResponse;
    /// Grants a permission to a role.
    role_grant_permission(AuthRoleGrantPermissionRequest) -> AuthRoleGrantPermissionResponse;
    /// Revokes a permission from a role.
    role_revoke_permission(AuthRoleRevokePermissionRequest) -> AuthRoleRevokePermissionResponse;
}

/// Enables auth. It needs a user `root` with the role `root`.
pub(crate) async fn enable(
    call: &Call,
    _: pb::AuthEnableRequest,
) -> Result<pb::AuthEnableResponse, ClientError> {
    let token_key = Some(new_token_key()?);
    let header = propose(call, AuthChange::Enable { token_key }).await?;
    Ok(pb::AuthEnableResponse { header })
}

/// Adds a user. As in etcd, `hashedPassword` is ignored.
pub(crate) async fn user_add(
    call: &Call,
    request: pb::AuthUserAddRequest,
) -> Result<pb::AuthUserAddResponse, ClientError> {
    call.check_request_size(request.encoded_len())?;
    let hash = if has_password(&request) {
        Some(call.authenticator.passwords.hash(call.waiter(), request.password, None).await?)
    } else {
        None
    };
    let user = request.name;
    let header = propose(call, AuthChange::UserAdd { user, hash }).await?;
    Ok(pb::AuthUserAddResponse { header })
}

/// Changes a user's password, which voids the user's tokens. Without a password, `hashedPassword` is stored
/// as it is.
pub(crate) async fn user_change_password(
    call: &Call,
    request: pb::AuthUserChangePasswordRequest,
) -> Result<pb::AuthUserChangePasswordResponse, ClientError> {
    call.check_request_size(request.encoded_len())?;
    let is_given = !(request.password.is_empty() && request.hashed_password.is_empty());
    check_password_change(call, &request.name, is_given).await?;
    let hash = if request.password.is_empty() {
        hashed_password(&request.hashed_password)?
    } else {
        let current = (call.reader().auth().user(&request.name)).and_then(|user| user.hash.clone());
        call.authenticator.passwords.hash(call.waiter(), request.password, current).await?
    };
    let user = request.name;
    let header = propose(call, AuthChange::UserChangePassword { user, hash }).await?;
    Ok(pb::AuthUserChangePasswordResponse { header })
}

/// Refuses a change after which the new password would not work. Apply would succeed, as etcd does, and must
/// keep doing so for the entries of existing logs.
async fn check_password_change(call: &Call, name: &str, is_given: bool) -> Result<(), ClientError> {
    // The user may just have been added or replaced through another member.
    call.read_barrier().await?;
    let logs_in = (call.reader().auth().user(name)).map(|user| user.hash.is_some());
    match (logs_in, is_given) {
        (Some(false), true) => Err(ClientError::other(
            Code::FailedPrecondition,
            "etcdserver: the user was added with --no-password, and cannot get a password; delete the user and add it \
             again, or, for root while auth is enabled, use `kelson reset-root-password`",
        )),
        (Some(true), false) => Err(ClientError::other(
            Code::InvalidArgument,
            "etcdserver: the new password is empty, so the user could not log in",
        )),
        _ => Ok(()),
    }
}

async fn propose(call: &Call, change: AuthChange) -> Result<Option<ResponseHeader>, ClientError> {
    // `Debug` hides the hashes and the key.
    let description: String = format!("{change:?}").chars().take(DESCRIPTION_CHARS_MAX).collect();
    let (header, _) = call.propose(Command::Auth(Box::new(change))).await?;
    let by = call.actor().map(|actor| bounded(&*actor.name));
    info!(change = ascii(&description), by, "changed users or roles");
    Ok(Some(header))
}
