//! Encrypted entries, and the *stale* segments, whose key is not the active one.
//!
//! Each segment has one key, or none. Checksums cover the ciphertext, so recovery needs no decryption. A
//! stale segment is never appended to or recycled: it is deleted as soon as its entries are purged.

use super::reader::Table;
use super::segment::Segment;
use super::{Wal, WalEntry};
use crate::encoding::{Key, Purpose, TAG_BYTES};
use crate::mutant;
use crate::revision::LogPosition;

/// Returns `entry` as a segment with `key` stores it.
pub(super) fn seal(key: Option<&Key>, entry: &WalEntry) -> WalEntry {
    let Some(key) = key else {
        return entry.clone();
    };
    let mut payload = Vec::with_capacity(entry.payload.len() + TAG_BYTES);
    payload.extend_from_slice(&entry.payload);
    let position = entry.position;
    key.seal(Purpose::LogEntry, nonce(position), &position.term.to_be_bytes(), &mut payload);
    let payload = payload.into();
    WalEntry { position, payload }
}

/// Reverses [`seal`]; `None` if the entry fails authentication.
pub(super) fn open(key: Option<&Key>, stored: WalEntry) -> Option<WalEntry> {
    let Some(key) = key else {
        return Some(stored);
    };
    let (position, sealed) = (stored.position, stored.payload.to_vec());
    let payload = key.open(Purpose::LogEntry, nonce(position), &position.term.to_be_bytes(), sealed)?.into();
    Some(WalEntry { position, payload })
}

/// The index and the low 32 bits of the term.
fn nonce(position: LogPosition) -> (u64, u32) {
    (position.index, position.term as u32)
}

impl Wal {
    pub(super) fn is_stale(&self, segment: &Segment) -> bool {
        segment.key_id() != self.key.as_ref().map(|key| key.id())
    }

    /// Returns the number of the newest stale segment.
    pub(super) fn newest_stale(&self) -> Option<u64> {
        let newest = self.closed.iter().rfind(|closed| self.is_stale(&closed.segment))?;
        // Mutant: the segments of an earlier key count as gone while they still hold its entries.
        if mutant!("old-key-released-early") {
            return None;
        }
        Some(newest.segment.number)
    }

    /// Whether `front` must leave for a change of key, and has only entries that are durably purged or
    /// truncated. After a truncation, an idle log would never be purged up to the index at which the segment
    /// ended.
    pub(super) fn has_outlived_its_entries(&self, front: &Segment, table: &Table) -> bool {
        Some(front.number) <= table.newest_stale
            && self.active.is_synced()
            && table.newest_in(front.number).is_none()
    }

