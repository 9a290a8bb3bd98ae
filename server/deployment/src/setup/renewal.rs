//! Plans new certificates in place of those that are renewed, have expired, or are missing.
//!
//! The oldest copy of a directory is often the one that is used in an incident. A command that has a CA's key
//! therefore repairs such a copy's certificates by itself, as far as it needs them.

use anyhow::Context;

use super::authority::{Authority, CLIENT_CA, PEER_CA};
use super::certificate::Certificate;
use super::clients::Issued;
use super::cluster_env::ClusterEnv;
use super::directory::Directory;
use super::names::{Address, MemberAddress};
use super::revocation::Revoked;
use super::settings::{self, CONFIG_DIRECTORY};
use super::trust_log::{self, Change};
use super::{environment, server_names};

/// Plans to renew the certificate at `path`, with `further` names. The renewal of a member's is logged.
pub(super) fn renew(
    directory: &mut Directory,
    authority: &Authority,
    path: &str,
    further: &[Address],
) -> anyhow::Result<()> {
    renew_unlogged(directory, authority, path, further)?;
    let Some((member, file)) = path.split_once('/') else {
        return Ok(());
    };
    let expiry = Certificate::read_all(directory, path)?[0].expiry().unix_timestamp();
    trust_log::record_for(directory, member, Change::Renewed { file, expiry })?;
    record_names(directory, member, further)
}

/// Plans to give the server certificate of `member` the `names` that the other members have already. Only
/// this copy may be behind, so no renewal is logged, which would make the current copies look outdated.
pub(super) fn catch_up_with_names(
    directory: &mut Directory,
    authority: &Authority,
    member: &str,
    names: &[Address],
) -> anyhow::Result<()> {
    renew_unlogged(directory, authority, &format!("{member}/server.crt"), names)?;
    record_names(directory, member, names)
}

fn record_names(directory: &mut Directory, member: &str, names: &[Address]) -> anyhow::Result<()> {
    names.iter().try_for_each(|name| {
        trust_log::record_for(directory, member, Change::Named { name: &name.to_string() })
    })
}

fn renew_unlogged(
    directory: &mut Directory,
    authority: &Authority,
    path: &str,
    further: &[Address],
) -> anyhow::Result<()> {
    let old = &Certificate::read_all(directory, path)?[0];
    let pem =
        authority.renew(old, further).with_context(|| format!("cannot renew {}", directory.show(path)))?;
    directory.replace(path, pem);
    Ok(())
}

/// Plans to renew the certificate with which the commands call the members, if it has expired and the
/// directory's CA can do so. Returns its file in that case.
pub(crate) fn renew_workstation(directory: &mut Directory) -> anyhow::Result<Option<String>> {
    let Some(file) = ClusterEnv::read(directory)?.own_certificate_file(directory) else {
        return Ok(None);
    };
    let ([old], Ok(authority)) =
        (&Certificate::read_any(directory, &file)?[..], Authority::read(directory, CLIENT_CA))
    else {
        return Ok(None);
    };
    if !old.has_expired() || !authority.has_issued(old) || Revoked::read(directory)?.contains(old) {
        return Ok(None);
    }
    let issuance_record = Issued::read(directory, &authority)?;
    renew(directory, &authority, &file, &[])?;
    issuance_record.write(directory, &authority)?;
    Ok(Some(file))
}

/// Plans valid certificates for the member `name`, whose machine is to get those of the directory. Returns
/// the paths that change. A certificate stays as it is if its CA's key is missing, and the check before the
/// start then names it.
pub(crate) fn complete_member(directory: &mut Directory, name: &str) -> anyhow::Result<Vec<String>> {
    let variables = settings::of_member(directory, name)?;
    let mut changed_paths = Vec::new();
    for (ca, kind, variable) in
        [(PEER_CA, "peer", "ETCD_PEER_CERT_FILE"), (CLIENT_CA, "server", "ETCD_CERT_FILE")]
    {
        let is_in_use = variables.get(variable) == Some(&format!("{CONFIG_DIRECTORY}/{kind}.crt"));
        let (true, Ok(authority)) = (is_in_use, Authority::read(directory, ca)) else {
            continue;
        };
        let path = format!("{name}/{kind}.crt");
        match &Certificate::read_any(directory, &path)?[..] {
            [old] if old.has_expired() && authority.has_issued(old) => {
                // Only this copy may be behind. A line in the log would make the current ones look outdated.
                renew_unlogged(directory, &authority, &path, &[])?
            }
            [] if !directory.has(&path) && !directory.has(&format!("{name}/{kind}.key")) => {
                let host = environment::peer_host(&variables).context("a member has no peer URL")?;
                let member = MemberAddress { name: name.to_owned(), address: Address::parse(&host)? };
                if kind == "peer" {
                    authority.issue_peer(directory, &member)?;
                } else {
                    let names = server_names::shared_by(directory, |other| other != name)?;
                    authority.issue_server(directory, &member, &names)?;
                }
            }
            _ => continue,
        }
        changed_paths.push(path);
    }
    Ok(changed_paths)
}
