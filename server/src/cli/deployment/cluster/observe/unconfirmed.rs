//! [`Unconfirmed`]: the settings and files that a re-created member keeps, because the cluster does not run
//! with the cluster directory's version of them. No I/O.
//!
//! `trust.log` does not record edits by hand. Suppose that a colleague has raised the quota in every
//! `kelson.env`, and has deployed that. An older copy of the directory then looks exactly like one with a new
//! edit that lowers the quota. Giving a re-created member the lower quota could raise the NOSPACE alarm for
//! the whole cluster. An edit that really is new is no safer: `restore` would give it to all members at once,
//! without a rollback. So such a difference is left to `kelson cluster apply`.
//!
//! The directory's version still wins if the log records it, or if most other machines have it. `replace`
//! puts only one member at risk, so it also deploys a version that is meant for that member alone. The
//! condition is that most other machines match the directory too, because the copy may be outdated otherwise.

use std::collections::BTreeSet;
use std::path::Path;

use super::target::FORCE;
use crate::cli::deployment::cluster::desired::{DesiredMember, Scope};
use crate::cli::deployment::cluster::remote::facts::Facts;
use crate::cli::deployment::cluster::world::{Data, Intent};
use crate::cli::deployment::setup::digest::sha256_hex;
use crate::cli::deployment::setup::directory::MEMBER_SETTINGS;
use crate::cli::deployment::setup::environment::PEER_URLS;
use crate::cli::deployment::setup::revocation;
use crate::cli::deployment::setup::secrets::CLUSTER_ID_FILE;
use crate::cli::deployment::setup::settings::{DEFAULT_DATA_DIR, delivered_path};
use crate::cli::deployment::setup::trust_log::{self, Change};

/// The variables that say where a member and its data are, and which role it has. The commands plan with the
/// cluster directory's values of these.
const ALWAYS_DEPLOYED: [&str; 8] = [
    "ETCD_DATA_DIR",
    "ETCD_WAL_DIR",
    "ETCD_LISTEN_PEER_URLS",
    PEER_URLS,
    "ETCD_REPLICA",
    "ETCD_WITNESS",
    "ETCD_RESTORED",
    FORCE,
];

/// A member of the cluster directory, and its machine if that is reachable and has the member's settings.
pub(super) type Peer<'a> = (&'a DesiredMember, Option<&'a Facts>);

/// What one machine keeps although the cluster directory has another version of it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Unconfirmed {
    /// Variables of `kelson.env`.
    pub variables: BTreeSet<String>,
    /// Paths below `/etc/kelson`, such as that of a bucket's credentials.
    pub files: BTreeSet<String>,
}

