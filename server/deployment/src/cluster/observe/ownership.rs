//! Checks that a machine belongs to the member that the cluster directory lists at its address. No I/O.
//!
//! A mistyped or reused address can lead to a machine of another cluster or of another member. Deploying to
//! such a *foreign* machine would overwrite its keys and settings, so a run never changes it.

use std::collections::BTreeSet;

use crate::cluster::desired::DesiredMember;
use crate::cluster::remote::facts::Facts;
use crate::cluster::world::{Data, Entry};
use crate::setup::digest::sha256_hex;
use crate::setup::environment::{CLUSTER_STATE, CLUSTER_TOKEN, listed_peers};
use crate::setup::secrets::CLUSTER_ID_FILE;
use crate::setup::settings::ETCD_UNIT_FILE;

/// Returns the cluster ids in the data of the machines that have this cluster's settings.
pub(super) fn own_clusters<'a>(
    machines: impl Iterator<Item = (&'a DesiredMember, &'a Facts)>,
) -> BTreeSet<String> {
    let cluster_id = |(member, facts): (&DesiredMember, &Facts)| match &facts.data {
        Data::Of(identity) if has_own_settings(member, facts) => Some(identity.cluster_id.clone()),
        _ => None,
    };
    machines.filter_map(cluster_id).collect()
}

/// Returns why the machine must be left alone, if it runs or stores another member. A machine that does
/// neither is free. `directory` is the path of the cluster directory, quoted for a shell.
///
/// No remedy deletes data, because the machine may hold the only copy.
pub(super) fn foreign(
    member: &DesiredMember,
    facts: &Facts,
    own_clusters: &BTreeSet<String>,
    directory: &str,
) -> Option<String> {
    const SET_ASIDE: &str = "move that data aside as described in docs/by-hand.md#start-over";
    let address = &member.address;
    if facts.was_static_pod {
        return Some(format!(
            "kubeadm manages the member on {address}, which the cluster directory does not record. If that is this \
             cluster's member, run 'kelson cluster pull {directory}'"
        ));
    }
    if facts.pod.as_ref().is_some_and(|pod| !pod.has_manifest) {
        return Some(format!(
            "{address} has no /etc/kubernetes/manifests/etcd.yaml. If you have moved that file, move it back. After \
             'kubeadm reset', run 'kelson cluster remove {directory} {}', or 'kubeadm join --control-plane' on the node",
            member.name
        ));
    }
    if facts.is_etcds {
        return Some(format!(
            "{address} is set up to run etcd. To migrate its cluster to Kelson, run 'kelson cluster adopt \
             {directory}'. If the other members run Kelson, see docs/migration-by-hand.md#a-member-stays-behind"
        ));
    }
    if !facts.is_running && facts.data == Data::None && !facts.has_data_elsewhere {
        return None;
    }
    // A machine whose system was installed again may have kept only its data.
    let has_own_data =
        matches!(&facts.data, Data::Of(identity) if own_clusters.contains(&identity.cluster_id));
    if has_own_settings(member, facts) {
        let name = facts.setting("ETCD_NAME").filter(|name| *name != member.name)?;
        Some(format!(
            "{address} has the data of the member {name}. Check the address. If the disk of {name} was moved \
             to that address, run 'kelson cluster recover {directory} {name}={address}', and name every \
             other member whose address has changed. If the cluster is healthy without that host, {SET_ASIDE}"
        ))
    } else if has_own_data {
        None
    } else if facts.pod.is_some() {
        Some(format!(
            "{address} is a node of another cluster, or kubeadm has set it up again. Check the address. To restore \
             this cluster's data on it, see docs/kubernetes.md#restore-on-reinstalled-nodes"
        ))
    } else if facts.is_running {
        Some(format!(
            "Kelson already runs on {address}, with the settings of another cluster. Check the address. To \
             manage that cluster, run 'kelson cluster pull NEW_DIRECTORY {address}'. To reuse the host for \
             this cluster, {SET_ASIDE}"
        ))
    } else if member.files.contains_key(ETCD_UNIT_FILE) && facts.data == Data::Incomplete {
        Some(format!(
            "{address} has files in {} that are not this member's. Check the address. If a playbook started \
             a new etcd there, stop that etcd and move its files aside as described in \
             docs/migration-by-hand.md#a-host-was-rebuilt-with-etcd",
            member.data_dir
        ))
    } else {
        Some(format!(
            "{address} may hold the data of another cluster. If it is the data of this member, first copy {} to /etc/kelson \
             there. Otherwise check the address, and {SET_ASIDE}",
            if member.files.contains_key(CLUSTER_ID_FILE) {
                format!("{}/{CLUSTER_ID_FILE}", member.name)
            } else {
                "peer-ca.crt".to_owned()
            }
        ))
    }
}

/// Whether the machine has settings of `member` that are worth keeping, as opposed to none, those of a
/// package, or those that another member has left. This holds only for a machine that is not [`foreign`].
pub(super) fn is_installed(member: &DesiredMember, facts: &Facts) -> bool {
    let has_data = facts.data != Data::None || facts.has_data_elsewhere;
    facts.settings.is_some()
        && facts.setting("ETCD_NAME").unwrap_or("default") == member.name
        && (has_own_settings(member, facts) || has_data)
}

/// Whether the machine's settings show that the cluster was bootstrapped, although the cluster directory does
/// not.
pub(super) fn has_bootstrap_record(member: &DesiredMember, facts: &Facts) -> bool {
    member.bootstraps && has_own_settings(member, facts) && facts.setting(CLUSTER_STATE) == Some("existing")
}

/// Returns the members that the machine's settings list, and whose peer URLs are not in `known_urls`.
pub(super) fn unknown_peers(
    member: &DesiredMember,
    facts: &Facts,
    known_urls: &BTreeSet<String>,
) -> Vec<Entry> {
    let peers = match &facts.settings {
        Some(settings) if has_own_settings(member, facts) => listed_peers(settings),
        _ => return Vec::new(),
    };
    peers.filter(|(_, url)| !known_urls.contains(*url)).map(|(name, url)| Entry::voter(name, url)).collect()
}

/// Whether the machine's files are from this cluster.
///
/// If `pull` or `adopt` gave the cluster a random id, only that id counts, because clusters that were set up
/// by hand often share a token or a CA. Otherwise the same peer CA or the same token counts. The CA alone is
/// not enough, because every machine would look foreign while the CAs are rotated.
pub(super) fn has_own_settings(member: &DesiredMember, facts: &Facts) -> bool {
    let has_same = |file: &str| {
        member.files.get(file).is_some_and(|contents| facts.digests.get(file) == Some(&sha256_hex(contents)))
    };
    if member.files.contains_key(CLUSTER_ID_FILE) {
        return has_same(CLUSTER_ID_FILE);
    }
    let token = member.flattened.get(CLUSTER_TOKEN);
    has_same("peer-ca.crt") || token.is_some_and(|token| facts.setting(CLUSTER_TOKEN) == Some(token))
}
