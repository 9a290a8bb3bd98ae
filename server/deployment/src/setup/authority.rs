//! [`Authority`]: one of a cluster's two CAs, which issues and renews certificates, and signs the list of
//! revoked ones.

use std::net::Ipv4Addr;

use anyhow::{Context, anyhow, bail};
use kelson_commands::common::output::say;
use kelson_shared::base::pem;
use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, DistinguishedName, DnType, DnValue,
    ExtendedKeyUsagePurpose as Purpose, IsCa, Issuer, KeyIdMethod, KeyPair, KeyUsagePurpose, PublicKeyData,
    RevokedCertParams, SanType,
};
use time::{Duration, OffsetDateTime};
use x509_parser::der_parser::asn1_rs::Tag;
use x509_parser::prelude::X509Name;

use super::certificate::{Certificate, now};
use super::directory::Directory;
use super::names::{Address, MemberAddress};

const CA_VALIDITY: Duration = Duration::days(3650);
pub(super) const VALIDITY: Duration = Duration::days(365);
/// How long before its creation a certificate becomes valid, so that a machine whose clock is behind accepts
/// it.
pub(super) const BACKDATING: Duration = Duration::days(1);

const CANNOT_ISSUE: &str = "cannot issue a certificate";

/// The stems of the CAs' files.
pub(super) const PEER_CA: &str = "peer-ca";
pub(super) const CLIENT_CA: &str = "client-ca";

/// Returns `N` bytes from the operating system's random source.
pub(super) fn random<const N: usize>() -> anyhow::Result<[u8; N]> {
    let mut bytes = [0; N];
    aws_lc_rs::rand::fill(&mut bytes).map_err(|_| anyhow!("cannot get random bytes"))?;
    Ok(bytes)
}

/// A private key and its certificate, as PEM. It has no `Debug`, because it holds a key.
pub(super) struct Pair {
    pub key: String,
    pub certificate: String,
}

impl Pair {
    /// Plans `STEM.key`, and then `STEM.crt`.
    pub(super) fn put(self, directory: &mut Directory, stem: &str) {
        directory.put(&format!("{stem}.key"), self.key);
        directory.put(&format!("{stem}.crt"), self.certificate);
    }
}

/// A CA with its private key.
pub(super) struct Authority {
    pub certificate: Certificate,
    issuer: Issuer<'static, KeyPair>,
}

impl Authority {
    /// Plans the files of a new CA, whose names begin with `stem`. Also returns its certificate as PEM.
    pub(super) fn create(directory: &mut Directory, stem: &str) -> anyhow::Result<(Self, String)> {
        let (authority, Pair { key, certificate }) = Self::generate(&format!("kelson-{stem}"))?;
        directory.create(&format!("{stem}.key"), key);
        directory.create(&format!("{stem}.crt"), certificate.as_str());
        Ok((authority, certificate))
    }

    /// Returns a new CA with the common name `name`, and the contents of its files.
    pub(super) fn generate(name: &str) -> anyhow::Result<(Self, Pair)> {
        let mut params = params(common_name(name), now() + CA_VALIDITY)?;
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let key = new_key()?;
        let signed_certificate = params.self_signed(&key).context(CANNOT_ISSUE)?;
        let pair = Pair { key: key.serialize_pem(), certificate: signed_certificate.pem() };
        let authority =
            Self { certificate: Certificate::of(&signed_certificate), issuer: Issuer::new(params, key) };
        Ok((authority, pair))
    }

    /// Whether the directory has the key of the CA `stem`. One that `pull` has written lacks it.
    pub(super) fn has_key(directory: &Directory, stem: &str) -> bool {
        directory.has(&format!("{stem}.key"))
    }

    /// Reads the CA whose files begin with `stem`, unless it has expired.
    pub(super) fn read(directory: &Directory, stem: &str) -> anyhow::Result<Self> {
        let authority = Self::read_even_if_expired(directory, stem)?;
        match authority.certificate.expiry() {
            expiry if expiry <= now() => Err(anyhow!(
                "{}.crt expired on {}. First run 'kelson cluster rotate-ca --force' on the cluster \
                 directory; see docs/changes.md#replace-the-cas",
                directory.show(stem),
                expiry.date()
            )),
            _ => Ok(authority),
        }
    }

