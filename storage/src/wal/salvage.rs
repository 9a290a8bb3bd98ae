//! [`Salvaged`]: the entries of a stopped member's log that continue its database, even if the log is
//! corrupt.
//!
//! Corruption splits the log into *runs* of valid records. A run ends at the first invalid record, and the
//! next begins with the following intact group, or with the following segment. Only a run that holds or
//! provably follows the database's own position is used, so no entry is ever applied after a gap or on top of
//! another leader's.
//!
//! If a lost sector hides which entry precedes a run, the run's first entry must be committed, or have the
//! term of the database's last.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;

use super::open::lock;
use super::reader::{Table, next_index};
use super::recovery::{Replayer, segment_numbers};
use super::sector::{SECTOR_BYTES, Sectors};
use super::segment::{self, Header, Name, Segment};
use super::{Wal, WalReader, newest, resync};
use crate::disk::{Disk, DiskFile};
use crate::encoding::Keyring;
use crate::error::Fault;
use crate::revision::LogPosition;

/// Most runs that begin inside one segment. Each costs a pass over it.
const RESYNCS_MAX: usize = 16;

/// What a log adds to a database. The log is locked while this value exists.
#[derive(Debug)]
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

pub(super) type Opened = Result<(Arc<Segment>, Header), Unopened>;

/// A segment that is missing, or whose header is corrupt.
pub(super) struct Unopened {
    fault: Fault,
    /// The file, its path and its number, if it exists.
    file: Option<(Arc<dyn DiskFile>, PathBuf, u64)>,
}

impl Salvaged {
    /// Reads the log in `directory` for a database at `applied`, which was written when the log was durable
    /// up to index `log_end`. `owner` is the expected cluster id and member id. No segment is modified.
    ///
    /// # Errors
    /// [`Fault::Unusable`] if the log is in use, is another member's or has a newer format, and [`Fault::Io`]
    /// if access is denied. A missing, corrupt or unreadable segment is no error, but a [`Salvaged::loss`].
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
            runs = read_runs(open_all(disk, directory, &mut owner)?, &disk.encoding().keys);
        }
        let torn_tail = runs.last_mut().and_then(|run| run.torn_tail.take());
        let (table, loss) = choose(runs, directory, applied, log_end);
        Ok(Self {
            reader: WalReader { table: Arc::new(Mutex::new(table)), replaying: Arc::default() },
            owner,
            loss,
            torn_tail,
            _lock: held,
        })
    }
}

/// Opens the segments in order, with a fault in place of each corrupt header, of each gap in the numbers, and
/// of a missing end.
pub(super) fn open_all(
    disk: &dyn Disk,
    directory: &Path,
    owner: &mut Option<(u64, u64)>,
) -> Result<Vec<Opened>, Fault> {
    let names = disk.list(directory);
    let names = names.map_err(|error| Fault::io("list", directory, error))?;
    let (mut segments, mut expected) = (Vec::new(), None);
    for number in segment_numbers(&names) {
        if let Some(missing) = expected.filter(|expected| *expected != number) {
            let path = Name::segment(directory, missing);
            let fault = Fault::damaged(&path, 0, "this segment of the log is missing");
            segments.push(Err(Unopened { fault, file: None }));
        }
        expected = number.checked_add(1);
        let path = Name::segment(directory, number);
        let file = disk.open(&path, false).map_err(|error| Fault::io("open", &path, error))?;
        match segment::open_header(Arc::clone(&file), path.clone(), number, *owner, &disk.encoding().keys) {
            Err(fault @ (Fault::Unusable { .. } | Fault::MissingKey { .. })) => return Err(fault),
            Ok((segment, header)) => {
                *owner = Some((header.cluster_id, header.member_id));
                segments.push(Ok((segment, header)));
            }
            Err(fault) => {
                let file = Some((file, path, number));
                segments.push(Err(Unopened { fault, file }));
            }
        }
    }
    if let Some(Err(fault)) = owner.map(|(_, member_id)| newest::check(directory, &names, member_id)) {
        segments.push(Err(Unopened { fault, file: None }));
    }
    Ok(segments)
}

