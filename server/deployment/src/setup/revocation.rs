//! [`Revoked`]: a revocation list, by default the client CA's; and [`revoke`], which puts a client on it.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{anyhow, bail};
use kelson_shared::base::escape::hex;
use kelson_shared::base::key_text::bounded;
use rcgen::RevokedCertParams;
use time::OffsetDateTime;
use x509_parser::asn1_rs::Header;
use x509_parser::prelude::{ASN1Time, AlgorithmIdentifier, CertificateRevocationList, FromDer, X509Name};

use super::authority::{Authority, CLIENT_CA};
use super::certificate::{Certificate, now};
use super::clients::{self, Client, Issued};
use super::cluster_env::{self, ClusterEnv};
use super::directory::{Directory, MEMBER_SETTINGS};
use super::rotation::Rotation;
use super::trust_log::{self, Change};
use super::{contradictions, env_file, environment};

/// The list's name in the cluster's directory, and in each member's.
pub(crate) const FILE: &str = "client-ca.crl";
/// The setting that names the list, and its value.
pub(crate) const SETTING: (&str, &str) = ("ETCD_CLIENT_CRL_FILE", "/etc/kelson/client-ca.crl");

/// The contents of the list.
#[derive(Clone, Default)]
pub(super) struct Revoked {
    /// When each certificate was revoked, by its serial number.
    times: BTreeMap<Vec<u8>, OffsetDateTime>,
    /// The list's own number, which each change raises.
    number: u64,
    /// The name of the CA that has signed it, in DER.
    issuer: Vec<u8>,
}

impl Revoked {
    /// Reads the list. If the directory's own copy is missing, a member's takes its place. It is empty if
    /// there is none.
    pub(super) fn read(directory: &Directory) -> anyhow::Result<Self> {
        let Some(path) = directory.with_copies(FILE)?.into_iter().find(|path| directory.has(path)) else {
            return Ok(Self::default());
        };
        Self::parse(&directory.read(&path)?)
            .ok_or_else(|| anyhow!("{} is not one revocation list in DER", directory.show(&path)))
    }

    /// Reads the contents of a file, or returns `None` unless they are one list in DER.
    pub(super) fn parse(der: &[u8]) -> Option<Self> {
        let Ok(([], list)) = CertificateRevocationList::from_der(der) else {
            return None;
        };
        let entries = list.iter_revoked_certificates();
        Some(Self {
            times: entries
                .map(|entry| (entry.serial().to_bytes_be(), entry.revocation_date.to_datetime()))
                .collect(),
            number: list.crl_number().and_then(|number| number.try_into().ok()).unwrap_or(0),
            issuer: list.issuer().as_raw().to_vec(),
        })
    }

    pub(super) fn contains(&self, certificate: &Certificate) -> bool {
        self.has_serial(&certificate.serial())
    }

    pub(super) fn has_serial(&self, serial: &[u8]) -> bool {
        self.times.contains_key(serial)
    }

    /// Whether all of `serials` are revoked.
    pub(super) fn has_all(&self, serials: &[Vec<u8>]) -> bool {
        serials.iter().all(|serial| self.times.contains_key(serial))
    }

    /// Whether one CA has signed both lists.
    pub(super) fn has_issuer_of(&self, other: &Self) -> bool {
        self.issuer == other.issuer
    }

    /// Whether the common name of the list's CA begins with `prefix`.
    pub(super) fn has_issuer_named(&self, prefix: &str) -> bool {
        X509Name::from_der(&self.issuer).is_ok_and(|(_, name)| {
            name.iter_common_name().any(|name| name.as_str().is_ok_and(|name| name.starts_with(prefix)))
        })
    }

    /// Whether this list has all certificates of `other`.
    pub(super) fn covers(&self, other: &Self) -> bool {
        other.times.keys().all(|serial| self.has_serial(serial))
    }

    pub(super) fn add(&mut self, serials: impl IntoIterator<Item = Vec<u8>>) {
        for serial in serials {
            self.times.entry(serial).or_insert_with(now);
        }
    }

    /// Adds the certificates of `other`.
    pub(super) fn merge(&mut self, other: &Self) {
        for (serial, time) in &other.times {
            self.times.entry(serial.clone()).or_insert(*time);
        }
        self.number = self.number.max(other.number);
    }

    /// Returns how many certificates are revoked.
    pub(super) fn count(&self) -> usize {
        self.times.len()
    }

    /// Plans to replace the list of a former CA by an empty one of `authority`. Without a list, it plans
    /// nothing.
    pub(super) fn hand_over(directory: &mut Directory, authority: &Authority) -> anyhow::Result<()> {
        let former_list = Self::read(directory)?;
        if former_list.issuer.is_empty() {
            return Ok(());
        }
        if former_list.issuer != authority.certificate.parsed().subject().as_raw() || !directory.has(FILE) {
            Self::default().sign(directory, authority)?;
        }
        copy_to_members(directory)
    }

