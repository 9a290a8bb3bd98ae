//! The reader against WALs that are written here. `server/tests/backup` reads those of a real etcd.

use super::*;
use crate::sys::crc32c;
use crate::testing::{FaultyDisk, Random};

/// Writes segments as etcd does.
#[derive(Clone, Default)]
struct Segments {
    files: Vec<Vec<u8>>,
    crc: u32,
}

impl Segments {
    fn new() -> Self {
        let mut segments = Self::default();
        segments.cut().snapshot(0, 0);
        segments
    }

    fn cut(&mut self) -> &mut Self {
        self.files.push(Vec::new());
        let ids = Metadata { member: 7, cluster: 9 };
        self.record(record::CRC, Vec::new()).record(record::METADATA, ids.encode_to_vec())
    }

    fn record(&mut self, kind: i64, data: Vec<u8>) -> &mut Self {
        self.crc = crc32c::append(self.crc, &data);
        let (crc, data) = (self.crc, data.into());
        let record = Record { kind, crc, data }.encode_to_vec();
        let padding = record.len().next_multiple_of(8) - record.len();
        let flags = if padding > 0 { (0x80 | padding as u64) << 56 } else { 0 };
        let file = self.files.last_mut().unwrap();
        file.extend((record.len() as u64 | flags).to_le_bytes());
        file.extend(record);
        file.resize(file.len() + padding, 0);
        self
    }

    fn entry(&mut self, term: u64, index: u64, data: &[u8]) -> &mut Self {
        let (kind, data) = (NORMAL, Bytes::copy_from_slice(data));
        self.record(record::ENTRY, Entry { kind, term, index, data }.encode_to_vec())
    }

