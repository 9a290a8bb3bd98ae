//! The store on a faulty disk: what recovery rebuilds, and how much recovery and compaction read for it.

use std::ops::Range as Numbers;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use kelson_storage::command::codec::encode_batch;
use kelson_storage::command::{Command, CommandId, DeleteRange, Proposal, Put, Range, Txn, TxnOp};
use kelson_storage::disk::Disk;
use kelson_storage::limits::CacheBudget;
use kelson_storage::revision::{LogPosition, Revision};
use kelson_storage::store::{Checkpointer, KeepTombstones, Store, StoreOptions};
use kelson_storage::tables::remove_leftovers;
use kelson_storage::testing::{FaultyDisk, Random};

mod costs;
mod index_file;
mod rebuild;

const DIRECTORY: &str = "/data";
const DATABASE: &str = "/data/db";
const INDEX_FILE: &str = "/data/db.index";
const CACHE_BYTES: u64 = 1 << 20;

struct Member {
    disk: FaultyDisk,
    store: Store,
    checkpointer: Checkpointer,
}

fn key(number: u64) -> Bytes {
    format!("/key/{number:08}").into()
}

impl Member {
    fn new() -> Self {
        let disk = FaultyDisk::new();
        disk.create_directory(Path::new(DIRECTORY)).unwrap();
        Self::start(disk)
    }

    fn start(disk: FaultyDisk) -> Self {
        remove_leftovers(&disk, Path::new(DIRECTORY)).unwrap();
        let options = StoreOptions { database: DATABASE.into(), cache: CacheBudget::of(CACHE_BYTES) };
        let store = Store::open(Arc::new(disk.clone()), options).unwrap();
        let mut checkpointer = store.checkpointer();
        checkpointer.keep_tombstones(KeepTombstones::All);
        Self { disk, store, checkpointer }
    }

    /// Starts a member on what a SIGKILL would leave now.
    fn killed(&self) -> Self {
        Self::start(self.disk.restart())
    }

    fn run(&mut self, command: Command) {
        let index = self.store.applied().map_or(0, |at| at.index + 1);
        let id = CommandId { origin: 1, session: 1, seq: index + 1 };
        let batch = encode_batch(&[Proposal { id, low: id.seq, command }]);
        self.store.apply_batch(LogPosition { term: 1, index }, &batch, &mut ()).unwrap();
    }

    /// Puts the keys in transactions of 128. At feature level 1 their values are not compressed.
    fn put(&mut self, numbers: impl IntoIterator<Item = u64>, value_bytes: usize) {
        let value = Bytes::from(vec![7; value_bytes]);
        let put =
            |number: &u64| TxnOp::Put(Put { key: key(*number), value: value.clone(), ..Put::default() });
        for numbers in Vec::from_iter(numbers).chunks(128) {
            self.run(Command::Txn(Txn { success: numbers.iter().map(put).collect(), ..Txn::default() }));
        }
    }

    fn delete(&mut self, numbers: Numbers<u64>) {
        self.run(Command::DeleteRange(DeleteRange {
            key: key(numbers.start),
            range_end: key(numbers.end),
            ..DeleteRange::default()
        }));
    }

    /// Compacts at `back` revisions before the current one.
    fn compact(&mut self, back: u64) {
        let revision = self.store.reader().revision().saturating_sub(back).cast_signed();
        self.run(Command::Compact { revision });
    }

    /// Applies a random put, deletion or compaction.
    fn change(&mut self, random: &mut Random) {
        let first = random.below(12);
        let numbers = first..first + 1 + random.below(3);
        match random.below(8) {
            0 => self.compact(random.below(8)),
            1..=3 => self.delete(numbers),
            _ => self.put(numbers, 10),
        }
    }

    /// Does all deletions that are due, durably.
    fn settle(&mut self) {
        while self.checkpointer.step(false).unwrap().compaction_pending {}
        self.checkpointer.step(true).unwrap();
    }

    fn write_index_file(&mut self) {
        self.checkpointer.write_index_file();
        self.checkpointer.step(true).unwrap();
        self.checkpointer.finish_index_file();
    }

    /// Returns the records at each readable revision, and their HashKV.
    fn contents(&self) -> (Vec<Vec<Bytes>>, u32) {
        let reader = self.store.reader();
        let revisions = reader.compacted().unwrap_or(0).max(1)..=reader.revision();
        let read = |revision: u64| {
            let range = Range {
                key: "/".into(),
                range_end: "0".into(),
                revision: revision.cast_signed(),
                ..Range::default()
            };
            let result = reader.view().range(&range).unwrap();
            assert_eq!(result.count, result.kvs.len() as u64);
            result.kvs
        };
        (revisions.map(read).collect(), reader.hash_kv(0).unwrap().hash)
    }

    fn rows(&self) -> Vec<Revision> {
        let rows = self.store.reader().tables().read_from(Revision::default(), usize::MAX);
        rows.unwrap().into_iter().map(|(revision, _)| revision).collect()
    }
}
