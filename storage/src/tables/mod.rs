//! [`Tables`]: the checkpoint of the applied state, stored in redb on top of a checksummed block layer.
//!
//! Guarantees:
//!
//! * Writes are atomic. After a crash the tables are exactly as one write left them: the last durable one, or
//!   a later one whose durable commit was in progress.
//! * Corrupt data is never returned. Every record is verified, and so is every block that redb reads.
//!   Corruption is a [`Fault`] that names the file.
//! * A read sees the newest completed write and does not wait for one in progress.
//!
//! | Module | Role |
//! |---|---|
//! | this one, `read_txn` | Write and read transactions |
//! | `install` | Atomic installation of a complete file |
//! | `schema` | The key and value encoding of each table |
//! | `engine` | Opening redb, and all code that parses its internal format |
//! | `block` | The checksummed file below redb |

use std::ops::Bound;
use std::path::Path;
use std::sync::Arc;

use parking_lot::{Mutex, RwLock};
use redb::{Durability, ReadableTable, Table, WriteTransaction};

use crate::disk::Disk;
use crate::error::Fault;
use crate::mutant;
use crate::revision::Revision;

mod block;
mod engine;
mod install;
mod read_txn;
pub(crate) mod schema;
#[cfg(test)]
mod tests;

use block::layout::BLOCK_BYTES;
use engine::bulk_read::BulkReader;
use engine::reclaim::FreeSpace;
use engine::{Engine, LEASES, META, PIECES, PieceKey, REVISIONS, RevisionKey, STATE};
pub use install::{install, remove_leftovers, temporary_beside};
pub(crate) use read_txn::{Leases, ReadTxn, Rows};
use schema::counts::Counts;
pub(crate) use schema::lease::LeaseCheckpoints;
pub use schema::lease::LeaseRow;
pub use schema::meta::Meta;
pub use schema::row::Row;
use schema::{lease, meta, overflow, row};

/// Largest gap in main revisions between two rows to delete that is scanned instead of searched. It amounts
/// to a few pages.
const SCANNED_GAP_MAINS_MAX: u64 = 32;

/// Number of requested rows below which a list always uses point lookups.
const BULK_ROWS_MIN: u64 = 64;

/// Table bytes per requested row above which a short list uses point lookups; about 33% of the data below one
/// branch page. A bulk read would load a branch page for every few rows, whereas redb has those pages cached.
const BULK_ROW_BYTES_MAX: u64 = 128 * 1024;

/// Number of requested rows from which a list always uses a bulk read. One leaf per row would fill 25% of
/// redb's default cache and evict the branch pages.
const BULK_ROWS_ALWAYS: u64 = 2048;

/// Number of durable commits after a long list during which the bulk reader is kept for the next one.
const BULK_KEPT_COMMITS: u8 = 2;

/// The changes of one atomic write.
#[derive(Clone, Debug, Default)]
#[expect(clippy::exhaustive_structs, reason = "released")]
pub struct WriteBatch {
    /// New rows, in ascending order.
    pub rows: Vec<(Revision, Arc<Row>)>,
    /// Rows to delete; missing ones are skipped. Applied after `rows`.
    pub deletes: Vec<Revision>,
    /// Leases granted.
    pub leases_put: Vec<LeaseRow>,
    /// Leases to remove; missing ones are skipped. Applied after `leases_put`.
    pub leases_removed: Vec<i64>,
    /// The state that the tables hold after this write.
    pub meta: Meta,
}

/// The size of the database, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[expect(clippy::exhaustive_structs, reason = "released")]
pub struct DatabaseSize {
    /// Bytes of allocated pages (etcd's `dbSize`); never 0.
    pub allocated: u64,
    /// Bytes in use within the allocated pages (etcd's `dbSizeInUse`); at most `allocated`.
    pub in_use: u64,
}

/// Counts of what the tables hold.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[expect(clippy::exhaustive_structs, reason = "released")]
pub struct Contents {
    /// Rows of `rev`.
    pub rows: u64,
    /// Bytes of the keys and values of `rev` and `piece`.
    pub row_bytes: u64,
    /// Rows of `lease`.
    pub leases: u64,
}

