//! The read handles: [`StoreReader`] for the current state, and [`ReadView`] for the keys as of one revision.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use parking_lot::MutexGuard;

use super::apply::compare::{self, Before, Undecided};
use super::event_ring::EventRing;
use super::outcome::{Applied, TxnApplied};
use super::pins::{Pin, WaitingCompaction};
use super::query::{Basis, RangeQuery, named_revision};
use super::response::DeferredResponse;
use super::state::row_missing;
use super::{DecodedBatch, HashKv, LeaseForecast, Operations, ReadError, Shared, UnappliedLeases, hash};
use crate::archive::{Feed, Timeline};
use crate::auth::{Actor, Auth};
use crate::command::{AlarmKind, Command, DeleteRange, Range, Txn};
use crate::encoding::COMPRESSED_BYTES_MIN;
use crate::error::{Fault, Rejected};
use crate::feature_level::FeatureLevel;
use crate::history_id::HistoryId;
use crate::member::MemberRecord;
use crate::mvcc::index::prefixes::Usage;
use crate::mvcc::index::{IndexRoot, KeyMeta};
use crate::mvcc::range::{Newest, RangeResult, Reading, Records, Span};
use crate::revision::{LogPosition, Revision};
use crate::tables::{DatabaseSize, Row, RowSize, Tables};

/// Maximum number of records that are looked up in memory before the state lock is offered to apply.
const ROWS_PER_LOCK: usize = 1024;

/// Maximum number of records that a prefetch reads concurrently. They are all in memory at once, and can be
/// large.
const PREFETCHED_ROWS_MAX: usize = 32;

/// A read handle on the store's current state. It is cheap to clone and can be shared between threads.
#[derive(Clone)]
pub struct StoreReader {
    pub(super) shared: Arc<Shared>,
}

impl StoreReader {
    pub(super) fn new(shared: Arc<Shared>) -> Self {
        Self { shared }
    }

    /// Returns a view of the keys at the current revision.
    pub fn view(&self) -> ReadView {
        let state = self.shared.state.lock();
        ReadView {
            root: state.visible_root(),
            revision: state.revision,
            auth: state.auth.is_enabled().then(|| Arc::clone(&state.auth)),
            shared: Arc::clone(&self.shared),
            _pin: None,
        }
    }

    /// Returns a view for a long read at the current revision. Compactions wait for it, for up to
    /// [`COMPACTION_DEFERRALS_MAX`](crate::limits::COMPACTION_DEFERRALS_MAX) of their steps.
    pub fn pinned_view(&self) -> ReadView {
        let state = self.shared.state.lock();
        ReadView {
            root: state.visible_root(),
            revision: state.revision,
            auth: state.auth.is_enabled().then(|| Arc::clone(&state.auth)),
            shared: Arc::clone(&self.shared),
            _pin: Some(Arc::new(self.shared.pins.pin(state.revision))),
        }
    }

    /// Current main revision; 1 for an empty store.
    pub fn revision(&self) -> u64 {
        self.shared.state.lock().revision
    }

    /// The compact revision; none before the first compaction.
    pub fn compacted(&self) -> Option<u64> {
        self.shared.state.lock().compacted
    }

    /// The position of the last applied entry; `None` before the first.
    pub fn applied(&self) -> Option<LogPosition> {
        self.shared.state.lock().applied
    }

    /// Whether the compaction at `revision` has durably deleted its rows. A few tombstones can remain; see
    /// [`KeepTombstones`](super::KeepTombstones).
    pub fn compaction_finished(&self, revision: u64) -> bool {
        self.shared.state.lock().compact_finished >= Some(revision)
    }

    /// Returns the compaction that is waiting for long reads, if there is one.
    pub fn waiting_compaction(&self) -> Option<WaitingCompaction> {
        *self.shared.pins.waiting.lock()
    }

    /// Makes `compaction` stop waiting for long reads. A read that needs its rows then fails as compacted.
    /// This does not affect the reads that only a later compaction would wait for.
    pub fn expire_reads_before(&self, compaction: WaitingCompaction) {
        if self.shared.pins.may_expire() {
            self.shared.pins.expire_below(compaction.revision);
        }
    }

