//! [`Scope`]: which of the directory's settings and files a command delivers.
//!
//! A command changes only what it names. Otherwise an upgrade or a rescue would also put into effect whatever
//! else the copy of the directory has, which may be outdated or half edited.

use super::DesiredMember;
use crate::setup::environment::{INITIAL_CLUSTER, URL_SETTINGS};
use crate::setup::members::OWN_FILES;
use crate::setup::trust_log::Change;
use crate::setup::{clients, revocation};

/// What a machine gets from the directory. One that lacks the member's settings, or whose member is
/// re-created, always gets everything. Every scope also includes new revocations.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Scope {
    Everything,
    Nothing,
    /// Only the binary, which is not in the directory.
    Binary,
    /// The list of the members.
    Members,
    /// That list, and the member's own URLs and certificates.
    Address,
    DataKey,
    /// The certificates with their keys, the bundles and the revocation list.
    Certificates,
}

impl Scope {
    /// Whether the variable `name` of `kelson.env` is delivered.
    pub(crate) fn has_variable(self, name: &str) -> bool {
        let (crl_variable, _) = revocation::SETTING;
        match self {
            Self::Everything => true,
            Self::Members => name == INITIAL_CLUSTER,
            Self::Address => {
                name == INITIAL_CLUSTER || URL_SETTINGS.iter().any(|(variable, ..)| *variable == name)
            }
            Self::Certificates => name == crl_variable,
            Self::Nothing | Self::Binary | Self::DataKey => false,
        }
    }

    /// Whether the file at `path` in the directory of `member` is delivered as a whole.
    pub(crate) fn has_file(self, member: &DesiredMember, path: &str) -> bool {
        match self {
            Self::Everything => true,
            Self::Address => member.own_files().any(|own| own == path),
            Self::DataKey => member.key_file.as_deref() == Some(path),
            Self::Certificates => {
                OWN_FILES.contains(&path)
                    || ["peer-ca.crt", "client-ca.crt", revocation::FILE, clients::FILE].contains(&path)
            }
            Self::Nothing | Self::Binary | Self::Members => false,
        }
    }

    /// Whether the delivery to `member` includes the subject of `change`. A machine's log must get no other
    /// line, or it would show a change that the machine lacks.
    pub(crate) fn has_change(self, member: &DesiredMember, change: Change<'_>) -> bool {
        match change {
            Change::Set { variable } => self.has_variable(variable),
            Change::Replaced { file } | Change::Renewed { file, .. } => self.has_file(member, file),
            Change::Named { .. } => self.has_file(member, "server.crt"),
            Change::Member { .. } => self.has_variable(INITIAL_CLUSTER),
            Change::Revoked { .. } | Change::Revocation { .. } | Change::Rotation { .. } => {
                self.has_file(member, revocation::FILE)
            }
            Change::Derived | Change::Unknown(_) => self == Self::Everything,
        }
    }
}
