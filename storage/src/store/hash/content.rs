//! [`ContentDigest`]: a digest of the keys and values in the readable history.
//!
//! HashKV must be computed from the first row on, and leaves out values that were overwritten. The rolling
//! hash depends on where a copy of the data began. This digest is a sum over rows, so it can be extended, and
//! two stores that serve the same history have the same one.

use std::collections::HashSet;

use super::kv::for_each_row_between;
use crate::error::Fault;
use crate::revision::Revision;
use crate::store::Shared;

/// A digest of the history from the compact revision up to `revision`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ContentDigest {
    /// The compact revision; 0 before the first compaction.
    pub compacted: u64,
    /// The newest revision that it covers.
    pub revision: u64,
    /// The sum over the rows.
    pub sum: u64,
}

impl ContentDigest {
    /// Restores a digest from its stored fields.
    pub fn new(compacted: u64, revision: u64, sum: u64) -> Self {
        Self { compacted, revision, sum }
    }

    /// Returns all fields as one number.
    pub fn value(&self) -> u64 {
        self.sum ^ term(Revision::new(self.revision, 0), crc32fast::hash(&self.compacted.to_le_bytes()))
    }
}

/// Computes the digest at the current revision. It reads only the rows that `earlier` lacks, unless a
/// compaction has happened since. Nothing may be applied meanwhile.
pub(in crate::store) fn digest(
    shared: &Shared,
    earlier: Option<ContentDigest>,
) -> Result<ContentDigest, Fault> {
    let (revision, compacted, bump_row) = {
        let state = shared.state.lock();
        (state.revision, state.compacted.unwrap_or(0), state.bump_row)
    };
    let earlier = earlier.filter(|earlier| earlier.compacted == compacted && earlier.revision <= revision);
    let (from, mut sum) =
        earlier.map_or((0, bump_row.unwrap_or(0)), |earlier| (earlier.revision + 1, earlier.sum));
    // Dead rows stay on disk for a while after their compaction.
    let mut dead = HashSet::new();
    for_each_row_between(shared, from, compacted, &|| true, |_, row| dead.extend(row.previous))?;
    for_each_row_between(shared, from, revision, &|| true, |at, row| {
        if at.main > compacted || !(row.tombstone || dead.contains(&at)) {
            sum = sum.wrapping_add(term(at, crc32fast::hash(&row.kv)));
        }
    })?;
    Ok(ContentDigest::new(compacted, revision, sum))
}

/// Returns the part of the sum for a row whose record has the CRC-32 `crc`. The multiplication keeps the
/// errors of two rows from cancelling.
pub(in crate::store) fn term(revision: Revision, crc: u32) -> u64 {
    let checksum = u64::from(crc) << 32 | u64::from(revision.sub);
    let mixed = (checksum ^ revision.main).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    mixed ^ mixed >> 29
}
