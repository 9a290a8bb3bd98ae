//! The location of each entry, and reads that run concurrently with the writer.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

use super::WalEntry;
use super::record::{Content, ENTRY_HEAD_BYTES, Found, HEADER_BYTES};
use super::sector::{Sectors, next_sector, sector_of};
use super::segment::Segment;
use super::unread::Unread;
use crate::error::Fault;
use crate::revision::LogPosition;

/// Largest gap between two entries, in bytes, that one read spans instead of being split in two.
const GAP_BYTES_MAX: u64 = 4096;

/// The location of one entry on disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Location {
    pub(super) term: u64,
    /// Number of the segment.
    pub(super) segment: u64,
    /// Data offset of the record.
    pub(super) offset: u64,
    /// Bytes of the record's payload.
    pub(super) payload_bytes: u32,
    /// Whether the segment is unread, so that `offset` and `payload_bytes` are only good for sums.
    pub(super) is_estimate: bool,
}

impl Location {
    fn end(&self) -> u64 {
        self.offset + HEADER_BYTES as u64 + u64::from(self.payload_bytes)
    }
}

/// The locations of the log's entries, which have no gaps, and the segments that hold them.
#[derive(Debug, Default)]
pub(super) struct Table {
    /// The position just before the first entry: the newest one purged, once the log has been recovered.
    before: Option<LogPosition>,
    entries: VecDeque<Location>,
    pub(super) segments: BTreeMap<u64, Arc<Segment>>,
    /// Those of `segments` that nothing has read yet.
    pub(super) unread: BTreeMap<u64, Unread>,
    /// The number of the newest segment with another key than the active one, until its file is deleted.
    pub(super) newest_stale: Option<u64>,
}

impl Table {
    /// An empty table whose next entry follows `before`.
    pub(super) fn starting_after(before: Option<LogPosition>) -> Self {
        Self { before, ..Self::default() }
    }

    /// Index of the first entry, or of the next one if there is none.
    fn first(&self) -> u64 {
        next_index(self.before)
    }

    /// The position just before the first entry.
    pub(super) fn before(&self) -> Option<LogPosition> {
        self.before
    }

    /// Position of the newest entry, or of the one before the first if there is none.
    pub(super) fn last(&self) -> Option<LogPosition> {
        match self.entries.back() {
            Some(entry) => {
                Some(LogPosition { term: entry.term, index: self.first() + self.entries.len() as u64 - 1 })
            }
            None => self.before,
        }
    }

    pub(super) fn entry(&self, index: u64) -> Option<&Location> {
        let place = usize::try_from(index.checked_sub(self.first())?).ok()?;
        self.entries.get(place)
    }

    pub(super) fn position_of(&self, index: u64) -> Option<LogPosition> {
        let term = self.entry(index)?.term;
        Some(LogPosition { term, index })
    }

    fn newest_beyond_files(&self, files: u64) -> Option<u64> {
        let (newest, _) = self.segments.last_key_value()?;
        self.newest_up_to_segment(newest.checked_sub(files)?)
    }

    fn newest_beyond_bytes(&self, bytes: u64) -> Option<u64> {
        let mut total = 0;
        let mut closed = self.segments.values().rev().skip(1);
        let too_old = closed.find(|segment| {
            total += segment.bytes;
            total > bytes
        })?;
        self.newest_up_to_segment(too_old.number)
    }

    fn bytes_after(&self, index: u64) -> u64 {
        let skipped = index.saturating_add(1).saturating_sub(self.first());
        let (mut place, mut bytes) = (usize::try_from(skipped).unwrap_or(usize::MAX), 0);
        while let Some(first) = self.entries.get(place) {
            place = self.entries.partition_point(|entry| entry.segment <= first.segment);
            bytes += self.entries[place - 1].end() - first.offset;
        }
        bytes
    }

    /// Returns the newest entry in the segments up to `too_old`, but never the last entry of the log.
    fn newest_up_to_segment(&self, too_old: u64) -> Option<u64> {
        let count = self.entries.partition_point(|entry| entry.segment <= too_old);
        let count = count.min(self.entries.len().saturating_sub(1)) as u64;
        count.checked_sub(1).map(|place| self.first() + place)
    }

    /// Returns the index of the newest entry in the segments up to `number`.
    pub(super) fn newest_in(&self, number: u64) -> Option<u64> {
        let count = self.entries.partition_point(|entry| entry.segment <= number) as u64;
        count.checked_sub(1).map(|place| self.first() + place)
    }

    /// Returns the index that a checkpoint must have reached for recovery to do without the segments up to
    /// `number`; `None` if that segment is being written.
    pub(super) fn covered_at(&self, number: u64) -> Option<u64> {
        let is_closed = self.segments.last_key_value().is_some_and(|(newest, _)| *newest > number);
        is_closed.then(|| self.newest_in(number).unwrap_or(0))
    }

