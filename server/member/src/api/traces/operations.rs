//! etcd's spans for single operations, with its names and attributes. Source: etcd's `v3_server.go` and
//! `v3rpc/watch.go`.
//!
//! Only the fields that are named here are read, and none of them is a value, a password or a token.

use std::any::Any;

use kelson_proto::etcdserverpb as pb;
use kelson_proto::etcdserverpb::request_op::Request;
use kelson_shared::base::key_text::bounded;
use opentelemetry::KeyValue;

use super::Span;

impl Span {
    /// Starts etcd's span for `request`, a message of the gRPC path `rpc`. Returns this span if etcd has none
    /// for it.
    #[inline]
    pub(crate) fn operation(&self, rpc: &str, request: &dyn Any) -> Self {
        let Some((name, attributes)) = self.is_recording().then(|| describe(rpc, request)).flatten() else {
            return self.clone();
        };
        let span = self.child(name);
        span.set(|| attributes);
        span
    }
}

fn key(name: &'static str, key: &[u8]) -> KeyValue {
    KeyValue::new(name, bounded(key))
}

#[cold]
fn describe(rpc: &str, request: &dyn Any) -> Option<(&'static str, Vec<KeyValue>)> {
    if let Some(range) = request.downcast_ref::<pb::RangeRequest>() {
        let attributes = vec![
            key("range_begin", &range.key),
            key("range_end", &range.range_end),
            KeyValue::new("rev", range.revision),
            KeyValue::new("limit", range.limit),
            KeyValue::new("count_only", range.count_only),
            KeyValue::new("keys_only", range.keys_only),
        ];
        Some((if rpc.ends_with("Stream") { "range_streaming" } else { "range" }, attributes))
    } else if let Some(put) = request.downcast_ref::<pb::PutRequest>() {
        Some(("put", vec![key("key", &put.key)]))
    } else if let Some(delete) = request.downcast_ref::<pb::DeleteRangeRequest>() {
        Some(("delete_range", vec![key("range_begin", &delete.key), key("range_end", &delete.range_end)]))
    } else if let Some(txn) = request.downcast_ref::<pb::TxnRequest>() {
        Some(("txn", transaction(txn)))
    } else if let Some(compact) = request.downcast_ref::<pb::CompactionRequest>() {
        Some((
            "compact",
            vec![KeyValue::new("is_physical", compact.physical), KeyValue::new("rev", compact.revision)],
        ))
    } else if let Some(grant) = request.downcast_ref::<pb::LeaseGrantRequest>() {
        Some(("lease_grant", vec![KeyValue::new("id", grant.id), KeyValue::new("ttl", grant.ttl)]))
    } else if let Some(revoke) = request.downcast_ref::<pb::LeaseRevokeRequest>() {
        Some(("lease_revoke", vec![KeyValue::new("id", revoke.id)]))
    } else if let Some(renewal) = request.downcast_ref::<pb::LeaseKeepAliveRequest>() {
        Some(("lease_renew", vec![KeyValue::new("id", renewal.id)]))
    } else {
        let watch = request.downcast_ref::<pb::WatchCreateRequest>()?;
        let attributes = vec![
            key("key", &watch.key),
            key("range_end", &watch.range_end),
            KeyValue::new("start_rev", watch.start_revision),
            KeyValue::new("progress_notify", watch.progress_notify),
            KeyValue::new("prev_kv", watch.prev_kv),
            KeyValue::new("fragment", watch.fragment),
        ];
        Some(("watch", attributes))
    }
}

fn transaction(txn: &pb::TxnRequest) -> Vec<KeyValue> {
    let (kind, first, lease): (_, &[u8], _) = match txn.success.first().and_then(|op| op.request.as_ref()) {
        Some(Request::RequestRange(range)) => ("range", &range.key, 0),
        Some(Request::RequestPut(put)) => ("put", &put.key, put.lease),
        Some(Request::RequestDeleteRange(delete)) => ("delete_range", &delete.key, 0),
        Some(Request::RequestTxn(_)) => ("txn", b"", 0),
        None => ("", b"", 0),
    };
    let mut operations = txn.success.iter().chain(&txn.failure);
    let is_read_only = operations.all(|op| matches!(op.request, Some(Request::RequestRange(_))));
    let count = |name, count: usize| KeyValue::new(name, count as i64);
    vec![
        key("compare_first_key", txn.compare.first().map_or(&[][..], |compare| &compare.key)),
        key("success_first_key", first),
        KeyValue::new("success_first_type", kind),
        KeyValue::new("success_first_lease", lease),
        count("compare_len", txn.compare.len()),
        count("success_len", txn.success.len()),
        count("failure_len", txn.failure.len()),
        KeyValue::new("read_only", is_read_only),
    ]
}