    /// Reports to readers when the last stale segment has been deleted.
    pub(super) fn check_stale(&self) {
        let mut table = self.table.lock();
        if table.newest_stale.is_some() && self.newest_stale().is_none() && !self.spares.is_deleting() {
            table.newest_stale = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use super::*;
    use crate::disk::EncodedDisk;
    use crate::encoding::{Encoding, KEY_BYTES, Keyring};
    use crate::error::Fault;
    use crate::testing::{FaultyDisk, Recording};
    use crate::wal::WalOptions;

    const SECRET: &[u8] = b"correct-horse-battery";

    fn open_log(disk: &FaultyDisk, secrets: &[u8], encrypts: bool) -> Result<Wal, Fault> {
        let keys = Keyring::new(&Vec::from_iter(secrets.iter().map(|byte| [*byte; KEY_BYTES])), encrypts);
        let options =
            WalOptions { directory: "/wal".into(), cluster_id: 1, member_id: 2, segment_bytes: 8192 };
        Ok(Wal::open(EncodedDisk::over(disk.clone(), Encoding::new(true, keys)), options, true)?.0)
    }

    fn entry(index: u64) -> WalEntry {
        WalEntry { position: LogPosition { term: 1, index }, payload: SECRET.repeat(40).into() }
    }

    fn has_secret(disk: &FaultyDisk) -> bool {
        let has = |(path, _): &(PathBuf, u64)| {
            disk.bytes(path).unwrap().windows(SECRET.len()).any(|part| part == SECRET)
        };
        disk.files().iter().any(has)
    }

    fn assert_holds(wal: &Wal, indexes: std::ops::Range<u64>) {
        let read = wal.reader().read(indexes.start, indexes.end, usize::MAX).unwrap();
        assert_eq!(read, Vec::from_iter(indexes.map(entry)));
    }

    #[test]
    fn after_each_change_of_key_a_purge_leaves_no_file_of_the_old_one_whenever_a_crash_comes() {
        let disk = FaultyDisk::new();
        let changes =
            [(&[][..], false, &[][..]), (&[1], true, &[1]), (&[2, 1], true, &[2]), (&[2], false, &[])];
        for (first, (during, encrypts, after)) in (0..).step_by(40).zip(changes) {
            disk.record(Recording::All);
            let mut wal = open_log(&disk, during, encrypts).unwrap();
            assert_eq!(wal.reader().stale_until(), u64::checked_sub(first, 1));
            for index in first..first + 40 {
                wal.append(&entry(index)).unwrap();
            }
            wal.flush(true).unwrap();
            assert_holds(&wal, first.saturating_sub(20)..first + 40);
            // This purge also leaves recycled spares for the next key to find.
            wal.purge(entry(first + 19).position).unwrap();
            while wal.tidy().unwrap() {}
            assert_eq!(wal.reader().stale_until(), None);
            assert_eq!(has_secret(&disk), !encrypts);
            let moments = disk.take_recorded();
            disk.record(Recording::Off);
            for (seed, moment) in (0..).zip(moments) {
                let recovered = open_log(&moment.crash(seed), during, encrypts).unwrap();
                let end = recovered.last.map_or(0, |last| last.index + 1);
                assert!(end >= first);
                assert_holds(&recovered, recovered.purged.map_or(0, |at| at.index + 1)..end);
            }
            drop(wal);
            assert_eq!(
                matches!(open_log(&disk.restart(), &[9], true), Err(Fault::MissingKey { .. })),
                encrypts
            );
            assert_holds(&open_log(&disk, after, true).unwrap(), first + 20..first + 40);
        }
    }

    #[test]
    fn a_segment_whose_tail_is_truncated_after_the_change_of_key_leaves_without_further_entries() {
        let disk = FaultyDisk::new();
        let mut wal = open_log(&disk, &[], false).unwrap();
        (0..30).for_each(|index| wal.append(&entry(index)).unwrap());
        wal.flush(true).unwrap();
        drop(wal);
        let mut wal = open_log(&disk, &[1], true).unwrap();
        disk.record(Recording::All);
        wal.purge(entry(9).position).unwrap();
        wal.flush(true).unwrap();
        wal.truncate_after(Some(entry(9).position)).unwrap();
        wal.flush(false).unwrap();
        wal.keep_up().unwrap();
        wal.append(&entry(10)).unwrap();
        wal.flush(true).unwrap();
        while wal.tidy().unwrap() {}
        assert_eq!((wal.reader().stale_until(), has_secret(&disk)), (None, false));
        for (seed, moment) in (0..).zip(disk.take_recorded()) {
            open_log(&moment.crash(seed), &[1], true).unwrap();
        }
        assert_holds(&open_log(&disk.crash(0), &[1], true).unwrap(), 10..11);
    }

    #[test]
    fn an_entry_opens_only_at_its_position() {
        let keys = Keyring::new(&[[1; KEY_BYTES]], true);
        let key = keys.active().map(|key| &**key);
        let sealed = seal(key, &entry(4));
        assert_eq!(open(key, sealed.clone()), Some(entry(4)));
        for (term, index) in [(1, 5), (2, 4), (1 + (1 << 32), 4)] {
            let position = LogPosition { term, index };
            assert_eq!(open(key, WalEntry { position, ..sealed.clone() }), None);
        }
    }
}
