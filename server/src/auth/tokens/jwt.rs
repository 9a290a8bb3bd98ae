//! JSON Web Tokens with etcd's claims: `username`, `revision` and `exp`.

use std::path::Path;
use std::time::Duration;

use jsonwebtoken::{Algorithm, DecodingKey, EncodingKey, Header, Validation};
use kelson_storage::auth::{Actor, NAME_BYTES_MAX};
use serde_json::{Value, json};

use super::{Verified, jwt_keys};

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
    pub fn load(method: &str, public_key: Option<&Path>, private_key: Option<&Path>) -> Result<Self, String> {
        let algorithm: Algorithm = method.parse().map_err(|_| {
            format!("sign-method {method:?} is not one of HS, RS or PS with 256, 384 or 512, ES256, ES384 and EdDSA")
        })?;
        let (signing, verifying) = jwt_keys::load(algorithm, public_key, private_key)?;
        let mut validation = Validation::new(algorithm);
        // `verify` checks the times against its caller's clock. As in etcd, `exp` is optional and `aud` is ignored.
        (validation.validate_exp, validation.validate_aud) = (false, false);
        validation.required_spec_claims.clear();
        let jwt = Self {
            algorithm,
            signing,
            verifying,
            validation,
        };
        let probe = jwt.issue("probe", 0, Duration::ZERO);
        if jwt.signing.is_some()
            && probe.is_none_or(|probe| jwt.verify(probe.as_bytes(), Duration::ZERO).is_none())
        {
            return Err("public and private keys don't match".to_owned());
        }
        Ok(jwt)
    }

    /// Signs a token; `None` without a private key.
    pub fn issue(&self, name: &str, revision: u64, expires: Duration) -> Option<String> {
        let claims = json!({ "username": name, "revision": revision, "exp": expires.as_secs() });
        jsonwebtoken::encode(&Header::new(self.algorithm), &claims, self.signing.as_ref()?).ok()
    }

    /// Returns the content of a token that is authentic, has etcd's claims and has begun to be valid.
    pub fn verify(&self, token: &[u8], now: Duration) -> Option<Verified> {
        let claims: Value = jsonwebtoken::decode(token, &self.verifying, &self.validation)
            .ok()?
            .claims;
        let time = |name, absent| match claims.get(name) {
            Some(seconds) => Duration::try_from_secs_f64(seconds.as_f64()?).ok(),
            None => Some(absent),
        };
        let name = claims["username"]
            .as_str()
            .filter(|name| (1..=NAME_BYTES_MAX).contains(&name.len()))?;
        let verified = Verified {
            actor: Actor {
                name: name.into(),
                revision: revision_of(&claims)?,
            },
            expires: time("exp", Duration::MAX)?,
        };
        (time("nbf", Duration::ZERO)? <= now).then_some(verified)
    }
}

pub(super) fn claimed_revision(token: &[u8]) -> Option<u64> {
    revision_of(&jsonwebtoken::dangerous::insecure_decode_claims(token).ok()?)
}

fn revision_of(claims: &Value) -> Option<u64> {
    claims["revision"].as_f64().map(|revision| revision as u64)
}