/// The bulk reader of the newest durable commit. It keeps that commit's pages from being reused, so it
/// outlives a newer commit only while long lists need it.
#[derive(Default)]
struct Bulk {
    reader: Option<Arc<BulkReader>>,
    /// Number of further durable commits during which `reader` is kept despite newer non-durable commits.
    kept_commits: u8,
    /// Estimated bytes of the `rev` table's leaf pages.
    leaf_bytes: u64,
}

/// The state that the write lock protects.
#[derive(Debug)]
struct WriteState {
    /// The counts of the newest commit.
    counts: Counts,
    /// Whether the newest commit is durable.
    is_durable: bool,
    free_space: FreeSpace,
}

/// The database of one member. It is shared between threads, and writes are serialized.
pub struct Tables {
    engine: Engine,
    /// The newest commit, opened once so that a point read need not open a transaction. It is replaced after
    /// every write, because it keeps its pages from being reused.
    newest: RwLock<Arc<ReadTxn>>,
    /// The newest durable commit, for long lists.
    bulk: Mutex<Bulk>,
    /// The write lock.
    writer: Mutex<WriteState>,
    /// The size as of the newest write. It has its own lock, so that reading it never waits for a write.
    size: Mutex<DatabaseSize>,
}

impl Tables {
    /// Opens the database at `path`, or creates one with a fresh [`Meta`] in an existing directory. Up to
    /// `cache_bytes` of its pages are cached.
    ///
    /// # Errors
    /// [`Fault::Unusable`] if another process has it open or a later version wrote it; [`Fault::Damaged`] if
    /// it is corrupt; [`Fault::Io`] for failed system calls.
    pub fn open(disk: Arc<dyn Disk>, path: &Path, cache_bytes: usize) -> Result<Self, Fault> {
        if !Self::try_exists(&*disk, path)? {
            let temporary = temporary_beside(&*disk, path);
            let fresh = Self::create(&*disk, &temporary)?;
            fresh.write(&WriteBatch::default(), true)?;
            fresh.close()?;
            install(&*disk, &temporary, path)?;
        }
        let opened = Self::over(Engine::open(&*disk, path, cache_bytes)?)?;
        opened.renew_bulk(&opened.writer.lock(), opened.newest(), true)?;
        Ok(opened)
    }

    /// Whether there is a database at `path`; `false` also if the lookup fails. Prefer [`Tables::try_exists`].
    pub fn exists(disk: &dyn Disk, path: &Path) -> bool {
        disk.exists(path)
    }

    /// Whether there is a database at `path`.
    ///
    /// # Errors
    /// [`Fault::Io`] if the lookup fails for any reason other than a missing file.
    pub fn try_exists(disk: &dyn Disk, path: &Path) -> Result<bool, Fault> {
        disk.try_exists(path)
            .map_err(|error| Fault::io("look up", path, error))
    }

    /// Creates an empty database in a new file. The file is not valid until the first durable write.
    pub(crate) fn create(disk: &dyn Disk, path: &Path) -> Result<Self, Fault> {
        let engine = Engine::create(disk, path)?;
        write_batch(
            &engine,
            &WriteBatch::default(),
            &LeaseCheckpoints::new(),
            Counts::default(),
            false,
        )
        .map_err(|error| engine::fault(&engine.file, error))?;
        Self::over(engine)
    }

    fn over(engine: Engine) -> Result<Self, Fault> {
        let newest = ReadTxn::newest(&engine.database, &engine.file)?;
        let (_, counts) = newest.state()?;
        Ok(Self {
            bulk: Mutex::default(),
            newest: RwLock::new(Arc::new(newest)),
            writer: Mutex::new(WriteState {
                counts,
                is_durable: false,
                free_space: FreeSpace::default(),
            }),
            size: Mutex::new(counts.size(engine.file.length())),
            engine,
        })
    }

    /// Makes all writes durable and closes the file. Dropping does the same but ignores errors.
    pub(crate) fn close(self) -> Result<(), Fault> {
        drop((self.newest, self.bulk));
        self.engine.close()
    }

