//! [`Growth`]: the size of the next segment.
//!
//! Small segments keep a small log's directory small, because the active segment and the spares are allocated
//! in full. Large ones keep down the open files of a long log, and the fsyncs that each change of segment
//! takes.

use super::SEGMENT_BYTES_MIN;
use super::sector::SECTOR_BYTES;

/// Number of times that the size of a segment can double.
const DOUBLINGS: u32 = 3;

/// Number of segments that the log must fill at the next size, before it uses that size.
const SEGMENTS_MIN: u64 = 4;

/// The sizes that segments can have, in bytes.
#[derive(Clone, Copy, Debug)]
pub(super) struct Growth {
    pub(super) min_bytes: u64,
    pub(super) max_bytes: u64,
}

impl Growth {
    /// Returns a policy in which every segment has `bytes`.
    pub(super) fn fixed(bytes: u64) -> Self {
        let bytes = rounded(bytes);
        Self { min_bytes: bytes, max_bytes: bytes }
    }

    /// Returns a policy in which segments grow from `bytes / 8` to `bytes`.
    pub(super) fn up_to(bytes: u64) -> Self {
        Self { min_bytes: rounded(bytes >> DOUBLINGS), max_bytes: rounded(bytes) }
    }

    /// Returns this policy for a log whose files may take `limit_bytes` together. A segment then has at most
    /// an eighth of that, but no less than an eighth of its usual minimum.
    pub(super) fn within(self, limit_bytes: u64) -> Self {
        let fitting = 1 << (limit_bytes / 8).checked_ilog2().unwrap_or(0);
        let max_bytes = rounded(self.min_bytes >> DOUBLINGS).max(fitting).min(self.max_bytes);
        Self { min_bytes: self.min_bytes.min(max_bytes), max_bytes }
    }

    /// Returns the size of a new segment for a log of `log_bytes`.
    pub(super) fn next(self, log_bytes: u64) -> u64 {
        let doublings = (log_bytes / SEGMENTS_MIN / self.min_bytes).checked_ilog2().unwrap_or(0);
        (self.min_bytes << doublings.min(DOUBLINGS)).min(self.max_bytes)
    }

    /// Whether a file of `bytes` can be used where `wanted` bytes are due. One size up or down will do, so
    /// that a log near a threshold keeps recycling its files.
    pub(super) fn is_close(self, bytes: u64, wanted: u64) -> bool {
        ((wanted / 2).max(self.min_bytes)..=(wanted * 2).min(self.max_bytes)).contains(&bytes)
    }
}

fn rounded(bytes: u64) -> u64 {
    bytes.max(SEGMENT_BYTES_MIN).next_multiple_of(SECTOR_BYTES as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn segments_grow_with_the_log() {
        let growth = Growth::up_to(64 << 20);
        let sizes = [0, 63, 64, 128, 255, 256, 1 << 20].map(|mib| growth.next(mib << 20) >> 20);
        assert_eq!(sizes, [8, 8, 16, 32, 32, 64, 64]);
        let usable = [4, 8, 16, 32, 64].map(|mib| growth.is_close(mib << 20, 8 << 20));
        assert_eq!(usable, [false, true, true, false, false]);
        assert_eq!(Growth::fixed(8192).next(1 << 30), 8192);
    }
}
