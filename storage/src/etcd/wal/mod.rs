//! Reads the WAL of a stopped etcd, to find the entries that its database lacks.
//!
//! etcd commits its database every 100 ms and saves its commit index without an fsync. After a crash,
//! acknowledged writes can therefore exist only in the WAL, beyond the saved commit index. [`Wal::open`]
//! verifies the segments from the database's position on and finds that *tail*; [`Wal::for_each_in_tail`]
//! reads it again, one entry at a time. [`Follower`] reads the WAL of a running etcd.

mod follow;
pub(super) mod record;
#[cfg(test)]
mod tests;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use prost::Message;

pub use self::follow::Follower;
use self::record::{Record, Records};
use super::schema::COUNTER_MAX;
use crate::disk::Disk;
use crate::error::Fault;
use crate::revision::LogPosition;

/// The entry types of etcd's Raft library.
const NORMAL: i32 = 0;
const CONF_CHANGE: i32 = 1;

/// Most members of a bootstrap configuration.
const FOUNDERS_MAX: usize = 1024;

/// Most changes of the membership that are collected.
const CHANGES_MAX: usize = 65_536;

const NO_WAL: &str = "no etcd WAL found; if etcd ran with --wal-dir, pass the same flag";

/// Returns the segments in `directory` from the one that has entry `index` on. A segment's name has the index
/// that followed when it was created.
fn segments_from(disk: &dyn Disk, directory: &Path, index: u64) -> Result<Vec<PathBuf>, Fault> {
    let mut names = match disk.list(directory) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Vec::new(),
        names => names.map_err(|error| Fault::io("list", directory, error))?,
    };
    names.retain(|name| is_segment(name));
    names.sort_unstable();
    let starts_in_time = |name: &String| {
        u64::from_str_radix(&name[17..33], 16).is_ok_and(|first| (1..=index).contains(&first))
    };
    let first = names.iter().rposition(starts_in_time).unwrap_or(0);
    Ok(names[first..].iter().map(|name| directory.join(name)).collect())
}

/// Whether `name` is that of an etcd WAL segment: `<sequence>-<first index>.wal`, with 16 hex digits each.
pub fn is_segment(name: &str) -> bool {
    let is_hex = |text: &str| text.len() == 16 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
    name.strip_suffix(".wal")
        .and_then(|stem| stem.split_once('-'))
        .is_some_and(|(sequence, index)| is_hex(sequence) && is_hex(index))
}

/// The content of a log entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Payload {
    /// An encoded `InternalRaftRequest`; empty for the first entry of a term.
    Request(Bytes),
    /// Adds the member in this JSON, or promotes it if it is a learner.
    AddMember(Bytes),
    /// Sets the peer URLs of the member in this JSON.
    UpdateMember(Bytes),
    /// Removes the member with this id.
    RemoveMember(u64),
}

/// What a WAL says about its member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Summary {
    /// The member's id.
    pub member_id: u64,
    /// The cluster's id.
    pub cluster_id: u64,
    /// The member's current term; at least that of `end`.
    pub term: u64,
    /// The position that the database holds.
    pub applied: LogPosition,
    /// The position of the last entry of the tail; `applied` if there is none.
    pub end: LogPosition,
    /// The JSON of each member that the cluster was bootstrapped or restored with, if the WAL still has its
    /// first entries.
    pub founders: Vec<Vec<u8>>,
    /// Whether `etcdutl snapshot restore` wrote this WAL and no leader has appended to it.
    pub is_restored: bool,
    /// The index up to which the log is known to be committed: at least that of `applied`, and at most that
    /// of `end`.
    pub committed: u64,
    /// The index after which the segments that were read have every entry.
    pub complete_after: u64,
    /// The changes of the membership in those segments, with their indexes.
    pub changes: Vec<(u64, Payload)>,
    /// The index of the newest entry in those segments that writes a key of the v2 API; 0 if there is none.
    pub newest_v2_write: u64,
}

/// A verified WAL.
pub struct Wal {
    disk: Arc<dyn Disk>,
    segments: Vec<PathBuf>,
    summary: Summary,
    /// For each entry of the tail, the number of its record among all entry records.
    tail: Vec<u64>,
}

