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
//! | this one, `write`, `read_txn` | Write and read transactions |
//! | `rewrite` | Replacement of the file by a fresh copy, while it is in use |
//! | `room` | The free space that such a copy needs |
//! | `allowance` | The free space that one write of background work may take |
//! | `codec` | Compression and encryption of rows |
//! | `loader` | Filling a new file on a second thread |
//! | `install` | Atomic installation of a complete file |
//! | `schema` | The key and value encoding of each table |
//! | `engine` | Opening redb, and all code that parses its internal format |
//! | `block` | The checksummed file below redb |

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use parking_lot::{Mutex, RwLock};

use crate::disk::Disk;
use crate::error::Fault;
use crate::limits::CacheBudget;
use crate::revision::Revision;
use crate::sys::budget;

mod allowance;
mod block;
pub(crate) mod codec;
mod engine;
mod install;
mod loader;
mod read_txn;
mod replaced;
mod rewrite;
mod room;
pub(crate) mod schema;
#[cfg(test)]
mod tests;
mod write;

pub(crate) use allowance::DELETION_BYTES;
use block::layout::BLOCK_BYTES;
pub(crate) use block::warming::WarmingThread;
pub(crate) use codec::Dictionary;
use codec::{Decoder, Encoder};
use engine::Engine;
use engine::bulk_read::BulkReader;
use engine::reclaim::FreeSpace;
pub use install::{install, remove_leftovers, temporary_beside};
pub(crate) use loader::{BatchLoader, RowLoader};
pub(crate) use read_txn::{Leases, ReadTxn, Rows};
pub(crate) use replaced::Replaced;
pub(crate) use rewrite::{Rewrite, RewriteError};
use schema::counts::Counts;
pub(crate) use schema::lease::LeaseCheckpoints;
pub use schema::lease::LeaseRow;
pub use schema::meta::Meta;
pub use schema::row::{Row, RowSize};
use write::{Ledger, write_batch};

/// Number of requested rows from which their uncached pages are read concurrently.
const ANNOUNCED_ROWS_MIN: usize = 8;

/// Number of requested rows below which a bulk read saves no CPU time.
const BULK_ROWS_MIN: u64 = 64;

/// Table bytes per requested row above which a short list uses point lookups; about 33% of the data below one
/// branch page. A bulk read would load a branch page for every few rows, whereas redb has those pages cached.
const BULK_ROW_BYTES_MAX: u64 = 128 * 1024;

/// Number of requested rows from which a list always uses a bulk read. One leaf per row would fill 25% of
/// redb's default cache and evict the branch pages.
///
/// With this rule, a list takes 1.27 times as long per key at 5 million keys as at 1 million. Without it, the
/// factor is 2.4 to 2.9.
const BULK_ROWS_ALWAYS: u64 = 2048;

/// Bytes in overflow pages from which a single row is read in bulk. Below it, the bulk reader's uncached
/// branch pages cost more system calls than it saves.
const BULK_OVERFLOW_BYTES_MIN: usize = 64 * 1024;

/// Number of durable commits after a long list during which the bulk reader is kept for the next one.
const BULK_KEPT_COMMITS: u8 = 2;

type NewRow = (Revision, Arc<Row>);

/// The changes of one atomic write.
#[derive(Clone, Debug, Default)]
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
pub struct DatabaseSize {
    /// The larger of `in_use` and the space that the file takes (etcd's `dbSize`); never 0.
    pub allocated: u64,
    /// Bytes of the data before compression and encryption, with the overhead of etcd's format (etcd's
    /// `dbSizeInUse`); at most `allocated`.
    pub in_use: u64,
}

/// Counts of what the tables hold.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Contents {
    /// Rows of `rev`.
    pub rows: u64,
    /// Bytes of the keys and values of `rev` and `piece`, before compression and encryption.
    pub row_bytes: u64,
    /// Rows of `lease`.
    pub leases: u64,
}

/// How the database is stored, as of its newest write.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct EncodingState {
    /// Bytes that the file takes on the disk.
    pub disk_bytes: u64,
    /// Whether new rows are compressed.
    pub compresses: bool,
    /// Whether the file may hold data that is not encrypted as the keyring asks.
    pub has_stale_keys: bool,
    /// Whether a rewrite would change how rows are compressed or encrypted.
    pub needs_rewrite: bool,
}

