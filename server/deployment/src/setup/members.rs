//! Plans the addition of a member to a cluster's directory, its removal, and its move to another address.
//!
//! Each change reaches every list of members: `MEMBERS` and `ETCDCTL_ENDPOINTS` in `cluster.env`, and
//! `ETCD_INITIAL_CLUSTER` in each `kelson.env`. It is logged, so that no older copy of the directory undoes
//! it. The files of a former member are kept in `.removed/NAME.N`.

use std::path::Path;

use anyhow::Context;
use kelson_shared::config::urls::Url;

use super::authority::{Authority, CLIENT_CA, PEER_CA};
use super::certificate::Certificate;
use super::cluster_env::ClusterEnv;
use super::directory::{Directory, MEMBER_SETTINGS};
use super::env_file::Variables;
use super::environment::{self, CLIENT_URLS, INITIAL_CLUSTER, PEER_URLS, path_of};
use super::names::{Address, MemberAddress};
use super::server_names;
use super::settings::{self, UNIT_SETTINGS, delivered_path};
use super::trust_log::{self, Change};

/// The files of `kelson init` that no two members share.
pub(crate) const OWN_FILES: [&str; 4] = ["peer.crt", "server.crt", "peer.key", "server.key"];

/// The variables that name a member's own certificates, each with that of its key.
pub(super) const KEY_PAIRS: [(&str, &str); 3] = [
    ("ETCD_CERT_FILE", "ETCD_KEY_FILE"),
    ("ETCD_PEER_CERT_FILE", "ETCD_PEER_KEY_FILE"),
    ("ETCD_PEER_CLIENT_CERT_FILE", "ETCD_PEER_CLIENT_KEY_FILE"),
];

/// Plans the files of the new `member`, whose server certificate also gets `further` names. Returns the
/// member whose settings it takes over.
pub(crate) fn add(
    directory: &mut Directory,
    member: &MemberAddress,
    further: &[Address],
) -> anyhow::Result<String> {
    let model = directory.members()?.into_iter().next();
    let model = model.context("the cluster directory has no member whose settings could be copied")?;
    check_compatible_with_others(directory, member)?;
    let entries = initial_cluster_entries(directory, &model)?;
    let names = [&server_names::shared_by(directory, |_| true)?, further].concat();
    issue_certificates(directory, member, &names)?;
    derive(directory, member, &model)?;
    enter(directory, member, entries)?;
    Ok(model)
}

/// Plans a directory for `member` with the settings of the member `model`. It issues no certificate, and
/// changes no list.
pub(super) fn derive(directory: &mut Directory, member: &MemberAddress, model: &str) -> anyhow::Result<()> {
    let variables = settings::of_member(directory, model)?;
    let text = environment::of_joiner(member, &environment::self_contained(directory, model)?, &variables)?;
    create_files(directory, member, text, model)
}

/// Plans to take the member `name` out of the directory.
pub(crate) fn remove(directory: &mut Directory, name: &str) -> anyhow::Result<()> {
    let mut entries = initial_cluster_entries(directory, name)?;
    entries.retain(|(listed, _)| listed != name);
    let mut lists = ClusterEnv::read(directory)?;
    lists.members.retain(|(listed, _)| listed != name);
    drop_endpoints(&mut lists, directory, name)?;
    lists.write_lists(directory)?;
    set_aside(directory, name)?;
    write_initial_cluster(directory, &entries)?;
    trust_log::record(directory, Change::Member { name, peer_url: None })
}

/// Plans new keys and certificates for `members` at their new addresses. They keep their settings. One of
/// them may get the former address of another.
pub(crate) fn relocate(directory: &mut Directory, members: &[MemberAddress]) -> anyhow::Result<()> {
    let Some(first) = members.first() else {
        return Ok(());
    };
    let mut entries = initial_cluster_entries(directory, &first.name)?;
    let common_names = server_names::shared_by(directory, |_| true)?;
    let mut lists = ClusterEnv::read(directory)?;
    let mut moves = Vec::new();
    for member in members {
        let name = &member.name;
        let variables = settings::of_member(directory, name)?;
        let text = environment::of_moved(member, &environment::self_contained(directory, name)?, &variables)?;
        // A member whose machine `pull` has not read may have no certificate in the directory.
        let names = match directory.has(&format!("{name}/server.crt")) {
            true => server_names::shared_by(directory, |own| own == name)?,
            false => common_names.clone(),
        };
        drop_endpoints(&mut lists, directory, name)?;
        list(&mut lists, member);
        moves.push((member, text, names, set_aside(directory, name)?));
    }
    lists.write_lists(directory)?;
    for (member, text, names, removed_path) in moves {
        check_compatible_with_others(directory, member)?;
        issue_certificates(directory, member, &names)?;
        create_files(directory, member, text, &removed_path)?;
    }
    // Only now does each member have a log again, so that all of them get every line.
    for member in members {
        entries = enter(directory, member, entries)?;
    }
    Ok(())
}

