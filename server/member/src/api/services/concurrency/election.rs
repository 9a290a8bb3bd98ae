//! The Election service (`v3electionpb`): Campaign, Proclaim, Leader, Observe and Resign. The leader is the
//! oldest key under `<name>/`.

use bytes::Bytes;
use kelson_proto::etcdserverpb as pb;
use kelson_proto::v3electionpb::{
    CampaignRequest, CampaignResponse, LeaderKey, LeaderRequest, LeaderResponse, ProclaimRequest,
    ProclaimResponse, ResignRequest, ResignResponse,
};
use kelson_shared::rpc::errors::ClientError;

pub(crate) use super::observe::observe;
use super::turn;
use super::wait_queue::{self, Place};
use crate::api::services::{Call, kv};

/// Waits until elected. A candidate that goes away while it waits resigns.
pub(crate) async fn campaign(call: &Call, request: CampaignRequest) -> Result<CampaignResponse, ClientError> {
    campaign_for(call, request).await.map_err(ClientError::without_code)
}

async fn campaign_for(call: &Call, request: CampaignRequest) -> Result<CampaignResponse, ClientError> {
    let place = Place::of(call, &request.name, request.lease).await?;
    let turn = turn::take(call, &place, Some(request.value)).await?;
    Ok(CampaignResponse {
        header: turn.entered,
        leader: Some(LeaderKey { name: request.name, key: place.key, rev: turn.since, lease: place.lease }),
    })
}

/// Sets a new value, if still the leader.
pub(crate) async fn proclaim(call: &Call, request: ProclaimRequest) -> Result<ProclaimResponse, ClientError> {
    let leader = request.leader.ok_or(ClientError::LeaderKeyMissing)?;
    let header = proclaim_as(call, &leader, request.value).await.map_err(ClientError::without_code)?;
    Ok(ProclaimResponse { header })
}

async fn proclaim_as(
    call: &Call,
    leader: &LeaderKey,
    value: Bytes,
) -> Result<Option<pb::ResponseHeader>, ClientError> {
    let put = wait_queue::put_op(leader.key.clone(), value, leader.lease);
    let done = if_still_leader(call, leader, put).await?;
    if done.succeeded { Ok(done.header) } else { Err(ClientError::ElectionNotLeader) }
}

/// Steps down. Fine if not the leader any more.
pub(crate) async fn resign(call: &Call, request: ResignRequest) -> Result<ResignResponse, ClientError> {
    let leader = request.leader.ok_or(ClientError::LeaderKeyMissing)?;
    let header = resign_as(call, &leader).await.map_err(ClientError::without_code)?;
    Ok(ResignResponse { header })
}

async fn resign_as(call: &Call, leader: &LeaderKey) -> Result<Option<pb::ResponseHeader>, ClientError> {
    let delete = wait_queue::delete_op(leader.key.clone());
    Ok(if_still_leader(call, leader, delete).await?.header)
}

async fn if_still_leader(
    call: &Call,
    leader: &LeaderKey,
    then: pb::RequestOp,
) -> Result<pb::TxnResponse, ClientError> {
    let txn = pb::TxnRequest {
        compare: vec![wait_queue::created_at(&leader.key, leader.rev)],
        success: vec![then],
        failure: Vec::new(),
    };
    kv::txn(call, txn).await
}

/// Who leads now.
pub(crate) async fn leader(call: &Call, request: LeaderRequest) -> Result<LeaderResponse, ClientError> {
    let read = kv::range(call, wait_queue::oldest(&wait_queue::prefix_of(&request.name)))
        .await
        .map_err(ClientError::without_code)?;
    match read.kvs.into_iter().next() {
        Some(kv) => Ok(LeaderResponse { header: read.header, kv }),
        None => Err(ClientError::ElectionNoLeader),
    }
}
