//! [`Targets`]: what a request names, for its line in the audit log.

use std::any::Any;

use kelson_proto::etcdserverpb as pb;
use kelson_proto::{v3electionpb as election, v3lockpb as lock};
use kelson_storage::member::MemberRecord;
use serde_json::{Value, json};

/// Bytes of a key or name that are logged. A longer one ends in `\...`, which no escaped key does.
const TEXT_BYTES_MAX: usize = 1024;

/// Bytes of one line's targets. Further ones are only counted.
const LIST_BYTES_MAX: usize = 128 * 1024;

/// Bytes of a target besides its texts.
const TARGET_BYTES: usize = 48;

/// A bounded list of JSON objects.
#[derive(Default)]
pub(super) struct Targets {
    pub listed: Vec<Value>,
    pub omitted: usize,
    bytes: usize,
}

/// Returns `bytes` as printable ASCII, with `\xNN` and the like for all else.
pub(super) fn escape(bytes: &[u8]) -> String {
    match bytes.split_at_checked(TEXT_BYTES_MAX) {
        Some((start, [_, ..])) => format!("{}\\...", start.escape_ascii()),
        _ => bytes.escape_ascii().to_string(),
    }
}

impl Targets {
    /// Lists the targets of a request message. One of another type has none.
    pub(crate) fn of(request: &dyn Any) -> Self {
        let mut targets = Self::default();
        macro_rules! by_type {
            ($($type:ty, $name:ident => $list:expr;)*) => {
                $(if let Some($name) = request.downcast_ref::<$type>() { $list; })*
            };
        }
        by_type! {
            pb::RangeRequest, range => targets.keys("get", &range.key, &range.range_end);
            pb::PutRequest, put => targets.put(put);
            pb::DeleteRangeRequest, delete => targets.keys("delete", &delete.key, &delete.range_end);
            pb::TxnRequest, txn => targets.txn(txn);
            pb::WatchCreateRequest, watch => targets.keys("watch", &watch.key, &watch.range_end);
            pb::LeaseGrantRequest, lease => targets.id("lease", lease.id.cast_unsigned());
            pb::LeaseRevokeRequest, lease => targets.id("lease", lease.id.cast_unsigned());
            pb::LeaseKeepAliveRequest, lease => targets.id("lease", lease.id.cast_unsigned());
            pb::LeaseTimeToLiveRequest, lease => targets.id("lease", lease.id.cast_unsigned());
            pb::MoveLeaderRequest, member => targets.id("member", member.target_id);
            lock::LockRequest, lock => targets.keys("lock", &lock.name, &[]);
            lock::UnlockRequest, lock => targets.keys("delete", &lock.key, &[]);
            election::CampaignRequest, campaign => targets.keys("campaign", &campaign.name, &[]);
            election::LeaderRequest, leader => targets.keys("get", &leader.name, &[]);
            election::ProclaimRequest, proclaim => targets.leader("put", proclaim.leader.as_ref());
            election::ResignRequest, resign => targets.leader("delete", resign.leader.as_ref());
            pb::AuthenticateRequest, login => targets.names(&login.name, "");
            pb::AuthUserAddRequest, user => targets.names(&user.name, "");
            pb::AuthUserGetRequest, user => targets.names(&user.name, "");
            pb::AuthUserDeleteRequest, user => targets.names(&user.name, "");
            pb::AuthUserChangePasswordRequest, user => targets.names(&user.name, "");
            pb::AuthUserGrantRoleRequest, grant => targets.names(&grant.user, &grant.role);
            pb::AuthUserRevokeRoleRequest, revoke => targets.names(&revoke.name, &revoke.role);
            pb::AuthRoleAddRequest, role => targets.names("", &role.name);
            pb::AuthRoleGetRequest, role => targets.names("", &role.role);
            pb::AuthRoleDeleteRequest, role => targets.names("", &role.role);
            pb::AuthRoleGrantPermissionRequest, grant => targets.grant(grant);
            pb::AuthRoleRevokePermissionRequest, revoke => {
                targets.names("", &revoke.role);
                targets.keys("revoke", &revoke.key, &revoke.range_end)
            };
        }
        targets
    }

