//! [`Replay`]: a Kelson store that applies the entries of etcd's log, for an adoption or a shadow. All calls
//! block.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use kelson_storage::command::codec::encode_batch;
use kelson_storage::command::{Command, CommandId, Proposal};
use kelson_storage::disk::os::RealDisk;
use kelson_storage::error::Fault;
use kelson_storage::etcd::wal::Payload;
use kelson_storage::etcd::{self, Database, Header, Import, Imported};
use kelson_storage::limits::CacheBudget;
use kelson_storage::revision::LogPosition;
use kelson_storage::store::{Checkpointer, ContentDigest, Store, StoreOptions, StoreReader};
use tracing::warn;

pub use super::request::Doubt;
use super::request::request_of;

/// Size of the caches, and most bytes of rows that wait to be written.
const CACHE_BYTES: usize = 24 * 1024 * 1024;

/// Number of rows by which the index file may lag, beyond a tenth of the keys. Startup reads those rows one
/// by one.
const INDEX_FILE_LAG_ROWS: u64 = 20_000;

/// Whether the cluster that wrote `header` runs etcd 3.4 or 3.5.
pub(crate) fn is_before_3_6(header: &Header) -> bool {
    let by_storage = header.storage_version.is_none();
    header.cluster_version.map_or(by_storage, |version| version < (3, 6))
}

/// A store at some entry of etcd's log. It has no members.
pub struct Replay {
    store: Store,
    checkpointer: Checkpointer,
    /// Reads the store.
    pub reader: StoreReader,
    /// The newest digest, from which the next one continues.
    pub digest: Option<ContentDigest>,
    /// A lease gets at least this many seconds, as in etcd.
    lease_ttl_min: i64,
    has_background_work: bool,
}

impl Replay {
    /// Creates the store at `path` from `source`, which is at `position`, and reports the bytes read to
    /// `progress`.
    pub fn import(
        source: &Database,
        position: LogPosition,
        path: &Path,
        lease_ttl_min: i64,
        progress: &mut dyn FnMut(u64),
    ) -> Result<Self, Fault> {
        let import = Import {
            position,
            membership: Bytes::new(),
            members: Vec::new(),
            removed_members: Vec::new(),
            rewrite: None,
        };
        let digest = import_warning(source, path, import, progress)?.content;
        Ok(Self { digest, ..Self::open(path, lease_ttl_min)? })
    }

    /// Opens the store at `path`.
    pub fn open(path: &Path, lease_ttl_min: i64) -> Result<Self, Fault> {
        let options = StoreOptions { database: path.to_owned(), cache: CacheBudget::of(CACHE_BYTES as u64) };
        let store = Store::open(Arc::new(RealDisk::new()), options)?;
        if store.applied().is_none() || !store.reader().members().is_empty() {
            return Err(Fault::damaged(path, 0, "it is not a copy of etcd's data"));
        }
        Ok(Self {
            checkpointer: store.checkpointer(),
            reader: store.reader(),
            store,
            digest: None,
            lease_ttl_min,
            has_background_work: true,
        })
    }

    /// Returns the index of the last entry that the store reflects.
    pub fn index(&self) -> u64 {
        self.store.applied().map_or(0, |at| at.index)
    }

    /// Returns the command that has the effect of the next entry; `None` if it has none on keys, leases,
    /// alarms and auth.
    pub fn command_of(&self, payload: Payload, is_before_3_6: bool) -> Result<Option<Command>, Doubt> {
        let Payload::Request(request) = payload else {
            return Ok(None);
        };
        let Some(mut request) = request_of(request).map_err(Doubt::Other)? else {
            return Ok(None);
        };
        if let Command::LeaseGrant { ttl, .. } = &mut request.command {
            *ttl = self.lease_ttl_min.max(*ttl);
        }
        request.if_permitted(&self.reader, is_before_3_6)
    }

    /// Applies the result of [`Replay::command_of`] as the entry at `position`.
    pub fn apply(&mut self, position: LogPosition, command: Option<Command>) -> Result<(), Fault> {
        let follows = |at: LogPosition| position.index == at.index + 1 && position.term >= at.term;
        if !self.store.applied().is_some_and(follows) {
            let what = format!("entry {position} does not follow the copy of etcd's data");
            return Err(Fault::damaged(self.reader.tables().path(), 0, what));
        }
        let Some(command) = command else {
            return self.store.apply_blank(position);
        };
        // No member has the id 0.
        let id = CommandId { origin: 0, session: 0, seq: position.index };
        self.has_background_work |= matches!(command.inner(), Command::Compact { .. });
        let proposal = Proposal { id, low: id.seq, command };
        self.store.apply_batch(position, &encode_batch([&proposal]), &mut ())?;
        if self.reader.unwritten_bytes() > CACHE_BYTES {
            self.checkpointer.step(false)?;
        }
        Ok(())
    }

    /// Deletes one batch of compacted rows. Returns whether more can be deleted at once.
    pub fn work(&mut self) -> Result<bool, Fault> {
        if !self.has_background_work {
            return Ok(false);
        }
        let step = self.checkpointer.step(false)?;
        self.has_background_work = step.compaction_pending;
        Ok(step.compaction_pending && !step.compaction_waits)
    }

    /// Brings the digest up to date, and returns it.
    pub fn update_digest(&mut self) -> Result<ContentDigest, Fault> {
        Ok(*self.digest.insert(self.store.content_digest(self.digest)?))
    }

    /// Makes the store durable, with an index file that lets it open quickly.
    pub fn checkpoint(&mut self) -> Result<(), Fault> {
        // This step alone makes the data durable. The rest of the function only shortens the next opening.
        let age = self.checkpointer.step(true)?.index_file;
        let needs_index_file = age.void || age.behind > INDEX_FILE_LAG_ROWS + age.keys / 10;
        if needs_index_file {
            // The first call only requests the file. A durable step begins it, so that the file is never
            // ahead of the database. No storage thread runs here, so the third call writes all its parts.
            self.checkpointer.write_index_file();
            self.checkpointer.step(true)?;
            self.checkpointer.finish_index_file();
        }
        // A step does not return the failure of an index file.
        self.checkpointer.take_index_file_failure().map_or(Ok(()), Err)
    }

    /// Durably makes the store the first state of a cluster. Returns the digest of its content, and its
    /// rolling hash.
    pub(crate) fn start_cluster(mut self, start: Import) -> Result<(u64, u64), Fault> {
        let digest = self.update_digest()?;
        self.store.start_cluster(start, digest);
        // The position may be unchanged, so the old checkpointer could see nothing new and skip the members.
        self.checkpointer = self.store.checkpointer();
        self.checkpoint()?;
        Ok((digest.value(), self.store.rolling_hash()))
    }
}

/// Imports `source` to `path`, and logs the leases that it had to invent.
pub(super) fn import_warning(
    source: &Database,
    path: &Path,
    import: Import,
    progress: &mut dyn FnMut(u64),
) -> Result<Imported, Fault> {
    let imported = etcd::import(source, Arc::new(RealDisk::new()), path, import, progress)?;
    let leases = imported.missing_leases;
    if leases > 0 {
        warn!(leases, "keys refer to leases that etcd has lost; created them with the maximum TTL");
    }
    Ok(imported)
}
