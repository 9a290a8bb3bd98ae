//! [`Database`]: an etcd snapshot or `member/snap/db`, opened read-only. Everything that it returns has been
//! validated.
//!
//! Only bbolt's meta pages have checksums. So the revisions above the compact revision must have no gap, and
//! each key's versions must follow each other. Without a snapshot's digest, a corrupt value remains
//! undetectable.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use aws_lc_rs::digest;
use bytes::Bytes;
use prost::Message;

use super::export::DIGEST_BYTES;
use super::origin::Origin;
use super::schema::{self, STORAGE_VERSION};
use crate::archive::AlarmRecord;
use crate::auth::record::{AuthRecord, RoleRecord, UserRecord};
use crate::auth::{Auth, STATE_BYTES_MAX};
use crate::bbolt::{Bucket, Cursor, Reader};
use crate::command::AlarmKind;
use crate::disk::{Disk, DiskFile};
use crate::error::{Denied, Fault};
use crate::key_value::KeyValue;
use crate::limits::LEASE_TTL_SECONDS_MAX;
use crate::revision::{LogPosition, Revision};

/// A file has a digest if its length is `DIGEST_BYTES` more than a multiple of this. Source: etcd's
/// `hasChecksum`.
const DIGEST_ALIGNMENT: u64 = 512;

/// Bytes that are read at a time for the digest.
const READ_BYTES: usize = 256 * 1024;

/// The small buckets of a database.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Header {
    /// The index of the last applied log entry.
    pub consistent_index: u64,
    /// The term of that entry; `None` before etcd 3.5, and in a snapshot that has an `origin`.
    pub term: Option<u64>,
    /// The storage version; `None` before etcd 3.6, and in a snapshot that has an `origin`.
    pub storage_version: Option<String>,
    /// The major and minor version that the members agreed on; `None` until they have.
    pub cluster_version: Option<(u32, u32)>,
    /// The compact revision.
    pub compacted: Option<u64>,
    /// The newest compaction that has deleted its rows; at most `compacted`.
    pub compact_finished: Option<u64>,
    /// Each member as JSON.
    pub members: Vec<Vec<u8>>,
    /// The sorted ids of removed members.
    pub removed_members: Vec<u64>,
    /// Raft's view of the membership as JSON; `None` before etcd 3.5.
    pub conf_state: Option<Vec<u8>>,
    /// The active alarms, ordered by member and kind.
    pub alarms: Vec<(u64, AlarmKind)>,
    /// The users and roles, and whether auth is enabled.
    pub auth: Auth,
    /// What Kelson adds to its snapshots; `None` in etcd's files, and in those of Kelson 0.3.0 and older.
    pub origin: Option<Origin>,
}

impl Header {
    /// The position of the last applied log entry. Its term is 0 if the file has none.
    pub fn position(&self) -> LogPosition {
        let own = self.origin.as_ref().map(|origin| origin.position.term);
        LogPosition { term: own.or(self.term).unwrap_or(0), index: self.consistent_index }
    }

    pub(super) fn alarm_records(&self) -> Vec<AlarmRecord> {
        AlarmRecord::of_snapshot(&self.alarms, &Default::default())
    }
}

/// An open etcd database.
#[derive(Debug)]
pub struct Database {
    file: Arc<dyn DiskFile>,
    path: PathBuf,
    file_bytes: u64,
    reader: Reader,
    buckets: Vec<Bucket>,
    header: Header,
}

impl Database {
    /// Opens the file at `path` and reads its [`Header`]. It is never written to.
    ///
    /// # Errors
    /// [`Fault::Unusable`] if it is not etcd's, or is of a newer etcd; [`Fault::Damaged`]; [`Fault::Io`].
    pub fn open(disk: &dyn Disk, path: &Path) -> Result<Self, Fault> {
        let file = disk.open(path, false).map_err(|error| Fault::io("open", path, error))?;
        let file_bytes = file.length().map_err(|error| Fault::io("read", path, error))?;
        let reader = Reader::open(Arc::clone(&file), path)?;
        let mut database = Self {
            buckets: reader.buckets()?,
            file,
            path: path.to_owned(),
            file_bytes,
            reader,
            header: Header::default(),
        };
        if database.bucket(schema::KEY).is_none() || database.bucket(schema::META).is_none() {
            return Err(database.unusable("a bbolt file, but not etcd's: it has no key or meta bucket"));
        }
        // The small buckets that nothing else reads must be intact too.
        for bucket in
            database.buckets.iter().filter(|bucket| ![schema::KEY, schema::LEASE].contains(&bucket.name()))
        {
            database.for_each(bucket.name(), |_, _| Some(()))?;
        }
        database.header = database.read_header()?;
        Ok(database)
    }

