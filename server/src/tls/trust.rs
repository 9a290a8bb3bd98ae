//! [`Trust`]: decides whether a certificate chain is accepted, for incoming and outgoing connections alike.

use std::cell::Cell;
use std::iter::once;
use std::path::Path;
use std::sync::Arc;

use rustls::client::verify_server_name;
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, DistinguishedName, Error, OtherError, RootCertStore};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};
use webpki::{EndEntityCert, KeyUsage, VerifiedPath};
use x509_parser::prelude::{FromDer, X509Certificate};

use super::issuer::{self, Role};
use super::refusal::{Defect, Refusal};
use super::revocation::{Crl, CrlFile};
use crate::config::tls::TlsSettings;

/// The CA bundle, the revocation list and the allowed names of one kind of endpoint.
#[derive(Debug)]
pub(super) struct Trust {
    anchors: RootCertStore,
    /// The certificate of each of `anchors`, in the same order.
    certificates: Vec<CertificateDer<'static>>,
    algorithms: WebPkiSupportedAlgorithms,
    revoked: Option<CrlFile>,
    allowed: Allowed,
}

impl Trust {
    /// Reads the CA bundle that `settings` name. Without one, no chain is accepted.
    pub(super) fn new(settings: &TlsSettings, algorithms: WebPkiSupportedAlgorithms) -> Result<Self, String> {
        let mut trust = Self {
            anchors: RootCertStore::empty(),
            certificates: Vec::new(),
            algorithms,
            revoked: settings.revoked_file.clone().map(CrlFile::new),
            allowed: Allowed::new(settings)?,
        };
        if let Some(file) = &settings.trusted_ca_file {
            trust
                .read_bundle(file)
                .map_err(|cause| format!("{}: {cause}", file.display()))?;
        }
        Ok(trust)
    }

    fn read_bundle(&mut self, file: &Path) -> Result<(), Box<dyn std::error::Error>> {
        for certificate in CertificateDer::pem_file_iter(file)? {
            let certificate = certificate?;
            self.anchors.add(certificate.clone())?;
            self.certificates.push(certificate);
        }
        if self.certificates.is_empty() {
            return Err("the CA bundle has no certificate".into());
        }
        Ok(())
    }

    /// The subjects of the bundle, which help a client choose its certificate.
    pub(super) fn subjects(&self) -> Vec<DistinguishedName> {
        self.anchors.subjects()
    }

    /// The signature algorithms that are accepted in certificates and handshakes.
    pub(super) fn algorithms(&self) -> &WebPkiSupportedAlgorithms {
        &self.algorithms
    }

    /// Accepts `leaf` if it has a valid chain to the bundle at `now`, nothing presented is revoked, and its name is
    /// allowed.
    pub(super) fn verify(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        role: Role,
        now: UnixTime,
    ) -> Result<(), Error> {
        let revoked = self.revoked.as_ref().map(CrlFile::current).transpose()?;
        self.find_chain(leaf, intermediates, revoked.as_deref(), role, now)?;
        if !self.allowed.contains(leaf)? {
            return Err(Refusal::NotAllowed.into());
        }
        if let Some(revoked) = revoked {
            for certificate in once(leaf).chain(intermediates) {
                revoked.check_presented(&parse(certificate)?)?;
            }
        }
        Ok(())
    }

