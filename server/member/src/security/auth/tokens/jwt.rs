//! JSON Web Tokens with etcd's claims: `username`, `revision` and `exp`.
//!
//! A token that a member issues also has the claim `binding`, a digest of the user's password hash. So a
//! login on a clone that shares the key files gives no access to a cluster with another password. A token
//! without the claim is accepted, because etcd and external issuers do not know it.

use std::path::Path;
use std::time::Duration;

use aws_lc_rs::digest::{SHA256, digest};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jsonwebtoken::{Algorithm, DecodingKey, EncodingKey, Header, Validation};
use kelson_storage::auth::{Actor, Auth, NAME_BYTES_MAX, Secret};
use serde_json::{Value, json};

use super::{Verified, jwt_keys, password_hash};

/// The keys of one algorithm. A token of any other is rejected.
pub(super) struct Jwt {
    algorithm: Algorithm,
    /// `None` if this member only verifies tokens.
    signing: Option<EncodingKey>,
    verifying: DecodingKey,
    validation: Validation,
}

impl Jwt {
    /// Reads the keys, and checks that they belong together.
    pub(crate) fn load(
        method: &str,
        public_key: Option<&Path>,
        private_key: Option<&Path>,
    ) -> Result<Self, String> {
        let algorithm: Algorithm = method.parse().map_err(|_| {
            format!("sign-method {method:?} is not one of HS, RS or PS with 256, 384 or 512, ES256, ES384 and EdDSA")
        })?;
        let (signing, verifying) = jwt_keys::load(algorithm, public_key, private_key)?;
        let mut validation = Validation::new(algorithm);
        // `verify` checks the times against its caller's clock. As in etcd, `exp` is optional and `aud` is
        // ignored.
        (validation.validate_exp, validation.validate_aud) = (false, false);
        validation.required_spec_claims.clear();
        let jwt = Self { algorithm, signing, verifying, validation };
        let probe = jwt.sign(&json!({}));
        if jwt.signing.is_some() && probe.is_none_or(|probe| jwt.claims(probe.as_bytes()).is_none()) {
            return Err("public and private keys don't match".to_owned());
        }
        Ok(jwt)
    }

    /// Signs a token for the user `name` with the password hash `hash`; `None` without a private key.
    pub(crate) fn issue(
        &self,
        name: &str,
        hash: &Secret,
        revision: u64,
        expires: Duration,
    ) -> Option<String> {
        self.sign(&json!({
            "username": name,
            "revision": revision,
            "exp": expires.as_secs(),
            "binding": binding(hash),
        }))
    }

    fn sign(&self, claims: &Value) -> Option<String> {
        jsonwebtoken::encode(&Header::new(self.algorithm), claims, self.signing.as_ref()?).ok()
    }

    /// Returns the claims of an authentic token.
    fn claims(&self, token: &[u8]) -> Option<Value> {
        let decoded = jsonwebtoken::decode(token, &self.verifying, &self.validation);
        Some(decoded.ok()?.claims)
    }

    /// Returns the content of a token that is authentic, has etcd's claims, has begun to be valid, and is not
    /// bound to another password than the one in `auth`.
    pub(crate) fn verify(&self, auth: &Auth, token: &[u8], now: Duration) -> Option<Verified> {
        let claims = self.claims(token)?;
        let time = |name, absent| match claims.get(name) {
            Some(seconds) => Duration::try_from_secs_f64(seconds.as_f64()?).ok(),
            None => Some(absent),
        };
        let name = claims["username"].as_str().filter(|name| (1..=NAME_BYTES_MAX).contains(&name.len()))?;
        let hash = match claims.get("binding") {
            Some(claimed) => {
                Some(password_hash(auth, name).filter(|hash| *claimed == binding(hash))?.clone())
            }
            None => None,
        };
        let verified = Verified {
            actor: Actor { name: name.into(), revision: revision_of(&claims)? },
            expires: time("exp", Duration::MAX)?,
            hash,
            key: None,
        };
        (time("nbf", Duration::ZERO)? <= now).then_some(verified)
    }
}

/// Returns the claim `binding`. It does not help to guess the password, because the hash has a secret salt of
/// 128 bits.
fn binding(hash: &Secret) -> String {
    URL_SAFE_NO_PAD.encode(digest(&SHA256, hash.expose()))
}

pub(super) fn claimed_revision(token: &[u8]) -> Option<u64> {
    revision_of(&jsonwebtoken::dangerous::insecure_decode_claims(token).ok()?)
}

fn revision_of(claims: &Value) -> Option<u64> {
    claims["revision"].as_f64().map(|revision| revision as u64)
}
