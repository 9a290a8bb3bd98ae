//! Turns compressed input or a stream into a file that can be read in several passes.
//!
//! The format is detected by content. The copy has no name (`O_TMPFILE`), so not even a crash leaves it
//! behind. Input that does not begin like a database is refused after [`HEAD_BYTES`], only one layer of
//! compression is unpacked, and the size of the copy is limited.

use std::fs::File;
use std::io::{self, Read, Seek, Write};
use std::path::Path;

use flate2::read::MultiGzDecoder;
use kelson_shared::base::envelope::{AGE_MAGIC, Identities, ZSTD_WINDOW_LOG_MAX};
use kelson_shared::base::input_file::InputFile;
use kelson_shared::data::data_dir::{HEAD_BYTES, starts_like_bbolt};
use kelson_storage::disk::DiskSpace;
use kelson_storage::disk::os::RealDisk;
use zip::ZipArchive;

use crate::common::output::CommandError;
use crate::common::progress;

/// Default limit of a copy, in bytes: 8 times the largest quota that etcd recommends.
const UNPACKED_BYTES_MAX: u64 = 64 << 30;

/// Size of one read and write of a copy, in bytes.
const BUFFER_BYTES: usize = 512 * 1024;

/// What a file holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Format {
    /// A snapshot, or etcd's `member/snap/db`.
    Bbolt,
    /// Kelson's `member/snap/db`.
    Checkpoint,
    Gzip,
    Zstd,
    Zip,
    Age,
    Unknown,
}

impl Format {
    /// Returns the format of a file that begins with `head`.
    fn of(head: &[u8]) -> Self {
        match head {
            [0x1f, 0x8b, ..] => Self::Gzip,
            // A frame, or a skippable frame as `pzstd` writes it first (RFC 8878).
            [0x28, 0xb5, 0x2f, 0xfd, ..] | [0x50..=0x5f, 0x2a, 0x4d, 0x18, ..] => Self::Zstd,
            [b'P', b'K', 3, 4, ..] => Self::Zip,
            _ if head.starts_with(AGE_MAGIC) => Self::Age,
            _ if head.starts_with(b"KELSONDB") => Self::Checkpoint,
            _ if starts_like_bbolt(head) => Self::Bbolt,
            _ => Self::Unknown,
        }
    }
}

/// Where and how far input is unpacked.
pub(super) struct Unpacker<'a> {
    /// The input's name in messages.
    pub name: &'a Path,
    /// A directory on the file system that holds the copies.
    pub scratch: &'a Path,
    /// Whether the copies are encrypted.
    pub encrypts: bool,
    /// `--max-unpacked-bytes`.
    pub bytes_max: Option<u64>,
    pub identities: Identities,
}

