//! Plans to bring a cluster's directory up to date from the files on its machines. It contacts nothing.
//!
//! Each member's subdirectory gets the files of its own machine. Where the logs show that a machine has
//! missed a change, the change is taken from a machine that has it, or stays in the directory. Data keys,
//! revocations and serial numbers are only added. Every file that is replaced is kept in `.pulled/N`.
//!
//! `roster.rs` finds the members, `member.rs` merges the files of one, `trust.rs` merges the CAs and the
//! revocations, `static_pods.rs` completes the settings of kubeadm's nodes, and `workstation.rs` writes
//! `cluster.env` and the client certificate that the commands use.
//!
//! For each subject of `trust.log`, the copy with the most lines wins, unless the directory has a line that
//! no machine has. If a certificate, a key or a revocation list is damaged on a machine, the directory keeps
//! its own copy.

mod member;
mod roster;
mod source;
mod static_pods;
#[cfg(test)]
mod tests;
mod trust;
mod workstation;

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Context;
use kelson_shared::config::urls::Url;

pub(crate) use self::roster::Listing;
pub(crate) use self::source::Installation;
use self::source::Source;
pub(crate) use self::workstation::Login;
use super::directory::Directory;
use super::environment::{self, PEER_URLS};
use super::names::MemberAddress;
use super::trust_log::{self, Change};
use super::{env_file, members, settings};

/// What [`plan`] has planned.
pub(crate) struct Update {
    /// The paths of the files that are new or change.
    pub changed_paths: Vec<String>,
    /// The subdirectory that keeps the files which are replaced.
    pub backup: String,
    /// Whether there are such files.
    pub replaces_files: bool,
    /// What the user must know, as sentences.
    pub notes: Vec<String>,
}

/// Plans the update of `directory` from `machines`, which all belong to its cluster. `listing` is the newest
/// member list that a member has reported.
pub(crate) fn plan(
    directory: &mut Directory,
    machines: &[Installation],
    listing: Option<&Listing>,
    login: &Login,
) -> anyhow::Result<Update> {
    let backup = directory.unused_subdirectory(".pulled/");
    let mut notes = Vec::new();
    let mut members_before_pull = BTreeMap::new();
    for name in directory.members()? {
        members_before_pull.insert(name.clone(), Source::read(directory, &name)?);
    }
    let roster = roster::of(&members_before_pull, machines, listing);
    for (name, former) in &members_before_pull {
        if roster.get(name) != Some(&former.peer_url()) {
            let removed_path = members::set_aside(directory, name)?;
            notes.push(format!(
                "The cluster has no member {name} at {}. Its files move to {removed_path}.",
                former.peer_url()
            ));
        }
    }
    let machine_of = |name: &str| machines.iter().find(|machine| machine.is_of(name, &roster[name]));
    let mut members_without_files = Vec::new();
    for (name, peer_url) in &roster {
        let former = members_before_pull.get(name).filter(|former| former.peer_url() == *peer_url);
        match (machine_of(name), former) {
            (None, None) => members_without_files.push(name),
            (machine, former) => {
                notes.extend(member::plan(directory, name, machine, former, &members_before_pull, machines)?);
            }
        }
    }
    static_pods::plan(directory, &roster, machines)?;
    trust::plan_authorities(directory, machines, &backup, &mut notes)?;
    for name in members_without_files {
        let is_replica = listing.is_some_and(|listing| listing.replicas.contains(name));
        derive(directory, name, &roster[name], is_replica)?;
    }
    for name in roster.keys().filter(|name| machine_of(name).is_none()) {
        trust::plan_unread_member(directory, name, &backup)?;
        notes.push(format!(
            "The host of {name} was not read. If it comes back online, run this command again. If it is \
             permanently lost, replace {name}."
        ));
    }
    trust::plan_revocations(directory, machines, &members_before_pull, &mut notes)?;
    let addresses = roster.keys().filter_map(|name| Some((name.clone(), machine_of(name)?.address.clone())));
    workstation::plan(directory, &addresses.collect(), login, &backup, &mut notes)?;
    notes.extend(replaced_values(directory, &members_before_pull)?);
    if machines.iter().all(|machine| machine.cluster_id.is_none()) {
        notes.push(
            "No host that was read has data. If a member's address has changed, add the new address to this command."
                .to_owned(),
        );
    }
    let changed_paths = directory.back_up_replaced(&backup)?;
    Ok(Update { changed_paths, replaces_files: !directory.is_missing(&backup), backup, notes })
}

/// Names the settings whose values the directory loses, because any of them may be an undelivered edit.
fn replaced_values(
    directory: &Directory,
    members_before_pull: &BTreeMap<String, Source>,
) -> anyhow::Result<Option<String>> {
    let mut names = BTreeSet::new();
    for member in directory.members()? {
        let Some(source) = members_before_pull.get(&member) else {
            continue;
        };
        let before = settings::variables_in(&source.files);
        let after = settings::variables_in(&settings::read_files(directory, &member)?);
        let has_moved = before.get(PEER_URLS) != after.get(PEER_URLS);
        let changed_names = env_file::changed_names(&before, &after).cloned();
        names.extend(changed_names.filter(|name| !(has_moved && name.ends_with("_URLS"))));
    }
    // The commands maintain these.
    names.retain(|name| !name.starts_with("ETCD_INITIAL_"));
    let names = names.into_iter().collect::<Vec<_>>().join(", ");
    Ok((!names.is_empty()).then(|| {
        format!(
            "The cluster directory gets the hosts' values of {names}. If you \
         edited one of these settings, EDIT IT AGAIN afterwards."
        )
    }))
}

/// Plans the files of a member that neither the directory nor a machine has, so that it can be replaced.
fn derive(directory: &mut Directory, name: &str, peer_url: &str, is_replica: bool) -> anyhow::Result<()> {
    let model = directory.members()?.into_iter().next();
    let model = model.context("no host has the settings of a current member")?;
    let url = Url::parse(peer_url).map_err(anyhow::Error::msg)?;
    members::derive(directory, &MemberAddress::parse(&format!("{name}={}", url.host()))?, &model)?;
    environment::set(directory, name, PEER_URLS, peer_url)?;
    if is_replica {
        environment::set(directory, name, "ETCD_REPLICA", "true")?;
    }
    trust_log::record_for(directory, name, Change::Derived)
}
