//! A FIFO queue of keys under a prefix, shared by locks and elections. Source: etcd `client/v3/concurrency`.
//!
//! Each waiter puts its own key under the prefix, attached to its lease. The oldest key is the owner; every
//! other waiter watches for the deletion of the key just before its own. The queue uses the KV, Watch and
//! Lease handlers, so it sees the same limits and responses as a client that runs the recipe itself.

use std::sync::Arc;

use bytes::{BufMut, Bytes, BytesMut};
use futures::{FutureExt, StreamExt};
use kelson_proto::etcdserverpb as pb;
use kelson_proto::mvccpb::KeyValue;
use prost::Message;

use crate::api::services::{ServiceContext, kv, lease};
use crate::rpc::errors::{ClientError, Code};
use crate::watch::WatchResponses;

/// TTL in seconds of the lease that is granted to who brings none. Source: etcd
/// `concurrency.defaultSessionTTL`.
const SESSION_TTL_SECONDS: i64 = 60;

/// One lease's place in one line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Place {
    /// `<name>/`: all places of the line.
    pub prefix: Bytes,
    /// `<name>/<lease in hexadecimal>`.
    pub key: Bytes,
    /// What the key is attached to.
    pub lease: i64,
}

impl Place {
    /// The place of `lease` in the line `name`; without a lease, one is granted.
    pub(crate) async fn of(context: &ServiceContext, name: &[u8], lease: i64) -> Result<Self, ClientError> {
        let lease = if lease == 0 {
            let request = pb::LeaseGrantRequest {
                id: 0,
                ttl: SESSION_TTL_SECONDS,
            };
            lease::grant(context, request).await?.id
        } else {
            lease
        };
        let prefix = prefix_of(name);
        let mut key = BytesMut::from(&prefix[..]);
        key.put_slice(hexadecimal(lease).as_bytes());
        Ok(Self {
            prefix,
            key: key.freeze(),
            lease,
        })
    }

    /// Takes over the key `own` of an earlier call, and returns the revision of its last change. It returns
    /// `None` if the key is gone.
    ///
    /// That call may have left, and its member may have yet to withdraw it. Writing the key again voids that
    /// withdrawal, which would otherwise take away a lock that the client holds. A key that never had to wait
    /// has no withdrawal, and stays unchanged as in etcd.
    async fn take_over(
        &self,
        context: &ServiceContext,
        own: &KeyValue,
        value: Option<Bytes>,
    ) -> Result<Option<i64>, ClientError> {
        let value = value.unwrap_or_else(|| own.value.clone());
        let at_creation = pb::RangeRequest {
            revision: own.create_revision,
            ..oldest(&self.prefix)
        };
        // The read fails after a compaction.
        if own.value == value
            && let Ok(read) = kv::range(context, at_creation).await
            && read
                .kvs
                .first()
                .map(pair)
                .transpose()?
                .is_some_and(|first| first.key == self.key)
        {
            return Ok(Some(own.mod_revision));
        }
        let rewrite = pb::TxnRequest {
            compare: vec![created_at(&self.key, own.create_revision)],
            success: vec![self.put(value)],
            failure: Vec::new(),
        };
        let written = kv::txn(context, rewrite).await?;
        Ok(written.succeeded.then(|| revision_of(written.header.as_ref())))
    }

    /// Writes the key.
    pub(crate) fn put(&self, value: Bytes) -> pb::RequestOp {
        put_op(self.key.clone(), value, self.lease)
    }
}

/// `<name>/`.
pub(super) fn prefix_of(name: &[u8]) -> Bytes {
    let mut prefix = BytesMut::with_capacity(name.len() + 1);
    prefix.put_slice(name);
    prefix.put_u8(b'/');
    prefix.freeze()
}

/// As Go prints a signed number with `%x`.
fn hexadecimal(lease: i64) -> String {
    let sign = if lease < 0 { "-" } else { "" };
    format!("{sign}{:x}", lease.unsigned_abs())
}

/// The end of the range of all keys with this prefix; a prefix from [`prefix_of`] ends with a slash.
fn end_of(prefix: &Bytes) -> Bytes {
    let mut end = BytesMut::from(&prefix[..]);
    if let Some(last) = end.last_mut() {
        *last += 1;
    }
    end.freeze()
}

