//! Converts the requests in etcd's log to commands. Source: etcd's `raft_internal.proto`.

use bytes::Bytes;
use kelson_proto::etcdserverpb as pb;
use kelson_storage::command::Command;
use prost::Message;

use crate::convert;
use crate::status::ClientError;

/// etcd's `InternalRaftRequest`, without its header. The user in it does not matter, because auth is off.
#[derive(Clone, PartialEq, Message)]
struct InternalRaftRequest {
    #[prost(
        oneof = "Request",
        tags = "3, 4, 5, 6, 7, 8, 9, 10, 11, 1011, 1012, 1013, 1102, 1106, 1107, 1202, 1300, 1301, 1302"
    )]
    request: Option<Request>,
}

/// The requests that an adoption can apply or skip. All others change auth, or are of a later etcd.
#[derive(Clone, PartialEq, prost::Oneof)]
enum Request {
    #[prost(message, tag = "4")]
    Put(pb::PutRequest),
    #[prost(message, tag = "5")]
    DeleteRange(pb::DeleteRangeRequest),
    #[prost(message, tag = "6")]
    Txn(pb::TxnRequest),
    #[prost(message, tag = "7")]
    Compaction(pb::CompactionRequest),
    #[prost(message, tag = "8")]
    LeaseGrant(pb::LeaseGrantRequest),
    #[prost(message, tag = "9")]
    LeaseRevoke(pb::LeaseRevokeRequest),
    #[prost(message, tag = "10")]
    Alarm(pb::AlarmRequest),

    #[prost(bytes, tag = "3")]
    Range(Vec<u8>),
    #[prost(bytes, tag = "11")]
    LeaseCheckpoint(Vec<u8>),
    #[prost(bytes, tag = "1011")]
    AuthDisable(Vec<u8>),
    #[prost(bytes, tag = "1012")]
    Authenticate(Vec<u8>),
    #[prost(bytes, tag = "1013")]
    AuthStatus(Vec<u8>),
    #[prost(bytes, tag = "1102")]
    UserGet(Vec<u8>),
    #[prost(bytes, tag = "1106")]
    UserList(Vec<u8>),
    #[prost(bytes, tag = "1107")]
    RoleList(Vec<u8>),
    #[prost(bytes, tag = "1202")]
    RoleGet(Vec<u8>),
    #[prost(bytes, tag = "1300")]
    ClusterVersion(Vec<u8>),
    #[prost(bytes, tag = "1301")]
    MemberAttributes(Vec<u8>),
    #[prost(bytes, tag = "1302")]
    Downgrade(Vec<u8>),
}

/// A request to the v2 store, in which etcd 3.4 and 3.5 keep member attributes and the cluster version. Field 2
/// is the wrapped request, or the method of a bare one, whose other fields conflict with [`InternalRaftRequest`].
#[derive(Clone, PartialEq, Message)]
struct V2Request {
    #[prost(bytes = "bytes", optional, tag = "2")]
    method: Option<Bytes>,
}

/// Returns the command that has the effect of an entry; `None` if it has none on keys, leases and alarms. The error
/// completes the sentence "the entry ...".
pub(super) fn command_of(entry: Bytes) -> Result<Option<Command>, String> {
    let undecodable = |error| format!("cannot be decoded ({error})");
    if entry.is_empty()
        || V2Request::decode(entry.clone())
            .map_err(undecodable)?
            .method
            .is_some()
    {
        return Ok(None);
    }
    let request = InternalRaftRequest::decode(entry).map_err(undecodable)?.request;
    let request = request.ok_or("changes users or roles, or is of an unknown kind")?;
    to_command(request).map_err(|error| format!("is invalid ({error})"))
}

fn to_command(request: Request) -> Result<Option<Command>, ClientError> {
    Ok(Some(match request {
        Request::Put(put) => Command::Put(convert::put(put)?),
        Request::DeleteRange(delete) => Command::DeleteRange(convert::delete_range(delete)?),
        // etcd has checked the transaction against its own limit.
        Request::Txn(txn) => Command::Txn(convert::txn(txn, usize::MAX)?),
        Request::Compaction(compaction) => Command::Compact {
            revision: compaction.revision,
        },
        Request::LeaseGrant(grant) if grant.id != 0 => Command::LeaseGrant {
            id: grant.id,
            ttl: grant.ttl,
        },
        Request::LeaseRevoke(revoke) => Command::LeaseRevoke {
            id: revoke.id,
            expiry_term: None,
        },
        Request::Alarm(alarm) => Command::Alarm {
            action: convert::alarm_action(alarm.action)?,
            member: alarm.member_id,
            alarm: convert::alarm_kind(alarm.alarm)?,
        },
        _ => return Ok(None),
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_known_requests_without_effect_are_skipped() {
        let of = |bytes: &'static [u8]| command_of(Bytes::from_static(bytes));
        let header_and_revoke = b"\xa2\x06\x02\x08\x01\x4a\x02\x08\x07";
        assert_eq!(
            of(header_and_revoke),
            Ok(Some(Command::LeaseRevoke {
                id: 7,
                expiry_term: None
            }))
        );
        let (bare_v2, auth_status) = (b"\x08\x01\x12\x03PUT\x1a\x01/\x22\x01v\x28\x00", b"\xaa\x3f\x00");
        assert_eq!(
            [of(b""), of(bare_v2), of(auth_status)],
            [Ok(None), Ok(None), Ok(None)]
        );
        let (user_add, empty_put) = (b"\xe2\x44\x00", b"\x22\x00");
        assert!(of(user_add).unwrap_err().contains("users or roles"));
        assert!(of(empty_put).unwrap_err().contains("is invalid"));
        assert!(of(b"\xff").unwrap_err().contains("cannot be decoded"));
    }
}
