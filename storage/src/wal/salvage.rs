//! [`Salvaged`]: the entries of a stopped member's log that continue its database, even if the log is corrupt.
//!
//! Corruption splits the log into *runs* of valid records. A run ends at the first invalid record, and the next
//! begins with the following segment, whose header and state record make it readable alone. Only a run that holds
//! the database's own position is used, so no entry is ever applied after a gap or on top of another leader's.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;

use super::open::lock;
use super::reader::Table;
use super::recovery::{Replayer, segment_numbers};
use super::sector::{SECTOR_BYTES, Sectors};
use super::segment::{self, Header, Name, Segment};
use super::{Wal, WalReader};
use crate::disk::{Disk, DiskFile};
use crate::error::Fault;
use crate::revision::LogPosition;

/// What a log adds to a database. The log is locked while this value exists.
#[derive(Debug)]
#[non_exhaustive]
pub struct Salvaged {
    /// Reads the entries after the database's position, if there are any.
    pub reader: WalReader,
    /// The cluster id and the member id, if they were given or a segment has them.
    pub owner: Option<(u64, u64)>,
    /// Why entries that the member once had may be missing; `None` if none are.
    pub loss: Option<Fault>,
    /// File, offset and length of a torn write at the end of the log.
    pub torn_tail: Option<(PathBuf, u64, u64)>,
    _lock: Option<Arc<dyn DiskFile>>,
}

/// Consecutive valid records.
struct Run {
    replayer: Replayer,
    /// What ended the run; `None` if it reaches the end of the log.
    fault: Option<Fault>,
    torn_tail: Option<(PathBuf, u64, u64)>,
}

pub(super) type Opened = Result<(Arc<Segment>, Header), Fault>;

impl Salvaged {
    /// Reads the log in `directory` for a database at `applied`, which was written when the log was durable up to
    /// index `log_end`. `owner` is the expected cluster id and member id. No segment is modified.
    ///
    /// # Errors
    /// [`Fault::Unusable`] if the log is in use, is another member's or has a newer format, and [`Fault::Io`] if
    /// access is denied. A missing, corrupt or unreadable segment is no error, but a [`Salvaged::loss`].
    pub fn read(
        disk: &dyn Disk,
        directory: &Path,
        mut owner: Option<(u64, u64)>,
        applied: Option<LogPosition>,
        log_end: u64,
    ) -> Result<Self, Fault> {
        let (mut held, mut runs) = (None, Vec::new());
        if Wal::try_exists(disk, directory)? {
            held = Some(lock(disk, directory)?);
            runs = read_runs(open_all(disk, directory, &mut owner)?);
        }
        let torn_tail = runs.last_mut().and_then(|run| run.torn_tail.take());
        let (table, loss) = choose(runs, directory, applied, log_end);
        Ok(Self {
            reader: WalReader {
                table: Arc::new(Mutex::new(table)),
            },
            owner,
            loss,
            torn_tail,
            _lock: held,
        })
    }
}

/// Opens the segments in order, with a fault in place of each corrupt header and of each gap in the numbers.
pub(super) fn open_all(
    disk: &dyn Disk,
    directory: &Path,
    owner: &mut Option<(u64, u64)>,
) -> Result<Vec<Opened>, Fault> {
    let names = disk.list(directory);
    let numbers = segment_numbers(&names.map_err(|error| Fault::io("list", directory, error))?);
    let (mut segments, mut expected) = (Vec::new(), None);
    for number in numbers {
        if let Some(missing) = expected.filter(|expected| *expected != number) {
            let path = Name::segment(directory, missing);
            segments.push(Err(Fault::damaged(
                &path,
                0,
                "this segment of the log is missing",
            )));
        }
        expected = number.checked_add(1);
        let path = Name::segment(directory, number);
        let file = disk
            .open(&path, false)
            .map_err(|error| Fault::io("open", &path, error))?;
        match segment::open_header(file, path, number, *owner, &disk.encoding().keys) {
            Err(fault @ (Fault::Unusable { .. } | Fault::MissingKey { .. })) => return Err(fault),
            Ok((segment, header)) => {
                *owner = Some((header.cluster_id, header.member_id));
                segments.push(Ok((segment, header)));
            }
            corrupt => segments.push(corrupt),
        }
    }
    Ok(segments)
}

