//! [`Differences`]: compares three states of a member: what the command wants, what is installed, and what is
//! running. No I/O.
//!
//! A difference between the first two needs a delivery, and a difference from the running process needs a
//! restart. For example, if a run is interrupted after it installed a new `kelson.env`, the next run finds
//! the files up to date. It still restarts the member, because the process's environment has the old values.
//!
//! A member restarts for these reasons:
//!
//! * A variable in its environment differs, other than `ETCD_INITIAL_CLUSTER`, its state and its token, and
//!   `ETCD_RESTORED`.
//! * It runs another binary than the installed one.
//! * It reports another data key than the directory's first.
//! * A file has changed that a setting names and that the member does not reload, such as a key for JWTs.

use kelson_shared::base::escape::shell_word;
use kelson_shared::config::flags;

use super::health::RunningKey;
use super::ownership::has_own_settings;
use super::target::FORCE;
use super::validity;
use crate::cluster::desired::{DesiredMember, Scope};
use crate::cluster::remote::facts::Facts;
use crate::cluster::remote::machine::Delivery;
use crate::cluster::world::{Data, Difference};
use crate::setup::clients::{self, Issued};
use crate::setup::digest::sha256_hex;
use crate::setup::directory::MEMBER_SETTINGS;
use crate::setup::env_file::{Variables, changed_names};
use crate::setup::environment::CLUSTER_STATE;
use crate::setup::rotation::Stage;
use crate::setup::settings::{CONFIG_DIRECTORY, flag_of};
use crate::setup::trust_log::{self, Change, Log};
use crate::setup::{data_keys, peer_list, static_pod};

/// The variables that matter only for a member's first start on its data, so that changing them needs no
/// restart.
const FOR_ONE_START: [&str; 6] = [
    "ETCD_INITIAL_CLUSTER",
    CLUSTER_STATE,
    "ETCD_INITIAL_CLUSTER_TOKEN",
    "ETCD_RESTORED",
    "ETCD_NEW_REVISION",
    "ETCD_KEEP_REVISION",
];

/// The suffixes of the variables whose files take effect without a restart.
const RELOADED_SUFFIXES: [&str; 4] = ["CERT_FILE", "KEY_FILE", "CA_FILE", "CRL_FILE"];

/// Whether the binary that a machine should run is installed, only uploaded beside the installed one, or
/// absent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum BinaryState {
    #[default]
    Installed,
    Uploaded,
    Absent,
}

/// The three states of one member.
pub(super) struct Differences<'a> {
    pub member: &'a DesiredMember,
    pub facts: &'a Facts,
    pub running_key: &'a RunningKey,
    pub binary: BinaryState,
    /// What the command delivers. It restarts a member for nothing else.
    pub scope: Scope,
}

