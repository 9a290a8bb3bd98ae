//! The check behind the fuzz target `certificate`: a chain whose signed bytes were changed is never accepted.

use std::sync::LazyLock;
use std::time::Duration;

use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, CustomExtension, DnType, ExtendedKeyUsagePurpose,
    IsCa, KeyPair, SanType,
};
use rustls_pki_types::{CertificateDer, UnixTime};

use super::bundle::Bundle;
use super::certificate::parse;
use super::issuer::Role;
use super::trust::{Presented, Trust};
use crate::config::tls::TlsSettings;

/// A root, and a chain to it that has what `normalize.rs` removes or rewrites.
struct Authority {
    trust: Trust,
    bundle: Bundle,
    /// The leaf and the intermediate.
    chain: [Vec<u8>; 2],
}

/// It is the same in every process, so that a saved input stays meaningful: Ed25519 signs deterministically.
static AUTHORITY: LazyLock<Authority> = LazyLock::new(|| authority().expect("the parameters are valid"));

fn authority() -> Result<Authority, Box<dyn std::error::Error>> {
    /// An Ed25519 key in PKCS #8, up to its 32 bytes (RFC 8410, 10.3).
    const KEY_PREFIX: &[u8] = b"\x30\x2e\x02\x01\x00\x30\x05\x06\x03\x2b\x65\x70\x04\x22\x04\x20";
    /// Certificate policies with `anyPolicy` alone (RFC 5280, 4.2.1.4).
    const ANY_POLICY: &[u8] = b"\x30\x08\x30\x06\x06\x04\x55\x1d\x20\x00";
    let key = |seed: u8| KeyPair::try_from([KEY_PREFIX, &[seed; 32]].concat());
    let parameters = |name: &str| {
        let mut parameters = CertificateParams::default();
        parameters.distinguished_name.push(DnType::CommonName, name);
        parameters.not_before = rcgen::date_time_ymd(1960, 1, 1);
        parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        parameters.extended_key_usages = vec![ExtendedKeyUsagePurpose::Any];
        let policies = CustomExtension::from_oid_content(&[2, 5, 29, 32], ANY_POLICY.to_vec());
        parameters.custom_extensions = vec![policies];
        parameters
    };
    let root = CertifiedIssuer::self_signed(parameters("root"), key(1)?)?;
    let intermediate = CertifiedIssuer::signed_by(parameters("intermediate"), key(2)?, &root)?;
    let mut leaf = parameters("leaf");
    leaf.subject_alt_names = vec![
        SanType::DnsName("leaf.example".try_into()?),
        SanType::URI("spiffe://example/leaf".try_into()?),
        SanType::Rfc822Name("leaf@example".try_into()?),
    ];
    let leaf = leaf.signed_by(&key(3)?, &intermediate)?;
    let mut bundle = Bundle::empty();
    bundle.add(root.der().clone())?;
    let algorithms = rustls::crypto::aws_lc_rs::default_provider().signature_verification_algorithms;
    Ok(Authority {
        trust: Trust::new(&TlsSettings::default(), algorithms),
        bundle,
        chain: [leaf.der().to_vec(), intermediate.der().to_vec()],
    })
}

/// Returns a valid leaf and its intermediate, in DER.
pub fn valid_chain() -> [Vec<u8>; 2] {
    AUTHORITY.chain.clone()
}

/// Presents `leaf` and `intermediates` as a client would, and returns whether they are accepted.
///
/// # Panics
/// If they are accepted although a signed part of [`valid_chain`] is not among them, or if that chain is
/// refused.
pub fn check_chain(leaf: &[u8], intermediates: &[Vec<u8>]) -> bool {
    let Authority { trust, bundle, chain } = &*AUTHORITY;
    let others: Vec<_> = intermediates.iter().map(|der| der[..].into()).collect();
    let presented = Presented {
        leaf: &CertificateDer::from(leaf),
        intermediates: &others,
        role: Role::Client,
        now: UnixTime::since_unix_epoch(Duration::from_secs(1_800_000_000)),
    };
    let verdict = trust.verify(bundle, presented);
    if leaf == chain[0] && intermediates == &chain[1..] {
        assert_eq!(verdict, Ok(()));
    }
    if verdict.is_err() {
        return false;
    }
    let signed = |der: &[u8]| Some(parse(der).ok()?.tbs_certificate.as_ref().to_vec());
    let is_intermediate = |der: &[u8]| signed(der) == signed(&chain[1]);
    let is_leaf = signed(leaf) == signed(&chain[0]) && intermediates.iter().any(|der| is_intermediate(der));
    // A CA may authenticate as itself.
    let is_ca = is_intermediate(leaf) || signed(leaf) == signed(&bundle.certificates[0]);
    assert!(is_leaf || is_ca, "a changed chain was accepted: {leaf:02x?} {intermediates:02x?}");
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_flipped_bit_of_a_signed_part_is_accepted() {
        let valid = valid_chain();
        assert!(check_chain(&valid[0], &valid[1..]));
        for certificate in 0..valid.len() {
            for bit in 0..8 * valid[certificate].len() {
                let mut chain = valid.clone();
                chain[certificate][bit / 8] ^= 1 << (bit % 8);
                check_chain(&chain[0], &chain[1..]);
            }
        }
    }
}
