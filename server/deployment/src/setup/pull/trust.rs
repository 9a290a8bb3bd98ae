//! Merges what all members share: the CAs, the data keys, the revocation list and the clients' serial
//! numbers.

use std::collections::{BTreeMap, BTreeSet};

use kelson_shared::base::key_text::bounded;

use super::member::{ANY_ROTATION, BUNDLES};
use super::source::{Installation, Source};
use crate::setup::authority::{Authority, CLIENT_CA, PEER_CA};
use crate::setup::certificate::Certificate;
use crate::setup::clients::{self, Issued};
use crate::setup::directory::Directory;
use crate::setup::revocation::{self, Revoked};
use crate::setup::rotation::Rotation;
use crate::setup::trust_log::{Change, Log};
use crate::setup::{data_keys, environment, renewal, server_names, settings};

/// Plans the bundles and the data keys at the top of the directory, from the members' planned files. The key
/// of a CA that was replaced moves to `backup`.
pub(super) fn plan_authorities(
    directory: &mut Directory,
    machines: &[Installation],
    backup: &str,
    notes: &mut Vec<String>,
) -> anyhow::Result<()> {
    let members = directory.members()?;
    for file in BUNDLES {
        // A bundle at the top can have further CAs, so it stays unless those of the members change.
        let is_needed =
            |copy: &String| directory.is_planned(copy) || (directory.has(copy) && !directory.has(file));
        if let Some(copy) = members.iter().map(|member| format!("{member}/{file}")).find(is_needed) {
            directory.put(file, directory.read(&copy)?);
        }
    }
    for copy in members.iter().map(|member| format!("{member}/{}", data_keys::FILE)) {
        if let Some(keys) = directory.read_if_present(&copy)? {
            let known_keys = directory.read_if_present(data_keys::FILE)?.unwrap_or_default();
            directory.put(data_keys::FILE, data_keys::merged(&keys, &known_keys));
        }
    }
    for stem in [PEER_CA, CLIENT_CA] {
        let key = format!("{stem}.key");
        let has_new_bundle = directory.is_planned(&format!("{stem}.crt"));
        if has_new_bundle && directory.has(&key) && Authority::read_even_if_expired(directory, stem).is_err()
        {
            directory.relocate_file(&key, &format!("{backup}/{key}"))?;
            notes.push(format!("The CA of {key} was replaced, so that key moves to {backup}."));
        }
    }
    let stages = machines.iter().map(|machine| machine.source.lines_about(ANY_ROTATION));
    Rotation::follow(directory, &stages.max_by_key(Log::len).unwrap_or_default())
}

/// Plans to update the certificates of the member `name`, whose machine was not read. One from a CA that was
/// replaced moves to `backup`. The server's gets the names that all other members have.
pub(super) fn plan_unread_member(directory: &mut Directory, name: &str, backup: &str) -> anyhow::Result<()> {
    for (ca, kind) in [(PEER_CA, "peer"), (CLIENT_CA, "server")] {
        let bundle = Certificate::read_any(directory, &format!("{name}/{ca}.crt"))?;
        let chain = Certificate::read_any(directory, &format!("{name}/{kind}.crt"))?;
        let is_replaced =
            |leaf: &Certificate| bundle.iter().all(|ca| ca.is_kelsons_ca() && !leaf.names_issuer(ca));
        if !bundle.is_empty() && chain.first().is_some_and(is_replaced) {
            directory.relocate_pair(&format!("{name}/{kind}"), backup)?;
        }
    }
    let path = format!("{name}/server.crt");
    if let ([leaf], Ok(authority)) =
        (&Certificate::read_any(directory, &path)?[..], Authority::read(directory, CLIENT_CA))
    {
        let mut missing_names = server_names::shared_by(directory, |other| other != name)?;
        missing_names.retain(|name| !leaf.is_valid_for(&name.to_string()));
        if !missing_names.is_empty() && authority.has_issued(leaf) {
            renewal::catch_up_with_names(directory, &authority, name, &missing_names)?;
        }
    }
    Ok(())
}

