//! Tests the order checker on impossible histories, and on unusual histories that are valid.

use super::Maker;
use crate::check::testing::*;
use crate::check::{Evidence, Verdict};
use crate::history::{
    DeleteRange, MemberSummary, Outcome, Put, Range, Request, Response, SortOrder, SortTarget, Txn, TxnOp,
    TxnOpResponse, WalEntry,
};

fn check(evidence: &Evidence<'_>) -> Verdict {
    super::check(evidence).0
}

/// Ids: 0 put a=1 @2, 1 get a, 2 put b=1 @3, 3 cas a @4, 4 cas a fails, 5 delete b @5, 6 read all, 7 unknown
/// put c @6, 8 get c, 9 lost put d, 10 txn @7, 11 historical read, 12 compact 4, 13 rejected read, 14 range
/// delete of nothing.
fn good() -> Script {
    let mut script = Script::default();
    script.ok(1, 3, put("a", "1"));
    script.ok(4, 6, get("a"));
    script.ok(5, 7, put("b", "1"));
    script.ok(8, 10, cas("a", "1", "2"));
    script.ok(11, 13, cas("a", "1", "3"));
    let prev_kv = true;
    script.ok(
        12,
        15,
        Request::DeleteRange(DeleteRange { key: "b".into(), prev_kv, ..DeleteRange::default() }),
    );
    script.ok(16, 18, Request::Range(everything()));
    script.unknown(17, put("c", "u1"));
    script.ok(20, 22, get("c"));
    script.lost(21, put("d", "u2"));
    let ops = vec![put_op("a", "4"), get_op("a"), put_op("e", "5")];
    script.ok(23, 25, Request::Txn(Txn { success: ops, ..Txn::default() }));
    script.ok(26, 27, Request::Range(Range { revision: 4, ..everything() }));
    script.ok(28, 30, compact(4));
    let old = Request::Range(Range { revision: 3, ..everything() });
    script.failed(31, 33, old, "etcdserver: mvcc: required revision has been compacted");
    script.ok(34, 36, delete("x"));
    script
}

fn range(script: &mut Script, id: usize) -> &mut crate::history::RangeResponse {
    match script.response(id) {
        Response::Range(response) => response,
        other => panic!("not a range: {other:?}"),
    }
}

