//! [`WatchedRange`]: the key or key range of a watcher.

use bytes::Bytes;
use kelson_storage::mvcc::range::Span;

/// The keys that a watcher watches. Every watcher has one, so it is kept to two machine words.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum WatchedRange {
    /// One key.
    Key(Box<[u8]>),
    /// A range of keys.
    Range(Box<Interval>),
}

/// A half-open range of keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Interval {
    /// The first key, inclusive.
    pub(crate) start: Bytes,
    /// The end key, exclusive; `None`: all keys from `start` on.
    pub(crate) end: Option<Bytes>,
}

/// The error for a range that contains no key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct EmptyRange;

impl WatchedRange {
    /// Interprets a create request's `key` and `range_end` as etcd does: an empty key means one zero byte,
    /// and a `range_end` of one zero byte means "from key on".
    ///
    /// The bytes are copied, because a slice would keep the request's whole buffer alive as long as the
    /// watcher.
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

    /// Returns the same keys as a [`Span`], the type that the store uses.
    pub(crate) fn span(&self) -> Span<'_> {
        match self {
            Self::Key(key) => Span::Key(key),
            Self::Range(keys) => Span::From(&keys.start, keys.end.as_deref()),
        }
    }

    /// Returns the bytes of the key, or of both ends of the range.
    pub(crate) fn bytes(&self) -> usize {
        match self.span() {
            Span::Key(key) => key.len(),
            Span::From(start, end) => start.len() + end.map_or(0, <[u8]>::len),
        }
    }
}
