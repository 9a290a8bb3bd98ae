//! [`Checkpointer`]: writes behind apply. Takes what apply left between two log entries, writes it at once
//! with the log position it belongs to, and deletes what compaction has forgotten, in bites.
//!
//! Which rows a compaction at `c` forgets is seen from the rows alone, in one pass in history order: every row up to
//! `c` names the row of the same key before it, and that one is dead now; and a tombstone below `c` is dead itself. The
//! links in memory say the same of what has happened since the start, so that of these rows only dead tombstones are read.
//! What is left is each key's newest row up to `c`, without tombstones but those at `c` itself. The pass rests when it has
//! found many, which are deleted in history order, too, and goes on then. It starts where the last finished compaction
//! ended, and can be repeated after a crash: deleting a row twice is nothing.

mod dead_rows;

use std::sync::Arc;

use bytes::Bytes;
use parking_lot::MutexGuard;

use self::dead_rows::Victims;
use super::index_file::{Moment, Writer as IndexFileWriter};
use super::recovery::FIRST_REVISION;
use super::{COMMANDS_PER_LOCK, Shared};
use crate::error::Fault;
use crate::fail_point;
use crate::limits::{COMPACTION_DEFERRALS_MAX, COMPACTION_ROWS_PER_BITE};
use crate::mutant;
use crate::mvcc::history::History;
use crate::revision::{LogPosition, Revision};
use crate::tables::{LeaseRow, Rows, Tables, WriteBatch};

/// Bytes of rows that one bite of a compaction looks at. More take a core for longer than a put takes: bites of 1 MiB made the
/// slowest hundredth of puts twice as slow.
const COMPACTION_BYTES_PER_BITE: usize = 192 * 1024;

/// Links, and ends of revisions, that one bite of a compaction looks at while the state is locked.
const COMPACTION_LINKS_PER_BITE: u64 = if cfg!(test) { 4 } else { 2048 };

/// Durable steps after the last bite of a compaction by which redb has freed the pages of what went: it keeps them for the
/// commit before, and for reads that began earlier.
const FREED_AFTER: u8 = 3;

/// Bytes of rows that one bite of a check reads.
const CHECK_BYTES_PER_BITE: usize = 128 * 1024;

/// The storage thread's half: takes what apply left and writes it to the database. One thread owns it.
pub struct Checkpointer {
    shared: Arc<Shared>,
    /// The generation of the state that everything below is about.
    generation: u64,
    /// The log position and the finished compaction that the last step wrote.
    written: Option<(Option<LogPosition>, Option<u64>)>,
    /// Whether the database holds anything that is not durable.
    unsynced: bool,
    unsynced_bytes: u64,
    /// Durable steps to come for the sake of space that can be given back.
    space_steps: u8,
    /// Whether some can be given back now.
    space_is_free: bool,
    /// The newest compaction that has nothing left to delete.
    finished: Option<u64>,
    compaction: Option<Compaction>,
    /// Where the log ended on disk, as far as this half has been told.
    log_end: u64,
    /// An index file is to be begun with the next durable step.
    index_file_wanted: bool,
    index_file: Option<IndexFileWriter>,
    index_file_failure: Option<Fault>,
    /// Rows that no start has read: they are read after it.
    unchecked: Option<Rows>,
}

/// A compaction under way.
struct Compaction {
    target: u64,
    /// Where the pass over the rows stands.
    next: Revision,
    /// Bites put off for long reads.
    deferred: u32,
    /// What the pass has found.
    gathered: Victims,
    /// What goes next.
    victims: Victims,
    /// Whether the pass has come to its end.
    all_seen: bool,
}