impl Unconfirmed {
    /// Compares the machine with `facts` with its member `wanted`. `peers` are all other members. With
    /// `has_moved`, the machine has a new address, so its URLs are outdated in any case.
    pub(super) fn of(
        wanted: &DesiredMember,
        facts: &Facts,
        intent: Intent,
        has_moved: bool,
        peers: &[Peer<'_>],
    ) -> Self {
        let undelivered = wanted.log().without(&facts.trust_log);
        let is_logged = |change: Change<'_>| undelivered.changes().any(|logged| logged == change);
        let is_unconfirmed_variable = |variable: &&String| {
            let is_always_deployed = ALWAYS_DEPLOYED.contains(&variable.as_str())
                || variable.starts_with("ETCD_INITIAL_CLUSTER")
                // A revocation adds this variable, and has no line for it in the log.
                || (*variable == revocation::SETTING.0 && wanted.variables.contains_key(*variable))
                || (has_moved && Scope::Address.has_variable(variable));
            !is_always_deployed
                && !is_logged(Change::Set { variable })
                && is_unconfirmed(
                    (wanted, facts),
                    intent,
                    peers,
                    |member| member.variables.get(*variable).cloned(),
                    |facts| facts.settings.as_ref()?.get(*variable).cloned(),
                )
        };
        let is_unconfirmed_file = |file: &&String| {
            facts.digests.contains_key(*file)
                && !has_own_rules(wanted, file)
                && !is_logged(Change::Replaced { file })
                && is_unconfirmed(
                    (wanted, facts),
                    intent,
                    peers,
                    |member| member.files.get(*file).map(|contents| sha256_hex(contents)),
                    |facts| facts.digests.get(*file).cloned(),
                )
        };
        let installed_variables = facts.settings.iter().flat_map(|settings| settings.keys());
        Self {
            variables: installed_variables
                .chain(wanted.variables.keys())
                .filter(is_unconfirmed_variable)
                .cloned()
                .collect(),
            files: wanted.files.keys().filter(is_unconfirmed_file).cloned().collect(),
        }
    }
}

/// Returns the refusal to re-create the member `wanted` at the default place of its data or its WAL, if its
/// machine has another place. An outdated copy of the cluster directory is the likely cause. But the other
/// place may also be a disk that has failed, so neither place is a safe choice. `directory` is the path of
/// the cluster directory, quoted for a shell.
pub(super) fn return_to_default_place(
    wanted: &DesiredMember,
    facts: &Facts,
    intent: Intent,
    directory: &str,
) -> Option<String> {
    let installed = facts.settings.as_ref()?;
    let name = &wanted.name;
    let has_data = facts.data != Data::None || facts.has_data_elsewhere;
    // After a `push`, `recover` would no longer find this data, which may have the newest writes.
    let way_back = if intent == Intent::Join && has_data {
        "You can move the data once the cluster is healthy".to_owned()
    } else {
        format!(
            "If you are sure that this copy is up to date, stop the member and run 'kelson cluster push \
             {directory} {name}' instead, which deploys all of its settings"
        )
    };
    let defaults = [("ETCD_DATA_DIR", DEFAULT_DATA_DIR), ("ETCD_WAL_DIR", "")];
    defaults.into_iter().find_map(|(variable, default)| {
        let place = installed.get(variable).filter(|place| *place != default)?;
        (wanted.variables.get(variable).map_or("", String::as_str) == default).then(|| {
            format!(
                "its host has {variable}={place}, but the cluster directory has the default, so this copy may \
                 be outdated. To keep {place}, run 'kelson cluster pull {directory}', and then this command \
                 again. {way_back}"
            )
        })
    })
}

/// Whether `file` is a record, a data key or a TLS file. Their contents show which version is newer.
fn has_own_rules(wanted: &DesiredMember, file: &str) -> bool {
    let is_trust_file = |path: &String| delivered_path(Path::new(path)).as_deref() == Some(file);
    [MEMBER_SETTINGS, trust_log::FILE, CLUSTER_ID_FILE].contains(&file)
        || [Scope::Certificates, Scope::Address, Scope::DataKey]
            .iter()
            .any(|scope| scope.has_file(wanted, file))
        || wanted.trust_files.iter().any(is_trust_file)
}

/// Whether a machine has another version of one variable or file than the cluster directory, and the other
/// members give no reason to prefer the directory's. The two functions look up that version.
fn is_unconfirmed(
    (wanted, facts): (&DesiredMember, &Facts),
    intent: Intent,
    peers: &[Peer<'_>],
    in_directory: impl Fn(&DesiredMember) -> Option<String>,
    on_machine: impl Fn(&Facts) -> Option<String>,
) -> bool {
    let version = in_directory(wanted);
    if on_machine(facts) == version {
        return false;
    }
    let agreements: Vec<bool> = peers
        .iter()
        .filter_map(|(member, facts)| Some((in_directory(member), on_machine((*facts)?))))
        .filter(|(peer_version, _)| intent == Intent::Replace || *peer_version == version)
        .map(|(peer_version, installed)| peer_version == installed)
        .collect();
    2 * agreements.iter().filter(|agrees| **agrees).count() <= agreements.len()
}
