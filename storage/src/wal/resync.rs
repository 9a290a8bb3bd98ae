//! Finds the records that follow a lost sector of a segment, for a [salvage](super::salvage).
//!
//! Every group starts on a sector, and a record's checksum can be verified without its predecessors. That
//! checksum continues from the segment header's, which the first record repeats. So no record depends on any
//! single other sector.

use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;

use super::record::{self, Content, ENTRY_HEAD_BYTES, Found, HEADER_BYTES, Identity};
use super::sector::{SECTOR_BYTES, Sectors, sector_start};
use super::segment::Segment;
use super::{WalEntry, encryption};
use crate::disk::DiskFile;
use crate::encoding::Keyring;
use crate::revision::LogPosition;

/// Most bytes that are read of a segment without a header. It exceeds a segment that holds the largest entry.
const SEGMENT_BYTES_MAX: u64 = 1 << 30;

/// A group at which a replay can start.
#[derive(Clone, Copy, Debug)]
pub(super) struct Entrance {
    /// The group's data offset.
    pub(super) offset: u64,
    /// The checksum of the record before it.
    pub(super) previous_crc: u32,
    /// The index before the first entry, with that entry's term. An entry with this position precedes it in
    /// every log, by the Log Matching Property (Raft thesis 3.5).
    pub(super) base: Option<LogPosition>,
}

/// Returns the first group from `sector` on; `None` unless valid records lead from it to an entry.
pub(super) fn entrance(sectors: &Sectors, identity: Identity, sector: u64) -> Option<Entrance> {
    let starts_group = |at: &u64| {
        let found = record::read(sectors, identity, *at, None);
        matches!(found, Found::Record { content: Content::Group { .. }, .. })
    };
    let offset = (sector..sectors.end()).map(sector_start).find(starts_group)?;
    let LogPosition { term, index } = first_entry(sectors, identity, offset)?.position;
    Some(Entrance {
        offset,
        previous_crc: record::previous_crc(sectors, offset)?,
        base: index.checked_sub(1).map(|index| LogPosition { term, index }),
    })
}

/// Opens segment `number` without its header; `None` if its first record is unreadable too. Its key is the
/// one of `keys` that authenticates its first entry.
pub(super) fn without_header(
    file: Arc<dyn DiskFile>,
    path: PathBuf,
    number: u64,
    keys: &Keyring,
) -> Option<Arc<Segment>> {
    let bytes = file.length().ok().filter(|bytes| *bytes <= SEGMENT_BYTES_MAX)?;
    let sectors = Sectors::load(&*file, 0, bytes / SECTOR_BYTES as u64).ok()?;
    let start = sector_start(1);
    let identity =
        Identity { generation: sectors.generation(1)?, header_crc: record::previous_crc(&sectors, start)? };
    if !matches!(record::read(&sectors, identity, start, None), Found::Record { .. }) {
        return None;
    }
    let key = first_entry(&sectors, identity, start).and_then(|entry| {
        let mut keys = keys.ids().filter_map(|id| keys.find(id, &path).ok());
        keys.find(|key| encryption::open(Some(key), entry.clone()).is_some())
    });
    Some(Arc::new(Segment { number, identity, bytes, path, file, key }))
}

/// Returns the first entry from the data offset `at` on, as it is stored; `None` if an invalid record comes
/// first.
fn first_entry(sectors: &Sectors, identity: Identity, mut at: u64) -> Option<WalEntry> {
    while at < sector_start(sectors.end()) {
        at = match record::read(sectors, identity, at, None) {
            Found::Record { content: Content::Entry(position), payload_bytes, .. } => {
                let record = sectors.data(at, HEADER_BYTES + payload_bytes)?;
                let payload = Bytes::copy_from_slice(&record[HEADER_BYTES + ENTRY_HEAD_BYTES..]);
                return Some(WalEntry { position, payload });
            }
            Found::Record { end, .. } | Found::EndOfGroup(end) => end,
            Found::Unwritten | Found::Corrupt(_) => return None,
        };
    }
    None
}
