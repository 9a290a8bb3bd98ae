//! The in-memory tail of the log.

use std::collections::VecDeque;

use kelson_storage::revision::LogPosition;
use openraft::EntryPayload;
use openraft::entry::RaftEntry;

use crate::type_config::{Entry, LogId, Vote};

/// What an entry costs in the cache beyond its payload.
const ENTRY_OVERHEAD_BYTES: usize = 64;

/// The newest entries and the log's edges.
pub(super) struct LogCache {
    pub(super) entries: VecDeque<Entry>,
    pub(super) cache_bytes: usize,
    /// Bytes of entries kept for replication. A follower further behind is served from the file.
    pub(super) cache_bytes_max: usize,
    /// Entries at or below this index are in the file; only they may leave the cache.
    pub(super) flushed: Option<u64>,
    /// Truncations made here. The thread, which lags, must have made as many before it may speak of `flushed`:
    /// the same index may hold another entry by now.
    pub(super) truncations: u64,
    pub(super) last: Option<LogId>,
    pub(super) purged: Option<LogId>,
    pub(super) vote: Option<Vote>,
    pub(super) committed: Option<LogId>,
    /// See [`super::LogStorage::progress`].
    pub(super) progress: LogPosition,
}

impl LogCache {
    /// Changes whenever entries leave the log, at either end.
    pub(super) fn cuts(&self) -> (u64, Option<LogId>) {
        (self.truncations, self.purged)
    }

    /// Reads from the cache; none when it does not go back to `from`.
    pub(super) fn cached(&self, from: u64, to: u64, bytes: usize) -> Option<Vec<Entry>> {
        let first = self.entries.front()?.index();
        if from < first {
            return None;
        }
        let skip = usize::try_from(from - first).ok()?;
        let mut entries = Vec::new();
        let mut total = 0;
        for entry in self.entries.iter().skip(skip) {
            if entry.index() >= to || (total > bytes && !entries.is_empty()) {
                break;
            }
            total += entry_bytes(entry);
            entries.push(entry.clone());
        }
        Some(entries)
    }

    /// The index up to which the file may be asked. Past it, entries are in the cache or nowhere: as long as the
    /// thread has not made a truncation, the file still shows what was cut off, in the place of what came after.
    pub(super) fn end_in_file(&self) -> u64 {
        match self.entries.front() {
            Some(first) => first.index(),
            None => self.last.map_or(0, |last| last.index() + 1),
        }
    }

    pub(super) fn push(&mut self, entry: Entry) {
        if let Some(last) = self.entries.back() {
            assert_eq!(entry.index(), last.index() + 1, "log entries out of order");
        }
        self.last = Some(entry.log_id());
        self.cache_bytes += entry_bytes(&entry);
        self.entries.push_back(entry);
    }

    /// Drops old entries past the budget, but none that is not in the file yet.
    pub(super) fn trim(&mut self) {
        while self.cache_bytes > self.cache_bytes_max
            && self
                .entries
                .front()
                .is_some_and(|entry| Some(entry.index()) <= self.flushed)
        {
            self.pop_front();
        }
    }

    fn pop_front(&mut self) {
        if let Some(entry) = self.entries.pop_front() {
            self.cache_bytes -= entry_bytes(&entry);
        }
    }

    pub(super) fn truncate_after(&mut self, last: Option<LogId>) {
        let keep = last.map_or(0, |id| id.index() + 1);
        while self.entries.back().is_some_and(|entry| entry.index() >= keep) {
            if let Some(entry) = self.entries.pop_back() {
                self.cache_bytes -= entry_bytes(&entry);
            }
        }
        self.flushed = self.flushed.min(last.map(|id| id.index()));
        self.truncations += 1;
        self.last = last;
    }

    pub(super) fn purge(&mut self, upto: LogId) {
        while self
            .entries
            .front()
            .is_some_and(|entry| entry.index() <= upto.index())
        {
            self.pop_front();
        }
        self.purged = self.purged.max(Some(upto));
        if self.last < Some(upto) {
            self.last = Some(upto);
        }
    }
}

fn entry_bytes(entry: &Entry) -> usize {
    match &entry.payload {
        EntryPayload::Normal(batch) => batch.payload().len() + ENTRY_OVERHEAD_BYTES,
        _ => ENTRY_OVERHEAD_BYTES,
    }
}