    /// Granted TTL of a lease, in seconds.
    pub fn lease_ttl(&self, id: i64) -> Option<i64> {
        self.shared.state.lock().leases.ttl(id)
    }

    /// Predicts the state of lease `id` once the log is applied up to index `horizon`. The log is known to be
    /// committed up to index `committed`. `unapplied` must hold every entry up to `horizon` that the store
    /// has not applied.
    pub fn lease_forecast(
        &self,
        unapplied: &UnappliedLeases,
        id: i64,
        committed: u64,
        horizon: u64,
    ) -> LeaseForecast {
        unapplied.forecast(&self.shared.state.lock(), id, committed, horizon)
    }

    /// Predicts whether lease `id` has a checkpoint of its remaining TTL once the entries in `unapplied` are
    /// applied. Returns `None` if no later leader can find a checkpoint that shortens the lease. Otherwise it
    /// returns the remaining TTL in seconds, or `i64::MAX` if the TTL cannot be predicted.
    pub fn lease_checkpoint_forecast(
        &self,
        unapplied: &UnappliedLeases,
        id: i64,
        committed: u64,
    ) -> Option<i64> {
        unapplied.checkpoint(&self.shared.state.lock(), id, committed)
    }

    /// Predicts the feature level once the entries in `unapplied` are applied; `None` if it cannot be
    /// predicted.
    pub fn feature_level_forecast(&self, unapplied: &UnappliedLeases) -> Option<FeatureLevel> {
        unapplied.level(&self.shared.state.lock())
    }

    /// The leases that have a checkpoint, by id, with their remaining TTL in seconds.
    pub fn lease_checkpoints(&self) -> Vec<(i64, i64)> {
        let state = self.shared.state.lock();
        let checkpoints = state.leases.checkpoints().iter();
        checkpoints.map(|(id, seconds)| (*id, *seconds)).collect()
    }

    /// Keys attached to a lease, sorted; none if there is no such lease.
    pub fn lease_keys(&self, id: i64) -> Option<Vec<Bytes>> {
        self.shared.state.lock().leases.keys(id)
    }

    /// All leases with their granted TTL, by id.
    pub fn leases(&self) -> Vec<(i64, i64)> {
        self.shared.state.lock().leases.iter().collect()
    }

    /// The users and roles, and whether auth is enabled.
    pub fn auth(&self) -> Arc<Auth> {
        Arc::clone(&self.shared.state.lock().auth)
    }

    /// [`Auth::version`] of the present users and roles.
    pub fn auth_version(&self) -> u64 {
        self.shared.state.lock().auth.version()
    }

    /// Whether requests need credentials.
    pub fn is_auth_enabled(&self) -> bool {
        self.shared.is_auth_enabled.load(Ordering::Acquire)
    }

    /// Returns the decision that apply would make if `actor` sent `command` now.
    pub fn authorize(&self, actor: Option<&Actor>, command: &Command) -> Result<(), Rejected> {
        self.shared.state.lock().authorize(actor, command)
    }

    /// Decides whether `actor` may renew lease `id`, which takes WRITE on all its keys.
    pub fn authorize_lease(&self, actor: Option<&Actor>, id: i64) -> Result<(), Rejected> {
        self.shared.state.lock().authorize_lease(actor, id)
    }

    /// Active alarms, by member and kind.
    pub fn alarms(&self) -> Vec<(u64, AlarmKind)> {
        self.shared.state.lock().alarms.iter().copied().collect()
    }

    /// The sorted ids of the members whose NOSPACE alarm was raised by [`Command::QuotaExceeded`].
    pub fn quota_alarms(&self) -> Vec<u64> {
        self.shared.state.lock().quota_alarms.iter().copied().collect()
    }

    /// Members by id.
    pub fn members(&self) -> Vec<MemberRecord> {
        self.shared.state.lock().members.values().cloned().collect()
    }

