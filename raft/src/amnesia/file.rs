//! The file `member/incarnations`, which stores this member's incarnations, its sightings of its peers and,
//! if a peer has shown that the directory lost state, the reason why it must not be used.
//!
//! The layout is `KELSNINC | version u32 | crc32 u32 | IncarnationFile`, little-endian.
//!
//! The checksum covers the protobuf message. The file is replaced by a rename, so a crash leaves the old or
//! the new one.

use std::path::Path;
use std::sync::Arc;

use kelson_proto::peer;
use kelson_storage::disk::{Disk, SmallFile};
use kelson_storage::error::Fault;
use prost::Message;

/// The first bytes of the file.
const MAGIC: &[u8; 8] = b"KELSNINC";
/// Version of the file format.
const VERSION: u32 = 1;
/// Size of the magic, version and checksum, in bytes.
const HEADER_BYTES: usize = 16;

/// Size of the content above which URLs are dropped, in bytes, so that the file stays within the size of a
/// [`SmallFile`].
const CONTENT_BYTES_MAX: usize = 40 * 1024;

/// Reads and replaces the file. Every call blocks.
pub(super) struct IncarnationFile {
    /// All incarnations and sightings together take less than 8 KiB.
    pub(super) file: SmallFile,
}

impl IncarnationFile {
    /// Returns a handle on the file in `data_dir`, without accessing the disk.
    pub(super) fn of(disk: Arc<dyn Disk>, data_dir: &Path) -> Self {
        let file = SmallFile::new(disk, data_dir.join("member").join("incarnations"));
        Self { file }
    }

    /// Returns the content, which is empty if there is no file: release 0.1.0 writes none.
    pub(super) fn read(&self) -> Result<peer::IncarnationFile, Fault> {
        // A truncated read fails the checksum.
        let content = self.file.read()?.map(|bytes| self.decode(&bytes));
        content.unwrap_or_else(|| Ok(peer::IncarnationFile::default()))
    }

    fn decode(&self, bytes: &[u8]) -> Result<peer::IncarnationFile, Fault> {
        let corrupt = |what: &str| {
            let remedy = "if the rest of the data directory is the member's latest, start once with a new --restored=TOKEN";
            Fault::damaged(self.file.path(), 0, format!("{what}; {remedy}"))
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
                path: self.file.path().to_owned(),
                what: format!(
                    "the file has format {}, and this release reads format {VERSION}; start the release that wrote it",
                    number(8)
                ),
            });
        }
        peer::IncarnationFile::decode(body).map_err(|error| corrupt(&error.to_string()))
    }

    /// Replaces the content durably.
    pub(super) fn write(&self, mut content: peer::IncarnationFile) -> Result<(), Fault> {
        while content.encoded_len() > CONTENT_BYTES_MAX && !content.peer_urls.is_empty() {
            content.peer_urls.pop();
        }
        let body = content.encode_to_vec();
        let checksum = crc32fast::hash(&body).to_le_bytes();
        let bytes = [MAGIC.as_slice(), &VERSION.to_le_bytes(), &checksum, &body].concat();
        self.file.replace(&bytes)
    }
}

#[cfg(test)]
mod tests {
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
            own: vec![peer::Incarnation { number: 3, nonce: 4, start: progress }],
            sightings: vec![peer::Sighting { member: 5, number: 6, nonce: 7, progress }],
            refusal: "no".to_owned(),
            ..peer::IncarnationFile::default()
        }
    }

    fn on(disk: &FaultyDisk) -> IncarnationFile {
        disk.create_directory(Path::new("/member")).unwrap();
        IncarnationFile::of(Arc::new(disk.clone()), Path::new("/"))
    }

    #[test]
    fn a_write_survives_a_power_cut_and_has_format_1() {
        let disk = FaultyDisk::new();
        let file = on(&disk);
        assert_eq!(file.read().unwrap(), peer::IncarnationFile::default());
        file.write(content()).unwrap();
        assert_eq!(disk.bytes(file.file.path()).unwrap(), FORMAT_1);
        for seed in 0..20 {
            assert_eq!(on(&disk.crash(seed)).read().unwrap(), content());
        }
    }

    #[test]
    fn urls_that_would_not_be_read_back_are_dropped() {
        let file = on(&FaultyDisk::new());
        let with_urls = |count| peer::IncarnationFile {
            is_old_copy: true,
            peer_urls: vec!["u".repeat(1000); count],
            ..content()
        };
        file.write(with_urls(640)).unwrap();
        assert_eq!(file.read().unwrap(), with_urls(40));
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
