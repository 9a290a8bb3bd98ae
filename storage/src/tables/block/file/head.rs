//! The start of a [`BlockFile`]: the superblock, redb's header, and the copy of that header.
//!
//! The copy is written and synced after the header is durable, and lies in another page of 4 KiB. So the two
//! are never in flight together, and one lost write cannot destroy both. Release 0.3.0 neither reads nor
//! updates the copy, which can therefore be stale: it must be verified against the pages before it is used.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::{BlockFile, GOD_BYTE_AT, HEADER_BYTES, HEADER_PREFIX_BYTES, SECTOR_BYTES, u32_at};
use crate::disk::DiskFile;
use crate::error::Fault;
use crate::tables::block::layout::{BLOCK_BYTES, GROUPS_START, SUPERBLOCK_BYTES, blocks_of};

const MAGIC: [u8; 8] = *b"KELSONDB";
/// Version of the file's layout; a file of another one is refused.
const FORMAT_VERSION: u32 = 2;
/// Bytes of the superblock's fields, which its CRC follows.
const SUPERBLOCK_FIELD_BYTES: usize = 16;
/// The file offset of the header's copy.
const COPY_AT: usize = SECTOR_BYTES;
const HEADER_CRC_AT: usize = HEADER_PREFIX_BYTES - size_of::<u32>();

/// The bytes before the first group, as they were when they were read.
pub(in crate::tables) struct Head {
    file: Arc<dyn DiskFile>,
    path: PathBuf,
    file_bytes: u64,
    bytes: Vec<u8>,
}

impl Head {
    /// Reads the start of `file`.
    ///
    /// # Errors
    /// [`Fault::Damaged`] if the file is too short, and [`Fault::Io`].
    pub(in crate::tables) fn read(file: Arc<dyn DiskFile>, path: &Path) -> Result<Self, Fault> {
        let file_bytes = file.length().map_err(|error| Fault::io("measure", path, error))?;
        if file_bytes < GROUPS_START {
            return Err(Fault::damaged(path, file_bytes, "the file is too short to be a database"));
        }
        let mut bytes = vec![0; GROUPS_START as usize];
        file.read_exact_at(&mut bytes, 0).map_err(|error| Fault::io("read", path, error))?;
        Ok(Self { file, path: path.to_owned(), file_bytes, bytes })
    }

    /// Fails with [`Fault::Unusable`] for another format, and with [`Fault::Damaged`] for a corrupt
    /// superblock.
    pub(in crate::tables) fn check_superblock(&self) -> Result<(), Fault> {
        let (bytes, path) = (&self.bytes, &self.path);
        if !bytes.starts_with(&MAGIC) {
            return Err(Fault::damaged(path, 0, "not a database: wrong magic"));
        }
        if u32_at(bytes, SUPERBLOCK_FIELD_BYTES) != crc32fast::hash(&bytes[..SUPERBLOCK_FIELD_BYTES]) {
            return Err(Fault::damaged(path, 0, "superblock checksum mismatch"));
        }
        if u32_at(bytes, 8) != FORMAT_VERSION || u32_at(bytes, 12) != BLOCK_BYTES as u32 {
            return Err(Fault::Unusable {
                path: path.clone(),
                what: format!(
                    "file format {} is not the format {FORMAT_VERSION} of this version; start the version that wrote it",
                    u32_at(bytes, 8)
                ),
            });
        }
        Ok(())
    }

    /// Returns redb's header, unless it fails its checksum.
    pub(in crate::tables) fn header(&self) -> Option<[u8; HEADER_BYTES]> {
        self.header_at(SUPERBLOCK_BYTES as usize)
    }

    /// Returns the copy of the header, unless it is missing or fails its checksum. It may be stale.
    pub(in crate::tables) fn copy(&self) -> Option<[u8; HEADER_BYTES]> {
        self.header_at(COPY_AT)
    }

    fn header_at(&self, offset: usize) -> Option<[u8; HEADER_BYTES]> {
        let header = self.bytes[offset..].first_chunk().copied();
        header.filter(|header| is_sealed(header))
    }

    /// Returns a new view of the file's blocks, without checking the superblock or the header.
    pub(in crate::tables) fn blocks(&self) -> BlockFile {
        let length = blocks_of(self.file_bytes) * BLOCK_BYTES as u64;
        BlockFile::over(Arc::clone(&self.file), &self.path, length)
    }

    /// Durably makes `header` the file's header, and the superblock valid. Only what differs is written.
    pub(in crate::tables) fn restore(&self, mut header: [u8; HEADER_BYTES]) -> Result<(), Fault> {
        seal(&mut header);
        let write = || {
            for (content, offset) in [(&superblock()[..], 0), (&header[..], SUPERBLOCK_BYTES)] {
                if !self.bytes[offset as usize..].starts_with(content) {
                    self.file.write_all_at(content, offset)?;
                }
            }
            self.file.sync()
        };
        write().map_err(|error| Fault::io("write", &self.path, error))
    }
}

/// Keeps the copy of the header up to date, at the cost of one fsync for each durable commit.
#[derive(Debug, Default)]
pub(super) struct HeaderCopy {
    /// The god byte of the newest header.
    god_byte: Option<u8>,
    /// The header that has yet to be copied.
    pending: Option<Vec<u8>>,
}

impl HeaderCopy {
    /// Notes that `header` is being written. The first phase of a commit keeps the god byte, and needs no
    /// copy.
    pub(super) fn follow(&mut self, header: &[u8]) {
        let god_byte = Some(header[GOD_BYTE_AT]);
        if std::mem::replace(&mut self.god_byte, god_byte) != god_byte || self.pending.is_some() {
            self.pending = Some(header[..header.len().min(HEADER_BYTES)].to_vec());
        }
    }

    /// Writes the copy if it is due, and returns whether it was. The caller syncs the header before, and the
    /// copy afterwards.
    pub(super) fn store(&mut self, file: &dyn DiskFile) -> io::Result<bool> {
        let Some(header) = self.pending.take() else {
            return Ok(false);
        };
        file.write_all_at(&header, COPY_AT as u64).map(|()| true)
    }
}

/// Returns the sector that starts a file.
pub(super) fn superblock() -> Vec<u8> {
    let (version, block_bytes) = (FORMAT_VERSION.to_le_bytes(), (BLOCK_BYTES as u32).to_le_bytes());
    let mut sector = [&MAGIC[..], &version, &block_bytes].concat();
    sector.extend(crc32fast::hash(&sector).to_le_bytes());
    sector.resize(SECTOR_BYTES, 0);
    sector
}

/// Stores the checksum of the part of `header` that redb does not protect.
pub(super) fn seal(header: &mut [u8]) {
    let crc = crc32fast::hash(&header[..HEADER_CRC_AT]);
    header[HEADER_CRC_AT..HEADER_PREFIX_BYTES].copy_from_slice(&crc.to_le_bytes());
}

/// Whether `header` has the checksum that [`seal`] gives it.
pub(super) fn is_sealed(header: &[u8]) -> bool {
    u32_at(header, HEADER_CRC_AT) == crc32fast::hash(&header[..HEADER_CRC_AT])
}