/// Returns the subdirectories with the files of the former members `name`, the one that was removed last at
/// the end.
pub(crate) fn removed(directory: &Directory, name: &str) -> Vec<String> {
    removed_paths(name).take_while(|path| directory.has(&path_of(path))).collect()
}

/// Returns the subdirectories of all members that were removed.
pub(crate) fn all_removed(directory: &Directory) -> anyhow::Result<Vec<String>> {
    if directory.is_missing(".removed") {
        return Ok(Vec::new());
    }
    let paths = directory.names(".removed")?.into_iter().map(|name| format!(".removed/{name}"));
    Ok(paths.filter(|path| directory.has(&path_of(path))).collect())
}

fn removed_paths(name: &str) -> impl Iterator<Item = String> {
    (1..).map(move |number: u64| format!(".removed/{name}.{number}"))
}

/// Plans to move the files of the member `name`, and returns where to.
pub(super) fn set_aside(directory: &mut Directory, name: &str) -> anyhow::Result<String> {
    let removed_path = removed_paths(name).find(|path| !directory.has(&path_of(path)));
    let removed_path = removed_path.expect("the numbers do not end");
    directory.relocate(name, &removed_path)?;
    let unit_settings = format!("{name}/{UNIT_SETTINGS}");
    if directory.has(&unit_settings) {
        directory.relocate_file(&unit_settings, &format!("{removed_path}/{UNIT_SETTINGS}"))?;
    }
    Ok(removed_path)
}

/// Plans the keys and the certificates of `member`, as far as the directory has the CAs' keys. The check
/// before the member's start names those that are missing.
fn issue_certificates(
    directory: &mut Directory,
    member: &MemberAddress,
    server_names: &[Address],
) -> anyhow::Result<()> {
    if Authority::has_key(directory, PEER_CA) {
        Authority::for_issuing(directory, PEER_CA)?.issue_peer(directory, member)?;
    }
    if Authority::has_key(directory, CLIENT_CA) {
        Authority::for_issuing(directory, CLIENT_CA)?.issue_server(directory, member, server_names)?;
    }
    Ok(())
}

/// Plans the other files of `member`, with `text` as its `kelson.env`. The subdirectory `model` has the files
/// that all members share. A file that the user has put into the member's subdirectory stays.
fn create_files(
    directory: &mut Directory,
    member: &MemberAddress,
    text: String,
    model: &str,
) -> anyhow::Result<()> {
    let private_files = files_of_other_address(directory, model, member)?;
    // The bundles and the data keys that are in use, and whatever else the settings name.
    for file in directory.tree(model)? {
        let path = format!("{}/{file}", member.name);
        // The prefix also covers the copies that an editor leaves.
        let is_private = private_files.iter().any(|private| file.starts_with(private));
        if !is_private && !file.starts_with(MEMBER_SETTINGS) && !directory.has(&path) {
            directory.create(&path, directory.read(&format!("{model}/{file}"))?);
        }
    }
    directory.create(&path_of(&member.name), text);
    Ok(())
}

/// Returns the certificates and keys in the subdirectory `model` that are of no use at the address of
/// `member`.
fn files_of_other_address(
    directory: &Directory,
    model: &str,
    member: &MemberAddress,
) -> anyhow::Result<Vec<String>> {
    let variables = settings::of_member(directory, model)?;
    let file_of = |variable: &str| delivered_path(Path::new(variables.get(variable)?));
    let mut private_files = Vec::from(OWN_FILES.map(str::to_owned));
    for (certificate, key) in KEY_PAIRS.map(|(certificate, key)| (file_of(certificate), file_of(key))) {
        let (Some(certificate), Some(key)) = (certificate, key) else {
            continue;
        };
        let chain = Certificate::read_any(directory, &format!("{model}/{certificate}"))?;
        let fits = chain.first().is_some_and(|leaf| leaf.is_valid_for(&member.address.to_string()));
        let is_issued_here = directory.is_planned(&format!("{}/{certificate}", member.name));
        if fits && !is_issued_here {
            private_files.retain(|file| ![&certificate, &key].contains(&file));
        } else {
            private_files.extend([certificate, key]);
        }
    }
    Ok(private_files)
}