/// What the database file's space is used for, as of its newest durable write.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FileUsage {
    /// Differs between all database files that are open at the same time.
    pub file_id: usize,
    /// Bytes that the file takes on the disk.
    pub disk_bytes: u64,
    /// Bytes of the pages that are not free.
    pub used_bytes: u64,
    /// The part of `used_bytes` that holds no row: the trees' overhead, and replaced pages that are not free
    /// yet. It grows while a reader pins an old checkpoint.
    pub overhead_bytes: u64,
    /// Bytes of free pages that take disk space. The database can fill them without growing.
    pub reusable_bytes: u64,
}

/// The figures of the newest write.
#[derive(Clone, Copy, Default)]
struct Summary {
    size: DatabaseSize,
    encoding: EncodingState,
    usage: FileUsage,
}

/// The newest durable commit, for bulk reads after a later commit has deleted rows. It keeps its pages from
/// being reused, so it outlives a newer commit only while long lists need it.
#[derive(Default)]
struct Bulk {
    durable: Option<Arc<ReadTxn>>,
    /// Number of further durable commits during which `durable` is kept despite newer non-durable commits.
    kept_commits: u8,
    /// Estimated bytes of the `rev` table's leaf pages.
    leaf_bytes: u64,
}

/// The state that the write lock protects.
struct WriteState {
    /// The counts and the encoding of the newest commit.
    ledger: Ledger,
    /// Whether the newest commit is durable.
    is_durable: bool,
    /// An upper estimate of the bytes of the pages that the writes since the last durable one have taken.
    unsynced_bytes_max: u64,
    free_space: FreeSpace,
    /// The used bytes of the newest durable commit and their overhead, once they have been read from redb's
    /// allocator.
    pages: Option<(u64, u64)>,
    engine: Arc<Engine>,
}

impl WriteState {
    fn summary(&self) -> Summary {
        let Ledger { counts, encoder, .. } = &self.ledger;
        let disk_bytes = self.engine.file.disk_bytes().unwrap_or(counts.stored_bytes());
        let (used_bytes, overhead_bytes) =
            self.pages.unwrap_or((disk_bytes, disk_bytes.saturating_sub(counts.stored_bytes())));
        Summary {
            usage: FileUsage {
                file_id: Arc::as_ptr(&self.engine).addr(),
                disk_bytes,
                used_bytes,
                overhead_bytes,
                reusable_bytes: disk_bytes.saturating_sub(used_bytes + self.engine.file.unsynced_bytes()),
            },
            size: counts.size(disk_bytes),
            encoding: EncodingState {
                disk_bytes,
                compresses: encoder.compresses(),
                has_stale_keys: encoder.has_stale_keys(),
                needs_rewrite: encoder.needs_rewrite(),
            },
        }
    }

    /// Opens the newest commit, with `bulk` as its bulk reader.
    fn read_newest(&self, bulk: Option<Arc<BulkReader>>) -> Result<Arc<ReadTxn>, Fault> {
        let mut newest = ReadTxn::newest(&self.engine, self.ledger.encoder.decoder())?;
        newest.bulk = bulk;
        Ok(Arc::new(newest))
    }
}

/// The database of one member. It is shared between threads, and writes are serialized.
pub struct Tables {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    cache_bytes: usize,
    /// The newest commit, opened once so that a point read need not open a transaction. It is replaced after
    /// every write, because it keeps its pages from being reused.
    newest: RwLock<Arc<ReadTxn>>,
    /// The earlier commits that a reader may still use.
    superseded: Mutex<Vec<Weak<ReadTxn>>>,
    /// Bytes of the rows that were appended since the last durable commit.
    unsynced_row_bytes: AtomicU64,
    /// The newest durable commit, for long lists.
    bulk: Mutex<Bulk>,
    /// The write lock.
    writer: Mutex<WriteState>,
    /// It has its own lock, so that reading it never waits for a write.
    summary: Mutex<Summary>,
}

