//! [`HistoryCopy`]: builds a copy of the database as it was before [`Store::raise_revision`], while the
//! member runs.
//!
//! A raise replaces the state record and schedules a compaction, but deletes no row by itself. So only the
//! state record and the leases must be saved before the raise. The rows can be added later, also by a later
//! process, as long as the compaction waits for that.

use std::path::Path;
use std::sync::Arc;

use super::Store;
use super::pins::Pin;
use crate::error::Fault;
use crate::revision::Revision;
use crate::tables::{Meta, Rows, Tables, WriteBatch};

/// Bytes of the rows that one step reads, and writes with one fsync.
const STEP_BYTES: usize = if cfg!(test) { 2 * ROW_OVERHEAD_BYTES } else { 4 * 1024 * 1024 };

/// Bytes that a row takes in memory besides its record. They limit the number of small rows in a step.
const ROW_OVERHEAD_BYTES: usize = 128;

/// Bytes of the copy's pages that are cached. Rows are only appended, so one step's pages are enough.
const CACHE_BYTES: usize = 10 * 1024 * 1024;

/// A copy that still lacks rows. It reads one checkpoint, whose pages the database cannot reuse meanwhile.
pub struct HistoryCopy {
    source: Rows,
    target: Tables,
    /// The state record of the copy.
    meta: Meta,
    /// The number of rows that were read from `source`.
    read_rows: u64,
    /// The number of rows that the copy already had when it was opened.
    present_rows: u64,
    /// Makes the compaction wait, so that the next process still finds the rows if this one ends early.
    pin: Pin,
}

impl HistoryCopy {
    /// Creates a durable database at `path` with the state record and the leases of the checkpoint of
    /// `store`, and without its rows. The caller syncs the directory.
    ///
    /// # Errors
    /// Those of reading and writing a database.
    pub fn create(store: &Store, path: &Path) -> Result<(), Fault> {
        let source = store.reader().tables();
        let (leases_put, checkpoints) = source.leases_and_checkpoints()?;
        let batch = WriteBatch { leases_put, meta: source.meta()?, ..WriteBatch::default() };
        let target = Tables::create_with_cache(Arc::clone(&store.shared.disk), path, CACHE_BYTES)?;
        target.write_with(&batch, &checkpoints, true)?;
        target.close()
    }

    /// Opens the copy at `path` to add the rows that it lacks. Call it before the checkpointer of `store`
    /// takes a step, which could delete rows.
    ///
    /// # Errors
    /// Those of [`Tables::open`].
    pub fn open(store: &Store, path: &Path) -> Result<Self, Fault> {
        let target = Tables::open(Arc::clone(&store.shared.disk), path, CACHE_BYTES)?;
        let meta = target.meta()?;
        Ok(Self {
            source: store.reader().tables().newest().rows(Revision::default())?,
            read_rows: 0,
            present_rows: target.contents().rows,
            pin: store.shared.pins.pin_for_copy(meta.revision),
            target,
            meta,
        })
    }

    /// Returns a guard that makes the compaction wait, even after this copy is dropped.
    pub fn keep_rows(&self) -> impl Send + use<> {
        self.pin.duplicate_for_copy()
    }

    /// Copies the next rows durably. Returns `false` once the source has no more rows for this copy.
    ///
    /// # Errors
    /// Those of reading and writing a database. The copy must be dropped then.
    pub fn step(&mut self) -> Result<bool, Fault> {
        self.pin.advance();
        let mut batch = WriteBatch { meta: self.meta.clone(), ..WriteBatch::default() };
        let mut bytes = 0;
        while bytes < STEP_BYTES
            && let Some((revision, row)) = self.source.next()?
            && revision.main <= self.meta.revision
        {
            bytes += row.kv.len() + ROW_OVERHEAD_BYTES;
            self.read_rows += 1;
            if self.read_rows > self.present_rows {
                batch.rows.push((revision, Arc::new(row)));
            }
        }
        if !batch.rows.is_empty() {
            self.target.write(&batch, true)?;
        }
        Ok(bytes >= STEP_BYTES)
    }

