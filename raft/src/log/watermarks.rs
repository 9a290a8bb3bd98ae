//! [`Watermarks`]: the order of a member's log positions, asserted whenever one of them advances.

use parking_lot::Mutex;

/// Four log indexes that never decrease within a process, and obey
///
/// ```text
/// purged <= durable <= applied <= committed
/// ```
///
/// A violation is a bug that would lose acknowledged writes or expose uncommitted ones, so it panics, in
/// release builds too. Each method records a mark *before* its effect is visible to the next stage, which
/// may run on another thread.
///
/// The order does not hold between the values on disk, so nothing that is read at startup is asserted. There
/// are three reasons:
///
/// * The commit index is saved lazily, so after a crash the database can be ahead of it.
/// * The database can be ahead of the end of the log too, because a quorum can commit an entry before this
///   member has synced it. For the same reason there is no mark for the log's durable end.
/// * A snapshot advances `durable`, `applied` and `committed` in one step, without any entry.
///
/// The database holds only committed state, so [`Watermarks::restored`] covers all three cases.
#[derive(Default)]
pub(crate) struct Watermarks {
    marks: Mutex<Marks>,
}

/// `None` precedes index 0.
#[derive(Debug, Default)]
struct Marks {
    /// The newest entry that this process has purged from the log.
    purged: Option<u64>,
    /// The position of the newest durable checkpoint.
    durable: Option<u64>,
    /// The newest entry that was handed to the store.
    applied: Option<u64>,
    /// The newest entry that is known to be committed.
    committed: Option<u64>,
}

impl Watermarks {
    /// Records that the store holds the durable state at `index`: it was opened, or replaced by a snapshot.
    pub(crate) fn restored(&self, index: u64) {
        let mut marks = self.marks.lock();
        marks.committed = marks.committed.max(Some(index));
        marks.applied = marks.applied.max(Some(index));
        marks.durable = marks.durable.max(Some(index));
    }

    /// Records that the entries up to `index` are committed.
    pub(crate) fn committed(&self, index: u64) {
        let mut marks = self.marks.lock();
        marks.committed = marks.committed.max(Some(index));
    }

    /// Records that entry `index` is about to be applied. It must come first, because the storage thread can
    /// checkpoint the entry as soon as the store has it.
    ///
    /// # Panics
    /// If the entry is not committed.
    pub(crate) fn applying(&self, index: u64) {
        let mut marks = self.marks.lock();
        assert!(Some(index) <= marks.committed, "applying entry {index}, which is not committed: {marks:?}");
        marks.applied = marks.applied.max(Some(index));
    }

    /// Records a durable checkpoint at `index`. A snapshot may have overtaken it already.
    ///
    /// # Panics
    /// If the entry has not been applied.
    pub(crate) fn checkpointed(&self, index: u64) {
        let mut marks = self.marks.lock();
        assert!(Some(index) <= marks.applied, "checkpoint at entry {index}, which is not applied: {marks:?}");
        marks.durable = marks.durable.max(Some(index));
    }

    /// Returns the index of the newest durable checkpoint.
    pub(super) fn durable(&self) -> Option<u64> {
        self.marks.lock().durable
    }

    /// Records that the entries up to `index` are about to be purged.
    ///
    /// # Panics
    /// If no durable checkpoint covers them.
    pub(crate) fn purging(&self, index: u64) {
        let mut marks = self.marks.lock();
        assert!(Some(index) <= marks.durable, "purging entry {index}, which no checkpoint covers: {marks:?}");
        marks.purged = marks.purged.max(Some(index));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the marks of a member that has purged 2, checkpointed 4, applied 6 and committed 8.
    fn running() -> Watermarks {
        let marks = Watermarks::default();
        marks.committed(8);
        marks.applying(6);
        marks.checkpointed(4);
        marks.purging(2);
        marks
    }

    #[test]
    fn each_mark_may_reach_the_next() {
        let marks = running();
        marks.purging(4);
        marks.checkpointed(6);
        marks.applying(8);
    }

    #[test]
    #[should_panic(expected = "not committed")]
    fn an_uncommitted_entry_is_not_applied() {
        running().applying(9);
    }

    #[test]
    #[should_panic(expected = "not committed")]
    fn entry_zero_must_be_committed_too() {
        Watermarks::default().applying(0);
    }

    #[test]
    #[should_panic(expected = "not applied")]
    fn a_checkpoint_does_not_pass_apply() {
        running().checkpointed(7);
    }

    #[test]
    #[should_panic(expected = "no checkpoint covers")]
    fn the_log_is_not_purged_above_the_checkpoint() {
        running().purging(5);
    }

    #[test]
    fn a_restart_may_find_the_database_ahead_of_the_saved_commit_index() {
        let marks = Watermarks::default();
        marks.committed(3);
        marks.restored(5);
        marks.checkpointed(5);
        marks.purging(5);
    }

    #[test]
    fn a_restart_replays_up_to_the_saved_commit_index() {
        let marks = Watermarks::default();
        marks.committed(7);
        marks.restored(5);
        marks.applying(7);
    }

    #[test]
    fn a_snapshot_overtakes_a_checkpoint_in_progress() {
        let marks = running();
        marks.restored(20);
        marks.checkpointed(6);
        marks.purging(20);
    }
}
