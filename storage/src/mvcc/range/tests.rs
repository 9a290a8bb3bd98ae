//! Tests of range reads.

use std::cell::Cell;
use std::collections::BTreeMap;

use super::*;
use crate::mvcc::index::Index;

/// A few keys with one record each, and counts of the records looked up and of the batches that were traced
/// back.
#[derive(Default)]
struct State {
    index: Index,
    rows: BTreeMap<Revision, Arc<Row>>,
    previous: BTreeMap<Revision, Revision>,
    present: u64,
    looked_up: Cell<usize>,
    traced: Cell<usize>,
}

impl Records for State {
    fn rows(&self, revisions: &[Revision]) -> Result<Vec<Option<Arc<Row>>>, Fault> {
        self.looked_up.set(self.looked_up.get() + revisions.len());
        Ok(revisions.iter().map(|revision| self.rows.get(revision).cloned()).collect())
    }

    fn at_or_below(&self, keys: &[Newest], main: u64) -> Vec<Option<Revision>> {
        self.traced.set(self.traced.get() + 1);
        let trace = |newest: &Newest| {
            let mut walk =
                std::iter::successors(Some(newest.modified), |revision| self.previous.get(revision).copied());
            walk.find(|revision| revision.main <= main)
        };
        keys.iter().map(trace).collect()
    }

    fn count_change(&self, _: u64, _: u64, _: Span<'_>, _: usize) -> Option<i64> {
        None
    }
}

impl State {
    fn put(&mut self, key: &str, version: u64, value: &str, lease: i64) {
        self.present += 1;
        let modified = Revision::new(self.present, 0);
        let before = self.index.view().get(key.as_bytes());
        let create = before.map_or(self.present, |meta| meta.create);
        let kv = KeyValue {
            key: key.as_bytes(),
            create_revision: create as i64,
            mod_revision: self.present as i64,
            version: version as i64,
            value: value.as_bytes(),
            lease,
        };
        let meta = KeyMeta { create, modified, version, lease, bytes: kv.encoded_len() as u32, live: true };
        if let Some(before) = self.index.insert(key.as_bytes(), meta) {
            self.previous.insert(modified, before.modified);
        }
        let row = Row { kv: kv.to_bytes(), ..Row::default() };
        self.rows.insert(modified, Arc::new(row));
    }

    fn read(&self, range: &Range) -> RangeRead {
        let reading = Reading { root: self.index.view(), present: self.present, records: self };
        reading.range(range).unwrap()
    }

    fn keys(&self, range: &Range) -> Vec<String> {
        let kvs = self.read(range).result.kvs;
        let key = |kv: &Bytes| String::from_utf8(KeyValue::decode(kv).unwrap().key.to_vec()).unwrap();
        kvs.iter().map(key).collect()
    }
}

fn all() -> Range {
    Range { key: Bytes::from_static(b"\0"), range_end: Bytes::from_static(b"\0"), ..Range::default() }
}

fn state() -> State {
    let mut state = State::default();
    for (key, version, value, lease) in [("a", 3, "x", 0), ("b", 2, "z", 5), ("c", 1, "y", 0)] {
        state.put(key, version, value, lease);
    }
    state
}

#[test]
fn a_limited_sort_of_many_keys_keeps_ties_in_key_order_and_only_its_result_in_memory() {
    let mut state = State::default();
    for number in 0..3000 {
        state.put(&format!("{number:04}"), 1 + number % 7, &(number % 11).to_string(), 0);
    }
    for sort_target in [SortTarget::Version, SortTarget::Create, SortTarget::Value] {
        for (sort_order, limit) in
            [(SortOrder::Ascend, 1), (SortOrder::Descend, 1), (SortOrder::Descend, 500)]
        {
            let whole = Range { sort_target, sort_order, ..all() };
            let result = state.read(&Range { limit, ..whole.clone() }).result;
            assert_eq!(result.kvs, state.read(&whole).result.kvs[..limit as usize]);
            assert_eq!((result.more, result.count), (true, 3000));
            assert!(result.kvs.capacity() <= 2 * result.kvs.len() + 4);
        }
    }
}

/// Without a sort order, etcd applies the limit in key order and only then sorts by the target.
#[test]
fn without_an_order_the_limit_cuts_before_sorting() {
    let by_version = |sort_order| Range { limit: 1, sort_order, sort_target: SortTarget::Version, ..all() };
    assert_eq!(state().keys(&by_version(SortOrder::None)), ["b"], "the smaller of the first two");
    assert_eq!(state().keys(&by_version(SortOrder::Ascend)), ["c"]);
    assert_eq!(state().keys(&by_version(SortOrder::Descend)), ["a"]);
}

#[test]
fn values_order_the_answer_even_when_it_leaves_them_out() {
    let range =
        Range { sort_order: SortOrder::Descend, sort_target: SortTarget::Value, keys_only: true, ..all() };
    assert_eq!(state().keys(&range), ["b", "c", "a"]);
    let kvs = state().read(&range).result.kvs;
    let first = KeyValue::decode(&kvs[0]).unwrap();
    assert_eq!((first.value, first.lease), (&b""[..], 5), "the lease stays with this order");
    let kvs = state().read(&Range { keys_only: true, ..all() }).result.kvs;
    assert_eq!(KeyValue::decode(&kvs[1]).unwrap().lease, 5, "and with others");
}

