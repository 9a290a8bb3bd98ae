//! The simple token: `revision u64 | expiry in ms since the Unix epoch u64 | user name | HMAC-SHA-256`, big-endian, in
//! URL-safe base64. The revision is the user's `valid_from`, and the key is replicated state.

use std::time::Duration;

use aws_lc_rs::hmac::{self, HMAC_SHA256};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Buf;
use kelson_storage::auth::{Actor, Secret};

use super::Verified;
use crate::status::{ClientError, Code};

/// Bytes of the key, and of the MAC.
const MAC_BYTES: usize = 32;

/// Draws a key from the operating system's random numbers.
pub fn new_token_key() -> Result<Secret, ClientError> {
    let mut key = [0; MAC_BYTES];
    aws_lc_rs::rand::fill(&mut key)
        .map_err(|_| ClientError::other(Code::Internal, "auth: cannot draw a token key"))?;
    Ok(Secret::new(&key))
}

pub(super) fn issue(key: &Secret, name: &str, revision: u64, expires: Duration) -> String {
    let expires = u64::try_from(expires.as_millis()).unwrap_or(u64::MAX);
    let mut token = [&revision.to_be_bytes(), &expires.to_be_bytes(), name.as_bytes()].concat();
    let mac = hmac::sign(&hmac::Key::new(HMAC_SHA256, key.expose()), &token);
    token.extend_from_slice(mac.as_ref());
    URL_SAFE_NO_PAD.encode(token)
}

pub(super) fn verify(key: &Secret, token: &[u8]) -> Option<Verified> {
    let token = URL_SAFE_NO_PAD.decode(token).ok()?;
    let (mut content, mac) = token.split_last_chunk::<MAC_BYTES>()?;
    hmac::verify(&hmac::Key::new(HMAC_SHA256, key.expose()), content, mac).ok()?;
    let (revision, expires) = (content.try_get_u64().ok()?, content.try_get_u64().ok()?);
    let name = str::from_utf8(content).ok()?.into();
    Some(Verified {
        actor: Actor { name, revision },
        expires: Duration::from_millis(expires),
    })
}

pub(super) fn claimed_revision(token: &[u8]) -> Option<u64> {
    URL_SAFE_NO_PAD.decode(token).ok()?.as_slice().try_get_u64().ok()
}
