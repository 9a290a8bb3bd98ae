//! [`Merge`]: builds the state at a point in time from a snapshot and the archived records that follow it.
//!
//! A record has the results of a command, not the command itself. Nothing is executed again, so the result
//! does not depend on the current time, and no lease expires during the merge. Each record is checked against
//! the state, so a missing or repeated record is an error instead of a wrong result.
//!
//! The result is compacted at its revision. It keeps that revision's deletions, from which `etcdutl` takes
//! the revision.

mod spool;

use std::collections::{BTreeMap, HashMap};
use std::fs::File;
use std::io::{self, Write};

use aws_lc_rs::digest;

use self::spool::{Place, Spool};
use super::buckets::{self, Hashing, Purpose};
use super::database::Database;
use super::export::DIGEST_BYTES;
use super::origin::Origin;
use super::schema;
use crate::archive::{AlarmRecord, Cause, InvalidSegment, Record};
use crate::auth::Auth;
use crate::bbolt::{Layout, Writer};
use crate::error::Fault;
use crate::key_value::KeyValue;
use crate::revision::{LogPosition, Revision};

/// Why a merge failed. The [`Merge`] must not be used after an error.
#[derive(Debug, thiserror::Error)]
pub enum MergeError {
    /// The snapshot cannot be read.
    #[error(transparent)]
    Snapshot(#[from] Fault),
    /// A record does not fit the state.
    #[error(transparent)]
    Record(#[from] InvalidSegment),
    /// The scratch file or the output failed.
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// Selects the changes that a merge keeps, by their key and main revision. Once it has refused a change, it
/// must refuse all later ones of that key, which then stays as it was.
pub type KeyFilter = std::sync::Arc<dyn Fn(&[u8], u64) -> bool + Send + Sync>;

/// The newest record of a live key.
struct Live {
    revision: Revision,
    version: i64,
    place: Place,
}

/// The state of a cluster at one moment, without its history. It needs memory for each live key, and keeps
/// their values in a scratch file.
pub struct Merge {
    filter: KeyFilter,
    keys: HashMap<Box<[u8]>, Live>,
    /// The deletions of the current revision. etcd takes a snapshot's revision from its last row, so the
    /// written snapshot must include them.
    tombstones: Vec<(Revision, Vec<u8>)>,
    spool: Spool,
    /// The granted TTL of each lease, by its id as bbolt orders it.
    leases: BTreeMap<u64, i64>,
    alarms: Vec<AlarmRecord>,
    auth: Auth,
    /// The position of the snapshot. Records up to it are skipped.
    base: LogPosition,
    /// The id of the snapshot's history, if it names one.
    history_id: Option<u64>,
    index: u64,
    revision: u64,
}

impl Merge {
    /// Loads the keys of `snapshot` that `filter` selects, and reports the bytes read so far to `progress`.
    /// `scratch` is an empty file.
    pub fn new(
        snapshot: &Database,
        scratch: File,
        filter: KeyFilter,
        progress: &mut dyn FnMut(u64),
    ) -> Result<Self, MergeError> {
        Self::load(snapshot, u64::MAX, scratch, filter, progress)
    }

    /// As [`Merge::new`], with the keys as they were at `revision`. A snapshot has no history of its leases,
    /// alarms, users and roles, so those and the log position are the snapshot's own.
    ///
    /// # Errors
    /// [`Fault::Unusable`] with the range of revisions that exist, if `revision` is outside it.
    pub fn at_revision(
        snapshot: &Database,
        revision: u64,
        scratch: File,
        filter: KeyFilter,
        progress: &mut dyn FnMut(u64),
    ) -> Result<Self, MergeError> {
        let (oldest, newest) = (snapshot.header().compacted.unwrap_or(0).max(1), snapshot.newest()?.0);
        if !(oldest..=newest).contains(&revision) {
            let why = if (1..oldest).contains(&revision) { "has been compacted" } else { "does not exist" };
            let what = format!("revision {revision} {why}; this snapshot has revisions {oldest} to {newest}");
            return Err(snapshot.unusable(what).into());
        }
        Self::load(snapshot, revision, scratch, filter, progress)
    }

    /// Loads the changes up to and including the revision `last`.
    fn load(
        snapshot: &Database,
        last: u64,
        scratch: File,
        filter: KeyFilter,
        progress: &mut dyn FnMut(u64),
    ) -> Result<Self, MergeError> {
        let header = snapshot.header();
        let leases = snapshot.leases()?.into_iter();
        let mut merge = Self {
            filter,
            keys: HashMap::new(),
            tombstones: Vec::new(),
            spool: Spool::new(scratch),
            leases: leases.map(|(id, ttl)| (id.cast_unsigned(), ttl)).collect(),
            alarms: header.alarm_records(),
            auth: header.auth.clone(),
            base: header.position(),
            history_id: header.origin.as_ref().and_then(|origin| origin.history_id),
            index: header.consistent_index,
            revision: 1,
        };
        let mut changes = snapshot.changes();
        while let Some(change) = changes.next_change()?
            && change.revision.main <= last
        {
            merge.advance(change.revision.main);
            merge.write(change.revision, &change.kv(), &change.encoded)?;
            progress(changes.bytes_read());
        }
        merge.advance(changes.newest().max(header.compacted.unwrap_or(0)).min(last));
        Ok(merge)
    }

    /// The log index of the snapshot.
    pub fn base_index(&self) -> u64 {
        self.base.index
    }

    /// The main revision.
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// The number of live keys.
    pub fn key_count(&self) -> usize {
        self.keys.len()
    }

    /// Returns the encoded `mvccpb.KeyValue` of `key`, if it is live.
    pub fn get(&self, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        self.keys.get(key).map(|live| self.spool.read(live.place)).transpose()
    }

    /// Returns the encoded `mvccpb.KeyValue` of each live key, in revision order.
    pub fn records(&self) -> impl Iterator<Item = io::Result<Vec<u8>>> {
        self.rows().into_iter().filter_map(|(_, row)| Some(self.spool.read(row.ok()?)))
    }

    /// Applies the next record, unless the snapshot has it already.
    pub fn apply(&mut self, record: &Record) -> Result<(), MergeError> {
        if record.index <= self.base.index {
            return Ok(());
        }
        let misfit = || InvalidSegment("a record does not continue the state before it");
        if record.revision != self.revision + u64::from(!record.kvs.is_empty()) {
            return Err(misfit().into());
        }
        self.advance(record.revision);
        self.index = record.index;
        for (sub, encoded) in (0..).zip(&record.kvs) {
            let kv = KeyValue::decode(encoded).filter(|kv| !kv.key.is_empty());
            let kv = kv.ok_or_else(misfit)?;
            // Each put must raise its key's version by one, and a deletion (version 0) needs a live key. That
            // cannot be checked for a key that the filter excludes.
            let before = self.keys.get(kv.key).map_or(0, |live| live.version);
            let continues =
                if kv.version == 0 { before != 0 } else { Some(kv.version) == before.checked_add(1) };
            if !continues && (self.filter)(kv.key, record.revision) {
                return Err(misfit().into());
            }
            self.write(Revision::new(record.revision, sub), &kv, encoded)?;
        }
        let lease = record.lease.cast_unsigned();
        let fits = match record.cause() {
            Cause::LeaseGrant => self.leases.insert(lease, record.ttl).is_none(),
            Cause::LeaseRevoke | Cause::LeaseExpiry => self.leases.remove(&lease).is_some(),
            Cause::Alarms => {
                self.alarms.clone_from(&record.alarms);
                self.alarms.iter().all(|alarm| (1..=2).contains(&alarm.kind))
            }
            Cause::Auth => Auth::decode(&record.auth).map(|auth| self.auth = auth).is_some(),
            Cause::Header | Cause::Put | Cause::Delete | Cause::Txn => true,
        };
        Ok(fits.then_some(()).ok_or_else(misfit)?)
    }

    /// Returns the size of the snapshot that [`Merge::write_snapshot`] writes, with its digest.
    pub fn snapshot_bytes(&self) -> io::Result<u64> {
        Ok(self.measure(self.index)?.bytes() + DIGEST_BYTES)
    }

    /// Writes the state as a snapshot that is compacted at its revision. Every lease has its full TTL.
    pub fn write_snapshot(&self, output: &mut dyn Write) -> io::Result<()> {
        self.write_at(self.index, output)
    }

    /// Returns a SHA-256 digest of the revision, keys, leases, alarms, users and roles.
    pub fn digest(&self) -> io::Result<Vec<u8>> {
        struct Digest(digest::Context);
        impl Write for Digest {
            fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
                self.0.update(bytes);
                Ok(bytes.len())
            }
            fn flush(&mut self) -> io::Result<()> {
                Ok(())
            }
        }
        let mut output = Digest(digest::Context::new(&digest::SHA256));
        self.write_at(0, &mut output)?;
        Ok(output.0.finish().as_ref().to_vec())
    }

    fn advance(&mut self, revision: u64) {
        if revision > self.revision {
            self.revision = revision;
            self.tombstones.clear();
        }
    }

    fn write(&mut self, revision: Revision, kv: &KeyValue<'_>, encoded: &[u8]) -> io::Result<()> {
        if !(self.filter)(kv.key, revision.main) {
            return Ok(());
        }
        let old = if kv.version == 0 {
            let key_alone = KeyValue { key: kv.key, ..KeyValue::default() };
            self.tombstones.push((revision, key_alone.to_bytes().into()));
            self.keys.remove(kv.key)
        } else {
            let live = Live { revision, version: kv.version, place: self.spool.push(encoded)? };
            match self.keys.get_mut(kv.key) {
                Some(known) => Some(std::mem::replace(known, live)),
                None => self.keys.insert(kv.key.into(), live),
            }
        };
        if let Some(old) = old {
            self.spool.release(old.place);
        }
        self.spool.tidy(self.keys.values_mut().map(|live| &mut live.place))
    }

    /// Returns all rows in revision order: `Ok` with the place of a live record in the scratch file, or `Err`
    /// with the content of a tombstone.
    fn rows(&self) -> Vec<(Revision, Result<Place, &[u8]>)> {
        let live = self.keys.values().map(|live| (live.revision, Ok(live.place)));
        let dead = self.tombstones.iter().map(|(revision, row)| (*revision, Err(&row[..])));
        let mut rows: Vec<_> = live.chain(dead).collect();
        rows.sort_unstable_by_key(|(revision, _)| *revision);
        rows
    }

    fn measure(&self, index: u64) -> io::Result<Layout> {
        self.write_buckets(Writer::measure(), index, |place| Ok(vec![0; place.bytes]))
    }

    /// Writes a snapshot that claims the log position `index`. With 0, the term and the history id are left
    /// out too.
    fn write_at(&self, index: u64, output: &mut dyn Write) -> io::Result<()> {
        let mut hashing = Hashing::new(output);
        let writer = Writer::new(&mut hashing, self.measure(index)?)?;
        self.write_buckets(writer, index, |place| self.spool.read(place))?;
        hashing.finish()
    }

    fn write_buckets(
        &self,
        mut writer: Writer<impl Write>,
        index: u64,
        read: impl Fn(Place) -> io::Result<Vec<u8>>,
    ) -> io::Result<Layout> {
        buckets::write_first(&mut writer, &self.alarms, &self.auth)?;
        let (rows, mut key) = (self.rows(), Vec::new());
        for (revision, row) in &rows {
            schema::encode_revision(*revision, row.is_err(), &mut key);
            match row {
                Ok(place) => writer.put(&key, &read(*place)?)?,
                Err(tombstone) => writer.put(&key, tombstone)?,
            }
        }
        let compacted = Some(self.revision).filter(|revision| *revision > 1);
        if let Some(main) = compacted.filter(|main| rows.last().is_none_or(|(last, _)| last.main < *main)) {
            // No row has the current revision, as after a restore that raised it. etcd needs a row to learn
            // the revision, so write an empty one.
            schema::encode_revision(Revision::new(main, 0), false, &mut key);
            writer.put(&key, &[])?;
        }
        writer.end_bucket(schema::KEY)?;
        buckets::write_leases(&mut writer, &self.leases)?;
        let mut origin = Origin::default();
        if index != 0 {
            (origin.position, origin.history_id) = (LogPosition { index, ..self.base }, self.history_id);
        }
        buckets::write_last(&mut writer, &Purpose::Snapshot(origin), compacted, compacted)?;
        writer.finish()
    }
}