    /// Returns the stored state. A fresh database is at revision 1 and holds nothing else.
    pub fn meta(&self) -> Result<Meta, Fault> {
        Ok(self.newest().state()?.0)
    }

    /// Returns all leases, ordered by id. Fails if one is missing.
    pub fn leases(&self) -> Result<Vec<LeaseRow>, Fault> {
        Ok(self.leases_and_checkpoints()?.0)
    }

    /// As [`Tables::leases`], with their checkpoints.
    pub(crate) fn leases_and_checkpoints(&self) -> Result<(Vec<LeaseRow>, LeaseCheckpoints), Fault> {
        let mut leases = self.newest().leases()?;
        let (mut all, mut checkpoints) = (Vec::new(), LeaseCheckpoints::new());
        while let Some((lease, remaining)) = leases.next()? {
            all.push(lease);
            checkpoints.extend(remaining.map(|seconds| (lease.id, seconds)));
        }
        Ok((all, checkpoints))
    }

    /// Calls `visit` for every row of the newest commit, in revision order. Fails if one is missing.
    pub fn scan(&self, visit: impl FnMut(Revision, Row) -> Result<(), Fault>) -> Result<(), Fault> {
        self.scan_from(Revision::default(), visit)
    }

    /// Scans like [`Tables::scan`], starting at `from`. A partial scan cannot detect a missing row.
    pub fn scan_from(
        &self,
        from: Revision,
        mut visit: impl FnMut(Revision, Row) -> Result<(), Fault>,
    ) -> Result<(), Fault> {
        let mut rows = self.newest().rows(from)?;
        while let Some((revision, row)) = rows.next()? {
            visit(revision, row)?;
        }
        Ok(())
    }

    /// Returns the row of `revision`, or `None` if it was never written or a compaction deleted it.
    pub fn read(&self, revision: Revision) -> Result<Option<Row>, Fault> {
        self.newest().row(revision)
    }

    /// Calls `found`, in any order, with each row of `revisions` and its index in that slice, which must be
    /// ascending. Rows that were never written are skipped. A row that a compaction has deleted since the
    /// newest durable commit may still be found.
    pub(crate) fn look_up(
        &self,
        revisions: &[Revision],
        mut found: impl FnMut(usize, Row),
    ) -> Result<(), Fault> {
        let mut is_missing = vec![true; revisions.len()];
        if let Some(bulk) = self.bulk_for(revisions.len()) {
            bulk.rows(revisions, |place, row| {
                is_missing[place] = false;
                found(place, row);
            })?;
        }
        // The remaining rows are newer than the durable commit, corrupt or absent.
        let newest = self.newest();
        for (place, revision) in revisions.iter().enumerate() {
            if is_missing[place]
                && let Some(row) = newest.row(*revision)?
            {
                found(place, row);
            }
        }
        Ok(())
    }

    /// Returns the reader of the newest durable commit, if a bulk read pays off for `rows` rows.
    fn bulk_for(&self, rows: usize) -> Option<Arc<BulkReader>> {
        let rows = rows as u64;
        if rows < BULK_ROWS_MIN {
            return None;
        }
        let mut bulk = self.bulk.lock();
        if rows < (bulk.leaf_bytes / BULK_ROW_BYTES_MAX).min(BULK_ROWS_ALWAYS) {
            return None;
        }
        bulk.kept_commits = BULK_KEPT_COMMITS;
        bulk.reader.clone()
    }

    /// Returns rows in order, starting at `from`, with at most `max_bytes` of `kv` in total. The first row is
    /// returned whatever its size.
    pub fn read_from(&self, from: Revision, max_bytes: usize) -> Result<Vec<(Revision, Row)>, Fault> {
        let mut rows = self.newest().rows(from)?;
        let mut found = Vec::new();
        let mut bytes = 0;
        while let Some((revision, row)) = rows.next()? {
            bytes += row.kv.len();
            if bytes > max_bytes && !found.is_empty() {
                break;
            }
            found.push((revision, row));
        }
        Ok(found)
    }