impl Wal {
    /// Reads the WAL in `directory`, for a database with the given consistent index and, from etcd 3.5 on,
    /// term.
    ///
    /// # Errors
    /// [`Fault::Damaged`] if a record is corrupt, [`Fault::Unusable`] if the WAL is missing or does not
    /// continue the database, and [`Fault::Io`].
    pub fn open(
        disk: Arc<dyn Disk>,
        directory: &Path,
        consistent_index: u64,
        term: Option<u64>,
    ) -> Result<Self, Fault> {
        Self::open_from(disk, directory, consistent_index, term, 0, false)
    }

    /// Like [`Wal::open`], but skips the segments that end before both entry `first` and the consistent
    /// index. If `is_live`, etcd may be writing, and the log ends at its first incomplete record.
    ///
    /// # Errors
    /// As for [`Wal::open`].
    pub fn open_from(
        disk: Arc<dyn Disk>,
        directory: &Path,
        consistent_index: u64,
        term: Option<u64>,
        first: u64,
        is_live: bool,
    ) -> Result<Self, Fault> {
        let segments = segments_from(&*disk, directory, first.min(consistent_index))?;
        let mut scan = Scan { consistent_index, ..Scan::default() };
        for_each_record(&*disk, &segments, is_live, |record, records| {
            scan.add(record).ok_or_else(|| records.damaged("a record is invalid"))
        })?;
        let summary =
            scan.summary(term).map_err(|what| Fault::Unusable { path: directory.to_owned(), what })?;
        Ok(Self { disk, segments, summary, tail: scan.tail })
    }

    /// What the WAL says about its member.
    pub fn summary(&self) -> &Summary {
        &self.summary
    }

    /// Passes each entry after the consistent index to `visit`, in order, whether it is committed or not.
    ///
    /// # Errors
    /// Those of [`Wal::open`] and of `visit`.
    pub fn for_each_in_tail(
        &self,
        mut visit: impl FnMut(LogPosition, Payload) -> Result<(), Fault>,
    ) -> Result<(), Fault> {
        if self.tail.is_empty() {
            return Ok(());
        }
        let Some(newest_segment) = self.segments.last() else {
            return Ok(());
        };
        let mut wanted = self.tail.iter().peekable();
        let mut entries = 0;
        for_each_record(&*self.disk, &self.segments, false, |record, records| {
            entries += u64::from(record.kind == record::ENTRY);
            if record.kind != record::ENTRY || wanted.next_if_eq(&&entries).is_none() {
                return Ok(());
            }
            let entry = Entry::decode(record.data).ok();
            let entry = entry.and_then(|entry| Some((entry.position(), entry.payload()?)));
            let (position, payload) = entry.ok_or_else(|| records.damaged("an entry is invalid"))?;
            visit(position, payload)
        })?;
        match wanted.next() {
            None => Ok(()),
            Some(_) => Err(Fault::damaged(newest_segment, 0, "the WAL changed while it was read")),
        }
    }
}

fn for_each_record(
    disk: &dyn Disk,
    segments: &[PathBuf],
    is_live: bool,
    mut visit: impl FnMut(Record, &Records) -> Result<(), Fault>,
) -> Result<(), Fault> {
    let mut crc = None;
    for path in segments {
        let file = disk.open(path, false).map_err(|error| Fault::io("open", path, error))?;
        let mut records = Records::new(file, path, crc, Some(path) == segments.last())?;
        let next = match is_live && Some(path) == segments.last() {
            true => Records::next_written,
            false => Records::next,
        };
        while let Some(record) = next(&mut records)? {
            visit(record, &records)?;
        }
        crc = records.crc();
    }
    Ok(())
}

/// The state of the log after the records so far.
#[derive(Default)]
struct Scan {
    consistent_index: u64,
    ids: Option<Metadata>,
    state: HardState,
    /// The first position of each run of entries with one term, ascending.
    terms: Vec<LogPosition>,
    /// The index of the last entry, or of a snapshot that has replaced the log.
    last_index: u64,
    /// The number of entry records.
    entries: u64,
    tail: Vec<u64>,
    /// The lowest index above the consistent index at which a snapshot was saved, and the last snapshot's
    /// index.
    unapplied_snapshot: Option<u64>,
    snapshot_index: u64,
    founders: Vec<Vec<u8>>,
    changes: Vec<(u64, Payload)>,
    newest_v2_write: u64,
    /// The index after which no entry is missing; `None` before the first entry or snapshot.
    complete_after: Option<u64>,
}