    /// Plans a newly signed list at the top of the directory. The members' copies stay as they are.
    pub(super) fn sign(&self, directory: &mut Directory, authority: &Authority) -> anyhow::Result<()> {
        directory.put(FILE, self.signed_by(authority)?);
        Ok(())
    }

    /// Returns the next version of the list, in DER.
    pub(super) fn signed_by(&self, authority: &Authority) -> anyhow::Result<Vec<u8>> {
        let entries = self.times.iter().map(|(serial, time)| RevokedCertParams {
            serial_number: serial.clone().into(),
            revocation_time: *time,
            reason_code: None,
            invalidity_date: None,
        });
        authority.sign_list(entries.collect(), self.number.saturating_add(1))
    }
}

/// Returns the `thisUpdate` of the revocation list in DER that begins with `head`.
pub(crate) fn issue_time(head: &[u8]) -> Option<OffsetDateTime> {
    // RFC 5280, section 5.1: two nested sequences, an optional version, the algorithm, the issuer and the
    // time.
    let (rest, _) = Header::from_der(head).ok()?;
    let (rest, _) = Header::from_der(rest).ok()?;
    let rest = u32::from_der(rest).map_or(rest, |(rest, _)| rest);
    let (rest, _) = AlgorithmIdentifier::from_der(rest).ok()?;
    let (rest, _) = X509Name::from_der(rest).ok()?;
    ASN1Time::from_der(rest).ok().map(|(_, time)| time.to_datetime())
}

/// Plans to give each member a copy of the directory's list.
pub(super) fn copy_to_members(directory: &mut Directory) -> anyhow::Result<()> {
    let list = directory.read(FILE)?;
    for path in directory.with_copies(FILE)? {
        directory.put(&path, list.as_slice());
    }
    Ok(())
}

/// Returns the CA that can sign the directory's list. Late in a rotation, `client-ca.key` is the key of the
/// new CA, while the list is still that of the old one.
pub(super) fn signer(directory: &Directory) -> Option<Authority> {
    let authority = Authority::read(directory, CLIENT_CA).ok()?;
    let issuer = Revoked::read(directory).unwrap_or_default().issuer;
    let is_issuer = issuer == authority.certificate.parsed().subject().as_raw();
    (is_issuer || matches!(Rotation::unfinished(directory), Ok(None))).then_some(authority)
}

/// Plans to put each revocation that the logs record back on the list and on the members' copies, for example
/// after a git merge. Returns whether a file changes. Without a [`signer`], it plans nothing.
pub(super) fn restore_logged(directory: &mut Directory) -> anyhow::Result<bool> {
    let serials: Vec<_> = contradictions::logged_revocations(directory)?.into_keys().collect();
    let mut copies = Vec::new();
    for path in directory.with_copies(FILE)? {
        let contents = directory.read_if_present(&path)?;
        copies.push(contents.and_then(|der| Revoked::parse(&der)).unwrap_or_default());
    }
    let is_complete = copies.iter().all(|copy| copy.has_all(&serials));
    let (Some(authority), false) = (signer(directory), is_complete) else {
        return Ok(false);
    };
    let mut list = Revoked::default();
    copies.iter().for_each(|copy| list.merge(copy));
    list.add(serials);
    list.sign(directory, &authority)?;
    copy_to_members(directory)?;
    Ok(true)
}

/// What [`revoke`] has planned.
pub(super) struct Revocation {
    /// The number of the client's certificates, including those that were on the list already.
    pub count: usize,
    /// The stem of the files that have a new key, because the commands themselves use them.
    pub successor: Option<String>,
    /// Until when a certificate of the client may be valid that the directory does not know.
    pub incomplete_until: Option<OffsetDateTime>,
}

/// Plans to revoke every certificate of the client `name`, and to have the members use the list.
///
/// The client's files move to `.revoked/NAME.N`, so that no renewal brings it back, and its name is free for
/// a new key.
pub(super) fn revoke(directory: &mut Directory, name: &str) -> anyhow::Result<Revocation> {
    let authority = Authority::read(directory, CLIENT_CA)?;
    let issuance_record = Issued::read(directory, &authority)?;
    let mut matching_clients = clients::of(directory, &authority.certificate)?;
    // A file may have been renamed. The common name is what identifies the client to the members.
    let named_client = matching_clients.iter().find(|client| client.stem == name);
    let common_name = named_client.map_or(name.to_owned(), |client| client.certificate.common_name());
    matching_clients.retain(|client| client.certificate.common_name() == common_name);
    let serials: BTreeSet<_> = issuance_record.serials_of(&common_name)?.into_iter().collect();
    if serials.is_empty() {
        bail!(
            "the cluster directory has no record of a certificate that {CLIENT_CA}.crt issued to {name}; \
             'kelson certs list' shows the clients. If it was issued from another copy of the directory, run \
             'kelson cluster pull'. If its files were deleted, put a copy of {name}.crt back, or see \
             docs/changes.md#replace-the-cas"
        );
    }
    let workstation_client = find_workstation_client(directory, &matching_clients, &serials)?;

    restore_logged(directory)?;
    if add_to_list(directory, &authority, &common_name, &serials)? {
        trust_log::record(directory, Change::Revocation { client: &bounded(&common_name) })?;
    }
    plan_crl_setting(directory)?;
    let place = directory.unused_subdirectory(&format!(".revoked/{name}."));
    matching_clients.iter().try_for_each(|client| directory.relocate_pair(&client.stem, &place))?;
    // The commands authenticate with this client's files, so the client gets a new key immediately.
    if let Some(Client { stem, certificate }) = workstation_client {
        authority.rekey(certificate)?.put(directory, stem);
    }
    let incomplete_until = issuance_record.incomplete_until();
    issuance_record.write(directory, &authority)?;
    Ok(Revocation {
        count: serials.len(),
        successor: workstation_client.map(|client| client.stem.clone()),
        incomplete_until,
    })
}

