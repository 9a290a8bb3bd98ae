//! [`Store`]: the replicated state machine. Apply is its only writer; [`StoreReader`]s and [`ReadView`]s
//! share its state and block it only briefly.
//!
//! | Module | Role |
//! |---|---|
//! | `state`, `state_lock`, [`leases`], `sessions` | The state in memory |
//! | `apply`, [`compare`], [`outcome`] | Command execution and its results |
//! | `reader`, `query`, `response`, `pins` | Immediate and deferred reads |
//! | `lease_forecast` | The effect of unapplied entries on a lease |
//! | [`event_ring`], `history` | Recent and past events, for watchers |
//! | `checkpoint`, `index_file` | Background writes, compaction, verification and rewrites |
//! | `recovery`, `row_scan`, `newest_records`, `sorted_runs`, `index_update` | Rebuilding the state from a checkpoint |
//! | `projected_size`, `live_size` | The size that the quota limits, and the sizes of the live keys |
//! | `builder`, `start` | Building a checkpoint from imported rows |
//! | `history_copy` | A copy of the database from before a raise of the revision |
//! | `hash` | HashKV, and the rolling hash that members compare |
//!
//! # Locking
//!
//! One lock protects the state. Apply holds it for at most [`COMMANDS_PER_LOCK`] commands and then unlocks it
//! fairly. A reader holds it to copy the index root or to look up records in memory. The database is never
//! accessed under it, except to load an evicted record for a value comparison, an `ignore_value` or an inline
//! response read ([`ResponseReads`]). In a long entry ([`DecodedBatch::is_long`]), apply also releases it
//! within a command.
//!
//! A second lock, the entry lock, is held while a whole log entry is applied. The [`Checkpointer`] therefore
//! sees the state only between entries, and writes the state at exactly one log position.
//!
//! Lock order: entry, state, pins.

mod apply;
#[cfg(test)]
mod archive_tests;
#[cfg(test)]
mod budget_tests;
mod builder;
mod checkpoint;
pub mod event_ring;
#[cfg(test)]
mod example_tests;
#[cfg(test)]
mod full_volume_tests;
mod hash;
mod history;
mod history_copy;
mod index_file;
mod index_update;
mod lease_forecast;
pub mod leases;
mod live_size;
mod newest_records;
pub mod outcome;
mod pins;
mod projected_size;
mod query;
mod reader;
mod recovery;
mod response;
mod row_scan;
mod sessions;
mod sorted_runs;
pub(crate) mod start;
mod state;
mod state_lock;
#[cfg(test)]
mod tests;

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard, RwLock};

use crate::archive::Feed;
use crate::command::CommandId;
use crate::disk::{Disk, DiskSpace};
use crate::error::{Fault, Rejected};
use crate::limits::CacheBudget;
use crate::member::MemberRecord;
use crate::mutant;
use crate::revision::LogPosition;
use crate::tables::{DELETION_BYTES, Tables};

pub use apply::batch::DecodedBatch;
pub use apply::compare;
pub(crate) use builder::Builder;
pub(crate) use checkpoint::RewriteStep;
pub use checkpoint::{CheckpointStep, Checkpointer, IndexFileAge, KeepTombstones, StepEvent};
pub use history::SpanHistory;
pub use history_copy::HistoryCopy;
pub use lease_forecast::{LeaseForecast, UnappliedLeases};
pub use pins::WaitingCompaction;
pub use query::{RangeCursor, RangeQuery};
pub use reader::{ReadView, StoreReader};
pub use recovery::Opening;
pub use recovery::Progress as OpeningProgress;
pub use response::{DeferredResponse, ResponseReads};
pub use row_scan::{IndexCollector, ReceivedIndex};
pub(crate) use state::Extras;

use apply::Effect;
use apply::guard::Applying;
use event_ring::EventRing;
pub use hash::content::ContentDigest;
use history::saved::{self, SavedEvents};
use index_update::IndexUpdate;
use outcome::{EventBatch, Outcome};
use pins::Pins;
use projected_size::ProjectedSize;
use recovery::Shortcut;
use response::Responder;
use state_lock::StateLock;

/// The maximum number of commands that apply runs before it releases the state lock to readers.
///
/// Apply also looks up the keys that these commands put in one batch (`apply/key_hints.rs`). The lookups then
/// wait for their CPU cache misses at the same time, which lowers the CPU time of a put from 28 µs to 22 µs.
pub const COMMANDS_PER_LOCK: usize = 32;

