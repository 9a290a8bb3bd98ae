//! The encoding of an [`AuthChange`]: `change u8 | fields in declaration order`. An optional field starts
//! with a flag.

use bytes::{BufMut, BytesMut};

use super::{DecodeError, Decoded, Input, put_bytes};
use crate::command::Operation;
use crate::command::auth::{Access, AuthChange, Permission, Secret};

const ENABLE: u8 = 1;
const DISABLE: u8 = 2;
const SET_TOKEN_KEY: u8 = 3;
const USER_ADD: u8 = 4;
const USER_DELETE: u8 = 5;
const USER_CHANGE_PASSWORD: u8 = 6;
const USER_GRANT_ROLE: u8 = 7;
const USER_REVOKE_ROLE: u8 = 8;
const ROLE_ADD: u8 = 9;
const ROLE_DELETE: u8 = 10;
const ROLE_GRANT_PERMISSION: u8 = 11;
const ROLE_REVOKE_PERMISSION: u8 = 12;
const DISCARD_TOKEN_KEY: u8 = 13;
const USER_SET_PASSWORD: u8 = 14;

/// Returns the operation of the change whose encoding begins with `number`.
pub(super) fn operation_of(number: u8) -> Option<Operation> {
    Some(match number {
        ENABLE => Operation::AuthEnable,
        DISABLE => Operation::AuthDisable,
        SET_TOKEN_KEY | DISCARD_TOKEN_KEY => Operation::AuthTokenKeySet,
        USER_ADD => Operation::AuthUserAdd,
        USER_DELETE => Operation::AuthUserDelete,
        USER_CHANGE_PASSWORD | USER_SET_PASSWORD => Operation::AuthUserChangePassword,
        USER_GRANT_ROLE => Operation::AuthUserGrantRole,
        USER_REVOKE_ROLE => Operation::AuthUserRevokeRole,
        ROLE_ADD => Operation::AuthRoleAdd,
        ROLE_DELETE => Operation::AuthRoleDelete,
        ROLE_GRANT_PERMISSION => Operation::AuthRoleGrantPermission,
        ROLE_REVOKE_PERMISSION => Operation::AuthRoleRevokePermission,
        _ => return None,
    })
}

pub(super) fn put_change(out: &mut BytesMut, change: &AuthChange) {
    let mut put = |number: u8, fields: &[&[u8]]| {
        out.put_u8(number);
        fields.iter().for_each(|field| put_bytes(out, field));
    };
    match change {
        AuthChange::Enable { token_key } => {
            put(ENABLE, &[]);
            put_optional(out, token_key.as_ref());
        }
        AuthChange::Disable => put(DISABLE, &[]),
        AuthChange::SetTokenKey { token_key } => put(SET_TOKEN_KEY, &[token_key.expose()]),
        AuthChange::DiscardTokenKey => put(DISCARD_TOKEN_KEY, &[]),
        AuthChange::UserSetPassword { user, hash } => {
            put(USER_SET_PASSWORD, &[user.as_bytes(), hash.expose()])
        }
        AuthChange::UserAdd { user, hash } => {
            put(USER_ADD, &[user.as_bytes()]);
            put_optional(out, hash.as_ref());
        }
        AuthChange::UserDelete { user } => put(USER_DELETE, &[user.as_bytes()]),
        AuthChange::UserChangePassword { user, hash } => {
            put(USER_CHANGE_PASSWORD, &[user.as_bytes(), hash.expose()])
        }
        AuthChange::UserGrantRole { user, role } => put(USER_GRANT_ROLE, &[user.as_bytes(), role.as_bytes()]),
        AuthChange::UserRevokeRole { user, role } => {
            put(USER_REVOKE_ROLE, &[user.as_bytes(), role.as_bytes()])
        }
        AuthChange::RoleAdd { role } => put(ROLE_ADD, &[role.as_bytes()]),
        AuthChange::RoleDelete { role } => put(ROLE_DELETE, &[role.as_bytes()]),
        AuthChange::RoleGrantPermission { role, permission } => {
            put(ROLE_GRANT_PERMISSION, &[role.as_bytes()]);
            out.put_u8(permission.access as u8);
            put_bytes(out, &permission.key);
            put_bytes(out, &permission.range_end);
        }
        AuthChange::RoleRevokePermission { role, key, range_end } => {
            put(ROLE_REVOKE_PERMISSION, &[role.as_bytes(), key, range_end]);
        }
    }
}

fn put_optional(out: &mut BytesMut, secret: Option<&Secret>) {
    out.put_u8(secret.is_some().into());
    if let Some(secret) = secret {
        put_bytes(out, secret.expose());
    }
}

impl Input {
    pub(super) fn auth_change(&mut self) -> Decoded<AuthChange> {
        Ok(match self.u8()? {
            ENABLE => AuthChange::Enable { token_key: self.optional_secret()? },
            DISABLE => AuthChange::Disable,
            SET_TOKEN_KEY => AuthChange::SetTokenKey { token_key: self.secret()? },
            DISCARD_TOKEN_KEY => AuthChange::DiscardTokenKey,
            USER_SET_PASSWORD => AuthChange::UserSetPassword { user: self.text()?, hash: self.secret()? },
            USER_ADD => AuthChange::UserAdd { user: self.text()?, hash: self.optional_secret()? },
            USER_DELETE => AuthChange::UserDelete { user: self.text()? },
            USER_CHANGE_PASSWORD => {
                AuthChange::UserChangePassword { user: self.text()?, hash: self.secret()? }
            }
            USER_GRANT_ROLE => AuthChange::UserGrantRole { user: self.text()?, role: self.text()? },
            USER_REVOKE_ROLE => AuthChange::UserRevokeRole { user: self.text()?, role: self.text()? },
            ROLE_ADD => AuthChange::RoleAdd { role: self.text()? },
            ROLE_DELETE => AuthChange::RoleDelete { role: self.text()? },
            ROLE_GRANT_PERMISSION => AuthChange::RoleGrantPermission {
                role: self.text()?,
                permission: Permission {
                    access: Access::of(self.u8()?.into()).ok_or(DecodeError("unknown permission type"))?,
                    key: self.slice()?.to_vec(),
                    range_end: self.slice()?.to_vec(),
                },
            },
            ROLE_REVOKE_PERMISSION => AuthChange::RoleRevokePermission {
                role: self.text()?,
                key: self.slice()?.to_vec(),
                range_end: self.slice()?.to_vec(),
            },
            _ => return Err(DecodeError("unknown auth change")),
        })
    }

    fn secret(&mut self) -> Decoded<Secret> {
        Ok(Secret::new(&self.slice()?))
    }

    fn optional_secret(&mut self) -> Decoded<Option<Secret>> {
        match self.u8()? {
            0 => Ok(None),
            1 => self.secret().map(Some),
            _ => Err(DecodeError("unknown flag")),
        }
    }
}
