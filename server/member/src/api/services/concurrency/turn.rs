//! [`take`]: queues a caller of Lock or Campaign, and withdraws it if it leaves.
//!
//! All calls of one lease share a key, and a withdrawal can commit long after its call has left. It must not
//! take away the place or the lock of another call. So a withdrawal deletes the key only as its own call has
//! written it, and a call claims a key that another has written by writing it again.

use std::time::Duration;

use bytes::Bytes;
use kelson_proto::etcdserverpb as pb;
use kelson_proto::mvccpb::KeyValue;
use kelson_shared::rpc::errors::{ClientError, Code};

use super::wait_queue::{
    self, Place, created_at, delete_op, oldest, pair, pairs_read, range_op, revision_of, single,
};
use crate::api::services::{Call, kv};

/// How often a withdrawal is tried while the member has no leader, and the pause after each attempt.
const WITHDRAWAL_ATTEMPTS: u32 = 60;
const WITHDRAWAL_PAUSE: Duration = Duration::from_secs(1);

/// A caller's key has become the oldest of its line.
pub(super) struct Turn {
    /// The revision at which the key was created.
    pub since: i64,
    /// The header of the transaction that wrote or found the key.
    pub entered: Option<pb::ResponseHeader>,
    /// The header of the read that followed a wait.
    pub confirmed: Option<pb::ResponseHeader>,
}

/// Waits until it is the turn of `place`. Without a `value`, an existing key keeps its own.
pub(super) async fn take(call: &Call, place: &Place, value: Option<Bytes>) -> Result<Turn, ClientError> {
    let mut has_lost_claim = false;
    loop {
        let request = pb::TxnRequest {
            compare: vec![created_at(&place.key, 0)],
            success: vec![place.put(value.clone().unwrap_or_default()), read_owner(place)],
            failure: vec![range_op(single(&place.key)), read_owner(place)],
        };
        let mut entered = kv::txn(call, request).await?;
        let found = first(pairs_read(&entered, 0))?;
        let since = (found.as_ref()).map_or(revision_of(entered.header.as_ref()), |own| own.create_revision);
        let mut waiter = None;
        if let Some(own) = found {
            let new_value = value.clone().filter(|value| *value != own.value);
            if new_value.is_some()
                || must_wait(&entered, since)?
                || may_have_waited(call, place, own.mod_revision).await
            {
                let (own_call, place) = (call.clone(), place.clone());
                // The first claim requires an unchanged key, so that it cannot displace a later call if it
                // commits late. Of several simultaneous calls, only one finds the key unchanged. Their second
                // claims require only that the key exists, or N calls would need N rounds.
                let condition = match has_lost_claim {
                    false => written_at(&place, own.mod_revision),
                    true => created_at(&place.key, since),
                };
                // The claim voids the earlier withdrawals, so it needs its own even if the caller leaves now.
                let claiming = call.tasks.spawn(async move {
                    let claimed = claim(&own_call, &place, condition, new_value).await?;
                    let waiter = Waiter::after(&own_call, &place, since, &claimed)?;
                    Ok::<_, ClientError>((claimed, waiter))
                });
                (entered, waiter) = claiming.await.map_err(|_stopping| ClientError::Stopped)??;
                if !entered.succeeded {
                    // Another call's withdrawal or claim came first.
                    has_lost_claim = true;
                    continue;
                }
            }
        } else {
            waiter = Waiter::after(call, place, since, &entered)?;
        }
        let confirmed = match waiter {
            Some(waiter) => wait(waiter, since).await?,
            None => None,
        };
        return Ok(Turn { since, entered: entered.header, confirmed });
    }
}

/// Waits with the key that was created at revision `since`. Returns the header of the read that confirms its
/// turn.
async fn wait(mut waiter: Waiter, since: i64) -> Result<Option<pb::ResponseHeader>, ClientError> {
    let (call, place) = (&waiter.call, &waiter.place);
    wait_queue::wait_for_turn(call, &place.prefix, since).await?;
    let read = kv::range(call, single(&place.key)).await?;
    let exists = match first(&read.kvs)?.filter(|own| own.create_revision == since) {
        // Another call has claimed the key meanwhile, and may still withdraw it. The key has its turn and
        // keeps its value, so this claim harms no later call.
        Some(own) if own.mod_revision != waiter.written => {
            claim(call, place, created_at(&place.key, since), None).await?.succeeded
        }
        own => own.is_some(),
    };
    waiter.is_done = true;
    exists.then_some(read.header).ok_or(ClientError::SessionExpired)
}