/// What one write-behind step did.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CheckpointStep {
    /// The position that is durable now, if this step made one durable.
    pub durable: Option<LogPosition>,
    /// Bytes of the rows written since the last durable step.
    pub unsynced_bytes: u64,
    /// Bytes that the next durable step has to bring to the disk for those before it, as far as that is known.
    pub unsynced_file_bytes: Option<u64>,
    /// Whether a compaction has more to delete.
    pub compaction_pending: bool,
    /// Whether it waits for a long read that needs what it would delete.
    pub compaction_waits: bool,
    /// Whether there is more of an index file to write.
    pub index_file_pending: bool,
    /// Whether there are more rows to check.
    pub check_pending: bool,
    /// Whether there is more space to give back now.
    pub space_is_free: bool,
    /// Whether durable steps will free more space, even with nothing new to write. They need not be soon.
    pub space_pending: bool,
    /// How much a start would have to do beside reading the index file.
    pub index_file: IndexFileAge,
}

/// How far the state has moved on from the index file on disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct IndexFileAge {
    /// Rows written since; a revision that has been compacted counts as one at most.
    pub behind: u64,
    /// Whether there is none, or a compaction has made it worthless.
    pub void: bool,
    /// Keys that exist.
    pub keys: u64,
    /// Rows in the database.
    pub rows: u64,
}

/// The state between two log entries, as far as the database lacks it.
struct Captured {
    tables: Arc<Tables>,
    batch: WriteBatch,
    /// What the database held before.
    written: u64,
    /// The oldest revision that a long read needs.
    pinned: Option<u64>,
    /// What an index file is made of, if one is to be written.
    moment: Option<Moment>,
}

/// What one bite of a compaction found.
#[derive(Default)]
struct Bite {
    deletes: Vec<Revision>,
    /// Keys whose tombstone is among `deletes`, and that tombstone.
    dead_keys: Vec<(Bytes, Revision)>,
    /// Whether it was put off for a long read.
    waits: bool,
}

impl Checkpointer {
    pub(super) fn new(shared: Arc<Shared>) -> Self {
        let state = shared.state.lock();
        let (generation, finished) = (state.generation, state.compact_finished);
        drop(state);
        Self {
            shared,
            generation,
            written: None,
            unsynced: false,
            unsynced_bytes: 0,
            space_steps: 0,
            space_is_free: false,
            finished,
            compaction: None,
            log_end: 0,
            index_file_wanted: false,
            index_file: None,
            index_file_failure: None,
            unchecked: None,
        }
    }

    /// Begins an index file with the next durable step. It is written by the steps that follow, a bite by each.
    pub fn write_index_file(&mut self) {
        self.index_file_wanted = true;
    }

    /// Writes what is left of the index file under way. See [`Checkpointer::step`] for errors of the index file.
    pub fn finish_index_file(&mut self) {
        while self.index_file.is_some() {
            self.bite_of_index_file();
        }
    }

    /// Reads all rows, a bite with each step that follows. A start that read the index file instead does not know that
    /// they are whole.
    ///
    /// # Errors
    /// As [`Tables::scan`].
    pub fn check_rows(&mut self) -> Result<(), Fault> {
        let tables = Arc::clone(&self.shared.state.lock().tables);
        self.unchecked = Some(tables.newest().rows(Revision::default())?);
        Ok(())
    }

    /// The revision of the newest compaction whose rows are all deleted, durably or not.
    pub fn finished_compaction(&self) -> Option<u64> {
        self.finished
    }

    /// The member's log is on disk up to the entry at `index`.
    pub fn log_ends(&mut self, index: u64) {
        self.log_end = index;
    }

