//! [`Follower`]: reads the committed entries of a WAL that etcd is writing. It takes no lock and writes
//! nothing.
//!
//! It takes an entry once the saved commit index or etcd's applied index has reached it, reads an incomplete
//! record again, and leaves a segment only after it has seen the next.

use std::collections::VecDeque;
use std::io;
use std::path::{Path, PathBuf};

use prost::Message;

use super::record::{self, Record, Records};
use super::{Entry, HardState, Metadata, Payload, Snapshot, segments_from};
use crate::disk::Disk;
use crate::disk::read_only::ReadOnlyDisk;
use crate::error::Fault;
use crate::revision::LogPosition;

/// Most bytes of uncommitted entries that are held, counting [`ENTRY_OVERHEAD_BYTES`] for each.
const PENDING_BYTES_MAX: usize = 64 * 1024 * 1024;
const ENTRY_OVERHEAD_BYTES: usize = 64;

/// A position in the WAL of a running etcd.
///
/// After an error it must not be used again. [`Fault::Unusable`] means that the WAL does not have the next
/// entry and never will, so the caller needs a new snapshot.
pub struct Follower {
    directory: PathBuf,
    segment: PathBuf,
    /// The offset of the next record, and the running CRC before it.
    place: (u64, Option<u32>),
    /// `None` at the end of what was written, so that the file is read afresh.
    records: Option<Records>,
    ids: Option<(u64, u64)>,
    /// The index of the next entry to return.
    next: u64,
    /// The entries from `next` on. A later record can still replace those above `committed`.
    pending: VecDeque<Entry>,
    pending_bytes: usize,
    committed: u64,
}

impl Follower {
    /// Prepares to return the entries from `index` on.
    ///
    /// # Errors
    /// [`Fault::Unusable`] if `directory` has no WAL, and [`Fault::Io`].
    pub fn open(directory: &Path, index: u64) -> Result<Self, Fault> {
        let segments = segments_from(&ReadOnlyDisk::new(), directory, index)?;
        let segment = segments
            .into_iter()
            .next()
            .ok_or_else(|| Fault::Unusable { path: directory.to_owned(), what: super::NO_WAL.to_owned() })?;
        Ok(Self {
            directory: directory.to_owned(),
            segment,
            place: (0, None),
            records: None,
            ids: None,
            next: index,
            pending: VecDeque::new(),
            pending_bytes: 0,
            committed: 0,
        })
    }

    /// Returns the cluster id and the member id of the WAL in `directory`.
    ///
    /// # Errors
    /// As for [`Follower::open`] and [`Follower::next_entry`].
    pub fn ids(directory: &Path) -> Result<(u64, u64), Fault> {
        let mut follower = Self::open(directory, u64::MAX)?;
        loop {
            if let Some(ids) = follower.ids {
                return Ok(ids);
            }
            let record = follower.next_record()?;
            follower.add(record.ok_or_else(|| follower.unusable("the WAL names no member".to_owned()))?)?;
        }
    }

    /// Records that etcd had applied the entries up to `index` while its term was at most `term`. An idle
    /// etcd does not save the commit of its last entry.
    pub fn was_applied(&mut self, index: u64, term: u64) {
        // An entry of an earlier term could be one that etcd has replaced, and not overwritten in the file
        // yet.
        let applied = self.pending.iter().rfind(|entry| entry.index <= index);
        if let Some(entry) = applied.filter(|entry| entry.term == term) {
            self.committed = self.committed.max(entry.index);
        }
    }

    /// Returns the next committed entry, or `None` if there is none yet.
    ///
    /// # Errors
    /// [`Fault::Unusable`] at a gap in the log, [`Fault::Damaged`] and [`Fault::Io`].
    pub fn next_entry(&mut self) -> Result<Option<(LogPosition, Payload)>, Fault> {
        while self.pending.is_empty() || self.next > self.committed {
            match self.next_record()? {
                Some(record) => self.add(record)?,
                None => return Ok(None),
            }
        }
        let entry = self.pending.pop_front().expect("checked by the loop");
        self.pending_bytes -= ENTRY_OVERHEAD_BYTES + entry.data.len();
        self.next += 1;
        let position = entry.position();
        let payload = entry.payload().ok_or_else(|| self.damaged("an entry is invalid"))?;
        Ok(Some((position, payload)))
    }

