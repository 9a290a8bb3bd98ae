//! [`Certificate`]: one certificate of a cluster's directory.

use std::net::IpAddr;

use anyhow::{Context, anyhow};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use kelson_shared::base::clock::wall_time;
use kelson_shared::base::key_text::bounded;
use kelson_shared::base::pem;
use kelson_shared::tls::common_name_in;
use rcgen::string::Ia5String;
use rcgen::{PublicKeyData, SanType, SignatureAlgorithm};
use time::OffsetDateTime;
use x509_parser::prelude::{GeneralName, ParsedExtension, X509Certificate};

use super::digest::sha256_hex;
use super::directory::Directory;

/// Returns the workstation's time, with which the dates of certificates are compared.
pub(crate) fn now() -> OffsetDateTime {
    OffsetDateTime::UNIX_EPOCH + wall_time()
}

/// A certificate that has been read from a file.
#[derive(Clone, PartialEq)]
pub(crate) struct Certificate(Vec<u8>);

impl Certificate {
    /// Wraps a certificate that has just been signed.
    pub(super) fn of(certificate: &rcgen::Certificate) -> Self {
        Self(certificate.der().to_vec())
    }

    /// Returns the certificates in the file `path`, of which there is at least one.
    pub(super) fn read_all(directory: &Directory, path: &str) -> anyhow::Result<Vec<Self>> {
        Self::parse_all(&directory.read(path)?)
            .with_context(|| format!("cannot use {}", directory.show(path)))
    }

    /// Returns the certificates in the file `path`, or none if the file is missing or holds something else.
    /// Fails if the file cannot be read.
    pub(crate) fn read_any(directory: &Directory, path: &str) -> anyhow::Result<Vec<Self>> {
        let contents = directory.read_if_present(path)?.unwrap_or_default();
        Ok(Self::all_in(&contents))
    }

    /// Returns the certificates in `contents`, or none if they hold something else.
    pub(crate) fn all_in(contents: &[u8]) -> Vec<Self> {
        Self::parse_all(contents).unwrap_or_default()
    }

    /// Returns the first certificate in `contents`, if they are a chain or a bundle.
    pub(crate) fn first_in(contents: &[u8]) -> Option<Self> {
        Self::all_in(contents).into_iter().next()
    }

    fn parse_all(contents: &[u8]) -> anyhow::Result<Vec<Self>> {
        let mut certificates = Vec::new();
        for block in pem::read(contents).map_err(|error| anyhow!("{error}"))? {
            if block.kind() == pem::Kind::Certificate {
                x509_parser::parse_x509_certificate(&block.der).map_err(|error| anyhow!("{error}"))?;
                certificates.push(Self(block.der));
            }
        }
        match certificates.is_empty() {
            true => Err(anyhow!("it holds no certificate")),
            false => Ok(certificates),
        }
    }