const REJECTED: &[Spoiler] = &[
    ("stale value", "value is", |s| range(s, 1).kvs[0].value = "0".into()),
    ("wrong version", "version is", |s| range(s, 1).kvs[0].version = 2),
    ("wrong create revision", "create revision is", |s| range(s, 1).kvs[0].create_revision = 1),
    ("wrong lease", "lease is", |s| range(s, 1).kvs[0].lease = 7),
    ("wrong count", "count is", |s| range(s, 6).count = 3),
    ("more where there is no more", "more is", |s| range(s, 6).more = true),
    ("a deleted key is read", "must be", |s| {
        let pair = s.model.pair_at(&blob("b"), 4).unwrap();
        range(s, 6).kvs.push(pair);
    }),
    ("the wrong branch was taken", "succeeded is", |s| {
        let Response::Txn(response) = s.response(4) else { unreachable!() };
        response.succeeded = true;
    }),
    ("wrong previous pair", "previous pair", |s| {
        let Response::DeleteRange(response) = s.response(5) else { unreachable!() };
        response.prev_kvs[0].value = "9".into();
    }),
    ("wrong number of deleted keys", "deleted is", |s| {
        let Response::DeleteRange(response) = s.response(5) else { unreachable!() };
        response.deleted = 2;
    }),
    ("two calls made one revision", "made twice", |s| s.header(2).revision = 2),
    ("a revision is left out", "was made by no call", |s| s.header(10).revision = 8),
    ("a read from before a finished write", "stands after it", |s| {
        s.lines[1].outcome = s.lines[1].outcome.clone();
        let mut empty = range(s, 1).clone();
        (empty.kvs, empty.count, empty.header.revision) = (vec![], 0, 1);
        *range(s, 1) = empty;
    }),
    ("writes swapped in time", "stands after it", |s| {
        (s.lines[0].call, s.lines[0].ret) = (20 * MS, 21 * MS);
    }),
    ("an unknown write is seen before it was called", "only later", |s| {
        (s.lines[7].call, s.lines[7].ret) = (24 * MS, 25 * MS);
    }),
    ("a rejected write happened", "rejected", |s| {
        s.lines[7].outcome = Outcome::Failed { code: 3, text: "etcdserver: request is too large".into() };
    }),
    ("an unknown write happened twice", "twice", |s| {
        let pair = s.model.apply(&put("c", "u1")).unwrap().events.remove(0).kv;
        assert_eq!(pair.mod_revision, 8);
        s.ok(40, 41, get("c"));
    }),
    ("a revision nobody can have made", "was made by no call", |s| {
        s.model.apply(&put("z", "?")).unwrap();
        s.ok(40, 41, get("z"));
    }),
    ("a read inside a transaction misses its own write", "response 1", |s| {
        let Response::Txn(response) = s.response(10) else { unreachable!() };
        let TxnOpResponse::Range(inner) = &mut response.responses[1] else { unreachable!() };
        inner.kvs[0].value = "2".into();
    }),
    ("wrong header inside a transaction", "header is", |s| {
        let Response::Txn(response) = s.response(10) else { unreachable!() };
        let TxnOpResponse::Range(inner) = &mut response.responses[1] else { unreachable!() };
        inner.header.revision = 6;
    }),
    ("a compacted revision is read", "after compaction", |s| {
        let revision = 3;
        let mut read = s.clone();
        let id = read.ok(31, 33, Request::Range(Range { revision, ..everything() }));
        s.lines[13].outcome = read.lines[id].outcome.clone();
    }),
    ("compacted before any compaction", "ever compacted", |s| {
        (s.lines[13].call, s.lines[13].ret) = (26 * MS, 27 * MS);
    }),
    ("one revision compacted twice", "cannot both", |s| {
        let line = s.lines[12].clone();
        s.line(37, 38, line.request, line.outcome);
    }),
    ("future revision that was reached", "reached already", |s| {
        let request = Request::Range(Range { revision: 5, ..everything() });
        s.failed(40, 41, request, "etcdserver: mvcc: required revision is a future revision");
    }),
    ("a good request is refused as bad", "nothing wrong", |s| {
        s.failed(40, 41, put("k", "v"), "etcdserver: key is not provided");
    }),
    ("a bad request is accepted", "must have failed", |s| {
        let header = header(7);
        let response = Response::Range(crate::history::RangeResponse { header, ..Default::default() });
        s.line(40, 41, get(""), Outcome::Ok(response));
    }),
    ("a key is missing that was there", "there all the time", |s| {
        let put = Put { key: "a".into(), ignore_value: true, ..Put::default() };
        s.failed(40, 41, Request::Put(put), "etcdserver: key not found");
    }),
    ("two clusters answer", "cluster", |s| s.header(6).cluster_id = 8),
    ("one member goes back", "went back", |s| {
        let serializable = true;
        let mut model = s.model.clone();
        model.revision = 2;
        let range = Range { key: "a".into(), serializable, ..Range::default() };
        let mut response = model.range(&range, 2);
        response.header = header(2);
        s.line(40, 41, Request::Range(range), Outcome::Ok(Response::Range(response)));
    }),
    ("one member goes back in term", "went back", |s| s.header(14).raft_term = 0),
];