    fn founder(&mut self, index: u64) -> &mut Self {
        let context = format!(r#"{{"id":{index},"peerURLs":["http://h:{index}"]}}"#).into();
        let data = ConfChange { kind: 0, member: index, context }.encode_to_vec().into();
        self.record(record::ENTRY, Entry { kind: CONF_CHANGE, term: 1, index, data }.encode_to_vec())
    }

    fn state(&mut self, term: u64, commit: u64) -> &mut Self {
        self.record(record::STATE, HardState { term, commit }.encode_to_vec())
    }

    fn snapshot(&mut self, term: u64, index: u64) -> &mut Self {
        self.record(record::SNAPSHOT, Snapshot { index, term }.encode_to_vec())
    }

    fn read(&self, consistent_index: u64) -> Result<(Summary, Vec<(LogPosition, Payload)>), Fault> {
        let (disk, directory) = (FaultyDisk::new(), Path::new("/wal"));
        disk.create_directory(directory).unwrap();
        for (number, bytes) in self.files.iter().enumerate() {
            let file = disk.open(&directory.join(format!("{number:016x}-{:016x}.wal", 0)), true).unwrap();
            file.write_all_at(bytes, 0).unwrap();
            file.set_length(bytes.len() as u64 + 4096).unwrap();
        }
        let wal = Wal::open(Arc::new(disk), directory, consistent_index, None)?;
        let mut tail = Vec::new();
        wal.for_each_in_tail(|position, payload| {
            tail.push((position, payload));
            Ok(())
        })?;
        Ok((wal.summary().clone(), tail))
    }

    fn error(&self, consistent_index: u64) -> String {
        self.read(consistent_index).unwrap_err().to_string()
    }
}

fn at(term: u64, index: u64) -> LogPosition {
    LogPosition { term, index }
}

#[test]
fn the_tail_is_the_log_after_all_overwrites() {
    for seed in 0..200 {
        let mut random = Random::new(seed);
        let (mut segments, mut log, mut term) = (Segments::new(), Vec::new(), 2);
        for _ in 0..=random.below(60) {
            if random.chance(1, 8) {
                term += 1;
                log.truncate(log.len().saturating_sub(random.place(5)));
            }
            if random.chance(1, 10) {
                segments.cut();
            }
            let data = vec![random.number() as u8; random.place(700)];
            let position = at(term, log.len() as u64 + 1);
            segments.entry(term, position.index, &data).state(term, 0);
            log.push((position, Payload::Request(data.into())));
        }
        let applied = random.place(log.len() + 1);
        let (summary, tail) = segments.read(applied as u64).unwrap();
        assert_eq!(tail, log[applied..], "seed {seed}");
        assert_eq!((summary.end, summary.term), (log[log.len() - 1].0, term), "seed {seed}");
        assert_eq!((summary.member_id, summary.cluster_id), (7, 9));
    }
}

#[test]
fn a_write_that_is_torn_at_any_sector_loses_only_itself() {
    for first_bytes in (0..520).step_by(8) {
        let mut segments = Segments::new();
        let start = segments.entry(2, 1, &vec![1; first_bytes]).files[0].len();
        let end = segments.entry(2, 2, &[2; 2000]).files[0].len() - 8;
        for cut in (start.next_multiple_of(512)..end).step_by(512) {
            let mut torn = segments.clone();
            torn.files[0].truncate(cut);
            assert_eq!(torn.read(0).unwrap().0.end, at(2, 1), "{first_bytes} {cut}");
        }
    }
}

/// Values of zeros and lengths that reach into the preallocated space both look like torn writes to etcd.
#[test]
fn no_flipped_bit_drops_an_entry_that_another_record_follows() {
    let mut segments = Segments::new();
    let end = segments.entry(2, 1, &[0; 1100]).entry(2, 2, b"b").files[0].len();
    segments.state(2, 0);
    let (_, expected) = segments.read(0).unwrap();
    for bit in 0..end * 8 {
        let mut flipped = segments.clone();
        flipped.files[0][bit / 8] ^= 1 << (bit % 8);
        if let Ok((_, tail)) = flipped.read(0) {
            assert!(tail == expected, "bit {bit}");
        }
    }
}

#[test]
fn missing_parts_are_refused() {
    let mut segments = Segments::new();
    segments.entry(2, 1, b"a").cut().entry(2, 2, b"b").cut().entry(2, 3, b"c");
    let mut without_middle = segments.clone();
    without_middle.files.remove(1);
    assert!(without_middle.error(0).contains("checksum"));
    let mut purged = segments.clone();
    purged.files.remove(0);
    assert_eq!(purged.read(1).unwrap().1.len(), 2);
    assert!(purged.error(0).contains("lack entry 1 of 3"));
    assert!(segments.state(2, 4).error(0).contains("lack entry 4 of 4"));
    assert!(Segments::default().error(0).contains("no etcd WAL"));
}

#[test]
fn a_snapshot_from_the_leader_replaces_the_log() {
    let mut segments = Segments::new();
    segments.entry(2, 1, b"a").entry(2, 2, b"stale").entry(2, 3, b"stale").snapshot(3, 2);
    assert_eq!(segments.read(1).unwrap().0.end, at(2, 3), "Raft has not accepted it");
    segments.state(3, 2);
    assert!(segments.error(1).contains("installed a snapshot"));
    let (summary, tail) = segments.read(2).unwrap();
    assert_eq!((summary.end, tail.len()), (at(3, 2), 0));
}

#[test]
fn only_an_unused_restore_counts_as_restored() {
    let mut segments = Segments::new();
    segments.founder(1).founder(2).state(1, 2);
    assert!(!segments.read(2).unwrap().0.is_restored, "a bootstrap");
    let (summary, _) = segments.snapshot(1, 2).read(2).unwrap();
    assert!(summary.is_restored);
    assert_eq!(summary.founders[1], br#"{"id":2,"peerURLs":["http://h:2"]}"#);
    assert!(!segments.entry(2, 3, b"").read(2).unwrap().0.is_restored);
}

impl Segments {
    /// Writes the first `bytes` of the newest segment, and all of the others, into `directory`.
    fn write(&self, directory: &Path, bytes: usize) {
        for (number, content) in self.files.iter().enumerate() {
            let is_newest = number + 1 == self.files.len();
            let mut content =
                content[..if is_newest { bytes.min(content.len()) } else { content.len() }].to_vec();
            content.resize(content.len() + 1024, 0);
            std::fs::write(directory.join(format!("{number:016x}-{:016x}.wal", 0)), content).unwrap();
        }
    }
}

#[test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow: run cargo test-all")]
fn a_follower_returns_each_committed_entry_once_however_the_writes_are_cut() {
    for seed in 0..40 {
        let (mut random, directory) = (Random::new(seed), tempfile::tempdir().unwrap());
        let (mut segments, mut log, mut term, mut committed) = (Segments::new(), Vec::new(), 2, 0);
        segments.write(directory.path(), usize::MAX);
        assert_eq!(Follower::ids(directory.path()).unwrap(), (9, 7));
        let (mut follower, mut returned) = (Follower::open(directory.path(), 1).unwrap(), Vec::new());
        for _ in 0..40 {
            if random.chance(1, 6) {
                term += 1;
                log.truncate(committed + random.place(log.len() - committed + 1));
            }
            if random.chance(1, 10) {
                segments.cut();
            }
            let before = segments.files.last().unwrap().len();
            let data = vec![1 + random.below(255) as u8; random.place(700)];
            let position = at(term, log.len() as u64 + 1);
            segments.entry(term, position.index, &data);
            log.push((position, Payload::Request(data.into())));
            committed += random.place(log.len() - committed + 1);
            segments.state(term, committed as u64);
            if random.chance(1, 10) && committed > 0 {
                segments.snapshot(log[committed - 1].0.term, committed as u64);
            }
            for bytes in [before + random.place(600), usize::MAX] {
                segments.write(directory.path(), bytes);
                returned.extend(std::iter::from_fn(|| follower.next_entry().unwrap()));
            }
            assert_eq!(returned, log[..committed], "seed {seed}");
        }
    }
}

#[test]
fn a_follower_stops_at_a_gap_and_trusts_only_the_current_term() {
    let directory = tempfile::tempdir().unwrap();
    let follow = |segments: &Segments, from| {
        segments.write(directory.path(), usize::MAX);
        Follower::open(directory.path(), from).unwrap()
    };
    let mut segments = Segments::new();
    segments.entry(2, 5, b"a").state(2, 4);
    assert!(matches!(follow(&segments, 4).next_entry(), Err(Fault::Unusable { .. })));
    let mut follower = follow(&segments, 5);
    for (term, is_committed) in [(1, false), (3, false), (2, true)] {
        follower.was_applied(5, term);
        assert_eq!(follower.next_entry().unwrap().is_some(), is_committed);
    }
    segments.snapshot(3, 5).state(3, 5);
    assert!(matches!(follow(&segments, 5).next_entry(), Err(Fault::Unusable { .. })));
}

#[test]
fn a_snapshot_of_the_own_log_above_the_database_is_routine() {
    let mut segments = Segments::new();
    segments.entry(2, 1, b"a").entry(2, 2, b"b").state(2, 2).snapshot(2, 2);
    let (summary, tail) = segments.read(1).unwrap();
    assert_eq!((summary.committed, summary.complete_after, tail.len()), (2, 0, 1));
}
