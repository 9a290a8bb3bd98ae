//! [`WatchedRange`]: the keys a watcher watches.

use bytes::Bytes;

/// A range of keys, as a watcher gave it. Each watcher has one, so it is two words.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum WatchedRange {
    /// One key.
    Key(Box<[u8]>),
    /// Any number of them.
    Range(Box<Interval>),
}

/// The keys between two.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Interval {
    /// Inclusive.
    pub(crate) start: Bytes,
    /// Exclusive; none: all keys from `start` on.
    pub(crate) end: Option<Bytes>,
}

/// The range would hold no key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct EmptyRange;

impl WatchedRange {
    /// Reads a create request's `key` and `range_end` (API specification 3.1, 6.2): an empty key stands for one zero
    /// byte, a `range_end` of one zero byte for "from key on".
    ///
    /// They are copied: a slice would keep the whole buffer that the request came in for as long as the watcher lives.
    pub(crate) fn from_request(key: &[u8], range_end: &[u8]) -> Result<Self, EmptyRange> {
        const ZERO: &[u8] = &[0];
        let key = if key.is_empty() { ZERO } else { key };
        let end = match range_end {
            [] => return Ok(Self::Key(key.into())),
            ZERO => None,
            end if end <= key => return Err(EmptyRange),
            end => Some(Bytes::copy_from_slice(end)),
        };
        let start = Bytes::copy_from_slice(key);
        Ok(Self::Range(Box::new(Interval { start, end })))
    }
}
