//! Parses and identifies a certificate, and names the key or signature for which it is refused.
//!
//! The crypto provider enforces these limits by itself, but reports only a bad signature.
//!
//! Keys may be RSA of 2,048 to 8,192 bits, ECDSA on P-256, P-384 or P-521, Ed25519 or ML-DSA. Signatures may
//! be RSA PKCS #1, RSA-PSS or ECDSA with SHA-256, SHA-384 or SHA-512, Ed25519 or ML-DSA. ML-DSA needs TLS
//! 1.3.

use aws_lc_rs::digest::{SHA256, digest};
use time::OffsetDateTime;
use x509_parser::objects::{oid_registry, oid2sn};
use x509_parser::oid_registry::{
    OID_EC_P256, OID_KEY_TYPE_EC_PUBLIC_KEY, OID_NIST_EC_P384, OID_NIST_EC_P521, OID_PKCS1_RSAENCRYPTION,
    OID_SIG_ED25519, Oid,
};
use x509_parser::prelude::{FromDer, ParsedExtension, X509Certificate};
use x509_parser::public_key::PublicKey;

use super::refusal::Refusal;
use crate::base::escape::hex;

/// The sizes of RSA keys that the crypto provider accepts.
const RSA_BITS: std::ops::RangeInclusive<usize> = 2048..=8192;

/// The key types ML-DSA-44, ML-DSA-65 and ML-DSA-87 (RFC 9881), which x509-parser does not name.
const ML_DSA: [&str; 3] = ["2.16.840.1.101.3.4.3.17", "2.16.840.1.101.3.4.3.18", "2.16.840.1.101.3.4.3.19"];

/// Parses one certificate in DER.
pub(super) fn parse(der: &[u8]) -> Result<X509Certificate<'_>, Refusal> {
    match X509Certificate::from_der(der).map_err(Refusal::unreadable)? {
        ([], certificate) => Ok(certificate),
        _ => Err(Refusal::unreadable("trailing data")),
    }
}

/// Returns the SHA-256 of a certificate in DER, in hexadecimal.
pub fn fingerprint(der: &[u8]) -> String {
    hex(digest(&SHA256, der).as_ref())
}

/// Returns the authority key identifier of `certificate` in hexadecimal, if it has one.
pub(super) fn issuer_key_id(certificate: &X509Certificate<'_>) -> Option<String> {
    (certificate.extensions().iter()).find_map(|extension| match extension.parsed_extension() {
        ParsedExtension::AuthorityKeyIdentifier(id) => id.key_identifier.as_ref().map(|id| hex(id.0)),
        _ => None,
    })
}

/// Formats Unix `seconds` as `2030-01-31 23:59:00 UTC`.
pub(super) fn utc(seconds: i64) -> String {
    match OffsetDateTime::from_unix_timestamp(seconds) {
        Ok(time) => {
            let (hour, minute, second) = time.to_hms();
            format!("{} {hour:02}:{minute:02}:{second:02} UTC", time.date())
        }
        Err(_) => format!("{seconds} s after 1970"),
    }
}

/// Checks that the key of `certificate` has a supported type and size.
pub(super) fn check_key(certificate: &X509Certificate<'_>) -> Result<(), Refusal> {
    let key = certificate.public_key();
    let kind = &key.algorithm.algorithm;
    let described = if *kind == OID_PKCS1_RSAENCRYPTION {
        let Ok(PublicKey::RSA(key)) = key.parsed() else {
            return Err(Refusal::unreadable("malformed RSA key"));
        };
        let bits = x509_parser::num_bigint::BigUint::from_bytes_be(key.modulus).bits();
        if usize::try_from(bits).is_ok_and(|bits| RSA_BITS.contains(&bits)) {
            return Ok(());
        }
        format!("an RSA key of {bits} bits")
    } else if *kind == OID_KEY_TYPE_EC_PUBLIC_KEY {
        match key.algorithm.parameters.as_ref().map(|curve| curve.as_oid()) {
            Some(Ok(curve)) if [OID_EC_P256, OID_NIST_EC_P384, OID_NIST_EC_P521].contains(&curve) => {
                return Ok(());
            }
            Some(Ok(curve)) => format!("a key on the curve {}", name_of(&curve)),
            _ => "a key on an unnamed curve".to_owned(),
        }
    } else if *kind == OID_SIG_ED25519 || ML_DSA.contains(&kind.to_id_string().as_str()) {
        return Ok(());
    } else {
        format!("a key of type {}", name_of(kind))
    };
    Err(Refusal::Key { subject: certificate.subject().to_string(), key: described })
}

/// The short name of an algorithm or extension, or else its number.
pub(super) fn name_of(oid: &Oid<'_>) -> String {
    oid2sn(oid, oid_registry()).map_or_else(|_| oid.to_id_string(), str::to_owned)
}
