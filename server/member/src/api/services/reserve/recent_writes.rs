//! [`RecentWrites`]: the history that each resource has written into the reserve through this member, and
//! that no compaction has removed yet.

use std::collections::BTreeMap;

/// Most resources in one generation. Further ones are not counted, and wait only at the ceiling.
const RESOURCES_MAX: usize = 4096;

/// The counts, in two generations. With one, a resource that never stops writing would never be forgotten.
#[derive(Default)]
pub(super) struct RecentWrites {
    older: Generation,
    newer: Generation,
}

#[derive(Default)]
struct Generation {
    bytes: BTreeMap<Vec<u8>, u64>,
    /// The store's revision at the last write.
    revision: u64,
}

impl RecentWrites {
    /// Counts `bytes` that `resource` writes while the store is at `revision`.
    pub(super) fn add(&mut self, resource: &[u8], bytes: u64, revision: u64) {
        self.newer.revision = revision;
        if let Some(count) = self.newer.bytes.get_mut(resource) {
            *count += bytes;
        } else if self.newer.bytes.len() < RESOURCES_MAX {
            self.newer.bytes.insert(resource.to_vec(), bytes);
        }
    }

    /// Returns an upper estimate of the history that `resource` has written.
    pub(super) fn bytes(&self, resource: &[u8]) -> u64 {
        [&self.older, &self.newer].iter().filter_map(|generation| generation.bytes.get(resource)).sum()
    }

    /// Drops each generation whose last revision `is_compacted`.
    pub(super) fn forget_compacted(&mut self, is_compacted: impl Fn(u64) -> bool) {
        for _ in 0..2 {
            if self.older.bytes.is_empty() || is_compacted(self.older.revision) {
                self.older = std::mem::take(&mut self.newer);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_steady_writer_is_charged_only_for_about_what_is_not_compacted() {
        let mut recent = RecentWrites::default();
        for revision in 10..1000 {
            recent.forget_compacted(|written| written + 10 <= revision);
            recent.add(b"leases", 1, revision);
            assert!(recent.bytes(b"leases") <= 21);
        }
        assert!(recent.bytes(b"leases") >= 10);
        assert_eq!(recent.bytes(b"pods"), 0);
        recent.forget_compacted(|_| true);
        assert_eq!(recent.bytes(b"leases"), 0);
    }
}
