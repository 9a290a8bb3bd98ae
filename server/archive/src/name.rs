//! [`File`]: the names of an archive's files. There is no separate catalog: a name has everything that is
//! needed to plan a restore.
//!
//! A segment (`log/`) has the changes between two points, and its name has the log index, revision, time and
//! hash of both. A base (`base/`) is a snapshot. Its name has its own position, and the log index and hash at
//! the end of the segment within which it was taken.
//!
//! ```text
//! TIMELINE/log/INDEX-INDEX-REVISION-REVISION-TIME-TIME-HASH-HASH.v1.zst[.age]
//! TIMELINE/log/INDEX-INDEX-REVISION-REVISION-TIME-TIME-HASH-HASH.v1.tail.zst[.age]
//! TIMELINE/base/INDEX-REVISION-TIME-INDEX-HASH.v1.db.zst[.age]
//! ```
//!
//! A hash covers the whole history, so equal names mean equal content, and overwriting a file is harmless.
//!
//! A timeline also has at least one [`IdFile`], which names its cluster.

use kelson_storage::archive::{Boundary, Span};

const SEGMENT_SUFFIX: &str = ".v1.zst";
const TAIL_SUFFIX: &str = ".v1.tail.zst";
const BASE_SUFFIX: &str = ".v1.db.zst";
const ENCRYPTED_SUFFIX: &str = ".age";

/// What the names of the files begin with that `kelson archive check` writes. They stay in a bucket that
/// refuses their deletion.
pub(super) const PROBE: &str = "kelson-check";

/// What the name of an [`IdFile`] begins with, inside its timeline's directory.
pub(super) const ID_FILE_PREFIX: &str = "cluster-";

/// Maximum number of files in one delete request. Source: S3's `DeleteObjects`.
const DELETION_FILES_MAX: usize = 1000;

/// A snapshot that was taken within a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Base {
    pub timeline: u64,
    /// The snapshot's position. Its hash is 0.
    pub at: Boundary,
    /// The index and hash at the end of that segment, which tie the snapshot to one history.
    pub segment_end: (u64, u64),
}

/// What a file holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Content {
    Base(Base),
    Segment(Span),
    /// The beginning of a segment that a member without a leader could not end. If the cluster does end that
    /// segment, it takes the place of the tail.
    Tail(Span),
}

/// A file of an archive.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct File {
    pub content: Content,
    pub is_encrypted: bool,
    /// Its size, if it was listed.
    pub bytes: u64,
}

/// The file `TIMELINE/cluster-ID`, which says that a timeline has the data of a cluster. The id is in the
/// name because members cannot decrypt the archive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IdFile {
    pub timeline: u64,
    pub cluster_id: u64,
}

impl IdFile {
    /// Returns the file with this name; `None` if this release does not write such a name.
    pub fn parse(name: &str) -> Option<Self> {
        let (timeline, rest) = name.split_once('/')?;
        let cluster_id = u64::from_str_radix(rest.strip_prefix(ID_FILE_PREFIX)?, 16).ok()?;
        Some(Self { timeline: timeline_of(timeline)?, cluster_id }).filter(|file| file.name() == name)
    }

    /// Returns the file's name, relative to the archive's URL.
    pub fn name(&self) -> String {
        format!("{}/{ID_FILE_PREFIX}{:016x}", directory(self.timeline), self.cluster_id)
    }
}

/// Returns the timeline whose directory is called `name`, if that is the name of such a directory.
pub(super) fn timeline_of(name: &str) -> Option<u64> {
    u64::from_str_radix(name, 16).ok().filter(|timeline| directory(*timeline) == name)
}

/// Returns a name that sorts just before the segments and tails of `timeline` that begin at the log index
/// `index` or later.
pub(super) fn before_segments(timeline: u64, index: u64) -> String {
    format!("{}/log/{index:020}", directory(timeline))
}

/// Returns the directory of a timeline.
pub fn directory(timeline: u64) -> String {
    format!("{timeline:016x}")
}

impl Content {
    pub fn timeline(&self) -> u64 {
        match self {
            Self::Base(base) => base.timeline,
            Self::Segment(span) | Self::Tail(span) => span.timeline,
        }
    }

