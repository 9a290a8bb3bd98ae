//! [`Run`] and [`Merge`]: sorted index entries in a compact encoding, and their k-way merge.
//!
//! A run uses the prefix compression and the varints of the index file, so it is smaller than an index of the
//! same keys. A merge frees each chunk once it has read it. The index that recovery builds from the merge can
//! thus reuse that memory, which keeps the peak low.

use std::cmp::Ordering;
use std::collections::binary_heap::PeekMut;
use std::collections::{BinaryHeap, VecDeque};

use bytes::BytesMut;

use super::index_file::{Entry, decode_meta, put_entry};
use crate::key_value::take_varint;
use crate::mvcc::index::{KeyMeta, common_len};

/// Bytes that are allocated and freed at a time. A larger entry gets a chunk of its own.
const CHUNK_BYTES: usize = if cfg!(test) { 128 } else { 32 * 1024 };

/// Maximum size of an entry without its key, in bytes: eight varints.
const NUMBERS_BYTES_MAX: usize = 80;

/// Entries with strictly ascending keys.
#[derive(Default)]
pub(super) struct Run {
    chunks: VecDeque<Vec<u8>>,
    last_key: Vec<u8>,
    entries: usize,
}

impl Run {
    /// Appends an entry whose key is above all others.
    pub(super) fn push(&mut self, key: &[u8], meta: &KeyMeta) {
        let shared = common_len(&self.last_key, key);
        let bytes = key.len() - shared + NUMBERS_BYTES_MAX;
        if self.chunks.back().is_none_or(|last| last.capacity() - last.len() < bytes) {
            self.chunks.push_back(Vec::with_capacity(CHUNK_BYTES.max(bytes)));
        }
        put_entry(self.chunks.back_mut().expect("a chunk has room"), shared, key, meta);
        self.last_key.truncate(shared);
        self.last_key.extend_from_slice(&key[shared..]);
        self.entries += 1;
    }

    /// Returns the number of entries.
    pub(super) fn entries(&self) -> usize {
        self.entries
    }
}

/// Yields the newest entry of each key in several runs, in key order.
pub(super) struct Merge {
    /// The cursor with the lowest key, and among those the newest record, is on top.
    cursors: BinaryHeap<Box<Cursor>>,
    /// The buffer that the next keys share.
    keys: BytesMut,
}

impl Merge {
    /// Starts a merge of `runs`.
    pub(super) fn of(runs: Vec<Run>) -> Self {
        let cursors = runs.into_iter().filter_map(|run| {
            let mut rest = Unread { chunks: run.chunks, offset: 0 };
            let mut key = Vec::new();
            let meta = rest.take(&mut key)?;
            Some(Box::new(Cursor { key, meta, rest }))
        });
        Self { cursors: cursors.collect(), keys: BytesMut::new() }
    }
}

impl Iterator for Merge {
    type Item = Entry;

    fn next(&mut self) -> Option<Entry> {
        let newest = self.cursors.peek()?;
        if self.keys.capacity() < newest.key.len() {
            self.keys = BytesMut::with_capacity(CHUNK_BYTES.max(newest.key.len()));
        }
        self.keys.extend_from_slice(&newest.key);
        let (key, meta) = (self.keys.split().freeze(), newest.meta);
        while let Some(mut top) = self.cursors.peek_mut()
            && top.key == key
        {
            let cursor = &mut **top;
            match cursor.rest.take(&mut cursor.key) {
                Some(meta) => cursor.meta = meta,
                None => drop(PeekMut::pop(top)),
            }
        }
        Some((key, meta))
    }
}

/// The next entry of a run, and the entries that follow it.
struct Cursor {
    key: Vec<u8>,
    meta: KeyMeta,
    rest: Unread,
}

/// The part of a run that has not been decoded. It begins at `offset` in the first chunk.
struct Unread {
    chunks: VecDeque<Vec<u8>>,
    offset: usize,
}

impl Unread {
    /// Decodes the next entry. `key` holds the previous entry's key, and receives the new one.
    fn take(&mut self, key: &mut Vec<u8>) -> Option<KeyMeta> {
        const ENCODED: &str = "`Run::push` has encoded the entry";
        let chunk = self.chunks.front()?;
        let mut rest = &chunk[self.offset..];
        key.truncate(take_varint(&mut rest).expect(ENCODED) as usize);
        let suffix_bytes = take_varint(&mut rest).expect(ENCODED) as usize;
        let (suffix, mut rest) = rest.split_at(suffix_bytes);
        key.extend_from_slice(suffix);
        let meta = decode_meta(&mut rest).expect(ENCODED);
        self.offset = chunk.len() - rest.len();
        if rest.is_empty() {
            self.chunks.pop_front();
            self.offset = 0;
        }
        Some(meta)
    }
}

impl Ord for Cursor {
    fn cmp(&self, other: &Self) -> Ordering {
        (&other.key, self.meta.modified).cmp(&(&self.key, other.meta.modified))
    }
}

impl PartialOrd for Cursor {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Cursor {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Cursor {}