    fn add(&mut self, record: Record) -> Result<(), Fault> {
        let invalid = |_| self.damaged("a record is invalid");
        match record.kind {
            record::METADATA => {
                let Metadata { member, cluster } = Metadata::decode(record.data).map_err(invalid)?;
                self.ids = Some((cluster, member));
            }
            record::ENTRY => self.add_entry(Entry::decode(record.data).map_err(invalid)?)?,
            record::STATE => {
                let commit = HardState::decode(record.data).map_err(invalid)?.commit;
                // A commit index says nothing about entries that are read after it.
                let last = self.pending.back().map_or(0, |entry| entry.index);
                self.committed = self.committed.max(commit.min(last));
            }
            record::SNAPSHOT => {
                let Snapshot { index, term } = Snapshot::decode(record.data).map_err(invalid)?;
                let is_own = |entry: &Entry| (entry.index, entry.term) == (index, term);
                if index >= self.next && !self.pending.iter().any(is_own) {
                    return Err(
                        self.unusable(format!("etcd received a snapshot in place of entry {}", self.next))
                    );
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn add_entry(&mut self, entry: Entry) -> Result<(), Fault> {
        // An entry replaces the one with its index and all later ones.
        while let Some(replaced) = self.pending.pop_back() {
            if replaced.index < entry.index {
                self.pending.push_back(replaced);
                break;
            }
            self.pending_bytes -= ENTRY_OVERHEAD_BYTES + replaced.data.len();
        }
        let expected = self.next.saturating_add(self.pending.len() as u64);
        if entry.index > expected {
            return Err(self.unusable(format!("etcd's WAL no longer has entry {expected}")));
        }
        if entry.index == expected {
            if self.pending_bytes > PENDING_BYTES_MAX {
                return Err(self.unusable("more than 64 MiB of entries are not committed".to_owned()));
            }
            self.pending_bytes += ENTRY_OVERHEAD_BYTES + entry.data.len();
            self.pending.push_back(entry);
        }
        Ok(())
    }

    /// Returns the next complete record. A segment has ended only if it has no more after its successor was
    /// seen.
    fn next_record(&mut self) -> Result<Option<Record>, Fault> {
        loop {
            if let Some(record) = self.read()? {
                return Ok(Some(record));
            }
            let segments = segments_from(&ReadOnlyDisk::new(), &self.directory, 0)?;
            let Some(successor) = segments.into_iter().find(|path| *path > self.segment) else {
                return Ok(None);
            };
            if let Some(record) = self.read()? {
                return Ok(Some(record));
            }
            // The successor's first record repeats the running CRC, which fails if anything was skipped.
            let mut first = self.records_of(&successor, (0, self.place.1))?;
            if first.next_written()?.is_none() {
                return Err(self.damaged("a record is corrupt, or the next segment is missing"));
            }
            (self.segment, self.place.0) = (successor, 0);
        }
    }

    fn read(&mut self) -> Result<Option<Record>, Fault> {
        let mut records = match self.records.take() {
            Some(records) => records,
            None => self.records_of(&self.segment, self.place)?,
        };
        let record = records.next_written()?;
        if record.is_some() {
            self.place = (records.next_offset(), records.crc());
            self.records = Some(records);
        }
        Ok(record)
    }

    fn records_of(&self, path: &Path, (offset, crc): (u64, Option<u32>)) -> Result<Records, Fault> {
        let file = ReadOnlyDisk::new().open(path, false).map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => self.unusable(format!("etcd's WAL no longer has entry {}", self.next)),
            _ => Fault::io("open", path, error),
        })?;
        Ok(Records::new(file, path, crc, true)?.starting_at(offset))
    }

    fn damaged(&self, what: &str) -> Fault {
        Fault::damaged(&self.segment, self.place.0, what)
    }

    fn unusable(&self, what: String) -> Fault {
        Fault::Unusable { path: self.directory.clone(), what }
    }
}
