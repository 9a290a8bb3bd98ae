//! The cost of a request in the log, against the free space of a volume that is too full for puts.

use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use kelson_proto::etcdserverpb as pb;
use kelson_storage::command::{Command, Put, Txn, TxnOp};
use kelson_storage::disk::DiskSpace;
use kelson_storage::testing::Random;
use pb::request_op::Request;
use tokio::time::Instant;

use crate::member::{Call, Member};
use crate::requests::{noise, txn};

const FREE_BYTES: u64 = 1 << 20;

async fn full_member() -> Member {
    let member = Member::start(DiskSpace::new(FREE_BYTES, 1 << 30)).await;
    let put = Call::of("KV/Put", &pb::PutRequest { key: "k".into(), ..Default::default() });
    assert_no_space(member.call("root", &put).await);
    member
}

fn assert_no_space(outcome: Result<u64, String>) {
    assert!(outcome.as_ref().is_err_and(|error| error.contains("exceeded")), "{outcome:?}");
}

fn delete(random: &mut Random, key_bytes: usize) -> pb::DeleteRangeRequest {
    pb::DeleteRangeRequest { key: noise(random, key_bytes), ..Default::default() }
}

/// Returns requests without a put, of about `bytes` each, which do not compress.
fn writes_without_puts(random: &mut Random, bytes: usize) -> Vec<Call> {
    let mut reads = vec![Request::RequestDeleteRange(delete(random, 1))];
    let read = |_| Request::RequestRange(pb::RangeRequest { key: noise(random, 100), ..Default::default() });
    reads.extend((0..bytes / 100).map(read));
    let grant = pb::AuthRoleGrantPermissionRequest {
        name: "absent".into(),
        perm: Some(kelson_proto::authpb::Permission {
            key: noise(random, bytes).to_vec().into(),
            ..Default::default()
        }),
    };
    vec![
        Call::of("KV/Txn", &txn(reads)),
        Call::of("KV/DeleteRange", &delete(random, bytes)),
        Call::of("Auth/RoleGrantPermission", &grant),
    ]
}

#[tokio::test(start_paused = true)]
async fn a_write_that_would_take_the_free_space_is_refused_before_it_is_logged() {
    let member = full_member().await;
    let before = member.logged_bytes();
    for call in writes_without_puts(&mut Random::new(1), FREE_BYTES as usize / 2) {
        assert_no_space(member.call("root", &call).await);
    }
    assert_eq!(member.logged_bytes(), before);
}

#[tokio::test(start_paused = true)]
async fn a_small_put_does_not_carry_a_large_entry_onto_a_nearly_full_volume() {
    let (member, mut random) = (Member::start(DiskSpace::new(FREE_BYTES, 16 << 20)).await, Random::new(1));
    for (bytes, fits) in [(FREE_BYTES / 2, false), (FREE_BYTES / 8, true)] {
        let put = pb::PutRequest { key: "k".into(), ..Default::default() };
        let request = pb::TxnRequest {
            failure: txn([Request::RequestDeleteRange(delete(&mut random, bytes as usize))]).success,
            ..txn([Request::RequestPut(put)])
        };
        let outcome = member.call("root", &Call::of("KV/Txn", &request)).await;
        assert_eq!(outcome.is_ok(), fits, "{outcome:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_range_deletion_is_refused_only_if_its_tombstones_exceed_half_of_the_free_space() {
    let member = Member::start(DiskSpace::new(FREE_BYTES, 8 << 20)).await;
    // The tombstones of all keys take 1.2 MB.
    let key = |number: u32| Bytes::from(format!("{number:04}{}", "k".repeat(116)));
    let put = |number| TxnOp::Put(Put { key: key(number), ..Put::default() });
    member.apply([Command::Txn(Txn { success: (0..7600).map(put).collect(), ..Txn::default() })]).await;
    let up_to = |end| pb::DeleteRangeRequest { key: key(0), range_end: key(end), ..Default::default() };
    // The log entry of the puts counts against the free space until it is in a checkpoint.
    tokio::time::sleep(Duration::from_secs(10)).await;
    assert_no_space(member.call("root", &Call::of("KV/DeleteRange", &up_to(4000))).await);
    let in_txn = txn([Request::RequestDeleteRange(up_to(7600))]);
    assert_no_space(member.call("root", &Call::of("KV/Txn", &in_txn)).await);
    member.call("root", &Call::of("KV/DeleteRange", &up_to(2500))).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_burst_of_writes_without_puts_is_paced() {
    let (member, mut random) = (full_member().await, Random::new(1));
    let calls = Vec::from_iter((0..8).flat_map(|_| writes_without_puts(&mut random, 40_000)));
    let (before, began) = (member.logged_bytes(), Instant::now());
    join_all(calls.iter().map(|call| member.call("root", call))).await;
    let (logged, simulated) = (member.logged_bytes() - before, began.elapsed());
    assert!(logged > calls.len() as u64 * 40_000, "not all writes were logged");
    assert!(logged < (simulated.as_secs() + 1) * FREE_BYTES / 5, "{logged} bytes in {simulated:?}");
}

#[tokio::test(start_paused = true)]
async fn deletions_get_through() {
    let (member, mut random) = (full_member().await, Random::new(1));
    let began = Instant::now();
    for _ in 0..100 {
        member.call("root", &Call::of("KV/DeleteRange", &delete(&mut random, 200))).await.unwrap();
    }
    assert!(began.elapsed().as_millis() < 500, "small deletions were paced");
    let long_keys = txn((0..128).map(|_| Request::RequestDeleteRange(delete(&mut random, 300))));
    // The plain form of this command is larger than the limit of a write, but it compresses.
    let many_keys = txn((0..3000).map(|number| {
        let key = format!("/{}/{number}", "registry".repeat(20)).into();
        Request::RequestDeleteRange(pb::DeleteRangeRequest { key, ..Default::default() })
    }));
    for deletions in [long_keys, many_keys] {
        member.call("root", &Call::of("KV/Txn", &deletions)).await.unwrap();
    }
}
