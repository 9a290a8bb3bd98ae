//! The certificate revocation lists of `--client-crl-file` or `--peer-crl-file`.

use std::collections::HashSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use x509_parser::prelude::{CertificateRevocationList, FromDer, X509Certificate};

use super::name::Name;
use super::refusal::Refusal;
use super::reload::FileSign;
use crate::base::escape::hex;
use crate::base::pem::{self, Kind};

/// A file of any number of lists in DER or PEM, read again when it has changed. As in etcd, signatures and
/// dates are not checked, and every handshake fails while any part of it cannot be read.
#[derive(Debug)]
pub(super) struct CrlFile {
    path: PathBuf,
    cached: Mutex<Option<(FileSign, Arc<Lists>)>>,
}

impl CrlFile {
    pub(super) fn new(path: PathBuf) -> Self {
        Self { path, cached: Mutex::new(None) }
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
    /// Parses the lists that `file` begins with in DER, adds them to `lists`, and returns the rest.
    fn take_der<'f>(mut file: &'f [u8], lists: &mut Vec<Self>) -> Result<&'f [u8], String> {
        // A SEQUENCE of 128 bytes or more, as any signed list is. No text begins like that.
        while matches!(file, [0x30, 0x81..=0x84, ..]) {
            let (rest, list) =
                CertificateRevocationList::from_der(file).map_err(|error| error.to_string())?;
            lists.push(Self::of(&list)?);
            file = rest;
        }
        Ok(file)
    }

    fn parse(der: &[u8]) -> Result<Self, String> {
        match CertificateRevocationList::from_der(der).map_err(|error| error.to_string())? {
            ([], list) => Self::of(&list),
            _ => Err("it has more than one list".to_owned()),
        }
    }

    fn of(list: &CertificateRevocationList<'_>) -> Result<Self, String> {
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
        let mut lists = Vec::new();
        let rest = Crl::take_der(&bytes, &mut lists)?;
        for block in pem::read_strictly(rest).map_err(|error| error.to_string())? {
            // A list counts under any label. Only a label that names something else excuses a block that is
            // no list.
            match Crl::parse(&block.der) {
                Ok(list) => lists.push(list),
                Err(_) if !matches!(block.kind(), Kind::RevocationList | Kind::Unknown) => {}
                Err(cause) => return Err(block.error(cause).to_string()),
            }
        }
        if lists.is_empty() {
            return Err("the file has no revocation list".to_owned());
        }
        Ok(Self(lists))
    }

    /// Checks a certificate that the other side presented, against the lists of its issuer: the serial
    /// numbers of two CAs can collide. If there is no such list, the serial number alone decides, as in etcd.
    pub(super) fn check_presented(&self, certificate: &X509Certificate<'_>) -> Result<(), Refusal> {
        let issuer = Name::of(certificate.issuer())?;
        let has_own = self.0.iter().any(|list| list.issuer == issuer);
        check(certificate, self.0.iter().filter(|list| !has_own || list.issuer == issuer))
    }

    /// Checks a certificate of the CA bundle. Without this, the clients of a revoked intermediate CA that is
    /// in the bundle would get in by not presenting it.
    ///
    /// The list must come from the certificate's issuer, and roots are exempt: small serial numbers collide,
    /// and a false match here would lock out every client.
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
    Err(Refusal::Revoked(hex(&serial)))
}

#[cfg(test)]
mod tests {
    use rcgen::{
        CertificateParams, CertificateRevocationListParams, Issuer, KeyIdMethod, KeyPair, date_time_ymd,
    };

    use super::*;

    #[test]
    fn every_list_of_a_joined_file_counts_or_the_file_is_refused() {
        let issuer = Issuer::new(
            CertificateParams::default(),
            KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap(),
        );
        let list = CertificateRevocationListParams {
            this_update: date_time_ymd(2026, 1, 1),
            next_update: date_time_ymd(2027, 1, 1),
            crl_number: 1.into(),
            issuing_distribution_point: None,
            revoked_certs: Vec::new(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        let list = list.signed_by(&issuer).unwrap();
        let (der, pem) = (&list.der()[..], list.pem().unwrap());
        let as_certificate = pem.replace("X509 CRL", "CERTIFICATE");
        let (relabeled, pem) = (pem.replace("X509 CRL", "LIST"), pem.trim_end().as_bytes());
        let count = |parts: &[&[u8]]| {
            let file = tempfile::NamedTempFile::new().unwrap();
            fs::write(&file, parts.concat()).unwrap();
            Lists::read(file.path()).map(|lists| lists.0.len())
        };
        let mark = "\u{feff}".as_bytes();
        for parts in [
            &[pem, pem][..],
            &[mark, pem, mark, pem],
            &[der, der],
            &[der, pem],
            &[pem, relabeled.as_bytes()],
            &[pem, as_certificate.as_bytes()],
        ] {
            assert_eq!(count(parts), Ok(2));
        }
        for parts in [&[pem, der][..], &[pem, &pem[..90]], &[der, &der[..90]], &[b"text"]] {
            count(parts).unwrap_err();
        }
    }
}
