//! Large closed segments that a startup leaves unread, because reading the retained log takes seconds on a
//! cloud volume.
//!
//! Every segment begins with the whole Raft state, so recovery needs a closed one only for its entries. Its
//! header and the next one give the positions before and after them. If both have the same term, so has each
//! entry in between, and Raft's log matching property ensures that the earlier entries are unchanged.
//!
//! Such entries get *estimated* locations. The segment is verified in full, and the locations are corrected,
//! before any of its entries is returned.

use std::sync::Arc;

use super::reader::{BadSegment, Location, WalReader};
use super::record::{ENTRY_HEAD_BYTES, HEADER_BYTES};
use super::recovery::{self, Replayer};
use super::sector::Sectors;
use super::segment::{Header, Segment};
use crate::error::Fault;

/// The headers of an unread segment and of its successor.
#[derive(Clone, Copy, Debug)]
pub(super) struct Unread {
    pub(super) header: Header,
    pub(super) next: Header,
}

impl Unread {
    /// Returns estimated locations for the segment's entries, or `None` if the headers do not give their
    /// positions. The estimates divide the segment evenly, so that they add up to its size.
    pub(super) fn estimates(&self) -> Option<impl Iterator<Item = Location> + use<>> {
        let (before, last, segment) = (self.header.base?, self.next.base?, self.header.number);
        let count = last.index.checked_sub(before.index)?;
        let record_bytes = self.next.previous_end.checked_div(count)?;
        // A purge beyond the end of the log can skip more indexes than a segment has entries.
        let is_possible = record_bytes >= (HEADER_BYTES + ENTRY_HEAD_BYTES) as u64;
        let payload_bytes = u32::try_from(record_bytes.saturating_sub(HEADER_BYTES as u64)).ok()?;
        (is_possible && before.term == last.term).then(|| {
            (0..count).map(move |place| Location {
                term: last.term,
                segment,
                offset: place * record_bytes,
                payload_bytes,
                is_estimate: true,
            })
        })
    }

    /// Reads and verifies `segment`.
    fn replay(&self, segment: &Segment) -> Result<Replayer, Fault> {
        let (mut replayer, mut sectors) = (Replayer::after(self.header.base), Sectors::default());
        recovery::load(&mut sectors, segment, &self.header)?;
        replayer.read_closed(segment, &sectors, &self.next)?;
        Ok(replayer)
    }
}

impl WalReader {
    /// Whether the log has a segment that the startup has left unread, and that nothing has read since.
    pub fn has_unread(&self) -> bool {
        !self.table.lock().unread.is_empty()
    }

    /// Verifies the newest unread segment, if there is one.
    ///
    /// # Errors
    /// If that segment is corrupt or cannot be read. It stays unread.
    pub fn verify_unread(&self) -> Result<(), BadSegment> {
        let newest = self.table.lock().unread.keys().next_back().copied();
        let Some(number) = newest else {
            return Ok(());
        };
        self.locate_entries(number).map_err(|fault| self.bad_segment(number, fault))
    }

