//! Physical compaction: finds the rows that a compaction has made unreadable, and deletes them in batches.
//!
//! A row is *dead* if no read at the compact revision `c` or later can reach it. One pass in revision order
//! finds all dead rows: every row up to `c` names the previous row of its key, which is dead, and a tombstone
//! below `c` is itself dead. What remains is each key's newest row up to `c`, without tombstones except those
//! at `c`. [`crate::mvcc`] has an example.
//!
//! The history links in memory usually give the same information as the rows. The pass then reads only the
//! rows that may be dead tombstones, because it needs their keys to remove them from the index.
//!
//! When the pass has collected enough rows, it pauses while they are deleted in revision order. It starts
//! where the last finished compaction ended, and can be repeated after a crash because deletion is
//! idempotent. The tombstones that the index file needs are left to a later pass; see [`super::tombstones`].
//!
//! A batch has no more rows than the disk [has space for](Tables::deletable_rows). If that is none, the
//! compaction waits.
//!
//! The rows of each batch are prefetched while the page cache misses them. Doing so for every batch costs
//! about 20% more CPU time per row.

use bytes::Bytes;
use parking_lot::MutexGuard;

use super::dead_rows::DeadRows;
use super::tombstones::{self, KeptTombstones};
use super::{Captured, Checkpointer};
use crate::disk::DiskSpace;
use crate::error::Fault;
use crate::limits::{COMPACTION_DEFERRALS_MAX, COMPACTION_ROWS_PER_BATCH};
use crate::mvcc::history::History;
use crate::revision::Revision;
use crate::store::hash::compactions;
use crate::store::recovery::FIRST_REVISION;
use crate::store::{Shared, WaitingCompaction};
use crate::tables::{Row, Tables};

/// Bytes of rows that a compaction scans per step. A larger step occupies a core for longer than the latency
/// of a put: steps of 1 MiB doubled the p99 of puts.
const COMPACTION_BYTES_PER_STEP: usize = 192 * 1024;

/// Bytes in overflow pages at which a batch of deletions ends. redb reads each page that it frees, so a full
/// batch of the largest rows would read 750 MiB.
const DELETED_OVERFLOW_BYTES_PER_STEP: usize = 16 * 1024 * 1024;

/// Free bytes below which another program has filled the volume. A member leaves more.
const CONTESTED_BELOW_BYTES: u64 = DiskSpace::START_BYTES / 4;

/// History links and revision boundaries that a compaction scans per step, under the state lock.
const COMPACTION_LINKS_PER_STEP: u64 = if cfg!(test) { 4 } else { 2048 };

/// A compaction in progress.
pub(super) struct Compaction {
    target: u64,
    /// The next revision to scan.
    next: Revision,
    /// The number of steps that have waited for long reads since one of those reads last made progress.
    deferred: u32,
    /// The number of steps at which one of those reads had made progress.
    advances: u64,
    /// Dead rows that the scan is still collecting.
    gathered: DeadRows,
    /// Dead rows that are sorted and ready for deletion.
    dead_rows: DeadRows,
    /// Whether the scan is complete.
    all_seen: bool,
    /// Set if this pass is a sweep, which only deletes the tombstones that were kept for an index file. It
    /// counts the bytes of those found so far.
    swept_bytes: Option<u64>,
    /// Whether free pages were returned to the file system for this compaction.
    has_made_room: bool,
}

/// The deletions of one compaction step.
#[derive(Default)]
pub(super) struct DeleteBatch {
    pub deletes: Vec<Revision>,
    /// Keys whose tombstone is among `deletes`, and that tombstone.
    pub dead_keys: Vec<(Bytes, Revision)>,
    /// Set if the step was deferred for a long read.
    pub waiting: Option<WaitingCompaction>,
    /// Whether rows were left out of `deletes`, because the disk has no space for their deletion.
    pub lacks_space: bool,
}

