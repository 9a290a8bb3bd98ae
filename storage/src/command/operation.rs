//! [`Operation`]: what a command does, under the name that metrics give it.

use super::Command;
use super::auth::AuthChange;

/// Declares the enum, with each variant's name as its label.
macro_rules! operations {
    ($($name:ident,)*) => {
        /// What a [`Command`] does. The names are etcd's where it has the operation (`uberApplier.dispatch`).
        ///
        /// Code that must tell commands apart uses this, because [`super::CommandKind`] cannot gain variants.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Operation {
            $(#[doc = concat!("The operation labelled `", stringify!($name), "`.")] $name,)*
        }

        impl Operation {
            /// All operations. Each is at the index that `as usize` gives.
            pub const ALL: &[Self] = &[$(Self::$name,)*];

            /// Returns the value of the `op` and `type` labels in metrics.
            pub fn label(self) -> &'static str {
                match self {
                    $(Self::$name => stringify!($name),)*
                }
            }
        }
    };
}

operations! {
    Put,
    DeleteRange,
    Txn,
    Compaction,
    LeaseGrant,
    LeaseRevoke,
    Alarm,
    ClusterMemberAttrSet,
    ClusterVersionSet,
    FeatureLevelSet,
    LeaseCheckpoint,
    AuthEnable,
    AuthDisable,
    AuthTokenKeySet,
    AuthUserAdd,
    AuthUserDelete,
    AuthUserChangePassword,
    AuthUserGrantRole,
    AuthUserRevokeRole,
    AuthRoleAdd,
    AuthRoleDelete,
    AuthRoleGrantPermission,
    AuthRoleRevokePermission,
    ArchiveTimeline,
    HistoryIdSet,
}

impl Operation {
    /// Whether it changes users, roles, tokens or the auth switch.
    pub fn is_auth_change(self) -> bool {
        self.label().starts_with("Auth")
    }

    /// Whether its histograms are exported while they are empty. The others appear at their first use, as in
    /// etcd, which keeps about a thousand idle series out of each scrape.
    pub fn is_always_exported(self) -> bool {
        self as usize <= Self::ClusterVersionSet as usize
    }
}

impl Command {
    /// Returns what the command does.
    pub fn operation(&self) -> Operation {
        match self {
            Self::Put(_) => Operation::Put,
            Self::DeleteRange(_) => Operation::DeleteRange,
            Self::Txn(_) => Operation::Txn,
            Self::Compact { .. } => Operation::Compaction,
            Self::LeaseGrant { .. } => Operation::LeaseGrant,
            Self::LeaseRevoke { .. } => Operation::LeaseRevoke,
            Self::Alarm { .. } | Self::QuotaExceeded { .. } => Operation::Alarm,
            Self::PublishMember { .. } => Operation::ClusterMemberAttrSet,
            Self::ClusterVersion { .. } => Operation::ClusterVersionSet,
            Self::SetFeatureLevel { .. } => Operation::FeatureLevelSet,
            Self::CheckpointLeases { .. } => Operation::LeaseCheckpoint,
            Self::Timeline(_) => Operation::ArchiveTimeline,
            Self::SetHistoryId { .. } => Operation::HistoryIdSet,
            Self::Auth(change) => of_auth(change),
            Self::AsUser { command, .. } => command.operation(),
        }
    }
}

fn of_auth(change: &AuthChange) -> Operation {
    match change {
        AuthChange::Enable { .. } => Operation::AuthEnable,
        AuthChange::Disable => Operation::AuthDisable,
        AuthChange::SetTokenKey { .. } | AuthChange::DiscardTokenKey => Operation::AuthTokenKeySet,
        AuthChange::UserAdd { .. } => Operation::AuthUserAdd,
        AuthChange::UserDelete { .. } => Operation::AuthUserDelete,
        AuthChange::UserChangePassword { .. } | AuthChange::UserSetPassword { .. } => {
            Operation::AuthUserChangePassword
        }
        AuthChange::UserGrantRole { .. } => Operation::AuthUserGrantRole,
        AuthChange::UserRevokeRole { .. } => Operation::AuthUserRevokeRole,
        AuthChange::RoleAdd { .. } => Operation::AuthRoleAdd,
        AuthChange::RoleDelete { .. } => Operation::AuthRoleDelete,
        AuthChange::RoleGrantPermission { .. } => Operation::AuthRoleGrantPermission,
        AuthChange::RoleRevokePermission { .. } => Operation::AuthRoleRevokePermission,
    }
}