    /// Applies `batch` atomically. With `durable`, it and all earlier writes are on disk when this returns.
    ///
    /// # Errors
    /// After an error the tables must not be used, because the state on disk is unknown.
    pub fn write(&self, batch: &WriteBatch, durable: bool) -> Result<(), Fault> {
        self.write_with(batch, &LeaseCheckpoints::new(), durable)
    }

    /// As [`Tables::write`], with the `checkpoints` of the leases that `batch` puts.
    pub(crate) fn write_with(
        &self,
        batch: &WriteBatch,
        checkpoints: &LeaseCheckpoints,
        durable: bool,
    ) -> Result<(), Fault> {
        let mut writer = self.writer.lock();
        writer.is_durable = false;
        if durable {
            // Before the write: the plan is stale from the commit's first sync on, even if the commit then fails.
            writer.free_space.plan_anew();
        }
        let counts = &mut writer.counts;
        *counts = write_batch(&self.engine, batch, checkpoints, *counts, durable)
            .map_err(|error| engine::fault(&self.engine.file, error))?;
        if let Some(fault) = self.engine.file.failure() {
            return Err(fault);
        }
        *self.size.lock() = counts.size(self.engine.file.length());
        writer.is_durable = durable;
        let newest = Arc::new(ReadTxn::newest(&self.engine.database, &self.engine.file)?);
        *self.newest.write() = Arc::clone(&newest);
        self.renew_bulk(&writer, newest, durable)
    }

    /// Returns the bytes of earlier writes that the next durable write must flush. It is never `None`.
    pub fn unsynced_bytes(&self) -> Option<u64> {
        Some(self.engine.file.unsynced_bytes())
    }

    /// Returns to the file system a part of the space that the newest durable write left free in redb.
    /// Returns whether more can be reclaimed immediately, regardless of writes in between.
    ///
    /// # Errors
    /// As [`Tables::write`]. It is not an error if the file system cannot punch holes.
    pub fn give_back_space(&self) -> Result<bool, Fault> {
        let writer = &mut *self.writer.lock();
        if writer.is_durable
            && !writer.free_space.is_planned()
            && let Some(blocks) = writer.free_space.plan(&self.engine.file)?
        {
            writer.counts.fit_into(blocks * BLOCK_BYTES as u64);
            *self.size.lock() = writer.counts.size(self.engine.file.length());
        }
        writer.free_space.give_back(&self.engine.file)
    }

    /// Updates the bulk reader for the commit `newest`. The caller holds the write lock.
    fn renew_bulk(&self, writer: &WriteState, newest: Arc<ReadTxn>, durable: bool) -> Result<(), Fault> {
        let reader = match durable {
            true => BulkReader::of(newest, &self.engine.file)?.map(Arc::new),
            false => None,
        };
        let mut bulk = self.bulk.lock();
        bulk.leaf_bytes = writer.counts.leaf_bytes();
        if durable {
            bulk.kept_commits = bulk.kept_commits.saturating_sub(1);
            bulk.reader = reader;
        } else if bulk.kept_commits == 0 {
            bulk.reader = None;
        }
        Ok(())
    }

    /// Returns the sizes as of the newest write. `allocated` is an estimate; see
    /// `storage/src/tables/schema/counts.rs`.
    pub fn size(&self) -> DatabaseSize {
        *self.size.lock()
    }

    /// Returns the number of rows, their bytes and the number of leases, as of the newest write.
    pub fn contents(&self) -> Contents {
        let counts = self.writer.lock().counts;
        Contents {
            rows: counts.rows,
            row_bytes: counts.row_bytes,
            leases: counts.leases,
        }
    }

    /// The database file.
    pub fn path(&self) -> &Path {
        self.engine.file.path()
    }

    /// Returns a read transaction on the newest commit, which stays readable while it is held.
    pub(crate) fn newest(&self) -> Arc<ReadTxn> {
        self.newest.read().clone()
    }
}