/// Plans to revoke the certificates of the keys that the client `name` had before the one in its files.
pub(super) fn revoke_older(directory: &mut Directory, name: &str) -> anyhow::Result<Revocation> {
    let authority = Authority::read(directory, CLIENT_CA)?;
    let issuance_record = Issued::read(directory, &authority)?;
    let Client { certificate, .. } = clients::named(directory, &authority.certificate, name)?;
    let serials = issuance_record.serials_of_older_keys(&certificate)?;
    find_workstation_client(directory, &[], &serials)?;
    restore_logged(directory)?;
    add_to_list(directory, &authority, &certificate.common_name(), &serials)?;
    plan_crl_setting(directory)?;
    let incomplete_until = issuance_record.incomplete_until();
    issuance_record.write(directory, &authority)?;
    Ok(Revocation { count: serials.len(), successor: None, incomplete_until })
}

/// Plans to put `serials` of the client `common_name` on the list, and into the members' logs. Returns
/// whether the list has grown.
pub(super) fn add_to_list(
    directory: &mut Directory,
    authority: &Authority,
    common_name: &str,
    serials: &BTreeSet<Vec<u8>>,
) -> anyhow::Result<bool> {
    let mut revocation_list = Revoked::read(directory)?;
    let previous_count = revocation_list.count();
    revocation_list.add(serials.iter().cloned());
    for serial in serials {
        trust_log::record(
            directory,
            Change::Revoked { serial: &hex(serial), client: &bounded(common_name) },
        )?;
    }
    let has_grown = revocation_list.count() > previous_count;
    if has_grown || !directory.has(FILE) {
        revocation_list.sign(directory, authority)?;
    }
    copy_to_members(directory)?;
    Ok(has_grown)
}

/// Returns the one of `clients` whose files `cluster.env` names. Fails if it names another copy of one of
/// `serials`.
fn find_workstation_client<'a>(
    directory: &Directory,
    clients: &'a [Client],
    serials: &BTreeSet<Vec<u8>>,
) -> anyhow::Result<Option<&'a Client>> {
    let certificate_file = ClusterEnv::read(directory)?.certificate_file;
    let canonical_path = |path: &str| directory.path(path).canonicalize().ok();
    let is_own = |client: &&Client| {
        canonical_path(&format!("{}.crt", client.stem)) == canonical_path(&certificate_file)
    };
    if let Some(client) = clients.iter().find(is_own) {
        return Ok(Some(client));
    }
    let chain = Certificate::read_any(directory, &certificate_file)?;
    match chain.iter().any(|certificate| serials.contains(&certificate.serial())) {
        true => Err(anyhow!(
            "the 'kelson cluster' commands use {certificate_file}, which would be revoked. First set \
             ETCDCTL_CERT and ETCDCTL_KEY in {} to files in that directory",
            directory.show(cluster_env::FILE)
        )),
        false => Ok(None),
    }
}

/// Plans the setting that makes each member use the list. Fails for a member on which it would have no
/// effect, or would replace a list of the user's own.
fn plan_crl_setting(directory: &mut Directory) -> anyhow::Result<()> {
    let (variable, value) = SETTING;
    for member in directory.members()? {
        let path = environment::path_of(&member);
        let settings = directory.read_text(&path)?;
        let display_path = directory.show(&path);
        if let Some(other) = env_file::value(&settings, variable).filter(|other| *other != value) {
            bail!(
                "{display_path} sets {variable} to {other}, which this command does not maintain. Add the client to that list, or \
                 delete the setting"
            );
        }
        if env_file::value(&settings, "ETCD_CONFIG_FILE").is_some() {
            bail!(
                "{display_path} sets ETCD_CONFIG_FILE, so the member would ignore {variable}. Move its settings into that {MEMBER_SETTINGS}"
            );
        }
        environment::set(directory, &member, variable, value)?;
    }
    Ok(())
}
