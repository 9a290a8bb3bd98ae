//! Adapters from [`Trust`] to the verifier traits of rustls.

use std::path::Path;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};

use super::bundle::{self, Bundle};
use super::certificate::parse;
use super::issuer::Role;
use super::normalize::{Normalized, Position};
use super::san::Names;
use super::trust::{Presented, Trust};
use super::wording::note_refused;
use crate::config::tls::TlsSettings;
use crate::config::tls_policy::Policy;

/// Requires and verifies the certificate of a client or peer that connects to this member.
#[derive(Debug)]
pub(super) struct ClientVerifier {
    trust: Trust,
    bundle: Bundle,
    /// The subjects of the bundle, which help a client choose its certificate.
    subjects: Vec<DistinguishedName>,
}

impl ClientVerifier {
    pub(super) fn new(bundle: &Path, settings: &TlsSettings, policy: &Policy) -> Result<Self, String> {
        let bundle = Bundle::read(bundle)?;
        Ok(Self {
            trust: Trust::new(settings, policy.provider().signature_verification_algorithms),
            subjects: bundle.anchors.subjects(),
            bundle,
        })
    }

    /// Accepts the CAs of the bundle outside their validity periods.
    pub(super) fn ignoring_ca_dates(mut self) -> Self {
        self.trust.ignores_ca_dates = true;
        self
    }

    /// Returns the certificates of the CA bundle.
    pub(super) fn trusted(&self) -> &[CertificateDer<'static>] {
        &self.bundle.certificates
    }
}

impl ClientCertVerifier for ClientVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.subjects
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let role = Role::Client;
        let presented = Presented { leaf, intermediates, role, now };
        (self.trust.verify(&self.bundle, presented)).inspect_err(|_| note_refused(leaf))?;
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, &key_of(certificate)?, signature, self.trust.algorithms())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, &key_of(certificate)?, signature, self.trust.algorithms())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.trust.algorithms().supported_schemes()
    }
}

/// Verifies the certificate of a peer that this member dials.
#[derive(Debug)]
pub(super) struct ServerVerifier {
    /// `None` under `--peer-auto-tls`. Every member then signs its own certificate, so any certificate is
    /// accepted from the holder of its key, as in etcd.
    trust: Option<Trust>,
    /// `None`: the system's root CAs.
    bundle: Option<Bundle>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerVerifier {
    pub(super) fn new(settings: &TlsSettings, policy: &Policy) -> Result<Self, String> {
        let algorithms = policy.provider().signature_verification_algorithms;
        let bundle = if settings.self_signed { None } else { settings.trusted_ca_file.as_deref() };
        Ok(Self {
            trust: (!settings.self_signed).then(|| Trust::new(settings, algorithms)),
            bundle: bundle.map(Bundle::read).transpose()?,
            algorithms,
        })
    }

    /// Returns a verifier that trusts `bundle`, or without one any certificate.
    pub(super) fn of(bundle: Option<Bundle>, policy: &Policy) -> Self {
        let algorithms = policy.provider().signature_verification_algorithms;
        Self {
            trust: bundle.is_some().then(|| Trust::new(&TlsSettings::default(), algorithms)),
            bundle,
            algorithms,
        }
    }

    /// Accepts the CAs of the bundle outside their validity periods.
    pub(super) fn ignoring_ca_dates(mut self) -> Self {
        if let Some(trust) = &mut self.trust {
            trust.ignores_ca_dates = true;
        }
        self
    }

    /// Returns the certificates of the CA bundle; none if the system's root CAs are used.
    pub(super) fn trusted(&self) -> &[CertificateDer<'static>] {
        self.bundle.as_ref().map_or(&[], |bundle| &bundle.certificates)
    }
}

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if let Some(trust) = &self.trust {
            let bundle = self.bundle.as_ref().unwrap_or_else(|| &bundle::SYSTEM);
            let role = Role::Server;
            trust.verify(bundle, Presented { leaf, intermediates, role, now })?;
            Names::of(&parse(leaf)?)?.check_host(&name.to_str())?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, &key_of(certificate)?, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, &key_of(certificate)?, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

/// A copy of `leaf` from which rustls can read the key that signs the handshake.
fn key_of(leaf: &CertificateDer<'_>) -> Result<CertificateDer<'static>, Error> {
    Ok(Normalized::new(leaf, Position::Leaf)?.der)
}
