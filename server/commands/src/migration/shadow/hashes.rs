//! [`Hashes`]: compares the copy's HashKV with etcd's.
//!
//! A scan delays etcd's writes. Since 3.5.5, etcd remembers the hash that each compaction has computed, so a
//! scan is needed only for a new copy, without compactions, and to confirm a difference.

use std::collections::VecDeque;

use bytes::Bytes;
use kelson_proto::etcdserverpb as pb;
use kelson_storage::command::Range;
use kelson_storage::disk::read_only::ReadOnlyDisk;
use kelson_storage::etcd::Database;
use kelson_storage::key_value::KeyValue;
use kelson_storage::store::{HashKv, StoreReader};
use tokio::time::Instant;

use super::client::{ALL, Etcd, revision_of};
use super::events::describe;
use super::options::Options;
use super::outcome::Interruption;

/// Size of etcd's database up to which a scan is short enough to follow every compaction, in bytes.
const CHEAP_SCAN_BYTES: u64 = 64 * 1024 * 1024;

/// The pause after a scan, as a multiple of its duration. It bounds the share of time in which etcd's writes
/// wait.
const SCAN_PAUSE_FACTOR: u32 = 10;

/// Number of compactions whose hashes etcd remembers. Source: its `hashStorageMaxSize`.
const REMEMBERED_MAX: usize = 10;

/// Number of keys that are read at a time to find a difference.
const PAGE_KEYS: i64 = 64;

/// The comparisons that are due.
pub(super) struct Hashes<'a> {
    options: &'a Options,
    /// The copy's hashes at the compactions that etcd may still be running.
    compactions: VecDeque<HashKv>,
    /// The result of a scan whose state the copy has yet to reach.
    pending_scan: Option<pb::HashKvResponse>,
    /// When the hashes were last equal; `None` if a scan is due.
    equal_at: Option<Instant>,
    /// Whether the last scan differed without a differing key. A compaction can disturb a scan of etcd 3.4 or
    /// 3.5.
    has_differed: bool,
    /// The earliest time of the next scan.
    next_scan: Instant,
}

impl<'a> Hashes<'a> {
    /// Starts with a scan.
    pub(super) fn new(options: &'a Options) -> Self {
        Self {
            options,
            compactions: VecDeque::new(),
            pending_scan: None,
            equal_at: None,
            has_differed: false,
            next_scan: Instant::now(),
        }
    }

    /// Notes that `store` is about to be compacted at `revision`.
    pub(super) fn before_compaction(
        &mut self,
        store: &StoreReader,
        revision: i64,
    ) -> Result<(), Interruption> {
        let valid = store.compacted().unwrap_or(0) + 1..=store.revision();
        if !valid.contains(&revision.cast_unsigned()) {
            return Ok(());
        }
        // A shadow that catches up on much data compares only the newest compaction.
        let is_outdated = |etcd: Database| {
            etcd.bytes() > CHEAP_SCAN_BYTES && etcd.header().compacted > Some(revision.cast_unsigned())
        };
        if !self.etcd_database().is_some_and(is_outdated) {
            if self.compactions.len() == REMEMBERED_MAX {
                self.compactions.pop_front();
            }
            self.compactions.push_back(store.hash_kv(revision)?);
        }
        Ok(())
    }

    /// Asks etcd for the hash that is due, if any. Returns the revision at which it has been found equal.
    pub(super) fn ask(&mut self, etcd: &Etcd, store: &StoreReader) -> Result<Option<u64>, Interruption> {
        let needs_scan = self.equal_at.is_none_or(|at| at.elapsed() >= self.options.scan_interval);
        if needs_scan {
            // A scan that is due does not wait behind the hashes of compactions.
            self.compactions.clear();
        }
        // An alarm can make the copy refuse a compaction whose hash was noted.
        self.compactions.retain(|own| Some(own.hash_revision) <= store.compacted());
        let can_scan = needs_scan && Instant::now() >= self.next_scan;
        let has_question = can_scan || !self.compactions.is_empty();
        if self.pending_scan.is_some() || !has_question {
            return Ok(None);
        }
        let Some(database) = self.etcd_database() else {
            return Ok(None);
        };
        compare_auth(&database, store)?;
        let Some(own) = self.compactions.front().copied() else {
            return self.scan(etcd, store).map(|()| None);
        };
        if database.header().compact_finished < Some(own.hash_revision) {
            return Ok(None);
        }
        let theirs = etcd.hash(own.hash_revision)?;
        self.compactions.pop_front();
        match theirs.filter(|theirs| theirs.compact_revision == own.compact_revision) {
            Some(theirs) if theirs.hash == own.hash => {
                self.equal_at = Some(Instant::now());
                return Ok(Some(own.hash_revision));
            }
            // The hashes cover different revisions, so they show no difference. That is not worth a large
            // scan.
            None if database.bytes() > CHEAP_SCAN_BYTES => {}
            _ => self.scan_soon(),
        }
        Ok(None)
    }

