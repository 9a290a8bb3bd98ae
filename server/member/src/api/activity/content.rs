//! Describes a slow request by its keys, options and value sizes. It reads a fixed list of fields, none of
//! which is a value, a password or a token.
//!
//! Of a transaction, the description has only the first entries of each list. etcd's `start time`,
//! `request count` and `response count` have no counterpart in the log's line.

use bytes::Bytes;
use kelson_proto::{etcdserverpb as pb, v3electionpb as election, v3lockpb as lock};
use kelson_shared::base::key_text::range;
use prost::Message;

use crate::rpc::Rpc;

/// Most comparisons or operations that are shown of each list of a transaction.
const LISTED_MAX: usize = 2;

/// Describes the encoded request of a call to `rpc`; empty if it has nothing to show.
pub(super) fn describe(rpc: Rpc, wire: Bytes) -> String {
    fn with<M: Message + Default>(wire: Bytes, describe: impl Fn(&M) -> String) -> String {
        M::decode(wire).map(|request| describe(&request)).unwrap_or_default()
    }
    let lease = |id: i64| format!("lease:{id:x}");
    match rpc {
        Rpc::Range | Rpc::RangeStream => with(wire, get),
        Rpc::Put => with(wire, put),
        Rpc::DeleteRange => with(wire, delete),
        Rpc::Txn => with(wire, txn),
        Rpc::Compact => {
            with(wire, |request: &pb::CompactionRequest| format!("revision:{}", request.revision))
        }
        Rpc::LeaseRevoke => with(wire, |request: &pb::LeaseRevokeRequest| lease(request.id)),
        Rpc::LeaseTimeToLive => with(wire, |request: &pb::LeaseTimeToLiveRequest| lease(request.id)),
        Rpc::Lock => with(wire, |request: &lock::LockRequest| range(&request.name, &[])),
        Rpc::Unlock => with(wire, |request: &lock::UnlockRequest| range(&request.key, &[])),
        Rpc::Campaign => with(wire, |request: &election::CampaignRequest| range(&request.name, &[])),
        Rpc::Leader => with(wire, |request: &election::LeaderRequest| range(&request.name, &[])),
        Rpc::Proclaim => with(wire, |request: &election::ProclaimRequest| leader(request.leader.as_ref())),
        Rpc::Resign => with(wire, |request: &election::ResignRequest| leader(request.leader.as_ref())),
        _ => String::new(),
    }
}

fn leader(leader: Option<&election::LeaderKey>) -> String {
    leader.map(|leader| range(&leader.key, &[])).unwrap_or_default()
}

fn get(request: &pb::RangeRequest) -> String {
    let mut text = range(&request.key, &request.range_end);
    for (name, number) in [("limit", request.limit), ("revision", request.revision)] {
        if number != 0 {
            text += &format!(" {name}:{number}");
        }
    }
    if request.sort_target != 0 {
        text += &format!(" sort_target:{}", request.sort_target().as_str_name());
    }
    text + flag(request.serializable, " serializable:true")
        + flag(request.keys_only, " keys_only:true")
        + flag(request.count_only, " count_only:true")
}

fn put(request: &pb::PutRequest) -> String {
    format!("{} value_size:{}", range(&request.key, &[]), request.value.len())
        + flag(request.prev_kv, " prev_kv:true")
}

fn delete(request: &pb::DeleteRangeRequest) -> String {
    range(&request.key, &request.range_end) + flag(request.prev_kv, " prev_kv:true")
}

fn flag(is_set: bool, text: &str) -> &str {
    if is_set { text } else { "" }
}

fn txn(request: &pb::TxnRequest) -> String {
    let lists = [
        list("compare", &request.compare, |compare| range(&compare.key, &compare.range_end)),
        list("success", &request.success, operation),
        list("failure", &request.failure, operation),
    ];
    lists.into_iter().flatten().collect::<Vec<_>>().join(" ")
}

fn operation(operation: &pb::RequestOp) -> String {
    use pb::request_op::Request;
    match &operation.request {
        Some(Request::RequestRange(request)) => format!("get {}", get(request)),
        Some(Request::RequestPut(request)) => format!("put {}", put(request)),
        Some(Request::RequestDeleteRange(request)) => format!("delete {}", delete(request)),
        Some(Request::RequestTxn(nested)) => format!("txn size:{}", nested.encoded_len()),
        None => "none".to_owned(),
    }
}

fn list<T>(name: &str, items: &[T], describe: impl Fn(&T) -> String) -> Option<String> {
    let mut texts: Vec<String> = items.iter().take(LISTED_MAX).map(describe).collect();
    if items.len() > LISTED_MAX {
        texts.push(format!("{} more", items.len() - LISTED_MAX));
    }
    (!items.is_empty()).then(|| format!("{name}:[{}]", texts.join(", ")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_transaction_shows_its_first_keys_and_no_value() {
        let put = pb::RequestOp {
            request: Some(pb::request_op::Request::RequestPut(pb::PutRequest {
                key: "b\n".into(),
                value: "secret".into(),
                ..Default::default()
            })),
        };
        let request = pb::TxnRequest {
            compare: vec![pb::Compare {
                key: "a".into(),
                target_union: Some(pb::compare::TargetUnion::Value("secret".into())),
                ..Default::default()
            }],
            success: vec![put; 100],
            failure: Vec::new(),
        };
        assert_eq!(
            describe(Rpc::Txn, request.encode_to_vec().into()),
            r#"compare:[key:"a"] success:[put key:"b\x0a" value_size:6, put key:"b\x0a" value_size:6, 98 more]"#
        );
    }
}