/// Options for [`Store::open`].
#[derive(Clone, Debug)]
pub struct StoreOptions {
    /// Path of the database file.
    pub database: PathBuf,
    /// Sizes of the in-memory caches.
    pub cache: CacheBudget,
}

/// Receives the results of apply. Its methods are called in log order on the applying thread, and must not
/// block.
pub trait ApplySink {
    /// Chooses how the records of a command's response are read. Called before the command is applied,
    /// without the state lock, and also for a duplicate that apply then drops.
    fn response_reads(&mut self, _id: CommandId) -> ResponseReads {
        ResponseReads::Inline
    }
    /// Reports the outcome of command `id`.
    fn outcome(&mut self, id: CommandId, outcome: Outcome);
    /// Reports that a lease was granted. Its full TTL, in seconds, starts now.
    fn lease_granted(&mut self, id: i64, ttl: i64);
    /// Reports that a lease was revoked or has expired.
    fn lease_revoked(&mut self, id: i64);
}

/// A sink that discards all results.
impl ApplySink for () {
    fn response_reads(&mut self, _id: CommandId) -> ResponseReads {
        ResponseReads::Skip
    }
    fn outcome(&mut self, _id: CommandId, _outcome: Outcome) {}
    fn lease_granted(&mut self, _id: i64, _ttl: i64) {}
    fn lease_revoked(&mut self, _id: i64) {}
}

/// Operation counts since the process started. Source: etcd's `etcd_mvcc_*_total` metrics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Operations {
    /// Keys written.
    pub puts: u64,
    /// Range deletions.
    pub deletes: u64,
    /// Transactions that ran more than one operation.
    pub txns: u64,
    /// Range reads, inside and outside transactions.
    pub ranges: u64,
}

impl Operations {
    fn sum(&self) -> u64 {
        self.puts + self.deletes + self.ranges
    }
}

/// The result of etcd's HashKV.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HashKv {
    /// CRC-32C of the key history up to `hash_revision`, computed as etcd does.
    pub hash: u32,
    /// The compact revision; -1 before the first compaction.
    pub compact_revision: i64,
    /// The revision that was hashed.
    pub hash_revision: u64,
    /// The store's current revision.
    pub revision: u64,
}

/// Why a read failed.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// A deterministic rejection, to be returned to the client.
    #[error(transparent)]
    Rejected(#[from] Rejected),
    /// A local fault; the member must stop.
    #[error(transparent)]
    Fault(#[from] Fault),
}

/// A batch of past events, for an unsynced watcher.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HistoryBatch {
    /// The events of complete revisions, in order.
    pub batches: Vec<EventBatch>,
    /// The main revision at which the next read starts.
    pub next: u64,
}

/// The write handle of the state machine: it applies committed log entries.
pub struct Store {
    shared: Arc<Shared>,
    options: StoreOptions,
    log_end: u64,
    opening: Opening,
    /// Effects of the commands run under the state lock. They are delivered after the lock is released.
    effects: Vec<Effect>,
}

/// The data shared by the store, its readers and the checkpointer.
struct Shared {
    /// The entry lock, which is held while one log entry is applied. Its value is `None` between entries,
    /// unless a fault left an entry partly applied; it then holds that entry's position.
    entry: Mutex<Option<LogPosition>>,
    state: StateLock,
    /// These four fields are copies of state that every write request checks. Reading a copy does not wait
    /// for the state lock, which apply may hold.
    is_auth_enabled: AtomicBool,
    allows_archive: AtomicBool,
    has_timeline: AtomicBool,
    projected_size: ProjectedSize,
    tables: RwLock<Arc<Tables>>,
    /// Revisions that long reads still need.
    pins: Arc<Pins>,
    event_ring: Arc<EventRing>,
    saved: SavedEvents,
    feed: Feed,
    /// Ranges read by clients.
    ranges: AtomicU64,
    disk: Arc<dyn Disk>,
    database: PathBuf,
}

impl Shared {
    /// Frees disk space for a start or a compaction with [`Tables::make_room`], and deletes the index file if
    /// that is not enough to delete a single row.
    fn make_room(&self, tables: &Tables) -> Result<(), Fault> {
        tables.make_room()?;
        if tables.allowance(&[]) < DELETION_BYTES {
            self.state.lock().index_file = None;
            index_file::remove(&*self.disk, &self.database)?;
        }
        Ok(())
    }

