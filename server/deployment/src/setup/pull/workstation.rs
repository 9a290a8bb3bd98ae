//! Plans what only the workstation has: `cluster.env`, the scripts, and the certificate of the commands.

use std::collections::BTreeMap;
use std::path::Path;

use kelson_shared::base::escape::shell_word;
use kelson_shared::config::urls::Url;

use crate::setup::archive::Archive;
use crate::setup::authority::{Authority, CLIENT_CA, PEER_CA};
use crate::setup::backup_key::{self, ARCHIVE_KEY, RECIPIENT};
use crate::setup::certificate::Certificate;
use crate::setup::clients::Issued;
use crate::setup::cluster_env::{self, ClusterEnv};
use crate::setup::directory::Directory;
use crate::setup::env_file::Variables;
use crate::setup::environment::{self, CLUSTER_DIR_LINE, CLUSTER_ENV_TITLE};
use crate::setup::revocation::Revoked;
use crate::setup::settings::{self, delivered_path};
use crate::setup::{members, renewal, scripts};

const CLIENT_BUNDLE: &str = "client-ca.crt";

/// What the command line and the `ETCDCTL_*` variables give `pull`. It has no `Debug`, because it holds a
/// key.
#[derive(Default)]
pub(crate) struct Login {
    pub ssh_user: Option<String>,
    /// The contents of `--cacert`.
    pub bundle: Option<Vec<u8>>,
    /// The contents of `--cert` and of `--key`.
    pub key_pair: Option<(Vec<u8>, Vec<u8>)>,
    /// The name in `--user`, without a password.
    pub user: Option<String>,
}

impl Login {
    /// Takes a node's `bundle` and `key_pair`, unless there are others. The shell may still have the
    /// variables of an expired certificate.
    pub(crate) fn fall_back_on(&mut self, bundle: Option<Vec<u8>>, key_pair: Option<(Vec<u8>, Vec<u8>)>) {
        let is_valid = |(chain, _): &(Vec<u8>, Vec<u8>)| {
            Certificate::first_in(chain).is_some_and(|leaf| !leaf.has_expired())
        };
        self.bundle = self.bundle.take().or(bundle);
        self.key_pair = self.key_pair.take().filter(is_valid).or(key_pair);
    }
}

/// Plans the workstation's files for the members that the directory is to have. `addresses` are those at
/// which ssh has reached their machines.
pub(super) fn plan(
    directory: &mut Directory,
    addresses: &BTreeMap<String, String>,
    login: &Login,
    backup: &str,
    notes: &mut Vec<String>,
) -> anyhow::Result<()> {
    if !directory.has(cluster_env::FILE) {
        directory.create(cluster_env::FILE, format!("{CLUSTER_ENV_TITLE}\n{CLUSTER_DIR_LINE}\n"));
        scripts::create(directory);
    }
    scripts::warn_of_unchecked(directory);
    plan_lists(directory, addresses)?;
    let before = ClusterEnv::read(directory)?;
    if let Some(user) = login.ssh_user.as_ref().filter(|user| **user != before.ssh_user) {
        append(directory, &cluster_env::ssh_user_line(user))?;
    }
    if let (Some(user), None) = (&login.user, &before.user) {
        append(
            directory,
            &format!("[ -n \"${{ETCDCTL_USER-}}\" ] || export ETCDCTL_USER={}\n", shell_word(user)),
        )?;
    }
    let model =
        addresses.keys().next().cloned().or(directory.members()?.into_iter().next()).unwrap_or_default();
    let variables = settings::of_member(directory, &model)?;
    if environment::urls(&variables, "ETCD_LISTEN_CLIENT_URLS").iter().any(Url::is_tls) {
        plan_bundle(directory, &model, &variables, login, notes)?;
        plan_certificate(directory, &variables, login, backup, notes)?;
        if !variables.contains_key(settings::STATIC_POD) {
            notes.extend(missing_ca_keys(directory)?);
        }
    }
    if let Some(archive) = Archive::of_member(&variables, &settings::read_files(directory, &model)?) {
        archive.plan_exports(directory)?;
    }
    notes.extend(missing_archive_key(directory, &variables));
    Ok(())
}

