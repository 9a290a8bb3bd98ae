//! [`Writer`]: writes an [index file](super) in small steps, while apply continues.
//!
//! The index entries and the recent creations and deletions of keys come from snapshots, which the [`Moment`]
//! holds.
//!
//! The file also stores the *history links*, which point from each record to the previous record of the same
//! key (see [`History`]). The history has no snapshots, so the links are copied from the live state, a few at
//! a time under its lock. That is safe because the links of past revisions never change; they can only be
//! dropped.

use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::{
    CHANGES, ENCRYPTED_VERSION, END, ENTRIES, FORMAT_VERSION, FRAME_BYTES, FRAME_HEADER_BYTES, HEADER, LINKS,
    MAGIC, Moment, checksum, path_beside, position,
};
use crate::disk::{Disk, DiskFile};
use crate::encoding::{Key, Purpose};
use crate::error::Fault;
use crate::key_value::put_varint;
use crate::mvcc::history::History;
use crate::mvcc::index::{IndexRoot, KeyMeta, common_len};
use crate::mvcc::live_changes::LiveChanges;
use crate::revision::Revision;
use crate::sys::discard::discard;
use crate::sys::throttle;
use crate::tables::schema::fields::PutFields;
use crate::tables::{Replaced, install, temporary_beside};

/// Bytes written per step. Each step starts their write-back immediately, so that the final fsync of a large
/// file does not delay the WAL's fsyncs. A larger step would occupy a core for longer than the latency of a
/// put. In tests a step is one or two frames.
const STEP_BYTES: u64 = if cfg!(test) { 64 } else { 128 * 1024 };

/// Size of a file from which its predecessor is freed in steps, in bytes.
const LARGE_BYTES: u64 = if cfg!(test) { 256 * 1024 } else { 16 * 1024 * 1024 };

/// History links copied per acquisition of the state lock.
const LINKS_PER_LOCK: u64 = if cfg!(test) { 2 } else { 1024 };

/// Entries written between two checks of the CPU throttle.
const ENTRIES_PER_YIELD: u64 = 512;

/// An index file in progress. Dropping it early removes its temporary file; if that fails, the next startup
/// does.
pub(crate) struct Writer {
    disk: Arc<dyn Disk>,
    target: PathBuf,
    temporary: PathBuf,
    file: Arc<dyn DiskFile>,
    /// Bytes in the file.
    written: u64,
    frames: u64,
    /// The snapshot of the index that is being written. `revision` is its main revision.
    root: IndexRoot,
    revision: u64,
    section: Section,
    entries: u64,
    /// The first main revision whose links are in the file.
    first_main: u64,
    /// The buffer of the frame being built.
    frame: Vec<u8>,
    key: Option<Arc<Key>>,
    installed: bool,
}

/// A function that calls its argument with the history, under the state lock.
pub(crate) type WithHistory<'a> = dyn FnMut(&mut dyn FnMut(&History)) + 'a;

/// The section that the next step continues, and its position in that section.
enum Section {
    /// The key creations and deletions that remain to be written.
    Changes(LiveChanges),
    /// The index entries, from this key on.
    Entries(Vec<u8>),
    /// The history links, from this main revision on.
    Links(u64),
    Ended,
    /// The file is installed, and the blocks of its predecessor are being freed.
    Installed(Replaced),
}

/// Why the copying of links pauses.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Pause {
    /// The state lock must be released, so that apply does not wait for long.
    Lock,
    /// The next links have been compacted away.
    Gap,
    /// All links up to the file's revision are copied.
    End,
}

impl Writer {
    /// Starts an index file for `database` with the snapshots in `moment`. The database must already be
    /// durable up to their revision, because recovery cannot use an index file that is newer than the
    /// checkpoint.
    pub(crate) fn begin(disk: Arc<dyn Disk>, database: &Path, moment: Moment) -> Result<Self, Fault> {
        let Moment { revision, root, live_changes } = moment;
        let target = path_beside(database);
        let temporary = temporary_beside(&*disk, &target);
        let file = disk.open(&temporary, true).map_err(|source| Fault::io("create", &temporary, source))?;
        let mut writer = Self {
            key: disk.encoding().keys.active().cloned(),
            disk,
            target,
            temporary,
            file,
            written: 0,
            frames: 0,
            root,
            revision,
            section: Section::Changes(live_changes),
            entries: 0,
            first_main: revision + 1,
            frame: Vec::new(),
            installed: false,
        };
        writer.begin_frame();
        writer.frame.extend_from_slice(&MAGIC);
        let version = if writer.key.is_some() { ENCRYPTED_VERSION } else { FORMAT_VERSION };
        writer.frame.put_u32(version);
        writer.frame.put_u64(revision);
        if let Some(key) = &writer.key {
            writer.frame.put_u64(key.id().0);
        }
        writer.end_frame(HEADER)?;
        Ok(writer)
    }

