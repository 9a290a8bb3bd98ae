//! The clients of a cluster's directory: their present certificates, and [`Issued`], the record of all that
//! they have had.
//!
//! A renewal keeps a client's key, and overwrites its certificate. The earlier certificate stays valid, so a
//! revocation needs its serial number. The machines get the record too, so that every copy of the directory
//! can learn those numbers.

use std::collections::BTreeSet;

use anyhow::{Context, anyhow, bail};
use serde::{Deserialize, Serialize};
use time::OffsetDateTime;

use super::authority::{Authority, VALIDITY};
use super::certificate::{Certificate, now};
use super::directory::{Directory, TOP_LEVEL};

/// The record's name in the cluster's directory, and on each machine.
pub(crate) const FILE: &str = "issued.json";

/// A client's certificate in the directory.
pub(super) struct Client {
    /// The name of its files, without `.crt` or `.key`.
    pub stem: String,
    pub certificate: Certificate,
}

/// Returns the clients whose certificates `ca` has issued. A file that has no single such certificate is
/// skipped.
pub(super) fn of(directory: &Directory, ca: &Certificate) -> anyhow::Result<Vec<Client>> {
    let mut clients = Vec::new();
    for file in directory.files(TOP_LEVEL)? {
        if let Some(stem) = file.strip_suffix(".crt")
            && let Ok([certificate]) = <[_; 1]>::try_from(Certificate::read_any(directory, &file)?)
            && !certificate.is_ca()
            && certificate.names_issuer(ca)
        {
            clients.push(Client { stem: stem.to_owned(), certificate });
        }
    }
    Ok(clients)
}

/// Returns the client whose files have the stem `name`.
pub(super) fn named(directory: &Directory, ca: &Certificate, name: &str) -> anyhow::Result<Client> {
    let client = of(directory, ca)?.into_iter().find(|client| client.stem == name);
    client.with_context(|| {
        format!(
            "{} is missing, or is no client certificate of the cluster's CA",
            directory.show(&format!("{name}.crt"))
        )
    })
}

/// The certificates that the client CA has issued to clients.
#[derive(Clone, Default, Deserialize, PartialEq, Serialize)]
pub(crate) struct Issued {
    /// The Unix time until which a certificate may be valid that the record lacks.
    incomplete_until: Option<i64>,
    certificates: Vec<Entry>,
}

#[derive(Clone, Deserialize, PartialEq, Serialize)]
struct Entry {
    common_name: String,
    /// In hexadecimal.
    serial: String,
    /// Absent from the entries of releases before 0.11.0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    details: Option<Details>,
}

#[derive(Clone, Deserialize, PartialEq, Serialize)]
struct Details {
    /// See [`Certificate::key_digest`].
    key: String,
    /// A Unix time.
    expiry: i64,
}

impl Entry {
    fn is_same(&self, other: &Self) -> bool {
        (&self.common_name, &self.serial) == (&other.common_name, &other.serial)
    }

    fn serial(&self) -> anyhow::Result<Vec<u8>> {
        let number = x509_parser::num_bigint::BigUint::parse_bytes(self.serial.as_bytes(), 16);
        let number = number.with_context(|| format!("{:?} in {FILE} is not a serial number", self.serial))?;
        Ok(number.to_bytes_be())
    }
}

impl Issued {
    /// Reads the record, before a command changes any client's files.
    ///
    /// A certificate that the record lacks shows that another program has used the CA, such as an older
    /// release. That program may have issued more.
    pub(super) fn read(directory: &Directory, authority: &Authority) -> anyhow::Result<Self> {
        let has_file = directory.has(FILE);
        let mut record: Self = match has_file {
            true => serde_json::from_slice(&directory.read(FILE)?).map_err(|error| {
                anyhow!("cannot use {}: {error}; restore it from a copy, or delete it", directory.show(FILE))
            })?,
            false => Self::default(),
        };
        let recorded_count = record.certificates.len();
        record.add_present(directory, authority)?;
        let has_unrecorded_certificates = record.certificates.len() > recorded_count;
        if !has_file || has_unrecorded_certificates {
            record.mark_incomplete();
        }
        Ok(record)
    }

    /// Plans to write the record, with the certificates that the command has issued.
    pub(super) fn write(mut self, directory: &mut Directory, authority: &Authority) -> anyhow::Result<()> {
        self.add_present(directory, authority)?;
        directory.put(FILE, self.json());
        Ok(())
    }

    /// Reads the contents of a file, or returns `None` if they are no record.
    pub(crate) fn parse(contents: &[u8]) -> Option<Self> {
        serde_json::from_slice(contents).ok()
    }

    /// Returns the record of `directory` as it is, unless its file is missing or unusable.
    pub(super) fn of_file(directory: &Directory) -> anyhow::Result<Option<Self>> {
        Ok(directory.read_if_present(FILE)?.as_deref().and_then(Self::parse))
    }

    /// Returns the contents of the file.
    pub(crate) fn json(&self) -> String {
        serde_json::to_string_pretty(self).expect("texts and numbers are JSON") + "\n"
    }

    /// Adds the certificates of `other` that this record lacks.
    pub(crate) fn merge(&mut self, other: &Self) {
        other.certificates.iter().cloned().for_each(|entry| self.add(entry));
        self.incomplete_until = self.incomplete_until.max(other.incomplete_until);
    }

