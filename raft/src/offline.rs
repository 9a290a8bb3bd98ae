//! Offline access to the log of a stopped member: lists its entries, replays its state, and rescues what a
//! corrupt or missing log leaves of it.
//!
//! Nothing here needs a runtime. On a [`kelson_storage::disk::read_only::ReadOnlyDisk`], no file is modified.

use std::path::Path;
use std::sync::Arc;

use kelson_storage::command::Proposal;
use kelson_storage::command::codec;
use kelson_storage::disk::Disk;
use kelson_storage::error::Fault;
use kelson_storage::limits::{CacheBudget, UNWRITTEN_BYTES_MAX, WAL_SEGMENT_BYTES};
use kelson_storage::revision::LogPosition;
use kelson_storage::store::{Checkpointer, Store, StoreOptions};
use kelson_storage::wal::{Recovered, Salvaged, Wal, WalEntry, WalOptions, WalReader};
use openraft::EntryPayload;

use crate::codec::{decode_vote, entry_of};
use crate::log::{committed_in, open_without_old_files};
use crate::state_machine::apply_entry;
use crate::type_config::log_id;

/// Size of one read from the WAL, in bytes.
const READ_BYTES: usize = 4 * 1024 * 1024;

pub use crate::amnesia::restore::is_restored_between;
pub use crate::amnesia::stopped::{
    Records, declare_restored, has_records, records, refusal, was_refused_empty,
};
pub use crate::node::recovery::{forced_mark, missing_revision, request_raise};
pub use crate::quarantine::{refuse_diverged, refuse_diverged_member, refuse_outvoted};

/// The decoded content of a log entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Content {
    /// The empty entry with which a leader begins its term.
    Blank,
    /// Commands of clients and members, in order.
    Commands(Vec<Proposal>),
    /// A cluster membership.
    Membership {
        /// The ids of the voters. There is more than one set during a membership change.
        voters: Vec<Vec<u64>>,
        /// The id and peer URLs of every member, including learners.
        peers: Vec<(u64, Vec<String>)>,
    },
}

/// One entry of the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The entry's term and index.
    pub position: LogPosition,
    /// The entry's decoded payload.
    pub content: Content,
    /// CRC-32 of the entry's bytes, the same on every member that has the entry.
    pub crc: u32,
}

/// A database with all that its log can add to it.
pub struct Rescued {
    /// The state, whose position is the end of the usable log. All of it is in its tables.
    pub store: Store,
    /// The cluster id and the member id, if they are known.
    pub owner: Option<(u64, u64)>,
    /// Why entries that the member once had may be missing; `None` if none are.
    pub loss: Option<Fault>,
    /// File, offset and length of a torn write at the end of the log.
    pub torn_tail: Option<(std::path::PathBuf, u64, u64)>,
}

impl Rescued {
    /// Opens `database` and applies the entries of the log in `directory` that continue it, committed or not,
    /// up to the first corrupt one. `owner` is the expected cluster id and member id. `disk` must keep writes
    /// in memory.
    ///
    /// # Errors
    /// The database is missing or corrupt beyond repair, an entry is of a newer release, or those of
    /// [`Salvaged::read`].
    pub fn open(
        disk: Arc<dyn Disk>,
        database: &Path,
        directory: Option<&Path>,
        owner: Option<(u64, u64)>,
    ) -> Result<Self, Fault> {
        let unusable = |what: &str| Fault::Unusable { path: database.to_owned(), what: what.to_owned() };
        if !kelson_storage::tables::Tables::try_exists(disk.as_ref(), database)? {
            return Err(unusable("the database is missing"));
        }
        kelson_storage::tables::Tables::salvage(disk.as_ref(), database)?;
        let options = StoreOptions { database: database.to_owned(), cache: CacheBudget::default() };
        let mut store = Store::open(disk.clone(), options)?;
        let Some(directory) = directory else {
            return Ok(Self {
                store,
                owner,
                loss: Some(unusable("this is a database without its log")),
                torn_tail: None,
            });
        };
        let salvaged = Salvaged::read(&*disk, directory, owner, store.applied(), store.log_end())?;
        let log = Log {
            directory: directory.to_owned(),
            recovered: Recovered::default(),
            committed: None,
            reader: salvaged.reader,
            _wal: None,
        };
        log.apply(&mut store, u64::MAX)?.step(false)?;
        Ok(Self { store, owner: salvaged.owner, loss: salvaged.loss, torn_tail: salvaged.torn_tail })
    }
}

