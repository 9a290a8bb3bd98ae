//! What readers see while a long command is in progress.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use bytes::Bytes;

use super::batch::DecodedBatch;
use crate::command::codec::encode_batch;
use crate::command::{
    Command, CommandId, Compare, CompareOperand, CompareResult, DeleteRange, Proposal, Put, Range, Txn, TxnOp,
};
use crate::store::tests::{Fixture, put};

thread_local! {
    /// Runs whenever apply would let waiting readers in.
    pub(super) static READER: RefCell<Option<Rc<dyn Fn()>>> = const { RefCell::new(None) };
}

const KEYS: u64 = 500;
const LEASE: i64 = 7;

fn delete_all() -> DeleteRange {
    DeleteRange { key: "k".into(), range_end: "l".into(), prev_kv: false }
}

fn value_compare(range_end: &'static str) -> Compare {
    Compare {
        key: "k".into(),
        range_end: range_end.into(),
        result: CompareResult::Equal,
        operand: CompareOperand::Value("v".into()),
    }
}

fn txn(compares: Vec<Compare>, success: Vec<TxnOp>) -> Txn {
    Txn { compares, success, failure: Vec::new() }
}

fn revoke() -> Command {
    Command::LeaseRevoke { id: LEASE, expiry_term: None }
}

#[test]
fn readers_see_all_of_a_long_revision_or_nothing() {
    let guarded = txn(vec![value_compare("l")], vec![TxnOp::DeleteRange(delete_all())]);
    for command in [Command::DeleteRange(delete_all()), Command::Txn(guarded), revoke()] {
        let mut fixture = Fixture::new();
        fixture.run(Command::LeaseGrant { id: LEASE, ttl: 60 }).unwrap();
        for number in 0..KEYS {
            let put =
                Put { key: format!("k{number}").into(), value: "v".into(), lease: LEASE, ..Put::default() };
            fixture.run(Command::Put(put)).unwrap();
        }
        let reader = fixture.store.reader();
        let before = reader.revision();
        let range = move |revision: u64| Range {
            key: "k".into(),
            range_end: "l".into(),
            revision: revision.cast_signed(),
            ..Range::default()
        };
        let reads = Rc::new(Cell::new(0));
        let read = {
            let (reader, reads) = (reader.clone(), reads.clone());
            move || {
                for view in [reader.view(), reader.pinned_view()] {
                    assert_eq!((view.revision(), view.key_count()), (before, KEYS));
                    assert_eq!(view.range(&range(0)).unwrap().kvs.len() as u64, KEYS);
                    assert_eq!(view.range(&range(before - 10)).unwrap().count, KEYS - 10);
                }
                let history = reader.history(before, usize::MAX).unwrap();
                assert_eq!((history.batches.len(), history.next), (1, before + 1));
                reads.set(reads.get() + 1);
            }
        };
        READER.set(Some(Rc::new(read)));
        fixture.run(command).unwrap();
        READER.set(None);
        assert!(reads.get() > 1, "readers were not let in");
        assert_eq!(reader.view().range(&range(0)).unwrap().count, 0);
        assert_eq!((reader.revision(), reader.changes_in(before + 1)), (before + 1, KEYS));
        fixture.checkpointer.step(true).unwrap();
        drop(reader);
        assert_eq!(fixture.reopen().store.reader().view().key_count(), 0);
    }
}

#[test]
fn an_entry_is_long_if_its_size_does_not_bound_its_work() {
    let is_long = |commands: Vec<Command>| {
        let id = CommandId { origin: 1, session: 1, seq: 1 };
        let proposals: Vec<_> =
            commands.into_iter().map(|command| Proposal { id, low: 1, command }).collect();
        DecodedBatch::of(&encode_batch(&proposals)).is_long()
    };
    let one_key = DeleteRange { range_end: Bytes::new(), ..delete_all() };
    let compare_and_swap =
        Command::Txn(txn(vec![value_compare("")], vec![TxnOp::DeleteRange(one_key.clone())]));
    assert!(!is_long(vec![put("k", "v"); 1000]));
    assert!(!is_long(vec![Command::DeleteRange(one_key), compare_and_swap.clone()]));
    assert!(is_long(vec![compare_and_swap; 100]));
    let nested = |inner| Command::Txn(txn(Vec::new(), vec![TxnOp::Txn(inner)]));
    for command in [
        Command::DeleteRange(delete_all()),
        revoke(),
        nested(txn(vec![value_compare("l")], Vec::new())),
        nested(txn(Vec::new(), vec![TxnOp::DeleteRange(delete_all())])),
    ] {
        assert!(is_long(vec![put("k", "v"), command]));
    }
}
