//! The Lock service (`v3lockpb`): Lock and Unlock. A lock is a key that exists for as long as the lock is
//! held.

use std::sync::Arc;

use kelson_proto::etcdserverpb as pb;
use kelson_proto::v3lockpb::{LockRequest, LockResponse, UnlockRequest, UnlockResponse};

use super::wait_queue::{self, Entry, Place};
use crate::api::services::{ServiceContext, kv};
use crate::rpc::errors::ClientError;

/// Waits for the lock. A lease that holds it already gets it again at once; a caller that goes away while it
/// waits gives up its place.
pub async fn lock(context: &Arc<ServiceContext>, request: LockRequest) -> Result<LockResponse, ClientError> {
    acquire(context, request).await.map_err(ClientError::without_code)
}

async fn acquire(context: &Arc<ServiceContext>, request: LockRequest) -> Result<LockResponse, ClientError> {
    let place = Place::of(context, &request.name, request.lease).await?;
    let Entry {
        header,
        since,
        waiter,
    } = wait_queue::enter(context, &place, None).await?;
    let Some(waiter) = waiter else {
        return Ok(LockResponse {
            header,
            key: place.key,
        });
    };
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