    /// The small buckets.
    pub fn header(&self) -> &Header {
        &self.header
    }

    /// Gives the users in the header their passwords in `later`, as [`Auth::with_passwords_of`] does. An
    /// import and a [copy](super::write_copy) have those passwords. The file is not changed.
    pub fn take_passwords(&mut self, later: &Auth) {
        self.header.auth = self.header.auth.with_passwords_of(later);
    }

    /// The size of the database in bytes, without the digest and any preallocated space.
    pub fn bytes(&self) -> u64 {
        self.reader.bytes()
    }

    /// Whether the file ends with a digest. A snapshot does, and a copy of `member/snap/db` does not.
    pub fn has_digest(&self) -> bool {
        self.file_bytes % DIGEST_ALIGNMENT == DIGEST_BYTES
    }

    /// Verifies the file's digest, and reports the bytes read so far to `progress`.
    ///
    /// # Errors
    /// [`Fault::Damaged`] if the digest is missing or wrong, and [`Fault::Io`].
    pub fn verify_digest(&self, progress: &mut dyn FnMut(u64)) -> Result<(), Fault> {
        if !self.has_digest() {
            return Err(Fault::damaged(&self.path, self.file_bytes, "the SHA-256 digest is missing"));
        }
        let failed = |error: io::Error| Fault::io("read", &self.path, error);
        let end = self.file_bytes - DIGEST_BYTES;
        let mut context = digest::Context::new(&digest::SHA256);
        let mut buffer = vec![0; READ_BYTES];
        for offset in (0..end).step_by(READ_BYTES) {
            let part = &mut buffer[..(end - offset).min(READ_BYTES as u64) as usize];
            self.file.read_exact_at(part, offset).map_err(failed)?;
            context.update(part);
            progress(offset + part.len() as u64);
        }
        let mut stored = [0; DIGEST_BYTES as usize];
        self.file.read_exact_at(&mut stored, end).map_err(failed)?;
        if context.finish().as_ref() != stored {
            return Err(Fault::damaged(&self.path, end, "the SHA-256 digest does not match the content"));
        }
        Ok(())
    }

    /// Returns the granted TTL of each lease by id, in seconds.
    pub fn leases(&self) -> Result<BTreeMap<i64, i64>, Fault> {
        let mut leases = BTreeMap::new();
        self.for_each(schema::LEASE, |key, value| {
            let lease = schema::Lease::decode(value).ok()?;
            leases.insert(lease.id, lease.ttl);
            let is_valid = lease.id != 0 && (0..=LEASE_TTL_SECONDS_MAX).contains(&lease.ttl);
            (is_valid && key == lease.id.to_be_bytes()).then_some(())
        })?;
        Ok(leases)
    }

    /// Returns the remaining TTL of each lease that has a checkpoint below its granted TTL, in seconds.
    pub(super) fn lease_checkpoints(&self) -> Result<BTreeMap<i64, i64>, Fault> {
        let mut checkpoints = BTreeMap::new();
        self.for_each(schema::LEASE, |_, value| {
            let lease = schema::Lease::decode(value).ok()?;
            if (1..lease.ttl).contains(&lease.remaining_ttl) {
                checkpoints.insert(lease.id, lease.remaining_ttl);
            }
            Some(())
        })?;
        Ok(checkpoints)
    }

