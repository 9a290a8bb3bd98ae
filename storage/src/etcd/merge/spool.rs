//! [`Spool`]: a scratch file for the records of a merge, so that their values need no memory.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

use crate::disk::Keystream;

/// Bytes that are collected before they are written.
const BUFFER_BYTES: usize = if cfg!(test) { 64 } else { 1024 * 1024 };

/// Bytes of superseded records that are tolerated besides as many as the live ones have.
const SLACK_BYTES: u64 = if cfg!(test) { 256 } else { 64 * 1024 * 1024 };

/// Where a record is in a [`Spool`].
#[derive(Clone, Copy, Debug)]
pub(super) struct Place {
    offset: u64,
    pub bytes: usize,
}

/// Records in the order of their arrival. The file takes at most twice their size, plus [`SLACK_BYTES`].
pub(super) struct Spool {
    file: File,
    /// Encrypts the file, because the values may come from an encrypted backup.
    keystream: Keystream,
    written: u64,
    buffer: Vec<u8>,
    live_bytes: u64,
}

impl Spool {
    pub(super) fn new(file: File) -> Self {
        Self { file, keystream: Keystream::random(), written: 0, buffer: Vec::new(), live_bytes: 0 }
    }

    pub(super) fn push(&mut self, record: &[u8]) -> io::Result<Place> {
        if self.buffer.len() >= BUFFER_BYTES {
            self.flush()?;
        }
        let offset = self.written + self.buffer.len() as u64;
        self.buffer.extend_from_slice(record);
        self.live_bytes += record.len() as u64;
        let bytes = record.len();
        Ok(Place { offset, bytes })
    }

    pub(super) fn read(&self, place: Place) -> io::Result<Vec<u8>> {
        if let Some(start) = place.offset.checked_sub(self.written) {
            return Ok(self.buffer[start as usize..][..place.bytes].to_vec());
        }
        let mut record = vec![0; place.bytes];
        self.file.read_exact_at(&mut record, place.offset)?;
        self.keystream.apply(&mut record, place.offset);
        Ok(record)
    }

    /// Marks the record at `place` as superseded.
    pub(super) fn release(&mut self, place: Place) {
        self.live_bytes -= place.bytes as u64;
    }

    /// Moves the `live` records to the front of the file, if the superseded ones take too much of it.
    pub(super) fn tidy<'a>(&mut self, live: impl Iterator<Item = &'a mut Place>) -> io::Result<()> {
        if self.written <= 2 * self.live_bytes + SLACK_BYTES {
            return Ok(());
        }
        self.flush()?;
        let mut live: Vec<_> = live.collect();
        live.sort_unstable_by_key(|place| place.offset);
        (self.written, self.live_bytes) = (0, 0);
        // A key may encrypt each offset only once.
        let old_keystream = std::mem::replace(&mut self.keystream, Keystream::random());
        let mut record = Vec::new();
        // A record is written at or before its old place, so none is overwritten before it is read.
        for place in live {
            record.resize(place.bytes, 0);
            self.file.read_exact_at(&mut record, place.offset)?;
            old_keystream.apply(&mut record, place.offset);
            *place = self.push(&record)?;
        }
        Ok(())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.keystream.apply(&mut self.buffer, self.written);
        // After a failure, the buffer must still be readable.
        (self.file.write_all_at(&self.buffer, self.written))
            .inspect_err(|_| self.keystream.apply(&mut self.buffer, self.written))?;
        self.written += self.buffer.len() as u64;
        self.buffer.clear();
        Ok(())
    }
}
