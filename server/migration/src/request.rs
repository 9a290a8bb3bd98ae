//! Converts the requests in etcd's log to commands. Source: etcd's `raft_internal.proto`.

use bytes::Bytes;
use kelson_proto::etcdserverpb as pb;
use kelson_shared::rpc::convert;
use kelson_shared::rpc::convert::auth::{IntoChange, has_password, hashed_password};
use kelson_shared::rpc::errors::ClientError;
use kelson_storage::auth::{Actor, AuthChange, ROOT};
use kelson_storage::command::{AlarmKind, Command, Put, Txn, TxnOp};
use kelson_storage::store::StoreReader;
use prost::Message;

/// etcd's `InternalRaftRequest`.
#[derive(Clone, PartialEq, Message)]
struct InternalRaftRequest {
    #[prost(message, optional, tag = "100")]
    header: Option<RequestHeader>,
    #[prost(
        oneof = "Request",
        tags = "3, 4, 5, 6, 7, 8, 9, 10, 11, 1000, 1011, 1012, 1013, 1100, 1101, 1102, 1103, 1104, 1105, 1106, 1107, 1200, 1201, 1202, 1203, 1204, 1300, 1301, 1302"
    )]
    request: Option<Request>,
}

/// etcd's `RequestHeader`. The revision is 0 for an anonymous request.
#[derive(Clone, PartialEq, Message)]
struct RequestHeader {
    #[prost(string, tag = "2")]
    username: String,
    #[prost(uint64, tag = "3")]
    auth_revision: u64,
}

/// The requests that an adoption can apply or skip. All others are of a later etcd.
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
    #[prost(message, tag = "1000")]
    Enable(pb::AuthEnableRequest),
    #[prost(message, tag = "1011")]
    Disable(pb::AuthDisableRequest),
    #[prost(message, tag = "1100")]
    UserAdd(pb::AuthUserAddRequest),
    #[prost(message, tag = "1101")]
    UserDelete(pb::AuthUserDeleteRequest),
    #[prost(message, tag = "1103")]
    UserChangePassword(pb::AuthUserChangePasswordRequest),
    #[prost(message, tag = "1104")]
    UserGrantRole(pb::AuthUserGrantRoleRequest),
    #[prost(message, tag = "1105")]
    UserRevokeRole(pb::AuthUserRevokeRoleRequest),
    #[prost(message, tag = "1200")]
    RoleAdd(pb::AuthRoleAddRequest),
    #[prost(message, tag = "1201")]
    RoleDelete(pb::AuthRoleDeleteRequest),
    #[prost(message, tag = "1203")]
    RoleGrantPermission(pb::AuthRoleGrantPermissionRequest),
    #[prost(message, tag = "1204")]
    RoleRevokePermission(pb::AuthRoleRevokePermissionRequest),

    #[prost(bytes, tag = "3")]
    Range(Vec<u8>),
    #[prost(bytes, tag = "11")]
    LeaseCheckpoint(Vec<u8>),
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

/// A request to the v2 store, in which etcd 3.4 and 3.5 keep member attributes and the cluster version. Field
/// 2 is the wrapped request, or the method of a bare one, whose other fields conflict with
/// [`InternalRaftRequest`].
#[derive(Clone, PartialEq, Message)]
struct V2Request {
    #[prost(bytes = "bytes", optional, tag = "2")]
    method: Option<Bytes>,
}

/// A request in etcd's log. etcd checks permissions at apply, so the log holds denied requests too.
#[derive(Debug, PartialEq)]
pub(super) struct Logged {
    /// The command with the same effect.
    pub command: Command,
    /// Who sent it, at which auth revision.
    sender: Option<Actor>,
}

