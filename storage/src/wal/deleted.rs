//! Old segments that something else has deleted, as an operator does to free space.
//!
//! Every segment begins with the whole Raft state, so recovery needs an old one only for its entries. If the
//! database has a durable checkpoint beyond them, the segment and all older ones count as purged.

use std::path::PathBuf;
use std::sync::Arc;

use super::reader::WalReader;
use super::segment::{Name, Segment};
use super::{Recovered, Wal};
use crate::error::Fault;

/// A segment of an open log that was deleted, moved or replaced.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MissingSegment {
    /// Where its file should be.
    pub path: PathBuf,
    /// The index that a checkpoint must have reached for recovery to do without this segment and the older
    /// ones. It is `None` for the segment that is being written, which recovery always needs.
    pub covered_at: Option<u64>,
}

impl WalReader {
    /// Returns the newest segment that something else has deleted, moved or replaced, if there is one. It may
    /// block on the disk.
    pub fn missing_segment(&self) -> Option<MissingSegment> {
        let parts = |segment: &Arc<Segment>| (segment.number, segment.path.clone(), segment.file.clone());
        let segments: Vec<_> = self.table.lock().segments.values().map(parts).collect();
        segments.into_iter().rev().find_map(|(number, path, file)| {
            if !file.is_missing_from(&path) {
                return None;
            }
            let table = self.table.lock();
            let covered_at = table.covered_at(number);
            // The log takes a segment out of the table before it renames the file.
            let is_in_log = table.segments.contains_key(&number);
            is_in_log.then_some(MissingSegment { path, covered_at })
        })
    }

    /// Returns the path of [`WalReader::missing_segment`].
    pub fn missing_file(&self) -> Option<PathBuf> {
        self.missing_segment().map(|segment| segment.path)
    }
}

/// Splits ascending segment numbers at their last gap. Without a gap, the first part is empty.
pub(super) fn split_at_last_gap(numbers: &[u64]) -> (&[u64], &[u64]) {
    let gap = numbers.windows(2).rposition(|pair| pair[0] + 1 != pair[1]);
    numbers.split_at(gap.map_or(0, |place| place + 1))
}

