//! The record of the newest segment, without which the loss of that file would look like a shorter log.
//!
//! The record is the name of an empty file, so that a rename updates it atomically and needs no free block.
//! It is written once the segment is durable, and before anything is appended to the segment. So the record
//! is never ahead of the log. It may be behind or absent, after a crash or after a release that keeps none.

use std::io;
use std::path::Path;

use super::WalOptions;
use super::segment::Name;
use crate::disk::Disk;
use crate::error::Fault;

/// Fails if the files `names` of `directory` record a newer segment of `member_id` than they contain.
pub(super) fn check(directory: &Path, names: &[String], member_id: u64) -> Result<(), Fault> {
    let (mut recorded, mut present) = (0, 0);
    for name in names {
        match Name::parse(name) {
            Some(Name::Newest { owner, number }) if owner == member_id => recorded = recorded.max(number),
            Some(Name::Segment(number)) => present = present.max(number),
            _ => {}
        }
    }
    if recorded <= present {
        return Ok(());
    }
    let what =
        "the newest segment of the log is missing, and may hold acknowledged writes; put it back if you can";
    Err(Fault::damaged(&Name::segment(directory, recorded), 0, what))
}

/// Durably records that segment `number` is the newest, in place of all earlier records.
pub(super) fn record(disk: &dyn Disk, options: &WalOptions, number: u64) -> Result<(), Fault> {
    let directory = &options.directory;
    let path = Name::newest(directory, options.member_id, number);
    let replace = || -> io::Result<()> {
        let names = disk.list(directory)?.into_iter();
        let records = names.filter(|name| matches!(Name::parse(name), Some(Name::Newest { .. })));
        let (current, mut earlier): (Vec<_>, Vec<_>) =
            records.map(|name| directory.join(name)).partition(|record| *record == path);
        if current.is_empty() {
            match earlier.pop() {
                Some(previous) => disk.rename(&previous, &path)?,
                None => disk.open(&path, true)?.sync()?,
            }
        } else if earlier.is_empty() {
            return Ok(());
        }
        earlier.iter().try_for_each(|record| disk.remove(record))?;
        disk.sync_directory(directory)
    };
    replace().map_err(|error| Fault::io("write", &path, error))
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::PathBuf;
    use std::sync::Arc;

    use super::*;
    use crate::disk::os::RealDisk;
    use crate::testing::{FaultyDisk, Recording};
    use crate::wal::recovery::segment_numbers;
    use crate::wal::tests::{append, at, open, options, segments};
    use crate::wal::{Salvaged, Wal};

    const ENTRIES: u64 = 20;

    /// Writes a log of several segments, and returns the number of the newest.
    fn fill(directory: &Path) -> u64 {
        append(&mut open(directory, true).unwrap().0, 1, 0..ENTRIES, 900);
        let newest = *segments(directory).last().unwrap();
        assert!(newest > 3);
        newest
    }

    fn segment(directory: &Path, number: u64) -> PathBuf {
        Name::segment(&options(directory).directory, number)
    }

    fn records(directory: &Path) -> Vec<String> {
        let mut names = RealDisk::new().list(&options(directory).directory).unwrap();
        names.retain(|name| name.starts_with("newest"));
        names
    }

    #[test]
    fn a_log_without_its_newest_segments_is_refused_until_they_are_back() {
        let scratch = tempfile::tempdir().unwrap();
        let (directory, newest) = (scratch.path(), fill(scratch.path()));
        let (disk, options) = (Arc::new(RealDisk::new()), options(directory));
        let aside = |number: u64| directory.join(number.to_string());
        let names_newest =
            |fault| matches!(fault, Some(Fault::Damaged { path, .. }) if path == segment(directory, newest));
        for lost in [newest, newest - 1] {
            fs::rename(segment(directory, lost), aside(lost)).unwrap();
            assert!(names_newest(open(directory, true).err()));
            assert!(names_newest(Wal::open_behind(disk.clone(), options.clone(), at(1, 0)).err()));
            let salvaged = Salvaged::read(&*disk, &options.directory, None, Some(at(1, 0)), 0).unwrap();
            assert!(!salvaged.reader.read(1, u64::MAX, usize::MAX).unwrap().is_empty());
            assert!(names_newest(salvaged.loss));
        }
        for lost in [newest, newest - 1] {
            fs::rename(aside(lost), segment(directory, lost)).unwrap();
        }
        assert_eq!(open(directory, false).unwrap().1.last, Some(at(1, ENTRIES - 1)));
    }

    #[test]
    fn after_any_crash_the_log_opens_and_misses_no_segment_with_an_entry() {
        let (disk, options) = (FaultyDisk::new(), options(Path::new("/member")));
        let open = |disk: &FaultyDisk| Wal::open(Arc::new(disk.clone()), options.clone(), true);
        disk.record(Recording::All);
        let (mut wal, _) = open(&disk).unwrap();
        (0..8).for_each(|index| append(&mut wal, 1, index..index + 1, 900));
        let mut refusals = 0;
        for (moment, seed) in (disk.take_recorded().iter()).flat_map(|at| (0..8).map(move |seed| (at, seed)))
        {
            let image = moment.crash(seed);
            let last = open(&image.restart()).unwrap().1.last;
            let numbers = segment_numbers(&image.list(&options.directory).unwrap_or_default());
            if let [.., _, newest] = numbers[..] {
                image.remove(&Name::segment(&options.directory, newest)).unwrap();
                match open(&image) {
                    Ok((_, recovered)) => assert_eq!(recovered.last, last),
                    Err(_) => refusals += 1,
                }
            }
        }
        assert!(refusals > 0);
    }

    /// A release that keeps no record leaves none, an outdated one, or that of a member that was replaced.
    #[test]
    fn an_absent_outdated_or_foreign_record_is_renewed() {
        let scratch = tempfile::tempdir().unwrap();
        let (directory, newest) = (scratch.path(), fill(scratch.path()));
        let (wal, current) = (options(directory).directory, records(directory));
        assert_eq!(current, [format!("newest-00000000000000a1-{newest:016x}.wal")]);
        for left in [&[][..], &[(0xa1, 2)], &[(0xa2, 99)], &[(0xa1, 2), (0xa1, newest)]] {
            fs::remove_file(wal.join(&current[0])).unwrap();
            for (owner, number) in left {
                fs::write(Name::newest(&wal, *owner, *number), "").unwrap();
            }
            assert_eq!(open(directory, false).unwrap().1.last, Some(at(1, ENTRIES - 1)));
            assert_eq!(records(directory), current, "{left:?}");
        }
    }

    #[test]
    fn a_new_log_ignores_the_record_of_a_deleted_one() {
        let scratch = tempfile::tempdir().unwrap();
        let directory = scratch.path();
        (1..=fill(directory)).for_each(|number| fs::remove_file(segment(directory, number)).unwrap());
        drop(open(directory, true).unwrap());
        open(directory, false).unwrap();
    }

    #[test]
    fn a_record_that_is_deleted_under_a_running_log_returns_with_the_next_segment() {
        let scratch = tempfile::tempdir().unwrap();
        let directory = scratch.path();
        let (mut wal, _) = open(directory, true).unwrap();
        fs::remove_file(options(directory).directory.join(&records(directory)[0])).unwrap();
        append(&mut wal, 1, 0..ENTRIES, 900);
        assert_eq!(records(directory).len(), 1);
    }
}
