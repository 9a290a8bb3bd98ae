//! [`BatchLoader`]: writes the rows and leases of another database into a new one, in batches.
//!
//! A row that arrives compressed is stored as it is, with the other database's dictionary. It is decompressed
//! only to verify it, which takes a fraction of the time of a compression.

use std::sync::Arc;

use bytes::Bytes;

use super::Loading;
use crate::error::Fault;
use crate::revision::Revision;
use crate::sys::pass_thread::PassThread;
use crate::tables::codec::{Decoder, Dictionary, Frame};
use crate::tables::schema::row::{self, Entry};
use crate::tables::{LeaseCheckpoints, LeaseRow, Meta, Row, Tables, WriteBatch};

/// Writes batches on the caller's thread, or on a second one. Dropping it waits for the write in progress.
pub(crate) struct BatchLoader {
    loading: Loading,
    /// Has the dictionaries that have arrived.
    decoder: Decoder,
    next: Batch,
}

/// What one write adds.
#[derive(Default)]
struct Batch {
    changes: WriteBatch,
    checkpoints: LeaseCheckpoints,
    dictionaries: Vec<Dictionary>,
    /// For each row of `changes`, its frame if it arrived compressed.
    frames: Vec<Option<Frame>>,
    /// Bytes of the plain rows and of the leases.
    bytes: usize,
}

impl BatchLoader {
    /// Returns a loader for `tables`, which nothing else writes. It writes on the caller's thread.
    pub(crate) fn new(tables: Tables) -> Result<Self, Fault> {
        let mut loading = Loading::new(tables)?;
        loading.thread = Some(PassThread::default());
        Ok(Self { loading, decoder: Decoder::of_plaintext(), next: Batch::default() })
    }

    /// Makes a second thread write the batches. The call precedes the first batch.
    pub(crate) fn write_in_background(&mut self) {
        self.loading.thread = None;
    }

    /// Sets the state of every batch. Its feature level decides whether the rows are stored compressed.
    pub(crate) fn set_state(&mut self, meta: Meta) {
        self.next.changes.meta = meta;
    }

    /// Adds a dictionary, before the first row. Returns `None` if it is invalid, or one too many.
    pub(crate) fn add_dictionary(&mut self, dictionary: Dictionary) -> Option<()> {
        self.decoder.add_dictionary(&dictionary)?;
        self.next.dictionaries.push(dictionary);
        Some(())
    }

    /// Adds a lease, with its remaining TTL if it has a checkpoint.
    pub(crate) fn add_lease(&mut self, lease: LeaseRow, remaining: Option<i64>) {
        self.next.checkpoints.extend(remaining.map(|seconds| (lease.id, seconds)));
        self.next.changes.leases_put.push(lease);
        self.next.bytes += size_of::<LeaseRow>();
    }

    /// Adds the row that has the table value `value`, and returns it decoded. Returns `None` if the value is
    /// corrupt or encrypted, or has overflow pages.
    pub(crate) fn add_row(&mut self, revision: Revision, value: &[u8]) -> Option<&Row> {
        let Entry::Whole(stored) = row::decode_entry(&revision.to_bytes(), value)? else {
            return None;
        };
        let frame = stored.head.compressed.map(|compressed| Frame {
            dictionary: compressed.dictionary,
            bytes: Bytes::copy_from_slice(&stored.payload),
        });
        let row = self.decoder.row(revision, stored, None)?;
        self.next.bytes += row.kv.len();
        self.next.frames.push(frame);
        Some(&self.next.changes.rows.push_mut((revision, Arc::new(row))).1)
    }

    /// Returns the number of rows, and the bytes, that have been added since the last write.
    pub(crate) fn unwritten(&self) -> (usize, usize) {
        (self.next.frames.len(), self.next.bytes)
    }

    /// Waits for the previous batch, and begins to write what has been added since, without making it
    /// durable.
    ///
    /// # Errors
    /// Those of [`Tables::write`], which stem from the previous batch.
    pub(crate) fn write(&mut self) -> Result<(), Fault> {
        let batch = std::mem::take(&mut self.next);
        self.set_state(batch.changes.meta.clone());
        self.loading.begin(move |tables| batch.write_to(tables, false))
    }

    /// Writes the last batch durably, closes the file and returns its state. The thread does that too, so
    /// that it has freed the database's cache when it ends. Only then does the allocator return that memory
    /// at once.
    pub(crate) fn close(self) -> Result<Meta, Fault> {
        let Self { mut loading, next: last, .. } = self;
        let thread = loading.thread.take().unwrap_or_default();
        let (tables, meta) = (loading.finish()?, last.changes.meta.clone());
        thread.run(move || {
            last.write_to(&tables, true)?;
            tables.close().map(|()| meta)
        })
    }
}

impl Batch {
    fn write_to(self, tables: &Tables, durable: bool) -> Result<(), Fault> {
        let packed = {
            let encoder = &mut tables.writer.lock().ledger.encoder;
            encoder.begin(&self.changes.meta);
            encoder.pack_received(self.dictionaries, &self.changes.rows, self.frames)
        };
        tables.write_packed(&self.changes, packed, &self.checkpoints, durable)
    }
}