impl Scan {
    /// Returns `None` if the record is invalid. The checksum does not cover a record's type, so its content
    /// must also be plausible for that type.
    fn add(&mut self, record: Record) -> Option<()> {
        match record.kind {
            record::METADATA => {
                let ids = Metadata::decode(record.data).ok()?;
                (*self.ids.get_or_insert(ids) == ids).then_some(())?;
            }
            record::ENTRY => self.add_entry(Entry::decode(record.data).ok()?)?,
            record::STATE => {
                let term = self.state.term.max(1);
                self.state = HardState::decode(record.data).ok().filter(|state| state.term >= term)?;
            }
            record::SNAPSHOT => self.add_snapshot(Snapshot::decode(record.data).ok()?),
            record::CRC if record.data.is_empty() => {}
            _ => return None,
        }
        (self.term() <= COUNTER_MAX).then_some(())
    }

    /// The newest term so far.
    fn term(&self) -> u64 {
        self.state.term.max(self.terms.last().map_or(0, |run| run.term))
    }

    fn add_entry(&mut self, entry: Entry) -> Option<()> {
        let position = Some(entry.position()).filter(|at| (1..=COUNTER_MAX).contains(&at.index))?;
        [NORMAL, CONF_CHANGE].contains(&entry.kind).then_some(())?;
        self.entries += 1;
        // An entry replaces the one with its index and all later ones.
        self.terms.truncate(self.terms.partition_point(|run| run.index < position.index));
        if self.terms.last().is_none_or(|run| run.term != position.term) {
            self.terms.push(position);
        }
        let leaves_gap = position.index > self.last_index + 1;
        let complete_after = if leaves_gap { None } else { self.complete_after };
        self.complete_after = Some(complete_after.unwrap_or(u64::MAX).min(position.index - 1));
        self.changes.truncate(self.changes.partition_point(|(index, _)| *index < position.index));
        if entry.kind == CONF_CHANGE {
            (self.changes.len() < CHANGES_MAX).then_some(())?;
            self.changes.push((position.index, entry.clone().payload()?));
        } else if entry.writes_v2_key() {
            self.newest_v2_write = position.index;
        }
        self.last_index = position.index;
        let place = position.index.checked_sub(self.consistent_index + 1);
        self.tail.truncate(place.map_or(0, |place| usize::try_from(place).unwrap_or(usize::MAX)));
        if place == Some(self.tail.len() as u64) {
            self.tail.push(self.entries);
        }
        let is_founding = position.term == 1 && position.index == self.founders.len() as u64 + 1;
        if is_founding
            && self.founders.len() < FOUNDERS_MAX
            && let Some(Payload::AddMember(member)) = entry.payload()
        {
            self.founders.push(member.to_vec());
        }
        Some(())
    }

    fn add_snapshot(&mut self, Snapshot { index, term }: Snapshot) {
        self.snapshot_index = index;
        if self.term_at(index) == Some(term) {
            // The member has taken a snapshot of its own log.
        } else if index > self.consistent_index {
            self.unapplied_snapshot = Some(self.unapplied_snapshot.map_or(index, |lowest| lowest.min(index)));
        } else if index > self.last_index || self.term_at(index).is_some_and(|own| own != term) {
            // The leader sent this snapshot, and Raft has discarded the log that it contradicts.
            self.terms = vec![LogPosition { term, index }];
            self.last_index = index;
            self.tail.clear();
            self.changes.clear();
            self.complete_after = Some(index);
        }
    }

    fn term_at(&self, index: u64) -> Option<u64> {
        if index > self.last_index {
            return None;
        }
        let runs = self.terms.partition_point(|run| run.index <= index);
        Some(self.terms[..runs].last()?.term)
    }

