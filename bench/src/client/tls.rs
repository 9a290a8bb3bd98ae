//! [`Credentials`]: a throwaway CA and one certificate, for the clusters that use mutual TLS.
//!
//! Members, peers and clients all present that certificate, as the cost of TLS does not depend on whose it
//! is.

use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use rustls::pki_types::{PrivateKeyDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

/// The prefix of an endpoint that requires mutual TLS.
pub const SCHEME: &str = "https://";

/// The only address that the certificate is valid for.
const HOST: &str = "127.0.0.1";

/// The certificate's common name, which is the client's user once auth is enabled.
pub const USER: &str = "kelson-bench";

/// The credentials of this process.
pub struct Credentials {
    ca_pem: String,
    certificate_pem: String,
    key_pem: String,
    connector: TlsConnector,
}

/// The paths of the PEM files.
#[derive(Clone, Debug)]
pub struct CredentialFiles {
    /// The CA's certificate.
    pub ca: PathBuf,
    /// The certificate that it issued.
    pub certificate: PathBuf,
    /// The key of that certificate.
    pub key: PathBuf,
}

impl Credentials {
    /// Returns the credentials, which the first call generates.
    pub fn shared() -> anyhow::Result<&'static Self> {
        static SHARED: OnceLock<Credentials> = OnceLock::new();
        if let Some(credentials) = SHARED.get() {
            return Ok(credentials);
        }
        let generated = Self::generate()?;
        Ok(SHARED.get_or_init(|| generated))
    }

    fn generate() -> anyhow::Result<Self> {
        let mut ca = CertificateParams::default();
        ca.distinguished_name.push(DnType::CommonName, "kelson-bench CA");
        ca.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let ca = CertifiedIssuer::self_signed(ca, KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?)?;
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
        let mut certificate = CertificateParams::new([HOST.to_owned()])?;
        certificate.distinguished_name.push(DnType::CommonName, USER);
        let certificate = certificate.signed_by(&key, &ca)?;
        let mut roots = RootCertStore::empty();
        roots.add(ca.der().clone())?;
        let private = PrivateKeyDer::Pkcs8(key.serialize_der().into());
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let mut config = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()?
            .with_root_certificates(roots)
            .with_client_auth_cert(vec![certificate.der().clone()], private)?;
        config.alpn_protocols = vec![b"h2".to_vec()];
        Ok(Self {
            ca_pem: ca.pem(),
            certificate_pem: certificate.pem(),
            key_pem: key.serialize_pem(),
            connector: Arc::new(config).into(),
        })
    }

    /// Writes the PEM files into `directory`.
    pub fn write(&self, directory: &Path) -> anyhow::Result<CredentialFiles> {
        let write = |name: &str, text: &str| {
            let path = directory.join(name);
            std::fs::write(&path, text).map(|()| path)
        };
        Ok(CredentialFiles {
            ca: write("ca.pem", &self.ca_pem)?,
            certificate: write("cert.pem", &self.certificate_pem)?,
            key: write("key.pem", &self.key_pem)?,
        })
    }

    /// Performs the client's handshake.
    pub async fn connect(&self, stream: TcpStream) -> anyhow::Result<TlsStream<TcpStream>> {
        Ok(self.connector.connect(ServerName::try_from(HOST)?, stream).await?)
    }
}