/// Returns the names and the peer URLs that the member `name` lists.
fn initial_cluster_entries(directory: &Directory, name: &str) -> anyhow::Result<Vec<(String, String)>> {
    let variables = settings::of_member(directory, name)?;
    let mut entries: Vec<_> =
        environment::listed_peers(&variables).map(|(name, url)| (name.to_owned(), url.to_owned())).collect();
    // A single member needs no list.
    if entries.is_empty() {
        let urls = environment::urls(&variables, PEER_URLS);
        entries.extend(urls.iter().map(|url| (name.to_owned(), url.to_string())));
    }
    Ok(entries)
}

fn write_initial_cluster(directory: &mut Directory, entries: &[(String, String)]) -> anyhow::Result<()> {
    let entries: Vec<_> = entries.iter().map(|(name, url)| format!("{name}={url}")).collect();
    for member in directory.members()? {
        environment::set(directory, &member, INITIAL_CLUSTER, &entries.join(","))?;
    }
    Ok(())
}

/// Plans to enter `member`, whose files are planned, into every list and log. `entries` is the
/// `ETCD_INITIAL_CLUSTER` so far. Returns the new one.
fn enter(
    directory: &mut Directory,
    member: &MemberAddress,
    mut entries: Vec<(String, String)>,
) -> anyhow::Result<Vec<(String, String)>> {
    let name = &member.name;
    let variables = settings::of_member(directory, name)?;
    let peer_url =
        environment::urls(&variables, PEER_URLS).first().map_or_else(|| member.peer_url(), Url::to_string);
    entries.retain(|(listed, _)| listed != name);
    entries.push((name.clone(), peer_url.clone()));
    write_initial_cluster(directory, &entries)?;
    trust_log::record(directory, Change::Member { name, peer_url: Some(&peer_url) })?;

    let mut lists = ClusterEnv::read(directory)?;
    list(&mut lists, member);
    if let Some(endpoint) = endpoint(&variables) {
        lists.endpoints.retain(|listed| *listed != endpoint);
        lists.endpoints.push(endpoint);
    }
    lists.write_lists(directory)?;
    Ok(entries)
}

/// Gives `member` its address among the members of `lists`.
fn list(lists: &mut ClusterEnv, member: &MemberAddress) {
    lists.members.retain(|(listed, _)| *listed != member.name);
    // ssh takes an IPv6 address without its brackets.
    lists.members.push((member.name.clone(), member.address.to_string().replace(['[', ']'], "")));
}

/// Returns the client URL of a member with `variables`, unless it advertises none.
pub(super) fn endpoint(variables: &Variables) -> Option<String> {
    let urls = environment::urls(variables, CLIENT_URLS);
    let host = environment::peer_host(variables);
    let best_url =
        urls.iter().min_by_key(|url| (environment::is_loopback(url), Some(url.host()) != host.as_deref()));
    best_url.map(Url::to_string)
}

/// Takes the endpoints of the member `name` out of `lists`.
fn drop_endpoints(lists: &mut ClusterEnv, directory: &Directory, name: &str) -> anyhow::Result<()> {
    let variables = settings::of_member(directory, name)?;
    let listed_urls = environment::listed_peers(&variables)
        .filter(|(listed, _)| *listed == name)
        .filter_map(|(_, url)| Url::parse(url).ok());
    let own_urls: Vec<_> = listed_urls.chain(environment::urls(&variables, PEER_URLS)).collect();
    let own_endpoint = endpoint(&variables);
    let defaults_to_tls = true;
    let has_own_host = |url: Url| own_urls.iter().any(|own| own.host() == url.host());
    lists.endpoints.retain(|endpoint| {
        Some(endpoint) != own_endpoint.as_ref()
            && !Url::of_endpoint(endpoint, defaults_to_tls).is_ok_and(has_own_host)
    });
    Ok(())
}

/// Returns the members of the directory with the hosts of their peer URLs. A member whose settings have no
/// such URL is taken from the list in those settings.
pub(crate) fn with_addresses(directory: &Directory) -> anyhow::Result<Vec<MemberAddress>> {
    let mut members = Vec::new();
    for name in directory.members()? {
        let variables = settings::of_member(directory, &name)?;
        let listed_host = || {
            let (_, url) = environment::listed_peers(&variables).find(|(listed, _)| *listed == name)?;
            Some(Url::parse(url).ok()?.host().to_owned())
        };
        let host = environment::peer_host(&variables).or_else(listed_host);
        // A host of another form was written by hand.
        if let Some(address) = host.and_then(|host| Address::parse(&host).ok()) {
            members.push(MemberAddress { name, address });
        }
    }
    Ok(members)
}

/// Checks that `member` can be in one cluster with the directory's members.
fn check_compatible_with_others(directory: &Directory, member: &MemberAddress) -> anyhow::Result<()> {
    with_addresses(directory)?.iter().try_for_each(|other| member.check_compatible_with(other))
}
