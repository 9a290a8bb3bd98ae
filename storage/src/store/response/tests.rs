//! Tests of skipped, inline and deferred response reads.

use super::super::tests::{Fixture, put};
use super::*;
use crate::command::codec::encode_batch;
use crate::command::{CommandId, DeleteRange, Proposal, Put, SortOrder, SortTarget, Txn, TxnOp};
use crate::error::Rejected;
use crate::limits::COMPACTION_DEFERRALS_MAX;
use crate::mvcc::range::{RangeSize, SortLimits};
use crate::revision::{LogPosition, Revision};
use crate::store::ApplySink;
use crate::store::outcome::Outcome;
use crate::tables::WriteBatch;

const DEFER: ResponseReads = ResponseReads::Defer { inline_bytes: 0 };

struct Sink(ResponseReads, Option<Applied>);

impl ApplySink for Sink {
    fn response_reads(&mut self, _id: CommandId) -> ResponseReads {
        self.0
    }
    fn outcome(&mut self, _id: CommandId, outcome: Outcome) {
        self.1 = outcome.result.ok();
    }
    fn lease_granted(&mut self, _id: i64, _ttl: i64) {}
    fn lease_revoked(&mut self, _id: i64) {}
}

fn apply(fixture: &mut Fixture, command: Command, reads: ResponseReads) -> Result<Applied, Fault> {
    let index = fixture.store.applied().unwrap().index + 1;
    let id = CommandId { origin: 2, session: 1, seq: index };
    let batch = encode_batch([&Proposal { id, low: index, command }]);
    let mut sink = Sink(reads, None);
    let at = LogPosition { term: 1, index };
    fixture.store.apply_batch(at, &batch, &mut sink)?;
    Ok(sink.1.unwrap())
}

fn range_of_a(revision: i64) -> TxnOp {
    TxnOp::Range(Range { key: "a".into(), revision, ..Range::default() })
}

fn txn(success: Vec<TxnOp>) -> Txn {
    Txn { success, ..Txn::default() }
}

/// The record of key `a` is removed from the database, so any attempt to read it is a fault.
#[test]
fn apply_reads_no_record_for_a_response_that_is_skipped_or_deferred() {
    let put_a = Put { key: "a".into(), prev_kv: true, ..Put::default() };
    let delete_a = DeleteRange { key: "a".into(), prev_kv: true, ..DeleteRange::default() };
    let operations = [
        range_of_a(0),
        range_of_a(2),
        TxnOp::Txn(txn(vec![range_of_a(0)])),
        TxnOp::Put(put_a.clone()),
        TxnOp::DeleteRange(delete_a.clone()),
    ];
    let txns = operations.map(|operation| Command::Txn(txn(vec![operation])));
    for command in txns.into_iter().chain([Command::Put(put_a), Command::DeleteRange(delete_a)]) {
        for reads in [ResponseReads::Skip, DEFER, ResponseReads::Inline] {
            let mut fixture = Fixture::new();
            fixture.run(put("a", "1")).unwrap();
            fixture.checkpointer.step(true).unwrap();
            let mut fixture = fixture.reopen();
            let tables = fixture.store.reader().tables();
            let removal = WriteBatch {
                deletes: vec![Revision::new(2, 0)],
                meta: tables.meta().unwrap(),
                ..WriteBatch::default()
            };
            tables.write(&removal, true).unwrap();
            let has_read = apply(&mut fixture, command.clone(), reads).is_err();
            assert_eq!(has_read, reads == ResponseReads::Inline, "{reads:?} {command:?}");
        }
    }
}

/// Returns a store that has applied a deferred read of revision 2, and then a compaction at revision 4.
fn compacted_after_a_deferred_read() -> (Fixture, Box<DeferredResponse>) {
    let mut fixture = Fixture::new();
    for value in ["1", "2", "3"] {
        fixture.run(put("a", value)).unwrap();
    }
    let read = Command::Txn(txn(vec![range_of_a(2)]));
    let Applied::Deferred(deferred) = apply(&mut fixture, read, DEFER).unwrap() else {
        panic!("a read of a named revision is deferred");
    };
    fixture.run(Command::Compact { revision: 4 }).unwrap();
    (fixture, deferred)
}

fn assert_compacted(deferred: &DeferredResponse) {
    let read = deferred.read_within(usize::MAX);
    assert!(matches!(read, Err(ReadError::Rejected(Rejected::Compacted))), "{read:?}");
}