    /// Writes all rows and the state that goes with them at once, durable or not, with one bite of a pending compaction.
    ///
    /// # Errors
    /// After an error it is unknown what is on disk: the member must stop. An index file that cannot be written is no
    /// error: a start can do without.
    pub fn step(&mut self, durable: bool) -> Result<CheckpointStep, Fault> {
        let mut captured = self.capture(durable);
        let bite = self.bite(&captured)?;
        captured.batch.deletes.clone_from(&bite.deletes);
        captured.batch.meta.compact_finished = self.finished;
        captured.batch.meta.log_end = self.log_end;
        let applied = captured.batch.meta.applied;
        let stands = Some((applied, self.finished));
        let is_new = stands != self.written || !bite.deletes.is_empty();
        if is_new || (durable && (self.unsynced || self.space_steps > 0)) {
            self.commit(&captured, durable)?;
            self.written = stands;
            self.unsynced = !durable;
            if !captured.batch.deletes.is_empty() {
                self.space_steps = FREED_AFTER;
            } else if durable {
                self.space_steps = self.space_steps.saturating_sub(1);
            }
            let rows = captured.batch.rows.iter();
            self.unsynced_bytes += rows.map(|(_, row)| row.kv.len() as u64).sum::<u64>();
        }
        if durable {
            self.unsynced_bytes = 0;
        }
        self.space_is_free = captured.tables.give_back_space()?;
        let compaction_waits = bite.waits;
        let current = self.settle(&captured, bite, durable);
        let compaction_pending = self.finished < captured.batch.meta.compact_scheduled;
        if let Some(moment) = captured.moment.take().filter(|_| current) {
            self.begin_index_file(moment);
        } else if self.index_file.is_some() {
            self.bite_of_index_file();
        } else if !compaction_pending {
            self.bite_of_check()?;
        }
        Ok(CheckpointStep {
            durable: applied.filter(|_| durable && current),
            unsynced_bytes: self.unsynced_bytes,
            unsynced_file_bytes: captured.tables.unsynced_bytes(),
            compaction_pending,
            compaction_waits,
            index_file_pending: self.index_file.is_some(),
            check_pending: self.unchecked.is_some(),
            space_is_free: self.space_is_free,
            space_pending: self.space_steps > 0,
            index_file: self.index_file_age(captured.tables.contents().rows),
        })
    }

    /// Does the next bite if it commits nothing, and nothing else: of a compaction that only looks for rows, of an index file, or
    /// of a check; and of the space to give back. `false`: it does not, or there is none; the next step has it.
    ///
    /// # Errors
    /// As [`Tables::read_from`], [`Tables::scan`] and [`Tables::give_back_space`].
    pub fn bite_without_commit(&mut self) -> Result<bool, Fault> {
        let state = self.shared.state.lock();
        let is_current = state.generation == self.generation;
        let tables = Arc::clone(&state.tables);
        MutexGuard::unlock_fair(state);
        if !is_current {
            return Ok(false);
        }
        if let Some(compaction) = &mut self.compaction {
            if !compaction.looks_next() {
                return Ok(false);
            }
            crate::reached!("compaction_looked_without_commit");
            // The step that began it has written all rows that it is about.
            compaction.look(&self.shared, self.generation, &tables)?;
        } else if self.index_file.is_some() {
            crate::reached!("index_file_bitten_without_commit");
            self.bite_of_index_file();
        } else if self.unchecked.is_some() {
            self.bite_of_check()?;
        } else if !self.space_is_free {
            return Ok(false);
        }
        if self.space_is_free {
            self.space_is_free = tables.give_back_space()?;
        }
        Ok(true)
    }

    /// Writes what was captured.
    fn commit(&self, captured: &Captured, durable: bool) -> Result<(), Fault> {
        let deletes = !captured.batch.deletes.is_empty();
        let finishes = self.written.is_some_and(|(_, finished)| finished < self.finished);
        fail_point!("backendBeforeCommit");
        if deletes {
            fail_point!("compactBeforeCommitBatch");
        }
        if finishes {
            fail_point!("compactBeforeSetFinishedCompact");
        }
        // M06: the log is purged below a position that is not durable.
        let synced = durable && !mutant!("M06");
        captured.tables.write(&captured.batch, synced)?;
        if finishes {
            fail_point!("compactAfterSetFinishedCompact");
        }
        if deletes {
            fail_point!("compactAfterCommitBatch");
        }
        fail_point!("backendAfterCommit");
        Ok(())
    }