    /// Adds the entry after the last one.
    pub(super) fn push(&mut self, location: Location) {
        self.entries.push_back(location);
    }

    /// Replaces the estimates in the unread segment `number` with the locations in `replayed`, which are
    /// those of that segment. Returns whether it has all of those entries.
    pub(super) fn correct(&mut self, number: u64, replayed: &Self) -> bool {
        let from = self.entries.partition_point(|entry| entry.segment < number);
        let to = self.entries.partition_point(|entry| entry.segment <= number);
        for (index, estimate) in (self.first() + from as u64..).zip(self.entries.range_mut(from..to)) {
            match replayed.entry(index) {
                Some(location) if location.term == estimate.term => *estimate = *location,
                _ => return false,
            }
        }
        self.unread.remove(&number);
        true
    }

    /// Forgets the segment `number`, which must have no entries.
    pub(super) fn remove_segment(&mut self, number: u64) {
        self.segments.remove(&number);
        self.unread.remove(&number);
    }

    /// Drops all entries after `kept`. If `kept` precedes the first entry, the table restarts empty after it.
    pub(super) fn truncate_after(&mut self, kept: Option<LogPosition>) {
        let next = next_index(kept);
        if next < self.first() {
            self.entries.clear();
            self.before = kept;
            return;
        }
        let keep = usize::try_from(next - self.first()).unwrap_or(usize::MAX);
        self.entries.truncate(keep);
    }

    /// Drops all entries up to `upto`, which may lie past the last entry.
    pub(super) fn purge(&mut self, upto: LogPosition) {
        let next = next_index(Some(upto));
        if next < self.first() {
            return;
        }
        let gone = usize::try_from(next - self.first()).unwrap_or(usize::MAX);
        self.entries.drain(..gone.min(self.entries.len()));
        self.before = Some(upto);
    }
}

/// A segment that is corrupt or cannot be read.
#[derive(Debug)]
pub struct BadSegment {
    /// What is wrong with it.
    pub fault: Fault,
    /// The index that a checkpoint must have reached for the member to do without this segment and the older
    /// ones. It is `None` for the segment that is being written, which recovery always needs.
    pub covered_at: Option<u64>,
}

impl BadSegment {
    /// Returns the fault with which a member stops if it needs this segment.
    pub fn into_fault(self) -> Fault {
        super::recovery::with_remedy(self.fault)
    }
}

/// The index that follows a position.
pub(super) fn next_index(position: Option<LogPosition>) -> u64 {
    position.map_or(0, |position| position.index + 1)
}

/// A reader of flushed entries. Clones share the location table, whose lock is not held during I/O.
#[derive(Clone, Debug)]
pub struct WalReader {
    pub(super) table: Arc<Mutex<Table>>,
    /// Held while an unread segment is read.
    pub(super) replaying: Arc<Mutex<()>>,
}

/// Entries that one read fetches: they are in the same segment and at most [`GAP_BYTES_MAX`] apart.
struct Run {
    segment: Arc<Segment>,
    entries: Vec<(u64, Location)>,
}

impl WalReader {
    /// Returns the index up to which the log must be purged so that its closed segments take at most `bytes`,
    /// or `None` if they do. The newest entry is always kept.
    pub fn newest_beyond_bytes(&self, bytes: u64) -> Option<u64> {
        self.table.lock().newest_beyond_bytes(bytes)
    }

    /// Returns the bytes that the flushed entries after `index` take, without the unused parts of their
    /// segments.
    pub fn bytes_after(&self, index: u64) -> u64 {
        self.table.lock().bytes_after(index)
    }

    /// Returns consecutive flushed entries from index `from` up to `to_exclusive`, with at most `max_bytes`
    /// of payload in total. The entry at `from` is returned whatever its size, if it exists.
    ///
    /// # Errors
    ///
    /// [`Fault::Damaged`] when a record is corrupt, [`Fault::Io`] when it cannot be read.
    pub fn read(&self, from: u64, to_exclusive: u64, max_bytes: usize) -> Result<Vec<WalEntry>, Fault> {
        self.try_read(from, to_exclusive, max_bytes).map_err(BadSegment::into_fault)
    }

    /// Like [`WalReader::read`], for a caller that may be able to do without the entries.
    ///
    /// # Errors
    ///
    /// The first segment of those entries that is corrupt or cannot be read.
    pub fn try_read(
        &self,
        from: u64,
        to_exclusive: u64,
        max_bytes: usize,
    ) -> Result<Vec<WalEntry>, BadSegment> {
        let runs = loop {
            match self.runs(from, to_exclusive, max_bytes) {
                Ok(runs) => break runs,
                Err(unread) => {
                    self.locate_entries(unread).map_err(|fault| self.bad_segment(unread, fault))?
                }
            }
        };
        let mut entries = Vec::with_capacity(runs.iter().map(|run| run.entries.len()).sum());
        for run in runs {
            run.read_into(&mut entries).map_err(|fault| self.bad_segment(run.segment.number, fault))?;
        }
        Ok(entries)
    }