    /// Whether member `id` has published its name, which it does when it first serves.
    pub fn is_published(&self, id: u64) -> bool {
        let members = &self.shared.state.lock().members;
        members.get(&id).is_some_and(|member| !member.name.is_empty())
    }

    /// The sorted ids of removed members, which may never rejoin.
    pub fn removed_members(&self) -> Vec<u64> {
        self.shared.state.lock().removed_members.iter().copied().collect()
    }

    /// Whether `id` belongs to a removed member.
    pub fn is_removed(&self, id: u64) -> bool {
        self.shared.state.lock().removed_members.contains(&id)
    }

    /// Returns the newest session of member `origin` that has been applied, or 0. Commands of earlier
    /// sessions are dropped.
    pub fn newest_session(&self, origin: u64) -> u64 {
        self.shared.state.lock().sessions.newest(origin)
    }

    /// The cluster's feature level. A command of a higher level must not be proposed.
    pub fn feature_level(&self) -> FeatureLevel {
        self.shared.state.lock().feature_level
    }

    /// Whether the data was restored with a revision bump.
    #[cfg(test)]
    pub(crate) fn has_bump_row(&self) -> bool {
        self.shared.state.lock().bump_row.is_some()
    }

    /// The level at which a downgrade holds the cluster; `None` if none is enabled.
    pub fn downgrade_target(&self) -> Option<FeatureLevel> {
        self.shared.state.lock().downgrade_target()
    }

    /// Whether a downgrade is enabled, and the previous release can open this member's files.
    pub fn suits_previous_release(&self) -> bool {
        let state = self.shared.state.lock();
        state.downgrade_target() == Some(FeatureLevel::BASELINE)
            && state.feature_level <= FeatureLevel::BASELINE
    }

    /// The id of the cluster's history; `None` below feature level 4, and until a leader has set it.
    pub fn history_id(&self) -> Option<HistoryId> {
        self.shared.state.lock().history_id
    }

    /// The cluster version, as `major.minor.0`; `None` until it is set.
    pub fn cluster_version(&self) -> Option<String> {
        self.shared.state.lock().cluster_version.clone()
    }

    /// Whether the feature level allows a timeline. It takes no lock.
    pub fn allows_archive(&self) -> bool {
        self.shared.allows_archive.load(Ordering::Acquire)
    }

    /// The archive's timeline, if a member has begun one.
    pub fn timeline(&self) -> Option<Timeline> {
        self.shared.state.lock().timeline
    }

    /// Whether there is a [timeline](Self::timeline). It does not wait for apply.
    pub fn has_timeline(&self) -> bool {
        self.shared.has_timeline.load(Ordering::Acquire)
    }

    /// The segments that this member has recorded for the archive.
    pub fn feed(&self) -> &Feed {
        &self.shared.feed
    }

    /// The allocated and used size of the database.
    pub fn size(&self) -> DatabaseSize {
        self.shared.tables.read().size()
    }

    /// The bytes in use, including applied rows that the database does not hold yet. The quota limits this
    /// figure.
    pub fn projected_in_use(&self) -> u64 {
        self.shared.projected_size.get()
    }

    /// Counts one client range request in [`StoreReader::operations`]. Reads do not count themselves, because
    /// one request can consist of many.
    pub fn count_range(&self) {
        self.shared.ranges.fetch_add(1, Ordering::Relaxed);
    }

    /// Operation counts since the process started.
    pub fn operations(&self) -> Operations {
        let mut operations = self.shared.state.lock().operations;
        operations.ranges += self.shared.ranges.load(Ordering::Relaxed);
        operations
    }

    /// Bytes of the keys and values that were put since the process started.
    pub fn put_bytes(&self) -> u64 {
        self.shared.state.lock().put_bytes
    }

    /// Whether this member is set to compress what it writes.
    pub fn compresses(&self) -> bool {
        self.shared.disk.encoding().compresses
    }

