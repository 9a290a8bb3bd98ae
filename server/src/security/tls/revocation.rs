//! The certificate revocation lists of `--client-crl-file` or `--peer-crl-file`.

use std::collections::HashSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use rustls_pki_types::CertificateRevocationListDer;
use rustls_pki_types::pem::PemObject;
use x509_parser::prelude::{CertificateRevocationList, FromDer, X509Certificate};

use super::name::Name;
use super::refusal::Refusal;
use super::reload::FileSign;

/// A file of one list in DER or of any number in PEM, read again when it has changed. As in etcd, signatures and dates are
/// not checked, and every handshake fails while any part of it cannot be read.
#[derive(Debug)]
pub(super) struct CrlFile {
    path: PathBuf,
    cached: Mutex<Option<(FileSign, Arc<Lists>)>>,
}

impl CrlFile {
    pub(super) fn new(path: PathBuf) -> Self {
        Self {
            path,
            cached: Mutex::new(None),
        }
    }

    /// The lists that the file holds at this moment.
    pub(super) fn current(&self) -> Result<Arc<Lists>, Refusal> {
        let sign = FileSign::of(&self.path);
        let mut cached = self.cached.lock();
        let list = match cached.take() {
            Some((seen, list)) if seen == sign => list,
            _ => Lists::read(&self.path)
                .map(Arc::new)
                .map_err(|cause| Refusal::NoList(format!("{}: {cause}", self.path.display())))?,
        };
        *cached = Some((sign, list.clone()));
        Ok(list)
    }
}

/// The lists of one file; at least one.
#[derive(Debug)]
pub(super) struct Lists(Vec<Crl>);

/// The revoked serial numbers of one issuer.
#[derive(Debug)]
struct Crl {
    issuer: Name,
    /// Big-endian, without leading zeros.
    serials: HashSet<Vec<u8>>,
}

impl Crl {
    fn parse(der: &[u8]) -> Result<Self, String> {
        let (_, list) = CertificateRevocationList::from_der(der).map_err(|error| error.to_string())?;
        let revoked = list.iter_revoked_certificates();
        Ok(Self {
            issuer: Name::of(list.issuer()).map_err(|_| "the name of its issuer is malformed")?,
            serials: revoked.map(|revoked| revoked.serial().to_bytes_be()).collect(),
        })
    }
}

impl Lists {
    fn read(path: &Path) -> Result<Self, String> {
        let bytes = fs::read(path).map_err(|error| error.to_string())?;
        let blocks = CertificateRevocationListDer::pem_slice_iter(&bytes);
        let lists = blocks.map(|der| Crl::parse(&der.map_err(|error| error.to_string())?));
        let mut lists = lists.collect::<Result<Vec<_>, _>>()?;
        if lists.is_empty() {
            lists.push(Crl::parse(&bytes)?);
        }
        Ok(Self(lists))
    }

    /// Checks a certificate that the other side presented, against the lists of its issuer: the serial numbers of two CAs
    /// can collide. If there is no such list, the serial number alone decides, as in etcd.
    pub(super) fn check_presented(&self, certificate: &X509Certificate<'_>) -> Result<(), Refusal> {
        let issuer = Name::of(certificate.issuer())?;
        let has_own = self.0.iter().any(|list| list.issuer == issuer);
        check(
            certificate,
            self.0.iter().filter(|list| !has_own || list.issuer == issuer),
        )
    }

    /// Checks a certificate of the CA bundle. Without this, the clients of a revoked intermediate CA that is in the
    /// bundle would get in by not presenting it.
    ///
    /// The list must come from the certificate's issuer, and roots are exempt: small serial numbers collide, and a
    /// false match here would lock out every client.
    pub(super) fn check_anchor(&self, anchor: &X509Certificate<'_>) -> Result<(), Refusal> {
        let issuer = Name::of(anchor.issuer())?;
        if issuer == Name::of(anchor.subject())? {
            return Ok(());
        }
        check(anchor, self.0.iter().filter(|list| list.issuer == issuer))
    }
}

/// Refuses `certificate` if one of `lists` has its serial number.
fn check<'a>(
    certificate: &X509Certificate<'_>,
    mut lists: impl Iterator<Item = &'a Crl>,
) -> Result<(), Refusal> {
    let serial = certificate.serial.to_bytes_be();
    if !lists.any(|list| list.serials.contains(&serial)) {
        return Ok(());
    }
    let hexadecimal = serial.iter().map(|byte| format!("{byte:02x}")).collect();
    Err(Refusal::Revoked(hexadecimal))
}
