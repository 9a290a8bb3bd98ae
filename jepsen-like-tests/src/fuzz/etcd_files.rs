//! etcd's database and WAL, as an operator's corrupt backup or a crashed etcd presents them.

use std::path::Path;
use std::sync::{Arc, LazyLock};

use bytes::Bytes;
use kelson_storage::command::codec::encode_batch;
use kelson_storage::command::{Command, CommandId, DeleteRange, Proposal, Put, Range};
use kelson_storage::disk::Disk;
use kelson_storage::error::Fault;
use kelson_storage::etcd::wal::{Payload, Wal};
use kelson_storage::etcd::{self, Database, Export, Import, Rewrite, Status};
use kelson_storage::limits::CacheBudget;
use kelson_storage::revision::LogPosition;
use kelson_storage::store::{Store, StoreOptions};
use kelson_storage::sys::crc32c::Crc32c;
use kelson_storage::testing::FaultyDisk;

use super::Input;

const DIRECTORY: &str = "/d";
const DATABASE: &str = "/d/db";
const PAGE_BYTES: usize = 4096;

/// Most bytes of a file that are changed.
const CHANGES_MAX: usize = 8;

fn disk_with(name: &str, bytes: &[u8]) -> FaultyDisk {
    let disk = FaultyDisk::new();
    disk.create_directory(Path::new(DIRECTORY)).expect("a fresh disk");
    let file = disk.open(&Path::new(DIRECTORY).join(name), true).expect("a fresh disk");
    file.write_all_at(bytes, 0).expect("a fresh disk");
    disk
}

fn open_store(disk: FaultyDisk) -> Store {
    let options = StoreOptions { database: DATABASE.into(), cache: CacheBudget::default() };
    Store::open(Arc::new(disk), options).expect("what was imported opens")
}

fn export(store: &Store) -> Vec<u8> {
    let export = Export::pin(store.reader().tables()).expect("a sound store");
    let mut file = Vec::new();
    export.measure(&mut |_| Ok(())).and_then(|export| export.write(&mut file)).expect("a sound store");
    file
}

/// A snapshot with a branch page, tombstones, a lease and an unfinished compaction.
static SNAPSHOT: LazyLock<Vec<u8>> = LazyLock::new(|| {
    let mut store = open_store(disk_with("unused", &[]));
    for index in 0..30 {
        let key = Bytes::from(format!("key/{}", index % 4));
        let command = match index {
            0 => Command::LeaseGrant { id: 7, ttl: 60 },
            12 => Command::Compact { revision: 8 },
            7 | 14 | 21 => Command::DeleteRange(DeleteRange { key, ..DeleteRange::default() }),
            _ => Command::Put(Put {
                key,
                value: vec![1; if index == 29 { 33_000 } else { 3 }].into(),
                lease: if index % 3 == 0 { 7 } else { 0 },
                ..Put::default()
            }),
        };
        let id = CommandId { origin: 1, session: 1, seq: index };
        let batch = encode_batch([&Proposal { id, low: index, command }]);
        store.apply_batch(LogPosition { term: 1, index }, &batch, &mut ()).expect("a fresh store");
    }
    store.checkpointer().step(true).expect("a fresh store");
    export(&store)
});

fn import(file: &[u8], rewrite: Option<Rewrite>) -> Result<Store, Fault> {
    let disk = disk_with("snapshot", file);
    let source = Database::open(&disk, &Path::new(DIRECTORY).join("snapshot"))?;
    let status = Status::of(&source, &mut |_| ());
    let start = Import {
        position: LogPosition { term: 1, index: 1 },
        membership: Bytes::new(),
        members: Vec::new(),
        removed_members: Vec::new(),
        rewrite,
    };
    etcd::import(&source, Arc::new(disk.clone()), Path::new(DATABASE), start, &mut |_| ())?;
    status.expect("what can be imported has a status");
    Ok(open_store(disk))
}

