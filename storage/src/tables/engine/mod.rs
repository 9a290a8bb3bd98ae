//! The interface to redb: table definitions, opening and closing, and the conversion of its errors to faults.
//!
//! The submodules hold all code that parses redb's file directly, and so depend on its exact version.
//! `format` decodes headers and pages, `bulk_read` reads many rows in one pass, `reclaim` punches holes
//! where redb's allocator has free blocks, and `repair` restores lost sectors.

pub(super) mod bulk_read;
pub(super) mod format;
pub(super) mod reclaim;
mod repair;

use std::path::Path;
use std::sync::Arc;

use redb::{Builder, Database, TableDefinition};

use super::block::file::{Backend, BlockFile, Head};
use super::schema::overflow;
use crate::disk::{Disk, DiskFile};
use crate::error::{Fault, RESCUE};
use crate::revision::Revision;

pub(super) type RevisionKey = &'static [u8; Revision::ENCODED_BYTES];
pub(super) const REVISIONS: TableDefinition<RevisionKey, &[u8]> = TableDefinition::new("rev");
pub(super) type PieceKey = &'static [u8; overflow::KEY_BYTES];
pub(super) const PIECES: TableDefinition<PieceKey, &[u8]> = TableDefinition::new("piece");
pub(super) const LEASES: TableDefinition<i64, &[u8]> = TableDefinition::new("lease");
pub(super) const META: TableDefinition<&str, &[u8]> = TableDefinition::new("meta");
pub(super) const DICTIONARIES: TableDefinition<u8, &[u8]> = TableDefinition::new("dictionary");
/// Key of the only record of [`META`].
pub(super) const STATE: &str = "state";

/// The size of redb's cache divided by the bytes of rows in one write transaction.
///
/// redb keeps a transaction's pages in half of its cache. Pages that do not fit are written before their
/// checksums are known, so redb reads and writes them a second time. Rows of 25% of the cache fit, together
/// with the pages that they change.
///
/// Splitting a larger write into several transactions saves 16% of the CPU time of 16 KiB puts.
const CACHE_PER_TRANSACTION: usize = 4;
/// The least bytes of rows in one write transaction, so that a tiny cache does not cause a commit for each
/// row.
const TRANSACTION_BYTES_MIN: usize = 32 * 1024;

/// An open database and the file below it.
pub(super) struct Engine {
    pub(super) database: Database,
    pub(super) file: Arc<BlockFile>,
    /// Bytes of rows that one transaction writes without writing any page twice.
    pub(super) transaction_bytes: usize,
    /// Most bytes of pages that redb keeps in memory before it writes them: half of its cache.
    pub(super) buffer_bytes: u64,
    /// Whether the superblock or the header was corrupt when the file was opened.
    pub(super) has_restored_head: bool,
}

impl Engine {
    /// Creates an empty database in a new file. The file is not synced until [`BlockFile::keep`] is called.
    pub(super) fn create(disk: &dyn Disk, path: &Path, cache_bytes: usize) -> Result<Self, Fault> {
        let file = disk.open(path, true).map_err(|error| Fault::io("create", path, error))?;
        let file = BlockFile::create(file, path)?;
        file.make_disposable();
        Self::over(Arc::new(file), cache_bytes)
    }

    /// Opens and locks a database, with a page cache of `cache_bytes`.
    pub(super) fn open(disk: &dyn Disk, path: &Path, cache_bytes: usize) -> Result<Self, Fault> {
        let file = open_locked(disk, path)?;
        let has_restored_head = repair::restore_head(&Head::read(Arc::clone(&file), path)?)?;
        let mut engine = Self::over(Arc::new(BlockFile::open(file, path)?), cache_bytes)?;
        engine.has_restored_head = has_restored_head;
        Ok(engine)
    }

    /// Makes all repairs to the database at `path`, including those that need a pass over the whole file.
    pub(super) fn salvage(disk: &dyn Disk, path: &Path) -> Result<(), Fault> {
        let file = open_locked(disk, path)?;
        repair::restore_head(&Head::read(Arc::clone(&file), path)?)?;
        repair::salvage(&Head::read(file, path)?)
    }

    fn over(file: Arc<BlockFile>, cache_bytes: usize) -> Result<Self, Fault> {
        let opened = Builder::new()
            .set_cache_size(cache_bytes)
            // Every durable commit is two-phase and stores the allocator's state, so an intact file never
            // needs redb's full repair. A file that needs it is corrupt, and the repair could silently fall
            // back to an older commit.
            .set_repair_callback(|repair| repair.abort())
            .create_with_backend(Backend(file.clone()));
        match opened {
            Ok(database) => Ok(Self {
                database,
                file,
                transaction_bytes: (cache_bytes / CACHE_PER_TRANSACTION).max(TRANSACTION_BYTES_MIN),
                buffer_bytes: cache_bytes as u64 / 2,
                has_restored_head: false,
            }),
            Err(error) => Err(fault(&file, error)),
        }
    }
}

fn open_locked(disk: &dyn Disk, path: &Path) -> Result<Arc<dyn DiskFile>, Fault> {
    let file = disk.open(path, false).map_err(|error| Fault::io("open", path, error))?;
    file.try_lock().map_err(|error| match error.kind() {
        std::io::ErrorKind::WouldBlock => Fault::Unusable {
            path: path.to_owned(),
            what: "another process has this database open".to_owned(),
        },
        _ => Fault::io("lock", path, error),
    })?;
    Ok(file)
}

/// Converts an error of redb to the fault that stops the member.
///
/// The failure that `file` has recorded takes precedence, because redb reports only "previous I/O error"
/// after the first call.
pub(super) fn fault(file: &BlockFile, error: impl Into<redb::Error>) -> Fault {
    let path = file.path();
    if let Some(fault) = file.failure() {
        return fault;
    }
    match error.into() {
        redb::Error::Io(error) => Fault::io("access", path, error),
        redb::Error::Corrupted(what) => Fault::damaged(path, 0, format!("{what}; {RESCUE}")),
        // Kelson writes only one version of redb's format, so any other version is corruption.
        redb::Error::UpgradeRequired(version) => {
            Fault::damaged(path, 0, format!("a commit record has unsupported redb format {version}"))
        }
        redb::Error::RepairAborted => Fault::damaged(path, 0, "the newest commit is incomplete"),
        error @ (redb::Error::TableDoesNotExist(_)
        | redb::Error::TableTypeMismatch { .. }
        | redb::Error::TypeDefinitionChanged { .. }
        | redb::Error::TableIsMultimap(_)) => Fault::damaged(path, 0, error.to_string()),
        error => Fault::Engine { path: path.to_owned(), what: error.to_string() },
    }
}