/// The log of a stopped member.
pub struct Log {
    directory: std::path::PathBuf,
    recovered: Recovered,
    committed: Option<LogPosition>,
    reader: WalReader,
    /// Holds the lock, unless the entries are salvaged.
    _wal: Option<Wal>,
}

impl Log {
    /// Reads and verifies the whole log in `directory`.
    ///
    /// # Errors
    /// Those of [`Wal::open`]: the log is missing, corrupt, another member's, or in use.
    pub fn open(
        disk: Arc<dyn Disk>,
        directory: &Path,
        cluster_id: u64,
        member_id: u64,
    ) -> Result<Self, Fault> {
        Self::open_with(disk, directory, (cluster_id, member_id), || None)
    }

    /// As [`Log::open`], but old files may be missing if `database` has their entries. `owner` is the cluster
    /// id and the member id. `disk` must keep writes in memory.
    ///
    /// # Errors
    /// Those of [`Log::open`].
    pub fn open_for(
        disk: Arc<dyn Disk>,
        directory: &Path,
        database: &Path,
        owner: (u64, u64),
    ) -> Result<Self, Fault> {
        let options = StoreOptions { database: database.to_owned(), cache: CacheBudget::default() };
        let checkpoint = || Store::open(disk.clone(), options).ok()?.applied();
        Self::open_with(disk.clone(), directory, owner, checkpoint)
    }

    fn open_with(
        disk: Arc<dyn Disk>,
        directory: &Path,
        (cluster_id, member_id): (u64, u64),
        checkpoint: impl FnOnce() -> Option<LogPosition>,
    ) -> Result<Self, Fault> {
        let options = WalOptions {
            directory: directory.to_owned(),
            cluster_id,
            member_id,
            segment_bytes: WAL_SEGMENT_BYTES,
        };
        let (wal, recovered) = Wal::open(disk.clone(), options.clone(), false)
            .or_else(|fault| open_without_old_files(fault, disk, options, checkpoint))?;
        let reader = wal.reader();
        Ok(Self {
            directory: directory.to_owned(),
            committed: committed_in(&recovered, &reader)?,
            reader,
            recovered,
            _wal: Some(wal),
        })
    }

    /// Returns the index of the oldest entry that has not been purged.
    pub fn first(&self) -> u64 {
        self.recovered.purged.map_or(0, |purged| purged.index + 1)
    }

    /// Returns the position of the newest entry, or of the last purged one if the log is empty.
    pub fn last(&self) -> Option<LogPosition> {
        self.recovered.last
    }

    /// Returns the newest position that this member had saved as committed. It is saved without an fsync of
    /// its own, so after a power loss later entries may be committed too.
    pub fn committed(&self) -> Option<LogPosition> {
        self.committed
    }

    /// Returns the term and candidate of the last vote.
    ///
    /// # Errors
    /// [`Fault::Unusable`] if the vote cannot be decoded.
    pub fn vote(&self) -> Result<Option<(u64, u64)>, Fault> {
        let Some(bytes) = self.recovered.vote.clone() else {
            return Ok(None);
        };
        let vote = decode_vote(bytes).map_err(|error| self.unreadable(&error.to_string()))?;
        Ok(Some((vote.leader_id.term, vote.leader_id.voted_for)))
    }

    /// Returns the file, offset and length of a torn write at the end of the log, which startup would
    /// truncate.
    pub fn torn_tail(&self) -> Option<&(std::path::PathBuf, u64, u64)> {
        self.recovered.tail_cut.as_ref()
    }

    /// Calls `visit` with each entry of `from..to`, in order, until it returns `false`.
    ///
    /// # Errors
    /// [`Fault::Damaged`] for a corrupt record, [`Fault::Unusable`] for an entry that this release cannot
    /// decode, and the errors of `visit`.
    pub fn for_each(
        &self,
        from: u64,
        to: u64,
        mut visit: impl FnMut(Entry) -> Result<bool, Fault>,
    ) -> Result<(), Fault> {
        self.for_each_raw(from, to, |entry| {
            let crc = crc32fast::hash(&entry.payload);
            let position = entry.position;
            let content = self.content(entry)?;
            visit(Entry { position, content, crc })
        })
    }

    /// Opens the database and applies the committed entries that it lacks, up to but excluding index `to`.
    /// Returns the resulting store and the database's own position before the replay.
    ///
    /// Applied entries are written to the database as in the server, so `disk` must be one that keeps writes
    /// in memory.
    ///
    /// # Errors
    /// Those of [`Store::open`] and of apply, and [`Fault::Unusable`] if the log and the database do not
    /// match.
    pub fn replay(
        &self,
        disk: Arc<dyn Disk>,
        database: &Path,
        to: u64,
    ) -> Result<(Store, Option<LogPosition>), Fault> {
        let mut store = self.open_store(disk, database)?;
        let checkpoint = store.applied();
        if checkpoint > self.last() {
            return Err(self.mismatch(checkpoint));
        }
        let committed = self.committed().map_or(0, |at| at.index + 1);
        let mut checkpointer = self.apply(&mut store, committed.min(to))?;
        while checkpointer.step(true)?.compaction_pending {}
        Ok((store, checkpoint))
    }