    /// Verifies the segment `number` and corrects the locations of its entries, if it is unread.
    pub(super) fn locate_entries(&self, number: u64) -> Result<(), Fault> {
        // Each replay has a whole segment in memory, and the followers often need the same one.
        let _replaying = self.replaying.lock();
        let table = self.table.lock();
        let (Some(&unread), Some(segment)) = (table.unread.get(&number), table.segments.get(&number)) else {
            return Ok(());
        };
        // This reference keeps the segment from being recycled.
        let segment = Arc::clone(segment);
        drop(table);
        let replayed = unread.replay(&segment)?;
        if !self.table.lock().correct(number, &replayed.table) {
            let what = "the entries do not match the next segment's header";
            return Err(Fault::damaged(&segment.path, 0, what));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use bytes::Bytes;
    use proptest::prelude::*;

    use super::*;
    use crate::disk::Disk;
    use crate::testing::FaultyDisk;
    use crate::wal::growth::Growth;
    use crate::wal::recovery::Scope;
    use crate::wal::segment::Name;
    use crate::wal::tests::{append, at, entry, options};
    use crate::wal::{Recovered, Wal};

    const DIRECTORY: &str = "/member";

    fn open(disk: &Arc<FaultyDisk>, scope: Scope) -> Result<(Wal, Recovered), Fault> {
        let options = options(Path::new(DIRECTORY));
        disk.create_directory(&options.directory).unwrap();
        Wal::open_with(disk.clone(), options, Growth::fixed(4096), true, scope)
    }

    const LAZY: Scope = Scope::Needed { unread_from_bytes: 0 };

    /// Returns a disk with a log of 100 entries of one term, in about 25 segments.
    fn long_log() -> Arc<FaultyDisk> {
        let disk = Arc::new(FaultyDisk::new());
        let (mut wal, _) = open(&disk, Scope::All).unwrap();
        append(&mut wal, 1, 0..100, 700);
        disk
    }

    #[test]
    fn a_startup_reads_a_small_part_of_a_long_log() {
        let disk = long_log();
        let open = |scope| {
            let before = disk.bytes_read();
            let (wal, _) = open(&disk, scope).unwrap();
            (disk.bytes_read() - before, wal.reader().bytes_after(0))
        };
        let ((all, size), (needed, estimated_size)) = (open(Scope::All), open(LAZY));
        assert!(needed < all / 2, "{needed} of {all} bytes");
        assert!((size..size * 3 / 2).contains(&estimated_size), "{estimated_size} for {size}");
    }

    #[test]
    fn a_corrupt_unread_segment_is_found_by_a_read_and_by_the_verification() {
        let disk = long_log();
        let path = Name::segment(&options(Path::new(DIRECTORY)).directory, 5);
        assert!(disk.flip_bit(&path, 2000, 0));
        let reader = open(&disk, LAZY).unwrap().0.reader();
        let is_found = |fault| matches!(fault, Fault::Damaged { path: at, .. } if at == path);
        assert!(is_found(reader.read(0, 100, usize::MAX).unwrap_err()));
        assert_eq!(reader.read(60, 61, usize::MAX).unwrap(), [entry(1, 60, 700)]);
        let bad = (0..100).find_map(|_| reader.verify_unread().err()).unwrap();
        assert!(is_found(bad.fault));
        let covered_at = bad.covered_at.unwrap();
        assert_eq!(reader.try_read(0, 100, usize::MAX).unwrap_err().covered_at, Some(covered_at));
        reader.read(covered_at, 100, usize::MAX).unwrap_err();
        reader.read(covered_at + 1, 100, usize::MAX).unwrap();
    }

    #[test]
    fn a_purged_segment_needs_no_verification() {
        let (mut wal, _) = open(&long_log(), LAZY).unwrap();
        assert!(wal.reader().has_unread());
        wal.purge(at(1, 99)).unwrap();
        while wal.tidy().unwrap() {}
        assert!(!wal.reader().has_unread());
    }

    /// Runs step `kind` of a history that Raft could produce. `size` is its number of entries.
    fn step(wal: &mut Wal, term: &mut u64, kind: u8, size: u64) {
        let next = wal.last.map_or(0, |last| last.index + 1);
        let earlier = wal.reader().position_of(next.saturating_sub(size));
        match (kind, earlier) {
            (0, Some(kept)) => {
                *term += 1;
                wal.save_vote(Bytes::from(term.to_string()));
                wal.truncate_after(Some(kept)).unwrap();
            }
            (1, Some(upto)) => wal.purge(upto).unwrap(),
            // A snapshot replaces the log, a little or far beyond its end.
            (2, _) => wal.purge(at(*term, next + size.pow(3))).unwrap(),
            _ => append(wal, *term, next..next + size, 30 * size as usize),
        }
        wal.flush(true).unwrap();
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(48))]

        #[test]
        fn a_log_with_unread_segments_equals_one_that_was_read(
            steps in prop::collection::vec((0..10_u8, 1..20_u64, prop::bool::weighted(0.2)), 1..30),
        ) {
            let disks = [Scope::All, LAZY].map(|scope| (Arc::new(FaultyDisk::new()), scope));
            let results = disks.map(|(disk, scope)| {
                let (mut wal, mut term, mut seen) = (open(&disk, scope).unwrap().0, 1, Vec::new());
                for &(kind, size, restarts) in &steps {
                    step(&mut wal, &mut term, kind, size);
                    if restarts {
                        drop(wal);
                        let recovered;
                        (wal, recovered) = open(&disk, scope).unwrap();
                        seen.push((recovered, wal.reader().ends_of_terms()));
                    }
                }
                let first = wal.purged.map_or(0, |purged| purged.index + 1);
                (seen, wal.reader().read(first, u64::MAX, usize::MAX).unwrap())
            });
            prop_assert_eq!(&results[0], &results[1]);
        }
    }
}
