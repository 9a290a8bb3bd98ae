//! Segment files: their names, and the header that identifies a segment and links it to its predecessor.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::WalOptions;
use super::record::Identity;
use super::sector::{Generation, SECTOR_BYTES, SECTOR_DATA_BYTES, SectorWriter, Sectors};
use crate::disk::DiskFile;
use crate::encoding::{Key, KeyId, Keyring};
use crate::error::Fault;
use crate::revision::LogPosition;

const MAGIC: [u8; 8] = *b"KELSNWAL";
/// Format version of the log's directory. The magic, version and checksum have the same offsets in all
/// versions.
const FORMAT_VERSION: u32 = 1;
/// The version of a segment whose entries are encrypted.
const ENCRYPTED_VERSION: u32 = 2;
/// The header fills the data of sector 0; its last four bytes are the checksum of the rest.
const CRC_AT: usize = SECTOR_DATA_BYTES - 4;

/// The role of a file, according to its name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Name {
    /// Part of the log; numbers have no gaps.
    Segment(u64),
    /// A zero-filled or recycled file that is ready to become a segment.
    Spare(u64),
    /// A spare that is not fully zero-filled, or a file that is being deleted. Startup removes it.
    Unfinished,
    /// An empty file, which records that the log of member `owner` has reached segment `number`.
    Newest { owner: u64, number: u64 },
}

impl Name {
    /// The file that is locked while the log is open.
    pub(super) const LOCK: &'static str = "lock";

    pub(super) fn parse(name: &str) -> Option<Self> {
        let number =
            |digits: &str| (digits.len() == 16).then(|| u64::from_str_radix(digits, 16).ok()).flatten();
        if name.ends_with(".tmp") {
            return Some(Self::Unfinished);
        }
        let stem = name.strip_suffix(".wal")?;
        if let Some((owner, digits)) = stem.strip_prefix("newest-").and_then(|rest| rest.split_once('-')) {
            return Some(Self::Newest { owner: number(owner)?, number: number(digits)? });
        }
        match stem.strip_prefix("spare-") {
            Some(digits) => number(digits).map(Self::Spare),
            None => number(stem).map(Self::Segment),
        }
    }

    pub(super) fn segment(directory: &Path, number: u64) -> PathBuf {
        directory.join(format!("{number:016x}.wal"))
    }

    /// The name ends in `.wal`, so that whatever moves or deletes a whole log takes this file along.
    pub(super) fn newest(directory: &Path, owner: u64, number: u64) -> PathBuf {
        directory.join(format!("newest-{owner:016x}-{number:016x}.wal"))
    }

    pub(super) fn spare(directory: &Path, number: u64) -> PathBuf {
        directory.join(format!("spare-{number:016x}.wal"))
    }

    pub(super) fn unfinished(directory: &Path, number: u64) -> PathBuf {
        directory.join(format!("spare-{number:016x}.wal.tmp"))
    }
}

/// A file that can become a segment.
#[derive(Debug)]
pub(super) struct Spare {
    pub(super) file: Arc<dyn DiskFile>,
    pub(super) path: PathBuf,
    pub(super) bytes: u64,
}

impl Spare {
    pub(super) fn sectors(&self) -> u64 {
        self.bytes / SECTOR_BYTES as u64
    }
}

/// An open segment, shared between the log's writer and its readers.
#[derive(Debug)]
pub(super) struct Segment {
    pub(super) number: u64,
    pub(super) identity: Identity,
    /// Length of the file.
    pub(super) bytes: u64,
    pub(super) path: PathBuf,
    pub(super) file: Arc<dyn DiskFile>,
    /// The key of the entries' payloads; `None` if they are plaintext.
    pub(super) key: Option<Arc<Key>>,
}

impl Segment {
    pub(super) fn key_id(&self) -> Option<KeyId> {
        self.key.as_ref().map(|key| key.id())
    }

