//! [`Normalized`]: a certificate in the form that webpki accepts, for the forms that Go accepts.
//!
//! webpki follows the rules of the public web and refuses what plain `openssl` commands make. So it is given
//! a copy of each certificate that differs only in this:
//!
//! * The copy is version 3 and has no unique identifiers.
//! * A leaf has no basic constraints, so a CA may authenticate as itself. An issuer keeps its own, so a leaf
//!   or a version 1 certificate still cannot issue.
//! * Extensions that restrict nothing are left out: an extended key usage with `anyExtendedKeyUsage`, and the
//!   policy extensions unless they require an explicit policy.
//! * A time before 1970, which webpki cannot represent, is the start of 1970.
//! * URIs and email addresses are left out of the alternative names. `constraints.rs` checks those of the
//!   original.
//!
//! webpki still builds the chain and checks dates, purposes, constraints and signatures. [`OverOriginal`]
//! makes it verify each signature over the bytes that the issuer signed.

use rustls_pki_types::{
    AlgorithmIdentifier, CertificateDer, InvalidSignature, SignatureVerificationAlgorithm,
};
use x509_parser::asn1_rs::Any;
use x509_parser::oid_registry::OID_X509_EXT_SUBJECT_ALT_NAME;
use x509_parser::prelude::{FromDer, ParsedExtension, X509Extension, X509Version};

use super::certificate::parse;
use super::refusal::Refusal;

const SEQUENCE: u8 = 0x30;
const OBJECT_IDENTIFIER: u8 = 0x06;
const OCTET_STRING: u8 = 0x04;
const TRUE: &[u8] = &[0x01, 0x01, 0xff];
/// The tags and the version field of a `TBSCertificate` (RFC 5280, 4.1).
const VERSION_TAG: u8 = 0xa0;
const EXTENSIONS_TAG: u8 = 0xa3;
const VERSION_3: &[u8] = &[VERSION_TAG, 0x03, 0x02, 0x01, 0x02];
/// The tags of an email address and of a URI in a `GeneralName` (RFC 5280, 4.2.1.6).
const HIDDEN_NAME_TAGS: [u8; 2] = [0x81, 0x86];
/// The fields that are copied: serial number, signature algorithm, issuer, validity, subject and key.
const COPIED_FIELDS: usize = 6;
/// The place of the validity among the version and the copied fields.
const VALIDITY_FIELD: usize = 4;
/// The start of 1970 as a `UTCTime`.
const UNIX_EPOCH: &[u8] = b"\x17\x0d700101000000Z";

/// The place of a certificate in a chain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Position {
    Leaf,
    Issuer,
}

/// The copy of a certificate that webpki is given.
#[derive(Debug)]
pub(super) struct Normalized<'a> {
    pub(super) original: &'a [u8],
    pub(super) der: CertificateDer<'static>,
    /// The `TBSCertificate` of the copy.
    body: Vec<u8>,
    /// The `TBSCertificate` of the original, which the signature covers.
    signed: &'a [u8],
}

impl<'a> Normalized<'a> {
    pub(super) fn new(original: &'a [u8], position: Position) -> Result<Self, Refusal> {
        let certificate = parse(original)?;
        let [signed, algorithm, signature] = elements(original)?[..] else {
            return Err(Refusal::unreadable("it does not have three parts"));
        };
        let fields = elements(signed)?.into_iter();
        let fields = fields.skip_while(|field| field.starts_with(&[VERSION_TAG]));
        let mut body: Vec<&[u8]> = [VERSION_3].into_iter().chain(fields.take(COPIED_FIELDS)).collect();
        let validity = body.get_mut(VALIDITY_FIELD);
        let validity = validity.ok_or_else(|| Refusal::unreadable("it has no validity"))?;
        let mut times = elements(validity)?;
        let period = certificate.validity();
        for (time, parsed) in times.iter_mut().zip([period.not_before, period.not_after]) {
            if parsed.timestamp() < 0 {
                *time = UNIX_EPOCH;
            }
        }
        let times = encode(SEQUENCE, &times);
        *validity = &times;

        let mut extensions = Vec::new();
        if certificate.version() != X509Version::V3 && !certificate.extensions().is_empty() {
            return Err(Refusal::unreadable("it has extensions, but is not version 3"));
        }
        for extension in certificate.extensions().iter().filter(|extension| is_kept(extension, position)) {
            let id = encode(OBJECT_IDENTIFIER, &[extension.oid.as_bytes()]);
            let critical = if extension.critical { TRUE } else { &[] };
            let value = if extension.oid == OID_X509_EXT_SUBJECT_ALT_NAME {
                let mut names = elements(extension.value)?;
                names.retain(|name| !HIDDEN_NAME_TAGS.iter().any(|tag| name.starts_with(&[*tag])));
                encode(OCTET_STRING, &[&encode(SEQUENCE, &names)])
            } else {
                encode(OCTET_STRING, &[extension.value])
            };
            extensions.extend(encode(SEQUENCE, &[&id, critical, &value]));
        }
        let extensions = encode(EXTENSIONS_TAG, &[&encode(SEQUENCE, &[&extensions])]);
        body.push(&extensions);

        let body = encode(SEQUENCE, &body);
        Ok(Self { der: encode(SEQUENCE, &[&body, algorithm, signature]).into(), body, signed, original })
    }

