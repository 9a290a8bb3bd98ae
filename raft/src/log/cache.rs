//! [`LogCache`]: the newest log entries and the log's bounds, in memory. No I/O.
//!
//! Replication and apply read an entry shortly after it is appended, often before it is on disk. The cache
//! serves those reads. An entry stays at least until it is durable, and after that as long as the cache's
//! budget allows.

use std::collections::VecDeque;

use kelson_storage::revision::LogPosition;
use openraft::EntryPayload;
use openraft::entry::RaftEntry;

use crate::type_config::{Entry, LogId, Vote};

/// Memory that a cached entry is charged beyond its payload, in bytes.
const ENTRY_OVERHEAD_BYTES: usize = 64;

/// A contiguous suffix of the log, with the log's bounds, vote and commit index.
pub(super) struct LogCache {
    pub(super) entries: VecDeque<Entry>,
    pub(super) cache_bytes: usize,
    /// Cache budget, in bytes. A follower that is further behind is served from the WAL.
    pub(super) cache_bytes_max: usize,
    /// Index up to which entries are durable in the WAL. Only those may be evicted.
    pub(super) flushed: Option<u64>,
    /// The number of truncations so far. The log thread carries them out later, and may advance `flushed`
    /// only once it has done as many, because an index that it has just synced may hold another entry by
    /// then.
    pub(super) truncations: u64,
    pub(super) last: Option<LogId>,
    pub(super) purged: Option<LogId>,
    pub(super) vote: Option<Vote>,
    pub(super) committed: Option<LogId>,
    /// The greater of the newest durable log position and `(durable term, 0)`.
    pub(super) progress: LogPosition,
}

impl LogCache {
    /// Returns a value that changes whenever the log is truncated or purged.
    pub(super) fn cuts(&self) -> (u64, Option<LogId>) {
        (self.truncations, self.purged)
    }

    /// Returns the entries of `from..to`, up to about `bytes` but at least one, or `None` if the cache does
    /// not reach back to `from`.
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

    /// Returns the index below which the WAL may be read. Later entries are in the cache or do not exist.
    /// They must not be read from the WAL, which still returns truncated entries until the log thread has
    /// carried out the truncation.
    pub(super) fn end_in_file(&self) -> u64 {
        match self.entries.front() {
            Some(first) => first.index(),
            None => self.last.map_or(0, |last| last.index() + 1),
        }
    }

    /// Appends `entry`, which must directly follow the last cached one.
    pub(super) fn push(&mut self, entry: Entry) {
        if let Some(last) = self.entries.back() {
            assert_eq!(entry.index(), last.index() + 1, "log entries out of order");
        }
        self.last = Some(entry.log_id());
        self.cache_bytes += entry_bytes(&entry);
        self.entries.push_back(entry);
    }

    /// Evicts the oldest entries while the cache exceeds its budget, except those that are not yet durable.
    /// The cache may hold the only readable copy of those.
    pub(super) fn trim(&mut self) {
        while self.cache_bytes > self.cache_bytes_max
            && self.entries.front().is_some_and(|entry| Some(entry.index()) <= self.flushed)
        {
            self.pop_front();
        }
    }

    /// Evicts the entries up to `index` that are durable, because nothing is expected to read them again.
    pub(super) fn evict_up_to(&mut self, index: u64) {
        let upto = self.flushed.min(Some(index));
        while self.entries.front().is_some_and(|entry| Some(entry.index()) <= upto) {
            self.pop_front();
        }
    }

    fn pop_front(&mut self) {
        if let Some(entry) = self.entries.pop_front() {
            self.cache_bytes -= entry_bytes(&entry);
        }
    }

    /// Removes the entries after `last`.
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

    /// Removes the entries up to `upto`, which may be beyond the log's end after a snapshot.
    pub(super) fn purge(&mut self, upto: LogId) {
        while self.entries.front().is_some_and(|entry| entry.index() <= upto.index()) {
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