impl Checkpointer {
    /// Starts a compaction if one is due, then either scans for dead rows or returns the next batch to
    /// delete.
    pub(super) fn compaction_step(&mut self, captured: &Captured) -> Result<DeleteBatch, Fault> {
        let mut dead = DeleteBatch::default();
        let scheduled = captured.batch.meta.compact_scheduled;
        // A sweep comes before the next compaction.
        if self.compaction.is_none()
            && let Some((first, last)) = self.kept.unneeded()
        {
            self.compaction =
                Some(Compaction { swept_bytes: Some(0), ..Compaction::new(Some(first), last + 1) });
        }
        let must_begin = self.compaction.is_none() && self.passed < scheduled;
        if must_begin && let Some(target) = scheduled {
            self.shared.save_compacted_events()?;
            compactions::remember(&self.shared, &captured.tables, target)?;
            self.compaction = Some(Compaction::new(self.passed, target));
        }
        let Some(compaction) = &mut self.compaction else {
            return Ok(dead);
        };
        // The scan reads rows from the database. It would miss those up to the target that are only in
        // memory.
        if captured.written < compaction.target {
            return Ok(dead);
        }
        // Wait for long reads below the target, but only while they make progress. Otherwise one stalled
        // client could keep the database from ever shrinking.
        let is_pinned = captured.pinned.is_some_and(|pinned| pinned < compaction.target);
        if is_pinned && self.shared.pins.has_advanced_below(compaction.target) {
            compaction.deferred = 0;
            compaction.advances += 1;
        }
        if is_pinned && (compaction.deferred < COMPACTION_DEFERRALS_MAX || !self.shared.pins.may_expire()) {
            crate::cover!("compaction_waited_for_read");
            compaction.deferred += 1;
            dead.waiting =
                Some(WaitingCompaction { revision: compaction.target, advances: compaction.advances });
            return Ok(dead);
        }
        if is_pinned {
            self.shared.pins.expire_below(compaction.target);
        }
        if compaction.must_scan() {
            compaction.scan(&self.shared, self.generation, &captured.tables, &mut self.kept)?;
        } else {
            dead.deletes = compaction.dead_rows.take(COMPACTION_ROWS_PER_BATCH);
            let fitting = captured.tables.deletable_rows(&captured.batch.rows)?;
            if fitting < dead.deletes.len() {
                dead.lacks_space = true;
                compaction.dead_rows.put_back(dead.deletes.split_off(fitting));
            }
            captured.tables.prefetch(&dead.deletes)?;
            let newest = captured.tables.newest();
            let rows = newest.rows_within_overflow(&dead.deletes, DELETED_OVERFLOW_BYTES_PER_STEP)?;
            compaction.dead_rows.put_back(dead.deletes.split_off(rows));
            dead.dead_keys = compaction.dead_rows.take_keys(&dead.deletes);
            if !compaction.dead_rows.is_empty() {
                crate::cover!("compaction_in_bites");
            }
        }
        if compaction.all_seen && compaction.dead_rows.is_empty() {
            match compaction.swept_bytes {
                Some(bytes) => self.kept.swept(compaction.target, bytes),
                None => self.passed = Some(compaction.target),
            }
            self.compaction = None;
        }
        Ok(dead)
    }

    /// Turns free pages into the disk space that the compaction lacks, unless the compaction can write into
    /// them, or another program takes that space. Those pages keep the member running on a full volume.
    pub(super) fn make_room_for_compaction(&mut self, tables: &Tables) -> Result<(), Fault> {
        let Some(compaction) = &mut self.compaction else {
            return Ok(());
        };
        if tables.own_pages_suffice(self.space_steps > 0)? {
            return Ok(());
        }
        let is_contested = tables.space().is_some_and(|space| space.free_bytes < CONTESTED_BELOW_BYTES);
        // The other program may have ended, which only an attempt can show.
        let is_first_attempt = !std::mem::replace(&mut compaction.has_made_room, true);
        if is_first_attempt || !is_contested { self.shared.make_room(tables) } else { Ok(()) }
    }
}

impl Compaction {
    /// Starts a compaction at `target`; `finished` is the revision of the previous one.
    fn new(finished: Option<u64>, target: u64) -> Self {
        Self {
            target,
            next: Revision::new(finished.unwrap_or(0).max(FIRST_REVISION + 1), 0),
            deferred: 0,
            advances: 0,
            gathered: DeadRows::default(),
            dead_rows: DeadRows::default(),
            all_seen: false,
            swept_bytes: None,
            has_made_room: false,
        }
    }

    /// Whether the next step must scan, because no rows are ready for deletion.
    pub(super) fn must_scan(&self) -> bool {
        self.dead_rows.is_empty() && !self.all_seen
    }