    /// Returns the certificate's fields.
    pub(super) fn parsed(&self) -> X509Certificate<'_> {
        let (_rest, certificate) =
            x509_parser::parse_x509_certificate(&self.0).expect("it was parsed when it was read or made");
        certificate
    }

    /// Returns the certificate as a block of PEM.
    pub(super) fn pem(&self) -> String {
        // 48 bytes make one line of 64 characters.
        let lines: String = self.0.chunks(48).map(|bytes| STANDARD.encode(bytes) + "\n").collect();
        format!("-----BEGIN CERTIFICATE-----\n{lines}-----END CERTIFICATE-----\n")
    }

    /// Returns the certificate's serial number, big-endian and without leading zeros.
    pub(crate) fn serial(&self) -> Vec<u8> {
        self.parsed().serial.to_bytes_be()
    }

    /// Returns the certificate's common name; empty if it has none.
    pub(super) fn common_name(&self) -> String {
        common_name_in(&self.0)
    }

    /// Whether `other` is for the same key.
    pub(crate) fn has_key_of(&self, other: &Self) -> bool {
        self.parsed().public_key().raw == other.parsed().public_key().raw
    }

    /// Returns a name for its key.
    pub(crate) fn key_digest(&self) -> String {
        sha256_hex(self.parsed().public_key().raw)[..32].to_owned()
    }

    pub(super) fn is_ca(&self) -> bool {
        self.parsed().is_ca()
    }

    pub(crate) fn expiry(&self) -> OffsetDateTime {
        self.parsed().validity().not_after.to_datetime()
    }

    pub(crate) fn has_expired(&self) -> bool {
        self.expiry() <= now()
    }

    /// Returns the start of the certificate's validity.
    pub(crate) fn start(&self) -> OffsetDateTime {
        self.parsed().validity().not_before.to_datetime()
    }

    /// Returns the certificate's subject, as a member reports the issuer of a client's certificate.
    pub(crate) fn subject(&self) -> String {
        bounded(self.parsed().subject().to_string())
    }

    /// Whether the certificate is valid for the host name or the address `host`.
    pub(crate) fn is_valid_for(&self, host: &str) -> bool {
        // The first name is the common name, which no TLS library of etcd's clients accepts.
        self.names().iter().skip(1).any(|name| name == host.trim_matches(['[', ']']))
    }

    /// Whether `kelson init` or `kelson cluster rotate-ca` has made this CA.
    pub(crate) fn is_kelsons_ca(&self) -> bool {
        is_name_of_kelsons_ca(&self.common_name())
    }

    /// Whether a CA of `kelson init` or `kelson cluster rotate-ca` has issued this certificate.
    pub(crate) fn is_from_kelsons_ca(&self) -> bool {
        let parsed = self.parsed();
        let mut names = parsed.issuer().iter_common_name();
        names.any(|name| name.as_str().is_ok_and(is_name_of_kelsons_ca))
    }

    /// Returns the certificate's common name, and then its host names and addresses.
    pub(crate) fn names(&self) -> Vec<String> {
        let text = |name: SanType| match name {
            SanType::IpAddress(ip) => Some(ip.to_string()),
            SanType::DnsName(text) | SanType::URI(text) | SanType::Rfc822Name(text) => Some(text.to_string()),
            _ => None,
        };
        let alternatives = self.alternative_names().into_iter().flatten().filter_map(text);
        [self.common_name()].into_iter().chain(alternatives).collect()
    }

    /// Returns the certificate's subject alternative names, with `None` for each that cannot be copied.
    pub(super) fn alternative_names(&self) -> Vec<Option<SanType>> {
        let ascii = |text: &str| Ia5String::try_from(text).ok();
        let convert = |name: &GeneralName<'_>| match *name {
            GeneralName::DNSName(text) => ascii(text).map(SanType::DnsName),
            GeneralName::URI(text) => ascii(text).map(SanType::URI),
            GeneralName::RFC822Name(text) => ascii(text).map(SanType::Rfc822Name),
            GeneralName::IPAddress(bytes) => (<[u8; 4]>::try_from(bytes).map(IpAddr::from))
                .or(<[u8; 16]>::try_from(bytes).map(IpAddr::from))
                .ok()
                .map(SanType::IpAddress),
            _ => None,
        };
        match self.parsed().subject_alternative_name() {
            Ok(Some(names)) => names.value.general_names.iter().map(convert).collect(),
            Ok(None) => Vec::new(),
            Err(_) => vec![None],
        }
    }

    /// Returns the identifier of the certificate's own key, if it states one.
    pub(super) fn key_id(&self) -> Option<Vec<u8>> {
        self.parsed().extensions().iter().find_map(|extension| match extension.parsed_extension() {
            ParsedExtension::SubjectKeyIdentifier(id) => Some(id.0.to_vec()),
            _ => None,
        })
    }

    /// Whether the certificate names `ca` as its issuer. The CAs of all clusters have the same names, so the
    /// identifier of the key counts too.
    pub(super) fn names_issuer(&self, ca: &Self) -> bool {
        let parsed = self.parsed();
        let named_id = parsed.extensions().iter().find_map(|extension| match extension.parsed_extension() {
            ParsedExtension::AuthorityKeyIdentifier(id) => Some(id.key_identifier.as_ref()?.0),
            _ => None,
        });
        let ids = named_id.zip(ca.key_id());
        parsed.issuer().as_raw() == ca.parsed().subject().as_raw()
            && ids.is_none_or(|(named, actual)| named == actual)
    }

    /// Returns the certificate's key, if rcgen supports that type.
    pub(super) fn public_key(&self) -> Option<PublicKey> {
        let parsed = self.parsed();
        let info = parsed.public_key();
        let algorithms = [
            &rcgen::PKCS_ECDSA_P256_SHA256,
            &rcgen::PKCS_ECDSA_P384_SHA384,
            &rcgen::PKCS_ECDSA_P521_SHA512,
            &rcgen::PKCS_ED25519,
            &rcgen::PKCS_RSA_SHA256,
            &rcgen::PKCS_ML_DSA_44,
            &rcgen::PKCS_ML_DSA_65,
            &rcgen::PKCS_ML_DSA_87,
        ];
        let candidates =
            algorithms.map(|algorithm| PublicKey(info.subject_public_key.data.to_vec(), algorithm));
        candidates.into_iter().find(|key| key.subject_public_key_info() == info.raw)
    }
}

fn is_name_of_kelsons_ca(common_name: &str) -> bool {
    common_name.starts_with("kelson-peer-ca") || common_name.starts_with("kelson-client-ca")
}

/// The public key of an existing certificate. Renewing needs no private key, which its client may have taken
/// away.
pub(super) struct PublicKey(Vec<u8>, &'static SignatureAlgorithm);

impl PublicKeyData for PublicKey {
    fn der_bytes(&self) -> &[u8] {
        &self.0
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        self.1
    }
}
