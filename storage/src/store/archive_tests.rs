//! Tests of the timeline and the feed, and of merges against the store that recorded the changes.

use std::io::Write;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;

use super::tests::{Fixture, put};
use crate::archive::{Record, Records, Segment};
use crate::auth::{AuthChange, ROOT, Secret};
use crate::command::codec::{encode_batch, encode_stamp};
use crate::command::{AlarmAction, AlarmKind, Command, DeleteRange, Put, TimelineChange, Txn, TxnOp};
use crate::disk::read_only::ReadOnlyDisk;
use crate::error::Rejected;
use crate::etcd::{Database, Export, Merge};
use crate::feature_level::FeatureLevel;
use crate::testing::Random;

const START_MS: u64 = 1_000_000;

fn begin(id: u64, replaces: u64) -> Command {
    let time_ms = START_MS;
    Command::Timeline(TimelineChange::Begin { id, replaces, time_ms })
}

fn archiving() -> Fixture {
    let mut fixture = Fixture::new();
    fixture.store.enable_feed();
    assert_eq!(fixture.run(begin(7, 0)), Err(Rejected::FeatureLevel));
    fixture.run(Command::SetFeatureLevel { level: FeatureLevel::Three }).unwrap();
    fixture.run(begin(7, 0)).unwrap();
    fixture
}

fn run_at(fixture: &mut Fixture, time_ms: u64, command: Command) {
    let batch = [encode_stamp(time_ms), encode_batch([&fixture.propose(command)])].concat();
    fixture.store.apply_batch(fixture.next(), &batch.into(), &mut ()).unwrap();
}

fn seal_command(fixture: &Fixture) -> Command {
    let after = fixture.store.reader().timeline().unwrap().start.index;
    Command::Timeline(TimelineChange::Seal { timeline: 7, after, archived: 0 })
}

/// Seals the open segment, and returns all that have ended.
fn seal(fixture: &mut Fixture) -> Vec<Segment> {
    fixture.run(seal_command(fixture)).unwrap();
    fixture.store.reader().feed().take()
}

fn records(segment: &Segment) -> Vec<Record> {
    Records::new(&segment.span, segment.chunks.concat().into()).map(Result::unwrap).collect()
}

fn load(write: impl FnOnce(&mut dyn Write)) -> Merge {
    let (mut file, name) = (tempfile::tempfile().unwrap(), Path::new("snapshot"));
    write(&mut file);
    let snapshot = Database::open(&ReadOnlyDisk::with_file(name, file).unwrap(), name).unwrap();
    snapshot.verify_digest(&mut |_| ()).unwrap();
    Merge::new(&snapshot, tempfile::tempfile().unwrap(), Arc::new(|_, _| true), &mut |_| ()).unwrap()
}

fn base(fixture: &mut Fixture) -> Merge {
    fixture.checkpointer.step(true).unwrap();
    let export = Export::pin(fixture.store.reader().tables()).unwrap();
    load(|file| export.measure(&mut |_| Ok(())).unwrap().write(file).unwrap())
}

fn any_command(random: &mut Random, revision: u64) -> Command {
    let key = |random: &mut Random| Bytes::from(vec![b'a' + random.below(8) as u8]);
    let lease = random.below(4) as i64 - 1;
    let put = |random: &mut Random| Put {
        key: key(random),
        value: vec![7; random.place(100)].into(),
        lease: if random.chance(1, 2) { lease } else { 0 },
        ..Put::default()
    };
    let delete =
        |random: &mut Random| DeleteRange { key: key(random), range_end: key(random), prev_kv: false };
    let (user, member) = (format!("user{lease}"), random.below(2));
    match random.below(16) {
        0 => Command::DeleteRange(delete(random)),
        1 => Command::Txn(Txn {
            success: vec![TxnOp::DeleteRange(delete(random)), TxnOp::Put(put(random))],
            ..Txn::default()
        }),
        2 | 3 if lease != 0 => Command::LeaseGrant { id: lease, ttl: 5 + revision as i64 },
        4 => Command::LeaseRevoke { id: lease, expiry_term: random.chance(1, 2).then_some(1) },
        5 => Command::Compact { revision: revision as i64 },
        6 => Command::Auth(Box::new(AuthChange::UserAdd { user, hash: Some(Secret::new(b"hash")) })),
        7 => Command::Auth(Box::new(AuthChange::UserDelete { user })),
        8 if random.chance(1, 4) => Command::QuotaExceeded { member },
        8..12 => Command::Alarm {
            action: if random.chance(1, 12) { AlarmAction::Activate } else { AlarmAction::Deactivate },
            member,
            alarm: AlarmKind::NoSpace,
        },
        _ => Command::Put(put(random)),
    }
}

