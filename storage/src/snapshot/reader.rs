//! [`ImageReader`]: verifies the frames of a snapshot and builds a new database file from them.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::{Buf, Bytes, BytesMut};

use super::{
    DICTIONARY, END, FRAME_HEADER_BYTES, LEASE, MAGIC, RECORD_BYTES_MAX, RECORD_HEADER_BYTES, ROW, STATE,
    STREAM_HEADER_BYTES, Version, advance,
};
use crate::disk::Disk;
use crate::error::Fault;
use crate::limits::SNAPSHOT_FRAME_BYTES;
use crate::revision::Revision;
use crate::store::IndexCollector;
use crate::tables::schema::fields::Fields;
use crate::tables::schema::lease::decode_ttls;
use crate::tables::schema::meta::{self, BadMeta};
use crate::tables::{BatchLoader, Dictionary, Meta, Tables};

/// Bytes of records that are collected before they are written to the new file.
const WRITE_BYTES: usize = 2 * 1024 * 1024;

/// Bytes of the new file's pages that are cached. Rows are only appended, so the cache need only hold the
/// pages of one write.
const CACHE_BYTES: usize = 5 * WRITE_BYTES;

/// Most rows that are collected. In memory, a small row takes several times the bytes of its record.
const WRITE_ROWS_MAX: usize = 8 * 1024;

/// Builds a database from an image, in a file of its own, and refuses what is not exactly one image.
///
/// Nothing else is touched. Dropped before [`ImageReader::finish`] has succeeded, it removes its file.
pub struct ImageReader {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    /// Gone when the file is closed.
    loader: Option<BatchLoader>,
    /// Whether [`ImageReader::collect_index`] was called.
    collects_index: bool,
    /// What the rows so far contribute to the index, if that is collected.
    index: Option<IndexCollector>,
    finished: bool,
    frames: u32,
    crc: u32,
    /// Bytes of the stream that have been parsed.
    parsed: u64,
    /// Checked and not parsed: less than one record, once a frame has been dealt with.
    pending: BytesMut,
    /// The state record, once it has come.
    state: Option<State>,
    leases: u64,
    rows: u64,
    newest_row: Option<Revision>,
    ended: bool,
}

/// What the state record announces.
struct State {
    leases: u64,
    rows: u64,
}

impl ImageReader {
    /// Starts a database file at `temporary`, a name from [`super::temporary_beside`].
    pub fn create(disk: Arc<dyn Disk>, temporary: &Path) -> Result<Self, Fault> {
        let mut reader = Self {
            disk,
            path: temporary.to_owned(),
            loader: None,
            collects_index: false,
            index: None,
            finished: false,
            frames: 0,
            crc: 0,
            parsed: 0,
            pending: BytesMut::new(),
            state: None,
            leases: 0,
            rows: 0,
            newest_row: None,
            ended: false,
        };
        let tables = Tables::create_with_cache(Arc::clone(&reader.disk), temporary, CACHE_BYTES)?;
        reader.loader = Some(BatchLoader::new(tables)?);
        Ok(reader)
    }

    /// Writes the rows on a second thread, while [`ImageReader::feed`] takes the next ones. Dropping the
    /// reader then waits for the write in progress.
    pub fn write_in_background(&mut self) {
        if let Some(loader) = &mut self.loader {
            loader.write_in_background();
        }
    }

    /// Collects the key index from the arriving rows, for [`ImageReader::finish`]. It must be
    /// called before the first frame. The index takes memory in proportion to the keys, so only a member
    /// without an index of its own should ask for it.
    pub fn collect_index(&mut self) {
        self.collects_index = true;
    }

    /// Takes the next frame.
    ///
    /// # Errors
    /// [`Fault::Damaged`] if it is not the next frame of an image, [`Fault::Unusable`] if a later version
    /// made it, and whatever writing fails with. After an error the reader must be dropped.
    pub fn feed(&mut self, mut frame: Bytes) -> Result<(), Fault> {
        if !(FRAME_HEADER_BYTES + 1..=SNAPSHOT_FRAME_BYTES).contains(&frame.len()) {
            return Err(self.refused("invalid frame size"));
        }
        let number = frame.get_u32();
        let crc = frame.get_u32();
        if number != self.frames || crc != advance(self.crc, number, &frame) {
            return Err(self.refused("frame checksum mismatch"));
        }
        self.frames += 1;
        self.crc = crc;
        self.pending.extend_from_slice(&frame);
        while self.take_record()? {}
        Ok(())
    }

    /// Ends the image: checks that it is whole, makes the file durable and closes it. Returns the state it
    /// holds, and what [`ImageReader::collect_index`] has collected. [`super::install()`] puts it in place.
    ///
    /// # Errors
    /// [`Fault::Damaged`] if the end is missing, and whatever writing fails with. The file is removed then.
    pub fn finish(mut self) -> Result<(Meta, Option<IndexCollector>), Fault> {
        if !self.ended || !self.pending.is_empty() {
            return Err(self.refused("the end record is missing"));
        }
        crate::fail_point!("raftBeforeSaveSnap");
        let meta = self.loader.take().expect("taken only here").close()?;
        crate::fail_point!("raftAfterSaveSnap");
        self.finished = true;
        Ok((meta, self.index.take()))
    }