impl Tables {
    /// Opens the database at `path`, or creates one with a fresh [`Meta`] in an existing directory. Up to
    /// `cache_bytes` of its pages are cached. New rows are stored in the encoding of `disk`.
    ///
    /// # Errors
    /// [`Fault::Unusable`] if another process has it open or a later version wrote it; [`Fault::MissingKey`];
    /// [`Fault::Damaged`] if it is corrupt; [`Fault::Io`] for failed system calls.
    pub fn open(disk: Arc<dyn Disk>, path: &Path, cache_bytes: usize) -> Result<Self, Fault> {
        if !Self::try_exists(&*disk, path)? {
            let temporary = temporary_beside(&*disk, path);
            let fresh = Self::create(Arc::clone(&disk), &temporary)?;
            fresh.write(&WriteBatch::default(), true)?;
            fresh.close()?;
            install(&*disk, &temporary, path)?;
        }
        Self::open_existing(disk, path, cache_bytes)
    }

    /// Repairs what [`Tables::open`] does not, by a pass over the whole file at `path`: it restores blank
    /// sectors of block checksums, and returns to the previous durable write if only that is intact. The
    /// newest write is then lost, so `disk` should keep its changes in memory. A file that cannot be repaired
    /// stays as it is, and fails when it is read.
    ///
    /// # Errors
    /// [`Fault::Unusable`] if another process has the file open, [`Fault::Damaged`] if it is too short, and
    /// [`Fault::Io`].
    pub fn salvage(disk: &dyn Disk, path: &Path) -> Result<(), Fault> {
        Engine::salvage(disk, path)
    }

    /// Whether [`Tables::open`] found the file's superblock or header corrupt, and restored it.
    pub fn has_restored_head(&self) -> bool {
        self.newest().engine.has_restored_head
    }

    fn open_existing(disk: Arc<dyn Disk>, path: &Path, cache_bytes: usize) -> Result<Self, Fault> {
        let (engine, encoding) = (Arc::new(Engine::open(&*disk, path, cache_bytes)?), disk.encoding());
        let stored = ReadTxn::newest(&engine, Arc::new(Decoder::of_state(encoding.keys.clone())))?;
        let ledger = Ledger::new(stored.state()?.1, Encoder::load(&encoding, &stored)?);
        let opened = Self::over(disk, engine, ledger, cache_bytes)?;
        let bulk = BulkReader::of(&opened.writer.lock().engine.file, cache_bytes)?;
        opened.publish(&opened.writer.lock(), bulk.map(Arc::new), true)?;
        Ok(opened)
    }

    /// Switches to the file that has replaced this one under its name, and that holds the same state. Returns
    /// the old file, on which reads in progress continue.
    fn reopen(&self) -> Result<Arc<Engine>, Fault> {
        let mut writer = self.writer.lock();
        let new = Self::open_existing(Arc::clone(&self.disk), &self.path, self.cache_bytes)?;
        let old = std::mem::replace(&mut *writer, new.writer.into_inner());
        *self.newest.write() = new.newest.into_inner();
        *self.bulk.lock() = new.bulk.into_inner();
        *self.summary.lock() = new.summary.into_inner();
        Ok(old.engine)
    }

    /// Whether there is a database at `path`.
    ///
    /// # Errors
    /// [`Fault::Io`] if the lookup fails for any reason other than a missing file.
    pub fn try_exists(disk: &dyn Disk, path: &Path) -> Result<bool, Fault> {
        disk.try_exists(path).map_err(|error| Fault::io("look up", path, error))
    }

    /// Creates an empty database in a new file. The file is not valid after a crash until a durable write and
    /// [`Tables::close`] have both succeeded.
    pub(crate) fn create(disk: Arc<dyn Disk>, path: &Path) -> Result<Self, Fault> {
        Self::create_with_cache(disk, path, CacheBudget::default().tables)
    }

