//! [`Decoder`]: decrypts and decompresses the rows of one commit.

use std::borrow::Cow;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use zstd::zstd_safe::{CDict, DCtx, DDict, WriteBuf};

use super::{DICTIONARIES_MAX, DICTIONARY_BYTES_MAX, Dictionary, LEVEL};
use crate::encoding::{COMPRESSED_BYTES_MAX, Key, Keyring, Purpose};
use crate::revision::Revision;
use crate::tables::schema::dictionary;
use crate::tables::schema::row::{Compressed, Head, Row, Stored};

/// Bytes of the buffers that the rows of a bulk read share.
const CHUNK_BYTES: usize = 64 * 1024;

thread_local! {
    /// About 100 KiB for each thread that has read a compressed row.
    static CONTEXT: RefCell<DCtx<'static>> = RefCell::new(DCtx::create());
}

/// The keys and dictionaries of one commit. A later commit may give a dictionary's number to another.
#[derive(Clone, Default)]
pub(in crate::tables) struct Decoder {
    pub(in crate::tables) keyring: Keyring,
    /// The key of each slot; `None` stands for plaintext.
    pub(super) slots: Vec<Option<Arc<Key>>>,
    pub(super) dictionaries: BTreeMap<u8, Arc<DDict<'static>>>,
}

impl Decoder {
    /// Returns a decoder that can read the state record alone.
    pub(in crate::tables) fn of_state(keyring: Keyring) -> Self {
        Self { keyring, ..Self::default() }
    }

    /// Returns a decoder for rows that are not encrypted.
    pub(in crate::tables) fn of_plaintext() -> Self {
        Self { slots: vec![None], ..Self::default() }
    }

    /// Adds a dictionary of another database. Returns `None` if no database can have it beside the earlier
    /// ones.
    pub(in crate::tables) fn add_dictionary(
        &mut self,
        Dictionary { number, content }: &Dictionary,
    ) -> Option<()> {
        let fits = *number != 0
            && self.dictionaries.len() <= DICTIONARIES_MAX
            && content.len() <= DICTIONARY_BYTES_MAX;
        // The encoder needs the other form, which zstd checks in its own way.
        fits.then(|| CDict::try_create(content, LEVEL)).flatten()?;
        self.dictionaries.insert(*number, Arc::new(DDict::try_create(content)?)).is_none().then_some(())
    }

    /// Returns the content of dictionary `number` from its table value, or `None` if that is corrupt.
    pub(in crate::tables) fn open_dictionary(&self, number: u8, value: &[u8]) -> Option<Vec<u8>> {
        let (slot, content) = dictionary::decode(number, value)?;
        match self.slots.get(usize::from(slot))? {
            Some(key) => key.open(Purpose::Dictionary, (0, number.into()), &[], content.to_vec()),
            None => Some(content.to_vec()),
        }
    }

    /// Returns the row that `stored` holds, or `None` if it is corrupt. Rows that are decoded with the same
    /// `chunk` share buffers, each of which lives until all its rows are dropped.
    pub(in crate::tables) fn row(
        &self,
        revision: Revision,
        stored: Stored<'_>,
        chunk: Option<&mut BytesMut>,
    ) -> Option<Row> {
        let Stored { head, payload } = self.decrypt(revision, stored)?;
        let kv = match (head.compressed, payload, chunk) {
            (Some(compressed), frame, chunk) => self.decompress(compressed, &frame, chunk)?,
            (None, Cow::Borrowed(kv), Some(chunk)) => {
                make_room(chunk, kv.len());
                chunk.extend_from_slice(kv);
                chunk.split().freeze()
            }
            (None, kv, _) => kv.into_owned().into(),
        };
        Some(head.with_kv(kv))
    }

    /// Returns `stored` without its encryption, or `None` if it is corrupt.
    pub(in crate::tables) fn decrypt<'a>(
        &self,
        revision: Revision,
        Stored { head, payload }: Stored<'a>,
    ) -> Option<Stored<'a>> {
        let payload = match head.key_slot {
            Some(slot) => {
                let key = self.slots.get(usize::from(slot))?.as_ref()?;
                let position = (revision.main, revision.sub);
                Cow::Owned(key.open(Purpose::Row, position, &head.context(), payload.into_owned())?)
            }
            // Without this check, a forged plaintext row would pass in an encrypted file.
            None => self.slots.iter().any(Option::is_none).then_some(payload)?,
        };
        Some(Stored { head: Head { key_slot: None, ..head }, payload })
    }

    /// Decompresses into a buffer of the stated length, which the frame must fill exactly.
    fn decompress(
        &self,
        compressed: Compressed,
        frame: &[u8],
        chunk: Option<&mut BytesMut>,
    ) -> Option<Bytes> {
        let length =
            Some(compressed.plain_bytes as usize).filter(|length| *length <= COMPRESSED_BYTES_MAX)?;
        let fits_chunk = length <= CHUNK_BYTES;
        let (true, Some(chunk)) = (fits_chunk, chunk) else {
            let mut kv = Vec::with_capacity(length);
            let written = self.decompress_into(&mut kv, compressed.dictionary, frame);
            return (written == Some(length)).then(|| kv.into());
        };
        make_room(chunk, length);
        chunk.resize(length, 0);
        let mut kv = chunk.split();
        let written = self.decompress_into(&mut kv[..], compressed.dictionary, frame);
        (written == Some(length)).then(|| kv.freeze())
    }

    /// Decompresses `frame` with the dictionary of that number, and returns the bytes written.
    fn decompress_into(
        &self,
        kv: &mut (impl WriteBuf + ?Sized),
        dictionary: u8,
        frame: &[u8],
    ) -> Option<usize> {
        CONTEXT.with_borrow_mut(|context| match dictionary {
            0 => context.decompress(kv, frame).ok(),
            number => {
                let dictionary = self.dictionaries.get(&number)?;
                context.decompress_using_ddict(kv, frame, dictionary).ok()
            }
        })
    }
}

fn make_room(chunk: &mut BytesMut, bytes: usize) {
    if chunk.capacity() < bytes {
        *chunk = BytesMut::with_capacity(CHUNK_BYTES.max(bytes));
    }
}