impl Differences<'_> {
    /// Returns what a delivery would change.
    pub(super) fn outdated(&self) -> Vec<Difference> {
        let facts = self.facts;
        let prerequisites = [
            (self.binary != BinaryState::Installed, Difference::Binary),
            (!facts.has_user, Difference::Service("the service's user")),
            (!facts.has_unit, Difference::Service("the unit")),
            (
                facts.has_unit && facts.lacks_drop_in,
                Difference::Service("a drop-in that keeps a removed member stopped"),
            ),
            (facts.lacks_needrestart_exemption, Difference::Service("an exemption from needrestart")),
        ];
        let prerequisites =
            prerequisites.into_iter().filter_map(|(is_missing, what)| is_missing.then_some(what));
        let files = self.changed_files().into_iter().map(|(path, _)| Difference::File(path));
        let wanted = &self.member.variables;
        let variables = facts.settings.iter().flat_map(|installed| {
            changed_names(installed, wanted).map(|name| change(name, installed, wanted))
        });
        prerequisites.chain(files).chain(variables).collect()
    }

    /// Returns the names of the variables and the files that a delivery would change, without the records.
    pub(super) fn changed_items(&self) -> Vec<String> {
        let files = self.changed_files().into_iter().map(|(path, _)| path);
        let is_listed =
            |path: &String| ![MEMBER_SETTINGS, trust_log::FILE, clients::FILE].contains(&path.as_str());
        self.changed_variables().into_iter().chain(files.filter(is_listed)).collect()
    }

    /// Returns the names of the variables that a delivery would change, and that take effect at a restart.
    fn changed_variables(&self) -> Vec<String> {
        let installed = self.facts.settings.clone().unwrap_or_default();
        changed_names(&installed, &self.member.variables)
            .filter(|name| needs_restart(name))
            .cloned()
            .collect()
    }

    /// Returns how the running member differs from the cluster directory.
    pub(super) fn restart_reasons(&self) -> Vec<Difference> {
        if !self.facts.is_running {
            return Vec::new();
        }
        let mut reasons = self.unapplied(&self.member.variables, self.wanted_keys(), self.scope);
        if self.binary != BinaryState::Installed && !self.facts.runs_other_binary {
            reasons.push(Difference::Binary);
        }
        let files = self.changed_files().into_iter().map(|(path, _)| path);
        reasons.extend(files.filter(|path| self.is_read_at_start(path)).map(Difference::File));
        reasons
    }

    /// Whether a member runs, and a restart would change nothing about it.
    pub(super) fn runs_what_is_installed(&self) -> bool {
        let keys = self.wanted_keys().map(|_| &self.facts.keys[..]);
        let settings = self.facts.settings.as_ref().filter(|_| self.facts.environment.is_some());
        settings.is_some_and(|installed_settings| {
            self.unapplied(installed_settings, keys, Scope::Everything).is_empty()
        })
    }

    /// Whether the machine's file of keys, or the running member, has another first key than the cluster
    /// directory.
    pub(super) fn lags_behind_first_key(&self) -> bool {
        self.wanted_keys().is_some_and(|wanted| {
            data_keys::active_id(wanted) != data_keys::active_id(&self.facts.keys)
                || self.running_key.differs_from(wanted)
        })
    }

    /// Returns what makes the machine match the cluster directory.
    pub(super) fn delivery(&self) -> Delivery {
        let files = self.changed_files();
        let variables = self.changed_variables();
        let changes_file = files.iter().any(|(path, _)| self.is_read_at_start(path));
        let has_binary = self.binary != BinaryState::Installed;
        let can_fail = has_binary || self.lags_behind_first_key() || changes_file || !variables.is_empty();
        // After a variable such as `HTTPS_PROXY` is deleted from `kelson.env`, a later run would assume that
        // the running process got it from systemd, and would skip the restart. So the delivery marks the
        // process as stale.
        let deletes_unprefixed_variable = variables
            .iter()
            .any(|name| !has_setting_prefix(name) && !self.member.variables.contains_key(name));
        Delivery {
            // A machine without data has no working state that a rollback could return to.
            keeps_former: can_fail && self.facts.settings.is_some() && matches!(self.facts.data, Data::Of(_)),
            marks_stale: changes_file || deletes_unprefixed_variable,
            has_binary,
            files,
        }
    }

    /// Returns why the member's settings and files cannot be deployed to this machine. `directory` is the
    /// path of the cluster directory, quoted for a shell.
    pub(super) fn obstacle(&self, directory: &str) -> Option<String> {
        let member = self.member;
        let facts = self.facts;
        let changed_variables = facts
            .settings
            .iter()
            .flat_map(|installed_settings| changed_names(installed_settings, &member.variables));
        // A new variable may only repeat the value of a manifest.
        let mut changed_directories = changed_variables
            .filter(|name| ["ETCD_DATA_DIR", "ETCD_WAL_DIR"].contains(&name.as_str()))
            .filter(|name| {
                !facts.unit.is_static_pod() || facts.flattened.get(*name) != member.flattened.get(*name)
            });
        let replaces_packaged_binary = self.binary != BinaryState::Installed
            && facts.binary_stamp.is_some()
            && facts.binary.starts_with("/usr/bin/");
        let conflicts = static_pod::conflicts(&member.variables, &facts.unit);
        if let Some(name) = conflicts.first().filter(|_| facts.unit.is_static_pod()) {
            Some(format!(
                "kubeadm owns {name}, and its manifest has another value. Delete that variable from kelson.env. To \
                 change the setting, put it into etcd.local of kubeadm's ClusterConfiguration, and run 'kubeadm \
                 upgrade node' on one node at a time"
            ))
        } else if let Some(address) = &facts.missing_address {
            // The member could not listen, and would exit at every start.
            let remedy = match facts.data {
                Data::None => "Use the address by which the members reach each other".to_owned(),
                _ => format!(
                    "If the host has a new address, run 'kelson cluster replace {directory} {name}=ADDRESS'. \
                     Without a quorum, run 'kelson cluster recover {directory} {name}=ADDRESS', and name \
                     each member whose address has changed",
                    name = member.name
                ),
            };
            Some(format!("its host does not have the address {address}. {remedy}"))
        } else if replaces_packaged_binary {
            // The package manager would later overwrite the new binary, possibly with an older release.
            Some(format!(
                "{} belongs to a package. Upgrade the package on each host, and run 'kelson cluster restart \
                 {directory}'",
                facts.binary
            ))
        } else if let Some(cause) = validity::obstacle_to_delivery(member, facts, directory) {
            Some(cause)
        } else {
            // After a restart, the member would find the new directory empty.
            let name = changed_directories.next().filter(|_| facts.is_running)?;
            Some(format!(
                "{name} has changed, but this command does not move data. Stop the member, move its files, \
                 and run the command again"
            ))
        }
    }

    /// Returns the paths and the new contents of the files that differ.
    fn changed_files(&self) -> Vec<(String, Vec<u8>)> {
        let key_file = self.member.key_file.as_deref().unwrap_or(data_keys::FILE);
        let mut files = Vec::new();
        for (path, contents) in &self.member.files {
            let contents = match path.as_str() {
                trust_log::FILE => continue,
                peer_list::FILE if !peer_list::replaces(contents, &self.facts.peer_list) => continue,
                clients::FILE => self.serial_numbers(contents),
                // Without the machine's older keys, data that was set aside would become unreadable.
                path if path == key_file => data_keys::merged(contents, &self.facts.keys),
                _ => contents.clone(),
            };
            if self.facts.digests.get(path) != Some(&sha256_hex(&contents)) {
                files.push((path.clone(), contents));
            }
        }
        // `trust.log` is installed last, so that it never records a change which the machine does not have.
        let mut log =
            if self.has_records_of_other_cluster() { Log::default() } else { self.facts.trust_log.clone() };
        log.merge(&self.member.log());
        files.extend((log != self.facts.trust_log).then(|| (trust_log::FILE.to_owned(), log.text().into())));
        files
    }

    /// Whether the machine's `trust.log` and `issued.json` were left by an earlier cluster. They are then
    /// replaced instead of merged, because they would count as this cluster's once the machine has data.
    fn has_records_of_other_cluster(&self) -> bool {
        self.facts.data == Data::None && !has_own_settings(self.member, self.facts)
    }

    /// Returns the machine's record of serial numbers, with those of the cluster directory's record `wanted`.
    fn serial_numbers(&self, wanted: &[u8]) -> Vec<u8> {
        let undelivered = self.member.log().without(&self.facts.trust_log);
        let drops_old_ca = undelivered
            .changes()
            .any(|change| matches!(change, Change::Rotation { stage, .. } if Stage::named(stage) == Some(Stage::Removal)));
        match (Issued::parse(&self.facts.issued), Issued::parse(wanted)) {
            (Some(mut record), Some(wanted)) if !drops_old_ca && !self.has_records_of_other_cluster() => {
                record.merge(&wanted);
                record.json().into()
            }
            // The cluster directory's record is corrupt, and the user must repair it. It must not replace the
            // machine's.
            (Some(_), None) => self.facts.issued.clone(),
            _ => wanted.to_vec(),
        }
    }

    /// Describes how the running member differs from one that would start now with `variables` and the file
    /// of keys `keys`, as far as `scope` covers that.
    fn unapplied(&self, variables: &Variables, keys: Option<&[u8]>, scope: Scope) -> Vec<Difference> {
        let facts = self.facts;
        let mut reasons = Vec::new();
        if let Some(process_variables) = &facts.environment {
            // A process has further variables from systemd and from its unit. No restart removes those, so
            // counting them would restart the member in every run.
            let is_from_settings_file = |name: &&String| {
                variables.contains_key(*name)
                    || (!facts.unit.variables.contains_key(*name)
                        && (has_setting_prefix(name) || facts.variable(name).is_some()))
            };
            let names = changed_names(process_variables, variables)
                .filter(|name| is_from_settings_file(name) && needs_restart(name))
                .filter(|name| scope.has_variable(name) || *name == FORCE);
            reasons.extend(names.map(|name| change(name, process_variables, variables)));
        }
        let changes_key = keys.is_some_and(|keys| self.running_key.differs_from(keys));
        reasons.extend(changes_key.then_some(Difference::DataKey));
        let changes_binary = facts.runs_other_binary && matches!(scope, Scope::Everything | Scope::Binary);
        reasons.extend(changes_binary.then_some(Difference::Binary));
        let changes_files = facts.is_stale && matches!(scope, Scope::Everything | Scope::Certificates);
        reasons.extend(changes_files.then_some(Difference::StaleFiles));
        reasons
    }

    fn wanted_keys(&self) -> Option<&[u8]> {
        self.member.key_file.as_ref().map(|path| &self.member.files[path][..])
    }

    /// Whether a setting names the file at `path`, and a change of that file needs a restart.
    fn is_read_at_start(&self, path: &str) -> bool {
        let absolute_path = format!("{CONFIG_DIRECTORY}/{path}");
        let is_reloaded = |name: &str| RELOADED_SUFFIXES.iter().any(|end| name.ends_with(end));
        let mut settings = self.member.variables.iter().chain(&self.member.flattened);
        settings.any(|(name, value)| value.contains(&absolute_path) && !is_reloaded(name))
    }
}