/// "`key` was created at this revision"; 0: it does not exist.
pub(super) fn created_at(key: &Bytes, revision: i64) -> pb::Compare {
    pb::Compare {
        key: key.clone(),
        result: pb::compare::CompareResult::Equal.into(),
        target: pb::compare::CompareTarget::Create.into(),
        target_union: Some(pb::compare::TargetUnion::CreateRevision(revision)),
        range_end: Bytes::new(),
    }
}

pub(super) fn put_op(key: Bytes, value: Bytes, lease: i64) -> pb::RequestOp {
    pb::RequestOp {
        request: Some(pb::request_op::Request::RequestPut(pb::PutRequest {
            key,
            value,
            lease,
            ..Default::default()
        })),
    }
}

pub(super) fn range_op(range: pb::RangeRequest) -> pb::RequestOp {
    pb::RequestOp {
        request: Some(pb::request_op::Request::RequestRange(range)),
    }
}

pub(super) fn delete_op(key: Bytes) -> pb::RequestOp {
    pb::RequestOp {
        request: Some(pb::request_op::Request::RequestDeleteRange(
            pb::DeleteRangeRequest {
                key,
                ..Default::default()
            },
        )),
    }
}

/// The place of a caller that waits. Dropped before [`Waiter::has_turn`], whatever the reason, it withdraws.
pub(super) struct Waiter {
    context: Arc<ServiceContext>,
    /// Its key, and the revision of that key's last change.
    place: Option<(Bytes, i64)>,
}

impl Waiter {
    fn new(context: &Arc<ServiceContext>, place: &Place, written_at: i64) -> Self {
        Self {
            context: context.clone(),
            place: Some((place.key.clone(), written_at)),
        }
    }

    pub(super) fn has_turn(mut self) {
        self.place = None;
    }
}

impl Drop for Waiter {
    /// Deletes the key, unless a later call has [taken it over](Place::take_over).
    fn drop(&mut self) {
        let Some((key, written_at)) = self.place.take() else {
            return;
        };
        let is_unchanged = pb::Compare {
            target: pb::compare::CompareTarget::Mod.into(),
            target_union: Some(pb::compare::TargetUnion::ModRevision(written_at)),
            ..created_at(&key, 0)
        };
        let withdrawal = pb::TxnRequest {
            compare: vec![is_unchanged],
            success: vec![delete_op(key)],
            failure: Vec::new(),
        };
        let context = self.context.for_cleanup();
        self.context.tasks.spawn(async move {
            if let Err(error) = kv::txn(&context, withdrawal).await {
                tracing::warn!(%error, "failed to delete a waiter's key; it remains until its lease ends");
            }
        });
    }
}

/// A caller's key in its line.
pub(super) struct Entry {
    /// The header of the transaction that wrote or found the key.
    pub header: Option<pb::ResponseHeader>,
    /// The revision at which the key was created.
    pub since: i64,
    /// `None` if the key was the oldest then.
    pub waiter: Option<Waiter>,
}

/// Writes the key of `place`, or takes it over if it exists. Without a `value`, it keeps the one that it has.
pub(super) async fn enter(
    context: &Arc<ServiceContext>,
    place: &Place,
    value: Option<Bytes>,
) -> Result<Entry, ClientError> {
    loop {
        let read_owner = || range_op(oldest(&place.prefix));
        let request = pb::TxnRequest {
            compare: vec![created_at(&place.key, 0)],
            success: vec![place.put(value.clone().unwrap_or_default()), read_owner()],
            failure: vec![range_op(single(&place.key)), read_owner()],
        };
        let entered = kv::txn(context, request).await?;
        let revision = revision_of(entered.header.as_ref());
        let (since, written_at) = match pairs_read(&entered, 0).first().map(pair).transpose()? {
            None => (revision, revision),
            Some(own) => match place.take_over(context, &own, value.clone()).await? {
                Some(written_at) => (own.create_revision, written_at),
                None => continue,
            },
        };
        let owner = pairs_read(&entered, 1).first().map(pair).transpose()?;
        let waits = owner.is_some_and(|owner| owner.create_revision != since);
        return Ok(Entry {
            header: entered.header,
            since,
            waiter: waits.then(|| Waiter::new(context, place, written_at)),
        });
    }
}

/// Reads one key.
pub(super) fn single(key: &Bytes) -> pb::RangeRequest {
    pb::RangeRequest {
        key: key.clone(),
        ..Default::default()
    }
}

