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
//!
//! The other machines cannot show that a copy has missed a colleague's edit for this member alone. The
//! modification times can: a file that was last written before the machine got its own holds no newer edit.
//! The times are used only to hold a version back, because a fresh checkout makes every file look new.

use std::collections::BTreeSet;
use std::path::Path;

use super::target::FORCE;
use crate::cluster::desired::{DesiredMember, Scope};
use crate::cluster::remote::facts::Facts;
use crate::cluster::world::Intent;
use crate::setup::digest::sha256_hex;
use crate::setup::directory::MEMBER_SETTINGS;
use crate::setup::environment::PEER_URLS;
use crate::setup::secrets::CLUSTER_ID_FILE;
use crate::setup::settings::{DEFAULT_DATA_DIR, delivered_path};
use crate::setup::trust_log::{self, Change};
use crate::setup::{certificate, revocation};

/// The variables that say where a member and its data are, and which role it has. The commands plan with the
/// cluster directory's values of these.
const ALWAYS_DEPLOYED: [&str; 10] = [
    "ETCD_DATA_DIR",
    "ETCD_WAL_DIR",
    "ETCD_LISTEN_PEER_URLS",
    PEER_URLS,
    "ETCD_REPLICA",
    "ETCD_WITNESS",
    "ETCD_RESTORED",
    "ETCD_NEW_REVISION",
    "ETCD_KEEP_REVISION",
    FORCE,
];

/// How old a machine's facts can be. A larger difference between its time and the workstation's comes from
/// their clocks.
const OBSERVATION_SECONDS_MAX: i64 = 60;

/// A member of the cluster directory, and its machine if that is reachable and has the member's settings.
pub(super) type Peer<'a> = (&'a DesiredMember, Option<&'a Facts>);

/// What one machine keeps although the cluster directory has another version of it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Unconfirmed {
    /// Variables of `kelson.env`.
    pub variables: BTreeSet<String>,
    /// Paths below `/etc/kelson`, such as that of a bucket's credentials.
    pub files: BTreeSet<String>,
    /// Whether the machine's `kelson.env` was written after the cluster directory's.
    pub has_newer_settings: bool,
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
                    MEMBER_SETTINGS,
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
                    file,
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
            has_newer_settings: is_newer_on_machine(wanted, facts, MEMBER_SETTINGS),
        }
    }

    /// Returns the refusal to re-create the member `wanted` with its data or its WAL at another place than
    /// its machine has, if an outdated copy of the cluster directory is the likely cause of the difference.
    /// The machine's place may also be a disk that has failed, so neither place is a safe choice.
    /// `directory` is the path of the cluster directory, quoted for a shell.
    pub(super) fn outdated_place(
        &self,
        wanted: &DesiredMember,
        facts: &Facts,
        intent: Intent,
        directory: &str,
    ) -> Option<String> {
        let installed = facts.settings.as_ref()?;
        let name = &wanted.name;
        let defaults = [("ETCD_DATA_DIR", DEFAULT_DATA_DIR), ("ETCD_WAL_DIR", "")];
        defaults.into_iter().find_map(|(variable, default)| {
            let [on_machine, in_directory] = [installed, &wanted.variables]
                .map(|settings| settings.get(variable).filter(|place| !place.is_empty()))
                .map(|place| place.map_or(default, String::as_str));
            if Path::new(on_machine) == Path::new(in_directory) {
                return None;
            }
            // A fresh checkout from before the first move of the data has new files too. Only `replace`
            // refuses that, because after a `push`, `recover` would not find data with the newest writes.
            let (evidence, confirmation) = if intent == Intent::Replace && in_directory == default {
                (
                    "the default".to_owned(),
                    format!(
                        "stop the member and run 'kelson cluster push {directory} {name}' instead, which \
                         deploys all of its settings"
                    ),
                )
            } else if self.has_newer_settings {
                (
                    format!("another value, in a {MEMBER_SETTINGS} that is older than the host's"),
                    format!("run 'touch {directory}/{name}/{MEMBER_SETTINGS}' instead"),
                )
            } else {
                return None;
            };
            Some(format!(
                "its host has {variable}={on_machine}, but the cluster directory has {evidence}, so this copy \
                 may be outdated. To keep the host's setting, run 'kelson cluster pull {directory}', and then \
                 this command again. If you are sure that this copy is up to date, {confirmation}"
            ))
        })
    }
}

/// Whether the machine's `file` was written after the cluster directory's. A time in the machine's own future
/// shows only that its clock was wrong, and an empty file is more likely damaged than edited.
fn is_newer_on_machine(wanted: &DesiredMember, facts: &Facts, file: &str) -> bool {
    let now = facts.now().unix_timestamp();
    let skew = match now - certificate::now().unix_timestamp() {
        seconds if seconds.abs() > OBSERVATION_SECONDS_MAX => seconds,
        _ => 0,
    };
    let times = facts.modified_at.get(file).zip(wanted.modified_at.get(file));
    times.is_some_and(|(on_machine, in_directory)| on_machine - skew > *in_directory && *on_machine <= now)
        && facts.digests.get(file) != Some(&sha256_hex(b""))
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

/// Whether a machine has another version of `file`, or of one variable in it, than the cluster directory, and
/// there is no reason to prefer the directory's. The two functions look up that version.
fn is_unconfirmed(
    (wanted, facts): (&DesiredMember, &Facts),
    file: &str,
    intent: Intent,
    peers: &[Peer<'_>],
    in_directory: impl Fn(&DesiredMember) -> Option<String>,
    on_machine: impl Fn(&Facts) -> Option<String>,
) -> bool {
    let version = in_directory(wanted);
    if on_machine(facts) == version {
        return false;
    }
    if is_newer_on_machine(wanted, facts, file) {
        return true;
    }
    let agreements: Vec<bool> = peers
        .iter()
        .filter_map(|(member, facts)| Some((in_directory(member), on_machine((*facts)?))))
        .filter(|(peer_version, _)| intent == Intent::Replace || *peer_version == version)
        .map(|(peer_version, installed)| peer_version == installed)
        .collect();
    2 * agreements.iter().filter(|agrees| **agrees).count() <= agreements.len()
}