    /// Reads the CA whose files begin with `stem`. Of a bundle, it takes the newest certificate that belongs
    /// to the key.
    pub(super) fn read_even_if_expired(directory: &Directory, stem: &str) -> anyhow::Result<Self> {
        let certificate_path = format!("{stem}.crt");
        let key_path = format!("{stem}.key");
        let certificate_file = directory.show(&certificate_path);
        let key_file = directory.show(&key_path);
        if !Self::has_key(directory, stem) {
            bail!(
                "{key_file} is missing, and no host has it. Copy it from the cluster directory that 'kelson \
                 init' wrote. If the key is lost, 'kelson cluster rotate-ca' creates new CAs"
            );
        }
        let blocks = pem::read(&directory.read(&key_path)?).unwrap_or_default();
        let key = blocks
            .iter()
            .find(|block| block.kind() == pem::Kind::PrivateKey)
            .and_then(|block| KeyPair::try_from(&block.der[..]).ok())
            .with_context(|| format!("{key_file} holds no unencrypted private key"))?;
        let certificate = Certificate::read_all(directory, &certificate_path)?
            .into_iter()
            .filter(|certificate| certificate.parsed().public_key().raw == key.subject_public_key_info())
            .max_by_key(Certificate::expiry)
            .with_context(|| format!("{key_file} is not the key of {certificate_file}"))?;
        let mut params = CertificateParams::default();
        params.distinguished_name = copy_name(certificate.parsed().subject())
            .with_context(|| format!("the subject of {certificate_file} has a form that is not supported"))?;
        if let Some(id) = certificate.key_id() {
            params.key_identifier_method = KeyIdMethod::PreSpecified(id);
        }
        let issuer = Issuer::new(params, key);
        Ok(Self { certificate, issuer })
    }

    /// As [`Self::read`], and warns if the CA expires before the certificates that it would issue.
    pub(super) fn for_issuing(directory: &Directory, stem: &str) -> anyhow::Result<Self> {
        let authority = Self::read(directory, stem)?;
        let end = authority.expiry_of_issued();
        if end < now() + VALIDITY - Duration::DAY {
            say(&format!(
                "warning: {stem}.crt expires on {}, and so does every certificate that it issues; see \
                 docs/changes.md#replace-the-cas\n",
                end.date()
            ));
        }
        Ok(authority)
    }

    /// Returns when a certificate that this CA issues now expires. No certificate outlasts the CA.
    pub(super) fn expiry_of_issued(&self) -> OffsetDateTime {
        (now() + VALIDITY).min(self.certificate.expiry())
    }

    /// Plans `NAME.crt` and `NAME.key` for the user `name`.
    pub(super) fn issue_client(&self, directory: &mut Directory, name: &str) -> anyhow::Result<()> {
        self.issue(directory, name, name, Vec::new(), &[Purpose::ClientAuth])
    }

    /// Plans the certificate and the key with which `member` serves clients. No client can use them to log
    /// in. It is also valid for `further` names.
    pub(super) fn issue_server(
        &self,
        directory: &mut Directory,
        member: &MemberAddress,
        further: &[Address],
    ) -> anyhow::Result<()> {
        let stem = format!("{}/server", member.name);
        let adds_loopback = true;
        let names = with_addresses(alternative_names(member, adds_loopback)?, further)?;
        self.issue(directory, &stem, &member.name, names, &[Purpose::ServerAuth])
    }

    /// Plans the certificate and the key with which `member` accepts and dials its peers.
    pub(super) fn issue_peer(&self, directory: &mut Directory, member: &MemberAddress) -> anyhow::Result<()> {
        // A peer checks the source address, which is 127.0.0.1 for a member on any loopback address.
        let is_loopback = matches!(member.address, Address::Ip(ip) if ip.is_loopback());
        let stem = format!("{}/peer", member.name);
        let names = alternative_names(member, is_loopback)?;
        self.issue(directory, &stem, &member.name, names, &[Purpose::ServerAuth, Purpose::ClientAuth])
    }

    /// Plans a new key in `STEM.key`, and its certificate for the common name `name` in `STEM.crt`.
    fn issue(
        &self,
        directory: &mut Directory,
        stem: &str,
        name: &str,
        alternatives: Vec<SanType>,
        purposes: &[Purpose],
    ) -> anyhow::Result<()> {
        let key = new_key()?;
        let certificate = self.sign(&key, common_name(name), alternatives, purposes.to_vec())?;
        directory.create(&format!("{stem}.key"), key.serialize_pem());
        directory.create(&format!("{stem}.crt"), certificate);
        Ok(())
    }

    /// Returns the PEM of a new certificate with the key, the names and the purposes of `old`. The key stays,
    /// so that a program which reloads its files can never see a certificate and a key that do not match. It
    /// is also valid for `further` names.
    pub(super) fn renew(&self, old: &Certificate, further: &[Address]) -> anyhow::Result<String> {
        let key = old.public_key().context("its type of key is not supported")?;
        self.sign_like(old, &key, further)
    }

    /// Returns a new key, and a certificate for it with the names and the purposes of `old`.
    pub(super) fn rekey(&self, old: &Certificate) -> anyhow::Result<Pair> {
        let key = new_key()?;
        Ok(Pair { certificate: self.sign_like(old, &key, &[])?, key: key.serialize_pem() })
    }

