//! [`Reader`]: parses and validates an [index file](super), whose format is described there.
//!
//! The file is only a cache, so every problem with it, even an I/O error, is reported as [`Unfit`]. Recovery
//! then reads all rows instead.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;

use super::{
    CHANGES, ENCRYPTED_VERSION, END, ENTRIES, FORMAT_VERSION, FRAME_HEADER_BYTES, HEADER, LINKS, MAGIC,
    checksum, path_beside, position,
};
use crate::disk::{Disk, DiskFile};
use crate::encoding::{Key, KeyId, Purpose};
use crate::key_value::take_varint;
use crate::mvcc::history::History;
use crate::mvcc::index::KeyMeta;
use crate::mvcc::live_changes::LiveChanges;
use crate::revision::Revision;
use crate::tables::schema::fields::Fields;

/// A key and its newest record.
pub(crate) type Entry = (Bytes, KeyMeta);

/// Why an index file cannot be used.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("{path}: {why}", path = path.display())]
pub(crate) struct Unfit {
    path: PathBuf,
    why: String,
}

/// An open index file. Its sections must be read in order: changes, entries, links.
pub(crate) struct Reader {
    path: PathBuf,
    file: Arc<dyn DiskFile>,
    length: u64,
    offset: u64,
    frames: u64,
    revision: u64,
    entries: u64,
    /// The last key of the previous frame, for checking that the keys ascend across frames.
    last: Bytes,
    /// A frame that was read ahead and belongs to the next section.
    next: Option<Frame>,
    key: Option<Arc<Key>>,
}

struct Frame {
    kind: u8,
    payload: Vec<u8>,
}

impl Reader {
    /// Opens the index file of the database at `database`, if there is one.
    pub(crate) fn open(disk: &dyn Disk, database: &Path) -> Result<Option<Self>, Unfit> {
        let path = path_beside(database);
        let unfit = |error: std::io::Error| Unfit { path: path.clone(), why: error.to_string() };
        if !disk.try_exists(&path).map_err(unfit)? {
            return Ok(None);
        }
        let file = disk.open(&path, false).map_err(unfit)?;
        let length = file.length().map_err(unfit)?;
        let mut reader = Self {
            path,
            file,
            length,
            offset: 0,
            frames: 0,
            revision: 0,
            entries: 0,
            last: Bytes::new(),
            next: None,
            key: None,
        };
        let header = reader.frame()?;
        let mut fields = Fields(&header.payload);
        let magic = fields.u64().map(u64::to_be_bytes);
        if header.kind != HEADER || magic != Some(MAGIC) {
            return Err(reader.unfit("not an index file: wrong header"));
        }
        let version = fields.u32();
        if !matches!(version, Some(FORMAT_VERSION | ENCRYPTED_VERSION)) {
            return Err(reader.unfit("unsupported format version"));
        }
        reader.revision = fields.u64().ok_or_else(|| reader.unfit("the header is too short"))?;
        if version == Some(ENCRYPTED_VERSION) {
            let id = KeyId(fields.u64().ok_or_else(|| reader.unfit("the header is too short"))?);
            let key = disk.encoding().keys.find(id, &reader.path);
            reader.key = Some(key.map_err(|_| reader.unfit(format!("its key {id} was not given")))?);
        }
        Ok(Some(reader))
    }

    /// The key that the file is encrypted with.
    pub(crate) fn key(&self) -> Option<KeyId> {
        self.key.as_ref().map(|key| key.id())
    }

    /// The main revision of the state in the file.
    pub(crate) fn revision(&self) -> u64 {
        self.revision
    }

    /// Returns the error that rejects this file for the reason `why`.
    pub(crate) fn unfit(&self, why: impl Into<String>) -> Unfit {
        Unfit { path: self.path.clone(), why: why.into() }
    }

