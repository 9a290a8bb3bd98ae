//! Applies puts, range deletions and compactions.

use std::ops::ControlFlow;
use std::sync::Arc;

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
    pub(super) fn check_put(&self, put: &Put) -> Result<(), Rejected> {
        if put.lease != 0 && self.leases.ttl(put.lease).is_none() {
            return Err(Rejected::LeaseNotFound);
        }
        let keeps = put.ignore_value || put.ignore_lease;
        if keeps && !self.index.get(&put.key).is_some_and(|meta| meta.live) {
            return Err(Rejected::KeyNotFound);
        }
        Ok(())
    }

    /// Applies a put that has passed its checks. Returns the previous pair if `responder` reads it inline.
    pub(super) fn put(
        &mut self,
        put: &Put,
        responder: &mut Responder<'_>,
    ) -> Result<Option<bytes::Bytes>, Fault> {
        let mut previous = responder.previous(self, put.prev_kv, &put.key, &bytes::Bytes::new())?;
        self.operations.puts += 1;
        self.put_bytes += (put.key.len() + put.value.len()) as u64;
        let revision = self.next_revision();
        let located = self.key_hints.take(&put.key).and_then(|location| {
            let meta = self.index.view().get_at(location, &put.key)?;
            Some((location, meta))
        });
        let newest = match located {
            Some((_, meta)) => meta,
            None => self.index.get(&put.key),
        };
        let live = newest.filter(|meta| meta.live);
        let before = match live {
            Some(meta) if put.ignore_value => Some(self.record(meta.modified)?),
            _ => None,
        };
        let value = match &before {
            Some(before) => KeyValue::decode(&before.kv).unwrap_or_default().value,
            None => &put.value,
        };
        let former_lease = live.map_or(0, |meta| meta.lease);
        let lease = if put.ignore_lease { former_lease } else { put.lease };
        let create = live.map_or(revision.main, |meta| meta.create);
        let version = live.map_or(1, |meta| meta.version + 1);
        let kv = self.arena.encode(&KeyValue {
            key: &put.key,
            create_revision: create as i64,
            mod_revision: revision.main as i64,
            version: version as i64,
            value,
            lease,
        });
        let meta = KeyMeta {
            create,
            modified: revision,
            version,
            lease,
            bytes: u32::try_from(kv.len()).expect("requests are limited far below 4 GiB"),
            live: true,
        };
        let moved = self.leases.move_key(&put.key, former_lease, lease);
        assert!(moved, "the lease was looked up before");
        let place = located.map(|(location, _)| location);
        self.write(&put.key, place, newest, meta, kv);
        Ok(previous.pop())
    }

    /// Writes the tombstone of a live key.
    pub(super) fn delete(&mut self, key: &[u8], live: KeyMeta) {
        let revision = self.next_revision();
        let kv = self.arena.encode(&KeyValue {
            key,
            mod_revision: revision.main as i64,
            ..KeyValue::default()
        });
        self.leases.move_key(key, live.lease, 0);
        let dead = KeyMeta {
            create: 0,
            modified: revision,
            version: 0,
            lease: 0,
            bytes: u32::try_from(kv.len()).expect("requests are limited far below 4 GiB"),
            live: false,
        };
        self.write(key, None, Some(live), dead, kv);
    }

    /// Sets the compact revision, which makes older revisions unreadable immediately. The checkpointer
    /// deletes their rows in the background.
    pub(super) fn compact(&mut self, revision: i64) -> Result<Applied, Rejected> {
        let never = -1;
        if revision <= self.compacted.map_or(never, |compacted| compacted as i64) {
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

    /// Records `meta` and `kv` as the newest version of `key` in the hash, history, index, overlay and
    /// events. `place` is the key's position in the index, if it is known.
    fn write(
        &mut self,
        key: &[u8],
        place: Option<Location>,
        former: Option<KeyMeta>,
        meta: KeyMeta,
        kv: bytes::Bytes,
    ) {
        let previous = former.map(|meta| meta.modified);
        let live = former.filter(|meta| meta.live);
        self.hash.add_record(&kv);
        self.hash.replace_key(key, live.as_ref(), Some(&meta));
        if meta.live {
            self.history.push(meta.modified, previous);
        } else {
            self.history.push_deletion(meta.modified, previous);
        }
        if live.is_some() != meta.live {
            self.live_changes.push(meta.modified.main, key, meta.live);
        }
        match place {
            Some(place) => self.index.insert_at(place, key, meta),
            None => {
                self.index.insert(key, meta);
            }
        }
        let key = kv.slice(key_span(&kv).expect("a record starts with its key"));
        let row = Row {
            tombstone: !meta.live,
            previous,
            kv: kv.clone(),
        };
        self.overlay.push(meta.modified, Arc::new(row));
        if self.events.is_empty() {
            // Most requests change one key, and the ring keeps this for long: no room for three more.
            self.events.reserve_exact(1);
        }
        self.events.push(Event {
            kind: if meta.live {
                EventKind::Put
            } else {
                EventKind::Delete
            },
            revision: meta.modified,
            key,
            kv,
            previous: live.map(|meta| meta.modified),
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
            // A delete that deleted nothing takes a revision.
            self.revision += 1;
        }
        let (mut left, mut last) = (count, None::<Box<[u8]>>);
        while left > 0 {
            let rest = last
                .as_deref()
                .map_or(span, |last| Span::of(last, &delete.range_end));
            let keys = self.scan(|root, _| first_live_keys(root, rest));
            assert!(!keys.is_empty(), "the index has counted {left} more keys");
            left -= keys.len() as u64;
            for (key, meta) in keys {
                self.delete(&key, meta);
                self.wrote();
                last = Some(key);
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
        if keys.len() < DELETION_BATCH_KEYS {
            ControlFlow::Continue(())
        } else {
            ControlFlow::Break(())
        }
    });
    keys
}
