//! Certificate chains with chosen defects, and TLS endpoints that present them.

use std::fs;
use std::path::Path;
use std::sync::Arc;

use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, DnType, IsCa, Issuer, KeyIdMethod,
    KeyPair, KeyUsagePurpose, RevokedCertParams, SigningKey, date_time_ymd,
};
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, RootCertStore, ServerConfig};
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::{TlsAcceptor, TlsConnector};
use x509_parser::prelude::{FromDer, X509Certificate};

use crate::daemon::process::replace;

/// The common name of every leaf, unless a test changes it.
pub const LEAF_NAME: &str = "member";

/// A certificate with its key and the intermediates that are presented with it.
#[derive(Clone)]
pub struct Certificate {
    params: CertificateParams,
    key: Arc<KeyPair>,
    pem: String,
    /// This certificate, then its issuers up to but excluding the root.
    chain: Vec<CertificateDer<'static>>,
    is_root: bool,
}

/// A change to the parameters of a certificate.
pub trait Change: FnOnce(&mut CertificateParams) {}
impl<F: FnOnce(&mut CertificateParams)> Change for F {}

/// The [`Change`] that changes nothing.
pub fn sound(_: &mut CertificateParams) {}

fn ca_params(name: &str, change: impl Change) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, name);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    change(&mut params);
    params
}

fn leaf_params(change: impl Change) -> CertificateParams {
    let mut params = CertificateParams::new(["127.0.0.1".to_owned()]).expect("a valid name");
    params.distinguished_name.push(DnType::CommonName, LEAF_NAME);
    change(&mut params);
    params
}