    /// Adds the member of a request that changes the membership, once for each peer URL: those that the
    /// request sets, or else those that the member has in `members`.
    pub(crate) fn add_membership_change(
        &mut self,
        request: &dyn Any,
        members: impl FnOnce() -> Vec<MemberRecord>,
    ) {
        let present = |id| {
            let member = members().into_iter().find(|member| member.id == id);
            member.map(|member| member.peer_urls).unwrap_or_default()
        };
        if let Some(add) = request.downcast_ref::<pb::MemberAddRequest>() {
            self.member(0, &add.peer_ur_ls);
        } else if let Some(update) = request.downcast_ref::<pb::MemberUpdateRequest>() {
            self.member(update.id, &update.peer_ur_ls);
        } else if let Some(remove) = request.downcast_ref::<pb::MemberRemoveRequest>() {
            self.member(remove.id, &present(remove.id));
        } else if let Some(promote) = request.downcast_ref::<pb::MemberPromoteRequest>() {
            self.member(promote.id, &present(promote.id));
        }
    }

    /// `id` is 0 for a member that has none yet.
    fn member(&mut self, id: u64, peer_urls: &[String]) {
        if peer_urls.is_empty() {
            self.id("member", id);
        }
        let id = if id == 0 { String::new() } else { format!("{id:x}") };
        for url in peer_urls {
            self.add(&[("member", id.as_bytes()), ("peer_url", url.as_bytes())]);
        }
    }

    /// Adds an object with those of `fields` that are not empty.
    fn add(&mut self, fields: &[(&str, &[u8])]) {
        if self.bytes >= LIST_BYTES_MAX {
            self.omitted += 1;
            return;
        }
        let mut target = json!({});
        for (name, bytes) in fields.iter().filter(|(_, bytes)| !bytes.is_empty()) {
            let text = escape(bytes);
            self.bytes += text.len();
            target[name] = text.into();
        }
        self.bytes += TARGET_BYTES;
        self.listed.push(target);
    }

    fn keys(&mut self, operation: &str, key: &[u8], range_end: &[u8]) {
        self.add(&[("op", operation.as_bytes()), ("key", key), ("range_end", range_end)]);
    }

    fn id(&mut self, name: &str, id: u64) {
        if id != 0 {
            self.add(&[(name, format!("{id:x}").as_bytes())]);
        }
    }

    fn names(&mut self, user: &str, role: &str) {
        self.add(&[("user", user.as_bytes()), ("role", role.as_bytes())]);
    }

    fn put(&mut self, put: &pb::PutRequest) {
        self.keys("put", &put.key, &[]);
        self.id("lease", put.lease.cast_unsigned());
    }

    fn leader(&mut self, operation: &str, leader: Option<&election::LeaderKey>) {
        self.keys(operation, leader.map_or(&[], |leader| &leader.key), &[]);
    }

    fn grant(&mut self, grant: &pb::AuthRoleGrantPermissionRequest) {
        self.names("", &grant.name);
        if let Some(permission) = &grant.perm {
            let operation = format!("grant {}", permission.perm_type().as_str_name().to_lowercase());
            self.keys(&operation, &permission.key, &permission.range_end);
        }
    }

    fn txn(&mut self, txn: &pb::TxnRequest) {
        use pb::request_op::Request;
        for compare in &txn.compare {
            self.keys("compare", &compare.key, &compare.range_end);
        }
        for operation in txn.success.iter().chain(&txn.failure) {
            match &operation.request {
                Some(Request::RequestRange(range)) => self.keys("get", &range.key, &range.range_end),
                Some(Request::RequestPut(put)) => self.put(put),
                Some(Request::RequestDeleteRange(delete)) => {
                    self.keys("delete", &delete.key, &delete.range_end)
                }
                Some(Request::RequestTxn(nested)) => self.txn(nested),
                None => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_keys_are_cut_and_a_long_list_is_counted() {
        let compare = pb::Compare { key: vec![b'k'; 2000].into(), ..Default::default() };
        let targets = Targets::of(&pb::TxnRequest { compare: vec![compare; 1000], ..Default::default() });
        assert_eq!(targets.listed[0]["key"], "k".repeat(TEXT_BYTES_MAX) + "\\...");
        assert_eq!((targets.listed.len(), targets.omitted), (122, 878));
    }
}