    /// Takes what the database lacks. Waits for the end of the entry that is being applied.
    fn capture(&mut self, durable: bool) -> Captured {
        let entry = self.shared.entry.lock();
        let mut state = self.shared.state.lock();
        if state.generation != self.generation {
            self.generation = state.generation;
            self.finished = state.compact_finished;
            self.compaction = None;
            self.written = None;
            self.unsynced = false;
            self.unsynced_bytes = 0;
            self.space_steps = 0;
            self.space_is_free = false;
            self.index_file = None;
            self.unchecked = None;
        }
        let written = state.overlay.written();
        let rows = state.overlay.from(Revision::new(written + 1, 0));
        let mut batch = WriteBatch {
            rows: rows.map(|(revision, row)| (revision, Arc::clone(row))).collect(),
            meta: state.meta(self.finished),
            ..WriteBatch::default()
        };
        for (id, ttl) in state.leases.take_changed() {
            match ttl {
                Some(ttl) => batch.leases_put.push(LeaseRow { id, ttl }),
                None => batch.leases_removed.push(id),
            }
        }
        let tables = Arc::clone(&state.tables);
        let moment = (durable && std::mem::take(&mut self.index_file_wanted)).then(|| state.moment());
        // A read that begins after this needs nothing that a compaction up to here can delete.
        let pinned = self.shared.pins.oldest();
        MutexGuard::unlock_fair(state);
        MutexGuard::unlock_fair(entry);
        Captured {
            tables,
            batch,
            written,
            pinned,
            moment,
        }
    }

    fn index_file_age(&self, rows: u64) -> IndexFileAge {
        let state = self.shared.state.lock();
        let since = state.index_file.unwrap_or(0);
        IndexFileAge {
            behind: state.history.links_after(since).max(state.revision - since),
            void: state.index_file.is_none() || state.index_file < state.compacted,
            keys: state.index.len_live(),
            rows,
        }
    }

    fn begin_index_file(&mut self, moment: Moment) {
        // Dropped first: it would remove the file of the one that is begun now.
        self.index_file = None;
        let disk = Arc::clone(&self.shared.disk);
        match IndexFileWriter::begin(disk, &self.shared.database, moment) {
            Ok(writer) => self.index_file = Some(writer),
            Err(fault) => self.give_up_index_file(fault),
        }
    }

    fn give_up_index_file(&mut self, fault: Fault) {
        crate::reached!("index_file_given_up");
        self.index_file_failure = Some(fault);
    }

    /// Why the newest index file was given up, to be told.
    pub fn take_index_file_failure(&mut self) -> Option<Fault> {
        self.index_file_failure.take()
    }

    /// Writes a bite of the index file under way, and gives it up if that fails.
    fn bite_of_index_file(&mut self) {
        let Some(mut writer) = self.index_file.take() else {
            return;
        };
        let shared = &self.shared;
        let generation = self.generation;
        let mut is_current = true;
        let bitten = writer.bite(&mut |visit| {
            let state = shared.state.lock();
            is_current &= state.generation == generation;
            visit(&state.history);
            MutexGuard::unlock_fair(state);
        });
        match bitten {
            Ok(true) if is_current => {
                crate::reached!("index_file_written");
                shared.state.lock().index_file = Some(writer.revision());
            }
            Ok(false) if is_current => self.index_file = Some(writer),
            Ok(_) => {}
            Err(fault) => self.give_up_index_file(fault),
        }
    }

    /// Reads some of the rows that no start has read.
    fn bite_of_check(&mut self) -> Result<(), Fault> {
        let Some(rows) = &mut self.unchecked else {
            return Ok(());
        };
        let mut bytes = 0;
        while bytes < CHECK_BYTES_PER_BITE {
            let Some((_, row)) = rows.next()? else {
                crate::reached!("rows_checked_after_start");
                self.unchecked = None;
                break;
            };
            bytes += row.kv.len();
        }
        Ok(())
    }

