//! The simple token: `revision u64 | expiry in ms u64 | user name | HMAC-SHA-256`, big-endian, in
//! URL-safe base64. The revision is the user's `valid_from`, and the expiry is a reading of a token clock
//! (`clocks.rs`).
//!
//! The MAC's key is the HMAC of the user's password hash under the replicated key. A copy of the state
//! therefore cannot sign for a user whose password has changed since.

use std::time::Duration;

use aws_lc_rs::hmac::{self, HMAC_SHA256};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Buf;
use kelson_shared::rpc::errors::{ClientError, Code};
use kelson_storage::auth::{Actor, Auth, Secret};

use super::{Verified, password_hash};
use crate::security::auth::now::millis;

/// Bytes of the key, and of the MAC.
const MAC_BYTES: usize = 32;

/// Draws a key from the operating system's random numbers.
pub(crate) fn new_token_key() -> Result<Secret, ClientError> {
    let mut key = [0; MAC_BYTES];
    aws_lc_rs::rand::fill(&mut key)
        .map_err(|_| ClientError::other(Code::Internal, "auth: cannot draw a token key"))?;
    Ok(Secret::new(&key))
}

/// Returns the key of the MAC for a user with the password hash `hash`, under the cluster's key `replicated`.
fn key_for(replicated: &Secret, hash: &Secret) -> hmac::Key {
    let key = hmac::Key::new(HMAC_SHA256, replicated.expose());
    let bound = hmac::sign(&key, hash.expose());
    hmac::Key::new(HMAC_SHA256, bound.as_ref())
}

/// Signs a token; `None` if `auth` has no key, or no password for `name`.
pub(super) fn issue(auth: &Auth, name: &str, expires: Duration) -> Option<String> {
    let key = key_for(auth.token_key()?, password_hash(auth, name)?);
    let revision = auth.user(name)?.valid_from;
    let expires = millis(expires);
    let mut token = [&revision.to_be_bytes(), &expires.to_be_bytes(), name.as_bytes()].concat();
    let mac = hmac::sign(&key, &token);
    token.extend_from_slice(mac.as_ref());
    Some(URL_SAFE_NO_PAD.encode(token))
}

/// Returns the content of a token that is signed with `key`.
pub(super) fn verify(auth: &Auth, key: &Secret, token: &[u8]) -> Option<Verified> {
    let token = URL_SAFE_NO_PAD.decode(token).ok()?;
    let (content, mac) = token.split_last_chunk::<MAC_BYTES>()?;
    let mut fields = content;
    let (revision, expires) = (fields.try_get_u64().ok()?, fields.try_get_u64().ok()?);
    let name = str::from_utf8(fields).ok()?;
    let hash = password_hash(auth, name)?;
    hmac::verify(&key_for(key, hash), content, mac).ok()?;
    Some(Verified {
        actor: Actor { name: name.into(), revision },
        expires: Duration::from_millis(expires),
        hash: Some(hash.clone()),
        key: Some(key.clone()),
    })
}

pub(super) fn claimed_revision(token: &[u8]) -> Option<u64> {
    URL_SAFE_NO_PAD.decode(token).ok()?.as_slice().try_get_u64().ok()
}