    /// Scans the next records, and queues the dead rows for deletion once there are enough or the scan is
    /// complete.
    pub(super) fn scan(
        &mut self,
        shared: &Shared,
        generation: u64,
        tables: &Tables,
        kept: &mut KeptTombstones,
    ) -> Result<(), Fault> {
        let state = shared.state.lock();
        // The links can be used only if they reach back to the scan's position, and if no snapshot has
        // replaced the state. Before `certain_from`, a link's deletion bit only means "possibly a tombstone".
        let is_known = state.generation == generation && state.history.first_main() <= self.next.main;
        let certain_from = state.history.deletions_from();
        let tombstones = is_known.then(|| self.scan_links(&state.history));
        MutexGuard::unlock_fair(state);
        match tombstones {
            Some(tombstones) => {
                tables.prefetch(&tombstones)?;
                let newest = tables.newest();
                for revision in tombstones {
                    let is_tombstone = revision.main >= certain_from
                        || newest.row_size(revision)?.is_some_and(|size| size.tombstone);
                    if is_tombstone && let Some(row) = newest.row(revision)? {
                        self.add_tombstone(revision, &row, kept);
                    }
                }
            }
            None => self.scan_rows(tables, kept)?,
        }
        if self.all_seen || self.gathered.is_full() {
            self.dead_rows = std::mem::take(&mut self.gathered);
            self.dead_rows.order();
        }
        Ok(())
    }

    /// Like [`DeadRows::add`], except that a sweep ignores `previous`. The compaction before it has deleted
    /// the superseded rows already.
    fn add(&mut self, revision: Revision, previous: Option<Revision>, is_deletion: bool) -> bool {
        let previous = if self.swept_bytes.is_some() { None } else { previous };
        self.gathered.add(self.target, revision, previous, is_deletion)
    }

    /// Queues a dead tombstone for deletion, unless the index file needs it.
    fn add_tombstone(&mut self, revision: Revision, row: &Row, kept: &mut KeptTombstones) {
        if let Some(bytes) = &mut self.swept_bytes {
            *bytes += tombstones::bytes_of(row);
        } else if kept.keep(revision, row) {
            return;
        }
        self.gathered.add_tombstone(revision, row);
    }

    /// Scans the history links of the next records. Returns those that may be dead tombstones.
    fn scan_links(&mut self, history: &History) -> Vec<Revision> {
        let mut tombstones = Vec::new();
        for _ in 0..COMPACTION_LINKS_PER_STEP {
            let revision = self.next;
            // Stop at the end of the history too. After a restore that raised the revision, a great many main
            // revisions up to the target can have no record.
            if revision.main > self.target || revision.main >= history.mains().end {
                self.all_seen = true;
                break;
            }
            if u64::from(revision.sub) >= history.links(revision.main) {
                self.next = Revision::new(revision.main + 1, 0);
                continue;
            }
            let (previous, is_deletion) = (history.previous(revision), history.is_deletion(revision));
            if self.add(revision, previous, is_deletion) {
                tombstones.push(revision);
            }
            self.next = Revision::new(revision.main, revision.sub + 1);
            if tombstones.len() == COMPACTION_ROWS_PER_BATCH {
                break;
            }
        }
        tombstones
    }

