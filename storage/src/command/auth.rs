//! The parts of commands that concern auth: who sends a command, and the changes to users and roles.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;

/// A password hash or a key. `Debug` does not show it, so it cannot reach a log by accident.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Secret(Bytes);

impl Secret {
    /// Copies `bytes`, so that the secret keeps no request or log entry in memory.
    pub fn new(bytes: &[u8]) -> Self {
        Self(Bytes::copy_from_slice(bytes))
    }

    /// Returns the bytes.
    pub fn expose(&self) -> &[u8] {
        &self.0
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("<secret>")
    }
}

/// A caller whose credentials have been verified.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Actor {
    /// The user name. No such user need exist.
    pub name: Arc<str>,
    /// The auth revision that the credentials were issued at. They are void once the user's password has
    /// changed.
    pub revision: u64,
}

impl Actor {
    /// Returns an actor whose credentials do not depend on a password, such as a client certificate.
    pub fn named(name: impl Into<Arc<str>>) -> Self {
        Self { name: name.into(), revision: u64::MAX }
    }

    /// Whether a change of the user's password voids these credentials.
    pub fn depends_on_password(&self) -> bool {
        self.revision != u64::MAX
    }
}

/// What a permission allows. The numbers are etcd's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// Reading.
    Read = 0,
    /// Writing and deleting.
    Write = 1,
    /// Both.
    ReadWrite = 2,
}

impl Access {
    /// Returns the access with this number.
    pub fn of(number: i32) -> Option<Self> {
        [Self::Read, Self::Write, Self::ReadWrite].into_iter().find(|access| *access as i32 == number)
    }
}

/// A permission on a key or a range of keys.
#[derive(Clone, PartialEq, Eq)]
pub struct Permission {
    /// What it allows.
    pub access: Access,
    /// The key, or the start of the range.
    pub key: Vec<u8>,
    /// etcd's range end: empty for the single key, one zero byte for "from key on".
    pub range_end: Vec<u8>,
}

impl fmt::Debug for Permission {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (key, range_end) = (self.key.escape_ascii(), self.range_end.escape_ascii());
        write!(f, "{:?} [\"{key}\", \"{range_end}\")", self.access)
    }
}

impl Permission {
    /// Whether it covers any key.
    pub fn is_valid(&self) -> bool {
        !self.key.is_empty() && (matches!(self.range_end[..], [] | [0]) || self.key < self.range_end)
    }
}

/// A change to the users, the roles or the switch. Passwords have been hashed by the proposer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AuthChange {
    /// Start to require credentials.
    Enable {
        /// The key of simple tokens, drawn by the proposer.
        token_key: Option<Secret>,
    },
    /// Stop requiring credentials, and void all tokens.
    Disable,
    /// Set the key of simple tokens if auth is enabled and has none. It needs no permission.
    SetTokenKey {
        /// The key, drawn by the proposer.
        token_key: Secret,
    },
    /// Add a user.
    UserAdd {
        /// The user's name.
        user: String,
        /// The bcrypt hash; `None` for a user without a password.
        hash: Option<Secret>,
    },
    /// Delete a user.
    UserDelete {
        /// The user's name.
        user: String,
    },
    /// Replace a user's password, unless it is a user without one.
    UserChangePassword {
        /// The user's name.
        user: String,
        /// The bcrypt hash.
        hash: Secret,
    },
    /// Grant a role to a user.
    UserGrantRole {
        /// The user's name.
        user: String,
        /// The role's name.
        role: String,
    },
    /// Revoke a role from a user.
    UserRevokeRole {
        /// The user's name.
        user: String,
        /// The role's name.
        role: String,
    },
    /// Add a role without permissions.
    RoleAdd {
        /// The role's name.
        role: String,
    },
    /// Delete a role and revoke it from all users.
    RoleDelete {
        /// The role's name.
        role: String,
    },
    /// Grant a permission, in place of any on exactly the same range.
    RoleGrantPermission {
        /// The role's name.
        role: String,
        /// What is granted.
        permission: Permission,
    },
    /// Revoke the permission on exactly this range.
    RoleRevokePermission {
        /// The role's name.
        role: String,
        /// The permission's key.
        key: Vec<u8>,
        /// The permission's range end.
        range_end: Vec<u8>,
    },
    /// Discard the key of simple tokens, which voids them all. It needs feature level 3, and no permission.
    DiscardTokenKey,
    /// Set a user's password, also that of a user without one. It needs feature level 3.
    UserSetPassword {
        /// The user's name.
        user: String,
        /// The bcrypt hash.
        hash: Secret,
    },
}

impl AuthChange {
    /// Whether it concerns only the key of simple tokens. Members propose such a change by themselves; no RPC
    /// does.
    pub(crate) fn is_about_token_key(&self) -> bool {
        matches!(self, Self::SetTokenKey { .. } | Self::DiscardTokenKey)
    }
}