    /// Reads the key creations and deletions up to [`Reader::revision`].
    pub(crate) fn live_changes(&mut self) -> Result<LiveChanges, Unfit> {
        let mut changes = None;
        let mut frame = self.frame()?;
        while frame.kind == CHANGES {
            read_changes(&frame.payload, self.revision, &mut changes).ok_or_else(|| self.unreadable())?;
            frame = self.frame()?;
        }
        self.next = Some(frame);
        changes.ok_or_else(|| self.unfit("the changes section is missing"))
    }

    /// Reads the next frame of entries, in key order; empty after the last.
    pub(crate) fn entries(&mut self) -> Result<Vec<Entry>, Unfit> {
        let frame = self.frame()?;
        if frame.kind != ENTRIES {
            self.next = Some(frame);
            return Ok(Vec::new());
        }
        let entries = decode_entries(&frame.payload).ok_or_else(|| self.unreadable())?;
        let mut last = &self.last;
        for (key, _) in &entries {
            if key <= last {
                return Err(self.unfit("keys are not in ascending order"));
            }
            last = key;
        }
        self.last = Bytes::copy_from_slice(last);
        self.entries += entries.len() as u64;
        Ok(entries)
    }

    /// Reads the history up to [`Reader::revision`] and validates the end frame. Must be called after the
    /// last entry. The file does not record which records are deletions.
    pub(crate) fn history(mut self) -> Result<History, Unfit> {
        let mut history = None;
        let mut frame = match self.next.take() {
            Some(frame) => frame,
            None => self.frame()?,
        };
        while frame.kind == LINKS {
            read_links(&frame.payload, self.revision, &mut history).ok_or_else(|| self.unreadable())?;
            frame = self.frame()?;
        }
        let mut end = Fields(&frame.payload);
        let declared = (end.u64(), end.u64(), end.u64());
        let first_main = declared.2.filter(|main| *main <= self.revision + 1);
        let history = history.or_else(|| first_main.map(History::new));
        let found = (self.revision, self.entries, history.as_ref().map(History::first_main));
        match history {
            Some(mut history) if frame.kind == END && declared == (Some(found.0), Some(found.1), found.2) => {
                history.forget_deletions();
                Ok(history)
            }
            _ => Err(self.unfit(format!("the end frame has {declared:?}, but the file holds {found:?}"))),
        }
    }

    /// Returns the next frame, after verifying its checksum and decrypting it.
    fn frame(&mut self) -> Result<Frame, Unfit> {
        if let Some(frame) = self.next.take() {
            return Ok(frame);
        }
        let read = |buffer: &mut [u8], at| {
            let read = self.file.read_exact_at(buffer, at);
            read.map_err(|error| self.unfit(format!("at byte {at}: {error}")))
        };
        let mut head = [0; FRAME_HEADER_BYTES];
        read(&mut head, self.offset)?;
        let mut fields = Fields(&head[4..]);
        let (length, sum) = (fields.u32().unwrap_or(0), fields.u32().unwrap_or(0));
        let payload_at = self.offset + FRAME_HEADER_BYTES as u64;
        // The length is not verified yet. Check it before allocating, because a corrupt one could be 4 GiB.
        if u64::from(length) > self.length.saturating_sub(payload_at) {
            return Err(self.unfit(format!("the frame at byte {} is truncated", self.offset)));
        }
        let mut payload = vec![0; length as usize];
        read(&mut payload, payload_at)?;
        let first_eight = *head.first_chunk().expect("a head has 12 bytes");
        if checksum(self.frames, first_eight, &payload) != sum {
            return Err(self.unfit(format!("the frame at byte {} fails its checksum", self.offset)));
        }
        if let Some(key) = &self.key {
            let opened =
                key.open(Purpose::IndexFrame, position(self.revision, self.frames), &head[..1], payload);
            let forged = || self.unfit(format!("the frame at byte {} fails authentication", self.offset));
            payload = opened.ok_or_else(forged)?;
        }
        self.offset = payload_at + u64::from(length);
        self.frames += 1;
        Ok(Frame { kind: head[0], payload })
    }