/// Reads the oldest key below `prefix`.
pub(super) fn oldest(prefix: &Bytes) -> pb::RangeRequest {
    pb::RangeRequest {
        key: prefix.clone(),
        range_end: end_of(prefix),
        limit: 1,
        sort_order: pb::range_request::SortOrder::Ascend.into(),
        sort_target: pb::range_request::SortTarget::Create.into(),
        ..Default::default()
    }
}

/// Waits until no key below `prefix` is left that was created before `revision`.
pub(super) async fn wait_for_turn(
    context: &ServiceContext,
    prefix: &Bytes,
    revision: i64,
) -> Result<(), ClientError> {
    loop {
        let newest_before = pb::RangeRequest {
            max_create_revision: revision - 1,
            sort_order: pb::range_request::SortOrder::Descend.into(),
            ..oldest(prefix)
        };
        let read = kv::range(context, newest_before).await?;
        let Some(predecessor) = read.kvs.first() else {
            return Ok(());
        };
        let key = pair(predecessor)?.key;
        let after = read.header.map_or(0, |header| header.revision) + 1;
        wait_for_deletion(context, key, after).await?;
    }
}

/// Waits until `key` is deleted at or after revision `from`. May return early: the caller looks again.
async fn wait_for_deletion(context: &ServiceContext, key: Bytes, from: i64) -> Result<(), ClientError> {
    let mut responses = watch_from(
        context,
        pb::WatchCreateRequest {
            key,
            start_revision: from,
            filters: vec![pb::watch_create_request::FilterType::Noput.into()],
            ..Default::default()
        },
    )?;
    while let Some(response) = responses.next().await {
        if !response.events.is_empty() || response.canceled {
            return Ok(());
        }
    }
    Err(ClientError::Stopped)
}

/// Watches all keys below `prefix` for puts, from revision `from` on.
pub(super) fn watch_puts_below(
    context: &ServiceContext,
    prefix: &Bytes,
    from: i64,
) -> Result<WatchResponses, ClientError> {
    watch_from(
        context,
        pb::WatchCreateRequest {
            key: prefix.clone(),
            range_end: end_of(prefix),
            start_revision: from,
            filters: vec![pb::watch_create_request::FilterType::Nodelete.into()],
            ..Default::default()
        },
    )
}

/// Watches as `create` says, on a stream of its own and with the caller's permissions.
pub(super) fn watch_from(
    context: &ServiceContext,
    create: pb::WatchCreateRequest,
) -> Result<WatchResponses, ClientError> {
    let (requests, responses) = context.watch_hub.open_stream().split();
    let user = context.actor().cloned();
    // A new stream has room for a request, so this does not wait.
    match requests.create_as(user, create).now_or_never() {
        Some(Ok(())) => Ok(responses),
        _ => Err(ClientError::Stopped),
    }
}

/// Decodes a pair of a reply.
pub(super) fn pair(encoded: &Bytes) -> Result<KeyValue, ClientError> {
    KeyValue::decode(encoded.clone()).map_err(|error| {
        tracing::error!(%error, "failed to decode a key-value pair of a response");
        ClientError::other(Code::Internal, "etcdserver: unreadable key-value pair")
    })
}

/// The pairs that operation `index` of a transaction read.
pub(super) fn pairs_read(txn: &pb::TxnResponse, index: usize) -> &[Bytes] {
    use pb::response_op::Response;
    match txn.responses.get(index).and_then(|op| op.response.as_ref()) {
        Some(Response::ResponseRange(range)) => &range.kvs,
        _ => &[],
    }
}

/// The revision in a header.
pub(super) fn revision_of(header: Option<&pb::ResponseHeader>) -> i64 {
    header.map_or(0, |header| header.revision)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lease_ids_print_as_in_go() {
        assert_eq!(hexadecimal(0x1234_abcd), "1234abcd");
        assert_eq!(hexadecimal(-255), "-ff");
        assert_eq!(hexadecimal(i64::MIN), "-8000000000000000");
    }

    #[test]
    fn range_below_a_prefix_ends_behind_it() {
        let prefix = prefix_of(b"lock");
        assert_eq!(prefix, "lock/");
        assert_eq!(end_of(&prefix), "lock0");
    }
}
