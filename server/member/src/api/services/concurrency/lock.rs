//! The Lock service (`v3lockpb`): Lock and Unlock. A lock is a key that exists for as long as the lock is
//! held.

use kelson_proto::etcdserverpb as pb;
use kelson_proto::v3lockpb::{LockRequest, LockResponse, UnlockRequest, UnlockResponse};
use kelson_shared::rpc::errors::ClientError;

use super::turn;
use super::wait_queue::Place;
use crate::api::services::{Call, kv};

/// Waits for the lock. A lease that holds it already gets it again at once; a caller that goes away while it
/// waits gives up its place.
pub(crate) async fn lock(call: &Call, request: LockRequest) -> Result<LockResponse, ClientError> {
    acquire(call, request).await.map_err(ClientError::without_code)
}

async fn acquire(call: &Call, request: LockRequest) -> Result<LockResponse, ClientError> {
    let place = Place::of(call, &request.name, request.lease).await?;
    let turn = turn::take(call, &place, None).await?;
    Ok(LockResponse { header: turn.confirmed.or(turn.entered), key: place.key })
}

/// Deletes the key, whoever's it is, and succeeds if there is none: as etcd does.
pub(crate) async fn unlock(call: &Call, request: UnlockRequest) -> Result<UnlockResponse, ClientError> {
    let delete = pb::DeleteRangeRequest { key: request.key, ..Default::default() };
    let deleted = kv::delete_range(call, delete).await.map_err(ClientError::without_code)?;
    Ok(UnlockResponse { header: deleted.header })
}