    fn unreadable(&self) -> Unfit {
        self.unfit(format!("the frame before byte {} is malformed", self.offset))
    }
}

/// Decodes the entries of one frame, whose keys then share one buffer. Returns `None` if the frame is
/// malformed.
fn decode_entries(mut payload: &[u8]) -> Option<Vec<Entry>> {
    let mut text: Vec<u8> = Vec::with_capacity(2 * payload.len());
    let mut entries = Vec::new();
    let mut last = 0..0;
    while !payload.is_empty() {
        let shared = usize::try_from(take_varint(&mut payload)?).ok()?;
        let rest = usize::try_from(take_varint(&mut payload)?).ok()?;
        let (rest, after) = payload.split_at_checked(rest)?;
        payload = after;
        if shared > last.len() {
            return None;
        }
        let start = text.len();
        text.extend_from_within(last.start..last.start + shared);
        text.extend_from_slice(rest);
        last = start..text.len();
        entries.push((last.clone(), decode_meta(&mut payload)?));
    }
    let text = Bytes::from(text);
    let entry = |(place, meta)| (text.slice(place), meta);
    Some(entries.into_iter().map(entry).collect())
}

/// Decodes the part of an entry that follows its key, and advances `payload` past it.
pub(crate) fn decode_meta(payload: &mut &[u8]) -> Option<KeyMeta> {
    let mut number = || take_varint(payload);
    let create = number()?;
    let modified = Revision::new(number()?, u32::try_from(number()?).ok()?);
    let version = number()?;
    let lease = number()?.cast_signed();
    let bytes_and_live = number()?;
    let bytes = u32::try_from(bytes_and_live >> 1).ok()?;
    Some(KeyMeta {
        create,
        modified,
        version,
        lease,
        // The index stores the size in 31 bits, and would panic on a larger one.
        bytes: (bytes < 1 << 31).then_some(bytes)?,
        live: bytes_and_live & 1 == 1,
    })
}

/// Adds the changes of one frame to `changes`. Returns `None` if the frame is malformed, does not continue
/// the previous frame, or goes beyond the file's `revision`.
fn read_changes(payload: &[u8], revision: u64, changes: &mut Option<LiveChanges>) -> Option<()> {
    let mut fields = Fields(payload);
    let mut main = fields.u64()?;
    let mut payload = fields.0;
    let changes = changes.get_or_insert_with(|| LiveChanges::new(main));
    if main != changes.newest() {
        return None;
    }
    while !payload.is_empty() {
        let step = take_varint(&mut payload)?;
        main = main.checked_add(step >> 1)?;
        let key_bytes = usize::try_from(take_varint(&mut payload)?).ok()?;
        let (key, rest) = payload.split_at_checked(key_bytes)?;
        payload = rest;
        if main > revision {
            return None;
        }
        changes.push(main, key, step & 1 == 1);
    }
    Some(())
}

/// Adds the links of one frame to `history`. Returns `None` if the frame is malformed, overlaps the previous
/// frame, or goes beyond the file's `revision`.
fn read_links(payload: &[u8], revision: u64, history: &mut Option<History>) -> Option<()> {
    let mut fields = Fields(payload);
    let mut main = fields.u64()?;
    let mut payload = fields.0;
    let history = history.get_or_insert_with(|| History::new(main));
    if main < history.mains().end {
        return None;
    }
    while !payload.is_empty() {
        if main > revision {
            return None;
        }
        let links = u32::try_from(take_varint(&mut payload)?).ok()?;
        if links == 0 {
            return None;
        }
        for sub in 0..links {
            let back = take_varint(&mut payload)?;
            let previous = match back.checked_sub(1) {
                Some(back) => Some(Revision::new(
                    main.checked_sub(back)?,
                    u32::try_from(take_varint(&mut payload)?).ok()?,
                )),
                None => None,
            };
            history.push(Revision::new(main, sub), previous);
        }
        main += 1;
    }
    Some(())
}