    /// Updates the lock-free copies of the flags in `state`.
    fn copy_switches(&self, state: &state::State) {
        self.is_auth_enabled.store(state.auth.is_enabled(), Ordering::Release);
        self.allows_archive.store(state.allows_archive(), Ordering::Release);
        self.has_timeline.store(state.timeline.is_some(), Ordering::Release);
    }
}

impl Store {
    /// Opens the database, or creates an empty one, and rebuilds the in-memory state.
    ///
    /// # Errors
    /// Those of [`Tables::open`], and [`Fault::Damaged`] if the rows do not match the checkpoint's hash.
    pub fn open(disk: Arc<dyn Disk>, options: StoreOptions) -> Result<Self, Fault> {
        Self::open_observed(disk, options, &|_| ())
    }

    /// As [`Store::open`], and regularly reports its progress to `observe`.
    pub fn open_observed(
        disk: Arc<dyn Disk>,
        options: StoreOptions,
        observe: &dyn Fn(OpeningProgress),
    ) -> Result<Self, Fault> {
        let tables = Tables::open(disk.clone(), &options.database, options.cache.tables)?;
        let log_end = tables.meta()?.log_end;
        let index_file = index_file::Reader::open(&*disk, &options.database);
        let keys = disk.encoding().keys;
        // An index file is stale if it is not encrypted with the currently active key. If the file cannot be
        // read while encryption is on, it is assumed to be stale.
        let is_stale = match &index_file {
            Ok(reader) => reader.as_ref().is_some_and(|reader| reader.key() != keys.active_id()),
            Err(_) => keys.active_id().is_some(),
        };
        let (mut state, opening) =
            recovery::recover(Arc::new(tables), index_file, None, options.cache.overlay, 0, observe)?;
        if is_stale {
            // The file contains the names of all keys, and its replacement may not be written for a long
            // time. So it must not stay on disk in plain text or under a retired encryption key.
            index_file::remove_durably(&*disk, &options.database)?;
            state.index_file = None;
        }
        let tables = Arc::clone(&state.tables);
        let store = Self {
            shared: Arc::new(Shared {
                entry: Mutex::new(None),
                is_auth_enabled: state.auth.is_enabled().into(),
                allows_archive: state.allows_archive().into(),
                has_timeline: state.timeline.is_some().into(),
                feed: Feed::default(),
                projected_size: ProjectedSize::of(&state),
                tables: RwLock::new(Arc::clone(&state.tables)),
                saved: SavedEvents::new(state.compacted, options.cache.event_ring),
                state: StateLock::new(state),
                pins: Arc::default(),
                event_ring: Arc::new(EventRing::new(options.cache.event_ring)),
                ranges: AtomicU64::new(0),
                disk,
                database: options.database.clone(),
            }),
            options,
            log_end,
            opening,
            effects: Vec::new(),
        };
        // A member replaces some small files during its start.
        if tables.space().is_some_and(|space| space.free_bytes < DiskSpace::START_BYTES) {
            store.shared.make_room(&tables)?;
        }
        Ok(store)
    }

    /// Replaces the state with that of a database built from a snapshot. Existing readers and the
    /// checkpointer switch to the new state. The event ring is cleared, so watchers fall back to history.
    ///
    /// # Errors
    /// As for [`Store::open`]. The old state is kept in that case.
    pub fn replace(&mut self, tables: Tables) -> Result<(), Fault> {
        self.replace_indexed(tables, None)
    }

    /// Like [`Store::replace`], but uses the `index` that was received with the snapshot, if there is one,
    /// instead of reading the rows. Corrupt rows then go unnoticed, so the caller should start
    /// [`Checkpointer::check_rows`]. An index that does not match the snapshot's hash is ignored.
    pub fn replace_indexed(
        &mut self,
        tables: Tables,
        index: Option<Box<ReceivedIndex>>,
    ) -> Result<(), Fault> {
        let entry = self.shared.entry.lock();
        let (generation, shortcut) = {
            let old = self.shared.state.lock();
            let shortcut = match index {
                Some(index) => Some(Shortcut::Received(index)),
                None if old.index.len_live() > 0 => {
                    let update = IndexUpdate::new(old.index.root(), old.revision);
                    Some(Shortcut::Update(Box::new(update)))
                }
                None => None,
            };
            (old.generation + 1, shortcut)
        };
        // The index file describes the old database, and a restart must not combine it with the new one.
        index_file::remove(&*self.shared.disk, &self.shared.database)?;
        let overlay_bytes = self.options.cache.overlay;
        let (state, _) =
            recovery::recover(Arc::new(tables), Ok(None), shortcut, overlay_bytes, generation, &|_| ())?;
        let old = {
            let mut saved = self.shared.saved.events.lock();
            *saved = saved::Events::new(state.compacted);
            let mut current = self.shared.state.lock();
            assert!(state.applied >= current.applied, "the snapshot is older than the applied state");
            self.shared.event_ring.clear();
            state.restart_feed(&self.shared.feed);
            self.shared.copy_switches(&state);
            self.shared.projected_size.checkpointed(&state);
            *self.shared.tables.write() = Arc::clone(&state.tables);
            let old = std::mem::replace(&mut *current, state);
            (current.operations, current.put_bytes) = (old.operations, old.put_bytes);
            old
        };
        // Freeing the old state can take long, so it happens after all locks are released.
        drop(entry);
        drop(old);
        Ok(())
    }

