//! Converts the Auth service's requests to changes. Plain-text passwords are left to the caller.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use kelson_proto::etcdserverpb as pb;
use kelson_storage::auth::{Access, AuthChange, Permission, Secret};

use crate::rpc::errors::ClientError;

/// Decodes a `hashedPassword` field, with etcd's error.
pub fn hashed_password(text: &str) -> Result<Secret, ClientError> {
    let hash = STANDARD.decode(text).map_err(|_| ClientError::AuthNoPassword)?;
    Ok(Secret::new(&hash))
}

/// Whether the new user has a password.
pub fn has_password(request: &pb::AuthUserAddRequest) -> bool {
    request.options.is_none_or(|options| !options.no_password)
}

/// A request that is one change, and needs nothing but its own fields for that.
pub trait IntoChange {
    /// Validates and converts the request.
    fn into_change(self) -> Result<AuthChange, ClientError>;
}

macro_rules! into_change {
    ($($type:ty, $request:ident => $change:expr;)*) => {$(
        impl IntoChange for $type {
            fn into_change(self) -> Result<AuthChange, ClientError> {
                let $request = self;
                Ok($change)
            }
        }
    )*};
}

into_change! {
    pb::AuthDisableRequest, _request => AuthChange::Disable;
    pb::AuthUserDeleteRequest, request => AuthChange::UserDelete { user: request.name };
    pb::AuthUserGrantRoleRequest, request => AuthChange::UserGrantRole { user: request.user, role: request.role };
    pb::AuthUserRevokeRoleRequest, request => AuthChange::UserRevokeRole { user: request.name, role: request.role };
    pb::AuthRoleAddRequest, request => AuthChange::RoleAdd { role: request.name };
    pb::AuthRoleDeleteRequest, request => AuthChange::RoleDelete { role: request.role };
    pb::AuthRoleGrantPermissionRequest, request => AuthChange::RoleGrantPermission {
        role: request.name,
        permission: permission(request.perm.ok_or(ClientError::PermissionNotGiven)?)?,
    };
    pb::AuthRoleRevokePermissionRequest, request => AuthChange::RoleRevokePermission {
        role: request.role,
        key: request.key.into(),
        range_end: request.range_end.into(),
    };
}

fn permission(permission: kelson_proto::authpb::Permission) -> Result<Permission, ClientError> {
    Ok(Permission {
        access: Access::of(permission.perm_type).ok_or(ClientError::InvalidAuthMgmt)?,
        key: permission.key.into(),
        range_end: permission.range_end.into(),
    })
}