    /// `database_term` is the term that the database records.
    fn summary(&self, database_term: Option<u64>) -> Result<Summary, String> {
        let ids = self.ids.filter(|ids| ids.member != 0 && ids.cluster != 0);
        let ids = ids.ok_or(NO_WAL)?;
        let index = self.consistent_index;
        if self.unapplied_snapshot.is_some_and(|snapshot| snapshot <= self.state.commit) {
            return Err("etcd stopped while it installed a snapshot; start and stop etcd once".into());
        }
        let end_index = index + self.tail.len() as u64;
        let known = self.last_index.max(self.state.commit);
        if end_index < known {
            return Err(format!("the database and the WAL lack entry {} of {known}", end_index + 1));
        }
        // etcd can apply a committed entry before its own WAL has it, so the database may be ahead.
        let newest_term = self.terms.last().map_or(0, |run| run.term);
        let term = match self.term_at(index) {
            Some(term) => term.max(database_term.unwrap_or(0)),
            None if self.tail.is_empty() => newest_term.max(database_term.unwrap_or(0)),
            None => database_term.unwrap_or(0),
        };
        let tail_terms = self.term_at(index + 1).into_iter();
        let tail_terms =
            tail_terms.chain(self.terms.iter().filter(|run| run.index > index).map(|run| run.term));
        if !std::iter::once(term).chain(tail_terms).is_sorted() {
            return Err(
                "the WAL has entries of an older term than the database; start and stop etcd once".into()
            );
        }
        let end =
            LogPosition { term: if self.tail.is_empty() { term } else { newest_term }, index: end_index };
        // A bootstrap writes the same entries as a restore, but no snapshot.
        let founders = self.founders.len() as u64;
        Ok(Summary {
            member_id: ids.member,
            cluster_id: ids.cluster,
            term: self.state.term.max(end.term),
            applied: LogPosition { term, index },
            end,
            is_restored: founders > 0 && [self.snapshot_index, self.last_index, index] == [founders; 3],
            founders: self.founders.clone(),
            committed: self.state.commit.clamp(index, end_index),
            complete_after: self.complete_after.unwrap_or(index),
            changes: self.changes.clone(),
            newest_v2_write: self.newest_v2_write,
        })
    }
}

/// etcd's `etcdserverpb.Metadata`.
#[derive(Clone, Copy, PartialEq, Message)]
struct Metadata {
    #[prost(uint64, tag = "1")]
    member: u64,
    #[prost(uint64, tag = "2")]
    cluster: u64,
}

/// etcd's `raftpb.HardState`, without the vote.
#[derive(Clone, Copy, PartialEq, Message)]
struct HardState {
    #[prost(uint64, tag = "1")]
    term: u64,
    #[prost(uint64, tag = "3")]
    commit: u64,
}

/// etcd's `walpb.Snapshot`, without the configuration.
#[derive(Clone, Copy, PartialEq, Message)]
struct Snapshot {
    #[prost(uint64, tag = "1")]
    index: u64,
    #[prost(uint64, tag = "2")]
    term: u64,
}

/// etcd's `raftpb.Entry`.
#[derive(Clone, PartialEq, Message)]
struct Entry {
    #[prost(int32, tag = "1")]
    kind: i32,
    #[prost(uint64, tag = "2")]
    term: u64,
    #[prost(uint64, tag = "3")]
    index: u64,
    #[prost(bytes = "bytes", tag = "4")]
    data: Bytes,
}

/// etcd's `raftpb.ConfChange`.
#[derive(Clone, PartialEq, Message)]
struct ConfChange {
    /// 0 adds a voter, 1 removes, 2 updates, and 3 adds a learner.
    #[prost(int32, tag = "2")]
    kind: i32,
    #[prost(uint64, tag = "3")]
    member: u64,
    /// The member as JSON.
    #[prost(bytes = "bytes", tag = "4")]
    context: Bytes,
}

/// The start of etcd's v2 `Request`.
#[derive(Clone, PartialEq, Message)]
struct V2Request {
    #[prost(bytes = "bytes", tag = "2")]
    method: Bytes,
    #[prost(bytes = "bytes", tag = "3")]
    path: Bytes,
}

impl Entry {
    /// Whether it writes below `/1`, where the v2 API keeps its keys. A v2 request starts with its id,
    /// field 1.
    fn writes_v2_key(&self) -> bool {
        self.data.starts_with(&[1 << 3])
            && V2Request::decode(self.data.clone()).is_ok_and(|request| {
                matches!(&request.method[..], b"PUT" | b"POST") && request.path.starts_with(b"/1/")
            })
    }

    fn position(&self) -> LogPosition {
        LogPosition { term: self.term, index: self.index }
    }

    fn payload(self) -> Option<Payload> {
        let change = match self.kind {
            NORMAL => return Some(Payload::Request(self.data)),
            CONF_CHANGE => ConfChange::decode(self.data).ok()?,
            _ => return None,
        };
        match change.kind {
            0 | 3 => Some(Payload::AddMember(change.context)),
            1 => Some(Payload::RemoveMember(change.member)),
            2 => Some(Payload::UpdateMember(change.context)),
            _ => None,
        }
    }
}