#[test]
fn a_base_and_the_records_since_are_the_stores_state() {
    for seed in 0..4 {
        let (mut random, mut fixture) = (Random::new(seed), archiving());
        let mut merge = base(&mut fixture);
        for round in 0..25 {
            for _ in 0..random.below(20) {
                let command = any_command(&mut random, fixture.store.reader().revision());
                let _ = fixture.run(command);
            }
            // A base that is taken within a segment skips the records that it has.
            if round % 10 == 5 {
                merge = base(&mut fixture);
            }
            for record in seal(&mut fixture).iter().flat_map(records) {
                merge.apply(&record).unwrap();
            }
            let exported = load(|file| merge.write_snapshot(file).unwrap());
            assert_eq!(exported.revision(), fixture.store.reader().revision());
            assert_eq!(
                exported.digest().unwrap(),
                base(&mut fixture).digest().unwrap(),
                "seed {seed}, round {round}"
            );
        }
    }
}

#[test]
fn a_merge_refuses_records_that_do_not_follow() {
    let mut fixture = archiving();
    let mut merge = base(&mut fixture);
    fixture.run(put("k", "1")).unwrap();
    fixture.run(put("k", "2")).unwrap();
    let segment = seal(&mut fixture).remove(0);
    assert!(merge.apply(&records(&segment)[2]).is_err());
    let content = segment.chunks.concat();
    for length in 0..content.len() {
        let cut = Records::new(&segment.span, content[..length].to_vec().into());
        assert!(cut.last().unwrap().is_err(), "{length} bytes");
    }
}

#[test]
fn a_small_step_back_is_hidden_and_a_large_one_ends_the_segment() {
    let mut fixture = archiving();
    for time_ms in [START_MS + 100, START_MS - 9900, START_MS - 9901, START_MS - 9000] {
        run_at(&mut fixture, time_ms, put("k", "v"));
    }
    let times = |segment: &Segment| {
        Vec::from_iter(records(segment).iter().map(|record| record.time_ms as i64 - START_MS as i64))
    };
    assert_eq!(
        Vec::from_iter(seal(&mut fixture).iter().map(times)),
        [vec![0, 100, 100, 100], vec![-9901, -9000]]
    );
}

#[test]
fn a_restart_continues_only_at_a_boundary_and_stale_changes_have_no_effect() {
    let reopen = |mut fixture: Fixture| {
        fixture.checkpointer.step(true).unwrap();
        let mut fixture = fixture.reopen();
        fixture.store.enable_feed();
        fixture
    };
    let mut fixture = archiving();
    let stale = seal_command(&fixture);
    let first = seal(&mut fixture).remove(0).span;
    let mut fixture = reopen(fixture);
    for command in [stale, begin(8, 0), put("k", "v")] {
        fixture.run(command).unwrap();
    }
    let [second] = &seal(&mut fixture)[..] else { panic!("one segment") };
    assert_eq!((second.span.from, second.span.to.revision), (first.to, 2));

    fixture.run(put("k", "v")).unwrap();
    let mut fixture = reopen(fixture);
    let reader = fixture.store.reader();
    assert_eq!([first.to, second.span.to].map(|end| reader.feed().has_passed(7, &end)), [None, Some(true)]);
    assert!(seal(&mut fixture).is_empty());
    assert_eq!(seal(&mut fixture).len(), 1);

    let version = "3.7.2".to_owned();
    fixture.run(Command::ClusterVersion { version }).unwrap();
    assert_eq!((reader.timeline(), fixture.run(begin(8, 0))), (None, Err(Rejected::FeatureLevel)));
}

#[test]
fn segments_end_by_size_and_a_feed_that_is_not_drained_is_bounded() {
    let mut fixture = archiving();
    let (key, value) = (Bytes::from("k"), Bytes::from(vec![0; 1 << 20]));
    for _ in 0..60 {
        fixture.run(Command::Put(Put { key: key.clone(), value: value.clone(), ..Put::default() })).unwrap();
    }
    let sizes = fixture.store.reader().feed().take().into_iter().map(|segment| segment.bytes >> 20);
    assert_eq!(Vec::from_iter(sizes), [8; 4]);
}

#[test]
fn no_record_has_the_token_key() {
    let mut fixture = archiving();
    let (user, role, token_key) = (ROOT.to_owned(), ROOT.to_owned(), Some(Secret::new(b"the token key")));
    for change in [
        AuthChange::UserAdd { user: user.clone(), hash: Some(Secret::new(b"a password hash")) },
        AuthChange::UserGrantRole { user, role },
        AuthChange::Enable { token_key },
    ] {
        fixture.run(Command::Auth(Box::new(change))).unwrap();
    }
    assert!(fixture.store.reader().auth().token_key().is_some());
    let text = String::from_utf8_lossy(&seal(&mut fixture)[0].chunks.concat()).into_owned();
    assert!(text.contains("a password hash") && !text.contains("the token key"));
}