    /// Asks etcd for the hash of its newest revision, and keeps the response for [`Self::compare`].
    fn scan(&mut self, etcd: &Etcd, store: &StoreReader) -> Result<(), Interruption> {
        let began = Instant::now();
        self.pending_scan = etcd.hash(0)?;
        // Revision 0 stands for the newest one. But if a client has ever compacted at revision 0, etcd
        // responds with the old hash that it has cached for that compaction. The second request names the
        // revision, and so gets a new hash.
        let compacted = store.compacted().map_or(-1, u64::cast_signed);
        if let Some(header) =
            self.pending_scan.take_if(|theirs| theirs.compact_revision < compacted).map(|old| old.header)
        {
            let theirs = etcd.hash(revision_of(header.as_ref()))?;
            self.pending_scan = theirs.map(|theirs| pb::HashKvResponse { header, ..theirs });
        }
        self.next_scan = Instant::now() + SCAN_PAUSE_FACTOR * began.elapsed();
        Ok(())
    }

    /// Makes a scan the next comparison.
    pub(super) fn scan_soon(&mut self) {
        self.compactions.clear();
        self.equal_at = None;
    }

    /// Compares the last scan, once `store` has reached it. Returns the revision at which it has been found
    /// equal.
    pub(super) fn compare(&mut self, etcd: &Etcd, store: &StoreReader) -> Result<Option<u64>, Interruption> {
        let compacted = store.compacted().map_or(-1, u64::cast_signed);
        let is_reached = |theirs: &mut pb::HashKvResponse| {
            let has_revision = store.revision() >= revision_of(theirs.header.as_ref());
            compacted > theirs.compact_revision || (compacted == theirs.compact_revision && has_revision)
        };
        let Some(theirs) =
            self.pending_scan.take_if(is_reached).filter(|theirs| theirs.compact_revision == compacted)
        else {
            return Ok(None);
        };
        let revision = revision_of(theirs.header.as_ref());
        if store.hash_kv(revision.cast_signed())?.hash == theirs.hash {
            (self.equal_at, self.has_differed) = (Some(Instant::now()), false);
            return Ok(Some(revision));
        }
        self.scan_soon();
        if let Some(difference) = differing_key(etcd, store, revision)? {
            return Err(Interruption::Differs(difference));
        }
        // A compaction can disturb etcd's scan. So a difference without a key counts only the second time in
        // a row.
        if !self.has_differed {
            self.has_differed = true;
            return Ok(None);
        }
        Err(Interruption::Differs(format!(
            "revision {revision}: the hashes differ in older versions of keys, or in compacted ones"
        )))
    }

    /// Returns etcd's compact revision, if a scan waits for the copy to reach it.
    pub(super) fn awaited_compaction(&self) -> Option<i64> {
        self.pending_scan.as_ref().map(|theirs| theirs.compact_revision)
    }

    /// Opens etcd's database for its header. A write of etcd's can make that fail.
    fn etcd_database(&self) -> Option<Database> {
        Database::open(&ReadOnlyDisk::new(), &self.options.etcd_database()).ok()
    }
}

/// Fails if etcd and the copy have applied the same changes to their users and roles, with different results.
/// etcd keeps some repeated grants of a permission, where Kelson replaces them.
fn compare_auth(database: &Database, store: &StoreReader) -> Result<(), Interruption> {
    let theirs = &database.header().auth;
    let own = store.auth();
    // Enabling auth does not raise its revision.
    let has_same_changes = (theirs.revision(), theirs.is_enabled()) == (own.revision(), own.is_enabled());
    if has_same_changes && *theirs != *own {
        return Err(Interruption::Stale("etcd has stored a user or role in another way".to_owned()));
    }
    Ok(())
}

/// Describes the first key that differs at `revision`; `None` if none does, or if etcd has compacted it
/// meanwhile.
fn differing_key(etcd: &Etcd, store: &StoreReader, revision: u64) -> Result<Option<String>, Interruption> {
    let mut from = Bytes::from_static(ALL);
    loop {
        let range = Range {
            key: from.clone(),
            range_end: ALL.into(),
            revision: revision.cast_signed(),
            limit: PAGE_KEYS,
            ..Range::default()
        };
        let own = store.view().range(&range)?;
        // etcd counts all keys up to the end of a range, whatever the limit.
        let last = match own.kvs.last() {
            Some(record) if own.more => KeyValue::decode(record),
            _ => None,
        };
        let end = last.map(|last| [last.key, b"\0"].concat());
        let Some(page) = etcd.range(&from, end.as_deref().unwrap_or(ALL), revision, PAGE_KEYS + 1)? else {
            return Ok(None);
        };
        match end {
            _ if own.kvs != page.kvs => return Ok(Some(describe(revision, &own.kvs, &page.kvs))),
            Some(end) => from = end.into(),
            None => return Ok(None),
        }
    }
}