    /// As [`Tables::create`], with up to `cache_bytes` of cached pages.
    pub(crate) fn create_with_cache(
        disk: Arc<dyn Disk>,
        path: &Path,
        cache_bytes: usize,
    ) -> Result<Self, Fault> {
        let engine = Engine::create(&*disk, path, cache_bytes)?;
        let mut ledger = Ledger::new(Counts::default(), Encoder::new(&disk.encoding()));
        write_batch(&engine, &WriteBatch::default(), &LeaseCheckpoints::new(), &mut ledger, false, &|| ())
            .map_err(|error| engine::fault(&engine.file, error))?;
        Self::over(disk, Arc::new(engine), ledger, 0)
    }

    fn over(
        disk: Arc<dyn Disk>,
        engine: Arc<Engine>,
        ledger: Ledger,
        cache_bytes: usize,
    ) -> Result<Self, Fault> {
        let writer = WriteState {
            ledger,
            is_durable: false,
            unsynced_bytes_max: 0,
            free_space: FreeSpace::default(),
            pages: None,
            engine,
        };
        Ok(Self {
            disk,
            path: writer.engine.file.path().to_owned(),
            cache_bytes,
            superseded: Mutex::default(),
            unsynced_row_bytes: AtomicU64::new(0),
            bulk: Mutex::default(),
            newest: RwLock::new(writer.read_newest(None)?),
            summary: Mutex::new(writer.summary()),
            writer: Mutex::new(writer),
        })
    }

    /// Compresses new rows whatever the feature level is, unless the disk's encoding forbids it.
    pub(crate) fn compress_at_any_level(&self) {
        self.writer.lock().ledger.encoder.ignore_level();
    }

    /// Makes all writes durable and closes the file. Dropping does the same for an opened database, but
    /// ignores errors.
    pub(crate) fn close(self) -> Result<(), Fault> {
        let file = Arc::clone(&self.newest().engine.file);
        drop(self);
        file.failure().map_or_else(|| file.keep(), Err)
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
        let newest = self.newest();
        let mut cached = None;
        if newest.engine.file.must_not_wait() {
            newest.look_up_in_bulk(&[revision], |_, row| cached = Some(row))?;
        }
        cached.map_or_else(|| newest.row(revision), |row| Ok(Some(row)))
    }

    /// Calls `found`, in any order, with each row of `revisions` and its index in that slice, which must be
    /// ascending. Rows that were never written are skipped. A row that a compaction has deleted since the
    /// newest durable commit may still be found.
    pub(crate) fn look_up(
        &self,
        revisions: &[Revision],
        mut found: impl FnMut(usize, Row),
    ) -> Result<(), Fault> {
        if revisions.is_empty() {
            return Ok(());
        }
        let (newest, mut is_missing) = (self.newest(), vec![true; revisions.len()]);
        let file = &newest.engine.file;
        // Unlike redb, the bulk reader can give up on an uncached page, and can read many such pages
        // concurrently. In a small database, redb's cache saves more than that.
        let avoids_waits = file.must_not_wait()
            || (file.can_read_cached && revisions.len() >= ANNOUNCED_ROWS_MIN && self.has_outgrown_cache());
        if let Some(bulk) = self.bulk_for(revisions.len()).as_ref().or(avoids_waits.then_some(&newest)) {
            bulk.look_up_in_bulk(revisions, |place, row| {
                is_missing[place] = false;
                found(place, row);
            })?;
        }
        // The remaining rows are newer than the durable commit, corrupt or absent.
        for (place, revision) in revisions.iter().enumerate() {
            if is_missing[place]
                && let Some(row) =
                    newest.with_value(*revision, |value| self.row_in(&newest, *revision, value))?
            {
                found(place, row);
            }
        }
        Ok(())
    }

    /// Reads the uncached leaves of `revisions`, which must be ascending, concurrently. redb would wait for
    /// one after another. Only the thread that writes may call it.
    ///
    /// A deletion ends the newest commit's bulk reader. The reader is kept beyond that only after a miss,
    /// because it keeps pages from being reused. Without a miss, nothing is prefetched until the next durable
    /// write.
    pub(crate) fn prefetch(&self, revisions: &[Revision]) -> Result<(), Fault> {
        let kept = self.bulk.lock().durable.clone();
        let commit = kept.unwrap_or_else(|| self.newest());
        let (Some(reader), true) = (&commit.bulk, commit.engine.file.can_read_cached) else {
            return Ok(());
        };
        let read = || reader.sizes(revisions, |_, _| ());
        budget::without_waiting(read).unwrap_or_else(|_| {
            let mut bulk = self.bulk.lock();
            (bulk.durable, bulk.kept_commits) = (Some(Arc::clone(&commit)), BULK_KEPT_COMMITS);
            drop(bulk);
            read()
        })
    }