    /// Returns the entries of a segment or a tail; `None` for a base.
    pub(crate) fn span(&self) -> Option<Span> {
        match *self {
            Self::Base(_) => None,
            Self::Segment(span) | Self::Tail(span) => Some(span),
        }
    }

    /// Returns the log index after which the file begins.
    pub(crate) fn first_index(&self) -> u64 {
        match self {
            Self::Base(base) => base.at.index,
            Self::Segment(span) | Self::Tail(span) => span.from.index,
        }
    }

    /// Returns the highest revision that the file holds.
    pub fn revision(&self) -> u64 {
        match self {
            Self::Base(base) => base.at.revision,
            Self::Segment(span) | Self::Tail(span) => span.to.revision,
        }
    }

    /// Returns the name of the unencrypted file. The same text is stored as a label inside the file, so that
    /// a renamed file is detected.
    pub fn label(&self) -> String {
        let directory = directory(self.timeline());
        match *self {
            Self::Base(Base { at, segment_end: (end, hash), .. }) => format!(
                "{directory}/base/{:020}-{}-{}-{end}-{hash:016x}{BASE_SUFFIX}",
                at.index, at.revision, at.time_ms
            ),
            Self::Segment(Span { from, to, .. }) | Self::Tail(Span { from, to, .. }) => format!(
                "{directory}/log/{:020}-{}-{}-{}-{}-{}-{:016x}-{:016x}{}",
                from.index,
                to.index,
                from.revision,
                to.revision,
                from.time_ms,
                to.time_ms,
                from.hash,
                to.hash,
                if matches!(self, Self::Tail(_)) { TAIL_SUFFIX } else { SEGMENT_SUFFIX }
            ),
        }
    }

    pub fn name(&self, is_encrypted: bool) -> String {
        self.label() + if is_encrypted { ENCRYPTED_SUFFIX } else { "" }
    }

    fn parse(label: &str) -> Option<Self> {
        let (timeline, rest) = label.split_once('/')?;
        let (kind, rest) = rest.split_once('/')?;
        let fields: Vec<_> = rest.split_once('.')?.0.splitn(9, '-').collect();
        let timeline = u64::from_str_radix(timeline, 16).ok()?;
        let number = |at: usize| fields.get(at)?.parse::<u64>().ok();
        let hash = |at: usize| u64::from_str_radix(fields.get(at)?, 16).ok();
        let content = if kind == "base" {
            Self::Base(Base {
                timeline,
                at: Boundary::new(number(0)?, 0, number(1)?, number(2)?)?,
                segment_end: (number(3)?, hash(4)?),
            })
        } else {
            let boundary = |at| Boundary::new(number(at)?, hash(6 + at)?, number(2 + at)?, number(4 + at)?);
            let span = Span::new(timeline, boundary(0)?, boundary(1)?)?;
            if label.ends_with(TAIL_SUFFIX) { Self::Tail(span) } else { Self::Segment(span) }
        };
        // Accept only the exact spelling that this release writes, so that one file cannot have two names.
        (content.label() == label).then_some(content)
    }
}

impl File {
    /// Returns the file with this name; `None` if this release does not write such a name.
    pub fn parse(name: &str, bytes: u64) -> Option<Self> {
        let label = name.strip_suffix(ENCRYPTED_SUFFIX);
        Some(Self { content: Content::parse(label.unwrap_or(name))?, is_encrypted: label.is_some(), bytes })
    }

    pub fn name(&self) -> String {
        self.content.name(self.is_encrypted)
    }

    /// Splits `files`, in which the bases come first, into the requests that delete them. No request has both
    /// bases and segments, so an interrupted deletion never leaves a base without its segments.
    pub(crate) fn deletions(files: &[Self]) -> impl Iterator<Item = &[Self]> {
        let is_base = |file: &Self| matches!(file.content, Content::Base(_));
        let kinds = files.chunk_by(move |one, other| is_base(one) == is_base(other));
        kinds.flat_map(|files| files.chunks(DELETION_FILES_MAX))
    }
}