    /// Looks for the next rows that the compaction under way forgets, and starts a compaction if one is due.
    fn bite(&mut self, captured: &Captured) -> Result<Bite, Fault> {
        let mut bite = Bite::default();
        let scheduled = captured.batch.meta.compact_scheduled;
        if self.compaction.is_none() && self.finished < scheduled {
            self.compaction = scheduled.map(|target| Compaction::new(self.finished, target));
        }
        let Some(compaction) = &mut self.compaction else {
            return Ok(bite);
        };
        if captured.written < compaction.target {
            return Ok(bite);
        }
        let is_pinned = captured.pinned.is_some_and(|pinned| pinned < compaction.target);
        if is_pinned && compaction.deferred < COMPACTION_DEFERRALS_MAX {
            crate::reached!("compaction_waited_for_read");
            compaction.deferred += 1;
            bite.waits = true;
            return Ok(bite);
        }
        if is_pinned {
            self.shared.pins.expire_below(compaction.target);
        }
        if compaction.looks_next() {
            compaction.look(&self.shared, self.generation, &captured.tables)?;
        } else {
            (bite.deletes, bite.dead_keys) = compaction.victims.take(COMPACTION_ROWS_PER_BITE);
            if !compaction.victims.is_empty() {
                crate::reached!("compaction_in_bites");
            }
        }
        if compaction.all_seen && compaction.victims.is_empty() {
            self.finished = Some(compaction.target);
            self.compaction = None;
        }
        Ok(bite)
    }

    /// Tells the state what the database holds now. `false` if the state was replaced meanwhile.
    fn settle(&self, captured: &Captured, bite: Bite, durable: bool) -> bool {
        let mut state = self.shared.state.lock();
        if state.generation != self.generation {
            crate::reached!("checkpoint_of_replaced_state");
            return false;
        }
        state.overlay.mark_written(captured.batch.meta.revision);
        if let Some(finished) = self.finished {
            // A tombstone at this revision is for the next compaction.
            state.history.truncate_before(finished);
        }
        if durable {
            state.compact_finished = self.finished;
        }
        MutexGuard::unlock_fair(state);
        for dead_keys in bite.dead_keys.chunks(COMMANDS_PER_LOCK) {
            let mut state = self.shared.state.lock();
            if state.generation != self.generation {
                return false;
            }
            for (key, tombstone) in dead_keys {
                let newest = state.index.get(key);
                if newest.is_some_and(|newest| newest.modified == *tombstone) {
                    state.index.remove(key);
                }
            }
            MutexGuard::unlock_fair(state);
        }
        true
    }
}

impl Compaction {
    /// One at `target`, after one at `finished`.
    fn new(finished: Option<u64>, target: u64) -> Self {
        Self {
            target,
            next: Revision::new(finished.unwrap_or(0).max(FIRST_REVISION + 1), 0),
            deferred: 0,
            gathered: Victims::default(),
            victims: Victims::default(),
            all_seen: false,
        }
    }

    /// Whether it has nothing to delete before it has seen more.
    fn looks_next(&self) -> bool {
        self.victims.is_empty() && !self.all_seen
    }

    /// Looks at the next records, and brings what they replace into order when there is enough of it.
    fn look(&mut self, shared: &Shared, generation: u64, tables: &Tables) -> Result<(), Fault> {
        let state = shared.state.lock();
        let is_known = state.generation == generation && state.history.deletions_from() <= self.next.main;
        let tombstones = is_known.then(|| self.look_at_links(&state.history));
        MutexGuard::unlock_fair(state);
        match tombstones {
            Some(tombstones) => {
                for revision in tombstones {
                    if let Some(row) = tables.read(revision)? {
                        self.gathered.add_dead_key(revision, &row);
                    }
                }
            }
            None => self.look_at_rows(tables)?,
        }
        if self.all_seen || self.gathered.is_full() {
            self.victims = std::mem::take(&mut self.gathered);
            self.victims.order();
        }
        Ok(())
    }

