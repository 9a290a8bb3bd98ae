//! [`Item`]: a variable or a file whose values the record follows. No I/O.

use std::collections::BTreeSet;
use std::fmt;
use std::path::Path;

use crate::cluster::desired::{DesiredMember, Scope};
use crate::cluster::observe::{FORCE, Held};
use crate::cluster::remote::facts::Facts;
use crate::setup::digest::sha256_hex;
use crate::setup::directory::MEMBER_SETTINGS;
use crate::setup::environment::{CLUSTER_STATE, CLUSTER_TOKEN, INITIAL_CLUSTER, PEER_URLS};
use crate::setup::secrets::CLUSTER_ID_FILE;
use crate::setup::settings::{DEFAULT_DATA_DIR, delivered_path};
use crate::setup::trust_log::{self, Change};
use crate::setup::{peer_list, revocation};

/// The variables that commands own. The record leaves them out, and the cluster directory's values count.
const UNRECORDED: [&str; 13] = [
    INITIAL_CLUSTER,
    CLUSTER_STATE,
    CLUSTER_TOKEN,
    "ETCD_LISTEN_PEER_URLS",
    PEER_URLS,
    "ETCD_REPLICA",
    "ETCD_WITNESS",
    "ETCD_RESTORED",
    "ETCD_NEW_REVISION",
    "ETCD_KEEP_REVISION",
    FORCE,
    revocation::SETTING.0,
    peer_list::SETTING.0,
];

/// The variables that say where the data is, with their defaults.
const PLACES: [(&str, &str); 2] = [("ETCD_DATA_DIR", DEFAULT_DATA_DIR), ("ETCD_WAL_DIR", "")];

/// A variable's text, or a file's SHA-256. `None` is the absence of the item.
pub(super) type Value = Option<String>;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Item {
    /// A variable of `kelson.env`.
    Variable(String),
    /// A path below `/etc/kelson`.
    File(String),
}

impl fmt::Display for Item {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (Self::Variable(name) | Self::File(name)) = self;
        formatter.write_str(name)
    }
}

impl Item {
    /// Returns the items of `member`, the variables of its machine, and the variables among `recorded`. No
    /// command deletes a file, so the absence of a file is not followed.
    pub(super) fn all<'a>(
        member: &DesiredMember,
        facts: &Facts,
        recorded: impl Iterator<Item = &'a Self>,
    ) -> BTreeSet<Self> {
        let installed = facts.settings.iter().flat_map(|settings| settings.keys());
        let variables = member.variables.keys().chain(installed);
        let variables = variables.filter(|name| !UNRECORDED.contains(&name.as_str()));
        let files = member.files.keys().filter(|file| !has_own_rules(member, file));
        (variables.cloned().map(Self::Variable))
            .chain(files.cloned().map(Self::File))
            .chain(recorded.filter(|item| matches!(item, Self::Variable(_))).cloned())
            .collect()
    }

    /// Returns the item that a command has given a new value, if `change` says so.
    pub(super) fn changed_by(change: Change<'_>) -> Option<Self> {
        match change {
            Change::Set { variable } => Some(Self::Variable(variable.to_owned())),
            Change::Replaced { file } => Some(Self::File(file.to_owned())),
            _ => None,
        }
    }

    /// Adds this item to those that a machine does not get.
    pub(super) fn hold_in(&self, held: &mut Held) {
        match self {
            Self::Variable(name) => held.variables.insert(name.clone()),
            Self::File(path) => held.files.insert(path.clone()),
        };
    }

    pub(super) fn is_place(&self) -> bool {
        self.default_place().is_some()
    }

    pub(super) fn in_member(&self, member: &DesiredMember) -> Value {
        match self {
            Self::Variable(name) => self.normalized(member.variables.get(name)),
            Self::File(path) => member.files.get(path).map(|contents| sha256_hex(contents)),
        }
    }

    pub(super) fn on_machine(&self, facts: &Facts) -> Value {
        match self {
            Self::Variable(name) => self.normalized(facts.variable(name)),
            Self::File(path) => facts.digests.get(path).cloned(),
        }
    }

    /// Whether the machine has lost this file. An empty file is more likely damaged than edited.
    pub(super) fn is_lost_file(&self, facts: &Facts) -> bool {
        matches!(self, Self::File(_)) && self.on_machine(facts).is_none_or(|digest| digest == sha256_hex(b""))
    }

    fn default_place(&self) -> Option<&'static str> {
        let is_own = |(name, _): &(&str, &str)| matches!(self, Self::Variable(own) if own == name);
        PLACES.into_iter().find(is_own).map(|(_, default)| default)
    }

    /// Gives all spellings of one place the same value.
    fn normalized(&self, text: Option<&String>) -> Value {
        match self.default_place() {
            Some(default) => {
                let path = text?.trim_end_matches('/');
                (!path.is_empty() && path != default).then(|| path.to_owned())
            }
            None => text.cloned(),
        }
    }
}

/// Whether `file` is a record, a data key or a TLS file. Their contents show which version is newer.
fn has_own_rules(member: &DesiredMember, file: &str) -> bool {
    let is_trust_file = |path: &String| delivered_path(Path::new(path)).as_deref() == Some(file);
    [MEMBER_SETTINGS, trust_log::FILE, CLUSTER_ID_FILE, peer_list::FILE].contains(&file)
        || [Scope::Certificates, Scope::Address, Scope::DataKey]
            .iter()
            .any(|scope| scope.has_file(member, file))
        || member.trust_files.iter().any(is_trust_file)
}