    /// Fails if a file of `length` bytes is shorter than the header specifies.
    pub(super) fn check_length(&self, length: u64) -> Result<(), Fault> {
        if length >= self.bytes {
            return Ok(());
        }
        let what = format!("the segment is truncated: expected {} bytes", self.bytes);
        Err(Fault::damaged(&self.path, length, what))
    }
}

/// Sector 0 of a segment.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Header {
    pub(super) cluster_id: u64,
    pub(super) member_id: u64,
    pub(super) number: u64,
    pub(super) generation: Generation,
    /// Length of the file in sectors, header included. A shorter file has been truncated.
    pub(super) sectors: u64,
    /// Data offset at which the previous segment ends. It was synced up to there before this header was
    /// written.
    pub(super) previous_end: u64,
    /// Checksum of the previous segment's last record.
    pub(super) previous_crc: u32,
    /// The newest position of the log when this segment was created.
    pub(super) base: Option<LogPosition>,
    /// The key of the entries' payloads. Earlier generations of the file had the same one.
    pub(super) key: Option<KeyId>,
}

impl Header {
    /// Appends the header to `writer`, which must be at sector 0, and returns the identity for its records.
    pub(super) fn push(&self, writer: &mut SectorWriter) -> Identity {
        let mut data = Vec::with_capacity(SECTOR_DATA_BYTES);
        data.extend_from_slice(&MAGIC);
        data.extend_from_slice(&self.key.map_or(FORMAT_VERSION, |_| ENCRYPTED_VERSION).to_le_bytes());
        data.extend_from_slice(&self.generation.number().to_le_bytes());
        for field in [self.cluster_id, self.member_id, self.number, self.sectors, self.previous_end] {
            data.extend_from_slice(&field.to_le_bytes());
        }
        data.extend_from_slice(&self.previous_crc.to_le_bytes());
        data.extend_from_slice(&u32::from(self.base.is_some()).to_le_bytes());
        let base = self.base.unwrap_or_default();
        data.extend_from_slice(&base.term.to_le_bytes());
        data.extend_from_slice(&base.index.to_le_bytes());
        data.extend_from_slice(&self.key.map_or(0, |id| id.0).to_be_bytes());
        data.resize(CRC_AT, 0);
        let header_crc = crc32fast::hash(&data);
        data.extend_from_slice(&header_crc.to_le_bytes());
        writer.push(&data);
        Identity { generation: self.generation, header_crc }
    }

    /// Reads sector 0. The outer error is an I/O failure, and the inner one an invalid header.
    fn load(file: &dyn DiskFile) -> std::io::Result<Result<(Self, Identity), HeaderError>> {
        let sectors = Sectors::load(file, 0, 1)?;
        let data = sectors.data(0, SECTOR_DATA_BYTES).unwrap_or_default();
        if data.iter().all(|byte| *byte == 0) {
            return Ok(Err(HeaderError::Empty));
        }
        let word = |at: usize| u32::from_le_bytes(data[at..at + 4].try_into().expect("4 bytes"));
        let long = |at: usize| u64::from_le_bytes(data[at..at + 8].try_into().expect("8 bytes"));
        let header_crc = word(CRC_AT);
        if data[..8] != MAGIC || crc32fast::hash(&data[..CRC_AT]) != header_crc {
            return Ok(Err(HeaderError::Corrupt("the checksum of the segment's header does not match")));
        }
        if !matches!(word(8), FORMAT_VERSION | ENCRYPTED_VERSION) {
            return Ok(Err(HeaderError::Version(word(8))));
        }
        let Some(generation) = Generation::new(word(12)) else {
            return Ok(Err(HeaderError::Corrupt("the segment's generation is out of range")));
        };
        if sectors.age(0, generation) != super::sector::Age::Current {
            return Ok(Err(HeaderError::Corrupt("the stamp of the segment's header is corrupt")));
        }
        let header = Self {
            cluster_id: long(16),
            member_id: long(24),
            number: long(32),
            generation,
            sectors: long(40),
            previous_end: long(48),
            previous_crc: word(56),
            base: (word(60) != 0).then(|| LogPosition { term: long(64), index: long(72) }),
            key: (word(8) == ENCRYPTED_VERSION).then(|| KeyId(long(80).swap_bytes())),
        };
        Ok(Ok((header, Identity { generation, header_crc })))
    }
}

