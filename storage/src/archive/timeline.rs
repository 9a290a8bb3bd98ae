//! [`Timeline`]: the replicated state of the archive, and the rules that date entries and end segments.
//!
//! The cluster id could not identify a history, because a cluster that starts again on empty directories gets
//! the same id. So a timeline has a random id. Restores, adoptions and empty directories begin without one.

use bytes::{Buf, BufMut};

/// Bytes of changes at which a segment ends with its entry.
const SEGMENT_BYTES: u64 = 8 * 1024 * 1024;

/// Largest step back of the leaders' clocks that is hidden, in milliseconds. The time stands still meanwhile.
/// A larger value dates more changes too late; a smaller one makes the skew between two members an ambiguous
/// time.
const HIDDEN_STEP_MS_MAX: u64 = 10_000;

/// The last millisecond of the year 9999. Later stamps are clamped to it, so that every time can be printed.
const TIME_MS_MAX: u64 = 253_402_300_799_999;

/// The state between two log entries at which one segment ends and the next begins.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Boundary {
    /// The index of the last applied entry.
    pub index: u64,
    /// The rolling hash. It covers the whole history with its times, so two histories never share a boundary.
    pub hash: u64,
    /// The main revision.
    pub revision: u64,
    /// Unix time in milliseconds. After a clock has stepped back, a segment begins earlier than its
    /// predecessor ends.
    pub time_ms: u64,
}

impl Boundary {
    /// Returns the boundary with these fields; `None` if no timeline can have that time.
    pub fn new(index: u64, hash: u64, revision: u64, time_ms: u64) -> Option<Self> {
        (time_ms <= TIME_MS_MAX).then_some(Self { index, hash, revision, time_ms })
    }

    /// Returns what identifies the state: its index and hash.
    pub fn state(&self) -> (u64, u64) {
        (self.index, self.hash)
    }
}

/// The part of a timeline that one segment holds: the entries after `from`, up to and including `to`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Span {
    /// The id of the timeline.
    pub timeline: u64,
    /// The state before the first entry.
    pub from: Boundary,
    /// The state after the last entry.
    pub to: Boundary,
}

impl Span {
    /// Returns the span between two boundaries; `None` unless `to` can follow `from`.
    pub fn new(timeline: u64, from: Boundary, to: Boundary) -> Option<Self> {
        let follows = from.index < to.index && from.revision <= to.revision && from.time_ms <= to.time_ms;
        follows.then_some(Self { timeline, from, to })
    }
}

/// One archived history of a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timeline {
    /// A random number that is not 0.
    pub id: u64,
    /// Where the open segment begins.
    pub start: Boundary,
    /// The time of the newest entry, in Unix milliseconds. Within a segment it never decreases.
    pub time_ms: u64,
    /// The index up to which a member has reported segments of this history in the archive.
    pub archived: u64,
    /// About the size of the open segment's changes.
    pub change_bytes: u64,
    /// If the entry in progress ends the segment, the time at which the next one begins.
    next_time_ms: Option<u64>,
}

impl Timeline {
    /// Returns a timeline whose first segment begins after the entry in progress.
    pub(crate) fn begin(id: u64, time_ms: u64) -> Self {
        let time_ms = time_ms.min(TIME_MS_MAX);
        Self {
            id,
            start: Boundary::default(),
            time_ms,
            archived: 0,
            change_bytes: 0,
            next_time_ms: Some(time_ms),
        }
    }

    /// Dates the entry in progress. One whose clock has stepped back keeps the old time and ends the segment.
    pub(crate) fn stamp(&mut self, time_ms: u64) {
        if time_ms.saturating_add(HIDDEN_STEP_MS_MAX) < self.time_ms {
            self.next_time_ms = Some(time_ms);
        }
        self.time_ms = self.time_ms.max(time_ms.min(TIME_MS_MAX));
    }

    /// Ends the open segment with the entry in progress.
    pub(crate) fn seal(&mut self) {
        self.next_time_ms.get_or_insert(self.time_ms);
    }

    /// Finishes the entry at `index`. If it ends a segment, returns that segment's end; [`Timeline::start`]
    /// has moved then.
    pub(crate) fn end_entry(&mut self, index: u64, hash: u64, revision: u64) -> Option<Boundary> {
        if self.change_bytes >= SEGMENT_BYTES {
            self.seal();
        }
        let next_time_ms = self.next_time_ms.take()?;
        let end = Boundary { index, hash, revision, time_ms: self.time_ms };
        self.start = Boundary { time_ms: next_time_ms, ..end };
        (self.time_ms, self.change_bytes) = (next_time_ms, 0);
        Some(end)
    }

    /// Appends the state between two entries: 8 big-endian numbers.
    pub(crate) fn encode(&self, out: &mut impl BufMut) {
        let start = self.start;
        let boundary = [start.index, start.hash, start.revision, start.time_ms];
        let own = [self.id, self.time_ms, self.archived, self.change_bytes];
        boundary.into_iter().chain(own).for_each(|number| out.put_u64(number));
    }

    /// Decodes the output of [`Timeline::encode`]; `None` if the input is truncated.
    pub(crate) fn decode(input: &mut impl Buf) -> Option<Self> {
        let mut next = || input.try_get_u64().ok();
        Some(Self {
            start: Boundary::new(next()?, next()?, next()?, next()?)?,
            id: next()?,
            time_ms: next()?,
            archived: next()?,
            change_bytes: next()?,
            next_time_ms: None,
        })
    }
}
