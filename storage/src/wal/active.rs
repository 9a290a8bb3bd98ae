//! The active segment. Records are buffered into a group, each group is one write, and no sector is written
//! twice.

use std::sync::Arc;

use super::reader::Location;
use super::record::{self, GROUP_BYTES, HEADER_BYTES, Kind, Operation, State};
use super::sector::{SECTOR_BYTES, SectorWriter, next_sector, sector_start};
use super::segment::{Header, Name, Segment, Spare};
use super::{WalOptions, newest};
use crate::disk::Disk;
use crate::error::Fault;
use crate::limits::WAL_GROUP_BYTES_MAX;
use crate::mutant;

/// The last segment of the log. Everything below `synced_sector` is durable.
pub(super) struct Active {
    pub(super) segment: Arc<Segment>,
    writer: SectorWriter,
    group_open: bool,
    /// Length of the file in sectors.
    sectors: u64,
    next_sector: u64,
    synced_sector: u64,
    /// Checksum of the last record written or buffered.
    crc: u32,
    /// Data offset after the last record written or buffered.
    end: u64,
}

/// The point at which writing continues in an existing segment.
pub(super) struct Resume {
    pub(super) segment: Arc<Segment>,
    pub(super) sectors: u64,
    pub(super) end: u64,
    pub(super) crc: u32,
}

impl Active {
    /// Returns the sectors that a segment needs for its header, its `state` and one record of `record_bytes`.
    pub(super) fn sectors_needed(state: &State, record_bytes: usize) -> u64 {
        let beginning = GROUP_BYTES + (HEADER_BYTES + state.encode().len()) as u64;
        1 + next_sector(beginning) + next_sector(GROUP_BYTES + record_bytes as u64)
    }

    /// Durably turns a spare into the segment that `header` describes, starting with `state`.
    ///
    /// The content is synced under the spare's name, and then the file is renamed. A file with a segment's
    /// name therefore has a complete header and state record, and no further record of a generation is
    /// written before that generation's header is durable. Last, the segment is recorded as the newest.
    pub(super) fn create(
        disk: &dyn Disk,
        options: &WalOptions,
        spare: Spare,
        header: &Header,
        state: &State,
    ) -> Result<Self, Fault> {
        let mut writer = SectorWriter::new(header.generation);
        let identity = header.push(&mut writer);
        let group = (Kind::Group, &1u64.to_le_bytes()[..], &[][..]);
        let crc = record::push(&mut writer, identity, identity.header_crc, group);
        let crc = record::push(&mut writer, identity, crc, (Kind::State, &state.encode(), &[]));
        let end = writer.offset();
        writer.finish();
        writer.fill_page(header.sectors);
        spare
            .file
            .write_all_at(writer.bytes().0, 0)
            .map_err(|error| Fault::io("write", &spare.path, error))?;
        spare.file.sync().map_err(|error| Fault::io("sync", &spare.path, error))?;
        let path = Name::segment(&options.directory, header.number);
        disk.rename(&spare.path, &path).map_err(|error| Fault::io("rename", &spare.path, error))?;
        // Mutant: the directory is not synced, so a crash can lose the name of a new segment.
        if !mutant!("no-directory-fsync") {
            disk.sync_directory(&options.directory)
                .map_err(|error| Fault::io("sync", &options.directory, error))?;
            newest::record(disk, options, header.number)?;
        }
        let segment = Segment {
            number: header.number,
            identity,
            bytes: header.sectors * SECTOR_BYTES as u64,
            path,
            file: spare.file,
            key: disk.encoding().keys.active().cloned(),
        };
        Ok(Self::resume(Resume { segment: Arc::new(segment), sectors: header.sectors, end, crc }))
    }

    /// Continues a segment that is durable up to `resume.end`.
    pub(super) fn resume(resume: Resume) -> Self {
        let next = next_sector(resume.end);
        Self {
            writer: SectorWriter::new(resume.segment.identity.generation),
            segment: resume.segment,
            group_open: false,
            sectors: resume.sectors,
            next_sector: next,
            synced_sector: next,
            crc: resume.crc,
            end: resume.end,
        }
    }

    /// Whether a record of `record_bytes`, header included, still fits.
    pub(super) fn fits(&self, record_bytes: usize) -> bool {
        let at = if self.group_open { self.end } else { sector_start(self.next_sector) + GROUP_BYTES };
        at + record_bytes as u64 <= sector_start(self.sectors)
    }

    /// Buffers one operation, which must fit. Returns its location if it is an entry.
    pub(super) fn push(&mut self, operation: &Operation) -> Option<Location> {
        debug_assert!(self.fits(operation.record_bytes()));
        self.open_group();
        let offset = self.end;
        let (kind, head, tail) = operation.encode();
        let head = head.as_slice();
        self.push_record((kind, head, tail));
        match operation {
            Operation::Entry(entry) => Some(Location {
                term: entry.position.term,
                segment: self.segment.number,
                offset,
                payload_bytes: u32::try_from(head.len() + tail.len()).expect("bounded by append"),
                is_estimate: false,
            }),
            _ => None,
        }
    }

    /// Starts a group if none is open. Its first record holds how far the segment was synced, so that
    /// recovery never mistakes corruption below that point for a torn write.
    pub(super) fn open_group(&mut self) {
        if self.group_open {
            return;
        }
        self.group_open = true;
        self.writer.restart(self.next_sector, 2 * WAL_GROUP_BYTES_MAX);
        let synced = self.synced_sector.to_le_bytes();
        self.push_record((Kind::Group, &synced, &[]));
    }

    fn push_record(&mut self, parts: (Kind, &[u8], &[u8])) {
        self.crc = record::push(&mut self.writer, self.segment.identity, self.crc, parts);
        self.end = self.writer.offset();
    }

    /// Writes the buffered group in one call.
    pub(super) fn write(&mut self) -> Result<(), Fault> {
        if !self.group_open {
            return Ok(());
        }
        self.group_open = false;
        let sectors = self.writer.finish();
        self.writer.fill_page(self.sectors);
        let (bytes, at) = self.writer.bytes();
        // The page cache is bypassed, because the member serves recent entries from its own memory.
        let written = self.segment.file.write_past_cache(bytes, at);
        written.map_err(|error| Fault::io("write", &self.segment.path, error))?;
        self.next_sector += sectors;
        Ok(())
    }

    /// Makes all written groups durable.
    pub(super) fn sync(&mut self) -> Result<(), Fault> {
        if self.synced_sector < self.next_sector {
            crate::fail_point!("walBeforeSync");
            let mut synced = self.segment.file.sync();
            // Mutant: a failed fsync is retried, and succeeds although the dirty pages were dropped.
            if mutant!("fsync-retried") && synced.is_err() {
                synced = self.segment.file.sync();
            }
            synced.map_err(|error| Fault::io("sync", &self.segment.path, error))?;
            self.synced_sector = self.next_sector;
            crate::fail_point!("walAfterSync");
        }
        Ok(())
    }

    /// Whether all written groups are durable.
    pub(super) fn is_synced(&self) -> bool {
        self.synced_sector == self.next_sector
    }

    /// Returns the segment's end offset and the checksum of its last record, for the next segment's header.
    pub(super) fn end(&self) -> (u64, u32) {
        (self.end, self.crc)
    }

    /// Returns the length of the file in bytes.
    pub(super) fn bytes(&self) -> u64 {
        self.sectors * SECTOR_BYTES as u64
    }
}
