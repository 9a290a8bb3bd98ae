//! Long responses: their content, and the memory that they take on the member that responds and on the
//! others.

use bytes::Bytes;
use kelson_launcher::client::{
    assert_refused, between, bytes, delete_between, kv_pairs, pair, put, request_op, single, text,
};
use kelson_launcher::{Client, Process, soon};
use kelson_proto::etcdserverpb as pb;
use kelson_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use kelson_proto::etcdserverpb::request_op::Request as Op;
use kelson_proto::etcdserverpb::response_op::Response as Done;
use kelson_proto::mvccpb::KeyValue;
use prost::Message;
use tonic::{Code, Request, Status, Streaming};
use tonic_prost::ProstCodec;

use crate::api::differences::Difference;
use crate::api::harness::Cluster;

const MIB: u64 = 1 << 20;
const VALUE_BYTES: usize = 100_000;
/// Keys of the standard data set: 24 MB, far more than a connection's flow control windows take.
const KEYS: usize = 240;

const RANGE: &str = "/etcdserverpb.KV/Range";
const TXN: &str = "/etcdserverpb.KV/Txn";
const IN_USE: &str = "kelson_response_memory_bytes";
const WAITING: &str = "kelson_response_memory_waiting_requests";
const EXHAUSTED: &str = "etcdserver: response memory budget exhausted";

/// Writes `keys` keys below `k/`, each in a revision of its own, with key, value and revision in different
/// orders. Returns the last revision.
async fn fill(client: &Client, keys: usize) -> i64 {
    let mut revision = 0;
    for step in 0..keys {
        let number = step * 7 % keys;
        let value = format!("{:05}", number * 11 % keys).repeat(VALUE_BYTES / 5);
        revision = client.put(&format!("k/{number:04}"), &value).await;
    }
    revision
}

fn all() -> pb::RangeRequest {
    between("k/", "k0")
}

fn sorted(target: SortTarget, order: SortOrder) -> pb::RangeRequest {
    pb::RangeRequest { sort_target: target.into(), sort_order: order.into(), ..all() }
}

fn txn(operations: impl IntoIterator<Item = Op>) -> pb::TxnRequest {
    pb::TxnRequest { success: operations.into_iter().map(request_op).collect(), ..Default::default() }
}

/// A transaction of `ranges` reads of all keys and a put of `key`.
fn reads_and_put(ranges: usize, key: &str) -> pb::TxnRequest {
    let reads = std::iter::repeat_n(Op::RequestRange(all()), ranges);
    txn(reads.chain([Op::RequestPut(put(key, "written"))]))
}

fn delete_with_previous() -> pb::DeleteRangeRequest {
    pb::DeleteRangeRequest { prev_kv: true, ..delete_between("k/", "k0") }
}

