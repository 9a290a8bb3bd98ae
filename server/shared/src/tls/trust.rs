//! [`Trust`]: decides whether a certificate chain is accepted, for incoming and outgoing connections alike.
//!
//! As in etcd, a certificate that is itself in the bundle needs no issuer, so one self-signed certificate can
//! be CA, server, client and peer. An expired copy of a CA does not hide a renewed one. The allowed names of
//! peers also apply to dialed peers.
//!
//! Unlike in etcd, `--peer-crl-file` applies to dialed peers too. Certificate policies are not evaluated, so
//! an intermediate CA that requires an explicit policy in a critical extension is refused.

use std::cell::Cell;
use std::iter::once;
use std::sync::Arc;
use std::time::Duration;

use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::{CertificateError, Error, OtherError};
use rustls_pki_types::{CertificateDer, SignatureVerificationAlgorithm, UnixTime};
use webpki::{EndEntityCert, KeyUsage, VerifiedPath};
use x509_parser::prelude::X509Certificate;

use super::bundle::Bundle;
use super::certificate::{check_key, name_of, parse};
use super::constraints;
use super::issuer::{self, Role};
use super::name::Name;
use super::normalize::{Normalized, OverOriginal};
use super::refusal::{Defect, Refusal};
use super::revocation::{CrlFile, Lists};
use super::san::Names;
use crate::config::tls::TlsSettings;

/// The revocation list, the allowed names and the signature algorithms of one kind of endpoint.
#[derive(Debug)]
pub(super) struct Trust {
    algorithms: WebPkiSupportedAlgorithms,
    revoked: Option<CrlFile>,
    allowed: Allowed,
    /// Whether the CAs of the bundle count outside their validity periods.
    pub(super) ignores_ca_dates: bool,
}

/// A chain as the other side presented it.
#[derive(Clone, Copy)]
pub(super) struct Presented<'a> {
    pub(super) leaf: &'a CertificateDer<'a>,
    pub(super) intermediates: &'a [CertificateDer<'a>],
    pub(super) role: Role,
    pub(super) now: UnixTime,
}

impl Trust {
    pub(super) fn new(settings: &TlsSettings, algorithms: WebPkiSupportedAlgorithms) -> Self {
        Self {
            algorithms,
            revoked: settings.revoked_file.clone().map(CrlFile::new),
            allowed: Allowed::new(settings),
            ignores_ca_dates: false,
        }
    }

    /// The signature algorithms that are accepted in certificates and handshakes.
    pub(super) fn algorithms(&self) -> &WebPkiSupportedAlgorithms {
        &self.algorithms
    }

    /// Returns the present revocation lists; `None` if no file is configured.
    pub(super) fn revoked(&self) -> Result<Option<Arc<Lists>>, Refusal> {
        self.revoked.as_ref().map(CrlFile::current).transpose()
    }

    /// Accepts a leaf that is in `bundle` or has a valid chain to it, if nothing presented is revoked or has
    /// a malformed name, and its own name is allowed.
    pub(super) fn verify(&self, bundle: &Bundle, presented: Presented<'_>) -> Result<(), Error> {
        self.verify_against(bundle, self.revoked()?.as_deref(), presented)
    }

    /// As [`Self::verify`], with the lists `revoked` instead of the present ones.
    pub(super) fn verify_against(
        &self,
        bundle: &Bundle,
        revoked: Option<&Lists>,
        presented: Presented<'_>,
    ) -> Result<(), Error> {
        let leaf = parse(presented.leaf)?;
        check_key(&leaf)?;
        let intermediates = presented.intermediates.iter().filter_map(|der| parse(der).ok());
        for certificate in once(leaf.clone()).chain(intermediates) {
            Name::of(certificate.subject())?;
            Name::of(certificate.issuer())?;
        }
        if bundle.certificates.contains(presented.leaf) {
            issuer::check_trusted(&leaf, presented.role, presented.now)
                .map_err(|defect| blame(&leaf, defect))?;
        } else {
            self.find_chain(bundle, presented, revoked)?;
        }
        if !self.allowed.contains(&leaf)? {
            return Err(Refusal::NotAllowed.into());
        }
        if let Some(revoked) = revoked {
            for certificate in once(presented.leaf).chain(presented.intermediates) {
                revoked.check_presented(&parse(certificate)?)?;
            }
        }
        Ok(())
    }

    /// Searches for a chain that passes both webpki's checks and [`check_chain`]. The search continues past a
    /// rejected candidate, so an expired copy of a CA does not hide a renewed one.
    fn find_chain(
        &self,
        bundle: &Bundle,
        presented: Presented<'_>,
        revoked: Option<&Lists>,
    ) -> Result<(), Error> {
        let chain = Normalized::chain(presented.leaf, presented.intermediates)?;
        let intermediates: Vec<_> = chain[1..].iter().map(|copy| copy.der.clone()).collect();
        let algorithms =
            self.algorithms.all.iter().map(|&algorithm| OverOriginal { algorithm, chain: &chain });
        let algorithms: Vec<_> = algorithms.collect();
        let algorithms: Vec<&dyn SignatureVerificationAlgorithm> =
            algorithms.iter().map(|algorithm| algorithm as _).collect();
        // The callback can return only webpki's errors, so the reason is kept here.
        let refusal = Cell::new(None);
        let check = |path: &VerifiedPath<'_>| {
            check_chain(bundle, path, &chain, revoked, presented, self.ignores_ca_dates).map_err(|reason| {
                refusal.set(Some(reason));
                webpki::Error::UnknownIssuer
            })
        };
        let usage = match presented.role {
            Role::Client => KeyUsage::client_auth(),
            Role::Server => KeyUsage::server_auth(),
        };
        let (roots, now) = (&bundle.anchors.roots, presented.now);
        let found = EndEntityCert::try_from(&chain[0].der).and_then(|leaf| {
            leaf.verify_for_usage(&algorithms, roots, &intermediates, now, usage, None, Some(&check))
                .map(drop)
        });
        found.map_err(|error| {
            let reason = refusal.take().or_else(|| explain(&error, bundle, presented));
            reason.map_or_else(|| rustls_error(error), Error::from)
        })
    }
}

