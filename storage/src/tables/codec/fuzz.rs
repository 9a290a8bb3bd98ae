//! The fuzz target of the decoders that lie behind a checksum, which random bytes would never pass.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use zstd::zstd_safe::DDict;

use super::{Decoder, Encoder};
use crate::encoding::{Encoding, KEY_BYTES, Keyring};
use crate::revision::Revision;
use crate::tables::schema::envelope;
use crate::tables::schema::row::{Compressed, Stored};
use crate::tables::{Meta, Row};

/// Decodes `bytes` as a state record, a dictionary and a frame, and as changes to a stored row.
///
/// # Panics
/// If a decoder panics, exceeds a stated length, or accepts an encrypted row that was changed.
pub fn decode_stored(bytes: &[u8]) {
    let [mode, stated, place, rest @ ..] = bytes else {
        return;
    };
    let keys = Keyring::new(&[[1; KEY_BYTES]], mode & 1 == 1);
    let covered = [&5_u32.to_be_bytes(), rest].concat();
    let record = [&crc32fast::hash(&covered).to_be_bytes()[..], &covered].concat();
    drop(envelope::decode(&record, &keys, Path::new("db")));

    let mut encoder = Encoder::new(&Encoding::new(true, keys));
    encoder.ignore_level();
    encoder.begin(&Meta::default());
    let revision = Revision::new(2, 0);
    let row = Row { kv: Bytes::from(rest[..rest.len().min(4096)].repeat(4)), ..Row::default() };
    let packed = encoder.pack(&[(revision, Arc::new(row.clone()))]).remove(0);
    let mut decoder = Decoder::clone(&encoder.decoder());
    decoder.dictionaries.extend(DDict::try_create(rest).map(|dictionary| (1, Arc::new(dictionary))));
    let decode = |head, payload: &[u8]| decoder.row(revision, Stored { head, payload: payload.into() }, None);
    assert_eq!(decode(packed.head, &packed.payload), Some(row));

    let (mut head, mut payload) = (packed.head, packed.payload.to_vec());
    if mode & 2 != 0 {
        head.compressed =
            Some(Compressed { dictionary: mode >> 6, plain_bytes: u32::from(*stated) << (mode >> 3 & 7) });
    }
    if mode & 4 != 0 {
        payload = rest.to_vec();
    } else if let Some(byte) = payload.get_mut(usize::from(*place)) {
        *byte ^= stated;
    }
    if let Some(found) = decode(head, &payload) {
        assert_eq!(found.kv.len(), head.plain_bytes(payload.len()));
        let is_unchanged = head == packed.head && payload == packed.payload;
        assert!(is_unchanged || head.key_slot.is_none(), "a forgery was accepted");
    }
}