    /// Looks at the links of the next records. Returns those whose keys are dead.
    fn look_at_links(&mut self, history: &History) -> Vec<Revision> {
        let mut tombstones = Vec::new();
        for _ in 0..COMPACTION_LINKS_PER_BITE {
            let revision = self.next;
            // After a restore with a higher revision there can be many main revisions without a record up to the target.
            if revision.main > self.target || revision.main >= history.mains().end {
                self.all_seen = true;
                break;
            }
            if u64::from(revision.sub) >= history.links(revision.main) {
                self.next = Revision::new(revision.main + 1, 0);
                continue;
            }
            let (previous, is_deletion) = (history.previous(revision), history.is_deletion(revision));
            if self.gathered.add(self.target, revision, previous, is_deletion) {
                tombstones.push(revision);
            }
            self.next = Revision::new(revision.main, revision.sub + 1);
            if tombstones.len() == COMPACTION_ROWS_PER_BITE {
                break;
            }
        }
        tombstones
    }

    /// Looks at the next rows: nothing in memory says what they replace.
    fn look_at_rows(&mut self, tables: &Tables) -> Result<(), Fault> {
        crate::reached!("compaction_looked_at_rows");
        let rows = tables.read_from(self.next, COMPACTION_BYTES_PER_BITE)?;
        self.all_seen = rows.is_empty();
        for (revision, row) in rows {
            if revision.main > self.target {
                self.all_seen = true;
                break;
            }
            self.next = Revision::new(revision.main, revision.sub + 1);
            if self
                .gathered
                .add(self.target, revision, row.previous, row.tombstone)
            {
                self.gathered.add_dead_key(revision, &row);
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{Fixture, put};
    use super::*;
    use crate::command::{Command, DeleteRange};

    /// Everything that a compaction at `target` forgets. Links of another generation tell it nothing.
    fn forgotten(fixture: &Fixture, target: u64, generation: u64) -> (Vec<Revision>, Vec<(Bytes, Revision)>) {
        let mut compaction = Compaction::new(None, target);
        while !compaction.all_seen {
            let tables = fixture.store.reader().tables();
            compaction
                .look(&fixture.store.shared, generation, &tables)
                .unwrap();
        }
        let (deletes, dead_keys) = compaction.victims.take(usize::MAX);
        assert!(deletes.is_sorted());
        (deletes, dead_keys)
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
            tombstones.extend(compaction.look_at_links(&history));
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
            let delete = DeleteRange {
                key: key.into(),
                ..DeleteRange::default()
            };
            let command = if is_deletion {
                Command::DeleteRange(delete)
            } else {
                put(key, "1")
            };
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

    /// A member installs snapshots on the thread that writes checkpoints, so that this cannot happen there; whoever moves
    /// one of them must not find a position of the old state taken for durable in the new one.
    #[test]
    fn what_was_captured_of_a_replaced_state_says_nothing_of_the_new_one() {
        let mut ahead = Fixture::new();
        for command in [put("a", "1"), put("a", "2"), put("b", "3")] {
            ahead.run(command).unwrap();
        }
        let mut behind = Fixture::new();
        behind.run(put("a", "1")).unwrap();
        let captured = behind.checkpointer.capture(true);
        behind.replace_by(&mut ahead);
        let unwritten = behind.store.reader().unwritten_bytes();
        assert!(!behind.checkpointer.settle(&captured, Bite::default(), true));
        assert_eq!(behind.store.reader().unwritten_bytes(), unwritten);
        behind.run(put("c", "4")).unwrap();
        let step = behind.checkpointer.step(true).unwrap();
        assert_eq!(step.durable, behind.store.applied());
        assert_eq!(behind.store.reader().tables().meta().unwrap().revision, 5);
    }
}
