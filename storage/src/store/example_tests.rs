//! Runs the worked examples in the documentation of `mvcc`, `checkpoint` and `index_file`. If one of these
//! tests has to change, its example must change too.

use std::path::Path;
use std::sync::Arc;

use super::tests::put;
use super::{Checkpointer, ReadError, Store, StoreOptions, index_file};
use crate::command::codec::encode_batch;
use crate::command::{Command, CommandId, DeleteRange, Proposal, Range};
use crate::disk::Disk;
use crate::error::Rejected;
use crate::key_value::KeyValue;
use crate::limits::CacheBudget;
use crate::revision::{LogPosition, Revision};
use crate::testing::FaultyDisk;

const DATABASE: &str = "snap/db";

/// A store on a simulated disk.
struct Member {
    disk: FaultyDisk,
    store: Store,
    checkpointer: Checkpointer,
}

impl Member {
    fn new() -> Self {
        let disk = FaultyDisk::new();
        disk.create_directory(Path::new("snap")).unwrap();
        Self::open(disk)
    }

    fn open(disk: FaultyDisk) -> Self {
        let options = StoreOptions { database: DATABASE.into(), cache: CacheBudget::default() };
        let store = Store::open(Arc::new(disk.clone()), options).unwrap();
        let checkpointer = store.checkpointer();
        Self { disk, store, checkpointer }
    }

    /// Applies `command` as the next log entry.
    fn apply(&mut self, command: Command) {
        let index = self.applied().map_or(0, |index| index + 1);
        let id = CommandId { origin: 1, session: 1, seq: index + 1 };
        let batch = encode_batch([&Proposal { id, low: id.seq, command }]);
        let at = LogPosition { term: 1, index };
        self.store.apply_batch(at, &batch, &mut ()).unwrap();
    }

    fn applied(&self) -> Option<u64> {
        self.store.applied().map(|at| at.index)
    }

    /// Runs a step of the checkpointer, and returns the log index that it reports as durable.
    fn step(&mut self, durable: bool) -> Option<u64> {
        self.checkpointer.step(durable).unwrap().durable.map(|at| at.index)
    }

    /// Compacts at `revision`, and returns the main revisions of the rows that remain.
    fn compact(&mut self, revision: i64) -> Vec<u64> {
        self.apply(Command::Compact { revision });
        while self.checkpointer.step(true).unwrap().compaction_pending {}
        let mut remaining = Vec::new();
        let mut keep = |revision: Revision, _| {
            remaining.push(revision.main);
            Ok(())
        };
        self.store.reader().tables().scan(&mut keep).unwrap();
        remaining
    }

    fn get(&self, key: &'static str, revision: i64) -> Result<Option<String>, ReadError> {
        let range = Range { key: key.into(), revision, ..Range::default() };
        let record = self.store.reader().view().range(&range)?.kvs.pop();
        Ok(record.map(|kv| String::from_utf8_lossy(KeyValue::decode(&kv).unwrap().value).into_owned()))
    }

    /// Returns the index entry of `key` as its revision, creation revision, version and liveness.
    fn entry(&self, key: &str) -> Option<(u64, u64, u64, bool)> {
        let meta = self.store.shared.state.lock().index.get(key.as_bytes())?;
        Some((meta.modified.main, meta.create, meta.version, meta.live))
    }
}

fn delete(key: &'static str) -> Command {
    Command::DeleteRange(DeleteRange { key: key.into(), ..DeleteRange::default() })
}

#[test]
fn one_key_through_puts_a_delete_and_compactions() {
    let mut member = Member::new();
    for (command, entry) in [
        (put("foo", "a"), (2, 2, 1, true)),
        (put("foo", "b"), (3, 2, 2, true)),
        (delete("foo"), (4, 0, 0, false)),
        (put("foo", "c"), (5, 5, 1, true)),
    ] {
        member.apply(command);
        assert_eq!(member.entry("foo"), Some(entry));
    }
    let links = [2, 3, 4, 5].map(|main| {
        let state = member.store.shared.state.lock();
        Some(state.history.previous(Revision::new(main, 0))?.main)
    });
    assert_eq!(links, [None, Some(2), Some(3), Some(4)]);
    for (revision, value) in [(3, Some("b")), (4, None), (5, Some("c"))] {
        assert_eq!(member.get("foo", revision).unwrap().as_deref(), value);
    }

    assert_eq!(member.compact(3), [3, 4, 5]);
    assert_eq!(member.get("foo", 3).unwrap().as_deref(), Some("b"));
    assert!(matches!(member.get("foo", 2), Err(ReadError::Rejected(Rejected::Compacted))));
    assert_eq!(member.compact(4), [4, 5]);
    assert_eq!(member.compact(5), [5]);

    member.apply(delete("foo"));
    member.apply(put("bar", "x"));
    assert_eq!(member.entry("foo"), Some((6, 0, 0, false)));
    assert_eq!(member.get("foo", 5).unwrap().as_deref(), Some("c"));
    assert_eq!(member.compact(7), [7], "only the row of bar remains");
    assert_eq!(member.entry("foo"), None);
}

#[test]
fn a_crash_between_two_checkpoints() {
    let mut member = Member::new();
    member.apply(put("a", "1"));
    member.apply(put("b", "1"));
    assert_eq!(member.step(true), Some(1));
    member.apply(put("c", "1"));
    assert_eq!(member.step(false), None);
    member.apply(put("d", "1"));

    let mut restarted = Member::open(member.disk.crash(1));
    assert_eq!(restarted.applied(), Some(1));
    assert_eq!(restarted.entry("c"), None);

    restarted.apply(put("c", "1"));
    restarted.apply(put("d", "1"));
    assert_eq!(restarted.applied(), Some(3));
    assert_eq!(restarted.entry("d"), member.entry("d"));
    assert_eq!(restarted.store.rolling_hash(), member.store.rolling_hash());
}

#[test]
fn a_restart_reads_only_the_rows_after_the_index_file() {
    let mut member = Member::new();
    for key in ["a", "b", "c"] {
        member.apply(put(key, "1"));
    }
    member.checkpointer.write_index_file();
    member.step(true);
    member.checkpointer.finish_index_file();
    for command in [put("a", "2"), delete("b"), put("d", "1")] {
        member.apply(command);
    }
    member.step(true);

    let without_file = member.disk.restart();
    index_file::remove(&without_file, Path::new(DATABASE)).unwrap();
    for (disk, from_index_file, rows) in [(member.disk.restart(), true, 3), (without_file, false, 6)] {
        let restarted = Member::open(disk);
        let opening = restarted.store.opening();
        assert_eq!((opening.from_index_file, opening.rows), (from_index_file, rows));
        let entries = ["a", "b", "c", "d"].map(|key| restarted.entry(key).unwrap());
        assert_eq!(entries, [(5, 2, 2, true), (6, 0, 0, false), (4, 4, 1, true), (7, 7, 1, true)]);
    }
}
