//! The Lock service (`v3lockpb`): Lock and Unlock. A lock is a key that exists for as long as the lock is
//! held.

use std::sync::Arc;

use bytes::Bytes;
use kelson_proto::etcdserverpb as pb;
use kelson_proto::v3lockpb::{LockRequest, LockResponse, UnlockRequest, UnlockResponse};

use super::wait_queue::{self, Place, Waiter};
use crate::api::services::{ServiceContext, kv};
use crate::rpc::errors::ClientError;

/// Waits for the lock. A lease that holds it already gets it again at once; a caller that goes away while it
/// waits gives up its place.
pub async fn lock(context: &Arc<ServiceContext>, request: LockRequest) -> Result<LockResponse, ClientError> {
    acquire(context, request).await.map_err(ClientError::without_code)
}

async fn acquire(context: &Arc<ServiceContext>, request: LockRequest) -> Result<LockResponse, ClientError> {
    let place = Place::of(context, &request.name, request.lease).await?;
    let entered = kv::txn(
        context,
        pb::TxnRequest {
            compare: vec![place.is_free()],
            success: vec![
                place.put(Bytes::new()),
                wait_queue::range_op(wait_queue::oldest(&place.prefix)),
            ],
            failure: vec![
                wait_queue::range_op(wait_queue::single(&place.key)),
                wait_queue::range_op(wait_queue::oldest(&place.prefix)),
            ],
        },
    )
    .await?;
    let since = if entered.succeeded {
        wait_queue::revision_of(entered.header.as_ref())
    } else {
        let own = wait_queue::pairs_read(&entered, 0).first();
        wait_queue::pair(own.ok_or(ClientError::SessionExpired)?)?.create_revision
    };
    let owner = wait_queue::pairs_read(&entered, 1)
        .first()
        .map(wait_queue::pair)
        .transpose()?;
    if owner.is_none_or(|owner| owner.create_revision == since) {
        return Ok(LockResponse {
            header: entered.header,
            key: place.key,
        });
    }
    wait(context, place, since).await
}

async fn wait(context: &Arc<ServiceContext>, place: Place, since: i64) -> Result<LockResponse, ClientError> {
    let waiter = Waiter::new(context, &place, since);
    wait_queue::wait_for_turn(context, &place.prefix, since).await?;
    let confirmed = kv::range(context, wait_queue::single(&place.key)).await?;
    if confirmed.kvs.is_empty() {
        return Err(ClientError::SessionExpired);
    }
    waiter.has_turn();
    Ok(LockResponse {
        header: confirmed.header,
        key: place.key,
    })
}

/// Deletes the key, whoever's it is, and succeeds if there is none: as etcd does.
pub async fn unlock(context: &ServiceContext, request: UnlockRequest) -> Result<UnlockResponse, ClientError> {
    let delete = pb::DeleteRangeRequest {
        key: request.key,
        ..Default::default()
    };
    let deleted = kv::delete_range(context, delete)
        .await
        .map_err(ClientError::without_code)?;
    Ok(UnlockResponse {
        header: deleted.header,
    })
}
