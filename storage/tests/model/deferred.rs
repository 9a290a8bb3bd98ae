//! Checks that skipping or deferring the reads of responses changes neither the state nor any result.

use std::path::Path;

use kelson_storage::command::CommandId;
use kelson_storage::command::codec::encode_batch;
use kelson_storage::mvcc::range::RangeResult;
use kelson_storage::mvcc::range::SortLimits;
use kelson_storage::revision::LogPosition;
use kelson_storage::store::outcome::{Applied, Outcome};
use kelson_storage::store::{ApplySink, RangeQuery, ResponseReads, Store};

use crate::model::{Entry, apply, open};

struct Sink {
    reads: ResponseReads,
    outcomes: Vec<(CommandId, Outcome)>,
}

impl ApplySink for Sink {
    fn response_reads(&mut self, _id: CommandId) -> ResponseReads {
        self.reads
    }
    fn outcome(&mut self, id: CommandId, outcome: Outcome) {
        self.outcomes.push((id, outcome));
    }
    fn lease_granted(&mut self, _id: i64, _ttl: i64) {}
    fn lease_revoked(&mut self, _id: i64) {}
}

/// Applies `log` to a new store, with checkpoints and compaction steps after each entry.
fn replay(database: &Path, log: &[(u64, Entry)], reads: ResponseReads) -> (Store, Vec<(CommandId, Outcome)>) {
    let mut store = open(database.to_owned());
    let mut checkpointer = store.checkpointer();
    let outcomes = Vec::new();
    let mut sink = Sink { reads, outcomes };
    for (index, (term, entry)) in log.iter().enumerate() {
        if let Entry::Batch(proposals) = entry {
            let (term, index) = (*term, index as u64);
            let at = LogPosition { term, index };
            store.apply_batch(at, &encode_batch(proposals), &mut sink).unwrap();
        } else {
            apply(&mut store, index, *term, entry);
        }
        for _ in 0..3 {
            checkpointer.step(false).unwrap();
        }
    }
    (store, sink.outcomes)
}

/// Compares a member that skips and one that defers with `expected` and `hash`, which come from inline reads.
/// The deferred reads run last, after every later write and compaction of the log.
pub fn compare(directory: &Path, log: &[(u64, Entry)], expected: &[(CommandId, Outcome)], hash: u64) {
    let (store, skipped) = replay(&directory.join("skipping"), log, ResponseReads::Skip);
    assert_eq!(store.rolling_hash(), hash);
    let effects = |outcomes: &[(CommandId, Outcome)]| -> Vec<_> {
        let effect = |outcome: &Outcome| (outcome.revision, outcome.result.clone().err());
        outcomes.iter().map(|(id, outcome)| (*id, effect(outcome))).collect()
    };
    assert_eq!(effects(&skipped), effects(expected));

    let inline_bytes = [0, 200][log.len() % 2];
    let reads = ResponseReads::Defer { inline_bytes };
    let (store, mut outcomes) = replay(&directory.join("deferring"), log, reads);
    assert_eq!(store.rolling_hash(), hash);
    for (_, outcome) in &mut outcomes {
        if let Ok(Applied::Deferred(deferred)) = &outcome.result {
            for (_, query) in &deferred.reads {
                let whole = query.read_within(&mut { usize::MAX }).unwrap().unwrap();
                compare_batches(query, &whole);
            }
            outcome.result = Ok(deferred.read_within(usize::MAX).unwrap().unwrap());
        }
    }
    assert_eq!(outcomes, expected);
}

/// Checks that measuring `query` and reading it in batches give `expected`, with ample and with minimal
/// memory.
pub fn compare_batches(query: &RangeQuery, expected: &RangeResult) {
    for (batch_bytes, entries, scratch_bytes) in
        [(1, 1, 0), (200, 2, 1 << 20), (200, 9, 420), (1 << 20, 999, 1 << 20)]
    {
        let size = query.measure(scratch_bytes).unwrap();
        let (mut cursor, mut kvs) = (query.cursor(), Vec::new());
        loop {
            let limits = SortLimits::new(entries, scratch_bytes);
            let batch = cursor.next_batch(batch_bytes, limits).unwrap();
            if batch.is_empty() {
                break;
            }
            assert!(batch.len() == 1 || batch.iter().map(|kv| kv.len()).sum::<usize>() <= batch_bytes);
            kvs.extend(batch);
        }
        let delimited = kvs.iter().map(|kv| kv.len() + if kv.len() < 128 { 1 } else { 2 });
        assert_eq!(size.delimited_bytes, delimited.sum::<usize>() as u64, "{query:?}");
        assert_eq!(size.records, kvs.len() as u64, "{query:?}");
        assert!(kvs.iter().all(|kv| kv.len() <= size.largest_record));
        let (more, count) = (size.more, size.count);
        assert_eq!(&RangeResult { kvs, more, count }, expected, "{query:?}");
    }
}
