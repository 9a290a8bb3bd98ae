//! Tests of the history of a key span, with the scan of all keys as the reference.

use bytes::Bytes;
use proptest::prelude::*;

use super::*;
use crate::command::{Command, DeleteRange, Put, Txn, TxnOp};
use crate::error::Rejected;
use crate::store::tests::Fixture;

const KEYS: [&str; 6] = ["a", "b", "ba", "bb", "bc", "c"];

const SPANS: [Span<'static>; 4] =
    [Span::Key(b"ba"), Span::From(b"b", Some(b"c")), Span::From(b"", None), Span::From(b"x", None)];

fn put(key: impl Into<Bytes>, value_bytes: usize) -> Put {
    Put { key: key.into(), value: vec![7; value_bytes].into(), ..Put::default() }
}

/// Runs the step `kind` on the key with the number `key`.
fn run(mut fixture: Fixture, kind: u8, key: usize) -> Fixture {
    let delete = |range_end: &'static str| DeleteRange {
        key: KEYS[key].into(),
        range_end: range_end.into(),
        prev_kv: false,
    };
    let command = match kind {
        0..8 => Command::Put(put(KEYS[key], 10)),
        8..10 => Command::DeleteRange(delete("")),
        10 => Command::DeleteRange(delete("z")),
        11..14 => Command::Txn(Txn {
            success: KEYS[key..].iter().map(|key| TxnOp::Put(put(*key, 3))).collect(),
            ..Txn::default()
        }),
        14 => Command::Compact { revision: fixture.store.reader().revision().cast_signed() - 3 * key as i64 },
        15..18 => {
            fixture.checkpointer.step(false).unwrap();
            return fixture;
        }
        _ => {
            fixture.checkpointer.step(true).unwrap();
            return fixture.reopen();
        }
    };
    // A compaction may name a revision that is compacted already.
    let _ = fixture.run(command);
    fixture
}

/// Returns the events of `span` from `from` on, out of one scan of all keys.
fn scanned(reader: &StoreReader, span: Span<'_>, from: u64) -> Vec<EventBatch> {
    let (mut batches, mut next) = (Vec::new(), from);
    while next <= reader.revision() {
        let history = reader.history(next, usize::MAX).unwrap();
        batches.extend(history.batches);
        next = history.next;
    }
    for batch in &mut batches {
        batch.events.retain(|event| span.contains(&event.key));
    }
    batches.retain(|batch| !batch.events.is_empty());
    batches
}

/// Returns the events of `span` from `from` on, in reads of `bytes`, and the bytes that those reads took.
fn read_all(reader: &StoreReader, span: Span<'_>, from: u64, bytes: usize) -> (Vec<EventBatch>, usize) {
    let (mut batches, mut next, mut read_bytes) = (Vec::new(), from, 0);
    while next <= reader.revision() {
        let history = reader.history_of(span, next, bytes).unwrap();
        assert!(history.next > next, "no progress at {next}");
        batches.extend(history.batches);
        (next, read_bytes) = (history.next, read_bytes + history.read_bytes);
    }
    (batches, read_bytes)
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 32,
        rng_seed: proptest::test_runner::RngSeed::Fixed(1),
        ..ProptestConfig::default()
    })]

    #[test]
    #[cfg_attr(not(feature = "slow-tests"), ignore = "slow: run cargo test-all")]
    fn a_span_has_the_events_that_a_scan_finds_across_compactions_and_restarts(
        steps in prop::collection::vec((0..19_u8, 0..KEYS.len()), 1..60),
        bytes in prop::sample::select(vec![0, 50, 1 << 20]),
    ) {
        let fixture = steps.iter().fold(Fixture::new(), |fixture, (kind, key)| run(fixture, *kind, *key));
        let reader = fixture.store.reader();
        for span in SPANS {
            for from in 1..=reader.revision() {
                if Some(from) < reader.compacted() {
                    let read = reader.history_of(span, from, bytes);
                    prop_assert!(matches!(read, Err(ReadError::Rejected(Rejected::Compacted))));
                } else {
                    prop_assert_eq!(read_all(&reader, span, from, bytes).0, scanned(&reader, span, from));
                }
            }
        }
    }
}

#[test]
fn a_quiet_span_reads_few_rows_of_other_keys_however_many_keys_it_has() {
    const BUSY_BYTES: usize = 4 << 20;
    for quiet_keys in [1, 2 * SHORT_WALK_STEPS] {
        let mut fixture = Fixture::new();
        let puts = (0..quiet_keys).map(|number| TxnOp::Put(put(format!("quiet/{number}"), 1)));
        let load = Txn { success: puts.collect(), ..Txn::default() };
        fixture.run(Command::Txn(load)).unwrap();
        for number in 0..BUSY_BYTES / 1024 {
            let key = if number % 1000 == 999 { "quiet/0" } else { "busy" };
            fixture.run(Command::Put(put(key, 1024))).unwrap();
        }
        fixture.checkpointer.step(true).unwrap();
        let (reader, span) = (fixture.store.reader(), Span::From(b"quiet/", Some(b"quiet0")));
        let (batches, read_bytes) = read_all(&reader, span, 3, 1 << 20);
        assert_eq!((batches.len(), &batches), (4, &scanned(&reader, span, 3)));
        assert!(read_bytes < 2 * SCAN_STEP_BYTES, "{quiet_keys} keys: {read_bytes} bytes");
    }
}