impl Wal {
    /// Durably purges the entries before the oldest recovered one, and then deletes the segments
    /// `before_gap`, which were not recovered.
    pub(super) fn purge_deleted(
        &mut self,
        recovered: &mut Recovered,
        before_gap: &[u64],
    ) -> Result<(), Fault> {
        let before = self.table.lock().before();
        if let Some(upto) = before {
            self.purge(upto)?;
            self.flush(true)?;
            recovered.purged = self.purged;
        }
        for number in before_gap {
            let path = Name::segment(&self.options.directory, *number);
            self.disk.remove(&path).map_err(|error| Fault::io("remove", &path, error))?;
        }
        self.sync_directory()
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::Path;

    use bytes::Bytes;

    use super::*;
    use crate::disk::os::RealDisk;
    use crate::revision::LogPosition;
    use crate::wal::tests::{append, at, entry, open, options, segments};

    const ENTRIES: u64 = 30;
    const ENTRY_BYTES: usize = 900;

    /// Returns a log of several segments, whose first one has the vote.
    fn filled(directory: &Path) -> Wal {
        let (mut wal, _) = open(directory, true).unwrap();
        wal.save_vote(Bytes::from_static(b"vote"));
        append(&mut wal, 1, 0..ENTRIES, ENTRY_BYTES);
        assert!(segments(directory).len() > 4);
        wal
    }

    fn path(directory: &Path, number: u64) -> PathBuf {
        Name::segment(&options(directory).directory, number)
    }

    fn open_behind(directory: &Path, checkpoint: LogPosition) -> Result<(Wal, Recovered), Fault> {
        Wal::open_behind(Arc::new(RealDisk::new()), options(directory), checkpoint)
    }

    #[test]
    fn recovery_does_without_deleted_segments_exactly_if_the_checkpoint_covers_them() {
        for deleted in [&[1][..], &[2], &[1, 2], &[1, 3]] {
            let scratch = tempfile::tempdir().unwrap();
            let (directory, newest) = (scratch.path(), *deleted.last().unwrap());
            let wal = filled(directory);
            for number in deleted {
                fs::remove_file(path(directory, *number)).unwrap();
            }
            let missing = wal.reader().missing_segment().unwrap();
            assert_eq!(missing.path, path(directory, newest));
            let covered_at = missing.covered_at.unwrap();
            drop(wal);

            let files = segments(directory);
            for checkpoint in [at(1, covered_at - 1), at(2, covered_at + 1), at(1, ENTRIES)] {
                let refusal = open_behind(directory, checkpoint);
                assert!(matches!(refusal, Err(Fault::Damaged { .. })), "{checkpoint:?}");
                assert_eq!(segments(directory), files);
            }
            let (wal, recovered) = open_behind(directory, at(1, covered_at)).unwrap();
            assert_eq!(recovered.purged, Some(at(1, covered_at)));
            assert_eq!(recovered.vote.as_deref(), Some(&b"vote"[..]));
            let expected =
                Vec::from_iter((covered_at + 1..ENTRIES).map(|index| entry(1, index, ENTRY_BYTES)));
            assert_eq!(wal.reader().read(covered_at + 1, ENTRIES, usize::MAX).unwrap(), expected);
            drop(wal);
            assert_eq!(open(directory, false).unwrap().1, recovered, "the purge is durable");
        }
    }

    #[test]
    fn no_checkpoint_covers_the_segment_that_is_being_written() {
        let scratch = tempfile::tempdir().unwrap();
        let wal = filled(scratch.path());
        assert_eq!(wal.reader().missing_segment(), None);
        for number in [1, *segments(scratch.path()).last().unwrap()] {
            fs::remove_file(path(scratch.path(), number)).unwrap();
        }
        assert_eq!(wal.reader().missing_segment().unwrap().covered_at, None);
    }

    #[test]
    fn the_log_grows_although_its_spares_were_deleted() {
        let scratch = tempfile::tempdir().unwrap();
        let directory = scratch.path();
        let mut wal = filled(directory);
        while wal.tidy().unwrap() {}
        let files = fs::read_dir(options(directory).directory).unwrap();
        let spares = files
            .map(Result::unwrap)
            .filter(|file| matches!(Name::parse(file.file_name().to_str().unwrap()), Some(Name::Spare(_))));
        let spares = Vec::from_iter(spares.map(|file| file.path()));
        assert!(!spares.is_empty());
        spares.iter().try_for_each(fs::remove_file).unwrap();
        append(&mut wal, 1, ENTRIES..2 * ENTRIES, ENTRY_BYTES);
        drop(wal);
        let (_, recovered) = open(directory, false).unwrap();
        assert_eq!(recovered.last, Some(at(1, 2 * ENTRIES - 1)));
    }

    #[test]
    fn a_spare_that_is_deleted_before_it_is_filled_is_replaced() {
        let scratch = tempfile::tempdir().unwrap();
        let mut wal = filled(scratch.path());
        wal.spares.reserve().unwrap();
        let files = fs::read_dir(options(scratch.path()).directory).unwrap();
        let paths = files.map(|file| file.unwrap().path());
        let unfinished = Vec::from_iter(paths.filter(|path| path.extension() == Some("tmp".as_ref())));
        assert!(!unfinished.is_empty());
        unfinished.iter().try_for_each(fs::remove_file).unwrap();
        while wal.tidy().unwrap() {}
        assert!(wal.spare_segments() > 0);
    }

    /// Entries in a recycled file that has lost its name would be gone at the next start.
    #[test]
    fn a_segment_that_was_deleted_or_replaced_is_not_recycled() {
        for is_replaced in [false, true] {
            let scratch = tempfile::tempdir().unwrap();
            let directory = scratch.path();
            let mut wal = filled(directory);
            for number in 1..=3 {
                let content = fs::read(path(directory, number)).unwrap();
                fs::remove_file(path(directory, number)).unwrap();
                if is_replaced {
                    fs::write(path(directory, number), content).unwrap();
                }
            }
            let purged = wal.reader().missing_segment().unwrap().covered_at.unwrap();
            wal.purge(at(1, purged)).unwrap();
            for index in ENTRIES..3 * ENTRIES {
                append(&mut wal, 1, index..index + 1, ENTRY_BYTES);
            }
            while wal.tidy().unwrap() {}
            assert_eq!(wal.reader().missing_segment(), None);
            drop(wal);
            let (_, recovered) = open(directory, false).unwrap();
            assert_eq!(recovered.last, Some(at(1, 3 * ENTRIES - 1)));
        }
    }
}
