//! Log recovery at startup, and the rule that distinguishes a torn write from corruption.
//!
//! Every segment except the last was synced before its successor was started, and the successor's header
//! records where it ends. In those segments, anything other than a valid record is corruption.
//!
//! In the last segment, the log ends at the first record with a sector that was never written in this
//! generation of the file. That is a torn tail and is truncated, unless a later group shows that the position
//! had been synced. A sector that was written and has since changed is corruption in any segment.

use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::Arc;

use super::active::Resume;
use super::reader::{Location, Table, next_index};
use super::record::{self, Content, Found, Operation, State};
use super::resync::Entrance;
use super::sector::{Age, SECTOR_BYTES, Sectors, file_offset, next_sector, sector_of, sector_start};
use super::segment::{self, Header, Name, Segment};
use super::unread::Unread;
use super::{Closed, WalOptions};
use crate::disk::Disk;
use crate::error::{Fault, RESCUE};
use crate::mutant;
use crate::revision::LogPosition;

/// The log as recovery found it.
pub(super) struct Replay {
    pub(super) state: State,
    pub(super) table: Table,
    pub(super) closed: VecDeque<Closed>,
    /// The last segment. Its tail has been rewritten and synced.
    pub(super) last: Resume,
    /// File, offset and length of the torn tail, if there is one. The last segment must then not be appended
    /// to.
    pub(super) tail_cut: Option<(PathBuf, u64, u64)>,
    pub(super) generation: u32,
}

/// What a recovery reads.
#[derive(Clone, Copy, Debug)]
pub(super) enum Scope {
    /// All segments.
    All,
    /// All but the closed segments of at least this size that can stay [unread](super::unread).
    Needed { unread_from_bytes: u64 },
    /// The segments after the last gap, which must continue this checkpoint of the database.
    Behind(LogPosition),
}

/// Adds the advice for a corrupt log to `fault`.
pub(super) fn with_remedy(mut fault: Fault) -> Fault {
    if let Fault::Damaged { what, .. } = &mut fault {
        *what = format!("{what}; {RESCUE}");
    }
    fault
}

/// The numbers of the segments among `names`, ascending.
pub(super) fn segment_numbers(names: &[String]) -> Vec<u64> {
    let mut numbers: Vec<u64> = names
        .iter()
        .filter_map(|name| match Name::parse(name) {
            Some(Name::Segment(number)) => Some(number),
            _ => None,
        })
        .collect();
    numbers.sort_unstable();
    numbers
}

/// Reads and validates the segments in `scope`. `numbers` must not be empty.
pub(super) fn replay(
    disk: &dyn Disk,
    options: &WalOptions,
    numbers: &[u64],
    scope: Scope,
) -> Result<Replay, Fault> {
    let segments = open_all(disk, options, numbers)?;
    let mut replayer = Replayer::after(segments[0].1.base);
    let mut closed = VecDeque::new();
    let mut loaded = Sectors::default();
    for pair in segments.windows(2) {
        let ((segment, header), (_, next)) = (&pair[0], &pair[1]);
        let may_skip =
            matches!(scope, Scope::Needed { unread_from_bytes } if segment.bytes >= unread_from_bytes);
        if !(may_skip && replayer.skip(*header, *next)) {
            load(&mut loaded, segment, header)?;
            replayer.read_closed(segment, &loaded, next)?;
            crate::cover!("wal_closed_segment_read");
        }
        closed.push_back(Closed {
            segment: Arc::clone(segment),
            bytes: header.sectors * SECTOR_BYTES as u64,
            last: next.base,
        });
    }
    let (segment, header) = segments.last().expect("there is at least one segment");
    load(&mut loaded, segment, header)?;
    let tail = replayer.read_last(segment, &loaded)?;
    rewrite_tail(segment, &tail)?;
    for (segment, _) in &segments {
        replayer.table.segments.insert(segment.number, Arc::clone(segment));
    }
    replayer.check_complete(&segments[0].0, scope)?;
    Ok(Replay {
        last: Resume {
            segment: Arc::clone(segment),
            sectors: loaded.end(),
            end: replayer.end,
            crc: replayer.crc,
        },
        state: replayer.state,
        table: replayer.table,
        closed,
        tail_cut: tail.cut.map(|(from, bytes)| (segment.path.clone(), from, bytes)),
        generation: segments
            .iter()
            .map(|(segment, _)| segment.identity.generation.number())
            .max()
            .unwrap_or_default(),
    })
}

