//! [`Keyring`]: the keys of encryption at rest, and authenticated encryption with them.
//!
//! The cipher is AES-256-GCM-SIV (RFC 8452), with a nonce that is the position of the data. Positions repeat
//! when a write is lost or a directory is copied, and a repeated nonce then reveals only whether two messages
//! are equal. Each [`Purpose`] has its own key, derived with HKDF-SHA256 (RFC 5869).

use std::fmt;
use std::path::Path;
use std::sync::Arc;

use aws_lc_rs::aead::{AES_256_GCM_SIV, Aad, LessSafeKey, Nonce, UnboundKey};
use aws_lc_rs::{digest, hkdf};

use crate::error::Fault;

/// Bytes of a key.
pub const KEY_BYTES: usize = 32;

/// Most keys in a [`Keyring`].
pub const KEYS_MAX: usize = 64;

/// Bytes that encryption adds to a message.
pub(crate) const TAG_BYTES: usize = 16;

/// The public name of a key: the first 8 bytes of its SHA-256. It is shown in hexadecimal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyId(pub(crate) u64);

impl fmt::Display for KeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// The kind of a message.
#[derive(Clone, Copy)]
pub(crate) enum Purpose {
    Row,
    State,
    Dictionary,
    LogEntry,
    IndexFrame,
    Segment,
}

/// The HKDF `info` of each [`Purpose`], in the same order.
const LABELS: [&str; 6] = ["row", "state", "dictionary", "log entry", "index frame", "archive segment"];

/// One key, ready for each [`Purpose`].
pub(crate) struct Key {
    id: KeyId,
    ciphers: [LessSafeKey; LABELS.len()],
}

impl Key {
    fn new(secret: &[u8; KEY_BYTES]) -> Self {
        let digest = digest::digest(&digest::SHA256, secret);
        let id = digest.as_ref().first_chunk().expect("SHA-256 has 32 bytes");
        let root = hkdf::Salt::new(hkdf::HKDF_SHA256, b"kelson").extract(secret);
        let derive = |label: &str| {
            let info = [label.as_bytes()];
            let derived = root.expand(&info, &AES_256_GCM_SIV);
            LessSafeKey::new(UnboundKey::from(derived.expect("HKDF can derive 32 bytes")))
        };
        Self { id: KeyId(u64::from_be_bytes(*id)), ciphers: LABELS.map(derive) }
    }

    pub(crate) fn id(&self) -> KeyId {
        self.id
    }

    /// Encrypts `message` and appends the tag, which also covers `context`. `position` is the nonce.
    pub(crate) fn seal(&self, purpose: Purpose, position: (u64, u32), context: &[u8], message: &mut Vec<u8>) {
        self.ciphers[purpose as usize]
            .seal_in_place_append_tag(nonce(position), Aad::from(context), message)
            .expect("a message is far below the cipher's limit of 64 GiB");
    }

    /// Returns the plaintext of `sealed`, or `None` unless [`Key::seal`] produced it with the same arguments.
    pub(crate) fn open(
        &self,
        purpose: Purpose,
        position: (u64, u32),
        context: &[u8],
        mut sealed: Vec<u8>,
    ) -> Option<Vec<u8>> {
        let opened =
            self.ciphers[purpose as usize].open_in_place(nonce(position), Aad::from(context), &mut sealed);
        let length = opened.ok()?.len();
        sealed.truncate(length);
        Some(sealed)
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Key({})", self.id)
    }
}

fn nonce((high, low): (u64, u32)) -> Nonce {
    let mut bytes = [0; 12];
    bytes[..8].copy_from_slice(&high.to_be_bytes());
    bytes[8..].copy_from_slice(&low.to_be_bytes());
    Nonce::assume_unique_for_key(bytes)
}

/// The keys that can read a member's files. The default has none.
#[derive(Clone, Debug, Default)]
pub struct Keyring {
    keys: Arc<[Arc<Key>]>,
    encrypts: bool,
}