    /// Returns the member's keys of encryption at rest.
    pub fn keyring(&self) -> crate::encoding::Keyring {
        self.shared.disk.encoding().keys
    }

    /// Bytes of records that the database does not hold yet. They cannot be evicted, so the applying task
    /// should wait while this exceeds [`UNWRITTEN_BYTES_MAX`](crate::limits::UNWRITTEN_BYTES_MAX).
    pub fn unwritten_bytes(&self) -> usize {
        self.shared.state.lock().overlay.unwritten_bytes()
    }

    /// Estimates the bytes of the applied rows that no checkpoint has yet, and that the file system may
    /// therefore not count.
    pub fn unsynced_bytes(&self) -> u64 {
        // In this order, a row that is written between the two reads counts twice, and is not missed.
        let unwritten = self.unwritten_bytes() as u64;
        unwritten + self.tables().unsynced_row_bytes()
    }

    /// The database as of the newest checkpoint, from which snapshots are made.
    pub fn tables(&self) -> Arc<Tables> {
        Arc::clone(&self.shared.tables.read())
    }

    /// The applied position and the rolling hash at that position. Waits until the current log entry is fully
    /// applied, which can take seconds.
    pub fn rolling_hash(&self) -> (Option<LogPosition>, u64) {
        let _entry = self.shared.entry.lock();
        let state = self.shared.state.lock();
        (state.applied, state.hash.value())
    }

    /// Computes etcd's HashKV at `revision`, or at the current revision if it is 0 or less. It reads the
    /// whole history, so it must not run on an async runtime's thread. Compactions wait for it. For the
    /// revision -1, etcd instead returns the hash of no keys.
    pub fn hash_kv(&self, revision: i64) -> Result<HashKv, ReadError> {
        Ok(self.hash_kv_while(revision, &|| true)?.expect("the hash is always wanted"))
    }

    /// As [`StoreReader::hash_kv`], but stops and returns `None` once `is_wanted` returns false. `is_wanted`
    /// must not return true again.
    pub fn hash_kv_while(
        &self,
        revision: i64,
        is_wanted: &(dyn Fn() -> bool + Sync),
    ) -> Result<Option<HashKv>, ReadError> {
        hash::kv::hash_kv(&self.shared, revision, is_wanted)
    }

    /// Returns the HashKV of `revision` from just before it was compacted, if this process remembers it.
    pub fn hash_before_compaction(&self, revision: i64) -> Option<HashKv> {
        let state = self.shared.state.lock();
        let hash = state.compaction_hashes.get(u64::try_from(revision).ok()?)?;
        Some(HashKv { revision: state.revision, ..hash })
    }

    /// The encoded `mvccpb.KeyValue` of one record; none if compaction has removed it.
    pub fn record(&self, revision: Revision) -> Result<Option<Bytes>, Fault> {
        let row = self.shared.rows(&[revision])?.pop().flatten();
        Ok(row.map(|row| row.kv.clone()))
    }

    /// Brings the records of `revisions` into the page cache, so that a later read of them does not wait for
    /// the disk.
    pub fn prefetch(&self, revisions: &[Revision]) -> Result<(), Fault> {
        let mut batches = revisions.chunks(PREFETCHED_ROWS_MAX);
        batches.try_for_each(|batch| self.shared.look_up(batch, |_| (), drop).map(drop))
    }

    /// Prefetches the values that applying `batch` reads while it holds the state lock.
    pub fn prefetch_for(&self, batch: &DecodedBatch) -> Result<(), Fault> {
        let revision_of = |key: &Bytes| {
            let meta = self.shared.state.lock().index.get(key)?;
            meta.live.then_some(meta.modified)
        };
        self.prefetch(&Vec::from_iter(batch.value_keys.iter().filter_map(revision_of)))
    }

    /// Returns the number of changes in main revision `main`; 0 if a compaction has passed it.
    pub fn changes_in(&self, main: u64) -> u64 {
        self.shared.state.lock().history.links(main)
    }

