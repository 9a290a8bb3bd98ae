//! Reads the key files of `--auth-token=jwt` in the forms that etcd accepts: PKCS #1, SEC 1 or PKCS #8
//! private keys, and public keys alone or in a certificate. An HMAC key is the whole content of `priv-key`.

use std::path::Path;

use aws_lc_rs::signature::{
    ECDSA_P256_SHA256_FIXED_SIGNING, ECDSA_P384_SHA384_FIXED_SIGNING, EcdsaKeyPair, Ed25519KeyPair, KeyPair,
    RsaKeyPair,
};
use jsonwebtoken::{Algorithm, AlgorithmFamily, DecodingKey, EncodingKey};
use kelson_shared::base::pem;
use kelson_shared::base::pem::{Block, Kind};
use x509_parser::der_parser::parse_der;
use x509_parser::prelude::{FromDer, SubjectPublicKeyInfo, X509Certificate};
use x509_parser::public_key::RSAPublicKey;

/// Returns the key that signs, if there is one, and the key that verifies.
pub(super) fn load(
    algorithm: Algorithm,
    public_key: Option<&Path>,
    private_key: Option<&Path>,
) -> Result<(Option<EncodingKey>, DecodingKey), String> {
    let family = algorithm.family();
    if family == AlgorithmFamily::Hmac {
        let keys = |secret: &[u8]| {
            let verifying = DecodingKey::from_secret(secret).ok();
            Ok(verifying.map(|verifying| (EncodingKey::from_secret(secret).ok(), verifying)))
        };
        return read(private_key, "a secret", keys)?
            .ok_or_else(|| "missing key data: priv-key is not set".into());
    }
    let what = format!("a PEM key for {algorithm:?} (RSA keys need at least 2048 bits)");
    let pair = read(private_key, &what, |file| {
        Ok(pem::read(file)?.iter().find_map(|block| key_pair(algorithm, &block.der)))
    })?;
    let public = read(public_key, &what, |file| {
        Ok(pem::read(file)?.iter().filter_map(public_bits).find(|bits| fits(algorithm, bits)))
    })?;
    let (signing, derived) = pair.unzip();
    let bits = public.or(derived).ok_or("missing key data: neither pub-key nor priv-key is set")?;
    let verifying = match family {
        AlgorithmFamily::Rsa => DecodingKey::from_rsa_der(&bits),
        AlgorithmFamily::Ec => DecodingKey::from_ec_der(&bits),
        _ => DecodingKey::from_ed_der(&bits),
    };
    Ok((signing, verifying))
}

fn read<T>(
    path: Option<&Path>,
    what: &str,
    parse: impl Fn(&[u8]) -> Result<Option<T>, pem::Error>,
) -> Result<Option<T>, String> {
    let Some(path) = path else { return Ok(None) };
    let file = std::fs::read(path).map_err(|error| format!("cannot read {}: {error}", path.display()))?;
    let parsed = parse(&file).map_err(|error| format!("{} does not hold {what}: {error}", path.display()))?;
    let parsed = parsed.ok_or_else(|| format!("{} does not hold {what}", path.display()))?;
    Ok(Some(parsed))
}

/// Returns a private key in the form that `jsonwebtoken` needs, and the bits of its public key.
fn key_pair(algorithm: Algorithm, der: &[u8]) -> Option<(EncodingKey, Vec<u8>)> {
    let curve = match algorithm {
        Algorithm::ES256 => &ECDSA_P256_SHA256_FIXED_SIGNING,
        Algorithm::ES384 => &ECDSA_P384_SHA384_FIXED_SIGNING,
        Algorithm::EdDSA => {
            let pair = Ed25519KeyPair::from_pkcs8(der).ok()?;
            return Some((EncodingKey::from_ed_der(der), pair.public_key().as_ref().to_vec()));
        }
        _ => {
            let pkcs1 = unwrap_pkcs8(der).unwrap_or(der);
            let pair = RsaKeyPair::from_der(pkcs1).ok()?;
            return Some((EncodingKey::from_rsa_der(pkcs1), pair.public_key().as_ref().to_vec()));
        }
    };
    let pair = EcdsaKeyPair::from_private_key_der(curve, der).ok()?;
    let pkcs8 = pair.to_pkcs8v1().ok()?;
    Some((EncodingKey::from_ec_der(pkcs8.as_ref()), pair.public_key().as_ref().to_vec()))
}

/// Returns the third field of a PKCS #8 document, if the second is an algorithm identifier.
fn unwrap_pkcs8(der: &[u8]) -> Option<&[u8]> {
    let (_, document) = parse_der(der).ok()?;
    let fields = document.as_sequence().ok()?;
    fields.get(1)?.as_sequence().ok()?;
    fields.get(2)?.as_slice().ok()
}

fn public_bits(block: &Block) -> Option<Vec<u8>> {
    let bits = |info: &SubjectPublicKeyInfo<'_>| info.subject_public_key.data.to_vec();
    match block.label.as_str() {
        _ if block.kind() == Kind::Certificate => {
            Some(bits(X509Certificate::from_der(&block.der).ok()?.1.public_key()))
        }
        "RSA PUBLIC KEY" => Some(block.der.clone()),
        _ => Some(bits(&SubjectPublicKeyInfo::from_der(&block.der).ok()?.1)),
    }
}

/// Whether `bits` have the shape of a public key for `algorithm`, so that a wrong file fails at startup.
fn fits(algorithm: Algorithm, bits: &[u8]) -> bool {
    match algorithm {
        Algorithm::ES256 => bits.len() == 65,
        Algorithm::ES384 => bits.len() == 97,
        Algorithm::EdDSA => bits.len() == 32,
        _ => RSAPublicKey::from_der(bits).is_ok_and(|(_, key)| key.modulus.len() >= 2048 / 8),
    }
}