/// Changes bytes of a snapshot and imports it without checking its digest. If that succeeds, the store must
/// serve each of its revisions, finish its compaction, and survive another round trip.
pub(super) fn database(bytes: &[u8]) {
    let mut input = Input::new(bytes);
    let mut file = SNAPSHOT.clone();
    let to_revision = input.once_in(4).then(|| input.byte().into());
    for _ in 0..input.below(CHANGES_MAX + 1) {
        // The headers, the elements and the small rows are at the start of a page.
        let at = input.below(file.len() / PAGE_BYTES) * PAGE_BYTES + input.below(1600);
        file[at] = input.byte();
    }
    let is_sound = file == *SNAPSHOT && to_revision.is_none();
    let store = match import(&file, to_revision.map(|_| Rewrite { bump: 100, to_revision })) {
        Ok(store) => store,
        Err(Fault::Damaged { .. } | Fault::Unusable { .. }) if !is_sound => return,
        Err(fault) => panic!("{fault}"),
    };
    let (reader, mut checkpointer) = (store.reader(), store.checkpointer());
    let all = || Bytes::from_static(&[0]);
    for revision in reader.compacted().unwrap_or(0).max(1)..=reader.revision() {
        let range =
            Range { key: all(), range_end: all(), revision: revision.cast_signed(), ..Range::default() };
        let found = reader.view().range(&range).expect("each revision is readable");
        assert_eq!(found.count, found.kvs.len() as u64, "revision {revision}");
    }
    let hash = reader.hash_kv(0).expect("a sound store");
    while checkpointer.step(true).expect("a sound store").compaction_pending {}
    let again = import(&export(&store), None).expect("an export can be imported");
    assert_eq!(again.reader().hash_kv(0).expect("a sound store"), hash);
}

/// Appends a record of etcd's WAL. `data` is shorter than 128 bytes.
fn put_record(segment: &mut Vec<u8>, crc: &mut Crc32c, kind: u8, data: &[u8]) {
    crc.update(data);
    let mut record = vec![0x08, kind, 0x10];
    prost::encoding::encode_varint(crc.value().into(), &mut record);
    record.extend([0x1a, data.len() as u8]);
    record.extend(data);
    let padding = record.len().next_multiple_of(8) - record.len();
    segment.extend((record.len() as u64 | (0x80 | padding as u64) << 56).to_le_bytes());
    segment.extend(record);
    segment.resize(segment.len() + padding, 0);
}

/// Writes records with valid checksums and any content, changes some bytes, and reads the WAL. If that
/// succeeds, the tail must continue the database without a gap or a falling term, which apply asserts.
pub(super) fn wal(bytes: &[u8]) {
    let mut input = Input::new(bytes);
    let (consistent_index, term) = (input.below(6) as u64, input.once_in(2).then(|| input.below(4) as u64));
    let changes: Vec<_> = (0..input.below(3)).map(|_| (usize::from(input.number()), input.byte())).collect();
    let (mut segment, mut crc) = (Vec::new(), Crc32c::default());
    put_record(&mut segment, &mut crc, 4, &[]);
    put_record(&mut segment, &mut crc, 1, &[0x08, 7, 0x10, 9]);
    while !input.is_empty() {
        let (term, index) = (input.below(5) as u8, input.below(10) as u8);
        let (kind, data) = match input.below(8) {
            0 => (input.byte() % 7, input.bytes(100).to_vec()),
            1 => (3, vec![0x08, term, 0x18, index]),
            2 => (5, vec![0x08, index, 0x10, term]),
            _ => (2, vec![0x10, term, 0x18, index]),
        };
        put_record(&mut segment, &mut crc, kind, &data);
    }
    segment.resize(segment.len() + 1024, 0);
    for (at, byte) in changes {
        let length = segment.len();
        segment[at % length] = byte;
    }
    let disk = Arc::new(disk_with("0000000000000000-0000000000000000.wal", &segment));
    let Ok(wal) = Wal::open(disk, Path::new(DIRECTORY), consistent_index, term) else {
        return;
    };
    let mut last = wal.summary().applied;
    let read = wal.for_each_in_tail(|position, _: Payload| {
        assert!(position.index == last.index + 1 && position.term >= last.term, "{position} after {last}");
        last = position;
        Ok(())
    });
    assert!(read.is_err() || last == wal.summary().end, "{last} is not the end");
}

#[cfg(test)]
mod tests {
    use kelson_storage::testing::Random;

    #[test]
    fn seeded_inputs_break_no_promise() {
        for (target, seeds) in [(super::database as fn(&[u8]), 300), (super::wal, 20_000)] {
            for seed in 0..seeds {
                let mut random = Random::new(seed);
                let input: Vec<u8> = (0..random.below(40)).map(|_| random.number() as u8).collect();
                target(&input);
            }
        }
    }
}