const ACCEPTED: &[Variation] = &[
    ("as it is", |_| {}),
    ("writes overlap and revisions decide", |s| {
        (s.lines[2].call, s.lines[0].ret) = (2 * MS, 9 * MS);
        s.lines[1].call = 2 * MS;
    }),
    ("a serializable read is late on another member", |s| {
        let mut model = s.model.clone();
        model.revision = 2;
        let range = Range { key: "a".into(), serializable: true, ..Range::default() };
        let mut response = model.range(&range, 2);
        response.header = crate::history::Header { member_id: 2, ..header(2) };
        s.line(40, 41, Request::Range(range), Outcome::Ok(Response::Range(response)));
    }),
    ("a member may go back when it was restarted", |s| {
        s.restart(39, 1);
        let mut model = s.model.clone();
        model.revision = 2;
        let range = Range { key: "a".into(), serializable: true, ..Range::default() };
        let mut response = model.range(&range, 2);
        response.header = header(2);
        s.line(40, 41, Request::Range(range), Outcome::Ok(Response::Range(response)));
    }),
    ("an unknown delete is shown by nothing but the gap", |s| {
        s.unknown(40, delete("e"));
        s.ok(42, 43, get("e"));
        s.ok(44, 45, put("e", "6"));
    }),
    ("two unknown calls that could stand for each other", |s| {
        s.lost(
            40,
            Request::DeleteRange(DeleteRange { key: "a".into(), range_end: "b".into(), prev_kv: false }),
        );
        s.unknown(40, delete("a"));
        s.ok(42, 43, get("a"));
    }),
    ("the second choice is the right one", |s| {
        // Both deletes fit revision 8 as far as `e` goes, but `a` is read afterwards.
        s.lost(
            40,
            Request::DeleteRange(DeleteRange { key: "a".into(), range_end: "z".into(), prev_kv: false }),
        );
        s.unknown(40, delete("e"));
        s.ok(42, 43, get("e"));
        s.ok(44, 45, get("a"));
    }),
    ("ties may be sorted in any way", |s| {
        let range = Range { sort_order: SortOrder::Ascend, sort_target: SortTarget::Version, ..everything() };
        let id = s.ok(40, 41, Request::Range(range));
        let Response::Range(response) = s.response(id) else { unreachable!() };
        response.kvs.swap(0, 1);
    }),
    ("the end of a lease makes a revision", |s| {
        s.ok(40, 41, grant(5, 10));
        s.ok(42, 43, put_leased("l1", "v", 5));
        s.ok(42, 43, put_leased("l2", "v", 5));
        s.model.apply(&revoke(5)).unwrap();
        s.ok(50, 51, Request::Range(everything()));
        s.ok(52, 53, grant(5, 10));
    }),
    ("a revoke makes a revision if there are keys", |s| {
        s.ok(40, 41, grant(5, 10));
        s.ok(42, 43, put_leased("l1", "v", 5));
        s.ok(44, 45, revoke(5));
        s.ok(46, 47, grant(6, 10));
        s.ok(48, 49, revoke(6));
    }),
    // Seed 8079333 of the simulation had one, and the revoke was taken for what had made the revision.
    ("a revoke comes after an unknown delete of the lease's key", |s| {
        s.ok(40, 41, grant(5, 10));
        s.ok(42, 43, put_leased("l1", "v", 5));
        s.unknown(44, delete("l1"));
        s.ok(46, 47, get("a"));
        s.ok(48, 49, revoke(5));
    }),
    // Seed 4026839: the time has no parts of a millisecond, and the revoke was taken for one that came later
    // than its revision.
    ("a revoke is answered in the millisecond in which it is called", |s| {
        s.ok(40, 41, grant(5, 10));
        s.ok(42, 43, put_leased("l1", "v", 5));
        s.ok(44, 44, revoke(5));
    }),
    ("an unknown grant is proved by a put", |s| {
        s.unknown(40, grant(5, 10));
        s.ok(42, 43, put_leased("l1", "v", 5));
    }),
    ("a log dump tells which unknown call it was", |s| {
        s.unknown(40, delete("a"));
        s.lost(40, delete("e"));
        let entry = WalEntry { revision: 8, request: Some(delete("a")), ..WalEntry::default() };
        s.members = vec![MemberSummary { wal: Some(vec![entry]), ..MemberSummary::default() }];
        s.ok(42, 43, put("f", "1"));
    }),
    ("a nested transaction", |s| {
        let nested = Txn { success: vec![put_op("n", "1"), get_op("n")], ..Txn::default() };
        let ops = vec![get_op("a"), TxnOp::Txn(nested), get_op("n")];
        s.ok(40, 41, Request::Txn(Txn { success: ops, ..Txn::default() }));
    }),
];