    /// Starts recording the changes of applied entries in the [`Feed`], from which the continuous archive
    /// gets them. Changes are recorded only while the cluster is archived, that is, while it has a timeline.
    pub fn enable_feed(&mut self) {
        self.shared.feed.enable();
        self.shared.state.lock().restart_feed(&self.shared.feed);
    }

    /// The rolling hash of the state at [`Store::applied`].
    pub fn rolling_hash(&self) -> u64 {
        self.shared.state.lock().hash.value()
    }

    /// How the state was loaded when the store was opened.
    pub fn opening(&self) -> &Opening {
        &self.opening
    }

    /// The position of the last applied entry; `None` before the first.
    pub fn applied(&self) -> Option<LogPosition> {
        self.shared.state.lock().applied
    }

    /// The log index up to which this member's Raft log was known to be durable when the opened checkpoint
    /// was written. The log may have been longer. If it is shorter at startup, it has lost durable entries.
    pub fn log_end(&self) -> u64 {
        self.log_end
    }

    /// The position and content of the last applied membership entry, as the raft crate encoded it.
    pub fn membership(&self) -> Option<(Option<LogPosition>, Bytes)> {
        self.shared.state.lock().membership.clone()
    }

    /// Applies one committed entry, a batch of proposals encoded by
    /// [`encode_batch`](crate::command::codec::encode_batch).
    ///
    /// # Errors
    /// After an error the entry may be partly applied, and the store must not be used again. Its
    /// [`Checkpointer`] fails from then on.
    pub fn apply_batch(
        &mut self,
        at: LogPosition,
        batch: &Bytes,
        sink: &mut dyn ApplySink,
    ) -> Result<(), Fault> {
        self.apply_decoded(at, DecodedBatch::of(batch), sink)
    }

    /// Like [`Store::apply_batch`], for an entry that is already decoded. The caller decodes an entry first
    /// to find out whether it can take long ([`DecodedBatch::is_long`]), and should run on another thread.
    pub fn apply_decoded(
        &mut self,
        at: LogPosition,
        batch: DecodedBatch,
        sink: &mut dyn ApplySink,
    ) -> Result<(), Fault> {
        // The entry lock keeps the checkpointer out while the state lock is released. A checkpoint would
        // otherwise store a part of this entry under the position of the previous one.
        let mut entry = self.shared.entry.lock();
        // If a fault ends this function early, the lock is released with the position still set. That stops
        // the checkpointer from writing the partly applied entry.
        *entry = Some(at);
        let is_long = batch.is_long();
        let mut proposals = batch.proposals.into_iter();
        let (mut finished, mut stamp) = (false, batch.stamp);
        while !finished {
            let count = proposals.len().min(COMMANDS_PER_LOCK);
            finished = count == proposals.len();
            let next = &proposals.as_slice()[..count];
            let mut reads = [ResponseReads::Skip; COMMANDS_PER_LOCK];
            for (reads, proposal) in reads.iter_mut().zip(next) {
                if let Ok(proposal) = proposal
                    && response::may_read(&proposal.command)
                {
                    *reads = sink.response_reads(proposal.id);
                }
            }
            let mut state = Applying::lock(&self.shared, is_long);
            state.check_follows(at);
            if let Some(time_ms) = stamp.take() {
                state.stamp_entry(time_ms);
            }
            if !is_long {
                state.locate(next.iter().flatten().map(|proposal| &proposal.command));
            }
            for (proposal, reads) in proposals.by_ref().take(count).zip(reads) {
                let proposal = proposal.map_err(|error| state.unreadable(at, &error))?;
                let responder = Responder::new(&self.shared, reads);
                state.apply(proposal, at.term, responder, &mut self.effects)?;
            }
            // Mutant: the entry that raises an alarm leaves the applied position behind.
            if finished && (!mutant!("alarm-skips-position") || state.alarms.is_empty()) {
                state.applied = Some(at);
            }
            if finished {
                self.effects.extend(state.end_entry(at.index));
            }
            self.shared.copy_switches(&state);
            self.shared.projected_size.applied(&state);
            // Outcomes are delivered only after the state has changed, so a client can read its own write.
            //
            // Events are also pushed after the unlock, so the store's revision can briefly be ahead of the
            // event ring. A watcher misses nothing, because it always requests the events from the first
            // revision that it has not received, and gets these in a later request.
            state.unlock();
            let feed = &self.shared.feed;
            for effect in self.effects.drain(..) {
                match effect {
                    Effect::Events(batch) => self.shared.event_ring.push(batch),
                    Effect::Outcome(id, outcome) => sink.outcome(id, outcome),
                    Effect::LeaseGranted { id, ttl } => sink.lease_granted(id, ttl),
                    Effect::LeaseRevoked { id } => sink.lease_revoked(id),
                    Effect::Recorded(..) | Effect::Sealed(..) if !feed.is_enabled() => {}
                    Effect::Recorded(record, events) => apply::archive::deliver(feed, *record, events),
                    Effect::Sealed(timeline, end, members) => {
                        feed.seal(timeline.id, end, timeline.start, members)
                    }
                }
            }
        }
        *entry = None;
        MutexGuard::unlock_fair(entry);
        Ok(())
    }