impl Keyring {
    /// Returns a keyring with `secrets`, newest first. New data is encrypted with the first if `encrypts` is
    /// set, and is otherwise stored as plaintext.
    ///
    /// # Panics
    /// If there are more than [`KEYS_MAX`] secrets.
    pub fn new(secrets: &[[u8; KEY_BYTES]], encrypts: bool) -> Self {
        assert!(secrets.len() <= KEYS_MAX, "too many keys");
        Self { keys: secrets.iter().map(|secret| Arc::new(Key::new(secret))).collect(), encrypts }
    }

    /// Returns the ids of all keys, newest first.
    pub fn ids(&self) -> impl Iterator<Item = KeyId> {
        self.keys.iter().map(|key| key.id)
    }

    /// Returns the id of the key that encrypts new data, or `None` if that is stored as plaintext.
    pub fn active_id(&self) -> Option<KeyId> {
        self.active().map(|key| key.id)
    }

    pub(crate) fn active(&self) -> Option<&Arc<Key>> {
        if self.encrypts { self.keys.first() } else { None }
    }

    /// Encrypts the `file` of the archive that has `name` and begins at the log index `index`, for the
    /// member's own disk. The result begins with the key's id. It is `None` if new data is not encrypted.
    pub fn seal_segment(&self, name: &str, index: u64, file: &[u8]) -> Option<Vec<u8>> {
        let key = self.active()?;
        let mut message = file.to_vec();
        key.seal(Purpose::Segment, (index, 0), name.as_bytes(), &mut message);
        Some([&key.id.0.to_be_bytes()[..], &message].concat())
    }

    /// Reverses [`Keyring::seal_segment`]; `None` if the key is missing, or `sealed` was changed.
    pub fn open_segment(&self, name: &str, index: u64, sealed: &[u8]) -> Option<Vec<u8>> {
        let (id, message) = sealed.split_first_chunk()?;
        let key = self.keys.iter().find(|key| key.id.0 == u64::from_be_bytes(*id))?;
        key.open(Purpose::Segment, (index, 0), name.as_bytes(), message.to_vec())
    }

    /// Returns the key `id`, which the file at `path` needs.
    pub(crate) fn find(&self, id: KeyId, path: &Path) -> Result<Arc<Key>, Fault> {
        let found = self.keys.iter().find(|key| key.id == id);
        found.cloned().ok_or_else(|| {
            let given: Vec<_> = self.ids().map(|id| id.to_string()).collect();
            Fault::MissingKey {
                path: path.to_owned(),
                what: match given.is_empty() {
                    true => format!("it is encrypted with key {id}, and no key was given"),
                    false => {
                        format!("it is encrypted with key {id}, and the keys given are {}", given.join(", "))
                    }
                },
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_opens_only_unchanged_with_its_key_purpose_position_and_context() {
        let (key, other) = (Key::new(&[1; KEY_BYTES]), Key::new(&[2; KEY_BYTES]));
        let mut sealed = b"secret".to_vec();
        key.seal(Purpose::Row, (7, 1), b"head", &mut sealed);
        assert_eq!(sealed.len(), 6 + TAG_BYTES);
        let open = |key: &Key, purpose, position, context: &[u8]| {
            key.open(purpose, position, context, sealed.clone())
        };
        assert_eq!(open(&key, Purpose::Row, (7, 1), b"head").unwrap(), b"secret");
        assert_eq!(open(&other, Purpose::Row, (7, 1), b"head"), None);
        assert_eq!(open(&key, Purpose::State, (7, 1), b"head"), None);
        assert_eq!(open(&key, Purpose::Row, (7, 2), b"head"), None);
        assert_eq!(open(&key, Purpose::Row, (7, 1), b"tail"), None);
        for at in 0..sealed.len() {
            let mut flipped = sealed.clone();
            flipped[at] ^= 1;
            assert_eq!(key.open(Purpose::Row, (7, 1), b"head", flipped), None);
            assert_eq!(key.open(Purpose::Row, (7, 1), b"head", sealed[..at].to_vec()), None);
        }
    }

    #[test]
    fn the_id_is_the_start_of_the_sha256() {
        // head -c 32 /dev/zero | sha256sum
        assert_eq!(Key::new(&[0; KEY_BYTES]).id().to_string(), "66687aadf862bd77");
    }
}
