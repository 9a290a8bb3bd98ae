//! The checks on CA certificates that webpki leaves to its caller.
//!
//! webpki reduces a trusted certificate to its subject, key and name constraints, and ignores the key usage
//! of intermediates. Go checks the rest, so etcd's operators rely on it. Source: `Certificate.isValid`,
//! `Certificate.CheckSignatureFrom` and `checkChainForKeyUsage` in Go's `crypto/x509`.

use rustls_pki_types::UnixTime;
use x509_parser::prelude::{ParsedExtension, X509Certificate, X509Extension, X509Version};

use super::certificate::name_of;
use super::refusal::Defect;

/// The side of the handshake that a chain authenticates.
#[derive(Clone, Copy, Debug)]
pub(super) enum Role {
    Client,
    Server,
}

/// Checks a certificate of the CA bundle as the end of a chain that has `intermediates` CAs below it.
pub(super) fn check_anchor(
    anchor: &X509Certificate<'_>,
    intermediates: usize,
    role: Role,
    now: UnixTime,
) -> Result<(), Defect> {
    check_trusted(anchor, role, now)?;
    check_basic_constraints(anchor, intermediates)?;
    check_key_usage(anchor)
}

/// Checks a certificate of the CA bundle in any use. For one that is presented as the leaf, this is all that
/// Go checks: it need not be a CA, and its signature does not matter.
pub(super) fn check_trusted(trusted: &X509Certificate<'_>, role: Role, now: UnixTime) -> Result<(), Defect> {
    check_validity(trusted, now)?;
    check_purpose(trusted, role)?;
    let mut extensions = trusted.extensions().iter();
    // Go does not apply the policy constraints of a trusted certificate.
    let is_policy = |extension: &X509Extension<'_>| {
        matches!(extension.parsed_extension(), ParsedExtension::PolicyConstraints(_))
    };
    match extensions.find(|extension| extension.critical && !is_handled(extension) && !is_policy(extension)) {
        Some(extension) => Err(Defect::CriticalExtension(name_of(&extension.oid))),
        None => Ok(()),
    }
}

/// The name of a critical extension of `certificate` that is not enforced, if it has one.
pub(super) fn unhandled_extension(certificate: &X509Certificate<'_>) -> Option<String> {
    let mut extensions = certificate.extensions().iter();
    let unhandled = extensions.find(|extension| extension.critical && !is_handled(extension))?;
    Some(name_of(&unhandled.oid))
}

/// Checks that the key usage of `issuer`, if it has one, allows signing certificates.
pub(super) fn check_key_usage(issuer: &X509Certificate<'_>) -> Result<(), Defect> {
    match issuer.key_usage()? {
        Some(usage) if usage.value.flags != 0 && !usage.value.key_cert_sign() => Err(Defect::NoCertSign),
        _ => Ok(()),
    }
}

fn check_validity(anchor: &X509Certificate<'_>, now: UnixTime) -> Result<(), Defect> {
    let validity = anchor.validity();
    let period = validity.not_before.timestamp()..=validity.not_after.timestamp();
    if i64::try_from(now.as_secs()).is_ok_and(|now| period.contains(&now)) {
        return Ok(());
    }
    Err(Defect::OutsideValidity { from: validity.not_before.to_string(), to: validity.not_after.to_string() })
}

fn check_basic_constraints(anchor: &X509Certificate<'_>, intermediates: usize) -> Result<(), Defect> {
    match anchor.basic_constraints()? {
        // Only version 3 has extensions.
        None if anchor.version() != X509Version::V3 => Ok(()),
        Some(constraints) if constraints.value.ca => match constraints.value.path_len_constraint {
            Some(allowed) if intermediates as u64 > u64::from(allowed) => Err(Defect::PathTooLong(allowed)),
            _ => Ok(()),
        },
        _ => Err(Defect::NotCa),
    }
}

fn check_purpose(anchor: &X509Certificate<'_>, role: Role) -> Result<(), Defect> {
    let Some(usage) = anchor.extended_key_usage()? else {
        return Ok(());
    };
    let (listed, purpose) = match role {
        Role::Client => (usage.value.client_auth, "client authentication"),
        Role::Server => (usage.value.server_auth, "server authentication"),
    };
    if listed || usage.value.any { Ok(()) } else { Err(Defect::WrongPurpose(purpose)) }
}

/// Whether a certificate may mark this extension as critical: those that Go's parser handles, unless they
/// require an explicit policy, which is not evaluated.
fn is_handled(extension: &X509Extension<'_>) -> bool {
    match extension.parsed_extension() {
        ParsedExtension::PolicyConstraints(constraints) => constraints.require_explicit_policy.is_none(),
        ParsedExtension::BasicConstraints(_)
        | ParsedExtension::KeyUsage(_)
        | ParsedExtension::ExtendedKeyUsage(_)
        | ParsedExtension::SubjectAlternativeName(_)
        | ParsedExtension::NameConstraints(_)
        | ParsedExtension::CRLDistributionPoints(_)
        | ParsedExtension::CertificatePolicies(_)
        | ParsedExtension::PolicyMappings(_)
        | ParsedExtension::InhibitAnyPolicy(_) => true,
        _ => false,
    }
}