    /// Returns a revocation list of `revoked`, in DER, which is the only form that etcd reads. `number` must
    /// exceed that of any earlier list. The list lasts as long as the CA, so it never needs a renewal.
    pub(super) fn sign_list(&self, revoked: Vec<RevokedCertParams>, number: u64) -> anyhow::Result<Vec<u8>> {
        let own_id = self.certificate.key_id();
        let list = CertificateRevocationListParams {
            this_update: now() - BACKDATING,
            next_update: self.certificate.expiry(),
            crl_number: number.into(),
            issuing_distribution_point: None,
            revoked_certs: revoked,
            key_identifier_method: own_id.map_or(KeyIdMethod::Sha256, KeyIdMethod::PreSpecified),
        };
        match list.signed_by(&self.issuer) {
            Ok(list) => Ok(list.der().to_vec()),
            Err(error) => Err(anyhow!("cannot sign the revocation list: {error}")),
        }
    }

    /// Returns the PEM of a certificate for `key`, with the names and purposes of `old`, and `further` names.
    fn sign_like(
        &self,
        old: &Certificate,
        key: &impl PublicKeyData,
        further: &[Address],
    ) -> anyhow::Result<String> {
        let parsed = old.parsed();
        let subject = copy_name(parsed.subject()).context("its subject has a form that is not supported")?;
        let alternatives: Option<_> = old.alternative_names().into_iter().collect();
        let alternatives = alternatives.context("it has a kind of alternative name that is not supported")?;
        let mut purposes = Vec::new();
        if let Some(usage) = parsed.extended_key_usage().map_err(|error| anyhow!("{error}"))? {
            purposes.extend(usage.value.any.then_some(Purpose::Any));
            purposes.extend(usage.value.server_auth.then_some(Purpose::ServerAuth));
            purposes.extend(usage.value.client_auth.then_some(Purpose::ClientAuth));
            // A certificate without any purpose would be valid for all.
            if purposes.is_empty() {
                bail!("it is not for TLS");
            }
        }
        self.sign(key, subject, with_addresses(alternatives, further)?, purposes)
    }

    pub(super) fn has_issued(&self, certificate: &Certificate) -> bool {
        certificate.names_issuer(&self.certificate)
    }

    fn sign(
        &self,
        key: &impl PublicKeyData,
        subject: DistinguishedName,
        alternatives: Vec<SanType>,
        purposes: Vec<Purpose>,
    ) -> anyhow::Result<String> {
        let mut params = params(subject, self.expiry_of_issued())?;
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = purposes;
        params.subject_alt_names = alternatives;
        params.use_authority_key_identifier_extension = self.certificate.key_id().is_some();
        Ok(params.signed_by(key, &self.issuer).context(CANNOT_ISSUE)?.pem())
    }
}

/// Generates a key on the curve P-256, which every client supports.
fn new_key() -> anyhow::Result<KeyPair> {
    KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).context(CANNOT_ISSUE)
}

fn params(subject: DistinguishedName, expiry: OffsetDateTime) -> anyhow::Result<CertificateParams> {
    let mut params = CertificateParams::default();
    params.distinguished_name = subject;
    // rcgen would derive the serial number from the key, which a renewal keeps.
    params.serial_number = Some(random::<16>()?.to_vec().into());
    params.not_before = now() - BACKDATING;
    params.not_after = expiry;
    Ok(params)
}

fn common_name(text: &str) -> DistinguishedName {
    let mut name = DistinguishedName::new();
    name.push(DnType::CommonName, text);
    name
}

fn alternative_names(member: &MemberAddress, adds_loopback: bool) -> anyhow::Result<Vec<SanType>> {
    let mut addresses = vec![member.address.clone()];
    addresses.extend(adds_loopback.then_some(Address::Ip(Ipv4Addr::LOCALHOST.into())));
    with_addresses(Vec::new(), &addresses)
}

/// Returns `names`, followed by those of `further` that they lack.
fn with_addresses(mut names: Vec<SanType>, further: &[Address]) -> anyhow::Result<Vec<SanType>> {
    for address in further {
        let name = match address {
            Address::Ip(ip) => SanType::IpAddress(*ip),
            Address::Host(host) => SanType::DnsName(host.as_str().try_into().context(CANNOT_ISSUE)?),
        };
        if !names.contains(&name) {
            names.push(name);
        }
    }
    Ok(names)
}

/// Returns a name that rcgen encodes exactly like `name`, as the issuer of a certificate must be. There is
/// none if an attribute is repeated, shares its set with another, or has a rare encoding.
fn copy_name(name: &X509Name<'_>) -> Option<DistinguishedName> {
    let mut copy = DistinguishedName::new();
    for attribute in name.iter_attributes() {
        let text = attribute.as_str().ok()?;
        let value = match attribute.attr_value().tag() {
            Tag::Utf8String => DnValue::Utf8String(text.to_owned()),
            Tag::PrintableString => DnValue::PrintableString(text.try_into().ok()?),
            Tag::Ia5String => DnValue::Ia5String(text.try_into().ok()?),
            _ => return None,
        };
        copy.push(DnType::from_oid(&attribute.attr_type().iter()?.collect::<Vec<_>>()), value);
    }
    let copied_count = copy.iter().count();
    let set_count = name.iter().count();
    let attribute_count = name.iter_attributes().count();
    let is_exact_copy = copied_count == set_count && copied_count == attribute_count;
    is_exact_copy.then_some(copy)
}
