//! The file `member/incarnations`: `KELSNINC | version u32 | crc32 u32 | IncarnationFile`, little-endian.
//!
//! The checksum covers the protobuf message. The file is replaced by a rename, so a crash leaves the old or
//! the new one.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use kelson_proto::peer;
use kelson_storage::disk::Disk;
use kelson_storage::error::Fault;
use prost::Message;

/// The first bytes of the file.
const MAGIC: &[u8; 8] = b"KELSNINC";
/// Version of the file format.
const VERSION: u32 = 1;
/// Size of the magic, version and checksum, in bytes.
const HEADER_BYTES: usize = 16;

/// Size above which the file is corrupt, in bytes. A full history with all sightings takes less than 8 KiB.
const FILE_BYTES_MAX: u64 = 64 * 1024;

/// Reads and replaces the file. Every call blocks.
pub(super) struct IncarnationFile {
    pub(super) disk: Arc<dyn Disk>,
    pub(super) path: PathBuf,
}

impl IncarnationFile {
    /// Returns the content, which is empty if there is no file: release 6d19d9b writes none.
    pub(super) fn read(&self) -> Result<peer::IncarnationFile, Fault> {
        let failed = |source| Fault::io("read", &self.path, source);
        let file = match self.disk.open(&self.path, false) {
            Ok(file) => file,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                return Ok(peer::IncarnationFile::default());
            }
            Err(error) => return Err(failed(error)),
        };
        // A truncated read fails the checksum.
        let mut bytes = vec![0; file.length().map_err(failed)?.min(FILE_BYTES_MAX) as usize];
        file.read_exact_at(&mut bytes, 0).map_err(failed)?;
        self.decode(&bytes)
    }

    fn decode(&self, bytes: &[u8]) -> Result<peer::IncarnationFile, Fault> {
        let corrupt = |what: &str| {
            let remedy = "delete this file if the rest of the data directory is the member's latest";
            Fault::damaged(&self.path, 0, format!("{what}; {remedy}"))
        };
        let Some((header, body)) = bytes.split_first_chunk::<HEADER_BYTES>() else {
            return Err(corrupt("the header is truncated"));
        };
        let number =
            |at: usize| u32::from_le_bytes([header[at], header[at + 1], header[at + 2], header[at + 3]]);
        if !header.starts_with(MAGIC) || number(12) != crc32fast::hash(body) {
            return Err(corrupt("checksum mismatch"));
        }
        if number(8) != VERSION {
            return Err(Fault::Unusable {
                path: self.path.clone(),
                what: format!(
                    "the file has format {}, and this release reads format {VERSION}; start the release that wrote it",
                    number(8)
                ),
            });
        }
        peer::IncarnationFile::decode(body).map_err(|error| corrupt(&error.to_string()))
    }

    /// Replaces the content durably.
    pub(super) fn write(&self, content: &peer::IncarnationFile) -> Result<(), Fault> {
        let body = content.encode_to_vec();
        let checksum = crc32fast::hash(&body).to_le_bytes();
        let bytes = [MAGIC.as_slice(), &VERSION.to_le_bytes(), &checksum, &body].concat();
        let temporary = self.path.with_extension("tmp");
        let write = || {
            let file = self.disk.open(&temporary, true)?;
            file.set_length(0)?;
            file.write_all_at(&bytes, 0)?;
            file.sync()?;
            self.disk.rename(&temporary, &self.path)?;
            self.disk.sync_directory(self.path.parent().unwrap_or(&self.path))
        };
        write().map_err(|source| Fault::io("write", &self.path, source))
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use kelson_storage::testing::FaultyDisk;

    use super::*;

    /// A file of format 1.
    const FORMAT_1: &[u8] = b"KELSNINC\
        \x01\x00\x00\x00\x59\x1d\xe7\xd5\x0a\x11\x08\x03\x11\x04\x00\x00\x00\x00\x00\x00\
        \x00\x1a\x04\x08\x02\x10\x09\x12\x13\x08\x05\x10\x06\x19\x07\x00\x00\x00\x00\x00\
        \x00\x00\x22\x04\x08\x02\x10\x09\x1a\x02\x6e\x6f";

    fn content() -> peer::IncarnationFile {
        let progress = Some(peer::LogId { term: 2, index: 9 });
        peer::IncarnationFile {
            own: vec![peer::Incarnation {
                number: 3,
                nonce: 4,
                start: progress,
            }],
            sightings: vec![peer::Sighting {
                member: 5,
                number: 6,
                nonce: 7,
                progress,
            }],
            refusal: "no".to_owned(),
            was_empty: false,
        }
    }

    fn on(disk: &FaultyDisk) -> IncarnationFile {
        disk.create_directory(Path::new("/member")).unwrap();
        IncarnationFile {
            disk: Arc::new(disk.clone()),
            path: "/member/incarnations".into(),
        }
    }

    #[test]
    fn a_write_survives_a_power_cut_and_has_format_1() {
        let disk = FaultyDisk::new();
        let file = on(&disk);
        assert_eq!(file.read().unwrap(), peer::IncarnationFile::default());
        file.write(&content()).unwrap();
        assert_eq!(disk.bytes(&file.path).unwrap(), FORMAT_1);
        for seed in 0..20 {
            assert_eq!(on(&disk.crash(seed)).read().unwrap(), content());
        }
    }

    #[test]
    fn every_flipped_bit_and_every_truncation_is_refused() {
        let file = on(&FaultyDisk::new());
        assert_eq!(file.decode(FORMAT_1).unwrap(), content());
        for bit in 0..FORMAT_1.len() * 8 {
            let mut bytes = FORMAT_1.to_vec();
            bytes[bit / 8] ^= 1 << (bit % 8);
            assert!(file.decode(&bytes).is_err(), "bit {bit}");
            assert!(file.decode(&FORMAT_1[..bit / 8]).is_err(), "{} bytes", bit / 8);
        }
    }
}
