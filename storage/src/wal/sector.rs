//! Sector stamps, which distinguish data that was never written from data that was written and then
//! corrupted.
//!
//! A segment is a sequence of 512-byte sectors. Each holds 508 bytes of data and ends in a stamp with the
//! generation that wrote it; a file gets a new generation each time it is reused. Sector writes are atomic,
//! so after a power loss a sector has the current generation's stamp, an older one, or none. Stamps have
//! parity, so a single bit flip never turns one into another valid stamp.
//!
//! Offsets in this module are *data offsets*: they exclude the stamps.

use std::io;

use crate::disk::DiskFile;
use crate::mutant;

/// Bytes of a sector on disk. Source: the unit that disks write atomically.
pub(super) const SECTOR_BYTES: usize = 512;
/// Bytes of data in a sector; the rest is its stamp.
pub(super) const SECTOR_DATA_BYTES: usize = SECTOR_BYTES - STAMP_BYTES;
const STAMP_BYTES: usize = 4;
/// Sectors per page of the page cache.
const PAGE_SECTORS: u64 = 8;
/// Bytes per read call when a whole segment is loaded.
const LOAD_BYTES: usize = 1024 * 1024;

/// One use of a file as a segment. The number increases whenever any file of the log becomes a segment, so it
/// is unique within the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Generation(u32);

impl Generation {
    /// The highest generation. With 64 MiB segments, 28 bits cover 16 PiB of log.
    const MAX: u32 = (1 << 28) - 1;

    /// Returns the generation `number`, or `None` for 0 (never written) and above [`Self::MAX`].
    pub(super) fn new(number: u32) -> Option<Self> {
        (1..=Self::MAX).contains(&number).then_some(Self(number))
    }

    pub(super) fn number(self) -> u32 {
        self.0
    }

    /// Returns the stamp: the number in the upper 28 bits, and the XOR of its seven nibbles in the lower
    /// four.
    fn stamp(self) -> u32 {
        let mut parity = self.0 ^ (self.0 >> 16);
        parity ^= parity >> 8;
        parity ^= parity >> 4;
        (self.0 << 4) | (parity & 0xf)
    }
}

/// When a sector was written, according to its stamp.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Age {
    /// Written in the file's current generation.
    Current,
    /// Never written, or written in an earlier generation: no write of the current one has reached it.
    Older,
    /// No write produces this stamp, so the stamp itself is corrupt.
    Impossible,
}

fn age(stamp: u32, current: Generation) -> Age {
    if stamp == 0 {
        return Age::Older;
    }
    match Generation::new(stamp >> 4) {
        Some(generation) if generation.stamp() != stamp || generation > current => Age::Impossible,
        Some(generation) if generation == current => Age::Current,
        // Mutant: a recycled file's sectors from an earlier generation are accepted as current.
        Some(_) if mutant!("stale-sectors-accepted") => Age::Current,
        Some(_) => Age::Older,
        None => Age::Impossible,
    }
}

/// The sector that holds the data byte at `offset`.
pub(super) fn sector_of(offset: u64) -> u64 {
    offset / SECTOR_DATA_BYTES as u64
}

/// The first sector that starts at or after `offset`.
pub(super) fn next_sector(offset: u64) -> u64 {
    offset.div_ceil(SECTOR_DATA_BYTES as u64)
}

/// The data offset at which `sector` starts.
pub(super) fn sector_start(sector: u64) -> u64 {
    sector * SECTOR_DATA_BYTES as u64
}

/// The file offset of the data byte at `offset`.
pub(super) fn file_offset(offset: u64) -> u64 {
    sector_of(offset) * SECTOR_BYTES as u64 + offset % SECTOR_DATA_BYTES as u64
}

/// Builds the buffer of one write, splitting data into stamped sectors.
#[derive(Debug)]
pub(super) struct SectorWriter {
    bytes: Vec<u8>,
    first_sector: u64,
    stamp: [u8; STAMP_BYTES],
}

impl SectorWriter {
    pub(super) fn new(generation: Generation) -> Self {
        Self { bytes: Vec::new(), first_sector: 0, stamp: generation.stamp().to_le_bytes() }
    }