/// Plans the revocation list and the record of serial numbers, as the unions of all copies.
pub(super) fn plan_revocations(
    directory: &mut Directory,
    machines: &[Installation],
    members_before_pull: &BTreeMap<String, Source>,
    notes: &mut Vec<String>,
) -> anyhow::Result<()> {
    plan_list(directory, machines, members_before_pull, notes)?;
    revocation::restore_logged(directory)?;
    let known = Issued::of_file(directory)?;
    let mut installed = Issued::default();
    let records: Vec<_> =
        machines.iter().filter_map(|machine| Issued::parse(machine.file(clients::FILE)?)).collect();
    records.iter().for_each(|record| installed.merge(record));
    if records.is_empty() {
        return Ok(());
    }
    let mut record = known.clone().unwrap_or_default();
    let learned = installed.without(&record);
    record.merge(&installed);
    if known.as_ref() != Some(&record) {
        directory.put(clients::FILE, record.json());
    }
    complete_undelivered_revocations(directory, machines, &learned, notes)
}

fn plan_list(
    directory: &mut Directory,
    machines: &[Installation],
    members_before_pull: &BTreeMap<String, Source>,
    notes: &mut Vec<String>,
) -> anyhow::Result<()> {
    let sources = machines.iter().map(|machine| &machine.source).chain(members_before_pull.values());
    let mut lists: Vec<_> = sources
        .filter_map(|source| {
            let der = source.files.get(revocation::FILE)?;
            Some((source.lines_about(ANY_ROTATION).len(), Revoked::parse(der)?, der))
        })
        .collect();
    // A rotation empties the list, so only the lists of the newest CA count.
    let Some((_, longest, longest_der)) =
        lists.iter().max_by_key(|(stages, list, _)| (*stages, list.count())).cloned()
    else {
        return Ok(());
    };
    lists.retain(|(_, list, _)| list.has_issuer_of(&longest));
    let mut union = longest.clone();
    lists.iter().for_each(|(_, list, _)| union.merge(list));
    let longest_ders = lists.iter().filter(|(_, list, _)| list.count() == union.count());
    match (longest_ders.map(|(.., der)| *der).next(), Authority::read(directory, CLIENT_CA)) {
        (Some(der), _) => directory.put(revocation::FILE, der.as_slice()),
        (None, Ok(authority)) => union.sign(directory, &authority)?,
        (None, Err(_)) => {
            directory.put(revocation::FILE, longest_der.as_slice());
            notes.push(
                "The revocation lists differ, and only the client CA's key can merge them. The cluster \
                 directory gets the longest list, so some revoked clients may regain access. 'kelson cluster \
                 rotate-ca' locks them out."
                    .to_owned(),
            );
        }
    }
    revocation::copy_to_members(directory)?;
    let (variable, value) = revocation::SETTING;
    for member in directory.members()? {
        if union.count() > 0 && !settings::of_member(directory, &member)?.contains_key(variable) {
            environment::set(directory, &member, variable, value)?;
        }
    }
    Ok(())
}

/// Extends each revocation that no machine has got yet to the certificates `learned`, which the directory did
/// not know when the revocation was made. Any revocation is also extended to the renewals of its keys.
fn complete_undelivered_revocations(
    directory: &mut Directory,
    machines: &[Installation],
    learned: &Issued,
    notes: &mut Vec<String>,
) -> anyhow::Result<()> {
    let Some(member) = directory.members()?.into_iter().next() else {
        return Ok(());
    };
    let undelivered =
        machines.iter().fold(Log::read(directory, &member)?, |log, machine| log.without(&machine.source.log));
    let list = Revoked::read(directory)?;
    let record = Issued::of_file(directory)?.unwrap_or_default();
    for name in record.common_names().collect::<BTreeSet<_>>() {
        let mut serials = record.serials_of_revoked_keys(name, |serial| list.has_serial(serial))?;
        if undelivered.changes().any(|change| change == Change::Revocation { client: &bounded(name) }) {
            serials.extend(learned.serials_of(name)?);
        }
        serials.retain(|serial| !list.has_serial(serial));
        if serials.is_empty() {
            continue;
        }
        notes.push(match Authority::read(directory, CLIENT_CA) {
            Ok(authority) => {
                revocation::add_to_list(directory, &authority, name, &serials)?;
                format!(
                    "The revocation of {name} also covers its newer certificates now. 'kelson cluster \
                     apply' deploys it."
                )
            }
            Err(cause) => {
                format!("The client {name} is NOT revoked, because it has newer certificates: {cause:#}.")
            }
        });
    }
    Ok(())
}