enum HeaderError {
    Empty,
    Corrupt(&'static str),
    Version(u32),
}

/// Opens the segment at `path`. Checks its length, that it is segment `number`, and that it belongs to this
/// member.
pub(super) fn open(
    file: Arc<dyn DiskFile>,
    path: PathBuf,
    number: u64,
    options: &WalOptions,
    keys: &Keyring,
) -> Result<(Arc<Segment>, Header), Fault> {
    let (segment, header) =
        open_header(file, path, number, Some((options.cluster_id, options.member_id)), keys)?;
    let length = segment.file.length();
    segment.check_length(length.map_err(|error| Fault::io("measure", &segment.path, error))?)?;
    Ok((segment, header))
}

/// As [`open`], but accepts a truncated file. `owner` is the expected cluster id and member id, if they are
/// known.
pub(super) fn open_header(
    file: Arc<dyn DiskFile>,
    path: PathBuf,
    number: u64,
    owner: Option<(u64, u64)>,
    keys: &Keyring,
) -> Result<(Arc<Segment>, Header), Fault> {
    let unusable = |what: String| Fault::Unusable { path: path.clone(), what };
    let length = file.length().map_err(|error| Fault::io("measure", &path, error))?;
    if length < SECTOR_BYTES as u64 {
        return Err(Fault::damaged(&path, length, "the segment is shorter than its header"));
    }
    let loaded = Header::load(&*file).map_err(|error| Fault::io("read", &path, error))?;
    let (header, identity) = match loaded {
        Ok(loaded) => loaded,
        // The header was synced before the file got its name.
        Err(HeaderError::Empty) => return Err(Fault::damaged(&path, 0, "the segment's header is missing")),
        Err(HeaderError::Corrupt(what)) => return Err(Fault::damaged(&path, 0, what)),
        Err(HeaderError::Version(version)) => {
            return Err(unusable(format!(
                "the log has format {version}, this version of kelson supports up to {ENCRYPTED_VERSION}"
            )));
        }
    };
    if let Some((cluster_id, member_id)) =
        owner.filter(|owner| *owner != (header.cluster_id, header.member_id))
    {
        return Err(unusable(format!(
            "the log belongs to member {:x} of cluster {:x}, not to member {member_id:x} of cluster {cluster_id:x}",
            header.member_id, header.cluster_id
        )));
    }
    if header.number != number {
        return Err(Fault::damaged(
            &path,
            0,
            format!("the file holds segment {:x} but is named as segment {number:x}", header.number),
        ));
    }
    let segment = Segment {
        number,
        identity,
        key: header.key.map(|id| keys.find(id, &path)).transpose()?,
        bytes: header.sectors.saturating_mul(SECTOR_BYTES as u64),
        path,
        file,
    };
    Ok((Arc::new(segment), header))
}

/// What a spare's header shows of its last use.
pub(super) enum LastUse {
    /// It was never a segment.
    None,
    Segment {
        generation: u32,
        key: Option<KeyId>,
    },
    /// The header is invalid, which makes the file unusable.
    Unknown,
}

/// Reads the header of a spare.
pub(super) fn last_use(file: &dyn DiskFile) -> std::io::Result<LastUse> {
    if file.length()? < SECTOR_BYTES as u64 {
        return Ok(LastUse::Unknown);
    }
    Ok(match Header::load(file)? {
        Ok((header, _)) => LastUse::Segment { generation: header.generation.number(), key: header.key },
        Err(HeaderError::Empty) => LastUse::None,
        Err(HeaderError::Corrupt(_) | HeaderError::Version(_)) => LastUse::Unknown,
    })
}