impl Unpacker<'_> {
    /// Returns the content of `input` and its format. An uncompressed regular file is returned as it is.
    pub(crate) fn unpack(&self, mut input: File) -> Result<(InputFile, Format), CommandError> {
        let metadata = input.metadata().map_err(|error| self.unreadable(error))?;
        // Standard input can be a regular file of which a part has been read.
        let is_seekable = metadata.is_file() && input.stream_position().is_ok_and(|at| at == 0);
        let head = self.head(&mut input)?;
        let format = Format::of(&head);
        let whole = |input| head.as_slice().chain(input);
        match format {
            Format::Gzip => self.copy_database(MultiGzDecoder::new(whole(input))),
            Format::Zstd => self.unzstd(whole(input)),
            Format::Age => {
                let plain = self.identities.decrypt(io::BufReader::new(whole(input)));
                let mut plain = plain.map_err(|error| self.unreadable(error))?;
                let head = self.head(&mut plain)?;
                match (Format::of(&head), head.as_slice().chain(plain)) {
                    (Format::Zstd, content) => self.unzstd(content),
                    (_, content) => self.copy_database(content),
                }
            }
            Format::Zip if is_seekable => self.unzip(input),
            // The list of an archive's files is at its end.
            Format::Zip => self.unzip(self.copy(whole(input))?),
            _ if is_seekable => Ok((InputFile::plain(input), format)),
            _ => self.copy_database(whole(input)),
        }
    }

    /// Creates a file without a name.
    pub(crate) fn temporary_file(&self) -> Result<InputFile, CommandError> {
        InputFile::temporary(self.scratch, self.encrypts).map_err(|error| self.unwritable(error))
    }

    /// Returns the error for a failed write to a temporary file.
    pub(crate) fn unwritable(&self, error: io::Error) -> CommandError {
        let scratch = self.scratch.display();
        CommandError::Failed(format!("cannot write a temporary file in {scratch}: {error}"))
    }

    fn unzstd(&self, content: impl Read) -> Result<(InputFile, Format), CommandError> {
        let mut decoder = zstd::Decoder::new(content).map_err(|error| self.unreadable(error))?;
        let result = decoder.window_log_max(ZSTD_WINDOW_LOG_MAX);
        result.map_err(|error| self.unreadable(error))?;
        self.copy_database(decoder)
    }

    fn unzip(&self, archive: impl Read + Seek) -> Result<(InputFile, Format), CommandError> {
        let mut archive = ZipArchive::new(archive).map_err(|error| self.unreadable(error))?;
        let names = archive.file_names_raw().enumerate();
        let files: Vec<_> = names.filter(|(_, name)| !name.ends_with(b"/")).collect();
        let [(index, _)] = files[..] else {
            let count = files.len();
            return Err(
                self.unreadable(format!("the archive has {count} files; extract the snapshot from it"))
            );
        };
        self.copy_database(archive.by_index(index).map_err(|error| self.unreadable(error))?)
    }

    fn copy_database(&self, mut content: impl Read) -> Result<(InputFile, Format), CommandError> {
        let head = self.head(&mut content)?;
        match Format::of(&head) {
            format @ (Format::Bbolt | Format::Checkpoint) => {
                Ok((self.copy(head.as_slice().chain(content))?, format))
            }
            _ => Err(self.unreadable("the content is not an etcd snapshot or a member's database")),
        }
    }

    fn head(&self, content: &mut impl Read) -> Result<Vec<u8>, CommandError> {
        let mut head = Vec::new();
        let read = content.take(HEAD_BYTES).read_to_end(&mut head);
        read.map_err(|error| self.unreadable(error))?;
        Ok(head)
    }

    /// Copies `content` to its end, where a decoder verifies its checksum.
    fn copy(&self, mut content: impl Read) -> Result<InputFile, CommandError> {
        let mut file = self.temporary_file()?;
        let bytes_max = self.limit();
        let _spinner = progress::spinner("unpacking");
        let mut buffer = vec![0; BUFFER_BYTES];
        let mut bytes = 0;
        loop {
            let part = match content.read(&mut buffer) {
                Ok(0) => return Ok(file),
                Ok(read) => &buffer[..read],
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                Err(error) => return Err(self.unreadable(error)),
            };
            if bytes + part.len() as u64 > bytes_max {
                return Err(self.unreadable(format!(
                    "it unpacks to more than {bytes_max} bytes; make room in {}, or raise --max-unpacked-bytes",
                    self.scratch.display()
                )));
            }
            file.write_all(part).map_err(|error| self.unwritable(error))?;
            bytes += part.len() as u64;
        }
    }

    /// The most bytes of one copy. By default it leaves half of the free space, which a restore needs for its
    /// result.
    fn limit(&self) -> u64 {
        let room = DiskSpace::of(&RealDisk::new(), self.scratch).and_then(DiskSpace::unpacked_bytes_max);
        self.bytes_max.unwrap_or(UNPACKED_BYTES_MAX.min(room.unwrap_or(u64::MAX)))
    }

    fn unreadable(&self, why: impl std::fmt::Display) -> CommandError {
        CommandError::Failed(format!("cannot read {}: {why}", self.name.display()))
    }
}