fn read_runs(segments: Vec<Opened>) -> Vec<Run> {
    let (mut runs, mut current) = (Vec::new(), None);
    let mut sectors = Sectors::default();
    let mut segments = segments.into_iter().peekable();
    while let Some(opened) = segments.next() {
        let (segment, header) = match opened {
            Ok(opened) => opened,
            Err(fault) => {
                runs.push(Run {
                    replayer: current.take().unwrap_or_else(|| Replayer::after(None)),
                    fault: Some(fault),
                    torn_tail: None,
                });
                continue;
            }
        };
        let mut replayer = current.take().unwrap_or_else(|| Replayer::after(header.base));
        replayer
            .table
            .segments
            .insert(segment.number, Arc::clone(&segment));
        let next = segments.peek().and_then(|next| Some(&next.as_ref().ok()?.1));
        let (fault, torn_tail) = match read_segment(&mut replayer, &segment, &mut sectors, next) {
            Ok(_) if segments.peek().is_some() => {
                current = Some(replayer);
                continue;
            }
            Ok(cut) => (None, cut.map(|(from, bytes)| (segment.path.clone(), from, bytes))),
            Err(fault) => (Some(fault), None),
        };
        runs.push(Run {
            replayer,
            fault,
            torn_tail,
        });
    }
    runs
}

/// Adds the records of `segment` to `replayer`, up to the first invalid one. Returns the offset and length of a
/// torn write at its end.
fn read_segment(
    replayer: &mut Replayer,
    segment: &Segment,
    sectors: &mut Sectors,
    next: Option<&Header>,
) -> Result<Option<(u64, u64)>, Fault> {
    let unreadable = |error| Fault::io("read", &segment.path, error);
    let length = segment.file.length().map_err(unreadable)?;
    let present = length.min(segment.bytes) / SECTOR_BYTES as u64;
    sectors.reload(&*segment.file, 0, present).map_err(unreadable)?;
    let read = match next {
        Some(next) => replayer.read_closed(segment, sectors, next).map(|()| None),
        None => replayer.read_last(segment, sectors).map(|tail| tail.cut),
    };
    segment.check_length(length).and(read)
}

