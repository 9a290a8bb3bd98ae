//! [`Feed`]: collects records into segments, for the task that uploads them. Apply never waits for that task:
//! what exceeds a bound is dropped, and is a gap unless another member archives it.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::{Bytes, BytesMut};
use parking_lot::Mutex;
use prost::Message;

use super::record::{Cause, MemberName, Record};
use super::timeline::{Boundary, Span};

/// Largest segment, in bytes. Only an entry that deletes millions of keys reaches it.
pub const SEGMENT_BYTES_MAX: usize = 512 * 1024 * 1024;

/// Bytes of finished segments from which further ones are dropped.
const QUEUE_BYTES_MAX: usize = 32 * 1024 * 1024;

/// Size of one allocation of the open segment, in bytes. Growing a single buffer would stall apply while it
/// is moved.
const CHUNK_BYTES: usize = 64 * 1024;

/// Most boundaries that are remembered: more than a day's, at 32 bytes each.
const BOUNDARIES_MAX: usize = 20_000;

/// The records between two boundaries.
#[derive(Debug)]
pub struct Segment {
    /// The entries that it covers.
    pub span: Span,
    /// The encoded records, in parts that are to be concatenated.
    pub chunks: Vec<Bytes>,
    /// The total size of `chunks`.
    pub bytes: usize,
}

/// The segments and boundaries that one member has applied.
#[derive(Default)]
pub struct Feed {
    is_enabled: AtomicBool,
    inner: Mutex<Inner>,
}

#[derive(Default)]
struct Inner {
    /// `None` if this member has missed a part of the open segment.
    open: Option<Open>,
    finished: Vec<Segment>,
    timeline: u64,
    /// The newest boundaries of `timeline`, with none left out between them.
    boundaries: VecDeque<Boundary>,
}

struct Open {
    from: Boundary,
    /// The position of the newest record.
    reached: Boundary,
    chunks: Vec<Bytes>,
    last: BytesMut,
    bytes: usize,
}

impl Feed {
    /// Whether this member records its changes.
    pub fn is_enabled(&self) -> bool {
        self.is_enabled.load(Ordering::Relaxed)
    }

    /// Removes and returns the finished segments, oldest first.
    pub fn take(&self) -> Vec<Segment> {
        std::mem::take(&mut self.inner.lock().finished)
    }

    /// Whether this member has every record of the open segment.
    pub fn is_complete(&self) -> bool {
        self.inner.lock().open.is_some()
    }

    /// Returns a copy of the open segment as far as it has come, if it has a change. Its end has the hash of
    /// its beginning, because no segment continues it.
    pub fn tail(&self) -> Option<Segment> {
        let inner = self.inner.lock();
        let open = inner.open.as_ref()?;
        let mut chunks = open.chunks.clone();
        chunks.push(Bytes::copy_from_slice(&open.last));
        Some(Segment { span: Span::new(inner.timeline, open.from, open.reached)?, chunks, bytes: open.bytes })
    }

    /// Returns the first boundary of `timeline` that this member has passed after entry `index`. The inner
    /// `None` means that there is none yet, and the outer one that the member does not know the boundaries
    /// that far back.
    pub fn boundary_after(&self, timeline: u64, index: u64) -> Option<Option<Boundary>> {
        let inner = self.inner.lock();
        let after = inner.boundaries.partition_point(|known| known.index <= index);
        (inner.timeline == timeline && after > 0).then(|| inner.boundaries.get(after).copied())
    }

    /// Whether this member's history of `timeline` has passed `boundary`; `None` if that is too long ago to
    /// tell.
    pub fn has_passed(&self, timeline: u64, boundary: &Boundary) -> Option<bool> {
        let inner = self.inner.lock();
        let after = inner.boundaries.partition_point(|known| known.index <= boundary.index);
        let known = inner.boundaries.get(after.checked_sub(1)?)?;
        (inner.timeline == timeline).then(|| known.state() == boundary.state())
    }

    pub(crate) fn enable(&self) {
        self.is_enabled.store(true, Ordering::Relaxed);
    }

    /// Continues at a state that was loaded, not applied. `members` is given if no record has followed
    /// `start`.
    pub(crate) fn restart(&self, timeline: u64, start: Boundary, members: Option<Vec<MemberName>>) {
        let mut inner = self.inner.lock();
        (inner.timeline, inner.boundaries) = (timeline, VecDeque::from([start]));
        inner.open = members.map(|members| Open::new(start, members));
    }

    pub(crate) fn add(&self, record: &Record) {
        let mut inner = self.inner.lock();
        if inner.open.as_mut().is_some_and(|open| !open.add(record)) {
            inner.open = None;
        }
    }

    /// Finishes the open segment at `end`, and opens the one of `timeline` that begins at `start`.
    pub(crate) fn seal(&self, timeline: u64, end: Boundary, start: Boundary, members: Vec<MemberName>) {
        let mut inner = self.inner.lock();
        let open = inner.open.replace(Open::new(start, members));
        if std::mem::replace(&mut inner.timeline, timeline) != timeline {
            inner.boundaries = VecDeque::from([start]);
            return;
        }
        if inner.boundaries.len() == BOUNDARIES_MAX {
            inner.boundaries.pop_front();
        }
        inner.boundaries.push_back(end);
        let queued: usize = inner.finished.iter().map(|segment| segment.bytes.max(CHUNK_BYTES)).sum();
        if let Some(mut open) = open
            && queued < QUEUE_BYTES_MAX
        {
            open.chunks.push(open.last.freeze());
            let span = Span { timeline, from: open.from, to: end };
            inner.finished.push(Segment { span, chunks: open.chunks, bytes: open.bytes });
        }
    }
}

impl Open {
    fn new(from: Boundary, members: Vec<MemberName>) -> Self {
        let mut open = Self { from, reached: from, chunks: Vec::new(), last: BytesMut::new(), bytes: 0 };
        open.add(&Record {
            cause: Cause::Header.into(),
            index: from.index,
            time_ms: from.time_ms,
            revision: from.revision,
            members,
            ..Record::default()
        });
        open
    }

    /// Appends `record`. Returns `false` if the segment would be too large.
    fn add(&mut self, record: &Record) -> bool {
        let length = record.encoded_len();
        let bytes = prost::length_delimiter_len(length) + length;
        self.bytes += bytes;
        if self.bytes > SEGMENT_BYTES_MAX {
            return false;
        }
        if self.last.capacity() - self.last.len() < bytes {
            // A large record gets a chunk of its own, and a chunk that is mostly unused is not kept.
            let capacity = if bytes > CHUNK_BYTES / 4 { bytes } else { CHUNK_BYTES };
            let full = std::mem::replace(&mut self.last, BytesMut::with_capacity(capacity));
            let is_mostly_used = 2 * full.len() > full.capacity();
            self.chunks.push(if is_mostly_used { full.freeze() } else { Bytes::copy_from_slice(&full) });
        }
        prost::encoding::encode_varint(length as u64, &mut self.last);
        record.encode_raw(&mut self.last);
        (self.reached.index, self.reached.revision, self.reached.time_ms) =
            (record.index, record.revision, record.time_ms);
        true
    }
}