/// Plans `MEMBERS` and `ETCDCTL_ENDPOINTS`. The endpoints stay as they are while the members do.
fn plan_lists(directory: &mut Directory, addresses: &BTreeMap<String, String>) -> anyhow::Result<()> {
    let mut lists = ClusterEnv::read(directory)?;
    let members_before_pull: BTreeMap<_, _> = std::mem::take(&mut lists.members).into_iter().collect();
    let mut endpoints = Vec::new();
    for name in directory.members()? {
        let variables = settings::of_member(directory, &name)?;
        let has_moved = members::removed(directory, &name)
            .last()
            .is_some_and(|path| directory.is_planned(&environment::path_of(path)));
        let former_address = if has_moved { None } else { members_before_pull.get(&name) };
        let address =
            addresses.get(&name).or(former_address).cloned().or_else(|| environment::peer_host(&variables));
        lists.members.push((name, address.unwrap_or_default()));
        endpoints.extend(members::endpoint(&variables));
    }
    if lists.members.iter().cloned().collect::<BTreeMap<_, _>>() == members_before_pull {
        return Ok(());
    }
    lists.endpoints = endpoints;
    lists.write_lists(directory)
}

fn append(directory: &mut Directory, line: &str) -> anyhow::Result<()> {
    let text = cluster_env::read_text(directory)?;
    directory.replace(cluster_env::FILE, format!("{}\n{line}", text.trim_end()));
    Ok(())
}

/// Plans a line that exports `variable` as the path of `file`, unless `cluster.env` sets that variable.
fn export_path(directory: &mut Directory, variable: &str, file: &str) -> anyhow::Result<()> {
    let text = cluster_env::read_text(directory)?;
    if text.contains(&format!("{variable}=")) {
        return Ok(());
    }
    // A file from the manual of release 0.6.0 has no CLUSTER_DIR, and is loaded in its directory.
    let place = if text.contains("CLUSTER_DIR=") { "CLUSTER_DIR" } else { "PWD" };
    append(directory, &format!("export {variable}=\"${place}/{file}\"\n"))
}

/// Plans the bundle that verifies the members. `variables` are the settings of the member `model`.
fn plan_bundle(
    directory: &mut Directory,
    model: &str,
    variables: &Variables,
    login: &Login,
    notes: &mut Vec<String>,
) -> anyhow::Result<()> {
    let trusted_file = variables.get("ETCD_TRUSTED_CA_FILE").and_then(|path| delivered_path(Path::new(path)));
    let trusted_bundle = match &trusted_file {
        Some(file) => directory.read_if_present(&format!("{model}/{file}"))?,
        None => None,
    };
    match (&login.bundle, trusted_bundle) {
        // `trust.rs` has planned the bundle of `kelson init`.
        _ if trusted_file.as_deref() == Some(CLIENT_BUNDLE) && directory.has(CLIENT_BUNDLE) => {}
        // The variable may be left over from another cluster, so it replaces no bundle.
        _ if directory.has(&ClusterEnv::read(directory)?.ca_file) => return Ok(()),
        (Some(bundle), _) => directory.put(CLIENT_BUNDLE, bundle.as_slice()),
        (None, Some(bundle)) => directory.put(CLIENT_BUNDLE, bundle),
        (None, None) => {
            notes.push(
                "The cluster directory has no CA to verify the members, so the system's CAs are used. To use \
                 another CA, set ETCDCTL_CACERT, and run this command again."
                    .to_owned(),
            );
            return Ok(());
        }
    }
    export_path(directory, "ETCDCTL_CACERT", CLIENT_BUNDLE)
}