/// Returns the entries of the newest run that continues the database, and why later ones may be missing.
fn choose(
    mut runs: Vec<Run>,
    directory: &Path,
    applied: Option<LogPosition>,
    log_end: u64,
) -> (Table, Option<Fault>) {
    let continues = |run: &Run| {
        let table = &run.replayer.table;
        let holds = applied.is_some_and(|at| table.position_of(at.index) == applied);
        holds || (table.before() == applied && !table.segments.is_empty())
    };
    if let Some(place) = runs.iter().rposition(continues) {
        let run = runs.swap_remove(place);
        return (run.replayer.table, run.fault);
    }
    let unusable = |what: &str| Fault::Unusable {
        path: directory.to_owned(),
        what: what.to_owned(),
    };
    let loss = match runs.last() {
        None => Some(unusable("no log found in this directory")),
        // As at startup, an intact log may end before a database that a snapshot or a quorum has supplied.
        Some(Run {
            replayer,
            fault: None,
            ..
        }) if replayer.table.last() < applied => {
            let last = replayer.table.last().map_or(0, |last| last.index);
            let is_complete = last >= log_end || replayer.state.committed == applied;
            (!is_complete).then(|| unusable("the newest segments of the log are missing"))
        }
        Some(_) => {
            let fault = runs.into_iter().rev().find_map(|run| run.fault);
            fault.or_else(|| Some(unusable("the log does not continue the database")))
        }
    };
    (Table::starting_after(applied), loss)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use bytes::Bytes;

    use super::*;
    use crate::disk::os::RealDisk;
    use crate::wal::{WalEntry, WalOptions};

    const ENTRIES: u64 = 20;

    fn entry(index: u64) -> WalEntry {
        WalEntry {
            position: LogPosition { term: 2, index },
            payload: Bytes::from(vec![index as u8; 600]),
        }
    }

    /// Returns a sealed log of [`ENTRIES`] entries in several segments, and the paths of those.
    fn log() -> (tempfile::TempDir, Vec<PathBuf>) {
        let scratch = tempfile::tempdir().unwrap();
        let options = WalOptions {
            directory: scratch.path().to_owned(),
            cluster_id: 1,
            member_id: 2,
            segment_bytes: 8192,
        };
        let (mut wal, _) = Wal::open(Arc::new(RealDisk::without_sync()), options, true).unwrap();
        for index in 0..ENTRIES {
            wal.append(&entry(index)).unwrap();
            wal.flush(true).unwrap();
        }
        wal.seal().unwrap();
        let numbers = segment_numbers(&RealDisk::new().list(scratch.path()).unwrap());
        assert!(numbers.len() >= 3);
        let paths = numbers
            .iter()
            .map(|number| Name::segment(scratch.path(), *number));
        let paths = paths.collect();
        (scratch, paths)
    }

    /// Returns the last index that a database at `index` reaches, and the loss.
    fn salvage(directory: &Path, term: u64, index: u64) -> (u64, Option<String>) {
        let applied = Some(LogPosition { term, index });
        let salvaged = Salvaged::read(&RealDisk::new(), directory, None, applied, index).unwrap();
        let entries = salvaged.reader.read(index + 1, u64::MAX, usize::MAX).unwrap();
        let last = index + entries.len() as u64;
        assert_eq!(entries, (index + 1..=last).map(entry).collect::<Vec<_>>());
        (last, salvaged.loss.map(|fault| fault.to_string()))
    }

    #[test]
    fn any_flipped_bit_or_cut_leaves_a_prefix_and_a_shorter_one_is_reported() {
        let (scratch, segments) = log();
        assert_eq!(salvage(scratch.path(), 2, 0), (ENTRIES - 1, None));
        let mut ends = std::collections::BTreeSet::new();
        for path in &segments {
            let sound = fs::read(path).unwrap();
            for at in (0..sound.len()).step_by(101) {
                let flipped = [&sound[..at], &[sound[at] ^ 4], &sound[at + 1..]].concat();
                for bytes in [&flipped, &sound[..at]] {
                    fs::write(path, bytes).unwrap();
                    let (last, loss) = salvage(scratch.path(), 2, 0);
                    assert!(last == ENTRIES - 1 || loss.is_some(), "{path:?} at {at}");
                    ends.insert(last);
                }
            }
            fs::write(path, sound).unwrap();
        }
        assert_eq!(ends.len() as u64, ENTRIES, "every entry is the last one once");
    }

    #[test]
    fn a_lost_segment_costs_nothing_if_the_database_is_past_it() {
        let (scratch, segments) = log();
        fs::remove_file(&segments[1]).unwrap();
        let (last, loss) = salvage(scratch.path(), 2, 0);
        assert!(last > 0 && loss.unwrap().contains("segment of the log is missing"));
        // This database is inside the gap.
        let (end, loss) = salvage(scratch.path(), 2, last + 1);
        assert!(end == last + 1 && loss.is_some());
        assert_eq!(salvage(scratch.path(), 2, ENTRIES - 2), (ENTRIES - 1, None));
    }

    #[test]
    fn entries_are_used_only_after_the_databases_own() {
        let (scratch, _) = log();
        let (last, loss) = salvage(scratch.path(), 1, 5);
        assert!(last == 5 && loss.unwrap().contains("does not continue"));
        // A snapshot of a later leader has replaced the log.
        assert_eq!(salvage(scratch.path(), 3, 5), (5, None));
        let (last, loss) = salvage(scratch.path(), 2, 50);
        assert!(last == 50 && loss.unwrap().contains("newest segments"));
        let foreign = Salvaged::read(&RealDisk::new(), scratch.path(), Some((1, 3)), None, 0);
        assert!(foreign.unwrap_err().to_string().contains("belongs to member 2"));
    }
}