    /// Scans the next rows in the database, for revisions that the history in memory does not cover.
    fn scan_rows(&mut self, tables: &Tables, kept: &mut KeptTombstones) -> Result<(), Fault> {
        crate::cover!("compaction_looked_at_rows");
        let rows = tables.read_from(self.next, COMPACTION_BYTES_PER_STEP)?;
        self.all_seen = rows.is_empty();
        for (revision, row) in rows {
            if revision.main > self.target {
                self.all_seen = true;
                break;
            }
            self.next = Revision::new(revision.main, revision.sub + 1);
            if self.add(revision, row.previous, row.tombstone) {
                self.add_tombstone(revision, &row, kept);
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::command::codec::encode_batch;
    use crate::command::{Command, CommandId, DeleteRange, Proposal, Put};
    use crate::disk::Disk;
    use crate::limits::CacheBudget;
    use crate::revision::LogPosition;
    use crate::store::tests::{Fixture, put};
    use crate::store::{Store, StoreOptions};
    use crate::testing::{FaultyDisk, Random};

    /// Everything that a compaction at `target` forgets. Links of another generation tell it nothing.
    fn forgotten(fixture: &Fixture, target: u64, generation: u64) -> (Vec<Revision>, Vec<(Bytes, Revision)>) {
        let mut compaction = Compaction::new(None, target);
        while !compaction.all_seen {
            let tables = fixture.store.reader().tables();
            compaction
                .scan(&fixture.store.shared, generation, &tables, &mut KeptTombstones::default())
                .unwrap();
        }
        let deletes = compaction.dead_rows.take(usize::MAX);
        let dead_keys = compaction.dead_rows.take_keys(&deletes);
        assert!(deletes.is_sorted());
        (deletes, dead_keys)
    }

    /// On a cloud volume, reading one leaf after another makes a compaction take twice as long.
    #[test]
    fn each_batch_of_scattered_rows_is_prefetched_while_the_page_cache_misses() {
        let disk = FaultyDisk::new();
        disk.simulate_page_cache(1);
        disk.create_directory("/d".as_ref()).unwrap();
        let options = StoreOptions { database: "/d/db".into(), cache: CacheBudget::default() };
        let mut store = Store::open(Arc::new(disk.clone()), options).unwrap();
        let mut checkpointer = store.checkpointer();
        let mut seq = 0;
        let mut run = |command| {
            seq += 1;
            let id = CommandId { origin: 1, session: 1, seq };
            let batch = encode_batch(&[Proposal { id, low: seq, command }]);
            let at = LogPosition { term: 1, index: seq - 1 };
            store.apply_batch(at, &batch, &mut ()).unwrap();
        };
        // The dead rows of both batches lie in groups, with many leaves of live rows in between.
        let (groups, group_rows) = (40, 2 * COMPACTION_ROWS_PER_BATCH as u64 / 40);
        let mut random = Random::new(1);
        for group in 0..groups {
            (0..group_rows).for_each(|_| run(put("hot", "value")));
            for number in 0..8 {
                run(Command::Put(Put {
                    key: format!("cold/{group}/{number}").into(),
                    value: (0..3000).map(|_| random.number() as u8).collect(),
                    ..Put::default()
                }));
            }
        }
        let revision = 1 + groups * (group_rows + 8);
        run(Command::Compact { revision: revision as i64 });
        checkpointer.step(true).unwrap();
        let mut batches = 0;
        while checkpointer.finished_compaction() < Some(revision) {
            let before = disk.reads_announced();
            checkpointer.step(false).unwrap();
            if checkpointer.deleted_rows() > 0 {
                batches += 1;
                assert!(disk.reads_announced() > before, "batch {batches}");
            }
        }
        assert_eq!(batches, 2);
    }

    /// A restore can make the revision higher by a billion, and compacts there.
    #[test]
    fn a_compaction_ends_with_the_last_record_however_far_its_revision_is() {
        let mut history = History::new(2);
        history.push(Revision::new(2, 0), None);
        history.push_deletion(Revision::new(3, 0), Some(Revision::new(2, 0)));
        let mut compaction = Compaction::new(None, 1 << 40);
        let mut tombstones = Vec::new();
        for _ in 0..3 {
            tombstones.extend(compaction.scan_links(&history));
        }
        assert!(compaction.all_seen);
        assert_eq!(tombstones, [Revision::new(3, 0)]);
    }

    /// Before a start it is the links that say what a compaction forgets, and after it the rows.
    #[test]
    fn links_and_rows_say_the_same_of_what_a_compaction_forgets() {
        let mut fixture = Fixture::new();
        let mut tombstones = 0;
        for number in 0..200_u32 {
            let key = ["a", "b", "c", "d", "e"][(number * number / 7 % 5) as usize];
            let is_deletion = number % 3 == 0;
            tombstones += u32::from(is_deletion);
            let delete = DeleteRange { key: key.into(), ..DeleteRange::default() };
            let command = if is_deletion { Command::DeleteRange(delete) } else { put(key, "1") };
            fixture.run(command).unwrap();
        }
        fixture.checkpointer.step(true).unwrap();
        let generation = fixture.checkpointer.generation;
        let revision = fixture.store.reader().revision();
        for target in 0..=revision {
            let by_links = forgotten(&fixture, target, generation);
            assert_eq!(by_links, forgotten(&fixture, target, generation + 1), "{target}");
        }
        let (rows, dead_keys) = forgotten(&fixture, revision, generation);
        assert!(rows.len() > 100 && !dead_keys.is_empty() && dead_keys.len() < tombstones as usize);
    }
}
