//! Revokes the peer certificates of former members, which would otherwise keep full access to the data. That
//! includes every other certificate that the record of deployments knows for the same key. Each member has
//! the list from its start, so a revocation needs no restart.
//!
//! Nothing records that a revocation is due. Each run that changes the members or applies the directory looks
//! through `.removed/`, so it also finishes the work of an interrupted one.

use std::collections::BTreeSet;

use kelson_shared::base::escape::hex;

use super::act::Cluster;
use super::desired::Scope;
use super::observe::Site;
use super::world::{Entry, Intent};
use crate::setup::certificate::Certificate;
use crate::setup::directory::Directory;
use crate::setup::environment::{self, PEER_URLS};
use crate::setup::{members, peer_list, settings};

/// Plans to give the cluster directory the revocations that the machines have. `installs` adds the list to a
/// cluster that has none, which takes a restart.
pub(super) fn plan_list(
    cluster: &mut Cluster,
    directory: &mut Directory,
    installs: bool,
) -> anyhow::Result<()> {
    let is_in_use = cluster.sites.iter().any(|site| site.is_own() && site.reads_peer_list());
    let plan = |cluster: &Cluster, directory: &mut Directory| {
        peer_list::plan(directory, &installed_lists(cluster), &BTreeSet::new())
    };
    if (installs || is_in_use) && cluster.derive(directory, plan)? {
        cluster.refresh();
    }
    Ok(())
}

/// Plans the revocations that are due, and returns the names of their members.
pub(super) fn plan_revocations(cluster: &Cluster, directory: &mut Directory) -> anyhow::Result<Vec<String>> {
    let world = cluster.world();
    let changes_members = |site: &Site| matches!(site.scope, Scope::Members | Scope::Everything);
    let view = world.serving_views().max_by_key(|view| view.applied_index);
    let (Some(view), None, true) =
        (view, obstacle(cluster, directory), cluster.sites.iter().any(changes_members))
    else {
        return Ok(Vec::new());
    };
    let (mut names, mut serials) = (Vec::new(), BTreeSet::new());
    for path in members::all_removed(directory)? {
        let chain = Certificate::read_any(directory, &format!("{path}/peer.crt"))?;
        let Some(certificate) = chain.first().filter(|leaf| leaf.is_from_kelsons_ca() && !leaf.has_expired())
        else {
            continue;
        };
        let variables = settings::of_member(directory, &path)?;
        let name = variables.get("ETCD_NAME").unwrap_or(&path);
        let urls: Vec<_> = environment::urls(&variables, PEER_URLS).iter().map(ToString::to_string).collect();
        let mut namesakes = (view.members.iter())
            .filter(|entry| entry.name == *name || entry.peer_urls.iter().any(|url| urls.contains(url)));
        let own_serials = cluster.deployments.serials_with_key_of(certificate);
        let is_revoked = staying(cluster)
            .all(|site| own_serials.iter().all(|serial| peer_list::has(&site.wanted.files, serial)));
        if !is_revoked
            && !is_shared(cluster, certificate)
            && namesakes.all(|entry| shows_certificate(cluster, entry))
        {
            names.push(name.clone());
            serials.extend(own_serials);
        }
    }
    if names.is_empty() || !peer_list::plan(directory, &installed_lists(cluster), &serials)? {
        return Ok(Vec::new());
    }
    Ok(names)
}

/// Returns a sentence for each machine that leaves, and whose access this run cannot end.
pub(super) fn warnings(cluster: &Cluster, directory: &Directory) -> Vec<String> {
    let warning = |site: &Site| {
        let certificate = site.wanted.peer_certificate().or_else(|| site.installed_peer_certificate());
        let path = site.wanted.peer_certificate_path()?;
        let remedy = match &certificate {
            Some(certificate)
                if peer_list::has(&staying(cluster).next()?.wanted.files, &certificate.serial()) =>
            {
                return None;
            }
            Some(certificate) if is_shared(cluster, certificate) => {
                "The other members share it, so give them new keys.".to_owned()
            }
            Some(certificate) if certificate.is_from_kelsons_ca() => obstacle(cluster, directory)?,
            _ => "Revoke it with your CA, and name that CA's list in ETCD_PEER_CRL_FILE.".to_owned(),
        };
        let serial =
            certificate.map(|certificate| format!(" (serial number {})", hex(&certificate.serial())));
        Some(format!(
            "The host at {} KEEPS FULL ACCESS to the data through the peer certificate of {}, {path}{}. {remedy}",
            site.wanted.address,
            site.wanted.name,
            serial.unwrap_or_default()
        ))
    };
    (cluster.sites.iter()).filter(|site| site.intent == Intent::Leave).filter_map(warning).collect()
}

/// Returns what the operator must do before a revocation can work, as a sentence.
fn obstacle(cluster: &Cluster, directory: &Directory) -> Option<String> {
    let apply = format!("'kelson cluster apply {}'", cluster.layout.quoted_path);
    let (variable, path) = peer_list::SETTING;
    let lacks_list = |site: &Site| {
        let settings = site.facts.environment.as_ref().filter(|_| site.was_installed);
        settings.is_some_and(|settings| settings.get(variable).is_none_or(|own| own != path))
    };
    if !peer_list::can_sign(directory) {
        Some(format!(
            "To revoke it, run {apply} in a copy of the cluster directory that has peer-ca.key, and that has this change."
        ))
    } else {
        staying(cluster)
            .any(lacks_list)
            .then(|| format!("To revoke it, run {apply}, which restarts the members with a revocation list."))
    }
}

fn staying(cluster: &Cluster) -> impl Iterator<Item = &Site> {
    cluster.sites.iter().filter(|site| site.intent != Intent::Leave)
}

fn installed_lists(cluster: &Cluster) -> Vec<Vec<u8>> {
    let own_sites = cluster.sites.iter().filter(|site| site.is_own());
    own_sites.map(|site| site.facts.peer_list.clone()).collect()
}

/// Whether a present member has the key of `certificate`, in the directory or on its machine.
fn is_shared(cluster: &Cluster, certificate: &Certificate) -> bool {
    let mut in_use =
        staying(cluster).flat_map(|site| [site.wanted.peer_certificate(), site.installed_peer_certificate()]);
    in_use.any(|own| own.is_some_and(|own| own.has_key_of(certificate)))
}

/// Whether the run has seen which certificate the listed member `entry` uses.
fn shows_certificate(cluster: &Cluster, entry: &Entry) -> bool {
    staying(cluster).any(|site| {
        site.wanted.peer_urls.iter().any(|url| entry.peer_urls.contains(url))
            && site.installed_peer_certificate().is_some()
    })
}