/// Opens all segments and checks that none is missing between the oldest and the newest.
fn open_all(
    disk: &dyn Disk,
    options: &WalOptions,
    numbers: &[u64],
) -> Result<Vec<(Arc<Segment>, Header)>, Fault> {
    let mut segments = Vec::with_capacity(numbers.len());
    for (number, expected) in numbers.iter().zip(numbers[0]..) {
        let path = Name::segment(&options.directory, *number);
        if *number != expected {
            let missing = Name::segment(&options.directory, expected);
            return Err(Fault::damaged(&missing, 0, "this segment of the log is missing"));
        }
        let file = disk.open(&path, false).map_err(|error| Fault::io("open", &path, error))?;
        segments.push(segment::open(file, path, *number, options, &disk.encoding().keys)?);
    }
    Ok(segments)
}

pub(super) fn load(sectors: &mut Sectors, segment: &Segment, header: &Header) -> Result<(), Fault> {
    sectors.reload(&*segment.file, 0, header.sectors).map_err(|error| Fault::io("read", &segment.path, error))
}

/// The end of the last segment.
pub(super) struct Tail {
    /// The first sector that is not known to have been synced by the process that wrote it.
    unproven_sector: u64,
    /// The first sector after those kept.
    end_sector: u64,
    /// File offset and length of a torn write.
    pub(super) cut: Option<(u64, u64)>,
}

/// Rewrites the newest sectors unchanged and syncs them. After a failed fsync, the page cache may hold clean
/// pages that never reached the disk, and another fsync alone would not write them.
fn rewrite_tail(segment: &Segment, tail: &Tail) -> Result<(), Fault> {
    let from = tail.unproven_sector * SECTOR_BYTES as u64;
    let to = tail.end_sector * SECTOR_BYTES as u64;
    let mut bytes = vec![0; usize::try_from(to.saturating_sub(from)).expect("was loaded before")];
    segment.file.read_exact_at(&mut bytes, from).map_err(|error| Fault::io("read", &segment.path, error))?;
    segment.file.write_all_at(&bytes, from).map_err(|error| Fault::io("write", &segment.path, error))?;
    segment.file.sync().map_err(|error| Fault::io("sync", &segment.path, error))
}

/// The state of a replay, after the records read so far.
pub(super) struct Replayer {
    pub(super) state: State,
    pub(super) table: Table,
    /// Data offset after the last record, and its checksum.
    end: u64,
    crc: u32,
    /// Whether the current segment's state record has been read.
    state_seen: bool,
    /// Whether the previous segment has not been read, so that the next state record is taken as it is.
    oldest: bool,
    /// Where the replay of the next segment starts, if not at its first record.
    entrance: Option<Entrance>,
}

impl Replayer {
    /// Starts a replay at a segment that was created when the log ended at `base`.
    pub(super) fn after(base: Option<LogPosition>) -> Self {
        Self {
            state: State::default(),
            table: Table::starting_after(base),
            end: 0,
            crc: 0,
            state_seen: false,
            oldest: true,
            entrance: None,
        }
    }

    /// Starts a replay inside a segment.
    pub(super) fn entering(entrance: Entrance) -> Self {
        Self { entrance: Some(entrance), ..Self::after(entrance.base) }
    }

    fn begin(&mut self, segment: &Segment) -> u64 {
        (self.state_seen, self.end, self.crc) = match self.entrance.take() {
            Some(entrance) => (true, entrance.offset, entrance.previous_crc),
            None => (false, sector_start(1), segment.identity.header_crc),
        };
        self.end
    }

    /// Takes the entries of a closed segment from its `header` and the `next` one, if they tell enough.
    /// Returns whether they do.
    fn skip(&mut self, header: Header, next: Header) -> bool {
        let unread = Unread { header, next };
        let Some(estimates) = unread.estimates() else {
            return false;
        };
        estimates.for_each(|location| self.table.push(location));
        self.table.unread.insert(header.number, unread);
        self.oldest = true;
        true
    }

    /// Reads a segment that is followed by one whose header is `next`.
    pub(super) fn read_closed(
        &mut self,
        segment: &Segment,
        sectors: &Sectors,
        next: &Header,
    ) -> Result<(), Fault> {
        let mut at = self.begin(segment);
        while at < next.previous_end {
            let what = match record::read(sectors, segment.identity, at, Some(self.crc)) {
                Found::Record { content, payload_bytes, crc, end } => {
                    self.apply(segment, at, content, payload_bytes)?;
                    (self.crc, self.end, at) = (crc, end, end);
                    continue;
                }
                Found::EndOfGroup(next) => {
                    at = next;
                    continue;
                }
                Found::Unwritten => "a synced sector is missing",
                Found::Corrupt(what) => what,
            };
            return Err(Fault::damaged(&segment.path, file_offset(at), what));
        }
        if (self.end, self.crc) != (next.previous_end, next.previous_crc) {
            let what = "the end of the segment does not match the next segment's header";
            return Err(Fault::damaged(&segment.path, file_offset(at), what));
        }
        if next.base != self.table.last() {
            let what = "the next segment does not begin where this one ends";
            return Err(Fault::damaged(&segment.path, file_offset(at), what));
        }
        Ok(())
    }

