//! The peer CA's revocation list, which each member's directory has a copy of.
//!
//! The list only grows, and a machine never gets one that lacks an entry of its own. So no copy of the
//! cluster directory can take a revocation back, and no log is needed. The list outlasts a rotation of the
//! CAs, because a member also applies a list to the certificates of other issuers.

use std::collections::BTreeSet;

use super::authority::{Authority, PEER_CA};
use super::directory::Directory;
use super::revocation::Revoked;
use super::settings::{self, CONFIG_DIRECTORY, CONFIG_FILE, Files};
use super::{env_file, environment};

/// The list's name in a member's directory.
pub(crate) const FILE: &str = "peer-ca.crl";
/// The setting that names the list, and its value.
pub(crate) const SETTING: (&str, &str) = ("ETCD_PEER_CRL_FILE", "/etc/kelson/peer-ca.crl");

/// Reads a list, unless it is the user's own.
fn parse(der: &[u8]) -> Option<Revoked> {
    Revoked::parse(der).filter(|list| list.has_issuer_named(&format!("kelson-{PEER_CA}")))
}

/// Whether `contents` are a list that the commands maintain.
fn is_maintained(contents: &[u8]) -> bool {
    parse(contents).is_some()
}

/// Whether a machine with the settings `variables` and the file `installed` uses such a list.
pub(crate) fn is_in_use(variables: &env_file::Variables, installed: &[u8]) -> bool {
    variables.get(SETTING.0).is_some_and(|path| path == SETTING.1) && is_maintained(installed)
}

/// Whether the list among a member's `files` has `serial`.
pub(crate) fn has(files: &Files, serial: &[u8]) -> bool {
    files.get(FILE).and_then(|der| parse(der)).is_some_and(|list| list.has_serial(serial))
}

/// Whether a machine with the file `installed` should get `wanted`.
pub(crate) fn replaces(wanted: &[u8], installed: &[u8]) -> bool {
    let lists = parse(wanted).zip(parse(installed));
    lists.is_none_or(|(wanted, installed)| wanted.covers(&installed) && !installed.covers(&wanted))
}

pub(crate) fn can_sign(directory: &Directory) -> bool {
    signer(directory).is_some()
}

fn signer(directory: &Directory) -> Option<Authority> {
    let authority = Authority::read(directory, PEER_CA).ok()?;
    authority.certificate.is_kelsons_ca().then_some(authority)
}

/// Plans that each member uses a list with the entries of all copies, those of the machines' lists
/// `installed`, and `serials`. Returns whether a file changes. It plans nothing if that needs a key which the
/// directory lacks.
pub(crate) fn plan(
    directory: &mut Directory,
    installed: &[Vec<u8>],
    serials: &BTreeSet<Vec<u8>>,
) -> anyhow::Result<bool> {
    let mut copies = Vec::new();
    for member in directory.members()? {
        let copy = directory.read_if_present(&format!("{member}/{FILE}"))?;
        if copy.as_deref().is_none_or(is_maintained) && can_use(directory, &member)? {
            copies.push((member, copy));
        }
    }
    let files = installed.iter().chain(copies.iter().filter_map(|(_, copy)| copy.as_ref()));
    let lists: Vec<_> = files.filter_map(|der| Some((parse(der)?, der))).collect();
    let mut union = Revoked::default();
    lists.iter().for_each(|(list, _)| union.merge(list));
    union.add(serials.iter().cloned());
    let der = match (lists.iter().find(|(list, _)| list.covers(&union)), signer(directory)) {
        (Some((_, der)), _) => (*der).clone(),
        (None, Some(authority)) => union.signed_by(&authority)?,
        (None, None) => return Ok(false),
    };
    let mut has_changed = false;
    for (member, copy) in &copies {
        let (variable, value) = SETTING;
        if copy.as_ref().is_none_or(|copy| replaces(&der, copy)) {
            directory.put(&format!("{member}/{FILE}"), der.as_slice());
            has_changed = true;
        }
        if !settings::of_member(directory, member)?.contains_key(variable) {
            environment::set(directory, member, variable, value)?;
            has_changed = true;
        }
    }
    Ok(has_changed)
}

/// Whether `member` verifies its peers with the directory's CA, reads the setting, and has no other list.
fn can_use(directory: &Directory, member: &str) -> anyhow::Result<bool> {
    let variables = settings::of_member(directory, member)?;
    let (variable, value) = SETTING;
    Ok(variables.get("ETCD_PEER_TRUSTED_CA_FILE") == Some(&format!("{CONFIG_DIRECTORY}/{PEER_CA}.crt"))
        && variables.get(variable).is_none_or(|own| own == value)
        && env_file::value(&directory.read_text(&environment::path_of(member))?, CONFIG_FILE).is_none())
}