fn read_runs(segments: Vec<Opened>, keys: &Keyring) -> Vec<Run> {
    let (mut runs, mut current) = (Vec::new(), None);
    let mut sectors = Sectors::default();
    let mut segments = segments.into_iter().peekable();
    while let Some(opened) = segments.next() {
        let segment = match opened {
            Ok((segment, header)) => {
                current.get_or_insert_with(|| Replayer::after(header.base));
                segment
            }
            Err(Unopened { fault, file }) => {
                let segment =
                    file.and_then(|(file, path, number)| resync::without_header(file, path, number, keys));
                // The state record shows whether a segment without a header continues the current run.
                if segment.is_none() || current.is_none() {
                    runs.push(Run::ended(current.take(), fault));
                }
                let Some(segment) = segment else { continue };
                segment
            }
        };
        if let Err(fault) = load(&segment, &mut sectors) {
            runs.push(Run::ended(current.take(), fault));
            continue;
        }
        let next = segments.peek().and_then(|next| Some(&next.as_ref().ok()?.1)).copied();
        let mut intact_from = 1;
        for _ in 0..=RESYNCS_MAX {
            let entering =
                || resync::entrance(&sectors, segment.identity, intact_from).map(Replayer::entering);
            let Some(mut replayer) = current.take().or_else(entering) else {
                break;
            };
            replayer.table.segments.insert(segment.number, Arc::clone(&segment));
            match read_segment(&mut replayer, &segment, &sectors, next.as_ref()) {
                Ok(_) if segments.peek().is_some() => current = Some(replayer),
                Ok(cut) => runs.push(Run {
                    replayer,
                    fault: None,
                    torn_tail: cut.map(|(from, bytes)| (segment.path.clone(), from, bytes)),
                }),
                Err(fault) => {
                    intact_from = match fault {
                        Fault::Damaged { offset, .. } => offset / SECTOR_BYTES as u64 + 1,
                        _ => sectors.end(),
                    };
                    runs.push(Run::ended(Some(replayer), fault));
                    continue;
                }
            }
            break;
        }
    }
    runs
}

impl Run {
    /// Returns the run of `replayer`, or an empty one, which `fault` has ended.
    fn ended(replayer: Option<Replayer>, fault: Fault) -> Self {
        Self {
            replayer: replayer.unwrap_or_else(|| Replayer::after(None)),
            fault: Some(fault),
            torn_tail: None,
        }
    }
}

/// Reads as much of `segment` as its file holds.
fn load(segment: &Segment, sectors: &mut Sectors) -> Result<(), Fault> {
    let read = segment.file.length().and_then(|length| {
        sectors.reload(&*segment.file, 0, length.min(segment.bytes) / SECTOR_BYTES as u64)
    });
    read.map_err(|error| Fault::io("read", &segment.path, error))
}