#[test]
fn a_deferred_read_delays_compaction_and_fails_once_compaction_stops_waiting() {
    let (mut fixture, deferred) = compacted_after_a_deferred_read();
    for _ in 0..COMPACTION_DEFERRALS_MAX {
        assert!(fixture.checkpointer.step(false).unwrap().compaction_pending);
    }
    let result = deferred.reads[0].1.read_within(&mut { usize::MAX });
    assert!(result.unwrap().unwrap().kvs[0].ends_with(b"1"));
    while fixture.checkpointer.step(true).unwrap().compaction_pending {}
    assert_compacted(&deferred);
}

#[test]
fn compaction_waits_for_a_read_that_advances_and_no_compaction_waits_for_an_expired_one() {
    let (mut fixture, deferred) = compacted_after_a_deferred_read();
    let advance = || deferred.reads[0].1.cursor().next_batch(1, SortLimits::new(1, 1));
    for step in 0..2 * COMPACTION_DEFERRALS_MAX {
        if step % (COMPACTION_DEFERRALS_MAX / 2) == 0 {
            assert!(advance().unwrap()[0].ends_with(b"1"), "step {step}");
        }
        assert!(fixture.checkpointer.step(false).unwrap().compaction_pending);
    }
    advance().unwrap();
    let reader = fixture.store.reader();
    reader.expire_reads_before(reader.waiting_compaction().unwrap());
    fixture.run(crate::store::tests::put("later", "1")).unwrap();
    fixture.run(Command::Compact { revision: 5 }).unwrap();
    for _ in 0..100 {
        assert!(!fixture.checkpointer.step(true).unwrap().compaction_waits);
    }
    assert_compacted(&deferred);
}

#[test]
fn a_deferred_read_fails_after_a_snapshot_that_lacks_its_history() {
    let (mut fixture, deferred) = compacted_after_a_deferred_read();
    let (mut leader, _) = compacted_after_a_deferred_read();
    while leader.checkpointer.step(true).unwrap().compaction_pending {}
    fixture.replace_by(&mut leader);
    assert_compacted(&deferred);
}

/// The operations read keys singly, in small and in large ranges, both before and after they change them.
#[test]
fn deferred_reads_see_the_state_at_their_place_in_the_transaction() {
    let key = |number: u64| Bytes::from(format!("k{number:03}"));
    let put_of = |number, value: u64| Put {
        key: key(number),
        value: value.to_string().into(),
        prev_kv: true,
        ..Put::default()
    };
    let mut random = crate::testing::Random::new(1);
    let (mut inline, mut deferring) = (Fixture::new(), Fixture::new());
    for fixture in [&mut inline, &mut deferring] {
        fixture.run(put("a", "1")).unwrap();
    }
    for round in 0..20_u64 {
        let operation = |number: u64| {
            let first = random.below(400);
            let range_end = match random.below(3) {
                0 => Bytes::new(),
                1 => key(first + random.below(4)),
                _ => key(first + random.below(400)),
            };
            match random.below(20) {
                0 if round % 4 == 3 => {
                    TxnOp::DeleteRange(DeleteRange { key: key(first), range_end, prev_kv: true })
                }
                0..10 => TxnOp::Range(Range {
                    key: key(first),
                    range_end,
                    limit: [0, 0, 1, 5][random.place(4)],
                    sort_order: [SortOrder::None, SortOrder::Descend][random.place(2)],
                    sort_target: [SortTarget::Key, SortTarget::Mod, SortTarget::Value][random.place(3)],
                    keys_only: random.chance(1, 4),
                    ..Range::default()
                }),
                _ => TxnOp::Put(put_of(first, round * 1000 + number)),
            }
        };
        let command = Command::Txn(txn((0..200).map(operation).collect()));
        let expected = apply(&mut inline, command.clone(), ResponseReads::Inline).unwrap();
        let Applied::Deferred(deferred) = apply(&mut deferring, command, DEFER).unwrap() else {
            panic!("no read may be inline");
        };
        assert!(deferred.read_within(usize::MAX).unwrap() == Some(expected), "round {round}");
        for (_, query) in &deferred.reads {
            let whole = query.read_within(&mut { usize::MAX }).unwrap().unwrap();
            assert_eq!(query.keys(), whole.count);
            // A cursor that sorts by value holds the values, even if it returns only keys.
            let (measured, returned) = (query.measure(1 << 20).unwrap(), RangeSize::of(&whole));
            let largest_record = measured.largest_record.max(returned.largest_record);
            assert_eq!(measured, RangeSize { largest_record, ..returned });
            let mut cursor = query.cursor();
            let batches = std::iter::repeat_with(|| cursor.next_batch(1000, SortLimits::new(1000, 1 << 20)));
            let streamed = batches.map(Result::unwrap).take_while(|batch| !batch.is_empty());
            assert!(streamed.flatten().eq(whole.kvs), "round {round}: {query:?}");
        }
    }
}
