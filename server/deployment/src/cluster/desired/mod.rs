//! [`Layout`]: the cluster as its directory describes it, read and validated before any machine is contacted.

pub(super) mod binary;
mod certificates;
mod credentials;
pub(super) mod destinations;
mod member;
pub(super) mod mistakes;
pub(super) mod record;
mod scope;

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, anyhow, bail};
use kelson_commands::common::output::say;
use kelson_shared::base::escape::shell_word;

pub(super) use self::credentials::Credentials;
pub(super) use self::member::{ClientUrls, DesiredMember, checked_address};
pub(super) use self::scope::Scope;
use super::world::Role;
use crate::setup::backup_key::ARCHIVE_KEY;
use crate::setup::cluster_env::{self, ClusterEnv};
use crate::setup::directory::Directory;
use crate::setup::environment::{self, INITIAL_CLUSTER, listed_peers};
use crate::setup::names::check_login;
use crate::setup::{members, settings};

/// The files of the directory that must never reach a machine.
const WORKSTATION_KEYS: [&str; 3] = ["peer-ca.key", "client-ca.key", ARCHIVE_KEY];

/// Where a member's files are, and where its machine is.
#[derive(Clone)]
pub(super) struct MemberLocation {
    /// The subdirectory: the member's name, or `.removed/NAME.N` for a removed member.
    pub path: String,
    /// The address for ssh. `None`: the host of the member's peer URL.
    pub address: Option<String>,
    /// Whether the member was taken out of the directory. A run only clears the machine of such a member.
    pub is_removed: bool,
}

impl MemberLocation {
    /// Returns the location of the member `name`, which the directory has.
    pub(super) fn present(name: String, address: Option<String>) -> Self {
        Self { path: name, address, is_removed: false }
    }

    /// Returns the location of a removed member, whose files were moved to `path`.
    pub(super) fn removed(path: String, address: Option<String>) -> Self {
        Self { path, address, is_removed: true }
    }
}

/// The validated contents of a cluster's directory.
pub(super) struct Layout {
    /// The directory's path, quoted for the command lines that messages suggest.
    pub quoted_path: String,
    pub ssh_user: String,
    /// The locations of [`Self::members`].
    pub locations: Vec<MemberLocation>,
    pub members: Vec<DesiredMember>,
}

impl Layout {
    /// Returns the locations of the members that `cluster.env` lists.
    pub(super) fn locations(directory: &Directory) -> anyhow::Result<Vec<MemberLocation>> {
        let mut locations = Vec::<MemberLocation>::new();
        for (name, address) in ClusterEnv::read(directory)?.members {
            if !directory.has(&environment::path_of(&name)) || name.contains('/') || name.starts_with('.') {
                bail!(
                    "{} lists {name}, which is not the directory of a member",
                    directory.show(cluster_env::FILE)
                );
            }
            // If a name is listed twice, its last entry wins.
            locations.retain(|location| location.path != name);
            locations.push(MemberLocation::present(name, Some(address)));
        }
        match locations.is_empty() {
            true => Err(anyhow!("{} lists no MEMBERS", directory.show(cluster_env::FILE))),
            false => Ok(locations),
        }
    }

    /// Reads the members at `locations`, with the changes that are planned in `directory`.
    pub(super) fn read(directory: &Directory, locations: Vec<MemberLocation>) -> anyhow::Result<Self> {
        let ssh_user = ClusterEnv::read(directory)?.ssh_user;
        check_login(&ssh_user)
            .with_context(|| format!("invalid SSH_USER in {}", directory.show(cluster_env::FILE)))?;
        let members = locations.iter().map(|location| DesiredMember::read(directory, location));
        let members = members.collect::<Result<Vec<_>, _>>()?;
        check_workstation_keys(directory, &locations, &members)?;
        let root = directory.show("");
        let quoted_path = shell_word(root.strip_suffix('/').unwrap_or(&root));
        Ok(Self { quoted_path, ssh_user, locations, members })
    }

    /// Whether a member's settings would let it bootstrap a new cluster.
    pub(super) fn lacks_bootstrap_record(&self) -> bool {
        self.present().any(|member| member.bootstraps)
    }

