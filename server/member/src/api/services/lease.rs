//! The Lease service: LeaseGrant, LeaseRevoke, LeaseKeepAlive, LeaseTimeToLive and LeaseLeases.

use std::time::Duration;

use bytes::Bytes;
use futures::stream::BoxStream;
use futures::{Stream, StreamExt};
use kelson_proto::etcdserverpb as pb;
use kelson_shared::config::limits::minimum_ttl;
use kelson_shared::rpc::convert;
use kelson_shared::rpc::errors::ClientError;
use kelson_storage::auth::{Actor, Auth};
use kelson_storage::command::Command;
use kelson_storage::error::Rejected;
use kelson_storage::limits::LEASE_TTL_SECONDS_MAX;
use kelson_storage::store::outcome::Applied;
use tokio::sync::oneshot;

use super::{Call, checks, quota};
use crate::lease::BATCH_LEASES_MAX;
use crate::rpc::Rpc;
use crate::security::auth::Identity;

/// Maximum number of keepalives in flight on one stream. After a change of the leader, each may wait for the
/// commit that clears its checkpoint. A client with many leases must be able to fill that entry, or a slow
/// disk would renew only a few per second.
const KEEP_ALIVES_IN_FLIGHT: usize = BATCH_LEASES_MAX;

/// Time for which a successful renewal waits for the response before it. Clients put all their leases on one
/// stream, so one whose revocation awaits apply must not make them give up the others. The shortest TTL is 2
/// s.
const OVERTAKE_AFTER: Duration = Duration::from_millis(500);

/// Creates a lease.
pub(crate) async fn grant(
    call: &Call,
    request: pb::LeaseGrantRequest,
) -> Result<pb::LeaseGrantResponse, ClientError> {
    checks::check_space(call, quota::LEASE_COST_BYTES).await?;
    if request.ttl > LEASE_TTL_SECONDS_MAX {
        return Err(ClientError::LeaseTtlTooLarge);
    }
    let ttl = request.ttl.max(minimum_ttl(call.node.election_timeout()));
    if request.id != 0 {
        return grant_as(call, request.id, ttl).await;
    }
    loop {
        match grant_as(call, call.new_lease_id(), ttl).await {
            // Another member drew the same number at the same time.
            Err(ClientError::LeaseExist) => {}
            granted => return granted,
        }
    }
}

async fn grant_as(call: &Call, id: i64, ttl: i64) -> Result<pb::LeaseGrantResponse, ClientError> {
    match call.propose(Command::LeaseGrant { id, ttl }).await? {
        (header, Applied::LeaseGrant { id, ttl }) => {
            Ok(pb::LeaseGrantResponse { header: Some(header), id, ttl, error: String::new() })
        }
        (_, other) => Err(convert::unexpected(&other)),
    }
}

/// Ends a lease and deletes its keys.
pub(crate) async fn revoke(
    call: &Call,
    request: pb::LeaseRevokeRequest,
) -> Result<pb::LeaseRevokeResponse, ClientError> {
    let revoke = Command::LeaseRevoke { id: request.id, expiry_term: None };
    match call.propose(revoke).await? {
        (header, Applied::LeaseRevoke) => Ok(pb::LeaseRevokeResponse { header: Some(header) }),
        (_, other) => Err(convert::unexpected(&other)),
    }
}

/// Renews leases until the client closes its side, with one response per request. Responses are in order,
/// unless one is held up for long. A lease that is gone gets TTL 0; any other failure ends the stream.
pub(crate) fn keep_alive(
    call: Call,
    requests: impl Stream<Item = Result<pb::LeaseKeepAliveRequest, ClientError>> + Send + 'static,
) -> BoxStream<'static, Result<pb::LeaseKeepAliveResponse, ClientError>> {
    let renew = move |request: Result<pb::LeaseKeepAliveRequest, ClientError>| {
        let call = call.clone();
        async move {
            let request = request?;
            let id = request.id;
            let _span = call.caller.span.operation("", &request);
            if call.reader().is_auth_enabled() {
                Box::pin(check_renewal(&call, request)).await?;
            }
            // Taken before the renewal, so that its revision is no later than that point.
            let header = call.header_now();
            let answer = call.leases.keep_alive(id).await?;
            Ok(pb::LeaseKeepAliveResponse { header: Some(header), id, ttl: answer.ttl })
        }
    };
    // Closed when the preceding response is ready.
    let (_, mut previous) = oneshot::channel::<()>();
    let in_order = requests.map(renew).map(move |renewal| {
        let (ready, own) = oneshot::channel();
        let previous = std::mem::replace(&mut previous, own);
        async move {
            let (_ready, response) = (ready, renewal.await);
            match response {
                Ok(_) => drop(tokio::time::timeout(OVERTAKE_AFTER, previous).await),
                Err(_) => drop(previous.await),
            }
            response
        }
    });
    in_order.buffer_unordered(KEEP_ALIVES_IN_FLIGHT).boxed()
}

/// Requires WRITE on every key of the lease, as this member knows them.
async fn check_renewal(call: &Call, request: pb::LeaseKeepAliveRequest) -> Result<(), ClientError> {
    let decide = |_: &Auth, identity: &Identity| {
        Ok(call.reader().authorize_lease(identity.actor.as_ref(), request.id)?)
    };
    call.judge_message(Rpc::LeaseKeepAlive, &request, false, decide).await.1
}

/// Requires READ on each of `keys`. As in etcd, any user name will do if there is none.
fn check_readable(auth: &Auth, actor: Option<&Actor>, keys: &[Bytes]) -> Result<(), Rejected> {
    auth.check_identified(actor)?;
    if keys.is_empty() {
        return Ok(());
    }
    auth.rights(actor)?.read_each(keys.iter())
}

/// Tells how long a lease has left. An unknown one has -1. Its keys are listed only for a caller who may read
/// them all. Unlike in etcd, the keys are sorted, and the time is never negative between a lease's expiry and
/// its revocation.
pub(crate) async fn time_to_live(
    call: &Call,
    request: pb::LeaseTimeToLiveRequest,
) -> Result<pb::LeaseTimeToLiveResponse, ClientError> {
    let asking = call.leases.time_to_live(request.id, request.keys);
    let answer = call.unless_unable(asking).await?;
    check_readable(&call.reader().auth(), call.actor(), &answer.keys)?;
    Ok(pb::LeaseTimeToLiveResponse {
        header: Some(call.header_now()),
        id: request.id,
        ttl: answer.ttl_left,
        granted_ttl: answer.granted_ttl,
        keys: answer.keys,
    })
}

/// Lists the leases this member knows, for a caller who may read the keys of all of them.
pub(crate) async fn leases(
    call: &Call,
    _: pb::LeaseLeasesRequest,
) -> Result<pb::LeaseLeasesResponse, ClientError> {
    super::superseded::check(&call.node)?;
    let ids = call.leases.leases_ordered();
    let auth = call.reader().auth();
    if auth.check_root(call.actor()).is_err() {
        let (reader, actor, ids) = (call.reader().clone(), call.actor().cloned(), ids.clone());
        let check =
            move |id| check_readable(&auth, actor.as_ref(), &reader.lease_keys(id).unwrap_or_default());
        call.long_read(move || Ok(ids.into_iter().try_for_each(check)?)).await?;
    }
    Ok(pb::LeaseLeasesResponse {
        header: Some(call.header_now()),
        leases: ids.into_iter().map(|id| pb::LeaseStatus { id }).collect(),
    })
}