fn new_key() -> Arc<KeyPair> {
    Arc::new(KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key"))
}

impl Certificate {
    /// A root CA.
    pub fn root(name: &str, change: impl Change) -> Self {
        Self::sign(ca_params(name, change), new_key(), None)
    }

    /// A leaf for 127.0.0.1 that is its own issuer.
    pub fn self_signed_leaf(change: impl Change) -> Self {
        Self::sign(leaf_params(change), new_key(), None)
    }

    /// Another copy of this root, with the same name and key.
    pub fn reissued(&self, change: impl Change) -> Self {
        let mut params = self.params.clone();
        change(&mut params);
        Self::sign(params, self.key.clone(), None)
    }

    /// Another copy of the intermediate CA `other`, with the same name and key.
    pub fn reissue(&self, other: &Self, change: impl Change) -> Self {
        let mut params = other.params.clone();
        change(&mut params);
        Self::sign(params, other.key.clone(), Some(self))
    }

    /// An intermediate CA issued by this one.
    pub fn intermediate(&self, name: &str, change: impl Change) -> Self {
        Self::sign(ca_params(name, change), new_key(), Some(self))
    }

    /// A leaf for 127.0.0.1 issued by this CA.
    pub fn leaf(&self, change: impl Change) -> Self {
        Self::sign(leaf_params(change), new_key(), Some(self))
    }

    /// This certificate, presented without its intermediates.
    pub fn alone(mut self) -> Self {
        self.chain.truncate(1);
        self
    }

    /// This certificate as X.509 v1, without extensions, and signed by `signer`. Without a signer it keeps
    /// the signature of the original. Only for presenting: it cannot be written to a file.
    pub fn as_v1(&self, signer: Option<&Self>) -> Self {
        const ECDSA_WITH_SHA256: &[u8] = b"\x30\x0a\x06\x08\x2a\x86\x48\xce\x3d\x04\x03\x02";
        const VERSION_3: &[u8] = b"\xa0\x03\x02\x01\x02";
        let (_, original) = X509Certificate::from_der(&self.chain[0]).expect("a certificate");
        let (body, key) = (original.tbs_certificate.as_ref(), original.public_key().raw);
        let after =
            |part: &[u8]| body.windows(part.len()).position(|at| at == part).expect("a field") + part.len();
        let body = der(0x30, &body[after(VERSION_3)..after(key)]);
        let signature = match signer {
            Some(signer) => signer.key.sign(&body).expect("a signature"),
            None => original.signature_value.data.to_vec(),
        };
        let signature = der(0x03, &[&[0][..], &signature].concat());
        let mut changed = self.clone();
        changed.chain[0] = der(0x30, &[&body, ECDSA_WITH_SHA256, &signature].concat()).into();
        changed
    }

    /// This certificate, presented by someone who does not have its key.
    pub fn stolen(mut self) -> Self {
        self.key = new_key();
        self
    }

    fn sign(params: CertificateParams, key: Arc<KeyPair>, issuer: Option<&Self>) -> Self {
        let signed = match issuer {
            Some(issuer) => params.signed_by(&*key, &issuer.as_issuer()),
            None => params.self_signed(&*key),
        };
        let signed = signed.expect("valid parameters");
        let mut chain = vec![signed.der().clone()];
        if let Some(issuer) = issuer.filter(|issuer| !issuer.is_root) {
            chain.extend(issuer.chain.iter().cloned());
        }
        Self { params, key, pem: signed.pem(), chain, is_root: issuer.is_none() }
    }

    fn as_issuer(&self) -> Issuer<'_, &KeyPair> {
        Issuer::from_params(&self.params, &*self.key)
    }

    /// Replaces `file` with this CA's list of the revoked `serials`.
    pub fn revoke(&self, serials: &[u64], file: &Path) {
        replace(file, self.list(serials).der());
    }

    /// This CA's list of the revoked `serials`.
    pub fn list(&self, serials: &[u64]) -> rcgen::CertificateRevocationList {
        let revoked = serials.iter().map(|&serial| RevokedCertParams {
            serial_number: serial.into(),
            revocation_time: date_time_ymd(2020, 1, 1),
            reason_code: None,
            invalidity_date: None,
        });
        let list = CertificateRevocationListParams {
            this_update: date_time_ymd(2020, 1, 1),
            next_update: date_time_ymd(4000, 1, 1),
            crl_number: 1.into(),
            issuing_distribution_point: None,
            revoked_certs: revoked.collect(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        list.signed_by(&self.as_issuer()).expect("a valid list")
    }

    fn resolver(&self) -> Arc<SingleCertAndKey> {
        let key = PrivateKeyDer::Pkcs8(self.key.serialize_der().into());
        let key = rustls::crypto::aws_lc_rs::sign::any_supported_type(&key).expect("a supported key");
        Arc::new(CertifiedKey::new(self.chain.clone(), key).into())
    }

    /// A client that presents this chain and trusts `root`.
    pub fn connector(&self, root: &Self) -> TlsConnector {
        let mut roots = RootCertStore::empty();
        roots.add(root.chain[0].clone()).expect("a valid root");
        let config = ClientConfig::builder_with_provider(Arc::new(default_provider()))
            .with_safe_default_protocol_versions()
            .expect("the provider supports them")
            .with_root_certificates(roots)
            .with_client_cert_resolver(self.resolver());
        Arc::new(config).into()
    }

    /// A server that presents this chain and offers session resumption.
    pub fn acceptor(&self) -> TlsAcceptor {
        let config = ServerConfig::builder_with_provider(Arc::new(default_provider()))
            .with_safe_default_protocol_versions()
            .expect("the provider supports them")
            .with_no_client_auth()
            .with_cert_resolver(self.resolver());
        Arc::new(config).into()
    }
}

/// A DER element of less than 64 KiB.
fn der(tag: u8, contents: &[u8]) -> Vec<u8> {
    let header = match u16::try_from(contents.len()).expect("short").to_be_bytes() {
        [0, length @ ..0x80] => vec![tag, length],
        [0, length] => vec![tag, 0x81, length],
        [high, low] => vec![tag, 0x82, high, low],
    };
    [&header, contents].concat()
}

/// The text of a file with these CAs.
pub fn pem_bundle(bundle: &[Certificate]) -> String {
    bundle.iter().map(|ca| ca.pem.as_str()).collect()
}

/// Writes `own` and the CA `bundle` into `directory`. Returns the flags that use them for mutual TLS: those
/// for clients if `prefix` is empty, those for peers if it is `peer-`.
pub fn tls_flags(directory: &Path, prefix: &str, own: &Certificate, bundle: &[Certificate]) -> Vec<String> {
    let files = [
        ("cert-file", own.pem.clone()),
        ("key-file", own.key.serialize_pem()),
        ("trusted-ca-file", pem_bundle(bundle)),
    ];
    let flags = files.map(|(flag, content)| {
        let file = directory.join(format!("{prefix}{flag}"));
        fs::write(&file, content).expect("writable");
        format!("--{prefix}{flag}={}", file.display())
    });
    flags.into()
}

/// Changes the URLs of the flags that contain `part` to `https`.
pub fn use_https(flags: &mut [String], part: &str) {
    for flag in flags.iter_mut().filter(|flag| flag.contains(part)) {
        *flag = flag.replace("http://", "https://");
    }
}