/// Writes `batch` on top of a commit with `counts`, and returns the counts of the new commit.
///
/// Rows that exceed redb's memory budget for one transaction are split over several. Only the last one
/// carries the new state and can be durable, and readers never see the earlier ones, so the write stays
/// atomic.
fn write_batch(
    engine: &Engine,
    batch: &WriteBatch,
    checkpoints: &LeaseCheckpoints,
    mut counts: Counts,
    durable: bool,
) -> Result<Counts, redb::Error> {
    let mut rows = batch.rows.as_slice();
    while let Some((first, rest)) = split_off(rows, engine.transaction_bytes) {
        // M04: a batch's first rows become durable before the applied position that covers them.
        counts = write_transaction(engine, first, None, counts, durable && mutant!("M04"))?;
        rows = rest;
    }
    write_transaction(engine, rows, Some((batch, checkpoints)), counts, durable)
}

/// Splits `rows` after the longest prefix that fits in `bytes`, but after at least one row. Returns `None` if
/// nothing would remain.
fn split_off(rows: &[NewRow], bytes: usize) -> Option<(&[NewRow], &[NewRow])> {
    let mut left = bytes;
    let fitting = rows.iter().take_while(|(_, row)| {
        let fits = row.kv.len() <= left;
        left = left.saturating_sub(row.kv.len());
        fits
    });
    let first = fitting.count().max(1);
    (first < rows.len()).then(|| rows.split_at(first))
}

/// Commits one transaction of [`write_batch`]: `rows` and, in the last one, the other changes of `batch`.
fn write_transaction(
    engine: &Engine,
    rows: &[NewRow],
    batch: Option<(&WriteBatch, &LeaseCheckpoints)>,
    mut counts: Counts,
    durable: bool,
) -> Result<Counts, redb::Error> {
    let mut transaction = engine.database.begin_write()?;
    if durable {
        // Two-phase, and with the allocator's state, so that opening after a crash takes milliseconds.
        transaction.set_quick_repair(true);
    } else {
        transaction.set_durability(Durability::None)?;
    }
    let deletes = batch.map_or(&[][..], |(batch, _)| &batch.deletes);
    write_rows(&transaction, rows, deletes, &mut counts)?;
    if let Some((batch, checkpoints)) = batch {
        write_leases(&transaction, batch, checkpoints, &mut counts)?;
        let record = meta::encode(&batch.meta, counts);
        transaction.open_table(META)?.insert(STATE, record.as_slice())?;
    }
    transaction.commit()?;
    Ok(counts)
}

fn write_rows(
    transaction: &WriteTransaction,
    rows: &[NewRow],
    deletes: &[Revision],
    counts: &mut Counts,
) -> Result<(), redb::Error> {
    let mut table = transaction.open_table(REVISIONS)?;
    let mut pieces = transaction.open_table(PIECES)?;
    if appends(&table, rows)? {
        append_rows(&mut table, &mut pieces, rows, counts)?;
    } else {
        insert_rows(&mut table, &mut pieces, rows, counts)?;
    }
    delete_rows(&mut table, &mut pieces, deletes, counts)
}

/// Deletes rows. Nearby rows, which are the usual case in a compaction, are deleted in one range scan that
/// writes each page once. Deleting them one by one would rewrite the page for each row.
fn delete_rows(
    table: &mut RevisionTable<'_>,
    pieces: &mut PieceTable<'_>,
    deletes: &[Revision],
    counts: &mut Counts,
) -> Result<(), redb::Error> {
    let mut deletes = deletes.to_vec();
    deletes.sort_unstable();
    deletes.dedup();
    let mut with_overflow = Vec::new();
    let mut deleted = |key: &RowKey, value: &[u8]| {
        counts.row_removed(value);
        if row::bytes_in_pieces(value) > 0 {
            with_overflow.push(*key);
        }
    };
    for run in deletes.chunk_by(|one, next| next.main - one.main <= SCANNED_GAP_MAINS_MAX) {
        if let [single] = run {
            let key = single.to_bytes();
            if let Some(old) = table.remove(&key)? {
                deleted(&key, old.value());
            }
            continue;
        }
        let keys: Vec<_> = run.iter().map(|revision| revision.to_bytes()).collect();
        let mut wanted = keys.iter().peekable();
        table.retain_in::<&RowKey, _>(&keys[0]..=&keys[keys.len() - 1], |key, value| {
            while wanted.next_if(|wanted| *wanted < key).is_some() {}
            let is_kept = wanted.next_if_eq(&key).is_none();
            if !is_kept {
                deleted(key, value);
            }
            is_kept
        })?;
    }
    for key in with_overflow {
        // M47: the overflow pages of a deleted row are left behind.
        if mutant!("M47") {
            break;
        }
        let all = overflow::key(&key, 0)..=overflow::key(&key, u32::MAX);
        pieces.retain_in::<&[u8; overflow::KEY_BYTES], _>(all.start()..=all.end(), |_, _| false)?;
    }
    Ok(())
}