    /// The buffer of recent events, for synced watchers.
    pub fn event_ring(&self) -> Arc<EventRing> {
        Arc::clone(&self.shared.event_ring)
    }
}

impl Shared {
    /// Looks up the records of `revisions`, in that order, and maps each with `of_memory` or `of_tables`,
    /// according to where it was found.
    pub(super) fn look_up<T>(
        &self,
        revisions: &[Revision],
        of_memory: impl Fn(&Arc<Row>) -> T,
        of_tables: impl Fn(Row) -> T,
    ) -> Result<Vec<Option<T>>, Fault> {
        let mut rows = Vec::new();
        rows.resize_with(revisions.len(), || None);
        let mut written = Vec::new();
        let mut tables = None;
        for (chunk, revisions) in revisions.chunks(ROWS_PER_LOCK).enumerate() {
            let state = self.state.lock();
            for (place, revision) in (chunk * ROWS_PER_LOCK..).zip(revisions) {
                rows[place] = state.overlay.get(*revision).map(&of_memory);
                if rows[place].is_none() {
                    written.push((*revision, place));
                }
            }
            tables = Some(Arc::clone(&state.tables));
            MutexGuard::unlock_fair(state);
        }
        // Records that are not in the overlay are in the database. Read them in revision order, because
        // neighboring revisions share pages.
        written.sort_unstable();
        let (revisions, places): (Vec<_>, Vec<_>) = written.into_iter().unzip();
        if let Some(tables) = tables {
            tables.look_up(&revisions, |found, row| rows[places[found]] = Some(of_tables(row)))?;
        }
        Ok(rows)
    }
}

impl Records for Shared {
    fn rows(&self, revisions: &[Revision]) -> Result<Vec<Option<Arc<Row>>>, Fault> {
        self.look_up(revisions, Arc::clone, Arc::new)
    }

    fn pairs(&self, revisions: &[Revision]) -> Result<Vec<Option<Bytes>>, Fault> {
        self.look_up(revisions, |row| row.kv.clone(), |row| row.kv)
    }

    fn sizes(&self, revisions: &[Revision]) -> Result<Vec<Option<RowSize>>, Fault> {
        let state = self.state.lock();
        let in_memory = |revision: &Revision| state.overlay.get(*revision).map(|row| RowSize::of(row));
        let mut sizes: Vec<_> = revisions.iter().map(in_memory).collect();
        let tables = Arc::clone(&state.tables);
        MutexGuard::unlock_fair(state);
        tables.newest().fill_row_sizes(revisions, &mut sizes, tables.has_outgrown_cache())?;
        Ok(sizes)
    }

    fn at_or_below(&self, keys: &[Newest], main: u64) -> Vec<Option<Revision>> {
        self.state.lock().at_or_below(keys, main)
    }

    fn before_deletion(&self, keys: &[Newest]) -> Vec<Option<Revision>> {
        let history = &self.state.lock().history;
        let before = |key: &Newest| (key.create == 0).then(|| history.previous(key.modified))?;
        keys.iter().map(before).collect()
    }

    fn count_change(&self, from: u64, to: u64, span: Span<'_>, changes_max: usize) -> Option<i64> {
        self.state.lock().count_change(from, to, span, changes_max)
    }
}

/// The store as of one revision. Holding a view does not block apply.
#[derive(Clone)]
pub struct ReadView {
    shared: Arc<Shared>,
    root: IndexRoot,
    revision: u64,
    /// `None` while auth is disabled.
    auth: Option<Arc<Auth>>,
    /// Keeps records of this view from being deleted.
    _pin: Option<Arc<Pin>>,
}

impl ReadView {
    /// The main revision of this view.
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// The users and roles that were in force when the view was taken; `None` if auth was disabled. The
    /// view's reads do not check them.
    pub fn auth(&self) -> Option<&Auth> {
        self.auth.as_deref()
    }

    /// Returns the total size in bytes of the live records in `range`, ignoring its limit. Takes two index
    /// descents, regardless of the range's size.
    pub fn record_bytes(&self, range: &Range) -> u64 {
        Span::of(&range.key, &range.range_end).bytes(&self.root)
    }

