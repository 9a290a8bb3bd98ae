//! [`Rewind`]: finds the record that each touched key had before its first selected change.
//!
//! A key that this change has created had none. The cluster has the others until it compacts them. Only the
//! [`Rest`] needs a base or a snapshot, and the changes that follow it.

use std::collections::HashMap;
use std::io;
use std::ops::RangeInclusive;
use std::sync::Arc;

use bytes::Bytes;
use kelson_storage::etcd::{KeyFilter, Merge};
use kelson_storage::key_value::KeyValue;

use super::super::cluster::{Batch, Cluster};
use super::super::plan::Values;
use super::tally::{Tally, Touched};

/// Bytes of records after which no more are read from the cluster. They are kept in memory.
const FOUND_BYTES_MAX: usize = 64 * 1024 * 1024;

/// The earlier state of the keys of a [`Tally`].
pub(crate) struct Rewind {
    pub(super) tally: Tally,
    /// The key that the checks need besides those.
    identity_key: Vec<u8>,
    /// The encoded records that the cluster still had.
    found: HashMap<Bytes, Bytes>,
    /// The result of merging the [`Rest`].
    pub merge: Option<Merge>,
}

/// How to get the records that are still unknown.
pub(crate) struct Rest {
    /// The merge must begin at or before the first of these revisions, and run to the last.
    pub revisions: RangeInclusive<u64>,
    pub filter: KeyFilter,
    /// Each key, and its [`Touched::first_version`].
    keys: Vec<(Bytes, (i64, i64))>,
}

impl Rewind {
    pub(super) fn new(tally: Tally, identity_key: Vec<u8>) -> Self {
        Self { tally, identity_key, found: HashMap::new(), merge: None }
    }

    /// Reads what `cluster` still has since its compaction at `compacted`. The changes must be its own. If it
    /// fails, as it does after a further compaction, more is left to [`Self::rest`].
    pub(crate) fn read_cluster(&mut self, cluster: &mut Cluster, compacted: u64) {
        let kept = self.unknown().filter(|(_, touched)| touched.first > compacted);
        let keys: Vec<_> = kept.map(|(key, touched)| (key.clone(), touched.first - 1)).collect();
        let (mut keys, mut bytes) = (&keys[..], 0);
        while !keys.is_empty() && bytes < FOUND_BYTES_MAX {
            let (batch, rest) = keys.split_at(cluster.batch_length(keys.iter().map(|(key, _)| key.len())));
            match cluster.get_at(batch.to_vec()) {
                Ok(Batch::Done(records)) => {
                    for ((key, _), record) in batch.iter().zip(records) {
                        bytes += record.as_ref().map_or(0, |record| record.encoded.len());
                        self.found.extend(record.map(|record| (key.clone(), record.encoded)));
                    }
                    keys = rest;
                }
                Ok(Batch::TooLarge) => {}
                Err(_) => return,
            }
        }
    }

    /// Returns `None` if all records are known.
    pub(crate) fn rest(&self) -> Option<Rest> {
        let firsts: HashMap<_, _> =
            self.unknown().map(|(key, touched)| (key.clone(), touched.first)).collect();
        let (oldest, newest) = firsts.values().min().zip(firsts.values().max())?;
        let revisions = oldest - 1..=newest - 1;
        let identity_key =
            Some(self.identity_key.clone()).filter(|key| !self.tally.keys.contains_key(&key[..]));
        let filter = move |key: &[u8], revision| match firsts.get(key) {
            Some(first) => revision < *first,
            None => identity_key.as_deref() == Some(key),
        };
        let keys = self.unknown().map(|(key, touched)| (key.clone(), touched.first_version)).collect();
        Some(Rest { revisions, filter: Arc::new(filter), keys })
    }

    fn unknown(&self) -> impl Iterator<Item = (&Bytes, &Touched)> {
        let keys = self.tally.keys.iter();
        keys.filter(|(key, touched)| touched.first_version.1 != 1 && !self.found.contains_key(*key))
    }
}

impl Values for Rewind {
    fn record(&self, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        match (self.found.get(key), &self.merge) {
            (Some(record), _) => Ok(Some(record.to_vec())),
            (None, Some(merge)) => merge.get(key),
            (None, None) => Ok(None),
        }
    }
}

impl Rest {
    /// Returns a test of whether a merge in progress has all records already. An update names the version
    /// before it, so a key that had been left alone since the base needs no segment. A deletion does not.
    pub(crate) fn completion(&self) -> impl FnMut(&Merge) -> bool + '_ {
        let has = |merge: &Merge, (key, (create_revision, version)): &(Bytes, (i64, i64))| {
            let record = merge.get(key).ok().flatten().unwrap_or_default();
            KeyValue::decode(&record)
                .is_some_and(|kv| (kv.create_revision, kv.version + 1) == (*create_revision, *version))
        };
        let mut pending = self.keys.iter().peekable();
        move |merge: &Merge| {
            while pending.next_if(|key| has(merge, key)).is_some() {}
            // The merge may have started over since a key was found.
            pending.peek().is_none() && self.keys.iter().all(|key| has(merge, key))
        }
    }
}