    /// Returns the row of `revision`, whose table value in `newest` is `value`. A large row is read in bulk
    /// if it is durable, because redb would read each of its overflow pages with a system call of its own.
    fn row_in(&self, newest: &ReadTxn, revision: Revision, value: &[u8]) -> Result<Row, Fault> {
        let mut found = None;
        if schema::row::bytes_in_pieces(value) >= BULK_OVERFLOW_BYTES_MIN
            && let Some(bulk) = self.bulk_for(usize::MAX)
        {
            bulk.look_up_in_bulk(&[revision], |_, row| found = Some(row))?;
        }
        found.map_or_else(|| newest.row_in(revision, value), Ok)
    }

    /// Whether the database is so much larger than redb's cache that a read of many rows finds few of their
    /// pages there.
    pub(crate) fn has_outgrown_cache(&self) -> bool {
        self.size().in_use / 4 > self.cache_bytes as u64
    }

    /// Returns a commit that has a bulk reader, if a bulk read pays off for `rows` rows.
    fn bulk_for(&self, rows: usize) -> Option<Arc<ReadTxn>> {
        let rows = rows as u64;
        if rows < BULK_ROWS_MIN {
            return None;
        }
        let mut bulk = self.bulk.lock();
        if rows < (bulk.leaf_bytes / BULK_ROW_BYTES_MAX).min(BULK_ROWS_ALWAYS) {
            return None;
        }
        bulk.kept_commits = BULK_KEPT_COMMITS;
        (bulk.durable.clone()).or_else(|| Some(self.newest()).filter(|newest| newest.bulk.is_some()))
    }

