//! Applies an [`AuthChange`], with etcd's rules and in etcd's order of errors.

use std::sync::Arc;

use super::{Auth, AuthChange, NAME_BYTES_MAX, Permission, ROOT, Role, STATE_BYTES_MAX, User};
use crate::error::{Denied, Rejected};

impl Auth {
    /// Returns the state after `change`. It does not check who asks for it.
    pub fn with(&self, change: AuthChange) -> Result<Self, Rejected> {
        let mut next = self.clone();
        if next.change(change)? {
            next.revision += 1;
        }
        next.seal();
        // Revision numbers grow too, and must not keep an operator from revoking or from changing a password.
        if next.encoded.len() > STATE_BYTES_MAX && next.content_bytes() > self.content_bytes() {
            return Err(Denied::TooLarge.into());
        }
        Ok(next)
    }

    /// Returns this state without the key of simple tokens.
    pub(crate) fn without_token_key(&self) -> Self {
        let mut next = self.clone();
        next.token_key = None;
        next.seal();
        next
    }

    /// Returns whether the auth revision advances.
    fn change(&mut self, change: AuthChange) -> Result<bool, Denied> {
        let valid_from = self.revision + 1;
        match change {
            AuthChange::Enable { .. } if self.enabled => return Ok(false),
            AuthChange::Enable { token_key } => {
                if !self.user(ROOT).ok_or(Denied::RootUserMissing)?.has_role(ROOT) {
                    return Err(Denied::RootRoleMissing);
                }
                (self.enabled, self.token_key) = (true, token_key);
                for user in self.users.values_mut() {
                    Arc::make_mut(user).valid_from = self.revision;
                }
                return Ok(false);
            }
            AuthChange::Disable if !self.enabled => return Ok(false),
            AuthChange::Disable => (self.enabled, self.token_key) = (false, None),
            AuthChange::SetTokenKey { token_key } => {
                if self.enabled {
                    self.token_key.get_or_insert(token_key);
                }
                return Ok(false);
            }
            AuthChange::DiscardTokenKey => {
                self.token_key = None;
                return Ok(false);
            }
            AuthChange::UserAdd { user, hash } => {
                check_name(&user, Denied::UserEmpty)?;
                let added = User {
                    hash,
                    roles: Vec::new(),
                    valid_from,
                };
                if self.users.insert(user, Arc::new(added)).is_some() {
                    return Err(Denied::UserExists);
                }
            }
            AuthChange::UserDelete { user } => {
                self.protect(user == ROOT)?;
                self.users.remove(&user).ok_or(Denied::UserNotFound)?;
            }
            AuthChange::UserChangePassword { user, hash } => {
                let user = self.user_mut(&user)?;
                user.hash = user.hash.is_some().then_some(hash);
                user.valid_from = valid_from;
            }
            AuthChange::UserSetPassword { user, hash } => {
                let user = self.user_mut(&user)?;
                (user.hash, user.valid_from) = (Some(hash), valid_from);
            }
            AuthChange::UserGrantRole { user, role } => {
                let exists = role == ROOT || self.roles.contains_key(&role);
                let roles = &mut self.user_mut(&user)?.roles;
                match roles.binary_search(&role) {
                    _ if !exists => return Err(Denied::RoleNotFound),
                    Ok(_) => return Ok(false),
                    Err(place) => roles.insert(place, role),
                }
            }
            AuthChange::UserRevokeRole { user, role } => {
                self.protect(user == ROOT && role == ROOT)?;
                let roles = &mut self.user_mut(&user)?.roles;
                let place = roles.binary_search(&role).map_err(|_| Denied::RoleNotGranted)?;
                roles.remove(place);
            }
            AuthChange::RoleAdd { role } => {
                check_name(&role, Denied::RoleEmpty)?;
                if self.roles.insert(role, Arc::new(Role::new(Vec::new()))).is_some() {
                    return Err(Denied::RoleExists);
                }
            }
            AuthChange::RoleDelete { role } => {
                self.protect(role == ROOT)?;
                self.roles.remove(&role).ok_or(Denied::RoleNotFound)?;
                for user in self.users.values_mut().filter(|user| user.has_role(&role)) {
                    Arc::make_mut(user).roles.retain(|held| *held != role);
                }
            }
            AuthChange::RoleGrantPermission { role, permission } => self.grant(role, permission)?,
            AuthChange::RoleRevokePermission { role, key, range_end } => {
                let before = &self.role(&role).ok_or(Denied::RoleNotFound)?.permissions;
                let mut permissions = before.clone();
                permissions.retain(|held| (&held.key, &held.range_end) != (&key, &range_end));
                if permissions.len() == before.len() {
                    return Err(Denied::PermissionNotGranted);
                }
                self.roles.insert(role, Arc::new(Role::new(permissions)));
            }
        }
        Ok(true)
    }

    fn grant(&mut self, role: String, permission: Permission) -> Result<(), Denied> {
        if !permission.is_valid() {
            return Err(Denied::InvalidManagement);
        }
        let mut permissions = self.role(&role).ok_or(Denied::RoleNotFound)?.permissions.clone();
        let mut is_new = true;
        for held in &mut permissions {
            if (&held.key, &held.range_end) == (&permission.key, &permission.range_end) {
                (held.access, is_new) = (permission.access, false);
            }
        }
        if is_new {
            let place = permissions.partition_point(|held| held.key <= permission.key);
            permissions.insert(place, permission);
        }
        self.roles.insert(role, Arc::new(Role::new(permissions)));
        Ok(())
    }

    fn user_mut(&mut self, name: &str) -> Result<&mut User, Denied> {
        self.users
            .get_mut(name)
            .map(Arc::make_mut)
            .ok_or(Denied::UserNotFound)
    }

    /// Rejects a change that would leave nobody to manage an enabled auth.
    fn protect(&self, concerns_root: bool) -> Result<(), Denied> {
        if self.enabled && concerns_root {
            return Err(Denied::InvalidManagement);
        }
        Ok(())
    }

    /// Returns the bytes of all names, hashes and keys.
    fn content_bytes(&self) -> usize {
        let users = self.users.iter().map(|(name, user)| {
            let hash = user.hash.as_ref().map_or(0, |hash| hash.expose().len());
            name.len() + hash + user.roles.iter().map(String::len).sum::<usize>()
        });
        let roles = self.roles.iter().map(|(name, role)| {
            let ranges = role.permissions.iter();
            name.len()
                + ranges
                    .map(|held| held.key.len() + held.range_end.len())
                    .sum::<usize>()
        });
        users.chain(roles).sum()
    }
}

fn check_name(name: &str, empty: Denied) -> Result<(), Denied> {
    match name.len() {
        0 => Err(empty),
        1..=NAME_BYTES_MAX => Ok(()),
        _ => Err(Denied::NameTooLong),
    }
}