    /// Searches for a chain that passes both webpki's checks and [`Self::check_chain`]. The search continues past a
    /// rejected candidate, so an expired copy of a CA does not hide a renewed one.
    fn find_chain(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        revoked: Option<&Crl>,
        role: Role,
        now: UnixTime,
    ) -> Result<(), Error> {
        // The callback can return only webpki's errors, so the reason is kept here.
        let refusal = Cell::new(None);
        let check = |chain: &VerifiedPath<'_>| {
            self.check_chain(chain, revoked, role, now).map_err(|reason| {
                refusal.set(Some(reason));
                webpki::Error::UnknownIssuer
            })
        };
        let usage = match role {
            Role::Client => KeyUsage::client_auth(),
            Role::Server => KeyUsage::server_auth(),
        };
        EndEntityCert::try_from(leaf)
            .map_err(rustls_error)?
            .verify_for_usage(
                self.algorithms.all,
                &self.anchors.roots,
                intermediates,
                now,
                usage,
                None,
                Some(&check),
            )
            .map(drop)
            .map_err(|error| refusal.take().map_or_else(|| rustls_error(error), Error::from))
    }

    /// Checks the CAs of a chain whose signatures webpki has verified.
    fn check_chain(
        &self,
        chain: &VerifiedPath<'_>,
        revoked: Option<&Crl>,
        role: Role,
        now: UnixTime,
    ) -> Result<(), Refusal> {
        for intermediate in chain.intermediate_certificates() {
            let der = intermediate.der();
            let intermediate = parse(&der)?;
            issuer::check_key_usage(&intermediate).map_err(|defect| blame(&intermediate, defect))?;
        }
        // By address: copies of a CA that differ only in their dates are equal as anchors.
        let mut bundle = self.anchors.roots.iter().zip(&self.certificates);
        let (_, der) = bundle
            .find(|(anchor, _)| std::ptr::eq(*anchor, chain.anchor()))
            .ok_or_else(|| Refusal::unreadable("its CA is not in the bundle"))?;
        // A self-signed leaf that is itself in the bundle need not be a CA. webpki has checked it as a leaf.
        if *der == chain.end_entity().der() {
            return Ok(());
        }
        let anchor = parse(der)?;
        issuer::check_anchor(&anchor, chain.intermediate_certificates().count(), role, now)
            .map_err(|defect| blame(&anchor, defect))?;
        revoked.map_or(Ok(()), |revoked| revoked.check_anchor(&anchor))
    }
}

/// The names that a leaf certificate must have one of.
#[derive(Debug)]
enum Allowed {
    Everyone,
    CommonNames(Vec<String>),
    Hostnames(Vec<ServerName<'static>>),
}

impl Allowed {
    fn new(settings: &TlsSettings) -> Result<Self, String> {
        let hostnames = settings.allowed_hostnames.iter().map(|name| {
            ServerName::try_from(name.clone()).map_err(|error| format!("allowed hostname {name:?}: {error}"))
        });
        let hostnames = hostnames.collect::<Result<Vec<_>, _>>()?;
        Ok(match (settings.allowed_cns.as_slice(), hostnames) {
            ([], hostnames) if hostnames.is_empty() => Self::Everyone,
            ([], hostnames) => Self::Hostnames(hostnames),
            (names, _) => Self::CommonNames(names.to_vec()),
        })
    }

    fn contains(&self, leaf: &CertificateDer<'_>) -> Result<bool, Refusal> {
        Ok(match self {
            Self::Everyone => true,
            Self::CommonNames(names) => {
                let leaf = parse(leaf)?;
                // Of several common names, Go keeps the last.
                let name = leaf.subject().iter_common_name().last();
                let name = name.and_then(|name| name.as_str().ok());
                name.is_some_and(|name| names.iter().any(|allowed| allowed == name))
            }
            Self::Hostnames(names) => ParsedCertificate::try_from(leaf)
                .is_ok_and(|leaf| names.iter().any(|name| verify_server_name(&leaf, name).is_ok())),
        })
    }
}

fn parse<'a>(der: &'a CertificateDer<'_>) -> Result<X509Certificate<'a>, Refusal> {
    let (_, certificate) = X509Certificate::from_der(der).map_err(Refusal::unreadable)?;
    Ok(certificate)
}

fn blame(issuer: &X509Certificate<'_>, defect: Defect) -> Refusal {
    Refusal::Issuer {
        subject: issuer.subject().to_string(),
        defect,
    }
}

/// Converts the common errors of webpki to the variants from which rustls chooses a specific TLS alert.
fn rustls_error(error: webpki::Error) -> Error {
    use webpki::Error as Pki;
    Error::InvalidCertificate(match error {
        Pki::UnknownIssuer => CertificateError::UnknownIssuer,
        Pki::CertExpired { time, not_after } => CertificateError::ExpiredContext { time, not_after },
        Pki::CertNotValidYet { time, not_before } => {
            CertificateError::NotValidYetContext { time, not_before }
        }
        Pki::InvalidSignatureForPublicKey => CertificateError::BadSignature,
        Pki::RequiredEkuNotFoundContext(_) => CertificateError::InvalidPurpose,
        Pki::BadDer | Pki::BadDerTime | Pki::TrailingData(_) => CertificateError::BadEncoding,
        other => CertificateError::Other(OtherError(Arc::new(other))),
    })
}
