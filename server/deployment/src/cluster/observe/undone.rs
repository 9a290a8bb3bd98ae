//! Finds a change that deploying from an outdated copy of the cluster directory would undo. No I/O.
//!
//! Each command appends its change to `trust.log`, which is deployed with the other files. Suppose that one
//! operator revokes a client, and a colleague has an older copy of the directory. The machines' logs then
//! have a line that the colleague's copy does not. The colleague's `apply` would restore the old revocation
//! list, so it is refused. The colleague's `restart` keeps the machines' list, so it may run.

use kelson_shared::base::escape::shell_word;

use super::differences::may_show;
use super::target::incompletely_revoked_client;
use crate::cluster::desired::{DesiredMember, Scope};
use crate::cluster::remote::facts::Facts;
use crate::cluster::world::View;
use crate::setup::certificate::Certificate;
use crate::setup::digest::sha256_hex;
use crate::setup::trust_log::Change;
use crate::setup::{data_keys, revocation};

/// One machine with the settings of its member, and the cluster directory's side of the comparison.
pub(super) struct Comparison<'a> {
    pub wanted: &'a DesiredMember,
    pub facts: &'a Facts,
    /// The cluster directory's members, without those that were removed.
    pub members: &'a [&'a DesiredMember],
    /// The reports of the members that serve.
    pub serving_views: &'a [&'a View],
    /// The hexadecimal serial number of the certificate with which the commands call the members.
    pub own_serial: Option<&'a str>,
    /// `--allow-revert`, which covers settings and plain files.
    pub allows_revert: bool,
}

impl Comparison<'_> {
    /// Describes a change of the machine that a delivery of `scope` would undo.
    pub(super) fn undone_change(&self, scope: Scope) -> Option<String> {
        let name = &self.wanted.name;
        let missed = self.wanted.log().missed(&self.facts.trust_log);
        if let Some(change) = missed.changes().rfind(|change| self.would_undo(*change, scope)) {
            return Some(format!(
                "it is missing a change that was deployed to {name} ({})",
                describe(change)
            ));
        }
        if self.lacks_newest_key(scope) {
            return Some(format!("it is missing the newest data key of {name}"));
        }
        if !scope.has_file(self.wanted, revocation::FILE) {
            return None;
        }
        let client = incompletely_revoked_client(self.wanted, self.facts)?;
        Some(format!(
            "it does not know all certificates of the client {client}, so that client is NOT revoked yet"
        ))
    }

    /// Returns a `--set` flag with the cluster directory's value for each logged setting that a delivery of
    /// `scope` would undo.
    pub(super) fn reverting_flags(&self, scope: Scope) -> Vec<String> {
        let missed = self.wanted.log().missed(&self.facts.trust_log);
        let flag = |change| match change {
            Change::Set { variable } if self.would_undo(change, scope) => {
                Some(reverting_flag(self.wanted, variable))
            }
            _ => None,
        };
        missed.changes().filter_map(flag).collect()
    }

    fn would_undo(&self, change: Change<'_>, scope: Scope) -> bool {
        let wanted = self.wanted;
        let certificate = |file: &str| Certificate::first_in(wanted.files.get(file)?);
        match change {
            // The members refuse this directory's certificate, or soon will, so no command could check them.
            Change::Rotation { .. } => true,
            Change::Revoked { serial, .. } if Some(serial) == self.own_serial => true,
            _ if !scope.has_change(wanted, change) => false,
            Change::Revoked { .. } | Change::Unknown(_) => true,
            Change::Revocation { .. } | Change::Derived => false,
            Change::Set { .. } | Change::Replaced { .. } if self.allows_revert => false,
            Change::Set { variable } => {
                self.facts.settings.as_ref().and_then(|installed| installed.get(variable))
                    != wanted.variables.get(variable)
            }
            Change::Replaced { file } => wanted
                .files
                .get(file)
                .is_some_and(|contents| self.facts.digests.get(file) != Some(&sha256_hex(contents))),
            Change::Renewed { file, expiry } => {
                certificate(file).is_some_and(|own| own.expiry().unix_timestamp() < expiry)
            }
            Change::Named { name } => certificate("server.crt").is_some_and(|own| !own.is_valid_for(name)),
            Change::Member { name, peer_url } => {
                let member = self.members.iter().find(|member| member.name == name);
                let agrees = match (member, peer_url) {
                    (Some(member), Some(url)) => member.peer_urls.iter().any(|own| own == url),
                    (None, Some(url)) => self.lacks_member_at(url),
                    (member, None) => member.is_none(),
                };
                !agrees && self.facts.trust_log.last_place_of(name) == Some(peer_url)
            }
        }
    }

    /// Whether the cluster serves without a member at `url`. The machines get an addition's line before the
    /// leader is asked, so a refused or interrupted addition leaves one too.
    fn lacks_member_at(&self, url: &str) -> bool {
        let mut entries = self.serving_views.iter().flat_map(|view| &view.members);
        !self.serving_views.is_empty() && !entries.any(|entry| entry.peer_urls.iter().any(|own| own == url))
    }

    /// Whether the member would go back to a key that a rotation has retired. The file of keys is its own
    /// log, because a key can also be added by hand.
    fn lacks_newest_key(&self, scope: Scope) -> bool {
        let wanted = self.wanted;
        (wanted.key_file.as_ref()).is_some_and(|path| {
            scope.has_file(wanted, path) && data_keys::lacks_newest(&wanted.files[path], &self.facts.keys)
        })
    }

    /// Whether the member's files in the cluster directory were never read from its machine. `pull` derives
    /// them from another member's while a machine is unreachable, and they must not overwrite the real ones.
    pub(super) fn replaces_unread_files(&self) -> bool {
        let undelivered = self.wanted.log().without(&self.facts.trust_log);
        undelivered.changes().any(|change| change == Change::Derived)
    }
}

/// Returns the `--set` flag with the value of `variable` in `wanted`, or with `VALUE` if that may be a
/// secret.
pub(crate) fn reverting_flag(wanted: &DesiredMember, variable: &str) -> String {
    let value = wanted.variables.get(variable);
    let value = value.map_or("", |value| if may_show(variable, value) { value } else { "VALUE" });
    format!("--set {}", shell_word(&format!("{variable}={value}")))
}

fn describe(change: Change<'_>) -> String {
    match change {
        Change::Revoked { client, .. } | Change::Revocation { client } => {
            format!("the revocation of {client}")
        }
        Change::Rotation { .. } => "new CAs".to_owned(),
        Change::Set { variable } => format!("another value of {variable}"),
        Change::Replaced { file } => format!("another {file}"),
        Change::Renewed { file, .. } => format!("the renewal of {file}"),
        Change::Named { name } => format!("the server name {name}"),
        Change::Member { name, peer_url: Some(url) } => format!("the member {name} at {url}"),
        Change::Member { name, peer_url: None } => format!("the removal of {name}"),
        Change::Derived | Change::Unknown(_) => change.to_string(),
    }
}