    /// Describes the segment `number`, whose read has failed with `fault`.
    pub(super) fn bad_segment(&self, number: u64, fault: Fault) -> BadSegment {
        BadSegment { fault, covered_at: self.table.lock().covered_at(number) }
    }

    /// Returns the index up to which the log must be purged so that its entries span at most `files`
    /// segments, or `None` if they do. The newest entry is always kept.
    pub fn newest_beyond_files(&self, files: u64) -> Option<u64> {
        self.table.lock().newest_beyond_files(files)
    }

    /// Returns the index up to which the log must be purged so that all its files have the active key, or
    /// `None` once they have. Without an active key, that means plaintext.
    pub fn stale_until(&self) -> Option<u64> {
        let table = self.table.lock();
        Some(table.newest_in(table.newest_stale?).unwrap_or(0))
    }

    /// Returns the position of the entry at `index`, or `None` if it is purged or not flushed.
    pub fn position_of(&self, index: u64) -> Option<LogPosition> {
        self.table.lock().position_of(index)
    }

    /// Returns the position of the last flushed entry of each term, in order.
    pub fn ends_of_terms(&self) -> Vec<LogPosition> {
        let table = self.table.lock();
        let (mut ends, mut count) = (Vec::new(), 0);
        while let Some(&Location { term, .. }) = table.entries.get(count) {
            count = table.entries.partition_point(|entry| entry.term <= term).max(count + 1);
            let index = table.first() + count as u64 - 1;
            ends.push(LogPosition { term, index });
        }
        ends
    }

    /// Plans the reads of [`WalReader::read`], or returns the number of a segment that must be read first.
    fn runs(&self, from: u64, to_exclusive: u64, max_bytes: usize) -> Result<Vec<Run>, u64> {
        let table = self.table.lock();
        let mut runs: Vec<Run> = Vec::new();
        let mut bytes = 0;
        for index in from..to_exclusive {
            let Some(&location) = table.entry(index) else {
                break;
            };
            if location.is_estimate {
                return Err(location.segment);
            }
            bytes += (location.payload_bytes as usize).saturating_sub(ENTRY_HEAD_BYTES);
            if bytes > max_bytes && index > from {
                break;
            }
            if let Some(run) = runs.last_mut().filter(|run| run.is_next(&location)) {
                run.entries.push((index, location));
                continue;
            }
            let segment = table.segments.get(&location.segment);
            runs.push(Run {
                segment: Arc::clone(segment.expect("an entry's segment is kept while the entry is there")),
                entries: vec![(index, location)],
            });
        }
        Ok(runs)
    }
}

impl Run {
    fn is_next(&self, location: &Location) -> bool {
        self.entries.last().is_some_and(|(_, last)| {
            // After a truncation, the next entry can be at a lower offset than the previous one.
            self.segment.number == location.segment
                && location.offset.checked_sub(last.end()).is_some_and(|gap| gap <= GAP_BYTES_MAX)
        })
    }

    fn read_into(&self, entries: &mut Vec<WalEntry>) -> Result<(), Fault> {
        let (Some((_, first)), Some((_, last))) = (self.entries.first(), self.entries.last()) else {
            return Ok(());
        };
        let Segment { file, path, identity, key, .. } = &*self.segment;
        let sector = sector_of(first.offset);
        let sectors = Sectors::load(&**file, sector, next_sector(last.end()) - sector)
            .map_err(|error| Fault::io("read", path, error))?;
        for (index, location) in &self.entries {
            let expected = LogPosition { term: location.term, index: *index };
            let what = match super::record::read(&sectors, *identity, location.offset, None) {
                Found::Record { content: Content::Entry(position), payload_bytes, .. }
                    if position == expected && payload_bytes == location.payload_bytes as usize =>
                {
                    continue;
                }
                Found::Corrupt(what) => what,
                Found::Record { .. } | Found::EndOfGroup(_) | Found::Unwritten => {
                    "the expected entry is not at its recorded offset"
                }
            };
            return Err(Fault::damaged(path, super::sector::file_offset(location.offset), what));
        }
        let start = sectors.data_start();
        let data = Bytes::from(sectors.into_data());
        for (index, location) in &self.entries {
            let place = |offset: u64| usize::try_from(offset - start).expect("was read into memory");
            let from = place(location.offset) + HEADER_BYTES + ENTRY_HEAD_BYTES;
            let stored = WalEntry {
                position: LogPosition { term: location.term, index: *index },
                payload: data.slice(from..place(location.end())),
            };
            let offset = super::sector::file_offset(location.offset);
            let entry = super::encryption::open(key.as_deref(), stored);
            entries.push(entry.ok_or_else(|| Fault::damaged(path, offset, "an entry fails authentication"))?);
        }
        Ok(())
    }
}