#[test]
fn a_large_revision_of_other_keys_is_not_read_even_at_the_compact_revision() {
    let mut fixture = Fixture::new();
    for (prefix, keys) in [("own", SHORT_WALK_STEPS + 1), ("other", 2000)] {
        let puts = (0..keys).map(|number| TxnOp::Put(put(format!("{prefix}/{number}"), 0)));
        let txn = Txn { success: puts.collect(), ..Txn::default() };
        fixture.run(Command::Txn(txn)).unwrap();
    }
    let reader = fixture.store.reader();
    let large = reader.revision();
    for is_compacted in [false, true] {
        if is_compacted {
            let revision = large.cast_signed();
            fixture.run(Command::Compact { revision }).unwrap();
        }
        for span in [Span::Key(b"own/7"), Span::From(b"own/", Some(b"own0"))] {
            assert_eq!(read_all(&reader, span, large, 1024), (Vec::new(), 0));
        }
    }
}

#[test]
fn a_walk_is_chosen_only_where_it_saves_work() {
    // Of 32 scanned rows of 1 KiB, how many are the span's; the span's keys; the rows ahead; whether to walk.
    let cases = [
        ("a quiet prefix, far behind", 0, 10_000, 1_000_000, true),
        ("a large quiet prefix, far behind", 0, 1_000_000, 1_000_000, true),
        ("a large quiet prefix, nearly synced", 0, 1_000_000, 100, false),
        ("a small share of the writes", 1, 10_000, 100_000, true),
        ("a hot key among many writes", 4, 1, 100_000, true),
        ("a hot key with a very long history", 4, 1, 100_000_000, false),
        ("half of the writes", 16, 10_000, 100_000, false),
        ("all keys", 32, 10_000, 100_000, false),
        ("nothing ahead", 0, 0, 0, false),
    ];
    for (name, own_rows, keys, rows_left, walks) in cases {
        let sample = Sample { rows: 32, bytes: 32 * 1024, own_rows, own_bytes: own_rows as usize * 1024 };
        let steps = sample.steps_worth_walking(keys, rows_left, 512 * 1024);
        assert_eq!(steps.is_some(), walks, "{name}");
    }
}

/// Overwrites one key `count` times with 100 kB, and returns the revision of the last put.
fn overwrite(fixture: &mut Fixture, count: usize) -> u64 {
    for _ in 0..count {
        fixture.run(Command::Put(put("a", 100_000))).unwrap();
    }
    fixture.checkpointer.step(false).unwrap();
    fixture.store.reader().revision()
}

fn compact(fixture: &mut Fixture, revision: u64) {
    let revision = revision.cast_signed();
    fixture.run(Command::Compact { revision }).unwrap();
}

fn delete_compacted_rows(fixture: &mut Fixture) {
    while fixture.checkpointer.step(true).unwrap().compaction_pending {}
}

fn saved_revisions(reader: &StoreReader, from: u64) -> Option<Vec<u64>> {
    let batches = reader.saved_events(from).unwrap()?;
    let events = batches.iter().flat_map(|batch| &batch.events);
    Some(events.map(|event| event.revision.main).collect())
}

#[test]
fn saved_events_outlast_compactions_and_the_ring_until_they_are_not_wanted() {
    let mut fixture = Fixture::new();
    let reader = fixture.store.reader();
    reader.save_events_from(Some(5));
    let first = overwrite(&mut fixture, 30);
    compact(&mut fixture, first);
    delete_compacted_rows(&mut fixture);
    assert!(reader.compaction_finished(first));
    assert_eq!(saved_revisions(&reader, 4), None);
    assert_eq!(saved_revisions(&reader, 5), Some((5..=first).collect()));

    let second = overwrite(&mut fixture, 40) - 20;
    compact(&mut fixture, second);
    assert_eq!(saved_revisions(&reader, 5), Some((5..=second).collect()));
    delete_compacted_rows(&mut fixture);
    reader.save_events_from(Some(7));
    assert_eq!(saved_revisions(&reader, 6), None);
    assert_eq!(saved_revisions(&reader, 7), Some((7..=second).collect()));
    reader.save_events_from(Some(second));
    assert_eq!(saved_revisions(&reader, second), None);
}

#[test]
fn events_beyond_the_size_limit_are_not_saved_and_leave_no_gap() {
    let mut fixture = Fixture::new();
    let reader = fixture.store.reader();
    reader.save_events_from(Some(2));
    let [_, too_large, last] = [70, 70, 20].map(|count| {
        let revision = overwrite(&mut fixture, count);
        compact(&mut fixture, revision);
        delete_compacted_rows(&mut fixture);
        revision
    });
    assert!((2..too_large).all(|from| saved_revisions(&reader, from).is_none()));
    assert_eq!(saved_revisions(&reader, too_large), Some((too_large..=last).collect()));
}

#[test]
fn rows_that_outlived_a_compaction_before_a_restart_are_not_taken_for_history() {
    let mut fixture = Fixture::new();
    fixture.run(Command::Put(put("lasting", 1))).unwrap();
    let first = overwrite(&mut fixture, 5);
    compact(&mut fixture, first);
    delete_compacted_rows(&mut fixture);
    let mut fixture = fixture.reopen();
    let reader = fixture.store.reader();
    reader.save_events_from(Some(2));
    let second = overwrite(&mut fixture, 5);
    compact(&mut fixture, second);
    assert_eq!(saved_revisions(&reader, 2), None);
    assert_eq!(saved_revisions(&reader, first), Some((first..=second).collect()));
}