/// Checks the CAs of a chain whose signatures webpki has verified.
fn check_chain(
    bundle: &Bundle,
    chain: &VerifiedPath<'_>,
    copies: &[Normalized<'_>],
    revoked: Option<&Lists>,
    Presented { leaf, role, mut now, .. }: Presented<'_>,
    ignores_ca_dates: bool,
) -> Result<(), Refusal> {
    let mut below = vec![parse(leaf)?];
    for intermediate in chain.intermediate_certificates() {
        let copy = copies.iter().find(|copy| copy.der == intermediate.der());
        let copy = copy.ok_or_else(|| Refusal::unreadable("its CA was not presented"))?;
        let intermediate = parse(copy.original)?;
        issuer::check_key_usage(&intermediate)
            .and_then(|()| constraints::check(&intermediate, &below))
            .map_err(|defect| blame(&intermediate, defect))?;
        below.push(intermediate);
    }
    // By address: copies of a CA that differ only in their dates are equal as anchors.
    let mut anchors = bundle.anchors.roots.iter().zip(&bundle.certificates);
    let (_, der) = anchors
        .find(|(anchor, _)| std::ptr::eq(*anchor, chain.anchor()))
        .ok_or_else(|| Refusal::unreadable("its CA is not in the bundle"))?;
    let anchor = parse(der)?;
    if ignores_ca_dates {
        let first_second = u64::try_from(anchor.validity().not_before.timestamp()).unwrap_or(0);
        now = UnixTime::since_unix_epoch(Duration::from_secs(first_second));
    }
    issuer::check_anchor(&anchor, chain.intermediate_certificates().count(), role, now)
        .and_then(|()| constraints::check(&anchor, &below))
        .map_err(|defect| blame(&anchor, defect))?;
    revoked.map_or(Ok(()), |revoked| revoked.check_anchor(&anchor))
}

/// Finds the key, signature algorithm or extension behind an `error` of webpki that does not name it.
fn explain(error: &webpki::Error, bundle: &Bundle, presented: Presented<'_>) -> Option<Refusal> {
    use webpki::Error as Pki;
    let chain = once(presented.leaf).chain(presented.intermediates);
    let chain: Vec<_> = chain.filter_map(|der| parse(der).ok()).collect();
    match error {
        Pki::InvalidSignatureForPublicKey | Pki::UnsupportedSignatureAlgorithmForPublicKeyContext(_) => {
            let trusted = bundle.certificates.iter().filter_map(|der| parse(der).ok());
            let issuers = trusted.filter(|ca| chain.iter().any(|issued| issued.issuer() == ca.subject()));
            issuers.chain(chain.iter().cloned()).find_map(|ca| check_key(&ca).err())
        }
        Pki::UnsupportedSignatureAlgorithmContext(context) => chain.iter().find_map(|certificate| {
            let algorithm = &certificate.signature_algorithm.algorithm;
            // The identifier starts with the tag and the length of the algorithm's number.
            let is_meant = context.signature_algorithm_id.get(2..)?.starts_with(algorithm.as_bytes());
            is_meant.then(|| Refusal::Signature {
                subject: certificate.subject().to_string(),
                algorithm: name_of(algorithm),
            })
        }),
        Pki::UnsupportedCriticalExtension => chain.iter().find_map(|certificate| {
            Some(Refusal::CriticalExtension {
                extension: issuer::unhandled_extension(certificate)?,
                subject: certificate.subject().to_string(),
            })
        }),
        _ => None,
    }
}

/// The names that a leaf certificate must have one of.
#[derive(Debug)]
enum Allowed {
    Everyone,
    CommonNames(Vec<String>),
    Hostnames(Vec<String>),
}

impl Allowed {
    fn new(settings: &TlsSettings) -> Self {
        match (&settings.allowed_cns[..], &settings.allowed_hostnames[..]) {
            ([], []) => Self::Everyone,
            ([], hostnames) => Self::Hostnames(hostnames.to_vec()),
            (names, _) => Self::CommonNames(names.to_vec()),
        }
    }

    fn contains(&self, leaf: &X509Certificate<'_>) -> Result<bool, Refusal> {
        Ok(match self {
            Self::Everyone => true,
            Self::CommonNames(names) => {
                let subject = Name::of(leaf.subject())?;
                let name = subject.common_name();
                !name.is_empty() && names.iter().any(|allowed| allowed == name)
            }
            Self::Hostnames(hosts) => {
                let names = Names::of(leaf)?;
                hosts.iter().any(|host| names.cover(host))
            }
        })
    }
}

fn blame(issuer: &X509Certificate<'_>, defect: Defect) -> Refusal {
    Refusal::Issuer { subject: issuer.subject().to_string(), defect }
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