    /// Estimates the disk space of the tombstones that `deletion` would write, in bytes. It takes the length
    /// of the first key for that of all keys, so its cost does not depend on the range's size.
    pub fn tombstone_bytes(&self, deletion: &DeleteRange) -> u64 {
        /// Bytes that a tombstone takes in its leaf besides its key.
        const FRAME_BYTES: u64 = 38;
        let (span, mut key_bytes) = (Span::of(&deletion.key, &deletion.range_end), 0);
        span.for_each(&self.root, |key, _| {
            // A longer tombstone may be compressed.
            key_bytes = key.len().min(COMPRESSED_BYTES_MIN) as u64;
            ControlFlow::Break(())
        });
        span.count(&self.root) * (FRAME_BYTES + key_bytes)
    }

    /// Returns the number of live keys.
    pub fn key_count(&self) -> u64 {
        self.root.count(&[], None)
    }

    /// Returns the usage of `prefix` and of its children, at a bounded cost: see [`IndexRoot::usage`].
    pub fn usage(&self, prefix: &[u8]) -> (Usage, Vec<Usage>) {
        self.root.usage(prefix)
    }

    /// Returns the children of `prefix` that have at least `bytes_min` of live records, and some smaller
    /// ones. The cost is bounded by `steps_max`, so a child with less than that share of the prefix can be
    /// missing.
    pub fn large_children(&self, prefix: &[u8], bytes_min: u64, steps_max: u64) -> Vec<Usage> {
        self.root.large_children(prefix, bytes_min, steps_max)
    }

    /// Returns `count` live keys, cut to `len_max` bytes, with their entries in the index. Each stands for an
    /// equal share of the live records' bytes, so a large key can be repeated.
    pub fn sample(&self, count: u64, len_max: usize) -> Vec<(Vec<u8>, KeyMeta)> {
        self.root.sample(count, len_max)
    }

    /// Reads a range at the view's revision, or at an older one that the request names.
    ///
    /// Rejected as compacted if that revision has been compacted. Rarely, this also happens at the view's own
    /// revision, when the store has since been compacted past it; the caller should then retry on a new view.
    pub fn range(&self, range: &Range) -> Result<RangeResult, ReadError> {
        let mut unlimited = usize::MAX;
        let result = self.range_within(range, &mut unlimited)?;
        Ok(result.expect("no result is larger than the address space"))
    }

    /// Reads a range as [`ReadView::range`] does and subtracts the size of the result from `allowance`.
    /// Returns `None`, without loading the records, if the read needs more memory than that.
    pub fn range_within(
        &self,
        range: &Range,
        allowance: &mut usize,
    ) -> Result<Option<RangeResult>, ReadError> {
        let named = named_revision(range);
        if named > Some(self.revision) {
            crate::cover!("read_of_future");
            return Err(Rejected::FutureRevision.into());
        }
        if named.is_some() && self.shared.state.lock().compacted > named {
            crate::cover!("read_of_compacted");
            return Err(Rejected::Compacted.into());
        }
        let at = named.unwrap_or(self.revision);
        if at < self.revision {
            crate::cover!("read_of_the_past");
        }
        let Some(read) = self.reading().range_within(range, allowance)? else {
            return Ok(None);
        };
        // At the view's own revision the index snapshot decides which keys exist. If all of their records
        // were found, no compaction can have affected the result.
        let is_incomplete = read.lost.is_some() || read.gone.is_some();
        if at == self.revision && !is_incomplete {
            return Ok(Some(read.result));
        }
        // Check the compact revision again, after the read. A compaction may have dropped history links or
        // rows meanwhile, and keys would then be missing from the result without an error.
        let state = self.shared.state.lock();
        if state.compacted > Some(at) {
            return Err(Rejected::Compacted.into());
        }
        match read.damaged(state.compacted) {
            Some(revision) => Err(row_missing(&state.tables, revision).into()),
            None => Ok(Some(read.result)),
        }
    }