    /// Returns rows in order, starting at `from`, with at most `max_bytes` of `kv` in total. The first row is
    /// returned whatever its size.
    pub fn read_from(&self, from: Revision, max_bytes: usize) -> Result<Vec<(Revision, Row)>, Fault> {
        let mut rows = self.newest().rows(from)?;
        let mut found = Vec::new();
        let (mut bytes, mut bytes_left) = (0, usize::MAX);
        while let Some((revision, row)) = rows.next_within(bytes_left)? {
            bytes += row.kv.len();
            found.push((revision, row));
            let Some(left) = max_bytes.checked_sub(bytes) else {
                break;
            };
            bytes_left = left;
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
        self.write_observed(batch, checkpoints, durable, &|| ())
    }

    /// As [`Tables::write_with`], and calls `advanced` between the parts of a large batch.
    pub(crate) fn write_observed(
        &self,
        batch: &WriteBatch,
        checkpoints: &LeaseCheckpoints,
        durable: bool,
        advanced: &dyn Fn(),
    ) -> Result<(), Fault> {
        let mut writer = self.writer.lock();
        writer.is_durable = false;
        if durable {
            // Before the write: the plan is stale from the commit's first sync on, even if the commit then
            // fails.
            writer.free_space.plan_anew();
        }
        let WriteState { engine, ledger, .. } = &mut *writer;
        let only_appends = write_batch(engine, batch, checkpoints, ledger, durable, advanced)
            .map_err(|error| engine::fault(&engine.file, error))?;
        if let Some(fault) = engine.file.failure() {
            return Err(fault);
        }
        let summary = writer.summary();
        *self.summary.lock() = summary;
        writer.is_durable = durable;
        let row_bytes =
            if durable { 0 } else { self.unsynced_row_bytes() + allowance::appended_bytes(&batch.rows) };
        self.unsynced_row_bytes.store(row_bytes, Ordering::Relaxed);
        writer.unsynced_bytes_max =
            if durable { 0 } else { writer.unsynced_bytes_max + batch.page_bytes_max() };
        let bulk = if durable {
            BulkReader::of(&writer.engine.file, self.cache_bytes)?.map(Arc::new)
        } else if only_appends {
            // An append leaves the pages of the last durable commit in place, so that commit's reader stays
            // valid.
            self.newest().bulk.clone()
        } else {
            None
        };
        self.publish(&writer, bulk, durable)
    }

    /// Starts to read the file into the page cache, if it fits. That continues while the result is held.
    pub(crate) fn warm(&self) -> Option<WarmingThread> {
        self.newest().engine.file.warm()
    }

    /// Lets the device begin on the earlier writes, so that the next durable write has less to wait for.
    fn start_write_back(&self) {
        self.newest().engine.file.disk_file().start_write_back();
    }

    /// Returns the bytes of earlier writes that the next durable write must flush. It is never `None`.
    pub fn unsynced_bytes(&self) -> Option<u64> {
        Some(self.newest().engine.file.unsynced_bytes())
    }

    /// Returns to the file system a part of the space that the newest durable write left free in redb.
    /// Returns whether more can be reclaimed immediately, regardless of writes in between.
    ///
    /// # Errors
    /// As [`Tables::write`]. It is not an error if the file system cannot punch holes.
    pub fn give_back_space(&self) -> Result<bool, Fault> {
        let writer = &mut *self.writer.lock();
        let file = &writer.engine.file;
        // The plan needs all holes of the file, and finding them can take many steps.
        if file.search_holes()? {
            return Ok(true);
        }
        if writer.is_durable
            && !writer.free_space.is_planned()
            && let Some(blocks) = writer.free_space.plan(file)?
        {
            let (counts, used_bytes) = (&mut writer.ledger.counts, blocks * BLOCK_BYTES as u64);
            counts.fit_into(used_bytes);
            writer.pages = Some((used_bytes, used_bytes.saturating_sub(counts.stored_bytes())));
        }
        let has_more = writer.free_space.give_back(file)?;
        let summary = writer.summary();
        *self.summary.lock() = summary;
        Ok(has_more)
    }

    /// Makes the newest commit visible to reads, with `reader` as its bulk reader. The caller holds the write
    /// lock.
    fn publish(
        &self,
        writer: &WriteState,
        reader: Option<Arc<BulkReader>>,
        durable: bool,
    ) -> Result<(), Fault> {
        let newest = writer.read_newest(reader)?;
        let previous = std::mem::replace(&mut *self.newest.write(), Arc::clone(&newest));
        let mut superseded = self.superseded.lock();
        superseded.retain(|commit| commit.strong_count() > 0);
        superseded.push(Arc::downgrade(&previous));
        let mut bulk = self.bulk.lock();
        bulk.leaf_bytes = writer.ledger.counts.leaf_bytes();
        if durable {
            bulk.kept_commits = bulk.kept_commits.saturating_sub(1);
            bulk.durable = Some(newest).filter(|newest| newest.bulk.is_some());
        } else if bulk.kept_commits == 0 {
            bulk.durable = None;
        }
        Ok(())
    }

    /// Returns the sizes as of the newest write.
    pub fn size(&self) -> DatabaseSize {
        self.summary.lock().size
    }

    /// Returns what the file's space is used for. It never waits for a write.
    pub fn file_usage(&self) -> FileUsage {
        self.summary.lock().usage
    }

    /// Returns how the database is stored. It never waits for a write.
    pub fn encoding_state(&self) -> EncodingState {
        self.summary.lock().encoding
    }

    /// Returns the number of rows, their bytes and the number of leases, as of the newest write.
    pub fn contents(&self) -> Contents {
        let counts = self.writer.lock().ledger.counts;
        Contents { rows: counts.rows, row_bytes: counts.row_bytes, leases: counts.leases }
    }

    /// The database file.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Whether [`Tables::path`] no longer leads to this database's file. That is also the case for a moment
    /// while a rewrite or a snapshot replaces the file. It may block on the disk.
    pub fn is_file_missing(&self) -> bool {
        let file = self.newest().engine.file.disk_file();
        file.is_missing_from(&self.path)
    }

    /// Returns a read transaction on the newest commit, which stays readable while it is held.
    pub(crate) fn newest(&self) -> Arc<ReadTxn> {
        self.newest.read().clone()
    }
}