    /// Reads the newest segment up to its last complete record.
    pub(super) fn read_last(&mut self, segment: &Segment, sectors: &Sectors) -> Result<Tail, Fault> {
        let mut at = self.begin(segment);
        let mut unproven_sector = 1;
        while at < sector_start(sectors.end()) {
            match record::read(sectors, segment.identity, at, Some(self.crc)) {
                Found::Record { content, payload_bytes, crc, end } => {
                    if let Content::Group { synced_sector } = content {
                        unproven_sector = unproven_sector.max(synced_sector);
                    }
                    self.apply(segment, at, content, payload_bytes)?;
                    (self.crc, self.end, at) = (crc, end, end);
                }
                Found::EndOfGroup(next) => at = next,
                Found::Unwritten => break,
                // Mutant: corruption in the middle of the log is treated as a torn tail.
                Found::Corrupt(_) if mutant!("corruption-as-torn-tail") => break,
                Found::Corrupt(what) => return Err(Fault::damaged(&segment.path, file_offset(at), what)),
            }
        }
        if !self.state_seen {
            let what = "the segment's initial state record is missing";
            return Err(Fault::damaged(&segment.path, file_offset(at), what));
        }
        Ok(Tail { unproven_sector, end_sector: next_sector(self.end), cut: self.torn(segment, sectors, at)? })
    }

    /// Returns the file offset and length of the torn tail: the sectors of the current generation after `at`,
    /// where the valid records end. Fails if a group among them shows that `at` had been synced.
    fn torn(&self, segment: &Segment, sectors: &Sectors, at: u64) -> Result<Option<(u64, u64)>, Fault> {
        let current = |sector: &u64| sectors.age(*sector, segment.identity.generation) == Age::Current;
        let Some(last) = (sector_of(at)..sectors.end()).rev().find(current) else {
            return Ok(None);
        };
        for sector in (sector_of(at) + 1..=last).filter(current) {
            // A group's first record starts at the start of a sector.
            let found = record::read(sectors, segment.identity, sector_start(sector), None);
            if let Found::Record { content: Content::Group { synced_sector }, .. } = found
                && synced_sector > sector_of(at)
            {
                let what = "a synced sector is missing";
                return Err(Fault::damaged(&segment.path, file_offset(at), what));
            }
        }
        let from = file_offset(at);
        Ok(Some((from, (last + 1) * SECTOR_BYTES as u64 - from)))
    }

    fn apply(
        &mut self,
        segment: &Segment,
        offset: u64,
        content: Content,
        payload_bytes: usize,
    ) -> Result<(), Fault> {
        let corrupt = |what| Err(Fault::damaged(&segment.path, file_offset(offset), what));
        match content {
            Content::Group { .. } => {}
            Content::State(state) => {
                if std::mem::take(&mut self.oldest) {
                    // The record of the purge may be in an unread segment.
                    if let Some(upto) = state.purged {
                        self.table.purge(upto);
                    }
                    self.state = state;
                } else if self.state != state {
                    return corrupt("the segment's initial state does not match the previous segment");
                }
                self.state_seen = true;
            }
            Content::Entry(_) | Content::Operation(_) if !self.state_seen => {
                return corrupt("the segment does not begin with a state record");
            }
            Content::Entry(position) => {
                if position.index != next_index(self.table.last()) {
                    return corrupt("an entry does not follow the one before it");
                }
                self.table.push(Location {
                    term: position.term,
                    segment: segment.number,
                    offset,
                    payload_bytes: u32::try_from(payload_bytes).expect("read from a u32"),
                    is_estimate: false,
                });
            }
            Content::Operation(operation) => {
                match operation {
                    Operation::Truncate(kept) => self.table.truncate_after(kept),
                    Operation::Purge(upto) => self.table.purge(upto),
                    _ => {}
                }
                self.state.apply(&operation);
            }
        }
        Ok(())
    }

    /// Checks that everything before the first entry was purged, or that the log continues the checkpoint
    /// of `scope`. Otherwise the oldest segments are missing.
    fn check_complete(&self, oldest: &Segment, scope: Scope) -> Result<(), Fault> {
        let index = |position: Option<LogPosition>| position.map(|position| position.index);
        let is_complete = match scope {
            // The term counts too, so that a stray file of another history does not pass for the log.
            Scope::Behind(at) => self.table.position_of(at.index).or(self.table.before()) == Some(at),
            Scope::All | Scope::Needed { .. } => index(self.table.before()) == index(self.state.purged),
        };
        if is_complete {
            return Ok(());
        }
        let what = format!(
            "the log starts after index {:?} but was purged up to {:?}: segments before this one are missing",
            index(self.table.before()),
            index(self.state.purged)
        );
        Err(Fault::damaged(&oldest.path, 0, what))
    }
}