type NewRow = (Revision, Arc<Row>);
type RowKey = [u8; Revision::ENCODED_BYTES];
type PieceTable<'txn> = Table<'txn, PieceKey, &'static [u8]>;
type RevisionTable<'txn> = Table<'txn, RevisionKey, &'static [u8]>;

/// Whether `rows` are ascending and all follow the table's last row, which holds except in a repeated write.
fn appends(table: &RevisionTable<'_>, rows: &[NewRow]) -> Result<bool, redb::Error> {
    let Some((first, _)) = rows.first() else {
        return Ok(true);
    };
    let after_last = match table.last()? {
        Some((last, _)) => Revision::from_bytes(*last.value()) < *first,
        None => true,
    };
    Ok(after_last && rows.is_sorted_by(|(a, _), (b, _)| a < b))
}

/// Appends through a cursor at the end, at about 33% of the cost of inserting by key.
fn append_rows(
    table: &mut RevisionTable<'_>,
    pieces: &mut PieceTable<'_>,
    rows: &[NewRow],
    counts: &mut Counts,
) -> Result<(), redb::Error> {
    let mut end = table.upper_bound_mut(Bound::<RevisionKey>::Unbounded)?;
    let mut pieces_end = pieces.upper_bound_mut(Bound::<PieceKey>::Unbounded)?;
    let mut value = Vec::new();
    for (revision, row) in rows {
        let key = revision.to_bytes();
        let in_pieces = row::encode_entry(*revision, row, &mut value);
        end.insert_before(&key, value.as_slice())?;
        for (number, piece) in (0..).zip(in_pieces) {
            pieces_end.insert_before(&overflow::key(&key, number), piece)?;
        }
        counts.row_added(&value);
    }
    end.close()?;
    pieces_end.close()?;
    Ok(())
}

fn insert_rows(
    table: &mut RevisionTable<'_>,
    pieces: &mut PieceTable<'_>,
    rows: &[NewRow],
    counts: &mut Counts,
) -> Result<(), redb::Error> {
    let mut value = Vec::new();
    for (revision, row) in rows {
        let key = revision.to_bytes();
        let in_pieces = row::encode_entry(*revision, row, &mut value);
        counts.row_added(&value);
        if let Some(old) = table.insert(&key, value.as_slice())? {
            counts.row_removed(old.value());
        }
        for (number, piece) in (0..).zip(in_pieces) {
            pieces.insert(&overflow::key(&key, number), piece)?;
        }
    }
    Ok(())
}

fn write_leases(
    transaction: &WriteTransaction,
    batch: &WriteBatch,
    checkpoints: &LeaseCheckpoints,
    counts: &mut Counts,
) -> Result<(), redb::Error> {
    let mut table = transaction.open_table(LEASES)?;
    for lease in &batch.leases_put {
        let value = lease::encode(*lease, checkpoints.get(&lease.id).copied());
        if table.insert(lease.id, value.as_slice())?.is_none() {
            counts.leases += 1;
        }
    }
    for id in &batch.leases_removed {
        if table.remove(id)?.is_some() {
            counts.leases = counts.leases.saturating_sub(1);
        }
    }
    Ok(())
}