    /// The main revision of the state being written.
    pub(crate) fn revision(&self) -> u64 {
        self.revision
    }

    /// Whether the file is complete and in place, so that the remaining steps only free space.
    pub(crate) fn is_installed(&self) -> bool {
        self.installed
    }

    /// Writes the next part of the file. Returns `true` once the file is installed and its predecessor is
    /// freed. `history` gives brief access to the history.
    ///
    /// # Errors
    /// Any failed system call. The writer is then unusable, and the final name refers to either the previous
    /// file or the complete new one.
    pub(crate) fn step(&mut self, history: &mut WithHistory<'_>) -> Result<bool, Fault> {
        let until = self.written + STEP_BYTES;
        while self.written < until {
            match std::mem::replace(&mut self.section, Section::Ended) {
                Section::Changes(changes) => self.put_changes(changes)?,
                Section::Entries(from) => self.put_entries(&from)?,
                Section::Links(from) => self.put_links(from, history)?,
                Section::Ended => {
                    self.put_end()?;
                    // Without an open handle, the rename would free all blocks of the old file at once.
                    let old = (self.written >= LARGE_BYTES).then(|| self.disk.open(&self.target, false));
                    install(&*self.disk, &self.temporary, &self.target)?;
                    self.installed = true;
                    match old {
                        Some(Ok(old)) => self.section = Section::Installed(Replaced::unused(old)),
                        _ => return Ok(true),
                    }
                }
                Section::Installed(mut old) => {
                    if !old.shrink() {
                        return Ok(true);
                    }
                    self.section = Section::Installed(old);
                    return Ok(false);
                }
            }
        }
        self.file.write_back().map_err(|source| Fault::io("write back", &self.temporary, source))?;
        Ok(false)
    }

    /// Writes one frame with the oldest of `changes`.
    fn put_changes(&mut self, mut changes: LiveChanges) -> Result<(), Fault> {
        self.begin_frame();
        let mut main = changes.complete_after();
        self.frame.put_u64(main);
        while self.frame.len() < FRAME_BYTES
            && let Some(change) = changes.pop()
        {
            put_varint(&mut self.frame, (change.main - main) << 1 | u64::from(change.created));
            put_varint(&mut self.frame, change.key.len() as u64);
            self.frame.extend_from_slice(&change.key);
            main = change.main;
        }
        self.end_frame(CHANGES)?;
        self.section =
            if changes.is_empty() { Section::Entries(Vec::new()) } else { Section::Changes(changes) };
        Ok(())
    }

