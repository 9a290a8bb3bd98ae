//! [`Checksums`]: the in-memory copy of a file's block checksums, with a record of which checksum pages are
//! dirty.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use parking_lot::{Mutex, RwLock};

/// The number of blocks in a group. Their checksums fill one page.
pub(in crate::tables) const GROUP_BLOCKS: usize = 1024;
const CRC_BYTES: usize = 4;
/// Bytes of a page of checksums.
pub(in crate::tables) const PAGE_BYTES: usize = GROUP_BLOCKS * CRC_BYTES;

/// The checksums of one group of blocks.
pub(in crate::tables) struct Group([AtomicU32; GROUP_BLOCKS]);

impl Group {
    fn from_page(page: &[u8; PAGE_BYTES]) -> Self {
        let (checksums, _) = page.as_chunks::<CRC_BYTES>();
        Self(std::array::from_fn(|place| AtomicU32::new(u32::from_le_bytes(checksums[place]))))
    }

    fn to_page(&self) -> Vec<u8> {
        let checksums = self.0.iter().map(|crc| crc.load(Ordering::Acquire).to_le_bytes());
        checksums.flatten().collect()
    }

    /// Returns the checksum of the block with index `place` in this group.
    pub(in crate::tables) fn get(&self, place: usize) -> u32 {
        self.0[place].load(Ordering::Acquire)
    }

    /// Sets the checksum of the block with index `place` in this group.
    pub(in crate::tables) fn set(&self, place: usize, crc: u32) {
        self.0[place].store(crc, Ordering::Release);
    }
}

/// The cached checksum pages of one file, shared by the reading threads and the writer.
#[derive(Default)]
pub(in crate::tables) struct Checksums {
    /// The groups that have been loaded, by their number.
    groups: RwLock<Vec<Option<Arc<Group>>>>,
    /// The groups that have changed since their page was written.
    changed: Mutex<BTreeSet<usize>>,
}

impl Checksums {
    /// Returns group `number`, if it is cached.
    pub(in crate::tables) fn get(&self, number: usize) -> Option<Arc<Group>> {
        self.groups.read().get(number)?.clone()
    }

    /// Caches a group that was read from the file, and returns it. If another thread has cached the group
    /// meanwhile, that version stays, because it may be newer.
    pub(in crate::tables) fn load(&self, number: usize, page: &[u8; PAGE_BYTES]) -> Arc<Group> {
        let mut groups = self.groups.write();
        if groups.len() <= number {
            groups.resize(number + 1, None);
        }
        let group = groups[number].get_or_insert_with(|| Arc::new(Group::from_page(page)));
        Arc::clone(group)
    }

    /// Marks group `number` as dirty.
    pub(in crate::tables) fn changed(&self, number: usize) {
        self.changed.lock().insert(number);
    }

    /// Returns the page of each dirty group with the group's number, and marks those groups as clean.
    pub(in crate::tables) fn take_changed(&self) -> Vec<(usize, Vec<u8>)> {
        let changed = std::mem::take(&mut *self.changed.lock());
        let pages = changed.into_iter().filter_map(|number| {
            let group = self.get(number)?;
            Some((number, group.to_page()))
        });
        pages.collect()
    }

    /// Drops group `number` and all later ones, because the file has shrunk.
    pub(in crate::tables) fn cut(&self, number: usize) {
        self.groups.write().truncate(number);
        self.changed.lock().split_off(&number);
    }
}

impl fmt::Debug for Checksums {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Checksums").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_in_memory_is_newer_than_a_page() {
        let checksums = Checksums::default();
        assert!(checksums.get(3).is_none());
        let group = checksums.load(3, &[7; PAGE_BYTES]);
        assert_eq!(group.get(GROUP_BLOCKS - 1), 0x0707_0707);
        group.set(1, 5);
        checksums.changed(3);
        assert_eq!(checksums.load(3, &[9; PAGE_BYTES]).get(1), 5);

        let pages = checksums.take_changed();
        let [(3, page)] = &pages[..] else {
            panic!("{} pages", pages.len());
        };
        assert_eq!(page[..12], [7, 7, 7, 7, 5, 0, 0, 0, 7, 7, 7, 7]);
        assert!(checksums.take_changed().is_empty());
    }

    #[test]
    fn behind_the_end_nothing_is_written() {
        let checksums = Checksums::default();
        for number in [0, 4] {
            checksums.load(number, &[1; PAGE_BYTES]).set(0, 2);
            checksums.changed(number);
        }
        checksums.cut(4);
        let left: Vec<_> = checksums.take_changed().into_iter().map(|(number, _)| number).collect();
        assert_eq!(left, [0]);
        // The file grew again: it has zeros there.
        assert_eq!(checksums.load(4, &[0; PAGE_BYTES]).get(0), 0);
    }
}