    /// Returns the certificates that `other` lacks.
    pub(crate) fn without(&self, other: &Self) -> Self {
        let mut rest = self.clone();
        rest.certificates.retain(|entry| !other.certificates.iter().any(|known| known.is_same(entry)));
        rest
    }

    /// Returns the common name of each certificate.
    pub(crate) fn common_names(&self) -> impl Iterator<Item = &str> {
        self.certificates.iter().map(|entry| entry.common_name.as_str())
    }

    /// Returns the common name of each certificate that may be in use: it is neither revoked nor expired.
    pub(super) fn valid_names(&self, is_revoked: impl Fn(&[u8]) -> bool) -> impl Iterator<Item = &str> {
        let now = now().unix_timestamp();
        let is_valid = move |entry: &&Entry| {
            entry.details.as_ref().is_none_or(|details| details.expiry > now)
                && !entry.serial().is_ok_and(|serial| is_revoked(&serial))
        };
        (self.certificates.iter().filter(is_valid)).map(|entry| entry.common_name.as_str())
    }

    /// Notes that another program may have issued certificates until now.
    pub(super) fn mark_incomplete(&mut self) {
        self.incomplete_until = Some((now() + VALIDITY).unix_timestamp());
    }

    /// Returns the serial numbers of all certificates with `common_name`.
    pub(super) fn serials_of(&self, common_name: &str) -> anyhow::Result<Vec<Vec<u8>>> {
        self.entries_of(common_name).map(Entry::serial).collect()
    }

    /// Returns the serial numbers of the client's certificates for other keys than that of `present`. Fails
    /// unless there is such a key, and `present` has the newest.
    pub(super) fn serials_of_older_keys(&self, present: &Certificate) -> anyhow::Result<BTreeSet<Vec<u8>>> {
        let (name, own_key) = (present.common_name(), present.key_digest());
        let details = || self.entries_of(&name).filter_map(|entry| entry.details.as_ref());
        let first_expiry = |key: &str| details().filter(|own| own.key == key).map(|own| own.expiry).min();
        let newest_other =
            details().filter(|other| other.key != own_key).map(|other| first_expiry(&other.key)).max();
        match newest_other {
            None => bail!(
                "the cluster directory has no record of an older key of {name}. 'kelson certs client --new-key' issues a second key"
            ),
            Some(expiry) if expiry > first_expiry(&own_key) => {
                bail!(
                    "{name} has a newer key than the one in this copy of the cluster directory. Use the copy that has issued that key"
                )
            }
            Some(_) => {}
        }
        let is_older = |entry: &&Entry| entry.details.as_ref().is_none_or(|details| details.key != own_key);
        self.entries_of(&name).filter(is_older).map(Entry::serial).collect()
    }

    /// Returns the serial numbers of all certificates of `common_name` whose key has a revoked certificate.
    pub(super) fn serials_of_revoked_keys(
        &self,
        common_name: &str,
        is_revoked: impl Fn(&[u8]) -> bool,
    ) -> anyhow::Result<BTreeSet<Vec<u8>>> {
        let keyed =
            || self.entries_of(common_name).filter_map(|entry| Some((&entry.details.as_ref()?.key, entry)));
        let revoked = keyed().filter(|(_, entry)| entry.serial().is_ok_and(|serial| is_revoked(&serial)));
        let keys: BTreeSet<_> = revoked.map(|(key, _)| key).collect();
        keyed().filter(|(key, _)| keys.contains(key)).map(|(_, entry)| entry.serial()).collect()
    }

    /// Returns the Unix time at which the certificate with the hexadecimal `serial` expires, if that is
    /// known.
    pub(crate) fn expiry_of(&self, serial: &str) -> Option<i64> {
        let entry = self.certificates.iter().find(|entry| entry.serial == serial.trim_start_matches('0'))?;
        Some(entry.details.as_ref()?.expiry)
    }

    fn entries_of(&self, common_name: &str) -> impl Iterator<Item = &Entry> {
        self.certificates.iter().filter(move |entry| entry.common_name == common_name)
    }

    fn add(&mut self, entry: Entry) {
        match self.certificates.iter_mut().find(|known| known.is_same(&entry)) {
            Some(known) => known.details = known.details.take().or(entry.details),
            None => self.certificates.push(entry),
        }
    }

    /// Returns until when a certificate may be valid that the record lacks, if there can be one.
    pub(super) fn incomplete_until(&self) -> Option<OffsetDateTime> {
        let until = OffsetDateTime::from_unix_timestamp(self.incomplete_until?).ok()?;
        (until > now()).then_some(until)
    }

    /// Records each client certificate of `authority` that the directory has now.
    fn add_present(&mut self, directory: &Directory, authority: &Authority) -> anyhow::Result<()> {
        for Client { certificate, .. } in of(directory, &authority.certificate)? {
            self.add(Entry {
                common_name: certificate.common_name(),
                serial: certificate.parsed().serial.to_str_radix(16),
                details: Some(Details {
                    key: certificate.key_digest(),
                    expiry: certificate.expiry().unix_timestamp(),
                }),
            });
        }
        Ok(())
    }
}
