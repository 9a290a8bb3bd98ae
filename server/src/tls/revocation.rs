//! The certificate revocation list of `--client-crl-file` or `--peer-crl-file`.

use std::collections::HashSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use rustls_pki_types::CertificateRevocationListDer;
use rustls_pki_types::pem::PemObject;
use x509_parser::prelude::{CertificateRevocationList, FromDer, X509Certificate};

use super::refusal::Refusal;
use super::reload::FileSign;

/// A CRL file in DER or PEM, read again when it has changed. As in etcd, its signature and dates are not checked, and every
/// handshake fails while it cannot be read.
#[derive(Debug)]
pub(super) struct CrlFile {
    path: PathBuf,
    cached: Mutex<Option<(FileSign, Arc<Crl>)>>,
}

impl CrlFile {
    pub(super) fn new(path: PathBuf) -> Self {
        Self {
            path,
            cached: Mutex::new(None),
        }
    }

    /// The list that the file holds at this moment.
    pub(super) fn current(&self) -> Result<Arc<Crl>, Refusal> {
        let sign = FileSign::of(&self.path);
        let mut cached = self.cached.lock();
        let list = match cached.take() {
            Some((seen, list)) if seen == sign => list,
            _ => Crl::read(&self.path)
                .map(Arc::new)
                .map_err(|cause| Refusal::NoList(format!("{}: {cause}", self.path.display())))?,
        };
        *cached = Some((sign, list.clone()));
        Ok(list)
    }
}

/// The revoked serial numbers of one issuer.
#[derive(Debug)]
pub(super) struct Crl {
    /// The issuer's name, as text, so that the ASN.1 string types of its attributes do not matter.
    issuer: String,
    /// Big-endian, without leading zeros.
    serials: HashSet<Vec<u8>>,
}

impl Crl {
    fn read(path: &Path) -> Result<Self, String> {
        let bytes = fs::read(path).map_err(|error| error.to_string())?;
        let bytes = CertificateRevocationListDer::from_pem_slice(&bytes).unwrap_or_else(|_| bytes.into());
        let (_, list) = CertificateRevocationList::from_der(&bytes).map_err(|error| error.to_string())?;
        let revoked = list.iter_revoked_certificates();
        Ok(Self {
            issuer: list.issuer().to_string(),
            serials: revoked.map(|revoked| revoked.serial().to_bytes_be()).collect(),
        })
    }

    /// Checks a certificate that the other side presented. As in etcd, the serial number alone decides.
    pub(super) fn check_presented(&self, certificate: &X509Certificate<'_>) -> Result<(), Refusal> {
        let serial = certificate.serial.to_bytes_be();
        if !self.serials.contains(&serial) {
            return Ok(());
        }
        let hexadecimal = serial.iter().map(|byte| format!("{byte:02x}")).collect();
        Err(Refusal::Revoked(hexadecimal))
    }

    /// Checks a certificate of the CA bundle. Without this, the clients of a revoked intermediate CA that is in the
    /// bundle would get in by not presenting it.
    ///
    /// The list must come from the certificate's issuer, and roots are exempt: small serial numbers collide, and a
    /// false match here would lock out every client.
    pub(super) fn check_anchor(&self, anchor: &X509Certificate<'_>) -> Result<(), Refusal> {
        let issuer = anchor.issuer().to_string();
        if issuer == self.issuer && issuer != anchor.subject().to_string() {
            return self.check_presented(anchor);
        }
        Ok(())
    }
}
