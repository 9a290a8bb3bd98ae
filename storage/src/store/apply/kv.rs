//! Applies puts, range deletions and compactions.
//!
//! A put or a deletion never changes a stored row. It adds a row at the next revision, and points the index
//! at that row. This file has two names for what the index held for a key before the change:
//!
//! * `old` is the key's newest entry. It can be a tombstone, until a compaction removes that. The new row
//!   links to it, so that reads at past revisions can walk back.
//! * `old_live` is the same entry if it is not a tombstone. Only that is visible to clients, for example as
//!   `prev_kv`.

use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;

use super::guard::Applying;
use crate::command::{DeleteRange, Put};
use crate::error::{Fault, Rejected};
use crate::key_value::{KeyValue, key_span};
use crate::mutant;
use crate::mvcc::index::{IndexRoot, KeyMeta, Location};
use crate::mvcc::range::Span;
use crate::revision::Revision;
use crate::store::outcome::{Applied, Deleted, Event, EventKind};
use crate::store::response::Responder;
use crate::store::state::State;
use crate::tables::Row;

/// Number of keys that a range deletion copies from the index at a time.
const DELETION_BATCH_KEYS: usize = if cfg!(test) { 3 } else { 4096 };

impl State {
    /// Rejects a put whose lease does not exist, or that keeps the value or the lease of a key that does not
    /// exist.
    pub(super) fn check_put(&self, put: &Put) -> Result<(), Rejected> {
        if put.lease != 0 && self.leases.ttl(put.lease).is_none() {
            return Err(Rejected::LeaseNotFound);
        }
        let needs_key = put.ignore_value || put.ignore_lease;
        if needs_key && !self.index.get(&put.key).is_some_and(|meta| meta.live) {
            return Err(Rejected::KeyNotFound);
        }
        Ok(())
    }

    /// Applies a put that has passed its checks. Returns the response's `prev_kv` if `responder` reads that
    /// inline.
    pub(super) fn put(&mut self, put: &Put, responder: &mut Responder<'_>) -> Result<Option<Bytes>, Fault> {
        let mut prev_kvs = responder.previous(self, put.prev_kv, &put.key, &Bytes::new())?;
        self.operations.puts += 1;
        self.put_bytes += (put.key.len() + put.value.len()) as u64;
        let revision = self.next_revision();
        let (old, location) = self.look_up_for_put(&put.key);
        let old_live = old.filter(|meta| meta.live);
        let row_with_value = match old_live {
            Some(meta) if put.ignore_value => Some(self.record(meta.modified)?),
            _ => None,
        };
        let value = match &row_with_value {
            Some(row) => KeyValue::decode(&row.kv).unwrap_or_default().value,
            None => &put.value,
        };
        let old_lease = old_live.map_or(0, |meta| meta.lease);
        let lease = if put.ignore_lease { old_lease } else { put.lease };
        let create = old_live.map_or(revision.main, |meta| meta.create);
        let version = old_live.map_or(1, |meta| meta.version + 1);
        let kv = self.arena.encode(&KeyValue {
            key: &put.key,
            create_revision: create as i64,
            mod_revision: revision.main as i64,
            version: version as i64,
            value,
            lease,
        });
        let new = KeyMeta {
            create,
            modified: revision,
            version,
            lease,
            bytes: u32::try_from(kv.len()).expect("requests are limited far below 4 GiB"),
            live: true,
        };
        let lease_exists = self.leases.move_key(&put.key, old_lease, lease);
        assert!(lease_exists, "the put's checks have found its lease");
        responder.before_change(self, revision, old);
        self.write(&put.key, location, old, new, kv);
        Ok(prev_kvs.pop())
    }

    /// Returns the newest entry of `key`. If the key's hint is still valid, it also returns the key's
    /// location in the index, which saves the insertion a second descent.
    fn look_up_for_put(&mut self, key: &[u8]) -> (Option<KeyMeta>, Option<Location>) {
        if let Some(location) = self.key_hints.take(key)
            && let Some(old) = self.index.view().get_at(location, key)
        {
            return (old, Some(location));
        }
        (self.index.get(key), None)
    }

    /// Writes the tombstone of a live key, and detaches the key from its lease.
    pub(super) fn delete(&mut self, key: &[u8], old_live: KeyMeta) {
        let revision = self.next_revision();
        let kv =
            self.arena.encode(&KeyValue { key, mod_revision: revision.main as i64, ..KeyValue::default() });
        self.leases.move_key(key, old_live.lease, 0);
        let tombstone = KeyMeta {
            create: 0,
            modified: revision,
            version: 0,
            lease: 0,
            bytes: u32::try_from(kv.len()).expect("requests are limited far below 4 GiB"),
            live: false,
        };
        self.write(key, None, Some(old_live), tombstone, kv);
    }