fn first(pairs: &[Bytes]) -> Result<Option<KeyValue>, ClientError> {
    pairs.first().map(pair).transpose()
}

/// Returns the second operation of each transaction that [`must_wait`] examines.
fn read_owner(place: &Place) -> pb::RequestOp {
    range_op(oldest(&place.prefix))
}

/// Whether `txn` has found an owner other than the key that was created at revision `since`.
fn must_wait(txn: &pb::TxnResponse, since: i64) -> Result<bool, ClientError> {
    Ok(first(pairs_read(txn, 1))?.is_some_and(|owner| owner.create_revision != since))
}

/// Writes the key again if `condition` holds, with a new `value` or its own. That voids the withdrawals of
/// all earlier calls.
async fn claim(
    call: &Call,
    place: &Place,
    condition: pb::Compare,
    value: Option<Bytes>,
) -> Result<pb::TxnResponse, ClientError> {
    let put = pb::PutRequest {
        key: place.key.clone(),
        lease: place.lease,
        ignore_value: value.is_none(),
        value: value.unwrap_or_default(),
        ..Default::default()
    };
    let put = pb::RequestOp { request: Some(pb::request_op::Request::RequestPut(put)) };
    let request = pb::TxnRequest {
        compare: vec![condition],
        success: vec![put, read_owner(place)],
        failure: Vec::new(),
    };
    kv::txn(call, request).await
}

/// Whether the line had an older key at `revision`, or a compaction hides that. Otherwise the call that wrote
/// the key at that revision has no withdrawal.
async fn may_have_waited(call: &Call, place: &Place, revision: i64) -> bool {
    let request = pb::RangeRequest { revision, ..oldest(&place.prefix) };
    let owner = kv::range(call, request).await.and_then(|read| first(&read.kvs));
    !owner.is_ok_and(|owner| owner.is_some_and(|owner| owner.key == place.key))
}

/// Returns the condition that the key was last written at `revision`.
fn written_at(place: &Place, revision: i64) -> pb::Compare {
    pb::Compare {
        target: pb::compare::CompareTarget::Mod.into(),
        target_union: Some(pb::compare::TargetUnion::ModRevision(revision)),
        ..created_at(&place.key, 0)
    }
}

/// Returns the transaction that deletes the key unless it was written after revision `written`.
fn withdrawal(place: &Place, written: i64) -> pb::TxnRequest {
    pb::TxnRequest {
        compare: vec![written_at(place, written)],
        success: vec![delete_op(place.key.clone())],
        failure: Vec::new(),
    }
}

/// Sends its [`withdrawal`] when it is dropped before it is done, whatever the reason.
struct Waiter {
    call: Call,
    place: Place,
    /// The revision at which its call has written the key.
    written: i64,
    is_done: bool,
}

impl Waiter {
    /// Returns the waiter of a call whose `txn` has written the key, if that call must wait.
    fn after(
        call: &Call,
        place: &Place,
        since: i64,
        txn: &pb::TxnResponse,
    ) -> Result<Option<Self>, ClientError> {
        Ok(must_wait(txn, since)?.then(|| Self {
            call: call.clone(),
            place: place.clone(),
            written: revision_of(txn.header.as_ref()),
            is_done: false,
        }))
    }
}

impl Drop for Waiter {
    fn drop(&mut self) {
        if self.is_done {
            return;
        }
        let withdrawal = withdrawal(&self.place, self.written);
        let call = self.call.for_cleanup();
        self.call.tasks.spawn(async move {
            for attempt in 1.. {
                let Err(error) = kv::txn(&call, withdrawal.clone()).await else {
                    return;
                };
                let is_transient = matches!(error.code(), Code::Unavailable | Code::DeadlineExceeded)
                    && error != ClientError::Stopped;
                if !is_transient || attempt == WITHDRAWAL_ATTEMPTS {
                    return tracing::warn!(%error, "failed to delete a waiter's key; it remains until its lease ends");
                }
                tokio::time::sleep(WITHDRAWAL_PAUSE).await;
            }
        });
    }
}
