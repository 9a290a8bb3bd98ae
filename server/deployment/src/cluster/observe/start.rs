//! Finds what would keep a member from serving after a start. No I/O.

use super::validity;
use crate::cluster::desired::DesiredMember;
use crate::cluster::remote::facts::{Facts, IGNORED_SETTINGS};
use crate::setup::settings::{CONFIG_DIRECTORY, ETCD_UNIT_FILE};

/// Returns why `member` could not start on its machine, with the remedy. `directory` is the path of the
/// cluster directory, quoted for a shell.
pub(super) fn obstacle(member: &DesiredMember, facts: &Facts, directory: &str) -> Option<String> {
    (facts.ignores_settings.then(|| format!("its unit {IGNORED_SETTINGS} on its host")))
        .or_else(|| Some(facts.pod.as_ref()?.obstacle.as_ref()?.trim_end_matches('.').to_owned()))
        .or_else(|| missing_files(member, facts, directory))
        .or_else(|| validity::obstacle_to_start(member, facts, directory))
        .or_else(|| taken_port(member, facts))
}

fn missing_files(member: &DesiredMember, facts: &Facts, directory: &str) -> Option<String> {
    let is_missing = |path: &&str| member.file_at(path).is_none() && !facts.needed_files.contains_key(*path);
    let paths: Vec<_> = member.needed_files.iter().map(String::as_str).filter(is_missing).collect();
    if paths.is_empty() {
        return None;
    }
    let DesiredMember { name, peer_urls, .. } = member;
    let mut text = format!(
        "its settings name {}, which neither the cluster directory nor its host has. If a file belongs below \
         {CONFIG_DIRECTORY}, put it into {directory}/{name}. Put any other file on the host, where the \
         service's user must be able to read it",
        paths.join(", ")
    );
    if member.key_pairs.iter().any(|(certificate, _)| paths.contains(&certificate.as_str())) {
        text += &format!(
            ". Its certificates must be valid for the host of {}; see docs/security.md#certificates-from-your-own-ca. If the keys of \
             Kelson's own CAs are lost, run 'kelson cluster remove {directory} {name}', and add it again only once both runs of 'kelson \
             cluster rotate-ca {directory}' have finished; see docs/changes.md#replace-the-cas",
            peer_urls.join(",")
        );
    }
    Some(text)
}

fn taken_port(member: &DesiredMember, facts: &Facts) -> Option<String> {
    let mut addresses = member.client_listeners.iter().chain(&member.peer_listeners);
    let address =
        addresses.find(|address| facts.listeners.iter().any(|listener| listener.takes(**address)))?;
    let page = match member.files.contains_key(ETCD_UNIT_FILE) {
        true => "docs/migration-by-hand.md#a-host-was-rebuilt-with-etcd",
        false => "docs/migration.md",
    };
    Some(format!(
        "another program listens on {address}, and 'ss -ltnp' on that host shows which one. If it is etcd, \
         see {page} for how to keep its data. Otherwise use other hosts or ports"
    ))
}