    /// Starts over at the beginning of `sector`, keeping a buffer of at most `keep_bytes`.
    pub(super) fn restart(&mut self, sector: u64, keep_bytes: usize) {
        self.bytes.clear();
        self.bytes.shrink_to(keep_bytes);
        self.first_sector = sector;
    }

    /// The data offset of the next byte pushed.
    pub(super) fn offset(&self) -> u64 {
        sector_start(self.first_sector + (self.bytes.len() / SECTOR_BYTES) as u64)
            + (self.bytes.len() % SECTOR_BYTES) as u64
    }

    pub(super) fn push(&mut self, mut data: &[u8]) {
        while !data.is_empty() {
            let capacity = SECTOR_DATA_BYTES - self.bytes.len() % SECTOR_BYTES;
            let (now, later) = data.split_at(capacity.min(data.len()));
            self.bytes.extend_from_slice(now);
            if now.len() == capacity {
                self.bytes.extend_from_slice(&self.stamp);
            }
            data = later;
        }
    }

    /// Pads the last sector with zeros and returns the number of sectors.
    pub(super) fn finish(&mut self) -> u64 {
        let used = self.bytes.len() % SECTOR_BYTES;
        if used != 0 {
            let padded = self.bytes.len() + SECTOR_DATA_BYTES - used;
            self.bytes.resize(padded, 0);
            self.bytes.extend_from_slice(&self.stamp);
        }
        (self.bytes.len() / SECTOR_BYTES) as u64
    }

    /// Pads the write with unstamped zero sectors to the end of its last page, if it is the first write to
    /// that page, but not beyond sector `end`. A partial write to an uncached page would make the kernel read
    /// the page first.
    pub(super) fn fill_page(&mut self, end: u64) {
        let next = self.first_sector + (self.bytes.len() / SECTOR_BYTES) as u64;
        let last_page = next.saturating_sub(1) / PAGE_SECTORS * PAGE_SECTORS;
        if last_page >= self.first_sector {
            let missing = (last_page + PAGE_SECTORS).min(end).saturating_sub(next);
            let missing = usize::try_from(missing).expect("less than a page");
            self.bytes.resize(self.bytes.len() + missing * SECTOR_BYTES, 0);
        }
    }

    /// Returns the bytes to write and their file offset.
    pub(super) fn bytes(&self) -> (&[u8], u64) {
        (&self.bytes, self.first_sector * SECTOR_BYTES as u64)
    }
}

/// Sectors read from a file: their data, contiguous, and their stamps.
#[derive(Default)]
pub(super) struct Sectors {
    first: u64,
    data: Vec<u8>,
    stamps: Vec<u32>,
}

impl Sectors {
    /// Reads `count` sectors from `first` on.
    pub(super) fn load(file: &dyn DiskFile, first: u64, count: u64) -> io::Result<Self> {
        let mut sectors = Self::default();
        sectors.reload(file, first, count)?;
        Ok(sectors)
    }

    /// Reads `count` sectors from `first` on into the existing buffers. Faulting in fresh memory takes
    /// several times as long as the read itself.
    pub(super) fn reload(&mut self, file: &dyn DiskFile, first: u64, count: u64) -> io::Result<()> {
        let count = usize::try_from(count).map_err(io::Error::other)?;
        self.first = first;
        self.data.clear();
        self.data.reserve_exact(count * SECTOR_DATA_BYTES);
        self.stamps.clear();
        self.stamps.reserve_exact(count);
        let mut raw = vec![0; LOAD_BYTES.min(count * SECTOR_BYTES)];
        let mut offset = first * SECTOR_BYTES as u64;
        let mut left = count * SECTOR_BYTES;
        while left > 0 {
            let part = left.min(raw.len());
            file.read_exact_at(&mut raw[..part], offset)?;
            for sector in raw[..part].as_chunks::<SECTOR_BYTES>().0 {
                let (data, stamp) = sector.split_at(SECTOR_DATA_BYTES);
                self.data.extend_from_slice(data);
                self.stamps.push(u32::from_le_bytes(stamp.try_into().expect("512 - 508 = 4")));
            }
            offset += part as u64;
            left -= part;
        }
        Ok(())
    }

