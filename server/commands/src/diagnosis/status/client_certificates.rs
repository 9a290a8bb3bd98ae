//! Merges the members' tables of client certificates into those that the cluster's clients use. No I/O.

use std::collections::{BTreeMap, BTreeSet};

use kelson_shared::base::key_text::readable;
use kelson_shared::status::report::{ClientCertificate, Report};

/// Most addresses that a description names.
const ADDRESSES_MAX: usize = 3;

/// A certificate that clients use.
pub struct InUse<'a> {
    /// One of its entries.
    pub certificate: &'a ClientCertificate,
    addresses: BTreeSet<&'a str>,
    /// The names of the members to which a connection is open.
    members: BTreeSet<&'a str>,
}

/// Returns the certificates in `reports`, the earliest expiry first.
///
/// A client may reconnect to another member with its new certificate, which the first member cannot know. So
/// an entry without an open connection is left out if the same name has connected from the same address
/// since, with another certificate.
pub fn in_use<'a>(reports: &[&'a Report]) -> Vec<InUse<'a>> {
    let entries = reports.iter().flat_map(|report| {
        let entries = report.client_certificates.entries.iter();
        entries.map(|entry| (report.name_of(&report.member_id), entry))
    });
    let program = |entry: &'a ClientCertificate| (&entry.common_name, &entry.address);
    let identity = |entry: &'a ClientCertificate| {
        (entry.expiry_ms, &entry.common_name, &entry.issuer, &entry.issuer_key_id)
    };
    let mut newest = BTreeMap::new();
    for (_, entry) in entries.clone() {
        let known = newest.entry(program(entry)).or_insert(entry);
        if entry.connection_age_ms < known.connection_age_ms {
            *known = entry;
        }
    }
    let mut merged = BTreeMap::new();
    for (member, entry) in entries {
        let is_open = entry.open_connections > 0;
        if !is_open && identity(newest[&program(entry)]) != identity(entry) {
            continue;
        }
        let used = merged.entry(identity(entry)).or_insert_with(|| InUse {
            certificate: entry,
            addresses: BTreeSet::new(),
            members: BTreeSet::new(),
        });
        used.addresses.insert(entry.address.as_deref().unwrap_or("a Unix socket"));
        used.members.extend(is_open.then_some(member));
    }
    merged.into_values().collect()
}

impl InUse<'_> {
    /// Returns a phrase such as `client "app" at 10.0.0.7`.
    pub fn client(&self) -> String {
        let mut places: Vec<_> =
            self.addresses.iter().take(ADDRESSES_MAX).map(|address| (*address).to_owned()).collect();
        let further = self.addresses.len() - places.len();
        places.extend((further > 0).then(|| format!("{further} more")));
        format!("client \"{}\" at {}", readable(&self.certificate.common_name), listed(&places))
    }

    /// Returns a phrase such as `connected to m1 and m3`.
    pub fn connections(&self) -> String {
        match self.members.iter().map(|name| (*name).to_owned()).collect::<Vec<_>>() {
            members if members.is_empty() => "connected within the last day".to_owned(),
            members => format!("connected to {}", listed(&members)),
        }
    }
}

/// Returns `a`, `a and b`, or `a, b and c`.
fn listed(words: &[String]) -> String {
    match words {
        [first @ .., last] if !first.is_empty() => format!("{} and {last}", first.join(", ")),
        _ => words.concat(),
    }
}
