//! The clients of a cluster's directory: their present certificates, and [`Issued`], the record of all that
//! they have had.
//!
//! A renewal keeps a client's key, and overwrites its certificate. The earlier certificate stays valid, so a
//! revocation needs its serial number. The machines get the record too, so that every copy of the directory
//! can learn those numbers.

use anyhow::{Context, anyhow};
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
            clients.push(Client {
                stem: stem.to_owned(),
                certificate,
            });
        }
    }
    Ok(clients)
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
                anyhow!(
                    "cannot use {}: {error}; restore it from a copy, or delete it",
                    directory.show(FILE)
                )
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

    /// Returns the contents of the file.
    pub(crate) fn json(&self) -> String {
        serde_json::to_string_pretty(self).expect("texts and numbers are JSON") + "\n"
    }

    /// Adds the certificates of `other` that this record lacks.
    pub(crate) fn merge(&mut self, other: &Self) {
        self.certificates.extend(other.without(self).certificates);
        self.incomplete_until = self.incomplete_until.max(other.incomplete_until);
    }

    /// Returns the certificates that `other` lacks.
    pub(crate) fn without(&self, other: &Self) -> Self {
        let mut rest = self.clone();
        rest.certificates
            .retain(|entry| !other.certificates.contains(entry));
        rest
    }

    /// Returns the common name of each certificate.
    pub(crate) fn common_names(&self) -> impl Iterator<Item = &str> {
        self.certificates.iter().map(|entry| entry.common_name.as_str())
    }

    /// Notes that another program may have issued certificates until now.
    pub(super) fn mark_incomplete(&mut self) {
        self.incomplete_until = Some((now() + VALIDITY).unix_timestamp());
    }

    /// Returns the serial numbers of all certificates with `common_name`.
    pub(super) fn serials_of(&self, common_name: &str) -> anyhow::Result<Vec<Vec<u8>>> {
        let entries = self
            .certificates
            .iter()
            .filter(|entry| entry.common_name == common_name);
        let serial = |entry: &Entry| {
            let number = x509_parser::num_bigint::BigUint::parse_bytes(entry.serial.as_bytes(), 16);
            let number =
                number.with_context(|| format!("{:?} in {FILE} is not a serial number", entry.serial))?;
            Ok(number.to_bytes_be())
        };
        entries.map(serial).collect()
    }

    /// Returns until when a certificate may be valid that the record lacks, if there can be one.
    pub(super) fn incomplete_until(&self) -> Option<OffsetDateTime> {
        let until = OffsetDateTime::from_unix_timestamp(self.incomplete_until?).ok()?;
        (until > now()).then_some(until)
    }

    /// Records each client certificate of `authority` that the directory has now.
    fn add_present(&mut self, directory: &Directory, authority: &Authority) -> anyhow::Result<()> {
        for Client { certificate, .. } in of(directory, &authority.certificate)? {
            let entry = Entry {
                common_name: certificate.common_name(),
                serial: certificate.parsed().serial.to_str_radix(16),
            };
            if !self.certificates.contains(&entry) {
                self.certificates.push(entry);
            }
        }
        Ok(())
    }
}
