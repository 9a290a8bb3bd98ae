//! [`Bundle`]: a file of trusted certificates.

use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use rustls::RootCertStore;
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;

use super::normalize::{Normalized, Position};

/// Where Linux distributions keep their root CAs. The first file that exists is used.
const SYSTEM_FILES: [&str; 5] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem",
    "/etc/ssl/cert.pem",
];

/// The system's root CAs, or those in `SSL_CERT_FILE`. They are read once, at their first use.
pub(super) static SYSTEM: LazyLock<Bundle> = LazyLock::new(|| {
    let named = std::env::var_os("SSL_CERT_FILE").filter(|file| !file.is_empty());
    let usual = || SYSTEM_FILES.iter().map(PathBuf::from).find(|file| file.exists());
    let file = named.map(PathBuf::from).or_else(usual).unwrap_or_default();
    let mut bundle = Bundle::empty();
    let certificates = CertificateDer::pem_file_iter(&file).into_iter().flatten();
    for certificate in certificates.map_while(Result::ok) {
        // As in Go, one unusable root does not disable the others.
        let _ = bundle.add(certificate);
    }
    tracing::warn!(
        file = %file.display(),
        certificates = bundle.certificates.len(),
        "--peer-trusted-ca-file is not set; verifying dialed peers with the system's root CAs"
    );
    bundle
});

/// The certificates at which a chain may end.
#[derive(Debug)]
pub(super) struct Bundle {
    pub(super) anchors: RootCertStore,
    /// The certificate of each of `anchors`, in the same order.
    pub(super) certificates: Vec<CertificateDer<'static>>,
}

impl Bundle {
    /// Reads a PEM file, which must hold at least one certificate and no malformed one.
    pub(super) fn read(file: &Path) -> Result<Self, String> {
        let read = || -> Result<Self, Box<dyn std::error::Error>> {
            let mut bundle = Self::empty();
            for certificate in CertificateDer::pem_file_iter(file)? {
                bundle.add(certificate?)?;
            }
            if bundle.certificates.is_empty() {
                return Err("the CA bundle has no certificate".into());
            }
            Ok(bundle)
        };
        read().map_err(|cause| format!("{}: {cause}", file.display()))
    }

    pub(super) fn empty() -> Self {
        Self {
            anchors: RootCertStore::empty(),
            certificates: Vec::new(),
        }
    }

    pub(super) fn add(
        &mut self,
        certificate: CertificateDer<'static>,
    ) -> Result<(), Box<dyn std::error::Error>> {
        self.anchors
            .add(Normalized::new(&certificate, Position::Issuer)?.der)?;
        self.certificates.push(certificate);
        Ok(())
    }
}