    /// The copies of a presented chain, the leaf first. Unreadable intermediates are left out, and so is one
    /// whose copy repeats an earlier one: each copy then has exactly one original.
    pub(super) fn chain(
        leaf: &'a [u8],
        intermediates: &'a [CertificateDer<'a>],
    ) -> Result<Vec<Self>, Refusal> {
        let mut chain = vec![Self::new(leaf, Position::Leaf)?];
        for copy in intermediates.iter().filter_map(|der| Self::new(der, Position::Issuer).ok()) {
            if chain.iter().all(|earlier| earlier.body != copy.body) {
                chain.push(copy);
            }
        }
        Ok(chain)
    }
}

fn is_kept(extension: &X509Extension<'_>, position: Position) -> bool {
    match extension.parsed_extension() {
        ParsedExtension::BasicConstraints(_) => position == Position::Issuer,
        ParsedExtension::ExtendedKeyUsage(usage) => !usage.any,
        ParsedExtension::PolicyConstraints(constraints) => constraints.require_explicit_policy.is_some(),
        ParsedExtension::CertificatePolicies(_)
        | ParsedExtension::PolicyMappings(_)
        | ParsedExtension::InhibitAnyPolicy(_) => false,
        _ => true,
    }
}

/// The encoded elements of a DER sequence.
fn elements(sequence: &[u8]) -> Result<Vec<&[u8]>, Refusal> {
    let mut rest = Any::from_der(sequence).map_err(Refusal::unreadable)?.1.data;
    let mut elements = Vec::new();
    while !rest.is_empty() {
        let (after, _) = Any::from_der(rest).map_err(Refusal::unreadable)?;
        elements.push(&rest[..rest.len() - after.len()]);
        rest = after;
    }
    Ok(elements)
}

/// The DER element with this tag whose contents are `parts`.
fn encode(tag: u8, parts: &[&[u8]]) -> Vec<u8> {
    let contents = parts.concat();
    let length = contents.len().to_be_bytes();
    let length = &length[contents.len().leading_zeros() as usize / 8..];
    match length {
        [] => vec![tag, 0],
        [0..0x80] => [&[tag], length, &contents].concat(),
        _ => [&[tag, 0x80 | length.len() as u8], length, &contents].concat(),
    }
}

/// A signature algorithm that, given the body of a copy in `chain`, verifies the signature over its original.
#[derive(Debug)]
pub(super) struct OverOriginal<'a> {
    pub(super) algorithm: &'a dyn SignatureVerificationAlgorithm,
    /// From [`Normalized::chain`].
    pub(super) chain: &'a [Normalized<'a>],
}

impl SignatureVerificationAlgorithm for OverOriginal<'_> {
    fn verify_signature(&self, key: &[u8], body: &[u8], signature: &[u8]) -> Result<(), InvalidSignature> {
        let copy = self.chain.iter().find(|copy| copy.body == body);
        let signed = copy.ok_or(InvalidSignature)?.signed;
        self.algorithm.verify_signature(key, signed, signature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        self.algorithm.public_key_alg_id()
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.algorithm.signature_alg_id()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lengths_are_encoded_in_the_fewest_bytes() {
        for (length, header) in
            [(0, &[4, 0][..]), (127, &[4, 127]), (128, &[4, 0x81, 128]), (256, &[4, 0x82, 1, 0])]
        {
            let contents = vec![7; length];
            assert_eq!(encode(OCTET_STRING, &[&contents]), [header, &contents].concat());
        }
    }
}