#[test]
fn broken_orders_are_rejected() {
    must_reject(&good(), check, REJECTED);
}

#[test]
fn strange_orders_are_accepted() {
    must_accept(&good(), check, ACCEPTED);
}

#[test]
fn leases_that_cannot_have_been_there_are_rejected() {
    let mut script = Script::default();
    script.ok(1, 2, grant(5, 10));
    script.ok(3, 4, put_leased("a", "1", 5));
    script.ok(5, 6, revoke(5));
    let cases: &[Spoiler] = &[
        ("put before the grant", "lease not found", |s| {
            s.header(0).revision = 2;
        }),
        ("granted twice", "its lease cannot", |s| {
            let line = s.lines[0].clone();
            s.line(1, 2, line.request, line.outcome);
            s.header(3).revision = 2;
        }),
        ("half of the keys survive", "count is", |s| {
            *s = Script::default();
            s.ok(1, 2, grant(5, 10));
            s.ok(3, 4, put_leased("a", "1", 5));
            s.ok(5, 6, put_leased("b", "1", 5));
            s.model.apply(&delete("a")).unwrap();
            s.ok(7, 8, Request::Range(everything()));
        }),
    ];
    must_reject(&script, check, cases);
}

/// A candidate for a revision needed an unknown grant, which was used up by the first try at it: the replay
/// then wrote nothing there, and every revision after it was wrong (simulation seed 20069).
#[test]
fn an_unknown_grant_survives_the_tries_of_those_who_need_it() {
    let mut script = Script::default();
    script.unknown(1, grant(5, 10));
    script.unknown(3, put_leased("a", "1", 5));
    script.lost(4, put_leased("b", "1", 5));
    script.ok(10, 11, get("a"));
    script.ok(12, 13, put("a", "2"));
    script.ok(14, 15, get("a"));
    assert_eq!(script.judge(check), Verdict::Pass);
}

/// An early choice was wrong, and the search changed only later ones, even those after the difference, until
/// it gave up (process seed 169911488).
#[test]
fn an_early_wrong_choice_is_found_among_many_harmless_ones() {
    let between = |first: &str, end: &str| {
        Request::DeleteRange(DeleteRange { key: first.into(), range_end: end.into(), prev_kv: false })
    };
    for reads_at in [0, 10, 20] {
        let mut script = Script::default();
        script.ok(1, 2, put("a", "1"));
        script.ok(1, 2, put("b", "1"));
        // Both went, but when only `b` is looked for, the smaller delete is the likelier one.
        script.lost(3, delete("b"));
        script.unknown(3, between("a", "c"));
        script.ok(5, 6, get("b"));
        for place in 0..20 {
            let at = 10 + 10 * place;
            if place == reads_at {
                script.ok(at, at + 1, get("a"));
            }
            let key = format!("k{place:02}");
            script.ok(at + 2, at + 3, put(&key, "1"));
            script.lost(at + 4, between(&key, &format!("{key}x")));
            script.unknown(at + 4, delete(&key));
            script.ok(at + 6, at + 7, get(&key));
        }
        script.ok(300, 301, get("a"));
        assert_eq!(script.judge(check), Verdict::Pass, "read after {reads_at}");
    }
}

/// It was taken for the end of the lease, which was then found to have ended early (simulation seed 4700017).
#[test]
fn an_unknown_delete_that_took_long_explains_what_a_watcher_saw() {
    let mut script = Script::default();
    let watch = all_keys();
    script.ok(1, 2, grant(5, 3_600));
    script.ok(3, 4, put_leased("a", "1", 5));
    let stream = script.stream(5);
    script.watch(5, stream, 0, watch.clone(), 2);
    let delete = script.unknown(6, delete("a"));
    script.deliver(5_000, stream, &watch, &[2, 3]);
    let history = script.history();
    let (verdict, timeline) = super::check(&Evidence::new(&history, &script.members));
    assert_eq!(verdict, Verdict::Pass);
    let change = timeline.expect("it passed").change(3).cloned();
    assert_eq!(change.map(|change| change.maker), Some(Maker::Call(delete as u64)));
}