/// Sends `request` on a connection of its own and returns once the response has begun, without reading it.
async fn unread<R, M>(cluster: &Cluster, path: &'static str, request: R) -> Result<Streaming<M>, Status>
where
    R: Message + 'static,
    M: Message + Default + 'static,
{
    let mut grpc =
        tonic::client::Grpc::new(cluster.client(0).channel()).max_decoding_message_size(usize::MAX);
    grpc.ready().await.expect("connected");
    let path = http::uri::PathAndQuery::from_static(path);
    let response = grpc.server_streaming(Request::new(request), path, ProstCodec::default());
    Ok(response.await?.into_inner())
}

/// As [`unread`], for a response that the test never decodes.
async fn ignored(cluster: &Cluster, path: &'static str, request: impl Message + 'static) -> Streaming<()> {
    unread(cluster, path, request).await.expect("the response begins")
}

async fn wait_for_metric(cluster: &Cluster, name: &str, value: u64) {
    soon(name, async || cluster[0].metric(name).await == value).await;
}

fn peak(cluster: &Cluster, member: usize) -> u64 {
    cluster[member].process().and_then(Process::peak_resident_bytes).expect("the member runs")
}

/// Compares without printing megabytes of values.
#[track_caller]
fn assert_pairs(encoded: &[Bytes], expected: &[KeyValue]) {
    let pairs = kv_pairs(encoded);
    let keys = |pairs: &[KeyValue]| pairs.iter().map(|pair| text(&pair.key)).collect::<Vec<_>>();
    assert_eq!(keys(&pairs), keys(expected));
    assert!(pairs == expected, "the keys are equal, but the records differ");
}

#[tokio::test]
async fn long_sorted_and_past_ranges_have_the_right_records() {
    // With Kelson's smallest budget a sort by value takes several passes.
    let flags: &[&str] =
        if Difference::BoundedMemory.applies() { &["--response-memory-bytes=16777216"] } else { &[] };
    let cluster = Cluster::fresh(1, flags).await;
    let client = cluster.client(0);
    let revision = fill(&client, 40).await;
    let mut then = Vec::new();
    for number in 0..40 {
        then.extend(client.get(&format!("k/{number:04}")).await);
    }
    client.put("k/0003", "changed").await;
    client.put("k/new", "created").await;
    client.delete("k/0005").await;
    type Order = fn(&KeyValue, &KeyValue) -> std::cmp::Ordering;
    let orders: [(SortTarget, SortOrder, Order); 5] = [
        (SortTarget::Key, SortOrder::None, |a, b| a.key.cmp(&b.key)),
        (SortTarget::Key, SortOrder::Descend, |a, b| b.key.cmp(&a.key)),
        (SortTarget::Mod, SortOrder::Descend, |a, b| b.mod_revision.cmp(&a.mod_revision)),
        (SortTarget::Value, SortOrder::Ascend, |a, b| a.value.cmp(&b.value)),
        (SortTarget::Value, SortOrder::Descend, |a, b| b.value.cmp(&a.value)),
    ];
    for (target, order, compare) in orders {
        then.sort_by(compare);
        for (limit, returned) in [(0, 40), (25, 25)] {
            let request = pb::RangeRequest { revision, limit, ..sorted(target, order) };
            let response = client.range(request.clone()).await.expect("range succeeds");
            assert_pairs(&response.kvs, &then[..returned]);
            assert_eq!((response.count, response.more), (40, limit > 0));
            let mut in_txn = client.run(vec![Op::RequestRange(request)]).await.expect("txn succeeds");
            let Some(Done::ResponseRange(in_txn)) = in_txn.responses.remove(0).response else {
                panic!("a range");
            };
            assert_pairs(&in_txn.kvs, &then[..returned]);
            assert_eq!((in_txn.count, in_txn.more), (40, limit > 0));
        }
    }
}

#[tokio::test]
async fn a_long_write_response_shows_each_operation_the_writes_before_it() {
    let cluster = Cluster::single().await;
    let client = cluster.client(0);
    let revision = fill(&client, 20).await;
    let before = kv_pairs(&client.range(all()).await.expect("range succeeds").kvs);
    let replace = pb::PutRequest { prev_kv: true, ..put("k/0000", "replaced") };
    let delete = pb::DeleteRangeRequest { prev_kv: true, ..delete_between("k/0015", "k0") };
    let nested = txn([Op::RequestRange(all()), Op::RequestDeleteRange(delete)]);
    let operations = vec![
        Op::RequestRange(all()),
        Op::RequestPut(replace),
        Op::RequestTxn(nested),
        Op::RequestRange(single("k/0000")),
        Op::RequestRange(all()),
        Op::RequestRange(pb::RangeRequest { revision, ..all() }),
    ];
    let response = client.run(operations).await.expect("txn succeeds");
    let done = |txn: &pb::TxnResponse| -> Vec<Done> {
        txn.responses.iter().filter_map(|op| op.response.clone()).collect()
    };
    let [
        Done::ResponseRange(first),
        Done::ResponsePut(replaced),
        Done::ResponseTxn(nested),
        Done::ResponseRange(one),
        Done::ResponseRange(last),
        Done::ResponseRange(past),
    ] = &done(&response)[..]
    else {
        panic!("one response of the right kind per operation");
    };
    let [Done::ResponseRange(middle), Done::ResponseDeleteRange(deleted)] = &done(nested)[..] else {
        panic!("one response of the right kind per nested operation");
    };
    let mut after = before.clone();
    after[0] = client.get("k/0000").await.expect("the key exists");
    assert_eq!(text(&after[0].value), "replaced");
    assert_pairs(&first.kvs, &before);
    assert!(pair(&replaced.prev_kv).as_ref() == before.first());
    assert_pairs(&middle.kvs, &after);
    assert_pairs(&deleted.prev_kvs, &after[15..]);
    assert_pairs(&one.kvs, &after[..1]);
    assert_pairs(&last.kvs, &after[..15]);
    assert_pairs(&past.kvs, &before);
    assert_eq!((first.count, deleted.deleted, last.count, past.count), (20, 5, 15, 20));
    let revisions = [first, middle].map(|range| range.header.expect("header").revision);
    assert_eq!(revisions, [revision, revision + 1]);

    client.put("large", &"v".repeat(1_200_000)).await;
    let large = client.get("large").await;
    let replace = pb::PutRequest { prev_kv: true, ..put("large", "") };
    let replaced = client.put_request(replace).await.expect("put succeeds");
    assert!(large.is_some() && pair(&replaced.prev_kv) == large);
}

#[tokio::test]
async fn the_response_to_a_delete_survives_the_compaction_of_its_records() {
    let cluster = Cluster::single().await;
    let client = cluster.client(0);
    fill(&client, KEYS).await;
    let before = kv_pairs(&client.range(all()).await.expect("range succeeds").kvs);
    let begun = unread(&cluster, "/etcdserverpb.KV/DeleteRange", delete_with_previous());
    let mut begun: Streaming<pb::DeleteRangeResponse> = begun.await.expect("delete succeeds");
    let revision = client.put("other", "").await;
    client.compact(revision).await.expect("compaction succeeds");
    fill(&client, KEYS).await;
    let response = begun.message().await.expect("it continues").expect("a response");
    assert_pairs(&response.prev_kvs, &before);
}

#[tokio::test]
async fn the_ranges_of_a_write_take_little_memory_on_any_member_and_at_replay() {
    if !Difference::BoundedMemory.applies() {
        return;
    }
    // The small cache keeps the values on disk, where each read of them makes a copy.
    let mut cluster = Cluster::fresh(3, &["--cache-bytes=1000000"]).await;
    fill(&cluster.client(0), 60).await;
    for member in 0..3 {
        cluster.kill(member);
    }
    cluster.restart_all().await;
    let before = [0, 1, 2].map(|member| peak(&cluster, member));
    let _response = ignored(&cluster, TXN, reads_and_put(127, "marker")).await;
    for has_restarted in [false, true] {
        for (member, before) in before.into_iter().enumerate() {
            assert!(cluster.client(member).get("marker").await.is_some());
            let grown = peak(&cluster, member).saturating_sub(before) / MIB;
            assert!(grown < 100, "member {member} grew by {grown} MiB; restarted: {has_restarted}");
        }
        if !has_restarted {
            (0..3).for_each(|member| cluster.kill(member));
            cluster.restart_all().await;
        }
    }
}

#[tokio::test]
async fn unread_responses_of_every_kind_stay_within_the_budget_until_their_clients_leave() {
    const BUDGET: u64 = 256 * MIB;
    if !Difference::BoundedMemory.applies() {
        return;
    }
    let cluster = Cluster::fresh(1, &[&format!("--response-memory-bytes={BUDGET}")]).await;
    let client = cluster.client(0);
    let revision = fill(&client, KEYS).await;
    fill(&client, KEYS).await;
    let past = pb::RangeRequest { revision, ..all() };
    let before = peak(&cluster, 0);
    let mut responses = Vec::new();
    for _ in 0..7 {
        let by_revision = sorted(SortTarget::Mod, SortOrder::Descend);
        let by_value = sorted(SortTarget::Value, SortOrder::Ascend);
        for range in [all(), past.clone(), by_revision, by_value] {
            responses.push(ignored(&cluster, RANGE, range).await);
        }
        responses.push(ignored(&cluster, "/etcdserverpb.KV/RangeStream", past.clone()).await);
        responses.push(ignored(&cluster, TXN, txn([Op::RequestRange(all())])).await);
        responses.push(ignored(&cluster, TXN, reads_and_put(2, "marker")).await);
    }
    responses.push(ignored(&cluster, "/etcdserverpb.KV/DeleteRange", delete_with_previous()).await);
    let in_use = cluster[0].metric(IN_USE).await;
    assert!((50 * MIB..=BUDGET).contains(&in_use), "{in_use} bytes are reserved");
    let grown = peak(&cluster, 0) - before;
    assert!(grown < BUDGET, "the member grew by {} MiB", grown / MIB);
    drop(responses);
    wait_for_metric(&cluster, IN_USE, 0).await;
}

#[tokio::test]
async fn an_exhausted_budget_queues_then_refuses_before_writing_and_spares_small_requests() {
    if !Difference::BoundedMemory.applies() {
        return;
    }
    // With fairness, the connections that do not read would be closed.
    let cluster = Cluster::fresh(1, &["--response-memory-bytes=16777216", "--fairness=false"]).await;
    let client = cluster.client(0);
    fill(&client, KEYS).await;
    let lease = client.grant(600).await;
    for number in 0..20 {
        let attached = put(&format!("{number:02}").repeat(VALUE_BYTES / 2), "");
        let attached = pb::PutRequest { lease, ..attached };
        client.put_request(attached).await.expect("put succeeds");
    }
    let mut responses = Vec::new();
    let refused = loop {
        match unread::<_, ()>(&cluster, RANGE, all()).await {
            Ok(response) => responses.push(response),
            refused => break refused,
        }
        assert!(responses.len() < 16, "every response is admitted");
    };
    assert_refused(refused, Code::ResourceExhausted, EXHAUSTED);

    let others = async {
        wait_for_metric(&cluster, WAITING, 4).await;
        assert!(client.get("k/0000").await.is_some());
        let small = vec![Op::RequestRange(single("k/0000")), Op::RequestPut(put("small", ""))];
        client.run(small).await.expect("a small transaction succeeds");
    };
    let (written, deleted, streamed, keys, ()) = tokio::join!(
        client.txn(reads_and_put(1, "marker")),
        client.delete_request(delete_with_previous()),
        unread::<_, ()>(&cluster, "/etcdserverpb.KV/RangeStream", all()),
        client.time_to_live(lease),
        others
    );
    for refused in [written.map(drop), deleted.map(drop), streamed.map(drop), keys.map(drop)] {
        assert_refused(refused, Code::ResourceExhausted, EXHAUSTED);
    }
    assert_eq!(cluster[0].metric("kelson_response_memory_refused_total").await, 5);
    assert!(client.get("marker").await.is_none() && client.get("k/0000").await.is_some());

    let leaving = async {
        wait_for_metric(&cluster, WAITING, 2).await;
        drop(responses);
    };
    let (written, keys, ()) =
        tokio::join!(client.txn(reads_and_put(1, "marker")), client.time_to_live(lease), leaving);
    assert_eq!(written.expect("the queued write is served").responses.len(), 2);
    assert_eq!(keys.expect("the queued read is served").keys.len(), 20);
}

#[tokio::test]
async fn a_response_held_whole_counts_until_it_is_read() {
    if !Difference::BoundedMemory.applies() {
        return;
    }
    let cluster = Cluster::fresh(1, &[]).await;
    cluster.client(0).put("key", &"v".repeat(500_000)).await;
    let endpoint = tonic::transport::Endpoint::from_shared(format!("http://{}", cluster.endpoint(0)));
    let endpoint = endpoint.expect("a URI").initial_stream_window_size(16 * 1024);
    let mut grpc = tonic::client::Grpc::new(endpoint.connect_lazy());
    grpc.ready().await.expect("connected");
    let path = http::uri::PathAndQuery::from_static(RANGE);
    let begun = grpc.server_streaming(Request::new(single("key")), path, ProstCodec::default());
    let mut begun: Streaming<pb::RangeResponse> = begun.await.expect("range succeeds").into_inner();
    assert!((500_000..501_000).contains(&cluster[0].metric(IN_USE).await));
    begun.message().await.expect("it continues").expect("a response");
    wait_for_metric(&cluster, IN_USE, 0).await;
}

#[tokio::test]
async fn an_error_tells_whether_a_write_with_a_response_above_2_gib_was_applied() {
    if !Difference::BoundedMemory.applies() {
        return;
    }
    let cluster = Cluster::fresh(1, &[]).await;
    let client = cluster.client(0);
    fill(&client, KEYS).await;
    let refused = client.txn(reads_and_put(127, "marker")).await.map(drop);
    assert_eq!(refused.expect_err("too long").code(), Code::ResourceExhausted);
    assert!(client.get("marker").await.is_none());

    // With a comparison, the size of the response is known only after apply.
    let conditional = pb::TxnRequest {
        compare: vec![pb::Compare { key: bytes("marker"), ..Default::default() }],
        ..reads_and_put(127, "marker")
    };
    let failed = client.txn(conditional).await.map(drop).expect_err("too long");
    assert_eq!(failed.code(), Code::Unknown);
    assert!(failed.message().starts_with("etcdserver: request was applied"), "{failed}");
    assert!(client.get("marker").await.is_some());
}

#[tokio::test]
async fn unread_watch_streams_share_the_events_of_a_large_revision() {
    const STREAMS: usize = 30;
    let cluster = Cluster::fresh(1, &[]).await;
    let client = cluster.client(0);
    fill(&client, KEYS).await;
    let before = kv_pairs(&client.range(all()).await.expect("range succeeds").kvs);
    let create = pb::WatchCreateRequest {
        key: bytes("k/"),
        range_end: bytes("k0"),
        prev_kv: true,
        ..Default::default()
    };
    let request =
        pb::WatchRequest { request_union: Some(pb::watch_request::RequestUnion::CreateRequest(create)) };
    let is_bounded = Difference::BoundedMemory.applies();
    let mut streams: Vec<Streaming<pb::WatchResponse>> = Vec::new();
    for _ in 0..if is_bounded { STREAMS } else { 1 } {
        let stream = unread(&cluster, "/etcdserverpb.Watch/Watch", request.clone());
        let mut stream: Streaming<pb::WatchResponse> = stream.await.expect("watch succeeds");
        assert!(stream.message().await.expect("it is open").expect("a response").created);
        streams.push(stream);
    }
    let peak_before = peak(&cluster, 0);
    let delete = client.delete_request(delete_between("k/", "k0"));
    delete.await.expect("delete succeeds");
    let response = streams[0].message().await.expect("it is open").expect("a response");
    let decode = |event: &Bytes| kelson_proto::mvccpb::Event::decode(event.clone()).expect("an event");
    let previous: Vec<_> = response.events.iter().filter_map(|event| decode(event).prev_kv).collect();
    assert!(previous == before);
    let grown = (peak(&cluster, 0) - peak_before) / MIB;
    assert!(!is_bounded || grown < 200, "the member grew by {grown} MiB");
}