    /// As [`Log::replay`], but applies the whole log and leaves a compaction unfinished. The saved commit
    /// index can be behind the acknowledged writes after a crash, so only this state is sure to have all that
    /// the log has.
    ///
    /// # Errors
    /// Those of [`Log::replay`].
    pub fn replay_all(&self, disk: Arc<dyn Disk>, database: &Path) -> Result<Store, Fault> {
        let mut store = self.open_store(disk, database)?;
        // After a crash the database can be ahead of the log, whose remaining entries are then void.
        if store.applied() < self.last() {
            self.apply(&mut store, u64::MAX)?.step(false)?;
        }
        Ok(store)
    }

    fn open_store(&self, disk: Arc<dyn Disk>, database: &Path) -> Result<Store, Fault> {
        let options = StoreOptions { database: database.to_owned(), cache: CacheBudget::default() };
        if !kelson_storage::tables::Tables::try_exists(disk.as_ref(), database)? {
            return Err(self.unusable("the database for this log is missing".to_owned()));
        }
        Store::open(disk, options)
    }

    /// Applies the entries that `store` lacks, up to but excluding index `to`. Returns the checkpointer that
    /// has yet to write the last of them.
    fn apply(&self, store: &mut Store, to: u64) -> Result<Checkpointer, Fault> {
        let next = store.applied().map_or(0, |at| at.index + 1);
        if next < self.first() {
            return Err(self.mismatch(store.applied()));
        }
        let mut checkpointer = store.checkpointer();
        self.for_each_raw(next, to, |entry| {
            let id = log_id(entry.position);
            let payload = self.payload(entry)?;
            apply_entry(store, id, payload, &mut ())?;
            if store.reader().unwritten_bytes() > UNWRITTEN_BYTES_MAX {
                checkpointer.step(false)?;
            }
            Ok(true)
        })?;
        Ok(checkpointer)
    }

    fn mismatch(&self, checkpoint: Option<LogPosition>) -> Fault {
        self.unusable(format!(
            "the log holds entries {} to {:?}, the database is at {checkpoint:?}: they do not match",
            self.first(),
            self.last()
        ))
    }

    fn for_each_raw(
        &self,
        from: u64,
        to: u64,
        mut visit: impl FnMut(WalEntry) -> Result<bool, Fault>,
    ) -> Result<(), Fault> {
        let mut next = from;
        while next < to {
            let entries = self.reader.read(next, to, READ_BYTES)?;
            if entries.is_empty() {
                break;
            }
            for entry in entries {
                next = entry.position.index + 1;
                if !visit(entry)? {
                    return Ok(());
                }
            }
        }
        Ok(())
    }

    fn payload(&self, entry: WalEntry) -> Result<crate::type_config::Payload, Fault> {
        let decoded = entry_of(log_id(entry.position), entry.payload);
        decoded.map(|entry| entry.payload).map_err(|error| self.unreadable(&error.to_string()))
    }

    fn content(&self, entry: WalEntry) -> Result<Content, Fault> {
        let position = entry.position;
        Ok(match self.payload(entry)? {
            EntryPayload::Blank => Content::Blank,
            EntryPayload::Normal(batch) => {
                let proposals: Result<Vec<_>, _> = codec::decode_batch(&batch.proposals()).collect();
                let unreadable = |error| self.unreadable(&format!("entry {position}: {error}"));
                Content::Commands(proposals.map_err(unreadable)?)
            }
            EntryPayload::Membership(membership) => {
                let voters = membership.get_joint_config().iter();
                let peers = membership.nodes();
                Content::Membership {
                    voters: voters.map(|voters| voters.iter().copied().collect()).collect(),
                    peers: peers.map(|(id, node)| (*id, node.urls.to_vec())).collect(),
                }
            }
        })
    }

    /// Sound bytes that this version cannot read: a newer one wrote them.
    fn unreadable(&self, what: &str) -> Fault {
        self.unusable(format!("{what}; use the version that wrote it"))
    }

    fn unusable(&self, what: String) -> Fault {
        Fault::Unusable { path: self.directory.clone(), what }
    }
}