/// Why the log does not tell what etcd has done with an entry. The text completes the sentence "the entry
/// ...".
#[derive(Debug)]
pub enum Doubt {
    /// If it had any effect, it changed keys, so a comparison of the events shows that.
    Keys(&'static str),
    /// Likewise, for a transaction that only older releases permit. It has the command for those.
    Txn(Box<Command>),
    /// It may have changed something else.
    Other(String),
}

impl Doubt {
    pub fn text(&self) -> &str {
        match self {
            Self::Keys(text) => text,
            Self::Txn(_) => "is a transaction that only some releases of etcd permit",
            Self::Other(text) => text,
        }
    }
}

/// etcd 3.4 and 3.5 check no permission from the raising of a NOSPACE alarm until their next restart, which
/// the log does not show. Source: `applierV3backend.Alarm` in their `etcdserver/apply.go`.
const UNCHECKED: &str = "lacks a permission, which etcd 3.4 and 3.5 may not check during a NOSPACE alarm";

impl Logged {
    /// Returns the command to apply to `store`; `None` if etcd has denied it.
    pub(crate) fn if_permitted(
        self,
        store: &StoreReader,
        is_before_3_6: bool,
    ) -> Result<Option<Command>, Doubt> {
        let auth = store.auth();
        if !auth.is_enabled() {
            return Ok(Some(self.command));
        }
        // etcd voids credentials with every auth change, but only where it checks a key.
        let is_current = self.sender.as_ref().is_some_and(|sender| sender.revision >= auth.revision());
        let sender = self.sender.map(|sender| Actor::named(sender.name));
        let is_allowed = store.authorize(sender.as_ref(), &self.command).is_ok();
        let is_permitted = match &self.command {
            Command::Txn(txn)
                if is_current
                    && !is_allowed
                    && store.authorize(sender.as_ref(), &always_checked(txn)).is_ok() =>
            {
                return Err(Doubt::Txn(Box::new(as_root(self.command))));
            }
            Command::Put(_) | Command::DeleteRange(_) | Command::Txn(_) => is_current && is_allowed,
            Command::LeaseGrant { .. } => true,
            Command::LeaseRevoke { id, .. } if store.lease_keys(*id).is_none_or(|keys| keys.is_empty()) => {
                true
            }
            Command::LeaseRevoke { .. } if !is_current && auth.check_root(sender.as_ref()).is_ok() => {
                return Err(Doubt::Keys("is a revocation that only some releases of etcd permit"));
            }
            Command::LeaseRevoke { .. } => is_current && is_allowed,
            _ => is_allowed,
        };
        if !is_permitted
            && is_before_3_6
            && store.alarms().iter().any(|(_, kind)| *kind == AlarmKind::NoSpace)
        {
            return match self.command {
                // The alarm refuses it in any case.
                Command::Put(_) => Ok(None),
                Command::DeleteRange(_) | Command::Txn(_) | Command::LeaseRevoke { .. } => {
                    Err(Doubt::Keys(UNCHECKED))
                }
                _ => Err(Doubt::Other(UNCHECKED.to_owned())),
            };
        }
        Ok(is_permitted.then(|| as_root(self.command)))
    }
}

fn as_root(command: Command) -> Command {
    Command::AsUser { actor: Actor::named(ROOT), command: Box::new(command) }
}

/// Returns the part of `txn` whose permissions every release of etcd checks. Older ones skip nested
/// transactions, and the leases and previous values of puts. Source: `checkTxnReqsPermission` in etcd 3.5.21.
fn always_checked(txn: &Txn) -> Command {
    let part = |operations: &[TxnOp]| {
        let checked = operations.iter().filter_map(|operation| match operation {
            TxnOp::Txn(_) => None,
            TxnOp::Put(put) => Some(TxnOp::Put(Put { key: put.key.clone(), ..Put::default() })),
            other => Some(other.clone()),
        });
        checked.collect()
    };
    Command::Txn(Txn {
        compares: txn.compares.clone(),
        success: part(&txn.success),
        failure: part(&txn.failure),
    })
}

/// Decodes an entry; `None` if it has no effect on keys, leases, alarms, users and roles. The error completes
/// the sentence "the entry ...".
pub(super) fn request_of(entry: Bytes) -> Result<Option<Logged>, String> {
    let undecodable = |error| format!("cannot be decoded ({error})");
    if entry.is_empty() || V2Request::decode(entry.clone()).map_err(undecodable)?.method.is_some() {
        return Ok(None);
    }
    let InternalRaftRequest { header, request } = InternalRaftRequest::decode(entry).map_err(undecodable)?;
    let sender = header
        .filter(|header| header.auth_revision != 0)
        .map(|header| Actor { name: header.username.into(), revision: header.auth_revision });
    let command = match request.ok_or("is of an unknown kind")? {
        // etcd 3.4 logs passwords in plain text, and hashes them at apply.
        Request::UserAdd(add) if has_password(&add) && add.hashed_password.is_empty() => {
            return Err("adds a user with a password that is not hashed".to_owned());
        }
        Request::UserChangePassword(change) if !change.password.is_empty() => {
            return Err("sets a password that is not hashed".to_owned());
        }
        request => to_command(request).map_err(|error| format!("is invalid ({error})"))?,
    };
    Ok(command.map(|command| Logged { command, sender }))
}

/// Returns the change that a request makes; `None` if it is of another kind, or if etcd rejects it at apply.
fn to_change(request: Request) -> Option<AuthChange> {
    match request {
        Request::Enable(_) => Some(AuthChange::Enable { token_key: None }),
        Request::UserAdd(add) => Some(AuthChange::UserAdd {
            hash: if has_password(&add) { Some(hashed_password(&add.hashed_password).ok()?) } else { None },
            user: add.name,
        }),
        Request::UserChangePassword(change) => Some(AuthChange::UserChangePassword {
            hash: hashed_password(&change.hashed_password).ok()?,
            user: change.name,
        }),
        Request::Disable(request) => request.into_change().ok(),
        Request::UserDelete(request) => request.into_change().ok(),
        Request::UserGrantRole(request) => request.into_change().ok(),
        Request::UserRevokeRole(request) => request.into_change().ok(),
        Request::RoleAdd(request) => request.into_change().ok(),
        Request::RoleDelete(request) => request.into_change().ok(),
        Request::RoleGrantPermission(request) => request.into_change().ok(),
        Request::RoleRevokePermission(request) => request.into_change().ok(),
        _ => None,
    }
}

fn to_command(request: Request) -> Result<Option<Command>, ClientError> {
    Ok(Some(match request {
        Request::Put(put) => Command::Put(convert::put(put)?),
        Request::DeleteRange(delete) => Command::DeleteRange(convert::delete_range(delete)?),
        // etcd has checked the transaction against its own limit.
        Request::Txn(txn) => Command::Txn(convert::txn(txn, usize::MAX)?),
        Request::Compaction(compaction) => Command::Compact { revision: compaction.revision },
        Request::LeaseGrant(grant) if grant.id != 0 => Command::LeaseGrant { id: grant.id, ttl: grant.ttl },
        Request::LeaseRevoke(revoke) => Command::LeaseRevoke { id: revoke.id, expiry_term: None },
        Request::Alarm(alarm) => Command::Alarm {
            action: convert::alarm_action(alarm.action)?,
            member: alarm.member_id,
            alarm: convert::alarm_kind(alarm.alarm)?,
        },
        other => return Ok(to_change(other).map(|change| Command::Auth(Box::new(change)))),
    }))
}

#[cfg(test)]
mod tests {
    use kelson_storage::auth::Secret;