/// Whether the name of a variable shows that it is meant for the member.
fn has_setting_prefix(name: &str) -> bool {
    name.starts_with("ETCD_") || name.starts_with("AWS_")
}

fn needs_restart(name: &str) -> bool {
    !FOR_ONE_START.contains(&name)
}

/// Returns the change of the variable `name`, without the values that may be secret.
fn change(name: &str, from: &Variables, to: &Variables) -> Difference {
    let [from, to] = [from, to].map(|variables| match variables.get(name) {
        None => "(unset)",
        Some(value) if may_show(name, value) => value,
        Some(_) => "(hidden)",
    });
    Difference::Variable { name: name.to_owned(), from: from.to_owned(), to: to.to_owned() }
}

/// Returns the `--set` flag that gives the variable `name` its `value`, or `VALUE` if that may be a secret.
pub(crate) fn set_flag(name: &str, value: &str) -> String {
    let value = if value.is_empty() || may_show(name, value) { value } else { "VALUE" };
    format!("--set {}", shell_word(&format!("{name}={value}")))
}

/// Whether the plan may print `value`. An unknown variable or a URL with a user could hold a password.
fn may_show(name: &str, value: &str) -> bool {
    let is_public = match flag_of(name) {
        Some(flag) => {
            let line = [format!("--{flag}={value}")];
            flags::find(&flag).is_some() && flags::redacted(&line) == line
        }
        None => ["AWS_REGION", "AWS_ENDPOINT_URL"].contains(&name),
    };
    is_public && !value.contains('@')
}