#[test]
fn count_is_of_the_range_whatever_limit_and_filters_say() {
    let filtered = Range { min_mod_revision: 2, limit: 1, ..all() };
    let result = state().read(&filtered).result;
    assert_eq!((result.count, result.more, result.kvs.len()), (3, true, 1));
    let result = state().read(&Range { limit: 3, ..all() }).result;
    assert_eq!((result.count, result.more), (3, false));
}

#[test]
fn limited_read_looks_up_what_it_answers() {
    let mut state = State::default();
    for number in 0..2000 {
        state.put(&format!("{number:04}"), 1, "value", 0);
    }
    for sort_order in [SortOrder::None, SortOrder::Ascend, SortOrder::Descend] {
        state.looked_up.set(0);
        let limited = Range { limit: 7, sort_order, ..all() };
        assert_eq!(state.read(&limited).result.count, 2000);
        assert_eq!(state.looked_up.get(), 7);
    }
    let backwards = Range { limit: 900, sort_order: SortOrder::Descend, ..all() };
    let keys = state.keys(&backwards);
    assert_eq!((keys.len(), &*keys[0], &*keys[899]), (900, "1999", "1100"));
}

/// Two keys at a time, `limit=1` took 29 ms to find that of ten thousand keys one had been there.
#[test]
fn a_limited_read_gets_over_keys_that_came_later_in_large_batches() {
    let mut state = State::default();
    state.put("5000", 1, "first", 0);
    for number in 0..10_000 {
        state.put(&format!("{number:04}"), 2, "later", 0);
    }
    for sort_order in [SortOrder::None, SortOrder::Descend] {
        state.traced.set(0);
        let then = Range { revision: 1, limit: 1, sort_order, ..all() };
        let result = state.read(&then).result;
        assert_eq!((result.count, result.more, result.kvs.len()), (1, false, 1));
        assert!(state.traced.get() < 60, "{} batches", state.traced.get());
    }
}

/// After a start it is not known which keys came and went before. With a million of them, each traced back,
/// every page of a list from before the start took three seconds.
#[test]
fn a_count_traces_only_keys_that_may_not_have_been_there() {
    let mut state = State::default();
    for version in 1..=3 {
        for number in 0..1000 {
            state.put(&format!("{number:04}"), version, "value", 0);
        }
    }
    for number in 1000..1010 {
        state.put(&format!("{number:04}"), 1, "value", 0);
    }
    let then = Range { revision: 2500, count_only: true, ..all() };
    assert_eq!(state.read(&then).result.count, 1000);
    assert_eq!((state.traced.get(), state.looked_up.get()), (1, 0));
}

#[test]
fn empty_and_inverted_ranges_hold_nothing() {
    for (key, end) in [("b", "b"), ("b", "a")] {
        let span = Span::of(key.as_bytes(), end.as_bytes());
        assert_eq!(span.count(state().index.view()), 0);
        let range = Range { key: Bytes::from(key), range_end: Bytes::from(end), ..Range::default() };
        for sort_order in [SortOrder::None, SortOrder::Descend] {
            let range = Range { sort_order, ..range.clone() };
            assert_eq!(state().read(&range).result, RangeResult::default());
        }
    }
}

#[test]
fn missing_records_are_told_apart() {
    let mut state = state();
    state.put("a", 4, "new", 0);
    let now = |state: &State| state.read(&all());
    let then = |state: &State| state.read(&Range { revision: 3, ..all() });
    assert_eq!(then(&state).damaged(None), None);
    assert_eq!(then(&state).result.count, 3);
    state.rows.remove(&Revision::new(1, 0));
    assert_eq!(now(&state).damaged(Some(2)), None, "nobody needs it now");
    assert_eq!(then(&state).damaged(Some(2)), None, "a deletion that compaction forgot");
    assert_eq!(then(&state).damaged(None), Some(Revision::new(1, 0)));
    state.rows.remove(&Revision::new(2, 0));
    assert_eq!(now(&state).damaged(Some(4)), Some(Revision::new(2, 0)), "a live key lost its record");
}

/// A pass that has evicted a large value has room for small ones that rank after it, and must not take them.
#[test]
fn a_sort_by_value_in_several_passes_skips_no_record_whatever_their_sizes() {
    let mut state = State::default();
    for number in 0..60 {
        let padding = "v".repeat(number * 37 % 7 * 150);
        let value = format!("{:02}{padding}", number * 23 % 30);
        state.put(&format!("k{number:02}"), 1, &value, 0);
    }
    let reading = Reading { root: state.index.view(), present: state.present, records: &state };
    for sort_order in [SortOrder::Ascend, SortOrder::Descend] {
        let range = Range {
            key: "k".into(),
            range_end: "l".into(),
            sort_target: SortTarget::Value,
            sort_order,
            ..Range::default()
        };
        let expected = reading.range(&range).unwrap().result.kvs;
        for scratch_bytes in [500, 1500, 4000] {
            let limits = SortLimits::new(usize::MAX, scratch_bytes);
            let mut read = RangeRead::default();
            let sorted = Cursor::default().next_batch(&reading, &range, usize::MAX, limits, &mut read);
            assert!(sorted.unwrap() == expected, "{sort_order:?} in {scratch_bytes} bytes");
        }
    }
}