    /// Sets the compact revision, which makes older revisions unreadable immediately. The checkpointer
    /// deletes their rows in the background.
    pub(super) fn compact(&mut self, revision: i64) -> Result<Applied, Rejected> {
        // As in etcd, a store that was never compacted counts as compacted at -1, so it accepts revision 0.
        if revision <= self.compacted.map_or(-1, |compacted| compacted as i64) {
            return Err(Rejected::Compacted);
        }
        let revision = u64::try_from(revision).expect("-1 and below are compacted");
        if revision > self.revision {
            return Err(Rejected::FutureRevision);
        }
        crate::fail_point!("compactBeforeCommitScheduledCompact");
        self.hash.replace_compacted(self.compacted, Some(revision));
        self.compaction_hashes.scheduled(self.compacted, revision);
        self.compacted = Some(revision);
        crate::fail_point!("compactAfterCommitScheduledCompact");
        Ok(Applied::Compact)
    }

    /// Loads the record of a live key from the overlay or the database.
    fn record(&self, revision: Revision) -> Result<Arc<Row>, Fault> {
        if let Some(row) = self.overlay.get(revision) {
            return Ok(Arc::clone(row));
        }
        let row = self.tables.read(revision)?;
        row.map(Arc::new).ok_or_else(|| self.row_missing(revision))
    }

    /// Makes `new`, with the encoded pair `kv`, the newest entry of `key`. `location` is the key's place in
    /// the index, if known.
    ///
    /// This is the only place where a key changes. It updates the rolling hash that members compare, the
    /// history for reads at past revisions, the index, the overlay of rows that await a checkpoint, and the
    /// events for watchers.
    fn write(
        &mut self,
        key: &[u8],
        location: Option<Location>,
        old: Option<KeyMeta>,
        new: KeyMeta,
        kv: Bytes,
    ) {
        let old_revision = old.map(|meta| meta.modified);
        let old_live = old.filter(|meta| meta.live);
        self.hash.add_record(&kv);
        self.hash.replace_key(key, old_live.as_ref(), Some(&new));
        if new.live {
            self.history.push(new.modified, old_revision);
        } else {
            self.history.push_deletion(new.modified, old_revision);
        }
        let is_created_or_deleted = old_live.is_some() != new.live;
        if is_created_or_deleted {
            self.live_changes.push(new.modified.main, key, new.live);
        }
        match location {
            Some(location) => self.index.insert_at(location, key, new),
            None => {
                self.index.insert(key, new);
            }
        }
        // The event's key is a slice of `kv`. A slice of the command would keep its whole log entry in
        // memory.
        let key = kv.slice(key_span(&kv).expect("a record starts with its key"));
        let row = Row { tombstone: !new.live, previous: old_revision, kv: kv.clone() };
        self.overlay.push(new.modified, Arc::new(row));
        if self.events.is_empty() {
            // Most requests change one key. A plain push would allocate room for four events, which the event
            // ring would keep.
            self.events.reserve_exact(1);
        }
        self.events.push(Event {
            kind: if new.live { EventKind::Put } else { EventKind::Delete },
            revision: new.modified,
            key,
            kv,
            previous: old_live.map(|meta| meta.modified),
        });
    }
}

impl Applying<'_> {
    /// Deletes the live keys of a range, in key order.
    pub(super) fn delete_range(
        &mut self,
        delete: &DeleteRange,
        responder: &mut Responder<'_>,
    ) -> Result<Deleted, Fault> {
        self.operations.deletes += 1;
        let span = Span::of(&delete.key, &delete.range_end);
        let count = span.count(self.index.view());
        let deleted = Deleted {
            deleted: count,
            prev_kvs: responder.previous(self, delete.prev_kv, &delete.key, &delete.range_end)?,
        };
        // Mutant: a delete that matches no key takes a revision.
        if mutant!("empty-delete-revision") && count == 0 {
            self.revision += 1;
        }
        // The index cannot change during a scan, so the keys are copied from it in batches.
        let (mut keys_left, mut last_deleted) = (count, None::<Box<[u8]>>);
        while keys_left > 0 {
            let rest = last_deleted.as_deref().map_or(span, |key| Span::of(key, &delete.range_end));
            let keys = self.scan(|root, _| first_live_keys(root, rest));
            assert!(!keys.is_empty(), "the index has counted {keys_left} more keys");
            keys_left -= keys.len() as u64;
            for (key, meta) in keys {
                responder.before_change(self, self.next_revision(), Some(meta));
                self.delete(&key, meta);
                self.wrote();
                last_deleted = Some(key);
            }
        }
        Ok(deleted)
    }
}

/// Returns the first [`DELETION_BATCH_KEYS`] live keys of `span`.
fn first_live_keys(root: &IndexRoot, span: Span<'_>) -> Vec<(Box<[u8]>, KeyMeta)> {
    let mut keys = Vec::new();
    span.for_each(root, |key, meta| {
        if meta.live {
            keys.push((key.into(), *meta));
        }
        if keys.len() < DELETION_BATCH_KEYS { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    });
    keys
}