    /// Applies a blank entry, which only advances the applied position.
    pub fn apply_blank(&mut self, at: LogPosition) -> Result<(), Fault> {
        let _entry = self.shared.entry.lock();
        let mut state = self.shared.state.lock();
        state.check_follows(at);
        state.applied = Some(at);
        Ok(())
    }

    /// Applies a membership entry. `members` supplies ids, peer URLs and learner flags; existing members keep
    /// their published names and client URLs.
    pub fn apply_membership(
        &mut self,
        at: LogPosition,
        encoded: Bytes,
        members: Vec<MemberRecord>,
    ) -> Result<(), Fault> {
        let _entry = self.shared.entry.lock();
        let mut state = self.shared.state.lock();
        state.check_follows(at);
        state.membership = Some((Some(at), encoded));
        state.set_members(members);
        state.applied = Some(at);
        Ok(())
    }

    /// Computes the [`ContentDigest`] at the current revision. `earlier` can be a previous digest of this
    /// store, in which case only the rows after its revision are read. If a compaction has happened since,
    /// `earlier` is ignored and all rows are read.
    ///
    /// # Errors
    /// [`Fault::Damaged`] if a row is corrupt, and [`Fault::Io`].
    pub fn content_digest(&self, earlier: Option<ContentDigest>) -> Result<ContentDigest, Fault> {
        hash::content::digest(&self.shared, earlier)
    }

    /// Turns a store that has replayed etcd's log into the initial state of a Kelson cluster, with the
    /// position and members of `start`. To write the result, create a new [`Checkpointer`].
    ///
    /// Members can begin that replay at different log positions, but must end up with the same rolling hash.
    /// So this clears the sessions that detect duplicate commands, and replaces the part of the hash that
    /// covers the applied commands with `content`, which depends only on the data.
    ///
    /// # Panics
    /// If the store has members, or is not at the index of `start`.
    pub fn start_cluster(&mut self, start: start::Import, content: ContentDigest) {
        let mut state = self.shared.state.lock();
        assert!(state.members.is_empty() && state.removed_members.is_empty());
        assert_eq!(state.applied.map(|at| at.index), Some(start.position.index));
        state.applied = Some(start.position);
        state.membership = Some((Some(start.position), start.membership));
        state.set_members(start.members);
        for id in start.removed_members {
            if state.removed_members.insert(id) {
                state.hash.add_removed_member(id);
            }
        }
        state.sessions = sessions::Sessions::default();
        state.hash.restart_log(content.value());
    }

    /// Returns a read handle.
    pub fn reader(&self) -> StoreReader {
        StoreReader::new(Arc::clone(&self.shared))
    }

    /// Returns the handle with which the storage thread writes checkpoints.
    pub fn checkpointer(&self) -> Checkpointer {
        Checkpointer::new(Arc::clone(&self.shared))
    }
}
