//! Finds a change that deploying from an outdated copy of the cluster directory would undo. No I/O.
//!
//! Each command appends its change to `trust.log`, which is deployed with the other files. Suppose that one
//! operator revokes a client, and a colleague has an older copy of the directory. The machines' logs then
//! have a line that the colleague's copy does not. The colleague's `apply` would restore the old revocation
//! list, so it is refused. The colleague's `restart` keeps the machines' list, so it may run.
//!
//! Settings and plain files are left to the record of deployments.

use super::target::incompletely_revoked_client;
use crate::cluster::desired::{DesiredMember, Scope};
use crate::cluster::remote::facts::Facts;
use crate::cluster::world::View;
use crate::setup::certificate::Certificate;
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
}

impl Comparison<'_> {
    /// Describes a change of the machine that a delivery of `scope` would undo.
    pub(super) fn undone_change(&self, scope: Scope) -> Option<String> {
        let name = &self.wanted.name;
        let missed = self.wanted.log().missed(&self.facts.trust_log);
        if let Some(change) = missed.changes().rev().find_map(|change| self.undone(change, scope)) {
            return Some(format!("it is missing a change that was deployed to {name} ({change})"));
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

    /// Describes the missed `change`, if a delivery of `scope` would undo it.
    fn undone(&self, change: Change<'_>, scope: Scope) -> Option<String> {
        let certificate = |file: &str| Certificate::first_in(self.wanted.files.get(file)?);
        let is_in_scope = scope.has_change(self.wanted, change);
        match change {
            // The members refuse this directory's certificate, or soon will, so no command could check them.
            Change::Rotation { .. } => Some("new CAs".to_owned()),
            Change::Revoked { serial, client } if is_in_scope || Some(serial) == self.own_serial => {
                Some(format!("the revocation of {client}"))
            }
            _ if !is_in_scope => None,
            Change::Renewed { file, expiry } => (certificate(file)?.expiry().unix_timestamp() < expiry)
                .then(|| format!("the renewal of {file}")),
            Change::Named { name } => {
                (!certificate("server.crt")?.is_valid_for(name)).then(|| format!("the server name {name}"))
            }
            Change::Member { name, peer_url }
                if self.facts.trust_log.last_place_of(name) == Some(peer_url) =>
            {
                let member = self.members.iter().find(|member| member.name == name);
                let Some(url) = peer_url else {
                    return member.map(|_| format!("the removal of {name}"));
                };
                let agrees = member.map_or_else(
                    || self.lacks_member_at(url),
                    |member| member.peer_urls.iter().any(|own| own == url),
                );
                (!agrees).then(|| format!("the member {name} at {url}"))
            }
            Change::Unknown(line) => Some(line.to_owned()),
            _ => None,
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