/// Plans a certificate that the members accept, unless the directory has one. It comes from the client CA if
/// the directory has that key, and else from `login`.
fn plan_certificate(
    directory: &mut Directory,
    variables: &Variables,
    login: &Login,
    backup: &str,
    notes: &mut Vec<String>,
) -> anyhow::Result<()> {
    let is_required = variables.contains_key("ETCD_TRUSTED_CA_FILE");
    if let Some(file) = renewal::renew_workstation(directory)? {
        notes.push(format!("{file} has expired, and is renewed."));
    }
    let files = ClusterEnv::read(directory)?;
    let bundle = Certificate::read_any(directory, CLIENT_BUNDLE)?;
    let revocation_list = Revoked::read(directory).unwrap_or_default();
    let is_usable = |leaf: &Certificate| {
        // Another CA's clients may have an issuer that is not in this bundle.
        let is_trusted =
            bundle.iter().any(|ca| leaf.names_issuer(ca) || !ca.is_kelsons_ca()) || bundle.is_empty();
        is_trusted && !leaf.has_expired() && !revocation_list.contains(leaf)
    };
    let own_names =
        [&files.certificate_file, &files.key_file].map(|path| cluster_env::file_at_top(directory, path));
    let [Some(certificate_file), Some(key_file)] = own_names else {
        return Ok(());
    };
    let present = Certificate::read_any(directory, &certificate_file)?.into_iter().next();
    let given_pair = login
        .key_pair
        .as_ref()
        .filter(|(chain, _)| Certificate::first_in(chain).is_some_and(|leaf| is_usable(&leaf)));
    match (present, Authority::read(directory, CLIENT_CA), given_pair) {
        (Some(leaf), ..) if is_usable(&leaf) && directory.has(&key_file) => {}
        (Some(leaf), Ok(authority), _) => {
            let issuance_record = Issued::read(directory, &authority)?;
            let pair = authority.rekey(&leaf)?;
            directory.put(&key_file, pair.key);
            directory.put(&certificate_file, pair.certificate);
            issuance_record.write(directory, &authority)?;
            notes.push(format!("The members would reject {certificate_file}, so it is issued again with a \
                 new key. The old files are kept in {backup}."));
        }
        (_, _, Some((chain, key))) => {
            directory.put(&key_file, key.as_slice());
            directory.put(&certificate_file, chain.as_slice());
        }
        (None, Ok(authority), None) if [&certificate_file, &key_file] == ["root.crt", "root.key"] && !directory.has(&key_file) => {
            let issuance_record = Issued::read(directory, &authority)?;
            authority.issue_client(directory, "root")?;
            issuance_record.write(directory, &authority)?;
        }
        _ if !is_required => return Ok(()),
        _ => notes.push(
            "The cluster directory has no client certificate that the members accept, so the commands cannot \
             call them. Set ETCDCTL_CERT and ETCDCTL_KEY to the root user's certificate and key, and run \
             this command again. If you have none and the cluster was created with 'kelson init', 'kelson \
             cluster rotate-ca' issues one."
                .to_owned(),
        ),
    }
    export_path(directory, "ETCDCTL_CERT", &certificate_file)?;
    export_path(directory, "ETCDCTL_KEY", &key_file)
}

/// Returns what follows from the CAs' keys that the directory lacks.
fn missing_ca_keys(directory: &Directory) -> anyhow::Result<Option<String>> {
    let missing_keys: Vec<_> = [PEER_CA, CLIENT_CA]
        .iter()
        .filter(|stem| !Authority::has_key(directory, stem))
        .map(|stem| format!("{stem}.key"))
        .collect();
    let is_of_init = Certificate::read_any(directory, CLIENT_BUNDLE)?.iter().any(Certificate::is_kelsons_ca);
    Ok(match is_of_init {
        _ if missing_keys.is_empty() => None,
        true => Some(format!(
            "The cluster directory is missing {}, which no host has. It therefore cannot renew or revoke a \
             certificate, nor issue one for a new host. Copy the keys from another copy of the directory. If \
             they are lost, 'kelson cluster rotate-ca' creates new CAs.",
            missing_keys.join(" and ")
        )),
        false => Some(
            "The cluster directory has no CA key, so keep renewing the certificates with your own tools. \
             'kelson cluster add' and 'replace' list the certificates that a new host needs."
                .to_owned(),
        ),
    })
}

/// Returns what follows if the backups are encrypted for a key that the directory lacks.
fn missing_archive_key(directory: &Directory, variables: &Variables) -> Option<String> {
    let recipients = variables.get(RECIPIENT)?;
    let has_key =
        backup_key::public_keys(directory).is_ok_and(|keys| keys.iter().any(|key| recipients.contains(key)));
    (!has_key).then(|| {
        format!(
            "The backups are encrypted for a key that is not in {ARCHIVE_KEY}, and that no host has. Without \
             that key, they CANNOT be restored. Copy the key into the cluster directory. Until then, \
             back up with snapshots."
        )
    })
}