    /// Writes one frame of entries, from the key `from` on.
    fn put_entries(&mut self, from: &[u8]) -> Result<(), Fault> {
        self.begin_frame();
        let (frame, entries) = (&mut self.frame, &mut self.entries);
        let mut last: Option<Vec<u8>> = None;
        self.root.for_each(from, None, |key, meta| {
            let shared = last.as_ref().map_or(0, |last| common_len(last, key));
            put_entry(frame, shared, key, meta);
            *entries += 1;
            if entries.is_multiple_of(ENTRIES_PER_YIELD) {
                throttle::yield_if_due();
            }
            let last = last.get_or_insert_default();
            last.truncate(shared);
            last.extend_from_slice(&key[shared..]);
            if frame.len() < FRAME_BYTES { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        });
        self.section = match last {
            Some(mut last) => {
                // Appending a zero byte gives the smallest key above the last one written.
                last.push(0);
                self.end_frame(ENTRIES)?;
                Section::Entries(last)
            }
            None => {
                // All entries are written, so release the snapshot. While it exists, apply must copy each
                // index node that it shares with the snapshot before changing that node.
                self.release_root();
                Section::Links(0)
            }
        };
        Ok(())
    }

    /// Releases the index. That frees every node which apply has replaced since the file began, which can be
    /// the whole tree, so another thread does it for a large index.
    fn release_root(&mut self) {
        let root = std::mem::take(&mut self.root);
        let keys = usize::try_from(root.count(&[], None)).unwrap_or(usize::MAX);
        discard(root, keys);
    }

    /// Writes one frame of links, from the main revision `from` on.
    fn put_links(&mut self, mut from: u64, history: &mut WithHistory<'_>) -> Result<(), Fault> {
        const FIRST_MAIN: std::ops::Range<usize> = FRAME_HEADER_BYTES..FRAME_HEADER_BYTES + 8;
        self.begin_frame();
        self.frame.put_u64(0);
        let mut mains = 0;
        let mut pause = Pause::Lock;
        while pause == Pause::Lock && self.frame.len() < FRAME_BYTES {
            throttle::yield_if_due();
            history(&mut |history| {
                let known = history.mains();
                let end = known.end.min(self.revision + 1);
                if known.start > from {
                    // The links from `from` on were compacted, before this file was begun or since. A frame
                    // holds consecutive revisions, so the links after the gap need a new frame.
                    if mains > 0 {
                        pause = Pause::Gap;
                        return;
                    }
                    from = known.start;
                    self.first_main = from.min(self.revision + 1);
                }
                let mut links = 0;
                while from < end && links < LINKS_PER_LOCK {
                    links += put_links_of(&mut self.frame, history, from);
                    from += 1;
                    mains += 1;
                }
                if from >= end {
                    pause = Pause::End;
                }
            });
        }
        if mains > 0 {
            let first = from - mains;
            self.frame[FIRST_MAIN].copy_from_slice(&first.to_be_bytes());
            self.end_frame(LINKS)?;
        }
        self.section = match pause {
            Pause::End => Section::Ended,
            Pause::Lock | Pause::Gap => Section::Links(from),
        };
        Ok(())
    }

    fn put_end(&mut self) -> Result<(), Fault> {
        self.begin_frame();
        self.frame.put_u64(self.revision);
        self.frame.put_u64(self.entries);
        self.frame.put_u64(self.first_main);
        self.end_frame(END)
    }

    fn begin_frame(&mut self) {
        self.frame.clear();
        self.frame.resize(FRAME_HEADER_BYTES, 0);
    }

    /// Encrypts the buffered frame if there is a key, fills in its header, and appends it to the file.
    fn end_frame(&mut self, kind: u8) -> Result<(), Fault> {
        if kind != HEADER
            && let Some(key) = &self.key
        {
            let mut payload = self.frame.split_off(FRAME_HEADER_BYTES);
            key.seal(Purpose::IndexFrame, position(self.revision, self.frames), &[kind], &mut payload);
            self.frame.append(&mut payload);
        }
        let (head, payload) = self.frame.split_at_mut(FRAME_HEADER_BYTES);
        let length = u32::try_from(payload.len()).expect("a frame ends with the entry that fills it");
        head[0] = kind;
        head[4..8].copy_from_slice(&length.to_be_bytes());
        let first_eight = *head.first_chunk().expect("a head has 12 bytes");
        let checksum = checksum(self.frames, first_eight, payload);
        head[8..].copy_from_slice(&checksum.to_be_bytes());
        self.file
            .write_all_at(&self.frame, self.written)
            .map_err(|source| Fault::io("write", &self.temporary, source))?;
        self.written += self.frame.len() as u64;
        self.frames += 1;
        Ok(())
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        self.release_root();
        if !self.installed {
            // If the removal fails, the next startup removes the file.
            let _ = self.disk.remove(&self.temporary);
        }
    }
}

/// Appends the entry of `key`, whose first `shared` bytes are those of the previous entry's key.
pub(crate) fn put_entry(frame: &mut Vec<u8>, shared: usize, key: &[u8], meta: &KeyMeta) {
    let rest = &key[shared..];
    put_varint(frame, shared as u64);
    put_varint(frame, rest.len() as u64);
    frame.extend_from_slice(rest);
    put_varint(frame, meta.create);
    put_varint(frame, meta.modified.main);
    put_varint(frame, meta.modified.sub.into());
    put_varint(frame, meta.version);
    put_varint(frame, meta.lease.cast_unsigned());
    put_varint(frame, u64::from(meta.bytes) << 1 | u64::from(meta.live));
}

/// Appends the links of one main revision and returns how many there are.
fn put_links_of(frame: &mut Vec<u8>, history: &History, main: u64) -> u64 {
    let links = history.links(main);
    put_varint(frame, links);
    for sub in 0..links {
        // The history has fewer than 2^32 links of one revision.
        let revision = Revision::new(main, sub as u32);
        match history.previous(revision) {
            Some(previous) => {
                put_varint(frame, main - previous.main + 1);
                put_varint(frame, previous.sub.into());
            }
            None => put_varint(frame, 0),
        }
    }
    links
}
