//! [`ReloadedPair`]: a certificate and its key, reloaded when their files change.

use std::fs;
use std::path::Path;
use std::sync::Arc;

use rustls::SignatureScheme;
use rustls::client::ResolvesClientCert;
use rustls::crypto::CryptoProvider;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls_pki_types::pem::{Error as PemError, PemObject};
use rustls_pki_types::{CertificateDer, PrivateKeyDer};

use super::certificate::{check_key, parse};
use super::expiry::Validity;
use super::reload::Reloaded;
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
}

/// Unlike `CertifiedKey::from_der`, this does not require a certificate that webpki can parse.
fn read(files: &KeyPairFiles, provider: &CryptoProvider) -> Result<CertifiedKey, String> {
    let (certificate_file, key_file) = (files.certificate.display(), files.key.display());
    let in_certificate = |cause: &dyn std::fmt::Display| format!("{certificate_file}: {cause}");
    let chain = CertificateDer::pem_file_iter(&files.certificate)
        .and_then(Iterator::collect::<Result<Vec<_>, _>>)
        .map_err(|error| in_certificate(&error))?;
    let leaf = chain
        .first()
        .ok_or_else(|| in_certificate(&"no certificate in the file"))?;
    let leaf = parse(leaf).map_err(|refusal| in_certificate(&refusal))?;
    check_key(&leaf).map_err(|refusal| in_certificate(&refusal))?;
    let key = read_key(&files.key).map_err(|cause| format!("{key_file}: {cause}"))?;
    let key = provider.key_provider.load_private_key(key);
    let key = key.map_err(|_| {
        format!("{key_file}: the key is malformed, or is not RSA with two primes, ECDSA or Ed25519")
    })?;
    if key.public_key().as_deref() != Some(leaf.public_key().raw) {
        return Err(format!(
            "{certificate_file} and {key_file}: tls: private key does not match public key"
        ));
    }
    Ok(CertifiedKey::new(chain, key))
}

/// Reads the first private key of a PEM file. As in Go, its contents decide between PKCS #1, PKCS #8 and SEC 1,
/// whatever its label says.
fn read_key(file: &Path) -> Result<PrivateKeyDer<'static>, String> {
    let pem = fs::read(file).map_err(|error| error.to_string())?;
    let text = String::from_utf8_lossy(&pem);
    match PrivateKeyDer::from_pem_slice(&pem) {
        Ok(key) => Ok(PrivateKeyDer::try_from(key.secret_der())?.clone_key()),
        Err(_) if text.contains("BEGIN ENCRYPTED") || text.contains("Proc-Type: 4,ENCRYPTED") => {
            Err("the key is encrypted; remove its passphrase with `openssl pkey`".to_owned())
        }
        Err(PemError::NoItemsFound) => Err("no private key in the file".to_owned()),
        Err(error) => Err(error.to_string()),
    }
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