    /// Returns the rows of the key history, in revision order.
    pub fn changes(&self) -> Changes<'_> {
        Changes {
            cursor: self.reader.cursor(self.bucket(schema::KEY).expect("checked by open")),
            newest: None,
            bump_row: None,
        }
    }

    /// Returns the main revision of the database and its newest change, by reading only the last rows. There
    /// is no change if a revision bump or a compaction has left none among them.
    ///
    /// # Errors
    /// As for [`Changes::next_change`].
    pub fn newest(&self) -> Result<(u64, Option<Change>), Fault> {
        let mut changes = Changes {
            cursor: self.reader.last_leaf(self.bucket(schema::KEY).expect("checked by open"))?,
            ..self.changes()
        };
        let mut newest = None;
        while let Some(change) = changes.next_change()? {
            newest = Some(change);
        }
        let revision = changes.newest().max(self.header.compacted.unwrap_or(0)).max(1);
        Ok((revision, newest))
    }

    /// Returns the name of each bucket and a cursor over it, ordered by name.
    pub(super) fn cursors(&self) -> impl Iterator<Item = (&[u8], Cursor<'_>)> {
        self.buckets.iter().map(|bucket| (bucket.name(), self.reader.cursor(bucket)))
    }

    /// Returns the file, and its name in errors.
    pub(super) fn file(&self) -> (Arc<dyn DiskFile>, &Path) {
        (Arc::clone(&self.file), &self.path)
    }

    /// Returns a fault that says why this file cannot be used.
    pub(super) fn unusable(&self, what: impl Into<String>) -> Fault {
        Fault::Unusable { path: self.path.clone(), what: what.into() }
    }

    fn bucket(&self, name: &[u8]) -> Option<&Bucket> {
        self.buckets.iter().find(|bucket| bucket.name() == name)
    }

    /// Passes each pair of a bucket to `decode`, which returns `None` for an invalid one. A missing bucket
    /// counts as empty.
    fn for_each(&self, name: &[u8], mut decode: impl FnMut(&[u8], &[u8]) -> Option<()>) -> Result<(), Fault> {
        let Some(bucket) = self.bucket(name) else {
            return Ok(());
        };
        let mut cursor = self.reader.cursor(bucket);
        while let Some((key, value)) = cursor.next_pair()? {
            decode(&key, &value).ok_or_else(|| {
                cursor.damaged(format!("the {} bucket has an invalid record", name.escape_ascii()))
            })?;
        }
        Ok(())
    }

    fn read_header(&self) -> Result<Header, Fault> {
        let mut header = Header::default();
        self.for_each(schema::META, |key, value| read_meta(&mut header, key, value))?;
        header.compacted = header.compacted.max(header.compact_finished);
        if let Some(version) = &header.storage_version
            && schema::decode_version(version.as_bytes()) > schema::decode_version(STORAGE_VERSION.as_bytes())
        {
            return Err(self.unusable(format!(
                "storage version {version} is newer than {STORAGE_VERSION}, the newest that this release reads"
            )));
        }
        self.for_each(schema::CLUSTER, |key, value| {
            if key == schema::CLUSTER_VERSION {
                header.cluster_version = schema::decode_version(value);
            }
            Some(())
        })?;
        self.for_each(schema::MEMBERS, |_, value| {
            header.members.push(value.to_vec());
            Some(())
        })?;
        self.for_each(schema::MEMBERS_REMOVED, |key, _| {
            header.removed_members.push(schema::decode_member_id(key)?);
            Some(())
        })?;
        self.for_each(schema::ALARM, |key, _| {
            let alarm = AlarmRecord::decode(key).ok()?;
            let kind = *schema::ALARM_KINDS.get(usize::try_from(alarm.kind).ok()?)?;
            header.alarms.extend((kind != AlarmKind::None).then_some((alarm.member, kind)));
            Some(())
        })?;
        // etcd keeps unknown keys, so a restored etcd and its snapshots have that of the file which it was
        // restored from.
        let is_etcds = header.cluster_version.is_some() || header.term.is_some();
        let index = header.consistent_index;
        header.origin.take_if(|origin| is_etcds || origin.position.index != index);
        header.auth = self.read_auth()?;
        header.removed_members.sort_unstable();
        header.removed_members.dedup();
        header.alarms.sort_unstable();
        header.alarms.dedup();
        Ok(header)
    }

    fn read_auth(&self) -> Result<Auth, Fault> {
        let mut record = AuthRecord::default();
        self.for_each(schema::AUTH, |key, value| {
            match (key, value) {
                (schema::AUTH_ENABLED, [flag @ (0 | 1)]) => record.enabled = *flag == 1,
                (schema::AUTH_ENABLED, _) => return None,
                (schema::AUTH_REVISION, _) => record.revision = schema::decode_counter(value)?,
                _ => {}
            }
            Some(())
        })?;
        let mut bytes = 0;
        let mut fits = |value: &[u8]| {
            bytes += value.len();
            bytes <= STATE_BYTES_MAX
        };
        self.for_each(schema::AUTH_USERS, |key, value| {
            let user = UserRecord::decode(value).ok().filter(|user| user.name.as_bytes() == key)?;
            record.users.extend(fits(value).then_some(user));
            Some(())
        })?;
        self.for_each(schema::AUTH_ROLES, |key, value| {
            let role = RoleRecord::decode(value).ok().filter(|role| role.name.as_bytes() == key)?;
            record.roles.extend(fits(value).then_some(role));
            Some(())
        })?;
        if !fits(&[]) {
            return Err(self.unusable(format!("{}; delete some in etcd first", Denied::TooLarge)));
        }
        Auth::from_record(record).ok_or_else(|| {
            let what = "auth is enabled without a root user, or a name is invalid";
            Fault::damaged(&self.path, 0, what)
        })
    }
}

