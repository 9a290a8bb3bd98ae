//! The crate's two error classes. [`Rejected`] is a deterministic result that all replicas agree on.
//! [`Fault`] is local to this member, which must stop. Transient refusals (no leader, overload) arise in
//! higher layers.

use std::io;
use std::path::{Path, PathBuf};

/// Why a command did nothing. Every replica computes the same value, and the client sees it.
///
/// The texts that clients recognise live in the server's `status.rs`; these are for logs.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Rejected {
    /// A revision below the compact revision, or a compaction at or below it.
    #[error("required revision has been compacted")]
    Compacted,
    /// A revision above the current one.
    #[error("required revision is a future revision")]
    FutureRevision,
    /// `ignore_value` or `ignore_lease` on a key that does not exist.
    #[error("key not found")]
    KeyNotFound,
    /// The lease named does not exist.
    #[error("requested lease not found")]
    LeaseNotFound,
    /// A grant with an id in use.
    #[error("lease already exists")]
    LeaseExists,
    /// A grant with a TTL above 9,000,000,000 s.
    #[error("too large lease TTL")]
    LeaseTtlTooLarge,
    /// An expiry that was proposed by the leader of another term, or for a lease that was renewed since.
    #[error("expiry proposed by a leader that has been replaced")]
    ExpiryStale,
    /// A NOSPACE alarm is active.
    #[error("database space exceeded")]
    NoSpace,
    /// A CORRUPT alarm is active.
    #[error("corrupt cluster")]
    Corrupt,
    /// The member named is not in the cluster.
    #[error("member not found")]
    MemberNotFound,
    /// The command is an older copy of one that has been applied, or its session is over.
    #[error("duplicate of a command that has been applied")]
    Duplicate,
    /// The feature level cannot rise during a downgrade, nor fall outside of one; or the command needs a
    /// higher level.
    #[error("the cluster's feature level does not allow this change")]
    FeatureLevel,
    /// The caller lacks a permission, or a change to users and roles is invalid.
    #[error(transparent)]
    Denied(#[from] Denied),
}

/// Why auth rejected a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Denied {
    /// The caller lacks a permission or the root role.
    #[error("permission denied")]
    Permission,
    /// The caller has no credentials, or a new user has no name.
    #[error("user name is empty")]
    UserEmpty,
    /// The credentials are older than the user's password.
    #[error("revision of auth store is old")]
    OldRevision,
    /// No user has this name.
    #[error("user name not found")]
    UserNotFound,
    /// A user has this name.
    #[error("user name already exists")]
    UserExists,
    /// A new role has no name.
    #[error("role name is empty")]
    RoleEmpty,
    /// No role has this name.
    #[error("role name not found")]
    RoleNotFound,
    /// A role has this name.
    #[error("role name already exists")]
    RoleExists,
    /// The user does not have the role.
    #[error("role is not granted to the user")]
    RoleNotGranted,
    /// The role has no permission on exactly this range.
    #[error("permission is not granted to the role")]
    PermissionNotGranted,
    /// Auth cannot be enabled without the user `root`.
    #[error("root user does not exist")]
    RootUserMissing,
    /// Auth cannot be enabled unless the user `root` has the role `root`.
    #[error("root user does not have root role")]
    RootRoleMissing,
    /// The change would lock everybody out, or a permission covers no key.
    #[error("invalid auth management")]
    InvalidManagement,
    /// The name of a new user or role is too long.
    #[error("user and role names are limited to 32 KiB")]
    NameTooLong,
    /// Users and roles together would be too large.
    #[error("users, roles and permissions are limited to 8 MiB in total")]
    TooLarge,
}

/// The remedy for a corrupt database or log, for the end of an error message.
pub const RESCUE: &str = "replace the member; if no other has the data, restore what `kelson snapshot export` rescues, or a \
                          backup if that fails";

/// This member's own failure. It must stop: an answer it made up would drift from its peers.
#[derive(Debug, thiserror::Error)]
pub enum Fault {
    /// A system call failed. A failed write or sync is never retried on the same file.
    #[error("{operation} {path}: {source}", path = path.display())]
    Io {
        /// What was tried, as a verb: "write", "sync", "open".
        operation: &'static str,
        /// The file or directory it was tried on.
        path: PathBuf,
        /// What the system said.
        source: io::Error,
    },
    /// Bytes on disk are not what was written there.
    #[error("{path} is damaged at byte {offset}: {what}", path = path.display())]
    Damaged {
        /// The damaged file.
        path: PathBuf,
        /// Where in the file; 0 when the engine below cannot say.
        offset: u64,
        /// What is wrong there.
        what: String,
    },
    /// The storage engine below failed.
    #[error("{path}: {what}", path = path.display())]
    Engine {
        /// The database file.
        path: PathBuf,
        /// What the engine said.
        what: String,
    },
    /// The data on disk cannot belong to this member or this version.
    #[error("{path}: {what}", path = path.display())]
    Unusable {
        /// The file or directory.
        path: PathBuf,
        /// Why it cannot be used, and what to do.
        what: String,
    },
    /// This member was removed from its cluster, and its id can never return.
    #[error("the member has been permanently removed from the cluster")]
    Removed,
    /// A file is encrypted with a key that was not given. The file is intact.
    #[error(
        "{path}: {what}; add that key to --encryption-key-file or --encryption-key-command",
        path = path.display()
    )]
    MissingKey {
        /// The encrypted file.
        path: PathBuf,
        /// The id of its key, and those of the given keys.
        what: String,
    },
}

impl Fault {
    /// A failed system call.
    pub fn io(operation: &'static str, path: &Path, source: io::Error) -> Self {
        Self::Io { operation, path: path.to_owned(), source }
    }

    /// Damaged bytes at `offset` of `path`.
    pub fn damaged(path: &Path, offset: u64, what: impl Into<String>) -> Self {
        crate::cover!("damage_refused");
        Self::Damaged { path: path.to_owned(), offset, what: what.into() }
    }
}
