//! The cost of reads between writes that are scattered over a large index, whose leaves a snapshot would
//! keep.

use kelson_proto::etcdserverpb as pb;
use kelson_storage::disk::DiskSpace;
use pb::request_op::Request;

use crate::member::{Call, Member};
use crate::meter::Meter;
use crate::requests::txn;

const KEYS: usize = 4000;

fn put(key: String, value_bytes: usize) -> Request {
    Request::RequestPut(pb::PutRequest {
        key: key.into(),
        value: vec![0; value_bytes].into(),
        ..Default::default()
    })
}

/// Returns the peak memory of a transaction that creates a key beside each of those that exist, with `reads`
/// reads in between that are too large for apply.
async fn peak_bytes(reads: usize) -> u64 {
    let member = Member::start(DiskSpace::new(1 << 40, 1 << 40)).await;
    let stored = (0..KEYS).map(|number| put(format!("{number:0100}"), 0));
    let stored = txn(stored.chain([put("read/large".to_owned(), 300_000)]));
    member.call("root", &Call::of("KV/Txn", &stored)).await.unwrap();
    let read = Request::RequestRange(pb::RangeRequest {
        key: "read/".into(),
        range_end: "read0".into(),
        keys_only: true,
        ..Default::default()
    });
    let operations = (0..KEYS).flat_map(|number| {
        let is_due = reads > 0 && number % (KEYS / reads) == 0;
        let create = put(format!("{:0100}+", number * 997 % KEYS), 0);
        is_due.then(|| read.clone()).into_iter().chain([create])
    });
    let call = Call::of("KV/Txn", &txn(operations));
    member.settle().await;
    let meter = Meter::start();
    member.call("root", &call).await.unwrap();
    meter.stop(0).peak_bytes
}

#[tokio::test(start_paused = true)]
async fn reads_between_scattered_writes_keep_no_copies_of_the_index() {
    let (without, with) = (peak_bytes(0).await, peak_bytes(10).await);
    assert!(with < without * 3 / 2, "{with} bytes with reads, and {without} without");
}