fn read_meta(header: &mut Header, key: &[u8], value: &[u8]) -> Option<()> {
    let main = || Some(schema::decode_revision(value)?.0.main);
    match key {
        schema::CONF_STATE => header.conf_state = Some(value.to_vec()),
        schema::CONSISTENT_INDEX => header.consistent_index = schema::decode_counter(value)?,
        schema::FINISHED_COMPACT => header.compact_finished = Some(main()?),
        schema::ORIGIN => header.origin = Some(Origin::decode(value)?),
        schema::SCHEDULED_COMPACT => header.compacted = Some(main()?),
        schema::TERM => header.term = Some(schema::decode_counter(value)?),
        schema::VERSION => {
            schema::decode_version(value)?;
            header.storage_version = Some(str::from_utf8(value).ok()?.to_owned());
        }
        _ => {}
    }
    Some(())
}

/// One put or delete.
#[derive(Clone, Debug)]
pub struct Change {
    /// The revision of the change.
    pub revision: Revision,
    /// The record as Kelson stores it. Unlike etcd's, a tombstone includes its mod revision.
    pub encoded: Bytes,
    /// The offset at which the file has exactly that record, if it does.
    pub(super) offset: Option<u64>,
}

impl Change {
    /// Decodes the record. The version of a tombstone is 0.
    pub fn kv(&self) -> KeyValue<'_> {
        KeyValue::decode(&self.encoded).unwrap_or_default()
    }
}

/// Iterates over the key history. After an error it must not be used again.
#[derive(Debug)]
pub struct Changes<'a> {
    cursor: Cursor<'a>,
    newest: Option<Revision>,
    bump_row: Option<u64>,
}

impl Changes<'_> {
    /// Returns the next change; `None` after the last.
    ///
    /// # Errors
    /// [`Fault::Damaged`] for a row that etcd cannot have written, and [`Fault::Io`].
    pub fn next_change(&mut self) -> Result<Option<Change>, Fault> {
        self.next_change_observed(|_, _| ())
    }

    /// As [`Changes::next_change`]. It passes the key and the value of each row that it reads to `observe`,
    /// also those of a bump row.
    pub(super) fn next_change_observed(
        &mut self,
        mut observe: impl FnMut(&[u8], &[u8]),
    ) -> Result<Option<Change>, Fault> {
        while let Some((key, value)) = self.cursor.next_pair()? {
            observe(&key, &value);
            let (revision, is_tombstone) = schema::decode_revision(&key)
                .filter(|(revision, _)| Some(*revision) > self.newest)
                .ok_or_else(|| self.damaged("a row has an invalid revision"))?;
            self.newest = Some(revision);
            if value.is_empty() && !is_tombstone && revision.sub == 0 {
                // Each bump row supersedes the previous one.
                self.bump_row = Some(revision.main);
                continue;
            }
            let encoded = record(revision, is_tombstone, &value)
                .ok_or_else(|| self.damaged(format!("row {revision} is not a valid key-value pair")))?;
            let offset = (encoded == value).then(|| self.cursor.value_end() - value.len() as u64);
            return Ok(Some(Change { revision, encoded, offset }));
        }
        Ok(None)
    }

    /// The main revision of the newest row so far, including a bump row; 0 before the first.
    pub fn newest(&self) -> u64 {
        self.newest.map_or(0, |newest| newest.main)
    }

    /// Bytes of the file that have been read.
    pub fn bytes_read(&self) -> u64 {
        self.cursor.bytes_read()
    }

    /// The revision of the newest row so far that `--bump-revision` has left.
    pub(super) fn bump_row(&self) -> Option<u64> {
        self.bump_row
    }

    /// Returns a fault that locates `what` at the current row.
    pub(super) fn damaged(&self, what: impl Into<String>) -> Fault {
        self.cursor.damaged(what)
    }
}

/// Converts the value of a row to Kelson's record; `None` if it does not fit its revision.
pub(super) fn record(revision: Revision, is_tombstone: bool, value: &[u8]) -> Option<Bytes> {
    let main = revision.main.cast_signed();
    let kv = KeyValue::decode(value).filter(|kv| !kv.key.is_empty() && main > 1)?;
    if is_tombstone {
        let key_alone = KeyValue { key: kv.key, ..KeyValue::default() };
        let tombstone = KeyValue { mod_revision: main, ..key_alone };
        return (kv == key_alone).then(|| tombstone.to_bytes());
    }
    let is_valid = kv.mod_revision == main
        && (1..=main).contains(&kv.create_revision)
        && (1..=schema::COUNTER_MAX.cast_signed()).contains(&kv.version);
    // Encoded again rather than shared with the page: reads rely on the canonical order of the fields.
    is_valid.then(|| kv.to_bytes())
}
