//! Reads within a [budget](crate::sys::budget): each returns the full result, or none.

use super::tests::{Fixture, put};
use crate::command::{Command, DeleteRange, Put, Range, Txn, TxnOp};
use crate::sys::budget::{Exceeded, in_few_steps, without_waiting};

/// More keys than a budget has steps.
const KEYS: u64 = 20_000;

/// Returns a store that has [`KEYS`] keys at revision 2, and has deleted them at revision 3. No record is in
/// its overlay.
fn after_a_large_deletion() -> Fixture {
    let mut fixture = Fixture::new();
    let put_key = |number| {
        TxnOp::Put(Put { key: format!("k{number:05}").into(), value: "value".into(), ..Put::default() })
    };
    let txn = Txn { compares: Vec::new(), success: (0..KEYS).map(put_key).collect(), failure: Vec::new() };
    let delete = DeleteRange { key: "k".into(), range_end: "l".into(), prev_kv: false };
    for command in [Command::Txn(txn), Command::DeleteRange(delete), put("z", "last")] {
        fixture.run(command).unwrap();
    }
    while fixture.store.reader().unwritten_bytes() > 0 {
        fixture.checkpointer.step(true).unwrap();
    }
    fixture.reopen()
}

#[test]
fn only_the_small_pages_that_pass_many_deleted_keys_exceed_their_budget() {
    let fixture = after_a_large_deletion();
    let view = fixture.store.reader().view();
    for (key, revision, count, is_short) in
        [("k", 2, KEYS, false), ("k", 0, 1, false), ("k19900", 2, 100, true), ("k19900", 0, 1, true)]
    {
        let page = Range { key: key.into(), range_end: "\0".into(), limit: 10, revision, ..Range::default() };
        let whole = view.range(&page).unwrap();
        assert_eq!((whole.count, whole.kvs.len() as u64), (count, count.min(10)));
        let expected = if is_short { Ok(whole) } else { Err(Exceeded::Steps) };
        // The file has just been written and read, so it is in the page cache.
        assert_eq!(without_waiting(|| view.range(&page)).map(Result::unwrap), expected);
        assert_eq!(in_few_steps(|| view.range(&page)).map(Result::unwrap), expected);
    }
}