/// Adds the records of `segment` to `replayer`, up to the first invalid one. Returns the offset and length of
/// a torn write at its end.
fn read_segment(
    replayer: &mut Replayer,
    segment: &Segment,
    sectors: &Sectors,
    next: Option<&Header>,
) -> Result<Option<(u64, u64)>, Fault> {
    let read = match next {
        Some(next) => replayer.read_closed(segment, sectors, next).map(|()| None),
        None => replayer.read_last(segment, sectors).map(|tail| tail.cut),
    };
    segment.check_length(sectors.end() * SECTOR_BYTES as u64).and(read)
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
        // After a lost sector the term before the run is unknown, but committed entries follow each other in
        // every log.
        let is_committed = |at: LogPosition| table.position_of(at.index) == Some(at);
        let starts_next = next_index(table.before()) == next_index(applied);
        let follows = starts_next && run.replayer.state.committed.is_some_and(is_committed);
        holds || follows || (table.before() == applied && !table.segments.is_empty())
    };
    if let Some(place) = runs.iter().rposition(continues) {
        let run = runs.swap_remove(place);
        return (run.replayer.table, run.fault);
    }
    let unusable = |what: &str| Fault::Unusable { path: directory.to_owned(), what: what.to_owned() };
    let loss = match runs.last() {
        None => Some(unusable("no log found in this directory")),
        // As at startup, an intact log may end before a database that a snapshot or a quorum has supplied.
        Some(Run { replayer, fault: None, .. }) if replayer.table.last() < applied => {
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
    use crate::disk::EncodedDisk;
    use crate::disk::os::RealDisk;
    use crate::encoding::Encoding;
    use crate::wal::{WalEntry, WalOptions};

    const ENTRIES: u64 = 20;

    fn entry(index: u64) -> WalEntry {
        WalEntry { position: LogPosition { term: 2, index }, payload: Bytes::from(vec![index as u8; 600]) }
    }

    /// Returns a sealed log of [`ENTRIES`] entries in several segments, and the paths of those.
    fn log() -> (tempfile::TempDir, Vec<PathBuf>) {
        log_on(Arc::new(RealDisk::without_sync()))
    }

    fn log_on(disk: Arc<dyn Disk>) -> (tempfile::TempDir, Vec<PathBuf>) {
        let scratch = tempfile::tempdir().unwrap();
        let options = WalOptions {
            directory: scratch.path().to_owned(),
            cluster_id: 1,
            member_id: 2,
            segment_bytes: 8192,
        };
        let (mut wal, _) = Wal::open(disk, options, true).unwrap();
        for index in 0..ENTRIES {
            wal.append(&entry(index)).unwrap();
            wal.flush(true).unwrap();
        }
        wal.seal().unwrap();
        let numbers = segment_numbers(&RealDisk::new().list(scratch.path()).unwrap());
        assert!(numbers.len() >= 3);
        let paths = numbers.iter().map(|number| Name::segment(scratch.path(), *number));
        let paths = paths.collect();
        (scratch, paths)
    }

    /// Returns the last index that a database at `index` reaches, and the loss.
    fn salvage(directory: &Path, term: u64, index: u64) -> (u64, Option<String>) {
        salvage_on(&RealDisk::new(), directory, term, index)
    }

    fn salvage_on(disk: &dyn Disk, directory: &Path, term: u64, index: u64) -> (u64, Option<String>) {
        let applied = Some(LogPosition { term, index });
        let salvaged = Salvaged::read(disk, directory, None, applied, index).unwrap();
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
    fn a_blank_sector_costs_nothing_if_it_is_a_header_or_the_database_is_past_it() {
        for encrypts in [false, true] {
            let keys = Keyring::new(&[[1; 32], [2; 32]], encrypts);
            let disk = EncodedDisk::over(RealDisk::without_sync(), Encoding::new(false, keys));
            let (scratch, segments) = log_on(Arc::clone(&disk));
            let complete = (ENTRIES - 1, None);
            for path in &segments {
                let sound = fs::read(path).unwrap();
                for at in (0..sound.len()).step_by(SECTOR_BYTES) {
                    let mut bytes = sound.clone();
                    bytes[at..at + SECTOR_BYTES].fill(0);
                    fs::write(path, bytes).unwrap();
                    let from = |term, index| salvage_on(&*disk, scratch.path(), term, index);
                    let (last, loss) = from(2, 0);
                    assert!(last == ENTRIES - 1 || (at > 0 && loss.is_some()), "{path:?} at {at}");
                    if last + 2 < ENTRIES {
                        assert_eq!(from(2, last + 1), complete, "{path:?} at {at}");
                        assert_eq!(from(1, last + 1).0, last + 1, "the entry of another leader");
                    }
                }
                fs::write(path, sound).unwrap();
            }
        }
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
