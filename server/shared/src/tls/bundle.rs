//! [`Bundle`]: a file of trusted certificates.

use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use rustls::RootCertStore;
use rustls_pki_types::CertificateDer;

use super::normalize::{Normalized, Position};
use crate::base::pem::{self, Block, Kind};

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
    bundle.add_usable(&file.display(), &std::fs::read(&file).unwrap_or_default());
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
            for block in pem::read(&std::fs::read(file)?)? {
                bundle.add_block(&block)?;
            }
            if bundle.certificates.is_empty() {
                return Err("the CA bundle has no certificate".into());
            }
            Ok(bundle)
        };
        read().map_err(|cause| format!("{}: {cause}", file.display()))
    }

    /// Adds the certificates of the PEM `file` called `name`, and logs those that cannot be used. As in Go,
    /// one unusable root does not disable the others.
    pub(super) fn add_usable(&mut self, name: &dyn std::fmt::Display, file: &[u8]) {
        for block in pem::blocks(file) {
            if let Err(error) = block.and_then(|block| self.add_block(&block)) {
                tracing::warn!(file = %name, %error, "ignoring a root CA");
            }
        }
    }

    /// Adds `block` unless its label names something else. etcd takes a CA under any label.
    fn add_block(&mut self, block: &Block) -> Result<(), pem::Error> {
        if !matches!(block.kind(), Kind::Certificate | Kind::Unknown) {
            return Ok(());
        }
        self.add(block.der.clone().into()).map_err(|cause| block.error(cause))
    }

    pub(super) fn empty() -> Self {
        Self { anchors: RootCertStore::empty(), certificates: Vec::new() }
    }

    pub(super) fn add(
        &mut self,
        certificate: CertificateDer<'static>,
    ) -> Result<(), Box<dyn std::error::Error>> {
        self.anchors.add(Normalized::new(&certificate, Position::Issuer)?.der)?;
        self.certificates.push(certificate);
        Ok(())
    }
}
