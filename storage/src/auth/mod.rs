//! [`Auth`]: the users, roles and permissions of a cluster, and the decisions that follow from them.
//!
//! The value is replicated state. It is immutable: a change produces a new one, so that a reader can keep the
//! one that belongs to its view. It holds password hashes and the key of simple tokens, but computes neither.
//!
//! `change.rs` applies an [`AuthChange`], `check.rs` decides whether an [`Actor`] may do something,
//! `ranges.rs` merges a role's key ranges, `coverage.rs` combines a user's roles, `table.rs` holds the users
//! or the roles, and `record.rs` is the stored form.

mod change;
mod check;
mod coverage;
mod ranges;
pub(crate) mod record;
mod table;
#[cfg(test)]
mod tests;

use std::fmt;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;

pub use self::check::Rights;
use self::coverage::Unions;
use self::ranges::Ranges;
use self::table::Table;
pub use crate::command::auth::{Access, Actor, AuthChange, Permission, Secret};

/// The user that must exist while auth is enabled, and the role that may do everything.
pub const ROOT: &str = "root";

/// Longest name of a user or role, in bytes. Source: bbolt's limit for keys, which these names are in a
/// snapshot.
pub const NAME_BYTES_MAX: usize = 32 * 1024;

/// Largest encoded [`Auth`], in bytes: about 30,000 users with a role each. Every checkpoint rewrites it.
/// With the archive, each change to auth also encodes all of it.
pub const STATE_BYTES_MAX: usize = 8 * 1024 * 1024;

/// The auth revision of a new cluster. Source: etcd.
const FIRST_REVISION: u64 = 1;

/// A user.
#[derive(Clone, Debug, Eq)]
pub struct User {
    /// The bcrypt hash; `None` for a user without a password, who is identified by a client certificate.
    pub hash: Option<Secret>,
    /// The sorted names of the user's roles.
    pub roles: Vec<String>,
    /// Credentials of an earlier auth revision are void. It is the revision at which the user was added, its
    /// password was changed or auth was enabled, whichever came last.
    pub valid_from: u64,
    /// See [`Self::exists_since`]. It is not stored, and may differ between members.
    exists_since: u64,
}

impl PartialEq for User {
    fn eq(&self, other: &Self) -> bool {
        (&self.hash, &self.roles, self.valid_from) == (&other.hash, &other.roles, other.valid_from)
    }
}

impl User {
    /// Returns the auth revision before which a user of this name is known to have been another one. It is
    /// the revision at which the user was added, or 0 if the user was read from a database or a snapshot.
    /// Those cannot tell a new user from a new password, which must not end a watcher.
    pub fn exists_since(&self) -> u64 {
        self.exists_since
    }

    /// Whether the user has been granted `role`.
    pub fn has_role(&self, role: &str) -> bool {
        self.roles.binary_search_by(|held| held.as_str().cmp(role)).is_ok()
    }
}

/// A role.
#[derive(Debug, PartialEq, Eq)]
pub struct Role {
    permissions: Vec<Permission>,
    readable: Ranges,
    writable: Ranges,
}

impl Role {
    fn new(permissions: Vec<Permission>) -> Self {
        let without = |access| Ranges::of(permissions.iter().filter(move |held| held.access != access));
        Self { readable: without(Access::Write), writable: without(Access::Read), permissions }
    }

    /// The permissions as they were granted, ordered by key.
    pub fn permissions(&self) -> &[Permission] {
        &self.permissions
    }
}

/// The users and roles at one auth revision, and whether they are enforced.
#[derive(Clone)]
pub struct Auth {
    enabled: bool,
    revision: u64,
    token_key: Option<Secret>,
    /// See [`Self::retired_token_keys`]. They are not stored, and may differ between members.
    retired_token_keys: Vec<Secret>,
    users: Table<User>,
    roles: Table<Role>,
    /// The stored form of the other fields, once it has been asked for.
    encoded: OnceLock<Bytes>,
    /// The merged roles of the users who have needed that.
    unions: Arc<Unions>,
    /// An identity that is replaced by every change that may deny something. See [`Self::only_adds_to`].
    grants: Arc<()>,
}

impl PartialEq for Auth {
    fn eq(&self, other: &Self) -> bool {
        (self.enabled, self.revision, &self.token_key) == (other.enabled, other.revision, &other.token_key)
            && (&self.users, &self.roles) == (&other.users, &other.roles)
    }
}

impl Eq for Auth {}

impl Default for Auth {
    fn default() -> Self {
        Self {
            enabled: false,
            revision: FIRST_REVISION,
            token_key: None,
            retired_token_keys: Vec::new(),
            users: Table::default(),
            roles: Table::default(),
            encoded: OnceLock::new(),
            unions: Arc::default(),
            grants: Arc::default(),
        }
    }
}

impl Auth {
    /// Whether requests need credentials.
    pub fn is_enabled(&self) -> bool {
        self.enabled
    }

    /// etcd's auth revision, which counts the changes other than enabling.
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// A number that changes whenever a decision may change.
    pub fn version(&self) -> u64 {
        self.revision * 2 + u64::from(self.enabled)
    }

    /// Whether this state is known to allow all that `earlier` allowed, given that it is not older. It is so
    /// if the changes in between have only added users and roles, or granted roles.
    pub fn only_adds_to(&self, earlier: &Self) -> bool {
        Arc::ptr_eq(&self.grants, &earlier.grants)
    }

    /// Whether there is neither a user nor a role, which implies that auth is disabled.
    pub fn is_empty(&self) -> bool {
        self.users.is_empty() && self.roles.is_empty()
    }

    /// The key that authenticates simple tokens. There is none after an import or once it has been
    /// discarded, until the next login draws one.
    pub fn token_key(&self) -> Option<&Secret> {
        self.token_key.as_ref()
    }

    /// The newest keys of simple tokens that this process has seen discarded by the removal of a member,
    /// oldest first. A key that ends in any other way takes these with it.
    pub fn retired_token_keys(&self) -> &[Secret] {
        &self.retired_token_keys
    }

    /// Looks up a user.
    pub fn user(&self, name: &str) -> Option<&User> {
        self.users.get(name)
    }

    /// Looks up a role.
    pub fn role(&self, name: &str) -> Option<&Role> {
        self.roles.get(name)
    }

    /// The names of all users, in byte order.
    pub fn user_names(&self) -> impl Iterator<Item = &str> {
        self.users.iter().map(|(name, _)| name)
    }

    /// The names of all roles, in byte order.
    pub fn role_names(&self) -> impl Iterator<Item = &str> {
        self.roles.iter().map(|(name, _)| name)
    }
}

impl fmt::Debug for Auth {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Auth")
            .field("enabled", &self.enabled)
            .field("revision", &self.revision)
            .field("users", &self.users)
            .field("roles", &self.roles)
            .finish_non_exhaustive()
    }
}