    /// The sector after the last one.
    pub(super) fn end(&self) -> u64 {
        self.first + self.stamps.len() as u64
    }

    /// The age of `sector`, which must be one of those loaded.
    pub(super) fn age(&self, sector: u64, current: Generation) -> Age {
        let place = usize::try_from(sector - self.first).expect("was loaded, so it fits memory");
        age(self.stamps[place], current)
    }

    /// Returns the generation that the stamp of `sector` specifies, unverified; `None` if it is blank or was
    /// not loaded.
    pub(super) fn generation(&self, sector: u64) -> Option<Generation> {
        let place = usize::try_from(sector.checked_sub(self.first)?).ok()?;
        Generation::new(self.stamps.get(place)? >> 4)
    }

    /// Returns `bytes` bytes from the data offset `offset`, or `None` unless all of them are loaded.
    pub(super) fn data(&self, offset: u64, bytes: usize) -> Option<&[u8]> {
        let from = usize::try_from(offset.checked_sub(sector_start(self.first))?).ok()?;
        self.data.get(from..from.checked_add(bytes)?)
    }

    /// All data, to be sliced without copying; it starts at the data offset [`Sectors::data_start`].
    pub(super) fn into_data(self) -> Vec<u8> {
        self.data
    }

    /// The data offset of the first byte loaded.
    pub(super) fn data_start(&self) -> u64 {
        sector_start(self.first)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_single_flip_of_a_stamp_makes_another_valid_one() {
        let current = Generation(0x0abc_def1);
        for number in [1, 2, 16, 0x1111, 0x0abc_def1] {
            let stamp = Generation(number).stamp();
            for bit in 0..32 {
                assert_eq!(age(stamp ^ (1 << bit), current), Age::Impossible, "{number} bit {bit}");
            }
        }
        assert_eq!(age(current.stamp(), current), Age::Current);
        assert_eq!(age(Generation(7).stamp(), current), Age::Older);
        assert_eq!(age(Generation(0x0abc_def2).stamp(), current), Age::Impossible);
        assert_eq!(age(0, current), Age::Older);
    }

    #[test]
    fn offsets_count_data_bytes_only() {
        let mut writer = SectorWriter::new(Generation(1));
        writer.restart(3, 0);
        assert_eq!(writer.offset(), 3 * 508);
        writer.push(&[7; 508]);
        assert_eq!(writer.offset(), 4 * 508);
        writer.push(&[8; 600]);
        assert_eq!(writer.offset(), 4 * 508 + 600);
        assert_eq!(writer.finish(), 3);
        let (bytes, at) = writer.bytes();
        assert_eq!((bytes.len(), at), (3 * 512, 3 * 512));
        assert_eq!(file_offset(4 * 508 + 1), 4 * 512 + 1);
        assert_eq!((sector_of(507), sector_of(508)), (0, 1));
        assert_eq!((next_sector(508), next_sector(509)), (1, 2));
    }

    /// Otherwise the first write to each page of a recycled file makes the kernel read that page.
    #[test]
    fn the_first_write_to_a_page_covers_the_whole_page() {
        // First sector, sectors with data, sectors of the file; sectors written.
        for (first, sectors, end, written) in [
            (0, 1, 64, 8),
            (1, 1, 64, 1),
            (1, 7, 64, 7),
            (1, 8, 64, 15),
            (7, 1, 64, 1),
            (8, 8, 64, 8),
            (8, 9, 64, 16),
            (60, 5, 66, 6),
            (64, 1, 65, 1),
        ] {
            let mut writer = SectorWriter::new(Generation(1));
            writer.restart(first, 0);
            writer.push(&vec![7; sectors * SECTOR_DATA_BYTES]);
            assert_eq!(writer.finish(), sectors as u64);
            writer.fill_page(end);
            let (bytes, _) = writer.bytes();
            assert_eq!(bytes.len() / SECTOR_BYTES, written, "{sectors} from {first}, {end} in all");
            assert!(bytes[sectors * SECTOR_BYTES..].iter().all(|byte| *byte == 0));
        }
    }
}