    /// Whether kubeadm runs the members.
    pub(super) fn has_static_pods(&self) -> bool {
        self.present().any(DesiredMember::is_static_pod)
    }

    /// Returns the members, without those that were removed.
    pub(super) fn present(&self) -> impl Iterator<Item = &DesiredMember> + Clone {
        let members = self.locations.iter().zip(&self.members);
        members.filter(|(location, _)| !location.is_removed).map(|(_, member)| member)
    }

    /// Plans to make each `ETCD_INITIAL_CLUSTER` list the present voters, so that no restore by hand brings
    /// back a removed member. A replica lists itself too.
    pub(super) fn plan_initial_cluster_update(&self, directory: &mut Directory) -> anyhow::Result<()> {
        let mut names_by_peer_url = BTreeMap::new();
        for member in self.present() {
            if let Some(other) =
                member.peer_urls.iter().find_map(|url| names_by_peer_url.insert(url, &member.name))
            {
                bail!("{other} and {} have the same peer URL", member.name);
            }
            let listed_members =
                self.present().filter(|other| other.role != Role::Replica || other.name == member.name);
            let list = initial_cluster(listed_members);
            let entry_set = |list: &str| list.split(',').map(str::to_owned).collect::<BTreeSet<_>>();
            let is_outdated = member
                .variables
                .get(INITIAL_CLUSTER)
                .is_some_and(|current_list| entry_set(current_list) != entry_set(&list));
            if is_outdated {
                environment::set(directory, &member.name, INITIAL_CLUSTER, &list)?;
            }
        }
        Ok(())
    }
}

/// Returns the `--initial-cluster` of `members`.
pub(super) fn initial_cluster<'a>(members: impl Iterator<Item = &'a DesiredMember>) -> String {
    let entries =
        members.flat_map(|member| member.peer_urls.iter().map(|url| format!("{}={url}", member.name)));
    entries.collect::<Vec<_>>().join(",")
}

/// Returns the peer URLs that the members at `locations` list, or that a former member has listed.
pub(super) fn known_peers(
    directory: &Directory,
    locations: &[MemberLocation],
) -> anyhow::Result<BTreeSet<String>> {
    let mut peer_urls = BTreeSet::new();
    for subdirectory in
        locations.iter().map(|location| location.path.clone()).chain(members::all_removed(directory)?)
    {
        let variables = settings::of_member(directory, &subdirectory)?;
        peer_urls.extend(listed_peers(&variables).map(|(_, url)| url.to_owned()));
    }
    Ok(peer_urls)
}

/// Warns of each key that [`check_workstation_keys`] cannot read. That is no error, because the owner of a
/// CA may keep its key from those who only run the cluster.
pub(super) fn warn_of_unreadable_keys(directory: &Directory) {
    for key in WORKSTATION_KEYS {
        if let Err(error) = directory.read_if_present(key) {
            say(&format!("warning: the members' files are not checked for a copy of {key}: {error:#}\n"));
        }
    }
}

/// Refuses a member's file that holds a CA's key or the archive's key, under any name.
fn check_workstation_keys(
    directory: &Directory,
    locations: &[MemberLocation],
    members: &[DesiredMember],
) -> anyhow::Result<()> {
    for key in WORKSTATION_KEYS {
        // The key may be kept elsewhere. `warn_of_unreadable_keys` reports any other failure.
        let Ok(contents) = directory.read(key) else {
            continue;
        };
        let text = String::from_utf8_lossy(&contents);
        // Different keys can share their first line, which names the algorithm, so all lines must match.
        let lines: Vec<_> =
            text.lines().filter(|line| !line.starts_with(['-', '#']) && !line.is_empty()).collect();
        let holds_key = |contents: &[u8]| {
            let contents = String::from_utf8_lossy(contents);
            !lines.is_empty() && lines.iter().all(|line| contents.contains(line))
        };
        for (location, member) in locations.iter().zip(members) {
            if let Some((file, _)) = member.files.iter().find(|(_, contents)| holds_key(contents)) {
                let file = directory.show(&format!("{}/{file}", location.path));
                bail!("{file} holds {key}, which must never be deployed to a host; delete that copy");
            }
        }
    }
    Ok(())
}
