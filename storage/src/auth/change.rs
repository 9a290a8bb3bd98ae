//! Applies an [`AuthChange`], with etcd's rules and in etcd's order of errors.

use std::sync::{Arc, OnceLock};

use super::{Auth, AuthChange, NAME_BYTES_MAX, Permission, ROOT, Role, STATE_BYTES_MAX, Secret, User};
use crate::error::{Denied, Rejected};

impl Auth {
    /// Returns the state after `change`. It does not check who asks for it.
    pub fn with(&self, change: AuthChange) -> Result<Self, Rejected> {
        let mut next = self.editable();
        // Granting a permission is not among these, because it can narrow the access to an existing range.
        if !matches!(
            change,
            AuthChange::UserAdd { .. } | AuthChange::RoleAdd { .. } | AuthChange::UserGrantRole { .. }
        ) {
            next.grants = Arc::default();
        }
        if next.change(change)? {
            next.revision += 1;
        }
        // Revision numbers grow too, and must not keep an operator from revoking or from changing a password.
        if next.encoded_len() > STATE_BYTES_MAX && next.content_bytes() > self.content_bytes() {
            return Err(Denied::TooLarge.into());
        }
        Ok(next)
    }

    /// Returns the names of the users whom `other` has too, but with another password or without one.
    pub fn users_with_other_password<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = &'a str> {
        let differs =
            |(name, user): &(&str, &User)| other.user(name).is_some_and(|own| own.hash != user.hash);
        self.users.iter().filter(differs).map(|(name, _)| name)
    }

    /// Returns this state, in which each user whom `later` has too gets the password from there. The auth
    /// revision rises to that of `later`, so that a JWT which was issued for a former password stays void.
    #[must_use]
    pub fn with_passwords_of(&self, later: &Self) -> Self {
        let mut next = self.editable();
        next.grants = Arc::default();
        next.revision = self.revision.max(later.revision);
        for (name, user) in self.users.iter() {
            let hash = later.user(name).unwrap_or(user).hash.clone();
            next.users.set(name.to_owned(), User { hash, valid_from: next.revision, ..user.clone() });
        }
        next
    }

    /// Returns this state without the key of simple tokens.
    pub(crate) fn without_token_key(&self) -> Self {
        let mut next = self.editable();
        next.set_token_key(None);
        next
    }

    /// Returns this state with the key of simple tokens among the [retired ones](Self::retired_token_keys).
    pub(crate) fn with_token_key_retired(&self) -> Self {
        /// One for each member that a large cluster can lose at once.
        const RETIRED_KEYS_MAX: usize = 8;
        let mut next = self.editable();
        next.retired_token_keys.extend(next.token_key.take());
        if next.retired_token_keys.len() > RETIRED_KEYS_MAX {
            next.retired_token_keys.remove(0);
        }
        next
    }

    /// Replaces the key of simple tokens, and ends the retired ones.
    fn set_token_key(&mut self, token_key: Option<Secret>) {
        self.token_key = token_key;
        self.retired_token_keys.clear();
    }

    /// Returns a copy without the stored form and the merged roles, which a change outdates.
    fn editable(&self) -> Self {
        Self { encoded: OnceLock::new(), unions: Arc::default(), ..self.clone() }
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
                self.enabled = true;
                self.set_token_key(token_key);
                let valid_from = self.revision;
                self.edit_users(|_| true, |user| user.valid_from = valid_from);
                return Ok(false);
            }
            AuthChange::Disable if !self.enabled => return Ok(false),
            AuthChange::Disable => {
                self.enabled = false;
                self.set_token_key(None);
            }
            AuthChange::SetTokenKey { token_key } => {
                if self.enabled {
                    self.token_key.get_or_insert(token_key);
                }
                return Ok(false);
            }
            AuthChange::DiscardTokenKey => {
                self.set_token_key(None);
                return Ok(false);
            }
            AuthChange::UserAdd { user, hash } => {
                check_name(&user, Denied::UserEmpty)?;
                let added = User { hash, roles: Vec::new(), valid_from, exists_since: valid_from };
                if self.user(&user).is_some() {
                    return Err(Denied::UserExists);
                }
                self.users.set(user, added);
            }
            AuthChange::UserDelete { user } => {
                self.protect(user == ROOT)?;
                self.users.remove(&user).then_some(()).ok_or(Denied::UserNotFound)?;
            }
            AuthChange::UserChangePassword { user: name, hash } => {
                let mut user = self.copy_of_user(&name)?;
                user.hash = user.hash.is_some().then_some(hash);
                user.valid_from = valid_from;
                self.users.set(name, user);
            }
            AuthChange::UserSetPassword { user: name, hash } => {
                let mut user = self.copy_of_user(&name)?;
                (user.hash, user.valid_from) = (Some(hash), valid_from);
                self.users.set(name, user);
            }
            AuthChange::UserGrantRole { user: name, role } => {
                let exists = role == ROOT || self.role(&role).is_some();
                let mut user = self.copy_of_user(&name)?;
                match user.roles.binary_search(&role) {
                    _ if !exists => return Err(Denied::RoleNotFound),
                    Ok(_) => return Ok(false),
                    Err(place) => user.roles.insert(place, role),
                }
                self.users.set(name, user);
            }
            AuthChange::UserRevokeRole { user: name, role } => {
                self.protect(name == ROOT && role == ROOT)?;
                let mut user = self.copy_of_user(&name)?;
                let place = user.roles.binary_search(&role).map_err(|_| Denied::RoleNotGranted)?;
                user.roles.remove(place);
                self.users.set(name, user);
            }
            AuthChange::RoleAdd { role } => {
                check_name(&role, Denied::RoleEmpty)?;
                if self.role(&role).is_some() {
                    return Err(Denied::RoleExists);
                }
                self.roles.set(role, Role::new(Vec::new()));
            }
            AuthChange::RoleDelete { role } => {
                self.protect(role == ROOT)?;
                self.roles.remove(&role).then_some(()).ok_or(Denied::RoleNotFound)?;
                self.edit_users(|user| user.has_role(&role), |user| user.roles.retain(|held| *held != role));
            }
            AuthChange::RoleGrantPermission { role, permission } => self.grant(role, permission)?,
            AuthChange::RoleRevokePermission { role, key, range_end } => {
                let before = &self.role(&role).ok_or(Denied::RoleNotFound)?.permissions;
                let mut permissions = before.clone();
                permissions.retain(|held| (&held.key, &held.range_end) != (&key, &range_end));
                if permissions.len() == before.len() {
                    return Err(Denied::PermissionNotGranted);
                }
                self.roles.set(role, Role::new(permissions));
            }
        }
        Ok(true)
    }

    /// Gives `role` the `permission`. A grant of a range that the role already has replaces its type, whereas
    /// etcd can list the range twice.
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
        self.roles.set(role, Role::new(permissions));
        Ok(())
    }

    fn copy_of_user(&self, name: &str) -> Result<User, Denied> {
        self.user(name).cloned().ok_or(Denied::UserNotFound)
    }

    /// Applies `edit` to each user that `is_concerned`.
    fn edit_users(&mut self, is_concerned: impl Fn(&User) -> bool, edit: impl Fn(&mut User)) {
        for (name, user) in self.users.clone().iter().filter(|(_, user)| is_concerned(user)) {
            let mut user = user.clone();
            edit(&mut user);
            self.users.set(name.to_owned(), user);
        }
    }

    /// Rejects a change that would leave nobody to manage an enabled auth.
    fn protect(&self, concerns_root: bool) -> Result<(), Denied> {
        if self.enabled && concerns_root {
            return Err(Denied::InvalidManagement);
        }
        Ok(())
    }

    /// Returns the bytes of all names, hashes and keys.
    fn content_bytes(&self) -> u64 {
        self.users.sums().content_bytes + self.roles.sums().content_bytes
    }
}

fn check_name(name: &str, empty: Denied) -> Result<(), Denied> {
    match name.len() {
        0 => Err(empty),
        1..=NAME_BYTES_MAX => Ok(()),
        _ => Err(Denied::NameTooLong),
    }
}