    use super::*;

    /// etcd commits after each auth change, so only a crash between its fsync and its apply leaves one in the
    /// tail.
    #[test]
    fn an_auth_change_keeps_its_sender_and_its_hash() {
        let header = b"\xa2\x06\x08\x12\x04root\x18\x05";
        let user_add = b"\xe2\x44\x09\x0a\x01u\x22\x04aA==";
        let change = AuthChange::UserAdd { user: "u".into(), hash: Some(Secret::new(b"h")) };
        let logged = Logged {
            command: Command::Auth(Box::new(change)),
            sender: Some(Actor { name: "root".into(), revision: 5 }),
        };
        assert_eq!(request_of([&header[..], user_add].concat().into()), Ok(Some(logged)));
    }

    #[test]
    fn only_known_requests_without_effect_are_skipped() {
        let of = |bytes: &'static [u8]| {
            request_of(Bytes::from_static(bytes)).map(|logged| logged.map(|logged| logged.command))
        };
        let header_and_revoke = b"\xa2\x06\x02\x08\x01\x4a\x02\x08\x07";
        assert_eq!(of(header_and_revoke), Ok(Some(Command::LeaseRevoke { id: 7, expiry_term: None })));
        let (bare_v2, auth_status) = (b"\x08\x01\x12\x03PUT\x1a\x01/\x22\x01v\x28\x00", b"\xaa\x3f\x00");
        assert_eq!([of(b""), of(bare_v2), of(auth_status)], [Ok(None), Ok(None), Ok(None)]);
        let (user_add, empty_put) = (b"\xe2\x44\x00", b"\x22\x00");
        assert!(of(user_add).unwrap_err().contains("not hashed"));
        assert!(of(empty_put).unwrap_err().contains("is invalid"));
        assert!(of(b"\xff").unwrap_err().contains("cannot be decoded"));
    }
}