    /// Binds `range` to this view, to be read in batches. Rejected if its revision is in the future, or if
    /// that revision (the view's, if it names none) is compacted. A later compaction can fail the query.
    pub fn query(&self, range: &Range) -> Result<RangeQuery, ReadError> {
        self.bind(range, false)
    }

    /// As [`ReadView::query`], and later compactions wait for the query, up to
    /// [`COMPACTION_DEFERRALS_MAX`](crate::limits::COMPACTION_DEFERRALS_MAX) of their steps.
    pub fn pinned_query(&self, range: &Range) -> Result<RangeQuery, ReadError> {
        self.bind(range, true)
    }

    fn bind(&self, range: &Range, pins: bool) -> Result<RangeQuery, ReadError> {
        let at = named_revision(range).unwrap_or(self.revision);
        if at > self.revision {
            return Err(Rejected::FutureRevision.into());
        }
        let basis = Basis { root: self.root.clone(), present: self.revision, complete: self.revision };
        let state = self.shared.state.lock();
        if state.compacted > Some(at) {
            return Err(Rejected::Compacted.into());
        }
        Ok(RangeQuery::new(&self.shared, &state, basis, range, pins))
    }

    /// Runs a read-only transaction ([`compare::is_read_only`]) entirely on this view.
    pub fn txn(&self, txn: &Txn) -> Result<TxnApplied, ReadError> {
        compare::run_reads(txn, self.decide(txn)?, self.revision, |range| self.range(range))
    }

    /// As [`ReadView::txn`], but returns `None` if the ranges need more than `bytes_max` of memory together.
    pub fn txn_within(&self, txn: &Txn, mut bytes_max: usize) -> Result<Option<TxnApplied>, ReadError> {
        /// Why the transaction ends before all of its ranges are read.
        enum Stop {
            TooLarge,
            Failed(ReadError),
        }

        let applied = compare::run_reads(txn, self.decide(txn)?, self.revision, |range| {
            self.range_within(range, &mut bytes_max).map_err(Stop::Failed)?.ok_or(Stop::TooLarge)
        });
        match applied {
            Ok(applied) => Ok(Some(applied)),
            // The caller can stream the ranges instead.
            Err(Stop::TooLarge) => Ok(None),
            Err(Stop::Failed(error)) => Err(error),
        }
    }

    /// Decides a read-only transaction on this view and returns its ranges as pinned queries.
    pub fn defer_txn(&self, txn: &Txn) -> Result<DeferredResponse, ReadError> {
        let mut reads = Vec::new();
        let outline = compare::run_reads(txn, self.decide(txn)?, self.revision, |range| {
            reads.push((reads.len(), self.pinned_query(range)?));
            Ok::<_, ReadError>(RangeResult::default())
        })?;
        Ok(DeferredResponse { outline: Applied::Txn(outline), reads })
    }

    /// Returns whether the comparisons of a read-only transaction hold, after checking the chosen branch.
    fn decide(&self, txn: &Txn) -> Result<bool, ReadError> {
        let before = Before { state: self.reading(), compacted: self.shared.state.lock().compacted };
        let decisions = before.decide(txn).map_err(|undecided| self.explain(undecided))?;
        before.check(txn, &decisions, |_| true)?;
        Ok(decisions.iter().next().unwrap_or_default())
    }

    fn reading(&self) -> Reading<'_, Shared> {
        Reading { root: &self.root, present: self.revision, records: &*self.shared }
    }

    /// Converts a failed evaluation into an error. A missing record means corruption, unless a compaction has
    /// passed this view.
    fn explain(&self, undecided: Undecided) -> ReadError {
        match undecided {
            Undecided::Rejected(rejected) => rejected.into(),
            Undecided::Fault(fault) => fault.into(),
            Undecided::Lost(revision) => {
                let state = self.shared.state.lock();
                if state.compacted > Some(self.revision) {
                    return Rejected::Compacted.into();
                }
                row_missing(&state.tables, revision).into()
            }
        }
    }
}
