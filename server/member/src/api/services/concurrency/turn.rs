//! [`take`]: queues a caller of Lock or Campaign, and withdraws it if it leaves.
//!
//! All calls of one lease share a key, and a withdrawal can commit long after its call has left. It must then
//! neither take away a lock that another call has got, nor leave the lock with nobody. So a call that did not
//! create its key writes that key again when its turn comes, and a withdrawal spares such a key.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kelson_proto::etcdserverpb as pb;
use kelson_proto::mvccpb::KeyValue;

use super::wait_queue::{
    self, Place, created_at, delete_op, oldest, pair, pairs_read, range_op, revision_of, single,
};
use crate::api::services::{ServiceContext, kv};
use crate::rpc::errors::{ClientError, Code};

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
pub(super) async fn take(
    context: &Arc<ServiceContext>,
    place: &Place,
    value: Option<Bytes>,
) -> Result<Turn, ClientError> {
    loop {
        let read_owner = || range_op(oldest(&place.prefix));
        let request = pb::TxnRequest {
            compare: vec![created_at(&place.key, 0)],
            success: vec![place.put(value.clone().unwrap_or_default()), read_owner()],
            failure: vec![range_op(single(&place.key)), read_owner()],
        };
        let entered = kv::txn(context, request).await?;
        let found = first(pairs_read(&entered, 0))?;
        let since = (found.as_ref()).map_or(revision_of(entered.header.as_ref()), |own| own.create_revision);
        let waits = first(pairs_read(&entered, 1))?.is_some_and(|owner| owner.create_revision != since);
        let mut waiter = Waiter {
            context,
            withdrawal: waits.then(|| withdrawal(place, since, found.is_none())),
        };
        let new_value = (found.as_ref()).and_then(|own| value.clone().filter(|value| *value != own.value));
        let is_changed = new_value.is_some();
        let mut exists = match new_value {
            Some(value) => write_again(context, place, since, Some(value)).await?,
            None => true,
        };
        let mut confirmed = None;
        if waits {
            wait_queue::wait_for_turn(context, &place.prefix, since).await?;
            let read = kv::range(context, single(&place.key)).await?;
            exists = first(&read.kvs)?.is_some_and(|own| own.create_revision == since);
            confirmed = read.header;
        }
        // A key that has changed is spared already, and one that never waited has no withdrawal.
        if found.is_some_and(|own| exists && !is_changed && own.mod_revision == since)
            && (waits || may_have_waited(context, place, since).await)
        {
            exists = write_again(context, place, since, None).await?;
        }
        waiter.withdrawal = None;
        match (exists, waits) {
            (true, _) => {
                return Ok(Turn {
                    since,
                    entered: entered.header,
                    confirmed,
                });
            }
            (false, true) => return Err(ClientError::SessionExpired),
            // An earlier call's withdrawal came first.
            (false, false) => {}
        }
    }
}

fn first(pairs: &[Bytes]) -> Result<Option<KeyValue>, ClientError> {
    pairs.first().map(pair).transpose()
}

/// Writes the key that was created at revision `since`, with a new `value` or its own. Returns whether that
/// key still exists.
async fn write_again(
    context: &ServiceContext,
    place: &Place,
    since: i64,
    value: Option<Bytes>,
) -> Result<bool, ClientError> {
    let put = pb::PutRequest {
        key: place.key.clone(),
        lease: place.lease,
        ignore_value: value.is_none(),
        value: value.unwrap_or_default(),
        ..Default::default()
    };
    let request = pb::TxnRequest {
        compare: vec![created_at(&place.key, since)],
        success: vec![pb::RequestOp {
            request: Some(pb::request_op::Request::RequestPut(put)),
        }],
        failure: Vec::new(),
    };
    Ok(kv::txn(context, request).await?.succeeded)
}

/// Whether the line had an older key at revision `since`, or a compaction hides that.
async fn may_have_waited(context: &ServiceContext, place: &Place, since: i64) -> bool {
    let request = pb::RangeRequest {
        revision: since,
        ..oldest(&place.prefix)
    };
    let owner = kv::range(context, request)
        .await
        .and_then(|read| first(&read.kvs));
    !owner.is_ok_and(|owner| owner.is_some_and(|owner| owner.key == place.key))
}

/// Returns the transaction that deletes the key from revision `since`, unless another call may hold the lock
/// with it. The call that created the key gets the lock without a write, so only its own withdrawal can rule
/// that out.
fn withdrawal(place: &Place, since: i64, is_creator: bool) -> pb::TxnRequest {
    let is_oldest = pb::Compare {
        range_end: wait_queue::end_of(&place.prefix),
        result: pb::compare::CompareResult::Greater.into(),
        ..created_at(&place.prefix, since - 1)
    };
    let was_written_again = pb::Compare {
        target: pb::compare::CompareTarget::Mod.into(),
        result: pb::compare::CompareResult::Greater.into(),
        target_union: Some(pb::compare::TargetUnion::ModRevision(since)),
        ..created_at(&place.key, 0)
    };
    let unless_held = pb::request_op::Request::RequestTxn(pb::TxnRequest {
        compare: [is_oldest]
            .into_iter()
            .chain(is_creator.then_some(was_written_again))
            .collect(),
        success: Vec::new(),
        failure: vec![delete_op(place.key.clone())],
    });
    pb::TxnRequest {
        compare: vec![created_at(&place.key, since)],
        success: vec![pb::RequestOp {
            request: Some(unless_held),
        }],
        failure: Vec::new(),
    }
}

/// Sends its `withdrawal` when it is dropped, whatever the reason.
struct Waiter<'a> {
    context: &'a Arc<ServiceContext>,
    withdrawal: Option<pb::TxnRequest>,
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        let Some(withdrawal) = self.withdrawal.take() else {
            return;
        };
        let context = self.context.for_cleanup();
        self.context.tasks.spawn(async move {
            for attempt in 1.. {
                match kv::txn(&context, withdrawal.clone()).await {
                    Ok(_) => return,
                    Err(error) if matches!(error.code(), Code::Unavailable | Code::DeadlineExceeded) && error != ClientError::Stopped && attempt < WITHDRAWAL_ATTEMPTS => {
                        tokio::time::sleep(WITHDRAWAL_PAUSE).await;
                    }
                    Err(error) => return tracing::warn!(%error, "failed to delete a waiter's key; it remains until its lease ends"),
                }
            }
        });
    }
}