    /// Takes one record, or the header, off what is pending; false if there is none that is whole.
    fn take_record(&mut self) -> Result<bool, Fault> {
        if self.parsed == 0 {
            return self.take_header();
        }
        let Some(mut header) = self.pending.get(..RECORD_HEADER_BYTES) else {
            return Ok(false);
        };
        let kind = header.get_u8();
        let body_bytes = header.get_u32() as usize;
        if body_bytes > RECORD_BYTES_MAX {
            return Err(self.refused("a record is too long"));
        }
        let record_bytes = RECORD_HEADER_BYTES + body_bytes;
        if self.pending.len() < record_bytes {
            return Ok(false);
        }
        let body = self.pending.split_to(record_bytes).freeze();
        self.record(kind, &body[RECORD_HEADER_BYTES..])?;
        self.parsed += record_bytes as u64;
        let (rows, bytes) = self.loader().unwritten();
        if bytes >= WRITE_BYTES || rows >= WRITE_ROWS_MAX {
            self.loader().write()?;
        }
        Ok(true)
    }

    fn take_header(&mut self) -> Result<bool, Fault> {
        if self.pending.len() < STREAM_HEADER_BYTES {
            return Ok(false);
        }
        let mut header = self.pending.split_to(STREAM_HEADER_BYTES);
        if header[..MAGIC.len()] != MAGIC {
            return Err(self.refused("not a snapshot: wrong magic"));
        }
        header.advance(MAGIC.len());
        let version = header.get_u32();
        if ![Version::PlainRows as u32, Version::StoredRows as u32].contains(&version) {
            return Err(self.other_version("stream", version));
        }
        self.parsed = STREAM_HEADER_BYTES as u64;
        Ok(true)
    }

    fn record(&mut self, kind: u8, body: &[u8]) -> Result<(), Fault> {
        let taken = match kind {
            STATE => self.state_record(body)?,
            LEASE => self.lease_record(body),
            DICTIONARY => self.dictionary_record(body),
            ROW => self.row_record(body),
            END => self.end_record(body),
            _ => None,
        };
        taken.ok_or_else(|| self.refused("a record is malformed or out of order"))
    }

    fn state_record(&mut self, body: &[u8]) -> Result<Option<()>, Fault> {
        if self.state.is_some() {
            return Ok(None);
        }
        match meta::decode(body) {
            Ok((meta, counts)) => {
                self.index = self.collects_index.then(|| IndexCollector::new(&meta));
                self.loader().set_state(meta);
                self.state = Some(State { leases: counts.leases, rows: counts.rows });
                Ok(Some(()))
            }
            Err(BadMeta::Damaged) => Ok(None),
            Err(BadMeta::Newer(version)) => Err(self.other_version("data", version)),
        }
    }

    fn lease_record(&mut self, body: &[u8]) -> Option<()> {
        if self.ended || self.state.is_none() || self.rows > 0 {
            return None;
        }
        let mut fields = Fields(body);
        let (lease, remaining) = decode_ttls(fields.i64()?, fields)?;
        self.loader().add_lease(lease, remaining);
        self.leases += 1;
        Some(())
    }

    fn dictionary_record(&mut self, body: &[u8]) -> Option<()> {
        if self.ended || self.state.is_none() || self.rows > 0 {
            return None;
        }
        let (&number, content) = body.split_first()?;
        self.loader().add_dictionary(Dictionary { number, content: content.to_vec() })
    }

    fn row_record(&mut self, body: &[u8]) -> Option<()> {
        if self.ended || self.state.is_none() {
            return None;
        }
        let (key, value) = body.split_first_chunk::<{ Revision::ENCODED_BYTES }>()?;
        let revision = Revision::from_bytes(*key);
        if self.newest_row.is_some_and(|newest| newest >= revision) {
            return None;
        }
        let row = self.loader.as_mut()?.add_row(revision, value)?;
        if let Some(index) = &mut self.index
            && index.push(revision, row).is_err()
        {
            // The store then reads the rows from the file, and reports the one that is wrong.
            self.index = None;
        }
        self.newest_row = Some(revision);
        self.rows += 1;
        Some(())
    }

    fn end_record(&mut self, body: &[u8]) -> Option<()> {
        let announced = self.state.as_ref()?;
        let mut fields = Fields(body);
        let counts = (fields.u64()?, fields.u64()?);
        let whole = !self.ended
            && counts == (self.leases, self.rows)
            && counts == (announced.leases, announced.rows)
            && fields.u64()? == self.parsed;
        fields.end()?;
        self.ended = whole;
        whole.then_some(())
    }

    fn loader(&mut self) -> &mut BatchLoader {
        self.loader.as_mut().expect("taken only at the end")
    }

    fn refused(&self, why: &str) -> Fault {
        crate::cover!("snapshot_refused");
        let what = format!("snapshot rejected at frame {}: {why}", self.frames);
        Fault::damaged(&self.path, self.parsed, what)
    }

    fn other_version(&self, what: &str, version: u32) -> Fault {
        Fault::Unusable {
            path: self.path.clone(),
            what: format!(
                "snapshot rejected: unsupported {what} format {version}; use a version that supports it"
            ),
        }
    }
}

impl Drop for ImageReader {
    fn drop(&mut self) {
        if !self.finished {
            drop(self.loader.take());
            // Best effort: the next start removes what is left.
            let _ = self.disk.remove(&self.path);
        }
    }
}
