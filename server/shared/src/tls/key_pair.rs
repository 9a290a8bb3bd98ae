//! [`ReloadedPair`]: a certificate and its key, reloaded when their files change.
//!
//! A key file is unencrypted PEM with PKCS #8, PKCS #1 or SEC 1.

use std::fs;
use std::path::Path;
use std::sync::Arc;

use rustls::SignatureScheme;
use rustls::client::ResolvesClientCert;
use rustls::crypto::CryptoProvider;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};

use super::certificate::{check_key, parse};
use super::expiry::Validity;
use super::reload::Reloaded;
use crate::base::pem::{self, Block, Kind};
use crate::config::tls::KeyPairFiles;

/// A certificate and its key that are reloaded when their files change. A failed reload keeps the previous
/// pair.
#[derive(Debug)]
pub(super) struct ReloadedPair(Reloaded<CertifiedKey>);

impl ReloadedPair {
    /// Reads the pair for the first time.
    pub(super) fn open(files: &KeyPairFiles, provider: Arc<CryptoProvider>) -> Result<Self, String> {
        let (paths, files) = (vec![files.certificate.clone(), files.key.clone()], files.clone());
        Reloaded::open("certificate", paths, move || read(&files, &provider)).map(Self)
    }

    /// Returns the chain that the next handshake would present.
    pub(super) fn chain(&self) -> Vec<Validity> {
        Validity::of_all(&self.0.current().cert)
    }

    /// Returns the same chain in DER.
    pub(super) fn certificates(&self) -> Vec<CertificateDer<'static>> {
        self.0.current().cert.clone()
    }

    /// Returns why the present files cannot be loaded.
    pub(super) fn load_error(&self) -> Option<String> {
        self.0.load_error()
    }
}

/// Unlike `CertifiedKey::from_der`, this does not require a certificate that webpki can parse.
fn read(files: &KeyPairFiles, provider: &CryptoProvider) -> Result<CertifiedKey, String> {
    let (certificate_file, key_file) = (files.certificate.display(), files.key.display());
    let in_certificate = |cause: &dyn std::fmt::Display| format!("{certificate_file}: {cause}");
    let mut blocks =
        blocks_of(&files.certificate, Kind::Certificate).map_err(|cause| in_certificate(&cause))?;
    // Go sends only these. A TRUSTED CERTIFICATE has OpenSSL's settings appended, and would fail the
    // handshake.
    let is_plain = |block: &Block| block.label == "CERTIFICATE";
    if blocks.iter().any(is_plain) {
        blocks.retain(is_plain);
    }
    let chain: Vec<CertificateDer<'static>> = blocks.into_iter().map(|block| block.der.into()).collect();
    let leaf = chain.first().ok_or_else(|| in_certificate(&"no certificate in the file"))?;
    let leaf = parse(leaf).map_err(|refusal| in_certificate(&refusal))?;
    check_key(&leaf).map_err(|refusal| in_certificate(&refusal))?;
    let key = read_key(&files.key).map_err(|cause| format!("{key_file}: {cause}"))?;
    let key = provider.key_provider.load_private_key(key);
    let key = key.map_err(|_| {
        format!("{key_file}: the key is malformed, or is not RSA with two primes, ECDSA, Ed25519 or ML-DSA")
    })?;
    if key.public_key().as_deref() != Some(leaf.public_key().raw) {
        return Err(format!("{certificate_file} and {key_file}: tls: private key does not match public key"));
    }
    Ok(CertifiedKey::new(chain, key))
}

/// Reads the first private key of a PEM file. As in Go, its contents decide between PKCS #1, PKCS #8 and SEC
/// 1, whatever its label says.
fn read_key(file: &Path) -> Result<PrivateKeyDer<'static>, String> {
    let blocks = blocks_of(file, Kind::PrivateKey)?;
    let key = blocks.first().ok_or("no private key in the file")?;
    if key.is_encrypted {
        return Err("the key is encrypted; remove its passphrase with `openssl pkey`".to_owned());
    }
    Ok(PrivateKeyDer::try_from(key.der.as_slice())?.clone_key())
}

/// Returns the blocks of `file` that are of `kind`. As in Go, the file may have others, so that one can serve
/// as certificate and key.
fn blocks_of(file: &Path, kind: Kind) -> Result<Vec<Block>, String> {
    let content = fs::read(file).map_err(|error| error.to_string())?;
    let mut blocks = pem::read(&content).map_err(|error| error.to_string())?;
    for unknown in blocks.iter().filter(|block| block.kind() == Kind::Unknown) {
        tracing::warn!(file = %file.display(), error = %unknown.error("its label is unknown"), "ignoring a PEM block");
    }
    blocks.retain(|block| block.kind() == kind);
    Ok(blocks)
}

impl ResolvesServerCert for ReloadedPair {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.0.current())
    }
}

impl ResolvesClientCert for ReloadedPair {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(self.0.current())
    }

    fn has_certs(&self) -> bool {
        true
    }
}