    /// Closes the copy after its last step. `rows` is the number of rows that the database had at
    /// [`HistoryCopy::create`].
    ///
    /// # Errors
    /// [`Fault::Unusable`] if a compaction deleted some of those rows before the copy was opened, and those
    /// of writing.
    pub fn finish(self, rows: u64) -> Result<(), Fault> {
        if self.read_rows != rows {
            let what = "a compaction has deleted rows before they were copied".to_owned();
            return Err(Fault::Unusable { path: self.target.path().to_owned(), what });
        }
        self.target.close()
    }
}

#[cfg(test)]
mod tests {
    use super::super::StoreOptions;
    use super::super::tests::{Fixture, put};
    use super::*;
    use crate::command::Command;
    use crate::disk::os::RealDisk;
    use crate::limits::CacheBudget;

    /// The number of rows in the history of [`compacted`].
    const ROWS: u64 = 9;

    /// Returns a store that has begun a copy at `path` and then scheduled a compaction, with its HashKV from
    /// before.
    fn compacted(path: &Path) -> (Fixture, u32) {
        let mut fixture = Fixture::new();
        for _ in 0..ROWS {
            fixture.run(put("k", "v")).unwrap();
        }
        fixture.checkpointer.step(true).unwrap();
        let hash = fixture.store.reader().hash_kv(0).unwrap().hash;
        HistoryCopy::create(&fixture.store, path).unwrap();
        fixture.run(put("k", "later")).unwrap();
        fixture.run(Command::Compact { revision: ROWS as i64 + 2 }).unwrap();
        (fixture, hash)
    }

    /// Gives the compaction enough steps to finish, and returns the number of rows that remain.
    fn compact(fixture: &mut Fixture) -> u64 {
        for _ in 0..20 {
            fixture.checkpointer.step(true).unwrap();
        }
        fixture.store.reader().tables().contents().rows
    }

    fn finish(mut copy: HistoryCopy) -> Result<(), Fault> {
        while copy.step()? {}
        copy.finish(ROWS)
    }

    fn hash_of(path: &Path) -> u32 {
        let options = StoreOptions { database: path.to_owned(), cache: CacheBudget::default() };
        Store::open(Arc::new(RealDisk::default()), options).unwrap().reader().hash_kv(0).unwrap().hash
    }

    #[test]
    fn the_compaction_waits_for_a_copy_that_restarts_interrupt() {
        let scratch = tempfile::tempdir().unwrap();
        let path = scratch.path().join("copy");
        let (mut fixture, hash) = compacted(&path);
        for steps in 0..3 {
            let mut copy = HistoryCopy::open(&fixture.store, &path).unwrap();
            (0..steps).for_each(|_| assert!(copy.step().unwrap()));
            assert_eq!(compact(&mut fixture), ROWS + 1);
            // As under a NOSPACE alarm.
            let reader = fixture.store.reader();
            reader.expire_reads_before(reader.waiting_compaction().unwrap());
            assert_eq!(compact(&mut fixture), ROWS + 1);
            drop((copy, reader));
            fixture = fixture.reopen();
        }
        finish(HistoryCopy::open(&fixture.store, &path).unwrap()).unwrap();
        assert_eq!(hash_of(&path), hash);
        assert_eq!(compact(&mut fixture), 1);
    }

    #[test]
    fn a_copy_fails_if_a_compaction_ran_while_it_was_closed() {
        let scratch = tempfile::tempdir().unwrap();
        let late = scratch.path().join("copy");
        let (mut fixture, _) = compacted(&late);
        assert_eq!(compact(&mut fixture), 1);
        let refusal = finish(HistoryCopy::open(&fixture.store, &late).unwrap()).unwrap_err();
        assert!(refusal.to_string().contains("has deleted rows"), "{refusal}");
    }
}
